//! Conversion between topics and their form in heartbeat responses.

use ringfence_engine::types::LeaderEpoch;

use crate::core::metadata::catalog::Topic;
use crate::core::metadata::records::PartitionRecord;
use crate::protocol::native::{NodeId, PartitionState, Setting, TopicState};
use crate::settings::{TopicConfig, TopicSettings};

impl TopicState {
    /// The wire form of a topic, without its partitions.
    #[must_use]
    pub fn of(topic: &Topic) -> TopicState {
        let settings = topic.config.overrides().map(|(key, value)| Setting {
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
            eligible: nodes(&record.eligible),
            unclean: record.unclean,
            adding: nodes(&record.adding),
            removing: nodes(&record.removing),
            dropping: nodes(&record.dropping),
        });
    }

    /// Builds the topic over the receiving broker's `defaults`. Partitions that this update omits come from `known`.
    #[must_use]
    pub fn into_topic(mut self, known: Option<&Topic>, defaults: &TopicSettings) -> Topic {
        let goal = crate::core::controller::defaults::take_goal(&mut self.settings);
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
        let mut partitions = known.map_or_else(Vec::new, |known| known.partitions.clone());
        partitions.resize_with(self.count as usize, || PartitionRecord::unled(Vec::new()));
        for state in self.partitions {
            if let Some(place) = partitions.get_mut(state.index as usize) {
                *place = state.into();
            }
        }
        Topic {
            id: self.id,
            name: self.name,
            settings: config.over(defaults),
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
            eligible: nodes(state.eligible),
            unclean: state.unclean,
            adding: nodes(state.adding),
            removing: nodes(state.removing),
            before: Vec::new(),
            dropping: nodes(state.dropping),
        }
    }
}
