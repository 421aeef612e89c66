//! The leader's state machine: follower progress, the high watermark, acknowledgements and ISR changes.
//!
//! The high watermark is the lowest *counted end* in the ISR and in every proposed ISR that the controller has not yet
//! decided. It never falls within an epoch, and it stands still while the ISR is below `min.insync.replicas`
//! (`docs/internals/replication.md`). A replica's counted end is its synced offset, or its accepted offset with
//! `durability=memory`. With voters, [`quorum`] has the rule.
//!
//! A follower's offset counts only as far as its log is known to match the leader's: the offset of a fetch that did not
//! diverge, plus what was sent in the same session since. Example: F1 has synced 100..110 in epoch 5, and the high
//! watermark is 100. F2 becomes the leader of epoch 6 and writes different records at those offsets. F1's late
//! acknowledgement of 110 must not commit them.

mod confirmation;
mod handover;
#[cfg(any(test, feature = "sim"))]
mod invariants;
pub mod isr;
mod joining;
mod progress;
mod quorum;

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use ringfence_protocol::native::Acks;

use super::log_start::LogStarts;
use crate::metadata::records::PartitionRecord;
use crate::settings::{Durability, TopicSettings};
use crate::{Canary, LeaderEpoch, MonoTime, NodeId, Offset, WireError};
use progress::Progress;

/// Identifies a follower by node, incarnation and fetch session. Offsets reported in one session prove nothing in
/// another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FollowerIdentity {
    /// The node id.
    pub node: NodeId,
    /// The node's incarnation (boot generation).
    pub generation: u64,
    /// The fetch session, which is one connection.
    pub session: u64,
}

/// A follower's replication lag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReplicaLag {
    /// The follower's node id.
    pub(crate) node: NodeId,
    /// The follower's counted end offset.
    pub(crate) end: Offset,
    /// Nanoseconds since the follower was last caught up.
    pub(crate) lasts: u64,
}

/// A replica's state as the leader in one leader epoch.
///
/// The hash ignores timestamps: leaders that differ only in those make the same decisions, except about which followers
/// lag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leader {
    me: NodeId,
    epoch: LeaderEpoch,
    partition_epoch: u32,
    replicas: Vec<NodeId>,
    isr: Vec<NodeId>,
    /// The ISRs proposed since the last partition record. The controller may already have committed any of them.
    proposals: Vec<Vec<NodeId>>,
    proposed_at: MonoTime,
    durability: Durability,
    min_insync: u32,
    is_read_only: bool,
    /// See [`PartitionRecord::min_isr`].
    full_replicas: u16,
    accepted_end: Offset,
    durable_end: Offset,
    high_watermark: Offset,
    /// The log end offset and the monotonic time at the start of the epoch.
    epoch_start: Offset,
    since: MonoTime,
    followers: BTreeMap<NodeId, Progress>,
    pub(crate) log_starts: LogStarts,
    /// When a failed replica requested the scrub that its resync waits for.
    pub(crate) scrub_since_ms: Option<i64>,
    /// When each node recently left the ISR.
    isr_removals: BTreeMap<NodeId, Vec<MonoTime>>,
    /// For lag metrics: each removed follower's counted end at its removal, and when it was last caught up.
    at_removal: BTreeMap<NodeId, (Offset, MonoTime)>,
    /// [Slow](crate::metadata::slowness) and [unreached](crate::metadata::unreached) followers, which may not join the ISR.
    pub(crate) kept_out: Vec<NodeId>,
    joiner: Option<joining::Joiner>,
    quorum: quorum::QuorumState,
    confirmations: confirmation::Confirmations,
    handover: handover::Handover,
}

impl Leader {
    /// Creates the leader of a partition with one replica, whose log is synced below `durable_end`.
    #[must_use]
    pub fn new(epoch: LeaderEpoch, log_end: Offset, durable_end: Offset, settings: &TopicSettings) -> Leader {
        let mut leader = Leader {
            me: NodeId(0),
            epoch,
            partition_epoch: 0,
            replicas: vec![NodeId(0)],
            isr: vec![NodeId(0)],
            proposals: Vec::new(),
            proposed_at: MonoTime::ZERO,
            durability: settings.durability,
            min_insync: settings.min_insync_replicas,
            is_read_only: settings.is_read_only,
            full_replicas: 1,
            accepted_end: log_end,
            durable_end: durable_end.min(log_end),
            high_watermark: durable_end.min(log_end),
            epoch_start: log_end,
            since: MonoTime::ZERO,
            followers: BTreeMap::new(),
            log_starts: LogStarts::default(),
            scrub_since_ms: None,
            isr_removals: BTreeMap::new(),
            at_removal: BTreeMap::new(),
            kept_out: Vec::new(),
            joiner: None,
            quorum: quorum::QuorumState::default(),
            confirmations: confirmation::Confirmations::default(),
            handover: handover::Handover::default(),
        };
        leader.advance();
        leader
    }

