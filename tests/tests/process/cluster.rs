//! Three real brokers and an etcd: they keep the same logs, whoever of them dies.

use std::io::Write;
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use ringfence_engine::types::Offset;
use ringfence_protocol::error::WireError;
use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::offsets::TopicIndexes;
use ringfence_protocol::kafka::replicas::{
    AlterReassignmentsRequest, AlterReassignmentsResponse, ElectLeadersRequest, ElectLeadersResponse,
    ListReassignmentsRequest, ListReassignmentsResponse, PartitionToMove, TopicToMove,
};
use ringfence_protocol::kafka::topics::{
    AlterConfigsResponse, IncrementalAlterConfigsRequest, ResourceToAlter, SettingChange,
};
use ringfence_protocol::native::{NodeId, RecordDeletion, Request, Response, TIMESTAMP_EARLIEST};
use ringfence_tests::batch;
use ringfence_tests::etcd::Etcd;
use ringfence_tests::load::Load;
use ringfence_tests::members::Members;
use ringfence_tests::native::Native;
use ringfence_tests::process::{Setup, cli, scratch, wait_until};

use super::kafka::ask;
use super::partition;

/// A follower that a slow disk puts out of sync may still lead then.
const TWO_IN_SYNC: [(&str, &str); 1] = [("min.insync.replicas", "2")];

#[test]
fn every_replica_has_the_same_bytes_and_can_lead() {
    let Some(mut cluster) = Members::start("every_replica_can_lead", 3, Setup::eight_cores) else {
        return;
    };
    let topic = cluster.create("copied", 2, &TWO_IN_SYNC);
    cluster.wait_in_sync(topic, 2);
    cluster.produce(1, "copied", 0..2000);
    let before = [0, 1].map(|index| cluster.read(partition(topic, index)));
    assert!(before.iter().all(|bytes| bytes.len() > 1000));
    // Each of them leads once: its copy is the same to the byte, and takes more.
    let p = partition(topic, 0);
    for round in 0..3u32 {
        let leader = cluster.leader(p).expect("somebody leads");
        let old = cluster.read(p);
        cluster.node(leader).kill();
        let other = cluster.wait_other_leader(p, leader);
        let first = 2000 + round * 100;
        cluster.produce(other, "copied", first..first + 100);
        let new = cluster.read(p);
        assert!(new.starts_with(&old), "the new leader has another log");
        assert!(new.len() > old.len());
        cluster.restart(leader);
        cluster.wait_in_sync(topic, 2);
    }
}

#[test]
fn a_replica_that_lost_its_disk_gets_everything_back() {
    let Some(mut cluster) = Members::start("a_replica_that_lost_its_disk", 3, |setup| setup) else {
        return;
    };
    let topic = cluster.create("lost", 1, &[]);
    let p = partition(topic, 0);
    cluster.wait_in_sync(topic, 1);
    cluster.produce(1, "lost", 0..500);
    let all = cluster.read(p);
    let leader = cluster.leader(p);
    let follower = (1..=3).find(|node| Some(*node) != leader).expect("two follow");
    cluster.node(follower).kill();
    let data = cluster.node(follower).setup.data.clone();
    std::fs::remove_dir_all(data).expect("its directory can be removed");
    cluster.restart(follower);
    cluster.wait_in_sync(topic, 1);
    // Only the one with the new disk is left to lead.
    for node in (1..=3).filter(|node| *node != follower) {
        cluster.node(node).kill();
    }
    wait_until("the new copy leads", || cluster.leader(p) == Some(follower));
    assert_eq!(cluster.wait_other_leader(p, 0), follower);
    assert!(cluster.read(p) == all, "the new copy is another");
}

