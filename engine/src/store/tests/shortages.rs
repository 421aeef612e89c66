//! A store reports a shortage, and detects its end by itself.

use super::*;
use crate::io::FileClass;
use crate::io::fault::{Fault, FaultKind, OpKind, When};

fn fail(rig: &mut Rig, operation: OpKind, error: DiskError) {
    let fault = Fault::new(FaultKind::Error(error), When::From(0));
    rig.disk.add_fault(fault.kind(operation));
}

/// Milliseconds until the shortage has ended, without any append.
fn ms_until_over(rig: &mut Rig) -> u64 {
    let began = rig.disk.now();
    let ends = (0..1_000).any(|_| {
        rig.pass(100);
        rig.store.shortage().is_none()
    });
    assert!(ends);
    (rig.disk.now() - began) / 1_000_000
}

#[test]
fn each_shortage_lasts_as_long_as_its_cause() {
    let read_only = DiskError::Denied(libc::EROFS);
    for (operation, error, expected) in [
        (OpKind::Allocate, DiskError::NoSpace, Shortage::Space),
        (OpKind::MakeDir, DiskError::NoSpace, Shortage::Space),
        (OpKind::Open, DiskError::NoSpace, Shortage::Space),
        (OpKind::Open, DiskError::TooManyFiles, Shortage::Descriptors),
        (OpKind::MakeDir, read_only, Shortage::Refused(read_only)),
    ] {
        let mut rig = Rig::new();
        fail(&mut rig, operation, error);
        rig.append(b"refused");
        assert_eq!(rig.appended(), Err(AppendError::of_allocation(error)));
        for _ in 0..100 {
            rig.pass(100);
            assert_eq!(rig.store.shortage(), Some(expected));
        }
        rig.disk.clear_faults();
        assert!(ms_until_over(&mut rig) <= 2_500 && !rig.store.is_disk_full());
        rig.append_durably(b"taken");
        assert_eq!(rig.read_all(), [b"taken"]);
    }
    assert!(Shortage::Refused(read_only).to_string().contains("read-only"));
}

#[test]
fn relapses_are_held_for_longer() {
    let mut rig = Rig::new();
    let holds = [0; 3].map(|_| {
        fail(&mut rig, OpKind::Allocate, DiskError::NoSpace);
        while rig.store.shortage().is_none() {
            rig.append_durably(&[1; 50_000]);
        }
        rig.disk.clear_faults();
        (ms_until_over(&mut rig) + 500) / 1_000
    });
    assert_eq!(holds, [2, 4, 8]);
}

#[test]
fn the_error_that_fenced_a_shard_is_named() {
    let mut rig = Rig::new();
    let fault = Fault::new(FaultKind::Error(DiskError::NoSpace), When::From(0));
    rig.disk.add_fault(fault.class(FileClass::Journal));
    rig.append(b"lost");
    (0..100).for_each(|_| _ = rig.turn());
    assert_eq!(rig.store.shortage(), Some(Shortage::JournalSpace));
}

#[test]
fn deleting_the_records_of_an_active_segment_makes_room() {
    let settings = LogSettings {
        segment_bytes: 1 << 30,
        retention_ms: None,
        ..settings()
    };
    let mut rig = Rig::with(SimDisk::new(1, SimConfig::default()), 1, config(), settings).unwrap();
    rig.disk.set_capacity(Some(rig.disk.used() + (2 << 20)));
    for _ in 0..50 {
        rig.append_durably(&[1; 50_000]);
    }
    rig.pass(5_000);
    assert!(rig.store.is_disk_full());
    let end = rig.view(P).log_end;
    rig.store.set_high_watermark(P, end);
    rig.call(|store, now, out| store.set_log_start(now, 3, P, end, out));
    assert_eq!(rig.done(3), Ok(()));
    ms_until_over(&mut rig);
    for _ in 0..10 {
        rig.append_durably(&[2; 50_000]);
    }
    assert_eq!(rig.read_all().len(), 10);
}

#[test]
fn a_deleted_partition_is_removed_once_there_are_descriptors() {
    let mut rig = Rig::new();
    rig.append_durably(b"deleted");
    fail(&mut rig, OpKind::List, DiskError::TooManyFiles);
    rig.call(|store, now, out| store.drop_partition(now, 3, P, out));
    rig.pass(3_000);
    assert_eq!(rig.disk.names("logs").unwrap().len(), 1);
    rig.disk.clear_faults();
    rig.pass(1_000);
    assert_eq!(rig.disk.names("logs").unwrap(), []);
}

/// A copy-on-write file system can refuse a write to allocated space.
#[test]
fn a_write_that_found_no_space_is_retried_after_a_pause_and_holds_back_appends() {
    let mut rig = Rig::new();
    let full = Fault::new(FaultKind::Error(DiskError::NoSpace), When::From(0));
    rig.disk
        .add_fault(full.kind(OpKind::Write).class(FileClass::Segment).at_most(100));
    let mut acknowledged = Vec::new();
    while rig.store.shortage().is_none() {
        acknowledged.push(vec![1; 10_000]);
        rig.append_durably(&[1; 10_000]);
        assert!(rig.appended().is_ok());
    }
    for _ in 0..30 {
        rig.pass(100);
        assert_eq!(rig.store.stats().write_backs, 0, "all 100 attempts are used up");
        assert_eq!(rig.store.shortage(), Some(Shortage::Space));
        rig.append(b"fits into the allocated space");
        assert_eq!(rig.appended(), Err(AppendError::NoSpace));
    }
    rig.disk.clear_faults();
    assert!(ms_until_over(&mut rig) <= 2_500 && rig.store.stats().write_backs > 0);
    assert_eq!(rig.restart(Crash::Power).read_all(), acknowledged);
}
