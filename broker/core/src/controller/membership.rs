//! Brokers joining and leaving: heartbeats, new incarnations and expired sessions.

use std::collections::BTreeSet;
use std::mem::take;

use ringfence_protocol::native::{DiskId, Refusal, Response};

use super::brokers::{HeartbeatOutcome, disk_name};
use super::changes::Item;
use super::elections::comparison::is_candidate;
use super::slow_brokers::REPORT_LIFETIME_NS;
use super::takeover::Readiness;
use super::writes::Waiter;
use super::{ChunkId, Controller, Effect, Outbox, respond};
use crate::metadata::features::{self, FeatureLevel};
use crate::metadata::records::{CHUNK, PartitionRecord};
use crate::wire::{Heartbeat, Profile};
use crate::{Canary, MonoTime, NodeId, PartitionId, WireError};

impl Controller {
    pub(super) fn on_heartbeat(
        &mut self,
        now: MonoTime,
        call: u64,
        mut request: Heartbeat,
        out: &mut Outbox,
    ) {
        let node = request.broker.node;
        if self.brokers.is_superseded(&request) {
            return self.respond_with_counts(call, out);
        }
        if let Err(refusal) = self.check_sender(now, &request) {
            return respond(call, Response::Refused(refusal), out);
        }
        self.metrics.returned_brokers += u64::from(self.brokers.was_declared_dead(&request));
        match self.brokers.on_heartbeat(now, self.session_ns(), &request) {
            HeartbeatOutcome::Refused(error, why) => {
                return respond(call, Response::Refused(Refusal::because(error, why)), out);
            }
            HeartbeatOutcome::Known => {
                if request.is_unverified {
                    // The previous controller may have failed before it finished comparing these logs.
                    self.mark_replicas_unverified(node, |record| {
                        record.eligible.contains(&node)
                            || (record.leader.is_none() && is_candidate(record, node))
                    });
                }
                self.takeover
                    .on_survivor(self.brokers.has_unverified_replicas(node));
                self.on_broker_changed(node);
            }
            HeartbeatOutcome::Repeated { changed: true } => self.on_broker_changed(node),
            HeartbeatOutcome::Repeated { changed: false } => {}
            HeartbeatOutcome::New => {
                self.on_new_incarnation(node);
                if request.is_unverified {
                    tracing::info!(
                        node = node.0,
                        "no clean shutdown: its replicas lead only after catching up, or after a comparison with the other eligible ones"
                    );
                    self.mark_replicas_unverified(node, |record| record.replicas.contains(&node));
                }
            }
        }
        // What the others have requested came with a lower count, so perhaps after a rollback.
        for other in self
            .brokers
            .raise_counts(&request.counts)
            .into_iter()
            .filter(|it| *it != node)
        {
            self.elections.discard_isr_changes(other);
        }
        self.apply_profile(node, request.disk, take(&mut request.profile));
        self.elections
            .on_heartbeat(now, node, take(&mut request.isr_changes));
        self.elections.on_handover_report(now, node, &request);
        for dropped in &request.dropped {
            self.on_dropped(node, dropped);
        }
        self.brokers.on_reach(now, &mut request);
        let latencies = take(&mut request.latencies);
        self.slow_brokers
            .on_report(now, node, latencies, !self.has_taken_over());
        let (elections, mut cx) = self.elections();
        elections.on_log_reports(&mut cx, node, take(&mut request.logs));
        self.park(now, call, request, out);
    }

    /// Checks that the sender of a heartbeat may belong to this cluster.
    fn check_sender(&mut self, now: MonoTime, request: &Heartbeat) -> Result<(), Refusal> {
        let node = request.broker.node;
        if FeatureLevel::of(request.incarnation()) < FeatureLevel::OLDEST {
            let message = features::too_old(&format!("broker {node}"));
            return Err(Refusal::because(WireError::UnsupportedVersion, message));
        }
        self.check_history(now, request)?;
        if self.balancer.is_removed(node, request.disk) {
            Err(Refusal::decommissioned(node))
        } else {
            Ok(())
        }
    }

    /// Waits for the takeover, by which all witnesses have reported.
    pub(super) fn review_newcomers(&mut self, now: MonoTime) {
        if self.has_taken_over() {
            for node in self.brokers.review_newcomers(now) {
                self.changes.note(Item::Brokers);
                self.mark_broker_dirty(node);
            }
        }
    }

