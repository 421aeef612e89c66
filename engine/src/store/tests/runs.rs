//! Runs of small batches, which one journal record commits.

use super::*;
use crate::canary::Canary;
use crate::io::FileClass;
use crate::io::sim::{Fault, FaultKind, OpKind, When};
use crate::journal::FileHeader;
use crate::limits::BLOCK;

/// The batches of [`fill`], and the first that is a part of its run.
const COUNT: usize = 100;
const FIRST: usize = 20;

fn record(i: usize) -> Vec<u8> {
    vec![i as u8; 900 + i]
}

fn records(count: usize) -> Vec<Vec<u8>> {
    (0..count).map(record).collect()
}

fn segment_path() -> String {
    format!("logs/{}/{:020}.log", P.dir_name(), 0)
}

/// No checkpoint has covered the batches. Each has a producer.
fn fill(seed: u64) -> Rig {
    let cfg = StoreConfig {
        checkpoint_bytes: 1 << 30,
        ..direct_config()
    };
    let mut rig = Rig::with(SimDisk::new(seed, SimConfig::default()), 1, cfg, settings()).expect("recovery");
    // The first of them has the file's name synced.
    for batches in [0..1, 1..FIRST - 10, FIRST - 10..COUNT] {
        batches.for_each(|i| rig.append_batch(P, &batch_of(&record(i), 5, Some((77, i as i32)))));
        rig.settle();
    }
    assert!(rig.store.stats().extents as usize >= COUNT - FIRST);
    rig
}

/// Where the batch with this offset begins.
fn position(offset: usize) -> u64 {
    (0..offset)
        .map(|i| batch_of(&record(i), 5, None).len() as u64)
        .sum()
}

#[test]
fn small_batches_are_written_once() {
    for crash in [Crash::Kill, Crash::Power] {
        let mut rig = fill(1);
        let before = (
            rig.store.commit_stats().bytes,
            rig.store.write_path.extents_written(),
        );
        (COUNT..250).for_each(|i| rig.append(&record(i)));
        rig.settle();
        let journaled = rig.store.commit_stats().bytes - before.0;
        assert!(journaled < (position(250) - position(COUNT)) / 5, "{journaled}");
        assert_eq!(rig.store.write_path.extents_written() - before.1, 1);
        assert_eq!(rig.restart(crash).read_all(), records(250));
    }
}

#[test]
fn damage_takes_only_the_batches_that_it_hits() {
    // A record, the length of a batch, and its leader epoch.
    for at in [500, 10, 13] {
        let rots = |disk: &mut SimDisk| assert!(disk.flip_bit(&segment_path(), position(50) + at, 3));
        let mut rig = fill(1).try_restart(Crash::Power, rots).expect("recovery");
        let (values, damaged) = rig.survey(P);
        assert_eq!((values.len(), damaged), (COUNT - 1, vec![50]));
    }
}

#[test]
fn a_lost_run_is_one_range_and_its_producer_is_still_known() {
    let rots = |disk: &mut SimDisk| {
        for offset in 30..COUNT {
            disk.flip_bit(&segment_path(), position(offset) + 100, 3);
        }
    };
    let mut rig = fill(1).try_restart(Crash::Power, rots).expect("recovery");
    assert_eq!(rig.store.find(P).expect("known").damage.len(), 1);
    let (_, damaged) = rig.survey(P);
    let last = damaged.last().copied().expect("damage");
    assert!(damaged[0] == 30 && last >= COUNT as u64 - 5);
    rig.events.clear();
    rig.append_batch(P, &batch_of(&record(COUNT - 5), 5, Some((77, COUNT as i32 - 5))));
    assert!(rig.appended().is_ok_and(|it| it.duplicate));
}

