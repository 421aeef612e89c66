//! Starts without the data mount, and with more drives than before.

use std::fs;
use std::path::Path;

use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, wait_until};

use super::log_start::patient;
use super::{Fixture, partition, values_of};

fn unmount(dir: &Path) {
    fs::rename(dir, dir.with_extension("away")).expect("a rename");
    fs::create_dir(dir).expect("a mount point");
}

fn mount(dir: &Path) {
    fs::remove_dir_all(dir).expect("a mount point");
    fs::rename(dir.with_extension("away"), dir).expect("a rename");
}

#[test]
fn mounting_the_drives_undoes_a_start_without_them() {
    let Some(mut cluster) = Members::start("mounting_the_drives", 3, |setup| setup) else {
        return;
    };
    let topics = [("three", 3), ("one", 1)].map(|(name, copies)| {
        let at = partition(cluster.create_copied(name, 1, copies, &[]), 0);
        cluster.produce(1, name, 0..10);
        at
    });
    for (change, is_online) in [(unmount as fn(&Path), false), (mount, true)] {
        cluster.brokers.iter_mut().for_each(Broker::kill);
        for broker in &mut cluster.brokers {
            change(&broker.setup.data);
        }
        cluster.restart_together(&[1, 2, 3]);
        wait_until("the elections", || {
            topics.iter().all(|at| cluster.leader(*at).is_some() == is_online)
        });
    }
    for at in topics {
        wait_until("every record", || values_of(&cluster.read(at)).len() == 10);
        assert!(cluster.record(at).is_some_and(|record| !record.unclean));
    }
}

#[test]
fn a_separate_metadata_directory_guards_a_single_drive() {
    let mut f = Fixture::with(|setup| {
        let home = setup.data.with_extension("home");
        setup.small().text("metadata.log.dir", home.display())
    });
    f.broker.run("topics create t", "");
    f.broker.run("produce t", "kept\n");
    f.broker.kill();
    let (setup, data) = (&f.broker.setup, &f.broker.setup.data);
    unmount(data);
    assert!(setup.refused().1.contains("mount the drive and restart"));
    assert_eq!(fs::read_dir(data).expect("a mount point").count(), 0);
    mount(data);
    assert_eq!(setup.start().run("consume t", ""), "kept\n");

    fs::remove_dir_all(data).expect("the drive is lost");
    let replacing = setup
        .clone()
        .args(&["--replace-dir", &data.display().to_string()]);
    replacing.start().run("topics create t", "");
    unmount(data);
    assert!(replacing.refused().1.contains("acts only once"));
    assert!(setup.refused().1.contains("--replace-dir"));
    replacing.start().run("topics create t", "");
}

/// The steps of "Add a drive" in `docs/reference/drives.md`.
#[test]
fn three_brokers_with_three_replicas_each_get_another_drive() {
    let Some(mut cluster) = Members::start("another_drive", 3, patient) else {
        return;
    };
    let topic = cluster.create("t", 2, &[]);
    cluster.produce(1, "t", 0..10);
    for node in 1..=3 {
        cluster.wait_in_sync(topic, 2);
        assert!(cluster.node(node).stop().success());
        cluster.produce(node % 3 + 1, "t", 10 * node..10 * (node + 1));
        let setup = &mut cluster.node(node).setup;
        let first = setup.data.clone();
        setup.data = format!("{0},{0}-second", first.display()).into();
        assert!(setup.refused().1.contains("Add a drive"));
        unmount(&first);
        cluster.restart(node);
        cluster.node(node).run("cluster wait", "");
    }
    cluster.wait_in_sync(topic, 2);
    assert_eq!(cluster.node(1).run("consume t", "").lines().count(), 40);
}
