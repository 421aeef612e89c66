//! Scenarios in which no record outlives the retention that was requested, so that none may expire.

use ringfence_core::limits::quota::Resource;
use ringfence_core::security::broker_settings::write_settings;
use ringfence_core::security::registry::wire::Proposal;
use ringfence_core::settings::{Durability, TopicSettings};
use ringfence_engine::io::sim::Crash;
use ringfence_protocol::native::NodeId;
use ringfence_protocol::sasl::Hash;

use super::{FOREVER, Subject, Value};
use crate::Violation;
use crate::cluster::{CONVERGENCE_NS, Cluster, MS, SECOND, environment, store};

type Change = (Subject, Value);

/// Afterwards only the topic's own setting keeps its records.
const TOPIC_KEEPS: [Change; 2] = [
    (Subject::TopicRetention, FOREVER),
    (Subject::DefaultRetention, Some(1)),
];
/// Afterwards only the default does.
const DEFAULT_KEEPS: [Change; 2] = [
    (Subject::DefaultRetention, FOREVER),
    (Subject::TopicRetention, None),
];

/// Repeats each change until it is acknowledged.
fn acknowledge(cluster: &mut Cluster, changes: &[Change]) -> Result<(), Violation> {
    let deadline = cluster.now + CONVERGENCE_NS;
    for (subject, value) in changes {
        let before = cluster.administrator.acknowledged;
        while cluster.administrator.acknowledged == before {
            if cluster.now > deadline {
                return Err(Violation(format!(
                    "the change of {subject:?} is never acknowledged"
                )));
            }
            if cluster.administrator.pending.is_none() {
                cluster.request_change(*subject, *value);
            }
            cluster.run_for(5 * MS)?;
        }
    }
    Ok(())
}

/// The same for changes that leave the retention unlimited.
fn insist(cluster: &mut Cluster, changes: &[Change]) -> Result<(), Violation> {
    acknowledge(cluster, changes)?;
    assert!(
        !cluster.judge.requests.allows_expiry(),
        "the script keeps all records"
    );
    Ok(())
}

fn write_records(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.healed = true;
    cluster.expect("all replicas are in sync", |cluster| cluster.has_in_sync(3))?;
    cluster.run_for(SECOND)?;
    cluster.clients.finish();
    Ok(())
}

/// Writes records, and lets them grow older than the clocks' skew.
fn write_old_records(cluster: &mut Cluster) -> Result<(), Violation> {
    write_records(cluster)?;
    cluster.run_for(25 * SECOND)
}

pub(in crate::cluster) fn overtake_default(cluster: &mut Cluster) -> Result<(), Violation> {
    write_old_records(cluster)?;
    cluster.healed = false;
    for changes in [TOPIC_KEEPS, DEFAULT_KEEPS].iter().cycle().take(24) {
        insist(cluster, changes)?;
        let pause = cluster.rng.between(1, 1_500) * MS;
        cluster.run_for(pause)?;
    }
    Ok(())
}

pub(in crate::cluster) fn overrule_default(cluster: &mut Cluster) -> Result<(), Violation> {
    write_records(cluster)?;
    insist(cluster, &DEFAULT_KEEPS)?;
    let short = [("log.retention.ms".to_owned(), "1".to_owned())];
    let edits = vec![write_settings(Some(NodeId(3)), short.into()).into()];
    cluster
        .control
        .propose_unawaited(cluster.now_at(NodeId(0)), Proposal { base: None, edits });
    cluster.flush_controller();
    for _ in 0..1_000 {
        cluster.run_for(MS)?;
        let (_, admin) = cluster.joined(NodeId(3)).expect("it runs");
        if admin
            .topics()
            .expect("it has joined")
            .iter()
            .any(|it| it.settings.retention_ms.is_some())
        {
            return Err(Violation(
                "node 3 applies a retention that the other brokers overrule".to_owned(),
            ));
        }
    }
    let (session, _) = cluster.joined(NodeId(3)).expect("it runs");
    assert_eq!(
        session.publisher.settings().config().topic_defaults.retention_ms,
        Some(1)
    );
    Ok(())
}

pub(in crate::cluster) fn miss_retention(cluster: &mut Cluster) -> Result<(), Violation> {
    write_old_records(cluster)?;
    acknowledge(
        cluster,
        &[
            (Subject::DefaultRetention, Some(90_000)),
            (Subject::TopicRetention, None),
        ],
    )?;
    cluster.run_for(2 * SECOND)?;
    cluster.isolated.insert(NodeId(3));
    acknowledge(cluster, &[(Subject::DefaultRetention, FOREVER)])?;
    cluster.judge.requests.on_nothing_expired();
    cluster.run_for(100 * SECOND)?;
    cluster.isolated.clear();
    cluster.run_for(10 * SECOND)
}

