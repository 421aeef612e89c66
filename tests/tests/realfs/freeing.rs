//! Without blocks or inodes, a broker with hundreds of partitions stops, starts, reads and deletes, and then takes writes.

use std::fs;
use std::os::unix::fs::MetadataExt;

use ringfence_engine::types::PartitionId;
use ringfence_tests::batch::{self, Producer};
use ringfence_tests::kafka::Client;
use ringfence_tests::process::wait_until;
use ringfence_tests::volume::{FileSystem, Volume};

use super::full_volume::top_up;
use super::{Fixture, can_have};

/// Enough names for directories of several blocks, in which a rename needs another.
const PARTITIONS: u32 = 300;
const SEGMENTS: u32 = 80;

impl Fixture {
    /// Creates a topic with one record in each segment.
    fn victim(&self, name: &str, partitions: u32, segments: u32, bytes: usize) -> PartitionId {
        let mut native = self.connect();
        let configs = [("retention.ms", "-1"), ("segment.bytes", "65536")];
        let topic = native
            .create_topic(name, partitions, &configs)
            .expect("a good topic");
        let record = batch::build(&[&vec![b'v'; bytes]], 1, Producer::NONE);
        for index in (0..partitions * segments).map(|it| it % partitions) {
            native
                .produce(PartitionId { topic, index }, &record)
                .expect("there is space");
        }
        PartitionId { topic, index: 0 }
    }

    /// The entries of a directory below `logs/` whose names contain `part`.
    fn count(&self, dir: &str, part: &str) -> usize {
        let entries = fs::read_dir(self.broker.setup.data.join("logs").join(dir)).expect("readable");
        entries
            .flatten()
            .filter(|it| it.file_name().to_string_lossy().contains(part))
            .count()
    }
}

fn deletions_free(kind: FileSystem, exhaust: fn(&Volume, &str)) {
    let mut f = Fixture::new(kind);
    assert_eq!(f.stream.work(&mut f.connect(), 20), Ok(()));
    let wide = f.victim("wide", PARTITIONS, 1, 5_000);
    let [expired, trimmed] = ["expired", "trimmed"].map(|name| f.victim(name, 1, SEGMENTS, 40_000));

    exhaust(&f.ground, "before-stop");
    assert!(f.broker.stop().success());
    exhaust(&f.ground, "before-start");
    f.broker = f
        .broker
        .setup
        .clone()
        .config("log.retention.check.interval.ms", "100")
        .start();
    f.check();
    assert!(f.connect().read_all(trimmed, 0).len() > SEGMENTS as usize * 40_000);

    exhaust(&f.ground, "before-retention");
    f.broker.run("topics alter expired --config retention.ms=1", "");
    wait_until("retention removes the files", || {
        f.count(&expired.dir_name(), ".log") <= 1
    });

    exhaust(&f.ground, "before-trim");
    let mut kafka = Client::connect(f.broker.setup.kafka).expect("the broker listens");
    assert_eq!(kafka.delete_records("trimmed", 0, SEGMENTS.into()).error_code, 0);
    wait_until("the trim removes the files", || {
        f.count(&trimmed.dir_name(), ".log") <= 1
    });

    exhaust(&f.ground, "before-deletion");
    f.connect().delete_topic("wide").expect("deletion works");
    wait_until("the deletion removes the files", || {
        f.count("", &wide.topic.to_string()) == 0
    });
    f.wait_for_service(5);
    f.broker.kill_and_restart();
    f.check();
}

#[test]
fn deletions_free_a_volume_without_blocks() {
    for kind in [FileSystem::Ext4, FileSystem::Xfs] {
        if can_have(kind, "deletions_free_a_volume_without_blocks") {
            // One file, because a full XFS cannot create another.
            deletions_free(kind, |volume, _| top_up(&volume.path().join("ballast")));
        }
    }
}

#[test]
fn deletions_free_a_volume_without_inodes() {
    for kind in [FileSystem::Ext4, FileSystem::Xfs] {
        if can_have(kind, "deletions_free_a_volume_without_inodes") {
            deletions_free(kind, Volume::take_inodes);
        }
    }
}

fn deletions_free_the_only_segments(kind: FileSystem) {
    const RECORDS: u64 = 240;
    let mut f = Fixture::new(kind);
    assert!(f.broker.stop().success());
    let setup = f
        .broker
        .setup
        .clone()
        .config("log.retention.check.interval.ms", "100");
    f.broker = setup.config("file.delete.delay.ms", "100").start();
    let (mut native, record) = (
        f.connect(),
        batch::build(&[&vec![b'v'; 50_000]], 1, Producer::NONE),
    );
    let partitions = ["limited", "trimmed"].map(|name| {
        let topic = native
            .create_topic(name, 1, &[("retention.ms", "-1")])
            .expect("a good topic");
        let at = PartitionId { topic, index: 0 };
        (0..RECORDS).for_each(|_| _ = native.produce(at, &record).expect("there is space"));
        at
    });
    let commands = [
        "topics alter limited --config retention.bytes=1MB",
        "topics trim trimmed --before -5 --execute",
    ];
    for (at, command) in partitions.into_iter().zip(commands) {
        top_up(&f.ground.path().join("ballast"));
        f.broker.run(command, "");
        let segment = f
            .broker
            .setup
            .data
            .join("logs")
            .join(at.dir_name())
            .join(format!("{:020}.log", 0));
        wait_until("the space returns", || {
            fs::metadata(&segment).expect("it stays").blocks() * 512 < 2 << 20
        });
    }
    f.wait_for_service(5);
    f.broker.kill_and_restart();
    f.check();
    for at in partitions {
        assert_eq!(f.connect().read_all(at, RECORDS - 5).len(), 5 * record.len());
    }
}

#[test]
fn deletions_free_a_volume_that_single_segments_have_filled() {
    for kind in [FileSystem::Ext4, FileSystem::Xfs] {
        if can_have(kind, "deletions_free_a_volume_that_single_segments_have_filled") {
            deletions_free_the_only_segments(kind);
        }
    }
}
