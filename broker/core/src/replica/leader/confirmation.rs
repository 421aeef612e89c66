//! Keeps a leader whose memory was rolled back from outvoting the only follower with its committed records.
//!
//! A follower that was skipped or out of sync can be too far behind to notice the fork. The rollback breaks the leader's
//! connections, so after any new session the other candidates must *confirm* the log with a fetch, which follows their fork
//! check. Until then nobody joins the ISR. Among voters, the leader also skips nobody, sends only committed records, and does
//! not end the quorum.

use super::Leader;
use crate::metadata::records::PartitionRecord;
use crate::replica::read_failures::OUTAGE_MS;
use crate::{Canary, MonoTime, NodeId, Offset};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Confirmations {
    /// When a follower last opened a session.
    newest_session_at: MonoTime,
    /// The wait for the missing ones times out from here. `None` once it is over.
    waits_from: Option<MonoTime>,
    /// Whether the last review found the wait still on.
    holds_joins: bool,
    /// The leader copied its log from its predecessor and has left nobody behind since, so it has no fork of its own.
    is_log_copied: bool,
}

impl Confirmations {
    pub(super) fn restart(&mut self, now: MonoTime) {
        self.newest_session_at = now;
        self.extend(now);
    }

    pub(super) fn extend(&mut self, now: MonoTime) {
        self.waits_from = (!self.is_log_copied).then_some(now);
    }

    pub(super) fn holds_joins(&self) -> bool {
        self.holds_joins && !Canary::JoinPrecedesConfirmation.is_on()
    }
}

impl Leader {
    /// Spares an ordinary failover the wait for the old leader.
    pub(crate) fn mark_log_as_copied(&mut self) {
        (self.confirmations.is_log_copied, self.confirmations.waits_from) = (true, None);
    }

    pub(super) fn has_confirmed(&self, node: NodeId) -> bool {
        let progress = self.followers.get(&node);
        progress.is_some_and(|it| it.is_heard_since(self.confirmations.newest_session_at))
    }

    pub(super) fn have_confirmed(&self, nodes: &[NodeId]) -> bool {
        nodes
            .iter()
            .all(|node| *node == self.me || self.has_confirmed(*node))
    }

    /// Whether a voter has yet to confirm. One in the ISR is awaited until it leaves.
    #[inline]
    pub(crate) fn awaits_confirmation(&self) -> bool {
        let awaits_absent =
            || self.confirmations.waits_from.is_some() && !Canary::QuorumEndsUnconfirmed.is_on();
        self.has_voters()
            && (!self.have_confirmed(&self.isr)
                || (awaits_absent() && !self.have_confirmed(self.quorum.absent())))
    }

    /// Whether followers get nothing that could win them a log comparison: no uncommitted record, and no epoch.
    #[inline]
    pub(crate) fn withholds_tail(&self) -> bool {
        self.awaits_confirmation() && !Canary::UnconfirmedTailIsSent.is_on()
    }

    /// The end of the records that followers may fetch.
    #[inline]
    pub(crate) fn replicated_end(&self) -> Offset {
        if self.withholds_tail() { self.high_watermark } else { self.accepted_end }
    }

    /// Ends the wait when each missing candidate has used up its `patience`, in nanoseconds. One that has stopped has told the
    /// controller by then.
    pub(crate) fn review_confirmations(
        &mut self,
        now: MonoTime,
        record: &PartitionRecord,
        patience: impl Fn(NodeId) -> u64,
    ) {
        if self.confirmations.is_log_copied {
            let is_settled = record.eligible.is_empty() && self.have_confirmed(&self.isr);
            self.confirmations.is_log_copied = !is_settled;
        }
        let mut candidates = self.isr.iter().copied().chain(record.eligible.iter().copied());
        let waits_from = self.confirmations.waits_from.filter(|from| {
            candidates.any(|node| now.since(*from) < patience(node) && !self.have_confirmed(&[node]))
        });
        (self.confirmations.waits_from, self.confirmations.holds_joins) = (waits_from, waits_from.is_some());
    }

    /// Extends the wait while a fork check retries its reads, until it has had time to give up and claim the partition.
    pub(crate) fn on_probe(&mut self, now: MonoTime) {
        let state = &mut self.confirmations;
        let until = now.min(state.newest_session_at + 2 * OUTAGE_MS * 1_000_000);
        state.waits_from = state.waits_from.map(|from| from.max(until));
    }
}
