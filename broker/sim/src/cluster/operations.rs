//! Routine operations on a healthy cluster under a steady load: the longest acknowledgement in round trips, and what clients see.
//!
//! Four brokers are a round trip apart, and the controller is beside one of them.

mod consumer;
mod coordinated;
mod others;
mod producer;
mod steps;

use ringfence_core::settings::Config;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::sim::Latency;
use ringfence_engine::types::TopicId;
use ringfence_protocol::native::balance::BalanceRequest;
use ringfence_protocol::native::{
    AddPartitions, CreateTopic, ElectRequest, ElectionKind, Move, NodeId, ReassignRequest, Request,
};

use self::others::{Company, Others};
use self::producer::Producer;
use super::sickness::scenarios::ensure;
use super::sickness::{slow_disk, slow_network};
use super::topology::Topology;
use super::variant::names;
use super::{Cluster, MS, Plan, SECOND, Scenario, load};
use crate::Violation;

const ROUND_TRIP_NS: u64 = 20 * MS;
/// Between two threads, or between a broker and the controller on its host.
pub(super) const LOCAL_NS: u64 = 50_000;
pub(super) const ETCD_WRITE_NS: u64 = MS;
/// The slowest of the [disks](super::round_trips::disk_latency).
const SYNC_NS: u64 = 2 * MS;
/// Of the disks in the operations with a backlog.
const SLOW_SYNC_NS: u64 = 10 * MS;
/// The limit of a write at a handover, in tenths of a round trip.
const HANDOVER_TENTHS: u64 = 35;
const POLL_NS: u64 = 100_000;
const PAUSE_NS: u64 = 4 * MS;
const RECORD_BYTES: usize = 100;
const LARGE_BYTES: usize = 128 << 10;
/// The replicas of the partitions that take the steady load. Further ones hold a backlog.
const PLACES: [[u32; 3]; 4] = [[1, 2, 3], [2, 3, 1], [3, 1, 2], [1, 3, 2]];
const BACKLOG_PARTITIONS: u32 = 60;
const BURST_PORT_BYTES_PER_SECOND: u64 = 25_000_000;
/// Longer than one announcement of a handover lasts.
const LAG_NS: u64 = 3 * SECOND;
const LAG_PORT_BYTES_PER_SECOND: u64 = 8_000_000;
/// What a sick disk or link adds.
const SICK_NS: u64 = 80 * MS;
/// Longer than a leader holds its writes.
const LATE_WRITE_NS: u64 = 3 * SECOND;

