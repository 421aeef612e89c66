//! What the released broker stored opens whole, and programs written against it keep working.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use kafka_protocol::messages::FindCoordinatorRequest;
use ringfence_broker::native::TIMESTAMP_EARLIEST;
use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_harness::cleaned::{self, CleanedTopic};
use ringfence_harness::keyed::{self, Keyed};
use ringfence_tests::batch::{self, Producer};
use ringfence_tests::kafka::{Client, text};
use ringfence_tests::members::Members;
use ringfence_tests::native::Native;
use ringfence_tests::process::{Broker, Setup, cli, program, scratch, wait_until};

const PARTITIONS: u32 = 3;
const TIME: i64 = 1_700_000_000_000;

fn released() -> PathBuf {
    std::env::var_os("RINGFENCE_RELEASED")
        .expect("run this test with scripts/compat")
        .into()
}

fn partitions(topic: TopicId) -> impl Iterator<Item = PartitionId> {
    (0..PARTITIONS).map(move |index| PartitionId { topic, index })
}

fn kafka(broker: &Broker) -> Client {
    Client::connect(broker.setup.kafka).expect("the broker listens")
}

fn has_coordinator(broker: &Broker) -> bool {
    let request = FindCoordinatorRequest::default().with_key(text("g"));
    kafka(broker).call(3, &request).expect("a response").error_code == 0
}

/// Id, settings, log starts and every byte of topic `kept`.
fn contents(broker: &Broker) -> impl PartialEq + use<> {
    let mut native = Native::connect(broker.setup.native, None).expect("the broker listens");
    let topic = native.topic("kept");
    let logs = partitions(topic.id).map(|at| {
        let start = native
            .offset_at(at, TIMESTAMP_EARLIEST)
            .offset
            .expect("a log start");
        (
            start,
            native.offset_at(at, TIME + 150).offset,
            native.read_all(at, start.0),
        )
    });
    (topic.id, logs.collect::<Vec<_>>(), topic.settings)
}

/// Enough to wrap the journal and roll segments. Returns the producer's id and its last batch.
fn fill(broker: &Broker) -> (i64, Vec<u8>) {
    let mut client = kafka(broker);
    let settings = [("segment.bytes", "1048576"), ("flush.messages", "1")];
    for topic in ["kept", "deleted"] {
        assert_eq!(
            client
                .create_topic(topic, PARTITIONS as i32, 1, &settings)
                .error_code,
            0
        );
    }
    let id = client.init_producer_id().producer_id.0;
    let mut last = Vec::new();
    for round in 0..200 {
        let producer = Producer {
            id,
            epoch: 0,
            sequence: 2 * round,
        };
        last = batch::build(
            &[&[round as u8; 30_000], b"small"],
            TIME + i64::from(round),
            producer,
        );
        for partition in 0..PARTITIONS as i32 {
            assert_eq!(client.produce("kept", partition, &last).error_code, 0);
        }
    }
    // The release did not look inside compressed batches.
    assert_eq!(
        client
            .produce("kept", 2, &batch::compressed(1, 3, b"no gzip"))
            .error_code,
        0
    );
    assert_eq!(client.delete_records("kept", 1, 101).error_code, 0);
    let mut native = Native::connect(broker.setup.native, None).expect("the broker listens");
    native.delete_topic("deleted").expect("it exists");
    (id, last)
}

fn upgrade_single_node(stop: impl Fn(&mut Broker), cores: &str) {
    let dir = scratch();
    let mut old = Setup::of(released(), dir.path()).small().cores("2").start();
    let (producer, last) = fill(&old);
    let before = contents(&old);
    stop(&mut old);

    let mut setup = old.setup.clone().cores(cores);
    setup.program = program().to_owned();
    let mut new = setup.start();
    assert!(contents(&new) == before);
    let mut client = kafka(&new);
    let retry = client.produce("kept", 0, &last);
    assert_eq!((retry.error_code, retry.base_offset), (0, 398));
    assert_ne!(client.init_producer_id().producer_id.0, producer);
    assert_eq!(client.fetch("deleted", 0, 0).error_code, 3);
    let next = batch::build(&[b"new"], TIME, Producer::NONE);
    assert_eq!(client.produce("kept", 0, &next).base_offset, 400);
    wait_until("a group coordinator", || has_coordinator(&new));
    assert!(new.stop().success());
    output(program(), &["dump", "--verify", &setup.data.to_string_lossy()]);
}

