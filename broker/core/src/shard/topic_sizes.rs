//! The bytes of a shard's replicas, summed by topic for `/metrics`.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};

use ringfence_engine::store::Store;

use crate::metadata_cache::MetadataCache;
use crate::stats::ShardStats;
use crate::{PartitionId, TopicId};

#[derive(Debug, Default)]
pub(super) struct TopicSizes(BTreeMap<TopicId, (String, u64)>);

impl TopicSizes {
    /// Longer than for the other gauges, because measuring visits every segment.
    pub(super) fn interval_ns(partitions: usize) -> u64 {
        (partitions as u64).max(5_000) * 1_000_000
    }

    pub(super) fn add(&mut self, id: PartitionId, metadata: &MetadataCache, store: &Store) {
        if let (Some(topic), Some(view)) = (metadata.topic(id.topic), store.view(id)) {
            let (_, bytes) = self.0.entry(id.topic).or_insert_with(|| (topic.name.clone(), 0));
            *bytes += store.bytes_between(id, view.log_start, view.log_end);
        }
    }

    pub(super) fn publish(self, stats: &ShardStats) {
        *stats.topic_sizes.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(self.0);
    }
}
