//! Copying, slicing and trimming records, a group's offsets and settings, and `cluster` on a terminal.

use ringfence_tests::process::Broker;
use serde_json::{Value, json};

use super::setting_effects::on_terminal;
use super::{Fixture, assert_refused, json};

#[test]
fn daily_commands() {
    let f = Fixture::new();
    copies_are_exact(&f.broker);
    bad_input_names_its_line(&f.broker);
    f.broker
        .run("topics create t --partitions 2 --config retention.ms=-1", "");
    let days = (0..4).map(|day| {
        format!(
            "{}\n",
            json!({"value": day.to_string(), "timestamp": day * 86_400_000})
        )
    });
    f.broker.run(
        "produce t --partition 0 --input json",
        &(String::from_iter(days) + r#"{"value":"4"}"#),
    );
    ranges_end_where_they_say(&f.broker);
    offsets_shift_and_go(&f.broker);
    groups_have_settings(&f.broker);
    trimming_needs_execute(&f.broker);
    only_a_terminal_gets_folded_partitions(&f.broker);
}

fn copies_are_exact(broker: &Broker) {
    let headers =
        json!([{"key": "h", "value": null}, {"key": "h", "value": ""}, {"key": "", "value_hex": "80"}]);
    let records = [
        json!({"partition": 1, "offset": 0, "timestamp": 1000, "key": null, "value": ""}),
        json!({"partition": 1, "offset": 1, "timestamp": -1, "key": "", "value": null, "headers": headers}),
        json!({"partition": 1, "offset": 2, "timestamp": 0, "key_hex": "ff00", "value": "é\n\0"}),
    ];
    let mut lines = String::from_iter(records.iter().map(|it| format!("{it}\r\n\n")));
    for topic in ["a", "b"] {
        broker.run(
            &format!("topics create {topic} --partitions 3 --config retention.ms=-1"),
            "",
        );
        broker.run(&format!("produce {topic} --input json --keep-partitions"), &lines);
        lines = broker.run(&format!("consume {topic} --json"), "");
        assert_eq!(
            lines
                .lines()
                .map(|it| it.parse::<Value>().expect("JSON"))
                .collect::<Vec<_>>(),
            records
        );
    }
    assert_eq!(
        broker.run(
            r"consume b --null-marker N -f %t%p@%o|%I|%k{hex}|%K|%v{base64}|%h{hex}\x21%%\n",
            ""
        ),
        "b1@0|1970-01-01T00:00:01.000Z|N|-1||!%\nb1@1|-1||0|N|h=N,h=,=80!%\nb1@2|1970-01-01T00:00:00.000Z|ff00|2|w6kKAA==|!%\n"
    );
    broker.run("topics create one --partitions 1 --config retention.ms=-1", "");
    broker.run("produce one --input json", &lines);
    broker.run("produce one --key k -H a=b=c -H a= -H n=N --null-marker N", "v\n");
    assert_eq!(
        broker.run("consume one --from 3 --null-marker ? -f %k:%s:%h", ""),
        "k:v:a=b=c,a=,n=?"
    );
}

fn bad_input_names_its_line(broker: &Broker) {
    broker.run("topics create c --partitions 1 --config cleanup.policy=compact --config message.timestamp.after.max.ms=1h", "");
    let good = r#"{"key":"k","value":"v"}"#;
    let cases = [
        ("text", "one object per line"),
        (r#"{"key":"k"}"#, "`value` is missing"),
        (r#"{"vaule":"v"}"#, "unknown field"),
        (r#"{"value_hex":"abc"}"#, "hexadecimal"),
        (r#"{"value":"v","partition":1}"#, "names partition 1"),
        (r#"{"value":"v"}"#, "key"),
        (
            r#"{"key":"k","value":"v","timestamp":9000000000000}"#,
            "TIMESTAMP",
        ),
    ];
    for (bad, cause) in cases {
        let output = broker.cli(
            &["produce", "c", "--input", "json", "--keep-partitions"],
            format!("{good}\n\n{bad}\n{good}\n").as_bytes(),
        );
        let parts = ["line 3 ", cause, "; 1 record(s) were written"];
        assert!(
            output.code == 1 && parts.iter().all(|it| output.stderr.contains(it)),
            "{output:?}"
        );
    }
    assert_eq!(json(broker, "consume c --from -1")["offset"], cases.len() - 1);
}

fn ranges_end_where_they_say(broker: &Broker) {
    for (range, expected) in [
        ("--until 2", "01"),
        ("--until 99", "01234"),
        ("--from -3 --until -1", "23"),
        ("--from 1970-01-02 --until 1970-01-04", "12"),
        ("--from -1h", "4"),
        ("--until -1h --follow", "0123"),
        ("--until 3 --isolation committed", "012"),
        ("--group g --until 2", "01"),
        ("--group g --until 1", ""),
        ("--group g --until 3", "2"),
    ] {
        assert_eq!(
            broker.run(&format!("consume t -f %v {range}"), ""),
            expected,
            "{range}"
        );
    }
    assert_refused(broker, "consume t --from -1h --until -2h", "swap them");
    assert_refused(broker, "consume t -f %z", "after %");
}

fn offsets_shift_and_go(broker: &Broker) {
    broker.run(
        "groups reset-offsets s --type share --topic t --to 3 --execute",
        "",
    );
    for group in ["g", "s"] {
        broker.run(
            &format!("groups reset-offsets {group} --topic one --to 1 --execute"),
            "",
        );
        let offset = || {
            let partitions = &json(broker, &format!("groups describe {group}"))["partitions"];
            assert_eq!(partitions[0]["offset"], 1, "the other topic is untouched");
            partitions[1]["offset"].as_i64()
        };
        for (action, flags, expected) in [
            ("reset", "--shift-by -1", Some(3)),
            ("reset", "--shift-by -1 --execute", Some(2)),
            ("reset", "--shift-by -3 --execute", Some(0)),
            ("reset", "--to -1h --execute", Some(4)),
            ("reset", "--shift-by 9223372036854775807 --execute", Some(5)),
            ("delete", "--json", Some(5)),
            ("delete", "--execute", None),
        ] {
            broker.run(&format!("groups {action}-offsets {group} --topic t {flags}"), "");
            assert_eq!(offset(), expected, "{group} {action} {flags}");
        }
    }
    assert_refused(
        broker,
        "groups reset-offsets typo --topic t --shift-by 1 --execute",
        "does not exist",
    );
    assert_refused(broker, "groups delete-offsets typo --topic t", "does not exist");
}

fn groups_have_settings(broker: &Broker) {
    let key = "share.record.lock.duration.ms";
    for (edit, value, source) in [
        (format!("--set {key}=20s"), "20000", "group"),
        (format!("--unset {key}"), "30000", "default"),
    ] {
        broker.run(&format!("groups config w {edit}"), "");
        let shown = json(broker, "groups config w");
        assert!(
            shown["settings"]
                .as_array()
                .expect("a list")
                .contains(&json!({"key": key, "value": value, "source": source})),
            "{shown}"
        );
    }
    assert_refused(broker, "groups config w --set typo=1", "not a setting");
}

fn trimming_needs_execute(broker: &Broker) {
    assert_refused(
        broker,
        "topics trim t --before 2 --execute",
        "past the end 0 of partition 1",
    );
    assert_refused(broker, "topics trim c --before end", "only compacted");
    for (flags, left) in [
        ("end", "01234"),
        ("1 --partition 0 --execute", "1234"),
        ("-3 --execute", "234"),
        ("0 --execute", "234"),
        ("-1h --execute", "4"),
        ("end --execute", ""),
    ] {
        broker.run(&format!("topics trim t --before {flags}"), "");
        assert_eq!(broker.run("consume t -f %v", ""), left, "{flags}");
    }
}

fn only_a_terminal_gets_folded_partitions(broker: &Broker) {
    let (_, folded) = on_terminal(broker, "cluster", "");
    assert!(
        folded.starts_with("no problems")
            && folded.contains("internal partition(s): ok")
            && !folded.contains("IN-SYNC"),
        "{folded}"
    );
    assert!(
        on_terminal(broker, "cluster --all", "")
            .1
            .contains("__consumer_offsets")
    );
    let piped = broker.run("cluster", "");
    assert!(
        piped.starts_with("cluster ") && piped.contains("__consumer_offsets"),
        "{piped}"
    );
}
