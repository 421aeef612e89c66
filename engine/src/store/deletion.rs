//! Sets aside (renames to `*-delete`) the files of truncated, expired and deleted logs, and drives their
//! [removal](crate::maintenance::removal).
//!
//! The `LogStart`, `Truncate` or `Drop` record is durable before a file is renamed, and the rename completes before a
//! snapshot omits the file.

use crate::canary::Canary;
use crate::error::{FenceReason, ReadError};
use crate::io::scheduler::IoClass;
use crate::io::{DiskError, Done};
use crate::maintenance::removal::{Checkpoints, Need, Next, Rename};
use crate::names::SegmentName;
use crate::partition::log::LogState;
use crate::partition::segment::{FileState, Segment};
use crate::store::checkpoint::Phase;
use crate::store::writeback::Usage;
use crate::store::{Outbox, Pending, Store, StoreEvent};
use crate::types::{LogNo, Now};

/// Changes whose effect on files is outstanding; a checkpoint waits for them.
#[derive(Debug, Default)]
pub(crate) struct PendingRemovals {
    /// Partitions whose drop was accepted and whose directory is not set aside yet.
    pub(super) dropping: Vec<LogNo>,
    /// Logs whose directories may hold files that recovery discarded; cleared by a listing.
    pub(crate) leftovers: Vec<LogNo>,
    /// Truncations whose record is not durable yet, with the record's sequence number.
    pub(super) truncating: Vec<(LogNo, u64)>,
    /// The segments that those truncations removed.
    truncated_segments: Vec<(LogNo, SegmentName, FileState)>,
}

impl PendingRemovals {
    /// Remembers the segments that a truncation removed. Their files are renamed once it is durable.
    pub(crate) fn defer_set_aside(&mut self, no: LogNo, gone: Vec<Segment>) {
        self.truncated_segments.extend(
            gone.into_iter()
                .map(|segment| (no, segment.file_name(), segment.file)),
        );
    }
}

impl Store {
    /// Handles a completed rename. `NotFound` means that nothing is left to remove: the file never existed, an earlier
    /// run renamed it, or it was removed in place.
    pub(crate) fn was_set_aside(
        &mut self,
        now: Now,
        no: LogNo,
        rename: Rename,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        let (waiters, path, is_dir) = self.removal.end_rename(rename);
        if let Some(log) = self.log_mut(no) {
            log.renaming -= 1;
        }
        match result {
            Ok(_) | Err(DiskError::NotFound) => {}
            Err(error) if is_dir => {
                tracing::warn!(path, %error, "cannot give a deleted partition's directory this name, so its files stay; check the permissions of logs/");
            }
            // Under its old name, the file could be mistaken for a live segment once a later segment exists.
            Err(_) => self.fence_partition(no, FenceReason::SegmentFailed, out),
        }
        self.resume_after_rename(now, no, out);
        if result.is_ok() {
            let (not_before, begun) = (now.after_ms(self.cfg.delete_delay_ms), self.checkpoint.begun());
            self.removal.queue_removal(path, is_dir, not_before, begun);
        }
        for (_, partition) in &waiters {
            // It was created again meanwhile, and may wait for its directory.
            if let Some(no) = self.find_no(*partition)
                && self
                    .log(no)
                    .is_some_and(|log| !log.waiting.is_empty() || log.dirty() > 0)
            {
                self.advance_open_segments(now, no, out);
            }
        }
        out.events
            .extend(waiters.into_iter().map(|(token, partition)| StoreEvent::Done {
                token,
                partition,
                result: Ok(()),
            }));
        while let Some(no) = self.removal.next_drop(self.io.is_pacing()) {
            self.advance_drop(now, no, out);
        }
    }

    pub(super) fn resume_after_rename(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        self.files().list_again(no, out);
        if self.log(no).is_some_and(|log| log.renaming == 0) {
            self.files().write_seals(no, out);
        }
        self.advance_open_segments(now, no, out);
    }

    /// Queues a `-delete` name for removal.
    pub(crate) fn queue_removal(&mut self, path: String, is_dir: bool, not_before: u64) {
        self.removal
            .queue_removal(path, is_dir, not_before, self.checkpoint.begun());
    }

