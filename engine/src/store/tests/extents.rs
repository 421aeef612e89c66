//! Large batches that are written directly to their segments.

use super::*;
use crate::canary::Canary;
use crate::io::sim::{Fault, FaultKind, OpKind, When};
use crate::io::{DiskError, FileClass};

const EIO: FaultKind = FaultKind::Error(DiskError::Io(5));

/// Appends values until their batches become extents; returns the count.
fn until_direct(rig: &mut Rig) -> usize {
    for i in 0..100 {
        rig.append_durably(&value(i));
        if rig.store.stats().extent_bytes > 0 {
            return i + 1;
        }
    }
    panic!("no batch goes straight to its segment");
}

#[test]
fn sustained_load_is_written_directly_and_a_burst_is_not() {
    let cfg = StoreConfig {
        burst_bytes: 200_000,
        extent_bytes: 16_000,
        ..config()
    };
    let disk = SimDisk::new(1, SimConfig::default());
    let mut rig = Rig::with(disk, 1, cfg, settings()).expect("recovery");
    let value = |i: usize| vec![i as u8; 20_000];
    (0..8).for_each(|i| rig.append_durably(&value(i)));
    rig.checkpoint();
    assert_eq!(
        rig.store.stats().extent_bytes,
        0,
        "a burst goes through the journal"
    );
    rig.pass(1_200);
    (8..16).for_each(|i| rig.append_durably(&value(i)));
    rig.checkpoint();
    assert_eq!(
        rig.store.stats().extent_bytes,
        0,
        "and the next one after a pause"
    );
    (16..60).for_each(|i| rig.append_durably(&value(i)));
    assert!(
        rig.store.stats().extent_bytes > 30 * 16_384,
        "load that lasts does not"
    );
    assert_eq!(rig.read_all(), (0..60).map(value).collect::<Vec<_>>());
}

#[test]
fn direct_writes_survive_and_are_written_once() {
    for crash in [Crash::Kill, Crash::Power] {
        let mut rig = Rig::new_direct();
        for i in 0..40 {
            rig.append(&value(i));
            rig.append_to(Q, &small(i));
            if i % 3 == 0 {
                rig.settle();
            }
        }
        rig.settle();
        assert_eq!(rig.view(P).durable_end, Offset(40));
        let (written, back) = (
            rig.store.stats().extent_bytes,
            rig.store.stats().written_back_bytes,
        );
        // The first batches of each segment take the journal, until its name is durable.
        assert!(written > back, "{written} straight, {back} written back");
        let all: Vec<_> = (0..40).map(value).collect();
        assert_eq!(rig.read_all(), all);
        let mut rig = rig.restart(crash);
        assert_eq!(rig.read_all(), all);
        rig.append_durably(&value(40));
        rig.checkpoint();
        rig.checkpoint();
        let mut rig = rig.restart(Crash::Power);
        assert_eq!(rig.read_all().len(), 41);
        assert_eq!(rig.survey(Q).0.len(), 40);
    }
}

#[test]
fn what_comes_behind_an_extent_waits_for_it_and_others_do_not() {
    let mut rig = Rig::new_direct();
    let count = until_direct(&mut rig) as u64;
    let hangs = Fault::new(FaultKind::Stall(1_000_000_000), When::Nth(0)).kind(OpKind::Write);
    rig.disk.add_fault(hangs.class(FileClass::Segment));
    rig.append(&value(5));
    rig.turn();
    rig.append(&small(1));
    rig.append_to(Q, &small(1));
    for _ in 0..20 {
        rig.turn();
    }
    assert_eq!(rig.view(Q).durable_end, Offset(1), "another log does not wait");
    assert_eq!(
        rig.view(P).durable_end,
        Offset(count),
        "nothing overtakes the extent"
    );
    rig.settle();
    assert_eq!(rig.view(P).durable_end, Offset(count + 2));
    let mut rig = rig.restart(Crash::Power);
    assert_eq!(rig.read_all()[count as usize..], [value(5), small(1)]);
}

#[test]
fn the_way_to_the_segments_does_not_grow_long() {
    let mut rig = Rig::new_direct();
    let count = until_direct(&mut rig);
    let hangs = Fault::new(FaultKind::Stall(300_000_000), When::From(0)).kind(OpKind::Write);
    rig.disk.add_fault(hangs.class(FileClass::Segment).at_most(20));
    let bound = rig.cfg.dirty_bytes / 8 + 60_000;
    for i in 0..30 {
        rig.append(&vec![i; 50_000]);
        rig.turn();
        assert!(rig.store.write_path.held_bytes() <= bound);
    }
    rig.append_to(Q, &small(1));
    rig.settle();
    assert_eq!(
        rig.view(P).durable_end.0 as usize,
        count + 30,
        "what waited was taken"
    );
    assert_eq!(rig.store.write_path.held_bytes(), 0);
}

