//! What brokers and the controller exchange about [drives](crate::host::drives).

use std::collections::BTreeMap;

use ringfence_protocol::drives::Drives;
use serde::{Deserialize, Serialize};

use super::records::{encode, encode_upgraded};
use crate::host::drives::DriveId;
use crate::host::space::DiskSpace;
use crate::{NodeId, PartitionId};

/// The ids of a broker's drives, in heartbeats and in its record. Empty if it has one directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct DriveIds {
    #[serde(default)]
    drives: Vec<DriveId>,
}

impl DriveIds {
    pub fn of(space: &DiskSpace) -> DriveIds {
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

    /// A broker's stored record. With drives, it has format 2.
    pub(crate) fn encode_with(&self, record: impl Serialize) -> Vec<u8> {
        #[derive(Serialize)]
        struct Stored<'a, T> {
            #[serde(flatten)]
            record: T,
            drives: &'a [DriveId],
        }
        if self.are_several() {
            encode_upgraded(Stored {
                record,
                drives: &self.drives,
            })
        } else {
            encode(record)
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = DriveId> {
        self.drives.iter().copied()
    }
}

impl FromIterator<DriveId> for DriveIds {
    fn from_iter<I: IntoIterator<Item = DriveId>>(ids: I) -> DriveIds {
        DriveIds {
            drives: ids.into_iter().collect(),
        }
    }
}

/// Each live broker with several drives, and those of them that are offline, fenced or stalled.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedDrives(pub(crate) BTreeMap<NodeId, Drives>);

impl FailedDrives {
    pub(crate) fn holds(&self, node: NodeId, at: PartitionId) -> bool {
        self.0.get(&node).is_some_and(|drives| drives.holds(at))
    }
}
