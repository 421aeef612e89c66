//! Truncation in memory, on disk and across segments, followed by appends, and by crashes before and after it is
//! durable.

use std::assert_matches;

use super::*;
use crate::io::FileClass;
use crate::io::sim::{Fault, FaultKind, OpKind, When};
use crate::store::checkpoint::Phase;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Crashes {
    /// Before the record could be written.
    Before,
    /// After the truncation completed.
    After,
    /// After later appends were acknowledged.
    Behind,
}

#[test]
fn a_truncation_keeps_exactly_what_lies_below_it() {
    // Records, whether to restart first (so that bytes come from files), and the truncation offset.
    let table = [
        (10, false, 5),
        (10, false, 0),
        (10, false, 10),
        (40, false, 3),
        (40, false, 39),
        (40, true, 3),
        (40, true, 11),
        (40, true, 25),
        (40, true, 40),
        (40, true, 0),
    ];
    for (count, restarted, cut) in table {
        for crashes in [Crashes::Before, Crashes::After, Crashes::Behind] {
            for crash in [Crash::Kill, Crash::Power] {
                let case =
                    format!("{count} records, restarted {restarted}, cut at {cut}, {crashes:?}, {crash:?}");
                truncation_case(Rig::new(), count, restarted, cut, crashes, crash, &case);
                let case = format!("{case}, straight");
                truncation_case(Rig::new_direct(), count, restarted, cut, crashes, crash, &case);
            }
        }
    }
}

fn truncation_case(
    mut rig: Rig,
    count: usize,
    restarted: bool,
    cut: usize,
    crashes: Crashes,
    crash: Crash,
    case: &str,
) {
    let all: Vec<_> = (0..count).map(value).collect();
    for value in &all {
        rig.append(value);
        rig.turn();
    }
    rig.settle();
    if restarted {
        rig.checkpoint();
        rig = rig.restart(Crash::Power);
    }
    let mut expect = all[..cut].to_vec();
    rig.call(|store, now, out| store.truncate(now, 42, P, Offset(cut as u64), out));
    if crashes == Crashes::Before {
        let mut rig = rig.restart(crash);
        let found = rig.read_all();
        assert!(found == all || found == expect, "{case}: {} records", found.len());
        return;
    }
    assert_eq!(rig.done(42), Ok(()), "{case}");
    assert_eq!(rig.view(P).log_end, Offset(cut as u64), "{case}");
    if crashes == Crashes::Behind {
        for i in 100..112 {
            rig.append(&value(i));
            expect.push(value(i));
        }
        rig.settle();
        assert_eq!(rig.view(P).durable_end.0, expect.len() as u64, "{case}");
    }
    assert_eq!(rig.read_all(), expect, "{case}");
    let mut rig = rig.restart(crash);
    assert_eq!(rig.read_all(), expect, "{case}: first restart");
    rig.append_durably(&value(7));
    expect.push(value(7));
    rig.checkpoint();
    rig.checkpoint();
    let mut rig = rig.restart(Crash::Power);
    assert_eq!(rig.read_all(), expect, "{case}: second restart");
}

/// After a truncation in mid-block, a power loss tears the block's rewrite. The prefix in the record preserves the
/// acknowledged half.
#[test]
fn the_prefix_of_a_truncated_block_survives_a_torn_rewrite() {
    for seed in 0..20 {
        let mut rig =
            Rig::with(SimDisk::new(seed, SimConfig::default()), 1, config(), settings()).expect("recovery");
        (0..40).for_each(|i| rig.append(&small(i)));
        rig.settle();
        rig.checkpoint();
        rig.call(|store, now, out| store.truncate(now, 42, P, Offset(20), out));
        assert_eq!(rig.done(42), Ok(()));
        (0..60).for_each(|i| rig.append(&small(100 + i)));
        while rig.view(P).durable_end < Offset(80) {
            rig.turn();
        }
        // Write-back of the truncated block may be in flight.
        (0..seed).for_each(|_| {
            rig.turn();
        });
        let expect: Vec<_> = (0..20)
            .map(small)
            .chain((0..60).map(|i| small(100 + i)))
            .collect();
        assert_eq!(rig.restart(Crash::Power).read_all(), expect, "seed {seed}");
    }
}

