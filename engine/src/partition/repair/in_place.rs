//! Repairs damaged ranges in place. The owner fetches the bytes from another replica; the store verifies and writes
//! them.
//!
//! Above the compaction horizon, replicas hold the same batches byte for byte, so a copy has an exact position. It is
//! accepted only if it consists of complete batches with valid checksums, is contiguous from the first damaged offset,
//! has the epochs that this log has there, and matches the length of the damage. It may arrive in pieces, in order. If
//! the damage begins below the log start, no replica serves its beginning: the rest must arrive in one piece, and is
//! aligned to the end of the range.
//!
//! Order of effects: the bytes are durable in the segment file, then the damage is cleared. After a crash in between,
//! the correct bytes count as damaged until the scrub checks them or they are repaired again. The write goes through
//! the page cache, because direct I/O writes only whole blocks, the blocks at both ends hold other batches too, and the
//! file must not grow. Bytes that are still in memory are replaced there, and reach the disk by write-back and
//! snapshots.

use std::ops::Range;

use super::Repair;
use crate::error::{CommandError, FenceReason};
use crate::formats::batch;
use crate::io::buf::BufSlice;
use crate::io::scheduler::IoClass;
use crate::io::{DiskError, DiskOp, Done, FileClass, FileId, OpenHow};
use crate::partition::checks::batches_are_good;
use crate::partition::damage::{Cause, Damage};
use crate::partition::log::Log;
use crate::partition::segment::IndexState;
use crate::partition::task::{Purpose, Task};
use crate::types::{Now, Offset, Pos};

/// A damaged range that a copy from another replica can repair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepairableRange {
    /// The offsets to fetch, in order. The first is the base offset of a batch, or the log start.
    pub offsets: Range<u64>,
    /// The size in bytes, if known. At the log start it is an upper bound.
    pub bytes: Option<u64>,
    /// The local log may still have the next batches, because only other parts of the same file are unreadable.
    pub ask_yourself: bool,
}

/// The operation that an in-place repair is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Open,
    Write,
}

/// An in-place repair in progress.
#[derive(Debug)]
pub(crate) struct Restoring {
    /// `None` for batches from a returned file.
    token: Option<u64>,
    file: FileId,
    step: Step,
    copy: VerifiedCopy,
    batches: BufSlice,
    /// How many bytes of the copy go to the file. The rest of the range is only in memory.
    in_file: usize,
}

/// The offsets and position of a verified copy.
#[derive(Debug, Clone)]
struct VerifiedCopy {
    segment: Offset,
    first: Offset,
    next: Offset,
    from: Pos,
    to: Pos,
}

impl Log {
    /// The damaged ranges that can be repaired in place: their position is known, and they are not given up.
    ///
    /// A segment with unreadable sectors gets a new file instead. The page cache must read a block before it writes
    /// part of it, and a write that fails there fails the next sync of the whole file system, which fences the shards.
    fn repairable_in_place(&self) -> impl Iterator<Item = &Damage> {
        self.damage.iter().filter(|damage| {
            let is_beside = |other: &Damage| other.segment == damage.segment;
            damage.cause != Cause::Missing
                && !damage.bytes.is_empty()
                && damage.offsets.end > self.log_start.0
                && !self.unreadable.iter().any(is_beside)
                && !self.is_given_up_in(Offset(damage.offsets.start), Offset(damage.offsets.end))
        })
    }

    /// The ranges to fetch from another replica.
    pub(crate) fn repairable_ranges(&self) -> impl Iterator<Item = RepairableRange> {
        let spliced = match &self.compaction.wanted {
            Some(wanted) => vec![wanted.clone()],
            None if !self.is_given_up_in(self.log_start, self.log_end())
                && !self.needs_splice(self.log_start) =>
            {
                Vec::new()
            }
            None => {
                let all = self.unresolved_damage().into_iter().map(|damage| damage.offsets);
                all.filter(|offsets| self.needs_splice(Offset(offsets.start)))
                    .collect()
            }
        };
        let spliced = spliced.into_iter().map(|offsets| RepairableRange {
            offsets,
            bytes: None,
            ask_yourself: false,
        });
        let is_exact = |range: &RepairableRange| {
            self.compaction.wanted.is_none() && !self.needs_splice(Offset(range.offsets.start))
        };
        spliced.chain(self.byte_identical_ranges().filter(is_exact))
    }

