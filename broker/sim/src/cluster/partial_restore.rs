//! Runs [`super::Scenario::PartialRestore`] and [`super::Scenario::UndetectedRestore`].

use ringfence_core::metadata::shutdown::StoppedLogs;
use ringfence_engine::io::sim::Crash;

use super::clients::Clients;
use super::{Cluster, MS, SECOND};
use crate::Violation;

pub(super) fn run(cluster: &mut Cluster, is_detectable: bool) -> Result<(), Violation> {
    let (leader, followers) = cluster.await_leader()?;
    let backup = cluster
        .disk_of(leader)
        .map(|disk| disk.clone().crash(Crash::Power, 0));
    let load = cluster.rng.between(20, 400) * MS;
    cluster.run_for(load)?;
    cluster.clients.finish();
    cluster.await_idle_clients()?;
    cluster.run_for(SECOND)?;
    // A stale leader would tell consumers that their offsets are out of range. The judge remembers what they read.
    cluster.clients = Clients::new(cluster.rng.fork(), &[], 0, cluster.plan);
    let epochs = cluster.leader_epochs();
    let followers_crash = !is_detectable && cluster.plan.has("followers crash");
    cluster.control.kill();
    for node in cluster.nodes() {
        let process = cluster.process(node).expect("it is in the ISR");
        match node == leader && !is_detectable {
            true => process.admin.shut_down(StoppedLogs::default()),
            false if followers_crash => {}
            false => process.shut_down(),
        }
        cluster.crash(node, Crash::Power);
    }
    cluster.hosts.get_mut(&leader).expect("it led").disk = backup;
    cluster.data_lost.insert(leader);
    cluster.start(leader);
    if cluster.rng.odds(1, 2) {
        cluster.run_for(8 * SECOND)?;
    }
    followers.iter().for_each(|node| cluster.start(*node));
    cluster.run_for(8 * SECOND)?;
    cluster.wait_for_all(&epochs)?;
    let mut processes = cluster.hosts.values().filter_map(|host| host.process.as_ref());
    if is_detectable && processes.any(|process| process.total(|stats| stats.replicas_stopped.get()) > 0) {
        Err(Violation(format!("node {leader} led with restored logs")))
    } else {
        Ok(())
    }
}
