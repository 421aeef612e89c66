//! Data that each release left behind when it was killed, kept in `tests/releases`, so that opening it needs no old build.
//!
//! `STORE_RELEASE=COMMIT scripts/compat --newest` has a new release write its archives. They never change afterwards.

mod library;
mod mirror;
mod tiered;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ringfence_harness::transactions::{Producer, Protocol, Router};
use ringfence_protocol::native::TIMESTAMP_EARLIEST;
use ringfence_tests::members::Members;
use ringfence_tests::process::{Broker, Setup, program, scratch, wait_until};
use ringfence_tests::share::{self, ShareConsumer};
use tempfile::TempDir;

use super::{PARTITIONS, Release, fill, kafka, native, output, partitions};

/// The first release that has the feature, a command, and its input.
const CHANGES: [(Release, &str, &str); 12] = [
    (
        Release::First,
        "topics create queue --partitions 1 --config retention.ms=-1 --config segment.bytes=7654321",
        "",
    ),
    (Release::First, "produce queue", "0\n1\n2\n"),
    (
        Release::Second,
        "consume queue --group billing --from beginning --max 2",
        "",
    ),
    (Release::Second, "users set alice", "a password of tests\n"),
    (Release::Third, "config set log.retention.bytes=987654321", ""),
    (Release::Third, "quotas set --client-id noisy --produce 5MiB", ""),
    (
        Release::Third,
        "topics create ledger --partitions 1 --config retention.ms=-1",
        "",
    ),
    (Release::Third, "produce ledger", "plain\n"),
    (
        Release::Fourth,
        "topics create jobs --partitions 1 --config retention.ms=-1 --config commit.rule=quorum",
        "",
    ),
    (Release::Fourth, "produce jobs", "a\nb\nc\n"),
    (Release::Fifth, "config set log.cleanup.policy=delete", ""),
    (
        Release::Sixth,
        "topics alter jobs --config max.decompressed.message.bytes=3456789",
        "",
    ),
];

/// The first release that has the feature, a command, and a part of its output.
const EXPECTED: [(Release, &str, &str); 11] = [
    (Release::First, "topics describe queue", "7654321"),
    (Release::First, "consume queue --from beginning", "0\n1\n2\n"),
    (
        Release::Second,
        "consume queue --group billing --from beginning --max 1",
        "2\n",
    ),
    (Release::Second, "users list", "alice"),
    (Release::Third, "topics describe queue", "987654321"),
    (Release::Third, "quotas list", "5242880"),
    (
        Release::Third,
        "consume ledger --isolation committed",
        "plain\ncommitted\n",
    ),
    (Release::Fourth, "topics describe jobs", "quorum"),
    (Release::Fourth, "consume jobs", "a\nb\nc\n"),
    (
        Release::Fifth,
        "config list log.cleanup.policy --json",
        r#""source":"cluster""#,
    ),
    (Release::Sixth, "topics describe jobs", "3456789"),
];

/// The files of a node or a cluster, unpacked.
struct Archive(TempDir);

impl Archive {
    /// Calls `store` first if `STORE_RELEASE` asks for it.
    fn open(release: Release, kind: &str, store: fn(Release) -> Archive) -> Archive {
        let file = format!(
            "{}/releases/{}-{kind}.tar.xz",
            env!("CARGO_MANIFEST_DIR"),
            release.commit()
        );
        if std::env::var("STORE_RELEASE").is_ok_and(|commits| commits.contains(release.commit())) {
            store(release).tar(&["--owner=0", "--group=0", "-cJf", &file, "."]);
        }
        let archive = Archive(scratch());
        archive.tar(&["-xJf", &file]);
        archive
    }

    fn tar(&self, args: &[&str]) {
        let status = Command::new("tar").current_dir(self.0.path()).args(args).status();
        assert!(status.is_ok_and(|status| status.success()), "tar {args:?}");
    }

    fn path(&self, name: impl ToString) -> PathBuf {
        self.0.path().join(name.to_string())
    }

