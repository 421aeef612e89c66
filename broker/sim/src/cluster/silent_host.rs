//! A host goes silent without closing its connections, or only seems to. Three brokers in three zones have the server's default timeouts.

use kafka_protocol::messages::ProduceRequest;
use ringfence_core::controller::Controller;
use ringfence_engine::formats::batch::{BatchBuilder, NewRecord};
use ringfence_engine::io::sim::SimDisk;
use ringfence_protocol::native::{CreateTopic, NodeId};

use super::controller_host::LEASE_NS;
use super::load::{self, Connection, PRODUCE_VERSION};
use super::operations::{ETCD_WRITE_NS, LOCAL_NS, OWNERS, RULES};
use super::sickness::scenarios::{ensure, records};
use super::sickness::{cut_off, pause, slow_disk};
use super::topology::Topology;
use super::variant::names;
use super::{Cluster, EPOCH_MS, MS, Plan, SECOND, Scenario};
use crate::Violation;

const TOPIC: &str = "timed";
/// The limits of the longest write, and of the same when the host is the controller's.
const LIMIT_NS: u64 = SECOND;
const CONTROLLER_LIMIT_NS: u64 = 1_500 * MS;
/// Longer than a lease and a session.
const OUTAGE_NS: u64 = 4 * SECOND;
/// The session that a controller gives its own broker.
const SHORT_SESSION_NS: u64 = 500 * MS;
/// From a witness's first read to the next controller's first write, the server makes this many calls to etcd, one after the other.
const ETCD_CALLS: u64 = 18;
/// And a broker may pause this long before it dials that controller.
const REDIAL_NS: u64 = 100 * MS;

pub(super) struct Incident {
    name: &'static str,
    /// Returns the longest write, if it is timed.
    timeline: fn(&mut Cluster) -> Result<Option<u64>, Violation>,
}

const INCIDENTS: [Incident; 7] = [
    Incident {
        name: "silent broker",
        timeline: silence_broker,
    },
    Incident {
        name: "silent controller",
        timeline: silence_controller,
    },
    Incident {
        name: "brief pauses",
        timeline: |cluster| pause_in_turn(cluster, &[350]),
    },
    Incident {
        name: "growing pauses",
        timeline: |cluster| pause_in_turn(cluster, &[350, 350, 500, 700]),
    },
    Incident {
        name: "broken link",
        timeline: |cluster| keep_controller(cluster, break_link),
    },
    Incident {
        name: "lost witness",
        timeline: |cluster| keep_controller(cluster, lose_witness),
    },
    Incident {
        name: "busy return",
        timeline: return_to_busy_disk,
    },
];

impl Incident {
    pub(super) const NAMES: [&str; INCIDENTS.len()] = names!(INCIDENTS);
}

pub(super) const DISTANCES: [&str; 2] = ["1 ms apart", "20 ms apart"];

fn round_trip_ns(plan: &Plan) -> u64 {
    plan.choose(DISTANCES.into_iter().zip([MS, 20 * MS]))
}

pub(super) fn topology(plan: &Plan) -> Topology {
    Topology::new("abc", round_trip_ns(plan)).exact()
}

pub(super) fn owners(plan: &Plan) -> Option<u16> {
    (plan.scenario == Some(Scenario::SilentHost)).then(|| plan.choose(OWNERS.into_iter().zip([1, 4])))
}

/// How long a message between a node and the controller takes. `None` in other scenarios.
pub(super) fn control_delay(cluster: &Cluster, node: NodeId) -> Option<u64> {
    (cluster.plan.scenario == Some(Scenario::SilentHost))
        .then(|| if node == cluster.control.host() { LOCAL_NS } else { round_trip_ns(&cluster.plan) / 2 })
}

/// How long it takes to replace a controller, with etcd in another zone. `None` in other scenarios.
pub(super) fn election_ns(plan: &Plan) -> Option<u64> {
    (plan.scenario == Some(Scenario::SilentHost))
        .then(|| ETCD_CALLS * (round_trip_ns(plan) + ETCD_WRITE_NS) + REDIAL_NS)
}

