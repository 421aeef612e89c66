//! Scripted timelines of a tiered topic.

use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::{Offset, PartitionId, TopicId};
use ringfence_protocol::native::{ElectRequest, ElectionKind, NodeId, RecordDeletion, Request};

use super::bucket::Bucket;
use super::checks::{read_again, replica};
use super::service::Refused;
use super::{COPY_DISABLE, alteration, restart_with};
use crate::Violation;
use crate::cluster::{CONVERGENCE_NS, Cluster, MS, SECOND};

const LOCAL_BYTES: &str = "local.retention.bytes";

/// [`Scenario::Tiered`](crate::cluster::Scenario::Tiered).
pub(in crate::cluster) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    let id = await_tiering(cluster)?;
    fail_over_in_stall(cluster, id)?;
    upload_all(cluster)?;
    stay_idle(cluster)?;
    replace_follower(cluster, id)?;
    lose_all_disks(cluster)?;
    cluster.clients.resume();
    cluster.run_for(2 * SECOND)
}

/// [`Scenario::WrongBucket`](crate::cluster::Scenario::WrongBucket).
pub(in crate::cluster) fn wrong_bucket(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.healed = true;
    cluster.run_for(4 * SECOND)?;
    correct_bucket(cluster)
}

/// [`Scenario::StaleBucket`](crate::cluster::Scenario::StaleBucket).
pub(in crate::cluster) fn stale_bucket(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.healed = true;
    let id = await_tiering(cluster)?;
    // The disks keep all that the copy lacks, so only the confirmed end tells it from the bucket.
    set(cluster, LOCAL_BYTES, "100000000")?;
    let copy = cluster.tiering.bucket.clone();
    await_replicas(cluster, "the copy is outdated", &|id, _, end| end > copy.end(id))?;
    let loses_manifests = cluster.plan.has("without manifests");
    lead_with(
        cluster,
        id,
        if loses_manifests { copy.without_manifests() } else { copy },
    )?;
    cluster.run_for(SECOND)?;
    set(cluster, LOCAL_BYTES, "5000")?;
    cluster.run_for(SECOND)?;
    correct_bucket(cluster)
}

/// [`Scenario::PausedUploads`](crate::cluster::Scenario::PausedUploads).
pub(in crate::cluster) fn paused_uploads(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.healed = true;
    let id = await_tiering(cluster)?;
    cluster.tiering.service.refuse(Refused::Everything);
    set(cluster, COPY_DISABLE, "true")?;
    await_drops(cluster, "retention passes the bucket's end")?;
    cluster.tiering.service.refuse(Refused::Nothing);
    expect(cluster, "retention empties the bucket", |it| {
        it.tiering.bytes(id) == 0
    })?;
    if cluster.wait(SECOND, |it| it.tiering.bytes(id) > 0)? {
        return Err(Violation("a paused topic uploads".to_owned()));
    }
    set(cluster, COPY_DISABLE, "false")?;
    expect(cluster, "uploads resume", |it| it.tiering.bytes(id) > 0)?;
    cluster.run_for(SECOND)
}

/// [`Scenario::FullBucket`](crate::cluster::Scenario::FullBucket).
pub(in crate::cluster) fn full_bucket(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.healed = true;
    let id = await_tiering(cluster)?;
    expect(cluster, "the manifest has a page", |it| {
        it.tiering
            .bucket
            .manifest(id)
            .is_some_and(|it| it.entries.iter().any(|it| it.level > 0))
    })?;
    cluster.tiering.service.refuse(Refused::Writes);
    let (end, old) = (cluster.tiering.bucket.end(id), leader(cluster, id));
    expect(cluster, "records wait for their upload", |it| {
        it.judge.deletions.get(id).end() > end + 100
    })?;
    cluster.crash(old, Crash::Kill);
    cluster.start(old);
    cluster.converge()?;
    read_again(cluster)?;
    // One follower learns of the trim late, but stays in the ISR.
    let node = leader(cluster, id);
    cluster.network.fail_link(node, NodeId(node.0 % 3 + 1));
    trim(cluster, id, end);
    cluster.run_for(400 * MS)?;
    cluster.network.heal(cluster.now);
    expect(cluster, "a trim frees the full bucket", |it| {
        it.tiering.bucket.freed(id) == end
    })?;
    // The next leader finds a manifest whose objects are gone.
    if cluster.plan.has("leader crashes") {
        cluster.crash(leader(cluster, id), Crash::Power);
    }
    cluster.tiering.service.refuse(Refused::Nothing);
    expect(cluster, "uploads resume", |it| it.tiering.bucket.end(id) > end)
}

