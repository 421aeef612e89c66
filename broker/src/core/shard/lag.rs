//! Replication lag metrics for the partitions that this shard leads.
//!
//! Lag is aggregated by follower node, so the number of metrics does not grow with the partitions. Byte counts are
//! looked up only for lagging replicas.

use std::collections::BTreeMap;

use ringfence_engine::types::Now;

use super::Shard;
use super::partition::Role;
use crate::core::metadata::records::PartitionRecord;
use crate::core::replica::moves::Backlog;
use crate::core::stats::FollowerLag;
use crate::protocol::native::MetricValue;

impl Shard {
    /// Publishes the partition counts, the under-replication counts and each follower's lag.
    pub(super) fn publish_partitions(&mut self, now: Now) {
        let mut nodes: BTreeMap<u32, FollowerLag> = BTreeMap::new();
        let (mut leading, mut memory, mut under_replicated, mut under_min) = (0, 0, 0, 0);
        let (mut short, mut with_quorum, mut backlog) = (0, 0, Backlog::default());
        for (id, state) in self.partitions.iter() {
            let Some(leader) = state.leader() else { continue };
            let topic = self.metadata.topic(id.topic);
            short += u64::from(
                topic.is_some_and(|topic| topic.lacks_replicas(id.index, self.metadata.brokers().len())),
            );
            if state.role() == Role::Leading {
                leading += 1;
                memory += u64::from(leader.is_memory());
            }
            with_quorum += u64::from(leader.has_voters());
            under_replicated += u64::from(leader.is_under_replicated());
            under_min += u64::from(!leader.has_min_isr());
            for behind in leader.replica_lags(now.mono) {
                let end = leader.accepted_end();
                let log_start = self.store.view(*id).map_or(end, |view| view.log_start);
                let from = behind.end.max(log_start).min(end);
                let bytes = self.store.bytes_between(*id, from, end);
                let is_new = |record: &PartitionRecord| record.adding.contains(&behind.node);
                if !leader.waits_for(behind.node) && self.metadata.partition(*id).is_some_and(is_new) {
                    backlog.replicas += 1;
                    backlog.bytes += bytes;
                }
                nodes.entry(behind.node).or_default().add(&FollowerLag {
                    node: behind.node,
                    partitions: 1,
                    max_records: end.0 - from.0,
                    max_bytes: bytes,
                    max_ms: behind.lasts / 1_000_000,
                    bytes,
                });
            }
        }
        self.stats.partitions.set(self.partitions.len() as u64);
        self.stats.partitions_leading.set(leading);
        self.stats.partitions_below_default_factor.set(short);
        self.stats.partitions_with_quorum.set(with_quorum);
        self.stats.partitions_memory.set(memory);
        self.stats.partitions_under_replicated.set(under_replicated);
        self.stats.partitions_under_min_isr.set(under_min);
        self.stats
            .moves_stalled
            .set(self.move_progress.observe(now, backlog));
        // Nodes without lag are reported too.
        for node in self
            .metadata
            .brokers()
            .keys()
            .filter(|node| **node != self.metadata.node().node.0)
        {
            nodes.entry(*node).or_default();
        }
        let per_node = nodes.into_iter().map(|(node, lag)| FollowerLag { node, ..lag });
        self.stats.followers.set(per_node);
    }

    /// Returns the followers' lag as report metrics named `name/node`.
    pub(super) fn follower_metrics(&self) -> Vec<MetricValue> {
        let lags = self.stats.followers.get();
        let metrics = lags.iter().flat_map(|lag| {
            FollowerLag::FIGURES.iter().map(|(name, _, read)| MetricValue {
                name: format!("{name}/{}", lag.node),
                value: read(lag),
            })
        });
        metrics.collect()
    }
}
