//! Forgotten brokers, duplicate node ids and the replication throttle.

use std::assert_matches;

use ringfence_protocol::native::balance::BalanceRequest;
use ringfence_protocol::native::{ForgetBroker, Refusal, Request, Response, ThrottleRequest};

use super::rig::Rig;
use super::{delete, reassign};
use crate::controller::Event;
use crate::metadata::records::{BROKERS, THROTTLE, TOMBSTONES};
use crate::{BufSlice, NodeId, WireError};

fn forget(node: u32) -> Request<BufSlice> {
    Request::ForgetBroker(ForgetBroker { node: NodeId(node) })
}

#[track_caller]
fn refusal(response: Response<BufSlice>) -> Refusal {
    match response {
        Response::Refused(refusal) => refusal,
        other => panic!("{other:?}"),
    }
}

/// The error with which a broker's heartbeat is refused now.
#[track_caller]
fn refused(rig: &mut Rig, node: u32) -> Option<WireError> {
    rig.responses.clear();
    rig.send_heartbeat(node);
    let responses = std::mem::take(&mut rig.responses);
    let (_, response) = responses.into_iter().next().expect("an answer at once");
    refusal(response).error
}

#[test]
fn a_broker_that_is_gone_for_good_is_forgotten_with_all_that_it_had_to_do() {
    let mut rig = Rig::new(3);
    rig.create("gone", 5, &[]);
    let stays = rig.create("t", 1, &[]);
    assert!(refusal(rig.response(forget(9))).message.contains("no broker 9"));
    assert!(refusal(rig.response(forget(3))).message.contains("is running"));
    rig.kill(3);
    rig.run(1);
    rig.response(delete("gone"));
    rig.run(3);
    let Response::ListDeletions(left) = rig.response(Request::ListDeletions) else {
        panic!("no list");
    };
    assert_eq!(left.len(), 1);
    assert_eq!((&*left[0].name, left[0].partitions), ("gone", 5));
    assert_eq!(
        (&left[0].deleting[..], &left[0].away[..]),
        (&[][..], &[NodeId(3)][..])
    );
    let held = refusal(rig.response(forget(3)));
    assert!(held.message.contains("t partition 0"), "{held:?}");
    rig.response(reassign(0, &[1, 2]));
    rig.run(3);
    assert_eq!(rig.record(stays, 0).dropping, [NodeId(3)]);
    // With a full store nothing changes.
    rig.full = true;
    assert_eq!(
        refusal(rig.response(forget(3))).error,
        Some(WireError::StorageError)
    );
    rig.full = false;
    rig.run(25);
    assert_eq!(rig.controller.metrics().deletions_pending, 1);
    // The broker returns just then, and is refused until its record is removed.
    let call = rig.call(forget(3));
    rig.start(3, 3);
    assert_eq!(refused(&mut rig, 3), Some(WireError::NotController));
    rig.brokers.get_mut(&3).unwrap().up = false;
    rig.run(3);
    assert_matches!(rig.responses.remove(&call), Some(Response::ForgetBroker));
    assert_eq!(rig.controller.metrics().deletions_pending, 0);
    assert!(rig.record(stays, 0).dropping.is_empty());
    let keys: Vec<String> = rig.store.snapshot().into_iter().map(|(key, _)| key).collect();
    assert!(!keys.contains(&format!("{BROKERS}3")) && !keys.iter().any(|key| key.starts_with(TOMBSTONES)));
    rig.take_over();
    rig.run(2);
    rig.create("new", 1, &[]);
    assert_eq!(rig.controller.live().count(), 2, "nobody waits for it");
    rig.start(3, 3);
    rig.run(3);
    assert_eq!(rig.controller.live().count(), 3);
    rig.check_metadata_propagated();
}

/// The next controller reads the tombstone, which still lists the forgotten broker.
#[test]
fn a_deletion_that_waits_for_others_too_waits_for_no_forgotten_broker() {
    let mut rig = Rig::new(4);
    let Response::CreateTopic(made) = rig.response(super::create("t", 4, &[])) else {
        panic!("no topic");
    };
    assert_eq!(rig.record(made.id, 0).replicas.len(), 3);
    for node in [3, 4] {
        rig.kill(node);
    }
    rig.run(1);
    rig.response(delete("t"));
    rig.run(3);
    assert_matches!(rig.response(forget(3)), Response::ForgetBroker);
    assert_eq!(rig.controller.metrics().deletions_pending, 1);
    rig.take_over();
    rig.start(4, 4);
    rig.run(70);
    assert_eq!(rig.controller.metrics().deletions_pending, 0);
}

/// The duplicate reports before the owner of the node id, whose ISR memberships must not go to an empty disk.
#[test]
fn a_take_over_gives_no_place_to_a_second_process() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 1, &[]);
    let first = rig.brokers[&2].clone();
    rig.take_over();
    rig.start(2, 99);
    assert_eq!(refused(&mut rig, 2), Some(WireError::DuplicateBrokerRegistration));
    *rig.brokers.get_mut(&2).unwrap() = first.clone();
    rig.run(3);
    assert_eq!(
        (rig.controller.live().count(), rig.record(id, 0).isr.len()),
        (3, 3)
    );
    // A newer incarnation starts, and then the previous one resumes.
    rig.start(2, 2);
    rig.run(3);
    *rig.brokers.get_mut(&2).unwrap() = first;
    assert_eq!(refused(&mut rig, 2), Some(WireError::DuplicateBrokerRegistration));
}

#[test]
fn a_new_controller_has_the_throttle_of_a_decommission_from_its_first_response() {
    let mut rig = Rig::new(3);
    rig.create_on("t", &[&[1, 3]]);
    let request = BalanceRequest::Decommission {
        node: NodeId(3),
        force: false,
        throttle: Some(1_000),
    };
    rig.step(Event::Balance {
        call: u64::MAX,
        request,
    });
    rig.run(10);
    rig.take_over();
    assert_eq!(rig.controller.effective_throttle(), 1_000);
}

#[test]
fn a_throttle_outlives_its_controller_until_it_is_taken_away() {
    let mut rig = Rig::new(2);
    for (bytes_per_second, records) in [(5_000, 1), (7_000, 1), (0, 0)] {
        let request = Request::Throttle(ThrottleRequest { bytes_per_second });
        assert_matches!(rig.response(request), Response::Throttle);
        rig.take_over();
        rig.run(3);
        assert_eq!(rig.controller.throttle, bytes_per_second);
        let kept = rig
            .store
            .snapshot()
            .into_iter()
            .filter(|(key, _)| key == THROTTLE);
        assert_eq!(kept.count(), records);
    }
}
