//! Applies topic metadata: makes each local replica a leader or a follower.

use std::sync::Arc;

use ringfence_engine::error::{CommandError, FenceReason};
use ringfence_protocol::native::Acks;
use ringfence_protocol::timeline::TruncationCause;

use super::fetcher::Fetcher;
use super::partition::{Partition, Role};
use super::partitions::Partitions;
use super::topic_updates::{TopicDelta, TopicUpdate};
use super::{Shard, StoreCall, handovers};
use crate::host::drives::ShardKind;
use crate::limits::tuning::Threshold;
use crate::mailbox::control::ShardEvent;
use crate::mailbox::step::Outbox;
use crate::metadata::handovers::PlannedHandover;
use crate::metadata::records::PartitionRecord;
use crate::metadata::topic::Topic;
use crate::metadata_cache::MetadataCache;
use crate::replica::leader::Leader;
use crate::settings::compaction::DeletionHold;
use crate::shard::timeline::{record_change, record_truncation};
use crate::tier::Reason;
use crate::work::in_doubt::InDoubt;
use crate::{Canary, LeaderEpoch, NodeId, Now, Offset, PartitionId, TopicId, WireError};

/// The token of a retry whose command has already been reported.
const NO_COMMAND: u64 = u64::MAX;

/// Whether a node lost its replica without an order to delete it, as when a copy of the metadata is merged.
fn is_displaced(node: NodeId, old: &PartitionRecord, new: &PartitionRecord) -> bool {
    old.leader_epoch < new.leader_epoch
        && old.replicas.contains(&node)
        && !new.replicas.contains(&node)
        && !new.dropping.contains(&node)
}

impl Shard {
    /// Those of a topic's `partitions` that belong to this shard.
    pub(super) fn owned(
        &self,
        topic: TopicId,
        partitions: impl Iterator<Item = u32>,
    ) -> impl Iterator<Item = PartitionId> {
        let (me, shards) = (self.id, self.metadata.node().shards);
        partitions
            .map(move |index| PartitionId { topic, index })
            .filter(move |id| id.shard(shards) == me)
    }

    /// Returns the partition if this shard leads it and the request's epoch, if any, is the current one.
    pub(super) fn leading(
        &self,
        id: PartitionId,
        epoch: Option<LeaderEpoch>,
    ) -> Result<&Partition, WireError> {
        self.partitions.leading(&self.metadata, id, epoch)
    }

    pub(super) fn apply_topic_metadata(&mut self, now: Now, mut update: TopicUpdate, out: &mut Outbox) {
        let TopicUpdate { token, epoch, .. } = update;
        // After a part of the first update, clients would be told that the other topics do not exist.
        let is_first = self.metadata.topics().next().is_none();
        let slice = self.metadata.tuning().limit(Threshold::UpdatePartitions);
        let mut budget = if is_first { usize::MAX } else { slice };
        self.roles_changed = true;
        let before = (self.stats.isr_shrinks.get(), self.stats.isr_expands.get());
        while budget > 0
            && let Some(mut delta) = update
                .current
                .take()
                .or_else(|| Some(self.begin_delta(epoch, update.topics.pop_front()?)))
        {
            for _ in 0..budget.max(slice) {
                let Some(id) = delta.left.next() else { break };
                self.apply_change(now, (token, epoch), id, &delta, out);
            }
            budget = budget.saturating_sub(delta.after.partitions.len());
            if delta.left.len() > 0 && !Canary::SlicedUpdateEndsEarly.is_on() {
                update.current = Some(delta);
                break;
            }
            self.repairs.on_metadata(delta.after.id);
            // The shards share one copy again.
            self.metadata.put_topic(delta.after);
        }
        self.topic_updates.keep(update);

        // One line per slice: a lost broker changes thousands of partitions at once.
        let shrunk = self.stats.isr_shrinks.get() - before.0;
        let expanded = self.stats.isr_expands.get() - before.1;
        if shrunk + expanded > 0 {
            tracing::info!(
                shard = self.id.0,
                shrunk,
                expanded,
                "ISR changed on partitions led here"
            );
        }
        if !self.topic_updates.is_applying() {
            self.with_repairs(now, out, |it, cx| it.review_resyncs(cx));
            self.commands.on_applied(token, out);
        }
    }

