//! A replica's side of [planned handovers](crate::metadata::handovers).
//!
//! The leader *holds* new writes of clients, and waits until the whole ISR has the earlier ones. The other replicas connect to the
//! successor in advance. A hold ends with the election, with a withdrawal, or by itself if the controller stays silent.
//! The election of a leader that was ready may then still come, so it acknowledges only committed records until it knows.

use std::collections::{BTreeMap, BTreeSet};

use super::partition::Partition;
use super::partitions::{Partitions, Slot};
use crate::metadata::handovers::{HandoverId, NOTICE_NS, PREPARATION_NS, Phase, PlannedHandover};
use crate::metadata::records::PartitionRecord;
use crate::metadata::slowness::STALL_NS;
use crate::metadata_cache::MetadataCache;
use crate::{Canary, LeaderEpoch, MonoTime, NodeId, Offset, PartitionId};

/// It leaves the controller a second to store the election.
const LIFETIME_NS: u64 = PREPARATION_NS + 1_000_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Every replica but the leader stays in this one.
    Announced,
    /// Batches that were admitted earlier are still on their way to the log.
    Holding,
    /// The ISR has yet to reach this offset.
    Committing(Offset),
    Ready,
}

#[derive(Debug)]
struct Tracked {
    handover: PlannedHandover,
    stage: Stage,
    announced_at: MonoTime,
    ends_at: MonoTime,
    /// Of the leader's ISR at the last review.
    isr_end: Option<Offset>,
    is_listed: bool,
    /// It has replaced one with a hold, which lasts until the update is applied.
    inherits_hold: bool,
}

/// What [`Handovers::review`] borrows from its shard.
pub(super) struct Context<'a, F> {
    pub(super) now: MonoTime,
    pub(super) partitions: &'a Partitions,
    /// The partitions with a batch that is admitted, and not in the log yet.
    pub(super) appending: BTreeSet<Slot>,
    /// Connects to a partition's next leader. Returns whether that is done.
    pub(super) connect: F,
}

#[derive(Debug, Default)]
pub(super) struct Handovers {
    tracked: BTreeMap<PartitionId, Tracked>,
    /// Of the last update. One that has ended here does not begin again.
    known: BTreeSet<HandoverId>,
    /// Those that were ready here, and whose hold has ended by itself.
    undecided: BTreeMap<PartitionId, PlannedHandover>,
    /// A follower has last received records of a partition that this node hands over.
    progress_at: Option<MonoTime>,
    wake_at: Option<MonoTime>,
}

