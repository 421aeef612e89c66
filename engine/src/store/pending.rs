//! Disk operations in flight, and what continues when they complete.

use foldhash::HashMap;

use crate::extents::queue::Run;
use crate::io::{FileId, FileIds, OpId};
use crate::maintenance::removal::Rename;
use crate::partition::task::Purpose;
use crate::types::{LogNo, Offset, Pos};

/// What an operation in flight was for; its completion continues there.
#[derive(Debug)]
pub(crate) enum Pending {
    /// A journal frame or file header.
    Journal,
    /// Making a partition's directory.
    MakeDir { log: LogNo },
    /// Opening a segment file.
    OpenSegment { log: LogNo, base: Offset, file: FileId },
    /// Allocating a segment's place up to `to`.
    Allocate { log: LogNo, base: Offset, to: Pos },
    /// Write-back of a segment up to `end`; `then_sync`: the device's cache is to be emptied of it.
    WriteBack {
        log: LogNo,
        base: Offset,
        end: Pos,
        bytes: u64,
        then_sync: bool,
    },
    /// The sync behind a write-back, which is in flight until then.
    SyncWritten {
        log: LogNo,
        base: Offset,
        end: Pos,
        bytes: u64,
    },
    /// A large batch on its way to its blocks; they are written up to `end` then.
    Extent { extent: Run, end: Pos },
    /// Recreating the file of an open segment, and then allocating its space.
    Remake {
        log: LogNo,
        base: Offset,
        file: FileId,
        is_open: bool,
    },
    /// Making the name of a segment's file durable.
    SyncName { log: LogNo, base: Offset },
    /// Cutting a sealing segment's file to its exact end.
    CutFile { log: LogNo, base: Offset },
    /// A step of a small file's writing.
    Small { file: FileId },
    /// Closing a descriptor; nothing waits for it.
    Close { file: FileId },
    /// A step of a checkpoint.
    Checkpoint,
    /// Listing a partition's directory.
    List { log: LogNo },
    /// A step of an index load.
    IndexLoad { log: LogNo, base: Offset },
    /// A read for a reader.
    Read { read: u64, log: LogNo, segment: Offset },
    /// Renaming a file or directory to its `-delete` name.
    SetAside { log: LogNo, rename: Rename },
    /// A step on a `.producers` file for a rebuild of the producer table.
    Rebuild { log: LogNo },
    /// A step of the removal of a name set aside.
    Remove,
    /// The sync of a directory, before the files that a cleaned segment supersedes are set aside.
    Superseded { log: LogNo, paths: Vec<String> },
    /// A step of inventory, scrub, repair or the cleaner.
    Task { log: LogNo, purpose: Purpose },
}

#[derive(Debug, Default)]
pub(crate) struct Ops {
    next_op: u64,
    pub(crate) files: FileIds,
    pub(super) pending: HashMap<OpId, Pending>,
}

impl Ops {
    /// An id for an operation that continues with `pending`.
    pub(crate) fn id(&mut self, pending: Pending) -> OpId {
        self.next_op += 1;
        let op = OpId(self.next_op);
        self.pending.insert(op, pending);
        op
    }

    /// Forgets an operation whose end was handled elsewhere.
    pub(crate) fn forget(&mut self, op: OpId) {
        self.pending.remove(&op);
    }
}
