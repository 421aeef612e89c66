//! The follower's side of replication: connections to leaders, and the fetches on them. [`apply`] handles the
//! responses. This module also runs the leader's periodic ISR check.
//!
//! A link is a connection to one shard of a leader, dialed by the control thread. There are `num.replica.fetchers`
//! links per leader shard, and a fixed rule assigns partitions to them. A partition is requested once and stays
//! registered at the leader until a response includes it. A fetch lists only the partitions to register, possibly none,
//! and one fetch is always kept in flight so that the leader can respond. Synced offsets are acknowledged between
//! fetches. Repair reads ([`super::heal`]) use a separate link, so that they delay no partition.
//!
//! Invariant: a partition is fetched only after the store has completed all its earlier operations. The leader's
//! divergence check therefore covers the whole log, and with it everything that the follower acknowledges later.

mod apply;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use ringfence_engine::compaction::Horizon;
use ringfence_engine::epochs::EpochOf;
use ringfence_engine::error::FenceReason;
use ringfence_engine::io::buf::{AppendBuf, BufSlice};
use ringfence_engine::io::{ConnId, NetOp, Socket};
use ringfence_engine::types::{Now, Offset, PartitionId, ShardId};

use super::epochs::Curious;
use super::heal::Piece;
use super::partition::{Partition, Role};
use super::{Shard, StoreCall};
use crate::canary::{self, Canary, Mutant};
use crate::error::WireError;
use crate::event::{Mail, News, Outbox, Peer};
use crate::frontend::SOFTWARE;
use crate::listener::Protocol;
use crate::listener::assembler::{self, Assembler};
use crate::metadata::records::PartitionRecord;
use crate::native::{
    self, Ack, Api, FetchAck, FetchPartition, FetchRequest, Frame, HelloRequest, Isolation, NodeId, Request,
    Response,
};
use crate::replica::acceptance::ANNOUNCEMENT;
use crate::replica::follower::{Follower, Stage};
use crate::replica::log_start::REPORT_EPOCH;

/// Maximum fetches in flight per link.
const MOST_ASKED: usize = 3;
/// The maximum wait of a fetch; the minimum number of fetches per `replica.lag.time.max.ms`; and how much longer than
/// its wait a response may take before the connection counts as dead.
const WAIT_MS: u64 = 500;
pub(super) const WORDS_PER_LAG: u64 = 4;
const PATIENCE_MS: u64 = 5_000;
/// Backoff before reconnecting to a node.
const REDIAL_MS: u64 = 100;
/// The size limit of a response, and the bounds of one partition's limit. Fewer partitions get a larger share each.
const FETCH_BYTES: u32 = 8 << 20;
const LEAST_PART: u32 = 1 << 20;
const MOST_PART: u32 = 4 << 20;
/// Upper bounds of a request's bytes: without its partitions, and for each of them.
const REQUEST_BYTES: usize = 128;
const PART_BYTES: usize = 64;
/// The size limit of a response frame: effectively none.
const MOST_BYTES: usize = usize::MAX >> 1;
/// The number of full ISR checks per `replica.lag.time.max.ms`, and the maximum nanoseconds between two.
const REVIEWS_PER_LAG: u64 = 20;
const LONGEST_REVIEW: u64 = 500_000_000;
/// Backoff after the store rejected a replicated batch or a truncation.
const REFUSED_MS: u64 = 100;

/// Identifies a link: a shard of another node, and one of the connections (lanes) to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Peering {
    node: u32,
    shard: ShardId,
    lane: u16,
}

impl Peering {
    /// The lane for repair reads. Lanes for replication have lower numbers.
    const COPIES: u16 = 0x7fff;

    /// The link for a partition's repair reads from `node`, which has `shards` shards.
    pub(super) fn for_copies(id: PartitionId, node: u32, shards: u16) -> Peering {
        Peering {
            node,
            shard: id.shard(shards),
            lane: Peering::COPIES,
        }
    }

    /// Distinguishes the tags of links from those of connection handovers, which are far smaller.
    const MARK: u64 = 1 << 63;

