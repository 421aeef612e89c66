//! Decommissions, drains and rebalances of real clusters.

use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, program, scratch, wait_until};
use ringfence_protocol::native::NodeId;
use serde_json::Value;

use super::log_start::patient;
use super::pair::{controller, lines};
use super::{Fixture, assert_refused, json, partition};

const PARTITIONS: u32 = 6;
const LINES: u32 = 600;

/// Three brokers, and the topic `t` with two replicas.
fn filled(test: &str) -> Option<Members> {
    let cluster = Members::start(test, 3, patient)?;
    let _ = cluster.create_copied("t", PARTITIONS, 2, &[]);
    cluster.produce(1, "t", 0..LINES);
    Some(cluster)
}

fn assert_intact(cluster: &Members) {
    let topic = cluster.topic("t").expect("it exists");
    let mut all = Vec::new();
    wait_until("every line is committed", || {
        all = (0..PARTITIONS)
            .flat_map(|index| lines(cluster, partition(topic, index)))
            .collect();
        all.len() >= LINES as usize
    });
    all.sort_unstable();
    assert_eq!(all, Vec::from_iter(0..LINES));
}

/// One column of `cluster status`.
fn column(broker: &Broker, key: &str) -> Vec<Value> {
    let status = json(broker, "cluster status");
    status["brokers"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|it| it[key].clone())
        .collect()
}

/// Gives each partition more than a throttle lets through at once.
fn add_ballast(broker: &Broker) {
    let ballast = format!("{}\n", "x".repeat(20_000)).repeat(150);
    for index in 0..PARTITIONS {
        broker.run(&format!("produce t --partition {index}"), &ballast);
    }
}

#[test]
fn a_broker_leaves_and_gets_its_share_back() {
    let Some(mut cluster) = filled("a_broker_leaves") else {
        return;
    };
    assert_eq!(
        cluster.node(1).run("cluster decommission 3 --wait", ""),
        "broker 3 is decommissioned\n"
    );
    assert_eq!(cluster.node(3).wait_exit().code(), Some(73));
    assert_eq!(column(cluster.node(1), "replicas"), [6, 6]);
    assert!(cluster.node(3).setup.refused().1.contains("was decommissioned"));

    cluster.node(1).run("cluster decommission 3 --cancel", "");
    cluster.restart(3);
    assert_eq!(json(cluster.node(2), "cluster rebalance")["copies"], 4);
    assert_eq!(column(cluster.node(2), "replicas"), [6, 6, 0]);
    cluster.node(2).run("cluster rebalance --execute --wait", "");
    assert_eq!(column(cluster.node(2), "replicas"), [4, 4, 4]);
    wait_until("even leaders", || column(cluster.node(2), "leaders") == [2, 2, 2]);
    assert_intact(&cluster);
}

#[test]
fn a_throttled_decommission_survives_a_failover_and_can_be_cancelled() {
    let Some(mut cluster) = filled("a_throttled_decommission") else {
        return;
    };
    add_ballast(cluster.node(1));
    let before = column(cluster.node(1), "replicas");
    cluster.node(1).run("cluster decommission 3 --throttle 1000", "");
    wait_until("progress", || {
        json(cluster.node(1), "cluster status")["bytes_left"].as_u64() > Some(10_000_000)
    });

    let node = controller(&cluster);
    cluster.node(node).kill_and_restart();
    wait_until("the new controller continues", || {
        let status = json(cluster.node(1), "cluster status");
        status["moves_running"] == 4 && status["throttle"] == 1000
    });
    let later = cluster.create_copied("later", 3, 2, &[]);
    assert!((0..3).all(|index| {
        !cluster
            .record(partition(later, index))
            .expect("a record")
            .replicas
            .contains(&NodeId(3))
    }));
    cluster.node(1).run("topics delete later", "");

    cluster.node(2).run("cluster decommission 3 --cancel", "");
    wait_until("the moves are reverted", || {
        column(cluster.node(1), "replicas") == before
    });
    assert_intact(&cluster);
}

