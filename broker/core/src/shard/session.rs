//! Fences a leader whose controller session has expired, because another broker may have been elected.

use std::cmp::Ordering;

use ringfence_engine::store::Store;
use ringfence_protocol::native::Acks;

use super::Shard;
use super::follower_session::FollowerSessions;
use super::partition::Partition;
use super::partitions::Partitions;
use crate::metadata_cache::MetadataCache;
use crate::replica::leader::Leader;
use crate::{Canary, LeaderEpoch, MonoTime, Now, Offset, PartitionId, WireError};

/// An active follower sends a request within this many nanoseconds.
const FOLLOWER_CONTACT_NS: u64 = 1_000_000_000;

/// What tells whether this broker may still act in the roles that it was given.
pub(super) struct Authority<'a> {
    pub(super) now: Now,
    pub(super) session_expires_at: Option<MonoTime>,
    pub(super) metadata: &'a MetadataCache,
    pub(super) followers: &'a FollowerSessions,
}

impl Authority<'_> {
    /// The leader state of a partition that this node leads in `epoch`, unless another node may have taken over.
    pub(super) fn undisputed_leader<'p>(
        &self,
        partitions: &'p Partitions,
        at: PartitionId,
        epoch: Option<LeaderEpoch>,
    ) -> Option<&'p Leader> {
        let leader = partitions.get(&at)?.leading(epoch).ok();
        leader.filter(|leader| !self.may_be_deposed(at, leader))
    }

    /// The high watermark of a follower that may serve consumers. One outside the ISR could keep them waiting for ever, and
    /// so could one that hears neither the controller nor its leader.
    pub(super) fn follower_watermark(
        &self,
        store: &Store,
        state: Option<&Partition>,
        epoch: Option<LeaderEpoch>,
    ) -> Result<Offset, WireError> {
        let follower = state.and_then(Partition::follower);
        let is_informed =
            !self.is_session_expired() || state.is_some_and(|state| state.attachment.is_fetching());
        let follower = follower.filter(|it| it.is_in_sync() && it.leader().is_some() && is_informed);
        let (follower, view) = follower
            .zip(state.and_then(|state| store.view_at(state.log()?)))
            .ok_or(WireError::NotLeaderOrFollower)?;
        match epoch.map(|epoch| epoch.cmp(&follower.epoch())) {
            Some(Ordering::Less) => Err(WireError::FencedLeaderEpoch),
            Some(Ordering::Greater) => Err(WireError::UnknownLeaderEpoch),
            _ if Canary::FollowerServesUncommitted.is_on() => Ok(view.log_end),
            _ => Ok(follower.high_watermark().min(view.high_watermark)),
        }
    }

    /// Whether the controller has not responded for a session timeout, and so may have elected other leaders.
    pub(super) fn is_session_expired(&self) -> bool {
        self.session_expires_at
            .is_some_and(|until| self.now.instant() > until)
    }

    /// Whether another broker may lead the partition by now, so that records synced only here could be lost.
    ///
    /// That requires an expired controller session, and either a topic that allows unclean elections or an ISR member
    /// that has been silent for [`FOLLOWER_CONTACT_NS`]. Active followers send several requests in that time.
    #[inline]
    pub(super) fn may_be_deposed(&self, at: PartitionId, leader: &Leader) -> bool {
        self.is_session_expired() && self.lacks_proof_of_leadership(at, leader)
    }

    #[cold]
    fn lacks_proof_of_leadership(&self, at: PartitionId, leader: &Leader) -> bool {
        let since = self.now.instant().saturating_sub(FOLLOWER_CONTACT_NS);
        self.may_be_deposed_uncleanly(at, leader)
            || !leader.has_heard_from_isr(since, |follower_id| self.followers.heard_at(follower_id))
    }

    /// Whether an unclean election may have chosen another leader. Fetches from the ISR then prove nothing, and the new
    /// leader may lack records that are committed here.
    #[inline]
    pub(super) fn may_be_deposed_uncleanly(&self, at: PartitionId, leader: &Leader) -> bool {
        self.is_session_expired()
            && leader.has_followers()
            && self
                .metadata
                .topic(at.topic)
                .is_some_and(|topic| topic.settings.unclean)
    }

    /// Whether records that now satisfy `acks` must not be acknowledged, although this node was the leader when it
    /// appended them.
    ///
    /// The session can expire during a slow sync, and the new leader may never have had the records. Records on the
    /// whole ISR survive any clean election.
    #[inline]
    pub(super) fn is_ack_unsafe(&self, state: &Partition, acks: Acks) -> bool {
        if !self.is_session_expired() || Canary::AckPastSession.is_on() {
            return false;
        }
        let at = state.id();
        state.leader().is_some_and(|leader| match acks {
            Acks::None => false,
            Acks::Leader => self.may_be_deposed(at, leader),
            Acks::All => self.may_be_deposed_uncleanly(at, leader),
        })
    }
}

impl Shard {
    pub(super) fn undisputed_leader(
        &self,
        now: Now,
        at: PartitionId,
        epoch: Option<LeaderEpoch>,
    ) -> Option<&Leader> {
        self.authority(now).undisputed_leader(&self.partitions, at, epoch)
    }

    pub(super) fn authority(&self, now: Now) -> Authority<'_> {
        Authority {
            now,
            session_expires_at: self.session_expires_at,
            metadata: &self.metadata,
            followers: &self.follower_sessions,
        }
    }

    pub(super) fn follower_watermark(
        &self,
        now: Now,
        at: PartitionId,
        epoch: Option<LeaderEpoch>,
    ) -> Result<Offset, WireError> {
        self.authority(now)
            .follower_watermark(&self.store, self.partitions.get(&at), epoch)
    }

    pub(super) fn is_session_expired(&self, now: Now) -> bool {
        self.authority(now).is_session_expired()
    }
}
