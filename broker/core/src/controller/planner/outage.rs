//! What failed drives mean for a plan.

use ringfence_protocol::drives::Drives;

use super::Broker;
use crate::{NodeId, PartitionId};

/// The drives of a live broker that do not work.
#[derive(Debug, Clone, Copy)]
pub struct Outage {
    pub(crate) failed: Drives,
    /// Those of them whose replicas are to be replaced.
    pub(crate) dead: Drives,
}

impl Outage {
    pub const NONE: Outage = Outage {
        failed: Drives::NONE,
        dead: Drives::NONE,
    };
}

/// What a partition needs because of failed drives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Healing {
    Unneeded,
    /// A replica on a dead drive can be replaced.
    Due,
    /// It is too early, or there is no source or no place for a copy. No other move of the partition could end either.
    Blocked,
}

impl Healing {
    pub fn of(brokers: &[Broker], at: PartitionId, replicas: &[NodeId], has_working_leader: bool) -> Healing {
        let holders = || {
            brokers
                .iter()
                .filter(|it| !it.outage.failed.is_empty() && replicas.contains(&it.node))
        };
        let is_spare = |it: &Broker| !replicas.contains(&it.node) && it.availability.takes(at);
        if !holders().any(|it| it.outage.failed.holds(at)) {
            Healing::Unneeded
        } else if has_working_leader
            && holders().any(|it| it.outage.dead.holds(at))
            && brokers.iter().any(is_spare)
        {
            Healing::Due
        } else {
            Healing::Blocked
        }
    }
}
