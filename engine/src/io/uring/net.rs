//! Connections and listeners on the ring.
//!
//! Invariants:
//! - A connection has at most one receive and one send in flight. Its slot is freed only after both complete, so a
//!   completion never reaches another connection.
//! - Bytes are sent in the order in which they were queued.
//! - Bytes that arrived before a pause, a release or EOF are delivered before any later event.
//! - After `Closed` or `Released` an id is invalid. Operations on it are ignored, because the caller may not have seen
//!   the event yet.
//!
//! There are three kinds of receive. The default is a multishot receive into provided buffers. A *fill* receives
//! directly into the caller's buffer, which saves a copy of a large request (a fifth of a broker's CPU time with
//! batches of 1 MiB). A fill is followed by one short receive, so that another fill has no multishot receive to cancel.
//! If the caller requests no fill after that, multishot resumes. A connection with a *ration* has short receives instead,
//! because a multishot receive empties the socket before a pause can stop it.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use super::recv_buffers::RecvBuffers;
use super::request::{ReadyCall, Request};
use super::ring::{Cqe, Kind, Ring, Tag};
use super::slab::{Key, Slab};
use super::splice::{Held, Part, Splicer};
use super::{clock, socket};
use crate::io::buf::{AppendBuf, BufSlice};
use crate::io::{ConnId, NetEvent, NetOp, Socket};

/// The maximum slices per send (UIO_MAXIOV is 1024; a shorter vector costs less to import).
const MAX_SLICES: usize = 256;

/// The maximum bytes per send. Everything else waits while the kernel copies them.
const SEND_BYTES: usize = 256 << 10;
/// The same while no producer could wait. A usual fetch response fits, and takes a fifth less CPU time in one piece.
const LONG_SEND_BYTES: usize = 1280 << 10;

/// Sends of at most this size, such as acknowledgements, never wait for larger ones.
const SMALL_SEND: usize = 16 << 10;

/// The size of the short receive after a fill: enough for a request header, or a whole small request.
const PEEK_BYTES: u32 = 4096;

/// Pause after an accept that failed for lack of descriptors or memory, in nanoseconds.
const ACCEPT_PAUSE: u64 = 100_000_000;

/// The lifecycle state of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Sends and receives.
    Open,
    /// Sends what is queued, then closes; receives nothing more.
    Flushing,
    /// Sends what is queued and delivers what arrived, then leaves for another shard.
    Releasing,
    /// Waits for the operations in flight to complete.
    Closing,
}

impl Phase {
    /// Whether a connection may move from this phase to `next`.
    fn can_become(self, next: Phase) -> bool {
        match next {
            Phase::Open => false,
            Phase::Flushing | Phase::Releasing => self == Phase::Open,
            Phase::Closing => self != Phase::Closing,
        }
    }
}

/// The state of a connection's receive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Receive {
    /// No receive is in flight.
    Off,
    /// The kernel delivers into provided buffers.
    Armed,
    /// The kernel writes into the buffer of the connection's fill.
    Filling,
    /// The receive was cancelled, and its final completion is pending.
    Stopping,
}

/// How the next bytes are received if no fill is pending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReceiveMode {
    /// By a multishot receive.
    Multishot,
    /// By one short receive, because a fill has just completed and another may follow.
    Short,
    /// The short receive is in flight, or it has completed and the caller may still request a fill.
    Peeking,
}

/// A fill in progress. `buf` has room for the `left` bytes that are missing.
struct Fill {
    buf: AppendBuf,
    left: usize,
}

impl Fill {
    /// Copies the missing bytes from a provided buffer, and returns the excess.
    fn take<'d>(&mut self, data: &'d [u8]) -> &'d [u8] {
        let (ours, rest) = data.split_at(data.len().min(self.left));
        self.buf.append(ours);
        self.left -= ours.len();
        rest
    }
}

