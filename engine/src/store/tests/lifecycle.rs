//! Rolling, retention, log start, drops, and what happens to their files.

use std::assert_matches;

use super::*;
use crate::io::sim::{Fault, FaultKind, OpKind, When};
use crate::io::{Disk, DiskError, DiskOp, FileClass, OpenHow};

fn files(rig: &SimDisk, partition: PartitionId, ending: &str) -> usize {
    let dir = format!("logs/{}", partition.dir_name());
    let names = rig.names(&dir).unwrap_or_default();
    names.iter().filter(|n| n.name.ends_with(ending)).count()
}

fn fill(settings: LogSettings, count: usize) -> Rig {
    let disk = SimDisk::new(1, SimConfig::default());
    let mut rig = Rig::with(disk, 1, config(), settings).expect("recovery");
    for i in 0..count {
        rig.append_batch(P, &batch_of(&vec![i as u8; 30_000], START_MS, None));
        rig.settle();
    }
    rig
}

#[test]
fn segments_roll_by_bytes_and_by_age() {
    let by_bytes = fill(settings(), 40);
    // Ten batches of 30,000 bytes fit into 300 KiB.
    assert_eq!(files(&by_bytes.disk, P, ".log"), 4);
    let aged = LogSettings {
        segment_ms: 10_000,
        ..settings()
    };
    let mut by_age = fill(aged, 2);
    assert_eq!(files(&by_age.disk, P, ".log"), 1);
    by_age.pass(11_000);
    by_age.append_durably(&small(1));
    assert_eq!(files(&by_age.disk, P, ".log"), 2);
}

/// A segment that ends on a block boundary has nothing left to write when it rolls. It must still seal, even if its
/// file was not opened in this run.
#[test]
fn a_segment_that_ends_with_a_block_seals() {
    let overhead = batch_of(&[], START_MS, None).len();
    let mut len = 4096 * 4 - overhead;
    while batch_of(&vec![1; len], START_MS, None).len() > 4096 * 4 {
        len -= 1;
    }
    let value = vec![1; len];
    assert_eq!(batch_of(&value, 5, None).len(), 4096 * 4);
    let small_segments = LogSettings {
        segment_bytes: 4 * 4096 * 4,
        ..settings()
    };
    let disk = SimDisk::new(1, SimConfig::default());
    let mut rig = Rig::with(disk, 1, config(), small_segments).expect("recovery");
    (0..4).for_each(|_| rig.append_durably(&value));
    rig.checkpoint();
    let mut rig = rig.restart(Crash::Power);
    (0..3).for_each(|_| rig.append_durably(&value));
    rig.checkpoint();
    rig.checkpoint();
    assert_eq!(rig.restart(Crash::Power).read_all(), vec![value; 7]);
}

#[test]
fn retention_by_bytes_keeps_at_least_what_it_promises() {
    let limited = LogSettings {
        retention_bytes: Some(500 << 10),
        ..settings()
    };
    let mut rig = fill(limited, 60);
    rig.pass(300);
    assert_eq!(
        rig.view(P).log_start,
        Offset(0),
        "nothing above the high watermark goes"
    );
    rig.store.set_high_watermark(P, Offset(60));
    rig.pass(300);
    let view = rig.view(P);
    // Segments hold ten batches of about 30 KB.
    assert_eq!(view.log_start, Offset(40));
    assert_eq!(rig.read_all().len(), 20);
    let mut rig = rig.restart(Crash::Power);
    assert_eq!(rig.view(P).log_start, Offset(40));
    assert_eq!(rig.read_all().len(), 20);
}

#[test]
fn retention_by_time_takes_the_active_segment_too() {
    let limited = LogSettings {
        retention_ms: Some(60_000),
        ..settings()
    };
    let mut rig = fill(limited, 25);
    rig.store.set_high_watermark(P, Offset(25));
    rig.pass(55_000);
    assert_eq!(rig.view(P).log_start, Offset(0));
    rig.pass(10_000);
    assert_eq!(rig.view(P).log_start, Offset(25));
    let mut rig = rig.restart(Crash::Power);
    assert_eq!(
        (rig.view(P).log_start, rig.view(P).log_end),
        (Offset(25), Offset(25))
    );
    rig.append_durably(&small(3));
    assert_eq!(rig.read_all(), [small(3)]);
}

