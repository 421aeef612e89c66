//! What small logs and a new engine cost, and where their records are.

use super::model::{Found, bytes_of};
use super::simulated::Node;
use super::small;
use crate::canary::Canary;
use crate::embedded::{LogHandle, WriteBatch, log_id};
use crate::io::rng::Rng;
use crate::io::sim::Crash;
use crate::types::Offset;

const LOGS: u32 = 200;
const PACKS: [&str; 2] = ["journal/1/0/pack-a", "journal/1/0/pack-b"];

fn open_all(node: &mut Node) -> Vec<LogHandle> {
    (0..LOGS).map(|number| node.log(number)).collect()
}

/// Each record is its offset and its log's number.
fn append_to_all(node: &mut Node, logs: &[LogHandle], offset: u64) {
    let appends: Vec<_> = logs
        .iter()
        .zip(0..)
        .map(|(log, n)| log.append(bytes_of(offset << 32 | n, 300)))
        .collect();
    appends
        .into_iter()
        .for_each(|it| assert_eq!(node.wait(it), Offset(offset)));
}

fn checkpoint(node: &mut Node) {
    node.store().request_checkpoint();
    node.run_for(200);
}

/// The logs that do not have exactly the records at `offsets`. None may have a wrong one.
fn damaged(node: &mut Node, offsets: std::ops::Range<u64>) -> usize {
    let logs = open_all(node);
    let is_damaged = |(log, n): &(LogHandle, u64)| {
        let (found, expected) = (
            Found::read(node, log).records,
            offsets.clone().map(|it| it << 32 | n),
        );
        assert!(
            found.len() == expected.clone().count()
                && found.iter().zip(expected).all(|(a, b)| a.is_none_or(|a| a == b))
        );
        found.contains(&None)
    };
    logs.into_iter().zip(0..).filter(is_damaged).count()
}

#[test]
fn small_logs_have_no_files_and_their_records_are_stored_once() {
    let mut node = Node::new(1, small());
    let logs = open_all(&mut node);
    for offset in 0..20 {
        append_to_all(&mut node, &logs, offset);
        checkpoint(&mut node);
    }
    node.close();
    assert_eq!(node.disk.names("logs").unwrap(), []);
    let bytes = node.disk.peek(PACKS[0]).unwrap().len() as u64 + 3 * node.store().stats().snapshot_bytes;
    assert!(bytes < u64::from(LOGS) * 20 * 450, "{bytes}");
    assert_eq!(damaged(&mut node.crash(Crash::Power, 1), 0..20), 0);
}

#[test]
fn logs_that_are_trimmed_or_reset_stay_small() {
    let mut node = Node::new(1, small());
    let logs = open_all(&mut node);
    for offset in 0..150 {
        append_to_all(&mut node, &logs[..50], offset);
        logs[..50]
            .iter()
            .for_each(|log| drop(log.trim(Offset(offset.saturating_sub(10)))));
        drop((logs[50].append([0; 1_000]), logs[50].reset(Offset(offset))));
    }
    node.close();
    assert_eq!(node.disk.names("logs").unwrap(), []);
    let mut node = node.crash(Crash::Power, 1);
    let log = node.log(0);
    assert_eq!(
        Found::read(&mut node, &log).records,
        (139..150).map(|it| Some(it << 32)).collect::<Vec<_>>()
    );
}

#[test]
fn a_damaged_block_of_the_pack_affects_only_its_logs() {
    let mut node = Node::new(1, small());
    let logs = open_all(&mut node);
    append_to_all(&mut node, &logs, 0);
    (0..3).for_each(|_| checkpoint(&mut node));
    append_to_all(&mut node, &logs, 1);
    // The length of the block's first fragment.
    assert!(node.disk.flip_bit(PACKS[0], 4096 + 6, 0));
    let mut node = node.crash(Crash::Power, 1);
    let count = damaged(&mut node, 0..2);
    assert!((1..=13).contains(&count), "{count}");
    let logs = open_all(&mut node);
    append_to_all(&mut node, &logs, 2);
    checkpoint(&mut node);
    assert_eq!(damaged(&mut node.crash(Crash::Power, 1), 0..3), count);
}

/// Crashes while checkpoints replace the pack. With `spoils`, the newest snapshot is lost too.
fn survives_renewal(seed: u64, spoils: bool) -> bool {
    let mut node = Node::new(seed, small());
    let logs = open_all(&mut node);
    (0..4).for_each(|offset| append_to_all(&mut node, &logs, offset));
    (0..2).for_each(|_| checkpoint(&mut node));
    logs.iter().for_each(|log| node.wait(log.trim(Offset(4))));
    append_to_all(&mut node, &logs, 4);
    let number = 3 + seed % 3;
    while node.store().stats().checkpoints < number {
        node.store().request_checkpoint();
        node.step();
    }
    if spoils {
        node.disk.flip_bit(
            &format!(
                "journal/1/0/{}",
                crate::names::SNAPSHOT_FILES[number as usize % 3]
            ),
            4110,
            0,
        );
    }
    let mut node = node.crash(Crash::Power, seed);
    damaged(&mut node, 4..5) == 0
}

#[test]
fn both_snapshots_keep_their_pack_and_the_canaries_do_not() {
    let survives = |seed| std::panic::catch_unwind(|| survives_renewal(seed, seed % 2 == 0)).unwrap_or(false);
    assert!((0..6).all(survives));
    for canary in [Canary::PackIsFreedEarly, Canary::CheckpointOvertakesPack] {
        Canary::set(Some(canary));
        assert!(!(0..60).all(survives), "{canary:?}");
    }
}

