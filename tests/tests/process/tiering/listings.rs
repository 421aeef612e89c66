//! What is no proof of a bucket's contents: an earlier listing, a manifest, a name, the order of a listing, and an error.

use std::fs;

use ringfence_harness::members::Members;
use ringfence_harness::process::{scratch, wait_until};
use serde_json::Value;

use super::cluster::create;
use super::mock::{Kind, Mock, URL};
use super::options::doctor;
use super::refusals::{assert_doctor_fails, upload, with_history};
use super::restore::{remove, topic};
use super::trust::{await_problem, copy, restart_with};
use super::{TIERED, assert_reads, await_local_start, files, filled, in_directory, kafka, produce, url};
use crate::health::await_healthy;
use crate::log_start::{leader_client, patient};
use crate::{Fixture, json};

#[test]
fn a_directory_that_is_unmounted_at_run_time_gets_no_topic() {
    for has_topic in [true, false] {
        let dir = scratch();
        let [bucket, share] = ["bucket", "share"].map(|it| dir.path().join(it));
        fs::create_dir(&bucket).expect("it is writable");
        let f = Fixture::with(|setup| in_directory(setup, &bucket));
        if has_topic {
            f.broker
                .run(&format!("topics create old --partitions 1 {TIERED}"), "");
        }
        // A write that is under way would end below the mount point.
        let writes = ["/broker-", "/identity-", "/manifests/"];
        for name in &writes[..if has_topic { 3 } else { 1 }] {
            wait_until(name, || !files(&bucket, name).is_empty());
        }
        fs::rename(&bucket, &share)
            .and_then(|()| fs::create_dir(&bucket))
            .expect("it is writable");
        f.broker
            .run(&format!("topics create t --partitions 1 {TIERED}"), "");
        let mut client = kafka(&f.broker);
        produce(&mut client, 0..20);
        await_problem(&f.broker, "is mounted");
        assert_eq!(client.list_offsets("t", 0, -4).offset, 0);
        // Only an empty directory can be replaced.
        fs::rename(&share, &bucket).expect("nothing was written below the mount point");
        await_local_start(&mut client, 20);
        assert_reads(&mut client, 0..20);
        await_healthy(&f.broker);
    }
}

#[test]
fn an_unfinished_copy_of_the_bucket_is_a_problem() {
    let (bucket, moved) = (scratch(), scratch());
    // Enough objects for a page.
    let (mut f, _) = filled(bucket.path(), 600, |setup| setup);
    f.broker.kill();
    copy(bucket.path(), moved.path());
    let objects = files(moved.path(), "/objects/");
    remove(&objects[10..20]);
    let (verdict, text) = doctor(&f.broker.setup.data, &url(moved.path()), "");
    assert!(
        verdict == "fail" && text.contains("lacks the objects of offsets"),
        "{text}"
    );
    for end in [601, 602] {
        restart_with(&mut f.broker, moved.path());
        await_problem(&f.broker, "complete a copied bucket");
        upload(&f, end - 1..end);
    }
    f.broker.kill();
    copy(bucket.path(), moved.path());
    assert_eq!(doctor(&f.broker.setup.data, &url(moved.path()), "").0, "ok");
    restart_with(&mut f.broker, moved.path());
    assert_reads(&mut kafka(&f.broker), 0..602);
    await_healthy(&f.broker);
}

/// The key and the contents of the newest manifest.
fn manifest(s3: &Mock) -> (String, Value) {
    let state = s3.state();
    let newest = state.objects.iter().rfind(|(key, _)| key.contains("/manifests/"));
    let (key, bytes) = newest.expect("a manifest");
    let line = str::from_utf8(bytes).expect("it is text").lines().next();
    let json = line.and_then(|it| it.splitn(3, ' ').last()).expect("a line");
    (key.clone(), serde_json::from_str(json).expect("it is JSON"))
}

fn set_location(s3: &Mock, location: Option<u32>) {
    let (key, mut value) = manifest(s3);
    value["location"] = location.into();
    let (body, name) = (format!("1 {value}\n"), key.split_once('/').expect("a prefix").1);
    let crc = crc32fast::hash(format!("{name}{body}").as_bytes());
    let bytes = format!("{crc:08x} {body}").repeat(2).into_bytes();
    s3.state().objects.insert(key, bytes);
}