/// Records with far-future or missing timestamps are not retained forever.
#[test]
fn times_in_the_future_keep_nothing_for_ever() {
    const YEARS: i64 = 10_000_000_000_000;
    let limited = || LogSettings {
        retention_ms: Some(60_000),
        ..settings()
    };
    for absurd in [&[0][..], &[12], &[24], &(0..25).collect::<Vec<_>>()] {
        for time in [YEARS, -1] {
            for restarts in [false, true] {
                let disk = SimDisk::new(1, SimConfig::default());
                let mut rig = Rig::with(disk, 1, config(), limited()).expect("recovery");
                for i in 0..25 {
                    let time = if absurd.contains(&i) { time } else { START_MS };
                    rig.append_batch(P, &batch_of(&[i as u8; 30_000], time, None));
                    rig.settle();
                }
                if restarts {
                    rig.checkpoint();
                    rig = rig.restart(Crash::Power);
                }
                rig.store.set_high_watermark(P, Offset(25));
                rig.pass(50_000);
                let case = format!("{absurd:?} at {time}, restarted: {restarts}");
                assert_eq!(rig.view(P).log_start, Offset(0), "{case}");
                rig.pass(80_000);
                assert_eq!(rig.view(P).log_start, Offset(25), "{case}");
            }
        }
    }
}

/// A limit at its maximum value means no limit.
#[test]
fn the_largest_retention_keeps_everything() {
    let unbounded = LogSettings {
        retention_bytes: Some(u64::MAX),
        retention_ms: Some(u64::MAX),
        segment_ms: u64::MAX,
        ..settings()
    };
    let mut rig = fill(unbounded, 25);
    rig.store.set_high_watermark(P, Offset(25));
    rig.pass(100_000);
    assert_eq!(rig.view(P).log_start, Offset(0));
    assert_eq!(rig.read_all().len(), 25);
}

#[test]
fn the_log_start_moves_up_to_the_high_watermark_and_survives() {
    let mut rig = fill(settings(), 25);
    rig.call(|store, now, out| store.set_log_start(now, 50, P, Offset(13), out));
    assert_matches!(rig.done(50), Err(CommandError::OutOfRange { .. }));
    rig.store.set_high_watermark(P, Offset(25));
    rig.call(|store, now, out| store.set_log_start(now, 51, P, Offset(13), out));
    assert_eq!(rig.done(51), Ok(()));
    rig.settle();
    assert_eq!(files(&rig.disk, P, ".log"), 2, "the first segment is set aside");
    let early = rig.read(P, Offset(12));
    assert_matches!(early, Err(ReadError::OutOfRange { .. }));
    let mut rig = rig.restart(Crash::Power);
    assert_eq!(rig.view(P).log_start, Offset(13));
    assert_eq!(rig.read_all().len(), 12);
}

#[test]
fn a_file_set_aside_goes_after_two_checkpoints_and_the_delay() {
    let mut rig = fill(settings(), 25);
    rig.store.set_high_watermark(P, Offset(25));
    rig.call(|store, now, out| store.set_log_start(now, 51, P, Offset(13), out));
    assert_eq!(rig.done(51), Ok(()));
    rig.settle();
    let aside = files(&rig.disk, P, "-delete");
    assert!(aside >= 1);
    rig.checkpoint();
    assert_eq!(
        files(&rig.disk, P, "-delete"),
        aside,
        "one checkpoint is not enough"
    );
    rig.pass(4_000);
    assert_eq!(files(&rig.disk, P, "-delete"), 0);
}

fn directories(disk: &SimDisk) -> Vec<String> {
    let names = disk.names("logs").expect("there");
    names.into_iter().map(|n| n.name).collect()
}

#[test]
fn a_dropped_partition_is_gone_after_a_crash_and_its_files_with_it() {
    for (crash, responded) in [(Crash::Kill, true), (Crash::Power, true), (Crash::Power, false)] {
        let mut rig = fill(settings(), 25);
        rig.append_to(Q, &small(1));
        rig.settle();
        // Until a checkpoint, a power loss may remove both directory entries.
        rig.checkpoint();
        rig.call(|store, now, out| store.drop_partition(now, 60, P, out));
        if responded {
            assert_eq!(rig.done(60), Ok(()));
            assert!(rig.store.view(P).is_none());
        } else {
            // The record is durable, nothing more.
            rig.turn();
        }
        let mut rig = rig.restart(crash);
        if responded {
            assert_eq!(rig.view(P).log_end, Offset(0), "a new, empty one under the id");
            rig.pass(1_000);
            rig.pass(5_000);
            assert_eq!(directories(&rig.disk), [Q.dir_name()], "{crash:?}");
        } else {
            assert!([Offset(0), Offset(25)].contains(&rig.view(P).log_end));
        }
        assert_eq!(rig.survey(Q).0, [(0, small(1))]);
    }
}

