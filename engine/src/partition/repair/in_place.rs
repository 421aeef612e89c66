//! Damaged ranges restored from another replica: the owner brings the bytes, the store judges them and puts them where they were.
//!
//! Above what compaction has changed, replicas of a log hold the same batches byte for byte, so what was damaged has its exact place. Only bytes that fit it are
//! taken: whole batches with good checksums, unbroken from the first damaged offset on, of epochs that this log has there, and as
//! long as what they replace. They may come in pieces, from the front. Of damage that begins below the log start no replica serves the front:
//! the rest comes in one piece, and is placed from the end.
//!
//! Order of effects: the bytes are durable in the segment file, then the damage is forgotten. A crash in between leaves right
//! bytes that count as damaged until the scrub looks at them or they are brought again. The blocks at both ends hold other
//! batches, too, which are written as they were: through the page cache, since direct I/O knows whole blocks only, and the file
//! must not grow. Bytes that are still in memory are replaced there; write-back and snapshots take them from it.

use std::ops::Range;

use super::Repair;
use crate::error::CommandError;
use crate::formats::batch;
use crate::io::buf::BufSlice;
use crate::io::scheduler::IoClass;
use crate::io::{DiskError, DiskOp, Done, FileClass, FileId, OpenHow};
use crate::partition::checks::batches_are_good;
use crate::partition::damage::{Cause, Damage};
use crate::partition::log::Log;
use crate::partition::task::{Purpose, Task};
use crate::types::{Now, Offset, Pos};

/// Damage that copies from another replica can replace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wound {
    /// What is wanted, from the front; the first of them begins a batch, or is the log start.
    pub offsets: Range<u64>,
    /// Bytes of it, where that is known; at the log start, an upper bound.
    pub bytes: Option<u64>,
    /// The log itself may still have what is wanted next: the device does not read other bytes of the same file.
    pub ask_yourself: bool,
}

/// What it waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Open,
    Write,
}

/// Bytes on their way to their place.
#[derive(Debug)]
pub struct Restoring {
    token: u64,
    file: FileId,
    step: Step,
    copy: Placed,
    batches: BufSlice,
    /// So many of their bytes are in the file; the rest is in memory only.
    in_file: usize,
}

/// A copy that fits the damage.
#[derive(Debug, Clone)]
struct Placed {
    segment: Offset,
    first: Offset,
    next: Offset,
    from: Pos,
    to: Pos,
}

impl Log {
    /// Damaged ranges that a copy can replace where they are: their place is known, and nobody was led past them. Not beside sectors that
    /// the device cannot read: the page cache has to read a block before it writes a part of it, and a write that fails there makes the
    /// next sync of the whole file system fail, which ends the shards. Such a segment gets a new file.
    fn restorable(&self) -> impl Iterator<Item = &Damage> {
        self.damage.iter().filter(|damage| {
            let is_beside = |other: &Damage| other.segment == damage.segment;
            damage.cause != Cause::Missing
                && !damage.bytes.is_empty()
                && damage.offsets.end > self.log_start.0
                && !self.unreadable.iter().any(is_beside)
                && !self.is_given_up_in(Offset(damage.offsets.start), Offset(damage.offsets.end))
        })
    }

    /// What copies from another replica can replace.
    pub(crate) fn wounds(&self) -> impl Iterator<Item = Wound> {
        let spliced = match &self.compaction.wanted {
            Some(wanted) => vec![wanted.clone()],
            None if !self.needs_splice(self.log_start) => Vec::new(),
            None => {
                let all = self.open_damage().into_iter().map(|damage| damage.offsets);
                all.filter(|offsets| self.needs_splice(Offset(offsets.start)))
                    .collect()
            }
        };
        let spliced = spliced.into_iter().map(|offsets| Wound {
            offsets,
            bytes: None,
            ask_yourself: false,
        });
        let is_exact = |wound: &Wound| {
            self.compaction.wanted.is_none() && !self.needs_splice(Offset(wound.offsets.start))
        };
        spliced.chain(self.exact_wounds().filter(is_exact))
    }

    /// Whether compaction may have changed the segment that holds `offset`, so that another replica has other bytes there.
    pub(crate) fn needs_splice(&self, offset: Offset) -> bool {
        let base = self
            .segment_at(offset)
            .map_or(offset, |at| self.segments[at].base);
        base < self.compaction.progress.horizon().removed
    }

