//! When each partition of a topic was last reassigned, so that a broker's older copy does not [undo](super::merge) that.
//!
//! It is stored in the chunks of partitions, and so changes atomically with their assignments.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::alterations::Term;
use crate::core::metadata::copy::MetadataCopy;
use crate::core::metadata::quorum::Quorum;
use crate::core::metadata::records::{CHUNK, PartitionRecord, encode, encode_upgraded};

/// A [`PartitionChunk`](crate::core::metadata::records::PartitionChunk) with its part of the history.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct StoredChunk {
    partitions: Vec<PartitionRecord>,
    /// The partitions that have voters, by their position in the chunk.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    quorum: Vec<(usize, Quorum)>,
    /// Partition index, controller epoch and term id.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    moved: Vec<(u32, u32, u64)>,
}

impl StoredChunk {
    pub(super) fn into_records(mut self) -> Vec<PartitionRecord> {
        for (position, quorum) in self.quorum {
            if let Some(record) = self.partitions.get_mut(position) {
                record.set_quorum(quorum);
            }
        }
        self.partitions
    }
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
        let quorums = records.iter().map(PartitionRecord::quorum).enumerate();
        let mut stored = StoredChunk {
            partitions: records.to_vec(),
            quorum: quorums.filter(|(_, it)| *it != Quorum::Off).collect(),
            moved: moved.collect(),
        };
        if stored.quorum.is_empty() {
            return encode(stored);
        }
        stored
            .partitions
            .iter_mut()
            .for_each(|record| record.set_quorum(Quorum::Off));
        encode_upgraded(stored)
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::{LeaderEpoch, TopicId};

    use super::*;
    use crate::core::metadata::records::{decode, partitions_key};

    #[test]
    fn only_a_chunk_with_voters_has_the_format_that_earlier_controllers_refuse() {
        for (quorum, format) in [(Quorum::Off, 1), (Quorum::On, 2), (Quorum::Ending, 2)] {
            let mut records = vec![PartitionRecord::single(1, LeaderEpoch(1)); 2];
            records[1].eligible.push(2);
            records[1].set_quorum(quorum);
            let bytes = MoveHistory::default().encode_chunk(0, &records);
            let json: serde_json::Value = serde_json::from_slice(&bytes).unwrap();
            assert_eq!(json["format"], format);
            assert_eq!(json["partitions"][1]["eligible"], serde_json::json!([2]));
            let stored: StoredChunk = decode(&partitions_key(TopicId::default(), 0), &bytes).unwrap();
            assert_eq!(stored.into_records(), records);
        }
    }
}
