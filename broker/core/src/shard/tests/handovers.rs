//! Planned handovers from node 1 to node 2. The test acts as the controller.

use std::assert_matches;

use ringfence_protocol::native::{Acks, OffsetLookup, ProduceBatch};

use super::replicas::{Nodes, partition};
use super::rig::{MS, batch_of};
use crate::mailbox::control::ControlCommand;
use crate::metadata::handovers::{HandoverId, Phase, PlannedHandover};
use crate::work::{ProduceResult, WorkKind, WorkResult};
use crate::{LeaderEpoch, NodeId, Offset, PartitionId, TopicId, WireError};

const HANDOVER: PlannedHandover = PlannedHandover {
    id: HandoverId(7),
    partition: PartitionId {
        topic: TopicId([1; 16]),
        index: 0,
    },
    epoch: LeaderEpoch(1),
    successor: NodeId(2),
    phase: Phase::Holding,
};

/// All three have five committed records.
fn in_sync() -> Nodes {
    let mut nodes = Nodes::new(3);
    nodes.lead(1, 1, &[1, 2, 3], &[1, 2, 3]);
    nodes.write(1, 5, 100);
    nodes.run(300 * MS);
    nodes
}

fn list(nodes: &mut Nodes, handovers: &[PlannedHandover]) {
    for node in 1..=3 {
        nodes.command(node, ControlCommand::Handovers(handovers.into()));
        nodes.send_metadata(node);
        nodes.command(node, ControlCommand::EndHandovers);
    }
    nodes.run(10 * MS);
}

fn elect(nodes: &mut Nodes) {
    (nodes.record.leader, nodes.record.leader_epoch) = (Some(NodeId(2)), 2);
    nodes.record.partition_epoch += 1;
    let phase = Phase::Ready;
    list(nodes, &[PlannedHandover { phase, ..HANDOVER }]);
}

fn begin_write(nodes: &mut Nodes, node: u32) {
    let batch = ProduceBatch {
        partition: partition(),
        epoch: None,
        records: batch_of(100, None),
    };
    let (acks, batches) = (Acks::All, vec![(0, batch)]);
    nodes.begin(node, WorkKind::produce(acks, batches));
    nodes.run(10 * MS);
}

fn produced(nodes: &mut Nodes) -> Option<ProduceResult> {
    nodes.response().map(|result| match result {
        WorkResult::Produce(mut parts) => parts.remove(0).1,
        other => panic!("{other:?}"),
    })
}

#[test]
fn a_leader_commits_what_it_has_and_refuses_the_rest_without_doubt() {
    let mut nodes = in_sync();
    nodes.disk(3).add_fault(super::stall_journal(200 * MS).at_most(1));
    begin_write(&mut nodes, 1);
    list(&mut nodes, &[HANDOVER]);
    begin_write(&mut nodes, 1);
    assert!(nodes.ready_handovers.is_empty() && produced(&mut nodes).is_none());
    nodes.run(200 * MS);
    assert_eq!(nodes.ready_handovers, [HANDOVER.id]);
    assert_eq!(produced(&mut nodes).unwrap().base_offset, Some(Offset(5)));
    assert!(produced(&mut nodes).is_none());
    elect(&mut nodes);
    let held = produced(&mut nodes).unwrap();
    assert_eq!(
        (held.error, held.in_doubt),
        (Some(WireError::NotLeaderOrFollower), None)
    );
    assert_eq!([1, 2, 3].map(|node| nodes.log_end(node)), [Offset(6); 3]);
}

#[test]
fn a_withdrawal_releases_the_held_writes_in_order() {
    let mut nodes = in_sync();
    list(&mut nodes, &[HANDOVER]);
    (0..2).for_each(|_| begin_write(&mut nodes, 1));
    assert_eq!(nodes.log_end(1), Offset(5));
    list(&mut nodes, &[]);
    let newest_first = [(); 2].map(|()| produced(&mut nodes).unwrap().base_offset);
    assert_eq!(newest_first, [Some(Offset(6)), Some(Offset(5))]);
}

#[test]
fn a_hold_ends_by_itself_and_does_not_begin_again() {
    let mut nodes = in_sync();
    list(&mut nodes, &[HANDOVER]);
    nodes.run(2_000 * MS);
    begin_write(&mut nodes, 1);
    assert!(produced(&mut nodes).is_none());
    nodes.run(600 * MS);
    assert!(
        produced(&mut nodes).is_some_and(|it| it.error.is_none()),
        "the write is still held"
    );
    list(&mut nodes, &[HANDOVER]);
    begin_write(&mut nodes, 1);
    assert_eq!(produced(&mut nodes).unwrap().base_offset, Some(Offset(6)));
}

#[test]
fn the_successor_parks_writes_and_lookups_until_it_can_answer() {
    let mut nodes = in_sync();
    list(&mut nodes, &[HANDOVER]);
    nodes.disk(3).add_fault(super::stall_journal(100 * MS).at_most(1));
    begin_write(&mut nodes, 2);
    let lookup = OffsetLookup {
        partition: partition(),
        current: Some(LeaderEpoch(2)),
        timestamp: -1,
    };
    nodes.begin(
        2,
        WorkKind::ListOffsets(
            ringfence_protocol::native::Isolation::Uncommitted,
            vec![(0, lookup)],
        ),
    );
    assert!(nodes.response().is_none());
    elect(&mut nodes);
    nodes.run(200 * MS);
    assert_eq!(produced(&mut nodes).unwrap().base_offset, Some(Offset(5)));
    let found = nodes.response();
    assert_matches!(&found, Some(WorkResult::ListOffsets(parts)) if parts[0].1.offset == Some(Offset(5)));
}

#[test]
fn a_write_waits_for_a_new_epoch_but_not_for_a_stalled_disk() {
    for (stall_ms, error) in [(100, None), (3_000, Some(WireError::LeaderNotAvailable))] {
        let mut nodes = in_sync();
        nodes
            .disk(2)
            .add_fault(super::stall_journal(stall_ms * MS).at_most(1));
        nodes.lead(2, 2, &[1, 2, 3], &[1, 2, 3]);
        begin_write(&mut nodes, 2);
        assert!(produced(&mut nodes).is_none());
        nodes.run(600 * MS);
        begin_write(&mut nodes, 2);
        nodes.run(600 * MS);
        assert_eq!(produced(&mut nodes).unwrap().error, error);
    }
}

#[cfg(feature = "canary")]
#[test]
#[should_panic(expected = "the write is still held")]
fn an_endless_hold_is_caught() {
    crate::testing::canary::Canary::set(Some(crate::testing::canary::Canary::HoldNeverEnds));
    a_hold_ends_by_itself_and_does_not_begin_again();
}
