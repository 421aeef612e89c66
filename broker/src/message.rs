//! The messages between shards that the public [`crate::event::Mail`] cannot take, as it is exhaustive.

use ringfence_engine::io::ConnId;
use ringfence_engine::types::{LeaderEpoch, PartitionId, ShardId};

use crate::group::{GroupCall, GroupResult, Ticket};

/// A message from one shard to another, which their driver delivers in order.
#[derive(Debug)]
pub struct Envelope(pub(crate) Message);

#[derive(Debug)]
pub(crate) enum Message {
    /// To the coordinator.
    Group(Ticket, Box<GroupCall>),
    /// Its response to a call.
    GroupDone(u64, Box<GroupResult>),
    /// To an owner: report once when these partitions are no longer as seen.
    Watch(Watcher, Vec<(PartitionId, Seen)>),
    Unwatch(Watcher),
    /// That report.
    Changed(ConnId, Vec<PartitionId>),
}

/// The connection of a fetch session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Watcher {
    pub(crate) shard: ShardId,
    pub(crate) conn: ConnId,
}

/// What a consumer knows of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) epoch: Option<LeaderEpoch>,
    pub(crate) high_watermark: i64,
    pub(crate) log_start: i64,
}
