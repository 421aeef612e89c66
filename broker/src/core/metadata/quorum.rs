//! A partition's state under `commit.rule=quorum` (`docs/internals/replication.md`).
//!
//! While a partition uses it, its *voters* are its ISR members and its eligible replicas, and **at most one voter lacks a
//! committed record**. A voter that leaves the ISR therefore stays eligible, and no voter leads without a comparison.
//!
//! The public [`PartitionRecord`] and protocol version 1 have no field for the state. It is kept among the eligible
//! replicas, so it changes atomically with them: in memory as a reserved id, and on the wire as a repeated one.

use serde::{Deserialize, Serialize};

use super::records::PartitionRecord;
use crate::protocol::native::NodeId;

/// Node ids end at `i32::MAX`.
const ON: u32 = u32::MAX;
const ENDING: u32 = u32::MAX - 1;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Quorum {
    /// Every ISR member has every committed record.
    #[default]
    Off,
    On,
    /// The controller waits for the leader to turn it off, for a planned change of leader.
    Ending,
}

fn is_node(id: &u32) -> bool {
    *id < ENDING
}

/// The wire has no ids to spare, but no list repeats one.
const WIRE_PREFIXES: [(u32, &[NodeId]); 2] = [
    (ENDING, &[NodeId::MAX, NodeId::MAX, NodeId(0), NodeId(0)]),
    (ON, &[NodeId::MAX, NodeId::MAX]),
];

/// A record's `eligible` for the wire.
pub(super) fn to_wire(eligible: &[u32]) -> Vec<NodeId> {
    let prefix = WIRE_PREFIXES.iter().find(|(id, _)| eligible.contains(id));
    let nodes = eligible.iter().copied().filter(is_node).map(NodeId);
    prefix
        .into_iter()
        .flat_map(|(_, prefix)| *prefix)
        .copied()
        .chain(nodes)
        .collect()
}

pub(super) fn from_wire(eligible: &[NodeId]) -> Vec<u32> {
    let mut prefixes = WIRE_PREFIXES.iter();
    let found = prefixes.find_map(|(id, prefix)| Some((Some(*id), eligible.strip_prefix(*prefix)?)));
    let (state, nodes) = found.unwrap_or((None, eligible));
    state.into_iter().chain(nodes.iter().map(|node| node.0)).collect()
}

impl PartitionRecord {
    pub(crate) fn quorum(&self) -> Quorum {
        match self.eligible.iter().find(|id| !is_node(id)) {
            None => Quorum::Off,
            Some(&ON) => Quorum::On,
            Some(_) => Quorum::Ending,
        }
    }

    /// Whether one ISR member or eligible replica may lack committed records.
    pub(crate) fn has_voters(&self) -> bool {
        self.quorum() != Quorum::Off
    }

    pub(crate) fn set_quorum(&mut self, quorum: Quorum) {
        self.eligible.retain(is_node);
        match quorum {
            Quorum::Off => {}
            Quorum::On => self.eligible.insert(0, ON),
            Quorum::Ending => self.eligible.insert(0, ENDING),
        }
    }

    /// The eligible replicas.
    pub(crate) fn eligible_nodes(&self) -> impl Iterator<Item = u32> + Clone {
        self.eligible.iter().copied().filter(is_node)
    }

    /// Keeps the eligible replicas that `keep` selects.
    pub(crate) fn retain_eligible(&mut self, keep: impl Fn(&u32) -> bool) {
        self.eligible.retain(|id| !is_node(id) || keep(id));
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::LeaderEpoch;

    use super::*;

    #[test]
    fn the_state_crosses_the_wire_beside_any_node() {
        for quorum in [Quorum::Off, Quorum::On, Quorum::Ending] {
            for eligible in [
                vec![],
                vec![0],
                vec![NodeId::MAX.0],
                vec![NodeId::MAX.0, 0],
                vec![0, NodeId::MAX.0],
            ] {
                let mut record = PartitionRecord {
                    eligible,
                    ..PartitionRecord::single(1, LeaderEpoch(1))
                };
                record.set_quorum(quorum);
                let wire = to_wire(&record.eligible);
                assert!(wire.iter().all(|node| *node <= NodeId::MAX));
                assert_eq!(from_wire(&wire), record.eligible);
            }
        }
    }
}
