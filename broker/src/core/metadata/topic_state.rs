//! Conversion between topics and their forms in heartbeat and metadata responses.

use ringfence_engine::types::{LeaderEpoch, PartitionId};

use crate::core::metadata::records::PartitionRecord;
use crate::core::metadata::topic::Topic;
use crate::protocol::error::WireError;
use crate::protocol::native::{NodeId, PartitionInfo, PartitionState, Setting, TopicState};
use crate::settings::goal::ReplicaGoal;
use crate::settings::{Inheritance, TopicConfig, TopicSettings};

/// Carries a topic's [`ReplicaGoal`] among its settings, to brokers that report the extras.
pub(crate) const GOAL: &str = "replica.goal";
/// The prefix of the settings that carry one inherited value each, to brokers that report that they tell them from chosen ones.
pub(crate) const INHERITED: &str = "inherited.";
/// The same for the value that a topic would inherit without its override.
pub(crate) const FALLBACK: &str = "fallback.";
/// The same for the replicas that each moving partition had before its move. The key ends in the partition's index.
const ORIGIN: &str = "origin.";

impl TopicState {
    /// The wire form of a topic, without its partitions.
    #[must_use]
    pub fn of(topic: &Topic) -> TopicState {
        let settings = topic.config.applied().map(|(key, value)| Setting {
            key: key.to_owned(),
            value: value.to_owned(),
        });
        TopicState {
            id: topic.id,
            name: topic.name.clone(),
            settings: settings.collect(),
            count: topic.partitions.len() as u32,
            partitions: Vec::new(),
        }
    }

    /// Adds a partition.
    pub fn add(&mut self, index: u32, record: &PartitionRecord) {
        let nodes = |list: &[u32]| list.iter().map(|node| NodeId(*node)).collect();
        self.partitions.push(PartitionState {
            index,
            leader: record.leader.map(NodeId),
            leader_epoch: LeaderEpoch(record.leader_epoch),
            partition_epoch: record.partition_epoch,
            replicas: nodes(&record.replicas),
            isr: nodes(&record.isr),
            eligible: super::quorum::to_wire(&record.eligible),
            unclean: record.unclean,
            adding: nodes(&record.adding),
            removing: nodes(&record.removing),
            dropping: nodes(&record.dropping),
        });
    }

    /// Adds where a partition's move began, so that a broker's copy knows what a cancellation returns to.
    pub(crate) fn add_origin(&mut self, index: u32, replicas: &[u32]) {
        self.settings.push(Setting {
            key: format!("{ORIGIN}{index}"),
            value: serde_json::json!(replicas).to_string(),
        });
    }

    /// Builds the topic over the receiving broker's `defaults`. Partitions that this update omits come from `known`.
    #[must_use]
    pub fn into_topic(mut self, known: Option<&Topic>, defaults: &TopicSettings) -> Topic {
        let goal = take_goal(&mut self.settings);
        let inherited = take_inherited(&mut self.settings, INHERITED);
        let fallbacks = take_inherited(&mut self.settings, FALLBACK);
        let origins = take_origins(&mut self.settings);
        let pairs = self
            .settings
            .iter()
            .map(|setting| (&*setting.key, &*setting.value));
        // A controller of another release may send unknown settings. The defaults apply then.
        let mut config = TopicConfig::new(pairs).unwrap_or_else(|error| {
            tracing::warn!(topic = %self.name, %error, "invalid topic settings from the controller");
            TopicConfig::default()
        });
        config.goal = goal;
        config.fallbacks = fallbacks;
        config.replace_inherited(inherited);
        let mut partitions = known.map_or_else(Vec::new, |known| known.partitions.clone());
        partitions.resize_with(
            self.count as usize,
            || PartitionRecord::without_leader(Vec::new()),
        );
        for state in self.partitions {
            if let Some(place) = partitions.get_mut(state.index as usize) {
                *place = state.into();
            }
        }
        for (index, replicas) in origins {
            if let Some(record) = partitions.get_mut(index) {
                record.before = replicas;
            }
        }
        Topic {
            id: self.id,
            settings: config.resolve(&self.name, defaults),
            name: self.name,
            config,
            partitions,
        }
    }
}

impl From<PartitionState> for PartitionRecord {
    fn from(state: PartitionState) -> PartitionRecord {
        let nodes = |list: Vec<NodeId>| list.into_iter().map(|node| node.0).collect();
        PartitionRecord {
            leader: state.leader.map(|node| node.0),
            leader_epoch: state.leader_epoch.0,
            partition_epoch: state.partition_epoch,
            replicas: nodes(state.replicas),
            isr: nodes(state.isr),
            eligible: super::quorum::from_wire(&state.eligible),
            unclean: state.unclean,
            adding: nodes(state.adding),
            removing: nodes(state.removing),
            before: Vec::new(),
            dropping: nodes(state.dropping),
        }
    }
}

fn take_origins(settings: &mut Vec<Setting>) -> Vec<(usize, Vec<u32>)> {
    let carriers = settings.extract_if(.., |setting| setting.key.starts_with(ORIGIN));
    let entry = |it: Setting| -> Option<(usize, Vec<u32>)> {
        Some((
            it.key.strip_prefix(ORIGIN)?.parse().ok()?,
            serde_json::from_str(&it.value).ok()?,
        ))
    };
    carriers.filter_map(entry).collect()
}

fn take_inherited(settings: &mut Vec<Setting>, prefix: &str) -> Inheritance {
    let carriers = settings.extract_if(.., |setting| setting.key.starts_with(prefix));
    let entry = |it: Setting| {
        Some((
            it.key.strip_prefix(prefix)?.to_owned(),
            serde_json::from_str(&it.value).ok()?,
        ))
    };
    carriers.filter_map(entry).collect()
}

/// Removes and returns the goal that the controller has added to a topic's settings.
fn take_goal(settings: &mut Vec<Setting>) -> Option<ReplicaGoal> {
    let at = settings.iter().position(|setting| setting.key == GOAL)?;
    serde_json::from_str(&settings.remove(at).value).ok()
}

/// A topic's partitions in wire form.
pub(crate) fn partition_infos(topic: &Topic, shards_of: impl Fn(Option<u32>) -> u16) -> Vec<PartitionInfo> {
    let nodes = |ids: &[u32]| ids.iter().map(|id| NodeId(*id)).collect();
    (0u32..)
        .zip(&topic.partitions)
        .map(|(index, state)| PartitionInfo {
            error: state.leader.is_none().then_some(WireError::LeaderNotAvailable),
            index,
            leader: state.leader.map(NodeId),
            leader_epoch: LeaderEpoch(state.leader_epoch),
            partition_epoch: state.partition_epoch,
            shard: PartitionId {
                topic: topic.id,
                index,
            }
            .shard(shards_of(state.leader)),
            replicas: nodes(&state.replicas),
            isr: nodes(&state.isr),
        })
        .collect()
}
