//! Runs [`super::Compaction::OutdatedSettings`].

use std::collections::BTreeSet;

use ringfence_engine::io::fault::{Fault, FaultKind, OpKind, When};
use ringfence_engine::io::sim::SimDisk;
use ringfence_protocol::native::NodeId;

use super::files;
use crate::Violation;
use crate::cluster::{Cluster, MS, SECOND, SESSION_MS};

/// Enough for a session to expire, or for a setting to arrive.
const NOTICE_NS: u64 = 2 * SESSION_MS * MS;

pub(super) fn run(cluster: &mut Cluster, node: NodeId) -> Result<(), Violation> {
    hold_pass(cluster, node)?;
    cluster.isolated.insert(node);
    expect_no_swap(cluster, node, "without a session")?;
    cluster.isolated.clear();
    cluster.await_isr(3)?;

    hold_pass(cluster, node)?;
    // As in Kafka, the minimum lag alone does not keep a new pass from purging the tombstones of clean segments.
    let lags = [
        "min.compaction.lag.ms",
        "max.compaction.lag.ms",
        "delete.retention.ms",
    ];
    cluster.alter(&lags.map(|key| (key, i64::MAX.to_string())));
    expect_no_swap(cluster, node, "within the raised lag")
}

fn disk(cluster: &Cluster, node: NodeId) -> &SimDisk {
    &cluster.hosts[&node]
        .process
        .as_ref()
        .expect("no node was stopped")
        .disk
}

/// Runs until a pass stalls in creating its output.
fn hold_pass(cluster: &mut Cluster, node: NodeId) -> Result<(), Violation> {
    let fired = |cluster: &Cluster| disk(cluster, node).fired().values().sum::<u64>();
    let stall = Fault::new(FaultKind::Stall(NOTICE_NS + SECOND), When::From(0));
    let before = fired(cluster);
    let process = cluster.process(node).expect("no node was stopped");
    process
        .disk
        .add_fault(stall.kind(OpKind::Open).path(".cleaning").at_most(1));
    cluster.clients.resume();
    cluster.expect("a pass is under way", |cluster| fired(cluster) > before)?;
    cluster.clients.finish();
    Ok(())
}

fn cleaned_files(cluster: &Cluster, node: NodeId) -> BTreeSet<String> {
    let sealed = cluster
        .partitions()
        .into_iter()
        .flat_map(|id| files::sealed(disk(cluster, node), id));
    sealed.filter(|it| it.is_cleaned).map(|it| it.path).collect()
}

fn expect_no_swap(cluster: &mut Cluster, node: NodeId, when: &str) -> Result<(), Violation> {
    cluster.run_for(NOTICE_NS)?;
    let before = cleaned_files(cluster, node);
    cluster.run_for(6 * SECOND)?;
    let after = cleaned_files(cluster, node);
    match after.difference(&before).next() {
        Some(path) => Err(Violation(format!("node {node} compacts {when}: {path}"))),
        None => Ok(()),
    }
}
