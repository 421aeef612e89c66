//! Connections to other brokers, for the calls between coordinators and leaders.
//!
//! Nothing is repeated here. A call whose connection fails or is too slow ends with [`UNAVAILABLE`].

use std::collections::{BTreeMap, VecDeque};

use ringfence_engine::io::{ConnId, NetEvent, NetOp, Socket};
use ringfence_protocol::Protocol;
use ringfence_protocol::native::share::{StateRequest, StateResponse};
use ringfence_protocol::native::transaction::{self};
use ringfence_protocol::native::{Api, BrokerInfo, Frame, HelloRequest, Request, Role};

use crate::frontend::SOFTWARE;
use crate::listener::assembler::{Assembler, Step};
use crate::mailbox::control::ShardEvent;
use crate::mailbox::step::Outbox;
use crate::metadata_cache::NodeInfo;
use crate::transaction::{TransactionCall, TransactionRequest, TransactionResult, UNAVAILABLE};
use crate::{BufSlice, MonoTime, NodeId, Now, PartitionId, ShardId};

/// Longer than a peer takes to give up on a call.
const TIMEOUT_MS: u64 = 8_000;
const RECONNECT_BACKOFF_MS: u64 = 100;
/// Once a call has waited this long, those for other partitions take another connection, of at most so many.
const STALL_MS: u64 = 20;
const STRIPES: u8 = 4;
/// Above the largest state of a share group.
const MAX_RESPONSE_BYTES: usize = 512 << 10;
/// Marks the tag of an adopted connection. Replication uses the bit above.
const TAG: u64 = 1 << 62;

/// Responses on a connection are ordered, so calls have separate ones by what they wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Memory,
    CoordinatorLog,
    PartitionLog,
}

#[derive(Debug)]
pub(crate) enum PeerCall {
    Transaction(TransactionCall),
    /// With the partition whose leader serves it.
    Share(PartitionId, StateRequest),
}

#[derive(Debug)]
pub(crate) enum PeerResult {
    Transaction(TransactionResult),
    Share(StateResponse),
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    Transaction,
    Share,
}

impl PeerCall {
    fn kind(&self) -> Kind {
        match self {
            PeerCall::Transaction(_) => Kind::Transaction,
            PeerCall::Share(..) => Kind::Share,
        }
    }

    fn partition(&self) -> PartitionId {
        match self {
            PeerCall::Transaction(call) => call.partition,
            PeerCall::Share(partition, _) => *partition,
        }
    }

    fn lane(&self) -> Lane {
        match self {
            PeerCall::Transaction(call) => match &call.request {
                TransactionRequest::Admit(admission) if !admission.awaits_registration => Lane::Memory,
                TransactionRequest::Marker(_) => Lane::PartitionLog,
                _ => Lane::CoordinatorLog,
            },
            PeerCall::Share(_, request) if request.group.is_none() => Lane::Memory,
            PeerCall::Share(..) => Lane::CoordinatorLog,
        }
    }

    fn encode(self, correlation: u64) -> Option<Vec<BufSlice>> {
        Some(match self {
            PeerCall::Transaction(call) => {
                transaction::encode(Api::Transaction, 0, correlation, &call.into_wire()?)
            }
            PeerCall::Share(_, request) => transaction::encode(Api::ShareState, 0, correlation, &request),
        })
    }
}

