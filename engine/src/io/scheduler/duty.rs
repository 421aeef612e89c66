//! Backs background work off when the device is throttled.
//!
//! Cloud volumes and virtual machines have I/O quotas, and block all I/O until the next period once a quota is used up.
//! A short queue does not help then; only less work does.

/// Background work runs at the start of each period. All shards have the same clock, so they pause together.
const PERIOD_NS: u64 = 20_000_000;
const MIN_SHARE: f64 = 0.65;
/// An operation is a stall when it takes this long, and several times longer than usual.
const STALL_NS: u64 = 3_000_000;
const STALL_FACTOR: u64 = 8;
/// The usual period of a quota. A stall's length shows by what share of the period the quota was exceeded.
const QUOTA_NS: u64 = 100_000_000;
const MARGIN: f64 = 0.02;
const RECOVERY_PER_NS: f64 = 0.01 / 1e9;

#[derive(Debug, Default)]
pub(super) struct DutyCycle {
    /// The share of each period that is paused, as of `changed_at`.
    pause: f64,
    changed_at: u64,
    usual_ns: u64,
    stalled_at: Option<u64>,
}

impl DutyCycle {
    fn pause(&self, now: u64) -> f64 {
        (self.pause - now.saturating_sub(self.changed_at) as f64 * RECOVERY_PER_NS).max(0.0)
    }

    /// Records the duration of a background operation on a contended device.
    pub(super) fn observe(&mut self, now: u64, took: u64) {
        let stall = STALL_NS.max(STALL_FACTOR * self.usual_ns);
        self.usual_ns = (31 * self.usual_ns + took.min(stall)) / 32;
        if took <= stall || self.stalled_at.is_some_and(|at| now < at + QUOTA_NS / 2) {
            return;
        }
        // A quota causes stalls in consecutive periods. Backing off does not help against other stalls.
        if self
            .stalled_at
            .replace(now)
            .is_some_and(|at| now < at + 2 * QUOTA_NS)
        {
            self.pause = (self.pause(now) + took as f64 / QUOTA_NS as f64 + MARGIN).min(1.0 - MIN_SHARE);
            self.changed_at = now;
        }
    }

    /// The end of the current pause, if any.
    pub(super) fn paused_until(&self, now: u64) -> Option<u64> {
        let left = PERIOD_NS - now % PERIOD_NS;
        ((left as f64) < self.pause(now) * PERIOD_NS as f64).then_some(now + left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalls_cause_bounded_pauses_that_wear_off() {
        const SECOND: u64 = 1_000_000_000;
        let percent = |duty: &DutyCycle, from| {
            (0..100)
                .filter(|n| duty.paused_until(from + n * PERIOD_NS / 100 + 1).is_some())
                .count()
        };
        let mut duty = DutyCycle::default();
        duty.observe(SECOND / 4, 400_000);
        duty.observe(SECOND / 2, 20_000_000);
        duty.observe(SECOND - QUOTA_NS, 20_000_000);
        assert_eq!(percent(&duty, SECOND), 0, "isolated stalls are no quota");
        duty.observe(SECOND, 20_000_000);
        assert!((20..25).contains(&percent(&duty, SECOND)));
        duty.observe(SECOND + QUOTA_NS, SECOND);
        assert!((30..=35).contains(&percent(&duty, 2 * SECOND)));
        assert_eq!(percent(&duty, 60 * SECOND), 0);
    }
}
