//! Setting files and directories aside under unique `-delete` names, and removing them later.
//!
//! A name set aside is removed only when two checkpoints that began after its rename have completed, so that no
//! snapshot which recovery could use still counts on it, and when `file.delete.delay.ms` has passed. One file is
//! removed at a time, a large one in steps: freeing gigabytes at once stalls the journal (see
//! `docs/storage.md`). The new name is unique, so a file made later under the old name is never meant.

use std::collections::{HashMap, VecDeque};

use crate::canary::Mutant;
use crate::error::FenceReason;
use crate::io::scheduler::IoClass;
use crate::io::{DirEntry, DiskError, DiskOp, Done, FileClass, FileId, OpenHow};
pub use crate::names::DELETE_SUFFIX;
use crate::names::is_partition_file;
use crate::partition::log::Listing;
use crate::partition::segment::FileState;
use crate::store::checkpoint::Phase;
use crate::store::{Outbox, Pending, Store, StoreEvent};
use crate::types::LogNo;
use crate::types::{Now, Offset, PartitionId};

/// After so long a rename that found the disk full is tried again.
const RENAME_AGAIN_MS: u64 = 500;
const DROPS_AT_ONCE: usize = 32;
/// A name set aside.
#[derive(Debug)]
struct Doomed {
    path: String,
    is_dir: bool,
    /// Checkpoints begun when it was renamed.
    begun: u64,
    /// Mono time from which it may go.
    not_before: u64,
    /// Its time has come and the checkpoints it still needs were asked for: without them an idle shard, or one whose
    /// disk is full, would never free the space.
    asked: bool,
}

/// What the removal of the name on top of the stack waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Open { file: FileId },
    Shrink { file: FileId, len: u64 },
    Close { file: FileId },
    Unlink,
    List,
    RemoveDir,
}

/// Names on their way out.
#[derive(Debug, Default)]
pub(crate) struct Removal {
    waiting: VecDeque<Doomed>,
    /// The name being removed, on top of the directories that contain it.
    stack: Vec<(String, bool)>,
    step: Option<Step>,
    unique: u64,
    /// Partitions whose drop was accepted and whose directory is not set aside yet.
    pub(crate) dropping: Vec<LogNo>,
    /// Durable drops that wait for their turn, and the directories that are being renamed.
    due_drops: VecDeque<LogNo>,
    directories: usize,
    /// Names that are being renamed, and the drops that are done with it: of a partition that is dropped again, more than one.
    pub(crate) under_way: HashMap<String, Vec<(u64, PartitionId)>>,
    /// Renames that found the disk full (a directory may need a block for the new name), with the time to try them again.
    again: VecDeque<(u64, Pending)>,
    /// Renames in flight; a checkpoint's sync waits for them.
    pub(crate) renaming: usize,
    /// Logs whose directories may hold files that recovery let go, until they were listed.
    pub(crate) leftovers: Vec<LogNo>,
    /// Cuts whose record is not durable yet, and the number of the record.
    pub(crate) cutting: Vec<(LogNo, u64)>,
    /// Segments cut off by a truncation whose record is not durable yet.
    pub(crate) cut: Vec<(LogNo, Offset, FileState)>,
}

impl Removal {
    /// Whether another partition may release its memory and files now. A thousand at once keep the core for 50 ms.
    pub(crate) fn admits_drop(&self, is_gentle: bool) -> bool {
        self.directories < if is_gentle { 1 } else { DROPS_AT_ONCE }
    }

    /// The drop continues when the rename of another directory ends.
    pub(crate) fn defer_drop(&mut self, no: LogNo) {
        self.due_drops.push_back(no);
    }

    /// Whether renames, and the next checkpoint with them, wait for space on the disk.
    pub(crate) fn is_full(&self) -> bool {
        !self.again.is_empty()
    }

    /// When the store should be called although nothing happened.
    pub(crate) fn next_wake(&self) -> Option<u64> {
        let idle = self.stack.is_empty() && self.step.is_none();
        let removal = self
            .waiting
            .front()
            .filter(|doomed| idle && !doomed.asked)
            .map(|doomed| doomed.not_before);
        let again = self.again.front().map(|(due, _)| *due);
        removal.into_iter().chain(again).min()
    }
}

