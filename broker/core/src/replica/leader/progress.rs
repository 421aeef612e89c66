//! What the leader knows of each follower: how far its log matches, and when it was last caught up.

use std::collections::VecDeque;

use ringfence_protocol::native::FetchPartition;

use super::{FollowerIdentity, Leader, ReplicaLag};
use crate::replica::acceptance::Acceptance;
use crate::settings::Durability;
use crate::{Canary, LeaderEpoch, MonoTime, NodeId, Offset};

/// Maximum log end samples kept per follower to measure its lag in time.
const MAX_LAG_SAMPLES: usize = 64;

/// The leader's view of one follower.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) follower_id: FollowerIdentity,
    /// The follower's log is known to match the leader's up to this offset.
    pub(super) matched: Offset,
    /// The log end and the synced offset, both as reported by the follower.
    position: Offset,
    durable: Offset,
    /// Monotonic time of the follower's last fetch or acknowledgement.
    seen_at: MonoTime,
    /// The same for its last acknowledgement, or else its first fetch.
    acked_at: MonoTime,
    /// The latest time whose leader log end the follower has reached (Kafka's `lastCaughtUpTimeMs`).
    caught_up_at: MonoTime,
    /// Samples of (time, leader log end) that the follower has not reached yet.
    log_end_samples: VecDeque<(MonoTime, Offset)>,
    /// Since when the follower has stayed within the lag limit.
    pub(super) within_lag_since: Option<MonoTime>,
    /// The high watermark last sent to the follower.
    sent_high_watermark: Offset,
    /// When the controller refused to add this incarnation to the ISR.
    pub(super) refused_at: Option<MonoTime>,
    pub(super) acceptance: Acceptance,
}

impl Progress {
    pub(super) fn is_heard_since(&self, at: MonoTime) -> bool {
        self.seen_at >= at
    }

    /// The end offset that the follower reports, which may exceed `matched`.
    pub(super) fn reported_end(&self, durability: Durability) -> Offset {
        match durability {
            Durability::Sync => self.durable,
            Durability::Memory => self.position,
        }
    }

    pub(super) fn counted(&self, durability: Durability) -> Offset {
        let own = self.reported_end(durability);
        if Canary::UnmatchedAck.is_on() { own } else { own.min(self.matched) }
    }

    /// Returns the last activity of the follower's session if the session is open and the follower has reached `end`,
    /// otherwise 0.
    fn idle_seen_at(
        &self,
        end: Offset,
        durability: Durability,
        heard_at: impl Fn(FollowerIdentity) -> Option<MonoTime>,
    ) -> MonoTime {
        if self.counted(durability) >= end {
            heard_at(self.follower_id).unwrap_or(MonoTime::ZERO)
        } else {
            MonoTime::ZERO
        }
    }

    /// Returns when the follower was last caught up. If it has reached the log end `end`, that is when it was last
    /// heard from.
    pub(super) fn last_caught_up_at(&self, end: Offset, durability: Durability) -> MonoTime {
        if self.counted(durability) >= end { self.seen_at } else { self.caught_up_at }
    }
}

impl Leader {
    /// The incarnation of `node` whose progress an ISR proposal relies on, or 0 if the node has not fetched in this
    /// epoch.
    #[must_use]
    pub fn generation(&self, node: NodeId) -> u64 {
        self.followers
            .get(&node)
            .map_or(0, |progress| progress.follower_id.generation)
    }

