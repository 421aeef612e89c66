//! Runs [`super::Compaction::UncleanCopy`]. The log is one segment, which a throttled follower copies in several fetches.

use ringfence_engine::io::DiskError;
use ringfence_engine::io::fault::{Fault, FaultKind, OpKind, When};
use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::{Offset, PartitionId};
use ringfence_protocol::native::NodeId;

use super::files;
use crate::Violation;
use crate::cluster::{Cluster, Process, SECOND};

const RECORDS: u64 = 1_000;

pub(super) fn run(cluster: &mut Cluster, node: NodeId) -> Result<(), Violation> {
    let id = cluster.partitions()[0];
    purge_on_others(cluster, node, id)?;
    fail_repair(cluster, node, id)?;
    cluster.await_isr(3)?;
    cluster.lead_alone(node)?;

    let follower = cluster.others(node)[0];
    cluster.run_for(SECOND)?;
    cluster.wipe(follower);
    cluster.start(follower);
    cluster.expect("the copy begins", |it| it.end_on(follower) > 0)?;
    cluster.data_lost.remove(&follower);
    cluster.network.fail_link(node, follower);
    cluster.network.fail_link(follower, node);
    let before = process(cluster, node).store(id).horizon(id);
    cluster.disk_of(node).expect("it has a disk").clear_faults();
    cluster.clean_completely(&[node])?;
    let (after, end) = (
        process(cluster, node).store(id).horizon(id),
        cluster.end_on(follower),
    );
    if !(before.clean.0..before.purged.0).contains(&end) || after.purged != before.purged {
        return Err(Violation(format!(
            "no unclean copy: it ends at {end}, and {before:?} became {after:?}"
        )));
    }
    cluster.network.heal(cluster.now);
    cluster.await_isr(2)
}

fn process(cluster: &Cluster, node: NodeId) -> &Process {
    cluster.hosts[&node].process.as_ref().expect("it is running")
}

fn purge_on_others(cluster: &mut Cluster, node: NodeId, id: PartitionId) -> Result<(), Violation> {
    cluster.expect("the records are written", |it| it.end_on(node) > RECORDS)?;
    cluster.clients.finish();
    cluster.await_idle_clients()?;
    cluster.await_isr(3)?;
    cluster.stop_cleaner(node);
    let policy = cluster.keyed().profile.eager().policy();
    cluster.alter(&policy);
    cluster.clean_completely(&cluster.others(node))?;
    // The checkpoints of that pass keep the journal from undoing the damage.
    cluster.expect("a pass is planned", |it| {
        process(it, node).store(id).horizon(id).removed > Offset(0)
    })?;
    cluster.run_for(SECOND)
}

/// Leaves a node undamaged and its cleaner stopped, with tombstones and their values below `purged`.
fn fail_repair(cluster: &mut Cluster, node: NodeId, id: PartitionId) -> Result<(), Violation> {
    restart_with_flipped_bit(cluster, node, id)?;
    let full = Fault::new(FaultKind::Error(DiskError::NoSpace), When::From(0));
    cluster.inject_fault(node, full.kind(OpKind::Resize).path(".cleaning"));
    cluster.expect("the repair raises the horizon", |it| {
        process(it, node).store(id).horizon(id).purged > Offset(0)
    })?;
    cluster.run_for(SECOND)?;

    restart_with_flipped_bit(cluster, node, id)?;
    cluster.stop_cleaner(node);
    // No new repair may precede the scrub.
    for other in cluster.others(node) {
        cluster.network.fail_link(node, other);
    }
    cluster.run_for(SECOND)?;
    cluster.expect("the scrub finds the range intact", |it| {
        process(it, node)
            .store(id)
            .repairable_range(id, 0, Offset(RECORDS))
            .is_none()
    })?;
    cluster.network.heal(cluster.now);
    Ok(())
}

/// The bit is always the same. It is far enough from the log start that a repair replaces the whole segment.
fn restart_with_flipped_bit(cluster: &mut Cluster, node: NodeId, id: PartitionId) -> Result<(), Violation> {
    cluster.crash(node, Crash::Kill);
    cluster.await_isr(2)?;
    let disk = cluster.disk_of(node).expect("it has a disk");
    let path = format!("logs/{}/{:020}.log", id.dir_name(), 0);
    let end: u64 = files::headers(disk, &path)
        .iter()
        .take(50)
        .map(|it| it.size as u64)
        .sum();
    assert!(
        end > 0 && disk.flip_bit(&path, end - 1, 0),
        "{path} holds the records"
    );
    cluster.start(node);
    Ok(())
}
