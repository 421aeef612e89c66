//! Batch validation and producer state, through both protocols.

use std::time::{SystemTime, UNIX_EPOCH};

use kafka_protocol::messages::ProduceRequest;
use ringfence_engine::formats::batch::{BatchBuilder, HEADER_BYTES, NewRecord, compress};
use ringfence_protocol::error::WireError;
use ringfence_tests::batch::{self, Producer, at};
use ringfence_tests::kafka::{Client, EARLIEST, LATEST, PRODUCE_VERSION, produce_request};
use ringfence_tests::process::wait_until;

use super::{Fixture, partition, plain, setup, values};

const MAX_TIMESTAMP: i64 = -3;
const DAY_MS: i64 = 86_400_000;

fn kafka(fixture: &Fixture) -> Client {
    Client::connect(fixture.broker.setup.kafka).expect("the broker listens")
}

fn now_ms() -> i64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .expect("after 1970")
        .as_millis() as i64
}

/// A batch whose max timestamp is unset, as older Sarama sends it.
fn without_max(codec: u16, times: impl IntoIterator<Item = i64>) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    for timestamp in times {
        builder
            .push(NewRecord {
                timestamp,
                ..NewRecord::default()
            })
            .expect("it fits");
    }
    let mut bytes = builder.finish().expect("records");
    batch::put(&mut bytes, at::MAX_TIMESTAMP, &(-1i64).to_be_bytes());
    compress(&bytes, codec).expect("a known codec")
}

fn from_producer(id: i64, sequence: i32) -> Vec<u8> {
    batch::build(
        &[b"value"],
        now_ms(),
        Producer {
            id,
            epoch: 0,
            sequence,
        },
    )
}

#[test]
fn bad_content_under_a_good_checksum_is_refused() {
    let fixture = Fixture::new();
    let (mut native, mut client) = (fixture.connect(), kafka(&fixture));
    let settings = [
        ("message.timestamp.after.max.ms", "3600000"),
        ("retention.ms", "-1"),
    ];
    let p = partition(native.create_topic("t", 1, &settings).expect("a topic"), 0);
    assert_eq!(native.produce(p, &plain(&[b"before"])), Ok(0));
    for codec in 0..=4 {
        let good = without_max(codec, [1, 2, 3]);
        let body = &good[HEADER_BYTES..];
        for (bad, error) in [
            (
                batch::compressed(codec as i16, 3, &body[..body.len() - 4]),
                WireError::InvalidRecord,
            ),
            (batch::compressed(codec as i16, 1, body), WireError::InvalidRecord),
            (batch::compressed(codec as i16, 4, body), WireError::InvalidRecord),
            (
                without_max(codec, [1, now_ms() + DAY_MS, 3]),
                WireError::InvalidTimestamp,
            ),
        ] {
            assert_eq!(native.produce(p, &bad), Err(error), "codec {codec}");
            assert_eq!(
                client.produce("t", 0, &bad).error_code,
                error.code(),
                "codec {codec}"
            );
        }
    }
    assert_eq!(native.produce(p, &plain(&[b"after"])), Ok(1));
    assert_eq!(values(&mut native, p), [&b"before"[..], b"after"]);
}

#[test]
fn lookups_are_exact_when_the_max_timestamp_is_unset() {
    let mut fixture = Fixture::new();
    let mut client = kafka(&fixture);
    assert_eq!(client.create_topic("t", 5, 1, &[]).error_code, 0);
    let start = now_ms() - 60_000;
    for codec in 0..=4 {
        for first in [0, 10, 20] {
            let bytes = without_max(codec, (first..first + 10).map(|offset| start + 1_000 * offset));
            assert_eq!(client.produce("t", codec.into(), &bytes).base_offset, first);
        }
    }
    fixture.broker.kill_and_restart();
    let mut client = kafka(&fixture);
    for index in 0..=4 {
        for offset in 0..30 {
            assert_eq!(
                client.list_offsets("t", index, start + 1_000 * offset).offset,
                offset
            );
        }
        assert_eq!(client.list_offsets("t", index, MAX_TIMESTAMP).offset, 29);
        assert!(batch::are_whole(
            &client.fetch("t", index, 0).records.expect("records")
        ));
    }
}

