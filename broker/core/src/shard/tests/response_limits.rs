//! A small request cannot have a response that is much larger than the state which it describes.

use std::assert_matches;
use std::sync::Arc;

use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::groups::{
    ConsumerDescribeRequest, ConsumerDescribeResponse, DescribeGroupsRequest, DescribeGroupsResponse,
    OffsetFetchGroup, OffsetFetchRequest, OffsetFetchResponse,
};
use ringfence_protocol::kafka::offsets::{DescribeProducersRequest, DescribeProducersResponse, TopicIndexes};
use ringfence_protocol::kafka::records::{PartitionProduced, ProduceRequest, ProduceResponse, TopicProduced};
use ringfence_protocol::kafka::topics::{
    AlterConfigsResponse, ConfigResource, CreatableTopic, CreateTopicsRequest, CreateTopicsResponse,
    DescribeConfigsRequest, DescribeConfigsResponse, IncrementalAlterConfigsRequest, ResourceToAlter,
    SettingDescribed,
};
use ringfence_protocol::kafka::transactions::{DescribeTransactionsRequest, DescribeTransactionsResponse};
use ringfence_protocol::kafka::wire::Records;
use ringfence_protocol::native::{
    InspectRequest, Inspection, MetadataRequest, RepairCommand, RepairKind, Request, Response, Scope,
    TopicCreated,
};

use super::rig::{Rig, at, batch};
use crate::settings::live::{LiveSettings, StoredSettings};
use crate::{Offset, TopicId, WireError};

const INVALID: WireError = WireError::InvalidRequest;

/// Only the handlers see this limit, so the listener delays nothing.
fn with_request_memory(bytes: usize) -> Rig {
    let mut rig = Rig::new(1);
    let metadata = &mut rig.shard_mut(0).metadata;
    let mut config = metadata.live_settings().config().clone();
    config.limits.max_shard_bytes = bytes;
    metadata.set_live_settings(Arc::new(LiveSettings::new(
        config,
        StoredSettings::default(),
        usize::MAX,
    )));
    assert_eq!(metadata.request_memory(), bytes);
    rig
}

#[test]
fn a_repeated_group_or_transactional_id_is_described_once() {
    let (mut rig, names) = (Rig::new(1), || vec!["a".to_owned(); 100]);
    let request = DescribeGroupsRequest {
        groups: names(),
        operations: false,
    };
    let response: DescribeGroupsResponse = rig.call_kafka(Api::DescribeGroups, 5, &request);
    assert_eq!(response.groups.len(), 1);
    let request = ConsumerDescribeRequest {
        groups: names(),
        operations: false,
    };
    let response: ConsumerDescribeResponse = rig.call_kafka(Api::ConsumerGroupDescribe, 0, &request);
    assert_eq!(response.groups.len(), 1);
    let request = OffsetFetchRequest {
        groups: vec![OffsetFetchGroup::default(); 100],
        ..Default::default()
    };
    let response: OffsetFetchResponse = rig.call_kafka(Api::OffsetFetch, 8, &request);
    assert_eq!(response.groups.len(), 1);
    let request = DescribeTransactionsRequest {
        transactional_ids: names(),
    };
    let response: DescribeTransactionsResponse = rig.call_kafka(Api::DescribeTransactions, 0, &request);
    assert_eq!(response.transactions.len(), 1);
}

#[test]
fn a_repeated_partition_is_described_once_or_within_a_budget() {
    let mut rig = with_request_memory(16 << 10);
    let (partition, client) = (at(rig.topic(1, 1, &[]), 0), rig.connect(0));
    let topic = TopicIndexes {
        name: "topic-1".into(),
        partitions: vec![0; 10],
    };
    let request = DescribeProducersRequest {
        topics: vec![topic; 10],
    };
    let response: DescribeProducersResponse = rig.call_kafka(Api::DescribeProducers, 0, &request);
    assert_eq!(response.topics.iter().flat_map(|it| &it.partitions).count(), 1);
    let request = Request::Inspect(InspectRequest {
        inspection: Inspection::Tell,
        since_ms: -1,
        partitions: vec![partition; 200],
    });
    let Response::Inspect(found) = rig.call(client, &request) else {
        panic!("Inspect is refused");
    };
    assert_eq!(found.iter().filter(|it| it.error.is_none()).count(), 200);
    let command = |_| RepairCommand {
        partition,
        kind: RepairKind::Damaged,
        first: Offset(0),
        next: Offset(0),
        confirmed: false,
    };
    let request = Request::Repair((0..1_000).map(command).collect());
    let Response::Repair(found) = rig.call(client, &request) else {
        panic!("Repair is refused");
    };
    assert_eq!(found.len(), 1_000);
    // Each admitted result says that nothing is damaged.
    let (admitted, rest) = found.split_at(1 + (16_usize << 10).div_ceil(found[0].message.len()));
    assert!(admitted.len() > 65 && admitted.iter().all(|it| it.message == found[0].message));
    assert!(
        !rest.is_empty()
            && rest
                .iter()
                .all(|it| it.error == Some(INVALID) && it.message.contains("less often"))
    );
}

