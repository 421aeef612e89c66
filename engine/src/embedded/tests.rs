//! Tests of the embedded engine on real files.

mod files;
mod journal_damage;
mod model;
mod node;
mod simulated;
mod space;
mod states;
mod swarm;
mod upgrade;

use std::assert_matches;
use std::pin::Pin;
use std::task::{Context, Waker};

use super::*;
use crate::error::AppendError;
use crate::formats::batch::NewRecord;
use crate::types::{LeaderEpoch, Offset};

fn small() -> Options {
    Options::default()
        .journal_bytes(8 << 20)
        .memory_bytes(4 << 20)
        .segment_bytes(1 << 20)
}

fn open(dir: &tempfile::TempDir) -> (Engine, LogHandle) {
    let engine = Engine::open_with(dir, small()).unwrap();
    let log = engine.log(7).wait().unwrap();
    (engine, log)
}

fn batch(values: &[&str]) -> Batch {
    Batch::of_values(values.iter().map(|it| it.as_bytes())).unwrap()
}

fn offsets(read: Pending<Fetched>) -> Vec<u64> {
    let read = read.wait().unwrap();
    read.records().map(|it| it.unwrap().offset.0).collect()
}

fn values(log: &LogHandle) -> Vec<Vec<u8>> {
    let (mut offset, mut values) = (log.status().wait().unwrap().start, Vec::new());
    loop {
        let read = log.read(offset, usize::MAX).wait().unwrap();
        if read.is_empty() {
            return values;
        }
        values.extend(
            read.records()
                .map(|record| record.unwrap().value.unwrap().to_vec()),
        );
        offset = read.next_offset();
    }
}

#[test]
fn more_than_the_store_can_queue_keeps_its_order_and_completes_at_the_close() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, log) = open(&dir);
    let written: Vec<_> = (0..1000u32).map(|n| n.to_be_bytes().repeat(20_000)).collect();
    let pending: Vec<_> = written.iter().map(|value| log.append(value)).collect();
    engine.close().unwrap();
    assert!(
        pending
            .into_iter()
            .map(|append| append.wait().unwrap().0)
            .eq(0..1000)
    );
    assert_matches!(log.append("late").wait(), Err(EngineError::Closed));
    let (engine, log) = open(&dir);
    assert_eq!(engine.logs().wait().unwrap(), [7]);
    let reads: Vec<_> = (0..1000).map(|n| log.read(Offset(n), 1)).collect();
    assert!(reads.into_iter().all(|read| !read.wait().unwrap().is_empty()));
    assert!(values(&log) == written);
}

#[test]
fn changes_apply_in_call_order_and_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, log) = open(&dir);
    drop((
        log.append("gone"),
        log.truncate(Offset(0)),
        log.append("a"),
        log.append("b"),
        log.start_epoch(LeaderEpoch(5)),
    ));
    drop((
        log.append("gone"),
        log.truncate(Offset(2)),
        log.start_epoch(LeaderEpoch(3)),
        log.append("c"),
        log.trim(Offset(1)),
    ));
    drop(engine);
    let (_engine, log) = open(&dir);
    assert_eq!(values(&log), [b"b", b"c"]);
    assert_eq!(
        log.epoch_end(LeaderEpoch(2)).wait().unwrap(),
        Some((LeaderEpoch(0), Offset(2)))
    );
    assert_eq!(log.status().wait().unwrap().epoch, LeaderEpoch(3));
}

#[test]
fn hundreds_of_epochs_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, log) = open(&dir);
    (1..300).for_each(|epoch| drop((log.append([0; 20_000]), log.start_epoch(LeaderEpoch(epoch)))));
    drop(engine);
    let (_engine, log) = open(&dir);
    assert_eq!(
        log.epoch_end(LeaderEpoch(9)).wait().unwrap(),
        Some((LeaderEpoch(9), Offset(10)))
    );
    log.truncate(Offset(10)).wait().unwrap();
    log.append("next").wait().unwrap();
    assert_eq!(
        log.epoch_end(LeaderEpoch(9)).wait().unwrap(),
        Some((LeaderEpoch(9), Offset(11)))
    );
}

#[test]
fn bad_calls_are_refused_and_change_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, log) = open(&dir);
    log.append_batch(Batch::of_values([&b"a"[..], b"b"]).unwrap())
        .wait()
        .unwrap();
    assert_matches!(
        log.append_at(Offset(1), batch(&["c"])).wait(),
        Err(EngineError::Append(AppendError::NotNext { .. }))
    );
    assert!(log.truncate(Offset(3)).wait().is_err());
    assert!(log.trim(Offset(u64::MAX)).wait().is_err());
    assert!(log.set_value(vec![0; 1 << 20]).wait().is_err());
    assert!(log.read(Offset(3), 1).wait().is_err());
    assert!(log.start_epoch(LeaderEpoch(u32::MAX)).wait().is_err());
    assert!(log.append(vec![0; 1 << 20]).wait().is_err());
    assert!(engine.set_faults(Vec::new()).wait().is_err());
    assert_matches!(Engine::open(&dir), Err(EngineError::InUse(_)));
    assert_matches!(
        Engine::open_with(&dir, small().journal_bytes(1)),
        Err(EngineError::Options(_))
    );
    assert_eq!(values(&log), [b"a", b"b"]);
}

