//! Runs [`crate::cluster::Scenario::Drives`]: one timeline with checks of its own, and then random faults.

use ringfence_core::metadata::records::PartitionRecord;
use ringfence_core::replica::leader::isr::FLAP_WINDOW_NS;
use ringfence_core::settings::BalanceConfig;
use ringfence_engine::io::fault::{Fault, FaultKind, OpKind, When};
use ringfence_engine::io::sim::Crash;
use ringfence_engine::io::{DiskError, FileClass};
use ringfence_engine::types::{Offset, PartitionId};
use ringfence_protocol::native::NodeId;

use super::{disk, host_drives, replace};
use crate::Violation;
use crate::cluster::moved_back::reassign;
use crate::cluster::sickness::scenarios::ensure;
use crate::cluster::{Cluster, MS, SECOND, sickness};

type Timeline = fn(&mut Cluster, Target) -> Result<(), Violation>;

#[derive(Debug, Clone, Copy)]
struct Target {
    node: NodeId,
    drive: u16,
}

impl Target {
    fn random(cluster: &mut Cluster) -> Target {
        let (nodes, drives) = (cluster.nodes(), cluster.plan.drives());
        Target {
            node: *cluster.rng.pick(&nodes),
            drive: cluster.rng.below(drives.into()) as u16,
        }
    }

    /// The partitions on this drive, or those on the others.
    fn partitions(self, cluster: &Cluster, is_own: bool) -> Vec<PartitionId> {
        let mut partitions = cluster.partitions();
        partitions.retain(|at| (at.shard(cluster.plan.drives()).0 == self.drive) == is_own);
        partitions
    }

    fn all(self, cluster: &Cluster, is_own: bool, holds: impl Fn(&PartitionRecord) -> bool) -> bool {
        self.partitions(cluster, is_own)
            .iter()
            .all(|at| cluster.record(*at).as_ref().is_some_and(&holds))
    }

    fn is_candidate(self, record: &PartitionRecord) -> bool {
        record.isr.contains(&self.node) || record.eligible.contains(&self.node)
    }

    fn durable_ends(self, cluster: &Cluster, is_own: bool) -> Vec<Option<Offset>> {
        let end = |at| Some(cluster.hosts[&self.node].process.as_ref()?.view(at)?.durable_end);
        self.partitions(cluster, is_own).into_iter().map(end).collect()
    }

    fn start(self, cluster: &mut Cluster) -> Result<(), Violation> {
        cluster.start(self.node);
        cluster.expect("the broker is admitted", |cluster| {
            cluster.control.is_live(&cluster.info(self.node))
        })?;
        cluster.run_for(SECOND)
    }

    fn expect_offline(self, cluster: &Cluster, what: &str) -> Result<(), Violation> {
        let has_no_logs = self.durable_ends(cluster, true).iter().all(Option::is_none);
        ensure(has_no_logs, format!("{what} drive is in use"))
    }
}

pub(in crate::cluster) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.healed = true;
    settle(cluster)?;
    let target = Target::random(cluster);
    let timelines: [(&str, Timeline); 7] = [
        ("failed drive", |cluster, target| {
            spare_other_drives(cluster, target, 0)
        }),
        ("hung drive", |cluster, target| {
            spare_other_drives(cluster, target, 1)
        }),
        ("slow drive", |cluster, target| {
            spare_other_drives(cluster, target, 2)
        }),
        ("full drive", |cluster, target| {
            spare_other_drives(cluster, target, 3)
        }),
        ("replaced drive", replace_in_outage),
        ("rolled-back drive", return_rolled_back),
        ("stale drive", offer_stale_copy),
    ];
    cluster.plan.choose(timelines)(cluster, target)?;
    // Three restarts count as flapping, and the simulated network may then deny a follower its steady interval.
    let has_flapped = cluster.plan.has("stale drive");
    settle_with_grace(cluster, if has_flapped { FLAP_WINDOW_NS } else { 0 })?;
    if cluster.plan.has("balancer") {
        replace_replicas(cluster)?;
    }
    // The faults begin while a replacement is being copied.
    let target = Target::random(cluster);
    cluster.crash(target.node, Crash::Kill);
    cluster.wipe(target.node);
    cluster.start(target.node);
    cluster.expect("the broker is admitted", |cluster| {
        cluster.control.is_live(&cluster.info(target.node))
    })?;
    cluster.healed = false;
    (0..cluster.plan.faults).try_for_each(|_| random_fault(cluster))
}

fn settle(cluster: &mut Cluster) -> Result<(), Violation> {
    settle_with_grace(cluster, 0)
}

fn settle_with_grace(cluster: &mut Cluster, grace_ns: u64) -> Result<(), Violation> {
    cluster.heal();
    cluster.wait(grace_ns, is_healthy)?;
    cluster.expect("all replicas are in sync and have records", is_healthy)?;
    cluster.data_lost.clear();
    Ok(())
}

