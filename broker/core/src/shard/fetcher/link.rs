//! One connection to a leader's shard: its state, its requests in flight, and the partitions that wait for it.

use std::collections::VecDeque;

use ringfence_engine::io::{ConnId, NetOp, Socket};
use ringfence_protocol::Protocol;
use ringfence_protocol::native::catch_up::CatchUpCredit;
use ringfence_protocol::native::push::Registration;
use ringfence_protocol::native::replication::{
    Ack, MAX_READS, ReadReplicaRequest, ReplicaRead, ReplicateRequest, Shipment,
};
use ringfence_protocol::native::{self, Api, Frame, HelloRequest, ProtocolVersion, Request, Response, v1};

use super::feedback::Feedback;
use super::{FETCH_BYTES, LinkId};
use crate::frontend::SOFTWARE;
use crate::limits::tuning::{Threshold, Tuning};
use crate::listener::assembler::Assembler;
use crate::mailbox::control::ShardEvent;
use crate::mailbox::step::Outbox;
use crate::metadata_cache::NodeInfo;
use crate::shard::partitions::Slot;
use crate::shard::peer_reads::{PeerRead, PeerReads};
use crate::{BufSlice, Canary, MonoTime, Now};

/// Maximum fetches in flight per link.
pub(super) const MAX_IN_FLIGHT: usize = 3;
/// A planned handover allows so many more. Its partitions arrive one by one, and writes wait for their fetches.
const HANDOVER_FETCHES: usize = 16;
/// The maximum wait of a fetch, and how much longer a response may take before the connection counts as dead.
pub(super) const WAIT_MS: u64 = 500;
const REQUEST_TIMEOUT_MS: u64 = 5_000;
/// Each further read of a request may need the disk too.
const FURTHER_READ_MS: u64 = 100;
/// A response that has begun gets the time that it needs at this rate. Hundreds of links may share a network while a broker catches up.
const MIN_BYTES_PER_MS: u64 = 200;
/// Backoff before reconnecting to a node.
const RECONNECT_BACKOFF_MS: u64 = 100;
/// Deferred partitions wait a millisecond for each one that may still join them, within these bounds.
const MIN_DEFERRAL_MS: u64 = 100;
const MAX_DEFERRAL_MS: u64 = 1_000;
/// Upper bounds of a request's bytes: without its partitions, and for each of them.
const REQUEST_BYTES: usize = 128;
const PART_BYTES: usize = 64;
/// The size limit of a response frame: effectively none.
pub(super) const MAX_RESPONSE_BYTES: usize = usize::MAX >> 1;

/// The state of a link. It advances in declaration order, and can return to `Down` from any state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LinkState {
    /// Disconnected; may reconnect at this monotonic time.
    Down(MonoTime),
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
    deadline: MonoTime,
    call: Call,
}

/// What a request was for.
#[derive(Debug)]
pub(super) enum Call {
    Hello,
    /// With the monotonic time at which it was sent.
    Ping(MonoTime),
    Fetch,
    Reads(Vec<PeerRead>),
}

#[derive(Debug)]
pub(super) struct Link {
    pub(super) id: LinkId,
    state: LinkState,
    pub(super) assembler: Assembler,
    correlation: u64,
    in_flight: VecDeque<InFlightRequest>,
    /// No request times out before this, because they all wait behind a long response or pushes.
    transfer_until: MonoTime,
    /// Maximum partitions per request. The leader's `socket.request.max.bytes` may be smaller than this node's.
    pub(super) max_partitions: usize,
    /// Partitions that are ready to be fetched, and those with a synced offset to acknowledge.
    pub(super) ready: VecDeque<Slot>,
    pub(super) unacked: VecDeque<Slot>,
    pub(super) feedback: Feedback,
    /// Ready partitions that wait for others to share their fetch, and until when.
    pub(super) deferred: Vec<Slot>,
    deferred_until: MonoTime,
    /// The number of partitions that use this link, and of those that are registered at the leader.
    pub(super) attached: usize,
    pub(super) registered: usize,
    pub(super) has_queued_reads: bool,
    wants_ping: bool,
    /// A planned handover is about to need it.
    is_expected: bool,
    /// How many fetches may still exceed the limit of those in flight.
    extra_fetches: usize,
    windows: Windows,
    /// The connection has not announced its window yet.
    owes_window: bool,
    protocol: ProtocolVersion,
}

