//! Native connections: Hello, which broker is at the other end, and the handover to the shard that a Hello names.
//!
//! The old shard stops receiving, releases the descriptor and mails it with the Hello and every byte received after it.
//! The new shard responds to the Hello and goes on with those bytes.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use ringfence_engine::io::{ConnId, NetOp, Socket};
use ringfence_engine::types::ShardId;

use super::Context;
use super::operation::NativeCall;
use crate::core::listener::Listener;
use crate::core::message::{Handover, Message};
use crate::core::replica::leader::FollowerIdentity as Replica;
use crate::core::stats::ShardStats;
use crate::core::table::Table;
use crate::protocol::error::WireError;
use crate::protocol::native::{Api, ApiVersions, HelloRequest, HelloResponse, Refusal, Response, Role};
use crate::settings::Limits;

/// Name and version of this software in Hello.
pub(crate) const SOFTWARE: &str = concat!("ringfence ", env!("CARGO_PKG_VERSION"));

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
    /// Connections from other brokers. Each is a follower fetch session.
    brokers: HashMap<ConnId, Replica>,
    sessions: u64,
    leaving: HashMap<ConnId, (ShardId, HelloRequest, u64)>,
    arriving: Table<Arrival>,
    stats: Arc<ShardStats>,
}

impl Connections {
    pub(super) fn new(id: ShardId, limits: &Limits, stats: Arc<ShardStats>) -> Connections {
        Connections {
            id,
            max_frame: u32::try_from(limits.max_request_bytes).unwrap_or(u32::MAX),
            max_in_flight: u16::try_from(limits.max_in_flight).unwrap_or(u16::MAX),
            brokers: HashMap::new(),
            sessions: 0,
            leaving: HashMap::new(),
            arriving: Table::default(),
            stats,
        }
    }

    pub(super) fn shard(&self) -> ShardId {
        self.id
    }

    pub(super) fn broker(&self, conn: ConnId) -> Option<Replica> {
        self.brokers.get(&conn).copied()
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
        } else {
            listener.leave(call.conn, &mut cx.out.net);
            self.leaving.insert(call.conn, (wanted, hello, call.correlation));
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
        if let (Role::Broker, Some(node)) = (hello.role, hello.node) {
            self.sessions += 1;
            let session = u64::from(self.id.0) << 48 | self.sessions;
            self.brokers.insert(
                call.conn,
                Replica {
                    node: node.0,
                    generation: hello.generation,
                    session,
                },
            );
            listener.is_from_broker(call.conn);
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
            apis: [
                ApiVersions::ours(),
                vec![
                    crate::protocol::native::envelope::API,
                    crate::protocol::native::report::API,
                ],
            ]
            .concat(),
            software: SOFTWARE.to_owned(),
        });
        let frame = response.encode(call.api, call.correlation).into_pieces();
        listener.answer(cx.now, call.conn, call.seq, frame, &mut cx.out.net);
    }

    pub(super) fn released(
        &mut self,
        cx: &mut Context<'_>,
        listener: &mut Listener,
        conn: ConnId,
        socket: Socket,
    ) {
        let left = listener.left(cx.now, conn, &mut cx.out.net);
        if let (Some(left), Some((to, hello, correlation))) = (left, self.leaving.remove(&conn)) {
            self.stats.handovers.add(1);
            let handover = Handover {
                socket,
                peer: left.peer,
                hello,
                correlation,
                rest: left.rest,
            };
            cx.out.send(to, Message::Handover(Box::new(handover)));
        }
    }

    pub(super) fn adopt(&mut self, handover: Handover) -> NetOp {
        let Handover {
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

    /// Returns the peer, and the bytes that followed its Hello.
    pub(super) fn adopted(
        &mut self,
        cx: &mut Context<'_>,
        listener: &mut Listener,
        conn: ConnId,
        tag: u64,
    ) -> Option<(SocketAddr, Vec<u8>)> {
        let Some(arrival) = self.arriving.remove(tag) else {
            cx.out.net.push(NetOp::Close { conn, abort: true });
            return None;
        };
        let seq = listener.adopted(cx.now, conn, arrival.peer, &mut cx.out.net)?;
        let call = NativeCall {
            conn,
            seq,
            api: Api::Hello,
            correlation: arrival.correlation,
        };
        self.welcome(cx, listener, call, &arrival.hello);
        Some((arrival.peer, arrival.rest))
    }

    /// Forgets a connection, and returns the follower session that ends with it.
    pub(super) fn closed(&mut self, conn: ConnId) -> Option<Replica> {
        self.leaving.remove(&conn);
        self.brokers.remove(&conn)
    }
}
