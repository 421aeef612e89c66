//! A broker that is restored in place, from a backup that is older than a change of its topic.

use std::fs;
use std::path::Path;

use ringfence_harness::batch::{self, Producer};
use ringfence_harness::process::{Broker, Setup, scratch, wait_until};

use super::grace::with_default_grace;
use super::restore::{assert_continues, topic};
use super::trust::{await_problem, copy, restart_with};
use super::{TIERED, assert_reads, await_local_start, files, filled, in_directory, kafka, produce, time};
use crate::Fixture;
use crate::health::await_healthy;

const END_OF_TIERING: &str =
    "topics alter t --config remote.storage.enable=false --config remote.log.delete.on.disable=true";

fn with_quick_retention(setup: Setup) -> Setup {
    setup.text("log.retention.check.interval.ms", 50)
}

/// Takes a backup, runs `since`, and puts the backup in place. The broker is then down.
fn restore_after(broker: &mut Broker, since: impl FnOnce(&Broker)) {
    let backup = scratch();
    assert!(broker.stop().success());
    copy(&broker.setup.data, backup.path());
    *broker = broker.setup.start();
    since(broker);
    broker.kill();
    fs::remove_dir_all(&broker.setup.data).expect("it is writable");
    copy(backup.path(), &broker.setup.data);
}

fn await_descriptor(bucket: &Path, part: &str) {
    wait_until(part, || {
        let latest = files(bucket, "/topic/").pop();
        latest.is_some_and(|it| fs::read_to_string(it).is_ok_and(|text| text.contains(part)))
    });
}

fn upload(broker: &Broker, offsets: std::ops::Range<i64>) {
    produce(&mut kafka(broker), offsets.clone());
    await_local_start(&mut kafka(broker), offsets.end);
}

#[test]
fn a_retention_that_was_raised_since_the_backup_is_kept() {
    let bucket = scratch();
    let (mut f, _) = filled(bucket.path(), 0, with_quick_retention);
    f.broker.run("topics alter t --config retention.ms=7d", "");
    await_descriptor(bucket.path(), "604800000");
    restore_after(&mut f.broker, |broker| {
        broker.run("topics alter t --config retention.ms=-1", "");
        await_descriptor(bucket.path(), r#""retention.ms":"-1""#);
        upload(broker, 0..20);
    });
    f.broker = f.broker.setup.start();
    assert_continues(&f.broker, 0, 20);
    wait_until("the bucket's retention", || {
        crate::json(&f.broker, "topics describe t")["settings"]["retention.ms"]["value"] == "-1"
    });
    assert!(f.broker.metric("ringfence_problems") > 0.0);
}

#[test]
fn a_retention_that_is_lowered_during_an_outage_needs_no_confirmation() {
    let bucket = scratch();
    let (mut f, _) = filled(bucket.path(), 20, with_quick_retention);
    f.broker.run("fault scenario failing-bucket", "");
    f.broker.run("topics alter t --config retention.ms=7d", "");
    f.broker.kill_and_restart();
    wait_until("the deletion", || files(bucket.path(), "/objects/").is_empty());
    await_descriptor(bucket.path(), "604800000");
    await_healthy(&f.broker);
}

#[test]
fn tiering_that_was_enabled_since_the_backup_goes_on() {
    let bucket = scratch();
    let mut f = Fixture::with(|setup| with_quick_retention(in_directory(setup, bucket.path())));
    f.broker.run("topics create t --partitions 1", "");
    produce(&mut kafka(&f.broker), 0..5);
    restore_after(&mut f.broker, |broker| {
        broker.run(&format!("topics alter t {TIERED}"), "");
        upload(broker, 5..20);
    });
    let moved = bucket.path().with_extension("away");
    fs::rename(bucket.path(), &moved).expect("it is writable");
    restart_with(&mut f.broker, bucket.path());
    let write = kafka(&f.broker).produce("t", 0, &batch::build(&[b"x"], time(0), Producer::NONE));
    fs::rename(&moved, bucket.path()).expect("it is writable");
    assert_ne!(write.error_code, 0);
    assert_reads(&mut kafka(&f.broker), 0..20);
    produce(&mut kafka(&f.broker), 20..21);
    await_healthy(&f.broker);
}

#[test]
fn tiering_that_has_ended_and_begun_again_since_the_backup_goes_on() {
    let bucket = scratch();
    let (mut f, _) = filled(bucket.path(), 10, with_default_grace);
    restore_after(&mut f.broker, |broker| {
        broker.run(END_OF_TIERING, "");
        broker.run("topics alter t --config remote.storage.enable=true", "");
        upload(broker, 10..20);
    });
    f.broker = f.broker.setup.start();
    assert_continues(&f.broker, 10, 20);
}

#[test]
fn what_else_the_backup_lacks_is_a_problem_that_names_its_command() {
    let bucket = scratch();
    let (mut f, _) = filled(bucket.path(), 10, with_default_grace);
    restore_after(&mut f.broker, |broker| {
        broker.run(&format!("topics create u --partitions 1 {TIERED}"), "");
        broker.run("topics add-partitions t --partitions 2", "");
        wait_until("the manifests", || {
            let all = files(bucket.path(), "/manifests/00000000000000000001");
            all.len() == 3 && files(bucket.path(), "/topic/").len() == 3
        });
        broker.run("topics delete t", "");
        wait_until("the mark", || files(bucket.path(), "/topic/").len() == 4);
    });
    f.broker = f.broker.setup.start();
    await_problem(&f.broker, "has marked the topic as deleted");
    assert_eq!(
        topic(&f.broker, "restore t --execute", bucket.path())["state"],
        "restored"
    );
    await_problem(&f.broker, "add-partitions t --partitions 2");
    f.broker.run("topics add-partitions t --partitions 2", "");
    await_problem(&f.broker, "the bucket has topic 'u'");
    assert_eq!(
        topic(&f.broker, "restore u --execute", bucket.path())["state"],
        "restored"
    );
    assert_continues(&f.broker, 0, 10);
    await_healthy(&f.broker);
}
