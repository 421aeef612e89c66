//! The connections of a shard: framing, limits and response order.
//!
//! The listener assembles arbitrary chunks of bytes into frames, and sends responses in request order even if they
//! complete out of order. It does not decode requests.
//!
//! A frame's full size is reserved before it is buffered, against a budget per connection and one per shard. Without
//! room, reading from the connection pauses. A reserved frame must arrive within a deadline that grows with its length,
//! so that a slow sender cannot hold a reservation indefinitely. A long frame's buffer grows as its bytes arrive, and
//! the driver reads large remainders directly into it ([`NetOp::Fill`]). Every path that ends a connection releases its
//! reservations.
//!
//! When a peer stops sending, every complete request that arrived is still processed; then the connection closes.

pub(crate) mod address;
pub(crate) mod assembler;
pub(crate) mod latency;
mod quota;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use ringfence_engine::io::buf::{AppendBuf, BufSlice};
use ringfence_engine::io::{ConnId, NetOp};
use ringfence_engine::types::Now;

use crate::core::stats::ShardStats;
use crate::protocol::native::{FrameError, HELLO_MAX_FRAME};
use crate::settings::Limits;
use address::{PerAddress, Share};
pub use assembler::Protocol;
use assembler::{Assembler, Step};
use latency::Timer;
pub(crate) use quota::ConnectionQuota;
use quota::Permit;

/// The slowest tolerated sender: a frame's deadline is the base timeout plus one second per this many bytes.
const SLOWEST_BYTES_PER_SECOND: u64 = 1 << 20;

/// Frames above this size may not use the last quarter of the shard's budget, so that a few of them cannot block all
/// small ones.
const LARGE_FRAME: usize = 1 << 20;

/// A pass over the starved connections ends after this many have found no room.
const MAX_MISSES: usize = 16;

/// Minimum milliseconds between two warnings about malformed requests, or about refused connections.
const WARNING_INTERVAL_MS: u64 = 10_000;

/// The largest request before authentication.
const LOGIN_MAX_FRAME: usize = 16 << 10;

/// A peer that reads none of its responses for this long is disconnected.
const UNREAD_NS: u64 = 60_000_000_000;

/// The sequence number of a request on its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seq(pub u64);

/// The state of a connection. `Greeting` and `Open` are initial states, `Open` and `Leaving` follow `Greeting`, and
/// `Closing` follows any. Only [`Conn::enter`] changes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Waiting for Hello until the deadline.
    Greeting { deadline: u64 },
    /// Accepting requests.
    Open,
    /// Being handed over to another shard.
    Leaving,
    /// No more requests are accepted. Completed responses are still sent.
    Closing,
}

/// A request's entry in the response queue.
#[derive(Debug)]
enum Slot {
    /// The request is in progress and holds `reserved` bytes.
    Waiting { reserved: usize, timer: Option<Timer> },
    /// The response is complete, but waits for an earlier one.
    Ready(Vec<BufSlice>),
    /// The request has no response (acks=0).
    NoResponse,
}

#[derive(Debug)]
struct Conn {
    peer: SocketAddr,
    stage: Stage,
    assembler: Assembler,
    /// Complete frames that are not yet dispatched.
    frames: VecDeque<(BufSlice, Option<Timer>)>,
    /// The response queue, starting at sequence number `first`.
    slots: VecDeque<Slot>,
    first: u64,
    /// Complete requests without a response, dispatched or not.
    in_flight: usize,
    /// Bytes reserved for requests, held by responses, and in the backlog.
    held: Share,
    /// Set until TLS and SASL are complete.
    login_deadline: Option<u64>,
    /// Bytes passed to the network but not yet sent, and the time of the last progress.
    unsent: (usize, u64),
    paused: bool,
    starved: bool,
    /// The peer is a broker, so client requests may depend on its requests.
    is_broker: bool,
    /// The part of `held` used by requests in progress and by unsent responses.
    busy: usize,
    /// Dispatch is suspended because `busy` exceeds the connection's budget.
    dispatch_paused: bool,
    /// No more bytes will be read.
    eof: bool,
    _permit: Option<Permit>,
    last_activity: u64,
    /// Deadline of the frame being received.
    frame_deadline: Option<u64>,
    /// The time of the connection's entry in `timers`.
    armed: u64,
}

