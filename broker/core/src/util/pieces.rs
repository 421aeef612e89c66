//! Record batches that are split into pieces at any byte.

use std::ops::Range;

use ringfence_engine::formats::batch::{self, BatchHeader, HEADER_BYTES};

use crate::BufSlice;

#[inline]
pub fn length(pieces: &[BufSlice]) -> usize {
    pieces.iter().map(|piece| piece.len()).sum()
}

/// The headers of batches that are split into pieces at any byte.
pub(crate) fn headers(pieces: &[BufSlice]) -> impl Iterator<Item = BatchHeader> {
    Headers { pieces, skip: 0 }
}

struct Headers<'a> {
    pieces: &'a [BufSlice],
    /// The bytes of `pieces` before the next batch.
    skip: usize,
}

impl Iterator for Headers<'_> {
    type Item = BatchHeader;

    /// Inlined, so that a caller decodes only the fields that it uses.
    #[inline(always)]
    fn next(&mut self) -> Option<BatchHeader> {
        while self.skip >= self.pieces.first()?.len() {
            self.skip -= self.pieces[0].len();
            self.pieces = &self.pieces[1..];
        }
        let joined;
        let mut head = &self.pieces[0][self.skip..];
        if head.len() < HEADER_BYTES {
            joined = join_header(head, &self.pieces[1..])?;
            head = &joined;
        }
        let header = batch::peek(head)?;
        self.skip += header.size;
        Some(header)
    }
}

#[cold]
fn join_header(first: &[u8], rest: &[BufSlice]) -> Option<[u8; HEADER_BYTES]> {
    let (mut head, mut len) = ([0; HEADER_BYTES], 0);
    for piece in std::iter::once(first).chain(rest.iter().map(|piece| &**piece)) {
        let taken = piece.len().min(HEADER_BYTES - len);
        head[len..len + taken].copy_from_slice(&piece[..taken]);
        len += taken;
        if len == HEADER_BYTES {
            return Some(head);
        }
    }
    None
}

/// These ranges of the concatenated pieces. They are sorted and do not overlap.
pub(crate) fn select(pieces: &[BufSlice], mut ranges: &[Range<usize>]) -> Vec<BufSlice> {
    let (mut selected, mut start) = (Vec::new(), 0);
    for piece in pieces {
        let end = start + piece.len();
        for range in ranges.iter().take_while(|range| range.start < end) {
            selected.push(piece.slice(range.start.saturating_sub(start)..range.end.min(end) - start));
        }
        ranges = &ranges[ranges.partition_point(|range| range.end <= end)..];
        start = end;
    }
    selected
}
