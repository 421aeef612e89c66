//! The follower's side of replication: connections to leaders, and the fetches on them. [`apply`] handles the
//! responses.
//!
//! A link is a connection to one shard of a leader, dialed by the control thread. There are `num.replica.fetchers`
//! links per leader shard, and a fixed rule assigns partitions to them. A partition is requested once and stays
//! registered at the leader until a response includes it. A fetch lists only the partitions to register, possibly none,
//! and one fetch is always kept in flight so that the leader can respond. Synced offsets are acknowledged between
//! fetches. [Other reads](super::peer_reads) use separate links, so that they delay no partition.
//!
//! The leader keeps most fetches open, and [`pushes`] their records.
//!
//! Invariant: a partition is fetched only after the store has completed all its earlier operations. The leader's
//! divergence check therefore covers the whole log, and with it everything that the follower acknowledges later.

use std::collections::VecDeque;

mod apply;
pub(super) mod diverged_tails;
mod feedback;
mod fork_check;
mod link;
mod links;
mod open_fetch;
mod probe;
mod pushes;
mod steps;
mod tiered;

use ringfence_engine::error::{FenceReason, ReadError};
use ringfence_engine::formats::epochs::EpochOf;
use ringfence_engine::io::buf::AppendBuf;
use ringfence_engine::io::{ConnId, NetEvent, NetOp, Socket};
use ringfence_engine::partition::compaction::Horizon;
use ringfence_engine::store::{ReadBytes, Store};
use ringfence_protocol::native::push::Pushed;
use ringfence_protocol::native::replication::{Ack, FollowerFetch, PartitionAck, ReplicateRequest, Shipment};
use ringfence_protocol::native::{FetchedPartition, Frame, push};
use ringfence_protocol::timeline::TruncationCause;

use super::StoreCall;
use super::epochs::EpochLookupWaiter;
use super::fetch::Fetches;
use super::latencies::LatencyProbe;
use super::link_id::LinkId;
use super::partition::{Partition, Role};
use super::partitions::{Key, Partitions, Slot};
use super::peer_reads::{PeerRead, PeerReads, Purpose};
use super::watches::Watches;
use crate::limits::tuning::Threshold;
use crate::listener::assembler;
use crate::mailbox::step::Outbox;
use crate::metadata::records::PartitionRecord;
use crate::metadata_cache::MetadataCache;
use crate::replica::follower::{Follower, Stage};
use crate::settings::Limits;
use crate::stats::ShardStats;
use crate::tier::Tier;
use crate::util::table::Table;
use crate::{BufSlice, Canary, MonoTime, NodeId, Now, Offset, PartitionId, ShardId};
use diverged_tails::DivergedTails;
use fork_check::ForkCheck;
use link::{Call, MAX_RESPONSE_BYTES, WAIT_MS, Windows};
use links::{LinkNo, Links};
use probe::Probing;

pub(super) use links::Attachment;

/// The minimum number of fetches per `replica.lag.time.max.ms`.
pub(super) const FETCHES_PER_LAG: u64 = 4;
/// The size limit of a response, and the bounds of one partition's limit. Fewer partitions get a larger share each.
const FETCH_BYTES: u32 = 8 << 20;
const MIN_PARTITION_BYTES: u32 = 1 << 20;
const MAX_PARTITION_BYTES: u32 = 4 << 20;
/// What the links of a shard may have on their way to replicas outside the ISR. The store lets twice as much wait.
const CATCH_UP_BYTES: usize = 32 << 20;
/// Backoff after the store rejected a replicated batch or a truncation.
const STORE_ERROR_BACKOFF_MS: u64 = 100;

/// The backoff of a partition whose fork check waits among many.
const CHECK_PAUSE_MS: u64 = 100;

/// What the fetcher borrows from its shard.
pub(super) struct Context<'a> {
    pub(super) now: Now,
    pub(super) in_controlled_shutdown: bool,
    pub(super) store: &'a mut Store,
    pub(super) store_calls: &'a mut Table<StoreCall>,
    pub(super) partitions: &'a mut Partitions,
    pub(super) reads: &'a mut PeerReads,
    pub(super) fetches: &'a mut Fetches,
    pub(super) watches: &'a mut Watches,
    pub(super) tier: &'a mut Tier,
    pub(super) latency_probe: &'a mut LatencyProbe,
    pub(super) metadata: &'a MetadataCache,
    pub(super) limits: &'a Limits,
    pub(super) stats: &'a ShardStats,
    pub(super) out: &'a mut Outbox,
}

