//! Placement, healing, listings and reports while drive 1 has failed.

use std::fs;

use kafka_protocol::messages::{
    DescribeLogDirsRequest, FindCoordinatorRequest, ListGroupsRequest, ListTransactionsRequest,
    MetadataRequest,
};
use ringfence_harness::kafka::{PRODUCE_VERSION, produce_request, text};
use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, wait_until};
use ringfence_protocol::native::NodeId;

use super::{KAFKA_STORAGE_ERROR, drives, kafka, log_dirs, with_two_drives};
use crate::log_start::patient;
use crate::{Fixture, assert_refused, json, partition, plain, values_of};

#[derive(Debug, Clone, Copy)]
enum Failure {
    Missing,
    Write,
    Read,
    Hang,
}

/// `index` is a partition of `t` on the drive, which the broker leads.
fn fail(broker: &mut Broker, failure: Failure, index: i32) {
    let [_, drive] = drives(&broker.setup);
    let mut client = kafka(broker);
    let mut write_with = |scenario: &str| {
        broker.run(&format!("fault scenario {scenario} --drive 1"), "");
        client
            .send(PRODUCE_VERSION, &produce_request("t", index, &plain(&[b"value"])))
            .expect("a request");
    };
    match failure {
        Failure::Write => write_with("disk-failure"),
        Failure::Hang => write_with("slow-disk --delay-ms 60000"),
        Failure::Read => {
            fs::rename(drive.join("drive.json"), drive.join("label")).expect("a rename");
            // Address 0 is never mapped, so a read gets EIO.
            std::os::unix::fs::symlink("/proc/self/mem", drive.join("drive.json")).expect("a link");
        }
        Failure::Missing => {
            assert!(broker.stop().success());
            fs::rename(&drive, drive.with_extension("away")).expect("a rename");
            *broker = broker.setup.spawn().expect("a process");
            broker.wait_fenced();
        }
    }
    wait_until("the drive has failed", || {
        log_dirs(broker)[1].0 == KAFKA_STORAGE_ERROR
    });
}

