//! Each state in which a cluster cannot fail over is shown, and its brokers stay ready.

use std::time::Duration;

use etcd_client::{AlarmAction, AlarmOptions, AlarmType, CompactionOptions, DeleteOptions, Permission};
use ringfence_core::metadata::records::{RESTORED, Tombstone, encode, tombstone_key};
use ringfence_engine::types::TopicId;
use ringfence_tests::etcd::{Etcd, UNSYNCED};
use ringfence_tests::process::{http_get, wait_until};

use super::{Fixture, PASSWORD, PREFIX, broker, operate, with_auth};

/// Between two looks at a page; the broker probes far less often.
const PAUSE: Duration = Duration::from_millis(50);

#[track_caller]
fn wait_blocked(f: &Fixture, reason: &str) {
    let line = format!("cannot fail over ({reason})");
    let sample = format!("ringfence_failover_blocked{{reason=\"{reason}\"}} 1");
    wait_until(&line, || {
        std::thread::sleep(PAUSE);
        f.broker.admin("/readyz").contains(&line)
            && f.broker.admin("/metrics").contains(&sample)
            && f.broker.shown(&["cluster"]).contains(&line)
    });
}

/// Waits until nothing is shown, and has the controller write something.
#[track_caller]
fn check_healthy(f: &Fixture, topic: &str) {
    wait_until("a cluster that can fail over", || {
        std::thread::sleep(PAUSE);
        f.broker.admin("/readyz") == "ok\n"
            && f.broker.metric("ringfence_failover_blocked") == 0.0
            && !f.broker.shown(&["cluster"]).contains("cannot fail over")
    });
    let created = f.broker.cli(&["topics", "create", topic], b"");
    assert_eq!(created.code, 0, "{}", created.stderr);
}

#[test]
fn an_etcd_without_quorum_or_members_is_shown() {
    let Some(mut members) = Etcd::cluster("an_etcd_without_quorum_or_members_is_shown", 2) else {
        return;
    };
    let mut f = broker(&[&members[0], &members[1]], |setup| setup);
    members[1].kill();
    wait_blocked(&f, "etcd_no_quorum");
    members[0].kill();
    wait_blocked(&f, "etcd_unavailable");
    wait_blocked(&f, "no_controller");
    f.broker.kill();
    f.broker = f.broker.setup.spawn().unwrap();
    wait_until(
        "a starting broker that names the cause",
        || matches!(http_get(f.broker.setup.admin, "/readyz"), Ok((503, why)) if why.contains("etcd at")),
    );
}

#[test]
fn a_full_etcd_is_shown_until_its_operator_makes_room() {
    let args = [UNSYNCED, "--quota-backend-bytes", "2000000"];
    let Some(etcd) = Etcd::with(
        "a_full_etcd_is_shown_until_its_operator_makes_room",
        "http",
        &args,
    ) else {
        return;
    };
    let f = broker(&[&etcd], |setup| setup.config("etcd.compaction", "\"never\""));
    operate(&etcd, None, async |mut client| {
        while client.put(PREFIX, vec![7; 100_000], None).await.is_ok() {}
        Ok(())
    });
    wait_blocked(&f, "etcd_full");
    operate(&etcd, None, async |mut client| {
        let revision = client.status().await?.header().unwrap().revision();
        client
            .compact(revision, Some(CompactionOptions::new().with_physical()))
            .await?;
        client.defragment().await?;
        for alarm in client
            .alarm(AlarmAction::Get, AlarmType::None, None)
            .await?
            .alarms()
        {
            let mut member = AlarmOptions::new();
            member.with_member(alarm.member_id());
            client
                .alarm(AlarmAction::Deactivate, alarm.alarm(), Some(member))
                .await?;
        }
        Ok(())
    });
    check_healthy(&f, "after");
}

#[test]
fn an_etcd_that_lost_the_records_is_shown() {
    let Some(etcd) = Etcd::start("an_etcd_that_lost_the_records_is_shown") else {
        return;
    };
    let f = broker(&[&etcd], |setup| setup);
    operate(&etcd, None, async |mut client| {
        client
            .delete(PREFIX, Some(DeleteOptions::new().with_prefix()))
            .await
    });
    wait_blocked(&f, "metadata_lost");
}

#[test]
fn a_new_etcd_user_does_not_lock_the_controller_out() {
    let Some((etcd, f)) = with_auth("a_new_etcd_user_does_not_lock_the_controller_out") else {
        return;
    };
    for user in ["ann", "bob"] {
        operate(&etcd, Some("root"), async |mut client| {
            client.user_add(user, PASSWORD, None).await
        });
        check_healthy(&f, user);
    }
    let output = f.broker.output();
    assert!(!output.contains("is old"), "{output}");
}

#[test]
fn lost_permissions_and_a_changed_password_are_shown() {
    let Some((etcd, f)) = with_auth("lost_permissions_and_a_changed_password_are_shown") else {
        return;
    };
    let grant = |permission: Permission| {
        operate(&etcd, Some("root"), async |mut client| {
            client
                .role_grant_permission("broker", permission.with_prefix())
                .await
        });
    };
    grant(Permission::read(PREFIX));
    wait_blocked(&f, "etcd_denied");
    grant(Permission::read_write(PREFIX));
    check_healthy(&f, "after");
    operate(&etcd, Some("root"), async |mut client| {
        client.user_change_password("broker", "other").await
    });
    wait_blocked(&f, "etcd_denied");
}

/// A controller removed a deleted topic's partitions but not its tombstone. Removing them again raises no revision.
#[test]
fn a_repeated_removal_is_not_taken_for_a_restored_etcd() {
    let Some(etcd) = Etcd::start("a_repeated_removal_is_not_taken_for_a_restored_etcd") else {
        return;
    };
    let key = format!("{PREFIX}{}", tombstone_key(TopicId([1; 16])));
    let tombstone = Tombstone {
        name: "gone".into(),
        partitions: 100_000,
        deleted_ms: 0,
        replicas: Vec::new(),
    };
    operate(&etcd, None, async |mut client| {
        client.put(&*key, encode(tombstone), None).await
    });
    let f = broker(&[&etcd], |setup| setup);
    let exists = |key: &str| operate(&etcd, None, async |mut client| client.get(key, None).await).count() > 0;
    wait_until("the end of the deletion", || !exists(&key));
    check_healthy(&f, "after");
    assert!(!exists(&format!("{PREFIX}{RESTORED}")));
}
