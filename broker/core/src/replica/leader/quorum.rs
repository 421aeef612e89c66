//! The leader's side of [quorum commit](crate::metadata::quorum).
//!
//! A commit skips one follower only in the steady state, in which the ISR is the voters. In any other state it waits for all
//! voters, and the leader asks to end the quorum.

use super::Leader;
use crate::metadata::quorum::Quorum;
use crate::metadata::records::PartitionRecord;
use crate::metadata::slowness::least_copies;
use crate::settings::Durability;
use crate::wire::IsrRequest;
use crate::{Canary, MonoTime, NodeId, Offset};

/// An undecided request is repeated after this long.
const RETRY_NS: u64 = 500_000_000;
/// The pause after a refusal. Each request costs a write to etcd.
const BEGIN_BACKOFF_NS: u64 = 30_000_000_000;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct QuorumState {
    mode: Quorum,
    /// The voters outside the ISR.
    absent: Vec<NodeId>,
    is_moving: bool,
    /// The topic has `commit.rule=quorum`.
    is_wanted: bool,
    /// The request since the last partition record, which the controller may already have granted.
    requested: Option<IsrRequest>,
    next_request_at: MonoTime,
}

impl QuorumState {
    pub(super) fn update(&mut self, now: MonoTime, record: &PartitionRecord) {
        let is_refused = record.quorum == self.mode;
        self.next_request_at = match self.requested.take() {
            Some(IsrRequest::BeginQuorum(_)) if is_refused => now + BEGIN_BACKOFF_NS,
            Some(_) if is_refused => self.next_request_at,
            Some(_) => MonoTime::ZERO,
            None => self.next_request_at,
        };
        (self.mode, self.is_moving) = (record.quorum, record.is_moving());
        self.absent = record
            .eligible
            .iter()
            .copied()
            .filter(|_| record.has_voters())
            .collect::<Vec<_>>();
    }

    #[inline]
    pub(super) fn is_off(&self) -> bool {
        self.mode == Quorum::Off
    }

    pub(super) fn absent(&self) -> &[NodeId] {
        &self.absent
    }
}

impl Leader {
    /// Applies the topic's `commit.rule`. Returns whether the high watermark advanced.
    pub(crate) fn want_quorum(&mut self, is_wanted: bool) -> bool {
        std::mem::replace(&mut self.quorum.is_wanted, is_wanted) != is_wanted && self.advance()
    }

    /// Whether an ISR member may lack committed records.
    pub(crate) fn has_voters(&self) -> bool {
        !self.quorum.is_off()
    }

    /// Whether a follower is known to have synced the records below `offset`.
    pub(crate) fn has_synced(&self, node: NodeId, offset: Offset) -> bool {
        self.counted(node) >= offset
    }

    fn should_have_quorum(&self) -> bool {
        let quorum = &self.quorum;
        quorum.is_wanted
            && quorum.mode != Quorum::Ending
            && quorum.absent.is_empty()
            && !quorum.is_moving
            && self.durability == Durability::Sync
            && self.isr.len() > least_copies(self.min_isr())
    }

    pub(crate) fn may_change_quorum(&self) -> bool {
        self.should_have_quorum() == self.quorum.is_off() || self.quorum.requested.is_some()
    }

    /// Whether the quorum should end, and the leader has not asked for that yet. Commits may be waiting.
    #[inline]
    pub(crate) fn has_quorum_to_end(&self) -> bool {
        self.has_voters() && !self.should_have_quorum() && self.quorum.requested.is_none()
    }

    /// The request that begins or ends the quorum, if one is due.
    pub(crate) fn propose_quorum(&mut self, now: MonoTime) -> Option<IsrRequest> {
        if !self.may_change_quorum() || !self.proposals.is_empty() || now < self.quorum.next_request_at {
            return None;
        }
        let request = match self.quorum.is_off() {
            true if !self.have_confirmed(&self.isr) => return None,
            true => IsrRequest::BeginQuorum(self.members(&self.isr)),
            false if self.awaits_confirmation() => return None,
            false if self.has_min_isr() && self.isr.iter().all(|node| self.is_complete(*node)) => {
                IsrRequest::EndQuorum(self.members(&self.isr))
            }
            false => return None,
        };
        (self.quorum.requested, self.quorum.next_request_at) = (Some(request.clone()), now + RETRY_NS);
        Some(request)
    }

    /// Whether a voter could lead without a comparison: it has every committed record, and no deleted one.
    fn is_complete(&self, node: NodeId) -> bool {
        let Some(progress) = self.followers.get(&node) else {
            return node == self.me;
        };
        let has_records = if Canary::QuorumEndsBelowEpochStart.is_on() {
            progress.counted(self.durability) >= self.high_watermark
        } else {
            self.has_synced(node, self.high_watermark.max(self.epoch_start))
        };
        has_records && self.log_starts.may_join(node)
    }

    /// The end of what may be committed with voters.
    pub(super) fn voted_end(&self) -> Offset {
        let proposed = self.proposals.iter().flatten();
        let voters = self.isr.iter().chain(&self.quorum.absent).chain(proposed);
        let ends = voters.map(|node| (self.counted(*node), *node));
        let slowest = ends.clone().min().map(|(_, node)| node);
        let skipped = slowest.filter(|node| self.may_skip(*node));
        let needed = ends.filter(|(_, node)| Some(*node) != skipped);
        needed.map(|(end, _)| end).min().unwrap_or_default()
    }

    fn may_skip(&self, node: NodeId) -> bool {
        let is_steady = if Canary::QuorumSkipsWhileEnding.is_on() {
            true
        } else {
            self.should_have_quorum() && self.quorum.requested.is_none()
        };
        self.has_confirmed(node) && is_steady
    }
}