impl Handovers {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.tracked.is_empty() && self.undecided.is_empty()
    }

    #[inline]
    pub(super) fn needs_review(&self) -> bool {
        !self.tracked.is_empty()
    }

    pub(super) fn is_draining(&self, now: MonoTime) -> bool {
        self.progress_at.is_some_and(|at| now < at + STALL_NS)
    }

    /// Whether a successor may be elected that has only the committed records.
    pub(super) fn is_undecided(&self, id: PartitionId) -> bool {
        self.undecided.contains_key(&id) && !Canary::LapsedHoldAcknowledges.is_on()
    }

    pub(super) fn next_wake(&self) -> Option<MonoTime> {
        self.wake_at.filter(|_| self.needs_review())
    }

    /// Precedes the topics of an update. Returns the new handovers.
    pub(super) fn on_listed(&mut self, now: MonoTime, listed: Vec<PlannedHandover>) -> Vec<PlannedHandover> {
        self.tracked.values_mut().for_each(|it| it.is_listed = false);
        let known = std::mem::replace(&mut self.known, listed.iter().map(|it| it.id).collect());
        let mut new = Vec::new();
        for handover in listed {
            match self.tracked.get_mut(&handover.partition) {
                Some(it) if it.handover.id == handover.id => {
                    (it.handover, it.is_listed) = (handover, true);
                    // The controller is working through the elections of other partitions.
                    if it.stage == Stage::Ready || handover.phase == Phase::Ready {
                        it.ends_at = now + lifetime_ns();
                    }
                }
                _ if known.contains(&handover.id) => {}
                _ => new.push(handover),
            }
        }
        for handover in &new {
            let tracked = Tracked {
                handover: *handover,
                stage: Stage::Announced,
                announced_at: now,
                ends_at: now + lifetime_ns(),
                isr_end: None,
                is_listed: true,
                inherits_hold: self.holds_writes(handover.partition),
            };
            self.tracked.insert(handover.partition, tracked);
        }
        new
    }

    /// Follows the topics of an update on all shards, so that the refusal of a held write names the new leader.
    pub(super) fn on_updated(&mut self, metadata: &MetadataCache) {
        let me = metadata.node().node;
        self.undecided.retain(|id, it| {
            let epoch = metadata.partition(*id).map(|record| record.leader_epoch);
            self.known.contains(&it.id) && epoch == Some(it.epoch.0)
        });
        self.tracked.retain(|id, it| {
            it.inherits_hold = false;
            let epoch = metadata.partition(*id).map(|record| record.leader_epoch);
            it.is_listed && (epoch == Some(it.handover.epoch.0) || it.handover.successor == me)
        });
    }

    /// Advances the handovers that this node leads. Returns those that have become ready.
    pub(super) fn review(
        &mut self,
        mut cx: Context<'_, impl FnMut(PartitionId, NodeId) -> bool>,
    ) -> Vec<HandoverId> {
        self.tracked.retain(|id, it| {
            if it.stage == Stage::Ready && cx.now >= it.ends_at {
                self.undecided.insert(*id, it.handover);
            }
            let state = cx.partitions.get(id);
            cx.now < it.ends_at && !state.is_some_and(|state| has_succeeded(state, &it.handover))
        });
        let (mut ready, mut wake_at) = (Vec::new(), MonoTime::MAX);
        for (id, it) in &mut self.tracked {
            wake_at = wake_at.min(it.ends_at);
            let state = cx.partitions.get(id).filter(|_| it.stage != Stage::Ready);
            let Some((state, Ok(leader))) =
                state.map(|state| (state, state.leading(Some(it.handover.epoch))))
            else {
                continue;
            };
            let end = leader.isr_end();
            if it.isr_end.replace(end).is_some_and(|before| end > before) {
                self.progress_at = Some(cx.now);
            }
            // A voter may lack committed records, so the controller waits for the quorum to end.
            if leader.has_voters() {
                continue;
            }
            // The other followers have had as long to connect.
            if it.stage == Stage::Announced && it.handover.phase != Phase::Announced {
                match it.announced_at + NOTICE_NS {
                    at if at <= cx.now || (cx.connect)(*id, it.handover.successor) => {
                        it.stage = Stage::Holding;
                    }
                    at => wake_at = wake_at.min(at),
                }
            }
            if it.stage == Stage::Holding && !cx.appending.contains(&state.slot()) {
                it.stage = Stage::Committing(leader.accepted_end());
            }
            if let Stage::Committing(end) = it.stage
                && (leader.is_on_whole_isr(end) || Canary::HandoverSkipsCommit.is_on())
            {
                (it.stage, it.ends_at) = (Stage::Ready, cx.now + lifetime_ns());
                ready.push(it.handover.id);
            }
        }
        self.wake_at = Some(wake_at);
        ready
    }

    pub(super) fn holds_writes(&self, id: PartitionId) -> bool {
        self.tracked
            .get(&id)
            .is_some_and(|it| it.stage != Stage::Announced || it.inherits_hold)
            && !Canary::HandoverKeepsAppending.is_on()
    }

    /// Whether a hold still waits for batches that it has let in. Those may wait for their producers' earlier markers.
    pub(super) fn awaits_appends(&self, id: PartitionId) -> bool {
        self.tracked.get(&id).is_some_and(|it| it.stage == Stage::Holding)
    }

    /// The epoch that ends, if `node` is to lead the next one.
    pub(super) fn inherited_by(&self, node: NodeId, id: PartitionId) -> Option<LeaderEpoch> {
        let handover = self.tracked.get(&id)?.handover;
        (handover.successor == node).then_some(handover.epoch)
    }

    pub(super) fn to(&self, node: NodeId) -> impl Iterator<Item = PlannedHandover> {
        let all = self.tracked.values().map(|it| it.handover);
        all.filter(move |it| it.successor == node)
    }

    /// Whether `record` is the election of a leader that was ready. The logs of that ISR then have no fork.
    pub(super) fn is_completed_by(&self, state: &Partition, record: &PartitionRecord) -> bool {
        self.tracked
            .get(&state.id())
            .is_some_and(|Tracked { handover, .. }| {
                handover.phase == Phase::Ready
                    && handover.epoch == state.assigned_epoch()
                    && (record.leader, record.leader_epoch)
                        == (Some(handover.successor), handover.epoch.0 + 1)
            })
    }
}

fn lifetime_ns() -> u64 {
    if Canary::HoldNeverEnds.is_on() { u64::MAX / 2 } else { LIFETIME_NS }
}

/// Whether this node leads the next epoch, and knows all that is committed.
fn has_succeeded(state: &Partition, handover: &PlannedHandover) -> bool {
    state
        .leading(None)
        .is_ok_and(|it| it.epoch() > handover.epoch && it.is_high_watermark_current())
}
