//! A journal that was filled with much memory is replayed with little.

use super::*;
use crate::canary::Canary;
use crate::io::rng::Rng;
use crate::io::sim::{Fault, FaultKind, OpKind, When};
use crate::io::{DiskError, FileClass};
use crate::recovery::open_set;

type Contents = [(Vec<(u64, Vec<u8>)>, Vec<u64>); 2];

/// Batches from 40 kB on become extents.
fn large_host(seed: u64) -> Rig {
    let cfg = StoreConfig {
        checkpoint_bytes: 1 << 30,
        write_back_bytes: 1 << 20,
        extent_bytes: 40_000,
        delete_delay_ms: 60_000,
        ..direct_config()
    };
    let mut disk = SimDisk::new(seed, SimConfig::default());
    let now = now_of(&disk);
    open_set(&mut disk, &cfg, 1, now).unwrap();
    Rig::with(disk, 1, cfg, settings()).unwrap()
}

fn small_config(is_resized: bool) -> StoreConfig {
    StoreConfig {
        memory_bytes: 64 << 10,
        dirty_bytes: 96 << 10,
        journal_files: 5,
        resize_journal: is_resized,
        ..config()
    }
}

/// Opens the journal set as a start on the small host does.
fn prepare(disk: &mut SimDisk, is_resized: bool) -> Result<StoreConfig, RecoverError> {
    let (cfg, now) = (small_config(is_resized), now_of(disk));
    let set = open_set(disk, &cfg, 1, now)?;
    Ok(StoreConfig {
        generation: set.generation,
        term: set.term,
        ..cfg
    })
}

/// Returns the memory of the replayed bytes.
fn recover(disk: &mut SimDisk, is_resized: bool) -> Result<u64, RecoverError> {
    let (cfg, now) = (prepare(disk, is_resized)?, now_of(disk));
    Ok(Store::recover(disk, cfg, now)?.0.gauges().memory_bytes)
}

fn small_host(mut disk: SimDisk, is_resized: bool) -> Rig {
    let cfg = prepare(&mut disk, is_resized).unwrap();
    Rig::with(disk, cfg.term.0, cfg, settings()).unwrap()
}

fn contents(rig: &mut Rig) -> Contents {
    [P, Q].map(|id| rig.survey(id))
}

fn random_step(rig: &mut Rig, rng: &mut Rng) {
    let id = *rng.pick(&[P, Q]);
    let view = rig.view(id);
    let offset = Offset(rng.between(view.log_start.0, view.log_end.0));
    match rng.between(0, 50) {
        0..=2 => rig.call(|store, now, out| store.truncate(now, 2, id, offset, out)),
        3 => {
            rig.store.set_high_watermark(id, offset);
            rig.call(|store, now, out| store.set_log_start(now, 2, id, offset, out));
        }
        4 => rig.call(|store, now, out| store.start_at(now, 2, id, view.log_end.plus(3), out)),
        _ => rig.append_to(id, &value(rng.between(0, 10_000) as usize)),
    }
    rig.settle();
    if rig.view(id).epoch == LeaderEpoch(0) {
        rig.call(|store, now, out| store.begin_epoch(now, 1, id, LeaderEpoch(1), out));
    }
}

#[test]
fn replay_stays_within_the_budget_and_keeps_every_record_through_crashes() {
    for seed in 0..16 {
        let (mut rig, mut rng, is_resized) = (large_host(seed), Rng::new(seed), seed % 2 == 0);
        (0..20).for_each(|_| random_step(&mut rig, &mut rng));
        if seed % 3 == 0 {
            rig.checkpoint();
        }
        (0..70).for_each(|_| random_step(&mut rig, &mut rng));
        let expected = contents(&mut rig);
        let mut disk = rig.disk.crash(*rng.pick(&[Crash::Kill, Crash::Power]), seed);
        let mut whole = disk.clone();
        let memory = recover(&mut whole, is_resized).unwrap();
        assert!(
            memory <= small_config(false).buffer_bytes() / 4 * 5,
            "seed {seed}: {memory}"
        );
        disk.stop_at(Some(rng.between(disk.boundaries(), whole.boundaries())));
        let _interrupted = recover(&mut disk, is_resized);
        let mut rig = small_host(disk.crash(Crash::Power, seed), is_resized);
        assert!(contents(&mut rig) == expected, "seed {seed}");
        assert!(contents(&mut rig.reopen(|_| ())) == expected, "seed {seed}");
    }
}

fn with_small_batches() -> Rig {
    let mut rig = large_host(1);
    (0..25).for_each(|i| rig.append_durably(&[i; 10_000]));
    rig
}

#[test]
fn truncated_batches_do_not_overwrite_the_extents_in_their_place() {
    for canary in [None, Some(Canary::ReplayWritesTruncatedBytes)] {
        let mut rig = with_small_batches();
        rig.call(|store, now, out| store.truncate(now, 2, P, Offset(1), out));
        rig.done(2).unwrap();
        (0..4).for_each(|i| rig.append_durably(&[i; 50_000]));
        let expected = contents(&mut rig);
        Canary::set(canary);
        let mut rig = small_host(rig.disk.crash(Crash::Power, 1), false);
        assert_eq!(contents(&mut rig) == expected, canary.is_none());
    }
}

#[test]
fn replayed_bytes_are_durable_before_their_journal_is_replaced() {
    for canary in [None, Some(Canary::ReplayWritesNotSynced)] {
        let mut rig = large_host(1);
        rig.append_durably(b"first");
        rig.checkpoint();
        (0..25).for_each(|i| rig.append_durably(&[i; 10_000]));
        let expected = contents(&mut rig);
        Canary::set(canary);
        let mut disk = rig.disk.crash(Crash::Power, 1);
        prepare(&mut disk, true).unwrap();
        let survives =
            |seed| contents(&mut small_host(disk.clone().crash(Crash::Power, seed), true)) == expected;
        assert_eq!((0..3).all(survives), canary.is_none());
    }
}

#[test]
fn only_a_replay_that_lacks_memory_writes_and_a_failed_write_loses_nothing() {
    let mut rig = with_small_batches();
    let expected = contents(&mut rig);
    let mut disk = rig.disk.crash(Crash::Kill, 1);
    let fault = Fault::new(FaultKind::Error(DiskError::NoSpace), When::From(0));
    disk.add_fault(fault.kind(OpKind::Write).class(FileClass::Segment));
    let (mut same_host, now) = (disk.clone(), now_of(&disk));
    Store::recover(
        &mut same_host,
        StoreConfig {
            term: Term(2),
            ..rig.cfg
        },
        now,
    )
    .unwrap();
    assert_eq!(same_host.fired(), disk.fired());
    assert!(recover(&mut disk, true).unwrap() > 250_000);
    assert_ne!(same_host.fired(), disk.fired());
    disk.clear_faults();
    assert!(contents(&mut small_host(disk.crash(Crash::Power, 2), true)) == expected);
}