    /// Whether another replica may have other bytes in the segment that holds `offset`, after compaction or a give-up.
    pub(crate) fn needs_splice(&self, offset: Offset) -> bool {
        let base = self
            .segment_at(offset)
            .map_or(offset, |at| self.segments[at].base);
        base < self.compaction.progress.horizon().removed
            || self.is_beside_given_up(offset.max(self.log_start))
    }

    /// Whether `offset` is damaged, and a byte-for-byte repair would need batches that are given up.
    fn is_beside_given_up(&self, offset: Offset) -> bool {
        let (from, to) = match self.segment_at(offset).map(|at| &self.segments[at]) {
            Some(segment) => (segment.base, segment.next),
            None => (self.log_start, self.segments[0].base),
        };
        let holds = |damage: &Damage| damage.offsets.contains(&offset.0);
        self.is_given_up_in(from, to)
            && !self.is_given_up_in(offset, offset.plus(1))
            && self.damage.iter().chain(&self.unreadable).any(holds)
            && !self.repairable_in_place().any(holds)
            && !self.can_refill(offset)
    }

    fn byte_identical_ranges(&self) -> impl Iterator<Item = RepairableRange> {
        let in_place = self.repairable_in_place().map(|damage| RepairableRange {
            offsets: damage.offsets.start.max(self.log_start.0)..damage.offsets.end,
            bytes: Some(damage.bytes.end - damage.bytes.start),
            ask_yourself: false,
        });
        in_place.chain(self.ranges_for_refill())
    }

    fn invalidate_transactions(&mut self) {
        self.producers.transactions.invalidate();
        if let Some(rebuild) = self.rebuild.as_mut() {
            rebuild.transactions = None;
        }
    }

    /// Marks the producer state as stale if `restored` has batches that it was built without: recovery had lost them,
    /// or a rebuild skipped them.
    pub(crate) fn invalidate_producers(&mut self, restored: &[u8], now: Now) {
        for (header, _) in batch::batches(restored).map_while(Result::ok) {
            if header.is_transactional() {
                self.invalidate_transactions();
            }
            let damage = self.damage_at(header.base_offset);
            let is_lost = self
                .lost_ranges()
                .any(|lost| lost.offsets.contains(&header.base_offset.0));
            if is_lost || (damage.is_some() && self.producers.lacks(&header)) {
                self.trusted_producers.retain(|base| *base <= header.base_offset);
                self.producers.missed(&header, now.wall_ms);
                if let Some(rebuild) = self.rebuild.as_mut() {
                    rebuild.missed(header);
                }
            }
        }
    }

    /// Verifies that `bytes` are a copy of a damaged range, or of its beginning, and returns where they belong.
    fn verify_copy(&self, bytes: &[u8]) -> Option<VerifiedCopy> {
        let first = batch::peek(bytes)?;
        let damage = self
            .repairable_in_place()
            .find(|damage| damage.offsets.contains(&first.base_offset.0))?;
        let is_front = damage.offsets.start == first.base_offset.0;
        let mut last = first;
        for item in batch::batches(bytes) {
            last = item.ok()?.0;
            // The source may have given the range up, and then serves an empty batch for it.
            if last.is_given_up() {
                return None;
            }
        }
        let next = last.next_offset();
        let (len, room) = (bytes.len() as u64, damage.bytes.end - damage.bytes.start);
        let fits = match next.0.cmp(&damage.offsets.end) {
            std::cmp::Ordering::Less => is_front && len < room,
            std::cmp::Ordering::Equal if is_front => len == room,
            std::cmp::Ordering::Equal => first.base_offset <= self.log_start && len < room,
            std::cmp::Ordering::Greater => false,
        };
        // Even if the epoch table has dropped these epochs, the neighbouring batches bound them.
        let before = first.base_offset.0.checked_sub(1).map(Offset);
        let before = before.filter(|before| *before >= self.log_start);
        let min_epoch = before.and_then(|before| self.epoch_of(before).ok());
        let following = Some(Offset(damage.offsets.end)).filter(|following| *following < self.log_end());
        let max_epoch = following.and_then(|following| self.epoch_of(following).ok());
        let in_order = min_epoch.is_none_or(|epoch| first.leader_epoch >= Some(epoch))
            && max_epoch.is_none_or(|epoch| last.leader_epoch <= Some(epoch));
        let is_match = fits && in_order && batches_are_good(self, bytes, first.base_offset, Some(next));
        let from = if is_front { damage.bytes.start } else { damage.bytes.end.checked_sub(len)? };
        is_match.then_some(VerifiedCopy {
            segment: damage.segment,
            first: first.base_offset,
            next,
            from: Pos(from),
            to: Pos(from + len),
        })
    }