/// What a connection announces to its leader, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Windows {
    pub(super) awaited: usize,
    /// For replicas outside the ISR.
    pub(super) catch_up: usize,
}

impl Link {
    pub(super) fn new(id: LinkId) -> Link {
        Link {
            id,
            state: LinkState::Down(MonoTime::ZERO),
            assembler: Assembler::trusting(Protocol::Native),
            correlation: 0,
            in_flight: VecDeque::new(),
            transfer_until: MonoTime::ZERO,
            max_partitions: 1,
            ready: VecDeque::new(),
            unacked: VecDeque::new(),
            feedback: Feedback::default(),
            deferred: Vec::new(),
            deferred_until: MonoTime::ZERO,
            attached: 0,
            registered: 0,
            has_queued_reads: false,
            wants_ping: false,
            is_expected: false,
            extra_fetches: 0,
            windows: Windows::default(),
            owes_window: false,
            protocol: ProtocolVersion::default(),
        }
    }

    /// The partitions that are in a backoff, or wait for the store.
    fn unsettled(&self) -> usize {
        self.attached
            .saturating_sub(self.registered + self.ready.len() + self.deferred.len())
    }

    /// Queues a fetch that may wait. Otherwise each of thousands of truncations would end in a request of its own.
    pub(super) fn defer(&mut self, now: Now, slot: Slot, tuning: &Tuning) {
        if !tuning.is_crossed(Threshold::UnsettledPartitions, self.unsettled()) {
            return self.ready.push_back(slot);
        }
        if self.deferred.is_empty() {
            self.deferred_until = now
                .instant()
                .after_ms((self.unsettled() as u64).clamp(MIN_DEFERRAL_MS, MAX_DEFERRAL_MS));
        }
        self.deferred.push(slot);
    }

    #[inline]
    pub(super) fn next_wake(&self) -> Option<MonoTime> {
        if self.deferred.is_empty() {
            self.deadline()
        } else {
            Some(self.deferred_until.min(self.deadline().unwrap_or(MonoTime::MAX)))
        }
    }

    /// Monotonic time of the next reconnect or request timeout.
    #[inline]
    fn deadline(&self) -> Option<MonoTime> {
        match self.state {
            LinkState::Down(at) => {
                (!self.ready.is_empty() || self.has_queued_reads || self.wants_ping || self.is_expected)
                    .then_some(at)
            }
            _ => self
                .in_flight
                .front()
                .map(|request| request.deadline.max(self.transfer_until)),
        }
    }

    /// Dials, or closes a dead connection. Returns the connection if it takes requests.
    #[inline]
    pub(super) fn poll(&mut self, now: Now, tuning: &Tuning, out: &mut Outbox) -> Option<ConnId> {
        if !self.deferred.is_empty()
            && (self.deferred_until <= now.instant()
                || self.unsettled() <= tuning.limit(Threshold::UnsettledPartitions))
        {
            if Canary::DeferredFetchIsForgotten.is_on() {
                self.deferred.pop();
            }
            self.ready.extend(std::mem::take(&mut self.deferred));
        }
        let is_due = self.deadline().is_some_and(|at| at <= now.instant());
        let LinkId { node, shard, .. } = self.id;
        match self.state {
            LinkState::Open(conn) if !is_due => {
                return (self.wants_ping || self.id.lane != LinkId::PING_LANE).then_some(conn);
            }
            LinkState::Down(_) if is_due => {
                (self.state, self.is_expected) = (LinkState::Dialing, false);
                out.send_event(ShardEvent::Dial { node, shard });
            }
            LinkState::Greeting(conn) | LinkState::Open(conn) if is_due => {
                tracing::warn!(node = node.0, %shard, "the broker does not respond");
                out.net.push(NetOp::Close { conn, abort: true });
            }
            _ => {}
        }
        None
    }

