//! Each item of a request is authorized by itself.

use std::collections::BTreeMap;

use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{DeleteTopicsRequest, FetchRequest, MetadataRequest, OffsetFetchRequest};
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::PartitionId;
use ringfence_harness::acl::{Operation, Resource, allow, deny};
use ringfence_harness::certificates::Authority;
use ringfence_harness::kafka::{LATEST, fetch_request, produce_request, text, topic_name};
use ringfence_harness::native::{From, fetch};
use ringfence_harness::security::Identity;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{self as wire, Acks, FetchPartition, ProduceBatch, Request, Response};

use super::{ALICE, kafka, native, run, secured, succeeds, superuser};
use crate::{Fixture, partition, plain};

const DENIED: i16 = 29;
const UNKNOWN: i16 = 3;
/// Alice may use the first and the last.
const TOPICS: [&str; 3] = ["shop-a", "shop-b", "shop-c"];

/// Each topic has one record.
fn shop() -> (Authority, Fixture, [PartitionId; 3]) {
    let (ca, f) = secured(|setup| setup.small_server());
    f.broker.add_user(ALICE);
    superuser(&f.broker).create_acls(&[
        allow(ALICE, Operation::All, Resource::TopicPrefix("shop-")),
        deny(ALICE, Operation::All, Resource::Topic("shop-b")),
    ]);
    let mut admin = native(&f.broker, f.broker.setup.identity());
    let partitions = TOPICS.map(|name| {
        let first = partition(admin.create_topic(name, 1, &[]).expect("a valid topic"), 0);
        assert_eq!(admin.produce(first, &plain(&[b"v"])), Ok(0));
        first
    });
    (ca, f, partitions)
}

fn ends(f: &Fixture) -> [i64; 3] {
    TOPICS.map(|topic| superuser(&f.broker).list_offsets(topic, 0, LATEST).offset)
}

/// Kafka's responses need not keep the order of their request.
fn by_name<K: Ord, V>(results: impl Iterator<Item = (K, V)>) -> Vec<V> {
    BTreeMap::from_iter(results).into_values().collect()
}

#[test]
fn a_kafka_request_is_served_in_part() {
    let (ca, f, _) = shop();
    let mut alice = kafka(&f.broker, &Identity::user(&ca, ALICE));
    let [mut produce, rest @ ..] = TOPICS.map(|topic| produce_request(topic, 0, &plain(&[b"v"])));
    produce
        .topic_data
        .extend(rest.into_iter().flat_map(|request| request.topic_data));
    let topics = alice.call(12, &produce).expect("Produce").responses.into_iter();
    assert_eq!(
        by_name(topics.map(|topic| (topic.name, topic.partition_responses[0].error_code))),
        [0, DENIED, 0]
    );
    assert_eq!(ends(&f), [2, 1, 2]);

    let wanted = TOPICS
        .map(|topic| fetch_request(topic, &[(0, 0)]).topics)
        .concat();
    let topics = alice
        .call(12, &FetchRequest::default().with_topics(wanted))
        .expect("Fetch")
        .responses
        .into_iter();
    let read = by_name(topics.map(|mut topic| {
        let first = topic.partitions.remove(0);
        (
            topic.topic,
            (first.error_code, first.records.unwrap_or_default().is_empty()),
        )
    }));
    assert_eq!(read, [(0, false), (DENIED, true), (0, false)]);

    let names = ["missing", "shop-a", "shop-b", "shop-missing"].map(topic_name);
    let delete = DeleteTopicsRequest::default()
        .with_topic_names(names.into())
        .with_timeout_ms(60_000);
    let topics = alice
        .call(5, &delete)
        .expect("DeleteTopics")
        .responses
        .into_iter();
    assert_eq!(
        by_name(topics.map(|topic| (topic.name, topic.error_code))),
        [DENIED, 0, DENIED, UNKNOWN]
    );
    assert_eq!(ends(&f), [-1, 1, 2]);
}

#[test]
fn a_topic_id_gives_no_more_than_its_name() {
    let (ca, f, partitions) = shop();
    let identity = Identity::user(&ca, ALICE);
    let mut alice = kafka(&f.broker, &identity);
    let id = partitions[1].topic.0.to_vec().try_into().expect("a UUID");
    let mut produce = produce_request("", 0, &plain(&[b"v"]));
    produce.topic_data[0].topic_id = id;
    assert_eq!(
        alice.call(13, &produce).expect("Produce").responses[0].partition_responses[0].error_code,
        DENIED
    );
    let mut fetch = fetch_request("", &[(0, 0)]);
    fetch.topics[0].topic_id = id;
    assert_eq!(
        alice.call(13, &fetch).expect("Fetch").responses[0].partitions[0].error_code,
        DENIED
    );
    let wanted = MetadataRequestTopic::default().with_name(None).with_topic_id(id);
    let described = alice
        .call(12, &MetadataRequest::default().with_topics(Some(vec![wanted])))
        .expect("Metadata");
    let mut delete = DeleteTopicsRequest::default().with_topics(vec![Default::default()]);
    delete.topics[0].topic_id = id;
    let deleted = alice.call(6, &delete).expect("DeleteTopics");
    assert_eq!(
        [described.topics[0].error_code, deleted.responses[0].error_code],
        [DENIED; 2]
    );
    let mismatched = wire::DeleteTopic {
        name: "shop-a".into(),
        id: partitions[1].topic,
    };
    let refused = native(&f.broker, &identity).call(&Request::DeleteTopic(mismatched));
    let responses = format!("{described:?} {deleted:?} {refused:?}");
    assert!(!responses.contains("shop-b"), "{responses}");
    assert_eq!(ends(&f), [1; 3]);
}

