//! Clusters on [real networks](super::topology). Everything that acts by itself is switched on, and an [`Observer`] checks that it does no harm.

pub(super) mod bulk;
mod observer;

use ringfence_core::settings::BalanceConfig;
use ringfence_engine::io::sim::SimDisk;
use ringfence_protocol::native::NodeId;

use self::observer::Observer;
use super::sickness::scenarios::ensure;
use super::sickness::{slow_disk, slow_network};
use super::topology::{Port, Topology};
use super::variant::names;
use super::{Cluster, MS, Plan, SECOND, Scenario};
use crate::Violation;

type Timeline = fn(&mut Cluster, &mut Observer) -> Result<(), Violation>;

/// A switch's buffer when its link is full.
const QUEUE_NS: u64 = 20 * MS;
/// The published time in which a slow broker is out of the way.
const RECOVERY_NS: u64 = 3 * SECOND;

#[derive(Clone, Copy)]
pub(super) struct Condition {
    name: &'static str,
    /// A letter for each broker.
    pub(super) zones: &'static str,
    round_trip_ms: u64,
    pub(super) evicts: bool,
    pub(super) is_bulk: bool,
    max_actions: usize,
    timeline: Timeline,
}

const fn row(
    name: &'static str,
    zones: &'static str,
    round_trip_ms: u64,
    max_actions: usize,
    timeline: Timeline,
) -> Condition {
    Condition {
        name,
        zones,
        round_trip_ms,
        evicts: true,
        is_bulk: false,
        max_actions,
        timeline,
    }
}

const ORDINARY: [Condition; 19] = [
    row("two zones", "aabb", 8, 0, pass_time),
    row("one distant broker", "aab", 30, 0, pass_time),
    row("three zones", "aabbc", 30, 0, pass_time),
    row("a saturated link between zones", "aabb", 4, 0, saturate_zones),
    row("a saturated link", "aab", 2, 1, saturate_link),
    row("a hot partition", "aab", 2, 2, follow_leader),
    row("a hot partition in three zones", "abc", 2, 2, follow_leader),
    row("a catch-up", "abc", 2, 0, catch_up),
    row("connection storms", "abb", 2, 2, storm),
    row("an overloaded host", "aaa", 0, 2, overload_host),
    row("slow lookups", "abc", 2, 0, restart_with_slow_lookups),
    row("late names", "abc", 2, 0, restart_with_late_names),
    Condition {
        evicts: false,
        ..row(
            "late names without eviction",
            "abc",
            2,
            0,
            restart_with_late_names,
        )
    },
    row("late names of two brokers", "ab", 2, 0, restart_with_late_names),
    row("a saturated link in three zones", "abc", 2, 1, saturate_link),
    row("connection storms in three zones", "abc", 2, 2, storm),
    row("twelve brokers", "abcabcabcabc", 30, 0, pass_time),
    Condition {
        is_bulk: true,
        ..row("a bulk load", "abc", 2, 0, |cluster, _| bulk::run(cluster, 1))
    },
    Condition {
        is_bulk: true,
        ..row("a wide bulk load", "abc", 2, 0, |cluster, _| {
            bulk::run(cluster, 16)
        })
    },
];

const SICK: [Condition; 5] = [
    row("a slow disk", "abc", 30, 1, |cluster, observer| {
        slow_disk(cluster, NodeId(3), 50 * MS, u64::MAX);
        expect_eviction(cluster, observer)
    }),
    row("a slow link", "abb", 30, 1, |cluster, observer| {
        slow_network(cluster, NodeId(3), 50 * MS);
        expect_eviction(cluster, observer)
    }),
    row("packet loss", "aaa", 0, 2, |cluster, observer| {
        port(cluster, NodeId(3)).loss_percent = 10;
        observer.await_eviction(cluster, NodeId(3), 60 * SECOND)
    }),
    row(
        "a slow disk alone in its zone",
        "aab",
        8,
        1,
        |cluster, observer| {
            slow_disk(cluster, NodeId(3), 50 * MS, u64::MAX);
            pass_time(cluster, observer)?;
            ensure(
                cluster.slow_broker().is_some_and(|it| it.node == NodeId(3)),
                "it is not named",
            )
        },
    ),
    row("a slow link in three zones", "abc", 2, 1, |cluster, observer| {
        slow_network(cluster, NodeId(3), 50 * MS);
        expect_eviction(cluster, observer)
    }),
];

impl Condition {
    pub(super) const ORDINARY_NAMES: [&str; ORDINARY.len()] = names!(ORDINARY);
    pub(super) const SICK_NAMES: [&str; SICK.len()] = names!(SICK);

    pub(super) fn of(plan: &Plan) -> Option<Condition> {
        let table: &[Condition] = match plan.scenario? {
            Scenario::OrdinaryDay => &ORDINARY,
            Scenario::SickInZones => &SICK,
            _ => return None,
        };
        Some(*plan.choose(table.iter().map(|it| (it.name, it))))
    }

    pub(super) fn zone(&self, node: NodeId) -> char {
        self.zones.as_bytes()[node.0 as usize - 1].into()
    }

    pub(super) fn copies(&self) -> usize {
        self.zones.len().min(3)
    }

    pub(super) fn topology(&self) -> Topology {
        Topology::new(self.zones, self.round_trip_ms * MS)
    }
}

pub(super) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    let condition = Condition::of(&cluster.plan).expect("the scenario has a table");
    observe(cluster, condition).map_err(|it| Violation(format!("{}: {it}", condition.name)))
}

