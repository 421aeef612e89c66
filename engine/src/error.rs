//! The causes inside an [`EngineError`](crate::EngineError), one enum per operation.

use std::ops::Range;

use thiserror::Error;

use crate::formats::batch::BatchError;
use crate::types::{LeaderEpoch, Offset, PartitionId};

/// An environment failure that ends the process. Each has its own exit status.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[doc(hidden)]
pub enum Fatal {
    /// The ring is dead or was set up wrongly (exit status 70).
    #[error("the ring of a shard died: {0}")]
    Ring(String),
    /// A shard panicked (exit status 71).
    #[error("a shard panicked: {0}")]
    Panic(String),
    /// Identity or journal set is damaged (exit status 72).
    #[error("the data directory is damaged: {0}")]
    Identity(String),
}

/// Why a partition or shard accepts no more writes. A fence is set in the step that sees the failure, and no retry
/// lifts it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum FenceReason {
    /// A journal write or header failed: the whole shard is fenced.
    #[error("a journal write of this shard failed")]
    JournalFailed,
    /// A segment write, sync or rename of this partition failed.
    #[error("a segment write of this partition failed")]
    SegmentFailed,
    /// A sync of the file system failed: what was written since the last one may be lost. The journal has it all, and
    /// the next start replays it.
    #[error("a sync failed; restart the broker to replay the journal")]
    SyncFailed,
    /// Recovery found damage below the recorded durable end.
    #[error("recovery found damaged bytes below the durable end")]
    Damaged,
    /// The partition's directory or active segment is missing, although the snapshot or journal records data in it.
    #[error("files of this partition are missing")]
    FilesMissing,
}

/// Why an append was refused; nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum AppendError {
    #[error("unknown partition {0}")]
    UnknownPartition(PartitionId),
    #[error("the partition is fenced: {0}")]
    Fenced(FenceReason),
    #[error("invalid record batch: {0}")]
    InvalidBatch(#[from] BatchError),
    #[error("the batch has {size} bytes, more than max.message.bytes {max}")]
    TooLarge { size: usize, max: usize },
    #[error("leader epoch {asked} is not the current epoch {current}")]
    WrongEpoch {
        asked: LeaderEpoch,
        current: LeaderEpoch,
    },
    /// A batch replicated from the leader does not start at this log's end.
    #[error("the batch begins at {base}, the log ends at {log_end}")]
    NotNext { base: Offset, log_end: Offset },
    #[error("sequence {found} of producer {producer_id} is out of order, expected {expected}")]
    OutOfOrderSequence {
        producer_id: i64,
        found: i32,
        expected: i32,
    },
    /// With `full`, the producer table admits no new producer. Otherwise the append may be retried once no earlier
    /// batch of the producer can still arrive.
    #[error("producer {producer_id} is not known and {}", why_unknown(*found, *full))]
    UnknownProducer {
        producer_id: i64,
        found: i32,
        full: bool,
    },
    #[error("producer epoch {found} of producer {producer_id} is below {current}")]
    InvalidProducerEpoch {
        producer_id: i64,
        found: i16,
        current: i16,
    },
    /// Retriable: no space for the partition's next segment bytes.
    #[error("no space left for the segment; free space or add a volume, then retry")]
    NoSpace,
    /// Retriable: the shard's journal or memory budget is used up for the moment.
    #[error("the shard is over its write budget; retry")]
    Busy,
    /// Retriable: the disk hangs.
    #[error("the disk is stalled; retry, writes resume when it recovers")]
    Stalled,
    /// Creating or allocating the partition's files failed for a reason other than lack of space.
    #[error("allocating the segment failed: {0}")]
    Place(crate::io::DiskError),
}

fn why_unknown(sequence: i32, full: bool) -> String {
    if full {
        "the partition has reached max.producers.per.partition; reuse producers, raise the limit or lower \
                 producer.id.expiration.ms"
            .to_owned()
    } else {
        format!("begins at sequence {sequence}, not at 0")
    }
}

impl AppendError {
    /// The error for an append whose segment allocation failed with `error`.
    #[must_use]
    pub(crate) fn of_allocation(error: crate::io::DiskError) -> AppendError {
        match error {
            crate::io::DiskError::NoSpace => AppendError::NoSpace,
            other => AppendError::Place(other),
        }
    }
}

/// Why a read was refused.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ReadError {
    #[error("unknown partition {0}")]
    UnknownPartition(PartitionId),
    #[error("offset is outside {log_start}..={log_end}")]
    OutOfRange { log_start: Offset, log_end: Offset },
    /// Bytes of this range failed their checks; the rest of the partition is served.
    #[error("bytes of offsets {from}..{to} are damaged on this replica")]
    Damaged { from: Offset, to: Offset },
    #[error("reading the segment failed: {0}")]
    Disk(crate::io::DiskError),
    /// Retriable: too many reads in flight.
    #[error("too many reads in flight; retry")]
    Busy,
}

/// Why a partition command (create, epoch, truncate, log start, drop) was refused.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CommandError {
    #[error("unknown partition {0}")]
    UnknownPartition(PartitionId),
    #[error("the shard is fenced: {0}")]
    Fenced(FenceReason),
    #[error("epoch {asked} is below the partition's epoch {current}")]
    StaleEpoch {
        asked: LeaderEpoch,
        current: LeaderEpoch,
    },
    #[error("offset {asked} is outside {log_start}..={log_end}")]
    OutOfRange {
        asked: Offset,
        log_start: Offset,
        log_end: Offset,
    },
    /// Retriable: the disk is full, and has no space for the command's record or for data that must be written first.
    /// Nothing was changed.
    #[error("no space left; free space or add a volume, then retry")]
    NoSpace,
    /// The segment could not be read to find the truncation position. Nothing was changed.
    #[error("the truncation point could not be read: {0}")]
    Unreadable(ReadError),
    /// Retriable: another truncation or deletion of the partition is in progress.
    #[error("another truncation of the partition is in progress; retry")]
    Busy,
    /// The offsets to give up are not damaged, or cover only part of a damaged range.
    #[error("offsets {}..{} do not match whole damaged ranges; the damaged ranges are: {}", asked.start, asked.end, listed(damaged))]
    NotDamaged {
        asked: Range<u64>,
        damaged: Vec<Range<u64>>,
    },
    /// The bytes from another replica do not match the original contents of a damaged range.
    #[error("the bytes match no damaged range")]
    NoCopy,
    /// Bytes from another replica could not be written.
    #[error("writing the segment failed: {0}")]
    Disk(crate::io::DiskError),
    /// The command accepts an unidentified data loss, but recovery has not fenced the partition for one.
    #[error("the partition is not fenced because of an unidentified loss")]
    NotFenced,
}

/// Formats ranges for an error message, abbreviating a long list.
fn listed(ranges: &[Range<u64>]) -> String {
    const MAX_LISTED: usize = 20;
    let shown = ranges
        .iter()
        .take(MAX_LISTED)
        .map(|r| format!("{}..{}", r.start, r.end));
    let mut text = shown.collect::<Vec<_>>().join(", ");
    match ranges.len() {
        0 => text.push_str("none"),
        n if n > MAX_LISTED => text += &format!(" and {} more", n - MAX_LISTED),
        _ => {}
    }
    text
}
