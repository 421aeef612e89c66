//! Stand-ins: the files of unsealed segments whose own files were missing or incomplete.
//!
//! The segment's own file may yet return, and replace whatever has its name. So the bytes that only memory has go to
//! `<base offset>.standin`, at their usual positions, and the rest is recorded as lost. Once no range is lost any more,
//! the stand-in gets the segment's name.
//!
//! Invariant: a stand-in takes no appends. The journal, and with it recovery, knows only a segment's own name.

use crate::canary::Canary;
use crate::formats::index::{Resync, Stretch};
use crate::limits::BLOCK;
use crate::names::{STAND_IN, SegmentName};
use crate::partition::damage::{Cause, Damage};
use crate::partition::log::Log;
use crate::partition::segment::{FileState, IndexState, Segment, SegmentState};
use crate::types::{Offset, Pos};

/// Whether a file of `len` bytes has all of a segment that ends at `end`. Only sealing leaves a part of a block.
pub(crate) fn is_complete(len: u64, end: Pos) -> bool {
    len == end.0 && !len.is_multiple_of(BLOCK as u64)
}

impl Log {
    #[inline]
    pub(crate) fn has_stand_in(&self, base: Offset) -> bool {
        !self.stand_ins.is_empty() && self.stand_ins.contains(&base)
    }

    /// Whether this run has yet to find out if the segment's own file is there.
    pub(crate) fn may_need_stand_in(&self, base: Offset) -> bool {
        self.segment(base).is_some_and(|segment| {
            segment.state() != SegmentState::Sealed
                && segment.in_file() > Pos(0)
                && !matches!(segment.file, FileState::Open(_))
        })
    }

    pub(crate) fn stand_in_path(&self, base: Offset) -> String {
        self.path_of(SegmentName::plain(base), STAND_IN)
    }

    /// The path of the file that a stand-in stands in for.
    pub(crate) fn own_path(&self, base: Offset) -> String {
        self.path_of(SegmentName::plain(base), "log")
    }

    /// Stops using a stand-in. Returns its path, if the segment had one.
    pub(crate) fn take_stand_in(&mut self, base: Offset) -> Option<String> {
        let at = self.stand_ins.iter().position(|other| *other == base)?;
        self.stand_ins.swap_remove(at);
        Some(self.stand_in_path(base))
    }

    /// Whether the segment's own file would have anything to add to its stand-in.
    pub(crate) fn awaits_own_file(&self, base: Offset) -> bool {
        let is_absent = |damage: &Damage| {
            damage.segment == base && damage.cause != Cause::Rotten && self.is_wanted(damage)
        };
        self.damage.iter().any(is_absent) && !Canary::StandInReplacesReturnedFile.is_on()
    }

    /// Whether some of the range's records are neither deleted nor given up.
    pub(crate) fn is_wanted(&self, damage: &Damage) -> bool {
        !self
            .not_given_up(&(damage.offsets.start.max(self.log_start.0)..damage.offsets.end))
            .is_empty()
    }

    /// Whether recovery already knows what a stand-in from an earlier run lacks. It does not if that run ended before its
    /// next checkpoint.
    pub(crate) fn knows_stand_in(&self, segment: &Segment) -> bool {
        let is_front = |damage: &Damage| {
            damage.segment == segment.base
                && damage.cause == Cause::Lost
                && damage.bytes.start < segment.tail.start().0
        };
        // Replay has reopened the sealed stand-in for a truncation.
        segment.index_distrusted || self.damage.iter().any(is_front)
    }

    /// Returns what a new stand-in lacks: everything before the first whole batch that is in memory.
    pub(crate) fn lost_with_file(&self, segment: &Segment) -> Option<Damage> {
        let (held, (from, first)) = (segment.tail.start(), self.readable_from(segment.base));
        if held <= from {
            return None;
        }
        let indexed = match &segment.index {
            IndexState::Ready(builder) => builder
                .index()
                .covering(held)
                .map(|interval| (interval.end, interval.next)),
            _ => None,
        };
        // Replay has reported the extents of a missing file as damage, and their blocks may have been evicted since.
        let replayed = self
            .damage
            .iter()
            .filter(|damage| {
                damage.segment == segment.base && damage.cause == Cause::Lost && !damage.bytes.is_empty()
            })
            .map(|damage| (Pos(damage.bytes.end), Offset(damage.offsets.end)));
        let ends = replayed.chain(indexed).chain([segment.began]);
        let (end, next) = ends
            .filter(|(end, _)| *end >= held)
            .fold((segment.end(), segment.next), Ord::min);
        let (end, next) = self
            .first_batch_in_memory(segment, end, next)
            .unwrap_or((end, next));
        Some(Damage {
            offsets: first.0..next.0,
            segment: segment.base,
            bytes: from.0..end.0,
            cause: Cause::Lost,
            since_ms: 0,
        })
    }

    /// Searches the bytes in memory for batches that lead up to a known boundary. No other replica may have them.
    fn first_batch_in_memory(&self, segment: &Segment, end: Pos, next: Offset) -> Option<(Pos, Offset)> {
        let held = segment.tail.start();
        // The search skips the first byte, so one stands in for those that are lost.
        let from = Pos(held.0.checked_sub(1).filter(|_| held < end)?);
        let bytes = [&[u8::MAX][..], &segment.tail.copy_of(held, end)].concat();
        let stretch = Stretch {
            first: segment.base,
            next,
            len: bytes.len() as u64,
            epochs: &self.epochs,
        };
        match stretch.resync(&bytes) {
            Resync::At { skip, next } => Some((from.plus(skip), next)),
            Resync::More { .. } | Resync::Nothing => None,
        }
    }
}
