//! Assembles the buffers of a frame from copied bytes and shared blocks, and computes the checksum of its body.

use std::ops::Range;

use crc32fast::Hasher;

use super::{Directory, FRAME_HEADER_BYTES, RedoRecord};
use crate::formats::batch::LABEL_BYTES;
use crate::formats::crc::add_zeros;
use crate::io::buf::{AppendBuf, BufSlice};
use crate::limits::BLOCK;

/// What one frame leaves for the next.
#[derive(Debug, Default)]
pub(super) struct FrameWriter {
    /// Labels that the checksum does not cover yet. One pass over many costs a fraction of one call for each.
    labels: Vec<[u8; LABEL_BYTES]>,
    /// Earlier frames of one block, and where their padding begins. Under light load frames are mostly padding.
    /// They take turns, because the last one holds the directory that the next repeats.
    blocks: [Option<(AppendBuf, usize)>; 2],
}

impl FrameWriter {
    /// Begins a frame that copies at most `capacity` bytes, with the directory of `records` and the previous one.
    pub(super) fn begin<'r>(
        &mut self,
        capacity: usize,
        records: impl Iterator<Item = &'r RedoRecord>,
        prev: &Directory,
    ) -> OpenFrame<'_> {
        let mut blocks = self.blocks.iter_mut();
        let reused = blocks.find_map(|it| it.take_if(|(block, _)| capacity == BLOCK && block.try_clear()));
        let (mut copied, zeros_at) =
            reused.unwrap_or_else(|| (AppendBuf::with_capacity(capacity), usize::MAX));
        copied.advance(FRAME_HEADER_BYTES);
        for record in records {
            record.encode(&mut copied);
        }
        let directory = FRAME_HEADER_BYTES..copied.len();
        copied.append(&prev.bytes);
        OpenFrame {
            writer: self,
            directory,
            copied,
            zeros_at,
            shared: Vec::new(),
            joined: None,
            crc: Hasher::new(),
        }
    }
}

pub(super) struct OpenFrame<'a> {
    writer: &'a mut FrameWriter,
    copied: AppendBuf,
    directory: Range<usize>,
    /// The unwritten memory of `copied` is zero from here on.
    zeros_at: usize,
    /// Whole blocks, each with the position in `copied` before which they belong.
    shared: Vec<(usize, BufSlice)>,
    /// The newest bytes to share, which the next piece may continue.
    joined: Option<BufSlice>,
    crc: Hasher,
}

impl OpenFrame<'_> {
    pub(super) fn directory(&self) -> &[u8] {
        &self.copied[self.directory.clone()]
    }

    /// Adds bytes to the checksum.
    #[inline]
    pub(super) fn sum(&mut self, bytes: &[u8]) {
        match <[u8; LABEL_BYTES]>::try_from(bytes) {
            Ok(label) => self.writer.labels.push(label),
            Err(_) => {
                self.sum_labels();
                self.crc.update(bytes);
            }
        }
    }

    fn sum_labels(&mut self) {
        self.crc.update(self.writer.labels.as_flattened());
        self.writer.labels.clear();
    }

    #[inline]
    pub(super) fn copy(&mut self, bytes: &[u8]) {
        self.end_sharing();
        self.copied.append(bytes);
    }

    /// Adds a piece that has the same offset within a block in memory and in the frame.
    pub(super) fn share(&mut self, piece: BufSlice) {
        if !self.joined.as_mut().is_some_and(|joined| joined.try_join(&piece)) {
            self.end_sharing();
            self.joined = Some(piece);
        }
    }

    #[inline]
    fn end_sharing(&mut self) {
        if self.joined.is_some() {
            self.share_whole_blocks();
        }
    }

    #[inline(never)]
    fn share_whole_blocks(&mut self) {
        let Some(bytes) = self.joined.take() else { return };
        debug_assert_eq!(bytes.block_offset(), self.copied.len() % BLOCK);
        let from = (bytes.block_offset().wrapping_neg() % BLOCK).min(bytes.len());
        let to = from + (bytes.len() - from) / BLOCK * BLOCK;
        self.copied.append(&bytes[..from]);
        if from < to {
            self.shared.push((self.copied.len(), bytes.slice(from..to)));
        }
        self.copied.append(&bytes[to..]);
    }

    /// Adds zeros, also to the checksum.
    pub(super) fn skip(&mut self, count: usize) {
        self.end_sharing();
        let stale = self.zeros_at.saturating_sub(self.copied.len()).min(count);
        self.copied.append_zeros(stale);
        self.copied.advance(count - stale);
        self.sum_labels();
        add_zeros(&mut self.crc, &self.copied[self.copied.len() - count..]);
    }

    /// Ends the body, and returns its checksum.
    pub(super) fn pad_to(&mut self, frame_bytes: usize) -> u32 {
        self.end_sharing();
        let shared: usize = self.shared.iter().map(|(_, blocks)| blocks.len()).sum();
        let end = self.copied.len();
        self.skip(frame_bytes - shared - end);
        self.zeros_at = end;
        self.crc.clone().finalize()
    }

    /// Returns the buffers of the frame, and its directory.
    #[inline]
    pub(super) fn finish(mut self, header: &[u8; FRAME_HEADER_BYTES]) -> (Vec<BufSlice>, BufSlice) {
        self.copied.patch(0, header);
        let mut bufs = Vec::with_capacity(2 * self.shared.len() + 1);
        let mut from = 0;
        for (to, blocks) in self.shared {
            if from < to {
                bufs.push(self.copied.slice(from..to));
            }
            bufs.push(blocks);
            from = to;
        }
        if from < self.copied.len() {
            bufs.push(self.copied.slice(from..self.copied.len()));
        }
        let directory = self.copied.slice(self.directory);
        if self.copied.capacity() == BLOCK {
            let free = usize::from(self.writer.blocks[0].is_some());
            self.writer.blocks[free] = Some((self.copied, self.zeros_at));
        }
        (bufs, directory)
    }
}
