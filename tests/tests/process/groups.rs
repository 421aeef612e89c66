//! Consumer groups through the command line, on one node and on clusters.

use ringfence_tests::kafka::Client;
use ringfence_tests::members::Members;
use ringfence_tests::process::{Broker, wait_until};
use serde_json::Value;

use super::{Fixture, plain};

const OFFSETS: &str = "__consumer_offsets";

#[track_caller]
fn run(broker: &Broker, args: &[&str], code: i32) -> String {
    let output = broker.cli(args, b"");
    assert_eq!(output.code, code, "{args:?}: {}", output.stderr);
    if code == 0 { String::from_utf8(output.stdout).expect("text") } else { output.stderr }
}

#[track_caller]
fn json(broker: &Broker, args: &[&str]) -> Value {
    serde_json::from_str(&run(broker, &[args, &["--json"]].concat(), 0)).expect("JSON")
}

fn consume(broker: &Broker, group: &str, max: &str) -> String {
    run(broker, &["consume", "t", "--group", group, "--max", max], 0)
}

fn five_records() -> Fixture {
    let f = Fixture::with(|setup| {
        setup
            .small()
            .small_server()
            .config("group.lag.interval.ms", "100")
    });
    run(&f.broker, &["topics", "create", "t"], 0);
    assert_eq!(f.broker.cli(&["produce", "t"], b"a\nb\nc\nd\ne\n").code, 0);
    f
}

#[test]
fn a_group_resumes_shows_its_lag_and_is_reset_and_deleted() {
    let mut f = five_records();
    assert_eq!(consume(&f.broker, "g", "2"), "a\nb\n");
    f.broker.kill_and_restart();
    assert_eq!(json(&f.broker, &["groups", "list"])[0]["lag"], 3);
    assert_eq!(
        json(&f.broker, &["groups", "describe", "g"])["partitions"][0]["offset"],
        2
    );
    run(
        &f.broker,
        &["groups", "reset-offsets", "g", "--to", "beginning"],
        0,
    );
    for time in ["1796083200000", "1796083200", "20261201"] {
        let reset = ["groups", "reset-offsets", "g", "--to", time, "--execute"];
        assert!(run(&f.broker, &reset, 1).contains("past the end"));
    }
    assert_eq!(consume(&f.broker, "g", "9"), "c\nd\ne\n");
    for (to, expected) in [
        ("4", "e\n"),
        ("1000", ""),
        ("2001-01-01T00:00:00Z", "a\n"),
        ("2999-01-01T00:00:00Z", ""),
    ] {
        run(
            &f.broker,
            &["groups", "reset-offsets", "g", "--to", to, "--execute"],
            0,
        );
        assert_eq!(consume(&f.broker, "g", "1"), expected);
    }
    run(&f.broker, &["groups", "delete", "g"], 0);
    assert!(run(&f.broker, &["groups", "describe", "g"], 1).contains("does not exist"));
    assert!(f.broker.stop().success());
}

