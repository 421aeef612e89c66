//! The parts of a request that run on the shards that own its partitions.
//!
//! Requests have the same form for every listener. The *home* shard, which has the connection, splits a request into
//! one [`Work`] per shard that owns some of its partitions, and each *owner* responds with [`WorkDone`]. The home
//! shard's own partitions use the same structures without a mailbox.

pub(crate) mod in_doubt;

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfence_engine::formats::batch::BatchHeader;
use ringfence_engine::formats::transactions::{EndedTransaction, Participant};
use ringfence_engine::store::validation::InvalidRecord;
use ringfence_protocol::native::replication::ReplicaRead;
use ringfence_protocol::native::{
    Acks, EpochEnd, EpochLookup, FetchPartition, FetchedPartition, Inspected, Inspection, Isolation,
    OffsetFound, OffsetLookup, PartitionProducers, ProduceBatch, ProducedPartition, RecordDeletion,
    RecordsDeleted, RepairCommand, Repaired,
};

use crate::listener::call::CallRef;
use crate::stats::stages::ProduceTimes;
use crate::transaction::TransactionRef;
use crate::work::in_doubt::InDoubt;
use crate::{BufSlice, MonoTime, NodeId, Offset, PartitionId, WireError};

/// The part of a request that one owning shard executes. Each item is paired with its index in the request.
#[derive(Debug)]
pub struct Work {
    /// The request that this is a part of.
    pub(crate) call: CallRef,
    /// The deadline for any wait, in monotonic nanoseconds.
    pub(crate) deadline: MonoTime,
    /// The operation.
    pub(crate) kind: WorkKind,
}

/// Kinds of work.
#[derive(Debug)]
pub(crate) enum WorkKind {
    /// Append batches, which a connection shard may have inspected.
    Produce {
        writer: Writer,
        inspections: Inspections,
        acks: Acks,
        batches: Vec<(u32, ProduceBatch<BufSlice>)>,
    },
    /// Read ranges. `min_bytes` counts the bytes of this work's partitions.
    Fetch {
        reader: Reader,
        min_bytes: usize,
        max_bytes: usize,
        parts: Vec<(u32, FetchPartition)>,
    },
    /// Read committed records to repair another replica, even if this one is not the leader. The result is that of a
    /// fetch.
    RepairRead(u32, ReplicaRead),
    /// Look up the end offsets of leader epochs.
    EpochEnd(Vec<(u32, EpochLookup)>),
    /// Look up offsets by timestamp.
    ListOffsets(Isolation, Vec<(u32, OffsetLookup)>),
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

#[cfg(test)]
impl WorkKind {
    /// That of a client whose connection is on an owner.
    pub(crate) fn produce(acks: Acks, batches: Vec<(u32, ProduceBatch<BufSlice>)>) -> WorkKind {
        WorkKind::Produce {
            writer: Writer::Client,
            inspections: Inspections::default(),
            acks,
            batches,
        }
    }
}

/// One for each batch, or none at all.
pub(crate) type Inspections = Box<[Option<ringfence_engine::store::validation::Inspection>]>;

/// Who appends a batch.
#[derive(Debug, Clone)]
pub(crate) enum Writer {
    /// A client, outside a transaction.
    Client,
    Transaction(Arc<TransactionRef>),
    /// A coordinator, to its own log.
    Coordinator,
    /// A mirror, to a copy.
    Mirror,
    /// The transaction coordinator. The result is a [`crate::transaction::TransactionResult`].
    Marker,
}

impl Writer {
    /// With KIP-890 each transaction starts at sequence 0. One that starts later would commit without its first records.
    pub(crate) fn starts_at_zero(&self) -> bool {
        matches!(self, Writer::Transaction(transaction) if transaction.adds)
    }
}

/// How a consumer reads.
#[derive(Debug, Clone, Default)]
pub(crate) struct Reader {
    /// Up to the last stable offset.
    pub(crate) is_committed: bool,
    /// The brokers in its rack, which serve it even as followers (KIP-392).
    pub(crate) nearby: Option<Arc<[NodeId]>>,
    /// Its response has records from an earlier round, so no batch may exceed a limit.
    pub(crate) has_records: bool,
}

/// The response to [`Work`].
#[derive(Debug)]
pub struct WorkDone {
    /// The request that the work was a part of.
    pub(crate) call: CallRef,
    /// The results.
    pub(crate) result: WorkResult,
    /// Of a produce in which no batch has failed.
    pub(crate) times: Option<ProduceTimes>,
}

/// Results by kind of work; each item of the work has exactly one.
#[derive(Debug)]
pub(crate) enum WorkResult {
    /// Of [`WorkKind::Produce`].
    Produce(Vec<(u32, ProduceResult)>),
    /// Of [`WorkKind::Fetch`].
    Fetch(Vec<(u32, FetchResult)>),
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
    Producers(Vec<(u32, ProducersResult)>),
}

#[derive(Debug)]
pub(crate) struct FetchResult {
    pub(crate) fetched: FetchedPartition<BufSlice>,
    pub(crate) stability: Stability,
}

impl From<FetchedPartition<BufSlice>> for FetchResult {
    fn from(fetched: FetchedPartition<BufSlice>) -> FetchResult {
        FetchResult {
            fetched,
            stability: Stability::default(),
        }
    }
}

#[derive(Debug)]
pub(crate) struct ProducersResult {
    pub(crate) producers: PartitionProducers,
    /// The transactional producers by id.
    pub(crate) participants: BTreeMap<i64, Participant>,
}

impl From<PartitionProducers> for ProducersResult {
    fn from(producers: PartitionProducers) -> ProducersResult {
        ProducersResult {
            producers,
            participants: BTreeMap::new(),
        }
    }
}

/// What transactions mean for the records of a fetch.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Stability {
    /// The last stable offset, if it is below the high watermark.
    pub(crate) stable: Option<Offset>,
    /// The read ended at the last stable offset.
    pub(crate) is_committed: bool,
    /// For a committed read: the aborted transactions that overlap the records, in the order of their markers.
    pub(crate) aborted: Vec<EndedTransaction>,
    /// The follower that the consumer shall fetch from instead.
    pub(crate) preferred_replica: Option<NodeId>,
    /// The read failed on a replica that is deleted or out of sync. Its owner knows that before the other shards do.
    pub(crate) is_out_of_service: bool,
}

