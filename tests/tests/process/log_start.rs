//! DeleteRecords in a cluster: every replica ends up with the same log start, and deleted records do not return.

use kafka_protocol::messages::DeleteRecordsRequest;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use ringfence_engine::types::PartitionId;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{Move, NodeId, ReassignRequest, Request, Response};
use ringfence_tests::batch::{self, Producer};
use ringfence_tests::kafka::{Client, EARLIEST, topic_name};
use ringfence_tests::members::Members;
use ringfence_tests::native::Native;
use ringfence_tests::process::{Setup, wait_until};

use super::partition;

/// No follower leaves the ISR because the machine is busy.
pub(super) fn patient(setup: Setup) -> Setup {
    setup
        .config("replica.lag.time.max.ms", "30000")
        .config("broker.session.timeout.ms", "10000")
        .config("slow.broker.eviction.enable", "false")
}

pub(super) fn leader_client(cluster: &Members, at: PartitionId) -> Client {
    let leader = cluster.wait_other_leader(at, 0);
    Client::connect(cluster.brokers[leader as usize - 1].setup.kafka).expect("the leader listens")
}

/// Moves a topic's first partition, and waits until that is complete.
pub(super) fn reassign(cluster: &Members, topic: &str, replicas: &[u32]) {
    let at = partition(cluster.topic(topic).expect("the topic exists"), 0);
    let request = Request::Reassign(ReassignRequest {
        topic: topic.to_owned(),
        moves: vec![Move {
            partition: 0,
            replicas: replicas.iter().copied().map(NodeId).collect(),
        }],
    });
    wait_until("the controller accepts the move", || {
        let response = Native::connect(cluster.brokers[0].setup.native, None)
            .and_then(|mut native| native.call(&request));
        matches!(response, Ok(Response::Reassign))
    });
    wait_until("the move is complete", || {
        cluster.record(at).is_some_and(|record| {
            record.replicas.iter().map(|it| &it.0).eq(replicas) && record.isr.len() == replicas.len()
        })
    });
}

fn hundred_records() -> Vec<u8> {
    batch::build(&[&b"value"[..]; 100], 1_700_000_000_000, Producer::NONE)
}

#[test]
fn replicas_catch_up_with_a_log_that_starts_inside_a_batch() {
    let Some(mut cluster) = Members::start("a_log_that_starts_inside_a_batch", 3, patient) else {
        return;
    };
    let topics = ["moved", "away"].map(|name| {
        (
            name,
            partition(cluster.create(name, 1, &[("min.insync.replicas", "1")]), 0),
        )
    });
    reassign(&cluster, "moved", &[1, 2]);
    cluster.node(3).kill();
    for (name, at) in topics {
        cluster.wait_other_leader(at, 3);
        let mut client = leader_client(&cluster, at);
        assert_eq!(client.produce(name, 0, &hundred_records()).error_code, 0);
        let deleted = client.delete_records(name, 0, 50);
        assert_eq!((deleted.error_code, deleted.low_watermark), (0, 50));
    }
    cluster.restart(3);
    for (name, at) in topics {
        reassign(&cluster, name, &[3]);
        let mut client = leader_client(&cluster, at);
        assert_eq!(client.list_offsets(name, 0, EARLIEST).offset, 50, "{name}");
        assert_eq!(
            client.fetch(name, 0, 49).error_code,
            WireError::OffsetOutOfRange.code()
        );
        let served = client.fetch(name, 0, 50).records.expect("records");
        assert_eq!(
            batch::records(&served),
            batch::records(&hundred_records()),
            "{name}"
        );
    }
}

#[test]
fn a_deletion_waits_for_the_followers_and_survives_a_failover() {
    let Some(mut cluster) = Members::start("a_deletion_survives_a_failover", 3, patient) else {
        return;
    };
    let at = partition(cluster.create("t", 1, &[]), 0);
    cluster.wait_in_sync(at.topic, 1);
    let mut client = leader_client(&cluster, at);
    assert_eq!(client.produce("t", 0, &hundred_records()).error_code, 0);
    let (leader, controller) = (cluster.wait_other_leader(at, 0), cluster.controller());
    let stalled = (1..=3)
        .find(|node| *node != leader && Some(*node) != controller)
        .expect("a third node");

    cluster.node(stalled).signal("STOP");
    let part = DeleteRecordsPartition::default().with_offset(30);
    let topic = DeleteRecordsTopic::default()
        .with_name(topic_name("t"))
        .with_partitions(vec![part]);
    let request = DeleteRecordsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(300);
    let response = client.call(2, &request).expect("a response");
    cluster.node(stalled).signal("CONT");
    assert_eq!(
        response.topics[0].partitions[0].error_code,
        WireError::RequestTimedOut.code()
    );

    let deleted = client.delete_records("t", 0, 60);
    assert_eq!((deleted.error_code, deleted.low_watermark), (0, 60));
    cluster.node(leader).kill();
    cluster.wait_other_leader(at, leader);
    assert_eq!(
        leader_client(&cluster, at).list_offsets("t", 0, EARLIEST).offset,
        60
    );
}
