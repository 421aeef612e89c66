//! The requests to the transaction coordinator, and WriteTxnMarkers.

use std::collections::BTreeSet;

use ringfence_protocol::acl::{AclOperation, CLUSTER_AUTHORIZATION_FAILED, ResourceType};
use ringfence_protocol::kafka::groups::PartitionError;
use ringfence_protocol::kafka::offsets::{InitProducerIdRequest, InitProducerIdResponse};
use ringfence_protocol::kafka::transactions::{
    AddOffsetsRequest, AddOffsetsResponse, AddPartitionsRequest, AddPartitionsResponse,
    DescribeTransactionsRequest, DescribeTransactionsResponse, DescribedTransaction, EndTxnRequest,
    EndTxnResponse, ListTransactionsRequest, ListTransactionsResponse, TxnTopic, TxnTopicErrors,
    WritableMarker, WriteMarkersRequest, WriteMarkersResponse, WrittenMarker,
};
use ringfence_protocol::kafka::wire::Field;
use ringfence_protocol::native::transaction::MarkerRequest;
use ringfence_protocol::topic_name::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC, is_internal_topic};

use super::handler::{Handler, partition};
use super::plan::{self, Plan, Results};
use super::topics::dedup_by_name;
use crate::coordinator::{Producer, topic};
use crate::frontend::operation::{Operation, OperationResult};
use crate::group::compile_pattern;
use crate::security::Access;
use crate::transaction::{
    self, Stamp, TransactionCall, TransactionRequest, TransactionResponse, TransactionResult,
};
use crate::{GroupError, PartitionId, TopicId, WireError};

/// From these versions on, InitProducerId and the other requests know PRODUCER_FENCED.
const INIT_KNOWS_FENCED: i16 = 4;
const KNOWS_FENCED: i16 = 2;
/// From this version on, EndTxn starts a new epoch.
const BUMPS_EPOCH: i16 = 5;
/// What the key of a record can hold.
const MAX_ID_BYTES: usize = i16::MAX as usize;
/// Transactional ids or markers in one request.
const MAX_CALLS: usize = 20_000;

const BAD_ID: GroupError = GroupError::INVALID_REQUEST.because("a transactional id has 1 to 32767 bytes");

type Call = Result<Operation, GroupError>;

pub(super) fn authorize_transaction(
    access: &Access,
    right: AclOperation,
    id: &str,
) -> Result<(), GroupError> {
    GroupError::TRANSACTIONAL_ID_DENIED.unless(access.check(right, ResourceType::TransactionalId, id))?;
    BAD_ID.unless((1..=MAX_ID_BYTES).contains(&id.len()))
}

/// The code of an error for a client that may not know the two newer ones.
pub(super) fn older_error(error: GroupError, knows_fenced: bool, knows_abortable: bool) -> i16 {
    match error.code {
        code if code == GroupError::PRODUCER_FENCED.code && !knows_fenced => {
            GroupError::INVALID_PRODUCER_EPOCH.code
        }
        code if code == GroupError::TRANSACTION_ABORTABLE.code && !knows_abortable => {
            GroupError::INVALID_TXN_STATE.code
        }
        code => code,
    }
}

fn code(result: &TransactionResult, knows_fenced: bool) -> i16 {
    (result.as_ref().err()).map_or(0, |error| older_error(*error, knows_fenced, true))
}

fn operation(partition: PartitionId, request: TransactionRequest) -> Operation {
    Operation::Transaction(Box::new(TransactionCall { partition, request }))
}

/// `build` gets the result of every call, in order.
fn call_all<T: Field + 'static>(
    calls: impl IntoIterator<Item = Call>,
    build: impl FnOnce(&mut dyn Iterator<Item = TransactionResult>) -> T + 'static,
) -> Plan {
    let mut operations = Vec::new();
    let refusals = calls.into_iter().map(|call| {
        GroupError::INVALID_REQUEST.unless(operations.len() < MAX_CALLS)?;
        call.map(|operation| operations.push(operation))
    });
    let refusals: Vec<Result<(), GroupError>> = refusals.collect();
    let finish = move |_: &Handler<'_>, results: Results| {
        let mut results = results.into_iter().map(OperationResult::into_transaction);
        let mut all =
            (refusals.into_iter()).filter_map(|refusal| refusal.err().map(Err).or_else(|| results.next()));
        Box::new(build(&mut all)) as _
    };
    Plan::Submit(operations.into(), plan::finish(finish))
}

