//! The scenario of a partition that is moved off a broker, and back as soon as the old replica is deleted.

use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_protocol::native::{Move, NodeId, ReassignRequest, Request};

use super::{CONVERGENCE_NS, Cluster, MS, SECOND};
use crate::Violation;

/// Each metadata update repeats the deletion, which a slow journal keeps in progress.
pub(super) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    let at = PartitionId {
        topic: cluster.topic,
        index: 0,
    };
    let [leader, follower, moved] = cluster.await_replicas(at)?;
    cluster.stall_journal(moved, 150 * MS);
    for replicas in [[leader, follower], [follower, leader], [leader, follower]] {
        reassign(cluster, at, &replicas);
        cluster.run_for(40 * MS)?;
    }
    cluster.wait(CONVERGENCE_NS, |cluster| {
        cluster.record(at).is_some_and(|it| it.dropping.is_empty())
    })?;
    let has_left = cluster.record(at).is_some_and(|it| !it.replicas.contains(&moved));
    reassign(cluster, at, &[leader, follower, moved]);
    let has_replica = |cluster: &Cluster| {
        cluster.hosts[&moved]
            .process
            .as_ref()
            .is_some_and(|it| it.view(at).is_some())
    };
    if has_left
        && cluster.wait(SECOND, has_replica)?
        && cluster.wait(SECOND, |cluster| !has_replica(cluster))?
    {
        return Err(Violation(format!(
            "{at}: node {moved} has deleted its new replica"
        )));
    }
    // The request is lost if the controller has changed.
    while cluster.now < CONVERGENCE_NS
        && cluster
            .record(at)
            .is_some_and(|it| it.replicas.len() - it.removing.len() < 3)
    {
        reassign(cluster, at, &[leader, follower, moved]);
        cluster.run_for(100 * MS)?;
    }
    Ok(())
}

pub(super) fn reassign(cluster: &mut Cluster, at: PartitionId, replicas: &[NodeId]) {
    let request = ReassignRequest {
        topic: cluster.wanted.name.clone(),
        moves: vec![Move {
            partition: at.index,
            replicas: replicas.to_vec(),
        }],
    };
    cluster.control.administer(
        cluster.now_at(NodeId(0)),
        Request::Reassign(request),
        TopicId::default(),
    );
    cluster.flush_controller();
}
