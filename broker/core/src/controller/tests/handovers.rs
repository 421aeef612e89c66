//! Elections that wait for a planned handover, and moves that need no election.

use std::assert_matches;

use ringfence_protocol::native::{ElectRequest, ElectionKind, Move, ReassignRequest, Request, Response};
use ringfence_protocol::topic_name::OFFSETS_TOPIC;

use super::rig::Rig;
use crate::metadata::handovers::Phase;
use crate::{BufSlice, NodeId, TopicId};

fn reassign(rig: &mut Rig, replicas: &[u32]) {
    let moves = vec![Move {
        partition: 0,
        replicas: replicas.iter().copied().map(NodeId).collect(),
    }];
    let topic = "orders".to_owned();
    let response = rig.response(Request::Reassign(ReassignRequest { topic, moves }));
    assert_matches!(response, Response::Reassign);
}

fn elect() -> Request<BufSlice> {
    Request::Elect(ElectRequest {
        kind: ElectionKind::Preferred,
        topic: "orders".to_owned(),
        partitions: Vec::new(),
    })
}

/// Node 1 leads, and node 2 is preferred. The leader is not ready until the test says so.
fn cluster() -> (Rig, TopicId) {
    let mut rig = Rig::new(4);
    rig.brokers.get_mut(&1).unwrap().holds_handovers = true;
    let topic = rig.create_on("orders", &[&[1, 2, 3]]);
    reassign(&mut rig, &[2, 1, 3]);
    (rig, topic)
}

fn announced(rig: &Rig) -> [usize; 4] {
    [1, 2, 3, 4].map(|node| rig.brokers[&node].handovers.len())
}

#[test]
fn an_election_waits_until_the_leader_is_ready() {
    let (mut rig, topic) = cluster();
    let call = rig.call(elect());
    rig.run(3);
    assert_eq!(
        (rig.record(topic, 0).leader, announced(&rig)),
        (Some(NodeId(1)), [1, 1, 1, 0])
    );
    let leader = rig.brokers.get_mut(&1).unwrap();
    assert_eq!(leader.handovers[0].phase, Phase::Holding);
    leader.holds_handovers = false;
    rig.run(2);
    assert_eq!(rig.record(topic, 0).leader, Some(NodeId(2)));
    assert_eq!(rig.brokers[&2].handovers[0].phase, Phase::Ready);
    assert_matches!(rig.await_response(call), Response::Elect(results) if results[0].error.is_none());
}

#[test]
fn a_leader_that_is_never_ready_stays_and_the_election_is_refused() {
    let (mut rig, topic) = cluster();
    let call = rig.call(elect());
    rig.run(3);
    let first = rig.brokers[&1].handovers[0].id;
    rig.run(rig.settings.handover_ms as usize / 50 - 10);
    let renewed = rig.brokers[&1].handovers[0];
    assert_eq!(
        (rig.record(topic, 0).leader, renewed.phase),
        (Some(NodeId(1)), Phase::Holding)
    );
    assert!(renewed.id > first, "the leader would end its hold");
    rig.run(12);
    assert_eq!(
        (rig.record(topic, 0).leader, announced(&rig)),
        (Some(NodeId(1)), [0; 4])
    );
    assert_matches!(rig.await_response(call), Response::Elect(results) if results[0].error.is_some());
}

#[test]
fn a_move_releases_the_writes_of_a_leader_that_is_not_ready_and_tries_again() {
    let (mut rig, topic) = cluster();
    let patience = rig.settings.handover_ms as usize / 50;
    let moves = vec![Move {
        partition: 0,
        replicas: vec![NodeId(2), NodeId(3)],
    }];
    rig.call(Request::Reassign(ReassignRequest {
        topic: "orders".to_owned(),
        moves,
    }));
    rig.run(patience + 10);
    assert_eq!(
        (rig.record(topic, 0).leader, announced(&rig)),
        (Some(NodeId(1)), [0; 4])
    );
    rig.brokers.get_mut(&1).unwrap().holds_handovers = false;
    rig.run(patience);
    assert_eq!(rig.record(topic, 0).leader, Some(NodeId(2)));
}

#[test]
fn a_failure_does_not_wait_for_a_handover() {
    for (lost, leader) in [(1, 2), (2, 1)] {
        let (mut rig, topic) = cluster();
        rig.call(elect());
        rig.run(1);
        rig.kill(lost);
        rig.run(2);
        assert_eq!(
            (rig.record(topic, 0).leader, announced(&rig)[2]),
            (Some(NodeId(leader)), 0)
        );
    }
}

#[test]
fn a_move_that_keeps_its_leader_begins_an_epoch_only_to_readmit_a_replica() {
    let (mut rig, topic) = cluster();
    let epoch = rig.record(topic, 0).leader_epoch;
    reassign(&mut rig, &[1, 2, 4]);
    rig.catch_up(topic);
    rig.run(5);
    let moved = rig.record(topic, 0);
    assert_eq!(
        (moved.replicas, moved.leader_epoch),
        (vec![NodeId(1), NodeId(2), NodeId(4)], epoch)
    );
    reassign(&mut rig, &[1, 2, 3]);
    assert_eq!(
        rig.record(topic, 0).leader_epoch,
        epoch + 1,
        "a late fetch would count"
    );
}

#[cfg(feature = "canary")]
#[test]
#[should_panic(expected = "a late fetch would count")]
fn a_readmission_in_the_same_epoch_is_caught() {
    crate::testing::canary::Canary::set(Some(crate::testing::canary::Canary::ReadmissionKeepsEpoch));
    a_move_that_keeps_its_leader_begins_an_epoch_only_to_readmit_a_replica();
}

/// Node 2 is to take a coordinator over from node 1, and is still loading.
fn coordinator_in_handover() -> (Rig, TopicId) {
    let mut rig = Rig::new(4);
    rig.brokers.get_mut(&2).unwrap().is_loading = true;
    let (id, topic) = (
        rig.create_on(OFFSETS_TOPIC, &[&[1, 2, 3]]),
        OFFSETS_TOPIC.to_owned(),
    );
    let moves = vec![Move {
        partition: 0,
        replicas: [2, 3].map(NodeId).into(),
    }];
    rig.call(Request::Reassign(ReassignRequest { topic, moves }));
    rig.run(40);
    assert_eq!(
        (rig.record(id, 0).leader, announced(&rig)),
        (Some(NodeId(1)), [1; 4])
    );
    assert_eq!(rig.brokers[&1].handovers[0].phase, Phase::Announced);
    (rig, id)
}

#[test]
fn a_coordinator_serves_until_its_successor_has_loaded() {
    let (mut rig, topic) = coordinator_in_handover();
    rig.brokers.get_mut(&2).unwrap().is_loading = false;
    rig.run(6);
    assert_eq!(rig.record(topic, 0).leader, Some(NodeId(2)));
}

#[test]
fn a_successor_that_never_loads_delays_a_handover_by_five_seconds() {
    let (mut rig, topic) = coordinator_in_handover();
    rig.run(70);
    assert_eq!(rig.record(topic, 0).leader, Some(NodeId(2)));
}
