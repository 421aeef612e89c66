//! The follower's side of replication: connections to leaders, and the fetches on them. [`apply`] handles the
//! responses.
//!
//! A link is a connection to one shard of a leader, dialed by the control thread. There are `num.replica.fetchers`
//! links per leader shard, and a fixed rule assigns partitions to them. A partition is requested once and stays
//! registered at the leader until a response includes it. A fetch lists only the partitions to register, possibly none,
//! and one fetch is always kept in flight so that the leader can respond. Synced offsets are acknowledged between
//! fetches. Repair reads ([`super::replica_repair`]) use a separate link, so that they delay no partition.
//!
//! Invariant: a partition is fetched only after the store has completed all its earlier operations. The leader's
//! divergence check therefore covers the whole log, and with it everything that the follower acknowledges later.

mod apply;
mod fork_check;
mod link;
mod link_id;
mod links;
mod probe;

use ringfence_engine::compaction::Horizon;
use ringfence_engine::epochs::EpochOf;
use ringfence_engine::error::FenceReason;
use ringfence_engine::io::buf::{AppendBuf, BufSlice};
use ringfence_engine::io::{ConnId, NetOp};
use ringfence_engine::types::{Now, Offset, PartitionId};

use super::epochs::EpochLookupWaiter;
use super::partition::{Partition, Role};
use super::partitions::{Key, Slot};
use super::{Shard, StoreCall};
use crate::canary::{self, Canary};
use crate::core::event::Outbox;
use crate::core::in_doubt::InDoubt;
use crate::core::listener::assembler;
use crate::core::metadata::records::PartitionRecord;
use crate::core::replica::follower::{Follower, Stage};
use crate::core::replica::log_start::REPORT_EPOCH;
use crate::protocol::native::{self, Ack, FetchPartition, FetchRequest, Isolation};
use fork_check::ForkCheck;
use link::{MAX_RESPONSE_BYTES, WAIT_MS};
use links::LinkNo;
use probe::Probing;

pub(super) use fork_check::PROBE_OFFSET;
pub(super) use link_id::LinkId;
pub(super) use links::{Attachment, Links};

/// The minimum number of fetches per `replica.lag.time.max.ms`.
pub(super) const FETCHES_PER_LAG: u64 = 4;
/// The size limit of a response, and the bounds of one partition's limit. Fewer partitions get a larger share each.
const FETCH_BYTES: u32 = 8 << 20;
const MIN_PARTITION_BYTES: u32 = 1 << 20;
const MAX_PARTITION_BYTES: u32 = 4 << 20;
/// Backoff after the store rejected a replicated batch or a truncation.
const STORE_ERROR_BACKOFF_MS: u64 = 100;

impl Shard {
    /// Makes the replica a follower of the leader in `record`.
    pub(super) fn make_follower(
        &mut self,
        now: Now,
        id: PartitionId,
        record: &PartitionRecord,
        out: &mut Outbox,
    ) {
        self.remove_from_fetchers(id);
        self.store.limit_purge(id, None);
        let (stored, start) = self.store.view(id).map_or((Offset(0), Offset(0)), |view| {
            (view.high_watermark, view.log_start)
        });
        let me = self.metadata.node().node.0;
        let Some(state) = self.partitions.get_mut(&id) else {
            return;
        };
        let known = state
            .leader()
            .map(|leader| leader.high_watermark())
            .or(state.follower().map(Follower::high_watermark))
            // Prefer the replica's own value. While a truncation is pending, the store's is stale and would restore a
            // high watermark that an unclean election has lowered.
            .map_or(stored, |own| own.max(start));
        if canary::has(Canary::CutToWatermark) && state.pending == 0 {
            state.pending += 1;
            let token = self.store_calls.insert(StoreCall::LogChange);
            self.store.truncate(now, token, id, known, &mut out.disk);
        }
        let mut follower = Follower::new(me, record, known, state.pending > 0);
        if let Some(topic) = self.metadata.topic(id.topic) {
            follower.configure(&topic.settings);
        }
        state.follow(follower);
        let slot = state.slot();
        // Parked producers and consumers must find the new leader.
        self.fail_parked(now, id, InDoubt::Deposed, out);
        self.wake(slot);
        self.queue_fetch(slot);
    }

    /// Queues the partition for the next fetch, if its follower is ready.
    #[inline]
    pub(super) fn queue_fetch(&mut self, key: impl Key) {
        let leaves = self.in_controlled_shutdown;
        let ready =
            |follower: &Follower| follower.stage() == Stage::Ready && (follower.is_in_sync() || !leaves);
        if let Some(state) = self.partitions.get_mut(key)
            && state.follower().is_some_and(ready)
        {
            self.links.queue_fetch(&self.metadata, state);
        }
    }

