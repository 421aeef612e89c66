//! Reassignments: the replication factor, and requests that a full store rejects.

use std::assert_matches;

use ringfence_protocol::native::{AlterTopic, Setting};

use super::*;

pub(super) fn set_minimum(least: u32) -> Request<BufSlice> {
    Request::AlterTopic(AlterTopic {
        name: "t".into(),
        set: vec![Setting {
            key: "min.insync.replicas".into(),
            value: least.to_string(),
        }],
        unset: Vec::new(),
    })
}

#[track_caller]
fn check_refused(rig: &mut Rig, request: Request<BufSlice>, error: WireError) {
    match rig.response(request) {
        Response::Refused(refusal) => assert_eq!(refusal.error, Some(error), "{}", refusal.message),
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn check_done(rig: &mut Rig, request: Request<BufSlice>) {
    let response = rig.response(request);
    assert!(!matches!(response, Response::Refused(_)), "{response:?}");
}

/// The topic's replication factor, on which all brokers must agree.
fn reported_factor(rig: &Rig, id: TopicId) -> u16 {
    let mut factors = rig
        .brokers
        .values()
        .map(|fake| fake.topics[&id].replication_factor());
    let factor = factors.next().unwrap();
    assert!(factors.all(|other| other == factor));
    factor
}

/// The factor given at creation no longer matters.
#[test]
fn a_topic_has_as_many_copies_as_its_partitions() {
    let mut rig = Rig::new(3);
    let id = rig.create_on("t", &[&[1], &[2]]);
    check_done(&mut rig, reassign(0, &[1, 2, 3]));
    rig.catch_up(id);
    assert_eq!(reported_factor(&rig, id), 1, "one of two has moved");
    let grown = Request::AddPartitions(AddPartitions {
        name: "t".into(),
        total: 3,
        assignment: Vec::new(),
        validate_only: false,
    });
    check_done(&mut rig, grown);
    assert_eq!(
        rig.record(id, 2).replicas.len(),
        3,
        "it shall not be the only one with one copy"
    );
    check_done(&mut rig, reassign(1, &[2, 3, 1]));
    rig.catch_up(id);
    assert_eq!(reported_factor(&rig, id), 3);
    check_done(&mut rig, set_minimum(2));
    // With fewer replicas than `min.insync.replicas`, no write would be acknowledged.
    check_refused(&mut rig, reassign(0, &[1]), WireError::InvalidReplicaAssignment);
    check_done(&mut rig, reassign(0, &[1, 2]));
    rig.run(3);
    assert_eq!(reported_factor(&rig, id), 2);
    rig.take_over();
    rig.run(4);
    rig.check_metadata_propagated();
}

#[test]
fn a_move_is_not_taken_back_to_fewer_copies_than_have_to_be_in_sync() {
    let mut rig = Rig::new(3);
    let id = rig.create_on("t", &[&[1]]);
    check_done(&mut rig, reassign(0, &[1, 2, 3]));
    check_done(&mut rig, set_minimum(2));
    check_refused(&mut rig, reassign(0, &[]), WireError::InvalidReplicaAssignment);
    check_done(&mut rig, set_minimum(1));
    check_done(&mut rig, reassign(0, &[]));
    rig.run(3);
    assert_eq!(rig.record(id, 0).replicas, [NodeId(1)]);
}

/// Otherwise the client would wait for ever, or be told that the operation had started.
#[test]
fn a_full_store_refuses_moves_and_elections_and_none_comes_later() {
    let mut rig = Rig::new(4);
    let id = rig.create_on("t", &[&[1, 2, 3]]);
    rig.kill(1);
    rig.run(2);
    rig.start(1, 1);
    rig.run(2);
    rig.catch_up(id);
    let before = rig.record(id, 0);
    assert_eq!((before.leader, before.isr.len()), (Some(NodeId(2)), 3));
    rig.full = true;
    check_refused(&mut rig, reassign(0, &[4, 2, 3]), WireError::StorageError);
    check_refused(&mut rig, elect(ElectionKind::Preferred), WireError::StorageError);
    rig.full = false;
    rig.run(50);
    assert_eq!(rig.record(id, 0), before);
    check_done(&mut rig, reassign(0, &[4, 2, 3]));
    assert_eq!(rig.record(id, 0).adding, [NodeId(4)]);
    assert_eq!(rig.resigned, None);
}

/// Brokers report a deleted replica only once.
#[test]
fn a_full_store_does_not_forget_which_copies_were_deleted() {
    let mut rig = Rig::new(4);
    let id = rig.create_on("t", &[&[1, 2, 3]]);
    check_done(&mut rig, reassign(0, &[1, 2, 4]));
    rig.brokers.get_mut(&3).unwrap().up = false;
    rig.request_isr(id, &[(1, 0), (2, 0), (3, 0), (4, 0)]);
    assert_eq!(rig.record(id, 0).dropping, [NodeId(3)]);
    rig.brokers.get_mut(&3).unwrap().up = true;
    rig.send_heartbeat(3);
    rig.full = true;
    rig.run(3);
    assert_eq!(rig.record(id, 0).dropping, [NodeId(3)], "nothing can be written");
    rig.full = false;
    rig.run(50);
    assert!(rig.record(id, 0).dropping.is_empty());
    rig.check_metadata_propagated();
}

/// Node 4 has the longest log, but is reassigned away during the comparison and must not lead.
#[test]
fn a_removed_replica_is_not_elected() {
    let mut rig = Rig::new(4);
    let id = rig.create_on("t", &[&[1, 2, 3]]);
    check_done(&mut rig, set_minimum(1));
    check_done(&mut rig, reassign(0, &[4, 2, 3]));
    rig.request_isr(id, &[(1, 0)]);
    rig.kill(1);
    rig.run(2);
    assert_eq!(rig.record(id, 0).leader, None);
    for (node, end) in [(2, 10), (3, 9), (4, 20)] {
        rig.brokers.get_mut(&node).unwrap().end = end;
    }
    let elected = rig.call(elect(ElectionKind::Unclean));
    let back = rig.call(reassign(0, &[]));
    rig.run(5);
    assert_matches!(rig.responses.remove(&back), Some(Response::Reassign));
    assert_matches!(rig.responses.remove(&elected), Some(Response::Elect(_)));
    let record = rig.record(id, 0);
    assert_eq!(
        (record.leader, &record.replicas[..]),
        (None, &[NodeId(1), NodeId(2), NodeId(3)][..]),
        "{record:?}"
    );
    let Response::Elect(results) = rig.response(elect(ElectionKind::Unclean)) else {
        panic!()
    };
    assert_eq!(
        results[0].leader,
        Some(NodeId(2)),
        "of those that are left it has most"
    );
    assert_eq!(rig.controller.metrics().illegal_transitions, 0);
}

/// A plan names all replicas, also those that stay.
#[test]
fn a_replica_that_is_away_may_stay_and_gets_no_others() {
    let mut rig = Rig::new(4);
    let id = rig.create_on("t", &[&[1, 2], &[3, 4]]);
    rig.kill(2);
    rig.run(1);
    check_refused(
        &mut rig,
        reassign(1, &[3, 2]),
        WireError::InvalidReplicaAssignment,
    );
    check_done(&mut rig, reassign(0, &[2, 3]));
    let record = rig.record(id, 0);
    assert_eq!(
        (&record.adding, &record.removing),
        (&vec![NodeId(3)], &vec![NodeId(1)])
    );
    check_done(&mut rig, reassign(0, &[2, 4]));
    check_done(&mut rig, reassign(0, &[]));
    let record = rig.record(id, 0);
    assert_eq!(
        (record.replicas, record.adding),
        (vec![NodeId(1), NodeId(2)], vec![]),
        "as it was"
    );
}

#[test]
fn new_partitions_may_have_replicas_on_a_broker_that_is_down() {
    let mut rig = Rig::new(3);
    rig.kill(3);
    rig.run(1);
    let id = rig.create_on("t", &[&[3, 2]]);
    let record = rig.record(id, 0);
    assert_eq!(
        (record.leader, record.replicas),
        (Some(NodeId(2)), vec![NodeId(3), NodeId(2)])
    );
    check_refused(
        &mut rig,
        create_on("offline", &[&[3]]),
        WireError::InvalidReplicaAssignment,
    );
}

#[test]
fn topics_that_are_created_at_once_make_up_for_each_other() {
    let mut rig = Rig::new(4);
    rig.create_on("t", &[&[1], &[1], &[1]]);
    for number in 0..9 {
        rig.call(create(&format!("t{number}"), 1, &[]));
    }
    rig.run(2);
    let mut led = [0; 4];
    for record in rig.controller.topics().flat_map(|topic| &topic.partitions) {
        led[record.replicas[0].0 as usize - 1] += 1;
    }
    assert_eq!(led, [3; 4]);
}

#[test]
fn a_topic_that_the_store_refuses_leaves_no_load() {
    let mut rig = Rig::new(3);
    rig.create("t", 2, &[]);
    let before = rig.controller.load.clone();
    rig.full = true;
    let call = rig.call(create("refused", 5, &[]));
    let pending = std::mem::take(&mut rig.controller.load);
    assert_ne!(pending, before);
    rig.controller.refresh_load();
    assert_eq!(rig.controller.load, pending);
    assert_matches!(rig.await_response(call), Response::Refused(_));
    assert_eq!(rig.controller.load, before);
}

#[test]
fn a_new_topics_id_needs_no_pass_over_the_partitions() {
    let (mut rig, random) = (Rig::new(3), TopicId([7; 16]));
    let Request::CreateTopic(next) = create("next", 1, &[]) else {
        unreachable!()
    };
    rig.controller.new_topic_id(random, &next);
    let id = rig.create_on("t", &[&[1], &[1], &[2]]);
    rig.create("deleted", 7, &[]);
    rig.response(reassign(0, &[3]));
    rig.catch_up(id);
    rig.response(Request::AddPartitions(AddPartitions {
        name: "t".into(),
        total: 200,
        assignment: Vec::new(),
        validate_only: false,
    }));
    rig.response(delete("deleted"));
    let followed = std::mem::take(&mut rig.controller.load);
    let counted = rig.controller.new_topic_id(random, &next);
    assert_eq!(rig.controller.load, followed);
    rig.controller.topics.clear();
    assert_eq!(rig.controller.new_topic_id(random, &next), counted);
    assert_eq!(rig.controller.load, followed);
}
