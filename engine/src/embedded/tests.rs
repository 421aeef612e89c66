//! Tests of the embedded engine.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use super::sequencer::{Change, Query, Sequencer};
use super::*;
use crate::canary::Mutant;
use crate::io::sim::{Crash, SimConfig, SimDisk};
use crate::types::{LeaderEpoch, Now, Offset};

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
    assert!(matches!(log.append("late").wait(), Err(EngineError::Closed)));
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
fn epochs_beyond_the_table_are_read_from_disk() {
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
    assert!(matches!(
        log.truncate(Offset(1)).wait(),
        Err(EngineError::InsideBatch { .. })
    ));
    assert!(log.truncate(Offset(3)).wait().is_err());
    assert!(log.trim(Offset(3)).wait().is_err());
    assert!(log.read(Offset(3), 1).wait().is_err());
    assert!(log.start_epoch(LeaderEpoch(u32::MAX)).wait().is_err());
    assert!(log.append(vec![0; 1 << 20]).wait().is_err());
    assert!(engine.set_faults(Vec::new()).wait().is_err());
    assert!(matches!(Engine::open(&dir), Err(EngineError::InUse(_))));
    assert!(matches!(
        Engine::open_with(&dir, small().journal_bytes(1)),
        Err(EngineError::Options(_))
    ));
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
    assert!(matches!(second.wait(), Err(EngineError::Deleted(7))));
    let third = engine.log(7).wait().unwrap().wait_for(Offset(0));
    engine.close().unwrap();
    assert!(matches!(third.wait(), Err(EngineError::Closed)));
}

#[test]
fn a_deleted_log_refuses_calls_and_its_number_starts_afresh() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, log) = open(&dir);
    let (before, deletion, after) = (log.append("old"), log.delete(), log.append("refused"));
    before.wait().and(deletion.wait()).unwrap();
    assert!(matches!(after.wait(), Err(EngineError::Deleted(7))));
    assert!(engine.logs().wait().unwrap().is_empty());
    assert_eq!(
        engine.log(7).wait().unwrap().append("new").wait().unwrap(),
        Offset(0)
    );
    drop(engine);
    assert_eq!(values(&open(&dir).1), [b"new"]);
}

struct Simulated(SimDisk, Sequencer);

impl Simulated {
    fn open(mut disk: SimDisk) -> Simulated {
        let now = Now {
            mono: disk.now(),
            wall_ms: 0,
        };
        let mut sequencer = driver::recover(&mut disk, &small(), now).unwrap();
        sequencer.submit(0, Operation::Open(Box::new(Result::unwrap)));
        Simulated(disk, sequencer)
    }

    fn append(&mut self) -> Pending<Offset> {
        let (reply, pending) = Pending::new();
        self.1.submit(
            0,
            Operation::Append(Batch::of_values([&[1; 900][..]]).unwrap(), reply),
        );
        pending
    }

    fn wait<T>(&mut self, mut pending: Pending<T>) -> T {
        let Simulated(disk, sequencer) = self;
        loop {
            let now = Now {
                mono: disk.now(),
                wall_ms: 0,
            };
            sequencer.turn_end(now).for_each(|(id, op)| disk.submit(id, op));
            if let Poll::Ready(result) = Pin::new(&mut pending).poll(&mut Context::from_waker(Waker::noop()))
            {
                return result.unwrap();
            }
            if let Some(completion) = disk.step(now.after_ms(1)) {
                sequencer.complete(now, completion);
            }
        }
    }
}

fn survives_power_cut(seed: u64) -> bool {
    let mut node = Simulated::open(SimDisk::new(seed, SimConfig::default()));
    let mut acknowledged = Offset(0);
    for _ in 0..=seed {
        let (first, _second) = (node.append(), node.append());
        acknowledged = node.wait(first);
    }
    let mut node = Simulated::open(node.0.crash(Crash::Power, seed));
    let (reply, status) = Pending::new();
    node.1.submit(0, Operation::Query(Query::Status(reply)));
    node.wait(status).end > acknowledged
}

#[test]
fn acknowledged_appends_survive_power_cuts_and_the_canary_does_not() {
    assert!((0..20).all(survives_power_cut));
    Mutant::set(Some(Mutant::EmbeddedAckBeforeSync));
    assert!(!(0..20).all(survives_power_cut));
}

#[test]
fn concurrent_appends_share_a_sync() {
    let mut node = Simulated::open(SimDisk::new(1, SimConfig::default()));
    let before = node.0.boundaries();
    let mut pending: Vec<_> = (0..1000).map(|_| node.append()).collect();
    node.wait(pending.pop().unwrap());
    assert!(node.0.boundaries() - before < 200);
}

#[test]
fn an_acknowledged_deletion_survives_power_cuts() {
    for seed in 0..20 {
        let mut node = Simulated::open(SimDisk::new(seed, SimConfig::default()));
        let append = node.append();
        node.wait(append);
        let (reply, deletion) = Pending::new();
        node.1.submit(
            0,
            Operation::Change(Change::Delete, Box::new(|result| reply.send(result))),
        );
        node.wait(deletion);
        let node = Simulated::open(node.0.crash(Crash::Power, seed));
        assert!(node.1.logs().is_empty(), "seed {seed}");
    }
}
