//! What the logs cost in space and writes, a full disk, and the erasure of deleted records.

use std::assert_matches;

use super::node::Node;
use super::small;
use crate::canary::Canary;
use crate::embedded::storage::LogNumber;
use crate::embedded::{Batch, EngineError, LogHandle, Pending, WriteBatch};
use crate::io::rng::Rng;
use crate::io::sim::{Crash, SimConfig, SimDisk};
use crate::types::Offset;

const SECRET: &[u8] = b"the number of a credit card";

fn open_all(node: &mut Node, count: u32) -> Vec<LogHandle> {
    let pending = Vec::from_iter((0..count).map(|it| LogHandle::open(LogNumber(it), &node.shared)));
    pending.into_iter().map(|it| node.wait(it)).collect()
}

fn noise(rng: &mut Rng, len: usize) -> Vec<u8> {
    (0..len / 8).flat_map(|_| rng.bits().to_le_bytes()).collect()
}

fn wait_all<T>(node: &mut Node, calls: impl Iterator<Item = Pending<T>>) {
    Vec::from_iter(calls).into_iter().for_each(|it| _ = node.wait(it));
}

#[test]
fn logs_that_are_trimmed_as_they_grow_are_written_once_and_take_little_space() {
    let mut node = Node::new(1, small().journal_bytes(16 << 20));
    let (logs, batch) = (
        open_all(&mut node, 300),
        Batch::of_values([&[7; 700][..]; 3]).unwrap(),
    );
    for tick in 0..1_000u64 {
        let mut write = WriteBatch::new();
        for log in logs.iter().skip(tick as usize % 10).step_by(10) {
            write
                .append(log, batch.clone())
                .set_value(log, tick.to_be_bytes());
            write.trim(log, Offset((tick / 10 * 3).saturating_sub(30)));
        }
        node.wait(node.write(write));
    }
    let stats = node.stats();
    assert!(stats.written_bytes < stats.appended_bytes / 10 * 12, "{stats:?}");
    assert!(
        stats.read_bytes == 0 && node.disk.used() < 24 << 20,
        "{stats:?} {}",
        node.disk.used()
    );
}

#[test]
fn idle_records_and_values_are_not_written_again() {
    let mut node = Node::new(1, small());
    let logs = open_all(&mut node, 1_000);
    wait_all(&mut node, logs.iter().map(|log| log.set_value([1; 4_000])));
    wait_all(&mut node, logs.iter().map(|log| log.append([2; 4_000])));
    node.run_for(5_000);
    let before = node.stats().written_bytes;
    for offset in 0..300 {
        drop(logs[0].append([3; 100_000]));
        node.wait(logs[0].trim(Offset(offset)));
    }
    let written = node.stats().written_bytes - before;
    assert!(written < 38_000_000, "{written}");
}

#[test]
fn an_idle_engine_does_nothing() {
    let mut node = Node::new(1, small());
    let log = node.log(0);
    (0..200).for_each(|_| _ = node.wait(log.append([0; 100_000])));
    node.run_for(5_000);
    let before = node.disk.boundaries();
    node.run_for(3_600_000);
    assert_eq!(node.disk.boundaries(), before);
}

#[test]
fn the_padding_of_small_writes_is_reclaimed() {
    let mut node = Node::new(1, small());
    let log = node.log(0);
    (0..10_000u64).for_each(|it| _ = node.wait(log.append(it.to_be_bytes())));
    assert!(node.disk.used() < 14 << 20, "{}", node.disk.used());
    let mut node = node.crash(Crash::Power, 1);
    let log = node.log(0);
    let found = super::model::Found::read(&mut node, &log).records;
    assert!(found.into_iter().eq((0..10_000).map(Some)));
}

#[test]
fn space_comes_back_when_logs_of_an_earlier_run_are_trimmed() {
    let mut node = Node::new(1, small());
    let logs = open_all(&mut node, 10);
    (0..600).for_each(|it| _ = node.wait(logs[it % 10].append([0; 100_000])));
    let mut node = node.crash(Crash::Power, 1);
    // What stays has a part of every file.
    let logs = open_all(&mut node, 10);
    wait_all(&mut node, logs[1..].iter().map(|log| log.trim(Offset(60))));
    node.run_for(15_000);
    assert!(node.disk.used() < 22 << 20, "{} bytes stay", node.disk.used());
}

