//! Appends and reads, as the store's owner asks for them and as they wait in a log.

use crate::formats::batch::BatchHeader;
use crate::io::buf::BufSlice;
use crate::types::{LeaderEpoch, Offset, PartitionId};

/// One batch to append as the leader.
#[derive(Debug, Clone)]
pub struct AppendRequest {
    /// Comes back in [`crate::store::StoreEvent::Appended`].
    pub token: u64,
    /// Where to.
    pub partition: PartitionId,
    /// The leader epoch the caller believes in; must be the partition's current one.
    pub epoch: LeaderEpoch,
    /// Exactly one record batch (magic 2). Base offset and leader epoch are stamped by the store.
    pub batch: BufSlice,
    /// A producer that is not known may begin with it in the middle of its sequence: the caller has made sure that nothing before it is
    /// on its way.
    pub begins_anywhere: bool,
    /// Somebody waits until it is durable. What nobody waits for takes the way that costs the device least.
    pub is_awaited: bool,
}

/// A range to read.
#[derive(Debug, Clone)]
pub struct ReadRequest {
    /// Comes back in [`crate::store::StoreEvent::Read`].
    pub token: u64,
    /// Where from.
    pub partition: PartitionId,
    /// First offset wanted; the answer may begin with the batch that contains it.
    pub offset: Offset,
    /// Batches at or beyond this offset are not served (high watermark for consumers, `log_end` for replicas).
    pub limit: Offset,
    /// About how much; at least one whole batch is served.
    pub max_bytes: usize,
}

/// A batch that is in memory and on its way to the journal.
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
    /// Pieces that, one after the other, are whole batches, contiguous and in order; a piece may begin or end inside a
    /// batch. Empty when nothing lies below the limit.
    pub batches: Vec<BufSlice>,
    /// Offset after the last record served (`offset` of the request when empty).
    pub next: Offset,
}

/// An append that waits, with its checked header.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) request: AppendRequest,
    /// It stands in the leader's log as it is.
    pub(crate) copied: bool,
    pub(crate) header: BatchHeader,
    /// Mono time at which it was asked for.
    pub(crate) since: u64,
}