/// A connection's send queue, and the memory that the kernel reads during a send.
struct SendQueue {
    bufs: VecDeque<BufSlice>,
    /// Bytes of the first slice already sent.
    skip: usize,
    iovecs: Vec<libc::iovec>,
    message: libc::msghdr,
    in_flight: bool,
    /// Whether the connection is in the driver's `to_send` or `large_sends`.
    is_listed: bool,
}

impl SendQueue {
    fn new() -> Box<SendQueue> {
        // SAFETY: all-zero is a valid `msghdr`.
        let message = unsafe { std::mem::zeroed() };
        Box::new(SendQueue {
            bufs: VecDeque::new(),
            skip: 0,
            iovecs: Vec::new(),
            message,
            in_flight: false,
            is_listed: false,
        })
    }

    /// The next bytes to send.
    fn parts(&self, max_bytes: usize) -> impl Iterator<Item = Part<'_>> + Clone {
        let bufs = self.bufs.iter().take(MAX_SLICES);
        bufs.scan((self.skip, max_bytes), |(skip, left), buf| {
            let rest = &buf[std::mem::take(skip)..];
            let (bytes, is_lent) = (&rest[..rest.len().min(*left)], buf.is_lent());
            *left -= bytes.len();
            (!bytes.is_empty()).then_some(Part { bytes, is_lent })
        })
    }

    /// Points the vector at the next bytes to send; false when there are none.
    fn fill(&mut self, max_bytes: usize) -> bool {
        let mut iovecs = std::mem::take(&mut self.iovecs);
        iovecs.clear();
        iovecs.extend(self.parts(max_bytes).map(|part| libc::iovec {
            iov_base: part.bytes.as_ptr().cast_mut().cast(),
            iov_len: part.bytes.len(),
        }));
        self.iovecs = iovecs;
        self.message.msg_iov = self.iovecs.as_mut_ptr();
        self.message.msg_iovlen = self.iovecs.len();
        !self.iovecs.is_empty()
    }

    fn next_bytes(&self, max_bytes: usize) -> usize {
        let queued: usize = self.bufs.iter().take(MAX_SLICES).map(|buf| buf.len()).sum();
        queued.saturating_sub(self.skip).min(max_bytes)
    }

    /// Drops everything queued and returns its length.
    fn discard(&mut self) -> usize {
        let queued: usize = self.bufs.drain(..).map(|buf| buf.len()).sum();
        queued - std::mem::take(&mut self.skip)
    }

    /// Removes `count` sent bytes from the queue.
    fn advance(&mut self, mut count: usize) {
        while let Some(first) = self.bufs.front() {
            let rest = first.len() - self.skip;
            if count < rest {
                self.skip += count;
                return;
            }
            count -= rest;
            self.skip = 0;
            self.bufs.pop_front();
        }
    }
}

struct Conn {
    fd: OwnedFd,
    phase: Phase,
    receive: Receive,
    /// The pending fill, which takes the next bytes.
    fill: Option<Fill>,
    receive_mode: ReceiveMode,
    paused: bool,
    /// See [`NetOp::Ration`].
    ration: Option<u32>,
    /// Whether the peer has closed its side. Set only with `reports_eof`.
    eof: bool,
    send: Box<SendQueue>,
    held: Held,
}

impl Conn {
    fn set_phase(&mut self, next: Phase) {
        assert!(
            self.phase.can_become(next),
            "a connection goes from {:?} to {next:?}",
            self.phase
        );
        self.phase = next;
    }

    /// Drops the queued bytes and shuts the socket down, which completes the operations in flight.
    fn begin_close(&mut self) {
        if self.phase == Phase::Closing {
            return;
        }
        self.set_phase(Phase::Closing);
        socket::shut_down(&self.fd);
        if !self.send.in_flight {
            self.send.bufs.clear();
        }
    }

    fn all_sent(&self) -> bool {
        self.send.bufs.is_empty() && !self.send.in_flight
    }

