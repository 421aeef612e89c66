//! Setting files and directories aside under unique `-delete` names, and removing them later.
//!
//! A renamed file is removed once `file.delete.delay.ms` has passed and two checkpoints that began after the rename
//! have completed, so that no snapshot that recovery could use still refers to it. Files are removed one at a time, and
//! large ones in steps, because freeing gigabytes at once stalls the journal (see `docs/internals/storage.md`). The new
//! name is unique, so a file created later under the old name is never affected.
//!
//! Freeing space must not need space. If the disk has none for the new name, or for the checkpoints, the files are
//! unlinked without them. Recovery never reads a `-delete` name, so to it an unlink is the same as a rename. Such files
//! are not shrunk first: a crash could leave a part of one under its old name.

use std::collections::{HashMap, VecDeque};

use crate::canary::Canary;
use crate::io::{DirEntry, DiskError, DiskOp, Done, FileClass, FileId, FileIds, OpenHow};
pub use crate::names::DELETE_SUFFIX;
use crate::names::is_partition_file;
use crate::types::{LogNo, Now, PartitionId, Term};

/// Backoff for a step that lacked space or a descriptor.
const RETRY_MS: u64 = 500;
const MAX_CONCURRENT_DROPS: usize = 32;
/// A renamed file or directory that awaits removal.
#[derive(Debug)]
struct PendingRemoval {
    path: String,
    is_dir: bool,
    /// Checkpoints begun when it was renamed.
    begun: u64,
    /// The earliest monotonic time for its removal.
    not_before: u64,
    /// The delay has passed, and the missing checkpoints were requested. Otherwise an idle shard, or one with a full
    /// disk, would never free the space.
    checkpoints_requested: bool,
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

/// The token and partition of a drop that ends with a rename.
pub(crate) type Waiter = (u64, PartitionId);

/// A pending rename to a `-delete` name.
#[derive(Debug)]
pub(crate) struct Rename {
    from: String,
    to: String,
    is_dir: bool,
}

impl Rename {
    pub(crate) fn op(&self) -> DiskOp {
        DiskOp::Rename {
            from: self.from.clone(),
            to: self.to.clone(),
        }
    }
}

/// A rename that found the disk full: a directory may need a block for the new name.
#[derive(Debug)]
struct Retry {
    due: u64,
    log: LogNo,
    rename: Rename,
    /// Unset after a failed removal, so that the next one waits for the retry.
    may_remove: bool,
}

/// How the names on the stack are removed.
#[derive(Debug, Default)]
enum Mode {
    /// The rename is durable, so large files can shrink in steps.
    #[default]
    Gradual,
    /// The rename, before which `begun` checkpoints had begun, may not be durable.
    AtOnce { begun: u64 },
    /// At once and under the old name, instead of this rename.
    InPlace(LogNo, Rename),
}

/// The progress of a shard's checkpoints.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Checkpoints {
    pub(crate) completed: u64,
    /// The next one cannot complete until something is freed.
    pub(crate) are_blocked: bool,
}

/// What follows a step of a removal.
pub(crate) enum Next {
    Disk(DiskOp),
    /// The removal that replaced this rename has ended.
    EndRename(LogNo, Rename, Result<(), DiskError>),
}

/// What removal needs next.
pub(crate) enum Need {
    Disk(DiskOp),
    Checkpoint,
}

/// Renames and removes files and directories. It works on paths, not logs.
#[derive(Debug, Default)]
pub(crate) struct Removal {
    waiting: VecDeque<PendingRemoval>,
    /// The name being removed, on top of the directories that contain it.
    stack: Vec<(String, bool)>,
    mode: Mode,
    step: Option<Step>,
    unique: u64,
    /// Durable drops that wait for their turn, and the directories that are being renamed.
    due_drops: VecDeque<LogNo>,
    directories: usize,
    /// Names that are being renamed, with their waiters. A partition that is dropped again has more than one.
    renames: HashMap<String, Vec<Waiter>>,
    retries: VecDeque<Retry>,
}

impl Removal {
    /// Whether another deleted partition may release its memory and files now. A thousand at once block the core for 50
    /// ms.
    pub(crate) fn admits_drop(&self, is_pacing: bool) -> bool {
        self.directories < if is_pacing { 1 } else { MAX_CONCURRENT_DROPS }
    }

    /// Defers a drop until the rename of another directory completes.
    pub(crate) fn defer_drop(&mut self, no: LogNo) {
        self.due_drops.push_back(no);
    }

    pub(crate) fn next_drop(&mut self, is_pacing: bool) -> Option<LogNo> {
        self.admits_drop(is_pacing).then(|| self.due_drops.pop_front())?
    }

