//! A request in work at its home shard: who asked, whose answers are missing, and what is known of the answer so far.

use ringfence_engine::io::ConnId;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{PartitionId, ShardId};

use super::fetch_plan::FetchPlan;
use crate::error::WireError;
use crate::event::WorkResult;
use crate::listener::Seq;
use crate::native::{
    Acks, Api, EpochEnd, FetchAnswer, FetchedPartition, Inspected, OffsetFound, PartitionProducers,
    ProduceAnswer, ProducedPartition, RecordsDeleted, Refusal, Repaired, Response,
};

/// Who asked: connection, place in its order, and how the answer has to look.
#[derive(Debug, Clone, Copy)]
pub(super) struct Asker {
    pub(super) conn: ConnId,
    pub(super) seq: Seq,
    pub(super) form: Form,
}

/// How a request came, and so how it is answered.
#[derive(Debug, Clone, Copy)]
pub(super) enum Form {
    /// As a native frame.
    Native { api: Api, correlation: u64 },
    /// As a part of what a Kafka client asked.
    Kafka { question: u64, part: u32 },
}

/// A request in work.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) asker: Asker,
    pub(super) started: u64,
    /// Owners whose answer is missing, and how many bytes were forwarded to them.
    pub(super) owners: Vec<(ShardId, usize)>,
    pub(super) kind: CallKind,
}

/// What is known of the answer so far; one place per item of the request.
#[derive(Debug)]
pub(super) enum CallKind {
    Produce {
        acks: Acks,
        parts: Vec<Option<ProducedPartition>>,
    },
    Fetch(FetchPlan),
    /// A replica's fetch of records that it has damaged.
    Lend(Vec<Option<FetchedPartition<BufSlice>>>),
    /// A follower's; what is ready when it is answered.
    Feed(Vec<FetchedPartition<BufSlice>>),
    EpochEnd(Vec<Option<EpochEnd>>),
    ListOffsets(Vec<Option<OffsetFound>>),
    Inspect(Vec<Option<Inspected>>),
    Repair(Vec<Option<Repaired>>),
    DeleteRecords(Vec<Option<RecordsDeleted>>),
    Producers(Vec<Option<PartitionProducers>>),
    Admin,
    Producer,
}

impl Call {
    /// Whether it counts against what another shard may have of ours. A fetch may wait there for long, which is bounded there
    /// (`queued.max.fetches`): it must not keep producers out. Nor is `acks=0` refused, which no client would retry.
    pub(super) fn is_counted(&self) -> bool {
        !matches!(
            self.kind,
            CallKind::Fetch(_) | CallKind::Lend(_) | CallKind::Produce { acks: Acks::None, .. }
        )
    }

    /// The owner of an item has too much of ours: the item is answered with a retriable error.
    pub(super) fn overloaded(&mut self, index: u32, partition: PartitionId) {
        let error = WireError::Overloaded;
        let at = index as usize;
        match &mut self.kind {
            CallKind::Produce { parts, .. } => {
                parts[at] = Some(ProducedPartition {
                    partition,
                    error: Some(error),
                    base_offset: None,
                    log_append_time: -1,
                    log_start: None,
                    message: String::new(),
                });
            }
            CallKind::EpochEnd(parts) => {
                parts[at] = Some(EpochEnd {
                    partition,
                    error: Some(error),
                    epoch: None,
                    end: None,
                });
            }
            CallKind::ListOffsets(parts) => {
                parts[at] = Some(OffsetFound {
                    partition,
                    error: Some(error),
                    timestamp: -1,
                    offset: None,
                    epoch: None,
                });
            }
            CallKind::Inspect(parts) => parts[at] = Some(Inspected::failed(partition, error)),
            CallKind::Repair(parts) => parts[at] = Some(Repaired::failed(partition, error)),
            CallKind::DeleteRecords(parts) => parts[at] = Some(RecordsDeleted::failed(partition, error)),
            CallKind::Producers(parts) => parts[at] = Some(PartitionProducers::failed(partition, error)),
            CallKind::Fetch(_)
            | CallKind::Lend(_)
            | CallKind::Feed(_)
            | CallKind::Admin
            | CallKind::Producer => {}
        }
    }

