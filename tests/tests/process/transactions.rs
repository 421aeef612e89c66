//! Transactions on a real broker.

mod commands;
mod full_disk;
mod limits;
mod rules;
mod storage;

use std::time::Duration;

use kafka_protocol::messages::WriteTxnMarkersRequest;
use kafka_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use ringfence_harness::kafka::topic_name;
use ringfence_harness::transactions::{Consumer, Producer, Protocol, Router};
use ringfence_tests::kafka::Client;
use ringfence_tests::process::{Broker, Setup, wait_until};

use super::Fixture;

const TOPIC: &str = "orders";
const PROTOCOLS: [Protocol; 2] = [Protocol::V1, Protocol::V2];
/// The longest that is allowed, so that no transaction times out.
const TIMEOUT: Duration = Duration::from_secs(900);
const NOTHING: [&str; 0] = [];

/// A broker whose topic has two partitions.
fn start(change: impl FnOnce(Setup) -> Setup) -> Fixture {
    let f = Fixture::with(|setup| change(setup.small()));
    let created = kafka(&f.broker).create_topic(TOPIC, 2, 1, &[("segment.bytes", "1048576")]);
    assert_eq!(created.error_code, 0);
    f
}

fn kafka(broker: &Broker) -> Client {
    Client::connect(broker.setup.kafka).expect("the broker listens")
}

fn consumer(broker: &Broker) -> Consumer {
    Consumer::new(Router::to([broker]), TOPIC)
}

pub(super) fn producer(broker: &Broker, id: &str, protocol: Protocol) -> Producer {
    let mut producer = Producer::new(Router::to([broker]), id, protocol);
    producer.init(TIMEOUT).expect("an epoch");
    producer
}

fn send_to_both(producer: &mut Producer, value: &str) {
    for partition in 0..2 {
        producer
            .send(TOPIC, partition, value)
            .expect("an acknowledgement");
    }
}

/// An open transaction that has written its id to both partitions.
fn begin(broker: &Broker, id: &str, protocol: Protocol) -> Producer {
    let mut producer = producer(broker, id, protocol);
    send_to_both(&mut producer, id);
    producer
}

/// What a committed read returns now.
fn visible(broker: &Broker, partition: u32) -> Vec<String> {
    let (mut consumer, mut values) = (consumer(broker), Vec::new());
    let mut position = consumer.offsets(partition).expect("offsets").start;
    loop {
        let before = position;
        let records = consumer.poll(partition, &mut position).expect("records");
        values.extend(records.into_iter().map(|(_, value)| value));
        if position == before {
            return values;
        }
    }
}

/// The same once no transaction is open there.
fn settled(broker: &Broker, partition: u32) -> Vec<String> {
    let mut consumer = consumer(broker);
    wait_until("a stable offset at the high watermark", || {
        consumer.stable_offset(partition) == Ok(consumer.offsets(partition).expect("offsets").end)
    });
    visible(broker, partition)
}

/// EndTxn is acknowledged before its markers are written.
fn wait_for_markers(broker: &Broker) {
    wait_until("all markers", || {
        !broker.run("transactions list --open", "").contains("Prepare")
    });
}

/// What `kafka-transactions abort` sends for a producer's first transaction; returns the error code.
fn abort_in_partition(broker: &Broker, producer: &Producer, partition: i32) -> i16 {
    let topic = WritableTxnMarkerTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partition_indexes(vec![partition]);
    let marker = WritableTxnMarker::default()
        .with_producer_id(producer.id().into())
        .with_topics(vec![topic]);
    let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
    let response = kafka(broker).call(1, &request).expect("a response");
    response.markers[0].topics[0].partitions[0].error_code
}

fn without_retries<T>(producer: &mut Producer, call: impl Fn(&mut Producer) -> T) -> T {
    let retry_for = std::mem::take(&mut producer.router.retry_for);
    let result = call(producer);
    producer.router.retry_for = retry_for;
    result
}
