//! Admin requests: topics, elections, reassignments, faults and repair.

use std::time::Instant;

use ringfence_engine::types::{Offset, PartitionId, TopicId};
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{
    AddPartitions, AlterTopic, ClusterInfo, CreateTopic, DeleteTopic, DescribeTopic, ElectRequest,
    ElectionKind, ElectionResult, FaultAdd, FaultClear, FaultPlanInfo, FaultRule, ForgetBroker,
    InspectRequest, Inspected, Inspection, Move, NodeId, OffsetLookup, ProducerAssigned, ProtocolVersion,
    ReassignRequest, RecordDeletion, RepairCommand, Repaired, Request, Response, Setting, ThrottleRequest,
    TopicDeletion, TopicDescription, TopicListed,
};

use super::{Bytes, Client, ClientError};

/// A topic to create.
#[derive(Debug, Clone, Default)]
pub struct NewTopic {
    /// Its name.
    pub name: String,
    /// Number of partitions; 0 is the broker's default.
    pub partitions: u32,
    /// Replicas of each partition; 0 is the broker's default.
    pub replication_factor: u16,
    /// Replicas of each partition, preferred leader first. If empty, the cluster assigns them; otherwise both counts
    /// must be 0.
    pub assignment: Vec<Vec<u32>>,
    /// Settings that differ from the defaults.
    pub settings: Vec<(String, String)>,
}

impl NewTopic {
    #[doc(hidden)]
    pub fn into_request(self, validate_only: bool) -> Result<CreateTopic, ClientError> {
        let pairs = self
            .settings
            .iter()
            .flat_map(|(key, value)| [key.as_str(), value.as_str()]);
        check_strings(pairs.chain([self.name.as_str()]))?;
        Ok(CreateTopic {
            name: self.name,
            partitions: self.partitions,
            replication_factor: self.replication_factor,
            assignment: self.assignment.into_iter().map(nodes).collect(),
            settings: settings(self.settings),
            validate_only,
        })
    }
}

fn settings(pairs: Vec<(String, String)>) -> Vec<Setting> {
    let setting = |(key, value)| Setting { key, value };
    pairs.into_iter().map(setting).collect()
}

fn nodes(replicas: Vec<u32>) -> Vec<NodeId> {
    replicas.into_iter().map(NodeId).collect()
}

/// Refuses names and settings that exceed the protocol's string limit, which encoding would truncate.
fn check_strings<'a>(mut strings: impl Iterator<Item = &'a str>) -> Result<(), ClientError> {
    match strings.find(|text| text.len() > ringfence_protocol::native::MAX_STRING) {
        None => Ok(()),
        Some(text) => Err(ClientError::refused(
            WireError::InvalidRequest,
            &format!(
                "'{:.40}...' is longer than {} bytes",
                text,
                ringfence_protocol::native::MAX_STRING
            ),
        )),
    }
}

macro_rules! call {
    ($client:ident, $request:expr, $pattern:pat => $value:expr) => {{
        match $client.request_with_retries(&$request).await? {
            $pattern => Ok($value),
            _ => Err(ClientError::wrong_response(&$client.config().bootstrap.join(","))),
        }
    }};
}

impl Client {
    /// Creates a topic and returns its id. A retry after a lost response fails with `TopicAlreadyExists`.
    pub async fn create_topic(&self, topic: NewTopic) -> Result<TopicId, ClientError> {
        self.request_topic(topic, false).await
    }

    /// Fails as its creation would, and creates nothing.
    pub async fn check_topic(&self, topic: NewTopic) -> Result<(), ClientError> {
        self.request_topic(topic, true).await.map(drop)
    }

    async fn request_topic(&self, topic: NewTopic, validate_only: bool) -> Result<TopicId, ClientError> {
        let request = Request::CreateTopic(topic.into_request(validate_only)?);
        call!(self, request, Response::CreateTopic(created) => created.id)
    }

    /// Sends a command of the broker's core, in the version of the broker that takes it.
    #[doc(hidden)]
    pub async fn topic_command(
        &self,
        request: impl Fn(ProtocolVersion) -> Request<Bytes>,
    ) -> Result<(), ClientError> {
        let attempt = || async {
            let protocol = self.any_connection().await?.hello().protocol();
            self.request_any(&request(protocol)).await.map(drop)
        };
        self.retry(Instant::now() + self.config().retry_deadline, attempt)
            .await
    }

    /// Deletes a topic and its records.
    pub async fn delete_topic(&self, name: &str) -> Result<(), ClientError> {
        self.delete_topic_with_id(name, TopicId::default()).await
    }

