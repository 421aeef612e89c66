//! Snapshots of the index and the table of files. They bound the replay, and let files be reused.
//!
//! Invariants:
//!
//! - A snapshot is written only once the journal is durable up to it.
//! - Three files take turns, so either of the two newest snapshots may be damaged, even after a crash during the third.
//! - A change is accepted only if all three have room for the snapshot that it leads to.

use super::files::Files;
use super::format::{self, Address, FileNo, Link, continued};
use super::index::Index;
use super::io::{Io, Job};
use super::journal::{End, Seq};
use crate::canary::Canary;
use crate::error::FenceReason;
use crate::formats::codec::{Put, Reader};
use crate::io::buf::{AppendBuf, BufSlice};
use crate::io::{DiskError, DiskOp, FileId};
use crate::limits::BLOCK;
use crate::names::SNAPSHOT_FILES;
use crate::types::Now;

pub(super) const FILES: usize = SNAPSHOT_FILES.len();
const MAGIC: u32 = u32::from_le_bytes(*b"RFls");
/// The space of each file in a new directory, and the least by which they grow.
pub(super) const STEP_BYTES: u64 = 256 << 10;
/// For the header, the padding, and the journal files that are added before the next change.
const MARGIN_BYTES: u64 = 64 << 10;
const WRITE_BYTES: usize = 1 << 20;
const RETRY_MS: u64 = 100;

/// What a snapshot holds besides the logs and the files.
#[derive(Debug, Clone, Copy)]
pub(super) struct Head {
    pub(super) number: u64,
    pub(super) secret: u32,
    pub(super) end: End,
    /// Whether deleted records may still have copies.
    pub(super) has_deleted: bool,
}

impl Head {
    pub(super) fn encode(&self, files: &Files, index: &Index) -> Vec<u8> {
        let mut bytes = vec![0; 16];
        bytes.put_u64(self.number);
        bytes.put_u32(self.secret);
        bytes.put_u32(self.end.file.0);
        self.end.address.encode(&mut bytes);
        self.end.last.encode(&mut bytes);
        bytes.push(self.has_deleted.into());
        files.encode(&mut bytes);
        index.encode(&mut bytes);
        let (mut head, rest) = bytes.split_at_mut(16);
        head.put_u32(MAGIC);
        head.put_u32(continued(0, rest));
        head.put_u64(rest.len() as u64);
        bytes
    }

    /// The number and the length that the first block of a snapshot claims.
    pub(super) fn peek(block: &[u8]) -> Option<(u64, u64)> {
        let mut reader = Reader::new(block);
        reader.u32().filter(|magic| *magic == MAGIC)?;
        let (_sum, len) = (reader.u32()?, reader.u64()?);
        Some((reader.u64()?, len.checked_add(16)?))
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<(Head, Files, Index)> {
        let mut reader = Reader::new(bytes);
        let (_magic, sum, len) = (reader.u32()?, reader.u32()?, reader.u64()?);
        let content = reader.bytes(len.try_into().ok()?)?;
        let mut reader = Reader::new(Some(content).filter(|it| format::continued(0, it) == sum)?);
        let head = Head {
            number: reader.u64()?,
            secret: reader.u32()?,
            end: End {
                file: FileNo(reader.u32()?),
                address: Address::decode(&mut reader)?,
                last: Link::decode(&mut reader)?,
            },
            has_deleted: reader.u8()? == 1,
        };
        let input = &mut reader.rest();
        let mut files = Files::decode(input)?;
        let index = Index::decode(input, &mut files)?;
        Some((head, files, index))
    }
}

/// The `len` bytes from `pos` on, with zeros beyond the end.
pub(super) fn piece(bytes: &[u8], pos: usize, len: usize) -> BufSlice {
    let mut buf = AppendBuf::with_capacity(len);
    buf.append(&bytes[pos.min(bytes.len())..(pos + len).min(bytes.len())]);
    buf.append_zeros(len - buf.len());
    buf.freeze()
}

#[derive(Debug)]
struct Capture {
    bytes: Vec<u8>,
    /// With the zeros after them.
    len: usize,
    submitted: usize,
    /// The journal's last frame.
    seq: Seq,
}

#[derive(Debug, Clone, Copy)]
enum Operation {
    Grow { file: usize, to: u64 },
    Write,
}

#[derive(Debug)]
pub(super) struct Checkpoints {
    allocated: [u64; FILES],
    /// In each file, only zeros follow this position.
    written: [u64; FILES],
    /// The file of the newest snapshot, and its number.
    newest: (usize, u64),
    last_bytes: u64,
    capture: Option<Capture>,
    in_flight: Option<Operation>,
    /// The size that the files are to have.
    wanted_bytes: u64,
    /// Why they could not grow, and when they may try again.
    failure: Option<(DiskError, u64)>,
    /// After a snapshot has found no space, when the next may begin.
    refused_until: u64,
}

impl Checkpoints {
    pub(super) fn new(allocated: [u64; FILES], newest: (usize, u64), last_bytes: u64) -> Checkpoints {
        let allocated = allocated.map(|len| len - len % BLOCK as u64);
        Checkpoints {
            allocated,
            written: allocated,
            newest,
            last_bytes,
            capture: None,
            in_flight: None,
            wanted_bytes: 0,
            failure: None,
            refused_until: 0,
        }
    }

