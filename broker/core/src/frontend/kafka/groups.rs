//! Group membership and administration: each request becomes one call per group to its coordinator.

use std::sync::Arc;

use ringfence_protocol::acl::{AclOperation, ResourceType};
use ringfence_protocol::kafka::RequestHeader;
use ringfence_protocol::kafka::groups::{
    ConsumerDescribeRequest, ConsumerDescribeResponse, ConsumerHeartbeatRequest, ConsumerHeartbeatResponse,
    DeleteGroupsResponse, DeletedGroup, DescribeGroupsRequest, DescribeGroupsResponse,
    DescribedConsumerGroup, DescribedGroup, HeartbeatRequest, HeartbeatResponse, JoinGroupRequest,
    JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, LeavingMember, ListGroupsRequest,
    ListGroupsResponse, SyncGroupRequest, SyncGroupResponse,
};
use ringfence_protocol::kafka::metadata::OPERATIONS_UNKNOWN;
use ringfence_protocol::kafka::wire::Field;
use ringfence_protocol::topic_name::OFFSETS_TOPIC;

use super::broker_view::BrokerView;
use super::handler::Handler;
use super::plan::{self, Plan, Results};
use super::topics::dedup_by_name;
use crate::coordinator::topic;
use crate::frontend::operation::{Operation, OperationResult};
use crate::group::{self, Client, GroupCall, GroupConfig, GroupRequest, GroupResponse, GroupResult};
use crate::metadata_cache::MetadataCache;
use crate::security::Access;
use crate::{GroupError, PartitionId};

/// Groups that one request may name.
const MAX_GROUPS: usize = 20_000;
const TOO_MANY_GROUPS: GroupError = GroupError::INVALID_REQUEST.because("name at most 20000 groups at once");
/// From these versions on LeaveGroup has a list of members, JoinGroup's protocol may be null, and DescribeGroups reports a missing group.
const BATCHED_LEAVE: i16 = 3;
const NULLABLE_PROTOCOL: i16 = 7;
const REPORTS_MISSING: i16 = 6;

/// A call, or why it is refused at once.
pub(super) type Call = Result<Operation, GroupError>;

pub(super) struct GroupHandler<'a> {
    pub(super) metadata: &'a MetadataCache,
    pub(super) config: &'a GroupConfig,
    pub(super) version: i16,
    pub(super) access: &'a Access,
    view: BrokerView<'a>,
    /// What the API requires on each group.
    right: AclOperation,
    client: Arc<Client>,
}

pub(super) fn code(result: &GroupResult) -> i16 {
    result.as_ref().err().map_or(0, |error| error.code)
}

pub(super) fn message(result: &GroupResult) -> Option<String> {
    result.as_ref().err().map(|error| error.message.to_owned())
}

/// `build` gets the result of every call, in order.
pub(super) fn call_all<T: Field + 'static>(
    calls: impl Iterator<Item = Call>,
    build: impl FnOnce(&mut dyn Iterator<Item = GroupResult>) -> T + 'static,
) -> Plan {
    let mut operations = Vec::new();
    let refusals = calls.map(|call| {
        TOO_MANY_GROUPS.unless(operations.len() < MAX_GROUPS)?;
        call.map(|operation| operations.push(operation))
    });
    let refusals: Vec<Result<(), GroupError>> = refusals.collect();
    let finish = move |_: &Handler<'_>, results: Results| {
        let mut results = results.into_iter().map(OperationResult::into_group);
        let mut all = refusals
            .into_iter()
            .filter_map(|refusal| refusal.err().map(Err).or_else(|| results.next()));
        Box::new(build(&mut all)) as _
    };
    Plan::Submit(operations.into(), plan::finish(finish))
}

pub(super) fn call_one<T: Field + 'static>(
    call: Call,
    build: impl FnOnce(GroupResult) -> T + 'static,
) -> Plan {
    call_all(std::iter::once(call), |results| {
        build(results.next().unwrap_or(Err(GroupError::NOT_AVAILABLE)))
    })
}

impl<'a> GroupHandler<'a> {
    pub(super) fn new(
        handler: &'a Handler<'_>,
        right: AclOperation,
        header: &RequestHeader,
        config: &'a GroupConfig,
    ) -> Self {
        let client = Arc::new(Client {
            id: header.client.clone().unwrap_or_default(),
            host: format!("/{}", handler.access.caller().address),
            version: handler.version,
            rights_version: handler.metadata.security_version(),
        });
        GroupHandler {
            metadata: handler.metadata,
            config,
            version: handler.version,
            access: &handler.access,
            view: handler.view(),
            right,
            client,
        }
    }

    pub(super) fn call(&self, group: String, request: GroupRequest) -> Call {
        self.authorize(&group)?;
        let offsets = self
            .metadata
            .named(OFFSETS_TOPIC)
            .ok_or(GroupError::NOT_COORDINATOR)?;
        Ok(self.operation(topic::partition_of(offsets, &group), group, request))
    }

