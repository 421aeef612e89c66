//! A changed setting does what its user meant, and deletes no records by surprise.

use ringfence_core::settings::KEYS;
use ringfence_harness::kafka::{Client, EARLIEST};
use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, cli, wait_until};

use super::log_start::{leader_client, patient};
use super::{Fixture, assert_refused, json, partition, plain};

fn connect(broker: &Broker) -> Client {
    Client::connect(broker.setup.kafka).expect("a connection")
}

/// The value and source of a setting of the topic `t`.
fn shown(broker: &Broker, key: &str) -> [serde_json::Value; 2] {
    let described = json(broker, "topics describe t");
    ["value", "source"].map(|field| described["settings"][key][field].clone())
}

/// The exit status and output of a command on a terminal, which util-linux's `script` provides.
pub(super) fn on_terminal(broker: &Broker, command: &str, typed: &str) -> (i32, String) {
    let line = format!(
        "'{}' {command} --bootstrap {}",
        broker.setup.program.display(),
        broker.setup.native
    );
    let output = cli("script".as_ref(), &["-qec", &line, "/dev/null"], typed.as_bytes());
    (
        output.code,
        String::from_utf8_lossy(&output.stdout).replace('\r', ""),
    )
}

/// Runs a command on a terminal, and declines.
#[track_caller]
pub(super) fn assert_asks(broker: &Broker, command: &str, words: &str) {
    let (code, shown) = on_terminal(broker, command, "\n");
    assert!(
        code == 1 && shown.contains(words) && shown.contains("[y/N]"),
        "{shown}"
    );
}

#[test]
fn trimming_and_deleting_a_topic_ask_on_a_terminal() {
    let f = Fixture::with(|setup| setup.small());
    let broker = &f.broker;
    broker.run("topics create t --config deletion.protection=true", "");
    broker.run("produce t", "a\nb\nc\nd\n");
    for words in ["Up to 3 records of 4", "deletion.protection"] {
        assert_asks(broker, "topics trim t --before 3 --execute", words);
    }
    let (code, refusal) = on_terminal(broker, "topics delete t", "");
    assert!(code == 1 && refusal.contains("is protected"), "{refusal}");
    broker.run("topics alter t --config deletion.protection=false", "");
    assert_asks(broker, "topics delete t", "Up to 4 records");
    assert_eq!(
        on_terminal(broker, "topics trim t --before 1 --execute --yes", "").0,
        0
    );
    assert_eq!(broker.run("consume t", ""), "b\nc\nd\n");
    assert_eq!(on_terminal(broker, "topics delete t", "y\n").0, 0);
    assert_eq!(on_terminal(broker, "topics delete t --if-exists", "").0, 0);
}

#[test]
fn a_change_that_deletes_records_is_shown_and_confirmed() {
    let f = Fixture::with(|setup| {
        setup
            .small()
            .config("log.retention.ms", "86400000")
            .config("log.retention.check.interval.ms", "20")
    });
    let broker = &f.broker;
    broker.run("config set log.retention.ms=1d", "");
    broker.run("config set log.retention.hours=-1", "");
    broker.run("topics create t", "");
    // These three are dated years ago.
    assert_eq!(
        connect(broker)
            .produce("t", 0, &plain(&[b"a", b"b", b"c"]))
            .error_code,
        0
    );
    broker.run("produce t", "d\ne\n");
    for (command, change, records) in [
        (
            "config set log.retention.ms=30d",
            "unlimited -> 30 days (2592000000 ms)",
            3,
        ),
        (
            "config unset log.retention.hours",
            "unlimited -> 1 day (86400000 ms)",
            3,
        ),
        (
            "topics alter t --config retention.bytes=1",
            "unlimited -> 1 bytes",
            5,
        ),
        (
            "topics alter t --config cleanup.policy=compact",
            "delete -> compact",
            5,
        ),
    ] {
        let dry = broker.run(&format!("{command} --dry-run"), "");
        assert!(
            dry.contains(change) && dry.contains(&format!("Up to {records} records")),
            "{dry}"
        );
        assert_eq!(
            json(broker, &format!("{command} --dry-run"))["deletes"][0]["records"],
            records
        );
        let (code, asked) = on_terminal(broker, command, "\n");
        let question = dry.replace("Dry run: nothing was changed.\n", "Apply this change?");
        assert!(code == 1 && asked.contains(&question), "{asked}");
    }
    assert_refused(
        broker,
        "config set num.partitions=100001 --dry-run",
        "max.partitions.per.topic",
    );
    assert_refused(
        broker,
        "topics alter t --config min.compaction.lag.ms=9 --config max.compaction.lag.ms=1 --dry-run",
        "at most",
    );
    assert_eq!(shown(broker, "retention.ms"), ["-1", "cluster"]);
    assert_eq!(broker.run("consume t", ""), "a\nb\nc\nd\ne\n");

    assert_eq!(
        on_terminal(broker, "config set log.retention.bytes=1GiB", "").0,
        0
    );
    assert_eq!(
        on_terminal(broker, "config set log.retention.ms=30d --yes", "").0,
        0
    );
    assert_eq!(on_terminal(broker, "config set log.retention.ms=30", "y\n").0, 0);
    wait_until("the records are deleted", || {
        connect(broker).list_offsets("t", 0, EARLIEST).offset == 5
    });
}