type Timeline = fn(&mut Run<'_>) -> Result<(), Violation>;

#[derive(Clone, Copy)]
pub(super) struct Operation {
    name: &'static str,
    /// The limit of the longest write, besides its syncs and a write to etcd.
    round_trip_tenths: u64,
    hands_over: bool,
    has_backlog: bool,
    /// Off where followers have slow links on purpose, and must stay in the ISR.
    evicts: bool,
    company: Company,
    timeline: Timeline,
}

const fn handover(name: &'static str, timeline: Timeline) -> Operation {
    Operation {
        hands_over: true,
        round_trip_tenths: HANDOVER_TENTHS,
        company: Company::Coordinators,
        ..in_place(name, timeline)
    }
}

/// Writes are held until the followers have caught up.
const fn behind_burst(name: &'static str, timeline: Timeline) -> Operation {
    Operation {
        round_trip_tenths: 10 * (LAG_NS + SECOND) / ROUND_TRIP_NS,
        evicts: false,
        company: Company::Nobody,
        ..handover(name, timeline)
    }
}

/// Every leader stays.
const fn in_place(name: &'static str, timeline: Timeline) -> Operation {
    Operation {
        name,
        round_trip_tenths: 30,
        hands_over: false,
        has_backlog: false,
        evicts: true,
        company: Company::Nobody,
        timeline,
    }
}

/// Their number is odd, so that consecutive seeds pair each with both numbers of owners.
const OPERATIONS: [Operation; 17] = [
    Operation {
        // A successor that has restarted must read it from its disk.
        company: Company::History,
        ..handover("rolling restart", restart_in_turn)
    },
    handover("preferred election", elect_in_turn),
    handover("move of a leader", |run| {
        run.reassign(|[_, second, third]| vec![NodeId(4), second, third])
    }),
    handover("drain", drain),
    handover("rebalance", rebalance),
    Operation {
        company: Company::Consumers,
        ..in_place("move", |run| {
            run.reassign(|[leader, second, _]| vec![leader, second, NodeId(4)])
        })
    },
    Operation {
        company: Company::Consumers,
        // A write may meet another that is in flight.
        round_trip_tenths: 10 + 10 * 2 * SICK_NS / ROUND_TRIP_NS,
        ..in_place("eviction of a follower", evict_follower)
    },
    in_place("added partitions", add_partitions),
    Operation {
        has_backlog: true,
        ..in_place("added replica", add_replica)
    },
    Operation {
        has_backlog: true,
        ..in_place("rejoin", rejoin)
    },
    in_place("busy rejoin", rejoin_beside_load),
    Operation {
        // The time that 6 MB take, twice: the acknowledgement waits in the same queue as the record.
        round_trip_tenths: 10 + 2 * 10 * 6_000_000 * SECOND / BURST_PORT_BYTES_PER_SECOND / ROUND_TRIP_NS,
        ..in_place("burst", burst)
    },
    behind_burst("drain behind a burst", |run| {
        run.add_bulk()?;
        run.leave_followers_behind()?;
        drain(run)
    }),
    behind_burst("election behind a burst", |run| {
        run.add_bulk()?;
        run.reassign(|[first, second, third]| vec![second, third, first])?;
        run.leave_followers_behind()?;
        elect(run)?;
        run.run_for(LAG_NS)
    }),
    Operation {
        round_trip_tenths: HANDOVER_TENTHS + 4 * 10 * SICK_NS / ROUND_TRIP_NS,
        ..handover("eviction of a slow disk", |run| {
            slow_disk(run.cluster, NodeId(1), SICK_NS, u64::MAX);
            await_eviction(run)
        })
    },
    Operation {
        round_trip_tenths: HANDOVER_TENTHS + 6 * 10 * SICK_NS / ROUND_TRIP_NS,
        ..handover("eviction of a slow link", |run| {
            slow_network(run.cluster, NodeId(1), SICK_NS);
            await_eviction(run)
        })
    },
    Operation {
        // The election may wait for another write to the store.
        round_trip_tenths: 2 * 10 * LATE_WRITE_NS / ROUND_TRIP_NS,
        company: Company::Nobody,
        ..handover("late election", elect_late)
    },
];

impl Operation {
    pub(super) const NAMES: [&str; OPERATIONS.len()] = names!(OPERATIONS);

    fn of(plan: &Plan) -> Operation {
        *plan.choose(OPERATIONS.iter().map(|it| (it.name, it)))
    }

    fn allowance_ns(self) -> u64 {
        if self.has_backlog {
            // A write may meet another that is in flight.
            2 * (SLOW_SYNC_NS + SYNC_NS)
        } else {
            3 * SYNC_NS + ETCD_WRITE_NS
        }
    }
}

pub(super) const OWNERS: [&str; 2] = ["one owner", "four owners"];
pub(super) const RULES: [&str; 2] = ["commits wait for all", "commits wait for a quorum"];
pub(super) const CONTROLLERS: [&str; 4] = [
    "controller on 1",
    "controller on 2",
    "controller on 3",
    "controller on 4",
];
/// The second needs more than 4 MiB per round trip, and takes the simulator much longer.
pub(super) const LINKS: [&str; 2] = ["narrow link", "wide link"];

pub(super) fn topology() -> Topology {
    Topology::new("abcd", ROUND_TRIP_NS).exact()
}

/// Reads take as long as syncs where a history is loaded, because the simulator counts no CPU time.
pub(super) fn disk_latency(plan: &Plan) -> Latency {
    let usual = super::round_trips::disk_latency();
    match Operation::of(plan).company {
        Company::History => Latency {
            read: SYNC_NS,
            ..usual
        },
        _ => usual,
    }
}

pub(super) fn owners(plan: &Plan) -> Option<u16> {
    (plan.scenario == Some(Scenario::Operations)).then(|| plan.choose(OWNERS.into_iter().zip([1, 4])))
}

pub(super) fn evicts_slow_brokers(plan: &Plan) -> bool {
    plan.scenario == Some(Scenario::Operations) && Operation::of(plan).evicts
}

/// How long a message between a node and the controller takes. `None` in other scenarios, which draw it.
pub(super) fn control_delay(plan: &Plan, node: NodeId) -> Option<u64> {
    (plan.scenario == Some(Scenario::Operations))
        .then(|| if plan.has(CONTROLLERS[node.0 as usize - 1]) { LOCAL_NS } else { ROUND_TRIP_NS / 2 })
}

/// A cluster with two steady producers, of which the second uses `acks=1`.
struct Run<'a> {
    cluster: &'a mut Cluster,
    producers: [Producer; 2],
    others: Others,
    writes_at: u64,
    /// A third producer of large batches, with the pause between two of them and the time of the next.
    bulk: Option<(Producer, u64, u64)>,
}

