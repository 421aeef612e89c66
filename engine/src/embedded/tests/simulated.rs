//! The order, atomicity and durability of calls, on a simulated disk.

use std::assert_matches;

use super::node::{Node, poll};
use super::{batch, small};
use crate::canary::Canary;
use crate::embedded::{Batch, EngineError, LogHandle, Pending, WriteBatch};
use crate::error::AppendError;
use crate::io::FileClass;
use crate::io::fault::{Fault, FaultKind, When};
use crate::io::sim::Crash;
use crate::types::{LeaderEpoch, Offset};

fn survives_power_cut(seed: u64) -> bool {
    let mut node = Node::new(seed, small());
    let log = node.log(0);
    let mut acknowledged = Offset(0);
    for _ in 0..=seed {
        let (first, _second) = (log.append([1; 900]), log.append([1; 900]));
        acknowledged = node.wait(first);
    }
    let mut node = node.crash(Crash::Power, seed);
    let status = node.log(0).status();
    node.wait(status).end > acknowledged
}

#[test]
fn acknowledged_appends_survive_power_cuts_and_the_canary_does_not() {
    assert!((0..20).all(survives_power_cut));
    Canary::set(Some(Canary::EmbeddedAckBeforeSync));
    assert!(!(0..20).all(survives_power_cut));
}

#[test]
fn concurrent_appends_share_a_sync() {
    let mut node = Node::new(1, small());
    let log = node.log(0);
    let before = node.disk.boundaries();
    let mut pending: Vec<_> = (0..1000).map(|_| log.append([1; 900])).collect();
    node.wait(pending.pop().unwrap());
    assert!(node.disk.boundaries() - before < 200);
}

#[test]
fn an_acknowledged_deletion_survives_power_cuts() {
    for seed in 0..20 {
        let mut node = Node::new(seed, small());
        let log = node.log(0);
        node.wait(log.append([1; 900]));
        node.wait(log.delete());
        let mut node = node.crash(Crash::Power, seed);
        assert!(node.wait(node.logs()).is_empty(), "seed {seed}");
    }
}

#[test]
fn a_new_log_has_no_value_after_a_crash_in_the_deletion_of_the_old_one() {
    let mut deleted = 0;
    for steps in 0..10 {
        let mut node = Node::new(steps, small());
        let log = node.log(0);
        drop(log.append("old"));
        node.wait(log.set_value("vote"));
        drop(log.delete());
        (0..steps).for_each(|_| node.step());
        let mut node = node.crash(Crash::Power, steps);
        let is_deleted = node.wait(node.logs()).is_empty();
        deleted += usize::from(is_deleted);
        let value = node.log(0).value();
        assert_eq!(node.wait(value).is_none(), is_deleted, "after {steps} steps");
    }
    assert!((1..10).contains(&deleted));
}

/// The journal writes of some calls.
fn syncs_of<T>(node: &mut Node, calls: impl FnOnce(&Node) -> Pending<T>) -> u64 {
    node.run_for(10);
    let before = node.stats().journal_writes;
    node.wait(calls(node));
    node.stats().journal_writes - before
}

#[test]
fn every_change_takes_one_sync_and_those_in_flight_share_it() {
    let mut node = Node::new(1, small());
    let (log, other) = (node.log(0), node.log(1));
    let pipeline = |_: &Node| {
        (0..200u8)
            .for_each(|index| drop((log.append_batch(batch(&["a", "b", "c"])), log.set_value([index]))));
        drop(log.start_epoch(LeaderEpoch(2)));
        log.trim(Offset(4))
    };
    assert_eq!(syncs_of(&mut node, pipeline), 1);
    let write = |node: &Node| {
        let mut write = WriteBatch::new();
        write
            .append(&log, batch(&["d"]))
            .append(&other, batch(&["e"]))
            .set_value(&other, "f");
        node.write(write)
    };
    assert_eq!(syncs_of(&mut node, write), 1);
    let cuts: [fn(&LogHandle) -> Pending<()>; 4] = [
        |log| log.truncate(Offset(590)),
        |log| log.truncate(Offset(5)),
        |log| log.trim(Offset(1000)),
        |log| log.reset(Offset(7)),
    ];
    let restart = |_: &Node| {
        drop((other.reset(Offset(50)), other.start_epoch(LeaderEpoch(9))));
        other.append("in the frame of the reset")
    };
    assert_eq!(syncs_of(&mut node, restart), 1);
    for cut in cuts {
        assert_eq!(syncs_of(&mut node, |_| cut(&log)), 1);
    }
}

