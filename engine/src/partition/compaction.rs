//! The compaction state of a log, and the rules for copying between replicas that are cleaned differently.
//!
//! The horizon is journaled, and snapshots hold the whole state after the append times. See `docs/internals/formats.md` for the formats and
//! `docs/internals/cleaner.md` for the reasons for the rules.
use std::collections::HashMap;
use std::ops::Range;

use crate::canary::Canary;
use crate::clock::{Correction, WallTime};
use crate::formats::codec::{Put, Reader};
use crate::journal::RedoRecord;
use crate::types::{LeaderEpoch, Offset, PartitionId, TopicId};

/// More marks are merged into the last one, which only delays purging.
const MAX_MARKS: usize = 16;
/// Starts the snapshot's compaction section. It decodes as the append times of a partition that cannot exist.
pub(crate) const SECTION: PartitionId = PartitionId {
    topic: TopicId([0; 16]),
    index: u32::MAX,
};

/// When a log is compacted; from the topic's settings under Kafka's names.
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub struct CompactionPolicy {
    /// `min.cleanable.dirty.ratio`: a pass begins when this share of the cleanable bytes is not cleaned yet.
    pub min_dirty_ratio: f64,
    /// `min.compaction.lag.ms`: segments with a younger record are left alone.
    pub min_lag_ms: u64,
    /// `max.compaction.lag.ms`: an older record is cleaned whatever the ratio.
    pub max_lag_ms: u64,
    /// `delete.retention.ms`: how long a tombstone stays after the pass that first reached it.
    pub delete_retention_ms: u64,
}

impl Default for CompactionPolicy {
    /// Kafka's defaults.
    fn default() -> CompactionPolicy {
        CompactionPolicy {
            min_dirty_ratio: 0.5,
            min_lag_ms: 0,
            max_lag_ms: i64::MAX as u64,
            delete_retention_ms: 86_400_000,
        }
    }
}

/// How far compaction has changed one replica. All zero for a log that was never cleaned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Horizon {
    /// Records below may have been removed, in favour of committed records that also lie below.
    pub removed: Offset,
    /// Tombstones below may have been removed. No record is left that a removed one deletes.
    pub purged: Offset,
    /// No record is left that a tombstone below this offset deletes. It can be below `purged` after an unfinished repair or a
    /// restart.
    pub clean: Offset,
}

impl Horizon {
    /// A horizon as another replica reports it.
    #[must_use]
    pub fn new(removed: Offset, purged: Offset, clean: Offset) -> Horizon {
        Horizon {
            removed: removed.max(purged),
            purged,
            clean,
        }
    }
}

/// The cleaner first reached the tombstones below `end` at wall time `cleaned_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Mark {
    end: Offset,
    cleaned_ms: i64,
}

/// The compaction state that survives a restart.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Progress {
    removed: Offset,
    purged: Offset,
    /// While the log ends below `removed`: the epoch of the leader that it is copied from.
    source_epoch: LeaderEpoch,
    /// Every key occurs at most once below this.
    deduplicated: Offset,
    marks: Vec<Mark>,
}

impl Progress {
    pub(crate) fn horizon(&self) -> Horizon {
        Horizon::new(self.removed, self.purged, self.deduplicated)
    }

    pub(crate) fn deduplicated(&self) -> Offset {
        self.deduplicated
    }

    /// Markers below may be gone, and so are the aborted batches that they ended.
    pub(crate) fn resolved(&self) -> Offset {
        self.purged.min(self.deduplicated)
    }

    /// Raises the horizon. Returns whether it changed and so has to be journaled.
    pub(crate) fn raise(&mut self, removed: Offset, purged: Offset) -> bool {
        self.set(
            self.removed.max(removed),
            self.purged.max(purged),
            self.source_epoch,
        )
    }

    fn set(&mut self, removed: Offset, purged: Offset, source_epoch: LeaderEpoch) -> bool {
        let before = (self.removed, self.purged, self.source_epoch);
        (self.removed, self.purged, self.source_epoch) = (removed, purged, source_epoch);
        before != (removed, purged, source_epoch)
    }

