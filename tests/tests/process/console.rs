//! The console's JSON API and `ringfence epochs`. `scripts/console` tests the pages in a browser.

use std::io::{Read, Write};
use std::net::TcpStream;

use ringfence_harness::acl::{Operation, Resource, allow};
use ringfence_harness::certificates::Authority;
use ringfence_harness::http;
use ringfence_harness::kafka::Client;
use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, wait_until};
use ringfence_harness::security::Identity;
use serde_json::{Value, json};

use crate::{Fixture, OWNERS, partition};

mod topic_records;

fn get_as(broker: &Broker, identity: &Identity, route: &str) -> (u16, Value) {
    let (status, body) =
        http::get(broker.setup.admin, &format!("/api/v1/{route}"), identity).expect("a response");
    (status, serde_json::from_str(&body).unwrap_or(Value::String(body)))
}

#[track_caller]
pub(super) fn get(broker: &Broker, route: &str) -> Value {
    let (status, body) = get_as(broker, broker.setup.identity(), route);
    assert_eq!(status, 200, "{route}: {body}");
    body
}

/// The console's view is a moment old, and it refuses while a broker that it asks is gone.
fn wait_for(broker: &Broker, route: &str, condition: impl Fn(&Value) -> bool) {
    wait_until(route, || {
        let (status, body) = get_as(broker, broker.setup.identity(), route);
        status == 200 && condition(&body)
    });
}

