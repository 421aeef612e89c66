//! `ringfence-bench torture` on clusters of real brokers whose nodes die, hang and lose their links.

mod comparison;
mod host;
mod kafka_load;
mod merging;
mod model;

use std::cell::RefCell;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_harness::certificates::Authority;
use ringfence_harness::members::{Members, in_namespace};
use ringfence_harness::process::{Setup, scratch, wait_until};
use ringfence_harness::relay::Relay;
use ringfence_protocol::native::NodeId;
use serde_json::Value;
use tempfile::TempDir;

const PARTITIONS: u32 = 4;
/// How often something is broken and mended. Who leaves the in-sync set more often has to wait for half a minute each time.
const ROUNDS: u32 = 4;

/// A load on a cluster, and its judge.
struct Run {
    child: Option<Child>,
    _dir: TempDir,
}

impl Drop for Run {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // It is still there only when the test fails.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Run {
    fn start(cluster: &Members) -> Run {
        let dir = scratch();
        let file = |name: &str| dir.path().join(name).display().to_string();
        let brokers = cluster.brokers.iter();
        let brokers: Vec<String> = brokers.map(|broker| broker.setup.native.to_string()).collect();
        let partitions = PARTITIONS.to_string();
        let child = Command::new(Path::new(env!("CARGO_BIN_EXE_ringfence-bench")))
            .args([
                "torture",
                "--bootstrap",
                &brokers.join(","),
                "--topic",
                "tortured",
                "--json",
            ])
            .args([
                "--partitions",
                &partitions,
                "--replication",
                "3",
                "--producers",
                "2",
            ])
            .args(["--topic-config", "min.insync.replicas=2", "--rate", "500"])
            .args([
                "--minutes",
                "60",
                "--seed",
                "7",
                "--history",
                &file("history"),
                "--marks",
                &file("marks"),
            ])
            .args(cluster.brokers[0].setup.identity().args())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        Run {
            child: Some(child.expect("torture starts")),
            _dir: dir,
        }
    }

    fn is_over(&mut self) -> bool {
        let child = self.child.as_mut().expect("it was started");
        child.try_wait().expect("it is our child").is_some()
    }

    /// Ends the load; then the judge's report: nothing may be lost, doubled or reordered.
    fn passes(&mut self) -> Value {
        let child = self.child.take().expect("it was started");
        let pid = child.id().to_string();
        let status = Command::new("kill").args(["-INT", &pid]).status();
        assert!(status.is_ok_and(|status| status.success()));
        let output = child.wait_with_output().expect("its output can be read");
        let stderr = String::from_utf8_lossy(&output.stderr);
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(0), "{stderr}{stdout}");
        serde_json::from_slice(&output.stdout).expect("JSON")
    }
}

/// The topic that torture makes.
const TOPIC: &str = "tortured";

/// Whether a partition of it has lost a replica.
fn is_short(cluster: &Members, topic: TopicId) -> bool {
    (0..PARTITIONS).any(|index| {
        let record = cluster.record(PartitionId { topic, index });
        record.is_some_and(|record| record.isr.len() < 3)
    })
}

/// Waits until the load runs on all replicas of its topic.
fn wait_for_load(cluster: &Members) -> TopicId {
    wait_until("torture's topic", || cluster.topic(TOPIC).is_some());
    let topic = cluster.topic(TOPIC).expect("it is there");
    cluster.wait_in_sync(topic, PARTITIONS);
    let first = PartitionId { topic, index: 0 };
    wait_until("its first records", || !cluster.read(first).is_empty());
    topic
}

/// Breaks and mends again and again under load.
fn break_often(
    cluster: &mut Members,
    run: &mut Run,
    mut break_and_mend: impl FnMut(&mut Members, TopicId, u32, u32),
) {
    let topic = wait_for_load(cluster);
    let partition = |index| PartitionId { topic, index };
    for round in 0..ROUNDS {
        assert!(!run.is_over(), "the load goes on: {}", run.passes());
        let leader = cluster
            .leader(partition(round % PARTITIONS))
            .expect("somebody leads");
        // Each way to break something meets a leader of that partition, and one of its followers.
        let node = if round < ROUNDS / 2 { leader } else { 1 + leader % 3 };
        break_and_mend(cluster, topic, round, node);
        cluster.wait_in_sync(topic, PARTITIONS);
    }
}

#[test]
fn killed_and_stopped_nodes_cost_no_record() {
    let Some(mut cluster) = Members::start("killed_and_stopped_nodes", 3, Setup::eight_cores) else {
        return;
    };
    let mut run = Run::start(&cluster);
    break_often(&mut cluster, &mut run, |cluster, topic, round, node| {
        if round % 2 == 0 {
            cluster.node(node).kill();
            cluster.restart(node);
        } else {
            cluster.node(node).signal("STOP");
            wait_until("the others miss it", || is_short(cluster, topic));
            cluster.node(node).signal("CONT");
        }
    });
    run.passes();
}