#[test]
fn a_new_engine_is_small() {
    let mut node = Node::new(1, small().journal_bytes(128 << 20));
    let log = node.log(0);
    node.wait(log.append("first"));
    node.run_for(100_000);
    assert!(node.disk.used() < 3 << 20, "{}", node.disk.used());
    node.wait(log.append(vec![1; node.max_batch_bytes() - 100]));
}

/// Many logs fill the disk with records that do not compress. Returns whether every call that frees space then succeeds.
fn escapes_full_disk(seed: u64) -> bool {
    let mut rng = Rng::new(seed);
    let config = SimConfig {
        reserves_all: seed.is_multiple_of(2),
        ..SimConfig::default()
    };
    let options = small().journal_bytes(*rng.pick(&[8 << 20, 32 << 20, 128 << 20]));
    let mut node = Node::open(SimDisk::new(seed, config), options);
    let logs = open_all(&mut node, 400);
    wait_all(&mut node, logs.iter().map(|log| log.set_value([0; 8])));
    node.fill_disk(rng.between(10, 24) << 20);
    let append = |log: &LogHandle, rng: &mut Rng| log.append(noise(rng, 3_900));
    while Vec::from_iter(logs.iter().map(|log| append(log, &mut rng)))
        .into_iter()
        .filter_map(|it| node.result(it).err())
        .count()
        == 0
    {}
    node.fill_disk(0);
    for round in 0..4u64 {
        node.options = small().journal_bytes(*rng.pick(&[8 << 20, 64 << 20]));
        node = node.crash(*rng.pick(&[Crash::Power, Crash::Kill]), seed);
        let logs = open_all(&mut node, 400);
        // Several laps of the reserve.
        if !logs
            .iter()
            .all(|log| node.result(log.set_value(round.to_be_bytes())).is_ok())
        {
            return false;
        }
    }
    // Every file keeps some of its records.
    let logs = open_all(&mut node, 400);
    let mut freed = logs.iter().zip(0..).filter(|(_, at)| at % 4 > 0);
    let frees = freed.all(|(log, at)| match at % 4 {
        1 => node.result(log.trim(Offset(1_000))).is_ok(),
        2 => node.result(log.truncate(Offset(0))).is_ok(),
        _ => node.result(log.delete()).is_ok(),
    });
    frees && (0..300).all(|_| node.result(append(&logs[0], &mut rng)).is_ok())
}

#[test]
fn a_full_disk_traps_no_program_and_with_the_canary_it_does() {
    for seed in 0..6 {
        assert!(escapes_full_disk(seed), "seed {seed}");
    }
    Canary::set(Some(Canary::FullDiskHasNoReserve));
    assert!(!escapes_full_disk(0));
}

#[test]
fn a_full_disk_takes_no_more_logs_and_values_than_its_snapshots_hold() {
    let mut node = Node::new(1, small());
    let logs = open_all(&mut node, 1_000);
    node.fill_disk(0);
    let (refused, cancelled) = (
        logs.iter()
            .filter(|it| node.result(it.set_value([7; 1_000])).is_err())
            .count(),
        &logs[999],
    );
    assert!((1..1_000).contains(&refused), "{refused}");
    drop(cancelled.set_value([7; 1_000]));
    assert_matches!(node.result(cancelled.trim(Offset(0))), Err(it @ EngineError::Cancelled(_)) if it.is_disk_full());
    let refused = (1_000..100_000).find(|it| {
        node.result(LogHandle::open(LogNumber(*it), &node.shared))
            .is_err()
    });
    assert!(!node.wait(node.logs()).contains(&refused.unwrap()));
    node.close();
    let mut node = node.crash(Crash::Power, 1);
    let logs = open_all(&mut node, 1_000);
    wait_all(&mut node, logs.iter().map(LogHandle::delete));
}

