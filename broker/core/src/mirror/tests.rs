//! The rules that the cluster simulator's model source does not reach.

use std::assert_matches;

use ringfence_engine::formats::batch::{self, BatchBuilder, BatchHeader, NewRecord, field};
use ringfence_protocol::kafka::records::PartitionFetched;
use ringfence_protocol::kafka::wire::Records;
use ringfence_protocol::native::MAX_STRING;

use super::*;
use crate::metadata::topic::Topic;
use crate::metadata::topic::command::{Alteration, MarkEdit, SettingsEdit};
use crate::metadata::topic::samples::{rules, topic};
use crate::settings::stored::json;
use crate::{BufSlice, LeaderEpoch};

const EPOCH: LeaderEpoch = LeaderEpoch(4);

/// Three records from `base` on, with lz4.
fn source_batch(base: u64) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    (0..3).for_each(|_| builder.push(NewRecord::default()).unwrap());
    let mut bytes = batch::compress(&builder.finish().unwrap(), 3).unwrap();
    let mut header = BatchHeader::parse(&bytes).unwrap();
    batch::stamp(&mut bytes, &mut header, Offset(base), EPOCH, None);
    bytes
}

fn fetched(bytes: &[u8]) -> PartitionFetched {
    PartitionFetched {
        high_watermark: 9,
        last_stable: 9,
        log_start: 0,
        records: Records(vec![BufSlice::copy_of(bytes)]),
        ..PartitionFetched::default()
    }
}

/// A copier whose copy is empty at `end`.
fn loaded(end: u64) -> Copier {
    let mut copier = Copier::new(0, &Progress::default(), Rules::default());
    assert_eq!(copier.next_step(0), Some(Step::Load));
    let (start, end, last) = (Offset(end), Offset(end), None);
    copier.on_step(0, Outcome::Loaded { start, end, last });
    copier
}

fn fetch(copier: &mut Copier, response: &PartitionFetched) {
    let at = copier.position(0).unwrap();
    copier.on_fetched((0, 0), (at, EPOCH), response);
}

#[test]
fn what_precedes_an_unusable_batch_is_copied_and_the_partition_stops() {
    for (at, byte) in [(field::MAGIC, 1), (field::CRC, 0), (field::BATCH_LENGTH, 0x7f)] {
        let (mut copier, mut second) = (loaded(0), source_batch(3));
        second[at] = byte;
        fetch(&mut copier, &fetched(&[source_batch(0), second].concat()));
        assert_matches!(copier.next_step(0), Some(Step::Import(run)) if batch::batches(&run).count() == 1);
        copier.on_step(0, Outcome::Done);
        assert_matches!(copier.stop(), Some((Stop::Unreadable, detail)) if detail.starts_with("offset 3"));
        assert_eq!((copier.lag(0), copier.next_step(0)), (None, None));
        assert_eq!(copier.next_step(60_000), Some(Step::Load));
    }
}

#[test]
fn a_batch_is_split_only_at_the_sources_start() {
    for (log_start, stop) in [(1, None), (0, Some(Stop::Diverged))] {
        let (mut copier, response) = (loaded(1), fetched(&source_batch(0)));
        fetch(
            &mut copier,
            &PartitionFetched {
                log_start,
                ..response
            },
        );
        assert_eq!(copier.stop().map(|it| it.0), stop);
        if stop.is_none() {
            let Some(Step::Import(run)) = copier.next_step(0) else {
                panic!()
            };
            let header = BatchHeader::parse(&run).unwrap();
            assert_eq!((header.base_offset, header.count), (Offset(1), 2));
        }
    }
}

#[test]
fn a_copy_is_as_old_as_the_first_fetch_only_if_this_process_has_stored_that() {
    for (outcome, since_ms) in [(Outcome::Done, 5_000), (Outcome::Failed, 0)] {
        let mut copier = loaded(0);
        let at = copier.position(0).unwrap();
        copier.on_fetched((5_000, 5_000), (at, EPOCH), &fetched(&source_batch(0)));
        assert_matches!(copier.next_step(5_000), Some(Step::Import(_)));
        copier.on_step(5_000, outcome);
        assert_eq!(copier.since_ms(), since_ms);
    }
}

#[test]
fn a_lag_is_unknown_before_the_source_answers_and_once_it_is_silent() {
    let mut copier = loaded(0);
    assert_eq!(copier.lag(0), None);
    fetch(&mut copier, &fetched(&[]));
    assert_eq!((copier.lag(1_000), copier.lag(60_000)), (Some(9), None));
}

/// Has the copier fetch from a source that starts at `log_start`, and answers its lookup, if any. Returns where it trims.
fn expire(copier: &mut Copier, now_ms: i64, log_start: i64, retained: u64) -> Option<Option<Step>> {
    let (at, response) = (copier.position(now_ms).unwrap(), fetched(&[]));
    copier.on_fetched(
        (now_ms, now_ms),
        (at, EPOCH),
        &PartitionFetched {
            log_start,
            ..response
        },
    );
    assert_eq!(copier.next_step(now_ms)?, Step::FindRetained);
    copier.on_step(now_ms, Outcome::Retained(Some(Offset(retained))));
    Some(
        copier
            .next_step(now_ms)
            .inspect(|_| copier.on_step(now_ms, Outcome::Done)),
    )
}

