//! Runs [`super::Scenario::TwoRestored`].

use std::collections::BTreeMap;

use ringfence_engine::formats::batch::batches;
use ringfence_engine::io::sim::{Crash, SimDisk};
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;

use super::clients::{Clients, number};
use super::recovered::Recovered;
use super::{CONVERGENCE_NS, Cluster, MS};
use crate::{Violation, batch};

pub(super) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    let (leader, followers) = cluster.await_leader()?;
    let (restored, intact) = ([leader, followers[0]], followers[1]);
    let backups = restored.map(|node| cluster.snapshot(node, Crash::Kill));
    await_next_commit(cluster, leader)?;
    cluster.control.kill();
    for node in cluster.nodes() {
        cluster.crash(node, Crash::Power);
    }
    // The topic does lose records, which the clients and the judge would report.
    cluster.clients = Clients::new(cluster.rng.fork(), &[], 0, cluster.plan);
    let promised = cluster.judge.take_promises();
    for (node, backup) in restored.into_iter().zip(backups) {
        cluster.put_back(node, backup.expect("it was running"));
        cluster.start(node);
    }
    cluster.expect("the restored replicas go on", |cluster| cluster.has_in_sync(2))?;
    cluster.start(intact);
    if cluster.plan.has("read outage") {
        let id = cluster.partitions()[0];
        cluster.isolated.insert(intact);
        cluster.run_for(200 * MS)?;
        cluster.restart_uncached(&[intact], id)?;
        cluster.isolated.remove(&intact);
        cluster.interrupt_reads(&[intact], id, 4)?;
    }
    cluster.wait(3_000 * MS, |cluster| cluster.has_in_sync(3))?;
    cluster.crash(intact, Crash::Power);
    for (id, records) in &promised {
        check_kept(cluster, intact, *id, records)?;
    }
    // Releases the replicas that knew of the commit, and have stopped.
    cluster.alter(&[("unclean.leader.election.enable", "true".to_owned())]);
    Ok(())
}

/// Stops so soon after the acknowledgement of a new record that the followers have rarely stored its commit.
pub(super) fn await_next_commit(cluster: &mut Cluster, leader: NodeId) -> Result<(), Violation> {
    let id = PartitionId {
        topic: cluster.topic,
        index: 0,
    };
    let view = cluster.process(leader).and_then(|process| process.view(id));
    let (end, deadline) = (view.expect("it leads").log_end.0, cluster.now + CONVERGENCE_NS);
    while !cluster.judge.has_promised_from(id, end) {
        if cluster.now > deadline {
            return Err(Violation(format!("{id}: offset {end} is never acknowledged")));
        }
        cluster.run_for(MS / 10)?;
    }
    Ok(())
}

fn check_kept(
    cluster: &Cluster,
    node: NodeId,
    id: PartitionId,
    promised: &BTreeMap<u64, u64>,
) -> Result<(), Violation> {
    let host = &cluster.hosts[&node];
    let disk = host.disk.clone().expect("it is down");
    let saved = diverged(&disk, id);
    let mut log = Recovered::new(node, host.settings.shards, disk)?.read_log(id, u64::MAX)?;
    let whole = batches(&saved).map_while(Result::ok);
    for (_, bytes) in whole.filter(|(header, bytes)| header.crc == batch::crc(bytes)) {
        log.batches.extend_from_slice(bytes);
    }
    let records = batch::records(&log.batches).into_iter();
    let kept: BTreeMap<u64, u64> = records
        .filter_map(|it| Some((it.offset.0, number(it.value?)?)))
        .collect();
    match promised
        .range(log.start..)
        .find(|(offset, record)| kept.get(offset) != Some(record))
    {
        Some((offset, _)) => Err(Violation(format!(
            "{id}: node {node} has destroyed the last copy of offset {offset}"
        ))),
        None => Ok(()),
    }
}

/// The batches in a partition's `.diverged` files.
fn diverged(disk: &SimDisk, id: PartitionId) -> Vec<u8> {
    let files = disk.names(&format!("logs/{id}")).into_iter().flatten();
    let saved = files.filter(|file| file.name.ends_with(".diverged"));
    saved
        .filter_map(|file| disk.peek(&format!("logs/{id}/{}", file.name)))
        .flatten()
        .collect()
}
