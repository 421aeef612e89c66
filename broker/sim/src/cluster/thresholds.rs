//! Lowers the core's thresholds, so that a small cluster runs the code of a large one.

use std::collections::BTreeMap;

use ringfence_core::limits::tuning::{Threshold, Tuning};
use ringfence_engine::io::FileClass;
use ringfence_engine::io::fault::{Fault, FaultKind, OpKind, When};
use ringfence_engine::io::rng::Rng;
use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::PartitionId;

use super::{Cluster, MS, Plan, SECOND, Scenario, tiering};
use crate::Violation;

/// It has its own generator, so that it does not affect which faults a seed draws.
pub(super) fn draw(plan: Plan) -> Tuning {
    let (mut rng, mut tuning) = (Rng::new(plan.seed.rotate_left(23) ^ 0x7e57), Tuning::default());
    tuning.tier = tiering::TUNING;
    if plan.slices_requests() {
        tuning = tuning
            .with(Threshold::ProduceBatches, 1)
            .with(Threshold::FetchPartitions, 1);
    }
    if matches!(
        plan.scenario,
        Some(Scenario::DeposedController | Scenario::PagedRecovery)
    ) {
        tuning = tuning.with(Threshold::PageRecords, 1);
    }
    if plan.has_small_thresholds {
        for threshold in Threshold::ALL {
            tuning = tuning.with(threshold, threshold.smallest() + rng.pick(&[0, 0, 1, 2]));
        }
    }
    if plan.scenario == Some(Scenario::SlicedWork) {
        let smallest = Threshold::ALL
            .into_iter()
            .fold(tuning, |tuning, it| tuning.with(it, it.smallest()));
        // With 0 every produce queues, and none could overtake another.
        tuning = smallest.with(Threshold::ProduceBatches, 1);
    }
    tuning
}

/// Runs [`Scenario::SlicedWork`].
pub(super) fn restart_in_turn(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.healed = true;
    cluster.run_for(SECOND)?;
    for node in cluster.nodes() {
        cluster.crash(node, Crash::Kill);
        cluster.run_for(3 * SECOND / 2)?;
        cluster.start(node);
        cluster.run_for(SECOND)?;
    }
    Ok(())
}

/// Has a broker return that was left behind, so that all its fork checks read from its disk at once. After random faults, nearly
/// all of them read from the cache.
pub(super) fn overlap_fork_checks(cluster: &mut Cluster) -> Result<(), Violation> {
    if !cluster.plan.has_wide_produces() || cluster.tuning.limit(Threshold::ForkCheckReads) > 0 {
        return Ok(());
    }
    // Deleted records are not compared.
    cluster.clients.spares_records = true;
    cluster.heal();
    cluster.run_for(SECOND)?;
    let mut others = cluster.nodes();
    let node = others.swap_remove(0);
    cluster.count("left behind without a cache");
    cluster.isolated.insert(node);
    for other in others {
        cluster.network.fail_link(node, other);
        cluster.network.fail_link(other, node);
    }
    cluster.run_for(50 * MS)?;
    let sizes: Vec<_> = cluster
        .topics()
        .iter()
        .map(|it| (it.id, it.partitions.len() as u32))
        .collect();
    if let Some(process) = cluster.process(node) {
        for (topic, count) in sizes {
            (0..count).for_each(|index| process.roll_and_checkpoint(PartitionId { topic, index }));
        }
    }
    cluster.run_for(300 * MS)?;
    cluster.crash(node, Crash::Kill);
    // Only the logs that have grown meanwhile are compared.
    cluster.run_for(4 * SECOND)?;
    cluster.heal();
    let stall = Fault::new(FaultKind::Stall(100 * MS), When::From(0)).at_most(3);
    cluster.inject_fault(node, stall.class(FileClass::Segment).kind(OpKind::Read));
    cluster.run_for(SECOND)?;
    (cluster.healed, cluster.clients.spares_records) = (false, false);
    Ok(())
}

/// Whether the plan's mode is the one whose seeds must cross this threshold.
fn is_covered_by(plan: Plan, threshold: Threshold) -> bool {
    match threshold {
        Threshold::RequestOperations | Threshold::SweptGroups | Threshold::AssignmentSteps => {
            plan.groups && plan.transactions.is_none()
        }
        Threshold::InspectedBytes | Threshold::RewrittenBytes => plan.compaction.is_some(),
        Threshold::TierJobs | Threshold::LogsPerReview => plan.is_tiered(),
        _ => !(plan.groups || plan.compaction.is_some() || plan.is_tiered()),
    }
}

/// See [`super::Summary::crossings`].
pub(super) fn crossings(plan: Plan, tuning: &Tuning) -> BTreeMap<&'static str, u64> {
    Threshold::ALL
        .into_iter()
        .filter(|it| tuning.crossings(*it) > 0 || is_covered_by(plan, *it))
        .map(|it| (it.name(), tuning.crossings(it)))
        .collect()
}
