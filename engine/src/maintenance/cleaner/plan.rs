//! Whether a log is due for a pass, how far that may go, and which segments are merged.
use std::ops::Range;

use crate::canary::Canary;
use crate::clock::WallTime;
use crate::formats::index::SegmentKey;
use crate::maintenance::prerequisites::Missing;
use crate::partition::compaction::CompactionPolicy;
use crate::partition::log::{Listing, Log, LogState};
use crate::partition::segment::{Segment, SegmentState};
use crate::types::{Offset, Pos};

/// With `retention.ms`, merged segments were written within this fraction of it. Their newest record keeps all of them.
const MERGED_PER_RETENTION: u64 = 4;

/// Applies to a log that is no longer compacted, while another replica's repair waits for it.
const NOTHING_DUE: CompactionPolicy = CompactionPolicy {
    min_dirty_ratio: 1.0,
    min_lag_ms: u64::MAX,
    max_lag_ms: u64::MAX,
    delete_retention_ms: u64::MAX,
};

/// What one pass may do to a log.
#[derive(Debug, Clone, Copy)]
pub(super) struct Plan {
    /// The end of the last segment that may be cleaned.
    pub(super) limit: Offset,
    /// Keys are mapped up to here. A pass that is only due for its tombstones maps none.
    pub(super) map_to: Offset,
    /// Tombstones below are removed.
    pub(super) purge_below: Offset,
    /// The last committed record. It stays, so that a consumer's position can reach the end of the log.
    pub(super) last: Offset,
    /// Another replica's repair needs the pass, so it runs whatever the policy.
    is_requested: bool,
    policy: CompactionPolicy,
    revision: u64,
    damage_found: u64,
}

impl Plan {
    /// Whether nothing has happened to the log that the pass must not miss.
    pub(super) fn holds_for(&self, log: &Log) -> bool {
        let state = &log.compaction;
        let keeps_no_more = |policy: CompactionPolicy| {
            Canary::PassKeepsOldPolicy.is_on()
                || (policy.min_lag_ms <= self.policy.min_lag_ms
                    && policy.delete_retention_ms <= self.policy.delete_retention_ms)
        };
        is_writable(log)
            && (state.policy.is_some_and(keeps_no_more) || self.is_requested)
            && state.revision == self.revision
            && !log.producers.transactions.is_stale()
            && (state.damage_found == self.damage_found || Canary::CleanerSkipsDamage.is_on())
    }
}

pub(super) fn is_writable(log: &Log) -> bool {
    log.served && log.fenced.is_none() && log.state == LogState::Open
}

/// Whether another replica's repair waits for a pass.
pub(super) fn is_requested(log: &Log) -> bool {
    first_dirty(log) < log.compaction.requested
}

/// A log to which compaction applies now.
pub(super) struct CompactedLog<'a> {
    log: &'a Log,
    policy: CompactionPolicy,
    time: WallTime,
}

