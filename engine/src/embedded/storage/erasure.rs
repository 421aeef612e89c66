//! Removes the copies of deleted records and values from the disk, where a quiet engine would keep them for ever.
//!
//! A *run* begins a minute after a deletion, and covers the files that were in use by then. A busy engine has reused them, and
//! has nothing left to do. A quiet one has the cleaner empty them, and zeroes them once they are free.

use super::checkpoint::{self, Checkpoints};
use super::files::{Deleted, File, Files, State};
use super::format::{FileNo, Incarnation};
use crate::canary::Canary;
use crate::types::Now;

const DELAY_MS: u64 = 60_000;
/// Beyond a first burst, runs write no more than this on average. Otherwise each small trim would cost a whole file.
const BYTES_PER_MS: u64 = 128;
/// The longest wait of a close. The next open does the rest.
const CLOSE_MS: u64 = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    Zero(FileNo),
    LeaveFile,
    Clean(FileNo),
    Checkpoint,
}

#[derive(Debug, Clone, Copy)]
struct Run {
    due: u64,
    /// The last use of a file that it covers.
    last: Incarnation,
    /// The checkpoint that replaces the last snapshot with a deleted value.
    last_checkpoint: u64,
}

#[derive(Debug, Default)]
pub(super) struct Erasure {
    run: Option<Run>,
    /// What the run does not cover.
    deleted: Option<Deleted>,
    /// When the writes so far are within the average, and by how much runs may be ahead of that.
    paid_at: u64,
    credit_ns: u64,
    closes_by: Option<u64>,
}

fn nanos_for(bytes: u64) -> u64 {
    bytes / BYTES_PER_MS * 1_000_000
}

impl Erasure {
    pub(super) fn new(burst_bytes: u64) -> Erasure {
        Erasure {
            credit_ns: nanos_for(burst_bytes),
            ..Erasure::default()
        }
    }

    pub(super) fn is_pending(&self) -> bool {
        self.run.is_some() || self.deleted.is_some()
    }

    /// Whether the next snapshot must overwrite all of its file.
    pub(super) fn wipes(&self, checkpoints: &Checkpoints) -> bool {
        self.run
            .is_some_and(|it| checkpoints.begun() < it.last_checkpoint)
    }

    pub(super) fn note(
        &mut self,
        now: Now,
        deleted: Option<Deleted>,
        current: Incarnation,
        checkpoints: &Checkpoints,
    ) {
        self.deleted = self
            .deleted
            .max(deleted.filter(|_| !Canary::JournalKeepsDeleted.is_on()));
        if self.run.is_none()
            && let Some(deleted) = self.deleted.take()
        {
            let snapshots = if deleted == Deleted::Value { checkpoint::FILES as u64 } else { 0 };
            self.run = Some(Run {
                due: now.after_ms(DELAY_MS),
                last: current,
                last_checkpoint: checkpoints.begun() + snapshots,
            });
        }
    }

    /// Skips every pause, because the engine is closing. Returns whether to wait for it.
    pub(super) fn hurry(&mut self, now: Now, current: Incarnation) -> bool {
        if self.closes_by.is_none()
            && let Some(run) = &mut self.run
        {
            // One run then covers all deleted records.
            run.last = current;
            self.deleted.take_if(|it| *it == Deleted::Records);
        }
        now.mono < *self.closes_by.get_or_insert(now.after_ms(CLOSE_MS)) && self.is_pending()
    }

    /// Leaves the rest for later, because the disk has no room for it.
    pub(super) fn postpone(&mut self, now: Now) {
        self.closes_by = self.closes_by.map(|_| now.mono);
        if let Some(run) = &mut self.run {
            run.due = now.after_ms(DELAY_MS);
        }
    }

    /// When the run may take its next step.
    pub(super) fn due(&self, now: Now) -> Option<u64> {
        match self.closes_by {
            Some(end) => self.run.filter(|_| now.mono < end).map(|_| 0),
            None => self
                .run
                .map(|it| it.due.max(self.paid_at.saturating_sub(self.credit_ns))),
        }
    }

    /// The next step of a run that is due. The cleaner is asked for the files that it `can_clean`.
    pub(super) fn poll(
        &mut self,
        now: Now,
        files: &Files,
        checkpoints: &Checkpoints,
        can_clean: impl Fn(FileNo) -> bool,
    ) -> Option<Need> {
        let run = self.run?;
        let has_residue = |it: &File| it.residue.is_some_and(|(oldest, _)| oldest <= run.last);
        let is_tainted = |it: &File| it.is_tainted && it.incarnation <= run.last;
        let need = |(number, file): (FileNo, &File)| match file.state {
            State::Free | State::Sealed if has_residue(file) => Some((0, Need::Zero(number))),
            State::Current if has_residue(file) || is_tainted(file) => Some((2, Need::LeaveFile)),
            // The cleaner may have left copies in it.
            State::Sealed if file.is_empty() && file.incarnation <= run.last => Some((4, Need::Checkpoint)),
            State::Sealed if is_tainted(file) && !file.is_empty() => {
                can_clean(number).then_some((3, Need::Clean(number)))
            }
            _ => None,
        };
        let replaces_snapshot = (checkpoints.begun() < run.last_checkpoint).then_some(Need::Checkpoint);
        let first = files.iter().filter_map(need).min_by_key(|(rank, _)| *rank);
        let Some(need) = first.map(|(_, need)| need).or(replaces_snapshot) else {
            self.run = None;
            return None;
        };
        let cost = match need {
            Need::Zero(file) => files
                .get(file)
                .residue
                .map_or(0, |(_, end)| end.saturating_sub(files.get(file).used).into()),
            Need::Clean(file) => files.get(file).live.into(),
            Need::Checkpoint => checkpoints.last_bytes(),
            Need::LeaveFile => 0,
        };
        self.paid_at = self.paid_at.max(now.mono) + nanos_for(cost);
        Some(need)
    }
}
