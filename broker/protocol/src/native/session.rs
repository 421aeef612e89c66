//! Items of a broker's heartbeat and of the controller's response. The core defines those messages.

use ringfence_engine::types::{LeaderEpoch, PartitionId, TopicId};
use serde::{Deserialize, Serialize};

use super::wire::{NodeId, layout};

/// The number of a controller's term, from 1. A higher epoch fences commands from a lower one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct ControllerEpoch(pub u32);

layout! {
    /// A replica that accepts no records, because recovery found it damaged or a write to its files failed.
    #[derive(Serialize, Deserialize)]
    pub struct FailedReplica {
        /// The partition.
        pub partition: PartitionId,
        /// The latest leader epoch in which it may have reported its progress to a leader. It is resynced in a later
        /// one.
        pub epoch: LeaderEpoch,
    }

    /// One incarnation of a broker, as a member of a proposed ISR.
    #[derive(Serialize, Deserialize)]
    pub struct InSync {
        /// The node.
        pub node: NodeId,
        /// The boot generation in which the follower reported its progress; 0 if the leader only knows it from the
        /// stored ISR.
        pub generation: u64,
    }

    /// Partitions of one topic whose replicas a broker has deleted.
    #[derive(Serialize, Deserialize)]
    pub struct PartitionsDropped {
        /// The topic.
        pub topic: TopicId,
        /// The partition indexes; empty means the whole topic.
        pub partitions: Vec<u32>,
    }

    /// A topic that was deleted.
    #[derive(Serialize, Deserialize)]
    pub struct TopicGone {
        /// Its id.
        pub id: TopicId,
        /// How many partitions it had.
        pub partitions: u32,
    }
}
