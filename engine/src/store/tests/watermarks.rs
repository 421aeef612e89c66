//! High watermarks in the journal.

use super::*;

impl Rig {
    fn commit_up_to(&mut self, partition: PartitionId, offset: u64) {
        let log = self.store.handle_of(partition).expect("known");
        self.store.journal_high_watermark_at(log, Offset(offset));
    }

    pub(super) fn with_five_records() -> Rig {
        let mut rig = Rig::new();
        (0..5).for_each(|i| rig.append_durably(&small(i)));
        rig
    }
}

#[test]
fn an_idle_store_journals_a_high_watermark_once_within_100_ms() {
    let mut rig = Rig::with_five_records();
    let frames = rig.store.commit_stats().frames;
    rig.commit_up_to(P, 3);
    rig.call(|store, now, out| store.turn_end(now, out));
    assert_eq!(
        rig.store.watermarks.next_wake(),
        Some(rig.now().mono + 100_000_000)
    );
    rig.pass(500);
    assert_eq!(rig.store.commit_stats().frames, frames + 1);
    assert_eq!(rig.restart(Crash::Power).view(P).high_watermark, Offset(3));
}

#[test]
fn high_watermarks_add_no_frame_while_records_arrive() {
    let run = |commits: bool| {
        let mut rig = Rig::new();
        for end in 1..=40 {
            rig.append(&small(0));
            while rig.view(P).durable_end < Offset(end) {
                rig.turn();
            }
            rig.commit_up_to(P, if commits { end } else { 0 });
            rig.disk.pass_time(rig.disk.now() + 1_000_000);
        }
        rig.settle();
        let frames = rig.store.commit_stats().frames;
        (frames, rig.restart(Crash::Power).view(P).high_watermark)
    };
    assert_eq!(run(true), (run(false).0, Offset(40)));
}

#[test]
fn a_clean_shutdown_journals_the_last_high_watermark() {
    let mut rig = Rig::with_five_records();
    rig.commit_up_to(P, 4);
    rig.store.begin_stop();
    while !rig.store.is_stopped() {
        rig.turn();
    }
    assert_eq!(rig.restart(Crash::Power).view(P).high_watermark, Offset(4));
}

#[test]
fn a_replayed_high_watermark_does_not_cover_records_written_after_a_truncation() {
    for wait_ms in [0, 300] {
        let mut rig = Rig::with_five_records();
        rig.commit_up_to(P, 5);
        rig.pass(wait_ms);
        rig.call(|store, now, out| store.truncate(now, 4, P, Offset(2), out));
        assert_eq!(rig.done(4), Ok(()));
        (5..10).for_each(|i| rig.append_durably(&small(i)));
        rig.pass(300);
        let view = rig.restart(Crash::Power).view(P);
        assert_eq!((view.high_watermark, view.log_end), (Offset(2), Offset(7)));
    }
}

#[test]
fn high_watermarks_that_exceed_one_table_are_all_journaled() {
    let mut rig = Rig::new();
    let ids = progress::more_partitions(&mut rig, 2_500);
    ids.iter().for_each(|id| rig.append_to(*id, b"x"));
    rig.settle();
    rig.checkpoint();
    ids.iter().for_each(|id| rig.commit_up_to(*id, 1));
    rig.pass(300);
    let rig = rig.restart(Crash::Power);
    let committed = rig
        .store
        .views()
        .filter(|(_, view)| view.high_watermark == Offset(1));
    assert_eq!(committed.count(), ids.len());
}

#[test]
fn the_start_and_end_of_a_safety_stop_survive_a_crash_without_a_checkpoint() {
    let mut rig = Rig::with_five_records();
    for is_stopped in [true, false] {
        rig.settle();
        rig.commit_up_to(P, 4);
        let (lsn, checkpoints) = (rig.store.commit.next_lsn(), rig.store.stats().checkpoints);
        rig.store.set_stopped(P, is_stopped);
        while rig.store.commit.durable_lsn() <= lsn {
            rig.turn();
        }
        assert_eq!(rig.store.stats().checkpoints, checkpoints);
        rig = rig.restart(Crash::Power);
        assert_eq!(rig.store.has_stopped(P), is_stopped);
        assert_eq!(rig.view(P).high_watermark, Offset(4));
    }
}

#[test]
fn a_clean_shutdown_completes_the_checkpoint_of_a_safety_stop() {
    let mut rig = Rig::with_five_records();
    let begun = rig.store.checkpoint.begun();
    rig.store.set_stopped(P, true);
    rig.store.begin_stop();
    while !rig.store.is_stopped() {
        rig.turn();
    }
    assert_eq!(rig.store.checkpoint.completed(), begun + 1);
    assert!(rig.restart(Crash::Power).store.has_stopped(P));
}
