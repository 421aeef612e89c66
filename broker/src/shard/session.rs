//! What a leader may still do when its session with the controller is over: others may lead by then.

use ringfence_engine::types::{LeaderEpoch, Now, PartitionId};

use super::Shard;
use super::partition::Partition;
use crate::canary::{self, Canary};
use crate::native::Acks;
use crate::replica::leader::Leader;

/// A follower that listens was heard of within this time, in nanoseconds.
const TOUCH_NS: u64 = 1_000_000_000;

/// Why a leader refuses what it could take.
pub(super) const OUT_OF_TOUCH: &str = "the controller session has expired, so another broker may lead by now";

impl Shard {
    /// The leader state of a partition that this node leads in `epoch`, unless another node may have taken over.
    pub(super) fn undisputed_leader(
        &self,
        now: Now,
        at: PartitionId,
        epoch: Option<LeaderEpoch>,
    ) -> Option<&Leader> {
        let leader = self.leading(at, epoch).ok()?.leader();
        leader.filter(|leader| !self.may_be_deposed(now, at, leader))
    }

    /// Whether the controller has not answered for a session's time: it may have others lead.
    pub(super) fn is_past_session(&self, now: Now) -> bool {
        self.session.is_some_and(|until| now.mono > until)
    }

    /// Whether others may lead by now what this node leads: the controller has not heard of it for a session's time, and not all
    /// that are in sync have spoken just now, which they do several times in [`TOUCH_NS`]. What only this node has synced would be lost.
    pub(super) fn may_be_deposed(&self, now: Now, at: PartitionId, leader: &Leader) -> bool {
        let since = now.mono.saturating_sub(TOUCH_NS);
        self.is_past_session(now)
            && (self.may_be_overruled(now, at, leader)
                || !leader.is_in_touch(since, |asker| self.feeds.heard_at(asker)))
    }

    /// Whether even one who was not in sync may lead by now, as the topic would have it: then those who are prove nothing, and what is
    /// committed here need not be there.
    pub(super) fn may_be_overruled(&self, now: Now, at: PartitionId, leader: &Leader) -> bool {
        let topic = self.metadata.topic(at.topic);
        self.is_past_session(now)
            && leader.has_followers()
            && topic.is_some_and(|topic| topic.settings.unclean)
    }

    /// Whether records that are on disk now, as `acks` demand, may be no promise any more, though the node surely led when it took them:
    /// *the session ends while the disk takes its time; the new leader never had them*. Those that all in sync have are with whoever leads.
    pub(super) fn is_promise_void(&self, now: Now, at: PartitionId, acks: Acks) -> bool {
        if !self.is_past_session(now) || canary::has(Canary::AckPastSession) {
            return false;
        }
        let leader = self.partitions.get(&at).and_then(Partition::leader);
        leader.is_some_and(|leader| match acks {
            Acks::None => false,
            Acks::Leader => self.may_be_deposed(now, at, leader),
            Acks::All => self.may_be_overruled(now, at, leader),
        })
    }
}
