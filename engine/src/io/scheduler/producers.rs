//! What a shard's producers send, and how long they wait. One batch at a time is timed, until it is durable.

use std::sync::atomic::Ordering::Relaxed;

use super::device::Shared;
use super::window::Sample;
use crate::types::{LogNo, Offset};

/// A batch is timed at most this often, so that the effect of a change of the window shows before much more is changed.
const SAMPLE_NS: u64 = 1_000_000;
/// Producers that send more in that time are busy.
const BUSY_BYTES: u64 = 8 << 10;
/// A batch that takes longer may have been truncated or deleted.
const LOST_NS: u64 = 2_000_000_000;

/// A batch, by the offset after it.
pub(crate) type BatchEnd = (LogNo, Offset);

#[derive(Debug, Default)]
pub(super) struct Producers {
    /// With the background bytes that had been released when it was accepted.
    timed: Option<(BatchEnd, u64)>,
    /// When the last timed batch was accepted, and the bytes since.
    since: u64,
    bytes: u64,
    /// The bytes between the last two timed batches, if the producers are busy.
    pub(super) busy_bytes: Option<u64>,
}

impl Producers {
    #[inline(always)]
    pub(super) fn on_append(&mut self, now: u64, device: &Shared, batch: BatchEnd, bytes: u64) {
        self.bytes += bytes;
        let elapsed = now.saturating_sub(self.since);
        if elapsed >= self.timed.map_or(SAMPLE_NS, |_| LOST_NS) {
            self.busy_bytes = Some(self.bytes).filter(|it| *it >= BUSY_BYTES * (elapsed / SAMPLE_NS));
            self.timed = Some((batch, device.background.released.load(Relaxed)));
            (self.since, self.bytes) = (now, 0);
        }
    }

    #[inline]
    pub(super) fn on_durable(&mut self, now: u64, device: &Shared, durable: BatchEnd, operation_ns: u64) {
        let is_covered = |((log, end), _): &mut (BatchEnd, u64)| *log == durable.0 && *end <= durable.1;
        if let Some((_, released)) = self.timed.take_if(is_covered) {
            let sample = Sample {
                took: now.saturating_sub(self.since),
                beside: device.background.started.load(Relaxed).saturating_sub(released),
                is_busy: self.busy_bytes.is_some(),
                operation_ns,
            };
            device.window.observe(now, sample);
        }
    }
}
