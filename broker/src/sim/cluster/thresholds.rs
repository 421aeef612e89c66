//! Lowers the core's thresholds, so that a small cluster runs the code of a large one.

use std::collections::BTreeMap;

use ringfence_engine::io::rng::Rng;

use super::{Plan, Scenario, tiering};
use crate::core::tuning::{Threshold, Tuning};

/// It has its own generator, so that it does not affect which faults a seed draws.
pub(super) fn draw(plan: Plan) -> Tuning {
    let (mut rng, mut tuning) = (Rng::new(plan.seed.rotate_left(23) ^ 0x7e57), Tuning::default());
    tuning.tier = tiering::TUNING;
    if plan.slices_requests() {
        tuning = tuning
            .with(Threshold::ProduceBatches, 1)
            .with(Threshold::FetchPartitions, 1);
    }
    if plan.scenario == Some(Scenario::DeposedController) {
        tuning = tuning.with(Threshold::PageRecords, 1);
    }
    if plan.has_small_thresholds {
        for threshold in Threshold::ALL {
            tuning = tuning.with(threshold, threshold.smallest() + rng.pick(&[0, 0, 1, 2]));
        }
    }
    tuning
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
