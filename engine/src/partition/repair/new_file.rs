//! Replaces segment files that are missing or partly unreadable. The owner supplies the batches in order and in pieces,
//! from another replica or from the readable part of the local file.
//!
//! The new file is written as `<base offset>.refill` and replaces the old one only when it is complete, so no readable
//! data is dropped early. Unreadable sectors are never written, because that would require reading the rest of their
//! block.
//!
//! Order of effects: the bytes and the length are durable, then the name, then the damage is cleared. A crash before
//! the rename leaves a file that the next listing deletes; a crash after it leaves a complete segment. Recovery may
//! still write to a segment whose records are in the journal, so such a segment must get exactly its old bytes, with
//! the same base offset and length.
//!
//! No replica serves offsets below the log start. So the segment that contains the log start is replaced by a shorter
//! one, which begins with the batch that holds the log start.

use super::Repair;
use super::in_place::RepairableRange;
use crate::error::{CommandError, FenceReason};
use crate::formats::batch::{self, BatchHeader};
use crate::io::buf::{AppendBuf, BufSlice};
use crate::io::scheduler::IoClass;
use crate::io::{DiskError, DiskOp, Done, FileClass, FileId, OpenHow};
use crate::limits::{BLOCK, MAX_SEGMENT_BYTES};
use crate::names::{REFILL, SegmentName};
use crate::partition::checks::batches_are_good;
use crate::partition::damage::{Cause, Damage};
use crate::partition::first_batches::FirstBatch;
use crate::partition::log::{Listing, Log};
use crate::partition::segment::{FileState, Segment, SegmentState};
use crate::partition::task::{Purpose, Task};
use crate::types::{LeaderEpoch, Now, Offset, Pos};

const B: usize = BLOCK;
/// A new segment that replaces several missing ones ends when it spans this many offsets.
const MAX_OFFSETS: u64 = 1 << 31;

/// A segment that needs a new file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LostSegment {
    /// Its base, or the log start if that is higher.
    first: Offset,
    next: Offset,
    /// Its base and length, where the segment is known.
    known: Option<(Offset, u64)>,
    /// The file exists and is partly readable.
    file_exists: bool,
}

impl LostSegment {
    /// The required length of a new file that begins at `base`, if known.
    fn len_from(self, base: Offset) -> Option<u64> {
        self.known.filter(|known| known.0 == base).map(|known| known.1)
    }
}

/// The operation that a piece is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Open,
    /// Discards what an earlier attempt left in the file.
    Empty,
    Write,
    /// Removes the padding of the last block.
    TrimPadding,
    Sync,
    Rename,
    SyncDir,
}

/// A piece of the new file that is being written.
#[derive(Debug)]
struct Piece {
    token: u64,
    file: FileId,
    step: Step,
    /// Whole blocks, to be written after the file's last whole block.
    blocks: BufSlice,
    /// The bytes after `blocks`, which are written with the next piece.
    rest: Vec<u8>,
    next: Offset,
    epoch: Option<LeaderEpoch>,
    end: Pos,
    /// This piece completes the file.
    is_last: bool,
}

/// A segment file that is being rebuilt.
#[derive(Debug)]
pub(crate) struct Refill {
    lost: LostSegment,
    /// Base offset of the new file.
    base: Offset,
    first_batch: Option<FirstBatch>,
    /// The next offset, last epoch and end position of the batches accepted so far.
    next: Offset,
    epoch: Option<LeaderEpoch>,
    end: Pos,
    /// The bytes after the last whole block.
    rest: Vec<u8>,
    piece: Option<Piece>,
}

impl Refill {
    fn new(lost: LostSegment, base: Offset) -> Refill {
        Refill {
            lost,
            base,
            first_batch: None,
            next: base,
            epoch: None,
            end: Pos(0),
            rest: Vec::new(),
            piece: None,
        }
    }

    /// Whether a piece is being written.
    #[must_use]
    pub(crate) fn is_busy(&self) -> bool {
        self.piece.is_some()
    }
}

