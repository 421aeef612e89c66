//! Stamps name a state of the cluster's metadata. A broker whose stamp etcd does not know proves that etcd was restored.
//!
//! Protocol version 1 has no fields for them. They travel as list entries with reserved topic ids, which older controllers ignore and
//! older brokers are never sent.

use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId, TopicId};
use serde::{Deserialize, Serialize};

use crate::protocol::native::{ReplicaEnd, TopicGone};

const STAMP: [u8; 8] = *b"rf-stamp";
const NOTICE: [u8; 8] = *b"rf-term.";

/// A topic id of a reserved prefix and a number.
pub(crate) fn carrier_id(prefix: [u8; 8], number: u64) -> TopicId {
    TopicId((u128::from(u64::from_be_bytes(prefix)) << 64 | u128::from(number)).to_be_bytes())
}

/// The number of a [`carrier_id`] with this prefix.
pub(crate) fn carried(prefix: [u8; 8], id: TopicId) -> Option<u64> {
    id.0.starts_with(&prefix)
        .then(|| u128::from_be_bytes(id.0) as u64)
}

/// The metadata as of one controller write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    /// The controller epoch. A restored etcd issues the same epochs again.
    pub(crate) epoch: u32,
    /// Tells terms with the same epoch apart; 0 under a controller of an earlier release.
    pub(crate) term: u64,
    /// etcd's revision; 0 for metadata that never was in etcd.
    pub(crate) revision: u64,
}

impl Stamp {
    /// Orders the stamps of one history.
    pub(crate) fn position(self) -> (u32, u64) {
        (self.epoch, self.revision)
    }

    /// Whether the stamp marks metadata that `--recover-metadata` found in a data directory.
    pub(crate) fn is_import(self) -> bool {
        self.term != 0 && self.revision == 0
    }

    /// Encodes the stamp as an entry of a heartbeat's `ends`.
    pub(super) fn carrier(self) -> ReplicaEnd {
        ReplicaEnd {
            partition: PartitionId {
                topic: carrier_id(STAMP, self.term),
                index: 0,
            },
            epoch: Some(LeaderEpoch(self.epoch)),
            end: Offset(self.revision),
        }
    }

    /// `None` from a broker of an earlier release.
    pub(crate) fn reported(ends: &[ReplicaEnd]) -> Option<Stamp> {
        ends.iter().rev().find_map(|end| {
            Some(Stamp {
                term: carried(STAMP, end.partition.topic)?,
                epoch: end.epoch?.0,
                revision: end.end.0,
            })
        })
    }
}

/// What the controller adds to every metadata update for a broker that reports a stamp.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Notice {
    /// See [`Stamp::term`].
    pub(crate) term: u64,
    /// Brokers that have not been heard since the metadata was restored.
    pub(crate) unreconciled: u32,
}

impl Notice {
    /// Encodes the notice as an entry of a response's `gone`.
    pub(crate) fn carrier(self) -> TopicGone {
        TopicGone {
            id: carrier_id(NOTICE, self.term),
            partitions: self.unreconciled,
        }
    }

    /// Removes the notice from a response's `gone` and returns it.
    pub(crate) fn take(gone: &mut Vec<TopicGone>) -> Notice {
        let Some(notice) = Notice::of(gone) else {
            return Notice::default();
        };
        gone.remove(0);
        notice
    }

    pub(crate) fn of(gone: &[TopicGone]) -> Option<Notice> {
        let first = gone.first()?;
        Some(Notice {
            term: carried(NOTICE, first.id)?,
            unreconciled: first.partitions,
        })
    }
}
