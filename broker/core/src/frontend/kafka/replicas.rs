//! ElectLeaders, AlterPartitionReassignments, ListPartitionReassignments, DescribeLogDirs, UnregisterBroker.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_protocol::acl::{AclOperation, CLUSTER_AUTHORIZATION_FAILED};
use ringfence_protocol::drives::Drives;
use ringfence_protocol::kafka::offsets::TopicIndexes;
use ringfence_protocol::kafka::replicas::{
    AlterLogDirsRequest, AlterLogDirsResponse, AlterReassignmentsRequest, AlterReassignmentsResponse,
    ElectLeadersRequest, ElectLeadersResponse, ListReassignmentsRequest, ListReassignmentsResponse,
    LogDirsRequest, LogDirsResponse, PartitionMoving, PartitionPlaced, PartitionResult, PartitionSize,
    PartitionToMove, TopicElected, TopicMoved, TopicMoving, TopicPlaced, TopicSizes, UnregisterBrokerRequest,
    UnregisterBrokerResponse,
};
use ringfence_protocol::native::{
    ClusterInfo, ElectRequest, ElectionKind, ForgetBroker, Move, ReassignRequest, Refusal, Request, Response,
};

use super::handler::{Handler, code, code_and_message, or_minus_1, outcome, single_result};
use super::log_dirs;
use super::plan::{Plan, finish};
use crate::frontend::operation::OperationResult;
use crate::metadata::records::PartitionRecord;
use crate::metadata::topic::Topic;
use crate::metadata::topic::command::AdminCommand;
use crate::{BufSlice, NodeId, PartitionId, TopicId, WireError};

/// A broker has one data directory.
const LOG_DIR_NOT_FOUND: i16 = 57;
const REPLICA_NOT_AVAILABLE: i16 = 9;
const BROKER_ID_NOT_REGISTERED: i16 = WireError::BrokerIdNotRegistered as i16;

/// Election types.
const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// A topic's partitions, each with its refusal if that is known at once.
type Pending = (String, Vec<(i32, Option<Refusal>)>);

/// The response entry for one partition.
fn result(index: i32, refusal: Option<&Refusal>) -> PartitionResult {
    let (error, message) = refusal.map_or((0, None), code_and_message);
    PartitionResult {
        index,
        error,
        message,
    }
}

/// Looks up a partition index from the wire.
fn record(topic: Option<&Topic>, index: i32) -> Result<&PartitionRecord, Refusal> {
    let index = usize::try_from(index).unwrap_or(usize::MAX);
    let record = topic.and_then(|topic| topic.partitions.get(index));
    record.ok_or_else(|| Refusal::of(WireError::UnknownTopicOrPartition))
}

fn denied(index: i32) -> PartitionResult {
    PartitionResult {
        index,
        error: CLUSTER_AUTHORIZATION_FAILED,
        message: None,
    }
}

