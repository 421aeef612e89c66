//! A topic's records across partitions: paging, searching and their limits.

use std::time::UNIX_EPOCH;

use ringfence_harness::members::Members;
use ringfence_harness::process::Broker;
use serde_json::{Value, json};

use super::{get, run, wait_for};
use crate::Fixture;

/// Follows the cursor to the end. Returns the keys, and the number of requests.
fn read_all(broker: &Broker, query: &str) -> (Vec<u32>, usize) {
    let (mut keys, mut cursor) = (Vec::new(), String::new());
    let key = |record: &Value| record["key"]["data"].as_str()?.parse::<u32>().ok();
    for requests in 1..200 {
        let page = get(broker, &format!("topic-records?topic=t&{query}{cursor}"));
        assert_eq!(page["errors"], json!([]));
        assert!(page["bytes_read"].as_u64() < Some(38 << 20), "{query}");
        keys.extend(
            page["records"]
                .as_array()
                .expect("records")
                .iter()
                .map(|record| key(record).expect("a key")),
        );
        match page["next"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return (keys, requests),
        }
    }
    panic!("{query} does not end");
}

fn produce(broker: &Broker, partition: u32, records: impl Iterator<Item = String>) {
    let command = format!("produce t --key-separator | --partition {partition}");
    run(broker, &command, records.collect::<String>().as_bytes());
}

#[test]
fn pages_hold_every_record_once_in_the_order_of_time() {
    let f = Fixture::with(|setup| setup.small_server());
    run(&f.broker, "topics create t --partitions 4", b"");
    for round in 0..9 {
        // Some batches are larger than a fetch.
        let value = "x".repeat(if round % 2 == 0 { 1 } else { 9000 });
        produce(
            &f.broker,
            round % 3,
            (0..10).map(|at| format!("{}|{value}\n", 10 * round + at)),
        );
    }
    let keys = |query: &str| read_all(&f.broker, query).0;
    assert_eq!(keys("order=oldest&limit=7"), Vec::from_iter(0..90));
    assert_eq!(keys("limit=7"), (0..90).rev().collect::<Vec<_>>());
    assert_eq!(keys("search=9&limit=2"), [89, 79, 69, 59, 49, 39, 29, 19, 9]);
    let time = &get(&f.broker, "topic-records?topic=t&search=40")["records"][0]["timestamp_ms"];
    assert_eq!(
        keys(&format!("order=oldest&time_ms={time}")),
        Vec::from_iter(40..90)
    );
    assert_eq!(
        keys(&format!("time_ms={time}")),
        (0..40).rev().collect::<Vec<_>>()
    );
    assert!(keys(&format!("order=oldest&time_ms={}", u64::MAX)).is_empty());
    assert_eq!(keys("partition=1&search=9&limit=2"), [79, 49, 19]);
    let page = get(&f.broker, &format!("records?topic=t&partition=1&time_ms={time}"));
    assert_eq!(page["records"][0]["key"]["data"], "40");
}

#[test]
fn a_search_pauses_at_its_budget_and_continues() {
    let f = Fixture::new();
    run(&f.broker, "topics create t --partitions 1", b"");
    // The text lies beyond the part of a value that is shown.
    let padding = "x".repeat(20_000);
    let tail = |key: u32| if key.is_multiple_of(1000) { "Needle" } else { "" };
    produce(
        &f.broker,
        0,
        (0..=2000).map(|key| format!("{key}|{padding}{}\n", tail(key))),
    );
    for (order, expected) in [("oldest", [0, 1000, 2000]), ("newest", [2000, 1000, 0])] {
        let (keys, requests) = read_all(&f.broker, &format!("search=nEEDLE&order={order}"));
        assert_eq!(keys, expected);
        assert!(requests > 1, "{order}");
    }
}

#[test]
fn an_offline_partition_is_named_and_keeps_its_position() {
    let Some(mut cluster) = Members::start("console_offline", 2, |setup| setup.small()) else {
        return;
    };
    run(cluster.node(1), "topics create t --replica-assignment 1,2", b"");
    produce(cluster.node(1), 0, (0..3).map(|key| format!("{key}|value\n")));
    cluster.node(2).stop();
    wait_for(
        cluster.node(1),
        "topic-records?topic=t&limit=1&cursor=3.5",
        |page| {
            page["records"][0]["offset"] == 2
                && page["next"] == "2.5"
                && page["errors"][0].to_string().contains("partition 1")
        },
    );
}

#[test]
fn every_record_of_a_page_of_transactions_is_labelled() {
    let f = Fixture::new();
    run(&f.broker, "topics create t --partitions 1", b"");
    for (label, count) in [("aborted", 5), ("visible", 15)] {
        let mut producer = crate::transaction_commands::begin(&f.broker, "a", "t", label);
        for _ in 1..count {
            producer.send("t", 0, label).expect("an acknowledgement");
        }
        if label == "aborted" {
            producer.abort().expect("an abort");
        } else {
            producer.commit().expect("a commit");
        }
    }
    wait_for(&f.broker, "topic-records?topic=t", |page| {
        let records = page["records"].as_array().expect("records");
        records.len() == 20 && records.iter().all(|it| it["visibility"] == it["value"]["data"])
    });
}

#[test]
fn a_time_finds_records_whose_timestamps_are_out_of_order() {
    let f = Fixture::new();
    run(&f.broker, "topics create t --partitions 1", b"");
    let start = UNIX_EPOCH.elapsed().expect("a clock").as_secs() - 3600;
    let ms = |second: u64| (start + second) * 1000;
    let seconds = [0, 10, 3000, 20, 30, 40].into_iter().chain(50..200).chain([5]);
    let lines =
        seconds.map(|at| json!({"key": at.to_string(), "value": "", "timestamp": ms(at)}).to_string());
    run(
        &f.broker,
        "produce t --input json",
        Vec::from_iter(lines).join("\n").as_bytes(),
    );
    let keys = |query: &str, second: u64| read_all(&f.broker, &format!("{query}&time_ms={}", ms(second))).0;
    assert_eq!(keys("limit=2", 45), [40, 30, 20, 10, 0]);
    assert_eq!(keys("from_end=true", 45), [5, 40, 30, 20, 10, 0]);
    assert_eq!(keys("order=oldest", 199), [3000, 199]);
}
