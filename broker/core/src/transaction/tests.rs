//! The orders of events that the simulator rarely reaches: late messages, and epochs that run out.

mod memory;
mod rig;

use std::sync::Arc;

use ringfence_protocol::native::transaction::MarkerRequest;

use super::entry::{Entry, Fate, NEEDS_ID, State};
use super::*;
use crate::coordinator::{Producer, Value};
use crate::{LeaderEpoch, Offset, PartitionId};

const FIRST: Producer = Producer { id: 7, epoch: 0 };
const NOW: Now = Now { mono: 0, wall_ms: 0 };

fn key() -> Participation {
    Participation {
        partition: PartitionId::default(),
        leader_epoch: LeaderEpoch(1),
        producer_id: 7,
    }
}

fn stamp(coordinator_epoch: i32, count: i64) -> Stamp {
    Stamp {
        coordinator_epoch,
        count,
    }
}

fn shown(verdicts: Vec<Verdict<char>>) -> String {
    let show = |verdict| match verdict {
        Verdict::Proceed(write, _) => format!("{write}"),
        Verdict::Inquire => "inquire".to_owned(),
        Verdict::Ask(request) if request.awaits_markers => "await markers".to_owned(),
        Verdict::Refuse(write, error) => format!("{write}:{}", error.code),
        Verdict::Ask(request) => format!("ask {}", request.producer_epoch),
    };
    verdicts.into_iter().map(show).collect::<Vec<_>>().join(", ")
}

fn submit(gates: &mut Admissions<char>, write: char, producer_epoch: i16) -> String {
    let transaction = Arc::new(TransactionRef {
        id: "t".into(),
        adds: true,
    });
    shown(gates.submit(
        key(),
        Applicant {
            transaction,
            producer_epoch,
            write,
        },
    ))
}

fn fenced_at(coordinator_epoch: i32) -> ProducerLog {
    ProducerLog {
        coordinator_epoch,
        ..ProducerLog::default()
    }
}

fn open(epoch: i16, is_replicated: bool) -> ProducerLog {
    ProducerLog {
        open: Some(OpenTransaction { epoch, is_replicated }),
        ..ProducerLog::default()
    }
}

fn commit(gates: &mut Admissions<char>, batch_epoch: i16, log: ProducerLog) -> MarkerVerdict {
    let request = MarkerRequest {
        is_commit: true,
        batch_epoch,
        is_epoch_unique: true,
        stamp: stamp(1, 1),
        ..MarkerRequest::default()
    };
    gates.on_marker(NOW, key(), &request, log)
}

/// Whether the marker commits, and whether it is final.
fn written(verdict: MarkerVerdict) -> Option<(bool, bool)> {
    match verdict {
        MarkerVerdict::Write { marker, is_final } => Some((marker.is_commit, is_final)),
        _ => None,
    }
}

#[test]
fn a_commit_applies_only_to_its_own_epoch() {
    let outcomes = [1, 2, 3].map(|epoch| written(commit(&mut Admissions::new(), 2, open(epoch, true))));
    assert_eq!(outcomes, [Some((false, false)), Some((true, true)), None]);
}

#[test]
fn no_batch_joins_the_open_transaction_of_another_epoch() {
    let gates = &mut Admissions::new();
    assert_eq!(submit(gates, 'a', 2), "ask 2");
    for expected in ["await markers", "a:51, inquire"] {
        assert_eq!(
            shown(gates.on_response(key(), Ok(stamp(1, 0)), open(1, true))),
            expected
        );
    }
}

