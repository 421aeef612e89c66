//! Brokers whose metadata is not in etcd: it was lost, it is not configured, or they were single nodes.

use ringfence_harness::certificates::Authority;
use ringfence_harness::security::Identity;
use ringfence_tests::etcd::Etcd;
use ringfence_tests::members::Members;
use ringfence_tests::native::Native;
use ringfence_tests::process::{Broker, Setup, scratch, wait_until};
use serde_json::{Value, json};

use crate::pair::lines;
use crate::{Fixture, partition};

const RECOVER: &str = "--recover-metadata";

/// Creates the topic `t` with three records, and a user who may read it and has consumed the first in a group.
fn populate(brokers: &[Broker], ca: &Authority, replicas: u32) -> Identity {
    let broker = &brokers[0];
    let create = format!("topics create t --replication-factor {replicas} --config retention.ms=123456789");
    broker.run(&create, "");
    broker.run("produce t", "a\nb\nc\n");
    broker.run("topics create idle --partitions 5 --replication-factor 1", "");
    broker.add_user("alice");
    broker.run("acls add --allow User:alice --operation read --topic t", "");
    broker.run("acls add --allow User:alice --operation read --group g", "");
    let alice = Identity::user(ca, "alice");
    assert_eq!(consume_next(broker, &alice), "a\n");
    alice
}

fn consume_next(broker: &Broker, user: &Identity) -> String {
    let output = broker.cli_as(user, &["consume", "t", "--group", "g", "--max", "1"], b"");
    assert_eq!(output.code, 0, "{}", output.stderr);
    String::from_utf8(output.stdout).expect("text")
}

/// Ids, settings and assignments of the topics, with users and ACLs; `None` while a command fails.
fn metadata(broker: &Broker) -> Option<Vec<Value>> {
    let show = |args: &[&str]| -> Option<Value> {
        serde_json::from_slice(&broker.cli(&[args, &["--json"]].concat(), b"").stdout).ok()
    };
    let mut all = vec![show(&["users", "list"])?, show(&["acls", "list"])?];
    let setup = &broker.setup;
    let mut native = Native::connect_as(setup.native, None, setup.identity()).ok()?;
    for name in ["t", "idle"] {
        show(&["topics", "describe", name])?;
        let topic = native.topic(name);
        let replicas: Vec<_> = topic
            .partitions
            .iter()
            .map(|partition| &partition.replicas)
            .collect();
        all.push(json!(format!("{:?}", (topic.id, &topic.settings, replicas))));
    }
    Some(all)
}

#[track_caller]
fn wait_metadata(broker: &Broker, expected: &[Value]) {
    wait_until(&format!("the metadata {expected:?}"), || {
        metadata(broker).is_some_and(|found| found == expected)
    });
}

#[track_caller]
fn assert_refused(setup: &Setup, advice: &str) {
    let (status, output) = setup.refused();
    assert_eq!(status.code(), Some(1), "{output}");
    assert!(output.contains(advice), "{output}");
}

#[test]
fn a_lost_etcd_is_rebuilt_from_the_brokers() {
    let ca = Authority::new("tests");
    let Some(mut cluster) = Members::start("lost_etcd", 3, |setup| setup.eight_cores().secure(&ca)) else {
        return;
    };
    let alice = populate(&cluster.brokers, &ca, 2);
    let before = metadata(&cluster.brokers[0]).unwrap();
    cluster
        .brokers
        .iter()
        .for_each(|broker| wait_metadata(broker, &before));
    cluster.brokers.iter_mut().for_each(Broker::kill);
    cluster.etcd.wipe();
    assert_refused(&cluster.brokers[0].setup, RECOVER);

    for broker in &mut cluster.brokers {
        broker.setup.args.push(RECOVER.into());
    }
    cluster.restart_together(&[1, 2, 3]);
    cluster
        .brokers
        .iter()
        .for_each(|broker| wait_metadata(broker, &before));
    assert_eq!(consume_next(&cluster.brokers[1], &alice), "b\n");
    let denied = cluster.brokers[1].cli_as(&alice, &["produce", "t"], b"x\n");
    assert!(denied.stderr.contains("TOPIC_AUTHORIZATION_FAILED"), "{denied:?}");

    // A flag that is left in place starts no second recovery.
    let at = partition(cluster.topic("t").unwrap(), 0);
    let recoveries = |cluster: &Members| cluster.record(at).unwrap().leader_epoch / 1_000_000;
    let first = recoveries(&cluster);
    assert!(cluster.node(3).stop().success());
    cluster.restart(3);
    assert_eq!(consume_next(&cluster.brokers[2], &alice), "c\n");
    assert_eq!(recoveries(&cluster), first);
}

