//! Repair of damaged ranges from another replica's bytes, and copies that are rejected.

use super::damage::{lose_frames, lose_frames_of};
use super::following::batches;
use super::scrub::flip;
use super::*;

impl Rig {
    /// Offers a copy, and retries while the store is busy.
    fn restore(&mut self, bytes: &[u8]) -> Result<(), CommandError> {
        for _ in 0..100 {
            let bytes = BufSlice::copy_of(bytes);
            self.call(|store, now, out| store.restore(now, 70, P, &bytes, out));
            match self.done(70) {
                Err(CommandError::Busy) => self.settle(),
                result => return result,
            }
        }
        Err(CommandError::Busy)
    }

    /// Restores everything that can be, from `log`, a batch per record; `at_once` batches in a piece.
    pub(super) fn restore_all(&mut self, log: &[Vec<u8>], at_once: usize) -> usize {
        let mut pieces = 0;
        while let Some(range) = self.store.repairable_range(P, 0, Offset(u64::MAX)) {
            let to = range.offsets.end.min(range.offsets.start + at_once as u64);
            let piece = log[range.offsets.start as usize..to as usize].concat();
            assert_eq!(self.restore(&piece), Ok(()), "{range:?}");
            pieces += 1;
        }
        pieces
    }
}

/// Forty records in several segments, most of them on disk only.
fn healthy() -> (Rig, Vec<Vec<u8>>, Vec<Vec<u8>>) {
    let mut rig = Rig::scrubbing();
    let values: Vec<_> = (0..40).map(value).collect();
    values.iter().for_each(|value| rig.append_durably(value));
    let log = batches(&mut rig, 0);
    (rig, log, values)
}

#[test]
fn rotten_ranges_are_restored_for_good() {
    let (mut rig, log, values) = healthy();
    let no = rig.store.find_no(P).expect("known");
    let last_of_first = rig.store.log(no).expect("known").segments[0].next.0 - 1;
    // Also the last bytes of a sealed segment, and neighbours.
    for hit in [&[0][..], &[last_of_first], &[3, 4, 20], &[38]] {
        rig = rig.reopen(|disk| hit.iter().for_each(|offset| flip(disk, *offset)));
        rig.scrub_round();
        assert!(!rig.damaged().is_empty());
        assert!(rig.restore_all(&log, 100) <= hit.len());
        assert_eq!(rig.damaged(), [], "{hit:?}");
        assert!(rig.read_all() == values, "{hit:?}");
        rig = rig.reopen(|_| ());
        rig.scrub_round();
        assert_eq!(rig.damaged(), [], "{hit:?}");
        assert!(rig.read_all() == values, "{hit:?}");
        assert!(batches(&mut rig, 0) == log);
    }
}

/// Without an index, the damage extends as far as no valid batch is found.
#[test]
fn a_long_range_comes_in_pieces() {
    let (rig, log, values) = healthy();
    let mut rig = rig.reopen(|disk| (8..14).for_each(|offset| flip(disk, offset)));
    rig.scrub_round();
    assert!(rig.restore_all(&log, 1) >= 6);
    assert!(rig.read_all() == values);
    assert!(rig.store.stats().restored_bytes > 0);
}

#[test]
fn what_a_start_found_lost_is_restored_in_memory_and_in_files() {
    for checkpoint in [false, true] {
        let mut rig = lose_frames(10, &[(4, "header"), (7, "body")]);
        let mut healthy = Rig::new();
        (0..10).for_each(|i| healthy.append_durably(&small(i)));
        let log = batches(&mut healthy, 0);
        if checkpoint {
            rig.checkpoint();
        }
        assert_eq!(rig.survey(P).1, [4, 7]);
        assert_eq!(rig.restore_all(&log, 1), 2);
        assert!(batches(&mut rig, 0) == log, "{checkpoint}");
        rig.checkpoint();
        for crash in [Crash::Kill, Crash::Power] {
            rig = rig.restart(crash);
            assert!(batches(&mut rig, 0) == log, "{checkpoint} {crash:?}");
        }
    }
}

/// The producer table was built without the restored batches. Recovery must accept a snapshot of it, and no retry may
/// be stored twice.
#[test]
fn producers_of_restored_batches_are_known_again() {
    let produced = |i: usize| batch_of(&small(i), 5, Some((77, i as i32)));
    let mut healthy = Rig::new();
    (0..9).for_each(|i| healthy.append_batch(P, &produced(i)));
    healthy.settle();
    let log = batches(&mut healthy, 0);
    // The only batch of the producer, one of few, one before a full cache, the last but one.
    for (count, lost) in [(2, 0), (4, 2), (9, 1), (9, 7)] {
        let mut rig = lose_frames_of((0..count).map(produced), &[(lost, "header")]);
        assert_eq!(rig.restore_all(&log, 1), 1);
        for crash in [Crash::Kill, Crash::Power] {
            rig.checkpoint();
            rig.checkpoint();
            rig = rig.restart(crash);
            assert!(batches(&mut rig, 0) == log[..count], "{count} {lost} {crash:?}");
            for i in count.saturating_sub(5)..count {
                rig.append_batch(P, &produced(i));
                let response = rig.appended().expect("a retry");
                assert!(
                    response.duplicate && response.base == Offset(i as u64),
                    "{count} {lost} {crash:?}: {response:?}"
                );
            }
        }
    }
}

