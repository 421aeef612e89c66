//! Takes segment files back into a log, after they were missing or incomplete.

use std::cmp::Reverse;

use crate::formats::batch;
use crate::io::DirEntry;
use crate::names::{STAND_IN, SegmentName, segment_base};
use crate::partition::checks::batches_are_good;
use crate::partition::damage::{Cause, Damage};
use crate::partition::log::Log;
use crate::partition::segment::{Segment, SegmentState};
use crate::partition::stand_in::is_complete;
use crate::partition::task::Task;
use crate::types::Offset;

/// The segment files in a listing, with their lengths.
pub(crate) fn segment_files(listing: &[DirEntry]) -> Vec<(SegmentName, u64)> {
    let files = listing.iter().filter(|entry| !entry.is_dir);
    files
        .filter_map(|entry| Some((SegmentName::parse(&entry.name, "log")?, entry.len)))
        .collect()
}

/// Completes `known`, whose lost bytes are zeros, with those of a file. After a crash, neither may have all of a batch.
pub(crate) fn fill_in(known: &mut [u8], file: &[u8]) {
    known
        .iter_mut()
        .zip(file)
        .filter(|(byte, _)| **byte == 0)
        .for_each(|(byte, found)| *byte = *found);
}

impl Log {
    /// Whether a segment's file is known to be missing, or may be incomplete.
    pub(crate) fn lacks_file(&self) -> bool {
        let ends_segment = |it: &Damage| {
            let segment = self
                .segment(it.segment)
                .filter(|segment| segment.state() == SegmentState::Sealed);
            it.cause == Cause::Rotten && segment.is_some_and(|segment| it.offsets.end >= segment.next.0)
        };
        !self.stand_ins.is_empty()
            || self
                .damage
                .iter()
                .any(|it| it.cause == Cause::Missing || ends_segment(it))
    }

    /// Whether a search may take something from a listed file of `len` bytes.
    pub(crate) fn may_have_returned(&self, name: SegmentName, len: u64) -> bool {
        let base = name.base();
        let Some(known) = self.segment(base) else {
            return len > 0 && base >= self.oldest;
        };
        self.has_stand_in(base)
            || self.damage.iter().any(|it| it.segment == base)
            || (known.state() == SegmentState::Sealed && len > known.end().0)
    }

    /// The lost ranges that a file may have after all.
    pub(crate) fn recallable_ranges(&self) -> impl Iterator<Item = &Damage> {
        self.damage
            .iter()
            .filter(|it| it.cause == Cause::Lost && !it.bytes.is_empty() && self.is_wanted(it))
    }

    /// The length of the valid batches with which `bytes`, found in the place of `lost`, begin.
    pub(crate) fn intact_front(&self, lost: &Damage, bytes: &[u8]) -> usize {
        let (mut len, mut next) = (0, Offset(lost.offsets.start));
        for (header, batch) in batch::batches(bytes).map_while(Result::ok) {
            let end = lost.bytes.start + (len + batch.len()) as u64;
            let fits = header.next_offset().0.cmp(&lost.offsets.end) == end.cmp(&lost.bytes.end)
                && end <= lost.bytes.end;
            if !fits || !batches_are_good(self, batch, next, None) {
                break;
            }
            (len, next) = (len + batch.len(), header.next_offset());
        }
        len
    }

    /// Makes two ranges of `lost`. The second begins after `skip` bytes, with offset `next`.
    pub(crate) fn split_damage(&mut self, lost: &Damage, skip: u64, next: Offset) {
        let Some(at) = self.damage.iter().position(|it| it == lost) else {
            return;
        };
        let mut rest = lost.clone();
        (rest.offsets.start, rest.bytes.start) = (next.0, lost.bytes.start + skip);
        (self.damage[at].offsets.end, self.damage[at].bytes.end) = (next.0, rest.bytes.start);
        self.damage.insert(at + 1, rest);
    }