/// A range written back before a truncation must not cause the eviction of the unwritten bytes that replaced it.
#[test]
fn eviction_after_a_truncation_keeps_what_is_in_no_file() {
    let cfg = StoreConfig {
        memory_bytes: 256 << 10,
        ..config()
    };
    let disk = SimDisk::new(1, SimConfig::default());
    let mut rig = Rig::with(disk, 1, cfg, settings()).expect("recovery");
    let mut expect = Vec::new();
    for round in 0..6 {
        for i in 0..8 {
            let value = vec![(round * 10 + i) as u8; 30_000];
            rig.append(&value);
            expect.push(value);
        }
        rig.settle();
        let keep = expect.len() - 6;
        rig.call(|store, now, out| store.truncate(now, 42, P, Offset(keep as u64), out));
        assert_eq!(rig.done(42), Ok(()));
        expect.truncate(keep);
    }
    assert_eq!(rig.read_all(), expect);
    assert_eq!(rig.restart(Crash::Power).read_all(), expect);
}

/// The last operation that a truncation waits for may be the rename of a file below the log start.
#[test]
fn a_truncation_goes_on_when_the_last_rename_has_ended() {
    let mut rig = Rig::new();
    let all: Vec<_> = (0..40).map(value).collect();
    all.iter().for_each(|value| rig.append_durably(value));
    rig.checkpoint();
    rig.store.set_high_watermark(P, Offset(40));
    rig.call(|store, now, out| store.set_log_start(now, 41, P, Offset(30), out));
    assert_eq!(rig.done(41), Ok(()));
    let no = rig.store.find_no(P).expect("known");
    let renaming = rig.store.log(no).expect("known").renaming;
    assert!(renaming > 0, "files below the log start are being renamed");
    rig.call(|store, now, out| store.truncate(now, 42, P, Offset(35), out));
    assert_eq!(rig.done(42), Ok(()));
    assert_eq!(rig.read_all(), all[30..35]);
}

/// Sends the batch `sequence` of producer 7.
fn produce(rig: &mut Rig, sequence: i32) -> Result<Appended, AppendError> {
    rig.events.retain(|e| !matches!(e, StoreEvent::Appended { .. }));
    let value = vec![sequence as u8; 30_000];
    rig.append_batch(P, &batch_of(&value, 5, Some((7, sequence))));
    rig.appended()
}

/// After a truncation, a producer's last remaining batches are known again: from the newest `.producers` file below it,
/// an older one, or the log alone. This also holds after a restart.
#[test]
fn a_retry_after_a_truncation_gets_the_original_offset() {
    // The truncation offset, checkpoints before a restart (`None`: no restart), and the number of corrupt `.producers`
    // files.
    for (cut, restart, spoilt) in [
        (22, None, 0),
        (22, None, 1),
        (22, None, 9),
        (7, None, 0),
        (10, None, 0),
        (2, None, 0),
        (22, Some(0), 0),
        (22, Some(2), 0),
        (22, Some(2), 1),
        (15, Some(1), 9),
        (0, Some(2), 0),
    ] {
        let case = format!("cut at {cut}, restarted after {restart:?}, {spoilt} files spoilt");
        let mut rig = Rig::new();
        for sequence in 0..25 {
            produce(&mut rig, sequence).expect("in order");
            rig.settle();
        }
        rig.call(|store, now, out| store.truncate(now, 42, P, Offset(cut), out));
        assert_eq!(rig.done(42), Ok(()), "{case}");
        if let Some(checkpoints) = restart {
            (0..checkpoints).for_each(|_| rig.checkpoint());
            rig = rig.restart(Crash::Power);
        }
        let dir = format!("logs/{}", P.dir_name());
        let mut files: Vec<String> = rig
            .disk
            .names(&dir)
            .expect("a directory")
            .into_iter()
            .map(|n| n.name)
            .collect();
        files.retain(|name| name.ends_with(".producers"));
        files.sort_unstable();
        for name in files.iter().rev().take(spoilt) {
            assert!(rig.disk.flip_bit(&format!("{dir}/{name}"), 30, 1), "{case}");
        }
        let cut = cut as i32;
        for sequence in (cut - 5).max(0)..cut {
            let appended = produce(&mut rig, sequence).expect("a retry");
            let expect = (Offset(sequence as u64), Offset(sequence as u64 + 1), true);
            assert_eq!(
                (appended.base, appended.end, appended.duplicate),
                expect,
                "{case}"
            );
        }
        if cut > 0 {
            let gap = produce(&mut rig, cut + 1);
            let expected = cut;
            let refused =
                matches!(gap, Err(AppendError::OutOfOrderSequence { expected: e, .. }) if e == expected);
            assert!(refused, "{case}: {gap:?}");
        }
        let next = produce(&mut rig, cut).expect("the next one");
        assert_eq!((next.base, next.duplicate), (Offset(cut as u64), false), "{case}");
    }
}