impl Log {
    /// The segments that need a new file, because theirs is missing or partly unreadable.
    fn lost_segments(&self) -> impl Iterator<Item = LostSegment> {
        let missing = self.damage.iter().filter(|damage| damage.needs_file());
        let unreadable = self.unreadable.chunk_by(|a, b| a.segment == b.segment);
        let unreadable = unreadable.filter_map(|ranges| self.lost_segment(ranges[0].segment, true));
        let lost = missing
            .filter_map(|damage| self.missing_segment(damage))
            .chain(unreadable);
        lost.filter(|lost| {
            self.listing == Listing::Known
                && lost.first < lost.next
                && !self.is_given_up_in(lost.first, lost.next)
        })
    }

    pub(super) fn can_refill(&self, offset: Offset) -> bool {
        self.lost_segments()
            .any(|lost| (lost.first..lost.next).contains(&offset))
    }

    /// Describes a known segment, whose bytes must be restored exactly from the log start on.
    fn lost_segment(&self, base: Offset, file_exists: bool) -> Option<LostSegment> {
        let segment = self.segment(base)?;
        let is_whole = segment.state() == SegmentState::Sealed
            && (self.log_start <= base || self.log_start == self.durable_start);
        // The file after its last batch may be missing too.
        let gap = |d: &&Damage| d.needs_file() && d.segment == base && d.offsets.start > base.0;
        let gap = self
            .damage
            .iter()
            .find(gap)
            .map(|damage| Offset(damage.offsets.start));
        is_whole.then_some(LostSegment {
            first: base.max(self.log_start),
            next: gap.unwrap_or(segment.next),
            known: Some((base, segment.end().0)),
            file_exists,
        })
    }

    fn missing_segment(&self, damage: &Damage) -> Option<LostSegment> {
        let segment = self.segment(damage.segment)?;
        if damage.cause == Cause::Lost && segment.state() != SegmentState::Sealed {
            return None;
        }
        if damage.offsets.start == segment.base.0
            && damage.bytes == (0..segment.end().0)
            && segment.end() > Pos(0)
        {
            return self.lost_segment(segment.base, false);
        }
        // The listing found no file between the neighbouring segments, so only the offsets are known.
        Some(LostSegment {
            first: self.log_start.max(Offset(damage.offsets.start)),
            next: Offset(damage.offsets.end),
            known: None,
            file_exists: false,
        })
    }

    fn refills(&self) -> impl Iterator<Item = &Refill> {
        self.refill.as_deref().into_iter().chain(&self.waiting_refills)
    }

    /// The next range to fetch for each segment that needs a new file.
    pub(crate) fn ranges_for_refill(&self) -> impl Iterator<Item = RepairableRange> {
        self.lost_segments().map(|lost| {
            let under_way = self.refills().find(|refill| refill.lost == lost);
            RepairableRange {
                offsets: under_way
                    .map_or(lost.first, |refill| refill.next.max(lost.first))
                    .0..lost.next.0,
                bytes: lost
                    .len_from(lost.first)
                    .map(|len| len - under_way.map_or(0, |refill| refill.end.0)),
                ask_yourself: lost.file_exists,
            }
        })
    }

    /// Verifies that `bytes` continue `refill`. Returns the next offset, epoch and end position after them.
    fn verify_piece(&self, refill: &Refill, bytes: &[u8]) -> Option<(Offset, Option<LeaderEpoch>, Pos)> {
        let headers: Vec<BatchHeader> = batch::batches(bytes)
            .map_while(Result::ok)
            .map(|(h, _)| h)
            .collect();
        let (first, last) = (headers.first()?, headers.last()?);
        let next = last.next_offset();
        let end = refill.end.plus(bytes.len() as u64);
        let fits = match refill.lost.len_from(refill.base) {
            Some(len) if next == refill.lost.next => end.0 == len,
            Some(len) => next < refill.lost.next && end.0 <= len,
            None => next <= refill.lost.next && end.0 <= MAX_SEGMENT_BYTES,
        };
        let rises = refill.epoch.is_none_or(|epoch| first.leader_epoch >= Some(epoch));
        let is_match = fits && rises && batches_are_good(self, bytes, refill.next, Some(next));
        is_match.then_some((next, last.leader_epoch, end))
    }