    /// Whether every other ISR member has been heard from since `since`, which shows that none of them has become the
    /// leader. False if the leader is the only ISR member among several replicas. For `heard_at` see
    /// [`Leader::record_idle_sessions`].
    #[must_use]
    pub(crate) fn has_heard_from_isr(
        &self,
        since: MonoTime,
        heard_at: impl Fn(FollowerIdentity) -> Option<MonoTime>,
    ) -> bool {
        let (end, durability) = (self.accepted_end, self.durability);
        // The controller may have granted a proposal, and elected its new member.
        let members = self
            .isr
            .iter()
            .chain(self.proposals.iter().flatten())
            .chain(self.quorum.absent());
        let mut others = members.filter(|node| **node != self.me);
        others.all(|node| {
            self.followers.get(node).is_some_and(|progress| {
                progress
                    .seen_at
                    .max(progress.idle_seen_at(end, durability, &heard_at))
                    >= since
            })
        }) && (self.isr.len() > 1 || self.replicas.len() == 1)
    }

    /// Records that `node` is registered with incarnation `generation`. Progress reported with a higher generation came
    /// from a disk that has since been replaced, and is dropped. Returns whether there was any.
    pub(crate) fn forget_replaced_disk(&mut self, node: NodeId, generation: u64) -> bool {
        let other = |progress: &Progress| progress.follower_id.generation > generation;
        let is_other = self.followers.get(&node).is_some_and(other);
        is_other && self.followers.remove(&node).is_some()
    }

