//! The leader's side of replication: one fetch session per follower connection.
//!
//! A partition's fetch stays parked in the session until there is something to report: records, a new high watermark or
//! log start, or an error. Each request registers more partitions and allows one response. At the end of a loop turn
//! the oldest pending request gets the partitions that are ready, and no others. Idle partitions therefore cost
//! nothing, and no partition waits for another's read.
//!
//! A response ends a fetch. Most fetches stay open instead: their parts are pushed, within the session's
//! [`Window`], so that no record waits for a request. The last part is sent when the leader needs a new fetch from that follower.
//!
//! A fetch counts as follower progress only after the divergence check. If the check needs old epochs, the fetch waits
//! until the store has read them and is then checked again.
//!
//! Replicas outside the ISR are throttled. Their backlog has a window of its own, or else at most half of a response.

mod capacity;
mod parked;
mod session;
mod sessions;
mod shipment;
mod unclean_copies;
mod window;

use std::collections::BTreeSet;

use crate::frontend::PushTarget;
use ringfence_engine::error::ReadError;
use ringfence_engine::store::{ReadBytes, Store};
use ringfence_protocol::native::FetchPartition;
use ringfence_protocol::native::catch_up::CatchUpCredit;
use ringfence_protocol::native::push::Registration;
use ringfence_protocol::native::replication::{Ack, FollowerFetch, PartitionAck};

use super::fetcher::FETCHES_PER_LAG;
use super::parking::{Need, Request};
use super::partitions::Partitions;
use super::{RunState, Shard, StoreCall};
use crate::mailbox::step::Outbox;
use crate::metadata_cache::MetadataCache;
use crate::replica::leader::FollowerIdentity;
use crate::stats::ShardStats;
use crate::util::table::Table;
use crate::{MonoTime, NodeId, Now, PartitionId, ShardId, WireError};
use window::Window;

pub(super) use sessions::{FollowerRead, FollowerSessions};

/// A follower's fetch request that has no response yet.
#[derive(Debug)]
pub(super) struct PendingRequest {
    /// The frontend's call id, on this shard.
    pub(super) call: u64,
    pub(super) registration: Registration,
    /// Monotonic time at which the response is sent even if it is empty.
    pub(super) deadline: MonoTime,
    /// Approximate size limit of the response.
    pub(super) max_bytes: usize,
}

/// What the sessions borrow from their shard.
struct Context<'a> {
    now: Now,
    is_stopping: bool,
    store: &'a mut Store,
    store_calls: &'a mut Table<StoreCall>,
    partitions: &'a mut Partitions,
    metadata: &'a MetadataCache,
    stats: &'a ShardStats,
    out: &'a mut Outbox,
}

/// One shard's share of a node's rate. A rate of 0 (unlimited) stays 0.
pub(super) fn share_of(rate: u64, shards: u16) -> u64 {
    rate.div_ceil(u64::from(shards.max(1)))
}

