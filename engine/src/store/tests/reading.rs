//! Reads from segments: lost, damaged and stale indexes, damaged bytes, lookups by time, memory.

use std::assert_matches;

use super::*;
use crate::io::FileClass;
use crate::io::sim::{Fault, FaultKind, OpKind, When};

/// A log of several sealed segments, in files only; with its values.
fn sealed() -> (Rig, Vec<Vec<u8>>) {
    let mut rig = Rig::new();
    let values: Vec<_> = (0..60).map(value).collect();
    for (i, value) in values.iter().enumerate() {
        rig.append_batch(P, &batch_of(value, 1000 + 10 * i as i64, None));
        rig.settle();
    }
    rig.checkpoint();
    rig.checkpoint();
    (rig, values)
}

fn names(disk: &SimDisk, ending: &str) -> Vec<String> {
    let dir = format!("logs/{}", P.dir_name());
    let names = disk.names(&dir).expect("there").into_iter();
    names
        .filter(|n| n.name.ends_with(ending))
        .map(|n| format!("{dir}/{}", n.name))
        .collect()
}

#[test]
fn an_index_is_rebuilt_whatever_became_of_it() {
    for case in ["good", "missing", "damaged", "another segment's"] {
        let (rig, values) = sealed();
        let touch = |disk: &mut SimDisk| {
            let indexes = names(disk, ".index");
            assert!(indexes.len() >= 3);
            let ops = match case {
                "missing" => indexes
                    .iter()
                    .map(|path| DiskOp::Unlink { path: path.clone() })
                    .collect(),
                "another segment's" => vec![DiskOp::Rename {
                    from: indexes[0].clone(),
                    to: indexes[1].clone(),
                }],
                _ => Vec::new(),
            };
            if case == "damaged" {
                assert!(indexes.iter().all(|path| disk.flip_bit(path, 100, 2)));
            }
            crate::io::Disk::run(disk, ops).expect("the disk runs");
        };
        let mut rig = rig.try_restart(Crash::Power, touch).expect("recovery");
        assert_eq!(rig.read_all(), values, "{case}");
        assert_eq!(rig.store.stats().damage_found, 0, "{case}");
    }
}

/// One bit flipped anywhere in a batch, with and without an index: that batch is refused, everything else is served.
#[test]
fn a_damaged_batch_is_refused_and_the_rest_is_served() {
    // Where in the batch: its length, epoch, magic, checksum, codec, last offset delta, count, a record.
    let places: &[u64] = &[7, 9, 11, 15, 16, 18, 22, 26, 60, 700];
    for with_index in [true, false] {
        for batch in [0, 1, 17, 36] {
            for place in places {
                let mut rig = Rig::new();
                for i in 0..40 {
                    rig.append_batch(P, &batch_of(&small(i), 1000 + 10 * i as i64, None));
                }
                rig.settle();
                rig.checkpoint();
                let at: u64 = (0..batch)
                    .map(|i| batch_of(&small(i), 1, None).len() as u64)
                    .sum();
                let touch = |disk: &mut SimDisk| {
                    let first = names(disk, ".log").remove(0);
                    assert!(disk.flip_bit(&first, at + place, 5));
                    if !with_index {
                        let ops = names(disk, ".index")
                            .into_iter()
                            .map(|path| DiskOp::Unlink { path });
                        crate::io::Disk::run(disk, ops.collect()).expect("the disk runs");
                    }
                };
                let mut rig = rig.try_restart(Crash::Power, touch).expect("recovery");
                let case = format!("batch {batch} at {place}, with index: {with_index}");
                for _ in 0..2 {
                    let (found, damaged) = rig.survey(P);
                    assert_eq!(damaged, [batch as u64], "{case}");
                    assert_eq!(found.len(), 39, "{case}");
                    for (offset, value) in found {
                        assert_eq!(value, small(offset as usize), "{case}");
                    }
                    assert_eq!(rig.view(P).fenced, None);
                    // What was found is in the next snapshot.
                    rig.checkpoint();
                    rig = rig.restart(Crash::Power);
                }
            }
        }
    }
}

