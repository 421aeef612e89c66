//! Measures from which backlog of a partition a synced write to its segment costs the device less than writing the bytes twice.
//!
//! A streamed byte takes `b` of the device's time, and a synced write of new blocks another `a`, for the file system's metadata, for its
//! operations or for its latency. Writing `n` bytes once costs `a + n·b`, and through the journal `2·n·b`, so they break even at `n = a / b`.

use std::collections::VecDeque;

use crate::io::scheduler::Traffic;

/// Each path is judged by the median of its last samples, so that a hiccup decides nothing.
const SAMPLES: usize = 5;
const MIN_SAMPLES: usize = 3;
/// Only extents correct an estimate that is too high, so they are tried again after this long.
const FORGET_NS: u64 = 60_000_000_000;
/// Only the journal shows that a device has become faster. It is tried again more rarely, because a wrong guess builds up a queue.
const FORGET_RATE_NS: u64 = 5 * FORGET_NS;
/// The share of the device's time from which a load does not fit through the journal, whose frames add to its bytes.
const FULL_SHARE: f64 = 0.9;
/// A sample counts as streamed if extents are at most one part in so many of its bytes.
const STREAMED_PARTS: u64 = 16;

/// What the device has written in one period.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    pub(super) ended_at: u64,
    pub(super) nanos: u64,
    pub(super) traffic: Traffic,
    /// The mean backlog of the partitions whose batches were gathered, if there were any.
    pub(super) log_backlog: Option<u64>,
}

impl Sample {
    /// Runs grow with their partitions' backlog, so their fixed cost equals the bytes that they save at this one.
    fn break_even(&self, ns_per_byte: f64) -> Option<f64> {
        let fixed_cost = self.nanos as f64 / ns_per_byte - self.traffic.bytes as f64;
        Some(self.log_backlog? as f64 * fixed_cost / self.traffic.extent_bytes as f64)
    }
}

#[derive(Debug, Default)]
pub(super) struct DeviceCosts {
    ns_per_byte: VecDeque<f64>,
    streamed_at: u64,
    direct: VecDeque<Sample>,
}

impl DeviceCosts {
    /// Records must have queued for the device during the sample.
    pub(super) fn add(&mut self, sample: Sample) {
        let Traffic {
            bytes, extent_bytes, ..
        } = sample.traffic;
        if extent_bytes > bytes / STREAMED_PARTS {
            push(&mut self.direct, sample);
        } else if bytes > 0 {
            push(&mut self.ns_per_byte, sample.nanos as f64 / bytes as f64);
            self.streamed_at = sample.ended_at;
        }
    }

    fn ns_per_byte(&self) -> Option<f64> {
        median(self.ns_per_byte.iter().copied().collect())
    }

    /// Whether the device would fall behind if the extents of this period were written twice.
    pub(super) fn needs_extents(&self, period: &Sample) -> bool {
        let bytes = (period.traffic.bytes + period.traffic.extent_bytes) as f64;
        let is_too_much = |ns_per_byte| bytes * ns_per_byte > FULL_SHARE * period.nanos as f64;
        period.ended_at < self.streamed_at + FORGET_RATE_NS && self.ns_per_byte().is_some_and(is_too_much)
    }

    /// `None` until both paths have been measured.
    pub(super) fn break_even(&self, now: u64) -> Option<u64> {
        let ns_per_byte = self.ns_per_byte()?;
        let recent = self.direct.iter().filter(|it| now < it.ended_at + FORGET_NS);
        let sizes: Vec<_> = recent.filter_map(|it| it.break_even(ns_per_byte)).collect();
        Some(sizes)
            .filter(|it| it.len() >= MIN_SAMPLES)
            .and_then(median)
            .map(|size| size as u64)
    }
}

fn push<T>(samples: &mut VecDeque<T>, sample: T) {
    if samples.len() == SAMPLES {
        samples.pop_front();
    }
    samples.push_back(sample);
}

fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}