#[test]
fn a_repeated_change_is_refused_once() {
    let mut rig = Rig::new(1);
    rig.topic(1, 1, &[]);
    let resource = ResourceToAlter {
        kind: 2,
        name: "topic-1".into(),
        ..Default::default()
    };
    let request = IncrementalAlterConfigsRequest {
        resources: vec![resource; 100],
        validate_only: true,
    };
    let response: AlterConfigsResponse = rig.call_kafka(Api::IncrementalAlterConfigs, 1, &request);
    assert_matches!(&response.resources[..], [only] if only.error == INVALID.code());
}

#[test]
fn native_metadata_names_a_limited_number_of_topics() {
    let mut rig = with_request_memory(8 << 20);
    let client = rig.connect(0);
    let mut call = |count| {
        let request = MetadataRequest {
            scope: Scope::Listed,
            names: vec![String::new(); count],
            ids: Vec::new(),
        };
        rig.call(client, &Request::Metadata(request))
    };
    assert_matches!(call(32_768), Response::Metadata(it) if it.topics.len() == 1);
    assert_matches!(call(32_769), Response::Refused(it) if it.error == Some(INVALID));
}

/// The memory of a setting in a response. Its text is there twice while the response is encoded.
fn weight(setting: &SettingDescribed) -> usize {
    let synonyms = setting
        .synonyms
        .iter()
        .flat_map(|it| [Some(&it.name), it.value.as_ref()]);
    let own = [
        Some(&setting.name),
        setting.value.as_ref(),
        setting.documentation.as_ref(),
    ];
    let text: usize = synonyms.chain(own).flatten().map(String::len).sum();
    size_of_val(setting) + size_of_val(&setting.synonyms[..]) + 2 * text
}

#[test]
fn a_topics_settings_are_described_once_and_weigh_less_than_the_topic() {
    let mut rig = Rig::new(1);
    rig.topic(1, 1, &[]);
    let resource = ConfigResource {
        kind: 2,
        name: "topic-1".into(),
        keys: None,
    };
    let request = DescribeConfigsRequest {
        with_lineage: None,
        resources: vec![resource; 100],
        synonyms: true,
        documentation: true,
    };
    let response: DescribeConfigsResponse = rig.call_kafka(Api::DescribeConfigs, 4, &request);
    assert_eq!(response.resources.len(), 1);
    let bytes: usize = response.resources[0].settings.iter().map(weight).sum();
    // What a topic with one partition and one replica takes of `topic.memory.bytes`.
    assert!((1..12 * 1024 + 512).contains(&bytes), "{bytes}");
}

#[test]
fn a_validation_omits_the_settings_that_would_not_fit() {
    let mut rig = with_request_memory(16 << 10);
    let topic = |number: u32| CreatableTopic {
        name: format!("new-{number}"),
        partitions: 1,
        replication_factor: 1,
        ..Default::default()
    };
    for (count, is_omitted) in [(2, false), (3, true)] {
        let request = CreateTopicsRequest {
            topics: (0..count).map(topic).collect(),
            validate_only: true,
            ..Default::default()
        };
        let response: CreateTopicsResponse = rig.administer(Api::CreateTopics, 7, &request, |_| {
            Response::CreateTopic(TopicCreated {
                id: TopicId::default(),
                partitions: 1,
                replication_factor: 1,
            })
        });
        assert_eq!(
            response.topics[0].settings.as_ref().map(Vec::is_empty),
            Some(is_omitted)
        );
    }
}

#[test]
fn a_produce_response_names_only_the_invalid_records_that_fit() {
    let mut rig = with_request_memory(256);
    let keyless = |index| PartitionProduced {
        index,
        records: Records(vec![batch(1)]),
    };
    let topic = TopicProduced {
        id: rig.topic(1, 3, &[("cleanup.policy", "compact")]),
        name: "topic-1".into(),
        partitions: (0..3).map(keyless).collect(),
    };
    let request = ProduceRequest {
        acks: 1,
        topics: vec![topic],
        ..Default::default()
    };
    let response: ProduceResponse = rig.call_kafka(Api::Produce, 9, &request);
    let parts = &response.topics[0].partitions;
    assert!(parts.iter().all(|it| it.error == WireError::InvalidRecord.code()));
    assert_eq!(
        parts.iter().map(|it| it.record_errors.len()).collect::<Vec<_>>(),
        [1, 1, 0]
    );
}