pub(super) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    let plan = cluster.plan;
    let incident = plan.choose(INCIDENTS.iter().map(|it| (it.name, it)));
    let variants = [&Incident::NAMES[..], &OWNERS, &RULES, &DISTANCES].concat();
    let name = variants
        .into_iter()
        .filter(|it| plan.has(it))
        .collect::<Vec<_>>()
        .join(", ");
    (cluster.healed, cluster.restarts_nodes) = (true, false);
    cluster.clients.only_retry();
    cluster.expect("all brokers are in session", |it| it.control.live() == 3)?;
    let rule = plan.choose(RULES.into_iter().zip([None, Some(("commit.rule", "quorum"))]));
    let topic = CreateTopic {
        replication_factor: 0,
        assignment: [[1, 2, 3], [2, 3, 1], [3, 1, 2]]
            .map(|it| it.map(NodeId).to_vec())
            .into(),
        ..load::topic(TOPIC, 0, rule.as_slice())
    };
    load::create(cluster, topic)?;
    cluster.expect("all replicas are in sync", |it| it.has_in_sync(3))?;
    write(cluster, &cluster.nodes(), LIMIT_NS)?;
    // Past the brokers' start, and to any phase of their pings and heartbeats.
    let wait = 6 * SECOND + cluster.jitter.below(SECOND);
    cluster.run_for(wait)?;
    let has_quorum = records(cluster).iter().any(|it| it.has_voters());
    ensure(has_quorum == rule.is_some(), "the commit rule does not apply")?;
    let longest = (incident.timeline)(cluster).map_err(|it| Violation(format!("{name}: {it}")))?;
    cluster.summary.round_trips = longest.map(|it| format!("{name}: the longest write takes {} ms", it / MS));
    Ok(())
}

/// One of the two brokers beside the controller's.
fn bystander(cluster: &Cluster) -> NodeId {
    NodeId(cluster.control.host().0 % 3 + 1)
}

fn send(cluster: &mut Cluster, connection: &mut Connection, partition: i32) {
    let mut batch = BatchBuilder::new();
    let record = NewRecord {
        timestamp: EPOCH_MS,
        ..NewRecord::default()
    };
    batch.push(record).expect("one record fits");
    let request = load::produce_request(TOPIC, partition, batch.finish().expect("it has a record"));
    connection.send(cluster, PRODUCE_VERSION, &request);
}

/// Offers a write for each partition to the `nodes`, until one acknowledges it. Returns how long the last one takes.
fn write(cluster: &mut Cluster, nodes: &[NodeId], limit: u64) -> Result<u64, Violation> {
    let (began_at, mut attempts) = (cluster.now, Vec::new());
    for (partition, node) in (0..3).flat_map(|it| nodes.iter().map(move |node| (it, *node))) {
        let mut connection = Connection::open(cluster, node);
        send(cluster, &mut connection, partition);
        attempts.push((partition, connection));
    }
    while !attempts.is_empty() && cluster.now < began_at + 2 * OUTAGE_NS {
        cluster.run_for(5 * MS)?;
        let mut acknowledged = Vec::new();
        for (partition, connection) in &mut attempts {
            let response = connection.receive::<ProduceRequest>(cluster, PRODUCE_VERSION);
            match response.map(|(it, _)| it.responses[0].partition_responses[0].error_code) {
                Some(0) => acknowledged.push(*partition),
                Some(_) => send(cluster, connection, *partition),
                None => {}
            }
        }
        for partition in &acknowledged {
            tracing::debug!(us = cluster.now / 1_000, partition, "acknowledged");
        }
        attempts.retain(|(partition, _)| !acknowledged.contains(partition));
    }
    let longest = cluster.now - began_at;
    ensure(
        longest <= limit,
        format_args!(
            "the longest write takes {} ms, and may take {}",
            longest / MS,
            limit / MS
        ),
    )?;
    Ok(longest)
}

fn silence(cluster: &mut Cluster, node: NodeId, limit: u64) -> Result<u64, Violation> {
    pause(cluster, node, OUTAGE_NS);
    let others: Vec<_> = cluster.nodes().into_iter().filter(|it| *it != node).collect();
    write(cluster, &others, limit)
}