#[test]
fn only_the_first_start_with_a_moved_bucket_goes_through_the_history() {
    let s3 = Mock::start();
    let mut f = with_history(&s3, 20);
    let own = manifest(&s3).1["location"].clone();
    let has_searched = || {
        let requests = std::mem::take(&mut s3.state().requests);
        requests
            .iter()
            .any(|(kind, key)| *kind == Kind::List && key.contains("/objects/"))
    };
    f.broker.kill();
    set_location(&s3, Some(1));
    has_searched();
    f.broker = f.broker.setup.start();
    wait_until("the new location", || manifest(&s3).1["location"] == own);
    assert!(own.is_number() && has_searched());
    // Releases before 0.6.0 have recorded none.
    for (end, has_location) in [(21, true), (22, false)] {
        f.broker.kill();
        if !has_location {
            set_location(&s3, None);
        }
        f.broker = f.broker.setup.start();
        // A search would precede it.
        upload(&f, end - 1..end);
        assert!(!has_searched(), "{has_location}");
    }
}

#[test]
fn a_topic_that_a_recovery_has_renamed_keeps_its_history() {
    let bucket = scratch();
    let Some(mut cluster) = Members::start("a_topic_that_a_recovery_has_renamed", 1, |setup| {
        in_directory(patient(setup), bucket.path())
    }) else {
        return;
    };
    let at = create(&cluster, &format!("--partitions 1 {TIERED}"));
    let mut client = leader_client(&cluster, at);
    produce(&mut client, 0..20);
    await_local_start(&mut client, 20);
    cluster.node(1).kill();
    // The descriptor has another name than the metadata, as after a recovery.
    let path = files(bucket.path(), "/topic/").pop().expect("a descriptor");
    let key = path
        .strip_prefix(bucket.path())
        .expect("it is inside")
        .to_string_lossy();
    let text = fs::read_to_string(&path).expect("a descriptor");
    let body = text.split_inclusive('\n').next().expect("a line")[9..]
        .replace(r#""name":"t""#, r#""name":"former""#);
    let crc = crc32fast::hash(format!("{key}{body}").as_bytes());
    fs::write(&path, format!("{crc:08x} {body}").repeat(2)).expect("it is writable");
    cluster.restart(1);
    assert_reads(&mut leader_client(&cluster, at), 0..20);
    wait_until("the new name", || {
        let found = topic(&cluster.brokers[0], "restore", bucket.path());
        assert_eq!(found["state"], "present");
        found["name"] == "t"
    });
}

#[test]
fn a_store_that_lists_in_no_order_shows_no_gap_and_is_freed() {
    let (s3, dir) = (Mock::start(), scratch());
    let f = with_history(&s3, 40);
    let mut state = s3.state();
    let key = state
        .objects
        .keys()
        .find(|it| it.contains("/objects/"))
        .expect("an object")
        .clone();
    let directory = key.rsplit_once('/').expect("a directory").0;
    // They fill the first listing.
    state
        .objects
        .extend((0..1_200).map(|it| (format!("{directory}/other{it}"), Vec::new())));
    state.lists_backwards = true;
    drop(state);
    let file = dir.path().join("server.properties");
    let settings = format!(
        "remote.storage.url={URL}\nremote.storage.options={}\n",
        s3.options("")
    );
    fs::write(&file, settings).expect("it is writable");
    let found = json(
        &f.broker,
        &format!("topics rebuild --broker-config {}", file.display()),
    );
    assert_eq!(found["topics"][0]["state"], "sound");
    f.broker
        .run("topics alter t --config remote.storage.delete.delay.ms=2000", "");
    f.broker.run("topics trim t --before end --execute", "");
    wait_until("the deletion", || s3.state().count("/objects/0") == 0);
}

#[test]
fn a_bucket_that_is_gone_is_no_missing_object() {
    let s3 = Mock::start();
    s3.state().refused = Some((Kind::Get, (404, "NoSuchBucket")));
    assert_doctor_fails(&s3, "", "NoSuchBucket");
}

#[test]
fn requests_follow_no_redirect_and_reach_loopback_without_a_proxy() {
    let (s3, other) = (Mock::start(), Mock::start());
    let proxy = format!("HTTP_PROXY=http://{}", other.address);
    let f = Fixture::with(|setup| s3.configure(setup, "").wrapper(&["env", "-i", &proxy]));
    f.broker
        .run(&format!("topics create t --partitions 1 {TIERED}"), "");
    upload(&f, 0..1);
    s3.state().redirects_to = Some(other.address);
    assert_doctor_fails(&s3, "", "307");
    assert_eq!(other.state().requests, []);
}