    /// Sets the replicas and the ISR from `record`, as of monotonic time `now`. All offsets below `high_watermark` are
    /// known to be committed.
    #[must_use]
    pub fn with_replicas(
        mut self,
        now: MonoTime,
        me: NodeId,
        record: &PartitionRecord,
        high_watermark: Offset,
    ) -> Leader {
        self.me = me;
        self.partition_epoch = record.partition_epoch;
        self.replicas.clone_from(&record.replicas);
        self.full_replicas = record.full_replica_count();
        self.isr.clone_from(&record.isr);
        self.quorum.update(now, record);
        self.confirmations.restart(now);
        self.handover.on_isr(self.has_min_isr());
        self.since = now;
        self.high_watermark = high_watermark.min(self.accepted_end);
        self.advance();
        self
    }

    /// The leader epoch.
    #[must_use]
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// The partition epoch of the last applied partition record.
    #[must_use]
    pub fn partition_epoch(&self) -> u32 {
        self.partition_epoch
    }

    /// The ISR of the last applied partition record.
    #[must_use]
    pub fn isr(&self) -> &[NodeId] {
        &self.isr
    }

    /// Whether there are other replicas.
    #[must_use]
    pub(crate) fn has_followers(&self) -> bool {
        self.replicas.len() > 1
    }

    /// Whether `follower_id` is one of the other replicas. Any other requester reads only committed records, whatever id it
    /// claims.
    #[must_use]
    pub(crate) fn has_replica(&self, follower_id: FollowerIdentity) -> bool {
        follower_id.node != self.me && self.replicas.contains(&follower_id.node)
    }

    /// Whether acknowledgements wait for `node`, because it is in the ISR or in a proposed ISR.
    #[must_use]
    pub(crate) fn waits_for(&self, node: NodeId) -> bool {
        self.isr.contains(&node) || self.proposals.iter().flatten().any(|member| *member == node)
    }

    /// The exclusive end of the records that consumers may read.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Whether the high watermark has reached the start of the epoch. Until then an earlier leader may have committed
    /// more than the high watermark shows (`docs/internals/replication.md`).
    #[must_use]
    pub(crate) fn is_high_watermark_current(&self) -> bool {
        self.high_watermark >= self.epoch_start
    }

    /// The end of the records that this leader or an earlier one may have committed.
    pub(crate) fn possibly_committed_end(&self) -> Offset {
        if Canary::RepairEndsAtStaleWatermark.is_on() {
            self.high_watermark
        } else {
            self.high_watermark.max(self.epoch_start)
        }
    }

    /// The log end offset, including records that are not yet synced.
    #[must_use]
    pub(crate) fn accepted_end(&self) -> Offset {
        self.accepted_end
    }

    /// The end of the records that are synced here.
    pub(crate) fn durable_end(&self) -> Offset {
        self.durable_end
    }

    /// Whether the topic has `durability=memory`, so that records are acknowledged before they are synced.
    #[must_use]
    pub(crate) fn is_memory(&self) -> bool {
        self.durability == Durability::Memory
    }

    /// Applies changed topic settings. Returns whether the high watermark advanced.
    pub(crate) fn alter(&mut self, settings: &TopicSettings) -> bool {
        self.durability = settings.durability;
        self.min_insync = settings.min_insync_replicas;
        self.is_read_only = settings.is_read_only;
        self.advance()
    }

    /// Records that the log grew to `end`. Returns whether the high watermark advanced.
    #[inline]
    pub fn accepted(&mut self, end: Offset) -> bool {
        self.accepted_end = self.accepted_end.max(end);
        self.durability == Durability::Memory && self.advance()
    }

    /// Records that the log is synced up to `end`. Returns whether the high watermark advanced.
    pub fn durable(&mut self, end: Offset) -> bool {
        self.durable_end = self.durable_end.max(end);
        self.accepted_end = self.accepted_end.max(end);
        self.advance()
    }

    /// Whether the ISR is smaller than the replica set.
    #[must_use]
    pub(crate) fn is_under_replicated(&self) -> bool {
        self.isr.len() < self.replicas.len()
    }

    /// Whether a batch with these acks may be appended now.
    ///
    /// # Errors
    /// `NotEnoughReplicas` for acks=all while too few replicas are in sync.
    pub(crate) fn admit(&self, acks: Acks) -> Result<(), WireError> {
        if acks == Acks::All && !self.has_min_isr() {
            return Err(WireError::NotEnoughReplicas);
        }
        Ok(())
    }

