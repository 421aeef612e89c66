//! A share consumer of partition 0 of one topic, which sends each request as it is told.

use std::ops::RangeInclusive;

use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::share_fetch_request::{AcknowledgementBatch, FetchPartition, FetchTopic};
use kafka_protocol::messages::share_fetch_response::PartitionData;
use kafka_protocol::messages::{
    FindCoordinatorRequest, IncrementalAlterConfigsRequest, MetadataRequest, ShareFetchRequest,
    ShareFetchResponse, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
};

use crate::kafka::{Client, text, topic_name};
use crate::process::{Broker, wait_until};

pub const GROUP: &str = "queue";
pub const ACCEPT: i8 = 1;
pub const RELEASE: i8 = 2;
const GROUP_RESOURCE: i8 = 32;

fn connect(broker: &Broker) -> Client {
    Client::connect_as(broker.setup.kafka, broker.setup.identity()).expect("the broker listens")
}

pub fn configure(broker: &Broker, key: &str, value: &str) {
    let config = AlterableConfig::default()
        .with_name(text(key))
        .with_value(Some(text(value)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_resource_name(text(GROUP));
    let request =
        IncrementalAlterConfigsRequest::default().with_resources(vec![resource.with_configs(vec![config])]);
    let response = connect(broker).call(1, &request).expect("a response");
    assert_eq!(response.responses[0].error_code, 0, "{response:?}");
}

/// Tries the brokers in turn, until one has a response that is not about a missing or loading coordinator.
pub fn heartbeat<'a>(
    brokers: impl IntoIterator<Item = &'a Broker>,
    member: &str,
    epoch: i32,
    topic: &str,
) -> ShareGroupHeartbeatResponse {
    let request = ShareGroupHeartbeatRequest::default()
        .with_group_id(text(GROUP).into())
        .with_member_id(text(member))
        .with_member_epoch(epoch)
        .with_subscribed_topic_names(Some(vec![topic_name(topic)]));
    let (mut clients, mut response) = (
        brokers.into_iter().map(connect).collect::<Vec<_>>(),
        Default::default(),
    );
    wait_until("the coordinator", || {
        clients.rotate_left(1);
        clients[0]
            .call(3, &FindCoordinatorRequest::default().with_key(text(GROUP)))
            .expect("a response");
        response = clients[0].call(1, &request).expect("a response");
        !(14..=16).contains(&response.error_code)
    });
    response
}

pub struct ShareConsumer {
    pub client: Client,
    /// The next one.
    pub request: ShareFetchRequest,
}

impl ShareConsumer {
    pub fn new(broker: &Broker, member: &str, topic: &str) -> ShareConsumer {
        let mut client = connect(broker);
        let named = MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
        let metadata = client
            .call(12, &MetadataRequest::default().with_topics(Some(vec![named])))
            .expect("a response");
        let topic = FetchTopic::default()
            .with_topic_id(metadata.topics[0].topic_id)
            .with_partitions(vec![FetchPartition::default()]);
        let request = ShareFetchRequest::default()
            .with_group_id(Some(text(GROUP).into()))
            .with_member_id(Some(text(member)))
            .with_max_records(500)
            .with_topics(vec![topic]);
        ShareConsumer { client, request }
    }

    pub fn call(&mut self) -> ShareFetchResponse {
        let response = self.client.call(1, &self.request).expect("a response");
        self.request.share_session_epoch += i32::from(response.error_code == 0);
        response
    }

    pub fn fetch_once(&mut self) -> PartitionData {
        let mut response = self.call();
        assert_eq!(response.error_code, 0, "{response:?}");
        response
            .responses
            .pop()
            .and_then(|mut topic| topic.partitions.pop())
            .unwrap_or_default()
    }

    /// The offsets and their delivery counts in the first response without an error.
    pub fn fetch(&mut self) -> Vec<(RangeInclusive<i64>, i16)> {
        let mut part = PartitionData::default();
        wait_until("a leader with the group's state", || {
            part = self.fetch_once();
            part.error_code == 0
        });
        let acquired = part.acquired_records.iter();
        acquired
            .map(|it| (it.first_offset..=it.last_offset, it.delivery_count))
            .collect()
    }

    /// Acquires nothing, and returns the error code.
    pub fn acknowledge(&mut self, offsets: RangeInclusive<i64>, kind: i8) -> i16 {
        let plain = self.request.clone();
        let batch = AcknowledgementBatch::default()
            .with_first_offset(*offsets.start())
            .with_last_offset(*offsets.end());
        self.request.topics[0].partitions[0].acknowledgement_batches =
            vec![batch.with_acknowledge_types(vec![kind])];
        (self.request.max_records, self.request.max_wait_ms) = (0, 0);
        let code = self.fetch_once().acknowledge_error_code;
        self.request = plain.with_share_session_epoch(self.request.share_session_epoch);
        code
    }
}
