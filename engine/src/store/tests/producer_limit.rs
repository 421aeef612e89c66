//! Producer state expires by time only. At the limit, new producers are rejected.

use super::*;

const EXPIRY_MS: u64 = 10_000;

fn limited(producers: usize) -> Rig {
    let cfg = StoreConfig {
        producers,
        producer_expiry_ms: EXPIRY_MS,
        ..config()
    };
    Rig::with(SimDisk::new(1, SimConfig::default()), 1, cfg, settings()).unwrap()
}

/// Whether the batch was a duplicate.
fn send(rig: &mut Rig, id: i64, sequence: i32) -> Result<bool, AppendError> {
    rig.events.clear();
    rig.append_batch(P, &batch_of(b"value", START_MS, Some((id, sequence))));
    rig.settle();
    rig.appended().map(|appended| appended.duplicate)
}

fn full(producer_id: i64) -> Result<bool, AppendError> {
    Err(AppendError::UnknownProducer {
        producer_id,
        found: 0,
        full: true,
    })
}

fn truncate(rig: &mut Rig, offset: u64) {
    rig.call(|store, now, out| store.truncate(now, 40, P, Offset(offset), out));
    assert_eq!(rig.done(40), Ok(()));
}

#[test]
fn a_full_table_refuses_new_producers_until_one_expires() {
    let mut rig = limited(2);
    assert_eq!(
        [1, 2, 3, 1].map(|id| send(&mut rig, id, 0)),
        [Ok(false), Ok(false), full(3), Ok(true)]
    );
    rig.append(b"no producer id");
    assert!(rig.appended().is_ok());
    rig.pass(6_000);
    assert_eq!(send(&mut rig, 1, 1), Ok(false));
    rig.pass(6_000);
    assert_eq!(
        [3, 4, 1].map(|id| send(&mut rig, id, 0)),
        [Ok(false), full(4), Ok(true)]
    );
}

#[test]
fn a_follower_keeps_more_producers_than_its_own_limit() {
    let mut rig = limited(2);
    for id in 0..6 {
        let mut bytes = batch_of(b"value", START_MS, Some((id, 0)));
        let mut header = batch::validate(&bytes).unwrap();
        batch::stamp(&mut bytes, &mut header, Offset(id as u64), LeaderEpoch(1), None);
        rig.call(|store, now, out| store.copy(now, 9, P, BufSlice::copy_of(&bytes), true, out));
    }
    rig.settle();
    truncate(&mut rig, 5);
    for checkpoint in [false, true, false] {
        for id in 0..5 {
            assert_eq!(send(&mut rig, id, 0), Ok(true), "producer {id}");
        }
        assert_eq!(send(&mut rig, 9, 0), full(9));
        if checkpoint {
            rig.checkpoint();
        }
        rig = rig.restart(Crash::Power);
    }
}

#[test]
fn a_truncation_neither_revives_producers_nor_extends_their_life() {
    let mut rig = limited(10);
    let known = |rig: &Rig| rig.store.producers(P).map(|(id, _)| id).collect::<Vec<_>>();
    for id in [1, 2] {
        assert_eq!(send(&mut rig, id, 0), Ok(false));
        rig.pass(6_000);
    }
    // More than the table caches, so that it needs a rebuild.
    (0..6).for_each(|sequence| assert_eq!(send(&mut rig, 3, sequence), Ok(false)));
    truncate(&mut rig, 2);
    assert_eq!(send(&mut rig, 3, 0), Ok(false));
    assert_eq!(known(&rig), [2, 3]);
    rig.pass(6_000);
    assert_eq!(known(&rig), [3]);
}
