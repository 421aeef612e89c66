//! Group commit: collects entries and batches into frames, and keeps the newest frames in memory for readers.
//!
//! Invariants:
//!
//! - A change is in one frame, and has its place in the file as soon as it is accepted.
//! - A frame is durable when it and all earlier ones are written.
//! - The current file always has room for the frame that names the next one.

use std::collections::VecDeque;

use super::format::{
    Address, BodyCursor, Digest, ENTRY_BYTES, Edit, Entry, FileNo, HEADER_BYTES, Header, Link, LogNumber,
};
use crate::canary::Canary;
use crate::io::buf::{AppendBuf, BufSlice};
use crate::limits::MAX_FRAMES_IN_FLIGHT;

/// Up to this many frames are written however small they are; more only if they have `WORTH_BYTES`.
const EAGER_FRAMES: usize = 2;
const WORTH_BYTES: usize = 128 << 10;
/// A frame with this many bytes, or such a directory, takes no further change.
const FULL_BYTES: usize = 1 << 20;
const FULL_DIRECTORY_BYTES: usize = 64 << 10;
/// Frames are built one after another in buffers of at least this size.
const ARENA_BYTES: usize = 1 << 20;
/// The durable bytes that stay in memory at first. That grows by this multiple of what readers miss.
const FIRST_RECENT_BYTES: usize = 4 << 20;
const KEPT_PER_MISSED: usize = 8;

/// Counts the frames of this run, from 1.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Seq(pub(crate) u64);

/// The most that a change adds to a frame.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Size {
    pub(crate) body: usize,
    pub(crate) directory: usize,
}

/// Where the journal ends.
#[derive(Debug, Clone, Copy)]
pub(super) struct End {
    pub(super) file: FileNo,
    pub(super) address: Address,
    pub(super) last: Link,
}

/// A frame to write. [`Storage::frame_written`](super::Storage::frame_written) follows.
#[derive(Debug, Clone)]
pub(crate) struct Frame {
    pub(crate) seq: Seq,
    pub(crate) file: FileNo,
    pub(crate) pos: u64,
    pub(crate) bytes: BufSlice,
}

#[derive(Debug)]
struct Sealed {
    frame: Frame,
    end: Address,
    changes: usize,
    is_written: bool,
}

#[derive(Debug, Default)]
struct Open {
    body: BodyCursor,
    directory: Vec<u8>,
    changes: usize,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(crate) frames: u64,
    pub(crate) bytes: u64,
    /// Those that are durable.
    pub(crate) changes: u64,
}

#[derive(Debug)]
pub(super) struct Journal {
    grain: usize,
    secret: u32,
    nonce: u64,
    /// The open frame begins there, and in the spare memory of `arena`.
    end: End,
    arena: AppendBuf,
    open: Open,
    previous_directory: Vec<u8>,
    /// Those that are not durable. The first `issued` have been handed out.
    sealed: VecDeque<Sealed>,
    issued: usize,
    sealed_bytes: usize,
    durable: (Seq, Address),
    /// The end of the last frame with a change, until a later frame records that it is durable.
    unproven: Option<Address>,
    recent: VecDeque<(Address, BufSlice)>,
    recent_bytes: usize,
    /// How many of those stay once they are durable, and the limit of that.
    kept_bytes: (usize, usize),
    has_copied_damage: bool,
    mean_bytes: usize,
    counts: Counts,
}

impl Journal {
    pub(super) fn new(
        end: End,
        last_directory: Vec<u8>,
        (secret, nonce): (u32, u64),
        grain: usize,
        memory: usize,
    ) -> Journal {
        let pos = end.address.pos.next_multiple_of(grain as u32);
        let address = Address { pos, ..end.address };
        Journal {
            grain,
            secret,
            nonce,
            end: End { address, ..end },
            arena: AppendBuf::with_capacity(0),
            open: Open::default(),
            previous_directory: last_directory,
            sealed: VecDeque::new(),
            issued: 0,
            sealed_bytes: 0,
            durable: (Seq(0), end.address),
            unproven: None,
            recent: VecDeque::new(),
            recent_bytes: 0,
            kept_bytes: (FIRST_RECENT_BYTES.min(memory), memory),
            has_copied_damage: false,
            mean_bytes: 0,
            counts: Counts::default(),
        }
    }

    pub(super) fn end(&self) -> End {
        self.end
    }

    pub(super) fn secret(&self) -> u32 {
        self.secret
    }

    pub(super) fn counts(&self) -> Counts {
        self.counts
    }

    /// The frame that the next entry joins.
    pub(super) fn open_seq(&self) -> Seq {
        Seq(self.counts.frames + 1)
    }

    /// The frame of the last entry.
    pub(super) fn last_seq(&self) -> Seq {
        Seq(self.counts.frames + u64::from(!self.open.directory.is_empty()))
    }

    pub(super) fn durable(&self) -> (Seq, Address) {
        self.durable
    }

