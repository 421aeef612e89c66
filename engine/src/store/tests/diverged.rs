//! Batches that are saved before a truncation.

use super::*;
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

#[test]
fn saved_batches_survive_a_power_cut_and_expire_with_the_log_start() {
    for restarts in [false, true] {
        let mut rig = Rig::with_five_records();
        let saved = save(&mut rig).unwrap();
        if restarts {
            rig = rig.restart(Crash::Power);
            rig.store.check_files();
        }
        for (start, left) in [(4, Some(saved)), (5, None)] {
            rig.store.set_high_watermark(P, Offset(5));
            rig.call(|store, now, out| store.set_log_start(now, 71, P, Offset(start), out));
            rig.done(71).unwrap();
            rig.pass(100);
            assert_eq!(rig.disk.peek(&path()), left);
        }
    }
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
