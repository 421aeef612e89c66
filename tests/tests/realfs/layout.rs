//! A data directory on several file systems, and on one that is too small.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use ringfence_engine::types::PartitionId;
use ringfence_tests::batch::{self, Producer};
use ringfence_tests::native::Native;
use ringfence_tests::process::{Broker, Setup, scratch, wait_until};
use ringfence_tests::volume::{FileSystem, Volume};

use super::can_have;

/// So many that each gets too little for a synced write-back: only checkpoints sync their segments.
const PARTITIONS: u32 = 200;
const VALUE: [u8; 4000] = [b'x'; 4000];

/// What is on the second file system.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Apart {
    Journal,
    Logs,
    Partitions,
}

fn connect(broker: &Broker) -> Native {
    Native::connect(broker.setup.native, Some(0)).expect("it takes connections")
}

fn produce(native: &mut Native, partition: PartitionId) {
    let batch = batch::build(&[&VALUE], 1_700_000_000_000, Producer::NONE);
    native.produce(partition, &batch).expect("a good batch");
}

fn link_to_new_directory(link: &Path, volume: &Volume) {
    let target = volume.path().join(link.file_name().expect("a name"));
    fs::create_dir(&target).expect("the volume is writable");
    symlink(target, link).expect("the volume is writable");
}

fn a_power_cut_loses_nothing(apart: Apart, kind: FileSystem) {
    if !can_have(kind, &format!("a power cut with {apart:?} on another disk")) {
        return;
    }
    let dir = scratch();
    let mut volumes =
        [("one", 400), ("two", 800)].map(|(name, mib)| Volume::new(kind, &dir.path().join(name), mib));
    let mut setup = Setup::new(dir.path()).small();
    setup.data = volumes[0].path().to_owned();
    match apart {
        Apart::Journal => setup = setup.config("log.journal.dir", &format!("{:?}", volumes[1].path())),
        Apart::Logs => link_to_new_directory(&setup.data.join("logs"), &volumes[1]),
        Apart::Partitions => {}
    }
    let mut broker = setup.start();
    let mut native = connect(&broker);
    let topic = native
        .create_topic("kept", PARTITIONS, &[])
        .expect("a good topic");
    let partitions = || (0..PARTITIONS).map(|index| PartitionId { topic, index });
    // Behind the running broker's back.
    for partition in partitions().step_by(10).filter(|_| apart == Apart::Partitions) {
        link_to_new_directory(&setup.data.join(format!("logs/{partition}")), &volumes[1]);
    }
    let mut rounds = 0;
    while broker.metric("ringfence_checkpoints_total") < 2.0 {
        partitions().for_each(|partition| produce(&mut native, partition));
        rounds += 1;
    }
    let is_second = |metric| broker.metric(metric) > f64::from(400 << 20);
    assert_eq!(is_second("ringfence_disk_total_bytes"), apart == Apart::Logs);
    assert_eq!(
        is_second("ringfence_journal_disk_total_bytes"),
        apart == Apart::Journal
    );
    volumes.iter().for_each(Volume::cut_power);
    broker.kill();
    volumes.iter_mut().for_each(Volume::unmount);
    volumes[0].mount();
    let (_, output) = setup.refused();
    assert!(output.contains("mount its disk"), "{output}");
    volumes[1].mount();
    broker = setup.start();
    let mut native = connect(&broker);
    for partition in partitions() {
        let records = batch::records(&native.read_all(partition, 0));
        assert_eq!(records.len(), rounds, "{partition}");
        assert!(
            records
                .iter()
                .all(|record| record.value.as_deref() == Some(&VALUE))
        );
    }
}

#[test]
fn a_power_cut_with_the_journal_on_another_disk() {
    a_power_cut_loses_nothing(Apart::Journal, FileSystem::Xfs);
}

#[test]
fn a_power_cut_with_logs_on_another_disk() {
    a_power_cut_loses_nothing(Apart::Logs, FileSystem::Ext4);
}

#[test]
fn a_power_cut_with_some_partitions_on_another_disk() {
    a_power_cut_loses_nothing(Apart::Partitions, FileSystem::Ext4);
}

#[test]
fn a_partition_on_a_mount_point_is_deleted() {
    if !can_have(FileSystem::Ext4, "a_partition_on_a_mount_point_is_deleted") {
        return;
    }
    let dir = scratch();
    let mut volume = Volume::new(FileSystem::Ext4, dir.path(), 64);
    let mut broker = Setup::new(dir.path()).small().start();
    let mut native = connect(&broker);
    let topic = native.create_topic("gone", 1, &[]).unwrap();
    let partition = PartitionId { topic, index: 0 };
    let logs = broker.setup.data.join("logs");
    volume.move_to(&logs.join(partition.dir_name()));
    produce(&mut native, partition);
    let segment = "00000000000000000000.log";
    // A first write is acknowledged from the journal.
    wait_until("the segment", || volume.path().join(segment).exists());
    native.delete_topic("gone").unwrap();
    broker.kill_and_restart();
    wait_until("the deletion", || fs::read_dir(&logs).unwrap().count() == 1);
    for entry in fs::read_dir(volume.path()).unwrap() {
        let path = entry.unwrap().path();
        assert!(!path.ends_with(segment) && !path.join(segment).exists());
    }
    assert!(volume.path().join("lost+found").exists());
}

#[test]
fn a_small_disk_refuses_a_large_journal_and_takes_the_default() {
    if !can_have(
        FileSystem::Ext4,
        "a_small_disk_refuses_a_large_journal_and_takes_the_default",
    ) {
        return;
    }
    let dir = scratch();
    let volume = Volume::new(FileSystem::Ext4, dir.path(), 128);
    let mut setup = Setup::new(dir.path());
    setup.data = volume.path().join("data");
    let (status, output) = setup.clone().args(&["--journal-bytes", "134217728"]).refused();
    assert!(
        status.code() == Some(1) && output.contains("--cores or --journal-bytes"),
        "{output}"
    );
    let mut broker = setup.start();
    broker.kill_and_restart();
    let mut native = connect(&broker);
    let topic = native.create_topic("fits", 1, &[]).unwrap();
    produce(&mut native, PartitionId { topic, index: 0 });
}
