//! What becomes of topics and brokers that go: while others are away, for good, and when they come back after all.

use std::fs;

use kafka_protocol::messages::UnregisterBrokerRequest;
use ringfence_engine::types::TopicId;
use ringfence_harness::kafka::Client;
use ringfence_tests::members::Members;
use ringfence_tests::process::wait_until;
use serde_json::{Value, json};

use super::partition;

/// What a command prints that succeeds.
#[track_caller]
fn run(cluster: &Members, args: &[&str], input: &str) -> String {
    let output = cluster.brokers[0].cli(args, input.as_bytes());
    assert_eq!(output.code, 0, "{args:?}: {}", output.stderr);
    String::from_utf8(output.stdout).expect("text")
}

#[track_caller]
fn value(cluster: &Members, args: &[&str]) -> Value {
    serde_json::from_str(&run(cluster, args, "")).expect("JSON")
}

/// Topics that are being deleted, with the brokers that they wait for.
fn deletions(cluster: &Members) -> Vec<(String, Value)> {
    let all = value(cluster, &["topics", "list", "--json"]);
    let all = all.as_array().expect("a list").iter();
    let deleted = all.filter(|topic| !topic["deleting"].is_null());
    let told = deleted.map(|topic| {
        let id = topic["id"].as_str().expect("an id").to_owned();
        (id, json!([topic["deleting"]["on"], topic["deleting"]["away"]]))
    });
    told.collect()
}

/// Folders of a topic on a node: those under their own names, and those that are set aside.
fn folders(cluster: &Members, node: u32, topic: TopicId) -> (usize, usize) {
    let logs = cluster.brokers[node as usize - 1].setup.data.join("logs");
    let names = fs::read_dir(logs).expect("the data directory is readable");
    let names = names.map(|entry| entry.expect("it is readable").file_name().into_string());
    let own = names
        .map(|name| name.expect("names are text"))
        .filter(|name| name.starts_with(&topic.to_string()));
    let (aside, there): (Vec<String>, Vec<String>) = own.partition(|name| name.ends_with("-delete"));
    (there.len(), aside.len())
}

/// A topic with a folder on each node; node 3 is stopped then.
fn copied(cluster: &mut Members, name: &str) -> TopicId {
    let topic = cluster.create(name, 1, &[]);
    cluster.wait_in_sync(topic, 1);
    cluster.produce(1, name, 0..1000);
    topic
}

fn stop_the_third(cluster: &mut Members, topics: &[TopicId]) {
    // Everything is in its files then.
    assert!(cluster.node(3).stop().success());
    for topic in topics {
        assert_eq!(folders(cluster, 3, *topic), (1, 0));
    }
}

#[test]
fn a_deletion_waits_for_offline_brokers_but_not_for_forgotten_ones() {
    const LATER: (&str, &str) = ("file.delete.delay.ms", "3600000");
    let Some(mut cluster) = Members::start("a_deletion_waits", 3, |setup| setup.config(LATER.0, LATER.1))
    else {
        return;
    };
    let old = copied(&mut cluster, "orders");
    stop_the_third(&mut cluster, &[old]);
    run(&cluster, &["topics", "delete", "orders"], "");
    let new = cluster.create("orders", 1, &[]);
    wait_until("nobody but the third has files", || {
        deletions(&cluster) == [(old.to_string(), json!([[], [3]]))]
    });
    let told = value(&cluster, &["topics", "describe", &old.to_string(), "--json"]);
    assert_eq!(
        (&told["name"], &told["deleting"]["away"]),
        (&json!("orders"), &json!([3]))
    );
    let told = value(&cluster, &["topics", "describe", "orders", "--json"]);
    assert_eq!(told["id"], json!(new.to_string()));
    let text = run(&cluster, &["topics", "describe", "orders"], "");
    assert!(
        text.contains("waits for 3 (down)") && text.contains(&old.to_string()),
        "{text}"
    );
    // Back again it sets the files aside, and removes them when their time has come.
    cluster.restart(3);
    wait_until("the end of the deletion", || deletions(&cluster).is_empty());
    assert_eq!(folders(&cluster, 3, old), (0, 1));
    cluster.wait_in_sync(new, 1);
    cluster.produce(1, "orders", 0..1000);
    let spare = copied(&mut cluster, "spare");
    let setup = cluster.node(3).setup.clone();
    cluster.node(3).setup = setup.config(LATER.0, "0");
    stop_the_third(&mut cluster, &[new, spare]);
    cluster.restart(3);
    wait_until("the files are gone", || folders(&cluster, 3, old) == (0, 0));
    a_broker_goes_for_good(cluster, new, spare);
}

