//! A topic as the metadata describes it.

pub mod command;
mod edit;
mod gate;
mod marking;
pub(crate) mod rules;
#[cfg(test)]
pub(crate) mod samples;
mod tiering;

use super::records::{PartitionRecord, TopicRecord};
use crate::TopicId;
use crate::settings::min_isr::MinIsrDefault;
use crate::settings::tier::{ClosingId, GRACE};
use crate::settings::{Inheritance, TopicConfig, TopicSettings, TopicState};

/// A topic's metadata. It is immutable: a change replaces the whole value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topic {
    /// The topic id.
    pub id: TopicId,
    /// The topic name.
    pub name: String,
    /// The topic's config overrides.
    pub config: TopicConfig,
    /// The effective settings on this node.
    pub settings: TopicSettings,
    /// State of each partition, by index.
    pub partitions: Vec<PartitionRecord>,
    pub state: TopicState,
    /// The defaults of other brokers that would replace overrides which decide what is deleted. They are only described.
    pub(crate) fallbacks: Inheritance,
    /// Retention and compaction wait: the metadata was restored, and a missing broker may know newer settings.
    pub(crate) is_suspended: bool,
    /// The topic takes no more records, and is deleted once the bucket has all.
    pub(crate) closing: Option<ClosingId>,
}

impl Topic {
    /// It has the built-in settings until it follows a broker's defaults.
    pub fn new(id: TopicId, name: String, config: TopicConfig, partitions: Vec<PartitionRecord>) -> Topic {
        Topic {
            id,
            name,
            config,
            settings: TopicSettings::default(),
            partitions,
            state: TopicState::default(),
            fallbacks: Inheritance::new(),
            is_suspended: false,
            closing: None,
        }
    }

    /// The same with what a record has.
    pub fn of_record(
        id: TopicId,
        name: String,
        record: TopicRecord,
        partitions: Vec<PartitionRecord>,
    ) -> Topic {
        Topic {
            state: record.state,
            ..Topic::new(id, name, record.settings, partitions)
        }
    }

    pub(crate) fn record(&self, created_ms: i64) -> TopicRecord {
        TopicRecord {
            id: self.id.to_string(),
            partitions: self.partitions.len() as u32,
            settings: self.config.clone(),
            state: self.state.clone(),
            created_ms,
        }
    }

    /// Whether both would have the same record, apart from the partition count.
    pub(crate) fn is_stored_like(&self, other: &Topic) -> bool {
        self.config == other.config && self.state == other.state
    }

    pub(crate) fn is_same_but_for_partitions(&self, other: &Topic) -> bool {
        // Without `..`, so that a new field is not overlooked.
        let Topic {
            id,
            name,
            config,
            settings,
            partitions: _,
            state,
            fallbacks,
            is_suspended,
            closing,
        } = self;
        (id, name, config, settings) == (&other.id, &other.name, &other.config, &other.settings)
            && (state, fallbacks) == (&other.state, &other.fallbacks)
            && (*is_suspended, *closing) == (other.is_suspended, other.closing)
    }

    /// Derives the effective settings.
    pub(crate) fn follow(&mut self, defaults: &TopicSettings) {
        self.settings = self.config.over(defaults);
        if let Some(mark) = &self.state.mark {
            self.settings.is_copy = true;
            self.settings.is_read_only = !mark.tails.as_ref().is_some_and(|it| it.takes_writes());
            self.settings.copy_retention = self.config.retention_below(&mark.source, &self.settings);
        }
    }

    /// The same on a broker that serves the topic.
    pub(crate) fn resolve(&mut self, defaults: &TopicSettings) {
        self.config.shield(&self.name, defaults);
        self.follow(defaults);
    }

    /// Whether any partition may have a [tail](crate::mirror::Tails).
    pub(crate) fn has_tails(&self) -> bool {
        self.state.mark.as_ref().is_some_and(|it| it.tails.is_some())
    }

    /// Whether 0.6.0 would discard all of its settings.
    pub(crate) fn has_newer_setting(&self) -> bool {
        self.config.is_chosen(GRACE) || self.state.mark.is_some()
    }

    /// The minimum ISR if it has chosen none. Replicas count once they have been added.
    pub(crate) fn derived_min_isr(&self, default: MinIsrDefault) -> u32 {
        let counts = self.partitions.iter().map(PartitionRecord::settled_replica_count);
        let (fewest, most) = (counts.clone().min().unwrap_or(1), counts.max().unwrap_or(1));
        default.for_factor(&self.name, most).min(fewest.max(1).into())
    }

    /// The smallest replica count of any partition once its reassignment completes. It bounds `min.insync.replicas`.
    #[must_use]
    pub(crate) fn replication_factor(&self) -> u16 {
        self.replica_counts().min().unwrap_or(0)
    }

    /// Whether the topic has chosen a `min.insync.replicas` above its replication factor.
    pub(crate) fn lacks_replicas_for_min_isr(&self) -> bool {
        self.config.is_chosen(crate::settings::goal::MIN_ISR)
            && self.settings.min_insync_replicas > self.replication_factor().into()
    }

    /// The replica count for added partitions: the largest of any partition. Otherwise a partition added while the
    /// replication factor is being raised would keep the old factor.
    #[must_use]
    pub(crate) fn max_replica_count(&self) -> u16 {
        self.replica_counts().max().unwrap_or(0)
    }

    /// Whether a partition has fewer replicas than the topic's goal requires with this many brokers.
    pub(crate) fn lacks_replicas(&self, index: u32, brokers: usize) -> bool {
        let record = self.state.goal.zip(self.partitions.get(index as usize));
        record.is_some_and(|(goal, record)| record.replicas.len() - record.adding.len() < goal.due(brokers))
    }

    /// The target replica count of each partition, skipping those whose record this broker has not received yet.
    fn replica_counts(&self) -> impl Iterator<Item = u16> {
        let counts = self.partitions.iter().map(PartitionRecord::target_replica_count);
        counts.filter(|count| *count > 0)
    }
}
