//! Who stays a voter under quorum commit.

use super::rig::Rig;
use crate::controller::elections::comparison::candidates;
use crate::metadata::features::incarnation_id;
use crate::wire::{IsrChange, IsrRequest};
use crate::{LeaderEpoch, NodeId, PartitionId, TopicId};

/// Node 1 leads the voters 1, 2 and 3.
fn cluster() -> (Rig, TopicId) {
    let mut rig = Rig::new(3);
    for node in 1..=3 {
        rig.start(node, node as u8);
        rig.brokers
            .get_mut(&node)
            .unwrap()
            .lives
            .push(incarnation_id(node.into()));
    }
    rig.run(3);
    let id = rig.create_on("t", &[&[1, 2, 3]]);
    rig.request_as_leader(id, 0, IsrRequest::BeginQuorum(Vec::new()));
    rig.run(2);
    assert!(rig.record(id, 0).has_voters());
    (rig, id)
}

fn withdraw(rig: &mut Rig, topic: TopicId, node: u32) {
    let record = rig.record(topic, 0);
    rig.brokers.get_mut(&node).unwrap().wanted.push(IsrChange {
        partition: PartitionId { topic, index: 0 },
        leader_epoch: LeaderEpoch(record.leader_epoch),
        partition_epoch: record.partition_epoch,
        request: IsrRequest::Withdraw,
    });
    rig.run(3);
}

/// The controller learns together that a follower asks to leave the ISR, and that it has failed.
fn withdraw_and_fail(rig: &mut Rig, topic: TopicId, node: u32) {
    rig.brokers.get_mut(&node).unwrap().fenced = true;
    withdraw(rig, topic, node);
}

#[test]
fn leaving_the_isr_costs_no_vote() {
    let (mut rig, id) = cluster();
    withdraw_and_fail(&mut rig, id, 3);
    assert_eq!(rig.record(id, 0).isr, [NodeId(1), NodeId(2)]);
    assert_eq!(
        Vec::from_iter(candidates(&rig.record(id, 0))),
        [NodeId(1), NodeId(2), NodeId(3)]
    );
    withdraw(&mut rig, id, 3);
    assert_eq!(
        Vec::from_iter(candidates(&rig.record(id, 0))),
        [NodeId(1), NodeId(2)]
    );
}

#[test]
fn leaving_the_isr_costs_no_eligibility_under_the_default_rule() {
    let mut rig = Rig::new(3);
    let id = rig.create_on("t", &[&[1, 2, 3]]);
    rig.request_isr(id, &[(1, 0), (2, 0)]);
    withdraw_and_fail(&mut rig, id, 2);
    let record = rig.record(id, 0);
    assert_eq!((record.isr, record.eligible), (vec![NodeId(1)], vec![NodeId(2)]));
}

#[test]
fn a_leader_that_is_the_last_voter_leads_again_after_a_restart() {
    let (mut rig, id) = cluster();
    for (node, disk) in [(2, 20), (3, 30), (1, 1)] {
        restart(&mut rig, node, disk);
    }
    let record = rig.record(id, 0);
    assert_eq!((record.leader, record.unclean), (Some(NodeId(1)), false));
}

#[test]
fn a_follower_that_is_the_last_voter_is_not_elected() {
    let (mut rig, id) = cluster();
    for (node, disk) in [(2, 20), (1, 10)] {
        restart(&mut rig, node, disk);
    }
    rig.run(300);
    let record = rig.record(id, 0);
    assert_eq!(
        (record.leader, Vec::from_iter(candidates(&record))),
        (None, vec![NodeId(3)])
    );
}

fn restart(rig: &mut Rig, node: u32, disk: u8) {
    rig.kill(node);
    rig.run(3);
    rig.start(node, disk);
    rig.brokers
        .get_mut(&node)
        .unwrap()
        .lives
        .push(incarnation_id(100 + u64::from(node)));
    rig.run(5);
}