impl Context<'_> {
    /// Counts a pending truncation, log start change or epoch start, and returns the token for its store command.
    fn begin_log_change(&mut self, id: PartitionId) -> u64 {
        if let Some(state) = self.partitions.get_mut(&id) {
            state.pending += 1;
        }
        self.store_calls.insert(StoreCall::LogChange)
    }

    /// Passes a follower's high watermark to the store, and wakes the consumers that read from it.
    #[inline]
    fn publish_follower_watermark(&mut self, key: impl Key) {
        if let Some(state) = self.partitions.get(key)
            && let (Some(follower), Some(log)) = (state.follower(), state.log())
        {
            self.store
                .journal_high_watermark_at(log, follower.high_watermark());
            self.watches.touch(state.id());
            self.fetches.wake(state.slot());
        }
    }

    /// The last committed offset of a replica that has stopped, in any epoch or run, and that waits for an operator.
    fn stopped_at(&self, id: PartitionId) -> Option<Offset> {
        let follower = self.partitions.get(&id)?.follower()?;
        let waits = self.store.has_stopped(id) && !follower.is_in_sync() && !follower.is_eligible();
        follower.last_protected(&self.store.view(id)?).filter(|_| waits)
    }

    fn read_epochs(&mut self, id: PartitionId, of: EpochOf, waiter: EpochLookupWaiter) {
        let token = self.store_calls.insert(StoreCall::Epochs(waiter));
        self.store
            .read_epochs(self.now, token, id, of, &mut self.out.disk);
    }

    fn record_truncation(&self, id: PartitionId, to: Offset, cause: TruncationCause) {
        super::timeline::record_truncation(
            self.now,
            (self.store, self.partitions, self.stats),
            id,
            to,
            cause,
        );
    }
}

/// What a link has for the shard's repairs.
#[derive(Debug)]
pub(super) enum ReadEvent {
    Response(PeerRead, FetchedPartition<BufSlice>),
    Lost(PeerRead),
    /// The connection for copy checks has closed, so the node may have restarted.
    Disconnected(NodeId),
}

/// The partitions that a shard follows, and its connections to other replicas.
#[derive(Debug)]
pub(super) struct Fetcher {
    links: Links,
    diverged_tails: DivergedTails,
    /// The local reads of fork checks that the store has not completed.
    own_reads: usize,
    events: VecDeque<ReadEvent>,
}

impl Fetcher {
    pub(super) fn new(lanes: u16) -> Fetcher {
        Fetcher {
            links: Links::new(lanes),
            diverged_tails: DivergedTails::default(),
            own_reads: 0,
            events: VecDeque::new(),
        }
    }

    #[inline]
    pub(super) fn next_wake(&self) -> Option<MonoTime> {
        self.links.next_wake()
    }

    #[inline]
    pub(super) fn next_event(&mut self) -> Option<ReadEvent> {
        self.events.pop_front()
    }

    #[inline]
    pub(super) fn has(&self, conn: ConnId) -> bool {
        self.links.has(conn)
    }

    /// Whether an event is for [`Self::on_net`].
    #[inline]
    pub(super) fn owns(&self, event: &NetEvent<'_>) -> bool {
        match event {
            NetEvent::Adopted { tag, .. } => LinkId::of_tag(*tag).is_some(),
            NetEvent::Received { conn, .. }
            | NetEvent::Filled { conn, .. }
            | NetEvent::Sent { conn, .. }
            | NetEvent::Closed { conn } => self.has(*conn),
            _ => false,
        }
    }

