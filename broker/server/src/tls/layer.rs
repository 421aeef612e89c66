//! The TLS layer between a shard's reactor and its core: decrypts received data and encrypts sends.

#[cfg(test)]
mod tests;

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use ringfence_client::tls;
use ringfence_core::frontend::NATIVE_LISTENER;
use ringfence_core::listener::address::Share;
use ringfence_core::mailbox::{LoginCall, SecurityEvent};
use ringfence_core::settings::security::Policy;
use ringfence_core::stats::ShardStats;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::mailbox::Waker;
use ringfence_engine::io::{ConnId, NetEvent, NetOp, Socket};
use ringfence_protocol::connection::security::{Identity, Settings};

use super::peers::CertifiedPeer;
use super::session::Session;
use super::{Gateway, REVOKED, chain_of};

/// Maximum bytes encrypted per loop turn.
const TURN_BYTES: usize = 512 << 10;
/// With more buffered than this, reading pauses until the worker returns the session.
const HANDSHAKE_BUFFER: usize = 16 << 10;

/// An event for the core.
pub(crate) enum Input<'a> {
    Net(NetEvent<'a>),
    Security(SecurityEvent),
}

type Deliver<'d> = dyn FnMut(Input<'_>) + 'd;

#[derive(Debug)]
enum State {
    /// The first bytes will show whether the peer uses TLS.
    New,
    Plaintext,
    /// Without a session while the worker has it.
    Handshake(Option<Box<Session>>),
    Encrypted(Box<Session>),
    Closing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    Listener(u16),
    /// A follower's connection to a leader.
    Dialed,
    /// Another thread of this process. The first shard sees it as accepted, a later one as handed over.
    Local {
        is_accepted: bool,
    },
}

#[derive(Debug)]
struct Link {
    peer: SocketAddr,
    origin: Origin,
    state: State,
    /// Data and events from before the handshake completed.
    early: Early,
    /// A close or release that waits until everything is encrypted.
    last_op: Option<NetOp>,
    is_scheduled: bool,
    _permit: Option<Share>,
    _certified: Option<Arc<CertifiedPeer>>,
}

/// A socket that the reactor is about to adopt.
#[derive(Debug)]
enum Adoption {
    /// `None` if its state is lost.
    Known(Option<Box<Link>>),
    Accepted {
        listener: u16,
        peer: SocketAddr,
    },
}

#[derive(Debug, Default)]
struct Early {
    received: Vec<u8>,
    sent: usize,
    is_paused: bool,
    is_eof: bool,
}

impl Link {
    fn new(peer: SocketAddr, origin: Origin, state: State) -> Link {
        Link {
            peer,
            origin,
            state,
            early: Early::default(),
            last_op: None,
            is_scheduled: false,
            _permit: None,
            _certified: None,
        }
    }

    fn identify(&mut self, conn: ConnId, gateway: &Gateway, deliver: &mut Deliver<'_>) {
        let (listener, identity) = match (self.origin, &mut self.state) {
            (Origin::Local { .. }, _) => (
                NATIVE_LISTENER,
                Identity {
                    broker: Some(gateway.node),
                    ..Identity::default()
                },
            ),
            (Origin::Listener(listener), State::Encrypted(session)) => {
                (
                    listener,
                    match gateway.identify(gateway.listener_name(listener), session.tls()) {
                        Ok(identity) => identity,
                        // Without an identity the core accepts no request.
                        Err(error) => return gateway.report(self.peer, &error),
                    },
                )
            }
            (Origin::Listener(listener), State::Plaintext) => (listener, Identity::default()),
            _ => return,
        };
        deliver(Input::Security(SecurityEvent::Identified {
            conn,
            listener,
            peer: self.peer,
            identity,
        }));
    }
}

/// The TLS session and admission of a socket that moves to a shard. It travels in the same message as the socket, so
/// that both are dropped together.
#[derive(Debug)]
pub(crate) struct TlsState {
    fd: RawFd,
    link: Box<Link>,
}

impl TlsState {
    pub(super) fn dialed(socket: &Socket, peer: SocketAddr, tls: Option<rustls::Connection>) -> TlsState {
        let state = tls.map_or(State::Plaintext, |tls| State::Encrypted(Session::new(tls)));
        TlsState {
            fd: socket.as_raw_fd(),
            link: Box::new(Link::new(peer, Origin::Dialed, state)),
        }
    }
}

