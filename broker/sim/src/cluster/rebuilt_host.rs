//! The scenarios `rebuilt-host`, `late-defaults` and `default-policy`. One broker's file has the defaults that the operator relies on; the
//! others would delete records after a second. Nobody ever lowers them, so the judge allows no deletion.

use ringfence_core::settings::TopicSettings;
use ringfence_core::settings::goal::MIN_ISR;
use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_protocol::native::{AlterTopic, NodeId, Request};

use super::{CONVERGENCE_NS, Cluster, SECOND, environment, late_moves, store};
use crate::Violation;

/// Longer than the interval at which retention runs.
pub(super) const RETENTION_NS: u64 = 7 * SECOND;

fn file(retention_ms: Option<u64>, min_insync_replicas: u32) -> TopicSettings {
    TopicSettings {
        retention_ms,
        min_insync_replicas,
        ..TopicSettings::default()
    }
}

pub(super) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    let (nodes, plain) = (cluster.nodes(), file(Some(1_000), 1));
    let holder = *cluster.rng.pick(&nodes);
    cluster.healed = true;
    cluster.control.defaults = plain.clone();
    cluster.control.kill();
    for node in nodes {
        restart(
            cluster,
            node,
            if node == holder { file(None, 1) } else { plain.clone() },
        )?;
    }
    leave_to_defaults(cluster, &["retention.ms", MIN_ISR])?;
    restart(cluster, holder, file(None, 3))?;
    check_commits_wait_for(cluster, holder)?;

    cluster.wipe(holder);
    restart(cluster, holder, plain)?;
    cluster.data_lost.remove(&holder);
    cluster.control.kill();
    cluster.run_for(RETENTION_NS)?;
    store::restore(&mut environment::Clients(cluster), store::Backup::default())?;
    cluster.run_for(RETENTION_NS)?;
    check_commits_wait_for(cluster, holder)?;
    cluster.start(holder);
    Ok(())
}

/// Node 3's copy is from before any broker had the long retention.
pub(super) fn run_during_recovery(cluster: &mut Cluster) -> Result<(), Violation> {
    let plain = file(Some(1_000), 1);
    cluster.healed = true;
    cluster.control.defaults = plain.clone();
    cluster.control.kill();
    (1..=3)
        .map(NodeId)
        .try_for_each(|node| restart(cluster, node, plain.clone()))?;
    let at = late_moves::move_to_node_1(cluster)?;
    late_moves::leave_node_3_alone(cluster, at)?;
    late_moves::lose_store_and_node_3(cluster)?;
    late_moves::await_recovery(cluster, at)?;

    restart_with_isr(cluster, NodeId(2), file(None, 1), 1)?;
    leave_to_defaults(cluster, &["retention.ms", MIN_ISR])?;
    cluster.crash(NodeId(2), Crash::Kill);
    cluster.wipe(NodeId(2));
    restart_with_isr(cluster, NodeId(2), plain, 1)?;
    cluster.data_lost.remove(&NodeId(2));
    late_moves::merge_late_copy(cluster, at)?;
    cluster.run_for(2 * RETENTION_NS)
}

pub(super) fn run_with_cleanup_policy(cluster: &mut Cluster, holder: NodeId) -> Result<(), Violation> {
    let restart_with = |cluster: &mut Cluster, policy: &str| {
        let config = &mut cluster
            .hosts
            .get_mut(&holder)
            .expect("it is a member")
            .settings
            .config;
        *config = config.clone().with(
            &[("log.cleanup.policy".to_owned(), policy.to_owned())].into(),
            |_| true,
        );
        let file = config.topic_defaults.clone();
        restart(cluster, holder, file)
    };
    restart_with(cluster, "compact")?;
    leave_to_defaults(cluster, &["cleanup.policy"])?;
    cluster.alter(&[("retention.ms", "1000".to_owned())]);
    cluster.expect_no_compaction(3 * SECOND)?;
    cluster.crash(holder, Crash::Kill);
    cluster.wipe(holder);
    restart_with(cluster, "delete")?;
    cluster.control.kill();
    cluster.expect_no_compaction(3 * SECOND)
}

fn restart(cluster: &mut Cluster, node: NodeId, file: TopicSettings) -> Result<(), Violation> {
    restart_with_isr(cluster, node, file, 3)
}

fn restart_with_isr(
    cluster: &mut Cluster,
    node: NodeId,
    file: TopicSettings,
    size: usize,
) -> Result<(), Violation> {
    cluster.crash(node, Crash::Kill);
    let settings = &mut cluster.hosts.get_mut(&node).expect("it is a member").settings;
    settings.config.topic_defaults = file;
    cluster.start(node);
    cluster.expect("the broker is back in sync", |cluster| {
        cluster.control.is_live(&cluster.info(node)) && cluster.has_in_sync(size)
    })
}

pub(super) fn leave_to_defaults(cluster: &mut Cluster, keys: &[&str]) -> Result<(), Violation> {
    let request = Request::AlterTopic(AlterTopic {
        name: cluster.wanted.name.clone(),
        set: Vec::new(),
        unset: keys.iter().map(ToString::to_string).collect(),
    });
    let follows_defaults = |cluster: &Cluster| {
        let topics = cluster.topics();
        topics
            .iter()
            .all(|topic| !keys.iter().any(|key| topic.config.is_chosen(key)))
    };
    // A controller failover may lose the request.
    for _ in 0..CONVERGENCE_NS / SECOND {
        let now = cluster.now_at(NodeId(0));
        cluster
            .control
            .administer(now, request.clone(), TopicId::default());
        cluster.flush_controller();
        if cluster.wait(SECOND, follows_defaults)? {
            break;
        }
    }
    cluster.expect("the topic follows the defaults", follows_defaults)
}

/// Stops a broker, and checks that the other two commit nothing.
fn check_commits_wait_for(cluster: &mut Cluster, node: NodeId) -> Result<(), Violation> {
    cluster.expect("all replicas are in sync", |cluster| cluster.has_in_sync(3))?;
    cluster.crash(node, Crash::Kill);
    cluster.expect("the broker has left the ISR", |cluster| cluster.has_in_sync(2))?;
    cluster.run_for(SECOND)?;
    let at = PartitionId {
        topic: cluster.topic,
        index: 0,
    };
    let before = cluster.high_watermark(at);
    cluster.run_for(2 * SECOND)?;
    if cluster.high_watermark(at) > before {
        Err(Violation(
            "two replicas commit records, though the default min.insync.replicas is 3".to_owned(),
        ))
    } else {
        Ok(())
    }
}
