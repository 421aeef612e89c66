//! The inputs and outputs of a shard's state machine: events, inter-thread messages and the outbox.
//!
//! Requests have the same form for every listener. The *home* shard, which has the connection, splits a request into
//! one [`Work`] per shard that owns some of its partitions, and each *owner* responds with [`WorkDone`]. The home
//! shard's own partitions use the same structures without a mailbox. The control thread sends commands ([`ControlCommand`]) to
//! shards and receives their events ([`ShardEvent`]).

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use ringfence_engine::error::{CommandError, FenceReason};
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::{Completion, NetEvent, NetOp, Socket};
use ringfence_engine::store;
use ringfence_engine::types::{LeaderEpoch, PartitionId, ShardId, TopicId};

use crate::core::metadata::catalog::Topic;
use crate::protocol::native::{
    Acks, BrokerInfo, EpochEnd, EpochLookup, FetchPartition, FetchedPartition, HelloRequest, Inspected,
    Inspection, NodeId, OffsetFound, OffsetLookup, PartitionProducers, PartitionStatus, ProduceBatch,
    ProducedPartition, RecordDeletion, RecordsDeleted, RepairCommand, Repaired, ReplicaEnd, Request,
    Response, ShardStatus,
};

/// The sender or receiver of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Peer {
    /// Another shard of this process.
    Shard(ShardId),
    /// The control thread.
    Control,
}

/// An input to a shard.
#[derive(Debug)]
pub enum Event<'a> {
    /// A network event.
    Net(NetEvent<'a>),
    /// A disk operation completed.
    Disk(Completion),
    /// A message arrived.
    Mail {
        /// The sender.
        from: Peer,
        /// The message.
        mail: Mail,
    },
    /// Time has passed; the shard checks its deadlines.
    Tick,
}

/// What the driver must do after a step.
#[derive(Debug, Default)]
pub struct Outbox {
    /// The store's disk operations, in order. The store's events are consumed within the step.
    pub disk: store::Outbox,
    /// Operations on connections, in order.
    pub net: Vec<NetOp>,
    /// Messages, in order per peer.
    pub mail: Vec<(Peer, Mail)>,
}

/// A message between the threads of the process.
#[derive(Debug)]
pub enum Mail {
    /// A connection changes shards.
    Connection(Box<Handover>),
    /// Home to owner: a part of a request.
    Work(Box<Work>),
    /// Home to owner: stop waiting and respond with what is available.
    Hurry(CallRef),
    /// Owner to home: the response to `Work`.
    Done(Box<WorkDone>),
    /// Control thread to shard: a command.
    Order(ControlCommand),
    /// Shard to control thread: an event or request.
    News(ShardEvent),
}

/// A connection that is moving to the shard named in its Hello request.
#[derive(Debug)]
pub struct Handover {
    /// The descriptor; closed when dropped.
    pub socket: Socket,
    /// The peer's address.
    pub peer: SocketAddr,
    /// The Hello request, to which the new shard responds.
    pub hello: HelloRequest,
    /// The correlation id of the Hello request.
    pub correlation: u64,
    /// Bytes received after the Hello.
    pub rest: Vec<u8>,
}

/// Identifies a request in flight at its home shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct CallRef {
    /// The shard with the connection.
    pub home: ShardId,
    /// The request's id on that shard.
    pub call: u64,
}

/// The part of a request that one owning shard executes. Each item is paired with its index in the request.
#[derive(Debug)]
pub struct Work {
    /// The request that this is a part of.
    pub call: CallRef,
    /// The deadline for any wait, in monotonic nanoseconds.
    pub deadline: u64,
    /// The operation.
    pub kind: WorkKind,
}

/// Kinds of work.
#[derive(Debug)]
pub enum WorkKind {
    /// Append batches.
    Produce {
        acks: Acks,
        batches: Vec<(u32, ProduceBatch<BufSlice>)>,
    },
    /// Read ranges. `min_bytes` counts the bytes of this work's partitions.
    Fetch {
        min_bytes: usize,
        max_bytes: usize,
        parts: Vec<(u32, FetchPartition)>,
    },
    /// Read committed records to repair another replica, even if this one is not the leader. The result is that of a
    /// fetch.
    Lend(u32, FetchPartition),
    /// Look up the end offsets of leader epochs.
    EpochEnd(Vec<(u32, EpochLookup)>),
    /// Look up offsets by timestamp.
    ListOffsets(Vec<(u32, OffsetLookup)>),
    /// Report the damage of partitions. Only scrubs that began at `since_ms` or later count.
    Inspect {
        inspection: Inspection,
        since_ms: i64,
        parts: Vec<(u32, PartitionId)>,
    },
    /// Give up damaged ranges, accepting the loss.
    Repair(Vec<(u32, RepairCommand)>),
    /// Delete records by advancing the log start.
    DeleteRecords(Vec<(u32, RecordDeletion)>),
    /// Describe the producers of partitions.
    Producers(Vec<(u32, PartitionId)>),
}

/// The response to [`Work`].
#[derive(Debug)]
pub struct WorkDone {
    /// The request that the work was a part of.
    pub call: CallRef,
    /// The results.
    pub result: WorkResult,
}

