//! A crowd meets a leader with one small budget, while both followers stall for longer than it takes to notice a lock.
//!
//! Consumers wait for the producers, and some clients leave in the middle of a request. Every request must get its response, the
//! leader must stay, and its memory must remain near the budget.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, ProduceRequest};
use ringfence_core::frontend::KAFKA_LISTENER;
use ringfence_core::stats::ShardStats;
use ringfence_engine::formats::batch::{BatchBuilder, NewRecord};
use ringfence_engine::io::NetEvent;
use ringfence_engine::io::fault::{Fault, FaultKind, When};
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::{CreateTopic, NodeId};

use super::load::{self, Connection, PRODUCE_VERSION};
use super::sickness::scenarios::ensure;
use super::topology::Topology;
use super::variant::names;
use super::{Cluster, EPOCH_MS, MS, Plan, SECOND, Scenario};
use crate::Violation;
use crate::kafka::{self, text, topic_name};

const TOPIC: &str = "crowded";
const LEADER: NodeId = NodeId(1);
const FOLLOWERS: [NodeId; 2] = [NodeId(2), NodeId(3)];
const PARTITIONS: usize = 4;
const PRODUCERS: usize = 120;
/// With so many, one of four shards gets more requests than the lowest `queued.max.requests`.
const SMALL_REQUESTS_EACH: usize = 5;
const CONSUMERS: usize = 40;
const QUITTERS: usize = 8;
const VALUE_BYTES: usize = 20_000;
const FETCH_VERSION: i16 = 12;
const STALL_NS: u64 = 7 * SECOND;
/// Well below the wait of the consumers.
const PATIENCE_NS: u64 = 20 * SECOND;

const SHARD_BYTES: u64 = 128 << 10;
/// What a paused connection may add to that.
const BACKLOG_BYTES: u64 = 8 << 10;
const FEW_BYTES: &[(&str, &str)] = &[
    ("message.max.bytes", "30000"),
    ("socket.request.max.bytes", "65536"),
    ("max.in.flight.bytes.per.connection", "65536"),
    ("queued.max.request.bytes", "131072"),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    ShardBytes,
    /// All clients have one address, which may use half of the shard's bytes.
    AddressShare,
    /// The consumers' fetches are large enough to take all of the shard's bytes.
    LongPolls,
    ShardRequests,
    ConnectionRequests,
    ParkedFetches,
    ForwardedBytes,
}

#[derive(Clone, Copy)]
struct MemoryLimit {
    name: &'static str,
    kind: Kind,
    settings: &'static [(&'static str, &'static str)],
}

const fn budget(
    name: &'static str,
    kind: Kind,
    settings: &'static [(&'static str, &'static str)],
) -> MemoryLimit {
    MemoryLimit { name, kind, settings }
}

const BUDGETS: [MemoryLimit; 7] = [
    budget(
        "forwarded bytes and small store",
        Kind::ForwardedBytes,
        &[("forward.max.bytes", "65536")],
    ),
    budget("bytes of a shard", Kind::ShardBytes, FEW_BYTES),
    budget("share of an address", Kind::AddressShare, FEW_BYTES),
    budget("long polls", Kind::LongPolls, FEW_BYTES),
    budget(
        "requests of a shard",
        Kind::ShardRequests,
        &[("queued.max.requests", "100")],
    ),
    budget(
        "requests of a connection",
        Kind::ConnectionRequests,
        &[("max.in.flight.requests.per.connection", "1")],
    ),
    budget(
        "parked fetches",
        Kind::ParkedFetches,
        &[("queued.max.fetches", "4")],
    ),
];
pub(super) const BUDGET_NAMES: [&str; BUDGETS.len()] = names!(BUDGETS);
pub(super) const OWNERS: [&str; 2] = ["four owners", "one owner"];
pub(super) const RULES: [&str; 2] = ["isr", "quorum"];

fn budget_of(plan: &Plan) -> Option<MemoryLimit> {
    (plan.scenario == Some(Scenario::Crowd)).then(|| plan.choose(BUDGETS.map(|it| (it.name, it))))
}

pub(super) fn settings(plan: &Plan) -> &'static [(&'static str, &'static str)] {
    budget_of(plan).map_or(&[], |it| it.settings)
}

pub(super) fn owners(plan: &Plan) -> Option<u16> {
    budget_of(plan).map(|_| plan.choose(OWNERS.into_iter().zip([4, 1])))
}

pub(super) fn has_small_store(plan: &Plan) -> bool {
    budget_of(plan).is_some_and(|it| it.kind == Kind::ForwardedBytes)
}

/// Without one, a single owner would forward nothing.
pub(super) fn connection_shards(plan: &Plan) -> u16 {
    has_small_store(plan).into()
}