    /// Whether a follower cannot raise its log start. One that has to clear its log first, but lacks the space, does not even fetch.
    pub(crate) fn is_start_stuck(&self, now: MonoTime, node: NodeId, lag: u64) -> bool {
        self.log_starts.is_stuck(node) || (!self.log_starts.knows(node) && now.since(self.since) > lag)
    }

    /// Whether the ISR has at least `min.insync.replicas` members.
    #[must_use]
    pub(crate) fn has_min_isr(&self) -> bool {
        self.isr.len() as u32 >= self.min_isr()
    }

    fn min_isr(&self) -> u32 {
        let replicas = match u32::from(self.full_replicas) {
            _ if Canary::MinIsrExceedsReplicas.is_on() => u32::MAX,
            few if few < self.min_insync && Canary::ThinPartitionCommitsAlone.is_on() => 1,
            replicas => replicas,
        };
        self.min_insync.min(replicas)
    }

    /// The exclusive end of the records that may be acknowledged with `acks`.
    #[must_use]
    pub(crate) fn acknowledged(&self, acks: Acks) -> Offset {
        match acks {
            Acks::None => self.accepted_end,
            Acks::Leader => self.counted_end(),
            Acks::All => self.high_watermark,
        }
    }

    /// Checks a request's leader epoch against the current one.
    ///
    /// # Errors
    /// `FencedLeaderEpoch` when the requester's is older, `UnknownLeaderEpoch` when it is newer.
    pub fn check_epoch(&self, requested: Option<LeaderEpoch>) -> Result<(), WireError> {
        match requested {
            _ if Canary::UnfencedFetch.is_on() => Ok(()),
            Some(requested) if requested < self.epoch => Err(WireError::FencedLeaderEpoch),
            Some(requested) if requested > self.epoch => Err(WireError::UnknownLeaderEpoch),
            _ => Ok(()),
        }
    }

    fn counted_end(&self) -> Offset {
        match self.durability {
            Durability::Sync => self.durable_end,
            Durability::Memory => self.accepted_end,
        }
    }

    fn counted(&self, node: NodeId) -> Offset {
        if node == self.me {
            return self.counted_end();
        }
        let counted = |progress: &Progress| {
            Some(progress.counted(self.durability))
                .filter(|end| progress.acceptance.counts(*end, self.epoch_start))
        };
        self.followers.get(&node).and_then(counted).unwrap_or(Offset(0))
    }

    fn advance(&mut self) -> bool {
        let Some(end) = self.newly_committed_end() else {
            return false;
        };
        self.high_watermark = end;
        true
    }

    #[inline]
    fn newly_committed_end(&self) -> Option<Offset> {
        self.held_for_joiner(self.newly_replicated_end()?)
    }

    /// The lowest counted end of the ISR and its proposals, if that is above the high watermark.
    #[inline]
    fn newly_replicated_end(&self) -> Option<Offset> {
        if !self.quorum.is_off() {
            return Some(self.voted_end()).filter(|end| *end > self.high_watermark && self.has_min_isr());
        }
        let ahead = |node: &NodeId| Some(self.counted(*node)).filter(|end| *end > self.high_watermark);
        let lowest = |end: Offset, nodes: &[NodeId]| {
            nodes
                .iter()
                .try_fold(end, |end, node| Some(end.min(ahead(node)?)))
        };
        let (first, others) = self.isr.split_first().filter(|_| self.has_min_isr())?;
        let end = lowest(ahead(first)?, others)?;
        self.proposals
            .iter()
            .try_fold(end, |end, proposal| lowest(end, proposal))
    }
}

impl Hash for Leader {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.me, self.epoch, self.partition_epoch, self.min_insync).hash(state);
        (&self.replicas, &self.isr, self.proposals.is_empty()).hash(state);
        for node in &self.replicas {
            self.proposals
                .iter()
                .flatten()
                .any(|other| other == node)
                .hash(state);
        }
        (self.accepted_end, self.durable_end).hash(state);
        (self.high_watermark, self.epoch_start).hash(state);
        for progress in self.followers.values() {
            (
                progress.follower_id,
                progress.matched,
                progress.reported_end(self.durability),
            )
                .hash(state);
        }
    }
}

/// Returns the diverging epoch and its end offset if the requester's log diverges from the leader's.
///
/// The requester's log ends at `offset`, and its last record has epoch `last`. `own` is the leader's largest epoch that
/// is not above `last`, and ends at `end`.
#[must_use]
pub fn divergence(
    last: LeaderEpoch,
    offset: Offset,
    (own, end): (LeaderEpoch, Offset),
) -> Option<(LeaderEpoch, Offset)> {
    (own < last || end < offset).then_some((own, end))
}

#[cfg(test)]
mod tests;
