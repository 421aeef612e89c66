//! The choice of an I/O [`Driver`].

// The reactor: one io_uring per shard for files, sockets, timers and mailbox.
//
// A shard's loop submits the operations in the core's outbox and then calls [`Reactor::turn`], which enters the kernel
// once, waits for a completion or a deadline, and delivers what is ready. The reactor makes no policy decisions.
//
// Invariants:
// - The reactor owns all memory that the kernel may access, until the final completion.
// - A completion for an unknown request is counted and ignored.
// - Lost completions stop the reactor with an error, which ends the process.
// - A reactor is used and dropped only on the thread that created it.

#![allow(unsafe_code)]

mod block_queue;
mod clock;
mod directory;
mod disk;
mod helper;
mod inject;
mod kernel;
mod naps;
mod net;
mod portable;
mod recv_buffers;
mod request;
mod ring;
mod short_turns;
mod slab;
mod socket;
mod splice;
mod syncs;

use std::collections::VecDeque;
use std::fs::File;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;

#[doc(hidden)]
pub use block_queue::BlockQueue;
pub(crate) use clock::{futex_time, mono, wall_ms};
#[doc(hidden)]
pub use clock::{now, thread_cpu_ns};
pub(super) use helper::eventfd;
#[doc(hidden)]
pub use inject::{CLASS_ROWS, FiredCounts, Injector};
#[doc(hidden)]
pub use ring::{RingFeatures, RingStats};
#[doc(hidden)]
pub use syncs::SharedSyncs;

use self::request::{ReadyCall, Request};
use super::mailbox::{self, Endpoint};
use super::{Completion, Disk, DiskError, DiskGone, DiskOp, Done, NetEvent, NetOp, OpId, probe};
use crate::names;
use crate::types::Now;
use disk::DiskDriver;
use naps::Naps;
use net::NetDriver;
use recv_buffers::RecvBuffers;
use ring::{Cqe, Kind, Ring, Tag};
use short_turns::ShortTurns;
use slab::{Key, Slab};

/// How many times a dropped reactor waits up to 50 ms for the kernel to finish its operations.
const DRAIN_ROUNDS: u32 = 100;

/// How a reactor makes its system calls.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Driver {
    #[default]
    IoUring,
    /// `ppoll` and threads, for hosts that forbid io_uring. It is as durable, but slower.
    Portable,
}

/// Settings of a reactor.
#[derive(Debug, Clone)]
#[doc(hidden)]
pub struct RingConfig {
    /// The data directory; must exist. Paths of disk operations are relative to it.
    pub data_dir: PathBuf,
    /// Submission queue entries; a power of two. Further requests wait in user space.
    pub sq_entries: u32,
    /// Completion queue entries; a power of two. Further completions wait in the kernel.
    pub cq_entries: u32,
    /// The maximum disk operations in the kernel at once. Synced writes and journal syncs may exceed it.
    pub disk_depth: usize,
    /// Receive buffers of the reactor; a power of two up to 32768.
    pub recv_buffers: u16,
    /// Size of a receive buffer, in bytes.
    pub recv_buffer_bytes: u32,
    /// A turn stops delivering after this many bytes from sockets and files, so that the resulting operations are
    /// submitted before more input is processed.
    pub turn_bytes: usize,
    /// Disables optional kernel features and direct I/O, to test the fallbacks.
    pub plain: bool,
    /// Shared by all reactors of a data directory, which must be created from clones of one configuration.
    pub syncs: Arc<SharedSyncs>,
}

impl RingConfig {
    /// Defaults for the shards on `data_dir`.
    #[must_use]
    pub fn new(data_dir: impl Into<PathBuf>) -> RingConfig {
        RingConfig {
            data_dir: data_dir.into(),
            sq_entries: 256,
            cq_entries: 4096,
            disk_depth: 256,
            recv_buffers: 128,
            recv_buffer_bytes: 64 << 10,
            turn_bytes: 512 << 10,
            plain: cfg!(test) && std::env::var_os("RINGFENCE_PLAIN_RING").is_some(),
            syncs: Arc::default(),
        }
    }
}

