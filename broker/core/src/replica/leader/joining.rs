//! Lets a follower reach the high watermark of a busy partition, so that it can join the ISR.
//!
//! ISR members are sent each record at once. A follower that is farther away, or has to ask for it, always trails them, and would
//! stay out for as long as the writes go on. So the high watermark waits for one that keeps up, as in Kafka. That only delays commits.

use super::Leader;
use crate::{Canary, MonoTime, NodeId, Offset};

/// A follower keeps up if it has all that the leader had this long ago. So one that fails delays commits by no more.
const MAX_LAG_NS: u64 = 500_000_000;
/// On most partitions, a pause between two writes lets it join sooner than this.
const PATIENCE_NS: u64 = 500_000_000;
/// Commits wait for a follower that is still being sent its backlog only after this long, because they would wait for all of it.
const BACKLOG_PATIENCE_NS: u64 = 5_000_000_000;

/// The follower outside the ISR that keeps up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Joiner {
    node: NodeId,
    since: MonoTime,
    /// When it last had committed records yet to be sent.
    backlog_at: MonoTime,
    is_awaited: bool,
}

impl Leader {
    /// Begins or ends the wait for a joining follower. Returns whether the high watermark advanced.
    pub(crate) fn review_joiner(&mut self, now: MonoTime) -> bool {
        if self.joiner.is_none() && !self.is_under_replicated() {
            return false;
        }
        let keeps_up = |node: NodeId| {
            !self.waits_for(node)
                && self.may_join_at(now, node, self.epoch_start)
                && now.since(self.last_caught_up_at(node)) <= MAX_LAG_NS
        };
        let new = |node| Joiner {
            node,
            since: now,
            backlog_at: now,
            is_awaited: false,
        };
        let joiner = self.joiner.filter(|it| keeps_up(it.node));
        let joiner = joiner.or_else(|| self.replicas.iter().copied().find(|it| keeps_up(*it)).map(new));
        let was_awaited = self.awaited_joiner().is_some();
        self.joiner = joiner.map(|it| {
            let backlog_at = if self.has_unsent_backlog(it.node) { now } else { it.backlog_at };
            let due_at = (backlog_at + PATIENCE_NS).min(it.since + BACKLOG_PATIENCE_NS);
            Joiner {
                backlog_at,
                is_awaited: now >= due_at && !Canary::JoinerIsNeverAwaited.is_on(),
                ..it
            }
        });
        was_awaited && self.advance()
    }

    fn has_unsent_backlog(&self, node: NodeId) -> bool {
        let progress = self.followers.get(&node);
        progress.is_some_and(|it| it.matched < self.high_watermark)
    }

    #[inline]
    pub(super) fn awaited_joiner(&self) -> Option<NodeId> {
        self.joiner.filter(|it| it.is_awaited).map(|it| it.node)
    }

    /// Whether commits wait for `node`: as a member of the ISR or of a proposed one, or because it is about to join.
    #[inline]
    pub(crate) fn holds_commits(&self, node: NodeId) -> bool {
        self.waits_for(node) || self.awaited_joiner() == Some(node)
    }

    /// How much of `end` the joining follower lets the high watermark reach, if that is an advance.
    #[inline]
    pub(super) fn held_for_joiner(&self, end: Offset) -> Option<Offset> {
        match self.awaited_joiner() {
            None => Some(end),
            Some(node) => Some(end.min(self.counted(node))).filter(|end| *end > self.high_watermark),
        }
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::LeaderEpoch;

    use super::super::FollowerIdentity;
    use super::*;
    use crate::metadata::records::PartitionRecord;
    use crate::settings::TopicSettings;

    const MS: u64 = 1_000_000;

    /// Each step takes 100 ms and adds a record, which node 2 has at once. Node 3 is outside the ISR, and `lag` steps behind.
    fn step(leader: &mut Leader, step: u64, lag: Option<u64>) -> Option<Vec<u32>> {
        let now = step * 100 * MS;
        leader.durable(Offset(step));
        for (node, lag) in [(2, Some(0)), (3, lag)] {
            let follower_id = FollowerIdentity {
                node: NodeId(node),
                generation: 1,
                session: node.into(),
            };
            if let Some(end) = lag.map(|lag| Offset(step.saturating_sub(lag))) {
                // What is only a round trip behind has been sent.
                let sent = if step - end.0 <= 2 { Offset(step) } else { end };
                leader.fetched(MonoTime(now), follower_id, sent, end);
            }
        }
        leader.review_joiner(MonoTime(now));
        leader
            .propose_isr(MonoTime(now), 10_000 * MS)
            .map(|isr| isr.iter().map(|it| it.0).collect())
    }

    fn leader() -> Leader {
        let record = PartitionRecord {
            replicas: vec![NodeId(1), NodeId(2), NodeId(3)],
            isr: vec![NodeId(1), NodeId(2)],
            ..PartitionRecord::single(NodeId(1), LeaderEpoch(1))
        };
        let settings = TopicSettings::default();
        Leader::new(LeaderEpoch(1), Offset(0), Offset(0), &settings).with_replicas(
            MonoTime::ZERO,
            NodeId(1),
            &record,
            Offset(0),
        )
    }

    #[test]
    fn a_follower_that_always_trails_joins_with_all_that_is_committed() {
        let mut leader = leader();
        let joined_at = (3..30).find(|at| step(&mut leader, *at, Some(2)).is_some());
        assert_eq!(leader.high_watermark(), Offset(joined_at.expect("it joins") - 2));
    }

    #[test]
    fn commits_do_not_wait_for_a_backlog() {
        let mut leader = leader();
        for at in 10..60 {
            assert_eq!(step(&mut leader, at, Some(9)), None);
            assert_eq!(leader.high_watermark(), Offset(at));
        }
    }

    #[test]
    fn commits_wait_only_briefly_for_a_follower_that_fails() {
        let mut leader = leader();
        let is_awaited =
            |at: &u64| step(&mut leader, *at, Some(2)).is_none() && leader.holds_commits(NodeId(3));
        let failed_at = (3..30).find(is_awaited).expect("it is awaited");
        (1..=6).for_each(|more| assert_eq!(step(&mut leader, failed_at + more, None), None));
        assert_eq!(leader.high_watermark(), Offset(failed_at + 6));
    }
}
