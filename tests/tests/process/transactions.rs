//! Transactions on a real broker.

mod commands;
mod full_disk;
mod limits;
mod storage;

use std::time::Duration;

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

fn without_retries<T>(producer: &mut Producer, call: impl Fn(&mut Producer) -> T) -> T {
    let retry_for = std::mem::take(&mut producer.router.retry_for);
    let result = call(producer);
    producer.router.retry_for = retry_for;
    result
}
