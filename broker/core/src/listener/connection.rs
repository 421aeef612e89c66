//! One connection: its stage, queues, deadlines and limits.

use std::collections::VecDeque;
use std::net::SocketAddr;

use ringfence_engine::io::{ConnId, NetOp};
use ringfence_protocol::Protocol;
use ringfence_protocol::native::HELLO_MAX_FRAME;

use super::address::{self, Share};
use super::assembler::Assembler;
use super::quota::Permit;
use crate::listener::call::Seq;
use crate::settings::Limits;
use crate::stats::latency::Timer;
use crate::{BufSlice, MonoTime, Now};

/// The largest request before authentication.
const LOGIN_MAX_FRAME: usize = 16 << 10;
/// The same with a JWT, which may list hundreds of roles and groups.
const TOKEN_MAX_FRAME: usize = 64 << 10;

const MUTED_BACKLOG_BYTES: usize = 64 << 10;

/// A peer that reads none of its responses for this long is disconnected.
const UNREAD_NS: u64 = 60_000_000_000;

/// The stage of a connection. `Greeting` and `Open` are initial stages, `Open` and `Leaving` follow `Greeting`, and
/// `Closing` follows any. Only [`Connection::enter`] changes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Waiting for Hello until the deadline.
    Greeting { deadline: MonoTime },
    /// Accepting requests.
    Open,
    /// Being handed over to another shard.
    Leaving,
    /// No more requests are accepted. Completed responses are still sent.
    Closing,
}

/// A request's entry in the response queue.
#[derive(Debug)]
pub(super) enum Slot {
    /// The request is in progress and holds `reserved` bytes.
    Waiting {
        reserved: usize,
        timer: Option<Timer>,
        /// When the response stage of a produce began.
        acknowledged: Option<MonoTime>,
    },
    /// The response is complete, but waits for an earlier one.
    Ready {
        bufs: Vec<BufSlice>,
        bytes: usize,
        acknowledged: Option<MonoTime>,
    },
    /// The request has no response (acks=0).
    NoResponse,
}

/// Everything that a shard knows about one connection.
#[derive(Debug)]
pub(super) struct Connection<S> {
    /// What the protocols keep about the connection. The listener only stores it.
    pub(super) state: S,
    pub(super) peer: SocketAddr,
    pub(super) stage: Stage,
    pub(super) assembler: Assembler,
    /// Complete frames that are not yet dispatched.
    pub(super) frames: VecDeque<(BufSlice, Option<Timer>)>,
    /// The response queue, starting at sequence number `first`.
    pub(super) slots: VecDeque<Slot>,
    pub(super) first: u64,
    /// Complete requests without a response, dispatched or not.
    pub(super) in_flight: usize,
    /// Bytes reserved for requests, held by responses, and in the backlog.
    pub(super) held: Share,
    /// Set until TLS and SASL are complete.
    pub(super) login_deadline: Option<MonoTime>,
    /// A renewal of the login waits behind earlier requests, so its deadline has not begun.
    pub(super) is_login_queued: bool,
    /// It has chosen OAUTHBEARER.
    pub(super) expects_token: bool,
    /// Bytes passed to the network but not yet sent, and the time of the last progress.
    pub(super) unsent: (usize, MonoTime),
    /// All bytes sent so far.
    pub(super) sent: u64,
    /// For each produce among the unsent responses: `sent` at its end, and when its response stage began.
    pub(super) unsent_produces: VecDeque<(u64, MonoTime)>,
    /// Input goes to the backlog.
    pub(super) paused: bool,
    pub(super) reads_stopped: bool,
    pub(super) starved: bool,
    /// The peer is a broker, so client requests may depend on its requests.
    pub(super) is_broker: bool,
    /// The part of `held` used by requests in progress and by unsent responses.
    pub(super) busy: usize,
    /// The part of `busy` in responses.
    pub(super) response_bytes: usize,
    /// Dispatch is suspended because `busy` exceeds the connection's budget, or because it is muted.
    pub(super) dispatch_paused: bool,
    pub(super) muted_until: Option<MonoTime>,
    /// It is muted before its request, for the debt of other connections.
    pub(super) is_postponed: bool,
    /// No more bytes will be read.
    pub(super) eof: bool,
    /// Counts towards `max.connections`; `None` if the connection was refused.
    pub(super) permit: Option<Permit>,
    pub(super) last_activity: MonoTime,
    /// Deadline of the frame being received.
    pub(super) frame_deadline: Option<MonoTime>,
    /// The time of the connection's entry in `timers`.
    pub(super) armed: MonoTime,
}

impl<S> Connection<S> {
    pub(super) fn new(
        now: Now,
        peer: SocketAddr,
        protocol: Protocol,
        stage: Stage,
        held: Share,
        state: S,
    ) -> Connection<S> {
        Connection {
            state,
            peer,
            stage,
            assembler: Assembler::new(protocol),
            frames: VecDeque::new(),
            slots: VecDeque::new(),
            first: 0,
            in_flight: 0,
            held,
            login_deadline: None,
            is_login_queued: false,
            expects_token: false,
            unsent: (0, MonoTime::ZERO),
            sent: 0,
            unsent_produces: VecDeque::new(),
            paused: false,
            reads_stopped: false,
            starved: false,
            is_broker: false,
            busy: 0,
            response_bytes: 0,
            dispatch_paused: false,
            muted_until: None,
            is_postponed: false,
            eof: false,
            permit: None,
            last_activity: now.instant(),
            frame_deadline: None,
            armed: MonoTime::ZERO,
        }
    }

