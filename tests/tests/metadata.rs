//! Metadata stores: the file of a single node and a real etcd.

use std::assert_matches;
use std::future::Future;
use std::path::Path;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use ringfence_client::executor;
use ringfence_core::metadata::memory::Memory;
use ringfence_core::metadata::records::{CONTROLLER, CONTROLLER_EPOCH};
use ringfence_core::metadata::{Commit, MetadataError, Transaction, Version};
use ringfence_core::settings::etcd::{EtcdConfig, EtcdUser};
use ringfence_protocol::connection::security::EtcdTls;
use ringfence_protocol::native::ControllerEpoch;
use ringfence_server::store::embedded::Embedded;
use ringfence_server::store::etcd::{
    Campaign, Controller, Etcd, Leadership, MAX_BYTES, MAX_OPERATIONS, Renewal,
};
use ringfence_tests::conformance;
use ringfence_tests::etcd::{Blocking, Etcd as Process};
use ringfence_tests::process::{PATIENCE, own_address, scratch};
use tokio::sync::mpsc::Receiver;
use tokio::time::timeout;

/// Long enough that no lease ends during a test that does not want it.
const LONG: Duration = Duration::from_secs(600);

/// Runs a test as the control thread runs: on one thread.
fn run<T>(test: impl Future<Output = T>) -> T {
    executor::run(async { timeout(PATIENCE, test).await.expect("the test ends") }).expect("a runtime")
}

async fn connect(etcd: &Process) -> Etcd {
    Etcd::connect(&etcd.config()).await.expect("etcd answers")
}

#[track_caller]
fn won(outcome: Result<Campaign, MetadataError>) -> Leadership {
    match outcome.expect("etcd answers") {
        Campaign::Won(leadership) => leadership,
        Campaign::Lost(other) => panic!("{other:?} is the controller"),
    }
}

fn put(key: &str, value: &[u8]) -> Transaction {
    let mut transaction = Transaction::default();
    transaction.put(key, value.to_vec());
    transaction
}

async fn next(news: &mut Receiver<Option<Controller>>) -> Option<Vec<u8>> {
    let news = news.recv().await.expect("the watch goes on");
    news.map(|controller| controller.value)
}

#[test]
fn the_file_conforms() {
    let dir = scratch();
    let mut store = Embedded::open(&dir.path().join("metadata.redb")).unwrap();
    conformance::check(&mut store);
}

/// Simulated clusters would else find other faults than real ones have.
#[test]
fn the_simulators_store_conforms() {
    conformance::check(&mut Memory::default());
}

#[test]
fn etcd_conforms() {
    let Some(etcd) = Process::start("etcd_conforms") else {
        return;
    };
    let mut store = Blocking::connect(&etcd.config()).unwrap();
    conformance::check(&mut store);
}

#[test]
fn one_of_two_candidates_wins() {
    let Some(etcd) = Process::start("one_of_two_candidates_wins") else {
        return;
    };
    run(async {
        let (a, b) = (connect(&etcd).await, connect(&etcd).await);
        let (first, second) = tokio::join!(a.campaign(LONG, b"a"), b.campaign(LONG, b"b"));
        let (leadership, other, winner) = match (first.unwrap(), second.unwrap()) {
            (Campaign::Won(leadership), Campaign::Lost(other)) => (leadership, other, b"a"),
            (Campaign::Lost(other), Campaign::Won(leadership)) => (leadership, other, b"b"),
            both => panic!("{both:?}"),
        };
        assert_eq!(other.value, winner);
        assert_eq!(other.create_revision, leadership.create_revision);
        assert_eq!(leadership.epoch, ControllerEpoch(1));
        assert!(leadership.ttl >= LONG);
        assert_eq!(a.renew(&leadership).await, Ok(Renewal::Renewed));
        assert_eq!(b.controller().await, Ok(Some(other)));
        a.resign(leadership.clone()).await.unwrap();
        a.resign(leadership).await.expect("twice is as good as once");
        assert_eq!(b.controller().await, Ok(None));
        let next = won(b.campaign(LONG, b"b").await);
        assert_eq!(next.epoch, ControllerEpoch(2));
    });
}

