//! What the library does with its files: reads of single records, their reuse, and their damage.

use std::assert_matches;
use std::task::Poll;

use super::node::{Node, poll};
use super::small;
use crate::canary::Canary;
use crate::embedded::{Batch, EngineError, LogHandle};
use crate::error::ReadError;
use crate::formats::batch::NewRecord;
use crate::io::FileClass;
use crate::io::fault::{Fault, FaultKind, When};
use crate::io::sim::Crash;
use crate::types::Offset;

const RECORD_BYTES: usize = 1000;

fn value(offset: u64, bytes: usize) -> Vec<u8> {
    (offset + 1).to_le_bytes().repeat(bytes / 8)
}

fn batch(offsets: std::ops::Range<u64>) -> Batch {
    let values = Vec::from_iter(offsets.map(|it| (it, value(it, RECORD_BYTES))));
    let records = values.iter().map(|(offset, value)| NewRecord {
        timestamp: *offset as i64,
        value: Some(value),
        ..NewRecord::default()
    });
    Batch::new(records).unwrap()
}

/// Batches that end at these offsets, all on disk and none in memory.
fn stored(ends: &[u64]) -> (Node, LogHandle) {
    let mut node = Node::new(1, small());
    let log = node.log(0);
    for (start, end) in [0].iter().chain(ends).zip(ends) {
        node.wait(log.append_batch(batch(*start..*end)));
    }
    (0..100).for_each(|_| _ = node.wait(log.append([0; 100_000])));
    let mut node = node.crash(Crash::Power, 1);
    let log = node.log(0);
    node.wait(log.read(Offset(0), 1));
    node.run_for(6_000);
    (node, log)
}

fn is_intact(node: &mut Node, log: &LogHandle, offset: u64) -> Result<bool, EngineError> {
    let read = node.result(log.read_one(Offset(offset)))?;
    let found = read
        .records()
        .map(|it| it.map(|it| (it.offset.0, it.timestamp, it.value.unwrap().to_vec())));
    Ok(found.collect::<Result<Vec<_>, _>>()? == [(offset, offset as i64, value(offset, RECORD_BYTES))])
}

#[test]
fn one_record_of_a_large_batch_takes_a_few_blocks() {
    let (mut node, log) = stored(&[100, 200, 205, 215, 320]);
    for offset in 0..320 {
        let before = node.stats().read_bytes;
        assert!(is_intact(&mut node, &log, offset).unwrap(), "{offset}");
        let limit = if offset < 200 { 20 << 10 } else { 40 << 10 };
        assert!(node.stats().read_bytes - before <= limit, "{offset}");
    }
    assert_eq!(node.wait(log.read(Offset(50), 1)).next_offset(), Offset(100));
}

#[test]
fn a_damaged_piece_or_table_is_never_served_and_the_canary_is() {
    let read_after_flip = |pos: usize| {
        let (mut node, log) = stored(&[100]);
        let (path, first) = node.place_of(&value(0, RECORD_BYTES));
        // The batch's header and the head of its first record come before that.
        assert!(node.disk.flip_bit(&path, first - 69 + pos as u64, 0));
        is_intact(&mut node, &log, 50)
    };
    let (in_record, in_base_timestamp) = (50 * (RECORD_BYTES + 10) + 500, batch(0..100).size() - 36);
    for pos in [in_record, in_base_timestamp] {
        let result = read_after_flip(pos);
        assert_matches!(result, Err(EngineError::Read(ReadError::Damaged { .. })));
    }
    Canary::set(Some(Canary::PieceTableIsTrusted));
    assert!(!read_after_flip(in_base_timestamp).unwrap());
}

#[test]
fn a_batch_at_the_size_limit_is_taken_with_its_table() {
    let mut node = Node::new(1, small());
    let log = node.log(0);
    let of = |last: usize| Batch::of_values([&[1; 50_000][..], &vec![2; last]]).unwrap();
    let last = 60_000 + node.max_batch_bytes() - of(60_000).0.size_without_table;
    assert!(of(last).size() > node.max_batch_bytes());
    assert!(node.result(log.append_batch(of(last + 1))).is_err());
    node.wait(log.append_batch(of(last)));
    let mut node = node.crash(Crash::Power, 1);
    let read = node.log(0).read_one(Offset(1));
    assert_eq!(
        node.wait(read)
            .records()
            .next()
            .unwrap()
            .unwrap()
            .value
            .unwrap()
            .len(),
        last
    );
}

const LARGE_BYTES: usize = 40_000;

/// Appends until the log ends at `end`, and keeps only its last records.
fn write_and_trim(node: &mut Node, log: &LogHandle, end: u64) {
    for offset in node.wait(log.status()).end.0..end {
        node.wait(log.append(value(offset, LARGE_BYTES)));
        if offset % 8 == 7 {
            node.wait(log.trim(Offset(offset - 3)));
        }
    }
}

