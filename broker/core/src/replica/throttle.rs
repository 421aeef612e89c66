//! Limits the average byte rate of replication to replicas outside the ISR.
//!
//! Each read adds a debt in time, and no read starts until the debt is paid. A read may exceed the budget, so a batch
//! of any size passes at any rate, followed by a proportionally long pause.

use crate::MonoTime;
/// Maximum credit that builds up while idle, which bounds a burst. A burst delays acknowledgements on the same disks.
const BURST_NS: u64 = 20_000_000;

/// The size of one read, as time at the configured rate.
const PORTION_NS: u64 = 2_000_000;

/// Smaller reads are not worth their overhead.
const MIN_PORTION_BYTES: usize = 64 << 10;

/// A rate limiter in bytes per second. A rate of 0 is unlimited.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Throttle {
    rate: u64,
    /// Monotonic time at which the debt is paid.
    paid_at: MonoTime,
}

impl Throttle {
    /// Creates a throttle of `rate` bytes per second; 0 is unlimited.
    #[must_use]
    pub(crate) fn new(rate: u64) -> Throttle {
        Throttle {
            rate,
            paid_at: MonoTime::ZERO,
        }
    }

    /// Changes the rate and clears the debt. Otherwise one batch sent at a byte per second would block reads for days.
    pub(crate) fn set_rate(&mut self, rate: u64) {
        if rate != self.rate {
            *self = Throttle::new(rate);
        }
    }

    /// Whether a read may start.
    #[must_use]
    pub(crate) fn is_open(&self, now: MonoTime) -> bool {
        self.rate == 0 || self.paid_at <= now
    }

    /// Monotonic time at which the next read may start.
    #[must_use]
    pub(crate) fn opens_at(&self) -> MonoTime {
        self.paid_at
    }

    /// The recommended maximum size of one read, in bytes. Larger reads make the rate uneven.
    #[must_use]
    pub(crate) fn max_read_bytes(&self) -> usize {
        match self.rate {
            0 => usize::MAX,
            rate => {
                ((u128::from(rate) * u128::from(PORTION_NS) / 1_000_000_000) as usize).max(MIN_PORTION_BYTES)
            }
        }
    }

    /// Charges `bytes` to the throttle.
    pub(crate) fn charge(&mut self, now: MonoTime, bytes: usize) {
        let saved = now.saturating_sub(BURST_NS);
        self.paid_at = self.paid_at.max(saved).saturating_add(self.time(bytes));
    }

    /// Refunds `bytes` that were charged but not used.
    pub(crate) fn refund(&mut self, bytes: usize) {
        self.paid_at = self.paid_at.saturating_sub(self.time(bytes));
    }

    /// Nanoseconds that `bytes` take at the configured rate.
    fn time(&self, bytes: usize) -> u64 {
        match self.rate {
            0 => 0,
            rate => u64::try_from(bytes as u128 * 1_000_000_000 / u128::from(rate)).unwrap_or(u64::MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    /// Returns the bytes that pass in the ten seconds from `begin`, if a batch of this size is always waiting.
    fn passes(throttle: &mut Throttle, begin: u64, batch: usize) -> usize {
        let (mut now, mut bytes) = (begin, 0);
        while now < begin + 10 * SECOND {
            if throttle.is_open(MonoTime(now)) {
                throttle.charge(MonoTime(now), 2 * batch);
                throttle.refund(batch);
                bytes += batch;
            } else {
                now = throttle.opens_at().0;
            }
        }
        bytes
    }

    #[test]
    fn the_rate_holds_for_batches_of_any_size() {
        for (rate, batch) in [
            (1_000_000, 100),
            (1_000_000, 3_000_000),
            (7, 1),
            (1 << 40, 1 << 30),
        ] {
            let mut throttle = Throttle::new(rate);
            let ten_seconds = 10 * rate as usize;
            let burst = rate as usize / 10;
            for begin in [SECOND, 500 * SECOND] {
                let passed = passes(&mut throttle, begin, batch);
                assert!(
                    passed + batch >= ten_seconds && passed <= ten_seconds + burst + batch,
                    "{rate} {batch}: {passed}"
                );
            }
        }
    }

    #[test]
    fn a_new_pace_owes_nothing_of_the_old_one() {
        let mut throttle = Throttle::new(1);
        throttle.charge(MonoTime(SECOND), 1 << 20);
        throttle.set_rate(1);
        assert!(!throttle.is_open(MonoTime(100 * SECOND)));
        throttle.set_rate(1_000_000);
        assert!(throttle.is_open(MonoTime(SECOND)));
        let passed = passes(&mut throttle, SECOND, 1_000);
        assert!((9_900_000..=10_200_000).contains(&passed), "{passed}");
    }

    #[test]
    fn without_a_rate_it_is_always_open() {
        let mut throttle = Throttle::new(0);
        throttle.charge(MonoTime(5), usize::MAX);
        assert!(throttle.is_open(MonoTime(5)));
    }
}
