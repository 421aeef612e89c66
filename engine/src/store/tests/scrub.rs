//! The scrub: what it finds, repairs and ignores, and how much it reads.

use super::*;
use crate::io::sim::{Fault, FaultKind, OpKind, When};
use crate::io::{DiskError, FileClass};
use crate::partition::damage::Cause;
use crate::partition::segment::{FileState, IndexState, SegmentState};

/// Rounds follow each other at once.
fn scrubbing() -> StoreConfig {
    StoreConfig {
        scrub_bytes_per_second: 64 << 20,
        scrub_interval_ms: 50,
        ..config()
    }
}

impl Rig {
    pub(super) fn scrubbing() -> Rig {
        let disk = SimDisk::new(1, SimConfig::default());
        Rig::with(disk, 1, scrubbing(), settings()).expect("recovery")
    }

    /// Runs until a round that begins after this call has finished.
    pub(super) fn scrub_round(&mut self) {
        let until = self.store.stats().scrub_rounds + 2;
        for _ in 0..200_000 {
            self.call(|store, now, out| store.tick(now, out));
            self.turn();
            if self.store.stats().scrub_rounds >= until {
                return;
            }
        }
        panic!("no round ends");
    }

    /// Writes everything to files, then restarts on the disk as `touch` leaves it.
    pub(super) fn reopen(mut self, touch: impl FnOnce(&mut SimDisk)) -> Rig {
        self.checkpoint();
        self.try_restart(Crash::Power, touch).expect("recovery")
    }

    pub(super) fn damaged(&self) -> Vec<(u64, u64, Cause)> {
        let losses = self.store.losses(P).into_iter();
        losses
            .map(|d| (d.offsets.start, d.offsets.end, d.cause))
            .collect()
    }
}

/// Path and position of the middle of a record of `P`, as the index of the segments has it.
pub(super) fn position_of(disk: &SimDisk, offset: u64) -> (String, u64) {
    let dir = format!("logs/{}", P.dir_name());
    for name in disk.names(&dir).expect("a directory") {
        if !name.name.ends_with(".log") {
            continue;
        }
        let path = format!("{dir}/{}", name.name);
        let bytes = disk.peek(&path).expect("a file");
        let mut at = 0;
        for (header, batch) in batch::batches(&bytes).map_while(Result::ok) {
            if header.base_offset.0 == offset {
                return (path, at + batch.len() as u64 / 2);
            }
            at += batch.len() as u64;
        }
    }
    panic!("offset {offset} is in no file");
}

pub(super) fn flip(disk: &mut SimDisk, offset: u64) {
    let (path, pos) = position_of(disk, offset);
    assert!(disk.flip_bit(&path, pos, 2));
}

#[test]
fn rot_is_found_before_a_reader_meets_it() {
    // In the first segment, in one between, several at once, in the one that is still open.
    for hit in [&[0u64][..], &[17], &[3, 4, 20], &[38]] {
        let mut rig = Rig::scrubbing();
        let values: Vec<_> = (0..40).map(value).collect();
        values.iter().for_each(|value| rig.append_durably(value));
        let mut rig = rig.reopen(|disk| hit.iter().for_each(|offset| flip(disk, *offset)));
        assert_eq!(rig.damaged(), [], "{hit:?}: nothing was read");
        rig.scrub_round();
        let found: Vec<u64> = rig
            .damaged()
            .iter()
            .flat_map(|(from, to, _)| *from..*to)
            .collect();
        assert_eq!(found, hit);
        assert!(rig.damaged().iter().all(|(_, _, cause)| *cause == Cause::Rotten));
        let stats = *rig.store.stats();
        assert_eq!((stats.scrub_found > 0, stats.disk_reads), (true, 0), "{hit:?}");
        for _ in 0..2 {
            let (served, damaged) = rig.survey(P);
            assert_eq!(damaged, hit);
            assert_eq!(served.len(), 40 - hit.len());
            assert!(
                served
                    .iter()
                    .all(|(offset, value)| *value == values[*offset as usize])
            );
            // Known from then on.
            rig = rig.reopen(|_| ());
            assert_eq!(rig.damaged().len(), rig.store.losses(P).len());
        }
    }
}

