//! The journal's byte layout: file headers, frames, records; encoding and decoding, no I/O.
//!
//! Invariants: a frame starts and ends at a multiple of the grain. A record never spans frames, and a frame never spans
//! files. Every byte of a frame is covered by one of four checksums (header, directory, copy of the previous directory,
//! body), or by the CRC-32C that the producer computed for its batch. Decoders return a value or a typed error for any
//! input. For the layout, see `docs/internals/formats.md`, section "Journal".

mod group;
mod record;
mod run;
pub(crate) mod watermarks;
mod writer;

use std::ops::Range;

use thiserror::Error;

use crate::formats::batch;
use crate::formats::codec::{Put, Reader};
use crate::io::buf::{AppendBuf, BufSlice};
use crate::limits::{FORMAT_VERSION, RUNS_FORMAT_VERSION};
use crate::types::{Lsn, Offset, PartitionId, Pos, Term};
pub use group::encode_frame;
pub(crate) use group::{Group, Limits, body_room};
pub use record::RedoRecord;
pub use run::PlacedRun;
pub(crate) use run::RunBatch;

const FILE_MAGIC: u32 = u32::from_le_bytes(*b"RFJH");
const FRAME_MAGIC: u32 = u32::from_le_bytes(*b"RFJF");
/// Bytes of a journal file's header that carry content; the rest of block 0 is zero.
pub const FILE_HEADER_BYTES: usize = 96;
/// Bytes of a frame header.
pub const FRAME_HEADER_BYTES: usize = 128;
/// The maximum number of records in one frame; bounds the directory.
pub(crate) const MAX_RECORDS: usize = 16_384;
const PLACED_BATCH_BYTES: usize = 44;

/// Why journal bytes cannot be decoded. Recovery decides whether that is a torn tail or damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum JournalError {
    #[error("not a journal structure (wrong magic)")]
    Magic,
    #[error("unknown journal format version {0}")]
    Version(u32),
    #[error("checksum of the {0} does not match")]
    Checksum(&'static str),
    #[error("a length or count of the {0} is out of range")]
    Length(&'static str),
    #[error("unknown record kind {0}")]
    Kind(u8),
}

/// Header of a journal file; synced before a frame in the file counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileHeader {
    /// Node that owns the journal.
    pub node: u32,
    /// Generation of the journal set.
    pub generation: u64,
    /// Shard that owns the file.
    pub shard: u16,
    /// Increases with every reuse of the file. Frames of another incarnation are invalid.
    pub incarnation: u64,
    /// LSN of the first frame position in this file.
    pub first_lsn: Lsn,
    /// Where the frames of the previous file ended.
    pub prev_end: Lsn,
    /// LSN of the older valid checkpoint when the file was taken into use. If recovery finds no checkpoint at least
    /// this new, that is damage, never a torn tail.
    pub checkpoint_lsn: Lsn,
    /// Frame grain of the file.
    pub grain: u32,
    /// Length of the file.
    pub file_bytes: u64,
    /// The number of files in the ring, so that recovery notices any missing file.
    pub files: u32,
    /// Set while the journal is still growing: only so many bytes of each file are allocated, and the rest is a hole.
    pub usable_bytes: Option<u64>,
    /// Whether its frames may hold the records of runs. It is stored as the format version.
    pub takes_runs: bool,
}

impl FileHeader {
    /// The position below which the file's frames end.
    pub(crate) fn limit(&self) -> u64 {
        self.usable_bytes.unwrap_or(self.file_bytes)
    }

    /// Encodes into one block of `grain` bytes.
    #[must_use]
    pub fn encode(&self) -> BufSlice {
        let mut bytes = Vec::with_capacity(FILE_HEADER_BYTES);
        bytes.put_u32(FILE_MAGIC);
        bytes.put_u32(if self.takes_runs { RUNS_FORMAT_VERSION } else { FORMAT_VERSION });
        bytes.put_u32(self.node);
        bytes.put_u16(self.shard);
        bytes.put_u16(0);
        bytes.put_u64(self.generation);
        bytes.put_u64(self.incarnation);
        bytes.put_u64(self.first_lsn.0);
        bytes.put_u64(self.prev_end.0);
        bytes.put_u64(self.checkpoint_lsn.0);
        bytes.put_u64(self.file_bytes);
        bytes.put_u32(self.grain);
        bytes.put_u32(self.files);
        bytes.put_u64(self.usable_bytes.unwrap_or(0));
        bytes.resize(FILE_HEADER_BYTES - 4, 0);
        let crc = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        let mut block = AppendBuf::with_capacity(self.grain as usize);
        block.append(&bytes);
        block.append_zeros(self.grain as usize - bytes.len());
        block.freeze()
    }