#[test]
fn a_reign_ends_with_its_lease() {
    let Some(etcd) = Process::start("a_reign_ends_with_its_lease") else {
        return;
    };
    run(async {
        let store = connect(&etcd).await;
        let mut news = store.watch_controller();
        assert_eq!(next(&mut news).await, None);
        let old = won(store.campaign(Duration::from_secs(1), b"old").await);
        assert_eq!(next(&mut news).await, Some(b"old".to_vec()));
        assert_eq!(next(&mut news).await, None, "nobody renewed it");
        assert_eq!(store.renew(&old).await, Ok(Renewal::Gone));
        let late = store.commit(put("k", b"late"), Some(&old)).await;
        assert_eq!(late, Err(MetadataError::Deposed));
        assert_eq!(store.read("k").await, Ok(None));
    });
}

#[test]
fn a_deposed_controller_changes_nothing() {
    let Some(etcd) = Process::start("a_deposed_controller_changes_nothing") else {
        return;
    };
    run(async {
        let store = connect(&etcd).await;
        let old = won(store.campaign(LONG, b"old").await);
        let applied = store.commit(put("k", b"old"), Some(&old)).await;
        let Ok(Commit::Applied(version)) = applied else {
            panic!("{applied:?}");
        };
        assert_eq!(store.depose(Version(old.create_revision.0 - 1)).await, Ok(false));
        assert_eq!(store.depose(old.create_revision).await, Ok(true));
        let refused = Err(MetadataError::Deposed);
        assert_eq!(store.commit(put("k", b"late"), Some(&old)).await, refused);
        let new = won(store.campaign(LONG, b"new").await);
        assert!(new.epoch > old.epoch);
        assert_eq!(store.commit(put("k", b"late"), Some(&old)).await, refused);
        assert_eq!(store.depose(old.create_revision).await, Ok(false));
        // Its lease is still good, its reign is not. And the end of the lease does not touch the new one.
        assert_eq!(store.renew(&old).await, Ok(Renewal::Renewed));
        store.resign(old).await.unwrap();
        assert_eq!(store.read("k").await.unwrap().unwrap().version, version);
        let mut change = put("k", b"new");
        change.guard("k", Version(version.0 - 1));
        let conflict = Commit::Conflict { key: "k".into() };
        assert_eq!(store.commit(change.clone(), Some(&new)).await, Ok(conflict));
        change.guards[0].1 = version;
        let applied = store.commit(change, Some(&new)).await;
        assert_matches!(applied, Ok(Commit::Applied(_)));
    });
}

#[test]
fn a_lease_that_witnesses_end_cannot_be_renewed() {
    let Some(etcd) = Process::start("a_lease_that_witnesses_end") else {
        return;
    };
    run(async {
        let store = connect(&etcd).await;
        let old = won(store.campaign(LONG, b"old").await);
        assert_eq!(store.end_lease(old.epoch).await, Ok(true));
        assert_eq!(store.renew(&old).await, Ok(Renewal::Gone));
        assert_eq!(store.end_lease(old.epoch).await, Ok(false));
        let new = won(store.campaign(LONG, b"new").await);
        assert_eq!(store.end_lease(old.epoch).await, Ok(false), "a late witness");
        assert_eq!(store.renew(&new).await, Ok(Renewal::Renewed));
    });
}