/// The failed flush drops what another partition has written back, so no checkpoint may release its journal records.
#[test]
fn a_failed_extent_is_a_failed_sync() {
    let run = || {
        let mut rig = Rig::new_direct();
        let count = until_direct(&mut rig);
        (0..60).for_each(|i| rig.append_to(Q, &small(i)));
        rig.settle();
        let fails = Fault::new(EIO, When::Nth(0)).kind(OpKind::Write);
        rig.disk.add_fault(fails.class(FileClass::Segment));
        rig.append(&value(5));
        for _ in 0..3 {
            while rig.turn() {}
            rig.store.request_checkpoint();
        }
        let fenced = rig.store.fenced();
        rig.disk.clear_faults();
        let mut rig = rig.restart(Crash::Power);
        (
            fenced,
            rig.survey(P).0.len() >= count && rig.survey(Q).0.len() == 60,
        )
    };
    assert_eq!(run(), (Some(FenceReason::SyncFailed), true));
    Canary::set(Some(Canary::SyncedWriteFailsAlone));
    assert_eq!(run(), (None, false), "the canary is caught");
}

#[test]
fn a_lone_batch_goes_piece_by_piece_and_any_of_them_may_fail() {
    for (fails, from) in [(false, 0), (true, 0), (true, 2)] {
        let cfg = StoreConfig {
            calm_bytes: 8192,
            ..direct_config()
        };
        let disk = SimDisk::new(1, SimConfig::default());
        let mut rig = Rig::with(disk, 1, cfg, settings()).expect("recovery");
        let count = until_direct(&mut rig);
        if fails {
            let full = FaultKind::Error(DiskError::NoSpace);
            let fault = Fault::new(full, When::Nth(from)).kind(OpKind::Write);
            rig.disk.add_fault(fault.class(FileClass::Segment));
        }
        let before = rig.store.stats().extent_bytes;
        rig.append(&vec![5; 50_000]);
        assert_eq!(rig.segment_writes(), [(8192, true)]);
        rig.append(&small(1));
        rig.settle();
        assert_eq!(rig.view(P).fenced, None);
        assert_eq!(rig.store.stats().extent_bytes > before + 8192, !fails);
        let mut rig = rig.restart(Crash::Power);
        assert_eq!(rig.read_all()[count..], [vec![5; 50_000], small(1)]);
    }
}

#[test]
fn a_log_is_dropped_while_a_batch_is_on_its_way() {
    for crashes in [false, true] {
        let mut rig = Rig::new_direct();
        until_direct(&mut rig);
        let hangs = Fault::new(FaultKind::Stall(1_000_000_000), When::Nth(0)).kind(OpKind::Write);
        rig.disk.add_fault(hangs.class(FileClass::Segment));
        rig.append(&value(5));
        rig.turn();
        rig.call(|store, now, out| store.begin_epoch(now, 41, P, LeaderEpoch(9), out));
        rig.call(|store, now, out| store.drop_partition(now, 42, P, out));
        assert_eq!(rig.done(41), Ok(()));
        assert_eq!(rig.done(42), Ok(()));
        assert!(rig.store.view(P).is_none());
        if crashes {
            rig = rig.restart(Crash::Power);
            assert_eq!(rig.view(P).log_end, Offset(0), "it is not back");
        }
        rig.settle();
    }
}

/// An extent's segment is gone when its record is replayed, but its producer must still be known.
#[test]
fn producers_outlive_segments_that_retention_took() {
    let mut rig = Rig::new_direct();
    until_direct(&mut rig);
    for sequence in 0..12 {
        rig.append_batch(P, &batch_of(&vec![7; 50_000], 5, Some((77, sequence))));
        rig.settle();
    }
    let end = rig.view(P).log_end;
    (0..12).for_each(|i| rig.append_durably(&value(i)));
    rig.call(|store, _, _| store.set_high_watermark(P, Offset(end.0 + 12)));
    rig.call(|store, now, out| store.set_log_start(now, 43, P, Offset(end.0 + 6), out));
    assert_eq!(rig.done(43), Ok(()));
    rig.settle();
    let mut rig = rig.restart(Crash::Power);
    rig.events.clear();
    rig.append_batch(P, &batch_of(b"next", 5, Some((77, 12))));
    assert!(rig.appended().is_ok(), "the sequence goes on");
}

