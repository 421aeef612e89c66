//! The record of a *run*: adjacent batches whose whole blocks were written to their segment at once.
//!
//! Example: three batches fill the positions 5000..15,000. The blocks 4096..12,288 of the segment hold their first 7288 bytes, after
//! the last 904 of earlier batches. The frame holds the other 2712, and the directory a few bytes that identify each batch.

use std::ops::Range;

use super::PlacedBatch;
use crate::formats::batch::{HEADER_BYTES, put_varint, varlong};
use crate::formats::codec::{Put, Reader};
use crate::limits::BLOCK;
use crate::types::{Offset, PartitionId, Pos};

/// The fields before the table.
const FIXED_BYTES: usize = 32;

/// The location of a run in its log, its segment and its frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacedRun {
    partition: PartitionId,
    segment: Offset,
    offsets: Range<Offset>,
    bytes: Range<Pos>,
    /// Where the record's bytes begin in the frame.
    pub(super) body_at: u32,
    count: u32,
    headers: u32,
    /// The entries of the batches, as they are stored.
    table: Vec<u8>,
}

/// One batch of a run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RunBatch {
    pub(crate) batch: PlacedBatch,
    /// The frame has a copy of its header, so that its producer is known even if the segment is gone.
    pub(crate) has_header: bool,
}

impl PlacedRun {
    fn empty(partition: PartitionId, segment: Offset, base: Offset, pos: Pos) -> PlacedRun {
        PlacedRun {
            partition,
            segment,
            offsets: base..base,
            bytes: pos..pos,
            body_at: 0,
            count: 0,
            headers: 0,
            table: Vec::new(),
        }
    }

    pub(crate) fn of(first: RunBatch) -> PlacedRun {
        let batch = first.batch;
        let mut run = PlacedRun::empty(batch.partition, batch.segment, batch.base, batch.pos);
        run.body_at = batch.body_at;
        run.push(first);
        run
    }

    pub(crate) fn is_continued_by(&self, batch: &PlacedBatch) -> bool {
        (self.segment, self.offsets.end, self.bytes.end) == (batch.segment, batch.base, batch.pos)
    }

    pub(crate) fn push(&mut self, RunBatch { batch, has_header }: RunBatch) {
        assert!(self.is_continued_by(&batch), "a run has no gap");
        put_varint(&mut self.table, 2 * i64::from(batch.len) + i64::from(has_header));
        put_varint(&mut self.table, batch.next.0.wrapping_sub(batch.base.0) as i64);
        self.table.put_u32(batch.crc);
        self.extend(&batch, has_header);
    }

    fn extend(&mut self, batch: &PlacedBatch, has_header: bool) {
        (self.offsets.end, self.bytes.end) = (batch.next, batch.end());
        self.count += 1;
        self.headers += u32::from(has_header);
    }

    #[must_use]
    pub fn partition(&self) -> PartitionId {
        self.partition
    }

    /// The base offset of its segment.
    #[must_use]
    pub fn segment(&self) -> Offset {
        self.segment
    }

    #[must_use]
    pub fn offsets(&self) -> Range<Offset> {
        self.offsets.clone()
    }

    /// Its positions in the segment.
    #[must_use]
    pub fn bytes(&self) -> Range<Pos> {
        self.bytes.clone()
    }

    /// The number of its batches.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.count
    }

    pub(crate) fn len(&self) -> u64 {
        self.bytes.end.0 - self.bytes.start.0
    }

    /// The blocks that the segment holds. The first may begin with earlier batches.
    pub(crate) fn blocks(&self) -> Range<Pos> {
        self.bytes.start.floor(BLOCK as u64)..self.bytes.end.floor(BLOCK as u64)
    }

    /// The bytes after those blocks.
    pub(crate) fn rest(&self) -> Range<Pos> {
        self.blocks().end.max(self.bytes.start)..self.bytes.end
    }

    /// Where the frame has the headers, and where it has the rest.
    pub(crate) fn body(&self) -> (Range<usize>, Range<usize>) {
        let (at, rest) = (self.body_at as usize, self.rest());
        let rest_at = at + self.headers as usize * HEADER_BYTES;
        (
            at..rest_at,
            rest_at..rest_at + (rest.end.0 - rest.start.0) as usize,
        )
    }

    pub(crate) fn body_bytes(&self) -> usize {
        self.body().1.end - self.body_at as usize
    }

    pub(crate) fn batches(&self) -> impl Iterator<Item = RunBatch> {
        let (mut table, mut base, mut pos) = (&self.table[..], self.offsets.start, self.bytes.start);
        std::iter::from_fn(move || {
            let next = self.entry(&mut table, base, pos)?;
            (base, pos) = (next.batch.next, next.batch.end());
            Some(next)
        })
    }

    /// Takes the entry of the batch at `base` and `pos` off the table.
    fn entry(&self, table: &mut &[u8], base: Offset, pos: Pos) -> Option<RunBatch> {
        let (size, offsets) = (varlong(table).ok()?, varlong(table).ok()?);
        let len = u32::try_from(size >> 1).ok()?;
        pos.0.checked_add(len.into())?;
        let (crc, rest) = table.split_first_chunk()?;
        *table = rest;
        let batch = PlacedBatch {
            partition: self.partition,
            base,
            next: Offset(base.0.checked_add_signed(offsets)?),
            segment: self.segment,
            pos,
            len,
            body_at: 0,
            crc: u32::from_le_bytes(*crc),
        };
        let has_header = size & 1 == 1;
        Some(RunBatch { batch, has_header })
    }

    pub(crate) fn encoded_bytes(&self) -> usize {
        FIXED_BYTES + self.table.len()
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64(self.offsets.start.0);
        out.put_u64(self.segment.0);
        out.put_u64(self.bytes.start.0);
        out.put_u32(self.body_at);
        out.put_u32(self.table.len() as u32);
        out.extend_from_slice(&self.table);
    }

    pub(super) fn decode(partition: PartitionId, reader: &mut Reader<'_>) -> Option<PlacedRun> {
        let (base, segment, pos) = (Offset(reader.u64()?), Offset(reader.u64()?), Pos(reader.u64()?));
        let mut run = PlacedRun::empty(partition, segment, base, pos);
        run.body_at = reader.u32()?;
        let len = reader.u32()? as usize;
        let mut table = reader.bytes(len)?;
        run.table = table.to_vec();
        while !table.is_empty() {
            let next = run.entry(&mut table, run.offsets.end, run.bytes.end)?;
            run.extend(&next.batch, next.has_header);
        }
        Some(run)
    }

    /// Reads the record of disk formats 3 and 4, which has one batch and always its header.
    pub(super) fn decode_single(partition: PartitionId, reader: &mut Reader<'_>) -> Option<PlacedRun> {
        let batch = PlacedBatch::decode(partition, reader)?;
        batch.pos.0.checked_add(batch.len.into())?;
        let has_header = true;
        Some(PlacedRun::of(RunBatch { batch, has_header }))
    }
}