#[test]
fn a_close_erases_deleted_records_from_the_pack() {
    let mut node = Node::new(1, small());
    let logs = open_all(&mut node);
    node.wait(logs[0].append("the number of a credit card"));
    append_to_all(&mut node, &logs[1..], 0);
    checkpoint(&mut node);
    let found = |node: &Node| node.disk.files_with("journal/1/0", b"credit card");
    assert!(
        found(&node).iter().any(|it| it.ends_with("pack-a")),
        "{:?}",
        found(&node)
    );
    node.wait(logs[0].delete());
    node.close();
    assert_eq!(found(&node), [""; 0]);
}

#[test]
fn a_new_journal_grows_with_its_use_and_for_a_large_batch() {
    let options = small().journal_bytes(64 << 20);
    let mut node = Node::new(1, options.clone());
    let log = node.log(0);
    node.wait(log.append("first"));
    node.run_for(100_000);
    let mut node = node.crash(Crash::Power, 1);
    node.run_for(100);
    assert!(node.disk.used() < 11 << 20, "{}", node.disk.used());
    let log = node.log(0);
    (0..300).for_each(|_| _ = node.wait(log.append("next")));
    assert!(
        (22 << 20..23 << 20).contains(&node.disk.used()),
        "{}",
        node.disk.used()
    );
    // A crash at any point of the growth loses nothing.
    for steps in (0..).step_by(7) {
        let large = node.log(0).append(vec![1; node.max_batch_bytes() - 100]);
        (0..steps).for_each(|_| node.step());
        drop(large);
        node = node.crash(Crash::Power, steps);
        let status = node.log(0).status();
        match node.wait(status).end {
            Offset(301) => {}
            end => return assert_eq!(end, Offset(302)),
        }
    }
}

#[test]
fn a_log_whose_damage_is_trimmed_away_takes_further_trims() {
    let mut node = Node::new(1, small());
    let logs = open_all(&mut node);
    append_to_all(&mut node, &logs, 0);
    (0..3).for_each(|_| checkpoint(&mut node));
    assert!(node.disk.flip_bit(PACKS[0], 4096 + 6, 0));
    let mut node = node.crash(Crash::Power, 1);
    assert!(damaged(&mut node, 0..1) > 0);
    let logs = open_all(&mut node);
    (1..40).for_each(|offset| append_to_all(&mut node, &logs, offset));
    for start in [1, 35, 40] {
        logs.iter().for_each(|log| node.wait(log.trim(Offset(start))));
        assert_eq!(damaged(&mut node, start..40), 0);
    }
}

#[test]
fn a_close_erases_the_value_of_a_deleted_log() {
    let mut node = Node::new(1, small());
    let log = node.log(0);
    node.wait(log.set_value("the number of a credit card"));
    node.wait(log.delete());
    checkpoint(&mut node);
    node.close();
    assert_eq!(node.disk.files_with("journal/1/0", b"credit card"), [""; 0]);
}

#[test]
fn a_close_erases_what_an_unfinished_checkpoint_has_packed() {
    let mut node = Node::new(1, small());
    let logs = open_all(&mut node);
    node.wait(logs[0].append("the number of a credit card"));
    append_to_all(&mut node, &logs[1..], 0);
    node.store().request_checkpoint();
    let found = |node: &Node| node.disk.files_with("journal/1/0", b"credit card");
    while !found(&node).iter().any(|it| it.ends_with("pack-a")) {
        node.step();
    }
    let mut node = node.crash(Crash::Kill, 1);
    let deletions: Vec<_> = open_all(&mut node).iter().map(LogHandle::delete).collect();
    deletions.into_iter().for_each(|it| node.wait(it));
    node.close();
    assert_eq!(found(&node), [""; 0]);
}

#[test]
fn a_full_disk_takes_no_more_logs_and_values_than_its_snapshots_hold() {
    let mut node = Node::new(1, small());
    let logs = open_all(&mut node);
    node.used_when_grown(&logs[0]);
    checkpoint(&mut node);
    node.fill_disk(0);
    // No compression shrinks these values.
    let mut rng = Rng::new(1);
    for round in 1..100 {
        let mut write = WriteBatch::new();
        for log in &logs[round * 2..][..2] {
            write.set_value(log, (0..50_000).map(|_| rng.below(256) as u8).collect::<Vec<_>>());
        }
        let pending = node.write(write);
        drop(node.result(pending));
    }
    let refused = (LOGS..100_000).find(|number| {
        let pending = LogHandle::open(log_id(*number), &node.commands);
        node.result(pending).is_err()
    });
    assert!(!node.store().has_partition(log_id(refused.unwrap())));
    let before = node.store().stats().checkpoints;
    checkpoint(&mut node);
    assert!(node.store().stats().checkpoints > before);
}

#[test]
fn a_close_on_a_full_disk_erases_all_but_the_pack() {
    let mut node = Node::new(1, small());
    let logs = open_all(&mut node);
    node.wait(logs[0].append("the number of a credit card"));
    append_to_all(&mut node, &logs[1..], 0);
    checkpoint(&mut node);
    node.fill_disk(0);
    assert!(node.result(logs[1].append([0; 40_000])).is_err());
    node.wait(logs[0].delete());
    node.close();
    assert_eq!(node.disk.files_with("", b"credit card"), PACKS[..1]);
    node.disk.set_capacity(None);
    let mut node = node.crash(Crash::Power, 1);
    node.close();
    assert_eq!(node.disk.files_with("", b"credit card"), [""; 0]);
}
