//! Data directories that are restored from a backup or a snapshot, or cloned.

use std::assert_matches;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ringfence_core::metadata::records::{BrokerRecord, broker_key, fetch};
use ringfence_engine::types::{Offset, PartitionId, TopicId};
use ringfence_harness::etcd::Blocking;
use ringfence_harness::native::open;
use ringfence_harness::security::Identity;
use ringfence_protocol::native::v1::ReplicaEnd;
use ringfence_protocol::native::{Acks, NodeId, Request, Response};
use ringfence_tests::batch;
use ringfence_tests::kafka::EARLIEST;
use ringfence_tests::members::Members;
use ringfence_tests::native::{From, Native, produce};
use ringfence_tests::process::{Broker, Setup, scratch, wait_until};
use ringfence_tests::writer::new_producer;
use tempfile::TempDir;

use super::log_start::{leader_client, reassign};
use super::pair::Pair;
use super::security::brokers::{broker_hello, heartbeat};
use super::{Fixture, partition, plain, values};

fn copy(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(status.expect("cp runs").success());
}

/// A copy of a data directory.
struct Backup(TempDir);

impl Backup {
    fn cold(broker: &mut Broker) -> Backup {
        assert!(broker.stop().success());
        Backup::of(broker)
    }

    fn hot(broker: &Broker) -> Backup {
        broker.signal("STOP");
        let backup = Backup::of(broker);
        broker.signal("CONT");
        backup
    }

    fn of(broker: &Broker) -> Backup {
        let dir = scratch();
        copy(&broker.setup.data, &dir.path().join("data"));
        Backup(dir)
    }

    fn restore(&self, broker: &mut Broker) {
        broker.kill();
        fs::remove_dir_all(&broker.setup.data).expect("the directory can be removed");
        copy(&self.0.path().join("data"), &broker.setup.data);
    }
}

/// Three brokers with ten records in the topic `t`.
fn cluster(test: &str, min_isr: &str) -> Option<(Members, PartitionId)> {
    let cluster = Members::start(test, 3, |setup| setup.config("replica.lag.time.max.ms", "30000"))?;
    let topic = cluster.create("t", 1, &[("min.insync.replicas", min_isr)]);
    cluster.wait_in_sync(topic, 1);
    cluster.produce(1, "t", 0..10);
    Some((cluster, partition(topic, 0)))
}

/// Takes a snapshot of the leader, then replicates ten more records everywhere.
fn snapshot_leader(cluster: &mut Members, at: PartitionId) -> (u32, Backup) {
    let leader = cluster.wait_other_leader(at, 0);
    let backup = Backup::hot(cluster.node(leader));
    cluster.wait_in_sync(at.topic, 1);
    cluster.produce(1, "t", 10..20);
    (leader, backup)
}

fn assert_stored(cluster: &mut Members, at: PartitionId, count: u32) {
    cluster.wait_in_sync(at.topic, 1);
    // Its acknowledgement shows that the high watermark has caught up.
    cluster.produce(1, "t", count..count + 1);
    let leader = cluster.wait_other_leader(at, 0);
    let mut native = Native::connect(cluster.node(leader).setup.native, None).expect("the leader listens");
    let expected: Vec<Vec<u8>> = (0..=count).map(|line| format!("line {line}").into()).collect();
    assert_eq!(values(&mut native, at), expected);
    assert!(cluster.record(at).is_some_and(|record| !record.unclean));
}

#[test]
fn a_restored_single_node_repeats_no_producer_id() {
    let mut node = Fixture::with(Setup::small);
    let backup = Backup::cold(&mut node.broker);
    let [first, second] = [(); 2].map(|()| {
        backup.restore(&mut node.broker);
        node.broker = node.broker.setup.start();
        new_producer(&mut node.connect()).id
    });
    assert_ne!(first, second);
}

