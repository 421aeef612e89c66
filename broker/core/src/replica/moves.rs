//! The leader's view of reassignments: which copies may be throttled, and whether they make progress.

use super::leader::Leader;
use crate::metadata::records::PartitionRecord;
use crate::{MonoTime, NodeId, Now};

/// A broker that is down for longer is not just restarting, so a new replica stands in for its copy.
const RESTART_NS: u64 = 10_000_000_000;
/// Moves whose backlog reaches no new low for this long are stalled.
const STALL_NS: u64 = 30_000_000_000;

/// Whether the partition is as redundant without `node`'s replica as it was before its move.
pub(crate) fn is_optional_copy(
    now: Now,
    (leader, record): (&Leader, &PartitionRecord),
    node: NodeId,
    is_live: impl Fn(NodeId) -> bool,
) -> bool {
    // A live broker may have a failed disk.
    let recovers = |other| {
        is_live(other) && leader.has_progressed_since(other, now.instant().saturating_sub(RESTART_NS))
    };
    let is_lost =
        |other: NodeId| !record.adding.contains(&other) && !leader.isr().contains(&other) && !recovers(other);
    // A new replica may learn of its move before the leader does.
    let is_new = record.adding.contains(&node) || !record.replicas.contains(&node);
    is_new
        && !leader
            .replica_lags(now.instant())
            .any(|lag| lag.lasts > RESTART_NS && is_lost(lag.node))
}

/// What the new replicas of a shard's partitions still lack.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Backlog {
    pub(crate) replicas: u64,
    pub(crate) bytes: u64,
}

/// Notices when a shard's moves stand still or lose ground, whatever the cause.
#[derive(Debug, Default)]
pub(crate) struct MoveProgress {
    least: Backlog,
    since: MonoTime,
}

impl MoveProgress {
    /// Returns how many new replicas are stalled.
    pub(crate) fn observe(&mut self, now: Now, backlog: Backlog) -> u64 {
        if backlog.replicas != self.least.replicas || backlog.bytes < self.least.bytes {
            (self.least, self.since) = (backlog, now.instant());
        }
        if now.instant().since(self.since) > STALL_NS { backlog.replicas } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::{LeaderEpoch, Offset};

    use super::*;
    use crate::replica::leader::FollowerIdentity;
    use crate::settings::TopicSettings;

    fn second(seconds: u64) -> Now {
        Now {
            mono: seconds * 1_000_000_000,
            wall_ms: 0,
        }
    }

    #[test]
    fn a_copy_is_optional_unless_it_restores_redundancy() {
        let record = PartitionRecord {
            replicas: vec![NodeId(1), NodeId(3), NodeId(2)],
            isr: vec![NodeId(1)],
            adding: vec![NodeId(3)],
            removing: vec![NodeId(2)],
            ..PartitionRecord::single(NodeId(1), LeaderEpoch(1))
        };
        let leader = Leader::new(LeaderEpoch(1), Offset(9), Offset(9), &TopicSettings::default());
        let mut leader = leader.with_replicas(MonoTime::ZERO, NodeId(1), &record, Offset(9));
        let follower = FollowerIdentity {
            node: NodeId(2),
            generation: 1,
            session: 1,
        };
        leader.fetched(second(55).instant(), follower, Offset(1), Offset(1));
        for (what, node, seconds, down, is_optional) in [
            ("an old replica catches up", 2, 1, 0, false),
            ("beside one that catches up", 3, 60, 0, true),
            ("before the leader knows of it", 4, 1, 0, true),
            ("during a restart", 3, 1, 2, true),
            ("for a dead broker", 3, 60, 2, false),
            ("for a live one that copies nothing", 3, 70, 0, false),
        ] {
            let found = is_optional_copy(second(seconds), (&leader, &record), NodeId(node), |it| {
                it != NodeId(down)
            });
            assert_eq!(found, is_optional, "{what}");
        }
    }

    #[test]
    fn moves_are_stalled_while_their_backlog_reaches_no_new_low() {
        let mut progress = MoveProgress::default();
        for (seconds, replicas, bytes, stalled) in [
            (100, 0, 0, 0),
            (200, 2, 90, 0),
            (225, 2, 80, 0),
            (250, 2, 99, 0),
            (256, 2, 85, 2),
            (257, 2, 79, 0),
            (300, 1, 79, 0),
        ] {
            let backlog = Backlog { replicas, bytes };
            assert_eq!(
                progress.observe(second(seconds), backlog),
                stalled,
                "at {seconds} s"
            );
        }
    }
}
