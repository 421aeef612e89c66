//! Tracks the journal's last frames, which no later frame records as durable, and rewrites them if the sync before
//! replay fails.
//!
//! After a failed sync, the affected bytes may stay readable until a power loss, while the next sync succeeds without
//! writing them. This startup fails with the error, but the next one could not detect the problem. So the frames that
//! it would rely on are first rewritten in place. That happens only after a failed sync, because a power loss can tear
//! the rewrite, and an acknowledged frame has no second copy.

use std::collections::{BTreeSet, VecDeque};

use super::ring::Ring;
use super::{Files, RecoverError};
use crate::io::DiskOp;
use crate::io::buf::BufSlice;
use crate::journal::FrameHeader;
use crate::types::Lsn;

/// The last replayed frames, which are not known to be durable.
#[derive(Debug)]
pub(super) struct Unproven {
    frames: VecDeque<Replayed>,
    /// Everything below this LSN is known to be durable.
    known_durable: Lsn,
}

#[derive(Debug)]
struct Replayed {
    file: usize,
    pos: u64,
    end: Lsn,
    bytes: Vec<u8>,
}

impl Unproven {
    /// An empty list. Everything below `known_durable` is known to be durable.
    pub(super) fn new(known_durable: Lsn) -> Unproven {
        Unproven {
            frames: VecDeque::new(),
            known_durable,
        }
    }

    /// Adds the next frame, which is at `pos` of ring file `file`, and drops the frames that it proves durable.
    pub(super) fn push(&mut self, file: usize, pos: u64, header: &FrameHeader, bytes: Vec<u8>) {
        let end = header.lsn.plus(u64::from(header.frame_len));
        self.frames.push_back(Replayed {
            file,
            pos,
            end,
            bytes,
        });
        self.known_durable = self.known_durable.max(header.durable_lsn);
        while self
            .frames
            .front()
            .is_some_and(|frame| frame.end <= self.known_durable)
        {
            self.frames.pop_front();
        }
    }

    /// Rewrites the frames, the headers of their files, and the header of `current`, where the journal continues.
    pub(super) fn write(
        self,
        files: &mut Files<'_>,
        ring: &Ring,
        current: usize,
    ) -> Result<(), RecoverError> {
        let named = self.frames.iter().map(|frame| frame.file);
        let named: BTreeSet<usize> = named.chain([current]).collect();
        for file in named {
            let found = &ring.files[file];
            let header = found.header.filter(|h| h.first_lsn >= self.known_durable);
            // A reconstructed header is not written; the next startup reconstructs it again.
            let header = header.filter(|_| found.rebuilt.is_none());
            let header = header.map(|header| (0, header.encode()));
            let frames = self.frames.iter().filter(|frame| frame.file == file);
            let frames = frames.map(|frame| (frame.pos, BufSlice::copy_of(&frame.bytes)));
            let write = |(pos, bytes)| DiskOp::Write {
                file: found.file,
                pos,
                bufs: vec![bytes],
                sync: true,
            };
            files.all(&found.path, header.into_iter().chain(frames).map(write).collect())?;
        }
        Ok(())
    }
}
