//! Operator decisions about losses: giving up damaged offsets, and accepting losses of unknown extent.

use std::assert_matches;

use super::*;
use crate::canary::Canary;
use crate::io::FileClass;
use crate::io::sim::{Crash, Fault, FaultKind, OpKind, When};
use crate::partition::damage::Cause;

/// Ten records, of which three adjacent ones and a separate one are lost with their frames. A directory survives only
/// for the last of the three, so the first two form one range.
fn with_losses() -> Rig {
    let lost = [(2, "header"), (3, "header"), (4, "header"), (7, "body")];
    super::damage::lose_frames(10, &lost)
}

impl Rig {
    pub(super) fn give_up(&mut self, offsets: std::ops::Range<u64>) -> Result<(), CommandError> {
        self.call(|store, now, out| store.give_up(now, 77, P, offsets, out));
        self.done(77)
    }

    /// Reads on from `offset` as a consumer does: values by offset, until the end or an error.
    pub(super) fn consume(&mut self, mut offset: u64) -> Result<Vec<u64>, ReadError> {
        let mut seen = Vec::new();
        while Offset(offset) < self.view(P).log_end {
            let read = self.read(P, Offset(offset))?;
            let run = joined(&read.batches);
            let mut next = None;
            for item in batch::batches(&run) {
                let (header, bytes) = item.expect("whole batches");
                assert!(batch::verify_crc(bytes));
                assert!(
                    next.is_none_or(|next| next == header.base_offset),
                    "offsets are unbroken"
                );
                next = Some(header.next_offset());
                let records = batch::records(bytes).expect("uncompressed");
                seen.extend(records.map(|record| record.expect("good").offset.0));
            }
            assert_eq!(next, Some(read.next), "a client sees how far it came");
            assert!(read.next.0 > offset);
            offset = read.next.0;
        }
        Ok(seen)
    }
}

/// A follower's log may end within the range, and the filler that it gets must start there.
#[test]
fn a_filler_begins_at_the_requested_offset() {
    let mut rig = with_losses();
    assert_eq!(rig.give_up(2..5), Ok(()));
    for requested in 2..5 {
        let read = rig.read(P, Offset(requested)).expect("it is led past");
        let first = batch::peek(&read.batches[0]).expect("a batch");
        assert_eq!(
            (first.base_offset.0, first.next_offset().0, first.count),
            (requested, 5, 0)
        );
    }
}

#[test]
fn only_whole_damaged_ranges_are_given_up() {
    let mut rig = with_losses();
    for wrong in [2..3, 3..4, 3..5, 1..4, 2..6, 2..8, 0..1, 7..7, 7..9, 12..20] {
        match rig.give_up(wrong.clone()) {
            Err(CommandError::NotDamaged { asked, damaged }) => {
                assert_eq!(asked, wrong);
                assert_eq!(
                    damaged.iter().flat_map(Clone::clone).collect::<Vec<_>>(),
                    [2, 3, 4, 7]
                );
            }
            other => panic!("{wrong:?}: {other:?}"),
        }
    }
    assert_matches!(rig.consume(0), Err(ReadError::Damaged { .. }));
    assert_eq!(rig.give_up(2..5), Ok(()));
    assert_matches!(rig.consume(0), Err(ReadError::Damaged { from: Offset(7), .. }));
    let again = rig.give_up(2..5);
    assert_matches!(again, Err(CommandError::NotDamaged { .. }));
}

#[test]
fn readers_are_led_past_what_was_given_up_for_ever() {
    // The checkpoints before the restart, and the truncation offset.
    for (checkpoints, cut) in [
        (0, None),
        (1, None),
        (2, None),
        (0, Some(9)),
        (2, Some(5)),
        (1, Some(4)),
        (1, Some(3)),
    ] {
        let mut rig = with_losses();
        assert_eq!((rig.give_up(2..5), rig.give_up(7..8)), (Ok(()), Ok(())));
        let mut expect = vec![0, 1, 5, 6, 8, 9];
        for life in 0..3 {
            let case = format!("{checkpoints} checkpoints, cut at {cut:?}, life {life}");
            assert_eq!(rig.consume(0), Ok(expect.clone()), "{case}");
            for inside in [2, 3, 4] {
                let from: Vec<u64> = expect.iter().copied().filter(|o| *o > inside).collect();
                assert_eq!(rig.consume(inside), Ok(from), "{case}");
            }
            let given_up = rig
                .store
                .losses(P)
                .into_iter()
                .filter(|d| d.cause == Cause::GivenUp);
            assert!(given_up.count() >= 1, "{case}");
            (0..checkpoints).for_each(|_| rig.checkpoint());
            rig = rig.restart(if life == 0 { Crash::Kill } else { Crash::Power });
            if let (0, Some(cut)) = (life, cut) {
                rig.call(|store, now, out| store.truncate(now, 42, P, Offset(cut), out));
                let done = rig.done(42);
                if cut == 4 || cut == 3 {
                    // The position of a lost record is unknown.
                    assert_matches!(done, Err(CommandError::Unreadable(_)), "{case}: {done:?}");
                } else {
                    assert_eq!(done, Ok(()), "{case}");
                    expect.retain(|offset| *offset < cut);
                }
            }
        }
    }
}

