//! Brokers with two drives.

use std::fs;
use std::path::PathBuf;

use kafka_protocol::messages::alter_replica_log_dirs_request::{AlterReplicaLogDir, AlterReplicaLogDirTopic};
use kafka_protocol::messages::{
    AlterReplicaLogDirsRequest, DescribeLogDirsRequest, MetadataRequest, TopicName,
};
use ringfence_harness::kafka::{Client, PRODUCE_VERSION, produce_request};
use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, Setup, cli, wait_until};

use super::log_start::patient;
use super::{Fixture, assert_refused, partition, plain, values_of};

mod failed;

const KAFKA_STORAGE_ERROR: i16 = 56;

fn on(mut setup: Setup, dirs: &[&PathBuf]) -> Setup {
    setup.data = dirs
        .iter()
        .map(|dir| dir.display().to_string())
        .collect::<Vec<_>>()
        .join(",")
        .into();
    setup
}

pub(super) fn with_two_drives(setup: Setup) -> Setup {
    let [a, b] = ["a", "b"].map(|name| setup.data.join(name));
    on(setup.small().small_server(), &[&a, &b])
}

pub(super) fn drives(setup: &Setup) -> [PathBuf; 2] {
    let (a, b) = setup
        .data
        .to_str()
        .and_then(|it| it.split_once(','))
        .expect("two drives");
    [a.into(), b.into()]
}

fn kafka(broker: &Broker) -> Client {
    Client::connect(broker.setup.kafka).expect("a connection")
}

/// The error and the offset.
fn produce(broker: &Broker, index: i32) -> (i16, i64) {
    let request = produce_request("t", index, &plain(&[b"value"]));
    let response = kafka(broker).call(PRODUCE_VERSION, &request).expect("Produce");
    let result = &response.responses[0].partition_responses[0];
    (result.error_code, result.base_offset)
}

/// Each directory's error and partitions.
fn log_dirs(broker: &Broker) -> Vec<(i16, Vec<i32>)> {
    let response = kafka(broker).call(4, &DescribeLogDirsRequest::default().with_topics(None));
    let dirs = response.expect("DescribeLogDirs").results.into_iter();
    dirs.map(|dir| {
        (
            dir.error_code,
            dir.topics
                .iter()
                .flat_map(|it| &it.partitions)
                .map(|it| it.partition_index)
                .collect(),
        )
    })
    .collect()
}

/// With a record in each of two partitions, which it returns by drive.
fn broker_with_records() -> (Fixture, [i32; 2]) {
    let f = Fixture::with(|setup| with_two_drives(setup).args(&["--enable-fault-injection"]));
    f.broker.run("topics create t --partitions 2", "");
    assert_eq!([0, 1].map(|index| produce(&f.broker, index)), [(0, 0); 2]);
    let dirs = log_dirs(&f.broker);
    (f, [dirs[0].1[0], dirs[1].1[0]])
}

#[test]
fn an_unmounted_drive_is_offline_and_untouched_until_it_returns() {
    let (mut f, [first, second]) = broker_with_records();
    let ([a, b], away) = (drives(&f.broker.setup), f.dir.path().join("away"));
    f.broker.kill();
    fs::rename(&b, &away).expect("a rename");
    fs::create_dir(&b).expect("a mount point");
    f.broker = f.broker.setup.spawn().expect("a process");
    f.broker.wait_fenced();
    assert_eq!(produce(&f.broker, first), (0, 1));
    assert_eq!(produce(&f.broker, second).0, KAFKA_STORAGE_ERROR);
    assert_eq!(
        log_dirs(&f.broker),
        [(0, vec![first]), (KAFKA_STORAGE_ERROR, vec![])]
    );
    wait_until("one drive of two is online", || {
        f.broker.metric("ringfence_drive_online") == 1.0
    });
    let list = f.broker.setup.data.display().to_string();
    let doctor = cli(&f.broker.setup.program, &["doctor", "--data-dir", &list], b"").stdout;
    for text in [
        f.broker.run("cluster", ""),
        f.broker.admin("/api/v1/health"),
        String::from_utf8_lossy(&doctor).into(),
    ] {
        assert!(
            text.contains("drive 1 (") && text.contains("--replace-dir"),
            "{text}"
        );
    }
    f.broker.run("topics create other --partitions 1", "");
    f.broker.run("topics delete other", "");
    assert!(f.broker.stop().success());
    fs::remove_dir(&b).expect("the mount point is still empty");
    f.broker = on(f.broker.setup.clone(), &[&away, &a]).start();
    assert_eq!(
        [first, second].map(|index| produce(&f.broker, index)),
        [(0, 2), (0, 1)]
    );
}

/// Runs `start` on empty mount points, and then mounts the drives over what it wrote.
fn with_all_unmounted(setup: &Setup, start: impl FnOnce()) {
    for drive in drives(setup) {
        fs::rename(&drive, drive.with_extension("away")).expect("a rename");
        fs::create_dir(&drive).expect("a mount point");
    }
    start();
    for drive in drives(setup) {
        fs::rename(&drive, drive.with_extension("covered")).expect("a rename");
        fs::rename(drive.with_extension("away"), &drive).expect("a rename");
    }
}

