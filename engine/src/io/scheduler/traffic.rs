//! Counts what all shards write to one device.

use std::ops::Sub;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Completed writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Traffic {
    /// Of frames, write-back and extents.
    pub(crate) bytes: u64,
    pub(crate) extent_bytes: u64,
    pub(crate) extents: u64,
}

impl Sub for Traffic {
    type Output = Traffic;

    fn sub(self, earlier: Traffic) -> Traffic {
        Traffic {
            bytes: self.bytes.saturating_sub(earlier.bytes),
            extent_bytes: self.extent_bytes.saturating_sub(earlier.extent_bytes),
            extents: self.extents.saturating_sub(earlier.extents),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct TrafficMeter {
    bytes: AtomicU64,
    extent_bytes: AtomicU64,
    extents: AtomicU64,
}

impl TrafficMeter {
    /// Adds a shard's latest writes, and returns the device's totals.
    pub(crate) fn add(&self, new: Traffic) -> Traffic {
        let add = |total: &AtomicU64, new: u64| total.fetch_add(new, Relaxed) + new;
        Traffic {
            bytes: add(&self.bytes, new.bytes),
            extent_bytes: add(&self.extent_bytes, new.extent_bytes),
            extents: add(&self.extents, new.extents),
        }
    }
}
