//! Appends by handle.

use std::assert_matches;
use std::task::Poll;

use super::*;
use crate::store::validation::Checked;

fn append_at(rig: &mut Rig, log: LogHandle, partition: PartitionId) -> Poll<Result<Offset, AppendError>> {
    let request = AppendRequest {
        token: 9,
        partition,
        epoch: LeaderEpoch(1),
        batch: BufSlice::copy_of(&batch_of(b"value", 5, None)),
        begins_anywhere: false,
        is_awaited: true,
    };
    let batch = Checked::from_coordinator(&request).unwrap();
    let mut result = Poll::Pending;
    rig.call(|store, now, out| result = store.append_at(now, log, &batch, out));
    result.map_ok(|appended| appended.base)
}

#[test]
fn a_result_is_returned_or_reported_but_never_both() {
    let mut rig = Rig::new();
    let log = rig.store.handle_of(P).unwrap();
    assert_eq!(append_at(&mut rig, log, P), Poll::Pending, "there is no file yet");
    assert_eq!(rig.appended().unwrap().base, Offset(0));
    assert_eq!(append_at(&mut rig, log, P), Poll::Ready(Ok(Offset(1))));
    rig.settle();
    assert!(
        !rig.events
            .iter()
            .any(|event| matches!(event, StoreEvent::Appended { .. }))
    );
    assert_eq!(rig.store.view_at(log).unwrap().durable_end, Offset(2));
}

#[test]
fn a_stale_handle_does_not_reach_the_partition_that_is_created_again() {
    let mut rig = Rig::new();
    let stale = rig.store.handle_of(P).unwrap();
    rig.append_durably(b"old");
    rig.call(|store, now, out| store.drop_partition(now, 2, P, out));
    rig.done(2).unwrap();
    rig.store.create(P, "topic", settings());
    assert_ne!(rig.store.handle_of(P).unwrap(), stale);
    assert_eq!(rig.store.view_at(stale), None);
    assert_eq!(
        append_at(&mut rig, stale, P),
        Poll::Ready(Err(AppendError::UnknownPartition(P)))
    );
}

#[test]
fn a_frame_reports_each_log_once_and_before_a_later_command() {
    let mut rig = Rig::new();
    [P, Q].into_iter().for_each(|id| rig.append_to(id, b"first"));
    rig.settle();
    [P, Q, P, Q, P]
        .into_iter()
        .for_each(|id| rig.append_to(id, b"next"));
    rig.call(|store, now, out| store.begin_epoch(now, 2, P, LeaderEpoch(2), out));
    rig.events.clear();
    rig.settle();
    assert_matches!(
        rig.events[..],
        [
            StoreEvent::Durable {
                partition: P,
                end: Offset(4)
            },
            StoreEvent::Durable {
                partition: Q,
                end: Offset(3)
            },
            StoreEvent::Done { token: 2, .. },
        ],
        "{:?}",
        rig.events
    );
}
