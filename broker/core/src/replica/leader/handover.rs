//! When a leader asks to be replaced, because clients cannot get on with it, and when it is ready for a planned handover.

use super::{FollowerIdentity, Leader};
use crate::metadata::records::PartitionRecord;
use crate::{MonoTime, NodeId, Offset};

/// How long live replicas must stay silent. One that has just come back needs a moment to connect.
const SILENCE_NS: u64 = 1_000_000_000;
const RETRY_NS: u64 = 3_000_000_000;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Handover {
    /// A successor that is cut off as well never gets this, so leadership does not go round.
    has_had_min_isr: bool,
    due_at: Option<MonoTime>,
    /// The epoch has begun with a planned handover, whose held writes are on their way here.
    expects_writes: bool,
}

impl Handover {
    pub(super) fn on_isr(&mut self, has_min_isr: bool) {
        self.has_had_min_isr |= has_min_isr;
    }
}

impl Leader {
    /// Whether any member of the ISR could lead without losing the records below `end`, even those written with `acks=1`.
    pub(crate) fn is_on_whole_isr(&self, end: Offset) -> bool {
        let is_committed = self.high_watermark >= end || !self.has_min_isr();
        is_committed && self.isr.iter().all(|node| self.has_synced(*node, end))
    }

    /// The end of the records that every member of the ISR has.
    pub(crate) fn isr_end(&self) -> Offset {
        let ends = self.isr.iter().map(|node| self.counted(*node));
        ends.min().unwrap_or_default()
    }

    pub(crate) fn expect_writes(&mut self) {
        self.handover.expects_writes = true;
    }

    pub(crate) fn expects_writes(&self) -> bool {
        self.handover.expects_writes
    }

    /// Whether the leader is alone below `min.insync.replicas`, although replicas with all committed records are live: they
    /// cannot reach it. For `heard_at` see [`Leader::record_idle_sessions`].
    pub(crate) fn is_isolated(
        &self,
        now: MonoTime,
        record: &PartitionRecord,
        is_live: impl Fn(NodeId) -> bool,
        heard_at: impl Fn(FollowerIdentity) -> Option<MonoTime>,
    ) -> bool {
        let is_heard = |node: &NodeId| {
            let at = self.follower_id(*node).and_then(&heard_at);
            at.is_some_and(|at| now < at + SILENCE_NS)
        };
        self.handover.has_had_min_isr
            && self.isr.len() == 1
            && !self.has_min_isr()
            && record.eligible.iter().copied().any(is_live)
            && !self.replicas.iter().any(is_heard)
    }

    /// Returns whether to send the request now, given whether there is a reason for it.
    pub(crate) fn yields(&mut self, now: MonoTime, has_reason: bool) -> bool {
        let due_at = &mut self.handover.due_at;
        *due_at = has_reason.then(|| due_at.unwrap_or(now + SILENCE_NS));
        let is_due = due_at.is_some_and(|at| at <= now) && self.proposals.is_empty();
        if is_due {
            *due_at = Some(now + RETRY_NS);
        }
        is_due
    }
}
