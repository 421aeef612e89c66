//! Ringfence's own readers on a heavily cleaned log. `scripts/clients` runs Kafka's clients on the same one.

use ringfence_client::{Client, ClientConfig, Consumer, ConsumerConfig, StartAt, executor};
use ringfence_engine::formats::batch::BatchHeader;
use ringfence_engine::types::Offset;
use ringfence_harness::cleaned::{CleanedTopic, PARTITIONS, TOPIC};
use ringfence_harness::kafka::{self, FETCH_VERSION};
use ringfence_harness::keyed::{self, Keyed, TIME};
use ringfence_harness::native::From;
use ringfence_harness::process::Broker;
use serde_json::Value;

use super::{connect, dump, run};
use crate::{Fixture, console};

#[test]
fn every_reader_gets_the_survivors() {
    let mut f = Fixture::with(|setup| keyed::eager(setup.small().small_server()));
    let topic = CleanedTopic::create(&f.broker);
    for start in &topic.starts {
        executor::run(rust_client(&f.broker, &topic, *start)).expect("a runtime");
        command_line(&f.broker, &topic, *start);
        lookups_by_time(&f.broker, &topic, *start);
        for max_bytes in [1, 300, 1 << 20] {
            older_native_client(&f.broker, &topic, *start, max_bytes);
            kafka_fetches(&f.broker, &topic, *start, max_bytes);
        }
    }
    record_viewer(&f.broker, &topic);
    assert!(f.broker.stop().success());
    dump(&f.broker, &["--verify"], 0);
    let dumped = dump(&f.broker, &["--records"], 0);
    let shown = dumped
        .lines()
        .filter(|line| line.starts_with("  record ") && line.contains(" key=key-"));
    let expected = topic
        .survivors
        .iter()
        .filter(|record| record.key.starts_with("key-"));
    assert!(
        shown.count() >= expected.count() * PARTITIONS as usize,
        "{dumped}"
    );
}

async fn rust_client(broker: &Broker, topic: &CleanedTopic, start: u64) {
    let config = ClientConfig::new(&broker.setup.native.to_string());
    let client = Client::connect(config).await.expect("the broker listens");
    client.topic(TOPIC).await.expect("the topic exists");
    let config = ConsumerConfig {
        partition_max_bytes: 1,
        max_wait: std::time::Duration::ZERO,
        ..ConsumerConfig::default()
    };
    let mut consumer = Consumer::new(&client, config);
    for at in topic.partitions() {
        consumer
            .assign(at, StartAt::Offset(Offset(start)))
            .await
            .expect("a leader");
    }
    let (mut found, mut has_sparse) = (vec![Vec::new(); PARTITIONS as usize], false);
    let expected: Vec<String> = topic.from(start).iter().map(Keyed::line).collect();
    while found.iter().any(|lines| lines.last() != expected.last()) {
        let fetched = consumer.next().await.expect("readable batches");
        has_sparse |= keyed::headers(&fetched.batches)
            .iter()
            .any(BatchHeader::is_sparse);
        for record in fetched.records().map(|record| record.expect("a record")) {
            let [key, value] =
                [record.key, record.value].map(|it| it.map_or(keyed::NULL.into(), String::from_utf8_lossy));
            found[fetched.partition.index as usize].push(format!("{} {key} {value}", record.offset));
        }
    }
    assert_eq!(found, vec![expected; PARTITIONS as usize]);
    assert!(has_sparse, "it gets batches as they are stored");
}

fn command_line(broker: &Broker, topic: &CleanedTopic, start: u64) {
    let printed = run(broker, &format!("consume {TOPIC} --json --from {start}"), "", 0);
    let mut found = vec![Vec::new(); PARTITIONS as usize];
    for line in printed.lines() {
        let record: Value = serde_json::from_str(line).expect("JSON");
        found[record["partition"].as_u64().expect("a partition") as usize].push(Keyed {
            offset: record["offset"].as_u64().expect("an offset"),
            key: record["key"].as_str().expect("a key").to_owned(),
            value: record["value"].as_str().map(str::to_owned),
        });
    }
    assert_eq!(found, vec![topic.from(start); PARTITIONS as usize]);
}

