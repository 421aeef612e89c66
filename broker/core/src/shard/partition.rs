//! A partition's state on its shard: the role, the leader or follower state, and parked produces.

#[cfg(any(test, feature = "sim"))]
mod invariants;

use std::cell::{Cell, RefCell};

use ringfence_engine::formats::remote_span::RemoteSpan;
use ringfence_engine::store::{LogHandle, Store};

use super::fetcher::Attachment;
use super::partitions::Slot;
use super::produce::Parked;
use crate::replica::follower::Follower;
use crate::replica::leader::Leader;
use crate::replica::log_start::LastReport;
use crate::tier::Tier;
use crate::{Canary, LeaderEpoch, NodeId, Offset, PartitionId, WireError};

/// What a replica of a tiered partition has learnt in its role.
#[derive(Debug, Default)]
pub(super) struct TierProgress {
    /// A follower has received it, and not recorded it yet.
    pub(super) leader_span: Option<RemoteSpan>,
    /// A follower reports this local start, and adopts it once it has found the earlier records in the bucket.
    pub(super) deferred_start: Offset,
    /// Of the start in its span.
    pub(super) last_report: LastReport,
    /// A leader takes no writes, because the bucket has other records at their offsets.
    pub(super) is_behind: bool,
}

/// The shard's role for a partition. Only [`Partition::enter`] changes it.
///
/// `BecomingLeader` is the initial role, and follows any but `Deleting` when a newer epoch is assigned. `Leading` and `Failed`
/// follow `BecomingLeader`. `Following` follows any but `Deleting`. `Deleting` follows any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Becoming the leader: the new epoch is being written to the journal.
    BecomingLeader,
    /// The leader epoch is durable, and the partition is served.
    Leading,
    /// The leader epoch could not be made durable.
    Failed,
    /// Another node is the leader, or there is no leader.
    Following,
    /// The replica's deletion is being written to the journal.
    Deleting,
}

/// Bounds of the exponential backoff after a rejected fetch. They are low because a new leader rejects fetches until
/// its epoch is durable, and its acknowledgements then wait for the followers.
const MIN_BACKOFF_MS: u64 = 2;
const MAX_BACKOFF_MS: u64 = 100;

/// A partition of this shard.
#[derive(Debug)]
pub(super) struct Partition {
    id: PartitionId,
    slot: Slot,
    log: Option<LogHandle>,
    /// The bucket may hold records below the log's start.
    is_tiered: bool,
    /// Its topic is [about to be deleted](crate::metadata::closing), and takes only the markers of transactions.
    is_closed: bool,
    role: Role,
    /// The newest leader epoch assigned by the controller.
    assigned_epoch: LeaderEpoch,
    /// The newest epoch that this process has led.
    led_epoch: Option<LeaderEpoch>,
    /// The log has matched a leader's since this process started or last led.
    is_log_copied: bool,
    leader: Option<Leader>,
    follower: Option<Follower>,
    /// The number of appends, replicated batches and truncations pending in the store, and whether one of the latter
    /// two failed.
    pub(super) pending: u32,
    pub(super) failed: bool,
    /// The last truncation failed because the log was unreadable at the truncation point.
    pub(super) truncation_unreadable: bool,
    pub(super) attachment: Attachment,
    /// The log start last reported to the leader.
    pub(super) last_report: LastReport,
    pub(super) tier: TierProgress,
    /// The backoff after the next rejected fetch.
    backoff_ms: u64,
    pub(super) parked: Parked,
    /// The followers to which this leader has sent consumers. Fetches only read the partitions.
    serving_followers: RefCell<Vec<NodeId>>,
    /// Bytes produced and fetched since they were last taken.
    traffic: Cell<u64>,
}

impl Partition {
    /// Creates a partition whose leader epoch is not yet durable.
    pub(super) fn opening(id: PartitionId, slot: Slot) -> Partition {
        Partition {
            id,
            slot,
            log: None,
            is_tiered: false,
            is_closed: false,
            role: Role::BecomingLeader,
            assigned_epoch: LeaderEpoch(0),
            led_epoch: None,
            is_log_copied: false,
            leader: None,
            follower: None,
            pending: 0,
            failed: false,
            truncation_unreadable: false,
            attachment: Attachment::default(),
            last_report: LastReport::default(),
            tier: TierProgress::default(),
            backoff_ms: MIN_BACKOFF_MS,
            parked: Parked::default(),
            serving_followers: RefCell::default(),
            traffic: Cell::new(0),
        }
    }

    pub(super) fn id(&self) -> PartitionId {
        self.id
    }

    #[inline]
    pub(super) fn add_traffic(&self, bytes: usize) {
        self.traffic.set(self.traffic.get() + bytes as u64);
    }

    pub(super) fn take_traffic(&self) -> u64 {
        self.traffic.take()
    }

    pub(super) fn slot(&self) -> Slot {
        self.slot
    }

    /// Its log in the store. Only a replica that is being deleted may lack one.
    pub(super) fn log(&self) -> Option<LogHandle> {
        self.log
    }

    #[inline]
    pub(super) fn is_tiered(&self) -> bool {
        self.is_tiered
    }

    pub(super) fn set_tiered(&mut self, is_tiered: bool) {
        self.is_tiered = is_tiered;
        self.tier.is_behind &= is_tiered;
    }

    #[inline]
    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub(super) fn set_closed(&mut self, is_closed: bool) {
        self.is_closed = is_closed;
    }

    /// The log start that clients see. A replica that was tiered by 0.4.0 may not know it yet.
    #[inline]
    pub(super) fn visible_start(&self, tier: &Tier, store: &Store, local_start: Offset) -> Option<Offset> {
        if self.is_tiered {
            tier.start(store, self.id, local_start).ok()
        } else {
            Some(local_start)
        }
    }

