//! CreateTopics, DeleteTopics, CreatePartitions.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_protocol::acl::{AclOperation, ResourceType};
use ringfence_protocol::kafka::topics::{
    CreatableTopic, CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest,
    CreateTopicsResponse, CreatedTopic, CreatedTopicConfig, DeleteTopicsRequest, DeleteTopicsResponse,
    TopicDeleted, TopicGrown, TopicToGrow,
};
use ringfence_protocol::native::{AddPartitions, CreateTopic, DeleteTopic, Refusal, Setting};
use ringfence_protocol::topic_name::{TopicNameError, check_topic_name};

use super::broker_view::BrokerView;
use super::configs::{RESOURCE_BYTES, parse_settings};
use super::handler::{AdminItem, Handler, Outcome, refused};
use super::plan::{Body, Plan};
use super::sliced;
use crate::frontend::native_access::{DENIED, denial, require_topic};
use crate::metadata::topic::command::{Creation, TopicCommand};
use crate::metadata::validation::TopicError;
use crate::metadata_cache::MetadataCache;
use crate::security::Access;
use crate::settings::describe::{Described, Describer};
use crate::{NodeId, TopicId, WireError};

const TWICE: &str = "the topic is named twice in this request";
const NAME_AND_ID: &str = "a topic needs either its name or its id";
const GAPS: &str = "the assignment must list each partition once, starting at 0";

/// A request that validates more topics gets none of their settings, which would be a hundred times its size.
const MAX_PREVIEWED_TOPICS: usize = 10_000;
/// The memory of one topic's settings, which lowers that limit on a small broker.
const PREVIEW_BYTES: usize = 8 << 10;

/// From this version on clients know that deletion may be disabled.
const KNOWS_DISABLED: i16 = 3;

/// Checks that a caller may delete the topic with this name or id.
type DeletionRight = fn(&Access, &MetadataCache, &str, TopicId) -> Result<(), Refusal>;

/// Keeps the first item of each name, because clients reject a response that has a name twice. Returns the repeated
/// names.
pub(super) fn dedup_by_name<T, N: Ord + Clone>(items: &mut Vec<T>, name: impl Fn(&T) -> N) -> BTreeSet<N> {
    let (mut seen, mut twice) = (BTreeSet::new(), BTreeSet::new());
    items.retain(|item| {
        let name = name(item);
        let is_first = seen.insert(name.clone());
        if !is_first {
            twice.insert(name);
        }
        is_first
    });
    twice
}

/// Refuses a name that no topic can have. Kafka's internal topics have valid names; they just do not exist.
pub(super) fn check_name(name: &str) -> Result<(), Refusal> {
    match check_topic_name(name) {
        Ok(()) | Err(TopicNameError::Reserved(_)) => Ok(()),
        Err(error) => Err(TopicError::from(error).refusal()),
    }
}