fn observe(cluster: &mut Cluster, condition: Condition) -> Result<(), Violation> {
    (cluster.healed, cluster.restarts_nodes) = (true, false);
    cluster.control.configure_balancer(BalanceConfig {
        is_continuous: true,
        interval_ms: 1_000,
        ..BalanceConfig::default()
    });
    cluster.run_for(8 * SECOND)?;
    let mut observer = Observer::new(cluster, condition);
    (condition.timeline)(cluster, &mut observer)?;
    cluster.network.topology = Some(condition.topology());
    cluster.network.heal(cluster.now);
    clear_disks(cluster);
    observer.await_that(cluster, 45 * SECOND, "all replicas are in sync", |it| {
        it.has_in_sync(condition.copies())
    })
}

fn port(cluster: &mut Cluster, node: NodeId) -> &mut Port {
    cluster
        .network
        .topology
        .as_mut()
        .expect("each condition has one")
        .port(node)
}

fn clear_disks(cluster: &mut Cluster) {
    for node in cluster.nodes() {
        cluster.disk_of(node).into_iter().for_each(SimDisk::clear_faults);
    }
}

/// Other traffic takes whatever the node's port can carry.
fn fill_queue(cluster: &mut Cluster, node: NodeId) {
    port(cluster, node).idle_at = cluster.now + QUEUE_NS;
}

fn pass_time(cluster: &mut Cluster, observer: &mut Observer) -> Result<(), Violation> {
    observer.run_for(cluster, 12 * SECOND, |_| ())
}

fn saturate_zones(cluster: &mut Cluster, observer: &mut Observer) -> Result<(), Violation> {
    for (from, to) in [(1, 3), (1, 4), (2, 3), (2, 4)] {
        cluster.network.slow(NodeId(from), NodeId(to), QUEUE_NS);
    }
    pass_time(cluster, observer)
}

fn saturate_link(cluster: &mut Cluster, observer: &mut Observer) -> Result<(), Violation> {
    observer.run_for(cluster, 20 * SECOND, |cluster| fill_queue(cluster, NodeId(3)))
}

fn follow_leader(cluster: &mut Cluster, observer: &mut Observer) -> Result<(), Violation> {
    observer.run_for(cluster, 40 * SECOND, |cluster| {
        let leader = cluster.topics()[0].partitions[0].leader;
        leader.into_iter().for_each(|node| fill_queue(cluster, node));
    })
}

/// A broker returns behind a narrow link, and copies what it has missed.
fn catch_up(cluster: &mut Cluster, observer: &mut Observer) -> Result<(), Violation> {
    observer.stop(cluster, NodeId(3))?;
    observer.run_for(cluster, 8 * SECOND, |_| ())?;
    cluster.start(NodeId(3));
    port(cluster, NodeId(3)).bytes_per_second = Some(600_000);
    observer.await_ready(cluster, NodeId(3))
}

/// Thousands of handshakes keep one broker after another from responding in time.
fn storm(cluster: &mut Cluster, observer: &mut Observer) -> Result<(), Violation> {
    for node in [1, 1, 2, 3].map(NodeId) {
        slow_network(cluster, node, 100 * MS);
        observer.run_for(cluster, 2 * SECOND, |_| ())?;
        cluster.network.heal(cluster.now);
        pass_time(cluster, observer)?;
    }
    Ok(())
}

/// The brokers share a host, whose scheduler starves them in turn.
fn overload_host(cluster: &mut Cluster, observer: &mut Observer) -> Result<(), Violation> {
    for node in [1, 2, 3, 1].map(NodeId) {
        slow_disk(cluster, node, 40 * MS, u64::MAX);
        observer.run_for(cluster, 12 * SECOND, |cluster| fill_queue(cluster, node))?;
        clear_disks(cluster);
    }
    Ok(())
}

fn restart_with_slow_lookups(cluster: &mut Cluster, observer: &mut Observer) -> Result<(), Violation> {
    observer.stop(cluster, NodeId(3))?;
    port(cluster, NodeId(3)).lookup_ns = 2 * SECOND;
    cluster.start(NodeId(3));
    observer.await_ready(cluster, NodeId(3))?;
    pass_time(cluster, observer)
}

fn restart_with_late_names(cluster: &mut Cluster, observer: &mut Observer) -> Result<(), Violation> {
    for node in cluster.nodes() {
        observer.stop(cluster, node)?;
        port(cluster, node).named_at = cluster.now + 12 * SECOND;
        cluster.start(node);
        observer.await_ready(cluster, node)?;
        ensure(
            port(cluster, node).named_at <= cluster.now,
            format!("node {node} is ready before anybody can reach it"),
        )?;
    }
    Ok(())
}

/// Broker 3 leaves its ISRs, but holds up no rollout, and stands in when the next one stops.
fn expect_eviction(cluster: &mut Cluster, observer: &mut Observer) -> Result<(), Violation> {
    observer.await_eviction(cluster, NodeId(3), RECOVERY_NS)?;
    observer.await_that(cluster, 10 * SECOND, "the evicted broker keeps up", |it| {
        it.hosts[&NodeId(3)]
            .process
            .iter()
            .flat_map(|it| it.stats())
            .all(|it| it.evicted_keeps_up.get() > 0)
    })?;
    observer.stop(cluster, NodeId(2))?;
    observer.run_for(cluster, 6 * SECOND, |_| ())?;
    cluster.start(NodeId(2));
    observer.await_ready(cluster, NodeId(2))
}