impl Conn {
    fn enter(&mut self, stage: Stage) {
        let legal = matches!(
            (self.stage, stage),
            (Stage::Greeting { .. }, Stage::Open | Stage::Leaving) | (_, Stage::Closing)
        );
        assert!(legal, "connection may not go from {:?} to {stage:?}", self.stage);
        self.stage = stage;
    }

    fn deadline(&self, limits: &Limits) -> u64 {
        let idle = self
            .last_activity
            .saturating_add(limits.idle_ms.saturating_mul(1_000_000));
        match self.stage {
            Stage::Greeting { deadline } => deadline,
            _ => self.frame_deadline.unwrap_or(idle).min(self.hard_deadline()),
        }
    }

    /// The deadline that applies even while requests are in progress.
    fn hard_deadline(&self) -> u64 {
        let unread = (self.unsent.0 > 0).then(|| self.unsent.1 + UNREAD_NS);
        self.login_deadline
            .into_iter()
            .chain(unread)
            .min()
            .unwrap_or(u64::MAX)
    }

    /// The bytes of the shard's budget that the peer's address may still use.
    fn address_room(&self, limits: &Limits) -> usize {
        match self.is_broker || address::is_localhost(self.peer.ip()) {
            true => usize::MAX,
            false => (limits.max_shard_bytes / 2).saturating_sub(self.held.total()),
        }
    }
}

/// A complete request frame and its position in the response order.
#[derive(Debug)]
pub struct Incoming {
    /// The connection.
    pub conn: ConnId,
    /// The request's sequence number.
    pub seq: Seq,
    /// The frame, including the length field.
    pub frame: BufSlice,
    /// Whether the connection has completed Hello.
    pub greeted: bool,
    /// The connection's protocol.
    pub protocol: Protocol,
}

/// The state that moves with a connection to its new shard.
#[derive(Debug)]
pub struct Left {
    /// The peer's address.
    pub peer: SocketAddr,
    /// Bytes received but not yet framed.
    pub rest: Vec<u8>,
}

/// The connections of one shard.
#[derive(Debug)]
pub struct Listener {
    limits: Limits,
    quota: ConnectionQuota,
    addresses: PerAddress,
    conns: foldhash::HashMap<ConnId, Conn>,
    /// Connections with complete frames to dispatch.
    runnable: VecDeque<ConnId>,
    /// Connections whose frame may be worth filling in place.
    large: Vec<ConnId>,
    /// Connections waiting for the shard's budget.
    starved: VecDeque<ConnId>,
    /// Warnings about malformed requests are suppressed until this time.
    malformed_muted_until: u64,
    /// Warnings about `max.connections` are suppressed until this time.
    refusals_muted_until: u64,
    timers: BTreeSet<(u64, ConnId)>,
    /// Bytes held by all connections, and how many of those are in backlogs.
    held: usize,
    backlog_bytes: usize,
    /// Requests without a response on all connections, and how many of those are fetches, which may be parked.
    in_flight: usize,
    fetches: usize,
    accepting: bool,
    stats: Arc<ShardStats>,
}

/// The limit on one connection's requests in flight. A follower's acknowledgements queue behind its parked fetches, so
/// a low limit meant for clients would delay every produce.
fn max_in_flight(limits: &Limits, is_broker: bool) -> usize {
    const MIN_FOR_BROKERS: usize = 64;
    match is_broker {
        true => limits.max_in_flight.max(MIN_FOR_BROKERS),
        false => limits.max_in_flight,
    }
}

impl Listener {
    /// Creates a listener with an equal share of `limits.max_connections` among `shards`.
    #[must_use]
    pub fn new(limits: Limits, shards: u16, stats: Arc<ShardStats>) -> Listener {
        let max_connections = limits.max_connections.div_ceil(usize::from(shards.max(1)));
        Listener {
            limits,
            quota: ConnectionQuota::new(max_connections),
            addresses: PerAddress::default(),
            conns: foldhash::HashMap::default(),
            runnable: VecDeque::new(),
            large: Vec::new(),
            starved: VecDeque::new(),
            malformed_muted_until: 0,
            refusals_muted_until: 0,
            timers: BTreeSet::new(),
            held: 0,
            backlog_bytes: 0,
            in_flight: 0,
            fetches: 0,
            accepting: true,
            stats,
        }
    }

