//! The writes of the floor's server: a journal that wraps, and evenly paced pieces to new blocks of many segments.

use ringfence_engine::io::buf::{AppendBuf, BufSlice};
use ringfence_engine::io::uring::Reactor;
use ringfence_engine::io::{DiskOp, FileClass, FileId, OpId, OpenHow};

use crate::device::{self, DeviceError};

const SEGMENTS: u64 = 100;
const JOURNAL: FileId = FileId(SEGMENTS as u32);
const JOURNAL_BYTES: u64 = 128 << 20;
const BLOCK: usize = 4096;
const CHUNK_BYTES: usize = 1 << 20;
const PIECE_BYTES: u64 = 128 << 10;
/// Each such part of the backlog allows one more piece in flight.
const BACKLOG_PER_WRITE: u64 = 4 << 20;

pub(super) struct Storage {
    /// The next journal write. All chunks but the last are full.
    frame: Vec<AppendBuf>,
    position: u64,
    /// The journal write in flight, and its bytes without padding.
    syncing: Option<(OpId, u64)>,
    backlog: u64,
    piece: BufSlice,
    pieces_issued: u64,
    pieces_in_flight: u64,
    last_op: u64,
}

impl Storage {
    /// Allocates `bytes` for the segments in advance.
    pub(super) fn create(reactor: &mut Reactor, bytes: u64) -> Result<Storage, DeviceError> {
        let len = (bytes / SEGMENTS + 1).next_multiple_of(PIECE_BYTES);
        for file in (0..SEGMENTS as u32).map(FileId) {
            let how = OpenHow {
                class: FileClass::Segment,
                create: true,
                write: true,
            };
            let path = format!("{}.log", file.0);
            device::run(reactor, vec![DiskOp::Open { file, path, how }])?;
            device::run(reactor, vec![DiskOp::Allocate { file, pos: 0, len }])?;
        }
        device::fill(reactor, JOURNAL, "journal", FileClass::Journal, JOURNAL_BYTES)?;
        Ok(Storage {
            frame: Vec::new(),
            position: 0,
            syncing: None,
            backlog: 0,
            piece: device::noise(PIECE_BYTES as usize),
            pieces_issued: 0,
            pieces_in_flight: 0,
            last_op: 0,
        })
    }

    pub(super) fn is_syncing(&self) -> bool {
        self.syncing.is_some()
    }

    pub(super) fn is_idle(&self) -> bool {
        !self.is_syncing() && self.pieces_in_flight == 0
    }

    pub(super) fn append(&mut self, mut data: &[u8]) {
        while !data.is_empty() {
            let Some(chunk) = self.frame.last_mut().filter(|chunk| chunk.len() < CHUNK_BYTES) else {
                self.frame.push(AppendBuf::with_capacity(CHUNK_BYTES));
                continue;
            };
            let (head, rest) = data.split_at(data.len().min(CHUNK_BYTES - chunk.len()));
            chunk.append(head);
            data = rest;
        }
    }

    /// Writes all that was appended to the journal, which is open with `O_DSYNC`.
    pub(super) fn sync(&mut self, reactor: &mut Reactor) {
        assert!(!self.is_syncing());
        let bytes: usize = self.frame.iter().map(|chunk| chunk.len()).sum();
        let padded = bytes.next_multiple_of(BLOCK);
        if let Some(last) = self.frame.last_mut() {
            last.append_zeros(padded - bytes);
        }
        let pos = if self.position + padded as u64 > JOURNAL_BYTES { 0 } else { self.position };
        self.position = pos + padded as u64;
        let bufs = self.frame.drain(..).map(AppendBuf::freeze).collect();
        let write = DiskOp::Write {
            file: JOURNAL,
            pos,
            bufs,
            sync: true,
        };
        self.syncing = Some((self.submit(reactor, write), bytes as u64));
    }

    pub(super) fn write_back(&mut self, reactor: &mut Reactor) {
        while self.backlog >= PIECE_BYTES && self.pieces_in_flight <= self.backlog / BACKLOG_PER_WRITE {
            let file = FileId((self.pieces_issued % SEGMENTS) as u32);
            let write = device::write(file, self.pieces_issued / SEGMENTS * PIECE_BYTES, &self.piece);
            self.submit(reactor, write);
            self.backlog -= PIECE_BYTES;
            self.pieces_issued += 1;
            self.pieces_in_flight += 1;
        }
    }

    pub(super) fn on_written(&mut self, op: OpId) {
        match self.syncing.take_if(|(journal, _)| *journal == op) {
            Some((_, bytes)) => self.backlog += bytes,
            None => self.pieces_in_flight -= 1,
        }
    }

    fn submit(&mut self, reactor: &mut Reactor, write: DiskOp) -> OpId {
        self.last_op += 1;
        reactor.submit_disk(OpId(self.last_op), write);
        OpId(self.last_op)
    }
}
