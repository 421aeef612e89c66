//! What the handlers share. A handler turns a Kafka request into a plan, using only metadata. Errors that are known at
//! once keep their position among the results of the other partitions.

use ringfence_protocol::acl::AclOperation;
use ringfence_protocol::native::{Isolation, Refusal, Response, TopicCreated};

use super::broker_view::BrokerView;
use super::plan::Results;
use crate::frontend::native_access::DENIED;
use crate::frontend::operation::OperationResult;
use crate::metadata::topic::Topic;
use crate::metadata::topic::command::TopicCommand;
use crate::metadata_cache::MetadataCache;
use crate::security::Access;
use crate::{LeaderEpoch, MonoTime, Offset, PartitionId, ShardId, TopicId, WireError};

pub(super) struct Handler<'a> {
    pub(super) metadata: &'a MetadataCache,
    pub(super) access: Access,
    /// The API version of the request.
    pub(super) version: i16,
    /// The shard that has the connection.
    pub(super) shard: ShardId,
    pub(super) is_librdkafka: bool,
    /// Monotonic nanoseconds.
    pub(super) now: MonoTime,
}

impl<'a> Handler<'a> {
    pub(super) fn view(&self) -> BrokerView<'a> {
        BrokerView::new(self.metadata, self.access.caller().listener, self.shard)
    }

    /// Looks a topic up by its id if there is one, and otherwise by name.
    pub(super) fn resolve_topic(&self, name: &str, id: TopicId) -> Result<&Topic, WireError> {
        let (topic, unknown) = if id == TopicId::default() {
            (self.metadata.named(name), WireError::UnknownTopicOrPartition)
        } else {
            (self.metadata.topic(id), WireError::UnknownTopicId)
        };
        // A broker without metadata cannot know that the topic is missing, so it redirects the client.
        let unknown = if self.metadata.is_joining() { WireError::NotLeaderOrFollower } else { unknown };
        topic.map(|topic| &**topic).ok_or(unknown)
    }

    /// Resolves and authorizes a topic. A denial by name does not reveal whether the topic exists.
    pub(super) fn authorized_topic(
        &self,
        operation: AclOperation,
        name: &str,
        id: TopicId,
    ) -> Result<&Topic, WireError> {
        let topic = self.resolve_topic(name, id);
        let name = if id == TopicId::default() { name } else { &topic?.name };
        if self.access.topic(operation, name) { topic } else { Err(DENIED) }
    }

    /// Passes on a topic, unless a scenario fails this partition of it.
    #[inline]
    pub(super) fn for_partition<'t>(
        access: &Access,
        topic: Result<&'t Topic, WireError>,
        index: i32,
    ) -> Result<&'t Topic, WireError> {
        match topic {
            Ok(topic) if access.denies_partition(&topic.name, index) => Err(DENIED),
            other => other,
        }
    }

    /// Like [`Self::authorized_topic`], in a request that may be `refused` as a whole. Only a denial comes before that.
    #[inline]
    pub(super) fn admitted_topic(
        &self,
        operation: AclOperation,
        refused: Option<WireError>,
        name: &str,
        id: TopicId,
    ) -> Result<&Topic, WireError> {
        match self.authorized_topic(operation, name, id) {
            Err(error) if error == DENIED => Err(error),
            topic => refused.map_or(topic, Err),
        }
    }

    /// Whether a client names an epoch that a partition led here has never had. It then read a deleted topic of the
    /// same name.
    pub(super) fn is_unknown_epoch(
        &self,
        at: PartitionId,
        current: Option<LeaderEpoch>,
        epoch: Option<LeaderEpoch>,
    ) -> bool {
        let record = self.metadata.partition(at);
        let latest = record.filter(|record| record.leader == Some(self.metadata.node().node));
        latest.is_some_and(|record| {
            let is_later = |epoch: LeaderEpoch| epoch.0 > record.leader_epoch;
            // If the client's current epoch is newer too, this broker is the stale one, and the epoch check reports
            // that.
            epoch.is_some_and(is_later) && !current.is_some_and(is_later)
        })
    }

    /// Resolves and authorizes the partitions of a request. `to_item` builds the internal request item for each known
    /// partition. With `refused`, all fail with that error.
    pub(super) fn resolve_partitions<T, Q>(
        &self,
        operation: AclOperation,
        refused: Option<WireError>,
        topics: impl Iterator<Item = (String, TopicId, Vec<T>)>,
        index: impl Fn(&T) -> i32,
        mut to_item: impl FnMut(PartitionId, T) -> Result<Q, WireError>,
    ) -> (Vec<ResolvedTopic>, Vec<Q>) {
        let mut items = Vec::new();
        let resolved = topics.map(|(name, id, partitions)| {
            let topic = self.admitted_topic(operation, refused, &name, id);
            let partitions = partitions.into_iter().map(|part| {
                let index = index(&part);
                let topic = Handler::for_partition(&self.access, topic, index);
                let requested = topic.and_then(|topic| partition(topic, index)).and_then(|at| {
                    items.push(to_item(at, part)?);
                    Ok(at)
                });
                (index, requested)
            });
            let partitions = partitions.collect();
            ResolvedTopic { name, id, partitions }
        });
        (resolved.collect(), items)
    }

    /// Matches results to the resolved partitions. `results` has one entry per submitted partition, in order, or is the
    /// error of the whole request. `error` extracts an entry's error, and `part` and `topic` build the response.
    pub(super) fn fill<A, P, T>(
        &self,
        resolved: Vec<ResolvedTopic>,
        results: Result<Vec<A>, WireError>,
        error: impl Fn(&A) -> Option<WireError>,
        mut part: impl FnMut(PartitionOutcome<A>) -> P,
        topic: impl Fn(String, TopicId, Vec<P>) -> T,
    ) -> Vec<T> {
        let (mut results, refused) = match results {
            Ok(results) => (results.into_iter(), WireError::UnknownServerError),
            Err(error) => (Vec::new().into_iter(), error.in_kafka()),
        };
        let mut fill = |(index, at): (i32, Result<PartitionId, WireError>)| {
            let result = at.and_then(|at| Ok((at, results.next().ok_or(refused)?)));
            part(match result {
                Ok((at, result)) => PartitionOutcome {
                    index,
                    error: error(&result).map(|error| self.client_error(at, error)),
                    result: Some(result),
                },
                Err(error) => PartitionOutcome {
                    index,
                    error: Some(error),
                    result: None,
                },
            })
        };
        let topics = resolved.into_iter();
        topics
            .map(|entry| {
                let partitions = entry.partitions.into_iter().map(&mut fill).collect();
                topic(entry.name, entry.id, partitions)
            })
            .collect()
    }

    /// Maps an internal error to a Kafka client's. If the partition exists but has no replica here, this broker is just
    /// not its leader.
    pub(super) fn client_error(&self, at: PartitionId, error: WireError) -> WireError {
        let topic = self.metadata.topic(at.topic);
        let exists = topic.is_some_and(|topic| (at.index as usize) < topic.partitions.len());
        match error {
            WireError::UnknownTopicOrPartition | WireError::UnknownTopicId if exists => {
                WireError::NotLeaderOrFollower
            }
            // The topic was known when the request was resolved, possibly by name.
            WireError::UnknownTopicId => WireError::UnknownTopicOrPartition,
            // Java's consumer expects this error only in Metadata responses.
            WireError::LeaderNotAvailable => WireError::NotLeaderOrFollower,
            error => error.in_kafka(),
        }
    }
}

