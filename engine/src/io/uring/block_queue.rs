//! Keeps a shard's thread from sleeping in the block layer.
//!
//! io_uring starts direct I/O on the submitting thread. That thread sleeps when the device's queue is full, and on ext4 also while the
//! commit of the file's inode is being written. So a request starts there only while the queue has room and the device responds.
//! Otherwise it goes to one of the kernel's worker threads, which costs a wake-up.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::clock;

/// A device that has requests and has completed none for this long may hang. A wake-up is a hundredth of that.
const SILENT_NS: u64 = 2_000_000;
/// A device that has had no request for this long may have begun to hang meanwhile.
const UNUSED_NS: u64 = 200_000_000;

/// The requests that all shards have at one block device.
#[derive(Debug)]
pub struct BlockQueue {
    /// The requests that may start on a shard's thread.
    depth: u64,
    request_bytes: u64,
    in_flight: AtomicU64,
    /// When a request last completed, or the first of those in flight began.
    progressed_at: AtomicU64,
}

/// An operation's requests, until it is dropped.
#[derive(Debug)]
pub(super) struct Occupancy {
    queue: Arc<BlockQueue>,
    requests: u64,
    pub(super) may_block: bool,
}

impl BlockQueue {
    /// For a device that queues `depth` requests, and splits an operation into requests of `request_bytes`.
    #[must_use]
    pub fn new(depth: u64, request_bytes: u64) -> BlockQueue {
        BlockQueue {
            // The file system and other processes have requests too.
            depth: depth - depth / 4,
            request_bytes: request_bytes.max(1),
            in_flight: 0.into(),
            progressed_at: 0.into(),
        }
    }

    pub(super) fn occupy(self: &Arc<BlockQueue>, now: u64, bytes: usize) -> Occupancy {
        let requests = (bytes as u64).div_ceil(self.request_bytes).max(1);
        let ahead = self.in_flight.fetch_add(requests, Relaxed);
        let is_silent = match ahead {
            0 => now > self.progressed_at.swap(now, Relaxed) + UNUSED_NS,
            _ => now > self.progressed_at.load(Relaxed) + SILENT_NS,
        };
        Occupancy {
            queue: Arc::clone(self),
            requests,
            may_block: is_silent || ahead + requests > self.depth,
        }
    }
}

impl Drop for Occupancy {
    fn drop(&mut self) {
        self.queue.progressed_at.store(clock::now().mono, Relaxed);
        self.queue.in_flight.fetch_sub(self.requests, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: usize = 1 << 10;

    #[test]
    fn a_request_starts_on_the_shard_only_while_the_queue_has_room() {
        let queue = Arc::new(BlockQueue::new(32, 256 << 10));
        let held: Vec<_> = (0..7).map(|_| queue.occupy(1, 1000 * KIB)).collect();
        assert_eq!(held.iter().position(|it| it.may_block), Some(6));
        drop(held);
        assert!(!queue.occupy(1, 1000 * KIB).may_block);
    }

    #[test]
    fn a_device_that_is_silent_or_unused_is_left_to_the_workers() {
        let queue = Arc::new(BlockQueue::new(1024, 256 << 10));
        let first = queue.occupy(2 * UNUSED_NS, 4 * KIB);
        let second = queue.occupy(2 * UNUSED_NS + SILENT_NS, 4 * KIB);
        let third = queue.occupy(2 * UNUSED_NS + SILENT_NS + 1, 4 * KIB);
        assert_eq!([first, second, third].map(|it| it.may_block), [true, false, true]);
        let responded_at = queue.progressed_at.load(Relaxed);
        assert!(!queue.occupy(responded_at + UNUSED_NS, 4 * KIB).may_block);
    }
}
