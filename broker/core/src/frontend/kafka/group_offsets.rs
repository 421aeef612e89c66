//! OffsetCommit, TxnOffsetCommit, OffsetFetch and OffsetDelete.

use std::sync::Arc;

use ringfence_protocol::acl::{AclOperation, ResourceType};
use ringfence_protocol::kafka::groups::{
    CommitPartition, CommitTopic, CommittedGroup, CommittedPartition, CommittedTopic, OffsetCommitRequest,
    OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse, OffsetFetchGroup, OffsetFetchRequest,
    OffsetFetchResponse, PartitionError, TopicErrors, TopicPartitions,
};
use ringfence_protocol::kafka::transactions::{
    TxnCommitTopic, TxnOffsetCommitRequest, TxnOffsetCommitResponse, TxnTopicErrors,
};
use ringfence_protocol::kafka::wire::Field;

use super::groups::{Call, GroupHandler, call_all, call_one, code};
use super::handler::partition;
use super::offsets::dedup_partitions;
use super::plan::Plan;
use super::topics::dedup_by_name;
use super::transactions::{authorize_transaction, older_error};
use crate::coordinator::Producer;
use crate::frontend::native_access::DENIED;
use crate::group::{GroupRequest, GroupResponse, GroupResult, TransactionalCommit};
use crate::metadata::topic::Topic;
use crate::security::Access;
use crate::transaction::TransactionRef;
use crate::{GroupError, TopicId, WireError};

/// From this version of OffsetCommit and OffsetFetch on topics are named by id.
const BY_TOPIC_ID: i16 = 10;
/// From these versions on OffsetFetch has an error for the group, and a list of groups.
const HAS_GROUP_ERROR: i16 = 2;
const BATCHED: i16 = 8;

/// From these versions on TxnOffsetCommit knows TRANSACTION_ABORTABLE, needs no AddOffsetsToTxn, and names topics by id.
const TXN_KNOWS_ABORTABLE: i16 = 4;
const TXN_ADDS_PARTITION: i16 = 5;
const TXN_BY_TOPIC_ID: i16 = 6;

const TOO_LARGE: i16 = GroupError::OFFSET_METADATA_TOO_LARGE.code;

fn check(topic: Result<&Topic, WireError>, index: i32) -> PartitionError {
    let error = topic.and_then(|topic| partition(topic, index)).err();
    PartitionError {
        index,
        error: error.map_or(0, WireError::code),
    }
}

/// Whether the partition exists, so that the coordinator's error applies to it.
fn exists(part: &PartitionError) -> bool {
    matches!(part.error, 0 | TOO_LARGE)
}

fn commit_topic(topic: TxnCommitTopic) -> CommitTopic {
    let partitions = topic.partitions.into_iter().map(|part| CommitPartition {
        index: part.index,
        offset: part.offset,
        leader_epoch: part.leader_epoch,
        metadata: part.metadata,
    });
    CommitTopic {
        name: topic.name,
        id: topic.id,
        partitions: partitions.collect(),
    }
}

/// Replaces the errors that this version of TxnOffsetCommit does not have.
fn transactional_errors(version: i16, mut topic: TopicErrors) -> TxnTopicErrors {
    let modern = [
        GroupError::STALE_MEMBER_EPOCH.code,
        GroupError::GROUP_NOT_FOUND.code,
    ];
    for part in &mut topic.partitions {
        part.error = match part.error {
            code if modern.contains(&code) && version < TXN_BY_TOPIC_ID => {
                GroupError::ILLEGAL_GENERATION.code
            }
            code => older_error(
                GroupError { code, message: "" },
                false,
                version >= TXN_KNOWS_ABORTABLE,
            ),
        };
    }
    TxnTopicErrors {
        name: topic.name,
        id: topic.id,
        partitions: topic.partitions,
    }
}

fn not_fetched(topic: TopicPartitions, error: i16) -> CommittedTopic {
    let partitions = topic.partitions.into_iter().map(|index| CommittedPartition {
        index,
        error,
        ..CommittedPartition::default()
    });
    CommittedTopic {
        name: topic.name,
        id: topic.id,
        partitions: partitions.collect(),
    }
}

