//! A cluster and its bucket. The older records of its topic `ledger` are only in the bucket, and the newer ones only on the disks.

use std::path::Path;

use ringfence_engine::types::PartitionId;
use ringfence_tests::kafka::{EARLIEST, LATEST};
use ringfence_tests::members::Members;
use ringfence_tests::process::{Broker, Setup, scratch, wait_until};

use super::{Archive, abort_and_commit, digest, replace};
use crate::{Release, kafka};

const EARLIEST_LOCAL: i64 = -4;
const REMOTE_LINES: u32 = 2_000;
const ALL_LINES: u32 = 2_100;
/// Two transactions with their markers precede the lines.
const LOCAL_START: i64 = 4 + REMOTE_LINES as i64;

fn releases() -> impl Iterator<Item = Release> {
    Release::ALL.into_iter().filter(|it| *it >= Release::Fifth)
}

fn with_bucket(setup: Setup, bucket: &Path) -> Setup {
    setup
        .small_server()
        .text("remote.storage.url", format!("file://{}", bucket.display()))
}

fn leader(members: &Members) -> &Broker {
    let topic = members.topic("ledger").expect("it exists");
    members.wait_in_sync(topic, 1);
    &members.brokers[members.wait_other_leader(PartitionId { topic, index: 0 }, 0) as usize - 1]
}

/// Waits until the leader serves all offsets, and has only the newer ones on its disk.
fn wait_for_offsets(members: &Members, end: i64) {
    wait_until("the local start and the end", || {
        let mut client = kafka(leader(members));
        [EARLIEST_LOCAL, LATEST].map(|time| client.list_offsets("ledger", 0, time).offset)
            == [LOCAL_START, end]
    });
}

/// Covers offsets and timestamps too.
fn ledger_digest(members: &Members) -> String {
    wait_for_offsets(members, 4 + i64::from(ALL_LINES));
    let records = members.brokers[0].run(
        "consume ledger --from beginning --isolation uncommitted --json",
        "",
    );
    let fields = records.lines().flat_map(|line| {
        let record: serde_json::Value = serde_json::from_str(line).expect("JSON");
        ["offset", "timestamp", "value"].map(|key| record.get(key).expect(key).to_string())
    });
    digest([String::from_iter(fields).into_bytes()].into_iter())
}

fn store(release: Release) -> Archive {
    let (bucket, folders) = (scratch(), (0..3).map(|_| scratch()).collect());
    let change = |_, setup| with_bucket(setup, bucket.path());
    let mut members = Members::of("compat", &release.program(), folders, change).expect("etcd is installed");
    let settings = [
        ("remote.storage.enable", "true"),
        ("local.retention.ms", "1000"),
        ("retention.ms", "-1"),
        ("segment.bytes", "16384"),
    ];
    members.wait_in_sync(members.create("ledger", 1, &settings), 1);
    abort_and_commit(&members.brokers);
    for first in (0..REMOTE_LINES).step_by(500) {
        members.produce(1, "ledger", first..first + 500);
    }
    wait_for_offsets(&members, LOCAL_START);
    wait_until("the deletion on every replica", || is_history_remote(&members));
    members.brokers[0].run("topics alter ledger --delete-config local.retention.ms", "");
    members.produce(1, "ledger", REMOTE_LINES..ALL_LINES);
    let digest = ledger_digest(&members);
    members.brokers.iter_mut().for_each(Broker::kill);
    let archive = Archive(members.etcd.backup()).take(&mut members.brokers, &digest);
    replace(bucket.path(), &archive.path("bucket"));
    archive
}

/// Whether no replica has a file with the first half of the uploaded records. The last ones share the active segment.
fn is_history_remote(members: &Members) -> bool {
    let log = format!("logs/{}-0", members.topic("ledger").expect("it exists"));
    let files = members
        .brokers
        .iter()
        .flat_map(|it| it.setup.data.join(&log).read_dir().expect("readable"));
    files
        .filter_map(|file| {
            file.ok()?
                .file_name()
                .to_str()?
                .split_once(".log")?
                .0
                .parse()
                .ok()
        })
        .all(|base: i64| base >= LOCAL_START / 2)
}

