//! Tiered storage on a single broker, with a directory as its bucket.

mod backups;
mod cluster;
mod copies;
mod deletions;
mod grace;
mod holders;
mod listings;
mod mock;
mod options;
mod previews;
mod refusals;
mod restore;
mod s3;
mod trust;

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use ringfence_harness::batch::{self, Producer};
use ringfence_harness::kafka::{Client, FETCH_VERSION, fetch_request};
use ringfence_harness::process::{Broker, Setup, cli, program, scratch, wait_until};
use ringfence_tests::share::{ShareConsumer, configure, heartbeat};
use serde_json::Value;

use super::dev::Sandbox;
use super::drives::{drives, with_two_drives};
use super::health::{assert_rollout_goes_on, await_healthy, await_problem};
use super::{Fixture, assert_refused, json};

const OFFSET_OUT_OF_RANGE: i16 = 1;
const KAFKA_STORAGE_ERROR: i16 = 56;
/// The tests set it to 0, and wait for objects to go.
const GRACE: &str = "remote.storage.delete.delay.ms";
const SEGMENT_BYTES: usize = 65_536;
const VALUE_BYTES: usize = 8_000;
/// Records leave the disk within seconds.
const TIERED: &str = "--config remote.storage.enable=true --config local.retention.ms=1000 --config retention.ms=-1 --config segment.bytes=65536";

fn url(bucket: &Path) -> String {
    format!("file://{}", bucket.display())
}

fn in_directory(setup: Setup, bucket: &Path) -> Setup {
    setup
        .small()
        .text("remote.storage.url", url(bucket))
        .config(GRACE, "0")
        .args(&["--enable-fault-injection"])
}

fn kafka(broker: &Broker) -> Client {
    Client::connect(broker.setup.kafka).expect("a connection")
}

fn value(offset: i64) -> Vec<u8> {
    format!("{offset:08}").repeat(VALUE_BYTES / 8).into_bytes()
}

fn time(offset: i64) -> i64 {
    1_700_000_000_000 + 10 * offset
}

/// One record per batch.
fn produce(client: &mut Client, offsets: Range<i64>) {
    for offset in offsets {
        let response = client.produce(
            "t",
            0,
            &batch::build(&[&value(offset)], time(offset), Producer::NONE),
        );
        assert_eq!((response.error_code, response.base_offset), (0, offset));
    }
}

#[track_caller]
fn assert_reads(client: &mut Client, mut offsets: Range<i64>) {
    wait_until("the records", || {
        let request = fetch_request("t", &[(0, offsets.start)])
            .with_min_bytes(1)
            .with_max_wait_ms(500);
        let part = client
            .call(FETCH_VERSION, &request)
            .expect("Fetch")
            .responses
            .remove(0)
            .partitions
            .remove(0);
        assert_ne!(part.error_code, OFFSET_OUT_OF_RANGE, "{offsets:?}");
        for (record, offset) in batch::records(&part.records.unwrap_or_default())
            .into_iter()
            .zip(&mut offsets)
        {
            assert!(
                record.offset == offset && record.value == Some(value(offset)),
                "offset {offset}"
            );
        }
        offsets.is_empty()
    });
}

fn await_local_start(client: &mut Client, offset: i64) {
    wait_until("the local deletion", || {
        client.list_offsets("t", 0, -4).offset >= offset
    });
}

/// The files whose path has this part, in order. Without the temporary ones of a killed broker, which stay for a while.
fn files(directory: &Path, part: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .map(|it| it.path());
    let mut all: Vec<_> = paths
        .flat_map(|it| if it.is_file() { vec![it] } else { files(&it, part) })
        .collect();
    all.retain(|it| {
        it.to_str()
            .is_some_and(|path| path.contains(part) && !path.contains('#'))
    });
    all.sort();
    all
}

/// With so many records in the bucket, and none on its disk.
fn filled(bucket: &Path, records: i64, change: impl FnOnce(Setup) -> Setup) -> (Fixture, Client) {
    let f = Fixture::with(|setup| change(in_directory(setup, bucket)));
    f.broker
        .run(&format!("topics create t --partitions 1 {TIERED}"), "");
    let mut client = kafka(&f.broker);
    produce(&mut client, 0..records);
    await_local_start(&mut client, records);
    (f, client)
}

