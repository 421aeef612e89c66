//! Chooses between the journal and the segment for each batch.
//!
//! The journal acknowledges soonest, so it takes light load and bursts. Once records queue for the device, the partitions whose backlog
//! is above the device's break-even size are *gathered*: their batches form runs, which are written once.

use super::costs::{DeviceCosts, Sample};
use super::load::{LoadMeter, Period};
use super::queue::Pace;
use crate::config::StoreConfig;
use crate::io::scheduler::{Traffic, TrafficMeter};
use crate::limits::BLOCK;
use crate::types::LogNo;

/// Load counts as paused after this long without an extent candidate. A saturated disk that several replicas share
/// stalls them for less.
const PAUSE_NS: u64 = 1_000_000_000;
/// Nanoseconds of pause that restore one byte of the burst allowance. If any pause restored all of it, each hiccup of
/// the device or the producers would send a whole burst through the journal again.
const NS_PER_BURST_BYTE: u64 = 4;
/// A burst also ends when records have queued for this long, or a slow device would take minutes to write it back.
const BURST_NS: u64 = 3_000_000_000;
/// Records queue if they wait this many times as long as the fastest journal write.
const QUEUEING_FACTOR: u64 = 4;
/// A wave lasts about this many times as long as the fastest extent, so that the pause at its end costs little.
const WAVE_FACTOR: u64 = 16;
/// A period ends after the dirty limit divided by this.
const PERIODS_PER_DIRTY_LIMIT: u64 = 8;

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
    /// Earlier bytes of the partition that are not yet durable.
    pub(crate) log_backlog: u64,
    /// A producer waits for it.
    pub(crate) is_awaited: bool,
}

/// Whether the journal could absorb a burst.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Slack {
    Ample,
    /// Write-back is far behind, so the next burst would find no room.
    Behind,
    /// The load is no burst: too much waits for the journal, or write-back has been outrun for seconds.
    Flooded,
}

/// A partition's part of the load.
#[derive(Debug, Clone, Copy, Default)]
struct LogLoad {
    /// The bytes that have arrived since the period with this number ended.
    after: u64,
    bytes: u64,
    /// Its mean backlog in that period, if its batches are gathered.
    gathered: Option<u64>,
}

/// How gathering goes on although queues are short.
#[derive(Debug, Clone, Copy)]
struct Need {
    /// It ends only for a partition with less than this: below the break-even size, or light beside the others.
    least_backlog: u64,
    /// The mean backlog of the partitions that are gathered.
    log_backlog: u64,
}

#[derive(Debug)]
pub(crate) struct WritePolicy {
    large_bytes: u64,
    burst_bytes: u64,
    /// The burst allowance that extent candidates have used, and the time of the last candidate.
    used_bytes: u64,
    used_at: u64,
    meter: LoadMeter,
    /// The last period, if it had a backlog worth gathering.
    loaded: Option<Period>,
    /// By log number.
    logs: Vec<LogLoad>,
    /// Of the batches that this period has gathered: their bytes, and those times their partitions' backlog.
    gathered: (u64, u128),
    costs: DeviceCosts,
    /// The partition backlog from which gathering pays.
    threshold: u64,
    /// Set while the device keeps up only because of extents. Queues are then short, and would return with the journal.
    need: Option<Need>,
    fastest_frame_ns: u64,
    fastest_extent_ns: u64,
}

impl WritePolicy {
    pub(crate) fn new(cfg: &StoreConfig) -> WritePolicy {
        let large_bytes = cfg.extent_bytes.max(2 * BLOCK) as u64;
        WritePolicy {
            large_bytes,
            burst_bytes: cfg.burst_bytes,
            used_bytes: 0,
            used_at: 0,
            meter: LoadMeter::new(cfg.dirty_bytes / PERIODS_PER_DIRTY_LIMIT),
            loaded: None,
            logs: Vec::new(),
            gathered: (0, 0),
            costs: DeviceCosts::default(),
            threshold: threshold(None, large_bytes),
            need: None,
            fastest_frame_ns: u64::MAX,
            fastest_extent_ns: u64::MAX,
        }
    }

    /// Whether a write of `bytes` is worth a direct write on any device.
    pub(crate) fn is_large(&self, bytes: u64) -> bool {
        bytes >= self.large_bytes
    }

    #[inline(always)]
    pub(crate) fn route(&mut self, now: u64, batch: Arrival, slack: impl FnOnce() -> Slack) -> Route {
        self.meter.add(batch.bytes);
        let is_candidate = (self.loaded.is_some() && self.is_gathered(now, batch))
            || self.is_large(batch.log_backlog + batch.bytes);
        match is_candidate && (self.is_sustained(now, batch.bytes, slack()) || !batch.is_awaited) {
            true if self.is_large(batch.bytes) => Route::Direct,
            true => Route::Gathered,
            false => Route::Journal,
        }
    }

    /// Counts the batch. A partition's path is chosen once a period, from its share of the shard's backlog in the last one.
    fn is_gathered(&mut self, now: u64, batch: Arrival) -> bool {
        let Some(period) = self.loaded.as_ref().filter(|it| !it.is_stale(now)) else {
            return false;
        };
        let index = batch.log.0 as usize;
        if self.logs.len() <= index {
            self.logs.resize(index + 1, LogLoad::default());
        }
        let log = &mut self.logs[index];
        if log.after != period.number {
            let bytes = if log.after + 1 == period.number { log.bytes } else { 0 };
            let backlog = (period.backlog() as f64 * bytes as f64 / period.bytes.max(1) as f64) as u64;
            // Gathering can halve a backlog, so a smaller gap between the limits would let a partition swing.
            let is_gathered = match log.gathered {
                Some(_) => backlog > self.need.map_or(self.threshold, |it| it.least_backlog),
                None => {
                    backlog >= (self.threshold / 2).saturating_mul(5)
                        && is_queueing(period, self.fastest_frame_ns)
                }
            };
            *log = LogLoad {
                after: period.number,
                bytes: 0,
                gathered: is_gathered.then_some(backlog),
            };
        }
        log.bytes += batch.bytes;
        if let Some(backlog) = log.gathered {
            self.gathered.0 += batch.bytes;
            self.gathered.1 += u128::from(batch.bytes) * u128::from(backlog);
        }
        log.gathered.is_some()
    }

