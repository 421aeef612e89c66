//! Topics that get fewer replicas than the default factor, because brokers are missing when they are created.

use ringfence_tests::members::Members;
use ringfence_tests::process::{Broker, wait_until};

use super::{Fixture, partition};

const OFFSETS: &str = "__consumer_offsets";

#[track_caller]
fn run(broker: &Broker, args: &[&str], input: &[u8]) -> String {
    let output = broker.cli(args, input);
    assert_eq!(output.code, 0, "{args:?}: {}", output.stderr);
    String::from_utf8(output.stdout).expect("text")
}

/// Whether the command line and the console both report it.
fn is_reported(broker: &Broker) -> bool {
    let texts = [run(broker, &["cluster"], b""), broker.admin("/api/v1/health")];
    texts
        .iter()
        .all(|text| text.contains("the default replication factor"))
}

#[test]
fn a_single_node_reports_that_it_cannot_meet_a_configured_factor() {
    let f = Fixture::with(|setup| setup.small().config("default.replication.factor", "3"));
    run(&f.broker, &["topics", "create", "t"], b"");
    assert!(
        f.broker
            .output()
            .contains("too few brokers for the default replication factor")
    );
    wait_until("the shortfall is reported", || is_reported(&f.broker));
}

#[test]
fn offsets_that_were_committed_before_the_other_brokers_came_get_their_replicas() {
    let Some(mut cluster) = Members::start("offsets_get_their_replicas", 3, |setup| {
        setup.config("default.replication.factor", "3")
    }) else {
        return;
    };
    for node in [2, 3] {
        assert!(cluster.node(node).stop().success());
        wait_until("the broker is forgotten", || {
            cluster.brokers[0]
                .cli(&["cluster", "forget", &node.to_string()], b"")
                .code
                == 0
        });
    }
    let _ = cluster.create_copied("t", 1, 1, &[]);
    run(&cluster.brokers[0], &["produce", "t"], b"a\nb\n");
    let consume = |broker: &Broker| run(broker, &["consume", "t", "--group", "g", "--max", "1"], b"");
    assert_eq!(consume(&cluster.brokers[0]), "a\n");
    wait_until("the shortfall is reported", || is_reported(&cluster.brokers[0]));

    cluster.restart_together(&[2, 3]);
    let offsets = cluster.topic(OFFSETS).expect("the commit created it");
    wait_until("three replicas are in sync", || {
        (0..50).all(|index| {
            cluster
                .record(partition(offsets, index))
                .is_some_and(|record| record.isr.len() == 3)
        })
    });
    wait_until("nothing is reported", || !is_reported(&cluster.brokers[0]));
    assert_eq!(consume(&cluster.brokers[1]), "b\n");
}
