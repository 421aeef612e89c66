//! Applies fault scenarios to Kafka requests.
//!
//! A request that has to fail is denied, which every API reports in its own shape and without any effect. The
//! response's encoder then replaces the error code.

use ringfence_engine::types::{PartitionId, TopicId};

use super::Origin;
use super::fetch_session::{FINAL_EPOCH, SESSION_NOT_FOUND};
use super::plan::Plan;
use crate::core::frontend::NATIVE_LISTENER;
use crate::core::metadata_cache::MetadataCache;
use crate::protocol::kafka::records::FetchResponse;
use crate::protocol::kafka::{Api, Request};
use crate::protocol::native::scenario::Kind;

/// Returns a plan if the request is not to be dispatched.
#[cold]
pub(super) fn intercept(
    metadata: &MetadataCache,
    origin: &mut Origin,
    request: &mut Request,
) -> Option<Plan> {
    let scenarios = metadata.scenarios()?;
    if scenarios.is_down {
        return Some(Plan::Close);
    }
    // The console and the lag metrics use that port.
    if origin.access.caller().listener == NATIVE_LISTENER {
        return None;
    }
    // An incremental fetch does not name its partitions.
    if let Request::Fetch(fetch) = request
        && scenarios.waiting_for(Api::Fetch).next().is_some()
        && std::mem::replace(&mut fetch.session_epoch, FINAL_EPOCH) > 0
    {
        return Some(Plan::respond(FetchResponse {
            error: SESSION_NOT_FOUND,
            ..FetchResponse::default()
        }));
    }
    let armed = origin
        .scenario
        .insert(scenarios.hit(origin.header.api, &partitions(metadata, request))?);
    if armed.kind() == Kind::FailRequests {
        origin.access = origin.access.denying(armed.scenario().topic.clone());
    }
    (armed.kind() == Kind::Disconnect).then_some(Plan::Close)
}

fn partitions(metadata: &MetadataCache, request: &Request) -> Vec<PartitionId> {
    let at = |name: &str, id: TopicId, index: i32| PartitionId {
        topic: metadata.named(name).map_or(id, |topic| topic.id),
        index: index.cast_unsigned(),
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
