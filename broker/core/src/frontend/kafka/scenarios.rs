//! Applies fault scenarios to Kafka requests.
//!
//! A request that has to fail is denied, which every API reports in its own shape and without any effect. The
//! response's encoder then replaces the error code.

use std::sync::Arc;

use ringfence_protocol::acl::ResourceType;
use ringfence_protocol::kafka::records::FetchResponse;
use ringfence_protocol::kafka::{Api, Request, RequestHeader};
use ringfence_protocol::native::scenario::{Kind, Scenario};

use super::Origin;
use super::fetch_session::{FINAL_EPOCH, SESSION_NOT_FOUND};
use super::plan::Plan;
use crate::faults::scenario::{RequestFacts, Sender};
use crate::frontend::NATIVE_LISTENER;
use crate::metadata_cache::MetadataCache;
use crate::security::Denied;
use crate::{PartitionId, TopicId};

/// Returns a plan if the request is not to be dispatched.
#[cold]
pub(super) fn intercept(
    metadata: &MetadataCache,
    origin: &mut Origin,
    (frame, request): (&[u8], &mut Request),
) -> Option<Plan> {
    let scenarios = metadata.scenarios()?;
    if scenarios.is_down {
        return Some(Plan::Close);
    }
    // The console and the lag metrics use that port.
    if scenarios.all.is_empty() || origin.access.caller().listener == NATIVE_LISTENER {
        return None;
    }
    let sender = Sender::Kafka(RequestHeader::peek_client(frame));
    // An incremental fetch does not name its partitions.
    if let Request::Fetch(fetch) = request
        && scenarios.wait_for(Api::Fetch, sender)
        && std::mem::replace(&mut fetch.session_epoch, FINAL_EPOCH) > 0
    {
        return Some(Plan::respond(FetchResponse {
            error: SESSION_NOT_FOUND,
            ..FetchResponse::default()
        }));
    }
    let armed = origin.scenario.insert(scenarios.hit(&RequestFacts {
        api: origin.header.api,
        sender,
        partitions: partitions(metadata, request),
        groups: groups(request),
        is_in_cluster: !metadata.brokers().is_empty(),
    })?);
    match armed.kind() {
        Kind::FailRequests => origin.access = origin.access.denying(denied(armed.scenario())),
        Kind::Disconnect => return Some(Plan::Close),
        Kind::HangRequests => return Some(Plan::Hang(Arc::clone(armed))),
        _ => {}
    }
    None
}

/// A request that names both topics and a group has only one group, so the topic is the narrower filter.
fn denied(scenario: &Scenario) -> Denied {
    match (scenario.topic.clone(), scenario.partition, scenario.group.clone()) {
        (Some(topic), Some(index), _) => Denied::Partition(topic, index),
        (Some(topic), None, _) => Denied::Resource(ResourceType::Topic, topic),
        (None, _, Some(group)) => Denied::Resource(ResourceType::Group, group),
        (None, _, None) => Denied::Everything,
    }
}

fn groups(request: &Request) -> Vec<&str> {
    let names: Vec<&String> = match request {
        Request::FindCoordinator(it) if it.kind == 0 => it.keys.iter().chain([&it.key]).collect(),
        Request::JoinGroup(it) => vec![&it.group],
        Request::SyncGroup(it) => vec![&it.group],
        Request::Heartbeat(it) => vec![&it.group],
        Request::LeaveGroup(it) => vec![&it.group],
        Request::ConsumerGroupHeartbeat(it) => vec![&it.group],
        Request::OffsetCommit(it) => vec![&it.group],
        Request::OffsetFetch(it) => it.groups.iter().map(|it| &it.group).chain([&it.group]).collect(),
        Request::OffsetDelete(it) => vec![&it.group],
        Request::DescribeGroups(it) => it.groups.iter().collect(),
        Request::ConsumerGroupDescribe(it) | Request::ShareGroupDescribe(it) => it.groups.iter().collect(),
        Request::DeleteGroups(it) => it.groups.iter().collect(),
        Request::ShareGroupHeartbeat(it) => vec![&it.group],
        Request::ShareFetch(it) => it.group.iter().collect(),
        Request::ShareAcknowledge(it) => it.group.iter().collect(),
        Request::DescribeShareGroupOffsets(it) => it.groups.iter().map(|it| &it.group).collect(),
        Request::AlterShareGroupOffsets(it) => vec![&it.group],
        Request::DeleteShareGroupOffsets(it) => vec![&it.group],
        Request::AddOffsetsToTxn(it) => vec![&it.group],
        Request::TxnOffsetCommit(it) => vec![&it.group],
        _ => Vec::new(),
    };
    // The fields of other versions are empty.
    names
        .into_iter()
        .map(String::as_str)
        .filter(|it| !it.is_empty())
        .collect()
}

fn partitions<'a>(metadata: &'a MetadataCache, request: &Request) -> Vec<(PartitionId, &'a str)> {
    let at = |name: &str, id: TopicId, index: i32| {
        let (topic, index) = (
            metadata.named(name).map_or(id, |topic| topic.id),
            index.cast_unsigned(),
        );
        (
            PartitionId { topic, index },
            metadata.topic(topic).map_or("", |it| &it.name),
        )
    };
    macro_rules! listed {
        ($request:ident, $topic:ident => $id:expr) => {
            ($request.topics.iter())
                .flat_map(|$topic| {
                    $topic
                        .partitions
                        .iter()
                        .map(|it| at(&$topic.name, $id, it.index))
                })
                .collect()
        };
    }
    match request {
        Request::Produce(request) => listed!(request, topic => topic.id),
        Request::Fetch(request) => listed!(request, topic => topic.id),
        Request::OffsetCommit(request) => listed!(request, topic => topic.id),
        Request::ListOffsets(request) => listed!(request, topic => TopicId::default()),
        _ => Vec::new(),
    }
}