#[track_caller]
fn run(broker: &Broker, command: &str, input: &[u8]) -> String {
    let output = broker.cli(&command.split(' ').collect::<Vec<_>>(), input);
    assert_eq!(output.code, 0, "{command}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn a_single_node_of_two_shards_shows_topics_records_groups_and_faults() {
    let f = Fixture::with(|setup| setup.small_server().args(&["--enable-fault-injection"]));
    let broker = &f.broker;
    assert_eq!(get_as(broker, broker.setup.identity(), "group?id=nobody").0, 404);
    assert_eq!(
        run(broker, "topics list --json", b"").trim(),
        "[]",
        "the console creates nothing"
    );
    run(broker, "topics create orders --partitions 2", b"");
    for index in 0..2 {
        run(
            broker,
            &format!("produce orders --partition {index}"),
            b"<b>\n\xff\nlast\n",
        );
        let timeline = get(broker, &format!("epochs?topic=orders&partition={index}"));
        assert_eq!(
            timeline["replicas"][0]["log"]["epochs"][0]["end"], 3,
            "{timeline}"
        );
    }
    run(
        broker,
        "consume orders --group a/b&c --from beginning --max 6",
        b"",
    );
    run(broker, "produce orders --partition 0", b"unread\n");
    run(broker, "fault add eio --path no-such-file", b"");

    let page = get(broker, "records?topic=orders&partition=0&offset=0&limit=2");
    let values = [0, 1].map(|at| &page["records"][at]["value"]);
    assert_eq!(values.map(|value| &value["data"]), ["<b>", "/w=="]);
    assert_eq!([&page["next"], &page["high_watermark"]], [2, 4]);
    assert_eq!(
        get(broker, "records?topic=orders&partition=0&limit=1")["records"][0]["offset"],
        3
    );
    assert_eq!(
        get(broker, "records?topic=orders&partition=0&offset=99")["records"],
        json!([])
    );
    wait_for(broker, "topics?filter=ORD", |list| {
        list["total"] == 1 && list["topics"][0]["records"] == 7
    });
    assert_eq!(
        get(broker, "topic?name=orders&offset=1")["partitions"][0]["partition"],
        1
    );
    wait_for(broker, "groups", |list| list["groups"][0]["lag"] == 1);
    assert_eq!(get(broker, "group?id=a%2Fb%26c")["partitions"][0]["committed"], 3);
    assert_eq!(
        get(broker, "topic?name=__consumer_offsets")["partitions"][0]["partition"],
        0
    );
    wait_for(broker, "operations", |shown| {
        shown["faults"][0]["fired"] == 0 && shown["errors"] == json!([])
    });
    assert_eq!(get(broker, "health")["status"], "warning");
    wait_for(broker, "brokers", |list| {
        list["brokers"][0]["shards"][1]["produced_bytes_per_s"].is_number()
    });
}

#[test]
fn traffic_and_disk_use_are_reported() {
    let f = Fixture::with(|setup| setup.small_server());
    for (topic, bytes) in [("calm", 10), ("noisy", 50_000)] {
        run(&f.broker, &format!("topics create {topic}"), b"");
        run(&f.broker, &format!("produce {topic}"), &vec![b'x'; bytes]);
    }
    let total = &get(&f.broker, "throughput?topic=noisy")["total"];
    assert!(total["bytes_in"].as_u64() > Some(50_000), "{total}");
    let topics = &get(&f.broker, "traffic")["topics"];
    assert!(
        [0, 1]
            .iter()
            .any(|at| topics[at]["topic"] == "noisy" && topics[at]["total"] == *total),
        "{topics}"
    );
    assert!(get(&f.broker, "traffic?limit=1")["topics"][1].is_null());
    wait_for(&f.broker, "brokers", |list| {
        let broker = &list["brokers"][0];
        broker["replica_bytes"].as_u64() > Some(50_000) && broker["disk"]["free_bytes"].as_u64() > Some(0)
    });
}

#[test]
fn a_stopped_broker_without_replicas_is_listed() {
    let Some(mut cluster) = Members::start("console_stopped", 2, |setup| setup.small()) else {
        return;
    };
    run(cluster.node(1), "cluster drain 2", b"");
    cluster.node(2).stop();
    wait_for(cluster.node(1), "brokers", |list| {
        let shown = ["id", "state", "mode", "replicas", "disk"].map(|key| &list["brokers"][1][key]);
        json!(shown) == json!([2, "down", "drained", 0, null]) && list["balancer"]["moves_running"] == 0
    });
}

#[test]
fn a_blocked_balancer_names_no_topic_that_acls_hide() {
    let ca = Authority::new("tests");
    let Some(mut cluster) = Members::start("console_blocked", 2, |setup| setup.small().secure(&ca)) else {
        return;
    };
    let broker = &*cluster.node(1);
    broker.add_user("alice");
    let mut admin = Client::connect_as(broker.setup.kafka, broker.setup.identity()).expect("a connection");
    admin.create_acls(&[allow("alice", Operation::Describe, Resource::Cluster)]);
    run(broker, "topics create secret --replica-assignment 2", b"");
    run(
        broker,
        "produce secret",
        format!("{:9999}\n", 0).repeat(2000).as_bytes(),
    );
    run(broker, "cluster decommission 2 --throttle 100000", b"");
    cluster.node(2).kill();
    wait_for(cluster.node(1), "brokers", |list| {
        list["brokers"][1]["mode"] == "decommissioning"
            && list["balancer"]["blocked"].to_string().contains("secret")
    });
    let (_, list) = get_as(cluster.node(1), &Identity::user(&ca, "alice"), "brokers");
    assert!(
        list["balancer"]["blocked"].is_string() && !list.to_string().contains("secret"),
        "{list}"
    );
}

#[test]
fn bad_requests_name_their_cause() {
    let f = Fixture::new();
    run(&f.broker, "topics create orders --partitions 2", b"");
    for (route, status, cause) in [
        ("nope", 404, "health, brokers"),
        ("topic", 400, "'name' is missing"),
        ("topic?name=other", 404, "other"),
        ("topic?name=%00", 400, "name"),
        ("topics?limit=1001", 400, "1 to 1000"),
        ("topics?limt=1", 400, "limit"),
        ("epochs?topic=orders&partition=-1", 400, "whole numbers"),
        ("epochs?topic=orders&partition=2", 404, "partition 2"),
        ("records?topic=orders&partition=2", 404, "partition 2"),
        ("records?topic=other&partition=0", 404, "other"),
        ("topic-records?topic=other", 404, "other"),
        ("topic-records?topic=orders&first_partition=2", 404, "partition 2"),
        ("topic-records?topic=orders&partition=2", 404, "partition 2"),
        ("topic-records?topic=orders&offset=1", 400, "route 'records'"),
        (
            "records?topic=orders&partition=0&offset=1&time_ms=1",
            400,
            "only one",
        ),
        ("topic-records?topic=orders&cursor=1.x", 400, "bad cursor"),
        ("topic-records?topic=orders&time_ms=-1", 400, "whole numbers"),
        ("topic-records?topic=orders&limit=101", 400, "1 to 100"),
        (
            &format!("topic-records?topic=orders&search={}", "x".repeat(257)),
            400,
            "256 bytes",
        ),
        ("throughput?topic=other", 404, "other"),
        ("traffic?sort=name", 400, "requests"),
    ] {
        let (found, body) = get_as(&f.broker, f.broker.setup.identity(), route);
        assert!(
            found == status && body["error"].to_string().contains(cause),
            "{route}: {found} {body}"
        );
    }
    let output = f.broker.cli(&["epochs", "orders", "--partition", "2"], b"");
    assert!(
        output.code == 1 && output.stderr.contains("partition 2"),
        "{output:?}"
    );

    for route in ["records?topic=orders&partition=0", "topic-records?topic=orders"] {
        let (mut socket, mut response) = (
            TcpStream::connect(f.broker.setup.admin).expect("a connection"),
            String::new(),
        );
        let request = format!("GET /api/v1/{route} HTTP/1.1\r\nHost: broker1\r\n\r\n");
        socket.write_all(request.as_bytes()).expect("a request");
        socket.read_to_string(&mut response).expect("a response");
        assert!(
            response.starts_with("HTTP/1.1 403") && response.contains("loopback only"),
            "{response}"
        );
    }
}

#[test]
fn users_see_what_their_acls_allow() {
    let ca = Authority::new("tests");
    let Some(mut cluster) = Members::start("console_acls", 2, |setup| setup.small().secure(&ca)) else {
        return;
    };
    let broker = &*cluster.node(1);
    broker.add_user("alice");
    for topic in ["open", "listed", "secret"] {
        run(
            broker,
            &format!("topics create {topic} --partitions 2 --replication-factor 2"),
            b"",
        );
        run(broker, &format!("produce {topic} --partition 1"), b"value\n");
        run(
            broker,
            &format!("consume {topic} --group {topic} --from beginning --max 1"),
            b"",
        );
    }
    let mut admin = Client::connect_as(broker.setup.kafka, broker.setup.identity()).expect("a connection");
    admin.create_acls(&[
        allow("alice", Operation::Read, Resource::Topic("open")),
        allow("alice", Operation::Describe, Resource::Topic("listed")),
        allow("alice", Operation::Describe, Resource::Group("secret")),
    ]);
    let alice = Identity::user(&ca, "alice");
    wait_until("the ACLs", || get_as(broker, &alice, "groups").1["total"] == 1);
    assert_eq!(
        get_as(broker, &alice, "groups").1["groups"][0]["topics"],
        json!([])
    );
    assert_eq!(
        get_as(broker, &alice, "group?id=secret").1["partitions"],
        json!([])
    );
    assert_eq!(get_as(broker, &alice, "topics").1["total"], 2);
    assert_eq!(get_as(broker, &alice, "topic?name=open").1["settings"], json!([]));
    for (route, status) in [
        ("records?topic=open&partition=1", 200),
        ("epochs?topic=listed&partition=1", 200),
        ("records?topic=listed&partition=1", 403),
        ("epochs?topic=secret&partition=1", 403),
        ("topic?name=secret", 403),
        ("topic?name=absent", 403),
        ("group?id=open", 403),
        ("topic-records?topic=open", 200),
        ("topic-records?topic=listed&search=value", 403),
        ("topic-records?topic=absent", 403),
        ("throughput?topic=listed", 200),
        ("throughput?topic=secret", 403),
        ("traffic", 403),
        ("health", 403),
        ("brokers", 403),
        ("operations", 403),
    ] {
        assert_eq!(get_as(broker, &alice, route).0, status, "{route}");
        assert_eq!(get_as(broker, &Identity::anonymous(&ca), route).0, 401, "{route}");
    }
    let timeline = get(broker, "epochs?topic=secret&partition=1");
    assert_eq!(
        [0, 1].map(|at| &timeline["replicas"][at]["log"]["log_end"]),
        [1, 1],
        "{timeline}"
    );
    assert_eq!(broker.cli_as(&alice, &["epochs", "secret"], b"").code, 1);

    assert_eq!(get(broker, "groups?topic=secret")["total"], 1);
    assert_eq!(get_as(broker, &alice, "groups?topic=secret").1["total"], 0);
    admin.create_acls(&[allow("alice", Operation::Describe, Resource::Cluster)]);
    wait_until("the ACL", || get_as(broker, &alice, "traffic").0 == 200);
    let traffic = get_as(broker, &alice, "traffic").1.to_string();
    assert!(
        traffic.contains("listed") && !traffic.contains("secret"),
        "{traffic}"
    );

    // The report itself is authorized, not only the lookup of the topic's id before it.
    let secret = partition(cluster.topic("secret").expect("a topic"), 0);
    for (identity, is_allowed) in [
        (Identity::anonymous(&ca), false),
        (alice, false),
        (Identity::user(&ca, "admin"), true),
    ] {
        let native = ringfence_harness::native::Native::connect_as(
            cluster.node(1).setup.native,
            Some(secret.shard(OWNERS).0),
            &identity,
        );
        let response = native.expect("a connection").partition_report(secret);
        let is_denied = response
            .as_ref()
            .is_err_and(|error| error.to_string().contains("TopicAuthorizationFailed"));
        assert_eq!(
            (response.is_ok(), is_denied),
            (is_allowed, !is_allowed),
            "{response:?}"
        );
    }
}

#[test]
fn the_commands_show_the_size_of_a_topic() {
    let f = Fixture::new();
    run(&f.broker, "topics create t --partitions 2", b"");
    run(&f.broker, "produce t", b"a\nb\n");
    wait_until("the same size everywhere", || {
        let bytes = get(&f.broker, "topics")["topics"][0]["bytes"].clone();
        let listed = crate::json(&f.broker, "topics list");
        let described = crate::json(&f.broker, "topics describe t");
        bytes.as_u64() > Some(0) && listed[0]["bytes"] == bytes && described["bytes"] == bytes
    });
    for command in ["topics list", "topics describe t"] {
        let text = run(&f.broker, command, b"");
        assert!(text.lines().any(|line| line.trim_end().ends_with(" B")), "{text}");
    }
}

#[test]
fn an_unclean_election_is_shown_with_what_it_lost() {
    let Some(mut cluster) = Members::start("console_unclean", 2, |setup| setup.small()) else {
        return;
    };
    let at = partition(
        cluster.create_copied("orders", 1, 2, &[("min.insync.replicas", "1")]),
        0,
    );
    cluster.wait_in_sync(at.topic, 1);
    let first = cluster.leader(at).expect("a leader");
    let (second, route) = (3 - first, "epochs?topic=orders&partition=0");
    cluster.produce(first, "orders", 0..10);
    cluster.node(second).stop();
    wait_for(cluster.node(first), "health", |health| {
        health["problems"][0]["title"] == format!("Broker {second} is down")
    });
    cluster.produce(first, "orders", 10..15);
    let timeline = get(cluster.node(first), route);
    assert_eq!(timeline["verdict"]["committed_lost"], "no", "{timeline}");
    assert!(cluster.node(first).metric("ringfence_partition_isr_changes") >= 1.0);

    cluster.node(first).kill();
    cluster.restart(second);
    wait_for(cluster.node(second), "health", |health| {
        health["problems"][0]["title"] == "1 partition offline"
    });
    wait_for(cluster.node(second), "topics?filter=orders", |list| {
        let topic = &list["topics"][0];
        topic["offline"] == 1
            && topic["severity"] == "critical"
            && topic["records"].is_null()
            && topic["bytes"].is_null()
    });
    assert!(run(cluster.node(second), "topics list", b"").contains("unknown"));
    for route in ["records", "topic-records"] {
        let broker = &*cluster.node(second);
        let (_, body) = get_as(
            broker,
            broker.setup.identity(),
            &format!("{route}?topic=orders&partition=0"),
        );
        assert!(!body.to_string().contains(&at.topic.to_string()), "{body}");
    }
    run(
        cluster.node(second),
        "elect --type unclean --topic orders --confirm",
        b"",
    );
    cluster.produce(second, "orders", 20..22);
    cluster.restart(first);
    cluster.wait_in_sync(at.topic, 1);
    let timeline = get(cluster.node(second), route);
    assert_ne!(timeline["verdict"]["committed_lost"], "no", "{timeline}");
    let text = run(cluster.node(first), "epochs orders --partition 0", b"");
    let truncation = format!("Broker {first} truncated offsets 10 to 14");
    for words in [
        &truncation,
        "uncleanly",
        "no replica was known to have all committed records",
        "xxx",
    ] {
        assert!(text.contains(words), "{words} in {text}");
    }

    // The broker that has restarted since cannot vouch for the time of the election.
    wait_for(cluster.node(first), "health", |health| {
        let unclean = &health["unclean_elections"];
        let mut newest = unclean["newest"].as_array().into_iter().flatten();
        newest.any(|it| {
            it["topic"] == "orders"
                && it["partition"] == 0
                && it["time_ms"].as_i64() < unclean["known_since_ms"].as_i64()
        })
    });
    let text = run(cluster.node(first), "cluster", b"");
    assert!(text.contains("`ringfence epochs orders --partition 0`"), "{text}");
}

#[test]
fn a_frozen_broker_is_shown_as_silent_before_its_session_ends() {
    let Some(mut cluster) = Members::start("console_frozen", 2, |setup| {
        setup.small().config("broker.session.timeout.ms", "60000")
    }) else {
        return;
    };
    let silent = |count: u32| {
        move |health: &Value| health["counts"]["brokers"] == 2 && health["counts"]["unresponsive"] == count
    };
    wait_for(cluster.node(1), "health", silent(0));
    let controller = get(cluster.node(1), "health")["controller"].clone();
    let (asked, frozen) = if controller == 1 { (1, 2) } else { (2, 1) };
    cluster.node(frozen).signal("STOP");
    wait_for(cluster.node(asked), "health", silent(1));
    let brokers = get(cluster.node(asked), "brokers");
    assert_eq!(brokers["brokers"][frozen as usize - 1]["state"], "unresponsive");
    cluster.node(frozen).signal("CONT");
    wait_for(cluster.node(asked), "health", silent(0));
}

#[test]
fn users_see_the_transactions_and_partitions_that_they_may_describe() {
    let ca = Authority::new("tests");
    let f = Fixture::with(|setup| setup.secure(&ca));
    let broker = &f.broker;
    broker.add_user("alice");
    let mut admin = Client::connect_as(broker.setup.kafka, broker.setup.identity()).expect("a connection");
    admin.create_acls(&[
        allow("alice", Operation::Describe, Resource::Topic("open")),
        allow("alice", Operation::Describe, Resource::TransactionalId("first")),
        allow("alice", Operation::Describe, Resource::TransactionalId("second")),
    ]);
    for topic in ["open", "secret"] {
        run(broker, &format!("topics create {topic} --partitions 1"), b"");
    }
    for (id, topic) in [("first", "open"), ("second", "secret"), ("third", "open")] {
        crate::transaction_commands::begin(broker, id, topic, "value");
    }
    wait_for(broker, "transactions?offset=2", |page| {
        page["transactions"][0]["id"] == "third"
    });
    let alice = Identity::user(&ca, "alice");
    let (_, page) = get_as(broker, &alice, "transactions");
    assert_eq!(page["total"], 2, "{page}");
    let shown =
        [0, 1].map(|at| ["id", "partition_count", "partitions"].map(|key| &page["transactions"][at][key]));
    assert_eq!(
        json!(shown),
        json!([["first", 1, [{"topic": "open", "partition": 0}]], ["second", 0, []]])
    );
    assert_eq!(get_as(broker, &Identity::anonymous(&ca), "transactions").0, 401);
    let lagging = &get_as(broker, &alice, "topic?name=open").1["partitions"][0];
    assert_eq!(
        [&lagging["last_stable_offset"], &lagging["high_watermark"]],
        [0, 2]
    );
    assert_eq!(
        get(broker, "records?topic=open&partition=0")["records"][0]["visibility"],
        "pending"
    );

    let describe = |id| broker.cli_as(&alice, &["transactions", "describe", id], b"");
    assert_eq!(describe("first").code, 0);
    let denied = describe("third");
    assert!(denied.stderr.contains("authorized"), "{denied:?}");
}