#[test]
fn a_truncation_to_the_start_keeps_the_epoch_of_the_deleted_records() {
    for bytes in [10, 40_000] {
        let mut node = Node::new(1, small());
        let log = node.log(0);
        drop((
            log.start_epoch(LeaderEpoch(3)),
            log.append(vec![0; bytes]),
            log.trim(Offset(1)),
        ));
        node.wait(log.start_epoch(LeaderEpoch(5)));
        let mut node = node.crash(Crash::Power, 1);
        let log = node.log(0);
        drop(log.truncate(Offset(1)));
        assert_eq!(node.wait(log.status()).epoch, LeaderEpoch(3));
        assert_eq!(node.wait(log.append("next")), Offset(1));
    }
}

#[test]
fn a_waiter_is_told_when_the_log_jumps_past_its_offset() {
    let mut node = Node::new(1, small());
    let log = node.log(0);
    let (passed, mut ahead) = (log.wait_for(Offset(5)), log.wait_for(Offset(100)));
    drop(log.trim(Offset(100)));
    node.wait(passed);
    assert!(poll(&mut ahead).is_pending());
}

#[test]
fn a_full_disk_takes_values_a_read_and_a_trim_for_as_long_as_it_lasts() {
    for journal_bytes in [8 << 20, 128 << 20] {
        let mut node = Node::new(1, small().journal_bytes(journal_bytes));
        let (large, tiny) = (node.log(0), node.log(1));
        drop((tiny.append("gone"), tiny.append("kept")));
        node.wait(large.set_value([0; 200]));
        node.fill_disk(3 << 20);
        while node.result(large.append([7; 30_000])).is_ok() {}
        node.fill_disk(0);
        // Several laps of the journal.
        (0..5_000).for_each(|_| node.wait(large.set_value([1; 200])));
        node.wait(tiny.trim(Offset(1)));
        assert!(!node.wait(tiny.read_one(Offset(1))).is_empty());
        assert!(!node.wait(large.read_one(Offset(0))).is_empty());
        let end = node.wait(large.status()).end;
        node.wait(large.trim(Offset(end.0 + 10)));
        node.run_for(2_000);
        node.wait(large.append([7; 30_000]));
    }
}

#[test]
fn a_change_is_seen_only_when_it_is_durable() {
    let mut node = Node::new(1, small());
    let log = node.log(0);
    let (mut vote, value) = (log.set_value("vote"), log.value());
    assert!(node.wait(value).is_some() && poll(&mut vote).is_ready());
    let (mut epoch, status) = (log.start_epoch(LeaderEpoch(1)), log.status());
    assert!(node.wait(status).epoch == LeaderEpoch(1) && poll(&mut epoch).is_ready());
}

#[test]
fn pending_records_are_seen_only_on_request() {
    let mut node = Node::new(1, small());
    let log = node.log(0);
    node.wait(log.append("durable"));
    let mut append = log.append("pending");
    let pending = log.with_pending();
    let (ends, read) = ([log.status(), pending.status()], pending.read_one(Offset(1)));
    assert_eq!(ends.map(|it| node.wait(it).end.0), [1, 2]);
    let read = node.wait(read);
    assert_eq!(
        read.records().next().unwrap().unwrap().value,
        Some(&b"pending"[..])
    );
    assert!(poll(&mut append).is_pending());
}

/// Returns whether a record has another offset than its number.
fn has_gap_on_a_full_disk() -> bool {
    let mut node = Node::new(1, small());
    let log = node.log(0);
    node.disk.set_capacity(Some(node.disk.used() + (2 << 20)));
    let submit = |number: u64| {
        let value = vec![0; if number.is_multiple_of(8) { 100_000 } else { 100 }];
        log.append_at(Offset(number), Batch::of_values([&value[..]]).unwrap())
    };
    // The large records of each window have to wait for their space.
    let windows = (0..40).map(|window| (32 * window..32 * (window + 1)).map(submit).collect::<Vec<_>>());
    let mut results = Vec::new();
    for window in windows {
        results.extend(window.into_iter().map(|it| node.result(it)));
        if results.iter().any(Result::is_err) {
            node.disk.set_capacity(None);
            node.run_for(200);
        }
    }
    let first = results.iter().find_map(|it| it.as_ref().err());
    assert_matches!(first, Some(EngineError::Append(AppendError::NoSpace)));
    (0..)
        .zip(results)
        .any(|(number, result)| result.is_ok_and(|it| it.0 != number))
}