#[test]
fn lag_is_a_metric_and_a_group_id_stays_text() {
    let f = five_records();
    consume(&f.broker, "a\"b\\c\nd", "1");
    let lag = || f.broker.metric("ringfence_group_lag_records");
    wait_until("the lag", || {
        f.broker
            .admin("/metrics")
            .contains("ringfence_group_lag_records{")
    });
    let page = f.broker.admin("/metrics");
    assert!(
        page.contains(r#"ringfence_group_lag_records{group="a\"b\\c\nd",topic="t"} 4"#),
        "{page}"
    );
    assert_eq!(run(&f.broker, &["groups", "list"], 0).lines().count(), 2);
    run(&f.broker, &["topics", "delete", "t"], 0);
    wait_until("the end of the offsets", || lag() == 0.0);
}

#[test]
fn a_member_names_the_deleted_records_that_it_skips() {
    let f = five_records();
    f.broker.run(
        "groups reset-offsets g --type consumer --topic t --to 1 --execute",
        "",
    );
    f.broker.run("topics trim t --before 3 --execute", "");
    let output = f.broker.cli(&["consume", "t", "--group", "g", "--max", "1"], b"");
    assert!(
        output.code == 0 && output.stderr.contains("offsets 1 to 2 were deleted"),
        "{output:?}"
    );
}

#[test]
fn deleted_records_are_no_lag() {
    let f = five_records();
    let groups = ["consumer", "share"];
    for kind in groups {
        f.broker.run(
            &format!("groups reset-offsets {kind} --type {kind} --topic t --to 1 --execute"),
            "",
        );
    }
    for (start, lag) in [(3, 2), (5, 0)] {
        f.broker
            .run(&format!("topics trim t --before {start} --execute"), "");
        for (row, group) in groups.into_iter().enumerate() {
            assert_eq!(json(&f.broker, &["groups", "list"])[row]["lag"], lag);
            assert_eq!(
                json(&f.broker, &["groups", "describe", group])["partitions"][0]["lag"],
                lag
            );
            wait_until("the console", || {
                let page = f.broker.admin(&format!("/api/v1/group?id={group}"));
                serde_json::from_str::<Value>(&page).expect("JSON")["partitions"][0]["lag"] == lag
            });
            let line = format!("group_lag_records{{group=\"{group}\",topic=\"t\"}} {lag}\n");
            wait_until("the metric", || f.broker.admin("/metrics").contains(&line));
        }
    }
}

#[test]
fn partitions_without_a_committed_offset_count_in_full() {
    let f = five_records();
    let broker = &f.broker;
    broker.run("groups reset-offsets g --topic t --to 4 --execute", "");
    broker.run("topics add-partitions t --partitions 2", "");
    broker.run("produce t --partition 1", "x\ny\n");
    assert_eq!(json(broker, &["groups", "list"])[0]["lag"], 3);
    let described = json(broker, &["groups", "describe", "g"]);
    let shown: Value = serde_json::from_str(&broker.admin("/api/v1/group?id=g")).expect("JSON");
    for (group, offset) in [(&described, "offset"), (&shown, "committed")] {
        assert_eq!(group["lag"], 3, "{group}");
        assert_eq!(group["partitions"][1]["lag"], 2, "{group}");
        assert!(group["partitions"][1][offset].is_null(), "{group}");
    }
    let line = "group_lag_records{group=\"g\",topic=\"t\"} 3\n";
    wait_until("the metric", || broker.admin("/metrics").contains(line));
}

#[test]
fn clients_cannot_change_the_offsets_topic() {
    let f = five_records();
    run(&f.broker, &["topics", "create", OFFSETS], 1);
    consume(&f.broker, "g", "1");
    run(&f.broker, &["topics", "delete", OFFSETS], 1);
    run(
        &f.broker,
        &["topics", "alter", OFFSETS, "--config", "retention.ms=1"],
        1,
    );
    assert_eq!(f.broker.cli(&["produce", OFFSETS], b"x\n").code, 1);
    let mut kafka = Client::connect(f.broker.setup.kafka).expect("the broker listens");
    assert_eq!(kafka.produce(OFFSETS, 3, &plain(&[b"x"])).error_code, 17);
    assert_eq!(kafka.delete_records(OFFSETS, 3, -1).error_code, 17);
    assert_eq!(consume(&f.broker, "g", "1"), "b\n");
}

#[test]
fn commits_outlive_each_broker_of_a_cluster() {
    for size in 1..=3 {
        let Some(mut members) =
            Members::start("commits_outlive_each_broker_of_a_cluster", size, |setup| setup)
        else {
            return;
        };
        let topic = members.create("t", 1, &[]);
        members.produce(1, "t", 0..10);
        assert_eq!(consume(members.node(1), "g", "1"), "line 0\n");
        let offsets = members.topic(OFFSETS).expect("the first group creates it");
        for node in 1..=size {
            members.wait_in_sync(topic, 1);
            members.wait_in_sync(offsets, 50);
            members.node(node).kill();
            members.restart(node);
            assert_eq!(consume(members.node(node), "g", "1"), format!("line {node}\n"));
        }
    }
}
