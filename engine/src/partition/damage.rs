//! The damaged ranges of a log, and the ranges that the operator gave up.
//!
//! Damage is recorded for exactly the offsets that it hit: reads of them fail with a typed error, and the rest is
//! served. A range, or a part of it, is given up by a durable command. From then on readers skip it even if its bytes
//! turn out to be intact, because two consumers must not see different histories.
//!
//! Invariant: within one list no range contains another, and the ranges are sorted by first offset. So they are sorted
//! by last offset too, and a binary search finds the range that holds an offset.

use std::fmt;
use std::ops::Range;

use crate::formats::batch;
use crate::limits::BLOCK;
use crate::partition::log::Log;
use crate::partition::old_epochs::Missing;
use crate::types::{LeaderEpoch, Offset, Pos};

/// Why a range is not served as it was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// Recovery found its bytes damaged in the journal or in an extent, or the file of its unsealed segment was missing.
    /// Zeros have its place.
    Lost,
    /// Its bytes in the segment file are corrupt.
    Rotten,
    /// Its segment file is missing.
    Missing,
    /// Reads of its bytes fail with an I/O error. Each new read tries again.
    Unreadable,
    /// The operator gave it up.
    GivenUp,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Cause::Lost => "neither the journal nor the segment file had it at a start",
            Cause::Rotten => "the segment file holds other bytes than were written",
            Cause::Missing => "no segment file holds it",
            Cause::Unreadable => "the device does not read it",
            Cause::GivenUp => "given up",
        })
    }
}

/// A range that is not served as it was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// Offsets lost.
    pub offsets: Range<u64>,
    /// Segment that held them.
    pub segment: Offset,
    /// Byte range in the segment; empty when the file is missing.
    pub bytes: Range<u64>,
    /// The kind of damage.
    pub cause: Cause,
    /// Wall clock (ms since 1970) when it was found, or given up.
    pub since_ms: i64,
}

impl Damage {
    fn contains(&self, other: &Damage) -> bool {
        self.offsets.start <= other.offsets.start && other.offsets.end <= self.offsets.end
    }

    /// Whether no file has room for the range: its file is missing, or recovery lost the end of a segment.
    pub(crate) fn needs_file(&self) -> bool {
        self.cause == Cause::Missing || (self.cause == Cause::Lost && self.bytes.is_empty())
    }

    /// Whether snapshots store the range. Missing and unreadable ranges are checked again after a restart, since they
    /// may be transient.
    #[must_use]
    pub(crate) fn is_kept(&self) -> bool {
        matches!(self.cause, Cause::Lost | Cause::Rotten)
    }
}

/// Offsets that the operator gave up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GivenUp {
    /// The offsets.
    pub offsets: Range<u64>,
    /// Wall time (ms since 1970) of the operator's command.
    pub(crate) since_ms: i64,
}

/// The range that contains `offset`.
#[must_use]
pub(crate) fn damage_at(sorted: &[Damage], offset: Offset) -> Option<&Damage> {
    let at = sorted.partition_point(|damage| damage.offsets.end <= offset.0);
    sorted.get(at).filter(|damage| damage.offsets.start <= offset.0)
}

impl Log {
    /// The damaged range that contains `offset`. Unreadable ranges do not count, because reads of them are retried.
    #[must_use]
    pub(crate) fn damage_at(&self, offset: Offset) -> Option<&Damage> {
        damage_at(&self.damage, offset)
    }

    /// The first damaged range that overlaps `from..to`.
    #[must_use]
    pub(crate) fn damage_in(&self, from: Offset, to: Offset) -> Option<&Damage> {
        let at = self.damage.partition_point(|damage| damage.offsets.end <= from.0);
        self.damage.get(at).filter(|damage| damage.offsets.start < to.0)
    }

    /// The range given up that contains `offset`.
    #[must_use]
    pub(crate) fn given_up_at(&self, offset: Offset) -> Option<&GivenUp> {
        let at = self
            .given_up
            .partition_point(|range| range.offsets.end <= offset.0);
        let range = self.given_up.get(at)?;
        (range.offsets.start <= offset.0).then_some(range)
    }

