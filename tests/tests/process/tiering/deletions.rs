//! Deletions of records that the bucket does not have yet, and what a restore then brings back.

use std::path::Path;
use std::thread;

use ringfence_harness::batch::{self, Producer};
use ringfence_harness::members::Members;
use ringfence_harness::native::Native;
use ringfence_harness::process::{Broker, Setup, scratch, wait_until};

use super::cluster::create;
use super::grace::with_default_grace;
use super::restore::{command, topic};
use super::{assert_reads, files, in_directory, kafka, produce, time, value};
use crate::log_start::leader_client;
use crate::setting_effects::assert_asks;
use crate::transaction_commands::begin;
use crate::{Fixture, assert_refused};

/// With these, records wait an hour for their upload.
const TIERED: &str = "--partitions 1 --config remote.storage.enable=true --config retention.ms=-1";

fn with_bucket(setup: Setup, bucket: &Path) -> Setup {
    with_default_grace(in_directory(setup, bucket))
}

/// It has ten records, and the bucket none of them.
fn with_tail(bucket: &Path) -> Fixture {
    let f = Fixture::with(|setup| with_bucket(setup, bucket));
    f.broker.run(&format!("topics create t {TIERED}"), "");
    produce(&mut kafka(&f.broker), 0..10);
    await_manifest(&f.broker, bucket);
    f
}

fn await_manifest(broker: &Broker, bucket: &Path) {
    wait_until("a manifest", || {
        let is_reported = !crate::json(broker, "topics describe t")["tier"]["grace_ms"].is_null();
        is_reported && !files(bucket, "/manifests/").is_empty()
    });
}

fn commit(broker: &Broker, offset: i64) {
    broker.run(
        &format!("groups reset-offsets g --topic t --to {offset} --execute"),
        "",
    );
}

/// The offsets of the records that the group is yet to read.
fn unread(broker: &Broker) -> Vec<i64> {
    let lines = broker.run("consume t --group g --from beginning", "");
    lines
        .lines()
        .map(|it| it[..8].parse().expect("an offset"))
        .collect()
}

/// Writes from this offset on until the topic is closed, and returns its end.
fn produce_until_closed(broker: &Broker, mut end: i64) -> i64 {
    let mut client = kafka(broker);
    wait_until("a refused write", || {
        let records = batch::build(&[&value(end)], time(end), Producer::NONE);
        let is_taken = client.produce("t", 0, &records).error_code == 0;
        end += i64::from(is_taken);
        !is_taken
    });
    end
}

#[test]
fn a_deleted_topic_returns_with_every_record_and_with_the_offsets_of_its_groups() {
    let bucket = scratch();
    let mut f = with_tail(bucket.path());
    commit(&f.broker, 4);
    f.broker.run(
        "groups reset-offsets s --type share --topic t --to 3 --execute",
        "",
    );
    assert_asks(&f.broker, "topics delete t", "10 records are uploaded first");
    let end = thread::scope(|scope| {
        let producer = scope.spawn(|| produce_until_closed(&f.broker, 10));
        f.broker.run("topics delete t", "");
        producer.join().expect("it does not panic")
    });

    // Clients create it again, and their group commits in it.
    f.broker
        .run("topics create t --partitions 1 --config retention.ms=-1", "");
    produce(&mut kafka(&f.broker), 0..6);
    assert_eq!(unread(&f.broker), Vec::from_iter(0..6));
    f.broker.kill_and_restart();
    f.broker.run("topics delete t", "");

    f.broker.run(&command("restore t --execute", bucket.path()), "");
    assert_reads(&mut kafka(&f.broker), 0..end);
    assert_eq!(unread(&f.broker), Vec::from_iter(4..end));
    assert_eq!(
        crate::json(&f.broker, "groups describe s")["partitions"][0]["offset"],
        3
    );
    produce(&mut kafka(&f.broker), end..end + 1);
}

#[test]
fn the_next_leader_makes_the_last_upload() {
    let bucket = scratch();
    let Some(mut cluster) = Members::start("the_next_leader_makes", 3, |setup| {
        with_bucket(setup, bucket.path())
    }) else {
        return;
    };
    let at = create(&cluster, TIERED);
    produce(&mut leader_client(&cluster, at), 0..10);
    await_manifest(&cluster.brokers[0], bucket.path());
    let old = cluster.wait_other_leader(at, 0);
    let (leader, other) = (old as usize - 1, old as usize % 3);
    cluster.brokers[leader].run(
        &format!("fault scenario slow-bucket --delay-ms 10m --broker {old}"),
        "",
    );
    let end = thread::scope(|scope| {
        scope.spawn(|| cluster.brokers[other].run("topics delete t", ""));
        let end = produce_until_closed(&cluster.brokers[leader], 10);
        cluster.brokers[leader].signal("KILL");
        end
    });
    cluster.node(old).kill_and_restart();
    cluster.brokers[other].run(&command("restore t --execute", bucket.path()), "");
    assert_reads(&mut leader_client(&cluster, at), 0..end);
}

