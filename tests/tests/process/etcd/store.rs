//! The metadata store on its own.

use std::assert_matches;
use std::time::Duration;

use ringfence_core::metadata::{Commit, MetadataError, MetadataStore, Transaction, Version};
use ringfence_core::settings::etcd::EtcdConfig;
use ringfence_server::store::etcd::{Campaign, Etcd as Store};
use ringfence_tests::etcd::{Blocking, Etcd, UNSYNCED};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::run;

#[test]
fn three_times_the_records_take_no_more_pages() {
    let Some(etcd) = Etcd::start("three_times_the_records_take_no_more_pages") else {
        return;
    };
    let mut store = Blocking::connect(&etcd.config()).unwrap();
    let pages = [0..30, 30..90].map(|hundreds| {
        for hundred in hundreds.clone() {
            let mut transaction = Transaction::default();
            (0..100).for_each(|key| transaction.put(format!("{hundred}/{key}"), vec![7; 1000]));
            assert_matches!(store.commit(transaction), Ok(Commit::Applied(_)));
        }
        let before = etcd.responses("Range", "OK");
        assert_eq!(store.list("").unwrap().len(), 100 * hundreds.end);
        etcd.responses("Range", "OK") - before
    });
    assert_eq!(pages, [9, 9]);
}

#[test]
fn a_watch_leaves_a_frozen_member() {
    /// HTTP/2 pings alone take 9 s to notice it.
    const BEFORE_THE_PING: Duration = Duration::from_secs(8);
    let Some(mut members) = Etcd::cluster("a_watch_leaves_a_frozen_member", 3) else {
        return;
    };
    members.sort_by_key(Etcd::is_leader);
    let config = EtcdConfig::new(members.iter().map(|etcd| etcd.address.to_string()).collect());
    run(async {
        let other = Store::connect(&members[2].config()).await.unwrap();
        let mut news = Store::connect(&config).await.unwrap().watch_controller();
        assert_eq!(news.recv().await, Some(None));
        let Ok(Campaign::Won(term)) = other.campaign(Duration::from_secs(600), b"other").await else {
            panic!("there is no other candidate");
        };
        assert!(news.recv().await.unwrap().is_some());
        members[0].pause();
        other.resign(term).await.unwrap();
        assert_eq!(timeout(BEFORE_THE_PING, news.recv()).await, Ok(Some(None)));
        let watchers = |etcd: &Etcd| etcd.metric("etcd_debugging_mvcc_watcher_total");
        while members[1..].iter().map(watchers).sum::<u64>() == 0 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
}

#[test]
fn a_connection_that_was_silently_lost_fails_one_call() {
    let Some(etcd) = Etcd::start("a_connection_that_was_silently_lost_fails_one_call") else {
        return;
    };
    let relay = ringfence_harness::relay::Relay::to(etcd.address);
    let store = Blocking::connect(&EtcdConfig::new(vec![relay.address.to_string()])).unwrap();
    assert!(store.list("").is_ok());
    // Later bytes of that connection queue behind the delayed ones.
    relay.delay(Duration::from_secs(60));
    assert!(store.list("").is_err());
    relay.delay(Duration::ZERO);
    assert!(store.list("").is_ok());
}

/// Fills etcd with concurrent commits and compares each result with what it holds; how many were reported as refused.
async fn overfill(etcd: &Etcd) -> u64 {
    let store = Store::connect(&etcd.config()).await.expect("etcd serves");
    let mut commits = JoinSet::new();
    for number in 0..300 {
        let (store, key) = (store.clone(), number.to_string());
        let mut transaction = Transaction::default();
        transaction.put(&key, vec![7; 2000]);
        if number % 2 == 0 {
            transaction.guard(&key, Version(0));
        }
        commits.spawn_local(async move { (key, store.commit(transaction, None).await) });
    }
    let mut refused = 0;
    for (key, result) in commits.join_all().await {
        let stored = store.read(&key).await.expect("reads go on");
        let expected = stored.map(|found| Commit::Applied(found.version));
        assert_eq!(result, expected.ok_or(MetadataError::Full), "key {key}");
        refused += u64::from(result.is_err());
    }
    refused
}

#[test]
fn a_commit_that_meets_the_quota_reports_what_happened() {
    let args = [
        UNSYNCED,
        "--quota-backend-bytes",
        "200000",
        "--backend-batch-limit",
        "1",
    ];
    // Whether a commit falls between etcd's two checks is a race.
    for _ in 0..20 {
        let Some(etcd) = Etcd::with(
            "a_commit_that_meets_the_quota_reports_what_happened",
            "http",
            &args,
        ) else {
            return;
        };
        let refused = run(overfill(&etcd));
        if etcd.responses("Txn", "ResourceExhausted") > refused {
            return;
        }
    }
    panic!("etcd never applied a commit that it answered with NOSPACE");
}
