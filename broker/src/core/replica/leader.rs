//! The leader's state machine: follower progress, the high watermark, acknowledgements and ISR changes.
//!
//! The high watermark is the lowest *counted end* in the ISR and in every proposed ISR that the controller has not yet
//! decided. It never falls within an epoch, and it stands still while the ISR is below `min.insync.replicas`
//! (`docs/internals/replication.md`). A replica's counted end is its synced offset, or its accepted offset with
//! `durability=memory`.
//!
//! A follower's offset counts only as far as its log is known to match the leader's: the offset of a fetch that did not
//! diverge, plus what was sent in the same session since. Example: F1 has synced 100..110 in epoch 5, and the high
//! watermark is 100. F2 becomes the leader of epoch 6 and writes different records at those offsets. F1's late
//! acknowledgement of 110 must not commit them.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{Hash, Hasher};

use ringfence_engine::types::{LeaderEpoch, Offset};

use super::acceptance::Acceptance;
use super::log_start::LogStarts;
use crate::canary::{self, Canary};
use crate::core::metadata::records::PartitionRecord;
use crate::protocol::error::WireError;
use crate::protocol::native::{Acks, FetchPartition};
use crate::settings::{Durability, TopicSettings};

/// Maximum log end samples kept per follower to measure its lag in time.
const MAX_LAG_SAMPLES: usize = 64;
/// An undecided ISR proposal is resent after this interval.
const PROPOSAL_RETRY_NS: u64 = 500_000_000;
/// Backoff before proposing a follower again that the controller rejected. Such a follower is shutting down or gone.
const REJECTION_BACKOFF_NS: u64 = 3_000_000_000;
/// A follower that left the ISR this many times within [`FLAP_WINDOW_NS`] must keep up for [`FLAP_REJOIN_DELAY_NS`] before it rejoins.
/// Otherwise a follower starved of I/O would flap forever. The delay is waived below `min.insync.replicas`, where it
/// would block all `acks=all` writes.
const FLAP_SHRINKS: usize = 3;
const FLAP_WINDOW_NS: u64 = 600_000_000_000;
const FLAP_REJOIN_DELAY_NS: u64 = 30_000_000_000;

/// Identifies a follower by node, incarnation and fetch session. Offsets reported in one session prove nothing in
/// another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FollowerIdentity {
    /// The node id.
    pub node: u32,
    /// The node's incarnation (boot generation).
    pub generation: u64,
    /// The fetch session, which is one connection.
    pub session: u64,
}

/// The leader's view of one follower.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Progress {
    follower_id: FollowerIdentity,
    /// The follower's log is known to match the leader's up to this offset.
    matched: Offset,
    /// The fetch offset and the synced offset, both as reported by the follower.
    position: Offset,
    durable: Offset,
    /// Monotonic time of the follower's last fetch or acknowledgement.
    seen_at: u64,
    /// The latest time whose leader log end the follower has reached (Kafka's `lastCaughtUpTimeMs`).
    caught_up_at: u64,
    /// Samples of (time, leader log end) that the follower has not reached yet.
    log_end_samples: VecDeque<(u64, Offset)>,
    /// Since when the follower has stayed within the lag limit.
    steady_since: Option<u64>,
    /// The high watermark last sent to the follower.
    sent_high_watermark: Offset,
    /// When the controller refused to add this incarnation to the ISR.
    refused_at: Option<u64>,
    acceptance: Acceptance,
}

impl Progress {
    /// The end offset that the follower reports, which may exceed `matched`.
    fn reported_end(&self, durability: Durability) -> Offset {
        match durability {
            Durability::Sync => self.durable,
            Durability::Memory => self.position,
        }
    }

    fn counted(&self, durability: Durability) -> Offset {
        let own = self.reported_end(durability);
        match canary::has(Canary::UnmatchedAck) {
            true => own,
            false => own.min(self.matched),
        }
    }

