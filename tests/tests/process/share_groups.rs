//! Share groups together with restarts, deletions, compaction, moves, limits and the command line.

mod attempts;
mod events;

use std::ops::Range;

use kafka_protocol::messages::MetadataRequest;
use ringfence_tests::kafka::Client;
use ringfence_tests::members::Members;
use ringfence_tests::process::{Broker, Setup, scratch, wait_until};
use ringfence_tests::share::{ACCEPT, RELEASE, ShareConsumer, configure, heartbeat};
use serde_json::{Value, json};

use super::{Fixture, assert_refused, partition, plain};

const INVALID_REQUEST: i16 = 42;
const GROUP_MAX_SIZE_REACHED: i16 = 81;
const INVALID_RECORD_STATE: i16 = 121;
const SHARE_SESSION_LIMIT_REACHED: i16 = 133;
const LONG_WAIT_MS: i32 = 30_000;

/// A broker whose group has joined the topic `t`, and will read it from its beginning.
fn queue(topic_options: &str, change: impl FnOnce(Setup) -> Setup) -> Fixture {
    let f = Fixture::with(|setup| {
        change(
            setup
                .small()
                .small_server()
                .config("log.retention.check.interval.ms", "20"),
        )
    });
    f.broker
        .run(format!("topics create t {topic_options}").trim(), "");
    configure(&f.broker, "share.auto.offset.reset", "earliest");
    assert_eq!(heartbeat([&f.broker], "m", 0, "t").error_code, 0);
    f
}

/// One batch, with a timestamp in 2023.
fn produce(broker: &Broker, offsets: Range<i64>) {
    let batch = plain(&Vec::from_iter(offsets.clone().map(|_| &b"job"[..])));
    let mut client = Client::connect(broker.setup.kafka).expect("a connection");
    assert_eq!(client.produce("t", 0, &batch).base_offset, offsets.start);
}

fn kept(change: impl FnOnce(Setup) -> Setup) -> Fixture {
    queue("--config retention.ms=-1", change)
}

fn consumer(broker: &Broker, member: &str) -> ShareConsumer {
    ShareConsumer::new(broker, member, "t")
}

fn described(broker: &Broker) -> Value {
    super::json(broker, "groups describe queue")["partitions"][0].take()
}

#[test]
fn confirmed_acknowledgements_outlast_a_kill_and_bad_ones_change_nothing() {
    let mut f = kept(|setup| setup);
    produce(&f.broker, 0..10);
    let (mut a, mut b) = (consumer(&f.broker, "a"), consumer(&f.broker, "b"));
    assert_eq!((a.fetch(), b.fetch()), (vec![(0..=9, 1)], vec![]));
    assert_eq!(
        [a.acknowledge(2..=4, ACCEPT), a.acknowledge(9..=9, RELEASE)],
        [0, 0]
    );
    assert_eq!(
        [b.acknowledge(0..=0, ACCEPT), a.acknowledge(0..=2, ACCEPT)],
        [INVALID_RECORD_STATE; 2]
    );
    assert_eq!(
        [a.acknowledge(5..=i64::MAX, ACCEPT), a.acknowledge(0..=0, 7)],
        [INVALID_REQUEST; 2]
    );
    f.broker.kill_and_restart();
    assert_eq!(
        consumer(&f.broker, "c").fetch(),
        [(0..=1, 1), (5..=8, 1), (9..=9, 2)]
    );
}

#[test]
fn the_start_of_a_new_group_is_stored_before_its_first_response() {
    for reset in ["latest", "by_duration:PT1H"] {
        let mut f = kept(|setup| setup);
        configure(&f.broker, "share.auto.offset.reset", reset);
        produce(&f.broker, 0..3);
        assert_eq!(consumer(&f.broker, "a").fetch(), []);
        f.broker.kill_and_restart();
        produce(&f.broker, 3..5);
        assert_eq!(consumer(&f.broker, "a").fetch(), [(3..=4, 1)]);
    }
}