#[test]
fn a_stopped_node_opens_whole() {
    upgrade_single_node(|broker| assert!(broker.stop().success()), "2");
}

#[test]
fn a_killed_node_opens_whole() {
    upgrade_single_node(Broker::kill, "2");
}

#[test]
fn a_killed_node_opens_whole_on_fewer_shards() {
    upgrade_single_node(Broker::kill, "1");
}

#[test]
fn the_released_consumer_reads_a_cleaned_log() {
    let dir = scratch();
    let broker = keyed::eager(Setup::new(dir.path()).small().cores("2")).start();
    let (topic, bootstrap) = (CleanedTopic::create(&broker), broker.setup.native.to_string());
    for start in &topic.starts {
        let command = format!(
            "consume {} --json --from {start} --bootstrap {bootstrap}",
            cleaned::TOPIC
        );
        let mut found = vec![Vec::new(); cleaned::PARTITIONS as usize];
        for line in output(&released(), &Vec::from_iter(command.split(' '))).lines() {
            let record: serde_json::Value = serde_json::from_str(line).expect("JSON");
            found[record["partition"].as_u64().expect("a partition") as usize].push(Keyed {
                offset: record["offset"].as_u64().expect("an offset"),
                key: record["key"].as_str().expect("a key").to_owned(),
                value: record["value"].as_str().map(str::to_owned),
            });
        }
        assert_eq!(found, vec![topic.from(*start); cleaned::PARTITIONS as usize]);
    }
}

#[test]
fn the_current_consumer_reads_from_a_released_broker() {
    let dir = scratch();
    let old = Setup::of(released(), dir.path()).small().start();
    assert_eq!(old.cli(&["topics", "create", "t"], b"").code, 0);
    assert_eq!(old.cli(&["produce", "t"], b"one\n").code, 0);
    let bootstrap = old.setup.native.to_string();
    assert_eq!(
        output(program(), &["consume", "t", "--bootstrap", &bootstrap]),
        "one\n"
    );
}

/// Three released brokers with 1,000 records in topic `kept`.
fn released_cluster() -> (Members, TopicId) {
    let folders = (0..3).map(|_| scratch()).collect();
    let members = Members::of("compat", &released(), folders, |_, setup| setup).expect("etcd is installed");
    let topic = members.create("kept", PARTITIONS, &[("min.insync.replicas", "2")]);
    members.wait_in_sync(topic, PARTITIONS);
    members.produce(1, "kept", 0..1_000);
    (members, topic)
}

fn assert_holds_lines(members: &Members, topic: TopicId, count: u32) {
    members.wait_in_sync(topic, PARTITIONS);
    // The released command line is a client of the released native protocol.
    let bootstrap = members.brokers[0].setup.native.to_string();
    let consumed = output(&released(), &["consume", "kept", "--bootstrap", &bootstrap]);
    let mut lines: Vec<u32> = consumed
        .lines()
        .filter_map(|line| line.strip_prefix("line ")?.parse().ok())
        .collect();
    lines.sort_unstable();
    assert_eq!(lines, (0..count).collect::<Vec<_>>());
}

#[test]
fn a_killed_cluster_and_its_etcd_records_open_whole() {
    let (mut members, topic) = released_cluster();
    members.brokers.iter_mut().for_each(Broker::kill);
    for broker in &mut members.brokers {
        broker.setup.program = program().to_owned();
        *broker = broker.setup.spawn().expect("the broker starts");
    }
    members.brokers.iter_mut().for_each(Broker::wait_ready);
    members.produce(2, "kept", 1_000..2_000);
    assert_holds_lines(&members, topic, 2_000);
}

