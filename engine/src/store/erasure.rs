//! Tells the [erasure](crate::maintenance::erasure) of deletions, and carries out its steps.

use crate::error::FenceReason;
use crate::io::buf::AppendBuf;
use crate::io::scheduler::IoClass;
use crate::io::{DiskError, DiskOp, Done};
use crate::journal::commit::Residue;
use crate::maintenance::erasure::{Checkpoints, Need};
use crate::partition::log::Log;
use crate::partition::segment::Segment;
use crate::store::{Outbox, Pending, Store};
use crate::types::{LogNo, Now};

const MAX_WRITE_BYTES: u64 = 1 << 20;

/// The time of a segment's last append, if it is known.
pub(super) fn appended_ms(segment: &Segment) -> Option<i64> {
    Some(segment.last_append_ms).filter(|ms| *ms > 0)
}

impl Store {
    pub(super) fn note_deleted(&mut self, now: Now, appended_ms: Option<i64>) {
        self.erasure
            .on_deleted(now, appended_ms, self.cfg.delete_delay_ms, &self.commit);
    }

    /// Erases at once, for a program that may never stay open for long. Returns whether nothing is left to wait for.
    pub(crate) fn finish_erasure(&mut self, now: Now, out: &mut Outbox) -> bool {
        if self.is_halted() || self.is_disk_full() || !self.erasure.hurry(now) {
            return true;
        }
        let mut is_left = self.erasure.stored().is_none() || !self.removal.is_idle();
        for no in (0..self.logs.len() as u32).map(LogNo) {
            let is_spent = |log: &Log| log.is_all_deleted() && log.oldest < log.log_end();
            if self.log(no).is_some_and(is_spent) {
                is_left = true;
                self.roll(no, out);
            }
        }
        !is_left
    }

    #[inline]
    pub(super) fn pump_erasure(&mut self, now: Now, out: &mut Outbox) {
        if self.erasure.is_due(now) && !self.is_halted() {
            self.advance_erasure(now, out);
        }
    }

    #[cold]
    fn advance_erasure(&mut self, now: Now, out: &mut Outbox) {
        let counts = Checkpoints {
            begun: self.checkpoint.begun(),
            completed: self.checkpoint.completed(),
        };
        // Freeing space is more urgent.
        let (stamped, pack) = (self.stamped(now), self.checkpoint.pack());
        let may_write =
            !self.is_disk_full() && !self.removal.is_removing() && pack.is_none_or(|it| !it.lacks_space(now));
        let is_in_pack = |lsn| pack.is_some_and(|it| it.has_bytes_below(lsn));
        match self
            .erasure
            .poll(stamped, &self.commit, counts, may_write, is_in_pack)
        {
            Some(Need::Zero(residue)) => self.zero(residue, out),
            // Where too little of the journal is free for that, a checkpoint frees more.
            Some(Need::LeaveFile) if self.commit.leave_file() => {}
            Some(Need::LeaveFile | Need::Checkpoint) => self.request_checkpoint(),
            None => {}
        }
    }

    fn zero(&mut self, residue: Residue, out: &mut Outbox) {
        let (file, piece) = self
            .commit
            .begin_erasing(residue, self.io.piece().min(MAX_WRITE_BYTES));
        let len = (piece.bytes.end - piece.bytes.start) as usize;
        self.stats.erased_bytes += len as u64;
        let write = DiskOp::Write {
            file,
            pos: piece.bytes.start,
            bufs: vec![AppendBuf::zeros(len)],
            sync: false,
        };
        self.schedule(IoClass::Deletion, Pending::Erase(piece), write, out);
    }

    pub(super) fn erased(
        &mut self,
        now: Now,
        piece: &Residue,
        result: &Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        self.commit.end_erasing(piece, result.is_ok());
        match result {
            Ok(_) => {
                self.erasure.on_written();
                if !self.is_halted() {
                    self.advance_erasure(now, out);
                }
            }
            // A copy shares the file's blocks. The next start unshares them, and erases them then.
            Err(DiskError::NoSpace) => {}
            // Every write to a journal file is synced, so this is a failed sync.
            Err(_) => self.fence_shard(FenceReason::JournalFailed, out),
        }
    }
}