    pub(super) fn is_idle(&self) -> bool {
        self.last_seq() == self.durable.0
    }

    pub(super) fn is_issued(&self, seq: Seq) -> bool {
        seq.0 <= self.durable.0.0 + self.issued as u64
    }

    /// Whether damage to the last change would pass for a crash before it was durable.
    pub(super) fn needs_mark(&self) -> bool {
        self.unproven.is_some() && self.is_idle() && !Canary::NoMark.is_on()
    }

    pub(super) fn unsynced_bytes(&self) -> usize {
        self.sealed_bytes + self.open_bytes()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.recent_bytes + self.open_bytes()
    }

    /// The size of the last frames.
    pub(super) fn mean_bytes(&self) -> usize {
        self.mean_bytes
    }

    fn open_bytes(&self) -> usize {
        self.open.body.end() as usize + self.open.directory.len()
    }

    fn padded(&self, bytes: usize) -> usize {
        (HEADER_BYTES + bytes).next_multiple_of(self.grain)
    }

    fn frame_bytes_with(&self, size: Size) -> usize {
        self.padded(self.open_bytes() + size.body + size.directory + self.previous_directory.len())
    }

    /// Makes sure that the open frame has memory for a change. It may seal that frame.
    pub(super) fn prepare(&mut self, size: Size) {
        let is_full = self.open_bytes() >= FULL_BYTES || self.open.directory.len() >= FULL_DIRECTORY_BYTES;
        if is_full || self.frame_bytes_with(size) > self.arena.remaining() {
            self.seal_entries();
            let bytes = self.frame_bytes_with(size);
            if bytes > self.arena.remaining() {
                self.arena =
                    AppendBuf::with_capacity((4 * bytes).clamp(ARENA_BYTES, 2 * ARENA_BYTES).max(bytes));
            }
        }
    }

    /// The length that the current file needs for a change.
    pub(super) fn file_bytes_with(&self, size: Size) -> u64 {
        let closing = self.padded(ENTRY_BYTES + self.open.directory.len() + size.directory);
        u64::from(self.end.address.pos) + (self.frame_bytes_with(size) + closing) as u64
    }

    /// The length that a new file needs for it.
    pub(super) fn file_bytes_for(&self, size: Size) -> u32 {
        let closing = self.padded(ENTRY_BYTES + size.directory);
        (self.padded(size.body + size.directory + ENTRY_BYTES) + closing) as u32
    }

    /// Where the next batch goes.
    pub(super) fn body_end(&self) -> (FileNo, u32) {
        let pos = self.end.address.plus(HEADER_BYTES).pos + self.open.body.end();
        (self.end.file, pos)
    }

    /// Adds an entry and the bytes of its batches. Returns where its span begins.
    pub(super) fn push(&mut self, log: LogNumber, edit: &Edit, body: &[&[u8]]) -> (FileNo, u32) {
        let mut at = HEADER_BYTES + self.open.body.end() as usize;
        for bytes in body {
            self.arena.spare()[at..at + bytes.len()].copy_from_slice(bytes);
            at += bytes.len();
        }
        let (start, _) = self.open.body.pass(edit);
        debug_assert_eq!(at, HEADER_BYTES + self.open.body.end() as usize);
        edit.encode(log, &mut self.open.directory);
        (self.end.file, self.end.address.plus(HEADER_BYTES).pos + start)
    }

    pub(super) fn push_damaged(&mut self) {
        self.has_copied_damage = true;
        Entry::Damaged.encode(&mut self.open.directory);
    }

    /// Whether even [recent](Journal::recent) bytes have to be verified.
    pub(super) fn has_copied_damage(&self) -> bool {
        self.has_copied_damage
    }

    pub(super) fn count_change(&mut self) {
        self.open.changes += 1;
    }

    /// Ends the open frame, unless it is empty.
    pub(super) fn seal_entries(&mut self) {
        if !self.open.directory.is_empty() {
            self.seal();
        }
    }

    /// Ends the open frame. An empty one is a *mark*, which only records what is durable.
    pub(super) fn seal(&mut self) {
        let (len, seq) = (self.frame_bytes_with(Size::default()), self.open_seq());
        let (End { file, address, last }, open) = (self.end, std::mem::take(&mut self.open));
        let header = Header {
            address,
            len: len as u32,
            body_bytes: open.body.end(),
            directory: Digest::of(&open.directory),
            previous: last,
            previous_directory: Digest::of(&self.previous_directory),
            durable: self.durable.1,
            nonce: self.nonce,
        };
        let frame = &mut self.arena.spare()[..len];
        let sum = header.encode(self.secret, frame);
        let rest = &mut frame[HEADER_BYTES + header.body_bytes as usize..];
        let (own, rest) = rest.split_at_mut(open.directory.len());
        let (copy, padding) = rest.split_at_mut(self.previous_directory.len());
        own.copy_from_slice(&open.directory);
        copy.copy_from_slice(&self.previous_directory);
        padding.fill(0);
        self.arena.advance(len);
        let bytes = self.arena.slice(self.arena.len() - len..self.arena.len());
        (self.end.address, self.end.last) = (address.plus(len), Link { address, sum });
        self.unproven.take_if(|end| *end <= header.durable);
        if !open.directory.is_empty() {
            self.unproven = Some(self.end.address);
            self.mean_bytes = (7 * self.mean_bytes + len) / 8;
        }
        self.open.directory = std::mem::replace(&mut self.previous_directory, open.directory);
        self.open.directory.clear();
        self.keep(address, &bytes);
        let pos = address.pos.into();
        self.enqueue(
            Frame {
                seq,
                file,
                pos,
                bytes,
            },
            open.changes,
        );
    }

