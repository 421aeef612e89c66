//! How connections begin, change their stage, expire and end.

use std::net::SocketAddr;

use ringfence_engine::io::{ConnId, NetOp};
use ringfence_protocol::Protocol;

use super::connection::{Connection, Slot, Stage};
use super::{Listener, WARNING_INTERVAL_MS};
use crate::Now;
use crate::listener::call::Seq;
use crate::stats::latency::Timer;

/// What remains of a removed connection.
#[derive(Debug)]
pub(crate) struct Removed<S> {
    pub(crate) state: S,
    pub(crate) peer: SocketAddr,
    /// Bytes received but not yet framed.
    pub(crate) rest: Vec<u8>,
    /// Whether it may still have requests in progress.
    pub(crate) has_requests: bool,
}

impl<S> Listener<S> {
    /// Registers a newly accepted connection.
    pub(crate) fn accept(
        &mut self,
        now: Now,
        id: ConnId,
        peer: SocketAddr,
        protocol: Protocol,
        state: S,
        net: &mut Vec<NetOp>,
    ) {
        let deadline = now.instant().after_ms(self.limits.handshake_ms);
        let stage = match protocol {
            Protocol::Native => Stage::Greeting { deadline },
            // Kafka has no handshake: a client may send any request first, or stay idle.
            Protocol::Kafka => Stage::Open,
        };
        let held = self.addresses.share(peer.ip());
        self.insert(
            now,
            id,
            Connection::new(now, peer, protocol, stage, held, state),
            net,
        );
    }

    /// Adopts a connection whose Hello another shard has received. Returns the sequence number for the Hello response,
    /// or `None` if the connection limit closed it. The caller must then pass [`Removed::rest`] to [`Listener::received`].
    pub(crate) fn adopt(
        &mut self,
        now: Now,
        id: ConnId,
        peer: SocketAddr,
        state: S,
        net: &mut Vec<NetOp>,
    ) -> Option<Seq> {
        let held = self.addresses.share(peer.ip());
        let conn = Connection::new(now, peer, Protocol::Native, Stage::Open, held, state);
        self.insert(now, id, conn, net);
        let conn = self.conns.get_mut(&id).filter(|conn| conn.stage == Stage::Open)?;
        conn.in_flight += 1;
        conn.slots.push_back(Slot::Waiting {
            reserved: 0,
            timer: Some(Timer::hello(now.instant())),
            acknowledged: None,
        });
        let seq = Seq(conn.first);
        self.count(self.in_flight + 1);
        Some(seq)
    }

    fn insert(&mut self, now: Now, id: ConnId, mut conn: Connection<S>, net: &mut Vec<NetOp>) {
        let protocol = conn.assembler.protocol();
        conn.permit = self.quota.acquire(protocol).filter(|_| self.accepting);
        if conn.permit.is_none() {
            self.stats.connections_refused.add(1);
            if self.accepting && self.refusals_muted_until <= now.instant() {
                self.refusals_muted_until = now.instant().after_ms(WARNING_INTERVAL_MS);
                tracing::warn!(
                    peer = %conn.peer, most = self.quota.limit(protocol),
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
        if let bytes @ Some(_) = self.ration_bytes() {
            net.push(NetOp::Ration { conn: id, bytes });
        }
        self.stats.connections.set(self.conns.len() as u64);
    }

    /// Until its peer is authenticated, a connection has a deadline and one small request at a time.
    pub(crate) fn set_authenticated(&mut self, now: Now, id: ConnId, is_authenticated: bool) {
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.is_login_queued = !is_authenticated && conn.slots.len() > 1;
            conn.login_deadline = (!is_authenticated).then(|| {
                conn.login_deadline
                    .unwrap_or(now.instant().after_ms(self.limits.handshake_ms))
            });
            self.arm(id);
        }
    }

    /// Makes room for a JWT in the requests of a login.
    pub(crate) fn expect_token(&mut self, id: ConnId) {
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.expects_token = true;
        }
    }

    /// Marks Hello as complete, which allows larger frames and all requests.
    pub(crate) fn greeted(&mut self, id: ConnId) {
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.enter(Stage::Open);
        }
    }