#[test]
fn a_start_with_all_drives_unmounted_costs_a_cluster_no_record() {
    let Some(mut cluster) = Members::start("all_unmounted", 3, |setup| with_two_drives(patient(setup)))
    else {
        return;
    };
    let topic = cluster.create("t", 1, &[]);
    let at = partition(topic, 0);
    cluster.wait_in_sync(topic, 1);
    cluster.produce(1, "t", 0..10);
    let node = cluster.wait_other_leader(at, 0);
    let setup = cluster.node(node).setup.clone();
    assert!(cluster.node(node).stop().success());
    with_all_unmounted(&setup, || {
        cluster.restart(node);
        cluster.wait_in_sync(topic, 1);
        cluster.produce(node, "t", 10..20);
        assert!(cluster.node(node).stop().success());
    });
    cluster.restart(node);
    cluster.wait_in_sync(topic, 1);
    for other in (1..=3).filter(|other| *other != node) {
        assert!(cluster.node(other).stop().success());
    }
    wait_until("the remounted broker leads", || cluster.leader(at) == Some(node));
    assert_eq!(values_of(&cluster.read(at)).len(), 20);
}

#[test]
fn a_single_node_has_its_records_again_once_its_drives_are_mounted() {
    let (mut f, _) = broker_with_records();
    let setup = f.broker.setup.clone();
    f.broker.kill();
    with_all_unmounted(&setup, || assert!(setup.start().stop().success()));
    f.broker = setup.start();
    assert_eq!([0, 1].map(|index| produce(&f.broker, index)), [(0, 1); 2]);
}

#[test]
fn copies_of_the_drives_do_not_get_the_originals_metadata() {
    let mut f = Fixture::with(|setup| {
        let home = setup.data.join("home");
        with_two_drives(setup).text("metadata.log.dir", home.display())
    });
    f.broker.run("topics create t --partitions 2", "");
    assert!(f.broker.stop().success());
    let [data, copy] = ["data", "copy"].map(|name| f.dir.path().join(name));
    let copied = std::process::Command::new("cp")
        .arg("-a")
        .args([&data, &copy])
        .status();
    assert!(copied.expect("cp runs").success());
    let on_copies = on(f.broker.setup.clone(), &[&copy.join("a"), &copy.join("b")]);
    assert!(on_copies.refused().1.contains("would use the same metadata"));
    let whole = on_copies.text("metadata.log.dir", copy.join("home").display());
    for setup in [whole, f.broker.setup.clone()] {
        let broker = setup.start();
        assert_eq!([0, 1].map(|index| produce(&broker, index)), [(0, 0); 2]);
    }
}

#[test]
fn a_label_alone_is_not_the_drive() {
    let (mut f, [_, second]) = broker_with_records();
    let ([_, b], away) = (drives(&f.broker.setup), f.dir.path().join("away"));
    f.broker.kill();
    fs::rename(&b, &away).expect("a rename");
    fs::create_dir(&b).expect("a directory");
    fs::copy(away.join("drive.json"), b.join("drive.json")).expect("a copy");
    f.broker = f.broker.setup.spawn().expect("a process");
    f.broker.wait_fenced();
    assert_eq!(produce(&f.broker, second).0, KAFKA_STORAGE_ERROR);
}

#[test]
fn wrong_directories_refuse_the_start_and_lose_nothing() {
    let (mut f, _) = broker_with_records();
    let (mut other, mut single) = (Fixture::with(with_two_drives), Fixture::with(Setup::small));
    [&mut f, &mut other, &mut single]
        .into_iter()
        .for_each(|it| it.broker.kill());
    let setup = || f.broker.setup.clone();
    let ([a, b], [link, empty]) = (
        drives(&setup()),
        ["link", "empty"].map(|name| f.dir.path().join(name)),
    );
    std::os::unix::fs::symlink(&a, &link).expect("a link");
    for (setup, cause) in [
        (on(setup(), &[&a]), "has 2 drives"),
        (on(setup(), &[&a.join("metadata")]), "has 2 drives"),
        (on(setup(), &[&a, &a]), "listed twice"),
        (on(setup(), &[&a, &link]), "the same drive"),
        (on(setup(), &[&empty, &b]), "metadata was not found"),
        (
            on(setup(), &[&a, &drives(&other.broker.setup)[1]]),
            "another broker",
        ),
        (
            on(setup(), &[&single.broker.setup.data, &empty]),
            "with one directory",
        ),
        (
            on(setup(), &[&empty]).text("metadata.log.dir", a.display()),
            "has 2 drives",
        ),
        (
            on(setup(), &[&empty, &empty.with_extension("2")])
                .text("metadata.log.dir", single.broker.setup.data.display()),
            "with one directory",
        ),
        (setup().cores("1"), "a multiple of 2"),
        (setup().args(&["--replace-dir", "typo"]), "not one of"),
        (
            setup().text("log.journal.dir", empty.display()),
            "its own journals",
        ),
    ] {
        let (status, output) = setup.refused();
        assert!(!status.success() && output.contains(cause), "{cause}: {output}");
    }
    assert!(!empty.exists());
    let broker = setup().start();
    assert_eq!([0, 1].map(|index| produce(&broker, index)), [(0, 1); 2]);
}