    fn enqueue(&mut self, frame: Frame, changes: usize) {
        self.sealed_bytes += frame.bytes.len();
        self.counts.frames += 1;
        self.counts.bytes += frame.bytes.len() as u64;
        self.sealed.push_back(Sealed {
            frame,
            end: self.end.address,
            changes,
            is_written: false,
        });
    }

    /// Continues in another file. Returns where the frames of the last one end.
    pub(super) fn roll(&mut self, next: FileNo) -> u32 {
        // A frame of its own, so that both copies of every other directory are in one file.
        self.seal_entries();
        self.prepare(Size {
            body: 0,
            directory: ENTRY_BYTES,
        });
        Entry::Next(next).encode(&mut self.open.directory);
        self.seal();
        let Address { incarnation, pos } = self.end.address;
        self.end.file = next;
        self.end.address = Address {
            incarnation: incarnation.next(),
            pos: 0,
        };
        pos
    }

    /// Whether [`Journal::next_frame`] has one.
    pub(super) fn has_frame(&self) -> bool {
        // Devices complete out of order: writes that only wait for an older one do not keep the device busy.
        let writing = self
            .sealed
            .range(..self.issued)
            .filter(|it| !it.is_written)
            .count();
        if writing >= MAX_FRAMES_IN_FLIGHT || self.issued >= 2 * MAX_FRAMES_IN_FLIGHT {
            return false;
        }
        // Callers that wait for their changes then form two groups that take turns, instead of many that each cost a flush.
        let is_balanced = || self.open.changes >= self.sealed.iter().map(|it| it.changes).sum();
        let is_worthwhile = self.open_bytes() >= WORTH_BYTES || (self.issued < EAGER_FRAMES && is_balanced());
        self.issued < self.sealed.len() || (!self.open.directory.is_empty() && is_worthwhile)
    }

    pub(super) fn next_frame(&mut self) -> Option<Frame> {
        if !self.has_frame() {
            return None;
        }
        if self.issued == self.sealed.len() {
            self.seal();
        }
        self.issued += 1;
        Some(self.sealed[self.issued - 1].frame.clone())
    }

    pub(super) fn written(&mut self, seq: Seq) {
        self.sealed[(seq.0 - self.durable.0.0 - 1) as usize].is_written = true;
        while let Some(done) = self.sealed.pop_front_if(|it| it.is_written) {
            self.durable = (done.frame.seq, done.end);
            self.issued -= 1;
            self.sealed_bytes -= done.frame.bytes.len();
            self.counts.changes += done.changes as u64;
        }
        while let Some((start, bytes)) = self.recent.front()
            && self.recent_bytes > self.sealed_bytes + self.kept_bytes.0
            && start.plus(bytes.len()) <= self.durable.1
        {
            self.recent_bytes -= bytes.len();
            self.recent.pop_front();
        }
    }

    fn keep(&mut self, address: Address, bytes: &BufSlice) {
        self.recent_bytes += bytes.len();
        let last = (self.recent.back_mut()).filter(|(start, last)| start.plus(last.len()) == address);
        if !last.is_some_and(|(_, last)| last.try_join(bytes)) {
            self.recent.push_back((address, bytes.clone()));
        }
    }

    /// These bytes, if they are in memory. All others are durable.
    pub(super) fn recent(&mut self, address: Address, len: usize) -> Option<BufSlice> {
        if address >= self.end.address {
            let from = (address.pos - self.end.address.pos) as usize;
            let bytes = &self.arena.spare()[from..from + len];
            return Some(BufSlice::filled(len, |copy| copy.copy_from_slice(bytes)));
        }
        let after = self.recent.partition_point(|(start, _)| *start <= address);
        let (start, bytes) = &self.recent[after.checked_sub(1)?];
        let from = (start.incarnation == address.incarnation).then(|| (address.pos - start.pos) as usize)?;
        Some(bytes.slice(from..from + len))
    }

    /// Notes a read from the disk of bytes that are about `age` bytes old.
    pub(super) fn on_miss(&mut self, len: usize, age: u64) {
        let (kept, limit) = &mut self.kept_bytes;
        if age <= (*limit as u64).min(self.counts.bytes) {
            *kept = (*kept + KEPT_PER_MISSED * len).min(*limit);
        }
    }
}