pub(in crate::cluster) fn merge_late_settings(cluster: &mut Cluster) -> Result<(), Violation> {
    let [sha256, sha512] = Hash::ALL.map(Subject::Credential);
    let [produced, fetched, _] = Resource::ALL.map(Subject::Quota);
    let mut retentions = [TOPIC_KEEPS, DEFAULT_KEEPS];
    retentions.rotate_left(usize::from(cluster.plan.has("topic is late")));
    write_old_records(cluster)?;
    insist(
        cluster,
        &[(Subject::Acl, Some(1)), (sha256, Some(5_000)), (fetched, Some(1))],
    )?;
    let backup = if cluster.plan.has("restored store") {
        cluster.back_up_store()
    } else {
        store::Backup::default()
    };
    insist(cluster, &retentions[0])?;
    cluster.run_for(SECOND)?;

    (1..=2)
        .map(NodeId)
        .for_each(|node| cluster.crash(node, Crash::Kill));
    insist(cluster, &retentions[1])?;
    insist(
        cluster,
        &[
            (Subject::Acl, None),
            (sha256, None),
            (produced, Some(2)),
            (fetched, Some(2)),
        ],
    )?;
    cluster.crash(NodeId(3), Crash::Kill);

    (1..=2).map(NodeId).for_each(|node| cluster.start(node));
    store::restore(&mut environment::Clients(cluster), backup)?;
    // Each shares its record with a change that only broker 3 knows.
    insist(
        cluster,
        &[
            (Subject::Setting("num.io.threads"), Some(3)),
            (Subject::TopicSetting, Some(50_000)),
            (sha512, Some(6_000)),
            (fetched, Some(1)),
        ],
    )?;
    cluster.run_for(6 * SECOND)?;
    cluster.start(NodeId(3));
    cluster.run_for(20 * SECOND)
}

pub(in crate::cluster) fn await_retention(cluster: &mut Cluster) -> Result<(), Violation> {
    write_records(cluster)?;
    let values = [Some(3_600_000), FOREVER];
    await_change(cluster, Subject::TopicRetention, values, |it| {
        it.retention_ms.is_some()
    })
}

pub(in crate::cluster) fn await_durability(cluster: &mut Cluster) -> Result<(), Violation> {
    write_records(cluster)?;
    cluster.await_idle_clients()?;
    await_change(cluster, Subject::Durability, [Some(0), Some(1)], |it| {
        it.durability == Durability::Memory
    })?;
    cluster.await_isr(3)?;
    await_change(cluster, Subject::MinIsr, [Some(1), Some(2)], |it| {
        it.min_insync_replicas == 1
    })
}

/// Changes a setting of the topic while node 3 is cut off but still live.
fn await_change(
    cluster: &mut Cluster,
    subject: Subject,
    [old, new]: [Value; 2],
    is_old: fn(&TopicSettings) -> bool,
) -> Result<(), Violation> {
    acknowledge(cluster, &[(subject, old)])?;
    cluster.run_for(SECOND)?;
    cluster.isolated.insert(NodeId(3));
    // Its parked heartbeat expires meanwhile.
    cluster.run_for(300 * MS)?;
    acknowledge(cluster, &[(subject, new)])?;
    for node in cluster.nodes() {
        let process = cluster.hosts[&node]
            .process
            .as_ref()
            .expect("no node was stopped");
        let topics = process.admin.topics().expect("it has joined");
        let has_old = topics
            .iter()
            .any(|it| it.id == cluster.topic && is_old(&it.settings));
        if has_old && cluster.control.is_live(&cluster.info(node)) {
            return Err(Violation(format!(
                "a response precedes its effect: node {node} has the old {subject:?}"
            )));
        }
    }
    cluster.isolated.clear();
    Ok(())
}

pub(in crate::cluster) fn revoke_late_grants(cluster: &mut Cluster) -> Result<(), Violation> {
    let [revoked, kept] = Hash::ALL.map(Subject::Credential);
    write_records(cluster)?;
    (1..=2)
        .map(NodeId)
        .for_each(|node| cluster.crash(node, Crash::Kill));
    insist(
        cluster,
        &[
            (Subject::Acl, Some(1)),
            (revoked, Some(5_000)),
            (kept, Some(5_000)),
        ],
    )?;
    cluster.crash(NodeId(3), Crash::Kill);

    (1..=2).map(NodeId).for_each(|node| cluster.start(node));
    store::restore(&mut environment::Clients(cluster), store::Backup::default())?;
    insist(cluster, &[(Subject::Acl, None), (revoked, None)])?;
    cluster.start(NodeId(3));
    cluster.expect("the late copy is merged", |it| {
        it.unrequested_value(NodeId(1), kept).is_none()
    })?;
    match [Subject::Acl, revoked]
        .into_iter()
        .find_map(|subject| cluster.unrequested_value(NodeId(1), subject))
    {
        Some(problem) => Err(Violation(format!("a revoked right returns: {problem}"))),
        None => Ok(()),
    }
}

pub(in crate::cluster) fn repeat_password(cluster: &mut Cluster) -> Result<(), Violation> {
    let password = Subject::Credential(Hash::Sha256);
    write_records(cluster)?;
    insist(cluster, &[(password, Some(5_000))])?;
    let backup = cluster.back_up_store();
    // This change lets every broker reveal the restore.
    insist(cluster, &[(Subject::TopicSetting, Some(50_000))])?;
    cluster.run_for(SECOND)?;
    (1..=2)
        .map(NodeId)
        .for_each(|node| cluster.crash(node, Crash::Kill));
    insist(cluster, &[(password, Some(6_000)), (Subject::Acl, Some(1))])?;
    cluster.crash(NodeId(3), Crash::Kill);

    (1..=2).map(NodeId).for_each(|node| cluster.start(node));
    store::restore(&mut environment::Clients(cluster), backup)?;
    insist(cluster, &[(password, Some(5_000))])?;
    cluster.start(NodeId(3));
    cluster.expect("the late copy is merged", |it| {
        it.unrequested_value(NodeId(1), Subject::Acl).is_none()
    })?;
    match cluster.unrequested_value(NodeId(1), password) {
        Some(problem) => Err(Violation(format!("a replaced password returns: {problem}"))),
        None => Ok(()),
    }
}