/// Two damaged batches with intact ones between them, without an index.
#[test]
fn batches_between_damaged_ones_are_served() {
    for (first, second) in [(60, 60), (60, 16), (16, 60)] {
        let (rig, values) = sealed();
        let touch = |disk: &mut SimDisk| {
            let size = |i: usize| batch_of(&values[i], 1, None).len() as u64;
            let at = |batch: usize| (0..batch).map(size).sum::<u64>();
            let path = names(disk, ".log").remove(0);
            assert!(disk.flip_bit(&path, at(2) + first, 5) && disk.flip_bit(&path, at(5) + second, 5));
            let path = names(disk, ".index").remove(0);
            crate::io::Disk::run(disk, vec![DiskOp::Unlink { path }]).expect("the disk runs");
        };
        let mut rig = rig.try_restart(Crash::Power, touch).expect("recovery");
        let (found, damaged) = rig.survey(P);
        assert_eq!(damaged, [2, 5], "{first} {second}");
        assert_eq!(found.len() + damaged.len(), values.len());
    }
}

pub(super) fn lookup(rig: &mut Rig, timestamp: i64) -> Result<Option<(Offset, i64)>, ReadError> {
    let limit = rig.view(P).log_end;
    rig.call(|store, now, out| store.offset_for_time(now, 3, P, timestamp, limit, out));
    rig.wait(|event| match event {
        StoreEvent::TimeFound { result, .. } => Some(result.clone()),
        _ => None,
    })
}

#[test]
fn lookups_by_time_find_the_first_record_in_memory_and_on_disk() {
    let (mut rig, _) = sealed();
    for life in 0..2 {
        for (timestamp, expect) in [
            (0, Some((0, 1000))),
            (1000, Some((0, 1000))),
            (1001, Some((1, 1010))),
            (1235, Some((24, 1240))),
            (1590, Some((59, 1590))),
            (1591, None),
        ] {
            let found = lookup(&mut rig, timestamp).expect("readable");
            let expect = expect.map(|(offset, time)| (Offset(offset), time));
            assert_eq!(found, expect, "time {timestamp} in life {life}");
        }
        rig = rig.restart(Crash::Power);
    }
}

#[test]
fn a_lookup_by_time_over_damage_ends() {
    let (rig, _) = sealed();
    let touch = |disk: &mut SimDisk| {
        let first = names(disk, ".log").remove(0);
        assert!(disk.flip_bit(&first, 100_000, 5));
    };
    let mut rig = rig.try_restart(Crash::Power, touch).expect("recovery");
    let responses: Vec<_> = (0..60).map(|i| lookup(&mut rig, 1000 + 10 * i)).collect();
    // The damaged record's timestamp is unknown, so the lookup returns either the next readable record or the damage.
    let behind = Ok(Some((Offset(6), 1060)));
    assert!(responses[5] == behind || matches!(responses[5], Err(ReadError::Damaged { .. })));
    assert_eq!(responses[0], Ok(Some((Offset(0), 1000))));
    assert_eq!(responses[59], Ok(Some((Offset(59), 1590))));
}

/// A scan that stops at damage leaves the rest of the segment unindexed. A lookup must not skip that part.
#[test]
fn a_lookup_by_time_does_not_pass_over_a_segment_that_cannot_be_walked() {
    let (rig, _) = sealed();
    let touch = |disk: &mut SimDisk| {
        let first = names(disk, ".log").remove(0);
        assert!(disk.flip_bit(&first, 20, 5), "the first batch has another magic");
        let path = names(disk, ".index").remove(0);
        crate::io::Disk::run(disk, vec![DiskOp::Unlink { path }]).expect("the disk runs");
    };
    let mut rig = rig.try_restart(Crash::Power, touch).expect("recovery");
    for life in 0..2 {
        for timestamp in [1000, 1020, 1590, 2000] {
            let found = lookup(&mut rig, timestamp);
            assert_matches!(
                found,
                Err(ReadError::Damaged { .. }),
                "{timestamp} in life {life}: {found:?}"
            );
        }
        rig.checkpoint();
        rig = rig.restart(Crash::Power);
    }
}

