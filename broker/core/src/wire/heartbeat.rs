//! What a broker sends to the controller.

use std::collections::BTreeSet;

use ringfence_protocol::native::{
    BrokerInfo, ControllerEpoch, DiskId, FailedReplica, InSync, PartitionsDropped,
};
use serde::{Deserialize, Serialize};

use super::Profile;
use crate::host::clock::ClockVote;
use crate::metadata::copy::MetadataCopy;
use crate::metadata::drives::DriveIds;
use crate::metadata::handovers::HandoverId;
use crate::metadata::rollback::HeartbeatCounts;
use crate::metadata::slowness::Latencies;
use crate::metadata::stamp::Stamp;
use crate::metadata::unreached::Incarnation;
use crate::security::registry::wire::Report;
use crate::{LeaderEpoch, NodeId, Offset, PartitionId, ShardId};

/// A long poll for metadata changes.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Heartbeat {
    pub broker: BrokerInfo,
    pub(crate) disk: DiskId,
    pub(crate) drives: DriveIds,
    /// The ids of its directory's incarnations, from the last one that the cluster verified to the current one.
    pub(crate) incarnations: Vec<u64>,
    /// The latest controller epoch that its directory has followed.
    pub followed: ControllerEpoch,
    /// The latest revision of etcd that it has seen.
    pub(crate) seen: u64,
    /// The controller that its metadata came from; 0 if it has none.
    pub(crate) controller_epoch: ControllerEpoch,
    /// The revision of that metadata.
    pub(crate) known: u64,
    pub(crate) max_wait_ms: u32,
    /// It requests a controlled shutdown.
    pub(crate) is_leaving: bool,
    /// It started without a clean shutdown, and some of its replicas may still lack acknowledged records.
    pub(crate) is_unverified: bool,
    pub(crate) shards: ShardHealth,
    pub(crate) failed_replicas: Vec<FailedReplica>,
    pub(crate) isr_changes: Vec<IsrChange>,
    /// The replicas that it has deleted.
    pub(crate) dropped: Vec<PartitionsDropped>,
    pub(crate) logs: Vec<LogReport>,
    pub(crate) profile: Profile,
    pub(crate) latencies: Latencies,
    pub(crate) counts: HeartbeatCounts,
    /// Of its copy of the metadata.
    pub(crate) stamp: Stamp,
    /// Only when the controller has [asked](MetadataCopy::WANTED) for it.
    #[serde(with = "super::packed_copy")]
    pub(crate) copy: Option<Box<MetadataCopy>>,
    pub(crate) registry: Report,
    pub(crate) reach: Reach,
    /// The planned handovers for which it has become ready.
    pub(crate) ready_handovers: BTreeSet<HandoverId>,
    /// Its earlier heartbeats stay parked as spares.
    pub(crate) keeps_spares: bool,
    pub(crate) clock: Option<ClockVote>,
}

/// What a broker knows about [unreached brokers](crate::metadata::unreached).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reach {
    /// A controller has found that the others reach this incarnation.
    pub(crate) is_reached: bool,
    /// The unreached brokers that it has connected to.
    pub(crate) connected: BTreeSet<Incarnation>,
}

impl Heartbeat {
    /// The id of the current incarnation; 0 if it is unknown.
    pub(crate) fn incarnation(&self) -> u64 {
        self.incarnations.last().copied().unwrap_or(0)
    }
}

/// The shards of a broker that take no records.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ShardHealth {
    /// Fenced or stalled: their replicas are offline.
    pub(crate) failed: Vec<ShardId>,
    /// They lack space or another resource, but still serve reads and deletions.
    pub(crate) exhausted: Vec<ShardId>,
}

impl ShardHealth {
    pub(crate) fn impaired(&self) -> impl Iterator<Item = ShardId> {
        self.failed.iter().chain(&self.exhausted).copied()
    }
}

/// A request about one partition (Kafka's AlterPartition), and the record that it is based on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IsrChange {
    pub(crate) partition: PartitionId,
    pub(crate) leader_epoch: LeaderEpoch,
    pub(crate) partition_epoch: u32,
    pub(crate) request: IsrRequest,
}

/// The members in requests other than `Set` are the present ISR.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IsrRequest {
    /// The leader proposes this ISR.
    Set(Vec<InSync>),
    /// A follower leaves the ISR, or else gives up its eligibility.
    Withdraw,
    /// A replica asks to be the whole ISR. A follower does so to be elected, and `disputes` if the leader has forgotten
    /// records. In version 1, a leader's proposal of itself alone arrives in this form too.
    Claim { node: NodeId, disputes: bool },
    /// The leader asks to be replaced.
    Yield(Vec<InSync>),
    /// The leader asks to make the ISR the [voters](crate::metadata::quorum).
    BeginQuorum(Vec<InSync>),
    /// Every ISR member has every committed record, and commits wait for all of them until the next partition record.
    EndQuorum(Vec<InSync>),
    /// A voter has stopped, so the others must not go on without it.
    KeepQuorum,
}

/// The epoch of a record and the offset after it. Without an epoch, the log has no record before that offset.
pub type LogPosition = (Option<LeaderEpoch>, Offset);

/// What a replica reports for a log comparison.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogReport {
    pub(crate) partition: PartitionId,
    /// Its log start, where its recent epochs end, and its log end.
    pub(crate) positions: Vec<LogPosition>,
    pub(crate) accepted: LeaderEpoch,
    /// The leaderless epoch in which a voter made the report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) fenced_in: Option<LeaderEpoch>,
    /// `None` unless the log is tiered. Version 1 has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) remote_start: Option<RemoteStart>,
}

/// Where a tiered log begins for its clients. Its local start says nothing of that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RemoteStart {
    pub(crate) generation: u32,
    pub(crate) offset: Offset,
    /// Nothing shows that the earlier records were deleted on purpose.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_inherited: bool,
}