    pub(super) fn enter(&mut self, stage: Stage) {
        let legal = matches!(
            (self.stage, stage),
            (Stage::Greeting { .. }, Stage::Open | Stage::Leaving) | (_, Stage::Closing)
        );
        assert!(legal, "connection may not go from {:?} to {stage:?}", self.stage);
        self.stage = stage;
    }

    pub(super) fn deadline(&self, limits: &Limits) -> MonoTime {
        let idle = self
            .last_activity
            .saturating_add(limits.idle_ms.saturating_mul(1_000_000));
        match self.stage {
            Stage::Greeting { deadline } => deadline,
            _ => self.frame_deadline.unwrap_or(idle).min(self.hard_deadline()),
        }
    }

    /// A frame that has begun is read to its end, because it has a deadline.
    pub(super) fn waits_for_quota(&self) -> bool {
        self.muted_until.is_some() && self.assembler.is_between_frames()
    }

    /// Whether more of its input may be parsed.
    pub(super) fn may_read(&self, limits: &Limits) -> bool {
        self.in_flight < self.request_limits(limits).1 && !self.waits_for_quota()
    }

    /// The deadline that applies even while requests are in progress.
    pub(super) fn hard_deadline(&self) -> MonoTime {
        let unread = (self.unsent.0 > 0).then(|| self.unsent.1 + UNREAD_NS);
        self.login_deadline
            .filter(|_| !self.is_login_queued)
            .unwrap_or(MonoTime::MAX)
            .min(unread.unwrap_or(MonoTime::MAX))
    }

    /// Gives a login that could not proceed before this monotonic time its full timeout from then on.
    pub(super) fn delay_login(&mut self, until: MonoTime, limits: &Limits) {
        let deadline = until.saturating_add(limits.handshake_ms.saturating_mul(1_000_000));
        self.login_deadline = self.login_deadline.map(|earlier| earlier.max(deadline));
    }

    /// Stops the driver's reads of a paused connection. A muted one is read a little further, to notice its peer's close.
    pub(super) fn stop_reading(&mut self, id: ConnId, net: &mut Vec<NetOp>) {
        let awaits_close = self.waits_for_quota() && self.assembler.backlog_len() <= MUTED_BACKLOG_BYTES;
        if self.paused && !awaits_close && !std::mem::replace(&mut self.reads_stopped, true) {
            net.push(NetOp::Pause { conn: id });
        }
    }

    /// The bytes of the shard's budget that the peer's address may still use.
    pub(super) fn address_room(&self, limits: &Limits) -> usize {
        if self.is_broker || address::is_localhost(self.peer.ip()) {
            usize::MAX
        } else {
            (limits.max_shard_bytes / 2).saturating_sub(self.held.total())
        }
    }

    /// Whether its requests and responses hold too much for another request to be dispatched.
    pub(super) fn is_too_busy(&self, limits: &Limits) -> bool {
        // On a small host, the shard's default budget is below that of a connection.
        if limits.max_shard_bytes < limits.max_connection_bytes {
            self.busy > limits.max_shard_bytes / 2
        } else {
            self.busy > limits.max_connection_bytes
        }
    }

    /// The limit on requests in flight. A follower's acknowledgements queue behind its parked fetches, so a low limit
    /// meant for clients would delay every produce.
    pub(super) fn max_in_flight(&self, limits: &Limits) -> usize {
        const MIN_FOR_BROKERS: usize = 64;
        if self.is_broker {
            limits.max_in_flight.max(MIN_FOR_BROKERS)
        } else {
            limits.max_in_flight
        }
    }

    /// The largest frame, and the number of requests in flight, that the connection may have at its stage.
    pub(super) fn request_limits(&self, limits: &Limits) -> (usize, usize) {
        match self.stage {
            // Only one frame before Hello completes, because later ones may belong to another shard.
            Stage::Greeting { .. } => (HELLO_MAX_FRAME, 1),
            _ if self.login_deadline.is_some() && self.expects_token => (TOKEN_MAX_FRAME, 1),
            _ if self.login_deadline.is_some() => (LOGIN_MAX_FRAME, 1),
            _ => (limits.max_request_bytes, self.max_in_flight(limits)),
        }
    }

    #[inline]
    pub(super) fn add_unsent(&mut self, now: Now, bytes: usize) {
        let (before, since) = self.unsent;
        self.unsent = (before + bytes, if before == 0 { now.instant() } else { since });
    }

    /// Takes the responses that wait for no earlier one, and counts them as unsent.
    #[inline]
    pub(super) fn take_ready(&mut self, now: Now) -> Vec<BufSlice> {
        let mut ready = Vec::new();
        while let Some(Slot::Ready { .. } | Slot::NoResponse) = self.slots.front() {
            self.first += 1;
            let Some(Slot::Ready {
                bufs,
                bytes,
                acknowledged,
            }) = self.slots.pop_front()
            else {
                continue;
            };
            self.add_unsent(now, bytes);
            if let Some(at) = acknowledged {
                self.unsent_produces
                    .push_back((self.sent + self.unsent.0 as u64, at));
            }
            if ready.is_empty() {
                ready = bufs;
            } else {
                ready.extend(bufs);
            }
        }
        ready
    }

    /// A request's entry in the response queue, unless its response has left.
    pub(super) fn slot_mut(&mut self, seq: Seq) -> Option<&mut Slot> {
        let at = seq.0.checked_sub(self.first)?;
        self.slots.get_mut(usize::try_from(at).ok()?)
    }
}