pub(super) fn topology() -> Topology {
    Topology::new("abc", MS)
}

fn produce(partition: usize, bytes: usize) -> ProduceRequest {
    let (mut batch, value) = (BatchBuilder::new(), vec![1; bytes]);
    let record = NewRecord {
        timestamp: EPOCH_MS,
        value: Some(&value),
        ..NewRecord::default()
    };
    batch.push(record).expect("one record fits");
    let batch = batch.finish().expect("it has a record");
    load::produce_request(TOPIC, (partition % PARTITIONS) as i32, batch)
}

/// It waits for the first record.
fn long_poll(partition: usize, padding: usize) -> FetchRequest {
    let partition = FetchPartition::default()
        .with_partition((partition % PARTITIONS) as i32)
        .with_partition_max_bytes(1);
    let topic = FetchTopic::default()
        .with_topic(topic_name(TOPIC))
        .with_partitions(vec![partition]);
    FetchRequest::default()
        .with_max_wait_ms(60_000)
        .with_min_bytes(1)
        .with_rack_id(text(&"r".repeat(padding)))
        .with_topics(vec![topic])
}

fn total(cluster: &Cluster, metric: impl Fn(&ShardStats) -> u64) -> u64 {
    cluster.hosts[&LEADER]
        .process
        .as_ref()
        .map_or(0, |it| it.total(metric))
}

struct Crowd {
    kind: Kind,
    first: PartitionId,
    producers: Vec<Connection>,
    consumers: Vec<Connection>,
    /// Refusals, and fetches that ended early.
    turned_away: u64,
    most_paused: u64,
    most_bytes: u64,
}

impl Crowd {
    fn dial(&self, cluster: &mut Cluster) -> u64 {
        let host = match self.kind {
            Kind::AddressShare => [10, 0, 0, 1],
            _ => [127, 0, 0, 1],
        };
        let conn = cluster.incoming_conn(LEADER, true);
        let wire = cluster.network.dial((LEADER, conn));
        cluster.network.control_flow(wire);
        let (listener, peer) = (KAFKA_LISTENER, (host, 9).into());
        cluster.step_net(LEADER, conn, NetEvent::Accepted { conn, listener, peer });
        wire
    }

    fn connect(&self, cluster: &mut Cluster) -> Connection {
        let wire = self.dial(cluster);
        Connection::on(cluster, wire)
    }

    fn add_consumers(&mut self, cluster: &mut Cluster) {
        let padding = if self.kind == Kind::LongPolls { VALUE_BYTES } else { 0 };
        for number in 0..CONSUMERS {
            let mut consumer = self.connect(cluster);
            consumer.send(cluster, FETCH_VERSION, &long_poll(number, padding));
            self.consumers.push(consumer);
        }
    }

    fn add_producers(&mut self, cluster: &mut Cluster, count: usize) {
        let (requests, bytes) = match self.kind {
            Kind::ShardRequests | Kind::ConnectionRequests | Kind::ParkedFetches => {
                (SMALL_REQUESTS_EACH, 100)
            }
            _ => (2, VALUE_BYTES),
        };
        for number in 0..count {
            let (mut producer, request) = (self.connect(cluster), produce(number, bytes));
            (0..requests).for_each(|_| producer.send(cluster, PRODUCE_VERSION, &request));
            self.producers.push(producer);
        }
    }

    /// Their connections must end while the budget is still used up.
    fn lose_quitters(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        let before = total(cluster, |it| it.connections.get());
        let mut half =
            kafka::encode(0, PRODUCE_VERSION, &produce(0, VALUE_BYTES)).expect("it has these fields");
        half.truncate(VALUE_BYTES / 2);
        for _ in 0..QUITTERS {
            let wire = self.dial(cluster);
            cluster.network.send_from_client(cluster.now, wire, half.clone());
            cluster.network.close_from_client(cluster.now, wire);
        }
        (0..150).try_for_each(|_| self.step(cluster).map(drop))?;
        ensure(
            total(cluster, |it| it.connections.get()) <= before,
            "closed connections stay while they are paused",
        )
    }

