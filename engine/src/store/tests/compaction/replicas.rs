//! Copies and repairs between logs that are cleaned differently.

use super::*;
use crate::io::sim::{Fault, FaultKind, OpKind, When};
use crate::partition::damage::Cause;
use crate::store::compaction::MustResync;

impl Rig {
    /// Copies up to `most` batches as a follower does.
    pub(super) fn copy_from(&mut self, leader: &mut Rig, most: usize) -> Result<(), MustResync> {
        let (end, epoch, source) = (
            self.view(P).log_end,
            leader.view(P).epoch,
            leader.store.horizon(P),
        );
        self.store.check_source(P, epoch, source)?;
        self.call(|store, now, _| store.inherit_horizon(now, P, epoch, source).expect("open"));
        for (header, bytes) in leader
            .batches_from(P, end)
            .expect("readable")
            .into_iter()
            .take(most)
        {
            let rest = batch::clip(&header, end, header.next_offset()).filter(|_| header.base_offset < end);
            let batch = BufSlice::copy_of(&rest.unwrap_or(bytes));
            self.call(|store, now, out| store.copy(now, 9, P, batch, true, out));
            self.appended().expect("it continues the log");
        }
        self.store.set_high_watermark(P, leader.view(P).high_watermark);
        self.settle();
        Ok(())
    }

    /// Repairs from `lender` for a while; whether no damage is left.
    fn repair_from(&mut self, lender: &mut Rig) -> bool {
        self.repair_from_part(lender, true)
    }

    /// Without `lends_all`, the lender lacks the offsets that are given up here.
    fn repair_from_part(&mut self, lender: &mut Rig, lends_all: bool) -> bool {
        for _ in 0..200 {
            let Some(range) = self.store.repairable_range(P, 0, Offset(u64::MAX)) else {
                return true;
            };
            let batches = lender
                .batches_from(P, Offset(range.offsets.start))
                .expect("readable");
            let log = self.store.find(P).expect("known");
            let batches = batches
                .into_iter()
                .take_while(|(it, _)| log.given_up_at(it.base_offset).is_none() || lends_all);
            let piece: Vec<u8> = batches.take(3).flat_map(|(_, bytes)| bytes).collect();
            let copy = (&BufSlice::copy_of(&piece), lender.store.horizon(P));
            self.call(|store, now, out| store.restore_from(now, 70, P, copy, out));
            _ = self.done(70);
            (0..20).for_each(|_| _ = self.turn());
        }
        false
    }

    /// Restarts with `harm` applied to the `nth` segment file, and lets the store detect it.
    fn damaged_by(mut self, nth: usize, harm: impl FnOnce(&mut SimDisk, &str)) -> Rig {
        self.commit_all(P);
        (0..2).for_each(|_| self.checkpoint());
        let path = format!("logs/{}/{}.log", P.dir_name(), self.segment_names()[nth]);
        let mut rig = self
            .try_restart(Crash::Kill, |disk| harm(disk, &path))
            .expect("recovery");
        rig.store.scrub(P, rig.now().wall_ms);
        rig.run_cleaner(1_000);
        assert!(!rig.store.losses(P).is_empty());
        rig
    }
}

fn flip(disk: &mut SimDisk, path: &str) {
    assert!(disk.flip_bit(path, 30, 1));
}

/// A leader whose first record is deleted by a later tombstone, and a follower with all of it.
fn pair() -> (Rig, Rig) {
    let (mut leader, mut follower) = (new_rig(1), new_rig(2));
    leader.put("deleted", Some(b"1"));
    leader.churn(P, 40, 400);
    leader.put("deleted", None);
    leader.churn(P, 20, 400);
    leader.commit_all(P);
    follower
        .copy_from(&mut leader, usize::MAX)
        .expect("nothing is cleaned");
    (leader, follower)
}

