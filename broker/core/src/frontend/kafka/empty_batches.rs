//! Removes from a fetch response the batches that compaction has emptied.
//!
//! The log keeps them for its producers' sequences and to cover removed offsets. Kafka leaves gaps instead, and some
//! clients crash on a run of empty batches. One stays if it is the last, so that the consumer moves past it.

use std::ops::Range;

use crate::BufSlice;
use crate::util::pieces::{headers, length, select};

#[inline]
pub(super) fn without_empty_batches(pieces: Vec<BufSlice>) -> Vec<BufSlice> {
    if headers(&pieces).all(|header| header.count > 0) {
        return pieces;
    }
    remove_empty_batches(&pieces)
}

#[cold]
fn remove_empty_batches(pieces: &[BufSlice]) -> Vec<BufSlice> {
    let (total, mut end) = (length(pieces), 0);
    let mut kept: Vec<Range<usize>> = Vec::new();
    for header in headers(pieces) {
        let start = end;
        end += header.size;
        match kept.last_mut() {
            _ if header.count == 0 && end < total => {}
            Some(last) if last.end == start => last.end = end,
            _ => kept.push(start..end),
        }
    }
    select(pieces, &kept)
}

#[cfg(test)]
mod tests {
    use ringfence_engine::formats::batch::{BatchBuilder, HEADER_BYTES, NewRecord, field};

    use super::*;

    fn log(counts: &[u32]) -> Vec<u8> {
        let mut builder = BatchBuilder::new();
        builder.push(NewRecord::default()).unwrap();
        let mut batch = builder.finish().unwrap();
        let with_count = |count: &u32| {
            batch[field::RECORD_COUNT..HEADER_BYTES].copy_from_slice(&count.to_be_bytes());
            batch.clone()
        };
        counts.iter().flat_map(with_count).collect()
    }

    #[test]
    fn only_a_last_empty_batch_stays_wherever_the_pieces_are_split() {
        for (counts, expected) in [
            (&[1, 2][..], &[1, 2][..]),
            (&[0, 0, 1, 2, 0, 0, 3], &[1, 2, 3]),
            (&[1, 0, 0, 0], &[1, 0]),
            (&[0, 0], &[0]),
        ] {
            for size in [1, 7, 68, 100, 1_000] {
                let pieces = log(counts).chunks(size).map(BufSlice::copy_of).collect();
                let kept = without_empty_batches(pieces);
                assert_eq!(
                    kept.iter().flat_map(|piece| piece.to_vec()).collect::<Vec<_>>(),
                    log(expected)
                );
            }
        }
    }
}
