//! The control thread's commands to shards, and the shards' events in return.

use std::ops::Range;
use std::sync::Arc;

use ringfence_engine::error::{CommandError, FenceReason};
use ringfence_engine::io::Socket;
use ringfence_protocol::broker_report::BrokerReport;
use ringfence_protocol::native::{PartitionStatus, Response, ShardStatus};

use crate::metadata::fenced::RegisteredBrokers;
use crate::metadata::handovers::{HandoverId, PlannedHandover};
use crate::metadata::silence::SilentPeer;
use crate::metadata::topic::Topic;
use crate::metadata::topic::command::AdminCommand;
use crate::wire::{IsrRequest, LogReport, LogRequest};
use crate::{BufSlice, LeaderEpoch, MonoTime, NodeId, PartitionId, ShardId, TopicId};

/// A command from the control thread to a shard.
#[derive(Debug)]
pub enum ControlCommand {
    /// Add or update these topics in the catalog, create this shard's missing partitions, lead them from `epoch` on,
    /// and apply changed settings. The shard responds with [`ShardEvent::CommandDone`] once every new epoch is durable.
    Topics {
        token: u64,
        epoch: LeaderEpoch,
        topics: Vec<Arc<Topic>>,
    },
    /// Delete those of these partitions that this shard owns. With `forget`, the topic itself is deleted. The shard
    /// responds with [`ShardEvent::CommandDone`] once every deletion is durable.
    Drop {
        token: u64,
        topic: TopicId,
        partitions: Vec<u32>,
        forget: bool,
    },
    /// Report the log ends of those of these replicas that this shard owns, with [`ShardEvent::LogEnds`].
    ReportLogEnds(Vec<LogRequest>),
    /// The broker follows another controller.
    Term(crate::metadata::stamp::Term),
    /// The brokers of the cluster, including this one, and the controller.
    Brokers {
        brokers: RegisteredBrokers,
        controller: NodeId,
    },
    /// The cluster's replication throttle for replicas outside the ISR, in bytes per second for the whole broker. With
    /// 0, the broker's own setting applies.
    Throttle(u64),
    /// The controller's verdict has changed.
    SlowBroker(Option<ringfence_protocol::slow_broker::SlowBroker>),
    /// They precede the topics of their update.
    Lifetimes(crate::settings::lifetimes::Lifetimes),
    Unreached(crate::metadata::unreached::UnreachedBrokers),
    /// The planned handovers that the controller lists. It precedes the topics of its update.
    Handovers(Arc<[PlannedHandover]>),
    /// Follows those topics, and ends the handovers that are over or no longer listed.
    EndHandovers,
    /// The replicas on these drives are offline.
    FailedDrives(crate::metadata::drives::FailedDrives),
    /// The broker's controller session lasts until this monotonic time, in nanoseconds. After that, the controller may
    /// elect other leaders. The first such command precedes listening, and tells the shard that it is part of a
    /// cluster.
    InSession {
        until: MonoTime,
    },
    /// See [`Clock::direct`](ringfence_engine::clock::Clock::direct).
    DirectClock {
        offset_ms: i64,
    },
    /// The response to [`ShardEvent::Dial`]; `socket` is `None` if the connection failed.
    Dialed {
        node: NodeId,
        shard: ShardId,
        socket: Option<Socket>,
    },
    /// Producer ids for this shard alone. Their allocation is already durable.
    ProducerIds(Range<i64>),
    /// No producer ids are available now, so waiting requests are refused.
    NoProducerIds,
    /// The response to [`ShardEvent::AdminRequest`].
    AdminResponse {
        call: u64,
        response: Box<Response<BufSlice>>,
    },
    /// Report the status of the shard and its partitions, with [`ShardEvent::Report`].
    Report {
        token: u64,
    },
    /// Controlled shutdown has begun: replicate only what is required. Otherwise a replica that has left the ISR would
    /// stay caught up, and its new leader would propose adding it back just as the broker stops. Acknowledgements would
    /// then wait for that replica until the controller responds.
    ControlledShutdown,
    /// Finish the work in progress, then stop the store.
    Stop,
}

/// An event or request from a shard to the control thread.
#[derive(Debug)]
pub enum ShardEvent {
    /// A client request that the control thread serves.
    AdminRequest {
        /// The monotonic time until which its client waits for a controller, if it has named one.
        deadline: Option<MonoTime>,
        call: u64,
        request: Box<AdminCommand>,
    },
    /// A command has completed, except for the partitions in `failed`.
    CommandDone {
        token: u64,
        failed: Vec<(PartitionId, CommandError)>,
    },
    /// The shard needs a connection to `shard` of broker `node`, which leads partitions that it follows.
    Dial { node: NodeId, shard: ShardId },
    /// Asks the controller to change the ISR that the partition has at `partition_epoch`.
    AlterIsr {
        partition: PartitionId,
        leader_epoch: LeaderEpoch,
        partition_epoch: u32,
        isr: IsrRequest,
    },
    /// The response to [`ControlCommand::ReportLogEnds`].
    LogEnds(Vec<LogReport>),
    /// The whole ISR has the clients' records of these partitions, and their leader takes no more.
    ReadyToHandOver(Vec<HandoverId>),
    /// The peer that does not respond to the shard's pings. This repeats until there is none.
    Silence(Option<SilentPeer>),
    /// The shard needs producer ids.
    ProducerIdsWanted,
    /// The response to [`ControlCommand::Report`].
    Report {
        token: u64,
        shard: ShardStatus,
        partitions: Vec<PartitionStatus>,
        /// The shard's part of it.
        report: Box<BrokerReport>,
    },
    /// The shard is fenced and accepts no more writes.
    Fenced(FenceReason),
    /// These partitions accept no records, because recovery found them damaged or a write to their files failed.
    ReplicasFailed(Vec<PartitionId>),
    /// An operator has accepted this partition's data loss, so it accepts records again.
    ReplicaRepaired(PartitionId),
}
