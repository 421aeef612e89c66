//! Runs [`super::Scenario::UnreadableTail`].

use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;

use super::damaged_winner::seal;
use super::resumed_snapshot::produce;
use super::{CONVERGENCE_NS, Cluster, MS, SECOND};
use crate::Violation;

/// The replicas must recover without an operator.
pub(super) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    let (leader, followers) = cluster.await_leader()?;
    let (at, follower) = (cluster.partitions()[0], followers[0]);
    cluster.crash(followers[1], Crash::Kill);
    cluster.await_isr(2)?;
    cluster.run_for(SECOND)?;
    cluster.clients.only_retry();
    cluster.await_idle_clients()?;
    cluster.judge.accepts_unnumbered = true;
    if cluster.plan.has("uncommitted") {
        spoil_uncommitted(cluster, at, leader, [follower, followers[1]])?;
    } else {
        spoil_committed(cluster, at, leader, follower)?;
    }
    cluster.clients.resume();
    cluster.run_for(300 * MS)
}

/// Each commit needs all three replicas, so the third one's return decides nothing.
fn spoil_uncommitted(
    cluster: &mut Cluster,
    at: PartitionId,
    leader: NodeId,
    [follower, absent]: [NodeId; 2],
) -> Result<(), Violation> {
    cluster.set_minimum(3);
    cluster.run_for(SECOND)?;
    cluster.send_requests(leader, [produce(at)]);
    cluster.run_for(SECOND)?;
    let end = seal(cluster, follower, at)?;
    cluster.crash(follower, Crash::Kill);
    cluster.rotting = Some(follower);
    cluster.spoil_batch(follower, at, end - 1);
    cluster.start(follower);
    cluster.start(absent);
    cluster.expect("the follower rejoins", |cluster| {
        let view = cluster.hosts[&follower]
            .process
            .as_ref()
            .and_then(|it| it.view(at));
        cluster.has_in_sync(3) && view.is_some_and(|view| view.high_watermark.0 >= end)
    })
}

/// The third replica stays down.
fn spoil_committed(
    cluster: &mut Cluster,
    at: PartitionId,
    leader: NodeId,
    follower: NodeId,
) -> Result<(), Violation> {
    let end = hide_commit(cluster, at, [leader, follower])?;
    seal(cluster, leader, at)?;
    seal(cluster, follower, at)?;
    cluster.crash(follower, Crash::Kill);
    cluster.await_isr(1)?;
    let damaged = if cluster.plan.has("on the leader") { leader } else { follower };
    if !cluster.plan.has("on an eligible follower") {
        cluster.set_minimum(1);
        cluster.run_for(SECOND)?;
    }
    // The restart empties the cache, which would hide the bad sector.
    cluster.crash(damaged, Crash::Kill);
    cluster.rotting = Some(damaged);
    cluster.spoil_batch(damaged, at, end - 1);
    cluster.network.heal(cluster.now);
    cluster.start(damaged);
    if damaged != follower {
        cluster.start(follower);
    }
    cluster.expect("the follower rejoins", |cluster| cluster.has_in_sync(2))
}

/// Commits a batch and cuts the link before the follower learns of that. Returns the end of both logs.
fn hide_commit(
    cluster: &mut Cluster,
    at: PartitionId,
    [leader, follower]: [NodeId; 2],
) -> Result<u64, Violation> {
    let view = |cluster: &Cluster, node: NodeId| {
        let process = cluster.hosts[&node].process.as_ref();
        process.and_then(|it| it.view(at)).expect("it has a replica")
    };
    let deadline = cluster.now + CONVERGENCE_NS;
    while cluster.now < deadline {
        let end = view(cluster, leader).log_end.plus(1);
        cluster.send_requests(leader, [produce(at)]);
        while view(cluster, leader).high_watermark < end && cluster.now < deadline {
            cluster.run_for(MS / 100)?;
        }
        if view(cluster, follower).high_watermark < end {
            cluster.network.fail_link(leader, follower);
            return Ok(end.0);
        }
    }
    Err(Violation(format!(
        "{at}: the follower learns of each commit at once"
    )))
}
