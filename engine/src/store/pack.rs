//! Writes the records of [small logs](Log::is_small) to a [pack](crate::partition::packed). Each checkpoint adds only their new
//! bytes, where the three snapshot files would each repeat all of them. What finds no space in the pack stays in the snapshot.
//!
//! Invariants:
//!
//! - A checkpoint syncs only after the fragments that it has captured are written.
//! - A pack only grows. Deleted bytes go with a new generation, which is written to the other file.
//! - A generation's file is emptied only when neither of the two newest snapshots refers to it.

use std::collections::VecDeque;

use crate::canary::Canary;
use crate::io::buf::{AppendBuf, BufSlice};
use crate::io::{DiskError, DiskOp, FileId};
use crate::limits::BLOCK;
use crate::names::PACK_FILES;
use crate::partition::log::Log;
use crate::partition::packed::{self, FRAGMENT_HEAD_BYTES, PackSpan, Packed};
use crate::types::{Lsn, Now, Pos};

/// Fewer new bytes stay in the snapshot. Small in unit tests, so that they reach the pack.
const MIN_BYTES: u64 = if cfg!(test) { 16 << 10 } else { 512 << 10 };
/// A generation is replaced once its unused bytes exceed the used ones by this much.
const SLACK_BYTES: u64 = 8 * MIN_BYTES;
const WRITE_BYTES: usize = MIN_BYTES as usize;
const RETRY_MS: u64 = 1_000;

/// A pack as recovery has found it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Found {
    pub(crate) files: [FileId; PACK_FILES.len()],
    pub(crate) span: PackSpan,
    pub(crate) next_key: u32,
    /// The bytes of all fragments, and of those that the snapshot refers to.
    pub(crate) stored: u64,
    pub(crate) live: u64,
    pub(crate) is_other_empty: bool,
}

#[derive(Debug, Clone, Copy)]
enum Operation {
    Extend {
        to: u64,
    },
    /// Allocates the file of the next generation, which the checkpoint with this number is the first to use.
    Renew {
        to: u64,
        checkpoint: u64,
    },
    Write,
    EmptyOther,
}

#[derive(Debug)]
pub(super) struct Pack {
    files: [FileId; PACK_FILES.len()],
    generation: u64,
    next_key: u32,
    /// Positions in the file: `written <= queued <= allocated`.
    written: u64,
    queued: u64,
    allocated: u64,
    writes: VecDeque<BufSlice>,
    /// The fragments after `queued`.
    filling: Option<AppendBuf>,
    /// See [`Found::stored`]. `live` is as of the last capture, and `counted` that of the running one.
    stored: u64,
    live: u64,
    counted: u64,
    /// About how many bytes of small logs are not in the pack.
    unpacked: u64,
    /// It has no bytes that were deleted before this point of the journal.
    clean_at: Lsn,
    /// The number of completed checkpoints from which on the other file can be emptied. `None` once it is empty.
    other_free_at: Option<u64>,
    in_flight: Option<Operation>,
    /// After a lack of space, no new generation begins and no write is repeated before this time.
    retry_at: u64,
    is_refused: bool,
}

impl Pack {
    pub(super) fn new(found: Found) -> Pack {
        Pack {
            files: found.files,
            generation: found.span.generation,
            next_key: found.next_key,
            written: found.span.len,
            queued: found.span.len,
            allocated: found.span.len,
            writes: VecDeque::new(),
            filling: None,
            stored: found.stored,
            live: found.live,
            counted: 0,
            unpacked: 0,
            clean_at: Lsn(0),
            other_free_at: (!found.is_other_empty).then_some(2),
            in_flight: None,
            retry_at: 0,
            is_refused: false,
        }
    }

    fn file(&self, generation: u64) -> FileId {
        self.files[generation as usize % PACK_FILES.len()]
    }

    /// Notes new bytes of a small log.
    pub(super) fn expect(&mut self, bytes: u64) {
        self.unpacked += bytes;
    }

    /// Whether it may hold records that were deleted before `lsn`.
    pub(super) fn has_bytes_below(&self, lsn: Lsn) -> bool {
        (self.stored > 0 && self.clean_at < lsn) || self.other_free_at.is_some()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_none()
    }

    pub(super) fn is_allocating(&self) -> bool {
        matches!(
            self.in_flight,
            Some(Operation::Extend { .. } | Operation::Renew { .. })
        )
    }

    pub(super) fn is_written(&self) -> bool {
        self.writes.is_empty() || Canary::CheckpointOvertakesPack.is_on()
    }

    /// Whether a write has found no space, and holds up the checkpoint.
    pub(super) fn is_refused(&self) -> bool {
        self.is_refused
    }

    pub(super) fn lacks_space(&self, now: Now) -> bool {
        now.mono < self.retry_at
    }

    pub(super) fn next_wake(&self) -> Option<u64> {
        (self.is_refused && self.is_idle()).then_some(self.retry_at)
    }

    /// Prepares the capture of the checkpoint with this number. That waits while the returned allocation is in flight.
    pub(super) fn begin_capture(
        &mut self,
        now: Now,
        checkpoint: u64,
        logs: usize,
        is_erasing: bool,
    ) -> Option<DiskOp> {
        self.counted = 0;
        if self.in_flight.is_some() || self.filling.is_some() || !self.writes.is_empty() {
            return None;
        }
        let dead = self.stored - self.live.min(self.stored);
        let renews = (dead > self.live + SLACK_BYTES || (is_erasing && dead > 0))
            && self.other_free_at.is_none()
            && !self.lacks_space(now);
        let bytes = self.unpacked + if renews { self.live } else { 0 };
        let heads = (logs * FRAGMENT_HEAD_BYTES) as u64 + bytes / 128;
        let len = (bytes + heads.min(bytes)).next_multiple_of(BLOCK as u64) + BLOCK as u64;
        let (file, pos, operation) = if renews {
            (
                self.file(self.generation + 1),
                0,
                Operation::Renew { to: len, checkpoint },
            )
        } else if bytes >= MIN_BYTES && self.allocated < self.queued + len {
            let to = self.queued + len;
            (self.file(self.generation), self.queued, Operation::Extend { to })
        } else {
            return None;
        };
        self.in_flight = Some(operation);
        Some(DiskOp::Allocate { file, pos, len })
    }

