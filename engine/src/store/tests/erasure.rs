//! Deleted records leave the journal and the snapshots too, and a store without deletions does nothing for that.

use super::*;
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
    ("trim", |rig| {
        rig.call(|store, now, out| store.set_log_start(now, 3, P, Offset(1), out));
    }),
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
