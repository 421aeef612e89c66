//! What brokers and the controller exchange about [drives](crate::core::drives), as list entries of protocol version 1.

use std::collections::BTreeMap;

use ringfence_engine::types::{Offset, PartitionId};
use serde::{Deserialize, Serialize};

use super::records::{encode, encode_upgraded};
use super::stamp::{carried, carrier_id};
use crate::core::drives::{DriveId, Drives};
use crate::core::space::DiskSpace;
use crate::protocol::native::{ReplicaEnd, TopicGone};

const ID: [u8; 8] = *b"drive-id";
const FAILED: [u8; 8] = *b"baddrive";

/// The ids of a broker's drives, in heartbeats and in its record. Empty if it has one directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct DriveIds {
    #[serde(default)]
    drives: Vec<DriveId>,
}

impl DriveIds {
    pub(crate) fn of(space: &DiskSpace) -> DriveIds {
        DriveIds {
            drives: space.drives.iter().map(|drive| drive.id).collect(),
        }
    }

    pub(crate) fn count(&self) -> u16 {
        self.drives.len().max(1) as u16
    }

    pub(crate) fn are_several(&self) -> bool {
        self.count() > 1
    }

    /// Whether the partition's drive is another than in `earlier`. Without ids, only the directory's own id tells.
    pub(crate) fn is_replaced(&self, earlier: &DriveIds, at: PartitionId) -> bool {
        earlier.are_several() && self.of_partition(at) != earlier.of_partition(at)
    }

    pub(crate) fn of_partition(&self, at: PartitionId) -> Option<DriveId> {
        self.drives.get(usize::from(at.shard(self.count()).0)).copied()
    }

    /// A broker's stored record. With drives, it has a format that earlier controllers refuse.
    pub(crate) fn encode_with(&self, record: impl Serialize) -> Vec<u8> {
        #[derive(Serialize)]
        struct Stored<'a, T> {
            #[serde(flatten)]
            record: T,
            drives: &'a [DriveId],
        }
        match self.are_several() {
            true => encode_upgraded(Stored {
                record,
                drives: &self.drives,
            }),
            false => encode(record),
        }
    }

    /// Entries for a heartbeat's `ends`.
    pub(crate) fn carriers(&self) -> impl Iterator<Item = ReplicaEnd> {
        (0..).zip(&self.drives).map(|(index, id)| ReplicaEnd {
            partition: PartitionId {
                topic: carrier_id(ID, id.0),
                index,
            },
            epoch: None,
            end: Offset(0),
        })
    }

    pub(crate) fn reported(ends: &[ReplicaEnd]) -> DriveIds {
        let ids = ends.iter().filter_map(|end| carried(ID, end.partition.topic));
        DriveIds {
            drives: ids.map(DriveId).collect(),
        }
    }
}

/// Each live broker with several drives, and those of them that are offline, fenced or stalled.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FailedDrives(pub(crate) BTreeMap<u32, Drives>);

impl FailedDrives {
    pub(crate) fn holds(&self, node: u32, at: PartitionId) -> bool {
        self.0.get(&node).is_some_and(|drives| drives.holds(at))
    }

    /// Entries for a heartbeat response's `gone`.
    pub(crate) fn carriers(self) -> impl Iterator<Item = TopicGone> {
        self.0.into_iter().map(|(node, drives)| {
            let (count, mask) = drives.bits();
            TopicGone {
                id: carrier_id(FAILED, u64::from(mask) << 32 | u64::from(node)),
                partitions: count.into(),
            }
        })
    }

    /// Removes them from a response's `gone`.
    pub(crate) fn take(gone: &mut Vec<TopicGone>) -> FailedDrives {
        let mut failed = FailedDrives::default();
        gone.retain(|entry| {
            let number = carried(FAILED, entry.id);
            let drives = |it: u64| {
                (
                    it as u32,
                    Drives::from_bits(entry.partitions as u16, (it >> 32) as u32),
                )
            };
            failed.0.extend(number.map(drives));
            number.is_none()
        });
        failed
    }
}