/// A truncation removed a producer's later epoch, the table was rebuilt, and the producer continued in the older epoch.
/// Replay sees a batch in mid-sequence, and the batches below the truncation point must still be known.
#[test]
fn a_table_that_was_built_again_is_not_lost_by_a_restart() {
    for checkpoints in 0..3 {
        let mut rig = Rig::new();
        (0..3).for_each(|sequence| {
            produce(&mut rig, sequence).expect("in order");
        });
        let mut batch = BatchBuilder::new();
        batch.producer(7, 1, 0);
        batch.push(NewRecord::default()).expect("it fits");
        rig.append_batch(P, &batch.finish().expect("a record"));
        rig.settle();
        (0..checkpoints).for_each(|_| rig.checkpoint());
        rig.call(|store, now, out| store.truncate(now, 42, P, Offset(3), out));
        assert_eq!(rig.done(42), Ok(()));
        produce(&mut rig, 3).expect("the next one of epoch 0");
        rig.settle();
        let mut rig = rig.restart(Crash::Power);
        for sequence in 0..4 {
            let appended = produce(&mut rig, sequence).expect("a retry");
            let expect = (Offset(sequence as u64), true);
            assert_eq!(
                (appended.base, appended.duplicate),
                expect,
                "{checkpoints} checkpoints"
            );
        }
        let next = produce(&mut rig, 4).expect("the next one");
        assert_eq!((next.base, next.duplicate), (Offset(4), false));
    }
}

/// A producer's batches are all below the log start, and a truncation causes a rebuild from the remaining log. The
/// producer must continue its sequence.
#[test]
fn a_truncation_forgets_no_producer_whose_batches_retention_deleted() {
    let mut rig = Rig::new();
    rig.append_batch(P, &batch_of(b"first", 5, Some((8, 0))));
    rig.appended().expect("the first one of another producer");
    for sequence in 0..12 {
        produce(&mut rig, sequence).expect("in order");
        rig.settle();
    }
    rig.store.set_high_watermark(P, Offset(13));
    rig.call(|store, now, out| store.set_log_start(now, 41, P, Offset(10), out));
    assert_eq!(rig.done(41), Ok(()));
    rig.settle();
    rig.call(|store, now, out| store.truncate(now, 42, P, Offset(11), out));
    assert_eq!(rig.done(42), Ok(()));
    assert!(
        produce(&mut rig, 10).is_ok(),
        "the next one of whom the cut has hit"
    );
    for (sequence, duplicate) in [(0, true), (1, false)] {
        rig.events.retain(|e| !matches!(e, StoreEvent::Appended { .. }));
        rig.append_batch(P, &batch_of(b"first", 5, Some((8, sequence))));
        let appended = rig.appended().expect("it is known");
        assert_eq!(appended.duplicate, duplicate);
    }
}

