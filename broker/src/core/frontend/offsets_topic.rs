//! `__consumer_offsets` at the frontend: the coordinator reads and writes it, clients only read it.

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::TopicId;

use super::operation::{Fetch, Operation, OperationResult, Produce, ReplyTo};
use crate::core::group::topic::NAME;
use crate::core::group::{LogOperation, LogResult, Term};
use crate::core::metadata_cache::MetadataCache;
use crate::core::work::WorkResult;
use crate::protocol::error::WireError;
use crate::protocol::native::{Acks, FetchPartition, ProduceBatch, Refusal, Request};

/// The size of each read while the coordinator loads a partition.
const READ_BYTES: u32 = 256 << 10;

/// The settings that an operator may change.
const ADJUSTABLE: [&str; 4] = [
    "max.message.bytes",
    "min.insync.replicas",
    "leader.replication.throttled.replicas",
    "follower.replication.throttled.replicas",
];

/// The topic that an operation of this kind and origin may not touch.
pub(super) fn protected_from(
    metadata: &MetadataCache,
    origin: ReplyTo,
    kind: &WorkResult,
) -> Option<TopicId> {
    match (origin, kind) {
        (ReplyTo::Coordinator(_), _) => None,
        (_, WorkResult::Produce(_) | WorkResult::DeleteRecords(_)) => {
            metadata.named(NAME).map(|topic| topic.id)
        }
        _ => None,
    }
}

pub(super) fn admit(request: &Request<BufSlice>) -> Result<(), Refusal> {
    let name = match request {
        Request::CreateTopic(topic) => &topic.name,
        Request::DeleteTopic(topic) => &topic.name,
        Request::AddPartitions(topic) => &topic.name,
        Request::AlterTopic(change) => {
            let mut keys = change.set.iter().map(|setting| &setting.key).chain(&change.unset);
            if keys.all(|key| ADJUSTABLE.contains(&&**key)) {
                return Ok(());
            }
            &change.name
        }
        _ => return Ok(()),
    };
    if name != NAME {
        return Ok(());
    }
    let message = format!(
        "the brokers manage {NAME}; only its replicas and these settings can be changed: {}",
        ADJUSTABLE.join(", ")
    );
    Err(Refusal::because(WireError::InvalidTopic, message))
}

pub(super) fn operation(term: Term, operation: LogOperation) -> Operation {
    let (partition, epoch) = (term.partition, Some(term.epoch));
    match operation {
        LogOperation::Read { from, wait_ms } => Operation::Fetch(Fetch {
            max_wait_ms: wait_ms,
            min_bytes: 1,
            max_bytes: READ_BYTES,
            reads_sparse_batches: true,
            partitions: vec![FetchPartition {
                partition,
                epoch,
                offset: from,
                max_bytes: READ_BYTES,
                last_fetched_epoch: None,
                durable_end: None,
            }],
        }),
        LogOperation::Append(records) => Operation::Produce(Produce {
            acks: Acks::All,
            timeout_ms: APPEND_TIMEOUT_MS,
            batches: vec![ProduceBatch {
                partition,
                epoch,
                records,
            }],
        }),
    }
}

/// Bounds how long an append can hold up a shutdown.
const APPEND_TIMEOUT_MS: u32 = 5_000;

pub(super) fn result(result: OperationResult) -> Option<LogResult> {
    let failed = |error: Option<WireError>| LogResult::Failed(error.unwrap_or(WireError::UnknownServerError));
    match result {
        OperationResult::Fetch(mut parts) => {
            parts
                .pop()
                .map(|part| match (part.error, part.log_start, part.log_end) {
                    (None | Some(WireError::OffsetOutOfRange), Some(start), Some(end)) => LogResult::Read {
                        records: part.records,
                        start,
                        end,
                    },
                    (error, ..) => failed(error),
                })
        }
        OperationResult::Produce(mut parts) => parts.pop().map(|part| match (part.error, part.base_offset) {
            (None, Some(_)) => LogResult::Appended,
            (error, _) => failed(error),
        }),
        _ => None,
    }
}
