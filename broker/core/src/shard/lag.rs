//! Replication lag metrics for the partitions that this shard leads.
//!
//! Lag is aggregated by follower node, so the number of metrics does not grow with the partitions. Byte counts are
//! looked up only for lagging replicas.

use std::collections::BTreeMap;

use ringfence_engine::store::Store;
use ringfence_protocol::broker_report::FollowerLag;

use super::partition::{Partition, Role};
use crate::metadata::records::PartitionRecord;
use crate::metadata_cache::MetadataCache;
use crate::replica::moves::{Backlog, MoveProgress};
use crate::stats::ShardStats;
use crate::{NodeId, Now};

#[derive(Debug, Default)]
pub(super) struct PartitionCounts {
    nodes: BTreeMap<NodeId, FollowerLag>,
    leading: u64,
    memory: u64,
    under_replicated: u64,
    under_min: u64,
    /// With fewer replicas than the default.
    short: u64,
    with_quorum: u64,
    backlog: Backlog,
}

impl PartitionCounts {
    pub(super) fn add(&mut self, now: Now, state: &Partition, metadata: &MetadataCache, store: &Store) {
        let id = state.id();
        let Some(leader) = state.leader() else { return };
        let topic = metadata.topic(id.topic);
        self.short +=
            u64::from(topic.is_some_and(|topic| topic.lacks_replicas(id.index, metadata.brokers().len())));
        if state.role() == Role::Leading {
            self.leading += 1;
            self.memory += u64::from(leader.is_memory());
        }
        self.with_quorum += u64::from(leader.has_voters());
        self.under_replicated += u64::from(leader.is_under_replicated());
        self.under_min += u64::from(!leader.has_min_isr());
        for behind in leader.replica_lags(now.instant()) {
            let end = leader.accepted_end();
            let log_start = store.view(id).map_or(end, |view| view.log_start);
            let from = behind.end.max(log_start).min(end);
            let bytes = store.bytes_between(id, from, end);
            let is_new = |record: &PartitionRecord| record.adding.contains(&behind.node);
            if !leader.waits_for(behind.node) && metadata.partition(id).is_some_and(is_new) {
                self.backlog.replicas += 1;
                self.backlog.bytes += bytes;
            }
            self.nodes.entry(behind.node).or_default().add(&FollowerLag {
                node: behind.node,
                partitions: 1,
                max_records: end.0 - from.0,
                max_bytes: bytes,
                max_ms: behind.lasts / 1_000_000,
                bytes,
            });
        }
    }

    /// Publishes the partition counts, the under-replication counts and each follower's lag.
    pub(super) fn publish(
        mut self,
        now: Now,
        partitions: usize,
        move_progress: &mut MoveProgress,
        metadata: &MetadataCache,
        stats: &ShardStats,
    ) {
        stats.partitions.set(partitions as u64);
        stats.partitions_leading.set(self.leading);
        stats.partitions_below_default_factor.set(self.short);
        stats.partitions_with_quorum.set(self.with_quorum);
        stats.partitions_memory.set(self.memory);
        stats.partitions_under_replicated.set(self.under_replicated);
        stats.partitions_under_min_isr.set(self.under_min);
        stats.moves_stalled.set(move_progress.observe(now, self.backlog));
        // Nodes without lag are reported too.
        for node in metadata
            .brokers()
            .keys()
            .filter(|node| **node != metadata.node().node)
        {
            self.nodes.entry(*node).or_default();
        }
        let per_node = self
            .nodes
            .into_iter()
            .map(|(node, lag)| FollowerLag { node, ..lag });
        stats.followers.set(per_node);
    }
}
