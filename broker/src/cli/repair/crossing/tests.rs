//! Transactions that cross a damaged range.

use super::Outcome::{MarkerLost, MarkerNotFound, Open};
use super::*;

const LOST: Range<u64> = 10..20;

fn record(offset: u64, epoch: i32, sequence: i32) -> Batch {
    Batch {
        producer_id: 1,
        epoch,
        offsets: offset..offset + 1,
        content: Content::Records {
            first_sequence: sequence,
            last_sequence: sequence,
        },
    }
}

fn marker(offset: u64, epoch: i32, is_commit: bool) -> Batch {
    Batch {
        content: Content::Marker { is_commit },
        ..record(offset, epoch, 0)
    }
}

fn ended(is_commit: bool, is_certain: bool) -> Outcome {
    Outcome::Ended {
        is_commit,
        marker: 30,
        is_certain,
    }
}

fn outcomes(batches: &[Batch], open_since: Option<u64>, is_complete: bool) -> Vec<Outcome> {
    let (before, after) = batches.split_at(batches.partition_point(|batch| batch.offsets.start < LOST.start));
    let open = &BTreeMap::from_iter(open_since.map(|since| (1, since)));
    let surroundings = Surroundings {
        lost: LOST,
        before,
        after,
        is_complete,
        open,
    };
    surroundings
        .crossings()
        .iter()
        .map(|crossing| crossing.outcome)
        .collect()
}

#[test]
fn a_transaction_after_the_range_crosses_it_only_if_records_are_missing() {
    for (epoch, sequence, crosses) in [
        (0, 1, false),
        (1, 0, false),
        (0, 2, true),
        (1, 1, true),
        (0, -1, true),
    ] {
        let log = [
            record(1, 0, 0),
            marker(2, epoch, true),
            record(20, epoch, sequence),
            marker(30, epoch, false),
        ];
        assert_eq!(
            outcomes(&log, None, true),
            Vec::from_iter(crosses.then_some(ended(false, true)))
        );
    }
}

#[test]
fn an_outcome_is_certain_only_if_the_range_cannot_hold_a_marker() {
    for (sequence, marker_epoch, is_commit, is_certain) in [
        (3, 0, true, false),
        (3, 1, true, true),
        (3, 1, false, false),
        (11, 0, false, true),
    ] {
        let log = [
            record(1, 0, 0),
            record(20, 0, sequence),
            marker(30, marker_epoch, is_commit),
        ];
        assert_eq!(outcomes(&log, None, true), [ended(is_commit, is_certain)]);
    }
}

#[test]
fn a_later_transaction_does_not_lend_its_outcome() {
    let log = [record(1, 0, 0), record(20, 1, 0), marker(30, 2, false)];
    assert_eq!(outcomes(&log, None, true), [MarkerLost]);
    let log = [record(1, 0, 0), marker(30, 2, false)];
    assert_eq!(outcomes(&log, None, true), [MarkerLost, ended(false, true)]);
}

#[test]
fn without_a_marker_the_leader_says_what_is_open() {
    let log = [record(1, 0, 0)];
    assert_eq!(outcomes(&log, Some(1), true), [Open { since: 1 }]);
    assert_eq!(outcomes(&log, Some(15), true), [MarkerLost, Open { since: 15 }]);
    assert_eq!(outcomes(&log, None, true), [MarkerLost]);
    assert_eq!(outcomes(&log, Some(900), false), [MarkerNotFound]);
    assert_eq!(outcomes(&[], Some(1), false), [Open { since: 1 }]);
    assert_eq!(outcomes(&[], Some(20), false), []);
}
