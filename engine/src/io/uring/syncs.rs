//! Syncs every file system that the shards of a data directory use.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::fs::{AtFlags, Mode, OFlags, fstat, openat, statat};
use rustix::io::Errno;

use super::directory;
use super::disk::io_error;
use crate::io::file_systems::{Device, FileSystems, parent};
use crate::io::{DiskError, Done};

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
    /// Never held during a system call, because shard threads take this lock.
    in_use: Mutex<FileSystems<Arc<Handle>>>,
}

impl SharedSyncs {
    /// Records that a sync failed. Call it also for files that are synced without a ring on the same devices.
    pub fn fail(&self) {
        self.failed.store(true, Ordering::SeqCst);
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

    /// Syncs all file systems in use, including those of `directories`.
    pub(super) fn run(&self, root: &OwnedFd, directories: &BTreeSet<String>) -> Result<Done, DiskError> {
        let _guard = self.sync_lock.lock().unwrap_or_else(PoisonError::into_inner);
        self.add_directories(root, directories)?;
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
        match self.failed.load(Ordering::SeqCst) {
            true => Err(DiskError::Io(libc::EIO)),
            false => Ok(Done::Ok),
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