    /// Finds the partitions that a topic's update concerns. The metadata changes first, so that requests which a change of role
    /// rejects learn the new leader.
    fn begin_delta(&mut self, epoch: LeaderEpoch, after: Arc<Topic>) -> TopicDelta {
        let before = self.metadata.topic(after.id).cloned();
        let known = before.as_ref().filter(|it| it.is_same_but_for_partitions(&after));
        if known.is_none_or(|it| it.partitions.len() != after.partitions.len()) {
            self.tier.on_topic_changed(&after);
        }
        let changed = self
            .owned(after.id, 0..after.partitions.len() as u32)
            .filter(|id| {
                let record = &after.partitions[id.index as usize];
                let old = known.and_then(|it| it.partitions.get(id.index as usize));
                !(old.is_some_and(|old| old.is_same(record))
                    && is_up_to_date(&self.metadata, &self.partitions, *id, epoch, record))
            });
        let left = Vec::from_iter(changed).into_iter();
        let delta = TopicDelta { before, after, left };
        self.metadata.put_topic(
            if self
                .metadata
                .tuning()
                .is_crossed(Threshold::UpdatePartitions, delta.left.len())
            {
                delta.interim()
            } else {
                Arc::clone(&delta.after)
            },
        );

        delta
    }

    fn apply_change(
        &mut self,
        now: Now,
        (token, epoch): (u64, LeaderEpoch),
        id: PartitionId,
        delta: &TopicDelta,
        out: &mut Outbox,
    ) {
        let (topic, at) = (&delta.after, id.index as usize);
        let (old, new) = (
            delta.before.as_ref().and_then(|it| it.partitions.get(at)),
            &topic.partitions[at],
        );
        self.metadata.put_record(id, new);
        if let Some(old) = old {
            record_change(&self.metadata, &self.stats, now, &topic.name, id, [old, new]);
        }
        // An empty log must not stand in for the one on the drive.
        if self.kind != ShardKind::Owner {
            return;
        }
        if old.is_some_and(|old| is_displaced(self.metadata.node().node, old, new)) {
            self.set_aside(now, id, topic, out);
        }
        self.apply_leader_and_isr(now, token, epoch, id, topic, out);
    }

    fn apply_leader_and_isr(
        &mut self,
        now: Now,
        token: u64,
        epoch: LeaderEpoch,
        id: PartitionId,
        topic: &Topic,
        out: &mut Outbox,
    ) {
        let me = self.metadata.node().node;
        let record = topic.partitions.get(id.index as usize);
        let Some(record) = record.filter(|record| record.replicas.contains(&me)) else {
            return;
        };
        // `epoch` is the boot counter on a standalone node and 0 in a cluster, where the record's leader epoch applies.
        let epoch = epoch.max(LeaderEpoch(record.leader_epoch));
        let role = self
            .partitions
            .get(&id)
            .map(|state| (state.role(), state.assigned_epoch()));
        match role {
            // A stale update, from a deposed controller or a slow network.
            Some((_, assigned_epoch)) if assigned_epoch > epoch => return,
            Some((Role::Deleting, _)) => return,
            Some((Role::Leading, assigned_epoch)) if assigned_epoch == epoch => {
                self.configure_log(now, id, topic);
                self.tier.lead(now, topic, id, epoch, None);
                self.update_leader(now, id, record, topic, out);
                return;
            }
            Some((Role::Following, assigned_epoch))
                if assigned_epoch == epoch && record.leader != Some(me) =>
            {
                self.configure_log(now, id, topic);
                let follower = self
                    .partitions
                    .get_mut(&id)
                    .and_then(|state| state.follower_mut());
                let Some(follower) = follower else { return };
                follower.configure(&topic.settings);
                if follower.partition_epoch() < record.partition_epoch {
                    follower.update(me, record);
                    if self.in_controlled_shutdown && !record.isr.contains(&me) {
                        // Controlled shutdown: stop fetching once out of the ISR, and ignore responses still in flight.
                        self.with_fetcher(now, out, |it, cx| it.detach(cx, id));
                        self.with_fetcher(now, out, |it, cx| it.refetch(cx, &id));
                    }
                }
                self.with_fetcher(now, out, |it, cx| it.queue_fetch(cx, &id));
                return;
            }
            Some(_) => {}
            None => {
                self.partitions.add(id);
            }
        }
        self.configure_log(now, id, topic);
        if role.is_none()
            && self.store.view(id).and_then(|view| view.fenced) == Some(FenceReason::SegmentFailed)
        {
            out.send_event(ShardEvent::ReplicasFailed(vec![id]));
        }
        if record.leader != Some(me) {
            self.make_follower(now, id, record, out);
            return;
        }
        let reason = self.reason_to_wait(id, epoch, topic);
        let must_wait = reason.is_some() || self.condemned_tail(id).is_some();
        if must_wait && self.partitions.get(&id).is_some_and(|it| it.leader().is_some()) {
            self.step_down(now, id, out);
        }
        self.with_fetcher(now, out, |it, cx| it.detach(cx, id));
        if let Some(state) = self.partitions.get_mut(&id) {
            state.begin_become_leader(epoch);
        }
        if !self.tier.lead(now, topic, id, epoch, reason) {
            self.commands.add_effect(token);
            self.begin_epoch(now, token, id, epoch, out);
        } else if !self.metadata.is_clustered() && self.tier.hold(id, token) {
            // A single node serves its partitions when it says that it is ready.
            self.commands.add_effect(token);
        }
    }

