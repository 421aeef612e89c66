//! A partition as Kafka's protocol shows it: with markers, the last stable offset and open transactions.

use std::collections::BTreeMap;

use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::offsets::{DescribeProducersRequest, DescribeProducersResponse, TopicIndexes};
use ringfence_protocol::kafka::records::{
    FetchRequest, FetchResponse, FetchTopic, FetchTopicPartition, PartitionFetched,
};

use super::{Result, check};
use crate::transport::Transport;
use crate::{Client, ClientError, Topic};

/// Sends its requests to the leader that the client knows, without retries.
pub struct StoredPartition {
    transport: Transport,
    leader: String,
    topic: String,
    index: i32,
}

impl StoredPartition {
    pub fn new(client: &Client, topic: &Topic, index: u32) -> Result<StoredPartition> {
        let (topology, partition) = (client.topology(), topic.partition(index));
        let leader = topology
            .leader(partition)
            .and_then(|leader| topology.address(leader.node));
        Ok(StoredPartition {
            transport: client.transport(),
            leader: leader.ok_or(ClientError::NoLeader(partition))?,
            topic: topic.name.clone(),
            index: index.cast_signed(),
        })
    }

    /// The stored batches from `offset` on. Does not wait for any.
    pub async fn fetch(&mut self, offset: u64, max_bytes: i32) -> Result<PartitionFetched> {
        let partition = FetchTopicPartition {
            index: self.index,
            offset: offset.cast_signed(),
            max_bytes,
            ..FetchTopicPartition::default()
        };
        let request = FetchRequest {
            topics: vec![FetchTopic {
                name: self.topic.clone(),
                partitions: vec![partition],
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        let response: FetchResponse = self
            .transport
            .call(&self.leader, Api::Fetch.header(12), &request)
            .await?;
        check(response.error, None)?;
        let mut partitions = response.topics.into_iter().flat_map(|topic| topic.partitions);
        let fetched = partitions.next().unwrap_or_default();
        // Intact records may come with the error of the damage after them. The next fetch gets it again.
        if fetched.records.is_empty() {
            check(fetched.error, None)?;
        }
        Ok(fetched)
    }

    /// The first offset of each open transaction, by producer id.
    pub async fn open_transactions(&mut self) -> Result<BTreeMap<i64, u64>> {
        let request = DescribeProducersRequest {
            topics: vec![TopicIndexes {
                name: self.topic.clone(),
                partitions: vec![self.index],
            }],
        };
        let header = Api::DescribeProducers.header(0);
        let response: DescribeProducersResponse = self.transport.call(&self.leader, header, &request).await?;
        let mut partitions = response.topics.into_iter().flat_map(|topic| topic.partitions);
        let described = partitions.next().unwrap_or_default();
        check(described.error, described.message.as_deref())?;
        let producers = described.producers.iter();
        Ok(producers
            .filter_map(|producer| Some((producer.id, producer.transaction_start.try_into().ok()?)))
            .collect())
    }
}
