//! A bucket that refuses some requests, is full or is slow.

use std::fs::{self, File};
use std::io;
use std::time::SystemTime;

use ringfence_harness::process::{scratch, skip, wait_until};
use ringfence_harness::volume::{FileSystem, Volume};

use super::mock::{DENIED, Kind, Link, Mock, URL};
use super::{TIERED, VALUE_BYTES, assert_reads, await_local_start, doctor, files, filled, kafka, produce};
use crate::Fixture;
use crate::health::await_problem;

pub(super) fn upload(f: &Fixture, offsets: std::ops::Range<i64>) {
    let mut client = kafka(&f.broker);
    produce(&mut client, offsets.clone());
    await_local_start(&mut client, offsets.end);
}

/// With so many records in the bucket, and none on its disk.
pub(super) fn with_history(s3: &Mock, records: i64) -> Fixture {
    let f = Fixture::with(|setup| s3.configure(setup, ""));
    f.broker
        .run(&format!("topics create t --partitions 1 {TIERED}"), "");
    upload(&f, 0..records);
    f
}

#[track_caller]
pub(super) fn assert_doctor_fails(s3: &Mock, options: &str, cause: &str) {
    let finding = doctor(URL, &s3.options(options));
    assert!(
        finding["verdict"] == "fail" && finding.to_string().contains(cause),
        "{finding}"
    );
}

#[test]
fn history_is_readable_after_a_restart_while_writes_are_refused() {
    let s3 = Mock::start();
    let mut f = with_history(&s3, 20);
    s3.state().refused = Some((Kind::Put, DENIED));
    produce(&mut kafka(&f.broker), 20..30);
    s3.state().requests.clear();
    f.broker.kill_and_restart();
    await_problem(&f.broker, "bucket", "warning", "AccessDenied");
    assert_reads(&mut kafka(&f.broker), 0..30);
    // The probe ends with its first request.
    let mut probes = s3.state().requests.clone();
    probes.retain(|(_, key)| key.contains("probe"));
    assert!(
        !probes.is_empty() && probes.iter().all(|(kind, _)| *kind == Kind::Put),
        "{probes:?}"
    );
    s3.state().refused = None;
    await_local_start(&mut kafka(&f.broker), 30);
}

#[test]
fn refused_deletions_stop_neither_reads_nor_uploads() {
    let s3 = Mock::start();
    s3.state().refused = Some((Kind::Delete, DENIED));
    let mut f = with_history(&s3, 20);
    f.broker.kill_and_restart();
    assert_reads(&mut kafka(&f.broker), 0..20);
    // Enough for old manifests to be due for deletion.
    upload(&f, 20..250);
    assert_doctor_fails(&s3, "", "cannot delete");
    assert_eq!(s3.state().count("probe"), 1);
}

/// Fills a bucket with 40 records and restarts its broker. The command must then make room.
fn freed_by(command: &str) -> (Mock, Fixture) {
    let s3 = Mock::start();
    let mut f = with_history(&s3, 40);
    let quota = s3.state().bytes() - 3 * VALUE_BYTES;
    s3.state().quota = Some(quota);
    f.broker.kill_and_restart();
    assert_reads(&mut kafka(&f.broker), 0..40);
    f.broker.run(command, "");
    wait_until("room in the bucket", || s3.state().bytes() < quota);
    (s3, f)
}

#[test]
fn retention_frees_a_full_bucket() {
    let (_s3, f) = freed_by("topics alter t --config retention.bytes=100000 --yes");
    upload(&f, 40..41);
    assert_reads(&mut kafka(&f.broker), 30..41);
}

#[test]
fn a_trim_frees_a_full_bucket() {
    let (_s3, f) = freed_by("topics trim t --before 30 --execute");
    upload(&f, 40..41);
    assert_eq!(kafka(&f.broker).list_offsets("t", 0, -2).offset, 30);
    assert_reads(&mut kafka(&f.broker), 30..41);
}

#[test]
fn deleting_the_topic_frees_a_full_bucket() {
    let (s3, _f) = freed_by("topics delete t");
    wait_until("the deletion", || s3.state().count("/partitions/") == 0);
}