fn is_healthy(cluster: &Cluster) -> bool {
    let is_live = |node: &NodeId| cluster.control.is_live(&cluster.info(*node));
    let has_records = |at: &PartitionId| cluster.judge.has_promised(*at, 0);
    cluster.has_in_sync(3)
        && cluster.nodes().iter().all(is_live)
        && cluster.partitions().iter().all(has_records)
}

fn break_drive(cluster: &mut Cluster, target: Target, kind: u64, times: u64) {
    let always = |what| Fault::new(what, When::From(0)).at_most(times);
    let of_journal = |what| always(what).class(FileClass::Journal).kind(OpKind::Write);
    let (name, fault) = match kind {
        0 => ("failed drive", of_journal(FaultKind::Error(DiskError::Io(5)))),
        1 => ("hung drive", always(FaultKind::Stall(5 * SECOND))),
        2 => ("slow drive", of_journal(FaultKind::Stall(50 * MS))),
        _ => (
            "full drive",
            always(FaultKind::Error(DiskError::NoSpace)).kind(OpKind::Allocate),
        ),
    };
    cluster.count(name);
    disk(cluster, target.node, target.drive).add_fault(fault);
}

/// The drive's replicas give way. Those on the other drives stay in sync, keep their leaders and go on committing.
fn spare_other_drives(cluster: &mut Cluster, target: Target, kind: u64) -> Result<(), Violation> {
    let others = target.partitions(cluster, false);
    let is_settled =
        |it: &PartitionRecord| it.leader == it.replicas.first().copied() && it.isr.contains(&target.node);
    cluster.expect("the preferred replicas lead", |cluster| {
        target.all(cluster, false, is_settled)
    })?;
    break_drive(cluster, target, kind, u64::MAX);
    cluster.expect("the drive's replicas leave their ISRs", |cluster| {
        target.all(cluster, true, |it| {
            it.leader.is_some() && !it.isr.contains(&target.node)
        })
    })?;
    let ends: Vec<_> = others
        .iter()
        .map(|at| cluster.judge.deletions.get(*at).end())
        .collect();
    // The network alone can push a follower out of an ISR for a moment.
    let is_unharmed = cluster.wait(3 * SECOND, |cluster| {
        let commits = |(at, end): (&PartitionId, &u64)| cluster.judge.deletions.get(*at).end() >= end + 10;
        target.all(cluster, false, is_settled) && others.iter().zip(&ends).all(commits)
    })?;
    cluster.crash(target.node, Crash::Kill);
    ensure(is_unharmed, "the fault of one drive affects the others")
}

/// The broker returns first, so nothing but the drive's id shows what it has lost.
fn replace_in_outage(cluster: &mut Cluster, target: Target) -> Result<(), Violation> {
    let before = target.durable_ends(cluster, false);
    cluster
        .nodes()
        .into_iter()
        .for_each(|node| cluster.crash(node, Crash::Power));
    cluster.control.kill();
    cluster.data_lost.insert(target.node);
    replace(cluster, target.node, target.drive);
    target.start(cluster)?;
    ensure(
        target.all(cluster, true, |it| !target.is_candidate(it)),
        "an empty drive passes for complete",
    )?;
    let keeps_logs = target
        .durable_ends(cluster, false)
        .iter()
        .zip(&before)
        .all(|(now, before)| now >= before);
    ensure(
        keeps_logs && target.all(cluster, false, |it| target.is_candidate(it)),
        "a replacement affects the other drives",
    )
}

/// Unlike after a crash, the next start trusts the logs.
fn stop_cleanly(cluster: &mut Cluster, node: NodeId) {
    cluster.process(node).expect("it runs").shut_down();
    cluster.crash(node, Crash::Kill);
}

/// The last broker runs once without the drive, which returns as a snapshot with a valid label.
fn return_rolled_back(cluster: &mut Cluster, target: Target) -> Result<(), Violation> {
    cluster.count("drive rolled back");
    let snapshot = disk(cluster, target.node, target.drive)
        .clone()
        .crash(Crash::Power, 1);
    cluster.run_for(SECOND)?;
    settle(cluster)?;
    // Idle logs end at the next start where they did at the shutdown.
    cluster.control.kill();
    for node in cluster.nodes().into_iter().filter(|node| *node != target.node) {
        cluster.crash(node, Crash::Kill);
    }
    cluster.isolated.insert(target.node);
    cluster.run_for(2 * SECOND)?;
    stop_cleanly(cluster, target.node);
    cluster.isolated.clear();
    cluster.data_lost.insert(target.node);
    host_drives(cluster, target.node).unmounted = Some(target.drive);
    target.start(cluster)?;
    target.expect_offline(cluster, "an unmounted")?;
    stop_cleanly(cluster, target.node);
    *disk(cluster, target.node, target.drive) = snapshot;
    cluster.data_lost.insert(target.node);
    target.start(cluster)?;
    ensure(
        target.all(cluster, true, |it| it.leader.is_none()),
        "a returned drive leads uncompared",
    )
}

