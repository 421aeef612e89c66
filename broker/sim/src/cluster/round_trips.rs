//! Counts the round trips between brokers that an acknowledgement takes, on a healthy cluster under a steady load.

use ringfence_core::settings::tier;
use ringfence_engine::io::sim::Latency;
use ringfence_engine::types::{Offset, TopicId};
use ringfence_protocol::native::{CreateTopic, Move, ReassignRequest, Request};

use super::load::{self, Load};
use super::sickness::scenarios::ensure;
use super::topology::Topology;
use super::variant::names;
use super::{Cluster, MS, Plan, SECOND, Scenario};
use crate::Violation;

const ROUND_TRIP_NS: u64 = 20 * MS;
/// The mean of a disk, whose slowest sync takes 20 times as long.
const SYNC_NS: u64 = 100_000;
/// The mean time between two requests.
const PAUSE_NS: u64 = MS;
const WARM_UP_REQUESTS: usize = 50;
const SMALL_SEGMENTS: (&str, &str) = ("segment.bytes", "60000");
/// A replica copies this backlog through a port of 1 Gbit/s.
const BACKLOG_BATCHES: usize = 256;
const BACKLOG_BATCH_BYTES: usize = 128 << 10;
const MAX_CATCH_UP_NS: u64 = 8 * SECOND;
/// Between two batches of a busy backlog: 16 MB/s.
const BACKLOG_PAUSE_NS: u64 = 8 * MS;
const PORT_BYTES_PER_SECOND: u64 = 125_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Plain,
    Quorum,
    Memory,
    Compacted,
    Tiered,
    Retention,
    Transactional,
    /// Uses up a link's window, which must be refilled.
    LargeBatches,
    /// More bytes in a round trip than a fetch response holds.
    FullWindow,
    /// Another partition catches up on the same link.
    CatchUp,
    /// The same, while that partition takes writes too, which a nearer follower commits.
    BusyCatchUp,
}