    fn exact_wounds(&self) -> impl Iterator<Item = Wound> {
        let in_place = self.restorable().map(|damage| Wound {
            offsets: damage.offsets.start.max(self.log_start.0)..damage.offsets.end,
            bytes: Some(damage.bytes.end - damage.bytes.start),
            ask_yourself: false,
        });
        in_place.chain(self.wanted_for_refill())
    }

    /// The tables of producers were built without what a start had lost: whose batches are restored, they are built again.
    pub(crate) fn tell_producers(&mut self, restored: &[u8], now: Now) {
        for (header, _) in batch::batches(restored).map_while(Result::ok) {
            let damage = self.damage_at(header.base_offset);
            if damage.is_some_and(|damage| damage.cause == Cause::Lost) {
                self.trusted_producers.retain(|base| *base <= header.base_offset);
                self.producers.missed(&header, now.wall_ms);
                if let Some(rebuild) = self.rebuild.as_mut() {
                    rebuild.missed(header);
                }
            }
        }
    }

    /// Whether `bytes` are what stood at the beginning of a damaged range, or all of it.
    fn judge_copy(&self, bytes: &[u8]) -> Option<Placed> {
        let first = batch::peek(bytes)?;
        let damage = self
            .restorable()
            .find(|damage| damage.offsets.contains(&first.base_offset.0))?;
        let is_front = damage.offsets.start == first.base_offset.0;
        let mut last = first;
        for item in batch::batches(bytes) {
            last = item.ok()?.0;
            // Where it was given up an empty batch stands in its place.
            if last.count == 0 {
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
        // Below the table's bound the batches around it still say between which epochs it lies.
        let before = first.base_offset.0.checked_sub(1).map(Offset);
        let before = before.filter(|before| *before >= self.log_start);
        let above = before.and_then(|before| self.epoch_of(before).ok());
        let behind = Some(Offset(damage.offsets.end)).filter(|behind| *behind < self.log_end());
        let below = behind.and_then(|behind| self.epoch_of(behind).ok());
        let in_order = above.is_none_or(|epoch| first.leader_epoch >= Some(epoch))
            && below.is_none_or(|epoch| last.leader_epoch <= Some(epoch));
        let is_it = fits && in_order && batches_are_good(self, bytes, first.base_offset, Some(next));
        let from = if is_front {
            damage.bytes.start
        } else {
            damage.bytes.end.checked_sub(len)?
        };
        is_it.then_some(Placed {
            segment: damage.segment,
            first: first.base_offset,
            next,
            from: Pos(from),
            to: Pos(from + len),
        })
    }

    /// The copy is where it belongs: forgets what was said against it. Whether the whole range is.
    fn is_restored(&mut self, copy: &Placed) -> bool {
        let is_it = |d: &Damage| d.segment == copy.segment && d.offsets.contains(&copy.first.0);
        let Some(at) = self.damage.iter().position(is_it) else {
            return true;
        };
        let damage = &mut self.damage[at];
        if damage.offsets.start < copy.first.0 {
            // What is left lies below the log start.
            (damage.offsets.end, damage.bytes.end) = (copy.first.0, copy.from.0);
            return true;
        }
        damage.offsets.start = copy.next.0;
        damage.bytes.start = copy.to.0;
        let whole = damage.offsets.is_empty();
        if whole {
            self.damage.remove(at);
        }
        whole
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
        let copy = self.log.judge_copy(batches).ok_or(CommandError::NoCopy)?;
        let path = self.log.path(copy.segment, "log");
        let segment = self.log.segment_mut(copy.segment).ok_or(CommandError::NoCopy)?;
        let is_writing = !segment.in_flight.is_empty() || !segment.extents.is_empty();
        if (copy.to > segment.written && is_writing) || segment.is_loading() {
            // What is on its way to the file, or from it to the index, has the old bytes.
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
        token: u64,
        copy: &Placed,
        bytes: &[u8],
        result: Result<(), CommandError>,
    ) {
        if result.is_ok() {
            self.log.tell_producers(bytes, now);
            self.stats.restored_bytes += copy.to.0 - copy.from.0;
            if self.log.is_restored(copy) {
                self.stats.restored_ranges += 1;
                self.tasks
                    .extend([Task::InvalidateIndex(copy.segment), Task::LoadIndex(copy.segment)]);
            }
            // Until a snapshot forgets the damage too, a start would refuse these offsets again. Each piece asks for one, because the
            // last piece may never come: the rest can be truncated or given up.
            self.tasks.push(Task::Checkpoint);
        }
        self.tasks.push(Task::Done(token, result));
    }
}