/// A result from a worker thread.
enum Finished {
    Handshake(ConnId, Box<Session>, io::Result<Vec<u8>>),
    Revoked(ConnId),
    Other(SecurityEvent),
}

pub(crate) struct TlsLayer {
    gateway: Arc<Gateway>,
    policies: Vec<Policy>,
    links: HashMap<ConnId, Link>,
    /// The links of sockets that pass through the core in this turn, from the reactor to a message or the reverse.
    passing: HashMap<RawFd, Link>,
    /// The reactor completes adoptions in order.
    adopting: VecDeque<Adoption>,
    writable: VecDeque<ConnId>,
    ops: Vec<NetOp>,
    finished: (Sender<Finished>, Receiver<Finished>),
    waker: Waker,
    stats: Arc<ShardStats>,
}

impl TlsLayer {
    pub(crate) fn new(
        gateway: Arc<Gateway>,
        settings: &Settings,
        waker: Waker,
        stats: Arc<ShardStats>,
    ) -> TlsLayer {
        TlsLayer {
            gateway,
            policies: Policy::of_shards(settings),
            links: HashMap::new(),
            passing: HashMap::new(),
            adopting: VecDeque::new(),
            writable: VecDeque::new(),
            ops: Vec::new(),
            finished: channel(),
            waker,
            stats,
        }
    }

    pub(crate) fn adopt_local(&mut self, socket: Socket) {
        let link = Link::new(
            ([127, 0, 0, 1], 0).into(),
            Origin::Local { is_accepted: false },
            State::Plaintext,
        );
        self.adopting.push_back(Adoption::Known(Some(Box::new(link))));
        self.ops.push(NetOp::Adopt { socket, tag: 0 });
    }

    /// Serves a connection that a listener of any shard has accepted.
    pub(crate) fn adopt_accepted(&mut self, socket: Socket, listener: u16, peer: SocketAddr) {
        self.adopting.push_back(Adoption::Accepted { listener, peer });
        self.ops.push(NetOp::Adopt { socket, tag: 0 });
    }

    /// Takes the state of a socket that the core is sending to another shard.
    pub(crate) fn detach(&mut self, socket: &Socket) -> Option<TlsState> {
        let (fd, link) = self.passing.remove_entry(&socket.as_raw_fd())?;
        Some(TlsState {
            fd,
            link: Box::new(link),
        })
    }

    /// Takes over the state of an arriving socket, which the core must adopt in this turn.
    pub(crate) fn attach(&mut self, state: TlsState) {
        self.passing.insert(state.fd, *state.link);
    }

    /// Drops the state of the sockets that the core has dropped. Call it after the core's output is handled.
    pub(crate) fn turn_end(&mut self) {
        self.passing.clear();
    }

    pub(crate) fn on_event(&mut self, event: NetEvent<'_>, deliver: &mut Deliver<'_>) {
        match event {
            NetEvent::Accepted { conn, listener, peer } if !self.accept(conn, listener, peer) => return,
            NetEvent::Received { conn, data } => return self.received(conn, data, deliver),
            NetEvent::Sent { conn, bytes } => return self.sent(conn, bytes, deliver),
            NetEvent::Adopted { conn, tag } => return self.adopted(conn, tag, deliver),
            NetEvent::HungUp { conn, unread } => return self.hung_up(conn, unread, deliver),
            NetEvent::Closed { conn } => drop(self.links.remove(&conn)),
            NetEvent::Released { conn, ref socket } => {
                if let Some(mut link) = self.links.remove(&conn) {
                    link.is_scheduled = false;
                    self.passing.insert(socket.as_raw_fd(), link);
                }
            }
            NetEvent::Accepted { .. } | NetEvent::Filled { .. } => {}
        }
        deliver(Input::Net(event));
    }

    fn hung_up(&self, conn: ConnId, unread: usize, deliver: &mut Deliver<'_>) {
        /// A session keeps the beginning of a record until its end arrives.
        const MAX_RECORD_BYTES: usize = 18 << 10;
        let unread = match self.links.get(&conn).map(|link| &link.state) {
            Some(State::Plaintext) => unread,
            Some(State::Encrypted(_)) => unread + MAX_RECORD_BYTES,
            _ => return,
        };
        deliver(Input::Net(NetEvent::HungUp { conn, unread }));
    }

