//! Verdicts on constructed histories, and the bounds of the event log.

use std::collections::BTreeMap;

use ringfence_protocol::history::{Loss, Timeline};
use ringfence_protocol::native::PartitionInfo;
use ringfence_protocol::timeline::{Change, Leadership, Report, Truncation, TruncationCause};

use super::*;
use crate::{LeaderEpoch, NodeId, PartitionId, ShardId};

fn election(epoch: u32, unclean: bool) -> Change {
    let led = |leader_epoch, isr: &[u32]| Leadership {
        leader: Some(NodeId(isr[0])),
        leader_epoch,
        isr: isr.iter().copied().map(NodeId).collect(),
    };
    Change {
        time_ms: epoch.into(),
        partition_epoch: epoch,
        before: led(epoch - 1, &[1, 2]),
        after: led(epoch, &[2]),
        unclean,
        cause: None,
    }
}

fn tail(high_watermark: u64, cause: TruncationCause) -> Truncation {
    Truncation {
        time_ms: 10,
        from: 120,
        to: 100,
        bytes: 2000,
        epoch: 1,
        high_watermark,
        leader_epoch: 3,
        cause,
    }
}

fn timeline(changes: Vec<Change>, truncations: Vec<Truncation>) -> Timeline {
    let info = PartitionInfo {
        error: None,
        index: 0,
        leader: Some(NodeId(2)),
        leader_epoch: LeaderEpoch(3),
        partition_epoch: 3,
        shard: ShardId(0),
        replicas: [1, 2, 3].map(NodeId).into(),
        isr: vec![NodeId(2)],
    };
    let reports = BTreeMap::from([
        (
            1,
            Ok(Report {
                truncations,
                ..Report::default()
            }),
        ),
        (
            2,
            Ok(Report {
                changes,
                ..Report::default()
            }),
        ),
    ]);
    Timeline::of("t", &info, &reports)
}

#[test]
fn only_a_complete_history_of_clean_elections_clears_a_truncation() {
    use TruncationCause::{BehindLogStart, Diverged};
    let both = |unclean| vec![election(2, unclean), election(3, false)];
    for (changes, truncation, loss, words) in [
        (
            both(false),
            Some(tail(100, Diverged)),
            Loss::No,
            "Broker 1 truncated offsets 100 to 119",
        ),
        (
            both(true),
            Some(tail(90, Diverged)),
            Loss::Possibly,
            "may have been committed",
        ),
        (both(true), Some(tail(110, Diverged)), Loss::Yes, "was 110"),
        (both(true), None, Loss::Possibly, "epoch 2 was unclean"),
        (
            vec![election(3, false)],
            Some(tail(100, Diverged)),
            Loss::Possibly,
            "remembers",
        ),
        (
            vec![],
            Some(tail(120, BehindLogStart { leader_start: 500 })),
            Loss::No,
            "log start, 500",
        ),
        (both(false), None, Loss::No, "is unknown"),
    ] {
        let verdict = timeline(changes, truncation.into_iter().collect()).verdict;
        assert!(
            verdict.committed_lost == loss && verdict.text.contains(words),
            "{verdict:?}"
        );
    }
}

#[test]
fn the_verdict_says_since_when_it_knows() {
    for (remembered, forgotten) in [(vec![], Some(3)), (vec![3], Some(2)), (vec![2, 3], None)] {
        let changes = remembered.into_iter().map(|epoch| election(epoch, false));
        let merged = timeline(changes.collect(), Vec::new());
        assert_eq!(merged.forgotten_epoch, forgotten);
        assert_eq!(
            merged.verdict.text.contains("Losses up to the election"),
            forgotten.is_some()
        );
    }
}

#[test]
fn a_change_is_listed_once_with_the_controllers_cause() {
    let decided = Change {
        cause: Some("broker 1 was down".to_owned()),
        ..election(2, false)
    };
    let merged = timeline(
        vec![election(2, false), decided.clone(), election(2, false)],
        Vec::new(),
    );
    let [event] = &merged.events[..] else {
        panic!("{merged:?}")
    };
    assert_eq!(
        (&*event.text, &event.cause),
        ("Broker 2 became leader in epoch 2; ISR 1,2 -> 2", &decided.cause)
    );
    assert_eq!(merged.replicas[2].error.as_deref(), Some("the broker is down"));
}

#[test]
fn a_flapping_isr_is_counted_and_displaces_no_truncation() {
    let (log, quiet) = (EventLog::default(), PartitionId::default());
    let flapping = PartitionId { index: 7, ..quiet };
    log.truncated(quiet, tail(100, TruncationCause::Diverged));
    (1..50_000).for_each(|epoch| log.observed("t", flapping, election(epoch, false)));
    log.observed("t", quiet, election(50_000, false));
    assert_eq!((log.of(quiet).1.len(), log.of(flapping).0.len()), (1, 100));
    assert_eq!(
        log.isr_changes(&(49_996..=i64::MAX), 9),
        [("t".to_owned(), 7, 4), ("t".to_owned(), 0, 1)]
    );
    assert_eq!(log.isr_changes(&(0..=i64::MAX), 1), [("t".to_owned(), 7, 16_383)]);
    assert_eq!(
        log.isr_changes(&(0..=9), 1),
        [],
        "stamped by a clock that was ahead"
    );
    log.topic_deleted(quiet.topic);
    assert_eq!(log.isr_changes(&(0..=i64::MAX), 1), []);
}

#[test]
fn unclean_elections_outlast_other_changes_and_say_when_some_are_dropped() {
    let (log, at) = (EventLog::default(), PartitionId::default());
    let remembered = || {
        let (elections, since_ms) = log.unclean_elections();
        (elections.len(), since_ms)
    };
    log.decided(at, election(2, true));
    log.observed("t", at, election(2, true));
    (3..20_000).for_each(|epoch| log.observed("t", at, election(epoch, false)));
    assert_eq!(remembered(), (1, 0));
    (20_000..20_100).for_each(|epoch| log.observed("t", at, election(epoch, true)));
    assert_eq!(remembered(), (100, 3));
}
