//! Brokers whose disks are full.

use ringfence_protocol::native::ElectionKind;

use super::elect;
use super::rig::Rig;
use crate::wire::{IsrChange, IsrRequest};
use crate::{LeaderEpoch, NodeId, PartitionId, TopicId};

fn cluster() -> (Rig, TopicId) {
    let mut rig = Rig::new(3);
    let id = rig.create_on("t", &[&[1, 2, 3]]);
    (rig, id)
}

fn set_full(rig: &mut Rig, nodes: &[u32]) {
    for (node, fake) in &mut rig.brokers {
        fake.exhausted = nodes.contains(node);
    }
    rig.run(3);
}

#[test]
fn leadership_moves_to_a_replica_that_can_write_and_back_only_by_a_preferred_election() {
    let (mut rig, id) = cluster();
    set_full(&mut rig, &[1, 2]);
    let moved = rig.record(id, 0);
    assert_eq!((moved.leader, moved.isr.len()), (Some(NodeId(3)), 3));
    rig.response(elect(ElectionKind::Preferred));
    set_full(&mut rig, &[]);
    assert_eq!(rig.record(id, 0), moved);
    rig.response(elect(ElectionKind::Preferred));
    assert_eq!(rig.record(id, 0).leader, Some(NodeId(1)));
    assert_eq!(rig.controller.metrics().illegal_transitions, 0);
}

#[test]
fn a_partition_whose_replicas_are_all_full_keeps_a_leader() {
    let (mut rig, id) = cluster();
    set_full(&mut rig, &[1, 2, 3]);
    let full = rig.record(id, 0);
    rig.run(100);
    assert_eq!((&rig.record(id, 0), full.isr.len()), (&full, 3));
    rig.kill(full.leader.unwrap().0);
    rig.run(3);
    assert!(
        rig.record(id, 0)
            .leader
            .is_some_and(|node| Some(node) != full.leader)
    );
}

#[test]
fn a_follower_that_cannot_copy_leaves_the_isr_at_once_if_the_others_are_enough() {
    let (mut rig, id) = cluster();
    for node in [3, 2] {
        let record = rig.record(id, 0);
        rig.brokers.get_mut(&node).unwrap().wanted.push(IsrChange {
            partition: PartitionId { topic: id, index: 0 },
            leader_epoch: LeaderEpoch(record.leader_epoch),
            partition_epoch: record.partition_epoch,
            request: IsrRequest::Withdraw,
        });
        rig.run(3);
        assert_eq!(rig.record(id, 0).isr, [NodeId(1), NodeId(2)]);
    }
}
