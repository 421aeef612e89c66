//! Produce, and what Fetch shares with it.

use std::collections::BTreeSet;
use std::sync::Arc;

use ringfence_engine::batch::{self, BatchError, BatchHeader};
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::PartitionId;
use ringfence_engine::validation::{InvalidRecord, Violation};

use super::handler::{
    Handler, PartitionOutcome, ResolvedTopic, at_least_0, code, offset_or_minus_1, or_minus_1, single_result,
};
use super::plan::{Plan, finish};
use super::transactions::{authorize_transaction, older_error};
use crate::core::frontend::operation::{Operation, OperationResult, Produce};
use crate::core::transaction::TransactionRef;
use crate::core::work::{ProduceResult, Writer};
use crate::protocol::acl::AclOperation;
use crate::protocol::error::WireError;
use crate::protocol::group_error::GroupError;
use crate::protocol::kafka::records::{
    CurrentLeader, Endpoint, PartitionAppended, PartitionProduced, ProduceRequest, ProduceResponse,
    RecordError, TopicAppended,
};
use crate::protocol::native::{Acks, ProduceBatch};
use crate::settings::Durability;

/// The first version whose records are batches of magic 2.
const FIRST_WITH_BATCHES: i16 = 3;

/// The first version whose clients know zstd, and the number of that codec.
const FIRST_WITH_ZSTD: i16 = 7;
const ZSTD: u16 = 4;

/// From this version on, clients know KAFKA_STORAGE_ERROR. Older ones get
/// NOT_LEADER_OR_FOLLOWER, on which they also refresh their metadata and retry.
const PRODUCE_KNOWS_STORAGE_ERROR: i16 = 4;

/// From these versions of Produce on, clients know TRANSACTION_ABORTABLE, and do not add their partitions themselves.
const PRODUCE_KNOWS_ABORTABLE: i16 = 11;
const FIRST_THAT_ADDS_PARTITIONS: i16 = 12;

/// The error for a batch whose transaction was not admitted, and that was therefore not appended.
fn admission_error(version: i16, code: i16) -> i16 {
    match (GroupError { code, message: "" }) {
        // Producers retry after this one, and do not look for another leader.
        error if error.is_transient() => WireError::NotEnoughReplicas.code(),
        error => older_error(error, false, version >= PRODUCE_KNOWS_ABORTABLE),
    }
}

fn refuse_all(request: ProduceRequest, error: GroupError) -> ProduceResponse {
    let part = |part: PartitionProduced| PartitionAppended {
        index: part.index,
        error: error.code,
        ..PartitionAppended::default()
    };
    let topics = request.topics.into_iter().map(|topic| TopicAppended {
        name: topic.name,
        id: topic.id,
        partitions: topic.partitions.into_iter().map(part).collect(),
    });
    ProduceResponse {
        topics: topics.collect(),
        ..ProduceResponse::default()
    }
}

pub(super) fn downgrade_error(knows_storage_error: bool, error: Option<WireError>) -> Option<WireError> {
    error.map(|error| match error.in_kafka() {
        WireError::StorageError if !knows_storage_error => WireError::NotLeaderOrFollower,
        error => error,
    })
}

/// Refuses the batches for which Kafka has a different error than the native protocol. The partition's owner checks the
/// rest.
fn check_framing(records: &[u8], knows_zstd: bool) -> Result<(), WireError> {
    match BatchHeader::parse(records) {
        Err(BatchError::TooShort { .. }) => Err(WireError::InvalidRecord),
        Err(BatchError::Length(_) | BatchError::Magic(3..)) => Err(WireError::CorruptMessage),
        Ok(header) if header.codec() == ZSTD && !knows_zstd => Err(WireError::UnsupportedCompressionType),
        Ok(header) if BatchHeader::parse(&records[header.size..]).is_ok() => Err(WireError::InvalidRecord),
        _ => Ok(()),
    }
}

/// The new leaders that a response names, which saves clients a Metadata request (KIP-951).
#[derive(Default)]
pub(super) struct Leaders(BTreeSet<i32>);

impl Leaders {
    /// Returns the current leader if `error` means that the client's view of it is stale.
    pub(super) fn note(
        &mut self,
        handler: &Handler<'_>,
        at: Option<PartitionId>,
        error: Option<WireError>,
    ) -> Option<CurrentLeader> {
        let at = at?;
        let may_be_own = match error {
            Some(WireError::FencedLeaderEpoch) => true,
            // A leader that may have been deposed is still the leader in its own metadata.
            Some(WireError::NotLeaderOrFollower) => false,
            _ => return None,
        };
        let record = handler.metadata.partition(at)?;
        let node = match record.leader {
            None => -1,
            Some(leader) if leader == handler.metadata.node().node.0 && !may_be_own => return None,
            leader => handler.view().leader(leader, at)?,
        };
        self.0.insert(node);
        Some(CurrentLeader {
            node,
            epoch: or_minus_1(Some(record.leader_epoch)),
        })
    }

    pub(super) fn endpoints(&self, handler: &Handler<'_>) -> Option<Vec<Endpoint>> {
        if self.0.is_empty() {
            return None;
        }
        let brokers = handler.view().brokers().into_iter();
        let named = brokers.filter(|broker| self.0.contains(&broker.node));
        let endpoints: Vec<Endpoint> = named
            .map(|broker| Endpoint {
                node: broker.node,
                host: broker.host,
                port: broker.port,
                rack: broker.rack,
            })
            .collect();
        (!endpoints.is_empty()).then_some(endpoints)
    }
}

