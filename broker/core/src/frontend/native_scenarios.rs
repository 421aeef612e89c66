//! Applies fault scenarios to native produce and fetch requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfence_engine::io::ConnId;
use ringfence_protocol::kafka::Api;
use ringfence_protocol::native::scenario::Kind;
use ringfence_protocol::native::{Acks, Refusal, Request, Response};

use super::native::response::insert_failed;
use super::operation::NativeCall;
use crate::faults::scenario::{Armed, RequestFacts, Sender};
use crate::listener::call::Seq;
use crate::metadata_cache::MetadataCache;
use crate::{BufSlice, PartitionId, WireError};

pub(super) enum Interception {
    Close,
    Hang(Arc<Armed>),
    Refuse(Refusal),
}

#[derive(Debug)]
struct Hit {
    scenario: Arc<Armed>,
    /// The items that were taken out of the request, with their positions.
    failed: Vec<(usize, PartitionId, WireError)>,
}

/// The requests in progress that a scenario has hit.
#[derive(Debug, Default)]
pub(super) struct NativeScenarios(BTreeMap<(ConnId, Seq), Hit>);

impl NativeScenarios {
    #[cold]
    pub(super) fn intercept(
        &mut self,
        metadata: &MetadataCache,
        (call, software): (NativeCall, &str),
        request: &mut Request<BufSlice>,
    ) -> Option<Interception> {
        let (api, partitions, has_response): (_, Vec<_>, _) = match &*request {
            Request::Produce(request) => (
                Api::Produce,
                request.batches.iter().map(|it| it.partition).collect(),
                request.acks != Acks::None,
            ),
            Request::Fetch(request) => (
                Api::Fetch,
                request.partitions.iter().map(|it| it.partition).collect(),
                true,
            ),
            _ => return None,
        };
        let named = |at: &PartitionId| (*at, metadata.topic(at.topic).map_or("", |it| &it.name));
        let scenario = metadata.scenarios()?.hit(&RequestFacts {
            api,
            sender: Sender::Native(software),
            partitions: partitions.iter().map(named).collect(),
            groups: Vec::new(),
            is_in_cluster: !metadata.brokers().is_empty(),
        })?;
        let error = WireError::from_code(scenario.error()).unwrap_or(WireError::UnknownServerError);
        let mut failed = Vec::new();
        match scenario.kind() {
            Kind::FailRequests if !has_response => return Some(Interception::Close),
            Kind::FailRequests if partitions.iter().all(|at| scenario.covers(*at)) => {
                let refusal = Refusal::because(error, "injected by the scenario fail-requests");
                return Some(Interception::Refuse(refusal));
            }
            Kind::FailRequests => {
                let covered = partitions
                    .iter()
                    .enumerate()
                    .filter(|(_, at)| scenario.covers(**at));
                failed.extend(covered.map(|(position, at)| (position, *at, error)));
                remove_covered(request, &scenario);
            }
            Kind::Disconnect => return Some(Interception::Close),
            Kind::HangRequests => return Some(Interception::Hang(scenario)),
            _ => {}
        }
        self.0
            .extend(has_response.then_some(((call.conn, call.seq), Hit { scenario, failed })));
        None
    }

    /// Adds the failed items to a response, and returns the scenario that has hit its request.
    #[inline]
    pub(super) fn complete(
        &mut self,
        call: NativeCall,
        response: &mut Response<BufSlice>,
    ) -> Option<Arc<Armed>> {
        let Hit { scenario, failed } = self.0.remove(&(call.conn, call.seq))?;
        insert_failed(response, failed);
        Some(scenario)
    }
}

fn remove_covered(request: &mut Request<BufSlice>, scenario: &Armed) {
    match request {
        Request::Produce(request) => request.batches.retain(|it| !scenario.covers(it.partition)),
        Request::Fetch(request) => {
            request.partitions.retain(|it| !scenario.covers(it.partition));
            // Errors are reported without waiting.
            request.max_wait_ms = 0;
        }
        _ => unreachable!("only produce and fetch requests are hit"),
    }
}
