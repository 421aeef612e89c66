//! A broker's report on a partition: its log and its recent events. It travels as JSON ([`super::native::report`]).

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// `None` where the broker has no replica.
    pub(crate) log: Option<ReplicaLog>,
    pub(crate) changes: Vec<Change>,
    pub(crate) truncations: Vec<Truncation>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaLog {
    pub(crate) log_start: u64,
    pub(crate) high_watermark: u64,
    pub(crate) durable_end: u64,
    pub(crate) log_end: u64,
    pub(crate) fenced: Option<String>,
    pub(crate) epochs: Vec<EpochRange>,
}

/// The offsets `start..end` were written in this leader epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EpochRange {
    pub(crate) epoch: u32,
    pub(crate) start: u64,
    pub(crate) end: u64,
}

/// The part of a partition's record that the timeline follows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leadership {
    pub(crate) leader: Option<u32>,
    pub(crate) leader_epoch: u32,
    /// Sorted.
    pub(crate) isr: Vec<u32>,
}

/// An election, an ISR change, or both.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Change {
    pub(crate) time_ms: i64,
    pub(crate) partition_epoch: u32,
    pub(crate) before: Leadership,
    pub(crate) after: Leadership,
    pub(crate) unclean: bool,
    /// Known only to the controller that made the change.
    pub(crate) cause: Option<String>,
}

impl Change {
    pub(crate) fn is_election(&self) -> bool {
        (self.before.leader, self.before.leader_epoch) != (self.after.leader, self.after.leader_epoch)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub(crate) enum TruncationCause {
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
pub(crate) struct Truncation {
    pub(crate) time_ms: i64,
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) bytes: u64,
    /// The leader epoch of the first removed record.
    pub(crate) epoch: u32,
    /// The replica's high watermark before the truncation.
    pub(crate) high_watermark: u64,
    /// The current leader epoch at the time of the truncation.
    pub(crate) leader_epoch: u32,
    pub(crate) cause: TruncationCause,
}
