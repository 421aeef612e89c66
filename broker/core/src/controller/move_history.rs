//! When each partition of a topic was last reassigned, so that a broker's older copy does not [undo](super::merge) that.
//!
//! It is stored in the chunks of partitions, and so changes atomically with their assignments.

use std::collections::BTreeMap;

use super::alterations::Term;
use crate::metadata::copy::MetadataCopy;
use crate::metadata::records::CHUNK;

/// By partition index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct MoveHistory(BTreeMap<u32, Term>);

impl MoveHistory {
    pub(super) fn note(&mut self, index: u32, term: Term) {
        self.0.insert(index, term);
    }

    pub(super) fn extend(&mut self, newer: MoveHistory) {
        self.0.extend(newer.0);
    }

    pub(super) fn is_after(&self, index: u32, copy: &MetadataCopy) -> bool {
        self.0.get(&index).is_some_and(|term| term.is_after(copy))
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = (u32, Term)> {
        self.0.iter().map(|(index, term)| (*index, *term))
    }

    pub(super) fn of_chunk(&self, chunk: u32) -> MoveHistory {
        let entries = self.0.range(chunk * CHUNK..(chunk + 1) * CHUNK);
        MoveHistory(entries.map(|(index, term)| (*index, *term)).collect())
    }
}