impl Handler<'_> {
    pub(super) fn produce(&self, right: AclOperation, mut request: ProduceRequest) -> Plan {
        let writer = match self.writer(right, &mut request) {
            Ok(writer) => writer,
            Err(_) if request.acks == 0 => return Plan::Close,
            Err(error) => return Plan::respond(refuse_all(request, error)),
        };
        let is_transactional = matches!(writer, Writer::Transaction(_));
        let acks = match request.acks {
            -1 => Some(Acks::All),
            0 => Some(Acks::None),
            1 => Some(Acks::Leader),
            _ => None,
        };
        let refused = match acks {
            _ if self.version < FIRST_WITH_BATCHES => Some(WireError::UnsupportedForMessageFormat),
            None => Some(WireError::InvalidRequiredAcks),
            // A transaction could commit without a batch that a failover has lost.
            Some(Acks::Leader | Acks::None) if is_transactional => Some(WireError::InvalidRequiredAcks),
            Some(_) => None,
        };
        let knows_zstd = self.version >= FIRST_WITH_ZSTD;
        let topics = request.topics.into_iter();
        let (resolved, batches) = self.resolve_partitions(
            right,
            refused,
            topics.map(|topic| (topic.name, topic.id, topic.partitions)),
            |part| part.index,
            |partition, part| {
                let records = part.records.0.into_iter().next();
                let records = records.unwrap_or_else(|| BufSlice::copy_of(&[]));
                check_framing(&records, knows_zstd)?;
                if is_transactional && !self.is_synced(partition) {
                    return Err(WireError::InvalidRequiredAcks);
                }
                Ok(ProduceBatch {
                    partition,
                    epoch: None,
                    records,
                })
            },
        );
        let errors = resolved.iter().flat_map(|topic| &topic.partitions);
        let refused = errors.filter_map(|(_, at)| at.err()).next();
        // As in Kafka, the timeout bounds the wait for other replicas, not the local write.
        let is_timed =
            acks == Some(Acks::All) && batches.iter().any(|batch| self.has_followers(batch.partition));
        let produce = Produce {
            writer,
            acks: acks.unwrap_or(Acks::All),
            timeout_ms: if is_timed {
                at_least_0(request.timeout_ms)
            } else {
                u32::MAX
            },
            batches,
        };
        let knows = self.version >= PRODUCE_KNOWS_STORAGE_ERROR;
        let respond = finish(move |handler: &Handler<'_>, results| {
            let results = single_result(results, |result| match result {
                OperationResult::Produce(parts) => Some(parts),
                _ => None,
            });
            Box::new(produced(handler, resolved, results, knows)) as _
        });
        match acks {
            Some(Acks::None) => Plan::Unacknowledged(Operation::Produce(produce), refused),
            _ => Plan::submit(Operation::Produce(produce), respond),
        }
    }

    /// Authorizes the transaction of a request that has transactional batches.
    fn writer(&self, right: AclOperation, request: &mut ProduceRequest) -> Result<Writer, GroupError> {
        let parts = request.topics.iter().flat_map(|topic| &topic.partitions);
        if !parts
            .filter_map(|part| batch::peek(part.records.0.first()?))
            .any(|it| it.is_transactional())
        {
            return Ok(Writer::Client);
        }
        let id = request
            .transactional_id
            .take()
            .ok_or(GroupError::TRANSACTIONAL_ID_DENIED)?;
        authorize_transaction(&self.access, right, &id)?;
        let adds = self.version >= FIRST_THAT_ADDS_PARTITIONS;
        Ok(Writer::Transaction(Arc::new(TransactionRef { id, adds })))
    }

    fn is_synced(&self, at: PartitionId) -> bool {
        let topic = self.metadata.topic(at.topic);
        topic.is_some_and(|topic| topic.settings.durability == Durability::Sync)
    }

    fn has_followers(&self, at: PartitionId) -> bool {
        let record = self.metadata.partition(at);
        record.is_some_and(|record| record.isr.len() > 1)
    }
}

/// The partition's message has the details, so that a response stays small.
fn record_error(record: InvalidRecord) -> RecordError {
    let message = match record.violation {
        Violation::Timestamp => "the timestamp is out of range",
        _ => "the record has no key",
    };
    RecordError {
        index: record.index.cast_signed(),
        message: Some(message.to_owned()),
    }
}

fn produced(
    handler: &Handler<'_>,
    resolved: Vec<ResolvedTopic>,
    results: Result<Vec<ProduceResult>, WireError>,
    knows_storage_error: bool,
) -> ProduceResponse {
    let mut leaders = Leaders::default();
    let part = |found: PartitionOutcome<ProduceResult>| {
        let leader = leaders.note(handler, found.at, found.error);
        let error = code(downgrade_error(knows_storage_error, found.error));
        let Some(result) = found.result else {
            return PartitionAppended {
                index: found.index,
                error,
                message: found.error.map(|error| error.message().to_owned()),
                ..PartitionAppended::default()
            };
        };
        let details = result.details.map(|it| *it).unwrap_or_default();
        PartitionAppended {
            index: found.index,
            error: match (result.in_doubt, result.not_admitted) {
                (Some(cause), _) => cause.in_kafka().code(),
                (None, Some(code)) => admission_error(handler.version, code),
                (None, None) => error,
            },
            base_offset: offset_or_minus_1(result.base_offset),
            log_append_time: result.log_append_time,
            log_start: offset_or_minus_1(result.log_start),
            record_errors: details.invalid_records.into_iter().map(record_error).collect(),
            message: result.error.map(|error| match details.message.is_empty() {
                true => error.message().to_owned(),
                false => details.message,
            }),
            leader,
        }
    };
    let topic = |name, id, partitions| TopicAppended { name, id, partitions };
    ProduceResponse {
        topics: handler.fill(resolved, results, |result| result.error, part, topic),
        throttle_ms: 0,
        endpoints: leaders.endpoints(handler),
    }
}
