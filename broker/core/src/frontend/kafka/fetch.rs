//! Fetch.

use std::sync::Arc;

use ringfence_engine::formats::transactions::EndedTransaction;
use ringfence_protocol::kafka::Spares;
use ringfence_protocol::kafka::records::{
    Aborted, DivergingEpoch, FetchRequest, FetchResponse, FetchTopicPartition, PartitionFetched, TopicFetched,
};
use ringfence_protocol::kafka::wire::Records;
use ringfence_protocol::native::FetchPartition;
use ringfence_protocol::native::replication::Divergence;

use super::dispatch::FETCH_RIGHT;
use super::draft::{Draft, Leaders, Outcomes, error_code};
use super::empty_batches::without_empty_batches;
use super::fetch_session::FINAL_EPOCH;
use super::handler::{
    Handler, at_least_0, epoch_or_minus_1, isolation, known, offset_or_minus_1, partition, refuse_replica,
};
use super::offsets::dedup_partitions;
use super::plan::Plan;
use super::purged_markers::end_before_hidden;
use crate::frontend::operation::{Fetch, Operation, OperationResult};
use crate::metadata::topic::Topic;
use crate::work::FetchResult;
use crate::{BufSlice, LeaderEpoch, NodeId, Offset, WireError};

/// From this version on, clients know KAFKA_STORAGE_ERROR.
const FETCH_KNOWS_STORAGE_ERROR: i16 = 6;

impl Handler<'_> {
    pub(super) fn fetch(&self, request: FetchRequest, spares: &mut Spares) -> Plan {
        match (request.session, request.session_epoch) {
            (0, FINAL_EPOCH) => self.sessionless_fetch(request, spares),
            _ => Plan::SessionFetch(request),
        }
    }

    pub(super) fn sessionless_fetch(&self, mut request: FetchRequest, spares: &mut Spares) -> Plan {
        let named = request.topics.iter_mut();
        let named = named.map(|topic| ((&*topic.name, topic.id), &mut topic.partitions));
        dedup_partitions(named, |part| part.index);
        let (operation, draft) = self.prepare_fetch(&mut request, spares);
        spares.fetch_requests.give(request.topics);
        Plan::Draft(operation, Draft::Fetch(draft))
    }

    /// The brokers of a rack that the client can reach, if there are any. A drained one is about to stop.
    fn brokers_in(&self, rack: &str) -> Option<Arc<[NodeId]>> {
        if rack.is_empty() || !self.metadata.settings().selects_by_rack {
            return None;
        }
        let brokers = self
            .metadata
            .brokers()
            .iter()
            .filter(|(node, broker)| broker.rack == rack && !self.metadata.is_drained(**node));
        let nodes: Arc<[NodeId]> = brokers
            .filter_map(|(node, _)| self.view().reachable(*node))
            .collect();
        (!nodes.is_empty()).then_some(nodes)
    }

    fn position(&self, topic: &Topic, part: &FetchTopicPartition) -> Result<FetchPartition, WireError> {
        let partition = partition(topic, part.index)?;
        // A negative offset is as far out of range as the largest; the owner checks leadership and the epoch first.
        let offset = u64::try_from(part.offset).unwrap_or(i64::MAX.cast_unsigned());
        let current = known(part.current_epoch, LeaderEpoch);
        let last = known(part.last_epoch, LeaderEpoch).filter(|_| part.offset >= 0);
        if last.is_some() && self.is_unknown_epoch(partition, current, last) {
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
    }

    /// The names of the request's topics move to the draft. No partition may be named twice.
    pub(super) fn prepare_fetch(
        &self,
        request: &mut FetchRequest,
        spares: &mut Spares,
    ) -> (Operation, FetchDraft) {
        let replica = request
            .replica_state
            .as_ref()
            .map_or(request.replica, |state| state.node);
        let count: usize = request.topics.iter().map(|topic| topic.partitions.len()).sum();
        let mut wanted = Vec::with_capacity(count);
        let mut topics = spares.fetch_responses.take_for(count);
        topics.resize_with(request.topics.len(), TopicFetched::default);
        for (named, entry) in request.topics.iter_mut().zip(&mut topics) {
            let topic = self.admitted_topic(FETCH_RIGHT, refuse_replica(replica), &named.name, named.id);
            std::mem::swap(&mut entry.name, &mut named.name);
            entry.id = named.id;
            entry.partitions.reserve_exact(named.partitions.len());
            for part in &named.partitions {
                let topic = Handler::for_partition(&self.access, topic, part.index);
                let position = topic.and_then(|topic| self.position(topic, part));
                let refusal = position.map(|position| wanted.push(position)).err();
                entry.partitions.push(PartitionFetched {
                    index: part.index,
                    error: refusal.map_or(0, WireError::code),
                    ..PartitionFetched::default()
                });
            }
        }
        let fetch = Fetch {
            // Errors are reported without waiting.
            max_wait_ms: if wanted.len() < count { 0 } else { at_least_0(request.max_wait_ms) },
            min_bytes: at_least_0(request.min_bytes),
            max_bytes: at_least_0(request.max_bytes),
            nearby: self.brokers_in(&request.rack),
            reads_sparse_batches: true,
            isolation: isolation(request.isolation),
            partitions: wanted,
        };
        let committed_only = request.isolation != 0;
        let rack_epochs = if request.rack.is_empty() {
            Vec::new()
        } else {
            fetch.partitions.iter().map(|it| it.epoch).collect()
        };
        (
            Operation::Fetch(fetch),
            FetchDraft {
                topics,
                committed_only,
                rack_epochs,
            },
        )
    }
}