/// The finding about the bucket.
fn doctor(url: &str, options: &str) -> Value {
    let dir = scratch();
    let file = dir.path().join("server.properties");
    fs::write(
        &file,
        format!(
            "log.dirs={}\nremote.storage.url={url}\nremote.storage.options={options}\n",
            dir.path().display()
        ),
    )
    .expect("it is writable");
    let findings: Vec<Value> = serde_json::from_slice(
        &cli(
            program(),
            &["doctor", "--json", "--config", &file.to_string_lossy()],
            b"",
        )
        .stdout,
    )
    .expect("JSON");
    findings
        .into_iter()
        .find(|it| it["check"] == "bucket")
        .expect("the bucket is tried")
}

#[test]
fn remote_records_are_found_by_offset_and_by_time_after_a_kill() {
    let bucket = scratch();
    let (mut f, _) = filled(bucket.path(), 50, |setup| setup.small_server());
    f.broker
        .run("topics alter t --config remote.log.copy.disable=true", "");
    f.broker.kill_and_restart();
    let mut client = kafka(&f.broker);
    assert_eq!(client.list_offsets("t", 0, -3).offset, 49);
    produce(&mut client, 50..53);
    for (timestamp, offset) in [
        (-2, 0),
        (-1, 53),
        (-3, 52),
        (-4, 50),
        (-5, 49),
        (0, 0),
        (time(17), 17),
        (time(17) + 1, 18),
        (time(51), 51),
        (time(53), -1),
    ] {
        let found = client.list_offsets("t", 0, timestamp);
        assert_eq!((found.error_code, found.offset), (0, offset), "{timestamp}");
    }
    assert_reads(&mut client, 3..53);
    assert_eq!(client.fetch("t", 0, 51).log_start_offset, 0);
    assert_eq!(f.broker.run("consume t --from beginning", "").lines().count(), 53);
    configure(&f.broker, "share.auto.offset.reset", "earliest");
    assert_eq!(heartbeat([&f.broker], "m", 0, "t").error_code, 0);
    let mut consumer = ShareConsumer::new(&f.broker, "a", "t");
    wait_until("a delivery", || {
        consumer
            .fetch()
            .first()
            .inspect(|(offsets, _)| assert_eq!(*offsets.start(), 0))
            .is_some()
    });
    wait_until("the sizes", || {
        let shown: Value = serde_json::from_str(&f.broker.admin("/api/v1/topic?name=t")).expect("JSON");
        let records = ["local_bytes", "remote_bytes", "upload_lag_bytes"]
            .map(|key| shown["tier"][key].as_u64().map(|it| it / VALUE_BYTES as u64));
        records == [3, 50, 3].map(Some)
            && shown["tier"]["is_partial"] == false
            && json(&f.broker, "topics describe t")["tier"] == shown["tier"]
    });
}

#[test]
fn every_kind_of_deletion_frees_the_bucket() {
    let bucket = scratch();
    let (mut f, mut client) = filled(bucket.path(), 80, |setup| setup);
    let stored = || {
        files(bucket.path(), "/objects/")
            .iter()
            .filter_map(|it| it.metadata().ok())
            .map(|it| it.len() as usize)
            .sum::<usize>()
    };
    assert_eq!(client.delete_records("t", 0, 43).low_watermark, 43);
    assert_eq!(client.fetch("t", 0, 42).error_code, OFFSET_OUT_OF_RANGE);
    assert_reads(&mut client, 43..80);
    wait_until("DeleteRecords", || stored() < 38 * VALUE_BYTES + SEGMENT_BYTES);
    f.broker
        .run("topics alter t --config retention.bytes=100000 --yes", "");
    wait_until("retention", || stored() < 101_000 + SEGMENT_BYTES);
    assert_reads(&mut client, 68..80);

    assert_refused(
        &f.broker,
        "topics alter t --config remote.storage.enable=false --yes",
        "remote.log.delete.on.disable=true",
    );
    f.broker.run("topics alter t --config remote.storage.enable=false --config remote.log.delete.on.disable=true --yes", "");
    wait_until("the end of tiering", || stored() == 0);
    f.broker
        .run("topics alter t --config remote.storage.enable=true", "");
    produce(&mut client, 80..90);
    await_local_start(&mut client, 90);
    assert_eq!(client.list_offsets("t", 0, -2).offset, 80);
    assert_reads(&mut client, 80..90);

    f.broker.run("fault scenario failing-bucket", "");
    f.broker.run("topics delete t", "");
    f.broker.kill_and_restart();
    wait_until("the deletion", || files(bucket.path(), "/partitions/").is_empty());
    assert_refused(
        &f.broker,
        &format!("topics restore t --url {}", url(bucket.path())),
        "is not in the bucket",
    );
}