#[test]
fn last_attempts_come_singly_and_are_counted_until_a_reset() {
    let f = kept(|setup| setup.config("group.lag.interval.ms", "100"));
    configure(&f.broker, "share.delivery.count.limit", "3");
    produce(&f.broker, 0..3);
    let mut a = consumer(&f.broker, "a");
    for (offsets, count) in [(0..=2, 1), (0..=2, 2), (0..=0, 3)] {
        assert_eq!(a.fetch(), [(offsets.clone(), count)]);
        assert_eq!(a.acknowledge(offsets, RELEASE), 0);
    }
    assert_eq!(a.fetch(), [(1..=1, 3)]);
    let expected = json!({"topic": "t", "partition": 0, "offset": 1, "lag": 2, "in_flight": 1, "redelivered": 5, "reached_delivery_limit": 1});
    wait_until("the counts", || described(&f.broker) == expected);
    let shown: Value = serde_json::from_str(&f.broker.admin("/api/v1/group?id=queue")).expect("JSON");
    assert_eq!(shown["partitions"][0], expected);
    for (name, value) in [
        ("group_lag_records", 2),
        ("share_records_in_flight", 1),
        ("share_redelivered_records_total", 5),
        ("share_delivery_limit_records_total", 1),
    ] {
        let line = format!("{name}{{group=\"queue\",topic=\"t\"}} {value}\n");
        wait_until(name, || f.broker.admin("/metrics").contains(&line));
    }
    let reset = "groups reset-offsets queue --to beginning --execute";
    assert_refused(&f.broker, reset, "has members");
    assert_refused(&f.broker, "consume t --group queue", "a share group has this id");
    assert_eq!(heartbeat([&f.broker], "m", -1, "t").error_code, 0);
    f.broker.run(reset, "");
    assert_eq!(consumer(&f.broker, "b").fetch(), [(0..=2, 1)]);
    f.broker.run("groups delete queue", "");
    assert_eq!(super::json(&f.broker, "groups list"), json!([]));
}

#[test]
fn a_session_spans_connections_and_ends_with_the_first() {
    let mut f = kept(|setup| setup);
    produce(&f.broker, 0..9);
    let mut a = consumer(&f.broker, "a");
    assert_eq!(a.fetch(), [(0..=8, 1)]);
    let connect = || Client::connect(f.broker.setup.kafka).expect("a connection");
    let first = std::mem::replace(&mut a.client, connect());
    for offset in 0..8 {
        a.client = connect();
        assert_eq!(a.acknowledge(offset..=offset, ACCEPT), 0);
    }
    drop(first);
    let mut b = consumer(&f.broker, "b");
    b.request.max_wait_ms = 10_000;
    assert_eq!(b.fetch(), [(8..=8, 2)]);
    b.request.max_wait_ms = LONG_WAIT_MS;
    b.client.send(1, &b.request).expect("it is sent");
    assert!(f.broker.stop().success());
}

#[test]
fn each_shard_of_a_shard_aware_listener_has_its_own_session() {
    let f = kept(|setup| setup.shard_aware("PLAINTEXT"));
    let address = f.broker.setup.shard_aware_address();
    let mut client = Client::connect(address).expect("a connection");
    let mut brokers = Vec::new();
    wait_until("both shards", || {
        brokers = client
            .call(12, &MetadataRequest::default())
            .expect("a response")
            .brokers;
        brokers.len() == 2
    });
    let mut sessions: Vec<_> = brokers
        .iter()
        .map(|broker| ShareConsumer {
            client: Client::connect((address.ip(), broker.port as u16).into()).expect("a connection"),
            ..consumer(&f.broker, "a")
        })
        .collect();
    for offset in 0..6 {
        produce(&f.broker, offset..offset + 1);
        assert_eq!(sessions[offset as usize % 2].fetch(), [(offset..=offset, 1)]);
    }
}

#[test]
fn deleted_records_are_finished() {
    let f = kept(|setup| setup);
    produce(&f.broker, 0..10);
    let mut a = consumer(&f.broker, "a");
    assert_eq!(a.fetch(), [(0..=9, 1)]);
    assert_eq!(a.client.delete_records("t", 0, 4).low_watermark, 4);
    assert_eq!(a.acknowledge(0..=9, RELEASE), 0);
    assert_eq!(a.fetch(), [(4..=9, 2)]);
    f.broker.run(
        "topics alter t --config retention.ms=1000 --config segment.ms=1000",
        "",
    );
    wait_until("retention", || described(&f.broker)["offset"] == 10);
}

