//! Consumer groups in a simulated cluster: acknowledged commits survive, and a partition has one owner at a time.
//! With transactions, producers and `read_committed` consumers take the place of the members.

mod auditor;
mod hoarder;
mod last_upload;
mod ledger;
mod members;
mod scenarios;
mod shares;
mod stored;
mod transactions;
mod writer;

use std::collections::BTreeMap;

use ringfence_core::coordinator;
use ringfence_core::frontend::KAFKA_LISTENER;
use ringfence_engine::io::fault::{Fault, FaultKind, When};
use ringfence_engine::io::sim::Crash;
use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_protocol::native::{CreateTopic, NodeId, Request};

use super::{CONVERGENCE_NS, Cluster, MS, SECOND};
use crate::Violation;
use hoarder::Hoard;
use members::{Member, Next, Owners};
pub use scenarios::Transactions;
pub(super) use transactions::{SMALL_CLEANER_BYTES, first_producer_epoch};

/// The partition of the offsets topic that faults are aimed at. In most runs it is the only one.
const OFFSETS: PartitionId = PartitionId {
    topic: TopicId([99; 16]),
    index: 0,
};
const STEP_NS: u64 = 5 * MS;
const TIMEOUT_NS: u64 = 2 * SECOND;

/// Short sessions and small memory budgets.
pub(super) const SETTINGS: [(&str, &str); 7] = [
    ("group.memory.bytes", "262144"),
    ("transaction.memory.bytes", "131072"),
    ("group.min.session.timeout.ms", "100"),
    ("group.initial.rebalance.delay.ms", "50"),
    ("group.consumer.session.timeout.ms", "3000"),
    ("offsets.commit.timeout.ms", "1000"),
    ("offsets.retention.check.interval.ms", "200"),
];

struct Client {
    member: Member,
    wire: Option<u64>,
    /// The leader of `target` when the wire was opened.
    node: NodeId,
    /// The partition to whose leader the wire leads.
    target: PartitionId,
    is_waiting: bool,
    /// When the client sends its next request, or when the pending one times out.
    due: u64,
    succeeded_at: u64,
}

impl Client {
    fn new(member: Member) -> Client {
        Client {
            target: member.target(),
            member,
            wire: None,
            node: NodeId(0),
            is_waiting: false,
            due: 0,
            succeeded_at: 0,
        }
    }
}

pub(super) struct GroupRun<'a> {
    cluster: &'a mut Cluster,
    clients: Vec<Client>,
    owners: Owners,
    /// The highest leader epochs that transactional clients have seen.
    leader_epochs: BTreeMap<PartitionId, u32>,
}