impl Store {
    /// Renames a file or directory to a unique `-delete` name; `answer` names the drop that is done with it.
    pub(crate) fn set_aside(
        &mut self,
        no: LogNo,
        path: String,
        is_dir: bool,
        answer: Option<(u64, PartitionId)>,
        out: &mut Outbox,
    ) {
        let known = self.removal.under_way.get_mut(&path);
        if let Some(answers) = known {
            // Two reasons for one name: a cut reopened a segment that another one, or the log start, takes.
            answers.extend(answer);
            return;
        }
        self.removal
            .under_way
            .insert(path.clone(), answer.into_iter().collect());
        self.removal.unique += 1;
        let to = format!("{path}.{}.{}{DELETE_SUFFIX}", self.cfg.term, self.removal.unique);
        self.removal.renaming += 1;
        self.removal.directories += usize::from(is_dir);
        if let Some(log) = self.log_mut(no) {
            log.renaming += 1;
            log.relist |= log.listing == Listing::Pending;
        }
        let op = self.ops.id(Pending::SetAside {
            log: no,
            from: path.clone(),
            to: to.clone(),
            is_dir,
        });
        out.ops.push((op, DiskOp::Rename { from: path, to }));
    }

    /// A rename found no space: it is tried again, and all that waits for it goes on waiting.
    pub(crate) fn set_aside_later(&mut self, now: Now, rename: Pending) {
        self.removal
            .again
            .push_back((now.after_ms(RENAME_AGAIN_MS), rename));
    }

    fn set_aside_again(&mut self, now: Now, out: &mut Outbox) {
        while self
            .removal
            .again
            .front()
            .is_some_and(|(due, _)| *due <= now.mono)
            && let Some((_, rename)) = self.removal.again.pop_front()
        {
            let Pending::SetAside { from, to, .. } = &rename else {
                unreachable!("only renames are kept here");
            };
            let (from, to) = (from.clone(), to.clone());
            let op = self.ops.id(rename);
            out.ops.push((op, DiskOp::Rename { from, to }));
        }
    }

    /// A rename came to its end. A missing name was never made, or its rename survived an earlier life.
    pub(crate) fn was_set_aside(
        &mut self,
        now: Now,
        no: LogNo,
        (from, to): (&str, String),
        is_dir: bool,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        let answers = self.removal.under_way.remove(from).unwrap_or_default();
        self.removal.renaming -= 1;
        self.removal.directories -= usize::from(is_dir);
        if let Some(log) = self.log_mut(no) {
            log.renaming -= 1;
        }
        match result {
            Ok(_) | Err(DiskError::NotFound) => {}
            // Under its old name it could be taken for a live segment once a later one lies above it.
            Err(_) => self.fence_partition(no, FenceReason::SegmentFailed, out),
        }
        self.list_again(no, out);
        if self.log(no).is_some_and(|log| log.renaming == 0) {
            self.write_seals(no, out);
        }
        self.advance_open_segments(now, no, out);
        if result.is_ok() {
            self.doom(to, is_dir, now.after_ms(self.cfg.delete_delay_ms));
        }
        for (token, partition) in answers {
            out.events.push(StoreEvent::Done {
                token,
                partition,
                result: Ok(()),
            });
        }
        while self.removal.admits_drop(self.io.is_gentle())
            && let Some(no) = self.removal.due_drops.pop_front()
        {
            self.drop_may_go_on(now, no, out);
        }
    }

    /// Sets aside what recovery let go, before a checkpoint may forget the segments around it: between two live ones an
    /// old file would later be taken for a live one. Whether any is still to be done.
    pub(crate) fn clear_leftovers(&mut self, out: &mut Outbox) -> bool {
        let mut left = std::mem::take(&mut self.removal.leftovers);
        left.retain(|no| {
            let pending = self
                .log(*no)
                .is_some_and(|log| log.leftovers && log.fenced.is_none() && !log.is_dropping());
            if pending {
                self.list_segments(*no, out);
            }
            pending
        });
        self.removal.leftovers = left;
        if Mutant::CheckpointAheadOfDrops.is_on() && !self.removal.due_drops.is_empty() {
            return false;
        }
        // A drop that the snapshot holds takes effect on the files first: the next start will not replay it. One that is
        // in no frame yet may wait for the space that this checkpoint frees; it will be replayed.
        let issued = |no: &LogNo| {
            self.log(*no)
                .is_some_and(|log| self.commit.is_issued(log.drop_seq))
        };
        // So with a cut: what it takes must be set aside before a snapshot holds it.
        let recorded = |(_, seq): &(LogNo, u64)| self.commit.is_issued(*seq);
        !self.removal.leftovers.is_empty()
            || self.removal.renaming > 0
            || self.removal.dropping.iter().any(issued)
            || self.removal.cutting.iter().any(recorded)
    }

    /// Queues a `-delete` name for removal.
    pub(crate) fn doom(&mut self, path: String, is_dir: bool, not_before: u64) {
        let begun = self.checkpoint.begun();
        self.removal.waiting.push_back(Doomed {
            path,
            is_dir,
            begun,
            not_before,
            asked: false,
        });
    }

