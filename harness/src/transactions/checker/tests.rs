//! Histories with and without anomalies.

use super::Anomaly::*;
use super::*;

/// Every history begins with one record in each of two partitions.
const WRITE: &str = "begin 0.0 0 1; written 0.0.0 0; written 0.0.1 0";
const COMMITTED: &str = "commit 0.0; committed 0.0";
const UNKNOWN: &str = "commit 0.0; unknown 0.0 no response";
const READ_FIRST: &str = "read 0 0 0 0.0.0";
const READ_BOTH: &str = "read 0 0 0 0.0.0; read 0 1 0 0.0.1";
const DRAINED: &str = "drained 0 0 2 2; drained 0 1 2 2";

fn checker(history: &[&str]) -> Checker {
    let mut checker = Checker::default();
    let lines = [WRITE].iter().chain(history).flat_map(|part| part.split("; "));
    for (text, line) in lines.zip(1..) {
        let event = Event::parse(text).unwrap();
        assert_eq!(event.to_string(), text);
        checker.take(line, &event).unwrap();
    }
    checker
}

fn anomalies(history: &[&str]) -> Vec<Anomaly> {
    checker(history)
        .violations()
        .iter()
        .map(|it| it.anomaly)
        .collect()
}

#[test]
fn correct_histories_pass() {
    assert_eq!(anomalies(&[COMMITTED, READ_BOTH, DRAINED]), []);
    assert_eq!(anomalies(&["aborted 0.0", DRAINED]), []);
    assert_eq!(anomalies(&["commit 0.0", READ_BOTH, "committed 0.0"]), []);
    assert_eq!(anomalies(&[COMMITTED, READ_FIRST]), [], "a reader may lag");
    let later = "begin 1.0 0; written 1.0.0 2; commit 1.0; committed 1.0";
    assert_eq!(anomalies(&["aborted 0.0", DRAINED, later]), []);
}

#[test]
fn an_unknown_outcome_is_all_or_nothing_and_final() {
    assert_eq!(anomalies(&[UNKNOWN, DRAINED]), []);
    assert_eq!(anomalies(&[UNKNOWN, READ_BOTH, DRAINED]), []);
    assert_eq!(anomalies(&[UNKNOWN, READ_FIRST, DRAINED]), [TornTransaction]);
    assert_eq!(anomalies(&[UNKNOWN, READ_BOTH, "drained 1 0 2 2"]), [LostWrite]);
    assert_eq!(anomalies(&[UNKNOWN, "drained 1 0 2 2", READ_BOTH]), [LostWrite]);
    let read = checker(&[UNKNOWN, READ_BOTH]);
    assert_eq!((read.transactions().unknown_read, read.records().unknown), (1, 2));
}

#[test]
fn aborted_and_dirty_reads_are_found() {
    assert_eq!(anomalies(&["aborted 0.0", READ_FIRST]), [AbortedRead]);
    assert_eq!(
        anomalies(&["commit 0.0", READ_BOTH, "aborted 0.0 InvalidTxnState"]),
        [AbortedRead]
    );
    assert_eq!(anomalies(&[READ_BOTH, COMMITTED, DRAINED]), [DirtyRead]);
}

#[test]
fn lost_writes_are_found() {
    assert_eq!(anomalies(&[COMMITTED, DRAINED]), [LostWrite]);
    assert_eq!(anomalies(&[COMMITTED, "drained 0 0 0 0"]), [LostWrite]);
    let skipped = "begin 1.0 0; written 1.0.0 2; commit 1.0; read 0 0 2 1.0.0";
    assert_eq!(anomalies(&[COMMITTED, skipped]), [LostWrite]);
}

#[test]
fn a_torn_transaction_is_found_with_its_proof() {
    let expected = Violation {
        anomaly: TornTransaction,
        cases: 1,
        partition: 1,
        what: "reader 0 did not get record 0.0.1".into(),
        lines: vec![1, 3, 5, 6, 8],
    };
    assert_eq!(
        checker(&[COMMITTED, READ_FIRST, DRAINED]).violations(),
        [expected]
    );
}

#[test]
fn duplicate_and_misplaced_records_are_found() {
    assert_eq!(
        anomalies(&[COMMITTED, READ_BOTH, "read 0 0 1 0.0.0"]),
        [Duplicate]
    );
    assert_eq!(anomalies(&[COMMITTED, "read 0 0 1 0.0.0"]), [Misplaced]);
}

#[test]
fn phantoms_are_found() {
    for read in [
        "read 0 0 1 foreign",
        "read 0 0 1 7.0.0",
        "read 0 0 1 0.0.2",
        "read 0 0 1 0.0.1",
    ] {
        assert_eq!(anomalies(&[COMMITTED, READ_BOTH, read]), [Phantom], "{read}");
    }
}

#[test]
fn a_stuck_stable_offset_is_not_taken_for_a_loss() {
    assert_eq!(
        anomalies(&[COMMITTED, READ_FIRST, "drained 0 1 0 1"]),
        [StuckStableOffset]
    );
}

#[test]
fn malformed_histories_are_refused() {
    for text in [
        "",
        "begin",
        "begin 0.0 x",
        "commit 0.0 1",
        "written 0.0 1",
        "lost 0.0",
    ] {
        assert_eq!(Event::parse(text), None, "{text}");
    }
    for text in ["commit 1.0", "written 0.0.2 5"] {
        assert!(checker(&[]).take(4, &Event::parse(text).unwrap()).is_err());
    }
}
