//! Averages a shard's load over short periods: the bytes that arrive, and the *backlog* of those that are not yet durable.
//!
//! The backlog is averaged over time, not over batches. A drive may be quick for a moment and then pause, and batches that
//! are acknowledged together also return together.

use crate::io::scheduler::{Traffic, TrafficMeter};

const PERIOD_NS: u64 = 500_000_000;
/// A shard reports its writes in steps of this size, because all shards of the device update the same counters.
const REPORT_BYTES: u64 = 256 << 10;

/// The totals of one period.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Period {
    pub(super) number: u64,
    began_at: u64,
    pub(super) nanos: u64,
    /// The time with a backlog.
    busy_ns: u64,
    backlog_byte_ns: u128,
    pub(super) bytes: u64,
    /// What the shard has written, and what the whole device has.
    written_bytes: u64,
    pub(super) traffic: Traffic,
}

impl Period {
    pub(super) fn backlog(&self) -> u64 {
        (self.backlog_byte_ns / u128::from(self.nanos.max(1))) as u64
    }

    /// The backlog of the whole device, if its other shards wait as long for what they write.
    pub(super) fn device_backlog(&self) -> u64 {
        let shards = self.traffic.bytes as f64 / self.written_bytes.max(REPORT_BYTES) as f64;
        (self.backlog() as f64 * shards.max(1.0)) as u64
    }

    /// How long a byte has taken to become durable, by Little's law.
    pub(super) fn wait_ns(&self) -> u64 {
        (self.backlog_byte_ns / u128::from(self.bytes.max(1))) as u64
    }

    /// The bytes that arrive in `nanos`.
    pub(super) fn bytes_in(&self, nanos: u64) -> u64 {
        (self.bytes as f64 * nanos as f64 / self.nanos.max(1) as f64) as u64
    }

    pub(super) fn is_busy(&self) -> bool {
        self.busy_ns >= self.nanos / 4 * 3
    }

    /// Whether it says nothing about the present, because the shard has rested since.
    pub(super) fn is_stale(&self, now: u64) -> bool {
        now > self.began_at + self.nanos + 2 * PERIOD_NS
    }
}

#[derive(Debug, Default)]
pub(super) struct LoadMeter {
    /// A period also ends with this many bytes, so that a fast device is followed as closely as a slow one.
    period_bytes: u64,
    current: Period,
    /// The end of the last turn, and the backlog since.
    turn_at: u64,
    backlog: u64,
    /// The shard's writes that the device's meter has, and the device's totals when the period began.
    reported: Traffic,
    device_before: Traffic,
}

impl LoadMeter {
    pub(super) fn new(period_bytes: u64) -> LoadMeter {
        LoadMeter {
            period_bytes,
            ..LoadMeter::default()
        }
    }

    #[inline(always)]
    pub(super) fn add(&mut self, bytes: u64) {
        self.current.bytes += bytes;
    }

    /// Ends a turn, given the shard's totals. Returns the period if that ends too.
    #[inline]
    pub(super) fn end_turn(
        &mut self,
        now: u64,
        backlog: u64,
        written: Traffic,
        device: &TrafficMeter,
    ) -> Option<Period> {
        let elapsed = now.saturating_sub(std::mem::replace(&mut self.turn_at, now));
        let (before, period) = (std::mem::replace(&mut self.backlog, backlog), &mut self.current);
        period.busy_ns += if before > 0 { elapsed } else { 0 };
        period.backlog_byte_ns += u128::from(before) * u128::from(elapsed);
        period.nanos = now.saturating_sub(period.began_at);
        let has_ended = period.nanos >= PERIOD_NS || (period.bytes >= self.period_bytes && period.nanos > 0);
        if !has_ended && written.bytes < self.reported.bytes + REPORT_BYTES {
            return None;
        }
        let new = written - std::mem::replace(&mut self.reported, written);
        let totals = device.add(new);
        period.written_bytes += new.bytes;
        has_ended.then(|| {
            period.traffic = totals - std::mem::replace(&mut self.device_before, totals);
            let next = Period {
                number: period.number + 1,
                began_at: now,
                ..Period::default()
            };
            std::mem::replace(period, next)
        })
    }
}
