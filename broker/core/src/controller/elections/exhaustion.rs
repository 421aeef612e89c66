//! Replicas on a shard that lacks space, descriptors or another resource for new records.
//!
//! Unlike a fenced replica, an exhausted one can still lead: it serves reads and deletions, with which the operator makes room. So it
//! only yields to an ISR member that can write. It stays in the ISR until it fails to copy a batch, and then asks to leave.

use super::rules::{elect, set_isr};
use crate::controller::brokers::Brokers;
use crate::metadata::records::PartitionRecord;
use crate::{Canary, NodeId, PartitionId};

/// Moves leadership to an ISR member that can write. `withdrawing` is a replica that asks to leave the ISR, so that acknowledgements need
/// not wait for `replica.lag.time.max.ms`.
pub(super) fn demote_exhausted(
    record: &mut PartitionRecord,
    at: PartitionId,
    brokers: &Brokers,
    withdrawing: Option<NodeId>,
    min_isr: u32,
) {
    let Some(leader) = record.leader else { return };
    let can_write = |node: NodeId| brokers.may_lead(node, at) && !brokers.is_exhausted(node, at);
    if brokers.is_exhausted(leader, at) {
        let is_successor = |node: NodeId| can_write(node) && !brokers.is_unverified(node, at);
        if record.isr.iter().any(|node| is_successor(*node)) && !Canary::ExhaustedLeaderStays.is_on() {
            elect(record, is_successor, min_isr);
        }
    } else if let Some(node) = withdrawing.filter(|node| *node != leader && record.isr.contains(node))
        && can_write(leader)
        // Below the minimum the high watermark would stand still, so the replica would rejoin the ISR at once.
        && record.isr.len() as u32 > min_isr
    {
        let others = record
            .isr
            .iter()
            .copied()
            .filter(|member| *member != node)
            .collect();
        set_isr(record, others, min_isr);
    }
}
