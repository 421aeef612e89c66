//! Recent elections, ISR changes and truncations of a shard's partitions. They are kept in memory only.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::{Mutex, MutexGuard, PoisonError};

use ringfence_protocol::timeline::{Change, Leadership, Truncation};
use ringfence_protocol::unclean::UncleanElection;

use crate::metadata::records::PartitionRecord;
use crate::{PartitionId, TopicId};

/// Per kind of event, so that a flapping ISR does not displace a truncation.
const CAPACITY: usize = 16_384;
/// Maximum events of each kind in one report.
const MAX_PER_PARTITION: usize = 100;
/// All of them are in every cluster report.
const MAX_UNCLEAN: usize = 100;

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
    /// Apart from the other changes, which must not displace them.
    unclean: VecDeque<UncleanElection>,
    /// After the newest of those that were dropped.
    unclean_since_ms: i64,
}

impl Events {
    fn note_if_unclean(&mut self, partition: PartitionId, change: &Change) {
        let (leader_epoch, time_ms) = (change.after.leader_epoch, change.time_ms);
        let is_same = |it: &UncleanElection| (it.partition, it.leader_epoch) == (partition, leader_epoch);
        if !change.is_unclean_election() || self.unclean.iter().any(is_same) {
            return;
        }
        if self.unclean.len() == MAX_UNCLEAN
            && let Some(dropped) = self.unclean.pop_front()
        {
            self.unclean_since_ms = self.unclean_since_ms.max(dropped.time_ms + 1);
        }
        self.unclean.push_back(UncleanElection {
            partition,
            leader_epoch,
            time_ms,
        });
    }
}

/// Written by a shard and by the controller.
#[derive(Debug, Default)]
pub struct EventLog(Mutex<Events>);

impl EventLog {
    fn events(&self) -> MutexGuard<'_, Events> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn decided(&self, partition: PartitionId, change: Change) {
        let mut events = self.events();
        events.note_if_unclean(partition, &change);
        events.decided.push(partition, change);
    }

    /// With the time from which none was dropped.
    pub fn unclean_elections(&self) -> (Vec<UncleanElection>, i64) {
        let events = self.events();
        (events.unclean.iter().copied().collect(), events.unclean_since_ms)
    }

    pub(crate) fn observed(&self, topic: &str, partition: PartitionId, change: Change) {
        let mut events = self.events();
        events
            .names
            .entry(partition.topic)
            .or_insert_with(|| topic.to_owned());
        events.note_if_unclean(partition, &change);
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
    pub fn isr_changes(&self, window_ms: &RangeInclusive<i64>, max: usize) -> Vec<(String, u32, u64)> {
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

fn leadership(record: &PartitionRecord) -> Leadership {
    let mut isr = record.isr.clone();
    isr.sort_unstable();
    Leadership {
        leader: record.leader,
        leader_epoch: record.leader_epoch,
        isr,
    }
}

/// `None` when leader, epoch and ISR are the same.
pub(crate) fn change_between(
    before: &PartitionRecord,
    after: &PartitionRecord,
    time_ms: i64,
) -> Option<Change> {
    if before.partition_epoch >= after.partition_epoch {
        return None;
    }
    let change = Change {
        time_ms,
        partition_epoch: after.partition_epoch,
        before: leadership(before),
        after: leadership(after),
        unclean: after.may_have_lost(),
        cause: None,
    };
    (change.before != change.after).then_some(change)
}
