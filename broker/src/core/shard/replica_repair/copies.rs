//! What the responses to repair reads have shown about the other replicas of a damaged log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ringfence_engine::types::{Now, Offset};

use crate::core::replica::read_failures::{Failure, ReadFailures};

/// A replica that has damaged offsets up to `end`.
#[derive(Debug, Clone, Copy)]
pub(in crate::core::shard) struct PartialCopy {
    pub(in crate::core::shard) node: u32,
    pub(in crate::core::shard) end: Offset,
}

#[derive(Debug, Default)]
pub(super) struct Copies {
    /// Each replica with the offsets that it cannot supply, because of damage or a shorter log.
    lacking: BTreeSet<(u32, Offset)>,
    /// Each replica with the damaged offsets for which its response was of no use, other than a failed read.
    tried: BTreeSet<(u32, Offset)>,
    read_failures: BTreeMap<(u32, Offset), ReadFailures>,
    /// The entries of `read_failures` that have outlasted an outage, and recurred since an operator last asked.
    unreadable: BTreeSet<(u32, Offset)>,
    /// The log ends of the replicas whose copies cannot complete a repair yet.
    log_ends: BTreeMap<u32, Offset>,
}

impl Copies {
    pub(super) fn note_lacking(&mut self, node: u32, offset: Offset) {
        self.lacking.insert((node, offset));
    }

    pub(super) fn note_tried(&mut self, node: u32, offset: Offset) {
        self.tried.insert((node, offset));
    }

    /// Returns whether the failures have outlasted an outage of the replica's disk.
    pub(super) fn note_failed_read(&mut self, now: Now, node: u32, offset: Offset) -> bool {
        let is_lasting =
            self.read_failures.entry((node, offset)).or_default().record(now) == Failure::Lasting;
        if is_lasting {
            self.unreadable.insert((node, offset));
        }
        is_lasting
    }

    pub(super) fn forget_unreadable(&mut self) {
        self.unreadable.clear();
    }

    pub(super) fn note_log_end(&mut self, node: u32, end: Offset) {
        self.log_ends.insert(node, end);
    }

    pub(super) fn lacks(&self, node: u32, offsets: &Range<u64>) -> bool {
        has_any(&self.lacking, node, offsets)
    }

    /// Whether it is known how much of `offsets` a replica can supply.
    pub(super) fn is_known(&self, node: u32, offsets: &Range<u64>) -> bool {
        self.log_ends.contains_key(&node)
            || has_any(&self.tried, node, offsets)
            || has_any(&self.unreadable, node, offsets)
    }

    /// The replicas that have the beginning of `offsets`, but cannot complete their repair yet.
    pub(super) fn partial(&self, offsets: &Range<u64>) -> impl Iterator<Item = PartialCopy> {
        let Range { start, end } = *offsets;
        let copies = self
            .log_ends
            .iter()
            .map(|(&node, &end)| PartialCopy { node, end });
        copies.filter(move |copy| copy.end.0 > start && !self.lacks(copy.node, &(start..end.min(copy.end.0))))
    }
}

fn has_any(set: &BTreeSet<(u32, Offset)>, node: u32, offsets: &Range<u64>) -> bool {
    let mut within = set.range((node, Offset(offsets.start))..(node, Offset(offsets.end)));
    within.next().is_some()
}
