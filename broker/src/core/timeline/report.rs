//! One broker's report on a partition: its log and its recent events.

use ringfence_engine::store::Store;
use ringfence_engine::types::PartitionId;
use serde::{Deserialize, Serialize};

use super::{Change, EventLog, Truncation};

/// The offsets `start..end` were written in this leader epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EpochRange {
    pub(crate) epoch: u32,
    pub(crate) start: u64,
    pub(crate) end: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaLog {
    pub(crate) log_start: u64,
    pub(crate) high_watermark: u64,
    pub(crate) durable_end: u64,
    pub(crate) log_end: u64,
    pub(crate) fenced: Option<String>,
    pub(crate) epochs: Vec<EpochRange>,
}

impl ReplicaLog {
    fn of(store: &Store, partition: PartitionId) -> Option<ReplicaLog> {
        let view = store.view(partition)?;
        let ends = store
            .epoch_starts(partition)
            .skip(1)
            .map(|(_, start)| start)
            .chain([view.log_end]);
        let epochs = store
            .epoch_starts(partition)
            .zip(ends)
            .map(|((epoch, start), end)| EpochRange {
                epoch: epoch.0,
                start: start.0,
                end: end.0,
            });
        Some(ReplicaLog {
            log_start: view.log_start.0,
            high_watermark: view.high_watermark.0,
            durable_end: view.durable_end.0,
            log_end: view.log_end.0,
            fenced: view.fenced.map(|reason| reason.to_string()),
            epochs: epochs.collect(),
        })
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// `None` where the broker has no replica.
    pub(crate) log: Option<ReplicaLog>,
    pub(crate) changes: Vec<Change>,
    pub(crate) truncations: Vec<Truncation>,
}

impl Report {
    pub(crate) fn of(store: &Store, events: &EventLog, partition: PartitionId) -> Report {
        let (changes, truncations) = events.of(partition);
        Report {
            log: ReplicaLog::of(store, partition),
            changes,
            truncations,
        }
    }
}