impl Handler<'_> {
    pub(super) fn elect(&self, right: AclOperation, request: ElectLeadersRequest) -> Plan {
        if !self.access.cluster(right) {
            return Plan::respond(ElectLeadersResponse {
                error: CLUSTER_AUTHORIZATION_FAILED,
                topics: request
                    .topics
                    .into_iter()
                    .flatten()
                    .map(|topic| TopicElected {
                        name: topic.name,
                        partitions: topic.partitions.into_iter().map(denied).collect(),
                    })
                    .collect(),
                ..ElectLeadersResponse::default()
            });
        }
        let timeout_ms = request.timeout_ms;
        let kind = match request.kind {
            UNCLEAN => ElectionKind::Unclean,
            PREFERRED => ElectionKind::Preferred,
            // Kafka checks the type only if there is something to elect.
            _ if request.topics.as_ref().is_some_and(Vec::is_empty) => ElectionKind::Preferred,
            _ => {
                let response = ElectLeadersResponse {
                    error: WireError::InvalidRequest.code(),
                    ..ElectLeadersResponse::default()
                };
                return Plan::respond(response);
            }
        };
        let all = request.topics.is_none();
        let every = |topic: &std::sync::Arc<Topic>| TopicIndexes {
            name: topic.name.clone(),
            partitions: (0..topic.partitions.len() as i32).collect(),
        };
        let wanted = request
            .topics
            .unwrap_or_else(|| self.metadata.topics().map(every).collect());
        let (mut requests, mut pending): (Vec<Request<BufSlice>>, Vec<Pending>) = (Vec::new(), Vec::new());
        for TopicIndexes { name, partitions } in wanted {
            let topic = self.metadata.named(&name).map(|topic| &**topic);
            let partitions: BTreeSet<i32> = partitions.into_iter().collect();
            let checked = partitions.into_iter().map(|index| {
                let refusal = record(topic, index).and_then(|record| needs_election(record, kind));
                (index, refusal.err())
            });
            // A request for all partitions omits those that need no election.
            let idle = |refusal: &Refusal| refusal.error == Some(WireError::ElectionNotNeeded);
            let checked: Vec<_> = checked
                .filter(|(_, refusal)| !(all && refusal.as_ref().is_some_and(idle)))
                .collect();
            let open = checked.iter().filter(|(_, refusal)| refusal.is_none());
            let open: Vec<u32> = open.map(|(index, _)| index.cast_unsigned()).collect();
            if !open.is_empty() {
                requests.push(Request::Elect(ElectRequest {
                    kind,
                    topic: name.clone(),
                    partitions: open,
                }));
            }
            if !checked.is_empty() {
                pending.push((name, checked));
            }
        }
        let respond = finish(move |_: &Handler<'_>, responses| {
            let mut responses = responses.into_iter();
            let topics = pending.into_iter().map(|(name, partitions)| {
                let asked_for = partitions.iter().any(|(_, refusal)| refusal.is_none());
                let response = asked_for.then(|| responses.next()).flatten().map(by_partition);
                TopicElected {
                    name,
                    partitions: partitions
                        .into_iter()
                        .map(|(index, refusal)| match refusal {
                            Some(refusal) => result(index, Some(&refusal)),
                            None => elected(index, response.as_ref()),
                        })
                        .collect(),
                }
            });
            Box::new(ElectLeadersResponse {
                topics: topics.collect(),
                ..ElectLeadersResponse::default()
            }) as _
        });
        Plan::admin(requests.into_iter().map(AdminCommand::Other).collect(), respond).within(timeout_ms)
    }

    pub(super) fn reassign(&self, right: AclOperation, request: AlterReassignmentsRequest) -> Plan {
        if !self.access.cluster(right) {
            return Plan::respond(AlterReassignmentsResponse {
                error: CLUSTER_AUTHORIZATION_FAILED,
                topics: request
                    .topics
                    .into_iter()
                    .map(|topic| TopicMoved {
                        name: topic.name,
                        partitions: topic.partitions.iter().map(|part| denied(part.index)).collect(),
                    })
                    .collect(),
                ..AlterReassignmentsResponse::default()
            });
        }
        let timeout_ms = request.timeout_ms;
        let other_factor = request.other_factor;
        let (mut requests, mut pending): (Vec<Request<BufSlice>>, Vec<_>) = (Vec::new(), Vec::new());
        for topic in request.topics {
            let known = self.metadata.named(&topic.name).map(|topic| &**topic);
            let mut moves = Vec::new();
            let checked = topic.partitions.iter().map(|part| {
                let reassignment = record(known, part.index)
                    .and_then(|record| self.validate_move(record, part, other_factor));
                let refusal = reassignment.map(|reassignment| moves.extend(reassignment)).err();
                (part.index, refusal)
            });
            let checked: Vec<(i32, Option<Refusal>)> = checked.collect();
            let asked_for = !moves.is_empty();
            if asked_for {
                requests.push(Request::Reassign(ReassignRequest {
                    topic: topic.name.clone(),
                    moves,
                }));
            }
            pending.push((topic.name, checked, asked_for));
        }
        let respond = finish(move |_: &Handler<'_>, responses| {
            let mut responses = responses.into_iter();
            let topics = pending.into_iter().map(|(name, partitions, asked_for)| {
                let response = asked_for.then(|| responses.next()).flatten();
                let refused = match &response {
                    Some(OperationResult::Refused(refusal)) => Some(refusal),
                    _ => None,
                };
                let partitions = partitions.iter();
                TopicMoved {
                    name,
                    partitions: partitions
                        .map(|(index, refusal)| result(*index, refusal.as_ref().or(refused)))
                        .collect(),
                }
            });
            Box::new(AlterReassignmentsResponse {
                other_factor,
                topics: topics.collect(),
                ..AlterReassignmentsResponse::default()
            }) as _
        });
        Plan::admin(requests.into_iter().map(AdminCommand::Other).collect(), respond).within(timeout_ms)
    }

    /// Validates a reassignment; `None` if the partition already has these replicas.
    fn validate_move(
        &self,
        record: &PartitionRecord,
        part: &PartitionToMove,
        other_factor: bool,
    ) -> Result<Option<Move>, Refusal> {
        let invalid = |message: String| Err(Refusal::because(WireError::InvalidReplicaAssignment, message));
        let replicas = part.replicas.clone();
        if replicas.is_none() && record.adding.is_empty() && record.removing.is_empty() {
            return Err(Refusal::of(WireError::NoReassignmentInProgress));
        }
        let mut nodes = Vec::new();
        for node in replicas.iter().flatten() {
            match u32::try_from(self.view().node_of(*node))
                .ok()
                .map(NodeId)
                .filter(|node| self.is_broker(*node))
            {
                Some(node) if nodes.contains(&node) => {
                    return invalid(format!("broker {node} is named twice"));
                }
                Some(node) => nodes.push(node),
                None => return invalid(format!("broker {node} is not in the cluster, or is offline")),
            }
        }
        if replicas.is_some_and(|replicas| replicas.is_empty()) {
            return invalid("a partition needs at least one replica".to_owned());
        }
        let present = record.replicas.len() - record.adding.len();
        if !other_factor && !nodes.is_empty() && nodes.len() != present {
            let message =
                format!("the partition has {present} replicas, and the request forbids changing that");
            return Err(Refusal::because(WireError::InvalidReplicationFactor, message));
        }
        let settled = record.adding.is_empty() && record.removing.is_empty();
        if settled && nodes == record.replicas {
            return Ok(None);
        }
        Ok(Some(Move {
            partition: part.index.cast_unsigned(),
            replicas: nodes,
        }))
    }

    fn is_broker(&self, node: NodeId) -> bool {
        self.metadata.brokers().contains_key(&node) || node == self.metadata.node().node
    }

    pub(super) fn reassignments(&self, right: AclOperation, request: &ListReassignmentsRequest) -> Plan {
        if !self.access.cluster(right) {
            return Plan::respond(ListReassignmentsResponse {
                error: CLUSTER_AUTHORIZATION_FAILED,
                ..ListReassignmentsResponse::default()
            });
        }
        let wanted = request.topics.as_deref().map(pairs);
        let is_wanted = |topic: &Topic, index: i32| {
            let wanted = wanted.as_ref();
            wanted.is_none_or(|wanted| wanted.contains(&(&*topic.name, index)))
        };
        let topics = self.metadata.topics().map(|topic| {
            let partitions = (0i32..).zip(&topic.partitions);
            let moving = partitions.filter(|(index, record)| {
                let moves = !record.adding.is_empty() || !record.removing.is_empty();
                moves && is_wanted(topic, *index)
            });
            let nodes = |ids: &[NodeId], index: i32| {
                let at = PartitionId {
                    topic: topic.id,
                    index: index.cast_unsigned(),
                };
                self.view().replicas(ids, at)
            };
            let moving = moving.map(|(index, record)| PartitionMoving {
                index,
                replicas: nodes(&record.replicas, index),
                adding: nodes(&record.adding, index),
                removing: nodes(&record.removing, index),
            });
            TopicMoving {
                name: topic.name.clone(),
                partitions: moving.collect(),
            }
        });
        let mut topics: Vec<TopicMoving> = topics.filter(|topic| !topic.partitions.is_empty()).collect();
        topics.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        let response = ListReassignmentsResponse {
            topics,
            ..ListReassignmentsResponse::default()
        };
        Plan::respond(response)
    }

    /// A partition cannot change its directory, so this only validates. Kafka's reassignment tool sends the current directories
    /// on a rollback.
    pub(super) fn alter_log_dirs(&self, right: AclOperation, request: AlterLogDirsRequest) -> Plan {
        let is_allowed = self.access.cluster(right);
        let error = |path: &str, topic: Option<&Topic>, index: i32| match record(topic, index) {
            _ if !is_allowed => CLUSTER_AUTHORIZATION_FAILED,
            _ if !log_dirs::exists(self.metadata.node(), path) => LOG_DIR_NOT_FOUND,
            Ok(record) if record.replicas.contains(&self.metadata.node().node) => {
                let (topic, index) = (topic.map(|it| it.id).unwrap_or_default(), index.unsigned_abs());
                log_dirs::check_move(
                    self.metadata,
                    ringfence_engine::types::PartitionId { topic, index },
                    path,
                )
            }
            Ok(_) => REPLICA_NOT_AVAILABLE,
            Err(refusal) => code(refusal.error),
        };
        let topics = request.dirs.iter().flat_map(|dir| {
            dir.topics.iter().map(|topic| {
                let known = self.metadata.named(&topic.name).map(|topic| &**topic);
                let placed = |&index: &i32| PartitionPlaced {
                    index,
                    error: error(&dir.path, known, index),
                };
                TopicPlaced {
                    name: topic.name.clone(),
                    partitions: topic.partitions.iter().map(placed).collect(),
                }
            })
        });
        let response = AlterLogDirsResponse {
            throttle_ms: 0,
            topics: topics.collect(),
        };
        Plan::respond(response)
    }

    pub(super) fn unregister_broker(&self, right: AclOperation, request: &UnregisterBrokerRequest) -> Plan {
        let response = |error, message| UnregisterBrokerResponse {
            throttle_ms: 0,
            error,
            message,
        };
        if !self.access.cluster(right) {
            return Plan::respond(response(CLUSTER_AUTHORIZATION_FAILED, None));
        }
        let id = self.view().node_of(request.node);
        let unknown = Some(Refusal::unknown_broker(id).message);
        let node = match u32::try_from(id) {
            Ok(node) if self.metadata.is_clustered() => node,
            Ok(_) if self.view().is_this_node(id) => {
                let message = format!("broker {id} is a single node; there is no cluster to remove it from");
                return Plan::respond(response(WireError::InvalidRequest.code(), Some(message)));
            }
            _ => return Plan::respond(response(BROKER_ID_NOT_REGISTERED, unknown)),
        };
        let respond = finish(move |_, results| {
            let outcome = outcome(results.first());
            let is_unknown = outcome.error == BROKER_ID_NOT_REGISTERED;
            Box::new(response(
                outcome.error,
                if is_unknown { unknown } else { outcome.message },
            ))
        });
        Plan::admin(
            vec![AdminCommand::Other(Request::ForgetBroker(ForgetBroker {
                node: NodeId(node),
            }))],
            respond,
        )
    }

    pub(super) fn log_dirs(&self, right: AclOperation, request: LogDirsRequest) -> Plan {
        if !self.access.cluster(right) {
            return Plan::respond(LogDirsResponse {
                error: CLUSTER_AUTHORIZATION_FAILED,
                ..LogDirsResponse::default()
            });
        }
        let respond = finish(move |handler: &Handler<'_>, responses| {
            let info = single_result(responses, |response| match response.into_admin() {
                Ok(Response::ClusterInfo(info)) => Some(info),
                _ => None,
            });
            let info = info.map(|mut info| {
                info.partitions
                    .retain(|replica| handler.view().hosts(replica.partition));
                info
            });
            Box::new(LogDirsResponse {
                throttle_ms: 0,
                error: 0,
                dirs: log_dirs::describe(handler.metadata.node(), &info, |info, drive| {
                    sizes(info, drive, request.topics.as_deref())
                }),
            }) as _
        });
        Plan::admin(vec![AdminCommand::Other(Request::ClusterInfo)], respond)
    }
}