fn assert_committed(broker: &Broker, lines: u32) {
    let expected = String::from_iter((0..lines).map(|line| format!("line {line}\n")));
    let found = broker.run("consume ledger --from beginning --isolation committed", "");
    assert_eq!(found, format!("committed\n{expected}"));
}

#[test]
fn a_tiered_topic_of_every_release_is_read_whole_and_restored() {
    for release in releases() {
        assert_read_whole(release, &Archive::open(release, "tiered", store));
        assert_restored(&Archive::open(release, "tiered", store));
    }
}

/// 0.4.0 records nothing that tells such a copy from its bucket.
#[test]
fn an_upgrade_beside_a_copy_from_before_the_first_upload_loses_nothing() {
    assert_history_returns(false);
    assert_history_returns(true);
}

fn assert_history_returns(uploads_to_copy: bool) {
    let [archive, original] = [(); 2].map(|()| Archive::open(Release::Fifth, "tiered", store));
    let bucket = archive.path("bucket");
    let mut topics = bucket
        .read_dir()
        .expect("readable")
        .flatten()
        .map(|it| it.path().join("0/partitions"));
    let partitions = topics.find(|it| it.exists()).expect("a tiered topic");
    std::fs::remove_dir_all(&partitions).expect("writable");
    let mut members = archive.start_cluster(|setup| with_bucket(setup, &bucket));
    wait_until("a manifest in the copy", || partitions.exists());
    wait_for_start(&members, LOCAL_START);
    if uploads_to_copy {
        members.brokers[0].run("topics alter ledger --config local.retention.ms=1000", "");
        wait_until("the upload", || {
            kafka(leader(&members))
                .list_offsets("ledger", 0, EARLIEST_LOCAL)
                .offset
                == 4 + i64::from(ALL_LINES)
        });
        let objects = partitions.join("0/objects");
        let target = original
            .path("bucket")
            .join(objects.strip_prefix(&bucket).expect("it is inside"));
        for object in objects.read_dir().expect("readable").flatten() {
            std::fs::copy(object.path(), target.join(object.file_name())).expect("writable");
        }
    }

    members.brokers.iter_mut().for_each(Broker::kill);
    replace(&original.path("bucket"), &bucket);
    members.restart_together(&[1, 2, 3]);
    if uploads_to_copy {
        leader(&members).run(
            &format!("topics rebuild --url file://{} --execute", bucket.display()),
            "",
        );
    }
    wait_for_start(&members, 0);
    assert_committed(leader(&members), ALL_LINES);
}

fn wait_for_start(members: &Members, start: i64) {
    wait_until("the log start", || {
        kafka(leader(members)).list_offsets("ledger", 0, EARLIEST).offset == start
    });
}

fn assert_read_whole(release: Release, archive: &Archive) {
    archive.assert_format(release, 5);
    let members = archive.start_cluster(|setup| with_bucket(setup, &archive.path("bucket")));
    archive.assert_digest(&ledger_digest(&members));
    assert!(is_history_remote(&members));
    members.produce(2, "ledger", ALL_LINES..ALL_LINES + 1);
    assert_committed(&members.brokers[2], ALL_LINES + 1);
}

/// An empty node gets the older records from the bucket alone.
fn assert_restored(archive: &Archive) {
    let dir = scratch();
    let broker = with_bucket(Setup::new(dir.path()).small(), &archive.path("bucket")).start();
    let url = broker.setup.setting("remote.storage.url").expect("it is set");
    broker.run(
        &format!("topics restore --url {url} --holder-is-gone --execute --replication-factor 1"),
        "",
    );
    assert_committed(&broker, REMOTE_LINES);
}