/// Its leader has deleted what comes next in its log: it begins anew where the leader's begins.
#[test]
fn a_replica_that_was_offline_too_long_resyncs() {
    let Some(mut cluster) = Members::start("a_replica_that_was_away_too_long", 3, |setup| setup) else {
        return;
    };
    let topic = cluster.create("short", 1, &TWO_IN_SYNC);
    let p = partition(topic, 0);
    cluster.wait_in_sync(topic, 1);
    cluster.produce(1, "short", 0..100);
    let leader = cluster.leader(p).expect("somebody leads");
    let away = (1..=3).find(|node| *node != leader).expect("two follow");
    cluster.node(away).kill();
    wait_until("the others go on without it", || {
        cluster
            .record(p)
            .is_some_and(|record| !record.isr.contains(&NodeId(away)))
    });
    cluster.produce(leader, "short", 100..500);
    let address = cluster.node(leader).setup.native;
    let mut native = Native::connect(address, Some(0)).expect("the leader takes connections");
    let all = RecordDeletion {
        partition: p,
        before: None,
    };
    let cut = native
        .call(&Request::DeleteRecords(vec![all]))
        .expect("an answer");
    let Response::DeleteRecords(cut) = cut else {
        panic!("{cut:?}")
    };
    assert_eq!((cut[0].error, cut[0].log_start), (None, Some(Offset(500))));
    cluster.produce(leader, "short", 500..600);
    cluster.restart(away);
    cluster.wait_in_sync(topic, 1);
    for node in (1..=3).filter(|node| *node != away) {
        cluster.node(node).kill();
    }
    wait_until("the new copy leads", || cluster.leader(p) == Some(away));
    assert_eq!(cluster.wait_other_leader(p, 0), away);
    let mut native = Native::connect(cluster.node(away).setup.native, Some(0)).expect("it takes connections");
    let start = native.offset_at(p, TIMESTAMP_EARLIEST);
    assert_eq!(start.offset, Some(Offset(500)));
    let records = batch::records(&native.read_all(p, 500));
    let values: Vec<String> = records
        .iter()
        .map(|record| String::from_utf8_lossy(record.value.as_deref().unwrap_or_default()).into_owned())
        .collect();
    assert_eq!((values.len(), records[0].offset), (100, 500), "{values:?}");
}

#[test]
fn a_leader_that_is_stopped_for_a_while_is_replaced_and_follows() {
    let Some(mut cluster) = Members::start("a_leader_that_is_stopped", 3, |setup| setup) else {
        return;
    };
    let settings = [("min.insync.replicas", "2")];
    let topic = cluster.create("paused", 1, &settings);
    let p = partition(topic, 0);
    cluster.wait_in_sync(topic, 1);
    cluster.produce(1, "paused", 0..500);
    let leader = cluster.leader(p).expect("somebody leads");
    cluster.node(leader).signal("STOP");
    let other = cluster.wait_other_leader(p, leader);
    cluster.produce(other, "paused", 500..1000);
    cluster.node(leader).signal("CONT");
    cluster.wait_in_sync(topic, 1);
    assert_eq!(
        cluster.leader(p),
        Some(other),
        "who comes back does not take over"
    );
}

#[test]
fn every_broker_creates_and_describes_topics() {
    let Some(cluster) = Members::start("topics_are_told", 3, |setup| setup) else {
        return;
    };
    let create = [
        "topics",
        "create",
        "orders",
        "--partitions",
        "3",
        "--replication-factor",
        "3",
    ];
    let output = cluster.brokers[2].cli(&create, b"");
    assert_eq!(output.code, 0, "{}", output.stderr);
    for broker in &cluster.brokers {
        wait_until("every broker knows it", || {
            let list = broker.cli(&["topics", "list"], b"");
            String::from_utf8_lossy(&list.stdout).contains("orders")
        });
        let output = broker.cli(&["cluster", "--json"], b"");
        assert_eq!(output.code, 0, "{}", output.stderr);
        let told: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
        assert_eq!(told["brokers"].as_array().map(Vec::len), Some(3), "{told}");
    }
    // A topic with one copy goes on when the controller has news of others.
    let single = cluster.create_copied("single", 1, 1, &[]);
    cluster.wait_other_leader(partition(single, 0), 0);
    let later = cluster.create("later", 1, &[]);
    cluster.wait_in_sync(later, 1);
    cluster.produce(1, "single", 0..10);
    let again = cluster.brokers[0].cli(&create, b"");
    assert_eq!(again.code, 1, "it exists");
    assert!(again.stderr.contains("exists already"), "{}", again.stderr);
    // A second broker with a number that is taken ends, and says why.
    let dir = scratch();
    let mut twin = Setup::new(dir.path());
    twin.config.clone_from(&cluster.brokers[1].setup.config);
    let (status, output) = twin.config("broker.session.timeout.ms", "1000").refused();
    assert_eq!(status.code(), Some(73), "{output}");
    assert!(output.contains("choose another node.id"), "{output}");
}