#[test]
fn an_old_first_record_does_not_expire_its_batch() {
    let fixture = Fixture::new();
    let mut client = kafka(&fixture);
    assert_eq!(
        client
            .create_topic("t", 2, 1, &[("retention.ms", "604800000")])
            .error_code,
        0
    );
    let old = now_ms() - 8 * DAY_MS;
    assert_eq!(
        client
            .produce("t", 0, &without_max(1, [old, now_ms()]))
            .error_code,
        0
    );
    assert_eq!(client.produce("t", 1, &without_max(1, [old, old])).error_code, 0);
    let log_start = |index| kafka(&fixture).list_offsets("t", index, EARLIEST).offset;
    wait_until("retention has run", || log_start(1) == 2);
    assert_eq!(log_start(0), 0);
}

#[test]
fn batches_stored_without_validation_are_served_with_it() {
    let mut fixture = Fixture::with(|setup| setup.config("log.validate.compressed.batches", "false"));
    let mut client = kafka(&fixture);
    assert_eq!(
        client
            .create_topic("t", 1, 1, &[("retention.ms", "-1")])
            .error_code,
        0
    );
    let garbage = batch::compressed(1, 3, b"not gzip");
    assert_eq!(client.produce("t", 0, &garbage).error_code, 0);
    fixture.broker.kill();
    fixture.broker = setup(&fixture.dir).start();
    let mut client = kafka(&fixture);
    assert_eq!(
        client.fetch("t", 0, 0).records.expect("records")[at::CRC..],
        garbage[at::CRC..]
    );
    assert_eq!(client.list_offsets("t", 0, 1).offset, 0);
    assert_eq!(
        client.produce("t", 0, &garbage).error_code,
        WireError::InvalidRecord.code()
    );
}

#[test]
fn a_quiet_producer_outlives_many_others() {
    let mut fixture = Fixture::new();
    let mut client = kafka(&fixture);
    assert_eq!(client.create_topic("t", 1, 1, &[]).error_code, 0);
    let first = from_producer(0, 0);
    assert_eq!(client.produce("t", 0, &first).base_offset, 0);
    for round in 0..101 {
        for id in 1..=100 {
            client
                .send(
                    PRODUCE_VERSION,
                    &produce_request("t", 0, &from_producer(round * 100 + id, 0)),
                )
                .expect("sent");
        }
        for _ in 0..100 {
            client
                .receive::<ProduceRequest>(PRODUCE_VERSION)
                .expect("a response");
        }
    }
    fixture.broker.kill_and_restart();
    let mut client = kafka(&fixture);
    assert_eq!(client.produce("t", 0, &from_producer(0, 1)).base_offset, 10_101);
    assert_eq!(client.produce("t", 0, &first).base_offset, 0);
    assert_eq!(client.list_offsets("t", 0, LATEST).offset, 10_102);
}

#[test]
fn the_producer_limit_names_its_setting_and_expiry_makes_room() {
    let mut fixture = Fixture::with(|setup| setup.config("max.producers.per.partition", "1"));
    let mut client = kafka(&fixture);
    assert_eq!(client.create_topic("t", 1, 1, &[]).error_code, 0);
    assert_eq!(client.produce("t", 0, &from_producer(1, 0)).error_code, 0);
    let refused = client.produce("t", 0, &from_producer(2, 0));
    assert_eq!(refused.error_code, WireError::UnknownProducerId.code());
    assert!(
        refused
            .error_message
            .expect("a message")
            .contains("max.producers.per.partition")
    );
    fixture.broker.kill();
    fixture.broker = fixture
        .broker
        .setup
        .clone()
        .config("producer.id.expiration.ms", "1")
        .start();
    wait_until("the first producer has expired", || {
        kafka(&fixture).produce("t", 0, &from_producer(2, 0)).error_code == 0
    });
}

