//! Where good batches begin again behind bytes that do not continue a segment.
//!
//! Bytes behind damage are believed only when nothing else can explain them. A value may itself hold record batches
//! (somebody's backup of a log), whose offsets may fit by chance; what is found behind damage must therefore
//! either be where the damaged batch's own header leads to, or lead on, batch by batch, to a place that is known
//! otherwise, or be longer than any batch that could hold it.

use crate::formats::batch::{self, BatchHeader, HEADER_BYTES};
use crate::formats::epochs::EpochTable;
use crate::limits::MAX_BATCH_BYTES;
use crate::types::Offset;

/// No window is larger: a run longer than any batch fits behind the largest damaged batch.
const MAX_WINDOW: u64 = 2 * MAX_BATCH_BYTES as u64 + (1 << 20);

/// A stretch of a segment whose first bytes are damaged.
#[derive(Debug, Clone, Copy)]
pub struct Stretch<'a> {
    /// Offset that its first byte should begin.
    pub first: Offset,
    /// Offset behind its last byte.
    pub next: Offset,
    /// Bytes up to there.
    pub len: u64,
    /// What epochs its offsets have.
    pub epochs: &'a EpochTable,
}

/// What a search found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resync {
    /// So many bytes are damaged; behind them `next` begins (or the stretch ends).
    At {
        /// Bytes damaged.
        skip: u64,
        /// First offset behind them.
        next: Offset,
    },
    /// It cannot be told without at least so many bytes from the stretch's start on.
    More {
        /// Bytes.
        needed: u64,
    },
    /// Nothing in the stretch can be believed.
    Nothing,
}

/// How a run of batches ends.
enum Run {
    /// At the end of the stretch.
    Whole,
    /// Here, where bytes follow that are no header that continues it.
    Broken { at: usize },
    /// Here, where the window ends first; what follows goes up to `needed`.
    Cut { at: usize, needed: usize },
}

impl Stretch<'_> {
    /// Looks for the first batch to be believed in `bytes`, which begin where the stretch does.
    #[must_use]
    pub fn resync(&self, bytes: &[u8]) -> Resync {
        let bytes = &bytes[..bytes.len().min(self.len as usize)];
        match self.behind_header(bytes) {
            Resync::Nothing => self.search(bytes),
            found => found,
        }
    }

    /// The damaged batches may still say where they end; the first good batch there proves it.
    fn behind_header(&self, bytes: &[u8]) -> Resync {
        let (mut at, mut next) = (0, self.first);
        loop {
            if at as u64 == self.len {
                let skip = self.len;
                return if next == self.next {
                    Resync::At { skip, next }
                } else {
                    Resync::Nothing
                };
            }
            if at + HEADER_BYTES > bytes.len() {
                return self.wants(at + HEADER_BYTES, bytes);
            }
            let Some(header) = self.head(&bytes[at..], at, next) else {
                return Resync::Nothing;
            };
            let Some(batch) = bytes.get(at..at + header.size) else {
                return self.wants(at + header.size, bytes);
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

    /// Any good batch that leads on to the stretch's end, or further than a batch can be long.
    fn search(&self, bytes: &[u8]) -> Resync {
        for at in 1..bytes.len().saturating_sub(HEADER_BYTES - 1) {
            let Some(header) = self.candidate(&bytes[at..], at) else {
                continue;
            };
            let Some(batch) = bytes.get(at..at + header.size) else {
                match self.wants(at + header.size, bytes) {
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
                Run::Broken { at: end } | Run::Cut { at: end, .. } if end - at > MAX_BATCH_BYTES => {
                    return found;
                }
                Run::Broken { .. } => {}
                Run::Cut { needed, .. } => match self.wants(needed, bytes) {
                    Resync::Nothing => {}
                    more => return more,
                },
            }
        }
        // Larger steps: each look begins at the front again.
        self.wants(bytes.len().saturating_mul(4), bytes)
    }

    /// Follows batches from `at` on, damaged ones by what their headers say.
    fn run(&self, bytes: &[u8], mut at: usize, mut next: Offset) -> Run {
        loop {
            if at as u64 == self.len {
                return if next == self.next {
                    Run::Whole
                } else {
                    Run::Broken { at }
                };
            }
            let needed = at + HEADER_BYTES;
            if needed > bytes.len() {
                return Run::Cut { at, needed };
            }
            let Some(header) = self.head(&bytes[at..], at, next) else {
                return Run::Broken { at };
            };
            let needed = at + header.size;
            if needed > bytes.len() {
                return Run::Cut { at, needed };
            }
            (at, next) = (needed, header.next_offset());
        }
    }

    /// A header at `at` that may stand behind damage.
    fn candidate(&self, bytes: &[u8], at: usize) -> Option<BatchHeader> {
        let base = Offset(u64::from_be_bytes(bytes.first_chunk().copied()?));
        (base > self.first && base < self.next)
            .then(|| self.head(bytes, at, base))
            .flatten()
    }

    /// The header at `at`, if it begins at `next` and stays in the stretch.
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
    fn wants(&self, bytes: usize, have: &[u8]) -> Resync {
        let needed = (bytes as u64).min(self.len).min(MAX_WINDOW);
        if needed > have.len() as u64 {
            Resync::More { needed }
        } else {
            Resync::Nothing
        }
    }
}