#[test]
fn the_cluster_command_shows_each_brokers_version() {
    let Some(cluster) = Members::start("each_brokers_version", 2, |setup| setup) else {
        return;
    };
    wait_until("a version in the last column of both brokers", || {
        let shown = cluster.brokers[0].run("cluster", "");
        let mut table = shown.lines().skip_while(|line| !line.starts_with("BROKER"));
        let header = table.next().expect("a table of brokers");
        let column = header.strip_suffix("VERSION").expect("the last column").len();
        let versions = table.take(2).filter_map(|row| row.get(column..));
        versions
            .filter(|version| version.starts_with(env!("CARGO_PKG_VERSION")))
            .count()
            == 2
    });
}

/// Whichever broker Kafka's tools ask, the controller does it.
#[test]
fn kafka_clients_move_replicas_and_choose_leaders() {
    let Some(cluster) = Members::start("kafka_clients_move_replicas", 3, |setup| setup) else {
        return;
    };
    let topic = cluster.create_copied("moved", 1, 2, &[]);
    let p = partition(topic, 0);
    cluster.produce(1, "moved", 0..100);
    let old = cluster.record(p).expect("it is there").replicas;
    let new = (1..=3)
        .find(|node| !old.contains(&NodeId(*node)))
        .expect("one has no replica");
    let wanted = [new, old[0].0];
    let mut connections = cluster.brokers.iter().map(|broker| {
        let stream = TcpStream::connect(broker.setup.kafka);
        stream.expect("each broker serves Kafka clients")
    });
    let mut connection = || connections.next().expect("one for each question");
    let request = AlterReassignmentsRequest {
        timeout_ms: 200_000,
        topics: vec![TopicToMove {
            name: "moved".into(),
            partitions: vec![PartitionToMove {
                index: 0,
                replicas: Some(wanted.iter().map(|node| node.cast_signed()).collect()),
            }],
        }],
        ..AlterReassignmentsRequest::default()
    };
    let answer: AlterReassignmentsResponse =
        ask(&mut connection(), Api::AlterPartitionReassignments, 1, &request);
    assert_eq!(answer.topics[0].partitions[0].error, 0, "{answer:?}");
    wait_until("the move", || {
        let record = cluster.record(p).expect("it is there");
        record.replicas.iter().map(|it| it.0).eq(wanted) && record.adding.is_empty() && record.isr.len() == 2
    });
    let mut asked = connection();
    let mut moving = || -> ListReassignmentsResponse {
        let all = ListReassignmentsRequest::default();
        ask(&mut asked, Api::ListPartitionReassignments, 0, &all)
    };
    while !moving().topics.is_empty() {}
    // The first replica is the preferred leader. It may lead already, when the old leader was the one that went.
    let led = cluster.leader(p) == Some(new);
    let request = ElectLeadersRequest {
        timeout_ms: 200_000,
        topics: Some(vec![TopicIndexes {
            name: "moved".into(),
            partitions: vec![0],
        }]),
        ..ElectLeadersRequest::default()
    };
    let answer: ElectLeadersResponse = ask(&mut connection(), Api::ElectLeaders, 2, &request);
    let error = answer.topics[0].partitions[0].error;
    assert!(
        error == 0 || led && error == WireError::ElectionNotNeeded.code(),
        "{answer:?}"
    );
    wait_until("the preferred leader", || cluster.leader(p) == Some(new));
    cluster.produce(1, "moved", 100..200);
    // As Kafka's tool does it: it sets both rates in every broker, and takes them away from every broker.
    for (operation, rate) in [(0, Some(5_000_000)), (1, None)] {
        for broker in &cluster.brokers {
            let mut stream =
                TcpStream::connect(broker.setup.kafka).expect("each broker serves Kafka clients");
            let answer: AlterConfigsResponse = ask(
                &mut stream,
                Api::IncrementalAlterConfigs,
                1,
                &throttle(operation, rate),
            );
            assert_eq!(answer.resources[0].error, 0, "{answer:?}");
        }
        wait_until("every broker knows the throttle", || {
            cluster.brokers.iter().all(|broker| {
                let look = broker.cli(&["cluster", "--json"], b"");
                let look: serde_json::Value = serde_json::from_slice(&look.stdout).expect("JSON");
                look["throttle"].as_u64() == rate
            })
        });
    }
}

