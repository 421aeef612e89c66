//! A drill, a failover and a return, as the manual gives them and with an operator's slips.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use ringfence_harness::transactions::{Producer, Protocol, Router};
use ringfence_tests::members::Members;
use ringfence_tests::mirror::{Mirror, wait_complete};
use ringfence_tests::process::{Broker, Setup, free_address, http_get, wait_until};
use serde_json::Value;

use crate::{Fixture, assert_refused, json};

const FAIL_OVER: &str = "mirror promote --topics .* --force --yes";

fn lines(prefix: &str, count: usize) -> String {
    (0..count).map(|it| format!("{prefix}{it}\n")).collect()
}

/// What the group has not read yet. It then commits that.
fn read_on(broker: &Broker, group: &str, topic: &str) -> String {
    broker.run(&format!("consume {topic} --group {group}"), "")
}

fn commit(broker: &Broker, group: &str, topic: &str, offset: u64) {
    let command = format!("groups reset-offsets {group} --topic {topic} --to {offset} --execute");
    broker.run(&command, "");
}

fn await_offset(broker: &Broker, group: &str, offset: u64) {
    wait_until("the copied offset", || {
        shown_json(broker, &["groups", "describe", group, "--json"])["partitions"][0]["offset"] == offset
    });
}

fn shown_json(broker: &Broker, args: &[&str]) -> Value {
    serde_json::from_slice(&broker.cli(args, b"").stdout).unwrap_or_default()
}

fn status(broker: &Broker) -> Value {
    shown_json(broker, &["mirror", "status", "--json"])
}

fn mirror_problems(broker: &Broker) -> usize {
    broker
        .admin("/api/v1/health")
        .matches("The mirror does not protect")
        .count()
}

fn transaction(brokers: &[Broker], id: &str, topic: &str) -> Producer {
    let mut producer = Producer::new(Router::to(brokers), id, Protocol::V2);
    producer.init(Duration::from_mins(10)).expect("an epoch");
    producer.send(topic, 0, id).expect("a record");
    producer
}

/// An application reads `payments` and writes `invoices`. In the drill it also leaves a transaction open.
fn begin_drill(there: &Broker, brokers: &[Broker]) -> Mirror {
    let here = &brokers[0];
    for topic in ["payments", "invoices"] {
        there.run(&format!("topics create {topic}"), "");
        there.run(&format!("produce {topic}"), &lines("a", 20));
    }
    commit(there, "invoicer", "payments", 10);
    commit(there, "moved", "invoices", 2);
    commit(there, "bystander", "payments", 20);
    let mirror = Mirror::start(there, here, &[]);
    await_offset(here, "invoicer", 10);
    wait_until("both copies", || status(here)["protected"] == true);
    wait_complete(here);
    assert_eq!(read_on(here, "moved", "invoices").lines().count(), 18);
    assert_refused(here, "mirror drill end", "no copy is in a drill");
    assert_refused(
        here,
        "mirror drill start --topics payments --topics invoice",
        "match no copy: invoice;",
    );
    here.run("mirror drill start --topics invoices --dry-run", "");
    assert_eq!(status(here)["protected"], true);

    here.run("mirror drill start --topics invoices", "");
    here.run("produce invoices", &lines("test", 7));
    transaction(brokers, "undecided", "invoices");
    assert_eq!(read_on(here, "invoicer", "payments").lines().count(), 10);
    for group in ["moved", "tester"] {
        commit(here, group, "invoices", 25);
    }
    for topic in ["payments", "invoices"] {
        there.run(&format!("produce {topic}"), &lines("b", 30));
    }
    commit(there, "invoicer", "payments", 15);
    assert_refused(here, "mirror status", "invoices");
    assert_eq!(status(here)["copies"][0]["state"], "drill");
    assert!(
        here.shown(&["mirror", "status"])
            .contains("committed here: moved;")
    );
    assert_refused(here, FAIL_OVER, "mirror drill end");
    assert_refused(here, "topics trim invoices --before 22 --execute", "copy");
    wait_until("one problem", || mirror_problems(here) == 1);
    mirror
}

