//! What a broker has yet to tell the controller.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use ringfence_protocol::native::{FailedReplica, PartitionsDropped};

use super::HeartbeatId;
use crate::PartitionId;
use crate::limits::tuning::{Threshold, Tuning};
use crate::metadata::handovers::HandoverId;
use crate::wire::{IsrChange, LogReport, ShardHealth};

/// The reports in one heartbeat.
pub(super) struct Sent {
    pub(super) shards: ShardHealth,
    pub(super) failed_replicas: Vec<FailedReplica>,
    pub(super) isr_changes: Vec<IsrChange>,
    pub(super) logs: Vec<LogReport>,
    pub(super) dropped: Vec<PartitionsDropped>,
    pub(super) ready_handovers: BTreeSet<HandoverId>,
}

#[derive(Debug, Default)]
pub(super) struct Reports {
    shards: ShardHealth,
    failed_replicas: Vec<FailedReplica>,
    isr_changes: BTreeMap<PartitionId, IsrChange>,
    logs: Vec<LogReport>,
    /// Each with the first heartbeat that carried it. Nothing would ask for these again, so they repeat until a response.
    dropped: Vec<(Option<HeartbeatId>, PartitionsDropped)>,
    /// These repeat until a response too, because writes are held meanwhile.
    ready_handovers: BTreeMap<HandoverId, Option<HeartbeatId>>,
    is_urgent: bool,
    /// The ISR changes sent since the last response.
    unanswered_changes: usize,
}

impl Reports {
    /// Whether the next heartbeat should not wait for the response to the last. Each one in flight gets the same page of metadata, so
    /// a flood of ISR changes waits while the controller `owes_response`.
    pub(super) fn is_urgent(&self, owes_response: bool, tuning: &Tuning) -> bool {
        let is_flood = || {
            tuning.is_crossed(
                Threshold::IsrChanges,
                self.unanswered_changes + self.isr_changes.len(),
            )
        };
        self.is_urgent || !(self.isr_changes.is_empty() || (owes_response && is_flood()))
    }

    pub(super) fn hurry(&mut self) {
        self.is_urgent = true;
    }

    pub(super) fn add_isr_change(&mut self, change: IsrChange) {
        self.isr_changes.insert(change.partition, change);
    }

    pub(super) fn add_logs(&mut self, logs: Vec<LogReport>) {
        self.logs.extend(logs);
        self.hurry();
    }

    pub(super) fn add_ready_handovers(&mut self, ids: Vec<HandoverId>) {
        self.ready_handovers.extend(ids.into_iter().map(|id| (id, None)));
        self.hurry();
    }

    pub(super) fn add_dropped(&mut self, dropped: Vec<PartitionsDropped>) {
        self.is_urgent |= !dropped.is_empty();
        self.dropped.extend(dropped.into_iter().map(|it| (None, it)));
    }

    pub(super) fn set_health(&mut self, shards: ShardHealth, failed_replicas: Vec<FailedReplica>) {
        self.is_urgent |= (&self.shards, &self.failed_replicas) != (&shards, &failed_replicas);
        (self.shards, self.failed_replicas) = (shards, failed_replicas);
    }

    pub(super) fn take(&mut self, id: HeartbeatId) -> Sent {
        self.is_urgent = false;
        self.unanswered_changes += self.isr_changes.len();
        let dropped = self.dropped.iter_mut().map(|(first, _)| first);
        for first in dropped.chain(self.ready_handovers.values_mut()) {
            first.get_or_insert(id);
        }
        Sent {
            shards: self.shards.clone(),
            failed_replicas: self.failed_replicas.clone(),
            isr_changes: take(&mut self.isr_changes).into_values().collect(),
            logs: take(&mut self.logs),
            dropped: self.dropped.iter().map(|(_, it)| it.clone()).collect(),
            ready_handovers: self.ready_handovers.keys().copied().collect(),
        }
    }

    /// The controller has responded to this heartbeat.
    pub(super) fn confirm(&mut self, id: HeartbeatId) {
        self.unanswered_changes = 0;
        let is_later = |first: &Option<HeartbeatId>| first.is_none_or(|first| first > id);
        self.dropped.retain(|(first, _)| is_later(first));
        self.ready_handovers.retain(|_, first| is_later(first));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::IsrRequest;

    #[test]
    fn only_a_flood_of_isr_changes_waits_for_a_response() {
        let (mut reports, mut heartbeats) = (Reports::default(), 0);
        let tuning = Tuning::default();
        for index in 0..1_000 {
            reports.add_isr_change(IsrChange {
                partition: PartitionId {
                    index,
                    ..Default::default()
                },
                leader_epoch: Default::default(),
                partition_epoch: 0,
                request: IsrRequest::Withdraw,
            });
            if reports.is_urgent(true, &tuning) {
                reports.take(HeartbeatId::default());
                heartbeats += 1;
            }
        }
        assert_eq!(
            (heartbeats, reports.is_urgent(false, &tuning)),
            (tuning.limit(Threshold::IsrChanges), true)
        );
    }
}