#[test]
fn records_of_a_restored_brokers_producers_are_not_dropped_as_retries() {
    let Some((mut cluster, at)) = cluster("restored_producer_ids", "2") else {
        return;
    };
    let backup = Backup::cold(cluster.node(3));
    for offset in [10, 11] {
        backup.restore(cluster.node(3));
        cluster.restart(3);
        cluster.wait_in_sync(at.topic, 1);
        let connect = |node: u32| {
            Native::connect(cluster.brokers[node as usize - 1].setup.native, None).expect("it listens")
        };
        let records = batch::build(
            &[format!("line {offset}").as_bytes()],
            0,
            new_producer(&mut connect(3)),
        );
        wait_until("an acknowledgement", || {
            connect(cluster.wait_other_leader(at, 0))
                .produce(at, &records)
                .is_ok()
        });
    }
    assert_stored(&mut cluster, at, 12);
}

#[test]
fn a_snapshot_of_the_leader_truncates_no_replica() {
    let Some((mut cluster, at)) = cluster("leader_snapshot", "2") else {
        return;
    };
    let (leader, backup) = snapshot_leader(&mut cluster, at);
    // Paused first, so that no controller shrinks the ISR.
    cluster.brokers.iter().for_each(|broker| broker.signal("STOP"));
    cluster.brokers.iter_mut().for_each(Broker::kill);
    backup.restore(cluster.node(leader));
    cluster.restart_together(&[1, 2, 3]);
    assert_stored(&mut cluster, at, 20);
}

#[test]
fn a_snapshot_of_the_last_isr_member_truncates_no_replica() {
    let Some((mut cluster, at)) = cluster("last_isr_snapshot", "1") else {
        return;
    };
    // A follower, so that the other logs end in a later leader epoch than its snapshot.
    let leader = cluster.wait_other_leader(at, 0);
    let last = leader % 3 + 1;
    let backup = Backup::hot(cluster.node(last));
    cluster.node(leader).kill_and_restart();
    cluster.wait_in_sync(at.topic, 1);
    cluster.produce(1, "t", 10..20);
    (1..=3)
        .filter(|node| *node != last)
        .for_each(|node| cluster.node(node).kill());
    wait_until("an ISR of one", || {
        cluster
            .record(at)
            .is_some_and(|record| record.isr == [NodeId(last)])
    });
    backup.restore(cluster.node(last));
    cluster.restart_together(&[1, 2, 3]);
    assert_stored(&mut cluster, at, 20);
}

#[test]
fn a_broker_that_was_shut_down_cleanly_leads_without_the_others() {
    let Some((mut cluster, at)) = cluster("clean_shutdown", "3") else {
        return;
    };
    assert!(cluster.node(1).stop().success());
    cluster.brokers.iter_mut().for_each(Broker::kill);
    cluster.restart(1);
    assert_eq!(cluster.wait_other_leader(at, 0), 1);
    let mut native = Native::connect(cluster.node(1).setup.native, None).expect("it listens");
    let response = native.fetch(From::offset(at, 0)).expect("it responds");
    assert_eq!(response.log_end.map(|end| end.0), Some(10));
}

#[test]
fn a_clone_beside_the_running_original_exits() {
    let Some((mut cluster, at)) = cluster("clone", "2") else {
        return;
    };
    let (original, backup) = snapshot_leader(&mut cluster, at);
    let mut clone = Setup::new(backup.0.path()).small_server();
    clone.config.clone_from(&cluster.node(original).setup.config);
    let (status, output) = clone.config("broker.session.timeout.ms", "1000").refused();
    assert_eq!(status.code(), Some(73), "{output}");
    assert!(output.contains("another copy of this one"), "{output}");
    assert_stored(&mut cluster, at, 20);
}