/// Until the command is durable, a crash may undo it and the records may be readable again, so no reader may have
/// skipped them.
#[test]
fn an_order_counts_when_it_is_durable() {
    let mut rig = with_losses();
    let hangs = Fault::new(FaultKind::Stall(500_000_000), When::Nth(0)).kind(OpKind::Write);
    rig.disk.add_fault(hangs.class(FileClass::Journal));
    rig.call(|store, now, out| store.give_up(now, 77, P, 7..8, out));
    rig.call(|store, now, out| store.turn_end(now, out));
    rig.call(|store, now, out| store.give_up(now, 78, P, 7..8, out));
    assert_eq!(rig.done(78), Err(CommandError::Busy));
    assert_matches!(rig.read(P, Offset(7)), Err(ReadError::Damaged { .. }));
    assert!(rig.store.losses(P).iter().all(|d| d.cause != Cause::GivenUp));
    assert_eq!(rig.done(77), Ok(()));
    assert_eq!(rig.consume(7), Ok(vec![8, 9]));
}

#[test]
fn a_reader_at_a_gap_at_the_end_waits_behind_it() {
    let mut rig = super::damage::lose_frames(10, &[(8, "body"), (9, "body")]);
    assert_eq!(rig.give_up(8..10), Ok(()));
    assert_eq!(rig.consume(7), Ok(vec![7]));
    // A read whose limit is below the gap's end returns nothing yet.
    let request = ReadRequest {
        token: 7,
        partition: P,
        offset: Offset(8),
        limit: Offset(9),
        max_bytes: 1000,
    };
    rig.call(|store, now, out| store.read(now, request, out));
    let read = rig.wait(|event| match event {
        StoreEvent::Read { result, .. } => Some(result.clone()),
        _ => None,
    });
    let read = read.expect("not refused");
    assert_eq!((read.next, read.batches.len()), (Offset(8), 0));
    rig.append_durably(&small(1));
    assert_eq!(rig.consume(8), Ok(vec![10]));
}

#[test]
fn a_lookup_by_time_passes_over_what_was_given_up() {
    let mut rig = with_losses();
    let seek = |rig: &mut Rig| {
        rig.call(|store, now, out| store.offset_for_time(now, 5, P, 5, Offset(10), out));
        rig.wait(|event| match event {
            StoreEvent::TimeFound { result, .. } => Some(result.clone()),
            _ => None,
        })
    };
    rig.store.set_high_watermark(P, Offset(10));
    rig.call(|store, now, out| store.set_log_start(now, 41, P, Offset(3), out));
    assert_eq!(rig.done(41), Ok(()));
    assert_matches!(seek(&mut rig), Err(ReadError::Damaged { .. }));
    assert_eq!(rig.give_up(3..5), Ok(()));
    assert_eq!(seek(&mut rig), Ok(Some((Offset(5), 5))));
}

#[test]
fn a_lookup_by_time_ends_at_damage_whose_beginning_was_given_up() {
    let mut rig = Rig::scrubbing();
    (0..40).for_each(|i| rig.append_durably(&value(i)));
    let mut rig = rig.reopen(|disk| (0..2).for_each(|offset| super::scrub::flip(disk, offset)));
    rig.scrub_round();
    rig.call(|store, now, out| store.give_up_part(now, 6, P, 0..1, out));
    assert_eq!(rig.done(6), Ok(()));
    let found = super::reading::lookup(&mut rig, 0);
    assert_matches!(found, Err(ReadError::Damaged { .. }));
}

#[test]
fn a_loss_that_nobody_can_name_is_accepted_by_an_order() {
    for checkpoints in 0..3 {
        let mut rig = super::damage::lose_the_last_frames();
        assert_eq!(rig.view(P).fenced, Some(FenceReason::Damaged));
        assert!(rig.store.unnamed_loss(P) > 0);
        let kept = rig.consume(0).expect("what is there is served");
        rig.events.clear();
        rig.append(&small(50));
        assert_matches!(rig.appended(), Err(AppendError::Fenced(FenceReason::Damaged)));
        rig.call(|store, now, out| store.accept_loss(now, 78, P, out));
        assert_eq!(rig.done(78), Ok(()));
        assert_eq!((rig.view(P).fenced, rig.store.unnamed_loss(P)), (None, 0));
        rig.append_durably(&small(51));
        let mut expect = kept.clone();
        expect.push(kept.len() as u64);
        for _ in 0..2 {
            assert_eq!(rig.consume(0), Ok(expect.clone()), "{checkpoints} checkpoints");
            assert_eq!(rig.view(P).fenced, None);
            (0..checkpoints).for_each(|_| rig.checkpoint());
            rig = rig.restart(Crash::Power);
        }
        rig.call(|store, now, out| store.accept_loss(now, 79, P, out));
        assert_eq!(rig.done(79), Err(CommandError::NotFenced));
    }
}

