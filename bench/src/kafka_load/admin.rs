//! Creates, alters and deletes topics, and finds their leaders and offsets.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseBroker;
use kafka_protocol::messages::{
    ApiKey, CreateTopicsRequest, DeleteTopicsRequest, InitProducerIdRequest, ListOffsetsRequest,
    MetadataRequest, MetadataResponse,
};
use kafka_protocol::protocol::Request;
use ringfence_client::Credentials;
use ringfence_harness::kafka::{LATEST, text, topic_name};

use super::endpoint::Endpoint;
use super::stream::{Stream, TIMEOUT};
use super::versions;
use crate::{host, interrupt};

pub(crate) const TEMPORARY_PREFIX: &str = "load-";
pub(crate) const TIMEOUT_MS: i32 = TIMEOUT.as_millis() as i32;

#[derive(Debug, Clone)]
pub(crate) struct Topic {
    pub(crate) name: String,
    pub(crate) id: [u8; 16],
    /// Partitions by their leader.
    pub(super) leaders: Vec<(Endpoint, Vec<i32>)>,
}

impl Topic {
    /// The offset of `timestamp` in each partition.
    pub(super) fn offsets(&self, timestamp: i64) -> io::Result<BTreeMap<i32, i64>> {
        let mut offsets = BTreeMap::new();
        for (leader, partitions) in &self.leaders {
            let partition = |index: &i32| {
                ListOffsetsPartition::default()
                    .with_partition_index(*index)
                    .with_timestamp(timestamp)
            };
            let topic = ListOffsetsTopic::default()
                .with_name(topic_name(&self.name))
                .with_partitions(partitions.iter().map(partition).collect());
            let request = ListOffsetsRequest::default()
                .with_replica_id((-1).into())
                .with_topics(vec![topic]);
            let response = Stream::connect(leader)?.call(4, &request)?;
            for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
                check("ListOffsets", partition.error_code)?;
                offsets.insert(partition.partition_index, partition.offset);
            }
        }
        Ok(offsets)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Admin(pub(crate) Endpoint);

impl Admin {
    pub(crate) fn plaintext(address: std::net::SocketAddr) -> Admin {
        Admin(Endpoint::new(address, Default::default()))
    }

    pub(crate) fn new(address: &str) -> io::Result<Admin> {
        Endpoint::resolve(address, Credentials::process_default()).map(Admin)
    }

    pub(crate) fn call<R: Request>(&self, version: i16, request: &R) -> io::Result<R::Response> {
        Stream::connect(&self.0)?.call(version, request)
    }

    /// Not every product forwards a request to its controller. `error` finds the code in a response.
    fn call_controller<R: Request>(
        &self,
        version: i16,
        request: &R,
        error: fn(&R::Response) -> Option<i16>,
    ) -> io::Result<R::Response> {
        let response = self.call(version, request)?;
        if error(&response) != Some(ResponseError::NotController.code()) {
            return Ok(response);
        }
        let metadata = self.metadata(&[])?;
        match metadata
            .brokers
            .iter()
            .find(|broker| broker.node_id == metadata.controller_id)
        {
            Some(controller) => Stream::connect(&self.endpoint_of(controller)?)?.call(version, request),
            None => Ok(response),
        }
    }

    fn endpoint_of(&self, broker: &MetadataResponseBroker) -> io::Result<Endpoint> {
        Endpoint::resolve(
            &format!("{}:{}", broker.host, broker.port),
            self.0.credentials.clone(),
        )
    }

    /// Creates the topic unless it exists, and waits until all its leaders serve it.
    pub(crate) fn create(
        &self,
        name: &str,
        partitions: u32,
        replicas: i16,
        configs: &[(&str, &str)],
    ) -> io::Result<Topic> {
        let partitions = i32::try_from(partitions).map_err(io::Error::other)?;
        self.create_as(
            name,
            CreatableTopic::default()
                .with_num_partitions(partitions)
                .with_replication_factor(replicas),
            configs,
        )
    }

    /// Runs `work` on a new topic with a unique name, and deletes that whatever happens.
    pub(crate) fn with_topic<T, E: From<io::Error>>(
        &self,
        partitions: u32,
        replicas: i16,
        configs: &[(&str, &str)],
        work: impl FnOnce(&Topic) -> Result<T, E>,
    ) -> Result<T, E> {
        let name = temporary_name();
        // A creation that fails late leaves a topic too.
        let topic = self
            .create(&name, partitions, replicas, configs)
            .inspect_err(|_| _ = self.delete(&name))?;
        let result = work(&topic);
        let deleted = self.delete(&name).map_err(|error| {
            io::Error::other(format!(
                "cannot delete topic '{name}', so delete it yourself: {error}"
            ))
        });
        if let (Err(_), Err(error)) = (&result, &deleted) {
            eprintln!("warning: {error}");
        }
        result.and_then(|value| Ok(deleted.map(|()| value)?))
    }

