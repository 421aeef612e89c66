//! A broker that loses its configuration file keeps the retention that the file gave.

use std::fs;

use ringfence_tests::kafka::{Client, EARLIEST};
use ringfence_tests::process::{Broker, Setup, scratch, wait_until};
use tempfile::TempDir;

use crate::plain;

const PROBLEM: &str = "a configuration file that is missing or empty";

/// Its only record is older than the default retention. The file has nothing but the retention.
fn start(dir: &TempDir) -> Broker {
    let mut setup = Setup::new(dir.path())
        .small()
        .cores("1")
        .without("log.retention.ms")
        .config("log.retention.check.interval.ms", "100");
    for (key, value) in std::mem::take(&mut setup.config) {
        setup = setup.args(&["--set", &format!("{key}={value}")]);
    }
    let broker = setup.config("log.retention.hours", "900000").start();
    broker.run("topics create t --partitions 1", "");
    assert_eq!(client(&broker).produce("t", 0, &plain(&[b"old"])).error_code, 0);
    broker
}

fn client(broker: &Broker) -> Client {
    Client::connect(broker.setup.kafka).expect("it listens")
}

fn restart_with(broker: &mut Broker, config: &[(&str, &str)]) {
    broker.setup.config = Vec::from_iter(
        config
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned())),
    );
    broker.kill_and_restart();
}

#[track_caller]
fn assert_kept(broker: &Broker, is_held: bool) {
    wait_until("the list of problems", || {
        broker.shown(&["cluster"]).contains(PROBLEM) == is_held
    });
    assert!(
        broker
            .run("topics describe t --json", "")
            .contains("3240000000000")
    );
    assert_eq!(client(broker).list_offsets("t", 0, EARLIEST).offset, 0);
}

fn wait_deleted(broker: &Broker) {
    wait_until("retention", || {
        client(broker).list_offsets("t", 0, EARLIEST).offset == 1
    });
    assert!(!broker.shown(&["cluster"]).contains(PROBLEM));
}

#[test]
fn an_empty_file_deletes_nothing_until_that_is_confirmed() {
    let dir = scratch();
    let mut broker = start(&dir);
    let file = dir.path().join("ringfence.toml");
    fs::write(&file, "").expect("writable");
    broker.signal("HUP");
    wait_until("the reload", || broker.output().contains("settings reloaded"));
    assert_kept(&broker, true);
    restart_with(&mut broker, &[]);
    assert_kept(&broker, true);
    let [file, data] = [&file, &broker.setup.data].map(|it| it.display().to_string());
    let doctor = ringfence_tests::process::cli(
        &broker.setup.program,
        &["doctor", "--config", &file, "--data-dir", &data],
        b"",
    );
    assert!(String::from_utf8_lossy(&doctor.stdout).contains("log.retention.hours=900000"));
    assert!(broker.run("recovery", "").contains("Up to 1 records"));

    broker.run("recovery --confirm", "");
    wait_deleted(&broker);
    restart_with(&mut broker, &[("log.retention.hours", "900000")]);
    assert!(
        broker
            .run("topics describe t --json", "")
            .contains("3240000000000")
    );
}

#[test]
fn the_hold_ends_when_the_file_returns_or_it_is_discarded() {
    let dir = scratch();
    let mut broker = start(&dir);
    restart_with(&mut broker, &[]);
    restart_with(&mut broker, &[("log.retention.hours", "900000")]);
    assert_kept(&broker, false);
    restart_with(&mut broker, &[]);
    broker.run("recovery --discard", "");
    assert_kept(&broker, false);
    broker.kill_and_restart();
    assert_kept(&broker, false);
}

#[test]
fn a_line_that_is_removed_on_purpose_needs_no_confirmation() {
    let dir = scratch();
    let mut broker = start(&dir);
    restart_with(&mut broker, &[("num.partitions", "1")]);
    wait_deleted(&broker);
}
