//! `ringfence-bench model`, whose time is simulated.

use crate::kafka_load::{bench, refused};

fn ratio(options: &str) -> f64 {
    let output = bench(&format!(
        "model --drives 2 --bytes 16MiB --in-flight 100 {options}"
    ));
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.starts_with("MODEL"), "{output:?}");
    let (_, rest) = text.split_once("2 modelled drives to one: ").expect("a ratio");
    rest[..4].parse().expect("a number")
}

#[test]
fn a_second_drive_helps_only_if_it_has_partitions() {
    assert!(ratio("--partitions 100") > 1.5);
    assert!(ratio("--partitions 1") < 1.05);
    refused("model --drives 4 --shards 6", "--shards 8");
}

fn assert_shares(drive: &str) {
    for shards in [1, 4] {
        let output = bench(&format!("model --drive {drive} --shards {shards}"));
        let text = String::from_utf8_lossy(&output.stdout);
        let met = text.lines().filter(|line| line.ends_with(", met"));
        assert_eq!(met.count(), 11, "{text}{}", output.stderr);
    }
}

#[test]
fn producers_and_background_work_share_a_serial_drive() {
    assert_shares("serial");
    refused("model --drive serial --iops 5", "cannot be used with");
}

#[test]
fn producers_and_background_work_share_a_cloud_volume() {
    assert_shares("cloud");
}

#[test]
fn producers_and_background_work_share_an_nvme_drive() {
    assert_shares("nvme");
}