/// A truncation starts a rebuild of the producer table, which skips the damaged batch before it. The producer's cached
/// batches either include that one, or are all truncated.
#[test]
fn a_producer_goes_on_after_a_damaged_batch_that_a_rebuild_skipped() {
    let produced = |i: u64| batch_of(&value(i as usize), 5, Some((77, i as i32)));
    for (end, is_cached) in [(38, true), (33, false)] {
        let mut rig = Rig::scrubbing();
        for i in 0..40 {
            rig.append_batch(P, &produced(i));
            rig.appended().expect("in sequence");
        }
        rig.settle();
        let log = batches(&mut rig, 0);
        let mut rig = rig.reopen(|disk| flip(disk, end - 1));
        rig.scrub_round();
        rig.call(|store, now, out| store.truncate(now, 9, P, Offset(end), out));
        assert_eq!(rig.done(9), Ok(()));
        rig.append_batch(P, &produced(end));
        assert_eq!(rig.appended().is_ok(), is_cached, "{end}");
        assert_eq!(rig.restore_all(&log, 100), 1);
        for (i, duplicate) in [(end - 1, true), (end, is_cached), (end + 1, false)] {
            rig.append_batch(P, &produced(i));
            let appended = rig.appended().expect("a retry or the next batch");
            assert_eq!((appended.base, appended.duplicate), (Offset(i), duplicate));
        }
    }
}

#[test]
fn bytes_that_are_not_what_stood_there_are_refused() {
    let (rig, log, _) = healthy();
    let mut rig = rig.reopen(|disk| flip(disk, 11));
    rig.scrub_round();
    let damaged = rig.damaged();
    assert_eq!(damaged.len(), 1);
    let mut rotten = log[11].clone();
    rotten[80] ^= 1;
    let mut other_epoch = log[11].clone();
    other_epoch[15] ^= 2;
    let mut elsewhere = log[12].clone();
    elsewhere[7] = 11;
    let given_up = batch::empty::given_up(Offset(11), Offset(12), LeaderEpoch(1));
    let too_much = log[11..13].concat();
    let cut_short = log[11][..log[11].len() - 1].to_vec();
    for bytes in [
        &rotten,
        &other_epoch,
        &elsewhere,
        &given_up,
        &too_much,
        &cut_short,
        &log[10],
    ] {
        assert_eq!(rig.restore(bytes), Err(CommandError::NoCopy));
    }
    assert_eq!(rig.damaged(), damaged);
    rig.call(|store, now, out| store.give_up(now, 71, P, 11..12, out));
    assert_eq!(rig.done(71), Ok(()));
    assert_eq!(
        rig.restore(&log[11]),
        Err(CommandError::NoCopy),
        "readers were led past it"
    );
    assert!(rig.store.repairable_partitions().is_empty());
}

#[test]
fn a_write_that_fails_fences_the_shard_and_leaves_the_damage() {
    use crate::io::sim::{Fault, FaultKind, OpKind, When};
    let (rig, log, values) = healthy();
    let mut rig = rig.reopen(|disk| flip(disk, 11));
    rig.scrub_round();
    let eio = Fault::new(FaultKind::Error(DiskError::Io(5)), When::Nth(0));
    let eio = eio.kind(OpKind::Write).class(crate::io::FileClass::Meta);
    rig.disk.add_fault(eio);
    assert_eq!(rig.restore(&log[11]), Err(CommandError::Disk(DiskError::Io(5))));
    assert_eq!(rig.store.fenced(), Some(FenceReason::SyncFailed));
    rig.disk.clear_faults();
    let mut rig = rig.restart(Crash::Power);
    rig.scrub_round();
    rig.restore_all(&log, 1);
    assert!(rig.read_all() == values);
}

/// Bases and ends of the segments, the active one included.
fn segments(rig: &Rig) -> Vec<(u64, u64)> {
    let no = rig.store.find_no(P).expect("known");
    let segments = rig.store.log(no).expect("known").segments.iter();
    segments.map(|s| (s.base.0, s.next.0)).collect()
}

fn file(base: u64, extension: &str) -> String {
    format!("logs/{}/{base:020}.{extension}", P.dir_name())
}

fn unlink(disk: &mut SimDisk, base: u64) {
    let path = file(base, "log");
    crate::io::Disk::run(disk, vec![DiskOp::Unlink { path }]).expect("the disk runs");
}

/// Makes reads of a segment's file fail.
fn bad_sector(disk: &mut SimDisk, base: u64) {
    use crate::io::sim::{Fault, FaultKind, OpKind, When};
    let eio = Fault::new(FaultKind::Error(DiskError::Io(5)), When::From(0));
    disk.add_fault(eio.kind(OpKind::Read).path(&file(base, "log")));
}