    #[inline]
    pub(super) fn on_net(&mut self, cx: &mut Context<'_>, event: NetEvent<'_>) {
        match event {
            NetEvent::Adopted { conn, tag } => {
                if let Some(id) = LinkId::of_tag(tag) {
                    let windows = self.windows(cx);
                    self.links
                        .on_adopted(cx.now, conn, id, cx.metadata.node(), windows, cx.out);
                }
            }
            NetEvent::Received { conn, data: [] } => cx.out.net.push(NetOp::Close { conn, abort: true }),
            NetEvent::Received { conn, data } => self.on_link_bytes(cx, conn, data),
            NetEvent::Filled { conn, buf } => self.on_link_filled(cx, conn, buf),
            NetEvent::Closed { conn } => self.on_link_closed(cx, conn),
            _ => {}
        }
    }

    fn windows(&self, cx: &Context<'_>) -> Windows {
        let most = cx.metadata.tuning().limit(Threshold::WindowBytes);
        let awaited = most.min(cx.limits.max_shard_bytes / 4);
        let catch_up = awaited.min(CATCH_UP_BYTES / self.links.expected(cx.metadata));
        Windows { awaited, catch_up }
    }

    /// Connects to a partition's next leader. Returns whether that is done.
    pub(super) fn prepare_link(&mut self, metadata: &MetadataCache, id: PartitionId, leader: NodeId) -> bool {
        self.links.prepare(metadata, id, leader)
    }

    pub(super) fn on_dialed(
        &mut self,
        now: Now,
        node: NodeId,
        shard: ShardId,
        socket: Option<Socket>,
        out: &mut Outbox,
    ) {
        self.links.on_dialed(now, node, shard, socket, out);
    }

    pub(super) fn ping(&mut self, links: &[LinkId]) {
        self.links.ping(links);
    }

    /// More of a followed partition has become durable.
    #[inline]
    pub(super) fn on_durable(&mut self, metadata: &MetadataCache, state: &mut Partition) {
        self.links.queue_ack(metadata, state);
    }

    pub(super) fn on_deleted(&mut self, cx: &mut Context<'_>, id: PartitionId) {
        self.detach(cx, id);
        self.diverged_tails.forget(id);
    }

    /// Makes the replica a follower of the leader in `record`.
    pub(super) fn follow(
        &mut self,
        cx: &mut Context<'_>,
        id: PartitionId,
        record: &PartitionRecord,
    ) -> Option<Slot> {
        self.detach(cx, id);
        cx.store.limit_purge(id, None);
        let (stored, start) = cx.store.view(id).map_or((Offset(0), Offset(0)), |view| {
            (view.high_watermark, view.log_start)
        });
        let me = cx.metadata.node().node;
        let state = cx.partitions.get_mut(&id)?;
        let known = state
            .leader()
            .map(|leader| leader.high_watermark())
            .or(state.follower().map(Follower::high_watermark))
            // Prefer the replica's own value. While a truncation is pending, the store's is stale and would restore a
            // high watermark that an unclean election has lowered.
            .map_or(stored, |own| own.max(start));
        if Canary::CutToWatermark.is_on() && state.pending == 0 {
            state.pending += 1;
            let token = cx.store_calls.insert(StoreCall::LogChange);
            cx.store.truncate(cx.now, token, id, known, &mut cx.out.disk);
        }
        let mut follower = Follower::new(me, record, known, state.pending > 0);
        if let Some(topic) = cx.metadata.topic(id.topic) {
            follower.configure(&topic.settings);
        }
        state.follow(follower);
        Some(state.slot())
    }

    /// Queues the partition for the next fetch, if its follower is ready.
    #[inline]
    pub(super) fn queue_fetch(&mut self, cx: &mut Context<'_>, key: impl Key) {
        let leaves = cx.in_controlled_shutdown;
        let ready =
            |follower: &Follower| follower.stage() == Stage::Ready && (follower.is_in_sync() || !leaves);
        if let Some(state) = cx.partitions.get_mut(key)
            && state.follower().is_some_and(ready)
        {
            self.links.queue_fetch(cx.metadata, state);
        }
    }

