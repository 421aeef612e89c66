//! What the responses to repair reads have shown about the other replicas of a damaged log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::{NodeId, Offset};

#[derive(Debug, Default)]
pub(super) struct Copies {
    /// Each replica with the offsets that it cannot supply, because of damage or a shorter log.
    lacking: BTreeSet<(NodeId, Offset)>,
    /// The log ends of the replicas whose copies cannot complete a repair yet.
    log_ends: BTreeMap<NodeId, Offset>,
}

impl Copies {
    pub(super) fn note_lacking(&mut self, node: NodeId, offset: Offset) {
        self.lacking.insert((node, offset));
    }

    pub(super) fn note_log_end(&mut self, node: NodeId, end: Offset) {
        self.log_ends.insert(node, end);
    }

    pub(super) fn lacks(&self, node: NodeId, offsets: &Range<u64>) -> bool {
        let mut within = self
            .lacking
            .range((node, Offset(offsets.start))..(node, Offset(offsets.end)));
        within.next().is_some()
    }

    /// Whether a replica's log is known to end before `offsets`.
    pub(super) fn ends_before(&self, node: NodeId, offsets: &Range<u64>) -> bool {
        self.log_ends.get(&node).is_some_and(|end| end.0 <= offsets.start)
    }

    /// Whether a replica has the beginning of `offsets`, but cannot complete their repair yet.
    pub(super) fn is_partial(&self, node: NodeId, offsets: &Range<u64>) -> bool {
        let held = self
            .log_ends
            .get(&node)
            .map(|end| offsets.start..offsets.end.min(end.0));
        held.is_some_and(|held| !held.is_empty() && !self.lacks(node, &held))
    }
}
