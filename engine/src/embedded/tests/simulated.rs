//! The library on a simulated disk, behind its public handles.

use std::assert_matches;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::task::{Context, Poll, Waker};

use super::{batch, small};
use crate::canary::Canary;
use crate::embedded::driver::{self, Command, Commands};
use crate::embedded::operation::LOGS;
use crate::embedded::sequencer::Sequencer;
use crate::embedded::{Batch, EngineError, LogHandle, Options, Pending, WriteBatch, log_id};
use crate::error::AppendError;
use crate::io::FileClass;
use crate::io::fault::{Fault, FaultKind, OpKind, When};
use crate::io::mailbox::mesh;
use crate::io::sim::{Crash, SimConfig, SimDisk};
use crate::limits::BLOCK;
use crate::store::checkpoint::Phase;
use crate::store::{Store, upkeep};
use crate::types::{LeaderEpoch, Now, Offset};

pub(super) struct Node {
    pub(super) disk: SimDisk,
    sequencer: Sequencer,
    pub(super) commands: Arc<Commands>,
    receiver: Receiver<Command>,
    pub(super) options: Options,
    /// How long a call may take.
    pub(super) patience_ms: u64,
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

    pub(super) fn open(disk: SimDisk, options: Options) -> Node {
        Node::try_open(disk, options).map_err(|it| it.0).unwrap()
    }

    pub(super) fn try_open(mut disk: SimDisk, options: Options) -> Result<Node, Box<(EngineError, SimDisk)>> {
        let now = now(&disk);
        let mut sequencer = match driver::recover(&mut disk, &options, now) {
            Ok(sequencer) => sequencer,
            Err(error) => return Err(Box::new((error, disk))),
        };
        // The real sample is of a disk with ample space.
        upkeep::report_space(sequencer.store(), Some((1 << 40, 1 << 39)));
        let waker = mesh::<()>(1, 1).unwrap()[0].waker();
        let (commands, receiver) = Commands::new(waker, &mut sequencer);
        Ok(Node {
            disk,
            sequencer,
            commands,
            receiver,
            options,
            patience_ms: 4_000,
        })
    }

    pub(super) fn crash(self, kind: Crash, seed: u64) -> Node {
        Node {
            patience_ms: self.patience_ms,
            ..Node::open(self.disk.crash(kind, seed), self.options)
        }
    }

    pub(super) fn store(&mut self) -> &mut Store {
        self.sequencer.store()
    }

    /// The bytes in use, once a small journal has its full size.
    pub(super) fn used_when_grown(&mut self, log: &LogHandle) -> u64 {
        self.wait(log.set_value([0; 100_000]));
        self.disk.used()
    }

    /// Leaves so many bytes free.
    pub(super) fn fill_disk(&mut self, free: u64) {
        self.disk.set_capacity(Some(self.disk.used() + free));
        upkeep::report_space(self.store(), Some((1 << 30, free)));
    }

    pub(super) fn log(&mut self, number: u32) -> LogHandle {
        self.wait(LogHandle::open(log_id(number), &self.commands))
    }

    pub(super) fn write(&self, write: WriteBatch) -> Pending<Vec<Offset>> {
        write.submit(&self.commands)
    }

    pub(super) fn logs(&self) -> Pending<Vec<u32>> {
        self.commands.call(|reply| Command::List(LOGS, reply))
    }

    pub(super) fn fail_ring(&mut self) {
        self.turn();
        self.sequencer.on_ring_failed(now(&self.disk));
    }

    fn turn(&mut self) {
        for command in self.receiver.try_iter() {
            match command {
                Command::Call(call) => self.sequencer.submit(now(&self.disk), call),
                Command::AwaitRoom(reply) => self.sequencer.await_room(reply),
                Command::List(topic, reply) => self.sequencer.list(now(&self.disk), topic, reply),
                _ => unreachable!("only an `Engine` sends it"),
            }
        }
        let ops = self.sequencer.turn_end(now(&self.disk));
        ops.for_each(|(id, op)| self.disk.submit(id, op));
    }