#[test]
fn a_refused_append_leaves_no_gap_and_the_canary_does() {
    assert!(!has_gap_on_a_full_disk());
    Canary::set(Some(Canary::ExpectedOffsetIsIgnored));
    assert!(has_gap_on_a_full_disk());
}

#[test]
fn a_full_disk_takes_a_truncation_inside_a_batch() {
    let mut node = Node::new(1, small());
    let log = node.log(0);
    let values = [&[7; 40_000][..]; 3];
    node.wait(log.append_batch(Batch::of_values(values).unwrap()));
    node.run_for(100);
    node.fill_disk(0);
    node.wait(log.truncate(Offset(2)));
    assert_eq!(node.wait(log.read(Offset(0), 1)).records().count(), 2);
    node.disk.set_capacity(None);
    node.run_for(200);
    assert_eq!(node.wait(log.append_batch(batch(&["next"]))), Offset(2));
}

#[test]
fn a_writer_that_awaits_room_queues_little() {
    let mut node = Node::new(1, small());
    let logs: Vec<_> = (0..100).map(|number| node.log(number)).collect();
    for log in logs.iter().cycle().take(300) {
        // The engine runs only while the writer waits.
        let mut ready = log.ready();
        if poll(&mut ready).is_pending() {
            node.wait(ready);
        }
        drop(log.append([0; 100_000]));
        let queued = node.stats().queued_bytes as usize + node.storage(|it| it.unsynced_bytes());
        assert!(queued < small().backlog_bytes() + 120_000);
    }
    node.wait(logs[99].wait_for(Offset(2)));
}

fn take_turns(seed: u64) {
    let mut node = Node::new(seed, small().open_files(32));
    for round in 0..4 {
        let logs: Vec<_> = (0..100).map(|number| node.log(number)).collect();
        let value = vec![0; [100, 120_000, 70_000][(seed + round) as usize % 3]];
        let appends: Vec<_> = logs.iter().map(|log| log.append(&value)).collect();
        for (log, append) in logs.iter().zip(appends) {
            assert_eq!(node.wait(append), Offset(round));
            assert!(!node.wait(log.read_one(Offset(0))).is_empty());
            let files = node.stats().open_files;
            assert!(files <= 32, "seed {seed} has {files} files in round {round}");
        }
        if (seed + round).is_multiple_of(2) {
            node.close();
        }
        node = node.crash(Crash::Power, seed);
    }
}

#[test]
fn more_files_than_descriptors_take_turns() {
    (0..3).for_each(take_turns);
}

/// So many changes are in flight that they take several frames. Each gives two logs a batch.
fn is_write_atomic_in_journal(seed: u64) -> bool {
    let mut node = Node::new(seed, small());
    let logs = [node.log(0), node.log(1)];
    (0..10).for_each(|_| logs.iter().for_each(|log| _ = node.wait(log.append([0; 50_000]))));
    for _ in 0..20 {
        let mut write = WriteBatch::new();
        for log in &logs {
            write.append(log, Batch::of_values([&[0; 27_000][..]]).unwrap());
        }
        drop(node.write(write));
    }
    (0..seed % 5).for_each(|_| node.step());
    let mut node = node.crash(Crash::Power, seed);
    let ends = [0, 1].map(|number| {
        let status = node.log(number).status();
        node.wait(status).end
    });
    ends[0] == ends[1]
}

#[test]
fn a_write_is_in_one_frame_and_the_canary_is_not() {
    assert!((0..20).all(is_write_atomic_in_journal));
    Canary::set(Some(Canary::ChangeSpansFrames));
    assert!(!(0..20).all(is_write_atomic_in_journal));
}

