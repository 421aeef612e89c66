//! The invariants of a follower.

use super::{Follower, Stage};
use crate::Offset;
use crate::testing::invariants::{Checked, ensure};

impl Follower {
    /// The local log ends at `log_end`.
    pub(crate) fn check_invariants(&self, log_end: Offset) -> Checked {
        ensure(
            !(self.in_sync && self.eligible),
            "an eligible replica is outside the ISR",
        )?;
        ensure(
            self.high_watermark <= self.leader_high_watermark,
            "a follower's high watermark is at most the leader's",
        )?;
        // A truncation may go further than requested, and its completion lowers the high watermark.
        ensure(
            self.high_watermark <= log_end || self.stage == Stage::Busy,
            "a follower's high watermark is within its log",
        )?;
        ensure(
            self.stage != Stage::Stopped || !self.may_lose_committed(),
            "no follower stays stopped once the loss is accepted",
        )
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::LeaderEpoch;
    use ringfence_protocol::native::NodeId;

    use super::*;
    use crate::metadata::records::PartitionRecord;
    use crate::testing::invariants::assert_each_breaks;

    #[test]
    fn each_check_can_fail() {
        let record = PartitionRecord::single(NodeId(1), LeaderEpoch(3));
        assert_each_breaks::<Follower>(
            || Follower::new(NodeId(2), &record, Offset(5), false),
            |it| it.check_invariants(Offset(10)),
            &[
                ("outside the ISR", |it| (it.in_sync, it.eligible) = (true, true)),
                ("the leader's", |it| it.high_watermark = Offset(6)),
                ("within its log", |it| {
                    it.on_leader_high_watermark(Offset(11), Offset(11));
                }),
                ("stays stopped", |it| {
                    (it.stage, it.unclean) = (Stage::Stopped, true);
                }),
            ],
        );
    }
}
