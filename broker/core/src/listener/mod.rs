//! The connections of a shard: framing, limits and response order.
//!
//! The listener assembles arbitrary chunks of bytes into frames, and sends responses in request order even if they
//! complete out of order. It does not decode requests.
//!
//! Once an eighth of a frame has arrived, its full size is reserved against a budget per connection and one per shard. Without
//! room, reading from the connection pauses. A reserved frame must arrive within a deadline that grows with its length,
//! so that a slow sender cannot hold a reservation indefinitely. A long frame's buffer grows as its bytes arrive, and
//! the driver reads large remainders directly into it (`NetOp::Fill`). Every path that ends a connection releases its
//! reservations.
//!
//! When a peer stops sending, every complete request that arrived is still processed; then the connection closes.

pub mod address;
pub(crate) mod assembler;
mod backpressure;
mod by_conn;
pub(crate) mod call;
mod connection;
mod lifecycle;
mod listings;
mod muting;
mod quota;
mod ration;
mod rebalances;
mod requests;
mod responses;
mod review;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use ringfence_engine::io::ConnId;
use ringfence_protocol::Protocol;

use crate::limits::budget::Budgets;
use crate::listener::call::Seq;
use crate::settings::Limits;
use crate::stats::ShardStats;
use crate::{BufSlice, MonoTime};
use address::PerAddress;
use by_conn::ByConn;
use connection::Connection;
pub(crate) use lifecycle::Removed;
use listings::Listings;
pub(crate) use quota::ConnectionQuota;
use ration::Ration;
use rebalances::Rebalances;
use review::Progress;

/// Minimum milliseconds between two warnings about malformed requests, or about refused connections.
const WARNING_INTERVAL_MS: u64 = 10_000;

/// A complete request frame and its position in the response order.
#[derive(Debug)]
pub(crate) struct Incoming {
    /// The connection.
    pub(crate) conn: ConnId,
    /// The request's sequence number.
    pub(crate) seq: Seq,
    /// The frame, including the length field.
    pub(crate) frame: BufSlice,
    /// Whether the connection has completed Hello.
    pub(crate) greeted: bool,
    /// The connection's protocol.
    pub(crate) protocol: Protocol,
}

/// The connections of one shard. Each carries an `S`, the state that the protocols keep about it.
#[derive(Debug)]
pub(crate) struct Listener<S = ()> {
    limits: Limits,
    quota: ConnectionQuota,
    addresses: PerAddress,
    conns: ByConn<Connection<S>>,
    /// Connections with complete frames to dispatch.
    runnable: VecDeque<ConnId>,
    /// Connections whose frames wait until the shard has sent some of its responses.
    deferred: VecDeque<ConnId>,
    listings: Listings,
    /// Connections whose frame may be worth filling in place.
    large: Vec<ConnId>,
    /// Connections waiting for the shard's budget.
    starved: VecDeque<ConnId>,
    progress: Progress,
    ration: Ration,
    rebalances: Rebalances,
    /// Warnings about malformed requests are suppressed until this time.
    malformed_muted_until: MonoTime,
    /// Warnings about `max.connections` are suppressed until this time.
    refusals_muted_until: MonoTime,
    timers: BTreeSet<(MonoTime, ConnId)>,
    /// Connections over their quota, by the end of their wait.
    muted: BTreeSet<(MonoTime, ConnId)>,
    /// Bytes held by all connections, and how many of those are in backlogs.
    held: usize,
    backlog_bytes: usize,
    /// The part of `held` in responses.
    response_bytes: usize,
    /// Requests without a response on all connections, and how many of those are fetches, which may be parked.
    in_flight: usize,
    fetches: usize,
    accepting: bool,
    stats: Arc<ShardStats>,
}

impl<S> Listener<S> {
    /// Creates a listener with an equal share of `limits.max_connections` among `shards`.
    pub(crate) fn with_limits(limits: Limits, shards: u16, stats: Arc<ShardStats>) -> Listener<S> {
        let max_connections = limits.max_connections.div_ceil(usize::from(shards.max(1)));
        Listener {
            limits,
            quota: ConnectionQuota::new(max_connections),
            addresses: PerAddress::default(),
            conns: ByConn::new(),
            runnable: VecDeque::new(),
            deferred: VecDeque::new(),
            listings: Listings::default(),
            large: Vec::new(),
            starved: VecDeque::new(),
            progress: Progress::default(),
            ration: Ration::default(),
            rebalances: Rebalances::default(),
            malformed_muted_until: MonoTime::ZERO,
            refusals_muted_until: MonoTime::ZERO,
            timers: BTreeSet::new(),
            muted: BTreeSet::new(),
            held: 0,
            backlog_bytes: 0,
            response_bytes: 0,
            in_flight: 0,
            fetches: 0,
            accepting: true,
            stats,
        }
    }

    /// Makes listings wait for memory, by the size of the state in `budgets`.
    pub(crate) fn with_budgets(mut self, budgets: &Budgets) -> Listener<S> {
        self.listings = Listings::new(budgets.clone(), self.limits.max_shard_bytes);
        self.rebalances = Rebalances::new(budgets.groups.limit());
        self
    }

    /// Counts connections together with the other shards, instead of taking an equal share.
    pub(crate) fn share_quota(&mut self, quota: ConnectionQuota) {
        self.quota = quota;
    }

    /// Open connections stay, even beyond a lower `max.connections`.
    pub(crate) fn set_limits(&mut self, limits: &Limits) {
        self.quota.set_max(limits.max_connections);
        self.limits = limits.clone();
    }

    /// The peer and state of every connection, in no particular order.
    pub(crate) fn peers(&self) -> impl Iterator<Item = (SocketAddr, &S)> {
        self.conns.values().map(|conn| (conn.peer, &conn.state))
    }

    /// Whether there are no connections.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.conns.is_empty()
    }

    /// What the protocols keep about a connection.
    pub(crate) fn state(&self, id: ConnId) -> Option<&S> {
        self.conns.get(&id).map(|conn| &conn.state)
    }

    pub(crate) fn state_mut(&mut self, id: ConnId) -> Option<&mut S> {
        self.conns.get_mut(&id).map(|conn| &mut conn.state)
    }

    /// The state of every connection, in no particular order.
    pub(crate) fn states_mut(&mut self) -> impl Iterator<Item = (ConnId, &mut S)> {
        self.conns.iter_mut().map(|(id, conn)| (*id, &mut conn.state))
    }

    pub(crate) fn protocol(&self, id: ConnId) -> Option<Protocol> {
        self.conns.get(&id).map(|conn| conn.assembler.protocol())
    }

    /// Whether every response has been completed and sent.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn is_settled(&self) -> bool {
        self.conns
            .values()
            .all(|conn| conn.slots.is_empty() && conn.held.own() == 0)
    }

    /// The peer address of a connection.
    #[must_use]
    pub(crate) fn peer(&self, conn: ConnId) -> Option<SocketAddr> {
        self.conns.get(&conn).map(|conn| conn.peer)
    }

    /// The next deadline, in monotonic nanoseconds.
    #[must_use]
    pub(crate) fn next_deadline(&self) -> Option<MonoTime> {
        let review = self.has_waiters().then(|| self.progress.review_at());
        let retry = self.listings.next_deadline().into_iter().chain(review).min();
        let Some((timer, _)) = self.timers.first() else {
            return retry;
        };
        let due = *self.muted.first().map_or(timer, |(until, _)| timer.min(until));
        Some(retry.map_or(due, |retry| retry.min(due)))
    }
}