impl GroupRun<'_> {
    pub(super) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
        let mut run = GroupRun {
            cluster,
            clients: Member::all().map(Client::new).collect(),
            owners: Owners::default(),
            leader_epochs: BTreeMap::new(),
        };
        run.create_offsets_topic()?;
        run.begin_environment()?;
        if run.cluster.plan.has_share_group {
            return run.run_share_group();
        }
        if let Some(scenario) = run.cluster.plan.transactions {
            run.run_transactions(scenario)?;
            if run.cluster.plan.insists_on("last upload") {
                return run.delete_behind_transaction();
            }
            return run.fill_budget(Hoard::TransactionalIds);
        }
        for _ in 0..run.cluster.plan.faults {
            run.cluster.rng.next_fault();
            for _ in 0..run.cluster.rng.between(20, 300) {
                run.step()?;
            }
            super::store::act(&mut run)?;
            run.inject_random_fault(OFFSETS);
            // A deletion makes all partitions of the offsets topic sweep their groups at once.
            if run.cluster.plan.offsets_partitions() > 1 {
                run.replace_scratch();
            }
        }
        run.cluster.heal();
        let healed = run.cluster.now;
        while let Some(stuck) = run
            .clients
            .iter()
            .find(|client| client.succeeded_at < healed + SECOND)
        {
            if run.cluster.now > healed + CONVERGENCE_NS {
                return Err(Violation(format!(
                    "the healed cluster does not serve {:?}",
                    stuck.member
                )));
            }
            run.step()?;
        }
        run.fill_budget(Hoard::Groups)
    }

    fn create_offsets_topic(&mut self) -> Result<(), Violation> {
        let mut topic = coordinator::topic::creation(ringfence_protocol::topic_name::OFFSETS_TOPIC, 3);
        topic.partitions = self.cluster.plan.offsets_partitions();
        self.create_topic(topic, OFFSETS.topic)
    }

    /// With small segments.
    fn create_topic(&mut self, mut topic: CreateTopic, id: TopicId) -> Result<(), Violation> {
        let deadline = self.cluster.now + CONVERGENCE_NS;
        let sizes = topic.settings.iter_mut();
        sizes
            .filter(|setting| setting.key == "segment.bytes")
            .for_each(|setting| setting.value = "4096".to_owned());
        while self.cluster.record(PartitionId { topic: id, index: 0 }).is_none() {
            if self.cluster.now > deadline {
                return Err(Violation(format!("{} is not created", topic.name)));
            }
            self.cluster.control.administer(
                self.cluster.now_at(NodeId(0)),
                Request::CreateTopic(topic.clone()),
                id,
            );
            self.cluster.run_for(100 * MS)?;
        }
        Ok(())
    }

    fn partition_of(&self, group: &str) -> PartitionId {
        PartitionId {
            index: coordinator::topic::index_of(group, self.cluster.plan.offsets_partitions()),
            ..OFFSETS
        }
    }

    fn leader(&self, partition: PartitionId) -> Option<NodeId> {
        self.cluster
            .record(partition)?
            .leader
            .filter(|node| self.cluster.is_up(*node))
    }

    fn inject_random_fault(&mut self, victim: PartitionId) {
        super::sickness::act(self.cluster);
        super::tiering::faults::act(self.cluster);
        let (coordinator, cluster) = (self.leader(victim), &mut *self.cluster);
        let nodes: Vec<NodeId> = cluster.hosts.keys().copied().collect();
        let other = *cluster.rng.pick(&nodes);
        match (coordinator, cluster.rng.below(10)) {
            (Some(node), 0..3) => {
                cluster.count("coordinator crashed");
                let kind = *cluster.rng.pick(&[Crash::Kill, Crash::Power]);
                cluster.crash(node, kind);
                cluster.start(node);
            }
            (Some(node), 3) => {
                cluster.count("coordinator isolated");
                nodes
                    .iter()
                    .for_each(|other| cluster.network.fail_link(node, *other));
                cluster.isolated.insert(node);
            }
            (Some(node), 4) => {
                cluster.count("coordinator stopped");
                cluster.begin_shutdown(node);
            }
            (Some(_), 5) => {
                cluster.count("hanging disk");
                cluster.inject_journal_fault(
                    other,
                    Fault::new(FaultKind::Stall(1_500 * MS), When::From(0)).at_most(1),
                );
            }
            (Some(_), 6) => {
                cluster.count("member paused");
                let number = cluster.rng.index(self.clients.len());
                self.disconnect(number, 4 * SECOND);
            }
            _ => {
                cluster.count("links healed");
                cluster.network.heal(cluster.now);
                cluster.isolated.clear();
                nodes.iter().for_each(|node| cluster.start(*node));
            }
        }
    }

    fn step(&mut self) -> Result<(), Violation> {
        self.step_for(STEP_NS)
    }

    fn step_for(&mut self, nanos: u64) -> Result<(), Violation> {
        self.cluster.run_for(nanos)?;
        for (wire, frame) in std::mem::take(&mut self.cluster.group_arrivals) {
            let Some(number) = self.clients.iter().position(|client| client.wire == Some(wire)) else {
                continue;
            };
            self.observe_queue(number);
            let client = &mut self.clients[number];
            match frame
                .map(|frame| client.member.receive(&frame[4..], &mut self.owners))
                .transpose()?
            {
                None | Some(Next::FindCoordinator) => self.disconnect(number, 20 * MS),
                Some(next) => {
                    (client.is_waiting, client.due) = (
                        false,
                        self.cluster.now + self.cluster.jitter.between(0, client.member.longest_pause()),
                    );
                    client.succeeded_at =
                        if next == Next::Served { self.cluster.now } else { client.succeeded_at };
                    self.cluster.summary.acknowledged += u64::from(next == Next::Committed);
                }
            }
        }
        for number in 0..self.clients.len() {
            let client = &mut self.clients[number];
            let is_due = client.due <= self.cluster.now;
            // A deposed coordinator cannot know that a member lost its partitions, so the member must ask the current
            // one.
            if client.member.notices_takeover(&self.owners) || (is_due && client.is_waiting) {
                self.disconnect(number, 0);
            } else if is_due {
                self.send(number);
            }
        }
        Ok(())
    }

    fn disconnect(&mut self, number: usize, pause: u64) {
        let client = &mut self.clients[number];
        if let Some(wire) = client.wire.take() {
            self.cluster.network.lose_from_client(wire);
            self.cluster.network.close_from_client(self.cluster.now, wire);
        }
        client.member.disconnected(&mut self.owners);
        (client.is_waiting, client.due) = (false, self.cluster.now + pause);
    }

    fn send(&mut self, number: usize) {
        let member = &self.clients[number].member;
        let target = member
            .group()
            .map_or(member.target(), |group| self.partition_of(&group));
        if std::mem::replace(&mut self.clients[number].target, target) != target {
            self.disconnect(number, 0);
        }
        if self.clients[number].wire.is_none() {
            self.clients[number].node = self.leader(target).unwrap_or(NodeId(0));
        }
        self.observe_queue(number);
        let Some(wire) = self.clients[number].wire.or_else(|| self.connect(target)) else {
            return self.disconnect(number, 50 * MS);
        };
        let (client, now) = (&mut self.clients[number], self.cluster.now);
        let frame = client.member.request(&mut self.cluster.jitter, &mut self.owners);
        self.cluster.network.send_from_client(now, wire, frame);
        (client.wire, client.is_waiting, client.due) = (Some(wire), true, now + TIMEOUT_NS);
    }

    fn connect(&mut self, partition: PartitionId) -> Option<u64> {
        // Like Kafka's clients, they ignore older metadata, which a restored store has for a moment.
        if partition.topic == ledger::TOPIC_ID {
            let epoch = self.cluster.record(partition)?.leader_epoch;
            let highest = self.leader_epochs.entry(partition).or_default();
            *highest = (epoch >= *highest).then_some(epoch)?;
        }
        let node = self.misrouted(partition).or_else(|| self.leader(partition))?;
        let conn = self.cluster.incoming_conn(node, true);
        let wire = self.cluster.network.dial((node, conn));
        self.cluster.accept(node, conn, KAFKA_LISTENER);
        Some(wire)
    }
}
