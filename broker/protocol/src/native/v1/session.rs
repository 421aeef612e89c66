//! Session: a broker's heartbeats and their responses. The core's `Heartbeat` and `Update` describe the fields.

use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId, ShardId, TopicId};

use crate::native::wire::layout;
use crate::native::{
    BrokerInfo, ControllerEpoch, DiskId, FailedReplica, InSync, NodeId, PartitionsDropped, Setting, TopicGone,
};

layout! {
    /// A heartbeat that long-polls for metadata changes. The broker sends the next one as soon as it gets a response or
    /// has something to report. A broker that is silent for a session timeout is considered dead.
    pub struct SessionRequest {
        pub broker: BrokerInfo,
        pub disk: DiskId,
        pub followed: ControllerEpoch,
        pub seen: u64,
        pub controller_epoch: ControllerEpoch,
        pub known: u64,
        pub max_wait_ms: u32,
        pub leaving: bool,
        pub fenced: Vec<ShardId>,
        pub suspect: Vec<FailedReplica>,
        pub rebooted: bool,
        pub lives: Vec<u64>,
        pub wanted: Vec<IsrProposal>,
        pub dropped: Vec<PartitionsDropped>,
        pub ends: Vec<ReplicaEnd>,
    }

    /// A leader's request to change the ISR (Kafka's AlterPartition).
    pub struct IsrProposal {
        pub partition: PartitionId,
        pub leader_epoch: LeaderEpoch,
        pub partition_epoch: u32,
        pub isr: Vec<InSync>,
    }

    /// The log end of a replica.
    pub struct ReplicaEnd {
        pub partition: PartitionId,
        pub epoch: Option<LeaderEpoch>,
        pub end: Offset,
    }

    /// The metadata changes since the broker's revision. Each record is sent in its latest form, so responses may be
    /// lost or reordered. Changes that do not fit into one response follow in the next.
    pub struct SessionResponse {
        pub controller_epoch: ControllerEpoch,
        pub store: u64,
        pub revision: u64,
        pub anew: bool,
        pub complete: bool,
        pub brokers: Vec<BrokerInfo>,
        pub throttle: u64,
        pub topics: Vec<TopicEntry>,
        pub gone: Vec<TopicGone>,
        pub asked: Vec<PartitionId>,
    }

    /// A topic as the controller knows it.
    pub struct TopicEntry {
        pub id: TopicId,
        pub name: String,
        pub settings: Vec<Setting>,
        pub count: u32,
        pub partitions: Vec<PartitionState>,
    }

    /// A partition's record.
    pub struct PartitionState {
        pub index: u32,
        pub leader: Option<NodeId>,
        pub leader_epoch: LeaderEpoch,
        pub partition_epoch: u32,
        pub replicas: Vec<NodeId>,
        pub isr: Vec<NodeId>,
        pub eligible: Vec<NodeId>,
        pub unclean: bool,
        pub adding: Vec<NodeId>,
        pub removing: Vec<NodeId>,
        pub dropping: Vec<NodeId>,
    }
}
