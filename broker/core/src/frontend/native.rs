//! Dispatch of native requests, and the responses that need only metadata.

pub(super) mod response;
mod transactions;

use std::collections::BTreeSet;

use ringfence_protocol::native::replication::{Ack, MAX_READS, ReplicateRequest};
use ringfence_protocol::native::{
    Acks, FLAG_RESPONSE, Frame, FrameError, Isolation, MetadataRequest, MetadataResponse, ProtocolVersion,
    READS_SPARSE_BATCHES, Refusal, Request, Response, Scope, Setting, TopicInfo,
};

use super::kafka::max_items;
use super::operation::{Fetch, Inspect, Operation, Produce, numbered};
use crate::metadata::partition_infos::partition_infos;
use crate::metadata::topic::Topic;
use crate::metadata_cache::{MetadataCache, broker_info};
use crate::replica::leader::FollowerIdentity as Replica;
use crate::settings::ValueSource;
use crate::work::Writer;
use crate::{BufSlice, WireError};

/// An import is appended in one turn.
const MAX_IMPORTED: usize = 4096;
const NOT_A_BROKER: &str =
    "only the broker named in this connection's Hello may send a replica's requests, and no consumer's";
const JOINING: &str = "this broker is still joining its cluster; retry, or use another broker";
const READ_COUNT: &str = "a replica reads 1 to 256 partitions at once";
const TOO_MANY: &str = "the response would exceed queued.max.request.bytes; name fewer topics at once";

pub(super) enum Dispatch {
    Respond(Response<BufSlice>),
    Submit(Operation),
    FollowerFetch(Replica, ReplicateRequest),
    FollowerAck(Replica, Vec<Ack>),
}

/// Dispatches a request after Hello. `peer` is the sender if that is a broker.
pub(super) fn dispatch(
    cache: &MetadataCache,
    peer: Option<Replica>,
    protocol: ProtocolVersion,
    request: Request<BufSlice>,
) -> Result<Dispatch, Refusal> {
    let broker = || peer.ok_or_else(|| invalid(NOT_A_BROKER));
    Ok(Dispatch::Submit(match request {
        Request::Hello(_) => return Err(invalid("this connection has already sent Hello")),
        Request::Metadata(_) | Request::ListTopics | Request::DescribeTopic(_) if cache.is_joining() => {
            return Err(Refusal::because(WireError::LeaderNotAvailable, JOINING));
        }
        Request::Metadata(request) => {
            return Ok(Dispatch::Respond(Response::Metadata(metadata(
                cache, protocol, &request,
            ))));
        }
        Request::Fetch(request)
            if peer.is_none() && request.replica.is_none() && request.isolation != Isolation::Repair =>
        {
            Operation::Fetch(Fetch {
                max_wait_ms: request.max_wait_ms,
                min_bytes: request.min_bytes,
                max_bytes: request.max_bytes,
                nearby: None,
                reads_sparse_batches: request.generation & READS_SPARSE_BATCHES != 0,
                isolation: request.isolation,
                partitions: request.partitions,
            })
        }
        Request::Fetch(_) | Request::FetchAck(_) => return Err(invalid(NOT_A_BROKER)),
        Request::Replicate(request) => return Ok(Dispatch::FollowerFetch(broker()?, request)),
        Request::Acknowledge(acks) => return Ok(Dispatch::FollowerAck(broker()?, acks)),
        Request::Ping => return broker().map(|_| Dispatch::Respond(Response::Ping)),
        Request::ReadReplica(request) if !(1..=MAX_READS).contains(&request.reads.len()) => {
            return Err(invalid(READ_COUNT));
        }
        Request::ReadReplica(request) => broker().map(|_| Operation::ReadReplica(request))?,
        Request::Session(_) | Request::Heartbeat(_) => return Err(Refusal::of(WireError::NotController)),
        Request::Produce(request) => Operation::Produce(Produce {
            writer: Writer::Client,
            acks: request.acks,
            timeout_ms: request.timeout_ms,
            batches: numbered(request.batches),
        }),
        Request::Import(request) if request.acks != Acks::All || request.batches.len() > MAX_IMPORTED => {
            return Err(invalid("an import needs acks=all, and has at most 4096 batches"));
        }
        Request::Import(request) => Operation::Produce(Produce {
            writer: Writer::Mirror,
            acks: request.acks,
            timeout_ms: request.timeout_ms,
            batches: numbered(request.batches),
        }),
        Request::EpochEnd(items) => Operation::EpochEnd(items),
        Request::ListOffsets(items) => Operation::ListOffsets(Isolation::Uncommitted, items),
        Request::Inspect(request) => Operation::Inspect(Inspect {
            inspection: request.inspection,
            since_ms: request.since_ms,
            partitions: request.partitions,
        }),
        Request::Repair(items) => Operation::Repair(items),
        Request::DeleteRecords(items) => Operation::DeleteRecords(items, 0),
        Request::DescribeProducers(items) => Operation::DescribeProducers(items),
        Request::InitProducer => Operation::InitProducer,
        admin => Operation::Admin(Box::new(admin.try_into()?), None),
    }))
}