    /// Clears the damage that a written copy covers. Returns whether the whole range is repaired.
    fn clear_repaired_damage(&mut self, copy: &VerifiedCopy) -> bool {
        let is_match = |d: &Damage| d.segment == copy.segment && d.offsets.contains(&copy.first.0);
        let Some(at) = self.damage.iter().position(is_match) else {
            return true;
        };
        let damage = &mut self.damage[at];
        if damage.offsets.start < copy.first.0 {
            // The remaining damage lies below the log start.
            (damage.offsets.end, damage.bytes.end) = (copy.first.0, copy.from.0);
            return true;
        }
        damage.offsets.start = copy.next.0;
        damage.bytes.start = copy.to.0;
        let whole = damage.offsets.is_empty() || self.is_intact_in_memory(&self.damage[at]);
        if whole {
            self.damage.remove(at);
        }
        whole
    }

    /// A scan stops at damage that reaches the segment's end. Reads beyond that would not notice a repair.
    fn index_ends_before(&self, copy: &VerifiedCopy) -> bool {
        let index = self.segment(copy.segment).map(|segment| &segment.index);
        matches!(index, Some(IndexState::Ready(builder)) if builder.next_offset() < copy.next)
    }

    /// A range that an earlier release recorded for a missing file can end with intact batches, which no other replica may
    /// have.
    fn is_intact_in_memory(&self, damage: &Damage) -> bool {
        let (from, to) = (Pos(damage.bytes.start), Pos(damage.bytes.end));
        let tail = self.segment(damage.segment).map(|segment| &segment.tail);
        let held =
            tail.filter(|tail| damage.cause == Cause::Lost && tail.start() <= from && to <= tail.end());
        held.is_some_and(|tail| {
            let (first, next) = (Offset(damage.offsets.start), Offset(damage.offsets.end));
            batches_are_good(self, &tail.copy_of(from, to), first, Some(next))
        })
    }
}

