//! The commands as someone types them who knows kcat, rpk or Kafka's tools.

use ringfence_engine::formats::batch::BatchHeader;
use ringfence_tests::members::Members;
use ringfence_tests::process::{Broker, Setup, wait_until};
use serde_json::{Value, json};

use super::{Fixture, assert_refused, json, partition};

#[test]
fn habits_from_other_tools() {
    let f = Fixture::with(|setup| {
        setup
            .small()
            .text("authorizer.class.name", "StandardAuthorizer")
            .text("super.users", "User:ANONYMOUS")
    });
    topics_take_several_names(&f.broker);
    json_goes_in_as_it_is(&f.broker);
    a_tab_separates(&f.broker);
    odd_timestamps_get_a_warning(&f.broker);
    batches_are_compressed(&f);
    acls_are_listed_by_principal(&f.broker);
}

/// One field of each object in a list, between spaces.
fn column(list: &Value, field: &str) -> String {
    let cells = list.as_array().expect("a list").iter();
    Vec::from_iter(cells.map(|it| it[field].as_str().unwrap_or("-"))).join(" ")
}

/// What `produce` says on standard error.
fn remarks(broker: &Broker, flags: &str, input: &str) -> String {
    let command = format!("produce {flags}");
    let output = broker.cli(&command.split(' ').collect::<Vec<_>>(), input.as_bytes());
    assert_eq!(output.code, 0, "{output:?}");
    output.stderr
}

fn topics_take_several_names(broker: &Broker) {
    let names = |command| column(&json(broker, command), "name");
    assert_eq!(names("topics create y x y -p 2 -r 1"), "y x");
    assert_refused(
        broker,
        "topics create z -c retention.ms=1d segment.ms=1d",
        "nothing was done",
    );
    assert_refused(broker, "topics create x w", "1 of 2 failed: x");
    assert_eq!(names("topics list"), "w x y");
    assert_eq!(names("topics alter x y -c retention.ms=1d --dry-run"), "x y");
    assert_eq!(names("topics alter x y -c retention.ms=2d"), "x y");
    assert_eq!(names("topics add-partitions -t x -t y -p 3"), "x y");
    assert_eq!(names("topics describe y x"), "x y");
    let one = json(broker, "topics describe --topic y");
    assert_eq!(one["settings"]["retention.ms"]["value"], "172800000");
    assert_eq!(one["partitions"][2]["partition"], 2);
    assert_refused(broker, "topics describe x typo", "typo");
    assert_refused(broker, "topics delete w typo x y", "1 of 4 failed: typo");
    assert_eq!(json(broker, "topics list"), json!([]));
}

fn json_goes_in_as_it_is(broker: &Broker) {
    broker.run("topics create j -p 2", "");
    let printed = r#"{"partition":0,"offset":0,"timestamp":5,"value":"v"}"#;
    assert!(remarks(broker, "j -p 0 --json", printed).contains("add --input json"));
    let line = r#"{"key":7,"value":{"z":9.90, "a":[1e400]},"headers":{"z":"1","a":"2"}}"#;
    broker.run("produce -t j -p 1 --input json", &format!("{line}\n{line}\n"));
    assert_eq!(
        broker.run("consume j -p 1 -o -2 -n 1 -f %k|%v|%h", ""),
        r#"7|{"z":9.90, "a":[1e400]}|z=1,a=2"#
    );
    assert_eq!(
        broker.run("consume j -f json", ""),
        broker.run("consume j --json", "")
    );
    assert!(
        broker
            .shown(&["consume", "j", "-f", "yaml"])
            .contains("note: --format")
    );
}

fn a_tab_separates(broker: &Broker) {
    broker.run("topics create s -p 1", "");
    broker.run(r"produce s -K \t", "a\tone\\ttwo\n");
    assert!(remarks(broker, r"s -K \t", "b\\tone\ttwo\n").contains("note: "));
    assert_eq!(broker.run(r"consume s -K \t", ""), "a\tone\\ttwo\nb\tone\ttwo\n");
    assert_eq!(broker.run(r"consume s -K \\t -o 1", ""), "b\\tone\ttwo\n");
    let mixed = broker.cli(&["produce", "s", "-K", r"\t"], b"c\td\ne\\tf\n");
    assert!(mixed.stderr.contains("line 2 has no key separator"), "{mixed:?}");
}