/// The run's record has no copy of the block, and the new batches are written over it.
fn survivors_of_a_torn_cut() -> usize {
    let mut rig = fill(1);
    rig.call(|store, now, out| store.truncate(now, 40, P, Offset(60), out));
    assert_eq!(rig.done(40), Ok(()));
    let block = position(60) / BLOCK as u64 * BLOCK as u64;
    assert!(block + 1000 < position(60));
    let tears = |disk: &mut SimDisk| assert!(disk.flip_bit(&segment_path(), block + 500, 3));
    let mut rig = rig.try_restart(Crash::Power, tears).expect("recovery");
    let (values, _) = rig.survey(P);
    assert!(
        values
            .iter()
            .all(|(offset, value)| *value == record(*offset as usize))
    );
    values.len()
}

#[test]
fn a_truncation_inside_a_run_keeps_its_first_batches_and_the_canary_does_not() {
    assert_eq!(survivors_of_a_torn_cut(), 60);
    Canary::set(Some(Canary::TruncationTearsRun));
    assert!(survivors_of_a_torn_cut() < 60);
}

#[test]
fn a_power_cut_at_any_moment_after_such_a_truncation_loses_nothing() {
    for turns in 0..30 {
        let mut rig = fill(turns);
        rig.call(|store, now, out| store.truncate(now, 40, P, Offset(60), out));
        assert_eq!(rig.done(40), Ok(()));
        rig.call(|store, now, out| store.begin_epoch(now, 41, P, LeaderEpoch(1), out));
        (60..COUNT).for_each(|i| rig.append(&record(i + 1)));
        (0..turns).for_each(|_| _ = rig.turn());
        let durable = rig.view(P).durable_end.0 as usize;
        let found = rig.restart(Crash::Power).restart(Crash::Power).read_all();
        let expected: Vec<_> = (0..60).chain(61..=COUNT).map(record).collect();
        assert!(
            found.len() >= durable && expected.starts_with(&found),
            "after {turns} turns"
        );
    }
}

#[test]
fn a_snapshot_may_hold_the_first_batches_of_a_run() {
    let mut rig = fill(1);
    let hangs = Fault::new(FaultKind::Stall(20_000_000), When::Nth(0)).kind(OpKind::Write);
    rig.disk.add_fault(hangs.class(FileClass::Segment));
    (COUNT..120).for_each(|i| rig.append(&record(i)));
    rig.call(|store, now, out| store.turn_end(now, out));
    (120..150).for_each(|i| rig.append(&record(i)));
    rig.store.request_checkpoint();
    (0..2).for_each(|_| rig.call(|store, now, out| store.turn_end(now, out)));
    let before = rig.store.write_path.extents_written();
    (150..200).for_each(|i| rig.append(&record(i)));
    (0..3).for_each(|_| rig.pass(50));
    assert_eq!(
        (
            rig.store.checkpoint.completed(),
            rig.store.write_path.extents_written() - before
        ),
        (1, 2)
    );
    assert_eq!(rig.restart(Crash::Power).read_all(), records(200));
}

/// How many of the journal's files have a version that earlier releases refuse.
fn files_for_runs(rig: &Rig) -> usize {
    let header = |number| {
        FileHeader::decode(
            &rig.disk
                .peek(&format!("{}/{number:03}", crate::recovery::journal_dir(1, 0)))?,
        )
        .ok()
    };
    (0..rig.cfg.journal_files)
        .filter_map(header)
        .filter(|it| it.takes_runs)
        .count()
}

#[test]
fn only_a_run_raises_the_version_of_the_journal_and_with_the_canary_it_does_not() {
    let mut light = Rig::new();
    (0..50).for_each(|i| light.append_durably(&value(i)));
    assert_eq!(files_for_runs(&light), 0);
    let mut rig = fill(1).restart(Crash::Power);
    (0..3).for_each(|_| rig.append_durably(&[7; 30_000]));
    assert_eq!(files_for_runs(&rig), 1, "a restart needs no further file");
    Canary::set(Some(Canary::RunInOldJournalFile));
    assert_eq!(files_for_runs(&fill(1)), 0);
}