#[test]
fn a_watch_outlives_a_restart_of_etcd() {
    let Some(mut etcd) = Process::start("a_watch_outlives_a_restart_of_etcd") else {
        return;
    };
    run(async {
        let store = connect(&etcd).await;
        let first = won(store.campaign(LONG, b"first").await);
        let mut news = store.watch_controller();
        assert_eq!(next(&mut news).await, Some(b"first".to_vec()));
        etcd.restart();
        // By now the watch has ended; what it missed it reads.
        let store = connect(&etcd).await;
        assert_eq!(store.renew(&first).await, Ok(Renewal::Renewed), "leases survive");
        store.resign(first).await.unwrap();
        won(store.campaign(LONG, b"second").await);
        let mut seen = next(&mut news).await;
        if seen.is_none() {
            seen = next(&mut news).await;
        }
        assert_eq!(seen, Some(b"second".to_vec()));
    });
}

#[test]
fn a_watch_outlives_a_compaction() {
    let Some(etcd) = Process::start("a_watch_outlives_a_compaction") else {
        return;
    };
    run(async {
        let store = connect(&etcd).await;
        let before = store.snapshot().await.unwrap().revision;
        for name in [b"1", b"2"] {
            let reign = won(store.campaign(LONG, name).await);
            store.resign(reign).await.unwrap();
        }
        let reign = won(store.campaign(LONG, b"3").await);
        let mut all = store.watch_controller_after(before);
        for expected in [Some(b"1"), None, Some(b"2"), None, Some(b"3")] {
            assert_eq!(next(&mut all).await, expected.map(|name| name.to_vec()));
        }
        compact(&etcd, reign.create_revision).await;
        let mut late = store.watch_controller_after(before);
        assert_eq!(
            next(&mut late).await,
            Some(b"3".to_vec()),
            "etcd forgot the others"
        );
        store.resign(reign).await.unwrap();
        assert_eq!(next(&mut late).await, None);
        assert_eq!(next(&mut all).await, None);
    });
}

async fn compact(etcd: &Process, revision: Version) {
    let revision = i64::try_from(revision.0).expect("a revision of etcd");
    client(etcd)
        .await
        .compact(revision, None)
        .await
        .expect("etcd compacts");
}

async fn client(etcd: &Process) -> etcd_client::Client {
    let endpoint = etcd.address.to_string();
    etcd_client::Client::connect([endpoint], None)
        .await
        .expect("an address")
}

#[test]
fn silence_is_an_error_in_time() {
    let Some(etcd) = Process::start("silence_is_an_error_in_time") else {
        return;
    };
    let mut config = etcd.config();
    config.timeout = Duration::from_millis(300);
    run(async {
        let store = connect(&etcd).await;
        let hasty = loop {
            if let Ok(hasty) = Etcd::connect(&config).await {
                break hasty;
            }
        };
        etcd.pause();
        // Each of these ends; how fast is up to the machine, so only the test's own limit is checked.
        let unknown = hasty.commit(put("k", b"1"), None).await;
        assert_matches!(unknown, Err(MetadataError::Storage(_)));
        assert_matches!(hasty.read("k").await, Err(MetadataError::Storage(_)));
        assert_matches!(hasty.snapshot().await, Err(MetadataError::Storage(_)));
        assert_matches!(hasty.campaign(LONG, b"x").await, Err(MetadataError::Storage(_)));
        assert_matches!(Etcd::connect(&config).await, Err(MetadataError::Storage(_)));
        etcd.resume();
        assert!(store.read("k").await.is_ok(), "a pause is no end");
        let applied = store.commit(put("k", b"2"), None).await;
        assert_matches!(applied, Ok(Commit::Applied(_)));
    });
}

#[test]
fn a_member_that_is_down_is_passed_over() {
    let Some(etcd) = Process::start("a_member_that_is_down_is_passed_over") else {
        return;
    };
    let Some(mut gone) = Process::start("a_member_that_is_down_is_passed_over") else {
        return;
    };
    gone.kill();
    let config = EtcdConfig::new(vec![gone.address.to_string(), etcd.address.to_string()]);
    run(async {
        let store = Etcd::connect(&config).await.unwrap();
        for round in 0..20u8 {
            let applied = store.commit(put("k", &[round]), None).await;
            assert_matches!(applied, Ok(Commit::Applied(_)));
            assert_eq!(store.read("k").await.unwrap().unwrap().value, [round]);
        }
        let nobody = Etcd::connect(&EtcdConfig::new(vec![gone.address.to_string()])).await;
        let error = nobody.unwrap_err().to_string();
        assert!(
            error.contains(&gone.address.to_string()) && error.contains("refused"),
            "{error}"
        );
    });
}

