//! A partition's state under `commit.rule=quorum` (`docs/internals/replication.md`).
//!
//! While a partition uses it, its *voters* are its ISR members and its eligible replicas, and **at most one voter lacks a
//! committed record**. A voter that leaves the ISR therefore stays eligible, and no voter leads without a comparison.
//!
//! The public [`PartitionRecord`] has no field for the state. It is kept among the eligible replicas as a reserved id, so it
//! changes atomically with them.

use serde::{Deserialize, Serialize};

use super::records::PartitionRecord;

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

impl PartitionRecord {
    pub(crate) fn quorum(&self) -> Quorum {
        match self.eligible.iter().find(|id| !is_node(id)) {
            None => Quorum::Off,
            Some(&ON) => Quorum::On,
            Some(_) => Quorum::Ending,
        }
    }

    /// Whether one ISR member or eligible replica may lack committed records.
    pub fn has_voters(&self) -> bool {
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
    pub fn eligible_nodes(&self) -> impl Iterator<Item = u32> + Clone {
        self.eligible.iter().copied().filter(is_node)
    }

    /// Keeps the eligible replicas that `keep` selects.
    pub(crate) fn retain_eligible(&mut self, keep: impl Fn(&u32) -> bool) {
        self.eligible.retain(|id| !is_node(id) || keep(id));
    }
}
