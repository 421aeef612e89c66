//! Append and read requests from the store's owner, and their results.

use crate::formats::batch::BatchHeader;
use crate::io::buf::BufSlice;
use crate::types::{LeaderEpoch, Offset, PartitionId};

/// One batch to append as the leader.
#[derive(Debug, Clone)]
pub struct AppendRequest {
    /// Comes back in [`crate::store::StoreEvent::Appended`].
    pub token: u64,
    /// The partition to append to.
    pub partition: PartitionId,
    /// The caller's leader epoch, which must be the partition's current one.
    pub epoch: LeaderEpoch,
    /// Exactly one record batch (magic 2). Base offset and leader epoch are stamped by the store.
    pub batch: BufSlice,
    /// Allows an unknown producer to start at a sequence other than 0. The caller has made sure that no earlier batch
    /// is in flight.
    pub begins_anywhere: bool,
    /// A request waits for the batch to be durable. Other batches take the write path that costs the device least.
    pub is_awaited: bool,
}

/// A range to read.
#[derive(Debug, Clone)]
pub struct ReadRequest {
    /// Comes back in [`crate::store::StoreEvent::Read`].
    pub token: u64,
    /// The partition to read from.
    pub partition: PartitionId,
    /// The first offset to read. The result may begin with the batch that contains it.
    pub offset: Offset,
    /// Batches at or beyond this offset are not served (high watermark for consumers, `log_end` for replicas).
    pub limit: Offset,
    /// The approximate size limit. At least one whole batch is served.
    pub max_bytes: usize,
}

/// A batch that is appended in memory but not necessarily durable yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Appended {
    /// Offset of its first record.
    pub base: Offset,
    /// Exclusive end; the acknowledgement waits until `durable_end` (or the high watermark) reaches it.
    pub end: Offset,
    /// A retry of a batch that is already in the log: nothing was appended, `base` and `end` are the original's.
    pub duplicate: bool,
    /// The stamped time (milliseconds) where the topic uses LogAppendTime, else -1.
    pub log_append_time: i64,
}

/// Bytes read.
#[derive(Debug, Clone)]
pub struct ReadBytes {
    /// Buffers that concatenate to complete, contiguous batches; a buffer may begin or end inside a batch. Empty when
    /// nothing lies below the limit.
    pub batches: Vec<BufSlice>,
    /// Offset after the last record served (`offset` of the request when empty).
    pub next: Offset,
}

/// A queued append with its validated header.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) request: AppendRequest,
    /// The batch is replicated from the leader and is stored unchanged.
    pub(crate) copied: bool,
    pub(crate) header: BatchHeader,
    /// Monotonic time of the request.
    pub(crate) since: u64,
}