    /// Fetches after a backoff, a fork check or a truncation. No commit waits for a replica outside the ISR, so that one may be deferred.
    fn resume(&mut self, cx: &mut Context<'_>, key: impl Key + Copy) {
        let Some(state) = cx.partitions.get_mut(key) else {
            return;
        };
        let Some(follower) = state.follower_mut() else {
            return;
        };
        follower.enter(Stage::Ready);
        if follower.is_in_sync() || cx.in_controlled_shutdown {
            self.queue_fetch(cx, key);
        } else {
            self.links.defer_fetch(cx.now, cx.metadata, state);
        }
    }

    /// Removes the partition's fetch and acknowledgement from its link.
    pub(super) fn detach(&mut self, cx: &mut Context<'_>, id: PartitionId) {
        self.diverged_tails.unqueue(id);
        if let Some(state) = cx.partitions.get_mut(&id) {
            self.links.detach(state, cx.reads);
        }
    }

    /// Moves partitions to other links after a change of the live brokers or their shard counts.
    pub(super) fn on_brokers(&mut self, cx: &mut Context<'_>) {
        let following = cx
            .partitions
            .values_mut()
            .filter(|state| state.role() == Role::Following);
        for slot in following.map(|state| state.slot()).collect::<Vec<_>>() {
            let Some(state) = cx.partitions.get_mut(slot) else {
                continue;
            };
            let has_moved = self.links.is_misplaced(cx.metadata, state);
            if has_moved {
                self.links.detach(state, cx.reads);
            }
            // Resend the acknowledgement, possibly on another link.
            self.links.queue_ack(cx.metadata, state);
            if has_moved {
                self.refetch(cx, slot);
            }
            self.queue_fetch(cx, slot);
        }
    }

    /// Repeats a fetch in flight that the leader may have lost.
    pub(super) fn refetch(&mut self, cx: &mut Context<'_>, key: impl Key + Copy) {
        let follower = cx.partitions.get_mut(key).and_then(Partition::follower_mut);
        if let Some(follower) = follower.filter(|it| matches!(it.stage(), Stage::Asking(_))) {
            follower.enter(Stage::Ready);
            self.queue_fetch(cx, key);
        }
    }

    /// Dials links and sends the fetches and acknowledgements that are due.
    #[inline]
    pub(super) fn turn_end(&mut self, cx: &mut Context<'_>) {
        while let Some((at, slot)) = self.links.next_rested(cx.now) {
            self.end_backoff(cx, at, slot);
        }
        self.links.drop_overdue(cx.now, cx.partitions);
        if cx.reads.has_queued() {
            self.links.open_for_reads(cx.reads);
        }
        for no in self.links.all() {
            let link = self.links.get(no);
            link.has_queued_reads = cx.reads.has_queued() && cx.reads.queued(link.id) > 0;
            if let Some(conn) = link.poll(cx.now, cx.metadata.tuning(), cx.out) {
                self.send_requests(cx, no, conn);
            }
        }
    }

    #[cold]
    fn end_backoff(&mut self, cx: &mut Context<'_>, at: MonoTime, slot: Slot) {
        let is_due = |state: &&mut Partition| {
            state
                .follower()
                .is_some_and(|it| it.stage() == Stage::Resting(at))
        };
        let Some(state) = cx.partitions.get_mut(slot).filter(is_due) else {
            return;
        };
        let is_reading =
            state.attachment.probing.reads_own_log() || cx.reads.is_pending(Purpose::ForkCheck, state.id());
        if (is_reading || self.diverged_tails.is_queued(state.id()))
            && cx
                .metadata
                .tuning()
                .is_crossed(Threshold::RestingPartitions, self.links.resting())
        {
            self.links
                .back_off(state, cx.now.instant().after_ms(CHECK_PAUSE_MS));
        } else {
            self.resume(cx, slot);
        }
    }

