//! Session: a broker's heartbeats to the controller, and the metadata updates in their responses.

use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId, ShardId, TopicId};

use super::metadata::{BrokerInfo, Setting};
use super::wire::{DiskId, NodeId, layout};

/// The number of a controller's term, from 1. A higher epoch fences commands from a lower one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ControllerEpoch(pub u32);

layout! {
    /// A heartbeat that long-polls for metadata changes. The broker sends the next one as soon as it gets a response or
    /// has something to report. A broker that is silent for a session timeout is considered dead.
    pub struct SessionRequest {
        /// The broker's current incarnation.
        pub broker: BrokerInfo,
        /// The id of its data directory. A broker with a new one has none of the records that its ISR memberships
        /// imply.
        pub disk: DiskId,
        /// The latest controller epoch that its data directory has followed.
        pub followed: ControllerEpoch,
        /// The latest store revision that it has seen. One that the store has not reached proves a restore from a
        /// backup.
        pub seen: u64,
        /// The epoch of the controller that its metadata came from; 0 if it has none.
        pub controller_epoch: ControllerEpoch,
        /// The revision of that metadata.
        pub known: u64,
        /// How long the controller may wait for a change.
        pub max_wait_ms: u32,
        /// The broker requests a controlled shutdown, so its leaderships should move to other replicas.
        pub leaving: bool,
        /// Shards that no longer accept writes.
        pub fenced: Vec<ShardId>,
        /// Its failed replicas.
        pub suspect: Vec<FailedReplica>,
        /// It started without a clean shutdown and its replicas are not verified yet: they may lack acknowledged records.
        pub rebooted: bool,
        /// Random ids of its incarnations, from the last one that joined the cluster to the current one. They expose a
        /// data directory that was rolled back, which cannot detect that by itself.
        pub lives: Vec<u64>,
        /// ISR change requests for partitions that it leads.
        pub wanted: Vec<IsrProposal>,
        /// The replicas that it has deleted since the last response.
        pub dropped: Vec<PartitionsDropped>,
        /// The log ends requested by [`SessionResponse::asked`]. The last entry of a partition is its log end; the log
        /// start (without an epoch) and the ends of earlier epochs may precede it.
        pub ends: Vec<ReplicaEnd>,
    }

    /// A replica that accepts no records, because recovery found it damaged or a write to its files failed.
    pub struct FailedReplica {
        /// The partition.
        pub partition: PartitionId,
        /// The latest leader epoch in which it may have reported its progress to a leader. It is resynced in a later
        /// one.
        pub epoch: LeaderEpoch,
    }

    /// A leader's request to change the ISR (Kafka's AlterPartition).
    pub struct IsrProposal {
        /// The partition.
        pub partition: PartitionId,
        /// The epoch in which the broker leads it.
        pub leader_epoch: LeaderEpoch,
        /// The partition epoch that the request is based on, for the compare-and-set.
        pub partition_epoch: u32,
        /// The proposed ISR.
        pub isr: Vec<InSync>,
    }

    /// One incarnation of a broker, as a member of a proposed ISR.
    pub struct InSync {
        /// The node.
        pub node: NodeId,
        /// The boot generation in which the follower reported its progress; 0 if the leader only knows it from the
        /// stored ISR.
        pub generation: u64,
    }

    /// Partitions of one topic whose replicas a broker has deleted.
    pub struct PartitionsDropped {
        /// The topic.
        pub topic: TopicId,
        /// The partition indexes; empty means the whole topic.
        pub partitions: Vec<u32>,
    }

    /// The log end of a replica.
    pub struct ReplicaEnd {
        /// The partition.
        pub partition: PartitionId,
        /// Epoch of the last record; `None` without records.
        pub epoch: Option<LeaderEpoch>,
        /// The end of the log.
        pub end: Offset,
    }

    /// The metadata changes since the broker's revision. Each record is sent in its latest form, so responses may be
    /// lost or reordered. Changes that do not fit into one response follow in the next.
    pub struct SessionResponse {
        /// The controller epoch. The broker ignores responses from earlier epochs.
        pub controller_epoch: ControllerEpoch,
        /// The store revision that these records reflect; 0 in an empty response.
        pub store: u64,
        /// The broker's revision after it applies this response.
        pub revision: u64,
        /// A full resync: the broker discards its metadata, and this is all of the new metadata or its first page.
        pub anew: bool,
        /// The controller has no further changes.
        pub complete: bool,
        /// Live brokers.
        pub brokers: Vec<BrokerInfo>,
        /// The replication throttle in bytes per second; 0 if each broker uses its own setting.
        pub throttle: u64,
        /// Topics that have changed.
        pub topics: Vec<TopicState>,
        /// Deleted topics. The broker deletes its replicas of them and reports that in `dropped`.
        pub gone: Vec<TopicGone>,
        /// Partitions whose log ends the controller requests, for a log comparison.
        pub asked: Vec<PartitionId>,
    }

    /// A topic that was deleted.
    pub struct TopicGone {
        /// Its id.
        pub id: TopicId,
        /// How many partitions it had.
        pub partitions: u32,
    }

    /// A topic as the controller knows it.
    pub struct TopicState {
        /// Its id.
        pub id: TopicId,
        /// Its name.
        pub name: String,
        /// The topic's config overrides.
        pub settings: Vec<Setting>,
        /// How many partitions it has.
        pub count: u32,
        /// The partitions that have changed.
        pub partitions: Vec<PartitionState>,
    }

    /// A partition's record.
    pub struct PartitionState {
        /// The partition index.
        pub index: u32,
        /// The leader; `None` while there is none.
        pub leader: Option<NodeId>,
        /// The leader's epoch.
        pub leader_epoch: LeaderEpoch,
        /// The version of the record.
        pub partition_epoch: u32,
        /// Assigned nodes, preferred leader first.
        pub replicas: Vec<NodeId>,
        /// The in-sync replicas.
        pub isr: Vec<NodeId>,
        /// Replicas whose removal took the ISR below `min.insync.replicas`.
        pub eligible: Vec<NodeId>,
        /// The leader won an unclean election.
        pub unclean: bool,
        /// Replicas that a reassignment adds.
        pub adding: Vec<NodeId>,
        /// Replicas that the reassignment removes once `adding` are in the ISR.
        pub removing: Vec<NodeId>,
        /// Former replicas that must delete their copy.
        pub dropping: Vec<NodeId>,
    }
}
