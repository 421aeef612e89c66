//! The membership and the offsets of share groups: each request becomes one call per group to its coordinator.

use ringfence_protocol::acl::AclOperation;
use ringfence_protocol::kafka::groups::{ConsumerDescribeRequest, ConsumerHeartbeatResponse};
use ringfence_protocol::kafka::share::{
    AlterShareOffsetsRequest, AlterShareOffsetsResponse, AlteredSharePartition, AlteredShareTopic,
    DeleteShareOffsetsRequest, DeleteShareOffsetsResponse, DeletedShareTopic, DescribeShareOffsetsRequest,
    DescribeShareOffsetsResponse, DescribedShareGroup, GroupShareOffsets, ShareDescribeResponse,
    ShareHeartbeatRequest, ShareOffset, TopicShareOffsets,
};
use ringfence_protocol::kafka::wire::Field;
use ringfence_protocol::topic_name::OFFSETS_TOPIC;

use super::groups::{Call, GroupHandler, call_all, call_each, call_one, code, message};
use super::handler::{outcome, partition};
use super::offsets::dedup_partitions;
use super::plan::{Body, Finish, Plan};
use super::share_fetch::check_member;
use super::topics::dedup_by_name;
use crate::frontend::NATIVE_LISTENER;
use crate::frontend::operation::Operation;
use crate::group::{GroupRequest, GroupResponse, GroupResult, ShareGroupRequest};
use crate::metadata::topic::Topic;
use crate::metadata_cache::MetadataCache;
use crate::security::Access;
use crate::{GroupError, TopicId, WireError};

const ENABLING_TIMEOUT_MS: u64 = 5_000;

fn validate(request: &ShareHeartbeatRequest) -> Result<(), GroupError> {
    let require = |is_valid, message| GroupError::INVALID_REQUEST.because(message).unless(is_valid);
    let has_topics = request.topics.as_ref().is_some_and(|topics| !topics.is_empty());
    require(!request.group.trim().is_empty(), "name a group")?;
    require(
        request.rack.as_ref().is_none_or(|it| !it.trim().is_empty()),
        "the rack is empty; leave it out",
    )?;
    require(request.member_epoch >= -1, "a member epoch is at least -1")?;
    require(
        request.member_epoch != 0 || has_topics,
        "subscribe to a topic in the first heartbeat",
    )
}

