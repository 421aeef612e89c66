//! ClusterInfo: the current state of brokers, shards and partitions.

use crate::broker_report::BrokerReport;
use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId, ShardId, TopicId};

use super::metadata::BrokerInfo;
use super::wire::{ClusterId, NodeId, layout};

layout! {
    /// The cluster's state as one broker sees it.
    #[derive(Default)]
    pub struct ClusterInfo {
        /// The cluster.
        pub cluster: ClusterId,
        /// The active controller.
        pub controller: Option<NodeId>,
        /// Live brokers.
        pub brokers: Vec<BrokerInfo>,
        /// Names of the topics that `partitions` refers to.
        pub topics: Vec<TopicName>,
        /// The partitions, by topic and index.
        pub partitions: Vec<PartitionStatus>,
        /// Shards of the responding broker.
        pub shards: Vec<ShardStatus>,
        /// The cluster-wide replication throttle, in bytes per second per broker; 0 if each broker uses its own
        /// setting.
        pub throttle: u64,
    } + {
        /// That of the responding broker.
        pub reports: Vec<BrokerReport>,
    }

    /// Name of a topic.
    pub struct TopicName {
        /// The id.
        pub id: TopicId,
        /// The name.
        pub name: String,
    }

    /// The status of one partition. The offsets are those of the responding broker's replica, and `None` if it has no
    /// replica or does not know them.
    pub struct PartitionStatus {
        /// The partition.
        pub partition: PartitionId,
        /// Its leader.
        pub leader: Option<NodeId>,
        /// The leader's epoch.
        pub leader_epoch: LeaderEpoch,
        /// The version of the leader and ISR.
        pub partition_epoch: u32,
        /// The shard that owns the partition on the leader.
        pub shard: ShardId,
        /// Assigned nodes.
        pub replicas: Vec<NodeId>,
        /// The in-sync replicas.
        pub isr: Vec<NodeId>,
        /// Replicas whose removal took the ISR below `min.insync.replicas`. They may still win a clean election.
        pub eligible: Vec<NodeId>,
        /// The leader won an unclean election.
        pub unclean: bool,
        /// Replicas that a reassignment adds.
        pub adding: Vec<NodeId>,
        /// Replicas that the reassignment removes once `adding` are in the ISR.
        pub removing: Vec<NodeId>,
        /// First readable offset.
        pub log_start: Option<Offset>,
        /// Exclusive end of what consumers see.
        pub high_watermark: Option<Offset>,
        /// Exclusive end of what is synced on the leader.
        pub durable_end: Option<Offset>,
        /// Next offset to be assigned.
        pub log_end: Option<Offset>,
        /// Bytes of its records on the responding broker; 0 without a replica.
        pub bytes: u64,
        /// Why the partition refuses writes; empty if it accepts them.
        pub fenced: String,
    }

    /// The status and metrics of one shard.
    pub struct ShardStatus {
        /// The broker.
        pub node: NodeId,
        /// The shard.
        pub shard: ShardId,
        /// Why the shard refuses writes; empty if it accepts them.
        pub fenced: String,
        /// Gauges and counters under their metric names: journal, write-back, memory, connections.
        pub figures: Vec<MetricValue>,
    }

    /// One metric.
    pub struct MetricValue {
        /// Name with its unit, for instance `journal_used_bytes`.
        pub name: String,
        /// Value.
        pub value: u64,
    }
}