/// Why a reactor could not start or cannot continue. An error of a running reactor ends the process.
#[derive(Debug, Error)]
pub enum RingError {
    /// The kernel refused a ring.
    #[error("io_uring set-up failed (errno {errno}): {}", setup_hint(*errno))]
    Setup {
        /// The errno.
        errno: i32,
    },
    /// The kernel is too old.
    #[error("this kernel's io_uring lacks {what}; Linux 6.1 or newer is needed")]
    Unsupported {
        /// What is missing.
        what: &'static str,
    },
    /// The data directory cannot be used.
    #[error("data directory {path}: {source}")]
    DataDir {
        /// The directory.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// An auxiliary descriptor or buffer could not be made.
    #[error("{what} failed (errno {errno})")]
    Resource {
        /// The operation that failed.
        what: &'static str,
        /// The errno.
        errno: i32,
    },
    /// Entering the ring failed.
    #[error("the ring is dead: io_uring_enter failed (errno {errno})")]
    Enter {
        /// The errno.
        errno: i32,
    },
    /// The kernel dropped completions for lack of memory: operations would hang for ever.
    #[error("the ring is dead: the kernel lost completions")]
    CompletionsLost,
}

fn setup_hint(errno: i32) -> &'static str {
    match errno {
        libc::ENOMEM => "locked memory is short; raise RLIMIT_MEMLOCK (systemd: LimitMEMLOCK=infinity)",
        libc::EPERM => {
            "forbidden; set sysctl kernel.io_uring_disabled=0 and allow io_uring in the seccomp profile"
        }
        libc::ENOSYS => "not in this kernel, or hidden by a seccomp profile",
        libc::EMFILE | libc::ENFILE => "too many open files; raise RLIMIT_NOFILE (systemd: LimitNOFILE)",
        libc::EINVAL => "the kernel knows none of the flags needed; Linux 6.1 or newer is needed",
        _ => "unexpected error",
    }
}

/// What a turn delivers.
#[derive(Debug)]
#[doc(hidden)]
pub enum IoEvent<'a> {
    /// A disk operation completed.
    Disk(Completion),
    /// A network event.
    Net(NetEvent<'a>),
    /// There may be messages in the mailbox.
    Mail,
}

/// An eventfd being read through the ring.
struct Event {
    kind: Kind,
    fd: i32,
    /// Where the kernel puts the counter.
    counter: Box<u64>,
}

impl Event {
    fn new(kind: Kind, fd: i32) -> Event {
        Event {
            kind,
            fd,
            counter: Box::new(0),
        }
    }

    fn arm(&mut self, ring: &mut Ring) {
        let entry = Request::Ready(self.fd, ReadyCall::ReadEvent(&raw mut *self.counter));
        // SAFETY: the counter is on the heap, and is either freed after the ring is drained or leaked.
        unsafe { ring.push(Tag::single(self.kind), entry) };
    }

    /// Leaks the counter, because the kernel may still write to it.
    fn leak(&mut self) {
        std::mem::forget(std::mem::take(&mut self.counter));
    }
}

/// The mailbox as the reactor sees it.
struct Mailbox {
    bell: Arc<mailbox::Doorbell>,
    event: Event,
}

/// One shard's ring and everything in flight on it.
#[doc(hidden)]
pub struct Reactor {
    ring: Ring,
    disk: DiskDriver,
    helper: Event,
    net: NetDriver,
    mailbox: Option<Mailbox>,
    /// Wake-ups of other rings that are in flight.
    wakes: Slab<Arc<mailbox::Doorbell>>,
    /// Completions taken from the ring and not dispatched yet.
    cqes: VecDeque<Cqe>,
    turn_bytes: usize,
    short_turns: ShortTurns,
    naps: Naps,
    grain: usize,
    direct_warned: bool,
    /// Whether a mailbox wake-up arrived during [`Disk::run`] and is still to be reported.
    mail_pending: bool,
    /// A ring belongs to the thread that made it.
    not_send: PhantomData<*const ()>,
}

