//! The controller's side of [planned handovers](crate::metadata::handovers). Losing this state costs only time.

use std::collections::{BTreeMap, BTreeSet};

use super::Context;
use super::coordinators::CoordinatorHandover;
use super::rules::RequestedElection;
use crate::controller::{ChunkId, MS, chunk_of};
use crate::metadata::handovers::{HandoverId, NOTICE_NS, PREPARATION_NS, Phase, PlannedHandover};
use crate::metadata::records::{CHUNK, PartitionRecord};
use crate::metadata::slowness::{Latencies, STALL_NS};
use crate::{Canary, LeaderEpoch, MonoTime, NodeId, PartitionId};

/// A handover stays listed this long after it is due, for the replicas that have not had the election yet.
const LISTED_NS: u64 = 1_000 * MS;

/// How long a slow leader may go without progress, before it is replaced as in a failover. This covers a commit over a slow link.
const DRAIN_NS: u64 = 1_000 * MS;
/// A slow leader is not waited for at all once its disk or its heartbeats have hung for this long.
const HANG_NS: u64 = 2 * STALL_NS;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wait {
    Preparing,
    /// Its election may be stored.
    Due,
    /// The leader did not get ready. Brokers are not told of it until the next attempt.
    Paused,
}

#[derive(Debug)]
struct Pending {
    handover: PlannedHandover,
    leader: NodeId,
    /// The request behind it, which would otherwise be used up.
    election: Option<RequestedElection>,
    /// The revision with which brokers get the announcement.
    revision: Option<u64>,
    wait: Wait,
    began_at: MonoTime,
    /// When it is announced again, became due, or ends its pause.
    turns_at: MonoTime,
    coordinator: Option<CoordinatorHandover>,
}

/// What a broker's heartbeats have shown last.
#[derive(Debug, Clone, Copy, Default)]
struct Signs {
    responsive_at: MonoTime,
    draining_at: MonoTime,
}

impl Pending {
    /// Whether the leader is evicted, and does not get its records to the followers.
    fn is_hopeless(&self, cx: &Context<'_>, signs: &BTreeMap<NodeId, Signs>) -> bool {
        let signs = signs.get(&self.leader).copied().unwrap_or_default();
        cx.brokers.is_slow(self.leader, self.handover.partition)
            && (cx.brokers.is_silent(self.leader)
                || cx.now >= signs.responsive_at + HANG_NS
                || cx.now >= self.began_at.max(signs.draining_at) + DRAIN_NS
                || Canary::EvictionSkipsDrain.is_on())
    }

    fn has_isr_heard(&self, cx: &Context<'_>) -> bool {
        let record = cx.record(self.handover.partition);
        (self.revision.zip(record)).is_some_and(|(revision, record)| {
            (record.isr.iter()).all(|node| cx.sessions.has_acknowledged(*node, revision))
        })
    }
}

/// The time makes it differ from the ids of earlier terms.
fn next_id(last: &mut HandoverId, now: MonoTime) -> HandoverId {
    *last = HandoverId(now.0.max(last.0 + 1));
    *last
}

#[derive(Debug, Default)]
pub(super) struct Handovers {
    pending: BTreeMap<PartitionId, Pending>,
    signs: BTreeMap<NodeId, Signs>,
    last_id: HandoverId,
    /// The list has changed in a way that brokers must hear of at once.
    has_news: bool,
}

