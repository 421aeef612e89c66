//! The client against a scripted broker: retries, duplicates, reconnects, order, corruption.

mod fake;
mod leaderless;
mod prefetching;

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use ringfence_engine::types::Offset;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{Acks, TIMESTAMP_LATEST};

use super::*;
use fake::{FakeBroker, Fault};

fn config(broker: &FakeBroker) -> ClientConfig {
    ClientConfig::new(&broker.address.to_string())
}

/// Small batches, so that many are in flight.
fn producer_config() -> ProducerConfig {
    ProducerConfig {
        batch_bytes: 200,
        linger: Duration::ZERO,
        delivery_timeout: Duration::from_secs(30),
        ..ProducerConfig::default()
    }
}

async fn send(producer: &Producer, topic: &Topic, partition: u32, value: &str) -> Delivery {
    let record = OutgoingRecord {
        timestamp: 5,
        key: None,
        value: Some(value.as_bytes()),
    };
    producer.send(topic.partition(partition), record).await.unwrap()
}

fn numbered(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("record {number}")).collect()
}

fn start<T>(test: impl Future<Output = T>) -> T {
    crate::executor::run(test).unwrap()
}

/// The producer's result for a record.
type RecordResult = Result<Option<Offset>, ClientError>;

/// Writes `count` records to each of two partitions while the broker injects `faults`; returns their results.
fn produce_under(faults: &[Fault], count: usize) -> (FakeBroker, Vec<RecordResult>) {
    let broker = FakeBroker::start(2);
    broker.model.lock().unwrap().faults.extend(faults);
    let results = start(async {
        let client = Client::connect(config(&broker)).await.unwrap();
        let topic = client.topic("events").await.unwrap();
        let producer = Producer::new(&client, producer_config()).await.unwrap();
        let mut deliveries = Vec::new();
        for value in numbered(count) {
            for partition in 0..2 {
                deliveries.push(send(&producer, &topic, partition, &value).await);
            }
        }
        let flushed = producer.flush().await;
        let mut results = Vec::new();
        for delivery in deliveries {
            results.push(delivery.wait().await.map(|done| done.offset));
        }
        assert_eq!(
            flushed.is_err(),
            results.iter().any(Result::is_err),
            "{flushed:?}"
        );
        assert_eq!(producer.flush().await, Ok(()), "a failure is reported once");
        results
    });
    (broker, results)
}

/// Checks that every record is stored once, in order, at the reported offset.
fn check_exactly_once(faults: &[Fault]) {
    const COUNT: usize = 60;
    let (broker, results) = produce_under(faults, COUNT);
    let model = broker.model.lock().unwrap();
    for partition in 0..2 {
        assert_eq!(
            model.values(partition),
            numbered(COUNT),
            "partition {partition}, {faults:?}"
        );
    }
    for (number, result) in results.iter().enumerate() {
        assert_eq!(*result, Ok(Some(Offset(number as u64 / 2))), "{faults:?}");
    }
}

#[test]
fn without_faults_everything_is_stored_once() {
    check_exactly_once(&[]);
}

#[test]
fn a_lost_response_does_not_duplicate_the_batch() {
    check_exactly_once(&[Fault::StoreAndClose]);
    check_exactly_once(&[
        Fault::None,
        Fault::None,
        Fault::StoreAndClose,
        Fault::StoreAndClose,
    ]);
}

#[test]
fn a_passing_refusal_with_batches_behind_it_does_not_reorder() {
    check_exactly_once(&[Fault::None, Fault::Refuse(WireError::DiskFull), Fault::None]);
    check_exactly_once(&[Fault::StoreAndRefuse(WireError::RequestTimedOut)]);
}

