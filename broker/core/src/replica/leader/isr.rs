//! ISR changes: the leader proposes them, and the controller's partition record decides.

use ringfence_protocol::native::InSync;

use super::Leader;
use super::progress::Progress;
use crate::metadata::records::PartitionRecord;
use crate::{Canary, MonoTime, NodeId, Offset};

/// An undecided ISR proposal is resent after this interval.
const PROPOSAL_RETRY_NS: u64 = 500_000_000;
/// Backoff before proposing a follower again that the controller rejected. Such a follower is shutting down or gone.
const REJECTION_BACKOFF_NS: u64 = 3_000_000_000;
/// A follower that left the ISR this many times within [`FLAP_WINDOW_NS`] must keep up for [`FLAP_REJOIN_DELAY_NS`] before it rejoins.
/// Otherwise a follower starved of I/O would flap forever. The delay is waived below `min.insync.replicas`, where it
/// would block all `acks=all` writes.
pub(super) const FLAP_SHRINKS: usize = 3;
pub const FLAP_WINDOW_NS: u64 = 600_000_000_000;
const FLAP_REJOIN_DELAY_NS: u64 = 30_000_000_000;

impl Leader {
    /// Each node with the generation in which it reported its progress.
    pub(crate) fn members(&self, nodes: &[NodeId]) -> Vec<InSync> {
        let member = |node: &NodeId| InSync {
            node: *node,
            generation: self.generation(*node),
        };
        nodes.iter().map(member).collect()
    }

    /// Applies a newer partition record of the same leader epoch, which resolves all pending ISR proposals. Returns
    /// whether the high watermark advanced.
    pub fn update(&mut self, now: MonoTime, record: &PartitionRecord) -> bool {
        if record.partition_epoch <= self.partition_epoch {
            return false;
        }
        if self.isr != record.isr && !(self.have_confirmed(&self.isr) && self.have_confirmed(&record.isr)) {
            self.confirmations.extend(now);
        }
        for node in self.isr.iter().filter(|node| !record.isr.contains(node)) {
            let times = self.isr_removals.entry(*node).or_default();
            times.retain(|at| now.since(*at) < FLAP_WINDOW_NS);
            times.push(now);
            if let Some(progress) = self.followers.get(node) {
                let at = progress.last_caught_up_at(self.accepted_end, self.durability);
                self.at_removal
                    .insert(*node, (progress.counted(self.durability), at));
            }
            // The node may have restarted on another disk, so only fetches from now on may bring it back into the ISR.
            self.followers.remove(node);
        }
        if self.isr == record.isr {
            let refused = self.proposals.iter().flatten();
            for node in refused.filter(|node| !record.isr.contains(node)) {
                if let Some(progress) = self.followers.get_mut(node) {
                    progress.refused_at = Some(now);
                }
            }
        }
        self.partition_epoch = record.partition_epoch;
        self.replicas.clone_from(&record.replicas);
        self.full_replicas = record.full_replica_count();
        self.isr.clone_from(&record.isr);
        self.proposals.clear();
        self.joiner = None;
        self.quorum.update(now, record);
        self.handover.on_isr(self.has_min_isr());
        self.followers.retain(|node, _| record.replicas.contains(node));
        self.advance()
    }

    /// Whether the ISR may change soon: the partition is under-replicated, or a proposal is pending or due.
    #[must_use]
    pub(crate) fn may_change_isr(&self) -> bool {
        self.is_under_replicated() || !self.proposals.is_empty() || self.may_change_quorum()
    }

