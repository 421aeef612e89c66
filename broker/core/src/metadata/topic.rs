//! A topic as the metadata describes it.

use super::records::PartitionRecord;
use crate::TopicId;
use crate::settings::{TopicConfig, TopicSettings};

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
}

impl Topic {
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
        let record = self.config.goal.zip(self.partitions.get(index as usize));
        record.is_some_and(|(goal, record)| record.replicas.len() - record.adding.len() < goal.due(brokers))
    }

    /// The target replica count of each partition, skipping those whose record this broker has not received yet.
    fn replica_counts(&self) -> impl Iterator<Item = u16> {
        let counts = self.partitions.iter().map(PartitionRecord::target_replica_count);
        counts.filter(|count| *count > 0)
    }
}
