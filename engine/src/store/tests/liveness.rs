//! Nothing waits for ever behind a truncation or on a full disk.

use std::assert_matches;

use super::*;
use crate::io::FileClass;
use crate::io::sim::{Fault, FaultKind, OpKind, When};

fn always(effect: FaultKind, kind: OpKind) -> Fault {
    Fault::new(effect, When::From(0)).kind(kind)
}

/// Write-back pauses during a truncation. If it did not resume, the checkpoint would never end, the journal would fill
/// up, and the appends of every partition would wait.
#[test]
fn a_checkpoint_goes_on_after_a_refused_truncation() {
    let mut rig = Rig::new();
    (0..3).for_each(|_| rig.append_durably(&[1; 30_000]));
    rig.checkpoint();
    let mut rig = rig.restart(Crash::Power);
    rig.append_durably(&[2; 10_000]);
    rig.disk
        .add_fault(always(FaultKind::Error(DiskError::Io(5)), OpKind::Read).class(FileClass::Segment));
    rig.call(|store, now, out| store.truncate(now, 40, P, Offset(1), out));
    rig.store.request_checkpoint();
    (0..2).for_each(|_| rig.call(|store, now, out| store.turn_end(now, out)));
    assert_matches!(rig.done(40), Err(CommandError::Unreadable(_)));
    rig.checkpoint();
}

/// The append waits for a rebuild of the producer table, and that for a directory listing, when the reason for it expires.
#[test]
fn an_append_goes_on_when_the_truncated_producer_expires() {
    let cfg = StoreConfig {
        producer_expiry_ms: 5_000,
        stall_ns: 0,
        ..config()
    };
    let unlimited = LogSettings {
        retention_ms: None,
        ..settings()
    };
    let mut rig = Rig::with(SimDisk::new(1, SimConfig::default()), 1, cfg, unlimited).unwrap();
    (0..12).for_each(|_| rig.append_durably(&[1; 30_000]));
    // More than the table caches, so that it needs a rebuild.
    (0..6).for_each(|sequence| rig.append_batch(P, &batch_of(b"truncated", 5, Some((1, sequence)))));
    rig.settle();
    rig.call(|store, now, out| store.truncate(now, 40, P, Offset(12), out));
    assert_eq!(rig.done(40), Ok(()));
    rig.checkpoint();
    let mut rig = rig.restart(Crash::Power);
    rig.append_durably(b"places the segment");
    rig.events.clear();
    rig.disk
        .add_fault(always(FaultKind::Stall(8_000_000_000), OpKind::List));
    rig.append_batch(P, &batch_of(b"waits", 5, Some((2, 0))));
    rig.pass(10_000);
    assert_eq!(rig.appended().map(|appended| appended.base), Ok(Offset(13)));
}

fn begin_epoch(rig: &mut Rig, partition: PartitionId, epoch: u32) -> Result<(), CommandError> {
    rig.events.clear();
    rig.call(|store, now, out| store.begin_epoch(now, 70, partition, LeaderEpoch(epoch), out));
    rig.done(70)
}

#[test]
fn commands_are_refused_when_a_snapshot_outgrows_a_full_disk() {
    let mut rig = Rig::new();
    rig.append_durably(b"kept");
    rig.checkpoint();
    rig.disk.set_capacity(Some(rig.disk.used()));
    let added = (100..20_000).map(|index| PartitionId { index, ..P });
    added.for_each(|id| rig.store.create(id, "topic", settings()));
    let refusal = (2..5_000).find_map(|epoch| begin_epoch(&mut rig, P, epoch).err());
    assert_eq!(refusal, Some(CommandError::NoSpace));
    rig.call(|store, now, out| store.set_log_start(now, 71, P, Offset(0), out));
    assert_eq!(rig.done(71), Err(CommandError::NoSpace));
    assert_eq!(rig.read_all(), [b"kept"]);

    // The rest of the journal is for deletions and restarts.
    rig.call(|store, now, out| store.drop_partition(now, 72, Q, out));
    assert_eq!(rig.done(72), Ok(()));
    let mut rig = rig.restart(Crash::Power);
    rig.disk.set_capacity(None);
    rig.pass(3_000);
    assert_eq!(begin_epoch(&mut rig, P, 9_000), Ok(()));
    assert_eq!(rig.read_all(), [b"kept"]);
}