    /// Like `call`, for a request whose client knows the errors of this version of the group's own API.
    pub(super) fn call_as(&self, version: i16, group: String, request: GroupRequest) -> Call {
        let mut call = self.call(group, request);
        if let Ok(Operation::Group(call)) = &mut call {
            call.client = Arc::new(Client {
                version,
                ..Client::default()
            });
        }
        call
    }

    /// Like `call`, but refuses the empty group id, which old clients commit under.
    pub(super) fn call_named(&self, group: String, request: GroupRequest) -> Call {
        if group.is_empty() {
            return self.authorize(&group).and(Err(GroupError::INVALID_GROUP_ID));
        }
        self.call(group, request)
    }

    pub(super) fn authorize(&self, group: &str) -> Result<(), GroupError> {
        GroupError::GROUP_DENIED.unless(self.access.check(self.right, ResourceType::Group, group))
    }

    /// The authorized operations of a group, if they were asked for.
    pub(super) fn operations(&self, is_wanted: bool) -> impl Fn(&str) -> i32 + use<> {
        let access = self.access.clone();
        move |group| {
            if is_wanted { access.operations(ResourceType::Group, group) } else { OPERATIONS_UNKNOWN }
        }
    }

    fn operation(&self, partition: PartitionId, group: String, request: GroupRequest) -> Operation {
        Operation::Group(Box::new(GroupCall {
            partition,
            group,
            client: Arc::clone(&self.client),
            request,
        }))
    }

    pub(super) fn join(&self, request: JoinGroupRequest) -> Plan {
        let (member, version) = (request.member.clone(), self.version);
        let timeout = GroupError::INVALID_SESSION_TIMEOUT.unless(
            self.config
                .session_timeout_ms
                .contains(&request.session_timeout_ms),
        );
        let call = self.call_named(request.group.clone(), GroupRequest::Join(request));
        call_one(call.and_then(|call| timeout.map(|()| call)), move |result| {
            let mut response = match result {
                Ok(GroupResponse::Join(response)) => response,
                other => JoinGroupResponse {
                    error: code(&other),
                    member,
                    ..JoinGroupResponse::default()
                },
            };
            response
                .protocol
                .take_if(|name| name.is_empty() && version >= NULLABLE_PROTOCOL);
            response
        })
    }

    pub(super) fn sync(&self, request: SyncGroupRequest) -> Plan {
        call_one(
            self.call_named(request.group.clone(), GroupRequest::Sync(request)),
            |result| match result {
                Ok(GroupResponse::Sync(response)) => response,
                // Clients do not expect LOAD_IN_PROGRESS here. REBALANCE_IN_PROGRESS makes them rejoin.
                Err(GroupError::LOAD_IN_PROGRESS) => SyncGroupResponse {
                    error: GroupError::REBALANCE_IN_PROGRESS.code,
                    ..SyncGroupResponse::default()
                },
                other => SyncGroupResponse {
                    error: code(&other),
                    ..SyncGroupResponse::default()
                },
            },
        )
    }

    pub(super) fn heartbeat(&self, request: HeartbeatRequest) -> Plan {
        let call = self.call_named(request.group.clone(), GroupRequest::Heartbeat(request));
        call_one(call, |result| HeartbeatResponse {
            throttle_ms: 0,
            error: code(&result),
        })
    }

    pub(super) fn leave(&self, mut request: LeaveGroupRequest) -> Plan {
        let is_single = self.version < BATCHED_LEAVE;
        if is_single {
            request.members.push(LeavingMember {
                member: request.member,
                ..LeavingMember::default()
            });
        }
        let admitted = GroupError::INVALID_REQUEST.unless(request.members.len() <= self.config.max_leaving());
        let call =
            admitted.and_then(|()| self.call_named(request.group, GroupRequest::Leave(request.members)));
        call_one(call, move |result| {
            let (error, members) = match result {
                Ok(GroupResponse::Left(members)) => (
                    members.first().filter(|_| is_single).map_or(0, |only| only.error),
                    members,
                ),
                other => (code(&other), Vec::new()),
            };
            LeaveGroupResponse {
                throttle_ms: 0,
                error,
                members,
            }
        })
    }

