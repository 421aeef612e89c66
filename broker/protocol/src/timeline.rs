//! A broker's report on a partition: its log and its recent events. It travels as JSON ([`super::native::report`]).

use serde::{Deserialize, Serialize};

use crate::native::NodeId;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// `None` where the broker has no replica.
    pub log: Option<ReplicaLog>,
    pub changes: Vec<Change>,
    pub truncations: Vec<Truncation>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaLog {
    pub log_start: u64,
    pub high_watermark: u64,
    pub durable_end: u64,
    pub log_end: u64,
    pub fenced: Option<String>,
    pub epochs: Vec<EpochRange>,
}

/// The offsets `start..end` were written in this leader epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochRange {
    pub epoch: u32,
    pub start: u64,
    pub end: u64,
}

/// The part of a partition's record that the timeline follows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leadership {
    pub leader: Option<NodeId>,
    pub leader_epoch: u32,
    /// Sorted.
    pub isr: Vec<NodeId>,
}

/// An election, an ISR change, or both.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    pub time_ms: i64,
    pub partition_epoch: u32,
    pub before: Leadership,
    pub after: Leadership,
    pub unclean: bool,
    /// Known only to the controller that made the change.
    pub cause: Option<String>,
}

impl Change {
    pub(crate) fn is_election(&self) -> bool {
        (self.before.leader, self.before.leader_epoch) != (self.after.leader, self.after.leader_epoch)
    }

    pub fn is_unclean_election(&self) -> bool {
        self.unclean && self.is_election() && self.after.leader.is_some()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum TruncationCause {
    /// The leader's log has other records, or none, at these offsets.
    Diverged,
    /// The logs diverge below the replica's log start.
    DivergedBelowStart,
    /// The leader's log starts after the replica's log end.
    BehindLogStart {
        leader_start: u64,
    },
    Failed {
        reason: String,
    },
    /// The replica cannot continue its leader's compacted log.
    Compacted {
        reason: String,
    },
}

/// A replica removed the offsets `to..from`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Truncation {
    pub time_ms: i64,
    pub from: u64,
    pub to: u64,
    pub bytes: u64,
    /// The leader epoch of the first removed record.
    pub epoch: u32,
    /// The replica's high watermark before the truncation.
    pub high_watermark: u64,
    /// The current leader epoch at the time of the truncation.
    pub leader_epoch: u32,
    pub cause: TruncationCause,
}