#[test]
fn missing_segment_files_are_rebuilt() {
    let (rig, _, _) = healthy();
    let all = segments(&rig);
    assert!(all.len() > 3, "{all:?}");
    // The oldest, one between, two neighbours, all but the last.
    for gone in [
        &[0][..],
        &[2],
        &[1, 2],
        &[0, 2],
        &(0..all.len() - 1).collect::<Vec<_>>()[..],
    ] {
        for at_once in [1, 3, 100] {
            let (rig, log, values) = healthy();
            let mut rig = rig.reopen(|disk| gone.iter().for_each(|at| unlink(disk, all[*at].0)));
            rig.scrub_round();
            assert!(!rig.damaged().is_empty(), "{gone:?}");
            rig.restore_all(&log, at_once);
            assert_eq!(rig.damaged(), [], "{gone:?} {at_once}");
            assert!(rig.read_all() == values, "{gone:?} {at_once}");
            rig = rig.reopen(|_| ());
            rig.scrub_round();
            assert_eq!(rig.damaged(), [], "{gone:?} {at_once}");
            assert!(batches(&mut rig, 0) == log, "{gone:?} {at_once}");
            let left = rig
                .disk
                .names(&format!("logs/{}", P.dir_name()))
                .expect("a directory");
            assert!(left.iter().all(|name| !name.name.contains("refill")), "{left:?}");
        }
    }
}

#[test]
fn the_beginning_of_a_missing_file_is_served_without_the_rest() {
    for restarts in [false, true] {
        let (rig, log, values) = healthy();
        let (base, next) = segments(&rig)[2];
        let mut rig = rig.reopen(|disk| unlink(disk, base));
        rig.scrub_round();
        assert!(!rig.store.has_partial_file(P));
        assert_eq!(
            rig.restore(&log[base as usize..next as usize - 1].concat()),
            Ok(())
        );
        rig.call(|store, now, out| store.finish_partial_file(now, 71, P, out));
        assert_eq!(rig.done(71), Ok(()));
        if restarts {
            rig = rig.restart(Crash::Power);
        }
        assert_eq!(rig.survey(P).1, [next - 1]);
        rig.restore_all(&log, 1);
        assert!(rig.reopen(|_| ()).read_all() == values);
    }
}

/// A file vanishes while the broker runs. The journal may still refer to its records, so it is rebuilt byte for byte.
#[test]
fn a_file_that_vanishes_under_a_running_store_comes_back_as_it_was() {
    for crash in [Crash::Kill, Crash::Power] {
        let (rig, log, values) = healthy();
        let mut rig = rig.reopen(|_| ());
        rig.scrub_round();
        let (base, next) = segments(&rig)[1];
        let was = rig.disk.peek(&file(base, "log")).expect("a file");
        unlink(&mut rig.disk, base);
        rig.scrub_round();
        assert_eq!(
            rig.damaged(),
            [(base, next, crate::partition::damage::Cause::Missing)]
        );
        let shorter = log[base as usize..next as usize - 1].concat();
        assert_eq!(rig.restore(&shorter), Ok(()));
        let (_, damaged) = rig.survey(P);
        assert_eq!(
            damaged.len() as u64,
            next - base,
            "served as a whole or not at all"
        );
        assert_eq!(rig.restore(&log[next as usize]), Err(CommandError::NoCopy));
        assert_eq!(rig.restore_all(&log, 100), 1);
        assert_eq!(rig.disk.peek(&file(base, "log")).expect("a file"), was);
        assert!(rig.read_all() == values);
        let mut rig = rig.restart(crash);
        assert!(batches(&mut rig, 0) == log, "{crash:?}");
    }
}

#[test]
fn a_segment_with_a_bad_sector_is_rebuilt() {
    let (rig, log, values) = healthy();
    let mut rig = rig.reopen(|disk| flip(disk, 1));
    let (base, next) = segments(&rig)[0];
    assert_eq!(base, 0);
    rig.scrub_round();
    bad_sector(&mut rig.disk, base);
    rig.scrub_round();
    assert!(
        rig.damaged()
            .iter()
            .any(|(.., cause)| *cause == crate::partition::damage::Cause::Unreadable)
    );
    let range = rig
        .store
        .repairable_range(P, 0, Offset(u64::MAX))
        .expect("a repairable range");
    assert_eq!((range.offsets, range.ask_yourself), (base..next, true));
    // A new file has sectors of its own.
    rig.restore(&log[0]).expect("taken");
    rig.disk.clear_faults();
    rig.restore_all(&log, 2);
    assert_eq!(rig.damaged(), []);
    assert!(rig.read_all() == values);
    let mut rig = rig.reopen(|_| ());
    assert!(batches(&mut rig, 0) == log);
}

