//! Writes a new segment file, and swaps it for the segments with the same offsets.
//!
//! Order of effects: the file is synced under a temporary name; no snapshot that recovery could use has an input open; the file is
//! renamed and the directory synced, which commits; the log switches; the inputs are set aside. The new name differs from every
//! input's, so a crash leaves the inputs or the output whole, and a listing prefers the output.
use std::ops::Range;
use std::task::Poll;

use super::Failure;
use super::writer::SegmentWriter;
use crate::canary::Canary;
use crate::error::FenceReason;
use crate::formats::index::SegmentKey;
use crate::io::scheduler::IoClass;
use crate::io::{DiskError, DiskOp, Done, FileClass, FileId, OpenHow};
use crate::maintenance::Context;
use crate::names::{CLEANING, SegmentName};
use crate::partition::log::Log;
use crate::partition::segment::{FileState, Segment};
use crate::partition::task::{Job, Purpose, Task};
use crate::types::{LogNo, Offset};

/// Writes that may be queued before the producer of the batches pauses.
const QUEUED_WRITES: usize = 2;

/// The last operation that was issued. They follow in this order; `Discard` follows any before `Rename`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Nothing,
    Open,
    Write,
    Resize,
    Sync,
    Discard,
    Rename,
    SyncDir,
}

#[derive(Debug)]
pub(super) struct Swap {
    log: LogNo,
    job: Job,
    dir: String,
    name: SegmentName,
    offsets: Range<Offset>,
    pub(super) writer: SegmentWriter,
    file: Option<FileId>,
    written: u64,
    step: Step,
    in_flight: bool,
    error: Option<DiskError>,
    /// Once all batches are in the writer: the checkpoints that have to be complete before the rename.
    checkpoints: Option<u64>,
}

impl Swap {
    pub(super) fn new(no: LogNo, log: &Log, job: Job, offsets: Range<Offset>) -> Swap {
        let generations = log
            .segments_in(&offsets)
            .map(|segment| segment.file_name().generation());
        let key = SegmentKey {
            partition: log.id,
            base: offsets.start,
        };
        Swap {
            log: no,
            job,
            dir: log.dir(),
            name: SegmentName::cleaned(&offsets, generations.max().unwrap_or(0) + 1),
            offsets,
            writer: SegmentWriter::new(key),
            file: None,
            written: 0,
            step: Step::Nothing,
            in_flight: false,
            error: None,
            checkpoints: None,
        }
    }

    pub(super) fn offsets(&self) -> &Range<Offset> {
        &self.offsets
    }

    pub(super) fn is_congested(&self, cx: &Context<'_>) -> bool {
        self.writer.queued() > QUEUED_WRITES * super::Pace::of(cx).read_bytes
    }

    pub(super) fn is_finished(&self) -> bool {
        self.checkpoints.is_some()
    }

    /// From the rename on, the swap cannot be undone.
    pub(super) fn is_committing(&self) -> bool {
        self.step >= Step::Rename
    }

    /// All batches are in the writer.
    pub(super) fn finish(&mut self, checkpoints: u64) -> Result<(), Failure> {
        self.writer.finish()?;
        if self.writer.position() != self.offsets.end {
            return Err(Failure::Gap(self.writer.position()));
        }
        self.checkpoints = Some(checkpoints);
        Ok(())
    }

    pub(super) fn completed(&mut self, result: &Result<Done, DiskError>, cx: &mut Context<'_>) {
        self.in_flight = false;
        let Err(error) = *result else { return };
        self.error = Some(error);
        match (self.step, error) {
            (Step::Open, _) => self
                .file
                .take()
                .into_iter()
                .for_each(|file| cx.files.release(file)),
            // Other files' writes may be lost too, and a later sync would not tell.
            (Step::Sync | Step::SyncDir, _) => cx.push(self.log, Task::FenceShard(FenceReason::SyncFailed)),
            (Step::Rename, DiskError::NoSpace) => {}
            // The output may have its name, and would outlive a truncation of the inputs.
            (Step::Rename, _) => cx.push(self.log, Task::Fence(FenceReason::SegmentFailed)),
            _ => {}
        }
        if self.is_committing() {
            self.step = Step::Sync;
            cx.push(self.log, Task::EndSwap(None));
        }
    }

    pub(super) fn check(&self) -> Result<(), Failure> {
        self.error.map_or(Ok(()), |error| Err(Failure::Disk(error)))
    }