#[test]
fn damage_of_an_extent_is_named_and_the_rest_is_served() {
    let mut rig = Rig::new_direct();
    let count = until_direct(&mut rig);
    (0..6).for_each(|i| rig.append_durably(&vec![i; 20_000]));
    let last = rig
        .store
        .log(rig.store.find_no(P).expect("known"))
        .expect("known")
        .active();
    let (base, end) = (last.base, last.end());
    let rots = |disk: &mut SimDisk| {
        let path = format!("logs/{}/{:020}.log", P.dir_name(), base.0);
        assert!(disk.flip_bit(&path, end.0 - 30_000, 3), "{path}");
    };
    let mut rig = rig.try_restart(Crash::Power, rots).expect("recovery");
    let (values, damaged) = rig.survey(P);
    assert_eq!(damaged, [count as u64 + 4]);
    assert_eq!(values.len(), count + 5);
}

#[test]
fn a_fenced_shard_stops_though_batches_were_on_their_way() {
    let mut rig = Rig::new_direct();
    until_direct(&mut rig);
    rig.append(&value(5));
    assert!(!rig.store.write_path.is_idle(), "it waits to be issued");
    rig.call(|store, _, out| store.fence_shard(FenceReason::JournalFailed, out));
    rig.store.begin_stop();
    while rig.turn() {}
    assert!(rig.store.is_stopped());
    assert_eq!(rig.store.write_path.held_bytes(), 0);
}

#[test]
fn memory_of_replayed_extents_can_be_let_go() {
    let mut rig = Rig::new_direct();
    let count = until_direct(&mut rig);
    rig.checkpoint();
    (0..4).for_each(|_| rig.append_durably(&[7; 50_000]));
    let cfg = StoreConfig {
        memory_bytes: 100_000,
        ..rig.cfg.clone()
    };
    let disk = rig.disk.crash(Crash::Power, 2);
    let mut rig = Rig::with(disk, 2, cfg, settings()).expect("recovery");
    assert_eq!(
        rig.store.stats().written_back_bytes,
        0,
        "all of it is in the segment"
    );
    let held = rig.store.write_back.memory();
    assert!(held <= 100_000, "{held} bytes stay in memory");
    assert_eq!(rig.read_all().len(), count + 4);
}

/// A store that gathers batches of 10,000 bytes for `P` and `Q`, each of which has 30 records. The first of a turn takes the journal.
fn gathering() -> Rig {
    let cfg = StoreConfig {
        extent_bytes: 16 << 10,
        ..direct_config()
    };
    let settings = LogSettings::default();
    let mut rig = Rig::with(SimDisk::new(1, SimConfig::default()), 1, cfg, settings).expect("recovery");
    (0..5).for_each(|_| {
        append_six_each(&mut rig);
        rig.settle();
    });
    rig
}

fn append_six_each(rig: &mut Rig) {
    for partition in [P, Q].repeat(6) {
        rig.append_to(partition, &[9; 10_000]);
    }
}

#[test]
fn the_batches_of_a_turn_share_one_write_per_partition() {
    let mut rig = gathering();
    let before = (rig.store.stats().extents, rig.store.write_path.extents_written());
    append_six_each(&mut rig);
    rig.settle();
    let after = (rig.store.stats().extents, rig.store.write_path.extents_written());
    assert_eq!((after.0 - before.0, after.1 - before.1), (10, 2));
    let mut rig = rig.restart(Crash::Power);
    assert_eq!((rig.survey(P).0.len(), rig.survey(Q).0.len()), (36, 36));
}

#[test]
fn a_run_that_finds_no_space_takes_the_journal() {
    let mut rig = gathering();
    let fails = Fault::new(FaultKind::Error(DiskError::NoSpace), When::Nth(0)).kind(OpKind::Write);
    rig.disk.add_fault(fails.class(FileClass::Segment));
    append_six_each(&mut rig);
    while rig.turn() {}
    let fenced = [P, Q].map(|partition| rig.view(partition).fenced);
    assert_eq!(fenced, [None, None]);
    assert!(rig.store.fenced.is_none() && rig.store.write_path.is_idle());
    let mut rig = rig.restart(Crash::Power);
    assert_eq!((rig.survey(P).0.len(), rig.survey(Q).0.len()), (36, 36));
}

#[test]
fn a_run_whose_write_fails_is_never_acknowledged() {
    let mut rig = gathering();
    let fails = Fault::new(EIO, When::Nth(0)).kind(OpKind::Write);
    rig.disk.add_fault(fails.class(FileClass::Segment));
    append_six_each(&mut rig);
    while rig.turn() {}
    assert_eq!(rig.store.fenced(), Some(FenceReason::SyncFailed));
    let durable = rig.view(P).durable_end.0 as usize;
    assert!(durable <= 31 && rig.store.is_drained());
    assert!((durable..=31).contains(&rig.restart(Crash::Power).read_all().len()));
}