impl Handovers {
    pub(super) fn on_heartbeat(
        &mut self,
        now: MonoTime,
        from: NodeId,
        ready: &BTreeSet<HandoverId>,
        latencies: &Latencies,
    ) {
        let signs = self.signs.entry(from).or_default();
        if latencies.disk.is_none_or(|nanos| nanos < HANG_NS) {
            signs.responsive_at = now;
        }
        if latencies.is_draining {
            signs.draining_at = now;
        }
        if ready.is_empty() {
            return;
        }
        for it in self.pending.values_mut() {
            if it.leader == from && it.wait == Wait::Preparing && ready.contains(&it.handover.id) {
                it.handover.phase = Phase::Ready;
            }
            if it.handover.successor == from && ready.contains(&it.handover.id) {
                it.coordinator.iter_mut().for_each(|it| it.on_loaded(from));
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
        let is_new = |it: &Pending| match it.wait {
            Wait::Paused => election.is_some(),
            // Another successor has yet to load, and brokers have yet to name it.
            Wait::Preparing => it.coordinator.is_some() && it.handover.successor != successor,
            Wait::Due => false,
        };
        if self.of(at, record).is_none_or(is_new) {
            let handover = PlannedHandover {
                id: next_id(&mut self.last_id, cx.now),
                partition: at,
                epoch: LeaderEpoch(record.leader_epoch),
                successor,
                phase: Phase::Announced,
            };
            let mut pending = Pending {
                handover,
                leader,
                election,
                revision: None,
                wait: Wait::Preparing,
                began_at: cx.now,
                turns_at: cx.now + PREPARATION_NS,
                coordinator: CoordinatorHandover::of(cx, at, leader),
            };
            if pending.is_hopeless(cx, &self.signs) {
                (pending.wait, pending.turns_at) = (Wait::Due, cx.now);
            }
            self.pending.insert(at, pending);
            self.has_news = true;
        }
        let pending = self.pending.get_mut(&at).expect("it was just announced");
        (pending.handover.successor, pending.election) = (successor, election);
        pending.wait == Wait::Due || Canary::ElectionIgnoresHandover.is_on()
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

    /// Advances the phases, and forgets the handovers that are over. Returns the chunks that must be decided again.
    pub(super) fn review(&mut self, cx: &Context<'_>) -> Vec<ChunkId> {
        let (now, mut chunks) = (cx.now, Vec::new());
        self.pending.retain(|at, it| {
            let is_current = cx.record(*at).map(|it| it.leader_epoch) == Some(it.handover.epoch.0);
            let stays = match it.wait {
                Wait::Paused => now < it.turns_at,
                _ => is_current || now < it.turns_at + LISTED_NS,
            };
            chunks.extend((!stays && is_current).then(|| chunk_of(*at)));
            // Brokers keep spare heartbeats for as long as they know of such a one.
            self.has_news |= !stays && it.handover.phase != Phase::Ready;
            stays
        });
        let patience_ms = cx.settings.handover_ms;
        for (at, it) in self
            .pending
            .iter_mut()
            .filter(|(_, it)| it.wait == Wait::Preparing)
        {
            let is_impatient = Canary::HandoverDropsBacklog.is_on() && now >= it.turns_at;
            let is_ready = it.handover.phase == Phase::Ready;
            if is_ready && it.coordinator.as_ref().is_some_and(|it| !it.may_elect(cx)) {
                continue;
            }
            if is_ready || it.is_hopeless(cx, &self.signs) || is_impatient {
                (it.wait, it.turns_at) = (Wait::Due, now);
                chunks.push(chunk_of(*at));
            } else if now >= it.began_at.after_ms(patience_ms) {
                tracing::warn!(partition = %at, leader = it.leader.0, "the leader did not get ready to hand over, and stays for now");
                (it.wait, it.turns_at, it.election) = (Wait::Paused, now.after_ms(patience_ms), None);
                self.has_news = true;
            } else if now >= it.turns_at
                && cx
                    .record(*at)
                    .is_some_and(|record| record.leader_epoch <= it.handover.epoch.0)
            {
                // A leader ends its hold unless it hears of a new one.
                it.handover.id = next_id(&mut self.last_id, now);
                (it.turns_at, self.has_news) = (now + PREPARATION_NS, true);
            } else if it.handover.phase == Phase::Announced
                && (now >= it.began_at + NOTICE_NS || it.has_isr_heard(cx))
                && (it.coordinator.as_mut()).is_none_or(|own| own.begin_hold(cx, it.handover.successor))
            {
                (it.handover.phase, self.has_news) = (Phase::Holding, true);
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
                it.coordinator.iter_mut().for_each(|it| it.on_published(revision));
            }
        }
    }

    /// Every broker needs those of coordinators, because any may be asked for one.
    pub(super) fn listed(
        &self,
        has_replica: impl Fn(&PlannedHandover) -> bool,
    ) -> impl Iterator<Item = PlannedHandover> {
        let active = self.pending.values().filter(|it| it.wait != Wait::Paused);
        let needed = active.filter(move |it| it.coordinator.is_some() || has_replica(&it.handover));
        needed.map(|it| it.handover)
    }

    pub(super) fn is_preparing(&self, at: PartitionId) -> bool {
        self.pending.get(&at).is_some_and(|it| it.wait == Wait::Preparing)
    }

    pub(super) fn is_preparing_in(&self, chunk: ChunkId) -> bool {
        let (topic, index) = (chunk.0, chunk.1 * CHUNK);
        let from = self.pending.range(PartitionId { topic, index }..);
        let mut within = from.take_while(|(at, _)| chunk_of(**at) == chunk);
        within.any(|(_, it)| it.wait == Wait::Preparing)
    }
}

#[cfg(feature = "sim")]
impl Handovers {
    pub(super) fn stop_waiting(&mut self) -> Vec<ChunkId> {
        self.pending.values_mut().for_each(|it| it.wait = Wait::Due);
        self.pending.keys().map(|at| chunk_of(*at)).collect()
    }
}
