//! Measures the size above which a synced write to a segment costs the device less than writing the bytes twice.
//!
//! A streamed byte takes `b` of the device's time, and a synced write of new blocks another `a`. Writing `n` bytes once costs
//! `a + n·b`, and through the journal `2·n·b`, so they break even at `n = a / b`.

/// Bytes per sample.
const SAMPLE_BYTES: u64 = 32 << 20;
/// Weight of a new sample.
const GAIN: f64 = 0.125;
/// Decay per journal sample; it halves the estimate in about 4 GiB.
const DECAY: f64 = 0.995;

/// The totals of one write path.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Progress {
    pub(crate) bytes: u64,
    pub(crate) writes: u64,
    /// A write is in flight.
    pub(crate) is_busy: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Sample {
    busy_ns: u64,
    bytes: u64,
    writes: u64,
}

/// Adds up a path's progress while it has writes in flight.
#[derive(Debug, Default)]
struct Meter {
    last: (u64, Progress),
    sum: Sample,
}

impl Meter {
    fn observe(&mut self, now: u64, progress: Progress) -> Option<Sample> {
        let (then, before) = std::mem::replace(&mut self.last, (now, progress));
        if before.is_busy {
            self.sum.busy_ns += now.saturating_sub(then);
            self.sum.bytes += progress.bytes - before.bytes;
            self.sum.writes += progress.writes - before.writes;
        }
        (self.sum.bytes >= SAMPLE_BYTES).then(|| std::mem::take(&mut self.sum))
    }
}

#[derive(Debug)]
pub(crate) struct DeviceCosts {
    streamed: Meter,
    direct: Meter,
    ns_per_byte: Option<f64>,
    break_even: f64,
    /// The estimate stays in this range.
    bounds: (f64, f64),
}

impl DeviceCosts {
    /// `ceiling` is the size from which a direct write is always cheaper.
    pub(crate) fn new(ceiling: u64) -> DeviceCosts {
        let ceiling = ceiling as f64;
        DeviceCosts {
            streamed: Meter::default(),
            direct: Meter::default(),
            ns_per_byte: None,
            break_even: ceiling / 4.0,
            bounds: (ceiling / 32.0, ceiling),
        }
    }

    pub(crate) fn break_even(&self) -> u64 {
        self.break_even as u64
    }

    /// `streamed` is journal and write-back, and counts as busy only under load and without extents.
    pub(crate) fn observe(&mut self, now: u64, streamed: Progress, direct: Progress) {
        if let Some(sample) = self.streamed.observe(now, streamed) {
            let cost = sample.busy_ns as f64 / sample.bytes as f64;
            self.ns_per_byte = Some(self.ns_per_byte.map_or(cost, |old| old + GAIN * (cost - old)));
            // Only extents correct an estimate that is too high, so it has to sink until they are tried again.
            self.break_even = (self.break_even * DECAY).max(self.bounds.0);
        }
        if let Some(sample) = self.direct.observe(now, direct) {
            self.learn(sample);
        }
    }

    fn learn(&mut self, sample: Sample) {
        let (bytes, writes) = (sample.bytes as f64, sample.writes.max(1) as f64);
        // Large writes hide their fixed cost in the noise.
        let Some(ns_per_byte) = self
            .ns_per_byte
            .filter(|ns| *ns > 0.0 && bytes / writes < self.bounds.1)
        else {
            return;
        };
        let size = (sample.busy_ns as f64 / ns_per_byte - bytes) / writes;
        self.break_even += GAIN * (size.clamp(self.bounds.0, self.bounds.1) - self.break_even);
    }
}