fn odd_timestamps_get_a_warning(broker: &Broker) {
    for (topic, setting) in [
        ("week", "retention.ms=7d"),
        ("ever", "retention.ms=-1"),
        ("keys", "cleanup.policy=compact"),
        ("stamped", "message.timestamp.type=LogAppendTime"),
    ] {
        let any_time = format!("message.timestamp.after.max.ms={}", i64::MAX);
        broker.run(&format!("topics create {topic} -c {setting} -c {any_time}"), "");
    }
    for (topic, timestamp, warning) in [
        (
            "week",
            1_700_000_000_i64,
            Some("within seconds; it looks like seconds"),
        ),
        ("ever", 1_700_000_000, Some("Z; it looks like seconds")),
        ("week", 1_700_000_000_000, Some("retention of 7 days")),
        ("week", 1_700_000_000_000_000, Some("microseconds")),
        ("week", -1, None),
        ("ever", 1_700_000_000_000, None),
        ("keys", 1_700_000_000_000, None),
        ("stamped", 1_700_000_000, None),
    ] {
        let line = format!("{}\n", json!({"key": "k", "value": "v", "timestamp": timestamp}));
        let said = remarks(broker, &format!("{topic} --input json"), &line.repeat(2));
        assert!(
            said.matches("warning: line ").count() == warning.iter().len()
                && said.contains(warning.unwrap_or("2 of 2")),
            "{topic} {timestamp}: {said}"
        );
    }
}

fn batches_are_compressed(f: &Fixture) {
    // It fits only when it is compressed.
    let line = "x".repeat(5000) + "\n";
    for (number, codec) in (1..).zip(["gzip", "snappy", "lz4", "zstd"]) {
        f.broker.run(
            &format!("topics create {codec} -p 1 -c max.message.bytes=2000"),
            "",
        );
        f.broker.run(&format!("produce {codec} -z {codec}"), &line);
        assert_eq!(f.broker.run(&format!("consume {codec}"), ""), line);
        let mut native = f.connect();
        let topic = native.topic(codec).id;
        let log = native.read_all(partition(topic, 0), 0);
        assert_eq!(BatchHeader::parse(&log).expect("a batch").codec(), number);
    }
}

fn acls_are_listed_by_principal(broker: &Broker) {
    for rule in ["User:b --topic a", "User:a --topic c --topic b"] {
        broker.run(&format!("acls add --operation read --allow {rule}"), "");
    }
    assert_eq!(column(&json(broker, "acls list"), "name"), "b c a");
}

#[test]
fn the_lists_of_a_cluster_are_sorted() {
    let Some(mut cluster) = Members::start("the_lists_of_a_cluster_are_sorted", 2, Setup::small) else {
        return;
    };
    let broker = &*cluster.node(1);
    broker.run("topics create h c a f b g e d -p 1 -r 2", "");
    let sorted = "a b c d e f g h";
    wait_until("the topics", || {
        column(&json(broker, "topics list"), "name").len() == sorted.len()
    });
    for command in ["topics list", "topics describe"] {
        assert_eq!(column(&json(broker, command), "name"), sorted, "{command}");
    }
    assert_eq!(column(&json(broker, "cluster")["partitions"], "topic"), sorted);
    for entity in ["--user b", "--client-id z", "--user a --client-id y", "--user a"] {
        broker.run(&format!("quotas set {entity} --produce 1MiB"), "");
    }
    let quotas = json(broker, "quotas list");
    assert_eq!(
        [column(&quotas, "user"), column(&quotas, "client_id")],
        ["- a a b", "z - y -"]
    );
    cluster.node(2).kill();
    let broker = &*cluster.node(1);
    broker.run("topics delete h c a f b g e d", "");
    assert_eq!(
        column(&json(broker, "topics list"), "name"),
        sorted,
        "the pending deletions"
    );
}
