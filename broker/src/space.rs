//! Space of the file systems that hold the segments and the journal, as the control thread saw it last: shards must not
//! ask the kernel, which may wait for a disk.

use std::sync::atomic::{AtomicU64, Ordering};

/// How much there is. All zero until somebody looked.
#[derive(Debug, Default)]
pub struct DiskSpace {
    pub(crate) segments: Usage,
    pub(crate) journal: Usage,
}

impl DiskSpace {
    /// Sets the total bytes of the segments' file system, and how many of them this process may still use.
    pub fn set(&self, total: u64, free: u64) {
        self.segments.set(total, free);
    }

    /// Both, when they are known.
    #[must_use]
    pub fn get(&self) -> Option<(u64, u64)> {
        self.segments.get()
    }
}

/// Total and free bytes of one file system.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    total: AtomicU64,
    free: AtomicU64,
}

impl Usage {
    pub(crate) fn set(&self, total: u64, free: u64) {
        self.free.store(free, Ordering::Relaxed);
        self.total.store(total, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> Option<(u64, u64)> {
        let total = self.total.load(Ordering::Relaxed);
        (total > 0).then(|| (total, self.free.load(Ordering::Relaxed)))
    }
}
