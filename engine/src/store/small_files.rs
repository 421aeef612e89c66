//! Small files of a partition, each written by one chain of operations: open, size, write, close.
//!
//! They are hints or derived data (leader-epoch checkpoint, index blocks, producer snapshots) or written once
//! (`partition.meta`); a checkpoint's sync makes them durable, and a failed write costs a rewrite, never data.
//! Only diverged batches are synced by their own chain, with their name, because a truncation waits for them.

use std::collections::HashMap;

use crate::canary::Canary;
use crate::error::{CommandError, FenceReason};
use crate::io::buf::BufSlice;
use crate::io::{DiskError, DiskOp, Done, FileClass, FileId, OpenHow};
use crate::names::LOGS;
use crate::partition::log::DirState;
use crate::store::{Ops, Outbox, Pending, Store, StoreEvent};
use crate::types::{LogNo, Now, Offset, PartitionId};

/// What a small file is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SmallKind {
    /// `partition.meta`.
    PartitionMeta,
    /// `leader-epoch-checkpoint`.
    Epochs,
    /// Blocks of a segment's `.index`.
    Index { segment: Offset },
    /// A segment's `.producers`.
    Producers { segment: Offset },
    /// A `.diverged` file, for the command with this token.
    Diverged {
        token: u64,
        partition: PartitionId,
        had_directory: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Open,
    Resize,
    Write,
    Close,
    SyncDirectory(PartitionId),
    /// A power cut could still undo the creation of the directory.
    SyncParent,
}

#[derive(Debug)]
struct SmallWrite {
    log: LogNo,
    kind: SmallKind,
    pos: u64,
    bytes: BufSlice,
    /// The file is truncated at the end of the written bytes.
    exact: bool,
    step: Step,
    failed: Option<DiskError>,
}

impl SmallWrite {
    /// The partition, if the chain has to sync.
    fn synced_in(&self) -> Option<PartitionId> {
        match self.kind {
            SmallKind::Diverged { partition, .. } if !Canary::DivergedNotSynced.is_on() => Some(partition),
            _ => None,
        }
    }

    fn is_failed_sync(&self, error: DiskError) -> bool {
        match self.step {
            Step::Write => self.synced_in().is_some() && error.may_be_failed_flush(),
            // These two come from opening the directory.
            Step::SyncDirectory(_) | Step::SyncParent => {
                !matches!(error, DiskError::NotFound | DiskError::TooManyFiles)
            }
            Step::Open | Step::Resize | Step::Close => false,
        }
    }

    /// Returns the operation after one that ended with `error`, or `None` at the end of the chain.
    fn advance(&mut self, file: FileId, error: Option<DiskError>) -> Option<DiskOp> {
        self.failed = self.failed.or(error);
        self.step = match (self.step, self.failed) {
            (Step::Open, None) if self.exact => Step::Resize,
            (Step::Open | Step::Resize, None) => Step::Write,
            (Step::Resize | Step::Write, _) => Step::Close,
            (Step::Close, None) => Step::SyncDirectory(self.synced_in()?),
            (Step::SyncDirectory(_), None) => Step::SyncParent,
            _ => return None,
        };
        Some(match self.step {
            Step::Resize => DiskOp::Resize {
                file,
                len: self.pos + self.bytes.len() as u64,
            },
            Step::Write => DiskOp::Write {
                file,
                pos: self.pos,
                bufs: vec![self.bytes.clone()],
                sync: self.synced_in().is_some(),
            },
            Step::Open | Step::Close => DiskOp::Close { file },
            Step::SyncDirectory(partition) => DiskOp::SyncDir {
                path: format!("{LOGS}/{}", partition.dir_name()),
            },
            Step::SyncParent => DiskOp::SyncDir {
                path: LOGS.to_owned(),
            },
        })
    }
}

/// Chains in flight, by their descriptor.
#[derive(Debug, Default)]
pub(crate) struct SmallFiles {
    writes: HashMap<FileId, SmallWrite>,
}