impl Repair<'_> {
    pub(crate) fn begin_in_place(
        &mut self,
        now: Now,
        token: u64,
        batches: &BufSlice,
    ) -> Result<(), CommandError> {
        if self.log.restoring.is_some() {
            return Err(CommandError::Busy);
        }
        let copy = self.log.verify_copy(batches).ok_or(CommandError::NoCopy)?;
        self.write_in_place(now, Some(token), copy, batches)
    }

    /// Repairs the beginning of `lost` with verified batches from a returned file. If that fails, the next search finds
    /// them again.
    pub(crate) fn recall(&mut self, now: Now, lost: &Damage, batches: &BufSlice, is_in_place: bool) {
        let Some((last, _)) = batch::batches(batches).map_while(Result::ok).last() else {
            return;
        };
        let copy = VerifiedCopy {
            segment: lost.segment,
            first: Offset(lost.offsets.start),
            next: last.next_offset(),
            from: Pos(lost.bytes.start),
            to: Pos(lost.bytes.start + batches.len() as u64),
        };
        if is_in_place {
            self.end_in_place(now, None, &copy, batches, Ok(()));
        } else {
            _ = self.write_in_place(now, None, copy, batches);
        }
    }

    fn write_in_place(
        &mut self,
        now: Now,
        token: Option<u64>,
        copy: VerifiedCopy,
        batches: &BufSlice,
    ) -> Result<(), CommandError> {
        let path = self.log.path(copy.segment, "log");
        let segment = self.log.segment_mut(copy.segment).ok_or(CommandError::NoCopy)?;
        let is_writing = !segment.in_flight.is_empty() || !segment.extents.is_empty();
        if (copy.to > segment.written && is_writing) || segment.is_loading() {
            // A write-back or an index scan in flight still has the old bytes.
            return Err(CommandError::Busy);
        }
        let before = segment.tail.memory();
        let held = copy.from.max(segment.tail.start());
        if held < copy.to {
            let skip = (held.0 - copy.from.0) as usize;
            segment.tail.replace(held, &batches[skip..]);
        }
        self.tasks.push(Task::TailResized {
            before,
            after: segment.tail.memory(),
        });
        let in_file = copy.to.min(segment.written).0.saturating_sub(copy.from.0) as usize;
        if in_file == 0 {
            self.end_in_place(now, token, &copy, batches, Ok(()));
            return Ok(());
        }
        segment.readers += 1;
        let file = self.files.take();
        self.log.restoring = Some(Box::new(Restoring {
            token,
            file,
            step: Step::Open,
            copy,
            batches: batches.clone(),
            in_file,
        }));
        let how = OpenHow {
            class: FileClass::Meta,
            create: false,
            write: true,
        };
        self.tasks.push(Task::Disk(
            Purpose::RepairInPlace,
            DiskOp::Open { file, path, how },
        ));
        Ok(())
    }

    pub(crate) fn in_place_completed(&mut self, now: Now, result: Result<Done, DiskError>) {
        let Some(mut restoring) = self.log.restoring.take() else {
            return;
        };
        let file = restoring.file;
        match (restoring.step, &result) {
            (Step::Open, Ok(_)) => {
                restoring.step = Step::Write;
                let write = DiskOp::Write {
                    file,
                    pos: restoring.copy.from.0,
                    bufs: vec![restoring.batches.slice(0..restoring.in_file)],
                    sync: true,
                };
                self.log.restoring = Some(restoring);
                return self
                    .tasks
                    .push(Task::Schedule(IoClass::CatchUp, Purpose::RepairInPlace, write));
            }
            (Step::Open, Err(_)) => self.files.release(file),
            (Step::Write, Err(error)) if error.may_be_failed_flush() => self
                .tasks
                .extend([Task::Close(file), Task::FenceShard(FenceReason::SyncFailed)]),
            (Step::Write, _) => self.tasks.push(Task::Close(file)),
        }
        let Restoring {
            token, copy, batches, ..
        } = *restoring;
        if let Some(segment) = self.log.segment_mut(copy.segment) {
            segment.readers = segment.readers.saturating_sub(1);
        }
        self.end_in_place(
            now,
            token,
            &copy,
            &batches,
            result.map(drop).map_err(CommandError::Disk),
        );
    }

    fn end_in_place(
        &mut self,
        now: Now,
        token: Option<u64>,
        copy: &VerifiedCopy,
        bytes: &[u8],
        result: Result<(), CommandError>,
    ) {
        if result.is_ok() {
            self.log.invalidate_producers(bytes, now);
            self.stats.restored_bytes += copy.to.0 - copy.from.0;
            let is_whole = self.log.clear_repaired_damage(copy);
            self.stats.restored_ranges += u64::from(is_whole);
            if token.is_none() {
                self.note_recalled(copy, is_whole);
            }
            if is_whole || self.log.index_ends_before(copy) {
                self.tasks
                    .extend([Task::InvalidateIndex(copy.segment), Task::LoadIndex(copy.segment)]);
            }
            // Until a snapshot clears the damage too, a restart would refuse these offsets again. Each piece requests a
            // checkpoint, because the last piece may never come: the rest can be truncated or given up.
            self.tasks.push(Task::Checkpoint);
        }
        self.tasks.extend(token.map(|token| Task::Done(token, result)));
    }

    /// The index may have one hole for the whole range, and so may its file, which a restart has left unread.
    fn note_recalled(&mut self, copy: &VerifiedCopy, is_whole: bool) {
        if let Some(segment) = self.log.segment_mut(copy.segment) {
            segment.index_distrusted = true;
        }
        self.tasks.push(Task::InvalidateIndex(copy.segment));
        if is_whole {
            tracing::info!(partition = %self.log.id, topic = %self.log.name, segment = copy.segment.0, to = copy.next.0,
                "lost offsets were found in their segment's file, and are served again");
        }
    }
}