/// Changes both throttles of a broker.
fn throttle(operation: i8, rate: Option<u64>) -> IncrementalAlterConfigsRequest {
    let names = ["leader", "follower"].map(|side| format!("{side}.replication.throttled.rate"));
    let change = |name| SettingChange {
        name,
        operation,
        value: rate.map(|rate| rate.to_string()),
    };
    IncrementalAlterConfigsRequest {
        resources: vec![ResourceToAlter {
            kind: 4,
            name: "1".into(),
            changes: names.map(change).into(),
        }],
        validate_only: false,
    }
}

/// With one replica in sync left, and that one gone, somebody may choose to go on with what another one has.
#[test]
fn an_unclean_election_is_a_persons_choice() {
    let Some(mut cluster) = Members::start("unclean_election", 3, |setup| setup) else {
        return;
    };
    let topic = cluster.create_copied("risky", 1, 2, &[("min.insync.replicas", "1")]);
    let p = partition(topic, 0);
    wait_until("a leader", || cluster.leader(p).is_some());
    cluster.produce(1, "risky", 0..100);
    let record = cluster.record(p).expect("it is there");
    let (leader, follower) = (record.replicas[0], record.replicas[1]);
    cluster.node(follower.0).kill();
    wait_until("one in sync", || {
        cluster.record(p).is_some_and(|record| record.isr == [leader])
    });
    cluster.produce(leader.0, "risky", 100..200);
    cluster.node(leader.0).kill();
    wait_until("nobody leads", || cluster.leader(p).is_none());
    cluster.restart(follower.0);
    let elect = ["elect", "--type", "unclean", "--topic", "risky"];
    for command in [
        "elect --type unclean --topic risky --confirm",
        "topics alter risky --config unclean.leader.election.enable=true",
    ] {
        super::setting_effects::assert_asks(
            cluster.node(follower.0),
            command,
            "An unknown number of records",
        );
    }
    let asked = cluster.brokers[follower.0 as usize - 1].cli(&elect, b"");
    assert!(
        cluster.leader(p).is_none(),
        "without a yes nothing is lost: {}",
        asked.stderr
    );
    let confirmed: Vec<&str> = elect.into_iter().chain(["--confirm"]).collect();
    let output = cluster.brokers[follower.0 as usize - 1].cli(&confirmed, b"");
    assert_eq!(output.code, 0, "{}", output.stderr);
    assert_eq!(cluster.wait_other_leader(p, 0), follower.0);
    cluster.restart(leader.0);
    wait_until("both in sync", || {
        cluster.record(p).is_some_and(|record| record.isr.len() == 2)
    });
    cluster.produce(leader.0, "risky", 200..300);
}

/// Its sockets live on, so nothing but its cluster's word tells that it is gone.
#[test]
fn a_producer_leaves_a_leader_that_is_frozen() {
    let Some(mut cluster) = Members::start("frozen_leader", 3, |setup| setup) else {
        return;
    };
    let topic = cluster.create("frozen", 1, &TWO_IN_SYNC);
    let p = partition(topic, 0);
    cluster.wait_in_sync(topic, 1);
    let leader = cluster.leader(p).expect("somebody leads");
    let setup = &cluster.brokers[leader as usize - 1].setup;
    let mut producer = Command::new(&setup.program)
        .args(["produce", "frozen", "--bootstrap", &setup.native.to_string()])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("it starts");
    let mut input = producer.stdin.take().expect("it was asked for");
    input.write_all(b"before\n").expect("it reads");
    wait_until("the first record", || !cluster.read(p).is_empty());
    cluster.node(leader).signal("STOP");
    input.write_all(b"after\n").expect("it reads");
    drop(input);
    let status = producer.wait().expect("it is our child");
    assert!(status.success());
    cluster.wait_other_leader(p, leader);
    let log = cluster.read(p);
    let has = |word: &[u8]| log.windows(word.len()).any(|bytes| bytes == word);
    assert!(has(b"before") && has(b"after"));
    cluster.node(leader).signal("CONT");
}

