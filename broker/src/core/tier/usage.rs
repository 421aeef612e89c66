//! What topics hold in the bucket, as a shard reports it.

use ringfence_engine::types::TopicId;
use serde::Serialize;

use crate::protocol::native::{ClusterInfo, MetricValue};

/// Of the partitions that a shard leads, or of a whole topic.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct Usage {
    pub(crate) local_bytes: u64,
    pub(crate) remote_bytes: u64,
    /// Committed, and not uploaded yet.
    pub(crate) upload_lag_bytes: u64,
    pub(crate) failing_partitions: u64,
}

impl Usage {
    fn fields(&mut self) -> [(&'static str, &mut u64); 4] {
        [
            ("tier_local_bytes", &mut self.local_bytes),
            ("tier_remote_bytes", &mut self.remote_bytes),
            ("tier_upload_lag_bytes", &mut self.upload_lag_bytes),
            ("tier_failing_partitions", &mut self.failing_partitions),
        ]
    }

    pub(super) fn add(&mut self, mut other: Usage) {
        std::iter::zip(self.fields(), other.fields()).for_each(|((_, own), (_, more))| *own += *more);
    }

    pub(super) fn figures(mut self, topic: TopicId) -> [MetricValue; 4] {
        self.fields().map(|(name, value)| MetricValue {
            name: format!("{name}/{topic}"),
            value: *value,
        })
    }

    /// `None` unless a leader reports the topic as tiered.
    pub(crate) fn of(cluster: &ClusterInfo, topic: TopicId) -> Option<Usage> {
        let (mut usage, suffix) = (None::<Usage>, format!("/{topic}"));
        for figure in cluster.shards.iter().flat_map(|shard| &shard.figures) {
            if let Some(name) = figure.name.strip_suffix(&suffix) {
                let fields = usage.get_or_insert_default().fields().into_iter();
                fields
                    .filter(|(own, _)| *own == name)
                    .for_each(|(_, sum)| *sum += figure.value);
            }
        }
        usage
    }
}