/// Fails with `ElectionNotNeeded` if the election would change nothing.
fn needs_election(record: &PartitionRecord, kind: ElectionKind) -> Result<(), Refusal> {
    let settled = match kind {
        ElectionKind::Preferred => {
            record.leader.is_some() && record.leader == record.replicas.first().copied()
        }
        ElectionKind::Unclean | ElectionKind::Truncating => record.leader.is_some(),
    };
    if settled { Err(Refusal::of(WireError::ElectionNotNeeded)) } else { Ok(()) }
}

/// The election errors by partition, or why the whole request failed.
fn by_partition(response: OperationResult) -> Result<BTreeMap<u32, Option<WireError>>, Refusal> {
    match response.into_admin()? {
        Response::Elect(results) => Ok(results
            .into_iter()
            .map(|result| (result.partition, result.error))
            .collect()),
        _ => Err(Refusal::of(WireError::UnknownServerError)),
    }
}

fn elected(
    index: i32,
    response: Option<&Result<BTreeMap<u32, Option<WireError>>, Refusal>>,
) -> PartitionResult {
    match response {
        Some(Ok(errors)) => {
            let error = errors.get(&index.cast_unsigned()).copied().flatten();
            result(index, error.map(Refusal::of).as_ref())
        }
        Some(Err(refusal)) => result(index, Some(refusal)),
        None => result(index, Some(&Refusal::of(WireError::UnknownServerError))),
    }
}

