//! Chooses between the journal and the segment for each batch.
//!
//! The journal acknowledges soonest, so it takes light load, bursts and small appends. A batch goes directly to its
//! segment under sustained load, if the write is large enough: alone, or merged with the batches that queue for the
//! same partition.

use super::costs::{DeviceCosts, Progress};
use crate::config::StoreConfig;
use crate::journal::ExtentPlace;
use crate::types::LogNo;

/// Load counts as paused after this long without an extent candidate. A saturated disk that several replicas share
/// stalls them for less.
const PAUSE_NS: u64 = 1_000_000_000;
/// Nanoseconds of pause that restore one byte of the burst allowance. If any pause restored all of it, each hiccup of
/// the device or the producers would send a whole burst through the journal again.
const NS_PER_BURST_BYTE: u64 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    Journal,
    /// To the segment, together with its partition's next batches.
    Gathered,
    /// To the segment, at the end of this turn.
    Direct,
}

/// A batch that is being accepted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Arrival {
    pub(crate) log: LogNo,
    pub(crate) bytes: u64,
    /// Earlier bytes that are not yet durable, in the partition and in the shard.
    pub(crate) log_backlog: u64,
    pub(crate) shard_backlog: u64,
    /// A producer waits for it.
    pub(crate) is_awaited: bool,
    /// Write-back is far behind, so the next burst would find no room.
    pub(crate) is_behind: bool,
}

/// A moving average over about 16 batches.
#[derive(Debug, Clone, Copy, Default)]
struct Average(u64);

impl Average {
    fn add(&mut self, value: u64) -> u64 {
        self.0 = (15 * self.0 + value) / 16;
        self.0
    }
}

#[derive(Debug)]
pub(crate) struct WritePolicy {
    large_bytes: u64,
    burst_bytes: u64,
    /// The burst allowance that extent candidates have used, and the time of the last candidate.
    load_bytes: u64,
    load_at: u64,
    shard_backlog: Average,
    /// By log number.
    log_backlogs: Vec<Average>,
    costs: DeviceCosts,
}

impl WritePolicy {
    pub(crate) fn new(cfg: &StoreConfig) -> WritePolicy {
        let large_bytes = cfg.extent_bytes.max(ExtentPlace::LEAST) as u64;
        WritePolicy {
            large_bytes,
            burst_bytes: cfg.burst_bytes,
            load_bytes: 0,
            load_at: 0,
            shard_backlog: Average::default(),
            log_backlogs: Vec::new(),
            costs: DeviceCosts::new(large_bytes),
        }
    }

    /// Whether a write of `bytes` is worth a direct write on any device.
    pub(crate) fn is_large(&self, bytes: u64) -> bool {
        bytes >= self.large_bytes
    }

    /// The partition backlog from which batches are merged. About half of it is in flight, so a run gets the other
    /// half. From a quarter of a large batch on, halving the device's wear outweighs the latency that the journal might
    /// save.
    fn min_backlog(&self) -> u64 {
        (2 * self.costs.break_even()).min(self.large_bytes / 4)
    }

    /// A run that stays below this size falls back to the journal.
    pub(crate) fn min_run_bytes(&self) -> u64 {
        self.min_backlog() / 4
    }

    #[inline(always)]
    pub(crate) fn route(&mut self, now: u64, batch: Arrival) -> Route {
        let route = self.route_under_load(batch);
        if route != Route::Journal && (self.is_sustained(now, batch) || !batch.is_awaited) {
            return route;
        }
        Route::Journal
    }

    #[inline(always)]
    fn route_under_load(&mut self, batch: Arrival) -> Route {
        self.shard_backlog.add(batch.shard_backlog);
        if self.is_large(batch.bytes) {
            return Route::Direct;
        }
        if batch.bytes < ExtentPlace::LEAST as u64 {
            return Route::Journal;
        }
        let index = batch.log.0 as usize;
        if self.log_backlogs.len() <= index {
            self.log_backlogs.resize(index + 1, Average::default());
        }
        let expected = self.log_backlogs[index].add(batch.log_backlog + batch.bytes);
        match self.is_loaded() && expected >= self.min_backlog() {
            true => Route::Gathered,
            false => Route::Journal,
        }
    }

    /// Whether batches queue for the device. Otherwise gathering them would only add latency.
    fn is_loaded(&self) -> bool {
        self.shard_backlog.0 >= self.large_bytes / 2
    }

    /// Counts an extent candidate. Returns whether the burst allowance is used up.
    fn is_sustained(&mut self, now: u64, batch: Arrival) -> bool {
        let pause = now.saturating_sub(self.load_at).saturating_sub(PAUSE_NS);
        let earned = if batch.is_behind {
            0
        } else {
            pause / NS_PER_BURST_BYTE
        };
        let used = self.load_bytes.saturating_sub(earned).saturating_add(batch.bytes);
        (self.load_bytes, self.load_at) = (used.min(self.burst_bytes), now);
        used > self.burst_bytes
    }

    /// Updates the cost estimate; called at the end of each turn.
    pub(crate) fn observe(&mut self, now: u64, mut streamed: Progress, direct: Progress) {
        streamed.is_busy &= self.is_loaded() && !direct.is_busy;
        self.costs.observe(now, streamed, direct);
    }
}
