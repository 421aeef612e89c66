//! Long frames are copied into buffers of one size.
//!
//! The pool rounds a buffer up to a power of two, and keeps the address space of each size. With one buffer per response,
//! unread responses could take twice their budget, and that again for every size.

use ringfence_engine::io::buf::{AppendBuf, BufSlice};

pub(super) const PIECE_BYTES: usize = 16 << 10;

/// Copies a short `head` and then `body`.
#[cold]
pub(super) fn copy(head: &[u8], body: &[u8]) -> Vec<BufSlice> {
    let (start, rest) = body.split_at(body.len().min(PIECE_BYTES - head.len()));
    let mut first = AppendBuf::with_capacity(PIECE_BYTES);
    first.append(head);
    first.append(start);
    let rest = rest.chunks(PIECE_BYTES).map(BufSlice::copy_of);
    std::iter::once(first.freeze()).chain(rest).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_keep_every_byte_in_order() {
        for len in [4, PIECE_BYTES, PIECE_BYTES + 1, 100_000] {
            let bytes: Vec<_> = (0..len).map(|at| (at % 251) as u8).collect();
            let pieces = copy(&bytes[..4], &bytes[4..]);
            assert_eq!(pieces.len(), len.div_ceil(PIECE_BYTES));
            assert!(pieces.iter().flat_map(|piece| piece.iter()).eq(&bytes));
        }
    }
}