#[test]
fn a_compacted_log_is_drained() {
    let f = queue(
        "--config cleanup.policy=compact --config segment.bytes=4096 --config min.cleanable.dirty.ratio=0.01",
        |setup| setup,
    );
    let lines = String::from_iter((0..3_000).map(|number| format!("{}:{number}\n", number % 3)));
    (0..4).for_each(|_| _ = f.broker.run("produce t --key-separator :", &lines));
    wait_until("compaction", || {
        f.broker.run("consume t", "").lines().count() < 4_000
    });
    let (mut a, mut acquired) = (consumer(&f.broker, "a"), 0);
    wait_until("the end", || {
        for (offsets, count) in a.fetch() {
            acquired += offsets.clone().count();
            assert_eq!((count, a.acknowledge(offsets, ACCEPT)), (1, 0));
        }
        described(&f.broker)["offset"] == 12_000
    });
    assert!((3..=6_000).contains(&acquired), "{acquired}");
}

#[test]
fn a_fetch_quota_applies() {
    let f = kept(|setup| setup);
    f.broker
        .run("quotas set --client-id ringfence-tests --fetch 1000", "");
    produce(&f.broker, 0..2_000);
    let mut a = consumer(&f.broker, "a");
    a.request.max_wait_ms = LONG_WAIT_MS;
    assert!(a.call().throttle_time_ms > 0);
}

#[test]
fn members_sessions_and_locks_stay_within_their_budgets() {
    let f = kept(|setup| {
        setup
            .config("group.memory.bytes", "131072")
            .config("fetch.session.memory.bytes", "65536")
    });
    produce(&f.broker, 0..2_000);
    let mut a = consumer(&f.broker, "a");
    assert_eq!((a.fetch(), a.fetch()), (vec![(0..=7, 1)], vec![]));
    let mut joins = (0..199).map(|number| heartbeat([&f.broker], &number.to_string(), 0, "t"));
    let refusal = joins.find(|it| it.error_code != 0).expect("a refusal");
    assert_eq!(refusal.error_code, GROUP_MAX_SIZE_REACHED);
    assert!(
        refusal
            .error_message
            .is_some_and(|it| it.contains("group.memory.bytes"))
    );
    let mut others: Vec<_> = (0..40)
        .map(|number| consumer(&f.broker, &number.to_string()))
        .collect();
    assert_eq!(
        others.iter_mut().map(|it| it.call().error_code).max(),
        Some(SHARE_SESSION_LIMIT_REACHED)
    );
    assert_eq!(a.acknowledge(0..=7, ACCEPT), 0);
    a.request.max_wait_ms = LONG_WAIT_MS;
    assert_eq!(a.fetch(), [(8..=15, 1)]);
}

/// Returns the replicas of the topic `t`, of which the first leads.
fn join_cluster(cluster: &Members, replicas: u16) -> Vec<u32> {
    let at = partition(
        cluster.create_copied("t", 1, replicas, &[("min.insync.replicas", "1")]),
        0,
    );
    wait_until("a leader", || cluster.leader(at).is_some());
    configure(&cluster.brokers[0], "share.auto.offset.reset", "earliest");
    assert_eq!(heartbeat(&cluster.brokers, "m", 0, "t").error_code, 0);
    cluster.produce(1, "t", 0..10);
    cluster
        .record(at)
        .expect("it exists")
        .replicas
        .into_iter()
        .map(|it| it.0)
        .collect()
}

fn reassign(broker: &Broker, replicas: &[u32]) {
    let dir = scratch();
    let path = dir.path().join("plan");
    let plan = json!({"version": 1, "partitions": [{"topic": "t", "partition": 0, "replicas": replicas}]});
    std::fs::write(&path, plan.to_string()).expect("a scratch file");
    broker.run(
        &format!("reassign --execute --plan {} --wait", path.display()),
        "",
    );
}

