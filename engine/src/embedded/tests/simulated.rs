//! The library on a simulated disk, behind its public handles.

use std::pin::Pin;
use std::sync::mpsc::Receiver;
use std::task::{Context, Poll, Waker};

use super::{batch, small};
use crate::canary::Canary;
use crate::embedded::driver::{self, Command, Commands};
use crate::embedded::logs::{Call, Logs};
use crate::embedded::operation::Part;
use crate::embedded::{Batch, EngineError, LogHandle, Options, Pending};
use crate::error::AppendError;
use crate::io::mailbox::mesh;
use crate::io::sim::{Crash, SimConfig, SimDisk};
use crate::store::upkeep;
use crate::types::{Now, Offset};

pub(super) struct Node {
    pub(super) disk: SimDisk,
    logs: Logs,
    commands: Commands,
    receiver: Receiver<Command>,
    options: Options,
}

pub(super) fn poll<T>(pending: &mut Pending<T>) -> Poll<Result<T, EngineError>> {
    Pin::new(pending).poll(&mut Context::from_waker(Waker::noop()))
}

fn now(disk: &SimDisk) -> Now {
    Now {
        mono: disk.now(),
        wall_ms: (disk.now() / 1_000_000) as i64,
    }
}

impl Node {
    pub(super) fn new(seed: u64, options: Options) -> Node {
        Node::open(SimDisk::new(seed, SimConfig::default()), options)
    }

    fn open(mut disk: SimDisk, options: Options) -> Node {
        let now = now(&disk);
        let mut logs = driver::recover(&mut disk, &options, now).unwrap();
        // The real sample is of a disk with ample space.
        upkeep::report_space(logs.sequencer().store(), Some((1 << 40, 1 << 39)));
        let waker = mesh::<()>(1, 1).unwrap()[0].waker();
        let (commands, receiver) = Commands::new(waker, &options, &mut logs);
        Node {
            disk,
            logs,
            commands,
            receiver,
            options,
        }
    }

    pub(super) fn crash(self, kind: Crash, seed: u64) -> Node {
        Node::open(self.disk.crash(kind, seed), self.options)
    }

    pub(super) fn log(&mut self, number: u32) -> LogHandle {
        let (reply, pending) = Pending::new();
        let handle = LogHandle::new(number, self.commands.clone());
        self.logs.submit(number, Call::Open(handle, reply));
        self.wait(pending)
    }

    fn turn(&mut self) {
        for command in self.receiver.try_iter() {
            let Command::Log(log, call) = command else {
                unreachable!("a log's handle sends no other")
            };
            self.logs.submit(log, call);
        }
        let ops = self.logs.turn_end(now(&self.disk));
        ops.for_each(|(id, op)| self.disk.submit(id, op));
    }

    /// Like the engine's thread, it sleeps until the disk or a timer has news.
    pub(super) fn step(&mut self) {
        self.turn();
        let until = self.logs.next_wake().expect("retention has a timer");
        self.sleep(until);
    }

    fn sleep(&mut self, until: u64) {
        let until = until.max(self.disk.now() + 1_000);
        match self.disk.step(until) {
            Some(completion) => self.logs.sequencer().complete(now(&self.disk), completion),
            None => self.disk.pass_time(until),
        }
    }

    pub(super) fn result<T>(&mut self, mut pending: Pending<T>) -> Result<T, EngineError> {
        let end = now(&self.disk).after_ms(4_000);
        loop {
            self.turn();
            if let Poll::Ready(result) = poll(&mut pending) {
                return result;
            }
            let until = self.logs.next_wake().expect("retention has a timer");
            self.sleep(until);
            assert!(self.disk.now() < end, "a call hangs");
        }
    }

    pub(super) fn wait<T>(&mut self, pending: Pending<T>) -> T {
        self.result(pending).unwrap()
    }

    pub(super) fn run_for(&mut self, ms: u64) {
        let end = now(&self.disk).after_ms(ms);
        while self.disk.now() < end {
            self.turn();
            self.sleep(self.logs.next_wake().map_or(end, |wake| wake.min(end)));
        }
    }

    fn close(&mut self) {
        let end = now(&self.disk).after_ms(4_000);
        while self.logs.close(now(&self.disk)).transpose().unwrap().is_none() {
            self.turn();
            self.sleep(now(&self.disk).after_ms(1));
            assert!(self.disk.now() < end, "the close hangs");
        }
    }

    pub(super) fn read_bytes(&mut self) -> u64 {
        self.logs.sequencer().store().stats().read_bytes
    }