    /// Removes the partition's fetch and acknowledgement from its link.
    pub(super) fn remove_from_fetchers(&mut self, id: PartitionId) {
        if let Some(state) = self.partitions.get_mut(&id) {
            self.links.detach(state);
        }
    }

    /// Applies a change to the live brokers or their shard counts.
    pub(super) fn on_brokers(&mut self, now: Now, brokers: Vec<native::BrokerInfo>) {
        let brokers = brokers
            .into_iter()
            .map(|broker| (broker.node.0, broker))
            .collect();
        if brokers == *self.metadata.brokers() {
            return;
        }
        self.metadata.set_brokers(now, brokers);
        if self.metadata.settings().evicts_slow_brokers {
            // The usual round trips must be known before a test injects its first fault.
            self.latency_probe.hurry();
            self.isr_check_at = self.isr_check_at.min(now.mono);
        }
        for state in self.partitions.values_mut() {
            let slot = state.slot();
            let Some(leader) = state.leader_mut() else {
                continue;
            };
            for (node, broker) in self.metadata.brokers() {
                if leader.forget_replaced_disk(*node, broker.generation) {
                    // The follower must fetch again to report its position.
                    self.follower_sessions.wake(slot);
                }
            }
        }
        let following = self
            .partitions
            .values_mut()
            .filter(|state| state.role() == Role::Following);
        for slot in following.map(|state| state.slot()).collect::<Vec<_>>() {
            let Some(state) = self.partitions.get_mut(slot) else {
                continue;
            };
            let has_moved = self.links.is_misplaced(&self.metadata, state);
            if has_moved {
                self.links.detach(state);
            }
            // Resend the acknowledgement, possibly on another link.
            self.links.queue_ack(&self.metadata, state);
            if has_moved {
                self.refetch(slot);
            }
            self.queue_fetch(slot);
        }
    }

    /// Repeats a fetch in flight that the leader may have lost.
    pub(super) fn refetch(&mut self, key: impl Key + Copy) {
        let follower = self.partitions.get_mut(key).and_then(Partition::follower_mut);
        if let Some(follower) = follower.filter(|it| matches!(it.stage(), Stage::Asking(_))) {
            follower.enter(Stage::Ready);
            self.queue_fetch(key);
        }
    }

    /// Dials links and sends the fetches and acknowledgements that are due. Called at the end of each loop turn.
    pub(super) fn pump_links(&mut self, now: Now, out: &mut Outbox) {
        while let Some((at, slot)) = self.links.next_rested(now) {
            let follower = self.partitions.get_mut(slot).and_then(Partition::follower_mut);
            if let Some(follower) = follower.filter(|follower| follower.stage() == Stage::Resting(at)) {
                follower.enter(Stage::Ready);
                self.queue_fetch(slot);
            }
        }
        for no in self.links.all() {
            if let Some(conn) = self.links.get(no).poll(now, out) {
                self.send_requests(now, no, conn, out);
            }
        }
    }

    /// Sends all that is due on a link in one write.
    fn send_requests(&mut self, now: Now, no: LinkNo, conn: ConnId, out: &mut Outbox) {
        let mut bufs = Vec::new();
        while self.links.get(no).wants_fetch() {
            let (request, starts) = self.next_fetch(now, no, conn, out);
            bufs.push(self.links.get(no).fetch_frame(now, request));
            // The report follows the fetch, so that a leader that accepts the fetch also keeps the report.
            if !starts.is_empty() {
                bufs.push(self.links.get(no).ack_frame(self.metadata.node(), starts));
            }
        }
        while !self.links.get(no).unacked.is_empty() {
            let acks = self.links.take_acks(no, &mut self.partitions, |state| {
                Some(Ack {
                    partition: state.id(),
                    epoch: state.follower()?.epoch(),
                    durable_end: self.store.view_at(state.log()?)?.durable_end,
                })
            });
            if !acks.is_empty() {
                bufs.push(self.links.get(no).ack_frame(self.metadata.node(), acks));
            }
        }
        let link = self.links.get(no);
        bufs.extend(link.ping_frame(now, self.metadata.node()));
        while let Some(frame) = link.repair_frame(now, self.metadata.node()) {
            bufs.push(frame);
        }
        if !bufs.is_empty() {
            out.net.push(NetOp::Send { conn, bufs });
        }
        // Receive the rest of a large response directly into its buffer.
        if let Some((buf, len)) = link.assembler.lend() {
            out.net.push(NetOp::Fill { conn, buf, len });
        }
    }