/// `ringfence-bench torture` against a cluster.
struct Load(Child);

impl Load {
    fn start(members: &Members, dir: &Path) -> Load {
        let brokers: Vec<_> = members
            .brokers
            .iter()
            .map(|broker| broker.setup.native.to_string())
            .collect();
        let child = Command::new(program().with_file_name("ringfence-bench"))
            .args(["torture", "--topic", "load", "--bootstrap", &brokers.join(",")])
            .args(["--replication", "3", "--topic-config", "min.insync.replicas=2"])
            .args([
                "--partitions",
                &PARTITIONS.to_string(),
                "--rate",
                "200",
                "--minutes",
                "60",
            ])
            .current_dir(dir)
            .spawn();
        let load = Load(child.expect("scripts/compat builds it"));
        wait_until("the topic of the load", || members.topic("load").is_some());
        load
    }

    fn assert_lossless(mut self) {
        let signal = Command::new("kill")
            .args(["-INT", &self.0.id().to_string()])
            .status();
        assert!(signal.is_ok_and(|status| status.success()));
        assert!(self.0.wait().is_ok_and(|status| status.success()));
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_cluster_upgrades_one_broker_at_a_time_under_load() {
    let (mut members, topic) = released_cluster();
    let dir = scratch();
    let load = Load::start(&members, dir.path());
    for node in 1..=3 {
        members.wait_in_sync(members.topic("load").expect("it exists"), PARTITIONS);
        assert!(members.node(node).stop().success());
        members.produce(node % 3 + 1, "kept", 1_000 * node..1_000 * (node + 1));
        members.node(node).setup.program = program().to_owned();
        members.restart(node);
        assert_holds_lines(&members, topic, 1_000 * (node + 1));
        assert!(node == 3 || !has_coordinator(members.node(node)));
        assert_eq!(members.topic("__consumer_offsets"), None);
    }
    wait_until("a group coordinator", || has_coordinator(&members.brokers[0]));
    load.assert_lossless();

    assert!(members.node(3).stop().success());
    members.node(3).setup.program = released();
    let old = members.node(3).setup.spawn().expect("the broker starts");
    wait_until("the refusal of a downgrade", || {
        old.output().contains("the cluster uses consumer groups")
    });
}

fn output(program: &Path, args: &[&str]) -> String {
    let output = cli(program, args, b"");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(output.code, 0, "{args:?}: {stdout}{}", output.stderr);
    stdout
}

/// Commands, flags, settings and metric names.
fn names(program: &Path) -> BTreeSet<String> {
    let dir = scratch();
    let metrics = Setup::of(program.to_owned(), dir.path())
        .small()
        .start()
        .admin("/metrics");
    let metrics = metrics.lines().filter(|line| line.starts_with("# TYPE"));
    let mut names: BTreeSet<String> = metrics.map(str::to_owned).collect();
    let completions = output(program, &["completions", "bash"]);
    let lines: Vec<&str> = completions.lines().map(str::trim).collect();
    for pair in lines.windows(2) {
        let options = pair[1]
            .strip_prefix("opts=")
            .unwrap_or_default()
            .trim_matches('"');
        names.extend(
            options
                .split_whitespace()
                .map(|option| format!("{} {option}", pair[0])),
        );
    }
    let help = output(program, &["serve", "--help"]);
    let first_words = help
        .lines()
        .filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.extend(
        first_words
            .filter(|word| word.contains('.') && !word.ends_with('.'))
            .map(str::to_owned),
    );
    names
}

#[test]
fn no_command_flag_setting_or_metric_is_gone() {
    let (old, new) = (names(&released()), names(program()));
    for sample in ["log.dirs", "--data-dir", "ringfence_connections"] {
        assert!(old.iter().any(|name| name.contains(sample)), "{sample}");
    }
    assert_eq!(old.difference(&new).collect::<Vec<_>>(), Vec::<&String>::new());
}