    /// Like the engine's thread, it sleeps until the disk or a timer has news.
    pub(super) fn step(&mut self) {
        self.turn();
        let until = self.sequencer.next_wake().expect("retention has a timer");
        self.sleep(until);
    }

    fn sleep(&mut self, until: u64) {
        let until = until.max(self.disk.now() + 1_000);
        match self.disk.step(until) {
            Some(completion) => self.sequencer.complete(now(&self.disk), completion),
            None => self.disk.pass_time(until),
        }
    }

    pub(super) fn result<T>(&mut self, mut pending: Pending<T>) -> Result<T, EngineError> {
        let end = now(&self.disk).after_ms(self.patience_ms);
        loop {
            self.turn();
            if let Poll::Ready(result) = poll(&mut pending) {
                return result;
            }
            let until = self.sequencer.next_wake().expect("retention has a timer");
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
            self.sleep(self.sequencer.next_wake().map_or(end, |wake| wake.min(end)));
        }
    }

    pub(super) fn close(&mut self) {
        self.try_close().unwrap();
    }

    pub(super) fn try_close(&mut self) -> Result<(), EngineError> {
        let end = now(&self.disk).after_ms(self.patience_ms);
        loop {
            if let Some(outcome) = self.sequencer.close(now(&self.disk)) {
                return outcome;
            }
            self.turn();
            self.sleep(now(&self.disk).after_ms(1));
            assert!(self.disk.now() < end, "the close hangs");
        }
    }

    pub(super) fn read_bytes(&mut self) -> u64 {
        self.store().stats().read_bytes
    }

    pub(super) fn max_batch_bytes(&self) -> usize {
        self.commands.max_batch_bytes
    }