    /// Whether `offset` is damaged, unreadable or given up, and not deleted.
    #[cold]
    pub(crate) fn is_lost(&self, offset: Offset) -> bool {
        let is_unreadable = self.unreadable.iter().any(|it| it.offsets.contains(&offset.0));
        offset >= self.log_start
            && (is_unreadable || self.damage_at(offset).is_some() || self.given_up_at(offset).is_some())
    }

    /// Whether the batch at `base` may be served to a read at `asked`: not if the range is given up.
    pub(crate) fn may_serve(&self, base: Offset, requested: Offset) -> bool {
        self.given_up_at(base.max(requested)).is_none()
    }

    /// Whether anything in `from..to` is given up, or about to be.
    pub(crate) fn is_given_up_in(&self, from: Offset, to: Offset) -> bool {
        let given_up = self.given_up.iter();
        let mut all = given_up.chain(self.giving_up.iter().map(|(_, range)| range));
        all.any(|range| range.offsets.start < to.0 && from.0 < range.offsets.end)
    }

    /// The parts of `offsets` that are not given up.
    pub(crate) fn not_given_up(&self, offsets: &Range<u64>) -> Vec<Range<u64>> {
        let (mut parts, mut from) = (Vec::new(), offsets.start);
        let first = self.given_up.partition_point(|range| range.offsets.end <= from);
        let gaps = self.given_up[first..].iter().map(|range| &range.offsets);
        for gap in gaps.take_while(|gap| gap.start < offsets.end) {
            parts.push(from..gap.start);
            from = from.max(gap.end);
        }
        parts.push(from..offsets.end);
        parts.retain(|part| !part.is_empty());
        parts
    }

    /// The ranges that recovery lost, and whose file is now missing too.
    pub(crate) fn lost_in_missing_files(&self) -> impl Iterator<Item = &Damage> {
        self.superseded_losses.iter().filter(|lost| {
            self.damage_in(Offset(lost.offsets.start), Offset(lost.offsets.end))
                .is_some_and(|damage| damage.cause == Cause::Missing)
        })
    }

    /// The unrepaired ranges that recovery lost. The producer table lacks their batches.
    pub(crate) fn lost_ranges(&self) -> impl Iterator<Item = &Damage> {
        let lost = self.damage.iter().filter(|damage| damage.cause == Cause::Lost);
        lost.chain(self.lost_in_missing_files())
    }

    /// Records a damaged range. Returns whether it is new.
    pub(crate) fn add_damage(&mut self, mut damage: Damage) -> bool {
        // Forget the repaired ones, which new damage would otherwise revive.
        self.superseded_losses = self.lost_in_missing_files().cloned().collect();
        let list = match damage.cause {
            Cause::Unreadable => &mut self.unreadable,
            _ => &mut self.damage,
        };
        // A range whose file has gone can no longer be repaired in place.
        let is_outdated =
            |known: &Damage| damage.needs_file() && !known.needs_file() && damage.contains(known);
        let is_new = !list
            .iter()
            .any(|known| known.contains(&damage) && !is_outdated(known));
        if is_new {
            // The producer table still lacks the lost batches.
            let is_lost = |known: &Damage| known.cause == Cause::Lost && damage.contains(known);
            if damage.cause == Cause::Rotten && list.iter().any(is_lost) {
                damage.cause = Cause::Lost;
            } else if damage.cause == Cause::Missing {
                self.superseded_losses
                    .extend(list.iter().filter(|known| is_lost(known)).cloned());
            }
            list.retain(|known| !damage.contains(known));
            let at = list.partition_point(|known| known.offsets.start < damage.offsets.start);
            list.insert(at, damage);
            self.compaction.damage_found += 1;
        }
        is_new
    }

    /// Clears the damage within `bytes` of a segment, which are now known to be intact. Returns the number of corrupt
    /// ranges cleared.
    pub(crate) fn clear_damage(&mut self, segment: Offset, bytes: Range<u64>) -> u64 {
        let is_in =
            |d: &Damage| d.segment == segment && bytes.start <= d.bytes.start && d.bytes.end <= bytes.end;
        let given_up = &self.given_up;
        let healed = |d: &Damage| {
            let wanted = !given_up
                .iter()
                .any(|range| range.offsets.contains(&d.offsets.start));
            d.cause == Cause::Rotten && is_in(d) && wanted
        };
        let before = self.damage.len();
        self.damage.retain(|d| !healed(d));
        self.unreadable.retain(|d| !is_in(d));
        (before - self.damage.len()) as u64
    }