    pub(super) fn on_response_started(&mut self, now: Now, bytes: usize) {
        self.transfer_until = now
            .instant()
            .after_ms(WAIT_MS + REQUEST_TIMEOUT_MS + bytes as u64 / MIN_BYTES_PER_MS);
    }

    #[inline]
    pub(super) fn on_response_ended(&mut self, now: Now) {
        self.transfer_until = self
            .transfer_until
            .min(now.instant().after_ms(WAIT_MS + REQUEST_TIMEOUT_MS));
    }

    #[inline]
    pub(super) fn on_push(&mut self, now: Now) {
        self.transfer_until = now.instant().after_ms(WAIT_MS + REQUEST_TIMEOUT_MS);
    }

    pub(super) fn is_dialing(&self) -> bool {
        self.state == LinkState::Dialing
    }

    pub(super) fn on_dialed(&mut self, now: Now, socket: Option<Socket>, out: &mut Outbox) {
        match socket {
            Some(socket) => {
                self.state = LinkState::Adopting;
                let tag = self.id.tag();
                out.net.push(NetOp::Adopt { socket, tag });
            }
            None => self.state = LinkState::Down(now.instant().after_ms(RECONNECT_BACKOFF_MS)),
        }
    }

    pub(super) fn is_adopting(&self) -> bool {
        self.state == LinkState::Adopting
    }

    /// Sends Hello on the newly adopted connection.
    pub(super) fn greet(
        &mut self,
        now: Now,
        conn: ConnId,
        me: &NodeInfo,
        windows: Windows,
        out: &mut Outbox,
    ) {
        self.feedback = Feedback::default();
        self.windows = windows;
        self.owes_window = self.id.replicates() && !Canary::FetchNeverStaysOpen.is_on();
        self.state = LinkState::Greeting(conn);
        let hello = Request::Hello(HelloRequest {
            role: native::Role::Broker,
            cluster: me.cluster,
            node: Some(me.node),
            generation: me.generation,
            shard: Some(self.id.shard),
            software: SOFTWARE.to_owned(),
        });
        let bufs = vec![self.call(me, hello, now.instant().after_ms(REQUEST_TIMEOUT_MS), Call::Hello)];
        out.net.push(NetOp::Send { conn, bufs });
    }

    /// Connects unless it is connected. Returns whether it is.
    pub(super) fn prepare(&mut self) -> bool {
        self.is_expected = matches!(self.state, LinkState::Down(_));
        self.extra_fetches = HANDOVER_FETCHES;
        self.conn().is_some()
    }

    /// The requests that announce the windows, and that return the credit for catching up, if they are due.
    #[inline]
    pub(super) fn window_frames(&mut self, me: &NodeInfo) -> Vec<BufSlice> {
        let mut frames = Vec::new();
        if std::mem::take(&mut self.owes_window) {
            frames.push(self.ack_frame(me, vec![Ack::Window(self.windows.awaited as u64)]));
        }
        if let Some(returned) = self.feedback.take_catch_up_credit() {
            self.correlation += 1;
            let window = self.windows.catch_up;
            frames.extend(CatchUpCredit { window, returned }.encode(self.correlation));
        }
        frames
    }

    /// Returns the reads that were in flight.
    pub(super) fn on_closed(&mut self, now: Now) -> Vec<PeerRead> {
        self.state = LinkState::Down(now.instant().after_ms(RECONNECT_BACKOFF_MS));
        self.assembler = Assembler::trusting(Protocol::Native);
        self.transfer_until = MonoTime::ZERO;
        self.in_flight
            .drain(..)
            .flat_map(|request| match request.call {
                Call::Reads(reads) => reads,
                _ => Vec::new(),
            })
            .collect()
    }

