//! Finds the bytes of batches for replay: in their frame or, for a run, in the segment and the frame together. In a
//! damaged frame, each batch whose own checksum matches is kept.
//!
//! A later truncation, log start or deletion may have removed a run's batch from its segment. Replay then finds
//! wrong or missing bytes and records damage, which the later journal record removes together with the batch.

use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use super::cuts::{Cuts, SegmentId};
use super::{Files, RecoverError};
use crate::formats::batch::{BatchHeader, HEADER_BYTES, peek};
use crate::io::{DiskOp, FileClass, FileId, OpenHow};
use crate::journal::{PlacedBatch, PlacedRun, RedoRecord};
use crate::limits::BLOCK;
use crate::partition::damage::Damage;
use crate::partition::log::Log;
use crate::partition::returned::fill_in;
use crate::partition::segment::Extent;
use crate::types::{Lsn, Pos};

/// Segments that stay open during replay.
const OPEN_FILES: usize = 64;

/// The surviving parts of a batch.
#[derive(Debug, Default)]
pub(super) struct Found<'a> {
    /// The whole batch; `None` if any bytes are lost.
    pub(super) bytes: Option<Cow<'a, [u8]>>,
    /// The header, if it survived. Used when `bytes` is `None`.
    pub(super) header: Option<BatchHeader>,
    /// The blocks that are already in the segment. Write-back never overwrites them, even if the batch is lost, because
    /// the bytes on disk may still be salvageable.
    pub(super) extent: Option<Extent>,
    /// The batch's bytes after the blocks of its run. They complete it if its file returns.
    pub(super) rest: &'a [u8],
    /// The batch before it is of the same run, and lost.
    pub(super) follows_loss: bool,
}

/// The bytes of a run from one of its batches on.
#[derive(Debug)]
pub(super) struct RunBytes {
    from: Pos,
    bytes: Vec<u8>,
    /// Whether each of those batches is intact.
    is_intact: Vec<bool>,
}

impl RunBytes {
    fn place(&self, batch: &PlacedBatch) -> Range<usize> {
        let at = (batch.pos.0 - self.from.0) as usize;
        at..at + batch.len as usize
    }

    /// Each batch of the run, with what has survived of it. Nothing is found of the batches that were not read.
    pub(super) fn batches<'a>(
        &'a self,
        run: &'a PlacedRun,
        frame: FrameBytes<'a>,
    ) -> impl Iterator<Item = (PlacedBatch, Found<'a>)> {
        let headers = frame.bytes.get(run.body().0).filter(|_| frame.whole);
        let mut headers = headers.unwrap_or_default().chunks(HEADER_BYTES);
        let (mut verdicts, mut follows_loss) = (self.is_intact.iter(), false);
        run.batches().map(move |it| {
            let header = it.has_header.then(|| headers.next()).flatten();
            let Some(is_intact) = (it.batch.pos >= self.from).then(|| verdicts.next()).flatten() else {
                return (it.batch, Found::default());
            };
            let bytes = &self.bytes[self.place(&it.batch)];
            let in_blocks = run.rest().start.0.saturating_sub(it.batch.pos.0) as usize;
            let (from, to) = (
                it.batch.pos.floor(BLOCK as u64),
                it.batch.end().floor(BLOCK as u64),
            );
            let found = Found {
                bytes: is_intact.then_some(Cow::Borrowed(bytes)),
                header: header.and_then(peek),
                extent: (from < to).then_some(Extent {
                    from,
                    to,
                    written: true,
                }),
                rest: bytes.get(in_blocks..).filter(|_| frame.whole).unwrap_or_default(),
                follows_loss: std::mem::replace(&mut follows_loss, !is_intact),
            };
            (it.batch, found)
        })
    }
}

/// The bytes of a frame, which may be damaged.
#[derive(Debug, Clone, Copy)]
pub(super) struct FrameBytes<'a> {
    pub(super) bytes: &'a [u8],
    /// The checksum of the body matched.
    pub(super) whole: bool,
}

impl<'a> FrameBytes<'a> {
    /// How many bytes a record needs from the start of its frame.
    pub(super) fn needed(record: &RedoRecord) -> usize {
        match record {
            RedoRecord::Append { batch } => batch.body_at as usize + batch.len as usize,
            RedoRecord::Run { run } => run.body().1.end,
            _ => 0,
        }
    }
}

