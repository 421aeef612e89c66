//! The grace period of deleted records, and the manual's ways to bring them back.

use std::path::Path;
use std::time::{Duration, Instant};

use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, Setup, scratch, wait_until};

use super::cluster::create;
use super::mock::{Mock, URL};
use super::refusals::upload;
use super::restore::{assert_continues, command, empty, topic};
use super::trust::await_problem;
use super::{
    GRACE, TIERED, VALUE_BYTES, assert_reads, await_local_start, files, filled, in_directory, kafka, produce,
};
use crate::log_start::{leader_client, patient};
use crate::setting_effects::{assert_asks, on_terminal};
use crate::{Fixture, assert_refused, json};

pub(super) fn with_default_grace(setup: Setup) -> Setup {
    setup.without(GRACE)
}

/// Waits until the metric shows at least so many records.
fn await_pending(broker: &Broker, records: usize) {
    wait_until("the pending bytes", || {
        broker.metric("ringfence_remote_pending_deletion_bytes") as usize >= records * VALUE_BYTES
    });
}

fn lines(broker: &Broker, topic: &str) -> usize {
    broker
        .run(&format!("consume {topic} --from beginning"), "")
        .lines()
        .count()
}

fn objects(bucket: &Path) -> usize {
    files(bucket, "/objects/").len()
}

#[test]
fn a_shortened_topic_is_brought_back_as_a_copy() {
    for (mistake, released) in [
        ("topics trim t --before end --execute", 40),
        ("topics alter t --config retention.bytes=100000", 20),
        (
            "topics alter t --config remote.storage.enable=false --config remote.log.delete.on.disable=true",
            40,
        ),
    ] {
        let bucket = scratch();
        let (mut f, _) = filled(bucket.path(), 40, with_default_grace);
        let before = objects(bucket.path());
        wait_until("the leader's report", || {
            !json(&f.broker, "topics describe t")["tier"]["grace_ms"].is_null()
        });
        assert_asks(&f.broker, mistake, "keeps those that were uploaded for 1 day");
        f.broker.run(mistake, "");
        await_pending(&f.broker, released);
        f.broker.kill_and_restart();
        await_pending(&f.broker, released);
        assert!(
            f.broker
                .run("topics describe t", "")
                .contains("of deleted records stay in the bucket")
        );
        assert!(
            f.broker
                .admin("/api/v1/topic?name=t")
                .contains("pending_deletion_bytes")
        );
        assert_eq!(objects(bucket.path()), before);

        for words in ["restore t --as u", "restore t --as u --execute"] {
            let found = &topic(&f.broker, words, bucket.path())["partitions"][0];
            assert!(found["start"] == 0 && found["end"] == 40, "{mistake}: {found}");
        }
        let copied = objects(bucket.path()) - before;
        f.broker.run(&format!("topics alter t --config {GRACE}=0"), "");
        wait_until("the deletion", || objects(bucket.path()) - copied < before);
        assert_eq!(lines(&f.broker, "u"), 40);
    }
}

#[test]
fn a_deleted_topic_is_restored_and_outlasts_the_end_of_its_grace_period() {
    let bucket = scratch();
    let Some(cluster) = Members::start("a_deleted_topic_is_restored", 3, |setup| {
        with_default_grace(in_directory(patient(setup), bucket.path()))
    }) else {
        return;
    };
    let (at, broker) = (
        create(&cluster, &format!("--partitions 1 {TIERED}")),
        &cluster.brokers[0],
    );
    let mut client = leader_client(&cluster, at);
    produce(&mut client, 0..30);
    await_local_start(&mut client, 30);
    broker.run("topics delete t", "");
    await_pending(broker, 30);
    assert_eq!(
        json(broker, &command("restore --execute", bucket.path()))["topics"][0],
        serde_json::Value::Null
    );
    let restore = format!("restore t --execute --config {GRACE}=0");
    assert_eq!(topic(broker, &restore, bucket.path())["state"], "restored");
    wait_until("the end of the deletion", || {
        broker.metric("ringfence_remote_pending_deletion_bytes") == 0.0
    });
    client = leader_client(&cluster, at);
    produce(&mut client, 30..40);
    await_local_start(&mut client, 40);
    assert_reads(&mut client, 0..40);
    broker.run("topics delete t", "");
    wait_until("the deletion", || files(bucket.path(), "/partitions/").is_empty());
}

#[test]
fn kafkas_delay_for_files_does_not_shorten_the_grace_period() {
    let bucket = scratch();
    let (f, _) = filled(bucket.path(), 20, |setup| {
        with_default_grace(setup)
            .without("file.delete.delay.ms")
            .config("log.segment.delete.delay.ms", "0")
    });
    f.broker.run("topics alter t --config file.delete.delay.ms=0", "");
    let described = json(&f.broker, "topics describe t");
    assert_eq!(described["settings"][GRACE]["value"], "86400000");
    let deleted = f.broker.cli(&["topics", "delete", "t"], b"");
    assert!(
        deleted.code == 0 && deleted.stderr.contains("`ringfence topics restore t`"),
        "{deleted:?}"
    );
    await_pending(&f.broker, 20);
    assert_refused(&f.broker, "consume t", "`ringfence topics restore t` first");
    f.broker.run(&command("restore t --execute", bucket.path()), "");
    assert_continues(&f.broker, 0, 20);
}

#[test]
fn an_explicit_delay_counts_from_the_release() {
    let bucket = scratch();
    let (mut f, _) = filled(bucket.path(), 20, |setup| setup.config(GRACE, "3000"));
    for (words, end) in [
        ("topics trim t --before end --execute", 30),
        ("topics delete t", 0),
    ] {
        let released = Instant::now();
        f.broker.run(words, "");
        f.broker.kill_and_restart();
        wait_until("the deletion", || objects(bucket.path()) == 0);
        assert!(released.elapsed() >= Duration::from_secs(3), "{words}");
        if end > 0 {
            let mut client = kafka(&f.broker);
            produce(&mut client, 20..end);
            await_local_start(&mut client, end);
        }
    }
}