    fn files_in_use(&mut self) -> usize {
        self.store().files_in_use()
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

/// The journal writes of some calls, without those that only mark the journal's end.
fn syncs_of<T>(node: &mut Node, calls: impl FnOnce(&Node) -> Pending<T>) -> u64 {
    let syncs = |node: &mut Node| node.store().commit_stats().frames - node.store().commit_stats().marks;
    let before = syncs(node);
    node.wait(calls(node));
    syncs(node) - before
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

/// Only a checkpoint frees the journal, and it waits for the log's write-back, which pauses while a truncation is under way.
#[test]
fn a_truncation_that_waits_for_the_journal_lets_the_checkpoint_go_on() {
    let mut node = Node::new(1, small());
    let log = node.log(0);
    node.wait(log.append_batch(Batch::of_values([&[7; 40_000][..]; 3]).unwrap()));
    // After a restart, each attempt lasts until it has read the batch from the disk.
    node.close();
    let mut node = node.crash(Crash::Power, 1);
    let (log, other) = (node.log(0), node.log(1));
    node.used_when_grown(&other);
    let stall = |ms: u64| Fault::new(FaultKind::Stall(ms * 1_000_000), When::Nth(0));
    // A slow checkpoint lets the journal fill up.
    node.disk.add_fault(stall(1_000).class(FileClass::Checkpoint));
    node.store().request_checkpoint();
    node.run_for(100);
    // Too little for a write-back, until the next checkpoint asks for one.
    node.wait(log.append([8; 20_000]));
    while node.store().commit.has_data_room(80_000) {
        node.wait(other.set_value([0; 70_000]));
    }
    // That checkpoint begins during the first attempt.
    node.disk
        .add_fault(stall(2_000).class(FileClass::Segment).kind(OpKind::Read));
    // The two records that stay go through the journal again.
    let truncation = log.truncate(Offset(2));
    node.run_for(1_500);
    assert_eq!(node.store().checkpoint.phase(), Phase::Draining);
    assert!(!node.store().commit.has_data_room(80_000));
    node.wait(truncation);
    assert_eq!(node.wait(log.status()).end, Offset(2));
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
        assert!(node.commands.backlog.bytes() < small().backlog_bytes() + 101_000);
    }
    node.wait(logs[99].wait_for(Offset(2)));
}

fn take_turns(seed: u64) {
    let mut node = Node::new(seed, small().open_files(32));
    for round in 0..4 {
        let logs: Vec<_> = (0..100).map(|number| node.log(number)).collect();
        let value = vec![0; [100, 5_000, 70_000][(seed + round) as usize % 3]];
        let appends: Vec<_> = logs.iter().map(|log| log.append(&value)).collect();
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
    let empty = node.used_when_grown(&log);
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

/// A checkpoint captures one log before a write and one after it, while slow journal writes keep the write from its frame.
fn is_write_atomic_in_snapshot(seed: u64) -> bool {
    let mut node = Node::new(seed, small());
    let logs: Vec<_> = (0..100).map(|number| node.log(number)).collect();
    node.run_for(100);
    let stall =
        |ms: u64| Fault::new(FaultKind::Stall(ms * 1_000_000), When::From(0)).class(FileClass::Journal);
    node.disk.add_fault(stall(50));
    for _ in 0..2 {
        drop(logs[1].append("in flight"));
        node.turn();
    }
    node.store().request_checkpoint();
    (0..2).for_each(|_| node.turn());
    let mut write = WriteBatch::new();
    write.set_value(&logs[0], "both").set_value(&logs[99], "both");
    drop(node.write(write));
    node.disk.clear_faults();
    node.disk.add_fault(stall(60_000));
    node.run_for(2_000);
    node.disk.clear_faults();
    let mut node = node.crash(Crash::Power, seed);
    let values = [0, 99].map(|number| {
        let value = node.log(number).value();
        node.wait(value)
    });
    values[0] == values[1]
}

#[test]
fn no_snapshot_has_a_part_of_a_write_and_with_the_canary_one_does() {
    assert!((0..6).all(is_write_atomic_in_snapshot));
    Canary::set(Some(Canary::SnapshotOvertakesChange));
    assert!(!(0..6).all(is_write_atomic_in_snapshot));
}

/// The appends are so large that they bypass the journal.
fn value_follows_its_append(seed: u64) -> bool {
    let mut node = Node::new(
        seed,
        small()
            .journal_bytes(32 << 20)
            .memory_bytes(2 << 20)
            .segment_bytes(64 << 20),
    );
    let log = node.log(0);
    let follows = (0..60).all(|_| {
        let mut append = log.append(vec![0; 400_000]);
        node.wait(log.set_value("after it"));
        poll(&mut append).is_ready()
    });
    assert!(!follows || node.store().stats().extents > 0);
    follows
}

#[test]
fn a_value_is_durable_no_sooner_than_the_appends_before_it_and_the_canary_is() {
    assert!((0..3).all(value_follows_its_append));
    Canary::set(Some(Canary::ValueOvertakesAppends));
    assert!(!(0..3).all(value_follows_its_append));
}

/// So many changes are in flight that they take several frames. Each gives two logs a batch.
fn is_write_atomic_in_journal(seed: u64) -> bool {
    let mut node = Node::new(seed, small());
    let logs = [node.log(0), node.log(1)];
    // Both get their space ahead.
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
fn a_flipped_bit_in_the_only_frame_after_an_erasure_does_not_stop_the_start() {
    for pos in 0..40 {
        let mut node = Node::new(1, small());
        let (kept, deleted) = (node.log(0), node.log(1));
        node.wait(kept.append("kept"));
        node.wait(deleted.append("gone"));
        node.wait(deleted.delete());
        node.close();
        assert!(node.disk.flip_bit("journal/1/0/001", BLOCK as u64 + pos, 0));
        let mut node = node.crash(Crash::Power, 1);
        let status = node.log(0).status();
        assert_eq!(node.wait(status).end, Offset(1));
    }
}
