//! Tells the [erasure](crate::maintenance::erasure) of deletions, and carries out its steps.

use std::ops::Range;

use crate::canary::Canary;
use crate::error::FenceReason;
use crate::io::buf::AppendBuf;
use crate::io::scheduler::IoClass;
use crate::io::{DiskError, DiskOp, Done};
use crate::journal::commit::Residue;
use crate::maintenance::erasure::Need;
use crate::partition::log::{Log, LogState};
use crate::store::{Outbox, Pending, Store};
use crate::types::{LogNo, Now, Offset, Owner};

const MAX_WRITE_BYTES: u64 = 1 << 20;

/// The time after which nothing has copied the records below `end` from the segments that they fill, if it is known. Snapshots
/// hold a segment's last block until the next segment begins.
pub(super) fn last_copied_ms(log: &Log, end: Offset) -> Option<i64> {
    let next = log.segments.partition_point(|it| it.base < end);
    Some(log.segments.get(next)?.first_append_ms).filter(|ms| *ms > 0)
}

/// Whether every snapshot may repeat deleted records in the active segment's last block, until that segment is sealed. A library's
/// logs are trimmed too often for that.
pub(crate) fn needs_sealing(log: &Log) -> bool {
    log.owner == Owner::Broker
        && log.active().base < log.durable_start
        && log.fenced.is_none()
        && log.state == LogState::Open
        && !Canary::SnapshotsKeepTrimmed.is_on()
}

impl Store {
    pub(super) fn note_deleted(&mut self, now: Now, copied_ms: Option<i64>) {
        self.erasure
            .on_deleted(now, copied_ms, self.cfg.delete_delay_ms, &self.commit);
    }

    /// Prepares the logs that a checkpoint is about to capture.
    pub(super) fn seal_for_erasure(&mut self, logs: Range<usize>, out: &mut Outbox) {
        if !self.erasure.begins_with(self.checkpoint.begun()) {
            return;
        }
        for no in logs.map(|no| LogNo(no as u32)) {
            if self.log(no).is_some_and(needs_sealing) {
                self.roll(no, out);
            }
        }
    }

    #[inline]
    pub(super) fn pump_erasure(&mut self, now: Now, out: &mut Outbox) {
        if self.erasure.is_due(now) && !self.is_halted() {
            self.advance_erasure(now, out);
        }
    }

    #[cold]
    fn advance_erasure(&mut self, now: Now, out: &mut Outbox) {
        let (stamped, counts) = (self.stamped(now), self.checkpoint.counts());
        // Freeing space is more urgent.
        let may_write = !self.removal.is_removing() && !self.erasure.is_refused(now);
        match self.erasure.poll(stamped, &self.commit, counts, may_write) {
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
            Err(DiskError::NoSpace) => self.erasure.on_refused(now),
            // Every write to a journal file is synced, so this is a failed sync.
            Err(_) => self.fence_shard(FenceReason::JournalFailed, out),
        }
    }
}