    /// Builds a fetch of the partitions that are ready, and a report of the log starts that the leader does not know.
    fn next_fetch(
        &mut self,
        now: Now,
        no: LinkNo,
        conn: ConnId,
        out: &mut Outbox,
    ) -> (FetchRequest, Vec<Ack>) {
        let link = self.links.get(no);
        let count = link.ready.len().min(link.max_partitions);
        let max_bytes = (FETCH_BYTES / count.max(1) as u32).clamp(MIN_PARTITION_BYTES, MAX_PARTITION_BYTES);
        let (mut partitions, mut starts) = (Vec::with_capacity(count), Vec::new());
        for _ in 0..count {
            if let Some(slot) = self.links.next_ready(no, &mut self.partitions)
                && let Some(part) = self.begin_fetching(now, slot, max_bytes, out)
                && let Some(state) = self.partitions.get_mut(slot)
            {
                self.links.register(state);
                let start = state.log().and_then(|log| self.store.durable_log_start_at(log));
                if let Some(start) = start.filter(|start| state.last_report.update(conn, *start)) {
                    starts.push(Ack {
                        partition: part.partition,
                        epoch: REPORT_EPOCH,
                        durable_end: start,
                    });
                }
                partitions.push(part);
            }
        }
        let request = FetchRequest {
            max_wait_ms: WAIT_MS.min(self.limits.replica_lag_ms / FETCHES_PER_LAG) as u32,
            min_bytes: 1,
            max_bytes: FETCH_BYTES,
            isolation: Isolation::Uncommitted,
            replica: Some(self.metadata.node().node),
            generation: self.metadata.node().generation,
            partitions,
        };
        (request, starts)
    }

    /// Describes a partition's log for the leader, unless something keeps it from fetching.
    #[inline]
    fn begin_fetching(
        &mut self,
        now: Now,
        slot: Slot,
        max_bytes: u32,
        out: &mut Outbox,
    ) -> Option<FetchPartition> {
        let state = self.partitions.get_mut(slot)?;
        let (id, log) = (state.id(), state.log()?);
        let view = self.store.view_at(log)?;
        let follower = state.follower_mut()?;
        if let Some(reason) = view.fenced {
            // A restart cannot recover these records, so give up eligibility.
            if matches!(reason, FenceReason::FilesMissing | FenceReason::Damaged) {
                out.messages.extend(apply::leave_eligible_request(id, follower));
            }
            // A fenced replica cannot append, so it must not appear caught up. Otherwise the leader would keep
            // proposing it for the ISR and the controller would keep refusing.
            self.fetch_later(now, id);
            return None;
        }
        // Check before the fetch, which could bring the replica into the ISR.
        if let Some(reason) = apply::resync_reason(&self.store, log, follower.epoch(), Horizon::default()) {
            self.resync(now, id, reason, out);
            return None;
        }
        let last_fetched_epoch = match view.epoch == follower.epoch() {
            // A log that has accepted the leader's epoch matches the leader's up to the start of that epoch.
            true => Ok(Some(view.epoch)),
            false => self.store.last_record_epoch(id),
        };
        let Ok(last_fetched_epoch) = last_fetched_epoch else {
            self.read_epochs(now, id, EpochOf::LastRecord, EpochLookupWaiter::NextFetch, out);
            return None;
        };
        if follower.stage() != Stage::Ready {
            return None;
        }
        follower.enter(Stage::Asking(view.log_end));
        let epoch = Some(follower.epoch());
        let (offset, last_fetched_epoch) = match state
            .attachment
            .probing
            .begin_fetch(view.log_start == view.log_end)
        {
            true => (PROBE_OFFSET, None),
            false => (view.log_end, last_fetched_epoch),
        };
        Some(FetchPartition {
            partition: id,
            epoch,
            offset,
            max_bytes,
            last_fetched_epoch,
            durable_end: Some(view.durable_end),
        })
    }

    /// Handles a closed link. Its outstanding fetches are repeated on the next connection.
    pub(super) fn on_link_closed(&mut self, now: Now, conn: ConnId) {
        let Some(no) = self.links.forget_conn(conn) else {
            return;
        };
        let LinkId { node, lane, .. } = self.links.get(no).id;
        if lane == LinkId::COPY_CHECK_LANE {
            self.copy_checks.on_disconnected(node);
        }
        for id in self.links.get(no).on_closed(now) {
            self.on_repair_link_closed(now, node, id);
        }
        let states = self.partitions.values_mut();
        let lost: Vec<Slot> = states
            .filter_map(|state| self.links.on_disconnected(no, state).then_some(state.slot()))
            .collect();
        for slot in lost {
            self.refetch(slot);
        }
    }

