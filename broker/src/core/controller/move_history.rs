//! When each partition of a topic was last reassigned, so that a broker's older copy does not [undo](super::merge) that.
//!
//! It is stored in the chunks of partitions, and so changes atomically with their assignments.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::alterations::Term;
use crate::core::metadata::copy::MetadataCopy;
use crate::core::metadata::records::{CHUNK, PartitionRecord, encode};

/// A [`PartitionChunk`](crate::core::metadata::records::PartitionChunk) with its part of the history.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct StoredChunk {
    pub(super) partitions: Vec<PartitionRecord>,
    /// Partition index, controller epoch and term id.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    moved: Vec<(u32, u32, u64)>,
}

/// By partition index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct MoveHistory(BTreeMap<u32, Term>);

impl MoveHistory {
    pub(super) fn load(&mut self, chunk: &StoredChunk) {
        for &(index, epoch, id) in &chunk.moved {
            self.note(index, Term { epoch, id });
        }
    }

    pub(super) fn note(&mut self, index: u32, term: Term) {
        self.0.insert(index, term);
    }

    pub(super) fn extend(&mut self, newer: MoveHistory) {
        self.0.extend(newer.0);
    }

    pub(super) fn is_after(&self, index: u32, copy: &MetadataCopy) -> bool {
        self.0.get(&index).is_some_and(|term| term.is_after(copy))
    }

    fn entries(&self, chunk: u32) -> impl Iterator<Item = (u32, Term)> {
        let entries = self.0.range(chunk * CHUNK..(chunk + 1) * CHUNK);
        entries.map(|(index, term)| (*index, *term))
    }

    pub(super) fn of_chunk(&self, chunk: u32) -> MoveHistory {
        MoveHistory(self.entries(chunk).collect())
    }

    pub(super) fn encode_chunk(&self, chunk: u32, records: &[PartitionRecord]) -> Vec<u8> {
        let moved = self
            .entries(chunk)
            .map(|(index, term)| (index, term.epoch, term.id));
        encode(StoredChunk {
            partitions: records.to_vec(),
            moved: moved.collect(),
        })
    }
}
