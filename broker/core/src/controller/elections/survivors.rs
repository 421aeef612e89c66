//! The controller makes a replica a partition's only candidate for leadership only after a fresh heartbeat from its broker.
//!
//! A dead host counts as alive until its session expires. Example with `min.insync.replicas=1` and ISR {1, 2}: the host of
//! node 1 dies, and node 2 restarts. ISR {1} would declare node 2 incomplete, although nothing is committed without it. If
//! node 1 has lost its disk, only an unclean election is left. With the change postponed, both leave the ISR together and
//! stay eligible. A live survivor loses one round trip.

use std::collections::{BTreeMap, BTreeSet};

use super::rules::PartitionInputs;
use crate::controller::ChunkId;
use crate::metadata::records::PartitionRecord;
use crate::{Canary, NodeId};

/// The replica that `next` leaves as the only candidate of a larger ISR, if that change can wait.
pub(super) fn sole_survivor(
    record: &PartitionRecord,
    next: &PartitionRecord,
    inputs: &PartitionInputs<'_>,
) -> Option<NodeId> {
    // A lowered minimum must clear the eligible set at once, and an input is used only once.
    let has_only_isr = |it: &PartitionRecord| it.eligible.is_empty() && !it.has_voters();
    let can_wait = has_only_isr(record) && inputs.is_empty() && !Canary::ShrinksToSilentBroker.is_on();
    match next.isr[..] {
        [node] if can_wait && record.isr.len() > 1 && has_only_isr(next) => Some(node),
        _ => None,
    }
}

/// The chunks with a change that waits for a [`sole_survivor`].
#[derive(Debug, Default)]
pub(super) struct Survivors {
    /// By the broker whose heartbeat they wait for.
    postponed: BTreeMap<NodeId, BTreeSet<ChunkId>>,
    /// The brokers that have sent it since a chunk was last computed.
    confirmed: BTreeMap<ChunkId, Vec<NodeId>>,
}

impl Survivors {
    pub(super) fn postpone(&mut self, chunk: ChunkId, node: NodeId) {
        self.postponed.entry(node).or_default().insert(chunk);
    }

    pub(super) fn is_postponed(&self, chunk: ChunkId) -> bool {
        self.postponed.values().any(|chunks| chunks.contains(&chunk))
    }

    /// Records a broker's heartbeat. Returns the chunks to compute again.
    pub(super) fn confirm(&mut self, node: NodeId) -> BTreeSet<ChunkId> {
        let chunks = self.release(node);
        for chunk in &chunks {
            self.confirmed.entry(*chunk).or_default().push(node);
        }
        chunks
    }

    /// Stops waiting for a broker. Returns the chunks to compute again.
    pub(super) fn release(&mut self, node: NodeId) -> BTreeSet<ChunkId> {
        self.postponed.remove(&node).unwrap_or_default()
    }

    /// The brokers that may become sole survivors in this computation of a chunk.
    pub(super) fn take_confirmed(&mut self, chunk: ChunkId) -> Vec<NodeId> {
        self.confirmed.remove(&chunk).unwrap_or_default()
    }
}
