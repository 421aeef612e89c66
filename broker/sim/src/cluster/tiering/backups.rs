//! [`Scenario::RestoredBesideBucket`](crate::cluster::Scenario::RestoredBesideBucket).

use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;

use super::checks::replica;
use super::scenario::{await_replicas, await_tiering, expect, leader};
use super::service::Refused;
use crate::Violation;
use crate::cluster::clients::Clients;
use crate::cluster::judge::Judge;
use crate::cluster::{Cluster, MS, SECOND, operator, store};

/// The number of the first record that is sent to the outdated cluster.
pub(super) const OTHER_RECORDS: u64 = 1 << 20;

/// All data directories and the metadata store, as of one moment.
pub(super) struct Backup {
    directories: Vec<(NodeId, operator::Backup)>,
    store: store::Backup,
}

impl Backup {
    /// Stops the cluster. See [`Cluster::snapshot`] for `kind`.
    pub(super) fn take(cluster: &mut Cluster, kind: Crash) -> Result<Backup, Violation> {
        cluster.clients.finish();
        cluster.await_idle_clients()?;
        stop(cluster)?;
        let nodes = cluster.nodes().into_iter();
        Ok(Backup {
            directories: nodes
                .map(|node| (node, cluster.snapshot(node, kind).expect("it has a disk")))
                .collect(),
            store: cluster.back_up_store(),
        })
    }

    pub(super) fn put_back(self, cluster: &mut Cluster) {
        for (node, directory) in self.directories {
            cluster.put_back(node, directory);
        }
        // The metadata expects no more than these disks have.
        cluster.data_lost.clear();
        cluster.restore_store_unnoticed(self.store);
    }
}

pub(super) fn stop(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster
        .nodes()
        .into_iter()
        .for_each(|node| cluster.crash(node, Crash::Power));
    // Requests to the bucket and the store are still on their way.
    cluster.run_for(50 * MS)?;
    cluster.control.kill();
    Ok(())
}

pub(in crate::cluster) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.healed = true;
    let id = await_tiering(cluster)?;
    let is_noticeable = !cluster.plan.has("volume snapshots");
    let outdated = Backup::take(cluster, if is_noticeable { Crash::Kill } else { Crash::Power })?;
    let ends: Vec<_> = cluster
        .partitions()
        .into_iter()
        .map(|id| cluster.judge.deletions.get(id).end())
        .collect();
    cluster.heal();
    cluster.clients.resume();
    await_replicas(cluster, "the bucket has more than the backup", &|id, _, end| {
        end > ends[id.index as usize]
    })?;
    let current = Backup::take(cluster, Crash::Kill)?;

    // The outdated cluster cannot keep the promises that were made since its backup.
    let judge = std::mem::replace(&mut cluster.judge, Judge::new(true, None));
    cluster.judge.is_suspended = true;
    let changes = cluster.tiering.bucket.partition_changes();
    outdated.put_back(cluster);
    produce(cluster, id, OTHER_RECORDS);
    if is_noticeable {
        refuse_writes(cluster, id)?;
    } else {
        keep_both_histories(cluster, id, ends[0])?;
    }
    if cluster.tiering.bucket.partition_changes() != changes {
        return Err(Violation("an outdated cluster has changed the bucket".to_owned()));
    }

    stop(cluster)?;
    current.put_back(cluster);
    cluster.judge = judge;
    let end = cluster.judge.deletions.get(id).end();
    produce(cluster, id, end);
    cluster.heal();
    expect(cluster, "a current backup continues the bucket", |it| {
        it.tiering.bucket.end(id) > end
    })
}

/// Replaces the clients with one producer.
pub(super) fn produce(cluster: &mut Cluster, id: PartitionId, first: u64) {
    cluster.clients = Clients::new(cluster.rng.fork(), &[id], first, cluster.plan);
    cluster.clients.only_retry();
    cluster.clients.resume();
}

/// Brokers that see that their directories are copies take no write, neither in an outage nor after it.
fn refuse_writes(cluster: &mut Cluster, id: PartitionId) -> Result<(), Violation> {
    cluster.heal();
    outlast_stall(cluster, id, "a restored leader")?;
    if cluster.plan.has("file copies and a failover") {
        cluster.crash(leader(cluster, id), Crash::Kill);
        outlast_stall(cluster, id, "the successor of a restored leader")?;
    }
    Ok(())
}

fn outlast_stall(cluster: &mut Cluster, id: PartitionId, who: &str) -> Result<(), Violation> {
    cluster.tiering.service.stall(cluster.now + 5 * SECOND);
    if cluster.wait(8 * SECOND, |it| it.judge.has_promised_from(id, 0))? {
        Err(Violation(format!(
            "{id}: {who} acknowledges offsets that the bucket holds"
        )))
    } else {
        Ok(())
    }
}

/// Nothing reveals volume snapshots during an outage, so offsets from `fork` on are used twice, and often in the same epoch.
fn keep_both_histories(cluster: &mut Cluster, id: PartitionId, fork: u64) -> Result<(), Violation> {
    cluster.tiering.service.refuse(Refused::Everything);
    cluster.heal();
    expect(cluster, "the log passes the bucket's end", |it| {
        it.judge.has_promised_from(id, it.tiering.bucket.end(id) + 20)
    })?;
    cluster.clients.finish();
    // In a later epoch, the manifest's writer no longer fences the leader.
    let epochs = cluster.leader_epochs();
    stop(cluster)?;
    cluster.tiering.service.refuse(Refused::Nothing);
    cluster.heal();
    expect(cluster, "a later epoch begins", |it| {
        it.leader_view(id).is_some_and(|view| view.epoch.0 > epochs[0])
    })?;
    let has_dropped = |it: &Cluster| {
        let mut replicas = it.hosts.keys().filter_map(|node| replica(it, id, *node));
        replicas.any(|(view, _)| view.log_start.0 > fork)
    };
    if cluster.wait(2 * SECOND, has_dropped)? {
        Err(Violation(format!(
            "{id}: records from {fork} on are dropped, though the bucket has others"
        )))
    } else {
        Ok(())
    }
}
