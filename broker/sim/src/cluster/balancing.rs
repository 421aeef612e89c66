//! An operator who decommissions, drains and rebalances: first amid faults, then in a healthy cluster, where each job
//! must reach its goal.

use ringfence_core::settings::BalanceConfig;
use ringfence_engine::io::rng::Rng;
use ringfence_engine::io::sim::Crash;
use ringfence_protocol::native::NodeId;
use ringfence_protocol::native::balance::{BalanceRequest, BalanceStatus, BrokerStatus};

use super::environment::Workload;
use super::{Cluster, MS, TICK_NS, store};
use crate::Violation;

const CONFIG: BalanceConfig = BalanceConfig {
    is_continuous: false,
    interval_ms: 300,
    dead_ms: 500,
    throttle: 400_000,
    max_moves: 2,
};

pub(super) struct BalancingOperator<'a> {
    cluster: &'a mut Cluster,
    rng: Rng,
}

impl Workload for BalancingOperator<'_> {
    fn cluster(&mut self) -> &mut Cluster {
        self.cluster
    }

    fn step(&mut self) -> Result<(), Violation> {
        self.cluster.run_for(TICK_NS)?;
        self.check_redundancy()
    }
}

impl BalancingOperator<'_> {
    pub(super) fn run(cluster: &mut Cluster, rounds: u64) -> Result<(), Violation> {
        let rng = Rng::new(cluster.plan.seed.rotate_left(41) ^ 0xba1a);
        let mut operator = BalancingOperator { cluster, rng };
        operator.cluster.control.configure_balancer(CONFIG);
        (0..rounds).try_for_each(|_| operator.act_amid_faults())?;
        operator.restore_order()?;
        let (nodes, factor) = (
            operator.cluster.nodes(),
            operator.cluster.wanted.replication_factor,
        );
        let node = *operator.rng.pick(&nodes);
        if factor > 1 {
            operator.drain(node)?;
        }
        if nodes.len() > factor.into() {
            if factor > 1 && operator.rng.odds(1, 3) {
                operator.leave_dead(node)?;
            } else {
                operator.decommission(node)?;
            }
        }
        operator.restore_order()?;
        operator.rebalance()
    }

    fn check_redundancy(&mut self) -> Result<(), Violation> {
        let status = self
            .cluster
            .control
            .balance_status()
            .filter(|_| !self.cluster.judge.is_suspended);
        let removed = status.map(|status| status.removed).unwrap_or_default();
        // A broker that is decommissioned while it is down keeps its files.
        self.cluster.judge.expects_strays |= !removed.is_empty() && !self.cluster.healed;
        for record in self.cluster.topics().iter().flat_map(|topic| &topic.partitions) {
            if record.replicas.len() - record.removing.len() < self.cluster.wanted.replication_factor.into() {
                return Err(Violation(format!(
                    "a move lowers the replication factor: {record:?}"
                )));
            }
            if record.replicas.iter().any(|node| removed.contains(node)) {
                return Err(Violation(format!(
                    "a decommissioned broker of {removed:?} has a replica: {record:?}"
                )));
            }
        }
        Ok(())
    }

    fn submit(&mut self, request: BalanceRequest) {
        tracing::debug!(us = self.cluster.now / 1000, ?request, "balance");
        self.cluster
            .control
            .balance(self.cluster.now_at(NodeId(0)), request);
    }

    fn act_amid_faults(&mut self) -> Result<(), Violation> {
        self.cluster.rng.next_fault();
        let (node, force) = (*self.rng.pick(&self.cluster.nodes()), self.rng.odds(1, 2));
        let throttle = *self.rng.pick(&[None, Some(0), Some(50_000)]);
        self.cluster.count("balancer used");
        match self.rng.below(12) {
            0..4 => self.submit(BalanceRequest::Decommission {
                node,
                force,
                throttle,
            }),
            4..6 => self.cancel_all(),
            6..8 => self.submit(BalanceRequest::Drain { node, force }),
            8..10 => self.submit(BalanceRequest::Rebalance { throttle }),
            _ => self.cluster.control.configure_balancer(BalanceConfig {
                is_continuous: force,
                ..CONFIG
            }),
        }
        (0..self.rng.between(1, 30)).try_for_each(|_| self.step())?;
        match self.rng.below(8) {
            0..2 => {
                self.cluster.heal();
                self.cluster.healed = false;
            }
            2 => self.cluster.control.kill(),
            _ => self.cluster.inject_random_fault(),
        }
        (0..self.rng.between(1, 30)).try_for_each(|_| self.step())?;
        store::act(self)
    }

    fn cancel_all(&mut self) {
        self.submit(BalanceRequest::CancelRebalance);
        for node in self.cluster.nodes() {
            self.submit(BalanceRequest::CancelDecommission { node });
            self.submit(BalanceRequest::CancelDrain { node });
        }
    }

    fn expect_status(
        &mut self,
        what: &str,
        is_met: impl Fn(&BalanceStatus) -> bool,
    ) -> Result<(), Violation> {
        self.expect(what, |cluster| {
            cluster
                .control
                .balance_status()
                .is_some_and(|status| is_met(&status))
        })
        .map_err(|violation| {
            Violation(format!(
                "{violation}: {:?}",
                self.cluster.control.balance_status()
            ))
        })
    }

    /// Heals the cluster, and brings every broker back into service.
    fn restore_order(&mut self) -> Result<(), Violation> {
        self.cluster.heal();
        self.cluster.control.configure_balancer(CONFIG);
        // A controller that resigns takes its queued requests with it.
        for _ in 0..10 {
            self.cancel_all();
            self.cluster.run_for(200 * MS)?;
        }
        self.cluster.converge()?;
        // A shortage outlasts a full disk. It closes a broker to new replicas even if its shard has none.
        self.expect_status("every shortage has ended", |status| {
            let mut live = status.brokers.iter().filter(|it| it.live);
            live.all(|it| it.takes_replicas && it.excluded_drives.is_empty())
        })
    }

    fn drain(&mut self, node: NodeId) -> Result<(), Violation> {
        // The controller refuses to drain onto a slow broker during its probation.
        let probation = self.cluster.sickness.max_probation();
        self.cluster
            .wait(probation, |cluster| cluster.slow_broker().is_none())?;
        self.submit(BalanceRequest::Drain { node, force: false });
        self.expect_status("a drained broker leads nothing", |status| {
            status
                .broker(node)
                .is_some_and(|it| it.drained && it.leaders == 0)
        })?;
        self.submit(BalanceRequest::CancelDrain { node });
        self.expect_status("the drain is cancelled", |status| {
            status.broker(node).is_some_and(|it| !it.drained)
        })
    }

    fn decommission(&mut self, node: NodeId) -> Result<(), Violation> {
        self.cluster.count("broker decommissioned");
        self.submit(BalanceRequest::Decommission {
            node,
            force: true,
            throttle: None,
        });
        self.expect_status("the decommission begins", |status| {
            status.broker(node).is_none_or(|it| it.decommissioning)
        })?;
        (0..self.rng.below(10)).try_for_each(|_| self.step())?;
        self.cluster.control.kill();
        self.expect_status("the next controller finishes the decommission", |status| {
            status.removed == [node]
        })?;
        self.cluster.crash(node, Crash::Kill);
        Ok(())
    }

    fn leave_dead(&mut self, node: NodeId) -> Result<(), Violation> {
        // After a lost store, nothing moves until every broker has reported or is forgotten.
        self.expect("the metadata is reconciled", |it| {
            it.control.controller().is_some_and(|it| it.unreconciled() == 0)
        })?;
        self.cluster.count("dead broker replaced");
        self.cluster.crash(node, Crash::Power);
        self.cluster.control.configure_balancer(BalanceConfig {
            is_continuous: true,
            ..CONFIG
        });
        self.expect_status("the replicas of a dead broker are replaced", |status| {
            status.broker(node).is_some_and(|it| it.replicas == 0)
        })
    }

    fn rebalance(&mut self) -> Result<(), Violation> {
        self.submit(BalanceRequest::Rebalance { throttle: None });
        self.expect_status("the rebalance begins", |status| status.rebalancing)?;
        self.expect_status("the rebalance evens out each rack", |status| {
            let is_close = |a: &BrokerStatus| {
                status
                    .brokers
                    .iter()
                    .all(|b| a.rack != b.rack || a.replicas <= b.replicas + 1)
            };
            !status.rebalancing && status.brokers.iter().all(is_close)
        })
    }
}