#[test]
fn a_full_bucket_keeps_the_grace_period_until_an_operator_ends_it() {
    let (s3, dir) = (Mock::start(), scratch());
    let f = Fixture::with(|setup| with_default_grace(s3.configure(setup, "")));
    f.broker
        .run(&format!("topics create t --partitions 1 {TIERED}"), "");
    upload(&f, 0..40);
    let quota = s3.state().bytes() - 3 * VALUE_BYTES;
    let before = s3.state().count("/objects/");
    s3.state().quota = Some(quota);
    f.broker.run("topics alter t --config retention.bytes=100000", "");
    await_problem(&f.broker, "If the bucket is full");
    wait_until("more refusals", || {
        f.broker.metric("ringfence_remote_errors_total") > 8.0
    });
    assert_eq!(s3.state().count("/objects/"), before);
    f.broker.run(&format!("topics alter t --config {GRACE}=0"), "");
    upload(&f, 40..41);

    f.broker
        .run(&format!("topics alter t --delete-config {GRACE}"), "");
    s3.state().quota = Some(3 * VALUE_BYTES);
    let file = dir.path().join("server.properties");
    let settings = format!(
        "remote.storage.url={URL}\nremote.storage.options={}\n",
        s3.options("")
    );
    std::fs::write(&file, settings).expect("it is writable");
    let purge = format!("topics purge t --broker-config {}", file.display());
    assert_refused(&f.broker, &purge, "no objects of a deleted topic");
    f.broker.run("topics delete t", "");
    assert_asks(&f.broker, &format!("{purge} --execute"), "for good");
    f.broker.run(&purge, "");
    assert!(s3.state().count("/objects/") > 0);
    f.broker.run(&format!("{purge} --execute"), "");
    assert_eq!(s3.state().count("/partitions/"), 0);
}

#[test]
fn a_restore_asks_before_records_are_deleted_or_given_up() {
    let bucket = scratch();
    let (old, _) = filled(bucket.path(), 20, |setup| setup);
    let (new, before) = (empty(bucket.path()), files(bucket.path(), "/0/"));
    for (setting, records) in [
        ("retention.ms=31536000", "Up to 20 records"),
        ("retention.bytes=1", "retention deletes offsets 0 to"),
    ] {
        let restore = format!("restore --holder-is-gone --config {setting}");
        assert_eq!(
            topic(&new.broker, &restore, bucket.path())["partitions"][0]["expired"]["start"],
            0
        );
        assert_asks(
            &new.broker,
            &command(&format!("{restore} --execute"), bucket.path()),
            records,
        );
    }
    assert_eq!(files(bucket.path(), "/0/"), before);
    let restore = command("restore --holder-is-gone --execute", bucket.path());
    let (code, shown) = on_terminal(&new.broker, &restore, "y\n");
    assert!(code == 0 && !shown.contains("would be deleted"), "{shown}");
    assert_continues(&new.broker, 0, 20);
    let undo = command(
        "restore --holder-is-gone --execute --discard-uploads",
        bucket.path(),
    );
    assert_asks(&old.broker, &undo, "has uploaded offsets 20 to");
}

#[test]
fn a_restore_beside_a_tiered_namesake_fails_and_names_the_way() {
    let bucket = scratch();
    let (f, _) = filled(bucket.path(), 20, with_default_grace);
    let id = json(&f.broker, "topics describe t")["id"].take();
    let id = id.as_str().expect("an id");
    f.broker.run("topics delete t", "");
    await_pending(&f.broker, 20);
    f.broker
        .run(&format!("topics create t --partitions 1 {TIERED}"), "");
    let mut client = kafka(&f.broker);
    produce(&mut client, 0..10);
    await_local_start(&mut client, 1);
    assert_refused(
        &f.broker,
        &command("restore t --execute", bucket.path()),
        "nothing was restored",
    );
    f.broker.run(
        &command(&format!("restore {id} --as u --execute"), bucket.path()),
        "",
    );
    assert_eq!(lines(&f.broker, "u"), 20);
}

#[test]
fn list_and_create_name_a_deleted_topic_and_their_advice_brings_it_back() {
    let bucket = scratch();
    let (f, _) = filled(bucket.path(), 20, with_default_grace);
    let notes = |words: &[&str]| {
        let output = f.broker.cli(words, b"");
        assert_eq!(output.code, 0, "{output:?}");
        assert!(!String::from_utf8_lossy(&output.stdout).contains("restore"));
        output.stderr
    };
    let id = json(&f.broker, "topics describe t")["id"].take();
    let address = format!("{}/0", id.as_str().expect("an id"));
    assert!(!notes(&["topics", "list"]).contains("restore"));
    f.broker.run("topics delete t", "");
    await_pending(&f.broker, 20);
    assert!(notes(&["topics", "list"]).contains(": t; `ringfence topics restore NAME"));
    assert!(notes(&["topics", "list", "--json"]).contains(": t; "));
    assert!(!notes(&["topics", "create", "other"]).contains("restore"));
    // On a busy host, the command may not wait for its note.
    wait_until("the note on the namesake", || {
        let note = notes(&["topics", "create", "t"]);
        f.broker.run("topics delete t", "");
        note.contains(&format!("`ringfence topics restore {address} --as NAME"))
    });
    f.broker.run(
        &command(&format!("restore {address} --execute"), bucket.path()),
        "",
    );
    assert!(!notes(&["topics", "list"]).contains("restore"));
    assert_continues(&f.broker, 0, 20);
}