/// Results by kind of work; each item of the work has exactly one.
#[derive(Debug)]
pub enum WorkResult {
    /// Of [`WorkKind::Produce`].
    Produce(Vec<(u32, ProducedPartition)>),
    /// Of [`WorkKind::Fetch`].
    Fetch(Vec<(u32, FetchedPartition<BufSlice>)>),
    /// Of [`WorkKind::EpochEnd`].
    EpochEnd(Vec<(u32, EpochEnd)>),
    /// Of [`WorkKind::ListOffsets`].
    ListOffsets(Vec<(u32, OffsetFound)>),
    /// Of [`WorkKind::Inspect`].
    Inspect(Vec<(u32, Inspected)>),
    /// Of [`WorkKind::Repair`].
    Repair(Vec<(u32, Repaired)>),
    /// Of [`WorkKind::DeleteRecords`].
    DeleteRecords(Vec<(u32, RecordsDeleted)>),
    /// Of [`WorkKind::Producers`].
    Producers(Vec<(u32, PartitionProducers)>),
}

/// A command from the control thread to a shard.
#[derive(Debug)]
pub enum ControlCommand {
    /// Add or update these topics in the catalog, create this shard's missing partitions, lead them from `epoch` on,
    /// and apply changed settings. The shard responds with [`ShardEvent::Ordered`] once every new epoch is durable.
    Topics {
        token: u64,
        epoch: LeaderEpoch,
        topics: Vec<Arc<Topic>>,
    },
    /// Delete those of these partitions that this shard owns. With `forget`, the topic itself is deleted. The shard
    /// responds with [`ShardEvent::Ordered`] once every deletion is durable.
    Drop {
        token: u64,
        topic: TopicId,
        partitions: Vec<u32>,
        forget: bool,
    },
    /// Report the log ends of those of these replicas that this shard owns, with [`ShardEvent::Ends`].
    Ends(Vec<PartitionId>),
    /// The brokers of the cluster, including this one, and the controller.
    Brokers {
        brokers: Vec<BrokerInfo>,
        controller: NodeId,
    },
    /// The cluster's replication throttle for replicas outside the ISR, in bytes per second for the whole broker. With
    /// 0, the broker's own setting applies.
    Throttle(u64),
    /// The broker's controller session lasts until this monotonic time, in nanoseconds. After that, the controller may
    /// elect other leaders. The first such command precedes listening, and tells the shard that it is part of a
    /// cluster.
    InSession { until: u64 },
    /// The response to [`ShardEvent::Dial`]; `socket` is `None` if the connection failed.
    Dialed {
        node: u32,
        shard: ShardId,
        socket: Option<Socket>,
    },
    /// Producer ids for this shard alone. Their allocation is already durable.
    ProducerIds(Range<i64>),
    /// No producer ids are available now, so waiting requests are refused.
    NoProducerIds,
    /// The response to [`ShardEvent::Admin`].
    Answer {
        call: u64,
        response: Box<Response<BufSlice>>,
    },
    /// Report the status of the shard and its partitions, with [`ShardEvent::Report`].
    Report { token: u64 },
    /// Controlled shutdown has begun: replicate only what is required. Otherwise a replica that has left the ISR would
    /// stay caught up, and its new leader would propose adding it back just as the broker stops. Acknowledgements would
    /// then wait for that replica until the controller responds.
    Leave,
    /// Finish the work in progress, then stop the store.
    Stop,
}

/// An event or request from a shard to the control thread.
#[derive(Debug)]
pub enum ShardEvent {
    /// A client request that the control thread serves.
    Admin {
        call: u64,
        request: Box<Request<BufSlice>>,
    },
    /// A command has completed, except for the partitions in `failed`.
    Ordered {
        token: u64,
        failed: Vec<(PartitionId, CommandError)>,
    },
    /// The shard needs a connection to `shard` of broker `node`, which leads partitions that it follows.
    Dial { node: u32, shard: ShardId },
    /// Asks the controller to change the ISR that the partition has at `partition_epoch`. A leader proposes a new ISR;
    /// a follower sends an empty one to remove itself.
    AlterIsr {
        partition: PartitionId,
        leader_epoch: LeaderEpoch,
        partition_epoch: u32,
        /// The proposed members, each with the boot generation in which it reported its progress; 0 if the leader knows
        /// it only from the stored ISR.
        isr: Vec<(u32, u64)>,
    },
    /// The response to [`ControlCommand::Ends`].
    Ends(Vec<ReplicaEnd>),
    /// The shard needs producer ids.
    ProducerIdsWanted,
    /// The response to [`ControlCommand::Report`].
    Report {
        token: u64,
        shard: ShardStatus,
        partitions: Vec<PartitionStatus>,
    },
    /// The shard is fenced and accepts no more writes.
    Fenced(FenceReason),
    /// These partitions accept no records, because recovery found them damaged or a write to their files failed.
    Suspect(Vec<PartitionId>),
    /// An operator has accepted this partition's data loss, so it accepts records again.
    Sound(PartitionId),
}