#[test]
fn a_wait_ends_with_its_record_a_deletion_or_the_close() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, log) = open(&dir);
    let (first, mut second) = (log.wait_for(Offset(0)), log.wait_for(Offset(1)));
    log.append("a").wait().unwrap();
    first.wait().and(log.wait_for(Offset(0)).wait()).unwrap();
    assert!(
        Pin::new(&mut second)
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_pending()
    );
    log.delete().wait().unwrap();
    assert_matches!(second.wait(), Err(EngineError::Deleted(7)));
    let third = engine.log(7).wait().unwrap().wait_for(Offset(0));
    engine.close().unwrap();
    assert_matches!(third.wait(), Err(EngineError::Closed));
}

#[test]
fn a_deleted_log_refuses_calls_and_its_number_starts_afresh() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, log) = open(&dir);
    let (before, deletion, after) = (log.append("old"), log.delete(), log.append("refused"));
    before.wait().and(deletion.wait()).unwrap();
    assert_matches!(after.wait(), Err(EngineError::Deleted(7)));
    assert!(engine.logs().wait().unwrap().is_empty());
    assert_eq!(
        engine.log(7).wait().unwrap().append("new").wait().unwrap(),
        Offset(0)
    );
    drop(engine);
    assert_eq!(values(&open(&dir).1), [b"new"]);
}

#[test]
fn a_truncation_inside_a_batch_keeps_the_earlier_records_as_they_were() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, log) = open(&dir);
    let record = |timestamp| NewRecord {
        timestamp,
        key: Some(b"key"),
        value: None,
        headers: &[(b"trace", Some(b"1"))],
    };
    log.start_epoch(LeaderEpoch(3)).wait().unwrap();
    log.append_batch(Batch::new([9, 5, 7, 8].map(record)).unwrap())
        .wait()
        .unwrap();
    log.start_epoch(LeaderEpoch(4)).wait().unwrap();
    let before = log.read_range(Offset(1)..Offset(3), 1).wait().unwrap();
    drop((log.trim(Offset(1)), log.truncate(Offset(3)), engine));
    let (_engine, log) = open(&dir);
    let after = log.read(Offset(1), usize::MAX).wait().unwrap();
    assert!(
        after
            .records()
            .map(Result::unwrap)
            .eq(before.records().map(Result::unwrap))
    );
    assert_eq!(offsets(log.read(Offset(1), 1)), [1, 2]);
    assert_eq!(log.status().wait().unwrap().epoch, LeaderEpoch(3));
}

#[test]
fn a_log_continues_at_any_offset_in_its_epoch() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, log) = open(&dir);
    drop((
        log.start_epoch(LeaderEpoch(2)),
        log.append("gone"),
        log.trim(Offset(1000)),
    ));
    assert_eq!(log.append("gone too").wait().unwrap(), Offset(1000));
    drop((log.reset(Offset(5)), log.append("kept"), engine));
    let (engine, log) = open(&dir);
    let status = log.status().wait().unwrap();
    assert_eq!(
        (status.start, status.end, status.epoch),
        (Offset(5), Offset(6), LeaderEpoch(2))
    );
    assert_eq!(values(&log), [b"kept"]);
    assert_eq!(engine.logs().wait().unwrap(), [7]);
}

#[test]
fn a_range_ends_inside_a_batch() {
    let dir = tempfile::tempdir().unwrap();
    let (mut engine, mut log) = open(&dir);
    (0..3).for_each(|_| _ = log.append_batch(batch(&["a", "b", "c"])).wait().unwrap());
    // From memory, and then from disk.
    for _ in 0..2 {
        let read = |from, to| log.read_range(Offset(from)..Offset(to), usize::MAX);
        assert_eq!(offsets(read(1, 5)), [1, 2, 3, 4]);
        assert_eq!(read(1, 5).wait().unwrap().next_offset(), Offset(5));
        assert_eq!(offsets(read(7, 99)), [7, 8]);
        assert!(
            [(5, 5), (5, 2), (9, 10)]
                .iter()
                .all(|it| read(it.0, it.1).wait().unwrap().is_empty())
        );
        assert!((0..9).all(|at| offsets(log.read_one(Offset(at))) == [at]));
        drop(engine);
        (engine, log) = open(&dir);
    }
}