impl GroupHandler<'_> {
    fn topic(&self, name: &str, id: TopicId, is_by_id: bool) -> Result<&Topic, WireError> {
        let topic = if is_by_id {
            self.metadata.topic(id).ok_or(WireError::UnknownTopicId)
        } else {
            self.metadata
                .named(name)
                .ok_or(WireError::UnknownTopicOrPartition)
        };
        let name = if is_by_id { &topic?.name } else { name };
        if self.access.topic(AclOperation::Read, name) {
            topic.map(|topic| &**topic)
        } else {
            Err(DENIED)
        }
    }

    pub(super) fn commit(&self, request: OffsetCommitRequest) -> Plan {
        let call =
            |request: OffsetCommitRequest| self.call(request.group.clone(), GroupRequest::Commit(request));
        let respond = |topics| OffsetCommitResponse {
            throttle_ms: 0,
            topics,
        };
        let allowed = self.authorize(&request.group);
        self.commit_with(request, (allowed, self.version >= BY_TOPIC_ID), call, respond)
    }

    pub(super) fn commit_in_transaction(&self, right: AclOperation, request: TxnOffsetCommitRequest) -> Plan {
        let version = self.version;
        let allowed = authorize_transaction(self.access, right, &request.transactional_id);
        let allowed = allowed.and_then(|()| self.authorize(&request.group));
        let transaction = Arc::new(TransactionRef {
            id: request.transactional_id,
            adds: version >= TXN_ADDS_PARTITION,
        });
        let producer = Producer {
            id: request.producer_id,
            epoch: request.producer_epoch,
        };
        let commit = OffsetCommitRequest {
            group: request.group,
            generation: request.generation,
            member: request.member,
            instance: request.instance,
            retention_ms: -1,
            topics: request.topics.into_iter().map(commit_topic).collect(),
        };
        let call = |commit: OffsetCommitRequest| {
            let group = commit.group.clone();
            let request = TransactionalCommit {
                transaction,
                producer,
                commit,
            };
            self.call_as(BY_TOPIC_ID, group, GroupRequest::CommitInTransaction(request))
        };
        let respond = move |topics: Vec<TopicErrors>| TxnOffsetCommitResponse {
            throttle_ms: 0,
            topics: topics
                .into_iter()
                .map(|topic| transactional_errors(version, topic))
                .collect(),
        };
        self.commit_with(commit, (allowed, version >= TXN_BY_TOPIC_ID), call, respond)
    }

    fn commit_with<T: Field + 'static>(
        &self,
        mut request: OffsetCommitRequest,
        (allowed, is_by_id): (Result<(), GroupError>, bool),
        call: impl FnOnce(OffsetCommitRequest) -> Call,
        respond: impl FnOnce(Vec<TopicErrors>) -> T + 'static,
    ) -> Plan {
        let topics = request.topics.iter_mut();
        let mut topics: Vec<TopicErrors> = topics.map(|topic| self.screen_commit(topic, is_by_id)).collect();
        if let Err(error) = allowed {
            topics
                .iter_mut()
                .flat_map(|topic| &mut topic.partitions)
                .for_each(|part| part.error = error.code);
        }
        if !topics.iter().flat_map(|topic| &topic.partitions).any(exists) {
            return Plan::respond(respond(topics));
        }
        call_one(call(request), |result| {
            if let Err(error) = result {
                let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
                partitions
                    .filter(|part| exists(part))
                    .for_each(|part| part.error = error.code);
            }
            respond(topics)
        })
    }

    /// Removes from `topic` the partitions that cannot be committed, and returns the error codes of all its partitions.
    fn screen_commit(&self, topic: &mut CommitTopic, is_by_id: bool) -> TopicErrors {
        let known = self.topic(&topic.name, topic.id, is_by_id);
        let mut partitions = Vec::new();
        topic.partitions.retain(|part| {
            let known = super::handler::Handler::for_partition(self.access, known, part.index);
            let mut checked = check(known, part.index);
            if checked.error == 0
                && part
                    .metadata
                    .as_ref()
                    .is_some_and(|text| text.len() > self.config.max_metadata_bytes)
            {
                checked.error = TOO_LARGE;
            }
            partitions.push(checked.clone());
            checked.error == 0
        });
        if let Ok(known) = known {
            (topic.name, topic.id) = (known.name.clone(), known.id);
        }
        TopicErrors {
            name: topic.name.clone(),
            id: topic.id,
            partitions,
        }
    }

    pub(super) fn fetch_offsets(&self, request: OffsetFetchRequest) -> Plan {
        let version = self.version;
        let mut groups = request.groups;
        if version < BATCHED {
            groups.push(OffsetFetchGroup {
                group: request.group,
                topics: request.topics,
                ..OffsetFetchGroup::default()
            });
        }
        dedup_by_name(&mut groups, |group| group.group.clone());
        let kept: Vec<_> = groups
            .iter_mut()
            .map(|group| {
                (
                    group.group.clone(),
                    self.screen_fetch(group),
                    group.topics.is_none(),
                )
            })
            .collect();
        let fetch = if request.require_stable {
            GroupRequest::FetchStableOffsets
        } else {
            GroupRequest::FetchOffsets
        };
        let calls = groups
            .into_iter()
            .map(|group| self.call(group.group.clone(), fetch(group)));
        let access = self.access.clone();
        call_all(calls, move |results| {
            let groups = kept
                .into_iter()
                .zip(results)
                .map(|((group, kept, lists_all), result)| {
                    fetched(
                        version,
                        group,
                        kept,
                        result.map(|found| hide_denied(&access, lists_all, found)),
                    )
                });
            let mut groups: Vec<CommittedGroup> = groups.collect();
            let single = groups.pop_if(|_| version < BATCHED).unwrap_or_default();
            OffsetFetchResponse {
                throttle_ms: 0,
                topics: single.topics,
                error: single.error,
                groups,
            }
        })
    }

    /// Resolves topic ids to names. Returns the topics that the response may have to report per-partition errors for.
    fn screen_fetch(&self, group: &mut OffsetFetchGroup) -> Vec<TopicPartitions> {
        let Some(topics) = &mut group.topics else {
            return Vec::new();
        };
        dedup_partitions(
            topics
                .iter_mut()
                .map(|topic| ((&*topic.name, topic.id), &mut topic.partitions)),
            |index| *index,
        );
        let is_unknown = |topic: &mut TopicPartitions| {
            self.metadata
                .topic(topic.id)
                .map(|known| topic.name = known.name.clone())
                .is_none()
        };
        match self.version {
            BY_TOPIC_ID.. => topics.extract_if(.., is_unknown).collect(),
            HAS_GROUP_ERROR..BY_TOPIC_ID => Vec::new(),
            _ => topics.clone(),
        }
    }

    pub(super) fn delete_offsets(&self, mut request: OffsetDeleteRequest) -> Plan {
        let topics = request.topics.iter().map(|topic| {
            let known = self.topic(&topic.name, topic.id, false);
            let partitions = topic
                .partitions
                .iter()
                .map(|index| check(known, *index))
                .collect();
            TopicErrors {
                name: topic.name.clone(),
                id: topic.id,
                partitions,
            }
        });
        let mut topics: Vec<TopicErrors> = topics.collect();
        for topic in request.topics.iter_mut().filter(|topic| {
            !self
                .access
                .allows(AclOperation::Read, ResourceType::Topic, &topic.name)
        }) {
            topic.partitions.clear();
        }
        call_one(
            self.call_named(request.group, GroupRequest::DeleteOffsets(request.topics)),
            |result| {
                let Ok(GroupResponse::Subscribed(subscribed)) = result else {
                    return OffsetDeleteResponse {
                        error: code(&result),
                        ..OffsetDeleteResponse::default()
                    };
                };
                let kept = topics
                    .iter_mut()
                    .zip(subscribed)
                    .filter(|(_, is_subscribed)| *is_subscribed);
                for part in kept
                    .flat_map(|(topic, _)| &mut topic.partitions)
                    .filter(|part| exists(part))
                {
                    part.error = GroupError::SUBSCRIBED_TO_TOPIC.code;
                }
                OffsetDeleteResponse {
                    topics,
                    ..OffsetDeleteResponse::default()
                }
            },
        )
    }
}