    /// Records the damage in a segment's bad `blocks` as unreadable too, so that it is not repaired in place.
    pub(crate) fn mark_unreadable(&mut self, segment: Offset, blocks: &[Pos], since_ms: Option<i64>) {
        let is_hit = |it: &&Damage| {
            let overlaps = |block: &Pos| block.0 < it.bytes.end && it.bytes.start < block.0 + BLOCK as u64;
            it.segment == segment && blocks.iter().any(overlaps)
        };
        for damage in self.damage.iter().filter(is_hit).cloned().collect::<Vec<_>>() {
            let since_ms = since_ms.unwrap_or(damage.since_ms);
            self.add_damage(Damage {
                cause: Cause::Unreadable,
                since_ms,
                ..damage
            });
        }
    }

    /// Whether a range counts as corrupt because it is unreadable. Snapshots leave it out like any unreadable one.
    pub(crate) fn is_bad_sector(&self, damage: &Damage) -> bool {
        let twin = damage_at(&self.unreadable, Offset(damage.offsets.start));
        damage.cause == Cause::Rotten && twin.is_some_and(|twin| twin.offsets == damage.offsets)
    }

    /// The damaged range that holds this byte of a segment.
    pub(crate) fn damage_on_disk(&self, segment: Offset, pos: Pos) -> Option<&Damage> {
        self.damage
            .iter()
            .find(|damage| damage.segment == segment && damage.bytes.contains(&pos.0))
    }

    /// Records that `offsets` are given up.
    pub(crate) fn give_up(&mut self, offsets: Range<u64>, since_ms: i64) {
        if !offsets.is_empty() && self.given_up_at(Offset(offsets.start)).is_none() {
            self.given_up.push(GivenUp { offsets, since_ms });
            self.given_up.sort_by_key(|range| range.offsets.start);
            self.compaction.revision += 1;
        }
    }

    /// Applies the give-up command `token`, whose record is now durable.
    pub(crate) fn apply_give_up(&mut self, token: u64) {
        if let Some(at) = self.giving_up.iter().position(|(ordered, _)| *ordered == token) {
            let (_, range) = self.giving_up.swap_remove(at);
            self.give_up(range.offsets, range.since_ms);
        }
    }

    /// Drops the ranges below the log start.
    pub(crate) fn drop_damage_below(&mut self, start: Offset) {
        let left = |offsets: &Range<u64>| offsets.end > start.0;
        self.damage.retain(|damage| left(&damage.offsets));
        self.superseded_losses.retain(|damage| left(&damage.offsets));
        // Rebuilding an index reads its whole segment, so a bad sector below the start still endangers the records
        // after it.
        let first = self.segment_at(start).map(|at| &self.segments[at]);
        let first = first
            .filter(|segment| segment.next > start)
            .map(|segment| segment.base);
        self.unreadable
            .retain(|damage| left(&damage.offsets) || Some(damage.segment) == first);
        self.given_up.retain(|range| left(&range.offsets));
        self.giving_up.retain(|(_, range)| left(&range.offsets));
    }

    /// Trims the ranges after a truncation: the log now ends at `offset`, which is byte `pos` of `segment`.
    pub(crate) fn truncate_damage(&mut self, offset: Offset, segment: Offset, pos: u64) {
        let keeps = |damage: &mut Damage| {
            damage.offsets.end = damage.offsets.end.min(offset.0);
            if damage.segment == segment {
                damage.bytes.end = damage.bytes.end.min(pos);
            }
            !damage.offsets.is_empty()
        };
        self.damage.retain_mut(keeps);
        self.superseded_losses.retain_mut(keeps);
        self.unreadable.retain_mut(keeps);
        let ends = |range: &mut GivenUp| {
            range.offsets.end = range.offsets.end.min(offset.0);
            !range.offsets.is_empty()
        };
        self.given_up.retain_mut(ends);
        self.giving_up.retain_mut(|(_, range)| ends(range));
    }

