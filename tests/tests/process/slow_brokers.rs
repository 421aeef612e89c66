//! A slow or isolated broker gets out of the way and is named; a quorum commits without one follower.

use ringfence_harness::kafka::{Client, PRODUCE_VERSION, produce_request};
use ringfence_harness::members::Members;
use ringfence_harness::process::wait_until;
use ringfence_protocol::native::NodeId;
use serde_json::Value;

use super::dev::Sandbox;
use super::log_start::{leader_client, patient};
use super::pair::controller;
use super::{Fixture, assert_refused, json, partition, plain, values_of};

/// One attempt at each broker, because leadership moves.
fn produce(cluster: &Members) -> bool {
    let request = produce_request("t", 0, &plain(&[b"value"])).with_timeout_ms(500);
    cluster.brokers.iter().any(|broker| {
        let response =
            Client::connect(broker.setup.kafka).and_then(|mut it| it.call(PRODUCE_VERSION, &request));
        response.is_ok_and(|it| it.responses[0].partition_responses[0].error_code == 0)
    })
}

#[test]
fn a_sick_leader_is_replaced_and_named_and_returns() {
    let Some(cluster) = Members::start("a_sick_leader", 3, |setup| {
        patient(setup)
            .without("slow.broker.eviction.enable")
            .args(&["--enable-fault-injection"])
    }) else {
        return;
    };
    let topic = cluster.create("t", 1, &[("min.insync.replicas", "2")]);
    let (at, observer) = (partition(topic, 0), &cluster.brokers[0]);
    for (scenario, part) in [
        ("slow-disk --delay-ms 400", "disk"),
        ("slow-network --delay-ms 200", "link"),
        ("partition-network", "link"),
    ] {
        cluster.wait_in_sync(topic, 1);
        let sick = cluster.wait_other_leader(at, 0);
        observer.run(&format!("fault scenario {scenario} --broker {sick}"), "");
        let metric = format!("ringfence_broker_slow{{node=\"{sick}\",part=\"{part}\"}} 1");
        wait_until(scenario, || {
            produce(&cluster)
                && cluster
                    .record(at)
                    .is_some_and(|it| !it.isr.contains(&NodeId(sick)))
                && observer.admin("/metrics").contains(&metric)
        });
        let said = format!("roker {sick} has a slow {part}");
        wait_until("the reports name the broker", || {
            let status = json(observer, "cluster");
            let is_named = |it: &Value| it["node"] == sick && it["slow"] == part;
            produce(&cluster)
                && status["brokers"].as_array().expect("a list").iter().any(is_named)
                && observer.run("cluster", "").contains(&said)
                && observer.admin("/api/v1/health").contains(&said)
                && observer
                    .admin("/api/v1/brokers")
                    .contains(&format!("slow {part}"))
                && observer
                    .run("cluster status", "")
                    .contains(&format!("slow {part}"))
                && observer
                    .admin("/api/v1/operations")
                    .contains(scenario.split(' ').next().expect("a name"))
        });
        observer.run("fault clear", "");
    }
    cluster.wait_in_sync(topic, 1);
}

#[test]
fn a_quorum_commits_without_one_follower_and_elects_the_other() {
    let Some(mut cluster) = Members::start("a_quorum_commits", 3, patient) else {
        return;
    };
    let topic = cluster.create("t", 1, &[("commit.rule", "quorum"), ("min.insync.replicas", "2")]);
    let at = partition(topic, 0);
    cluster.wait_in_sync(topic, 1);
    let (leader, controller) = (cluster.wait_other_leader(at, 0), controller(&cluster));
    let skipped = (1..=3)
        .find(|node| ![leader, controller].contains(node))
        .expect("three nodes");
    let mut client = leader_client(&cluster, at);
    assert_eq!(client.produce("t", 0, &plain(&[b"a"])).error_code, 0);
    wait_until("the quorum", || {
        cluster.node(leader).metric("ringfence_partitions_with_quorum") > 0.0
    });

    cluster.node(skipped).signal("STOP");
    assert_eq!(client.produce("t", 0, &plain(&[b"b"])).error_code, 0);
    assert_eq!(cluster.record(at).expect("a record").isr.len(), 3);
    cluster.node(leader).kill();
    cluster.node(skipped).signal("CONT");
    cluster.wait_other_leader(at, leader);
    cluster.restart(leader);
    cluster.wait_in_sync(topic, 1);
    assert_eq!(values_of(&cluster.read(at)), [b"a", b"b"]);

    cluster
        .node(leader)
        .run("topics alter t --config commit.rule=isr", "");
    wait_until("the end of the quorum", || {
        (cluster.brokers.iter()).all(|it| it.metric("ringfence_partitions_with_quorum") < 1.0)
    });
}

#[test]
fn a_paused_broker_and_a_slow_network_lose_nothing() {
    for scenario in ["pause-broker --delay-ms 200ms", "slow-network"] {
        let sandbox = Sandbox::new(1);
        sandbox.fault(&format!("scenario {scenario}"));
        sandbox.append("a");
        sandbox.clear();
        assert_eq!(sandbox.values(), "a");
    }
}

#[test]
fn a_scenario_that_could_not_act_or_be_cleared_is_refused() {
    let fixture = Fixture::with(|setup| setup.args(&["--enable-fault-injection"]));
    for (scenario, cause) in [
        ("partition-network", "needs a cluster"),
        ("slow-network --topic t", "takes no topic"),
        ("slow-network --delay-ms 5s", "1 to 1000 ms"),
        ("pause-broker --delay-ms 1h", "1 to 4000 ms"),
    ] {
        assert_refused(&fixture.broker, &format!("fault scenario {scenario}"), cause);
    }
    assert_refused(
        &fixture.broker,
        "topics create t --config commit.rule=most",
        "isr or quorum",
    );
}