#[test]
fn a_listing_is_of_one_moment() {
    const RECORDS: u64 = 3000;
    let Some(etcd) = Process::start("a_listing_is_of_one_moment") else {
        return;
    };
    run(async {
        let store = connect(&etcd).await;
        // All records hold the number of the round that wrote them, and a round is many transactions from first to last.
        let write = async |round: u64| {
            let keys: Vec<u64> = (0..RECORDS).collect();
            for part in keys.chunks(100) {
                let mut transaction = Transaction::default();
                for key in part {
                    transaction.put(format!("r/{key:04}"), round.to_le_bytes().repeat(256));
                }
                let applied = store.commit(transaction, None).await;
                assert_matches!(applied, Ok(Commit::Applied(_)));
            }
        };
        write(0).await;
        let writing = async {
            for round in 1..6 {
                write(round).await;
            }
        };
        let listing = async {
            for _ in 0..6 {
                let found = store.snapshot().await.unwrap();
                assert_eq!(found.records.len() as u64, RECORDS);
                let rounds = found.records.iter().map(|(_, record)| {
                    assert!(record.version <= found.revision && record.value.len() == 2048);
                    u64::from_le_bytes(record.value[..8].try_into().unwrap())
                });
                // In one moment the records before some point are one round ahead of the others.
                let rounds: Vec<u64> = rounds.collect();
                assert!(rounds.is_sorted_by(|a, b| a >= b), "{rounds:?}");
                assert!(rounds[0] - rounds[rounds.len() - 1] <= 1);
            }
        };
        tokio::join!(writing, listing);
    });
}

#[test]
fn too_much_at_once_is_said_before_it_is_sent() {
    let Some(etcd) = Process::start("too_much_at_once_is_said_before_it_is_sent") else {
        return;
    };
    run(async {
        let store = connect(&etcd).await;
        let reign = won(store.campaign(LONG, b"me").await);
        let mut most = Transaction::default();
        for i in 0..MAX_OPERATIONS {
            most.put(format!("{i:03}"), vec![7; MAX_BYTES / MAX_OPERATIONS - 9]);
            most.guard(format!("{i:03}"), Version(0));
        }
        let error = store.commit(most.clone(), Some(&reign)).await;
        assert_matches!(error, Err(MetadataError::TooLarge { operations: 129, .. }));
        most.guards.pop();
        let applied = store.commit(most, Some(&reign)).await;
        assert_matches!(applied, Ok(Commit::Applied(_)));
        let error = store.commit(put("k", &vec![0; MAX_BYTES]), None).await;
        assert_matches!(error, Err(MetadataError::TooLarge { operations: 1, .. }));
        let found = store.snapshot().await.unwrap().records;
        assert_eq!(found.len(), MAX_OPERATIONS + 2);
        assert_eq!(found[MAX_OPERATIONS].0, CONTROLLER);
        assert_eq!(found[MAX_OPERATIONS + 1].0, CONTROLLER_EPOCH);
    });
}

#[test]
fn no_space_is_a_state_of_its_own() {
    let quota = ["--quota-backend-bytes", "3000000"];
    let Some(etcd) = Process::with("no_space_is_a_state_of_its_own", "http", &quota) else {
        return;
    };
    run(async {
        let store = connect(&etcd).await;
        // etcd counts what it has written to its file, so a little more than the quota gets in.
        let mut last = 0;
        let full = loop {
            match store.commit(put(&last.to_string(), &[1; 500_000]), None).await {
                Ok(_) => last += 1,
                Err(error) => break error,
            }
        };
        assert_eq!(full, MetadataError::Full);
        assert!(store.read("0").await.unwrap().is_some(), "reads go on");
        assert_eq!(store.read(&last.to_string()).await, Ok(None));
        assert_eq!(store.campaign(LONG, b"x").await, Err(MetadataError::Full));
    });
}

