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

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringfence_engine::compaction::Horizon;
use ringfence_engine::epochs::EpochOf;
use ringfence_engine::error::FenceReason;
use ringfence_engine::io::buf::{AppendBuf, BufSlice};
use ringfence_engine::io::{ConnId, NetOp, Socket};
use ringfence_engine::types::{Now, Offset, PartitionId, ShardId};

use super::epochs::EpochLookupWaiter;
use super::partition::{Partition, Role};
use super::replica_repair::Piece;
use super::{Map, Shard, StoreCall};
use crate::canary::{self, Canary, Mutant};
use crate::core::command::ShardEvent;
use crate::core::event::Outbox;
use crate::core::frontend::SOFTWARE;
use crate::core::in_doubt::InDoubt;
use crate::core::listener::assembler::{self, Assembler};
use crate::core::metadata::records::PartitionRecord;
use crate::core::replica::acceptance::ANNOUNCEMENT;
use crate::core::replica::follower::{Follower, Stage};
use crate::core::replica::log_start::REPORT_EPOCH;
use crate::protocol::Protocol;
use crate::protocol::native::{
    self, Ack, Api, FetchAck, FetchPartition, FetchRequest, Frame, HelloRequest, Isolation, NodeId, Request,
    Response,
};

/// Maximum fetches in flight per link.
const MAX_IN_FLIGHT: usize = 3;
/// The maximum wait of a fetch; the minimum number of fetches per `replica.lag.time.max.ms`; and how much longer than
/// its wait a response may take before the connection counts as dead.
const WAIT_MS: u64 = 500;
pub(super) const FETCHES_PER_LAG: u64 = 4;
const REQUEST_TIMEOUT_MS: u64 = 5_000;
/// Backoff before reconnecting to a node.
const RECONNECT_BACKOFF_MS: u64 = 100;
/// The size limit of a response, and the bounds of one partition's limit. Fewer partitions get a larger share each.
const FETCH_BYTES: u32 = 8 << 20;
const MIN_PARTITION_BYTES: u32 = 1 << 20;
const MAX_PARTITION_BYTES: u32 = 4 << 20;
/// Upper bounds of a request's bytes: without its partitions, and for each of them.
const REQUEST_BYTES: usize = 128;
const PART_BYTES: usize = 64;
/// The size limit of a response frame: effectively none.
const MAX_RESPONSE_BYTES: usize = usize::MAX >> 1;
/// Backoff after the store rejected a replicated batch or a truncation.
const STORE_ERROR_BACKOFF_MS: u64 = 100;

/// Identifies a link: a shard of another node, and one of the connections (lanes) to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct LinkId {
    node: u32,
    shard: ShardId,
    lane: u16,
}

impl LinkId {
    /// The lanes for repair reads, and for the reads that precede a resync. Lanes for replication have lower numbers.
    const REPAIR_LANE: u16 = 0x7fff;
    const VERIFICATION_LANE: u16 = 0x7ffe;

    /// The link on which a failed replica [reads its leader's log](crate::core::replica::resync).
    pub(super) fn for_verification(id: PartitionId, node: u32, shards: u16) -> LinkId {
        LinkId {
            lane: LinkId::VERIFICATION_LANE,
            ..LinkId::for_repair(id, node, shards)
        }
    }

    /// The link for a partition's repair reads from `node`, which has `shards` shards.
    pub(super) fn for_repair(id: PartitionId, node: u32, shards: u16) -> LinkId {
        LinkId {
            node,
            shard: id.shard(shards),
            lane: LinkId::REPAIR_LANE,
        }
    }

    /// Distinguishes the tags of links from those of connection handovers, which are far smaller.
    const MARK: u64 = 1 << 63;

    /// The link for a partition's fetches from `node`, which has `shards` shards with `lanes` connections each. The
    /// rule is the one that assigns partitions to shards, so consecutive partitions use different links.
    fn of(id: PartitionId, node: u32, shards: u16, lanes: u16) -> LinkId {
        let index_of_link = id.shard(shards * lanes.clamp(1, u16::MAX / shards)).0;
        LinkId {
            node,
            shard: ShardId(index_of_link % shards),
            lane: index_of_link / shards,
        }
    }

    fn tag(self) -> u64 {
        let lane = u64::from(self.lane) << 48;
        LinkId::MARK | lane | u64::from(self.node) << 16 | u64::from(self.shard.0)
    }

