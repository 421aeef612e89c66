//! OffsetCommit, OffsetFetch and OffsetDelete.

use ringfence_engine::types::TopicId;

use super::groups::{GroupHandler, call_all, call_one, code};
use super::handler::partition;
use super::offsets::dedup_partitions;
use super::plan::Plan;
use super::topics::dedup_by_name;
use crate::core::frontend::native_access::DENIED;
use crate::core::group::{GroupRequest, GroupResponse, GroupResult};
use crate::core::metadata::topic::Topic;
use crate::core::security::Access;
use crate::protocol::acl::{AclOperation, ResourceType};
use crate::protocol::error::WireError;
use crate::protocol::group_error::GroupError;
use crate::protocol::kafka::groups::{
    CommitTopic, CommittedGroup, CommittedPartition, CommittedTopic, OffsetCommitRequest,
    OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse, OffsetFetchGroup, OffsetFetchRequest,
    OffsetFetchResponse, PartitionError, TopicErrors, TopicPartitions,
};

/// From this version of OffsetCommit and OffsetFetch on topics are named by id.
const BY_TOPIC_ID: i16 = 10;
/// From these versions on OffsetFetch has an error for the group, and a list of groups.
const HAS_GROUP_ERROR: i16 = 2;
const BATCHED: i16 = 8;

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
    fn topic(&self, name: &str, id: TopicId) -> Result<&Topic, WireError> {
        let topic = match self.version {
            BY_TOPIC_ID.. => self.metadata.topic(id).ok_or(WireError::UnknownTopicId),
            _ => self
                .metadata
                .named(name)
                .ok_or(WireError::UnknownTopicOrPartition),
        };
        let name = if self.version >= BY_TOPIC_ID {
            &topic?.name
        } else {
            name
        };
        if self.access.topic(AclOperation::Read, name) {
            topic.map(|topic| &**topic)
        } else {
            Err(DENIED)
        }
    }

    pub(super) fn commit(&self, mut request: OffsetCommitRequest) -> Plan {
        let mut topics: Vec<TopicErrors> = request
            .topics
            .iter_mut()
            .map(|topic| self.screen_commit(topic))
            .collect();
        if let Err(error) = self.authorize(&request.group) {
            topics
                .iter_mut()
                .flat_map(|topic| &mut topic.partitions)
                .for_each(|part| part.error = error.code);
        }
        if !topics.iter().flat_map(|topic| &topic.partitions).any(exists) {
            return Plan::respond(OffsetCommitResponse {
                throttle_ms: 0,
                topics,
            });
        }
        call_one(
            self.call(request.group.clone(), GroupRequest::Commit(request)),
            |result| {
                if let Err(error) = result {
                    let partitions = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
                    partitions
                        .filter(|part| exists(part))
                        .for_each(|part| part.error = error.code);
                }
                OffsetCommitResponse {
                    throttle_ms: 0,
                    topics,
                }
            },
        )
    }

    /// Removes from `topic` the partitions that cannot be committed, and returns the error codes of all its partitions.
    fn screen_commit(&self, topic: &mut CommitTopic) -> TopicErrors {
        let known = self.topic(&topic.name, topic.id);
        let mut partitions = Vec::new();
        topic.partitions.retain(|part| {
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
        let calls = groups
            .into_iter()
            .map(|group| self.call(group.group.clone(), GroupRequest::FetchOffsets(group)));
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
            let known = self.topic(&topic.name, topic.id);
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