/// Validates a partition index from the wire.
pub(super) fn partition(topic: &Topic, index: i32) -> Result<PartitionId, WireError> {
    match u32::try_from(index) {
        Ok(index) if (index as usize) < topic.partitions.len() => Ok(PartitionId {
            topic: topic.id,
            index,
        }),
        _ => Err(WireError::UnknownTopicOrPartition),
    }
}

/// The partitions of one topic in a request, each with its id or its error.
#[derive(Debug)]
pub(super) struct ResolvedTopic {
    pub(super) name: String,
    pub(super) id: TopicId,
    pub(super) partitions: Vec<(i32, Result<PartitionId, WireError>)>,
}

/// The result for one partition of a request.
pub(super) struct PartitionOutcome<A> {
    pub(super) index: i32,
    /// The error as mapped for a Kafka client.
    pub(super) error: Option<WireError>,
    /// The internal result, if the partition was submitted.
    pub(super) result: Option<A>,
}

/// The admin request for one item, or why it is refused at once. `None` if the item is valid and needs no request.
pub(super) type AdminItem<T = TopicCommand> = Result<Option<T>, Refusal>;

/// Returns the only result, or why the request was refused. `take` extracts the expected variant.
pub(super) fn single_result<T>(
    results: Results,
    take: impl FnOnce(OperationResult) -> Option<T>,
) -> Result<T, WireError> {
    match results.into_iter().next() {
        Some(OperationResult::Refused(refusal)) => {
            Err(refusal.error.unwrap_or(WireError::UnknownServerError))
        }
        Some(result) => take(result).ok_or(WireError::UnknownServerError),
        None => Err(WireError::UnknownServerError),
    }
}

