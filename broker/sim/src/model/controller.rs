//! The controller: one versioned partition record, changed by the broker's own election code, and the pending ISR
//! changes.

use ringfence_core::controller::elections::rules::{elect, set_isr};
use ringfence_core::metadata::records::PartitionRecord;
use ringfence_engine::types::LeaderEpoch;
use ringfence_protocol::native::NodeId;

use super::NODES;

/// The controller's state for the partition.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Controller {
    /// The current partition record.
    pub(super) record: PartitionRecord,
    /// The ISRs that the leader proposed under the current version. Each request may still arrive.
    pub(super) proposals: Vec<Vec<NodeId>>,
}

impl Controller {
    /// Starts with node 1 as the leader of epoch 1, and a full ISR.
    #[must_use]
    pub(super) fn new() -> Controller {
        let record = PartitionRecord {
            partition_epoch: 1,
            replicas: NODES.to_vec(),
            isr: NODES.to_vec(),
            ..PartitionRecord::single(NodeId(1), LeaderEpoch(1))
        };
        Controller {
            record,
            proposals: Vec::new(),
        }
    }

    /// Queues a leader's ISR change request if it is based on the current record.
    pub(super) fn propose(
        &mut self,
        from: NodeId,
        epoch: LeaderEpoch,
        partition_epoch: u32,
        isr: Vec<NodeId>,
    ) {
        let record = &self.record;
        let is_current = record.leader == Some(from)
            && (record.leader_epoch, record.partition_epoch) == (epoch.0, partition_epoch);
        if is_current && !self.proposals.contains(&isr) {
            self.proposals.push(isr);
            self.proposals.sort();
        }
    }

    /// Applies a pending ISR change.
    pub(super) fn grant(&mut self, at: usize, min_isr: u32) {
        let isr = self.proposals[at].clone();
        self.change(|record| set_isr(record, isr, min_isr));
    }

    /// Expires a node's session, which removes it from the ISR and from leadership. Of the other nodes only `next`
    /// counts as alive.
    pub(super) fn expire(&mut self, node: NodeId, next: NodeId, min_isr: u32) {
        self.change(|record| {
            if record.isr.contains(&node) {
                let isr = record.isr.iter().copied().filter(|other| *other != node);
                set_isr(record, isr.collect(), min_isr);
            }
            if record.leader == Some(node) {
                elect(record, |other| other == next && other != node, min_isr);
            }
        });
    }

    /// Registers a new incarnation of a node with the same disk. If it was the leader, or there is none, `next` is
    /// elected if it may lead.
    pub(super) fn register(&mut self, node: NodeId, next: NodeId, min_isr: u32) {
        if self.record.leader.is_none_or(|leader| leader == node) {
            self.change(|record| elect(record, |other| other == next, min_isr));
        }
    }

    /// Moves leadership to `next`, which is in the ISR.
    pub(super) fn prefer(&mut self, next: NodeId, min_isr: u32) {
        self.change(|record| elect(record, |other| other == next, min_isr));
    }

    /// Returns the nodes that may be elected now, or the nonexistent node 0 if there is none.
    #[must_use]
    pub(super) fn candidates(&self) -> Vec<NodeId> {
        let candidates: Vec<NodeId> = self
            .record
            .isr
            .iter()
            .chain(&self.record.eligible)
            .copied()
            .collect();
        if candidates.is_empty() { vec![NodeId(0)] } else { candidates }
    }

    fn change(&mut self, change: impl FnOnce(&mut PartitionRecord)) {
        let before = self.record.clone();
        change(&mut self.record);
        self.record.isr.sort_unstable();
        self.record.eligible.sort_unstable();
        if self.record != before {
            self.record.partition_epoch += 1;
            self.proposals.clear();
        }
    }
}

impl Default for Controller {
    fn default() -> Controller {
        Controller::new()
    }
}