    /// The new file, if it may end where it is now: it replaces nothing, and its length is not prescribed.
    pub(crate) fn partial_file(&self) -> Option<&Refill> {
        self.refill.as_deref().filter(|refill| {
            let is_wanted = self.lost_segments().any(|lost| lost == refill.lost);
            is_wanted && refill.lost.known.is_none() && refill.end > Pos(0) && !refill.is_busy()
        })
    }

    fn refill_path(&self, refill: &Refill) -> String {
        self.path(refill.base, REFILL)
    }
}

impl Log {
    /// Resumes or starts the rebuild of `lost`, and pauses the current one.
    fn resume_or_start_refill(&mut self, lost: LostSegment, first: Offset) {
        self.waiting_refills
            .extend(self.refill.take().map(|refill| *refill));
        let known = self.waiting_refills.iter().position(|refill| refill.lost == lost);
        let known = known.map(|at| self.waiting_refills.swap_remove(at));
        let begun = known.filter(|refill| refill.end > Pos(0));
        self.refill = Some(Box::new(begun.unwrap_or_else(|| Refill::new(lost, first))));
    }

    /// Moves the offsets from `base` on out of the segment at `old` into a new segment, whose file holds them up to
    /// `next`. The old segment then lies below the log start.
    fn replace_segment(&mut self, old: Offset, base: Offset, next: Offset, end: Pos) {
        let Some(at) = self.segment_at(old) else { return };
        let range_end = std::mem::replace(&mut self.segments[at].next, base);
        self.segments
            .insert(at + 1, Segment::sealed(base, range_end, end.0));
        self.unreadable.retain(|damage| damage.segment != old);
        self.damage
            .retain(|damage| damage.segment != old || damage.offsets.start >= next.0);
        for gap in self.damage.iter_mut().filter(|damage| damage.segment == old) {
            (gap.segment, gap.bytes) = (base, end.0..end.0);
        }
    }

    /// Inserts a segment where the listing found none. Offsets after it that are still missing remain damaged.
    fn add_found_segment(&mut self, lost: LostSegment, base: Offset, next: Offset, end: Pos) {
        let is_match =
            |d: &Damage| d.needs_file() && d.offsets.end == lost.next.0 && d.offsets.start <= lost.first.0;
        let Some(at) = self.damage.iter().position(is_match) else {
            return;
        };
        let range_end = Offset(self.damage[at].offsets.end);
        if next == range_end {
            self.damage.remove(at);
        } else {
            let damage = &mut self.damage[at];
            damage.offsets.start = next.0;
            damage.segment = base;
            damage.bytes = end.0..end.0;
        }
        let place = self.segments.partition_point(|segment| segment.base < base);
        if let Some(before) = place.checked_sub(1) {
            self.segments[before].next = base;
        }
        if self.segments.get(place).is_some_and(|empty| empty.base == base) {
            self.segments.remove(place);
        }
        self.segments
            .insert(place, Segment::sealed(base, range_end, end.0));
        self.oldest = self.oldest.min(base);
    }
}

/// Splits `rest` followed by `more` into whole blocks and a remainder. The last piece is padded with zeros instead.
fn whole_blocks(rest: &[u8], more: &[u8], is_last: bool) -> (BufSlice, Vec<u8>) {
    let len = rest.len() + more.len();
    let whole = if is_last { len.next_multiple_of(B) } else { len - len % B };
    let mut blocks = AppendBuf::with_capacity(whole.max(B));
    let in_blocks = whole.min(len);
    let from_rest = rest.len().min(in_blocks);
    blocks.append(&rest[..from_rest]);
    blocks.append(&more[..in_blocks - from_rest]);
    blocks.append_zeros(whole - in_blocks);
    let mut left = rest[from_rest..].to_vec();
    left.extend_from_slice(&more[in_blocks - from_rest..]);
    (blocks.freeze(), left)
}

