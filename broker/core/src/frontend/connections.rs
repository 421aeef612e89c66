//! What the frontend keeps about a connection, and the native Hello with its handover to the shard that it names.
//!
//! The old shard stops receiving, releases the descriptor and sends it with the Hello and every byte received after it.
//! The new shard responds to the Hello and goes on with those bytes.

use std::net::SocketAddr;
use std::sync::Arc;

use ringfence_engine::io::{ConnId, NetOp, Socket};
use ringfence_protocol::connection::security::{Identity, Settings};
use ringfence_protocol::native::{Api, ApiVersions, HelloRequest, HelloResponse, Refusal, Response, Role};

use super::kafka::KafkaConnection;
use super::operation::NativeCall;
use super::sessions::{Policies, Session};
use super::{Context, NATIVE_LISTENER};
use crate::frontend::traffic::Account;
use crate::listener::{self, Removed};
use crate::mailbox::{ConnectionTransfer, Message};
use crate::replica::leader::FollowerIdentity as Replica;
use crate::security::Caller;
use crate::settings::Limits;
use crate::stats::ShardStats;
use crate::util::table::Table;
use crate::{NodeId, ShardId, WireError};

/// Name and version of this software in Hello.
pub(crate) const SOFTWARE: &str = concat!("ringfence ", env!("CARGO_PKG_VERSION"));

pub(super) type Listener = listener::Listener<ConnectionState>;

/// The frontend's part of a connection. The listener stores it with the framing, so that both end together.
#[derive(Debug)]
pub(super) struct ConnectionState {
    pub(super) session: Session,
    /// Set if the peer is another broker. The connection is then a follower's fetch session.
    pub(super) replica: Option<Replica>,
    pub(super) kafka: KafkaConnection,
    pub(super) account: Option<Arc<Account>>,
    /// From Hello. It is the client id of native requests.
    pub(super) software: String,
    departure: Option<Box<Departure>>,
}

impl Listener {
    /// `None` until the peer is authenticated.
    pub(super) fn caller(&self, conn: ConnId) -> Option<&Arc<Caller>> {
        self.state(conn)?.session.caller()
    }

    pub(super) fn replica(&self, conn: ConnId) -> Option<Replica> {
        self.state(conn)?.replica
    }
}

/// A Hello that names another shard, kept until the descriptor is released.
#[derive(Debug)]
struct Departure {
    to: ShardId,
    hello: HelloRequest,
    correlation: u64,
}

/// A connection from another shard, kept until its descriptor is adopted.
#[derive(Debug)]
struct Arrival {
    peer: SocketAddr,
    hello: HelloRequest,
    correlation: u64,
    rest: Vec<u8>,
}

#[derive(Debug)]
pub(super) struct Connections {
    id: ShardId,
    max_frame: u32,
    max_in_flight: u16,
    policies: Policies,
    /// The number of follower sessions so far.
    sessions: u64,
    /// The identity of an adopted connection, which arrives just before the connection itself.
    identified: Option<(ConnId, Session)>,
    arriving: Table<Arrival>,
    stats: Arc<ShardStats>,
}

impl Connections {
    pub(super) fn new(
        id: ShardId,
        settings: &Settings,
        limits: &Limits,
        stats: Arc<ShardStats>,
    ) -> Connections {
        Connections {
            id,
            max_frame: u32::try_from(limits.max_request_bytes).unwrap_or(u32::MAX),
            max_in_flight: u16::try_from(limits.max_in_flight).unwrap_or(u16::MAX),
            policies: Policies::new(settings),
            sessions: 0,
            identified: None,
            arriving: Table::default(),
            stats,
        }
    }

    pub(super) fn shard(&self) -> ShardId {
        self.id
    }

    pub(super) fn policies(&self) -> &Policies {
        &self.policies
    }

    /// The state of a connection that was accepted on the listener `index`, or adopted.
    pub(super) fn open(&mut self, conn: ConnId, index: u16, peer: SocketAddr) -> ConnectionState {
        let session = match self.identified.take_if(|(identified, _)| *identified == conn) {
            Some((_, session)) => session,
            None => self.policies.open(index, peer),
        };
        ConnectionState {
            session,
            replica: None,
            kafka: KafkaConnection::default(),
            account: None,
            software: String::new(),
            departure: None,
        }
    }

    pub(super) fn identify(
        &mut self,
        listener: &mut Listener,
        conn: ConnId,
        index: u16,
        peer: SocketAddr,
        identity: Identity,
    ) {
        let session = self.policies.identify(index, peer, identity);
        match listener.state_mut(conn) {
            Some(state) => state.session = session,
            None => self.identified = Some((conn, session)),
        }
    }