impl Reactor {
    /// Sets up a ring on the calling thread, which is the only one that may use it.
    ///
    /// # Errors
    /// When the kernel or its limits refuse ([`RingError`] says what to change), or the data directory is missing.
    pub fn new(cfg: &RingConfig) -> Result<Reactor, RingError> {
        let is_portable = cfg!(test) && std::env::var_os("RINGFENCE_PORTABLE_RING").is_some();
        Reactor::with_driver(cfg, if is_portable { Driver::Portable } else { Driver::IoUring })
    }

    /// The same with a choice of driver.
    ///
    /// # Errors
    /// As [`Reactor::new`].
    pub fn with_driver(cfg: &RingConfig, driver: Driver) -> Result<Reactor, RingError> {
        let data_dir = |source| RingError::DataDir {
            path: cfg.data_dir.clone(),
            source,
        };
        let root = OwnedFd::from(File::open(&cfg.data_dir).map_err(data_dir)?);
        let grain = probe::block_sizes(&cfg.data_dir).map_err(data_dir)?.grain();
        // The journal may be on a device with larger blocks; a missing one will be made on this device.
        let grain = probe::directory_grain(&cfg.data_dir.join(names::JOURNAL))
            .map_or(grain, |journal| journal.max(grain));
        cfg.syncs
            .add_directory(&root, ".")
            .map_err(|errno| data_dir(errno.into()))?;
        let mut ring = Ring::new(cfg, driver)?;
        let disk = DiskDriver::new(root, grain, cfg).map_err(|errno| RingError::Resource {
            what: "eventfd",
            errno,
        })?;
        let buffers = RecvBuffers::new(&mut ring, cfg.recv_buffers, cfg.recv_buffer_bytes)?;
        let mut helper = Event::new(Kind::Helper, disk.helper_event_fd());
        helper.arm(&mut ring);
        Ok(Reactor {
            ring,
            disk,
            helper,
            net: NetDriver::new(buffers),
            mailbox: None,
            wakes: Slab::new(),
            cqes: VecDeque::new(),
            turn_bytes: cfg.turn_bytes.max(1),
            short_turns: ShortTurns::default(),
            naps: Naps::default(),
            grain,
            direct_warned: false,
            mail_pending: false,
            not_send: PhantomData,
        })
    }

    /// Makes this reactor wake up for `endpoint`'s messages ([`IoEvent::Mail`]), and send the wake-ups that `endpoint`
    /// causes.
    ///
    /// # Panics
    /// When the reactor has an endpoint already.
    pub fn attach<M>(&mut self, endpoint: &Endpoint<M>) {
        assert!(self.mailbox.is_none(), "a reactor serves one endpoint");
        let bell = Arc::clone(endpoint.bell());
        bell.set_ring(self.ring.wake_fd());
        let mut event = Event::new(Kind::Doorbell, bell.event_fd());
        event.arm(&mut self.ring);
        self.mailbox = Some(Mailbox { bell, event });
    }

    /// Listens on `addr` with SO_REUSEPORT. Returns the listener's index and the bound address.
    ///
    /// # Errors
    /// When the address cannot be bound.
    pub fn listen(&mut self, addr: SocketAddr) -> std::io::Result<(u16, SocketAddr)> {
        self.listen_with(addr, &|_| {})
    }

    /// [`Reactor::listen`] with socket options that `prepare` sets, and that connections inherit before their handshake.
    #[doc(hidden)]
    pub fn listen_with(
        &mut self,
        addr: SocketAddr,
        prepare: &dyn Fn(&OwnedFd),
    ) -> std::io::Result<(u16, SocketAddr)> {
        self.net.listen(&mut self.ring, addr, prepare)
    }

    /// Uses up a listener's index, so that later ones have the same index as on the reactors that listen there.
    #[doc(hidden)]
    pub fn skip_listener(&mut self) {
        self.net.skip_listener();
    }

    /// Another descriptor of a listener. Shutting it down leaves new connections to the other reactors, until this one's next turn.
    ///
    /// # Errors
    /// When there is no such listener, or no free descriptor.
    #[doc(hidden)]
    pub fn listener_socket(&self, index: u16) -> std::io::Result<OwnedFd> {
        self.net.listener_socket(index)
    }

