//! The results of an operation's partitions, as their owners deliver them.

use ringfence_protocol::native::{
    EpochEnd, FetchedPartition, Inspected, OffsetFound, PartitionProducers, RecordsDeleted, Repaired,
};

use super::operation::OperationResult;
use crate::work::{ProduceResult, WorkResult};
use crate::{PartitionId, WireError};

/// Results in the order of their operation's items. They keep their numbers, so that none has to be moved.
#[derive(Debug)]
pub(crate) struct Gathered<T>(Vec<(u32, T)>);

impl<T> Gathered<T> {
    pub(super) fn new(mut parts: Vec<(u32, T)>) -> Gathered<T> {
        parts.sort_unstable_by_key(|(index, _)| *index);
        Gathered(parts)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|(_, part)| part)
    }

    pub(super) fn numbered(&self) -> &[(u32, T)] {
        &self.0
    }

    pub(super) fn into_numbered(self) -> Vec<(u32, T)> {
        self.0
    }

    pub(super) fn into_items(self) -> impl Iterator<Item = T> {
        self.0.into_iter().map(|(_, part)| part)
    }
}

impl<T> From<Gathered<T>> for Vec<T> {
    fn from(results: Gathered<T>) -> Vec<T> {
        results.into_items().collect()
    }
}

/// A row names a variant of both [`WorkResult`] and [`OperationResult`], the field of an item that has its partition and error, and how to make a failed item.
macro_rules! results {
    ($($kind:ident $(.$field:ident)?: $failed:expr;)*) => {
        impl WorkResult {
            /// Any one partition of the result; all of them have the same owner.
            pub(super) fn first_partition(&self) -> Option<PartitionId> {
                match self {
                    $(WorkResult::$kind(parts) => parts.first().map(|(_, part)| part$(.$field)?.partition),)*
                }
            }

            pub(super) fn fail(&mut self, index: u32, partition: PartitionId, error: WireError) {
                match self {
                    $(WorkResult::$kind(parts) => parts.push((index, $failed(partition, error).into())),)*
                }
            }

            pub(super) fn merge(&mut self, other: WorkResult) {
                match (self, other) {
                    $((WorkResult::$kind(parts), WorkResult::$kind(more)) => if parts.is_empty() {
*parts = more;
} else {
parts.extend(more)
},)*
                    (_, other) => tracing::error!(?other, "a result of another kind than its request"),
                }
            }

            pub(super) fn into_result(self) -> OperationResult {
                match self {
                    $(WorkResult::$kind(parts) => OperationResult::$kind(Gathered::new(parts).into()),)*
                }
            }
        }

        impl OperationResult {
            /// The errors of its items or of its refusal, for the counters.
            pub(super) fn errors(&self) -> Vec<WireError> {
                match self {
                    $(OperationResult::$kind(parts) => parts.iter().filter_map(|part| part$(.$field)?.error).collect(),)*
                    OperationResult::Refused(refusal) => refusal.error.into_iter().collect(),
                    OperationResult::InitProducer(_) | OperationResult::Admin(_) | OperationResult::Group(_) | OperationResult::Transaction(_) | OperationResult::Share(_) => Vec::new(),
                }
            }
        }
    };
}

results! {
    Produce: ProduceResult::failed;
    Fetch.fetched: FetchedPartition::failed;
    EpochEnd: no_epoch_end;
    ListOffsets: no_offset;
    Inspect: Inspected::failed;
    Repair: Repaired::failed;
    DeleteRecords: RecordsDeleted::failed;
    Producers.producers: PartitionProducers::failed;
}

pub(super) fn no_epoch_end(partition: PartitionId, error: WireError) -> EpochEnd {
    EpochEnd {
        partition,
        error: Some(error),
        epoch: None,
        end: None,
    }
}

pub(super) fn no_offset(partition: PartitionId, error: WireError) -> OffsetFound {
    OffsetFound {
        partition,
        error: Some(error),
        timestamp: -1,
        offset: None,
        epoch: None,
    }
}
