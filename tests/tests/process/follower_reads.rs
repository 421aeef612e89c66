//! Consumers that read from a follower in their rack (KIP-392).

use std::time::{Duration, Instant};

use kafka_protocol::ResponseError::OffsetOutOfRange;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_response::PartitionData;
use ringfence_harness::kafka::{
    Client, FETCH_VERSION, PRODUCE_VERSION, fetch_request, produce_request, text,
};
use ringfence_harness::members::Members;
use ringfence_harness::process::{program, scratch, wait_until};

use super::log_start::{leader_client, reassign};
use super::pair::controller;
use super::{partition, plain};

fn send(client: &mut Client, rack: u32, offset: i64, wait_ms: i32) {
    let request = fetch_request("t", &[(0, offset)]).with_rack_id(text(&rack.to_string()));
    client
        .send(
            FETCH_VERSION,
            &request.with_min_bytes(1).with_max_wait_ms(wait_ms),
        )
        .expect("a request");
}

fn receive(client: &mut Client) -> PartitionData {
    let (_, mut response) = client.receive::<FetchRequest>(FETCH_VERSION).expect("a response");
    response.responses.remove(0).partitions.remove(0)
}

fn bytes(part: &PartitionData) -> usize {
    part.records.as_ref().map_or(0, |records| records.len())
}

#[test]
fn a_follower_serves_a_record_once_it_is_committed_and_not_before() {
    let Some(mut cluster) = Members::of(
        "a_follower_serves",
        program(),
        vec![scratch(), scratch(), scratch()],
        |node, setup| {
            super::log_start::patient(setup)
                .small_server()
                .text("broker.rack", node)
        },
    ) else {
        return;
    };
    let (at, batch) = (partition(cluster.create("t", 1, &[]), 0), plain(&[b"value"]));
    let leader = controller(&cluster);
    let (near, slow) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    reassign(&cluster, "t", &[leader, near, slow]);
    cluster.node(leader).run("elect --type preferred --topic t", "");
    let (mut to_leader, mut to_follower) = (
        leader_client(&cluster, at),
        Client::connect(cluster.node(near).setup.kafka).expect("a connection"),
    );
    assert_eq!(to_leader.produce("t", 0, &batch).error_code, 0);
    for (rack, expected) in [
        (near, (near.cast_signed(), 0)),
        (leader, (-1, batch.len())),
        (9, (-1, batch.len())),
    ] {
        send(&mut to_leader, rack, 0, 60_000);
        let part = receive(&mut to_leader);
        assert_eq!((part.preferred_read_replica.0, bytes(&part)), expected);
    }

    cluster.node(slow).signal("STOP");
    to_leader
        .call(PRODUCE_VERSION, &produce_request("t", 0, &batch).with_acks(1))
        .expect("a response");
    send(&mut to_follower, near, 1, 500);
    let part = receive(&mut to_follower);
    assert_eq!((part.error_code, part.high_watermark, bytes(&part)), (0, 1, 0));
    send(&mut to_follower, near, 1, i32::MAX);
    cluster.node(slow).signal("CONT");
    assert_eq!(bytes(&receive(&mut to_follower)), batch.len());
    assert_eq!(
        cluster.node(near).metric("ringfence_follower_read_bytes_total") as usize,
        batch.len()
    );

    // Each names the other. After an error, some clients would stay with the follower.
    let (of_leader, of_near) = (leader.cast_signed(), near.cast_signed());
    for (flag, preferred) in [("", [-1, of_leader]), (" --cancel", [of_near, -1])] {
        cluster
            .node(leader)
            .run(&format!("cluster drain {near}{flag}"), "");
        wait_until("only a follower in service has consumers", || {
            send(&mut to_leader, near, 0, 0);
            send(&mut to_follower, near, 0, 0);
            let parts = [receive(&mut to_leader), receive(&mut to_follower)];
            parts.map(|it| (it.error_code, it.preferred_read_replica.0)) == preferred.map(|it| (0, it))
        });
    }

    cluster
        .node(leader)
        .run("config set replica.selector.class=LeaderSelector", "");
    wait_until("the leader serves all racks", || {
        send(&mut to_leader, near, 0, 0);
        bytes(&receive(&mut to_leader)) > 0
    });

    cluster
        .node(leader)
        .run("config unset replica.selector.class", "");
    wait_until("the follower serves again", || {
        send(&mut to_follower, near, 0, 0);
        bytes(&receive(&mut to_follower)) > 0
    });
    // The replica is deleted under this fetch, before the connection's shard has the new ISR.
    send(&mut to_follower, near, 2, i32::MAX);
    reassign(&cluster, "t", &[leader, slow]);
    let part = receive(&mut to_follower);
    assert_eq!((part.error_code, part.preferred_read_replica.0), (0, of_leader));
    wait_until("a follower that was moved names the leader", || {
        send(&mut to_follower, near, 0, 0);
        let part = receive(&mut to_follower);
        (part.error_code, part.preferred_read_replica.0) == (0, of_leader)
    });
}