impl SmallFiles {
    /// Whether no chain is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.writes.is_empty()
    }

    /// Whether a chain of this kind is in flight for the log.
    pub(crate) fn is_writing(&self, log: LogNo, kind: SmallKind) -> bool {
        self.writes.values().any(|w| w.log == log && w.kind == kind)
    }

    /// The log that the chain on `file` writes for.
    pub(crate) fn owner(&self, file: FileId) -> Option<LogNo> {
        self.writes.get(&file).map(|w| w.log)
    }

    /// Whether any chain is in flight for the log.
    pub(crate) fn is_writing_any(&self, log: LogNo) -> bool {
        self.writes.values().any(|w| w.log == log)
    }

    /// Writes `bytes` at `pos` of the file at `path`; with `exact` the file ends there.
    #[expect(
        clippy::too_many_arguments,
        reason = "one chain has that many properties; each call site names them"
    )]
    pub(crate) fn write(
        &mut self,
        log: LogNo,
        kind: SmallKind,
        class: FileClass,
        path: String,
        pos: u64,
        bytes: &[u8],
        exact: bool,
        ops: &mut Ops,
        out: &mut Outbox,
    ) {
        let file = ops.files.take();
        let bytes = BufSlice::copy_of(bytes);
        let write = SmallWrite {
            log,
            kind,
            pos,
            bytes,
            exact,
            step: Step::Open,
            failed: None,
        };
        self.writes.insert(file, write);
        let op = ops.id(Pending::Small { file });
        let how = OpenHow {
            class,
            create: true,
            write: true,
        };
        out.ops.push((op, DiskOp::Open { file, path, how }));
    }
}

impl Store {
    pub(crate) fn small_step(
        &mut self,
        now: Now,
        file: FileId,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        let Some(write) = self.small.writes.get_mut(&file) else {
            return;
        };
        let error = result.err();
        let is_failed_sync = error.is_some_and(|error| write.is_failed_sync(error));
        if let Some(next) = write.advance(file, error) {
            out.ops.push((self.ops.id(Pending::Small { file }), next));
        } else if let Some(write) = self.small.writes.remove(&file) {
            self.ops.files.release(file);
            self.small_written(now, &write, out);
        }
        if is_failed_sync {
            self.fence_shard(FenceReason::SyncFailed, out);
        }
    }

    fn small_written(&mut self, now: Now, write: &SmallWrite, out: &mut Outbox) {
        match (write.kind, write.failed) {
            (SmallKind::PartitionMeta, None) => self.directory_ready(now, write.log, out),
            (SmallKind::PartitionMeta, Some(error)) => {
                if let Some(log) = self.log_mut(write.log) {
                    log.dir = DirState::Unknown;
                }
                self.allocation_failed(now, write.log, error, out);
            }
            (SmallKind::Epochs, Some(_)) => {
                if let Some(log) = self.log_mut(write.log) {
                    log.epochs_dirty = true;
                }
            }
            (
                SmallKind::Diverged {
                    token,
                    partition,
                    had_directory,
                },
                failed,
            ) => {
                if failed == Some(DiskError::NotFound) {
                    // First writes have no directory yet, or a power cut has undone it. The retry needs it.
                    self.advance_active_allocation(now, write.log, out);
                }
                let result = match failed {
                    Some(DiskError::NotFound) if !had_directory => Err(CommandError::Busy),
                    Some(error) => Err(CommandError::Disk(error)),
                    None => Ok(()),
                };
                out.events.push(StoreEvent::Done {
                    token,
                    partition,
                    result,
                });
            }
            // A missing index block or producer snapshot is rebuilt on demand.
            (SmallKind::Producers { segment }, None) => {
                if let Some(log) = self.log_mut(write.log) {
                    log.trust_producers(segment);
                }
            }
            (SmallKind::Epochs, None) | (SmallKind::Index { .. } | SmallKind::Producers { .. }, _) => {}
        }
    }
}