impl Kind {
    fn settings(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Kind::Quorum => &[("commit.rule", "quorum")],
            Kind::Memory => &[("durability", "memory")],
            Kind::Compacted => &[SMALL_SEGMENTS, ("cleanup.policy", "compact")],
            Kind::Tiered => &[
                SMALL_SEGMENTS,
                (tier::ENABLE, "true"),
                ("local.retention.bytes", "5000"),
            ],
            Kind::Retention => &[SMALL_SEGMENTS, ("retention.bytes", "60000")],
            _ => &[],
        }
    }

    fn max_p99_ns(self) -> u64 {
        let tenths = match self {
            Kind::CatchUp => 15,
            Kind::BusyCatchUp => 20,
            _ => 12,
        };
        ROUND_TRIP_NS * tenths / 10 + 2 * SYNC_NS
    }

    /// The number of requests, and the bytes of each.
    fn load(self) -> (usize, usize) {
        match self {
            Kind::LargeBatches => (800, 32 << 10),
            Kind::FullWindow => (300, 256 << 10),
            Kind::Compacted | Kind::Tiered | Kind::Retention => (3_000, 500),
            _ => (1_000, 100),
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Case {
    name: &'static str,
    kind: Kind,
    pub(super) partitions: u32,
    pub(super) owners: u16,
}

const fn case(name: &'static str, kind: Kind, partitions: u32, owners: u16) -> Case {
    Case {
        name,
        kind,
        partitions,
        owners,
    }
}

/// Seed 1 takes the second one, so the seeds from there on reach the expensive ones last.
const CASES: [Case; 20] = [
    case("10000 partitions, 4 owners", Kind::Plain, 10_000, 4),
    case("one partition", Kind::Plain, 1, 1),
    case("large batches", Kind::LargeBatches, 1, 1),
    case("one partition, 4 owners", Kind::Plain, 1, 4),
    case("16 partitions", Kind::Plain, 16, 1),
    case("16 partitions, 4 owners", Kind::Plain, 16, 4),
    case("100 partitions", Kind::Plain, 100, 1),
    case("100 partitions, 4 owners", Kind::Plain, 100, 4),
    case("quorum", Kind::Quorum, 16, 1),
    case("memory", Kind::Memory, 16, 1),
    case("compacted", Kind::Compacted, 2, 1),
    case("tiered", Kind::Tiered, 2, 1),
    case("retention", Kind::Retention, 2, 1),
    case("transactional", Kind::Transactional, 16, 1),
    case("catch-up", Kind::CatchUp, 1, 1),
    case("busy catch-up", Kind::BusyCatchUp, 1, 1),
    case("full window", Kind::FullWindow, 1, 1),
    case("1000 partitions", Kind::Plain, 1_000, 1),
    case("1000 partitions, 4 owners", Kind::Plain, 1_000, 4),
    case("10000 partitions", Kind::Plain, 10_000, 1),
];

impl Case {
    pub(super) const NAMES: [&str; CASES.len()] = names!(CASES);

    pub(super) fn of(plan: &Plan) -> Option<Case> {
        (plan.scenario == Some(Scenario::RoundTrips))
            .then(|| *plan.choose(CASES.iter().map(|it| (it.name, it))))
    }

    pub(super) fn is_tiered(self) -> bool {
        self.kind == Kind::Tiered
    }
}

pub(super) fn topology() -> Topology {
    Topology::new("abc", ROUND_TRIP_NS).exact()
}

pub(super) fn disk_latency() -> Latency {
    Latency {
        sync: SYNC_NS,
        per_block: 300,
        ..Latency::default()
    }
}

pub(super) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    let case = Case::of(&cluster.plan).expect("the scenario has cases");
    let name = format!(
        "{:?}, partitions {}, owners {}",
        case.kind, case.partitions, case.owners
    );
    let latencies = measure(cluster, case).map_err(|it| Violation(format!("{name}: {it}")))?;
    let [p50, p99] = [50, 99].map(|percent| latencies[(latencies.len() - 1) * percent / 100]);
    let count = |nanos: u64| nanos as f64 / ROUND_TRIP_NS as f64;
    let report = format!(
        "{name}: p50 {:.2} and p99 {:.2} round trips",
        count(p50),
        count(p99)
    );
    let limit = case.kind.max_p99_ns();
    ensure(
        p99 <= limit,
        format_args!("{report}, above the limit of {:.2}", count(limit)),
    )?;
    cluster.summary.round_trips = Some(report);
    Ok(())
}

/// Returns the latencies in ascending order.
fn measure(cluster: &mut Cluster, case: Case) -> Result<Vec<u64>, Violation> {
    (cluster.healed, cluster.restarts_nodes) = (true, false);
    cluster.clients.only_retry();
    cluster.run_for(3 * SECOND)?;
    let (requests, bytes) = case.kind.load();
    let mut load = Load::new(
        cluster,
        load::topic("timed", case.partitions, case.kind.settings()),
        bytes,
    )?;
    if case.kind == Kind::Transactional {
        load.begin_transaction(cluster)?;
    }
    (0..WARM_UP_REQUESTS).try_for_each(|_| send(cluster, &mut load))?;
    load.finish(cluster)?;
    match case.kind {
        Kind::CatchUp | Kind::BusyCatchUp => send_during_catch_up(cluster, &mut load, case.kind)?,
        _ => (0..requests).try_for_each(|_| send(cluster, &mut load))?,
    }
    let latencies = load.finish(cluster)?;
    ensure(cluster.has_in_sync(3), "a replica is out of sync")?;
    ensure(
        is_exercised(cluster, &load, case.kind),
        "the topic's settings had no effect",
    )?;
    Ok(latencies)
}

fn send(cluster: &mut Cluster, load: &mut Load) -> Result<(), Violation> {
    load.send(cluster)?;
    let pause = cluster.jitter.between(1, 2 * PAUSE_NS);
    cluster.run_for(pause)
}

fn is_exercised(cluster: &Cluster, load: &Load, kind: Kind) -> bool {
    let at = load.first_partition();
    let mut processes = cluster.hosts.values().filter_map(|host| host.process.as_ref());
    match kind {
        Kind::Quorum => load.record(cluster).has_voters(),
        Kind::Tiered => cluster.tiering.bytes(at) > 0,
        Kind::Compacted => processes.all(|it| it.total(|stats| stats.cleaner_removed_records.get()) > 0),
        Kind::Retention => processes.all(|it| it.view(at).is_some_and(|view| view.log_start > Offset(0))),
        _ => true,
    }
}

/// Adds a third replica to a long partition with the same leader, and sends until that is in sync.
fn send_during_catch_up(cluster: &mut Cluster, load: &mut Load, kind: Kind) -> Result<(), Violation> {
    let replicas = Vec::from_iter(load.record(cluster).replicas);
    let topic = CreateTopic {
        replication_factor: 0,
        assignment: vec![replicas[..2].to_vec()],
        ..load::topic("backlog", 0, &[])
    };
    let mut backlog = Load::new(cluster, topic, BACKLOG_BATCH_BYTES)?;
    (0..BACKLOG_BATCHES).try_for_each(|_| send(cluster, &mut backlog))?;
    backlog.finish(cluster)?;
    let topology = cluster.network.topology.as_mut().expect("the scenario has one");
    topology.port(replicas[2]).bytes_per_second = Some(PORT_BYTES_PER_SECOND);
    if kind == Kind::BusyCatchUp {
        // The new replica then always trails the high watermark, however soon its disk takes the records.
        topology.port(replicas[1]).zone = topology.port(replicas[0]).zone;
    }
    let request = ReassignRequest {
        topic: "backlog".to_owned(),
        moves: vec![Move {
            partition: 0,
            replicas,
        }],
    };
    load::administer(cluster, Request::Reassign(request), TopicId::default());
    let (began_at, mut writes_at) = (cluster.now, cluster.now);
    while backlog.record(cluster).isr.len() < 3 {
        ensure(
            cluster.now < began_at + MAX_CATCH_UP_NS,
            "the new replica does not catch up",
        )?;
        if kind == Kind::BusyCatchUp && cluster.now >= writes_at {
            backlog.send(cluster)?;
            writes_at += BACKLOG_PAUSE_NS;
        }
        send(cluster, load)?;
    }
    cluster
        .summary
        .faults
        .insert("ms of catching up", (cluster.now - began_at) / MS);
    Ok(())
}
