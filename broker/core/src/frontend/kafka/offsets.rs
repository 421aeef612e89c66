//! ListOffsets, OffsetForLeaderEpoch, DeleteRecords, DescribeProducers, InitProducerId.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_protocol::acl::{AclOperation, CLUSTER_AUTHORIZATION_FAILED};
use ringfence_protocol::kafka::offsets::{
    ActiveProducer, DeleteRecordsRequest, DeleteRecordsResponse, DescribeProducersRequest,
    DescribeProducersResponse, EpochEndsRequest, EpochEndsResponse, InitProducerIdRequest,
    InitProducerIdResponse, ListOffsetsRequest, ListOffsetsResponse, PartitionEpochEnd, PartitionOffset,
    PartitionProducers, PartitionStart, TopicEpochEnds, TopicOffsets, TopicProducers, TopicStarts,
};
use ringfence_protocol::native::{
    EpochEnd, EpochLookup, OffsetFound, OffsetLookup, RecordDeletion, RecordsDeleted, TIMESTAMP_EARLIEST,
    TIMESTAMP_LATEST, TIMESTAMP_NEWEST,
};
use ringfence_protocol::topic_name::is_internal_topic;

use super::handler::{
    Handler, PartitionOutcome, at_least_0, code, epoch_or_minus_1, isolation, known, offset_or_minus_1,
    single_result,
};
use super::plan::{Plan, finish};
use super::topics::check_name;
use crate::frontend::native_access::DENIED;
use crate::frontend::operation::{Operation, OperationResult};
use crate::security::Access;
use crate::tier::{EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, LATEST_TIERED};
use crate::work::ProducersResult;
use crate::{LeaderEpoch, Offset, TopicId, WireError};

/// Kafka's code for DeleteRecords on a compact-only topic, and the internal error that stands in for it.
const POLICY_VIOLATION: i16 = 44;
const ONLY_COMPACTED: WireError = WireError::InvalidConfig;

/// The only error after which every producer retries InitProducerId.
const COORDINATOR_LOAD_IN_PROGRESS: i16 = 14;
/// From this version on clients know OFFSET_NOT_AVAILABLE.
const KNOWS_NOT_AVAILABLE: i16 = 5;

