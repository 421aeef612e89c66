//! Retention and the cleaner go on as soon as a load ends. The tests count checks and loads.

use super::*;
use crate::io::DiskError;
use crate::io::sim::{Fault, FaultKind, OpKind, When};
use crate::partition::compaction::CompactionPolicy;

const CHECK_MS: u64 = 5_000;

/// Each segment has one old record.
fn filled(segments: u64) -> Rig {
    let cfg = StoreConfig {
        retention_check_ms: CHECK_MS,
        delete_delay_ms: 60_000,
        ..config()
    };
    let settings = LogSettings {
        segment_bytes: 100,
        retention_ms: None,
        ..settings()
    };
    let mut rig = Rig::with(SimDisk::new(1, SimConfig::default()), 1, cfg, settings).unwrap();
    (0..segments).for_each(|_| rig.append(b"old"));
    rig.settle();
    assert_eq!(rig.store.find(P).unwrap().segments.len() as u64, segments);
    rig.store.set_high_watermark(P, Offset(segments));
    rig
}

fn keeping(ms: u64) -> LogSettings {
    LogSettings {
        retention_ms: Some(ms),
        ..settings()
    }
}

/// Runs one check and all work that follows from it without another tick.
fn check(rig: &mut Rig) {
    let due = rig.store.retention.next_wake().unwrap();
    rig.disk.pass_time(due.max(rig.disk.now()));
    rig.call(|store, now, out| store.tick(now, out));
    while rig.turn() || rig.disk.in_flight() > 0 {}
}

fn known_ages(rig: &Rig) -> usize {
    let segments = rig.store.find(P).unwrap().segments.iter();
    segments.filter(|it| it.max_timestamp().is_some()).count()
}

#[test]
fn a_thousand_expired_segments_go_within_two_checks_after_a_restart_or_a_scrub() {
    let Rig {
        disk, cfg, settings, ..
    } = filled(1_000).reopen(|_| ());
    for is_scrubbed in [false, true] {
        let mut rig = Rig::with(
            disk.clone().crash(Crash::Kill, 3),
            3,
            cfg.clone(),
            settings.clone(),
        )
        .unwrap();
        rig.store.indexes.set_budget(1_000);
        if is_scrubbed {
            rig.store.scrub(P, START_MS);
            while !rig.store.scrub_view(P, START_MS).unwrap().done {
                rig.pass(100);
            }
            assert!(known_ages(&rig) >= 999);
        }
        rig.store.alter(P, keeping(1_000));
        let began = rig.now();
        check(&mut rig);
        assert!(rig.view(P).log_start >= Offset(999));
        check(&mut rig);
        assert_eq!(rig.store.stats().segments_removed, 1_000);
        assert!(rig.now().mono < began.after_ms(3 * CHECK_MS));
    }
}

#[test]
fn a_log_with_nothing_to_delete_loads_one_index() {
    let mut rig = filled(30).reopen(|_| ());
    rig.store.alter(P, keeping(1 << 40));
    (0..3).for_each(|_| check(&mut rig));
    assert_eq!((rig.view(P).log_start, known_ages(&rig)), (Offset(0), 1));
}

#[test]
fn a_failed_load_keeps_the_progress_and_is_retried_once_per_check() {
    let mut rig = filled(30).reopen(|_| ());
    let fault = Fault::new(FaultKind::Error(DiskError::TooManyFiles), When::From(0));
    rig.disk
        .add_fault(fault.kind(OpKind::Open).path(&format!("{:020}.", 20)));
    rig.store.alter(P, keeping(1_000));
    check(&mut rig);
    assert_eq!(rig.view(P).log_start, Offset(20));
    let before: u64 = rig.disk.fired().values().sum();
    check(&mut rig);
    assert_eq!(
        rig.disk.fired().values().sum::<u64>(),
        before + 2,
        "the index and the segment"
    );
    rig.disk.clear_faults();
    check(&mut rig);
    assert_eq!(rig.view(P).log_start, Offset(30));
}

#[test]
fn a_retention_that_is_raised_during_a_load_applies() {
    let mut rig = filled(30).reopen(|_| ());
    rig.store.alter(P, keeping(1_000));
    rig.disk.pass_time(rig.now().after_ms(CHECK_MS));
    rig.call(|store, now, out| store.tick(now, out));
    assert!(rig.store.prerequisites.has_work());
    rig.store.alter(P, keeping(1 << 40));
    rig.settle();
    assert_eq!(rig.view(P).log_start, Offset(0));
}

#[test]
fn the_active_segments_of_many_partitions_go_within_two_checks() {
    let ids: Vec<_> = (10..110).map(|index| PartitionId { index, ..P }).collect();
    let mut rig = filled(1);
    for &id in &ids {
        rig.store.create(id, "topic", keeping(1 << 40));
        rig.call(|store, now, out| store.begin_epoch(now, 1, id, LeaderEpoch(1), out));
        rig.append_to(id, b"old");
    }
    rig.settle();
    let mut rig = rig.reopen(|_| ());
    for &id in &ids {
        rig.store.create(id, "topic", keeping(500_000));
        rig.store.set_high_watermark(id, Offset(1));
    }
    (0..2).for_each(|_| check(&mut rig));
    assert!(ids.iter().all(|id| rig.view(*id).log_start == Offset(1)));
}

#[test]
fn the_cleaner_with_a_minimum_lag_begins_within_one_check() {
    let mut rig = filled(40).reopen(|_| ());
    let policy = CompactionPolicy {
        min_lag_ms: 500_000,
        ..CompactionPolicy::default()
    };
    rig.store.set_compaction(P, Some(policy));
    check(&mut rig);
    assert_eq!(
        rig.store.find(P).unwrap().compaction.progress.horizon().removed,
        Offset(39)
    );
}
