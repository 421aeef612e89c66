//! Fetch: reads records for a consumer.

use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId};

use super::CurrentLeader;
use super::frame::Records;
use super::message::Body;
use super::produce::TailSplitter;
use super::replication::{Divergence, FetchOutcome, PartHead, PartStatus};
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
        /// Only a broker sends it, in [version 1](super::v1).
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
        /// `None`, except from a broker in [version 1](super::v1).
        pub replica: Option<NodeId>,
        /// Boot generation of that broker. A consumer may set [`READS_SPARSE_BATCHES`].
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
        /// Epoch of the requester's last record, for the divergence check.
        pub last_fetched_epoch: Option<LeaderEpoch>,
        /// Exclusive end of what a follower has synced; `None` for a consumer.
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
    /// Next offset to be assigned. The leader of a mirror's copy tells a consumer only once no candidate has a longer log.
    pub log_end: Option<Offset>,
    pub outcome: FetchOutcome,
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
            outcome: FetchOutcome::Plain,
            records: Vec::new(),
        }
    }
}

impl<B: Records> FetchedPartition<B> {
    #[inline]
    pub fn record_bytes(&self) -> usize {
        self.records.iter().map(|piece| piece.len()).sum()
    }
}

layout! {
    pub(super) struct FetchedHead {
        pub(super) status: PartStatus,
        pub(super) diverging_epoch: Option<LeaderEpoch>,
        pub(super) diverging_end: Option<Offset>,
        pub(super) len: u32,
    }
}

impl FetchedHead {
    /// A consumer gets no other outcome than a divergence.
    #[inline]
    pub(super) fn of(head: &PartHead) -> FetchedHead {
        let divergence = head.outcome.divergence();
        FetchedHead {
            status: head.status,
            diverging_epoch: divergence.map(|it| it.epoch),
            diverging_end: divergence.map(|it| it.end),
            len: head.len,
        }
    }

    #[inline]
    pub(super) fn part_head(&self) -> PartHead {
        let divergence = self.diverging_epoch.zip(self.diverging_end);
        PartHead {
            status: self.status,
            len: self.len,
            outcome: divergence.map_or(FetchOutcome::Plain, |(epoch, end)| {
                FetchOutcome::Diverged(Divergence { epoch, end })
            }),
        }
    }
}

impl<B: Records> Body<B> for FetchResponse<B> {
    fn put_head(&self, out: &mut Vec<u8>) {
        put_count::<FetchedHead>(self.partitions.len(), out);
        self.partitions
            .iter()
            .for_each(|read| FetchedHead::of(&PartHead::of(read)).put(out));
        self.leaders.put(out);
    }

    fn take_body(input: &mut Reader<'_>, tail: &B) -> Result<Self, DecodeError> {
        let heads = Vec::<FetchedHead>::take(input)?;
        let mut splitter = TailSplitter::new(tail, heads.iter().map(|head| head.len))?;
        let partitions = heads
            .iter()
            .map(|head| head.part_head().with_records(|len| splitter.next(len)))
            .collect();
        let leaders = Wire::take(input)?;
        Ok(FetchResponse { partitions, leaders })
    }
}
