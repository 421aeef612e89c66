//! A consumer of several partitions, one of which has no leader.

use super::*;

/// A consumer of two partitions with a record each. Partition 0 has no leader.
async fn consumer(broker: &FakeBroker, retry_deadline: Duration) -> (Consumer, Topic) {
    let client = Client::connect(config(broker)).await.unwrap();
    let topic = client.topic("events").await.unwrap();
    let producer = Producer::new(&client, producer_config()).await.unwrap();
    for partition in 0..2 {
        send(&producer, &topic, partition, "record")
            .await
            .wait()
            .await
            .unwrap();
    }
    broker.model.lock().unwrap().leaderless = Some(0);
    let client = Client::connect(ClientConfig {
        retry_deadline,
        ..config(broker)
    })
    .await
    .unwrap();
    client.topic("events").await.unwrap();
    let mut consumer = Consumer::new(&client, ConsumerConfig::default());
    for partition in 0..2 {
        consumer.assign_deferred(topic.partition(partition), StartAt::Beginning);
    }
    (consumer, topic)
}

#[test]
fn the_others_are_read_first_and_it_follows_when_it_has_a_leader() {
    let broker = FakeBroker::start(2);
    start(async {
        let (mut consumer, topic) = consumer(&broker, Duration::from_secs(60)).await;
        assert_eq!(consumer.next().await.unwrap().partition.index, 1);
        assert_eq!(consumer.position(topic.partition(0)), None);
        broker.model.lock().unwrap().leaderless = None;
        let late = consumer.next().await.unwrap();
        assert_eq!(
            (late.partition.index, late.from, late.next),
            (0, Offset(0), Offset(1))
        );
    });
}

#[test]
fn giving_up_on_it_is_reported_and_the_others_go_on() {
    let broker = FakeBroker::start(2);
    start(async {
        let (mut consumer, _) = consumer(&broker, Duration::ZERO).await;
        let mut results = [consumer.next().await, consumer.next().await];
        results.sort_by_key(Result::is_err);
        let [fetched, failed] = results;
        assert_eq!(fetched.unwrap().partition.index, 1);
        assert!(failed.unwrap_err().to_string().contains("no leader"));
    });
}

#[test]
fn a_replaced_lookup_delivers_nothing_even_if_it_had_finished() {
    start(async {
        let (mut lookups, partition) = (Lookups::new(), PartitionId::default());
        lookups.begin(partition, async { Ok("old") });
        tokio::task::yield_now().await;
        lookups.begin(partition, async { Ok("new") });
        assert_eq!(lookups.next().await, Some((partition, Ok("new"))));
        assert_eq!(lookups.next().await, None);
    });
}