#[test]
fn a_follower_reports_deleted_offsets_and_serves_without_etcd() {
    let folders = vec![scratch(), scratch()];
    let Some(mut cluster) = Members::of("a_follower_reports", program(), folders, |node, setup| {
        setup.small_server().text("broker.rack", node)
    }) else {
        return;
    };
    let topic = cluster.create_copied("t", 1, 2, &[]);
    let (at, batch) = (partition(topic, 0), plain(&[b"value"]));
    cluster.wait_in_sync(topic, 1);
    let (mut to_leader, near) = (leader_client(&cluster, at), 3 - cluster.wait_other_leader(at, 0));
    for _ in 0..2 {
        assert_eq!(to_leader.produce("t", 0, &batch).error_code, 0);
    }
    assert_eq!(to_leader.delete_records("t", 0, 1).error_code, 0);
    let mut to_follower = Client::connect(cluster.node(near).setup.kafka).expect("a connection");
    let mut fetch = |offset| {
        send(&mut to_follower, near, offset, 0);
        receive(&mut to_follower)
    };
    wait_until("OFFSET_OUT_OF_RANGE", || {
        fetch(0).error_code == OffsetOutOfRange.code()
    });

    cluster.etcd.kill();
    // Sessions end after three seconds.
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_secs(6) {
        wait_until("the follower serves", || bytes(&fetch(1)) == batch.len());
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Some clients stay with a follower until the leader's epoch changes.
#[test]
fn the_epoch_changes_when_a_follower_that_served_consumers_is_down() {
    let folders = vec![scratch(), scratch(), scratch()];
    let Some(mut cluster) = Members::of("the_epoch_changes", program(), folders, |node, setup| {
        super::log_start::patient(setup)
            .small_server()
            .text("broker.rack", node)
    }) else {
        return;
    };
    let topic = cluster.create("t", 1, &[]);
    let at = partition(topic, 0);
    cluster.wait_in_sync(topic, 1);
    let (leader, controller) = (cluster.wait_other_leader(at, 0), controller(&cluster));
    let near = (1..=3)
        .find(|node| ![leader, controller].contains(node))
        .expect("three nodes");
    let mut to_leader = leader_client(&cluster, at);
    assert_eq!(to_leader.produce("t", 0, &plain(&[b"value"])).error_code, 0);
    wait_until("the redirection", || {
        send(&mut to_leader, near, 0, 0);
        receive(&mut to_leader).preferred_read_replica.0 == near.cast_signed()
    });
    let epoch = cluster.record(at).expect("a record").leader_epoch;
    cluster.node(near).kill();
    wait_until("a new epoch", || {
        cluster.record(at).is_some_and(|it| it.leader_epoch > epoch)
    });
}