#[test]
fn a_topic_stores_its_own_codec() {
    const TYPES: [&str; 5] = ["uncompressed", "gzip", "snappy", "lz4", "zstd"];
    let mut fixture = Fixture::new();
    let mut client = kafka(&fixture);
    for name in TYPES {
        assert_eq!(
            client
                .create_topic(name, 1, 1, &[("compression.type", name)])
                .error_code,
            0
        );
        let id = client.init_producer_id().producer_id.0;
        // Twice: a retry is recognized after recompression too.
        for codec in [0, 0, 1, 1, 2, 2, 3, 3, 4, 4] {
            let bytes = compress(&from_producer(id, codec.into()), codec).expect("a known codec");
            let response = client.produce(name, 0, &bytes);
            assert_eq!(
                (response.error_code, response.base_offset),
                (0, codec.into()),
                "{name}"
            );
        }
    }
    fixture.broker.kill_and_restart();
    let mut client = kafka(&fixture);
    for (codec, name) in (0..).zip(TYPES) {
        let served = client.fetch(name, 0, 0).records.expect("records");
        let batches = batch::split(&served);
        assert_eq!(batches.len(), 5, "{name}");
        for bytes in batches {
            assert_eq!(bytes[at::ATTRIBUTES + 1], codec, "{name}");
            let opened = ringfence_engine::formats::batch::plain(bytes, 1000).expect("a valid batch");
            assert_eq!(opened[HEADER_BYTES..], from_producer(0, 0)[HEADER_BYTES..]);
        }
        let settings = fixture.broker.cli(&["topics", "describe", name], b"").stdout;
        let settings = String::from_utf8_lossy(&settings);
        let shown = settings.lines().find(|line| line.contains("compression.type"));
        assert!(shown.is_some_and(|line| line.contains(name)), "{settings}");
    }
}

#[test]
fn a_batch_that_outgrows_the_limit_by_recompression_is_refused() {
    let fixture = Fixture::new();
    let mut client = kafka(&fixture);
    let settings = [
        ("compression.type", "uncompressed"),
        ("max.message.bytes", "2000"),
    ];
    assert_eq!(client.create_topic("t", 1, 1, &settings).error_code, 0);
    let gzipped = |len| compress(&plain(&[&vec![0; len]]), 1).expect("a known codec");
    let refused = client.produce("t", 0, &gzipped(2000));
    assert_eq!(refused.error_code, WireError::MessageTooLarge.code());
    assert!(
        refused
            .error_message
            .is_some_and(|text| text.contains("compression.type"))
    );
    assert_eq!(client.produce("t", 0, &gzipped(1900)).base_offset, 0);
}

#[test]
fn topics_follow_the_brokers_codec_and_cleanup_policy() {
    let mut fixture = Fixture::with(|setup| {
        setup
            .small()
            .text("compression.type", "zstd")
            .text("log.retention.check.interval.ms", 10)
    });
    let run = |fixture: &Fixture, command: &str, input: &[u8]| {
        fixture
            .broker
            .cli(&command.split(' ').collect::<Vec<_>>(), input)
            .code
    };
    let mut client = kafka(&fixture);
    client.create_topic("follows", 1, 1, &[]);
    client.create_topic("own", 1, 1, &[("cleanup.policy", "delete")]);
    for topic in ["follows", "own"] {
        assert_eq!(
            client.produce(topic, 0, &without_max(0, [now_ms()])).error_code,
            0
        );
    }
    assert_eq!(
        run(&fixture, "config set log.cleanup.policy=compact --yes", b""),
        0
    );
    assert_eq!(run(&fixture, "config set log.retention.ms=1 --yes", b""), 0);
    for offset in 0..2 {
        let mut client = kafka(&fixture);
        ringfence_harness::process::wait_until("retention", || {
            client.fetch("own", 0, offset).error_code == 1
        });
        assert_eq!(
            client.fetch("follows", 0, 0).records.expect("records")[at::ATTRIBUTES + 1],
            4
        );
        fixture.broker.kill_and_restart();
        assert_eq!(run(&fixture, "produce follows", b"no key\n"), 1);
        assert_eq!(run(&fixture, "produce own", b"no key\n"), 0);
    }
}