    /// Handles bytes received on a link.
    pub(super) fn on_link_bytes(&mut self, now: Now, conn: ConnId, mut data: &[u8], out: &mut Outbox) {
        let Some(no) = self.links.of_conn(conn) else {
            return;
        };
        let mut keep_open = true;
        while keep_open {
            keep_open = match self
                .links
                .get(no)
                .assembler
                .feed(&mut data, MAX_RESPONSE_BYTES, |_| true)
            {
                assembler::Step::More | assembler::Step::Announced { .. } => return,
                assembler::Step::Started { len } => {
                    self.links.get(no).on_response_started(now, len);
                    true
                }
                assembler::Step::Whole(frame) => self.on_link_frame(now, no, frame, out),
                assembler::Step::Blocked | assembler::Step::Garbage(_) => false,
            };
        }
        out.net.push(NetOp::Close { conn, abort: true });
    }

    /// Handles a direct read into the buffer of a large response.
    pub(super) fn on_link_filled(&mut self, now: Now, conn: ConnId, buf: AppendBuf, out: &mut Outbox) {
        if let Some(no) = self.links.of_conn(conn)
            && let (_, assembler::Step::Whole(frame)) = self.links.get(no).assembler.filled(buf)
            && !self.on_link_frame(now, no, frame, out)
        {
            out.net.push(NetOp::Close { conn, abort: true });
        }
    }

    /// Handles a response. Returns whether to keep the connection.
    fn on_link_frame(&mut self, now: Now, no: LinkNo, bytes: BufSlice, out: &mut Outbox) -> bool {
        let LinkId { node, lane, .. } = self.links.get(no).id;
        self.links.get(no).on_response_ended(now);
        let token = self.links.get(no).awaited_token();
        let is_pong = lane == LinkId::PING_LANE && self.links.get(no).is_open();
        let Some(parts) = self.links.get(no).on_frame(bytes) else {
            return false;
        };
        if is_pong {
            self.latency_probe.pings.on_pong(now.mono, node);
        }
        for part in &parts {
            if lane == LinkId::REPAIR_LANE {
                self.on_copy(now, node, part, out);
                self.resume_repairs(now, out);
            } else if let Some(token) = token.filter(|_| lane == LinkId::COPY_CHECK_LANE) {
                self.on_copy_check(now, token, part, out);
            } else if let Some(token) = token {
                self.on_fork_check_read(now, part.partition, out, |check| {
                    check.on_leader_read(now, token, part)
                });
            } else if lane == LinkId::VERIFICATION_LANE {
                self.compare_failed_replica(now, node, part);
                self.review_resync(now, part.partition, out);
            } else if let Some(state) = self.partitions.get_mut(&part.partition) {
                let slot = state.slot();
                match self.links.unregister(no, state) {
                    true => self.on_fetched(now, slot, node, part, out),
                    false => self.on_late_response(node, part),
                }
            }
        }
        true
    }

    /// Passes a read to a partition's fork check. Once that has a result, the follower's backoff ends.
    pub(super) fn on_fork_check_read(
        &mut self,
        now: Now,
        id: PartitionId,
        out: &mut Outbox,
        apply: impl FnOnce(&mut ForkCheck) -> bool,
    ) {
        if self.with_probing(now, id, out, |probing, cx| probing.on_read(cx, apply)) == Some(true)
            && let Some(follower) = self.partitions.get_mut(&id).and_then(Partition::follower_mut)
            && let Stage::Resting(_) = follower.stage()
        {
            follower.enter(Stage::Ready);
            self.queue_fetch(&id);
        }
    }

    fn with_probing<T>(
        &mut self,
        now: Now,
        id: PartitionId,
        out: &mut Outbox,
        call: impl FnOnce(&mut Probing, &mut probe::Context<'_>) -> T,
    ) -> Option<T> {
        let state = self.partitions.get_mut(&id)?;
        let led_epoch = state.led_epoch();
        let (follower, attachment) = state.follower_with_attachment()?;
        let mut cx = probe::Context {
            now,
            id,
            follower,
            led_epoch,
            metadata: &self.metadata,
            links: &mut self.links,
            store: &mut self.store,
            store_calls: &mut self.store_calls,
            out: &mut out.disk,
        };
        Some(call(&mut attachment.probing, &mut cx))
    }

    /// Fetches again after a backoff, by which time a problem with the local log may be resolved.
    pub(super) fn fetch_later(&mut self, now: Now, id: PartitionId) {
        if let Some(state) = self.partitions.get_mut(&id)
            && state
                .follower()
                .is_some_and(|own| matches!(own.stage(), Stage::Ready | Stage::Asking(_)))
        {
            self.links.back_off(state, now.after_ms(STORE_ERROR_BACKOFF_MS));
        }
    }
}
