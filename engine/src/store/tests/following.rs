//! A follower's log: exact copies of the leader's batches, the epochs learned from them, and full resyncs.

use std::assert_matches;

use super::lifecycle::zero;
use super::*;
use crate::formats::batch::TimestampType;

/// Whole batches of `P` from `from` on, as they are served to followers.
pub(super) fn batches(rig: &mut Rig, from: u64) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    let mut next = Offset(from);
    while next < rig.view(P).log_end {
        let read = rig.read(P, next).expect("a healthy log");
        let run = joined(&read.batches);
        found.extend(batch::batches(&run).map(|item| item.expect("whole batches").1.to_vec()));
        next = read.next;
    }
    found
}

impl Rig {
    pub(super) fn copy(&mut self, batch: &[u8]) -> Result<Appended, AppendError> {
        let batch = BufSlice::copy_of(batch);
        self.call(|store, now, out| store.copy(now, 9, P, batch, true, out));
        self.appended()
    }

    fn epochs(&self) -> Vec<(u32, u64)> {
        let log = self.store.logs.iter().flatten().find(|log| log.id == P);
        let entries = log.expect("P is known").epochs.iter();
        entries.map(|entry| (entry.epoch.0, entry.start.0)).collect()
    }
}

/// A leader with records of epochs 5, 6 and 9, stamped with its own time.
fn leader() -> Rig {
    let disk = SimDisk::new(7, SimConfig::default());
    let settings = LogSettings {
        timestamp_type: TimestampType::LogAppendTime,
        ..settings()
    };
    let mut rig = Rig::with(disk, 5, config(), settings).expect("recovery");
    for epoch in [5, 6, 9] {
        rig.call(|store, now, out| store.begin_epoch(now, 1, P, LeaderEpoch(epoch), out));
        (0..4).for_each(|i| rig.append_durably(&small(i)));
    }
    rig
}

#[test]
fn a_follower_has_the_leaders_bytes_and_epochs() {
    let mut leader = leader();
    let log = batches(&mut leader, 0);
    let mut follower = Rig::new();
    for batch in &log {
        follower.copy(batch).expect("it continues the log");
    }
    assert_eq!(follower.epochs(), [(5, 0), (6, 4), (9, 8)]);
    follower.settle();
    for crash in [Crash::Kill, Crash::Power] {
        follower = follower.restart(crash);
        assert_eq!(batches(&mut follower, 0), log);
        assert_eq!(follower.epochs(), [(5, 0), (6, 4), (9, 8)]);
        assert_eq!(follower.store.last_record_epoch(P), Ok(Some(LeaderEpoch(9))));
        follower.checkpoint();
    }
}

/// The leader epoch stays the same, so the table does not change.
#[test]
fn a_damaged_checkpoint_of_epochs_is_written_again_with_the_next_records() {
    let log = batches(&mut leader(), 0);
    let (last, others) = log.split_last().expect("12 batches");
    let mut follower = Rig::new();
    for batch in others {
        follower.copy(batch).expect("it continues the log");
    }
    follower.settle();
    follower.checkpoint();
    let path = format!("logs/{}/leader-epoch-checkpoint", P.dir_name());
    let before = follower.disk.peek(&path).expect("a file");
    let mut follower = follower
        .try_restart(Crash::Kill, |disk| {
            zero(disk, path.clone(), 0, before.len() as u64);
        })
        .expect("recovery");
    follower.copy(last).expect("it continues the log");
    follower.settle();
    assert_eq!(follower.disk.peek(&path), Some(before));
}

#[test]
fn what_does_not_continue_the_log_is_refused() {
    let mut leader = leader();
    let log = batches(&mut leader, 0);
    let mut follower = Rig::new();
    follower.copy(&log[0]).expect("it continues the log");
    let again = follower.copy(&log[0]);
    assert_matches!(
        again,
        Err(AppendError::NotNext {
            log_end: Offset(1),
            ..
        })
    );
    assert_matches!(follower.copy(&log[2]), Err(AppendError::NotNext { .. }));
    let mut rotten = log[1].clone();
    rotten[80] ^= 1;
    assert_matches!(follower.copy(&rotten), Err(AppendError::InvalidBatch(_)));
    follower.copy(&log[1]).expect("it continues the log");
    let mut newer = Rig::start(SimDisk::new(3, SimConfig::default()), 8);
    assert_matches!(newer.copy(&log[0]), Err(AppendError::WrongEpoch { .. }));
}