#[test]
fn a_failing_bucket_delays_a_deletion_briefly_and_no_group_is_left_beyond_the_end() {
    let bucket = scratch();
    let f = with_tail(bucket.path());
    commit(&f.broker, 7);
    f.broker
        .run("topics alter t --config remote.log.copy.disable=true", "");
    assert_asks(
        &f.broker,
        "topics delete t",
        "Up to 10 records are not in the bucket",
    );
    f.broker
        .run("topics alter t --delete-config remote.log.copy.disable", "");
    f.broker.run("fault scenario failing-bucket", "");
    f.broker.run("topics delete t", "");
    wait_until("the warning", || {
        f.broker.output().contains("without its last upload")
    });
    f.broker.run("fault clear", "");

    wait_until("the end of the deletion", || {
        crate::json(&f.broker, "topics list")[1].is_null()
    });
    f.broker.run(&command("restore t --execute", bucket.path()), "");
    wait_until("a leader", || {
        kafka(&f.broker).list_offsets("t", 0, -1).error_code == 0
    });
    produce(&mut kafka(&f.broker), 0..9);
    assert_eq!(unread(&f.broker), Vec::from_iter(0..9));
}

#[test]
fn a_deletion_aborts_an_open_transaction_and_all_other_records_return() {
    let bucket = scratch();
    let f = with_tail(bucket.path());
    f.broker.run("topics create other --partitions 1", "");
    let mut producer = begin(&f.broker, "open", "t", "never committed");
    producer.send("other", 0, "nor this").expect("an acknowledgement");
    produce(&mut kafka(&f.broker), 11..13);
    for words in ["13 records are uploaded first", "it is aborted in all its topics"] {
        assert_asks(&f.broker, "topics delete t", words);
    }
    f.broker.run("topics delete t", "");
    assert!(producer.commit().is_err());
    f.broker.run("produce other", "later\n");
    assert_eq!(f.broker.run("consume other", ""), "later\n");

    let restored = topic(&f.broker, "restore t --execute", bucket.path());
    assert_eq!(restored["state"], "restored");
    assert_eq!(unread(&f.broker), (0..10).chain(11..13).collect::<Vec<_>>());
}

#[test]
fn a_deletion_without_a_grace_period_aborts_nothing() {
    let bucket = scratch();
    let f = with_tail(bucket.path());
    f.broker.run("topics create other --partitions 1", "");
    let mut producer = begin(&f.broker, "open", "other", "kept");
    producer.send("t", 0, "deleted").expect("an acknowledgement");
    f.broker
        .run(&format!("topics alter t --config {}=0", super::GRACE), "");
    f.broker.run("topics delete t", "");
    producer.commit().expect("the transaction is still open");
    wait_until("the commit", || f.broker.run("consume other", "") == "kept\n");
}

#[test]
fn a_topic_whose_deletion_does_not_finish_takes_records_again() {
    let bucket = scratch();
    let mut f = with_tail(bucket.path());
    f.broker.run("fault scenario slow-bucket --delay-ms 10m", "");
    let mut end = thread::scope(|scope| {
        scope.spawn(|| assert_refused(&f.broker, "topics delete t", "is protected"));
        let end = produce_until_closed(&f.broker, 10);
        f.broker
            .run("topics alter t --config deletion.protection=true", "");
        end
    });
    f.broker
        .run("topics alter t --config deletion.protection=false", "");
    produce(&mut kafka(&f.broker), end..end + 1);

    end = thread::scope(|scope| {
        let mut client = Native::connect(f.broker.setup.native, None).expect("a connection");
        scope.spawn(move || assert!(client.delete_topic("t").is_err()));
        let end = produce_until_closed(&f.broker, end + 1);
        f.broker.signal("TERM");
        end
    });
    assert!(f.broker.wait_exit().success());
    f.broker = f.broker.setup.start();
    produce(&mut kafka(&f.broker), end..end + 1);
    assert_reads(&mut kafka(&f.broker), 0..end + 1);
}

#[test]
fn a_trim_uploads_what_it_deletes() {
    let bucket = scratch();
    let f = with_tail(bucket.path());
    assert_eq!(kafka(&f.broker).delete_records("t", 0, 10).low_watermark, 10);
    f.broker
        .run(&command("restore t --as u --execute", bucket.path()), "");
    assert_eq!(f.broker.run("consume u --from beginning", "").lines().count(), 10);
}
