//! Fetch: reads records, for consumers and followers; FetchAck: a follower's progress between fetches.

use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId};

use super::CurrentLeader;
use super::frame::Records;
use super::produce::{TailSplitter, record_len};
use super::wire::{DecodeError, NodeId, Reader, Wire, choice, layout, put_count};
use crate::error::WireError;

/// The bit of a consumer's `generation` by which it accepts sparse batches.
pub const READS_SPARSE_BATCHES: u64 = 1;

choice! {
    /// What a consumer may see. It gets empty batches in place of transaction markers.
    pub enum Isolation as u8, "isolation" {
        /// Everything below the high watermark.
        Uncommitted = 0,
        /// Everything below the last stable offset, which the response has as its high watermark. Aborted batches are empty.
        Committed = 1,
        /// A broker's fetch of one partition to repair damage. Any replica serves it, from the records that it knows
        /// are committed.
        Repair = 2,
    }
}

layout! {
    /// Reads records. The broker responds once it has `min_bytes`, or after `max_wait_ms`.
    pub struct FetchRequest {
        /// Longest wait in milliseconds for `min_bytes`.
        pub max_wait_ms: u32,
        /// The minimum record bytes to wait for; 0 responds at once.
        pub min_bytes: u32,
        /// A soft limit on the record bytes of the response; at least one whole batch is served.
        pub max_bytes: u32,
        /// What a consumer may see.
        pub isolation: Isolation,
        /// The fetching node, on a broker's connection; `None` is a consumer.
        pub replica: Option<NodeId>,
        /// Boot generation of that node; 0 for a consumer.
        pub generation: u64,
        /// The ranges, in the order in which `max_bytes` is spent.
        pub partitions: Vec<FetchPartition>,
    }

    /// A range of one partition.
    pub struct FetchPartition {
        /// The partition.
        pub partition: PartitionId,
        /// The leader epoch the requester knows; `None` accepts any.
        pub epoch: Option<LeaderEpoch>,
        /// First offset wanted.
        pub offset: Offset,
        /// A soft limit on the bytes from this partition.
        pub max_bytes: u32,
        /// Epoch of the follower's last record, for the divergence check; `None` for a consumer. In a repair
        /// fetch, it makes the leader scrub the partition first.
        pub last_fetched_epoch: Option<LeaderEpoch>,
        /// Exclusive end of what the follower has synced; `None` for a consumer. In a repair fetch, the offset up
        /// to which a compacted log must be cleaned.
        pub durable_end: Option<Offset>,
    }
}

/// The fetched records, in request order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchResponse<B> {
    /// One per range.
    pub partitions: Vec<FetchedPartition<B>>,
    /// For consumers: the current leaders, where known, of partitions that this broker does not lead.
    pub leaders: Vec<CurrentLeader>,
}

/// What was read from one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchedPartition<B> {
    /// The partition.
    pub partition: PartitionId,
    /// Why nothing was read.
    pub error: Option<WireError>,
    /// The leader's epoch.
    pub epoch: Option<LeaderEpoch>,
    /// Exclusive end of what consumers see.
    pub high_watermark: Option<Offset>,
    /// First readable offset.
    pub log_start: Option<Offset>,
    /// Next offset to be assigned.
    pub log_end: Option<Offset>,
    /// When the requester's log diverges: the largest epoch not above its last fetched one.
    pub diverging_epoch: Option<LeaderEpoch>,
    /// When the requester's log diverges: where that epoch ends.
    pub diverging_end: Option<Offset>,
    /// Whole record batches, in order; the first may begin below the requested offset. A decoded response holds them in
    /// at most one piece.
    pub records: Vec<B>,
}

impl<B> FetchedPartition<B> {
    /// An entry with only an error.
    #[must_use]
    pub fn failed(partition: PartitionId, error: WireError) -> FetchedPartition<B> {
        FetchedPartition {
            partition,
            error: Some(error),
            epoch: None,
            high_watermark: None,
            log_start: None,
            log_end: None,
            diverging_epoch: None,
            diverging_end: None,
            records: Vec::new(),
        }
    }
}

layout! {
    pub(super) struct FetchedHead {
        partition: PartitionId,
        error: Option<WireError>,
        epoch: Option<LeaderEpoch>,
        high_watermark: Option<Offset>,
        log_start: Option<Offset>,
        log_end: Option<Offset>,
        diverging_epoch: Option<LeaderEpoch>,
        diverging_end: Option<Offset>,
        pub(super) len: u32,
    }

    /// Reports what a follower has synced since its last fetch. It has no response.
    pub struct FetchAck {
        /// The acknowledging node.
        pub replica: NodeId,
        /// Its boot generation.
        pub generation: u64,
        /// Its durable ends.
        pub partitions: Vec<Ack>,
    }

    /// A follower's durable end of one partition.
    pub struct Ack {
        /// The partition.
        pub partition: PartitionId,
        /// The leader epoch it follows.
        pub epoch: LeaderEpoch,
        /// Exclusive end of what it has synced.
        pub durable_end: Offset,
    }
}

impl FetchedHead {
    #[inline]
    pub(super) fn of<B: Records>(read: &FetchedPartition<B>) -> FetchedHead {
        FetchedHead {
            partition: read.partition,
            error: read.error,
            epoch: read.epoch,
            high_watermark: read.high_watermark,
            log_start: read.log_start,
            log_end: read.log_end,
            diverging_epoch: read.diverging_epoch,
            diverging_end: read.diverging_end,
            len: record_len(read.records.iter().map(|piece| piece.len()).sum()),
        }
    }

    /// `take` returns so many bytes of the frame's tail.
    #[inline]
    pub(super) fn with_records<B>(&self, take: impl FnOnce(u32) -> B) -> FetchedPartition<B> {
        FetchedPartition {
            partition: self.partition,
            error: self.error,
            epoch: self.epoch,
            high_watermark: self.high_watermark,
            log_start: self.log_start,
            log_end: self.log_end,
            diverging_epoch: self.diverging_epoch,
            diverging_end: self.diverging_end,
            records: match self.len {
                0 => Vec::new(),
                len => vec![take(len)],
            },
        }
    }
}

impl<B: Records> FetchResponse<B> {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        put_count::<FetchedHead>(self.partitions.len(), out);
        self.partitions
            .iter()
            .for_each(|read| FetchedHead::of(read).put(out));
        self.leaders.put(out);
    }

    pub(super) fn take(input: &mut Reader<'_>, tail: &B) -> Result<Self, DecodeError> {
        let heads = Vec::<FetchedHead>::take(input)?;
        let mut splitter = TailSplitter::new(tail, heads.iter().map(|head| head.len))?;
        let partitions = heads
            .iter()
            .map(|head| head.with_records(|len| splitter.next(len)))
            .collect();
        let leaders = Wire::take(input)?;
        Ok(FetchResponse { partitions, leaders })
    }
}
