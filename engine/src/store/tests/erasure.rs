//! Deleted records leave the journal and the snapshots too, and a store without deletions does nothing for that.

use super::*;
use crate::canary::Canary;
use crate::io::FileClass;
use crate::io::fault::{Fault, FaultKind, OpKind, When};
use crate::limits::BLOCK;
use crate::partition::compaction::CompactionPolicy;

const SECRET: &[u8] = b"the number of a credit card";
/// The delay for deletions, the pause between two runs, and time for the steps.
const ERASING_MS: u64 = 15_000;

impl Rig {
    /// `P` has the secret, in a segment and in a snapshot, and `Q` has a record that must stay.
    fn with_secret() -> Rig {
        PREPARE.set(|store| store.reclaim_space(false));
        let mut rig = Rig::new();
        rig.append_to(Q, b"stays");
        rig.put_keyed(SECRET);
        rig.checkpoint();
        assert!(rig.disk.files_with("", SECRET).len() > 1);
        rig
    }

    fn put_keyed(&mut self, value: &[u8]) {
        let mut builder = BatchBuilder::new();
        let record = NewRecord {
            key: Some(b"key"),
            value: Some(value),
            timestamp: self.now().wall_ms,
            ..NewRecord::default()
        };
        builder.push(record).unwrap();
        self.append_batch(P, &builder.finish().unwrap());
        self.settle();
        self.store.set_high_watermark(P, self.view(P).log_end);
    }

    fn drop_secret(&mut self) {
        self.call(|store, now, out| store.drop_partition(now, 3, P, out));
        assert_eq!(self.done(3), Ok(()));
    }

    fn trim_secret(&mut self) {
        self.call(|store, now, out| store.set_log_start(now, 3, P, Offset(1), out));
    }

    /// Until the store refuses an append.
    fn fill_disk(&mut self) {
        self.disk.set_capacity(Some(self.disk.used()));
        self.append_to(Q, &[0; 100_000]);
        self.settle();
        assert!(self.store.is_disk_full());
    }

    /// Like a producer that retries, it keeps the store's shortage from ending.
    fn pass_on_full_disk(&mut self, ms: u64) {
        for _ in 0..ms / 500 {
            self.disk.set_capacity(Some(0));
            self.append_to(Q, &[0; 100_000]);
            self.pass(500);
            assert!(self.store.is_disk_full());
        }
    }

    #[track_caller]
    fn assert_erased(mut self, way: &str) {
        self.pass(ERASING_MS);
        assert_eq!(self.disk.files_with("", SECRET), [""; 0], "{way}");
        let mut rig = self.restart(Crash::Power);
        assert_eq!(rig.survey(Q).0, [(0, b"stays".to_vec())], "{way}");
    }

    fn writes(&self) -> (u64, u64, u64) {
        (
            self.store.commit.stats.bytes,
            self.store.checkpoint.begun(),
            self.store.stats.erased_bytes,
        )
    }
}

type Deletion = fn(&mut Rig);

const WAYS: [(&str, Deletion); 5] = [
    ("drop", Rig::drop_secret),
    ("trim", Rig::trim_secret),
    ("truncation", |rig| {
        rig.put_keyed(b"later");
        rig.call(|store, now, out| store.truncate(now, 3, P, Offset(0), out));
    }),
    ("retention", |rig| {
        rig.settings.retention_ms = Some(10);
        rig.store.create(P, "topic", rig.settings.clone());
        rig.pass(500);
        rig.settings.retention_ms = None;
    }),
    ("compaction", |rig| {
        rig.put_keyed(b"later");
        let (no, min_dirty_ratio) = (rig.store.find_no(P).unwrap(), 0.0);
        rig.call(|store, _, out| store.roll(no, out));
        rig.store.set_compaction(
            P,
            Some(CompactionPolicy {
                min_dirty_ratio,
                ..CompactionPolicy::default()
            }),
        );
        rig.pass(500);
    }),
];