    /// Decodes a tag of [`NetOp::Adopt`]. Returns `None` if the tag is not a link's.
    pub(super) fn of_tag(tag: u64) -> Option<LinkId> {
        (tag & LinkId::MARK != 0).then_some(LinkId {
            node: (tag >> 16) as u32,
            shard: ShardId(tag as u16),
            lane: (tag >> 48) as u16 & 0x7fff,
        })
    }
}

/// The state of a link. It advances in declaration order, and can return to `Down` from any state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LinkState {
    /// Disconnected; may reconnect at this monotonic time.
    Down(u64),
    /// The control thread is connecting.
    Dialing,
    /// The shard's ring is adopting the socket.
    Adopting,
    /// Waiting for the Hello response.
    Greeting(ConnId),
    Open(ConnId),
}

#[derive(Debug)]
struct InFlightRequest {
    correlation: u64,
    deadline: u64,
    /// For a repair read: the damaged partition.
    copy: Option<PartitionId>,
}

#[derive(Debug)]
struct Link {
    state: LinkState,
    assembler: Assembler,
    correlation: u64,
    in_flight: VecDeque<InFlightRequest>,
    /// Maximum partitions per request. The leader's `socket.request.max.bytes` may be smaller than this node's.
    max_partitions: usize,
    /// The first partition that did not fit the last fetch.
    turn: PartitionId,
    /// Partitions that are ready to be fetched, that are registered at the leader, and that have a synced offset to
    /// acknowledge.
    ready: BTreeSet<PartitionId>,
    registered: BTreeSet<PartitionId>,
    unacked: BTreeSet<PartitionId>,
    /// Repair reads that are not yet sent.
    repair_reads: BTreeMap<PartitionId, Piece>,
}

/// The links of a shard.
#[derive(Debug, Default)]
pub(super) struct Links {
    by_peer: BTreeMap<LinkId, Link>,
    conns: Map<ConnId, LinkId>,
    /// Partitions in backoff, as (monotonic retry time, partition).
    in_backoff: BTreeSet<(u64, PartitionId)>,
}

impl Links {
    fn to(&mut self, link_id: LinkId) -> &mut Link {
        self.by_peer.entry(link_id).or_insert_with(|| Link {
            state: LinkState::Down(0),
            assembler: Assembler::trusting(Protocol::Native),
            correlation: 0,
            in_flight: VecDeque::new(),
            max_partitions: 1,
            turn: PartitionId::default(),
            ready: BTreeSet::new(),
            registered: BTreeSet::new(),
            unacked: BTreeSet::new(),
            repair_reads: BTreeMap::new(),
        })
    }

    /// Queues a repair read on a link.
    pub(super) fn queue_repair_read(&mut self, link_id: LinkId, id: PartitionId, piece: Piece) {
        self.to(link_id).repair_reads.insert(id, piece);
    }

    /// Cancels a partition's queued repair reads.
    pub(super) fn cancel_repair_reads(&mut self, id: PartitionId) {
        let links = self.by_peer.iter_mut();
        for (_, link) in links.filter(|(link_id, _)| link_id.lane == LinkId::REPAIR_LANE) {
            link.repair_reads.remove(&id);
        }
    }

    /// Whether `conn` belongs to a link.
    pub(super) fn has(&self, conn: ConnId) -> bool {
        self.conns.contains_key(&conn)
    }

