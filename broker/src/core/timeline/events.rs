//! Recent elections, ISR changes and truncations of a shard's partitions. They are kept in memory only.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringfence_engine::types::{PartitionId, TopicId};
use serde::{Deserialize, Serialize};

use crate::core::metadata::records::PartitionRecord;

/// Per kind of event, so that a flapping ISR does not displace a truncation.
const CAPACITY: usize = 16_384;
/// Maximum events of each kind in one report.
const MAX_PER_PARTITION: usize = 100;

/// The part of a partition's record that the timeline follows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leadership {
    pub(crate) leader: Option<u32>,
    pub(crate) leader_epoch: u32,
    /// Sorted.
    pub(crate) isr: Vec<u32>,
}

impl Leadership {
    fn of(record: &PartitionRecord) -> Leadership {
        let mut isr = record.isr.clone();
        isr.sort_unstable();
        Leadership {
            leader: record.leader,
            leader_epoch: record.leader_epoch,
            isr,
        }
    }
}

/// An election, an ISR change, or both.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Change {
    pub(crate) time_ms: i64,
    pub(crate) partition_epoch: u32,
    pub(crate) before: Leadership,
    pub(crate) after: Leadership,
    pub(crate) unclean: bool,
    /// Known only to the controller that made the change.
    pub(crate) cause: Option<String>,
}

impl Change {
    /// `None` when leader, epoch and ISR are the same.
    pub(crate) fn between(before: &PartitionRecord, after: &PartitionRecord, time_ms: i64) -> Option<Change> {
        if before.partition_epoch >= after.partition_epoch {
            return None;
        }
        let change = Change {
            time_ms,
            partition_epoch: after.partition_epoch,
            before: Leadership::of(before),
            after: Leadership::of(after),
            unclean: after.unclean,
            cause: None,
        };
        (change.before != change.after).then_some(change)
    }

    pub(crate) fn is_election(&self) -> bool {
        (self.before.leader, self.before.leader_epoch) != (self.after.leader, self.after.leader_epoch)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub(crate) enum TruncationCause {
    /// The leader's log has other records, or none, at these offsets.
    Diverged,
    /// The logs diverge below the replica's log start.
    DivergedBelowStart,
    /// The leader's log starts after the replica's log end.
    BehindLogStart {
        leader_start: u64,
    },
    Failed {
        reason: String,
    },
    /// The replica cannot continue its leader's compacted log.
    Compacted {
        reason: String,
    },
}

/// A replica removed the offsets `to..from`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Truncation {
    pub(crate) time_ms: i64,
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) bytes: u64,
    /// The leader epoch of the first removed record.
    pub(crate) epoch: u32,
    /// The replica's high watermark before the truncation.
    pub(crate) high_watermark: u64,
    /// The current leader epoch at the time of the truncation.
    pub(crate) leader_epoch: u32,
    pub(crate) cause: TruncationCause,
}

#[derive(Debug)]
struct Ring<T>(VecDeque<(PartitionId, T)>);

impl<T> Default for Ring<T> {
    fn default() -> Ring<T> {
        Ring(VecDeque::new())
    }
}

impl<T: Clone> Ring<T> {
    fn push(&mut self, partition: PartitionId, event: T) {
        if self.0.len() == CAPACITY {
            self.0.pop_front();
        }
        self.0.push_back((partition, event));
    }

    fn newest_of(&self, partition: PartitionId) -> impl Iterator<Item = T> {
        let events = self.0.iter().rev().filter(move |(id, _)| *id == partition);
        events.take(MAX_PER_PARTITION).map(|(_, event)| event.clone())
    }
}

#[derive(Debug, Default)]
struct Events {
    /// Changes that this broker made as the controller.
    decided: Ring<Change>,
    /// Changes that this broker saw as a replica.
    observed: Ring<Change>,
    truncations: Ring<Truncation>,
    names: BTreeMap<TopicId, String>,
}

/// Written by a shard and by the controller.
#[derive(Debug, Default)]
pub(crate) struct EventLog(Mutex<Events>);

impl EventLog {
    fn events(&self) -> MutexGuard<'_, Events> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn decided(&self, partition: PartitionId, change: Change) {
        self.events().decided.push(partition, change);
    }

    pub(crate) fn observed(&self, topic: &str, partition: PartitionId, change: Change) {
        let mut events = self.events();
        events
            .names
            .entry(partition.topic)
            .or_insert_with(|| topic.to_owned());
        events.observed.push(partition, change);
    }

    pub(crate) fn truncated(&self, partition: PartitionId, truncation: Truncation) {
        if truncation.to < truncation.from {
            self.events().truncations.push(partition, truncation);
        }
    }

    pub(crate) fn topic_deleted(&self, topic: TopicId) {
        self.events().names.remove(&topic);
    }

    pub(super) fn of(&self, partition: PartitionId) -> (Vec<Change>, Vec<Truncation>) {
        let events = self.events();
        let changes = events
            .decided
            .newest_of(partition)
            .chain(events.observed.newest_of(partition));
        (
            changes.collect(),
            events.truncations.newest_of(partition).collect(),
        )
    }

    /// Returns (topic, partition, ISR changes within `window_ms`) for the `max` partitions with the most changes.
    pub(crate) fn isr_changes(&self, window_ms: &RangeInclusive<i64>, max: usize) -> Vec<(String, u32, u64)> {
        // The shard waits for the lock, so counting happens outside it.
        let mut changed: Vec<PartitionId> = {
            let events = self.events();
            let recent = events
                .observed
                .0
                .iter()
                .filter(|(_, change)| window_ms.contains(&change.time_ms));
            recent
                .filter(|(_, change)| change.before.isr != change.after.isr)
                .map(|(id, _)| *id)
                .collect()
        };
        changed.sort_unstable();
        let mut runs: Vec<&[PartitionId]> = changed.chunk_by(PartialEq::eq).collect();
        runs.sort_by_key(|run| std::cmp::Reverse(run.len()));
        let events = self.events();
        let named = |run: &[PartitionId]| {
            Some((
                events.names.get(&run[0].topic)?.clone(),
                run[0].index,
                run.len() as u64,
            ))
        };
        runs.into_iter().filter_map(named).take(max).collect()
    }
}