fn end_drill_and_fail_over(source: Fixture, here: &Broker) {
    let preview = here.run("mirror drill end --dry-run", "");
    assert!(
        preview.contains("8 offset(s) of 'invoices'") && preview.contains("invoicer, moved, tester"),
        "{preview}"
    );
    let mut forgotten = Command::new(&here.setup.program)
        .args([
            "consume",
            "payments",
            "--follow",
            "--group",
            "bystander",
            "--bootstrap",
        ])
        .arg(here.setup.native.to_string())
        .stdout(Stdio::null())
        .spawn()
        .expect("a consumer");
    wait_until("the refusal", || {
        here.shown(&["mirror", "drill", "end", "--dry-run"])
            .contains("still have members: bystander")
    });
    let interrupt = Command::new("kill")
        .args(["-INT", &forgotten.id().to_string()])
        .status();
    assert!(interrupt.is_ok_and(|it| it.success()) && forgotten.wait().is_ok());
    here.run("mirror drill end --yes", "");
    assert_eq!(here.run("transactions list --open", ""), "");
    // The drill had read further than the source's group has.
    await_offset(here, "invoicer", 15);
    wait_complete(here);
    let verified = json(here, "mirror verify");
    assert_eq!([0, 1].map(|it| &verified["topics"][it]["equal"]), [50, 50]);
    assert!(!here.run("groups list", "").contains("tester"));
    wait_until("a clean bill", || mirror_problems(here) == 0);
    assert!(
        here.cli(&["produce", "invoices"], b"late\n")
            .stderr
            .contains("copy")
    );

    commit(&source.broker, "invoicer", "payments", 45);
    await_offset(here, "invoicer", 45);
    drop(source);
    assert_refused(here, "mirror promote --topics .*", "[source]");
    assert!(
        here.run(FAIL_OVER, "")
            .contains("--force waives the check [source]")
    );
    assert_eq!(read_on(here, "invoicer", "payments"), "b25\nb26\nb27\nb28\nb29\n");
    assert_eq!(read_on(here, "moved", "invoices"), lines("b", 30));
    here.run("produce invoices", "next\n");
    let expected = lines("a", 20) + &lines("b", 30) + "next\n";
    assert_eq!(here.run("consume invoices", ""), expected);
}

#[test]
fn a_drill_on_a_node_leaves_no_trace_despite_a_crash() {
    let (source, mut target) = (Fixture::new(), Fixture::new());
    let _mirror = begin_drill(&source.broker, std::slice::from_ref(&target.broker));
    target.broker.kill_and_restart();
    end_drill_and_fail_over(source, &target.broker);
}

#[test]
fn a_drill_on_a_cluster_leaves_no_trace_on_a_replica_that_missed_its_end() {
    let Some(mut members) = Members::start("second_site", 3, |it| it) else {
        return;
    };
    let source = Fixture::with(Setup::small);
    let _mirror = begin_drill(&source.broker, &members.brokers);
    assert!(members.node(3).stop().success());
    end_drill_and_fail_over(source, &members.brokers[0]);
    members.restart(3);
    let topic = members.topic("invoices").expect("it exists");
    members.wait_in_sync(topic, 1);
    let here = &members.brokers[0];
    let plan = r#"{"version":1,"partitions":[{"topic":"invoices","partition":0,"replicas":[3]}]}"#;
    here.run("reassign --execute --plan - --wait", plan);
    let all = here.run("consume invoices --isolation uncommitted", "");
    assert_eq!(all, lines("a", 20) + &lines("b", 30) + "next\n");
    assert!(!here.shown(&["cluster"]).contains("unclean"));
}