/// Corruption below the log start is never served. Each round would find it again and report it forever.
#[test]
fn rot_below_the_log_start_is_no_damage() {
    for in_memory in [false, true] {
        let mut rig = Rig::scrubbing();
        (0..30).for_each(|i| rig.append_durably(&value(i)));
        rig.checkpoint();
        rig.store.set_high_watermark(P, Offset(30));
        rig.call(|store, now, out| store.set_log_start(now, 41, P, Offset(6), out));
        assert_eq!(rig.done(41), Ok(()));
        if in_memory {
            flip(&mut rig.disk, 0);
        } else {
            rig = rig.reopen(|disk| flip(disk, 0));
        }
        rig.scrub_round();
        let stats = *rig.store.stats();
        assert_eq!((stats.scrub_found, stats.scrub_mended), (0, 0), "{in_memory}");
        assert!(rig.damaged().is_empty() && stats.scrubbed_bytes > 0);
    }
}

#[test]
fn wrong_bytes_of_which_memory_has_the_right_ones_are_written_again() {
    let mut rig = Rig::scrubbing();
    let values: Vec<_> = (0..30).map(value).collect();
    values.iter().for_each(|value| rig.append_durably(value));
    rig.checkpoint();
    // In sealed segments and in the written part of the active one.
    for offset in [2, 9, 27] {
        flip(&mut rig.disk, offset);
    }
    rig.scrub_round();
    assert_eq!(rig.store.stats().scrub_mended, 3);
    assert_eq!(rig.damaged(), []);
    let mut rig = rig.reopen(|_| ());
    assert!(rig.read_all() == values);
}

#[test]
fn a_failed_rewrite_is_a_failed_sync() {
    let mut rig = Rig::scrubbing();
    (0..30).for_each(|i| rig.append_durably(&value(i)));
    rig.checkpoint();
    flip(&mut rig.disk, 2);
    let fails = Fault::new(FaultKind::Error(DiskError::Io(5)), When::Nth(0));
    rig.disk
        .add_fault(fails.class(FileClass::Segment).kind(OpKind::Write));
    rig.store.scrub(P, rig.now().wall_ms);
    let reason = rig.wait(|event| match event {
        StoreEvent::ShardFenced { reason } => Some(*reason),
        _ => None,
    });
    assert_eq!(reason, FenceReason::SyncFailed);
}

/// As with a bad cable, two reads in a row return wrong bytes and are recorded as damage, although the disk is intact.
#[test]
fn damage_is_forgotten_when_the_disk_has_the_right_bytes_after_all() {
    for restarted in [false, true] {
        let mut rig = Rig::scrubbing();
        let values: Vec<_> = (0..30).map(value).collect();
        values.iter().for_each(|value| rig.append_durably(value));
        let mut rig = rig.reopen(|_| ());
        let flips = Fault::new(FaultKind::FlipOnRead, When::From(0));
        rig.disk
            .add_fault(flips.kind(OpKind::Read).class(FileClass::Segment));
        (0..30).for_each(|offset| {
            let _right_or_refused = rig.read(P, Offset(offset));
        });
        rig.disk.clear_faults();
        assert!(!rig.damaged().is_empty());
        if restarted {
            rig = rig.reopen(|_| ());
            assert!(!rig.damaged().is_empty(), "it is remembered");
        }
        for _ in 0..4 {
            rig.scrub_round();
        }
        assert_eq!(rig.damaged(), [], "restarted: {restarted}");
        assert!(rig.store.stats().scrub_healed > 0);
        assert!(rig.read_all() == values);
        let mut rig = rig.reopen(|_| ());
        assert!(rig.read_all() == values);
    }
}

#[test]
fn what_the_device_does_not_read_is_shown_and_still_tried() {
    let mut rig = Rig::scrubbing();
    let values: Vec<_> = (0..30).map(value).collect();
    values.iter().for_each(|value| rig.append_durably(value));
    let mut rig = rig.reopen(|_| ());
    // The indexes come from their files.
    let eio = Fault::new(FaultKind::Error(DiskError::Io(5)), When::From(0));
    let first = format!("{:020}.log", 0);
    rig.disk.add_fault(eio.kind(OpKind::Read).path(&first));
    rig.scrub_round();
    let damaged = rig.damaged();
    assert!(!damaged.is_empty());
    assert!(damaged.iter().all(|(_, _, cause)| *cause == Cause::Unreadable));
    let refused = rig.read(P, Offset(0)).map(|_| ());
    assert_eq!(refused, Err(ReadError::Disk(DiskError::Io(5))));
    rig.disk.clear_faults();
    assert!(rig.read_all() == values);
    rig.scrub_round();
    assert_eq!(rig.damaged(), []);
}

