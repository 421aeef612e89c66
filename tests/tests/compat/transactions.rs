//! Transactions end the way back.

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
