//! An operator's mistakes beside a bucket: a copy of the cluster that shares it, a deletion, and a backup with outdated settings.

use ringfence_core::metadata::topic::command::{Creation, TopicCommand};
use ringfence_core::settings::tier::TierState;
use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::{Offset, PartitionId, TopicId};
use ringfence_protocol::native::{DeleteTopic, NodeId, RecordDeletion, Request};

use super::backups::{Backup, OTHER_RECORDS, produce, stop};
use super::checks::{DISPLACED, has_problem};
use super::scenario::{await_replicas, await_tiering, expect, leader, request_until, set, upload_all};
use crate::Violation;
use crate::cluster::judge::Judge;
use crate::cluster::{Cluster, MS, SECOND};

/// The grace period in [`restored_topic`].
pub(super) const GRACE_MS: &str = "10000";
const GRACE_NS: u64 = 10 * SECOND;

/// [`Scenario::CopiedCluster`](crate::cluster::Scenario::CopiedCluster).
pub(in crate::cluster) fn copied_cluster(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.healed = true;
    let id = await_tiering(cluster)?;
    let is_snapshot = cluster.plan.has("volume snapshots");
    let copy = Backup::take(cluster, if is_snapshot { Crash::Power } else { Crash::Kill })?;
    let fork = cluster.judge.deletions.get(id).end();
    if cluster.plan.has("original goes on") {
        cluster.heal();
        cluster.clients.resume();
        await_replicas(cluster, "the original goes on", &|at, _, end| {
            at != id || end > fork
        })?;
    }
    let original = Backup::take(cluster, Crash::Power)?;

    let judge = std::mem::replace(&mut cluster.judge, Judge::new(true, None));
    (cluster.judge.is_suspended, cluster.tiering.is_copy) = (true, true);
    copy.put_back(cluster);
    produce(cluster, id, OTHER_RECORDS);
    cluster.heal();
    cluster.run_for(3 * SECOND)?;
    cluster.clients.read_again([id].into_iter());
    expect(cluster, "the copy shows a problem, and reads", |it| {
        has_problem(it, DISPLACED) && it.judge.positions.get(&id) >= Some(&fork)
    })?;
    cluster.clients.finish();
    trim(cluster, id, fork);
    cluster.run_for(SECOND)?;
    delete_topic(cluster)?;
    cluster.run_for(SECOND)?;

    stop(cluster)?;
    original.put_back(cluster);
    (cluster.judge, cluster.tiering.is_copy) = (judge, false);
    cluster.control.requested_deletions.clear();
    let end = cluster.judge.deletions.get(id).end();
    produce(cluster, id, end);
    cluster.heal();
    expect(cluster, "the original continues the bucket", |it| {
        it.tiering.bucket.end(id) > end
    })
}

/// [`Scenario::RestoredTopic`](crate::cluster::Scenario::RestoredTopic).
pub(in crate::cluster) fn restored_topic(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.healed = true;
    let id = await_tiering(cluster)?;
    fail_over_in_grace_period(cluster, id)?;
    let end = cluster.judge.deletions.get(id).end();
    expect(cluster, "more records are uploaded", |it| {
        it.tiering.bucket.end(id) > end
    })?;
    delete_in_failover(cluster, id)?;
    let node = NodeId(1 + cluster.rng.below(3) as u32);
    cluster.crash(node, Crash::Kill);
    cluster.start(node);
    cluster.run_for(2 * SECOND)?;
    restore_topic(cluster)?;
    // The brokers still remember the deletion, whose grace period ends meanwhile.
    cluster.run_for(GRACE_NS)?;
    cluster.converge()?;
    cluster.judge.is_suspended = false;
    Ok(())
}

/// Stalls the bucket for a while. Returns the end of the acknowledged records, of which the newest are then only on the disks.
fn outrun_bucket(cluster: &mut Cluster, id: PartitionId) -> Result<u64, Violation> {
    cluster.tiering.service.stall(cluster.now + 3 * SECOND);
    let end = cluster.judge.deletions.get(id).end();
    expect(cluster, "records wait for their upload", |it| {
        it.judge.deletions.get(id).end() > end + 20
    })?;
    Ok(cluster.judge.deletions.get(id).end())
}

/// The grace period covers all that a command deletes.
pub(in crate::cluster) fn check_restorable(
    cluster: &Cluster,
    id: PartitionId,
    end: u64,
) -> Result<(), Violation> {
    if end == 0 || cluster.tiering.bucket.has_record(id, end - 1) {
        Ok(())
    } else {
        Err(Violation(format!(
            "{id}: records below {end} were deleted before their upload"
        )))
    }
}

