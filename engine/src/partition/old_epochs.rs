//! Looks up leader epochs in the segments once the bounded epoch table has dropped them.
//!
//! An index interval never spans two epochs, and each batch carries its own epoch. So the indexes hold every epoch that
//! has a record, however many there are, and a lost index file is rebuilt from the batches. No other state is needed. A
//! lookup is a binary search over the segments that needs one index per step; an index in memory is not read again.
//!
//! Invariant: a damaged range has no known epoch. A given-up range has the epoch of the record before it, like the
//! empty batch that is served for it.

use crate::error::ReadError;
use crate::formats::epochs::EpochEnd;
use crate::partition::log::{Listing, Log};
use crate::partition::segment::IndexState;
use crate::types::{LeaderEpoch, Offset};

/// What must be loaded before an epoch lookup can complete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Missing {
    /// The segments of the log.
    Listing,
    /// The index of the segment at this offset.
    Index(Offset),
    /// The lookup cannot succeed.
    Lost(ReadError),
}

impl Log {
    /// The log's largest epoch at or below `epoch`, with its exclusive end offset. `None` if the log never had an
    /// epoch.
    pub(crate) fn epoch_end(&self, epoch: LeaderEpoch) -> Result<Option<(LeaderEpoch, Offset)>, Missing> {
        let limit = match self.epochs.end_offset_for(epoch, self.log_end()) {
            EpochEnd::Known { epoch, end } => return Ok(Some((epoch, end))),
            EpochEnd::Older { first_start } => first_start,
            EpochEnd::Empty if self.epochs.bounded() && self.log_start < self.log_end() => self.log_end(),
            EpochEnd::Empty => return Ok(None),
        };
        let end = self.first_above(epoch, limit)?.unwrap_or(limit);
        match end.0.checked_sub(1).map(Offset) {
            Some(last) if last >= self.log_start => Ok(Some((self.epoch_of(last)?, end))),
            _ => Ok(Some((epoch, self.log_start))),
        }
    }

    /// The epoch of the last record, even if it was deleted. `None` if the log never had a record.
    pub(crate) fn last_record_epoch(&self) -> Result<Option<LeaderEpoch>, Missing> {
        match self.log_end().0.checked_sub(1).map(Offset) {
            Some(last) if last >= self.log_start => self.epoch_of(last).map(Some),
            Some(_) => Ok(self.epochs.last().map(|entry| entry.epoch)),
            None => Ok(None),
        }
    }

    /// Epoch of the record at `offset`, which is in the log.
    pub(crate) fn epoch_of(&self, offset: Offset) -> Result<LeaderEpoch, Missing> {
        if let Some(epoch) = self.epochs.epoch_at(offset) {
            return Ok(epoch);
        }
        let given_up = self.given_up_at(offset);
        let lost = |from: u64, to: u64| {
            let (from, to) = (Offset(from), Offset(to));
            Missing::Lost(ReadError::Damaged { from, to })
        };
        match (self.damage_at(offset), given_up) {
            (_, Some(range)) => match range.offsets.start.checked_sub(1).map(Offset) {
                // After a damaged range the epoch is unknown too, until that range is given up or repaired.
                Some(before) if before >= self.log_start => {
                    return self.epoch_of(before).map_err(|missing| match missing {
                        Missing::Lost(_) => lost(range.offsets.start, range.offsets.end),
                        missing => missing,
                    });
                }
                _ => return Ok(LeaderEpoch(0)),
            },
            (Some(damage), None) => return Err(lost(damage.offsets.start, damage.offsets.end)),
            (None, None) => {}
        }
        let at = self.known_segment_at(offset)?;
        let segment = &self.segments[at];
        let IndexState::Ready(builder) = &segment.index else {
            return Err(Missing::Index(segment.base));
        };
        let closed = builder.index().find_offset(offset).map(|interval| interval.epoch);
        let open = (offset < builder.next_offset()).then(|| builder.last_epoch());
        closed.or(open.flatten()).ok_or(lost(offset.0, segment.next.0))
    }

    /// The first record below `limit` with a higher epoch than `epoch`.
    fn first_above(&self, epoch: LeaderEpoch, limit: Offset) -> Result<Option<Offset>, Missing> {
        if limit <= self.log_start {
            return Ok(None);
        }
        let last_at = self.known_segment_at(Offset(limit.0 - 1))?;
        let (mut from, mut to) = (self.known_segment_at(self.log_start)?, last_at + 1);
        while from < to {
            let middle = from + (to - from) / 2;
            let last = self.segments[middle].next.min(limit).0.saturating_sub(1);
            if self.epoch_of(Offset(last))? > epoch {
                to = middle;
            } else {
                from = middle + 1;
            }
        }
        let Some(segment) = self.segments.get(from).filter(|_| from <= last_at) else {
            return Ok(None);
        };
        let IndexState::Ready(builder) = &segment.index else {
            return Err(Missing::Index(segment.base));
        };
        let closed = builder.index().first_above(epoch);
        let first = closed.unwrap_or(builder.open_start().1).max(self.log_start);
        // If damage precedes `first`, the epoch may have started within the damaged range.
        let before = first.0.checked_sub(1).map(Offset);
        match before.filter(|before| *before >= self.log_start) {
            Some(before) => self.epoch_of(before).map(|_| Some(first)),
            None => Ok(Some(first)),
        }
    }

    /// Index in `segments` of the segment that holds `offset`.
    fn known_segment_at(&self, offset: Offset) -> Result<usize, Missing> {
        match (self.segment_at(offset), self.listing) {
            (Some(at), _) => Ok(at),
            (None, Listing::Known) => Err(Missing::Lost(ReadError::Damaged {
                from: offset,
                to: self.segments[0].base,
            })),
            (None, Listing::Unknown | Listing::Pending) => Err(Missing::Listing),
        }
    }
}
