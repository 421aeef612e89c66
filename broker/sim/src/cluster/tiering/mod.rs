//! Tiered storage in a simulated cluster: the settings, and the requests to the buckets.

pub(super) mod backups;
mod bucket;
pub(super) mod checks;
pub(super) mod faults;
pub(super) mod inherited;
mod ledger;
pub(super) mod missed_trim;
pub(super) mod mistakes;
pub(super) mod scenario;
mod service;
pub(super) mod uneven_batches;
mod wrong_bucket;

use ringfence_core::limits::tuning::TierTuning;
use ringfence_core::mailbox::Message;
use ringfence_core::settings::tier::{self, COPY_DISABLE};
use ringfence_core::tier::claim::{Etcd, Site};
use ringfence_core::tier::{Manifest, Op, TierError};
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::{PartitionId, ShardId};
use ringfence_protocol::native::{self, AlterTopic, NodeId, Setting};

use self::bucket::Bucket;
use self::faults::Faults;
use self::inherited::InheritedStarts;
use self::ledger::Ledger;
use self::service::{Fate, Service};
use self::wrong_bucket::WrongBucket;
use super::mailbox::Delivery;
use super::{Cluster, MS, Plan, Scenario, SimEvent};
use crate::Violation;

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
    .chain(delete_delay(plan).map(|it| (tier::GRACE, it)))
    .filter(move |_| plan.is_tiered())
}

/// Without one, the grace period outlasts the run.
fn delete_delay(plan: Plan) -> Option<&'static str> {
    match plan.scenario {
        Some(Scenario::RestoredTopic) => Some(mistakes::GRACE_MS),
        Some(Scenario::OrdinaryDay) => Some("1500"),
        Some(_) => Some("0"),
        None if plan.insists_on("last upload") => None,
        None => [Some("0"), Some("1500"), None][(plan.seed / 3 % 3) as usize],
    }
}

pub(super) fn topic_settings(
    plan: Plan,
    local_limit: (&'static str, &'static str),
) -> impl Iterator<Item = (&'static str, &'static str)> {
    [(tier::ENABLE, "true"), local_limit]
        .into_iter()
        .filter(move |_| plan.is_tiered())
}

pub(super) struct Tiering {
    bucket: Bucket,
    service: Service,
    wrong: Option<WrongBucket>,
    faults: Faults,
    inherited: InheritedStarts,
    ledger: Ledger,
    /// The brokers that start now are copies, on other hosts and with another store.
    is_copy: bool,
    /// Each broker names the store's member on its own host. A failing controller may then make one look like a copy for a moment.
    has_local_etcd: bool,
    violation: Option<Violation>,
}

impl Tiering {
    pub(super) fn new(plan: Plan) -> Tiering {
        let begins_wrong = plan.scenario == Some(Scenario::WrongBucket);
        let grace_ms = delete_delay(plan).map_or(tier::DEFAULT_GRACE_MS, |it| it.parse().expect("a number"));
        Tiering {
            bucket: Bucket::default(),
            service: Service::new(plan),
            wrong: begins_wrong
                .then(|| WrongBucket::new(NodeId(1 + (plan.seed % 3) as u32), Bucket::default())),
            faults: Faults::new(plan),
            inherited: InheritedStarts::default(),
            ledger: Ledger::new(grace_ms),
            is_copy: false,
            has_local_etcd: plan.scenario == Some(Scenario::OrdinaryDay),
            violation: None,
        }
    }

    pub(super) fn verdict(&mut self) -> Result<(), Violation> {
        self.violation.take().map_or_else(|| self.bucket.verdict(), Err)
    }

    pub(super) fn site(&self, node: NodeId) -> Site {
        let domain = if self.is_copy { "staging" } else { "production" };
        let member = if self.has_local_etcd { node } else { NodeId(0) };
        Site {
            host_name: format!("node-{node}"),
            address: format!("node-{node}.{domain}:9192"),
            path: "/data".to_owned(),
            etcd: Some(Etcd {
                endpoints: vec![format!("etcd-{member}.{domain}:2379")],
                prefix: String::new(),
            }),
            ..Site::default()
        }
    }

    /// Of a partition's records in the bucket.
    pub(super) fn bytes(&self, id: PartitionId) -> u64 {
        self.bucket.manifest(id).map_or(0, Manifest::bytes)
    }

    fn remove_wrong_bucket(&mut self) -> Result<(), Violation> {
        self.wrong.take().map_or(Ok(()), |it| it.check_untouched())
    }
}

/// On its way to the bucket. It takes effect even if its process has died.
pub(super) struct Request {
    node: NodeId,
    generation: u64,
    shard: ShardId,
    token: u64,
    op: Op,
    fate: Fate,
}

pub(super) fn submit(cluster: &mut Cluster, (node, shard): (NodeId, ShardId), token: u64, op: Op) {
    if op.is_change() {
        ledger::observe(cluster);
        if cluster.tiering.is_copy {
            cluster.tiering.violation = Some(Violation(format!("node {node} of a copy changes the bucket")));
        }
    }
    // It always responds, because a replica may give up waiting for a bucket that does not.
    if let Some(wrong) = cluster.tiering.wrong.as_mut().filter(|it| it.node() == node) {
        let done = Message::BucketDone(token, Box::new(wrong.apply(&op)));
        return cluster.post(5 * MS, node, Delivery::from_control(shard, done));
    }
    let (fate, delay) = cluster.tiering.service.draw(cluster.now, node, cluster.healed);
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
    let result = cluster
        .tiering
        .service
        .serve(&mut cluster.tiering.bucket, op, fate);
    for (id, next) in cluster.tiering.bucket.take_removed() {
        if let Err(violation) = ledger::check_removal(cluster, id, next) {
            cluster.tiering.violation = Some(violation);
        }
    }
    if fate != Fate::Late && cluster.is_running(node, generation) {
        cluster.post(
            MS,
            node,
            Delivery::from_control(shard, Message::BucketDone(token, Box::new(result))),
        );
    }
}

/// Restarts a broker with another bucket than the cluster's.
fn restart_with(cluster: &mut Cluster, node: NodeId, bucket: Bucket) {
    cluster.crash(node, Crash::Kill);
    cluster.tiering.wrong = Some(WrongBucket::new(node, bucket));
    cluster.start(node);
}

fn alteration(topic: &str, settings: &[(&str, &str)]) -> native::Request<BufSlice> {
    let set = settings.iter().map(|&(key, value)| Setting {
        key: key.to_owned(),
        value: value.to_owned(),
    });
    native::Request::AlterTopic(AlterTopic {
        name: topic.to_owned(),
        set: set.collect(),
        unset: Vec::new(),
    })
}
