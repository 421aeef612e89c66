//! The invariants of a leader.

use super::Leader;
use crate::testing::invariants::{Checked, ensure, is_distinct, is_subset};

impl Leader {
    pub(crate) fn check_invariants(&self) -> Checked {
        self.check_members()?;
        self.check_followers()?;
        self.check_offsets()
    }

    fn check_members(&self) -> Checked {
        for isr in self.proposals.iter().chain([&self.isr]) {
            ensure(
                isr.contains(&self.me),
                "the leader is in the ISR and in each proposal",
            )?;
            ensure(is_subset(isr, &self.replicas), "ISR members are replicas")?;
        }
        ensure(is_distinct(&self.proposals), "each proposal is kept once")
    }

    fn check_followers(&self) -> Checked {
        for progress in self.followers.values() {
            ensure(
                self.has_replica(progress.follower_id),
                "only other replicas have progress",
            )?;
            ensure(
                progress.matched <= self.accepted_end,
                "a follower matches only what the leader has",
            )?;
        }
        Ok(())
    }

    fn check_offsets(&self) -> Checked {
        let end = self.accepted_end;
        ensure(self.durable_end <= end, "the synced offset is within the log")?;
        ensure(self.epoch_start <= end, "the epoch starts within the log")?;
        ensure(self.high_watermark <= end, "the high watermark is within the log")?;
        // It may be higher: it is inherited, and stays when a follower's progress is reset.
        let joiner = self.awaited_joiner();
        let mut members = self
            .isr
            .iter()
            .chain(&joiner)
            .chain(self.proposals.iter().flatten())
            .chain(self.quorum.absent());
        ensure(
            !self.has_min_isr() || members.any(|node| self.counted(*node) <= self.high_watermark),
            "the high watermark has reached the lowest counted end",
        )
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::MonoTime;
    use ringfence_engine::types::{LeaderEpoch, Offset};
    use ringfence_protocol::native::NodeId;

    use super::*;
    use crate::metadata::records::PartitionRecord;
    use crate::replica::leader::FollowerIdentity;
    use crate::settings::TopicSettings;
    use crate::testing::invariants::assert_each_breaks;

    const FOLLOWER: FollowerIdentity = FollowerIdentity {
        node: NodeId(2),
        generation: 1,
        session: 1,
    };

    fn leader() -> Leader {
        let record = PartitionRecord {
            replicas: vec![NodeId(1), NodeId(2)],
            ..PartitionRecord::single(NodeId(1), LeaderEpoch(3))
        };
        let leader = Leader::new(LeaderEpoch(3), Offset(10), Offset(10), &TopicSettings::default());
        let mut leader = leader.with_replicas(MonoTime::ZERO, NodeId(1), &record, Offset(0));
        leader.fetched(MonoTime::ZERO, FOLLOWER, Offset(5), Offset(5));
        leader
    }

    #[test]
    fn each_check_can_fail() {
        assert_each_breaks(
            leader,
            Leader::check_invariants,
            &[
                ("leader is in the ISR", |it| it.proposals.push(vec![NodeId(2)])),
                ("are replicas", |it| it.isr.push(NodeId(3))),
                ("kept once", |it| {
                    it.proposals = vec![vec![NodeId(1), NodeId(2)]; 2];
                }),
                ("have progress", |it| it.replicas = vec![NodeId(1)]),
                ("matches only", |it| it.shipped(FOLLOWER, Offset(11))),
                ("synced offset", |it| it.durable_end = Offset(11)),
                ("epoch starts", |it| it.epoch_start = Offset(11)),
                ("watermark is within", |it| it.high_watermark = Offset(11)),
                ("lowest counted end", |it| it.high_watermark = Offset(9)),
            ],
        );
    }
}