    /// Sends all that is due on a link in one write.
    fn send_requests(&mut self, cx: &mut Context<'_>, no: LinkNo, conn: ConnId) {
        let link = self.links.get(no);
        let mut bufs = link.window_frames(cx.metadata.node());
        if let bytes @ 1.. = link.feedback.take_dropped_bytes() {
            cx.stats.dropped_push_bytes.add(bytes as u64);
        }
        while let Some(reports) = link.feedback.take_reports(link.max_partitions) {
            bufs.push(link.ack_frame(cx.metadata.node(), reports));
        }
        while self.links.get(no).wants_fetch() {
            let (request, starts) = self.next_fetch(cx, no, conn);
            bufs.push(
                self.links
                    .get(no)
                    .fetch_frame(cx.now, cx.metadata.node(), request),
            );
            // The report follows the fetch, so that a leader that accepts the fetch also keeps the report.
            if !starts.is_empty() {
                bufs.push(self.links.get(no).ack_frame(cx.metadata.node(), starts));
            }
        }
        while !self.links.get(no).unacked.is_empty() {
            let acks = self.links.take_acks(no, cx.partitions, |state| {
                let (epoch, end) = (
                    state.follower()?.epoch(),
                    cx.store.view_at(state.log()?)?.durable_end,
                );
                Some(Ack::Partition(state.id(), PartitionAck::Synced { epoch, end }))
            });
            if !acks.is_empty() {
                bufs.push(self.links.get(no).ack_frame(cx.metadata.node(), acks));
            }
        }
        let link = self.links.get(no);
        if (!bufs.is_empty() || link.feedback.is_credit_urgent())
            && let Some(credit) = link.feedback.take_credit()
        {
            bufs.push(link.ack_frame(cx.metadata.node(), vec![credit]));
        }
        bufs.extend(link.ping_frame(cx.now, cx.metadata.node()));
        while link.has_queued_reads
            && !(cx.reads.may_linger(cx.now, link.id)
                && cx
                    .metadata
                    .tuning()
                    .is_crossed(Threshold::ForkCheckReads, self.own_reads))
            && let Some(frame) = link.reads_frame(cx.now, cx.metadata.node(), cx.reads)
        {
            bufs.push(frame);
        }
        if !bufs.is_empty() {
            cx.out.net.push(NetOp::Send { conn, bufs });
        }
        // Receive the rest of a large response directly into its buffer.
        if let Some((buf, len)) = link.assembler.lend() {
            cx.out.net.push(NetOp::Fill { conn, buf, len });
        }
    }

    /// Builds a fetch of the partitions that are ready, and a report of the log starts that the leader does not know.
    fn next_fetch(&mut self, cx: &mut Context<'_>, no: LinkNo, conn: ConnId) -> (ReplicateRequest, Vec<Ack>) {
        let link = self.links.get(no);
        let count = link.ready.len().min(link.max_partitions);
        let max_bytes = (FETCH_BYTES / count.max(1) as u32).clamp(MIN_PARTITION_BYTES, MAX_PARTITION_BYTES);
        let (mut partitions, mut starts) = (Vec::with_capacity(count), Vec::new());
        let has_tiered = cx.partitions.has_had_tiered();
        for _ in 0..count {
            if let Some(slot) = self.links.next_ready(no, cx.partitions)
                && let Some(part) = self.begin_fetching(cx, slot, max_bytes)
                && let Some(state) = cx.partitions.get_mut(slot)
            {
                self.links.register(state);
                let start = tiered::reported_start(cx.store, state);
                if let Some(start) = start.filter(|start| state.last_report.update(conn, *start)) {
                    starts.push(Ack::Partition(part.partition, PartitionAck::LogStart(start)));
                }
                if (has_tiered || state.tier.leader_span.is_some())
                    && let Some(span) = tiered::reported_span(cx.store, state)
                    && state.tier.last_report.update(conn, span.start)
                {
                    starts.push(Ack::Partition(
                        part.partition,
                        PartitionAck::RemoteStart(span.start),
                    ));
                }
                partitions.push(part);
            }
        }
        let request = ReplicateRequest {
            max_wait_ms: WAIT_MS.min(cx.limits.replica_lag_ms / FETCHES_PER_LAG) as u32,
            max_bytes: FETCH_BYTES,
            partitions,
        };
        (request, starts)
    }

