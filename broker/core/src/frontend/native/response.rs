//! Turns the results of operations into native responses.

use ringfence_protocol::native::replication::Shipment;
use ringfence_protocol::native::{
    Api, CurrentLeader, FetchResponse, FetchedPartition, PartitionProducers, ProduceResponse,
    ProducedPartition, RecordsDeleted, Refusal, Response,
};

use crate::frontend::gather::{no_epoch_end, no_offset};
use crate::frontend::operation::OperationResult;
use crate::metadata_cache::MetadataCache;
use crate::work::ProduceResult;
use crate::{BufSlice, LeaderEpoch, PartitionId, WireError};

/// Produce and fetch responses name the current leaders of partitions that this node does not lead, so that the client
/// can retry without a Metadata request.
pub(in crate::frontend) fn from_result(
    cache: &MetadataCache,
    api: Api,
    result: OperationResult,
) -> Response<BufSlice> {
    let leader = |at, error: Option<WireError>| current_leader(cache, at, error?);
    match result {
        OperationResult::Refused(refusal) => Response::Refused(refusal),
        OperationResult::Produce(partitions) => {
            let leaders = partitions
                .iter()
                .filter_map(|part| leader(part.partition, part.error));
            let leaders = leaders.collect();
            let partitions = partitions.into_items().map(ProduceResult::into_native).collect();
            Response::Produce(ProduceResponse { partitions, leaders })
        }
        OperationResult::Fetch(partitions) if api == Api::ReadReplica => Response::ReadReplica(Shipment {
            spans: Vec::new(),
            parts: partitions.into_items().map(|it| it.fetched).collect(),
        }),
        OperationResult::Fetch(partitions) => {
            let leaders = partitions
                .iter()
                .filter_map(|part| leader(part.fetched.partition, part.fetched.error));
            let leaders = leaders.collect();
            let partitions = partitions.into_items().map(super::transactions::hide).collect();
            Response::Fetch(FetchResponse { partitions, leaders })
        }
        OperationResult::EpochEnd(parts) => Response::EpochEnd(parts),
        OperationResult::ListOffsets(parts) => Response::ListOffsets(parts),
        OperationResult::Inspect(parts) => Response::Inspect(parts),
        OperationResult::Repair(parts) => Response::Repair(parts),
        OperationResult::DeleteRecords(parts) => Response::DeleteRecords(parts),
        OperationResult::Producers(parts) => {
            Response::DescribeProducers(parts.into_iter().map(|part| part.producers).collect())
        }
        OperationResult::InitProducer(assigned) => Response::InitProducer(assigned),
        OperationResult::Admin(response) => *response,
        other => {
            debug_assert!(false, "no native request has the result {other:?}");
            Response::Refused(Refusal::of(WireError::UnknownServerError))
        }
    }
}

/// Returns the current leader if `error` means that the client's view of it is stale.
fn current_leader(cache: &MetadataCache, at: PartitionId, error: WireError) -> Option<CurrentLeader> {
    let may_be_own = match error {
        WireError::FencedLeaderEpoch => true,
        // A leader that may have been deposed is still the leader in its own metadata.
        WireError::NotLeaderOrFollower | WireError::UnknownTopicOrPartition => false,
        _ => return None,
    };
    let record = cache.partition(at)?;
    let broker = cache.brokers().get(&record.leader?)?;
    (may_be_own || broker.node != cache.node().node).then(|| CurrentLeader {
        partition: at,
        epoch: LeaderEpoch(record.leader_epoch),
        partition_epoch: record.partition_epoch,
        shard: at.shard(broker.shards.max(1)),
        broker: broker.clone(),
    })
}

/// Errors of single items, for the counters.
pub(in crate::frontend) fn errors(response: &Response<BufSlice>) -> Vec<WireError> {
    match response {
        Response::Produce(body) => body.partitions.iter().filter_map(|part| part.error).collect(),
        Response::EpochEnd(parts) => parts.iter().filter_map(|part| part.error).collect(),
        Response::ListOffsets(parts) => parts.iter().filter_map(|part| part.error).collect(),
        Response::Inspect(parts) => parts.iter().filter_map(|part| part.error).collect(),
        Response::Repair(parts) => parts.iter().filter_map(|part| part.error).collect(),
        Response::DeleteRecords(parts) => parts.iter().filter_map(|part| part.error).collect(),
        Response::DescribeProducers(parts) => parts.iter().filter_map(|part| part.error).collect(),
        Response::Refused(refusal) => refusal.error.into_iter().collect(),
        other => other.parts().iter().filter_map(|part| part.error).collect(),
    }
}

/// Inserts errors for the items that were removed from the request. `failed` is in ascending order of position.
pub(in crate::frontend) fn insert_failed(
    response: &mut Response<BufSlice>,
    failed: Vec<(usize, PartitionId, WireError)>,
) {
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

fn not_produced(partition: PartitionId, error: WireError) -> ProducedPartition {
    ProduceResult::failed(partition, error).into_native()
}
