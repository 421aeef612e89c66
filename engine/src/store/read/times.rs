//! Lookups by time: which interval may hold the record.

use super::{Blocked, JobResult, Next, ReadSize, next_for_offset, refuse, refuse_damaged};
use crate::error::ReadError;
use crate::formats::batch;
use crate::formats::index::Interval;
use crate::partition::log::{Listing, Log};
use crate::partition::segment::IndexState;
use crate::types::Offset;

/// Which record a lookup wants.
#[derive(Debug, Clone, Copy)]
pub(in crate::store) enum Target {
    /// The first one at or after this timestamp.
    AtOrAfter(i64),
    /// The first one with the largest timestamp below the lookup's limit.
    Max {
        /// As in Kafka, records below the log start count while their segment has them.
        with_deleted: bool,
        /// The largest timestamp of the last interval below the limit, once it was read. Its index entry may cover later
        /// batches too.
        in_last_interval: Option<i64>,
    },
}

impl Target {
    /// Returns the offset to search from and the timestamp to search for, or the load or read that is needed first.
    pub(super) fn resolve(self, log: &Log, limit: Offset) -> Result<(Offset, i64), Next> {
        if log.listing != Listing::Known && log.oldest < log.segments[0].base {
            return Err(Next::Wait(Blocked::Listing));
        }
        match self {
            Target::AtOrAfter(timestamp) => Ok((log.log_start, timestamp)),
            Target::Max {
                with_deleted,
                in_last_interval,
            } => {
                let first = log.segment_at(log.log_start).unwrap_or(0);
                let from = if with_deleted {
                    log.log_start.min(log.readable_from(log.segments[first].base).1)
                } else {
                    log.log_start
                };
                Ok((from, max_below(log, first, limit, in_last_interval)?))
            }
        }
    }

    /// Processes the interval that [`Target::resolve`] requested.
    pub(super) fn read_last_interval(&mut self, bytes: &[u8], limit: Offset) {
        if let Target::Max { in_last_interval, .. } = self {
            let headers = batch::batches(bytes)
                .map_while(Result::ok)
                .map(|(header, _)| header);
            let below = headers.filter(|header| header.base_offset < limit);
            *in_last_interval = Some(below.fold(-1, |max, header| max.max(header.max_timestamp)));
        }
    }
}

/// The largest timestamp below `limit` in the segments from number `first` on.
fn max_below(log: &Log, first: usize, limit: Offset, in_last_interval: Option<i64>) -> Result<i64, Next> {
    let mut max = in_last_interval.unwrap_or(-1);
    for segment in log.segments.range(first..).take_while(|s| s.base < limit) {
        let freed = log.deleted_prefix_of(segment.base).map(|prefix| prefix.next);
        if let Some(summary) = segment
            .summary
            .filter(|_| segment.next <= limit && freed.is_none())
        {
            max = max.max(summary.max_timestamp);
            continue;
        }

        let IndexState::Ready(builder) = &segment.index else {
            return Err(Next::Wait(Blocked::Index(segment.base)));
        };
        if segment.next <= limit {
            max = max.max(freed.map_or(builder.max_timestamp(), |next| builder.max_timestamp_from(next)));
            continue;
        }
        let last = Offset(limit.0 - 1);
        if in_last_interval.is_none() && last >= log.log_start && log.given_up_at(last).is_none() {
            return Err(next_for_offset(log, last, ReadSize::Interval));
        }
        let whole = builder
            .index()
            .iter()
            .skip_while(|interval| Some(interval.next) <= freed)
            .take_while(|interval| interval.next <= limit);
        max = whole.fold(max, |max, interval| max.max(interval.max_timestamp));
    }
    Ok(max)
}

/// Plans the next read for `target`, skipping ranges that were given up.
pub(super) fn next_for_time(log: &Log, searched: Offset, target: Target, limit: Offset) -> Next {
    let (mut searched, timestamp) = match target.resolve(log, limit) {
        Ok((from, timestamp)) => (searched.max(from), timestamp),
        Err(next) => return next,
    };
    loop {
        let next = look_for_time(log, searched, timestamp, limit);
        let Next::JobResult(JobResult::Refused(ReadError::Damaged { from, .. })) = next else {
            return next;
        };
        match log.given_up_at(from.max(searched).max(log.log_start)) {
            Some(range) => searched = Offset(range.offsets.end),
            None => return next,
        }
    }
}

/// Offsets that were given up as unreadable are in no damaged range, and their bytes must not be read.
fn refuse_given_up(log: &Log, from: Offset) -> Option<Next> {
    let to = Offset(log.given_up_at(from)?.offsets.end);
    Some(refuse(ReadError::Damaged { from, to }))
}

fn look_for_time(log: &Log, from: Offset, timestamp: i64, limit: Offset) -> Next {
    if from < log.segments[0].base.min(limit) {
        // A missing file may have held the record.
        return refuse(ReadError::Damaged {
            from,
            to: log.segments[0].base,
        });
    }
    for segment in log.segments.iter().filter(|s| s.next > from) {
        if let Some(refusal) = refuse_given_up(log, segment.base.max(from)) {
            return refusal;
        }
        // A damaged range may have held the record.
        if segment.summary.is_some_and(|it| it.max_timestamp < timestamp)
            && log.damage_in(segment.base, segment.next).is_none()
        {
            continue;
        }
        let IndexState::Ready(builder) = &segment.index else {
            return Next::Wait(Blocked::Index(segment.base));
        };
        if !segment.is_untimed() && builder.max_timestamp() < timestamp {
            continue;
        }
        // An interval without a timestamp may be a damaged range, which may have held the record.
        let may_hold = |i: &Interval| i.next > from && (i.max_timestamp >= timestamp || i.max_timestamp < 0);
        let found = builder.index().iter().find(may_hold);
        if let Some(interval) = found {
            if interval.first >= limit {
                return Next::JobResult(JobResult::Time(None));
            }
            if let Some(refusal) = refuse_given_up(log, interval.first.max(from)) {
                return refusal;
            }
            if let Some(damage) = log.damage_in(interval.first.max(from), interval.next) {
                return refuse_damaged(damage);
            }
            return Next::Range {
                segment: segment.base,
                from: interval.pos,
                to: interval.end,
            };
        }
        let (open, open_offset) = builder.open_start();
        if open < builder.end() && builder.next_offset() > from && open_offset < limit {
            if let Some(damage) = log.damage_at(open_offset.max(from)) {
                return refuse_damaged(damage);
            }
            return Next::Range {
                segment: segment.base,
                from: open,
                to: builder.end(),
            };
        }
        // The index scan stopped before the segment's end, so the rest is damaged.
        let lost = builder.next_offset().max(from);
        if lost < segment.next.min(limit) {
            return refuse(ReadError::Damaged {
                from: lost,
                to: segment.next,
            });
        }
    }
    Next::JobResult(JobResult::Time(None))
}
