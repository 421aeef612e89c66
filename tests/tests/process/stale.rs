//! Data directories that are restored from a backup or a snapshot, or cloned.

use std::fs;
use std::path::Path;
use std::process::Command;

use ringfence_engine::types::PartitionId;
use ringfence_tests::batch;
use ringfence_tests::members::Members;
use ringfence_tests::native::{From, Native};
use ringfence_tests::process::{Broker, Setup, scratch, wait_until};
use ringfence_tests::writer::new_producer;
use tempfile::TempDir;

use super::{Fixture, partition, values};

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
        cluster.record(at).is_some_and(|record| record.isr == [last])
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
    let mut clone = Setup::new(backup.0.path());
    clone.config.clone_from(&cluster.node(original).setup.config);
    let (status, output) = clone.config("broker.session.timeout.ms", "1000").refused();
    assert_eq!(status.code(), Some(73), "{output}");
    assert!(output.contains("another copy of this one"), "{output}");
    assert_stored(&mut cluster, at, 20);
}