    /// Describes a partition's log for the leader, unless something keeps it from fetching.
    #[inline]
    fn begin_fetching(&mut self, cx: &mut Context<'_>, slot: Slot, max_bytes: u32) -> Option<FollowerFetch> {
        let state = cx.partitions.get_mut(slot)?;
        let (id, log) = (state.id(), state.log()?);
        let view = cx.store.view_at(log)?;
        let follower = state.follower_mut()?;
        if let Some(reason) = view.fenced {
            // A restart cannot recover these records, so give up eligibility.
            if matches!(reason, FenceReason::FilesMissing | FenceReason::Damaged) {
                cx.out
                    .messages
                    .extend(apply::leave_eligible_request(id, follower));
            }
            // A fenced replica cannot append, so it must not appear caught up. Otherwise the leader would keep
            // proposing it for the ISR and the controller would keep refusing.
            self.fetch_later(cx, id);
            return None;
        }
        // Check before the fetch, which could bring the replica into the ISR.
        if let Some(reason) = steps::resync_reason(cx.store, log, follower.epoch(), Horizon::default()) {
            self.resync(cx, id, reason);
            return None;
        }
        let last_fetched_epoch = if view.epoch == follower.epoch() {
            // A log that has accepted the leader's epoch matches the leader's up to the start of that epoch.
            Ok(Some(view.epoch))
        } else {
            cx.store.last_record_epoch(id)
        };
        let Ok(last_fetched_epoch) = last_fetched_epoch else {
            cx.read_epochs(id, EpochOf::LastRecord, EpochLookupWaiter::NextFetch);
            return None;
        };
        if follower.stage() != Stage::Ready {
            return None;
        }
        follower.enter(Stage::Asking(view.log_end));
        let epoch = follower.epoch();
        let is_probe = state
            .attachment
            .probing
            .begin_fetch(view.log_start == view.log_end);
        Some(FollowerFetch {
            partition: id,
            epoch,
            log_end: (!is_probe).then_some(view.log_end),
            last_epoch: last_fetched_epoch.filter(|_| !is_probe),
            durable_end: view.durable_end,
            max_bytes,
        })
    }

    /// Handles a closed link. Its outstanding fetches are repeated on the next connection.
    fn on_link_closed(&mut self, cx: &mut Context<'_>, conn: ConnId) {
        let Some(no) = self.links.forget_conn(conn) else {
            return;
        };
        let link = self.links.get(no);
        self.events.extend(
            link.carries_copy_checks()
                .then_some(ReadEvent::Disconnected(link.id.node)),
        );
        for read in link.on_closed(cx.now) {
            cx.reads.on_ended(&read);
            self.events.push_back(ReadEvent::Lost(read));
        }
        let states = cx.partitions.values_mut();
        let lost: Vec<Slot> = states
            .filter_map(|state| {
                self.links
                    .on_disconnected(no, state, cx.reads)
                    .then_some(state.slot())
            })
            .collect();
        for slot in lost {
            self.refetch(cx, slot);
        }
    }

