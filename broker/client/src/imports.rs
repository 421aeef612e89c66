//! What a mirror asks of the cluster that has its copies.

use ringfence_engine::formats::batch::{self, BatchHeader};
use ringfence_protocol::native::{
    FetchPartition, FetchRequest, Isolation, MetadataRequest, MetadataResponse, ProduceBatch, ProduceRequest,
    READS_SPARSE_BATCHES, Records, Request, Response, Scope, TopicInfo,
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
        let request = Request::Metadata(MetadataRequest {
            scope: Scope::All,
            names: Vec::new(),
            ids: Vec::new(),
        });
        let Response::Metadata(all) = self.request_with_retries(&request).await? else {
            return Err(ClientError::wrong_response(&self.config().bootstrap.join(",")));
        };
        let mut used = all.clone();
        used.topics.retain(will_use);
        self.inner.topology.borrow_mut().learn(used);
        Ok(all)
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
        let request = Request::Fetch(FetchRequest {
            max_wait_ms: IMPORT_TIMEOUT_MS / 10,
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
        let part = match connection.request(&request).await? {
            Response::Fetch(mut response) if response.partitions.len() == 1 => response.partitions.remove(0),
            other => return Err(connection.unexpected(&other)),
        };
        let header = part.records.first().and_then(|it| batch::peek(it));
        header.ok_or_else(|| ClientError::refused(part.error.unwrap_or(WireError::OffsetNotAvailable), ""))
    }
}