impl Piece {
    /// The step after the one that succeeded, for a file that ends at `end` without this piece.
    fn next_step(&self, end: Pos) -> Option<Step> {
        match self.step {
            Step::Open if end == Pos(0) => Some(Step::Empty),
            Step::Open | Step::Empty if !self.blocks.is_empty() => Some(Step::Write),
            Step::Open | Step::Empty | Step::Write => self.is_last.then_some(Step::TrimPadding),
            Step::TrimPadding => Some(Step::Sync),
            Step::Sync => Some(Step::Rename),
            Step::Rename => Some(Step::SyncDir),
            Step::SyncDir => None,
        }
    }

    fn op(&self, dir: String, base: Offset, end: Pos) -> DiskOp {
        let file = self.file;
        match self.step {
            Step::Empty => DiskOp::Resize { file, len: 0 },
            Step::Open | Step::Write => DiskOp::Write {
                file,
                pos: end.floor(B as u64).0,
                bufs: vec![self.blocks.clone()],
                sync: false,
            },
            Step::TrimPadding => DiskOp::Resize {
                file,
                len: self.end.0,
            },
            Step::Sync => DiskOp::Sync { file },
            Step::Rename => DiskOp::Rename {
                from: format!("{dir}/{:020}.{REFILL}", base.0),
                to: format!("{dir}/{:020}.log", base.0),
            },
            Step::SyncDir => DiskOp::SyncDir { path: dir },
        }
    }
}

