//! Brokers with unequal settings: a topic behaves the same whichever of them leads.

use ringfence_protocol::error::WireError;
use ringfence_tests::batch::{self, Producer};
use ringfence_tests::members::Members;
use ringfence_tests::native::Native;
use ringfence_tests::process::{program, scratch, wait_until};

use super::log_start::{leader_client, patient, reassign};
use super::partition;

/// Two brokers, each with its own lines of configuration.
fn pair(test: &str, settings: [&[(&str, &str)]; 2]) -> Option<Members> {
    Members::of(test, program(), vec![scratch(), scratch()], |node, setup| {
        settings[node as usize - 1]
            .iter()
            .fold(patient(setup).small_server(), |setup, (key, value)| {
                setup.config(key, value)
            })
    })
}

fn batch_of(bytes: usize) -> Vec<u8> {
    batch::build(&[&vec![7; bytes]], 1_700_000_000_000, Producer::NONE)
}

#[test]
fn the_safer_default_applies_also_while_its_broker_is_down() {
    let odd = [
        ("message.max.bytes", "1000"),
        ("log.retention.ms", "1"),
        ("log.durability", "\"memory\""),
        ("unclean.leader.election.enable", "true"),
    ];
    let Some(mut cluster) = pair("the_safer_default_applies", [&odd, &[]]) else {
        return;
    };
    let at = partition(cluster.create("t", 1, &[]), 0);
    reassign(&cluster, "t", &[1]);
    cluster.node(2).kill();
    cluster.node(1).kill();
    cluster.restart(1);
    assert_eq!(
        leader_client(&cluster, at)
            .produce("t", 0, &batch_of(50_000))
            .error_code,
        0
    );
    let settings = Native::connect(cluster.node(1).setup.native, None)
        .expect("it listens")
        .topic("t")
        .settings;
    for expected in [
        ("retention.ms", "-1"),
        ("durability", "sync"),
        ("unclean.leader.election.enable", "false"),
    ] {
        assert!(
            settings
                .iter()
                .any(|setting| (&*setting.key, &*setting.value) == expected),
            "{settings:?}"
        );
    }
}

#[test]
fn a_batch_that_one_replica_cannot_store_is_refused_by_every_leader() {
    let large = [
        ("message.max.bytes", "1000000"),
        ("log.journal.bytes", "67108864"),
    ];
    let Some(cluster) = pair("a_batch_that_one_replica_cannot_store", [&large, &[]]) else {
        return;
    };
    let topic = cluster.create("t", 2, &[("min.insync.replicas", "2")]);
    cluster.wait_in_sync(topic, 2);
    assert_ne!(
        cluster.leader(partition(topic, 0)),
        cluster.leader(partition(topic, 1))
    );
    for index in 0..2 {
        let mut client = leader_client(&cluster, partition(topic, index));
        let errors =
            [900_000, 70_000].map(|bytes| client.produce("t", index as i32, &batch_of(bytes)).error_code);
        assert_eq!(errors, [WireError::MessageTooLarge.code(), 0]);
    }
}

#[test]
fn a_follower_fits_its_requests_to_the_leaders_limit() {
    let small = [
        ("message.max.bytes", "100"),
        ("socket.request.max.bytes", "4200"),
        ("fetch.max.bytes", "1024"),
    ];
    let Some(cluster) = pair("a_follower_fits_its_requests", [&small, &[]]) else {
        return;
    };
    let topic = cluster.create("t", 300, &[("min.insync.replicas", "2")]);
    for index in [0, 1, 298, 299] {
        let mut client = leader_client(&cluster, partition(topic, index));
        assert_eq!(client.produce("t", index as i32, &batch_of(2_000)).error_code, 0);
    }
}

#[test]
fn a_stored_batch_moves_to_a_broker_whose_journal_is_too_small_for_it() {
    let large = [
        ("message.max.bytes", "1000000"),
        ("log.journal.bytes", "67108864"),
    ];
    let Some(mut cluster) = pair("a_stored_batch_moves", [&large, &[]]) else {
        return;
    };
    let mut create = Native::connect(cluster.node(1).setup.native, None).expect("it listens");
    let at = partition(
        create
            .create_topic("t", 1, &[("retention.ms", "-1")])
            .expect("a good topic"),
        0,
    );
    reassign(&cluster, "t", &[1]);
    let batch = batch_of(900_000);
    wait_until("the batch is stored", || {
        leader_client(&cluster, at).produce("t", 0, &batch).error_code == 0
    });
    reassign(&cluster, "t", &[2]);
    cluster.node(2).kill();
    cluster.restart(2);
    wait_until("the broker with the small journal serves it", || {
        let fetched = leader_client(&cluster, at).fetch("t", 0, 0).records;
        fetched.is_some_and(|bytes| bytes.len() == batch.len())
    });
}

#[test]
fn a_disputed_cleanup_policy_is_a_problem_until_one_is_chosen() {
    let compact = [("log.cleanup.policy", "\"compact\"")];
    let Some(cluster) = pair("a_disputed_cleanup_policy", [&compact, &[]]) else {
        return;
    };
    let _ = cluster.create("t", 1, &[]);
    let broker = &cluster.brokers[0];
    let is_reported = || broker.admin("/api/v1/health").contains("neither expire");
    wait_until("the problem", is_reported);
    broker.run("config set log.cleanup.policy=delete --yes", "");
    wait_until("its end", || !is_reported());
}
