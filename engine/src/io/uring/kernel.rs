//! The io_uring driver: set-up with fallbacks, and the submission backlog.
//!
//! Nothing is ever dropped silently: a full submission queue goes to the backlog, an overflown completion queue is
//! flushed by the kernel at the next enter, and completions lost for good are an error that ends the process.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

use io_uring::types::BufRingEntry;
use io_uring::{IoUring, Probe, cqueue, opcode, squeue};

use super::recv_buffers::GROUP;
use super::ring::{Cqe, RingFeatures, RingStats, Tag, last_errno};
use super::{RingConfig, RingError};

const ENTER_GETEVENTS: u32 = 1 << 0;
const ENTER_EXT_ARG: u32 = 1 << 3;
const ENTER_REGISTERED_RING: u32 = 1 << 4;
const ENTER_NO_IOWAIT: u32 = 1 << 7;
const REGISTER_RING_FDS: u32 = 20;
const UNREGISTER_RING_FDS: u32 = 21;

#[repr(C)]
struct KernelTimespec {
    seconds: i64,
    nanoseconds: i64,
}

#[repr(C)]
struct GeteventsArg {
    sigmask: u64,
    sigmask_size: u32,
    min_wait_usec: u32,
    timespec: u64,
}

#[repr(C)]
struct RsrcUpdate {
    offset: u32,
    reserved: u32,
    data: u64,
}

pub(super) struct KernelRing {
    ring: IoUring,
    backlog: VecDeque<squeue::Entry>,
    /// Index of the registered ring descriptor of this thread.
    registered: Option<u32>,
    /// Whether the disk has operations in flight. Otherwise a wait must not count as iowait.
    pub(super) awaits_disk: bool,
}

impl KernelRing {
    pub(super) fn new(cfg: &RingConfig) -> Result<(KernelRing, RingFeatures), RingError> {
        let (ring, deferred) = build(cfg)?;
        let probe = required(&ring)?;
        let may_have = !cfg.plain;
        let registered = may_have.then(|| register_ring_fd(ring.as_raw_fd())).flatten();
        let features = RingFeatures {
            deferred,
            registered: registered.is_some(),
            ftruncate: may_have && probe.is_supported(opcode::Ftruncate::CODE),
            msg_ring: may_have && probe.is_supported(opcode::MsgRingData::CODE),
        };
        Ok((
            KernelRing {
                ring,
                backlog: VecDeque::new(),
                awaits_disk: false,
                registered,
            },
            features,
        ))
    }

    pub(super) fn fd(&self) -> RawFd {
        self.ring.as_raw_fd()
    }

    /// # Safety
    /// See [`super::ring::Ring::provide_buffers`].
    pub(super) unsafe fn provide_buffers(&self, entries: *const BufRingEntry, count: u16) -> io::Result<()> {
        // SAFETY: the caller's.
        unsafe {
            self.ring
                .submitter()
                .register_buf_ring_with_flags(entries as u64, count, GROUP, 0)
        }
    }

    /// # Safety
    /// See [`super::ring::Ring::push`].
    pub(super) unsafe fn push(&mut self, entry: squeue::Entry) {
        self.backlog.push_back(entry);
    }

    pub(super) fn discard_backlog(&mut self) -> usize {
        self.backlog.drain(..).count()
    }

    /// Moves as much of the backlog into the submission queue as fits.
    fn fill(&mut self) -> u32 {
        let mut queue = self.ring.submission();
        while let Some(entry) = self.backlog.front() {
            // SAFETY: the contract of `push` holds for every entry in the backlog.
            if unsafe { queue.push(entry) }.is_err() {
                break;
            }
            self.backlog.pop_front();
        }
        queue.len() as u32
    }

    /// Submits what is queued and waits for a completion: not at all with `Some(0)`, forever with `None`.
    pub(super) fn enter(&mut self, wait: Option<Duration>, stats: &mut RingStats) -> Result<(), RingError> {
        loop {
            let to_submit = self.fill();
            let more = !self.backlog.is_empty();
            let wait = if more { Some(Duration::ZERO) } else { wait };
            stats.enters += 1;
            match self.enter_once(to_submit, wait) {
                Ok(count) if more && count > 0 => {}
                Ok(_) => return Ok(()),
                // After EBUSY or EAGAIN the kernel accepts no more until completions are reaped, which the caller does
                // next.
                Err(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN) => return Ok(()),
                Err(libc::EBADR) => return Err(RingError::CompletionsLost),
                Err(errno) => return Err(RingError::Enter { errno }),
            }
        }
    }

    fn enter_once(&mut self, to_submit: u32, wait: Option<Duration>) -> Result<u32, i32> {
        let timespec = wait.map(|wait| KernelTimespec {
            seconds: i64::try_from(wait.as_secs()).unwrap_or(i64::MAX),
            nanoseconds: i64::from(wait.subsec_nanos()),
        });
        let min_complete = u32::from(wait != Some(Duration::ZERO));
        let arg = GeteventsArg {
            sigmask: 0,
            sigmask_size: 0,
            min_wait_usec: 0,
            timespec: timespec.as_ref().map_or(0, |t| std::ptr::from_ref(t) as u64),
        };
        let (fd, registered) = match self.registered {
            Some(index) => (index as RawFd, ENTER_REGISTERED_RING),
            None => (self.ring.as_raw_fd(), 0),
        };
        let mut flags = ENTER_GETEVENTS | ENTER_EXT_ARG | registered;
        if !self.awaits_disk && self.ring.params().is_feature_no_iowait() {
            flags |= ENTER_NO_IOWAIT;
        }
        // SAFETY: the descriptor is this ring's; `arg` and the timespec it points to live across the call; the contract
        // of `push` covers the memory that the submitted entries point to.
        let count = unsafe {
            libc::syscall(
                libc::SYS_io_uring_enter,
                fd,
                to_submit,
                min_complete,
                flags,
                std::ptr::from_ref(&arg),
                std::mem::size_of::<GeteventsArg>(),
            )
        };
        if count < 0 {
            return Err(last_errno());
        }
        Ok(count as u32)
    }