#[test]
fn a_record_expires_once_neither_the_source_nor_the_copys_retention_keeps_it() {
    let mut copier = loaded(0);
    fetch(&mut copier, &fetched(&[0, 3, 6].map(source_batch).concat()));
    assert_matches!(copier.next_step(0), Some(Step::Import(_)));
    copier.on_step(0, Outcome::Done);
    assert_eq!(expire(&mut copier, 0, 0, 9), None);
    assert_eq!(expire(&mut copier, 0, 3, 9), Some(Some(Step::Trim(Offset(3)))));
    assert_eq!(expire(&mut copier, 1_000, 3, 9), None);
    assert_eq!(
        expire(&mut copier, 1_000, 9, 5),
        Some(Some(Step::Trim(Offset(5))))
    );
    // A copy that keeps more than its source is checked seldom.
    let checks = (2..3_600).filter_map(|second| expire(&mut copier, second * 1_000, 9, 5));
    assert_eq!(checks.inspect(|it| assert_eq!(*it, None)).count(), 20);
    assert_eq!(
        expire(&mut copier, 4_000_000, 9, 9),
        Some(Some(Step::Trim(Offset(9))))
    );
}

#[test]
fn a_mark_is_changed_only_on_the_copy_that_has_it() {
    let edit = |topic: &Topic, edit| {
        let edit = SettingsEdit {
            mark: Some(edit),
            ..SettingsEdit::default()
        };
        rules()
            .alter(topic, &Alteration::Settings(edit))
            .map(|(topic, _)| topic)
    };
    let admits = |topic: &Topic, mark: Mark| {
        [MarkEdit::Source(mark.source), MarkEdit::Progress(mark.progress)].map(|it| edit(topic, it).is_ok())
    };
    let (mut copy, mut later) = (topic(""), Mark::default());
    copy.state.mark = Some(Box::default());
    assert_eq!(admits(&copy, Mark::default()), [true; 2]);
    (later.source.created_ms, later.progress.created_ms) = (1, 1);
    assert_eq!(admits(&copy, later), [false; 2]);
    let promoted = edit(&copy, MarkEdit::Promote).unwrap();
    assert_eq!(admits(&promoted, Mark::default()), [false; 2]);
}

#[test]
fn stops_of_any_number_fit_a_setting() {
    use Stop::*;
    let stops = [
        Diverged,
        MissedTombstones,
        MissedRecords,
        OlderSource,
        Unreadable,
        Refused,
    ];
    let mut mark = Mark::default();
    mark.progress.stopped = Stopped::of((50_000..100_000).zip(stops.into_iter().cycle()));
    assert!(json(&mark.progress).len() < MAX_STRING - 100);
    assert!(mark.progress.stopped[0].covers(99_998));
    mark.source = Source {
        cluster: "c".repeat(64),
        topic: "t".repeat(36),
        created_ms: 1 << 42,
        bootstrap: "b".repeat(260),
        brokers: vec![u32::MAX; 24],
        partitions: 100_000,
        settings: vec!["9".repeat(14); 14],
        defaults: u16::MAX,
        built_in: true,
    };
    assert!(json(&mark.source).len() <= MAX_STRING);
    let few = Stopped::of([0, 1, 2, 7].map(|it| (it, Diverged)));
    assert_eq!(few[0].partitions(), "partitions 0-2, 7");
}

#[test]
fn a_first_catch_up_is_stale_only_without_reports() {
    const REPORT_MS: i64 = 30_000;
    let report = |mark: &mut Mark, now_ms: i64, since_ms: i64, caught_up: u32| {
        let new = Progress {
            since_ms,
            caught_up,
            ..Progress::default()
        };
        let before = mark.progress.clone();
        mark.progress = before.followed_by(new, now_ms, REPORT_MS);
        mark.progress != before
    };
    let health = |mark: &Mark, now_ms: i64| {
        let found = problems(&[("t".to_owned(), mark.clone())], now_ms);
        String::from_iter(found.iter().map(ToString::to_string))
    };
    let mut mark = Mark {
        progress: Progress::first(0, REPORT_MS),
        ..Mark::default()
    };
    assert_eq!(health(&mark, 60_000), "");
    let writes = (1..=600_i64).filter(|second| report(&mut mark, second * 1000, 0, 0));
    assert_eq!(writes.count(), 20);
    assert!(health(&mark, 600_000).starts_with("the copy 't' is still catching up"));
    assert!(health(&mark, 721_000).starts_with("the copy 't' has not been complete"));

    // It now has what the source had ten minutes ago.
    assert!(report(&mut mark, 601_000, 0, 1));
    assert!(health(&mark, 601_000).contains("still catching up"));
    assert!(report(&mut mark, 700_000, 699_000, 1));
    assert_eq!(health(&mark, 700_000), "");

    // From then on, reports do not excuse a copy that falls behind.
    assert!(!report(&mut mark, 900_000, 699_000, 1));
    assert!(mark.is_stale(900_000));
}