#[test]
fn a_journal_that_cannot_grow_writes_no_zeros_again_and_again() {
    let mut node = Node::new(1, small().journal_bytes(128 << 20));
    let log = node.log(0);
    node.fill_disk(20 << 20);
    (0..600).for_each(|_| node.wait(log.set_value([7; 50_000])));
    node.run_for(5_000);
    let before = node.stats().written_bytes;
    for _ in 0..100 {
        node.wait(log.set_value([1; 8]));
        node.run_for(100);
    }
    assert!(node.stats().written_bytes - before < 2 << 20);
}

type Deletion = fn(&LogHandle) -> Pending<()>;

/// The files that still have the secret. Its batch is beside those of other logs, and the cleaner may have moved it.
fn after_deleting(delete: Deletion, moves: bool, then: fn(Node) -> Node) -> Vec<String> {
    let mut node = Node::new(1, small());
    let logs = open_all(&mut node, 20);
    drop(logs[0].append_batch(Batch::of_values([&b"stays"[..], SECRET]).unwrap()));
    wait_all(&mut node, logs.iter().map(|log| log.append("other")));
    (0..if moves { 3_000 } else { 0 }).for_each(|_| _ = node.wait(logs[1].append("padded")));
    node.checkpoint();
    assert_ne!(node.disk.files_with("", SECRET), [""; 0]);
    node.wait(delete(&logs[0]));
    let mut node = then(node);
    let found = node.disk.files_with("", SECRET);
    node = node.crash(Crash::Power, 1);
    let read = node.log(19).read_one(Offset(0));
    assert!(!node.wait(read).is_empty());
    found
}

#[test]
fn deleted_records_are_erased_by_a_close_or_after_a_minute_and_with_the_canary_they_are_not() {
    let deletions: [Deletion; 4] = [
        LogHandle::delete,
        |log| log.truncate(Offset(1)),
        |log| log.reset(Offset(9)),
        |log| log.trim(Offset(2)),
    ];
    let ends: [fn(Node) -> Node; 3] = [
        |mut node| (node.close(), node).1,
        |mut node| (node.run_for(70_000), node).1,
        |node| {
            let mut node = node.crash(Crash::Power, 1);
            (node.close(), node).1
        },
    ];
    for (way, (delete, then)) in deletions
        .into_iter()
        .flat_map(|it| ends.map(|end| (it, end)))
        .enumerate()
    {
        assert_eq!(after_deleting(delete, way % 2 == 0, then), [""; 0], "way {way}");
    }
    Canary::set(Some(Canary::JournalKeepsDeleted));
    assert_ne!(after_deleting(LogHandle::delete, false, ends[0]), [""; 0]);
}

#[test]
fn a_close_erases_the_value_of_a_deleted_log() {
    for copies in [1, 100] {
        let mut node = Node::new(1, small());
        let log = node.log(0);
        node.wait(log.set_value(SECRET.repeat(copies)));
        (0..3).for_each(|_| node.checkpoint());
        node.wait(log.delete());
        node.close();
        assert_eq!(node.disk.files_with("", SECRET), [""; 0]);
    }
}

#[test]
fn what_a_full_disk_keeps_a_close_from_erasing_is_erased_later() {
    let mut node = Node::new(1, small());
    let logs = open_all(&mut node, 2);
    drop(logs[1].append("stays"));
    node.wait(logs[0].append(SECRET));
    node.fill_disk(0);
    node.wait(logs[0].delete());
    node.close();
    node.disk.set_capacity(None);
    let mut node = node.crash(Crash::Power, 1);
    node.close();
    assert_eq!(node.disk.files_with("", SECRET), [""; 0]);
}

#[test]
fn small_trims_beside_idle_logs_cost_little_however_long_they_go_on() {
    let mut node = Node::new(1, small());
    let logs = open_all(&mut node, 2_000);
    wait_all(&mut node, logs.iter().map(|log| log.append([7; 8_000])));
    let before = node.stats().written_bytes;
    for log in logs.iter().step_by(3) {
        node.wait(log.trim(Offset(1)));
        node.run_for(1_000);
    }
    let written = node.stats().written_bytes - before;
    assert!(written < 667 * 200_000, "{written}");
}