    /// Decodes block 0 of a journal file.
    ///
    /// # Errors
    /// [`JournalError`] when the bytes are not a header of this format.
    pub fn decode(bytes: &[u8]) -> Result<FileHeader, JournalError> {
        let bytes = bytes
            .get(..FILE_HEADER_BYTES)
            .ok_or(JournalError::Length("file header"))?;
        let mut reader = Reader::new(bytes);
        if reader.u32() != Some(FILE_MAGIC) {
            return Err(JournalError::Magic);
        }
        // Check the CRC first, because the version of a damaged header is meaningless. The version of the journal as a
        // whole was already checked in `journal-set`.
        let (content, crc) = bytes.split_at(FILE_HEADER_BYTES - 4);
        if crc32fast::hash(content).to_le_bytes() != crc {
            return Err(JournalError::Checksum("file header"));
        }
        let version = reader.u32().unwrap_or(0);
        if version != FORMAT_VERSION && version != RUNS_FORMAT_VERSION {
            return Err(JournalError::Version(version));
        }
        let parse = |reader: &mut Reader<'_>| {
            let (node, shard, _) = (reader.u32()?, reader.u16()?, reader.u16()?);
            Some(FileHeader {
                node,
                shard,
                generation: reader.u64()?,
                incarnation: reader.u64()?,
                first_lsn: Lsn(reader.u64()?),
                prev_end: Lsn(reader.u64()?),
                checkpoint_lsn: Lsn(reader.u64()?),
                file_bytes: reader.u64()?,
                grain: reader.u32()?,
                files: reader.u32()?,
                usable_bytes: Some(reader.u64()?).filter(|bytes| *bytes > 0),
                takes_runs: version == RUNS_FORMAT_VERSION,
            })
        };
        parse(&mut reader).ok_or(JournalError::Length("file header"))
    }
}

/// The location of a batch in its log, its segment and its frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlacedBatch {
    pub partition: PartitionId,
    /// Offset of its first record, and the one after its last.
    pub base: Offset,
    pub next: Offset,
    /// Base offset of its segment, and its position there.
    pub segment: Offset,
    pub pos: Pos,
    /// Its length.
    pub len: u32,
    /// Where the record's bytes begin in the frame.
    pub body_at: u32,
    /// CRC-32 of the batch's label ([`batch::label`]). It identifies intact batches in a damaged frame.
    pub crc: u32,
}

impl PlacedBatch {
    #[inline]
    fn encode(&self) -> [u8; PLACED_BATCH_BYTES] {
        let mut bytes = [0; PLACED_BATCH_BYTES];
        let mut out = &mut bytes[..];
        out.put_u64(self.base.0);
        out.put_u64(self.next.0);
        out.put_u64(self.segment.0);
        out.put_u64(self.pos.0);
        out.put_u32(self.len);
        out.put_u32(self.body_at);
        out.put_u32(self.crc);
        bytes
    }

    fn decode(partition: PartitionId, reader: &mut Reader<'_>) -> Option<PlacedBatch> {
        Some(PlacedBatch {
            partition,
            base: Offset(reader.u64()?),
            next: Offset(reader.u64()?),
            segment: Offset(reader.u64()?),
            pos: Pos(reader.u64()?),
            len: reader.u32()?,
            body_at: reader.u32()?,
            crc: reader.u32()?,
        })
    }

    /// Position after its last byte.
    #[must_use]
    pub fn end(&self) -> Pos {
        self.pos.plus(u64::from(self.len))
    }