#[test]
fn a_decision_is_kept_while_the_next_transaction_runs_and_a_third_waits() {
    let (mut entry, at) = (Entry::new(FIRST, 1_000), partitions(2));
    let waits = Err(GroupError::CONCURRENT_TRANSACTIONS);
    entry.add_early(FIRST, at[0].clone(), 0).unwrap();
    let second = entry.end_epoch(FIRST, true, &mut None).unwrap();
    assert_eq!(entry.add_early(second, at[1].clone(), 0), waits);
    entry.begin_markers();
    entry.add_early(second, at[1].clone(), 0).unwrap();
    let mut entry = reloaded(&mut entry);
    assert_eq!(entry.fate(FIRST, &at[0]), Fate::MarkerOwed { is_commit: true });
    assert_eq!(
        [0, 1].map(|index| entry.fate(second, &at[index])),
        [Fate::Unregistered, Fate::Ongoing]
    );
    let third = entry.end_epoch(second, false, &mut None).unwrap();
    entry.begin_markers();
    assert_eq!(entry.fate(second, &at[0]), Fate::Orphaned { is_commit: false });
    assert_eq!(entry.add_early(third, at[0].clone(), 0), waits);
    entry.complete();
    assert_eq!(entry.add_early(third, at[0].clone(), 0), Ok(()));
}

#[test]
fn writes_wait_for_one_admission_and_keep_their_order() {
    let gates = &mut Admissions::new();
    assert_eq!(submit(gates, 'a', 1), "ask 1");
    assert_eq!(submit(gates, 'b', 1) + &submit(gates, 'c', 2), "");
    assert_eq!(
        shown(gates.on_response(key(), Ok(stamp(1, 0)), fenced_at(-1))),
        "a, b, ask 2"
    );
    assert_eq!(
        shown(gates.on_response(key(), Ok(stamp(1, 2)), fenced_at(-1))),
        "c"
    );
    assert_eq!(submit(gates, 'd', 2), "d");
    assert_eq!(submit(gates, 'e', 1), "e:90");
}

#[test]
fn an_admission_that_a_marker_has_overtaken_is_requested_again() {
    let gates = &mut Admissions::new();
    assert_eq!(submit(gates, 'a', 1), "ask 1");
    assert!(written(commit(gates, 1, fenced_at(-1))).is_some());
    assert_eq!(
        shown(gates.on_response(key(), Ok(stamp(1, 0)), fenced_at(-1))),
        "ask 1"
    );
    assert_eq!(
        shown(gates.on_response(key(), Err(GroupError::TRANSACTION_ABORTABLE), fenced_at(-1))),
        "a:120"
    );
}

#[test]
fn a_late_marker_does_not_end_the_next_transaction() {
    let gates = &mut Admissions::new();
    assert!(written(commit(gates, 1, fenced_at(-1))).is_some());
    assert!(
        written(commit(gates, 1, fenced_at(-1))).is_some(),
        "its first copy may have failed"
    );
    assert_eq!(submit(gates, 'a', 1), "ask 1");
    assert_eq!(
        shown(gates.on_response(key(), Ok(stamp(1, 2)), fenced_at(1))),
        "a"
    );
    assert_eq!(commit(gates, 1, open(1, false)), MarkerVerdict::Retry);
    assert_eq!(commit(gates, 1, open(1, true)), MarkerVerdict::AlreadyCommitted);
    assert_eq!(submit(gates, 'b', 1), "b");
}

#[test]
fn a_deposed_coordinator_admits_nobody() {
    let gates = &mut Admissions::new();
    assert_eq!(submit(gates, 'a', 1), "ask 1");
    assert_eq!(
        shown(gates.on_response(key(), Ok(stamp(1, 9)), fenced_at(2))),
        "a:16"
    );
}

/// Its successor may have given the producer that epoch.
#[test]
fn a_deposed_coordinator_refuses_nobody_by_its_old_state() {
    let mut rig = rig::Rig::new(1 << 20);
    let known = rig.init("t").unwrap();
    let add = || TransactionRequest::Add {
        id: "t".into(),
        producer: Producer {
            epoch: known.epoch + 1,
            ..known
        },
        partitions: partitions(1),
    };
    assert!(rig.call(add()).is_err_and(|error| !error.is_transient()));
    rig.is_deposed = true;
    assert!(rig.try_call(add()).is_none(), "it responds from old state");
}