    /// Whether the caller may still request a fill. No other receive is armed until it has had the chance.
    fn awaits_caller(&self) -> bool {
        self.receive_mode == ReceiveMode::Peeking
            && self.phase == Phase::Open
            && self.receive == Receive::Off
            && self.fill.is_none()
    }

    fn idle(&self) -> bool {
        self.receive == Receive::Off && !self.send.in_flight
    }
}

struct Listener {
    /// `None` if it was skipped.
    fd: Option<OwnedFd>,
    armed: bool,
    open: bool,
    /// When to accept again after a failure.
    retry_at: Option<u64>,
}

/// An event that arises without a kernel completion.
enum Ready {
    Adopted { conn: ConnId, tag: u64 },
    HungUp { conn: ConnId, unread: usize },
    Sent { conn: ConnId, bytes: usize },
    Closed { conn: ConnId },
    Released { conn: ConnId, socket: Socket },
}

/// The sockets of one reactor.
pub(super) struct NetDriver {
    conns: Slab<Conn>,
    listeners: Vec<Listener>,
    buffers: RecvBuffers,
    ready: VecDeque<Ready>,
    /// Connections whose next receive is deferred until the caller has had the chance to request a fill.
    deferred_receives: Vec<Key>,
    /// Connections with new data to send in this turn, and those whose large sends wait for budget.
    to_send: Vec<Key>,
    large_sends: VecDeque<Key>,
    send_bytes: usize,
    splicer: Splicer,
    /// See [`super::Reactor::report_eof`].
    reports_eof: bool,
    /// See [`super::Reactor::hand_out_connections`].
    handed_out: Option<VecDeque<(OwnedFd, u16, SocketAddr)>>,
}

type Handler<'h> = dyn FnMut(NetEvent<'_>) + 'h;

fn conn_id(key: Key) -> ConnId {
    ConnId {
        slot: key.slot,
        generation: key.generation,
    }
}

fn key_of(conn: ConnId) -> Key {
    Key {
        slot: conn.slot,
        generation: conn.generation,
    }
}

impl NetDriver {
    pub(super) fn new(buffers: RecvBuffers) -> NetDriver {
        NetDriver {
            conns: Slab::new(),
            listeners: Vec::new(),
            buffers,
            ready: VecDeque::new(),
            deferred_receives: Vec::new(),
            to_send: Vec::new(),
            large_sends: VecDeque::new(),
            send_bytes: SEND_BYTES,
            splicer: Splicer::default(),
            reports_eof: false,
            handed_out: None,
        }
    }

    pub(super) fn allow_long_sends(&mut self, are_allowed: bool) {
        self.send_bytes = if are_allowed { LONG_SEND_BYTES } else { SEND_BYTES };
    }

    pub(super) fn allow_splices(&mut self, bytes: usize) {
        self.splicer.add_room(bytes);
    }

    pub(super) fn report_eof(&mut self) {
        self.reports_eof = true;
    }

    /// Arms the receives that were deferred for the caller. Call before entering the ring.
    pub(super) fn arm_deferred_receives(&mut self, ring: &mut Ring) {
        while let Some(key) = self.deferred_receives.pop() {
            if let Some(conn) = self.conns.get_mut(key).filter(|conn| conn.awaits_caller()) {
                conn.receive_mode = ReceiveMode::Multishot;
            }
            self.reconcile(ring, key);
        }
    }

    /// Starts one send per connection, but only lists the large ones.
    pub(super) fn start_small_sends(&mut self, ring: &mut Ring) {
        for key in self.to_send.drain(..) {
            match self.conns.get_mut(key) {
                Some(conn) if conn.send.next_bytes(self.send_bytes) <= SMALL_SEND => {
                    arm_send(ring, key, conn, self.send_bytes);
                }
                _ => self.large_sends.push_back(key),
            }
        }
    }

    fn next_large_send(&self) -> Option<&Conn> {
        self.conns.get(*self.large_sends.front()?)
    }

    /// What is queued on the connection of the next large send.
    pub(super) fn next_large_bytes(&self) -> usize {
        self.next_large_send()
            .map_or(0, |conn| conn.send.next_bytes(usize::MAX))
    }