    /// Why the bucket may have records that the leader of `epoch` lacks. No other leader waits for the bucket.
    fn reason_to_wait(&self, id: PartitionId, epoch: LeaderEpoch, topic: &Topic) -> Option<Reason> {
        if !topic.is_tiered() {
            // It may have been tiered since a backup.
            return (!self.partitions.get(&id)?.has_served()).then_some(Reason::Restart);
        }
        let record = &topic.partitions[id.index as usize];
        let succeeds_itself = self
            .partitions
            .get(&id)
            .and_then(Partition::leader)
            .is_some_and(|it| it.epoch().0 + 1 == epoch.0);
        let is_new = self.store.view(id).is_some_and(|view| view.log_end == Offset(0))
            && self.store.epoch_starts(id).next().is_none();
        let may_be_replaced = record.replicas.len() == 1 || topic.state.tier.restored.is_some();
        let is_unclean = record.unclean && !Canary::UncleanLeaderSkipsBucket.is_on();
        if !succeeds_itself
            && (is_unclean || (is_new && may_be_replaced) || Canary::LeaderAwaitsBucket.is_on())
        {
            return Some(Reason::Election);
        }
        let (state, span) = (self.partitions.get(&id)?, self.store.remote_span(id)?);
        let is_copy = self.tier.is_copied(span) && !state.has_served();
        let reason = if is_copy || self.store.view(id)?.log_end < span.end {
            Some(Reason::Backup)
        } else {
            (!is_new && !state.has_served()).then_some(Reason::Restart)
        };
        reason.filter(|_| !Canary::RestoredLeaderSkipsBucket.is_on())
    }

    pub(super) fn begin_verified_epoch(
        &mut self,
        now: Now,
        id: PartitionId,
        epoch: LeaderEpoch,
        command: Option<u64>,
        out: &mut Outbox,
    ) {
        self.begin_epoch(now, command.unwrap_or(NO_COMMAND), id, epoch, out);
    }

    fn begin_epoch(&mut self, now: Now, command: u64, id: PartitionId, epoch: LeaderEpoch, out: &mut Outbox) {
        let Some(from) = self.condemned_tail(id) else {
            let call = self.store_calls.insert(StoreCall::Epoch { command, epoch });
            return self.store.begin_epoch(now, call, id, epoch, &mut out.disk);
        };
        tracing::info!(partition = %id, to = from.0, "truncating the records that clients wrote into a copy");
        let context = (&self.store, &self.partitions, &*self.stats);
        record_truncation(now, context, id, from, TruncationCause::Diverged);
        let call = self
            .store_calls
            .insert(StoreCall::TailTruncation { command, epoch });
        if self.store.view(id).is_some_and(|view| from < view.log_start) {
            self.store.start_at(now, call, id, from, &mut out.disk);
        } else {
            self.store.truncate(now, call, id, from, &mut out.disk);
        }
    }

