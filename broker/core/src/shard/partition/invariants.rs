//! The invariants that tie a replica's role to its leader or follower state, and to its log.

use ringfence_engine::store::PartitionView;

use super::{Partition, Role};
use crate::testing::invariants::{Checked, ensure};

impl Partition {
    pub(in crate::shard) fn check_invariants(&self, log: &PartitionView) -> Checked {
        ensure(
            self.parked.is_ordered(),
            "parked batches are ordered by their end",
        )?;
        match (self.role, &self.leader, &self.follower) {
            (Role::Leading, Some(leader), None) => {
                ensure(
                    leader.epoch() == self.assigned_epoch,
                    "a leader has the assigned epoch",
                )?;
                ensure(
                    leader.accepted_end() <= log.log_end,
                    "a leader's log is never truncated",
                )?;
                leader.check_invariants()
            }
            (Role::Following, None, Some(follower)) => follower.check_invariants(log.log_end),
            (Role::Leading | Role::Following, ..) => {
                ensure(false, "a replica has only the state of its role")
            }
            (_, _, follower) => ensure(
                follower
                    .as_ref()
                    .is_none_or(|follower| follower.leader().is_none()),
                "a replica fetches only while it follows",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId};
    use ringfence_protocol::native::NodeId;

    use super::*;
    use crate::metadata::records::PartitionRecord;
    use crate::replica::follower::Follower;
    use crate::replica::leader::Leader;
    use crate::settings::TopicSettings;
    use crate::shard::Slot;
    use crate::testing::invariants::assert_each_breaks;

    fn following() -> Partition {
        let mut partition = Partition::opening(PartitionId::default(), Slot::at(0));
        let record = PartitionRecord::single(NodeId(1), LeaderEpoch(1));
        partition.follow(Follower::new(NodeId(2), &record, Offset(0), false));
        partition
    }

    fn lead(partition: &mut Partition, epoch: u32, end: u64) {
        partition.begin_become_leader(LeaderEpoch(2));
        let settings = TopicSettings::default();
        partition.lead(Leader::new(LeaderEpoch(epoch), Offset(end), Offset(0), &settings));
    }

    #[test]
    fn each_check_can_fail() {
        let log = PartitionView {
            log_start: Offset(0),
            log_end: Offset(10),
            durable_end: Offset(10),
            high_watermark: Offset(0),
            epoch: LeaderEpoch(1),
            fenced: None,
        };
        assert_each_breaks(
            following,
            |it| it.check_invariants(&log),
            &[
                ("ordered", |it| it.parked.break_order()),
                ("assigned epoch", |it| lead(it, 1, 10)),
                ("never truncated", |it| lead(it, 2, 11)),
                ("state of its role", |it| it.role = Role::Leading),
                ("fetches only", |it| it.role = Role::BecomingLeader),
            ],
        );
    }
}
