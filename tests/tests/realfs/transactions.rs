//! Transactions under power cuts and on a full volume. The long runs are `crashes --transactions`.

use std::fs::File;
use std::thread;
use std::time::Duration;

use ringfence_harness::transactions::Router;
use ringfence_tests::campaign::Campaign;
use ringfence_tests::process::{scratch, wait_until};
use ringfence_tests::transaction_load::TransactionLoad;
use ringfence_tests::volume::{FileSystem, Volume};
use ringfence_tests::writer::TOPIC;

use super::full_volume::fill;
use super::{Fixture, PARTITIONS, can_have};

fn cut_power(kind: FileSystem) {
    if !can_have(kind, "power cuts of transactions") {
        return;
    }
    let dir = scratch();
    let volume = Volume::new(kind, dir.path(), 1024);
    let mut campaign = Campaign::power_cuts(volume, dir.path(), 3).with_transactions();
    for _ in 0..3 {
        campaign.crash();
    }
    assert!(campaign.commits() >= 30);
}

#[test]
fn power_cuts_of_ext4_keep_every_transaction_whole() {
    cut_power(FileSystem::Ext4);
}

#[test]
fn power_cuts_of_xfs_keep_every_transaction_whole() {
    cut_power(FileSystem::Xfs);
}

#[test]
fn a_full_volume_keeps_every_transaction_whole() {
    if !can_have(FileSystem::Ext4, "a_full_volume_keeps_every_transaction_whole") {
        return;
    }
    let mut f = Fixture::new(FileSystem::Ext4);
    f.connect().create_topic("orders", PARTITIONS, &TOPIC).unwrap();
    let mut load = TransactionLoad::new(Router::to([&f.broker]), "orders", PARTITIONS, 1);
    let ballast = f.ground.path().join("ballast");
    for restarts in [true, false] {
        load.start();
        fill(&ballast);
        wait_until("a full disk", || f.broker.metric("ringfence_disk_full") > 0.0);
        // More logs use up their preallocated space meanwhile; nothing depends on the length.
        thread::sleep(Duration::from_millis(500));
        if restarts {
            f.broker.kill_and_restart();
        }
        File::create(&ballast).expect("the ballast is truncated");
        load.check();
    }
}
