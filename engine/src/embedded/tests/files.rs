//! What the library does with its segment files: reads of single records, and the reuse of trimmed files.

use std::assert_matches;

use super::simulated::Node;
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

/// The paths of the log's segments, oldest first.
fn segments(node: &Node) -> Vec<String> {
    let dir = format!("logs/{}", node.disk.names("logs").unwrap()[0].name);
    let names = node.disk.names(&dir).unwrap().into_iter().map(|it| it.name);
    let mut paths = Vec::from_iter(
        names
            .filter(|it| it.rsplit('.').next() == Some("log"))
            .map(|it| format!("{dir}/{it}")),
    );
    paths.sort();
    paths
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
    // The third interval begins with two small batches.
    let (mut node, log) = stored(&[100, 200, 205, 215, 320]);
    for offset in 0..320 {
        let before = node.read_bytes();
        assert!(is_intact(&mut node, &log, offset).unwrap(), "{offset}");
        let limit = if offset < 200 { 20 << 10 } else { 40 << 10 };
        assert!(node.read_bytes() - before <= limit, "{offset}");
    }
    assert_eq!(node.wait(log.read(Offset(50), 1)).next_offset(), Offset(100));
}

#[test]
fn a_damaged_piece_or_table_is_never_served_and_the_canary_is() {
    let read_after_flip = |pos: usize| {
        let (mut node, log) = stored(&[100]);
        assert!(node.disk.flip_bit(&segments(&node)[0], pos as u64, 0));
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
        // A file is free only after two checkpoints.
        node.run_for(3);
        if offset % 8 == 7 {
            node.wait(log.trim(Offset(offset - 3)));
        }
    }
}

/// Whether the newest file holds more than its own records.
fn has_old_bytes(node: &mut Node, log: &LogHandle) -> bool {
    let (path, end) = (segments(node).pop().unwrap(), node.wait(log.status()).end.0);
    let base: u64 = path[path.len() - 24..path.len() - 4].parse().unwrap();
    let own = (end - base + 1) as usize * (LARGE_BYTES + 100);
    node.disk
        .peek(&path)
        .unwrap()
        .iter()
        .skip(own)
        .any(|byte| *byte != 0)
}

#[test]
fn a_busy_log_reuses_trimmed_files_and_loses_nothing_in_a_crash() {
    let mut reused = 0;
    for seed in 0..12 {
        let (mut node, mut end) = (Node::new(seed, small()), 0);
        for round in 0..3 {
            let log = node.log(0);
            // It stops just before, in or after a roll.
            end = (end / 26 + 4) * 26 + (seed + round) % 3;
            write_and_trim(&mut node, &log, end);
            reused += usize::from(has_old_bytes(&mut node, &log));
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
    }
    assert!(reused >= 12, "{reused}");
}

/// The most space that a log keeps after it has stopped at some point of a segment, and was trimmed to nothing.
fn space_kept() -> u64 {
    let kept = |end| {
        let mut node = Node::new(1, small());
        let log = node.log(0);
        let empty = node.used_when_grown(&log);
        write_and_trim(&mut node, &log, end);
        node.wait(log.trim(Offset(end)));
        node.run_for(15_000);
        let names = node.disk.names(&format!("logs/{}", log.id().dir_name())).unwrap();
        assert!(node.disk.used() < empty + (3 << 20));
        names
            .iter()
            .filter(|it| it.name.ends_with("-delete"))
            .map(|it| it.len)
            .sum()
    };
    [100, 110, 120].map(kept).into_iter().max().unwrap()
}

#[test]
fn a_spare_file_that_nobody_takes_is_removed_and_the_canary_keeps_it() {
    assert_eq!(space_kept(), 0);
    Canary::set(Some(Canary::SpareKeepsSpace));
    assert!(space_kept() > 0);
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

/// Returns whether a read gives a record that was truncated, after the drive has lost the writes of its successors.
fn truncated_record_returns(crashes: bool) -> bool {
    let mut node = Node::new(1, small());
    let fill = |node: &mut Node, first: u64, mark: u64| {
        let log = node.log(0);
        (first..60).for_each(|offset| _ = node.wait(log.append(value(offset + mark, 8_000))));
        // Until then the journal would have the records.
        for _ in 0..3 {
            node.store().request_checkpoint();
            node.run_for(200);
        }
    };
    fill(&mut node, 0, 1_000);
    let mut node = node.crash(Crash::Power, 1);
    let truncation = node.log(0).truncate(Offset(10));
    node.wait(truncation);
    if crashes {
        node = node.crash(Crash::Power, 1);
    }
    let lose = Fault::new(FaultKind::Lose, When::From(0));
    node.disk.add_fault(lose.class(FileClass::Segment));
    fill(&mut node, 10, 0);
    node.disk.clear_faults();
    let mut node = node.crash(Crash::Power, 1);
    let log = node.log(0);
    let found = super::model::Found::read(&mut node, &log).records;
    found[10..].iter().flatten().any(|id| id.swap_bytes() > 1_000)
}

#[test]
fn truncated_records_never_return_and_with_the_canary_they_do() {
    assert!(!truncated_record_returns(false) && !truncated_record_returns(true));
    Canary::set(Some(Canary::TruncatedBytesStayInFile));
    assert!(truncated_record_returns(false));
}
