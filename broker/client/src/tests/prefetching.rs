//! What a consumer has fetched ahead never shows through, and a default record is dated now.

use super::*;

/// A consumer that holds the first two records of a partition, and has asked for the next ones.
async fn consumer_with_buffer(broker: &FakeBroker) -> (Consumer, PartitionId) {
    let client = Client::connect(config(broker)).await.unwrap();
    let topic = client.topic("events").await.unwrap();
    let mut consumer = Consumer::new(&client, ConsumerConfig::default());
    // Both are on one shard, so each response has batches of both.
    let [other, partition] = [0, 2].map(|index| topic.partition(index));
    for at in [other, partition] {
        consumer.assign(at, StartAt::Beginning).await.unwrap();
    }
    assert_eq!(consumer.next().await.unwrap().partition, other);
    consumer.unassign(other);
    (consumer, partition)
}

fn broker_with_records() -> FakeBroker {
    let broker = FakeBroker::start(3);
    start(async {
        let client = Client::connect(config(&broker)).await.unwrap();
        let topic = client.topic("events").await.unwrap();
        let producer = Producer::new(&client, producer_config()).await.unwrap();
        for (value, partition) in numbered(6).iter().flat_map(|it| [(it, 0), (it, 2)]) {
            send(&producer, &topic, partition, value)
                .await
                .wait()
                .await
                .unwrap();
        }
    });
    broker
}

#[test]
fn the_position_is_that_of_the_next_record_and_assign_moves_it() {
    let broker = broker_with_records();
    start(async {
        let (mut consumer, partition) = consumer_with_buffer(&broker).await;
        assert_eq!(consumer.position(partition), Some(Offset(0)));
        consumer
            .assign(partition, StartAt::Offset(Offset(5)))
            .await
            .unwrap();
        assert_eq!(values(&consumer.next().await.unwrap()), numbered(6)[5..]);
    });
}

#[test]
fn buffered_records_come_before_the_error_that_follows_them() {
    let broker = broker_with_records();
    broker.model.lock().unwrap().damaged_at = Some(Offset(2));
    start(async {
        let (mut consumer, _) = consumer_with_buffer(&broker).await;
        // The fetch that fails is under way.
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert_eq!(values(&consumer.next().await.unwrap()), numbered(2));
        assert_eq!(
            consumer.next().await.unwrap_err().wire(),
            Some(WireError::DamagedRange)
        );
    });
}

#[test]
fn a_default_record_is_dated_now() {
    let now_ms = || i64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    let (before, record, after) = (now_ms(), OutgoingRecord::default(), now_ms());
    assert!((before..=after).contains(&record.timestamp), "{record:?}");
}