/// New batches of the same size as the truncated ones get the same positions and offsets, so the index file from before
/// the truncation would look valid.
#[test]
fn a_lookup_by_time_after_a_truncation_ignores_the_stale_index() {
    for crash in [Crash::Kill, Crash::Power] {
        for checkpoints in 0..3 {
            let mut rig = Rig::new();
            let put = |rig: &mut Rig, time: i64, count: usize| {
                for _ in 0..count {
                    rig.append_batch(P, &batch_of(&[7; 40_000], time, None));
                    rig.settle();
                }
            };
            put(&mut rig, 5, 20);
            rig.checkpoint();
            rig.call(|store, now, out| store.truncate(now, 42, P, Offset(3), out));
            assert_eq!(rig.done(42), Ok(()));
            put(&mut rig, 1000, 3);
            (0..checkpoints).for_each(|_| rig.checkpoint());
            let mut rig = rig.restart(crash);
            let case = format!("{crash:?} after {checkpoints} checkpoints");
            assert_eq!(lookup(&mut rig, 500), Ok(Some((Offset(3), 1000))), "{case}");
            assert_eq!(lookup(&mut rig, 0), Ok(Some((Offset(0), 5))), "{case}");
            assert_eq!(lookup(&mut rig, 1001), Ok(None), "{case}");
            // Seal the segment, and repeat the lookup with its new index.
            put(&mut rig, 2000, 3);
            rig.checkpoint();
            let mut rig = rig.restart(crash);
            assert_eq!(lookup(&mut rig, 500), Ok(Some((Offset(3), 1000))), "{case}");
            assert_eq!(lookup(&mut rig, 1001), Ok(Some((Offset(6), 2000))), "{case}");
        }
    }
}

#[test]
fn memory_stays_within_its_budget_and_what_left_it_is_read_from_disk() {
    let cfg = StoreConfig {
        memory_bytes: 1 << 20,
        ..config()
    };
    let disk = SimDisk::new(1, SimConfig::default());
    let mut rig = Rig::with(disk, 1, cfg, settings()).expect("recovery");
    let values: Vec<_> = (0..200).map(value).collect();
    for value in &values {
        rig.append(value);
        rig.settle();
        assert!(
            rig.store.gauges().memory_bytes <= (1 << 20) + (512 << 10),
            "{:?}",
            rig.store.gauges()
        );
    }
    assert_eq!(rig.read_all(), values);
    assert!(rig.store.stats().disk_reads > 0 && rig.store.stats().memory_reads > 0);
}

#[test]
fn readers_leave_a_bounded_number_of_files_open() {
    let (rig, values) = sealed();
    let mut rig = rig.restart(Crash::Kill);
    for _ in 0..2 {
        assert_eq!(rig.read_all(), values);
        rig.settle();
    }
    let log = rig.store.logs.iter().flatten().next().expect("the partition");
    let sealed = log
        .segments
        .iter()
        .filter(|s| s.state() == crate::partition::segment::SegmentState::Sealed);
    let (open, closed): (Vec<_>, Vec<_>) =
        sealed.partition(|s| s.file != crate::partition::segment::FileState::Closed);
    assert!(
        open.len() <= crate::store::read::open_files::MAX_OPEN_SEALED,
        "{} open",
        open.len()
    );
    assert!(!closed.is_empty());
}

/// A large read hits a bad sector. The retry reads one interval, so that only that interval is affected.
#[test]
fn a_read_that_fails_is_tried_with_one_interval() {
    let eio = FaultKind::Error(DiskError::Io(5));
    for (times, expect) in [(1, true), (2, false)] {
        let (rig, values) = sealed();
        let mut rig = rig.restart(Crash::Kill);
        // The index is loaded before.
        assert_eq!(rig.read_all(), values);
        let fault = Fault::new(eio, When::From(0))
            .kind(OpKind::Read)
            .class(FileClass::Segment);
        rig.disk.add_fault(fault.at_most(times));
        let read = rig.read(P, Offset(0));
        assert_eq!(read.is_ok(), expect, "{read:?}");
        if !expect {
            assert_matches!(read, Err(ReadError::Disk(DiskError::Io(5))));
        }
        rig.disk.clear_faults();
        assert_eq!(rig.read_all(), values);
    }
}

/// The unindexed end of the segment grows while it is read from disk.
#[test]
fn appends_during_a_read_are_no_damage() {
    let mut rig = Rig::new();
    (0..12).for_each(|i| rig.append_durably(&small(i)));
    rig.checkpoint();
    let mut rig = rig.restart(Crash::Power);
    for offset in 0..12 {
        rig.events.clear();
        let request = ReadRequest {
            token: 7,
            partition: P,
            offset: Offset(offset),
            limit: Offset(12),
            max_bytes: 100_000,
        };
        rig.call(|store, now, out| store.read(now, request, out));
        let mut result = None;
        for _ in 0..200 {
            rig.append(b"x");
            rig.turn();
            let response = |event: &StoreEvent| match event {
                StoreEvent::Read { result, .. } => Some(result.clone()),
                _ => None,
            };
            result = result.or_else(|| rig.events.iter().find_map(response));
            if result.is_some() {
                break;
            }
        }
        assert!(result.expect("an answer").is_ok(), "offset {offset}");
    }
}