/// If the truncation point is unreadable, an exact truncation leaves the log unchanged. `truncate_to_readable` removes
/// as little extra as possible, and nothing readable.
#[test]
fn a_truncation_goes_deeper_only_when_it_may() {
    let (rig, _, _) = healthy();
    assert_eq!(segments(&rig), [(0, 12), (12, 21), (21, 30), (30, 40)]);
    // Corrupt offsets, missing files, the unreadable file, the truncation offset, and the log end after
    // `truncate_to_readable`.
    let table = [
        (&[17][..], &[][..], None, 17, 17),
        (&[16, 17], &[], None, 17, 16),
        (&[0, 1], &[], None, 1, 0),
        (&[12, 13], &[], None, 13, 12),
        (&[], &[0], None, 0, 0),
        (&[], &[0], None, 5, 0),
        (&[], &[12], None, 12, 12),
        (&[], &[12], None, 20, 12),
        (&[], &[12, 21], None, 25, 12),
        (&[], &[0, 12, 21], None, 25, 0),
        (&[], &[30], None, 35, 30),
        (&[], &[], Some(12), 15, 12),
    ];
    for (rotten, gone, unread, cut, end) in table {
        for crash in [Crash::Kill, Crash::Power] {
            let case = format!("{rotten:?} rot, {gone:?} gone, {unread:?} unread, cut at {cut}, {crash:?}");
            let (rig, _, values) = healthy();
            let mut rig = rig.reopen(|disk| {
                rotten.iter().for_each(|offset| flip(disk, *offset));
                gone.iter().for_each(|base| unlink(disk, *base));
            });
            if let Some(base) = unread {
                bad_sector(&mut rig.disk, base);
            }
            // The first one finds out that a file is gone.
            for _ in 0..2 {
                rig.call(|store, now, out| store.truncate(now, 42, P, Offset(cut), out));
                match rig.done(42) {
                    Ok(()) => assert_eq!(end, cut, "{case}"),
                    Err(CommandError::Unreadable(_)) => assert_eq!(rig.view(P).log_end, Offset(40), "{case}"),
                    Err(error) => panic!("{case}: {error}"),
                }
            }
            if end < cut {
                rig.call(|store, now, out| store.truncate_to_readable(now, 43, P, Offset(cut), out));
                assert_eq!(rig.done(43), Ok(()), "{case}");
            }
            assert_eq!(rig.view(P).log_end, Offset(end), "{case}");
            rig.disk.clear_faults();
            let mut expect = values[..end as usize].to_vec();
            for life in 0..3 {
                rig.append_durably(&value(50 + life));
                expect.push(value(50 + life));
                assert!(rig.read_all() == expect, "{case}, life {life}");
                rig.scrub_round();
                assert_eq!(rig.damaged(), [], "{case}, life {life}");
                if life == 1 {
                    rig.checkpoint();
                }
                rig = rig.restart(crash);
            }
        }
    }
}

/// Data in memory and in the journal goes into a new file; another replica supplies the rest.
#[test]
fn the_file_of_the_open_segment_may_be_missing() {
    for crash in [Crash::Kill, Crash::Power] {
        for later in [0, 1, 5] {
            let (rig, _, _) = healthy();
            let mut rig = rig.reopen(|_| ());
            (0..later).for_each(|i| rig.append_durably(&small(i)));
            let log = batches(&mut rig, 0);
            let (base, _) = *segments(&rig).last().expect("one");
            let mut rig = rig
                .try_restart(crash, |disk| unlink(disk, base))
                .expect("recovery");
            rig.append_durably(&small(9));
            assert_eq!(rig.view(P).fenced, None);
            let (served, damaged) = rig.survey(P);
            assert_eq!(damaged, (base..40).collect::<Vec<_>>(), "{later} {crash:?}");
            assert_eq!(served.len(), base as usize + later + 1);
            rig.restore_all(&log, 2);
            assert_eq!(rig.damaged(), []);
            for _ in 0..2 {
                assert!(batches(&mut rig, 0)[..log.len()] == log, "{later} {crash:?}");
                rig = rig.reopen(|_| ());
                rig.scrub_round();
                assert_eq!(rig.damaged(), []);
            }
        }
    }
}

/// The missing file held extents, which write-back had skipped, along with the blocks that they share with other
/// batches.
#[test]
fn a_new_file_for_the_open_segment_has_all_that_is_in_memory() {
    let cfg = StoreConfig {
        extent_bytes: 0,
        burst_bytes: 0,
        ..Rig::scrubbing().cfg
    };
    for crash in [Crash::Kill, Crash::Power] {
        let disk = SimDisk::new(1, SimConfig::default());
        let mut rig = Rig::with(disk, 1, cfg.clone(), settings()).expect("recovery");
        (0..4).for_each(|i| rig.append_durably(&small(i)));
        let mut rig = rig.reopen(|_| ());
        (0..4).for_each(|i| {
            rig.append_durably(&small(i));
            rig.append_durably(&vec![i as u8; 30_000]);
        });
        let log = batches(&mut rig, 0);
        let mut rig = rig.try_restart(crash, |disk| unlink(disk, 0)).expect("recovery");
        rig.append_durably(&small(9));
        let (served, damaged) = rig.survey(P);
        assert_eq!(served.len() + damaged.len(), log.len() + 1);
        let mut rig = rig.reopen(|_| ());
        rig.scrub_round();
        let (later, still) = rig.survey(P);
        assert!(
            later == served && still == damaged,
            "{crash:?}: what was served stays"
        );
        rig.restore_all(&log, 3);
        assert!(batches(&mut rig, 0)[..log.len()] == log, "{crash:?}");
    }
}

