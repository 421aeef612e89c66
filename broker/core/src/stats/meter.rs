//! Counters that also know their recent rates, without a timer. One shard writes them.

use ringfence_protocol::native::traffic::{Counts, Usage};

use super::MetricCell;

/// A window has 2^31 ns, about two seconds. A rate covers the previous window and the current one so far.
const WINDOW_BITS: u32 = 31;

/// The fields of [`Counts`], in order.
#[derive(Debug, Clone, Copy)]
pub enum Count {
    BytesIn,
    BytesOut,
    Requests,
    Errors,
    Throttled,
}

#[derive(Debug, Default)]
struct Counter {
    total: MetricCell,
    /// The total when the last active window began, and when the one before it did.
    marks: [MetricCell; 2],
}

#[derive(Debug, Default)]
pub struct Meter {
    last_window: MetricCell,
    counters: [Counter; 5],
}

impl Meter {
    #[inline]
    pub fn add<const N: usize>(&self, now: u64, amounts: [(Count, u64); N]) {
        if now >> WINDOW_BITS > self.last_window.get() {
            self.roll(now);
        }
        for (count, amount) in amounts {
            self.counters[count as usize].total.add(amount);
        }
    }

    #[cold]
    fn roll(&self, now: u64) {
        for counter in &self.counters {
            counter.marks[1].set(self.before_previous_window(now, counter));
            counter.marks[0].set(counter.total.get());
        }
        self.last_window.set(now >> WINDOW_BITS);
    }

    fn before_previous_window(&self, now: u64, counter: &Counter) -> u64 {
        match (now >> WINDOW_BITS).saturating_sub(self.last_window.get()) {
            0 => counter.marks[1].get(),
            1 => counter.marks[0].get(),
            _ => counter.total.get(),
        }
    }

    fn counts(&self, value: impl Fn(&Counter) -> u64) -> Counts {
        let [bytes_in, bytes_out, requests, errors, throttled] = self.counters.each_ref().map(value);
        Counts {
            bytes_in,
            bytes_out,
            requests,
            errors,
            throttled,
        }
    }

    pub fn total(&self) -> Counts {
        self.counts(|counter| counter.total.get())
    }

    /// Rates are rounded up, so that a single error shows.
    pub(crate) fn usage(&self, now: u64) -> Usage {
        let millis = ((1 << WINDOW_BITS) + now % (1 << WINDOW_BITS)) / 1_000_000;
        let rate = |counter: &Counter| {
            ((counter.total.get() - self.before_previous_window(now, counter)) * 1_000).div_ceil(millis)
        };
        Usage {
            per_second: self.counts(rate),
            total: self.total(),
        }
    }

    /// Roughly when it last counted.
    pub(crate) fn active_at(&self) -> u64 {
        self.last_window.get() << WINDOW_BITS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_follows_a_steady_load_and_ends_with_it() {
        let (meter, ms) = (Meter::default(), 1_000_000);
        for now in (10_000..30_000).map(|tick| tick * ms) {
            meter.add(now, [(Count::BytesOut, 10)]);
            assert!(now < 15_000 * ms || meter.usage(now).per_second.bytes_out.abs_diff(10_000) < 20);
        }
        assert!((1..10_000).contains(&meter.usage(31_000 * ms).per_second.bytes_out));
        let idle = meter.usage(35_000 * ms);
        assert_eq!(
            (idle.per_second, idle.total.bytes_out),
            (Counts::default(), 200_000)
        );
    }
}