impl Stability {
    /// Tells the batches that no application may see.
    pub(crate) fn marker_or_aborted(&self) -> impl Fn(&BatchHeader) -> bool {
        let aborted = BTreeMap::from_iter(self.aborted.iter().map(|it| ((it.producer_id, it.first), it)));
        move |header| {
            let begun = aborted
                .range(..=(header.producer_id, header.base_offset))
                .next_back();
            header.is_marker() || begun.is_some_and(|(_, aborted)| aborted.contains(header))
        }
    }
}

/// Keeps the list in the order of the markers, and without duplicates.
pub(crate) fn add_aborted(
    list: &mut Vec<EndedTransaction>,
    more: impl IntoIterator<Item = EndedTransaction>,
) {
    list.extend(more);
    list.sort_unstable_by_key(|it| it.marker);
    list.dedup_by_key(|it| it.marker);
}

impl FetchResult {
    pub(crate) fn stable_offset(&self) -> Option<Offset> {
        self.stability.stable.or(self.fetched.high_watermark)
    }

    /// The end of what its reader may see.
    pub(crate) fn visible_end(&self) -> Option<Offset> {
        if self.stability.is_committed {
            self.stable_offset()
        } else {
            self.fetched.high_watermark
        }
    }
}

/// The result of one produced batch.
#[derive(Debug)]
pub(crate) struct ProduceResult {
    pub(crate) partition: PartitionId,
    pub(crate) error: Option<WireError>,
    pub(crate) base_offset: Option<Offset>,
    /// -1 if the producer's timestamps were kept.
    pub(crate) log_append_time: i64,
    pub(crate) log_start: Option<Offset>,
    /// Only an error has any.
    pub(crate) details: Option<Box<ErrorDetails>>,
    /// Why its transaction was not admitted. Kafka's clients get this instead of `error`.
    pub(crate) not_admitted: Option<i16>,
    /// The batch may be stored in spite of `error`.
    pub(crate) in_doubt: Option<InDoubt>,
}

#[derive(Debug, Default)]
pub(crate) struct ErrorDetails {
    /// May be empty.
    pub(crate) message: String,
    /// The records that caused the error, if only some did.
    pub(crate) invalid_records: Vec<InvalidRecord>,
}

impl ErrorDetails {
    pub(crate) fn of(message: String) -> Option<Box<ErrorDetails>> {
        let invalid_records = Vec::new();
        (!message.is_empty()).then(|| {
            Box::new(ErrorDetails {
                message,
                invalid_records,
            })
        })
    }
}

impl ProduceResult {
    /// For a batch that is certainly not stored.
    pub(crate) fn failed(partition: PartitionId, error: WireError) -> ProduceResult {
        ProduceResult {
            partition,
            error: Some(error),
            base_offset: None,
            log_append_time: -1,
            log_start: None,
            details: None,
            not_admitted: None,
            in_doubt: None,
        }
    }

    pub(crate) fn in_doubt(partition: PartitionId, cause: InDoubt) -> ProduceResult {
        ProduceResult {
            details: ErrorDetails::of(cause.message().to_owned()),
            in_doubt: Some(cause),
            ..ProduceResult::failed(partition, cause.native())
        }
    }

    #[inline]
    pub(crate) fn timed_out(partition: PartitionId) -> ProduceResult {
        let mut result = ProduceResult::failed(partition, InDoubt::TimedOut.native());
        result.in_doubt = Some(InDoubt::TimedOut);
        result
    }

    /// Whether it says that the batch is not stored.
    pub(crate) fn is_refusal(&self) -> bool {
        self.error.is_some() && self.in_doubt.is_none()
    }

    /// The native protocol has no errors for single records.
    pub(crate) fn into_native(self) -> ProducedPartition {
        ProducedPartition {
            partition: self.partition,
            error: self.error,
            base_offset: self.base_offset,
            log_append_time: self.log_append_time,
            log_start: self.log_start,
            message: self.details.map(|it| it.message).unwrap_or_default(),
        }
    }
}