    /// Returns the last activity of the follower's session if the session is open and the follower has reached `end`,
    /// otherwise 0.
    fn idle_seen_at(
        &self,
        end: Offset,
        durability: Durability,
        heard_at: impl Fn(FollowerIdentity) -> Option<u64>,
    ) -> u64 {
        match self.counted(durability) >= end {
            true => heard_at(self.follower_id).unwrap_or(0),
            false => 0,
        }
    }

    /// Returns when the follower was last caught up. If it has reached the log end `end`, that is when it was last
    /// heard from.
    fn last_caught_up_at(&self, end: Offset, durability: Durability) -> u64 {
        match self.counted(durability) >= end {
            true => self.seen_at,
            false => self.caught_up_at,
        }
    }
}

/// A follower's replication lag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaLag {
    /// The follower's node id.
    pub node: u32,
    /// The follower's counted end offset.
    pub end: Offset,
    /// Nanoseconds since the follower was last caught up.
    pub lasts: u64,
}

/// A replica's state as the leader in one leader epoch.
///
/// The hash ignores timestamps: leaders that differ only in those make the same decisions, except about which followers
/// lag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leader {
    me: u32,
    epoch: LeaderEpoch,
    partition_epoch: u32,
    replicas: Vec<u32>,
    isr: Vec<u32>,
    /// The ISRs proposed since the last partition record. The controller may already have committed any of them.
    proposals: Vec<Vec<u32>>,
    proposed_at: u64,
    durability: Durability,
    min_insync: u32,
    accepted_end: Offset,
    durable_end: Offset,
    high_watermark: Offset,
    /// The log end offset and the monotonic time at the start of the epoch.
    epoch_start: Offset,
    since: u64,
    followers: BTreeMap<u32, Progress>,
    pub(crate) log_starts: LogStarts,
    /// When each node recently left the ISR.
    isr_removals: BTreeMap<u32, Vec<u64>>,
    /// For lag metrics: each removed follower's counted end at its removal, and when it was last caught up.
    at_removal: BTreeMap<u32, (Offset, u64)>,
}

impl Leader {
    /// Creates the leader of a partition with one replica, whose log is synced below `durable_end`.
    #[must_use]
    pub fn new(epoch: LeaderEpoch, log_end: Offset, durable_end: Offset, settings: &TopicSettings) -> Leader {
        let mut leader = Leader {
            me: 0,
            epoch,
            partition_epoch: 0,
            replicas: vec![0],
            isr: vec![0],
            proposals: Vec::new(),
            proposed_at: 0,
            durability: settings.durability,
            min_insync: settings.min_insync_replicas,
            accepted_end: log_end,
            durable_end: durable_end.min(log_end),
            high_watermark: durable_end.min(log_end),
            epoch_start: log_end,
            since: 0,
            followers: BTreeMap::new(),
            log_starts: LogStarts::default(),
            isr_removals: BTreeMap::new(),
            at_removal: BTreeMap::new(),
        };
        leader.advance();
        leader
    }