fn check_listings(broker: &Broker) {
    wait_until("the rest is listed", || {
        let groups = kafka(broker)
            .call(4, &ListGroupsRequest::default())
            .expect("ListGroups");
        let transactions = kafka(broker)
            .call(0, &ListTransactionsRequest::default())
            .expect("ListTransactions");
        (groups.error_code, groups.groups.len(), transactions.error_code) == (0, 1, 0)
    });
    wait_until("the lag of the working group", || {
        broker
            .admin("/metrics")
            .matches("ringfence_group_lag_records{")
            .count()
            == 1
    });
    let console = |route: &str| {
        let path = format!("/api/v1/{route}");
        ringfence_harness::http::get(broker.setup.admin, &path, broker.setup.identity()).expect("a response")
    };
    wait_until("the console says that groups are missing", || {
        let (status, body) = console("groups");
        status == 200 && body.contains(r#""total":1"#) && body.contains("no coordinator has listed")
    });
    for group in ["a", "b"] {
        assert_ne!(console(&format!("group?id={group}")).0, 404, "{group}");
    }
}

fn check_reports(broker: &Broker, lost: i32) {
    let metadata = kafka(broker)
        .call(12, &MetadataRequest::default().with_topics(None))
        .expect("Metadata");
    for it in &metadata.topics.last().expect("t").partitions {
        assert_eq!(it.offline_replicas.len(), usize::from(it.partition_index == lost));
    }
    assert_eq!(broker.metric("ringfence_drive_online"), 1.0);
    let described = broker.run("topics describe t", "");
    assert_eq!(described.matches("drive 1 of broker").count(), 1, "{described}");
    for report in [broker.run("cluster", ""), broker.admin("/api/v1/brokers")] {
        assert!(report.contains("drive 1 failed"), "{report}");
    }
    assert!(broker.admin("/api/v1/health").contains("Drive 1 of broker"));
}

fn check_placement(broker: &Broker) {
    for name in ["x", "y", "z"] {
        broker.run(&format!("topics create {name} --partitions 1"), "");
        assert_eq!(kafka(broker).produce(name, 0, &plain(&[b"value"])).error_code, 0);
    }
    assert_refused(broker, "topics create wide --partitions 2", "failed drive");
    assert_refused(broker, "topics add-partitions x --partitions 2", "failed drive");
    assert_refused(broker, "topics create t --partitions 2", "exists");
    broker.run("topics delete t", "");
}

#[test]
fn a_single_node_works_around_a_drive_however_it_fails() {
    for failure in [Failure::Missing, Failure::Write, Failure::Read, Failure::Hang] {
        eprintln!("{failure:?}");
        let mut f = Fixture::with(|setup| {
            with_two_drives(setup)
                .text("group.lag.interval.ms", 200)
                .text(
                    "log.stall.limit.ms",
                    if matches!(failure, Failure::Hang) { 3_000 } else { 0 },
                )
                .args(&["--enable-fault-injection"])
        });
        f.broker.run("topics create t --partitions 2", "");
        let lost = log_dirs(&f.broker)[1].1[0];
        f.broker.run("topics create kept --partitions 1", "");
        // Their hashes differ by one, so there is one on each drive.
        for group in ["a", "b"] {
            f.broker.run(
                &format!("groups reset-offsets {group} --topic kept --to beginning --execute"),
                "",
            );
        }
        let request = FindCoordinatorRequest::default()
            .with_key(text("id"))
            .with_key_type(1);
        wait_until("a transaction coordinator", || {
            kafka(&f.broker)
                .call(2, &request)
                .is_ok_and(|it| it.error_code == 0)
        });
        fail(&mut f.broker, failure, lost);
        check_listings(&f.broker);
        check_reports(&f.broker, lost);
        check_placement(&f.broker);
    }
}

#[test]
fn a_cluster_replaces_the_replicas_of_a_dead_drive() {
    let Some(mut cluster) = Members::start("dead_drive", 3, |setup| with_two_drives(patient(setup))) else {
        return;
    };
    let topic = cluster.create_copied("t", 6, 2, &[]);
    wait_until("broker 3 has its replicas", || {
        log_dirs(cluster.node(3)).iter().flat_map(|it| &it.1).count() == 4
    });
    let lost = log_dirs(cluster.node(3))[1].1.clone();
    cluster
        .node(1)
        .run(&format!("produce t --partition {}", lost[0]), "kept\n");
    cluster.wait_in_sync(cluster.create("everywhere", 2, &[]), 2);
    let is_healed = |cluster: &Members, node: u32, lost: &[i32]| {
        let mut records = lost
            .iter()
            .map(|index| cluster.record(partition(topic, index.cast_unsigned())));
        records.all(|it| it.is_some_and(|it| it.isr.len() == 2 && !it.replicas.contains(&NodeId(node))))
    };

    fail(cluster.node(3), Failure::Read, lost[0]);
    let observer = &cluster.brokers[0];
    wait_until("the controller knows", || {
        json(observer, "cluster rebalance")["left_on_failed_drives"] == 1
    });
    assert!(observer.run("cluster status", "").contains("drive 1 failed"));
    for command in ["cluster rebalance", "reassign --generate"] {
        let plan = json(observer, command);
        let moves = plan["partitions"].as_array().expect("a list");
        for index in &lost {
            let planned = moves
                .iter()
                .find(|it| it["topic"] == "t" && it["partition"] == *index);
            assert!(
                planned.is_some_and(|it| !it["replicas"].to_string().contains('3')),
                "{command}: {plan}"
            );
        }
    }
    assert_refused(
        observer,
        "topics create pinned --replica-assignment 3,3",
        "failed drive",
    );
    // It ends although one replica has nowhere to go.
    observer.run("cluster rebalance --execute --wait", "");
    wait_until("the rebalance has healed", || is_healed(&cluster, 3, &lost));
    observer.run("topics delete everywhere", "");
    assert_refused(observer, "cluster decommission 2", "failed or full drive");

    let [_, drive] = drives(&cluster.node(3).setup);
    fs::rename(drive.join("label"), drive.join("drive.json")).expect("a rename");
    fail(cluster.node(2), Failure::Missing, lost[0]);
    cluster.node(1).run(
        "config set auto.balance.enable=true auto.balance.interval.ms=200 auto.balance.dead.broker.ms=1000",
        "",
    );
    wait_until("continuous balancing has healed", || {
        is_healed(&cluster, 2, &lost)
    });
    assert_eq!(
        values_of(&cluster.read(partition(topic, lost[0].cast_unsigned()))).len(),
        1
    );
}

#[test]
fn a_relative_directory_is_described_as_absolute() {
    let f = Fixture::with(|mut setup| {
        let data = std::mem::replace(&mut setup.data, "./relative".into());
        setup.small().wrapper(&[
            "env",
            "-C",
            &data.parent().expect("a scratch directory").to_string_lossy(),
        ])
    });
    let response = kafka(&f.broker)
        .call(4, &DescribeLogDirsRequest::default())
        .expect("DescribeLogDirs");
    let expected = f
        .dir
        .path()
        .join("relative")
        .canonicalize()
        .expect("the directory");
    assert_eq!(Some(&*response.results[0].log_dir), expected.to_str());
}
