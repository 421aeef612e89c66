//! Checks that a cluster does itself no harm: ISRs keep their zones, writes go on without an operator, and it acts only a few times.

use std::collections::BTreeSet;

use ringfence_core::metadata::records::PartitionRecord;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;

use super::Condition;
use crate::Violation;
use crate::cluster::sickness::scenarios::{ensure, records};
use crate::cluster::{Cluster, MS, SECOND, Scenario};

const STEP_NS: u64 = 5 * MS;
const MAX_STALL_NS: u64 = 5 * SECOND;
/// Preferred leaders have returned this long after an eviction or a restart.
const AFTERMATH_NS: u64 = 7 * SECOND;

pub(super) struct Observer {
    condition: Condition,
    is_healthy: bool,
    records: Vec<PartitionRecord>,
    evicted: Option<NodeId>,
    /// The broker that the timeline has stopped, until it is ready again.
    restarting: Option<NodeId>,
    /// When either was last the case, or a replica had yet to rejoin.
    disturbed_at: u64,
    actions: Vec<String>,
    /// By partition: the end of its acknowledged records, and since when.
    progress: Vec<(u64, u64)>,
}

impl Observer {
    pub(super) fn new(cluster: &Cluster, condition: Condition) -> Observer {
        let records = records(cluster);
        let progress = vec![(0, cluster.now); records.len()];
        Observer {
            condition,
            is_healthy: cluster.plan.scenario == Some(Scenario::OrdinaryDay),
            records,
            evicted: None,
            restarting: None,
            disturbed_at: 0,
            actions: Vec::new(),
            progress,
        }
    }

    pub(super) fn run_for(
        &mut self,
        cluster: &mut Cluster,
        nanos: u64,
        load: impl Fn(&mut Cluster),
    ) -> Result<(), Violation> {
        (0..nanos / STEP_NS).try_for_each(|_| {
            load(cluster);
            self.step(cluster)
        })
    }

    pub(super) fn await_that(
        &mut self,
        cluster: &mut Cluster,
        within: u64,
        what: &str,
        holds: impl Fn(&Cluster) -> bool,
    ) -> Result<(), Violation> {
        let deadline = cluster.now + within;
        while !holds(cluster) && cluster.now < deadline {
            self.step(cluster)?;
        }
        ensure(
            holds(cluster),
            format!("it takes over {} s until {what}", within / SECOND),
        )
    }

    pub(super) fn await_eviction(
        &mut self,
        cluster: &mut Cluster,
        node: NodeId,
        within: u64,
    ) -> Result<(), Violation> {
        self.await_that(cluster, within, "the broker is evicted", |it| {
            records(it).iter().all(|it| !it.isr.contains(&node))
        })
    }

    pub(super) fn stop(&mut self, cluster: &mut Cluster, node: NodeId) -> Result<(), Violation> {
        self.restarting = Some(node);
        cluster.begin_shutdown(node);
        self.await_that(cluster, 30 * SECOND, "the broker has stopped", |it| {
            !it.is_up(node)
        })
    }

    /// By the rule of `/readyz/in-sync`.
    pub(super) fn await_ready(&mut self, cluster: &mut Cluster, node: NodeId) -> Result<(), Violation> {
        // It has to join first.
        self.run_for(cluster, 2 * SECOND, |_| ())?;
        self.await_that(cluster, 60 * SECOND, "the broker is ready", |it| {
            let mut stats = it.hosts[&node].process.iter().flat_map(|it| it.stats());
            stats.all(|it| it.unreached.get() == 0) && records(it).iter().all(|it| it.isr.contains(&node))
        })?;
        self.restarting = None;
        Ok(())
    }

    fn step(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        cluster.run_for(STEP_NS)?;
        self.count_actions(cluster);
        ensure(
            self.actions.len() <= self.condition.max_actions,
            format_args!("the cluster acts too often: {:?}", self.actions),
        )?;
        self.records
            .iter()
            .try_for_each(|record| self.check_zones(record))?;
        for (index, (end, since)) in (0..).zip(&mut self.progress) {
            let acknowledged = cluster
                .judge
                .deletions
                .get(PartitionId {
                    topic: cluster.topic,
                    index,
                })
                .end();
            if std::mem::replace(end, acknowledged) != acknowledged {
                *since = cluster.now;
            }
            ensure(
                cluster.now < *since + MAX_STALL_NS,
                format_args!("writes to partition {index} stall"),
            )?;
        }
        Ok(())
    }

    /// An eviction is one action, with the elections and ISR changes that follow from it. So is any other move, election or ISR shrink.
    fn count_actions(&mut self, cluster: &Cluster) {
        let evicted = cluster.control.slow_broker();
        if std::mem::replace(&mut self.evicted, evicted) != evicted {
            self.actions
                .extend(evicted.map(|node| format!("evicts node {node}")));
        }
        let is_short = self.records.iter().any(|it| it.isr.len() < it.replicas.len());
        if evicted.or(self.restarting).is_some() || is_short {
            self.disturbed_at = cluster.now;
        }
        let is_calm = cluster.now > self.disturbed_at + AFTERMATH_NS;
        for (before, after) in std::mem::replace(&mut self.records, records(cluster))
            .iter()
            .zip(&self.records)
        {
            if before.replicas != after.replicas
                || (is_calm
                    && (before.leader != after.leader || before.isr.iter().any(|it| !after.isr.contains(it))))
            {
                self.actions.push(format!("changes {before:?} to {after:?}"));
            }
        }
    }

    fn check_zones(&self, record: &PartitionRecord) -> Result<(), Violation> {
        let zones =
            |nodes: &[NodeId]| BTreeSet::from_iter(nodes.iter().map(|node| self.condition.zone(*node))).len();
        // A sick broker may take one of three zones along.
        let needed = zones(&record.replicas).min(if self.is_healthy || self.actions.is_empty() {
            usize::MAX
        } else {
            2
        });
        ensure(
            zones(&record.isr) >= needed || self.restarting.is_some(),
            format_args!("a zone has dropped out of {record:?}"),
        )
    }
}
