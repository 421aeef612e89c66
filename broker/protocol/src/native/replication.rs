//! The messages between replicas. The connection's Hello says which broker sends them.

use ringfence_engine::formats::remote_span::RemoteSpan;
use ringfence_engine::partition::compaction::Horizon;
use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId};

use super::frame::Records;
use super::message::Body;
use super::produce::{TailSplitter, record_len};
use super::push::Registration;
use super::wire::{DecodeError, Reader, Wire, layout, put_count, tagged};
use super::{FetchPartition, FetchedPartition};
use crate::error::WireError;

/// The most reads of one request.
pub const MAX_READS: usize = 256;

layout! {
    /// Registers partitions in the connection's fetch session, and allows one response.
    pub struct ReplicateRequest {
        pub max_wait_ms: u32,
        /// A soft limit on the record bytes of the response.
        pub max_bytes: u32,
        pub partitions: Vec<FollowerFetch>,
    }

    pub struct FollowerFetch {
        pub partition: PartitionId,
        /// The leader epoch that it follows.
        pub epoch: LeaderEpoch,
        /// `None` is a probe, which asks only for the leader's offsets and counts as no progress.
        pub log_end: Option<Offset>,
        /// Of its last record, or the leader's once it has accepted that.
        pub last_epoch: Option<LeaderEpoch>,
        pub durable_end: Offset,
        pub max_bytes: u32,
    }

    /// Reads that never wait, and share `max_bytes`.
    pub struct ReadReplicaRequest {
        pub max_bytes: u32,
        pub reads: Vec<ReplicaRead>,
    }

    #[derive(Copy)]
    pub struct ReplicaRead {
        pub partition: PartitionId,
        pub offset: Offset,
        pub max_bytes: u32,
        pub kind: ReadKind,
    }

    /// The newest epoch that two logs may have in common, and its end in the leader's.
    #[derive(Copy)]
    pub struct Divergence {
        pub epoch: LeaderEpoch,
        pub end: Offset,
    }

    /// What every layout of a [`FetchedPartition`] begins with.
    #[derive(Copy)]
    pub(super) struct PartStatus {
        pub(super) partition: PartitionId,
        pub(super) error: Option<WireError>,
        pub(super) epoch: Option<LeaderEpoch>,
        pub(super) high_watermark: Option<Offset>,
        pub(super) log_start: Option<Offset>,
        pub(super) log_end: Option<Offset>,
    }

    /// A [`FetchedPartition`] without its records.
    pub(super) struct PartHead {
        pub(super) status: PartStatus,
        pub(super) len: u32,
        pub(super) outcome: FetchOutcome,
    }

    /// What the leader has in the bucket. It explains the log start of that partition's part.
    pub struct SpanUpdate {
        pub partition: PartitionId,
        pub span: RemoteSpan,
    }
}

impl FollowerFetch {
    /// No log has it, so a read there returns only an error and the log's offsets.
    pub const OUT_OF_RANGE: Offset = Offset(i64::MAX as u64);

    /// The read that serves it.
    #[inline]
    pub fn range(&self) -> FetchPartition {
        FetchPartition {
            partition: self.partition,
            epoch: Some(self.epoch),
            offset: self.log_end.unwrap_or(FollowerFetch::OUT_OF_RANGE),
            max_bytes: self.max_bytes,
            last_fetched_epoch: self.last_epoch,
            durable_end: Some(self.durable_end),
        }
    }
}

/// What a follower says between its fetches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ack {
    /// It takes pushes of up to so many bytes on this connection.
    Window(u64),
    /// It has applied or discarded so many pushed bytes.
    Credit(u64),
    Partition(PartitionId, PartitionAck),
}

tagged!(Ack, "acknowledgement", at least 9 {
    0 => Window(bytes),
    1 => Credit(bytes),
    2 => Partition(partition, ack),
});

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PartitionAck {
    Synced {
        epoch: LeaderEpoch,
        end: Offset,
    },
    /// The log end of an open fetch, synced or not.
    Appended(Offset),
    LogStart(Offset),
    /// Of a tiered log, with its records in the bucket.
    RemoteStart(Offset),
    /// It has discarded a part of this fetch, and will take no further one.
    Dropped(Registration),
}

tagged!(PartitionAck, "acknowledgement of a partition", at least 9 {
    0 => Synced { epoch, end },
    1 => Appended(end),
    2 => LogStart(start),
    3 => RemoteStart(start),
    4 => Dropped(registration),
});

/// Why a replica reads another's log outside replication.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadKind {
    /// The source must be cleaned up to `clean_to`, because the reader has purged the tombstones below.
    Repair { clean_to: Option<Offset> },
    /// Before a failed replica is deleted. With that replica's epoch, the leader scrubs its log first.
    Verify { scrub_for: Option<LeaderEpoch> },
    /// Of the leader of `epoch`, including its uncommitted records.
    ForkCheck { epoch: LeaderEpoch },
    /// Shows whether a follower has a batch.
    CopyCheck,
}

tagged!(ReadKind, "kind of read", at least 1 {
    0 => Repair { clean_to },
    1 => Verify { scrub_for },
    2 => ForkCheck { epoch },
    3 => CopyCheck,
});

