//! Rebuilds of the producer and transaction tables on a replica that does not lead yet.

use super::following::batches;
use super::*;
use crate::canary::Canary;
use crate::io::FileClass;
use crate::io::fault::{Fault, FaultKind, OpKind, When};

const END: Offset = Offset(3);

fn numbered(sequence: i32) -> Vec<u8> {
    batch_of(&[7; 20_000], 5, Some((7, sequence)))
}

/// A store that has not opened its partition yet, and whose transaction table is stale as after a repair.
fn restarted_after_repair() -> Rig {
    let mut rig = Rig::new();
    (0..END.0).for_each(|sequence| rig.append_batch(P, &numbered(sequence as i32)));
    rig.settle();
    rig.store.set_high_watermark(P, END);
    (0..2).for_each(|_| rig.checkpoint());
    rig.disk = rig.disk.crash(Crash::Power, 2);
    rig.cfg.term = Term(2);
    let now = rig.now();
    (rig.store, rig.report) = Store::recover(&mut rig.disk, rig.cfg.clone(), now).expect("recovery");
    rig.events.clear();
    let log = rig.store.logs.iter_mut().flatten().find(|log| log.id == P);
    log.expect("it is recovered").producers.transactions.invalidate();
    rig
}

#[test]
fn a_transaction_table_is_rebuilt_however_late_its_partition_is_opened() {
    let mut rig = restarted_after_repair();
    rig.pass(1_000);
    rig.store.create(P, "topic", settings());
    rig.pass(1_000);
    assert_eq!(rig.store.stable_offset(P, END), Some(END), "committed reads hang");
}

#[test]
#[should_panic(expected = "committed reads hang")]
fn a_rebuild_before_the_partition_is_opened_is_caught() {
    Canary::set(Some(Canary::RebuildPrecedesOpening));
    a_transaction_table_is_rebuilt_however_late_its_partition_is_opened();
}

#[test]
fn a_batch_that_is_copied_during_a_rebuild_is_known_to_the_next_leader() {
    let mut leader = Rig::new();
    (0..=END.0).for_each(|sequence| leader.append_batch(P, &numbered(sequence as i32)));
    leader.settle();
    let last = BufSlice::copy_of(&batches(&mut leader, END.0)[0]);

    let mut rig = restarted_after_repair();
    rig.store.create(P, "topic", settings());
    let no = rig.store.find_no(P).expect("it is open");
    let slow = Fault::new(FaultKind::Stall(50_000_000), When::From(0));
    rig.disk
        .add_fault(slow.kind(OpKind::Read).class(FileClass::Segment));
    rig.call(|store, now, out| store.rebuild_producers(now, no, out));
    rig.call(|store, now, out| store.copy(now, 9, P, last, true, out));
    rig.appended().expect("it continues the log");
    let log = rig.store.log(no).expect("it is open");
    assert_eq!((log.log_end(), log.rebuild.is_some()), (END.plus(1), true));
    rig.settle();

    rig.call(|store, now, out| store.begin_epoch(now, 1, P, LeaderEpoch(2), out));
    rig.settle();
    rig.append_batch(P, &numbered(END.0 as i32));
    assert_eq!(
        rig.appended().map(|it| it.base),
        Ok(END),
        "the retry is stored twice"
    );
}

#[test]
#[should_panic(expected = "the retry is stored twice")]
fn a_rebuild_that_skips_copies_is_caught() {
    Canary::set(Some(Canary::RebuildSkipsCopies));
    a_batch_that_is_copied_during_a_rebuild_is_known_to_the_next_leader();
}
