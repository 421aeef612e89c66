//! Reads from the cache in idle memory.

use super::*;
use crate::io::sim::SimIdleMemory;

const COUNT: usize = 60;

/// Its tails keep nothing that is written.
fn cached(reclaims_one_in: u64) -> (Rig, Vec<Vec<u8>>) {
    let cfg = StoreConfig {
        memory_bytes: 0,
        ..config()
    };
    let mut rig = Rig::with(SimDisk::new(1, SimConfig::default()), 1, cfg, settings()).expect("recovery");
    rig.store
        .use_idle_memory(Box::new(SimIdleMemory::new(12 << 20, 1, reclaims_one_in)));
    let values: Vec<_> = (0..COUNT).map(value).collect();
    write(&mut rig, &values);
    (rig, values)
}

fn write(rig: &mut Rig, values: &[Vec<u8>]) {
    values.iter().for_each(|it| rig.append_durably(it));
    rig.checkpoint();
}

/// Reads everything, and returns how often that took the drive.
fn disk_reads(rig: &mut Rig, values: &[Vec<u8>]) -> u64 {
    let before = rig.store.stats().disk_reads;
    assert_eq!(rig.read_all(), values);
    rig.settle();
    rig.store.stats().disk_reads - before
}

#[test]
fn what_was_written_or_read_twice_is_served_without_the_drive_unless_that_is_bypassed() {
    let (mut rig, values) = cached(0);
    assert_eq!(disk_reads(&mut rig, &values), 0);
    assert!(rig.store.stats().cache_reads > 0);
    rig.store.bypass_cache(true);
    assert!(disk_reads(&mut rig, &values) > 0);

    let mut rig = rig.restart(Crash::Power);
    rig.store
        .use_idle_memory(Box::new(SimIdleMemory::new(12 << 20, 1, 0)));
    assert!(disk_reads(&mut rig, &values) > 0);
    disk_reads(&mut rig, &values);
    assert_eq!(disk_reads(&mut rig, &values), 0);
}

#[test]
fn a_reclaimed_page_costs_a_disk_read_and_is_no_damage() {
    let (mut rig, values) = cached(2);
    assert!((0..3).map(|_| disk_reads(&mut rig, &values)).sum::<u64>() > 0);
    assert_eq!(rig.store.stats().damage_found, 0);
}

/// The new batches have the old ones' offsets, epoch and lengths.
#[test]
fn truncated_records_are_never_served() {
    for end in [0, 7, COUNT - 9] {
        let (mut rig, mut values) = cached(0);
        rig.call(|store, now, out| store.truncate(now, 42, P, Offset(end as u64), out));
        assert_eq!(rig.done(42), Ok(()));
        values[end..]
            .iter_mut()
            .for_each(|it| it.iter_mut().for_each(|byte| *byte = !*byte));
        write(&mut rig, &values[end..]);
        assert_eq!(rig.read_all(), values);
    }
}