fn purge(rig: &mut Rig) {
    rig.clean();
    rig.run_cleaner(RETENTION_MS + 1_000);
    assert!(!rig.keys().contains(&"deleted".to_owned()));
}

#[test]
fn a_follower_that_missed_a_purged_tombstone_starts_over() {
    let (mut leader, _) = pair();
    let mut follower = new_rig(3);
    follower.copy_from(&mut leader, 10).unwrap();
    leader.clean();
    follower.copy_from(&mut leader, 5).unwrap();
    leader.store.limit_purge(P, Some(follower.view(P).log_end));
    leader.run_cleaner(2 * RETENTION_MS);
    follower
        .copy_from(&mut leader, 5)
        .expect("the leader waits for it");
    leader.store.limit_purge(P, None);
    purge(&mut leader);
    assert_eq!(
        follower.copy_from(&mut leader, 5),
        Err(MustResync::MissedTombstones)
    );
    follower.call(|store, now, out| store.clear(now, 4, P, out));
    follower.done(4).unwrap();
    for most in [5, 5, usize::MAX] {
        follower.copy_from(&mut leader, most).unwrap();
    }
    assert!(follower.restart(Crash::Power).entries() == leader.entries());
}

#[test]
fn a_partial_copy_is_only_continued_from_the_same_leader_epoch() {
    let (mut leader, _) = pair();
    leader.clean();
    let mut follower = new_rig(3);
    follower.copy_from(&mut leader, 10).unwrap();
    let (mut store, _) = {
        let mut disk = follower.disk.crash(Crash::Power, 1);
        let now = now_of(&disk);
        Store::recover(
            &mut disk,
            StoreConfig {
                term: Term(2),
                ..config()
            },
            now,
        )
        .unwrap()
    };
    store.create(P, "topic", settings());
    let check = |epoch| store.check_source(P, LeaderEpoch(epoch), leader.store.horizon(P));
    assert_eq!((check(1), check(2)), (Ok(()), Err(MustResync::PartialCopy)));
}

#[test]
fn a_truncation_below_the_horizon_keeps_nothing() {
    let end_after_truncation = || {
        let (mut rig, _) = pair();
        rig.clean();
        rig.call(|store, now, out| store.truncate(now, 4, P, Offset(101), out));
        rig.done(4).unwrap();
        rig.view(P).log_end
    };
    assert_eq!(end_after_truncation(), Offset(0));
    Canary::set(Some(Canary::TruncatesBelowHorizon));
    assert_ne!(end_after_truncation(), Offset(0), "the canary is caught");
}

#[test]
fn damage_is_repaired_from_a_replica_that_is_cleaned_differently() {
    let harms: [fn(&mut SimDisk, &str); 3] = [flip, SimDisk::lose_file, |disk, path| disk.spoil(path, 0)];
    for (case, harm) in (0..6).flat_map(|case| harms.map(|harm| (case, harm))) {
        let (mut lender, mut rig) = pair();
        let wanted = latest(&rig.entries());
        if case % 3 != 0 {
            lender.clean();
        }
        if case % 3 != 1 {
            rig.clean();
        }
        let mut rig = rig.damaged_by(case / 3, harm);
        assert!(
            rig.repair_from(&mut lender),
            "case {case}: {:?}",
            rig.store.losses(P)
        );
        assert!(latest(&rig.entries()) == wanted);
        rig.clean();
        assert!(
            rig.entries() == wanted,
            "case {case}: what came in is cleaned too"
        );
        let mut rig = rig.restart(Crash::Power);
        assert!(rig.entries() == wanted && rig.store.losses(P).is_empty());
    }
}

