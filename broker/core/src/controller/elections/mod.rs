//! Decides the leader, ISR and replicas of each partition.
//!
//! An event only marks the affected chunks as dirty, and leaves its request here. [`Elections::decide`] then computes a
//! chunk's new records by the pure [`rules`], so events that arrive while it is being written merge into its next write.
//!
//! | Election | When | New leader |
//! |---|---|---|
//! | Offline | The leader is lost | A live ISR member, or else an eligible replica |
//! | Preferred | The first replica has been in sync for `leader.imbalance.check.interval.seconds`, or `ringfence elect` | The first replica |
//! | Reassignment | A move removes the leader | A target replica in the ISR |
//! | Controlled shutdown | SIGTERM | Another ISR member |
//! | Shortage | The leader's shard lacks space or descriptors | An ISR member without a shortage; if there is none, the leader stays |
//! | Slow broker | The leader's broker is slow | Another ISR member |
//! | Yield | The leader asks for it: no follower reaches it, or one to which it has sent consumers is down | Another ISR member or an eligible replica; otherwise the same leader in a new epoch |
//! | Safety stop | A candidate has committed records that the leader lacks | That candidate |
//! | Unclean | `ringfence elect --type unclean`, or one session timeout after the loss if the topic allows it | The live replica that wins a comparison |
//!
//! Preferred elections, reassignments, controlled shutdowns, drains and evictions wait for a [planned handover](handovers).

mod causes;
pub(super) mod comparison;
mod coordinators;
mod decision;
mod exhaustion;
mod expansions;
mod handovers;
#[cfg(any(test, feature = "sim"))]
mod invariants;
mod quorum;
mod removals;
pub mod rules;
mod surveys;
mod survivors;
mod unreadable;

use std::collections::{BTreeMap, BTreeSet};

use self::comparison::Verdict;
pub(super) use self::decision::Decision;
use ringfence_protocol::native::ElectionKind;

use self::rules::{IsrChangeRequest, PartitionInputs, RequestedElection};
use self::surveys::{LogComparison, SurveyScope};
use super::alterations::Term;
use super::brokers::Brokers;
use super::heartbeats::Sessions;
use super::restored::RestoreState;
use super::{ChunkId, ControllerMetrics, MS, Settings, StoredTopic, chunk_of};
use crate::limits::tuning::Tuning;
use crate::metadata::handovers::PlannedHandover;
use crate::metadata::records::PartitionRecord;
use crate::settings::TopicSettings;
use crate::wire::{Heartbeat, IsrChange, IsrRequest};
use crate::{MonoTime, NodeId, PartitionId, TopicId};

/// The rest of the controller, as far as elections need it.
pub(super) struct Context<'a> {
    /// In monotonic nanoseconds.
    pub(super) now: MonoTime,
    pub(super) term: Term,
    pub(super) term_age_ns: u64,
    pub(super) settings: &'a Settings,
    pub(super) tuning: &'a Tuning,
    pub(super) topics: &'a BTreeMap<TopicId, StoredTopic>,
    pub(super) restore: &'a RestoreState,
    pub(super) brokers: &'a mut Brokers,
    pub(super) sessions: &'a mut Sessions,
    pub(super) metrics: &'a mut ControllerMetrics,
}

impl<'a> Context<'a> {
    fn record(&self, at: PartitionId) -> Option<&'a PartitionRecord> {
        self.topics
            .get(&at.topic)?
            .topic
            .partitions
            .get(at.index as usize)
    }

    fn session_ns(&self) -> u64 {
        self.settings.session_ms * MS
    }
}

/// The record that follows from the brokers' states alone.
pub(super) fn unprompted_record(
    record: &PartitionRecord,
    at: PartitionId,
    settings: &TopicSettings,
    brokers: &Brokers,
) -> PartitionRecord {
    rules::next_record(record, at, settings, brokers, &PartitionInputs::default())
}

/// What has been asked for one partition since it was last decided.
#[derive(Debug, Default)]
struct Requests {
    isr_change: Option<IsrChangeRequest>,
    election: Option<RequestedElection>,
    /// See [`ElectionKind::Truncating`].
    truncates: bool,
    /// Brokers that have deleted their replica.
    dropped: Vec<NodeId>,
    /// The target of a reassignment. An empty one cancels it.
    target: Option<Vec<NodeId>>,
    verdict: Option<Verdict>,
}

#[derive(Debug, Default)]
pub(super) struct Elections {
    /// Chunks whose records must be computed again.
    dirty: BTreeSet<ChunkId>,
    requests: BTreeMap<PartitionId, Requests>,
    log_comparisons: BTreeMap<PartitionId, LogComparison>,
    /// Leaderless partitions that may need a log comparison, and when the wait for missing replicas ends.
    leaderless: BTreeMap<PartitionId, MonoTime>,
    expansions: expansions::Expansions,
    handovers: handovers::Handovers,
    removals: removals::Removals,
    survivors: survivors::Survivors,
    quorums: quorum::Quorums,
    unreadable_leaders: unreadable::UnreadableLeaders,
}

impl Elections {
    /// The only way to add a request other than an ISR change, so that none is left in a clean chunk.
    fn request(&mut self, at: PartitionId) -> &mut Requests {
        self.dirty.insert(chunk_of(at));
        self.requests.entry(at).or_default()
    }

    pub(super) fn mark_dirty(&mut self, chunks: impl IntoIterator<Item = ChunkId>) {
        self.dirty.extend(chunks);
    }

