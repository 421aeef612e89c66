//! Syncs every file system that the shards of a data directory use.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use rustix::fs::{AtFlags, Mode, OFlags, fstat, openat, statat};
use rustix::io::Errno;

use super::directory;
use super::disk::io_error;
use crate::io::file_systems::{Device, FileSystems, parent};
use crate::io::scheduler::DeviceQueue;
use crate::io::{DiskError, Done};

/// A sync looks this often, and at most this many times, whether further checkpoints are about to need one.
const GATHER_STEP: Duration = Duration::from_millis(5);
const MAX_GATHER_STEPS: u32 = 600;

/// A descriptor on a file system, and the path through which that was first reached.
#[derive(Debug)]
struct Handle {
    file: File,
    path: String,
}

impl Handle {
    fn new(fd: OwnedFd, path: &str) -> Arc<Handle> {
        Arc::new(Handle {
            file: fd.into(),
            path: path.to_owned(),
        })
    }
}

/// Syncs the file systems that the shards share. After one sync has failed, all later ones fail too: the failure may
/// have lost data of any shard, and the kernel would report success for the next sync without that data.
#[derive(Debug, Default)]
pub struct SharedSyncs {
    /// Serializes syncs. Otherwise one could succeed before a concurrent failure is recorded.
    sync_lock: Mutex<()>,
    failed: AtomicBool,
    /// The syncs that have begun. Changes only under `sync_lock`.
    begun: AtomicU64,
    device: OnceLock<DeviceQueue>,
    /// Never held during a system call, because shard threads take this lock.
    in_use: Mutex<FileSystems<Arc<Handle>>>,
}

impl SharedSyncs {
    /// Records that a sync failed. Call it also for files that are synced without a ring on the same devices.
    pub fn fail(&self) {
        self.failed.store(true, Ordering::SeqCst);
    }

    /// Makes a sync wait for the checkpoints that the stores of `device` are preparing.
    #[doc(hidden)]
    pub fn gather_checkpoints_of(&self, device: &DeviceQueue) {
        self.device.get_or_init(|| device.clone());
    }

    /// How often the file systems have been synced.
    #[doc(hidden)]
    #[must_use]
    pub fn count(&self) -> u64 {
        self.begun.load(Ordering::SeqCst)
    }

    fn gather(&self) {
        let Some(rounds) = self
            .device
            .get()
            .map(DeviceQueue::rounds)
            .filter(|it| it.is_shared())
        else {
            return;
        };
        for _ in 0..MAX_GATHER_STEPS {
            let is_complete = !rounds.is_gathering(super::now().mono);
            // Even then, because the last request is still on its way to its helper thread.
            std::thread::sleep(GATHER_STEP);
            if is_complete {
                return;
            }
        }
    }

    fn in_use(&self) -> MutexGuard<'_, FileSystems<Arc<Handle>>> {
        self.in_use.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers the file system of `file`, which was opened for writing at `path` below `root`.
    pub(super) fn add_file(
        &self,
        root: &OwnedFd,
        path: &str,
        file: &OwnedFd,
        device: Device,
    ) -> io::Result<()> {
        if self.in_use().is_written(device) {
            return Ok(());
        }
        // An empty anonymous file where possible: holding `file` would keep its blocks after its deletion.
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let fd = match openat(root, parent(path), flags, Mode::RUSR | Mode::WUSR) {
            Ok(anonymous) if Device(fstat(&anonymous)?.st_dev) == device => anonymous,
            _ => file.try_clone()?,
        };
        self.in_use().add_file(device, Handle::new(fd, path));
        Ok(())
    }

    /// Registers the file system of the directory at `path` below `root`.
    pub(super) fn add_directory(&self, root: &OwnedFd, path: &str) -> Result<(), Errno> {
        let device = Device(statat(root, path, AtFlags::empty())?.st_dev);
        if !self.in_use().contains(device) {
            let handle = Handle::new(directory::open(root, path)?, path);
            self.in_use().add_directory(device, handle);
        }
        Ok(())
    }

    /// Syncs all file systems in use, including those of `directories`. A sync serves all callers that came before it began.
    pub(super) fn run(&self, root: &OwnedFd, directories: &BTreeSet<String>) -> Result<Done, DiskError> {
        self.add_directories(root, directories)?;
        let earlier = self.count();
        let _guard = self.sync_lock.lock().unwrap_or_else(PoisonError::into_inner);
        if self.count() > earlier {
            return self.check();
        }
        self.gather();
        self.begun.fetch_add(1, Ordering::SeqCst);
        let in_use = self.in_use().clone();
        for handle in in_use.to_sync() {
            rustix::fs::syncfs(&handle.file).map_err(|errno| self.failed_at(&handle.path, errno.into()))?;
        }
        for handle in in_use.to_flush() {
            handle
                .file
                .sync_data()
                .map_err(|error| self.failed_at(&handle.path, error))?;
        }
        self.check()
    }

    /// The result of a sync that the kernel reported as successful.
    pub(super) fn check(&self) -> Result<Done, DiskError> {
        if self.failed.load(Ordering::SeqCst) {
            Err(DiskError::Io(libc::EIO))
        } else {
            Ok(Done::Ok)
        }
    }

    fn add_directories(&self, root: &OwnedFd, directories: &BTreeSet<String>) -> Result<(), DiskError> {
        let mut lacks_descriptors = false;
        for path in directories {
            match self.add_directory(root, path) {
                // The directory was deleted since, or the operation could not reach it either.
                Ok(()) | Err(Errno::NOENT | Errno::NOTDIR | Errno::ACCESS | Errno::LOOP) => {}
                Err(Errno::MFILE | Errno::NFILE) => lacks_descriptors = true,
                Err(errno) => return Err(self.failed_at(path, errno.into())),
            }
        }
        if lacks_descriptors {
            // A failure would fence every shard; sync(2) needs no descriptor.
            rustix::fs::sync();
        }
        Ok(())
    }

    fn failed_at(&self, path: &str, error: io::Error) -> DiskError {
        self.fail();
        tracing::error!(
            path,
            %error,
            "syncing the file system of this path failed; a write error of any program on it has this effect. Check the \
             kernel log, then restart the broker to replay the journal"
        );
        io_error(error)
    }
}