#[test]
fn a_quiet_store_erases_what_was_deleted_in_any_way_also_across_a_restart() {
    for ((way, delete), restarts) in WAYS.into_iter().flat_map(|way| [(way, false), (way, true)]) {
        let mut rig = Rig::with_secret();
        delete(&mut rig);
        rig.settle();
        if restarts {
            rig = rig.restart(Crash::Power);
            rig.store.set_high_watermark(P, rig.view(P).log_end);
        }
        rig.assert_erased(way);
    }
}

#[test]
fn a_full_disk_is_erased_too() {
    // Compaction writes a new file.
    for (way, delete) in WAYS.into_iter().filter(|(way, _)| *way != "compaction") {
        let mut rig = Rig::with_secret();
        rig.fill_disk();
        delete(&mut rig);
        rig.pass_on_full_disk(ERASING_MS);
        assert_eq!(rig.disk.files_with("", SECRET), [""; 0], "{way}");
        rig.disk.set_capacity(None);
        rig.assert_erased(way);
    }
}

/// A copy-on-write file system can refuse a write to allocated space.
#[test]
fn an_erasure_goes_on_after_a_write_that_found_no_space() {
    for class in [FileClass::Journal, FileClass::Checkpoint] {
        let mut rig = Rig::with_secret();
        // It leaves a free journal file to zero, and the secret beyond the end of later snapshots.
        rig.append_to(Q, &[1; 3_000]);
        (0..3).for_each(|_| rig.checkpoint());
        assert!(rig.store.commit.leave_file());
        rig.settle();
        rig.call(|store, now, out| store.truncate(now, 4, Q, Offset(1), out));
        rig.drop_secret();
        rig.pass(100);
        (0..2).for_each(|_| rig.checkpoint());
        while !rig.store.erasure.is_running() {
            rig.disk.pass_time(rig.disk.now() + 1_000_000);
            rig.turn();
        }
        let full = Fault::new(FaultKind::Error(DiskError::NoSpace), When::From(0));
        rig.disk
            .add_fault(full.kind(OpKind::Write).class(class).at_most(1));
        rig.pass(ERASING_MS);
        assert_eq!(rig.disk.fired().values().sum::<u64>(), 1);
        rig.assert_erased(&class.to_string());
    }
}

/// The file's header is zeroed last, so the next start finds it without frames, as if they were lost.
#[test]
fn a_crash_during_the_erasure_of_the_file_that_ends_at_the_snapshot_is_harmless() {
    let mut rig = Rig::with_secret();
    rig.call(|store, now, out| store.truncate(now, 3, P, Offset(0), out));
    rig.settle();
    let end = rig.store.commit.next_lsn();
    rig.checkpoint();
    // The journal moves on during a second checkpoint at the same position, which then frees the file.
    rig.store.request_checkpoint();
    rig.turn();
    assert_eq!(rig.store.commit.next_lsn(), end);
    assert!(rig.store.commit.leave_file());
    rig.append_to(Q, b"in the next file");
    rig.settle();
    let checkpoints = rig.store.checkpoint.begun();
    rig.disk
        .pass_time(rig.disk.now() + rig.cfg.delete_delay_ms * 1_000_000);
    let file = |rig: &Rig| rig.disk.peek("journal/1/0/000").unwrap();
    let is_zero = |bytes: &[u8]| bytes.iter().all(|it| *it == 0);
    while !is_zero(&file(&rig)[BLOCK..]) {
        assert!(rig.turn(), "the erasure has stopped");
    }
    assert!(!is_zero(&file(&rig)[..BLOCK]));
    assert_eq!(rig.store.checkpoint.begun(), checkpoints);
    let (values, _) = rig.restart(Crash::Power).survey(Q);
    assert_eq!(
        values,
        [(0, b"stays".to_vec()), (1, b"in the next file".to_vec())]
    );
}