    #[inline]
    pub(super) fn wants_fetch(&self) -> bool {
        let may_fetch =
            !self.ready.is_empty() && (self.in_flight.len() < MAX_IN_FLIGHT || self.extra_fetches > 0);
        may_fetch || (self.registered > 0 && self.in_flight.is_empty())
    }

    pub(super) fn next_registration(&self) -> Registration {
        Registration(self.correlation + 1)
    }

    fn encode(&mut self, me: &NodeInfo, mut request: Request<BufSlice>) -> BufSlice {
        if self.protocol == ProtocolVersion::V1 {
            request = v1::downgrade_request(request, me.node, me.generation);
        }
        self.correlation += 1;
        BufSlice::copy_of(&request.encode(self.correlation).head)
    }

    /// Encodes a request that gets a response.
    fn call(
        &mut self,
        me: &NodeInfo,
        request: Request<BufSlice>,
        deadline: MonoTime,
        call: Call,
    ) -> BufSlice {
        let frame = self.encode(me, request);
        self.in_flight.push_back(InFlightRequest {
            correlation: self.correlation,
            deadline,
            call,
        });
        frame
    }

    pub(super) fn fetch_frame(&mut self, now: Now, me: &NodeInfo, request: ReplicateRequest) -> BufSlice {
        if self.in_flight.len() >= MAX_IN_FLIGHT {
            self.extra_fetches = self.extra_fetches.saturating_sub(1);
        }
        self.call(
            me,
            Request::Replicate(request),
            now.instant().after_ms(WAIT_MS + REQUEST_TIMEOUT_MS),
            Call::Fetch,
        )
    }

    pub(super) fn conn(&self) -> Option<ConnId> {
        match self.state {
            LinkState::Open(conn) => Some(conn),
            _ => None,
        }
    }

    /// Queues or cancels a ping. Only one is in flight.
    pub(super) fn want_ping(&mut self, is_wanted: bool) {
        self.wants_ping = is_wanted && (self.in_flight.is_empty() || self.conn().is_none());
    }

    #[inline]
    pub(super) fn ping_frame(&mut self, now: Now, me: &NodeInfo) -> Option<BufSlice> {
        let deadline = now.instant().after_ms(WAIT_MS + REQUEST_TIMEOUT_MS);
        std::mem::take(&mut self.wants_ping)
            .then(|| self.call(me, Request::Ping, deadline, Call::Ping(now.instant())))
    }

    pub(super) fn ack_frame(&mut self, me: &NodeInfo, acks: Vec<Ack>) -> BufSlice {
        self.encode(me, Request::Acknowledge(acks))
    }

    /// The next request for queued reads, if one may be sent. A few get one each, so that none waits for another's disk.
    pub(super) fn reads_frame(&mut self, now: Now, me: &NodeInfo, queue: &mut PeerReads) -> Option<BufSlice> {
        let most = match queue.queued(self.id) {
            0 => return None,
            _ if self.in_flight.len() >= MAX_IN_FLIGHT => return None,
            1..=MAX_IN_FLIGHT => 1,
            _ => MAX_READS.min(self.max_partitions),
        };
        let reads = queue.take(self.id, most);
        let largest = reads.iter().map(|it| it.max_bytes).max()?;
        let read = |&PeerRead {
                        partition,
                        offset,
                        max_bytes,
                        kind,
                        ..
                    }| ReplicaRead {
            partition,
            offset,
            max_bytes,
            kind,
        };
        let request = Request::ReadReplica(ReadReplicaRequest {
            max_bytes: largest.saturating_mul(reads.len() as u32).min(FETCH_BYTES),
            reads: reads.iter().map(read).collect(),
        });
        let timeout_ms = REQUEST_TIMEOUT_MS + (reads.len() as u64 - 1) * FURTHER_READ_MS;
        Some(self.call(
            me,
            request,
            now.instant().after_ms(timeout_ms),
            Call::Reads(reads),
        ))
    }

