//! Collects a partition's epoch timeline from all live brokers: former controllers know causes that replicas do not.

use std::collections::BTreeMap;
use std::time::Duration;

use ringfence_engine::types::PartitionId;
use ringfence_protocol::error::WireError;
use ringfence_protocol::history::Timeline;
use ringfence_protocol::native::{BrokerInfo, HelloRequest, Response};
use ringfence_protocol::timeline::Report;

use super::channel::Channel;
use super::groups::address;
use super::{Client, ClientError};
use crate::executor::spawn_local;

#[doc(hidden)]
impl Client {
    /// A broker that does not respond within `timeout` appears with that error.
    pub async fn timeline(&self, name: &str, index: u32, timeout: Duration) -> Result<Timeline, ClientError> {
        let request = crate::metadata_request(vec![name.to_owned()]);
        let (connection, response) = self.request_any(&request).await?;
        let Response::Metadata(metadata) = response else {
            return Err(connection.unexpected(&response));
        };
        let topic = match metadata.topics.first().map(|topic| (topic, topic.error)) {
            Some((topic, None)) => topic,
            None | Some((_, Some(WireError::UnknownTopicOrPartition))) => {
                return Err(ClientError::UnknownTopic(name.to_owned()));
            }
            Some((_, Some(error))) => return Err(ClientError::refused(error, "")),
        };
        let info = topic
            .partitions
            .get(index as usize)
            .ok_or_else(|| ClientError::UnknownPartition {
                topic: name.to_owned(),
                partition: index,
                count: topic.partitions.len() as u32,
            })?;
        let partition = PartitionId {
            topic: topic.id,
            index,
        };
        let request = |broker: BrokerInfo| {
            let (client, node) = (self.clone(), broker.node.0);
            let report =
                async move { tokio::time::timeout(timeout, client.report(&broker, partition)).await };
            (node, spawn_local(report))
        };
        let mut reports = BTreeMap::new();
        for (node, task) in metadata.brokers.iter().cloned().map(request).collect::<Vec<_>>() {
            let report = match task.await {
                Ok(Ok(report)) => report.map_err(|error| error.to_string()),
                Ok(Err(_)) => Err(format!("no response within {timeout:?}")),
                Err(panic) => std::panic::resume_unwind(panic.into_panic()),
            };
            reports.insert(node, report);
        }
        Ok(Timeline::of(name, info, &reports))
    }

    async fn report(&self, broker: &BrokerInfo, partition: PartitionId) -> Result<Report, ClientError> {
        let (config, address) = (self.config(), address(&broker.host, broker.port.into()));
        let hello = HelloRequest::of_client(Some(partition.shard(broker.shards)), &config.software);
        let (mut channel, _) =
            Channel::open(&address, hello, config.max_frame, &self.inner.credentials).await?;
        channel.report(partition).await
    }
}