#[test]
fn retention_by_size_keeps_enough_while_uploads_are_paused() {
    let bucket = scratch();
    let f = Fixture::with(|setup| in_directory(setup, bucket.path()));
    f.broker
        .run(&format!("topics create t --partitions 1 {TIERED}"), "");
    let mut client = kafka(&f.broker);
    for offsets in [0..3, 3..7] {
        produce(&mut client, offsets.clone());
        await_local_start(&mut client, offsets.end);
    }
    f.broker
        .run("topics alter t --config remote.log.copy.disable=true", "");
    // By their share of the offsets, these would make up most of their segment.
    let small = batch::build(&[&b""[..]; 200], time(7), Producer::NONE);
    assert_eq!(client.produce("t", 0, &small).error_code, 0);
    f.broker
        .run("topics alter t --config retention.bytes=30000 --yes", "");
    wait_until("retention", || client.list_offsets("t", 0, -2).offset > 0);
    assert_reads(&mut client, 3..7);

    produce(&mut client, 207..215);
    wait_until("an empty bucket", || files(bucket.path(), "/objects/").is_empty());
    assert_reads(&mut client, 211..215);
}

#[test]
fn the_console_knows_the_records_and_the_failures_of_the_bucket() {
    let bucket = scratch();
    let (f, mut client) = filled(bucket.path(), 10, |setup| setup);
    let api = |route| -> Value { serde_json::from_str(&f.broker.admin(route)).expect("JSON") };
    await_healthy(&f.broker);
    let bytes = api("/api/v1/topics")["topics"][0]["bytes"].as_u64();
    assert_eq!(bytes.map(|it| it / VALUE_BYTES as u64), Some(10));

    f.broker.run("fault scenario failing-bucket", "");
    produce(&mut client, 10..20);
    await_problem(
        &f.broker,
        "bucket",
        "warning",
        "check the bucket and its credentials",
    );
    assert_rollout_goes_on(&f.broker);
    wait_until("an unhealthy partition", || {
        api("/api/v1/topics")["topics"][0]["unhealthy"] == 1
            && api("/api/v1/topic?name=t")["partitions"][0]["severity"] == "warning"
    });
    f.broker.run("fault clear", "");
    await_healthy(&f.broker);
}

#[test]
fn a_failing_or_stalled_bucket_delays_no_write_and_loses_nothing() {
    for scenario in ["failing-bucket", "slow-bucket --delay-ms 10m"] {
        let bucket = scratch();
        let (mut f, mut client) = filled(bucket.path(), 10, |setup| setup);
        f.broker.run(&format!("fault scenario {scenario}"), "");
        produce(&mut client, 10..40);
        assert_reads(&mut client, 10..40);
        wait_until("the report", || {
            f.broker.metric("ringfence_remote_failing_partitions")
                + f.broker.metric("ringfence_remote_slow_requests_total")
                > 0.0
                && f.broker.output().contains("ringfence doctor --config FILE")
        });
        assert_eq!(client.list_offsets("t", 0, -4).offset, 10);
        assert!(f.broker.stop().success());
        f.broker = f.broker.setup.start();
        await_local_start(&mut kafka(&f.broker), 40);
        assert_reads(&mut kafka(&f.broker), 0..40);
    }
}