#[test]
fn a_missing_segment_file_costs_its_records_alone() {
    let mut rig = Rig::scrubbing();
    let values: Vec<_> = (0..40).map(value).collect();
    values.iter().for_each(|value| rig.append_durably(value));
    let no = rig.store.find_no(P).expect("known");
    let segments = rig.store.log(no).expect("known").segments.iter();
    let segments: Vec<_> = segments.map(|s| (s.base.0, s.next.0)).collect();
    assert!(segments.len() > 3);
    // The first one, one between, and one that goes when it was listed already.
    for at in [0, 2] {
        let (first, next) = segments[at];
        let path = format!("logs/{}/{first:020}.log", P.dir_name());
        let mut lost = Rig::scrubbing();
        values.iter().for_each(|value| lost.append_durably(value));
        let unlink = |disk: &mut SimDisk| {
            crate::io::Disk::run(disk, vec![DiskOp::Unlink { path }]).expect("the disk runs");
        };
        let mut lost = lost.reopen(unlink);
        lost.scrub_round();
        assert_eq!(lost.damaged(), [(first, next, Cause::Missing)]);
        let (served, damaged) = lost.survey(P);
        assert_eq!(damaged, (first..next).collect::<Vec<_>>());
        assert_eq!(served.len() as u64, 40 - (next - first));
        lost.append_durably(&small(1));
        assert_eq!(lost.view(P).durable_end, Offset(41));
    }
}

#[test]
fn it_reads_no_faster_than_it_may_and_not_when_the_journal_is_pressed() {
    const RATE: u64 = 4 << 20;
    let cfg = StoreConfig {
        scrub_bytes_per_second: RATE,
        scrub_interval_ms: 1,
        ..config()
    };
    let mut rig = Rig::with(SimDisk::new(1, SimConfig::default()), 1, cfg, settings()).expect("recovery");
    (0..60).for_each(|i| rig.append_durably(&value(i)));
    let scrubbed = |rig: &Rig| rig.store.stats().scrubbed_bytes;
    let (start, before) = (rig.disk.now(), scrubbed(&rig));
    while rig.disk.now() < start + 2_000_000_000 {
        rig.call(|store, now, out| store.tick(now, out));
        rig.turn();
        let passed = rig.disk.now() - start;
        let most = RATE * passed / 1_000_000_000 + 2 * (256 << 10);
        assert!(
            scrubbed(&rig) - before <= most,
            "{} after {passed} ns",
            scrubbed(&rig) - before
        );
    }
    assert!(
        scrubbed(&rig) - before > RATE,
        "half of what it may in two seconds"
    );
    // While a journal write hangs, the scrub must not load the device.
    let stall = Fault::new(FaultKind::Stall(3_000_000_000), When::Nth(0));
    rig.disk
        .add_fault(stall.class(FileClass::Journal).kind(OpKind::Write));
    rig.append(&small(1));
    let start = rig.disk.now();
    while rig.disk.now() < start + 200_000_000 {
        rig.turn();
    }
    let before = scrubbed(&rig);
    while rig.disk.now() < start + 2_000_000_000 {
        rig.turn();
    }
    assert_eq!(scrubbed(&rig), before);
}

#[test]
fn it_leaves_files_and_indexes_as_it_found_them() {
    // Retention by time would load the first index.
    let kept = LogSettings {
        retention_ms: None,
        ..settings()
    };
    let disk = SimDisk::new(1, SimConfig::default());
    let mut rig = Rig::with(disk, 1, scrubbing(), kept).expect("recovery");
    (0..60).for_each(|i| rig.append_durably(&value(i)));
    (0..4).for_each(|i| rig.append_to(Q, &value(i)));
    let mut rig = rig.reopen(|_| ());
    rig.scrub_round();
    rig.settle_scrub();
    assert!(rig.store.stats().scrubbed_bytes > 1_000_000);
    let segments = |id| {
        let no = rig.store.find_no(id).expect("known");
        rig.store.log(no).expect("known").segments.iter()
    };
    let sealed = segments(P).filter(|s| s.state() == SegmentState::Sealed);
    assert!(sealed.clone().count() > 4);
    assert!(sealed.clone().all(|s| matches!(s.index, IndexState::Unloaded)));
    // The active one of a partition that has others is opened by the listing of its directory.
    assert!(sealed.chain(segments(Q)).all(|s| s.file == FileState::Closed));
}