    /// Acts on a changed verdict. A broker that ends or restarts starts over.
    pub(super) fn review_slow_brokers(&mut self, now: MonoTime) {
        if !self.has_taken_over() {
            return;
        }
        let is_on = self
            .live
            .as_ref()
            .is_none_or(|live| live.config().evicts_slow_brokers);
        let may_be_slow = |node| is_on && self.brokers.is_alive(node) && !self.brokers.is_arriving(node);
        let is_quiet = |(node, nanos): &(NodeId, u64)| self.brokers.is_quiet_for(*node, now, *nanos);
        // One that was shutting down has just stopped.
        let witnessed = self
            .slow_brokers
            .unresponsive()
            .filter(|it| is_quiet(it) && !self.brokers.is_shutting_down(it.0))
            .map(|(node, _)| node);
        // After the takeover, only a deposed predecessor's broker can be unheard.
        let silent: Vec<_> = witnessed
            .chain(self.brokers.unheard().map(|it| it.info.node))
            .collect();
        let (before, slow) = (
            self.brokers.slow(),
            self.slow_brokers.review(now, &silent, may_be_slow),
        );
        let is_silent = |node: &NodeId| silent.contains(node) || is_quiet(&(*node, REPORT_LIFETIME_NS));
        let silent = slow.map(|it| it.node).filter(is_silent);
        if self.brokers.set_silent(silent)
            && let Some(slow) = slow
        {
            self.mark_broker_dirty(slow.node);
        }
        if slow == before {
            return;
        }
        if let Some(before) = before.filter(|before| slow.is_none_or(|it| it.node != before.node)) {
            tracing::info!(node = before.node.0, "the broker no longer counts as slow");
            self.mark_broker_dirty(before.node);
        }
        self.brokers.set_slow(slow);
        self.changes.note(Item::Brokers);
        if let Some(slow) = slow {
            tracing::warn!("{}", slow.describe());
            self.mark_broker_dirty(slow.node);
        }
    }

    /// Applies a broker's defaults and limits to all topics, if they change anything.
    fn apply_profile(&mut self, node: NodeId, disk: DiskId, profile: Profile) {
        if self.defaults.set(node, &disk_name(disk), profile) {
            self.refresh_topic_settings();
        }
    }

    pub(super) fn refresh_topic_settings(&mut self) {
        // Even without topics, the brokers' copies need the prevailing defaults.
        self.changes.note(Item::Brokers);
        for (id, stored) in &mut self.topics {
            stored.topic.follow(self.defaults.agreed());
            self.changes.note(Item::Topic(*id));
            self.elections
                .mark_dirty((0..stored.chunks.len() as u32).map(|chunk| (*id, chunk)));
        }
    }

    /// Handles a new incarnation. It is admitted only after the partitions that it led have new leader epochs and it
    /// has left every ISR for which it may lack data.
    fn on_new_incarnation(&mut self, node: NodeId) {
        let hosted = self.partitions_where(|record| record.replicas.contains(&node));
        self.elections.discard_comparisons(&hosted);
        let mut needs_epoch = hosted;
        needs_epoch.retain(|at| self.brokers.is_rewound(node) || self.brokers.has_new_drive(node, *at));
        needs_epoch.extend(self.partitions_where(|record| record.leader == Some(node)));
        self.brokers.require_new_epochs(node, needs_epoch.into_iter());
        let chunks = self.mark_broker_dirty(node);
        self.waiters.retain(|waiter| !waiter.admits(node));
        self.waiters.push(Waiter::admission(node, chunks));
    }

    /// Marks a broker's replicas of these partitions as unverified, where there are others to verify them against.
    fn mark_replicas_unverified(&mut self, node: NodeId, concerned: impl Fn(&PartitionRecord) -> bool) {
        if !Canary::CutReplicaLeads.is_on() && !Canary::LastBackLeads.is_on() {
            let partitions = self.partitions_where(|record| record.replicas.len() > 1 && concerned(record));
            self.brokers.mark_unverified(node, partitions.into_iter());
        }
    }

    fn partitions_where(&self, matches: impl Fn(&PartitionRecord) -> bool) -> Vec<PartitionId> {
        let found = self.topics().flat_map(|topic| {
            let records = (0u32..)
                .zip(&topic.partitions)
                .filter(|(_, record)| matches(record));
            records.map(|(index, _)| PartitionId {
                topic: topic.id,
                index,
            })
        });
        found.collect()
    }