    /// Adopts the sealed segments whose files have returned or grown. Loading their indexes finds what is still missing.
    pub(crate) fn adopt_returned(&mut self, listing: &[DirEntry]) -> Vec<Task> {
        // Only a start can tell what the stand-in in a returned directory is good for.
        let unknown = listing
            .iter()
            .filter_map(|entry| segment_base(&entry.name, STAND_IN));
        let unknown = Vec::from_iter(unknown.filter(|base| self.segment(*base).is_none()));
        let mut files = segment_files(listing);
        let cleaned: Vec<_> = files
            .iter()
            .map(|(name, _)| *name)
            .filter(|name| name.generation() > 0)
            .collect();
        files.retain(|(name, len)| {
            *len > 0 && !unknown.contains(&name.base()) && !cleaned.iter().any(|it| it.supersedes(*name))
        });
        files.sort_unstable_by_key(|(name, _)| Reverse(name.base()));
        let lost = Vec::from_iter(self.lost_in_missing_files().cloned());
        let mut tasks = Vec::new();
        for (name, len) in files {
            if self.fill_gap(name, len) || self.renew_segment(name, len, &mut tasks) {
                tracing::info!(partition = %self.id, topic = %self.name, "{} is back", self.path_of(name, "log"));
                tasks.push(Task::LoadIndex(name.base()));
            }
        }
        if !tasks.is_empty() {
            lost.into_iter().for_each(|damage| _ = self.add_damage(damage));
            self.compaction.revision += 1;
            tasks.extend([Task::SegmentSuperseded, Task::Checkpoint]);
        }
        tasks
    }

    /// Inserts a segment where the listing at the start found no file. Returns whether it belongs there.
    fn fill_gap(&mut self, name: SegmentName, len: u64) -> bool {
        let base = name.base();
        let place = self.segments.partition_point(|segment| segment.base < base);
        let Some(next) = self
            .segments
            .get(place)
            .map(|it| it.base)
            .filter(|next| (self.oldest..*next).contains(&base))
        else {
            return false;
        };
        // The first segment may begin below the log start, and so below its gap.
        let is_gap = |it: &Damage| {
            it.cause == Cause::Missing
                && it.bytes.is_empty()
                && it.offsets.end == next.0
                && (place == 0 || it.offsets.start <= base.0)
        };
        let Some(at) = self.damage.iter().position(is_gap) else {
            return false;
        };
        let gap = &mut self.damage[at];
        gap.offsets.end = base.0;
        gap.segment = gap.segment.min(base);
        if gap.offsets.is_empty() {
            self.damage.remove(at);
        }
        if let Some(before) = place.checked_sub(1) {
            self.segments[before].next = base;
        }
        self.segments.insert(place, Segment::listed(name, next, len));
        true
    }

    /// Replaces a known segment if its file is back, or is longer than before. Returns whether it did.
    fn renew_segment(&mut self, name: SegmentName, len: u64, tasks: &mut Vec<Task>) -> bool {
        let base = name.base();
        let is_usable =
            |it: &&Segment| it.file_name() == name && it.state() == SegmentState::Sealed && it.is_idle();
        let Some(known) = self.segment(base).filter(is_usable) else {
            return false;
        };
        // The listing may predate the seal of a segment that this run has written.
        let (end, has_grown) = (known.end(), len > known.end().0 && !known.tail.is_allocated());
        let is_missing = self
            .damage_at(base)
            .is_some_and(|it| it.cause == Cause::Missing && !it.bytes.is_empty());
        let is_back = if self.has_stand_in(base) {
            is_complete(len, end)
        } else {
            has_grown || (is_missing && len == end.0)
        };
        let Some(segment) = self.segment_mut(base).filter(|_| is_back) else {
            return false;
        };
        let renewed = Segment::listed(name, segment.next, len);
        let mut old = std::mem::replace(segment, renewed);
        (segment.first_append_ms, segment.last_append_ms) = (old.first_append_ms, old.last_append_ms);
        tasks.extend(old.take_file().map(|file| Task::CloseSegment(base, file)));
        tasks.push(Task::TailResized {
            before: old.tail.memory(),
            after: 0,
        });
        tasks.extend(self.take_stand_in(base).map(Task::SetAside));
        self.damage
            .retain(|it| it.segment != base || it.offsets.start < base.0 || it.cause == Cause::Lost);
        true
    }
}