    pub(crate) fn has_deferred_drops(&self) -> bool {
        !self.due_drops.is_empty()
    }

    /// The number of incomplete renames; a checkpoint's sync waits for them.
    pub(crate) fn renaming(&self) -> usize {
        self.renames.len()
    }

    pub(crate) fn is_renaming(&self, path: &str) -> bool {
        self.renames.contains_key(path)
    }

    /// Whether renames, and the next checkpoint with them, wait for space on the disk.
    pub(crate) fn is_full(&self) -> bool {
        !self.retries.is_empty()
    }

    pub(crate) fn is_removing(&self) -> bool {
        !self.stack.is_empty() || self.step.is_some()
    }

    /// Returns when removal must be polled even without an event.
    pub(crate) fn next_wake(&self) -> Option<u64> {
        let idle = !self.is_removing();
        let removal = self
            .waiting
            .front()
            .filter(|pending| idle && !pending.checkpoints_requested)
            .map(|pending| pending.not_before);
        let retries = self.retries.front().map(|retry| retry.due);
        removal.into_iter().chain(retries).min()
    }

    /// Starts a rename. Returns `None` if the file is already being renamed, which happens when a truncation reopened a
    /// segment that another truncation, or the log start, then removes.
    pub(crate) fn begin_rename(
        &mut self,
        from: String,
        is_dir: bool,
        waiter: Option<Waiter>,
        term: Term,
    ) -> Option<Rename> {
        if let Some(waiters) = self.renames.get_mut(&from) {
            waiters.extend(waiter);
            return None;
        }
        self.renames.entry(from.clone()).or_default().extend(waiter);
        self.unique += 1;
        self.directories += usize::from(is_dir);
        let to = format!("{from}.{term}.{}{DELETE_SUFFIX}", self.unique);
        Some(Rename { from, to, is_dir })
    }

    /// Takes a rename that found the disk full. It is retried until it is its turn to be removed in place. Its waiters
    /// keep waiting.
    pub(crate) fn rename_refused(&mut self, now: Now, log: LogNo, rename: Rename) {
        self.retry_later(now, log, rename, !Canary::RemovalNeedsSpace.is_on());
    }

    fn retry_later(&mut self, now: Now, log: LogNo, rename: Rename, may_remove: bool) {
        self.retries.push_back(Retry {
            due: now.after_ms(RETRY_MS),
            log,
            rename,
            may_remove,
        });
    }

    pub(crate) fn next_retry(&mut self, now: Now) -> Option<(LogNo, Rename)> {
        self.retries.front().filter(|retry| retry.due <= now.mono)?;
        self.retries.pop_front().map(|retry| (retry.log, retry.rename))
    }

    /// Completes a rename. Returns its waiters, the new name, and whether it is a directory.
    pub(crate) fn end_rename(&mut self, rename: Rename) -> (Vec<Waiter>, String, bool) {
        self.directories -= usize::from(rename.is_dir);
        (
            self.renames.remove(&rename.from).unwrap_or_default(),
            rename.to,
            rename.is_dir,
        )
    }

    /// Queues a `-delete` name for removal; `begun` checkpoints have begun so far.
    pub(crate) fn queue_removal(&mut self, path: String, is_dir: bool, not_before: u64, begun: u64) {
        self.waiting.push_back(PendingRemoval {
            path,
            is_dir,
            begun,
            not_before,
            checkpoints_requested: false,
        });
    }

    /// Starts the next removal that is due.
    pub(crate) fn poll(&mut self, now: Now, checkpoints: Checkpoints, files: &mut FileIds) -> Option<Need> {
        if self.step.is_some() {
            return None;
        }
        if self.stack.is_empty()
            && let Some(at) = self.retries.iter().position(|retry| retry.may_remove)
        {
            let Retry { log, rename, .. } = self.retries.remove(at)?;
            self.stack.push((rename.from.clone(), rename.is_dir));
            self.mode = Mode::InPlace(log, rename);
        }
        if self.stack.is_empty() {
            let pending = self
                .waiting
                .front_mut()
                .filter(|pending| now.mono >= pending.not_before)?;
            self.mode = if checkpoints.completed >= pending.begun + 2 {
                Mode::Gradual
            } else if checkpoints.are_blocked && !Canary::RemovalNeedsSpace.is_on() {
                Mode::AtOnce { begun: pending.begun }
            } else {
                pending.checkpoints_requested = true;
                return Some(Need::Checkpoint);
            };
            let pending = self.waiting.pop_front()?;
            self.stack.push((pending.path, pending.is_dir));
        }
        self.remove_top(files).map(Need::Disk)
    }

