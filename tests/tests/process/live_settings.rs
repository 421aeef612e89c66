//! Settings that change while brokers run.

use std::io::Write;

use ringfence_harness::kafka::{Client, EARLIEST};
use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, wait_until};

use super::log_start::patient;
use super::{Fixture, assert_refused, json, plain};

/// A setting's value and source.
fn setting(broker: &Broker, key: &str) -> [String; 2] {
    let listed = json(broker, &format!("config list {key}"));
    ["value", "source"].map(|field| {
        listed["settings"][0][field]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    })
}

fn connect(broker: &Broker) -> Client {
    Client::connect(broker.setup.kafka).expect("a connection")
}

fn wait_logged(broker: &Broker, words: &str) {
    wait_until(words, || broker.output().contains(words));
}

#[test]
fn a_change_is_validated_applied_stored_and_shown_with_its_source() {
    const TOO_LARGE: i16 = 10;
    let mut f = Fixture::with(|setup| setup.small().small_server());
    f.broker.run("topics create t --partitions 2", "");
    let errors = |broker: &Broker| {
        [0, 1].map(|index| {
            connect(broker)
                .produce("t", index, &plain(&[&[0; 5_000]]))
                .error_code
        })
    };
    for (bad, cause) in [
        ("log.retention.ms=soon", "invalid value"),
        ("broker.rack=a", "restart"),
        ("log.levle=info", "log.level"),
    ] {
        assert_refused(
            &f.broker,
            &format!("config set message.max.bytes=1000 {bad}"),
            cause,
        );
    }
    assert_refused(&f.broker, "config set message.max.bytes=60MB", "journal");
    assert_eq!(setting(&f.broker, "message.max.bytes"), ["65536", "static"]);

    f.broker.run("config set message.max.bytes=1000", "");
    assert_eq!(errors(&f.broker), [TOO_LARGE; 2]);
    f.broker.run("config set message.max.bytes=9000 --broker 1", "");
    f.broker.kill_and_restart();
    assert_eq!(setting(&f.broker, "message.max.bytes"), ["9000", "broker"]);
    assert_eq!(errors(&f.broker), [0; 2]);
    f.broker.run("config unset message.max.bytes --broker 1", "");
    assert_eq!(setting(&f.broker, "message.max.bytes"), ["1000", "cluster"]);
    assert_eq!(errors(&f.broker), [TOO_LARGE; 2]);
}

#[test]
fn the_log_level_changes_at_once() {
    let f = Fixture::with(|setup| setup.small());
    for (level, topic) in [("error", "unlogged"), ("info", "announced")] {
        f.broker.run(&format!("config set log.level={level}"), "");
        f.broker.run(&format!("topics create {topic}"), "");
    }
    wait_logged(&f.broker, "announced");
    assert!(!f.broker.output().contains("unlogged"));
}

#[test]
fn sighup_applies_what_it_can_and_names_the_rest() {
    let f = Fixture::with(|setup| setup.small());
    let reload = |lines: &str| {
        let file = std::fs::File::options()
            .append(true)
            .open(f.dir.path().join("ringfence.toml"));
        file.expect("the file exists")
            .write_all(lines.as_bytes())
            .expect("a write");
        f.broker.signal("HUP");
    };
    reload("num.partitions = 5\nbroker.rack = \"b\"\n");
    wait_logged(&f.broker, "need a restart: broker.rack");
    assert_eq!(
        connect(&f.broker).create_topic("t", -1, -1, &[]).num_partitions,
        5
    );
    reload("fetch.max.bytes = 5000\nmax.connections = \"many\"\n");
    wait_logged(&f.broker, "nothing was changed");
    assert_eq!(setting(&f.broker, "fetch.max.bytes")[1], "default");
}

#[test]
fn a_configuration_file_that_hangs_holds_up_nothing_else() {
    let f = Fixture::with(|setup| setup.small());
    let path = f.dir.path().join("ringfence.toml");
    let text = std::fs::read_to_string(&path).expect("the file exists");
    std::fs::remove_file(&path).expect("the file exists");
    let made = std::process::Command::new("mkfifo").arg(&path).status();
    assert!(made.expect("mkfifo runs").success());
    f.broker.signal("HUP");
    // This returns once the broker is reading.
    let mut pipe = std::fs::File::create(&path).expect("the pipe opens");
    f.broker.run("topics create t", "");
    writeln!(pipe, "{text}num.partitions = 5").expect("a write");
    drop(pipe);
    wait_until("the file applies", || {
        setting(&f.broker, "num.partitions")[0] == "5"
    });
}

/// The file's retention would delete the records, which are dated years ago.
#[test]
fn a_stored_retention_holds_through_restarts_and_a_restore_of_etcd() {
    let Some(mut cluster) = Members::start("a_stored_retention", 2, |setup| {
        patient(setup)
            .config("log.retention.ms", "1000")
            .config("log.retention.check.interval.ms", "100")
    }) else {
        return;
    };
    let topic = cluster.create("t", 1, &[("segment.bytes", "4096")]);
    let backup = cluster.etcd.snapshot();
    cluster.node(1).run("config set log.retention.ms=-1", "");
    let is_applied =
        |broker: &Broker| json(broker, "topics describe t")["settings"]["retention.ms"]["value"] == "-1";
    wait_until("both brokers keep records", || {
        cluster.brokers.iter().all(is_applied)
    });
    let leader = |cluster: &Members| super::log_start::leader_client(cluster, super::partition(topic, 0));
    for _ in 0..10 {
        assert_eq!(
            leader(&cluster)
                .produce("t", 0, &plain(&[&[0; 3_000]]))
                .error_code,
            0
        );
    }
    cluster.brokers.iter_mut().for_each(Broker::kill);
    cluster.etcd.restore(&backup);
    cluster.restart_together(&[1, 2]);
    cluster.wait_in_sync(topic, 1);
    std::thread::sleep(std::time::Duration::from_secs(1));
    assert_eq!(setting(cluster.node(2), "log.retention.ms"), ["-1", "cluster"]);
    assert_eq!(leader(&cluster).list_offsets("t", 0, EARLIEST).offset, 0);

    cluster.node(2).run("config unset log.retention.ms", "");
    wait_until("the file's retention applies", || {
        leader(&cluster).list_offsets("t", 0, EARLIEST).offset > 0
    });
}