/// See [`Draft`].
#[derive(Debug, Default)]
pub(super) struct FetchDraft {
    topics: Vec<TopicFetched>,
    committed_only: bool,
    /// If the consumer names a rack: the leader epoch that it knows for each partition of the operation.
    rack_epochs: Vec<Option<LeaderEpoch>>,
}

impl FetchDraft {
    pub(super) fn complete(mut self, handler: &Handler<'_>, result: OperationResult) -> FetchResponse {
        let mut outcomes = match result {
            OperationResult::Fetch(results) => Outcomes::of(results.into_numbered()),
            other => Outcomes::refused(&other),
        };
        let mut leaders = Leaders::default();
        for topic in &mut self.topics {
            for part in &mut topic.partitions {
                let error = match outcomes.next(part.error) {
                    Ok((at, result)) => {
                        if let Some(epoch) = self.rack_epochs.get(*at as usize) {
                            return_to_leader(handler, result, *epoch);
                        }
                        if self.committed_only {
                            part.aborted = Some(result.stability.aborted.iter().map(aborted).collect());
                        }
                        report(handler, result, part, &mut leaders)
                    }
                    Err(error) => Some(error),
                };
                part.error = error.map_or(0, |error| {
                    error_code(handler.version >= FETCH_KNOWS_STORAGE_ERROR, error)
                });
            }
        }
        FetchResponse {
            topics: self.topics,
            endpoints: leaders.endpoints(handler),
            ..FetchResponse::default()
        }
    }
}

/// Turns the refusal of a follower that no longer serves consumers into a redirection. After an error in an unchanged
/// leader epoch, franz-go and KafkaJS would ask the same follower again.
fn return_to_leader(handler: &Handler<'_>, result: &mut FetchResult, known_epoch: Option<LeaderEpoch>) {
    let (at, metadata) = (result.fetched.partition, handler.metadata);
    let error = result.fetched.error.map(|error| handler.client_error(at, error));
    let Some(record) = metadata
        .partition(at)
        .filter(|_| error == Some(WireError::NotLeaderOrFollower))
    else {
        return;
    };
    let me = metadata.node().node;
    // The leader would send the consumer straight back to one that is merely behind.
    let is_in_service = record.isr.contains(&me)
        && !result.stability.is_out_of_service
        && !metadata.is_drained(me)
        && metadata.settings().selects_by_rack;
    let leader = record
        .leader
        .filter(|it| *it != me)
        .and_then(|it| handler.view().reachable(it));
    if leader.is_some() && !is_in_service && known_epoch.is_none_or(|it| it.0 == record.leader_epoch) {
        (result.fetched.error, result.stability.preferred_replica) = (None, leader);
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

/// Moves a result into its entry, and returns the error for the client.
fn report(
    handler: &Handler<'_>,
    result: &mut FetchResult,
    part: &mut PartitionFetched,
    leaders: &mut Leaders,
) -> Option<WireError> {
    let (at, mut records) = (
        result.fetched.partition,
        std::mem::take(&mut result.fetched.records),
    );
    let mut error = result.fetched.error.map(|error| handler.client_error(at, error));
    records_or_error(&mut records, &mut error);
    if !result.stability.aborted.is_empty() {
        let aborted = result
            .stability
            .aborted
            .iter()
            .map(|it| (it.producer_id, it.marker));
        end_before_hidden(&mut records, aborted);
    }
    part.records = Records(without_empty_batches(records));
    part.high_watermark = offset_or_minus_1(result.fetched.high_watermark);
    part.last_stable = offset_or_minus_1(result.stable_offset());
    part.log_start = offset_or_minus_1(result.fetched.log_start);
    if let Some(node) = result.stability.preferred_replica {
        part.preferred_replica = handler.view().replica(node, at);
    }
    part.diverging = result
        .fetched
        .outcome
        .divergence()
        .map(|Divergence { epoch, end }| DivergingEpoch {
            epoch: epoch_or_minus_1(Some(epoch)),
            end: offset_or_minus_1(Some(end)),
        });
    part.leader = error.and_then(|error| leaders.note(handler, at, error));
    error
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