/// Whoever restarts, and however long etcd takes: each record is acknowledged, once, and in its place.
#[test]
fn a_load_never_fails_while_brokers_restart_and_etcd_is_slow() {
    let Some(etcd) = Etcd::with_own_disk("a_load_never_fails") else {
        return;
    };
    let mut cluster = Members::around(etcd, 3, Setup::eight_cores);
    let topic = cluster.create("busy", 3, &[]);
    let partitions = [0, 1, 2].map(|index| partition(topic, index));
    cluster.wait_in_sync(topic, 3);
    let load = Load::start(&cluster, "busy");
    load.wait_rounds(1);
    for node in 1..=3 {
        let asked = Instant::now();
        let status = cluster.node(node).stop();
        assert!(status.success(), "{status}");
        let mut left = partitions.iter().map(|at| cluster.leader(*at));
        // After ten seconds it goes anyway.
        assert!(
            asked.elapsed() > Duration::from_secs(10) || left.all(|leader| leader != Some(node)),
            "it left its partitions to others"
        );
        load.wait_rounds(10);
        cluster.restart(node);
        cluster.wait_in_sync(topic, 3);
    }
    let slow = cluster.etcd.slow_down(Duration::from_millis(400));
    load.wait_rounds(50);
    // What has to be decided takes longer, and comes.
    let made = cluster.create("made", 3, &[]);
    cluster.wait_in_sync(made, 3);
    let leader = cluster.leader(partitions[0]).expect("somebody leads");
    cluster.node(leader).kill();
    cluster.wait_other_leader(partitions[0], leader);
    load.wait_rounds(10);
    assert!(
        slow.is_none_or(|slow| slow.syncs() > 0),
        "etcd had to wait for its disk"
    );
    cluster.restart(leader);
    cluster.wait_in_sync(topic, 3);
    load.end(&cluster, &partitions);
}

/// Who may not say that it leaves is replaced when its port is closed.
#[test]
fn without_controlled_shutdown_others_lead_when_a_broker_is_gone() {
    let plain = |setup: Setup| setup.config("controlled.shutdown.enable", "false");
    let Some(mut cluster) = Members::start("without_controlled_shutdown", 3, plain) else {
        return;
    };
    let topic = cluster.create("busy", 3, &[]);
    cluster.wait_in_sync(topic, 3);
    cluster.produce(1, "busy", 0..1000);
    loop {
        wait_until("a controller", || cluster.controller().is_some());
        let controller = cluster.controller().expect("it was there just now");
        let node = controller % 3 + 1;
        let mut led = (0..3).map(|index| partition(topic, index));
        let led = led.find(|at| cluster.leader(*at) == Some(node));
        assert!(cluster.node(node).stop().success());
        if let Some(led) = led {
            cluster.wait_other_leader(led, node);
            // Another one counts from nothing.
            if cluster.controller() == Some(controller) {
                let controller = cluster.node(controller);
                let none = |kind: &str| {
                    let page = controller.admin("/metrics");
                    page.contains(&format!("elections_total{{kind=\"{kind}\"}} 0\n"))
                };
                wait_until("the election is counted", || !none("offline"));
                assert!(none("controlled-shutdown"), "nobody was told before");
                return;
            }
        }
        cluster.restart(node);
        cluster.wait_in_sync(topic, 3);
    }
}

/// The next one does what it left, and one that was frozen undoes nothing when it wakes up.
#[test]
fn the_controller_dies_and_freezes_while_it_has_work() {
    let Some(mut cluster) = Members::start("the_controller_has_work", 3, Setup::eight_cores) else {
        return;
    };
    let led = cluster.create("led", 3, &[("min.insync.replicas", "1")]);
    cluster.wait_in_sync(led, 3);
    for (round, signal) in (0..).zip(["KILL", "STOP"]) {
        wait_until("a controller", || cluster.controller().is_some());
        let controller = cluster.controller().expect("it was there just now");
        let leader = controller % 3 + 1;
        let left = leader % 3 + 1;
        let name = format!("made-{round}");
        let broker = &cluster.brokers[left as usize - 1].setup;
        let (program, address) = (broker.program.clone(), broker.native.to_string());
        let maker = thread::spawn({
            let name = name.clone();
            move || {
                let mut create = vec!["topics", "create", &name, "--partitions", "12"];
                create.extend([
                    "--replication-factor",
                    "3",
                    "--if-not-exists",
                    "--bootstrap",
                    &address,
                ]);
                cli(&program, &create, b"")
            }
        });
        cluster.node(controller).signal(signal);
        cluster.node(leader).kill();
        let made = maker.join().expect("the command runs");
        assert_eq!(made.code, 0, "{made:?}");
        for index in 0..3 {
            let p = partition(led, index);
            wait_until("the last one leads", || cluster.leader(p) == Some(left));
        }
        cluster.produce(left, "led", round * 100..(round + 1) * 100);
        match signal {
            "STOP" => cluster.node(controller).signal("CONT"),
            _ => {
                cluster.node(controller).kill();
                cluster.restart(controller);
            }
        }
        cluster.restart(leader);
        cluster.wait_in_sync(led, 3);
        cluster.wait_in_sync(cluster.topic(&name).expect("it was made"), 12);
        cluster.produce(leader, &name, 0..100);
    }
    let mut lines: Vec<Vec<u8>> = (0..3)
        .flat_map(|index| batch::records(&cluster.read(partition(led, index))))
        .filter_map(|record| record.value)
        .collect();
    lines.sort_unstable();
    lines.dedup();
    assert_eq!(lines.len(), 200, "every line is there");
}