#[test]
fn a_stale_transaction_table_is_rebuilt_once_the_damage_is_given_up() {
    let mut rig = with_losses();
    let no = rig.store.find_no(P).unwrap();
    rig.store.log_mut(no).unwrap().producers.transactions.invalidate();
    for (range, stable) in [(2..5, None), (7..8, Some(Offset(10)))] {
        assert_eq!(rig.give_up(range), Ok(()));
        rig.pass(10_000);
        assert_eq!(rig.store.stable_offset(P, Offset(10)), stable);
    }
}

/// Sequence `n` of one producer is at offset `n`, up to 4. The batches of `lost` are given up.
fn with_batches_given_up(lost: std::ops::Range<u64>) -> Rig {
    let mut rig = Rig::new();
    (0..5).for_each(|sequence| assert!(retry(&mut rig, sequence).is_ok()));
    (0..2).for_each(|_| rig.checkpoint());
    let (path, size) = (
        format!("logs/{}/{:020}.log", P.dir_name(), 0),
        sequenced(0).len() as u64,
    );
    let harm = |disk: &mut SimDisk| {
        lost.clone()
            .for_each(|offset| assert!(disk.flip_bit(&path, offset * size + 100, 1)));
    };
    let mut rig = rig.try_restart(Crash::Kill, harm).expect("recovery");
    lost.clone()
        .for_each(|offset| assert!(rig.read(P, Offset(offset)).is_err()));
    assert_eq!(rig.give_up(lost), Ok(()));
    rig
}

fn sequenced(sequence: i32) -> Vec<u8> {
    batch_of(&vec![7; 10_000], 5, Some((77, sequence))).to_vec()
}

/// Returns the batch's offset, and whether it is a duplicate.
fn retry(rig: &mut Rig, sequence: i32) -> Result<(u64, bool), AppendError> {
    rig.append_batch(P, &sequenced(sequence));
    rig.appended().map(|it| (it.base.0, it.duplicate))
}

#[test]
fn the_retry_of_a_batch_that_was_given_up_is_stored_once() {
    for first in [0, 3] {
        let mut rig = with_batches_given_up(first..5);
        let offsets: Vec<_> = (0..first).chain(5..10 - first).collect();
        for is_repeated in [false, true] {
            for (sequence, offset) in (0..).zip(&offsets) {
                assert_eq!(
                    retry(&mut rig, sequence),
                    Ok((*offset, is_repeated || *offset < 5))
                );
            }
            rig.settle();
            rig = rig.restart(Crash::Power);
        }
        assert_eq!(rig.consume(0), Ok(offsets));
    }
}

#[test]
fn the_retry_of_a_batch_that_was_given_up_does_not_follow_a_later_one() {
    let mut rig = with_batches_given_up(2..3);
    assert_matches!(
        retry(&mut rig, 2),
        Err(AppendError::OutOfOrderSequence { expected: 5, .. })
    );
    assert_eq!(retry(&mut rig, 3), Ok((3, true)));
}

#[test]
fn records_after_damage_at_the_log_end_are_served() {
    let mut rig = with_batches_given_up(4..5);
    rig.append_durably(&small(1));
    assert_eq!(rig.consume(0), Ok(vec![0, 1, 2, 3, 5]), "a record is hidden");
}

#[test]
#[should_panic(expected = "a record is hidden")]
fn an_index_that_ends_at_damage_is_caught() {
    Canary::set(Some(Canary::IndexEndsAtDamage));
    records_after_damage_at_the_log_end_are_served();
}

#[test]
fn a_give_up_that_is_pending_at_a_checkpoint_survives_beside_a_higher_one() {
    for turns in 0..20 {
        let mut rig = with_losses();
        assert_eq!(rig.give_up(7..8), Ok(()));
        rig.settle();
        rig.store.request_checkpoint();
        for _ in 0..turns {
            rig.turn();
        }
        let slow = Fault::new(FaultKind::Stall(200_000_000), When::Nth(0)).kind(OpKind::Write);
        rig.disk.add_fault(slow.class(FileClass::Journal));
        assert_eq!(rig.give_up(2..5), Ok(()));
        rig.settle();
        let served = rig.restart(Crash::Power).consume(0);
        assert_eq!(served, Ok(vec![0, 1, 5, 6, 8, 9]), "after {turns} turns");
    }
}