/// Each live setting gets the smallest, and then the largest, of these numbers that it takes.
#[test]
fn extreme_values_leave_writes_commits_and_new_topics_working() {
    let mut numbers = [
        0,
        1,
        61,
        100,
        1024,
        4096,
        10_000,
        65_536,
        86_400_000,
        i32::MAX.into(),
        1 << 40,
        i64::MAX,
    ];
    let f = Fixture::with(|setup| {
        setup
            .small()
            .config("max.partitions.per.topic", "10")
            .config("group.initial.rebalance.delay.ms", "0")
    });
    let own = [
        "retention.ms=-1",
        "retention.bytes=-1",
        "max.message.bytes=9000",
        "message.timestamp.type=LogAppendTime",
    ];
    f.broker.run(
        &format!("topics create t --config {}", own.join(" --config ")),
        "",
    );
    let mut client = connect(&f.broker);
    for round in ["smallest", "largest"] {
        let live = KEYS.iter().rev().filter(|key| key.is_live());
        let taken = live.filter(|key| numbers.iter().any(|number| set(&mut client, key.name, *number)));
        assert!(taken.count() >= 28, "{round}");
        f.broker.run(&format!("topics create {round}"), "");
        f.broker.run("produce t", &format!("{round}\n"));
        assert_eq!(f.broker.run("consume t --group g --max 1", "").trim(), round);
        numbers.reverse();
    }
    f.broker.run("produce largest", "a\n");
    assert_eq!(f.broker.run("consume largest", ""), "a\n");
}

/// Stores a setting for the cluster. Returns whether it was accepted.
fn set(client: &mut Client, key: &str, number: i64) -> bool {
    use kafka_protocol::messages::incremental_alter_configs_request::{
        AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
    };
    use ringfence_harness::kafka::text;

    let config = AlterableConfig::default()
        .with_name(text(key))
        .with_value(Some(text(&number.to_string())));
    let brokers = AlterConfigsResource::default()
        .with_resource_type(4)
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![brokers]);
    client.call(1, &request).expect("a response").responses[0].error_code == 0
}

#[test]
fn existing_topics_obey_a_raised_minimum_isr() {
    const NOT_ENOUGH_REPLICAS: i16 = 19;
    let Some(mut cluster) = Members::start("existing_topics_obey", 2, patient) else {
        return;
    };
    let at = partition(cluster.create_copied("t", 1, 2, &[]), 0);
    cluster.node(1).run("config set min.insync.replicas=2", "");
    wait_until("both brokers apply it", || {
        cluster
            .brokers
            .iter()
            .all(|broker| shown(broker, "min.insync.replicas") == ["2", "cluster"])
    });
    let output = cluster
        .node(1)
        .cli(&["config", "set", "log.retention.ms=1", "--broker", "2"], b"");
    assert_eq!(output.code, 0, "{output:?}");
    wait_until("broker 2 names the source", || {
        shown(&cluster.brokers[1], "retention.ms") == ["-1", "static on broker 1"]
    });
    let other = 3 - cluster.controller().expect("a controller");
    cluster.node(other).kill();
    wait_until("one replica is left", || {
        cluster.record(at).is_some_and(|record| record.isr.len() == 1)
    });
    wait_until("acks=all is refused", || {
        leader_client(&cluster, at)
            .produce("t", 0, &plain(&[b"a"]))
            .error_code
            == NOT_ENOUGH_REPLICAS
    });
}

#[test]
fn retention_waits_for_its_interval() {
    let started = std::time::Instant::now();
    let f = Fixture::with(|setup| setup.small().config("log.retention.check.interval.ms", "12000"));
    f.broker.run("topics create t --config retention.ms=1d", "");
    let mut client = connect(&f.broker);
    assert_eq!(
        client.produce("t", 0, &plain(&[b"dated years ago"])).error_code,
        0
    );
    wait_until("the record is deleted", || {
        client.list_offsets("t", 0, EARLIEST).offset == 1
    });
    assert!(started.elapsed().as_secs() >= 12);
}

#[test]
fn ambiguous_arguments_neither_skip_nor_delete_records() {
    let f = Fixture::with(|setup| setup.small());
    let created = f
        .broker
        .cli(&["topics", "create", "t", "--config", "flush.ms=1"], b"");
    assert!(created.stderr.contains("no effect"), "{created:?}");
    f.broker.run("produce t", "a\nb\n");
    for (command, cause) in [
        ("consume t --from 1798761600000", "1798761600000"),
        ("consume t --group g --from 1798761600", "1798761600"),
        ("consume t --group g --follow --from 20261201", "20261201"),
        ("consume t --group g --isolation committed --from 2026", "2026"),
        ("consume t --from 1h", "expected"),
        ("consume t --from 01/02/2026", "expected"),
        ("consume t --from 2026-12-01T00:00:00-80:00", "expected"),
        (
            "topics alter t --config retention.ms=7d --config retention.ms=7",
            "twice",
        ),
        (
            "topics alter t --config retention.ms=7 --delete-config retention.ms",
            "twice",
        ),
        (
            "topics alter t --config cleanup.policy=compact --config cleanup.policy=delete",
            "twice",
        ),
        ("topics alter t --config retention.ms=1GB", "duration"),
        ("topics alter t --config retention.bytes=7d", "size"),
        ("topics alter t --config retention.ms=1.000", "expected"),
        ("config set log.retention.hours=30m", "multiple"),
        (
            "config set log.retention.ms=7 log.retention.hours=168",
            "only one",
        ),
    ] {
        assert_refused(&f.broker, command, cause);
    }
    assert_eq!(f.broker.run("consume t --from -0", ""), "");
    assert_eq!(f.broker.run("consume t --group g", ""), "a\nb\n");
}
