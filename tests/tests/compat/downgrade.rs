//! A release reads what the current broker writes differently within the same format version.

use std::fs;
use std::process::Command;

use ringfence_core::metadata::MetadataStore;
use ringfence_engine::types::PartitionId;
use ringfence_harness::certificates::Authority;
use ringfence_harness::etcd::Blocking;
use ringfence_tests::batch::{self, Producer};
use ringfence_tests::kafka::produce_request;
use ringfence_tests::members::Members;
use ringfence_tests::process::{Broker, Setup, scratch, wait_until};

use super::{PARTITIONS, Release, TIME, contents, kafka};

/// The harness sets it, and a release would refuse it.
const NEW_SETTING: &str = "slow.broker.eviction.enable";

/// Shared and copied bodies alternate, so that their order in a frame differs from that of their records.
pub(super) fn replay_journal(release: Release) {
    let dir = scratch();
    // One shard, so that all partitions share a frame.
    let mut setup = Setup::new(dir.path()).small().cores("1");
    let mut new = setup.start();
    new.run(
        &format!("topics create kept --partitions {PARTITIONS} --config retention.ms=-1"),
        "",
    );
    let mut client = kafka(&new);
    for round in 0..3u8 {
        let parts = [
            (0, 10),
            (1, 40_000),
            (2, 20_000),
            (2, 20_000),
            (0, 5_000),
            (1, 10),
        ];
        let topics = parts
            .into_iter()
            .zip(10 * round..)
            .flat_map(|((partition, len), byte)| {
                let value: Vec<u8> = vec![byte; len];
                produce_request(
                    "kept",
                    partition,
                    &batch::build(&[&value[..]], TIME, Producer::NONE),
                )
                .topic_data
            });
        let request = produce_request("kept", 0, &[]).with_topic_data(topics.collect());
        let topics = client.call(9, &request).expect("a response").responses;
        let errors = topics.iter().map(|topic| topic.partition_responses[0].error_code);
        assert_eq!(Vec::from_iter(errors), [0; 6]);
    }
    let before = contents(&new);
    new.kill();
    // No checkpoint has covered the records, so a power cut may leave them in the journal alone.
    fs::remove_dir_all(setup.data.join("logs")).expect("writable");
    fs::create_dir(setup.data.join("logs")).expect("writable");
    setup.program = release.program();
    assert!(contents(&setup.start()) == before);
}

/// The release's extents are replayed. It refuses the current ones, until a change of size has replaced the journal.
pub(super) fn refuse_runs(release: Release) {
    let dir = scratch();
    let old = Setup::of(release.program(), dir.path()).small().cores("1");
    let old = old.config("log.burst.bytes", "0").config("log.extent.bytes", "0");
    let mut new = old.clone();
    new.program = ringfence_tests::process::program().to_owned();
    let line = format!("{}\n", "x".repeat(20_000));
    old.start().run("topics create t", "");
    for setup in [&old, &new] {
        let mut broker = setup.start();
        (0..5).for_each(|_| _ = broker.run("produce t", &line));
        wait_until("an extent", || {
            broker.metric("ringfence_extent_bytes_total") > 0.0
        });
        broker.kill();
    }
    let (status, output) = old.refused();
    assert!(
        !status.success() && output.contains("format version 5"),
        "{output}"
    );
    for setup in [new, old] {
        let mut broker = setup.config("log.journal.bytes", "33554432").start();
        assert!(broker.run("consume t", "") == line.repeat(10));
        assert!(broker.stop().success());
    }
}

/// The release finds the first remaining batch through the index, or else through the snapshot.
pub(super) fn open_freed_prefix(release: Release) {
    let dir = scratch();
    let mut setup = Setup::new(dir.path()).small().cores("1");
    setup = setup
        .config("file.delete.delay.ms", "0")
        .config("log.retention.check.interval.ms", "100");
    let mut new = setup.start();
    new.run("topics create t", "");
    let line = format!("{}\n", "x".repeat(50_000));
    (0..42).for_each(|_| _ = new.run("produce t", &line));
    new.run("topics trim t --before 40 --execute", "");
    let mut partitions = fs::read_dir(setup.data.join("logs")).expect("readable").flatten();
    let segment = partitions
        .next()
        .expect("a partition")
        .path()
        .join(format!("{:020}.log", 0));
    wait_until("the hole", || {
        fs::read(&segment).expect("it stays")[1_900_000] == 0
    });
    assert!(new.stop().success());
    setup.program = release.program();
    for loses_index in [false, true] {
        if loses_index {
            fs::remove_file(segment.with_extension("index")).expect("an index");
        }
        let mut old = setup.start();
        assert!(old.run("consume t", "") == line.repeat(2));
        assert!(!old.run("scrub t", "").contains("DAMAGE"));
        assert!(old.stop().success());
    }
}

