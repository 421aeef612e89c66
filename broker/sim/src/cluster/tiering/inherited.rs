//! Where a leader had to take its log start from the bucket, because the simulator had replaced its directory.
//!
//! Nothing tells such a leader that earlier records were deleted on purpose, so its sweeps may keep their objects.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;

use super::checks::replica;
use crate::cluster::Cluster;

#[derive(Default)]
pub(super) struct InheritedStarts {
    /// Replicas in replaced directories that have not learned of an upload since.
    uninformed: BTreeSet<(NodeId, PartitionId)>,
    starts: BTreeMap<PartitionId, u64>,
}

impl InheritedStarts {
    /// A later start is a deletion on purpose, which covers all earlier records.
    pub(super) fn is_inherited(&self, id: PartitionId, start: u64) -> bool {
        self.starts.get(&id) == Some(&start)
    }
}

pub(in crate::cluster) fn on_directory_replaced(cluster: &mut Cluster, node: NodeId) {
    if cluster.plan.is_tiered() {
        let replicas = cluster.partitions().into_iter().map(|id| (node, id));
        cluster.tiering.inherited.uninformed.extend(replicas);
    }
}

pub(in crate::cluster) fn observe(cluster: &mut Cluster) {
    for (node, id) in cluster.tiering.inherited.uninformed.clone() {
        let leads = cluster.record(id).is_some_and(|it| it.leader == Some(node));
        let is_informed = replica(cluster, id, node).is_some_and(|(_, span)| span.end.0 > 0);
        let (inherited, start) = (&mut cluster.tiering.inherited, cluster.tiering.bucket.start(id));
        if leads {
            inherited.starts.insert(id, start);
        }
        if is_informed {
            inherited.uninformed.remove(&(node, id));
        }
    }
}
