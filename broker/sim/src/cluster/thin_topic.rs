//! The scenario of a partition with fewer replicas than its `min.insync.replicas`. It commits, but only with all of them.

use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;

use super::late_moves::{await_record, move_to, move_to_node_1, repeat};
use super::{Cluster, SECOND};
use crate::Violation;

pub(super) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    let at = move_to_node_1(cluster)?;
    let minimum = cluster.rng.between(3, 5);
    let has_minimum = |it: &Cluster| {
        let topics = it.topics();
        (topics.iter()).any(|topic| u64::from(topic.settings.min_insync_replicas) == minimum)
    };
    if !repeat(cluster, |it| it.set_minimum(minimum), has_minimum)? {
        return Err(Violation(format!("min.insync.replicas never becomes {minimum}")));
    }
    expect_commits(cluster, at)?;

    move_to(cluster, at, &[1, 2].map(NodeId), |it| {
        it.isr.len() == 2 && !it.is_moving()
    })?;
    expect_commits(cluster, at)?;
    let stopped = *cluster.rng.pick(&[1, 2].map(NodeId));
    cluster.crash(stopped, Crash::Kill);
    await_record(cluster, at, "one replica is left", |it| it.isr.len() == 1)?;
    expect_no_commit(cluster, at)?;
    cluster.start(stopped);
    expect_commits(cluster, at)?;

    move_to(cluster, at, &[3, 2, 1].map(NodeId), |it| {
        it.isr.len() == 3 && !it.is_moving()
    })?;
    expect_commits(cluster, at)
}

fn expect_commits(cluster: &mut Cluster, at: PartitionId) -> Result<(), Violation> {
    cluster.run_for(SECOND)?;
    let before = cluster.high_watermark(at);
    cluster.expect("a partition with all its replicas commits", |it| {
        it.high_watermark(at) > before
    })
}

fn expect_no_commit(cluster: &mut Cluster, at: PartitionId) -> Result<(), Violation> {
    // A new leader first learns what its predecessor has committed.
    cluster.run_for(SECOND)?;
    let before = cluster.high_watermark(at);
    if cluster.wait(2 * SECOND, |it| it.high_watermark(at) > before)? {
        Err(Violation(format!("{at} commits with one of its two replicas")))
    } else {
        Ok(())
    }
}