    fn accept(&mut self, conn: ConnId, listener: u16, peer: SocketAddr) -> bool {
        let Some(permit) = self.gateway.admit(peer.ip()) else {
            self.stats.connections_refused.add(1);
            self.gateway.report(
                peer,
                &io::Error::other("its address has reached max.connections.per.ip"),
            );
            self.ops.push(NetOp::Close { conn, abort: true });
            return false;
        };
        self.links.insert(
            conn,
            Link {
                _permit: Some(permit),
                ..Link::new(peer, Origin::Listener(listener), State::New)
            },
        );
        true
    }

    fn adopted(&mut self, conn: ConnId, tag: u64, deliver: &mut Deliver<'_>) {
        let mut event = NetEvent::Adopted { conn, tag };
        let link = match self.adopting.pop_front() {
            Some(Adoption::Accepted { listener, peer }) => {
                return self.on_event(NetEvent::Accepted { conn, listener, peer }, deliver);
            }
            Some(Adoption::Known(link)) => link.map(|it| *it),
            None => None,
        };
        match link.filter(|link| !matches!(link.state, State::Closing)) {
            Some(mut link) => {
                link.identify(conn, &self.gateway, deliver);
                if let Origin::Local { is_accepted } = &mut link.origin
                    && !std::mem::replace(is_accepted, true)
                {
                    event = NetEvent::Accepted {
                        conn,
                        listener: NATIVE_LISTENER,
                        peer: link.peer,
                    };
                }
                self.links.insert(conn, link);
                self.watch_certificate(conn);
            }
            None => self.ops.push(NetOp::Close { conn, abort: true }),
        }
        deliver(Input::Net(event));
    }

    /// Each shard that takes a connection does this, so that the one that has it now closes it.
    fn watch_certificate(&mut self, conn: ConnId) {
        let finish = self.finisher();
        if let Some(link) = self.links.get_mut(&conn)
            && let (Origin::Listener(listener), State::Encrypted(session)) = (link.origin, &mut link.state)
        {
            let name = self.gateway.listener_name(listener);
            let close = move || finish(Finished::Revoked(conn));
            link._certified = self
                .gateway
                .certificates
                .watch(name, chain_of(session.tls()), close);
        }
    }

    fn received(&mut self, conn: ConnId, data: &[u8], deliver: &mut Deliver<'_>) {
        let Some(link) = self.links.get_mut(&conn) else {
            return;
        };
        let result = match &mut link.state {
            State::Handshake(None) if data.is_empty() => return link.early.is_eof = true,
            _ if data.is_empty() => return deliver(Input::Net(NetEvent::Received { conn, data })),
            State::Plaintext => return deliver(Input::Net(NetEvent::Received { conn, data })),
            State::Closing => return,
            State::Encrypted(session) => session.decrypt(conn, data, &mut |event| deliver(Input::Net(event))),
            State::New | State::Handshake(_) => {
                link.early.received.extend_from_slice(data);
                self.detect(conn, deliver)
                    .and_then(|()| self.continue_handshake(conn))
            }
        };
        self.close_on_error(conn, result);
    }

    /// Detects whether a new connection uses TLS or plaintext.
    fn detect(&mut self, conn: ConnId, deliver: &mut Deliver<'_>) -> io::Result<()> {
        let Some(link) = self.links.get_mut(&conn) else {
            return Ok(());
        };
        let (State::New, Origin::Listener(listener), true) = (
            &link.state,
            link.origin,
            link.early.received.len() >= tls::HANDSHAKE_START.len(),
        ) else {
            return Ok(());
        };
        let policy = &self.policies[usize::from(listener)];
        let (refusal, cause) = match (
            tls::is_handshake(&link.early.received),
            self.gateway.certificates.server(&policy.name),
        ) {
            (true, Some(config)) => {
                link.state = State::Handshake(Some(Session::new(
                    rustls::ServerConnection::new(config)
                        .map_err(io::Error::other)?
                        .into(),
                )));
                return Ok(());
            }
            (false, _) if policy.takes_plaintext() => {
                link.state = State::Plaintext;
                link.identify(conn, &self.gateway, deliver);
                deliver(Input::Net(NetEvent::Received {
                    conn,
                    data: &std::mem::take(&mut link.early.received),
                }));
                return Ok(());
            }
            (false, _) => (&tls::NOT_TLS_ALERT[..], tls::PLAINTEXT_ON_TLS),
            // TLS libraries report this text as a plaintext response; a bare close would give the client no hint.
            (true, None) => (tls::TLS_ON_PLAINTEXT.as_bytes(), tls::TLS_ON_PLAINTEXT),
        };
        self.stats.malformed.add(1);
        self.ops.push(NetOp::Send {
            conn,
            bufs: vec![BufSlice::copy_of(refusal)],
        });
        Err(io::Error::other(cause))
    }