    /// The number of the newest snapshot that is durable.
    pub(super) fn completed(&self) -> u64 {
        self.newest.1
    }

    /// The number of the last one that was captured.
    pub(super) fn begun(&self) -> u64 {
        self.completed() + u64::from(self.capture.is_some())
    }

    pub(super) fn is_running(&self) -> bool {
        self.capture.is_some()
    }

    pub(super) fn last_bytes(&self) -> u64 {
        self.last_bytes
    }

    /// When the next may begin, if the last has found no space.
    pub(super) fn refused_until(&self, now: Now) -> Option<u64> {
        Some(self.refused_until).filter(|until| now.mono < *until)
    }

    /// Whether the files have room for a snapshot of `bytes`. They grow before that ends.
    ///
    /// # Errors
    /// What has just kept them from growing.
    pub(super) fn has_room_for(&mut self, now: Now, bytes: u64) -> Result<bool, DiskError> {
        let (bytes, room) = (
            bytes + MARGIN_BYTES,
            self.allocated.into_iter().min().unwrap_or(0),
        );
        match self.failure.filter(|(_, until)| now.mono < *until) {
            Some((error, _)) if bytes > room => return Err(error),
            None if bytes + bytes / 8 > room => {
                self.wanted_bytes = self
                    .wanted_bytes
                    .max((bytes + bytes / 4).next_multiple_of(STEP_BYTES));
            }
            _ => {}
        }
        Ok(bytes <= room)
    }

    fn target(&self) -> usize {
        (self.newest.0 + 1) % FILES
    }

    /// With `wipes`, the snapshot overwrites the rest of its file's earlier, longer ones.
    pub(super) fn begin(&mut self, bytes: Vec<u8>, seq: Seq, wipes: bool) {
        let (len, target) = (bytes.len().next_multiple_of(BLOCK), self.target());
        self.written[target] = self.written[target].max(len as u64);
        self.capture = Some(Capture {
            len: if wipes { self.written[target] as usize } else { len },
            bytes,
            submitted: 0,
            seq,
        });
    }

    pub(super) fn poll(&mut self, durable: Seq, io: &mut Io) {
        if self.in_flight.is_some() {
            return;
        }
        if let Some(file) = self.allocated.iter().position(|it| *it < self.wanted_bytes) {
            let (pos, to) = (self.allocated[file], self.wanted_bytes);
            self.in_flight = Some(Operation::Grow { file, to });
            let (file, len) = (FileId(file as u32), to - pos);
            return io.submit(Job::Checkpoint, DiskOp::Allocate { file, pos, len });
        }
        let file = FileId(self.target() as u32);
        let is_ready = |it: &&mut Capture| it.seq <= durable || Canary::SnapshotOvertakesChange.is_on();
        if let Some(capture) = self.capture.as_mut().filter(is_ready) {
            let (pos, len) = (
                capture.submitted,
                WRITE_BYTES.min(capture.len - capture.submitted),
            );
            capture.submitted += len;
            self.in_flight = Some(Operation::Write);
            let (bufs, pos) = (vec![piece(&capture.bytes, pos, len)], pos as u64);
            let sync = !Canary::CheckpointBeforeSync.is_on();
            io.submit(
                Job::Checkpoint,
                DiskOp::Write {
                    file,
                    pos,
                    bufs,
                    sync,
                },
            );
        }
    }

    /// # Errors
    /// If a sync may have failed.
    pub(super) fn on_completion(&mut self, now: Now, error: Option<DiskError>) -> Result<(), FenceReason> {
        match (self.in_flight.take(), error) {
            (Some(Operation::Grow { file, to }), None) => self.allocated[file] = to,
            (Some(Operation::Grow { .. }), Some(error)) => {
                (self.failure, self.wanted_bytes) = (Some((error, now.after_ms(RETRY_MS))), 0);
            }
            (_, None) => {
                if let Some(done) = self.capture.take_if(|it| it.submitted == it.len) {
                    let (target, len) = (self.target(), done.bytes.len().next_multiple_of(BLOCK) as u64);
                    if done.len as u64 == self.written[target] {
                        self.written[target] = len;
                    }
                    (self.newest, self.last_bytes) = ((target, self.newest.1 + 1), len);
                }
            }
            (_, Some(error)) if error.may_be_failed_flush() => return Err(FenceReason::SyncFailed),
            (_, Some(_)) => (self.capture, self.refused_until) = (None, now.after_ms(10 * RETRY_MS)),
        }
        Ok(())
    }
}