    /// Handles a broker that is in session again or has reported a new state.
    pub(super) fn on_broker_changed(&mut self, node: NodeId) {
        self.changes.note(Item::Brokers);
        self.mark_broker_dirty(node);
        for (id, deletion) in &mut self.deletions {
            if deletion.on_broker_returned(node) {
                self.changes.note(Item::Deleted(*id));
            }
        }
    }

    /// Marks the chunks that involve a broker as dirty, and returns them.
    pub(super) fn mark_broker_dirty(&mut self, node: NodeId) -> BTreeSet<ChunkId> {
        let mut chunks = BTreeSet::new();
        for stored in self.topics.values() {
            for (chunk, records) in (0u32..).zip(stored.topic.partitions.chunks(CHUNK as usize)) {
                let concerned = |record: &PartitionRecord| {
                    record.replicas.contains(&node)
                        || record.leader == Some(node)
                        || record.dropping.contains(&node)
                };
                if records.iter().any(concerned) {
                    chunks.insert((stored.topic.id, chunk));
                }
            }
        }
        self.elections.mark_dirty(chunks.iter().copied());
        chunks
    }

    pub(super) fn probe(&mut self, node: NodeId, generation: u64, out: &mut Outbox) {
        if let Some(broker) = self.brokers.disconnect(node, generation) {
            out.push(Effect::Probe {
                broker: broker.clone(),
            });
        }
    }

    pub(super) fn mark_dead(&mut self, node: NodeId, generation: u64) {
        if !self.brokers.mark_dead(node, generation) {
            return;
        }
        self.metrics.lost_brokers += 1;
        self.sessions.forget(node);
        self.elections.on_broker_lost(node);
        self.waiters.retain(|waiter| !waiter.admits(node));
        self.changes.note(Item::Brokers);
        self.mark_broker_dirty(node);
        for deletion in self.deletions.values_mut() {
            deletion.on_broker_lost(node);
        }
    }

    /// Completes the takeover once it is known which brokers are alive.
    pub(super) fn try_complete_takeover(&mut self, now: MonoTime, out: &mut Outbox) {
        if self.has_taken_over() || !self.lineage.is_stored() || self.is_term_over {
            return;
        }
        match self.takeover.review(now, self.session_ns(), &self.brokers) {
            Readiness::Waiting => return,
            Readiness::Isolated => return self.resign_as_isolated(out),
            Readiness::Ready => self.takeover.complete(),
        }
        self.give_up_on_unheard(now);
        for (id, stored) in &self.topics {
            self.elections
                .mark_dirty((0..stored.chunks.len() as u32).map(|chunk| (*id, chunk)));
        }
    }

    fn give_up_on_unheard(&mut self, now: MonoTime) {
        let unheard = self
            .brokers
            .unheard()
            .map(|it| (it.info.node, it.info.generation));
        let lost = unheard.filter(|(node, _)| !self.takeover.may_have_session(now, *node));
        for (node, generation) in Vec::from_iter(lost) {
            self.mark_dead(node, generation);
        }
    }

    /// Declares brokers dead whose session has timed out, or resigns if this controller may be the one that is cut off.
    pub(super) fn expire_sessions(&mut self, now: MonoTime, out: &mut Outbox) {
        if self.has_taken_over() {
            self.give_up_on_unheard(now);
        }
        let expired = self.brokers.expired(now.saturating_sub(self.session_ns()));
        if expired.is_empty() {
            return;
        }
        if self.has_taken_over() && self.is_isolated(now) {
            self.resign_as_isolated(out);
            return;
        }
        expired
            .into_iter()
            .for_each(|(node, generation)| self.mark_dead(node, generation));
    }

    /// Whether fewer than half of the expected brokers are sending heartbeats. Brokers that are cut off together stop
    /// within one heartbeat interval of each other, so half a session timeout of silence is enough here.
    fn is_isolated(&self, now: MonoTime) -> bool {
        let since = now.saturating_sub(self.session_ns() / 2);
        self.brokers.hears_minority(since, &self.absent_brokers()) && !Canary::DecidesAlone.is_on()
    }

    /// Resigns in favor of a node that may reach more brokers.
    ///
    /// A controller that reaches only the store would otherwise move all partitions to its own broker, and writes that
    /// need two replicas would fail although the other brokers are healthy. No broker is evicted: the next term gives
    /// each a new timeout. That term proceeds with the brokers that it hears, however few, so the role does not keep
    /// rotating.
    pub(super) fn resign_as_isolated(&mut self, out: &mut Outbox) {
        self.is_term_over = true;
        let why = "no heartbeats from most brokers; resigning".to_owned();
        out.push(Effect::StandBack { why });
    }
}