    pub(super) fn dirty(&self) -> &BTreeSet<ChunkId> {
        &self.dirty
    }

    pub(super) fn is_dirty(&self, chunk: ChunkId) -> bool {
        self.dirty.contains(&chunk)
    }

    /// Whether a decision on the chunk is still to come.
    pub(super) fn is_pending(&self, chunk: ChunkId) -> bool {
        self.is_dirty(chunk) || self.is_surveyed(chunk) || self.survivors.is_postponed(chunk)
    }

    /// Whether a requested election waits for a leader to end its quorum.
    pub(super) fn is_deferring(&self, now: MonoTime, chunk: ChunkId) -> bool {
        self.quorums.is_deferring(now, chunk)
    }

    /// Whether an election waits for its leader to become ready.
    pub(super) fn awaits_handover(&self, at: PartitionId) -> bool {
        self.handovers.is_preparing(at)
    }

    pub(super) fn awaits_handover_in(&self, chunk: ChunkId) -> bool {
        self.handovers.is_preparing_in(chunk)
    }

    /// The planned handovers that a broker has to know of.
    pub(super) fn handovers_for<'a>(
        &self,
        node: NodeId,
        record_of: impl Fn(PartitionId) -> Option<&'a PartitionRecord>,
    ) -> Vec<PlannedHandover> {
        let has_replica = |it: &PlannedHandover| {
            record_of(it.partition)
                .is_some_and(|it| it.replicas.contains(&node) || it.dropping.contains(&node))
        };
        self.handovers.listed(has_replica).collect()
    }

    /// Calls `publish` if brokers must hear of a change of the handovers. That returns its revision.
    pub(super) fn publish_handovers(&mut self, publish: impl FnOnce() -> u64) {
        self.handovers.publish_news(publish);
    }

    pub(super) fn on_handover_report(&mut self, now: MonoTime, from: NodeId, heartbeat: &Heartbeat) {
        let (ready, latencies) = (&heartbeat.ready_handovers, &heartbeat.latencies);
        self.handovers.on_heartbeat(now, from, ready, latencies);
    }

    #[cfg(feature = "sim")]
    pub(super) fn stop_waiting_for_handovers(&mut self) {
        self.dirty.extend(self.handovers.stop_waiting());
    }

    /// Whether a reassignment has been requested, and not decided yet.
    pub(super) fn is_moving(&self, at: PartitionId) -> bool {
        self.requests.get(&at).is_some_and(|it| it.target.is_some())
    }

    pub(super) fn on_heartbeat(&mut self, now: MonoTime, from: NodeId, changes: Vec<IsrChange>) {
        self.dirty.extend(self.survivors.confirm(from));
        for change in changes {
            let at = change.partition;
            match change.request {
                IsrRequest::KeepQuorum => self.quorums.on_objection(now, at),
                _ => {
                    self.expansions.on_change(now, at);
                    self.requests.entry(at).or_default().isr_change = Some(IsrChangeRequest { from, change });
                }
            }
        }
    }

    /// Marks the chunks as dirty whose ISR changes or handovers wait no longer.
    pub(super) fn review_waits(&mut self, cx: &Context<'_>) {
        self.dirty.extend(self.handovers.review(cx));
        self.dirty.extend(self.expansions.take_due(cx, |at| {
            Some(&self.requests.get(&at)?.isr_change.as_ref()?.change)
        }));
    }

    pub(super) fn discard_isr_changes(&mut self, from: NodeId) {
        for requests in self.requests.values_mut() {
            requests.isr_change.take_if(|it| it.from == from);
        }
    }

    pub(super) fn on_broker_lost(&mut self, node: NodeId) {
        self.dirty.extend(self.survivors.release(node));
    }

    pub(super) fn on_replica_deleted(&mut self, at: PartitionId, node: NodeId) {
        self.request(at).dropped.push(node);
    }

    /// An empty target cancels the reassignment in progress.
    pub(super) fn reassign(&mut self, moves: impl IntoIterator<Item = (PartitionId, Vec<NodeId>)>) {
        for (at, target) in moves {
            self.request(at).target = Some(target);
        }
    }

    /// An automatic election, which yields to one that is already requested.
    pub(super) fn prefer_first_replica(&mut self, at: PartitionId) {
        self.request(at)
            .election
            .get_or_insert(RequestedElection::Preferred);
    }

    /// An operator's election.
    pub(super) fn elect(&mut self, cx: &mut Context<'_>, at: PartitionId, kind: ElectionKind) {
        self.dirty.insert(chunk_of(at));
        match kind {
            ElectionKind::Preferred => self.request(at).election = Some(RequestedElection::Preferred),
            ElectionKind::Unclean => self.survey(cx, at, SurveyScope::Responding),
            ElectionKind::Truncating => self.request(at).truncates = true,
        }
    }

    /// Withdraws an operator's election or reassignment.
    pub(super) fn cancel(&mut self, at: PartitionId) {
        self.log_comparisons.remove(&at);
        self.handovers.cancel(at);
        if let Some(requests) = self.requests.get_mut(&at) {
            (requests.election, requests.target) = (None, None);
        }
    }

    pub(super) fn forget_topic(&mut self, id: TopicId) {
        self.requests.retain(|at, _| at.topic != id);
        self.log_comparisons.retain(|at, _| at.topic != id);
        self.leaderless.retain(|at, _| at.topic != id);
    }
}
