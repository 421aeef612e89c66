//! The timelines of slow brokers and of quorum commit. No heartbeat is lost in them, because they check how long things take.

use ringfence_core::metadata::records::PartitionRecord;
use ringfence_engine::io::sim::{Crash, SimDisk};
use ringfence_engine::store::PartitionView;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;
use ringfence_protocol::slow_broker::SlowPart;

use super::{cut_off, pause, set_commit_rule, slow_disk, slow_network};
use crate::Violation;
use crate::cluster::{Cluster, MS, SECOND};

const DELAY_NS: u64 = 50 * MS;
/// Simulated heartbeats and commits take up to 20 ms each, and one packet in a hundred up to 400 ms.
const DETECTION_NS: u64 = 3 * SECOND;
const PROBATION_NS: u64 = 10 * SECOND;
/// Long enough for a suspicion, and too short for an eviction.
const HICCUP_NS: u64 = 300 * MS;

pub(in crate::cluster) fn ensure(holds: bool, otherwise: impl ToString) -> Result<(), Violation> {
    holds
        .then_some(())
        .ok_or_else(|| Violation(otherwise.to_string()))
}

fn first_partition(cluster: &Cluster) -> PartitionId {
    PartitionId {
        topic: cluster.topic,
        index: 0,
    }
}

pub(in crate::cluster) fn records(cluster: &Cluster) -> Vec<PartitionRecord> {
    cluster
        .topics()
        .into_iter()
        .flat_map(|topic| topic.partitions)
        .collect()
}

fn is_out(cluster: &Cluster, node: NodeId) -> bool {
    (records(cluster).iter()).all(|record| record.leader.is_some() && !record.isr.contains(&node))
}

/// Returns the first partition's replicas, with the leader first.
fn settle(cluster: &mut Cluster) -> Result<[NodeId; 3], Violation> {
    cluster.healed = true;
    cluster.await_replicas(first_partition(cluster))?;
    // The preferred leaders take over.
    cluster.run_for(6 * SECOND)?;
    cluster.await_replicas(first_partition(cluster))
}

fn cure(cluster: &mut Cluster) {
    cluster.network.heal(cluster.now);
    for node in cluster.nodes() {
        cluster.disk_of(node).into_iter().for_each(SimDisk::clear_faults);
    }
}

/// Whether the first partition commits several batches within this time.
fn commits_within(cluster: &mut Cluster, nanos: u64) -> Result<bool, Violation> {
    let at = first_partition(cluster);
    let goal = cluster.judge.deletions.get(at).end() + 10;
    cluster.wait(nanos, |cluster| cluster.judge.deletions.get(at).end() >= goal)
}

/// All brokers are slow alike, and then only one is: a leader or a follower, by its disk or its link.
pub(in crate::cluster) fn slow_broker(cluster: &mut Cluster) -> Result<(), Violation> {
    let replicas = settle(cluster)?;
    let part = cluster
        .plan
        .choose([("slow disk", SlowPart::Disk), ("slow link", SlowPart::Link)]);
    let slow_down = |cluster: &mut Cluster, node| match part {
        SlowPart::Disk => slow_disk(cluster, node, DELAY_NS, u64::MAX),
        SlowPart::Link => slow_network(cluster, node, DELAY_NS),
    };
    replicas.into_iter().for_each(|node| slow_down(cluster, node));
    let blames = cluster.wait(5 * SECOND, |cluster| cluster.slow_broker().is_some())?;
    ensure(!blames, "a broker counts as slow although all are alike")?;
    cure(cluster);
    let node = settle(cluster)?[usize::from(cluster.plan.has("slow follower"))];
    slow_down(cluster, node);
    let is_named = |cluster: &Cluster| {
        cluster
            .slow_broker()
            .is_some_and(|it| (it.node, it.part) == (node, part))
    };
    let has_left = cluster.wait(DETECTION_NS, |cluster| is_out(cluster, node) && is_named(cluster))?;
    ensure(
        has_left,
        format!("node {node} stays in sync with a slow {}", part.name()),
    )?;
    // It must stand in while late packets keep a healthy follower out.
    let is_back = |cluster: &Cluster| {
        records(cluster)
            .iter()
            .any(|record| record.isr.len() == 3 || record.leader == Some(node))
    };
    ensure(!cluster.wait(2 * PROBATION_NS, is_back)?, "the slow broker flaps")?;
    cure(cluster);
    let deadline = cluster.now + PROBATION_NS + DETECTION_NS;
    if cluster.plan.has("hiccup") {
        cluster.run_for(PROBATION_NS / 2)?;
        slow_down(cluster, node);
        cluster.run_for(HICCUP_NS)?;
        cure(cluster);
    }
    let has_returned = cluster.wait(deadline - cluster.now, |cluster| cluster.has_in_sync(3))?;
    ensure(has_returned, "the healthy broker does not return")?;
    match part {
        SlowPart::Link => slow_single_link(cluster),
        SlowPart::Disk => Ok(()),
    }
}

fn slow_single_link(cluster: &mut Cluster) -> Result<(), Violation> {
    let [leader, follower, _] = settle(cluster)?;
    cluster.network.slow(leader, follower, DELAY_NS);
    let is_bypassed = |cluster: &Cluster| is_out(cluster, leader) || is_out(cluster, follower);
    ensure(
        cluster.wait(DETECTION_NS, is_bypassed)?,
        "commits keep crossing a slow link",
    )
}