    pub(super) fn is_splice_next(&self) -> bool {
        let next = self.next_large_send();
        next.is_some_and(|conn| self.splicer.takes(conn.send.parts(self.send_bytes)))
    }

    /// They take the shard's own time, so they take turns within `budget` bytes.
    pub(super) fn start_large_sends(&mut self, ring: &mut Ring, mut budget: usize) {
        while budget > 0
            && let Some(key) = self.large_sends.pop_front()
        {
            if let Some(conn) = self.conns.get_mut(key) {
                budget = budget.saturating_sub(conn.send.next_bytes(self.send_bytes));
                self.start_large_send(ring, key);
            }
        }
    }

    fn start_large_send(&mut self, ring: &mut Ring, key: Key) {
        let Some(conn) = self.conns.get_mut(key) else {
            return;
        };
        let Some(spliced) = self
            .splicer
            .send(&conn.fd, &mut conn.held, conn.send.parts(self.send_bytes))
        else {
            return arm_send(ring, key, conn, self.send_bytes);
        };
        conn.send.advance(spliced.bytes);
        conn.send.is_listed = false;
        self.ready.push_back(Ready::Sent {
            conn: conn_id(key),
            bytes: spliced.bytes,
        });
        if !spliced.is_complete {
            arm_send(ring, key, conn, self.send_bytes);
        }
        self.reconcile(ring, key);
    }

    /// The number of open connections.
    pub(super) fn connections(&self) -> usize {
        self.conns.len()
    }