#[test]
fn the_value_outlives_everything_but_its_log() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, log) = open(&dir);
    assert_eq!(log.value().wait().unwrap(), None);
    (0..40u8).for_each(|vote| drop(log.set_value([vote])));
    drop((log.reset(Offset(9)), engine));
    let (engine, log) = open(&dir);
    assert_eq!(log.value().wait().unwrap(), Some(vec![39]));
    log.delete().wait().unwrap();
    assert_matches!(log.set_value("x").wait(), Err(EngineError::Deleted(7)));
    assert_eq!(engine.log(7).wait().unwrap().value().wait().unwrap(), None);
}

#[test]
fn errors_name_the_librarys_options() {
    let dir = tempfile::tempdir().unwrap();
    let (_engine, log) = open(&dir);
    let error = std::io::Error::from(log.append(vec![0; 1 << 20]).wait().unwrap_err());
    assert!(error.to_string().contains("Options::journal_bytes"), "{error}");
    let error = EngineError::from(crate::error::FenceReason::SyncFailed);
    assert!(!error.to_string().contains("broker") && std::error::Error::source(&error).is_none());
}

#[test]
fn a_close_unlocks_the_directory_although_a_child_shares_the_lock() {
    let dir = tempfile::tempdir().unwrap();
    let lock = directory::lock(dir.path()).unwrap();
    let _inherited = lock.0.try_clone().unwrap();
    drop(lock);
    directory::lock(dir.path()).unwrap();
}

#[test]
fn a_program_that_closes_at_once_leaves_no_deleted_record() {
    const SECRET: &str = "the number of a credit card";
    let ways: [fn(&LogHandle) -> Pending<()>; 4] = [
        LogHandle::delete,
        |log| log.truncate(Offset(0)),
        |log| log.reset(Offset(9)),
        |log| log.trim(Offset(1)),
    ];
    for (way, delete) in ways.into_iter().enumerate() {
        let dir = tempfile::tempdir().unwrap();
        let found = || {
            let mut grep = std::process::Command::new("grep");
            String::from_utf8(
                grep.args(["-rl", SECRET])
                    .arg(dir.path())
                    .output()
                    .unwrap()
                    .stdout,
            )
            .unwrap()
        };
        let (engine, log) = open(&dir);
        log.append(SECRET).wait().unwrap();
        assert_ne!(found(), "");
        delete(&log).wait().unwrap();
        engine.close().unwrap();
        assert_eq!(found(), "", "way {way}");
    }
}

#[test]
fn threads_that_append_at_once_are_all_woken() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, log) = open(&dir);
    std::thread::scope(|scope| {
        for _ in 0..32 {
            scope.spawn(|| (0..200).for_each(|_| _ = log.append("x").wait().unwrap()));
        }
    });
    assert_eq!(engine.stats().wait().unwrap().appended_batches, 32 * 200);
}

#[test]
fn a_small_append_wakes_an_engine_that_has_gone_to_sleep_after_a_failed_write() {
    use crate::io::fault::{Fault, FaultKind, When};
    use std::time::Duration;

    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::open_with(&dir, small().faults(1, Vec::new())).unwrap();
    let log = engine.log(7).wait().unwrap();
    let journal = |what, when| Fault::new(what, when).class(crate::io::FileClass::Journal);
    let torn = journal(FaultKind::TornWrite, When::From(0));
    // The first write stalls, so that a second is in flight when one fails.
    let stall = journal(FaultKind::Stall(100_000_000), When::Nth(0));
    engine.set_faults(vec![stall, torn]).wait().unwrap();
    let appends = [0, 1].map(|n| {
        std::thread::sleep(Duration::from_millis(10));
        log.append([n; 10_000])
    });
    assert!(appends.into_iter().any(|it| it.wait().is_err()));
    std::thread::sleep(Duration::from_millis(300));
    let (sender, result) = std::sync::mpsc::channel();
    std::thread::spawn(move || sender.send(log.append("refused").wait()));
    assert!(result.recv_timeout(Duration::from_secs(60)).unwrap().is_err());
}