/// [`Scenario::RefusedDeletions`](crate::cluster::Scenario::RefusedDeletions).
pub(in crate::cluster) fn refused_deletions(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.healed = true;
    let id = await_tiering(cluster)?;
    cluster.converge()?;
    cluster.tiering.service.refuse(Refused::Deletions);
    let end = cluster.tiering.bucket.end(id);
    trim(cluster, id, end);
    expect(cluster, "the manifest drops the objects", |it| {
        it.tiering.bucket.start(id) >= end
    })?;
    // Only the leader's memory still lists them.
    cluster.crash(leader(cluster, id), Crash::Kill);
    cluster.tiering.service.refuse(Refused::Nothing);
    Ok(())
}

/// [`Scenario::DeposedUploader`](crate::cluster::Scenario::DeposedUploader).
pub(in crate::cluster) fn deposed_uploader(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.healed = true;
    let id = await_tiering(cluster)?;
    cluster.await_isr(3)?;
    let (old, stall_end) = (leader(cluster, id), cluster.now + 10 * SECOND);
    cluster.tiering.service.stall_node(old, stall_end);
    cluster.run_for(2 * SECOND)?;
    cluster.clients.finish();
    cluster.isolated.insert(old);
    // Only the old leader, which does not learn of the pause, goes on uploading.
    set(cluster, COPY_DISABLE, "true")?;
    cluster.await_isr(2)?;
    cluster.run_for(SECOND)?;
    trim(cluster, id, 1);
    expect(cluster, "the successor writes a manifest", |it| {
        it.tiering.bucket.start(id) > 0
    })?;
    cluster.run_for(stall_end.saturating_sub(cluster.now) + 3 * SECOND)?;
    cluster.isolated.clear();
    set(cluster, COPY_DISABLE, "false")
}

fn trim(cluster: &mut Cluster, id: PartitionId, end: u64) {
    cluster.judge.deletions.of(id).request(end);
    let deletion = RecordDeletion {
        partition: id,
        before: Some(Offset(end)),
    };
    cluster.send_requests(leader(cluster, id), [Request::DeleteRecords(vec![deletion])]);
}

/// Returns the first partition.
pub(super) fn await_tiering(cluster: &mut Cluster) -> Result<PartitionId, Violation> {
    await_replicas(cluster, "records leave the disks", &|_, start, _| start > 0)?;
    Ok(PartitionId {
        topic: cluster.topic,
        index: 0,
    })
}

/// The condition gets each replica's local start and confirmed end.
pub(super) fn await_replicas(
    cluster: &mut Cluster,
    what: &str,
    condition: &dyn Fn(PartitionId, u64, u64) -> bool,
) -> Result<(), Violation> {
    let (partitions, nodes) = (cluster.partitions(), cluster.nodes());
    expect(cluster, what, |it| {
        let holds = |id, node| {
            replica(it, id, node).is_some_and(|(view, span)| condition(id, view.log_start.0, span.end.0))
        };
        partitions
            .iter()
            .all(|id| nodes.iter().all(|node| holds(*id, *node)))
    })
}

/// Waits until all replicas have dropped more than the bucket has now.
fn await_drops(cluster: &mut Cluster, what: &str) -> Result<(), Violation> {
    let before = cluster.tiering.bucket.clone();
    await_replicas(cluster, what, &|id, start, _| start > before.end(id))
}

pub(super) fn set(cluster: &mut Cluster, key: &str, value: &str) -> Result<(), Violation> {
    let request = alteration(&cluster.wanted.name, &[(key, value)]);
    request_until(cluster, &request, "the topic is changed", |it| {
        it.topics()
            .iter()
            .any(|topic| topic.config.overrides().any(|pair| pair == (key, value)))
    })?;
    cluster.run_for(300 * MS)
}

/// Has the partition's preferred leader lead it with this bucket.
fn lead_with(cluster: &mut Cluster, id: PartitionId, bucket: Bucket) -> Result<(), Violation> {
    let before = cluster.record(id).expect("it has just served");
    restart_with(cluster, before.replicas[0], bucket);
    let request = Request::Elect(ElectRequest {
        kind: ElectionKind::Preferred,
        topic: cluster.wanted.name.clone(),
        partitions: vec![id.index],
    });
    request_until(cluster, &request, "the broker with the copy leads", |it| {
        it.record(id).is_some_and(|now| {
            now.leader == Some(before.replicas[0]) && now.leader_epoch > before.leader_epoch
        })
    })
}

fn correct_bucket(cluster: &mut Cluster) -> Result<(), Violation> {
    let node = cluster.tiering.wrong.as_ref().expect("a broker has one").node();
    cluster.crash(node, Crash::Kill);
    cluster.tiering.remove_wrong_bucket()?;
    cluster.start(node);
    await_drops(cluster, "tiering goes on in the right bucket")
}

pub(super) fn expect(
    cluster: &mut Cluster,
    what: &str,
    condition: impl Fn(&Cluster) -> bool,
) -> Result<(), Violation> {
    cluster
        .wait(12 * SECOND, condition)?
        .then_some(())
        .ok_or_else(|| Violation(format!("timed out waiting until {what}")))
}