    /// Fails if the name belongs to another topic by now. The default id stands for any.
    #[doc(hidden)]
    pub async fn delete_topic_with_id(&self, name: &str, id: TopicId) -> Result<(), ClientError> {
        check_strings([name].into_iter())?;
        let request = Request::DeleteTopic(DeleteTopic {
            name: name.to_owned(),
            id,
        });
        call!(self, request, Response::DeleteTopic => ())
    }

    /// Changes settings of a topic: new values, and keys that go back to their defaults.
    pub async fn alter_topic(
        &self,
        name: &str,
        set: Vec<(String, String)>,
        unset: Vec<String>,
    ) -> Result<(), ClientError> {
        let pairs = set.iter().flat_map(|(key, value)| [key.as_str(), value.as_str()]);
        check_strings(pairs.chain(unset.iter().map(String::as_str)).chain([name]))?;
        let request = Request::AlterTopic(AlterTopic {
            name: name.to_owned(),
            set: settings(set),
            unset,
        });
        call!(self, request, Response::AlterTopic => ())
    }

    /// Raises the number of partitions to `total`.
    pub async fn add_partitions(&self, name: &str, total: u32) -> Result<(), ClientError> {
        check_strings([name].into_iter())?;
        let request = Request::AddPartitions(AddPartitions {
            name: name.to_owned(),
            total,
            assignment: Vec::new(),
            validate_only: false,
        });
        call!(self, request, Response::AddPartitions => ())
    }

    /// Elects leaders for `partitions` of a topic (all if empty) and returns the result for each. Safe to retry.
    pub async fn elect(
        &self,
        kind: ElectionKind,
        topic: &str,
        partitions: Vec<u32>,
    ) -> Result<Vec<ElectionResult>, ClientError> {
        check_strings([topic].into_iter())?;
        let request = Request::Elect(ElectRequest {
            kind,
            topic: topic.to_owned(),
            partitions,
        });
        call!(self, request, Response::Elect(results) => results)
    }

    /// Starts or cancels reassignments of a topic's partitions (see [`Move::replicas`]). Returns once they are stored
    /// in the metadata, before the data is copied. If one is refused, all are. A retry of a cancellation after a lost
    /// response fails with `NoReassignmentInProgress`.
    pub async fn reassign(&self, topic: &str, moves: Vec<Move>) -> Result<(), ClientError> {
        check_strings([topic].into_iter())?;
        let request = Request::Reassign(ReassignRequest {
            topic: topic.to_owned(),
            moves,
        });
        call!(self, request, Response::Reassign => ())
    }

    /// All topics, sorted by name.
    pub async fn list_topics(&self) -> Result<Vec<TopicListed>, ClientError> {
        let mut topics = call!(self, Request::ListTopics, Response::ListTopics(topics) => topics)?;
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(topics)
    }

    /// Settings and partitions of a topic.
    pub async fn describe_topic(&self, name: &str) -> Result<TopicDescription, ClientError> {
        check_strings([name].into_iter())?;
        let request = Request::DescribeTopic(DescribeTopic {
            name: name.to_owned(),
        });
        match call!(self, request, Response::DescribeTopic(topic) => topic) {
            Err(error) if error.wire() == Some(WireError::UnknownTopicOrPartition) => {
                Err(ClientError::UnknownTopic(name.to_owned()))
            }
            other => other,
        }
    }

    /// Topics that are being deleted, by id. The controller alone knows them.
    #[doc(hidden)]
    pub async fn deletions(&self) -> Result<Vec<TopicDeletion>, ClientError> {
        call!(self, Request::ListDeletions, Response::ListDeletions(deletions) => deletions)
    }

    /// The same by name, and the oldest of a name first.
    #[doc(hidden)]
    pub async fn deletions_by_name(&self) -> Result<Vec<TopicDeletion>, ClientError> {
        let mut deletions = self.deletions().await?;
        deletions.sort_by(|a, b| (&a.name, a.deleted_ms).cmp(&(&b.name, b.deleted_ms)));
        Ok(deletions)
    }

    /// Unregisters a broker that is permanently gone. Refused while it is alive or has replicas. A retry after a lost
    /// response fails, because the broker is then unknown.
    #[doc(hidden)]
    pub async fn forget_broker(&self, node: NodeId) -> Result<(), ClientError> {
        let request = Request::ForgetBroker(ForgetBroker { node });
        call!(self, request, Response::ForgetBroker => ())
    }

    /// Limits the rate at which each broker sends to the new replicas of moves; 0 restores the brokers' own settings.
    pub async fn throttle(&self, bytes_per_second: u64) -> Result<(), ClientError> {
        let request = Request::Throttle(ThrottleRequest { bytes_per_second });
        call!(self, request, Response::Throttle => ())
    }

    /// One broker's view of brokers, shards and partitions. [`Client::cluster_view`] queries all brokers.
    #[doc(hidden)]
    pub async fn cluster_info(&self) -> Result<ClusterInfo, ClientError> {
        call!(self, Request::ClusterInfo, Response::ClusterInfo(info) => info)
    }