    /// Whether no connection or listener can produce an event.
    pub(super) fn is_idle(&self) -> bool {
        self.conns.len() == 0 && self.listeners.iter().all(|l| !l.armed) && self.ready.is_empty()
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn has_large_sends(&self) -> bool {
        !self.large_sends.is_empty()
    }

    /// Delivers the events that arose without a kernel completion.
    pub(super) fn deliver_ready(&mut self, handler: &mut Handler<'_>) {
        while let Some(ready) = self.ready.pop_front() {
            handler(match ready {
                Ready::Adopted { conn, tag } => NetEvent::Adopted { conn, tag },
                Ready::HungUp { conn, unread } => NetEvent::HungUp { conn, unread },
                Ready::Sent { conn, bytes } => NetEvent::Sent { conn, bytes },
                Ready::Closed { conn } => NetEvent::Closed { conn },
                Ready::Released { conn, socket } => NetEvent::Released { conn, socket },
            });
        }
    }

    pub(super) fn listen(
        &mut self,
        ring: &mut Ring,
        addr: SocketAddr,
        prepare: &dyn Fn(&OwnedFd),
    ) -> Result<(u16, SocketAddr), std::io::Error> {
        let index = u16::try_from(self.listeners.len())
            .map_err(|_| std::io::Error::from(std::io::ErrorKind::QuotaExceeded))?;
        let fd = socket::listen(addr, prepare)?;
        let bound = socket::local_addr(&fd)?;
        self.listeners.push(Listener {
            fd: Some(fd),
            armed: false,
            open: true,
            retry_at: None,
        });
        self.arm_accept(ring, index);
        Ok((index, bound))
    }

    pub(super) fn listener_socket(&self, index: u16) -> std::io::Result<OwnedFd> {
        let listener = self.listeners.get(usize::from(index));
        listener
            .and_then(|it| it.fd.as_ref())
            .ok_or(std::io::ErrorKind::NotFound)?
            .try_clone()
    }

    pub(super) fn hand_out_connections(&mut self) {
        self.handed_out.get_or_insert_default();
    }

    #[inline]
    pub(super) fn next_accepted(&mut self) -> Option<(OwnedFd, u16, SocketAddr)> {
        self.handed_out.as_mut()?.pop_front()
    }

    pub(super) fn skip_listener(&mut self) {
        self.listeners.push(Listener {
            fd: None,
            armed: false,
            open: false,
            retry_at: None,
        });
    }

    /// Stops accepting on all listeners. Existing connections stay open.
    pub(super) fn stop_listening(&mut self, ring: &mut Ring) {
        for (index, listener) in self.listeners.iter_mut().enumerate() {
            listener.retry_at = None;
            if std::mem::replace(&mut listener.open, false) {
                // Without this the kernel completes more connections and leaves them waiting.
                listener.fd.iter().for_each(socket::shut_down);
                if listener.armed {
                    ring.cancel(accept_tag(index as u16));
                }
            }
        }
    }

    /// The earliest time at which a paused listener accepts again.
    pub(super) fn next_retry(&self) -> Option<u64> {
        self.listeners
            .iter()
            .filter_map(|listener| listener.retry_at)
            .min()
    }

    /// Resumes the listeners whose pause has ended.
    pub(super) fn retry_accepts(&mut self, ring: &mut Ring, now: u64) {
        for index in 0..self.listeners.len() {
            if self.listeners[index].retry_at.is_some_and(|at| at <= now) {
                self.listeners[index].retry_at = None;
                self.arm_accept(ring, index as u16);
            }
        }
    }

    fn arm_accept(&mut self, ring: &mut Ring, index: u16) {
        let listener = &mut self.listeners[usize::from(index)];
        let Some(fd) = &listener.fd else { return };
        listener.armed = true;
        let entry = Request::Ready(fd.as_raw_fd(), ReadyCall::Accept);
        // SAFETY: the request points to nothing; the kernel holds the socket itself.
        unsafe { ring.push(accept_tag(index), entry) };
    }

    pub(super) fn submit(&mut self, ring: &mut Ring, op: NetOp) {
        match op {
            NetOp::Adopt { socket, tag } => {
                let key = self.insert(socket);
                let conn = conn_id(key);
                self.ready.push_back(Ready::Adopted { conn, tag });
                self.reconcile(ring, key);
            }
            NetOp::Send { conn, bufs } => self.change(ring, conn, |conn| {
                if conn.phase != Phase::Closing {
                    conn.send
                        .bufs
                        .extend(bufs.into_iter().filter(|buf| !buf.is_empty()));
                }
            }),
            NetOp::Pause { conn } => self.change(ring, conn, |conn| conn.paused = true),
            NetOp::Resume { conn } => self.change(ring, conn, |conn| conn.paused = false),
            NetOp::Ration { conn, bytes } => self.ration(ring, key_of(conn), bytes),
            NetOp::Probe { conn } => self.probe(conn),
            NetOp::Fill { conn, buf, len } => {
                assert!(
                    len > 0 && len <= buf.remaining(),
                    "the buffer has room for the fill"
                );
                self.change(ring, conn, |conn| {
                    assert!(conn.fill.is_none(), "one fill at a time");
                    conn.fill = Some(Fill { buf, left: len });
                });
            }
            NetOp::Close { conn, abort } => self.change(ring, conn, |conn| {
                if abort {
                    conn.begin_close();
                } else if conn.phase == Phase::Open {
                    conn.set_phase(Phase::Flushing);
                }
            }),
            NetOp::Release { conn } => self.change(ring, conn, |conn| {
                if conn.phase == Phase::Open {
                    conn.set_phase(Phase::Releasing);
                }
            }),
        }
    }

    fn ration(&mut self, ring: &mut Ring, key: Key, bytes: Option<u32>) {
        let Some(conn) = self.conns.get_mut(key) else {
            return;
        };
        conn.ration = bytes;
        if bytes.is_some() && conn.receive == Receive::Armed {
            conn.receive = Receive::Stopping;
            ring.cancel(Tag::new(Kind::Receive, key));
        }
    }

    fn probe(&mut self, id: ConnId) {
        // A receive in flight may have taken bytes that are neither delivered nor in the socket.
        if let Some(conn) = self.conns.get_mut(key_of(id))
            && (conn.phase, conn.receive) == (Phase::Open, Receive::Off)
            && let Some(unread) = socket::unread_after_hang_up(&conn.fd)
        {
            self.ready.push_back(Ready::HungUp { conn: id, unread });
        }
    }

    fn change(&mut self, ring: &mut Ring, conn: ConnId, change: impl FnOnce(&mut Conn)) {
        let key = key_of(conn);
        if let Some(conn) = self.conns.get_mut(key) {
            change(conn);
            self.reconcile(ring, key);
        }
    }

    fn insert(&mut self, fd: OwnedFd) -> Key {
        // Refused only by sockets that are not TCP, which need neither option.
        if let Err(error) = socket::set_tcp_options(&fd) {
            tracing::debug!(%error, "TCP_NODELAY or SO_KEEPALIVE");
        }
        self.conns.insert(Conn {
            fd,
            phase: Phase::Open,
            receive: Receive::Off,
            fill: None,
            receive_mode: ReceiveMode::Multishot,
            paused: false,
            ration: None,
            eof: false,
            send: SendQueue::new(),
            held: Held::default(),
        })
    }

    /// Arms or cancels receives and schedules a send to match the connection's state. Removes the connection once it
    /// has finished closing or releasing.
    fn reconcile(&mut self, ring: &mut Ring, key: Key) {
        let Some(conn) = self.conns.get_mut(key) else {
            return;
        };
        if conn.phase == Phase::Flushing && conn.all_sent() {
            conn.begin_close();
        }
        let open = conn.phase == Phase::Open && !conn.eof;
        let wanted = open && !conn.paused;
        let stale = match conn.receive {
            Receive::Armed => !wanted || conn.fill.is_some(),
            Receive::Filling => !open,
            Receive::Off | Receive::Stopping => false,
        };
        if stale {
            conn.receive = Receive::Stopping;
            ring.cancel(Tag::new(Kind::Receive, key));
        } else if conn.receive == Receive::Off && open && conn.fill.is_some() {
            arm_fill(ring, key, conn);
        } else if conn.receive == Receive::Off && wanted && !conn.awaits_caller() {
            arm_receive(ring, key, conn);
        }
        if !conn.send.in_flight
            && !conn.send.bufs.is_empty()
            && !std::mem::replace(&mut conn.send.is_listed, true)
        {
            self.to_send.push(key);
        }
        let leaving = match conn.phase {
            Phase::Closing => conn.idle(),
            Phase::Releasing => conn.idle() && conn.all_sent(),
            Phase::Open | Phase::Flushing => false,
        };
        if leaving && let Some(gone) = self.conns.remove(key) {
            self.splicer.on_closed(&gone.held);
            let conn = conn_id(key);
            self.ready.push_back(match gone.phase {
                Phase::Releasing => Ready::Released {
                    conn,
                    socket: gone.fd,
                },
                _ => Ready::Closed { conn },
            });
        }
    }

    /// Handles the completion of an accept.
    pub(super) fn accepted(&mut self, ring: &mut Ring, cqe: Cqe, handler: &mut Handler<'_>) {
        // SAFETY: a result that is not negative is a connection that the kernel just opened for us.
        let socket = (cqe.result >= 0).then(|| unsafe { OwnedFd::from_raw_fd(cqe.result as RawFd) });
        let index = cqe.tag.key.slot;
        let Some(listener) = self.listeners.get_mut(index as usize) else {
            ring.stats.stale += 1;
            return;
        };
        listener.armed = cqe.more;
        if socket.is_none() && cqe.result != -libc::ECANCELED {
            ring.stats.accept_errors += 1;
        }
        if !listener.armed && listener.open {
            match -cqe.result {
                // Another thread has shut the listener down.
                libc::EINVAL
                    if listener
                        .fd
                        .as_ref()
                        .is_some_and(|fd| socket::start_listening(fd).is_ok()) =>
                {
                    self.arm_accept(ring, index as u16);
                }
                errno @ (libc::EMFILE | libc::ENFILE | libc::ENOBUFS | libc::ENOMEM | libc::EINVAL) => {
                    tracing::warn!(errno, "accept failed; pausing briefly");
                    listener.retry_at = Some(clock::now().mono.saturating_add(ACCEPT_PAUSE));
                }
                _ => self.arm_accept(ring, index as u16),
            }
        }
        if let Some(fd) = socket {
            // After a reset there is no peer address, but what the peer sent can still be read.
            let peer = socket::peer_addr(&fd).unwrap_or(SocketAddr::from(([0; 4], 0)));
            if let Some(handed_out) = &mut self.handed_out {
                return handed_out.push_back((fd, index as u16, peer));
            }
            let key = self.insert(fd);
            let (conn, listener) = (conn_id(key), index as u16);
            handler(NetEvent::Accepted { conn, listener, peer });
            self.reconcile(ring, key);
        }
    }

    /// Handles a completion of a receive.
    pub(super) fn received(&mut self, ring: &mut Ring, cqe: Cqe, handler: &mut Handler<'_>) {
        let key = cqe.tag.key;
        let Some(conn) = self.conns.get_mut(key) else {
            ring.stats.stale += 1;
            self.give_back(cqe);
            return;
        };
        let filling = cqe.buffer.is_none() && conn.fill.is_some();
        if !cqe.more {
            conn.receive = Receive::Off;
        }
        let phase = conn.phase;
        if cqe.result > 0 {
            self.splicer.on_received(&conn.fd, &mut conn.held);
        }
        match cqe.result {
            count if count > 0 && filling => take_fill(key, conn, count as usize, handler),
            count if count > 0 => {
                let data = cqe.buffer.and_then(|id| self.buffers.filled(id, count as usize));
                if let Some(data) = data
                    && matches!(phase, Phase::Open | Phase::Releasing)
                {
                    take_data(key, conn, data, handler);
                }
            }
            errno if errno == -libc::ENOBUFS => ring.stats.out_of_buffers += 1,
            errno if [-libc::ECANCELED, -libc::EINTR, -libc::EAGAIN].contains(&errno) => {}
            0 if phase == Phase::Flushing => {}
            // The adopting shard will see the EOF again.
            _ if self.reports_eof && phase == Phase::Releasing => conn.eof = true,
            _ if self.reports_eof && phase == Phase::Open => {
                conn.eof = true;
                handler(NetEvent::Received {
                    conn: conn_id(key),
                    data: &[],
                });
            }
            0 if phase == Phase::Open => conn.set_phase(Phase::Flushing),
            _ => conn.begin_close(),
        }
        self.give_back(cqe);
        if self.conns.get(key).is_some_and(Conn::awaits_caller) {
            self.deferred_receives.push(key);
        } else {
            self.reconcile(ring, key);
        }
    }

    fn give_back(&mut self, cqe: Cqe) {
        if let Some(id) = cqe.buffer {
            self.buffers.give_back(id);
        }
    }

    /// Handles the completion of a send.
    pub(super) fn sent(&mut self, ring: &mut Ring, cqe: Cqe, handler: &mut Handler<'_>) {
        let key = cqe.tag.key;
        let Some(conn) = self.conns.get_mut(key) else {
            ring.stats.stale += 1;
            return;
        };
        conn.send.in_flight = false;
        match cqe.result {
            count if count >= 0 => {
                conn.send.advance(count as usize);
                handler(NetEvent::Sent {
                    conn: conn_id(key),
                    bytes: count as usize,
                });
            }
            errno if errno == -libc::EINTR || errno == -libc::EAGAIN => ring.stats.resubmitted += 1,
            // The peer reads no more, but requests that it sent may still be in the socket.
            _ if self.reports_eof && conn.phase == Phase::Open => {
                socket::shut_down(&conn.fd);
                handler(NetEvent::Sent {
                    conn: conn_id(key),
                    bytes: conn.send.discard(),
                });
            }
            _ => conn.begin_close(),
        }
        if conn.phase == Phase::Closing {
            conn.send.bufs.clear();
        }
        self.reconcile(ring, key);
    }

    /// Leaks everything that the kernel may still access.
    pub(super) fn leak(&mut self) {
        std::mem::forget(std::mem::replace(&mut self.conns, Slab::new()));
        self.buffers.leak();
    }
}

fn accept_tag(index: u16) -> Tag {
    Tag::new(
        Kind::Accept,
        Key {
            slot: u32::from(index),
            generation: 0,
        },
    )
}

/// Arms the multishot receive, or a short one after a fill or under a ration.
fn arm_receive(ring: &mut Ring, key: Key, conn: &mut Conn) {
    conn.receive = Receive::Armed;
    let is_short = conn.receive_mode == ReceiveMode::Short;
    if is_short {
        conn.receive_mode = ReceiveMode::Peeking;
    }
    let entry = Request::Ready(
        conn.fd.as_raw_fd(),
        ReadyCall::Receive(is_short.then_some(PEEK_BYTES).or(conn.ration)),
    );
    // SAFETY: the request points to nothing; the buffers it picks live until the ring is drained.
    unsafe { ring.push(Tag::new(Kind::Receive, key), entry) };
}

fn arm_fill(ring: &mut Ring, key: Key, conn: &mut Conn) {
    let Some(fill) = &mut conn.fill else { return };
    conn.receive = Receive::Filling;
    let fd = conn.fd.as_raw_fd();
    let len = u32::try_from(fill.left).unwrap_or(1 << 30);
    let target = fill.buf.spare().as_mut_ptr();
    let entry = Request::Ready(fd, ReadyCall::Fill(target, len));
    // SAFETY: the buffer has room for `left` bytes and is neither written nor dropped while `Filling` or, after
    // that, `Stopping`: only the completion touches it, and the slot is freed after the completion.
    unsafe { ring.push(Tag::new(Kind::Receive, key), entry) };
}

/// Accounts for `count` bytes that the kernel wrote into the fill buffer.
fn take_fill(key: Key, conn: &mut Conn, count: usize, handler: &mut Handler<'_>) {
    if let Some(fill) = &mut conn.fill {
        fill.buf.advance(count);
        fill.left -= count;
    }
    end_fill(key, conn, handler);
}

/// Handles bytes in a provided buffer. A pending fill takes its share, and the rest is delivered.
fn take_data(key: Key, conn: &mut Conn, data: &[u8], handler: &mut Handler<'_>) {
    let rest = match &mut conn.fill {
        Some(fill) => fill.take(data),
        None => data,
    };
    end_fill(key, conn, handler);
    if !rest.is_empty() {
        handler(NetEvent::Received {
            conn: conn_id(key),
            data: rest,
        });
    }
}

fn end_fill(key: Key, conn: &mut Conn, handler: &mut Handler<'_>) {
    if let Some(fill) = conn.fill.take_if(|fill| fill.left == 0) {
        conn.receive_mode = ReceiveMode::Short;
        handler(NetEvent::Filled {
            conn: conn_id(key),
            buf: fill.buf,
        });
    }
}

fn arm_send(ring: &mut Ring, key: Key, conn: &mut Conn, max_bytes: usize) {
    conn.send.is_listed = false;
    if !conn.send.fill(max_bytes) {
        return;
    }
    conn.send.in_flight = true;
    let fd = conn.fd.as_raw_fd();
    let entry = match conn.send.iovecs.as_slice() {
        [one] => Request::Ready(fd, ReadyCall::Send(*one)),
        _ => Request::Ready(fd, ReadyCall::SendMessage(&raw const conn.send.message)),
    };
    // SAFETY: slices, vector and message header are on the heap, owned by the connection, and neither changed nor
    // dropped while `in_flight`: new slices are only added behind (`VecDeque` moves the handles, not the bytes), and
    // the slot is freed after the completion.
    unsafe { ring.push(Tag::new(Kind::Send, key), entry) };
}