    /// The same with any replica layout.
    pub(crate) fn create_as(
        &self,
        name: &str,
        layout: CreatableTopic,
        configs: &[(&str, &str)],
    ) -> io::Result<Topic> {
        let configs = configs.iter().map(|(key, value)| {
            CreatableTopicConfig::default()
                .with_name(text(key))
                .with_value(Some(text(value)))
        });
        let topic = layout.with_name(topic_name(name)).with_configs(configs.collect());
        let request = CreateTopicsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(TIMEOUT_MS);
        let response =
            self.call_controller(4, &request, |response| Some(response.topics.first()?.error_code))?;
        for result in response.topics {
            if result.error_code != ResponseError::TopicAlreadyExists.code() {
                let reason = result.error_message.unwrap_or_default();
                check(
                    &format!("cannot create topic '{name}' ({reason})"),
                    result.error_code,
                )?;
            }
        }
        retry(|| self.existing(name))
    }

    pub(crate) fn delete(&self, name: &str) -> io::Result<()> {
        let request = DeleteTopicsRequest::default()
            .with_topic_names(vec![topic_name(name)])
            .with_timeout_ms(TIMEOUT_MS);
        self.call_controller(3, &request, |response| {
            Some(response.responses.first()?.error_code)
        })?
        .responses
        .iter()
        .try_for_each(|result| check("DeleteTopics", result.error_code))
    }

    pub(crate) fn metadata(&self, names: &[&str]) -> io::Result<MetadataResponse> {
        let topics = names
            .iter()
            .map(|name| MetadataRequestTopic::default().with_name(Some(topic_name(name))));
        let mut stream = Stream::connect(&self.0)?;
        let version = versions::negotiate(&mut stream, ApiKey::Metadata, versions::METADATA)?;
        stream.call(
            version,
            &MetadataRequest::default()
                .with_topics(Some(topics.collect()))
                .with_allow_auto_topic_creation(false),
        )
    }

    /// Fails unless every partition has a leader that serves it.
    pub(crate) fn existing(&self, name: &str) -> io::Result<Topic> {
        let metadata = self.metadata(&[name])?;
        let no_leader = || io::Error::other(format!("topic '{name}' lacks a leader; check the brokers"));
        let mut brokers = BTreeMap::new();
        for broker in &metadata.brokers {
            brokers.insert(broker.node_id, (self.endpoint_of(broker)?, Vec::new()));
        }
        let found = metadata.topics.first().ok_or_else(no_leader)?;
        check(&format!("topic '{name}'"), found.error_code)?;
        found.partitions.first().ok_or_else(no_leader)?;
        for partition in &found.partitions {
            let (_, led) = brokers.get_mut(&partition.leader_id).ok_or_else(no_leader)?;
            led.push(partition.partition_index);
        }
        let topic = Topic {
            name: name.to_owned(),
            id: found.topic_id.into_bytes(),
            leaders: brokers.into_values().filter(|(_, led)| !led.is_empty()).collect(),
        };
        topic.offsets(LATEST)?;
        Ok(topic)
    }
}

pub(super) fn producer_id(stream: &mut Stream) -> io::Result<(i64, i16)> {
    retry(|| {
        let response = stream.call(1, &InitProducerIdRequest::default().with_transactional_id(None))?;
        check("InitProducerId", response.error_code)?;
        Ok((response.producer_id.0, response.producer_epoch))
    })
}

pub(crate) fn temporary_name() -> String {
    format!("{TEMPORARY_PREFIX}{}", host::unique_id())
}

/// Turns a Kafka error code into an error.
pub(crate) fn check(context: &str, code: i16) -> io::Result<()> {
    ResponseError::try_from_code(code).map_or(Ok(()), |error| {
        Err(io::Error::other(format!("{context}: {error}")))
    })
}

/// Repeats `attempt` until it succeeds or the timeout passes.
pub(crate) fn retry<T>(mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match attempt() {
            Err(_) if Instant::now() < deadline && interrupt::check().is_ok() => {
                std::thread::sleep(Duration::from_millis(25));
            }
            result => return result,
        }
    }
}
