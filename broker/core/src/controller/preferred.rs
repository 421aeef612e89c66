//! Automatic preferred leader election, once the preferred replica has been in the ISR for a while.
//!
//! Without the delay, a flapping broker would move its partitions and their clients each time.

use std::collections::BTreeMap;

use super::{Controller, MS};
use crate::metadata::records::PartitionRecord;
use crate::{MonoTime, PartitionId, TopicId};

/// Checks per rebalance delay.
const CHECKS_PER_DELAY: u64 = 16;

/// Partitions whose preferred replica is in the ISR but not the leader.
#[derive(Debug, Default)]
pub(super) struct PreferredLeaders {
    /// When each entered that state, in monotonic nanoseconds.
    since: BTreeMap<PartitionId, MonoTime>,
    next_check_at: MonoTime,
}

impl PreferredLeaders {
    /// Tracks a partition's new record.
    pub(super) fn track(&mut self, now: MonoTime, at: PartitionId, record: &PartitionRecord) {
        let preferred = record.replicas.first();
        let waits = record.leader.is_some() && record.leader.as_ref() != preferred;
        if waits && preferred.is_some_and(|node| record.isr.contains(node)) {
            self.since.entry(at).or_insert(now);
        } else {
            self.since.remove(&at);
        }
    }

    /// Stops tracking a deleted topic.
    pub(super) fn forget(&mut self, topic: TopicId) {
        self.since.retain(|at, _| at.topic != topic);
    }

    /// Returns the partitions that have waited for `pause`, and restarts their wait in case the election fails.
    fn due(&mut self, now: MonoTime, pause: u64) -> Vec<PartitionId> {
        if now < self.next_check_at {
            return Vec::new();
        }
        self.next_check_at = now + pause / CHECKS_PER_DELAY;
        let due = self.since.iter_mut().filter(|(_, since)| now >= **since + pause);
        due.map(|(at, since)| {
            *since = now;
            *at
        })
        .collect()
    }
}

impl Controller {
    /// Requests the preferred elections that are due.
    pub(super) fn rebalance(&mut self, now: MonoTime) {
        let pause = self.settings.rebalance_ms * MS;
        if !self.has_taken_over() || pause == 0 {
            return;
        }
        for at in self.preferred.due(now, pause) {
            self.elections.prefer_first_replica(at);
        }
    }
}
