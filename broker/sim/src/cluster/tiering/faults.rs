//! The random faults of a tiered run that last for seconds: paused uploads, refused requests, and a broker with an empty bucket.

use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::TopicId;
use ringfence_protocol::native::NodeId;

use super::bucket::Bucket;
use super::service::Refused;
use super::{COPY_DISABLE, alteration, restart_with};
use crate::Violation;
use crate::cluster::{Cluster, MS, Plan, SECOND};

/// When each fault ends.
pub(super) struct Faults {
    rng: Rng,
    resume_at: Option<u64>,
    accept_at: Option<u64>,
    mount_at: Option<u64>,
}

impl Faults {
    pub(super) fn new(plan: Plan) -> Faults {
        Faults {
            rng: Rng::new(plan.seed.rotate_left(43) ^ 0xb0c7),
            resume_at: None,
            accept_at: None,
            mount_at: None,
        }
    }
}

/// Sometimes begins one, between two other faults.
pub(in crate::cluster) fn act(cluster: &mut Cluster) {
    if !cluster.plan.is_tiered() {
        return;
    }
    let (nodes, faults) = (cluster.nodes(), &mut cluster.tiering.faults);
    let (node, end) = (
        *faults.rng.pick(&nodes),
        Some(cluster.now + faults.rng.between(500, 4_000) * MS),
    );
    match faults.rng.below(24) {
        0 => {
            faults.resume_at = end;
            cluster.count("uploads paused");
            set_paused(cluster, true);
        }
        1 | 2 => {
            faults.accept_at = end;
            let (refused, name) = *faults.rng.pick(&[
                (Refused::Writes, "bucket refuses writes"),
                (Refused::Deletions, "bucket refuses deletions"),
            ]);
            cluster.tiering.service.refuse(refused);
            cluster.count(name);
        }
        3 if faults.mount_at.is_none() => {
            faults.mount_at = end;
            cluster.count("empty bucket");
            restart_with(cluster, node, Bucket::default());
        }
        _ => {}
    }
}

pub(in crate::cluster) fn end_expired(cluster: &mut Cluster) -> Result<(), Violation> {
    let (now, is_healed, tiering) = (cluster.now, cluster.healed, &mut cluster.tiering);
    let is_over = |end: &mut u64| is_healed || *end <= now;
    if tiering.faults.accept_at.take_if(is_over).is_some() {
        tiering.service.refuse(Refused::Nothing);
    }
    if tiering.faults.mount_at.take_if(is_over).is_some() {
        tiering.remove_wrong_bucket()?;
    }
    // The request can be lost, and a restored store can bring the pause back.
    if tiering.faults.resume_at.is_some_and(|at| at <= now) && !cluster.judge.is_suspended {
        tiering.faults.resume_at = Some(now + SECOND);
        set_paused(cluster, false);
    }
    Ok(())
}

fn set_paused(cluster: &mut Cluster, is_paused: bool) {
    for topic in cluster.topics() {
        let tier = topic.config.tier();
        if tier.is_enabled && tier.is_copy_disabled != is_paused {
            let request = alteration(&topic.name, &[(COPY_DISABLE, &is_paused.to_string())]);
            cluster
                .control
                .administer(cluster.now_at(NodeId(0)), request, TopicId::default());
        }
    }
}
