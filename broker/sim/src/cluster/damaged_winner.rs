//! Runs [`super::Scenario::DamagedWinner`], [`super::Scenario::UnreadableWinner`] and [`super::Scenario::PartialCopy`].

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::sim::Crash;
use ringfence_engine::partition::damage::Cause;
use ringfence_engine::types::{Offset, PartitionId};
use ringfence_protocol::native::{NodeId, RepairCommand, RepairKind, Request};

use super::resumed_snapshot::write_fork;
use super::two_restored::await_next_commit;
use super::{CONVERGENCE_NS, Cluster, MS, SECOND};
use crate::Violation;

pub(super) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    let (leader, followers) = cluster.await_leader()?;
    let at = cluster.partitions()[0];
    cluster.run_for(SECOND)?;
    cluster.clients.finish();
    cluster.await_idle_clients()?;
    let committed = cluster.judge.committed(at);
    // The controller must not shrink the ISR meanwhile.
    cluster.isolated.insert(leader);
    for node in &followers {
        cluster.network.fail_link(leader, *node);
    }
    cluster.clients.resume();
    cluster.run_for(100 * MS)?;
    seal(cluster, leader, at)?;
    if cluster.plan.has("restored follower") {
        return restore_follower(cluster, at, [leader, followers[0], followers[1]]);
    }
    crash_all(cluster, leader);
    if cluster.plan.has("lost file") {
        cluster.lose_newest_file(leader, at);
    } else {
        cluster.spoil_batch(leader, at, committed);
    }
    // Consumers expect a record at every offset.
    cluster.clients.only_retry();
    cluster.heal();
    cluster.run_for(8 * SECOND)?;
    give_up(cluster, at, leader)
}

/// The restored follower is the first to find the leader unreadable. The intact one may be down until then.
pub(super) fn run_with_restore(cluster: &mut Cluster) -> Result<(), Violation> {
    let (leader, followers) = cluster.await_leader()?;
    let (at, restored, intact) = (cluster.partitions()[0], followers[0], followers[1]);
    cluster.run_for(SECOND)?;
    cluster.clients.only_retry();
    cluster.clients.resume();
    let first = write_uneven_tails(cluster, at, [leader, restored, intact])?;
    let backup = cluster.snapshot(restored, Crash::Kill).expect("it runs");
    let end = seal(cluster, leader, at)?;
    commit_and_crash(cluster, at, leader, intact)?;
    (first..end).for_each(|offset| cluster.spoil_batch(leader, at, offset));
    cluster.count("restored directory");
    cluster.put_back(restored, backup);
    cluster.clients.only_retry();
    cluster.start(leader);
    cluster.start(restored);
    let seconds = if cluster.plan.has("intact follower is late") { 40 } else { 8 };
    cluster.run_for(seconds * SECOND)?;
    let view = cluster.process(restored).and_then(|process| process.view(at));
    let leads = cluster.record(at).is_some_and(|it| it.leader == Some(restored));
    if leads && view.is_some_and(|it| cluster.judge.has_promised_from(at, it.log_end.0)) {
        return Err(Violation(format!(
            "{at}: node {restored} leads without committed records"
        )));
    }
    cluster.start(intact);
    cluster.wait(35 * SECOND, |cluster| {
        cluster.record(at).is_some_and(|it| it.isr.len() > 1)
    })?;
    give_up(cluster, at, leader)
}

/// With `min.insync.replicas=3`, a commit also needs the follower that lacks the batches.
pub(super) fn run_with_partial_copy(cluster: &mut Cluster) -> Result<(), Violation> {
    let (leader, followers) = cluster.await_leader()?;
    let at = cluster.partitions()[0];
    if cluster.plan.has("commits need three") {
        cluster.alter(&[("min.insync.replicas", "3".to_owned())]);
    }
    cluster.run_for(SECOND)?;
    let first = write_uneven_tails(cluster, at, [leader, followers[1], followers[0]])?;
    let end = seal(cluster, leader, at)?;
    crash_all(cluster, leader);
    if cluster.plan.has("lost file") {
        cluster.lose_newest_file(leader, at);
    } else {
        (first..end).for_each(|offset| cluster.spoil_batch(leader, at, offset));
    }
    cluster.clients.only_retry();
    cluster.heal();
    cluster.wait(10 * SECOND, |cluster| {
        let process = cluster.hosts[&leader].process.as_ref().expect("it runs");
        !process.store(at).losses(at).is_empty()
    })?;
    let delay = *cluster.rng.pick(&[0, 300, 8_000]) * MS;
    cluster.run_for(delay)?;
    give_up(cluster, at, leader)
}

/// Leaves a producer's batch on the first two replicas, and further records on the leader alone. Returns the high watermark.
fn write_uneven_tails(
    cluster: &mut Cluster,
    at: PartitionId,
    [leader, longer, shorter]: [NodeId; 3],
) -> Result<u64, Violation> {
    cluster.isolated.insert(leader);
    for node in [shorter, longer] {
        cluster.network.fail_link(leader, node);
        cluster.run_for(100 * MS)?;
    }
    let view = cluster.process(leader).and_then(|process| process.view(at));
    write_fork(cluster, leader, 2)?;
    cluster.judge.accepts_unnumbered = true;
    Ok(view.expect("it leads").high_watermark.0)
}