/// Only a sealed segment can be rebuilt, so an active one is sealed when the device cannot read it.
#[test]
fn a_bad_sector_in_the_open_segment_seals_it() {
    let (rig, log, values) = healthy();
    let mut rig = rig.reopen(|_| ());
    let (base, next) = *segments(&rig).last().expect("one");
    assert!(next > base + 1);
    bad_sector(&mut rig.disk, base);
    rig.scrub_round();
    rig.settle();
    rig.disk.clear_faults();
    assert_eq!(segments(&rig).last(), Some(&(next, next)));
    rig.restore_all(&log, 2);
    assert!(rig.read_all() == values);
    rig.append_durably(&small(1));
    let mut rig = rig.reopen(|_| ());
    assert_eq!(batches(&mut rig, 0)[..log.len()], log);
}

/// Power is lost at every step of rebuilding a file. The log is either unchanged or fully repaired.
#[test]
fn a_crash_at_any_step_of_a_new_file_loses_nothing() {
    let (first, _, _) = healthy();
    let all = segments(&first);
    for (gone, crash) in [(0, Crash::Power), (2, Crash::Power), (2, Crash::Kill)] {
        let (base, next) = all[gone];
        for steps in 0..60 {
            let (rig, log, _) = healthy();
            let mut rig = rig.reopen(|disk| unlink(disk, base));
            rig.scrub_round();
            let half = usize::midpoint(base as usize, next as usize);
            rig.restore(&log[base as usize..half].concat()).expect("taken");
            let rest = BufSlice::copy_of(&log[half..next as usize].concat());
            rig.call(|store, now, out| store.restore(now, 70, P, &rest, out));
            (0..steps).for_each(|_| {
                rig.turn();
            });
            let mut rig = rig.restart(crash);
            let (served, damaged) = rig.survey(P);
            let lost: Vec<u64> = (base..next).collect();
            assert!(damaged.is_empty() || damaged == lost, "{steps}: {damaged:?}");
            assert_eq!(served.len() + damaged.len(), log.len(), "{steps}");
            rig.scrub_round();
            rig.restore_all(&log, 2);
            assert!(batches(&mut rig, 0) == log, "{steps}");
        }
    }
}

/// A disk error at any step of rebuilding a file leaves the damage, and the copy can be offered again.
#[test]
fn a_new_file_that_fails_is_begun_again() {
    use crate::io::sim::{Fault, FaultKind, OpKind, When};
    let (first, _, _) = healthy();
    let (base, next) = segments(&first)[2];
    for kind in [OpKind::Open, OpKind::Resize, OpKind::Write, OpKind::Rename] {
        for error in [DiskError::NoSpace, DiskError::Io(5)] {
            let (rig, log, values) = healthy();
            let mut rig = rig.reopen(|disk| unlink(disk, base));
            rig.scrub_round();
            let fault = Fault::new(FaultKind::Error(error), When::Nth(0)).kind(kind);
            rig.disk.add_fault(fault.path(&format!("{base:020}.refill")));
            let whole = log[base as usize..next as usize].concat();
            assert_eq!(rig.restore(&whole), Err(CommandError::Disk(error)), "{kind:?}");
            assert_eq!(rig.damaged().len(), 1);
            rig.disk.clear_faults();
            rig.restore_all(&log, 3);
            assert!(rig.read_all() == values, "{kind:?}");
        }
    }
}

/// A segment that retention or a truncation removes needs no rebuild, and its partial file is deleted.
#[test]
fn a_file_that_nobody_wants_any_more_goes() {
    let (rig, log, _) = healthy();
    let (base, next) = segments(&rig)[0];
    let mut rig = rig.reopen(|disk| unlink(disk, base));
    rig.scrub_round();
    rig.restore(&log[0]).expect("taken");
    rig.store.set_high_watermark(P, Offset(40));
    rig.call(|store, now, out| store.set_log_start(now, 41, P, Offset(next), out));
    assert_eq!(rig.done(41), Ok(()));
    rig.scrub_round();
    rig.settle();
    assert!(rig.store.repairable_partitions().is_empty());
    rig.pass(5_000);
    let left = rig
        .disk
        .names(&format!("logs/{}", P.dir_name()))
        .expect("a directory");
    assert!(left.iter().all(|name| !name.name.ends_with("refill")), "{left:?}");
}