    /// Counts an extent candidate. Returns whether the burst allowance is used up.
    fn is_sustained(&mut self, now: u64, bytes: u64, slack: Slack) -> bool {
        let elapsed = now.saturating_sub(self.used_at);
        let earned = match slack {
            Slack::Ample => elapsed.saturating_sub(PAUSE_NS) / NS_PER_BURST_BYTE,
            Slack::Behind | Slack::Flooded => 0,
        };
        let has_queued = self
            .loaded
            .as_ref()
            .is_some_and(|it| is_queueing(it, self.fastest_frame_ns));
        let cost = match has_queued && elapsed < PAUSE_NS {
            _ if slack == Slack::Flooded => u64::MAX,
            true => bytes.max((self.burst_bytes as f64 * elapsed as f64 / BURST_NS as f64) as u64),
            false => bytes,
        };
        let used = self.used_bytes.saturating_sub(earned).saturating_add(cost);
        (self.used_bytes, self.used_at) = (used.min(self.burst_bytes), now);
        used > self.burst_bytes
    }

    /// How runs are formed and issued under the present load.
    pub(crate) fn pace(&self) -> Pace {
        let period = self.loaded.as_ref();
        let wave_ns = self.fastest_extent_ns.saturating_mul(WAVE_FACTOR);
        let ripe_bytes = self.threshold.min(self.large_bytes / 16) * 2;
        // Where the journal is no alternative, a run waits for as long as it takes to ripen.
        let to_ripen = self
            .need
            .map_or(0.0, |it| ripe_bytes as f64 / it.log_backlog as f64);
        Pace {
            ripe_bytes,
            linger_ns: period.map_or(0, |it| (it.wait_ns() as f64 * to_ripen.max(0.5)) as u64),
            wave_bytes: period.map_or(u64::MAX, |it| it.bytes_in(wave_ns)),
        }
    }

    /// What the device writes in `nanos` under the present load, if that is heavy.
    pub(crate) fn device_bytes_in(&self, nanos: u64) -> Option<u64> {
        let period = self.loaded.as_ref()?;
        Some((period.traffic.bytes as f64 * nanos as f64 / period.nanos as f64) as u64)
    }

    #[inline]
    pub(crate) fn note_frame(&mut self, nanos: u64) {
        self.fastest_frame_ns = self.fastest_frame_ns.min(nanos);
    }

    pub(crate) fn note_extent(&mut self, nanos: u64) {
        self.fastest_extent_ns = self.fastest_extent_ns.min(nanos);
    }

    /// Measures the load and the device, given the shard's backlog and all that it has written.
    #[inline]
    pub(crate) fn end_turn(&mut self, now: u64, backlog: u64, written: Traffic, device: &TrafficMeter) {
        if let Some(period) = self.meter.end_turn(now, backlog, written, device) {
            self.end_period(now, period);
        }
    }

    #[cold]
    fn end_period(&mut self, now: u64, period: Period) {
        let (bytes, weighted) = std::mem::take(&mut self.gathered);
        let traffic = period.traffic;
        let sample = Sample {
            ended_at: now,
            nanos: period.nanos,
            traffic,
            log_backlog: weighted.checked_div(bytes.into()).map(|it| it as u64),
        };
        let needed = sample.log_backlog.filter(|_| self.costs.needs_extents(&sample));
        let is_loaded = needed.is_some() || period.device_backlog() >= self.large_bytes / 2;
        // Large writes hide their fixed cost in the noise.
        let has_large_extents = traffic.extents > 0 && self.is_large(traffic.extent_bytes / traffic.extents);
        if is_loaded && period.is_busy() && is_queueing(&period, self.fastest_frame_ns) && !has_large_extents
        {
            self.costs.add(sample);
        }
        let break_even = self.costs.break_even(now);
        // The backlogs that the partitions were gathered with are those of the period before.
        let before = std::mem::replace(&mut self.loaded, is_loaded.then_some(period));
        let growth = period.backlog() as f64 / before.map_or(1, |it| it.backlog().max(1)) as f64;
        let needed = needed.map(|it| ((it as f64 * growth) as u64).max(1));
        self.threshold = threshold(break_even, self.large_bytes);
        self.need = needed.map(|log_backlog| Need {
            least_backlog: break_even.unwrap_or(0).max(log_backlog / 4).min(self.threshold),
            log_backlog,
        });
        tracing::trace!(
            ?period,
            backlog = period.backlog(),
            self.threshold,
            "a period of load has ended"
        );
    }
}

/// Whether the device was the limit, and not merely far away.
fn is_queueing(period: &Period, fastest_frame_ns: u64) -> bool {
    period.wait_ns() / QUEUEING_FACTOR >= fastest_frame_ns
}

/// A device that is not measured yet is taken to need only a few blocks of metadata per extent.
fn threshold(break_even: Option<u64>, large_bytes: u64) -> u64 {
    let size = break_even.unwrap_or(0);
    // From an eighth of a large batch on, halving the device's wear is worth some of the rate.
    let size = size.min((large_bytes / 8).max(size / 2));
    size.clamp(large_bytes / 40, large_bytes)
}
