//! Retention by bytes and time: when each log is examined, and where it should start. It changes no log itself.

use std::ops::Range;

use super::prerequisites::Missing;
use crate::canary::Canary;
use crate::clock::WallTime;
use crate::config::StoreConfig;
use crate::partition::damage::{Cause, Damage};
use crate::partition::log::{Listing, Log, LogState};
use crate::partition::segment::{IndexState, Segment, SegmentState};
use crate::types::{Now, Offset};

/// Partitions examined in one tick.
const CHECK_SLICE: usize = 256;
/// The longest pause between rounds. They also drive the cleaner and the expiry of producers, which must not wait for a
/// longer `retention_check_ms`.
const MAX_ROUND_MS: u64 = 5_000;
/// Producers are checked for expiry ten times per `producer.id.expiration.ms`, and at least this often.
const PRODUCER_CHECK_MS: u64 = 600_000;

#[derive(Debug, Default)]
pub(crate) struct Retention {
    next: usize,
    due: u64,
    /// Whether this round expires producers, which scans every table, and when that is next due.
    expires_producers: bool,
    producers_due: u64,
    /// With a `retention_check_ms` of several rounds: when segments are next deleted, and what this round does for that.
    deletion_due: Option<u64>,
    step: Step,
    /// The monotonic times at which the logs' settings are known to be current; `None` for always.
    lease: Option<Range<u64>>,
}

/// How far a round goes with expired segments.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    /// Only finds them.
    Find,
    /// Also rolls the active ones, so that they are sealed in time.
    Roll,
    #[default]
    Delete,
}

/// The logs to examine now.
pub(crate) struct Slice {
    pub(crate) logs: Range<usize>,
    pub(crate) expires_producers: bool,
    pub(crate) step: Step,
}

impl Retention {
    pub(crate) fn next_wake(&self) -> Option<u64> {
        Some(self.due)
    }

    /// After a lapse, the changes that were missed have the length of the new lease to arrive.
    pub(crate) fn renew_lease(&mut self, now: Now, until: u64) {
        let from = match &self.lease {
            None => 0,
            Some(lease) if now.mono < lease.end => lease.start,
            Some(_) => until,
        };
        self.lease = Some(from..until);
    }

    pub(crate) fn may_delete(&self, now: Now) -> bool {
        self.lease.as_ref().is_none_or(|lease| lease.contains(&now.mono))
    }

    /// The next slice of `count` logs, if one is due.
    pub(crate) fn poll(&mut self, now: Now, count: usize, cfg: &StoreConfig) -> Option<Slice> {
        if now.mono < self.due {
            return None;
        }
        if self.next == 0 {
            self.begin_round(now, cfg.producer_expiry_ms);
            self.step = self.next_step(now, cfg.retention_check_ms);
        }
        let logs = self.next..(self.next + CHECK_SLICE).min(count);
        (self.next, self.due) = if logs.end == count {
            (0, now.after_ms(cfg.retention_check_ms.min(MAX_ROUND_MS)))
        } else {
            (logs.end, now.mono)
        };
        Some(Slice {
            logs,
            expires_producers: self.expires_producers,
            step: self.step,
        })
    }

    /// A deletion could not begin, so the next round deletes too.
    pub(crate) fn retry_deletion(&mut self, now: Now) {
        self.deletion_due = Some(now.mono);
    }

    fn next_step(&mut self, now: Now, check_ms: u64) -> Step {
        let due = *self.deletion_due.get_or_insert(now.after_ms(check_ms));
        if check_ms <= MAX_ROUND_MS || now.mono >= due || Canary::RetentionIgnoresInterval.is_on() {
            self.deletion_due = Some(now.after_ms(check_ms));
            Step::Delete
        } else if now.after_ms(2 * MAX_ROUND_MS) >= due {
            Step::Roll
        } else {
            Step::Find
        }
    }

    fn begin_round(&mut self, now: Now, producer_expiry_ms: u64) {
        self.expires_producers = now.mono >= self.producers_due;
        if self.expires_producers {
            self.producers_due = now.after_ms(PRODUCER_CHECK_MS.min(producer_expiry_ms / 10));
        }
    }
}

/// A log to which retention applies now.
pub(crate) struct RetainedLog<'a>(&'a Log);