/// If the partly rebuilt file vanishes, the rebuild starts over and the old file stays.
#[test]
fn a_new_file_that_vanishes_is_begun_again() {
    let (rig, log, values) = healthy();
    let mut rig = rig.reopen(|_| ());
    let (base, next) = segments(&rig)[1];
    rig.scrub_round();
    bad_sector(&mut rig.disk, base);
    rig.scrub_round();
    rig.disk.clear_faults();
    let half = usize::midpoint(base as usize, next as usize);
    assert_eq!(rig.restore(&log[base as usize..half].concat()), Ok(()));
    rig.disk.lose_file(&file(base, "refill"));
    let rest = log[half..next as usize].concat();
    assert_eq!(rig.restore(&rest), Err(CommandError::Disk(DiskError::NotFound)));
    assert!(rig.read_all() == values);
    rig.restore_all(&log, 3);
    assert!(rig.read_all() == values);
}

/// While one file waits for a replica that has its next batches, the others continue, and none starts over.
#[test]
fn several_files_are_rebuilt_in_turn() {
    let (first, _, _) = healthy();
    let all = segments(&first);
    let (rig, log, values) = healthy();
    let mut rig = rig.reopen(|disk| [0, 2].iter().for_each(|at| unlink(disk, all[*at].0)));
    rig.scrub_round();
    let mut turns = 0;
    while let Some(range) = rig.store.repairable_range(P, turns, Offset(u64::MAX)) {
        let at = range.offsets.start as usize;
        assert_eq!(rig.restore(&log[at]), Ok(()), "{range:?}");
        turns += 1;
    }
    let missing = [0, 2].map(|at: usize| (all[at].1 - all[at].0) as usize);
    assert_eq!(turns, missing[0] + missing[1]);
    assert!(rig.read_all() == values);
}

/// A gap below a segment is no part of it.
#[test]
fn a_gap_outlives_the_segment_behind_it() {
    let (first, _, _) = healthy();
    let (gap, next) = (segments(&first)[0], segments(&first)[1]);
    let (rig, log, values) = healthy();
    let mut rig = rig.reopen(|disk| unlink(disk, gap.0));
    rig.scrub_round();
    bad_sector(&mut rig.disk, next.0);
    rig.scrub_round();
    rig.disk.clear_faults();
    for offset in next.0..next.1 {
        assert_eq!(rig.restore(&log[offset as usize]), Ok(()));
    }
    assert_eq!(
        rig.damaged(),
        [(gap.0, gap.1, crate::partition::damage::Cause::Missing)]
    );
    rig.restore_all(&log, 3);
    assert!(rig.read_all() == values);
}

/// The end offset of an unreadable segment is unknown if the next segment's file is missing.
#[test]
fn an_unreadable_segment_before_a_missing_one_is_repaired() {
    let (rig, log, values) = healthy();
    let (bad, gone) = (segments(&rig)[0], segments(&rig)[1]);
    let mut rig = rig.reopen(|disk| {
        unlink(disk, gone.0);
        disk.lose_file(&file(bad.0, "index"));
        bad_sector(disk, bad.0);
    });
    rig.scrub_round();
    let range = rig
        .store
        .repairable_range(P, 0, Offset(u64::MAX))
        .expect("a repairable range");
    assert_eq!(range.offsets, bad.0..gone.1);
    rig.disk.clear_faults();
    assert_eq!(rig.restore(&log[..bad.1 as usize].concat()), Ok(()));
    rig.scrub_round();
    rig.restore_all(&log, 3);
    assert_eq!(rig.damaged(), []);
    assert!(rig.read_all() == values);
}

/// A snapshot holds the last partial block, but not where the batches in it begin.
#[test]
fn the_batches_that_outlive_a_missing_file_need_no_other_copy() {
    let mut rig = Rig::new();
    let values = [5_000, 5_000, 5_000, 10].map(|len| vec![7; len]);
    values.iter().for_each(|value| rig.append_durably(value));
    let log = batches(&mut rig, 0);
    let mut rig = rig.reopen(|disk| unlink(disk, 0));
    rig.store.check_files();
    rig.settle();
    let lost = rig.store.repairable_range(P, 0, Offset(u64::MAX));
    assert_eq!(lost.map(|range| range.offsets), Some(0..3));
    assert!(
        batches(&mut rig, 3) == log[3..],
        "they are served before any repair"
    );
    // Earlier releases recorded the loss up to the next known boundary.
    let mut recorded = rig.store.losses(P).remove(0);
    (recorded.offsets.end, recorded.bytes.end) = (4, log.concat().len() as u64);
    let no = rig.store.find_no(P).expect("known");
    assert!(rig.store.log_mut(no).expect("known").add_damage(recorded));
    assert_eq!(rig.restore(&log[..3].concat()), Ok(()));
    assert_eq!(rig.damaged(), []);
    assert!(rig.read_all() == values);
    assert!(rig.reopen(|_| ()).read_all() == values);
}