fn passing_fault() -> impl Strategy<Value = Fault> {
    prop_oneof![
        4 => Just(Fault::None),
        1 => Just(Fault::Refuse(WireError::Overloaded)),
        1 => Just(Fault::StoreAndRefuse(WireError::NotEnoughReplicasAfterAppend)),
        1 => Just(Fault::Close),
        1 => Just(Fault::StoreAndClose),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn any_passing_faults_leave_every_record_stored_once(faults in prop::collection::vec(passing_fault(), 0..12)) {
        check_exactly_once(&faults);
    }

    #[test]
    fn a_final_refusal_leaves_a_prefix(
        before in prop::collection::vec(passing_fault(), 0..6),
        after in prop::collection::vec(passing_fault(), 0..6),
    ) {
        let faults: Vec<Fault> =
            before.into_iter().chain([Fault::Refuse(WireError::InvalidRecord)]).chain(after).collect();
        check_prefix(&faults);
    }
}

/// Checks that a prefix of each partition is acknowledged and the rest failed. The stored records are a prefix too,
/// which may be longer only by records that are in doubt.
fn check_prefix(faults: &[Fault]) {
    const COUNT: usize = 40;
    let (broker, results) = produce_under(faults, COUNT);
    let model = broker.model.lock().unwrap();
    for partition in 0..2 {
        let of_partition: Vec<&RecordResult> = results.iter().skip(partition).step_by(2).collect();
        let stored = model.values(partition as u32);
        let acknowledged = of_partition
            .iter()
            .take_while(|reported| reported.is_ok())
            .count();
        let (before, behind) = of_partition.split_at(acknowledged);
        assert!(
            behind.iter().all(|reported| reported.is_err()),
            "no gap in {faults:?}"
        );
        assert!(stored.len() >= acknowledged, "partition {partition}, {faults:?}");
        for (number, reported) in before.iter().enumerate() {
            let right = [Ok(None), Ok(Some(Offset(number as u64)))];
            assert!(right.contains(reported), "{reported:?} of {number}, {faults:?}");
        }
        let in_doubt = |reported: &&&RecordResult| matches!(reported, Err(ClientError::InDoubt(_)));
        let doubtful = behind.iter().take_while(in_doubt).count();
        assert!(
            stored.len() <= acknowledged + doubtful,
            "partition {partition}, {faults:?}"
        );
        assert_eq!(
            stored,
            numbered(COUNT)[..stored.len()],
            "partition {partition}, {faults:?}"
        );
    }
}

#[test]
fn after_a_final_refusal_new_records_are_taken() {
    let broker = FakeBroker::start(1);
    broker
        .model
        .lock()
        .unwrap()
        .faults
        .push_back(Fault::Refuse(WireError::MessageTooLarge));
    start(async {
        let client = Client::connect(config(&broker)).await.unwrap();
        let topic = client.topic("events").await.unwrap();
        let producer = Producer::new(&client, producer_config()).await.unwrap();
        let refused = send(&producer, &topic, 0, "first").await.wait().await;
        assert_eq!(refused.unwrap_err().wire(), Some(WireError::MessageTooLarge));
        let stored = send(&producer, &topic, 0, "second").await.wait().await;
        assert_eq!(stored.unwrap().offset, Some(Offset(0)));
        let totals = producer.totals();
        assert_eq!((totals.records, totals.acknowledged, totals.failed), (2, 1, 1));
    });
    assert_eq!(broker.model.lock().unwrap().values(0), ["second"]);
}

#[test]
fn producer_and_consumer_survive_a_restart_of_the_broker() {
    let mut broker = FakeBroker::start(2);
    start(async {
        let client = Client::connect(config(&broker)).await.unwrap();
        let topic = client.topic("events").await.unwrap();
        let producer = Producer::new(&client, producer_config()).await.unwrap();
        let mut consumer = Consumer::new(&client, ConsumerConfig::default());
        consumer
            .assign(topic.partition(0), StartAt::Beginning)
            .await
            .unwrap();
        send(&producer, &topic, 0, "before").await.wait().await.unwrap();
        let mut read = values(&consumer.next().await.unwrap());

        broker.kill();
        let waiting = send(&producer, &topic, 0, "meanwhile").await;
        broker = FakeBroker::listen(broker.address, Arc::clone(&broker.model));
        waiting.wait().await.unwrap();
        while read.len() < 2 {
            read.extend(values(&consumer.next().await.unwrap()));
        }
        assert_eq!(read, ["before", "meanwhile"]);
    });
    assert_eq!(broker.model.lock().unwrap().values(0), ["before", "meanwhile"]);
}

#[test]
fn a_batch_that_cannot_be_delivered_fails_at_its_deadline() {
    let mut broker = FakeBroker::start(1);
    start(async {
        let client = Client::connect(config(&broker)).await.unwrap();
        let topic = client.topic("events").await.unwrap();
        let config = ProducerConfig {
            delivery_timeout: Duration::from_millis(100),
            ..producer_config()
        };
        let producer = Producer::new(&client, config).await.unwrap();
        broker.kill();
        let error = send(&producer, &topic, 0, "lost").await.wait().await.unwrap_err();
        assert_matches!(error, ClientError::GaveUp { .. }, "{error}");
    });
}

#[test]
fn acks_0_counts_as_done_when_sent() {
    let broker = FakeBroker::start(1);
    start(async {
        let client = Client::connect(config(&broker)).await.unwrap();
        let topic = client.topic("events").await.unwrap();
        let config = ProducerConfig {
            acks: Acks::None,
            ..producer_config()
        };
        let producer = Producer::new(&client, config).await.unwrap();
        let delivered = send(&producer, &topic, 0, "gone").await.wait().await.unwrap();
        assert_eq!(delivered.offset, None);
    });
}

#[test]
fn one_connection_per_shard_carries_all_its_partitions() {
    let broker = FakeBroker::start(16);
    start(async {
        let client = Client::connect(config(&broker)).await.unwrap();
        let topic = client.topic("events").await.unwrap();
        let producer = Producer::new(&client, producer_config()).await.unwrap();
        for partition in 0..16 {
            send(&producer, &topic, partition, "x").await;
        }
        producer.flush().await.unwrap();
        assert_eq!(producer.totals().acknowledged, 16);
    });
    // One for metadata, one per shard.
    assert_eq!(
        broker.model.lock().unwrap().connections,
        1 + u32::from(fake::SHARDS)
    );
}

#[test]
fn a_consumer_starts_at_its_position_and_reads_in_order() {
    let (broker, _) = produce_under(&[], 30);
    start(async {
        let client = Client::connect(config(&broker)).await.unwrap();
        let topic = client.topic("events").await.unwrap();
        for (start, first) in [(StartAt::Beginning, 0), (StartAt::Offset(Offset(7)), 7)] {
            let mut consumer = Consumer::new(&client, ConsumerConfig::default());
            consumer.assign(topic.partition(1), start).await.unwrap();
            let mut read = Vec::new();
            while read.len() < 30 - first {
                read.extend(values(&consumer.next().await.unwrap()));
            }
            assert_eq!(read, numbered(30)[first..]);
            assert_eq!(consumer.position(topic.partition(1)), Some(Offset(30)));
        }
        let mut consumer = Consumer::new(&client, ConsumerConfig::default()).read_uncommitted();
        assert_eq!(
            consumer.assign(topic.partition(1), StartAt::End).await,
            Ok(Offset(30))
        );
    });
}

#[test]
fn damaged_bytes_are_never_handed_out() {
    let (broker, _) = produce_under(&[], 3);
    broker.model.lock().unwrap().rot = true;
    start(async {
        let client = Client::connect(config(&broker)).await.unwrap();
        let topic = client.topic("events").await.unwrap();
        let mut consumer = Consumer::new(&client, ConsumerConfig::default());
        consumer
            .assign(topic.partition(0), StartAt::Beginning)
            .await
            .unwrap();
        let error = consumer.next().await.unwrap_err();
        assert_matches!(error, ClientError::Damaged { .. }, "{error}");
    });
}

#[test]
fn an_offset_behind_the_end_is_an_error() {
    let broker = FakeBroker::start(1);
    start(async {
        let client = Client::connect(config(&broker)).await.unwrap();
        let topic = client.topic("events").await.unwrap();
        let mut consumer = Consumer::new(&client, ConsumerConfig::default());
        consumer
            .assign(topic.partition(0), StartAt::Offset(Offset(9)))
            .await
            .unwrap();
        let error = consumer.next().await.unwrap_err();
        assert_eq!(error.wire(), Some(WireError::OffsetOutOfRange));
    });
}

#[test]
fn unknown_topics_and_dead_addresses_are_named() {
    let mut broker = FakeBroker::start(1);
    start(async {
        let client = Client::connect(config(&broker)).await.unwrap();
        let error = client.topic("nothing").await.unwrap_err();
        assert_eq!(error, ClientError::UnknownTopic("nothing".to_owned()));
        assert!(
            error
                .to_string()
                .contains("`ringfence topics restore nothing` first")
        );
        broker.kill();
        let error = Client::connect(config(&broker)).await.err().unwrap();
        assert_matches!(error, ClientError::Connect { .. }, "{error}");
        let error = Client::connect(ClientConfig::new("no-port")).await.err().unwrap();
        assert_matches!(error, ClientError::Resolve { .. }, "{error}");
    });
}

fn values(fetched: &Fetched) -> Vec<String> {
    fetched
        .records()
        .map(|record| String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap())
        .collect()
}

#[test]
fn a_frozen_broker_does_not_hold_up_the_others() {
    // Like a stopped process: the kernel accepts connections, but nothing responds.
    let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let broker = FakeBroker::start(1);
    let addresses = format!("{},{}", frozen.local_addr().unwrap(), broker.address);
    start(async {
        let config = ClientConfig {
            connect_timeout: Duration::from_secs(3600),
            ..ClientConfig::new(&addresses)
        };
        let client = Client::connect(config).await.unwrap();
        assert_eq!(client.topic("events").await.map(|topic| topic.partitions), Ok(1));
    });
}

/// Two brokers: the former leader and the current one.
fn after_an_election() -> [FakeBroker; 2] {
    let brokers = [FakeBroker::start(1), FakeBroker::start(1)];
    let addresses = [0, 1].map(|node| (node, brokers[node as usize].address));
    for (node, broker) in (0..).zip(&brokers) {
        let mut model = broker.model.lock().unwrap();
        (model.node, model.leader) = (node, node);
        model.others = addresses
            .into_iter()
            .filter(|(other, _)| *other != node)
            .collect();
    }
    brokers
}

/// The old leader is partitioned from the other brokers but not from its clients, so they get no leader hint.
#[test]
fn a_client_leaves_an_isolated_leader() {
    let [old, new] = after_an_election();
    old.model.lock().unwrap().deposed = true;
    start(async {
        let client = Client::connect(config(&old)).await.unwrap();
        let topic = client.topic("events").await.unwrap();
        let producer = Producer::new(&client, producer_config()).await.unwrap();
        send(&producer, &topic, 0, "after").await.wait().await.unwrap();
        // A consumer gets no error, and must find out by refreshing its metadata.
        let client = Client::connect(config(&old)).await.unwrap();
        let config_of_reader = ConsumerConfig {
            max_wait: Duration::from_millis(10),
            metadata_max_age: Duration::from_millis(20),
            ..ConsumerConfig::default()
        };
        client.topic("events").await.unwrap();
        let mut consumer = Consumer::new(&client, config_of_reader);
        let start = StartAt::Offset(Offset(0));
        consumer.assign(topic.partition(0), start).await.unwrap();
        assert_eq!(values(&consumer.next().await.unwrap()), ["after"]);
        let client = Client::connect(config(&old)).await.unwrap();
        client.topic("events").await.unwrap();
        assert_eq!(
            client.offset_for(topic.partition(0), TIMESTAMP_LATEST).await,
            Ok(Some(Offset(1)))
        );
    });
    assert_eq!(new.model.lock().unwrap().values(0), ["after"]);
}

/// The new leader is elected only after the client's first metadata request.
#[test]
fn metadata_is_refreshed_until_a_dead_leader_is_replaced() {
    let [mut old, new] = after_an_election();
    new.model.lock().unwrap().late = u32::MAX;
    start(async {
        let client = Client::connect(config(&new)).await.unwrap();
        let topic = client.topic("events").await.unwrap();
        let producer = Producer::new(&client, producer_config()).await.unwrap();
        old.kill();
        new.model.lock().unwrap().late = 3;
        send(&producer, &topic, 0, "after").await.wait().await.unwrap();
    });
    assert_eq!(new.model.lock().unwrap().values(0), ["after"]);
}

#[test]
fn the_time_until_giving_up_is_rounded() {
    let error = ClientError::Closed.gave_up(Duration::from_micros(1_289_197));
    assert!(error.to_string().starts_with("gave up after 1.3 s: "), "{error}");
}
