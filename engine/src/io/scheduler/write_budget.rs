//! Limits the small synced writes of a drive. Each wears a whole block and counts against a cloud volume's quota.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const SECOND_NS: u64 = 1_000_000_000;
/// The writes that an idle drive takes at once, unless that is over a tenth of its budget.
const MAX_BURST: u64 = 256;

/// Hands out times at an even rate, in the order of the requests. Unlimited by default.
#[derive(Debug, Default)]
pub(crate) struct WriteBudget {
    interval_ns: AtomicU64,
    burst_ns: AtomicU64,
    next_slot: AtomicU64,
}

impl WriteBudget {
    pub(super) fn set(&self, per_second: u64) {
        let burst = (per_second / 10).min(MAX_BURST);
        let interval = match per_second - burst {
            0 => 0,
            steady => SECOND_NS.div_ceil(steady),
        };
        self.interval_ns.store(interval, Relaxed);
        self.burst_ns.store(burst * interval, Relaxed);
    }

    /// Returns the time from which one write may be issued.
    #[inline]
    pub(crate) fn reserve(&self, now: u64) -> u64 {
        let interval = self.interval_ns.load(Relaxed);
        if interval == 0 {
            return now;
        }
        self.next_slot
            .fetch_max(now.saturating_sub(self.burst_ns.load(Relaxed)), Relaxed);
        self.next_slot.fetch_add(interval, Relaxed)
    }
}