fn copied_bytes(metrics: std::net::SocketAddr) -> f64 {
    let (_, page) = http_get(metrics, "/metrics").expect("the mirror serves them");
    let value = page
        .lines()
        .find_map(|it| it.strip_prefix("ringfence_mirror_copied_bytes_total "));
    value.and_then(|it| it.parse().ok()).expect("it has that counter")
}

#[test]
fn a_return_copies_only_what_is_new_and_keeps_the_old_sites_records_until_told() {
    let sites = (Fixture::new(), Fixture::new());
    let (first, second) = (&sites.0.broker, &sites.1.broker);
    let (old, new) = (lines(&"o".repeat(1_000), 2_000), lines(&"n".repeat(1_000), 100));
    first.run("topics create orders", "");
    first.run("topics create quiet", "");
    first.run("produce orders", &old);
    for group in ["billing", "replay", "stayer"] {
        commit(first, group, "orders", 1_990);
    }
    let outward = Mirror::start(first, second, &[]);
    await_offset(second, "stayer", 1_990);
    wait_complete(second);
    let reverse = |from: &Broker| format!("mirror run --source {} --reverse", from.setup.kafka);
    Mirror::start(second, first, &["--reverse"]).wait_for("'orders' is not reversed");
    assert_refused(first, FAIL_OVER, "--bootstrap names the cluster with the copies");
    drop(outward);

    first.run("produce orders", &lines("lost", 5));
    let mut undecided = transaction(std::slice::from_ref(first), "undecided", "orders");
    commit(first, "billing", "orders", 2_004);
    commit(first, "stayer", "orders", 1_999);
    assert!(
        second
            .run(FAIL_OVER, "")
            .contains("--force waives the check [lag]")
    );
    assert_eq!(status(second)["promoted"][0]["only_at_source"], 6);
    second.run("produce orders", &new);
    commit(second, "billing", "orders", 2_098);
    commit(second, "replay", "orders", 3);
    Mirror::start(first, second, &["--reverse"]).wait_for("--reverse belongs to the other cluster");
    let forgetful = format!("mirror run --source {} --dry-run", second.setup.kafka);
    assert!(
        first
            .shown(&Vec::from_iter(forgetful.split(' ')))
            .contains("pass --reverse")
    );
    assert_refused(first, &reverse(second), "a transaction is open");
    undecided.abort().expect("an abort");
    let preview = first.run(&format!("{} --dry-run", reverse(second)), "");
    assert!(preview.contains("7 offset(s)"), "{preview}");

    let metrics = free_address();
    let options = ["--reverse", "--metrics-listen", &metrics.to_string()];
    let _homeward = Mirror::start(second, first, &options);
    wait_until("the verdicts", || {
        let copies = &status(first)["copies"];
        copies[0]["state"] == "diverged" && copies[1]["state"] == "complete"
    });
    assert_refused(
        first,
        "mirror promote --topics .*",
        "only this cluster has 7 offset(s)",
    );
    assert_refused(first, "mirror resync orders", "--yes");
    assert_eq!(first.run("consume orders --from 2000", ""), lines("lost", 5));
    first.run("mirror resync --diverged .* --yes", "");
    wait_complete(first);
    assert!(copied_bytes(metrics) <= 1.1 * new.len() as f64);
    assert_eq!(
        status(second)["promoted"][0]["state"],
        "promoted, and copied back"
    );

    first.run("mirror promote --topics .*", "");
    assert!(first.run("consume orders", "") == old + &new);
    let unread = ["billing", "replay", "stayer"].map(|it| read_on(first, it, "orders").lines().count());
    assert_eq!(unread, [2, 2_097, 101]);
    assert_refused(
        second,
        "mirror promote --topics .*",
        "run the mirror with --reverse",
    );

    // The second site protects the first again.
    first.run("produce orders", "home\n");
    let _outward = Mirror::start(first, second, &["--reverse"]);
    wait_complete(second);
    assert_eq!(json(second, "mirror verify")["topics"][0]["equal"], 2_101);
}