#[test]
fn a_change_during_a_recovery_merges_with_a_late_copy() {
    let Some(mut cluster) = Members::start("change_during_a_recovery", 2, |setup| setup) else {
        return;
    };
    cluster.node(1).add_user("dismissed");
    assert!(cluster.node(2).stop().success());
    cluster.node(1).run("users delete dismissed", "");
    cluster.node(1).run("config set log.retention.ms=123456789", "");
    cluster.node(1).kill();
    cluster.etcd.wipe();
    cluster.node(2).setup.args.push(RECOVER.into());
    cluster.restart(2);
    cluster.node(2).add_user("hired");
    cluster
        .node(2)
        .run("config set log.retention.bytes=987654321", "");
    cluster.restart(1);
    for broker in &cluster.brokers {
        wait_until("the changes of both brokers", || {
            let shown = broker.run("users list", "") + &broker.run("config list --json", "");
            ["hired", "123456789", "987654321", "dismissed"].map(|text| shown.contains(text))
                == [true, true, true, false]
        });
    }
}

#[test]
fn users_that_are_deleted_in_etcd_make_way_for_the_bootstrap_user() {
    let ca = Authority::new("tests");
    let Some(mut cluster) = Members::start("users_deleted_in_etcd", 2, |setup| setup.secure(&ca)) else {
        return;
    };
    let users = cluster.node(1).run("users list", "");
    cluster.node(1).add_user("forgetful");
    super::operate(&cluster.etcd, None, async |mut client| {
        let all = etcd_client::DeleteOptions::new().with_prefix();
        client.delete("ringfence/security/users/", Some(all)).await
    });
    let other = 3 - crate::pair::controller(&cluster);
    assert!(cluster.node(other).stop().success());
    cluster.restart(other);
    for broker in &cluster.brokers {
        wait_until("the bootstrap user alone", || {
            broker.cli(&["users", "list"], b"").stdout == users.as_bytes()
        });
    }
}

#[test]
fn a_single_node_becomes_a_cluster() {
    let Some(etcd) = Etcd::start("single_node_becomes_a_cluster") else {
        return;
    };
    let ca = Authority::new("tests");
    let mut single = Fixture::with(|setup| setup.small().secure(&ca));
    let alice = populate(std::slice::from_ref(&single.broker), &ca, 1);
    let before = metadata(&single.broker).unwrap();
    assert!(single.broker.stop().success());

    let store = format!("etcd://{}", etcd.address);
    let member = single
        .broker
        .setup
        .clone()
        .config("node.id", "1")
        .text("metadata.store", &store);
    assert_refused(&member, RECOVER);
    let first = member.args(&[RECOVER]).start();
    wait_metadata(&first, &before);
    assert_eq!(consume_next(&first, &alice), "b\n");

    let second = Fixture::with(|setup| {
        setup
            .small()
            .config("node.id", "2")
            .text("metadata.store", &store)
            .secure(&ca)
    });
    wait_metadata(&second.broker, &before);
    let plan = scratch();
    let plan = plan.path().join("plan.json");
    std::fs::write(
        &plan,
        second
            .broker
            .run("reassign --generate --topics t --brokers 2", ""),
    )
    .unwrap();
    let moved = first.cli(
        &[
            "reassign",
            "--execute",
            "--wait",
            "--plan",
            plan.to_str().unwrap(),
        ],
        b"",
    );
    assert_eq!(moved.code, 0, "{}", moved.stderr);
    assert_eq!(consume_next(&second.broker, &alice), "c\n");
}

#[test]
fn a_member_does_not_start_as_a_single_node() {
    let Some(mut cluster) = Members::start("member_without_etcd", 1, |setup| setup) else {
        return;
    };
    let at = partition(cluster.create("t", 1, &[]), 0);
    cluster.produce(1, "t", 0..10);
    assert!(cluster.node(1).stop().success());
    assert_refused(&cluster.node(1).setup.clone().without("metadata.store"), "etcd");
    cluster.restart(1);
    cluster.produce(1, "t", 10..11);
    assert_eq!(lines(&cluster, at), Vec::from_iter(0..11));
}