fn invalid(message: &str) -> Refusal {
    Refusal::because(WireError::InvalidRequest, message)
}

/// Removes or refuses repeated and excess items, so that a small request cannot have a huge response.
#[inline]
pub(super) fn limit_items(cache: &MetadataCache, request: &mut Request<BufSlice>) -> Result<(), Refusal> {
    match request {
        Request::Metadata(request) => {
            if request.names.len() + request.ids.len() > max_items(cache.request_memory()) {
                return Err(invalid(TOO_MANY));
            }
            keep_first(&mut request.names);
            keep_first(&mut request.ids);
        }
        Request::DescribeProducers(partitions) => keep_first(partitions),
        _ => {}
    }
    Ok(())
}

#[cold]
fn keep_first<T: Ord + Clone>(items: &mut Vec<T>) {
    let mut seen = BTreeSet::new();
    items.retain(|item| seen.insert(item.clone()));
}

fn metadata(cache: &MetadataCache, protocol: ProtocolVersion, request: &MetadataRequest) -> MetadataResponse {
    let topics = match request.scope {
        Scope::All => {
            let mut topics: Vec<&Topic> = cache.topics().map(|topic| &**topic).collect();
            topics.sort_unstable_by(|a, b| a.name.cmp(&b.name));
            topics
                .into_iter()
                .map(|topic| topic_info(topic, cache, protocol))
                .collect()
        }
        Scope::Listed => {
            let named = request.names.iter().map(|name| match cache.named(name) {
                Some(topic) => topic_info(topic, cache, protocol),
                None => TopicInfo {
                    name: name.clone(),
                    ..unknown(WireError::UnknownTopicOrPartition)
                },
            });
            let identified = request.ids.iter().map(|id| match cache.topic(*id) {
                Some(topic) => topic_info(topic, cache, protocol),
                None => TopicInfo {
                    id: *id,
                    ..unknown(WireError::UnknownTopicId)
                },
            });
            named.chain(identified).collect()
        }
    };
    MetadataResponse {
        cluster: cache.node().cluster,
        controller: Some(cache.controller()),
        brokers: if cache.brokers().is_empty() {
            vec![broker_info(cache.node())]
        } else {
            cache.brokers().values().cloned().collect()
        },
        topics,
    }
}

pub(super) fn open_request(frame: &Frame<BufSlice>) -> Result<Request<BufSlice>, Refusal> {
    if frame.header.flags & FLAG_RESPONSE != 0 {
        return Err(Refusal::because(
            WireError::InvalidRequest,
            "expected a request, received a response",
        ));
    }
    let api = frame
        .header
        .api()
        .map_err(|error: FrameError| Refusal::because(WireError::UnsupportedVersion, error.to_string()))?;
    Request::decode(api, frame)
        .map_err(|error| Refusal::because(WireError::InvalidRequest, error.to_string()))
}

/// The values that replace this broker's defaults for a topic, in wire form.
fn own_settings(topic: &Topic) -> Vec<Setting> {
    let setting = |(key, value): (&str, &str)| Setting {
        key: key.to_owned(),
        value: value.to_owned(),
    };
    let is_default = |key: &str| {
        let source = topic.config.inherited().get(key).map(|it| it.source);
        matches!(source, Some(ValueSource::Default | ValueSource::InternalTopic))
    };
    topic
        .config
        .applied()
        .filter(|(key, _)| !is_default(key))
        .map(setting)
        .collect()
}

fn topic_info(topic: &Topic, cache: &MetadataCache, protocol: ProtocolVersion) -> TopicInfo {
    let mut info = TopicInfo {
        error: None,
        name: topic.name.clone(),
        id: topic.id,
        settings: own_settings(topic),
        partitions: partition_infos(topic, |leader| cache.shards_of(leader)),
        state: None,
    };
    topic.state.add_to(&mut info, protocol);
    info
}

pub(super) fn unknown(error: WireError) -> TopicInfo {
    TopicInfo {
        error: Some(error),
        name: String::new(),
        id: ringfence_engine::types::TopicId::default(),
        settings: Vec::new(),
        partitions: Vec::new(),
        state: None,
    }
}