    pub(super) fn carries_copy_checks(&self) -> bool {
        self.id.lane == LinkId::COPY_CHECK_LANE
    }

    /// Decodes the response to the oldest request in flight. `None` closes the connection.
    pub(super) fn on_frame(
        &mut self,
        frame: &Frame<BufSlice>,
        me: &NodeInfo,
    ) -> Option<(Call, Shipment<BufSlice>)> {
        let oldest = self
            .in_flight
            .front()
            .filter(|it| it.correlation == frame.header.correlation)?;
        let api = match oldest.call {
            Call::Hello => Api::Hello,
            Call::Ping(_) => Api::Ping,
            Call::Fetch => Api::Replicate,
            Call::Reads(_) => Api::ReadReplica,
        };
        let nothing = Shipment {
            spans: Vec::new(),
            parts: Vec::new(),
        };
        let shipment = match Response::decode(api, frame) {
            Ok(Response::Replicate(shipment) | Response::ReadReplica(shipment)) => shipment,
            Ok(Response::Ping) => nothing,
            Ok(Response::Hello(hello)) => {
                let is_expected = hello.node == self.id.node && hello.shard == self.id.shard;
                let (LinkState::Greeting(conn), true) = (self.state, is_expected) else {
                    return None;
                };
                (self.state, self.protocol) = (LinkState::Open(conn), hello.protocol().min(me.protocol));
                if self.id.replicates() {
                    self.feedback.return_catch_up_credit(0);
                }
                self.max_partitions =
                    ((hello.max_frame as usize).saturating_sub(REQUEST_BYTES) / PART_BYTES).max(1);
                nothing
            }
            // The request stays in the queue, and is retried when the connection closes.
            other => {
                tracing::warn!(node = self.id.node.0, response = ?other, "the leader refused a fetch");
                return None;
            }
        };
        Some((self.in_flight.pop_front()?.call, shipment))
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::ShardId;
    use ringfence_protocol::native::NodeId;

    use super::*;

    #[test]
    fn deferred_partitions_wait_for_the_others_but_not_for_long() {
        let at = |ms: u64| Now {
            mono: ms * 1_000_000,
            wall_ms: 0,
        };
        let mut partitions = crate::shard::partitions::Partitions::default();
        let id = ringfence_engine::types::PartitionId {
            topic: Default::default(),
            index: 0,
        };
        partitions.add(id);
        let slot = partitions.get(&id).unwrap().slot();
        for (attached, deferred, ms, expected) in [
            (5, 1, 0, 1),
            (500, 400, 499, 0),
            (500, 400, 500, 400),
            (500, 495, 0, 495),
        ] {
            let mut link = Link::new(LinkId::for_ping(ShardId(0), NodeId(2), 1));
            link.attached = attached;
            (0..deferred).for_each(|_| link.defer(at(0), slot, &Tuning::default()));
            link.poll(at(ms), &Tuning::default(), &mut Outbox::default());
            assert_eq!(
                link.ready.len(),
                expected,
                "{deferred} of {attached} after {ms} ms"
            );
        }
    }

    #[test]
    fn a_long_response_on_a_narrow_link_does_not_time_out() {
        let at = |ms: u64| Now {
            mono: ms * 1_000_000,
            wall_ms: 0,
        };
        let mut link = Link::new(LinkId::for_ping(ShardId(0), NodeId(2), 1));
        link.state = LinkState::Adopting;
        link.call(
            &NodeInfo::default(),
            Request::ClusterInfo,
            at(5_500).instant(),
            Call::Fetch,
        );
        link.on_response_started(at(100), 8 << 20);
        assert!(link.next_wake() > Some(at(40_000).instant()));
        link.on_response_ended(at(20_000));
        assert_eq!(link.next_wake(), Some(MonoTime(at(25_500).mono)));
    }
}
