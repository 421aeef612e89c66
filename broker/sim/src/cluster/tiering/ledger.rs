//! Checks that each record which leaves the bucket was deleted by this cluster's operator or retention, a whole grace period before.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use ringfence_engine::types::PartitionId;

use super::checks::replica;
use crate::Violation;
use crate::cluster::{Cluster, MS, TICK_NS};

pub(super) struct Ledger {
    grace_ns: u64,
    /// When any replica first had each log start.
    starts: BTreeMap<PartitionId, BTreeMap<u64, u64>>,
    /// The errors that the brokers' clocks have had. One broker stamps a release, and another may end its grace period.
    clock_errors_ms: RangeInclusive<i64>,
}

impl Ledger {
    pub(super) fn new(grace_ms: u64) -> Ledger {
        Ledger {
            grace_ns: grace_ms * MS,
            starts: BTreeMap::new(),
            clock_errors_ms: 0..=0,
        }
    }
}

/// Notes the log starts and the clocks as they are now.
pub(super) fn observe(cluster: &mut Cluster) {
    let nodes = cluster.nodes();
    for id in cluster.tiering.bucket.partitions() {
        let spans = nodes.iter().filter_map(|node| replica(cluster, id, *node));
        let start = spans.map(|(_, span)| span.start.0).max().unwrap_or(0);
        let starts = cluster.tiering.ledger.starts.entry(id).or_default();
        if starts.keys().next_back() < Some(&start) {
            starts.insert(start, cluster.now);
        }
    }
    for node in nodes {
        let error = cluster.hosts[&node].skew_ms + cluster.environment.clocks.error_ms(node);
        let errors = &mut cluster.tiering.ledger.clock_errors_ms;
        *errors = error.min(*errors.start())..=error.max(*errors.end());
    }
}

/// The bucket has just lost an object of the partition's history, which ended at `next`.
pub(super) fn check_removal(cluster: &Cluster, id: PartitionId, next: u64) -> Result<(), Violation> {
    let (ledger, plan) = (&cluster.tiering.ledger, cluster.plan);
    let topic_deleted_at = cluster.control.requested_deletions.get(&id.topic).copied();
    // The judge knows nothing of the trims and the settings of other workloads, or of a former topic.
    let is_requested = next <= cluster.judge.deletions.get(id).requested()
        || (id.topic == cluster.topic && (plan.retains() || cluster.judge.requests.allows_expiry()))
        || plan.groups
        || plan.has_load()
        || topic_deleted_at.is_some();
    let passed = ledger.starts.get(&id).and_then(|it| it.range(next..).next());
    let passed_at = passed.map(|(_, at)| *at).filter(|_| is_requested);
    let Some(released_at) = passed_at.into_iter().chain(topic_deleted_at).min() else {
        return Err(Violation(format!(
            "{id}: the bucket has lost the records below {next}, which nobody deleted"
        )));
    };
    let errors = &ledger.clock_errors_ms;
    let slack = TICK_NS + (errors.end().abs_diff(*errors.start()) + 2).saturating_mul(MS);
    match cluster.now - released_at {
        age if age.saturating_add(slack) < ledger.grace_ns => Err(Violation(format!(
            "{id}: the bucket has lost the records below {next} after {} ms of their grace period",
            age / MS
        ))),
        _ => Ok(()),
    }
}