    /// Forgets the estimate of the unpacked bytes, which the capture counts again.
    pub(super) fn begin_counting(&mut self) {
        self.unpacked = 0;
    }

    /// Adds the new bytes of a small log if they fit, and returns how many of its bytes the pack then has.
    pub(super) fn capture(&mut self, log: &mut Log) -> Option<Packed> {
        let segment = log.active_mut();
        let before = segment.packed.filter(|it| it.generation == self.generation);
        let (from, end) = (before.map_or(Pos(0), |it| it.end), segment.end());
        let len = end.0 - from.0;
        let used = self.queued + self.filling.as_ref().map_or(0, |it| it.len() as u64);
        segment.packed = before;
        if used + len + len / 64 + 4 * FRAGMENT_HEAD_BYTES as u64 > self.allocated {
            self.unpacked += len;
        } else if len > 0 {
            let key = before.map_or(self.next_key, |it| it.key);
            self.next_key += u32::from(before.is_none());
            let bytes = segment.tail.copy_of(from, end);
            let mut crc = crc32fast::Hasher::new_with_initial(before.map_or(0, |it| it.crc));
            crc.update(&bytes);
            self.add(key, from, &bytes);
            segment.packed = Some(Packed {
                generation: self.generation,
                key,
                crc: crc.finalize(),
                end,
                next: segment.next,
            });
        }
        self.counted += segment.packed.map_or(0, |it| it.end.0);
        segment.packed
    }

    fn add(&mut self, key: u32, mut pos: Pos, mut bytes: &[u8]) {
        self.stored += bytes.len() as u64;
        while !bytes.is_empty() {
            let buf = self
                .filling
                .get_or_insert_with(|| AppendBuf::with_capacity(WRITE_BYTES));
            let len = packed::encode(key, pos, bytes, buf);
            (pos, bytes) = (pos.plus(len as u64), &bytes[len..]);
            if buf.remaining() == 0 {
                self.queue_filled();
            }
        }
    }

    fn queue_filled(&mut self) {
        if let Some(mut buf) = self.filling.take() {
            buf.append_zeros(buf.len().next_multiple_of(BLOCK) - buf.len());
            self.queued += buf.len() as u64;
            debug_assert!(self.queued <= self.allocated);
            self.writes.push_back(buf.freeze());
        }
    }

    /// Ends the capture of the checkpoint that began at `lsn`, and returns what its snapshot refers to.
    pub(super) fn end_capture(&mut self, lsn: Lsn) -> PackSpan {
        self.queue_filled();
        self.live = self.counted;
        if self.live == self.stored {
            self.clean_at = lsn;
        }
        PackSpan {
            generation: self.generation,
            len: self.queued,
        }
    }

    /// The next write, or the emptying of the other file. [`Pack::completed`] follows.
    pub(super) fn poll(&mut self, now: Now, checkpoints: u64) -> Option<DiskOp> {
        if self.in_flight.is_some() || (self.is_refused && self.lacks_space(now)) {
            return None;
        }
        if self.other_free_at.is_some_and(|at| at <= checkpoints) {
            self.in_flight = Some(Operation::EmptyOther);
            let file = self.file(self.generation + 1);
            return Some(DiskOp::Resize { file, len: 0 });
        }
        let bufs = vec![self.writes.front()?.clone()];
        self.in_flight = Some(Operation::Write);
        Some(DiskOp::Write {
            file: self.file(self.generation),
            pos: self.written,
            bufs,
            sync: false,
        })
    }

    /// # Errors
    /// The error, unless it is a lack of space.
    pub(super) fn completed(&mut self, now: Now, error: Option<DiskError>) -> Result<(), DiskError> {
        match (self.in_flight.take(), error) {
            (Some(Operation::Extend { .. }), Some(DiskError::NoSpace)) | (None, _) => {}
            (Some(Operation::Renew { .. }), Some(DiskError::NoSpace)) => {
                (self.other_free_at, self.retry_at) = (Some(0), now.after_ms(RETRY_MS));
            }
            (_, Some(DiskError::NoSpace)) => {
                (self.is_refused, self.retry_at) = (true, now.after_ms(RETRY_MS));
            }
            (_, Some(error)) => return Err(error),
            (Some(Operation::Extend { to }), None) => self.allocated = to,
            (Some(Operation::Renew { to, checkpoint }), None) => {
                (self.generation, self.next_key, self.stored, self.live) = (self.generation + 1, 0, 0, 0);
                (self.written, self.queued, self.allocated) = (0, 0, to);
                self.other_free_at = Some(if Canary::PackIsFreedEarly.is_on() { 0 } else { checkpoint + 1 });
            }
            (Some(Operation::Write), None) => {
                self.written += self.writes.pop_front().map_or(0, |it| it.len() as u64);
                self.is_refused = false;
            }
            (Some(Operation::EmptyOther), None) => (self.other_free_at, self.is_refused) = (None, false),
        }
        Ok(())
    }
}