    fn job(&self, work: impl FnOnce() -> Finished + Send + 'static) -> Box<dyn FnOnce() + Send> {
        let finish = self.finisher();
        Box::new(move || finish(work()))
    }

    /// Takes a result from any thread to this shard.
    fn finisher(&self) -> impl Fn(Finished) + Send + Sync + use<> {
        let (sender, waker) = (self.finished.0.clone(), self.waker.clone());
        move |finished| {
            if sender.send(finished).is_ok() {
                waker.wake();
            }
        }
    }

    fn continue_handshake(&mut self, conn: ConnId) -> io::Result<()> {
        let Some(Link {
            state: State::Handshake(session),
            early,
            peer,
            ..
        }) = self.links.get_mut(&conn)
        else {
            return Ok(());
        };
        let Some(mut session) = session.take() else {
            if early.received.len() > HANDSHAKE_BUFFER && !std::mem::replace(&mut early.is_paused, true) {
                self.ops.push(NetOp::Pause { conn });
            }
            return Ok(());
        };
        let (address, data) = (peer.ip(), std::mem::take(&mut early.received));
        self.gateway.handshakes.submit(
            address,
            self.job(move || {
                let rest = session.handshake(&data);
                Finished::Handshake(conn, session, rest)
            }),
        )
    }

    pub(crate) fn check_login(&mut self, call: LoginCall) {
        let LoginCall {
            conn, seq, header, ..
        } = call;
        let finish = self.finisher();
        let done = move |user| {
            finish(Finished::Other(SecurityEvent::Checked {
                conn,
                seq,
                header,
                user,
            }));
        };
        let result = self.gateway.check(
            self.gateway.listener_name(call.listener),
            call.address,
            call.check,
            done,
        );
        self.close_on_error(conn, result);
    }

    /// Processes the workers' results.
    pub(crate) fn poll(&mut self, deliver: &mut Deliver<'_>) {
        while let Ok(finished) = self.finished.1.try_recv() {
            match finished {
                Finished::Other(event) => deliver(Input::Security(event)),
                Finished::Revoked(conn) => self.close_on_error(conn, Err(io::Error::other(REVOKED))),
                Finished::Handshake(conn, session, rest) => {
                    let result = self.resume_handshake(conn, session, rest, deliver);
                    self.close_on_error(conn, result);
                }
            }
        }
    }

    fn resume_handshake(
        &mut self,
        conn: ConnId,
        mut session: Box<Session>,
        rest: io::Result<Vec<u8>>,
        deliver: &mut Deliver<'_>,
    ) -> io::Result<()> {
        let Some(link) = self
            .links
            .get_mut(&conn)
            .filter(|link| matches!(link.state, State::Handshake(_)))
        else {
            return Ok(());
        };
        let early = std::mem::take(&mut link.early);
        session.sent(early.sent);
        self.ops.extend(session.take_output(0).map(|buf| NetOp::Send {
            conn,
            bufs: vec![buf],
        }));
        self.ops.extend(early.is_paused.then_some(NetOp::Resume { conn }));
        let rest = [rest?, early.received].concat();
        link.state = if session.tls().is_handshaking() {
            State::Handshake(Some(session))
        } else {
            State::Encrypted(session)
        };
        link.identify(conn, &self.gateway, deliver);
        if let State::Encrypted(session) = &mut link.state {
            self.stats.tls_handshakes.add(1);
            session.decrypt(conn, &rest, &mut |event| deliver(Input::Net(event)))?;
            self.watch_certificate(conn);
        } else if !rest.is_empty() {
            self.received(conn, &rest, deliver);
        }
        if early.is_eof {
            self.received(conn, &[], deliver);
        }
        Ok(())
    }