    /// Passes on each ready completion; `None` for one with an unknown tag.
    pub(super) fn reap(&mut self, mut take: impl FnMut(Option<Cqe>)) -> Result<(), RingError> {
        let queue = self.ring.completion();
        if queue.overflow() > 0 {
            return Err(RingError::CompletionsLost);
        }
        for entry in queue {
            take(Tag::from_bits(entry.user_data()).map(|tag| Cqe {
                tag,
                result: entry.result(),
                more: cqueue::more(entry.flags()),
                buffer: cqueue::buffer_select(entry.flags()),
            }));
        }
        Ok(())
    }
}

impl Drop for KernelRing {
    fn drop(&mut self) {
        if let Some(index) = self.registered {
            let update = RsrcUpdate {
                offset: index,
                reserved: 0,
                data: 0,
            };
            // SAFETY: the argument is one update structure, read only during the call.
            unsafe {
                libc::syscall(
                    libc::SYS_io_uring_register,
                    self.ring.as_raw_fd(),
                    UNREGISTER_RING_FDS,
                    std::ptr::from_ref(&update),
                    1u32,
                )
            };
        }
    }
}

/// Sets up the ring with the best flags that this kernel accepts. Also returns whether completion work is deferred.
fn build(cfg: &RingConfig) -> Result<(IoUring, bool), RingError> {
    type Flags = fn(&mut io_uring::Builder);
    let attempts: [(bool, Flags); 3] = [
        (true, |b| {
            b.setup_single_issuer().setup_defer_taskrun().setup_no_sqarray();
        }),
        (true, |b| {
            b.setup_single_issuer().setup_defer_taskrun();
        }),
        (false, |b| {
            b.setup_coop_taskrun();
        }),
    ];
    let mut errno = libc::EINVAL;
    for (deferred, flags) in attempts.into_iter().skip(if cfg.plain { 2 } else { 0 }) {
        let mut builder = IoUring::builder();
        builder
            .dontfork()
            .setup_clamp()
            .setup_submit_all()
            .setup_cqsize(cfg.cq_entries.max(cfg.sq_entries));
        flags(&mut builder);
        match builder.build(cfg.sq_entries) {
            Ok(ring) => return Ok((ring, deferred)),
            Err(error) => errno = error.raw_os_error().unwrap_or(libc::EIO),
        }
        if errno != libc::EINVAL {
            break;
        }
    }
    Err(RingError::Setup { errno })
}

/// Fails if the kernel lacks a feature that has no fallback.
fn required(ring: &IoUring) -> Result<Probe, RingError> {
    let params = ring.params();
    if !params.is_feature_nodrop() || !params.is_feature_ext_arg() {
        return Err(RingError::Unsupported {
            what: "completion queues that never drop (NODROP) and timed waits (EXT_ARG)",
        });
    }
    let mut probe = Probe::new();
    ring.submitter()
        .register_probe(&mut probe)
        .map_err(|error| RingError::Setup {
            errno: error.raw_os_error().unwrap_or(libc::EIO),
        })?;
    if let Some((_, what)) = REQUIRED_OPCODES
        .iter()
        .find(|(code, _)| !probe.is_supported(*code))
    {
        return Err(RingError::Unsupported { what });
    }
    Ok(probe)
}

/// Operations without which the reactor cannot work.
const REQUIRED_OPCODES: [(u8, &str); 15] = [
    (opcode::Read::CODE, "READ"),
    (opcode::Write::CODE, "WRITE"),
    (opcode::Writev::CODE, "WRITEV"),
    (opcode::Fsync::CODE, "FSYNC"),
    (opcode::Fallocate::CODE, "FALLOCATE"),
    (opcode::OpenAt::CODE, "OPENAT"),
    (opcode::Close::CODE, "CLOSE"),
    (opcode::RenameAt::CODE, "RENAMEAT"),
    (opcode::UnlinkAt::CODE, "UNLINKAT"),
    (opcode::MkDirAt::CODE, "MKDIRAT"),
    (opcode::Accept::CODE, "ACCEPT"),
    (opcode::Recv::CODE, "RECV"),
    (opcode::Send::CODE, "SEND"),
    (opcode::SendMsg::CODE, "SENDMSG"),
    (opcode::AsyncCancel::CODE, "ASYNC_CANCEL"),
];

/// Registers the ring's descriptor for this thread (5.18), which saves a look-up per enter. `None` where refused.
fn register_ring_fd(fd: RawFd) -> Option<u32> {
    let mut update = RsrcUpdate {
        offset: u32::MAX,
        reserved: 0,
        data: fd as u64,
    };
    // SAFETY: the argument is one update structure, which the kernel reads and writes during the call.
    let count = unsafe {
        libc::syscall(
            libc::SYS_io_uring_register,
            fd,
            REGISTER_RING_FDS,
            std::ptr::from_mut(&mut update),
            1u32,
        )
    };
    (count == 1).then_some(update.offset)
}