    /// Takes an owner's response; true when the other owners have to stop waiting.
    pub(super) fn take(&mut self, result: WorkResult) -> bool {
        match (&mut self.kind, result) {
            (CallKind::Produce { parts, .. }, WorkResult::Produce(results)) => place(parts, results),
            (CallKind::Fetch(plan), WorkResult::Fetch(results)) => return plan.take(results),
            (CallKind::Lend(parts), WorkResult::Fetch(results)) => place(parts, results),
            (CallKind::EpochEnd(parts), WorkResult::EpochEnd(results)) => place(parts, results),
            (CallKind::ListOffsets(parts), WorkResult::ListOffsets(results)) => place(parts, results),
            (CallKind::Inspect(parts), WorkResult::Inspect(results)) => place(parts, results),
            (CallKind::Repair(parts), WorkResult::Repair(results)) => place(parts, results),
            (CallKind::DeleteRecords(parts), WorkResult::DeleteRecords(results)) => place(parts, results),
            (CallKind::Producers(parts), WorkResult::Producers(results)) => place(parts, results),
            (kind, result) => tracing::error!(?kind, ?result, "an answer of another kind than its request"),
        }
        false
    }

    pub(super) fn into_response(self) -> Response<BufSlice> {
        match self.kind {
            CallKind::Produce { parts, .. } => Response::Produce(ProduceAnswer {
                partitions: parts.into_iter().flatten().collect(),
                leaders: Vec::new(),
            }),
            CallKind::Fetch(plan) => Response::Fetch(FetchAnswer {
                partitions: plan.finish(),
                leaders: Vec::new(),
            }),
            CallKind::Lend(parts) => Response::Fetch(FetchAnswer {
                partitions: parts.into_iter().flatten().collect(),
                leaders: Vec::new(),
            }),
            CallKind::Feed(partitions) => Response::Fetch(FetchAnswer {
                partitions,
                leaders: Vec::new(),
            }),
            CallKind::EpochEnd(parts) => Response::EpochEnd(parts.into_iter().flatten().collect()),
            CallKind::ListOffsets(parts) => Response::ListOffsets(parts.into_iter().flatten().collect()),
            CallKind::Inspect(parts) => Response::Inspect(parts.into_iter().flatten().collect()),
            CallKind::Repair(parts) => Response::Repair(parts.into_iter().flatten().collect()),
            CallKind::DeleteRecords(parts) => Response::DeleteRecords(parts.into_iter().flatten().collect()),
            CallKind::Producers(parts) => Response::DescribeProducers(parts.into_iter().flatten().collect()),
            CallKind::Admin | CallKind::Producer => {
                Response::Refused(Refusal::of(WireError::UnknownServerError))
            }
        }
    }
}

fn place<T>(parts: &mut [Option<T>], results: Vec<(u32, T)>) {
    for (index, result) in results {
        if let Some(place) = parts.get_mut(index as usize) {
            *place = Some(result);
        }
    }
}

impl WorkResult {
    /// Some partition of the work; all of them have the same owner.
    pub(super) fn first_partition(&self) -> Option<PartitionId> {
        match self {
            WorkResult::Produce(parts) => parts.first().map(|(_, part)| part.partition),
            WorkResult::Fetch(parts) => parts.first().map(|(_, part)| part.partition),
            WorkResult::EpochEnd(parts) => parts.first().map(|(_, part)| part.partition),
            WorkResult::ListOffsets(parts) => parts.first().map(|(_, part)| part.partition),
            WorkResult::Inspect(parts) => parts.first().map(|(_, part)| part.partition),
            WorkResult::Repair(parts) => parts.first().map(|(_, part)| part.partition),
            WorkResult::DeleteRecords(parts) => parts.first().map(|(_, part)| part.partition),
            WorkResult::Producers(parts) => parts.first().map(|(_, part)| part.partition),
        }
    }
}

/// Errors of single items, for the counters.
pub(super) fn errors(response: &Response<BufSlice>) -> Vec<WireError> {
    match response {
        Response::Produce(answer) => answer.partitions.iter().filter_map(|part| part.error).collect(),
        Response::Fetch(answer) => answer.partitions.iter().filter_map(|part| part.error).collect(),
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