#[test]
fn progress_follows_a_reassignment_and_needs_no_etcd() {
    let Some(mut cluster) = Members::start("share_reassignment", 3, |setup| setup) else {
        return;
    };
    let old = join_cluster(&cluster, 1)[0];
    let mut a = consumer(cluster.node(old), "a");
    assert_eq!((a.fetch(), a.acknowledge(3..=6, ACCEPT)), (vec![(0..=9, 1)], 0));
    let new = old % 3 + 1;
    reassign(cluster.node(old), &[new]);
    wait_until("the new leader", || {
        a.fetch_once().current_leader.leader_id == new as i32
    });
    let mut b = consumer(cluster.node(new), "b");
    assert_eq!(b.fetch(), [(0..=2, 1), (7..=9, 1)]);
    cluster.etcd.kill();
    assert_eq!(b.acknowledge(0..=2, RELEASE), 0);
    assert_eq!(consumer(cluster.node(new), "c").fetch(), [(0..=2, 2)]);
}

#[test]
fn offsets_that_an_unclean_election_reuses_are_delivered() {
    assert_reused_offsets_are_delivered("share_unclean", |cluster, leader| {
        let mut a = consumer(cluster.node(leader), "a");
        assert_eq!((a.fetch(), a.acknowledge(0..=19, ACCEPT)), (vec![(0..=19, 1)], 0));
    });
}

#[test]
fn offsets_that_an_unclean_election_reuses_are_delivered_after_a_reset() {
    assert_reused_offsets_are_delivered("share_unclean_reset", |cluster, leader| {
        cluster
            .node(leader)
            .run("groups reset-offsets queue --to 20 --execute", "");
    });
}

/// `pass` takes the group past 20 records, of which only the given leader has the last 10.
fn assert_reused_offsets_are_delivered(test: &str, pass: fn(&mut Members, u32)) {
    let Some(mut cluster) = Members::start(test, 3, |setup| setup) else {
        return;
    };
    let [leader, follower] = join_cluster(&cluster, 2)[..] else {
        panic!("two replicas")
    };
    let at = partition(cluster.topic("t").expect("it exists"), 0);
    assert_eq!(heartbeat(&cluster.brokers, "m", -1, "t").error_code, 0);
    cluster.node(follower).kill();
    cluster.produce(leader, "t", 10..20);
    pass(&mut cluster, leader);
    cluster.node(leader).kill();
    wait_until("nobody leads", || cluster.leader(at).is_none());
    cluster.restart(follower);
    cluster
        .node(follower)
        .run("elect --type unclean --topic t --confirm", "");
    cluster.produce(follower, "t", 20..35);
    assert_eq!(consumer(cluster.node(follower), "b").fetch(), [(10..=24, 1)]);
}

#[test]
fn a_reset_and_later_progress_outlast_new_epochs() {
    let mut f = kept(|setup| setup);
    assert_eq!(heartbeat([&f.broker], "m", -1, "t").error_code, 0);
    for offsets in [0..5, 5..10] {
        produce(&f.broker, offsets);
        f.broker.kill_and_restart();
    }
    f.broker.run("groups reset-offsets queue --to 7 --execute", "");
    for first in [7, 8] {
        f.broker.kill_and_restart();
        let mut a = consumer(&f.broker, "a");
        assert_eq!(a.fetch(), [(first..=9, 1)]);
        assert_eq!(a.acknowledge(first..=first, ACCEPT), 0);
    }
}

#[test]
fn a_new_leader_below_the_minimum_isr_delivers_what_is_committed() {
    let Some(mut cluster) = Members::start("share_below_min_isr", 3, |setup| setup) else {
        return;
    };
    let [leader, follower] = join_cluster(&cluster, 2)[..] else {
        panic!("two replicas")
    };
    let at = partition(cluster.topic("t").expect("it exists"), 0);
    cluster
        .node(leader)
        .run("topics alter t --config min.insync.replicas=2", "");
    // The follower learns with this batch that the first is committed.
    cluster.produce(leader, "t", 10..20);
    cluster.node(leader).kill();
    assert_eq!(cluster.wait_other_leader(at, leader), follower);
    let broker = &*cluster.node(follower);
    // Of all starts that need no end of the log, this takes the most lookups.
    configure(broker, "share.auto.offset.reset", "by_duration:PT1H");
    let delivered = consumer(broker, "a").fetch();
    assert!(
        delivered == [(0..=9, 1)] || delivered == [(0..=19, 1)],
        "{delivered:?}"
    );
}