/// Once old records are deleted, a rebuild cannot tell that a producer wrote nothing before the truncated batches.
#[test]
fn a_producer_whose_first_batches_were_truncated_sends_them_again() {
    for (epoch, count, restarts) in [(0, 1, false), (0, 5, true), (3, 1, true), (3, 5, false)] {
        let mut rig = Rig::new();
        rig.call(|store, now, out| store.start_at(now, 41, P, Offset(100), out));
        assert_eq!(rig.done(41), Ok(()));
        rig.call(|store, now, out| store.begin_epoch(now, 43, P, LeaderEpoch(1), out));
        let send = |rig: &mut Rig, sequence| {
            let mut batch = BatchBuilder::new();
            batch.producer(7, epoch, sequence);
            batch.push(NewRecord::default()).expect("it fits");
            rig.append_batch(P, &batch.finish().expect("a record"));
            rig.appended().map(|appended| (appended.base, appended.duplicate))
        };
        (0..count).for_each(|sequence| assert!(send(&mut rig, sequence).is_ok()));
        rig.settle();
        rig.call(|store, now, out| store.truncate(now, 42, P, Offset(100), out));
        assert_eq!(rig.done(42), Ok(()));
        if restarts {
            rig.checkpoint();
            rig = rig.restart(Crash::Power);
        }
        let case = format!("epoch {epoch}, {count} batches");
        assert!(send(&mut rig, 1).is_err(), "{case}");
        assert_eq!(send(&mut rig, 0), Ok((Offset(100), false)), "{case}");
        assert_eq!(send(&mut rig, 0), Ok((Offset(100), true)), "{case}");
    }
}

/// A checkpoint waits for the write-back of captured bytes, and a truncation removes some of them first.
#[test]
fn a_checkpoint_does_not_wait_for_what_a_truncation_removed() {
    // Large records already in files, and the truncation offset: in the active segment, or in the one before it.
    for (settled, cut) in [(0, 4), (12, 5)] {
        let cfg = StoreConfig {
            write_back_depth: 1,
            ..config()
        };
        let disk = SimDisk::new(1, SimConfig::default());
        let mut rig = Rig::with(disk, 1, cfg, settings()).expect("recovery");
        (0..settled).for_each(|i| rig.append_durably(&vec![i as u8; 30_000]));
        // Another partition's write keeps that of this one waiting.
        let stall = Fault::new(FaultKind::Stall(2_000_000_000), When::Nth(0));
        let stall = stall.class(FileClass::Segment).kind(OpKind::Write);
        rig.disk.add_fault(stall);
        (0..4).for_each(|_| rig.append_to(Q, &[7; 30_000]));
        while rig.view(Q).durable_end < Offset(4) {
            rig.turn();
        }
        (0..10).for_each(|i| rig.append(&small(i)));
        while rig.view(P).durable_end < Offset(settled + 10) {
            rig.turn();
        }
        let before = rig.store.stats().checkpoints;
        rig.store.request_checkpoint();
        while rig.store.checkpoint.phase() != Phase::Draining {
            rig.turn();
        }
        let no = rig.store.find_no(P).expect("known");
        let pinned = |rig: &Rig| rig.store.log(no).expect("known").pin;
        assert!(pinned(&rig).is_some_and(|(base, pos)| base > Offset(0) || pos > Pos(8192)));
        rig.call(|store, now, out| store.truncate(now, 42, P, Offset(cut), out));
        assert_eq!(rig.done(42), Ok(()));
        for _ in 0..10_000 {
            rig.turn();
        }
        assert!(
            rig.store.stats().checkpoints > before,
            "cut at {cut}: {:?}",
            pinned(&rig)
        );
        assert_eq!(rig.read_all().len() as u64, cut);
        assert_eq!(rig.restart(Crash::Power).read_all().len() as u64, cut);
    }
}