impl Kind {
    /// The call has failed if there is no frame, or if that is a refusal.
    fn result(self, frame: Option<&Frame<BufSlice>>) -> PeerResult {
        match self {
            Kind::Transaction => {
                let frame = frame.filter(|it| it.header.is(Api::Transaction));
                let response = frame.and_then(|it| transaction::decode(&it.tail()));
                PeerResult::Transaction(response.map_or(Err(UNAVAILABLE), crate::transaction::peer_result))
            }
            Kind::Share => {
                let frame = frame.filter(|it| it.header.is(Api::ShareState));
                let response = frame.and_then(|it| transaction::decode(&it.tail()));
                PeerResult::Share(response.unwrap_or(StateResponse::failed(UNAVAILABLE.code)))
            }
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Route {
    node: NodeId,
    shard: ShardId,
    lane: Lane,
    stripe: u8,
}

impl Route {
    fn tag(self) -> u64 {
        let link = u64::from(self.stripe) << 8 | self.lane as u64;
        TAG | link << 48 | u64::from(self.node.0) << 16 | u64::from(self.shard.0)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Until this time, calls fail at once.
    Down(MonoTime),
    Dialing,
    Adopting,
    Open(ConnId),
}

#[derive(Debug)]
struct Call {
    token: u64,
    kind: Kind,
    correlation: u64,
    partition: PartitionId,
    sent_at: Now,
}

impl Call {
    fn deadline(&self) -> MonoTime {
        self.sent_at.instant().after_ms(TIMEOUT_MS)
    }
}

#[derive(Debug)]
struct Link {
    state: State,
    assembler: Assembler,
    /// The frames that wait for the connection.
    unsent: Vec<BufSlice>,
    calls: VecDeque<Call>,
}

#[derive(Debug, Default)]
pub(crate) struct Peers {
    links: BTreeMap<Route, Link>,
    conns: BTreeMap<ConnId, Route>,
    correlation: u64,
    results: VecDeque<(u64, PeerResult)>,
}

impl Peers {
    /// Sends a call to the broker that leads its partition. The result comes from [`Self::next_result`].
    pub(crate) fn call(&mut self, now: Now, to: &BrokerInfo, token: u64, call: PeerCall, out: &mut Outbox) {
        let (route, partition, kind) = (self.route_for(now, to, &call), call.partition(), call.kind());
        let link = self.links.entry(route).or_insert_with(|| Link {
            state: State::Down(MonoTime::ZERO),
            assembler: Assembler::trusting(Protocol::Native),
            unsent: Vec::new(),
            calls: VecDeque::new(),
        });
        let is_backing_off = matches!(link.state, State::Down(until) if now.instant() < until);
        let Some(frame) = call.encode(self.correlation + 1).filter(|_| !is_backing_off) else {
            return self.results.push_back((token, kind.result(None)));
        };
        self.correlation += 1;
        link.unsent.extend(frame);
        link.calls.push_back(Call {
            token,
            correlation: self.correlation,
            kind,
            partition,
            sent_at: now,
        });
        if let State::Down(_) = link.state {
            link.state = State::Dialing;
            let Route { node, shard, .. } = route;
            out.send_event(ShardEvent::Dial { node, shard });
        }
    }

    /// A partition's calls stay in order, and avoid a connection that waits for another partition.
    fn route_for(&self, now: Now, to: &BrokerInfo, call: &PeerCall) -> Route {
        let route = |stripe| Route {
            node: to.node,
            shard: call.partition().shard(to.shards.max(1)),
            lane: call.lane(),
            stripe,
        };
        let calls = |route: &Route| self.links.get(route).into_iter().flat_map(|link| &link.calls);
        let has_partition = |route: &Route| calls(route).any(|it| it.partition == call.partition());
        let flows = |route: &Route| {
            calls(route)
                .next()
                .is_none_or(|it| now.instant() < it.sent_at.instant().after_ms(STALL_MS))
        };
        let routes = || (0..STRIPES).map(route);
        (routes().find(has_partition).or_else(|| routes().find(flows))).unwrap_or(route(0))
    }

    #[inline]
    pub(crate) fn has_results(&self) -> bool {
        !self.results.is_empty()
    }

    pub(crate) fn next_result(&mut self) -> Option<(u64, PeerResult)> {
        self.results.pop_front()
    }

    /// Whether [`Self::on_dialed`] wants a connection to this shard.
    pub(crate) fn is_dialing(&self, node: NodeId, shard: ShardId) -> bool {
        self.dialing(node, shard).is_some()
    }

    fn dialing(&self, node: NodeId, shard: ShardId) -> Option<Route> {
        let mut dialing = self.links.iter().filter(|(_, link)| link.state == State::Dialing);
        dialing.find_map(|(route, _)| ((route.node, route.shard) == (node, shard)).then_some(*route))
    }

    pub(crate) fn on_dialed(
        &mut self,
        now: Now,
        (node, shard): (NodeId, ShardId),
        socket: Option<Socket>,
        out: &mut Outbox,
    ) {
        let Some(route) = self.dialing(node, shard) else {
            return;
        };
        match socket.zip(self.links.get_mut(&route)) {
            Some((socket, link)) => {
                link.state = State::Adopting;
                out.net.push(NetOp::Adopt {
                    socket,
                    tag: route.tag(),
                });
            }
            None => self.fail(route, Some(now), out),
        }
    }

    /// Whether an event is for [`Self::on_net`].
    pub(crate) fn owns(&self, event: &NetEvent<'_>) -> bool {
        match event {
            NetEvent::Adopted { tag, .. } => tag >> 62 == 1,
            NetEvent::Received { conn, .. } | NetEvent::Sent { conn, .. } | NetEvent::Closed { conn } => {
                self.conns.contains_key(conn)
            }
            _ => false,
        }
    }

    pub(crate) fn has(&self, conn: ConnId) -> bool {
        self.conns.contains_key(&conn)
    }

    pub(crate) fn on_net(&mut self, now: Now, node: &NodeInfo, event: &NetEvent<'_>, out: &mut Outbox) {
        match *event {
            NetEvent::Adopted { conn, tag } => self.greet(node, conn, tag, out),
            NetEvent::Received { conn, data } => {
                if let Some(route) = self.route_of(conn)
                    && (data.is_empty() || self.receive(route, data).is_none())
                {
                    self.fail(route, Some(now), out);
                }
            }
            NetEvent::Closed { conn } => {
                let route = self.route_of(conn);
                self.conns.remove(&conn);
                route
                    .into_iter()
                    .for_each(|route| self.fail(route, Some(now), out));
            }
            _ => {}
        }
    }

    /// `None` for a connection that has been given up.
    fn route_of(&self, conn: ConnId) -> Option<Route> {
        let route = self.conns.get(&conn)?;
        (self.links.get(route)?.state == State::Open(conn)).then_some(*route)
    }

    fn greet(&mut self, node: &NodeInfo, conn: ConnId, tag: u64, out: &mut Outbox) {
        let Some((route, link)) = self.links.iter_mut().find(|(route, _)| route.tag() == tag) else {
            return;
        };
        self.conns.insert(conn, *route);
        (link.state, link.assembler) = (State::Open(conn), Assembler::trusting(Protocol::Native));
        let hello = Request::<BufSlice>::Hello(HelloRequest {
            role: Role::Broker,
            cluster: node.cluster,
            node: Some(node.node),
            generation: node.generation,
            shard: Some(route.shard),
            software: SOFTWARE.to_owned(),
        });
        out.net.push(NetOp::Send {
            conn,
            bufs: hello.encode(0).into_pieces(),
        });
    }

    /// `None` if the bytes are not valid.
    fn receive(&mut self, route: Route, mut data: &[u8]) -> Option<()> {
        let link = self.links.get_mut(&route)?;
        loop {
            let frame = match link.assembler.feed(&mut data, MAX_RESPONSE_BYTES, |_| true) {
                Step::More | Step::Announced { .. } => return Some(()),
                Step::Started { .. } => continue,
                Step::Whole(bytes) => Frame::open(bytes, MAX_RESPONSE_BYTES).ok()?,
                Step::Blocked | Step::Garbage(_) => return None,
            };
            // The other responses are to Hello, and to calls that have timed out.
            if link
                .calls
                .front()
                .is_some_and(|call| call.correlation == frame.header.correlation)
            {
                let call = link.calls.pop_front()?;
                self.results
                    .push_back((call.token, call.kind.result(Some(&frame))));
            }
        }
    }

    /// Fails the calls of a link, and closes its connection. With the time, the link is down; otherwise an attempt to
    /// connect goes on.
    fn fail(&mut self, route: Route, now: Option<Now>, out: &mut Outbox) {
        let Some(link) = self.links.get_mut(&route) else {
            return;
        };
        link.unsent.clear();
        (self.results).extend(
            link.calls
                .drain(..)
                .map(|call| (call.token, call.kind.result(None))),
        );
        if let State::Open(conn) = link.state {
            link.state = State::Down(MonoTime::ZERO);
            if self.conns.contains_key(&conn) {
                out.net.push(NetOp::Close { conn, abort: true });
            }
        }
        if let Some(now) = now {
            link.state = State::Down(now.instant().after_ms(RECONNECT_BACKOFF_MS));
        }
    }

    pub(crate) fn next_wake(&self) -> Option<MonoTime> {
        let wake = |link: &Link| match link.state {
            State::Open(_) if !link.unsent.is_empty() => Some(MonoTime::ZERO),
            _ => link.calls.front().map(Call::deadline),
        };
        self.links.values().filter_map(wake).min()
    }

    /// Sends the calls of this loop turn, and fails those that are overdue or whose broker has left the cluster.
    pub(crate) fn turn_end(&mut self, now: Now, is_live: impl Fn(NodeId) -> bool, out: &mut Outbox) {
        let mut overdue = Vec::new();
        for (route, link) in &mut self.links {
            if (link.calls.front())
                .is_some_and(|call| call.deadline() <= now.instant() || !is_live(route.node))
            {
                overdue.push(*route);
            } else if let (State::Open(conn), false) = (link.state, link.unsent.is_empty()) {
                let bufs = std::mem::take(&mut link.unsent);
                out.net.push(NetOp::Send { conn, bufs });
            }
        }
        overdue.into_iter().for_each(|route| self.fail(route, None, out));
    }
}

#[cfg(test)]
mod tests {
    use ringfence_protocol::native::NodeId;
    use ringfence_protocol::native::transaction::MarkerRequest;

    use super::*;

    #[test]
    fn a_marker_does_not_wait_behind_a_stalled_partition() {
        let to = BrokerInfo {
            node: NodeId(2),
            generation: 1,
            host: String::new(),
            port: 0,
            shards: 1,
            kafka_host: String::new(),
            kafka_port: 0,
            rack: String::new(),
        };
        let mut peers = Peers::default();
        for (token, (ms, index)) in (0..).zip([(0, 0), (1, 1), (STALL_MS, 2), (STALL_MS, 0)]) {
            let now = Now {
                mono: Now::default().after_ms(ms),
                wall_ms: 0,
            };
            let call = TransactionCall {
                partition: PartitionId {
                    index,
                    ..PartitionId::default()
                },
                request: TransactionRequest::Marker(MarkerRequest::default()),
            };
            peers.call(
                now,
                &to,
                token,
                PeerCall::Transaction(call),
                &mut Outbox::default(),
            );
        }
        let tokens = |link: &Link| link.calls.iter().map(|call| call.token).collect::<Vec<_>>();
        assert_eq!(
            peers.links.values().map(tokens).collect::<Vec<_>>(),
            [vec![0, 1, 3], vec![2]]
        );
    }
}
