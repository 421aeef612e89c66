//! The tasks that inventory, scrub, repair and the cleaner give the store for a log. The store runs them at once, in
//! order.

use crate::error::{CommandError, FenceReason};
use crate::io::buf::BufSlice;
use crate::io::scheduler::IoClass;
use crate::io::{DiskOp, FileId};
use crate::names::SegmentName;
use crate::partition::damage::Damage;
use crate::partition::requests::ReadRequest;
use crate::partition::segment::Segment;
use crate::types::{Offset, Pos};

/// Routes the completion of a disk operation to its job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Inventory,
    ScrubRead {
        segment: Offset,
        from: Pos,
        to: Pos,
    },
    /// The scrub rewrites corrupt bytes from memory.
    ScrubWrite {
        segment: Offset,
    },
    Reclaim,
    Returns,
    RepairInPlace,
    RepairNewFile,
    Cleaner(Job),
}

/// The two things that the cleaner may be doing at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Job {
    Pass,
    Splice,
}

#[derive(Debug)]
pub(crate) enum Task {
    /// Goes to the device at once.
    Disk(Purpose, DiskOp),
    /// Goes through the I/O scheduler.
    Schedule(IoClass, Purpose, DiskOp),
    Close(FileId),
    /// Registers a file of diverged batches from an earlier run, so that it expires.
    NoteDiverged(SegmentName),
    /// Closes the file of a segment.
    CloseSegment(Offset, FileId),
    ListSegments,
    OpenDirectory,
    OpenSegment(Offset),
    LoadIndex(Offset),
    /// Discards a stale index, which a scan then rebuilds.
    InvalidateIndex(Offset),
    NoteDamage(Damage),
    NoteUnreadable(Damage),
    SetAside(String),
    /// A segment lies wholly below the log start now.
    SegmentSuperseded,
    /// The memory of a segment's tail has changed.
    TailResized {
        before: u64,
        after: u64,
    },
    Checkpoint,
    /// Reads verified batches for the cleaner.
    Read(Job, ReadRequest),
    Roll,
    Scrub,
    SearchReturns,
    /// Repairs the beginning of a lost range with verified batches. With `is_in_place`, the segment has them already.
    Recall {
        lost: Damage,
        batches: BufSlice,
        is_in_place: bool,
    },
    RecordHorizon,
    /// Ends the cleaner's file swap, with the new segment if its file is committed.
    EndSwap(Option<Box<Segment>>),
    Fence(FenceReason),
    FenceShard(FenceReason),
    /// Ends the owner's command.
    Done(u64, Result<(), CommandError>),
}
