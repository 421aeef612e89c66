//! Finds the bytes of batches for replay: in their frame or, for an extent, in the segment and the frame together. In a
//! damaged frame, each batch whose own checksum matches is kept.
//!
//! A later truncation, log start or deletion may have removed an extent's batch from its segment. Replay then finds
//! wrong or missing bytes and records damage, which the later journal record removes together with the batch.

use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};

use super::{Files, RecoverError};
use crate::formats::batch::{BatchHeader, HEADER_BYTES, peek};
use crate::io::{DiskOp, FileClass, FileId, OpenHow};
use crate::journal::{ExtentPlace, PlacedBatch, RedoRecord};
use crate::limits::BLOCK;
use crate::partition::damage::Damage;
use crate::partition::log::Log;
use crate::partition::returned::fill_in;
use crate::partition::segment::Extent;
use crate::types::{Offset, PartitionId, Pos};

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
    /// The bytes after those blocks. They complete the batch if its file returns.
    pub(super) rest: &'a [u8],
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
            RedoRecord::Extent { batch } => {
                let rest = ExtentPlace::of(batch).map_or(0, |place| place.rest);
                batch.body_at as usize + HEADER_BYTES + rest
            }
            _ => 0,
        }
    }

    fn body(&self, batch: &PlacedBatch, len: usize) -> Option<&'a [u8]> {
        let from = batch.body_at as usize;
        self.bytes.get(from..from.checked_add(len)?)
    }
}

/// Segments that extents are read from.
#[derive(Debug, Default)]
pub(super) struct ExtentFiles {
    open: VecDeque<((PartitionId, Offset), FileId)>,
    bytes: u64,
    /// The segments synced since startup, and those whose sync failed.
    synced: BTreeSet<(PartitionId, Offset)>,
    sync_failed: BTreeSet<(PartitionId, Offset)>,
}

impl ExtentFiles {
    /// The total size of the extents replayed so far.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Finds the batch of `record` in `frame`. The result has no bytes if the record has no batch or the batch is
    /// damaged.
    pub(super) fn find<'f>(
        &mut self,
        files: &mut Files<'_>,
        record: &RedoRecord,
        frame: FrameBytes<'f>,
    ) -> Result<Found<'f>, RecoverError> {
        match record {
            RedoRecord::Append { batch } => {
                let bytes = frame.body(batch, batch.len as usize);
                let good = bytes.filter(|bytes| frame.whole || batch.is(bytes));
                let bytes = match good {
                    Some(bytes) => Some(Cow::Borrowed(bytes)),
                    None => self.find_written(files, batch)?.map(Cow::Owned),
                };
                Ok(Found {
                    bytes,
                    ..Found::default()
                })
            }
            RedoRecord::Extent { batch } => self.find_extent(files, batch, frame),
            _ => Ok(Found::default()),
        }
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

    fn find_extent<'f>(
        &mut self,
        files: &mut Files<'_>,
        batch: &PlacedBatch,
        frame: FrameBytes<'f>,
    ) -> Result<Found<'f>, RecoverError> {
        let Some(place) = ExtentPlace::of(batch) else {
            return Ok(Found::default());
        };
        let Some(rest) = frame.body(batch, HEADER_BYTES + place.rest) else {
            return Ok(Found::default());
        };
        self.bytes += place.to.0 - place.from.0;
        let mut found = Found {
            header: peek(rest).filter(|_| frame.whole),
            extent: Some(Extent {
                from: place.from,
                to: place.to,
                written: true,
            }),
            rest: if frame.whole { &rest[HEADER_BYTES..] } else { &[] },
            bytes: None,
        };
        let segment = (batch.partition, batch.segment);
        // A failed or corrupt read is retried once before the batch counts as lost.
        for _ in 0..2 {
            let Some(mut bytes) = self.read(files, segment, batch.pos, place.to)? else {
                continue;
            };
            bytes.extend_from_slice(&rest[HEADER_BYTES..]);
            if batch.is(&bytes) {
                found.bytes = Some(Cow::Owned(bytes));
                break;
            }
        }
        Ok(found)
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
            let is_carried = |it: &&Damage| {
                it.segment == base
                    && it.bytes.start >= start.0
                    && it.bytes.end - it.bytes.start >= ExtentPlace::LEAST as u64
            };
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
    pub(super) fn has(
        &mut self,
        files: &mut Files<'_>,
        segment: (PartitionId, Offset),
    ) -> Result<bool, RecoverError> {
        Ok(self.file(files, segment)?.is_some())
    }

    /// Reads written-back bytes of which the journal has no valid copy. They may be only in the device's cache, so the
    /// file is synced first.
    pub(super) fn read_written(
        &mut self,
        files: &mut Files<'_>,
        segment: (PartitionId, Offset),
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
        segment: (PartitionId, Offset),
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

    fn file(
        &mut self,
        files: &mut Files<'_>,
        segment: (PartitionId, Offset),
    ) -> Result<Option<FileId>, RecoverError> {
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

fn path_of((partition, base): (PartitionId, Offset)) -> String {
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