    /// The link for a partition's fetches from `node`, which has `shards` shards with `lanes` connections each. The
    /// rule is the one that assigns partitions to shards, so consecutive partitions use different links.
    fn of(id: PartitionId, node: u32, shards: u16, lanes: u16) -> Peering {
        let place = id.shard(shards * lanes.clamp(1, u16::MAX / shards)).0;
        Peering {
            node,
            shard: ShardId(place % shards),
            lane: place / shards,
        }
    }

    fn tag(self) -> u64 {
        let lane = u64::from(self.lane) << 48;
        Peering::MARK | lane | u64::from(self.node) << 16 | u64::from(self.shard.0)
    }

    /// Decodes a tag of [`NetOp::Adopt`]. Returns `None` if the tag is not a link's.
    pub(super) fn of_tag(tag: u64) -> Option<Peering> {
        (tag & Peering::MARK != 0).then_some(Peering {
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
struct Asked {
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
    asked: VecDeque<Asked>,
    /// Maximum partitions per request. The leader's `socket.request.max.bytes` may be smaller than this node's.
    most_parts: usize,
    /// The first partition that did not fit the last fetch.
    turn: PartitionId,
    /// Partitions that are ready to be fetched, that are registered at the leader, and that have a synced offset to
    /// acknowledge.
    ready: BTreeSet<PartitionId>,
    standing: BTreeSet<PartitionId>,
    unacked: BTreeSet<PartitionId>,
    /// Repair reads that are not yet sent.
    copies: BTreeMap<PartitionId, Piece>,
}

/// The links of a shard.
#[derive(Debug, Default)]
pub(super) struct Links {
    by_peer: BTreeMap<Peering, Link>,
    conns: HashMap<ConnId, Peering>,
    /// Partitions in backoff, as (monotonic retry time, partition).
    resting: BTreeSet<(u64, PartitionId)>,
}

impl Links {
    fn to(&mut self, peering: Peering) -> &mut Link {
        self.by_peer.entry(peering).or_insert_with(|| Link {
            state: LinkState::Down(0),
            assembler: Assembler::new(Protocol::Native),
            correlation: 0,
            asked: VecDeque::new(),
            most_parts: 1,
            turn: PartitionId::default(),
            ready: BTreeSet::new(),
            standing: BTreeSet::new(),
            unacked: BTreeSet::new(),
            copies: BTreeMap::new(),
        })
    }

    /// Queues a repair read on a link.
    pub(super) fn ask_for_copy(&mut self, peering: Peering, id: PartitionId, piece: Piece) {
        self.to(peering).copies.insert(id, piece);
    }

    /// Cancels a partition's queued repair reads.
    pub(super) fn forget_copy(&mut self, id: PartitionId) {
        for link in self.by_peer.values_mut() {
            link.copies.remove(&id);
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
            LinkState::Greeting(_) | LinkState::Open(_) => link.asked.front().map(|asked| asked.deadline),
            _ => None,
        });
        links.chain(self.resting.first().map(|(at, _)| *at)).min()
    }
}

impl Shard {
    /// Makes the replica a follower of the leader in `record`.
    pub(super) fn follow(&mut self, now: Now, id: PartitionId, record: &PartitionRecord, out: &mut Outbox) {
        self.forget_link(id);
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
            let token = self.store_calls.insert(StoreCall::Cut);
            self.store.truncate(now, token, id, known, &mut out.disk);
        }
        let follower = Follower::new(me, record, known, state.pending > 0);
        state.follow(follower);
        let slot = state.slot();
        // Parked producers and consumers must find the new leader.
        self.fail_parked(now, id, WireError::NotLeaderOrFollower, out);
        self.wake(slot);
        self.ask(id);
    }

    /// The link to the leader of a followed partition.
    fn peering(&self, id: PartitionId) -> Option<Peering> {
        let node = self.partitions.get(&id)?.follower()?.leader()?;
        let broker = self.metadata.brokers().get(&node)?;
        let shards = broker.shards.max(1);
        Some(Peering::of(id, node, shards, self.limits.replica_fetchers))
    }

    /// Queues the partition for the next fetch, if its follower is ready.
    pub(super) fn ask(&mut self, id: PartitionId) {
        let leaves = self.is_leaving;
        let ready =
            |follower: &Follower| follower.stage() == Stage::Ready && (follower.is_in_sync() || !leaves);
        let follower = self.partitions.get(&id).and_then(|state| state.follower());
        if !follower.is_some_and(ready) {
            return;
        }
        if let Some(peering) = self.peering(id) {
            self.links.to(peering).ready.insert(id);
        }
    }

    /// Removes the partition's fetches and acknowledgements from all links.
    pub(super) fn forget_link(&mut self, id: PartitionId) {
        for link in self.links.by_peer.values_mut() {
            link.ready.remove(&id);
            link.standing.remove(&id);
            link.unacked.remove(&id);
        }
    }

    /// Applies a change to the live brokers or their shard counts.
    pub(super) fn on_brokers(&mut self, brokers: Vec<native::BrokerInfo>) {
        let brokers = brokers
            .into_iter()
            .map(|broker| (broker.node.0, broker))
            .collect();
        if brokers == *self.metadata.brokers() {
            return;
        }
        self.metadata.set_brokers(brokers);
        for state in self.partitions.values_mut() {
            let slot = state.slot();
            let Some(leader) = state.leader_mut() else {
                continue;
            };
            for (node, broker) in self.metadata.brokers() {
                if leader.replaced(*node, broker.generation) {
                    // The follower must fetch again to report its position.
                    self.feeds.moved(slot);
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
            let at = self.peering(id);
            let mut links = self.links.by_peer.iter();
            if links.any(|(peering, link)| Some(*peering) != at && link.has(id)) {
                self.forget_link(id);
                self.unask(id);
            }
            self.ask(id);
            // Resend the acknowledgement, possibly on another link.
            self.followed_is_durable(id);
        }
    }

    /// Repeats a fetch in flight that the leader may have lost.
    pub(super) fn unask(&mut self, id: PartitionId) {
        let state = self.partitions.get_mut(&id);
        let asking = |follower: &&mut Follower| matches!(follower.stage(), Stage::Asking(_));
        if let Some(follower) = state.and_then(|state| state.follower_mut()).filter(asking) {
            follower.enter(Stage::Ready);
            self.ask(id);
        }
    }

    /// Dials links and sends the fetches and acknowledgements that are due. Called at the end of each loop turn.
    pub(super) fn pump_links(&mut self, now: Now, out: &mut Outbox) {
        while let Some((at, id)) = self
            .links
            .resting
            .first()
            .copied()
            .filter(|(at, _)| *at <= now.mono)
        {
            self.links.resting.remove(&(at, id));
            let follower = self
                .partitions
                .get_mut(&id)
                .and_then(|state| state.follower_mut());
            if let Some(follower) = follower.filter(|follower| follower.stage() == Stage::Resting(at)) {
                follower.enter(Stage::Ready);
                self.ask(id);
            }
        }
        let peerings: Vec<Peering> = self.links.by_peer.keys().copied().collect();
        for peering in peerings {
            self.pump_link(now, peering, out);
        }
    }

    fn pump_link(&mut self, now: Now, peering: Peering, out: &mut Outbox) {
        let Some(link) = self.links.by_peer.get_mut(&peering) else {
            return;
        };
        match link.state {
            LinkState::Down(at) if at <= now.mono && link.is_wanted() => {
                link.state = LinkState::Dialing;
                let Peering { node, shard, .. } = peering;
                out.mail
                    .push((Peer::Control, Mail::News(News::Dial { node, shard })));
            }
            LinkState::Greeting(conn) | LinkState::Open(conn)
                if link.asked.front().is_some_and(|asked| asked.deadline <= now.mono) =>
            {
                tracing::warn!(node = peering.node, shard = %peering.shard, "the leader does not respond");
                out.net.push(NetOp::Close { conn, abort: true });
            }
            LinkState::Open(conn) => {
                while self.links.by_peer.get(&peering).is_some_and(Link::wants_fetch) {
                    self.send_fetch(now, peering, conn, out);
                }
                self.send_acks(peering, conn, out);
                self.send_for_copies(now, peering, conn, out);
                let link = self.links.by_peer.get_mut(&peering);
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
        peering: Peering,
        conn: ConnId,
        requests: impl IntoIterator<Item = Request<BufSlice>>,
        out: &mut Outbox,
    ) -> u64 {
        let Some(link) = self.links.by_peer.get_mut(&peering) else {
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

    fn send_fetch(&mut self, now: Now, peering: Peering, conn: ConnId, out: &mut Outbox) {
        let Some(link) = self.links.by_peer.get_mut(&peering) else {
            return;
        };
        let ids = link.take_ready();
        let mut partitions = Vec::with_capacity(ids.len());
        let max_bytes = (FETCH_BYTES / ids.len().max(1) as u32).clamp(LEAST_PART, MOST_PART);
        for id in ids {
            let Some(view) = self.store.view(id) else { continue };
            // A restart cannot recover these records, so give up eligibility.
            if matches!(
                view.fenced,
                Some(FenceReason::FilesMissing | FenceReason::Damaged)
            ) {
                let follower = self.partitions.get(&id).and_then(Partition::follower);
                out.mail
                    .extend(follower.and_then(|follower| apply::withdrawal(id, follower)));
            }
            if view.fenced.is_some() {
                // A fenced replica cannot append, so it must not appear caught up. Otherwise the leader would keep
                // proposing it for the ISR and the controller would keep refusing.
                self.ask_later(now, id);
                continue;
            }
            // Check before the fetch, which could bring the replica into the ISR.
            if self.must_resync(now, id, Horizon::default(), out) {
                continue;
            }
            let Ok(last_fetched_epoch) = self.store.last_record_epoch(id) else {
                self.read_epochs(now, id, EpochOf::LastRecord, Curious::Asking, out);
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
        if let Some(link) = self.links.by_peer.get_mut(&peering) {
            link.standing.extend(partitions.iter().map(|part| part.partition));
        }
        let report = self.report_starts(conn, &partitions);
        let wait_ms = WAIT_MS.min(self.limits.replica_lag_ms / WORDS_PER_LAG);
        let request = Request::Fetch(FetchRequest {
            max_wait_ms: wait_ms as u32,
            min_bytes: 1,
            max_bytes: FETCH_BYTES,
            isolation: Isolation::Uncommitted,
            replica: Some(self.metadata.node().node),
            generation: self.metadata.node().generation,
            partitions,
        });
        let correlation = self.send(peering, conn, std::iter::once(request).chain(report), out);
        if let Some(link) = self.links.by_peer.get_mut(&peering) {
            link.asked.push_back(Asked {
                correlation,
                deadline: now.after_ms(WAIT_MS + PATIENCE_MS),
                copy: None,
            });
        }
    }

    fn send_for_copies(&mut self, now: Now, peering: Peering, conn: ConnId, out: &mut Outbox) {
        while let Some(link) = self.links.by_peer.get_mut(&peering)
            && link.asked.len() < MOST_ASKED
            && let Some((id, piece)) = link.copies.pop_first()
        {
            let request = piece.request(id, self.metadata.node());
            let correlation = self.send(peering, conn, [request], out);
            if let Some(link) = self.links.by_peer.get_mut(&peering) {
                link.asked.push_back(Asked {
                    correlation,
                    deadline: now.after_ms(PATIENCE_MS),
                    copy: Some(id),
                });
            }
        }
    }

    fn send_acks(&mut self, peering: Peering, conn: ConnId, out: &mut Outbox) {
        let Some(link) = self.links.by_peer.get_mut(&peering) else {
            return;
        };
        let (ids, most_parts) = (std::mem::take(&mut link.unacked), link.most_parts);
        let ack = |id: PartitionId| {
            let follower = self.partitions.get(&id)?.follower()?;
            Some(Ack {
                partition: id,
                epoch: follower.epoch(),
                durable_end: self.store.view(id)?.durable_end,
            })
        };
        let partitions: Vec<Ack> = ids.into_iter().filter_map(ack).collect();
        for acks in partitions.chunks(most_parts) {
            self.send(peering, conn, [self.fetch_ack(acks.to_vec())], out);
        }
    }

    /// Queues an acknowledgement after more of a followed partition became durable.
    pub(super) fn followed_is_durable(&mut self, id: PartitionId) {
        if let Some(peering) = self.peering(id)
            && let Some(link) = self.links.by_peer.get_mut(&peering)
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
        let waits = |(at, link): &(&Peering, &mut Link)| {
            (at.node, at.shard) == (node, shard) && link.state == LinkState::Dialing
        };
        let Some((peering, link)) = links.find(waits) else {
            return;
        };
        match socket {
            Some(socket) => {
                link.state = LinkState::Adopting;
                let tag = peering.tag();
                out.net.push(NetOp::Adopt { socket, tag });
            }
            None => link.state = LinkState::Down(now.after_ms(REDIAL_MS)),
        }
    }

    /// Sends Hello on a link's newly adopted connection.
    pub(super) fn on_link(&mut self, now: Now, conn: ConnId, peering: Peering, out: &mut Outbox) {
        let link = self.links.by_peer.get_mut(&peering);
        let Some(link) = link.filter(|link| link.state == LinkState::Adopting) else {
            out.net.push(NetOp::Close { conn, abort: true });
            return;
        };
        link.state = LinkState::Greeting(conn);
        link.assembler = Assembler::new(Protocol::Native);
        self.links.conns.insert(conn, peering);
        let hello = Request::Hello(HelloRequest {
            role: native::Role::Broker,
            cluster: self.metadata.node().cluster,
            node: Some(self.metadata.node().node),
            generation: self.metadata.node().generation,
            shard: Some(peering.shard),
            software: SOFTWARE.to_owned(),
        });
        // The empty acknowledgement announces that this follower reports its log starts.
        let accepts = (!Mutant::FollowersSkipEmptyEpochs.is_on()).then(|| self.fetch_ack(vec![ANNOUNCEMENT]));
        let requests = [hello, self.fetch_ack(Vec::new())].into_iter().chain(accepts);
        let correlation = self.send(peering, conn, requests, out);
        if let Some(link) = self.links.by_peer.get_mut(&peering) {
            link.asked.push_back(Asked {
                correlation,
                deadline: now.after_ms(PATIENCE_MS),
                copy: None,
            });
        }
    }

    /// Handles a closed link. Its outstanding fetches are repeated on the next connection.
    pub(super) fn on_link_closed(&mut self, now: Now, conn: ConnId) {
        let Some(peering) = self.links.conns.remove(&conn) else {
            return;
        };
        let Some(link) = self.links.by_peer.get_mut(&peering) else {
            return;
        };
        link.state = LinkState::Down(now.after_ms(REDIAL_MS));
        link.assembler = Assembler::new(Protocol::Native);
        let asked = std::mem::take(&mut link.asked);
        let standing = std::mem::take(&mut link.standing);
        for id in asked.into_iter().filter_map(|asked| asked.copy) {
            self.no_word_from(now, peering.node, id);
        }
        for id in standing {
            self.unask(id);
        }
    }

    /// Handles bytes received on a link.
    pub(super) fn on_link_bytes(&mut self, now: Now, conn: ConnId, mut data: &[u8], out: &mut Outbox) {
        let Some(peering) = self.links.conns.get(&conn).copied() else {
            return;
        };
        while let Some(link) = self.links.by_peer.get_mut(&peering) {
            let goes_on = match link.assembler.feed(&mut data, MOST_BYTES, |_| true) {
                assembler::Step::More => return,
                assembler::Step::Started { .. } => true,
                assembler::Step::Whole(frame) => self.on_link_frame(now, peering, conn, frame, out),
                assembler::Step::Blocked | assembler::Step::Garbage(_) => false,
            };
            if !goes_on {
                break;
            }
        }
        out.net.push(NetOp::Close { conn, abort: true });
    }

    /// Handles a direct read into the buffer of a large response.
    pub(super) fn on_link_filled(&mut self, now: Now, conn: ConnId, buf: AppendBuf, out: &mut Outbox) {
        let peering = self.links.conns.get(&conn).copied();
        let Some((peering, link)) =
            peering.and_then(|peering| Some((peering, self.links.by_peer.get_mut(&peering)?)))
        else {
            return;
        };
        if let (_, assembler::Step::Whole(frame)) = link.assembler.filled(buf)
            && !self.on_link_frame(now, peering, conn, frame, out)
        {
            out.net.push(NetOp::Close { conn, abort: true });
        }
    }

    /// Decodes and handles a response frame. Returns whether to keep the connection.
    fn on_link_frame(
        &mut self,
        now: Now,
        peering: Peering,
        conn: ConnId,
        bytes: BufSlice,
        out: &mut Outbox,
    ) -> bool {
        let link = self.links.by_peer.get_mut(&peering);
        let response = Frame::open(bytes, MOST_BYTES)
            .ok()
            .and_then(|frame| link?.open_answer(&frame));
        response.is_some_and(|response| self.on_answer(now, peering, conn, response, out))
    }

    /// Handles a response. Returns whether to keep the connection.
    fn on_answer(
        &mut self,
        now: Now,
        peering: Peering,
        conn: ConnId,
        response: Response<BufSlice>,
        out: &mut Outbox,
    ) -> bool {
        match response {
            Response::Hello(hello) => {
                let is_it = hello.node == NodeId(peering.node) && hello.shard == peering.shard;
                if let Some(link) = self.links.by_peer.get_mut(&peering).filter(|_| is_it) {
                    link.state = LinkState::Open(conn);
                    link.most_parts =
                        ((hello.max_frame as usize).saturating_sub(REQUEST_BYTES) / PART_BYTES).max(1);
                }
                is_it
            }
            Response::Fetch(answer) if peering.lane == Peering::COPIES => {
                for part in &answer.partitions {
                    self.on_copy(now, peering.node, part, out);
                }
                true
            }
            Response::Fetch(answer) => {
                for part in answer.partitions {
                    let link = self.links.by_peer.get_mut(&peering);
                    if link.is_some_and(|link| link.standing.remove(&part.partition)) {
                        self.on_fetched(now, peering.node, part, out);
                    } else {
                        self.on_unawaited(peering.node, &part);
                    }
                }
                true
            }
            other => {
                tracing::warn!(node = peering.node, answer = ?other, "the leader refused a fetch");
                false
            }
        }
    }

    /// Fetches again after a backoff, by which time a problem with the local log may be resolved.
    pub(super) fn ask_later(&mut self, now: Now, id: PartitionId) {
        let follower = self.partitions.get(&id).and_then(|state| state.follower());
        if follower.is_some_and(|own| matches!(own.stage(), Stage::Ready | Stage::Asking(_))) {
            self.rest(now, id, REFUSED_MS);
        }
    }

    fn rest(&mut self, now: Now, id: PartitionId, ms: u64) {
        let at = now.after_ms(ms);
        let follower = self
            .partitions
            .get_mut(&id)
            .and_then(|state| state.follower_mut());
        if let Some(follower) = follower {
            follower.enter(Stage::Resting(at));
            self.links.resting.insert((at, id));
        }
    }

    /// Proposes ISR shrinks and expansions to the controller, and starts repairs.
    ///
    /// Partitions whose ISR may change soon are checked on every call. The rest, and damaged logs, are checked less
    /// often: there may be thousands, and a follower needs the whole `replica.lag.time.max.ms` to fall out of sync.
    pub(super) fn review_replicas(&mut self, now: Now, out: &mut Outbox) {
        self.review_trims(now, out);
        let lag = self.limits.replica_lag_ms.saturating_mul(1_000_000);
        let restless = std::mem::take(&mut self.restless);
        if self.review_all_at > now.mono {
            for id in restless {
                self.review(now, lag, id, out);
            }
            return;
        }
        let pause = (lag / REVIEWS_PER_LAG).min(LONGEST_REVIEW);
        self.review_all_at = now.mono.saturating_add(pause);
        let led = |(id, state): (&PartitionId, &Partition)| (state.role() == Role::Leading).then_some(*id);
        let led: Vec<PartitionId> = self.partitions.iter().filter_map(led).collect();
        for id in led {
            self.review(now, lag, id, out);
        }
        if !self.restless.is_empty() {
            self.review_throttle();
        }
        self.heal(now, out);
    }

    fn review(&mut self, now: Now, lag: u64, id: PartitionId, out: &mut Outbox) {
        let state = self
            .partitions
            .get_mut(&id)
            .filter(|state| state.role() == Role::Leading);
        let Some(leader) = state.and_then(|state| state.leader_mut()) else {
            return;
        };
        leader.listens(|asker| self.feeds.heard_at(asker));
        // Judge liveness by the session, because the throttle can delay a single partition for a long time.
        let is_live = |asker| {
            self.feeds
                .heard_at(asker)
                .is_some_and(|at| now.mono.saturating_sub(at) <= lag)
        };
        self.store.limit_purge(id, leader.slowest_fetch(is_live));
        if leader.is_under_replicated()
            && let Some(view) = self.store.view(id)
        {
            leader.log_starts.require(view.log_start);
        }
        if let Some(isr) = leader.review(now.mono, lag) {
            let isr = isr
                .into_iter()
                .map(|node| (node, leader.generation(node)))
                .collect();
            let news = News::AlterIsr {
                partition: id,
                leader_epoch: leader.epoch(),
                partition_epoch: leader.partition_epoch(),
                isr,
            };
            out.mail.push((Peer::Control, Mail::News(news)));
        }
        if leader.is_restless() {
            self.restless.insert(id);
        }
    }

    /// Wakes the followers' fetches after an append. Followers read records before they are committed.
    pub(super) fn wake_followers(&mut self, id: PartitionId) {
        let Some(state) = self.partitions.get(&id) else {
            return;
        };
        if state.leader().is_some_and(|leader| leader.has_followers()) {
            let slot = state.slot();
            self.feeds.moved(slot);
        }
    }
}

impl Link {
    /// Whether the link has anything to request.
    fn is_wanted(&self) -> bool {
        !self.ready.is_empty() || !self.copies.is_empty()
    }

    fn wants_fetch(&self) -> bool {
        let asks = !self.ready.is_empty() && self.asked.len() < MOST_ASKED;
        asks || (!self.standing.is_empty() && self.asked.is_empty())
    }

    /// Takes the partitions of the next fetch, round-robin if not all fit.
    fn take_ready(&mut self) -> BTreeSet<PartitionId> {
        if self.ready.len() <= self.most_parts {
            return std::mem::take(&mut self.ready);
        }
        let mut in_turn = self
            .ready
            .range(self.turn..)
            .chain(self.ready.range(..self.turn))
            .copied();
        let taken: BTreeSet<PartitionId> = in_turn.by_ref().take(self.most_parts).collect();
        self.turn = in_turn.next().unwrap_or_default();
        for id in &taken {
            self.ready.remove(id);
        }
        taken
    }

    /// Whether the partition is queued or registered on this link.
    fn has(&self, id: PartitionId) -> bool {
        self.ready.contains(&id) || self.standing.contains(&id)
    }

    /// Decodes the response to the oldest request in flight. Returns `None` if the frame is not that response.
    fn open_answer(&mut self, frame: &Frame<BufSlice>) -> Option<Response<BufSlice>> {
        let asked = self.asked.front()?;
        let api = match self.state {
            LinkState::Greeting(_) => Api::Hello,
            _ => Api::Fetch,
        };
        let is_it = asked.correlation == frame.header.correlation;
        let response = Response::decode(api, frame).ok().filter(|_| is_it)?;
        // A refused request stays in the queue, and is retried when the connection closes.
        if !matches!(response, Response::Refused(_)) {
            self.asked.pop_front();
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
                let peering = Peering::of(id, 7, shards, lanes);
                assert_eq!(peering.shard, id.shard(shards));
                assert_eq!(Peering::of_tag(peering.tag()), Some(peering));
                assert_ne!(peering, Peering::for_copies(id, 7, shards));
                used.insert(peering);
            }
            let most = lanes.min(u16::MAX / shards);
            assert_eq!(used.len(), usize::from(shards) * usize::from(most));
        }
    }
}