/// Who leads goes on leading; what has to be decided waits until the records can be written again.
#[test]
fn a_cluster_goes_on_without_etcd_and_decides_when_it_is_back() {
    let Some(mut cluster) = Members::start("without_etcd", 3, |setup| setup) else {
        return;
    };
    let topic = cluster.create("steady", 3, &TWO_IN_SYNC);
    cluster.wait_in_sync(topic, 3);
    cluster.etcd.pause();
    cluster.produce(1, "steady", 0..300);
    cluster.etcd.resume();
    cluster.etcd.kill();
    cluster.produce(2, "steady", 300..600);
    // Who starts now knows no topics, and must not begin with topics of its own.
    let setup = cluster.node(3).setup.clone();
    cluster.node(3).kill();
    *cluster.node(3) = setup.spawn().expect("its process starts");
    wait_until("it listens", || Native::connect(setup.native, None).is_ok());
    let mut native = Native::connect(setup.native, None).expect("it listens");
    let refused = native
        .create_topic("own", 1, &[])
        .expect_err("there is no controller");
    assert_eq!(refused.error, Some(WireError::NotController), "{refused:?}");
    cluster.etcd.restart();
    cluster.node(3).wait_ready();
    cluster.wait_in_sync(topic, 3);
    let p = partition(topic, 0);
    let leader = cluster.leader(p).expect("somebody leads");
    cluster.node(leader).kill();
    let other = cluster.wait_other_leader(p, leader);
    cluster.produce(other, "steady", 600..900);
    let lines: usize = (0..3)
        .map(|index| cluster.read(partition(topic, index)).len())
        .sum();
    assert!(lines > 900 * 5, "900 lines and their batches");
}

/// It has forgotten who led since, and who was in sync: the replicas are asked.
#[test]
fn an_etcd_from_a_backup_costs_no_record() {
    let Some(mut cluster) = Members::start("etcd_from_a_backup", 3, Setup::eight_cores) else {
        return;
    };
    let topic = cluster.create("older", 3, &TWO_IN_SYNC);
    cluster.wait_in_sync(topic, 3);
    cluster.produce(1, "older", 0..300);
    let backup = cluster.etcd.backup();
    cluster.wait_in_sync(topic, 3);
    for (round, index) in (1u32..).zip([0, 1]) {
        let p = partition(topic, index);
        let leader = cluster.leader(p).expect("somebody leads");
        cluster.node(leader).kill();
        let other = cluster.wait_other_leader(p, leader);
        cluster.produce(other, "older", round * 300..(round + 1) * 300);
        cluster.restart(leader);
        cluster.wait_in_sync(topic, 3);
    }
    let logs = [0, 1, 2].map(|index| cluster.read(partition(topic, index)));
    cluster.etcd.restore(&backup);
    wait_until("leaders that have everything", || {
        (0..3).all(|index| {
            let record = cluster.record(partition(topic, index)).expect("it is there");
            record.leader.is_some() && record.leader_epoch > 1_000_000
        })
    });
    cluster.wait_in_sync(topic, 3);
    for (index, log) in (0..3).zip(&logs) {
        assert!(
            cluster.read(partition(topic, index)) == *log,
            "partition {index} has another log"
        );
    }
    cluster.produce(1, "older", 900..1000);
    for index in 0..3 {
        let p = partition(topic, index);
        assert!(
            cluster.read(p).len() > logs[index as usize].len(),
            "{p} takes more"
        );
    }
}