    /// Monotonic time of the next reconnect, request timeout or end of a backoff.
    pub(super) fn next_wake(&self) -> Option<u64> {
        let links = self.by_peer.values().filter_map(|link| match link.state {
            LinkState::Down(at) if link.is_wanted() => Some(at),
            LinkState::Greeting(_) | LinkState::Open(_) => {
                link.in_flight.front().map(|in_flight| in_flight.deadline)
            }
            _ => None,
        });
        links.chain(self.in_backoff.first().map(|(at, _)| *at)).min()
    }
}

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
        self.queue_fetch(id);
    }

    /// The link to the leader of a followed partition.
    fn link_id(&self, id: PartitionId) -> Option<LinkId> {
        let node = self.partitions.get(&id)?.follower()?.leader()?;
        let broker = self.metadata.brokers().get(&node)?;
        let shards = broker.shards.max(1);
        Some(LinkId::of(id, node, shards, self.limits.replica_fetchers))
    }

    /// Queues the partition for the next fetch, if its follower is ready.
    pub(super) fn queue_fetch(&mut self, id: PartitionId) {
        let leaves = self.in_controlled_shutdown;
        let ready =
            |follower: &Follower| follower.stage() == Stage::Ready && (follower.is_in_sync() || !leaves);
        let follower = self.partitions.get(&id).and_then(|state| state.follower());
        if !follower.is_some_and(ready) {
            return;
        }
        if let Some(link_id) = self.link_id(id) {
            self.links.to(link_id).ready.insert(id);
        }
    }

    /// Removes the partition's fetches and acknowledgements from all links.
    pub(super) fn remove_from_fetchers(&mut self, id: PartitionId) {
        for link in self.links.by_peer.values_mut() {
            link.ready.remove(&id);
            link.registered.remove(&id);
            link.unacked.remove(&id);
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
        let following: Vec<PartitionId> = self
            .partitions
            .iter()
            .filter(|(_, state)| state.role() == Role::Following)
            .map(|(id, _)| *id)
            .collect();
        for id in following {
            let at = self.link_id(id);
            let mut links = self.links.by_peer.iter();
            if links.any(|(link_id, link)| Some(*link_id) != at && link.has(id)) {
                self.remove_from_fetchers(id);
                self.refetch(id);
            }
            self.queue_fetch(id);
            // Resend the acknowledgement, possibly on another link.
            self.queue_fetch_ack(id);
        }
    }

    /// Repeats a fetch in flight that the leader may have lost.
    pub(super) fn refetch(&mut self, id: PartitionId) {
        let state = self.partitions.get_mut(&id);
        let is_fetching = |follower: &&mut Follower| matches!(follower.stage(), Stage::Asking(_));
        if let Some(follower) = state.and_then(|state| state.follower_mut()).filter(is_fetching) {
            follower.enter(Stage::Ready);
            self.queue_fetch(id);
        }
    }

    /// Dials links and sends the fetches and acknowledgements that are due. Called at the end of each loop turn.
    pub(super) fn pump_links(&mut self, now: Now, out: &mut Outbox) {
        while let Some((at, id)) = self
            .links
            .in_backoff
            .first()
            .copied()
            .filter(|(at, _)| *at <= now.mono)
        {
            self.links.in_backoff.remove(&(at, id));
            let follower = self
                .partitions
                .get_mut(&id)
                .and_then(|state| state.follower_mut());
            if let Some(follower) = follower.filter(|follower| follower.stage() == Stage::Resting(at)) {
                follower.enter(Stage::Ready);
                self.queue_fetch(id);
            }
        }
        let link_ids: Vec<LinkId> = self.links.by_peer.keys().copied().collect();
        for link_id in link_ids {
            self.pump_link(now, link_id, out);
        }
    }

    fn pump_link(&mut self, now: Now, link_id: LinkId, out: &mut Outbox) {
        let Some(link) = self.links.by_peer.get_mut(&link_id) else {
            return;
        };
        match link.state {
            LinkState::Down(at) if at <= now.mono && link.is_wanted() => {
                link.state = LinkState::Dialing;
                let LinkId { node, shard, .. } = link_id;
                out.send_event(ShardEvent::Dial { node, shard });
            }
            LinkState::Greeting(conn) | LinkState::Open(conn)
                if link
                    .in_flight
                    .front()
                    .is_some_and(|in_flight| in_flight.deadline <= now.mono) =>
            {
                tracing::warn!(node = link_id.node, shard = %link_id.shard, "the leader does not respond");
                out.net.push(NetOp::Close { conn, abort: true });
            }
            LinkState::Open(conn) => {
                while self.links.by_peer.get(&link_id).is_some_and(Link::wants_fetch) {
                    self.send_fetch(now, link_id, conn, out);
                }
                self.send_acks(link_id, conn, out);
                self.send_repair_reads(now, link_id, conn, out);
                let link = self.links.by_peer.get_mut(&link_id);
                // Receive the rest of a large response directly into its buffer.
                if let Some((buf, len)) = link.and_then(|link| link.assembler.lend()) {
                    out.net.push(NetOp::Fill { conn, buf, len });
                }
            }
            _ => {}
        }
    }

    /// Sends requests in one write; returns the correlation id of the first.
    fn send(
        &mut self,
        link_id: LinkId,
        conn: ConnId,
        requests: impl IntoIterator<Item = Request<BufSlice>>,
        out: &mut Outbox,
    ) -> u64 {
        let Some(link) = self.links.by_peer.get_mut(&link_id) else {
            return 0;
        };
        let first = link.correlation + 1;
        let frames = requests.into_iter().map(|request| {
            link.correlation += 1;
            BufSlice::copy_of(&request.encode(link.correlation).into_vec())
        });
        out.net.push(NetOp::Send {
            conn,
            bufs: frames.collect(),
        });
        first
    }

    fn fetch_ack(&self, partitions: Vec<Ack>) -> Request<BufSlice> {
        Request::FetchAck(FetchAck {
            replica: self.metadata.node().node,
            generation: self.metadata.node().generation,
            partitions,
        })
    }

    /// Builds a report of the log starts that the leader does not know. It is sent after the fetch, so that a leader
    /// that accepts the fetch also keeps the report.
    fn report_starts(&mut self, conn: ConnId, fetched: &[FetchPartition]) -> Option<Request<BufSlice>> {
        let report = |&FetchPartition { partition, .. }: &FetchPartition| {
            let start = self.store.durable_log_start(partition)?;
            let last = &mut self.partitions.get_mut(&partition)?.last_report;
            last.update(conn, start).then_some(Ack {
                partition,
                epoch: REPORT_EPOCH,
                durable_end: start,
            })
        };
        let reports: Vec<Ack> = fetched.iter().filter_map(report).collect();
        (!reports.is_empty()).then(|| self.fetch_ack(reports))
    }

    fn send_fetch(&mut self, now: Now, link_id: LinkId, conn: ConnId, out: &mut Outbox) {
        let Some(link) = self.links.by_peer.get_mut(&link_id) else {
            return;
        };
        let ids = link.take_ready();
        let mut partitions = Vec::with_capacity(ids.len());
        let max_bytes =
            (FETCH_BYTES / ids.len().max(1) as u32).clamp(MIN_PARTITION_BYTES, MAX_PARTITION_BYTES);
        for id in ids {
            let Some(view) = self.store.view(id) else { continue };
            // A restart cannot recover these records, so give up eligibility.
            if matches!(
                view.fenced,
                Some(FenceReason::FilesMissing | FenceReason::Damaged)
            ) {
                let follower = self.partitions.get(&id).and_then(Partition::follower);
                out.messages
                    .extend(follower.and_then(|follower| apply::leave_eligible_request(id, follower)));
            }
            if view.fenced.is_some() {
                // A fenced replica cannot append, so it must not appear caught up. Otherwise the leader would keep
                // proposing it for the ISR and the controller would keep refusing.
                self.fetch_later(now, id);
                continue;
            }
            // Check before the fetch, which could bring the replica into the ISR.
            if self.must_resync(now, id, Horizon::default(), out) {
                continue;
            }
            let Ok(last_fetched_epoch) = self.store.last_record_epoch(id) else {
                self.read_epochs(now, id, EpochOf::LastRecord, EpochLookupWaiter::NextFetch, out);
                continue;
            };
            let follower = self
                .partitions
                .get_mut(&id)
                .and_then(|state| state.follower_mut());
            let Some(follower) = follower.filter(|follower| follower.stage() == Stage::Ready) else {
                continue;
            };
            follower.enter(Stage::Asking(view.log_end));
            partitions.push(FetchPartition {
                partition: id,
                epoch: Some(follower.epoch()),
                offset: view.log_end,
                max_bytes,
                // A log that has accepted the leader's epoch matches the leader's up to the start of that epoch.
                last_fetched_epoch: (view.epoch == follower.epoch())
                    .then_some(view.epoch)
                    .or(last_fetched_epoch),
                durable_end: Some(view.durable_end),
            });
        }
        if let Some(link) = self.links.by_peer.get_mut(&link_id) {
            link.registered
                .extend(partitions.iter().map(|part| part.partition));
        }
        let report = self.report_starts(conn, &partitions);
        let wait_ms = WAIT_MS.min(self.limits.replica_lag_ms / FETCHES_PER_LAG);
        let request = Request::Fetch(FetchRequest {
            max_wait_ms: wait_ms as u32,
            min_bytes: 1,
            max_bytes: FETCH_BYTES,
            isolation: Isolation::Uncommitted,
            replica: Some(self.metadata.node().node),
            generation: self.metadata.node().generation,
            partitions,
        });
        let correlation = self.send(link_id, conn, std::iter::once(request).chain(report), out);
        if let Some(link) = self.links.by_peer.get_mut(&link_id) {
            link.in_flight.push_back(InFlightRequest {
                correlation,
                deadline: now.after_ms(WAIT_MS + REQUEST_TIMEOUT_MS),
                copy: None,
            });
        }
    }

    fn send_repair_reads(&mut self, now: Now, link_id: LinkId, conn: ConnId, out: &mut Outbox) {
        while let Some(link) = self.links.by_peer.get_mut(&link_id)
            && link.in_flight.len() < MAX_IN_FLIGHT
            && let Some((id, piece)) = link.repair_reads.pop_first()
        {
            let request = piece.request(id, self.metadata.node());
            let correlation = self.send(link_id, conn, [request], out);
            if let Some(link) = self.links.by_peer.get_mut(&link_id) {
                link.in_flight.push_back(InFlightRequest {
                    correlation,
                    deadline: now.after_ms(REQUEST_TIMEOUT_MS),
                    copy: (link_id.lane == LinkId::REPAIR_LANE).then_some(id),
                });
            }
        }
    }

    fn send_acks(&mut self, link_id: LinkId, conn: ConnId, out: &mut Outbox) {
        let Some(link) = self.links.by_peer.get_mut(&link_id) else {
            return;
        };
        let (ids, max_partitions) = (std::mem::take(&mut link.unacked), link.max_partitions);
        let ack = |id: PartitionId| {
            let follower = self.partitions.get(&id)?.follower()?;
            Some(Ack {
                partition: id,
                epoch: follower.epoch(),
                durable_end: self.store.view(id)?.durable_end,
            })
        };
        let partitions: Vec<Ack> = ids.into_iter().filter_map(ack).collect();
        for acks in partitions.chunks(max_partitions) {
            self.send(link_id, conn, [self.fetch_ack(acks.to_vec())], out);
        }
    }

    /// Queues an acknowledgement after more of a followed partition became durable.
    pub(super) fn queue_fetch_ack(&mut self, id: PartitionId) {
        if let Some(link_id) = self.link_id(id)
            && let Some(link) = self.links.by_peer.get_mut(&link_id)
        {
            link.unacked.insert(id);
        }
    }

    /// Handles the result of the control thread's connection attempt.
    pub(super) fn on_dialed(
        &mut self,
        now: Now,
        node: u32,
        shard: ShardId,
        socket: Option<Socket>,
        out: &mut Outbox,
    ) {
        // Connections to one shard are interchangeable, so any link that is dialing it may take this one.
        let mut links = self.links.by_peer.iter_mut();
        let waits = |(at, link): &(&LinkId, &mut Link)| {
            (at.node, at.shard) == (node, shard) && link.state == LinkState::Dialing
        };
        let Some((link_id, link)) = links.find(waits) else {
            return;
        };
        match socket {
            Some(socket) => {
                link.state = LinkState::Adopting;
                let tag = link_id.tag();
                out.net.push(NetOp::Adopt { socket, tag });
            }
            None => link.state = LinkState::Down(now.after_ms(RECONNECT_BACKOFF_MS)),
        }
    }

    /// Sends Hello on a link's newly adopted connection.
    pub(super) fn on_link(&mut self, now: Now, conn: ConnId, link_id: LinkId, out: &mut Outbox) {
        let link = self.links.by_peer.get_mut(&link_id);
        let Some(link) = link.filter(|link| link.state == LinkState::Adopting) else {
            out.net.push(NetOp::Close { conn, abort: true });
            return;
        };
        link.state = LinkState::Greeting(conn);
        link.assembler = Assembler::trusting(Protocol::Native);
        self.links.conns.insert(conn, link_id);
        let hello = Request::Hello(HelloRequest {
            role: native::Role::Broker,
            cluster: self.metadata.node().cluster,
            node: Some(self.metadata.node().node),
            generation: self.metadata.node().generation,
            shard: Some(link_id.shard),
            software: SOFTWARE.to_owned(),
        });
        // Two FetchAcks announce capabilities: an empty one that this follower reports its log start offsets, and
        // `ANNOUNCEMENT` that it persists the leader's epoch.
        let accepts = (!Mutant::FollowersSkipEmptyEpochs.is_on()).then(|| self.fetch_ack(vec![ANNOUNCEMENT]));
        let requests = [hello, self.fetch_ack(Vec::new())].into_iter().chain(accepts);
        let correlation = self.send(link_id, conn, requests, out);
        if let Some(link) = self.links.by_peer.get_mut(&link_id) {
            link.in_flight.push_back(InFlightRequest {
                correlation,
                deadline: now.after_ms(REQUEST_TIMEOUT_MS),
                copy: None,
            });
        }
    }

    /// Handles a closed link. Its outstanding fetches are repeated on the next connection.
    pub(super) fn on_link_closed(&mut self, now: Now, conn: ConnId) {
        let Some(link_id) = self.links.conns.remove(&conn) else {
            return;
        };
        let Some(link) = self.links.by_peer.get_mut(&link_id) else {
            return;
        };
        link.state = LinkState::Down(now.after_ms(RECONNECT_BACKOFF_MS));
        link.assembler = Assembler::trusting(Protocol::Native);
        let in_flight = std::mem::take(&mut link.in_flight);
        let registered = std::mem::take(&mut link.registered);
        for id in in_flight.into_iter().filter_map(|in_flight| in_flight.copy) {
            self.on_repair_link_closed(now, link_id.node, id);
        }
        for id in registered {
            self.refetch(id);
        }
    }

    /// Handles bytes received on a link.
    pub(super) fn on_link_bytes(&mut self, now: Now, conn: ConnId, mut data: &[u8], out: &mut Outbox) {
        let Some(link_id) = self.links.conns.get(&conn).copied() else {
            return;
        };
        while let Some(link) = self.links.by_peer.get_mut(&link_id) {
            let keep_open = match link.assembler.feed(&mut data, MAX_RESPONSE_BYTES, |_| true) {
                assembler::Step::More | assembler::Step::Announced { .. } => return,
                assembler::Step::Started { .. } => true,
                assembler::Step::Whole(frame) => self.on_link_frame(now, link_id, conn, frame, out),
                assembler::Step::Blocked | assembler::Step::Garbage(_) => false,
            };
            if !keep_open {
                break;
            }
        }
        out.net.push(NetOp::Close { conn, abort: true });
    }

    /// Handles a direct read into the buffer of a large response.
    pub(super) fn on_link_filled(&mut self, now: Now, conn: ConnId, buf: AppendBuf, out: &mut Outbox) {
        let link_id = self.links.conns.get(&conn).copied();
        let Some((link_id, link)) =
            link_id.and_then(|link_id| Some((link_id, self.links.by_peer.get_mut(&link_id)?)))
        else {
            return;
        };
        if let (_, assembler::Step::Whole(frame)) = link.assembler.filled(buf)
            && !self.on_link_frame(now, link_id, conn, frame, out)
        {
            out.net.push(NetOp::Close { conn, abort: true });
        }
    }

    /// Decodes and handles a response frame. Returns whether to keep the connection.
    fn on_link_frame(
        &mut self,
        now: Now,
        link_id: LinkId,
        conn: ConnId,
        bytes: BufSlice,
        out: &mut Outbox,
    ) -> bool {
        let link = self.links.by_peer.get_mut(&link_id);
        let response = Frame::open(bytes, MAX_RESPONSE_BYTES)
            .ok()
            .and_then(|frame| link?.decode_response(&frame));
        response.is_some_and(|response| self.on_response(now, link_id, conn, response, out))
    }

    /// Handles a response. Returns whether to keep the connection.
    fn on_response(
        &mut self,
        now: Now,
        link_id: LinkId,
        conn: ConnId,
        response: Response<BufSlice>,
        out: &mut Outbox,
    ) -> bool {
        match response {
            Response::Hello(hello) => {
                let is_expected = hello.node == NodeId(link_id.node) && hello.shard == link_id.shard;
                if let Some(link) = self.links.by_peer.get_mut(&link_id).filter(|_| is_expected) {
                    link.state = LinkState::Open(conn);
                    link.max_partitions =
                        ((hello.max_frame as usize).saturating_sub(REQUEST_BYTES) / PART_BYTES).max(1);
                }
                is_expected
            }
            Response::Fetch(fetched) if link_id.lane == LinkId::REPAIR_LANE => {
                for part in &fetched.partitions {
                    self.on_copy(now, link_id.node, part, out);
                }
                true
            }
            Response::Fetch(fetched) if link_id.lane == LinkId::VERIFICATION_LANE => {
                for part in &fetched.partitions {
                    self.on_verification_read(now, link_id.node, part, out);
                }
                true
            }
            Response::Fetch(fetched) => {
                for part in fetched.partitions {
                    let link = self.links.by_peer.get_mut(&link_id);
                    if link.is_some_and(|link| link.registered.remove(&part.partition)) {
                        self.on_fetched(now, link_id.node, part, out);
                    } else {
                        self.on_late_response(link_id.node, &part);
                    }
                }
                true
            }
            other => {
                tracing::warn!(node = link_id.node, response = ?other, "the leader refused a fetch");
                false
            }
        }
    }

    /// Fetches again after a backoff, by which time a problem with the local log may be resolved.
    pub(super) fn fetch_later(&mut self, now: Now, id: PartitionId) {
        let follower = self.partitions.get(&id).and_then(|state| state.follower());
        if follower.is_some_and(|own| matches!(own.stage(), Stage::Ready | Stage::Asking(_))) {
            self.back_off(now, id, STORE_ERROR_BACKOFF_MS);
        }
    }

    fn back_off(&mut self, now: Now, id: PartitionId, ms: u64) {
        let at = now.after_ms(ms);
        let follower = self
            .partitions
            .get_mut(&id)
            .and_then(|state| state.follower_mut());
        if let Some(follower) = follower {
            follower.enter(Stage::Resting(at));
            self.links.in_backoff.insert((at, id));
        }
    }

    /// Wakes the followers' fetches after an append. Followers read records before they are committed.
    pub(super) fn wake_followers(&mut self, id: PartitionId) {
        let Some(state) = self.partitions.get(&id) else {
            return;
        };
        if state.leader().is_some_and(|leader| leader.has_followers()) {
            let slot = state.slot();
            self.follower_sessions.wake(slot);
        }
    }
}