pub(super) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    let (operation, plan) = (Operation::of(&cluster.plan), cluster.plan);
    let variants = [&OWNERS[..], &RULES, &CONTROLLERS].concat();
    let variants: Vec<_> = variants.into_iter().filter(|it| plan.has(it)).collect();
    let name = format!("{}, {}", operation.name, variants.join(", "));
    let report = measure(cluster, operation).map_err(|it| Violation(format!("{name}: {it}")))?;
    cluster.summary.round_trips = Some(format!("{name}: {report}"));
    Ok(())
}

fn measure(cluster: &mut Cluster, operation: Operation) -> Result<String, Violation> {
    (cluster.healed, cluster.restarts_nodes) = (true, false);
    cluster.clients.only_retry();
    cluster.run_for(3 * SECOND)?;
    let mut run = Run::new(cluster, operation)?;
    run.run_for(300 * MS)?;
    run.run_until("all clients are served", |run| run.others.are_steady())?;
    run.forget_waits();
    run.others.begin_timing(run.cluster)?;
    (operation.timeline)(&mut run)?;
    run.run_for(SECOND)?;
    run.finish()?;
    let producers = run.producers.iter().chain(run.bulk.iter().map(|(it, ..)| it));
    let (mut longest, mut redirections, mut disconnections) = (0, 0, 0);
    for producer in producers {
        producer.check_logs(run.cluster)?;
        longest = longest.max(producer.longest_ns);
        (redirections, disconnections) = (
            redirections + producer.redirections,
            disconnections + producer.disconnections,
        );
    }
    let count = |nanos: u64| nanos as f64 / ROUND_TRIP_NS as f64;
    let report = format!(
        "the longest write takes {:.2} round trips; {redirections} are sent to a new leader, and {disconnections} meet a stopped broker",
        count(longest)
    );
    let limit = operation.round_trip_tenths * ROUND_TRIP_NS / 10 + operation.allowance_ns();
    ensure(
        longest <= limit,
        format_args!("{report}; that is above the limit of {:.2}", count(limit)),
    )?;
    ensure(
        (redirections > 0) == operation.hands_over,
        format_args!("{report}, which the operation does not explain"),
    )?;
    let processes = run
        .cluster
        .hosts
        .values()
        .filter_map(|host| host.process.as_ref());
    let dropped: u64 = processes
        .map(|it| it.total(|stats| stats.dropped_push_bytes.get()))
        .sum();
    // A follower that stops, or that a move removes, discards what is on its way.
    ensure(
        dropped < LARGE_BYTES as u64,
        format_args!("followers discard {dropped} bytes"),
    )?;
    Ok(report + &run.others.report(run.cluster.now, operation)?)
}

fn topic(plan: &Plan, name: &str, places: impl Iterator<Item = Vec<NodeId>>) -> CreateTopic {
    let rule = plan.choose(RULES.into_iter().zip([None, Some(("commit.rule", "quorum"))]));
    CreateTopic {
        replication_factor: 0,
        assignment: places.map(nodes).collect(),
        ..load::topic(name, 0, rule.as_slice())
    }
}

fn nodes(replicas: Vec<NodeId>) -> Vec<NodeId> {
    replicas.into_iter().collect()
}