fn lookups_by_time(broker: &Broker, topic: &CleanedTopic, start: u64) {
    let (mut native, first) = (connect(broker), topic.from(start)[0].offset);
    for at in topic.partitions() {
        let found = native.offset_at(at, TIME + start.cast_signed());
        let expected = (Some(Offset(first)), TIME + first.cast_signed());
        assert_eq!((found.offset, found.timestamp), expected, "{at} from {start}");
    }
}

/// It does not announce that it reads sparse batches.
fn older_native_client(broker: &Broker, topic: &CleanedTopic, start: u64, max_bytes: u32) {
    let (mut native, expected) = (connect(broker), topic.from(start));
    for at in topic.partitions() {
        let (mut next, mut found) = (start, Vec::new());
        while found.last() != expected.last() {
            let from = From {
                max_bytes,
                ..From::offset(at, next)
            };
            let pieces = native.fetch(from).expect("a response").records;
            let bytes: Vec<u8> = pieces.iter().flat_map(|piece| piece.to_vec()).collect();
            let headers = keyed::headers(&bytes);
            assert!((headers[0].base_offset.0..headers[0].next_offset().0).contains(&next));
            assert!(
                headers
                    .windows(2)
                    .all(|pair| pair[0].next_offset() == pair[1].base_offset)
            );
            assert!(!headers.iter().any(BatchHeader::is_sparse));
            found.extend(
                keyed::records(&bytes)
                    .into_iter()
                    .filter(|record| record.offset >= next),
            );
            next = headers[headers.len() - 1].next_offset().0;
        }
        assert_eq!(found, expected);
    }
}

/// All partitions share one small response, which must never hold just empty batches for any of them.
fn kafka_fetches(broker: &Broker, topic: &CleanedTopic, start: u64, max_bytes: u32) {
    let mut client = kafka::Client::connect(broker.setup.kafka).expect("the broker listens");
    let (mut next, mut found) = (
        [start; PARTITIONS as usize],
        vec![Vec::new(); PARTITIONS as usize],
    );
    let expected = topic.from(start);
    while found.iter().any(|records| records.last() != expected.last()) {
        let positions: Vec<(i32, i64)> = (0..).zip(next.map(u64::cast_signed)).collect();
        let request = kafka::fetch_request(TOPIC, &positions).with_max_bytes(max_bytes.cast_signed());
        let (response, before) = (client.call(FETCH_VERSION, &request).expect("a response"), next);
        for part in &response.responses[0].partitions {
            let (index, bytes) = (
                part.partition_index as usize,
                part.records.as_deref().unwrap_or_default(),
            );
            let Some(last) = keyed::headers(bytes).pop() else {
                continue;
            };
            let records = keyed::records(bytes);
            assert!(
                !records.is_empty(),
                "partition {index} at {}, {max_bytes} bytes",
                next[index]
            );
            found[index].extend(records.into_iter().filter(|record| record.offset >= next[index]));
            next[index] = last.next_offset().0;
        }
        assert_ne!(next, before);
    }
    assert_eq!(found, vec![expected; PARTITIONS as usize]);
}

/// Pages are full and adjacent in both directions.
fn record_viewer(broker: &Broker, topic: &CleanedTopic) {
    const LIMIT: usize = 4;
    let page = |position: &str| {
        let page = console::get(
            broker,
            &format!("records?topic={TOPIC}&partition=4&limit={LIMIT}{position}"),
        );
        let text = |payload: &Value| payload["data"].as_str().map(str::to_owned);
        let records = page["records"]
            .as_array()
            .expect("a list")
            .iter()
            .map(|record| Keyed {
                offset: record["offset"].as_u64().expect("an offset"),
                key: text(&record["key"]).expect("a key"),
                value: text(&record["value"]),
            });
        (records.collect::<Vec<_>>(), page["next"].clone())
    };
    let mut next = Value::from(0);
    for expected in topic.survivors.chunks(LIMIT) {
        let records;
        (records, next) = page(&format!("&offset={next}"));
        assert_eq!(records, expected);
    }
    let mut before = String::new();
    for expected in topic.survivors.rchunks(LIMIT) {
        assert_eq!(page(&before).0, expected);
        before = format!("&before={}", expected[0].offset);
    }
    assert_eq!(page(&before).0, []);
}
