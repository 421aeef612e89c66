//! Counters, gauges and histograms of a shard.
//!
//! The shard's thread is the only writer. Any thread may read at any time, without blocking the data path. All accesses
//! are relaxed: each value is exact, but different values may be from slightly different moments. Each metric is
//! defined once, in `table.rs`; /metrics and ClusterInfo derive from it.

mod followers;
pub(crate) mod latency;
pub mod meter;
mod publish;
mod recent;
pub mod stages;
mod table;
pub(crate) mod timeline;

use std::sync::atomic::{AtomicU64, Ordering};

pub use followers::Followers;
pub(crate) use recent::RecentLatency;
pub use table::{METRICS, ShardStats};

/// A metric value that its shard writes and other threads read.
#[derive(Debug, Default)]
pub struct MetricCell(AtomicU64);

impl MetricCell {
    /// Adds `n`. Only the owning shard calls this, so load and store need not be one operation.
    #[inline]
    pub fn add(&self, n: u64) {
        self.set(self.get().wrapping_add(n));
    }

    /// Subtracts `n`, saturating at 0.
    #[inline]
    pub(crate) fn sub(&self, n: u64) {
        self.set(self.get().saturating_sub(n));
    }

    /// Sets the value.
    #[inline]
    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    /// The value.
    #[must_use]
    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// One metric value per label.
#[derive(Debug)]
pub struct Group<const N: usize>([MetricCell; N]);

impl<const N: usize> Default for Group<N> {
    fn default() -> Group<N> {
        Group(std::array::from_fn(|_| MetricCell::default()))
    }
}

impl<const N: usize> std::ops::Deref for Group<N> {
    type Target = [MetricCell; N];

    fn deref(&self) -> &[MetricCell; N] {
        &self.0
    }
}

/// Why a replica truncated its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TruncationKind {
    /// The log diverged from the leader's.
    Diverged,
    /// Only a leader epoch without records was removed from the epoch table.
    EmptyEpoch,
    /// A full resync: the log had nothing in common with the leader's, or the leader has deleted the records that
    /// follow it.
    BegunAnew,
    /// The replica was fenced, and is resynced from its leader.
    Suspect,
}

impl TruncationKind {
    /// Every cause, in the order of the enum.
    pub const ALL: &[TruncationKind] = &[
        TruncationKind::Diverged,
        TruncationKind::EmptyEpoch,
        TruncationKind::BegunAnew,
        TruncationKind::Suspect,
    ];

    /// The metric label.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            TruncationKind::Diverged => "diverged",
            TruncationKind::EmptyEpoch => "empty_epoch",
            TruncationKind::BegunAnew => "begun_anew",
            TruncationKind::Suspect => "suspect",
        }
    }
}

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Only grows.
    Counter,
    /// Goes up and down.
    Gauge,
}

/// The definition of one metric.
#[derive(Debug)]
pub struct Metric {
    /// Name without prefix; with its unit at the end.
    pub name: &'static str,
    /// The help text.
    pub help: &'static str,
    /// Counter or gauge.
    pub kind: Kind,
    /// Whether the metric is exported per shard, because a sum would be meaningless.
    pub by_shard: bool,
    /// Reads the value.
    pub get: fn(&ShardStats) -> u64,
}

/// Upper bounds of the histogram's buckets, in nanoseconds: 16 us doubling to about 8.6 s.
pub const BOUNDS: [u64; 20] = {
    let mut bounds = [0; 20];
    let mut at = 0;
    while at < 20 {
        bounds[at] = 16_384 << at;
        at += 1;
    }
    bounds
};

/// A histogram of durations.
#[derive(Debug, Default)]
pub struct Histogram {
    buckets: [MetricCell; BOUNDS.len() + 1],
    sum: MetricCell,
}

impl Histogram {
    /// Counts a duration.
    #[inline]
    pub fn record(&self, nanos: u64) {
        // Each bound is twice the one before.
        let doublings = u64::BITS - (nanos.saturating_sub(1) / BOUNDS[0]).leading_zeros();
        let at = BOUNDS.len().min(doublings as usize);
        self.buckets[at].add(1);
        self.sum.add(nanos);
    }

    /// The counts per bucket (not cumulative; the last is the overflow bucket) and the sum in nanoseconds.
    #[must_use]
    pub fn read(&self) -> ([u64; BOUNDS.len() + 1], u64) {
        (std::array::from_fn(|at| self.buckets[at].get()), self.sum.get())
    }
}

#[cfg(test)]
mod tests {
    use ringfence_protocol::error::WireError;

    use super::*;

    #[test]
    fn a_struct_literal_has_the_internal_metrics_too() {
        let stats = ShardStats {
            connections: MetricCell::default(),
            ..ShardStats::default()
        };
        stats.connections.set(2);
        stats.groups.set(3);
        let read = |name| (METRICS.iter().find(|metric| metric.name == name).unwrap().get)(&stats);
        assert_eq!((read("connections"), read("groups")), (2, 3));
    }

    #[test]
    fn durations_fall_into_the_bucket_that_bounds_them() {
        let histogram = Histogram::default();
        for nanos in [0, 16_384, 16_385, u64::from(u32::MAX), u64::MAX / 4] {
            histogram.record(nanos);
        }
        let (buckets, sum) = histogram.read();
        assert_eq!(buckets[0], 2);
        assert_eq!(buckets[1], 1);
        assert_eq!(buckets[18], 1);
        assert_eq!(buckets[20], 1);
        assert_eq!(sum, 32_769 + u64::from(u32::MAX) + u64::MAX / 4);
    }

    #[test]
    fn every_error_has_its_counter() {
        let stats = ShardStats::default();
        for error in WireError::ALL {
            stats.error(*error);
        }
        assert!(stats.errors.iter().all(|count| count.get() == 1));
        assert_eq!(stats.refused_no_space.get(), 1);
    }
}