    /// Adds rules to the fault plan and returns their ids. `seed` reseeds the shards' random streams. A retry after a
    /// lost response adds the rules twice.
    #[doc(hidden)]
    pub async fn add_faults(
        &self,
        seed: Option<u64>,
        rules: Vec<FaultRule>,
    ) -> Result<Vec<u32>, ClientError> {
        let words = rules
            .iter()
            .flat_map(|rule| [&rule.effect, &rule.class, &rule.operation, &rule.path]);
        check_strings(words.map(String::as_str))?;
        let request = Request::FaultAdd(FaultAdd {
            reseed: seed.is_some(),
            seed: seed.unwrap_or(0),
            rules,
        });
        call!(self, request, Response::FaultAdd(added) => added.ids)
    }

    /// The fault plan and its hit counts.
    #[doc(hidden)]
    pub async fn faults(&self) -> Result<FaultPlanInfo, ClientError> {
        call!(self, Request::FaultList, Response::FaultList(info) => info)
    }

    /// Removes rules from the fault plan (all if `ids` is empty) and returns how many.
    #[doc(hidden)]
    pub async fn clear_faults(&self, ids: Vec<u32>) -> Result<u32, ClientError> {
        call!(self, Request::FaultClear(FaultClear { ids }), Response::FaultClear(cleared) => cleared.rules)
    }

    /// Reports damage in partitions, with one result per partition in request order; see [`InspectRequest`].
    #[doc(hidden)]
    pub async fn inspect(
        &self,
        inspection: Inspection,
        since_ms: i64,
        partitions: Vec<PartitionId>,
    ) -> Result<Vec<Inspected>, ClientError> {
        let request = Request::Inspect(InspectRequest {
            inspection,
            since_ms,
            partitions,
        });
        call!(self, request, Response::Inspect(responses) => responses)
    }

    /// Skips lost offsets, or reports what that would skip. A retry after a lost response is refused as not damaged.
    #[doc(hidden)]
    pub async fn repair(&self, order: RepairCommand) -> Result<Repaired, ClientError> {
        let mut responses =
            call!(self, Request::Repair(vec![order]), Response::Repair(responses) => responses)?;
        responses.pop().ok_or_else(|| {
            ClientError::protocol(
                &self.config().bootstrap.join(","),
                "no response to a repair request",
            )
        })
    }

    /// A fresh producer id.
    #[doc(hidden)]
    pub async fn init_producer(&self) -> Result<ProducerAssigned, ClientError> {
        call!(self, Request::InitProducer, Response::InitProducer(assigned) => assigned)
    }

    /// The offset for a timestamp in milliseconds since 1970; `None` when every record is older.
    pub async fn offset_for(
        &self,
        partition: PartitionId,
        timestamp: i64,
    ) -> Result<Option<Offset>, ClientError> {
        let query = OffsetLookup {
            partition,
            current: None,
            timestamp,
        };
        let request = Request::ListOffsets(vec![query]);
        self.retry_at_leader(|| self.request_from_leader(partition, &request))
            .await
    }

    /// Deletes the records below an offset. Safe to retry.
    pub async fn delete_records(&self, partition: PartitionId, before: Offset) -> Result<(), ClientError> {
        let request = Request::DeleteRecords(vec![RecordDeletion {
            partition,
            before: Some(before),
        }]);
        self.retry_at_leader(|| self.request_from_leader(partition, &request))
            .await
            .map(drop)
    }

    /// Refreshes the metadata between the attempts.
    pub(super) async fn retry_at_leader<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T, ClientError> {
        let deadline = Instant::now() + self.config().retry_deadline;
        self.retry(deadline, || async {
            let seen = self.topology().version();
            let result = attempt().await;
            if result.as_ref().is_err_and(ClientError::retriable) {
                // Return the original error, not that of the refresh.
                let _ = self.refresh_topology(seen, &[]).await;
            }
            result
        })
        .await
    }

    async fn request_from_leader(
        &self,
        partition: PartitionId,
        request: &Request<Bytes>,
    ) -> Result<Option<Offset>, ClientError> {
        let (_, connection) = self.leader_connection(partition).await?;
        let (error, offset) = match connection.request(request).await? {
            Response::ListOffsets(found) if found.len() == 1 && found[0].partition == partition => {
                (found[0].error, found[0].offset)
            }
            Response::DeleteRecords(done) if done.len() == 1 && done[0].partition == partition => {
                (done[0].error, done[0].log_start)
            }
            other => return Err(connection.unexpected(&other)),
        };
        error.map_or(Ok(offset), |error| Err(ClientError::refused(error, "")))
    }
}