/// Drops many partitions beside a light producer during a checkpoint, and crashes after `turns`. Returns how many directories outlive
/// their partitions.
fn leaked_by_mass_deletion(turns: usize, crash: Crash) -> usize {
    // Renames are slow enough for a checkpoint to overtake them.
    let mut slow_names = SimConfig::default();
    slow_names.latency.name = 1_000_000;
    let mut rig = Rig::start(SimDisk::new(1, slow_names), 1);
    let ids: Vec<_> = (10..40).map(|index| PartitionId { index, ..P }).collect();
    for id in &ids {
        rig.store.create(*id, "topic", settings());
        rig.call(|store, now, out| store.begin_epoch(now, 1, *id, LeaderEpoch(1), out));
        rig.append_to(*id, &small(1));
    }
    rig.settle();
    rig.checkpoint();
    rig.append_durably(&small(1));
    for id in &ids {
        rig.call(|store, now, out| store.drop_partition(now, 60, *id, out));
    }
    rig.store.request_checkpoint();
    for _ in 0..turns {
        rig.turn();
        assert!(
            rig.store.removal.renaming() <= 1,
            "one at a time beside a producer"
        );
    }
    let mut rig = rig.restart(crash);
    rig.pass(3_000);
    let left = directories(&rig.disk);
    let is_leaked = |id: &&PartitionId| !rig.store.by_id.contains_key(id) && left.contains(&id.dir_name());
    ids.iter().filter(is_leaked).count()
}

#[test]
fn deletions_take_turns_and_no_crash_leaks_a_directory() {
    let leaked = |crash| -> usize {
        (0..100)
            .step_by(7)
            .map(|turns| leaked_by_mass_deletion(turns, crash))
            .sum()
    };
    assert_eq!((leaked(Crash::Kill), leaked(Crash::Power)), (0, 0));
    crate::canary::Canary::set(Some(crate::canary::Canary::CheckpointAheadOfDrops));
    assert!(leaked(Crash::Kill) > 0, "the canary is caught");
}

/// The crash lost the partition's first records, but not its directory.
#[test]
fn a_directory_of_an_unknown_partition_goes_with_its_drop() {
    let mut rig = fill(settings(), 1);
    let unknown = PartitionId { index: 9, ..P };
    let path = format!("logs/{}", unknown.dir_name());
    let made = rig.disk.run(vec![DiskOp::MakeDir { path }]).expect("a disk");
    assert!(made[0].is_ok());
    rig.call(|store, now, out| store.drop_partition(now, 60, unknown, out));
    assert_eq!(rig.done(60), Ok(()));
    let mut rig = rig.restart(Crash::Kill);
    rig.pass(1_000);
    rig.pass(5_000);
    assert_eq!(directories(&rig.disk), [P.dir_name()]);
}

/// A caller that missed the result repeats the drop while the directory is still being renamed.
#[test]
fn a_repeated_drop_completes_like_the_first() {
    let mut rig = fill(settings(), 1);
    rig.call(|store, now, out| store.drop_partition(now, 60, P, out));
    while rig.store.by_id.contains_key(&P) {
        assert!(rig.turn());
    }
    rig.call(|store, now, out| store.drop_partition(now, 61, P, out));
    assert_eq!((rig.done(60), rig.done(61)), (Ok(()), Ok(())));
}

#[test]
fn retries_of_idempotent_producers_are_known_after_a_restart() {
    let mut rig = Rig::new();
    for sequence in 0..8 {
        rig.append_batch(P, &batch_of(&small(sequence), 5, Some((77, sequence as i32))));
    }
    rig.settle();
    rig.events.clear();
    for (checkpointed, crash) in [(false, Crash::Power), (true, Crash::Power), (true, Crash::Kill)] {
        if checkpointed {
            rig.checkpoint();
        }
        rig = rig.restart(crash);
        rig.events.clear();
        for sequence in 3..8usize {
            rig.append_batch(P, &batch_of(&small(sequence), 5, Some((77, sequence as i32))));
            let response = rig.appended().expect("a duplicate");
            assert!(response.duplicate);
            assert_eq!(response.base, Offset(sequence as u64));
        }
        rig.append_batch(P, &batch_of(&small(9), 5, Some((77, 9))));
        assert_matches!(
            rig.appended(),
            Err(AppendError::OutOfOrderSequence { expected: 8, .. })
        );
    }
    assert_eq!(rig.read_all(), (0..8).map(small).collect::<Vec<_>>());
}

