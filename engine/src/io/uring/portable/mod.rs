//! The driver for hosts that forbid io_uring: `ppoll` for sockets, and threads for files.
//!
//! It makes the same system calls with the same flags, so durability is the same. A request completes once, where the
//! kernel's might complete many times.

mod pool;
mod sockets;

use std::os::fd::RawFd;
use std::time::{Duration, Instant};

use io_uring::types::BufRingEntry;

use super::RingError;
use super::request::{ReadyCall, Request};
use super::ring::{Cqe, RingFeatures, Tag, last_errno};
use pool::Pool;
use sockets::Buffers;

pub(super) struct Portable {
    backlog: Vec<(Tag, Request)>,

    waiting: Vec<(Tag, RawFd, ReadyCall)>,
    timers: Vec<(Tag, Instant)>,
    completed: Vec<Cqe>,
    pool: Pool,
    buffers: Buffers,
}

/// The result of a system call as a completion has it.
fn outcome(result: isize) -> i32 {
    if result < 0 { -last_errno() } else { result as i32 }
}

impl Portable {
    pub(super) const FEATURES: RingFeatures = RingFeatures {
        deferred: false,
        registered: false,
        ftruncate: true,
        msg_ring: false,
    };

    pub(super) fn new() -> Result<Portable, RingError> {
        Ok(Portable {
            backlog: Vec::new(),
            waiting: Vec::new(),
            timers: Vec::new(),
            completed: Vec::new(),
            pool: Pool::new().map_err(|errno| RingError::Resource {
                what: "starting the disk threads",
                errno,
            })?,
            buffers: Buffers::default(),
        })
    }

    /// # Safety
    /// See [`super::ring::Ring::provide_buffers`].
    pub(super) unsafe fn provide_buffers(&mut self, entries: *const BufRingEntry, count: u16) {
        self.buffers = Buffers::new(entries, count);
    }

    /// # Safety
    /// See [`super::ring::Ring::push`].
    pub(super) unsafe fn push(&mut self, tag: Tag, request: Request) {
        self.backlog.push((tag, request));
    }

    pub(super) fn discard_backlog(&mut self) -> usize {
        self.backlog.drain(..).count()
    }

    pub(super) fn reap(&mut self) -> impl Iterator<Item = Cqe> {
        self.completed.drain(..)
    }

    pub(super) fn enter(&mut self, wait: Option<Duration>) -> Result<(), RingError> {
        for (tag, request) in std::mem::take(&mut self.backlog) {
            self.start(tag, request);
        }
        let timers = self
            .timers
            .iter()
            .map(|(_, at)| at.saturating_duration_since(Instant::now()));
        let wait = timers
            .chain(wait)
            .chain((!self.completed.is_empty()).then_some(Duration::ZERO))
            .min();
        let mut is_ready = self.poll(wait)?.into_iter().map(|polled| polled.revents != 0);
        if is_ready.next() == Some(true) {
            self.completed.append(&mut self.pool.results());
        }
        self.waiting.retain(|&(tag, fd, call)| {
            let is_ready = is_ready.next() == Some(true);
            // SAFETY: the contracts of `push` and `provide_buffers` hold until the completion.
            let done = is_ready
                .then(|| unsafe { sockets::attempt(tag, fd, call, &mut self.buffers) })
                .flatten();
            self.completed.extend(done);
            done.is_none()
        });
        // Those that found no buffer are submitted again first, and so get the next ones.
        self.completed.sort_by_key(|cqe| cqe.result != -libc::ENOBUFS);
        let due = self.timers.extract_if(.., |(_, at)| *at <= Instant::now());
        self.completed
            .extend(due.map(|(tag, _)| Cqe::last(tag, -libc::ETIME)));
        Ok(())
    }

    fn start(&mut self, tag: Tag, request: Request) {
        match request {
            // SAFETY: the contract of `push` holds until the completion.
            Request::File(fd, call) | Request::FileOnWorker(fd, call) => unsafe {
                self.pool.run(tag, fd, call);
            },
            Request::Ready(fd, call) => self.waiting.push((tag, fd, call)),
            Request::Timeout(time, _) => self.timers.push((tag, Instant::now() + time)),
            Request::Wake(..) => self.completed.push(Cqe::last(tag, -libc::EOPNOTSUPP)),
            Request::Cancel(target) => {
                let is_meant = |other: Tag| target.is_none_or(|target| target == other);
                let waiting = self.waiting.extract_if(.., |it| is_meant(it.0)).map(|it| it.0);
                let timers = self.timers.extract_if(.., |it| is_meant(it.0)).map(|it| it.0);
                self.completed.extend(
                    waiting
                        .chain(timers)
                        .map(|other| Cqe::last(other, -libc::ECANCELED)),
                );
                self.completed.push(Cqe::last(tag, 0));
            }
        }
    }

    /// Polls the pool, and then each waiting request.
    fn poll(&self, wait: Option<Duration>) -> Result<Vec<libc::pollfd>, RingError> {
        let waiting = self
            .waiting
            .iter()
            .map(|(_, fd, call)| (*fd, sockets::interest(*call)));
        let all = std::iter::once((self.pool.event_fd(), libc::POLLIN)).chain(waiting);
        let mut polled: Vec<_> = all
            .map(|(fd, events)| libc::pollfd {
                fd,
                events,
                revents: 0,
            })
            .collect();
        match ppoll(&mut polled, wait) {
            // There are more entries than the limit of open files, because a connection can have two.
            Err(libc::EINVAL) => polled
                .chunks_mut(16)
                .try_for_each(|part| ppoll(part, Some(Duration::from_micros(100)))),
            result => result,
        }
        .map_err(|errno| RingError::Resource { what: "ppoll", errno })?;
        Ok(polled)
    }
}

fn ppoll(polled: &mut [libc::pollfd], wait: Option<Duration>) -> Result<(), i32> {
    let time = wait.map(|wait| libc::timespec {
        tv_sec: wait.as_secs().try_into().unwrap_or(libc::time_t::MAX),
        tv_nsec: wait.subsec_nanos().into(),
    });
    let time = time.as_ref().map_or(std::ptr::null(), std::ptr::from_ref);
    // SAFETY: the entries and the time live across the call.
    let result = unsafe {
        libc::ppoll(
            polled.as_mut_ptr(),
            polled.len() as libc::nfds_t,
            time,
            std::ptr::null(),
        )
    };
    match -outcome(result as isize) {
        ..=0 | libc::EINTR => Ok(()),
        errno => Err(errno),
    }
}
