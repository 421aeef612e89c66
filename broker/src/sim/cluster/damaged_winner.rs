//! Runs [`super::Scenario::DamagedWinner`].

use ringfence_engine::damage::Cause;
use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::{Offset, PartitionId};

use super::clients::Clients;
use super::two_restored::await_next_commit;
use super::{CONVERGENCE_NS, Cluster, MS, SECOND};
use crate::protocol::native::{RepairCommand, RepairKind, Request};
use crate::sim::Violation;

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
    cluster.process(leader).expect("it leads").roll_and_checkpoint(at);
    cluster.run_for(100 * MS)?;
    if cluster.plan.seed.is_multiple_of(3) {
        return restore_follower(cluster, at, [leader, followers[0], followers[1]]);
    }
    crash_all(cluster, leader);
    match cluster.plan.seed % 3 {
        1 => cluster.lose_newest_file(leader, at),
        _ => cluster.spoil_batch(leader, at, committed),
    }
    skip_damage(cluster, at, leader)
}

fn crash_all(cluster: &mut Cluster, damaged: u32) {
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
    [leader, restored, intact]: [u32; 3],
) -> Result<(), Violation> {
    let backup = cluster.snapshot(restored, Crash::Kill).expect("it runs");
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
    cluster.lose_newest_file(leader, at);
    cluster.count("restored directory");
    cluster.put_back(restored, backup);
    cluster.start(leader);
    cluster.start(restored);
    cluster.run_for(10 * SECOND)
}

/// The operator gives up all damage, twice in a row. That must cost no record that a follower has.
fn skip_damage(cluster: &mut Cluster, at: PartitionId, leader: u32) -> Result<(), Violation> {
    // They expect a record at every offset.
    cluster.clients = Clients::new(cluster.rng.fork(), &[], 0, cluster.plan);
    cluster.heal();
    cluster.run_for(8 * SECOND)?;
    let command = RepairCommand {
        partition: at,
        kind: RepairKind::Damaged,
        first: Offset(0),
        next: Offset(0),
        confirmed: true,
    };
    for _ in 0..2 {
        cluster.send_requests(leader, [Request::Repair(vec![command.clone()])]);
        cluster.run_for(20 * MS)?;
    }
    if cluster.rng.odds(1, 3) {
        let delay = cluster.rng.between(500, 1_500) * MS;
        cluster.run_for(delay)?;
        cluster.crash(leader, Crash::Power);
        cluster.start(leader);
    }
    if !cluster.wait(CONVERGENCE_NS, |cluster| cluster.has_in_sync(3))?
        && has_voter_in_doubt(cluster, at, leader)
    {
        cluster.count("voter released by the operator");
        cluster.alter(&[("unclean.leader.election.enable", "true".to_owned())]);
    }
    cluster.await_isr(3)?;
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

/// Whether a voter has missed the commit of records that the leader cannot read. Its copy might be a fork, so it waits.
fn has_voter_in_doubt(cluster: &Cluster, at: PartitionId, leader: u32) -> bool {
    let process = |node: u32| cluster.hosts[&node].process.as_ref().expect("all run");
    let losses = process(leader).store(at).losses(at);
    let is_unreadable = |offset: Offset| {
        losses
            .iter()
            .any(|it| it.cause == Cause::Unreadable && it.offsets.contains(&offset.0))
    };
    let voters = cluster.record(at).filter(|record| record.has_voters());
    let mut views = voters
        .iter()
        .flat_map(|record| record.eligible_nodes())
        .filter_map(|node| process(node).view(at));
    views.any(|view| view.high_watermark < view.log_end && is_unreadable(view.high_watermark))
}
