//! Threads for the calls on files. There is one for each call in flight, up to a limit, so that a sync rarely waits for a read.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};

use super::outcome;
use crate::io::uring::eventfd;
use crate::io::uring::request::FileCall;
use crate::io::uring::ring::{Cqe, Tag};

const MAX_THREADS: usize = 32;
const STACK_BYTES: usize = 128 << 10;

struct Job(Tag, RawFd, FileCall);

// SAFETY: the reactor leaves a job's memory alone until it has the result.
unsafe impl Send for Job {}

struct Shared {
    jobs: Mutex<Receiver<Job>>,
    results: Mutex<Vec<Cqe>>,
    event: File,
}

/// Its threads end when it is dropped.
pub(super) struct Pool {
    jobs: Sender<Job>,
    shared: Arc<Shared>,
    threads: usize,
    in_flight: usize,
}

impl Pool {
    pub(super) fn new() -> Result<Pool, i32> {
        let (jobs, queue) = channel();
        let shared = Shared {
            jobs: queue.into(),
            results: Mutex::default(),
            event: eventfd()?.into(),
        };
        let mut pool = Pool {
            jobs,
            shared: shared.into(),
            threads: 0,
            in_flight: 0,
        };
        pool.add_thread()
            .map_err(|error| error.raw_os_error().unwrap_or(libc::EAGAIN))?;
        Ok(pool)
    }

    fn add_thread(&mut self) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        std::thread::Builder::new()
            .name("disk-io".to_owned())
            .stack_size(STACK_BYTES)
            .spawn(move || shared.work())?;
        self.threads += 1;
        Ok(())
    }

    /// Readable when there are results.
    pub(super) fn event_fd(&self) -> RawFd {
        self.shared.event.as_raw_fd()
    }

    /// # Safety
    /// The memory that `call` points to must stay valid until its result is taken.
    pub(super) unsafe fn run(&mut self, tag: Tag, fd: RawFd, call: FileCall) {
        self.in_flight += 1;
        if self.threads < self.in_flight.min(MAX_THREADS)
            && let Err(error) = self.add_thread()
        {
            tracing::debug!(%error, "cannot start another disk thread");
        }
        self.jobs
            .send(Job(tag, fd, call))
            .expect("the pool holds the receiver");
    }

    /// Blocks unless the eventfd is readable.
    pub(super) fn results(&mut self) -> Vec<Cqe> {
        (&self.shared.event)
            .read_exact(&mut [0; 8])
            .expect("an eventfd can be read");
        let results =
            std::mem::take(&mut *self.shared.results.lock().unwrap_or_else(PoisonError::into_inner));
        self.in_flight -= results.len();
        results
    }
}

impl Shared {
    fn next_job(&self) -> Option<Job> {
        self.jobs
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .recv()
            .ok()
    }

    fn work(&self) {
        while let Some(Job(tag, fd, call)) = self.next_job() {
            // SAFETY: the contract of `Pool::run`.
            let result = outcome(unsafe { execute(fd, call) });
            self.results
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push(Cqe::last(tag, result));
            (&self.event)
                .write_all(&1u64.to_ne_bytes())
                .expect("an eventfd can be written");
        }
    }
}

unsafe fn execute(fd: RawFd, call: FileCall) -> isize {
    // SAFETY: the caller's.
    let status = unsafe {
        match call {
            FileCall::Read { into, len, pos } => {
                return libc::pread(fd, into.cast(), len as usize, pos.cast_signed());
            }
            FileCall::Write { iovecs, pos, flags } => return write(fd, iovecs, pos.cast_signed(), flags),
            FileCall::Open { path, flags, mode } => libc::openat(fd, path, flags, mode),
            FileCall::Close => libc::close(fd),
            FileCall::Sync => libc::fsync(fd),
            FileCall::SyncData => libc::fdatasync(fd),
            FileCall::Truncate(len) => libc::ftruncate(fd, len.cast_signed()),
            FileCall::Allocate { mode, pos, len } => {
                libc::fallocate(fd, mode, pos.cast_signed(), len.cast_signed())
            }
            FileCall::Rename(from, to) => libc::renameat(fd, from, fd, to),
            FileCall::Unlink(path, flags) => libc::unlinkat(fd, path, flags),
            FileCall::MakeDir(path, mode) => libc::mkdirat(fd, path, mode),
        }
    };
    status as isize
}

/// Some sandboxes refuse `pwritev2` or its flags before they write anything. A separate sync is as durable.
unsafe fn write(fd: RawFd, iovecs: *const [libc::iovec], pos: i64, flags: i32) -> isize {
    debug_assert!(matches!(flags, 0 | libc::RWF_DSYNC));
    let (first, count) = (iovecs.cast(), iovecs.len() as i32);
    // SAFETY: the caller's.
    unsafe {
        if flags != 0 {
            let written = libc::pwritev2(fd, first, count, pos, flags);
            if !matches!(-outcome(written), libc::ENOSYS | libc::EOPNOTSUPP) {
                return written;
            }
        }
        let written = libc::pwritev(fd, first, count, pos);
        if written > 0 && flags != 0 && libc::fdatasync(fd) < 0 { -1 } else { written }
    }
}
