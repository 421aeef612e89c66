//! The first batches of a partition, which are accepted before it has files.

use super::*;
use crate::canary::Mutant;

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

/// The disk is full although its owner says otherwise. Returns whether a deletion still frees it.
fn recovers_from_a_full_disk() -> bool {
    let cfg = StoreConfig {
        dirty_bytes: 16 << 20,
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
    rig.call(|store, now, out| store.drop_partition(now, 3, Q, out));
    rig.pass(60_000);
    let has_recovered = !rig.store.is_disk_full();
    rig.disk.set_capacity(None);
    assert_eq!(rig.restart(Crash::Power).read_all().len(), acknowledged);
    has_recovered
}

#[test]
fn a_full_disk_strands_no_first_write() {
    assert!(recovers_from_a_full_disk());
    Mutant::set(Some(Mutant::FirstWritesOutgrowSnapshot));
    assert!(!recovers_from_a_full_disk());
    Mutant::set(None);
}