impl Handler<'_> {
    pub(super) fn create_topics(
        &self,
        right: fn(&Access, &str) -> bool,
        mut request: CreateTopicsRequest,
    ) -> Plan {
        let timeout_ms = request.timeout_ms;
        let twice = dedup_by_name(&mut request.topics, |topic| topic.name.clone());
        let validate_only = request.validate_only;
        let admin_items = request
            .topics
            .iter()
            .map(|topic| match twice.contains(&topic.name) {
                true => Err(Refusal::because(WireError::InvalidRequest, TWICE)),
                false if !right(&self.access, &topic.name) => {
                    Err(denial(&self.access, AclOperation::Create, "the topic"))
                }
                false => creation_request(self.view(), topic, validate_only),
            });
        let admin_items = admin_items.collect();
        let max_previewed = MAX_PREVIEWED_TOPICS.min(self.metadata.request_memory() / PREVIEW_BYTES);
        let omits_settings = validate_only && request.topics.len() > max_previewed;
        let describe = move |handler: &Handler<'_>, (topic, mut outcome): (CreatableTopic, Outcome)| {
            // Programs that create a topic unless it exists rely on this error taking precedence.
            if is_invalid(&outcome)
                && !twice.contains(&topic.name)
                && handler.metadata.named(&topic.name).is_some()
            {
                outcome = refused(&TopicError::Exists(topic.name.clone()).refusal());
            }
            handler.created(topic, outcome, omits_settings)
        };
        let respond = move |_: &Handler<'_>, outcomes: Vec<_>| {
            let topics = request
                .topics
                .into_iter()
                .zip(outcomes)
                .map(|it| (it, RESOURCE_BYTES));
            Body::Sliced(sliced::response(topics.collect(), describe, |_, topics| {
                CreateTopicsResponse {
                    throttle_ms: 0,
                    topics,
                }
            }))
        };
        Plan::admin_each_with(admin_items, respond).within(timeout_ms)
    }

    /// The result for one topic, with the settings that it has or would have.
    fn created(&self, requested: CreatableTopic, outcome: Outcome, omits_settings: bool) -> CreatedTopic {
        let Outcome {
            error,
            message,
            created: shape,
        } = outcome;
        let id = shape.as_ref().map_or(TopicId::default(), |shape| shape.id);
        let is_hidden = shape.is_some()
            && !self.access.allows(
                AclOperation::DescribeConfigs,
                ResourceType::Topic,
                &requested.name,
            );
        let shape = shape.filter(|_| !is_hidden);
        let describer = Describer::live(self.metadata.live_settings());
        let settings = shape.as_ref().map(|shape| match self.metadata.topic(shape.id) {
            Some(topic) => describer.topic(&topic.config, &topic.settings, &topic.fallbacks),
            None if omits_settings => Vec::new(),
            None => {
                let mut config = settings(&requested)
                    .and_then(|given| parse_settings(&given))
                    .unwrap_or_default();
                let min_isr = self.metadata.live_settings().min_isr();
                min_isr.apply(&requested.name, shape.replication_factor, &mut config);
                let settings = config.over(&self.metadata.settings().topic_defaults);
                describer.topic(&config, &settings, &Default::default())
            }
        });
        CreatedTopic {
            settings_error: is_hidden.then(|| DENIED.code()),
            id,
            error,
            message,
            partitions: shape.as_ref().map_or(-1, |shape| shape.partitions.cast_signed()),
            replication_factor: shape
                .as_ref()
                .map_or(-1, |shape| shape.replication_factor.cast_signed()),
            settings: settings.map(|settings| settings.into_iter().map(to_wire).collect()),
            name: requested.name,
        }
    }

    pub(super) fn delete_topics(&self, right: DeletionRight, request: DeleteTopicsRequest) -> Plan {
        let timeout_ms = request.timeout_ms;
        let version = self.version;
        let by_name = request
            .names
            .into_iter()
            .map(|name| (Some(name), TopicId::default()));
        let wanted = request.topics.into_iter().map(|topic| (topic.name, topic.id));
        let mut wanted: Vec<(Option<String>, TopicId)> = by_name.chain(wanted).collect();
        let twice = dedup_by_name(&mut wanted, Clone::clone);
        let admin_items = wanted.iter().map(|topic| match (twice.contains(topic), topic) {
            (true, _) => Err(Refusal::because(WireError::InvalidRequest, TWICE)),
            (false, (name, id)) if name.is_some() == (*id != TopicId::default()) => {
                Err(Refusal::because(WireError::InvalidRequest, NAME_AND_ID))
            }
            (false, (name, id)) => {
                right(
                    &self.access,
                    self.metadata,
                    name.as_deref().unwrap_or_default(),
                    *id,
                )?;
                self.deletion_request(name.as_deref(), *id)
            }
        });
        let admin_items = admin_items.collect();
        // The response has both name and id, so look them up before the topic is deleted.
        let known = wanted.into_iter().map(|(name, id)| {
            let topic = match &name {
                Some(name) => self.metadata.named(name),
                None => self.metadata.topic(id),
            };
            let may_delete = |name| {
                self.access.allows_cluster(AclOperation::Delete)
                    || self
                        .access
                        .allows(AclOperation::Delete, ResourceType::Topic, name)
            };
            match topic.filter(|topic| may_delete(&topic.name) && !twice.contains(&(name.clone(), id))) {
                Some(topic) => (Some(topic.name.clone()), topic.id),
                None => (name, id),
            }
        });
        let known: Vec<_> = known.collect();
        let respond = move |_: &Handler<'_>, outcomes: Vec<_>| {
            let topics = known.into_iter().zip(outcomes);
            let topics = topics.map(|((name, id), Outcome { error, message, .. })| TopicDeleted {
                name,
                id,
                error: if error == WireError::TopicDeletionDisabled.code() && version < KNOWS_DISABLED {
                    WireError::InvalidRequest.code()
                } else {
                    error
                },
                message,
            });
            Box::new(DeleteTopicsResponse {
                throttle_ms: 0,
                topics: topics.collect(),
            }) as _
        };
        Plan::admin_each(admin_items, respond).within(timeout_ms)
    }

    fn deletion_request(&self, name: Option<&str>, id: TopicId) -> AdminItem {
        let name = match name {
            Some(name) if check_topic_name(name).is_err() => {
                return Err(Refusal::of(WireError::UnknownTopicOrPartition));
            }
            Some(name) => name.to_owned(),
            None => {
                let topic = self.metadata.topic(id);
                topic
                    .ok_or_else(|| Refusal::of(WireError::UnknownTopicId))?
                    .name
                    .clone()
            }
        };
        Ok(Some(TopicCommand::Delete(DeleteTopic { name, id })))
    }

    pub(super) fn create_partitions(
        &self,
        right: AclOperation,
        mut request: CreatePartitionsRequest,
    ) -> Plan {
        let timeout_ms = request.timeout_ms;
        let twice = dedup_by_name(&mut request.topics, |topic| topic.name.clone());
        let validate_only = request.validate_only;
        let admin_items = request.topics.iter().map(|topic| {
            if twice.contains(&topic.name) {
                Err(Refusal::because(WireError::InvalidRequest, TWICE))
            } else {
                self.add_partitions_request(right, topic, validate_only)
            }
        });
        let admin_items = admin_items.collect();
        let names: Vec<String> = request.topics.into_iter().map(|topic| topic.name).collect();
        let respond = move |_: &Handler<'_>, outcomes: Vec<_>| {
            let topics = names.into_iter().zip(outcomes);
            let topics =
                topics.map(|(name, Outcome { error, message, .. })| TopicGrown { name, error, message });
            Box::new(CreatePartitionsResponse {
                throttle_ms: 0,
                topics: topics.collect(),
            }) as _
        };
        Plan::admin_each(admin_items, respond).within(timeout_ms)
    }

    fn add_partitions_request(
        &self,
        right: AclOperation,
        topic: &TopicToGrow,
        validate_only: bool,
    ) -> AdminItem {
        require_topic(&self.access, right, &topic.name)?;
        let present = self
            .metadata
            .named(&topic.name)
            .map(|known| known.partitions.len());
        let present = present.ok_or_else(|| Refusal::of(WireError::UnknownTopicOrPartition))?;
        let total = u32::try_from(topic.total).unwrap_or(0);
        if total as usize <= present {
            let message = format!("the topic already has {present} partitions; the count can only increase");
            return Err(Refusal::because(WireError::InvalidPartitions, message));
        }
        if topic.assignments.as_ref().is_some_and(Vec::is_empty) {
            let message = "the assignment is empty; name replicas for each new partition, or leave it null";
            return Err(Refusal::because(WireError::InvalidReplicaAssignment, message));
        }
        let assignment = topic.assignments.iter().flatten();
        Ok(Some(TopicCommand::Grow(AddPartitions {
            name: topic.name.clone(),
            total,
            assignment: assignment
                .map(|chosen| brokers(self.view(), &chosen.brokers))
                .collect::<Result<_, _>>()?,
            validate_only,
        })))
    }
}