/// The error code of Kafka's UnregisterBroker.
fn unregister(cluster: &Members, node: i32) -> i16 {
    let request = UnregisterBrokerRequest::default().with_broker_id(node.into());
    let mut client = Client::connect(cluster.brokers[0].setup.kafka).expect("a connection");
    client.call(0, &request).expect("a response").error_code
}

#[test]
fn kafkas_request_unregisters_a_stopped_broker_and_keeps_its_defaults() {
    let Some(mut cluster) = Members::start("kafkas_request_unregisters", 3, |setup| {
        setup.config("log.retention.ms", "86400000")
    }) else {
        return;
    };
    assert!(cluster.node(3).stop().success());
    let setup = cluster.node(3).setup.clone();
    cluster.node(3).setup = setup
        .config("log.retention.ms", "-1")
        .config("min.insync.replicas", "2");
    cluster.restart(3);
    assert!(cluster.node(3).stop().success());
    wait_until("the broker is unregistered", || unregister(&cluster, 3) == 0);
    assert_eq!(unregister(&cluster, 3), 102);
    run(&cluster, &["topics", "create", "t"], "");
    let text = run(&cluster, &["topics", "describe", "t"], "");
    for key in ["retention.ms", "min.insync.replicas"] {
        let is_kept = |line: &str| line.contains(key) && line.contains("kept from broker 3");
        assert!(text.lines().any(is_kept), "{text}");
    }
    // The preview knows the kept default although no topic follows it.
    let alter = |args: &[&str]| {
        value(
            &cluster,
            &[&["topics", "alter", "t", "--json"][..], args].concat(),
        )
    };
    alter(&["--config", "retention.ms=172800000"]);
    let preview = || alter(&["--delete-config", "retention.ms", "--dry-run"])["changes"][0].clone();
    wait_until("the override applies", || preview()["old"] == "172800000");
    assert_eq!(preview()["new"], "-1");
}

/// And comes back.
fn a_broker_goes_for_good(mut cluster: Members, stays: TopicId, goes: TopicId) {
    for topic in [stays, goes] {
        cluster.wait_in_sync(topic, 1);
    }
    stop_the_third(&mut cluster, &[stays, goes]);
    run(&cluster, &["topics", "delete", "spare"], "");
    for (node, why) in [
        ("1", "is running"),
        ("3", "orders partition 0"),
        ("7", "no broker 7"),
    ] {
        let refused = cluster.brokers[0].cli(&["cluster", "forget", node], b"");
        assert_eq!(refused.code, 1, "{refused:?}");
        assert!(refused.stderr.contains(why), "{refused:?}");
    }
    assert_eq!([1, 3, 7].map(|node| unregister(&cluster, node)), [42, 42, 102]);
    let mut generate = vec!["reassign", "--generate", "--topics", "orders"];
    generate.extend(["--brokers", "1,2", "--replication-factor", "2"]);
    let plan = run(&cluster, &generate, "");
    let execute = ["reassign", "--execute", "--plan", "-", "--throttle", "1000000"];
    run(&cluster, &execute, &plan);
    let look = value(&cluster, &["cluster", "--json"]);
    assert_eq!(look["throttle"], json!(1_000_000));
    let verify = ["reassign", "--verify", "--plan", "-"];
    wait_until("the move", || {
        cluster.brokers[0].cli(&verify, plan.as_bytes()).code == 0
    });
    wait_until("the end of the throttle", || {
        value(&cluster, &["cluster", "--json"])["throttle"].is_null()
    });
    run(&cluster, &["cluster", "forget", "3"], "");
    assert_eq!(unregister(&cluster, 3), 102);
    assert_eq!(deletions(&cluster), []);
    // What it still has is nobody's: it is kept, and not served.
    cluster.restart(3);
    assert!(cluster.node(3).metric("ringfence_partitions_stray") >= 2.0);
    assert_eq!(
        (folders(&cluster, 3, stays), folders(&cluster, 3, goes)),
        ((1, 0), (1, 0))
    );
    let later = cluster.create("later", 1, &[]);
    cluster.wait_in_sync(later, 1);
    // An old copy of a partition that it gets again becomes the same as the others.
    cluster.produce(1, "orders", 1000..2000);
    let back =
        json!({"version": 1, "partitions": [{"topic": "orders", "partition": 0, "replicas": [3, 1, 2]}]});
    run(
        &cluster,
        &["reassign", "--execute", "--wait", "--plan", "-"],
        &back.to_string(),
    );
    let p = partition(stays, 0);
    let all = cluster.read(p);
    run(
        &cluster,
        &["elect", "--type", "preferred", "--topic", "orders"],
        "",
    );
    assert_eq!(cluster.wait_other_leader(p, 0), 3);
    assert!(cluster.read(p) == all, "its copy is another");
}
