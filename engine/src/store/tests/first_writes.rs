//! The first batches of a partition, which are accepted before it has files.

use super::*;
use crate::canary::Canary;
use crate::io::fault::{Fault, FaultKind, OpKind, When};

#[test]
fn a_first_write_is_durable_before_its_directory_exists() {
    let mut rig = Rig::new();
    rig.store.set_ample_space(true);
    rig.append(b"first");
    while rig.view(P).durable_end == Offset(0) {
        assert_eq!(rig.disk.names("logs").unwrap(), []);
        rig.turn();
    }
    assert_eq!(rig.restart(Crash::Power).read_all(), [b"first"]);
}

/// The disk is full although its owner says otherwise. A deletion frees it. Returns whether checkpoints went on meanwhile.
fn checkpoints_on_a_full_disk() -> bool {
    let cfg = StoreConfig {
        dirty_bytes: 32 << 20,
        ..config()
    };
    let settings = LogSettings {
        retention_ms: None,
        ..LogSettings::default()
    };
    let mut rig = Rig::with(SimDisk::new(1, SimConfig::default()), 1, cfg, settings).unwrap();
    for _ in 0..80 {
        rig.append_to(Q, &[1; 50_000]);
        rig.settle();
    }
    rig.checkpoint();
    rig.checkpoint();
    let full = rig.disk.used();
    rig.disk.set_capacity(Some(full));
    rig.store.set_ample_space(true);
    (0..60).for_each(|_| rig.append(&[2; 50_000]));
    rig.pass(1_000);
    let acknowledged = rig.view(P).durable_end.0 as usize;
    assert!(acknowledged > 0 && rig.store.is_disk_full());
    let went_on = completes_checkpoint(&mut rig);
    rig.call(|store, now, out| store.drop_partition(now, 3, Q, out));
    rig.pass(60_000);
    assert!(!rig.store.is_disk_full());
    rig.disk.set_capacity(None);
    assert_eq!(rig.restart(Crash::Power).read_all().len(), acknowledged);
    went_on
}

#[test]
fn a_full_disk_strands_no_first_write() {
    assert!(checkpoints_on_a_full_disk());
    Canary::set(Some(Canary::FirstWritesOutgrowSnapshot));
    assert!(!checkpoints_on_a_full_disk());
    Canary::set(None);
}

fn completes_checkpoint(rig: &mut Rig) -> bool {
    let before = rig.store.checkpoint.begun();
    rig.store.request_checkpoint();
    rig.pass(1_000);
    rig.store.checkpoint.completed() > before
}

const DENIED: DiskError = DiskError::Denied(libc::EACCES);

fn refusal(operation: OpKind, error: DiskError) -> Fault {
    Fault::new(FaultKind::Error(error), When::From(0))
        .kind(operation)
        .path(&P.dir_name())
}

/// Whether checkpoints, which free the journal, go on while the files of a first write meet this fault.
fn checkpoints_despite(fault: Fault) -> bool {
    let mut rig = Rig::new();
    rig.store.set_ample_space(true);
    rig.disk.add_fault(fault);
    rig.append_durably(&[1; 5_000]);
    let went_on = (0..3).all(|_| completes_checkpoint(&mut rig));
    assert_eq!(rig.read_all(), [[1; 5_000]]);
    let mut rig = rig.try_restart(Crash::Power, SimDisk::clear_faults).unwrap();
    rig.append_durably(&[2; 5_000]);
    rig.checkpoint();
    assert_eq!(rig.restart(Crash::Power).read_all(), [[1; 5_000], [2; 5_000]]);
    went_on
}

#[test]
fn no_error_of_a_first_write_pins_the_journal() {
    for operation in [
        OpKind::MakeDir,
        OpKind::Open,
        OpKind::Resize,
        OpKind::Allocate,
        OpKind::Write,
    ] {
        for error in [
            DENIED,
            DiskError::NoSpace,
            DiskError::TooManyFiles,
            DiskError::Io(libc::EIO),
            DiskError::NotFound,
        ] {
            assert!(
                checkpoints_despite(refusal(operation, error)),
                "{operation:?}: {error}"
            );
        }
    }
    Canary::set(Some(Canary::CarriesOnlyOnFullDisk));
    assert!(!checkpoints_despite(refusal(OpKind::MakeDir, DENIED)));
    Canary::set(None);
}

#[test]
fn replayed_bytes_without_a_file_hold_up_neither_other_partitions_nor_a_stop() {
    let settings = LogSettings {
        retention_ms: None,
        ..settings()
    };
    let mut rig = Rig::with(SimDisk::new(1, SimConfig::default()), 1, config(), settings).unwrap();
    (0..10).for_each(|_| rig.append_durably(&[1; 50_000]));
    rig.cfg.dirty_bytes = 256 << 10;
    let deny = |disk: &mut SimDisk| disk.add_fault(refusal(OpKind::Open, DENIED));
    let mut rig = rig.try_restart(Crash::Kill, deny).unwrap();
    // More than the journal holds.
    for _ in 0..200 {
        rig.append_to(Q, &[2; 50_000]);
        rig.pass(50);
    }
    assert_eq!(rig.view(Q).durable_end, Offset(200));
    rig.store.begin_stop();
    rig.pass(1_000);
    assert!(rig.store.is_stopped());
    let mut rig = rig.try_restart(Crash::Power, SimDisk::clear_faults).unwrap();
    assert_eq!(rig.read_all().len(), 10);
}

#[test]
fn a_closed_file_that_cannot_be_opened_for_its_seal_does_not_pin_the_journal() {
    let mut rig = Rig::new();
    rig.append_durably(b"idle");
    rig.pass(70_000);
    rig.disk.add_fault(refusal(OpKind::Open, DENIED));
    rig.call(|store, _, out| _ = store.begin_segment(P, out));
    assert!(completes_checkpoint(&mut rig));
    assert!(rig.store.find(P).unwrap().is_displaced);
    rig.disk.clear_faults();
    rig.pass(2_000);
    assert!(
        rig.store
            .find(P)
            .is_ok_and(|log| !log.is_displaced && !log.is_sealing())
    );
    assert_eq!(rig.restart(Crash::Power).read_all(), [b"idle"]);
}
