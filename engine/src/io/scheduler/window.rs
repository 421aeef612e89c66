//! The window: how many bytes of background work a device may have in flight while producers are active.
//!
//! The *base* is the time that a producer's batch takes with no background work beside it. The window grows while batches take less than
//! the base plus an *allowance*, and shrinks while they take longer. If background work never pauses, a *probe* closes the window now and then.
//! So the base stays current, and a delay of the drive's own, or of the CPU, shrinks nothing for long.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const FIRST_BYTES: u64 = 256 << 10;
const MIN_BYTES: u64 = 64 << 10;
pub(super) const MAX_BYTES: u64 = 16 << 20;
/// The allowance, as a share of the base. It is never less than what a client can notice over a network.
const ALLOWANCE: f64 = 0.75;
const MIN_ALLOWANCE_NS: u64 = 150_000;
/// Busy producers leave the device no gaps, so background work gets a share only if they wait longer.
const BUSY_FACTOR: f64 = 3.0;
/// The most that one batch changes the window, unless batches are so slow that it would take seconds to respond.
const STEP: f64 = 0.1;
const RESPONSE_NS: u64 = 100_000_000;
/// A probe lasts this much longer than the device takes to become idle. Probes take one part in so many of the time.
const PROBE_NS: u64 = 20_000_000;
const PROBE_PARTS: u64 = 32;

/// A producer's wait for a batch.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    pub(super) took: u64,
    /// The background bytes that were in flight at some time during it.
    pub(super) beside: u64,
    pub(super) is_busy: bool,
    /// The usual duration of a background operation.
    pub(super) operation_ns: u64,
}

/// Shards update it without a lock, because a lost sample does not matter.
#[derive(Debug, Default)]
pub(super) struct Window {
    pub(super) fixed: Option<u64>,
    /// These two are 0 until they are measured.
    bytes: AtomicU64,
    base_ns: AtomicU64,
    /// When the base was last measured, or else the first batch was timed.
    measured_at: AtomicU64,
    probes_until: AtomicU64,
    rests_until: AtomicU64,
}

impl Window {
    pub(super) fn bytes(&self) -> u64 {
        let steered = Some(self.bytes.load(Relaxed)).filter(|it| *it > 0);
        self.fixed.or(steered).unwrap_or(FIRST_BYTES)
    }

    pub(super) fn allowance_ns(&self) -> u64 {
        MIN_ALLOWANCE_NS.max((self.base_ns.load(Relaxed) as f64 * ALLOWANCE) as u64)
    }

    /// When the next operation may start.
    pub(super) fn opens_at(&self) -> u64 {
        self.probes_until().max(self.rests_until.load(Relaxed))
    }

    pub(super) fn probes_until(&self) -> u64 {
        self.probes_until.load(Relaxed)
    }

    /// After an operation that was larger than the window, the device rests until it has had the window's bytes in flight on average.
    /// It still works a quarter of the time.
    pub(super) fn rest_after(&self, now: u64, bytes: u64, took: u64) {
        let window = self.bytes();
        if bytes > window && self.fixed.is_none() {
            let rest = took * (bytes - window).min(3 * window) / window;
            self.rests_until.store(now + rest, Relaxed);
        }
    }

    pub(super) fn observe(&self, now: u64, sample: Sample) {
        let Sample { took, beside, .. } = sample;
        if beside == 0 {
            self.measure_base(now, took);
        } else if self.measured_at.load(Relaxed) == 0 {
            self.measured_at.store(now, Relaxed);
        }
        let is_in_use = beside > 0 || now.saturating_sub(took) < self.rests_until.load(Relaxed);
        if self.fixed.is_some() || !is_in_use || now < self.probes_until() {
            return;
        }
        let length = (PROBE_NS + 2 * (sample.operation_ns + took)).min(5 * RESPONSE_NS);
        if now < self.measured_at.load(Relaxed).max(self.probes_until()) + PROBE_PARTS * length {
            self.steer(sample);
        } else {
            self.probes_until.store(now + length, Relaxed);
        }
    }

    /// The base rises only with time, so neither a short pause of the drive nor the producers' backlog at the start of a probe counts.
    fn measure_base(&self, now: u64, took: u64) {
        let elapsed = now
            .saturating_sub(self.measured_at.swap(now, Relaxed))
            .min(3 * RESPONSE_NS);
        let base = match self.base_ns.load(Relaxed) {
            0 => took,
            base => ((3 * base + took) / 4).min(base + (base + MIN_ALLOWANCE_NS) * elapsed / RESPONSE_NS),
        };
        self.base_ns.store(base, Relaxed);
    }

    fn steer(&self, sample: Sample) {
        let factor = if sample.is_busy { BUSY_FACTOR } else { 1.0 };
        // A batch that is this much faster than the background operations has not waited for them.
        let has_waited = 8 * sample.took >= sample.operation_ns;
        let delay = sample.took.saturating_sub(self.base_ns.load(Relaxed)) * u64::from(has_waited);
        let room = (1.0 - delay as f64 / (factor * self.allowance_ns() as f64)).max(-1.0);
        // A window that is mostly empty is not put to the test.
        if room < 0.0 || sample.beside == 0 || 3 * sample.beside >= self.bytes() {
            let step = (self.base_ns.load(Relaxed) as f64 / (2 * RESPONSE_NS) as f64).clamp(STEP, 0.5);
            let bytes = (self.bytes() as f64 * (1.0 + step * room)) as u64;
            self.bytes.store(bytes.clamp(MIN_BYTES, MAX_BYTES), Relaxed);
        }
    }
}
