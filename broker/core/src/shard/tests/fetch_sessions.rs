//! Incremental fetch sessions, on two shards.

use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::records::{
    FetchRequest, FetchResponse, FetchTopic, FetchTopicPartition, TopicForgotten,
};
use ringfence_protocol::native::Acks;

use super::rig::{Client, MS, Rig, SentRequest, at, batch, produce};
use crate::mailbox::control::ControlCommand;
use crate::{TopicId, WireError};

const PARTITIONS: i32 = 20;

struct Consumer {
    rig: Rig,
    topic: TopicId,
    client: Client,
    request: FetchRequest,
}

impl Consumer {
    /// Opens a fetch session for all partitions, which are empty.
    fn new() -> Consumer {
        let mut rig = Rig::new(2);
        let (topic, client) = (rig.topic(1, PARTITIONS as u32, &[]), rig.dial_kafka());
        let request = FetchRequest {
            session_epoch: 0,
            min_bytes: 1,
            ..FetchRequest::default()
        };
        let mut consumer = Consumer {
            rig,
            topic,
            client,
            request,
        };
        let sent = consumer.send(&(0..PARTITIONS).map(|index| (index, 0)).collect::<Vec<_>>());
        assert_eq!(consumer.receive(&sent).len(), PARTITIONS as usize);
        assert_ne!(consumer.request.session, 0);
        consumer.request.max_wait_ms = 100;
        consumer
    }

    fn send(&mut self, positions: &[(i32, i64)]) -> SentRequest {
        let partitions = positions.iter().map(|&(index, offset)| FetchTopicPartition {
            index,
            offset,
            max_bytes: 1 << 20,
            ..FetchTopicPartition::default()
        });
        self.request.topics = vec![FetchTopic {
            id: self.topic,
            partitions: partitions.collect(),
            ..FetchTopic::default()
        }];
        self.rig.send_kafka_on(self.client, Api::Fetch, 17, &self.request)
    }

    /// Partition, error, and whether it has records.
    fn receive(&mut self, sent: &SentRequest) -> Vec<(i32, i16, bool)> {
        let response: FetchResponse = self.rig.receive_kafka(sent);
        assert_eq!(response.error, 0);
        self.request.session = response.session;
        self.request.session_epoch += 1;
        let parts = response.topics.iter().flat_map(|topic| &topic.partitions);
        parts
            .map(|part| (part.index, part.error, !part.records.is_empty()))
            .collect()
    }

    fn write(&mut self, index: i32) {
        let client = self.rig.connect(0);
        self.rig.call(
            client,
            &produce(Acks::All, vec![(at(self.topic, index as u32), batch(1_000))]),
        );
    }
}

#[test]
fn only_partitions_that_change_are_read_and_reported() {
    let mut consumer = Consumer::new();
    let mut moved = Vec::new();
    for index in 0..6 {
        let sent = consumer.send(&moved);
        let waiting = consumer.rig.shard(0).fetches.waiters() + consumer.rig.shard(1).fetches.waiters();
        assert_eq!(waiting, moved.len());
        consumer.write(index);
        assert_eq!(consumer.receive(&sent), [(index, 0, true)]);
        moved = vec![(index, 1)];
    }
    consumer.request.forgotten = vec![TopicForgotten {
        id: consumer.topic,
        partitions: vec![5, 6],
        ..TopicForgotten::default()
    }];
    let sent = consumer.send(&[]);
    consumer.write(6);
    assert!(!consumer.rig.has_response(consumer.client));
    consumer.rig.run(100 * MS);
    assert_eq!(consumer.receive(&sent), []);
}

#[test]
fn min_bytes_counts_partitions_that_wake_later() {
    let mut consumer = Consumer::new();
    consumer.request.min_bytes = 3_000;
    let sent = consumer.send(&[]);
    (0..3).for_each(|index| consumer.write(index));
    assert_eq!(
        consumer.receive(&sent),
        [(0, 0, true), (1, 0, true), (2, 0, true)]
    );
}

#[test]
fn full_responses_starve_no_partition() {
    let mut consumer = Consumer::new();
    consumer.request.max_bytes = 1_500;
    (0..3).for_each(|index| consumer.write(index));
    for index in [0, 1, 2, 0] {
        let sent = consumer.send(&[]);
        assert_eq!(consumer.receive(&sent)[0], (index, 0, true));
    }
}

#[test]
fn an_idle_partition_reports_its_deletion() {
    let mut consumer = Consumer::new();
    let (sent, topic) = (consumer.send(&[]), consumer.topic);
    consumer.rig.command(|token| ControlCommand::Drop {
        token,
        topic,
        partitions: (0..PARTITIONS as u32).collect(),
        forget: true,
    });
    assert_eq!(consumer.receive(&sent)[0].1, WireError::UnknownTopicId.code());
}

#[test]
fn a_wrong_epoch_and_another_connection_are_refused() {
    let mut consumer = Consumer::new();
    let elsewhere: FetchResponse = consumer.rig.call_kafka(Api::Fetch, 17, &consumer.request);
    consumer.request.session_epoch += 1;
    let sent = consumer.send(&[]);
    assert_eq!(
        (
            elsewhere.error,
            consumer.rig.receive_kafka::<FetchResponse>(&sent).error
        ),
        (70, 71)
    );
}