fn new_key() -> KeyPair {
    KeyPair::generate().expect("the kernel has random numbers")
}

/// Files of an authority and of a certificate that it gave this process's address.
fn certificates(folder: &Path) -> EtcdTls {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, new_key()).expect("a certificate");
    let key = new_key();
    let params = CertificateParams::new([own_address().to_string()]).expect("an address");
    let certificate = params.signed_by(&key, &authority).expect("a certificate");
    let write = |name: &str, text: String| {
        let path = folder.join(name);
        std::fs::write(&path, text).expect("the scratch folder is writable");
        path
    };
    let identity = (
        write("cert.pem", certificate.pem()),
        write("key.pem", key.serialize_pem()),
    );
    EtcdTls {
        ca: write("ca.pem", authority.pem()),
        identity: Some(identity),
    }
}

#[test]
fn both_sides_show_their_certificates() {
    let dir = scratch();
    let tls = certificates(dir.path());
    let (certificate, key) = tls.identity.clone().unwrap();
    let files = [&tls.ca, &certificate, &key].map(|path| path.display().to_string());
    let args = [
        "--trusted-ca-file",
        &files[0],
        "--cert-file",
        &files[1],
        "--key-file",
        &files[2],
    ];
    let args = [&args[..], &["--client-cert-auth"]].concat();
    let Some(etcd) = Process::with("both_sides_show_their_certificates", "https", &args) else {
        return;
    };
    run(async {
        let check = async |tls: Option<EtcdTls>| {
            let config = EtcdConfig { tls, ..etcd.config() };
            let store = Etcd::connect(&config).await?;
            store.commit(put("k", b"v"), None).await
        };
        let applied = check(Some(tls.clone())).await;
        assert_matches!(applied, Ok(Commit::Applied(_)));
        let ca = tls.ca.clone();
        let anonymous = check(Some(EtcdTls { ca, identity: None })).await;
        assert_matches!(anonymous, Err(MetadataError::Storage(_)));
        assert_matches!(check(None).await, Err(MetadataError::Storage(_)));
        let other = scratch();
        let stranger = check(Some(certificates(other.path())))
            .await
            .unwrap_err()
            .to_string();
        assert!(stranger.contains("certificate"), "{stranger}");
    });
}

#[test]
fn a_user_stays_known() {
    let Some(mut etcd) = Process::start("a_user_stays_known") else {
        return;
    };
    run(async {
        let mut admin = client(&etcd).await;
        admin.user_add("root", "secret", None).await.unwrap();
        admin.role_add("root").await.unwrap();
        admin.user_grant_role("root", "root").await.unwrap();
        admin.auth_enable().await.unwrap();
        assert!(
            Etcd::connect(&etcd.config()).await.is_err(),
            "nobody in particular"
        );
        let mut config = etcd.config();
        config.user = Some(EtcdUser {
            name: "root".into(),
            password: "wrong".into(),
        });
        let wrong = Etcd::connect(&config).await.unwrap_err().to_string();
        assert!(wrong.contains("authentication failed"), "{wrong}");
        config.user = Some(EtcdUser {
            name: "root".into(),
            password: "secret".into(),
        });
        let store = Etcd::connect(&config).await.unwrap();
        // etcd forgets who was let in.
        etcd.restart();
        assert_eq!(store.read("k").await, Ok(None));
        let applied = store.commit(put("k", b"v"), None).await;
        assert_matches!(applied, Ok(Commit::Applied(_)));
    });
}
