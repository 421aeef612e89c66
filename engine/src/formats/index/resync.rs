//! Finds the first valid batch after damage in a segment.
//!
//! A record's value may itself hold record batches, such as a backup of a log, whose offsets fit by chance. So a batch
//! after damage is trusted only if the damaged batch's own header points to it, or if it starts a run of batches that
//! reaches a known boundary or is longer than any batch that could contain it.

use crate::formats::batch::{self, BatchHeader, HEADER_BYTES};
use crate::formats::epochs::EpochTable;
use crate::limits::MAX_BATCH_BYTES;
use crate::types::Offset;

/// The largest search window. It holds the largest damaged batch, followed by a run longer than any batch.
const MAX_WINDOW: u64 = 2 * MAX_BATCH_BYTES as u64 + (1 << 20);

/// A range of a segment whose first bytes are damaged.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stretch<'a> {
    /// The offset expected at its first byte.
    pub(crate) first: Offset,
    /// The offset after its last record.
    pub(crate) next: Offset,
    /// Its length in bytes.
    pub(crate) len: u64,
    /// The epochs of its offsets.
    pub(crate) epochs: &'a EpochTable,
}

/// The result of a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resync {
    /// The damage ends after `skip` bytes, where offset `next` begins or the range ends.
    At {
        /// Bytes damaged.
        skip: u64,
        /// The first offset after the damage.
        next: Offset,
    },
    /// The search needs more bytes.
    More {
        /// The minimum number of bytes, counted from the start of the range.
        needed: u64,
    },
    /// No batch in the range can be trusted.
    Nothing,
}

/// How a run of batches ends.
enum Run {
    /// At the end of the range.
    Whole,
    /// At bytes that are not a header that continues the run.
    Broken { at: usize },
    /// At the end of the window. Continuing requires the bytes up to `needed`.
    WindowEnd { at: usize, needed: usize },
}

impl Stretch<'_> {
    /// Finds the first trustworthy batch in `bytes`, which begin at the start of the range.
    #[must_use]
    pub(crate) fn resync(&self, bytes: &[u8]) -> Resync {
        let bytes = &bytes[..bytes.len().min(self.len as usize)];
        match self.follow_headers(bytes) {
            Resync::Nothing => self.search(bytes),
            found => found,
        }
    }

    /// Follows the headers of the damaged batches, which may be intact. A valid batch at their end confirms them.
    fn follow_headers(&self, bytes: &[u8]) -> Resync {
        let (mut at, mut next) = (0, self.first);
        loop {
            if at as u64 == self.len {
                let skip = self.len;
                return if next == self.next { Resync::At { skip, next } } else { Resync::Nothing };
            }
            if at + HEADER_BYTES > bytes.len() {
                return self.request_more(at + HEADER_BYTES, bytes);
            }
            let Some(header) = self.head(&bytes[at..], at, next) else {
                return Resync::Nothing;
            };
            let Some(batch) = bytes.get(at..at + header.size) else {
                return self.request_more(at + header.size, bytes);
            };
            if at > 0 && batch::verify_crc(batch) {
                return Resync::At {
                    skip: at as u64,
                    next,
                };
            }
            (at, next) = (at + header.size, header.next_offset());
        }
    }

    /// Searches for a valid batch whose run reaches the end of the range, or is longer than the largest batch.
    fn search(&self, bytes: &[u8]) -> Resync {
        for at in 1..bytes.len().saturating_sub(HEADER_BYTES - 1) {
            let Some(header) = self.candidate(&bytes[at..], at) else {
                continue;
            };
            let Some(batch) = bytes.get(at..at + header.size) else {
                match self.request_more(at + header.size, bytes) {
                    Resync::Nothing => continue,
                    more => return more,
                }
            };
            if !batch::verify_crc(batch) {
                continue;
            }
            let found = Resync::At {
                skip: at as u64,
                next: header.base_offset,
            };
            match self.run(bytes, at, header.base_offset) {
                Run::Whole => return found,
                Run::Broken { at: end } | Run::WindowEnd { at: end, .. } if end - at > MAX_BATCH_BYTES => {
                    return found;
                }
                Run::Broken { .. } => {}
                Run::WindowEnd { needed, .. } => match self.request_more(needed, bytes) {
                    Resync::Nothing => {}
                    more => return more,
                },
            }
        }
        // Grow the window quickly, because each search restarts from the beginning.
        self.request_more(bytes.len().saturating_mul(4), bytes)
    }

    /// Follows batch headers from `at` on, without checking CRCs.
    fn run(&self, bytes: &[u8], mut at: usize, mut next: Offset) -> Run {
        loop {
            if at as u64 == self.len {
                return if next == self.next { Run::Whole } else { Run::Broken { at } };
            }
            let needed = at + HEADER_BYTES;
            if needed > bytes.len() {
                return Run::WindowEnd { at, needed };
            }
            let Some(header) = self.head(&bytes[at..], at, next) else {
                return Run::Broken { at };
            };
            let needed = at + header.size;
            if needed > bytes.len() {
                return Run::WindowEnd { at, needed };
            }
            (at, next) = (needed, header.next_offset());
        }
    }

    /// The header at `at`, if its offsets allow it to follow the damage.
    fn candidate(&self, bytes: &[u8], at: usize) -> Option<BatchHeader> {
        let base = Offset(u64::from_be_bytes(bytes.first_chunk().copied()?));
        (base > self.first && base < self.next)
            .then(|| self.head(bytes, at, base))
            .flatten()
    }

    /// The header at `at`, if its base offset is `next` and the batch lies within the range.
    fn head(&self, bytes: &[u8], at: usize, next: Offset) -> Option<BatchHeader> {
        let header = batch::peek(bytes)?;
        let epoch = header.leader_epoch?;
        let fits = header.base_offset == next
            && header.next_offset() <= self.next
            && at as u64 + header.size as u64 <= self.len
            && self
                .epochs
                .allows(header.base_offset, header.last_offset(), epoch);
        fits.then_some(header)
    }

    /// Asks for a larger window, if there can be one.
    fn request_more(&self, bytes: usize, have: &[u8]) -> Resync {
        let needed = (bytes as u64).min(self.len).min(MAX_WINDOW);
        if needed > have.len() as u64 { Resync::More { needed } } else { Resync::Nothing }
    }
}