#[test]
fn repair_does_not_bring_a_deleted_key_back() {
    let has_returned = |rig: &mut Rig| {
        rig.try_entries(P)
            .is_ok_and(|entries| latest(&entries).iter().any(|entry| entry.0 == 0))
    };
    // The copy holds the value whose tombstone was purged here.
    let brings_value = || {
        let (mut lender, mut rig) = pair();
        purge(&mut rig);
        let mut rig = rig.damaged_by(0, flip);
        rig.repair_from(&mut lender);
        has_returned(&mut rig)
    };
    // The copy lacks the tombstone of a value that is still here.
    let loses_tombstone = || {
        let (mut lender, rig) = pair();
        purge(&mut lender);
        let nth = rig
            .segment_names()
            .iter()
            .rposition(|name| name.base() <= Offset(201))
            .unwrap();
        let mut rig = rig.damaged_by(nth, SimDisk::lose_file);
        assert!(
            rig.repair_from(&mut lender),
            "the older segments are replaced too"
        );
        has_returned(&mut rig)
    };
    assert_eq!((brings_value(), loses_tombstone()), (false, false));
    Canary::set(Some(Canary::SpliceIgnoresHorizon));
    assert_eq!(
        (brings_value(), loses_tombstone()),
        (true, true),
        "the canary is caught"
    );
}

#[test]
fn a_failed_repair_does_not_let_the_next_one_bring_a_deleted_key_back() {
    let has_returned = |restarts: bool| {
        let (mut lender, mut rig) = (new_rig(1), new_rig(2));
        lender.put("deleted", Some(b"1"));
        lender.put("damaged", Some(&[7; 400]));
        lender.put("deleted", None);
        lender.churn(P, 20, 400);
        lender.commit_all(P);
        rig.copy_from(&mut lender, usize::MAX).unwrap();
        purge(&mut lender);
        let mut rig = rig.damaged_by(0, |disk, path| assert!(disk.flip_bit(path, 300, 1)));
        let full = Fault::new(FaultKind::Error(DiskError::NoSpace), When::From(0));
        rig.disk.add_fault(full.kind(OpKind::Write).path(".cleaning"));
        assert!(!rig.repair_from(&mut lender));
        assert!(rig.store.horizon(P).purged > Offset(2));
        (0..120).for_each(|_| rig.pass(50));
        rig.disk.clear_faults();
        if restarts {
            rig = rig.damaged_by(0, |_, _| {});
        }
        assert!(rig.repair_from(&mut lender));
        rig.keys().contains(&"deleted".to_owned())
    };
    assert!(!has_returned(false) && !has_returned(true));
    Canary::set(Some(Canary::FailedSpliceCountsAsClean));
    assert!(has_returned(true), "the canary is caught");
}

#[test]
fn no_pass_runs_beside_a_splice_whose_damage_has_gone() {
    let (mut lender, rig) = pair();
    lender.clean();
    let mut rig = rig.damaged_by(1, flip);
    let range = rig.store.repairable_range(P, 0, Offset(u64::MAX)).unwrap();
    let batch = lender
        .batches_from(P, Offset(range.offsets.start))
        .unwrap()
        .remove(0)
        .1;
    let copy = (&BufSlice::copy_of(&batch), lender.store.horizon(P));
    rig.call(|store, now, out| store.restore_from(now, 70, P, copy, out));
    rig.call(|store, now, out| store.set_log_start(now, 4, P, Offset(range.offsets.end), out));
    rig.store.set_compaction(P, Some(eager()));
    let no = rig.store.find_no(P).unwrap();
    assert!(rig.store.cleaner.is_splicing(no) && rig.store.losses(P).is_empty());
    while rig.store.cleaner.is_splicing(no) {
        assert_eq!(rig.store.cleaner_stats().read_bytes, 0);
        rig.pass(50);
    }
    rig.clean();
    let mut wanted = lender.entries();
    wanted.retain(|entry| entry.0 >= range.offsets.end);
    assert!(rig.entries() == wanted);
}