/// A leader loses its followers. If another broker is slow already, the leader has to notice by itself.
pub(in crate::cluster) fn isolated_leader(cluster: &mut Cluster) -> Result<(), Violation> {
    let [leader, _, follower] = settle(cluster)?;
    if cluster.plan.has("slow follower") {
        slow_disk(cluster, follower, DELAY_NS, u64::MAX);
        cluster.expect("the slow follower has left", |cluster| is_out(cluster, follower))?;
    }
    cut_off(cluster, leader);
    cluster.run_for(SECOND / 2)?;
    ensure(
        commits_within(cluster, 8 * SECOND)?,
        "the isolated leader does not yield",
    )?;
    let epochs = cluster.leader_epochs();
    cluster.run_for(10 * SECOND)?;
    ensure(cluster.leader_epochs()[0] == epochs[0], "leadership goes round")
}

/// Returns the voters, with the leader first and the followers in random order.
fn await_voters(cluster: &mut Cluster) -> Result<[NodeId; 3], Violation> {
    let at = first_partition(cluster);
    cure(cluster);
    cluster.isolated.clear();
    cluster.nodes().into_iter().for_each(|node| cluster.start(node));
    settle(cluster)?;
    set_commit_rule(cluster, Some("quorum"));
    cluster.expect("the quorum begins", |cluster| {
        cluster.has_in_sync(3) && cluster.record(at).is_some_and(|it| it.has_voters())
    })?;
    // Until the leader must know the record too.
    let mut before = None;
    while std::mem::replace(&mut before, cluster.record(at)) != before {
        cluster.run_for(SECOND)?;
    }
    let mut voters = cluster.await_replicas(at)?;
    voters[1..].rotate_left(cluster.rng.index(2));
    Ok(voters)
}

/// Commits skip a follower, and then the leader or all brokers fail, or the quorum ends.
pub(in crate::cluster) fn quorum_failover(cluster: &mut Cluster) -> Result<(), Violation> {
    let [leader, other, skipped] = await_voters(cluster)?;
    if cluster.plan.has("unnoticed end") {
        return end_unnoticed(cluster, leader, skipped);
    }
    cluster.network.fail_link(leader, skipped);
    if cluster.plan.has("unannounced commit") {
        commit_unannounced(cluster, [leader, other, skipped])?;
    } else {
        commits_within(cluster, 300 * MS)?;
    }
    cluster.crash(leader, Crash::Kill);
    if cluster.plan.has("two crashes") {
        cluster.crash(other, Crash::Kill);
    } else if cluster.plan.has("outage and end") {
        restart_and_end(cluster, skipped);
    }
    cluster.run_for(3 * SECOND)?;
    skip_without_controller(cluster)
}

/// The next leader does not learn of the last commit, and the skipped voter cannot write what it lacks.
fn commit_unannounced(cluster: &mut Cluster, [leader, other, skipped]: [NodeId; 3]) -> Result<(), Violation> {
    let deadline = cluster.now + SECOND;
    while cluster.now < deadline && view(cluster, other)?.log_end <= view(cluster, skipped)?.log_end {
        cluster.run_for(MS / 20)?;
    }
    cluster.network.fail_link(leader, other);
    cluster.run_for(30 * MS)?;
    slow_disk(cluster, skipped, 600 * MS, 12);
    Ok(())
}

fn view(cluster: &Cluster, node: NodeId) -> Result<PartitionView, Violation> {
    let view =
        (cluster.hosts[&node].process.as_ref()).and_then(|process| process.view(first_partition(cluster)));
    view.ok_or_else(|| Violation(format!("node {node} has no replica")))
}

/// All voters are unverified, and the next leader is asked to end the quorum while the skipped voter cannot write.
fn restart_and_end(cluster: &mut Cluster, skipped: NodeId) {
    for node in cluster.nodes() {
        cluster.crash(node, Crash::Power);
        cluster.start(node);
    }
    cluster.network.heal(cluster.now);
    slow_disk(cluster, skipped, 600 * MS, 2);
    set_commit_rule(cluster, Some("isr"));
}

/// The controller ends the quorum, and the leader does not hear of it.
fn end_unnoticed(cluster: &mut Cluster, leader: NodeId, follower: NodeId) -> Result<(), Violation> {
    let at = first_partition(cluster);
    set_commit_rule(cluster, Some("isr"));
    cluster.expect("the quorum ends", |cluster| {
        cluster.record(at).is_some_and(|it| !it.has_voters())
    })?;
    cluster.isolated.insert(leader);
    cluster.network.fail_link(leader, follower);
    cluster.run_for(SECOND / 2)
}

fn skip_without_controller(cluster: &mut Cluster) -> Result<(), Violation> {
    let [leader, other, paused] = await_voters(cluster)?;
    cluster.isolated.extend(cluster.nodes());
    pause(cluster, paused, 3 * SECOND);
    cluster.run_for(SECOND)?;
    // The producer itself may be waiting for the paused broker, for a new id.
    let synced = view(cluster, other)?.durable_end;
    cluster.run_for(SECOND)?;
    ensure(
        view(cluster, leader)?.high_watermark >= synced,
        "a paused follower holds up commits",
    )
}
