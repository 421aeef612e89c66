//! The reads, lookups and stores of share groups, which take the same paths as a client's requests.

use ringfence_protocol::kafka::wire::Nullable;
use ringfence_protocol::native::share::StateResponse;
use ringfence_protocol::native::{Isolation, OffsetLookup, TIMESTAMP_LATEST};

use super::operation::{Fetch, Operation, OperationResult};
use crate::group::{GroupCall, GroupRequest, GroupResponse, ShareGroupRequest};
use crate::metadata_cache::MetadataCache;
use crate::share::{ShareIo, ShareIoResult};
use crate::{LeaderEpoch, Offset, WireError, share};

pub(super) fn operation(metadata: &MetadataCache, io: ShareIo) -> Operation {
    let look_up = |lookup| Operation::ListOffsets(Isolation::Uncommitted, vec![lookup]);
    match io {
        ShareIo::State(mut request) => match (share::target_of(&request, metadata), request.group.take()) {
            (partition, Some(group)) => Operation::Group(Box::new(GroupCall {
                partition,
                group,
                client: Default::default(),
                request: GroupRequest::Share(ShareGroupRequest::State(Box::new(request))),
            })),
            (partition, None) => look_up(OffsetLookup {
                partition,
                current: None,
                timestamp: TIMESTAMP_LATEST,
            }),
        },
        ShareIo::Offset(lookup) => look_up(lookup),
        ShareIo::EpochEnd(lookup) => Operation::EpochEnd(vec![lookup]),
        ShareIo::Read(isolation, part) => Operation::Fetch(Fetch {
            max_wait_ms: 0,
            min_bytes: 1,
            max_bytes: part.max_bytes,
            nearby: None,
            reads_sparse_batches: true,
            isolation,
            partitions: vec![part],
        }),
    }
}

pub(super) fn result(result: OperationResult) -> ShareIoResult {
    match result {
        OperationResult::Fetch(parts) => {
            ShareIoResult::Read(parts.into_items().next().expect("it read one partition"))
        }
        other => ShareIoResult::State(state_response(other)),
    }
}

pub(super) fn state_response(result: OperationResult) -> StateResponse {
    let found =
        |error: Option<WireError>, offset: Option<Offset>, epoch: Option<LeaderEpoch>| StateResponse {
            error: error.map_or(0, |error| error.in_kafka().code()),
            offset: offset.map_or(-1, |it| it.0.cast_signed()),
            leader_epoch: epoch.map_or(-1, |it| it.0.cast_signed()),
            state: Nullable(None),
        };
    match result {
        OperationResult::ListOffsets(only) => found(only[0].error, only[0].offset, only[0].epoch),
        OperationResult::EpochEnd(only) => found(only[0].error, only[0].end, only[0].epoch),
        other => match other.into_group() {
            Ok(GroupResponse::ShareState(state)) => StateResponse {
                state: Nullable(Some(state)),
                ..StateResponse::default()
            },
            Ok(_) => StateResponse::default(),
            Err(error) => StateResponse::failed(error.code),
        },
    }
}
