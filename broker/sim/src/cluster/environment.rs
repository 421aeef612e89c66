//! Host faults, in addition to the usual random faults: exhausted resources, wall clock steps and lowered limits.
//!
//! They use a separate random generator. Some runs begin with a drill on the healthy cluster, which checks how brokers
//! behave during such a fault.

mod clocks;
mod limits;
mod resources;

use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::{CreateTopic, NodeId};

use super::fault_rng::FaultRng;
use super::{CONVERGENCE_NS, Cluster, MS, Plan, TOPIC};
use crate::Violation;
use clocks::Clocks;
use limits::Limits;
use resources::Resources;

/// Keeps clients going while a drill waits.
pub(super) trait Workload {
    fn cluster(&mut self) -> &mut Cluster;

    /// Advances the simulation by a few milliseconds.
    fn step(&mut self) -> Result<(), Violation>;

    fn expect(&mut self, what: &str, condition: impl Fn(&Cluster) -> bool) -> Result<(), Violation> {
        let deadline = self.cluster().now + CONVERGENCE_NS;
        while !condition(self.cluster()) {
            if self.cluster().now > deadline {
                return Err(Violation(format!("timed out waiting until {what}")));
            }
            self.step()?;
        }
        Ok(())
    }
}

/// The cluster's own producers and consumers.
pub(super) struct Clients<'a>(pub(super) &'a mut Cluster);

impl Workload for Clients<'_> {
    fn cluster(&mut self) -> &mut Cluster {
        self.0
    }

    fn step(&mut self) -> Result<(), Violation> {
        self.0.run_for(5 * MS)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Drill {
    FullDisks,
    LoweredLimits,
    RacingClocks,
}

pub(super) struct Environment {
    rng: FaultRng,
    is_enabled: bool,
    pub(super) drill: Option<Drill>,
    /// `u64::MAX` until the drill is over.
    next_fault_at: u64,
    pub(super) clocks: Clocks,
    pub(super) limits: Limits,
    resources: Resources,
}

impl Environment {
    pub(super) fn new(plan: Plan) -> Environment {
        let mut rng = FaultRng::new(plan.seed.rotate_left(29) ^ 0xe2f1);
        let is_enabled = !plan.plain && !plan.is_scripted() && plan.faults > 0;
        let drills = [
            Some(Drill::FullDisks),
            Some(Drill::LoweredLimits),
            None,
            None,
            None,
        ];
        let drill = match plan.has_clock_drill {
            true => Some(Drill::RacingClocks),
            false if plan.insists_on("full disks") => Some(Drill::FullDisks),
            false if plan.insists_on("lowered limits") => Some(Drill::LoweredLimits),
            false => rng.pick(&drills).filter(|_| is_enabled),
        };
        Environment {
            clocks: Clocks::new(is_enabled && rng.odds(1, 4)),
            limits: Limits::new(drill == Some(Drill::LoweredLimits) && !plan.groups),
            resources: Resources::default(),
            next_fault_at: u64::MAX,
            rng,
            is_enabled,
            drill,
        }
    }

    /// Gives the clients' topic a retention that only a wrong clock reaches.
    pub(super) fn adapt(&self, topic: &mut CreateTopic) {
        for setting in topic
            .settings
            .iter_mut()
            .filter(|setting| self.is_enabled && setting.key == "retention.ms")
        {
            setting.value = clocks::RETENTION_MS.to_string();
        }
    }
}

/// Runs the drill that watches the partition `at`, if this run has one, and lets the random faults begin.
pub(super) fn begin(workload: &mut impl Workload, at: PartitionId) -> Result<(), Violation> {
    match workload.cluster().environment.drill {
        Some(Drill::FullDisks) => resources::drill(workload, at)?,
        Some(Drill::RacingClocks) => clocks::drill(workload, at)?,
        Some(Drill::LoweredLimits) | None => {}
    }
    let cluster = workload.cluster();
    if cluster.environment.is_enabled {
        cluster.environment.next_fault_at = cluster.now;
    }
    Ok(())
}

impl Cluster {
    /// [`begin`] for the modes with producers and consumers.
    pub(super) fn begin_environment(&mut self) -> Result<(), Violation> {
        let at = PartitionId {
            topic: TOPIC,
            index: 0,
        };
        if self.environment.drill == Some(Drill::LoweredLimits) {
            limits::drill(&mut Clients(self), at)?;
        }
        begin(&mut Clients(self), at)
    }

    /// Ends expired faults, and occasionally starts a new one.
    pub(super) fn vary_environment(&mut self) {
        let now = if self.healed { u64::MAX } else { self.now };
        self.environment.clocks.correct(now);
        // While a wiped node is in the ISR, the others must stay there.
        self.replenish(if self.data_lost.is_empty() { now } else { u64::MAX });
        if self.healed || self.now < self.environment.next_fault_at {
            return;
        }
        let (nodes, rng) = (self.nodes(), &mut self.environment.rng);
        rng.next_fault();
        self.environment.next_fault_at = self.now + rng.between(100, 3_000) * MS;
        let (node, until) = (*rng.pick(&nodes), self.now + rng.between(50, 6_000) * MS);
        match rng.below(8) {
            0..3 => self.step_clock(node, until),
            3 => self.step_clock(NodeId(0), until),
            _ if !self.data_lost.is_empty() => {}
            // A transaction needs four partitions at once, so with full disks few would reach the other faults.
            _ if self.plan.transactions.is_some() && self.plan.seed % 5 < 3 => {}
            4 => nodes.into_iter().for_each(|node| self.exhaust(node, until)),
            _ => self.exhaust(node, until),
        }
    }

    /// Whether the partition has a leader, and all its replicas are in the ISR.
    fn is_whole(&self, at: PartitionId) -> bool {
        self.record(at)
            .is_some_and(|record| record.leader.is_some() && record.isr.len() == record.replicas.len())
    }

    fn leader_of(&self, at: PartitionId) -> Option<NodeId> {
        self.record(at)?.leader
    }

    pub(super) fn leader_view(&self, at: PartitionId) -> Option<ringfence_engine::store::PartitionView> {
        self.hosts[&self.leader_of(at)?].process.as_ref()?.view(at)
    }
}