#[test]
fn a_failure_cancels_the_later_changes_of_its_logs_until_the_program_knows_of_it() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, log) = open(&dir);
    let (other, third) = (engine.log(8).wait().unwrap(), engine.log(9).wait().unwrap());
    let (first, refused) = (log.append("a"), log.append(vec![0; engine.max_batch_bytes()]));
    // The refusal is long since ready when the later changes are submitted.
    log.status().wait().unwrap();
    let mut write = WriteBatch::new();
    write
        .append(&log, batch(&["gap"]))
        .append(&other, batch(&["gap"]));
    let (write, later) = (engine.write(write), other.set_value("gap"));
    third.append("unaffected").wait().and(first.wait()).unwrap();
    let error = later.wait().unwrap_err();
    assert_matches!(&error, EngineError::Cancelled(cause) if matches!(**cause, EngineError::Append(AppendError::TooLarge { .. })));
    assert_eq!(other.append("b").wait().unwrap(), Offset(0));
    assert_matches!(log.append("gap").wait(), Err(EngineError::Cancelled(_)));
    assert_eq!(log.append("b").wait().unwrap(), Offset(1));
    assert_matches!(write.wait(), Err(EngineError::Cancelled(_)));
    assert_matches!(
        refused.wait(),
        Err(EngineError::Append(AppendError::TooLarge { .. }))
    );
    assert_eq!(values(&log), [b"a", b"b"]);
}

#[test]
fn a_write_returns_its_offsets_in_the_order_of_its_appends_or_changes_nothing() {
    let (dir, other_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let ((engine, log), (_other_engine, foreign)) = (open(&dir), open(&other_dir));
    let other = engine.log(8).wait().unwrap();
    let write = |fill: &dyn Fn(&mut WriteBatch)| {
        let mut write = WriteBatch::new();
        write.append(&log, batch(&["a", "b"])).set_value(&log, "set");
        fill(&mut write);
        engine.write(write).wait()
    };
    let refusals = [
        write(&|it| _ = it.append_at(&other, Offset(1), batch(&["c"]))),
        write(&|it| _ = it.set_value(&foreign, "")),
        write(&|it| _ = it.set_value(&other, vec![0; engine.max_batch_bytes()])),
        write(&|it| (0..20_000).for_each(|_| _ = it.append(&other, batch(&[""])))),
    ];
    assert!(refusals.iter().all(Result::is_err), "{refusals:?}");
    assert_eq!(log.value().wait().unwrap(), None);
    let offsets = write(&|it| {
        _ = it
            .append(&other, batch(&["c"]))
            .append_at(&log, Offset(2), batch(&["d"]));
    });
    assert_eq!(offsets.unwrap(), [Offset(0), Offset(0), Offset(2)]);
    assert_eq!(engine.write(WriteBatch::new()).wait().unwrap(), []);
}

#[test]
fn a_wait_can_time_out_and_a_lookup_creates_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, log) = open(&dir);
    let timeout = std::time::Duration::from_millis(20);
    let wait = log.wait_for(Offset(0)).wait_timeout(timeout).unwrap_err();
    drop(log.append("a"));
    wait.wait_timeout(std::time::Duration::MAX).unwrap().unwrap();
    assert!(engine.existing_log(8).wait().unwrap().is_none());
    assert_eq!(engine.logs().wait().unwrap(), [7]);
    drop(engine);
    let engine = Engine::open_with(&dir, small()).unwrap();
    assert_eq!(values(&engine.existing_log(7).wait().unwrap().unwrap()), [b"a"]);
}

#[test]
fn a_lost_journal_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, log) = open(&dir);
    log.append("kept").wait().unwrap();
    engine.close().unwrap();
    let (journal, aside) = (dir.path().join("journal"), dir.path().join("aside"));
    std::fs::rename(&journal, &aside).unwrap();
    let error = Engine::open_with(&dir, small()).err().unwrap().to_string();
    assert!(error.contains("Put back"), "{error}");
    std::fs::rename(&aside, &journal).unwrap();
    assert_eq!(values(&open(&dir).1), [b"kept"]);
}

#[test]
fn a_write_with_a_log_of_another_engine_leaves_no_gap() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [(engine, log), (_other, foreign)] = dirs.each_ref().map(open);
    let mut write = WriteBatch::new();
    write.append(&log, batch(&["first"])).set_value(&foreign, "");
    let (first, second) = (engine.write(write), log.append("second"));
    assert_matches!(first.wait(), Err(EngineError::OtherEngine));
    assert_matches!(second.wait(), Err(EngineError::Cancelled(_)));
    // The log that has the foreign one's number is not in the write.
    let mut write = WriteBatch::new();
    write
        .set_value(&engine.log(8).wait().unwrap(), "")
        .set_value(&foreign, "");
    drop(engine.write(write));
    assert_eq!(log.append("first").wait().unwrap(), Offset(0));
}

#[test]
fn a_lone_writer_that_stops_waiting_still_gets_its_change_written() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, log) = open(&dir);
    (0..2_000).for_each(|_| _ = log.append("waited for").wait().unwrap());
    drop(log.append("not waited for"));
    // This asks without waiting for the frame.
    while log.status().wait().unwrap().end < Offset(2_001) {
        std::thread::yield_now();
    }
    drop(engine);
    assert_eq!(values(&open(&dir).1).len(), 2_001);
}
