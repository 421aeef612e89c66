//! The brokers that are about to take coordinators over.
//!
//! Brokers hear of an election at different times. Each knows the successor before that, so none sends a client back to a
//! coordinator that has just refused it.

use std::collections::BTreeMap;

use super::handovers::{PREPARATION_NS, Phase, PlannedHandover};
use super::records::PartitionRecord;
use crate::{LeaderEpoch, MonoTime, NodeId, PartitionId};

/// A controller that lives lists its handovers again within this time.
const LIFETIME_NS: u64 = 2 * PREPARATION_NS;

#[derive(Debug, Default)]
pub(crate) struct Successors {
    /// With the epoch that ends.
    by_partition: BTreeMap<PartitionId, (LeaderEpoch, NodeId)>,
    until: MonoTime,
}

impl Successors {
    /// Until the hold, clients are better off with the old coordinator.
    pub(crate) fn new<'a>(now: MonoTime, listed: impl Iterator<Item = &'a PlannedHandover>) -> Successors {
        let held = listed.filter(|it| it.phase != Phase::Announced);
        Successors {
            by_partition: held.map(|it| (it.partition, (it.epoch, it.successor))).collect(),
            until: now + LIFETIME_NS,
        }
    }

    pub(crate) fn of(&self, now: MonoTime, at: PartitionId, record: &PartitionRecord) -> Option<NodeId> {
        let (epoch, node) = self.by_partition.get(&at)?;
        (epoch.0 == record.leader_epoch && now < self.until).then_some(*node)
    }
}