    /// Marks a connection as coming from another broker.
    pub(crate) fn is_from_broker(&mut self, id: ConnId, net: &mut Vec<NetOp>) {
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.is_broker = true;
        }
        net.extend(self.ration_bytes().map(|_| NetOp::Ration {
            conn: id,
            bytes: None,
        }));
    }

    /// Handles the end of the peer's input.
    pub(crate) fn end_of_input(&mut self, id: ConnId, net: &mut Vec<NetOp>) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        conn.eof = true;
        if conn.in_flight > 0 || conn.assembler.has_backlog() {
            self.stats.connections_drained.add(1);
        }
        self.shorten_mute(id);
        self.close_if_drained(id, net);
    }

    /// Whether the peer has stopped sending. Its fetches are then not parked.
    pub(crate) fn is_draining(&self, id: ConnId) -> bool {
        self.conns.get(&id).is_some_and(|conn| conn.eof)
    }

    pub(super) fn close_if_drained(&mut self, id: ConnId, net: &mut Vec<NetOp>) {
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

    /// Starts handing a connection over to another shard. It stays here until the driver has released it. The Hello's
    /// slot is dropped.
    pub(crate) fn leave(&mut self, id: ConnId, net: &mut Vec<NetOp>) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        conn.enter(Stage::Leaving);
        net.push(NetOp::Release { conn: id });
    }

    /// Closes a connection: at once with `abort`, otherwise after its responses are sent.
    pub(crate) fn close(&mut self, id: ConnId, abort: bool, net: &mut Vec<NetOp>) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        conn.enter(Stage::Closing);
        conn.frame_deadline = None;
        net.push(NetOp::Close { conn: id, abort });
    }

    /// Removes a connection that is closed or released, and frees its reservations.
    pub(crate) fn remove(&mut self, now: Now, id: ConnId, net: &mut Vec<NetOp>) -> Option<Removed<S>> {
        let removed = self.conns.remove(&id).map(|mut conn| {
            self.timers.remove(&(conn.armed, id));
            if let Some(until) = conn.muted_until {
                self.muted.remove(&(until, id));
            }
            if conn.paused {
                self.stats.paused_connections.sub(1);
            }
            self.backlog_bytes -= conn.assembler.backlog_len();
            self.response_bytes -= conn.response_bytes;
            self.release(conn.held.own());
            self.count(self.in_flight - conn.in_flight);
            self.stats.connections.set(self.conns.len() as u64);
            Removed {
                state: conn.state,
                peer: conn.peer,
                rest: conn.assembler.take_backlog(),
                has_requests: conn.in_flight > 0,
            }
        });
        self.listings.on_closed(id, &mut self.runnable);
        self.rebalances.on_closed(id);
        // Other connections may be waiting for just the memory that this one held.
        self.feed_starved(now, net);
        removed
    }

    /// Refuses new connections from now on.
    pub(crate) fn stop_accepting(&mut self) {
        self.accepting = false;
    }

    /// Closes every connection: at once with `abort`, otherwise after its responses are sent.
    pub(crate) fn close_all(&mut self, abort: bool, net: &mut Vec<NetOp>) {
        for id in self.ids_where(|_| true) {
            self.close(id, abort, net);
        }
    }

    /// Closes connections whose deadline passed, and resumes throttled ones.
    pub(crate) fn tick(&mut self, now: Now, net: &mut Vec<NetOp>) {
        self.unmute(now, now.instant(), net);
        let is_full = self.is_full_of_responses();
        self.listings.tick(now, is_full, &mut self.runnable);
        while let Some((due, id)) = self
            .timers
            .first()
            .copied()
            .filter(|(due, _)| *due <= now.instant())
        {
            self.timers.remove(&(due, id));
            let Some(conn) = self.conns.get_mut(&id) else {
                continue;
            };
            let busy = (conn.in_flight > 0 || conn.muted_until.is_some())
                && conn.frame_deadline.is_none()
                && conn.stage == Stage::Open;
            let deadline = conn.deadline(&self.limits);
            let expired = deadline <= now.instant() && (!busy || conn.hard_deadline() <= now.instant());
            let idle = self.limits.idle_ms.max(1);
            conn.armed = if deadline <= now.instant() { now.instant().after_ms(idle) } else { deadline };
            self.timers.insert((conn.armed, id));
            if expired {
                self.stats.connections_expired.add(1);
                self.close(id, true, net);
            }
        }
    }

    /// Makes sure that the timer fires no later than the connection's deadline.
    pub(super) fn arm(&mut self, id: ConnId) {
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
}
