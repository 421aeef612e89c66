//! The requests of group members and transactional producers, and what they learn from the responses.

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, HeartbeatRequest,
    InitProducerIdRequest, JoinGroupRequest, OffsetCommitRequest, OffsetFetchRequest, ProduceRequest,
    ShareGroupHeartbeatRequest, SyncGroupRequest, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::{Request, StrBytes};
use ringfence_engine::formats::batch::{BatchBuilder, NewRecord};

use crate::Violation;
use crate::cluster::load::{self, Connection};
use crate::cluster::{Cluster, EPOCH_MS};
use crate::kafka::{text, topic_name};

/// The transactions write to its first partition, and all offsets are committed for it.
pub(super) const TOPIC: &str = "transactional";
const TIMEOUT_MS: i32 = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Join,
    Sync,
    Heartbeat,
    Commit,
    FetchOffset,
    ShareHeartbeat,
    Init,
    AddPartitions,
    Produce,
    AddOffsets,
    CommitInTransaction,
    End,
}

impl Step {
    /// Whether it also waits for the last transaction's markers, or for an admission.
    pub(super) fn spans_partitions(self) -> bool {
        matches!(
            self,
            Step::AddPartitions | Step::Produce | Step::CommitInTransaction
        )
    }
}

/// One request on a connection.
pub(super) struct Exchange<'a> {
    pub(super) cluster: &'a mut Cluster,
    pub(super) connection: &'a mut Connection,
    /// Otherwise the request is to be sent.
    pub(super) is_sent: bool,
}

impl Exchange<'_> {
    /// Sends the request, or returns its response if that has arrived.
    pub(super) fn of<R: Request>(self, version: i16, request: impl FnOnce() -> R) -> Option<R::Response> {
        if !self.is_sent {
            self.connection.send(self.cluster, version, &request());
            return None;
        }
        Some(self.connection.receive::<R>(self.cluster, version)?.0)
    }
}

/// What a client knows. Its name is that of its group, and its transactional id.
#[derive(Debug, Default)]
pub(super) struct Knowledge {
    pub(super) name: StrBytes,
    /// Its transactions follow KIP-890.
    is_modern: bool,
    member: StrBytes,
    generation: i32,
    producer: (i64, i16),
    sequence: i32,
    committed: i64,
    fetched: Option<i64>,
}

impl Knowledge {
    pub(super) fn new(name: &str, is_modern: bool) -> Knowledge {
        Knowledge {
            name: text(name),
            is_modern,
            ..Knowledge::default()
        }
    }

    /// Sends a step's request, or returns the error code of its response.
    pub(super) fn advance(&mut self, step: Step, exchange: Exchange<'_>) -> Result<Option<i16>, Violation> {
        let error = match step {
            Step::Join | Step::Sync | Step::Heartbeat | Step::ShareHeartbeat => {
                self.as_member(step, exchange)
            }
            Step::Commit | Step::FetchOffset | Step::CommitInTransaction => self.with_offsets(step, exchange),
            _ => self.as_producer(step, exchange),
        };
        match self.fetched.take().filter(|it| *it != self.committed) {
            Some(fetched) => Err(Violation(format!(
                "{} has committed offset {}, and fetches {fetched}",
                &*self.name, self.committed
            ))),
            None => Ok(error),
        }
    }