#[test]
fn a_follower_replaces_a_suffix_and_stores_its_vote_in_one_write_or_not_at_all() {
    let mut whole = 0;
    for steps in 0..12 {
        let mut node = Node::new(steps, small());
        let (log, reset, deleted) = (node.log(0), node.log(1), node.log(2));
        drop(reset.append("old"));
        node.wait(log.append_batch(batch(&["a", "b", "c", "d"])));
        let mut write = WriteBatch::new();
        write.trim(&log, Offset(1)).truncate(&log, Offset(2));
        write
            .start_epoch(&log, LeaderEpoch(5))
            .append_at(&log, Offset(2), batch(&["e"]));
        write
            .set_value(&log, "vote")
            .reset(&reset, Offset(70))
            .delete(&deleted);
        drop(node.write(write));
        (0..steps % 4).for_each(|_| node.step());
        let mut node = node.crash(Crash::Power, steps);
        let (numbers, log, reset) = (node.wait(node.logs()), node.log(0), node.log(1));
        let read = node.wait(log.read(Offset(1), usize::MAX));
        let records = read.records_with_epochs().map(Result::unwrap);
        let records = Vec::from_iter(records.map(|(epoch, it)| (epoch.0, it.value.unwrap()[0])));
        let starts = [&log, &reset].map(|it| node.wait(it.status()).start.0);
        let found = (numbers, records, starts, node.wait(log.value()));
        if found.3.is_some() {
            whole += 1;
            assert_eq!(
                found,
                (
                    vec![0, 1],
                    vec![(0, b'b'), (5, b'e')],
                    [1, 70],
                    Some("vote".into())
                )
            );
        } else {
            assert_eq!(
                found,
                (vec![0, 1, 2], vec![(0, b'b'), (0, b'c'), (0, b'd')], [0, 0], None)
            );
        }
    }
    assert!((1..12).contains(&whole));
}

#[test]
fn a_write_is_checked_operation_by_operation_and_an_invalid_one_changes_nothing() {
    let mut node = Node::new(1, small());
    let log = node.log(0);
    drop((log.append("a"), log.start_epoch(LeaderEpoch(5))));
    node.wait(log.append("b"));
    let before = node.wait(log.status());
    let invalid: [fn(&mut WriteBatch, &LogHandle); 4] = [
        |it, log| {
            _ = it
                .truncate(log, Offset(1))
                .append_at(log, Offset(2), batch(&["c"]));
        },
        |it, log| _ = it.reset(log, Offset(0)).truncate(log, Offset(1)),
        |it, log| {
            _ = it
                .start_epoch(log, LeaderEpoch(9))
                .start_epoch(log, LeaderEpoch(8));
        },
        |it, log| _ = it.delete(log).set_value(log, ""),
    ];
    for fill in invalid {
        let mut write = WriteBatch::new();
        fill(&mut write, &log);
        node.result(node.write(write)).unwrap_err();
        assert_eq!(node.wait(log.status()), before);
    }
    let mut write = WriteBatch::new();
    write.truncate(&log, Offset(1)).start_epoch(&log, LeaderEpoch(3));
    node.wait(node.write(write));
}

#[test]
fn status_values_and_recent_records_are_answered_without_the_engines_thread() {
    let mut node = Node::new(1, small());
    let (log, other) = (node.log(0), node.log(1));
    drop((log.append("a"), other.set_value([7; 5_000])));
    node.wait(log.set_value("vote"));
    drop(log.append("in flight"));
    assert_matches!(poll(&mut log.status()), std::task::Poll::Ready(Ok(it)) if it.end == Offset(1));
    assert!(poll(&mut log.value()).is_ready() && poll(&mut other.value()).is_ready());
    assert!(poll(&mut log.read_one(Offset(0))).is_ready());
    assert!(poll(&mut log.with_pending().read_one(Offset(1))).is_ready());
}

/// A checkpoint captures a change whose journal write hangs.
fn snapshot_waits_for_journal(seed: u64) -> bool {
    let mut node = Node::new(seed, small());
    let log = node.log(0);
    node.run_for(100);
    let stall = Fault::new(FaultKind::Stall(60_000_000_000), When::From(0));
    node.disk.add_fault(stall.class(FileClass::Journal));
    drop(log.append([7; 50_000]));
    node.checkpoint();
    node.disk.clear_faults();
    let mut node = node.crash(Crash::Power, seed);
    let read = node.log(0).read_one(Offset(0));
    node.result(read).is_ok()
}

#[test]
fn no_snapshot_has_a_change_that_is_not_durable_and_with_the_canary_one_does() {
    assert!((0..6).all(snapshot_waits_for_journal));
    Canary::set(Some(Canary::SnapshotOvertakesChange));
    assert!(!(0..6).all(snapshot_waits_for_journal));
}