    /// Where a new leader must truncate its [tail](crate::mirror::Tails). No other candidate could bring it back.
    fn condemned_tail(&self, id: PartitionId) -> Option<Offset> {
        let topic = self.metadata.topic(id.topic)?;
        let (from, record) = (
            topic.condemned_from(id.index)?,
            topic.partitions.get(id.index as usize)?,
        );
        let is_alone = (record.isr.len() + record.eligible.len() == 1 && record.unclean)
            || (record.truncated && Canary::TruncationKeepsCandidates.is_on());
        let has_tail = self.store.view(id)?.log_end > from;
        (has_tail && (is_alone || record.replicas.len() == 1)).then_some(from)
    }

    pub(super) fn on_tail_truncated(
        &mut self,
        now: Now,
        (command, epoch): (u64, LeaderEpoch),
        id: PartitionId,
        result: Result<(), CommandError>,
        out: &mut Outbox,
    ) {
        let end = self.store.view(id).map(|view| view.log_end);
        let follower = self.partitions.get_mut(&id).and_then(Partition::follower_mut);
        if let Some((follower, end)) = follower.zip(end) {
            follower.on_truncated(end);
        }
        if result.is_err() {
            return self.complete_become_leader(now, command, epoch, id, result, out);
        }
        self.epochs_to_retry.push((command, epoch, id));
        self.retry_epochs(now, out);
    }

    /// Follows nobody, in the old epoch, so that a later assignment is a change of role.
    fn step_down(&mut self, now: Now, id: PartitionId, out: &mut Outbox) {
        let record = PartitionRecord {
            leader_epoch: self.partitions.get(&id).map_or(0, |it| it.assigned_epoch().0),
            ..PartitionRecord::without_leader(Vec::new())
        };
        self.make_follower(now, id, &record, out);
    }

    /// Applies a change to the live brokers or their shard counts.
    pub(super) fn on_brokers(
        &mut self,
        now: Now,
        brokers: Vec<ringfence_protocol::native::BrokerInfo>,
        out: &mut Outbox,
    ) {
        let brokers = brokers.into_iter().map(|broker| (broker.node, broker)).collect();
        if brokers == *self.metadata.brokers() {
            return;
        }
        self.metadata.set_brokers(now, brokers);
        if self.metadata.settings().evicts_slow_brokers {
            // The usual round trips must be known before a test injects its first fault.
            self.latency_probe.hurry();
            self.isr_check_at = self.isr_check_at.min(now.instant());
        }
        for state in self.partitions.values_mut() {
            let slot = state.slot();
            let Some(leader) = state.leader_mut() else {
                continue;
            };
            for (node, broker) in self.metadata.brokers() {
                if leader.forget_replaced_disk(*node, broker.generation) {
                    // The follower must fetch again to report its position.
                    self.follower_sessions.wake(slot);
                }
            }
        }
        self.with_fetcher(now, out, Fetcher::on_brokers);
    }

    pub(super) fn on_handovers(&mut self, now: Now, listed: &[PlannedHandover]) {
        let hosted = listed
            .iter()
            .filter(|it| self.partitions.get(&it.partition).is_some());
        for new in self.handovers.on_listed(now.instant(), hosted.copied().collect()) {
            if new.successor != self.metadata.node().node {
                self.fetcher
                    .prepare_link(&self.metadata, new.partition, new.successor);
            }
        }
    }

    #[cold]
    pub(super) fn review_handovers(&mut self, now: Now, out: &mut Outbox) {
        let appending = self.store_calls.values_mut().filter_map(|call| match call {
            StoreCall::Append(append) => Some(append.slot()),
            _ => None,
        });
        let writing = self
            .groups
            .writing()
            .chain(self.transactions.coordinator().writing());
        let coordinating = writing.filter_map(|at| Some(self.partitions.get(&at)?.slot()));
        let ready = self.handovers.review(handovers::Context {
            now: now.instant(),
            partitions: &self.partitions,
            appending: appending.chain(coordinating).collect(),
            connect: |id, node| self.fetcher.prepare_link(&self.metadata, id, node),
        });
        if !ready.is_empty() {
            out.send_event(ShardEvent::ReadyToHandOver(ready));
        }
    }

    /// Whether this replica's log was compared with the old leader's, which the new leader has just been shown to share.
    fn shares_log_with_leader(&self, id: PartitionId, record: &PartitionRecord) -> bool {
        self.partitions.get(&id).is_some_and(|state| {
            self.handovers.is_completed_by(state, record)
                && record.isr.contains(&self.metadata.node().node)
                && (state.role() == Role::Leading || state.attachment.is_fetching())
        })
    }