#[test]
fn moves_report_their_progress_and_their_obstacle_and_keep_their_throttle_after_a_cancel() {
    let Some(mut cluster) = filled("moves_report") else {
        return;
    };
    add_ballast(cluster.node(1));
    cluster.node(1).run("cluster decommission 3 --wait", "");
    cluster.node(3).wait_exit();
    cluster.node(1).run("cluster decommission 3 --cancel", "");
    cluster.restart(3);
    cluster
        .node(1)
        .run("cluster rebalance --execute --throttle 50KB/s", "");
    let status = |cluster: &mut Members| json(cluster.node(1), "cluster status");
    wait_until("all moves run", || status(&mut cluster)["moves_running"] == 4);
    let left = status(&mut cluster)["bytes_left"].as_u64();
    cluster.node(1).run("cluster rebalance --cancel", "");
    wait_until("progress", || status(&mut cluster)["bytes_left"].as_u64() < left);
    assert_eq!(status(&mut cluster)["throttle"], 50_000);

    assert!(cluster.node(3).stop().success());
    wait_until("the obstacle", || {
        status(&mut cluster)["blocked"]
            .as_str()
            .is_some_and(|why| why.contains("broker 3 is down"))
    });
    wait_until("the warning", || {
        super::console::get(cluster.node(1), "health")
            .to_string()
            .contains("4 moves standing still")
    });
}

#[test]
fn a_drained_broker_leads_nothing_even_after_a_restart() {
    let Some(mut cluster) = filled("a_drained_broker") else {
        return;
    };
    let before = ["replicas", "leaders"].map(|key| column(cluster.node(1), key));
    assert!(cluster.node(1).run("cluster drain 2", "").contains("leads 0"));
    assert!(cluster.node(2).stop().success());
    cluster.restart(2);
    wait_until("it is in sync", || {
        json(cluster.node(1), "cluster")["under_replicated"] == 0
    });
    assert_refused(cluster.node(1), "elect --type preferred", "failed for 2");
    assert!(cluster.node(1).run("cluster", "").contains("broker 2 is drained"));
    cluster.node(1).run("cluster drain 2 --cancel", "");
    wait_until("it leads again", || {
        ["replicas", "leaders"].map(|key| column(cluster.node(1), key)) == before
    });
}

#[test]
fn continuous_balancing_replaces_a_dead_broker_and_fills_it_when_it_returns() {
    let Some(mut cluster) = filled("continuous_balancing") else {
        return;
    };
    cluster.node(1).run(
        "config set auto.balance.enable=true auto.balance.interval.ms=200 auto.balance.dead.broker.ms=1s",
        "",
    );
    cluster.node(3).kill();
    wait_until("its replicas are replaced", || {
        column(cluster.node(1), "replicas") == [6, 6, 0]
    });
    cluster.restart(3);
    wait_until("it has its share", || {
        column(cluster.node(1), "replicas") == [4, 4, 4]
    });
    wait_until("even leaders", || column(cluster.node(1), "leaders") == [2, 2, 2]);
    assert_intact(&cluster);
}

#[test]
fn impossible_requests_are_refused_before_anything_moves() {
    let folders = vec![scratch(), scratch(), scratch()];
    let Some(mut cluster) = Members::of("impossible_requests", program(), folders, |node, setup| {
        patient(setup).small_server().text("broker.rack", node / 3)
    }) else {
        return;
    };
    let _ = cluster.create_copied("two", 2, 2, &[]);
    assert_refused(cluster.node(1), "cluster decommission 3", "fewer racks");
    assert_refused(cluster.node(1), "cluster decommission 9", "not in the cluster");
    assert_refused(
        cluster.node(1),
        "cluster decommission 2 --cancel",
        "not being decommissioned",
    );
    let _ = cluster.create("three", 1, &[]);
    assert_refused(
        cluster.node(1),
        "cluster decommission 3 --force",
        "only 2 other brokers",
    );
    cluster.node(1).run("topics delete three", "");
    let alone = partition(cluster.create_copied("one", 1, 1, &[]), 0);
    let holder = cluster.wait_other_leader(alone, 0);
    let other = holder % 3 + 1;
    let before = column(cluster.node(other), "replicas");
    assert_refused(
        cluster.node(other),
        &format!("cluster drain {holder}"),
        "no other in-sync replica",
    );
    cluster.node(holder).kill();
    wait_until("the partition is offline", || cluster.leader(alone).is_none());
    assert_refused(
        cluster.node(other),
        &format!("cluster decommission {holder} --force"),
        "cannot be copied",
    );
    assert_refused(cluster.node(other), "cluster rebalance --execute", "is down");
    assert_eq!(column(cluster.node(other), "replicas"), before);
}

#[test]
fn a_single_node_says_that_it_is_no_cluster() {
    assert_refused(
        &Fixture::with(|setup| setup.small()).broker,
        "cluster rebalance",
        "single node",
    );
}
