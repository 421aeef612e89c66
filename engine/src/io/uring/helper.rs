//! The helper thread, which runs the few disk calls that io_uring has no operation for.
//!
//! It starts with the first job and ends when the [`Helper`] is dropped. Results are collected in a list, and signalled
//! through an eventfd that the ring reads.

use std::collections::BTreeSet;
use std::ffi::CString;
use std::fs::File;
use std::io::Write;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::rc::Rc;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

use super::directory;
use super::disk::io_error;
use super::ring::last_errno;
use super::slab::Key;
use super::syncs::SharedSyncs;
use crate::io::{DiskError, Done};

/// A blocking call.
pub(super) enum Work {
    /// Syncs the file systems in use, including those of these directories below the descriptor.
    SyncFs(Arc<OwnedFd>, Arc<SharedSyncs>, BTreeSet<String>),
    /// Replaces the rename of a mount point below the descriptor.
    Vacate(Arc<OwnedFd>, CString, CString),
    /// ftruncate.
    Truncate(OwnedFd, u64),
    /// Lists a directory below the descriptor.
    List(Arc<OwnedFd>, CString),
}

type JobResult = (Key, Result<Done, DiskError>);

struct Shared {
    results: Mutex<Vec<JobResult>>,
    event_fd: File,
}

/// The running thread and its job channel.
struct Worker {
    jobs: Sender<(Key, Work)>,
    thread: JoinHandle<()>,
}

/// Owner of the thread.
pub(super) struct Helper {
    shared: Arc<Shared>,
    worker: Option<Worker>,
}

/// A new eventfd; blocking, because the ring does not wait on non-blocking files.
pub(crate) fn eventfd() -> Result<OwnedFd, i32> {
    // SAFETY: the call touches no memory, and a result that is not negative is a descriptor of our own.
    unsafe {
        match libc::eventfd(0, libc::EFD_CLOEXEC) {
            fd if fd >= 0 => Ok(OwnedFd::from_raw_fd(fd)),
            _ => Err(last_errno()),
        }
    }
}

impl Helper {
    pub(super) fn new() -> Result<Helper, i32> {
        Ok(Helper {
            shared: Arc::new(Shared {
                results: Mutex::new(Vec::new()),
                event_fd: File::from(eventfd()?),
            }),
            worker: None,
        })
    }

    /// The eventfd that becomes readable when there are results.
    pub(super) fn event_fd(&self) -> i32 {
        self.shared.event_fd.as_raw_fd()
    }

    /// Removes and returns the results so far.
    pub(super) fn results(&self) -> Vec<JobResult> {
        std::mem::take(&mut *self.shared.results.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Queues `work`. Fails if the thread cannot be started or has ended.
    pub(super) fn run(&mut self, key: Key, work: Work) -> Result<(), DiskError> {
        let worker = match &mut self.worker {
            Some(worker) => worker,
            empty => empty.insert(start(Arc::clone(&self.shared))?),
        };
        worker
            .jobs
            .send((key, work))
            .map_err(|_| DiskError::Io(libc::EIO))
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        if let Some(worker) = self.worker.take() {
            drop(worker.jobs);
            if worker.thread.join().is_err() {
                tracing::error!("the disk helper thread had panicked");
            }
        }
    }
}

fn start(shared: Arc<Shared>) -> Result<Worker, DiskError> {
    let (jobs, queue) = channel::<(Key, Work)>();
    let thread = std::thread::Builder::new()
        .name("disk-helper".to_owned())
        .spawn(move || {
            for (key, work) in queue {
                let result = execute(work);
                shared
                    .results
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .push((key, result));
                if let Err(error) = (&shared.event_fd).write_all(&1u64.to_ne_bytes()) {
                    tracing::error!(%error, "the disk helper could not report a result");
                }
            }
        })
        .map_err(io_error)?;
    Ok(Worker { jobs, thread })
}

fn execute(work: Work) -> Result<Done, DiskError> {
    match work {
        Work::SyncFs(root, syncs, directories) => syncs.run(&root, &directories),
        Work::Vacate(root, from, to) => directory::vacate_mount_point(&root, &from, &to)
            .map(|()| Done::Ok)
            .map_err(io_error),
        Work::Truncate(fd, len) => File::from(fd).set_len(len).map(|()| Done::Ok).map_err(io_error),
        Work::List(root, path) => directory::list(&root, &path).map(Done::Listed).map_err(io_error),
    }
}

/// A second descriptor of the same open file.
pub(super) fn duplicate(fd: &Rc<OwnedFd>) -> Result<OwnedFd, DiskError> {
    fd.try_clone().map_err(io_error)
}