#[test]
fn a_busy_log_reuses_trimmed_files_and_loses_nothing_in_a_crash() {
    for seed in 0..6 {
        let (mut node, mut end) = (Node::new(seed, small()), 0);
        for round in 0..3 {
            let log = node.log(0);
            // It stops just before, in or after a roll.
            end = (end / 25 + 6) * 25 + (seed + round) % 3;
            write_and_trim(&mut node, &log, end);
            drop(log.append(value(end, LARGE_BYTES)));
            (0..seed).for_each(|_| node.step());
            node = node.crash([Crash::Power, Crash::Kill][seed as usize % 2], seed);
            let log = node.log(0);
            let status = node.wait(log.status());
            assert!(status.end.0 >= end, "seed {seed}");
            for offset in status.start.0..status.end.0 {
                let read = node.wait(log.read(Offset(offset), 1));
                let found = read.records().next().unwrap().unwrap().value;
                assert!(
                    found == Some(&value(offset, LARGE_BYTES)),
                    "seed {seed}, offset {offset}"
                );
            }
        }
        assert!(node.disk.used() < 12 << 20, "{}", node.disk.used());
    }
}

#[test]
fn the_directory_and_its_files_are_closed_to_other_users() {
    use std::os::unix::fs::PermissionsExt;

    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("new");
    let _engine = crate::embedded::Engine::open_with(&dir, small()).unwrap();
    let entries = dir.read_dir().unwrap().map(|it| it.unwrap().path());
    for path in entries.chain([dir.clone()]) {
        assert_eq!(
            path.metadata().unwrap().permissions().mode() & 0o027,
            0,
            "{path:?}"
        );
    }
}

#[test]
fn a_batch_that_another_has_replaced_is_never_served_and_the_canary_is() {
    let is_served = || {
        let mut node = Node::new(1, small());
        let logs = [node.log(0), node.log(1)];
        for (log, byte) in logs.iter().zip([1, 2]) {
            node.wait(log.append([byte; 100]));
        }
        node.close();
        let [(path, first), (_, second)] = [1, 2].map(|it| node.place_of(&[it; 100]));
        // As after a misdirected write.
        let (bytes, first, second) = (node.disk.peek(&path).unwrap(), first & !4095, second & !4095);
        for (at, bit) in (0..4096).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            if (bytes[(first + at) as usize] ^ bytes[(second + at) as usize]) >> bit & 1 == 1 {
                node.disk.flip_bit(&path, first + at, bit);
            }
        }
        let mut node = node.crash(Crash::Kill, 1);
        let read = node.log(0).read_one(Offset(0));
        node.result(read).is_ok()
    };
    assert!(!is_served());
    Canary::set(Some(Canary::StaleBatchIsServed));
    assert!(is_served());
}

#[test]
fn damage_affects_only_its_batch_or_value_also_after_the_cleaner_has_moved_it() {
    let mut node = Node::new(1, small());
    let (log, other) = (node.log(0), node.log(1));
    (0..3).for_each(|it| drop(log.append_batch(Batch::of_values([&value(it, 80)[..]]).unwrap())));
    node.wait(log.set_value([9; 5_000]));
    node.close();
    for bytes in [value(1, 80), vec![9; 5_000]] {
        let (path, pos) = node.place_of(&bytes);
        assert!(node.disk.flip_bit(&path, pos + 3, 0));
    }
    drop(other);
    for _ in 0..2 {
        node = node.crash(Crash::Power, 1);
        let (log, other) = (node.log(0), node.log(1));
        let found = super::model::Found::read(&mut node, &log);
        assert_eq!(
            Vec::from_iter(found.records.iter().map(Option::is_some)),
            [true, false, true]
        );
        assert_eq!(found.value, None);
        for end in (5..400).step_by(5) {
            write_and_trim(&mut node, &other, end);
            assert!(node.result(log.read_one(Offset(1))).is_err() && node.result(log.value()).is_err());
        }
        node.wait(other.reset(Offset(0)));
        node.close();
    }
    assert_ne!(node.place_of(&value(0, 80)).1, 2 * 4096 + 80 + 69, "it has moved");
}

/// The newest snapshot is damaged after the files that only the older one needs could have been reused.
fn survives_damaged_snapshot(more: u64) -> bool {
    let mut node = Node::new(1, small());
    let log = node.log(0);
    node.fill_disk(3 << 20);
    let replace = |offset: u64| {
        drop(log.trim(Offset(offset)));
        log.append_at(
            Offset(offset),
            Batch::of_values([&value(offset, LARGE_BYTES)[..]]).unwrap(),
        )
    };
    let mut end = 300 + 7 * more;
    (0..end).for_each(|offset| _ = node.wait(replace(offset)));
    // No further snapshot completes, so the appends use up every free file.
    let stall = Fault::new(FaultKind::Stall(60_000_000_000), When::From(0));
    node.disk.add_fault(stall.class(FileClass::Checkpoint));
    loop {
        let mut append = replace(end);
        node.run_for(20);
        if !matches!(poll(&mut append), Poll::Ready(Ok(_))) {
            break;
        }
        end += 1;
    }
    node.disk.clear_faults();
    let (end, disk) = (Offset(end), node.disk.crash(Crash::Power, 1));
    crate::names::SNAPSHOT_FILES.iter().all(|name| {
        let mut disk = disk.clone();
        assert!(disk.flip_bit(&format!("journal/0/{name}"), 30, 0));
        Node::try_open(disk, small()).is_ok_and(|mut node| {
            let log = node.log(0);
            node.wait(log.status()).end == end
                && !super::model::Found::read(&mut node, &log).records.contains(&None)
        })
    })
}

