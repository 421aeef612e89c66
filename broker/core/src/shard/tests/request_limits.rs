//! The limits and timeouts of a request mean the same on any number of shards.

use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::records::{
    FetchRequest, FetchResponse, FetchTopic, FetchTopicPartition, PartitionProduced, ProduceRequest,
    ProduceResponse, TopicProduced,
};
use ringfence_protocol::kafka::wire::Records;
use ringfence_protocol::native::Acks;

use super::rig::{MS, Rig, SentRequest, at, batch, produce, produced};
use super::stall_journal;
use crate::TopicId;
use crate::util::pieces::length;

const VALUE: usize = 10_000;

fn on_any_shards(test: impl Fn(&mut Rig, TopicId)) {
    for shards in [1, 2, 3] {
        let mut rig = Rig::new(shards);
        let topic = rig.topic(1, 6, &[]);
        test(&mut rig, topic);
    }
}

fn write(rig: &mut Rig, topic: TopicId, partition: u32, batches: usize) {
    let client = rig.connect(0);
    let request = produce(Acks::All, vec![(at(topic, partition), batch(VALUE)); batches]);
    assert!(
        produced(rig.call(client, &request))
            .iter()
            .all(|(error, _)| error.is_none())
    );
}

/// All six partitions from offset 0, beginning with `first`.
fn request(topic: TopicId, first: i32, [min_bytes, each, max_bytes]: [i32; 3]) -> FetchRequest {
    let partitions = (0..6).map(|step| FetchTopicPartition {
        index: (first + step) % 6,
        max_bytes: each,
        ..FetchTopicPartition::default()
    });
    FetchRequest {
        max_wait_ms: 5_000,
        min_bytes,
        max_bytes,
        topics: vec![FetchTopic {
            id: topic,
            partitions: partitions.collect(),
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    }
}

/// The number of batches of each partition, in request order.
fn response(rig: &mut Rig, sent: &SentRequest) -> Vec<usize> {
    rig.run(20 * MS);
    let response: FetchResponse = rig.receive_kafka(sent);
    let size = batch(VALUE).len();
    let bytes = response.topics[0]
        .partitions
        .iter()
        .map(|part| length(&part.records.0));
    bytes
        .inspect(|bytes| assert_eq!(bytes % size, 0))
        .map(|bytes| bytes / size)
        .collect()
}

fn fetch(rig: &mut Rig, request: &FetchRequest) -> Vec<usize> {
    let sent = rig.send_kafka(Api::Fetch, 17, request);
    response(rig, &sent)
}

#[test]
fn max_bytes_is_spent_in_request_order() {
    on_any_shards(|rig, topic| {
        (0..6).for_each(|partition| write(rig, topic, partition, 2));
        for first in 0..6 {
            for (limits, expected) in [
                ([1, 15_000, 15_000], [1, 0, 0, 0, 0, 0]),
                ([1, 100, 1 << 20], [1, 0, 0, 0, 0, 0]),
                ([1, 1 << 20, 0], [1, 0, 0, 0, 0, 0]),
                ([1, 1 << 20, 55_000], [2, 2, 1, 0, 0, 0]),
                ([1, 15_000, 1 << 20], [1; 6]),
            ] {
                assert_eq!(fetch(rig, &request(topic, first, limits)), expected, "{limits:?}");
            }
        }
    });
}

#[test]
fn one_partition_with_a_backlog_gets_the_whole_budget() {
    on_any_shards(|rig, topic| {
        write(rig, topic, 5, 12);
        assert_eq!(
            fetch(rig, &request(topic, 0, [1, 105_000, 105_000])),
            [0, 0, 0, 0, 0, 10]
        );
    });
}

#[test]
fn min_bytes_counts_all_partitions() {
    on_any_shards(|rig, topic| {
        let sent = rig.send_kafka(Api::Fetch, 17, &request(topic, 0, [65_000, 1 << 20, 1 << 20]));
        for partition in [0, 0, 0, 0, 1, 2, 0] {
            assert!(!rig.has_response(sent.client));
            write(rig, topic, partition, 1);
        }
        assert_eq!(response(rig, &sent), [5, 1, 1, 0, 0, 0]);
    });
}

#[test]
fn a_backlog_does_not_wait_for_min_bytes() {
    on_any_shards(|rig, topic| {
        write(rig, topic, 1, 6);
        assert_eq!(
            fetch(rig, &request(topic, 0, [35_000, 35_000, 1 << 20])),
            [0, 3, 0, 0, 0, 0]
        );
    });
}

#[test]
fn the_session_epoch_decides_whether_a_fetch_is_full() {
    let mut rig = Rig::new(1);
    let topic = rig.topic(1, 6, &[]);
    for (session, session_epoch, error, topics) in
        [(-1, -1, 0, 1), (77, -1, 0, 1), (77, 0, 0, 1), (0, 1, 70, 0)]
    {
        let request = FetchRequest {
            session,
            session_epoch,
            ..request(topic, 0, [0, 100, 100])
        };
        let response: FetchResponse = rig.call_kafka(Api::Fetch, 17, &request);
        assert_eq!((response.error, response.topics.len()), (error, topics));
    }
}

#[test]
fn the_local_write_does_not_time_out() {
    let mut rig = Rig::new(1);
    let id = rig.topic(1, 1, &[]);
    rig.disk(0).add_fault(stall_journal(3 * MS));
    for acks in [1, -1] {
        let partitions = vec![PartitionProduced {
            index: 0,
            records: Records(vec![batch(10)]),
        }];
        let request = ProduceRequest {
            acks,
            timeout_ms: 0,
            topics: vec![TopicProduced {
                id,
                partitions,
                ..TopicProduced::default()
            }],
            ..ProduceRequest::default()
        };
        let response: ProduceResponse = rig.call_kafka(Api::Produce, 13, &request);
        assert_eq!(response.topics[0].partitions[0].error, 0);
    }
}