impl Link {
    /// Whether the link has anything to request.
    fn is_wanted(&self) -> bool {
        !self.ready.is_empty() || !self.repair_reads.is_empty()
    }

    fn wants_fetch(&self) -> bool {
        let may_fetch = !self.ready.is_empty() && self.in_flight.len() < MAX_IN_FLIGHT;
        may_fetch || (!self.registered.is_empty() && self.in_flight.is_empty())
    }

    /// Takes the partitions of the next fetch, round-robin if not all fit.
    fn take_ready(&mut self) -> BTreeSet<PartitionId> {
        if self.ready.len() <= self.max_partitions {
            return std::mem::take(&mut self.ready);
        }
        let mut in_turn = self
            .ready
            .range(self.turn..)
            .chain(self.ready.range(..self.turn))
            .copied();
        let taken: BTreeSet<PartitionId> = in_turn.by_ref().take(self.max_partitions).collect();
        self.turn = in_turn.next().unwrap_or_default();
        for id in &taken {
            self.ready.remove(id);
        }
        taken
    }

    /// Whether the partition is queued or registered on this link.
    fn has(&self, id: PartitionId) -> bool {
        self.ready.contains(&id) || self.registered.contains(&id)
    }

    /// Decodes the response to the oldest request in flight. Returns `None` if the frame is not that response.
    fn decode_response(&mut self, frame: &Frame<BufSlice>) -> Option<Response<BufSlice>> {
        let in_flight = self.in_flight.front()?;
        let api = match self.state {
            LinkState::Greeting(_) => Api::Hello,
            _ => Api::Fetch,
        };
        let is_expected = in_flight.correlation == frame.header.correlation;
        let response = Response::decode(api, frame).ok().filter(|_| is_expected)?;
        // A refused request stays in the queue, and is retried when the connection closes.
        if !matches!(response, Response::Refused(_)) {
            self.in_flight.pop_front();
        }
        Some(response)
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::TopicId;

    use super::*;

    #[test]
    fn partitions_are_spread_over_the_connections_to_their_shard() {
        for (shards, lanes) in [(1, 1), (3, 4), (1023, 64), (2000, 64)] {
            let mut used = BTreeSet::new();
            for index in 0..u32::from(shards) * 64 {
                let id = PartitionId {
                    topic: TopicId([9; 16]),
                    index,
                };
                let link_id = LinkId::of(id, 7, shards, lanes);
                assert_eq!(link_id.shard, id.shard(shards));
                assert_eq!(LinkId::of_tag(link_id.tag()), Some(link_id));
                assert_ne!(link_id, LinkId::for_repair(id, 7, shards));
                used.insert(link_id);
            }
            let most = lanes.min(u16::MAX / shards);
            assert_eq!(used.len(), usize::from(shards) * usize::from(most));
        }
    }
}