    pub(super) fn max_batch_bytes(&self) -> usize {
        self.commands.max_batch_bytes
    }

    fn files_in_use(&mut self) -> usize {
        self.logs.sequencer().store().files_in_use()
    }
}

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
        assert!(
            node.logs.sequencer().logs_with(Part::Records).is_empty(),
            "seed {seed}"
        );
    }
}

#[test]
fn a_new_log_has_no_value_after_a_crash_in_the_deletion_of_the_old_one() {
    let mut orphans = 0;
    for steps in 0..40 {
        let mut node = Node::new(steps, small());
        let log = node.log(0);
        drop(log.append("old"));
        node.wait(log.set_value("vote"));
        drop(log.delete());
        (0..steps).for_each(|_| node.step());
        let mut node = node.crash(Crash::Power, steps);
        let parts = [Part::Records, Part::Value].map(|part| node.logs.sequencer().logs_with(part).len());
        orphans += usize::from(parts == [0, 1]);
        let value = node.log(0).value();
        assert_eq!(node.wait(value).is_some(), parts[0] == 1, "after {steps} steps");
    }
    assert!(orphans > 0);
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
    let windows = (0..40).map(|window| Vec::from_iter((32 * window..32 * (window + 1)).map(submit)));
    let mut results = Vec::new();
    for window in windows {
        results.extend(window.into_iter().map(|it| node.result(it)));
        if results.iter().any(Result::is_err) {
            node.disk.set_capacity(None);
            node.run_for(200);
        }
    }
    let first = results.iter().find_map(|it| it.as_ref().err());
    assert!(
        matches!(first, Some(EngineError::Append(AppendError::NoSpace))),
        "{first:?}"
    );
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
fn a_truncation_without_space_for_its_copy_changes_nothing_and_blocks_nothing() {
    let mut node = Node::new(1, small());
    let log = node.log(0);
    let values = [&[7; 40_000][..]; 3];
    node.wait(log.append_batch(Batch::of_values(values).unwrap()));
    node.run_for(100);
    node.disk.set_capacity(Some(node.disk.used()));
    upkeep::report_space(node.logs.sequencer().store(), Some((1 << 30, 0)));
    assert!(node.result(log.truncate(Offset(2))).is_err());
    assert_eq!(node.wait(log.status()).end, Offset(3));
    node.disk.set_capacity(None);
    node.run_for(200);
    node.wait(log.truncate(Offset(2)));
    assert_eq!(node.wait(log.append_batch(batch(&["next"]))), Offset(2));
}

#[test]
fn a_writer_that_awaits_room_queues_little() {
    let mut node = Node::new(1, small());
    let log = node.log(0);
    for _ in 0..300 {
        // The engine runs only while the writer waits.
        let mut ready = log.ready();
        if poll(&mut ready).is_pending() {
            node.wait(ready);
        }
        drop(log.append([0; 100_000]));
        assert!(node.commands.backlog.bytes() < small().backlog_bytes() + 101_000);
    }
    node.wait(log.wait_for(Offset(299)));
}

fn take_turns(seed: u64) {
    let mut node = Node::new(seed, small().open_files(32));
    for round in 0..4 {
        let logs = Vec::from_iter((0..100).map(|number| node.log(number)));
        let value = vec![0; [100, 5_000, 70_000][(seed + round) as usize % 3]];
        let appends = Vec::from_iter(logs.iter().map(|log| log.append(&value)));
        for (log, append) in logs.iter().zip(appends) {
            assert_eq!(node.wait(append), Offset(round));
            assert!(!node.wait(log.read_one(Offset(0))).is_empty());
            let files = node.files_in_use();
            assert!(files <= 56, "seed {seed} has {files} files in round {round}");
        }
        if (seed + round).is_multiple_of(2) {
            node.close();
        }
        node = node.crash(Crash::Power, seed);
    }
}

#[test]
fn more_logs_than_descriptors_take_turns() {
    (0..7).for_each(take_turns);
}

#[test]
fn a_trim_frees_the_files_of_an_earlier_run() {
    let mut node = Node::new(1, small());
    let log = node.log(0);
    let empty = node.disk.used();
    (0..200).for_each(|_| _ = node.wait(log.append([0; 100_000])));
    let mut node = node.crash(Crash::Power, 1);
    let trim = node.log(0).trim(Offset(200));
    node.wait(trim);
    node.run_for(15_000);
    assert!(
        node.disk.used() < empty + (3 << 20),
        "{} bytes stay",
        node.disk.used() - empty
    );
}