    pub(super) fn set_log(&mut self, log: Option<LogHandle>) {
        self.log = log;
    }

    /// Returns the leader if the partition is served and the request's epoch, if any, is the current one.
    #[inline]
    pub(super) fn leading(&self, epoch: Option<LeaderEpoch>) -> Result<&Leader, WireError> {
        match (self.role, &self.leader) {
            (Role::Leading, Some(leader)) => leader.check_epoch(epoch).map(|()| leader),
            (Role::Leading | Role::BecomingLeader, _) => Err(WireError::LeaderNotAvailable),
            (Role::Failed, _) => Err(WireError::StorageError),
            (Role::Following, _) => Err(WireError::NotLeaderOrFollower),
            (Role::Deleting, _) => Err(WireError::UnknownTopicId),
        }
    }

    pub(super) fn role(&self) -> Role {
        self.role
    }

    pub(super) fn leader(&self) -> Option<&Leader> {
        self.leader.as_ref()
    }

    pub(super) fn leader_mut(&mut self) -> Option<&mut Leader> {
        self.leader.as_mut()
    }

    /// Moves to another role.
    pub(super) fn enter(&mut self, role: Role) {
        let legal = matches!(
            (self.role, role),
            (Role::BecomingLeader, Role::Leading | Role::Failed)
                | (
                    Role::BecomingLeader | Role::Leading | Role::Failed | Role::Following,
                    Role::BecomingLeader | Role::Following
                )
                | (_, Role::Deleting)
        );
        assert!(legal, "partition may not go from {:?} to {role:?}", self.role);
        self.role = role;
        // The follower stays for its high watermark. A response of the old leader could truncate the new epoch.
        if let Some(follower) = &mut self.follower
            && !Canary::NewLeaderKeepsFetching.is_on()
        {
            follower.forget_leader();
        }
    }

    /// The newest leader epoch assigned by the controller.
    pub(super) fn assigned_epoch(&self) -> LeaderEpoch {
        self.assigned_epoch
    }

    pub(super) fn led_epoch(&self) -> Option<LeaderEpoch> {
        self.led_epoch
    }

    /// Starts becoming the leader of `epoch`, which is not yet durable.
    pub(super) fn begin_become_leader(&mut self, epoch: LeaderEpoch) {
        self.enter(Role::BecomingLeader);
        self.assigned_epoch = epoch;
    }

    /// Becomes the leader, once the epoch is durable.
    pub(super) fn lead(&mut self, mut leader: Leader) {
        self.enter(Role::Leading);
        if std::mem::take(&mut self.is_log_copied) {
            leader.mark_log_as_copied();
        }
        self.led_epoch = Some(leader.epoch());
        self.tier.deferred_start = Offset(0);
        self.leader = Some(leader);
        self.follower = None;
        self.serving_followers.take();
    }

    pub(super) fn send_consumer_to(&self, node: NodeId) {
        if !self.has_sent_consumers_to(|other| other == node) {
            self.serving_followers.borrow_mut().push(node);
        }
    }

    /// A follower that a move has removed has sent its consumers back.
    pub(super) fn keep_consumers_on(&mut self, replicas: &[NodeId]) {
        self.serving_followers
            .get_mut()
            .retain(|node| replicas.contains(node));
    }

    pub(super) fn has_sent_consumers_to(&self, matches: impl Fn(NodeId) -> bool) -> bool {
        self.serving_followers.borrow().iter().any(|node| matches(*node))
    }

    /// Becomes a follower, possibly without a leader.
    pub(super) fn follow(&mut self, follower: Follower) {
        self.enter(Role::Following);
        let is_same_epoch = self.assigned_epoch == follower.epoch();
        self.assigned_epoch = follower.epoch();
        self.leader = None;
        self.follower = Some(follower);
        self.invalidate_reports();
        (self.tier.leader_span, self.tier.is_behind) =
            (self.tier.leader_span.filter(|_| is_same_epoch), false);
        self.backoff_ms = MIN_BACKOFF_MS;
    }

    /// The leader may have dropped them, and the log may be about to get a lower start.
    pub(super) fn invalidate_reports(&mut self) {
        self.last_report.invalidate();
        self.tier.last_report.invalidate();
        self.tier.deferred_start = Offset(0);
    }

    /// Whether this process has led the log, or has seen it match a leader's.
    pub(super) fn has_served(&self) -> bool {
        self.is_log_copied || self.led_epoch.is_some()
    }

    /// Returns the backoff in milliseconds after a rejected fetch, and doubles the next one.
    pub(super) fn next_backoff_ms(&mut self) -> u64 {
        let pause = self.backoff_ms;
        self.backoff_ms = (2 * pause).min(MAX_BACKOFF_MS);
        pause
    }

    pub(super) fn on_successful_fetch(&mut self) {
        self.is_log_copied = true;
        self.backoff_ms = MIN_BACKOFF_MS;
    }

    pub(super) fn follower(&self) -> Option<&Follower> {
        self.follower.as_ref()
    }

    pub(super) fn is_in_service(&self) -> bool {
        self.role() != Role::Deleting && self.follower().is_none_or(Follower::is_in_sync)
    }

    pub(super) fn follower_with_attachment(&mut self) -> Option<(&Follower, &mut Attachment)> {
        Some((self.follower.as_ref()?, &mut self.attachment))
    }

    pub(super) fn follower_mut(&mut self) -> Option<&mut Follower> {
        self.follower.as_mut()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "may not go")]
    fn a_dropped_partition_never_leads_again() {
        let mut partition = Partition::opening(PartitionId::default(), Slot::at(0));
        partition.enter(Role::Deleting);
        partition.enter(Role::Leading);
    }
}