    /// Whether `offsets` are a partial copy from the leader of another epoch. The current leader may lack the records
    /// that superseded the removed ones.
    pub(crate) fn is_orphaned(&self, offsets: &Range<Offset>, epoch: LeaderEpoch) -> bool {
        !offsets.is_empty() && offsets.end < self.removed && self.source_epoch != epoch
    }

    /// Whether `offsets` may hold a record whose tombstone `source` has purged.
    pub(crate) fn misses_tombstones(&self, offsets: &Range<Offset>, source: Horizon) -> bool {
        !offsets.is_empty() && offsets.end < source.purged && self.purged != source.purged
    }

    /// Updates the horizon before a follower that holds `offsets` appends the leader's batches. Returns whether it
    /// changed.
    pub(crate) fn inherit(&mut self, offsets: &Range<Offset>, epoch: LeaderEpoch, source: Horizon) -> bool {
        match (offsets.is_empty(), offsets.end < source.removed) {
            (true, true) => self.set(source.removed, source.purged, epoch),
            (false, true) => self.set(self.removed.max(source.removed), self.purged, epoch),
            (true, false) => self.end_at(offsets.end),
            (false, false) => false,
        }
    }

    /// Lowers the horizon to `end`, because the records after it do not come from the source of a partial copy. Returns
    /// whether it changed.
    pub(crate) fn end_at(&mut self, end: Offset) -> bool {
        self.set(self.removed.min(end), self.purged.min(end), self.source_epoch)
    }

    /// Marks the log as not cleaned from `offset` on.
    pub(crate) fn dirty_from(&mut self, offset: Offset) {
        self.deduplicated = self.deduplicated.min(offset);
        if self.marks.last().is_some_and(|mark| mark.end > offset) {
            // The first mark that reaches the offset also covers tombstones below it, so it is kept.
            self.marks
                .truncate(1 + self.marks.partition_point(|mark| mark.end < offset));
            self.marks
                .iter_mut()
                .for_each(|mark| mark.end = mark.end.min(offset));
            self.marks.retain(|mark| mark.end > Offset(0));
        }
    }

    /// The offset below which tombstones have been kept for `retention_ms`.
    pub(crate) fn expired_tombstones(&self, retention_ms: u64, time: WallTime) -> Offset {
        let expired = self
            .marks
            .iter()
            .take_while(|mark| time.age(mark.cleaned_ms) > retention_ms);
        expired.last().map_or(Offset(0), |mark| mark.end)
    }

    /// Records a pass that cleaned up to `end` and purged below `purged`. `tombstone` is the last tombstone that no
    /// earlier pass had reached.
    pub(crate) fn finish_pass(
        &mut self,
        end: Offset,
        purged: Offset,
        tombstone: Option<Offset>,
        time: WallTime,
    ) {
        self.deduplicated = self.deduplicated.max(end);
        self.marks.retain(|mark| mark.end > purged);
        if let Some(last) = tombstone {
            self.marks.truncate(MAX_MARKS - 1);
            self.marks.push(Mark {
                end: last.plus(1),
                cleaned_ms: time.stamp(),
            });
        }
    }

    pub(crate) fn correct_times(&mut self, correction: &Correction) {
        for mark in &mut self.marks {
            correction.apply(&mut mark.cleaned_ms);
        }
    }

    pub(crate) fn record(&self, partition: PartitionId) -> RedoRecord {
        RedoRecord::Horizon {
            partition,
            removed: self.removed,
            purged: self.purged,
            source_epoch: self.source_epoch,
        }
    }

    /// Applies the fields of [`Progress::record`].
    pub(crate) fn replay(&mut self, removed: Offset, purged: Offset, source_epoch: LeaderEpoch) {
        self.set(removed, purged, source_epoch);
    }