/// Repeats a request, which may be lost with its controller.
pub(super) fn request_until(
    cluster: &mut Cluster,
    request: &Request<ringfence_engine::io::buf::BufSlice>,
    what: &str,
    condition: impl Fn(&Cluster) -> bool,
) -> Result<(), Violation> {
    for _ in 0..40 {
        cluster
            .control
            .administer(cluster.now_at(NodeId(0)), request.clone(), TopicId::default());
        if cluster.wait(500 * MS, &condition)? {
            break;
        }
    }
    expect(cluster, what, condition)
}

pub(super) fn leader(cluster: &Cluster, id: PartitionId) -> NodeId {
    cluster
        .record(id)
        .and_then(|it| it.leader)
        .expect("it has just served")
}

/// The old leader still has records to upload when the stall ends, and does not know that it is deposed.
fn fail_over_in_stall(cluster: &mut Cluster, id: PartitionId) -> Result<(), Violation> {
    expect(cluster, "the consumer needs no record from the bucket", |it| {
        it.judge.positions.get(&id) >= Some(&it.tiering.bucket.end(id))
    })?;
    let stall_end = cluster.now + 19 * SECOND;
    cluster.tiering.service.stall(stall_end);
    cluster.run_for(3 * SECOND)?;
    let old = leader(cluster, id);
    cluster.isolated.insert(old);
    cluster.run_for(3 * SECOND)?;
    let target = cluster.judge.deletions.get(id).end() + 100;
    expect(
        cluster,
        "records are written and read beside a stalled bucket",
        |it| {
            it.record(id)
                .is_some_and(|record| record.leader.is_some_and(|node| node != old))
                && it.judge.positions.get(&id) >= Some(&target)
        },
    )?;
    cluster.clients.finish();
    cluster.run_for(stall_end + 2 * SECOND - cluster.now)?;
    cluster.isolated.clear();
    Ok(())
}

pub(super) fn upload_all(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.converge()?;
    let request = alteration(
        &cluster.wanted.name,
        &[(LOCAL_BYTES, "0"), ("local.retention.ms", "1000")],
    );
    request_until(cluster, &request, "all records are uploaded", |it| {
        it.partitions().into_iter().all(|id| {
            it.leader_view(id)
                .is_some_and(|view| view.log_start == view.log_end)
        })
    })
}

fn stay_idle(cluster: &mut Cluster) -> Result<(), Violation> {
    let epochs = cluster.leader_epochs();
    cluster.run_for(SECOND)?;
    let creations = cluster.tiering.bucket.creations();
    cluster.run_for(5 * SECOND)?;
    match cluster.tiering.bucket.creations() == creations {
        true => Ok(()),
        // A new leader may have to write a manifest.
        false if cluster.leader_epochs() != epochs && cluster.now < CONVERGENCE_NS => stay_idle(cluster),
        false => Err(Violation("an idle topic writes to the bucket".to_owned())),
    }
}

/// It copies no record, but must recognize a retry like its leader, also after a power cut.
fn replace_follower(cluster: &mut Cluster, id: PartitionId) -> Result<(), Violation> {
    let producers = |cluster: &Cluster, node| {
        let known = cluster.hosts[&node]
            .process
            .iter()
            .flat_map(|it| it.store(id).producers(id));
        Vec::from_iter(known.map(|(id, it)| (id, it.epoch, it.batches().to_vec())))
    };
    let (expected, node) = (
        producers(cluster, leader(cluster, id)),
        NodeId(leader(cluster, id).0 % 3 + 1),
    );
    assert!(!expected.is_empty());
    cluster.crash(node, Crash::Kill);
    cluster.wipe(node);
    cluster.start(node);
    cluster.run_for(2 * SECOND)?;
    cluster.converge()?;
    cluster.crash(node, Crash::Power);
    cluster.start(node);
    expect(
        cluster,
        "a new replica knows the producers of the records in the bucket",
        |it| producers(it, node) == expected,
    )?;
    cluster.converge()
}

/// The bucket has every record, so an unclean election loses none.
fn lose_all_disks(cluster: &mut Cluster) -> Result<(), Violation> {
    // Until they have looked at the bucket, the new leaders lack what is committed.
    cluster.judge.is_suspended = true;
    cluster.judge.has_lost_producers = true;
    for node in cluster.nodes() {
        cluster.crash(node, Crash::Power);
        cluster.wipe(node);
    }
    cluster.nodes().into_iter().for_each(|node| cluster.start(node));
    let request = Request::Elect(ElectRequest {
        kind: ElectionKind::Unclean,
        topic: cluster.wanted.name.clone(),
        partitions: cluster.partitions().into_iter().map(|it| it.index).collect(),
    });
    request_until(
        cluster,
        &request,
        "the logs continue at the end of the bucket",
        |it| {
            it.partitions().into_iter().all(|id| {
                it.leader_view(id)
                    .is_some_and(|view| view.log_end.0 == it.judge.deletions.get(id).end())
            })
        },
    )?;
    cluster.converge()?;
    cluster.judge.is_suspended = false;
    Ok(())
}