    pub(super) fn consumer_heartbeat(&self, request: ConsumerHeartbeatRequest) -> Plan {
        let failed = |result: GroupResult| ConsumerHeartbeatResponse {
            error: code(&result),
            message: message(&result),
            ..ConsumerHeartbeatResponse::default()
        };
        let call = self.authorize(&request.group).and_then(|()| {
            GroupError::TOPIC_DENIED.unless(
                request
                    .topics
                    .iter()
                    .flatten()
                    .all(|topic| self.access.topic(AclOperation::Describe, topic)),
            )?;
            group::validate_consumer_heartbeat(&request, self.version)?;
            self.call(
                request.group.clone(),
                GroupRequest::ConsumerHeartbeat(Box::new(request)),
            )
        });
        let finish = move |handler: &Handler<'_>, mut results: Results| match results.remove(0).into_group() {
            Ok(GroupResponse::ConsumerHeartbeat {
                mut response,
                has_regex,
            }) => {
                // A regular expression may match topics that this member cannot see.
                if has_regex && let Some(assignment) = &mut response.assignment.0 {
                    assignment.topics.retain(|topic| {
                        handler
                            .metadata
                            .topic(topic.id)
                            .is_none_or(|topic| handler.access.sees(&topic.name))
                    });
                }
                Box::new(response) as _
            }
            other => Box::new(failed(other)) as _,
        };
        call.map_or_else(
            |error| Plan::respond(failed(Err(error))),
            |operation| Plan::submit(operation, plan::finish(finish)),
        )
    }

    pub(super) fn describe(&self, request: DescribeGroupsRequest) -> Plan {
        let operations = self.operations(request.operations);
        let reports_missing = self.version >= REPORTS_MISSING;
        let item = move |group: String, result| match result {
            Ok(GroupResponse::Described(described)) => DescribedGroup {
                operations: operations(&group),
                group,
                ..described
            },
            other => {
                let is_missing = code(&other) == GroupError::GROUP_NOT_FOUND.code;
                let unknown = DescribedGroup {
                    group,
                    state: if is_missing { "Dead" } else { "" }.to_owned(),
                    ..DescribedGroup::default()
                };
                if is_missing && !reports_missing {
                    DescribedGroup {
                        operations: operations(&unknown.group),
                        ..unknown
                    }
                } else {
                    DescribedGroup {
                        error: code(&other),
                        message: message(&other),
                        ..unknown
                    }
                }
            }
        };
        let call = |group| self.call(group, GroupRequest::Describe);
        call_each(request.groups, call, item, |groups| DescribeGroupsResponse {
            throttle_ms: 0,
            groups,
        })
    }

    pub(super) fn describe_consumer_groups(&self, request: ConsumerDescribeRequest) -> Plan {
        let access = self.access.clone();
        let sees_topics = move |group: &DescribedConsumerGroup| {
            group
                .members
                .iter()
                .flat_map(|member| member.assignment.topics.iter().chain(&member.target.topics))
                .all(|topic| access.sees(&topic.name))
        };
        let operations = self.operations(request.operations);
        let item = move |group: String, result| match result {
            Ok(GroupResponse::DescribedConsumer(described)) if !sees_topics(&described) => {
                DescribedConsumerGroup {
                    group,
                    error: GroupError::TOPIC_DENIED.code,
                    message: message(&Err(GroupError::TOPIC_DENIED)),
                    ..DescribedConsumerGroup::default()
                }
            }
            Ok(GroupResponse::DescribedConsumer(described)) => DescribedConsumerGroup {
                operations: operations(&group),
                group,
                ..described
            },
            other => DescribedConsumerGroup {
                group,
                error: code(&other),
                message: message(&other),
                ..DescribedConsumerGroup::default()
            },
        };
        let call = |group| self.call_named(group, GroupRequest::DescribeConsumer);
        call_each(request.groups, call, item, |groups| ConsumerDescribeResponse {
            throttle_ms: 0,
            groups,
        })
    }

    pub(super) fn delete(&self, groups: Vec<String>) -> Plan {
        let item = |group, result| DeletedGroup {
            group,
            error: code(&result),
            message: message(&result),
        };
        call_each(
            groups,
            |group| self.call(group, GroupRequest::Delete),
            item,
            |groups| DeleteGroupsResponse {
                throttle_ms: 0,
                groups,
            },
        )
    }

    /// The groups of every partition that this broker leads.
    pub(super) fn list(&self, request: ListGroupsRequest) -> Plan {
        let (access, right) = (self.access.clone(), self.right);
        let sees_all = access.allows_cluster(AclOperation::Describe);
        let sees = move |group: &str| sees_all || access.allows(right, ResourceType::Group, group);
        let [states, types] = [request.states, request.types].map(|names| {
            let names: std::collections::BTreeSet<String> =
                names.iter().map(|name| name.trim().to_lowercase()).collect();
            move |name: &str| names.is_empty() || names.contains(&name.to_lowercase())
        });
        call_all(
            self.view
                .led_partitions(OFFSETS_TOPIC)
                .map(|partition| Ok(self.operation(partition, String::new(), GroupRequest::List))),
            move |results| {
                let mut response = ListGroupsResponse::default();
                for result in results {
                    let Ok(GroupResponse::Listed(groups)) = result else {
                        return ListGroupsResponse {
                            error: GroupError::LOAD_IN_PROGRESS.code,
                            ..ListGroupsResponse::default()
                        };
                    };
                    response.groups.extend(groups.into_iter().filter(|group| {
                        states(&group.state) && types(&group.group_type) && sees(&group.group)
                    }));
                }
                response
            },
        )
    }
}

/// One call and one item of the response for each distinct group: a small request must not have a huge response.
pub(super) fn call_each<I, T: Field + 'static>(
    mut groups: Vec<String>,
    call: impl Fn(String) -> Call,
    item: impl Fn(String, GroupResult) -> I + 'static,
    response: impl FnOnce(Vec<I>) -> T + 'static,
) -> Plan {
    dedup_by_name(&mut groups, Clone::clone);
    call_all(groups.clone().into_iter().map(call), move |results| {
        response(
            groups
                .into_iter()
                .zip(results)
                .map(|(group, result)| item(group, result))
                .collect(),
        )
    })
}
