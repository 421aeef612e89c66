//! Rebuilt manifests, restores of a copy, and the way back from a restore.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use ringfence_harness::batch::{self, Producer};
use ringfence_harness::process::{Broker, Setup, scratch, wait_until};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{assert_reads, await_local_start, files, filled, in_directory, kafka, produce, time, url};
use crate::{Fixture, assert_refused};

const TAKE: &str = "restore --holder-is-gone --execute";

pub(super) fn command(words: &str, bucket: &Path) -> String {
    format!("topics {words} --url {}", url(bucket))
}

#[track_caller]
pub(super) fn topic(broker: &Broker, words: &str, bucket: &Path) -> Value {
    crate::json(broker, &command(words, bucket))["topics"][0].take()
}

pub(super) fn empty(bucket: &Path) -> Fixture {
    Fixture::with(|setup| in_directory(setup, bucket))
}

pub(super) fn copy(from: &Path, left_out: &[PathBuf]) -> TempDir {
    let to = scratch();
    for file in files(from, "").iter().filter(|it| !left_out.contains(it)) {
        let path = to.path().join(file.strip_prefix(from).expect("it is inside"));
        fs::create_dir_all(path.parent().expect("a directory"))
            .and_then(|()| fs::copy(file, &path))
            .expect("it is writable");
    }
    to
}

pub(super) fn remove(paths: &[PathBuf]) {
    paths
        .iter()
        .try_for_each(fs::remove_file)
        .expect("it is writable");
}

pub(super) fn first_offset(object: &Path) -> i64 {
    object.file_name().expect("a name").to_string_lossy()[..20]
        .parse()
        .expect("an offset")
}

/// It has these records, and uploads a further object.
#[track_caller]
pub(super) fn assert_continues(broker: &Broker, start: i64, end: i64) {
    let mut client = kafka(broker);
    assert_reads(&mut client, start..end);
    produce(&mut client, end..end + 9);
    await_local_start(&mut client, end + 1);
    assert_eq!(client.list_offsets("t", 0, -2).offset, start);
    assert_reads(&mut client, end - 1..end + 9);
}

#[test]
fn a_live_broker_goes_on_with_a_rebuilt_manifest() {
    let dir = scratch();
    let bucket = dir.path();
    // Enough objects for a page, inside which an epoch begins.
    let (mut f, _) = filled(bucket, 100, |setup| setup);
    f.broker.kill_and_restart();
    let mut client = kafka(&f.broker);
    produce(&mut client, 100..560);
    await_local_start(&mut client, 560);
    assert_eq!(client.delete_records("t", 0, 1).low_watermark, 1);
    let newest = || files(bucket, "/manifests/").pop();
    let before = newest();
    assert_eq!(topic(&f.broker, "rebuild --execute", bucket)["state"], "sound");
    assert_eq!(newest(), before);
    for damage in ["stale", "corrupt", "missing"] {
        f.broker.kill();
        let (manifests, objects) = (files(bucket, "/manifests/"), files(bucket, "/objects/"));
        match damage {
            "stale" => remove(&manifests[manifests.len() - 2..]),
            "corrupt" => fs::write(&manifests[manifests.len() - 1], "x").expect("it is writable"),
            _ => remove(&manifests),
        }
        f.broker = f.broker.setup.start();
        wait_until("the leader", || {
            kafka(&f.broker).list_offsets("t", 0, -4).offset == 560
        });
        for words in ["rebuild", "rebuild --execute"] {
            let found = &topic(&f.broker, words, bucket)["partitions"][0];
            assert!(found["manifest"] == damage && found["end"] == 560, "{found}");
        }
        assert_eq!(topic(&f.broker, "rebuild", bucket)["state"], "sound");
        assert!(objects.iter().all(|it| it.exists()));
    }
    assert_continues(&f.broker, 1, 560);
    let epochs = [1, 99, 100, 559].map(|it| kafka(&f.broker).list_offsets("t", 0, time(it)).leader_epoch);
    assert!(
        epochs[0] == epochs[1] && epochs[1] < epochs[2] && epochs[2] == epochs[3],
        "{epochs:?}"
    );
}

