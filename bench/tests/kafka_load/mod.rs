//! `ringfence-bench load --kafka` against a real broker.

use std::path::Path;

use ringfence_harness::batch::{at, i64_at};
use ringfence_harness::certificates::Authority;
use ringfence_harness::kafka::Client;
use ringfence_harness::process::{Broker, CliOutput, Setup, cli, scratch};
use serde_json::Value;

pub(crate) fn bench(arguments: &str) -> CliOutput {
    cli(
        Path::new(env!("CARGO_BIN_EXE_ringfence-bench")),
        &arguments.split(' ').collect::<Vec<_>>(),
        &[],
    )
}

#[track_caller]
pub(crate) fn refused(arguments: &str, cause: &str) {
    let output = bench(arguments);
    assert!(
        matches!(output.code, 1 | 2) && output.stderr.contains(cause),
        "{arguments}: {}",
        output.stderr
    );
}

fn attempt(broker: &Broker, options: &str) -> CliOutput {
    bench(&format!(
        "load --kafka {} --json --partitions 2 --batch-bytes 4KiB {options}",
        broker.setup.kafka
    ))
}

fn load(broker: &Broker, options: &str) -> Value {
    let output = attempt(broker, options);
    assert_eq!(output.code, 0, "{options}: {}", output.stderr);
    serde_json::from_slice(&output.stdout).expect("JSON")
}

#[test]
fn consumers_and_backlog_readers_get_every_acknowledged_batch() {
    let dir = scratch();
    let broker = Setup::new(dir.path()).small().start();
    let mut client = Client::connect(broker.setup.kafka).expect("a connection");
    for (id, codec) in (0..).zip(["none", "gzip", "snappy", "lz4", "zstd"]) {
        let run = load(
            &broker,
            &format!(
                "--topic {codec} --compression {codec} --keyed --idempotent --consumers 2 --rate 2000 --bytes 100KiB"
            ),
        );
        assert_eq!(run["end_to_end"]["count"], run["produce"]["batches"]);
        let stored = [0, 1]
            .map(|partition| client.fetch(codec, partition, 0).records.expect("records"))
            .concat();
        assert_eq!(stored[at::ATTRIBUTES + 1] & 7, id);
        assert!(i64_at(&stored, at::PRODUCER_ID) >= 0);
        assert_eq!(run["consume"]["bytes"], stored.len());
        let read = load(
            &broker,
            &format!("--producers 0 --backlog-topic {codec} --backlog-once --seconds 5m"),
        );
        assert_eq!(read["backlog"]["bytes"], stored.len());
    }
    let sweep = load(
        &broker,
        "--sweep --warm-up 0 --seconds 50ms --backlog-topic none --backlog-readers 3",
    );
    assert_eq!(sweep["steps"].as_array().map(Vec::len), Some(10));
}

#[test]
fn rejected_batches_and_bad_options_fail_the_run() {
    let dir = scratch();
    let broker = Setup::new(dir.path()).small().start();
    for (options, cause) in [
        ("--topic-config max.message.bytes=2000", "MessageTooLarge"),
        ("--replicas 3", "InvalidReplicationFactor"),
        ("--backlog-topic missing", "UnknownTopicOrPartition"),
        ("--rate 0", "--rate"),
        ("--producers 0", "--backlog-topic"),
    ] {
        let output = attempt(&broker, options);
        assert!(
            output.code == 1 && output.stderr.contains(cause),
            "{options}: {}",
            output.stderr
        );
    }
    assert_eq!(bench("load --keyed").code, 2);
}

#[test]
fn a_secure_broker_is_loaded_with_credentials() {
    let (dir, ca) = (scratch(), Authority::new("tests"));
    let setup = Setup::new(dir.path()).small().secure(&ca);
    let broker = setup.config("connections.max.reauth.ms", "2000").start();
    let credentials = broker.setup.identity().args().join(" ");
    let longer_than_a_login = load(
        &broker,
        &format!("{credentials} --topic long --consumers 1 --rate 500 --warm-up 0 --seconds 2500ms"),
    );
    assert_eq!(longer_than_a_login["produce"]["errors"], 0);
    let run = load(
        &broker,
        &format!("{credentials} --consumers 1 --window 64 --bytes 4MiB"),
    );
    assert_eq!(run["end_to_end"]["count"], run["produce"]["batches"]);
    assert!(run["consume"]["bytes"].as_u64() >= Some(4 << 20), "{run}");
    let native = bench(&format!("load --bootstrap {} {credentials}", broker.setup.native));
    assert!(
        native.code == 1 && native.stderr.contains("--kafka"),
        "{native:?}"
    );
}
