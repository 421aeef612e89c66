//! The results of an operation's partitions, as their owners deliver them.

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::PartitionId;

use crate::core::event::WorkResult;
use crate::protocol::error::WireError;
use crate::protocol::native::{
    EpochEnd, FetchResponse, FetchedPartition, Inspected, OffsetFound, PartitionProducers, ProduceResponse,
    ProducedPartition, RecordsDeleted, Repaired, Response,
};

/// Every kind of result is a list of (position in the request, item).
macro_rules! results {
    ($($kind:ident: $failed:expr, $response:expr;)*) => {
        impl WorkResult {
            /// Any one partition of the result; all of them have the same owner.
            pub(super) fn first_partition(&self) -> Option<PartitionId> {
                match self {
                    $(WorkResult::$kind(parts) => parts.first().map(|(_, part)| part.partition),)*
                }
            }

            pub(super) fn fail(&mut self, index: u32, partition: PartitionId, error: WireError) {
                match self {
                    $(WorkResult::$kind(parts) => parts.push((index, $failed(partition, error))),)*
                }
            }

            pub(super) fn merge(&mut self, other: WorkResult) {
                match (self, other) {
                    $((WorkResult::$kind(parts), WorkResult::$kind(more)) => match parts.is_empty() {
                        true => *parts = more,
                        false => parts.extend(more),
                    },)*
                    (_, other) => tracing::error!(?other, "a result of another kind than its request"),
                }
            }

            pub(super) fn into_response(self) -> Response<BufSlice> {
                match self {
                    $(WorkResult::$kind(mut parts) => {
                        parts.sort_unstable_by_key(|(index, _)| *index);
                        $response(parts.into_iter().map(|(_, part)| part).collect())
                    })*
                }
            }
        }
    };
}

results! {
    Produce: not_produced, produce_response;
    Fetch: FetchedPartition::failed, fetch_response;
    EpochEnd: no_epoch_end, Response::EpochEnd;
    ListOffsets: no_offset, Response::ListOffsets;
    Inspect: Inspected::failed, Response::Inspect;
    Repair: Repaired::failed, Response::Repair;
    DeleteRecords: RecordsDeleted::failed, Response::DeleteRecords;
    Producers: PartitionProducers::failed, Response::DescribeProducers;
}

fn produce_response(partitions: Vec<ProducedPartition>) -> Response<BufSlice> {
    Response::Produce(ProduceResponse {
        partitions,
        leaders: Vec::new(),
    })
}

pub(super) fn fetch_response(partitions: Vec<FetchedPartition<BufSlice>>) -> Response<BufSlice> {
    Response::Fetch(FetchResponse {
        partitions,
        leaders: Vec::new(),
    })
}

fn not_produced(partition: PartitionId, error: WireError) -> ProducedPartition {
    ProducedPartition {
        partition,
        error: Some(error),
        base_offset: None,
        log_append_time: -1,
        log_start: None,
        message: String::new(),
    }
}

fn no_epoch_end(partition: PartitionId, error: WireError) -> EpochEnd {
    EpochEnd {
        partition,
        error: Some(error),
        epoch: None,
        end: None,
    }
}

fn no_offset(partition: PartitionId, error: WireError) -> OffsetFound {
    OffsetFound {
        partition,
        error: Some(error),
        timestamp: -1,
        offset: None,
        epoch: None,
    }
}

/// Errors of single items, for the counters.
pub(super) fn errors(response: &Response<BufSlice>) -> Vec<WireError> {
    match response {
        Response::Produce(body) => body.partitions.iter().filter_map(|part| part.error).collect(),
        Response::Fetch(body) => body.partitions.iter().filter_map(|part| part.error).collect(),
        Response::EpochEnd(parts) => parts.iter().filter_map(|part| part.error).collect(),
        Response::ListOffsets(parts) => parts.iter().filter_map(|part| part.error).collect(),
        Response::Inspect(parts) => parts.iter().filter_map(|part| part.error).collect(),
        Response::Repair(parts) => parts.iter().filter_map(|part| part.error).collect(),
        Response::DeleteRecords(parts) => parts.iter().filter_map(|part| part.error).collect(),
        Response::DescribeProducers(parts) => parts.iter().filter_map(|part| part.error).collect(),
        Response::Refused(refusal) => refusal.error.into_iter().collect(),
        _ => Vec::new(),
    }
}

/// Inserts errors for the items that were removed from the request. `failed` is in ascending order of position.
pub(super) fn insert_failed(response: &mut Response<BufSlice>, failed: Vec<(usize, PartitionId, WireError)>) {
    fn insert<T>(
        parts: &mut Vec<T>,
        failed: Vec<(usize, PartitionId, WireError)>,
        make: fn(PartitionId, WireError) -> T,
    ) {
        let mut served = std::mem::take(parts).into_iter();
        for (index, partition, error) in failed {
            parts.extend(served.by_ref().take(index - parts.len()));
            parts.push(make(partition, error));
        }
        parts.extend(served);
    }
    match response {
        _ if failed.is_empty() => {}
        Response::Produce(produced) => insert(&mut produced.partitions, failed, not_produced),
        Response::Fetch(fetched) => insert(&mut fetched.partitions, failed, FetchedPartition::failed),
        Response::EpochEnd(parts) => insert(parts, failed, no_epoch_end),
        Response::ListOffsets(parts) => insert(parts, failed, no_offset),
        Response::DeleteRecords(parts) => insert(parts, failed, RecordsDeleted::failed),
        Response::DescribeProducers(parts) => insert(parts, failed, PartitionProducers::failed),
        _ => {}
    }
}