#[test]
fn a_killed_leader_of_a_secure_cluster_costs_no_record() {
    let ca = Authority::new("tests");
    let Some(mut cluster) = Members::start("a_secure_cluster", 3, |setup| setup.eight_cores().secure(&ca))
    else {
        return;
    };
    let mut run = Run::start(&cluster);
    let topic = wait_for_load(&cluster);
    let first = PartitionId { topic, index: 0 };
    let leader = cluster.leader(first).expect("somebody leads");
    cluster.node(leader).kill();
    cluster.wait_other_leader(first, leader);
    cluster.restart(leader);
    cluster.wait_in_sync(topic, PARTITIONS);
    let report = run.passes();
    assert!(report["acknowledged"].as_u64() > Some(0), "{report}");
}

#[test]
fn cut_links_cost_no_record() {
    if !in_namespace("cut_links_cost_no_record") {
        return;
    }
    let Some(mut cluster) = Members::linked("cut_links", 3, Setup::eight_cores) else {
        return;
    };
    let mut run = Run::start(&cluster);
    break_often(&mut cluster, &mut run, |cluster, topic, round, node| {
        // A follower is cut from its leader: between two that lead nothing a cut makes no difference, and nobody notices.
        let index = round % PARTITIONS;
        let leader = cluster.leader(PartitionId { topic, index });
        let other = leader.filter(|leader| *leader != node).unwrap_or(1 + node % 3);
        let etcd = 254;
        let cuts = match round % 3 {
            0 => vec![(node, other)],
            1 => vec![(node, other), (other, node)],
            _ => vec![(node, etcd), (node, other)],
        };
        cuts.iter().for_each(|(from, to)| cluster.cut(*from, *to));
        wait_until("somebody notices", || is_short(cluster, topic));
        cuts.iter().for_each(|(from, to)| cluster.mend(*from, *to));
    });
    run.passes();
}

/// The host of the controller reaches etcd and no other broker: another one decides, and every partition takes records again.
#[test]
fn a_controller_that_reaches_only_etcd_is_replaced() {
    if !in_namespace("a_controller_that_reaches_only_etcd_is_replaced") {
        return;
    }
    let Some(cluster) = Members::linked("controller_alone", 3, Setup::eight_cores) else {
        return;
    };
    let mut run = Run::start(&cluster);
    let topic = wait_for_load(&cluster);
    let partitions = || (0..PARTITIONS).map(|index| PartitionId { topic, index });
    let old = cluster.controller().expect("somebody is the controller");
    let others = (1..=3).filter(|node| *node != old);
    let cuts: Vec<(u32, u32)> = others.flat_map(|node| [(old, node), (node, old)]).collect();
    cuts.iter().for_each(|(from, to)| cluster.cut(*from, *to));
    wait_until("another controller", || {
        cluster.controller().is_some_and(|node| node != old)
    });
    for partition in partitions() {
        wait_until("a decision without the old controller", || {
            let record = cluster.record(partition).expect("it is there");
            record.isr.len() == 2 && !record.isr.contains(&NodeId(old))
        });
        cluster.wait_other_leader(partition, old);
        let before = cluster.read(partition).len();
        wait_until("records without the old controller", || {
            cluster.read(partition).len() > before
        });
    }
    cuts.iter().for_each(|(from, to)| cluster.mend(*from, *to));
    cluster.wait_in_sync(topic, PARTITIONS);
    run.passes();
}

/// Every byte to and from one node takes up to half a second for a while, and what a killed one comes back to.
#[test]
fn slow_links_cost_no_record() {
    let relays = RefCell::new(Vec::new());
    let cluster = Members::start("slow_links_cost_no_record", 3, |setup| {
        let ways = [setup.native, setup.control].map(Relay::to);
        let [native, control] = ways.each_ref().map(|way| way.address.to_string());
        relays.borrow_mut().push(ways);
        setup
            .eight_cores()
            .args(&["--advertised-native", &native, "--advertised-control", &control])
    });
    let Some(mut cluster) = cluster else { return };
    let relays = relays.into_inner();
    let mut run = Run::start(&cluster);
    break_often(&mut cluster, &mut run, |cluster, topic, round, node| {
        let delay = Duration::from_millis(30 + 150 * u64::from(round));
        let is_killed = round % 2 == 1;
        let leads = (0..PARTITIONS).any(|index| cluster.leader(PartitionId { topic, index }) == Some(node));
        // Nobody dials who leads nothing, as one that comes back: it fetches over the links to the others.
        let slow: Vec<&Relay> = if leads && !is_killed {
            relays[node as usize - 1].iter().collect()
        } else {
            let others = (1..).zip(&relays).filter(|(other, _)| *other != node);
            others.map(|(_, [native, _])| native).collect()
        };
        slow.iter().for_each(|way| way.delay(delay));
        if is_killed {
            cluster.node(node).kill();
            cluster.restart(node);
        }
        let carried = || slow.iter().map(|way| way.carried()).sum::<u64>();
        let before = carried();
        wait_until("bytes on the slow links", || carried() > before + 20_000);
        slow.iter().for_each(|way| way.delay(Duration::ZERO));
    });
    run.passes();
}