impl<'a> RetainedLog<'a> {
    pub(crate) fn of(log: &'a Log) -> Option<RetainedLog<'a>> {
        let limited = log.settings.retention_bytes.is_some() || log.settings.retention_ms.is_some();
        (limited && log.served && log.fenced.is_none() && log.state == LogState::Open)
            .then_some(RetainedLog(log))
    }

    /// Whether the log has older segments that are not listed yet.
    pub(crate) fn needs_listing(&self) -> bool {
        self.0.listing != Listing::Known && self.0.oldest < self.0.segments[0].base
    }

    /// After a restart, the active segment's index is loaded on demand. Returns it if retention needs it.
    pub(crate) fn needs_active_index(&self, time: WallTime) -> Option<Missing> {
        self.0
            .active_age_is_unknown(time)
            .then(|| Missing::Index(self.0.active().base))
    }

    /// Whether the active segment has expired. It must be rolled, because only sealed segments are removed.
    pub(crate) fn needs_roll(&self, time: WallTime) -> bool {
        self.0.is_active_expired(time) && self.0.high_watermark == self.0.log_end()
    }

    /// The new log start, if retention asks for one. It never passes the high watermark. It may rise further once what is
    /// missing has been loaded.
    pub(crate) fn new_start(&self, time: WallTime) -> (Option<Offset>, Option<Missing>) {
        let log = self.0;
        let (mut start, mut missing) = (log.log_start, None);
        let mut total: u64 = log.segments.iter().map(|s| s.end().0).sum();
        for segment in log
            .segments
            .iter()
            .take_while(|s| s.state() == SegmentState::Sealed)
        {
            let rest = total.saturating_sub(segment.end().0);
            let too_much = log.settings.retention_bytes.is_some_and(|most| rest >= most);
            let is_due = if too_much { Ok(true) } else { self.is_expired(segment.base, time) };
            missing = is_due.err();
            if !is_due.unwrap_or(false) || segment.next > log.high_watermark {
                break;
            }
            total = rest;
            start = start.max(segment.next);
        }
        ((start > log.log_start).then_some(start), missing)
    }

    /// Like [`RetainedLog::new_start`], but it goes on into the first segment that stays, as far as whole index intervals
    /// are beyond the limits. On a full disk, that segment may never grow enough to be rolled.
    pub(crate) fn new_start_within_segment(&self, time: WallTime) -> (Option<Offset>, Option<Missing>) {
        let (log, (start, missing)) = (self.0, self.new_start(time));
        let from = start.unwrap_or(log.log_start);
        let Some(at) = log.segment_at(from).filter(|_| missing.is_none()) else {
            return (start, missing);
        };
        let segment = &log.segments[at];
        let total: u64 = log.segments.range(at..).map(|s| s.end().0).sum();
        let is_too_much = |end: u64| {
            log.settings
                .retention_bytes
                .is_some_and(|most| total - end >= most)
        };
        let keep = self.retention_ms(time);
        let IndexState::Ready(builder) = &segment.index else {
            // Reloading every evicted index in every round would cost more than it can free.
            let may_be_old = |keep| segment.summary.is_none() || time.age(segment.first_append_ms) > keep;
            let is_needed = is_too_much(0) || keep.is_some_and(may_be_old);
            return (start, is_needed.then_some(Missing::Index(segment.base)));
        };
        let keep =
            keep.filter(|keep| log.has_known_age(segment, time) && !log.is_spared(segment, *keep, time));
        let first = builder
            .index()
            .find_offset(from)
            .map_or(segment.end(), |it| it.pos);
        let due = builder
            .index()
            .covering_range(first, segment.end())
            .take_while(|it| {
                let deleted = if Canary::RetentionCutsBelowLimit.is_on() { it.pos } else { it.end };
                let is_expired = keep
                    .is_some_and(|keep| it.max_timestamp > 0 && time.has_outlived(it.max_timestamp, keep));
                it.next <= log.high_watermark && (is_too_much(deleted.0) || is_expired)
            });
        (due.last().map(|it| it.next).or(start), None)
    }

    /// `None` also while older records in the bucket are not expired.
    fn retention_ms(&self, time: WallTime) -> Option<u64> {
        let (log, span) = (self.0, self.0.tiering.span());
        log.settings
            .retention_ms
            .filter(|keep| !span.is_some_and(|it| it.holds_back(log.log_start, *keep, time)))
    }

    /// Whether the file after the segment's own is missing. Its records are newer, and it may return.
    fn ends_in_gap(&self, segment: &Segment) -> bool {
        let last = Offset(segment.next.0.saturating_sub(1));
        let is_gap =
            |it: &Damage| it.cause == Cause::Missing && it.segment == segment.base && it.bytes.is_empty();
        segment.base < segment.next
            && self.0.damage_at(last).is_some_and(is_gap)
            && self.0.given_up_at(last).is_none()
    }

    fn is_expired(&self, base: Offset, time: WallTime) -> Result<bool, Missing> {
        let log = self.0;
        let Some(keep) = self.retention_ms(time) else {
            return Ok(false);
        };
        // If a timestamp is missing, or lies in the future because of a client's clock, the time of the last append
        // decides. If that is unknown too, the segment expires with the next one, which is newer.
        let mut newest = -1;
        for segment in log
            .segments
            .range(log.segments.partition_point(|s| s.base < base)..)
        {
            if log.is_spared(segment, keep, time) {
                return Ok(false);
            }
            let stated = segment.max_timestamp().ok_or(Missing::Index(segment.base))?;
            let is_whole = !self.ends_in_gap(segment);
            if is_whole && log.has_known_age(segment, time) {
                return Ok(time.has_outlived(newest.max(stated), keep));
            }
            if is_whole && segment.last_append_ms > 0 {
                return Ok(time.age(segment.last_append_ms) > keep);
            }
            newest = newest.max(if stated > time.earliest() { -1 } else { stated });
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::ShardId;

    #[test]
    fn a_long_interval_delays_only_deletion() {
        let cfg = StoreConfig {
            retention_check_ms: 20_000,
            ..StoreConfig::new(1, ShardId(0))
        };
        let at = |seconds: u64| Now {
            mono: seconds * 1_000_000_000,
            wall_ms: 0,
        };
        let mut retention = Retention::default();
        let steps = [0, 5, 10, 15, 20, 25].map(|second| retention.poll(at(second), 1, &cfg).unwrap().step);
        assert_eq!(
            steps,
            [
                Step::Find,
                Step::Find,
                Step::Roll,
                Step::Roll,
                Step::Delete,
                Step::Find
            ]
        );
        retention.retry_deletion(at(25));
        assert_eq!(retention.poll(at(30), 1, &cfg).unwrap().step, Step::Delete);
    }
}
