//! What consumer fetches use of their shard: which replica serves a consumer, and how far it may read.

use ringfence_engine::formats::epochs::EpochOf;
use ringfence_engine::store::{self, Store};
use ringfence_protocol::native::FetchPartition;
use ringfence_protocol::topic_name::is_internal_topic;

use super::part::{FetchPart, compare, view_of};
use crate::limits::tuning::Tuning;
use crate::shard::partition::Partition;
use crate::shard::partitions::Partitions;
use crate::shard::session::Authority;
use crate::shard::store_events::StoreCall;
use crate::stats::ShardStats;
use crate::tier::Tier;
use crate::util::table::Table;
use crate::{Canary, LeaderEpoch, NodeId, Offset, PartitionId, WireError};

/// What a fetch's first batch counts for until it is read.
const FIRST_BATCH_BYTES: usize = 1 << 20;
/// So many fetches may read from disk at once, however small the budget is.
const MIN_READING: usize = 16;

pub(in crate::shard) struct Source<'a> {
    pub(super) authority: Authority<'a>,
    pub(super) partitions: &'a Partitions,
    pub(super) store: &'a mut Store,
    pub(super) store_calls: &'a mut Table<StoreCall>,
    pub(super) disk: &'a mut store::Outbox,
    pub(super) tier: &'a mut Tier,
    pub(super) stats: &'a ShardStats,
    /// The memory for the records of all fetches.
    pub(super) max_bytes: usize,
    pub(super) tuning: &'a Tuning,
}

/// The replica that serves a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Replica {
    /// This broker, as the leader.
    Leader,
    /// This broker, as a follower in the consumer's rack.
    Follower,
    /// The follower that the consumer shall fetch from instead.
    Preferred(NodeId),
}

impl Source<'_> {
    #[inline]
    pub(super) fn validate(&self, requested: &FetchPartition) -> Result<FetchPart, EpochOf> {
        let leading = self
            .partitions
            .leading(self.authority.metadata, requested.partition, requested.epoch);
        FetchPart::validate(self.store, leading, requested)
    }

    /// Takes back the refusal of an offset that may be in the bucket. Returns whether it did.
    #[cold]
    pub(super) fn admit_remote(&self, part: &mut FetchPart) -> bool {
        let state = part.state(self.partitions);
        let is_remote = part.slot.is_none()
            && part.error == Some(WireError::OffsetOutOfRange)
            && part.remote_end(self.store, state).is_some();
        if is_remote {
            (part.slot, part.error) = (state.map(Partition::slot), None);
        }
        is_remote
    }

    /// Whether a fetch may read from disk beside `reading` others. Each gets its first batch whatever its limits, so
    /// only their number bounds that memory. A coordinator that loads its log never waits.
    pub(super) fn has_room_for_batch(&self, partition: PartitionId, reading: usize) -> bool {
        reading < (self.max_bytes / FIRST_BATCH_BYTES).max(MIN_READING)
            || self
                .authority
                .metadata
                .topic(partition.topic)
                .is_some_and(|topic| is_internal_topic(&topic.name))
    }

    /// Lets a follower in the consumer's rack serve a part, or sends the consumer to one.
    pub(super) fn select_replica(
        &self,
        nearby: &[NodeId],
        requested: &FetchPartition,
        part: &mut FetchPart,
    ) -> Replica {
        let Some(state) = part.state(self.partitions) else {
            return Replica::Leader;
        };
        if !nearby.contains(&self.authority.metadata.node().node) {
            if let Some(node) = part
                .slot
                .and_then(|_| self.preferred_replica(nearby, state, part.next))
            {
                part.slot = None;
                state.send_consumer_to(node);
                return Replica::Preferred(node);
            }
        } else if part.error == Some(WireError::NotLeaderOrFollower) && self.has_position(state, requested) {
            part.error = self.follower_watermark(Some(state), part.epoch).err();
            if part.error.is_none() {
                part.slot = Some(state.slot());
                let is_deleted = view_of(self.store, state).is_some_and(|view| part.next < view.log_start);
                part.error = is_deleted.then_some(WireError::OffsetOutOfRange);
                return Replica::Follower;
            }
        }
        Replica::Leader
    }

    /// Only the leader tells a consumer that it is ahead of the log, which makes it skip or repeat records. Below the log
    /// start the follower must do so, because some clients would never ask the leader.
    fn has_position(&self, state: &Partition, requested: &FetchPartition) -> bool {
        view_of(self.store, state).is_some_and(|view| {
            requested.offset < view.log_start
                || (requested.offset <= view.log_end
                    && !matches!(compare(self.store, &view, requested), Ok(Some(_))))
        })
    }

    /// An ISR member among `nearby` that has the offset. Without a controller the ISR may be outdated, so there is none.
    fn preferred_replica(&self, nearby: &[NodeId], state: &Partition, offset: Offset) -> Option<NodeId> {
        let authority = &self.authority;
        let leader = state
            .leader()
            .filter(|it| offset <= it.high_watermark() && !authority.is_session_expired())?;
        let mut isr = authority.metadata.partition(state.id())?.isr.iter().copied();
        let serves = |node| {
            leader
                .follower_id(node)
                .is_some_and(|it| authority.followers.is_connected(it))
        };
        let has_offset = |node| {
            leader.log_starts.of(node) <= offset && (!leader.has_voters() || leader.has_synced(node, offset))
        };
        isr.find(|node| nearby.contains(node) && serves(*node) && has_offset(*node))
    }

    pub(super) fn follower_watermark(
        &self,
        state: Option<&Partition>,
        epoch: Option<LeaderEpoch>,
    ) -> Result<Offset, WireError> {
        self.authority.follower_watermark(self.store, state, epoch)
    }

    /// Where a consumer's reads end. `committed_from` is the first offset of a committed fetch.
    #[inline]
    pub(super) fn read_limit(
        &self,
        state: &Partition,
        high_watermark: Offset,
        committed_from: Option<Offset>,
    ) -> Offset {
        let Some(from) = committed_from.filter(|_| !Canary::CommittedReadPassesStableOffset.is_on()) else {
            return high_watermark;
        };
        let stable = self.stable_offset(state, high_watermark).unwrap_or(from);
        (self.store.next_transaction_gap(state.id(), from)).map_or(stable, |gap| gap.min(stable))
    }

    /// Only a leader lets consumers pass a marker that is not committed yet.
    pub(super) fn stable_offset(&self, state: &Partition, high_watermark: Offset) -> Option<Offset> {
        match state.leader() {
            Some(_) => self.store.readable_offset_at(state.log()?, high_watermark),
            None => self.store.stable_offset(state.id(), high_watermark),
        }
    }
}