impl Shard {
    #[inline]
    fn with_followers<T>(
        &mut self,
        now: Now,
        out: &mut Outbox,
        call: impl FnOnce(&mut FollowerSessions, &mut Context<'_>) -> T,
    ) -> T {
        let mut cx = Context {
            now,
            is_stopping: self.run_state != RunState::Running,
            store: &mut self.store,
            store_calls: &mut self.store_calls,
            partitions: &mut self.partitions,
            metadata: &self.metadata,
            stats: &self.stats,
            out,
        };
        call(&mut self.follower_sessions, &mut cx)
    }

    /// Handles a follower's fetch request.
    pub(super) fn on_follower_fetch(
        &mut self,
        now: Now,
        follower_id: FollowerIdentity,
        mut pending: PendingRequest,
        fetches: &[FollowerFetch],
        out: &mut Outbox,
    ) {
        // The follower derived its wait from its own `replica.lag.time.max.ms`, but the leader's value decides ISR
        // membership.
        pending.deadline = pending.deadline.min(
            now.instant()
                .after_ms(self.limits.replica_lag_ms / FETCHES_PER_LAG),
        );
        let registration = Some(pending.registration);
        self.follower_sessions.on_request(now, follower_id, pending);
        for requested in fetches.iter().map(FollowerFetch::range) {
            let (session, need) = (follower_id.session, Need::Read(requested.epoch));
            if self.must_park(now, requested.partition, need) {
                let partition = requested.partition;
                self.parking.park(
                    partition,
                    need,
                    Request::FollowerFetch {
                        session,
                        requested,
                        registration,
                    },
                );
            } else {
                self.register_fetch(now, session, &requested, registration, out);
            }
        }
    }

    pub(super) fn on_catch_up_credit(
        &mut self,
        now: Now,
        follower_id: FollowerIdentity,
        credit: CatchUpCredit,
    ) {
        let window = || Window::for_catch_up(credit.window, &self.limits);
        self.follower_sessions
            .on_catch_up_credit(now, follower_id.session, credit.returned, window);
    }

    /// Handles the follower's progress or credit.
    pub(super) fn on_acks(
        &mut self,
        now: Now,
        follower_id: FollowerIdentity,
        target: PushTarget,
        acks: &[Ack],
        out: &mut Outbox,
    ) {
        for ack in acks {
            match *ack {
                Ack::Window(bytes) => {
                    let window = Window::new(bytes as usize, &self.limits);
                    self.follower_sessions.on_window(follower_id, target, window);
                }
                Ack::Credit(bytes) => {
                    self.follower_sessions
                        .on_credit(now, follower_id.session, bytes as usize);
                }
                Ack::Partition(id, ack) => match self.parking.need_of_session(id, follower_id.session) {
                    Some(need) => self
                        .parking
                        .park(id, need, Request::FollowerAck(follower_id, ack)),
                    None => self.on_partition_ack(now, follower_id, id, ack, out),
                },
            }
        }
    }

    #[inline]
    pub(super) fn on_partition_ack(
        &mut self,
        now: Now,
        follower_id: FollowerIdentity,
        id: PartitionId,
        ack: PartitionAck,
        out: &mut Outbox,
    ) {
        let Some(state) = self.partitions.get_mut(&id) else {
            return;
        };
        let slot = state.slot();
        let Some(leader) = state.leader_mut() else { return };
        if leader.awaits_confirmation() {
            self.follower_sessions.wake(slot);
        }
        let has_advanced = match ack {
            PartitionAck::Synced { epoch, end } => leader.acked(now.instant(), follower_id, epoch, end),
            PartitionAck::Appended(end) => leader.appended(now.instant(), follower_id, end),
            PartitionAck::LogStart(start) => {
                leader.log_starts.reported(follower_id, start);
                self.follower_sessions
                    .on_starts_reported((follower_id.session, slot));
                return self.wake_deletions(now, id, out);
            }
            PartitionAck::RemoteStart(start) => {
                leader.log_starts.reported_remote(follower_id, start);
                return self.wake_deletions(now, id, out);
            }
            PartitionAck::Dropped(registration) => {
                leader.dropped(follower_id);
                return self
                    .follower_sessions
                    .on_dropped((follower_id.session, slot), registration);
            }
        };
        let may_end_quorum = leader.has_quorum_to_end();
        if has_advanced {
            self.complete_parked(now, slot, true, out);
        }
        if may_end_quorum {
            self.check_isr(now, id, out);
        }
    }

    #[inline]
    pub(super) fn register_fetch(
        &mut self,
        now: Now,
        session: u64,
        requested: &FetchPartition,
        registration: Option<Registration>,
        out: &mut Outbox,
    ) {
        if let Some(slot) = self.with_followers(now, out, |sessions, cx| {
            sessions.register(cx, session, requested, registration)
        }) {
            self.complete_parked(now, slot, true, out);
        }
    }

    /// Resumes a fetch after the store has read, or failed to read, the epochs for its divergence check.
    pub(super) fn on_follower_epochs_read(
        &mut self,
        now: Now,
        token: u64,
        session: u64,
        requested: &FetchPartition,
        result: Result<(), WireError>,
        out: &mut Outbox,
    ) {
        if self
            .follower_sessions
            .on_epochs_read(session, token, requested, result)
        {
            // A follower at such an old epoch has to fetch again anyway.
            self.register_fetch(now, session, requested, None, out);
        }
    }

    /// Applies the controller's throttle rate for moves. With 0 the node's configured rate applies.
    pub(super) fn throttle(&mut self, granted: u64) {
        self.metadata.set_throttle(granted);
        let rate = if granted > 0 { granted } else { self.limits.catch_up_rate };
        let shards = if rate > 0 { throttled_shards(&self.metadata, self.id) } else { 1 };
        self.follower_sessions.set_rate(share_of(rate, shards));
    }

    /// Divides the node's rate again, because other shards may have started or finished serving catch-up reads.
    pub(super) fn review_throttle(&mut self) {
        self.throttle(self.metadata.throttle());
    }

    /// Reads for followers and sends the responses and pushes that are due. Called at the end of each loop turn.
    #[inline]
    pub(super) fn pump_follower_sessions(&mut self, now: Now, out: &mut Outbox) {
        let mut has_work = !self.follower_sessions.is_empty();
        while has_work {
            self.with_followers(now, out, FollowerSessions::check_due);
            if !out.disk.events.is_empty() {
                self.pump(now, out);
            }
            let mut has_responded = false;
            while let Some((call, shipment)) = self.with_followers(now, out, FollowerSessions::next_response)
            {
                self.with_frontend(now, out, |frontend, cx| {
                    frontend.respond_to_follower(cx, call, shipment);
                });
                has_responded = true;
            }
            while let Some((conn, frame)) = self.with_followers(now, out, FollowerSessions::next_push) {
                self.with_frontend(now, out, |frontend, cx| {
                    frontend.push_to_follower(cx, conn, frame);
                });
            }
            has_work = self.follower_sessions.has_woken();
            if has_responded {
                // A response can unblock the next request on its connection.
                self.pump(now, out);
                has_work = true;
            }
        }
    }

    pub(super) fn on_follower_read(
        &mut self,
        now: Now,
        token: u64,
        read: FollowerRead,
        result: Result<ReadBytes, ReadError>,
        out: &mut Outbox,
    ) {
        self.with_followers(now, out, |sessions, cx| sessions.on_read(cx, token, read, result));
    }
}

/// Counts this shard and the others that lead a partition with a throttled replica. All shards have the
/// same metadata, so they agree.
fn throttled_shards(metadata: &MetadataCache, shard: ShardId) -> u16 {
    let mut shards = BTreeSet::from_iter([shard]);
    for topic in metadata.topics() {
        for (index, record) in (0..).zip(&topic.partitions) {
            let is_limited = |node: &NodeId| metadata.throttle() == 0 || record.adding.contains(node);
            let catches_up = |node: &NodeId| {
                is_limited(node)
                    && !record.isr.contains(node)
                    && metadata.is_replica_online(
                        *node,
                        PartitionId {
                            topic: topic.id,
                            index,
                        },
                    )
            };
            if record.leader == Some(metadata.node().node) && record.replicas.iter().any(catches_up) {
                shards.insert(
                    PartitionId {
                        topic: topic.id,
                        index,
                    }
                    .shard(metadata.node().shards),
                );
            }
        }
    }
    shards.len() as u16
}
