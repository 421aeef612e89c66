//! Several listeners, several shards, and the move of a running cluster to TLS.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use kafka_protocol::messages::{DescribeClusterRequest, FindCoordinatorRequest, MetadataRequest};
use ringfence_harness::batch;
use ringfence_harness::certificates::Authority;
use ringfence_harness::kafka::{Client, text};
use ringfence_harness::members::Members;
use ringfence_harness::native::{Native, produce};
use ringfence_harness::process::{Setup, wait_until};
use ringfence_harness::security::Identity;
use ringfence_protocol::native::{Acks, Api};

use super::{ALICE, fails, native, run, secured, superuser};
use crate::{partition, plain, values};

/// Ports of the harness start at 20,000, so this one is free.
fn outside(setup: &Setup) -> SocketAddr {
    SocketAddr::new(setup.kafka.ip(), setup.kafka.port() - 10_000)
}

fn advertised(setup: &Setup) -> String {
    let node = setup.setting("node.id").expect("a node id");
    format!("broker-{node}.invalid:900{node}")
}

fn check_addresses(mut client: Client, expected: &BTreeSet<String>) {
    let brokers = client
        .call(12, &MetadataRequest::default())
        .expect("Metadata")
        .brokers;
    assert_eq!(
        &BTreeSet::from_iter(
            brokers
                .iter()
                .map(|broker| format!("{}:{}", broker.host, broker.port))
        ),
        expected
    );
    let brokers = client
        .call(1, &DescribeClusterRequest::default())
        .expect("DescribeCluster")
        .brokers;
    assert_eq!(
        &BTreeSet::from_iter(
            brokers
                .iter()
                .map(|broker| format!("{}:{}", broker.host, broker.port))
        ),
        expected
    );
    let found = client
        .call(3, &FindCoordinatorRequest::default().with_key(text("g")))
        .expect("FindCoordinator");
    assert!(
        expected.contains(&format!("{}:{}", found.host, found.port)),
        "{found:?}"
    );
}

#[test]
fn each_listener_of_a_cluster_has_its_addresses_and_all_share_users() {
    let ca = Authority::new("tests");
    let Some(cluster) = Members::start("each_listener_of_a_cluster", 2, |setup| {
        let (address, name) = (outside(&setup), advertised(&setup));
        setup
            .secure(&ca)
            .listener("OUTSIDE", "SSL", address)
            .text("listener.name.outside.ssl.client.auth", "none")
            .text("advertised.listeners", format!("OUTSIDE://{name}"))
            .config("group.lag.interval.ms", "100")
    }) else {
        return;
    };
    let first = &cluster.brokers[0];
    for command in [
        "topics create t",
        "produce t",
        "produce t",
        "consume t --group g --max 1",
        "acls add --allow User:* --operation describe --group g",
    ] {
        run(first, command);
    }
    first.add_user(ALICE);
    let (alice, anonymous) = (Identity::user(&ca, ALICE), Identity::anonymous(&ca));
    let setups = || cluster.brokers.iter().map(|broker| &broker.setup);
    for setup in setups() {
        let inside = || Client::connect_as(setup.kafka, &alice);
        wait_until("the user, the ACL and the coordinator on each broker", || {
            let find = FindCoordinatorRequest::default().with_key(text("g"));
            inside()
                .and_then(|mut client| client.call(3, &find))
                .is_ok_and(|found| found.error_code == 0)
        });
        check_addresses(
            inside().expect("a login"),
            &setups().map(|setup| setup.kafka.to_string()).collect(),
        );
        check_addresses(
            Client::connect_as(outside(setup), &anonymous).expect("a handshake"),
            &setups().map(advertised).collect(),
        );
    }
    wait_until("the lag", || {
        cluster
            .brokers
            .iter()
            .any(|broker| broker.metric("ringfence_group_lag_records") == 1.0)
    });
}

#[test]
fn large_batches_cross_shards_under_tls() {
    let (_ca, f) = secured(|setup| {
        setup
            .small_server()
            .config("message.max.bytes", "1048588")
            .config("log.journal.bytes", "134217728")
            .config("log.memory.bytes", "134217728")
    });
    let setup = &f.broker.setup;
    let topic = native(&f.broker, setup.identity())
        .create_topic("t", 8, &[])
        .expect("a valid topic");
    let sent = [1_000_000, 1, 16_384, 700_001, 999_999]
        .map(|size| (0..size).map(|at| (at % 251) as u8).collect::<Vec<_>>());
    // Twice each, so that some connections are handed over, whichever shard accepts them.
    for (index, shard) in (0..).zip([0, 0, 1, 1]) {
        let mut native = Native::connect_as(setup.native, Some(shard), setup.identity()).expect("a login");
        assert_eq!(native.hello.shard.0, shard);
        for value in &sent {
            native
                .send(&produce(partition(topic, index), &plain(&[value]), Acks::All))
                .expect("the broker reads");
        }
        sent.iter()
            .for_each(|_| drop(native.receive(Api::Produce).expect("a response")));
        assert!(values(&mut native, partition(topic, index)) == sent);
    }
    for index in 4..8 {
        let mut kafka = superuser(&f.broker);
        for value in &sent {
            let offset = kafka.produce("t", index, &plain(&[value])).base_offset;
            let read = kafka.fetch("t", index, offset).records.expect("records");
            assert!(batch::records(&read)[0].value.as_ref() == Some(value));
        }
    }
}

#[test]
fn a_cluster_moves_to_tls_by_rolling_restarts() {
    const ALLOWED: &str = "plaintext.allowed.listeners";
    const INTER_BROKER: &str = "security.inter.broker.protocol";
    const AUTHORIZER: &str = "authorizer.class.name";
    let ca = Authority::new("tests");
    let Some(mut cluster) = Members::start("a_cluster_moves_to_tls", 3, |setup| setup) else {
        return;
    };
    let topic = cluster.create("t", 1, &[]);
    let steps: [&dyn Fn(Setup) -> Setup; 3] = [
        &|setup| {
            setup
                .secure(&ca)
                .without(AUTHORIZER)
                .without("super.users")
                .text(ALLOWED, "KAFKA,NATIVE,CONTROLLER,ADMIN")
                .text(INTER_BROKER, "PLAINTEXT")
                .connecting_as(Identity::default())
        },
        &|setup| {
            setup
                .secure(&ca)
                .without(AUTHORIZER)
                .without("super.users")
                .without(INTER_BROKER)
        },
        &|setup| setup.secure(&ca).without(ALLOWED),
    ];
    let mut count = 0;
    for step in steps {
        for node in 1..=3 {
            cluster.wait_in_sync(topic, 1);
            assert!(cluster.node(node).stop().success());
            // Needs both other brokers, which may be a step apart.
            cluster.produce(node % 3 + 1, "t", count..count + 10);
            count += 10;
            cluster.node(node).setup = step(cluster.node(node).setup.clone());
            cluster.restart(node);
        }
    }
    cluster.wait_in_sync(topic, 1);
    let expected = String::from_iter((0..count).map(|line| format!("line {line}\n")));
    assert_eq!(run(&cluster.brokers[0], "consume t"), expected);
    for broker in &cluster.brokers {
        fails(broker, &Identity::default(), "topics list", "TLS");
    }
}