fn fetched(version: i16, group: String, kept: Vec<TopicPartitions>, result: GroupResult) -> CommittedGroup {
    let error = code(&result);
    let failed = |error| kept.into_iter().map(move |topic| not_fetched(topic, error));
    let topics = match result {
        Ok(GroupResponse::Offsets(topics)) if version < BY_TOPIC_ID => topics,
        Ok(GroupResponse::Offsets(topics)) => topics
            .into_iter()
            .chain(failed(WireError::UnknownTopicId.code()))
            .collect(),
        _ if version < HAS_GROUP_ERROR => failed(error).collect(),
        _ => Vec::new(),
    };
    CommittedGroup { group, topics, error }
}

/// Topics that the caller may not describe are left out of a listing, and are errors where they were named.
fn hide_denied(access: &Access, lists_all: bool, mut response: GroupResponse) -> GroupResponse {
    if let GroupResponse::Offsets(topics) = &mut response {
        topics.retain(|topic| !lists_all || access.sees(&topic.name));
        let denied = topics
            .iter_mut()
            .filter(|topic| !access.topic(AclOperation::Describe, &topic.name));
        for part in denied.flat_map(|topic| &mut topic.partitions) {
            *part = CommittedPartition {
                index: part.index,
                error: DENIED.code(),
                ..CommittedPartition::default()
            };
        }
    }
    response
}
