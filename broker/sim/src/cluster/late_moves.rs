//! Scenarios in which replicas or brokers change before the newest copy of the metadata arrives.

use ringfence_core::metadata::records::PartitionRecord;
use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_protocol::native::balance::BalanceRequest;
use ringfence_protocol::native::{ForgetBroker, NodeId, Request};

use super::moved_back::reassign;
use super::{Cluster, MS, SECOND, environment, store};
use crate::Violation;

/// Runs [`super::Scenario::FinishedMove`]. Only node 2 has every record.
pub(super) fn finish(cluster: &mut Cluster) -> Result<(), Violation> {
    let at = move_to_node_1(cluster)?;
    leave_node_3_alone(cluster, at)?;
    cluster.run_for(SECOND)?;
    let (backup, revision) = (cluster.back_up_store(), cluster.control.last_write().0);
    let alter = |it: &mut Cluster| it.alter(&[("segment.bytes", "50000".to_owned())]);
    // The change is lost if the controller resigns, because it hears only a minority.
    let is_ahead = |it: &Cluster| {
        it.hosts[&NodeId(3)]
            .session
            .as_ref()
            .is_some_and(|it| it.applied.0 > revision)
    };
    if !repeat(cluster, alter, is_ahead)? {
        return Err(Violation("node 3 never gets ahead of the backup".to_owned()));
    }
    cluster.crash(NodeId(3), Crash::Kill);

    cluster.restore_store_unnoticed(backup);
    (1..=2).map(NodeId).for_each(|node| cluster.start(node));
    await_record(cluster, at, "node 1 leads", |it| it.leader == Some(NodeId(1)))?;
    move_to(cluster, at, &[NodeId(2)], |it| {
        it.replicas == [NodeId(2)] && it.dropping.is_empty()
    })?;
    cluster.start(NodeId(3));
    await_recovery(cluster, at)
}

/// Runs [`super::Scenario::CancelledMove`]. Only node 2 has every record.
pub(super) fn cancel(cluster: &mut Cluster) -> Result<(), Violation> {
    let at = move_to_node_1(cluster)?;
    // The move cannot finish without node 3.
    cluster.network.fail_link(NodeId(3), NodeId(1));
    cluster.network.fail_link(NodeId(1), NodeId(3));
    move_to(cluster, at, &[2, 3].map(NodeId), |it| !it.adding.is_empty())?;
    cluster.crash(NodeId(3), Crash::Kill);
    cluster.network.heal(cluster.now);
    await_record(cluster, at, "node 2 is in sync", |it| it.isr.contains(&NodeId(2)))?;
    cluster.run_for(200 * MS)?;
    cluster.crash(NodeId(1), Crash::Kill);
    await_record(cluster, at, "node 2 leads alone", |it| it.isr == [NodeId(2)])?;
    cluster.run_for(SECOND)?;
    cluster.clients.finish();
    cluster.await_idle_clients()?;
    cluster.crash(NodeId(2), Crash::Kill);

    cluster.start(NodeId(1));
    cluster.run_for(SECOND)?;
    store::restore(&mut environment::Clients(cluster), store::Backup::default())?;
    move_to(cluster, at, &[], |it| it.adding.is_empty())?;
    (2..=3).map(NodeId).for_each(|node| cluster.start(node));
    await_recovery(cluster, at)
}

/// Runs [`super::Scenario::RedirectedMove`].
pub(super) fn redirect(cluster: &mut Cluster) -> Result<(), Violation> {
    let at = move_to_node_1(cluster)?;
    // No move can finish without node 3.
    (1..=2)
        .map(NodeId)
        .for_each(|node| cluster.network.fail_link(NodeId(3), node));
    move_to(cluster, at, &[2, 3].map(NodeId), |it| it.isr.contains(&NodeId(2)))?;
    // From here on, only the origin tells that node 2 was added.
    move_to(cluster, at, &[NodeId(3)], |it| it.removing.contains(&NodeId(2)))?;
    leave_node_3_alone(cluster, at)?;
    move_to(cluster, at, &[3, 1].map(NodeId), |it| it.removing == [NodeId(2)])?;
    lose_store_and_node_3(cluster)?;
    merge_late_copy(cluster, at)?;
    move_to(cluster, at, &[], |it| {
        it.adding.is_empty() && it.removing.is_empty()
    })?;
    match cluster.record(at).filter(|it| it.replicas != [NodeId(1)]) {
        Some(record) => Err(Violation(format!(
            "{at}: a cancelled move misses its origin: {record:?}"
        ))),
        None => Ok(()),
    }
}