fn pairs(topics: &[TopicIndexes]) -> BTreeSet<(&str, i32)> {
    let pairs = topics.iter().flat_map(|topic| {
        let indexes = topic.partitions.iter();
        indexes.map(|index| (&*topic.name, *index))
    });
    pairs.collect()
}

/// The sizes of this broker's replicas of the requested partitions.
fn sizes(info: &ClusterInfo, drive: Drives, wanted: Option<&[TopicIndexes]>) -> Vec<TopicSizes> {
    let names: BTreeMap<TopicId, &str> = info.topics.iter().map(|topic| (topic.id, &*topic.name)).collect();
    let wanted = wanted.map(pairs);
    let mut topics: BTreeMap<&str, Vec<PartitionSize>> = BTreeMap::new();
    for status in info.partitions.iter().filter(|it| drive.holds(it.partition)) {
        let index = or_minus_1(Some(status.partition.index));
        let name = names.get(&status.partition.topic);
        let Some(name) = name.filter(|_| status.log_start.is_some()) else {
            continue;
        };
        if wanted
            .as_ref()
            .is_none_or(|wanted| wanted.contains(&(*name, index)))
        {
            topics.entry(name).or_default().push(PartitionSize {
                index,
                bytes: status.bytes.cast_signed(),
                lag: 0,
                future: false,
            });
        }
    }
    let topics = topics.into_iter();
    topics
        .map(|(name, partitions)| TopicSizes {
            name: name.to_owned(),
            partitions,
        })
        .collect()
}
