//! Scheduler state that is shared by all shards on one device.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::rounds::CheckpointRounds;
use super::write_budget::WriteBudget;

/// The queue of one device. Clones share it; give one to each store whose segments are on the device.
#[derive(Debug, Clone)]
pub struct DeviceQueue(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    limit: u64,
    /// The total cost of all tickets ever taken, and of those released.
    taken: AtomicU64,
    released: AtomicU64,
    contended_until: AtomicU64,
    write_budget: WriteBudget,
    rounds: CheckpointRounds,
}

/// A position in the queue, released on drop. Tickets are admitted in the order in which they were taken, so no shard
/// starves.
#[derive(Debug)]
pub(super) struct Ticket {
    queue: DeviceQueue,
    start: u64,
    cost: u64,
}

impl Default for DeviceQueue {
    fn default() -> DeviceQueue {
        DeviceQueue::new(768 << 10)
    }
}

impl DeviceQueue {
    /// Creates a queue that keeps at most about `limit` bytes of background work ahead of a journal write.
    #[must_use]
    pub fn new(limit: u64) -> DeviceQueue {
        DeviceQueue(Arc::new(Shared {
            limit: limit.clamp(8 << 10, 1 << 40),
            ..Shared::default()
        }))
    }

    /// Limits the journal writes of under 128 KiB, over all stores. Beyond it, records wait for more. 0 is unlimited.
    pub fn set_small_writes_per_second(&self, writes: u64) {
        self.0.write_budget.set(writes);
    }

    #[inline]
    pub(crate) fn write_budget(&self) -> &WriteBudget {
        &self.0.write_budget
    }

    #[inline]
    pub(crate) fn rounds(&self) -> &CheckpointRounds {
        &self.0.rounds
    }

    pub(super) fn limit(&self) -> u64 {
        self.0.limit
    }

    pub(super) fn take(&self, cost: u64) -> Ticket {
        Ticket {
            queue: self.clone(),
            start: self.0.taken.fetch_add(cost, Relaxed),
            cost,
        }
    }

    pub(super) fn contended_until(&self) -> u64 {
        self.0.contended_until.load(Relaxed)
    }

    pub(super) fn contend_until(&self, mono: u64) {
        self.0.contended_until.store(mono, Relaxed);
    }
}

impl Ticket {
    pub(super) fn is_admitted(&self, limit: u64) -> bool {
        let ahead = self.start.saturating_sub(self.queue.0.released.load(Relaxed));
        ahead == 0 || ahead + self.cost <= limit
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.queue.0.released.fetch_add(self.cost, Relaxed);
    }
}
