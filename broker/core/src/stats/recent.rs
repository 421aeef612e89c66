//! Mean and p99 of the last few seconds of a histogram, for readers that keep no history themselves.

use super::{BOUNDS, Histogram};
use crate::MonoTime;

const WINDOW_NS: u64 = 5_000_000_000;

type Reading = ([u64; BOUNDS.len() + 1], u64);

/// Covers between one and two windows.
#[derive(Debug, Default)]
pub(crate) struct RecentLatency {
    older: Reading,
    newer: Reading,
    rotates_at: MonoTime,
}

impl RecentLatency {
    /// Mean and p99 in nanoseconds; zeros when nothing was recorded. The p99 is interpolated within its bucket.
    pub(crate) fn update(&mut self, now: MonoTime, histogram: &Histogram) -> (u64, u64) {
        let (buckets, sum) = histogram.read();
        if now >= self.rotates_at {
            self.older = std::mem::replace(&mut self.newer, (buckets, sum));
            self.rotates_at = now.saturating_add(WINDOW_NS);
        }
        let counts = || buckets.iter().zip(self.older.0).map(|(now, then)| now - then);
        let total: u64 = counts().sum();
        let (mut rank, mut lower) = ((total * 99).div_ceil(100), 0);
        for (count, upper) in counts().zip(BOUNDS) {
            if rank <= count {
                lower += ((upper - lower) * rank).checked_div(count).unwrap_or(0);
                break;
            }
            (rank, lower) = (rank - count, upper);
        }
        (
            sum.wrapping_sub(self.older.1).checked_div(total).unwrap_or(0),
            lower,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_durations_leave_the_window() {
        let (histogram, mut recent) = (Histogram::default(), RecentLatency::default());
        assert_eq!(recent.update(MonoTime::ZERO, &histogram), (0, 0));
        (0..98).for_each(|_| histogram.record(100_000));
        (0..2).for_each(|_| histogram.record(1_000_000));
        assert_eq!(recent.update(MonoTime(WINDOW_NS), &histogram), (118_000, 786_432));
        histogram.record(10_000);
        assert_eq!(
            recent.update(MonoTime(2 * WINDOW_NS), &histogram),
            (10_000, BOUNDS[0])
        );
        assert_eq!(recent.update(MonoTime(3 * WINDOW_NS), &histogram), (0, 0));
    }
}