    /// Records a fetch from a follower whose log matches up to `offset` and is synced up to `durable`. Returns whether
    /// the high watermark advanced.
    pub fn fetched(
        &mut self,
        now: MonoTime,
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
        now: MonoTime,
        follower_id: FollowerIdentity,
        offset: Offset,
        durable: Offset,
        acceptance: Acceptance,
    ) -> bool {
        if !self.has_replica(follower_id) {
            return false;
        }
        if self.follower_id(follower_id.node) != Some(follower_id) {
            self.confirmations.restart(now);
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
                acked_at: now,
                caught_up_at: since,
                log_end_samples: VecDeque::new(),
                within_lag_since: None,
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
        let is_resyncing = offset < progress.matched && !Canary::DroppedCopyCounts.is_on();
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
        now: MonoTime,
        follower_id: FollowerIdentity,
        epoch: LeaderEpoch,
        durable: Offset,
    ) -> bool {
        if epoch != self.epoch && !Canary::UnmatchedAck.is_on() {
            return false;
        }
        let Some(progress) = self.session(follower_id) else {
            return false;
        };
        progress.acked_at = now;
        // An open fetch reports no other position.
        progress.position = progress.position.max(durable.min(progress.matched));
        progress.durable = progress.durable.max(durable);
        self.update_caught_up(now, follower_id.node)
    }

    /// Records the log end of a follower's open fetch. Returns whether the high watermark advanced.
    pub(crate) fn appended(&mut self, now: MonoTime, follower_id: FollowerIdentity, end: Offset) -> bool {
        let Some(progress) = self.session(follower_id) else {
            return false;
        };
        progress.position = progress.position.max(end.min(progress.matched));
        if Canary::AppendedCountsAsSynced.is_on() {
            progress.durable = progress.durable.max(end);
        }
        self.update_caught_up(now, follower_id.node)
    }

    /// Records that a follower has discarded a part, and the high watermark with it.
    pub(crate) fn dropped(&mut self, follower_id: FollowerIdentity) {
        if let Some(progress) = self.session(follower_id) {
            progress.sent_high_watermark = Offset(0);
        }
    }

    /// Whether a follower's fetch may stay open: commits wait for it, and another fetch would show nothing that its
    /// acknowledgements do not.
    #[inline]
    pub fn may_stream(&self, follower_id: FollowerIdentity) -> bool {
        let progress = self.followers.get(&follower_id.node);
        progress.is_some_and(|it| it.follower_id == follower_id && it.acceptance != Acceptance::Missing)
            && self.holds_commits(follower_id.node)
            && self.needs_no_confirmation(follower_id.node)
    }

    /// The same for a follower that commits do not wait for, whose next record is `next`. Its fetch ends where it can accept the epoch.
    pub(crate) fn may_stream_backlog(&self, follower_id: FollowerIdentity, next: Offset) -> bool {
        let is_before_acceptance = next <= self.epoch_start && next < self.replicated_end();
        let progress = self.followers.get(&follower_id.node);
        progress.is_some_and(|it| {
            it.follower_id == follower_id && (it.acceptance != Acceptance::Missing || is_before_acceptance)
        }) && self.needs_no_confirmation(follower_id.node)
    }

    #[inline]
    fn needs_no_confirmation(&self, node: NodeId) -> bool {
        !self.has_voters() || (self.has_confirmed(node) && !self.awaits_confirmation())
    }

    /// Counts session activity as progress for followers at the log end, because they send nothing about an idle
    /// partition. `heard_at` returns the time of a session's last request, or `None` if the session is closed.
    pub(crate) fn record_idle_sessions(&mut self, heard_at: impl Fn(FollowerIdentity) -> Option<MonoTime>) {
        let (end, durability) = (self.replicated_end(), self.durability);
        for progress in self.followers.values_mut() {
            let at = progress.idle_seen_at(end, durability, &heard_at);
            progress.seen_at = progress.seen_at.max(at);
            progress.caught_up_at = progress.caught_up_at.max(at);
        }
    }

    /// Whether a follower needs a response even without records: its high watermark is stale, it has yet to accept the
    /// epoch or to confirm the log, or it must fetch again because its progress was dropped when it left the ISR.
    #[must_use]
    pub(crate) fn needs_response(&self, follower_id: FollowerIdentity) -> bool {
        match self.followers.get(&follower_id.node) {
            Some(progress) if progress.follower_id != follower_id => false,
            Some(progress) => {
                progress.sent_high_watermark < self.high_watermark
                    || (progress.acceptance == Acceptance::Missing && !self.withholds_tail())
                    || (self.has_voters() && !self.has_confirmed(follower_id.node))
            }
            None => self.has_replica(follower_id),
        }
    }

    /// Whether the follower's last fetch has shown that it accepts this epoch.
    pub(crate) fn has_accepted(&self, follower_id: FollowerIdentity) -> bool {
        let progress = self.followers.get(&follower_id.node);
        progress.is_some_and(|progress| progress.acceptance != Acceptance::Missing)
    }

    /// Whether this is a mirror's copy, and an election could still bring back a [tail](crate::mirror::Tails) that the
    /// leader lacks. A follower has truncated its own once it accepts the epoch.
    #[inline]
    pub(crate) fn may_lack_tail(&self) -> bool {
        let has_truncated = |node: &NodeId| {
            let progress = self.followers.get(node);
            *node == self.me || progress.is_some_and(|it| it.acceptance != Acceptance::Missing)
        };
        self.is_read_only && !(self.has_min_isr() && self.isr.iter().all(has_truncated))
    }

    /// Whether a follower has synced records, or has begun to fetch, since that monotonic time.
    pub(crate) fn has_progressed_since(&self, node: NodeId, since: MonoTime) -> bool {
        self.followers.get(&node).is_some_and(|it| it.acked_at >= since)
    }

    pub(crate) fn follower_id(&self, node: NodeId) -> Option<FollowerIdentity> {
        Some(self.followers.get(&node)?.follower_id)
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
    fn update_caught_up(&mut self, now: MonoTime, node: NodeId) -> bool {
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

    /// The lowest log end among the followers whose session `is_live`.
    pub(crate) fn slowest_fetch(&self, is_live: impl Fn(FollowerIdentity) -> bool) -> Option<Offset> {
        let live = self
            .followers
            .values()
            .filter(|progress| is_live(progress.follower_id));
        live.map(|progress| progress.position).min()
    }

    /// The lag of each follower that lacks records or has no recorded progress.
    pub(crate) fn replica_lags(&self, now: MonoTime) -> impl Iterator<Item = ReplicaLag> {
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
            let lasts = now.since(at);
            Some(ReplicaLag { node, end, lasts })
        })
    }
}