    /// Lets 10 ms pass, and returns the number of requests without a response.
    fn step(&mut self, cluster: &mut Cluster) -> Result<usize, Violation> {
        cluster.run_for(10 * MS)?;
        self.most_paused = self
            .most_paused
            .max(total(cluster, |it| it.paused_connections.get()));
        self.most_bytes = self.most_bytes.max(total(cluster, |it| it.held_bytes.get()));
        self.check_leader(cluster)?;
        for producer in &mut self.producers {
            while let Some((response, _)) = producer.receive::<ProduceRequest>(cluster, PRODUCE_VERSION) {
                let error =
                    ResponseError::try_from_code(response.responses[0].partition_responses[0].error_code);
                let may_refuse = |it: ResponseError| self.kind == Kind::ForwardedBytes && it.is_retriable();
                ensure(
                    error.is_none_or(may_refuse),
                    format_args!("a producer gets {error:?}"),
                )?;
                self.turned_away += u64::from(error.is_some());
                cluster.summary.acknowledged += u64::from(error.is_none());
            }
        }
        for consumer in &mut self.consumers {
            if let Some((response, _)) = consumer.receive::<FetchRequest>(cluster, FETCH_VERSION) {
                let part = &response.responses[0].partitions[0];
                ensure(
                    part.error_code == 0,
                    format_args!("a consumer gets error {}", part.error_code),
                )?;
                self.turned_away += u64::from(part.records.as_ref().is_none_or(|it| it.is_empty()));
            }
        }
        let mut all = self.producers.iter().chain(&self.consumers);
        ensure(
            all.clone().all(|it| !it.is_closed(cluster)),
            "the leader closes a connection",
        )?;
        Ok(all.by_ref().map(Connection::in_flight).sum())
    }

    fn check_leader(&self, cluster: &mut Cluster) -> Result<(), Violation> {
        let has_moved = |it: &Cluster| load::leader(it, self.first).is_ok_and(|leader| leader != LEADER);
        if total(cluster, |it| it.shard_locked.get()) > 0 {
            let outcome = if cluster.wait(5 * SECOND, has_moved)? {
                "has given up its leadership"
            } else {
                "keeps leading"
            };
            return Err(Violation(format!("a shard is locked, and {outcome}")));
        }
        ensure(!has_moved(cluster), "the leader has changed")
    }

    fn await_responses(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        let deadline = cluster.now + PATIENCE_NS;
        while let left @ 1.. = self.step(cluster)? {
            ensure(
                cluster.now < deadline,
                format_args!("{left} requests get no response"),
            )?;
        }
        Ok(())
    }

    fn check_budget(&self, cluster: &Cluster) -> Result<(), Violation> {
        let was_reached = match self.kind {
            Kind::ParkedFetches | Kind::LongPolls | Kind::ForwardedBytes => self.turned_away > 0,
            _ => self.most_paused > 0,
        };
        ensure(was_reached, "the crowd does not reach the budget")?;
        let shards = cluster.all_shards(LEADER).len() as u64;
        let allowed = 2 * SHARD_BYTES * shards + BACKLOG_BYTES * (PRODUCERS + CONSUMERS) as u64;
        ensure(
            settings(&cluster.plan) != FEW_BYTES || self.most_bytes <= allowed,
            format_args!(
                "the leader holds {} bytes, far beyond its budget",
                self.most_bytes
            ),
        )
    }
}

pub(super) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    (cluster.healed, cluster.restarts_nodes) = (true, false);
    cluster.clients.only_retry();
    cluster.run_for(SECOND)?;
    let rule = cluster.plan.choose(RULES.map(|it| (it, it)));
    let topic = CreateTopic {
        replication_factor: 0,
        assignment: vec![[&[LEADER][..], &FOLLOWERS].concat(); PARTITIONS],
        ..load::topic(TOPIC, 0, &[("commit.rule", rule)])
    };
    let mut crowd = Crowd {
        kind: budget_of(&cluster.plan).expect("this is its scenario").kind,
        first: load::create(cluster, topic)?,
        producers: Vec::new(),
        consumers: Vec::new(),
        turned_away: 0,
        most_paused: 0,
        most_bytes: 0,
    };
    let has_voters = cluster.record(crowd.first).is_some_and(|it| it.has_voters());
    ensure(has_voters == (rule == "quorum"), "the commit rule has no effect")?;
    crowd.add_consumers(cluster);
    crowd.step(cluster)?;

    for node in FOLLOWERS {
        cluster.inject_journal_fault(node, Fault::new(FaultKind::Stall(STALL_NS), When::From(0)));
    }
    crowd.add_producers(cluster, PRODUCERS);
    crowd.step(cluster)?;
    crowd.lose_quitters(cluster)?;
    for node in FOLLOWERS {
        cluster.process(node).expect("it runs").disk.clear_faults();
    }
    crowd.await_responses(cluster)?;
    crowd.check_budget(cluster)?;
    crowd.add_producers(cluster, 1);
    crowd.await_responses(cluster)?;
    let report = format!(
        "{:?}: {} connections paused, {} KiB held, {} requests turned away",
        crowd.kind,
        crowd.most_paused,
        crowd.most_bytes >> 10,
        crowd.turned_away
    );
    cluster.summary.round_trips = Some(report);
    Ok(())
}
