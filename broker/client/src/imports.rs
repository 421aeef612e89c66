//! What a mirror asks of the cluster that has its copies.

use ringfence_engine::formats::batch::{self, BatchHeader};
use ringfence_protocol::native::{
    FetchPartition, FetchRequest, FetchedPartition, Isolation, MetadataRequest, MetadataResponse,
    ProduceBatch, ProduceRequest, READS_SPARSE_BATCHES, Records, Request, Response, Scope, TopicInfo,
};

use crate::{Acks, Bytes, Client, ClientError, Offset, PartitionId, WireError};

const IMPORT_TIMEOUT_MS: u32 = 10_000;

#[doc(hidden)]
impl Client {
    /// All topics with their own settings. The client keeps the leaders of those that it `will_use`.
    pub async fn all_topics(
        &self,
        will_use: impl Fn(&TopicInfo) -> bool,
    ) -> Result<MetadataResponse, ClientError> {
        let all = self.described(Scope::All, Vec::new()).await?;
        let mut used = all.clone();
        used.topics.retain(will_use);
        self.inner.topology.borrow_mut().learn(used);
        Ok(all)
    }

    /// One topic with its own settings, if it exists. The client keeps its leaders.
    pub async fn topic_info(&self, name: &str) -> Result<Option<TopicInfo>, ClientError> {
        let found = self.described(Scope::Listed, vec![name.to_owned()]).await?;
        let topic = found.topics.iter().find(|it| it.error.is_none()).cloned();
        self.inner.topology.borrow_mut().learn(found);
        Ok(topic)
    }

    async fn described(&self, scope: Scope, names: Vec<String>) -> Result<MetadataResponse, ClientError> {
        let ids = Vec::new();
        match self
            .request_with_retries(&Request::Metadata(MetadataRequest { scope, names, ids }))
            .await?
        {
            Response::Metadata(found) => Ok(found),
            _ => Err(ClientError::wrong_response(&self.config().bootstrap.join(","))),
        }
    }

    /// Appends batches at their own offsets. After an error, any first part of them may be stored.
    pub async fn import(&self, partition: PartitionId, run: Vec<u8>) -> Result<(), ClientError> {
        let (run, mut end) = (Bytes::from(run), 0);
        let batches = batch::batches(&run).flatten().map(|(header, _)| {
            end += header.size;
            ProduceBatch {
                partition,
                epoch: None,
                records: run.cut(end - header.size..end),
            }
        });
        let request = Request::Import(ProduceRequest {
            acks: Acks::All,
            timeout_ms: IMPORT_TIMEOUT_MS,
            batches: batches.collect(),
        });
        let (_, connection) = self.leader_connection(partition).await?;
        let response = match connection.request(&request).await? {
            Response::Produce(response) => response,
            other => return Err(connection.unexpected(&other)),
        };
        self.learn_leaders(response.leaders);
        let mut failed = response
            .partitions
            .iter()
            .filter_map(|it| Some((it.error?, &it.message)));
        failed.next().map_or(Ok(()), |(error, message)| {
            Err(ClientError::refused(error, message))
        })
    }

    /// The header of the stored batch that has this offset.
    pub async fn header_at(
        &self,
        partition: PartitionId,
        offset: Offset,
    ) -> Result<BatchHeader, ClientError> {
        let part = self
            .first_batch(partition, offset, IMPORT_TIMEOUT_MS / 10)
            .await?;
        let header = part.records.first().and_then(|it| batch::peek(it));
        header.ok_or_else(|| ClientError::refused(part.error.unwrap_or(WireError::OffsetNotAvailable), ""))
    }

    /// The end of the leader's log, with the records that are not committed yet. For a copy it is
    /// `OffsetNotAvailable` while an election could bring back more.
    pub async fn log_end(
        &self,
        partition: PartitionId,
        high_watermark: Offset,
    ) -> Result<Offset, ClientError> {
        let part = self.first_batch(partition, high_watermark, 0).await?;
        let end = part.log_end.filter(|_| part.error.is_none());
        end.ok_or_else(|| ClientError::refused(part.error.unwrap_or(WireError::OffsetNotAvailable), ""))
    }

    async fn first_batch(
        &self,
        partition: PartitionId,
        offset: Offset,
        max_wait_ms: u32,
    ) -> Result<FetchedPartition<Bytes>, ClientError> {
        let request = Request::Fetch(FetchRequest {
            max_wait_ms,
            min_bytes: 1,
            max_bytes: 1,
            isolation: Isolation::Uncommitted,
            replica: None,
            generation: READS_SPARSE_BATCHES,
            partitions: vec![FetchPartition {
                partition,
                epoch: None,
                offset,
                max_bytes: 1,
                last_fetched_epoch: None,
                durable_end: None,
            }],
        });
        let (_, connection) = self.leader_connection(partition).await?;
        match connection.request(&request).await? {
            Response::Fetch(mut response) if response.partitions.len() == 1 => {
                Ok(response.partitions.remove(0))
            }
            other => Err(connection.unexpected(&other)),
        }
    }
}