    fn make_follower(&mut self, now: Now, id: PartitionId, record: &PartitionRecord, out: &mut Outbox) {
        self.tier.resign(id);
        let is_compared = self.shares_log_with_leader(id, record);
        if let Some(slot) = self.with_fetcher(now, out, |it, cx| it.follow(cx, id, record)) {
            if let Some(state) = self.partitions.get_mut(slot).filter(|_| is_compared) {
                state.attachment.skip_fork_check();
            }
            // Parked producers and consumers must find the new leader.
            self.fail_parked(now, id, InDoubt::Deposed, out);
            self.wake(slot);
            self.with_fetcher(now, out, |it, cx| it.queue_fetch(cx, slot));
        }
    }

    /// Stops serving a displaced replica, and keeps its records. It is a stray from the next start on.
    fn set_aside(&mut self, now: Now, id: PartitionId, topic: &Topic, out: &mut Outbox) {
        if self
            .partitions
            .get(&id)
            .is_none_or(|it| it.role() == Role::Deleting)
        {
            return;
        }
        tracing::warn!(
            topic = topic.name,
            partition = %id,
            "a replica is no longer assigned to this broker, although it was not moved; keeping its files, which `ringfence dump` reads"
        );
        self.store.create(
            id,
            &topic.name,
            topic.settings.log(Some(DeletionHold::Unassigned)),
        );
        self.store.set_compaction(id, None);
        self.step_down(now, id, out);
    }

    /// Registers a partition with the store and applies its topic's settings.
    fn configure_log(&mut self, now: Now, id: PartitionId, topic: &Topic) {
        self.store.create(
            id,
            &topic.name,
            topic.settings.log(self.tier.deletion_hold(topic)),
        );
        if let Some(state) = self.partitions.get_mut(&id) {
            state.set_log(self.store.handle_of(id));
        }
        self.partitions.set_tiered(id, topic);
        self.store.set_tiered(
            id,
            topic
                .config
                .tier()
                .is_enabled
                .then_some(topic.state.tier.generation),
        );
        self.tier.watch(now, topic, self.store.remote_span(id));
        self.apply_retention(id, topic);
        if crate::coordinator::topic::limits_itself(topic) {
            self.store.lift_batch_limit(id);
        }
    }

    /// Gives the store a replica's retention and compaction.
    fn apply_retention(&mut self, id: PartitionId, topic: &Topic) {
        let hold = self.tier.deletion_hold(topic);
        self.store.create(id, &topic.name, topic.settings.log(hold));
        self.store.set_compaction(id, topic.settings.compaction(hold));
    }

    /// The same for all of a topic's replicas on this shard.
    pub(super) fn reapply_retention(&mut self, topic: TopicId) {
        let (Some(topic), me) = (self.metadata.topic(topic).cloned(), self.metadata.node().node) else {
            return;
        };
        for id in Vec::from_iter(self.owned(topic.id, 0..topic.partitions.len() as u32)) {
            let is_served = self
                .partitions
                .get(&id)
                .is_some_and(|it| it.role() != Role::Deleting);
            if is_served && topic.partitions[id.index as usize].replicas.contains(&me) {
                self.apply_retention(id, &topic);
            }
        }
    }

    /// Applies new settings or a new ISR within the epoch that this node already leads.
    fn update_leader(
        &mut self,
        now: Now,
        id: PartitionId,
        record: &PartitionRecord,
        topic: &Topic,
        out: &mut Outbox,
    ) {
        let Some(state) = self.partitions.get_mut(&id) else {
            return;
        };
        let Some(leader) = state.leader_mut() else { return };
        let newer = record.partition_epoch > leader.partition_epoch();
        if newer && leader.isr().iter().any(|node| !record.isr.contains(node)) {
            self.stats.isr_shrinks.add(1);
        }
        if newer && record.isr.iter().any(|node| !leader.isr().contains(node)) {
            self.stats.isr_expands.add(1);
        }
        let altered = leader.alter(&topic.settings);
        let moved = leader.update(now.instant(), record) || altered;
        let (short, ends_quorum) = (
            !leader.has_min_isr(),
            leader.has_voters() && leader.may_change_quorum(),
        );
        if leader.may_change_isr() {
            self.unstable_isrs.insert(id);
        }
        state.keep_consumers_on(&record.replicas);
        let slot = state.slot();
        // Wake the followers' fetches: one that left the ISR must fetch again before it can rejoin.
        self.follower_sessions.wake(slot);
        self.complete_parked(now, slot, moved, out);
        // Commits may wait for that.
        if ends_quorum {
            self.check_isr(now, id, out);
        }
        if short {
            self.with_produces(now, out, |produces, cx, partitions| {
                if let Some(state) = partitions.get_mut(slot) {
                    produces.fail_parked(cx, state, Acks::All, InDoubt::IsrShrank);
                }
            });
        }
    }