    pub(super) fn may_act_as_broker(&self, listener: &Listener, conn: ConnId, node: NodeId) -> bool {
        listener
            .state(conn)
            .is_some_and(|state| state.session.may_act_as_broker(&self.policies, node))
    }

    pub(super) fn hello(
        &mut self,
        cx: &mut Context<'_>,
        listener: &mut Listener,
        call: NativeCall,
        hello: HelloRequest,
    ) -> Result<(), Refusal> {
        let node = cx.metadata.node();
        let wanted = hello.shard.unwrap_or(self.id);
        if hello.cluster.0 != [0; 16] && hello.cluster != node.cluster {
            return Err(Refusal::of(WireError::InconsistentClusterId));
        }
        if hello.role == Role::Broker && hello.node.is_none() {
            return Err(Refusal::because(
                WireError::InvalidRequest,
                "a broker's Hello must include its node id",
            ));
        }
        if wanted.0 >= node.shards {
            let message = format!("shard {wanted} does not exist; this broker has {}", node.shards);
            return Err(Refusal::because(WireError::InvalidRequest, message));
        }
        if wanted == self.id {
            listener.greeted(call.conn);
            self.welcome(cx, listener, call, &hello);
        } else if let Some(state) = listener.state_mut(call.conn) {
            state.departure = Some(Box::new(Departure {
                to: wanted,
                hello,
                correlation: call.correlation,
            }));
            listener.leave(call.conn, &mut cx.out.net);
        }
        Ok(())
    }

    fn welcome(
        &mut self,
        cx: &mut Context<'_>,
        listener: &mut Listener,
        call: NativeCall,
        hello: &HelloRequest,
    ) {
        if let Some(state) = listener.state_mut(call.conn) {
            state.software.clone_from(&hello.software);
        }
        if let (Role::Broker, Some(node)) = (hello.role, hello.node)
            && let Some(state) = listener.state_mut(call.conn)
        {
            self.sessions += 1;
            let session = u64::from(self.id.0) << 48 | self.sessions;
            state.replica = Some(Replica {
                node,
                generation: hello.generation,
                session,
            });
            listener.is_from_broker(call.conn, &mut cx.out.net);
        }
        let node = cx.metadata.node();
        let response = Response::Hello(HelloResponse {
            cluster: node.cluster,
            node: node.node,
            generation: node.generation,
            shard: self.id,
            shards: node.shards,
            max_frame: self.max_frame,
            max_in_flight: self.max_in_flight,
            apis: ApiVersions::of(node.protocol, |api| api != Api::Proposal),
            software: SOFTWARE.to_owned(),
        });
        let frame = response.encode(call.api, call.correlation).into_pieces();
        listener.answer(cx.now, call.conn, call.seq, frame, &mut cx.out.net);
    }

    /// Sends a released connection to the shard that its Hello named.
    pub(super) fn hand_over(&self, cx: &mut Context<'_>, left: Removed<ConnectionState>, socket: Socket) {
        if let Some(departure) = left.state.departure {
            let Departure {
                to,
                hello,
                correlation,
            } = *departure;
            self.stats.handovers.add(1);
            let handover = ConnectionTransfer {
                socket,
                peer: left.peer,
                hello,
                correlation,
                rest: left.rest,
            };
            cx.out.send(to, Message::ConnectionTransfer(Box::new(handover)));
        }
    }

    pub(super) fn adopt(&mut self, handover: ConnectionTransfer) -> NetOp {
        let ConnectionTransfer {
            socket,
            peer,
            hello,
            correlation,
            rest,
        } = handover;
        NetOp::Adopt {
            socket,
            tag: self.arriving.insert(Arrival {
                peer,
                hello,
                correlation,
                rest,
            }),
        }
    }

    /// Responds to the Hello of an adopted connection, and returns the bytes that followed it.
    pub(super) fn adopted(
        &mut self,
        cx: &mut Context<'_>,
        listener: &mut Listener,
        conn: ConnId,
        tag: u64,
    ) -> Option<Vec<u8>> {
        let Some(arrival) = self.arriving.remove(tag) else {
            cx.out.net.push(NetOp::Close { conn, abort: true });
            return None;
        };
        let state = self.open(conn, NATIVE_LISTENER, arrival.peer);
        let seq = listener.adopt(cx.now, conn, arrival.peer, state, &mut cx.out.net)?;
        let call = NativeCall {
            conn,
            seq,
            api: Api::Hello,
            protocol: Default::default(),
            correlation: arrival.correlation,
        };
        self.welcome(cx, listener, call, &arrival.hello);
        Some(arrival.rest)
    }
}