#[test]
fn a_corrupt_or_missing_object_is_an_error_until_it_is_back() {
    let bucket = scratch();
    let (mut f, _) = filled(bucket.path(), 20, |setup| setup);
    let path = files(bucket.path(), "/objects/").remove(0);
    let intact = fs::read(&path).expect("an object");
    // The base offset, which the batch's own checksum does not cover, a record, and the index.
    for (at, cause) in [
        (Some(7), "checksum"),
        (Some(999), "checksum"),
        (Some(intact.len() - 20), "checksum"),
        (None, "the bucket lacks"),
    ] {
        let mut bytes = intact.clone();
        match at {
            Some(at) => {
                bytes[at] ^= 1;
                fs::write(&path, bytes)
            }
            None => fs::remove_file(&path),
        }
        .expect("it is writable");
        f.broker.kill_and_restart();
        let mut client = kafka(&f.broker);
        wait_until(cause, || {
            let part = client.fetch("t", 0, 0);
            assert!(part.records.unwrap_or_default().is_empty());
            part.error_code == KAFKA_STORAGE_ERROR && f.broker.output().contains(cause)
        });
        assert_reads(&mut client, 10..20);
    }
    assert_refused(
        &f.broker,
        &format!("topics restore --url {}", url(bucket.path())),
        "t/0: the bucket lacks offsets 0 to",
    );
    fs::write(&path, intact).expect("it is writable");
    assert_reads(&mut kafka(&f.broker), 0..20);
}

#[test]
fn many_readers_of_many_objects_stay_within_the_budget() {
    let (bucket, budget) = (scratch(), 524_288.0);
    // Enough objects for a page.
    let (f, _) = filled(bucket.path(), 700, |setup| {
        setup.text("remote.storage.memory.bytes", budget)
    });
    std::thread::scope(|scope| {
        let readers: Vec<_> = (0..20)
            .map(|it| {
                let mut client = kafka(&f.broker);
                scope.spawn(move || assert_reads(&mut client, it * 35..it * 35 + 35))
            })
            .collect();
        wait_until("the readers", || {
            let used = f.broker.metric("ringfence_remote_memory_bytes");
            assert!(used <= budget, "{used}");
            used > 0.0 && readers.iter().all(|it| it.is_finished())
        });
    });
    assert!(f.broker.metric("ringfence_remote_downloaded_bytes_total") > 10.0 * budget);
    assert!(f.broker.metric("ringfence_remote_errors_total") < 1.0);
}

#[test]
fn a_replaced_drive_continues_at_the_end_of_the_bucket() {
    let bucket = scratch();
    let (mut f, _) = filled(bucket.path(), 20, |setup| {
        let home = setup.data.join("home");
        with_two_drives(setup).text("metadata.log.dir", home.display())
    });
    let shard = json(&f.broker, "topics describe t")["partitions"][0]["shard"]
        .as_u64()
        .expect("a shard");
    let drive = &drives(&f.broker.setup)[shard as usize];
    f.broker.kill();
    fs::remove_dir_all(drive)
        .and_then(|()| fs::create_dir(drive))
        .expect("it is writable");
    f.broker = f
        .broker
        .setup
        .clone()
        .args(&["--replace-dir", &drive.to_string_lossy()])
        .start();
    assert_reads(&mut kafka(&f.broker), 0..20);
    produce(&mut kafka(&f.broker), 20..21);
}

#[test]
fn what_cannot_be_tiered_is_refused_with_the_reason() {
    assert_refused(
        &Fixture::with(Setup::small).broker,
        &format!("topics create t {TIERED}"),
        "set remote.storage.url",
    );
    let bucket = scratch();
    let (f, _) = filled(bucket.path(), 0, |setup| setup);
    for (setting, cause) in [
        ("cleanup.policy=compact", "compacted topics"),
        ("durability=memory", "durability=sync"),
        (
            "retention.bytes=5 --config local.retention.bytes=6",
            "at most retention.bytes",
        ),
    ] {
        assert_refused(
            &f.broker,
            &format!("topics create u {TIERED} --config {setting}"),
            cause,
        );
        assert_refused(
            &f.broker,
            &format!("topics alter t --yes --config {setting}"),
            cause,
        );
    }
    assert_eq!(doctor(&url(bucket.path()), "")["verdict"], "ok");
    assert_eq!(doctor(&url(&bucket.path().join("absent")), "")["verdict"], "fail");
}

#[test]
fn dev_has_a_bucket_and_scenarios_for_it() {
    let sandbox = Sandbox::new(1);
    sandbox.fault("scenario failing-bucket");
    sandbox.run(&format!("topics alter t {TIERED}"), "");
    sandbox.append("a");
    sandbox.clear();
    wait_until("the upload", || {
        !files(&sandbox.dev.ready.directory, "/objects/").is_empty()
            && sandbox
                .run("topics describe t", "")
                .contains("tiered storage: 0 B local")
    });
    assert_eq!(sandbox.values(), "a");
}
