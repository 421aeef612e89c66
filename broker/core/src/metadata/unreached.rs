//! Brokers that have joined the cluster, but to which the others have not connected yet.
//!
//! A restarted broker dials out at once, while its name may still lead to its old address. Followers could not fetch from it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::records::PartitionRecord;
use crate::NodeId;

/// One run of a broker's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Incarnation {
    pub node: NodeId,
    pub(crate) id: u64,
}

/// The id of each one's incarnation, by node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreachedBrokers(BTreeMap<NodeId, u64>);

impl UnreachedBrokers {
    /// Why such a broker does not count as in sync, and the next step.
    pub const ADVICE: &str =
        "the other brokers have not reached it yet; check its advertised.listeners and DNS";

    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.0.contains_key(&node)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Incarnation> {
        self.0.iter().map(|(&node, &id)| Incarnation { node, id })
    }

    /// Those that may not join this ISR. They can follow, so one that is too short for writes takes them.
    pub(crate) fn kept_out(&self, record: &PartitionRecord, min_isr: u32) -> impl Iterator<Item = NodeId> {
        let takes_writes = record.isr.len() as u32 >= min_isr;
        self.0.keys().copied().filter(move |_| takes_writes)
    }
}

impl FromIterator<Incarnation> for UnreachedBrokers {
    fn from_iter<I: IntoIterator<Item = Incarnation>>(brokers: I) -> UnreachedBrokers {
        UnreachedBrokers(brokers.into_iter().map(|it| (it.node, it.id)).collect())
    }
}