    fn begin(&mut self, step: Step, op: DiskOp) -> DiskOp {
        self.step = Some(step);
        op
    }

    fn remove_top(&mut self, files: &mut FileIds) -> Option<DiskOp> {
        let (path, is_dir) = self.stack.last().cloned()?;
        if is_dir {
            return Some(self.begin(Step::List, DiskOp::List { path }));
        }
        if !matches!(self.mode, Mode::Gradual) {
            return self.unlink_top();
        }
        let file = files.take();
        let how = OpenHow {
            class: FileClass::Segment,
            create: false,
            write: true,
        };
        Some(self.begin(Step::Open { file }, DiskOp::Open { file, path, how }))
    }

    /// Handles a completed step.
    pub(crate) fn completed(
        &mut self,
        now: Now,
        result: Result<Done, DiskError>,
        shrink_by: u64,
        files: &mut FileIds,
    ) -> Option<Next> {
        let op = match (self.step.take()?, result) {
            (Step::Open { file }, Ok(Done::Opened { len })) | (Step::Shrink { file, len }, Ok(_)) => {
                Some(match len.checked_sub(shrink_by) {
                    Some(len @ 1..) => self.begin(Step::Shrink { file, len }, DiskOp::Resize { file, len }),
                    _ => self.begin(Step::Close { file }, DiskOp::Close { file }),
                })
            }
            (Step::Shrink { file, .. }, Err(_)) => {
                Some(self.begin(Step::Close { file }, DiskOp::Close { file }))
            }
            (Step::Open { file } | Step::Close { file }, _) => {
                files.release(file);
                self.unlink_top()
            }
            (Step::List, Ok(Done::Listed(entries))) => self.empty_top(entries, files),
            // The directory is a symbolic link.
            (Step::RemoveDir, Err(DiskError::Io(libc::ENOTDIR))) => self.unlink_top(),
            // A directory stays if it holds foreign files, or is a mount point.
            (Step::RemoveDir, Err(DiskError::Exists | DiskError::Io(libc::EBUSY)))
            | (Step::Unlink | Step::RemoveDir | Step::List, Ok(_) | Err(DiskError::NotFound)) => {
                self.stack.pop();
                return self.stack.is_empty().then(|| self.end(Ok(())))?;
            }
            (Step::Unlink | Step::RemoveDir | Step::List, Err(error)) => return self.failed(now, error),
        };
        op.map(Next::Disk)
    }

    /// Retries after a shortage. Another error leaves the file behind, until the next listing of its directory finds it.
    fn failed(&mut self, now: Now, error: DiskError) -> Option<Next> {
        let (path, is_dir) = self.stack.drain(..).next()?;
        if !error.is_exhaustion() {
            return self.end(Err(error));
        }
        match std::mem::take(&mut self.mode) {
            Mode::InPlace(log, rename) => self.retry_later(now, log, rename, false),
            Mode::Gradual => self.queue_removal(path, is_dir, now.after_ms(RETRY_MS), 0),
            Mode::AtOnce { begun } => self.queue_removal(path, is_dir, now.after_ms(RETRY_MS), begun),
        }
        None
    }

    fn end(&mut self, result: Result<(), DiskError>) -> Option<Next> {
        match std::mem::take(&mut self.mode) {
            Mode::InPlace(log, rename) => Some(Next::EndRename(log, rename, result)),
            Mode::Gradual | Mode::AtOnce { .. } => None,
        }
    }

    /// Deletes the partition's files in the directory on top of the stack, then the directory, unless it holds foreign
    /// files.
    fn empty_top(&mut self, entries: Vec<DirEntry>, files: &mut FileIds) -> Option<DiskOp> {
        let (path, _) = self.stack.last().cloned()?;
        let (ours, foreign): (Vec<_>, Vec<_>) = entries
            .into_iter()
            .partition(|entry| !entry.is_dir && is_partition_file(&entry.name));
        if !ours.is_empty() {
            self.stack
                .extend(ours.iter().map(|entry| (format!("{path}/{}", entry.name), false)));
            return self.remove_top(files);
        }
        if let Some(entry) = foreign.first() {
            tracing::info!(
                path,
                name = entry.name,
                "other files in the directory of a deleted partition are kept"
            );
        }
        Some(self.begin(Step::RemoveDir, DiskOp::RemoveDir { path }))
    }

    fn unlink_top(&mut self) -> Option<DiskOp> {
        let (path, _) = self.stack.last().cloned()?;
        Some(self.begin(Step::Unlink, DiskOp::Unlink { path }))
    }
}