/// A test cannot roll a process back. A fourth broker reports instead that it has seen later heartbeats of `node`.
fn report_later_heartbeats(cluster: &mut Members, node: u32) {
    let store = Blocking::connect(&cluster.etcd.config()).expect("etcd serves");
    let record = fetch::<BrokerRecord>(&store, &broker_key(NodeId(node))).expect("etcd serves");
    let id = [
        *b"hb-count",
        record.expect("it is registered").0.life.to_be_bytes(),
    ]
    .concat();
    let mut request = heartbeat(NodeId(4));
    request.ends.push(ReplicaEnd {
        partition: partition(TopicId(id.try_into().expect("16 bytes")), 1_000_000),
        epoch: None,
        end: Offset(0),
    });
    let controller = cluster.controller().expect("a controller");
    let stream = open(cluster.node(controller).setup.control).expect("it listens");
    let mut witness = Native::over(stream, &broker_hello(4), &Identity::default()).expect("a connection");
    // There may be no response if the controller's own broker exits.
    let response = witness.call(&Request::Session(request));
    assert!(!matches!(response, Ok(Response::Refused(_))), "{response:?}");
}

#[test]
fn a_broker_that_resumed_a_snapshot_exits_and_returns_unverified() {
    let Some((mut cluster, at)) = cluster("resumed", "2") else {
        return;
    };
    let leader = cluster.wait_other_leader(at, 0);
    report_later_heartbeats(&mut cluster, leader);
    let (status, output) = (cluster.node(leader).wait_exit(), cluster.node(leader).output());
    assert_eq!(status.code(), Some(1), "{output}");
    assert!(output.contains("resumed from a VM snapshot"), "{output}");
    cluster.restart(leader);
    let is_doubted =
        |line: &str| line.contains("no clean shutdown") && line.contains(&format!("node={leader}"));
    wait_until("the controller doubts its logs", || {
        cluster
            .brokers
            .iter()
            .any(|it| it.output().lines().any(is_doubted))
    });
    assert_stored(&mut cluster, at, 10);
}

/// Pauses the follower, and gives the leader records that are never committed.
fn fork(pair: &mut Pair) {
    pair.cluster.node(pair.follower).signal("STOP");
    let address = pair.cluster.node(pair.leader).setup.native;
    let mut native = Native::connect(address, None).expect("the leader listens");
    // The first of them may still reach the follower's socket.
    for _ in 0..4 {
        let response = native.call(&produce(pair.at, &plain(&[b"tail"]), Acks::Leader));
        assert_matches!(&response, Ok(Response::Produce(produced)) if produced.partitions[0].error.is_none());
    }
}

/// Kills the last ISR member, which stays the only candidate.
fn kill_last(pair: &mut Pair, last: u32) {
    pair.wait_isr(&[last]);
    pair.cluster.node(last).kill();
    pair.wait_isr(&[]);
}

fn assert_waits_for(pair: &Pair, missing: u32) {
    wait_until(
        "`ringfence cluster` names the missing broker and the way out",
        || {
            let shown = pair.cluster.brokers[pair.third as usize - 1].shown(&["cluster"]);
            shown.contains("ringfence elect --type unclean")
                && shown.contains(&format!("waits for {missing}"))
        },
    );
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(pair.cluster.leader(pair.at), None);
}

#[test]
fn the_last_isr_member_leads_again_after_a_crash() {
    let Some(mut pair) = Pair::with_grace("last_isr_member", "200") else {
        return;
    };
    let (last, missing) = (pair.leader, pair.follower);
    pair.cluster.node(missing).kill();
    kill_last(&mut pair, last);
    pair.cluster.restart(last);
    pair.cluster.produce(pair.third, "t", 10..20);
    pair.cluster.restart(missing);
    pair.assert_twenty_lines();
    assert!(pair.cluster.record(pair.at).is_some_and(|record| !record.unclean));
}

