//! Planned handovers: leader changes for which the old leader has time to prepare.
//!
//! The controller announces one to the partition's replicas, and then tells the leader to hold new writes. That reports when the whole
//! ISR has what it has appended. Only then does the controller store the election, unless the leader stops working.
//! Nothing of this is stored, and the election is an ordinary one, so no acknowledged `acks=all` record depends on it.

use crate::{LeaderEpoch, NodeId, PartitionId};

/// How long the controller waits for a leader to become ready, before it announces the handover again.
pub(crate) const PREPARATION_NS: u64 = 1_500_000_000;
/// How much of that the controller waits for the other replicas to hear of it, and the leader for its connection to the successor.
pub(crate) const NOTICE_NS: u64 = PREPARATION_NS / 3;
/// A broker that takes part in a handover can get this many further updates within one round trip.
pub(crate) const SPARE_HEARTBEATS: usize = 7;

/// Followers either get the leader's records within the lag limit, or leave the ISR. If the leader is not ready soon
/// after that, its writes are released for as long, before the controller tries again.
pub fn patience_ms(replica_lag_ms: u64) -> u64 {
    replica_lag_ms + PREPARATION_NS / 1_000_000
}

/// Tells a handover from an earlier one of the same partition and epoch, which was withdrawn.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct HandoverId(pub(crate) u64);

/// In order. Each travels as its letter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Phase {
    /// The followers connect to the successor, which parks the requests that reach it early.
    #[serde(rename = "a")]
    Announced,
    /// The ISR has heard of it, so the leader holds new writes.
    #[serde(rename = "h")]
    Holding,
    /// The leader has reported that the whole ISR has its records.
    #[serde(rename = "r")]
    Ready,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PlannedHandover {
    pub(crate) id: HandoverId,
    pub(crate) partition: PartitionId,
    /// The leader epoch that ends.
    pub(crate) epoch: LeaderEpoch,
    pub(crate) successor: NodeId,
    pub(crate) phase: Phase,
}