    /// Whether `bytes` are this batch, and undamaged.
    #[must_use]
    pub(crate) fn is(&self, bytes: &[u8]) -> bool {
        bytes.len() == self.len as usize
            && batch::verify_crc(bytes)
            && crc32fast::hash(batch::label(bytes)) == self.crc
    }

    /// The part of a frame that the batch's own CRC-32C covers, when the frame holds all of the batch.
    fn crc_covered(&self) -> Range<usize> {
        let start = self.body_at as usize;
        let end = start.saturating_add(self.len as usize);
        start.saturating_add(batch::LABEL_BYTES).min(end)..end
    }
}

/// Header of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameHeader {
    /// The term of the process that wrote the frame.
    pub term: Term,
    /// The incarnation of the file that it was written to.
    pub incarnation: u64,
    /// Its own address.
    pub lsn: Lsn,
    /// The journal's durable end when this frame was issued.
    pub durable_lsn: Lsn,
    /// Address of the frame before it.
    pub prev_lsn: Lsn,
    /// Bytes of the whole frame, a multiple of the grain.
    pub frame_len: u32,
    dir_len: u32,
    prev_dir_len: u32,
    records: u32,
    prev_records: u32,
    dir_crc: u32,
    prev_dir_crc: u32,
    body_crc: u32,
}

/// Where a frame header holds the wall time (ms) at which it was issued. Earlier versions write zeros there and ignore it.
const FRAME_TIME_AT: usize = 80;

/// The wall time at which a verified frame was issued, if it records one.
pub(crate) fn frame_time(frame: &[u8]) -> Option<i64> {
    Reader::new(frame.get(FRAME_TIME_AT..)?)
        .i64()
        .filter(|wall_ms| *wall_ms > 0)
}