/// Runs [`super::Scenario::LateDrain`].
pub(super) fn drain(cluster: &mut Cluster) -> Result<(), Violation> {
    let status = |it: &Cluster, node| {
        it.control
            .balance_status()
            .map(|all| all.broker(node).map(|it| it.drained))
    };
    let is_drained = |it: &Cluster| status(it, NodeId(1)) == Some(Some(true));
    let at = move_to_node_1(cluster)?;
    leave_node_3_alone(cluster, at)?;
    lose_store_and_node_3(cluster)?;
    await_recovery(cluster, at)?;
    cluster.crash(NodeId(2), Crash::Kill);
    let request = |it: &mut Cluster| {
        let (now, forget) = (it.now_at(NodeId(0)), ForgetBroker { node: NodeId(2) });
        it.control.balance(
            now,
            BalanceRequest::Drain {
                node: NodeId(1),
                force: true,
            },
        );
        it.control
            .administer(now, Request::ForgetBroker(forget), TopicId::default());
    };
    if !repeat(cluster, request, |it| {
        is_drained(it) && status(it, NodeId(2)) == Some(None)
    })? {
        return Err(Violation(
            "node 1 is never drained, or node 2 never removed".to_owned(),
        ));
    }
    merge_late_copy(cluster, at)?;
    cluster.expect("no removed broker is awaited", |it| {
        it.control.controller().is_some_and(|it| it.unreconciled() == 0)
    })?;
    if is_drained(cluster) {
        Ok(())
    } else {
        Err(Violation("a late copy undoes a drain".to_owned()))
    }
}

/// Afterwards node 3 has the newest copy.
pub(super) fn leave_node_3_alone(cluster: &mut Cluster, at: PartitionId) -> Result<(), Violation> {
    cluster.clients.finish();
    cluster.await_idle_clients()?;
    (1..=2)
        .map(NodeId)
        .for_each(|node| cluster.crash(node, Crash::Kill));
    await_record(cluster, at, "no replica leads", |it| it.leader.is_none())
}

pub(super) fn lose_store_and_node_3(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.run_for(SECOND)?;
    cluster.crash(NodeId(3), Crash::Kill);
    (1..=2).map(NodeId).for_each(|node| cluster.start(node));
    store::restore(&mut environment::Clients(cluster), store::Backup::default())
}

pub(super) fn merge_late_copy(cluster: &mut Cluster, at: PartitionId) -> Result<(), Violation> {
    cluster.start(NodeId(3));
    cluster.expect("node 3 is admitted", |it| it.control.is_live(&it.info(NodeId(3))))?;
    await_recovery(cluster, at)
}

pub(super) fn move_to_node_1(cluster: &mut Cluster) -> Result<PartitionId, Violation> {
    cluster.await_leader()?;
    let at = PartitionId {
        topic: cluster.topic,
        index: 0,
    };
    move_to(cluster, at, &[NodeId(1)], |it| {
        it.replicas == [NodeId(1)] && it.dropping.is_empty()
    })?;
    Ok(at)
}

/// Repeats a request, which is lost if the controller changes. Returns whether it took effect.
pub(super) fn repeat(
    cluster: &mut Cluster,
    request: impl Fn(&mut Cluster),
    is_done: impl Fn(&Cluster) -> bool,
) -> Result<bool, Violation> {
    for _ in 0..60 {
        request(cluster);
        if cluster.wait(SECOND, &is_done)? {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) fn move_to(
    cluster: &mut Cluster,
    at: PartitionId,
    replicas: &[NodeId],
    is_done: fn(&PartitionRecord) -> bool,
) -> Result<(), Violation> {
    let request = |it: &mut Cluster| reassign(it, at, replicas);
    if repeat(cluster, request, |it| it.record(at).as_ref().is_some_and(is_done))? {
        return Ok(());
    }
    Err(Violation(format!(
        "{at}: the move to {replicas:?} is stuck at {:?}",
        cluster.record(at)
    )))
}

/// The judge then checks that the leader has every committed record.
pub(super) fn await_recovery(cluster: &mut Cluster, at: PartitionId) -> Result<(), Violation> {
    await_record(cluster, at, "a replica leads after the merge", |it| {
        it.leader.is_some() && it.leader_epoch >= store::EPOCH_STEP
    })?;
    cluster.run_for(SECOND)
}

pub(super) fn await_record(
    cluster: &mut Cluster,
    at: PartitionId,
    what: &str,
    condition: fn(&PartitionRecord) -> bool,
) -> Result<(), Violation> {
    cluster.expect(what, |it| it.record(at).as_ref().is_some_and(condition))
}