    /// Appends the log's part of a snapshot's section, and begins the section if `out` is empty.
    pub(crate) fn encode(&self, id: PartitionId, out: &mut Vec<u8>) {
        if *self == Progress::default() {
            return;
        }
        if out.is_empty() {
            out.put(SECTION.topic.0);
            out.put_u32(SECTION.index);
            out.put_u32(0);
        }
        out.put(id.topic.0);
        out.put_u32(id.index);
        out.put_u64(self.removed.0);
        out.put_u64(self.purged.0);
        out.put_u32(self.source_epoch.0);
        out.put_u64(self.deduplicated.0);
        out.put_u32(self.marks.len() as u32);
        for mark in &self.marks {
            out.put_u64(mark.end.0);
            out.put_i64(mark.cleaned_ms);
        }
    }

    /// Decodes the content of the snapshot's section, which follows the [`SECTION`] marker.
    pub(crate) fn decode_all(section: &[u8]) -> HashMap<PartitionId, Progress> {
        let mut reader = Reader::new(section);
        std::iter::from_fn(|| Progress::decode(&mut reader)).collect()
    }

    fn decode(reader: &mut Reader<'_>) -> Option<(PartitionId, Progress)> {
        let id = PartitionId {
            topic: TopicId(reader.array()?),
            index: reader.u32()?,
        };
        let mut progress = Progress {
            removed: Offset(reader.u64()?),
            purged: Offset(reader.u64()?),
            source_epoch: LeaderEpoch(reader.u32()?),
            deduplicated: Offset(reader.u64()?),
            marks: Vec::new(),
        };
        for _ in 0..reader.count(16)? {
            progress.marks.push(Mark {
                end: Offset(reader.u64()?),
                cleaned_ms: reader.i64()?,
            });
        }
        Some((id, progress))
    }
}

/// The prefix of a log that repair has copied from other replicas: below `end`, no record is left that a tombstone
/// below `clean` deletes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct CopiedPrefix {
    pub(crate) end: Offset,
    pub(crate) clean: Offset,
}

/// The state of one log that the cleaner shares with the rest of the store.
#[derive(Debug, Default)]
pub(crate) struct Compaction {
    pub(crate) policy: Option<CompactionPolicy>,
    pub(crate) progress: Progress,
    /// How far the log is clean because it was copied from clean logs in this run. The stored `purged` does not prove
    /// that: a repair raises it before its swap, which may fail.
    pub(crate) copied_clean: Offset,
    /// A follower that is still copying needs the tombstones from here on.
    pub(crate) purge_limit: Option<Offset>,
    /// Another replica's repair waits until this one is cleaned up to here.
    pub(crate) requested: Offset,
    /// Counts truncations and ranges given up. Work that began at another count is stale.
    pub(crate) revision: u64,
    /// Counts the damaged ranges found. Snapshots record their byte positions, so a range must be gone from the
    /// snapshots before its bytes move.
    pub(crate) damage_found: u64,
    /// A new file is replacing the segments with these offsets: readers wait, and so do truncation and deletion.
    pub(crate) swapping: Option<Range<Offset>>,
    /// While a segment is being spliced: the offsets that are wanted from another replica.
    pub(crate) wanted: Option<Range<u64>>,
    pub(crate) prefix: CopiedPrefix,
    /// Repair replaces all segments below this, intact or not: they may hold records whose tombstones only the damaged range had.
    pub(crate) recopy_to: Offset,
}

impl Compaction {
    #[inline]
    pub(crate) fn horizon(&self) -> Horizon {
        let mut horizon = self.progress.horizon();
        let copied = if Canary::FailedSpliceCountsAsClean.is_on() {
            horizon.purged
        } else {
            self.copied_clean.min(horizon.purged)
        };
        horizon.clean = horizon.clean.max(copied);
        horizon
    }

    pub(crate) fn is_swapping(&self, offset: Offset) -> bool {
        self.swapping
            .as_ref()
            .is_some_and(|range| range.contains(&offset))
    }

    /// The log now ends at `end`, or was cleared (0).
    pub(crate) fn truncate(&mut self, end: Offset) {
        self.revision += 1;
        self.progress.dirty_from(end);
        self.copied_clean = self.copied_clean.min(end);
        (self.prefix, self.recopy_to, self.requested) = Default::default();
    }
}
