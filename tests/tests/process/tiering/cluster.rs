//! Tiered storage with several brokers.

use ringfence_engine::types::PartitionId;
use ringfence_harness::kafka::{FETCH_VERSION, fetch_request, text};
use ringfence_harness::members::Members;
use ringfence_harness::process::{program, scratch, wait_until};

use super::{
    SEGMENT_BYTES, TIERED, assert_reads, await_local_start, files, filled, in_directory, kafka, produce, url,
};
use crate::log_start::{leader_client, patient};
use crate::{Fixture, assert_refused, json, partition};

pub(super) fn create(cluster: &Members, options: &str) -> PartitionId {
    cluster.brokers[0].run(&format!("topics create t {options}"), "");
    partition(cluster.topic("t").expect("it was created"), 0)
}

#[test]
fn a_decommission_copies_only_the_tail_and_followers_refer_to_the_leader() {
    let (bucket, local_bytes) = (scratch(), 100_000);
    let Some(cluster) = Members::of(
        "a_decommission_copies_only_the_tail",
        program(),
        vec![scratch(), scratch(), scratch()],
        |node, setup| {
            in_directory(patient(setup), bucket.path())
                .small_server()
                .text("broker.rack", node)
        },
    ) else {
        return;
    };
    let at = create(
        &cluster,
        &(TIERED.replace("ms=1000", &format!("bytes={local_bytes}")) + " --replica-assignment 1:2"),
    );
    let mut client = leader_client(&cluster, at);
    produce(&mut client, 0..200);
    await_local_start(&mut client, 180);
    let sent = || cluster.brokers[0].metric("ringfence_fetched_bytes_total") as usize;
    let before = sent();
    cluster.brokers[0].run("cluster decommission 2 --wait", "");
    let copied = sent() - before;
    assert!(
        (local_bytes..=local_bytes + SEGMENT_BYTES).contains(&copied),
        "{copied}"
    );

    let leader = cluster.wait_other_leader(at, 0);
    let follower = 4 - leader;
    let fetch = |node: u32, offset| {
        let request = fetch_request("t", &[(0, offset)]).with_rack_id(text(&follower.to_string()));
        let part = kafka(&cluster.brokers[node as usize - 1])
            .call(FETCH_VERSION, &request)
            .expect("Fetch")
            .responses
            .remove(0)
            .partitions
            .remove(0);
        (part.error_code, part.preferred_read_replica.0)
    };
    wait_until("the referrals", || {
        [fetch(leader, 199), fetch(follower, 5), fetch(leader, 5)]
            == [(0, follower.cast_signed()), (0, leader.cast_signed()), (0, -1)]
    });
    crate::log_start::reassign(&cluster, "t", &[3]);
    assert_reads(&mut leader_client(&cluster, at), 0..200);
}

#[test]
fn a_restore_of_etcd_to_before_the_tiering_hides_no_record() {
    let bucket = scratch();
    let Some(mut cluster) = Members::start("a_restore_of_etcd_to_before_the_tiering", 3, |setup| {
        in_directory(patient(setup), bucket.path())
    }) else {
        return;
    };
    let at = create(
        &cluster,
        "--partitions 1 --config retention.ms=-1 --config commit.rule=quorum",
    );
    cluster.wait_in_sync(at.topic, 1);
    let backup = cluster.etcd.backup();
    wait_until("the change", || {
        cluster.brokers[0]
            .cli(
                &format!("topics alter t {TIERED}").split(' ').collect::<Vec<_>>(),
                b"",
            )
            .code
            == 0
    });
    let mut client = leader_client(&cluster, at);
    produce(&mut client, 0..30);
    await_local_start(&mut client, 30);
    cluster.etcd.kill();
    assert_reads(&mut client, 0..30);
    cluster.etcd.restore(&backup);
    wait_until("the recovery", || {
        cluster.record(at).is_some_and(|it| it.leader_epoch >= 1_000_000)
    });
    cluster.wait_in_sync(at.topic, 1);
    assert_reads(&mut leader_client(&cluster, at), 0..30);
    cluster.produce(1, "t", 0..1);
    await_local_start(&mut leader_client(&cluster, at), 31);
    cluster.node(1).run("topics delete t", "");
    wait_until("the deletion", || files(bucket.path(), "/partitions/").is_empty());
}