    /// Issues the next operation. Ready when the log can switch, with [`Swap::switch`].
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        if self.in_flight {
            return Poll::Pending;
        }
        self.check()?;
        let log = cx.log(self.log).ok_or(Failure::Stale)?;
        match (self.step, self.file) {
            // A file of the same name may be in the middle of a rename.
            (Step::Nothing, _) if log.renaming == 0 => self.open(cx),
            (Step::Open | Step::Write, Some(file)) => self.write(file, cx),
            (Step::Resize, Some(file)) if !Canary::SwapBeforeSync.is_on() => {
                self.issue(Step::Sync, DiskOp::Sync { file }, cx);
            }
            (Step::Resize | Step::Sync, _) => self.commit(cx)?,
            (Step::Rename, _) => self.issue(
                Step::SyncDir,
                DiskOp::SyncDir {
                    path: self.dir.clone(),
                },
                cx,
            ),
            (Step::SyncDir, _) if log.segments_in(&self.offsets).all(is_unused) => {
                return Poll::Ready(Ok(()));
            }
            _ => {}
        }
        Poll::Pending
    }

    /// Makes the log use the new file. Returns its length.
    pub(super) fn switch(self, cx: &mut Context<'_>) -> u64 {
        if let Some(first) = self.writer.first_batch() {
            cx.note_first_batch(self.log, self.name, first);
        }
        let segment = Segment::cleaned(self.name, self.writer.into_index());
        let bytes = segment.end().0;
        cx.push(self.log, Task::EndSwap(Some(Box::new(segment))));
        bytes
    }

    /// Removes the temporary file; ready when nothing is left to do.
    pub(super) fn discard(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.in_flight {
            return Poll::Pending;
        }
        // Producers need the space now, not after `file.delete.delay.ms`.
        if let (Some(file), Some(DiskError::NoSpace)) = (self.file, self.error)
            && self.step != Step::Discard
        {
            self.issue(Step::Discard, DiskOp::Resize { file, len: 0 }, cx);
            return Poll::Pending;
        }
        self.close(cx);
        if self.step != Step::Nothing && cx.log(self.log).is_some_and(|log| !log.is_dropping()) {
            cx.push(self.log, Task::SetAside(self.path(CLEANING)));
        }
        Poll::Ready(())
    }

    fn path(&self, extension: &str) -> String {
        format!("{}/{}.{extension}", self.dir, self.name)
    }

    fn issue(&mut self, step: Step, op: DiskOp, cx: &mut Context<'_>) {
        (self.step, self.in_flight) = (step, true);
        let purpose = Purpose::Cleaner(self.job);
        let task = match step {
            Step::Write => Task::Schedule(IoClass::Compaction, purpose, op),
            _ => Task::Disk(purpose, op),
        };
        cx.push(self.log, task);
    }

    fn open(&mut self, cx: &mut Context<'_>) {
        let file = *self.file.insert(cx.files.take());
        let how = OpenHow {
            class: FileClass::Segment,
            create: true,
            write: true,
        };
        let path = self.path(CLEANING);
        self.issue(Step::Open, DiskOp::Open { file, path, how }, cx);
    }

    fn close(&mut self, cx: &mut Context<'_>) {
        if let Some(file) = self.file.take() {
            cx.push(self.log, Task::Close(file));
        }
    }

    fn write(&mut self, file: FileId, cx: &mut Context<'_>) {
        let piece = cx.store.write_bytes;
        if self.writer.queued() < piece && !self.is_finished() && !self.is_congested(cx) {
            return;
        }
        let (pos, bufs) = (self.written, self.writer.take(piece));
        if bufs.is_empty() {
            let len = self.writer.index().end().0;
            return self.issue(Step::Resize, DiskOp::Resize { file, len }, cx);
        }
        self.written += bufs.iter().map(|buf| buf.len() as u64).sum::<u64>();
        let sync = false;
        self.issue(
            Step::Write,
            DiskOp::Write {
                file,
                pos,
                bufs,
                sync,
            },
            cx,
        );
    }

    fn commit(&mut self, cx: &mut Context<'_>) -> Result<(), Failure> {
        self.close(cx);
        let checkpoints = self.checkpoints.ok_or(Failure::Stale)?;
        if !cx.has_checkpoints(self.log, checkpoints) {
            return Ok(());
        }
        let log = cx.log(self.log).ok_or(Failure::Stale)?;
        if log.oldest > self.offsets.start {
            return Err(Failure::Stale);
        }
        if !log.is_being_repaired() && log.compaction.swapping.is_none() {
            cx.compaction(self.log).ok_or(Failure::Stale)?.swapping = Some(self.offsets.clone());
            let (from, to) = (self.path(CLEANING), self.path("log"));
            self.issue(Step::Rename, DiskOp::Rename { from, to }, cx);
        }
        Ok(())
    }
}

fn is_unused(segment: &Segment) -> bool {
    segment.readers == 0 && segment.file != FileState::Opening && !segment.is_loading()
}