/// The outcome of one item of a request.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) error: i16,
    pub(super) message: Option<String>,
    /// The topic that was created, or would be with `validate_only`.
    pub(super) created: Option<TopicCreated>,
}

pub(super) fn outcome(result: Option<&OperationResult>) -> Outcome {
    match result {
        Some(OperationResult::Refused(refusal)) => refused(refusal),
        Some(OperationResult::Admin(response)) => Outcome {
            created: match &**response {
                Response::CreateTopic(created) => Some(created.clone()),
                _ => None,
            },
            ..Outcome::default()
        },
        Some(_) => Outcome::default(),
        None => refused(&Refusal::of(WireError::UnknownServerError)),
    }
}

pub(super) fn refused(refusal: &Refusal) -> Outcome {
    let (error, message) = code_and_message(refusal);
    Outcome {
        error,
        message,
        created: None,
    }
}

/// The Kafka error code and message of a refusal.
pub(super) fn code_and_message(refusal: &Refusal) -> (i16, Option<String>) {
    let error = refusal.error.unwrap_or(WireError::UnknownServerError);
    (error.in_kafka().code(), Some(refusal.message.clone()))
}

pub(super) fn code(error: Option<WireError>) -> i16 {
    error.map_or(0, |error| error.in_kafka().code())
}

/// Followers use the native protocol, so only consumers (replica id -1) are served.
pub(super) fn refuse_replica(replica: i32) -> Option<WireError> {
    (replica != -1).then_some(WireError::InvalidRequest)
}

pub(super) fn isolation(level: i8) -> Isolation {
    match level {
        0 => Isolation::Uncommitted,
        _ => Isolation::Committed,
    }
}

/// Clamps a negative wire value to 0.
pub(super) fn at_least_0(value: i32) -> u32 {
    u32::try_from(value).unwrap_or(0)
}

/// Decodes an optional wire value such as an epoch; a negative one is `None`.
pub(super) fn known<T>(value: i32, make: impl FnOnce(u32) -> T) -> Option<T> {
    u32::try_from(value).ok().map(make)
}

/// Encodes an optional value; `None` and values out of range become -1.
pub(super) fn or_minus_1(value: Option<u32>) -> i32 {
    value.and_then(|value| i32::try_from(value).ok()).unwrap_or(-1)
}

pub(super) fn epoch_or_minus_1(value: Option<LeaderEpoch>) -> i32 {
    or_minus_1(value.map(|epoch| epoch.0))
}

pub(super) fn offset_or_minus_1(value: Option<Offset>) -> i64 {
    value.and_then(|value| i64::try_from(value.0).ok()).unwrap_or(-1)
}