/// Moves a replica's records out of the journal. Returns its log end.
pub(super) fn seal(cluster: &mut Cluster, node: NodeId, at: PartitionId) -> Result<u64, Violation> {
    let process = cluster.process(node).expect("it runs");
    process.roll_and_checkpoint(at);
    let end = process.view(at).expect("it has a replica").log_end.0;
    cluster.run_for(100 * MS)?;
    Ok(end)
}

/// Commits the sealed records. All brokers crash before their high watermarks show that.
fn commit_and_crash(
    cluster: &mut Cluster,
    at: PartitionId,
    leader: NodeId,
    intact: NodeId,
) -> Result<(), Violation> {
    let durable_end =
        |cluster: &Cluster, node| Some(cluster.hosts[&node].process.as_ref()?.view(at)?.durable_end);
    let file_end = durable_end(cluster, leader);
    cluster.heal();
    await_next_commit(cluster, leader)?;
    // The commit may have skipped it.
    cluster.expect("a copy of the file survives", |cluster| {
        durable_end(cluster, intact) >= file_end
    })?;
    crash_all(cluster, leader);
    Ok(())
}

pub(super) fn crash_all(cluster: &mut Cluster, damaged: NodeId) {
    for node in cluster.nodes() {
        cluster.crash(node, Crash::Kill);
    }
    cluster.control.kill();
    cluster.rotting = Some(damaged);
}

/// The restored log reaches the leader's stale high watermark, but lacks committed records. The intact replica returns late.
fn restore_follower(
    cluster: &mut Cluster,
    at: PartitionId,
    [leader, restored, intact]: [NodeId; 3],
) -> Result<(), Violation> {
    let backup = cluster.snapshot(restored, Crash::Kill).expect("it runs");
    commit_and_crash(cluster, at, leader, intact)?;
    cluster.lose_newest_file(leader, at);
    cluster.count("restored directory");
    cluster.put_back(restored, backup);
    cluster.start(leader);
    cluster.start(restored);
    cluster.run_for(10 * SECOND)
}

pub(super) fn skip_damaged(partition: PartitionId) -> Request<BufSlice> {
    Request::Repair(vec![RepairCommand {
        partition,
        kind: RepairKind::Damaged,
        first: Offset(0),
        next: Offset(0),
        confirmed: true,
    }])
}

/// The operator gives up all damage, twice in a row. That must cost no record that a follower has.
fn give_up(cluster: &mut Cluster, at: PartitionId, leader: NodeId) -> Result<(), Violation> {
    for _ in 0..2 {
        cluster.send_requests(leader, [skip_damaged(at)]);
        cluster.run_for(20 * MS)?;
    }
    if cluster.rng.odds(1, 3) {
        let delay = cluster.rng.between(500, 1_500) * MS;
        cluster.run_for(delay)?;
        cluster.crash(leader, Crash::Power);
        cluster.start(leader);
    }
    // More damage may be found, and an early request may have been refused.
    for _ in 0..4 {
        if !cluster.wait(5 * SECOND, |cluster| cluster.has_in_sync(3))? {
            cluster.send_requests(leader, [skip_damaged(at)]);
        }
    }
    if !cluster.wait(CONVERGENCE_NS, |cluster| cluster.has_in_sync(3))?
        && has_follower_in_doubt(cluster, at, leader)
    {
        cluster.count("follower released by the operator");
        cluster.alter(&[("unclean.leader.election.enable", "true".to_owned())]);
    }
    cluster.await_isr(3)?;
    cluster.clients.resume();
    cluster.run_for(300 * MS)?;
    cluster.expect("the log is open", |cluster| {
        cluster.hosts[&leader]
            .process
            .as_ref()
            .is_some_and(|it| it.view(at).is_some())
    })?;
    let losses = cluster.process(leader).expect("it runs").store(at).losses(at);
    for loss in losses.into_iter().filter(|loss| loss.cause == Cause::GivenUp) {
        cluster.count("range given up");
        cluster
            .judge
            .given_up
            .extend(loss.offsets.map(|offset| (at, offset)));
    }
    Ok(())
}

/// Whether a commit may have skipped a follower whose newest records the leader can neither read nor commit. Its copy might be the
/// committed side of a fork, so it waits.
fn has_follower_in_doubt(cluster: &Cluster, at: PartitionId, leader: NodeId) -> bool {
    let process = |node: NodeId| cluster.hosts[&node].process.as_ref().expect("all run");
    let losses = process(leader).store(at).losses(at);
    let is_unreadable = |offset: Offset| {
        losses
            .iter()
            .any(|it| it.cause == Cause::Unreadable && it.offsets.contains(&offset.0))
    };
    let Some(record) = cluster.record(at) else {
        return false;
    };
    let may_be_skipped = |node: &NodeId| {
        !record.isr.contains(node) && (record.has_voters() || !record.eligible.contains(node))
    };
    let mut views = cluster
        .nodes()
        .into_iter()
        .filter(may_be_skipped)
        .filter_map(|node| process(node).view(at));
    let committed = process(leader).view(at).map(|view| view.high_watermark);
    views.any(|view| committed < Some(view.log_end) && is_unreadable(Offset(view.log_end.0 - 1)))
}