/// A producer that was allowed to begin in mid-sequence is known from then on: here, after restarts, and on followers.
#[test]
fn a_producer_that_began_anywhere_is_known() {
    let mut rig = Rig::new();
    let batch = |sequence: usize| batch_of(&small(sequence), 5, Some((77, sequence as i32)));
    rig.append_batch(P, &batch(283));
    assert_matches!(
        rig.appended(),
        Err(AppendError::UnknownProducer { full: false, .. })
    );
    let request = AppendRequest {
        token: 9,
        partition: P,
        epoch: rig.view(P).epoch,
        batch: BufSlice::copy_of(&batch(283)),
        begins_anywhere: true,
        is_awaited: true,
    };
    rig.call(|store, now, out| store.append(now, request, out));
    assert_eq!(rig.appended().expect("taken").base, Offset(0));
    for crash in [None, Some(Crash::Power), Some(Crash::Kill)] {
        if let Some(crash) = crash {
            rig.settle();
            rig = rig.restart(crash);
        }
        rig.events.clear();
        for (sequence, repeated) in [(283, true), (284, crash.is_some()), (282, false)] {
            rig.append_batch(P, &batch(sequence));
            match rig.appended() {
                Ok(appended) => assert_eq!((appended.duplicate, sequence >= 283), (repeated, true)),
                Err(error) => {
                    assert_matches!(error, AppendError::OutOfOrderSequence { .. }, "{error}");
                    assert_eq!(sequence, 282);
                }
            }
        }
    }
    rig.settle();
    assert_eq!(rig.read_all(), [small(283), small(284)]);
}

#[test]
fn nothing_is_accepted_while_stopping_and_the_stop_ends() {
    let mut rig = Rig::new();
    rig.append_durably(&small(0));
    rig.events.clear();
    rig.append(&small(1));
    rig.store.begin_stop();
    rig.append(&small(2));
    assert!(rig.appended().is_ok());
    assert_eq!(rig.appended().err(), Some(AppendError::Busy));
    rig.settle();
    assert!(rig.store.is_stopped());
    assert_eq!(rig.restart(Crash::Power).read_all(), [small(0), small(1)]);
}

/// External tools find all records in the segment files, and the next run continues in the same file.
#[test]
fn after_a_clean_stop_the_newest_segment_is_a_whole_file() {
    let file = format!("logs/{}/{:020}.log", P.dir_name(), 0);
    let mut rig = Rig::new();
    let mut written = Vec::new();
    // Inside the first block, on past it, and once without anything new.
    for values in [vec![small(0)], vec![small(1), vec![7; 9000], small(2)], vec![]] {
        for value in &values {
            rig.append_durably(value);
        }
        written.extend(values);
        rig.store.begin_stop();
        rig.settle();
        assert!(rig.store.is_stopped());
        let bytes = rig.disk.peek(&file).expect("the segment has its file");
        let found: Vec<Offset> = crate::formats::batch::batches(&bytes)
            .map(|batch| batch.expect("nothing but batches").0.base_offset)
            .collect();
        let expected: Vec<Offset> = (0..written.len() as u64).map(Offset).collect();
        assert_eq!(found, expected);
        rig = rig.restart(Crash::Power);
        assert_eq!(rig.read_all(), written);
        assert_eq!(rig.store.log(LogNo(0)).expect("it is there").segments.len(), 1);
    }
}

/// Power is lost before any record of a partition is durable, but its files may survive.
#[test]
fn files_of_a_run_that_left_no_record_never_pass_for_segments() {
    const NEW: PartitionId = PartitionId {
        topic: TopicId([9; 16]),
        index: 1,
    };
    let leave_files = |disk: &mut SimDisk| {
        let file = FileId(900);
        let how = OpenHow {
            class: FileClass::Segment,
            create: true,
            write: true,
        };
        let dir = format!("logs/{}", NEW.dir_name());
        let path = format!("{dir}/{:020}.log", 3);
        let open = DiskOp::Open { file, path, how };
        for op in [DiskOp::MakeDir { path: dir }, open, DiskOp::Close { file }] {
            crate::io::Disk::run(disk, vec![op]).expect("the disk runs");
        }
    };
    let mut rig = Rig::new()
        .try_restart(Crash::Power, leave_files)
        .expect("recovery");
    rig.store.create(NEW, "new", rig.settings.clone());
    rig.call(|store, now, out| store.begin_epoch(now, 8, NEW, LeaderEpoch(2), out));
    for i in 0..30 {
        rig.append_to(NEW, &value(i));
        rig.settle();
    }
    rig.checkpoint();
    let mut rig = rig.restart(Crash::Power);
    rig.store.create(NEW, "new", rig.settings.clone());
    let (values, damaged) = rig.survey(NEW);
    assert_eq!((values.len(), damaged.len()), (30, 0));
}

