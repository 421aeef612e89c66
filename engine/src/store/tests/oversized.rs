//! Batches that are larger than the journal's frames, or than the whole journal.

use std::assert_matches;

use super::following::batches;
use super::*;
use crate::io::FileClass;
use crate::io::fault::{Fault, FaultKind, OpKind, When};

/// What a leader with a large journal has stored.
fn stored(sizes: &[usize]) -> Vec<Vec<u8>> {
    let stamp = |(offset, size): (u64, &usize)| {
        let mut bytes = batch_of(&vec![offset as u8; *size], 5, None);
        let mut header = batch::validate(&bytes).unwrap();
        batch::stamp(&mut bytes, &mut header, Offset(offset), LeaderEpoch(50), None);
        bytes
    };
    (0..).zip(sizes).map(stamp).collect()
}

#[test]
fn a_follower_copies_batches_of_any_size() {
    let log = stored(&[100, 200_000, 10, 9 << 20, 9 << 20, 5_000, 300_000]);
    for crash in [Crash::Kill, Crash::Power] {
        let mut rig = Rig::new();
        for batch in &log {
            rig.copy(batch).expect("it continues the log");
        }
        rig.settle();
        assert_eq!(rig.view(P).durable_end, Offset(7));
        assert!(batches(&mut rig.restart(crash), 0) == log);
    }
}

#[test]
fn what_was_durable_survives_a_power_cut_at_any_moment() {
    let log = stored(&[100, 400_000, 100]);
    for turns in 0..40 {
        let mut rig = Rig::new();
        for batch in &log {
            rig.call(|store, now, out| store.copy(now, 9, P, BufSlice::copy_of(batch), true, out));
        }
        (0..turns).for_each(|_| _ = rig.turn());
        let durable = rig.view(P).durable_end.0 as usize;
        let found = batches(&mut rig.restart(Crash::Power), 0);
        assert!(
            found.len() >= durable && log.starts_with(&found),
            "after {turns} turns"
        );
        assert!(turns < 39 || durable == log.len());
    }
}

#[test]
fn a_failed_write_is_never_acknowledged() {
    let log = stored(&[100, 200_000]);
    for error in [DiskError::NoSpace, DiskError::Io(5)] {
        let mut rig = Rig::new();
        rig.copy(&log[0]).unwrap();
        rig.settle();
        let fault = Fault::new(FaultKind::Error(error), When::From(0));
        rig.disk
            .add_fault(fault.class(FileClass::Segment).kind(OpKind::Write).at_most(1));
        rig.copy(&log[1]).unwrap();
        (0..100).for_each(|_| _ = rig.turn());
        assert_eq!(
            (rig.view(P).durable_end, rig.store.fenced()),
            (Offset(1), Some(FenceReason::JournalFailed))
        );
        assert!(batches(&mut rig.restart(Crash::Kill), 0) == log[..1]);
    }
}

#[test]
fn a_deletion_waits_for_the_batch() {
    let mut rig = Rig::new();
    rig.copy(&stored(&[2 << 20])[0]).unwrap();
    rig.call(|store, now, out| store.drop_partition(now, 3, P, out));
    assert_eq!(rig.done(3), Err(CommandError::Busy));
    rig.settle();
    rig.call(|store, now, out| store.drop_partition(now, 4, P, out));
    assert_eq!(rig.done(4), Ok(()));
}

#[test]
fn a_leader_refuses_them_unless_its_limit_is_lifted() {
    let (mut rig, value) = (Rig::new(), vec![7; 2 << 20]);
    rig.append(&value);
    assert_matches!(rig.appended(), Err(AppendError::TooLarge { .. }));
    rig.store.lift_batch_limit(P);
    rig.append_durably(&value);
    assert!(rig.restart(Crash::Power).read_all() == [value]);
}