#[test]
fn a_native_request_is_served_in_part() {
    let (ca, f, partitions) = shop();
    let mut alice = native(&f.broker, &Identity::user(&ca, ALICE));
    let denied = Some(WireError::TopicAuthorizationFailed);
    let batches = partitions.map(|partition| ProduceBatch {
        partition,
        epoch: None,
        records: BufSlice::copy_of(&plain(&[b"v"])),
    });
    let produce = wire::ProduceRequest {
        acks: Acks::All,
        timeout_ms: 60_000,
        batches: batches.into(),
    };
    let Ok(Response::Produce(response)) = alice.call(&Request::Produce(produce)) else {
        panic!("Produce was refused")
    };
    assert_eq!(
        response
            .partitions
            .iter()
            .map(|item| item.error)
            .collect::<Vec<_>>(),
        [None, denied, None]
    );
    assert_eq!(ends(&f), [2, 1, 2]);

    let Request::Fetch(mut request) = fetch(From::offset(partitions[0], 0)) else {
        unreachable!()
    };
    request.partitions = partitions
        .map(|partition| FetchPartition {
            partition,
            ..request.partitions[0]
        })
        .into();
    let Ok(Response::Fetch(response)) = alice.call(&Request::Fetch(request)) else {
        panic!("Fetch was refused")
    };
    let read = response
        .partitions
        .iter()
        .map(|item| (item.error, item.records.iter().all(|bytes| bytes.is_empty())));
    assert_eq!(
        Vec::from_iter(read),
        [(None, false), (denied, true), (None, false)]
    );
}

#[test]
fn describe_neither_creates_topics_nor_shows_settings_or_other_offsets() {
    let (ca, f, _) = shop();
    let identity = Identity::user(&ca, ALICE);
    run(
        &f.broker,
        "acls add --allow User:alice --operation describe --topic new",
    );
    let wanted = MetadataRequestTopic::default().with_name(Some(topic_name("new")));
    let request = MetadataRequest::default()
        .with_topics(Some(vec![wanted]))
        .with_allow_auto_topic_creation(true);
    assert_eq!(
        kafka(&f.broker, &identity)
            .call(12, &request)
            .expect("Metadata")
            .topics[0]
            .error_code,
        DENIED
    );

    run(&f.broker, "topics create new --config retention.bytes=123456789");
    for (identity, is_shown) in [(&identity, false), (f.broker.setup.identity(), true)] {
        let metadata = native(&f.broker, identity).topic("new");
        let described = succeeds(&f.broker, identity, "topics describe new --json");
        assert_eq!(
            format!("{metadata:?} {described}").contains("123456789"),
            is_shown
        );
    }

    run(
        &f.broker,
        "acls add --allow User:alice --operation describe --group g",
    );
    run(&f.broker, "consume shop-a --group g --max 1");
    run(&f.broker, "consume shop-b --group g --max 1");
    let request = OffsetFetchRequest::default()
        .with_group_id(text("g").into())
        .with_topics(None);
    let topics = kafka(&f.broker, &identity)
        .call(7, &request)
        .expect("OffsetFetch")
        .topics;
    assert_eq!(
        topics.iter().map(|topic| topic.name.as_str()).collect::<Vec<_>>(),
        ["shop-a"]
    );
}

#[test]
fn an_idle_fetch_session_learns_of_a_revoked_right() {
    let (ca, f, _) = shop();
    let mut alice = kafka(&f.broker, &Identity::user(&ca, ALICE));
    let open = fetch_request(TOPICS[0], &[(0, 1)]).with_max_wait_ms(0);
    let session = alice.call(12, &open.with_session_epoch(0)).expect("Fetch");
    let mut epoch = 0;
    let mut errors = || {
        epoch += 1;
        let idle = FetchRequest::default()
            .with_session_id(session.session_id)
            .with_session_epoch(epoch);
        let response = alice.call(12, &idle).expect("Fetch");
        assert_eq!(response.error_code, 0);
        let parts = response.responses.into_iter().flat_map(|topic| topic.partitions);
        parts.map(|part| part.error_code).collect::<Vec<_>>()
    };
    assert_eq!(errors(), [0; 0]);
    superuser(&f.broker).delete_acls(ALICE);
    assert_eq!(errors(), [DENIED]);
}