    /// Checks for an ISR shrink or expansion. `lag` is `replica.lag.time.max.ms` in nanoseconds. Returns the ISR to
    /// propose to the controller if it differs from the current one, or if a pending proposal has to be withdrawn.
    pub fn propose_isr(&mut self, now: MonoTime, lag: u64) -> Option<Vec<NodeId>> {
        if !self.has_followers() {
            return None;
        }
        let (end, durability) = (self.accepted_end, self.durability);
        let is_late = |progress: &Progress| now.since(progress.last_caught_up_at(end, durability)) > lag;
        // Fast path for a healthy partition: a shard checks thousands of them.
        if self.followers.len() + 1 == self.replicas.len()
            && !self.followers.values().any(is_late)
            && !self.is_under_replicated()
            && self.proposals.is_empty()
        {
            for progress in self.followers.values_mut() {
                progress.within_lag_since = progress.within_lag_since.or(Some(now));
            }
            return None;
        }
        let is_late = |node: &NodeId| now.since(self.last_caught_up_at(*node)) > lag;
        let late: Vec<NodeId> = self.replicas.iter().copied().filter(is_late).collect();
        self.propose_isr_without(now, &late)
    }

    /// Like [`Leader::propose_isr`], with the lagging followers given in `late`.
    pub fn propose_isr_without(&mut self, now: MonoTime, late: &[NodeId]) -> Option<Vec<NodeId>> {
        for (node, progress) in &mut self.followers {
            progress.within_lag_since =
                if late.contains(node) { None } else { progress.within_lag_since.or(Some(now)) };
        }
        let new_isr: Vec<NodeId> = self
            .replicas
            .iter()
            .copied()
            .filter(|node| {
                *node == self.me
                    || if self.isr.contains(node) { !late.contains(node) } else { self.may_join(now, *node) }
            })
            .collect();
        let mut current_isr = self.isr.clone();
        current_isr.sort_by_key(|node| self.replicas.iter().position(|replica| replica == node));
        let settled = new_isr == current_isr && self.proposals.is_empty();
        let already_proposed =
            self.proposals.last() == Some(&new_isr) && now < self.proposed_at + PROPOSAL_RETRY_NS;
        if settled || already_proposed {
            return None;
        }
        if Canary::ForgottenProposal.is_on() {
            self.proposals.clear();
        }
        // Keep each proposal once, the newest last. Otherwise the list would grow without bound while the controller is
        // unreachable.
        self.proposals.retain(|isr| *isr != new_isr);
        self.proposals.push(new_isr.clone());
        self.proposed_at = now;
        Some(new_isr)
    }

    /// Returns when `node` was last caught up, or the start of the epoch if it has no recorded progress.
    pub(super) fn last_caught_up_at(&self, node: NodeId) -> MonoTime {
        let progress = self.followers.get(&node);
        progress.map_or(self.since, |progress| {
            progress.last_caught_up_at(self.accepted_end, self.durability)
        })
    }

    /// Whether a follower may join the ISR. It must have reached the high watermark, the epoch start and the log start,
    /// and be past any backoff.
    fn may_join(&self, now: MonoTime, node: NodeId) -> bool {
        let min_end = if Canary::JoinsBelowEpochStart.is_on() {
            self.high_watermark
        } else {
            self.high_watermark.max(self.epoch_start)
        };
        self.may_join_at(now, node, min_end)
    }

    /// The same if it had to reach only `min_end`.
    pub(super) fn may_join_at(&self, now: MonoTime, node: NodeId, min_end: Offset) -> bool {
        let Some(progress) = self
            .followers
            .get(&node)
            .filter(|_| !self.kept_out.contains(&node))
        else {
            return false;
        };
        let steady = progress.within_lag_since.map_or(0, |since| now.since(since));
        let is_flapping = self.isr_removals.get(&node).is_some_and(|times| {
            let recent = times.iter().filter(|at| now.since(**at) < FLAP_WINDOW_NS);
            recent.count() >= FLAP_SHRINKS
        });
        progress.within_lag_since.is_some()
            && !self.confirmations.holds_joins()
            && progress
                .refused_at
                .is_none_or(|at| now >= at + REJECTION_BACKOFF_NS)
            && self.counted(node) >= min_end
            && self.log_starts.may_join(node)
            && (!is_flapping || steady >= FLAP_REJOIN_DELAY_NS || !self.has_min_isr())
    }
}