/// Batches of 50,000 bytes in one segment.
fn large(rig: &mut Rig, count: usize) {
    (0..count).for_each(|i| rig.append_durably(&[i as u8; 50_000]));
}

/// After a power loss without the first segment's file, the partition accepts appends and is fully repaired from `log`.
fn assert_repaired_without_file(rig: Rig, memory_bytes: u64, log: &[Vec<u8>]) -> Vec<u64> {
    let mut disk = rig.disk.crash(Crash::Power, 2);
    unlink(&mut disk, 0);
    let cfg = StoreConfig {
        memory_bytes,
        ..rig.cfg
    };
    let mut rig = Rig::with(disk, 2, cfg, settings()).expect("recovery");
    rig.append_durably(&small(0));
    assert_eq!(rig.view(P).fenced, None);
    let lost = rig.survey(P).1;
    rig.restore_all(log, 1);
    assert!(batches(&mut rig, 0)[..log.len()] == *log);
    lost
}

#[test]
fn a_missing_file_is_repaired_after_its_replayed_extents_left_memory() {
    let mut rig = Rig::new_direct();
    large(&mut rig, 2);
    rig.checkpoint();
    large(&mut rig, 3);
    rig.append_durably(&small(1));
    let log = batches(&mut rig, 0);
    assert_eq!(assert_repaired_without_file(rig, 10_000, &log), [0, 1, 2, 3, 4]);
}

#[test]
fn a_missing_file_is_repaired_when_a_snapshot_carried_unwritten_batches() {
    use crate::io::sim::{Fault, FaultKind, OpKind, When};
    let mut rig = Rig::new();
    large(&mut rig, 2);
    rig.checkpoint();
    let fails = Fault::new(FaultKind::Error(crate::io::DiskError::Io(5)), When::Nth(0));
    rig.disk
        .add_fault(fails.kind(OpKind::Write).class(crate::io::FileClass::Segment));
    large(&mut rig, 1);
    rig.checkpoint();
    assert_eq!(rig.view(P).fenced, Some(FenceReason::SegmentFailed));
    let (log, memory_bytes) = (batches(&mut rig, 0), rig.cfg.memory_bytes);
    assert_repaired_without_file(rig, memory_bytes, &log);
}

#[test]
fn a_partial_repair_survives_a_power_cut_whatever_becomes_of_the_rest() {
    let rests: [fn(&mut Store, Now, &mut Outbox); 2] = [
        |store, now, out| store.truncate(now, 9, P, Offset(2), out),
        |store, now, out| store.give_up(now, 9, P, 2..4, out),
    ];
    for (end_of_rest, ms) in rests
        .into_iter()
        .flat_map(|it| [(it, 100), (it, 1_000), (it, 3_000)])
    {
        let mut rig = Rig::new();
        large(&mut rig, 4);
        rig.checkpoint();
        let log = batches(&mut rig, 0);
        let mut rig = rig
            .try_restart(Crash::Power, |disk| unlink(disk, 0))
            .expect("recovery");
        assert!(rig.read(P, Offset(0)).is_err());
        rig.settle();
        rig.checkpoint();
        assert_eq!(rig.survey(P).1, [0, 1, 2, 3]);
        assert_eq!(rig.restore(&log[..2].concat()), Ok(()));
        rig.call(end_of_rest);
        assert_eq!(rig.done(9), Ok(()));
        rig.pass(ms);
        rig.checkpoint();
        let mut rig = rig.restart(Crash::Power);
        let (kept, lost) = rig.survey(P);
        assert_eq!(lost, [0u64; 0]);
        assert_eq!(kept.iter().map(|(offset, _)| *offset).collect::<Vec<_>>(), [0, 1]);
    }
}

#[test]
fn a_failed_sync_of_a_new_file_fences_the_shard() {
    use crate::io::sim::{Fault, FaultKind, OpKind, When};
    for kind in [OpKind::Sync, OpKind::SyncDir] {
        let (rig, log, _) = healthy();
        let (base, next) = segments(&rig)[2];
        let mut rig = rig.reopen(|disk| unlink(disk, base));
        rig.scrub_round();
        let fault = Fault::new(FaultKind::Error(DiskError::Io(5)), When::Nth(0));
        rig.disk.add_fault(fault.kind(kind).path(&P.dir_name()));
        assert!(rig.restore(&log[base as usize..next as usize].concat()).is_err());
        assert_eq!(rig.store.fenced(), Some(FenceReason::SyncFailed), "{kind:?}");
    }
}

#[test]
fn a_lost_range_is_a_gap_for_producers_without_a_later_batch() {
    let produced = [(7, 0), (7, 1), (8, 0), (8, 1)].map(|producer| batch_of(&small(1), 5, Some(producer)));
    let mut rig = lose_frames_of(produced.into_iter(), &[(1, "header"), (2, "header")]);
    let has_gaps = |rig: &Rig| [7, 8, 9].map(|id| rig.store.sequence_gaps(P, id).count() > 0);
    rig.checkpoint();
    let mut rig = rig.restart(Crash::Power);
    assert_eq!(has_gaps(&rig), [true, false, true]);
    rig.call(|store, now, out| store.give_up(now, 71, P, 1..3, out));
    assert_eq!(rig.done(71), Ok(()));
    assert_eq!(has_gaps(&rig), [false; 3]);
}

