//! A tiered cluster upgrades one broker at a time.

use ringfence_engine::types::PartitionId;
use ringfence_harness::members::Members;
use ringfence_tests::process::{scratch, wait_until};

use super::{Release, kafka, restart};

/// Each broker leads in turn, with followers of both releases.
pub(super) fn upgrade_tiered_cluster(release: Release) {
    let (bucket, folders) = (scratch(), (0..3).map(|_| scratch()).collect());
    let url = format!("file://{}", bucket.path().display());
    let mut members = Members::of("compat", &release.program(), folders, |_, setup| {
        setup.small_server().text("remote.storage.url", &url)
    })
    .expect("etcd is installed");
    let settings = [
        ("remote.storage.enable", "true"),
        ("local.retention.ms", "1000"),
        ("segment.bytes", "16384"),
    ];
    let topic = members.create("kept", 1, &settings);
    let at = PartitionId { topic, index: 0 };
    let leader = |members: &Members| kafka(&members.brokers[members.wait_other_leader(at, 0) as usize - 1]);
    for round in 0..4 {
        members.wait_in_sync(topic, 1);
        let (start, end) = (10 * (round + 1), 500 * (round + 1));
        members.produce(1, "kept", end - 500..end);
        wait_until("the uploads", || {
            leader(&members).list_offsets("kept", 0, -4).offset == i64::from(end)
        });
        wait_until("the trim", || {
            leader(&members)
                .delete_records("kept", 0, start.into())
                .error_code
                == 0
        });
        if round < 3 {
            restart(&mut members, round + 1, true);
        }
        members.wait_in_sync(topic, 1);
        let read = members.node(1).run("consume kept --from beginning", "");
        assert!(
            read.lines().eq((start..end).map(|it| format!("line {it}"))),
            "round {round}"
        );
    }
    let marks = bucket
        .path()
        .join("clusters")
        .read_dir()
        .expect("it is marked")
        .flatten()
        .next()
        .expect("a cluster")
        .path();
    wait_until("the identity", || {
        marks.join(format!("identity-{topic}")).exists()
    });
}
