//! [`Scenario::Tiered`](crate::sim::cluster::Scenario::Tiered).

use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::{PartitionId, TopicId};

use crate::protocol::native::{AlterTopic, ElectRequest, ElectionKind, Request, Setting};
use crate::sim::Violation;
use crate::sim::cluster::{CONVERGENCE_NS, Cluster, MS, SECOND};

pub(in crate::sim::cluster) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    let id = PartitionId {
        topic: cluster.topic,
        index: 0,
    };
    expect(cluster, "records leave the disks", |it| {
        it.leader_view(id).is_some_and(|view| view.log_start.0 > 0)
    })?;
    fail_over_in_stall(cluster, id)?;
    upload_all(cluster)?;
    stay_idle(cluster)?;
    replace_follower(cluster, id)?;
    lose_all_disks(cluster)?;
    cluster.clients.resume();
    cluster.run_for(2 * SECOND)
}

fn expect(cluster: &mut Cluster, what: &str, condition: impl Fn(&Cluster) -> bool) -> Result<(), Violation> {
    cluster
        .wait(12 * SECOND, condition)?
        .then_some(())
        .ok_or_else(|| Violation(format!("timed out waiting until {what}")))
}

/// Repeats a request, which may be lost with its controller.
fn request_until(
    cluster: &mut Cluster,
    request: &Request<ringfence_engine::io::buf::BufSlice>,
    what: &str,
    condition: impl Fn(&Cluster) -> bool,
) -> Result<(), Violation> {
    for _ in 0..40 {
        cluster
            .control
            .administer(cluster.now_at(0), request.clone(), TopicId::default());
        if cluster.wait(500 * MS, &condition)? {
            break;
        }
    }
    expect(cluster, what, condition)
}

fn leader(cluster: &Cluster, id: PartitionId) -> u32 {
    cluster
        .record(id)
        .and_then(|it| it.leader)
        .expect("it has just served")
}

/// The old leader still has records to upload when the stall ends, and does not know that it is deposed.
fn fail_over_in_stall(cluster: &mut Cluster, id: PartitionId) -> Result<(), Violation> {
    let stall_end = cluster.now + 19 * SECOND;
    cluster.bucket.stall(stall_end);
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

fn upload_all(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.converge()?;
    let set = [("local.retention.bytes", "0"), ("local.retention.ms", "1000")].map(|(key, value)| Setting {
        key: key.to_owned(),
        value: value.to_owned(),
    });
    let request = Request::AlterTopic(AlterTopic {
        name: cluster.wanted.name.clone(),
        set: set.into(),
        unset: Vec::new(),
    });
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
    let creations = cluster.bucket.creations();
    cluster.run_for(5 * SECOND)?;
    match cluster.bucket.creations() == creations {
        true => Ok(()),
        // The election of a preferred leader writes a manifest.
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
        leader(cluster, id) % 3 + 1,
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
