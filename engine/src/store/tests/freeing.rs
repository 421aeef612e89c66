//! Freeing a resource does not need that resource.

use super::*;
use crate::canary::Canary;
use crate::io::FileClass;
use crate::io::fault::{Fault, FaultKind, OpKind, When};

const RECORDS: u64 = 8;

/// Four segments in `P`, and one record in `Q`.
fn written() -> Rig {
    let settings = LogSettings {
        segment_bytes: 128 << 10,
        retention_ms: None,
        ..settings()
    };
    let mut rig = Rig::with(SimDisk::new(1, SimConfig::default()), 1, config(), settings).unwrap();
    rig.disk.require_space_for_renames();
    rig.append_to(Q, b"kept");
    (0..RECORDS).for_each(|_| rig.append_durably(&[1; 50_000]));
    rig.store.set_high_watermark(P, Offset(RECORDS));
    rig.checkpoint();
    rig
}

fn refuse_renames(disk: &mut SimDisk) {
    disk.set_capacity(Some(0));
}

fn refuse_snapshots(disk: &mut SimDisk) {
    let full = Fault::new(FaultKind::Error(DiskError::NoSpace), When::From(0));
    disk.add_fault(full.kind(OpKind::Write).class(FileClass::Checkpoint));
}

type Command = fn(&mut Store, Now, &mut Outbox);

const DROP: Command = |store, now, out| store.drop_partition(now, 3, P, out);
/// Each deletes three segments or more, and leaves so many records.
const DELETIONS: [(Command, u64); 3] = [
    (DROP, 0),
    (
        |store, now, out| store.set_log_start(now, 3, P, Offset(6), out),
        2,
    ),
    (|store, now, out| store.truncate(now, 3, P, Offset(1), out), 1),
];

fn frees_space(fill: fn(&mut SimDisk), delete: Command, ms: u64) -> bool {
    let mut rig = written();
    let before = rig.disk.used();
    fill(&mut rig.disk);
    rig.call(delete);
    rig.pass(ms);
    assert!(rig.store.logs.iter().flatten().all(|log| log.fenced.is_none()));
    rig.disk.used() + 300_000 <= before
}

#[test]
fn deletions_free_a_disk_that_is_too_full_for_renames_or_snapshots() {
    for (delete, _) in DELETIONS {
        for fill in [refuse_renames, refuse_snapshots] {
            assert!(frees_space(fill, delete, 3_000));
            Canary::set(Some(Canary::RemovalNeedsSpace));
            assert!(!frees_space(fill, delete, 3_000));
            Canary::set(None);
        }
        assert!(
            !frees_space(|_| (), delete, 500),
            "with space, files wait for their delay"
        );
    }
}

#[test]
fn a_crash_during_a_removal_in_place_deletes_all_or_nothing() {
    for (delete, left) in DELETIONS {
        for turns in (0..60).step_by(3) {
            let mut rig = written();
            refuse_renames(&mut rig.disk);
            rig.call(delete);
            (0..turns).for_each(|_| _ = rig.turn());
            let is_done = rig
                .events
                .iter()
                .any(|it| matches!(it, StoreEvent::Done { token: 3, .. }));
            let mut rig = rig.restart([Crash::Kill, Crash::Power][turns % 2]);
            let found = rig.read_all().len() as u64;
            assert!(
                found == left || (found == RECORDS && !is_done),
                "{turns}: {found}"
            );
            assert_eq!(rig.disk.names("logs").unwrap().len(), 1 + usize::from(found > 0));
            assert_eq!(rig.survey(Q).0.len(), 1);
        }
    }
}

#[test]
fn a_partition_that_is_created_again_waits_for_the_removal_of_its_directory() {
    let mut rig = written();
    let full = Fault::new(FaultKind::Error(DiskError::NoSpace), When::From(0));
    rig.disk.add_fault(full.kind(OpKind::Rename));
    rig.call(DROP);
    while !rig.store.removal.is_full() {
        rig.turn();
    }
    rig.store.create(P, "topic", settings());
    rig.append_durably(&[2; 50_000]);
    assert_eq!(rig.done(3), Ok(()));
    rig.checkpoint();
    let mut rig = rig.try_restart(Crash::Power, SimDisk::clear_faults).unwrap();
    assert!(rig.read_all() == [[2; 50_000]]);
}

#[test]
fn a_directory_that_may_not_be_renamed_does_not_prevent_a_start() {
    let denied = Fault::new(FaultKind::Error(DiskError::Denied(libc::EPERM)), When::From(0));
    let deny = |disk: &mut SimDisk| disk.add_fault(denied.clone().kind(OpKind::Rename).path("logs/"));
    let mut rig = written();
    deny(&mut rig.disk);
    rig.call(DROP);
    assert_eq!(rig.done(3), Ok(()));
    let mut rig = rig.try_restart(Crash::Kill, deny).unwrap();
    assert_eq!((rig.read_all().len(), rig.survey(Q).0.len()), (0, 1));
}

#[test]
fn files_that_are_kept_for_reads_give_way_to_appends() {
    let mut rig = written().restart(Crash::Kill);
    rig.read_all();
    rig.settle();
    rig.store.cfg.open_files = rig.store.ops.files.in_use();
    rig.append_to(Q, b"refused");
    assert_eq!(
        rig.appended(),
        Err(AppendError::of_allocation(DiskError::TooManyFiles))
    );
    rig.pass(500);
    rig.append_to(Q, b"taken");
    assert!(rig.appended().is_ok());
}
