//! etcd's history is compacted, unless it may be somebody else's too.

use etcd_client::GetOptions;
use ringfence_tests::etcd::{Etcd, UNSYNCED};
use ringfence_tests::process::wait_until;

use super::{Fixture, PREFIX, broker, operate, with_auth};

const COMPACTIONS: &str = "ringfence_etcd_compactions_total";

/// Writes 3 MiB of history for one key of the cluster.
fn churn(etcd: &Etcd, user: Option<&str>) {
    operate(etcd, user, async |mut client| {
        for _ in 0..256 {
            client
                .put(format!("{PREFIX}churn"), vec![7; 12 << 10], None)
                .await?;
        }
        Ok(())
    });
}

fn has_history(etcd: &Etcd, user: Option<&str>) -> bool {
    let early = GetOptions::new().with_revision(2);
    operate(etcd, user, async |mut client| {
        Ok(client.get(PREFIX, Some(early)).await.is_ok())
    })
}

fn wait_for_advice(f: &Fixture) {
    wait_until("the advice to compact", || {
        f.broker.output().contains("--auto-compaction-retention")
    });
}

#[test]
fn more_is_written_than_the_quota_holds() {
    const QUOTA: u32 = 14 << 20;
    let args = [UNSYNCED, "--quota-backend-bytes", &QUOTA.to_string()];
    let Some(etcd) = Etcd::with("more_is_written_than_the_quota_holds", "http", &args) else {
        return;
    };
    let f = broker(&[&etcd], |setup| setup);
    for _ in 0..5 {
        let before = f.broker.metric(COMPACTIONS);
        churn(&etcd, None);
        wait_until("a compaction", || f.broker.metric(COMPACTIONS) > before);
    }
    assert!(!has_history(&etcd, None));
    let size = f.broker.metric("ringfence_etcd_db_bytes");
    assert!((1e6..f64::from(QUOTA)).contains(&size), "{size}");
    assert!(f.broker.metric("ringfence_etcd_db_in_use_bytes") > 0.0);
}

#[test]
fn a_shared_etcd_is_compacted_only_on_request() {
    let Some(etcd) = Etcd::start("a_shared_etcd_is_compacted_only_on_request") else {
        return;
    };
    operate(&etcd, None, async |mut client| {
        client.put("/other/key", "", None).await
    });
    churn(&etcd, None);
    let mut f = broker(&[&etcd], |setup| setup);
    wait_for_advice(&f);
    assert!(has_history(&etcd, None));
    f.broker.kill();
    let with = |mode| f.broker.setup.clone().config("etcd.compaction", mode);
    let (status, output) = with("\"yes\"").refused();
    assert!(
        !status.success() && output.contains("auto, always or never"),
        "{output}"
    );
    f.broker = with("\"always\"").start();
    wait_until("a compaction", || f.broker.metric(COMPACTIONS) > 0.0);
    assert!(!has_history(&etcd, None));
}

#[test]
fn an_etcd_whose_other_keys_are_hidden_counts_as_shared() {
    let Some((etcd, f)) = with_auth("an_etcd_whose_other_keys_are_hidden_counts_as_shared") else {
        return;
    };
    churn(&etcd, Some("root"));
    wait_for_advice(&f);
    assert!(has_history(&etcd, Some("root")));
}