    /// Whether any range is damaged, unreadable or given up.
    #[must_use]
    #[inline]
    pub(crate) fn has_losses(&self) -> bool {
        !(self.damage.is_empty() && self.unreadable.is_empty() && self.given_up.is_empty())
    }

    /// All ranges that are damaged, unreadable or given up, sorted by offset. Overlapping ranges are merged.
    #[must_use]
    pub(crate) fn losses(&self) -> Vec<Damage> {
        let given_up = self.given_up.iter().map(|range| Damage {
            offsets: range.offsets.clone(),
            segment: self
                .segment_at(Offset(range.offsets.start))
                .map_or(self.oldest, |at| self.segments[at].base),
            bytes: 0..0,
            cause: Cause::GivenUp,
            since_ms: range.since_ms,
        });
        let open = self
            .damage
            .iter()
            .filter(|it| !self.is_bad_sector(it))
            .chain(&self.unreadable);
        let open = open.flat_map(|damage| {
            let parts = self.not_given_up(&damage.offsets).into_iter();
            parts.map(|offsets| Damage {
                offsets,
                ..damage.clone()
            })
        });
        // An index scan records damage below the log start, too.
        let open = open.filter(|damage| damage.offsets.end > self.log_start.0);
        let mut all: Vec<Damage> = given_up.chain(open).collect();
        all.sort_by_key(|damage| damage.offsets.start);
        let mut apart: Vec<Damage> = Vec::with_capacity(all.len());
        for mut damage in all {
            damage.offsets.start = damage.offsets.start.max(self.log_start.0);
            match apart
                .last_mut()
                .filter(|last| damage.offsets.start < last.offsets.end)
            {
                Some(last) => {
                    last.offsets.end = last.offsets.end.max(damage.offsets.end);
                    last.bytes.end = last.bytes.end.max(damage.bytes.end);
                }
                None => apart.push(damage),
            }
        }
        apart
    }

    /// The losses that are not given up.
    pub(crate) fn unresolved_damage(&self) -> Vec<Damage> {
        let mut losses = self.losses();
        losses.retain(|damage| damage.cause != Cause::GivenUp);
        losses
    }

    /// Whether `offsets` are entirely damaged and do not split a damaged range.
    pub(crate) fn is_damaged_throughout(&self, offsets: &Range<u64>) -> bool {
        let mut reached = offsets.start;
        for damage in self.unresolved_damage() {
            if damage.offsets.start == reached && damage.offsets.end <= offsets.end {
                reached = damage.offsets.end;
            }
        }
        !offsets.is_empty() && reached == offsets.end
    }

    /// Builds the empty batch that is served for a given-up range from `offset` on, and returns it with its next
    /// offset.
    ///
    /// Kafka also keeps an empty batch where all records of a batch are gone: offsets stay contiguous, and every client
    /// continues after it. The batch starts at the requested offset, since a follower's log may end within the range.
    /// It never spans two epochs. Otherwise the later epoch would start at another offset on the follower, which would
    /// then truncate forever.
    pub(crate) fn filler(&self, offset: Offset) -> Result<Option<(Vec<u8>, Offset)>, Missing> {
        match self.given_up_at(offset) {
            Some(_) => Ok(self.filler_after(offset, self.epoch_of(offset)?)),
            None => Ok(None),
        }
    }

    /// Like [`Log::filler`], with the epoch to use if the table has dropped that of `offset`.
    pub(crate) fn filler_after(&self, offset: Offset, before: LeaderEpoch) -> Option<(Vec<u8>, Offset)> {
        let GivenUp { offsets, .. } = self.given_up_at(offset)?;
        let epoch = self.epochs.epoch_at(offset).unwrap_or(before);
        let mut epochs = self.epochs.slice(offset, Offset(offsets.end));
        let later = epochs.find(|entry| entry.start > offset);
        let end = later.map_or(offsets.end, |entry| entry.start.0);
        let next = Offset(end.min(offset.0 + batch::empty::MAX_SPAN));
        Some((batch::empty::given_up(offset, next, epoch), next))
    }
}