    /// Retries the epoch starts that conflicted with a truncation or a full journal.
    pub(super) fn retry_epochs(&mut self, now: Now, out: &mut Outbox) {
        for (command, epoch, id) in std::mem::take(&mut self.epochs_to_retry) {
            let is_wanted =
                |state: &Partition| state.role() == Role::BecomingLeader && state.assigned_epoch() == epoch;
            if !self.partitions.get(&id).is_some_and(is_wanted) {
                // A later control command has superseded this epoch.
                self.complete_become_leader(now, command, epoch, id, Ok(()), out);
                continue;
            }
            self.begin_epoch(now, command, id, epoch, out);
        }
    }

    pub(super) fn complete_become_leader(
        &mut self,
        now: Now,
        command: u64,
        epoch: LeaderEpoch,
        id: PartitionId,
        result: Result<(), CommandError>,
        out: &mut Outbox,
    ) {
        if result == Err(CommandError::Busy) {
            self.epochs_to_retry.push((command, epoch, id));
            return;
        }
        let me = self.metadata.node().node;
        let view = self.store.view(id);
        let topic = self.metadata.topic(id.topic);
        let record = topic.and_then(|topic| topic.partitions.get(id.index as usize));
        if let Some(state) = self
            .partitions
            .get_mut(&id)
            .filter(|state| state.role() == Role::BecomingLeader && state.assigned_epoch() == epoch)
        {
            match (&result, view, topic, record) {
                (Ok(()), Some(view), Some(topic), Some(record)) => {
                    let known = state.follower().map_or(Offset(0), |own| own.high_watermark());
                    let known = match record.replicas.len() {
                        // With a single replica, every durable record is committed.
                        1 => view.durable_end,
                        _ => known.max(view.high_watermark),
                    };
                    let mut leader = Leader::new(epoch, view.log_end, view.durable_end, &topic.settings);
                    if self
                        .handovers
                        .inherited_by(self.metadata.node().node, id)
                        .is_some()
                    {
                        leader.expect_writes();
                    }
                    state.lead(leader.with_replicas(now.instant(), me, record, known));
                    self.store.set_stopped(id, false);
                    self.unstable_isrs.insert(id);
                }
                // The command fails now, but a retry opens the partition when space is available.
                (Err(CommandError::NoSpace), ..) => {
                    self.epochs_to_retry.push((NO_COMMAND, epoch, id));
                }
                _ => state.enter(Role::Failed),
            }
        }
        self.commands.finish_effect(command, id, result);
        self.roles_changed = true;
        self.complete_parked(now, &id, true, out);
        self.commands.report_if_done(command, out);
    }
}

/// Whether a partition already has the role and epoch of its record, so that an update can skip it. Most updates
/// change one partition. Without this check, a broker that rejoins 10,000 ISRs one by one keeps all shards busy for
/// seconds.
fn is_up_to_date(
    metadata: &MetadataCache,
    partitions: &Partitions,
    id: PartitionId,
    epoch: LeaderEpoch,
    record: &PartitionRecord,
) -> bool {
    let me = metadata.node().node;
    if !record.replicas.contains(&me) {
        return true;
    }
    let leads = record.leader == Some(me);
    let role = if leads { Role::Leading } else { Role::Following };
    let epoch = epoch.max(LeaderEpoch(record.leader_epoch));
    let state = partitions.get(&id);
    state.is_some_and(|state| (state.role(), state.assigned_epoch()) == (role, epoch))
}