    /// Kills the brokers and takes their data directories.
    fn take(self, brokers: &mut [Broker], digest: &str) -> Archive {
        fs::write(self.path("digest"), digest).expect("writable");
        for (broker, node) in brokers.iter_mut().zip(1..) {
            broker.kill();
            replace(&broker.setup.data, &self.path(node));
        }
        self
    }

    /// Starts three current brokers and an etcd on its files.
    fn start_cluster(&self, change: impl Fn(Setup) -> Setup) -> Members {
        let mut members = Members::start("compat", 3, change).expect("etcd is installed");
        for (broker, node) in members.brokers.iter_mut().zip(1..) {
            broker.kill();
            replace(&self.path(node), &broker.setup.data);
        }
        members.etcd.restore(&self.0);
        members.restart_together(&[1, 2, 3]);
        members
    }

    /// Checks that the `cluster` record of node 1 has the format that the archive is there to cover.
    fn assert_format(&self, release: Release, of_fifth: u32) {
        let format = match release {
            Release::Fifth => of_fifth,
            Release::Sixth | Release::Seventh | Release::Eighth => 6,
            _ => return,
        };
        self.assert_cluster_record(format);
    }

    fn assert_cluster_record(&self, format: u32) {
        let file = fs::read(self.path("1/metadata.redb")).expect("readable");
        let record = format!(r#"{{"format":{format},"cluster_id""#);
        assert!(String::from_utf8_lossy(&file).contains(&record), "{record}");
    }

    fn assert_digest(&self, digest: &str) {
        assert_eq!(fs::read_to_string(self.path("digest")).expect("readable"), digest);
    }
}

fn replace(from: &Path, to: &Path) {
    if to.exists() {
        fs::remove_dir_all(to).expect("writable");
    }
    fs::rename(from, to).expect("the same file system");
}

/// The length and checksum of each log.
fn digest(logs: impl Iterator<Item = Vec<u8>>) -> String {
    Vec::from_iter(logs.map(|log| format!("{} {:08x}", log.len(), crc32fast::hash(&log)))).join("\n")
}

fn node_digest(broker: &Broker) -> String {
    let mut native = native(broker);
    digest(partitions(native.topic("kept").id).map(|at| {
        let start = native.offset_at(at, TIMESTAMP_EARLIEST).offset;
        native.read_all(at, start.expect("a log start").0)
    }))
}

fn cluster_digest(members: &Members) -> String {
    let topic = members.topic("kept").expect("it exists");
    members.wait_in_sync(topic, PARTITIONS);
    digest(partitions(topic).map(|at| members.read(at)))
}

/// Committed offsets must not expire as the archives age.
fn ageless(setup: Setup) -> Setup {
    setup.config("offsets.retention.minutes", "52560000")
}

fn change(release: Release, brokers: &[Broker]) {
    for (_, command, input) in CHANGES.iter().filter(|row| row.0 <= release) {
        brokers[0].run(command, input);
    }
    if release >= Release::Third {
        abort_and_commit(brokers);
    }
    if release >= Release::Fourth {
        share::configure(&brokers[0], "share.auto.offset.reset", "earliest");
        let (mut consumer, jobs) = take_jobs(brokers);
        assert_eq!(jobs, [0, 1, 2]);
        assert_eq!(consumer.acknowledge(1..=1, share::ACCEPT), 0);
    }
}

/// Writes two transactions to `ledger`.
fn abort_and_commit(brokers: &[Broker]) {
    let mut producer = Producer::new(Router::to(brokers), "t", Protocol::V2);
    producer
        .init(std::time::Duration::from_secs(900))
        .expect("an epoch");
    producer.send("ledger", 0, "aborted").expect("an offset");
    producer.abort().expect("an abort");
    producer.send("ledger", 0, "committed").expect("an offset");
    producer.commit().expect("a commit");
    wait_until("the last marker", || {
        brokers[0]
            .run("consume ledger --isolation committed", "")
            .contains("committed")
    });
}

/// A share consumer at the leader of `jobs`, and the offsets that it has acquired.
fn take_jobs(brokers: &[Broker]) -> (ShareConsumer, Vec<i64>) {
    assert_eq!(share::heartbeat(brokers, "m", 0, "jobs").error_code, 0);
    let mut consumers: Vec<_> = brokers
        .iter()
        .map(|broker| ShareConsumer::new(broker, "m", "jobs"))
        .collect();
    let mut offsets = Vec::new();
    wait_until("the last job", || {
        consumers.rotate_left(1);
        let acquired = consumers[0].fetch_once().acquired_records;
        offsets.extend(acquired.iter().flat_map(|it| it.first_offset..=it.last_offset));
        offsets.contains(&2)
    });
    (consumers.swap_remove(0), offsets)
}

fn assert_changed(release: Release, brokers: &[Broker]) {
    let broker = &brokers[brokers.len() / 2];
    if release >= Release::Fourth {
        assert_eq!(take_jobs(brokers).1, [0, 2]);
    }
    for (_, command, expected) in EXPECTED.iter().filter(|row| row.0 <= release) {
        let found = broker.run(command, "");
        assert!(
            found.contains(expected),
            "{}: {command}: {found}",
            release.commit()
        );
    }
}

/// With two drives below its data directory.
fn on_drives(mut setup: Setup) -> Setup {
    setup.data = format!("{0}/a,{0}/b", setup.data.display()).into();
    setup
}

fn store_node(release: Release, layout: fn(Setup) -> Setup) -> Archive {
    let dir = scratch();
    let setup = release.server_or_cores(Setup::of(release.program(), dir.path()).small(), "2");
    let mut brokers = [layout(setup.clone()).start()];
    fill(&brokers[0], release);
    change(release, &brokers);
    let digest = node_digest(&brokers[0]);
    brokers[0].setup = setup;
    Archive(scratch()).take(&mut brokers, &digest)
}

fn store_cluster(release: Release) -> Archive {
    let folders = (0..3).map(|_| scratch()).collect();
    let mut members = Members::of("compat", &release.program(), folders, |_, setup| {
        release.server_or_cores(setup, "1")
    })
    .expect("etcd is installed");
    members.wait_in_sync(members.create("kept", PARTITIONS, &[]), PARTITIONS);
    members.produce(1, "kept", 0..1_000);
    change(release, &members.brokers);
    let digest = cluster_digest(&members);
    members.brokers.iter_mut().for_each(Broker::kill);
    Archive(members.etcd.backup()).take(&mut members.brokers, &digest)
}

#[test]
fn a_node_of_every_release_opens_whole() {
    for release in Release::ALL {
        let (archive, dir) = (
            Archive::open(release, "node", |it| store_node(it, |setup| setup)),
            scratch(),
        );
        archive.assert_format(release, 4);
        let setup = ageless(Setup::new(dir.path()).small().small_server());
        replace(&archive.path(1), &setup.data);
        let mut broker = setup.start();
        archive.assert_digest(&node_digest(&broker));
        assert_changed(release, std::slice::from_ref(&broker));
        assert_eq!(kafka(&broker).fetch("deleted", 0, 0).error_code, 3);
        assert!(broker.stop().success());
        output(program(), &["dump", "--verify", &setup.data.to_string_lossy()]);
    }
}

#[test]
fn the_drives_of_every_release_open_whole() {
    for release in Release::ALL.into_iter().filter(|it| *it >= Release::Fourth) {
        let (archive, dir) = (
            Archive::open(release, "drives", |it| store_node(it, on_drives)),
            scratch(),
        );
        let setup = ageless(Setup::new(dir.path()).small().small_server());
        replace(&archive.path(1), &setup.data);
        let brokers = [on_drives(setup).start()];
        archive.assert_digest(&node_digest(&brokers[0]));
        assert_changed(release, &brokers);
    }
}

#[test]
fn a_cluster_of_every_release_opens_whole() {
    for release in Release::ALL {
        let archive = Archive::open(release, "cluster", store_cluster);
        archive.assert_format(release, 4);
        let members = archive.start_cluster(|setup| release.server_or_cores(ageless(setup), "1"));
        archive.assert_digest(&cluster_digest(&members));
        assert_changed(release, &members.brokers);
        members.produce(3, "kept", 1_000..1_100);
    }
}
