//! Removes the copies of deleted records from the journal and the snapshots, which a quiet store would keep for ever.
//!
//! A *run* begins `file.delete.delay.ms` after a deletion. It ends when no journal file has bytes from before it, and every
//! snapshot file was rewritten. A busy store gets there by itself, except for the skipped ends of its journal files. A quiet one
//! zeroes its free files, leaves the current file, frees that with checkpoints, and zeroes it too. All this overwrites allocated
//! blocks, so it goes on while the disk is full.
//!
//! Only bytes that recovery no longer reads are zeroed, and a file's header last, so a file without a header is all zeros.

use crate::canary::Canary;
use crate::journal::commit::{Commit, Residue};
use crate::types::{Lsn, Now};

/// The journal's rate is measured over this time.
const WINDOW_MS: u64 = 1_000;
/// A store is busy if its journal wraps within this time.
const WRAP_MS: u64 = 60_000;
/// The pause between runs. A frame is also taken to follow its appends within this time.
const REST_MS: u64 = 10_000;

#[derive(Debug, Clone, Copy)]
struct Run {
    /// Bytes that were written below this must go.
    below: Lsn,
    began_ms: i64,
    /// The number of its first checkpoint.
    first_checkpoint: u64,
}

/// What the store has to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Need {
    Zero(Residue),
    LeaveFile,
    Checkpoint,
}

/// The counts of checkpoints.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Checkpoints {
    pub(crate) begun: u64,
    pub(crate) completed: u64,
    /// No snapshot file has bytes from before the checkpoint with this number.
    pub(crate) oldest_on_disk: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Erasure {
    /// Nothing that was appended before this wall time has a copy.
    erased_before_ms: i64,
    /// The monotonic time of the next run.
    due: Option<u64>,
    rests_until: u64,
    run: Option<Run>,
    /// When the present window began, and the journal's bytes then.
    window: (u64, u64),
    is_busy: bool,
    is_writing: bool,
    /// After a write of zeros has found no space, the monotonic time of the next attempt.
    retries_at: u64,
}

impl Erasure {
    /// Continues with what [`Erasure::stored`] returned in an earlier process.
    pub(crate) fn resume(&mut self, now: Now, stored: Option<i64>, delay_ms: u64) {
        self.erased_before_ms = stored.unwrap_or(0);
        self.window = (now.mono, 0);
        self.due = stored.is_none().then(|| now.after_ms(delay_ms.max(WINDOW_MS)));
    }

    /// What a snapshot records: `None` while deleted records may have copies.
    pub(crate) fn stored(&self) -> Option<i64> {
        (self.due.is_none() && self.run.is_none()).then_some(self.erased_before_ms)
    }

    pub(crate) fn is_running(&self) -> bool {
        self.run.is_some()
    }

    /// Whether the checkpoint with this number is the first of a run.
    pub(crate) fn begins_with(&self, checkpoint: u64) -> bool {
        self.run.is_some_and(|run| run.first_checkpoint == checkpoint)
    }

    /// Whether the run is done with the journal and the snapshots.
    fn has_cleaned_journal(&self, commit: &Commit, counts: Checkpoints) -> bool {
        self.run.is_some_and(|run| {
            !commit.has_bytes_below(run.below) && counts.oldest_on_disk >= run.first_checkpoint
        })
    }

    pub(crate) fn is_refused(&self, now: Now) -> bool {
        now.mono < self.retries_at
    }

    /// Times from before and after a step of the clock cannot be compared.
    pub(crate) fn forget_time(&mut self) {
        self.erased_before_ms = 0;
    }

    /// Notes a deletion of records that no frame or snapshot has taken after `copied_ms`, if that is known.
    pub(crate) fn on_deleted(&mut self, now: Now, copied_ms: Option<i64>, delay_ms: u64, commit: &Commit) {
        let is_erased =
            copied_ms.is_some_and(|ms| ms.saturating_add_unsigned(REST_MS) < self.erased_before_ms);
        if is_erased || self.due.is_some() || Canary::JournalKeepsDeleted.is_on() {
            return;
        }
        if self.run.is_none() {
            self.window = (now.mono, commit.stats.bytes);
        }
        self.due = Some(now.after_ms(delay_ms.max(WINDOW_MS)));
    }

    pub(crate) fn next_wake(&self) -> Option<u64> {
        match self.run {
            Some(_) => Some(self.window.0 + WINDOW_MS * 1_000_000),
            None => self.due.map(|due| due.max(self.rests_until)),
        }
    }

    #[inline]
    pub(crate) fn is_due(&self, now: Now) -> bool {
        (self.run.is_some() && !self.is_busy) || self.next_wake().is_some_and(|at| at <= now.mono)
    }

    /// The wall time of `now` is the one that appends get. Without `may_write`, the run waits.
    pub(crate) fn poll(
        &mut self,
        now: Now,
        commit: &Commit,
        counts: Checkpoints,
        may_write: bool,
    ) -> Option<Need> {
        self.measure(now, commit);
        if self.run.is_none() {
            self.due = None;
        }
        let run = *self.run.get_or_insert(Run {
            below: commit.next_lsn(),
            began_ms: now.wall_ms,
            first_checkpoint: counts.begun + 1,
        });
        if self.is_writing || !may_write {
            return None;
        }
        if let Some(residue) = commit.erasable(run.below, !self.is_busy) {
            self.is_writing = true;
            return Some(Need::Zero(residue));
        }
        if self.has_cleaned_journal(commit, counts) {
            (self.run, self.erased_before_ms) = (None, run.began_ms);
            self.rests_until = now.after_ms(REST_MS);
            // So that the next start need not repeat it.
            return (!self.is_busy && self.due.is_none()).then_some(Need::Checkpoint);
        }
        match self.is_busy || counts.begun > counts.completed {
            true => None,
            false if commit.current_has_bytes_below(run.below) => Some(Need::LeaveFile),
            false => Some(Need::Checkpoint),
        }
    }

    pub(crate) fn on_written(&mut self) {
        self.is_writing = false;
    }

    pub(crate) fn on_refused(&mut self, now: Now) {
        (self.is_writing, self.retries_at) = (false, now.after_ms(REST_MS));
    }

    fn measure(&mut self, now: Now, commit: &Commit) {
        let (ms, bytes) = ((now.mono - self.window.0) / 1_000_000, commit.stats.bytes);
        if ms >= WINDOW_MS {
            self.is_busy = (bytes - self.window.1) / ms * WRAP_MS >= commit.data_capacity();
            self.window = (now.mono, bytes);
        }
    }
}