#[test]
fn a_restart_takes_at_most_twenty_requests() {
    let s3 = Mock::start();
    // Enough objects for a page.
    let mut f = with_history(&s3, 700);
    f.broker.kill();
    s3.state().requests.clear();
    f.broker = f.broker.setup.start();
    assert_reads(&mut kafka(&f.broker), 699..700);
    // The next upload follows all that the restart has caused.
    upload(&f, 700..701);
    let mut requests = s3.state().requests.clone();
    requests.retain(|(_, key)| key.contains("/partitions/"));
    assert!((1..=20).contains(&requests.len()), "{requests:#?}");
}

#[test]
fn only_an_existing_key_is_a_conflict() {
    let s3 = Mock::start();
    for (kind, code) in [(Kind::Get, "BlobArchived"), (Kind::Put, "ContainerBeingDeleted")] {
        s3.state().refused = Some((kind, (409, code)));
        assert_doctor_fails(&s3, "", code);
    }
    assert_eq!(s3.state().count(""), 0);
}

#[test]
fn a_store_that_overwrites_gets_only_the_probe() {
    let s3 = Mock::start();
    s3.state().overwrites = true;
    let f = with_history(&s3, 0);
    await_problem(&f.broker, "bucket", "warning", "overwrites an object");
    assert_eq!(s3.state().count(""), 1);
    s3.state().overwrites = false;
    upload(&f, 0..1);
}

#[test]
fn a_slow_link_outlasts_the_timeout_and_a_silent_one_does_not() {
    let s3 = Mock::start();
    s3.state().link = Link::Slow;
    let f = Fixture::with(|setup| s3.configure(setup, "read_timeout=1s"));
    f.broker.run("topics create t --partitions 1", "");
    // One object, which takes 1.3 s in each direction.
    produce(&mut kafka(&f.broker), 0..40);
    let tiered = TIERED.replace("segment.bytes=65536", "segment.bytes=1048576");
    f.broker.run(&format!("topics alter t {tiered} --yes"), "");
    await_local_start(&mut kafka(&f.broker), 40);
    assert!(s3.state().objects.values().any(|it| it.len() > 40 * VALUE_BYTES));
    assert_reads(&mut kafka(&f.broker), 0..40);
    for (link, option) in [
        (Link::Silent, "read_timeout=200ms"),
        (Link::SilentAfterHeaders, "read_timeout=200ms"),
        (Link::Silent, "timeout=200ms"),
    ] {
        s3.state().link = link;
        assert_doctor_fails(&s3, option, "timed out");
    }
}

#[test]
fn a_directory_that_has_gone_is_an_outage() {
    let dir = scratch();
    let [bucket, moved] = ["bucket", "moved"].map(|it| dir.path().join(it));
    fs::create_dir(&bucket).expect("it is writable");
    let (mut f, _) = filled(&bucket, 1, |setup| setup);
    f.broker.kill();
    fs::rename(&bucket, &moved).expect("it is writable");
    f.broker = f.broker.setup.start();
    await_problem(&f.broker, "bucket", "warning", "mount or create it");
    crate::health::assert_rollout_goes_on(&f.broker);
    fs::rename(&moved, &bucket).expect("it is writable");
    assert_reads(&mut kafka(&f.broker), 0..1);
}

#[test]
fn temporary_files_do_not_keep_a_directory_full() {
    if let Some(reason) = FileSystem::Ext4.missing() {
        return skip("temporary_files_do_not_keep_a_directory_full", &reason);
    }
    let dir = scratch();
    let volume = Volume::new(FileSystem::Ext4, dir.path(), 24);
    let (f, mut client) = filled(volume.path(), 10, |setup| setup);
    // As a killed broker leaves it, in a partition that is not listed any more.
    let object = files(volume.path(), "/objects/").remove(0);
    let objects = object.parent().expect("a directory");
    let abandoned = objects.join("../../1/objects/0-1#1");
    fs::create_dir_all(objects.join("../../1/objects")).expect("it is writable");
    let mut file = File::create(&abandoned).expect("it is writable");
    // A sync returns the blocks that were only reserved.
    for _ in 0..2 {
        io::copy(&mut io::repeat(1), &mut file).expect_err("it fills up");
        file.sync_all().expect("it is synced");
    }
    file.set_modified(SystemTime::UNIX_EPOCH).expect("it is ours");
    drop(file);
    upload(&f, 10..40);
    assert!(!abandoned.exists());
    assert_eq!(
        fs::read_dir(objects).expect("a directory").count(),
        files(objects, "").len()
    );
    assert_reads(&mut client, 0..40);
}