/// The leader dies while it uploads its last records, and its successor takes over.
fn delete_in_failover(cluster: &mut Cluster, id: PartitionId) -> Result<(), Violation> {
    outrun_bucket(cluster, id)?;
    cluster.clients.finish();
    cluster.await_idle_clients()?;
    cluster.judge.suspend();
    cluster.judge.has_lost_producers = true;
    let old = leader(cluster, id);
    cluster.delete_topic();
    cluster.run_for(300 * MS)?;
    cluster.crash(old, Crash::Kill);
    cluster.start(old);
    delete_topic(cluster)?;
    let mut partitions = cluster.tiering.bucket.partitions().into_iter();
    partitions.try_for_each(|id| check_restorable(cluster, id, cluster.judge.deletions.get(id).end()))
}

/// The next leader neither shortens the grace period nor begins it again.
fn fail_over_in_grace_period(cluster: &mut Cluster, id: PartitionId) -> Result<(), Violation> {
    let start = outrun_bucket(cluster, id)?;
    cluster.judge.deletions.of(id).request(start);
    trim(cluster, id, start);
    expect(cluster, "the objects are released", |it| {
        it.tiering.bucket.start(id) >= start
    })?;
    check_restorable(cluster, id, start)?;
    cluster.run_for(GRACE_NS / 2)?;
    let old = leader(cluster, id);
    cluster.crash(old, Crash::Power);
    cluster.start(old);
    if cluster.wait(GRACE_NS - SECOND, |it| {
        !it.tiering.bucket.has_objects_below(id, start)
    })? {
        Ok(())
    } else {
        Err(Violation(format!(
            "{id}: released objects outlast their grace period"
        )))
    }
}

/// As `topics restore` does it.
fn restore_topic(cluster: &mut Cluster) -> Result<(), Violation> {
    let topic = cluster.topic;
    let state = TierState {
        is_created: true,
        restored: Some((topic, 1_000)),
        revision: Some(cluster.tiering.bucket.remove_deletion_mark(topic)?.revision),
        ..TierState::default()
    };
    cluster.control.requested_deletions.remove(&topic);
    let creation = Creation {
        restored: Some(state),
        ..cluster.wanted.clone().into()
    };
    request_until(
        cluster,
        &TopicCommand::Create(creation).to_request(Default::default()),
        "the topic is back",
        |it| {
            it.partitions().into_iter().all(|id| {
                it.leader_view(id)
                    .is_some_and(|view| view.log_end.0 == it.judge.deletions.get(id).end())
            })
        },
    )
}

/// [`Scenario::OutdatedRetention`](crate::cluster::Scenario::OutdatedRetention).
pub(in crate::cluster) fn outdated_retention(cluster: &mut Cluster) -> Result<(), Violation> {
    const RETENTION: &str = "retention.ms";
    cluster.healed = true;
    await_tiering(cluster)?;
    upload_all(cluster)?;
    let retention_ms = cluster.now / MS + 10_000;
    set(cluster, RETENTION, &retention_ms.to_string())?;
    let is_snapshot = cluster.plan.has("volume snapshots");
    let outdated = Backup::take(cluster, if is_snapshot { Crash::Power } else { Crash::Kill })?;
    cluster.heal();
    set(cluster, RETENTION, "-1")?;
    cluster.run_for(retention_ms * MS)?;
    let current = Backup::take(cluster, Crash::Power)?;

    let mut judge = std::mem::replace(&mut cluster.judge, Judge::new(true, None));
    cluster.judge.is_suspended = true;
    cluster.judge.deletions = std::mem::take(&mut judge.deletions);
    outdated.put_back(cluster);
    cluster.heal();
    cluster.run_for(8 * SECOND)?;

    stop(cluster)?;
    current.put_back(cluster);
    judge.deletions = std::mem::take(&mut cluster.judge.deletions);
    cluster.judge = judge;
    Ok(())
}

fn trim(cluster: &mut Cluster, partition: PartitionId, before: u64) {
    let before = Some(Offset(before));
    let request = Request::DeleteRecords(vec![RecordDeletion { partition, before }]);
    cluster.send_requests(leader(cluster, partition), [request]);
}

fn delete_topic(cluster: &mut Cluster) -> Result<(), Violation> {
    let id: TopicId = cluster.topic;
    let name = cluster.wanted.name.clone();
    let request = Request::DeleteTopic(DeleteTopic { name, id });
    request_until(cluster, &request, "the topic is deleted", |it| {
        it.topics().is_empty() && it.control.deletions() == 0 && !it.control.is_deleted(id)
    })
}
