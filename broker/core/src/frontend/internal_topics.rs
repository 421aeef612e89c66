//! The internal topics at the frontend: coordinators read and write them, clients only read them.

use ringfence_protocol::native::{Acks, FetchPartition, Isolation, ProduceBatch, Refusal};
use ringfence_protocol::topic_name::{KRAFT_TOPIC, is_internal_topic};

use super::operation::{Fetch, Operation, OperationResult, Produce, ReplyTo};
use crate::coordinator::{LogOperation, LogResult, READ_BYTES, Term};
use crate::metadata::topic::command::{AdminCommand, Alteration, TopicCommand};
use crate::metadata_cache::MetadataCache;
use crate::work::{WorkResult, Writer};
use crate::{TopicId, WireError};

/// The settings that an operator may change.
const ADJUSTABLE: [&str; 4] = [
    "max.message.bytes",
    "min.insync.replicas",
    "leader.replication.throttled.replicas",
    "follower.replication.throttled.replicas",
];

pub(super) fn is_adjustable(key: &str) -> bool {
    ADJUSTABLE.contains(&key)
}

/// Whether an operation of this kind and origin may not touch a topic.
pub(super) fn is_protected(
    metadata: &MetadataCache,
    topic: TopicId,
    origin: ReplyTo,
    kind: &WorkResult,
) -> bool {
    !matches!(origin, ReplyTo::Coordinator(_))
        && matches!(kind, WorkResult::Produce(_) | WorkResult::DeleteRecords(_))
        && metadata
            .topic(topic)
            .is_some_and(|topic| is_internal_topic(&topic.name))
}

pub(super) fn admit(command: &AdminCommand) -> Result<(), Refusal> {
    let AdminCommand::Topic(command) = command else {
        return Ok(());
    };
    let name = command.name();
    match command {
        TopicCommand::Create(_) if name == KRAFT_TOPIC => {
            let message = format!("Kafka reserves the name {KRAFT_TOPIC}; choose another");
            return Err(Refusal::because(WireError::InvalidRequest, message));
        }
        TopicCommand::Alter(_, Alteration::EnableShareGroups) => {
            let message = "share groups need no topic setting; leave it out";
            return Err(Refusal::because(WireError::InvalidConfig, message));
        }
        TopicCommand::Alter(_, Alteration::Held(..)) => return Ok(()),
        TopicCommand::Alter(_, Alteration::Settings(edit)) => {
            let mut keys = edit.set.iter().map(|setting| &setting.key).chain(&edit.unset);
            if edit.mark.is_none() && keys.all(|key| is_adjustable(key)) {
                return Ok(());
            }
        }
        _ => {}
    }
    if !is_internal_topic(name) {
        return Ok(());
    }
    let message = format!(
        "the brokers manage {name}; only its replicas and these settings can be changed: {}",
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
            nearby: None,
            reads_sparse_batches: true,
            isolation: Isolation::Uncommitted,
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
            writer: Writer::Coordinator,
            acks: Acks::All,
            timeout_ms: APPEND_TIMEOUT_MS,
            batches: vec![(
                0,
                ProduceBatch {
                    partition,
                    epoch,
                    records,
                },
            )],
        }),
    }
}

/// Bounds how long an append can hold up a shutdown.
const APPEND_TIMEOUT_MS: u32 = 5_000;

pub(super) fn result(result: OperationResult) -> Option<LogResult> {
    let failed = |error: Option<WireError>| LogResult::Failed(error.unwrap_or(WireError::UnknownServerError));
    match result {
        OperationResult::Fetch(parts) => parts.into_items().next().map(|part| {
            match (part.fetched.error, part.fetched.log_start, part.fetched.log_end) {
                (None | Some(WireError::OffsetOutOfRange), Some(start), Some(end)) => LogResult::Read {
                    records: part.fetched.records,
                    start,
                    end,
                },
                (error, ..) => failed(error),
            }
        }),
        OperationResult::Produce(parts) => {
            parts
                .into_items()
                .next()
                .map(|part| match (part.error, part.base_offset) {
                    (None, Some(_)) => LogResult::Appended,
                    (error, _) => failed(error),
                })
        }
        _ => None,
    }
}