#[test]
fn a_topic_is_restored_from_the_bucket_alone_and_its_old_cluster_is_fenced() {
    let bucket = scratch();
    let Some(cluster) = Members::start("a_topic_is_restored", 3, |setup| {
        in_directory(patient(setup), bucket.path())
    }) else {
        return;
    };
    let (old, mut old_client) = filled(bucket.path(), 30, |setup| setup);
    let (restore, broker) = (
        format!("topics restore --holder-is-gone --url {}", url(bucket.path())),
        &cluster.brokers[0],
    );
    let preview = broker.run(&restore, "");
    assert!(
        preview.contains("Not in the bucket: ") && cluster.topic("t").is_none(),
        "{preview}"
    );
    assert_refused(
        broker,
        &format!("{restore} --execute --replication-factor 4"),
        "replication factor",
    );
    for state in ["restored", "present"] {
        let topic = &json(broker, &format!("{restore} --execute --replication-factor 3"))["topics"][0];
        assert!(
            topic["state"] == state && topic["partitions"][0]["end"] == 30,
            "{topic}"
        );
    }
    produce(&mut old_client, 30..40);
    wait_until("the old cluster's report", || {
        old.broker.output().contains("was restored into cluster")
    });
    old.broker.run("topics delete t", "");
    wait_until("its deletion", || {
        json(&old.broker, "topics list") == serde_json::json!([])
    });

    let mut client = leader_client(
        &cluster,
        partition(cluster.topic("t").expect("it is restored"), 0),
    );
    assert_reads(&mut client, 0..30);
    produce(&mut client, 30..50);
    await_local_start(&mut client, 50);
    drop(cluster);
    let mut last = Fixture::with(|setup| in_directory(setup, bucket.path()));
    last.broker.run(&format!("{restore} --execute"), "");
    for end in [50, 51] {
        assert_reads(&mut kafka(&last.broker), 0..end);
        produce(&mut kafka(&last.broker), end..end + 1);
        await_local_start(&mut kafka(&last.broker), end + 1);
        last.broker.kill_and_restart();
    }
}

/// A restore reuses the id of a topic that this cluster has deleted before.
#[test]
fn a_restored_topic_survives_a_restore_of_etcd() {
    let bucket = scratch();
    let change = |setup| super::grace::with_default_grace(in_directory(patient(setup), bucket.path()));
    let Some(mut cluster) = Members::start("a_restored_topic_survives", 1, change) else {
        return;
    };
    let at = create(&cluster, &format!("--partitions 1 {TIERED}"));
    let mut client = leader_client(&cluster, at);
    produce(&mut client, 0..20);
    await_local_start(&mut client, 20);
    cluster.brokers[0].run("topics delete t", "");
    let restore = super::restore::command("restore t --execute", bucket.path());
    wait_until("the restore", || {
        let words: Vec<_> = restore.split(' ').collect();
        cluster.brokers[0].cli(&words, b"").code == 0 && cluster.topic("t") == Some(at.topic)
    });
    assert_reads(&mut leader_client(&cluster, at), 0..20);

    let (backup, epoch) = (cluster.etcd.snapshot(), |it: &Members| {
        Some(it.record(at)?.leader_epoch)
    });
    let before = epoch(&cluster);
    let later = cluster.create("later", 1, &[]);
    cluster.etcd.restore(&backup);
    wait_until("the recovery", || {
        cluster.topic("later") == Some(later) && epoch(&cluster) > before && cluster.leader(at).is_some()
    });
    assert_reads(&mut leader_client(&cluster, at), 0..20);
    assert_eq!(
        json(&cluster.brokers[0], "recovery"),
        serde_json::json!({"held": []})
    );
}
