//! What operators have asked of the balancer. Only this is stored: a new controller plans again.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_protocol::native::balance::BalanceRequest;
use serde::{Deserialize, Serialize};

use super::ClusterState;
use crate::NodeId;
use crate::controller::elections::rules::without;

pub(in crate::controller) const GOALS: &str = "balancer";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::controller) struct Goals {
    pub(in crate::controller) decommissioning: BTreeSet<NodeId>,
    pub(in crate::controller) drained: BTreeSet<NodeId>,
    /// Decommissioned brokers, with the ids of their data directories.
    pub(super) removed: Vec<(NodeId, String)>,
    pub(super) rebalancing: bool,
    /// Replaces `balance.throttled.rate` until its moves have ended.
    pub(super) throttle: Option<u64>,
}

impl Goals {
    pub(in crate::controller) fn draining(drained: BTreeSet<NodeId>) -> Goals {
        Goals {
            drained,
            ..Goals::default()
        }
    }

    pub(super) fn has_work(&self) -> bool {
        self.rebalancing || !self.decommissioning.is_empty()
    }

    pub(super) fn changed(&self, change: impl FnOnce(&mut Goals)) -> Goals {
        let mut goals = self.clone();
        change(&mut goals);
        goals.throttle = goals.throttle.filter(|_| goals.has_work());
        goals
    }

    fn is_removed(&self, node: NodeId, cluster: ClusterState<'_>) -> bool {
        !cluster.brokers.is_registered(node) && self.removed.iter().any(|(other, _)| *other == node)
    }

    /// The goals after a request, or why it cannot be carried out.
    pub(super) fn after(&self, request: BalanceRequest, cluster: ClusterState<'_>) -> Result<Goals, String> {
        Ok(match request {
            BalanceRequest::Status => self.clone(),
            BalanceRequest::Decommission { node, .. } if self.is_removed(node, cluster) => self.clone(),
            BalanceRequest::Decommission {
                node,
                force,
                throttle,
            } => {
                if !self.decommissioning.contains(&node) {
                    self.check_decommission(node, force, cluster)?;
                }
                self.changed(|goals| {
                    goals.decommissioning.insert(node);
                    goals.throttle = throttle.or(goals.throttle);
                })
            }
            BalanceRequest::CancelDecommission { node } => self.changed(|goals| {
                goals.decommissioning.remove(&node);
                goals.removed.retain(|(other, _)| *other != node);
            }),
            BalanceRequest::Drain { node, force } => {
                cluster.check_registered(node)?;
                if !force {
                    self.check_drain(node, cluster)?;
                }
                self.changed(|goals| _ = goals.drained.insert(node))
            }
            BalanceRequest::CancelDrain { node } => {
                cluster.check_registered(node)?;
                self.changed(|goals| _ = goals.drained.remove(&node))
            }
            BalanceRequest::Rebalance { throttle } => {
                cluster.check_holders_live(&self.decommissioning)?;
                self.changed(|goals| {
                    (goals.rebalancing, goals.throttle) = (true, throttle.or(goals.throttle));
                })
            }
            BalanceRequest::CancelRebalance => self.changed(|goals| goals.rebalancing = false),
        })
    }

    /// Checks that each of a broker's replicas has a source to be copied from, and a place to go.
    pub(super) fn check_decommission(
        &self,
        node: NodeId,
        force: bool,
        cluster: ClusterState<'_>,
    ) -> Result<(), String> {
        cluster.check_registered(node)?;
        let stays = |other: &NodeId| *other != node && !self.decommissioning.contains(other);
        let racks: BTreeMap<NodeId, &str> =
            cluster.brokers.nodes().map(|it| (it, cluster.rack(it))).collect();
        let open: Vec<NodeId> = cluster
            .brokers
            .nodes()
            .filter(|it| stays(it) && cluster.takes_replicas(*it))
            .collect();
        if open.is_empty() {
            return Err(format!(
                "broker {node} is the last one that can hold replicas; add a broker first"
            ));
        }
        let count_racks =
            |nodes: &[NodeId]| BTreeSet::from_iter(nodes.iter().filter_map(|it| racks.get(it))).len();
        let impaired: Vec<_> = open
            .iter()
            .copied()
            .filter(|it| !cluster.brokers.can_write(*it))
            .collect();
        let mut checked = BTreeSet::new();
        for partition in cluster
            .partitions()
            .filter(|it| it.record.replicas.contains(&node))
        {
            if partition.record.leader.is_none() {
                return Err(format!(
                    "{partition} is offline, so it cannot be copied; start a broker that has its records, or see `ringfence elect`"
                ));
            }
            let replicas = partition.target();
            let lacks_drive: Vec<_> = impaired
                .iter()
                .copied()
                .filter(|it| !cluster.takes(*it, partition.at))
                .collect();
            if !checked.insert((replicas.clone(), lacks_drive.clone())) {
                continue;
            }
            let open = without(&open, &lacks_drive);
            let kept = replicas.iter().filter(|it| stays(it) && !open.contains(it));
            let places: Vec<NodeId> = kept.chain(&open).copied().collect();
            if places.len() < replicas.len() {
                return Err(format!(
                    "{partition} has {} replicas, and only {} other brokers can hold them; add or start a broker, \
                     restore a failed or full drive, or lower the replication factor with `ringfence reassign`",
                    replicas.len(),
                    places.len()
                ));
            }
            if !force && count_racks(&places) < count_racks(&replicas) {
                return Err(format!(
                    "{partition} would be on fewer racks; add a broker to rack {:?}, or accept that with --force",
                    cluster.rack(node)
                ));
            }
        }
        Ok(())
    }

    fn check_drain(&self, node: NodeId, cluster: ClusterState<'_>) -> Result<(), String> {
        let mut led = cluster.partitions().filter(|it| it.record.leader == Some(node));
        let stuck = led.find(|it| {
            !it.record
                .isr
                .iter()
                .any(|other| *other != node && cluster.brokers.may_relieve(*other, it.at))
        });
        stuck.map_or(Ok(()), |partition| {
            Err(format!(
                "{partition} has no other in-sync replica that could lead, and is offline while broker {node} is stopped; \
                 add a replica or let one catch up, or drain the rest with --force"
            ))
        })
    }
}
