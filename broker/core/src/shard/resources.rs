//! What the shards of one node have in common.

use std::sync::Arc;

use ringfence_engine::clock::Clock;

use crate::host::clock::NodeClock;
use crate::limits::budget::Budgets;
use crate::limits::tuning::Tuning;
use crate::listener::ConnectionQuota;
use crate::metadata_cache::NodeInfo;
use crate::settings::Limits;
use crate::tier::claim::Claimant;

/// Each shard gets a clone, which draws on the same budgets.
#[derive(Debug, Clone)]
pub struct NodeResources {
    pub node: NodeInfo,
    pub(super) limits: Limits,
    /// The owners and the connection shards.
    pub(super) shard_count: u16,
    pub(super) budgets: Budgets,
    pub(super) connections: ConnectionQuota,
    pub(super) tuning: Tuning,
    pub(super) claimant: Arc<Claimant>,
    /// Without one, each shard trusts the host's clock at its first event.
    pub(super) clock: Option<Clock>,
}

impl NodeResources {
    pub fn new(node: NodeInfo, limits: Limits, shard_count: u16, budgets: Budgets) -> NodeResources {
        NodeResources {
            connections: ConnectionQuota::new(limits.max_connections),
            tuning: Tuning::default(),
            claimant: Arc::default(),
            clock: None,
            node,
            limits,
            shard_count,
            budgets,
        }
    }

    /// For a shard that is made apart from the others: it has its own budgets, and an equal share of the connections.
    #[cfg(test)]
    pub(crate) fn unshared(node: NodeInfo, limits: Limits) -> NodeResources {
        let (shards, budgets) = (node.shards, Budgets::new(node.config.memory));
        NodeResources {
            connections: ConnectionQuota::new(limits.max_connections.div_ceil(shards.max(1).into())),
            ..NodeResources::new(node, limits, shards, budgets)
        }
    }

    pub fn with_clock(self, clock: &NodeClock) -> NodeResources {
        let clock = Some(clock.for_shard());
        NodeResources { clock, ..self }
    }

    pub fn with_claimant(self, claimant: Claimant) -> NodeResources {
        let claimant = Arc::new(claimant);
        NodeResources { claimant, ..self }
    }

    #[cfg(any(test, feature = "sim"))]
    pub fn with_tuning(self, tuning: Tuning) -> NodeResources {
        NodeResources { tuning, ..self }
    }
}
