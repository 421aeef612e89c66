//! Runs [`super::Scenario::SharedDamage`].

use std::collections::BTreeSet;
use std::ops::Range;

use ringfence_engine::io::fault::{Fault, FaultKind, OpKind, When};
use ringfence_engine::io::sim::Crash;
use ringfence_engine::io::{DiskError, FileClass};
use ringfence_engine::partition::damage::{Cause, Damage};
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;

use super::damaged_winner::{crash_all, seal, skip_damaged};
use super::resumed_snapshot::write_fork;
use super::{Cluster, MS, SECOND};
use crate::Violation;

const BATCHES: u64 = 12;
const FAULTY_ROUNDS: u32 = 3;
const MAX_ROUNDS: u32 = 40;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Disruption {
    DiskOutage,
    PowerCut,
    ControllerCrash,
}

pub(super) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    let at = cluster.partitions()[0];
    let offsets = write_segment(cluster, at)?;
    // The judge expects one damaged replica at most.
    cluster.judge.is_suspended = true;
    crash_all(cluster, NodeId(1));
    let lost = damage_all(cluster, at, &offsets);
    cluster.heal();
    for round in 0..MAX_ROUNDS {
        give_up(cluster, at, round)?;
        let (given_up, damaged): (Vec<Damage>, Vec<Damage>) =
            losses(cluster, at).partition(|loss| loss.cause == Cause::GivenUp);
        let given_up = BTreeSet::from_iter(given_up.into_iter().flat_map(|loss| loss.offsets));
        if let Some(offset) = given_up.difference(&lost).next() {
            return Err(Violation(format!(
                "{at}: offset {offset} is given up although a replica had it"
            )));
        }
        if damaged.is_empty() && round >= FAULTY_ROUNDS {
            given_up.iter().for_each(|_| cluster.count("offset given up"));
            cluster
                .judge
                .given_up
                .extend(given_up.into_iter().map(|offset| (at, offset)));
            cluster.clients.resume();
            return cluster.run_for(300 * MS);
        }
    }
    let left = Vec::from_iter(losses(cluster, at));
    Err(Violation(format!(
        "{at}: damage is neither repaired nor given up: {left:?}"
    )))
}

/// Ends each replica's log with a sealed segment of records that no client waits for.
fn write_segment(cluster: &mut Cluster, at: PartitionId) -> Result<Range<u64>, Violation> {
    cluster.await_leader()?;
    cluster.run_for(300 * MS)?;
    cluster.clients.only_retry();
    cluster.await_idle_clients()?;
    cluster.judge.accepts_unnumbered = true;
    let first = seal_all(cluster, at)?;
    let (leader, _) = cluster.await_leader()?;
    write_fork(cluster, leader, BATCHES)?;
    Ok(first..seal_all(cluster, at)?)
}

fn seal_all(cluster: &mut Cluster, at: PartitionId) -> Result<u64, Violation> {
    cluster.run_for(SECOND)?;
    cluster
        .nodes()
        .into_iter()
        .try_fold(0, |_, node| seal(cluster, node, at))
}

/// Returns the offsets that every replica has lost.
fn damage_all(cluster: &mut Cluster, at: PartitionId, offsets: &Range<u64>) -> BTreeSet<u64> {
    let mut lost = BTreeSet::from_iter(offsets.clone());
    for node in cluster.nodes() {
        match cluster.rng.below(6) {
            0 => cluster.lose_newest_file(node, at),
            // One sector holds all of these batches.
            1 => cluster.spoil_batch(node, at, offsets.start),
            _ => {
                let hit = Vec::from_iter(offsets.clone().filter(|_| cluster.rng.odds(2, 3)));
                lost.retain(|offset| hit.contains(offset));
                cluster.corrupt_batches(node, at, &hit);
            }
        }
    }
    lost
}

/// The operator starts all replicas, and then gives up the damage.
fn give_up(cluster: &mut Cluster, at: PartitionId, round: u32) -> Result<(), Violation> {
    let node = NodeId(cluster.rng.between(1, 3) as u32);
    let faults = [
        Disruption::DiskOutage,
        Disruption::DiskOutage,
        Disruption::PowerCut,
        Disruption::ControllerCrash,
    ];
    let (fault, failing) = if round == 0 && cluster.plan.has("outage of all followers") {
        (Some(Disruption::DiskOutage), cluster.nodes())
    } else {
        (
            (round < FAULTY_ROUNDS).then(|| *cluster.rng.pick(&faults)),
            vec![node],
        )
    };
    if fault == Some(Disruption::DiskOutage) {
        failing.iter().for_each(|node| begin_outage(cluster, *node));
    }
    cluster.expect("all brokers are registered", |cluster| {
        cluster.hosts.values().all(|host| host.session.is_some())
    })?;
    cluster.run_for(SECOND)?;
    if let Some(leader) = cluster.record(at).and_then(|record| record.leader) {
        // What the leader cannot read at this moment is what the operator means to give up.
        end_outage(cluster, leader);
        cluster.send_requests(leader, [skip_damaged(at)]);
    }
    let delay = cluster.rng.between(20, 600) * MS;
    cluster.run_for(delay)?;
    match fault {
        Some(Disruption::PowerCut) => cluster.crash(node, Crash::Power),
        Some(Disruption::ControllerCrash) => cluster.control.kill(),
        Some(Disruption::DiskOutage) | None => {}
    }
    cluster.run_for(4 * SECOND)?;
    failing.iter().for_each(|node| end_outage(cluster, *node));
    cluster.heal();
    cluster.run_for(SECOND)
}

fn begin_outage(cluster: &mut Cluster, node: NodeId) {
    if let Some(disk) = cluster.disk_of(node) {
        let outage = Fault::new(FaultKind::Error(DiskError::Io(5)), When::From(0));
        disk.add_fault(outage.class(FileClass::Segment).kind(OpKind::Read));
    }
}

fn end_outage(cluster: &mut Cluster, node: NodeId) {
    if let Some(disk) = cluster.disk_of(node) {
        disk.clear_faults();
    }
}

fn losses(cluster: &Cluster, at: PartitionId) -> impl Iterator<Item = Damage> {
    let running = cluster.hosts.values().filter_map(|host| host.process.as_ref());
    running.flat_map(move |process| process.store(at).losses(at))
}