    /// Counts connections together with the other shards, instead of taking an equal share.
    pub(crate) fn share_quota(&mut self, quota: ConnectionQuota) {
        self.quota = quota;
    }

    /// Number of connections.
    #[must_use]
    pub fn len(&self) -> usize {
        self.conns.len()
    }

    /// Whether there are no connections.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.conns.is_empty()
    }

    /// Bytes of the shard's budget still free.
    #[must_use]
    pub fn free_bytes(&self) -> usize {
        self.limits.max_shard_bytes.saturating_sub(self.held)
    }

    /// The free bytes that a connection's address may use.
    pub(crate) fn free_bytes_for(&self, id: Option<ConnId>) -> usize {
        let conn = id.and_then(|id| self.conns.get(&id));
        conn.map_or(usize::MAX, |conn| conn.address_room(&self.limits))
            .min(self.free_bytes())
    }

    /// Until its peer is authenticated, a connection has a deadline and one small request at a time.
    pub(crate) fn set_authenticated(&mut self, now: Now, id: ConnId, is_authenticated: bool) {
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.login_deadline = (!is_authenticated).then(|| {
                conn.login_deadline
                    .unwrap_or(now.after_ms(self.limits.handshake_ms))
            });
            self.arm(id);
        }
    }

    pub(crate) fn protocol(&self, id: ConnId) -> Option<Protocol> {
        self.conns.get(&id).map(|conn| conn.assembler.protocol())
    }

    /// Whether every response has been completed and sent.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.conns
            .values()
            .all(|conn| conn.slots.is_empty() && conn.held.own() == 0)
    }

    /// The peer address of a connection.
    #[must_use]
    pub fn peer(&self, conn: ConnId) -> Option<SocketAddr> {
        self.conns.get(&conn).map(|conn| conn.peer)
    }

    /// The next deadline, in monotonic nanoseconds.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        self.timers.first().map(|(deadline, _)| *deadline)
    }

    /// Registers a newly accepted connection.
    pub fn accepted(
        &mut self,
        now: Now,
        id: ConnId,
        peer: SocketAddr,
        protocol: Protocol,
        net: &mut Vec<NetOp>,
    ) {
        let deadline = now.after_ms(self.limits.handshake_ms);
        let stage = match protocol {
            Protocol::Native => Stage::Greeting { deadline },
            // Kafka has no handshake: a client may send any request first, or stay idle.
            Protocol::Kafka => Stage::Open,
        };
        self.insert(now, id, peer, protocol, stage, net);
    }

    /// Adopts a connection whose Hello another shard has received. Returns the sequence number for the Hello response,
    /// or `None` if the connection limit closed it. The caller must then pass [`Left::rest`] to [`Listener::received`].
    pub fn adopted(&mut self, now: Now, id: ConnId, peer: SocketAddr, net: &mut Vec<NetOp>) -> Option<Seq> {
        self.insert(now, id, peer, Protocol::Native, Stage::Open, net);
        let conn = self.conns.get_mut(&id).filter(|conn| conn.stage == Stage::Open)?;
        conn.in_flight += 1;
        conn.slots.push_back(Slot::Waiting {
            reserved: 0,
            timer: Some(Timer::hello(now.mono)),
        });
        let seq = Seq(conn.first);
        self.count(self.in_flight + 1);
        Some(seq)
    }

    fn insert(
        &mut self,
        now: Now,
        id: ConnId,
        peer: SocketAddr,
        protocol: Protocol,
        stage: Stage,
        net: &mut Vec<NetOp>,
    ) {
        let most = self.quota.limit(protocol);
        let permit = self.quota.acquire(protocol).filter(|_| self.accepting);
        let full = permit.is_none();
        let mut conn = Conn {
            peer,
            stage,
            assembler: Assembler::new(protocol),
            frames: VecDeque::new(),
            slots: VecDeque::new(),
            first: 0,
            in_flight: 0,
            held: self.addresses.share(peer.ip()),
            login_deadline: None,
            unsent: (0, 0),
            paused: false,
            starved: false,
            is_broker: false,
            busy: 0,
            dispatch_paused: false,
            eof: false,
            _permit: permit,
            last_activity: now.mono,
            frame_deadline: None,
            armed: 0,
        };
        if full {
            self.stats.connections_refused.add(1);
            if self.accepting && self.refusals_muted_until <= now.mono {
                self.refusals_muted_until = now.after_ms(WARNING_INTERVAL_MS);
                tracing::warn!(
                    %peer, most,
                    "connection refused: max.connections is reached (this message is rate-limited)"
                );
            }
            conn.enter(Stage::Closing);
            net.push(NetOp::Close {
                conn: id,
                abort: true,
            });
        } else {
            self.stats.connections_accepted.add(1);
        }
        conn.armed = conn.deadline(&self.limits);
        self.timers.insert((conn.armed, id));
        self.conns.insert(id, conn);
        self.stats.connections.set(self.conns.len() as u64);
    }

    /// Handles bytes from the network, or those left over from a handover.
    pub fn received(&mut self, now: Now, id: ConnId, data: &[u8], net: &mut Vec<NetOp>) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        self.stats.received_bytes.add(data.len() as u64);
        conn.last_activity = now.mono;
        if conn.stage == Stage::Closing || conn.eof {
            return;
        }
        if conn.paused || conn.stage == Stage::Leaving || conn.assembler.has_backlog() {
            conn.assembler.keep(data);
            conn.held += data.len();
            self.backlog_bytes += data.len();
            self.hold(data.len());
            return;
        }
        self.feed(now, id, data, net);
    }

    /// Handles the end of the peer's input.
    pub(crate) fn end_of_input(&mut self, id: ConnId, net: &mut Vec<NetOp>) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        conn.eof = true;
        if conn.in_flight > 0 || conn.assembler.has_backlog() {
            self.stats.private().connections_drained.add(1);
        }
        self.close_if_drained(id, net);
    }

    /// Whether the peer has stopped sending. Its fetches are then not parked.
    pub(crate) fn is_draining(&self, id: ConnId) -> bool {
        self.conns.get(&id).is_some_and(|conn| conn.eof)
    }

    fn close_if_drained(&mut self, id: ConnId, net: &mut Vec<NetOp>) {
        let Some(conn) = self.conns.get_mut(&id).filter(|conn| conn.eof) else {
            return;
        };
        // A last frame that stays incomplete must not abort the requests before it.
        conn.frame_deadline = None;
        let drained = conn.in_flight == 0 && !conn.assembler.has_backlog();
        if drained && !matches!(conn.stage, Stage::Leaving | Stage::Closing) {
            self.close(id, false, net);
        }
    }

    /// Takes back a buffer from [`Listener::lend_buffers`], with the received bytes appended.
    pub fn filled(&mut self, now: Now, id: ConnId, buf: AppendBuf, net: &mut Vec<NetOp>) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        conn.last_activity = now.mono;
        if conn.stage == Stage::Closing {
            return;
        }
        let (arrived, step) = conn.assembler.filled(buf);
        self.stats.received_bytes.add(arrived as u64);
        if let Step::Whole(frame) = step {
            self.complete(now, id, frame);
        }
        self.feed(now, id, &[], net);
    }

    /// Lets the driver read the rest of large frames directly into their buffers. Call it after all events of a turn,
    /// because a buffer that is lent out cannot take bytes from [`Listener::received`].
    pub fn lend_buffers(&mut self, net: &mut Vec<NetOp>) {
        for id in self.large.drain(..) {
            let Some(conn) = self.conns.get_mut(&id) else {
                continue;
            };
            if conn.stage != Stage::Open || conn.eof {
                continue;
            }
            if let Some((buf, len)) = conn.assembler.lend() {
                net.push(NetOp::Fill { conn: id, buf, len });
            }
        }
    }

    fn complete(&mut self, now: Now, id: ConnId, frame: BufSlice) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        conn.frame_deadline = None;
        conn.in_flight += 1;
        if conn.frames.is_empty() {
            self.runnable.push_back(id);
        }
        let timer = Timer::start(now.mono, conn.assembler.protocol(), &frame);
        conn.frames.push_back((frame, timer));
        self.count(self.in_flight + 1);
    }

    /// Extracts frames from `data` until it is consumed or a limit is reached. The rest goes to the backlog.
    fn feed(&mut self, now: Now, id: ConnId, mut data: &[u8], net: &mut Vec<NetOp>) {
        let limits = self.limits.clone();
        loop {
            let free = match self.held == self.backlog_bytes {
                // Only backlogs hold memory, so waiting would free none. Ignore the budget to avoid a deadlock.
                true => usize::MAX,
                false => self.free_bytes(),
            };
            let at_request_limit = self.in_flight.saturating_sub(self.fetches) >= limits.max_requests;
            let Some(conn) = self.conns.get_mut(&id) else {
                return;
            };
            let max = match conn.stage {
                Stage::Greeting { .. } => HELLO_MAX_FRAME,
                _ if conn.login_deadline.is_some() => LOGIN_MAX_FRAME,
                _ => limits.max_request_bytes,
            };
            // Accept only one frame before Hello completes, because later ones may belong to another shard.
            let most = match conn.stage {
                Stage::Greeting { .. } => 1,
                _ if conn.login_deadline.is_some() => 1,
                _ => max_in_flight(&limits, conn.is_broker),
            };
            // A first frame is small and must get through however busy the shard is.
            let greeting = matches!(conn.stage, Stage::Greeting { .. });
            let mut waits = false;
            let address_room = if free == usize::MAX {
                free
            } else {
                conn.address_room(&limits)
            };
            let step = if conn.in_flight >= most {
                Step::Blocked
            } else {
                conn.assembler.feed(&mut data, max, |len| {
                    let has_own = len <= limits.max_connection_bytes.saturating_sub(conn.held.own());
                    // Admit small frames from brokers regardless of the budget: the produces that hold it wait for
                    // followers' acknowledgements.
                    let is_awaited = conn.is_broker && len <= LARGE_FRAME;
                    // One request may be larger than the share.
                    let is_over_share = len.min(limits.max_shard_bytes / 4) > address_room;
                    let has_room = is_awaited
                        || (!at_request_limit && !is_over_share && fits(len, free, limits.max_shard_bytes));
                    waits = has_own && !has_room;
                    greeting || (has_own && has_room)
                })
            };
            match step {
                Step::More => {
                    if conn.assembler.wants_fill() {
                        self.large.push(id);
                    }
                    break;
                }
                Step::Started { len } => {
                    conn.held += len;
                    let seconds = (len as u64).div_ceil(SLOWEST_BYTES_PER_SECOND);
                    let deadline = now.after_ms(limits.handshake_ms.saturating_add(seconds * 1000));
                    conn.frame_deadline = Some(deadline);
                    self.hold(len);
                }
                Step::Whole(frame) => self.complete(now, id, frame),
                Step::Blocked => {
                    conn.assembler.keep(data);
                    conn.held += data.len();
                    // A connection over its own budget waits only for its own responses, and is not starved.
                    if waits && !conn.starved {
                        conn.starved = true;
                        self.starved.push_back(id);
                    }
                    let is_crowded_out = waits && conn.held.total() < limits.max_shard_bytes / 4;
                    let backlog_bytes = data.len();
                    self.backlog_bytes += backlog_bytes;
                    self.hold(backlog_bytes);
                    self.pause(id, net);
                    if is_crowded_out {
                        self.evict_hoarders(net);
                    }
                    return;
                }
                Step::Garbage(error) => {
                    self.refuse(now, id, error, net);
                    return;
                }
            }
        }
        self.arm(id);
    }

    /// Closes the stalled connections of an address that is over its share and blocks another address. Bytes that
    /// arrive before a pause takes effect can push an address past its share.
    fn evict_hoarders(&mut self, net: &mut Vec<NetOp>) {
        let eighth = self.limits.max_shard_bytes / 8;
        if self.backlog_bytes < eighth {
            return;
        }
        let hoards = |conn: &Conn| {
            conn.stage == Stage::Open
                && conn.in_flight == 0
                && conn.address_room(&self.limits) == 0
                && conn.held.total() > 5 * eighth
        };
        let waiting = self.starved.iter().copied();
        let hoarders: Vec<ConnId> = waiting
            .filter(|id| self.conns.get(id).is_some_and(hoards))
            .collect();
        for id in hoarders {
            self.close(id, true, net);
        }
    }

    fn refuse(&mut self, now: Now, id: ConnId, error: FrameError, net: &mut Vec<NetOp>) {
        self.stats.malformed.add(1);
        // Log the reason, because the client sees only a disconnect. The rate limit keeps garbage from flooding the
        // log.
        if let Some(conn) = self
            .conns
            .get(&id)
            .filter(|_| self.malformed_muted_until <= now.mono)
        {
            self.malformed_muted_until = now.after_ms(WARNING_INTERVAL_MS);
            tracing::warn!(
                peer = %conn.peer, %error,
                "closing a connection: invalid request length, or above socket.request.max.bytes (this \
                 message is rate-limited)"
            );
        }
        match self.conns.get_mut(&id).filter(|conn| conn.in_flight > 0) {
            Some(conn) => {
                conn.assembler = Assembler::new(conn.assembler.protocol());
                self.end_of_input(id, net);
            }
            None => self.close(id, true, net),
        }
    }

    fn pause(&mut self, id: ConnId, net: &mut Vec<NetOp>) {
        if let Some(conn) = self.conns.get_mut(&id).filter(|conn| !conn.paused) {
            conn.paused = true;
            self.stats.paused_connections.add(1);
            net.push(NetOp::Pause { conn: id });
        }
    }

    /// Makes sure that the timer fires no later than the connection's deadline.
    fn arm(&mut self, id: ConnId) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        let deadline = conn.deadline(&self.limits);
        if deadline < conn.armed {
            self.timers.remove(&(conn.armed, id));
            conn.armed = deadline;
            self.timers.insert((deadline, id));
        }
    }

    /// Dispatches the next complete frame, round-robin over the connections.
    pub fn next_frame(&mut self) -> Option<Incoming> {
        while let Some(id) = self.runnable.pop_front() {
            let Some(conn) = self.conns.get_mut(&id) else {
                continue;
            };
            if conn.busy > self.limits.max_connection_bytes {
                // Stop serving a peer that does not read its responses, or it would exhaust the shard's budget.
                conn.dispatch_paused = true;
                continue;
            }
            let Some((frame, timer)) = conn.frames.pop_front() else {
                continue;
            };
            if !conn.frames.is_empty() {
                self.runnable.push_back(id);
            }
            let seq = Seq(conn.first + conn.slots.len() as u64);
            conn.busy += frame.len();
            conn.slots.push_back(Slot::Waiting {
                reserved: frame.len(),
                timer,
            });
            return Some(Incoming {
                conn: id,
                seq,
                frame,
                greeted: matches!(conn.stage, Stage::Open),
                protocol: conn.assembler.protocol(),
            });
        }
        None
    }

    /// Marks Hello as complete, which allows larger frames and all requests.
    pub fn greeted(&mut self, id: ConnId) {
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.enter(Stage::Open);
        }
    }

    /// Queues the response to a request.
    pub fn answer(&mut self, now: Now, id: ConnId, seq: Seq, answer: Vec<BufSlice>, net: &mut Vec<NetOp>) {
        let bytes = answer.iter().map(|piece| piece.len()).sum();
        self.settle(now, id, seq, Slot::Ready(answer), bytes, net);
    }

    /// Completes a request that has no response.
    pub fn skip(&mut self, now: Now, id: ConnId, seq: Seq, net: &mut Vec<NetOp>) {
        self.settle(now, id, seq, Slot::NoResponse, 0, net);
    }

    fn settle(&mut self, now: Now, id: ConnId, seq: Seq, with: Slot, bytes: usize, net: &mut Vec<NetOp>) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        let Some(slot) = seq
            .0
            .checked_sub(conn.first)
            .and_then(|at| conn.slots.get_mut(usize::try_from(at).ok()?))
        else {
            return;
        };
        let Slot::Waiting { reserved, timer } = *slot else {
            return;
        };
        if let Some(timer) = timer {
            self.stats.private().request_latencies.record(timer, now.mono);
        }
        *slot = with;
        conn.in_flight -= 1;
        conn.held += bytes;
        conn.held -= reserved;
        conn.busy = conn.busy - reserved + bytes;
        conn.last_activity = now.mono;
        let mut ready = Vec::new();
        while let Some(Slot::Ready(_) | Slot::NoResponse) = conn.slots.front() {
            conn.first += 1;
            if let Some(Slot::Ready(bufs)) = conn.slots.pop_front() {
                ready.extend(bufs);
            }
        }
        if !ready.is_empty() {
            let (before, since) = conn.unsent;
            conn.unsent = (
                before + ready.iter().map(|piece| piece.len()).sum::<usize>(),
                if before == 0 { now.mono } else { since },
            );
            if conn.armed > conn.hard_deadline() {
                self.arm(id);
            }
            net.push(NetOp::Send {
                conn: id,
                bufs: ready,
            });
        }
        self.hold(bytes);
        self.release(reserved);
        self.resume_dispatch(id);
        self.count(self.in_flight - 1);
        self.proceed(now, id, net);
    }

    /// Records that `bytes` were sent to the peer.
    pub fn sent(&mut self, now: Now, id: ConnId, bytes: usize, net: &mut Vec<NetOp>) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        let freed = bytes.min(conn.held.own());
        conn.unsent = (conn.unsent.0.saturating_sub(bytes), now.mono);
        conn.held -= freed;
        conn.busy = conn.busy.saturating_sub(freed);
        conn.last_activity = now.mono;
        self.resume_dispatch(id);
        self.stats.sent_bytes.add(bytes as u64);
        self.release(freed);
        self.proceed(now, id, net);
    }

    /// Resumes dispatch on a connection that is back within its budget.
    fn resume_dispatch(&mut self, id: ConnId) {
        if let Some(conn) = self.conns.get_mut(&id)
            && conn.dispatch_paused
            && conn.busy <= self.limits.max_connection_bytes
        {
            conn.dispatch_paused = false;
            self.runnable.push_back(id);
        }
    }

    /// Charges a request in progress for memory beyond its frame.
    pub fn charge(&mut self, id: ConnId, seq: Seq, bytes: usize) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        let slot = seq
            .0
            .checked_sub(conn.first)
            .map(|at| conn.slots.get_mut(at as usize));
        if let Some(Some(Slot::Waiting { reserved, .. })) = slot {
            *reserved += bytes;
            conn.held += bytes;
            conn.busy += bytes;
            self.hold(bytes);
        }
    }

    /// Resumes a paused connection, and others that wait for the shard's budget.
    fn proceed(&mut self, now: Now, id: ConnId, net: &mut Vec<NetOp>) {
        self.unpause(now, id, net);
        self.close_if_drained(id, net);
        self.feed_starved(now, net);
    }

    /// Sets how many of the requests in progress are fetches.
    pub fn note_fetches(&mut self, fetches: usize) {
        self.fetches = fetches;
    }

    /// Marks a connection as coming from another broker.
    pub fn is_from_broker(&mut self, id: ConnId) {
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.is_broker = true;
        }
    }

    /// Resumes starved connections as far as the shard's budget allows.
    fn feed_starved(&mut self, now: Now, net: &mut Vec<NetOp>) {
        let mut misses = 0;
        for _ in 0..self.starved.len() {
            let Some(next) = self.starved.pop_front() else {
                break;
            };
            if let Some(conn) = self.conns.get_mut(&next) {
                conn.starved = false;
                self.unpause(now, next, net);
                self.close_if_drained(next, net);
            }
            // A large frame may find no room where a small one does.
            misses += usize::from(self.conns.get(&next).is_some_and(|conn| conn.starved));
            if misses == MAX_MISSES {
                break;
            }
        }
    }

    fn unpause(&mut self, now: Now, id: ConnId, net: &mut Vec<NetOp>) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        if !conn.paused
            || !matches!(conn.stage, Stage::Open)
            || conn.in_flight >= max_in_flight(&self.limits, conn.is_broker)
        {
            return;
        }
        let backlog = conn.assembler.take_backlog();
        conn.held -= backlog.len();
        self.backlog_bytes -= backlog.len();
        self.release(backlog.len());
        self.feed(now, id, &backlog, net);
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        if conn.paused && !conn.assembler.has_backlog() && conn.stage == Stage::Open {
            conn.paused = false;
            self.stats.paused_connections.sub(1);
            net.push(NetOp::Resume { conn: id });
        }
    }

    /// Starts handing a connection over to another shard; [`Listener::left`] completes that. The Hello's slot is
    /// dropped.
    pub fn leave(&mut self, id: ConnId, net: &mut Vec<NetOp>) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        conn.enter(Stage::Leaving);
        net.push(NetOp::Release { conn: id });
    }

    /// Removes a released connection and returns the state for its new shard.
    pub fn left(&mut self, now: Now, id: ConnId, net: &mut Vec<NetOp>) -> Option<Left> {
        let gone = self.forget(id);
        self.feed_starved(now, net);
        let mut conn = gone?;
        Some(Left {
            peer: conn.peer,
            rest: conn.assembler.take_backlog(),
        })
    }

    /// Closes a connection: at once with `abort`, otherwise after its responses are sent.
    pub fn close(&mut self, id: ConnId, abort: bool, net: &mut Vec<NetOp>) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        conn.enter(Stage::Closing);
        conn.frame_deadline = None;
        net.push(NetOp::Close { conn: id, abort });
    }

    /// Removes a closed connection. Returns whether it may still have requests in progress.
    pub fn closed(&mut self, now: Now, id: ConnId, net: &mut Vec<NetOp>) -> bool {
        let has_requests = self.forget(id).is_some_and(|conn| conn.in_flight > 0);
        // Other connections may be waiting for just the memory that this one held.
        self.feed_starved(now, net);
        has_requests
    }

    fn forget(&mut self, id: ConnId) -> Option<Conn> {
        let conn = self.conns.remove(&id)?;
        self.timers.remove(&(conn.armed, id));
        if conn.paused {
            self.stats.paused_connections.sub(1);
        }
        self.backlog_bytes -= conn.assembler.backlog_len();
        self.release(conn.held.own());
        self.count(self.in_flight - conn.in_flight);
        self.stats.connections.set(self.conns.len() as u64);
        Some(conn)
    }

    /// Refuses new connections from now on.
    pub fn stop_accepting(&mut self) {
        self.accepting = false;
    }

    /// Closes every connection: at once with `abort`, otherwise after its responses are sent.
    pub fn close_all(&mut self, abort: bool, net: &mut Vec<NetOp>) {
        let mut ids: Vec<ConnId> = self.conns.keys().copied().collect();
        // The map's order is random, and a simulated run must depend on its seed alone.
        ids.sort_unstable();
        for id in ids {
            self.close(id, abort, net);
        }
    }

    /// Closes connections whose deadline passed.
    pub fn tick(&mut self, now: Now, net: &mut Vec<NetOp>) {
        while let Some((due, id)) = self.timers.first().copied().filter(|(due, _)| *due <= now.mono) {
            self.timers.remove(&(due, id));
            let Some(conn) = self.conns.get_mut(&id) else {
                continue;
            };
            let busy = conn.in_flight > 0 && conn.frame_deadline.is_none() && conn.stage == Stage::Open;
            let deadline = conn.deadline(&self.limits);
            let expired = deadline <= now.mono && (!busy || conn.hard_deadline() <= now.mono);
            let idle = self.limits.idle_ms.max(1);
            conn.armed = if deadline <= now.mono {
                now.after_ms(idle)
            } else {
                deadline
            };
            self.timers.insert((conn.armed, id));
            if expired {
                self.stats.connections_expired.add(1);
                self.close(id, true, net);
            }
        }
    }

    fn count(&mut self, in_flight: usize) {
        self.in_flight = in_flight;
        self.stats.requests_in_flight.set(in_flight as u64);
    }

    fn hold(&mut self, bytes: usize) {
        self.held += bytes;
        self.stats.held_bytes.set(self.held as u64);
    }

    fn release(&mut self, bytes: usize) {
        self.held -= bytes;
        self.stats.held_bytes.set(self.held as u64);
    }
}

/// Whether a frame of `len` bytes may be reserved with `free` of `budget` bytes left. A large frame must leave a
/// quarter of the budget free.
fn fits(len: usize, free: usize, budget: usize) -> bool {
    let keep = if len > LARGE_FRAME { budget / 4 } else { 0 };
    len.saturating_add(keep) <= free
}