/// The snapshot of a stopped replica has a mark among its append times. Replica 3 stops because both others are restored.
pub(super) fn open_stopped_replica(release: Release) {
    let mut members = Members::start("compat", 3, |setup| {
        release.server_or_cores(setup, "1").without(NEW_SETTING)
    })
    .expect("etcd is installed");
    let topic = members.create("kept", 1, &[("min.insync.replicas", "2")]);
    let (at, dir) = (PartitionId { topic, index: 0 }, scratch());
    members.produce(1, "kept", 0..10);
    let backups = [1u32, 2].map(|node| {
        let (data, backup) = (
            members.node(node).setup.data.clone(),
            dir.path().join(node.to_string()),
        );
        wait_until("a copy of a running broker", || {
            let status = Command::new("cp").arg("-aT").args([&data, &backup]).status();
            status.is_ok_and(|status| status.success())
        });
        (data, backup)
    });
    // The second write tells the followers that the first is committed.
    for lines in [10..20, 20..30] {
        members.produce(1, "kept", lines);
        members.wait_in_sync(topic, 1);
    }
    let log = members.read(at);
    assert!(members.node(3).stop().success());
    wait_until("an ISR of the others", || {
        members
            .record(at)
            .is_some_and(|it| it.isr.len() == 2 && !it.isr.contains(&ringfence_protocol::native::NodeId(3)))
    });
    members.brokers[..2].iter_mut().for_each(Broker::kill);
    for (data, backup) in backups {
        fs::remove_dir_all(&data).expect("writable");
        fs::rename(backup, data).expect("the same file system");
    }
    members.restart_together(&[1, 2]);
    members.wait_other_leader(at, 3);
    members.restart(3);
    wait_until("the stop", || {
        members.node(3).output().contains("replication stopped")
    });

    for node in [3, 2, 1] {
        assert!(members.node(node).stop().success());
    }
    members.node(3).setup.program = release.program();
    members.restart(3);
    wait_until("an unclean election", || {
        let elect = ["elect", "--type", "unclean", "--topic", "kept", "--confirm"];
        let _ = members.node(3).cli(&elect, b"");
        members.leader(at) == Some(3)
    });
    // Below the minimum ISR, the high watermark stays where this replica last saw it.
    members
        .node(3)
        .run("topics alter kept --config min.insync.replicas=1", "");
    wait_until("every record", || members.read(at) == log);
    let output = members.node(3).output();
    assert!(!output.contains("older_snapshot: true"), "{output}");
}

/// A deletion of ACLs stores its filter while broker 2 has missed a restore of etcd.
pub(super) fn ignore_revocations(release: Release) {
    let ca = Authority::new("compat");
    let mut members = Members::start("compat", 2, |setup| {
        release
            .server_or_cores(setup, "1")
            .without(NEW_SETTING)
            .secure(&ca)
    })
    .expect("etcd is installed");
    let acl =
        |verb: &str, user: &str| format!("acls {verb} --allow User:{user} --operation read --topic kept");
    members.node(1).run(&acl("add", "alice"), "");
    let backup = members.etcd.snapshot();
    let _ = members.create("later", 1, &[]);
    assert!(members.node(2).stop().success());
    members.etcd.restore(&backup);
    let etcd = Blocking::connect(&members.etcd.config()).expect("etcd serves");
    let has_revocation = || {
        etcd.list("security/revocations/")
            .is_ok_and(|keys| !keys.is_empty())
    };
    wait_until("a stored revocation", || {
        let _ = members
            .node(1)
            .cli(&acl("remove", "bob").split(' ').collect::<Vec<_>>(), b"");
        has_revocation()
    });
    let before = members.node(1).run("acls list", "");
    assert!(members.node(1).stop().success());
    assert!(has_revocation());

    members.node(1).setup.program = release.program();
    members.restart(1);
    assert_eq!(members.node(1).run("acls list", ""), before);
    members.node(1).run(&acl("add", "carol"), "");
    let listed = members.node(1).run("acls list", "");
    assert!(listed.contains("alice") && listed.contains("carol"), "{listed}");
}

pub(super) fn refuse_directory(release: Release) {
    let dir = scratch();
    let old = Setup::of(release.program(), dir.path()).small();
    let mut new = old.clone();
    new.program = ringfence_tests::process::program().to_owned();
    old.start().run("topics create orders", "");
    new.start().run("produce orders", "kept\n");
    let (status, output) = old.refused();
    assert!(
        !status.success() && output.contains("format 6 is not known"),
        "{output}"
    );
    assert_eq!(new.start().run("consume orders", ""), "kept\n");
}