#[test]
#[cfg(feature = "canary")]
#[should_panic(expected = "it responds from old state")]
fn a_response_of_a_deposed_coordinator_is_caught() {
    use crate::testing::canary::Canary;
    Canary::set(Some(Canary::DeposedCoordinatorResponds));
    a_deposed_coordinator_refuses_nobody_by_its_old_state();
}

fn partitions(count: i32) -> Vec<(String, i32)> {
    (0..count).map(|index| ("t".to_owned(), index)).collect()
}

/// The entry as the next coordinator loads it.
fn reloaded(entry: &mut Entry) -> Entry {
    let stored = entry.take_change(0).unwrap().encode();
    Entry::restore(Value::decode(&stored).unwrap()).unwrap()
}

#[test]
fn a_commit_in_the_last_epoch_moves_to_a_new_id_and_may_be_repeated() {
    let mut entry = Entry::new(FIRST, 1_000);
    entry.producer.epoch = i16::MAX - 1;
    let (old, new) = (entry.producer, Producer { id: 8, epoch: 0 });
    entry.add(old, &partitions(1), 0).unwrap();
    assert_eq!(entry.end_epoch(old, true, &mut None), Err(NEEDS_ID));
    assert_eq!(entry.end_epoch(old, true, &mut Some(8)), Ok(new));
    let mut entry = reloaded(&mut entry);
    assert_eq!(
        entry.producer,
        Producer {
            id: 7,
            epoch: i16::MAX
        },
        "the markers fence the old id"
    );
    assert_eq!(entry.end_epoch(old, true, &mut None), Ok(new));
    assert_eq!(
        entry.add(new, &partitions(1), 0),
        Err(GroupError::CONCURRENT_TRANSACTIONS)
    );
    entry.complete();
    let mut entry = reloaded(&mut entry);
    assert_eq!(entry.end_epoch(old, true, &mut None), Ok(new));
    entry.add(new, &partitions(1), 0).unwrap();
    assert!(entry.end_epoch(old, true, &mut None).is_err());
    assert_eq!(entry.state, State::Ongoing);
}

#[test]
fn a_producer_recovers_from_a_timeout_but_not_from_a_successor() {
    for has_successor in [false, true] {
        let mut entry = Entry::new(FIRST, 1_000);
        let own = entry.producer;
        entry.add(own, &partitions(1), 0).unwrap();
        entry.time_out();
        assert_eq!(
            entry.end_epoch(own, true, &mut None),
            Err(GroupError::PRODUCER_FENCED)
        );
        entry.complete();
        if has_successor {
            entry.init(1_000, None, &mut None).unwrap();
        }
        assert_eq!(entry.init(1_000, Some(own), &mut None).is_ok(), !has_successor);
    }
}

#[test]
fn a_transaction_beyond_its_limit_is_refused_and_stays_open() {
    let mut entry = Entry::new(FIRST, 1_000);
    entry.add(entry.producer, &partitions(10_000), 0).unwrap();
    let error = entry.add(entry.producer, &partitions(10_001), 0).unwrap_err();
    assert_eq!(
        (error.code, entry.state, entry.partitions.len()),
        (42, State::Ongoing, 10_000)
    );
}

#[test]
fn a_stable_offset_is_stuck_only_while_it_does_not_move() {
    let mut stuck = StuckOffsets::default();
    let mut update = |seconds: u64, stable| {
        let now = Now {
            mono: seconds * 1_000_000_000,
            ..NOW
        };
        stuck.update(now, [(PartitionId::default(), Offset(stable))].into_iter())
    };
    assert_eq!(
        [update(0, 5), update(59, 5), update(61, 5), update(62, 6)],
        [0, 0, 1, 0]
    );
}

#[test]
fn offsets_whose_registration_fails_are_reported_as_possibly_stored() {
    let mut held = HeldResponses::new();
    held.hold('a');
    held.hold('b');
    assert_eq!(
        [held.on_response('a', Ok(())), held.on_registration('b', false)],
        [None; 2]
    );
    for response in [held.on_registration('a', false), held.on_response('b', Ok(()))] {
        assert!(response.unwrap().unwrap_err().may_follow_append());
    }
}
