//! Only a choice deletes records: no absent setting, old timestamp or wrong clock does. What was deleted is in no file.

use std::fs;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use ringfence_tests::batch::{self, Producer};
use ringfence_tests::kafka::{Client, EARLIEST};
use ringfence_tests::process::{Broker, Setup, scratch, wait_until};
use serde_json::Value;
use tempfile::TempDir;

const PROBLEM: &str = "no longer give";
const DAY_MS: i64 = 86_400_000;
const LONG: [&str; 2] = ["--set", "log.retention.hours=900000"];
const LONG_MS: &str = "3240000000000";

fn setup(dir: &TempDir) -> Setup {
    Setup::new(dir.path())
        .small()
        .cores("1")
        .without("log.retention.ms")
        .config("log.retention.check.interval.ms", "100")
}

/// The topic `t` gets one record, which is a month old.
fn start(setup: &Setup) -> Broker {
    let broker = setup.start();
    broker.run("topics create t --partitions 1", "");
    assert_eq!(produce(&broker, "t", now_ms() - 30 * DAY_MS), 0);
    broker
}

/// A flag overrules the file's retention of a day.
fn start_with_flag(dir: &TempDir) -> Broker {
    start(&setup(dir).config("log.retention.hours", "24").args(&LONG))
}

fn restart_without_flag(broker: &mut Broker) {
    let at = broker
        .setup
        .args
        .iter()
        .position(|it| it == LONG[1])
        .expect("it is given");
    broker.setup.args.drain(at - 1..=at);
    broker.kill_and_restart();
}

fn now_ms() -> i64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .expect("it is after 1970")
        .as_millis() as i64
}

fn client(broker: &Broker) -> Client {
    Client::connect(broker.setup.kafka).expect("it listens")
}

fn produce(broker: &Broker, topic: &str, timestamp: i64) -> i16 {
    let batch = batch::build(&[b"record"], timestamp, Producer::NONE);
    client(broker).produce(topic, 0, &batch).error_code
}

fn log_start(broker: &Broker, topic: &str) -> i64 {
    client(broker).list_offsets(topic, 0, EARLIEST).offset
}

/// Waits until retention has run, which a second topic shows.
fn let_retention_run(broker: &Broker) {
    let topic = format!("witness-{}", now_ms());
    broker.run(
        &format!("topics create {topic} --partitions 1 --config retention.ms=1"),
        "",
    );
    for count in 1..=2 {
        assert_eq!(produce(broker, &topic, 1), 0);
        wait_until("retention", || log_start(broker, &topic) == count);
    }
}

#[track_caller]
fn assert_kept(broker: &Broker, is_held: bool) {
    wait_until("the list of problems", || {
        broker.shown(&["cluster"]).contains(PROBLEM) == is_held
    });
    assert!(broker.run("topics describe t --json", "").contains(LONG_MS));
    let_retention_run(broker);
    assert_eq!(log_start(broker, "t"), 0);
}

fn wait_deleted(broker: &Broker) {
    wait_until("retention", || log_start(broker, "t") == 1);
    assert!(!broker.shown(&["cluster"]).contains(PROBLEM));
}

#[test]
fn a_forgotten_flag_deletes_nothing_until_that_is_confirmed() {
    let dir = scratch();
    let mut broker = start_with_flag(&dir);
    restart_without_flag(&mut broker);
    assert_kept(&broker, true);
    broker.kill_and_restart();
    assert_kept(&broker, true);
    let file = dir.path().join("ringfence.toml");
    let [file, data] = [&file, &broker.setup.data].map(|it| it.display().to_string());
    let doctor = ringfence_tests::process::cli(
        &broker.setup.program,
        &["doctor", "--config", &file, "--data-dir", &data],
        b"",
    );
    assert!(String::from_utf8_lossy(&doctor.stdout).contains(LONG[1]));
    let shown = broker.run("recovery", "");
    assert!(shown.contains("Up to 1 records"));
    assert!(shown.contains("log.retention.hours=900000 -> 1 day"), "{shown}");
    crate::assert_refused(
        &broker,
        "recovery t --discard",
        "the brokers' defaults is held back",
    );

    broker.run("recovery --confirm", "");
    wait_deleted(&broker);
    broker.setup = broker.setup.clone().args(&LONG);
    broker.kill_and_restart();
    assert!(broker.run("topics describe t --json", "").contains(LONG_MS));
}