#[test]
fn a_sequential_reader_is_read_ahead_of_but_never_gets_truncated_records() {
    let mut rig = Rig::new();
    let fill = |rig: &mut Rig, byte| {
        (0..600).for_each(|_| rig.append_durably(&[byte; 10_000]));
        rig.checkpoint();
    };
    let read = |rig: &mut Rig, offset| {
        let request = ReadRequest {
            token: 0,
            partition: P,
            offset: Offset(offset),
            limit: Offset(600),
            max_bytes: 1,
        };
        rig.events.clear();
        rig.call(|store, now, out| store.read(now, request, out));
        let is_at_once = !rig.events.is_empty();
        let read = rig.wait(|event| match event {
            StoreEvent::Read { result, .. } => result.clone().ok(),
            _ => None,
        });
        rig.settle();
        (is_at_once, read.batches[0][500])
    };
    fill(&mut rig, 1);
    assert_eq!(
        [0, 1, 2].map(|offset| read(&mut rig, offset)),
        [(false, 1), (false, 1), (true, 1)]
    );
    rig.call(|store, now, out| store.truncate(now, 9, P, Offset(3), out));
    assert_eq!(rig.done(9), Ok(()));
    fill(&mut rig, 2);
    assert_eq!(read(&mut rig, 3), (false, 2));
}

/// The second round truncates and appends batches of other sizes, which moves the positions that readers left behind.
#[test]
fn reads_from_memory_return_exactly_their_range_in_any_order() {
    const COUNT: usize = 200;
    let (mut rig, mut batches) = (Rig::new(), Vec::new());
    let log = rig.store.handle_of(P).expect("created");
    for kept in [0, 150] {
        if kept > 0 {
            rig.call(|store, now, out| store.truncate(now, 42, P, Offset(kept as u64), out));
            assert_eq!(rig.done(42), Ok(()));
            batches.truncate(kept);
        }
        for i in kept..COUNT {
            batches.push(batch_of(&vec![i as u8; (i * 37 + kept) % 300], 1_000, None));
            rig.append_batch(P, &batches[i]);
        }
        rig.settle();
        // A truncation unloads the index, and a read that may wait loads it.
        rig.read(P, Offset(0)).expect("readable");
        let scattered = (0..COUNT).map(|i| i * 73 % COUNT);
        for from in (0..COUNT).rev().chain(scattered).chain(0..COUNT) {
            let to = COUNT.min(from + 1 + from % 3);
            let offsets = Offset(from as u64)..Offset(to as u64);
            let read = rig
                .store
                .read_cached(log, offsets.clone(), 1 << 20)
                .expect("in memory");
            let bytes: Vec<u8> = read.batches.iter().flat_map(|piece| piece.to_vec()).collect();
            let first = crate::formats::batch::peek(&bytes).expect("a batch");
            assert_eq!(first.base_offset..read.next, offsets);
            assert_eq!(bytes.len(), batches[from..to].concat().len());
        }
    }
}

#[test]
fn a_read_from_memory_leaves_the_disk_and_errors_to_a_job() {
    let mut rig = sealed().0.restart(Crash::Power);
    let log = rig.store.handle_of(P).expect("created");
    for (offset, is_readable) in [(Offset(0), true), (Offset(61), false)] {
        assert_eq!(rig.read(P, offset).is_ok(), is_readable);
        assert!(rig.store.read_cached(log, offset..Offset(99), 1).is_none());
    }
}

#[test]
fn the_first_read_after_a_restart_takes_its_batch_from_the_scan_of_the_index() {
    let (mut rig, value) = (Rig::new(), vec![7; 60_000]);
    rig.append_durably(&value);
    rig.checkpoint();
    rig.checkpoint();
    let mut rig = rig.restart(Crash::Power);
    assert_eq!(rig.read_all(), [value]);
    let read = rig.store.stats().read_bytes;
    assert!((50_000..70_000).contains(&read), "{read}");
}
