//! Copies of a broker or a cluster that name the bucket of their original.

use std::path::Path;

use ringfence_harness::batch::{self, Producer};
use ringfence_harness::etcd::Etcd;
use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, Setup, scratch, wait_until};
use tempfile::TempDir;

use super::cluster::create;
use super::grace::with_default_grace;
use super::options::doctor;
use super::restore::{assert_continues, command, first_offset, remove, topic};
use super::trust::{await_problem, copy};
use super::{
    TIERED, assert_reads, await_local_start, files, filled, in_directory, kafka, produce, time, url,
};
use crate::health::await_healthy;
use crate::log_start::patient;
use crate::setting_effects::{assert_asks, on_terminal};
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
    let take_over = command("take-over --holder-is-gone --execute", bucket.path());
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
    let found = topic(
        &f.broker,
        "take-over --holder-is-gone --execute --discard-uploads",
        bucket.path(),
    );
    assert_eq!(
        found["partitions"][0]["discarded"],
        serde_json::json!({"start": 19, "end": 24})
    );
    await_local_start(&mut kafka(&f.broker), 21);
    assert_continues(&f.broker, 0, 21);
}

#[test]
fn the_bucket_of_the_original_is_taken_only_on_purpose_and_its_records_return() {
    let (bucket, links) = (scratch(), scratch());
    let (mut f, _) = filled(bucket.path(), 10, with_default_grace);
    let (setup, _dir) = copy_of(&mut f.broker, bucket.path());
    f.broker = f.broker.setup.start();
    assert_continues(&f.broker, 0, 10);
    await_local_start(&mut kafka(&f.broker), 19);
    let alias = links.path().join("alias/");
    std::os::unix::fs::symlink(bucket.path(), links.path().join("alias")).expect("it is writable");
    let mut staging = with_default_grace(setup)
        .text("remote.storage.url", url(&alias))
        .start();
    await_problem(&staging, DISPLACED);
    let (take_over, before) = (
        command("take-over --discard-uploads --execute", &alias),
        files(bucket.path(), ""),
    );
    assert_refused(&staging, &take_over, "the very bucket");
    f.broker.kill();
    assert_refused(&staging, &take_over, "--holder-is-gone");
    assert_eq!(files(bucket.path(), ""), before);

    staging.run(&format!("{take_over} --holder-is-gone"), "");
    wait_until("a write", || produce_other(&staging) == 0);
    (0..2).for_each(|_| assert_eq!(produce_other(&staging), 0));
    await_local_start(&mut kafka(&staging), 25);
    // The discarded objects may have been swept up by now.
    remove(
        &before
            .into_iter()
            .filter(|it| is_object_from(it, 10))
            .collect::<Vec<_>>(),
    );
    f.broker = f.broker.setup.start();
    await_problem(&f.broker, DISPLACED);
    assert!(
        kafka(&f.broker)
            .fetch("t", 0, 10)
            .records
            .unwrap_or_default()
            .is_empty()
    );

    staging.kill();
    let back = command(
        "take-over --holder-is-gone --discard-uploads --execute",
        bucket.path(),
    );
    let output = f.broker.cli(&back.split(' ').collect::<Vec<_>>(), b"");
    assert_eq!(output.code, 0, "{output:?}");
    await_healthy(&f.broker);
    assert_continues(&f.broker, 0, 19);
    f.broker.kill_and_restart();
    assert_reads(&mut kafka(&f.broker), 0..28);
    let saved = output
        .stderr
        .split(['`', ' '])
        .find(|it| it.starts_with("t.discarded-"));
    let saved = saved.expect("the note names the topic");
    f.broker
        .run(&command(&format!("restore {saved} --execute"), bucket.path()), "");
    assert_eq!(
        f.broker.run(&format!("consume {saved} --from beginning"), ""),
        "other\n".repeat(15)
    );
}

fn is_object_from(path: &Path, offset: i64) -> bool {
    path.parent().is_some_and(|it| it.ends_with("objects")) && first_offset(path) >= offset
}

#[test]
fn members_that_name_etcd_and_the_bucket_differently_all_upload() {
    let (test, bucket) = ("members_that_name_etcd", scratch());
    let Some(mut cluster) = Members::start(test, 1, |setup| in_directory(patient(setup), bucket.path()))
    else {
        return;
    };
    // Under a later controller than the one that the claim began with.
    create(&cluster, &format!("--partitions 1 {TIERED}"));
    cluster.restart(1);
    let (dir, address) = (scratch(), cluster.etcd.address);
    let std::net::IpAddr::V4(host) = address.ip() else {
        panic!("{address} has no other spelling");
    };
    let second = in_directory(patient(Setup::new(dir.path())), &bucket.path().join(""))
        .text(
            "metadata.store",
            format!("etcd://[{}]:{}", host.to_ipv6_mapped(), address.port()),
        )
        .config("node.id", "2");
    let [native, control] = [second.native, second.control].map(|it| it.to_string());
    let second = second
        .args(&["--advertised-native", &native, "--advertised-control", &control])
        .start();
    crate::log_start::reassign(&cluster, "t", &[2]);
    assert_reads_after_election(&second, 0);
    produce(&mut kafka(&second), 0..9);
    await_local_start(&mut kafka(&second), 9);
    await_healthy(&second);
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
        .text("cluster.copy.name", "staging")
        .args(&["--recover-metadata"]);
    let mut staging = setup.start();
    await_problem(&staging, DISPLACED);
    assert_ne!(
        json(&staging, "cluster")["cluster"],
        json(cluster.node(1), "cluster")["cluster"]
    );
    staging.kill();
    let (_, refusal) = setup
        .clone()
        .text("metadata.store", format!("etcd://{}", cluster.etcd.address))
        .refused();
    assert!(refusal.contains("name the right etcd"), "{refusal}");
    staging = setup.text("remote.storage.url", url(own.path())).start();
    assert_reads_after_election(&staging, 20);
    let (code, shown) = on_terminal(
        &staging,
        &command("take-over --discard-uploads --execute", own.path()),
        "",
    );
    assert!(
        code == 0 && !shown.contains("warning") && !shown.contains("[y/N]"),
        "{shown}"
    );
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
