//! Scheduler state that is shared by all shards on one device.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::rounds::CheckpointRounds;
use super::traffic::TrafficMeter;
use super::window::Window;
use super::write_budget::WriteBudget;

/// The queue of one device. Clones share it; give one to each store whose segments are on the device.
///
/// The default one keeps as much background work in flight as the device takes without delaying journal writes much.
#[derive(Debug, Clone, Default)]
pub struct DeviceQueue(pub(super) Arc<Shared>);

#[derive(Debug, Default)]
pub(super) struct Shared {
    pub(super) window: Window,
    /// Operations of one lane do not wait for those of the other.
    pub(super) write_back: Arc<Lane>,
    pub(super) background: Arc<Lane>,
    pub(super) contended_until: AtomicU64,
    write_budget: WriteBudget,
    rounds: CheckpointRounds,
    traffic: TrafficMeter,
}

impl DeviceQueue {
    /// Creates a queue that keeps at most about `limit` bytes of background work ahead of a journal write.
    #[must_use]
    pub fn new(limit: u64) -> DeviceQueue {
        let mut shared = Shared::default();
        shared.window.fixed = Some(limit.clamp(8 << 10, 1 << 40));
        DeviceQueue(Arc::new(shared))
    }

    /// The bytes of background work that may now be ahead of a journal write.
    #[doc(hidden)]
    #[must_use]
    pub fn window_bytes(&self) -> u64 {
        self.0.window.bytes()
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

    #[inline]
    pub(crate) fn traffic(&self) -> &TrafficMeter {
        &self.0.traffic
    }
}

/// The total cost of all tickets ever taken, of those whose operation has started, and of those released.
#[derive(Debug, Default)]
pub(super) struct Lane {
    taken: AtomicU64,
    pub(super) started: AtomicU64,
    pub(super) released: AtomicU64,
}

/// A position in a lane, released on drop. Tickets are admitted in the order in which they were taken, so no shard starves.
#[derive(Debug)]
pub(super) struct Ticket {
    lane: Arc<Lane>,
    position: u64,
    pub(super) cost: u64,
    has_started: bool,
}

impl Ticket {
    pub(super) fn take(lane: &Arc<Lane>, cost: u64) -> Ticket {
        Ticket {
            lane: Arc::clone(lane),
            position: lane.taken.fetch_add(cost, Relaxed),
            cost,
            has_started: false,
        }
    }

    pub(super) fn is_admitted(&self, limit: u64) -> bool {
        let ahead = self.position.saturating_sub(self.lane.released.load(Relaxed));
        ahead == 0 || ahead + self.cost <= limit
    }

    pub(super) fn start(&mut self) {
        if !std::mem::replace(&mut self.has_started, true) {
            self.lane.started.fetch_add(self.cost, Relaxed);
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.start();
        self.lane.released.fetch_add(self.cost, Relaxed);
    }
}
