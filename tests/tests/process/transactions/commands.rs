//! `ringfence transactions`, `consume --isolation` and `dump`.

use kafka_protocol::ResponseError::ProducerFenced;
use ringfence_harness::transactions::Error;
use ringfence_tests::process::{cli, program};
use serde_json::{Value, json};

use super::*;

fn run_json(broker: &Broker, command: &str) -> Value {
    serde_json::from_str(&broker.run(&format!("{command} --json"), "")).expect("JSON")
}

#[track_caller]
fn assert_fails(broker: &Broker, args: &[&str], cause: &str) {
    let output = broker.cli(args, b"");
    assert!(output.code == 1 && output.stderr.contains(cause), "{output:?}");
}

/// Four transactions in a row; returns the open one.
fn write_history(broker: &Broker) -> Producer {
    begin(broker, "committed", Protocol::V1)
        .commit()
        .expect("a commit");
    wait_for_markers(broker);
    begin(broker, "aborted", Protocol::V2).abort().expect("an abort");
    wait_for_markers(broker);
    let open = begin(broker, "open", Protocol::V2);
    begin(broker, "later", Protocol::V2).commit().expect("a commit");
    wait_for_markers(broker);
    open
}

#[test]
fn the_commands_do_not_create_the_transactions_topic() {
    let f = start(|setup| setup);
    assert_eq!(run_json(&f.broker, "transactions list"), json!([]));
    for action in ["describe", "abort"] {
        assert_fails(&f.broker, &["transactions", action, "nobody"], "transactional id");
    }
    assert!(f.connect().topic("__transaction_state").error.is_some());
}

#[test]
fn list_describe_and_abort() {
    let f = start(|setup| setup.small_server());
    let (broker, mut open) = (&f.broker, write_history(&f.broker));
    let listed = broker.run("transactions list", "");
    let rows = listed
        .lines()
        .skip(1)
        .map(|row| row.split_whitespace().step_by(2).collect::<Vec<_>>().join(" "));
    assert_eq!(
        Vec::from_iter(rows),
        [
            "aborted CompleteAbort",
            "committed CompleteCommit",
            "later CompleteCommit",
            "open Ongoing"
        ]
    );
    assert_eq!(
        run_json(broker, "transactions list --open"),
        json!([{"transactional_id": "open", "producer_id": open.id(), "state": "Ongoing"}])
    );
    let described = run_json(broker, "transactions describe open");
    let expected = json!({
        "transactional_id": "open", "state": "Ongoing", "producer_id": open.id(), "producer_epoch": 0,
        "timeout_ms": 900_000, "started_ms": described["started_ms"].as_u64().unwrap(),
        "topics": [{"topic": TOPIC, "partitions": [0, 1]}],
    });
    assert_eq!(described, expected);
    let text = broker.run("transactions describe open", "");
    assert!(text.contains("Ongoing") && text.contains("orders  0"), "{text}");

    assert_fails(
        broker,
        &["transactions", "abort", "later"],
        "no transaction to abort",
    );
    assert_eq!(run_json(broker, "transactions abort open")["fenced"], true);
    assert_eq!(open.commit(), Err(Error::Broker(ProducerFenced)));
    assert_eq!(run_json(broker, "transactions list --open"), json!([]));
    assert_eq!([0, 1].map(|at| settled(broker, at)), [["committed", "later"]; 2]);
}

#[test]
fn an_abort_in_one_partition_aborts_the_whole_transaction() {
    for protocol in PROTOCOLS {
        let f = start(|setup| setup.small_server());
        let mut open = begin(&f.broker, "open", protocol);
        assert_eq!(abort_in_partition(&f.broker, &open, 0), 0);
        assert_eq!(open.commit(), Err(Error::Broker(ProducerFenced)));
        assert_eq!([0, 1].map(|at| settled(&f.broker, at)), [NOTHING; 2]);
    }
}

#[test]
fn consume_follows_the_isolation_level_and_prints_no_marker() {
    let f = start(|setup| setup);
    let mut open = write_history(&f.broker);
    let consume = |flags: &str| f.broker.run(&format!("consume orders --partition 0{flags}"), "");
    assert_eq!(
        consume(" --isolation uncommitted"),
        "committed\naborted\nopen\nlater\n"
    );
    for flags in ["", " --isolation committed", " --until end", " --until 100"] {
        assert_eq!(consume(flags), "committed\n", "{flags}");
    }
    open.commit().unwrap();
    begin(&f.broker, "last", Protocol::V1).abort().unwrap();
    wait_for_markers(&f.broker);
    assert_eq!(consume(" --isolation read_committed"), "committed\nopen\nlater\n");
    assert_eq!(consume(" --from 2"), "open\nlater\n");
    let grouped = || f.broker.run("consume orders --group g", "");
    assert_eq!([grouped(), grouped()].map(|it| it.lines().count()), [6, 0]);
}

#[test]
fn dump_shows_markers() {
    let mut f = start(|setup| setup);
    write_history(&f.broker);
    let log = format!("{}-0", f.connect().topic(TOPIC).id);
    assert!(f.broker.stop().success());
    let dump = |flag| {
        let output = cli(
            program(),
            &["dump", flag, f.broker.setup.data.to_str().unwrap()],
            b"",
        );
        assert_eq!(output.code, 0, "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    dump("--verify");
    assert!(dump("--records").contains("transactional=true marker=abort coordinator_epoch="));
    let items: Vec<_> = dump("--json")
        .lines()
        .map(|line| line.parse::<Value>().unwrap())
        .collect();
    let batches = items
        .iter()
        .filter(|it| it["transactional"] == true && it["file"].to_string().contains(&log));
    let kinds = Vec::from_iter(batches.map(|it| it["marker"].as_str().unwrap_or("data")));
    assert_eq!(
        kinds,
        ["data", "commit", "data", "abort", "data", "data", "commit"]
    );
}