/// Segments that extents are read from.
#[derive(Debug, Default)]
pub(super) struct ExtentFiles {
    open: VecDeque<(SegmentId, FileId)>,
    bytes: u64,
    /// The segments synced since startup, and those whose sync failed.
    synced: BTreeSet<SegmentId>,
    sync_failed: BTreeSet<SegmentId>,
}

impl ExtentFiles {
    /// The total size of the extents replayed so far.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Finds an appended batch in its frame. The result has no bytes if it is damaged.
    pub(super) fn find_appended<'f>(
        &mut self,
        files: &mut Files<'_>,
        batch: &PlacedBatch,
        frame: FrameBytes<'f>,
    ) -> Result<Found<'f>, RecoverError> {
        let at = batch.body_at as usize;
        let bytes = frame.bytes.get(at..at + batch.len as usize);
        let bytes = match bytes.filter(|bytes| frame.whole || batch.is(bytes)) {
            Some(bytes) => Some(Cow::Borrowed(bytes)),
            None => self.find_written(files, batch)?.map(Cow::Owned),
        };
        Ok(Found {
            bytes,
            ..Found::default()
        })
    }

    /// Looks in the segment for a batch that is damaged in the journal, since it may have been written back already.
    fn find_written(
        &mut self,
        files: &mut Files<'_>,
        batch: &PlacedBatch,
    ) -> Result<Option<Vec<u8>>, RecoverError> {
        let end = batch.pos.plus(u64::from(batch.len));
        let found = self.read_written(files, (batch.partition, batch.segment), batch.pos, end)?;
        let found = found.filter(|bytes| batch.is(bytes));
        if found.is_some() {
            tracing::warn!(partition = %batch.partition, offset = batch.base.0, "recovered a batch from its segment after journal damage");
        }
        Ok(found)
    }

    /// Reads and checks the batches of a run that was journaled at `lsn`, from the one at `from` on.
    pub(super) fn read_run(
        &mut self,
        files: &mut Files<'_>,
        (lsn, run): (Lsn, &PlacedRun),
        from: Pos,
        frame: FrameBytes<'_>,
        cuts: &mut Cuts,
    ) -> Result<RunBytes, RecoverError> {
        self.bytes += run.blocks().end.0 - from.floor(BLOCK as u64).0;
        let batches = || run.batches().map(|it| it.batch).filter(|it| it.pos >= from);
        let mut read = RunBytes {
            from,
            bytes: self.assemble(files, run, from, frame)?,
            is_intact: Vec::new(),
        };
        read.is_intact = batches().map(|it| it.is(&read.bytes[read.place(&it)])).collect();
        if !read.is_intact.contains(&false) {
            return Ok(read);
        }
        // A failed or corrupt read is retried once before a batch counts as lost.
        let mut again = self.assemble(files, run, from, frame)?;
        cuts.restore(lsn, (run.partition(), run.segment()), from, &mut again);
        for (index, batch) in batches().enumerate() {
            let place = read.place(&batch);
            if read.is_intact[index] {
                continue;
            }
            let found = match &again[place.clone()] {
                bytes if batch.is(bytes) => Some(bytes.to_vec()),
                _ if !frame.whole && batch.end() > run.rest().start => self.find_written(files, &batch)?,
                _ => None,
            };
            read.is_intact[index] = found.is_some();
            match found {
                Some(bytes) => read.bytes[place].copy_from_slice(&bytes),
                None => cuts.note_missed(&batch),
            }
        }
        Ok(read)
    }

    /// A run's bytes from `from` on, out of its segment and its frame. Zeros stand for those that neither has.
    fn assemble(
        &mut self,
        files: &mut Files<'_>,
        run: &PlacedRun,
        from: Pos,
        frame: FrameBytes<'_>,
    ) -> Result<Vec<u8>, RecoverError> {
        let (rest, mut bytes) = (run.rest(), Vec::new());
        if from < rest.start {
            let blocks = self.read(files, (run.partition(), run.segment()), from, rest.start)?;
            bytes = blocks.unwrap_or_default();
            bytes.resize((rest.start.0 - from.0) as usize, 0);
        }
        let in_frame = frame.bytes.get(run.body().1).unwrap_or_default();
        let skipped = from.0.saturating_sub(rest.start.0) as usize;
        bytes.extend_from_slice(in_frame.get(skipped..).unwrap_or_default());
        bytes.resize((rest.end.0 - from.0) as usize, 0);
        Ok(bytes)
    }

    /// A snapshot carries zeros for the extents of a file that was missing. If it has returned, its batches take their
    /// place, or write-back would overwrite them.
    pub(super) fn recall_carried(
        &mut self,
        files: &mut Files<'_>,
        log: &mut Log,
    ) -> Result<(), RecoverError> {
        for at in 0..log.segments.len() {
            let (base, start) = (log.segments[at].base, log.segments[at].tail.start());
            let is_carried = |it: &&Damage| it.segment == base && it.bytes.start >= start.0;
            let mut tail = None;
            for lost in log.recallable_ranges().filter(is_carried) {
                let (from, to) = (Pos(lost.bytes.start), Pos(lost.bytes.end));
                let Some(found) = self.read(files, (log.id, base), from, to)? else {
                    continue;
                };
                let carried = &log.segments[at].tail;
                let mut bytes = carried.copy_of(from, to);
                fill_in(&mut bytes, &found);
                let intact = &bytes[..log.intact_front(lost, &bytes)];
                let tail = tail.get_or_insert_with(|| carried.copy_of(start, carried.end()));
                tail[(from.0 - start.0) as usize..][..intact.len()].copy_from_slice(intact);
            }
            if let Some(tail) = tail {
                log.segments[at].tail.replace(start, &tail);
            }
        }
        Ok(())
    }

    /// Whether the segment's file exists.
    pub(super) fn has(&mut self, files: &mut Files<'_>, segment: SegmentId) -> Result<bool, RecoverError> {
        Ok(self.file(files, segment)?.is_some())
    }

    /// Reads written-back bytes of which the journal has no valid copy. They may be only in the device's cache, so the
    /// file is synced first.
    pub(super) fn read_written(
        &mut self,
        files: &mut Files<'_>,
        segment: SegmentId,
        from: Pos,
        to: Pos,
    ) -> Result<Option<Vec<u8>>, RecoverError> {
        let Some(file) = self.file(files, segment)? else {
            return Ok(None);
        };
        if self.synced.insert(segment) && lost(files.one(&path_of(segment), DiskOp::Sync { file }))?.is_none()
        {
            self.sync_failed.insert(segment);
        }
        if self.sync_failed.contains(&segment) {
            return Ok(None);
        }
        self.read(files, segment, from, to)
    }

    /// Bytes `from..to` of a segment; fewer at its end.
    fn read(
        &mut self,
        files: &mut Files<'_>,
        segment: SegmentId,
        from: Pos,
        to: Pos,
    ) -> Result<Option<Vec<u8>>, RecoverError> {
        // A missing file means that its batches are gone. Any other failure to open it is transient and must not count
        // as data loss.
        let Some(file) = self.file(files, segment)? else {
            return Ok(None);
        };
        let path = path_of(segment);
        let block = from.floor(BLOCK as u64);
        let bytes = lost(files.read(&path, file, block.0, to.0 - block.0))?;
        Ok(bytes.map(|mut bytes| {
            bytes.drain(..((from.0 - block.0) as usize).min(bytes.len()));
            bytes
        }))
    }

    fn file(&mut self, files: &mut Files<'_>, segment: SegmentId) -> Result<Option<FileId>, RecoverError> {
        if let Some((_, file)) = self.open.iter().find(|(open, _)| *open == segment) {
            return Ok(Some(*file));
        }
        if self.open.len() >= OPEN_FILES {
            self.close_oldest(files)?;
        }
        let how = OpenHow {
            class: FileClass::Segment,
            create: false,
            write: false,
        };
        let file = files.open(&path_of(segment), how)?.map(|(file, _)| file);
        self.open.extend(file.map(|file| (segment, file)));
        Ok(file)
    }

    fn close_oldest(&mut self, files: &mut Files<'_>) -> Result<(), RecoverError> {
        if let Some((_, file)) = self.open.pop_front() {
            files.one("a segment", DiskOp::Close { file })?;
            files.ops.files.release(file);
        }
        Ok(())
    }

    /// Closes all open segments.
    pub(super) fn close(&mut self, files: &mut Files<'_>) -> Result<(), RecoverError> {
        while !self.open.is_empty() {
            self.close_oldest(files)?;
        }
        Ok(())
    }
}

fn path_of((partition, base): SegmentId) -> String {
    format!("logs/{}/{:020}.log", partition.dir_name(), base.0)
}

/// Maps a disk error to `None`, so that the bytes count as lost. Other errors, such as a disk that is gone, are
/// returned.
fn lost<T>(result: Result<T, RecoverError>) -> Result<Option<T>, RecoverError> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(RecoverError::Disk { path, error }) => {
            tracing::warn!(%path, "cannot read a segment during recovery: {error}");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}
