//! What a broker in a cluster records about its logs at a clean shutdown.
//!
//! The next start trusts its replicas only if they still end there: the logs may have been restored from a backup without
//! the metadata.

use std::collections::BTreeMap;

use ringfence_engine::store::{PartitionView, Store};
use serde::{Deserialize, Serialize};

use super::records::{CLEAN_SHUTDOWN, CleanShutdownRecord, fetch};
use super::{MetadataError, MetadataStore};
use crate::host::drives::ShardStore;
use crate::{Canary, Offset, PartitionId, ShardId, TopicId};

/// Partition index, leader epoch and log end. A tuple keeps the record small.
type StoppedLog = (u32, u32, u64);

/// The logs of stopped stores, by topic id.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct StoppedLogs(BTreeMap<String, Vec<StoppedLog>>);

impl StoppedLogs {
    /// Omits empty logs, and fenced ones, whose end only the next recovery determines.
    pub(crate) fn of(store: &Store) -> StoppedLogs {
        let mut logs = StoppedLogs::default();
        for (id, view) in store
            .views()
            .filter(|(_, view)| view.fenced.is_none() && view.log_end > Offset(0))
        {
            let log = (id.index, view.epoch.0, view.log_end.0);
            logs.0.entry(id.topic.to_string()).or_default().push(log);
        }
        logs
    }

    pub fn merge(&mut self, other: StoppedLogs) {
        for (topic, logs) in other.0 {
            self.0.entry(topic).or_default().extend(logs);
        }
    }

    fn iter(&self) -> impl Iterator<Item = (PartitionId, StoppedLog)> {
        let topics = self
            .0
            .iter()
            .filter_map(|(topic, logs)| Some((TopicId::parse(topic)?, logs)));
        topics.flat_map(|(topic, logs)| {
            logs.iter()
                .map(move |log| (PartitionId { topic, index: log.0 }, *log))
        })
    }
}

/// The last clean shutdown, as a start finds it.
#[derive(Debug, Default)]
pub struct LastShutdown {
    logs: StoppedLogs,
    /// The broker has not run since.
    is_latest: bool,
}

impl LastShutdown {
    /// `starts` is the boot counter of the current run.
    pub(super) fn load(store: &impl MetadataStore, starts: u32) -> Result<LastShutdown, MetadataError> {
        let found = fetch::<CleanShutdownRecord>(store, CLEAN_SHUTDOWN)?;
        Ok(
            found.map_or_else(LastShutdown::default, |(record, _)| LastShutdown {
                is_latest: starts.checked_sub(1) == Some(record.starts),
                logs: record.logs,
            }),
        )
    }

    /// Whether a log of a shard may have changed while the broker was stopped.
    pub fn has_changed(&self, store: &ShardStore, shard: ShardId, shards: u16) -> bool {
        let store = match store {
            ShardStore::Recovered(store) => store,
            // It is unknown what the drive will hold when it returns. The doubt lasts while any replica is a candidate.
            ShardStore::DriveOffline(_) => return !Canary::TrustsReturnedDrive.is_on(),
            ShardStore::Absent(_) => return false,
        };
        let views: BTreeMap<PartitionId, PartitionView> = store.views().collect();
        let mut own = self.logs.iter().filter(|(id, _)| id.shard(shards) == shard);
        let changed = own.find(|(id, (_, epoch, end))| {
            views.get(id).map(|view| (view.epoch.0, view.log_end.0)) != Some((*epoch, *end))
        });
        let Some((partition, _)) =
            changed.filter(|_| self.is_latest && !Canary::ShutdownTrustsAnyLogs.is_on())
        else {
            return false;
        };
        tracing::warn!(
            %partition,
            "a log does not end where it did at shutdown, as after a partial restore; this broker's replicas lead only after \
             catching up or a log comparison"
        );
        true
    }
}