fn brokers(view: BrokerView<'_>, chosen: &[i32]) -> Result<Vec<NodeId>, Refusal> {
    let known = |node: &i32| match u32::try_from(view.node_of(*node)) {
        Ok(node) => Ok(NodeId(node)),
        Err(_) => Err(Refusal::of(WireError::InvalidReplicaAssignment)),
    };
    chosen.iter().map(known).collect()
}

/// Replicas by partition, whatever order they are named in.
fn assignment(view: BrokerView<'_>, topic: &CreatableTopic) -> Result<Vec<Vec<NodeId>>, Refusal> {
    let by_index: BTreeMap<i32, &Vec<i32>> = topic
        .assignments
        .iter()
        .map(|named| (named.index, &named.brokers))
        .collect();
    if !by_index.keys().copied().eq(0..topic.assignments.len() as i32) {
        return Err(Refusal::because(WireError::InvalidReplicaAssignment, GAPS));
    }
    by_index
        .into_values()
        .map(|chosen| brokers(view, chosen))
        .collect()
}

fn is_invalid(outcome: &Outcome) -> bool {
    use WireError::{
        InvalidConfig, InvalidPartitions, InvalidReplicaAssignment, InvalidReplicationFactor, InvalidRequest,
    };
    let invalid = [
        InvalidConfig,
        InvalidPartitions,
        InvalidReplicaAssignment,
        InvalidReplicationFactor,
        InvalidRequest,
    ];
    invalid.map(WireError::code).contains(&outcome.error)
}

fn to_wire(setting: Described) -> CreatedTopicConfig {
    CreatedTopicConfig {
        source: setting.origin() as i8,
        name: setting.name,
        value: setting.value,
        read_only: false,
        sensitive: false,
    }
}

/// The settings of a new topic; of a repeated key the last value counts.
fn settings(topic: &CreatableTopic) -> Result<Vec<Setting>, Refusal> {
    let mut by_key = BTreeMap::new();
    for setting in &topic.settings {
        let missing = || {
            Refusal::because(
                WireError::InvalidConfig,
                format!("'{}' has no value", setting.name),
            )
        };
        by_key.insert(setting.name.clone(), setting.value.clone().ok_or_else(missing)?);
    }
    Ok(by_key
        .into_iter()
        .map(|(key, value)| Setting { key, value })
        .collect())
}

/// Validates in Kafka's order, so that a request with several faults gets the same error.
fn creation_request(view: BrokerView<'_>, topic: &CreatableTopic, validate_only: bool) -> AdminItem {
    let count = |value: i32, error| match value {
        -1 => Ok(0),
        1.. => Ok(value.unsigned_abs()),
        _ => Err(Refusal::of(error)),
    };
    check_name(&topic.name)?;
    let settings = settings(topic)?;
    parse_settings(&settings)?;
    if !topic.assignments.is_empty() && (topic.partitions, topic.replication_factor) != (-1, -1) {
        return Err(TopicError::Counted.refusal());
    }
    Ok(Some(TopicCommand::Create(Creation::from(CreateTopic {
        name: topic.name.clone(),
        replication_factor: count(
            topic.replication_factor.into(),
            WireError::InvalidReplicationFactor,
        )? as u16,
        partitions: count(topic.partitions, WireError::InvalidPartitions)?,
        assignment: assignment(view, topic)?,
        settings,
        validate_only,
    }))))
}
