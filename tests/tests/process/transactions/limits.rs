//! Each stated limit can be reached. Beyond it comes an error that clients do not retry.

use std::io::ErrorKind;

use kafka_protocol::ResponseError::{self, InvalidRequest, InvalidRequiredAcks, InvalidTransactionTimeout};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::{CreateTopicsRequest, InitProducerIdRequest};
use ringfence_harness::transactions::Error;
use ringfence_tests::kafka::{text, topic_name};

use super::*;

/// The first response must be the refusal.
#[track_caller]
fn assert_refused<T>(
    producer: &mut Producer,
    error: ResponseError,
    call: impl Fn(&mut Producer) -> Result<T, Error>,
) {
    assert_eq!(without_retries(producer, call).err(), Some(Error::Broker(error)));
    assert!(!error.is_retriable());
}

fn init_request(id: &str) -> InitProducerIdRequest {
    InitProducerIdRequest::default()
        .with_transactional_id(Some(text(id).into()))
        .with_transaction_timeout_ms(60_000)
}

#[test]
fn the_timeout_and_the_length_of_an_id() {
    let f = start(|setup| setup);
    let mut longest = begin(&f.broker, &"x".repeat(32_767), Protocol::V2);
    for timeout in [Duration::ZERO, TIMEOUT + Duration::from_millis(1)] {
        assert_refused(&mut longest, InvalidTransactionTimeout, |it| it.init(timeout));
    }
    longest.commit().unwrap();
    let init = |length| kafka(&f.broker).call(4, &init_request(&"x".repeat(length)));
    assert_eq!(init(0).unwrap().error_code, InvalidRequest.code());
    // As in Kafka, a request with a longer string is malformed, which closes the connection.
    assert_eq!(init(32_768).unwrap_err().kind(), ErrorKind::UnexpectedEof);
}

#[test]
fn no_default_stops_transactions() {
    let f = start(|setup| setup);
    f.broker.run(
        "config set message.max.bytes=100 min.insync.replicas=1000 log.roll.ms=1",
        "",
    );
    for protocol in PROTOCOLS {
        begin(&f.broker, "kept", protocol).commit().unwrap();
        crate::assert_refused(
            &f.broker,
            "config set log.durability=memory",
            "transactions are in use",
        );
    }
    assert_eq!(settled(&f.broker, 0), ["kept"; 2]);
}

#[test]
fn weak_durability() {
    let f = start(|setup| setup);
    f.broker
        .run("topics create volatile --config durability=memory", "");
    for protocol in PROTOCOLS {
        let mut producer = begin(&f.broker, "kept", protocol);
        assert_refused(&mut producer, InvalidRequiredAcks, |it| {
            it.send("volatile", 0, "refused")
        });
        producer.acks = 1;
        assert_refused(&mut producer, InvalidRequiredAcks, |it| {
            it.send(TOPIC, 0, "refused")
        });
        producer.commit().unwrap();
    }
    assert_eq!(settled(&f.broker, 0), ["kept"; 2]);
}

/// These topics and the two partitions of [`TOPIC`] reach a limit of one transaction.
fn assert_largest_transaction(names: &[String], partitions: i32) {
    let f = start(|setup| setup);
    f.broker.run("topics create more", "");
    let topics = names.iter().map(|name| {
        CreatableTopic::default()
            .with_name(topic_name(name))
            .with_num_partitions(partitions)
            .with_replication_factor(1)
    });
    let request = CreateTopicsRequest::default()
        .with_topics(topics.collect())
        .with_timeout_ms(300_000);
    let created = kafka(&f.broker).call(7, &request).expect("a response");
    assert_eq!(created.topics.iter().find(|it| it.error_code != 0), None);
    let all: Vec<_> = names
        .iter()
        .map(|name| (&**name, Vec::from_iter(0..partitions)))
        .collect();
    for protocol in PROTOCOLS {
        let mut producer = begin(&f.broker, &format!("{protocol:?}"), protocol);
        assert_eq!(producer.add_partitions(&all), Ok(()));
        assert_refused(&mut producer, InvalidRequest, |it| it.send("more", 0, "refused"));
        send_to_both(&mut producer, "still open");
    }
}

#[test]
fn the_partitions_of_a_transaction() {
    assert_largest_transaction(&["wide".to_owned()], 10_000 - 2);
}

#[test]
fn the_topic_names_of_a_transaction() {
    let bytes = (256 << 10) - TOPIC.len();
    let mut names: Vec<_> = (0..bytes / 249).map(|number| format!("{number:0249}")).collect();
    names.push("x".repeat(bytes % 249));
    assert_largest_transaction(&names, 1);
}

/// "Aa" and "BB" have the same hash in Java, so all these ids have one coordinator.
fn colliding_id(number: usize) -> String {
    (0..17).map(|bit| ["Aa", "BB"][(number >> bit) & 1]).collect()
}

#[test]
fn the_ids_of_a_coordinator() {
    const LIMIT: usize = 100_000;
    let f = start(|setup| setup);
    let mut known = producer(&f.broker, &colliding_id(0), Protocol::V2);
    let mut clients: Vec<_> = (0..200).map(|_| kafka(&f.broker)).collect();
    for ids in (1..LIMIT)
        .map(colliding_id)
        .collect::<Vec<_>>()
        .chunks(clients.len())
    {
        for (client, id) in clients.iter_mut().zip(ids) {
            client.send(4, &init_request(id)).unwrap();
        }
        for (client, id) in clients.iter_mut().zip(ids) {
            if client.receive::<InitProducerIdRequest>(4).unwrap().1.error_code != 0 {
                // With retries.
                producer(&f.broker, id, Protocol::V2);
            }
        }
    }
    let mut extra = Producer::new(Router::to([&f.broker]), &colliding_id(LIMIT), Protocol::V2);
    assert_refused(&mut extra, InvalidRequest, |it| it.init(TIMEOUT));
    assert_eq!(known.init(TIMEOUT), Ok(()));
}