/// What the response for a partition says besides its records, offsets and error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FetchOutcome {
    Plain,
    Diverged(Divergence),
    /// To a probe: records may have been committed without this follower.
    NoCandidate,
    /// The records are of a compacted log. A follower is not told how far its leader is clean.
    Compacted(Horizon),
    /// The follower is below the local start of a tiered log. The payload is the producers' snapshot there.
    Producers,
    /// To a read: so far this replica's damage reaches. The offsets after it must not be given up with it.
    Damaged {
        end: Offset,
    },
}

tagged!(FetchOutcome, "outcome of a fetch", at least 1 {
    0 => Plain,
    1 => Diverged(divergence),
    2 => NoCandidate,
    3 => Compacted(horizon),
    4 => Producers,
    5 => Damaged { end },
});

impl FetchOutcome {
    /// For `records` that were read from a log with this horizon.
    #[inline]
    pub fn of_records<B>(records: &[B], horizon: Horizon) -> FetchOutcome {
        if horizon == Horizon::default() || records.is_empty() {
            FetchOutcome::Plain
        } else {
            FetchOutcome::Compacted(horizon)
        }
    }

    #[inline]
    pub fn divergence(self) -> Option<Divergence> {
        match self {
            FetchOutcome::Diverged(divergence) => Some(divergence),
            _ => None,
        }
    }

    #[inline]
    pub fn horizon(self) -> Horizon {
        match self {
            FetchOutcome::Compacted(horizon) => horizon,
            _ => Horizon::default(),
        }
    }
}

impl Wire for Horizon {
    const MIN: usize = 3 * Offset::MIN;

    fn put(&self, out: &mut Vec<u8>) {
        [self.removed, self.purged, self.clean]
            .iter()
            .for_each(|it| it.put(out));
    }

    fn take(input: &mut Reader<'_>) -> Result<Horizon, DecodeError> {
        Ok(Horizon::new(
            Wire::take(input)?,
            Wire::take(input)?,
            Wire::take(input)?,
        ))
    }
}

/// Without the directory, which only its own broker compares.
impl Wire for RemoteSpan {
    const MIN: usize = 37;

    fn put(&self, out: &mut Vec<u8>) {
        self.generation.put(out);
        self.is_start_inherited.put(out);
        [self.start, self.end].iter().for_each(|it| it.put(out));
        self.bytes.put(out);
        self.newest_ms.put(out);
    }

    fn take(input: &mut Reader<'_>) -> Result<RemoteSpan, DecodeError> {
        let mut span = RemoteSpan::default();
        (span.generation, span.is_start_inherited) = (Wire::take(input)?, Wire::take(input)?);
        (span.start, span.end) = (Wire::take(input)?, Wire::take(input)?);
        (span.bytes, span.newest_ms) = (Wire::take(input)?, Wire::take(input)?);
        Ok(span)
    }
}

impl PartHead {
    #[inline]
    pub(super) fn of<B: Records>(part: &FetchedPartition<B>) -> PartHead {
        PartHead {
            status: PartStatus {
                partition: part.partition,
                error: part.error,
                epoch: part.epoch,
                high_watermark: part.high_watermark,
                log_start: part.log_start,
                log_end: part.log_end,
            },
            len: record_len(part.record_bytes()),
            outcome: part.outcome,
        }
    }

    /// `take` returns so many bytes of the frame's tail.
    #[inline]
    pub(super) fn with_records<B>(&self, take: impl FnOnce(u32) -> B) -> FetchedPartition<B> {
        FetchedPartition {
            partition: self.status.partition,
            error: self.status.error,
            epoch: self.status.epoch,
            high_watermark: self.status.high_watermark,
            log_start: self.status.log_start,
            log_end: self.status.log_end,
            outcome: self.outcome,
            records: match self.len {
                0 => Vec::new(),
                len => vec![take(len)],
            },
        }
    }
}

/// The response to a follower's fetch, or to reads. The spans apply first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shipment<B> {
    pub spans: Vec<SpanUpdate>,
    pub parts: Vec<FetchedPartition<B>>,
}

impl<B: Records> Shipment<B> {
    pub(super) fn of_heads(
        spans: Vec<SpanUpdate>,
        heads: &[PartHead],
        tail: &B,
    ) -> Result<Self, DecodeError> {
        let mut splitter = TailSplitter::new(tail, heads.iter().map(|head| head.len))?;
        let parts = heads
            .iter()
            .map(|head| head.with_records(|len| splitter.next(len)))
            .collect();
        Ok(Shipment { spans, parts })
    }
}

impl<B: Records> Body<B> for Shipment<B> {
    fn put_head(&self, out: &mut Vec<u8>) {
        self.spans.put(out);
        put_count::<PartHead>(self.parts.len(), out);
        self.parts.iter().for_each(|part| PartHead::of(part).put(out));
    }

    fn take_body(input: &mut Reader<'_>, tail: &B) -> Result<Self, DecodeError> {
        Shipment::of_heads(Wire::take(input)?, &Vec::take(input)?, tail)
    }
}
