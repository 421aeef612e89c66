//! The memory budgets of producers, aborted transactions and fetch sessions.

use std::assert_matches;

use ringfence_engine::formats::batch::marker::Marker;
use ringfence_engine::formats::batch::{BatchBuilder, NewRecord};
use ringfence_engine::store::AppendRequest;
use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::metadata::{MetadataRequest, MetadataResponse, TopicNamed};
use ringfence_protocol::kafka::records::{FetchRequest, FetchResponse, FetchTopic, FetchTopicPartition};
use ringfence_protocol::kafka::replicas::LogDirsRequest;
use ringfence_protocol::kafka::topics::{ConfigResource, DescribeConfigsRequest, DescribeConfigsResponse};
use ringfence_protocol::native::{Acks, Refusal, Request, Response};

use super::rig::{MS, Rig, at, batch_of, limits, produce, produced};
use crate::settings::memory::StateKind;
use crate::{BufSlice, LeaderEpoch, PartitionId, WireError};

fn limited(key: &str) -> Rig {
    Rig::with_settings(1, limits(), &[(key, "65536")])
}

#[test]
fn new_producers_are_refused_only_in_crowded_partitions() {
    let mut rig = limited("producer.memory.bytes");
    let (topic, client) = (rig.topic(1, 2, &[]), rig.connect(0));
    let mut write = |index, producer| {
        let request = produce(Acks::All, vec![(at(topic, index), batch_of(1, producer))]);
        produced(rig.call(client, &request))[0]
    };
    let refused = (0..200).find_map(|id| Some((id, write(0, Some((id, 0))).0?)));
    assert_eq!(refused, Some((96, WireError::Overloaded)));
    assert_eq!(write(0, Some((5, 0))), (None, Some(5)), "a retry");
    assert_eq!(write(0, Some((5, 1))), (None, Some(96)));
    assert_eq!(write(0, None), (None, Some(97)));
    assert_eq!(write(1, Some((96, 0))), (None, Some(0)));
    rig.run(600 * MS);
    assert_eq!(rig.stats(0).budget_refusals.get(), 1);
    assert_eq!(rig.stats(0).budget_used_percent.get(), 75);
}

pub(super) fn append(partition: PartitionId, batch: &[u8]) -> AppendRequest {
    AppendRequest {
        token: u64::MAX,
        partition,
        epoch: LeaderEpoch(1),
        batch: BufSlice::copy_of(batch),
        begins_anywhere: false,
        is_awaited: true,
    }
}

pub(super) fn transactional(producer_id: i64, sequence: i32) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    builder.producer(producer_id, 0, sequence).transactional();
    builder.push(NewRecord::default()).unwrap();
    builder.finish().unwrap()
}

#[test]
fn a_partition_with_too_many_aborts_begins_no_transaction() {
    let mut rig = limited("aborted.transaction.memory.bytes");
    let topic = rig.topic(1, 2, &[]);
    rig.append_for_coordinator(append(at(topic, 0), &transactional(2, -1)));
    let mut abort = Marker::default();
    abort.producer_id = 1;
    for _ in 0..400 {
        for batch in [transactional(1, -1), abort.encode(0)] {
            rig.append_for_coordinator(append(at(topic, 0), &batch));
        }
    }
    rig.run(600 * MS);
    let (now, shard) = (rig.now(), rig.shard_mut(0));
    let results = [(0, 1), (0, 2), (1, 1)].map(|(index, producer_id)| {
        let request = append(at(topic, index), &transactional(producer_id, 0));
        let log = shard.store.handle_of(request.partition).unwrap();
        shard
            .produces
            .memory()
            .admit(now, &shard.store, log, producer_id, &request)
    });
    assert_eq!(results, [Err(StateKind::Aborted), Ok(()), Ok(())]);
}

#[test]
fn consumers_get_full_fetches_until_a_session_ends() {
    let mut rig = limited("fetch.session.memory.bytes");
    let partitions = (0..50).map(|index| FetchTopicPartition {
        index,
        ..Default::default()
    });
    let request = FetchRequest {
        session_epoch: 0,
        topics: vec![FetchTopic {
            id: rig.topic(1, 50, &[]),
            partitions: partitions.collect(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let gets_session = |rig: &mut Rig, client| {
        let sent = rig.send_kafka_on(client, Api::Fetch, 17, &request);
        let response: FetchResponse = rig.receive_kafka(&sent);
        assert_eq!(response.topics[0].partitions.len(), 50);
        response.session != 0
    };
    let clients = [rig.dial_kafka(), rig.dial_kafka()];
    assert_eq!(
        clients.map(|client| gets_session(&mut rig, client)),
        [true, false]
    );
    rig.hang_up(clients[0]);
    rig.run(MS);
    assert!(gets_session(&mut rig, clients[1]));
}

#[test]
fn the_control_thread_gets_one_large_listing_at_a_time() {
    let mut rig = Rig::new(1);
    let clients = [(); 5].map(|()| rig.dial_kafka());
    rig.shard(0).budgets.topics.observe(2 << 30);
    rig.send_together(&clients, Api::DescribeLogDirs, 1, &LogDirsRequest::default());
    for client in clients {
        let refuse = |_: &Request<BufSlice>| Response::Refused(Refusal::of(WireError::Overloaded));
        assert_eq!(rig.respond_as_admin(usize::MAX, refuse), 1);
        assert!(rig.has_response(client));
    }
}

#[test]
fn a_repeated_item_is_described_once() {
    let mut rig = Rig::new(1);
    let (id, client) = (rig.topic(1, 1, &[]), rig.connect(0));
    let topics = ["a", "b"].map(|name| TopicNamed {
        id,
        name: Some(name.to_owned()),
    });
    let request = MetadataRequest {
        topics: Some(topics.into()),
        ..Default::default()
    };
    let response: MetadataResponse = rig.call_kafka(Api::Metadata, 12, &request);
    assert_eq!(response.topics.len(), 1);
    let response = rig.call(client, &Request::DescribeProducers(vec![at(id, 0); 2]));
    assert_matches!(response, Response::DescribeProducers(found) if found.len() == 1);
}

#[test]
fn the_items_of_a_request_and_of_its_response_are_limited() {
    let mut limits = limits();
    limits.max_shard_bytes = 8 << 20;
    let mut rig = Rig::with(1, limits);
    let brokers = |count: usize| {
        let broker = |index: usize| ConfigResource {
            kind: 4,
            name: index.to_string(),
            keys: None,
        };
        DescribeConfigsRequest {
            resources: (0..count).map(broker).collect(),
            ..Default::default()
        }
    };
    let sent = rig.send_kafka(Api::DescribeConfigs, 4, &brokers(90_000));
    assert!(rig.is_closed(sent.client));
    let response: DescribeConfigsResponse = Rig::new(1).call_kafka(Api::DescribeConfigs, 4, &brokers(5_000));
    let mut messages = response
        .resources
        .into_iter()
        .map(|it| it.message.unwrap_or_default());
    assert_eq!(messages.position(|it| it.contains("describe fewer")), Some(4_096));
}