impl GroupHandler<'_> {
    fn call_share(&self, group: String, request: ShareGroupRequest) -> Call {
        self.call_named(group, GroupRequest::Share(request))
    }

    /// For a call that may create a share group. The cluster's first one marks the offsets topic beforehand.
    fn call_once_enabled<T: Field + 'static>(
        &self,
        call: Call,
        failed: fn(i16, Option<String>) -> T,
        build: impl FnOnce(GroupResponse) -> T + 'static,
    ) -> Plan {
        let is_enabled = |metadata: &MetadataCache| {
            metadata
                .named(OFFSETS_TOPIC)
                .is_some_and(|it| it.state.has_share_groups)
        };
        let is_ready = call.is_err() || is_enabled(self.metadata);
        let plan = call_one(call, move |result| {
            result.map_or_else(|it| failed(it.code, Some(it.message.to_owned())), build)
        });
        if is_ready {
            return plan;
        }
        let respond: Finish = Box::new(move |handler, results| {
            if is_enabled(handler.metadata) {
                return Body::Next(Box::new(plan));
            }
            let marked = outcome(results.first());
            let (error, cause) = match WireError::from_code(marked.error) {
                Some(WireError::UnsupportedVersion) => (GroupError::UNSUPPORTED_VERSION, marked.message),
                // It does not know the mark.
                Some(WireError::InvalidConfig) => (
                    GroupError::UNSUPPORTED_VERSION,
                    Some(
                        "the controller runs a release without share groups; upgrade all brokers first"
                            .to_owned(),
                    ),
                ),
                _ => (GroupError::LOAD_IN_PROGRESS, marked.message),
            };
            if error == GroupError::UNSUPPORTED_VERSION {
                // Java's consumer replaces the message.
                tracing::warn!(cause, "a share group is refused");
            }
            Body::Whole(Box::new(failed(error.code, cause)))
        });
        Plan::Admin(vec![Operation::EnableShareGroups], ENABLING_TIMEOUT_MS, respond)
    }

    pub(super) fn share_heartbeat(&self, request: ShareHeartbeatRequest) -> Plan {
        let call = self.authorize(&request.group).and_then(|()| {
            check_member(&request.member)?;
            let mut topics = request.topics.iter().flatten();
            GroupError::TOPIC_DENIED
                .unless(topics.all(|it| self.access.topic(AclOperation::Describe, it)))?;
            validate(&request)?;
            self.call_share(request.group.clone(), ShareGroupRequest::Heartbeat(request))
        });
        let failed = |error, message| ConsumerHeartbeatResponse {
            error,
            message,
            ..ConsumerHeartbeatResponse::default()
        };
        self.call_once_enabled(call, failed, move |response| match response {
            GroupResponse::ConsumerHeartbeat { response, .. } => response,
            _ => failed(WireError::UnknownServerError.code(), None),
        })
    }

    pub(super) fn describe_share_groups(&self, request: ConsumerDescribeRequest) -> Plan {
        let (access, operations) = (self.access.clone(), self.operations(request.operations));
        let sees_topics = move |group: &DescribedShareGroup| {
            let mut assigned = group.members.iter().flat_map(|it| &it.assignment.topics);
            assigned.all(|topic| access.sees(&topic.name))
        };
        let item = move |group: String, result: GroupResult| match result {
            Ok(GroupResponse::DescribedShare(it)) if sees_topics(&it) => DescribedShareGroup {
                operations: operations(&group),
                group,
                ..it
            },
            other => {
                let refusal = other.and(Err(GroupError::TOPIC_DENIED));
                DescribedShareGroup {
                    group,
                    error: code(&refusal),
                    message: message(&refusal),
                    ..DescribedShareGroup::default()
                }
            }
        };
        let call = |group| self.call_share(group, ShareGroupRequest::Describe);
        call_each(request.groups, call, item, |groups| ShareDescribeResponse {
            throttle_ms: 0,
            groups,
        })
    }

    pub(super) fn describe_share_offsets(&self, mut request: DescribeShareOffsetsRequest) -> Plan {
        dedup_by_name(&mut request.groups, |it| it.group.clone());
        let asked: Vec<_> = request
            .groups
            .iter()
            .map(|it| (it.group.clone(), it.topics.is_some()))
            .collect();
        let calls = request.groups.into_iter().map(|mut query| {
            let named = query
                .topics
                .iter_mut()
                .flatten()
                .map(|it| ((&*it.name, it.id), &mut it.partitions));
            dedup_partitions(named, |index| *index);
            self.call_share(query.group, ShareGroupRequest::DescribeOffsets(query.topics))
        });
        let access = self.access.clone();
        call_all(calls, move |results| {
            let groups = asked
                .into_iter()
                .zip(results)
                .map(|((group, are_named), result)| GroupShareOffsets {
                    group,
                    error: code(&result),
                    message: message(&result),
                    topics: match result {
                        Ok(GroupResponse::ShareOffsets(topics)) => visible(topics, &access, are_named),
                        _ => Vec::new(),
                    },
                });
            DescribeShareOffsetsResponse {
                throttle_ms: 0,
                groups: groups.collect(),
            }
        })
    }

    fn readable_topic(&self, name: &str) -> Result<&Topic, GroupError> {
        GroupError::TOPIC_DENIED.unless(self.access.topic(AclOperation::Read, name))?;
        Ok(self
            .metadata
            .named(name)
            .ok_or(WireError::UnknownTopicOrPartition)?)
    }

    pub(super) fn alter_share_offsets(&self, request: AlterShareOffsetsRequest) -> Plan {
        let mut starts = std::collections::BTreeMap::new();
        let topics: Vec<_> = request
            .topics
            .into_iter()
            .map(|named| {
                let topic = self.readable_topic(&named.name);
                let partitions = named.partitions.iter().map(|part| {
                    let at = topic.and_then(|topic| Ok(partition(topic, part.index)?));
                    starts.extend(at.map(|at| (at, part.start)));
                    AlteredSharePartition {
                        index: part.index,
                        error: at.err().map_or(0, |it| it.code),
                        message: None,
                    }
                });
                AlteredShareTopic {
                    partitions: partitions.collect(),
                    id: self
                        .metadata
                        .named(&named.name)
                        .filter(|it| self.access.sees(&it.name))
                        .map(|it| it.id)
                        .unwrap_or_default(),
                    name: named.name,
                }
            })
            .collect();
        let call = self.call_share(
            request.group,
            ShareGroupRequest::AlterOffsets(Vec::from_iter(starts)),
        );
        let failed = |error, message| AlterShareOffsetsResponse {
            error,
            message,
            ..AlterShareOffsetsResponse::default()
        };
        self.call_once_enabled(call, failed, |_| AlterShareOffsetsResponse {
            topics,
            ..AlterShareOffsetsResponse::default()
        })
    }

    pub(super) fn delete_share_offsets(&self, mut request: DeleteShareOffsetsRequest) -> Plan {
        dedup_by_name(&mut request.topics, |it| it.name.clone());
        let ids: Vec<_> = request
            .topics
            .iter()
            .map(|it| Ok(self.readable_topic(&it.name)?.id))
            .collect();
        let known = ids.iter().flatten().copied().collect();
        call_one(
            self.call_share(request.group, ShareGroupRequest::DeleteOffsets(known)),
            |result| {
                let mut response = DeleteShareOffsetsResponse {
                    error: code(&result),
                    message: message(&result),
                    ..DeleteShareOffsetsResponse::default()
                };
                if let Ok(GroupResponse::DeletedShareOffsets(found)) = result {
                    let mut found = found.into_iter();
                    let missing = GroupError::from(WireError::UnknownTopicOrPartition);
                    response
                        .topics
                        .extend(request.topics.into_iter().zip(ids).map(|(topic, id)| {
                            let id =
                                id.and_then(|id| missing.unless(found.next() == Some(true)).map(|()| id));
                            DeletedShareTopic {
                                name: topic.name,
                                id: id.unwrap_or_default(),
                                error: id.err().map_or(0, |it| it.code),
                                message: None,
                            }
                        }));
                }
                response
            },
        )
    }
}

/// A denied topic is an error if the request names it, and is otherwise left out.
fn visible(mut topics: Vec<TopicShareOffsets>, access: &Access, are_named: bool) -> Vec<TopicShareOffsets> {
    topics.retain(|topic| are_named || access.sees(&topic.name));
    for topic in &mut topics {
        let is_denied = !access.topic(AclOperation::Describe, &topic.name);
        if is_denied {
            topic.id = TopicId::default();
        }
        for part in &mut topic.partitions {
            part.counts
                .take_if(|_| access.caller().listener != NATIVE_LISTENER);
            if is_denied {
                *part = ShareOffset {
                    index: part.index,
                    error: GroupError::TOPIC_DENIED.code,
                    ..ShareOffset::default()
                };
            }
        }
    }
    topics
}
