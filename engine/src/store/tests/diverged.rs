//! Batches that are saved before a truncation.

use super::*;
use crate::canary::Canary;
use crate::io::fault::{Fault, FaultKind, OpKind, When};

fn path() -> String {
    format!("logs/{P}/{:020}.{:020}.7.diverged", 3, 5)
}

/// Saves the records from offset 3 on, and returns their batches.
fn save(rig: &mut Rig) -> Result<Vec<u8>, CommandError> {
    let read = rig.read(P, Offset(3)).unwrap();
    rig.call(|store, _, out| store.save_diverged(70, P, LeaderEpoch(7), &read, out));
    rig.done(70).map(|()| joined(&read.batches))
}

/// Whether the file of offsets 3 and 4 exists once the log starts at 3, at 4 and at 5.
fn kept_as_the_log_start_rises(restarts: bool) -> [bool; 3] {
    let mut rig = Rig::with_five_records();
    let saved = save(&mut rig).unwrap();
    if restarts {
        rig = rig.restart(Crash::Power);
        rig.store.check_files();
    }
    [3, 4, 5].map(|start| {
        rig.store.set_high_watermark(P, Offset(5));
        rig.call(|store, now, out| store.set_log_start(now, 71, P, Offset(start), out));
        rig.done(71).unwrap();
        rig.pass(100);
        let left = rig.disk.peek(&path());
        assert!(left.iter().all(|bytes| *bytes == saved));
        left.is_some()
    })
}

#[test]
fn saved_batches_survive_a_power_cut_and_expire_with_the_log_start() {
    for restarts in [false, true] {
        assert_eq!(kept_as_the_log_start_rises(restarts), [true, true, false]);
    }
}

#[test]
fn the_canary_that_expires_saved_batches_early_is_caught() {
    Canary::set(Some(Canary::DivergedExpiresEarly));
    assert_eq!(kept_as_the_log_start_rises(false), [true, false, false]);
}

#[test]
fn saved_batches_are_deleted_with_their_partition() {
    let mut rig = Rig::with_five_records();
    save(&mut rig).unwrap();
    rig.call(|store, now, out| store.drop_partition(now, 71, P, out));
    rig.pass(3_000);
    let names = rig.disk.names("logs").unwrap();
    assert!(
        !names.iter().any(|it| it.name.starts_with(&P.dir_name())),
        "{names:?}"
    );
}

#[test]
fn a_save_is_retried_after_a_full_disk_but_not_after_a_failed_sync() {
    for (kind, error, is_fenced) in [
        (OpKind::Write, DiskError::NoSpace, false),
        (OpKind::Write, DiskError::Io(libc::EIO), true),
        (OpKind::SyncDir, DiskError::Io(libc::EIO), true),
    ] {
        let mut rig = Rig::with_five_records();
        let fault = Fault::new(FaultKind::Error(error), When::From(0));
        rig.disk.add_fault(fault.kind(kind).path(&P.dir_name()));
        assert_eq!(save(&mut rig), Err(CommandError::Disk(error)));
        rig.disk.clear_faults();
        assert_eq!(
            save(&mut rig).err(),
            is_fenced.then_some(CommandError::Fenced(FenceReason::SyncFailed))
        );
    }
}

#[test]
fn first_writes_without_a_directory_are_saved_without_a_disk_error() {
    let mut rig = Rig::new();
    rig.store.set_ample_space(true);
    (0..5).for_each(|_| rig.append(b"first"));
    while rig.view(P).durable_end < Offset(5) {
        rig.turn();
    }
    let mut rig = rig.restart(Crash::Kill);
    assert_eq!(save(&mut rig), Err(CommandError::Busy));
    rig.settle();
    assert_eq!(Some(save(&mut rig).unwrap()), rig.disk.peek(&path()));
}