    fn close_on_error(&mut self, conn: ConnId, result: io::Result<()>) {
        if let Err(error) = result
            && let Some(link) = self.links.get_mut(&conn)
        {
            self.stats.tls_failures.add(1);
            self.gateway.report(link.peer, &error);
            let abort = matches!(
                std::mem::replace(&mut link.state, State::Closing),
                State::Encrypted(_)
            );
            self.ops.push(NetOp::Close { conn, abort });
        }
    }

    fn sent(&mut self, conn: ConnId, mut bytes: usize, deliver: &mut Deliver<'_>) {
        let Some(link) = self.links.get_mut(&conn) else {
            return;
        };
        match &mut link.state {
            State::Plaintext => {}
            State::Encrypted(session) => {
                bytes = session.sent(bytes);
                self.schedule_write(conn);
            }
            _ => return link.early.sent += bytes,
        }
        deliver(Input::Net(NetEvent::Sent { conn, bytes }));
    }

    /// Queues a connection for [`Self::flush`] if it has work.
    fn schedule_write(&mut self, conn: ConnId) {
        if let Some(Link {
            state: State::Encrypted(session),
            last_op,
            is_scheduled,
            ..
        }) = self.links.get_mut(&conn)
            && (session.can_encrypt() || (session.is_drained() && last_op.is_some()))
            && !std::mem::replace(is_scheduled, true)
        {
            self.writable.push_back(conn);
        }
    }

    pub(crate) fn submit(&mut self, op: NetOp) {
        let conn = match &op {
            NetOp::Send { conn, .. }
            | NetOp::Fill { conn, .. }
            | NetOp::Close { conn, abort: false }
            | NetOp::Release { conn } => *conn,
            NetOp::Adopt { socket, .. } => {
                let link = self.passing.remove(&socket.as_raw_fd());
                self.adopting.push_back(Adoption::Known(link.map(Box::new)));
                return self.ops.push(op);
            }
            _ => return self.ops.push(op),
        };
        let Some(link) = self.links.get_mut(&conn) else {
            return;
        };
        match (&mut link.state, op) {
            (State::Encrypted(session), NetOp::Send { bufs, .. }) => session.queue(bufs),
            (State::Encrypted(session), NetOp::Fill { buf, len, .. }) => session.lend(buf, len),
            (State::Encrypted(_), op) => link.last_op = Some(op),
            (State::Plaintext, op) | (_, op @ NetOp::Close { .. }) => return self.ops.push(op),
            // Nothing leaves unencrypted.
            _ => {}
        }
        self.schedule_write(conn);
    }

    /// Encrypts up to [`TURN_BYTES`]; returns the operations for the reactor.
    pub(crate) fn flush(&mut self) -> std::vec::Drain<'_, NetOp> {
        let mut bytes = 0;
        while bytes < TURN_BYTES
            && let Some(conn) = self.writable.pop_front()
        {
            let result = self.write(conn).map(|count| bytes += count);
            self.close_on_error(conn, result);
            self.schedule_write(conn);
        }
        self.ops.drain(..)
    }

    fn write(&mut self, conn: ConnId) -> io::Result<usize> {
        let Some(Link {
            state: State::Encrypted(session),
            last_op,
            is_scheduled,
            ..
        }) = self.links.get_mut(&conn)
        else {
            return Ok(0);
        };
        *is_scheduled = false;
        let mut bufs: Vec<_> = session.encrypt()?.into_iter().collect();
        let last_op = last_op.take_if(|_| session.is_drained());
        if matches!(last_op, Some(NetOp::Close { .. })) {
            session.tls().send_close_notify();
            bufs.extend(session.take_output(0));
        }
        let bytes = bufs.iter().map(|buf| buf.len()).sum();
        self.ops.push(NetOp::Send { conn, bufs });
        self.ops.extend(last_op);
        Ok(bytes)
    }

    /// Whether the next turn has work without any event.
    pub(crate) fn is_busy(&self) -> bool {
        !self.writable.is_empty()
    }
}