#[test]
fn a_forked_snapshot_of_the_only_candidate_waits_for_the_intact_replica() {
    let Some(mut pair) = Pair::start("forked_only_candidate") else {
        return;
    };
    let (stale, intact) = (pair.leader, pair.follower);
    fork(&mut pair);
    // Paused, not killed: a copy from an earlier start would be recognised as such.
    pair.cluster.node(stale).signal("STOP");
    pair.cluster.node(intact).signal("CONT");
    let backup = Backup::of(pair.cluster.node(stale));
    assert_eq!(pair.cluster.wait_other_leader(pair.at, stale), intact);
    pair.cluster.produce(pair.third, "t", 10..20);
    pair.cluster.node(stale).signal("CONT");
    pair.wait_isr(&[stale, intact]);
    pair.cluster.node(intact).kill();
    kill_last(&mut pair, stale);

    backup.restore(pair.cluster.node(stale));
    pair.cluster.restart(stale);
    assert_waits_for(&pair, intact);
    pair.cluster.restart(intact);
    pair.assert_twenty_lines();
    assert!(pair.cluster.record(pair.at).is_some_and(|record| !record.unclean));
}

fn delete_before_8(cluster: &Members, at: PartitionId) {
    // A new leader refuses until its high watermark has caught up.
    wait_until("an acknowledged deletion", || {
        let deleted = leader_client(cluster, at).delete_records("t", 0, 8);
        (deleted.error_code, deleted.low_watermark) == (0, 8)
    });
}

fn log_start(cluster: &Members, at: PartitionId) -> i64 {
    leader_client(cluster, at).list_offsets("t", 0, EARLIEST).offset
}

#[test]
fn a_longer_log_that_missed_a_deletion_does_not_undo_it() {
    let Some(mut pair) = Pair::start("longer_log_missed_a_deletion") else {
        return;
    };
    let (longer, trimmed) = (pair.leader, pair.follower);
    fork(&mut pair);
    pair.cluster.node(longer).kill();
    pair.cluster.node(trimmed).signal("CONT");
    pair.wait_isr(&[trimmed]);
    delete_before_8(&pair.cluster, pair.at);
    kill_last(&mut pair, trimmed);
    pair.cluster.restart_together(&[longer, trimmed]);
    pair.wait_isr(&[longer, trimmed]);
    assert_eq!(log_start(&pair.cluster, pair.at), 8);
}

#[test]
fn a_snapshot_from_before_a_deletion_does_not_undo_it() {
    let Some((mut cluster, at)) = cluster("snapshot_before_a_deletion", "2") else {
        return;
    };
    let leader = cluster.wait_other_leader(at, 0);
    let backup = Backup::hot(cluster.node(leader));
    delete_before_8(&cluster, at);
    cluster.brokers.iter().for_each(|broker| broker.signal("STOP"));
    cluster.brokers.iter_mut().for_each(Broker::kill);
    backup.restore(cluster.node(leader));
    cluster.restart_together(&[1, 2, 3]);
    assert_eq!(log_start(&cluster, at), 8);
    cluster.wait_in_sync(at.topic, 1);
    cluster.brokers[0].run("topics alter t --config min.insync.replicas=1", "");
    reassign(&cluster, "t", &[leader]);
    assert_eq!(log_start(&cluster, at), 8);
}

#[test]
fn logs_that_are_restored_without_their_metadata_do_not_lead() {
    let Some((mut cluster, at)) = cluster("partial_restore", "2") else {
        return;
    };
    let (leader, backup) = snapshot_leader(&mut cluster, at);
    let followers = || (1..=3).filter(move |node| *node != leader);
    followers().for_each(|node| cluster.node(node).kill());
    assert!(cluster.node(leader).stop().success());
    for part in ["journal", "logs"] {
        let path = cluster.node(leader).setup.data.join(part);
        fs::remove_dir_all(&path).expect("the directory can be removed");
        copy(&backup.0.path().join("data").join(part), &path);
    }
    cluster.restart(leader);
    followers().for_each(|node| cluster.restart(node));
    assert_stored(&mut cluster, at, 20);
}