#[test]
fn any_one_snapshot_may_be_damaged_and_with_the_canary_it_may_not() {
    assert!((0..8).all(survives_damaged_snapshot));
    Canary::set(Some(Canary::FreedBelowNewer));
    assert!(!(0..8).all(survives_damaged_snapshot));
}

#[test]
fn a_missing_file_is_refused_until_the_program_gives_up_its_records() {
    let (mut node, _) = stored(&[100]);
    node.close();
    let path = node.place_of(&value(0, RECORD_BYTES)).0;
    let mut disk = node.disk.crash(Crash::Power, 1);
    disk.lose_file(&path);
    let (error, disk) = *Node::try_open(disk, small()).err().unwrap();
    assert!(
        error.to_string().contains(&format!("{path} is missing")),
        "{error}"
    );
    let mut node = Node::open(disk.crash(Crash::Kill, 1), small().accept_loss(true));
    node.close();
    let mut node = Node::open(node.disk.crash(Crash::Power, 1), small());
    let log = node.log(0);
    assert_matches!(
        is_intact(&mut node, &log, 0),
        Err(EngineError::Read(ReadError::Damaged { .. }))
    );
    assert!(!node.wait(log.read_one(Offset(199))).is_empty());
}

/// A power cut can keep the frame that names the next file, and tear an earlier one. That file stays free, and may lose its space.
#[test]
fn a_free_file_is_not_missed_because_a_torn_tail_names_it() {
    for seed in 0..60 {
        let mut node = Node::new(seed, small());
        let log = node.log(0);
        (0..9).for_each(|_| _ = node.wait(log.append([1; 100_000])));
        node.run_for(100);
        (0..2).for_each(|_| drop(log.append([2; 100_000])));
        (0..=seed % 3).for_each(|_| node.step());
        let mut node = node.crash(Crash::Power, seed);
        let log = node.log(0);
        let last = node.wait(log.append([3; 100]));
        node.close();
        let current = node.place_of(&[3; 100]).0;
        let unused = node.storage(|it| Vec::from_iter(it.writable_paths()));
        let mut disk = node.disk.crash(Crash::Power, seed);
        for path in unused
            .iter()
            .filter(|it| **it != current && !it.contains("checkpoint"))
        {
            disk.lose_file(path);
        }
        let mut node = Node::open(disk, small());
        let status = node.log(0).status();
        assert_eq!(node.wait(status).end, last.plus(1), "seed {seed}");
    }
}

#[test]
fn the_loss_of_the_file_that_the_journal_has_just_moved_to_is_refused() {
    let mut node = Node::new(1, small());
    let log = node.log(0);
    (0..10).for_each(|_| _ = node.wait(log.append([1; 100_000])));
    node.wait(log.append([2; 100_000]));
    let path = node.place_of(&[2; 100_000]).0;
    assert_ne!(path, node.place_of(&[1; 100_000]).0);
    let mut disk = node.disk.crash(Crash::Power, 1);
    disk.lose_file(&path);
    let (error, _) = *Node::try_open(disk, small()).err().unwrap();
    assert!(
        error.to_string().contains(&format!("{path} is missing")),
        "{error}"
    );
}

/// A kill interrupts the allocation of the next file. A frame may name that file as soon as the engine is open again.
fn keeps_lengths_in_a_power_cut(seed: u64) -> bool {
    let mut node = Node::new(seed, small());
    let log = node.log(0);
    (0..6).for_each(|_| drop(log.append([1; 100_000])));
    (0..seed % 12).for_each(|_| node.step());
    let node = node.crash(Crash::Kill, seed);
    let after = node.disk.clone().crash(Crash::Power, seed);
    let paths = node.storage(|it| Vec::from_iter(it.writable_paths()));
    paths
        .iter()
        .all(|path| node.disk.peek(path).map(|it| it.len()) == after.peek(path).map(|it| it.len()))
}

#[test]
fn a_file_is_used_only_once_its_length_is_durable_and_with_the_canary_before() {
    assert!((0..72).all(keeps_lengths_in_a_power_cut));
    Canary::set(Some(Canary::TrustedCache));
    assert!(!(0..72).all(keeps_lengths_in_a_power_cut));
}