/// A truncation arrives during a rebuild of the table, and a read of the rebuild fails.
#[test]
fn a_rebuild_yields_to_a_truncation_and_is_retried_after_a_failure() {
    let mut rig = Rig::new();
    for sequence in 0..25 {
        produce(&mut rig, sequence).expect("in order");
        rig.settle();
    }
    rig.checkpoint();
    let mut rig = rig.restart(Crash::Power);
    rig.call(|store, now, out| store.truncate(now, 42, P, Offset(24), out));
    assert_eq!(rig.done(42), Ok(()));
    rig.settle();
    // The retry waits for the rebuild, the truncation for the rebuild's operation, then the retry for another rebuild.
    rig.append_batch(P, &batch_of(&[22; 30_000], 5, Some((7, 22))));
    assert!(rig.disk.in_flight() > 0, "the rebuild reads");
    rig.call(|store, now, out| store.truncate(now, 43, P, Offset(23), out));
    assert_eq!(rig.done(43), Ok(()));
    let retried = rig.appended().expect("a retry");
    assert_eq!((retried.base, retried.duplicate), (Offset(22), true));

    rig.call(|store, now, out| store.truncate(now, 44, P, Offset(12), out));
    assert_eq!(rig.done(44), Ok(()));
    rig = rig.restart(Crash::Power);
    let eio = FaultKind::Error(DiskError::Io(5));
    let fault = Fault::new(eio, When::Nth(0))
        .kind(OpKind::Read)
        .class(FileClass::Segment);
    rig.disk.add_fault(fault);
    let refused = produce(&mut rig, 11);
    assert_eq!(refused.map(|_| ()), Err(AppendError::Place(DiskError::Io(5))));
    let retried = produce(&mut rig, 11).expect("a retry");
    assert_eq!((retried.base, retried.duplicate), (Offset(11), true));
}

#[test]
fn the_accepted_epoch_outlasts_a_truncation_but_not_a_resync() {
    for checkpoints in [false, true] {
        let mut rig = Rig::new();
        (0..3).for_each(|_| rig.append_durably(b"committed in epoch 7"));
        rig.call(|store, now, out| store.begin_epoch(now, 41, P, LeaderEpoch(7), out));
        assert_eq!(rig.done(41), Ok(()));
        rig.call(|store, now, out| store.truncate(now, 42, P, Offset(3), out));
        assert_eq!(rig.done(42), Ok(()));
        assert!(rig.store.view(P).is_some_and(|view| view.epoch < LeaderEpoch(7)));
        if checkpoints {
            rig.checkpoint();
        }
        rig = rig.restart(Crash::Power);
        assert_eq!(rig.store.accepted_epoch(P), Some(LeaderEpoch(7)));
        rig.call(|store, now, out| store.start_at(now, 43, P, Offset(100), out));
        assert_eq!(rig.done(43), Ok(()));
        assert_eq!(rig.store.accepted_epoch(P), None);
    }
}

#[test]
fn a_producer_resumes_whose_batches_were_truncated_or_deleted() {
    let mut rig = Rig::new();
    rig.call(|store, now, out| store.start_at(now, 40, P, Offset(375), out));
    assert_eq!(rig.done(40), Ok(()));
    let append = |rig: &mut Rig, sequence, begins_anywhere| {
        let request = AppendRequest {
            token: 9,
            partition: P,
            epoch: rig.view(P).epoch,
            batch: BufSlice::copy_of(&batch_of(b"value", 5, Some((77, sequence)))),
            begins_anywhere,
            is_awaited: true,
        };
        rig.events.clear();
        rig.call(|store, now, out| store.append(now, request, out));
        rig.appended().map(|appended| (appended.base, appended.duplicate))
    };
    assert_eq!(append(&mut rig, 375, true), Ok((Offset(375), false)));
    rig.settle();
    rig.call(|store, now, out| store.truncate(now, 41, P, Offset(375), out));
    assert_eq!(rig.done(41), Ok(()));
    assert_matches!(
        append(&mut rig, 0, true),
        Err(AppendError::OutOfOrderSequence { .. })
    );
    assert_matches!(
        append(&mut rig, 375, false),
        Err(AppendError::UnknownProducer { full: false, .. })
    );
    assert_eq!(append(&mut rig, 375, true), Ok((Offset(375), false)));
    assert_eq!(append(&mut rig, 375, false), Ok((Offset(375), true)));
}
