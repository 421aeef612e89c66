//! Session: a broker and the controller of its cluster keep in touch.

use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId, ShardId, TopicId};

use super::metadata::{BrokerInfo, Setting};
use super::wire::{DiskId, NodeId, layout};
use crate::metadata::ControllerEpoch;

layout! {
    /// The broker lives, and wants to know what changed. It asks again as soon as it is answered, or has more to say; a broker
    /// that says nothing for a session's time counts as gone.
    pub struct SessionRequest {
        /// The broker, in its present life.
        pub broker: BrokerInfo,
        /// Its data directory: a broker with another one than before has none of the records that its place in the in-sync
        /// sets stands for.
        pub disk: DiskId,
        /// The latest epoch of a controller that its data directory has followed.
        pub followed: ControllerEpoch,
        /// The latest revision of the store that it heard of. One that the store has not had is proof that it was restored from a backup.
        pub seen: u64,
        /// Epoch of the controller whose records it has; 0 is none.
        pub controller_epoch: ControllerEpoch,
        /// Revision of these records.
        pub known: u64,
        /// How long the controller may wait for a change.
        pub max_wait_ms: u32,
        /// It wants to stop: others shall lead what it leads.
        pub leaving: bool,
        /// Shards that take no writes any more.
        pub fenced: Vec<ShardId>,
        /// Its copies that take no records.
        pub suspect: Vec<SuspectCopy>,
        /// It started without a clean shutdown and its replicas are not verified yet: they may lack acknowledged records.
        pub rebooted: bool,
        /// Random numbers of this life, which is the last one, and of those before it back to the last one that was in the cluster: a data
        /// directory that was put back to an earlier state does not know what it lacks.
        pub lives: Vec<u64>,
        /// In-sync sets that it asks for, of partitions it leads.
        pub wanted: Vec<IsrWanted>,
        /// What it has deleted since it was last answered.
        pub dropped: Vec<PartitionsDropped>,
        /// Answers to [`SessionAnswer::asked`]. The last entry of a partition is its log end; the log start (without an epoch) and the
        /// ends of earlier epochs may precede it.
        pub ends: Vec<ReplicaEnd>,
    }

    /// A copy that takes no records: the start found it damaged, or writing its files failed.
    pub struct SuspectCopy {
        /// The partition.
        pub partition: PartitionId,
        /// The latest epoch in which it may have told a leader how far it goes. It begins anew in a later one.
        pub epoch: LeaderEpoch,
    }

    /// Another in-sync set than the record of this version has.
    pub struct IsrWanted {
        /// The partition.
        pub partition: PartitionId,
        /// The epoch in which the broker leads it.
        pub leader_epoch: LeaderEpoch,
        /// The version of the record that it was decided on.
        pub partition_epoch: u32,
        /// Who is in sync.
        pub isr: Vec<InSync>,
    }

    /// A node in sync, in one of its lives.
    pub struct InSync {
        /// The node.
        pub node: NodeId,
        /// Boot generation in which it said so; 0 where the leader goes by the record.
        pub generation: u64,
    }

    /// Partitions of a topic that a broker has no more.
    pub struct PartitionsDropped {
        /// The topic.
        pub topic: TopicId,
        /// Which; none is the whole topic.
        pub partitions: Vec<u32>,
    }

    /// How far a replica's log goes.
    pub struct ReplicaEnd {
        /// The partition.
        pub partition: PartitionId,
        /// Epoch of the last record; `None` without records.
        pub epoch: Option<LeaderEpoch>,
        /// The end of the log.
        pub end: Offset,
    }

    /// What changed in the controller's records since the revision that the broker has. Each record comes in its latest form, so
    /// nothing has to arrive in order or at all; what does not fit into one answer comes in the next.
    pub struct SessionAnswer {
        /// The controller's epoch: what an earlier one says counts no more.
        pub controller_epoch: ControllerEpoch,
        /// Revision of the store that these records are of; 0 with an answer that says nothing.
        pub store: u64,
        /// The broker has this revision now.
        pub revision: u64,
        /// What it had before is void: these are all records, or the first of them.
        pub anew: bool,
        /// There is nothing newer than this.
        pub complete: bool,
        /// Live brokers.
        pub brokers: Vec<BrokerInfo>,
        /// Bytes per second that a broker sends to replicas outside the in-sync sets; 0 leaves it to its own settings.
        pub throttle: u64,
        /// Topics of which something changed.
        pub topics: Vec<TopicState>,
        /// Topics that were deleted: the broker deletes what it has of them, and says so.
        pub gone: Vec<TopicGone>,
        /// How far do these replicas go?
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
        /// Settings of its own.
        pub settings: Vec<Setting>,
        /// How many partitions it has.
        pub count: u32,
        /// Those that changed.
        pub partitions: Vec<PartitionState>,
    }

    /// A partition's record.
    pub struct PartitionState {
        /// Its number.
        pub index: u32,
        /// Who leads it.
        pub leader: Option<NodeId>,
        /// The leader's epoch.
        pub leader_epoch: LeaderEpoch,
        /// Version of the record.
        pub partition_epoch: u32,
        /// Assigned nodes, preferred leader first.
        pub replicas: Vec<NodeId>,
        /// Nodes in sync.
        pub isr: Vec<NodeId>,
        /// Nodes that left the set when it fell below the minimum.
        pub eligible: Vec<NodeId>,
        /// The leader was elected although others may have had more.
        pub unclean: bool,
        /// Replicas that a reassignment adds.
        pub adding: Vec<NodeId>,
        /// Replicas that it removes when those are in sync.
        pub removing: Vec<NodeId>,
        /// Nodes that are replicas no more and have to delete their copy.
        pub dropping: Vec<NodeId>,
    }
}
