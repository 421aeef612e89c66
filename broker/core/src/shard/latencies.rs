//! Measures a shard's disk and the round trips to its peers, for the controller's verdict on [slow brokers](crate::metadata::slowness).

use std::collections::VecDeque;

use super::backlog::Backlog;
use super::pings::Pings;
use crate::MonoTime;
use crate::metadata::slowness::{STALL_NS, is_outlier};

const MS: u64 = 1_000_000;
/// Between two measurements.
const INTERVAL_NS: u64 = 200 * MS;
/// Unless one stalls, it takes this many slow writes in a row.
const WRITES: u64 = 4;
/// Writes are forgotten after this long.
const WRITE_LIFETIME_NS: u64 = 5_000 * MS;
/// Long enough for a heartbeat, and for the peers to measure again.
const CLEARED_NS: u64 = 600 * MS;
/// What a byte may take on a healthy drive (200 MB/s), so that a broker that catches up is not slow.
const NS_PER_BYTE: u64 = 5;
/// What a byte of a bulk load may take before its write counts as stalled (10 MB/s), and the most that one write has.
const BULK_NS_PER_BYTE: u64 = 100;
const MAX_WRITE_BYTES: u64 = 16 << 20;
/// An evicted broker keeps up once it has gone this long without a backlog, or an operation that hangs for half as long.
const KEEPING_UP_NS: u64 = 5_000 * MS;

/// The journal writes of one interval.
#[derive(Debug, Clone, Copy)]
struct Writes {
    count: u64,
    fastest: u64,
}

impl Writes {
    const NONE: Writes = Writes {
        count: 0,
        fastest: u64::MAX,
    };
}

#[derive(Debug)]
pub(super) struct LatencyProbe {
    due_at: MonoTime,
    current: Writes,
    /// The intervals that had writes, newest first, each with its end.
    recent: VecDeque<(MonoTime, Writes)>,
    /// The shard's total at the end of the last interval.
    written_bytes: u64,
    /// Until then, the size of a write may explain why it has not ended.
    busy_until: MonoTime,
    pub(super) pings: Pings,
    pub(super) backlog: Backlog,
    /// The nanoseconds that waiting for a CPU may add to a write.
    pub(super) cpu_delay: u64,
    keeps_up_since: MonoTime,
    cleared_until: MonoTime,
}

impl LatencyProbe {
    pub(super) fn new() -> LatencyProbe {
        LatencyProbe {
            due_at: MonoTime::ZERO,
            current: Writes::NONE,
            recent: VecDeque::new(),
            written_bytes: 0,
            busy_until: MonoTime::ZERO,
            pings: Pings::default(),
            backlog: Backlog::default(),
            cpu_delay: 0,
            keeps_up_since: MonoTime::ZERO,
            cleared_until: MonoTime::ZERO,
        }
    }

    /// Notes that an injected fault has ended.
    pub(super) fn clear(&mut self, now: MonoTime) {
        (self.due_at, self.cleared_until) = (MonoTime::ZERO, now + CLEARED_NS);
        self.current = Writes::NONE;
        self.recent.clear();
    }

    /// Ends the interval early.
    pub(super) fn hurry(&mut self) {
        self.due_at = MonoTime::ZERO;
    }

    pub(super) fn is_cleared(&self, now: MonoTime) -> bool {
        now < self.cleared_until
    }

    #[inline]
    pub(super) fn on_write(&mut self, nanos: u64) {
        self.current.count += 1;
        self.current.fastest = self.current.fastest.min(nanos);
    }

    /// Returns whether a new interval begins.
    pub(super) fn begin_interval(&mut self, now: MonoTime) -> bool {
        // The caller's timer has jitter.
        let is_due = now + INTERVAL_NS / 4 >= self.due_at;
        if is_due {
            self.due_at = now + INTERVAL_NS;
            self.backlog.expire(now);
        }
        is_due
    }

    /// Ends the interval's writes, and returns the disk's latency. `oldest` is the start of the oldest write in flight.
    pub(super) fn disk(
        &mut self,
        now: MonoTime,
        written_bytes: u64,
        oldest: Option<MonoTime>,
    ) -> Option<u64> {
        let bytes = written_bytes.saturating_sub(std::mem::replace(&mut self.written_bytes, written_bytes));
        let Writes { count, fastest } = std::mem::replace(&mut self.current, Writes::NONE);
        if let Some(each) = bytes.checked_div(count) {
            let fastest = fastest.saturating_sub(each * NS_PER_BYTE);
            self.recent.push_front((now, Writes { count, fastest }));
        }
        self.recent.truncate(WRITES as usize);
        self.recent.retain(|(at, _)| now < at + WRITE_LIFETIME_NS);
        if let Some(excess) = (bytes.min(MAX_WRITE_BYTES) * BULK_NS_PER_BYTE).checked_sub(INTERVAL_NS) {
            self.busy_until = self.busy_until.max(now + excess);
        }
        // The last writes say nothing new until the large one has ended.
        if count == 0 && oldest.is_some() && now < self.busy_until {
            return None;
        }
        let waited = oldest.map(|at| now.since(at.max(self.busy_until)));
        waited.filter(|it| *it >= STALL_NS).max(self.fastest_write(now))
    }