    fn as_member(&mut self, step: Step, exchange: Exchange<'_>) -> Option<i16> {
        let group = || self.name.clone().into();
        Some(match step {
            Step::Join => {
                let response = exchange.of(3, || {
                    JoinGroupRequest::default()
                        .with_group_id(group())
                        .with_session_timeout_ms(TIMEOUT_MS)
                        .with_rebalance_timeout_ms(TIMEOUT_MS)
                        .with_protocol_type(text("timed"))
                        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("any"))])
                })?;
                (self.member, self.generation) = (response.member_id, response.generation_id);
                response.error_code
            }
            Step::Sync => {
                let request = || {
                    SyncGroupRequest::default()
                        .with_group_id(group())
                        .with_member_id(self.member.clone())
                        .with_generation_id(self.generation)
                };
                exchange.of(3, request)?.error_code
            }
            Step::Heartbeat => {
                let request = || {
                    HeartbeatRequest::default()
                        .with_group_id(group())
                        .with_member_id(self.member.clone())
                        .with_generation_id(self.generation)
                };
                exchange.of(3, request)?.error_code
            }
            _ => {
                let response = exchange.of(1, || {
                    ShareGroupHeartbeatRequest::default()
                        .with_group_id(group())
                        .with_member_id(self.name.clone())
                        .with_member_epoch(self.generation)
                        .with_subscribed_topic_names((self.generation == 0).then(|| vec![topic_name(TOPIC)]))
                })?;
                self.generation = self.generation.max(response.member_epoch);
                response.error_code
            }
        })
    }

    fn with_offsets(&mut self, step: Step, exchange: Exchange<'_>) -> Option<i16> {
        let (group, next) = (|| self.name.clone().into(), self.committed + 1);
        let error = match step {
            Step::FetchOffset => {
                let mut response = exchange.of(7, || {
                    let topic = OffsetFetchRequestTopic::default()
                        .with_name(topic_name(TOPIC))
                        .with_partition_indexes(vec![0]);
                    OffsetFetchRequest::default()
                        .with_group_id(group())
                        .with_topics(Some(vec![topic]))
                })?;
                self.fetched = (response.error_code == 0)
                    .then(|| response.topics.remove(0).partitions[0].committed_offset);
                return Some(response.error_code);
            }
            Step::Commit => {
                let request = || {
                    let partition = OffsetCommitRequestPartition::default().with_committed_offset(next);
                    commit(group(), vec![partition])
                        .with_member_id(self.member.clone())
                        .with_generation_id_or_member_epoch(self.generation)
                };
                exchange.of(COMMIT_VERSION, request)?.topics[0].partitions[0].error_code
            }
            _ => {
                let request = || {
                    let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(next);
                    let topic = TxnOffsetCommitRequestTopic::default()
                        .with_name(topic_name(TOPIC))
                        .with_partitions(vec![partition]);
                    TxnOffsetCommitRequest::default()
                        .with_transactional_id(self.name.clone().into())
                        .with_group_id(group())
                        .with_producer_id(self.producer.0.into())
                        .with_producer_epoch(self.producer.1)
                        .with_topics(vec![topic])
                };
                exchange.of(if self.is_modern { 5 } else { 3 }, request)?.topics[0].partitions[0].error_code
            }
        };
        self.committed += i64::from(error == 0);
        Some(error)
    }

    fn as_producer(&mut self, step: Step, exchange: Exchange<'_>) -> Option<i16> {
        let (id, (producer, epoch)) = (|| self.name.clone().into(), self.producer);
        Some(match step {
            Step::Init => {
                let request = || {
                    InitProducerIdRequest::default()
                        .with_transactional_id(Some(id()))
                        .with_transaction_timeout_ms(TIMEOUT_MS)
                };
                let response = exchange.of(4, request)?;
                self.producer = (response.producer_id.0, response.producer_epoch);
                response.error_code
            }
            Step::AddPartitions => {
                let response = exchange.of(3, || {
                    let topic = AddPartitionsToTxnTopic::default()
                        .with_name(topic_name(TOPIC))
                        .with_partitions(vec![0]);
                    AddPartitionsToTxnRequest::default()
                        .with_v3_and_below_transactional_id(id())
                        .with_v3_and_below_producer_id(producer.into())
                        .with_v3_and_below_producer_epoch(epoch)
                        .with_v3_and_below_topics(vec![topic])
                })?;
                response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
            }
            Step::AddOffsets => {
                let request = || {
                    AddOffsetsToTxnRequest::default()
                        .with_transactional_id(id())
                        .with_group_id(self.name.clone().into())
                        .with_producer_id(producer.into())
                        .with_producer_epoch(epoch)
                };
                exchange.of(3, request)?.error_code
            }
            Step::Produce => {
                let response = exchange.of(if self.is_modern { 12 } else { 11 }, || self.produce())?;
                let error = response.responses[0].partition_responses[0].error_code;
                self.sequence += i32::from(error == 0);
                error
            }
            _ => {
                let request = || {
                    EndTxnRequest::default()
                        .with_transactional_id(id())
                        .with_committed(true)
                        .with_producer_id(producer.into())
                        .with_producer_epoch(epoch)
                };
                let response = exchange.of(if self.is_modern { 5 } else { 3 }, request)?;
                if self.is_modern && response.error_code == 0 {
                    (self.producer, self.sequence) = ((response.producer_id.0, response.producer_epoch), 0);
                }
                response.error_code
            }
        })
    }

    fn produce(&self) -> ProduceRequest {
        let mut batch = BatchBuilder::new();
        batch
            .producer(self.producer.0, self.producer.1, self.sequence)
            .transactional();
        let record = NewRecord {
            timestamp: EPOCH_MS,
            ..NewRecord::default()
        };
        batch.push(record).expect("one record fits");
        load::produce_request(TOPIC, 0, batch.finish().expect("it has a record"))
            .with_transactional_id(Some(self.name.clone().into()))
    }
}

pub(super) const COMMIT_VERSION: i16 = 8;

/// From outside the group.
pub(super) fn commit(
    group: kafka_protocol::messages::GroupId,
    partitions: Vec<OffsetCommitRequestPartition>,
) -> OffsetCommitRequest {
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partitions(partitions);
    OffsetCommitRequest::default()
        .with_group_id(group)
        .with_topics(vec![topic])
}