#[test]
fn a_log_restarts_far_beyond_its_end() {
    let mut leader = leader();
    let log = batches(&mut leader, 0);
    for (checkpoints, crash) in [(0, Crash::Power), (1, Crash::Kill), (2, Crash::Power)] {
        let mut follower = Rig::new();
        (0..40).for_each(|i| follower.append_durably(&small(i)));
        follower.call(|store, now, out| store.truncate(now, 60, P, Offset(3), out));
        assert_eq!(follower.done(60), Ok(()));
        follower.call(|store, now, out| store.start_at(now, 61, P, Offset(3), out));
        assert_matches!(follower.done(61), Err(CommandError::OutOfRange { .. }));
        // Resync beyond the log end; then before the log start, because another leader has more.
        follower.call(|store, now, out| store.start_at(now, 62, P, Offset(12), out));
        assert_eq!(follower.done(62), Ok(()));
        follower.call(|store, now, out| store.start_at(now, 62, P, Offset(8), out));
        assert_eq!(follower.done(62), Ok(()));
        (0..checkpoints).for_each(|_| follower.checkpoint());
        let mut follower = follower.restart(crash);
        let view = follower.view(P);
        assert_eq!((view.log_start, view.log_end), (Offset(8), Offset(8)));
        for batch in &log[8..] {
            follower.copy(batch).expect("it continues the log");
        }
        follower.settle();
        (0..checkpoints).for_each(|_| follower.checkpoint());
        let mut follower = follower.restart(crash);
        assert_eq!(batches(&mut follower, 8), log[8..], "{checkpoints} checkpoints");
    }
}

/// The operator gave up a range on the leader. Its filler batch is replicated like any other.
#[test]
fn a_gap_can_be_copied() {
    let mut leader = leader();
    let log = batches(&mut leader, 0);
    let gap = batch::empty::given_up(Offset(1), Offset(9), LeaderEpoch(6));
    let mut follower = Rig::new();
    for batch in [&log[0], &gap, &log[9]] {
        follower.copy(batch).expect("it continues the log");
    }
    follower.settle();
    for crash in [Crash::Kill, Crash::Power] {
        follower = follower.restart(crash);
        assert_eq!(
            batches(&mut follower, 0),
            [log[0].clone(), gap.clone(), log[9].clone()]
        );
        follower.checkpoint();
    }
}

impl Rig {
    /// Copies one record at the log's end, as the leader of `epoch` has stored it.
    fn follow(&mut self, epoch: u32, value: &[u8]) {
        let mut bytes = batch_of(value, START_MS, None);
        let (mut header, end) = (batch::peek(&bytes).expect("a header"), self.view(P).log_end);
        let head = batch::stamped_head(&bytes, &mut header, end, LeaderEpoch(epoch), None);
        bytes[..head.len()].copy_from_slice(&head);
        self.copy(&bytes).expect("it continues the log");
        self.settle();
    }

    fn truncate_to(&mut self, offset: u64) {
        self.call(|store, now, out| store.truncate(now, 4, P, Offset(offset), out));
        self.done(4).expect("it is within the log");
    }
}

#[test]
fn a_follower_evicts_a_segment_that_ends_below_what_it_had_written_before_a_truncation() {
    let mut follower = Rig::new();
    (0..10).for_each(|i| follower.follow(5, &[i; 20_000]));
    follower.truncate_to(0);
    follower.follow(6, &[1; 20_000]);
    follower.call(|store, _, out| _ = store.begin_segment(P, out));
    (0..150).for_each(|i| follower.follow(6, &[i; 20_000]));
    assert_eq!(follower.read_all().len(), 151);
}

#[test]
fn a_follower_never_serves_truncated_records_after_lost_writes() {
    use crate::io::fault::{Fault, FaultKind, When};

    let mut follower = Rig::new();
    (0..12).for_each(|_| follower.follow(5, &[b'o'; 20_000]));
    follower.checkpoint();
    follower.truncate_to(2);
    let lose = Fault::new(FaultKind::Lose, When::From(0));
    follower.disk.add_fault(lose.class(crate::io::FileClass::Segment));
    (2..12).for_each(|_| follower.follow(6, &[b'n'; 20_000]));
    (0..3).for_each(|_| follower.checkpoint());
    follower.disk.clear_faults();
    let (values, damaged) = follower.restart(Crash::Power).survey(P);
    assert!(
        values
            .iter()
            .all(|(offset, value)| *offset < 2 || value[0] == b'n')
    );
    assert!(damaged.contains(&5), "{damaged:?}");
}
