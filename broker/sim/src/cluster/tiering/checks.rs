//! What must hold between the replicas and the bucket: at all times, and in the healed cluster.

use ringfence_engine::formats::remote_span::RemoteSpan;
use ringfence_engine::store::PartitionView;
use ringfence_engine::types::{MonoTime, PartitionId};
use ringfence_protocol::native::NodeId;

use super::bucket::Bucket;
use super::wrong_bucket::{Holdings, WrongBucket};
use super::{delete_delay, ledger};
use crate::cluster::{CONVERGENCE_NS, Cluster, MS, SECOND, Scenario};
use crate::{Violation, batch};

pub(super) const DISPLACED: &str = "does not hold the bucket";
/// Parts of the problems by which the guards of the bucket act.
const GUARDS: [&str; 4] = [DISPLACED, "retention waits", "are not served", "lacks offsets"];

/// Where a replica's records begin.
#[derive(Debug, Clone, Copy)]
pub(in crate::cluster) struct Starts {
    pub(in crate::cluster) local: u64,
    /// Of its remote span.
    pub(in crate::cluster) remote: u64,
}

/// `None` until a running replica has its settings.
pub(super) fn replica(
    cluster: &Cluster,
    id: PartitionId,
    node: NodeId,
) -> Option<(PartitionView, RemoteSpan)> {
    let store = cluster.hosts[&node].process.as_ref()?.store(id);
    store.view(id).zip(store.remote_span(id))
}

pub(super) fn has_problem(cluster: &Cluster, words: &str) -> bool {
    let mut shards = cluster
        .hosts
        .values()
        .flat_map(|it| &it.process)
        .flat_map(|it| it.stats());
    shards.any(|it| {
        it.bucket
            .problem(MonoTime::ZERO)
            .is_some_and(|(_, text)| text.contains(words))
    })
}

/// No fault makes a cluster lose its own bucket, and on an ordinary day no guard acts at all.
pub(in crate::cluster) fn on_tick(cluster: &mut Cluster) -> Result<(), Violation> {
    if !cluster.plan.is_tiered() || cluster.tiering.is_copy {
        return Ok(());
    }
    ledger::observe(cluster);
    let is_ordinary = cluster.plan.scenario == Some(Scenario::OrdinaryDay);
    let guards = if is_ordinary { &GUARDS[..] } else { &[DISPLACED] };
    match guards.iter().find(|it| has_problem(cluster, it)) {
        Some(words) => Err(Violation(format!(
            "a broker shows the problem '{words}' without a cause"
        ))),
        None => Ok(()),
    }
}

fn check_continuous(bucket: &Bucket, id: PartitionId, starts: Starts) -> Result<(), String> {
    match starts.remote.max(bucket.end(id))..starts.local {
        gap if gap.is_empty() => Ok(()),
        gap => Err(format!("has {gap:?} neither on its disk nor in the bucket")),
    }
}

/// The first offset that a replica shows to clients, and the first that neither it nor the manifest has deleted.
pub(in crate::cluster) fn visible_starts(cluster: &Cluster, id: PartitionId, starts: Starts) -> [u64; 2] {
    if cluster.plan.is_tiered() {
        [
            starts.remote.min(starts.local),
            starts.remote.max(cluster.tiering.bucket.start(id)),
        ]
    } else {
        [starts.local; 2]
    }
}

/// A replica that could be elected finds every record that it does not know to be deleted.
pub(in crate::cluster) fn check_complete(
    cluster: &Cluster,
    id: PartitionId,
    starts: Starts,
) -> Result<(), String> {
    if !cluster.plan.is_tiered() {
        return Ok(());
    }
    let (bucket, [_, start]) = (&cluster.tiering.bucket, visible_starts(cluster, id, starts));
    match bucket.freed(id) {
        freed if start < freed => Err(format!(
            "starts at {start}, though the objects below {freed} are gone"
        )),
        _ => check_continuous(bucket, id, starts),
    }
}

/// Each replica's log and the bucket hold all from the start of its span on. A broker that sees another bucket drops only what that has.
pub(in crate::cluster) fn check_replicas(cluster: &mut Cluster) -> Result<(), Violation> {
    let (misled, mut holdings) = (
        cluster.tiering.wrong.as_ref().map(WrongBucket::node),
        Holdings::new(),
    );
    for id in cluster.partitions() {
        let Some(record) = cluster.record(id) else {
            continue;
        };
        for &node in &record.replicas {
            let Some((view, span)) = replica(cluster, id, node) else {
                continue;
            };
            let starts = Starts {
                local: view.log_start.0,
                remote: span.start.0,
            };
            check_continuous(&cluster.tiering.bucket, id, starts)
                .map_err(|what| Violation(format!("{id}: node {node} {what}")))?;
            // Random faults damage logs, which are then discarded outside the ISR.
            if misled == Some(node) && (record.isr.contains(&node) || cluster.plan.scripts_bucket()) {
                holdings.insert(id, (starts.local..view.high_watermark.0, starts.remote));
            }
        }
    }
    match &mut cluster.tiering.wrong {
        Some(wrong) => wrong.check_dropped(cluster.hosts[&wrong.node()].generation, holdings),
        None => Ok(()),
    }
}