#[test]
fn trimmed_records_stay_only_in_the_segment_that_has_others() {
    let nothing: Deletion = |_| ();
    // An earlier erasure has run since the secret was appended.
    let erase_earlier: Deletion = |rig| {
        rig.pass(ERASING_MS);
        rig.call(|store, now, out| store.truncate(now, 4, Q, Offset(1), out));
        rig.pass(ERASING_MS);
    };
    for (case, prepare) in [nothing, erase_earlier, Rig::fill_disk].into_iter().enumerate() {
        let mut rig = Rig::with_secret();
        rig.put_keyed(b"later");
        prepare(&mut rig);
        rig.trim_secret();
        rig.pass(ERASING_MS);
        assert_eq!(rig.disk.files_with("journal", SECRET), [""; 0], "case {case}");
        rig.disk.set_capacity(None);
        let (values, _) = rig.restart(Crash::Power).survey(P);
        assert_eq!(values, [(1, b"later".to_vec())]);
    }
}

#[test]
fn a_start_erases_the_trimmed_records_that_the_canary_has_left_in_the_snapshots() {
    let mut rig = Rig::with_secret();
    rig.put_keyed(b"later");
    Canary::set(Some(Canary::SnapshotsKeepTrimmed));
    rig.trim_secret();
    rig.pass(ERASING_MS);
    Canary::set(None);
    assert_eq!(rig.disk.files_with("journal", SECRET).len(), 3);
    let mut rig = rig.restart(Crash::Power);
    rig.pass(ERASING_MS);
    assert_eq!(rig.disk.files_with("journal", SECRET), [""; 0]);
}

#[test]
fn a_segment_that_was_active_long_after_its_last_append_leaves_the_snapshots() {
    let mut rig = Rig::with_secret();
    rig.pass(ERASING_MS);
    rig.call(|store, now, out| store.truncate(now, 4, Q, Offset(1), out));
    rig.pass(ERASING_MS);
    rig.call(|store, _, out| _ = store.begin_segment(P, out));
    rig.put_keyed(b"later");
    rig.trim_secret();
    rig.assert_erased("trim");
}

#[test]
fn a_store_with_a_trickle_of_appends_erases_too() {
    let mut rig = Rig::with_secret();
    rig.drop_secret();
    for i in 0..100 {
        rig.append_to(Q, &small(i));
        rig.pass(200);
    }
    assert_eq!(rig.disk.files_with("", SECRET), [""; 0]);
    assert_eq!(rig.restart(Crash::Power).survey(Q).0.len(), 101);
}

#[test]
fn an_idle_store_writes_nothing_before_a_deletion_and_after_its_erasure() {
    let mut rig = Rig::with_secret();
    for _ in 0..2 {
        for _ in 0..2 {
            // Until the regular checkpoint that follows any write.
            rig.pass(5 * ERASING_MS);
            let before = rig.writes();
            rig.pass(4 * ERASING_MS);
            assert_eq!(rig.writes(), before);
            rig = rig.restart(Crash::Power);
            assert!(rig.store.erasure.stored().is_some());
        }
        rig.drop_secret();
    }
}

#[test]
fn a_busy_store_overwrites_its_journal_instead() {
    let written = |deletes: bool| {
        let mut rig = Rig::with_secret();
        if deletes {
            rig.drop_secret();
        }
        for i in 0..6_000 {
            rig.append_to(Q, &small(i % 2_000));
            rig.disk.pass_time(rig.disk.now() + 1_000_000);
            rig.settle();
        }
        assert_eq!(rig.disk.files_with("", SECRET).is_empty(), deletes);
        rig.writes()
    };
    let ((journal, checkpoints, _), with) = (written(false), written(true));
    // Removing the partition's directory takes two checkpoints.
    assert!(
        with.0 < journal * 101 / 100 && with.1 <= checkpoints + 2,
        "{with:?}"
    );
    assert!(with.2 < journal / 100, "{with:?}");
}