/// The policy has changed since the damaged replica purged a tombstone, and protects the records written after that.
#[test]
fn a_source_cleans_on_request_whatever_its_policy_and_no_further() {
    let keeps_later_records = |policy| {
        let (mut lender, mut rig) = pair();
        purge(&mut rig);
        let purged = rig.store.horizon(P).purged;
        let mut rig = rig.damaged_by(0, flip);
        let later = |rig: &mut Rig| rig.entries().iter().filter(|entry| entry.0 >= purged.0).count();
        let before = later(&mut lender);
        lender.store.set_compaction(P, policy);
        lender.store.request_cleaning(P, purged);
        lender.run_cleaner(2 * RETENTION_MS);
        assert!(rig.repair_from(&mut lender));
        assert!(
            rig.entries().iter().all(|entry| entry.0 != 0),
            "the key stays deleted"
        );
        later(&mut lender) == before && lender.store.horizon(P).clean == purged
    };
    let delayed = CompactionPolicy {
        min_lag_ms: 86_400_000,
        ..eager()
    };
    assert!(keeps_later_records(None) && keeps_later_records(Some(delayed)));
    Canary::set(Some(Canary::RequestCleansWholeSegments));
    assert!(!keeps_later_records(None), "the canary is caught");
}

#[test]
fn a_source_with_damage_after_the_purged_tombstones_is_repaired_first() {
    let (lender, mut rig) = pair();
    purge(&mut rig);
    let purged = rig.store.horizon(P).purged;
    let nth = lender
        .segment_names()
        .iter()
        .position(|name| name.base() >= purged)
        .unwrap();
    let (mut lender, mut rig) = (lender.damaged_by(nth, flip), rig.damaged_by(0, flip));
    lender.store.request_cleaning(P, purged);
    assert!(lender.repair_from(&mut rig));
    lender.run_cleaner(1_000);
    assert!(rig.repair_from(&mut lender));
    assert!(
        rig.entries().iter().all(|entry| entry.0 != 0),
        "the key stays deleted"
    );
}

/// Two equal logs that were never cleaned, and the offsets of their `nth` segment.
fn uncleaned_pair(nth: usize) -> (Rig, Rig, std::ops::Range<u64>) {
    let (leader, follower) = pair();
    let segment = &leader.store.find(P).expect("known").segments[nth];
    let offsets = segment.base.0..segment.next.0;
    (leader, follower, offsets)
}

fn assert_repaired_except(mut rig: Rig, source: &mut Rig, given_up: &std::ops::Range<u64>) {
    rig.commit_all(P);
    assert!(rig.repair_from(source));
    rig.run_cleaner(1_000);
    let (mut expected, start) = (source.entries(), rig.view(P).log_start.0);
    expected.retain(|(offset, ..)| *offset >= start && !given_up.contains(offset));
    for _ in 0..2 {
        assert_eq!(rig.damaged(), [(given_up.start, given_up.end, Cause::GivenUp)]);
        assert!(rig.entries() == expected);
        rig = rig.restart(Crash::Power);
    }
}

#[test]
fn a_range_is_repaired_after_its_end_was_given_up() {
    let harms: [fn(&mut SimDisk, &str); 3] = [
        |disk, path| disk.lose_file(path),
        |disk, path| disk.spoil(path, 0),
        |disk, path| (1..30).for_each(|i| assert!(disk.flip_bit(path, i * 500, 1))),
    ];
    for (kind, harm) in harms.into_iter().enumerate() {
        for (nth, trims, restarts) in (0..8).map(|bits| (bits & 1, bits & 2 != 0, bits & 4 != 0)) {
            println!("harm {kind} in segment {nth}, trims: {trims}, restarts: {restarts}");
            let (rig, mut source, segment) = uncleaned_pair(nth);
            let mut rig = rig.damaged_by(nth, harm);
            if trims {
                rig.call(|store, now, out| store.set_log_start(now, 4, P, Offset(segment.start + 7), out));
                assert_eq!(rig.done(4), Ok(()));
            }
            let end = rig.damaged()[0].1;
            let suffix = end - 10..end;
            rig.call(|store, now, out| store.give_up_part(now, 5, P, suffix.clone(), out));
            assert_eq!(
                rig.store.repairable_partitions(),
                [P],
                "also before that is durable"
            );
            assert_eq!(rig.done(5), Ok(()));
            if restarts {
                rig = rig.damaged_by(0, |_, _| ());
            }
            assert_eq!(rig.damaged()[0].1, suffix.start);
            assert_repaired_except(rig, &mut source, &suffix);
        }
    }
}