#[test]
fn groups_move_one_by_one_and_later_writes_to_the_source_are_reported() {
    let (source, target) = (Fixture::new(), Fixture::new());
    let (there, here) = (&source.broker, &target.broker);
    there.run("topics create orders", "");
    there.run("produce orders", &lines("a", 20));
    for group in ["early", "late", "left-out"] {
        commit(there, group, "orders", 5);
    }
    let _mirror = Mirror::start(there, here, &["--exclude-groups", "left-.*"]);
    await_offset(here, "early", 5);
    assert_eq!(read_on(here, "early", "orders").lines().count(), 15);
    commit(there, "late", "orders", 12);
    assert_refused(
        here,
        "mirror promote --topics orders --topics order",
        "match no topic here: order;",
    );
    let promoted = here.run("mirror promote --topics .*", "");
    assert!(promoted.contains("not selected, and get no offsets here: left-out"));
    assert!(promoted.contains("have moved, and keep the offsets that were committed here: early"));
    assert_eq!(read_on(here, "early", "orders"), "");
    assert_eq!(read_on(here, "late", "orders").lines().count(), 8);
    assert!(!here.run("groups list", "").contains("left-out"));

    here.run("mirror status", "");
    there.run("produce orders", "forgotten\n");
    assert!(here.shown(&["mirror", "status"]).contains("1 of 'orders'"));
    assert_refused(here, "mirror status", "1 problem(s)");
}

#[test]
fn a_return_restores_a_key_that_the_old_sites_own_records_have_compacted_away() {
    let sites = (
        Fixture::with(|it| it.config("log.cleaner.backoff.ms", "100")),
        Fixture::new(),
    );
    let (first, second) = (&sites.0.broker, &sites.1.broker);
    let state = || first.run("consume orders --format %k%v", "");
    first.run("topics create orders --config cleanup.policy=compact", "");
    first.run("produce orders --key-separator =", "a=1\nb=1\n");
    let outward = Mirror::start(first, second, &[]);
    wait_complete(second);
    drop(outward);
    second.run("mirror promote --topics .*", "");
    second.run("produce orders --key-separator =", "c=2\n");
    first.run("produce orders --key-separator =", "a=lost\n");
    first.run("topics alter orders --config max.compaction.lag.ms=1", "");
    wait_until("the compaction", || state() == "b1alost");

    let _homeward = Mirror::start(second, first, &["--reverse"]);
    wait_until("the verdict", || {
        status(first)["copies"][0]["state"] == "diverged"
    });
    first.run("mirror resync orders --yes", "");
    wait_complete(first);
    assert_eq!(state(), "a1b1c2");
}

#[test]
fn a_return_notices_that_the_old_site_was_restored_and_has_written_other_records() {
    let sites = (Fixture::new(), Fixture::new());
    let (mut first, second) = (sites.0.broker, &sites.1.broker);
    first.run("topics create orders", "");
    let (data, backup) = (first.setup.data.clone(), sites.0.dir.path().join("backup"));
    let copy = |from: &Path, to: &Path| {
        let done = Command::new("cp").arg("-aT").args([from, to]).status();
        assert!(done.expect("cp runs").success());
    };
    assert!(first.stop().success());
    copy(&data, &backup);
    first = first.setup.start();
    first.run("produce orders", "a\nb\n");
    let outward = Mirror::start(&first, second, &[]);
    wait_complete(second);
    drop(outward);
    assert!(first.stop().success());
    second.run(FAIL_OVER, "");

    std::fs::remove_dir_all(&data).expect("it exists");
    copy(&backup, &data);
    first = first.setup.start();
    first.run("produce orders", "x\ny\nz\n");
    let _homeward = Mirror::start(second, &first, &["--reverse"]);
    wait_until("the verdict", || {
        first
            .shown(&["mirror", "status"])
            .contains("only this cluster has 3 offset(s)")
    });
    first.run("mirror resync orders --yes", "");
    wait_complete(&first);
    assert_eq!(first.run("consume orders", ""), "a\nb\n");
}
