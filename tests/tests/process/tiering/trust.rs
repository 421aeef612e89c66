//! Buckets that are wrong, stale or away, and brokers that come from a backup.

use std::fs;
use std::path::Path;
use std::process::Command;

use ringfence_harness::batch::{self, Producer};
use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, program, scratch, wait_until};

use super::cluster::create;
use super::{
    KAFKA_STORAGE_ERROR, TIERED, VALUE_BYTES, assert_reads, await_local_start, files, filled, in_directory,
    kafka, produce, time, url,
};
use crate::json;
use crate::log_start::{leader_client, patient};

pub(super) fn copy(from: &Path, to: &Path) {
    assert!(
        Command::new("cp")
            .arg("-aT")
            .args([from, to])
            .status()
            .expect("cp runs")
            .success()
    );
}

pub(super) fn restart_with(broker: &mut Broker, bucket: &Path) {
    broker.kill();
    *broker = broker
        .setup
        .clone()
        .text("remote.storage.url", url(bucket))
        .start();
}

#[track_caller]
pub(super) fn await_problem(broker: &Broker, words: &str) {
    let mut shown = String::new();
    wait_until(words, || {
        let health = broker.admin("/api/v1/health");
        if health != shown {
            println!("{health}");
            shown = health;
        }
        shown.contains(words)
    });
}

#[test]
fn a_bucket_that_has_less_is_damaged_until_it_is_whole_again() {
    let (bucket, stale) = (scratch(), scratch());
    let (mut f, _) = filled(bucket.path(), 10, |setup| setup);
    f.broker.kill();
    copy(bucket.path(), stale.path());
    restart_with(&mut f.broker, bucket.path());
    let mut client = kafka(&f.broker);
    produce(&mut client, 10..20);
    await_local_start(&mut client, 20);
    for (missing, end) in [("lacks offsets 10 to 19", 20), ("lacks offsets 0 to 19", 40)] {
        let before = files(stale.path(), "/partitions/");
        restart_with(&mut f.broker, stale.path());
        client = kafka(&f.broker);
        produce(&mut client, end..end + 20);
        await_problem(&f.broker, missing);
        assert_eq!(client.fetch("t", 0, 15).error_code, KAFKA_STORAGE_ERROR);
        assert_eq!([-2, -4].map(|it| client.list_offsets("t", 0, it).offset), [0, 20]);
        assert_eq!(files(stale.path(), "/partitions/"), before);
        for file in files(stale.path(), "/manifests/") {
            fs::remove_file(file).expect("it is writable");
        }
    }
    copy(bucket.path(), stale.path());
    await_local_start(&mut client, 60);
    assert_reads(&mut client, 0..60);
}

#[test]
fn a_kill_does_not_take_back_the_local_start_that_a_client_saw() {
    let bucket = scratch();
    let (mut f, mut client) = filled(bucket.path(), 10, |setup| setup);
    produce(&mut client, 10..20);
    f.broker.run("fault scenario slow-disk --delay-ms 700", "");
    await_local_start(&mut client, 20);
    restart_with(&mut f.broker, &bucket.path().join("away"));
    assert_eq!(kafka(&f.broker).list_offsets("t", 0, -4).offset, 20);
}

#[test]
fn offsets_sizes_and_retention_need_no_bucket() {
    let bucket = scratch();
    let (mut f, mut client) = filled(bucket.path(), 20, |setup| {
        setup.text("log.retention.check.interval.ms", 100)
    });
    assert_eq!(client.delete_records("t", 0, 3).low_watermark, 3);
    restart_with(&mut f.broker, &bucket.path().join("away"));
    client = kafka(&f.broker);
    produce(&mut client, 20..60);
    for (timestamp, offset) in [(-2, 3), (-3, 59), (-5, 19), (time(25), 25)] {
        assert_eq!(
            client.list_offsets("t", 0, timestamp).offset,
            offset,
            "{timestamp}"
        );
    }
    wait_until("the size", || {
        json(&f.broker, "topics describe t")["tier"]["remote_bytes"].as_u64() >= Some(17 * VALUE_BYTES as u64)
    });
    f.broker
        .run("topics alter t --config retention.bytes=100000 --yes", "");
    wait_until("retention", || client.list_offsets("t", 0, -2).offset > 30);
    restart_with(&mut f.broker, bucket.path());
    await_local_start(&mut kafka(&f.broker), 60);
    assert_reads(&mut kafka(&f.broker), 48..60);
}

