//! The controller's metrics.

use super::brokers::Brokers;
use crate::PartitionId;
use crate::metadata::records::PartitionRecord;

/// The cause of a leader election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ElectionCause {
    /// The partition had no leader, or lost it.
    Offline,
    /// The preferred replica leads again.
    Preferred,
    /// A reassignment changed the replicas.
    Reassignment,
    /// The leader is shutting down.
    ControlledShutdown,
    /// No available replica was known to have every committed record.
    Unclean,
}

impl ElectionCause {
    /// All causes.
    pub const ALL: [ElectionCause; 5] = [
        ElectionCause::Offline,
        ElectionCause::Preferred,
        ElectionCause::Reassignment,
        ElectionCause::ControlledShutdown,
        ElectionCause::Unclean,
    ];

    /// The label in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            ElectionCause::Offline => "offline",
            ElectionCause::Preferred => "preferred",
            ElectionCause::Reassignment => "reassignment",
            ElectionCause::ControlledShutdown => "controlled-shutdown",
            ElectionCause::Unclean => "unclean",
        }
    }

    /// The cause of the election from `present` to `next`; `None` if the leader epoch is unchanged or `next` has no
    /// leader.
    pub(super) fn of(
        present: &PartitionRecord,
        next: &PartitionRecord,
        at: PartitionId,
        brokers: &Brokers,
    ) -> Option<ElectionCause> {
        if next.leader.is_none() || next.leader_epoch == present.leader_epoch {
            return None;
        }
        let moved = (&present.replicas, &present.adding, &present.removing)
            != (&next.replicas, &next.adding, &next.removing);
        let able = present
            .leader
            .filter(|leader| brokers.may_keep_epoch(*leader, at));
        Some(match able {
            _ if next.may_have_lost() => ElectionCause::Unclean,
            None => ElectionCause::Offline,
            Some(leader) if brokers.is_shutting_down(leader) => ElectionCause::ControlledShutdown,
            Some(_) if moved => ElectionCause::Reassignment,
            Some(_) => ElectionCause::Preferred,
        })
    }
}

/// The controller's metrics. Counters start with the term.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ControllerMetrics {
    /// Elections by cause, in the order of [`ElectionCause::ALL`].
    pub elections: [u64; ElectionCause::ALL.len()],
    /// Brokers that were declared dead.
    pub lost_brokers: u64,
    /// Brokers that were declared dead but were still running, so that their partitions failed over needlessly.
    pub returned_brokers: u64,
    /// Partitions without a leader.
    pub offline_partitions: u64,
    /// Deletions that wait for a broker.
    pub deletions_pending: u64,
    /// Transactions in flight.
    pub commits_in_flight: u64,
    /// Transitions that the state machines refused. Each is a controller bug.
    pub illegal_transitions: u64,
}

impl ControllerMetrics {
    /// Elections of one kind.
    #[must_use]
    pub fn elections_for(&self, occasion: ElectionCause) -> u64 {
        self.elections[occasion as usize]
    }
}