    /// Whether writes of this latency are slow, but would not be with enough CPU time.
    pub(super) fn lacks_cpu(&self, nanos: u64) -> bool {
        is_outlier(nanos, 0) && nanos <= self.cpu_delay
    }

    fn fastest_write(&self, now: MonoTime) -> Option<u64> {
        let mut all = Writes::NONE;
        for (at, writes) in &self.recent {
            all.count += writes.count;
            all.fastest = all.fastest.min(writes.fastest);
            // Until the next write has had time to stall too.
            let lasted = all.fastest.min(at.since(self.busy_until));
            let has_stalled = lasted >= STALL_NS && now <= at + STALL_NS;
            if all.count >= WRITES || has_stalled {
                return Some(all.fastest);
            }
        }
        // A few fast writes are enough for a reference.
        Some(all.fastest).filter(|fastest| !is_outlier(*fastest, 0))
    }

    /// Whether the broker is evicted, but could rejoin its ISRs as soon as they need it.
    pub(super) fn keeps_up(
        &mut self,
        now: MonoTime,
        is_evicted: bool,
        oldest_write: Option<MonoTime>,
    ) -> bool {
        let hangs = oldest_write
            .into_iter()
            .chain(self.pings.oldest())
            .any(|at| now > at + KEEPING_UP_NS / 2);
        if !is_evicted || hangs || !self.backlog.keeps_pace() {
            self.keeps_up_since = now;
        }
        now >= self.keeps_up_since + KEEPING_UP_NS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The disk's latency in milliseconds after intervals with these writes, each of `bytes`.
    fn disk(intervals: &[&[u64]], bytes: u64) -> Option<u64> {
        let (mut probe, mut total) = (LatencyProbe::new(), 0);
        let latencies = (1..).zip(intervals).map(|(number, writes)| {
            writes.iter().for_each(|ms| probe.on_write(ms * MS));
            total += bytes * writes.len() as u64;
            probe.disk(MonoTime(number * INTERVAL_NS), total, None)
        });
        Vec::from_iter(latencies).pop()?.map(|nanos| nanos / MS)
    }

    #[test]
    fn only_a_disk_whose_writes_are_all_slow_is_slow() {
        assert_eq!(disk(&[&[1], &[50, 50], &[60, 50]], 0), Some(50));
        assert_eq!(disk(&[&[200, 1, 200, 200]], 0), Some(1));
        assert_eq!(disk(&[&[50]], 0), None);
        assert_eq!(disk(&[&[1]], 0), Some(1));
    }

    #[test]
    fn one_stall_counts_only_for_a_moment() {
        assert_eq!(disk(&[&[1; 9], &[900], &[]], 0), Some(900));
        assert_eq!(disk(&[&[1; 9], &[900], &[], &[]], 0), Some(1));
        assert_eq!(
            LatencyProbe::new().disk(MonoTime(STALL_NS), 0, Some(MonoTime::ZERO)),
            Some(STALL_NS)
        );
    }

    #[test]
    fn a_large_write_stalls_only_after_the_time_that_its_size_explains() {
        let (mut probe, bytes) = (LatencyProbe::new(), 10_000_000);
        let stalls = [200, 1_200, 1_300].map(|ms| probe.disk(MonoTime(ms * MS), bytes, Some(MonoTime::ZERO)));
        assert_eq!(stalls, [None, None, Some(STALL_NS)]);
    }

    #[test]
    fn slow_writes_count_no_longer_for_a_large_one_that_follows() {
        let (mut probe, bytes) = (LatencyProbe::new(), 10_000_000);
        (0..WRITES).for_each(|_| probe.on_write(80 * MS));
        let latencies = [200, 400].map(|ms| probe.disk(MonoTime(ms * MS), bytes, Some(MonoTime(100 * MS))));
        assert_eq!(latencies.map(|it| it.is_some()), [true, false]);
    }

    #[test]
    fn waits_for_a_cpu_explain_only_so_much() {
        let mut probe = LatencyProbe::new();
        probe.cpu_delay = 80 * MS;
        assert_eq!(
            [1, 50, 400].map(|ms| probe.lacks_cpu(ms * MS)),
            [false, true, false]
        );
    }

    #[test]
    fn large_writes_may_take_longer() {
        assert_eq!(disk(&[&[20; 4]], 4_000_000), Some(0));
    }
}
