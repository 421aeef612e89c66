//! Lays the batches of a new segment out in blocks, merges removed ones into fillers, and builds the index.
use std::collections::VecDeque;
use std::mem;

use super::Failure;
use crate::formats::batch::{self, BatchHeader, empty};
use crate::formats::index::{IndexBuilder, SegmentKey};
use crate::io::buf::{AppendBuf, BufSlice};
use crate::limits::BLOCK;
use crate::partition::first_batches::FirstBatch;
use crate::types::{LeaderEpoch, Offset};

const CHUNK_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub(super) struct SegmentWriter {
    index: IndexBuilder,
    /// The first batch with records, and the first without.
    first_batches: [Option<FirstBatch>; 2],
    /// Where the removed offsets behind the last batch end, and their epoch.
    removed: Option<(Offset, LeaderEpoch)>,
    chunk: AppendBuf,
    full: VecDeque<BufSlice>,
}

impl SegmentWriter {
    pub(super) fn new(key: SegmentKey) -> SegmentWriter {
        SegmentWriter {
            index: IndexBuilder::new(key),
            first_batches: [None; 2],
            removed: None,
            chunk: AppendBuf::with_capacity(CHUNK_BYTES),
            full: VecDeque::new(),
        }
    }

    pub(super) fn index(&self) -> &IndexBuilder {
        &self.index
    }

    pub(super) fn first_batch(&self) -> Option<FirstBatch> {
        self.first_batches[0].or(self.first_batches[1])
    }

    pub(super) fn into_index(self) -> IndexBuilder {
        self.index
    }

    /// Bytes that wait for the device.
    pub(super) fn queued(&self) -> usize {
        self.full.len() * CHUNK_BYTES
    }

    /// Takes whole blocks for one write of about `bytes`.
    pub(super) fn take(&mut self, bytes: usize) -> Vec<BufSlice> {
        let chunks = (bytes / CHUNK_BYTES).max(1).min(self.full.len());
        self.full.drain(..chunks).collect()
    }

    /// Leaves a batch out.
    pub(super) fn remove(&mut self, header: &BatchHeader) -> Result<(), Failure> {
        self.lead_in(header)?;
        self.skip_to(header.next_offset(), epoch_of(header)?)
    }

    /// Keeps a batch as it is.
    pub(super) fn keep(&mut self, header: &BatchHeader, bytes: &[u8]) -> Result<(), Failure> {
        self.lead_in(header)?;
        self.write_fillers()?;
        self.append(header, bytes)
    }

    pub(super) fn keep_bytes(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let at = self.position();
        let header = BatchHeader::parse(bytes).map_err(|error| Failure::Batch { at, error })?;
        self.keep(&header, bytes)
    }

    /// Pads the last block; the file has to be truncated to the index's end.
    pub(super) fn finish(&mut self) -> Result<(), Failure> {
        self.write_fillers()?;
        self.index.close();
        self.chunk
            .append_zeros(self.chunk.len().next_multiple_of(BLOCK) - self.chunk.len());
        if !self.chunk.is_empty() {
            self.end_chunk(BLOCK);
        }
        Ok(())
    }

    pub(super) fn position(&self) -> Offset {
        self.removed.map_or(self.index.next_offset(), |(end, _)| end)
    }

    /// What lies below the log start is not read: fillers lead from the segment's base to its first batch.
    fn lead_in(&mut self, header: &BatchHeader) -> Result<(), Failure> {
        let at = self.position();
        if at == self.index.key().base && at < header.base_offset {
            self.skip_to(header.base_offset, epoch_of(header)?)?;
        }
        (self.position() == header.base_offset)
            .then_some(())
            .ok_or(Failure::Gap(at))
    }

    /// Fillers end where batches ended, so that a follower's log never ends inside another replica's batch.
    fn skip_to(&mut self, end: Offset, epoch: LeaderEpoch) -> Result<(), Failure> {
        let is_too_long = end.0 - self.index.next_offset().0 > empty::MAX_SPAN;
        if is_too_long || self.removed.is_some_and(|(_, before)| before != epoch) {
            self.write_fillers()?;
        }
        self.removed = Some((end, epoch));
        Ok(())
    }

    fn write_fillers(&mut self) -> Result<(), Failure> {
        let Some((end, epoch)) = self.removed.take() else {
            return Ok(());
        };
        while self.index.next_offset() < end {
            let base = self.index.next_offset();
            let filler = empty::filler(base, end.min(base.plus(empty::MAX_SPAN)), epoch);
            self.append(&batch::peek(&filler).ok_or(Failure::Gap(base))?, &filler)?;
        }
        Ok(())
    }

    fn append(&mut self, header: &BatchHeader, mut bytes: &[u8]) -> Result<(), Failure> {
        let pos = self.index.end();
        if Some(epoch_of(header)?) < self.index.last_epoch() {
            return Err(Failure::Gap(header.base_offset));
        }
        if !self
            .index
            .key()
            .fits(pos.plus(bytes.len() as u64), header.next_offset())
        {
            return Err(Failure::SegmentTooLarge(self.index.key().base));
        }
        self.index.add_batch(header, pos, bytes);
        let crc = header.crc;
        self.first_batches[usize::from(header.count == 0)].get_or_insert(FirstBatch { pos, crc });
        while !bytes.is_empty() {
            let (now, later) = bytes.split_at(bytes.len().min(CHUNK_BYTES - self.chunk.len()));
            self.chunk.append(now);
            if self.chunk.len() == CHUNK_BYTES {
                self.end_chunk(CHUNK_BYTES);
            }
            bytes = later;
        }
        Ok(())
    }

    fn end_chunk(&mut self, next_capacity: usize) {
        let chunk = mem::replace(&mut self.chunk, AppendBuf::with_capacity(next_capacity));
        self.full.push_back(chunk.freeze());
    }
}

fn epoch_of(header: &BatchHeader) -> Result<LeaderEpoch, Failure> {
    header.leader_epoch.ok_or(Failure::Gap(header.base_offset))
}