impl<'a> CompactedLog<'a> {
    pub(super) fn of(log: &'a Log, time: WallTime) -> Option<CompactedLog<'a>> {
        let policy = log
            .compaction
            .policy
            .or(is_requested(log).then_some(NOTHING_DUE))?;
        // A partial copy of a cleaned log is completed first.
        let is_whole = log.log_end() >= log.compaction.progress.horizon().removed;
        (is_writable(log) && is_whole && log.log_start < log.log_end()).then_some(CompactedLog {
            log,
            policy,
            time,
        })
    }

    /// Only sealed segments are cleaned, so `max.compaction.lag.ms` or a request rolls the active one.
    pub(super) fn needs_roll(&self) -> bool {
        let active = self.log.active();
        let is_requested = is_requested(self.log) && active.base < self.log.compaction.requested;
        active.next > active.base && (is_requested || self.is_overdue(active))
    }

    fn is_overdue(&self, segment: &Segment) -> bool {
        self.time.age(segment.first_append_ms) > self.policy.max_lag_ms
    }

    /// The next pass, if one is due. The last one has purged below `purged`; `is_behind` if its key map was too small.
    pub(super) fn plan(&self, purged: Offset, is_behind: bool) -> Result<Option<Plan>, Missing> {
        let log = self.log;
        if log.listing != Listing::Known {
            return Err(Missing::Listing);
        }
        let dirty_from = first_dirty(log);
        let limit = self.limit(dirty_from)?;
        let is_requested = is_requested(log);
        let is_dirty =
            dirty_from < limit && (is_behind || is_requested || self.is_dirty_enough(dirty_from, limit));
        let map_to = match is_dirty {
            // The other replica has compacted these records. The policy may protect all later ones.
            true if is_requested && !Canary::RequestCleansWholeSegments.is_on() => {
                limit.min(log.compaction.requested)
            }
            true => limit,
            false => dirty_from.min(limit),
        };
        let plan = Plan {
            limit,
            map_to,
            is_requested,
            policy: self.policy,
            purge_below: self.purge_below().min(limit),
            last: Offset(log.high_watermark.0.saturating_sub(1)),
            revision: log.compaction.revision,
            damage_found: log.compaction.damage_found,
        };
        Ok((is_dirty || plan.purge_below > purged.max(log.log_start)).then_some(plan))
    }

    fn limit(&self, dirty_from: Offset) -> Result<Offset, Missing> {
        let committed = if Canary::CleansUncommitted.is_on() {
            self.log.log_end()
        } else {
            (self.log.stable_offset(self.log.high_watermark)).unwrap_or_default()
        };
        let mut limit = Offset(0);
        for segment in &self.log.segments {
            let is_final = segment.state() == SegmentState::Sealed && segment.next <= committed;
            let is_requested = segment.base.max(dirty_from) < self.log.compaction.requested;
            if !is_final || (segment.next > dirty_from && !is_requested && self.is_too_young(segment)?) {
                break;
            }
            limit = segment.next;
        }
        Ok(limit)
    }

    fn is_too_young(&self, segment: &Segment) -> Result<bool, Missing> {
        if self.policy.min_lag_ms == 0 {
            return Ok(false);
        }
        segment.max_timestamp().ok_or(Missing::Index(segment.base))?;
        Ok(!self.log.is_older(segment, self.policy.min_lag_ms, self.time))
    }

    fn is_dirty_enough(&self, dirty_from: Offset, limit: Offset) -> bool {
        let log = self.log;
        let (dirty, all) = (
            log.bytes_between(dirty_from, limit),
            log.bytes_between(log.log_start, limit),
        );
        let oldest = log.segment_at(dirty_from).map(|at| &log.segments[at]);
        dirty as f64 >= all as f64 * self.policy.min_dirty_ratio || oldest.is_some_and(|s| self.is_overdue(s))
    }

    /// Only tombstones below `deduplicated` have nothing left to delete.
    fn purge_below(&self) -> Offset {
        let state = &self.log.compaction;
        let expired = state
            .progress
            .expired_tombstones(self.policy.delete_retention_ms, self.time);
        let allowed = state
            .purge_limit
            .map_or(expired, |limit| limit.max(state.progress.horizon().purged));
        let last = Offset(self.log.high_watermark.0.saturating_sub(1));
        expired.min(allowed).min(last).min(state.progress.deduplicated())
    }
}

pub(super) fn first_dirty(log: &Log) -> Offset {
    log.compaction.progress.deduplicated().max(log.log_start)
}

/// Sealed bytes that no pass has reached.
pub(super) fn backlog(log: &Log) -> u64 {
    let sealed = log.first_unsealed().unwrap_or_default();
    log.bytes_between(first_dirty(log).min(sealed), sealed)
}

/// The segments that become one file, from the one that holds `from` on. All begin below `end`.
pub(super) fn next_group(log: &Log, from: Offset, end: Offset) -> Option<Range<Offset>> {
    let mut segments = log.segments.range(log.segment_at(from).unwrap_or(0)..);
    let first = segments.next()?;
    let key = SegmentKey {
        partition: log.id,
        base: first.base,
    };
    let span_ms = log
        .settings
        .retention_ms
        .map_or(u64::MAX, |keep| keep / MERGED_PER_RETENTION);
    let (mut bytes, mut next) = (first.end().0, first.next);
    for segment in segments.take_while(|segment| segment.base < end) {
        bytes += segment.end().0;
        let is_near = segment.last_append_ms.abs_diff(first.first_append_ms) <= span_ms;
        if bytes > log.settings.segment_bytes || !key.fits(Pos(bytes), segment.next) || !is_near {
            break;
        }
        next = segment.next;
    }
    Some(first.base..next)
}
