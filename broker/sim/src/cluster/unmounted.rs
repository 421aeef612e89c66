//! Runs [`super::Scenario::Unmounted`].

use ringfence_engine::io::sim::Crash;

use super::{Cluster, MS};
use crate::Violation;

pub(super) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    let (leader, _) = cluster.await_leader()?;
    super::two_restored::await_next_commit(cluster, leader)?;
    let nodes = cluster.nodes();
    if cluster.rng.odds(1, 2) {
        cluster.restarts_nodes = false;
        nodes.iter().for_each(|node| cluster.begin_shutdown(*node));
        cluster.expect("all brokers have stopped", |cluster| {
            !nodes.iter().any(|node| cluster.is_up(*node))
        })?;
    }
    cut_power(cluster);
    let mut drives = Vec::new();
    for node in &nodes {
        drives.push(cluster.snapshot(*node, Crash::Power).expect("it has a disk"));
        cluster.wipe(*node);
    }
    for _ in 0..cluster.rng.between(1, 2) {
        start_all(cluster)?;
        let uptime = cluster.rng.between(1, 6_000) * MS;
        cluster.run_for(uptime)?;
        check_nobody_leads(cluster)?;
        cut_power(cluster);
    }
    for (node, drive) in nodes.into_iter().zip(drives) {
        cluster.put_back(node, drive);
    }
    cluster.data_lost.clear();
    start_all(cluster)
}

fn cut_power(cluster: &mut Cluster) {
    cluster
        .nodes()
        .into_iter()
        .for_each(|node| cluster.crash(node, Crash::Power));
    cluster.control.kill();
}

fn start_all(cluster: &mut Cluster) -> Result<(), Violation> {
    let mut nodes = cluster.nodes();
    while !nodes.is_empty() {
        let pause = cluster.rng.between(1, 1_500) * MS;
        cluster.run_for(pause)?;
        let node = nodes.swap_remove(cluster.rng.index(nodes.len()));
        cluster.start(node);
        if cluster.rng.odds(1, 4) {
            cluster.control.kill();
        }
    }
    Ok(())
}

fn check_nobody_leads(cluster: &Cluster) -> Result<(), Violation> {
    let mut leaders = cluster
        .partitions()
        .into_iter()
        .filter_map(|at| cluster.record(at)?.leader);
    match leaders.find(|node| cluster.control.is_live(&cluster.info(*node))) {
        Some(node) => Err(Violation(format!("node {node} leads from an empty mount point"))),
        None => Ok(()),
    }
}
