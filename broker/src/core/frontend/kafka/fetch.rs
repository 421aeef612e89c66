//! Fetch.

use std::sync::Arc;

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::transactions::EndedTransaction;
use ringfence_engine::types::{LeaderEpoch, Offset};

use super::dispatch::FETCH_RIGHT;
use super::empty_batches::without_empty_batches;
use super::fetch_session::FINAL_EPOCH;
use super::handler::{
    Handler, PartitionOutcome, ResolvedTopic, at_least_0, code, epoch_or_minus_1, isolation, known,
    offset_or_minus_1, or_minus_1, refuse_replica, single_result,
};
use super::offsets::dedup_partitions;
use super::plan::{Plan, Results, finish};
use super::purged_markers::end_before_hidden;
use super::records::{Leaders, downgrade_error};
use crate::core::frontend::operation::{Fetch, Operation, OperationResult};
use crate::core::work::FetchResult;
use crate::protocol::error::WireError;
use crate::protocol::kafka::records::{
    Aborted, DivergingEpoch, FetchRequest, FetchResponse, PartitionFetched, TopicFetched,
};
use crate::protocol::kafka::wire::Records;
use crate::protocol::native::FetchPartition;

/// From this version on, clients know KAFKA_STORAGE_ERROR.
const FETCH_KNOWS_STORAGE_ERROR: i16 = 6;

impl Handler<'_> {
    pub(super) fn fetch(&self, request: FetchRequest) -> Plan {
        match (request.session, request.session_epoch) {
            (0, FINAL_EPOCH) => self.sessionless_fetch(request),
            _ => Plan::SessionFetch(request),
        }
    }

    pub(super) fn sessionless_fetch(&self, request: FetchRequest) -> Plan {
        let (operation, layout) = self.prepare_fetch(request);
        Plan::submit(
            operation,
            finish(|handler, results| Box::new(layout.respond(handler, results))),
        )
    }

    /// The brokers of a rack that the client can reach, if there are any.
    fn brokers_in(&self, rack: &str) -> Option<Arc<[u32]>> {
        if rack.is_empty() || !self.metadata.settings().selects_by_rack {
            return None;
        }
        let brokers = self
            .metadata
            .brokers()
            .iter()
            .filter(|(_, broker)| broker.rack == rack);
        let nodes: Arc<[u32]> = brokers
            .filter_map(|(node, _)| self.view().reachable(*node))
            .collect();
        (!nodes.is_empty()).then_some(nodes)
    }

    pub(super) fn prepare_fetch(&self, mut request: FetchRequest) -> (Operation, FetchLayout) {
        let named = request.topics.iter_mut();
        let named = named.map(|topic| ((&*topic.name, topic.id), &mut topic.partitions));
        dedup_partitions(named, |part| part.index);
        let replica = request.replica_state.map_or(request.replica, |state| state.node);
        let topics = request.topics.into_iter();
        let (resolved, wanted) = self.resolve_partitions(
            FETCH_RIGHT,
            refuse_replica(replica),
            topics.map(|topic| (topic.name, topic.id, topic.partitions)),
            |part| part.index,
            |partition, part| {
                // A negative offset is as far out of range as the largest; the owner checks leadership and the epoch first.
                let offset = u64::try_from(part.offset).unwrap_or(i64::MAX.cast_unsigned());
                let current = known(part.current_epoch, LeaderEpoch);
                let last = known(part.last_epoch, LeaderEpoch).filter(|_| part.offset >= 0);
                if self.is_unknown_epoch(partition, current, last) {
                    return Err(WireError::OffsetOutOfRange);
                }
                Ok(FetchPartition {
                    partition,
                    epoch: current,
                    offset: Offset(offset),
                    max_bytes: at_least_0(part.max_bytes),
                    last_fetched_epoch: last,
                    durable_end: None,
                })
            },
        );
        let wrong = resolved
            .iter()
            .flat_map(|topic| &topic.partitions)
            .any(|(_, at)| at.is_err());
        let fetch = Fetch {
            // Errors are reported without waiting.
            max_wait_ms: if wrong { 0 } else { at_least_0(request.max_wait_ms) },
            min_bytes: at_least_0(request.min_bytes),
            max_bytes: at_least_0(request.max_bytes),
            nearby: self.brokers_in(&request.rack),
            reads_sparse_batches: true,
            isolation: isolation(request.isolation),
            partitions: wanted,
        };
        let committed_only = request.isolation != 0;
        (
            Operation::Fetch(fetch),
            FetchLayout {
                resolved,
                committed_only,
            },
        )
    }
}

