//! The controller's side of [planned handovers](crate::metadata::handovers). Losing this state costs only time.

use std::collections::{BTreeMap, BTreeSet};

use super::Context;
use super::rules::RequestedElection;
use crate::controller::{ChunkId, MS, chunk_of};
use crate::metadata::handovers::{HandoverId, NOTICE_NS, PREPARATION_NS, Phase, PlannedHandover};
use crate::metadata::records::{CHUNK, PartitionRecord};
use crate::{Canary, LeaderEpoch, MonoTime, NodeId, PartitionId};

/// A handover stays listed this long after it is due, for the replicas that have not had the election yet.
const LISTED_NS: u64 = 1_000 * MS;

#[derive(Debug)]
struct Pending {
    handover: PlannedHandover,
    leader: NodeId,
    /// The request behind it, which would otherwise be used up.
    election: Option<RequestedElection>,
    /// The revision with which brokers get the announcement.
    revision: Option<u64>,
    holds_at: MonoTime,
    due_at: MonoTime,
    /// When the leader is replaced although it is not ready.
    deadline: MonoTime,
    /// Its election may be stored.
    is_due: bool,
}

/// The time makes it differ from the ids of earlier terms.
fn next_id(last: &mut HandoverId, now: MonoTime) -> HandoverId {
    *last = HandoverId(now.0.max(last.0 + 1));
    *last
}

#[derive(Debug, Default)]
pub(super) struct Handovers {
    pending: BTreeMap<PartitionId, Pending>,
    last_id: HandoverId,
    /// The list has changed in a way that brokers must hear of at once.
    has_news: bool,
}

impl Handovers {
    pub(super) fn on_heartbeat(&mut self, now: MonoTime, from: NodeId, ready: &BTreeSet<HandoverId>) {
        if ready.is_empty() {
            return;
        }
        for it in self.pending.values_mut() {
            if it.leader == from && !it.is_due && ready.contains(&it.handover.id) {
                (it.handover.phase, it.due_at) = (Phase::Ready, now);
            }
        }
    }

    fn of(&self, at: PartitionId, record: &PartitionRecord) -> Option<&Pending> {
        let pending = self.pending.get(&at);
        pending.filter(|it| it.handover.epoch.0 == record.leader_epoch)
    }

    pub(super) fn requested(&self, at: PartitionId, record: &PartitionRecord) -> Option<RequestedElection> {
        self.of(at, record)?.election
    }

    /// Returns whether `successor` may replace `leader` now. Otherwise the handover is announced.
    pub(super) fn permits(
        &mut self,
        cx: &Context<'_>,
        (at, record): (PartitionId, &PartitionRecord),
        [leader, successor]: [NodeId; 2],
        election: Option<RequestedElection>,
    ) -> bool {
        if self.of(at, record).is_none() {
            let now = cx.now;
            let deadline = match Canary::HandoverDropsBacklog.is_on() {
                true => now + PREPARATION_NS,
                false => now.after_ms(cx.settings.handover_ms),
            };
            let handover = PlannedHandover {
                id: next_id(&mut self.last_id, now),
                partition: at,
                epoch: LeaderEpoch(record.leader_epoch),
                successor,
                phase: Phase::Announced,
            };
            let pending = Pending {
                handover,
                leader,
                election,
                revision: None,
                holds_at: now + NOTICE_NS,
                due_at: deadline.min(now + PREPARATION_NS),
                deadline,
                is_due: deadline <= now,
            };
            self.pending.insert(at, pending);
            self.has_news = true;
        }
        let pending = self.pending.get_mut(&at).expect("it was just announced");
        (pending.handover.successor, pending.election) = (successor, election);
        pending.is_due || Canary::ElectionIgnoresHandover.is_on()
    }

    /// The partition needs no handover in its present epoch after all.
    pub(super) fn withdraw(&mut self, at: PartitionId, record: &PartitionRecord) {
        if self.of(at, record).is_some() {
            self.cancel(at);
        }
    }

    pub(super) fn cancel(&mut self, at: PartitionId) {
        self.has_news |= self.pending.remove(&at).is_some();
    }

    /// Advances the phases, and forgets the handovers that are over. Returns the chunks whose elections have become due.
    pub(super) fn review(&mut self, cx: &Context<'_>) -> Vec<ChunkId> {
        let (now, epoch_of) = (cx.now, |at| cx.record(at).map(|it| it.leader_epoch));
        self.pending.retain(|at, it| {
            let stays = now < it.due_at + LISTED_NS || epoch_of(*at) == Some(it.handover.epoch.0);
            // Brokers keep spare heartbeats for as long as they know of such a one.
            self.has_news |= !stays && it.handover.phase != Phase::Ready;
            stays
        });
        let mut chunks = Vec::new();
        for (at, it) in &mut self.pending {
            let has_heard = |node: &NodeId| {
                it.revision
                    .is_some_and(|revision| cx.sessions.has_acknowledged(*node, revision))
            };
            if it.handover.phase == Phase::Announced
                && (now >= it.holds_at
                    || cx
                        .record(*at)
                        .is_some_and(|record| record.isr.iter().all(has_heard)))
            {
                (it.handover.phase, self.has_news) = (Phase::Holding, true);
            }
            if !it.is_due && now >= it.due_at && now < it.deadline && it.handover.phase != Phase::Ready {
                // A leader ends its hold unless it hears of a new one.
                it.handover.id = next_id(&mut self.last_id, now);
                (it.due_at, self.has_news) = (it.deadline.min(now + PREPARATION_NS), true);
            }
            if !it.is_due && now >= it.due_at {
                (it.is_due, it.due_at) = (true, now);
                chunks.push(chunk_of(*at));
            }
        }
        chunks
    }

    /// Calls `publish` if there is news. That returns its revision.
    pub(super) fn publish_news(&mut self, publish: impl FnOnce() -> u64) {
        if std::mem::take(&mut self.has_news) {
            let revision = publish();
            for it in self.pending.values_mut() {
                it.revision.get_or_insert(revision);
            }
        }
    }

    pub(super) fn listed(&self) -> impl Iterator<Item = PlannedHandover> {
        self.pending.values().map(|it| it.handover)
    }

    pub(super) fn is_preparing(&self, at: PartitionId) -> bool {
        self.pending.get(&at).is_some_and(|it| !it.is_due)
    }

    pub(super) fn is_preparing_in(&self, chunk: ChunkId) -> bool {
        let (topic, index) = (chunk.0, chunk.1 * CHUNK);
        let from = self.pending.range(PartitionId { topic, index }..);
        let mut within = from.take_while(|(at, _)| chunk_of(**at) == chunk);
        within.any(|(_, it)| !it.is_due)
    }
}