#[test]
fn records_that_are_still_on_the_disk_are_uploaded_again() {
    let bucket = scratch();
    let (mut f, mut client) = filled(bucket.path(), 0, |setup| setup);
    f.broker.run(
        "topics alter t --config local.retention.ms=-2 --config segment.ms=1000",
        "",
    );
    produce(&mut client, 0..30);
    wait_until("the upload", || client.list_offsets("t", 0, -5).offset == 29);
    f.broker.kill();
    remove(&files(bucket.path(), "/objects/")[1..2]);
    f.broker = f.broker.setup.start();
    wait_until("the leader", || {
        kafka(&f.broker).list_offsets("t", 0, -4).offset == 0
    });
    assert_eq!(
        topic(&f.broker, "rebuild --execute", bucket.path())["state"],
        "rebuilt"
    );
    f.broker
        .run("topics alter t --config local.retention.ms=1000 --yes", "");
    await_local_start(&mut kafka(&f.broker), 30);
    assert_reads(&mut kafka(&f.broker), 0..30);
}

#[test]
fn an_incomplete_copy_is_restored_up_to_a_stated_offset() {
    let bucket = scratch();
    drop(filled(bucket.path(), 40, |setup| setup));
    let (manifests, objects) = (
        files(bucket.path(), "/manifests/"),
        files(bucket.path(), "/objects/"),
    );
    let at = |index: usize| first_offset(&objects[index]);
    for (left_out, flags, start, end) in [
        (manifests.clone(), "", 0, 40),
        ([&objects[..1], &objects[3..]].concat(), "", at(1), at(3)),
        ([&manifests, &objects[2..3]].concat(), " --stop-at-gap", 0, at(2)),
    ] {
        let copy = copy(bucket.path(), &left_out);
        let f = empty(copy.path());
        let found = &topic(&f.broker, &format!("restore --execute{flags}"), copy.path())["partitions"][0];
        assert!(found["start"] == start && found["end"] == end, "{found}");
        assert_eq!(found["missing"] == json!([]), end == 40, "{found}");
        assert_continues(&f.broker, start, end);
    }

    let bare = copy(bucket.path(), &files(bucket.path(), "/partitions/"));
    let f = empty(bucket.path());
    for words in ["rebuild --execute", "restore"] {
        assert_refused(
            &f.broker,
            &command(words, bare.path()),
            "no usable manifest or object",
        );
    }

    // A failed upload has left a duplicate, and one object arrives late.
    fs::copy(&objects[1], objects[1].with_file_name(format!("{:020}-1", at(1)))).expect("it is writable");
    let late = fs::read(&objects[2]).expect("an object");
    remove(&[&manifests, &objects[2..3]].concat());
    let gap = format!("lacks offsets {} to {}", at(2), at(3) - 1);
    assert_refused(&f.broker, &command(TAKE, bucket.path()), &gap);
    assert_reads(&mut kafka(&f.broker), at(3)..40);
    fs::write(&objects[2], late).expect("it is writable");
    assert_eq!(
        topic(&f.broker, "rebuild --execute", bucket.path())["state"],
        "rebuilt"
    );
    assert_continues(&f.broker, 0, 40);
}

