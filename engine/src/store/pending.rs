//! Disk operations in flight, and what continues when they complete.

use foldhash::HashMap;

use crate::extents::queue::RunWrite;
use crate::io::{FileId, FileIds, OpId};
use crate::journal::commit::Residue;
use crate::maintenance::removal::Rename;
use crate::partition::task::Purpose;
use crate::store::small_files::SmallFiles;
use crate::store::writeback::Piece;
use crate::types::{LogNo, Offset, Pos};

/// A file that has just been opened.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Opened {
    pub(crate) file: FileId,
    pub(crate) len: u64,
}

/// The purpose of an operation in flight, which selects the handler of its completion.
#[derive(Debug)]
pub(crate) enum Pending {
    /// A journal frame or file header.
    Journal,
    /// Making a partition's directory.
    MakeDir { log: LogNo },
    /// Removing it again, because it should have existed.
    UnmakeDir { log: LogNo },
    /// Opening a segment file.
    OpenSegment { log: LogNo, base: Offset, file: FileId },
    /// Reading the first `asked` bytes of an opened segment file, to tell whether it is the right one.
    Identify {
        log: LogNo,
        base: Offset,
        opened: Opened,
        asked: usize,
    },
    /// Allocating a segment's space up to `to`.
    Allocate { log: LogNo, base: Offset, to: Pos },
    /// Write-back of a piece, followed by a sync if `then_sync`.
    WriteBack { piece: Piece, then_sync: bool },
    /// The sync after a write-back, which counts as in flight until the sync completes.
    SyncWritten { piece: Piece },
    /// A direct write of an extent, up to `end`.
    Extent { write: RunWrite, end: Pos },
    /// Opening a segment's stand-in, and then allocating its space.
    StandIn {
        log: LogNo,
        base: Offset,
        file: FileId,
        is_open: bool,
    },
    /// Making the name of a segment's file durable.
    SyncName { log: LogNo, base: Offset },
    /// Truncating a sealing segment's file to its exact length.
    TruncateFile { log: LogNo, base: Offset },
    /// A step of writing a small file.
    Small { file: FileId },
    /// Closing a descriptor; nothing waits for it.
    Close { file: FileId },
    /// A step of a checkpoint.
    Checkpoint,
    /// Listing a partition's directory.
    List { log: LogNo },
    /// A step of an index load.
    IndexLoad { log: LogNo, base: Offset },
    /// The disk read of a read job.
    Read { read: u64, log: LogNo, segment: Offset },
    /// Renaming a file or directory to its `-delete` name.
    SetAside { log: LogNo, rename: Rename },
    /// A step on a `.producers` file for a rebuild of the producer table.
    Rebuild { log: LogNo },
    /// Zeroing a piece of a journal file.
    Erase(Residue),
    /// A step of removing a `-delete` file or directory.
    Remove,
    /// The sync of a directory, before the files that a cleaned segment supersedes are set aside.
    Superseded { log: LogNo, paths: Vec<String> },
    /// A step of inventory, scrub, repair or the cleaner.
    Task { log: LogNo, purpose: Purpose },
}

impl Pending {
    /// Returns the log whose files an operation touches. Journal effects carry their own log number.
    pub(super) fn owner(&self, small: &SmallFiles) -> Option<LogNo> {
        match self {
            Pending::MakeDir { log }
            | Pending::OpenSegment { log, .. }
            | Pending::Identify { log, .. }
            | Pending::UnmakeDir { log }
            | Pending::StandIn { log, .. }
            | Pending::Allocate { log, .. }
            | Pending::Extent {
                write: RunWrite { log, .. },
                ..
            }
            | Pending::SyncName { log, .. }
            | Pending::TruncateFile { log, .. }
            | Pending::List { log }
            | Pending::IndexLoad { log, .. }
            | Pending::Rebuild { log }
            | Pending::Read { log, .. }
            | Pending::Superseded { log, .. }
            | Pending::SetAside { log, .. } => Some(*log),
            Pending::WriteBack { piece, .. } | Pending::SyncWritten { piece } => Some(piece.log),
            Pending::Small { file } => small.owner(*file),
            Pending::Journal
            | Pending::Close { .. }
            | Pending::Checkpoint
            | Pending::Erase(_)
            | Pending::Remove => None,
            Pending::Task { log, purpose } => (*purpose != Purpose::Inventory).then_some(*log),
        }
    }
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

    /// Forgets an operation whose completion was handled elsewhere.
    pub(crate) fn forget(&mut self, op: OpId) {
        self.pending.remove(&op);
    }
}