    /// Sets the replicas and the ISR from `record`, as of monotonic time `now`. All offsets below `high_watermark` are
    /// known to be committed.
    #[must_use]
    pub fn among(mut self, now: u64, me: u32, record: &PartitionRecord, high_watermark: Offset) -> Leader {
        self.me = me;
        self.partition_epoch = record.partition_epoch;
        self.replicas.clone_from(&record.replicas);
        self.isr.clone_from(&record.isr);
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
    pub fn isr(&self) -> &[u32] {
        &self.isr
    }

    /// The incarnation of `node` whose progress an ISR proposal relies on, or 0 if the node has not fetched in this
    /// epoch.
    #[must_use]
    pub fn generation(&self, node: u32) -> u64 {
        self.followers
            .get(&node)
            .map_or(0, |progress| progress.follower_id.generation)
    }

    /// Whether every other ISR member has been heard from since `since`, which shows that none of them has become the
    /// leader. False if the leader is the only ISR member among several replicas. For `heard_at` see
    /// [`Leader::listens`].
    #[must_use]
    pub fn is_in_touch(&self, since: u64, heard_at: impl Fn(FollowerIdentity) -> Option<u64>) -> bool {
        let (end, durability) = (self.accepted_end, self.durability);
        let mut others = self.isr.iter().filter(|node| **node != self.me);
        others.all(|node| {
            self.followers.get(node).is_some_and(|progress| {
                progress
                    .seen_at
                    .max(progress.idle_seen_at(end, durability, &heard_at))
                    >= since
            })
        }) && (self.isr.len() > 1 || self.replicas.len() == 1)
    }

    /// Whether there are other replicas.
    #[must_use]
    pub fn has_followers(&self) -> bool {
        self.replicas.len() > 1
    }

    /// Whether `follower_id` is one of the other replicas. Any other requester reads only committed records, whatever id it
    /// claims.
    #[must_use]
    pub fn has_replica(&self, follower_id: FollowerIdentity) -> bool {
        follower_id.node != self.me && self.replicas.contains(&follower_id.node)
    }

    /// Whether acknowledgements wait for `node`, because it is in the ISR or in a proposed ISR.
    #[must_use]
    pub fn waits_for(&self, node: u32) -> bool {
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
    pub fn knows_committed(&self) -> bool {
        self.high_watermark >= self.epoch_start
    }

    /// The log end offset, including records that are not yet synced.
    #[must_use]
    pub fn accepted_end(&self) -> Offset {
        self.accepted_end
    }

    /// Whether the topic has `durability=memory`, so that records are acknowledged before they are synced.
    #[must_use]
    pub fn is_memory(&self) -> bool {
        self.durability == Durability::Memory
    }

    /// Applies changed topic settings. Returns whether the high watermark advanced.
    pub fn alter(&mut self, settings: &TopicSettings) -> bool {
        self.durability = settings.durability;
        self.min_insync = settings.min_insync_replicas;
        self.advance()
    }

    /// Applies a newer partition record of the same leader epoch, which resolves all pending ISR proposals. Returns
    /// whether the high watermark advanced.
    pub fn update(&mut self, now: u64, record: &PartitionRecord) -> bool {
        if record.partition_epoch <= self.partition_epoch {
            return false;
        }
        for node in self.isr.iter().filter(|node| !record.isr.contains(node)) {
            let times = self.isr_removals.entry(*node).or_default();
            times.retain(|at| now.saturating_sub(*at) < FLAP_WINDOW_NS);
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
        self.isr.clone_from(&record.isr);
        self.proposals.clear();
        self.followers.retain(|node, _| record.replicas.contains(node));
        self.advance()
    }

    /// Records that `node` is registered with incarnation `generation`. Progress reported with a higher generation came
    /// from a disk that has since been replaced, and is dropped. Returns whether there was any.
    pub fn replaced(&mut self, node: u32, generation: u64) -> bool {
        let other = |progress: &Progress| progress.follower_id.generation > generation;
        let is_other = self.followers.get(&node).is_some_and(other);
        is_other && self.followers.remove(&node).is_some()
    }

    /// Records that the log grew to `end`. Returns whether the high watermark advanced.
    pub fn accepted(&mut self, end: Offset) -> bool {
        self.accepted_end = self.accepted_end.max(end);
        self.advance()
    }

    /// Records that the log is synced up to `end`. Returns whether the high watermark advanced.
    pub fn durable(&mut self, end: Offset) -> bool {
        self.durable_end = self.durable_end.max(end);
        self.accepted_end = self.accepted_end.max(end);
        self.advance()
    }

    /// Records a fetch from a follower whose log matches up to `offset` and is synced up to `durable`. Returns whether
    /// the high watermark advanced.
    pub fn fetched(
        &mut self,
        now: u64,
        follower_id: FollowerIdentity,
        offset: Offset,
        durable: Offset,
    ) -> bool {
        self.fetched_with(now, follower_id, offset, durable, Acceptance::Durable)
    }

    /// Returns whether `fetch` shows that the follower has accepted this epoch. A partition that never had a record
    /// needs no acceptance.
    pub(crate) fn acceptance(&self, fetch: &FetchPartition) -> Acceptance {
        match fetch.last_fetched_epoch == Some(self.epoch) {
            _ if self.epoch_start.max(fetch.offset) == Offset(0) => Acceptance::Durable,
            true if fetch.durable_end == Some(fetch.offset) => Acceptance::Durable,
            true => Acceptance::WithRecords,
            false => Acceptance::Missing,
        }
    }

    /// [`Leader::fetched`] for a follower that may not have accepted the epoch.
    pub(crate) fn fetched_with(
        &mut self,
        now: u64,
        follower_id: FollowerIdentity,
        offset: Offset,
        durable: Offset,
        acceptance: Acceptance,
    ) -> bool {
        if !self.has_replica(follower_id) {
            return false;
        }
        let since = self.since;
        let progress = self
            .followers
            .entry(follower_id.node)
            .or_insert_with(|| Progress {
                follower_id,
                matched: Offset(0),
                position: Offset(0),
                durable: Offset(0),
                seen_at: now,
                caught_up_at: since,
                log_end_samples: VecDeque::new(),
                steady_since: None,
                sent_high_watermark: Offset(0),
                refused_at: None,
                acceptance,
            });
        if follower_id.generation < progress.follower_id.generation {
            return false;
        }
        if follower_id.generation > progress.follower_id.generation {
            progress.refused_at = None;
        }
        let is_resyncing = offset < progress.matched && !canary::has(Canary::DroppedCopyCounts);
        if progress.follower_id != follower_id || is_resyncing {
            // Reset the progress. The follower may have truncated what an earlier session matched. Or its replica was
            // deleted and is resyncing on the same connection, and the empty log would count as synced up to the old
            // offset.
            (progress.follower_id, progress.matched, progress.durable) = (follower_id, Offset(0), Offset(0));
            (progress.sent_high_watermark, progress.acceptance) = (Offset(0), acceptance);
        }
        progress.acceptance = match acceptance {
            Acceptance::Missing => acceptance,
            _ => progress.acceptance.min(acceptance),
        };
        progress.matched = progress.matched.max(offset);
        progress.position = offset;
        progress.durable = progress.durable.max(durable);
        self.update_caught_up(now, follower_id.node)
    }

    /// Records that the log up to `end` and the current high watermark were sent to a follower in this session.
    pub fn shipped(&mut self, follower_id: FollowerIdentity, end: Offset) {
        let high_watermark = self.high_watermark;
        if let Some(progress) = self.session(follower_id) {
            progress.matched = progress.matched.max(end);
            progress.sent_high_watermark = high_watermark;
        }
    }

    /// Records that a follower in `epoch` has synced up to `durable`. Returns whether the high watermark advanced.
    pub fn acked(
        &mut self,
        now: u64,
        follower_id: FollowerIdentity,
        epoch: LeaderEpoch,
        durable: Offset,
    ) -> bool {
        if epoch != self.epoch && !canary::has(Canary::UnmatchedAck) {
            return false;
        }
        let Some(progress) = self.session(follower_id) else {
            return false;
        };
        progress.durable = progress.durable.max(durable);
        self.update_caught_up(now, follower_id.node)
    }

    /// Counts session activity as progress for followers at the log end, because they send nothing about an idle
    /// partition. `heard_at` returns the time of a session's last request, or `None` if the session is closed.
    pub fn listens(&mut self, heard_at: impl Fn(FollowerIdentity) -> Option<u64>) {
        let (end, durability) = (self.accepted_end, self.durability);
        for progress in self.followers.values_mut() {
            let at = progress.idle_seen_at(end, durability, &heard_at);
            progress.seen_at = progress.seen_at.max(at);
            progress.caught_up_at = progress.caught_up_at.max(at);
        }
    }

    /// Whether a follower needs a response even without records: its high watermark is stale, it has yet to accept the
    /// epoch, or it must fetch again because its progress was dropped when it left the ISR.
    #[must_use]
    pub fn has_news(&self, follower_id: FollowerIdentity) -> bool {
        match self.followers.get(&follower_id.node) {
            Some(progress) if progress.follower_id != follower_id => false,
            Some(progress) => {
                progress.sent_high_watermark < self.high_watermark
                    || progress.acceptance == Acceptance::Missing
            }
            None => self.has_replica(follower_id),
        }
    }

    /// Whether the high watermark has risen since the last response of this session.
    pub(crate) fn owes_high_watermark(&self, follower_id: FollowerIdentity) -> bool {
        let progress = self.followers.get(&follower_id.node);
        progress.is_some_and(|progress| {
            progress.follower_id == follower_id && progress.sent_high_watermark < self.high_watermark
        })
    }

    fn session(&mut self, follower_id: FollowerIdentity) -> Option<&mut Progress> {
        self.followers
            .get_mut(&follower_id.node)
            .filter(|progress| progress.follower_id == follower_id)
    }

    /// Updates a follower's caught-up time after a fetch or acknowledgement. Returns whether the high watermark
    /// advanced.
    fn update_caught_up(&mut self, now: u64, node: u32) -> bool {
        let (end, durability) = (self.accepted_end, self.durability);
        if let Some(progress) = self.followers.get_mut(&node) {
            progress.seen_at = now;
            if progress
                .log_end_samples
                .back()
                .is_none_or(|(_, sample)| *sample < end)
            {
                if progress.log_end_samples.len() == MAX_LAG_SAMPLES {
                    // Replace the newest sample. That can overstate the follower's lag, but never understate it.
                    progress.log_end_samples.pop_back();
                }
                progress.log_end_samples.push_back((now, end));
            }
            let counted = progress.counted(durability);
            while let Some((at, _)) = progress
                .log_end_samples
                .front()
                .filter(|(_, sample)| *sample <= counted)
            {
                progress.caught_up_at = progress.caught_up_at.max(*at);
                progress.log_end_samples.pop_front();
            }
            if counted >= end {
                progress.caught_up_at = now;
            }
        }
        self.advance()
    }

    /// Returns when `node` was last caught up, or the start of the epoch if it has no recorded progress.
    fn last_caught_up_at(&self, node: u32) -> u64 {
        let progress = self.followers.get(&node);
        progress.map_or(self.since, |progress| {
            progress.last_caught_up_at(self.accepted_end, self.durability)
        })
    }

    /// The lowest fetch offset among the followers whose session `is_live`.
    pub(crate) fn slowest_fetch(&self, is_live: impl Fn(FollowerIdentity) -> bool) -> Option<Offset> {
        let live = self
            .followers
            .values()
            .filter(|progress| is_live(progress.follower_id));
        live.map(|progress| progress.position).min()
    }

    /// Whether the ISR is smaller than the replica set.
    #[must_use]
    pub fn is_under_replicated(&self) -> bool {
        self.isr.len() < self.replicas.len()
    }

    /// The lag of each follower that lacks records or has no recorded progress.
    pub fn behind(&self, now: u64) -> impl Iterator<Item = ReplicaLag> {
        let others = self.replicas.iter().copied().filter(|node| *node != self.me);
        others.filter_map(move |node| {
            let at_removal = self.at_removal.get(&node).copied();
            let (end, at) = match self.followers.get(&node) {
                Some(progress) => {
                    let end = progress.counted(self.durability);
                    (end < self.accepted_end).then_some((end, progress.caught_up_at))?
                }
                None if self.isr.contains(&node) => (self.high_watermark, self.since),
                None => at_removal.unwrap_or((Offset(0), self.since)),
            };
            let at = at_removal.map_or(at, |(_, at_removal)| at.max(at_removal));
            let lasts = now.saturating_sub(at);
            Some(ReplicaLag { node, end, lasts })
        })
    }

    /// Whether the ISR may change soon: the partition is under-replicated, or a proposal is pending.
    #[must_use]
    pub fn is_restless(&self) -> bool {
        self.is_under_replicated() || !self.proposals.is_empty()
    }

    /// Checks for an ISR shrink or expansion. `lag` is `replica.lag.time.max.ms` in nanoseconds. Returns the ISR to
    /// propose to the controller if it differs from the current one, or if a pending proposal has to be withdrawn.
    pub fn review(&mut self, now: u64, lag: u64) -> Option<Vec<u32>> {
        if !self.has_followers() {
            return None;
        }
        let (end, durability) = (self.accepted_end, self.durability);
        let is_late =
            |progress: &Progress| now.saturating_sub(progress.last_caught_up_at(end, durability)) > lag;
        // Fast path for a healthy partition: a shard checks thousands of them.
        if self.followers.len() + 1 == self.replicas.len()
            && !self.followers.values().any(is_late)
            && !self.is_under_replicated()
            && self.proposals.is_empty()
        {
            for progress in self.followers.values_mut() {
                progress.steady_since = progress.steady_since.or(Some(now));
            }
            return None;
        }
        let is_late = |node: &u32| now.saturating_sub(self.last_caught_up_at(*node)) > lag;
        let late: Vec<u32> = self.replicas.iter().copied().filter(is_late).collect();
        self.review_without(now, &late)
    }

    /// Like [`Leader::review`], with the lagging followers given in `late`.
    pub fn review_without(&mut self, now: u64, late: &[u32]) -> Option<Vec<u32>> {
        for (node, progress) in &mut self.followers {
            progress.steady_since = match late.contains(node) {
                true => None,
                false => progress.steady_since.or(Some(now)),
            };
        }
        let new_isr: Vec<u32> = self
            .replicas
            .iter()
            .copied()
            .filter(|node| {
                *node == self.me
                    || match self.isr.contains(node) {
                        true => !late.contains(node),
                        false => self.may_join(now, *node),
                    }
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
        if canary::has(Canary::ForgottenProposal) {
            self.proposals.clear();
        }
        // Keep each proposal once, the newest last. Otherwise the list would grow without bound while the controller is
        // unreachable.
        self.proposals.retain(|isr| *isr != new_isr);
        self.proposals.push(new_isr.clone());
        self.proposed_at = now;
        Some(new_isr)
    }

    /// Whether a follower may join the ISR. It must have reached the high watermark, the epoch start and the log start,
    /// and be past any backoff.
    fn may_join(&self, now: u64, node: u32) -> bool {
        let Some(progress) = self.followers.get(&node) else {
            return false;
        };
        let steady = progress.steady_since.map_or(0, |since| now.saturating_sub(since));
        let is_flapping = self.isr_removals.get(&node).is_some_and(|times| {
            let recent = times
                .iter()
                .filter(|at| now.saturating_sub(**at) < FLAP_WINDOW_NS);
            recent.count() >= FLAP_SHRINKS
        });
        let min_end = match canary::has(Canary::JoinsBelowEpochStart) {
            true => self.high_watermark,
            false => self.high_watermark.max(self.epoch_start),
        };
        progress.steady_since.is_some()
            && progress
                .refused_at
                .is_none_or(|at| now >= at + REJECTION_BACKOFF_NS)
            && self.counted(node) >= min_end
            && self.log_starts.may_join(node)
            && (!is_flapping || steady >= FLAP_REJOIN_DELAY_NS || !self.has_enough())
    }

    /// Whether a batch with these acks may be appended now.
    ///
    /// # Errors
    /// `NotEnoughReplicas` for acks=all while too few replicas are in sync.
    pub fn admit(&self, acks: Acks) -> Result<(), WireError> {
        if acks == Acks::All && !self.has_enough() {
            return Err(WireError::NotEnoughReplicas);
        }
        Ok(())
    }

    /// Whether the ISR has at least `min.insync.replicas` members.
    #[must_use]
    pub fn has_enough(&self) -> bool {
        self.isr.len() as u32 >= self.min_insync
    }

    /// The exclusive end of the records that may be acknowledged with `acks`.
    #[must_use]
    pub fn acknowledged(&self, acks: Acks) -> Offset {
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
            _ if canary::has(Canary::UnfencedFetch) => Ok(()),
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

    fn counted(&self, node: u32) -> Offset {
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
        let before = self.high_watermark;
        if self.has_enough() {
            let members = self.isr.iter().chain(self.proposals.iter().flatten());
            let min_end = members.map(|node| self.counted(*node)).min();
            self.high_watermark = before.max(min_end.unwrap_or(before));
        }
        self.high_watermark > before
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
