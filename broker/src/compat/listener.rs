//! The released items of `listener`.

use std::net::SocketAddr;
use std::sync::Arc;

use ringfence_engine::io::{ConnId, NetOp};
use ringfence_engine::types::Now;

pub use crate::core::call::Seq;
use crate::core::listener::Removed;
pub use crate::core::listener::{Incoming, Listener};
use crate::core::stats::ShardStats;
pub use crate::protocol::Protocol;
use crate::settings::Limits;

/// The state that moves with a connection to its new shard.
#[derive(Debug)]
pub struct Left {
    /// The peer's address.
    pub peer: SocketAddr,
    /// Bytes received but not yet framed.
    pub rest: Vec<u8>,
}

/// A listener whose connections carry no further state.
impl Listener {
    /// Creates a listener with an equal share of `limits.max_connections` among `shards`.
    #[must_use]
    pub fn new(limits: Limits, shards: u16, stats: Arc<ShardStats>) -> Listener {
        Listener::with_limits(limits, shards, stats)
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
        self.accept(now, id, peer, protocol, (), net);
    }

    /// Adopts a connection whose Hello another shard has received. Returns the sequence number for the Hello response,
    /// or `None` if the connection limit closed it. The caller must then pass [`Left::rest`] to [`Listener::received`].
    pub fn adopted(&mut self, now: Now, id: ConnId, peer: SocketAddr, net: &mut Vec<NetOp>) -> Option<Seq> {
        self.adopt(now, id, peer, (), net)
    }

    /// Removes a released connection and returns the state for its new shard.
    pub fn left(&mut self, now: Now, id: ConnId, net: &mut Vec<NetOp>) -> Option<Left> {
        let Removed { peer, rest, .. } = self.remove(now, id, net)?;
        Some(Left { peer, rest })
    }

    /// Removes a closed connection. Returns whether it may still have requests in progress.
    pub fn closed(&mut self, now: Now, id: ConnId, net: &mut Vec<NetOp>) -> bool {
        self.remove(now, id, net)
            .is_some_and(|removed| removed.has_requests)
    }
}