#[test]
fn a_lost_journal_is_refused_while_there_are_partitions() {
    let mut rig = Rig::new();
    (0..30).for_each(|i| rig.append_durably(&value(i)));
    rig.checkpoint();
    let lose = |disk: &mut SimDisk| {
        let (from, to) = ("journal/1/0".to_owned(), "elsewhere".to_owned());
        crate::io::Disk::run(disk, vec![DiskOp::Rename { from, to }]).expect("the disk runs");
    };
    let lost = rig.try_restart(Crash::Kill, lose);
    assert_matches!(lost.err(), Some(RecoverError::Damaged { shard: 0, .. }));
}

/// Partitions with an open file continue. Those that need one are rejected until descriptors are available, and are not
/// fenced.
#[test]
fn without_files_to_open_new_partitions_are_refused() {
    let mut rig = Rig::new();
    rig.append_durably(&value(0));
    rig.settle();
    assert!(rig.appended().is_ok());
    rig.store.cfg.open_files = rig.store.ops.files.in_use();
    rig.append_to(Q, &small(1));
    let refused = rig.appended().expect_err("no file for it");
    assert_eq!(refused, AppendError::Place(DiskError::TooManyFiles));
    rig.append(&small(2));
    assert!(rig.appended().is_ok());
    rig.store.cfg.open_files += 10;
    rig.pass(1_000);
    rig.append_to(Q, &small(1));
    assert!(rig.appended().is_ok());
    assert_eq!((rig.view(P).fenced, rig.view(Q).fenced), (None, None));
}

/// Zeros over a part of a file.
pub(super) fn zero(disk: &mut SimDisk, path: String, pos: u64, len: u64) {
    let file = crate::io::FileId(u32::MAX);
    let how = OpenHow {
        class: FileClass::Meta,
        create: false,
        write: true,
    };
    let mut zeros = crate::io::buf::AppendBuf::with_capacity(len as usize);
    zeros.append_zeros(len as usize);
    let write = DiskOp::Write {
        file,
        pos,
        bufs: vec![zeros.freeze()],
        sync: true,
    };
    for op in [DiskOp::Open { file, path, how }, write, DiskOp::Close { file }] {
        let done = Disk::run(disk, vec![op]).expect("the disk runs");
        assert!(done.iter().all(Result::is_ok), "{done:?}");
    }
}

/// At a snapshot's LSN, or without a snapshot, a zeroed journal looks like one that has had no writes since.
#[test]
fn a_journal_of_zeros_is_refused_while_there_are_partitions() {
    for (checkpoint, with_headers) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut rig = Rig::new();
        (0..3).for_each(|i| rig.append_durably(&value(i)));
        rig.settle();
        if checkpoint {
            rig.checkpoint();
            (0..3).for_each(|i| rig.append_durably(&value(i)));
        }
        let from = if with_headers { rig.disk.grain() as u64 } else { 0 };
        let lost = rig.try_restart(Crash::Kill, |disk| {
            for name in disk.names("journal/1/0").expect("a directory") {
                if name.name.len() == 3 {
                    zero(disk, format!("journal/1/0/{}", name.name), from, name.len - from);
                }
            }
        });
        let lost = lost.map(|rig| rig.report).expect_err("a refusal");
        let case = format!("{checkpoint}, {with_headers}: {lost}");
        assert_matches!(lost, RecoverError::Damaged { shard: 0, .. }, "{case}");
    }
}

#[test]
fn a_rename_that_finds_the_disk_full_is_tried_again_and_nobody_waits_for_it() {
    let mut rig = fill(settings(), 25);
    let full = Fault::new(FaultKind::Error(DiskError::NoSpace), When::From(0));
    rig.disk.add_fault(full.kind(OpKind::Rename));
    // Otherwise the directory would be removed in place.
    let unlisted = Fault::new(FaultKind::Error(DiskError::TooManyFiles), When::From(0));
    rig.disk.add_fault(unlisted.kind(OpKind::List));
    rig.call(|store, now, out| store.drop_partition(now, 51, P, out));
    while rig.turn() {}
    assert!(rig.store.is_out_of_space(), "appends without room are refused");
    assert_eq!(files(&rig.disk, P, ".log"), 3);
    rig.disk.clear_faults();
    rig.pass(1_000);
    assert!(!rig.store.is_out_of_space());
    assert_eq!(rig.done(51), Ok(()));
    assert_eq!(files(&rig.disk, P, ".log"), 0);
}