#[test]
fn the_largest_timestamp_is_of_a_record_that_is_left() {
    let bucket = scratch();
    let (_f, mut client) = filled(bucket.path(), 0, |setup| {
        setup.text("log.retention.check.interval.ms", 100)
    });
    let soon = std::time::UNIX_EPOCH.elapsed().expect("a time").as_millis() as i64 + 1_800_000;
    for timestamp in [soon, time(1), time(7), time(3)] {
        assert_eq!(
            client
                .produce("t", 0, &batch::build(&[b"x"], timestamp, Producer::NONE))
                .error_code,
            0
        );
    }
    await_local_start(&mut client, 4);
    assert_eq!(client.list_offsets("t", 0, -3).offset, 0);
    assert_eq!(client.delete_records("t", 0, 1).low_watermark, 1);
    // As in Kafka, the deleted record counts until its segment has left the disk.
    wait_until("the roll", || client.list_offsets("t", 0, -3).offset == 2);
}

#[test]
fn a_broker_from_a_backup_waits_for_the_bucket_and_continues_at_its_end() {
    let (bucket, backup) = (scratch(), scratch());
    let (mut f, _) = filled(bucket.path(), 10, |setup| setup);
    assert!(f.broker.stop().success());
    copy(&f.broker.setup.data, backup.path());
    for end in 10..15 {
        f.broker = f.broker.setup.start();
        produce(&mut kafka(&f.broker), end..end + 1);
        if end == 14 {
            await_local_start(&mut kafka(&f.broker), 15);
        }
        f.broker.kill();
    }
    fs::remove_dir_all(&f.broker.setup.data).expect("it is writable");
    copy(backup.path(), &f.broker.setup.data);
    for _ in 0..2 {
        restart_with(&mut f.broker, &bucket.path().join("away"));
        assert_ne!(
            kafka(&f.broker)
                .produce("t", 0, &batch::build(&[b"x"], time(0), Producer::NONE))
                .error_code,
            0
        );
    }
    restart_with(&mut f.broker, bucket.path());
    let mut client = kafka(&f.broker);
    assert_reads(&mut client, 0..15);
    produce(&mut client, 15..30);
    await_local_start(&mut client, 30);
    f.broker.kill_and_restart();
    assert_reads(&mut kafka(&f.broker), 0..30);
}

#[test]
fn a_broker_with_another_bucket_keeps_its_records_and_a_copy_is_the_same_bucket() {
    let (bucket, other) = (scratch(), scratch());
    let folders = vec![scratch(), scratch(), scratch()];
    let Some(mut cluster) = Members::of(
        "a_broker_with_another_bucket",
        program(),
        folders,
        |node, setup| {
            in_directory(
                patient(setup),
                if node == 1 { other.path() } else { bucket.path() },
            )
        },
    ) else {
        return;
    };
    cluster.node(1).run(
        &format!("topics create first {TIERED} --replica-assignment 1:2:3"),
        "",
    );
    await_problem(cluster.node(1), "have not written to this broker's bucket");
    let at = create(&cluster, &format!("{TIERED} --replica-assignment 2:1:3"));
    let mut client = leader_client(&cluster, at);
    produce(&mut client, 0..30);
    await_local_start(&mut client, 30);
    await_problem(cluster.node(1), "lacks the identity");
    assert_eq!(client.delete_records("t", 0, 2).low_watermark, 2);
    crate::log_start::reassign(&cluster, "t", &[1]);
    client = leader_client(&cluster, at);
    assert_eq!(client.list_offsets("t", 0, -4).offset, 2);
    assert_reads(&mut client, 2..30);
    assert!(
        ["/topic/", "/partitions/", "/identity-"]
            .iter()
            .all(|it| files(other.path(), it).is_empty())
    );

    // The manual's move to another bucket.
    let moved = scratch();
    cluster
        .node(1)
        .run("topics alter t --config remote.log.copy.disable=true", "");
    copy(bucket.path(), moved.path());
    for broker in &mut cluster.brokers {
        restart_with(broker, moved.path());
    }
    drop(bucket);
    let resume = [
        "topics",
        "alter",
        "t",
        "--config",
        "remote.log.copy.disable=false",
    ];
    wait_until("the change", || cluster.node(1).cli(&resume, b"").code == 0);
    client = leader_client(&cluster, at);
    produce(&mut client, 30..40);
    await_local_start(&mut client, 40);
    assert_reads(&mut client, 2..40);
}
