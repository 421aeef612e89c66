//! Transactions begin after the last upgrade, and end the way back.

use std::time::Duration;

use kafka_protocol::messages::FindCoordinatorRequest;
use ringfence_harness::certificates::Authority;
use ringfence_harness::transactions::{Producer, Protocol, Router};
use ringfence_tests::kafka::text;
use ringfence_tests::members::Members;
use ringfence_tests::process::{Broker, Setup, program, scratch, wait_until};
use ringfence_tests::transaction_load::TransactionLoad;

use super::{PARTITIONS, Release, assert_holds_lines, kafka, output, released_cluster};

const STATE_TOPIC: &str = "__transaction_state";

/// The message of the refusal.
fn refusal(broker: &Broker) -> String {
    let request = FindCoordinatorRequest::default()
        .with_key(text("t"))
        .with_key_type(1);
    let response = kafka(broker).call(3, &request).expect("a response");
    assert_ne!(response.error_code, 0);
    response.error_message.unwrap_or_default().to_string()
}

/// Every broker must refuse. Returns the messages of upgraded ones that do not name the remedy.
fn unclear_refusals(members: &Members) -> Vec<String> {
    let unclear = members.brokers.iter().filter_map(|broker| {
        let is_clear = |message: &str| broker.setup.program != program() || message.contains("upgrade");
        // During a controller election the cause is another one.
        let messages = (0..5).map(|_| refusal(broker));
        messages
            .reduce(|best, next| if is_clear(&best) { best } else { next })
            .filter(|it| !is_clear(it))
    });
    let unclear = unclear.collect();
    assert_eq!(members.topic(STATE_TOPIC), None);
    unclear
}

pub(super) fn restart(members: &mut Members, node: u32, is_upgrade: bool) {
    assert!(members.node(node).stop().success());
    wait_until("a controller among the others", || members.controller().is_some());
    if is_upgrade {
        members.node(node).setup.program = program().to_owned();
    }
    members.restart(node);
}

pub(super) fn assert_refuses_directory(release: Release, stopped: &Broker) {
    assert_refuses_format(release, stopped, 2);
}

pub(super) fn assert_refuses_format(release: Release, stopped: &Broker, format: u32) {
    let mut setup = stopped.setup.clone();
    setup.program = release.program();
    let (status, output) = setup.refused();
    assert!(
        !status.success() && output.contains(&format!("format {format} is not known")),
        "{output}"
    );
}

pub(super) fn upgrade_cluster(release: Release) {
    let ca = Authority::new("compat");
    let (mut members, topic) = released_cluster(release, &ca);
    let orders = members.create("orders", PARTITIONS, &[]);
    let last = members.controller().expect("a controller");
    // The controller is a released broker until the third step, and an upgraded one from then on.
    let steps = [(last % 3 + 1, true), ((last + 1) % 3 + 1, true), (last, false)];
    let mut unclear = Vec::new();
    for ((node, is_upgrade), count) in steps.into_iter().zip(1_000..) {
        restart(&mut members, node, is_upgrade);
        members.produce(node, "kept", count..count + 1);
        members.wait_in_sync(topic, PARTITIONS);
        unclear.extend(unclear_refusals(&members));
    }
    restart(&mut members, last, true);
    members.wait_in_sync(orders, PARTITIONS);
    let mut load = TransactionLoad::new(Router::to(&members.brokers), "orders", PARTITIONS, 1);
    load.start();
    load.check();

    members.brokers.iter_mut().for_each(Broker::kill);
    for broker in &members.brokers {
        assert_refuses_directory(release, broker);
    }
    members.restart_together(&[1, 2, 3]);
    load.check();
    assert_holds_lines(release, &members, topic, 1_003);
    assert!(unclear.is_empty(), "{unclear:?}");
}

pub(super) fn upgrade_node(release: Release) {
    let dir = scratch();
    let old = Setup::of(release.program(), dir.path()).small();
    let mut new = old.clone();
    new.program = program().to_owned();
    old.start().run("topics create orders", "");
    // Until the first transaction there is a way back.
    new.start().run("transactions list", "");
    old.start().run("produce orders", "plain\n");

    let mut broker = new.start();
    for protocol in [Protocol::V1, Protocol::V2] {
        let mut producer = Producer::new(Router::to([&broker]), "t", protocol);
        producer.init(Duration::from_secs(900)).expect("an epoch");
        producer.send("orders", 0, "aborted").expect("an offset");
        producer.abort().expect("an abort");
        producer.send("orders", 0, "committed").expect("an offset");
        producer.commit().expect("a commit");
    }
    let is_whole = |broker: &Broker| {
        broker.run("consume orders --isolation committed", "") == "plain\ncommitted\ncommitted\n"
    };
    wait_until("the last marker", || is_whole(&broker));
    assert_reads_no_marker(release, &broker);
    broker.kill();
    assert_refuses_directory(release, &broker);
    assert!(is_whole(&new.start()));
}

/// The markers are at offsets 2, 4, 6 and 8. A released consumer reads uncommitted records.
fn assert_reads_no_marker(release: Release, broker: &Broker) {
    let bootstrap = broker.setup.native.to_string();
    for (from, expected) in [
        ("0", "plain\naborted\ncommitted\naborted\ncommitted\n"),
        ("6", "committed\n"),
        ("8", ""),
    ] {
        let args = ["consume", "orders", "--from", from, "--bootstrap", &bootstrap];
        assert_eq!(output(&release.program(), &args), expected);
    }
}
