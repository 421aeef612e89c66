//! Topic administration.

use ringfence_engine::types::TopicId;

use super::metadata::{PartitionInfo, Setting};
use super::wire::{NodeId, choice, layout};
use crate::error::WireError;

layout! {
    /// Creates a topic.
    #[derive(serde::Serialize, serde::Deserialize)]
    pub struct CreateTopic {
        /// Its name.
        pub name: String,
        /// Number of partitions; 0 is the broker's default.
        pub partitions: u32,
        /// Replicas of each partition; 0 is the broker's default.
        pub replication_factor: u16,
        /// The replicas of each partition, preferred leader first; empty leaves the placement to the cluster. If given,
        /// both counts must be 0.
        pub assignment: Vec<Vec<NodeId>>,
        /// Settings that differ from the defaults.
        pub settings: Vec<Setting>,
        /// Only check whether it could be created.
        pub validate_only: bool,
    }

    /// The topic is durable in the metadata (or would be, with `validate_only`).
    pub struct TopicCreated {
        /// Its id; zero with `validate_only`.
        pub id: TopicId,
        /// Its partitions.
        pub partitions: u32,
        /// Replicas of each.
        pub replication_factor: u16,
    }

    /// Deletes a topic and its records.
    #[derive(serde::Serialize, serde::Deserialize)]
    pub struct DeleteTopic {
        /// Its name.
        pub name: String,
        /// The id that the topic must have; zero matches any.
        pub id: TopicId,
    }

    /// Changes settings; the others keep their values.
    pub struct AlterTopic {
        /// The topic's name.
        pub name: String,
        /// New values.
        pub set: Vec<Setting>,
        /// Keys to reset to their defaults.
        pub unset: Vec<String>,
    }

    /// Raises the number of partitions.
    #[derive(serde::Serialize, serde::Deserialize)]
    pub struct AddPartitions {
        /// The topic's name.
        pub name: String,
        /// The new total.
        pub total: u32,
        /// The replicas of each new partition, preferred leader first; empty leaves the placement to the cluster.
        pub assignment: Vec<Vec<NodeId>>,
        /// Only check whether it could be done.
        pub validate_only: bool,
    }

    /// Describes one topic.
    pub struct DescribeTopic {
        /// Its name.
        pub name: String,
    }

    /// One topic of the list, sorted by name.
    pub struct TopicListed {
        /// Its name.
        pub name: String,
        /// Its id.
        pub id: TopicId,
        /// Number of partitions.
        pub partitions: u32,
        /// Replicas of each partition.
        pub replication_factor: u16,
    }

    /// A topic's settings and partitions.
    pub struct TopicDescription {
        /// Its name.
        pub name: String,
        /// Its id.
        pub id: TopicId,
        /// Replicas of each partition.
        pub replication_factor: u16,
        /// All settings with their effective values.
        pub settings: Vec<TopicSetting>,
        /// Its partitions, by index.
        pub partitions: Vec<PartitionInfo>,
    }

    /// A setting and where it comes from.
    pub struct TopicSetting {
        /// For instance `retention.ms`.
        pub key: String,
        /// For instance `604800000`.
        pub value: String,
        /// Whether the value is a topic override rather than the default.
        pub own: bool,
    }
}

choice! {
    /// The type of a leader election.
    pub enum ElectionKind as u8, "kind of election" {
        /// The first assigned replica, if it is in sync.
        Preferred = 0,
        /// If no in-sync replica is live: the live replica with the longest log. Records that only other replicas had
        /// are lost.
        Unclean = 1,
        /// The present leader again, as the only candidate, if it is to truncate records that clients wrote into a copy.
        Truncating = 2,
    }
}

layout! {
    /// Requests leader elections in a topic.
    pub struct ElectRequest {
        /// The type of election.
        pub kind: ElectionKind,
        /// The topic's name.
        pub topic: String,
        /// The partitions; empty means all.
        pub partitions: Vec<u32>,
    }

    /// The result of one partition's election.
    pub struct ElectionResult {
        /// The partition.
        pub partition: u32,
        /// Why the requested leader was not elected.
        pub error: Option<WireError>,
        /// The current leader.
        pub leader: Option<NodeId>,
    }

    /// Starts or cancels partition reassignments.
    pub struct ReassignRequest {
        /// The topic's name.
        pub topic: String,
        /// The reassignments.
        pub moves: Vec<Move>,
    }

    /// The reassignment of one partition.
    pub struct Move {
        /// The partition.
        pub partition: u32,
        /// The target replicas, preferred leader first; empty cancels an ongoing reassignment.
        pub replicas: Vec<NodeId>,
    }

    /// A topic that is being deleted: its name is free, but some brokers still have its files.
    pub struct TopicDeletion {
        /// The name that it had.
        pub name: String,
        /// Its id.
        pub id: TopicId,
        /// How many partitions it had.
        pub partitions: u32,
        /// When it was deleted, milliseconds since 1970.
        pub deleted_ms: i64,
        /// Live brokers that are deleting their replicas.
        pub deleting: Vec<NodeId>,
        /// Offline brokers, which delete their replicas when they return.
        pub away: Vec<NodeId>,
    }

    /// Unregisters a broker permanently. It must be offline and hold no replica.
    pub struct ForgetBroker {
        /// The broker.
        pub node: NodeId,
    }

    /// Throttles replication to the new replicas of moves.
    pub struct ThrottleRequest {
        /// The limit per broker; 0 reverts to each broker's own setting.
        pub bytes_per_second: u64,
    }
}