    /// Keeps new connections for [`Reactor::next_accepted`], instead of serving them. The caller lets some reactor adopt them.
    #[doc(hidden)]
    pub fn hand_out_connections(&mut self) {
        self.net.hand_out_connections();
    }

    /// A new connection, with its listener and its peer.
    #[doc(hidden)]
    #[inline]
    pub fn next_accepted(&mut self) -> Option<(OwnedFd, u16, SocketAddr)> {
        self.net.next_accepted()
    }

    /// Leaves to the kernel's workers the reads and writes that could block this thread at the device of `queue`.
    #[doc(hidden)]
    pub fn share_block_queue(&mut self, queue: Arc<BlockQueue>) {
        self.disk.share_block_queue(queue);
    }

    /// Stops accepting connections. Existing ones stay open.
    pub fn stop_listening(&mut self) {
        self.net.stop_listening(&mut self.ring);
    }

    /// Leaves it to the caller to close connections, so that it can finish the requests that it has received.
    ///
    /// When a peer closes or resets its connection, an empty [`NetEvent::Received`] follows its last bytes. Bytes that
    /// cannot be sent any more are dropped and reported as [`NetEvent::Sent`].
    pub fn report_eof(&mut self) {
        self.net.report_eof();
    }

    /// Queues a network operation for the next turn. Operations on closed connections are ignored.
    pub fn submit_net(&mut self, op: NetOp) {
        self.net.submit(&mut self.ring, op);
    }

