//! Since when drives have failed, which decides whether their replicas are replaced.

use std::collections::BTreeMap;

use super::ClusterState;
use crate::{MonoTime, NodeId};

#[derive(Debug, Clone, Copy)]
pub(super) struct Failure {
    /// In monotonic nanoseconds.
    pub(super) since: MonoTime,
    /// The operator asked for the rebalance with this failure in view. A later one may be a short stall.
    pub(super) precedes_rebalance: bool,
}

/// The present failures of live brokers' drives. A drive that recovers starts over.
#[derive(Debug, Default)]
pub(super) struct DriveFailures {
    by_drive: BTreeMap<(NodeId, u16), Failure>,
    was_rebalancing: bool,
}

impl DriveFailures {
    /// Returns whether a drive has failed or recovered.
    pub(super) fn track(&mut self, now: MonoTime, is_rebalancing: bool, cluster: ClusterState<'_>) -> bool {
        let was_rebalancing = std::mem::replace(&mut self.was_rebalancing, is_rebalancing);
        let before = std::mem::take(&mut self.by_drive);
        for node in cluster.brokers.nodes() {
            for drive in cluster.failed_drives(node).numbers() {
                let known = before.get(&(node, drive));
                let failure = Failure {
                    since: known.map_or(now, |it| it.since),
                    precedes_rebalance: is_rebalancing
                        && (!was_rebalancing || known.is_some_and(|it| it.precedes_rebalance)),
                };
                self.by_drive.insert((node, drive), failure);
            }
        }
        !before.keys().eq(self.by_drive.keys())
    }

    pub(super) fn get(&self, node: NodeId, drive: u16) -> Option<Failure> {
        self.by_drive.get(&(node, drive)).copied()
    }
}
