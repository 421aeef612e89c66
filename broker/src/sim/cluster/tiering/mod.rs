//! Tiered storage in a simulated cluster: the settings, the requests to the bucket, and the checks at the end of a run.

mod bucket;
pub(super) mod scenario;

use ringfence_engine::types::ShardId;

pub(super) use self::bucket::Bucket;
use self::bucket::Fate;
use super::mailbox::Delivery;
use super::{CONVERGENCE_NS, Cluster, MS, Plan, SECOND, SimEvent};
use crate::core::message::Message;
use crate::core::tier::{Op, TierError};
use crate::core::tuning::TierTuning;
use crate::settings::tier;
use crate::sim::{Violation, batch};

pub(super) const TUNING: TierTuning = TierTuning {
    chunk_bytes: 12_000,
    object_bytes: 30_000,
    page_entries: 2,
    sweep_ms: 4_000,
    mark_ms: 86_400_000,
    purge_ms: 3_000,
    settle_ms: 300,
};

pub(super) fn broker_settings(plan: Plan) -> impl Iterator<Item = (&'static str, &'static str)> {
    [
        (tier::URL, "file:///simulated"),
        ("remote.storage.memory.bytes", "262144"),
    ]
    .into_iter()
    .filter(move |_| plan.is_tiered())
}

pub(super) fn topic_settings(
    plan: Plan,
    local_limit: (&'static str, &'static str),
) -> impl Iterator<Item = (&'static str, &'static str)> {
    [(tier::ENABLE, "true"), local_limit]
        .into_iter()
        .filter(move |_| plan.is_tiered())
}

/// On its way to the bucket. It takes effect even if its process has died.
pub(super) struct Request {
    node: u32,
    generation: u64,
    shard: ShardId,
    token: u64,
    op: Op,
    fate: Fate,
}

pub(super) fn submit(cluster: &mut Cluster, (node, shard): (u32, ShardId), token: u64, op: Op) {
    let (fate, delay) = cluster.bucket.draw(cluster.now, cluster.healed);
    if let Fate::Lost | Fate::Late = fate {
        *cluster.summary.faults.entry("bucket request failed").or_default() += 1;
        let failure = Message::BucketDone(token, Box::new(Err(TierError::Bucket("timed out".to_owned()))));
        cluster.post(50 * MS, node, Delivery::from_control(shard, failure));
    }
    if fate != Fate::Lost {
        cluster.schedule(
            delay,
            SimEvent::Bucket(Request {
                node,
                generation: cluster.hosts[&node].generation,
                shard,
                token,
                op,
                fate,
            }),
        );
    }
}

pub(super) fn complete(
    cluster: &mut Cluster,
    Request {
        node,
        generation,
        shard,
        token,
        op,
        fate,
    }: Request,
) {
    if let Op::Get(_, Some(_)) = op {
        *cluster.summary.faults.entry("download").or_default() += 1;
    }
    let result = cluster.bucket.apply(op, fate);
    if fate != Fate::Late && cluster.is_running(node, generation) {
        cluster.post(
            MS,
            node,
            Delivery::from_control(shard, Message::BucketDone(token, Box::new(result))),
        );
    }
}

/// In the healed cluster, the bucket holds the promised records and nothing else, and consumers can read them all.
pub(super) fn finish(cluster: &mut Cluster) -> Result<(), Violation> {
    for id in cluster.partitions() {
        let bytes = cluster.bucket.records(id)?;
        let records = batch::records(&bytes);
        cluster
            .judge
            .consumed(id, records.first().map_or(0, |it| it.offset.0), &records)?;
    }
    read_again(cluster)?;
    let deadline = cluster.now + CONVERGENCE_NS / 3;
    let topics = Vec::from_iter(cluster.client_topics().map(|(id, _)| id));
    // A restore of the store may have lost a deletion.
    while let Some(key) = cluster.bucket.orphan(&topics, cluster.judge.expects_strays)? {
        if cluster.now > deadline {
            return Err(Violation(format!("the bucket keeps the orphan {key}")));
        }
        cluster.run_for(SECOND / 2)?;
    }
    Ok(())
}

fn read_again(cluster: &mut Cluster) -> Result<(), Violation> {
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