    /// The number of open connections.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.net.connections()
    }

    /// The time now.
    #[must_use]
    pub fn now(&self) -> Now {
        now()
    }

    /// Counters since the start.
    #[must_use]
    pub fn stats(&self) -> RingStats {
        self.ring.stats
    }

    /// The optional features that this kernel supports.
    #[must_use]
    pub fn features(&self) -> RingFeatures {
        self.ring.features
    }

    /// Installs a fault injector for this reactor's disk operations. Call before the first operation: files that are
    /// already open have no path for a rule to match.
    pub fn inject(&mut self, injector: Injector) {
        self.disk.set_faults(injector);
    }

    /// The injector, when there is one.
    pub fn injector(&mut self) -> Option<&mut Injector> {
        self.disk.faults()
    }

    /// Lets the operations proceed that this rule of the injector has stalled.
    pub fn end_stalls(&mut self, rule: u32) {
        self.disk.end_stalls(&mut self.ring, rule);
    }

    /// Disk operations that have not completed.
    #[must_use]
    pub fn disk_pending(&self) -> usize {
        self.disk.pending()
    }

    /// Whether some file had to be opened without direct I/O.
    pub(crate) fn refuses_direct_io(&self) -> bool {
        self.disk.direct_refused()
    }

    /// Queues a disk operation. The next turn submits it, and it completes in that turn or a later one.
    pub fn submit_disk(&mut self, op: OpId, disk_op: DiskOp) {
        self.disk.submit(&mut self.ring, op, disk_op);
    }

    /// Runs one turn: submits the queued operations, waits for a completion or the monotonic time `wait_until` (no
    /// deadline with `None`), and passes the ready events to `handler`.
    ///
    /// # Errors
    /// When the ring is dead. Nothing more will complete, and the process must stop.
    pub fn turn(
        &mut self,
        wait_until: Option<u64>,
        handler: &mut dyn FnMut(IoEvent<'_>),
    ) -> Result<(), RingError> {
        self.send_wakes();
        self.net.arm_deferred_receives(&mut self.ring);
        let longest = self.start_sends()?;
        let mut wait = self.wait_timeout(wait_until).into_iter().chain(longest).min();
        let mut mail = std::mem::take(&mut self.mail_pending);
        if mail {
            wait = Some(Duration::ZERO);
        }
        if let Some(mailbox) = &self.mailbox
            && wait != Some(Duration::ZERO)
            && !mailbox.bell.begin_wait()
        {
            wait = Some(Duration::ZERO);
        }
        self.ring.set_awaits_disk(self.disk.pending() > 0);
        self.ring.enter(wait)?;
        if let Some(mailbox) = &self.mailbox {
            mail |= mailbox.bell.end_wait();
        }
        self.deliver_ready(handler);
        let reaped = self.ring.reap(&mut self.cqes);
        self.dispatch_some(handler);
        if mail {
            handler(IoEvent::Mail);
        }
        self.warn_once();
        reaped
    }

    /// Returns how long the turn may wait before it continues with them.
    fn start_sends(&mut self) -> Result<Option<Duration>, RingError> {
        self.net.start_small_sends(&mut self.ring);
        let (written, queued) = (self.disk.synced_write_bytes(), self.net.next_large_bytes());
        if let Some(nanos) = self.naps.plan(written, queued, || now().mono) {
            return Ok(Some(Duration::from_nanos(nanos)));
        }
        let budget = if self.short_turns.was_last() { 0 } else { self.turn_bytes.div_ceil(2) };
        // A splice runs at once, so it would overtake a journal write or an acknowledgement.
        let enters_early = budget > 0 && self.net.is_splice_next() && self.ring.has_queued();
        if enters_early {
            self.ring.enter(Some(Duration::ZERO))?;
        }
        self.net.start_large_sends(&mut self.ring, budget);
        Ok((enters_early || self.net.has_large_sends()).then_some(Duration::ZERO))
    }

    /// Long sends are cheaper, but delay all else by several hundred microseconds.
    pub fn allow_long_sends(&mut self, are_allowed: bool) {
        self.net.allow_long_sends(are_allowed);
    }

    /// Lets the sockets hold so many more bytes of the cache's pages, instead of copies.
    pub fn allow_splices(&mut self, bytes: usize) {
        self.net.allow_splices(bytes);
    }

    /// How long this turn may wait.
    fn wait_timeout(&mut self, wait_until: Option<u64>) -> Option<Duration> {
        let retry = self.net.next_retry();
        // Before the early return, or a shard that always has work would never accept again.
        if retry.is_some() {
            self.net.retry_accepts(&mut self.ring, now().mono);
        }
        if self.disk.has_ready() || self.net.has_ready() || !self.cqes.is_empty() {
            return Some(Duration::ZERO);
        }
        let until = wait_until.into_iter().chain(retry).min()?;
        Some(Duration::from_nanos(until.saturating_sub(now().mono)))
    }

    /// Submits the wake-ups for receivers that this shard has sent messages to.
    fn send_wakes(&mut self) {
        let Some(mailbox) = &self.mailbox else {
            return;
        };
        for bell in mailbox.bell.take_outgoing() {
            let Some(fd) = bell.ring_fd() else {
                bell.wake_by_event();
                continue;
            };
            let key = self.wakes.insert(bell);
            let entry = Request::Wake(fd, Tag::single(Kind::Mail));
            // SAFETY: the request points to nothing.
            unsafe { self.ring.push(Tag::new(Kind::WakeSent, key), entry) };
        }
    }

    fn wake_sent(&mut self, key: Key, result: i32) {
        match self.wakes.remove(key) {
            // The other ring has ended or refused the wake-up, so its owner is still asleep.
            Some(bell) if result < 0 => bell.wake_by_event(),
            Some(_) => {}
            None => self.ring.stats.stale += 1,
        }
    }

    fn deliver_ready(&mut self, handler: &mut dyn FnMut(IoEvent<'_>)) {
        while let Some(completion) = self.disk.pop_ready() {
            handler(IoEvent::Disk(completion));
        }
        self.net.deliver_ready(&mut |event| handler(IoEvent::Net(event)));
    }

    /// Dispatches completions until none are left or they have delivered `turn_bytes`.
    fn dispatch_some(&mut self, handler: &mut dyn FnMut(IoEvent<'_>)) {
        let postponed = self
            .short_turns
            .plan(&mut self.cqes, |cqe| self.disk.is_read(cqe.tag.key));
        let mut bytes = 0;
        while bytes < self.turn_bytes
            && self.cqes.len() > postponed
            && let Some(cqe) = self.cqes.pop_front()
        {
            // Disk reads count too: verifying the data costs about as much as receiving it from a socket.
            if cqe.tag.kind == Kind::Receive || (cqe.tag.kind == Kind::Disk && self.disk.is_read(cqe.tag.key))
            {
                bytes += usize::try_from(cqe.result).unwrap_or(0);
            }
            self.dispatch(cqe, handler);
            self.deliver_ready(handler);
        }
    }

    fn dispatch(&mut self, cqe: Cqe, handler: &mut dyn FnMut(IoEvent<'_>)) {
        let Tag { kind, key } = cqe.tag;
        let ring = &mut self.ring;
        let mut net = |event: NetEvent<'_>| handler(IoEvent::Net(event));
        match kind {
            Kind::Receive => self.net.received(ring, cqe, &mut net),
            Kind::Send => self.net.sent(ring, cqe, &mut net),
            Kind::Accept => self.net.accepted(ring, cqe, &mut net),
            Kind::Disk => {
                if let Some(completion) = self.disk.complete(ring, key, cqe.result) {
                    handler(IoEvent::Disk(completion));
                }
            }
            Kind::Helper => {
                self.helper.arm(ring);
                for completion in self.disk.complete_helper_jobs(ring) {
                    handler(IoEvent::Disk(completion));
                }
            }
            Kind::Doorbell => {
                if let Some(mailbox) = &mut self.mailbox {
                    mailbox.event.arm(ring);
                }
            }
            Kind::WakeSent => self.wake_sent(key, cqe.result),
            // These completions only end the wait.
            Kind::Mail | Kind::Ignored => {}
        }
    }

    fn warn_once(&mut self) {
        if self.disk.direct_refused() && !self.direct_warned {
            self.direct_warned = true;
            tracing::warn!("the file system of the data directory refuses O_DIRECT; files are buffered");
        }
    }
}

impl Disk for Reactor {
    /// # Panics
    /// When operations of [`Reactor::submit_disk`] or connections are still under way.
    fn run(&mut self, ops: Vec<DiskOp>) -> Result<Vec<Result<Done, DiskError>>, DiskGone> {
        let idle = self.disk.pending() == 0 && self.net.is_idle();
        assert!(idle, "the start-up disk runs before the shard serves");
        let mut results: Vec<Option<Result<Done, DiskError>>> = ops.iter().map(|_| None).collect();
        for (index, disk_op) in ops.into_iter().enumerate() {
            self.disk.submit(&mut self.ring, OpId(index as u64), disk_op);
        }
        let mut mail = false;
        while self.disk.pending() > 0 {
            self.turn(None, &mut |event| match event {
                IoEvent::Disk(completion) => results[completion.op.0 as usize] = Some(completion.result),
                IoEvent::Mail => mail = true,
                IoEvent::Net(event) => unreachable!("no socket was idle before: {event:?}"),
            })
            .map_err(|error| DiskGone(error.to_string()))?;
        }
        self.mail_pending |= mail;
        let results: Option<Vec<_>> = results.into_iter().collect();
        results.ok_or_else(|| DiskGone("an operation vanished".to_owned()))
    }

    fn grain(&self) -> usize {
        self.grain
    }
}

impl Drop for Reactor {
    fn drop(&mut self) {
        if let Some(mailbox) = &self.mailbox {
            mailbox.bell.set_ring(None);
            // Pending wake-ups must still reach their receivers.
            let outgoing = mailbox.bell.take_outgoing();
            outgoing.iter().for_each(|bell| bell.wake_by_event());
            for key in self.wakes.keys() {
                if let Some(bell) = self.wakes.get(key) {
                    bell.wake_by_event();
                }
            }
        }
        if !self.ring.drain(std::mem::take(&mut self.cqes), DRAIN_ROUNDS) {
            tracing::error!(
                in_flight = self.ring.in_flight(),
                "the kernel did not finish all operations; leaking their buffers"
            );
            self.disk.leak();
            self.net.leak();
            self.helper.leak();
            if let Some(mailbox) = &mut self.mailbox {
                mailbox.event.leak();
            }
        }
    }
}

#[cfg(test)]
mod tests;
