//! Replacing a leader that cannot read its newest records, when the follower that claims the partition is unverified.
//!
//! That follower may have been restored, so it must win a [comparison](super::comparison) with another candidate first. The
//! leader's log is left out, because it would win again.

use std::collections::BTreeMap;

use super::comparison::candidates;
use crate::controller::brokers::Brokers;
use crate::metadata::records::PartitionRecord;
use crate::{NodeId, PartitionId};

/// The deposed leaders of leaderless partitions. Losing this costs only time.
#[derive(Debug, Default)]
pub(super) struct UnreadableLeaders(BTreeMap<PartitionId, NodeId>);

impl UnreadableLeaders {
    /// Deposes the leader if the others can be compared without it.
    pub(super) fn on_claim(
        &mut self,
        record: &PartitionRecord,
        at: PartitionId,
        follower: NodeId,
        brokers: &mut Brokers,
    ) {
        let is_live = |node| brokers.may_lead(node, at);
        let Some(leader) = record.leader.filter(|it| has_two_others(record, *it, is_live)) else {
            return tracing::warn!(
                partition = %at, follower = follower.0,
                "the leader cannot read its newest records, and its follower may lack committed ones. Start the missing brokers, \
                 or see 'A replica has stopped' in docs/troubleshooting.md"
            );
        };
        brokers.mark_unverified(leader, std::iter::once(at));
        self.0.insert(at, leader);
    }

    pub(super) fn get(&self, at: PartitionId) -> Option<NodeId> {
        self.0.get(&at).copied()
    }

    pub(super) fn track(&mut self, at: PartitionId, next: &PartitionRecord) {
        if next.leader.is_some() {
            self.0.remove(&at);
        }
    }

    /// The deposed leader, if the replicas that `reports` selects can do without its log.
    pub(super) fn dispensable(
        &self,
        record: &PartitionRecord,
        at: PartitionId,
        reports: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let leader = self.get(at)?;
        debug_assert!(!record.has_voters(), "a commit may have skipped a voter");
        has_two_others(record, leader, reports).then_some(leader)
    }
}

/// Of two candidates, one has every committed record even if the other was restored.
fn has_two_others(record: &PartitionRecord, leader: NodeId, include: impl Fn(NodeId) -> bool) -> bool {
    candidates(record)
        .filter(|node| *node != leader && include(*node))
        .count()
        >= 2
}
