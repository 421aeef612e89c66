//! Copies of a broker or a cluster that name the bucket of their original.

use std::path::Path;

use ringfence_harness::batch::{self, Producer};
use ringfence_harness::etcd::Etcd;
use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, Setup, scratch, wait_until};
use tempfile::TempDir;

use super::cluster::create;
use super::options::doctor;
use super::restore::{assert_continues, command, topic};
use super::trust::{await_problem, copy};
use super::{
    TIERED, assert_reads, await_local_start, files, filled, in_directory, kafka, produce, time, url,
};
use crate::health::await_healthy;
use crate::log_start::patient;
use crate::setting_effects::assert_asks;
use crate::{assert_refused, json};

const DISPLACED: &str = "descends from the same disks";

/// Stops the broker, and returns the setup of a copy of it with other ports.
fn copy_of(broker: &mut Broker, bucket: &Path) -> (Setup, TempDir) {
    let dir = scratch();
    let setup = in_directory(Setup::new(dir.path()), bucket);
    assert!(broker.stop().success());
    copy(&broker.setup.data, &setup.data);
    (setup, dir)
}

fn produce_other(broker: &Broker) -> i16 {
    let other = batch::build(&[&b"other"[..]; 5], time(0), Producer::NONE);
    kafka(broker).produce("t", 0, &other).error_code
}

#[test]
fn a_copy_of_a_broker_only_reads_from_the_bucket() {
    let bucket = scratch();
    let (mut f, _) = filled(bucket.path(), 20, |setup| setup);
    let (setup, _dir) = copy_of(&mut f.broker, bucket.path());
    let mut staging = setup.start();
    await_problem(&staging, DISPLACED);
    assert_reads(&mut kafka(&staging), 0..20);
    assert_eq!(produce_other(&staging), 0);
    let (verdict, text) = doctor(&setup.data, &url(bucket.path()), "");
    assert!(verdict == "warn" && text.contains("is held by"), "{text}");

    f.broker = f.broker.setup.start();
    assert_continues(&f.broker, 0, 20);
    await_local_start(&mut kafka(&f.broker), 29);
    staging.kill_and_restart();
    assert_reads(&mut kafka(&staging), 0..20);
    wait_until("the refusal", || produce_other(&staging) != 0);
    assert_eq!(kafka(&staging).list_offsets("t", 0, -4).offset, 20);

    let before = files(bucket.path(), "");
    staging.run("topics delete t", "");
    wait_until("its deletion", || {
        json(&staging, "topics list") == serde_json::json!([])
    });
    assert_refused(&staging, &command("purge t --execute", bucket.path()), DISPLACED);
    assert_eq!(files(bucket.path(), ""), before);
    assert_reads(&mut kafka(&f.broker), 0..29);
    await_healthy(&f.broker);
}

#[test]
fn a_backup_in_another_place_takes_the_bucket_over_and_can_be_undone() {
    let bucket = scratch();
    let (mut f, _) = filled(bucket.path(), 10, |setup| setup);
    let (setup, _dir) = copy_of(&mut f.broker, bucket.path());
    f.broker = f.broker.setup.start();
    assert_continues(&f.broker, 0, 10);
    await_local_start(&mut kafka(&f.broker), 19);
    let mut moved = setup.start();
    await_problem(&moved, DISPLACED);
    assert_reads(&mut kafka(&moved), 0..10);
    let take_over = command("take-over --execute", bucket.path());
    assert_refused(&moved, &take_over, "choose --keep-uploads or --discard-uploads");
    assert_asks(&moved, &format!("{take_over} --keep-uploads"), "neither write");
    moved.run(&format!("{take_over} --keep-uploads"), "");
    moved.kill_and_restart();
    assert_reads(&mut kafka(&moved), 0..19);
    assert_eq!(produce_other(&moved), 0);
    await_local_start(&mut kafka(&moved), 24);
    assert!(moved.run(&take_over, "").contains("already"));

    // The original notices before its next upload.
    produce(&mut kafka(&f.broker), 19..21);
    await_problem(&f.broker, DISPLACED);
    let found = topic(&f.broker, "take-over --execute --discard-uploads", bucket.path());
    assert_eq!(
        found["partitions"][0]["discarded"],
        serde_json::json!({"start": 19, "end": 24})
    );
    await_local_start(&mut kafka(&f.broker), 21);
    assert_continues(&f.broker, 0, 21);
}

/// Follows the manual.
#[test]
fn a_staging_cluster_writes_only_to_its_own_copy_of_the_bucket() {
    let (test, bucket, own) = ("a_staging_cluster_writes_only", scratch(), scratch());
    let change = |setup| in_directory(patient(setup), bucket.path());
    let Some((mut cluster, etcd)) = Members::start(test, 1, change).zip(Etcd::start(test)) else {
        return;
    };
    create(&cluster, &format!("--partitions 1 {TIERED}"));
    let mut client = kafka(cluster.node(1));
    assert_reads_after_election(cluster.node(1), 0);
    produce(&mut client, 0..20);
    await_local_start(&mut client, 20);
    let (setup, _dir) = copy_of(cluster.node(1), bucket.path());
    cluster.restart(1);
    assert_reads_after_election(cluster.node(1), 20);
    assert_continues(cluster.node(1), 0, 20);
    await_local_start(&mut kafka(cluster.node(1)), 29);
    copy(bucket.path(), own.path());

    let before = files(bucket.path(), "");
    let setup = patient(setup)
        .text("metadata.store", format!("etcd://{}", etcd.address))
        .config("node.id", "1")
        .args(&["--recover-metadata"]);
    let mut staging = setup.start();
    await_problem(&staging, DISPLACED);
    staging.kill();
    staging = setup.text("remote.storage.url", url(own.path())).start();
    assert_reads_after_election(&staging, 20);
    staging.run(&command("take-over --discard-uploads --execute", own.path()), "");
    wait_until("a write", || produce_other(&staging) == 0);
    await_local_start(&mut kafka(&staging), 25);
    assert_reads(&mut kafka(&staging), 0..20);
    staging.run("topics delete t", "");
    wait_until("the deletion", || files(own.path(), "/partitions/").is_empty());
    assert_eq!(files(bucket.path(), ""), before);

    // The original needs no confirmation after the loss of its etcd.
    cluster.node(1).kill();
    cluster.etcd.wipe();
    let broker = cluster.node(1);
    *broker = broker.setup.clone().args(&["--recover-metadata"]).start();
    assert_reads_after_election(broker, 29);
    assert_continues(broker, 0, 29);
}

fn assert_reads_after_election(broker: &Broker, end: i64) {
    wait_until("a leader", || {
        let found = kafka(broker).list_offsets("t", 0, -1);
        (found.error_code, found.offset) == (0, end)
    });
    assert_reads(&mut kafka(broker), 0..end);
}
