//! A replica misses a trim that does not move its local start.

use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;

use super::checks::replica;
use super::scenario::{await_tiering, expect, leader, upload_all};
use super::service::Refused;
use crate::Violation;
use crate::cluster::{Cluster, MS, SECOND};

/// [`Scenario::MissedTrim`](crate::cluster::Scenario::MissedTrim).
pub(in crate::cluster) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.healed = true;
    let id = await_tiering(cluster)?;
    upload_all(cluster)?;
    expect(cluster, "all disks are empty", |it| {
        let is_empty = |node| replica(it, id, node).is_some_and(|(view, _)| view.log_start == view.log_end);
        it.nodes().into_iter().all(is_empty)
    })?;
    cluster.run_for(SECOND)?;
    let node = NodeId(leader(cluster, id).0 % 3 + 1);
    if cluster.plan.has("returning follower") {
        return_late(cluster, id, node)?;
    } else if cluster.plan.has("stopping leader") {
        stop_leader(cluster, id)?;
    } else {
        restore(cluster, id, node)?;
    }
    cluster.await_isr(3)
}

/// Its first fetch shows all records and the leader's local start. The response takes a while.
fn return_late(cluster: &mut Cluster, id: PartitionId, node: NodeId) -> Result<(), Violation> {
    cluster.crash(node, Crash::Kill);
    cluster.await_isr(2)?;
    trim_half(cluster, id)?;
    cluster.network.slow(leader(cluster, id), node, 300 * MS);
    cluster.start(node);
    cluster.run_for(3 * SECOND)?;
    cluster.network.heal(cluster.now);
    Ok(())
}

/// All brokers crash, and the comparison finds equal logs with equal local starts.
fn restore(cluster: &mut Cluster, id: PartitionId, node: NodeId) -> Result<(), Violation> {
    let snapshot = cluster.snapshot(node, Crash::Power).expect("it runs");
    trim_half(cluster, id)?;
    cluster
        .nodes()
        .into_iter()
        .for_each(|it| cluster.crash(it, Crash::Kill));
    cluster.put_back(node, snapshot);
    cluster.run_for(3 * SECOND)?;
    cluster.nodes().into_iter().for_each(|it| cluster.start(it));
    cluster.run_for(3 * SECOND)
}

/// It has no successor, so it still leads when it gives up its work on the bucket.
fn stop_leader(cluster: &mut Cluster, id: PartitionId) -> Result<(), Violation> {
    let node = leader(cluster, id);
    let mut followers = cluster.nodes();
    followers.retain(|it| *it != node);
    followers.iter().for_each(|it| cluster.crash(*it, Crash::Kill));
    cluster.await_isr(1)?;
    cluster.tiering.service.refuse(Refused::Writes);
    begin_trim(cluster, id);
    cluster.run_for(SECOND)?;
    let generation = cluster.hosts[&node].generation;
    cluster.begin_shutdown(node);
    expect(cluster, "the leader stops", |it| !it.is_running(node, generation))?;
    cluster.run_for(SECOND)?;
    if cluster.clients.unfinished().is_none() {
        return Err(Violation(format!(
            "{id}: a trim is acknowledged that only the leader knows of"
        )));
    }
    cluster.tiering.service.refuse(Refused::Nothing);
    cluster.heal();
    cluster.await_idle_clients()
}

fn begin_trim(cluster: &mut Cluster, id: PartitionId) {
    let start = cluster.tiering.bucket.end(id) / 2;
    cluster.judge.deletions.of(id).request(start);
    cluster.clients.trim(id, start);
}

/// Waits for the acknowledgement, and then stalls the bucket.
fn trim_half(cluster: &mut Cluster, id: PartitionId) -> Result<(), Violation> {
    begin_trim(cluster, id);
    cluster.await_idle_clients()?;
    cluster.tiering.service.stall(cluster.now + 6 * SECOND);
    Ok(())
}
