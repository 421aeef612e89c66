//! Metadata: brokers, topics and partition leaders.

use ringfence_engine::types::{LeaderEpoch, PartitionId, ShardId, TopicId};

use super::wire::{ClusterId, NodeId, choice, layout};
use crate::error::WireError;

choice! {
    /// Which topics are asked for.
    pub enum Scope as u8, "metadata scope" {
        /// All of them; the lists are empty.
        All = 0,
        /// Those in the lists.
        Listed = 1,
    }
}

layout! {
    /// Topics by name, by id, or all.
    pub struct MetadataRequest {
        /// All, or the listed ones.
        pub scope: Scope,
        /// Topics by name.
        pub names: Vec<String>,
        /// Topics by id.
        pub ids: Vec<TopicId>,
    }

    /// Brokers, and the topics asked for: names first, then ids, each in the order of the request.
    pub struct MetadataResponse {
        /// The cluster.
        pub cluster: ClusterId,
        /// The active controller.
        pub controller: Option<NodeId>,
        /// Live brokers.
        pub brokers: Vec<BrokerInfo>,
        /// The topics.
        pub topics: Vec<TopicInfo>,
    }

    /// A broker's address.
    #[derive(Default, serde::Serialize, serde::Deserialize)]
    pub struct BrokerInfo {
        /// Its node.
        pub node: NodeId,
        /// Its boot generation.
        pub generation: u64,
        /// Advertised host name or address of the native port.
        pub host: String,
        /// Advertised native port.
        pub port: u16,
        /// Its number of shards.
        pub shards: u16,
        /// Advertised host name or address of the Kafka port; empty when it has none.
        pub kafka_host: String,
        /// Advertised Kafka port; 0 when it has none.
        pub kafka_port: u16,
        /// The broker's rack, for replica placement and rack-aware clients; may be empty.
        pub rack: String,
    }

    /// One topic. With an error, only the requested `name` or `id` is meaningful.
    pub struct TopicInfo {
        /// Why the topic is not described.
        pub error: Option<WireError>,
        /// Its name.
        pub name: String,
        /// Its id.
        pub id: TopicId,
        /// Settings that differ from the defaults.
        pub settings: Vec<Setting>,
        /// Its partitions, by index.
        pub partitions: Vec<PartitionInfo>,
    } + {
        /// What the cluster stores about it besides settings and partitions; `None` if that is nothing, or hidden.
        pub state: Option<super::Fields>,
    }

    /// One partition.
    pub struct PartitionInfo {
        /// Why the partition is unavailable.
        pub error: Option<WireError>,
        /// The partition index.
        pub index: u32,
        /// Leader; `None` while there is none.
        pub leader: Option<NodeId>,
        /// The leader's epoch.
        pub leader_epoch: LeaderEpoch,
        /// The version of the leader and ISR; clients keep the entry with the highest.
        pub partition_epoch: u32,
        /// The shard that owns the partition on the leader.
        pub shard: ShardId,
        /// Assigned nodes, preferred leader first.
        pub replicas: Vec<NodeId>,
        /// The in-sync replicas.
        pub isr: Vec<NodeId>,
    }

    /// A partition's current leader, for a client that sent its request to another broker.
    pub struct CurrentLeader {
        /// The partition.
        pub partition: PartitionId,
        /// The leader's epoch.
        pub epoch: LeaderEpoch,
        /// The version of the leader and ISR; clients ignore an older one.
        pub partition_epoch: u32,
        /// The shard that owns the partition on the leader.
        pub shard: ShardId,
        /// The leader.
        pub broker: BrokerInfo,
    }

    /// A setting, under Kafka's name where Kafka has it.
    #[derive(serde::Serialize, serde::Deserialize)]
    pub struct Setting {
        /// For instance `retention.ms`.
        pub key: String,
        /// For instance `604800000`.
        pub value: String,
    }
}
