//! Bytes of batches for replay: from their frame, or, for an extent, from its segment and the frame together. Of a damaged
//! frame each batch counts whose own checksum is right.
//!
//! A segment may have changed since an extent was written: a cut, the log start or a drop took the batch, and its record
//! comes later. What is read then is wrong or not there, is taken for damage, and goes with the batch.

use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};

use super::{Files, RecoverError};
use crate::formats::batch::{BatchHeader, HEADER_BYTES, peek};
use crate::io::{DiskOp, FileClass, FileId, OpenHow};
use crate::journal::{ExtentPlace, PlacedBatch, Record};
use crate::limits::BLOCK;
use crate::partition::segment::Extent;
use crate::types::{Offset, PartitionId, Pos};

/// Segments that stay open during replay.
const OPEN_FILES: usize = 64;

/// What is there of a batch.
#[derive(Debug, Default)]
pub(super) struct Found<'a> {
    /// All of it; `None` when bytes are lost.
    pub(super) bytes: Option<Cow<'a, [u8]>>,
    /// Its header, when the bytes are lost and it is not.
    pub(super) header: Option<BatchHeader>,
    /// Blocks of it that are in the segment already. They are never written from memory where bytes are lost: what is on
    /// the disk may still be of use to somebody.
    pub(super) extent: Option<Extent>,
}

/// Bytes of a frame, or of what is left of one.
#[derive(Debug, Clone, Copy)]
pub(super) struct FrameBytes<'a> {
    pub(super) bytes: &'a [u8],
    /// The checksum of its body was right.
    pub(super) whole: bool,
}

impl<'a> FrameBytes<'a> {
    /// How many bytes of its frame a record needs, from the frame's begin on.
    pub(super) fn needed(record: &Record) -> usize {
        match record {
            Record::Append { batch } => batch.body_at as usize + batch.len as usize,
            Record::Extent { batch } => {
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
    /// Those that were synced since the start, and those of which that failed.
    synced: BTreeSet<(PartitionId, Offset)>,
    doubtful: BTreeSet<(PartitionId, Offset)>,
}

impl ExtentFiles {
    /// Bytes of extents met.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The bytes that belong to `record` of `frame`; nothing for records without any, or when they are damaged.
    pub(super) fn find<'f>(
        &mut self,
        files: &mut Files<'_>,
        record: &Record,
        frame: FrameBytes<'f>,
    ) -> Result<Found<'f>, RecoverError> {
        match record {
            Record::Append { batch } => {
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
            Record::Extent { batch } => self.find_extent(files, batch, frame),
            _ => Ok(Found::default()),
        }
    }

    /// What the journal lost may have been written back already.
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
            bytes: None,
        };
        let segment = (batch.partition, batch.segment);
        // What came up wrong is read again before anybody calls it lost.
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

    /// Whether there is a file of this segment.
    pub(super) fn has(
        &mut self,
        files: &mut Files<'_>,
        segment: (PartitionId, Offset),
    ) -> Result<bool, RecoverError> {
        Ok(self.file(files, segment)?.is_some())
    }

    /// Bytes that were written back to a segment, and that the journal no longer stands for: they may be in the device's cache only, so
    /// the file is synced first.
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
            self.doubtful.insert(segment);
        }
        if self.doubtful.contains(&segment) {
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
        // A missing file went with its batches. Any other reason will pass, and must not make a loss of them.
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

    /// Closes all of them.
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

/// Bytes that the disk does not give are lost; only its end is an error.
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