/// Removes repeated partitions, so that a small request cannot cause a huge response or much work. Topics are keyed by
/// name and id.
pub(super) fn dedup_partitions<'a, P: 'a>(
    topics: impl Iterator<Item = ((&'a str, TopicId), &'a mut Vec<P>)>,
    index: impl Fn(&P) -> i32,
) {
    let mut seen: BTreeMap<(&str, TopicId), BTreeSet<i32>> = BTreeMap::new();
    let mut topics = topics.peekable();
    while let Some((topic, partitions)) = topics.next() {
        // The usual request has one topic with ascending partitions.
        let is_only = seen.is_empty() && topics.peek().is_none();
        if is_only && partitions.is_sorted_by(|a, b| index(a) < index(b)) {
            return;
        }
        let seen = seen.entry(topic).or_default();
        partitions.retain(|part| seen.insert(index(part)));
    }
}

/// The internal timestamp for one in a ListOffsets request. Each special value came with a version.
fn lookup_timestamp(timestamp: i64, version: i16) -> Result<i64, WireError> {
    match (timestamp, version) {
        (TIMESTAMP_EARLIEST | TIMESTAMP_LATEST | 0.., _) | (TIMESTAMP_NEWEST, 7..) => Ok(timestamp),
        (EARLIEST_LOCAL, 8..) | (LATEST_TIERED, 9..) | (EARLIEST_PENDING_UPLOAD, 11..) => Ok(timestamp),
        _ => Err(WireError::UnsupportedVersion),
    }
}

/// Partitions of a ListOffsets request that are refused whether or not they exist, by topic.
fn refused_lookups(
    request: &ListOffsetsRequest,
    version: i16,
) -> BTreeMap<String, BTreeMap<i32, Option<WireError>>> {
    let mut topics: BTreeMap<String, BTreeMap<_, _>> = BTreeMap::new();
    for topic in &request.topics {
        let errors = topics.entry(topic.name.clone()).or_default();
        for part in &topic.partitions {
            errors
                .entry(part.index)
                .and_modify(|repeated| *repeated = Some(WireError::InvalidRequest))
                .or_insert(lookup_timestamp(part.timestamp, version).err());
        }
    }
    topics
}

fn active_producers(result: ProducersResult) -> Vec<ActiveProducer> {
    let mut producers: BTreeMap<i64, ActiveProducer> = BTreeMap::new();
    for known in result.producers.producers {
        let producer = ActiveProducer {
            id: known.producer_id,
            epoch: known.producer_epoch.into(),
            last_sequence: known.last_sequence,
            last_timestamp: known.last_ms,
            ..ActiveProducer::default()
        };
        producers.insert(producer.id, producer);
    }
    for (id, participant) in result.participants {
        let producer = producers.entry(id).or_default();
        if i32::from(participant.epoch) > producer.epoch {
            (producer.epoch, producer.last_sequence) = (participant.epoch.into(), -1);
        }
        producer.id = id;
        producer.last_timestamp = producer.last_timestamp.max(participant.last_ms);
        producer.coordinator_epoch = participant.coordinator_epoch;
        producer.transaction_start = offset_or_minus_1(participant.open_since);
    }
    producers.into_values().collect()
}

impl Handler<'_> {
    pub(super) fn list_offsets(&self, right: AclOperation, mut request: ListOffsetsRequest) -> Plan {
        let (version, isolation) = (self.version, isolation(request.isolation));
        let refused = refused_lookups(&request, version);
        let named = request.topics.iter_mut();
        let named = named.map(|topic| ((&*topic.name, TopicId::default()), &mut topic.partitions));
        dedup_partitions(named, |part| part.index);
        let topics = request.topics.into_iter();
        let topics = topics.map(|topic| (topic.name, TopicId::default(), topic.partitions));
        // Some clients leave the replica id at 0 or -2. All get a consumer's view.
        let (resolved, items) = self.resolve_partitions(
            right,
            None,
            topics,
            |part| part.index,
            |partition, part| {
                let timestamp = lookup_timestamp(part.timestamp, version)?;
                Ok(OffsetLookup {
                    partition,
                    current: known(part.current_epoch, LeaderEpoch),
                    timestamp,
                })
            },
        );
        let respond = finish(move |handler: &Handler<'_>, results| {
            let results = single_result(results, |result| match result {
                OperationResult::ListOffsets(found) => Some(found),
                _ => None,
            });
            let part = |found: PartitionOutcome<OffsetFound>| PartitionOffset {
                index: found.index,
                error: code(found.error.map(|error| match error {
                    WireError::OffsetNotAvailable if version < KNOWS_NOT_AVAILABLE => {
                        WireError::LeaderNotAvailable
                    }
                    error => error,
                })),
                timestamp: found.result.as_ref().map_or(-1, |result| result.timestamp),
                offset: offset_or_minus_1(found.result.as_ref().and_then(|result| result.offset)),
                leader_epoch: epoch_or_minus_1(
                    found.result.and_then(|result| result.offset.and(result.epoch)),
                ),
            };
            let topic = |name: String, _, mut partitions: Vec<PartitionOffset>| {
                let errors = refused.get(&name);
                for part in &mut partitions {
                    if let Some(error) = errors
                        .and_then(|errors| *errors.get(&part.index)?)
                        .filter(|_| part.error != DENIED.code())
                    {
                        *part = PartitionOffset {
                            index: part.index,
                            error: error.code(),
                            ..PartitionOffset::default()
                        };
                    }
                }
                TopicOffsets { name, partitions }
            };
            Box::new(ListOffsetsResponse {
                topics: handler.fill(resolved, results, |result| result.error, part, topic),
                throttle_ms: 0,
            }) as _
        });
        Plan::submit(Operation::ListOffsets(isolation, items), respond)
    }

    pub(super) fn epoch_ends(&self, right: AclOperation, mut request: EpochEndsRequest) -> Plan {
        let named = request.topics.iter_mut();
        let named = named.map(|topic| ((&*topic.name, TopicId::default()), &mut topic.partitions));
        dedup_partitions(named, |part| part.index);
        let topics = request.topics.into_iter();
        let topics = topics.map(|topic| (topic.name, TopicId::default(), topic.partitions));
        let mut unknown_epochs = BTreeSet::new();
        let access = self.access.unless_cluster_allows(AclOperation::ClusterAction);
        let (resolved, items) = Handler { access, ..*self }.resolve_partitions(
            right,
            None,
            topics,
            |part| part.index,
            |partition, part| {
                let current = known(part.current_epoch, LeaderEpoch);
                let epoch = known(part.epoch, LeaderEpoch);
                if epoch.is_none() || self.is_unknown_epoch(partition, current, epoch) {
                    unknown_epochs.insert(partition);
                }
                Ok(EpochLookup {
                    partition,
                    current,
                    epoch: epoch.unwrap_or(LeaderEpoch(0)),
                })
            },
        );
        let respond = finish(move |handler: &Handler<'_>, results| {
            let results = single_result(results, |result| match result {
                OperationResult::EpochEnd(found) => Some(found),
                _ => None,
            });
            let part = |found: PartitionOutcome<EpochEnd>| {
                let result = found
                    .result
                    .filter(|result| !unknown_epochs.contains(&result.partition));
                PartitionEpochEnd {
                    error: code(found.error),
                    index: found.index,
                    epoch: epoch_or_minus_1(result.as_ref().and_then(|result| result.epoch)),
                    end: offset_or_minus_1(result.and_then(|result| result.end)),
                }
            };
            let topic = |name, _, partitions| TopicEpochEnds { name, partitions };
            Box::new(EpochEndsResponse {
                topics: handler.fill(resolved, results, |result| result.error, part, topic),
                throttle_ms: 0,
            }) as _
        });
        Plan::submit(Operation::EpochEnd(items), respond)
    }

    pub(super) fn delete_records(&self, right: AclOperation, mut request: DeleteRecordsRequest) -> Plan {
        let named = request.topics.iter_mut();
        let named = named.map(|topic| ((&*topic.name, TopicId::default()), &mut topic.partitions));
        dedup_partitions(named, |part| part.index);
        let timeout_ms = request.timeout_ms;
        let topics = request.topics.into_iter();
        let topics = topics.map(|topic| (topic.name, TopicId::default(), topic.partitions));
        let (resolved, deletions) = self.resolve_partitions(
            right,
            None,
            topics,
            |part| part.index,
            |partition, part| {
                // The router refuses internal topics, with Kafka's code for them.
                let topic = self.metadata.topic(partition.topic);
                let topic = topic.filter(|topic| !is_internal_topic(&topic.name));
                let cleanup = topic.map(|topic| topic.settings.cleanup());
                if cleanup.is_some_and(|cleanup| cleanup.compacts && !cleanup.deletes) {
                    return Err(ONLY_COMPACTED);
                }
                let before = match part.offset {
                    -1 => None,
                    offset => Some(Offset(
                        u64::try_from(offset).map_err(|_| WireError::OffsetOutOfRange)?,
                    )),
                };
                Ok(RecordDeletion { partition, before })
            },
        );
        let respond = finish(move |handler: &Handler<'_>, results| {
            let results = single_result(results, |result| match result {
                OperationResult::DeleteRecords(done) => Some(done),
                _ => None,
            });
            let part = |found: PartitionOutcome<RecordsDeleted>| {
                let done = found.result.filter(|_| found.error.is_none());
                PartitionStart {
                    index: found.index,
                    log_start: offset_or_minus_1(done.and_then(|done| done.log_start)),
                    error: match found.error {
                        Some(ONLY_COMPACTED) => POLICY_VIOLATION,
                        error => code(error),
                    },
                }
            };
            let topic = |name, _, partitions| TopicStarts { name, partitions };
            Box::new(DeleteRecordsResponse {
                topics: handler.fill(resolved, results, |result| result.error, part, topic),
                throttle_ms: 0,
            }) as _
        });
        Plan::submit(
            Operation::DeleteRecords(deletions, at_least_0(timeout_ms)),
            respond,
        )
    }

    pub(super) fn producers(&self, right: AclOperation, mut request: DescribeProducersRequest) -> Plan {
        let named = request.topics.iter_mut();
        let named = named.map(|topic| ((&*topic.name, TopicId::default()), &mut topic.partitions));
        dedup_partitions(named, |index| *index);
        let topics = request.topics.into_iter();
        let topics = topics.map(|topic| (topic.name, TopicId::default(), topic.partitions));
        let (mut resolved, partitions) =
            self.resolve_partitions(right, None, topics, |index| *index, |partition, _| Ok(partition));
        for topic in resolved
            .iter_mut()
            .filter(|topic| check_name(&topic.name).is_err())
        {
            topic
                .partitions
                .iter_mut()
                .for_each(|(_, at)| *at = Err(WireError::InvalidTopic));
        }
        let respond = finish(move |handler: &Handler<'_>, results| {
            let results = single_result(results, |result| match result {
                OperationResult::Producers(known) => Some(known),
                _ => None,
            });
            let part = |found: PartitionOutcome<ProducersResult>| PartitionProducers {
                index: found.index,
                error: code(found.error),
                message: found.error.map(|error| error.message().to_owned()),
                producers: found.result.map(active_producers).unwrap_or_default(),
            };
            let topic = |name, _, partitions| TopicProducers { name, partitions };
            Box::new(DescribeProducersResponse {
                topics: handler.fill(resolved, results, |result| result.producers.error, part, topic),
                throttle_ms: 0,
            }) as _
        });
        Plan::submit(Operation::DescribeProducers(partitions), respond)
    }

    pub(super) fn init_producer(&self, right: fn(&Access) -> bool, request: &InitProducerIdRequest) -> Plan {
        if !right(&self.access) {
            return Plan::respond(InitProducerIdResponse {
                error: CLUSTER_AUTHORIZATION_FAILED,
                ..InitProducerIdResponse::default()
            });
        }
        if (request.producer_id == -1) != (request.producer_epoch == -1) {
            let response = InitProducerIdResponse {
                error: WireError::InvalidRequest.code(),
                ..InitProducerIdResponse::default()
            };
            return Plan::respond(response);
        }
        let respond = finish(|_: &Handler<'_>, results| {
            let assigned = single_result(results, |result| match result {
                OperationResult::InitProducer(assigned) => Some(assigned),
                _ => None,
            });
            Box::new(match assigned {
                Ok(assigned) => InitProducerIdResponse {
                    producer_id: assigned.producer_id,
                    producer_epoch: assigned.producer_epoch,
                    ..InitProducerIdResponse::default()
                },
                Err(error) => InitProducerIdResponse {
                    error: if error.retriable() { COORDINATOR_LOAD_IN_PROGRESS } else { code(Some(error)) },
                    ..InitProducerIdResponse::default()
                },
            }) as _
        });
        Plan::submit(Operation::InitProducer, respond)
    }
}
