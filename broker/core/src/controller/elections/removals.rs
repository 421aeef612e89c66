//! The replicas that moves have removed recently.
//!
//! A move that keeps its leader begins no leader epoch, because followers would have to compare their logs again while writes
//! wait. If a removed replica is added again, though, a late fetch could describe the copy that it has deleted. A new epoch
//! fences that fetch.

use std::collections::{BTreeSet, VecDeque};

use crate::controller::MS;
use crate::metadata::records::PartitionRecord;
use crate::{MonoTime, NodeId, PartitionId};

/// Several times as long as a follower keeps a connection on which its fetch gets no response.
const MEMORY_NS: u64 = 30_000 * MS;

/// A deleted replica, and the leader epoch in which its deletion was confirmed.
type Removal = (PartitionId, NodeId, u32);

#[derive(Debug, Default)]
pub(super) struct Removals {
    recent: BTreeSet<Removal>,
    expiries: VecDeque<(MonoTime, Removal)>,
}

impl Removals {
    /// Until a broker has confirmed the deletion, the record itself names it.
    pub(super) fn on_deleted(
        &mut self,
        now: MonoTime,
        at: PartitionId,
        record: &PartitionRecord,
        nodes: &[NodeId],
    ) {
        let expired = self.expiries.partition_point(|(until, _)| *until <= now);
        for (_, removal) in self.expiries.drain(..expired) {
            self.recent.remove(&removal);
        }
        for node in nodes {
            let removal = (at, *node, record.leader_epoch);
            if self.recent.insert(removal) {
                self.expiries.push_back((now + MEMORY_NS, removal));
            }
        }
    }

    /// Whether `target` has a replica that was removed in the present epoch, or may have been.
    pub(super) fn readmits(&self, at: PartitionId, record: &PartitionRecord, target: &[NodeId]) -> bool {
        target.iter().any(|node| {
            record.dropping.contains(node) || self.recent.contains(&(at, *node, record.leader_epoch))
        })
    }
}
