//! Builds a broker's report on a partition from its store and its event log.

use ringfence_engine::store::Store;
use ringfence_protocol::timeline::{EpochRange, ReplicaLog, Report};

use super::EventLog;
use crate::PartitionId;

fn log_of(store: &Store, partition: PartitionId) -> Option<ReplicaLog> {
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

impl EventLog {
    pub(crate) fn report(&self, store: &Store, partition: PartitionId) -> Report {
        let (changes, truncations) = self.of(partition);
        Report {
            log: log_of(store, partition),
            changes,
            truncations,
        }
    }
}
