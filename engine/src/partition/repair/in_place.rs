//! Damaged ranges restored from another replica: the owner brings the bytes, the store judges them and puts them where they were.
//!
//! Replicas of a log hold the same batches byte for byte, so what was damaged has its exact place. Only bytes that fit it are
//! taken: whole batches with good checksums, unbroken from the first damaged offset on, of epochs that this log has there, and as
//! long as what they replace. They may come in pieces, from the front. Of damage that begins below the log start no replica serves the front:
//! the rest comes in one piece, and is placed from the end.
//!
//! Order of effects: the bytes are durable in the segment file, then the damage is forgotten. A crash in between leaves right
//! bytes that count as damaged until the scrub looks at them or they are brought again. The blocks at both ends hold other
//! batches, too, which are written as they were: through the page cache, since direct I/O knows whole blocks only, and the file
//! must not grow. Bytes that are still in memory are replaced there; write-back and snapshots take them from it.

use std::ops::Range;

use crate::error::CommandError;
use crate::formats::batch;
use crate::io::buf::BufSlice;
use crate::io::scheduler::IoClass;
use crate::io::{DiskError, DiskOp, Done, FileClass, FileId, OpenHow};
use crate::partition::checks::batches_are_good;
use crate::partition::damage::{Cause, Damage};
use crate::partition::log::Log;
use crate::store::{Outbox, Pending, Store, StoreEvent};
use crate::types::LogNo;
use crate::types::{Now, Offset, PartitionId, Pos};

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
    /// next sync of the whole file system fail, which ends the shards. Such a segment is written anew.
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
    fn wounds(&self) -> impl Iterator<Item = Wound> {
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

impl Store {
    /// Partitions with damage that copies from another replica can replace.
    #[must_use]
    pub fn wounded(&self) -> Vec<PartitionId> {
        let served = self.logs.iter().flatten().filter(|log| log.served);
        let hurt = served.filter(|log| !log.damage.is_empty() || !log.unreadable.is_empty());
        hurt.filter(|log| log.wounds().next().is_some())
            .map(|log| log.id)
            .collect()
    }

    /// One of a partition's wounds that end at or below `limit`; behind the last one comes the first again.
    #[must_use]
    pub fn wound(&self, partition: PartitionId, nth: usize, limit: Offset) -> Option<Wound> {
        let log = self.log(self.find_no(partition)?)?;
        let wounds = || log.wounds().filter(|wound| wound.offsets.end <= limit.0);
        wounds().nth(nth.checked_rem(wounds().count())?)
    }

    /// Replaces the beginning of a damaged range, or all of it, by `batches` from another replica; `Done` when they are where
    /// they belong. They are served from then on; those of a segment that is written anew when the last one came.
    ///
    /// The caller answers for it that they are committed; everything else about them is looked at here.
    pub fn restore(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        batches: &BufSlice,
        out: &mut Outbox,
    ) {
        let result = self.command_target(partition).and_then(|no| {
            match self.begin_refill(now, no, token, batches, out) {
                Some(result) => result,
                None => self.begin_restore(now, no, token, batches, out),
            }
        });
        crate::store::answer(token, partition, result, out);
    }

    fn begin_restore(
        &mut self,
        now: Now,
        no: LogNo,
        token: u64,
        batches: &BufSlice,
        out: &mut Outbox,
    ) -> Result<(), CommandError> {
        let Some(log) = self.log_mut(no).filter(|log| log.restoring.is_none()) else {
            return Err(CommandError::Busy);
        };
        let copy = log.judge_copy(batches).ok_or(CommandError::NoCopy)?;
        let path = log.path(copy.segment, "log");
        let segment = log.segment_mut(copy.segment).ok_or(CommandError::NoCopy)?;
        let is_writing = !segment.in_flight.is_empty() || !segment.extents.is_empty();
        if (copy.to > segment.written && is_writing) || segment.is_loading() {
            // What is on its way to the file, or from it to the index, has the old bytes.
            return Err(CommandError::Busy);
        }
        let memory = segment.tail.memory();
        let held = copy.from.max(segment.tail.start());
        if held < copy.to {
            let skip = (held.0 - copy.from.0) as usize;
            segment.tail.replace(held, &batches[skip..]);
        }
        let in_file = copy.to.min(segment.written).0.saturating_sub(copy.from.0);
        let memory_after = segment.tail.memory();
        if in_file > 0 {
            segment.readers += 1;
        }
        self.write_back.memory = (self.write_back.memory + memory_after).saturating_sub(memory);
        if in_file == 0 {
            self.end_restore(now, no, token, &copy, batches, Ok(()), out);
            return Ok(());
        }
        let file = self.ops.file();
        if let Some(log) = self.log_mut(no) {
            log.restoring = Some(Box::new(Restoring {
                token,
                file,
                step: Step::Open,
                copy,
                batches: batches.clone(),
                in_file: in_file as usize,
            }));
        }
        let how = OpenHow {
            class: FileClass::Meta,
            create: false,
            write: true,
        };
        let op = self.ops.id(Pending::Restore { log: no });
        out.ops.push((op, DiskOp::Open { file, path, how }));
        Ok(())
    }

    /// A step on the way to the file came to its end.
    pub(crate) fn restore_step(
        &mut self,
        now: Now,
        no: LogNo,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        let Some(mut restoring) = self.log_mut(no).and_then(|log| log.restoring.take()) else {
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
                if let Some(log) = self.log_mut(no) {
                    log.restoring = Some(restoring);
                }

                self.schedule(IoClass::CatchUp, Pending::Restore { log: no }, write, out);
                return;
            }
            (Step::Open, Err(_)) => self.ops.free_file(file),
            (Step::Write, _) => self.close_file(file, out),
        }
        let Restoring {
            token, copy, batches, ..
        } = *restoring;
        if let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(copy.segment)) {
            segment.readers = segment.readers.saturating_sub(1);
        }
        let result = result.map(|_| ()).map_err(CommandError::Disk);
        self.end_restore(now, no, token, &copy, &batches, result, out);
    }

    #[expect(
        clippy::too_many_arguments,
        reason = "what a restore was about, and how it ended"
    )]
    fn end_restore(
        &mut self,
        now: Now,
        no: LogNo,
        token: u64,
        copy: &Placed,
        bytes: &[u8],
        result: Result<(), CommandError>,
        out: &mut Outbox,
    ) {
        let Some(log) = self.log_mut(no) else { return };
        let partition = log.id;
        if result.is_ok() {
            log.tell_producers(bytes, now);
            let whole = log.is_restored(copy);
            self.stats.restored_bytes += copy.to.0 - copy.from.0;
            if whole {
                self.stats.restored_ranges += 1;
                self.make_index_anew(no, copy.segment);
                self.load_index(no, copy.segment, out);
                // Until a snapshot forgets the damage too, a start would refuse the range again.
                self.request_checkpoint();
            }
        }
        out.events.push(StoreEvent::Done {
            token,
            partition,
            result,
        });
        self.truncate_may_go_on(now, no, out);
    }
}
