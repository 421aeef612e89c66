//! etcd is restored from a backup: the brokers notice it, and bring back what it forgot.

use std::time::Duration;

use etcd_client::GetOptions;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;
use ringfence_tests::kafka::{Client, EARLIEST};
use ringfence_tests::members::Members;
use ringfence_tests::process::{Setup, wait_until};
use serde_json::Value;

use super::operate;
use crate::log_start::{leader_client, reassign};
use crate::pair::{Pair, controller, lines};
use crate::{partition, plain};

/// The records of [`plain`] are older than this.
const ONE_WEEK: [(&str, &str); 1] = [("retention.ms", "604800000")];
const SUSPENDED: &str = "retention and compaction are suspended";

fn frequent_retention(setup: Setup) -> Setup {
    setup.config("log.retention.check.interval.ms", "100")
}

#[track_caller]
fn run(cluster: &Members, command: &str) -> String {
    cluster.brokers[0].run(command, "")
}

#[track_caller]
fn wait_noticed(cluster: &Members, at: PartitionId) {
    wait_until("the detection of the restore", || {
        let is_logged = cluster
            .brokers
            .iter()
            .any(|broker| broker.output().contains("restored from a backup"));
        is_logged
            && cluster
                .record(at)
                .is_some_and(|record| record.leader_epoch >= 1_000_000)
    });
}

fn produce_expired(cluster: &Members, topic: &str) {
    let at = partition(cluster.topic(topic).expect("the topic exists"), 0);
    wait_until("an acknowledgement", || {
        leader_client(cluster, at)
            .produce(topic, 0, &plain(&[b"old"]))
            .error_code
            == 0
    });
}

fn log_start(cluster: &Members, topic: &str) -> i64 {
    let at = partition(cluster.topic(topic).expect("the topic exists"), 0);
    leader_client(cluster, at).list_offsets(topic, 0, EARLIEST).offset
}

/// The backup is from the controller's current term, and lists a follower in the ISR that has left it since.
fn restore_within_a_term(test: &str, bumps_revision: bool) {
    let Some(mut pair) = Pair::start(test) else {
        return;
    };
    let backup = pair.cluster.etcd.snapshot();
    assert!(pair.cluster.node(pair.follower).stop().success());
    pair.wait_isr(&[pair.leader]);
    pair.cluster.produce(pair.third, "t", 10..20);

    let cluster = &mut pair.cluster;
    let seen = cluster.etcd.changes();
    // Paused, so that it never sees the revision go back.
    cluster.node(pair.third).signal("STOP");
    cluster.node(pair.leader).kill();
    cluster.etcd.restore(&backup);
    if bumps_revision {
        // etcd 3.4 has no --bump-revision.
        operate(&cluster.etcd, None, async |mut client| {
            for _ in 0..seen {
                client.put("bump", "", None).await?;
            }
            client.delete("bump", None).await
        });
    }
    cluster.node(pair.third).signal("CONT");
    cluster.restart(pair.follower);
    wait_noticed(cluster, pair.at);
    assert_eq!(cluster.leader(pair.at), None);
    cluster.restart(pair.leader);
    pair.assert_twenty_lines();
}

#[test]
fn a_restore_after_few_writes_elects_no_stale_replica() {
    restore_within_a_term("restore_after_few_writes", false);
}

#[test]
fn a_restore_with_a_bumped_revision_elects_no_stale_replica() {
    restore_within_a_term("restore_with_a_bumped_revision", true);
}

#[test]
fn a_restore_reverts_no_retention_and_no_move() {
    let Some(mut cluster) = Members::start("restore_reverts_nothing", 4, frequent_retention) else {
        return;
    };
    let [kept, _] = ["kept", "expiring"].map(|name| cluster.create(name, 1, &ONE_WEEK));
    let [moved, single] = [("moved", &[1, 2][..]), ("single", &[1][..])].map(|(name, replicas)| {
        let at = partition(cluster.create_copied(name, 1, 1, &[]), 0);
        reassign(&cluster, name, replicas);
        cluster.produce(1, name, 0..10);
        at
    });
    let backup = cluster.etcd.snapshot();
    run(&cluster, "topics alter kept --config retention.ms=-1");
    reassign(&cluster, "moved", &[3, 4]);
    produce_expired(&cluster, "kept");

    cluster.etcd.restore(&backup);
    for at in [partition(kept, 0), moved, single] {
        wait_noticed(&cluster, at);
    }
    for (name, at) in [("moved", moved), ("single", single)] {
        cluster.produce(1, name, 10..11);
        assert_eq!(lines(&cluster, at), Vec::from_iter(0..11), "{name}");
    }
    assert_eq!(cluster.record(moved).unwrap().replicas, [NodeId(3), NodeId(4)]);
    produce_expired(&cluster, "expiring");
    wait_until("retention to resume", || log_start(&cluster, "expiring") > 0);
    assert_eq!(log_start(&cluster, "kept"), 0);
}

