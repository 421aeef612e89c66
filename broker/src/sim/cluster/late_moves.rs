//! Scenarios in which a partition is reassigned before the newest copy of the metadata arrives. Only node 2 has every record.

use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::PartitionId;

use super::moved_back::reassign;
use super::{Cluster, MS, SECOND, environment, store};
use crate::core::metadata::records::PartitionRecord;
use crate::sim::Violation;

/// Runs [`super::Scenario::FinishedMove`].
pub(super) fn finish(cluster: &mut Cluster) -> Result<(), Violation> {
    let at = move_to_node_1(cluster)?;
    cluster.clients.finish();
    cluster.await_idle_clients()?;
    (1..=2).for_each(|node| cluster.crash(node, Crash::Kill));
    await_record(cluster, at, "no replica leads", |it| it.leader.is_none())?;
    cluster.run_for(SECOND)?;
    let backup = cluster.back_up_store();
    cluster.alter(&[("segment.bytes", "50000".to_owned())]);
    cluster.run_for(SECOND)?;
    cluster.crash(3, Crash::Kill);

    cluster.restore_store_unnoticed(backup);
    (1..=2).for_each(|node| cluster.start(node));
    await_record(cluster, at, "node 1 leads", |it| it.leader == Some(1))?;
    move_to(cluster, at, &[2], |it| {
        it.replicas == [2] && it.dropping.is_empty()
    })?;
    cluster.start(3);
    await_recovery(cluster, at)
}

/// Runs [`super::Scenario::CancelledMove`].
pub(super) fn cancel(cluster: &mut Cluster) -> Result<(), Violation> {
    let at = move_to_node_1(cluster)?;
    // The move cannot finish without node 3.
    cluster.network.fail_link(3, 1);
    cluster.network.fail_link(1, 3);
    move_to(cluster, at, &[2, 3], |it| !it.adding.is_empty())?;
    cluster.crash(3, Crash::Kill);
    cluster.network.heal(cluster.now);
    await_record(cluster, at, "node 2 is in sync", |it| it.isr.contains(&2))?;
    cluster.run_for(200 * MS)?;
    cluster.crash(1, Crash::Kill);
    await_record(cluster, at, "node 2 leads alone", |it| it.isr == [2])?;
    cluster.run_for(SECOND)?;
    cluster.clients.finish();
    cluster.await_idle_clients()?;
    cluster.crash(2, Crash::Kill);

    cluster.start(1);
    cluster.run_for(SECOND)?;
    store::restore(&mut environment::Clients(cluster), store::Backup::default())?;
    move_to(cluster, at, &[], |it| it.adding.is_empty())?;
    (2..=3).for_each(|node| cluster.start(node));
    await_recovery(cluster, at)
}

fn move_to_node_1(cluster: &mut Cluster) -> Result<PartitionId, Violation> {
    cluster.await_leader()?;
    let at = PartitionId {
        topic: cluster.topic,
        index: 0,
    };
    move_to(cluster, at, &[1], |it| {
        it.replicas == [1] && it.dropping.is_empty()
    })?;
    Ok(at)
}

/// Repeats the request, which is lost if the controller changes.
fn move_to(
    cluster: &mut Cluster,
    at: PartitionId,
    replicas: &[u32],
    is_done: fn(&PartitionRecord) -> bool,
) -> Result<(), Violation> {
    for _ in 0..60 {
        reassign(cluster, at, replicas);
        if cluster.wait(SECOND, |it| it.record(at).as_ref().is_some_and(is_done))? {
            return Ok(());
        }
    }
    Err(Violation(format!(
        "{at}: the move to {replicas:?} is stuck at {:?}",
        cluster.record(at)
    )))
}

/// The judge then checks that the leader has every committed record.
fn await_recovery(cluster: &mut Cluster, at: PartitionId) -> Result<(), Violation> {
    await_record(cluster, at, "a replica leads after the merge", |it| {
        it.leader.is_some() && it.leader_epoch >= store::EPOCH_STEP
    })?;
    cluster.run_for(SECOND)
}

fn await_record(
    cluster: &mut Cluster,
    at: PartitionId,
    what: &str,
    condition: fn(&PartitionRecord) -> bool,
) -> Result<(), Violation> {
    cluster.expect(what, |it| it.record(at).as_ref().is_some_and(condition))
}
