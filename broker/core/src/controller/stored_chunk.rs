//! The stored form of a chunk of partitions.

use serde::{Deserialize, Serialize};

use super::alterations::Term;
use super::displaced::{Displaced, DisplacedReplica};
use super::move_history::MoveHistory;
use crate::metadata::quorum::Quorum;
use crate::metadata::records::{PartitionRecord, encode, encode_upgraded};

/// A [`PartitionChunk`](crate::metadata::records::PartitionChunk) with what must change atomically with it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct StoredChunk {
    partitions: Vec<PartitionRecord>,
    /// The partitions that have voters, by their position in the chunk.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    quorum: Vec<(usize, Quorum)>,
    /// Partition index, controller epoch and term id.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    moved: Vec<(u32, u32, u64)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    displaced: Vec<DisplacedReplica>,
}

impl StoredChunk {
    /// `moved` and `displaced` are those of this chunk.
    pub(super) fn encode(
        records: &[PartitionRecord],
        moved: &MoveHistory,
        displaced: Vec<DisplacedReplica>,
    ) -> Vec<u8> {
        let quorums = records.iter().map(|it| it.quorum).enumerate();
        let stored = StoredChunk {
            partitions: records.to_vec(),
            quorum: quorums.filter(|(_, it)| *it != Quorum::Off).collect(),
            moved: moved
                .entries()
                .map(|(index, term)| (index, term.epoch, term.id))
                .collect(),
            displaced,
        };
        if stored.quorum.is_empty() { encode(stored) } else { encode_upgraded(stored) }
    }

    /// Adds this chunk's entries to those of its topic.
    pub(super) fn load_into(&self, moved: &mut MoveHistory, displaced: &mut Displaced) {
        for &(index, epoch, id) in &self.moved {
            moved.note(index, Term { epoch, id });
        }
        displaced.load(self.displaced.iter().copied());
    }

    pub(super) fn into_records(mut self) -> Vec<PartitionRecord> {
        for (position, quorum) in self.quorum {
            if let Some(record) = self.partitions.get_mut(position) {
                record.quorum = quorum;
            }
        }
        self.partitions
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::{LeaderEpoch, TopicId};
    use ringfence_protocol::native::NodeId;

    use super::*;
    use crate::metadata::records::{decode, partitions_key};

    #[test]
    fn only_a_chunk_with_voters_has_the_format_that_earlier_controllers_refuse() {
        for (quorum, format) in [(Quorum::Off, 1), (Quorum::On, 2), (Quorum::Ending, 2)] {
            let mut records = vec![PartitionRecord::single(NodeId(1), LeaderEpoch(1)); 2];
            records[1].eligible.push(NodeId(2));
            records[1].quorum = quorum;
            let bytes = StoredChunk::encode(&records, &MoveHistory::default(), Vec::new());
            let json: serde_json::Value = serde_json::from_slice(&bytes).unwrap();
            assert_eq!(json["format"], format);
            assert_eq!(json["partitions"][1]["eligible"], serde_json::json!([2]));
            let stored: StoredChunk = decode(&partitions_key(TopicId::default(), 0), &bytes).unwrap();
            assert_eq!(stored.into_records(), records);
        }
    }
}
