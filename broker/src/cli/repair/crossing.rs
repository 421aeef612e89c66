//! Infers from the batches around a lost range which transactions cross it.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Range;

/// A transactional batch.
#[derive(Debug, Clone)]
pub(super) struct Batch {
    pub(super) producer_id: i64,
    pub(super) epoch: i32,
    pub(super) offsets: Range<u64>,
    pub(super) content: Content,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Content {
    Records { first_sequence: i32, last_sequence: i32 },
    Marker { is_commit: bool },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The producer's first marker after the range. Unless `is_certain`, the range may hold an earlier one, which
    /// decided the records before it.
    Ended {
        is_commit: bool,
        marker: u64,
        is_certain: bool,
    },
    /// The leader knows of no marker.
    Open { since: u64 },
    /// Its marker is in the range.
    MarkerLost,
    /// Its marker is in the range, or beyond what was read.
    MarkerNotFound,
}

/// A transaction that may have records or its marker in the range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Crossing {
    pub(super) producer_id: i64,
    /// From the first to the last of its records that were read on each side.
    pub(super) before: Option<Range<u64>>,
    pub(super) after: Option<Range<u64>>,
    pub(super) outcome: Outcome,
}

pub(super) struct Surroundings<'a> {
    pub(super) lost: Range<u64>,
    pub(super) before: &'a [Batch],
    pub(super) after: &'a [Batch],
    /// `after` reaches the end of the log, and `open` is known.
    pub(super) is_complete: bool,
    /// The first offset of each open transaction, by producer id.
    pub(super) open: &'a BTreeMap<i64, u64>,
}

/// One producer's batches between its markers on either side.
#[derive(Default)]
struct Trail<'a> {
    /// The epoch and sequence of its last record before the range, even if a marker follows that.
    last_record: Option<(i32, i32)>,
    before: Vec<&'a Batch>,
    after: Vec<&'a Batch>,
    marker: Option<&'a Batch>,
    open_since: Option<u64>,
}

impl Surroundings<'_> {
    pub(super) fn crossings(&self) -> Vec<Crossing> {
        let mut found = Vec::new();
        for (producer_id, trail) in self.trails() {
            let (mut before, after) = (span(&trail.before), span(&trail.after));
            if before.is_some() && self.has_lost_marker(&trail) {
                found.push(Crossing {
                    producer_id,
                    before: before.take(),
                    after: None,
                    outcome: Outcome::MarkerLost,
                });
            }
            if before.is_some() || trail.may_begin_below(self.lost.end) {
                let outcome = trail.outcome(before.is_none() || trail.is_one_transaction(&self.lost));
                found.push(Crossing {
                    producer_id,
                    before,
                    after,
                    outcome,
                });
            }
        }
        found
    }

    fn trails(&self) -> BTreeMap<i64, Trail<'_>> {
        let mut trails: BTreeMap<i64, Trail<'_>> = BTreeMap::new();
        for batch in self.before {
            let trail = trails.entry(batch.producer_id).or_default();
            match batch.content {
                Content::Marker { .. } => trail.before.clear(),
                Content::Records { last_sequence, .. } => {
                    trail.last_record = Some((batch.epoch, last_sequence));
                    trail.before.push(batch);
                }
            }
        }
        for batch in self.after {
            let trail = trails.entry(batch.producer_id).or_default();
            match batch.content {
                _ if trail.marker.is_some() => {}
                Content::Marker { .. } => trail.marker = Some(batch),
                Content::Records { .. } => trail.after.push(batch),
            }
        }
        for (producer_id, since) in self.open {
            let trail = trails.entry(*producer_id).or_default();
            // One that begins further on is a later transaction.
            let latest = trail
                .after
                .first()
                .map_or(self.lost.end, |batch| batch.offsets.end);
            trail.open_since = Some(*since).filter(|since| *since < latest);
        }
        trails
    }

    /// Whether the transaction that was open before the range must have ended in it.
    fn has_lost_marker(&self, trail: &Trail<'_>) -> bool {
        // A transaction's records share an epoch. Its marker has that one or the next.
        let has_later_epoch = trail.last_record.is_some_and(|(epoch, _)| {
            trail.after.first().is_some_and(|batch| batch.epoch > epoch)
                || trail.marker.is_some_and(|marker| marker.epoch > epoch + 1)
        });
        let has_vanished = self.is_complete && trail.marker.is_none() && trail.after.is_empty();
        has_later_epoch
            || trail
                .open_since
                .map_or(has_vanished, |since| since >= self.lost.start)
    }
}

impl Trail<'_> {
    /// How many sequences are missing before the first record after the range, in its epoch; `None` if unknown.
    fn missing_records(&self) -> Option<u64> {
        let next = self.after.first()?;
        let Content::Records { first_sequence, .. } = next.content else {
            return None;
        };
        let last = self.last_record.filter(|(epoch, _)| *epoch == next.epoch);
        u64::try_from(i64::from(first_sequence) - last.map_or(0, |(_, sequence)| i64::from(sequence) + 1))
            .ok()
    }

    /// Whether the first transaction that ends after the range may have records below `offset`.
    fn may_begin_below(&self, offset: u64) -> bool {
        match self.open_since {
            Some(since) => since < offset,
            None => (self.marker.is_some() || !self.after.is_empty()) && self.missing_records() != Some(0),
        }
    }

    /// Whether the range holds no marker of this producer: its records fill it, or each of its markers starts an epoch.
    fn is_one_transaction(&self, lost: &Range<u64>) -> bool {
        let bumps_epoch = self
            .marker
            .zip(self.after.first())
            .is_some_and(|(marker, records)| {
                marker.content == Content::Marker { is_commit: true } && marker.epoch > records.epoch
            });
        bumps_epoch || self.missing_records() == Some(lost.end - lost.start)
    }

    fn outcome(&self, is_certain: bool) -> Outcome {
        match (self.marker, self.open_since) {
            (Some(marker), _) => Outcome::Ended {
                is_commit: marker.content == Content::Marker { is_commit: true },
                marker: marker.offsets.start,
                is_certain,
            },
            (None, Some(since)) => Outcome::Open { since },
            (None, None) => Outcome::MarkerNotFound,
        }
    }
}

fn span(batches: &[&Batch]) -> Option<Range<u64>> {
    Some(batches.first()?.offsets.start..batches.last()?.offsets.end)
}