/// No later record tells how many bytes the segment had.
#[test]
fn the_lost_end_of_a_segment_is_restored() {
    for restarts in [false, true] {
        let (mut rig, log) = super::damage::lose_the_end_of_a_segment();
        if restarts {
            rig.checkpoint();
            rig = rig.restart(Crash::Power);
        }
        assert!(rig.store.losses(P)[0].bytes.is_empty());
        assert_eq!(rig.survey(P).1, [2, 3]);
        assert_eq!(rig.restore_all(&log, 1), 2);
        // The new file outlives a crash before a snapshot has cleared its damage.
        rig = rig.restart(Crash::Power);
        rig.survey(P);
        rig.restore_all(&log, 1);
        rig.append_batch(P, &batch_of(&small(2), 5, Some((2, 0))));
        assert!(rig.appended().expect("a retry").duplicate);
        for crash in [Crash::Power, Crash::Kill] {
            assert!(batches(&mut rig, 0) == log);
            (0..2).for_each(|_| rig.checkpoint());
            rig = rig.restart(crash);
        }
        assert_eq!(rig.store.losses(P), []);
    }
}

#[test]
fn remembered_damage_does_not_hide_that_its_file_is_missing() {
    for is_whole in [false, true] {
        let (rig, log, values) = healthy();
        let (base, next) = segments(&rig)[2];
        let end = if is_whole { next } else { base + 1 };
        let mut rig = rig.reopen(|disk| (base..end).for_each(|offset| flip(disk, offset)));
        rig.scrub_round();
        rig.checkpoint();
        let mut rig = rig.reopen(|disk| unlink(disk, base));
        rig.scrub_round();
        rig.restore_all(&log, 2);
        assert!(rig.read_all() == values, "{is_whole}");
    }
}

#[test]
fn a_lost_range_stays_a_gap_when_its_file_disappears() {
    let produced = |i: usize| batch_of(&small(i), 5, Some((i as i64, 0)));
    let mut healthy = Rig::new();
    (0..4).for_each(|i| healthy.append_batch(P, &produced(i)));
    healthy.settle();
    let log = batches(&mut healthy, 0);
    for restarts in [false, true] {
        let mut rig = lose_frames_of((0..4).map(produced), &[(1, "header")]);
        let no = rig.store.find_no(P).expect("known");
        rig.call(|store, _, out| store.roll(no, out));
        rig.append_durably(&small(4));
        rig.checkpoint();
        rig = rig.reopen(|disk| unlink(disk, 0));
        if restarts {
            rig.survey(P);
            rig = rig.reopen(|_| ());
        }
        rig.survey(P);
        assert_eq!(rig.damaged(), [(0, 4, crate::partition::damage::Cause::Missing)]);
        assert_eq!(rig.store.sequence_gaps(P, 1).count(), 1, "{restarts}");
        rig.restore_all(&log, 2);
        assert_eq!(rig.store.sequence_gaps(P, 1).count(), 0);
        rig.append_batch(P, &produced(1));
        assert!(rig.appended().expect("a retry").duplicate, "{restarts}");
    }
}

#[test]
fn a_lost_range_stays_a_gap_when_only_its_end_is_given_up() {
    let mut rig = Rig::new();
    (0..3).for_each(|_| rig.append_durably(&[7; 5_000]));
    let mut rig = rig.reopen(|disk| unlink(disk, 0));
    rig.store.check_files();
    rig.settle();
    for (suffix, gap) in [(2..3, Some(0..2)), (0..2, None)] {
        rig.call(|store, now, out| store.give_up_part(now, 5, P, suffix, out));
        assert_eq!(rig.done(5), Ok(()));
        assert_eq!(rig.store.sequence_gaps(P, 77).next(), gap);
    }
}

#[test]
fn the_repaired_beginning_of_damage_at_a_segments_end_is_served() {
    let mut rig = Rig::scrubbing();
    (0..4).for_each(|i| rig.append_durably(&small(i)));
    let no = rig.store.find_no(P).expect("known");
    rig.call(|store, _, out| store.roll(no, out));
    rig.append_durably(&small(4));
    let (log, end) = (batches(&mut rig, 0), 4);
    let mut rig = rig.reopen(|disk| (end - 2..end).for_each(|offset| flip(disk, offset)));
    rig.scrub_round();
    assert_eq!(rig.restore(&log[end as usize - 2]), Ok(()));
    rig.call(|store, now, out| store.give_up(now, 5, P, end - 1..end, out));
    assert_eq!(rig.done(5), Ok(()));
    assert_eq!(batches(&mut rig, 0)[end as usize - 2], log[end as usize - 2]);
}
