//! What [`DiskOp::SyncAll`] has to cover when links or mounts spread a data directory over several file systems.
//!
//! Nothing is assumed about the layout: a file system is in use once an operation has used it. The real driver and the
//! simulated disk share these rules.

use std::collections::BTreeMap;

use super::DiskOp;

/// Identifies a file system (`st_dev`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Device(pub(super) u64);

/// The directory whose entries `op` changes or relies on. A listing counts: it may show changes that a killed process
/// never synced.
pub(super) fn directory_used_by(op: &DiskOp) -> Option<&str> {
    match op {
        DiskOp::List { path } => Some(path),
        DiskOp::Rename { from: path, .. }
        | DiskOp::MakeDir { path }
        | DiskOp::Unlink { path }
        | DiskOp::RemoveDir { path } => Some(parent(path)),
        _ => None,
    }
}

/// The directory that holds `path`.
pub(super) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or(".", |(parent, _)| parent)
}

/// The file systems in use, each with a handle through which it is synced.
#[derive(Debug, Clone)]
pub(super) struct FileSystems<Handle> {
    /// The first handle of each file system: syncfs reports only errors since its descriptor was opened.
    all: BTreeMap<Device, Handle>,
    /// A regular file on each file system that is written to. On XFS, syncing a directory does not flush the device.
    written: BTreeMap<Device, Handle>,
}

impl<Handle> Default for FileSystems<Handle> {
    fn default() -> Self {
        FileSystems {
            all: BTreeMap::new(),
            written: BTreeMap::new(),
        }
    }
}

impl<Handle: Clone> FileSystems<Handle> {
    pub(super) fn contains(&self, device: Device) -> bool {
        self.all.contains_key(&device)
    }

    pub(super) fn is_written(&self, device: Device) -> bool {
        self.written.contains_key(&device)
    }

    pub(super) fn add_directory(&mut self, device: Device, directory: Handle) {
        self.all.entry(device).or_insert(directory);
    }

    /// To be called before the first write to `device`.
    pub(super) fn add_file(&mut self, device: Device, file: Handle) {
        self.all.entry(device).or_insert_with(|| file.clone());
        self.written.entry(device).or_insert(file);
    }

    /// The file systems that need a syncfs.
    pub(super) fn to_sync(&self) -> impl Iterator<Item = &Handle> {
        self.all.values()
    }

    /// The file systems whose device cache must be flushed after the syncfs. A checkpoint itself flushes the device of
    /// its snapshot, which suffices if no other is written to.
    pub(super) fn to_flush(&self) -> impl Iterator<Item = &Handle> {
        self.written.values().filter(|_| self.written.len() > 1)
    }
}
