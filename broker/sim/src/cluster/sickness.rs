//! Brokers that are slow, paused or cut off for a while, and an operator who toggles `commit.rule`.
//!
//! It has its own generator, so that a seed's other faults stay as they are.

pub(super) mod scenarios;

use std::collections::{BTreeMap, BTreeSet};

use ringfence_core::settings::COMMIT_RULE;
use ringfence_engine::io::fault::{Fault, FaultKind, When};
use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::TopicId;
use ringfence_protocol::native::{AlterTopic, NodeId, Request, Setting};

use super::{Cluster, MS, Plan, SECOND};

/// The longest probation of a slow broker, which a healed cluster may still have to wait out.
const MAX_PROBATION_NS: u64 = 320 * SECOND;
/// A shard's pings to four peers, and their responses.
const PINGS_PER_SECOND: u64 = 48;

pub(super) struct Sickness {
    rng: Rng,
    is_on: bool,
    /// By node: when its process runs again.
    paused: BTreeMap<NodeId, u64>,
    /// By node: when its local metadata is synced. Commands to its shards wait for that.
    syncing: BTreeMap<NodeId, u64>,
}

impl Sickness {
    pub(super) fn new(plan: Plan) -> Sickness {
        Sickness {
            rng: Rng::new(plan.seed.rotate_left(23) ^ 0x51c4),
            is_on: plan.evicts_slow_brokers(),
            paused: BTreeMap::new(),
            syncing: BTreeMap::new(),
        }
    }

    /// Nothing happens on the node before this time.
    pub(super) fn resumes_at(&self, node: NodeId) -> u64 {
        self.paused.get(&node).copied().unwrap_or(0)
    }

    pub(super) fn synced_at(&self, node: NodeId) -> u64 {
        self.syncing.get(&node).copied().unwrap_or(0)
    }

    pub(super) fn on_crash(&mut self, node: NodeId) {
        self.paused.remove(&node);
        self.syncing.remove(&node);
    }

    pub(super) fn max_probation(&self) -> u64 {
        if self.is_on { MAX_PROBATION_NS } else { 0 }
    }

    pub(super) fn pings_per_second(&self, shards: u64) -> u64 {
        if self.is_on { shards * PINGS_PER_SECOND } else { 0 }
    }
}

/// Performs a random action between two faults.
pub(super) fn act(cluster: &mut Cluster) {
    if !cluster.sickness.is_on {
        return;
    }
    let (nodes, rng) = (cluster.nodes(), &mut cluster.sickness.rng);
    let (node, delay, duration) = (
        *rng.pick(&nodes),
        rng.between(20, 120) * MS,
        rng.between(50, 1_500) * MS,
    );
    // While a wiped node is in the ISR, the others must not leave it.
    let is_safe = cluster.data_lost.is_empty() && cluster.is_up(node);
    match cluster.sickness.rng.below(16) {
        0 if is_safe => slow_disk(cluster, node, delay, duration / MS / 4),
        1 if is_safe => slow_network(cluster, node, delay),
        2 | 3 if is_safe => pause(cluster, node, duration),
        4 if is_safe => cut_off(cluster, node),
        5 if is_safe => {
            cluster.count("slow metadata sync");
            let until = cluster.sickness.synced_at(node).max(cluster.now + duration);
            cluster.sickness.syncing.insert(node, until);
        }
        choice @ 6..9 if cluster.plan.has_quorum() => {
            set_commit_rule(cluster, [Some("isr"), Some("quorum"), None][choice as usize - 6]);
        }
        // The other faults would seldom leave a full ISR, which a quorum needs.
        9..12 if cluster.plan.has_quorum() => {
            cluster.network.heal(cluster.now);
            cluster.isolated.clear();
            nodes.iter().for_each(|node| cluster.start(*node));
        }
        _ => {}
    }
    if cluster.slow_broker().is_some() {
        cluster.count("fault beside a slow broker");
    }
    if (cluster.topics().iter()).any(|topic| topic.partitions.iter().any(|it| it.has_voters())) {
        cluster.count("fault among voters");
    }
}

pub(super) fn slow_disk(cluster: &mut Cluster, node: NodeId, delay: u64, writes: u64) {
    cluster.count("slow disk");
    cluster.inject_journal_fault(
        node,
        Fault::new(FaultKind::Stall(delay), When::From(0)).at_most(writes),
    );
}

fn peers(cluster: &Cluster, node: NodeId) -> impl Iterator<Item = NodeId> + use<> {
    cluster.nodes().into_iter().filter(move |other| *other != node)
}

/// Until the links are healed.
pub(super) fn slow_network(cluster: &mut Cluster, node: NodeId, delay: u64) {
    cluster.count("slow network");
    peers(cluster, node).for_each(|other| cluster.network.slow(node, other, delay));
}

/// It still reaches the controller and the clients.
pub(super) fn cut_off(cluster: &mut Cluster, node: NodeId) {
    cluster.count("network partition");
    for other in peers(cluster, node) {
        cluster.network.fail_link(node, other);
        cluster.network.fail_link(other, node);
    }
}

pub(super) fn pause(cluster: &mut Cluster, node: NodeId, duration: u64) {
    cluster.count("paused broker");
    let until = cluster.sickness.resumes_at(node).max(cluster.now + duration);
    cluster.sickness.paused.insert(node, until);
    cluster.network.hold_until(node, until);
}

/// For all topics. `None` leaves it to the brokers' default.
fn set_commit_rule(cluster: &mut Cluster, value: Option<&str>) {
    cluster.count("commit rule changed");
    for topic in cluster.topics() {
        let setting = |value: &str| Setting {
            key: COMMIT_RULE.to_owned(),
            value: value.to_owned(),
        };
        let request = Request::AlterTopic(AlterTopic {
            name: topic.name,
            set: Vec::from_iter(value.map(setting)),
            unset: Vec::from_iter(value.is_none().then(|| COMMIT_RULE.to_owned())),
        });
        cluster
            .control
            .administer(cluster.now_at(NodeId(0)), request, TopicId::default());
        cluster.flush_controller();
    }
}

impl Cluster {
    /// Describes a partition whose voters differ, which a full ISR does not rule out.
    pub(super) fn lagging_voter(&self) -> Option<String> {
        self.partitions().into_iter().find_map(|at| {
            let record = self.record(at).filter(|it| it.has_voters())?;
            let view = |node: &NodeId| self.hosts[node].process.as_ref()?.view(at);
            let ends = BTreeSet::from_iter(record.isr.iter().map(|node| {
                view(node).map(|it| ((it.log_end > it.log_start).then_some(it.epoch), it.durable_end))
            }));
            (ends.len() > 1).then(|| format!("the voters of {at} end at {ends:?}"))
        })
    }

    /// The broker that any shard takes for slow.
    pub(super) fn slow_broker(&self) -> Option<ringfence_protocol::slow_broker::SlowBroker> {
        let running = self.hosts.values().filter_map(|host| host.process.as_ref());
        (running.flat_map(super::Process::stats)).find_map(|stats| stats.latencies().verdict)
    }
}