#[test]
fn a_line_that_leaves_the_file_is_held_back_until_it_returns() {
    let dir = scratch();
    let with_line = setup(&dir).config("log.retention.hours", "900000");
    let mut broker = start(&with_line);
    let file = dir.path().join("ringfence.toml");
    let text = fs::read_to_string(&file).unwrap();
    let others: Vec<_> = text.lines().filter(|line| !line.contains("900000")).collect();
    fs::write(&file, others.join("\n")).unwrap();
    broker.signal("HUP");
    wait_until("the reload", || broker.output().contains("settings reloaded"));
    assert_kept(&broker, true);
    broker.setup = with_line.clone().without("log.retention.hours");
    broker.kill_and_restart();
    assert_kept(&broker, true);
    broker.setup = with_line;
    broker.kill_and_restart();
    assert_kept(&broker, false);
}

#[test]
fn a_discarded_change_keeps_the_value_until_the_file_has_another() {
    let dir = scratch();
    let mut broker = start_with_flag(&dir);
    restart_without_flag(&mut broker);
    broker.run("recovery --discard", "");
    assert_kept(&broker, false);
    broker.kill_and_restart();
    assert_kept(&broker, false);
    broker.setup = broker.setup.clone().config("log.retention.hours", "48");
    broker.kill_and_restart();
    wait_deleted(&broker);
}

#[test]
fn old_timestamps_count_only_under_a_retention_that_was_chosen() {
    for choice in [
        "topics alter t --config retention.ms=604800000",
        "config set log.retention.hours=168",
    ] {
        let dir = scratch();
        let mut broker = start(&setup(&dir));
        broker.kill_and_restart();
        let is_warned = |broker: &Broker| {
            let line = br#"{"value":"v","timestamp":1700000000000}"#;
            broker
                .cli(&["produce", "t", "--input", "json"], line)
                .stderr
                .contains("may delete the record")
        };
        assert!(!is_warned(&broker));
        let_retention_run(&broker);
        assert_eq!(log_start(&broker, "t"), 0);
        broker.run(choice, "");
        wait_until("retention", || log_start(&broker, "t") == 2);
        assert!(is_warned(&broker));
    }
}

#[test]
fn a_timestamp_may_be_an_hour_ahead() {
    const INVALID_TIMESTAMP: i16 = 32;
    let dir = scratch();
    let broker = start(&setup(&dir));
    assert_eq!(produce(&broker, "t", now_ms() + 3_000_000), 0);
    assert_eq!(produce(&broker, "t", now_ms() + 4_000_000), INVALID_TIMESTAMP);
}

/// Restarts the broker as if these many days had passed since its recorded time, and since its short runs after that.
fn restart_after(broker: &mut Broker, days: i64, short_runs: &[i64]) {
    broker.kill();
    let file = broker.setup.data.join("clock.json");
    let mut record: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    let ago = |days: &i64| now_ms() - days * DAY_MS;
    record["time_ms"] = ago(&days).into();
    record["unconfirmed_ms"] = short_runs.iter().map(ago).collect();
    fs::write(&file, record.to_string()).unwrap();
    *broker = broker.setup.start();
}

#[test]
fn a_downtime_is_no_problem_and_counts_once_later_starts_confirm_it() {
    const PROBLEM: &str = "the host's clock is";
    let dir = scratch();
    let mut broker = start_with_flag(&dir);
    restart_after(&mut broker, 30, &[]);
    broker.run("config set log.retention.hours=24", "");
    let_retention_run(&broker);
    assert_eq!(log_start(&broker, "t"), 0);
    assert!(broker.output().contains("does not count a downtime of"));
    assert!(!broker.shown(&["cluster"]).contains(PROBLEM));

    restart_after(&mut broker, 30, &[2, 1]);
    wait_deleted(&broker);
    assert!(!broker.shown(&["cluster"]).contains(PROBLEM));

    // No downtime makes a clock go back.
    restart_after(&mut broker, -30, &[]);
    wait_until("the problem", || broker.shown(&["cluster"]).contains(PROBLEM));
}

#[test]
fn deleted_records_leave_every_file_of_a_host_with_eight_cores() {
    const SECRET: &str = "the number of a credit card";
    let dir = scratch();
    let setup = Setup::new(dir.path()).small().eight_cores();
    let broker = setup
        .config("file.delete.delay.ms", "100")
        .config("log.retention.check.interval.ms", "100")
        .start();
    for (topic, value) in [("deleted", SECRET), ("expired", SECRET), ("kept", "other")] {
        broker.run(&format!("topics create {topic} --partitions 4"), "");
        for partition in 0..4 {
            broker.run(&format!("produce {topic} --partition {partition}"), value);
        }
    }
    let is_stored = || {
        let mut grep = Command::new("grep");
        grep.args(["-rqs", SECRET])
            .arg(&broker.setup.data)
            .status()
            .unwrap()
            .success()
    };
    assert!(is_stored());
    broker.run("topics delete deleted", "");
    broker.run("topics alter expired --config retention.ms=1", "");
    wait_until("the erasure", || !is_stored());
    assert_eq!(
        broker.run("consume kept --from earliest --until latest", ""),
        "other\n".repeat(4)
    );
}