impl FrameHeader {
    fn encode(&self, wall_ms: i64, (table_at, table_len): (u32, u32)) -> [u8; FRAME_HEADER_BYTES] {
        let mut out = [0; FRAME_HEADER_BYTES];
        let mut bytes = &mut out[..];
        bytes.put_u32(FRAME_MAGIC);
        bytes.put_u32(FORMAT_VERSION);
        bytes.put_u64(self.term.0);
        bytes.put_u64(self.incarnation);
        bytes.put_u64(self.lsn.0);
        bytes.put_u64(self.durable_lsn.0);
        bytes.put_u64(self.prev_lsn.0);
        bytes.put_u32(self.frame_len);
        bytes.put_u32(self.dir_len);
        bytes.put_u32(self.prev_dir_len);
        bytes.put_u32(self.records);
        bytes.put_u32(self.prev_records);
        bytes.put_u32(self.dir_crc);
        bytes.put_u32(self.prev_dir_crc);
        bytes.put_u32(self.body_crc);
        debug_assert_eq!(FRAME_HEADER_BYTES - bytes.len(), FRAME_TIME_AT);
        bytes.put_i64(wall_ms);
        debug_assert_eq!(FRAME_HEADER_BYTES - bytes.len(), watermarks::PLACE_AT);
        bytes.put_u32(table_at);
        bytes.put_u32(table_len);
        let crc = crc32fast::hash(&out[..FRAME_HEADER_BYTES - 4]);
        out[FRAME_HEADER_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Decodes the first bytes of a frame and checks its lengths against `room`, the bytes left in the file.
    ///
    /// # Errors
    /// [`JournalError`] when there is no frame header here.
    pub fn decode(bytes: &[u8], room: u64) -> Result<FrameHeader, JournalError> {
        let bytes = bytes
            .get(..FRAME_HEADER_BYTES)
            .ok_or(JournalError::Length("frame header"))?;
        let mut reader = Reader::new(bytes);
        if reader.u32() != Some(FRAME_MAGIC) {
            return Err(JournalError::Magic);
        }
        let (content, crc) = bytes.split_at(FRAME_HEADER_BYTES - 4);
        if crc32fast::hash(content).to_le_bytes() != crc {
            return Err(JournalError::Checksum("frame header"));
        }
        let version = reader.u32().unwrap_or(0);
        if version != FORMAT_VERSION {
            return Err(JournalError::Version(version));
        }
        let header = FrameHeader::parse(&mut reader).ok_or(JournalError::Length("frame header"))?;
        let dirs = header.dirs_end() as u64;
        let fits = dirs <= u64::from(header.frame_len) && u64::from(header.frame_len) <= room;
        let counted = header.records as usize <= MAX_RECORDS && header.prev_records as usize <= MAX_RECORDS;
        if !fits || !counted {
            return Err(JournalError::Length("frame"));
        }
        Ok(header)
    }

    /// Whether the bytes are those of the frame at `lsn`, even if one field of its header is damaged.
    pub(crate) fn resembles(bytes: &[u8], incarnation: u64, lsn: Lsn) -> bool {
        let mut reader = Reader::new(bytes);
        let (has_magic, _version) = (reader.u32() == Some(FRAME_MAGIC), reader.u32());
        FrameHeader::parse(&mut reader)
            .is_some_and(|it| it.incarnation == incarnation || (has_magic && it.lsn == lsn))
    }

    fn parse(reader: &mut Reader<'_>) -> Option<FrameHeader> {
        Some(FrameHeader {
            term: Term(reader.u64()?),
            incarnation: reader.u64()?,
            lsn: Lsn(reader.u64()?),
            durable_lsn: Lsn(reader.u64()?),
            prev_lsn: Lsn(reader.u64()?),
            frame_len: reader.u32()?,
            dir_len: reader.u32()?,
            prev_dir_len: reader.u32()?,
            records: reader.u32()?,
            prev_records: reader.u32()?,
            dir_crc: reader.u32()?,
            prev_dir_crc: reader.u32()?,
            body_crc: reader.u32()?,
        })
    }

    /// Where the body begins: after header, directory and copy of the previous directory.
    fn dirs_end(&self) -> usize {
        FRAME_HEADER_BYTES + self.dir_len as usize + self.prev_dir_len as usize
    }
}

/// Bytes of one record as the frame will carry them.
#[derive(Debug, Clone)]
pub enum Body {
    /// No bytes (control records).
    None,
    /// Exactly the record's bytes.
    Inline(Vec<BufSlice>),
    /// Whole blocks that contain them.
    Blocks(Blocks),
}

/// Whole blocks that hold a record's bytes.
#[derive(Debug, Clone)]
pub struct Blocks {
    /// The blocks, one after the other.
    pub(crate) slices: Vec<BufSlice>,
    /// Where in the first block the record begins.
    pub(crate) lead: u32,
    /// Bytes of the record.
    pub(crate) len: u32,
}

impl Blocks {
    /// The record's bytes alone.
    fn trimmed(&self) -> Vec<BufSlice> {
        let (mut from, mut to) = (self.lead as usize, self.lead as usize + self.len as usize);
        let parts = self.slices.iter().map(|slice| {
            let part = slice.slice(from.min(slice.len())..to.min(slice.len()));
            (from, to) = (from.saturating_sub(slice.len()), to.saturating_sub(slice.len()));
            part
        });
        parts.filter(|part| !part.is_empty()).collect()
    }
}

impl Body {
    pub(super) fn into_pieces(self) -> Vec<BufSlice> {
        match self {
            Body::None => Vec::new(),
            Body::Inline(slices) => slices,
            Body::Blocks(blocks) => blocks.trimmed(),
        }
    }
}

/// What a frame is stamped with.
#[derive(Debug, Clone, Copy)]
pub struct FrameStamp {
    pub term: Term,
    pub incarnation: u64,
    pub lsn: Lsn,
    pub durable_lsn: Lsn,
    pub prev_lsn: Lsn,
}

/// A directory in its encoded form, kept to be repeated in the next frame.
#[derive(Debug, Clone, Default)]
pub struct Directory {
    bytes: BufSlice,
    records: u32,
    crc: u32,
}

impl Directory {
    /// Bytes the copy takes in the next frame.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Encodes `records` for recovery's first frame.
    pub(crate) fn of_records(records: &[RedoRecord]) -> Directory {
        let mut bytes = AppendBuf::with_capacity(records.iter().map(RedoRecord::dir_bytes).sum());
        records.iter().for_each(|record| record.encode(&mut bytes));
        Directory {
            crc: crc32fast::hash(&bytes),
            bytes: bytes.freeze(),
            records: records.len() as u32,
        }
    }
}

/// Checksum of the body that begins `at` a position of `frame`, without the bytes that the batches' own CRCs cover.
fn body_crc(frame: &[u8], mut at: usize, records: &[RedoRecord]) -> u32 {
    let batches = records.iter().filter_map(RedoRecord::full_batch);
    let mut covered: Vec<_> = batches.map(PlacedBatch::crc_covered).collect();
    covered.sort_unstable_by_key(|range| range.start);
    let mut crc = crc32fast::Hasher::new();
    for range in covered {
        crc.update(&frame[at..range.start.clamp(at, frame.len())]);
        at = range.end.clamp(at, frame.len());
    }
    crc.update(&frame[at..]);
    crc.finalize()
}

/// A frame read back; `bytes` is exactly the frame.
#[derive(Debug, Clone, Copy)]
pub struct Frame<'a> {
    /// Its header, already checked.
    pub(crate) header: FrameHeader,
    bytes: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Takes the frame whose checked header is `header` out of `bytes`, which begin with it.
    ///
    /// # Errors
    /// When `bytes` are shorter than the frame.
    pub fn new(header: FrameHeader, bytes: &'a [u8]) -> Result<Frame<'a>, JournalError> {
        let bytes = bytes
            .get(..header.frame_len as usize)
            .ok_or(JournalError::Length("frame"))?;
        Ok(Frame { header, bytes })
    }

    /// The frame's own records.
    ///
    /// # Errors
    /// When the directory is damaged.
    pub fn records(&self) -> Result<Vec<RedoRecord>, JournalError> {
        let h = &self.header;
        let end = FRAME_HEADER_BYTES + h.dir_len as usize;
        decode_directory(&self.bytes[FRAME_HEADER_BYTES..end], h.records, h.dir_crc)
    }

    /// The records of the frame before this one.
    ///
    /// # Errors
    /// When the copy is damaged.
    pub fn previous_records(&self) -> Result<Vec<RedoRecord>, JournalError> {
        let h = &self.header;
        let start = FRAME_HEADER_BYTES + h.dir_len as usize;
        decode_directory(&self.bytes[start..h.dirs_end()], h.prev_records, h.prev_dir_crc)
    }

    /// Checks the body's checksum, and the batches' own. `records` are the frame's [own](Frame::records).
    ///
    /// # Errors
    /// When one does not match.
    pub fn verify_body(&self, records: &[RedoRecord]) -> Result<(), JournalError> {
        let is_whole = |batch: &PlacedBatch| self.body(batch.body_at, batch.len).is_ok_and(batch::verify_crc);
        if body_crc(self.bytes, self.header.dirs_end(), records) == self.header.body_crc
            && records.iter().filter_map(RedoRecord::full_batch).all(is_whole)
        {
            Ok(())
        } else {
            Err(JournalError::Checksum("body"))
        }
    }

    /// The bytes of an `Append` of this frame.
    ///
    /// # Errors
    /// When the directory points outside the frame.
    pub(crate) fn body(&self, body_at: u32, len: u32) -> Result<&'a [u8], JournalError> {
        let start = body_at as usize;
        let end = start
            .checked_add(len as usize)
            .ok_or(JournalError::Length("body"))?;
        if start < self.header.dirs_end() {
            return Err(JournalError::Length("body"));
        }
        self.bytes.get(start..end).ok_or(JournalError::Length("body"))
    }
}

fn decode_directory(bytes: &[u8], count: u32, crc: u32) -> Result<Vec<RedoRecord>, JournalError> {
    if crc32fast::hash(bytes) != crc {
        return Err(JournalError::Checksum("directory"));
    }
    let mut reader = Reader::new(bytes);
    let mut records = Vec::with_capacity((count as usize).min(bytes.len() / 24 + 1));
    for _ in 0..count {
        records.push(RedoRecord::decode(&mut reader)?);
    }
    if reader.rest().is_empty() {
        Ok(records)
    } else {
        Err(JournalError::Length("directory"))
    }
}

#[cfg(test)]
mod tests;