fn call_one<T: Field + 'static>(call: Call, build: impl FnOnce(TransactionResult) -> T + 'static) -> Plan {
    call_all([call], |results| {
        build(results.next().unwrap_or(Err(transaction::UNAVAILABLE)))
    })
}

/// The next producer that a result names, or -1 for both.
fn producer_of(result: &TransactionResult) -> Producer {
    match result {
        Ok(TransactionResponse::Producer(producer)) => *producer,
        _ => Producer { id: -1, epoch: -1 },
    }
}

/// `error` gives the code of each partition, in order.
fn topic_errors(topics: Vec<TxnTopic>, mut error: impl FnMut() -> i16) -> Vec<TxnTopicErrors> {
    let topics = topics.into_iter().map(|topic| TxnTopicErrors {
        name: topic.name,
        id: TopicId::default(),
        partitions: (topic.partitions.into_iter())
            .map(|index| PartitionError {
                index,
                error: error(),
            })
            .collect(),
    });
    topics.collect()
}

impl Handler<'_> {
    /// The partition that coordinates an id on which the caller has this right.
    fn coordinator_of(&self, right: AclOperation, id: &str) -> Result<PartitionId, GroupError> {
        authorize_transaction(&self.access, right, id)?;
        let transactions = self.metadata.named(TRANSACTIONS_TOPIC);
        Ok(topic::partition_of(
            transactions.ok_or(GroupError::NOT_COORDINATOR)?,
            id,
        ))
    }

    pub(super) fn init_transactional(&self, right: AclOperation, request: InitProducerIdRequest) -> Plan {
        let (id, timeout_ms) = (
            request.transactional_id.unwrap_or_default(),
            request.transaction_timeout_ms,
        );
        let current = (request.producer_id != -1).then_some(Producer {
            id: request.producer_id,
            epoch: request.producer_epoch,
        });
        let max_timeout_ms = self.metadata.settings().transactions.max_timeout_ms;
        let call = authorize_transaction(&self.access, right, &id).and_then(|()| {
            GroupError::INVALID_REQUEST.unless(current.is_some() == (request.producer_epoch != -1))?;
            GroupError::INVALID_TRANSACTION_TIMEOUT.unless((1..=max_timeout_ms).contains(&timeout_ms))?;
            Ok(operation(
                self.coordinator_of(right, &id)?,
                TransactionRequest::Init {
                    id,
                    timeout_ms,
                    current,
                },
            ))
        });
        let knows_fenced = self.version >= INIT_KNOWS_FENCED;
        call_one(call, move |result| InitProducerIdResponse {
            error: code(&result, knows_fenced),
            producer_id: producer_of(&result).id,
            producer_epoch: producer_of(&result).epoch,
            ..InitProducerIdResponse::default()
        })
    }

    /// Adds all partitions or none.
    pub(super) fn add_partitions_to_transaction(
        &self,
        right: AclOperation,
        request: AddPartitionsRequest,
    ) -> Plan {
        let AddPartitionsRequest {
            transactional_id: id,
            producer_id,
            producer_epoch,
            topics,
        } = request;
        let coordinator = self.coordinator_of(right, &id);
        let is_denied = coordinator == Err(GroupError::TRANSACTIONAL_ID_DENIED);
        let (mut errors, mut partitions) = (Vec::new(), BTreeSet::new());
        for topic in &topics {
            let known = if is_internal_topic(&topic.name) {
                Err(WireError::TopicAuthorizationFailed)
            } else {
                self.authorized_topic(right, &topic.name, TopicId::default())
            };
            // A marker would take an offset of the source.
            let known = known.and_then(|it| {
                (!it.settings.is_read_only)
                    .then_some(it)
                    .ok_or(WireError::InvalidTopic)
            });
            for index in &topic.partitions {
                let found = known.and_then(|known| partition(known, *index));
                errors.push(found.map(|at| partitions.insert(at)).err().filter(|_| !is_denied));
            }
        }
        let name = |at: PartitionId| {
            Some((
                self.metadata.topic(at.topic)?.name.clone(),
                at.index.cast_signed(),
            ))
        };
        let request = TransactionRequest::Add {
            id,
            producer: Producer {
                id: producer_id,
                epoch: producer_epoch,
            },
            partitions: partitions.into_iter().filter_map(name).collect(),
        };
        let call = GroupError::NOT_ATTEMPTED
            .unless(errors.iter().all(Option::is_none))
            .and(coordinator);
        let knows_fenced = self.version >= KNOWS_FENCED;
        call_one(call.map(|at| operation(at, request)), move |result| {
            let mut errors = errors.into_iter();
            let error = || {
                errors
                    .next()
                    .flatten()
                    .map_or(code(&result, knows_fenced), WireError::code)
            };
            AddPartitionsResponse {
                throttle_ms: 0,
                topics: topic_errors(topics, error),
            }
        })
    }

    pub(super) fn add_offsets_to_transaction(&self, right: AclOperation, request: AddOffsetsRequest) -> Plan {
        let AddOffsetsRequest {
            transactional_id: id,
            producer_id,
            producer_epoch,
            group,
        } = request;
        let call = self.coordinator_of(right, &id).and_then(|at| {
            GroupError::GROUP_DENIED.unless(self.access.check(
                AclOperation::Read,
                ResourceType::Group,
                &group,
            ))?;
            // The offsets topic may not exist yet.
            let offsets = self.metadata.named(OFFSETS_TOPIC);
            let count = offsets.map_or(topic::PARTITIONS, |topic| topic.partitions.len() as u32);
            let index = topic::index_of(&group, count).cast_signed();
            let request = TransactionRequest::Add {
                id,
                producer: Producer {
                    id: producer_id,
                    epoch: producer_epoch,
                },
                partitions: vec![(OFFSETS_TOPIC.to_owned(), index)],
            };
            Ok(operation(at, request))
        });
        let knows_fenced = self.version >= KNOWS_FENCED;
        call_one(call, move |result| AddOffsetsResponse {
            throttle_ms: 0,
            error: code(&result, knows_fenced),
        })
    }

    pub(super) fn end_transaction(&self, right: AclOperation, request: EndTxnRequest) -> Plan {
        let EndTxnRequest {
            transactional_id: id,
            producer_id,
            producer_epoch,
            is_commit,
        } = request;
        let coordinator = self.coordinator_of(right, &id);
        let request = TransactionRequest::End {
            id,
            producer: Producer {
                id: producer_id,
                epoch: producer_epoch,
            },
            is_commit,
            bumps_epoch: self.version >= BUMPS_EPOCH,
        };
        let knows_fenced = self.version >= KNOWS_FENCED;
        call_one(coordinator.map(|at| operation(at, request)), move |result| {
            EndTxnResponse {
                throttle_ms: 0,
                error: code(&result, knows_fenced),
                producer_id: producer_of(&result).id,
                producer_epoch: producer_of(&result).epoch,
            }
        })
    }

    pub(super) fn describe_transactions(
        &self,
        right: AclOperation,
        request: DescribeTransactionsRequest,
    ) -> Plan {
        let mut ids = request.transactional_ids;
        dedup_by_name(&mut ids, String::clone);
        let call = |id: &String| {
            Ok(operation(
                self.coordinator_of(right, id)?,
                TransactionRequest::Describe(id.clone()),
            ))
        };
        let (calls, access): (Vec<Call>, _) = (ids.iter().map(call).collect(), self.access.clone());
        call_all(calls, move |results| {
            let described = ids
                .into_iter()
                .zip(results)
                .map(|(transactional_id, result)| match result {
                    Ok(TransactionResponse::Described(mut described)) => {
                        described.topics.retain(|topic| access.sees(&topic.name));
                        described
                    }
                    other => DescribedTransaction {
                        error: code(&other, true),
                        transactional_id,
                        ..DescribedTransaction::default()
                    },
                });
            DescribeTransactionsResponse {
                throttle_ms: 0,
                transactions: described.collect(),
            }
        })
    }

    /// The transactional ids of every partition that this broker leads.
    pub(super) fn list_transactions(&self, right: AclOperation, request: ListTransactionsRequest) -> Plan {
        let failed = |error: GroupError| ListTransactionsResponse {
            error: error.code,
            ..ListTransactionsResponse::default()
        };
        let pattern = request.pattern.filter(|pattern| !pattern.is_empty());
        let pattern = match pattern.as_deref().map(compile_pattern).transpose() {
            Ok(pattern) => pattern,
            Err(error) => return Plan::respond(failed(error)),
        };
        let (states, producer_ids) = (
            BTreeSet::from_iter(request.states),
            BTreeSet::from_iter(request.producer_ids),
        );
        let access = self.access.clone();
        let led = self.view().led_partitions(TRANSACTIONS_TOPIC);
        call_all(
            led.map(|at| Ok(operation(at, TransactionRequest::List))),
            move |results| {
                let mut transactions = Vec::new();
                for result in results {
                    let Ok(TransactionResponse::Listed(listed)) = result else {
                        return failed(GroupError::LOAD_IN_PROGRESS);
                    };
                    let old = listed.into_iter().filter(|(_, age_ms)| {
                        request.min_duration_ms < 0 || *age_ms > request.min_duration_ms
                    });
                    transactions.extend(old.map(|(listed, _)| listed).filter(|it| {
                        (states.is_empty() || states.contains(&it.state))
                            && (producer_ids.is_empty() || producer_ids.contains(&it.producer_id))
                            && pattern
                                .as_ref()
                                .is_none_or(|pattern| pattern.is_match(&it.transactional_id))
                            && access.allows(right, ResourceType::TransactionalId, &it.transactional_id)
                    }));
                }
                ListTransactionsResponse {
                    unknown_states: states
                        .into_iter()
                        .filter(|state| !transaction::is_state(state))
                        .collect(),
                    transactions,
                    ..ListTransactionsResponse::default()
                }
            },
        )
    }

    fn coordinator_epoch(&self, producer_id: i64) -> Option<i32> {
        let at = topic::partition_of_producer(self.metadata.named(TRANSACTIONS_TOPIC)?, producer_id);
        Some(self.metadata.partition(at)?.leader_epoch.cast_signed())
    }

    /// An operator's abort, which the leader passes on to the coordinator. Coordinators use the native protocol.
    pub(super) fn write_markers(&self, right: AclOperation, request: WriteMarkersRequest) -> Plan {
        let is_allowed =
            self.access.allows_cluster(AclOperation::ClusterAction) || self.access.cluster(right);
        let denied = GroupError {
            code: CLUSTER_AUTHORIZATION_FAILED,
            message: "",
        };
        let mut calls = Vec::new();
        for marker in &request.markers {
            let reached = self.coordinator_epoch(marker.producer_id);
            for topic in &marker.topics {
                let known = self.resolve_topic(&topic.name, TopicId::default());
                calls.extend(topic.partitions.iter().map(|index| {
                    denied.unless(is_allowed)?;
                    abort(marker, partition(known?, *index)?, reached)
                }));
            }
        }
        call_all(calls, |results| {
            let markers = request.markers.into_iter().map(|marker| WrittenMarker {
                producer_id: marker.producer_id,
                topics: topic_errors(marker.topics, || {
                    results.next().map_or(-1, |result| code(&result, true))
                }),
            });
            WriteMarkersResponse {
                markers: markers.collect(),
            }
        })
    }
}

/// `reached` is the epoch of the producer's coordinator. A marker above it would fence that coordinator from the partition.
fn abort(marker: &WritableMarker, at: PartitionId, reached: Option<i32>) -> Call {
    // A commit in one partition could reveal a part of an aborted transaction.
    GroupError::INVALID_REQUEST
        .unless(!marker.is_commit && marker.producer_id >= 0 && marker.producer_epoch >= 0)?;
    GroupError::INVALID_REQUEST.unless(Some(marker.coordinator_epoch) <= reached)?;
    let request = MarkerRequest {
        producer_id: marker.producer_id,
        producer_epoch: marker.producer_epoch,
        is_commit: false,
        batch_epoch: marker.producer_epoch,
        is_epoch_unique: false,
        leader_epoch: -1,
        stamp: Stamp {
            coordinator_epoch: marker.coordinator_epoch,
            count: 0,
        },
    };
    Ok(operation(at, TransactionRequest::Marker(request)))
}