#[test]
fn a_scenario_hits_one_drive_and_a_replica_stays_on_its_own() {
    let (f, [first, second]) = broker_with_records();
    let [a, b] = drives(&f.broker.setup);
    for (dir, error) in [(a, 0), (b, 39), ("/unknown".into(), 57)] {
        let topic = AlterReplicaLogDirTopic::default()
            .with_name(TopicName("t".into()))
            .with_partitions(vec![first]);
        let dir = AlterReplicaLogDir::default()
            .with_path(dir.display().to_string().into())
            .with_topics(vec![topic]);
        let response = kafka(&f.broker).call(2, &AlterReplicaLogDirsRequest::default().with_dirs(vec![dir]));
        assert_eq!(
            response.expect("a response").results[0].partitions[0].error_code,
            error
        );
    }
    assert_refused(&f.broker, "fault scenario disk-full --drive 2", "no such drive");
    f.broker.run("fault scenario disk-failure --drive 1", "");
    assert_ne!(produce(&f.broker, second).0, 0);
    assert_eq!(produce(&f.broker, first), (0, 1));
    assert_eq!(
        log_dirs(&f.broker),
        [(0, vec![first]), (KAFKA_STORAGE_ERROR, vec![])]
    );
}

#[test]
fn a_drive_that_was_replaced_while_unmounted_returns_without_an_unclean_election() {
    let Some(mut cluster) = Members::start("replaced_while_unmounted", 1, with_two_drives) else {
        return;
    };
    let topic = cluster.create_copied("t", 2, 1, &[]);
    cluster.wait_in_sync(topic, 2);
    let at = partition(topic, log_dirs(cluster.node(1))[1].1[0] as u32);
    assert_eq!(produce(cluster.node(1), at.index as i32), (0, 0));
    assert!(cluster.node(1).stop().success());
    let setup = cluster.node(1).setup.clone();
    let [_, b] = drives(&setup);
    fs::rename(&b, b.with_extension("away")).expect("a rename");
    *cluster.node(1) = setup
        .clone()
        .args(&["--replace-dir", &b.display().to_string()])
        .start();
    wait_until("the partition has no leader", || cluster.leader(at).is_none());
    assert!(cluster.node(1).stop().success());
    fs::rename(&b, b.with_extension("covered")).expect("a rename");
    fs::rename(b.with_extension("away"), &b).expect("a rename");
    *cluster.node(1) = setup.start();
    wait_until("the election", || cluster.leader(at) == Some(1));
    assert_eq!(values_of(&cluster.read(at)), [b"value"]);
    assert!(cluster.record(at).is_some_and(|record| !record.unclean));
}

#[test]
fn replacing_a_drive_copies_only_its_partitions() {
    let Some(mut cluster) = Members::start("replacing_a_drive", 3, |setup| with_two_drives(patient(setup)))
    else {
        return;
    };
    let topic = cluster.create("t", 2, &[("min.insync.replicas", "1")]);
    let records = format!("{}\n", "x".repeat(999)).repeat(100);
    for index in 0..2 {
        cluster
            .node(1)
            .run(&format!("produce t --partition {index}"), &records);
    }
    cluster.wait_in_sync(topic, 2);
    let (setup, lost) = (cluster.node(3).setup.clone(), log_dirs(cluster.node(3))[1].1[0]);
    let [_, b] = drives(&setup);
    assert!(cluster.node(3).stop().success());
    fs::remove_dir_all(&b).expect("the drive is lost");
    *cluster.node(3) = setup.spawn().expect("a process");
    wait_until("only the lost replica is offline", || {
        let metadata = kafka(&cluster.brokers[0]).call(12, &MetadataRequest::default().with_topics(None));
        metadata.expect("Metadata").topics[0].partitions.iter().all(|it| {
            let offline = usize::from(it.partition_index == lost);
            (it.offline_replicas.len(), it.isr_nodes.len()) == (offline, 3 - offline)
        })
    });
    cluster.node(3).kill();
    *cluster.node(3) = setup.args(&["--replace-dir", &b.display().to_string()]).start();
    cluster.wait_in_sync(topic, 2);
    let copied: f64 = cluster
        .brokers
        .iter()
        .map(|it| it.metric("ringfence_catch_up_bytes_total"))
        .sum();
    assert!((100_000.0..150_000.0).contains(&copied), "{copied}");
    for node in [1, 2] {
        assert!(cluster.node(node).stop().success());
    }
    for at in [0, 1].map(|index| partition(topic, index)) {
        wait_until("the last broker leads", || cluster.leader(at) == Some(3));
        assert_eq!(values_of(&cluster.read(at)).len(), 100);
    }
}