    /// Removes what may go now, one step at a time.
    pub(crate) fn pump_removal(&mut self, now: Now, out: &mut Outbox) {
        self.set_aside_again(now, out);
        if self.removal.step.is_some() {
            return;
        }
        if self.removal.stack.is_empty() {
            let completed = self.checkpoint.completed();
            match self.removal.waiting.front_mut() {
                Some(doomed) if now.mono < doomed.not_before => return,
                Some(doomed) if completed < doomed.begun + 2 => {
                    doomed.asked = true;
                    if self.checkpoint.phase() == Phase::Idle {
                        self.request_checkpoint();
                    }
                    return;
                }
                Some(_) => {}
                None => return,
            }
            if let Some(doomed) = self.removal.waiting.pop_front() {
                self.removal.stack.push((doomed.path, doomed.is_dir));
            }
        }
        self.remove_top(out);
    }

    fn remove_top(&mut self, out: &mut Outbox) {
        let Some((path, is_dir)) = self.removal.stack.last().cloned() else {
            return;
        };
        if is_dir {
            self.removal_op(Step::List, DiskOp::List { path }, out);
        } else {
            let file = self.ops.file();
            let how = OpenHow {
                class: FileClass::Segment,
                create: false,
                write: true,
            };
            self.removal_op(Step::Open { file }, DiskOp::Open { file, path, how }, out);
        }
    }

    fn removal_op(&mut self, step: Step, disk_op: DiskOp, out: &mut Outbox) {
        self.removal.step = Some(step);

        self.schedule(IoClass::Deletion, Pending::Remove, disk_op, out);
    }

    /// Takes in the end of a step. A failure leaves the name behind: it is met again when its directory is listed.
    pub(crate) fn removal_step(&mut self, result: Result<Done, DiskError>, out: &mut Outbox) {
        let Some(step) = self.removal.step.take() else {
            return;
        };
        match (step, result) {
            (Step::Open { file }, Ok(Done::Opened { len })) => self.shrink_or_close(file, len, out),
            (Step::Open { file }, _) => {
                self.ops.free_file(file);
                self.unlink_top(out);
            }
            (Step::Shrink { file, len }, Ok(_)) => self.shrink_or_close(file, len, out),
            (Step::Shrink { file, .. }, Err(_)) => {
                self.removal_op(Step::Close { file }, DiskOp::Close { file }, out);
            }
            (Step::Close { file }, _) => {
                self.ops.free_file(file);
                self.unlink_top(out);
            }
            (Step::List, Ok(Done::Listed(entries))) => self.empty_top(entries, out),
            // A link stood in for the directory.
            (Step::RemoveDir, Err(DiskError::Io(libc::ENOTDIR))) => self.unlink_top(out),
            (Step::Unlink | Step::RemoveDir, Ok(_)) => {
                self.removal.stack.pop();
            }
            (Step::Unlink | Step::RemoveDir | Step::List, _) => self.removal.stack.clear(),
        }
    }

    /// Deletes our files in the directory on top of the stack, then the directory, unless it holds somebody else's.
    fn empty_top(&mut self, entries: Vec<DirEntry>, out: &mut Outbox) {
        let Some((path, _)) = self.removal.stack.last().cloned() else {
            return;
        };
        let (ours, foreign): (Vec<_>, Vec<_>) = entries
            .into_iter()
            .partition(|entry| !entry.is_dir && is_partition_file(&entry.name));
        if !ours.is_empty() {
            self.removal
                .stack
                .extend(ours.iter().map(|entry| (format!("{path}/{}", entry.name), false)));
            return self.remove_top(out);
        }
        if let Some(entry) = foreign.first() {
            tracing::info!(
                path,
                name = entry.name,
                "other files in the directory of a deleted partition are kept"
            );
        }
        self.removal_op(Step::RemoveDir, DiskOp::RemoveDir { path }, out);
    }

    fn shrink_or_close(&mut self, file: FileId, len: u64, out: &mut Outbox) {
        if let Some(len @ 1..) = len.checked_sub(self.io.shrink_bytes()) {
            self.removal_op(Step::Shrink { file, len }, DiskOp::Resize { file, len }, out);
        } else {
            self.removal_op(Step::Close { file }, DiskOp::Close { file }, out);
        }
    }

    fn unlink_top(&mut self, out: &mut Outbox) {
        let Some((path, _)) = self.removal.stack.last().cloned() else {
            return;
        };
        self.removal_op(Step::Unlink, DiskOp::Unlink { path }, out);
    }
}