#[test]
fn a_lost_file_is_repaired_around_a_range_that_was_given_up() {
    for pos in [30, 9_000] {
        let (rig, mut source, _) = uncleaned_pair(1);
        let mut rig = rig.damaged_by(1, |disk, path| assert!(disk.flip_bit(path, pos, 1)));
        let (first, next, _) = rig.damaged()[0];
        rig.call(|store, now, out| store.give_up(now, 5, P, first..next, out));
        assert_eq!(rig.done(5), Ok(()));
        let rig = rig.damaged_by(1, SimDisk::lose_file);
        assert_repaired_except(rig, &mut source, &(first..next));
    }
}

/// Only an unclean election truncates that far, because the segment is committed.
#[test]
fn an_uncompacted_log_is_copied_again_after_a_truncation_into_a_rewritten_segment() {
    let (rig, mut source, segment) = uncleaned_pair(1);
    let mut rig = rig.damaged_by(1, SimDisk::lose_file);
    rig.call(|store, now, out| store.give_up_part(now, 5, P, segment.end - 1..segment.end, out));
    assert_eq!(rig.done(5), Ok(()));
    rig.commit_all(P);
    assert!(rig.repair_from(&mut source));
    rig.run_cleaner(1_000);
    assert_eq!(rig.store.horizon(P).removed, Offset(segment.end));
    rig.call(|store, now, out| store.truncate(now, 6, P, Offset(segment.start + 1), out));
    assert_eq!(rig.done(6), Ok(()));
    rig.copy_from(&mut source, usize::MAX).expect("it continues");
    let mut rig = rig.restart(Crash::Power);
    assert!(rig.damaged().is_empty() && rig.entries() == source.entries());
}

/// Also where the epoch table has dropped the epoch of the given-up offsets.
#[test]
fn a_range_is_repaired_after_its_beginning_or_its_middle_was_given_up() {
    for (skip, epochs) in [(0, 0), (10, 0), (0, 120), (10, 120)] {
        let (mut rig, mut source, segment) = uncleaned_pair(1);
        for epoch in 2..2 + epochs {
            for rig in [&mut rig, &mut source] {
                rig.call(|store, now, out| store.begin_epoch(now, 1, P, LeaderEpoch(epoch), out));
            }
            rig.put("key", Some(b"1"));
            rig.commit_all(P);
            source.copy_from(&mut rig, usize::MAX).expect("it continues");
        }
        let mut rig = rig.damaged_by(1, SimDisk::lose_file);
        let part = segment.start + skip..segment.start + skip + 10;
        rig.call(|store, now, out| store.give_up_part(now, 5, P, part.clone(), out));
        assert_eq!(rig.done(5), Ok(()));
        rig.commit_all(P);
        assert!(rig.repair_from_part(&mut source, false), "{skip}, {epochs}");
        assert_repaired_except(rig, &mut source, &part);
    }
}

#[test]
fn a_lookup_by_time_passes_over_unreadable_offsets_that_were_given_up() {
    let mut rig = pair().0.damaged_by(0, |disk, path| disk.spoil(path, 0));
    let (first, next, _) = rig.damaged()[0];
    rig.call(|store, now, out| store.give_up(now, 5, P, first..next, out));
    assert_eq!(rig.done(5), Ok(()));
    let found = crate::store::tests::reading::lookup(&mut rig, 0);
    assert_eq!(found.map(|it| it.map(|(offset, _)| offset.0)), Ok(Some(next)));
}
