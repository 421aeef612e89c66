//! ApiVersions, Metadata, DescribeCluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use ringfence_protocol::acl::{AclOperation, ResourceType};
use ringfence_protocol::kafka;
use ringfence_protocol::kafka::metadata::{
    ApiVersionsRequest, ApiVersionsResponse, BrokerDescribed, DescribeClusterRequest,
    DescribeClusterResponse, MetadataBroker, MetadataPartition, MetadataRequest, MetadataResponse,
    MetadataTopic, OPERATIONS_UNKNOWN, TopicNamed,
};
use ringfence_protocol::native::CreateTopic;
use ringfence_protocol::topic_name::{KRAFT_TOPIC, check_topic_name};

use super::handler::{Handler, code, or_minus_1, outcome};
use super::plan::{Plan, finish};
use super::sliced::{self, SlicedResponse};
use super::topics::check_name;
use crate::frontend::native_access::DENIED;
use crate::metadata::records::PartitionRecord;
use crate::metadata::topic::Topic;
use crate::metadata::topic::command::{Creation, TopicCommand};
use crate::{NodeId, PartitionId, TopicId, WireError};

/// The maximum number of topics that one request auto-creates.
const MAX_AUTO_CREATED: usize = 100;

/// The usual sizes in a response.
const TOPIC_BYTES: usize = 64;
const PARTITION_BYTES: usize = 40;
/// Endpoint types (KIP-919). A broker serves only `BROKERS`.
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;
const MISMATCHED_ENDPOINT_TYPE: i16 = 114;
const UNSUPPORTED_ENDPOINT_TYPE: i16 = 115;
const REPLICA_NOT_AVAILABLE: i16 = 9;
/// The client's metadata is stale: another broker has this address now.
const REBOOTSTRAP_REQUIRED: i16 = 129;

/// Metadata version 0 lists only live replicas, and reports the others with an error.
fn without_offline_replicas(mut partition: MetadataPartition) -> MetadataPartition {
    let offline = &partition.offline;
    partition.replicas.retain(|node| !offline.contains(node));
    partition.isr.retain(|node| !offline.contains(node));
    if partition.error == 0 && !offline.is_empty() {
        partition.error = REPLICA_NOT_AVAILABLE;
    }
    partition
}

/// Its wrappers name it in their version, or are Confluent's.
pub(super) fn is_librdkafka(request: &ApiVersionsRequest) -> bool {
    request.software.starts_with("confluent-kafka")
        || [&request.software, &request.software_version]
            .iter()
            .any(|text| text.contains("rdkafka"))
}

