//! Measures how long a shard's thread waits for a CPU, which would otherwise pass for the latency of its disk.

use std::fs::File;
use std::io::Read;

const INTERVAL_NS: u64 = 200_000_000;
/// The intervals that are remembered. They outlast the controller's confirmation of a slow broker.
const INTERVALS: usize = 6;
/// A write and its sync each wake a worker and then the shard. This allows twice the mean wait for each.
const WAITS_PER_WRITE: u64 = 8;

/// The scheduler's totals for one thread.
#[derive(Debug, Clone, Copy)]
struct Totals {
    waited_ns: u64,
    waits: u64,
}

impl Totals {
    /// `None` if the kernel keeps no such statistics.
    fn read() -> Option<Totals> {
        let mut text = [0; 64];
        let len = File::open("/proc/thread-self/schedstat")
            .ok()?
            .read(&mut text)
            .ok()?;
        Totals::parse(std::str::from_utf8(&text[..len]).ok()?)
    }

    fn parse(text: &str) -> Option<Totals> {
        let mut fields = text.split_ascii_whitespace().skip(1);
        Some(Totals {
            waited_ns: fields.next()?.parse().ok()?,
            waits: fields.next()?.parse().ok()?,
        })
    }
}

#[derive(Debug, Default)]
pub(super) struct CpuWait {
    due_at: u64,
    last: Option<Totals>,
    /// Newest first.
    delays: [u64; INTERVALS],
}

impl CpuWait {
    /// Once per interval, returns the nanoseconds that the lack of a CPU may recently have added to a write.
    pub(super) fn measure(&mut self, now: u64) -> Option<u64> {
        if now < self.due_at {
            return None;
        }
        self.due_at = now + INTERVAL_NS;
        Some(self.record(Totals::read()?))
    }

    fn record(&mut self, totals: Totals) -> u64 {
        let last = self.last.replace(totals).unwrap_or(totals);
        let waited_ns = totals.waited_ns.saturating_sub(last.waited_ns);
        // A few waits prove no more than that the workers have waited as long again.
        let waits = totals.waits.saturating_sub(last.waits).max(WAITS_PER_WRITE / 2);
        self.delays.rotate_right(1);
        self.delays[0] = waited_ns / waits * WAITS_PER_WRITE;
        self.delays.into_iter().fold(0, u64::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_and_recent_waits_explain_a_slow_write() {
        let mut wait = CpuWait::default();
        let mut record = |text: &str| wait.record(Totals::parse(text).unwrap());
        assert_eq!(record("7 900000000 1000\n"), 0);
        // 100 ms in 1,000 waits, and then in 10.
        assert_eq!(record("8 1000000000 2000\n"), 800_000);
        for _ in 0..INTERVALS {
            assert_eq!(record("9 1100000000 2010\n"), 80_000_000);
        }
        assert_eq!(record("9 1100000000 2010\n"), 0);
    }
}
