//! A bucket that one broker sees instead of the cluster's: an empty one, or an outdated copy.

use std::collections::BTreeMap;
use std::ops::Range;

use ringfence_core::tier::{Op, Reply, TierError};
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;

use super::bucket::Bucket;
use crate::Violation;

/// The committed records on a broker's disk, and the start of each span.
pub(super) type Holdings = BTreeMap<PartitionId, (Range<u64>, u64)>;

pub(super) struct WrongBucket {
    node: NodeId,
    bucket: Bucket,
    initial_changes: u64,
    /// As of the last check, with the generation of the broker's process.
    held: (u64, Holdings),
}

impl WrongBucket {
    pub(super) fn new(node: NodeId, bucket: Bucket) -> WrongBucket {
        WrongBucket {
            node,
            initial_changes: bucket.partition_changes(),
            bucket,
            held: Default::default(),
        }
    }

    pub(super) fn node(&self) -> NodeId {
        self.node
    }

    pub(super) fn apply(&mut self, op: &Op) -> Result<Reply, TierError> {
        self.bucket.apply(op)
    }

    /// What has left the broker's disk since the last check is deleted, or is in this bucket.
    pub(super) fn check_dropped(&mut self, generation: u64, holdings: Holdings) -> Result<(), Violation> {
        let (earlier, held) = std::mem::replace(&mut self.held, (generation, holdings));
        for (id, (local, start)) in &self.held.1 {
            let Some((before, _)) = held.get(id).filter(|_| earlier == generation) else {
                continue;
            };
            let lost = before.start.max(*start).max(self.bucket.end(*id))..before.end.min(local.start);
            if !lost.is_empty() {
                return Err(Violation(format!(
                    "{id}: node {} has dropped {lost:?}, which its own bucket lacks",
                    self.node
                )));
            }
        }
        Ok(())
    }

    pub(super) fn check_untouched(&self) -> Result<(), Violation> {
        match self.bucket.partition_changes() - self.initial_changes {
            0 => Ok(()),
            count => Err(Violation(format!(
                "node {} has changed {count} objects in the wrong bucket",
                self.node
            ))),
        }
    }
}
