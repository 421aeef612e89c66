//! A broker of a staging cluster, which was made from copies of production's disks, gets production's etcd.

use std::process::Command;

use ringfence_tests::etcd::Etcd;
use ringfence_tests::members::Members;
use ringfence_tests::process::{Broker, Setup, scratch, wait_until};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{partition, plain};

const TOPICS: [&str; 3] = ["deleted", "inheriting", "shortened"];

/// One broker each. Staging has deleted a topic, and shortened the retention of another and the default.
struct Sites {
    production: Members,
    staging: Setup,
    _folder: TempDir,
}

impl Sites {
    fn new(test: &str) -> Option<Sites> {
        let often = |setup: Setup| setup.config("log.retention.check.interval.ms", "100");
        let mut production = Members::start(test, 1, |setup| often(setup).config("log.retention.ms", "-1"))?;
        for name in TOPICS {
            production.wait_in_sync(production.create(name, 1, &[]), 1);
            let at = partition(production.topic(name)?, 0);
            wait_until("an acknowledgement", || {
                let mut client = crate::log_start::leader_client(&production, at);
                client.produce(name, 0, &plain(&[b"old"])).error_code == 0
            });
        }
        let (folder, etcd) = (scratch(), Etcd::start(test)?);
        let mut staging = Setup::new(folder.path()).small_server();
        staging.config.clone_from(&production.node(1).setup.config);
        assert!(production.node(1).stop().success());
        let mut copy = Command::new("cp");
        let status = copy
            .arg("-aT")
            .args([&production.node(1).setup.data, &staging.data])
            .status();
        assert!(status.is_ok_and(|status| status.success()));
        production.restart(1);

        let own_etcd = staging
            .clone()
            .text("metadata.store", format!("etcd://{}", etcd.address));
        let mut broker = own_etcd.args(&["--recover-metadata"]).start();
        wait_until("the staging copy", || records(&broker, "deleted") == "old\n");
        broker.run("topics delete deleted", "");
        broker.run("topics alter shortened --config retention.ms=1d", "");
        broker.run("config set log.retention.ms=2d", "");
        assert!(broker.stop().success());
        Some(Sites {
            production,
            staging,
            _folder: folder,
        })
    }
}

fn records(broker: &Broker, topic: &str) -> String {
    String::from_utf8_lossy(&broker.cli(&["consume", topic, "--from", "beginning"], b"").stdout).into_owned()
}

fn held(broker: &Broker) -> Value {
    serde_json::from_str(&broker.run("recovery --json", "")).expect("JSON")
}

#[test]
fn a_refused_clone_changes_nothing() {
    let Some(sites) = Sites::new("refused clone") else {
        return;
    };
    let (production, before) = (&sites.production.brokers[0], sites.production.etcd.changes());
    let (status, output) = sites.staging.refused();
    assert_eq!(status.code(), Some(73), "{output}");
    assert_eq!(sites.production.etcd.changes(), before);
    for topic in TOPICS {
        assert_eq!(records(production, topic), "old\n");
    }
    assert_eq!(held(production), json!({"held": []}));
}

#[test]
fn a_clone_that_nothing_refutes_deletes_only_what_an_operator_confirms() {
    let Some(mut sites) = Sites::new("merged clone") else {
        return;
    };
    assert!(sites.production.node(1).stop().success());
    let mut clone = sites.staging.start();
    wait_until("the merge", || {
        held(&clone)["held"].as_array().is_some_and(|it| it.len() == 3)
    });
    assert!(clone.stop().success());

    sites.production.restart(1);
    let production = &sites.production.brokers[0];
    for topic in TOPICS {
        // Its directory is older than the one that the controller saw last.
        wait_until("the records", || {
            let _ = production.cli(
                &["elect", "--type", "unclean", "--topic", topic, "--confirm"],
                b"",
            );
            records(production, topic) == "old\n"
        });
    }
    assert!(production.shown(&["cluster"]).contains("ringfence recovery"));
    let report = held(production);
    assert_eq!(report["held"][0]["deletes_topic"], true, "{report}");
    assert_eq!(
        report["held"][2]["settings"],
        json!({"retention.ms": "86400000"}),
        "{report}"
    );
    let deleted: Vec<_> = report["deletes"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|it| &it["records"])
        .collect();
    assert_eq!(deleted, [1, 1, 1], "{report}");

    production.run("recovery inheriting --discard", "");
    production.run("recovery --confirm", "");
    assert_eq!(held(production), json!({"held": []}));
    assert_eq!(sites.production.topic("deleted"), None);
    wait_until("the confirmed retention", || {
        records(production, "shortened").is_empty()
    });
    assert_eq!(records(production, "inheriting"), "old\n");
}