    pub(crate) fn pump_removal(&mut self, now: Now, out: &mut Outbox) {
        while let Some((no, rename)) = self.removal.next_retry(now) {
            self.files().submit_rename(no, rename, out);
        }
        let checkpoints = Checkpoints {
            completed: self.checkpoint.completed(),
            are_blocked: self.checkpoint.is_blocked(),
        };
        match self.removal.poll(now, checkpoints, &mut self.ops.files) {
            Some(Need::Disk(op)) => self.schedule(IoClass::Deletion, Pending::Remove, op, out),
            Some(Need::Checkpoint) if self.checkpoint.phase() == Phase::Idle => self.request_checkpoint(),
            Some(Need::Checkpoint) | None => {}
        }
    }

    pub(crate) fn removal_step(&mut self, now: Now, result: Result<Done, DiskError>, out: &mut Outbox) {
        let step = self.io.shrink_bytes(self.needs_every_block());
        match self.removal.completed(now, result, step, &mut self.ops.files) {
            Some(Next::Disk(op)) => self.schedule(IoClass::Deletion, Pending::Remove, op, out),
            Some(Next::EndRename(no, rename, removed)) => {
                self.was_set_aside(now, no, rename, removed.and(Err(DiskError::NotFound)), out);
                self.resume_after_io(now, no, out);
            }
            None => {}
        }
    }

    /// Sets aside the files that recovery discarded. Returns whether the checkpoint must wait for a listing or a
    /// rename. Otherwise a stale file between two live segments would later be mistaken for a live one.
    pub(crate) fn clear_leftovers(&mut self, out: &mut Outbox) -> bool {
        let mut left = std::mem::take(&mut self.pending_removals.leftovers);
        left.retain(|no| {
            let pending = self
                .log(*no)
                .is_some_and(|log| log.leftovers && log.fenced.is_none() && !log.is_dropping());
            if pending {
                self.files().list_segments(*no, out);
            }
            pending
        });
        self.pending_removals.leftovers = left;
        if Canary::CheckpointAheadOfDrops.is_on() && self.removal.has_deferred_drops() {
            return false;
        }
        // A `Drop` that the snapshot covers must take effect on the files first, because recovery will not replay it.
        // One that is not in a frame yet will be replayed, and may need the journal space that this checkpoint frees.
        let issued = |no: &LogNo| {
            self.log(*no)
                .is_some_and(|log| self.commit.is_issued(log.drop_seq))
        };
        // The same holds for the files that a truncation removes.
        let recorded = |(_, seq): &(LogNo, u64)| self.commit.is_issued(*seq);
        !self.pending_removals.leftovers.is_empty()
            || self.removal.renaming() > 0
            || self.pending_removals.dropping.iter().any(issued)
            || self.pending_removals.truncating.iter().any(recorded)
    }

    /// Sets aside the files of the segments that a durable truncation removed.
    pub(crate) fn set_aside_truncated(&mut self, no: LogNo, out: &mut Outbox) {
        let all = std::mem::take(&mut self.pending_removals.truncated_segments);
        for (owner, name, file) in all {
            if owner != no {
                self.pending_removals.truncated_segments.push((owner, name, file));
                continue;
            }
            if let FileState::Open(file) = file {
                self.files().close_file(file, out);
            }
            self.files().rename_segment(no, name, true, out);
        }
    }

    /// Handles a durable `Drop` record. The directory is set aside once the partition has no I/O in flight.
    pub(crate) fn drop_durable(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        if let Some(log) = self.log_mut(no) {
            log.dropped = true;
        }
        self.advance_drop(now, no, out);
    }

    /// Continues a deletion if its record is durable and the partition has no I/O in flight.
    pub(crate) fn advance_drop(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        let Some(log) = self.log(no) else { return };
        let LogState::Dropping { token } = log.state else {
            return;
        };
        if !log.dropped || log.is_busy_on_disk() || self.small.is_writing_any(no) {
            return;
        }
        if !self.removal.admits_drop(self.io.is_pacing()) {
            return self.removal.defer_drop(no);
        }
        let (partition, dir) = (log.id, log.dir());
        self.fail_reads(now, no, &ReadError::UnknownPartition(partition), out);
        if let Some(log) = self.log_mut(no)
            && log.pin.take().is_some()
        {
            self.checkpoint.release_pin();
        }
        let Some(log) = self.logs[no.0 as usize].take() else {
            return;
        };
        self.by_id.remove(&partition);
        if log.log_end() > log.oldest {
            self.note_deleted(now, None);
        }
        self.write_back.remove(Usage::of(&log));
        for segment in &log.segments {
            if let FileState::Open(file) = segment.file {
                self.files().close_file(file, out);
            }
        }
        self.pending_removals.dropping.retain(|other| *other != no);
        self.files()
            .set_aside(no, dir, true, Some((token, partition)), out);
    }
}