/// A copy from an earlier start stays offline until the operator accepts it.
fn offer_stale_copy(cluster: &mut Cluster, target: Target) -> Result<(), Violation> {
    cluster.count("stale drive");
    let (Target { node, drive }, at) = (target, usize::from(target.drive));
    cluster.crash(node, Crash::Kill);
    let (copy, dir) = (
        disk(cluster, node, drive).clone(),
        host_drives(cluster, node).dirs[at].clone(),
    );
    settle(cluster)?;
    cluster.crash(node, Crash::Kill);
    *disk(cluster, node, drive) = copy;
    host_drives(cluster, node).dirs[at] = dir;
    target.start(cluster)?;
    target.expect_offline(cluster, "a stale")?;
    cluster.crash(node, Crash::Kill);
    cluster.data_lost.insert(node);
    host_drives(cluster, node).dirs[at].replaces = true;
    Ok(())
}

/// Returns once each partition has exactly these replicas, in sync.
fn assign(cluster: &mut Cluster, replicas: impl Fn(PartitionId) -> Vec<NodeId>) -> Result<(), Violation> {
    let is_assigned = |cluster: &Cluster, at| {
        cluster
            .record(at)
            .is_some_and(|it| it.replicas == replicas(at) && it.isr.len() == it.replicas.len())
    };
    let is_done = |cluster: &Cluster| {
        cluster
            .partitions()
            .into_iter()
            .all(|at| is_assigned(cluster, at))
    };
    // A request is lost if the controller changes, and refused until a restarted broker is admitted.
    for _ in 0..10 {
        for at in cluster.partitions() {
            reassign(cluster, at, &replicas(at));
        }
        if cluster.wait(SECOND, is_done)? {
            break;
        }
    }
    cluster.wait(FLAP_WINDOW_NS, is_done)?;
    cluster.expect("the partitions are reassigned", is_done)
}

/// Continuous balancing copies nothing on a healthy cluster, waits for a failed drive, and then replaces its replicas.
fn replace_replicas(cluster: &mut Cluster) -> Result<(), Violation> {
    let config = BalanceConfig {
        is_continuous: true,
        interval_ms: 200,
        dead_ms: 2_000,
        throttle: 0,
        max_moves: 2,
    };
    let (nodes, partitions) = (cluster.nodes(), cluster.partitions());
    let in_turn = |at: PartitionId, count| {
        nodes
            .iter()
            .copied()
            .cycle()
            .skip(at.index as usize)
            .take(count)
            .collect::<Vec<_>>()
    };
    assign(cluster, |at| in_turn(at, 2))?;
    cluster.control.configure_balancer(config);
    let has_moved =
        |cluster: &Cluster, at| cluster.record(at).is_some_and(|it| it.replicas != in_turn(at, 2));
    let is_restless = cluster.wait(config.dead_ms * MS + SECOND / 2, |cluster| {
        partitions.iter().any(|at| has_moved(cluster, *at))
    })?;
    ensure(!is_restless, "the balancer moves replicas of a healthy cluster")?;

    cluster.count("dead drive's replicas replaced");
    let at = *cluster.rng.pick(&partitions);
    let target = Target {
        node: *cluster.rng.pick(&in_turn(at, 2)),
        drive: at.shard(cluster.plan.drives()).0,
    };
    if cluster.rng.odds(1, 2) {
        break_drive(cluster, target, 0, u64::MAX);
    } else {
        cluster.crash(target.node, Crash::Power);
        host_drives(cluster, target.node).unmounted = Some(target.drive);
        cluster.start(target.node);
    }
    let is_hasty = cluster.wait(config.dead_ms * MS, |cluster| has_moved(cluster, at))?;
    ensure(!is_hasty, "the balancer does not wait for a failed drive")?;
    cluster.expect("the replicas of a dead drive are replaced", |cluster| {
        target.all(cluster, true, |it| {
            it.isr.len() == 2 && !it.replicas.contains(&target.node)
        })
    })?;
    cluster.control.configure_balancer(BalanceConfig {
        is_continuous: false,
        ..config
    });
    cluster.heal();
    assign(cluster, |at| in_turn(at, 3))?;
    settle(cluster)
}

/// A wipe among the usual faults replaces one drive.
fn random_fault(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.rng.next_fault();
    let target = Target::random(cluster);
    // While an emptied replica is in the ISR, the others must not leave it.
    let is_safe = cluster.data_lost.is_empty();
    match cluster.rng.below(20) {
        kind @ 0..4 if is_safe => break_drive(cluster, target, kind, [1, 1, 40, 5][kind as usize]),
        4 | 5 if is_safe => {
            cluster.count("drive unmounted");
            cluster.crash(target.node, Crash::Power);
            host_drives(cluster, target.node).unmounted = Some(target.drive);
            cluster.start(target.node);
        }
        6..10 => sickness::act(cluster),
        _ => cluster.inject_random_fault(),
    }
    let pause = cluster.rng.between(10, 400) * MS;
    cluster.run_for(pause)
}