impl Repair<'_> {
    /// Accepts the next batches of a segment that is being replaced. Returns `None` if they belong to no such segment.
    pub(crate) fn begin_new_file(
        &mut self,
        now: Now,
        token: u64,
        batches: &BufSlice,
    ) -> Option<Result<(), CommandError>> {
        let (header, log) = (batch::peek(batches)?, &*self.log);
        let first = header.base_offset;
        let is_next = |lost: &LostSegment| match log.refills().find(|refill| refill.lost == *lost) {
            Some(refill) if refill.end > Pos(0) => refill.next == first,
            _ if lost.first == log.log_start => {
                (first..header.next_offset()).contains(&lost.first)
                    && lost.known.is_none_or(|(base, _)| base <= first)
            }
            _ => lost.first == first,
        };
        let lost = log.lost_segments().find(is_next)?;
        // A file of the same name from an earlier attempt may be in the middle of a rename for deletion.
        if log.refill.as_ref().is_some_and(|refill| refill.is_busy()) || log.renaming > 0 {
            return Some(Err(CommandError::Busy));
        }
        self.log.resume_or_start_refill(lost, first);
        Some(self.begin_piece(now, token, batches))
    }

    fn begin_piece(&mut self, now: Now, token: u64, batches: &BufSlice) -> Result<(), CommandError> {
        let refill = self.log.refill.as_deref().ok_or(CommandError::Busy)?;
        let (next, epoch, end) = self
            .log
            .verify_piece(refill, batches)
            .ok_or(CommandError::NoCopy)?;
        let max_bytes = self.log.settings.segment_bytes.min(MAX_SEGMENT_BYTES / 2);
        let is_full = end.0 >= max_bytes || next.0 - refill.base.0 >= MAX_OFFSETS;
        // The file ends before `lost.next` if the next file is missing too. Loading its index finds that gap.
        let has_length = refill.lost.len_from(refill.base) == Some(end.0);
        let is_last = next == refill.lost.next || has_length || (refill.lost.known.is_none() && is_full);
        self.write_piece(token, batches, (next, epoch, end), is_last)?;
        // The producer table was built without the batches that recovery lost.
        self.log.invalidate_producers(batches, now);
        Ok(())
    }

    /// Completes the new file with the batches so far. The offsets after them stay damaged.
    pub(crate) fn finish_partial_file(&mut self, token: u64) -> Result<(), CommandError> {
        let refill = self.log.partial_file().ok_or(CommandError::NoCopy)?;
        match self.log.renaming {
            0 => self.write_piece(token, &[], (refill.next, refill.epoch, refill.end), true),
            _ => Err(CommandError::Busy),
        }
    }

    fn write_piece(
        &mut self,
        token: u64,
        batches: &[u8],
        (next, epoch, end): (Offset, Option<LeaderEpoch>, Pos),
        is_last: bool,
    ) -> Result<(), CommandError> {
        let refill = self.log.refill.as_deref().ok_or(CommandError::Busy)?;
        let path = self.log.refill_path(refill);
        if is_last && !self.close_replaced() {
            return Err(CommandError::Busy);
        }
        let refill = self.log.refill.as_deref_mut().ok_or(CommandError::Busy)?;
        if refill.end == Pos(0) {
            refill.first_batch = batch::peek(batches).as_ref().map(FirstBatch::at_start);
        }
        let (file, (blocks, rest)) = (self.files.take(), whole_blocks(&refill.rest, batches, is_last));
        refill.piece = Some(Piece {
            token,
            file,
            step: Step::Open,
            blocks,
            rest,
            next,
            epoch,
            end,
            is_last,
        });
        let how = OpenHow {
            class: FileClass::Segment,
            create: true,
            write: true,
        };
        self.tasks.push(Task::Disk(
            Purpose::RepairNewFile,
            DiskOp::Open { file, path, how },
        ));
        Ok(())
    }

    /// Closes the file that is about to be replaced; readers wait from now on. Returns `false` if it is in use.
    fn close_replaced(&mut self) -> bool {
        let Some(segment) = self.replaced_segment() else {
            return true;
        };
        if !segment.is_idle() {
            return false;
        }
        let base = segment.base;
        if let FileState::Open(file) = std::mem::replace(&mut segment.file, FileState::Opening) {
            self.tasks.push(Task::CloseSegment(base, file));
        }
        true
    }

    /// The segment that is being replaced if the log knows it, or else a segment with an empty file at the same base
    /// offset.
    fn replaced_segment(&mut self) -> Option<&mut Segment> {
        let refill = self.log.refill.as_ref()?;
        self.log
            .segment_mut(refill.lost.known.map_or(refill.base, |(base, _)| base))
    }

    pub(crate) fn new_file_completed(&mut self, result: Result<Done, DiskError>) {
        let dir = self.log.dir();
        let Some(Refill {
            base,
            end,
            piece: Some(piece),
            ..
        }) = self.log.refill.as_deref_mut()
        else {
            return;
        };
        // The file was deleted or shortened since the last piece.
        let is_short = matches!(&result, Ok(Done::Opened { len }) if Pos(*len) < end.floor(B as u64));
        let result = if is_short { Err(DiskError::NotFound) } else { result.map(drop) };
        // A directory that is not found was set aside meanwhile.
        if matches!(piece.step, Step::Sync | Step::SyncDir)
            && result.is_err_and(|error| error != DiskError::NotFound)
        {
            self.tasks.push(Task::FenceShard(FenceReason::SyncFailed));
        }
        let next = piece.next_step(*end).filter(|_| result.is_ok());
        match (piece.step, result) {
            (Step::Open, Err(_)) if !is_short => self.files.release(piece.file),
            (Step::Rename | Step::SyncDir, _) => {}
            // That was the file's last operation in this piece.
            _ if matches!(next, None | Some(Step::Rename)) => self.tasks.push(Task::Close(piece.file)),
            _ => {}
        }
        let Some(next) = next else {
            return self.end_piece(result);
        };
        piece.step = next;
        self.tasks.push(Task::Schedule(
            IoClass::CatchUp,
            Purpose::RepairNewFile,
            piece.op(dir, *base, *end),
        ));
    }

    /// Completes a piece. If it failed, the owner may supply it again.
    fn end_piece(&mut self, result: Result<(), DiskError>) {
        let Some(refill) = self.log.refill.as_deref_mut() else {
            return;
        };
        let Some(piece) = refill.piece.take() else { return };
        if result.is_ok() {
            self.stats.restored_bytes += piece.end.0 - refill.end.0;
            (refill.next, refill.epoch, refill.end, refill.rest) =
                (piece.next, piece.epoch, piece.end, piece.rest);
        }
        if piece.is_last {
            match result {
                Ok(()) => self.adopt_new_file(),
                Err(_) => self.reopen_replaced(),
            }
            // After a failed sync the file's contents are unknown, so the rebuild starts over.
            if result.is_ok() || matches!(piece.step, Step::Sync | Step::Rename | Step::SyncDir) {
                self.log.refill = None;
            }
        }
        if let Some(refill) = self.log.refill.take_if(|_| result == Err(DiskError::NotFound)) {
            self.tasks.push(Task::SetAside(self.log.refill_path(&refill)));
        }
        self.tasks
            .push(Task::Done(piece.token, result.map_err(CommandError::Disk)));
    }

    /// Adds the segment to the log once its new file has the final name.
    fn adopt_new_file(&mut self) {
        let log = &mut *self.log;
        let Some((lost, base, next, end)) = log.refill.as_ref().map(|r| (r.lost, r.base, r.next, r.end))
        else {
            return;
        };
        let replaced = lost.known.map(|(old, _)| old).filter(|old| *old < base);
        if log.segment(replaced.unwrap_or(base)).is_none() && log.log_start >= next {
            // The segment is below the log start by now, and retention does not know its file.
            return self.tasks.push(Task::SetAside(log.path(base, "log")));
        }
        self.tasks.extend(log.take_stand_in(base).map(Task::SetAside));
        if let Some(first) = log.refill.as_ref().and_then(|refill| refill.first_batch) {
            log.note_first_batch(SegmentName::plain(base), first);
        }
        match lost.known {
            Some((old, _)) if old < base => log.replace_segment(old, base, next, end),
            Some(_) => log.damage.retain(|damage| {
                let is_in = base.0 < damage.offsets.end && damage.offsets.start < next.0;
                damage.segment != base || !is_in
            }),
            None => log.add_found_segment(lost, base, next, end),
        }
        log.unreadable.retain(|damage| damage.segment != base);
        self.stats.restored_ranges += 1;
        tracing::info!(partition = %log.id, from = base.0, to = next.0, bytes = end.0, "rebuilt a segment file");
        match replaced
            .and_then(|old| log.segment_mut(old))
            .filter(|old| !old.is_loading())
        {
            Some(old) => {
                old.file = FileState::Closed;
                self.tasks.push(Task::SegmentSuperseded);
            }
            None => {
                self.reopen_replaced();
                self.tasks.push(Task::InvalidateIndex(base));
            }
        }
        self.tasks.push(Task::Checkpoint);
    }

    /// Reopens the segment whose file was closed, so that its readers continue with the old or the new file.
    fn reopen_replaced(&mut self) {
        let base = self.replaced_segment().map(|segment| segment.base);
        self.tasks.extend(base.map(Task::OpenSegment));
    }

    /// Renames unfinished files for deletion once they are no longer needed.
    pub(crate) fn discard_stale_files(&mut self) {
        let log = &mut *self.log;
        if log.refill.is_none() && log.waiting_refills.is_empty() {
            return;
        }
        let wanted: Vec<LostSegment> = log.lost_segments().collect();
        let stale = |refill: &Refill| !refill.is_busy() && !wanted.contains(&refill.lost);
        let mut gone: Vec<Refill> = log
            .waiting_refills
            .extract_if(.., |refill| stale(refill))
            .collect();
        gone.extend(log.refill.take_if(|refill| stale(refill)).map(|refill| *refill));
        self.tasks
            .extend(gone.iter().map(|refill| Task::SetAside(log.refill_path(refill))));
    }
}
