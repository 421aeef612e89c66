//! A partition's state under `commit.rule=quorum` (`docs/internals/replication.md`).
//!
//! While a partition uses it, its *voters* are its ISR members and its eligible replicas, and **at most one voter lacks a
//! committed record**. A voter that leaves the ISR therefore stays eligible, and no voter leads without a comparison.

use serde::{Deserialize, Serialize};

use super::records::PartitionRecord;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Quorum {
    /// Every ISR member has every committed record.
    #[default]
    Off,
    On,
    /// The controller waits for the leader to turn it off, for a planned change of leader.
    Ending,
}

impl PartitionRecord {
    /// Whether one ISR member or eligible replica may lack committed records.
    pub fn has_voters(&self) -> bool {
        self.quorum != Quorum::Off
    }

    /// Makes the ISR the only candidates, each with every committed record.
    pub(crate) fn keep_only_isr(&mut self) {
        self.eligible.clear();
        self.quorum = Quorum::Off;
    }
}
