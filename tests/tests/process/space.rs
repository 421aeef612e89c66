//! Deleted records give their space back, also in a partition's only segment.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ringfence_engine::types::PartitionId;
use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, Setup, cli, wait_until};
use ringfence_tests::batch;

use super::log_start::{leader_client, patient};
use super::{Fixture, partition, plain};

const BATCHES: i64 = 60;
const FOREVER: [(&str, &str); 1] = [("retention.ms", "-1")];

fn quick(setup: Setup) -> Setup {
    setup
        .config("file.delete.delay.ms", "100")
        .config("log.retention.check.interval.ms", "100")
}

fn two_records() -> Vec<u8> {
    plain(&[&[b'v'; 50_000][..]; 2])
}

fn wait_until_freed(broker: &Broker, at: PartitionId) {
    wait_until("the space returns", || {
        let files = fs::read_dir(broker.setup.data.join("logs").join(at.dir_name())).expect("a directory");
        let blocks: u64 = files
            .flatten()
            .filter_map(|it| Some(it.metadata().ok()?.blocks()))
            .sum();
        blocks * 512 < 2 << 20
    });
}

#[track_caller]
fn assert_verifies(broker: &Broker, path: &Path) {
    let output = cli(
        &broker.setup.program,
        &["dump", "--verify", path.to_str().expect("a plain path")],
        b"",
    );
    assert_eq!(output.code, 0, "{}", String::from_utf8_lossy(&output.stdout));
}

#[test]
fn a_trimmed_segment_is_no_damage_to_scrub_or_dump() {
    let mut f = Fixture::with(quick);
    let mut native = f.connect();
    let at = partition(native.create_topic("t", 1, &FOREVER).expect("a good topic"), 0);
    (0..BATCHES).for_each(|_| _ = native.produce(at, &two_records()).expect("a good batch"));
    for (command, note) in [
        (
            "topics alter t --config retention.bytes=1MB --dry-run",
            "whole segments",
        ),
        ("topics trim t --before 111", "file.delete.delay.ms"),
    ] {
        let output = f.broker.cli(&command.split(' ').collect::<Vec<_>>(), b"");
        let said = String::from_utf8_lossy(&output.stdout).into_owned() + &output.stderr;
        assert!(said.contains(note), "{command}: {said}");
    }
    f.broker.run("topics trim t --before 111 --execute", "");
    wait_until_freed(&f.broker, at);
    let dir = f.broker.setup.data.join("logs").join(at.dir_name());
    for loses_index in [false, true] {
        assert!(f.broker.stop().success());
        assert_verifies(&f.broker, &f.broker.setup.data);
        let alone = f.dir.path().join(at.dir_name());
        fs::rename(&dir, &alone).expect("a rename");
        assert_verifies(&f.broker, &alone);
        fs::rename(&alone, &dir).expect("a rename");
        if loses_index {
            fs::remove_file(dir.join(format!("{:020}.index", 0))).expect("an index");
        }
        f.broker = f.broker.setup.start();
        assert!(!f.broker.run("scrub t", "").contains("DAMAGE"));
        assert_eq!(batch::records(&f.connect().read_all(at, 111)).len(), 10);
    }
}

#[test]
fn followers_free_the_space_too() {
    let Some(cluster) = Members::start("followers_free_the_space_too", 3, |setup| quick(patient(setup)))
    else {
        return;
    };
    let at = partition(cluster.create("t", 1, &FOREVER), 0);
    cluster.wait_in_sync(at.topic, 1);
    let mut client = leader_client(&cluster, at);
    let record = plain(&[&[b'v'; 50_000]]);
    (0..2 * BATCHES).for_each(|_| assert_eq!(client.produce("t", 0, &record).error_code, 0));
    assert_eq!(client.delete_records("t", 0, 2 * BATCHES - 10).error_code, 0);
    cluster
        .brokers
        .iter()
        .for_each(|broker| wait_until_freed(broker, at));
}