impl<'a> Run<'a> {
    fn new(cluster: &'a mut Cluster, operation: Operation) -> Result<Run<'a>, Violation> {
        let plan = cluster.plan;
        let places = |backlog: u32| {
            // Node 3 leads nothing where it is to be stopped or starved without a handover.
            let stays = matches!(
                operation.name,
                "rejoin" | "busy rejoin" | "burst" | "eviction of a follower"
            );
            let places = PLACES.map(|it| if stays && it[0] == 3 { PLACES[0] } else { it });
            places
                .into_iter()
                .chain((0..backlog).map(|_| PLACES[0]))
                .map(|nodes| nodes.map(NodeId).to_vec())
        };
        let backlog = if operation.has_backlog { BACKLOG_PARTITIONS } else { 0 };
        let producers = [
            Producer::new(cluster, topic(&plan, "timed", places(backlog)), -1)?,
            Producer::new(cluster, topic(&plan, "unreplicated", places(0)), 1)?,
        ];
        Ok(Run {
            others: Others::new(cluster, operation.company, &producers[0])?,
            writes_at: cluster.now,
            cluster,
            producers,
            bulk: None,
        })
    }

    fn forget_waits(&mut self) {
        self.producers.iter_mut().for_each(|it| it.longest_ns = 0);
    }

    fn poll(&mut self) -> Result<usize, Violation> {
        self.cluster.run_for(POLL_NS)?;
        let steps = self.others.poll(self.cluster);
        let producers = self
            .producers
            .iter_mut()
            .chain(self.bulk.iter_mut().map(|(it, ..)| it));
        producers
            .map(|it| it.poll(self.cluster).map(|()| it.in_flight()))
            .chain([steps])
            .sum()
    }

    fn step(&mut self) -> Result<(), Violation> {
        if self.cluster.now >= self.writes_at {
            self.writes_at = self.cluster.now + self.cluster.jitter.between(1, 2 * PAUSE_NS);
            for producer in &mut self.producers {
                let partition = self.cluster.jitter.index(PLACES.len()) as u32;
                producer.write(self.cluster, partition, RECORD_BYTES)?;
            }
        }
        if let Some((producer, pause, at)) = self.bulk.as_mut().filter(|(.., at)| *at <= self.cluster.now) {
            *at += *pause;
            producer.write(self.cluster, 0, LARGE_BYTES)?;
        }
        self.others.proceed(self.cluster)?;
        self.poll().map(drop)
    }

    fn run_for(&mut self, nanos: u64) -> Result<(), Violation> {
        let end = self.cluster.now + nanos;
        while self.cluster.now < end {
            self.step()?;
        }
        Ok(())
    }

    fn run_until(&mut self, what: &str, is_met: impl Fn(&Run<'_>) -> bool) -> Result<(), Violation> {
        let end = self.cluster.now + 20 * SECOND;
        while !is_met(self) {
            ensure(
                self.cluster.now < end,
                format_args!("it does not happen that {what}"),
            )?;
            self.run_for(10 * MS)?;
        }
        Ok(())
    }

    /// Waits for all responses.
    fn finish(&mut self) -> Result<(), Violation> {
        let end = self.cluster.now + 20 * SECOND;
        while self.poll()? > 0 {
            ensure(self.cluster.now < end, "a write gets no response")?;
        }
        Ok(())
    }

    /// Waits until no replica is moving or out of sync, and any quorum has had time to begin.
    fn settle(&mut self) -> Result<(), Violation> {
        self.run_for(100 * MS)?;
        self.run_until("all replicas are in sync", |run| {
            let mut records = run
                .cluster
                .topics()
                .into_iter()
                .flat_map(|topic| topic.partitions);
            records.all(|it| it.isr.len() == it.replicas.len() && !it.is_moving())
        })?;
        self.run_for(700 * MS)
    }

    fn administer(&mut self, request: impl Fn(String, TopicId) -> Request<BufSlice>) {
        let producers = self.producers.iter().chain(self.bulk.iter().map(|(it, ..)| it));
        let topics = producers.map(|it| (it.name.clone(), it.first.topic));
        for (name, id) in topics.chain(self.others.topics.iter().cloned()) {
            load::administer(self.cluster, request(name, id), TopicId::default());
        }
    }

    /// Changes the three replicas of each partition.
    fn reassign(&mut self, change: impl Fn([NodeId; 3]) -> Vec<NodeId>) -> Result<(), Violation> {
        let topics = self.cluster.topics();
        self.administer(|name, id| {
            let topic = topics.iter().filter(|it| it.id == id);
            let moves = (0..)
                .zip(topic.flat_map(|it| &it.partitions))
                .map(|(partition, record)| Move {
                    partition,
                    replicas: nodes(change(record.replicas[..].try_into().expect("three replicas"))),
                });
            Request::Reassign(ReassignRequest {
                topic: name,
                moves: moves.collect(),
            })
        });
        self.settle()
    }

    fn stop(&mut self, node: NodeId) -> Result<(), Violation> {
        self.cluster.begin_shutdown(node);
        self.run_until("the broker stops", |run| !run.cluster.is_up(node))
    }

    /// Writes 24 MB to the further partitions, which is not timed. All disks are slow from then on.
    fn build_backlog(&mut self) -> Result<(), Violation> {
        for partition in (0..3 * BACKLOG_PARTITIONS).map(|it| PLACES.len() as u32 + it / 3) {
            self.producers[0].write(self.cluster, partition, LARGE_BYTES)?;
            self.run_for(MS)?;
        }
        self.finish()?;
        for node in self.cluster.nodes() {
            slow_disk(self.cluster, node, SLOW_SYNC_NS, u64::MAX);
        }
        self.run_for(SECOND)?;
        self.forget_waits();
        Ok(())
    }

    fn limit_port(&mut self, node: NodeId, bytes_per_second: u64) {
        let topology = self
            .cluster
            .network
            .topology
            .as_mut()
            .expect("the scenario has one");
        topology.port(node).bytes_per_second = Some(bytes_per_second);
    }

    /// Adds a producer with `acks=1` that writes nothing by itself.
    fn add_bulk(&mut self) -> Result<(), Violation> {
        self.bulk = Some((self.bulk_producer(1)?, 0, u64::MAX));
        Ok(())
    }

    /// Has the bulk producer's leader acknowledge what its followers need [`LAG_NS`] for.
    fn leave_followers_behind(&mut self) -> Result<(), Violation> {
        for node in [2, 3] {
            self.limit_port(NodeId(node), LAG_PORT_BYTES_PER_SECOND);
        }
        let (producer, ..) = self.bulk.as_mut().expect("it was added");
        for _ in 0..LAG_PORT_BYTES_PER_SECOND * LAG_NS / SECOND / LARGE_BYTES as u64 {
            producer.write(self.cluster, 0, LARGE_BYTES)?;
        }
        self.run_until("the burst is acknowledged", |run| {
            run.bulk.iter().all(|(it, ..)| it.in_flight() == 0)
        })
    }

    fn bulk_producer(&mut self, acks: i16) -> Result<Producer, Violation> {
        self.finish()?;
        let topic = topic(
            &self.cluster.plan,
            "bulk",
            std::iter::once(PLACES[0].map(NodeId).into()),
        );
        Producer::new(self.cluster, topic, acks)
    }
}

fn restart_in_turn(run: &mut Run<'_>) -> Result<(), Violation> {
    (1..=3).map(NodeId).try_for_each(|node| {
        run.stop(node)?;
        run.run_for(200 * MS)?;
        run.cluster.start(node);
        run.settle()
    })
}

fn elect_in_turn(run: &mut Run<'_>) -> Result<(), Violation> {
    (0..3).try_for_each(|_| {
        run.reassign(|[first, second, third]| vec![second, third, first])?;
        elect(run)
    })
}

fn elect(run: &mut Run<'_>) -> Result<(), Violation> {
    run.administer(|name, _| {
        Request::Elect(ElectRequest {
            kind: ElectionKind::Preferred,
            topic: name,
            partitions: Vec::new(),
        })
    });
    run.settle()
}

/// The store takes so long that the leaders end their holds. Writes are then in doubt, but none that was acknowledged is lost.
fn elect_late(run: &mut Run<'_>) -> Result<(), Violation> {
    run.reassign(|[first, second, third]| vec![second, third, first])?;
    run.producers.iter_mut().for_each(|it| it.retries_failover = true);
    run.cluster.control.write_ns = LATE_WRITE_NS;
    elect(run)?;
    run.run_until("the preferred replicas lead", |run| {
        let mut records = run
            .cluster
            .topics()
            .into_iter()
            .flat_map(|topic| topic.partitions);
        records.all(|it| it.leader == it.replicas.first().copied())
    })?;
    run.cluster.control.write_ns = ETCD_WRITE_NS;
    Ok(())
}

fn await_eviction(run: &mut Run<'_>) -> Result<(), Violation> {
    run.run_until("the slow broker leads nothing", |run| {
        let mut records = run
            .cluster
            .topics()
            .into_iter()
            .flat_map(|topic| topic.partitions);
        records.all(|it| it.leader.is_some_and(|leader| leader != NodeId(1)))
    })
}

fn balance(run: &mut Run<'_>, request: BalanceRequest) {
    run.cluster
        .control
        .balance(run.cluster.now_at(NodeId(0)), request);
    run.cluster.flush_controller();
}

fn drain(run: &mut Run<'_>) -> Result<(), Violation> {
    balance(
        run,
        BalanceRequest::Drain {
            node: NodeId(1),
            force: false,
        },
    );
    run.run_until("the broker leads nothing", |run| {
        let status = run.cluster.control.balance_status();
        status.is_some_and(|it| it.broker(NodeId(1)).is_some_and(|it| it.leaders == 0))
    })
}

fn evict_follower(run: &mut Run<'_>) -> Result<(), Violation> {
    slow_disk(run.cluster, NodeId(3), SICK_NS, u64::MAX);
    run.run_until("the follower is evicted", |run| {
        let record = run.cluster.record(run.producers[0].first);
        record.is_some_and(|it| !it.isr.contains(&NodeId(3)))
    })
}

fn rebalance(run: &mut Run<'_>) -> Result<(), Violation> {
    let stock = Config::default();
    run.cluster.control.configure_balancer(stock.balance);
    balance(run, BalanceRequest::Rebalance { throttle: None });
    run.run_for(200 * MS)?;
    run.run_until("the rebalance ends", |run| {
        run.cluster
            .control
            .balance_status()
            .is_some_and(|it| !it.rebalancing)
    })
}

fn add_partitions(run: &mut Run<'_>) -> Result<(), Violation> {
    run.administer(|name, _| {
        Request::AddPartitions(AddPartitions {
            name,
            total: 64,
            assignment: Vec::new(),
            validate_only: false,
        })
    });
    run.settle()?;
    run.producers[0].write(run.cluster, 63, RECORD_BYTES)
}

fn add_replica(run: &mut Run<'_>) -> Result<(), Violation> {
    run.build_backlog()?;
    run.reassign(|[first, second, third]| vec![first, second, third, NodeId(4)])
}

fn rejoin(run: &mut Run<'_>) -> Result<(), Violation> {
    run.stop(NodeId(3))?;
    run.build_backlog()?;
    run.cluster.start(NodeId(3));
    run.settle()
}

/// One partition takes 0.6 of the link to a replica that is half a second behind.
fn rejoin_beside_load(run: &mut Run<'_>) -> Result<(), Violation> {
    let link = run
        .cluster
        .plan
        .choose(LINKS.into_iter().zip([40_000_000, 400_000_000]));
    let producer = run.bulk_producer(-1)?;
    run.stop(NodeId(3))?;
    run.limit_port(NodeId(3), link);
    run.bulk = Some((
        producer,
        LARGE_BYTES as u64 * SECOND / (link * 6 / 10),
        run.cluster.now,
    ));
    run.run_for(500 * MS)?;
    run.forget_waits();
    run.bulk.iter_mut().for_each(|(it, ..)| it.longest_ns = 0);
    run.cluster.start(NodeId(3));
    run.settle()
}

/// One partition gets 24 MB much faster than the links carry them.
fn burst(run: &mut Run<'_>) -> Result<(), Violation> {
    let mut producer = run.bulk_producer(1)?;
    [2, 3]
        .map(NodeId)
        .into_iter()
        .for_each(|node| run.limit_port(node, BURST_PORT_BYTES_PER_SECOND));
    for _ in 0..24_000_000 / LARGE_BYTES {
        producer.write(run.cluster, 0, LARGE_BYTES)?;
        run.step()?;
        producer.poll(run.cluster)?;
    }
    run.run_for(SECOND)
}