#[test]
fn a_restore_needs_the_clusters_own_bucket_and_can_be_undone() {
    let (dir, elsewhere) = (scratch(), scratch());
    let bucket = dir.path();
    let began = std::time::UNIX_EPOCH.elapsed().expect("a time").as_millis() as u64;
    let (old, mut client) = filled(bucket, 20, |setup| setup);
    let (restore, before) = (command(TAKE, bucket), files(bucket, "/topic/"));
    assert_refused(
        &empty(elsewhere.path()).broker,
        &restore,
        "does not use the bucket",
    );
    assert_eq!(files(bucket, "/topic/"), before);

    let new = empty(bucket);
    let found = topic(&new.broker, TAKE, bucket);
    let preview = crate::json(&old.broker, &command("restore", bucket));
    assert!(
        found["owner"] == preview["cluster"] && found["last_upload_ms"].as_u64() >= Some(began),
        "{found}"
    );
    assert_eq!(preview["topics"][0]["state"], "returnable");
    assert_reads(&mut kafka(&new.broker), 0..20);
    for broker in [&old.broker, &new.broker] {
        assert_eq!(topic(broker, TAKE, bucket)["state"], "returned");
    }

    let other = batch::build(&[&b"other"[..]; 5], time(20), Producer::NONE);
    assert_eq!(kafka(&new.broker).produce("t", 0, &other).error_code, 0);
    await_local_start(&mut kafka(&new.broker), 25);
    produce(&mut client, 20..23);
    assert_refused(&old.broker, &restore, "has uploaded offsets 20 to 24");
    let found = topic(&old.broker, &format!("{TAKE} --discard-uploads"), bucket);
    assert_eq!(
        found["partitions"][0]["discarded"],
        json!({"start": 20, "end": 25})
    );
    assert_refused(&new.broker, &restore, "no longer has this cluster's records");
    new.broker.run("topics delete t", "");
    await_local_start(&mut client, 23);
    assert_continues(&old.broker, 0, 23);
}

#[test]
fn a_refused_request_is_repeated() {
    let (dir, listener) = (scratch(), TcpListener::bind("127.0.0.1:0").expect("a port"));
    let (file, address) = (
        dir.path().join("server.properties"),
        listener.local_addr().expect("an address"),
    );
    let options = format!(
        "endpoint=http://{address},allow_http=true,region=us-east-1,access_key_id=test,secret_access_key=test"
    );
    fs::write(
        &file,
        format!("remote.storage.url=s3://logs/a\nremote.storage.options={options}\n"),
    )
    .expect("it is writable");
    let server = std::thread::spawn(move || {
        for status in [503, 500, 200] {
            let (mut stream, _) = listener.accept().expect("a request");
            assert!(
                BufReader::new(&stream)
                    .lines()
                    .map_while(Result::ok)
                    .any(|it| it.is_empty())
            );
            write!(
                stream,
                "HTTP/1.1 {status} X\r\nConnection: close\r\n\r\n<ListBucketResult/>"
            )
            .expect("a response");
        }
    });
    let restore = format!("topics restore --broker-config {}", file.display());
    assert_refused(&empty(dir.path()).broker, &restore, "the bucket has no topics");
    server.join().expect("it has answered");
}

#[test]
fn a_restored_topic_keeps_its_former_default_until_the_new_one_keeps_as_much() {
    const DAY_MS: u64 = 86_400_000;
    let bucket = scratch();
    let with_days = |setup: Setup, days: u64| setup.config("log.retention.ms", &(days * DAY_MS).to_string());
    let old = Fixture::with(|setup| with_days(in_directory(setup, bucket.path()), 30));
    for (name, own) in [("t", "segment.ms=5000"), ("chosen", "retention.ms=30d")] {
        old.broker.run(
            &format!("topics create {name} --config remote.storage.enable=true --config {own}"),
            "",
        );
    }
    wait_until("the manifests", || files(bucket.path(), "/manifests/").len() >= 2);
    drop(old);
    let days = |broker: &Broker, name: &str| {
        let described = crate::json(broker, &format!("topics describe {name}"));
        let text = described["settings"]["retention.ms"]["value"].as_str();
        text.and_then(|it| it.parse::<u64>().ok()).expect("a number") / DAY_MS
    };
    let mut new = Fixture::with(|setup| with_days(in_directory(setup, bucket.path()), 7));
    new.broker.run(&command(TAKE, bucket.path()), "");
    assert_eq!(days(&new.broker, "t"), 30);
    for default in [365, 40] {
        new.broker.kill();
        new.broker = with_days(new.broker.setup.clone(), default).start();
        wait_until("the new default", || days(&new.broker, "t") == default);
        assert_eq!(days(&new.broker, "chosen"), 30);
    }
}