/// The state needed to turn a fetch's result into its response.
#[derive(Debug)]
pub(super) struct FetchLayout {
    resolved: Vec<ResolvedTopic>,
    committed_only: bool,
}

impl FetchLayout {
    pub(super) fn respond(self, handler: &Handler<'_>, results: Results) -> FetchResponse {
        let results = single_result(results, |result| match result {
            OperationResult::Fetch(parts) => Some(parts),
            _ => None,
        });
        let knows_storage_error = handler.version >= FETCH_KNOWS_STORAGE_ERROR;
        fetched(
            handler,
            self.resolved,
            results,
            (self.committed_only, knows_storage_error),
        )
    }
}

fn aborted(transaction: &EndedTransaction) -> Aborted {
    Aborted {
        producer_id: transaction.producer_id,
        first_offset: offset_or_minus_1(Some(transaction.first)),
    }
}

/// Clients discard records that come with an error. Those before an unreadable range are served, and the next fetch fails.
fn records_or_error(records: &mut Vec<BufSlice>, error: &mut Option<WireError>) {
    match error {
        Some(WireError::CorruptMessage | WireError::StorageError) if !records.is_empty() => *error = None,
        Some(_) => records.clear(),
        None => {}
    }
}

fn fetched(
    handler: &Handler<'_>,
    resolved: Vec<ResolvedTopic>,
    results: Result<Vec<FetchResult>, WireError>,
    (committed_only, knows_storage_error): (bool, bool),
) -> FetchResponse {
    let mut leaders = Leaders::default();
    let part = |mut found: PartitionOutcome<FetchResult>| {
        if let Some(result) = &mut found.result {
            records_or_error(&mut result.native.records, &mut found.error);
            let aborted = result.extra.aborted.iter().map(|it| (it.producer_id, it.marker));
            end_before_hidden(&mut result.native.records, aborted);
        }
        let leader = leaders.note(handler, found.at, found.error);
        let error = code(downgrade_error(knows_storage_error, found.error));
        let Some(result) = found.result else {
            return PartitionFetched {
                index: found.index,
                error,
                ..PartitionFetched::default()
            };
        };
        let diverging = result.diverging_epoch.map(|epoch| DivergingEpoch {
            epoch: epoch_or_minus_1(Some(epoch)),
            end: offset_or_minus_1(result.diverging_end),
        });
        PartitionFetched {
            index: found.index,
            error,
            high_watermark: offset_or_minus_1(result.high_watermark),
            last_stable: offset_or_minus_1(result.stable_offset()),
            log_start: offset_or_minus_1(result.log_start),
            aborted: committed_only.then(|| result.extra.aborted.iter().map(aborted).collect()),
            preferred_replica: result
                .extra
                .preferred_replica
                .map_or(-1, |node| handler.view().replica(node, result.partition)),
            records: Records(without_empty_batches(result.native.records)),
            diverging,
            leader,
        }
    };
    let topic = |name, id, partitions| TopicFetched { name, id, partitions };
    FetchResponse {
        topics: handler.fill(resolved, results, |result| result.error, part, topic),
        endpoints: leaders.endpoints(handler),
        ..FetchResponse::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_has_records_or_an_error() {
        use WireError::{NotLeaderOrFollower, StorageError};
        let damaged = Some(WireError::DamagedRange.in_kafka());
        for ((count, mut error), expected) in [
            ((1, damaged), (1, None)),
            ((1, Some(StorageError)), (1, None)),
            ((0, damaged), (0, damaged)),
            ((1, Some(NotLeaderOrFollower)), (0, Some(NotLeaderOrFollower))),
        ] {
            let mut records = vec![BufSlice::copy_of(b"batch"); count];
            records_or_error(&mut records, &mut error);
            assert_eq!((records.len(), error), expected);
        }
    }
}
