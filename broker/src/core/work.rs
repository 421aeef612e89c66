//! The parts of a request that run on the shards that own its partitions.
//!
//! Requests have the same form for every listener. The *home* shard, which has the connection, splits a request into
//! one [`Work`] per shard that owns some of its partitions, and each *owner* responds with [`WorkDone`]. The home
//! shard's own partitions use the same structures without a mailbox.

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::PartitionId;

use crate::core::call::CallRef;
use crate::protocol::native::{
    Acks, EpochEnd, EpochLookup, FetchPartition, FetchedPartition, Inspected, Inspection, OffsetFound,
    OffsetLookup, PartitionProducers, ProduceBatch, ProducedPartition, RecordDeletion, RecordsDeleted,
    RepairCommand, Repaired,
};

/// The part of a request that one owning shard executes. Each item is paired with its index in the request.
#[derive(Debug)]
pub(crate) struct Work {
    /// The request that this is a part of.
    pub(crate) call: CallRef,
    /// The deadline for any wait, in monotonic nanoseconds.
    pub(crate) deadline: u64,
    /// The operation.
    pub(crate) kind: WorkKind,
}

/// Kinds of work.
#[derive(Debug)]
pub(crate) enum WorkKind {
    /// Append batches.
    Produce {
        acks: Acks,
        batches: Vec<(u32, ProduceBatch<BufSlice>)>,
    },
    /// Read ranges. `min_bytes` counts the bytes of this work's partitions.
    Fetch {
        min_bytes: usize,
        max_bytes: usize,
        parts: Vec<(u32, FetchPartition)>,
    },
    /// Read committed records to repair another replica, even if this one is not the leader. The result is that of a
    /// fetch.
    RepairRead(u32, FetchPartition),
    /// Look up the end offsets of leader epochs.
    EpochEnd(Vec<(u32, EpochLookup)>),
    /// Look up offsets by timestamp.
    ListOffsets(Vec<(u32, OffsetLookup)>),
    /// Report the damage of partitions. Only scrubs that began at `since_ms` or later count.
    Inspect {
        inspection: Inspection,
        since_ms: i64,
        parts: Vec<(u32, PartitionId)>,
    },
    /// Give up damaged ranges, accepting the loss.
    Repair(Vec<(u32, RepairCommand)>),
    /// Delete records by advancing the log start.
    DeleteRecords(Vec<(u32, RecordDeletion)>),
    /// Describe the producers of partitions.
    Producers(Vec<(u32, PartitionId)>),
}

/// The response to [`Work`].
#[derive(Debug)]
pub(crate) struct WorkDone {
    /// The request that the work was a part of.
    pub(crate) call: CallRef,
    /// The results.
    pub(crate) result: WorkResult,
}

/// Results by kind of work; each item of the work has exactly one.
#[derive(Debug)]
pub(crate) enum WorkResult {
    /// Of [`WorkKind::Produce`].
    Produce(Vec<(u32, ProducedPartition)>),
    /// Of [`WorkKind::Fetch`].
    Fetch(Vec<(u32, FetchedPartition<BufSlice>)>),
    /// Of [`WorkKind::EpochEnd`].
    EpochEnd(Vec<(u32, EpochEnd)>),
    /// Of [`WorkKind::ListOffsets`].
    ListOffsets(Vec<(u32, OffsetFound)>),
    /// Of [`WorkKind::Inspect`].
    Inspect(Vec<(u32, Inspected)>),
    /// Of [`WorkKind::Repair`].
    Repair(Vec<(u32, Repaired)>),
    /// Of [`WorkKind::DeleteRecords`].
    DeleteRecords(Vec<(u32, RecordsDeleted)>),
    /// Of [`WorkKind::Producers`].
    Producers(Vec<(u32, PartitionProducers)>),
}