impl Handler<'_> {
    pub(super) fn api_versions(&self, request: ApiVersionsRequest) -> Plan {
        let is_this = |cluster: &str, node: i32| {
            cluster == self.metadata.node().cluster.to_string() && self.view().is_this_node(node)
        };
        let error = match (request.cluster, Some(request.node).filter(|node| *node != -1)) {
            (None, None) => return Plan::respond(kafka::features()),
            (Some(cluster), Some(node)) if is_this(&cluster, node) => {
                return Plan::respond(kafka::features());
            }
            (Some(_), Some(_)) => REBOOTSTRAP_REQUIRED,
            _ => WireError::InvalidRequest.code(),
        };
        Plan::respond(ApiVersionsResponse {
            error,
            ..ApiVersionsResponse::default()
        })
    }

    pub(super) fn metadata(&self, right: AclOperation, mut request: MetadataRequest) -> Plan {
        // Deduplicate, so that a small request cannot have a huge response.
        let mut seen = BTreeSet::new();
        if let Some(topics) = &mut request.topics {
            topics.retain(|topic| {
                // An id takes precedence over any name.
                let name = topic.name.clone().filter(|_| topic.id == TopicId::default());
                seen.insert((topic.id, name))
            });
        }
        let all = match &request.topics {
            None => true,
            Some(topics) => topics.is_empty() && self.version == 0,
        };
        let missing = if request.create_missing && self.metadata.node().creates_topics {
            self.missing(request.topics.as_deref().unwrap_or_default())
        } else {
            Vec::new()
        };
        let (mut missing, denied): (Vec<String>, Vec<String>) = missing
            .into_iter()
            .partition(|name| self.access.sees(name) && self.access.may_create(name));
        missing.retain(|name| check_topic_name(name).is_ok() && name != KRAFT_TOPIC);
        if missing.is_empty() && denied.is_empty() {
            return Plan::Sliced(self.metadata_response(right, request, all, Vec::new()));
        }
        let create = |name: &String| {
            TopicCommand::Create(Creation::from(CreateTopic {
                name: name.clone(),
                partitions: 0,
                replication_factor: 0,
                assignment: Vec::new(),
                settings: Vec::new(),
                validate_only: false,
            }))
        };
        let requests = missing.iter().map(create).collect();
        let respond = finish(move |handler: &Handler<'_>, results| {
            let refused = missing
                .into_iter()
                .zip(results.iter().map(|result| outcome(Some(result)).error));
            let refused = refused.filter(|(_, error)| *error != 0).map(|(name, error)| {
                // Another client may have created the topic, and this broker will learn of it soon. A drive
                // that hangs may recover.
                let is_transient = WireError::from_code(error).is_some_and(|error| {
                    error.retriable()
                        || matches!(
                            error,
                            WireError::TopicAlreadyExists | WireError::InvalidReplicaAssignment
                        )
                });
                (
                    name,
                    if is_transient { WireError::LeaderNotAvailable.code() } else { error },
                )
            });
            let mut refused: Vec<(String, i16)> = refused
                .chain(denied.into_iter().map(|name| (name, DENIED.code())))
                .collect();
            refused.sort_unstable();
            handler
                .metadata_response(right, request, all, refused)
                .whole(handler)
        });
        Plan::admin(requests, respond)
    }

    /// librdkafka since 2.10 never sends its TxnOffsetCommit if Metadata drops the group coordinator that it has cached.
    /// While that broker is listed, the failed connections make it look for the new one.
    fn listed_brokers(&self) -> Vec<MetadataBroker> {
        let mut brokers = self.view().brokers();
        if self.is_librdkafka {
            let recent = self.metadata.fenced_brokers().recent(self.now);
            brokers.extend(recent.flat_map(|broker| self.view().present(broker)));
        }
        brokers
    }

    /// The requested names that no topic has.
    fn missing(&self, topics: &[TopicNamed]) -> Vec<String> {
        let names = topics.iter().filter(|topic| topic.id == TopicId::default());
        let names = names.filter_map(|topic| topic.name.clone());
        let mut missing: Vec<String> = names.filter(|name| self.metadata.named(name).is_none()).collect();
        missing.sort_unstable();
        missing.dedup();
        missing.truncate(MAX_AUTO_CREATED);
        missing
    }

    /// `refused` has the name and error of each topic that could not be auto-created, sorted by name.
    fn metadata_response(
        &self,
        right: AclOperation,
        request: MetadataRequest,
        all: bool,
        refused: Vec<(String, i16)>,
    ) -> Box<dyn SlicedResponse> {
        let MetadataRequest {
            topic_operations,
            cluster_operations,
            ..
        } = request;
        let with_operations = move |handler: &Handler<'_>, mut topic: MetadataTopic| {
            if topic_operations && topic.error != DENIED.code() {
                topic.operations = handler
                    .access
                    .operations(ResourceType::Topic, topic.name.as_deref().unwrap_or_default());
            }
            topic
        };
        let respond = move |handler: &Handler<'_>, topics| MetadataResponse {
            throttle_ms: 0,
            brokers: handler.listed_brokers(),
            cluster: Some(handler.metadata.node().cluster.to_string()),
            controller: handler.view().controller(),
            topics,
            cluster_operations: if cluster_operations {
                handler.access.cluster_operations()
            } else {
                OPERATIONS_UNKNOWN
            },
            error: 0,
        };
        let size = |topic: &Topic| TOPIC_BYTES + topic.partitions.len() * PARTITION_BYTES;
        if all {
            let visible = self
                .metadata
                .topics()
                .filter(|topic| self.access.sees(&topic.name));
            let mut topics = Vec::from_iter(visible.map(|topic| (Arc::clone(topic), size(topic))));
            topics.sort_unstable_by(|(a, _), (b, _)| a.name.cmp(&b.name));
            return sliced::response(
                topics,
                move |handler, topic| {
                    with_operations(
                        handler,
                        handler.describe_topic(handler.metadata.topic(topic.id).unwrap_or(&topic)),
                    )
                },
                respond,
            );
        }
        let topics = request.topics.into_iter().flatten().map(|named| {
            let bytes = self
                .resolve_topic(named.name.as_deref().unwrap_or_default(), named.id)
                .map_or(TOPIC_BYTES, size);
            (named, bytes)
        });
        sliced::response(
            topics.collect(),
            move |handler, named| {
                with_operations(handler, handler.describe_named_topic(right, &named, &refused))
            },
            respond,
        )
    }

    fn describe_named_topic(
        &self,
        right: AclOperation,
        named: &TopicNamed,
        refused: &[(String, i16)],
    ) -> MetadataTopic {
        let by_name = named.id == TopicId::default();
        let name = named.name.clone().filter(|_| by_name);
        let found = match &name {
            Some(name) => self.metadata.named(name),
            None => self.metadata.topic(named.id),
        };
        if found
            .map(|topic| &topic.name)
            .or(name.as_ref())
            .is_some_and(|name| !self.access.topic(right, name))
        {
            return MetadataTopic {
                error: DENIED.code(),
                name,
                id: named.id,
                ..MetadataTopic::default()
            };
        }
        if let Some(topic) = found {
            return self.describe_topic(topic);
        }
        let position = |name: &String| refused.binary_search_by(|(other, _)| other.cmp(name)).ok();
        let why = name
            .as_ref()
            .and_then(position)
            .map(|position| &refused[position]);
        let error = match &name {
            Some(name) if why.is_none() && check_name(name).is_err() => WireError::InvalidTopic.code(),
            Some(_) => why.map_or(WireError::UnknownTopicOrPartition.code(), |(_, error)| *error),
            None => WireError::UnknownTopicId.code(),
        };
        MetadataTopic {
            error,
            name,
            id: named.id,
            ..MetadataTopic::default()
        }
    }

    fn describe_topic(&self, topic: &Topic) -> MetadataTopic {
        let partitions = (0u32..).zip(&topic.partitions).map(|(index, record)| {
            let at = PartitionId {
                topic: topic.id,
                index,
            };
            match self.version {
                0 => without_offline_replicas(self.describe_partition(at, record)),
                _ => self.describe_partition(at, record),
            }
        });
        MetadataTopic {
            error: 0,
            name: Some(topic.name.clone()),
            id: topic.id,
            internal: ringfence_protocol::topic_name::is_internal_topic(&topic.name),
            partitions: partitions.collect(),
            operations: OPERATIONS_UNKNOWN,
        }
    }

    pub(super) fn describe_partition(&self, at: PartitionId, record: &PartitionRecord) -> MetadataPartition {
        let nodes = |ids: &[NodeId]| self.view().replicas(ids, at);
        let is_gone = |node: &&NodeId| {
            !self.metadata.brokers().is_empty() && !self.metadata.brokers().contains_key(node)
        };
        let is_offline = |node: &&NodeId| is_gone(node) || self.metadata.is_on_failed_drive(**node, at);
        let offline: Vec<NodeId> = record.replicas.iter().filter(is_offline).copied().collect();
        let leader = self.view().leader(record.leader, at);
        MetadataPartition {
            error: code(leader.is_none().then_some(WireError::LeaderNotAvailable)),
            index: or_minus_1(Some(at.index)),
            leader: leader.unwrap_or(-1),
            leader_epoch: or_minus_1(Some(record.leader_epoch)),
            replicas: nodes(&record.replicas),
            isr: nodes(&record.isr),
            offline: nodes(&offline),
        }
    }

    pub(super) fn describe_cluster(&self, request: &DescribeClusterRequest) -> Plan {
        if request.endpoints != BROKERS {
            let response = DescribeClusterResponse {
                error: match request.endpoints {
                    CONTROLLERS => MISMATCHED_ENDPOINT_TYPE,
                    _ => UNSUPPORTED_ENDPOINT_TYPE,
                },
                message: Some("controller endpoints are not available from a broker".to_owned()),
                endpoints: request.endpoints,
                ..DescribeClusterResponse::default()
            };
            return Plan::respond(response);
        }
        let live = self.view().brokers().into_iter().map(|broker| (broker, false));
        let fenced = request.fenced.then(|| self.view().fenced_brokers());
        let fenced = fenced.into_iter().flatten().map(|broker| (broker, true));
        let brokers = live.chain(fenced).map(|(broker, fenced)| BrokerDescribed {
            node: broker.node,
            host: broker.host,
            port: broker.port,
            rack: broker.rack,
            fenced,
        });
        let response = DescribeClusterResponse {
            endpoints: request.endpoints,
            cluster: self.metadata.node().cluster.to_string(),
            controller: self.view().controller(),
            brokers: brokers.collect(),
            operations: if request.operations {
                self.access.cluster_operations()
            } else {
                OPERATIONS_UNKNOWN
            },
            ..DescribeClusterResponse::default()
        };
        Plan::respond(response)
    }
}