fn silence_broker(cluster: &mut Cluster) -> Result<Option<u64>, Violation> {
    silence(cluster, bystander(cluster), LIMIT_NS).map(Some)
}

fn silence_controller(cluster: &mut Cluster) -> Result<Option<u64>, Violation> {
    // It may have renewed its lease just now, and could go on responding to its own broker.
    let in_session_until = cluster.now + LEASE_NS + SHORT_SESSION_NS;
    let longest = silence(cluster, cluster.control.host(), CONTROLLER_LIMIT_NS)?;
    let is_given_up = |it: &Cluster| {
        it.control
            .controller()
            .is_some_and(|it| it.metrics().lost_brokers > 0)
    };
    ensure(
        cluster.wait(OUTAGE_NS - longest, is_given_up)?,
        "the silent broker is never declared dead",
    )?;
    ensure(
        cluster.now >= in_session_until,
        "the silent broker is declared dead while it may have a session",
    )?;
    Ok(Some(longest))
}

/// Runs for this long, in which the cluster must neither evict a broker nor replace its controller.
fn stay_calm(cluster: &mut Cluster, nanos: u64) -> Result<(), Violation> {
    let acts = |it: &Cluster| it.control.slow_broker().is_some() || !it.control.is_there();
    ensure(
        !cluster.wait(nanos, acts)?,
        "a healthy broker is taken for slow or silent",
    )
}

/// Each broker stalls for each of these times, as on a host that gets ever busier.
fn pause_in_turn(cluster: &mut Cluster, pauses_ms: &[u64]) -> Result<Option<u64>, Violation> {
    for ms in pauses_ms {
        for node in cluster.nodes() {
            pause(cluster, node, ms * MS);
            let calm = SECOND + cluster.jitter.below(200 * MS);
            stay_calm(cluster, calm)?;
        }
    }
    Ok(None)
}

fn keep_controller(
    cluster: &mut Cluster,
    fault: fn(&mut Cluster, NodeId) -> Result<(), Violation>,
) -> Result<Option<u64>, Violation> {
    let epoch = |it: &Cluster| it.control.controller().map(Controller::epoch);
    let before = epoch(cluster);
    fault(cluster, bystander(cluster))?;
    cluster.run_for(2 * SECOND)?;
    ensure(epoch(cluster) == before, "a healthy controller is deposed").map(|()| None)
}

/// Each of the others loses its link to the controller's host for a while, and only that.
fn break_link(cluster: &mut Cluster, first: NodeId) -> Result<(), Violation> {
    let host = cluster.control.host();
    for node in [first, NodeId(first.0 % 3 + 1)] {
        cluster.network.fail_link(node, host);
        cluster.network.fail_link(host, node);
        cluster.run_for(1_500 * MS)?;
        cluster.network.heal(cluster.now);
        cluster.run_for(3 * SECOND)?;
    }
    Ok(())
}

/// One broker is paused, and the other reaches only the store.
fn lose_witness(cluster: &mut Cluster, paused: NodeId) -> Result<(), Violation> {
    pause(cluster, paused, 1_200 * MS);
    cut_off(cluster, NodeId(paused.0 % 3 + 1));
    cluster.run_for(2 * SECOND)?;
    cluster.network.heal(cluster.now);
    Ok(())
}

/// A broker restarts under load, and its disk is busy until shortly after it has caught up.
fn return_to_busy_disk(cluster: &mut Cluster) -> Result<Option<u64>, Violation> {
    let node = bystander(cluster);
    cluster.begin_shutdown(node);
    cluster.expect("the broker stops", |it| !it.is_up(node))?;
    cluster.start(node);
    slow_disk(cluster, node, 40 * MS, u64::MAX);
    for round in 0..40 {
        if round == 20 {
            cluster.disk_of(node).into_iter().for_each(SimDisk::clear_faults);
        }
        write(cluster, &cluster.nodes(), LIMIT_NS)?;
        stay_calm(cluster, 100 * MS)?;
    }
    ensure(cluster.has_in_sync(3), "the broker is not back in sync").map(|()| None)
}