#[test]
fn topics_and_users_are_as_before_the_restore_and_the_cluster_is_healthy() {
    let Some(mut cluster) = Members::start("restore_keeps_topics_and_users", 3, |setup| setup) else {
        return;
    };
    let [old, _] = ["old", "deleted"].map(|name| cluster.create(name, 1, &[]));
    cluster.brokers[0].add_user("dismissed");
    let backup = cluster.etcd.snapshot();
    run(&cluster, "topics delete deleted");
    run(&cluster, "users delete dismissed");
    cluster.brokers[0].add_user("hired");
    let new = cluster.create("new", 1, &[]);
    cluster.produce(1, "new", 0..10);
    let users = run(&cluster, "users list");

    cluster.etcd.restore(&backup);
    wait_noticed(&cluster, partition(old, 0));
    wait_until("the topics of before", || {
        cluster.topic("new") == Some(new) && cluster.topic("deleted").is_none()
    });
    cluster.produce(1, "new", 10..11);
    assert_eq!(lines(&cluster, partition(new, 0)), Vec::from_iter(0..11));
    wait_until("the users of before, in etcd too", || {
        let keys = operate(&cluster.etcd, None, async |mut client| {
            client
                .get("ringfence/security/users/", Some(GetOptions::new().with_prefix()))
                .await
        });
        keys.count() > 0 && keys.kvs().iter().all(|pair| pair.key().ends_with(b"/hired"))
    });
    assert_eq!(run(&cluster, "users list"), users);
    wait_until("a healthy cluster", || {
        let state: Value = serde_json::from_str(&run(&cluster, "cluster --json")).unwrap();
        state["offline"] == 0 && state["under_replicated"] == 0
    });
}

#[test]
fn retention_waits_for_a_broker_that_missed_the_restore() {
    let Some(mut cluster) = Members::start("retention_waits_for_a_broker", 3, frequent_retention) else {
        return;
    };
    let at = partition(cluster.create_copied("t", 1, 2, &ONE_WEEK), 0);
    reassign(&cluster, "t", &[1, 2]);
    let backup = cluster.etcd.snapshot();
    let _ = cluster.create("later", 1, &[]);
    cluster.node(3).kill();
    cluster.etcd.restore(&backup);
    wait_noticed(&cluster, at);
    let missing = |cluster: &Members| {
        cluster.brokers[controller(cluster) as usize - 1].metric("ringfence_metadata_unreconciled_brokers")
    };
    wait_until("a report of the missing broker", || {
        missing(&cluster) == 1.0 && cluster.brokers[0].shown(&["cluster"]).contains(SUSPENDED)
    });
    produce_expired(&cluster, "t");
    // Ten retention checks.
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(log_start(&cluster, "t"), 0);

    cluster.restart(3);
    wait_until("retention to resume", || log_start(&cluster, "t") > 0);
    wait_until("the end of the report", || {
        missing(&cluster) == 0.0 && !cluster.brokers[0].shown(&["cluster"]).contains(SUSPENDED)
    });
}

/// Only the broker that is down could reveal the restore, so the other adds the same partitions again.
#[test]
fn partitions_that_were_added_twice_keep_both_logs() {
    let Some(mut cluster) = Members::start("partitions_added_twice", 2, |setup| setup) else {
        return;
    };
    let topics = [("apart", 1), ("shared", 2)];
    let added = topics.map(|(name, replicas)| partition(cluster.create_copied(name, 1, replicas, &[]), 1));
    let grow = |cluster: &mut Members, node: u32| {
        for (name, _) in topics {
            let broker = cluster.node(node);
            broker.run(&format!("topics add-partitions {name} --partitions 2"), "");
            broker.run(
                &format!("produce {name} --partition 1"),
                &format!("only-on-{node}\n"),
            );
        }
    };
    assert!(cluster.node(1).stop().success());
    let backup = cluster.etcd.snapshot();
    grow(&mut cluster, 2);
    assert!(cluster.node(2).stop().success());
    cluster.etcd.restore(&backup);
    cluster.restart(1);
    grow(&mut cluster, 1);
    cluster.restart(2);
    wait_until("a report of the log that lost the comparison", || {
        cluster
            .brokers
            .iter()
            .any(|broker| broker.metric("ringfence_replicas_stopped_total") > 0.0)
    });
    wait_until("a report of the log that is no longer assigned", || {
        cluster.brokers[0]
            .output()
            .contains("no longer assigned to this broker")
    });
    let late =
        Client::connect(cluster.brokers[0].setup.kafka)
            .unwrap()
            .produce("apart", 1, &plain(&[b"late"]));
    assert_eq!(late.error_code, 6, "NOT_LEADER_OR_FOLLOWER");
    for node in 1..=2 {
        let broker = cluster.node(node);
        assert!(broker.stop().success());
        for at in added {
            let segment = format!("logs/{}/{:020}.log", at.dir_name(), 0);
            let bytes = std::fs::read(broker.setup.data.join(segment)).unwrap();
            assert!(
                String::from_utf8_lossy(&bytes).contains(&format!("only-on-{node}")),
                "{at} on broker {node}"
            );
        }
    }
}