impl Rig {
    /// Stops new rounds, and lets the current one finish.
    fn settle_scrub(&mut self) {
        self.store.cfg.scrub_interval_ms = 1_000_000;
        self.scrub_round_ends();
        self.settle();
    }

    fn scrub_round_ends(&mut self) {
        let before = self.store.stats().scrub_rounds;
        while self.store.stats().scrub_rounds == before {
            self.turn();
        }
    }
}

/// The scrub reads continuously while segments are rolled, truncated and expired, and the partition is dropped.
#[test]
fn truncations_drops_retention_and_rolls_go_on_during_a_scrub() {
    for seed in 0..8 {
        let cfg = StoreConfig {
            scrub_bytes_per_second: 1 << 40,
            scrub_interval_ms: 0,
            memory_bytes: 256 << 10,
            ..config()
        };
        let kept = LogSettings {
            retention_bytes: Some(900 << 10),
            ..settings()
        };
        let disk = SimDisk::new(seed, SimConfig::default());
        let mut rig = Rig::with(disk, 1, cfg, kept).expect("recovery");
        let mut expect = Vec::new();
        for i in 0..120usize {
            rig.append(&value(i));
            rig.appended().expect("it is taken");
            expect.push(value(i));
            if i % 9 == 8 {
                let to = expect.len() - 1 - i % 5;
                rig.call(|store, now, out| store.truncate(now, i as u64, P, Offset(to as u64), out));
                assert_eq!(rig.done(i as u64), Ok(()), "seed {seed}");
                expect.truncate(to);
            }
            if i % 20 == 19 {
                let end = rig.view(P).durable_end;
                rig.store.set_high_watermark(P, end);
                rig.pass_scrubbing(200);
            }
        }
        let start = rig.view(P).log_start.0 as usize;
        assert!(start > 0, "seed {seed}: retention had work");
        assert!(rig.read_all() == expect[start..], "seed {seed}");
        assert_eq!(
            (rig.damaged(), rig.store.stats().damage_found),
            (vec![], 0),
            "seed {seed}"
        );
        assert!(rig.store.stats().scrubbed_bytes > 10_000_000, "seed {seed}");
        rig.call(|store, now, out| store.drop_partition(now, 1000, P, out));
        assert_eq!(rig.done(1000), Ok(()), "seed {seed}");
    }
}

impl Rig {
    fn pass_scrubbing(&mut self, ms: u64) {
        let end = self.disk.now() + ms * 1_000_000;
        while self.disk.now() < end {
            self.call(|store, now, out| store.tick(now, out));
            self.turn();
        }
    }
}

#[test]
fn a_requested_partition_comes_first() {
    let cfg = StoreConfig {
        // The round would take minutes.
        scrub_bytes_per_second: 16 << 10,
        scrub_interval_ms: 1,
        ..config()
    };
    let mut rig = Rig::with(SimDisk::new(1, SimConfig::default()), 1, cfg, settings()).expect("recovery");
    (0..40).for_each(|i| rig.append_to(Q, &value(i)));
    (0..40).for_each(|i| rig.append_durably(&value(i)));
    let mut rig = rig.reopen(|disk| flip(disk, 11));
    let since = rig.now().wall_ms;
    let start = rig.disk.now();
    loop {
        let view = rig.store.scrub(P, since).expect("known");
        assert!(view.bytes <= view.total);
        if view.done {
            break;
        }
        rig.turn();
        assert!(rig.disk.now() < start + 2_000_000_000, "{view:?}");
    }
    assert_eq!(rig.damaged(), [(11, 12, Cause::Rotten)]);
    assert!(rig.store.scrub(P, since).expect("known").done);
    assert!(
        !rig.store.scrub(P, since + 3_600_000).expect("known").done,
        "that is later"
    );
}