/// Describes how the manifest or a follower is behind the leader, if one is.
fn lag(cluster: &Cluster, id: PartitionId) -> Option<String> {
    let led = cluster
        .record(id)
        .and_then(|it| Some((replica(cluster, id, it.leader?)?, it.replicas)));
    let Some((((leader, span), replicas), manifest)) = led.zip(cluster.tiering.bucket.manifest(id)) else {
        return Some(format!("{id} lacks a leader or a manifest"));
    };
    let is_tidy = manifest
        .entries
        .first()
        .is_none_or(|it| it.level == 0 && manifest.start < it.next);
    if !is_tidy || (manifest.start, manifest.end()) != (span.start.0, span.end.0) {
        return Some(format!(
            "{id}: the leader has {span:?}, and the bucket {manifest:?}"
        ));
    }
    replicas
        .into_iter()
        .find_map(|node| match replica(cluster, id, node) {
            Some((view, own))
                if view.log_start >= leader.log_start && own.start >= span.start && own.end == span.end =>
            {
                None
            }
            own => Some(format!(
                "{id}: the leader has {leader:?} and {span:?}, and node {node} {own:?}"
            )),
        })
}

fn await_agreement(cluster: &mut Cluster, id: PartitionId) -> Result<(), Violation> {
    let deadline = cluster.now + CONVERGENCE_NS / 3;
    while let Some(what) = lag(cluster, id) {
        if cluster.now > deadline {
            return Err(Violation(format!(
                "the replicas and the bucket do not catch up: {what}"
            )));
        }
        cluster.run_for(100 * MS)?;
    }
    Ok(())
}

/// In the healed cluster, the bucket holds the promised records and nothing else, and consumers can read them all.
pub(in crate::cluster) fn finish(cluster: &mut Cluster) -> Result<(), Violation> {
    for id in cluster.partitions() {
        await_agreement(cluster, id)?;
        let bytes = cluster.tiering.bucket.records(id)?;
        let records = batch::records(&bytes);
        cluster
            .judge
            .consumed(id, records.first().map_or(0, |it| it.offset.0), &records)?;
    }
    read_again(cluster)?;
    let deadline = cluster.now + CONVERGENCE_NS / 3;
    let topics = Vec::from_iter(cluster.client_topics().map(|(id, _)| id));
    // A restore of the store may have lost a deletion.
    let keeps_released = delete_delay(cluster.plan).is_none();
    let ignores_others = cluster.judge.expects_strays || keeps_released;
    let keeps_below =
        |cluster: &Cluster, id, start| keeps_released || cluster.tiering.inherited.is_inherited(id, start);
    while let Some(key) = cluster
        .tiering
        .bucket
        .orphan(&topics, ignores_others, &|id, start| {
            keeps_below(cluster, id, start)
        })?
    {
        if cluster.now > deadline {
            return Err(Violation(format!("the bucket keeps the orphan {key}")));
        }
        cluster.run_for(SECOND / 2)?;
    }
    Ok(())
}

pub(super) fn read_again(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.judge.rewinds = false;
    cluster.judge.positions.clear();
    cluster.clients.read_again(cluster.partitions().into_iter());
    for id in cluster.partitions() {
        let deleted = cluster.judge.deletions.get(id);
        if !cluster.wait(CONVERGENCE_NS, |it| {
            it.judge.positions.get(&id) >= Some(&deleted.end())
        })? {
            return Err(Violation(format!(
                "{id}: a new consumer stays at {:?} of {}",
                cluster.judge.positions.get(&id),
                deleted.end()
            )));
        }
        let has_retention = cluster.plan.retains() || cluster.judge.requests.allows_expiry();
        if let Some(start) = cluster
            .judge
            .listed_starts
            .get(&id)
            .filter(|it| **it > deleted.requested() && !has_retention)
        {
            return Err(Violation(format!(
                "{id}: a consumer was sent to {start}, past records that nobody deleted"
            )));
        }
    }
    Ok(())
}