    /// Handles bytes received on a link.
    fn on_link_bytes(&mut self, cx: &mut Context<'_>, conn: ConnId, mut data: &[u8]) {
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
                    self.links.get(no).on_response_started(cx.now, len);
                    true
                }
                assembler::Step::Whole(frame) => self.on_link_frame(cx, no, frame),
                assembler::Step::Blocked | assembler::Step::Garbage(_) => false,
            };
        }
        cx.out.net.push(NetOp::Close { conn, abort: true });
    }

    /// Handles a direct read into the buffer of a large response.
    fn on_link_filled(&mut self, cx: &mut Context<'_>, conn: ConnId, buf: AppendBuf) {
        if let Some(no) = self.links.of_conn(conn)
            && let (_, assembler::Step::Whole(frame)) = self.links.get(no).assembler.filled(buf)
            && !self.on_link_frame(cx, no, frame)
        {
            cx.out.net.push(NetOp::Close { conn, abort: true });
        }
    }

    /// Handles a response or a push. Returns whether to keep the connection.
    fn on_link_frame(&mut self, cx: &mut Context<'_>, no: LinkNo, bytes: BufSlice) -> bool {
        let link = self.links.get(no);
        let node = link.id.node;
        let Ok(frame) = Frame::open(bytes, MAX_RESPONSE_BYTES) else {
            return false;
        };
        if push::is_push(&frame.header) {
            link.on_push(cx.now);
            let apply = |item| match item {
                Pushed::Span(update) => tiered::keep_span(cx, node, &update),
                Pushed::Part(part) => self.on_pushed(cx, no, part),
            };
            return push::decode(&frame, apply).is_ok();
        }
        link.on_response_ended(cx.now);
        match link.on_frame(&frame, cx.metadata.node()) {
            None => return false,
            Some((Call::Hello, _)) => {}
            Some((Call::Ping(sent_at), _)) => {
                cx.latency_probe.pings.on_pong(cx.now.instant(), node, sent_at);
                if let Some(event) = cx.latency_probe.pings.report_silence(cx.now.instant()) {
                    cx.out.send_event(event);
                }
            }
            Some((Call::Reads(reads), Shipment { parts, .. })) => reads
                .into_iter()
                .zip(parts)
                .for_each(|(read, part)| self.on_peer_read(cx, read, part)),
            Some((Call::Fetch, Shipment { spans, parts })) => {
                spans
                    .iter()
                    .for_each(|update| tiered::keep_span(cx, node, update));
                for part in &parts {
                    let Some(state) = cx.partitions.get_mut(&part.partition) else {
                        continue;
                    };
                    let slot = state.slot();
                    if self.links.unregister(no, state) {
                        self.on_fetched(cx, slot, node, part);
                    } else {
                        self.on_late_response(cx, node, part);
                    }
                }
            }
        }
        true
    }

    #[cold]
    fn on_peer_read(&mut self, cx: &mut Context<'_>, read: PeerRead, part: FetchedPartition<BufSlice>) {
        let now = cx.now;
        cx.reads.on_ended(&read);
        match (read.purpose(), read.token) {
            (Purpose::ForkCheck, Some(token)) => self.on_fork_check_read(cx, part.partition, |check| {
                check.on_leader_read(now, token, &part)
            }),
            _ => self.events.push_back(ReadEvent::Response(read, part)),
        }
    }

    /// Handles the local read of a fork check.
    pub(super) fn on_own_read(
        &mut self,
        cx: &mut Context<'_>,
        token: u64,
        id: PartitionId,
        result: Result<ReadBytes, ReadError>,
    ) {
        let now = cx.now;
        self.own_reads -= 1;
        self.on_fork_check_read(cx, id, |check| check.on_own_read(now, token, result));
    }

    /// Passes a read to a partition's fork check. Once that has a result, the follower's backoff ends.
    fn on_fork_check_read(
        &mut self,
        cx: &mut Context<'_>,
        id: PartitionId,
        apply: impl FnOnce(&mut ForkCheck) -> bool,
    ) {
        if self.with_probing(cx, id, |probing, cx| probing.on_read(cx, apply)) == Some(true)
            && let Some(follower) = cx.partitions.get_mut(&id).and_then(Partition::follower_mut)
            && let Stage::Resting(_) = follower.stage()
        {
            self.resume(cx, &id);
        }
    }

    fn with_probing<T>(
        &mut self,
        cx: &mut Context<'_>,
        id: PartitionId,
        call: impl FnOnce(&mut Probing, &mut probe::Context<'_>) -> T,
    ) -> Option<T> {
        let state = cx.partitions.get_mut(&id)?;
        let led_epoch = state.led_epoch();
        let (follower, attachment) = state.follower_with_attachment()?;
        let mut cx = probe::Context {
            now: cx.now,
            id,
            follower,
            led_epoch,
            metadata: cx.metadata,
            reads: cx.reads,
            own_reads: &mut self.own_reads,
            store: cx.store,
            store_calls: cx.store_calls,
            out: &mut cx.out.disk,
        };
        Some(call(&mut attachment.probing, &mut cx))
    }

    /// Fetches again after a backoff, by which time a problem with the local log may be resolved.
    pub(super) fn fetch_later(&mut self, cx: &mut Context<'_>, id: PartitionId) {
        if let Some(state) = cx.partitions.get_mut(&id)
            && state
                .follower()
                .is_some_and(|own| matches!(own.stage(), Stage::Ready | Stage::Asking(_)))
        {
            self.links
                .back_off(state, cx.now.instant().after_ms(STORE_ERROR_BACKOFF_MS));
        }
    }
}
