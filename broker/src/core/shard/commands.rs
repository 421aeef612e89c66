//! Commands from the control thread: role changes, replica deletion, producer ids, reports and shutdown.

use std::sync::Arc;

use ringfence_engine::epochs::EpochOf;
use ringfence_engine::error::CommandError;
use ringfence_engine::store::{PartitionView, Unread};
use ringfence_engine::types::{LeaderEpoch, Now, Offset, PartitionId, TopicId};

use super::epochs::EpochLookupWaiter;
use super::partition::{Partition, Role};
use super::replica_fetcher::LinkId;
use super::replica_repair::Piece;
use super::session::SESSION_EXPIRED;
use super::{Map, RunState, SHUTDOWN_TIMEOUT_MS, Shard, StoreCall};
use crate::core::controller::history;
use crate::core::event::{ControlCommand, Mail, Outbox, Peer, ShardEvent};
use crate::core::metadata::catalog::Topic;
use crate::core::metadata::records::PartitionRecord;
use crate::core::replica::leader::Leader;
use crate::core::replica::resync::ResyncStep;
use crate::core::stats::{METRICS, TruncationKind};
use crate::core::timeline::{Change, Truncation, TruncationCause};
use crate::protocol::error::WireError;
use crate::protocol::native::{self, NodeId, PartitionStatus, ShardStatus};

/// The token of a retry whose command has already been reported.
const NO_COMMAND: u64 = u64::MAX;

/// Control commands whose effects are not all durable yet.
#[derive(Debug, Default)]
pub(super) struct PendingCommands {
    /// By command token.
    open: Map<u64, Progress>,
    /// Deletions to retry, because a truncation of the partition was in progress.
    drops_to_retry: Vec<(u64, PartitionId)>,
    /// Epoch starts to retry, because the former follower was still truncating or the journal was full.
    epochs_to_retry: Vec<(u64, LeaderEpoch, PartitionId)>,
}

#[derive(Debug, Default)]
struct Progress {
    left: usize,
    failed: Vec<(PartitionId, CommandError)>,
}

impl Shard {
    pub(super) fn on_command(&mut self, now: Now, command: ControlCommand, out: &mut Outbox) {
        self.roles_changed |= matches!(
            command,
            ControlCommand::Topics { .. } | ControlCommand::Drop { .. } | ControlCommand::Stop
        );
        match command {
            ControlCommand::Topics { token, epoch, topics } => {
                self.serve_topics(now, token, epoch, topics, out)
            }
            ControlCommand::Drop {
                token,
                topic,
                partitions,
                forget,
            } => {
                if forget {
                    self.metadata.remove_topic(topic);
                    self.groups.topic_deleted(topic);
                    self.stats.private().events.topic_deleted(topic);
                    self.resync_guard.on_metadata(topic);
                    self.review_resyncs(now, out);
                }
                self.drop_partitions(now, token, (topic, &partitions), forget, out);
            }
            ControlCommand::Ends(partitions) => {
                for (id, start) in history::demanded_starts(&partitions) {
                    self.adopt_start(now, id, start, out);
                }
                self.report_log_ends(now, &partitions, out);
            }
            ControlCommand::Brokers { brokers, controller } => {
                self.metadata.set_controller(controller);
                self.on_brokers(brokers);
            }
            ControlCommand::Throttle(granted) => self.throttle(granted),
            ControlCommand::InSession { until } => {
                self.session_expires_at = Some(until);
                self.metadata.set_clustered();
            }
            ControlCommand::Dialed { node, shard, socket } => self.on_dialed(now, node, shard, socket, out),
            ControlCommand::ProducerIds(ids) => self.frontend.grant_producer_ids(Some(ids), out),
            ControlCommand::NoProducerIds => self.frontend.grant_producer_ids(None, out),
            ControlCommand::Answer { call, response } => self.frontend.admin_done(call, *response),
            ControlCommand::Report { token } => self.report(now, token, out),
            ControlCommand::Leave => self.in_controlled_shutdown = true,
            ControlCommand::Stop => self.begin_stop(now, out),
        }
    }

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

    fn serve_topics(
        &mut self,
        now: Now,
        token: u64,
        epoch: LeaderEpoch,
        topics: Vec<Arc<Topic>>,
        out: &mut Outbox,
    ) {
        self.commands.open.insert(token, Progress::default());
        let before = (self.stats.isr_shrinks.get(), self.stats.isr_expands.get());
        for topic in topics {
            let known = self.metadata.topic(topic.id).cloned();
            if let Some(known) = &known {
                self.record_changes(now, known, &topic);
            }
            let known = known.filter(|known| {
                (&known.name, &known.settings, &known.config) == (&topic.name, &topic.settings, &topic.config)
            });
            // Update the metadata first, so that requests rejected by the role change learn the new leader.
            self.metadata.put_topic(Arc::clone(&topic));
            self.resync_guard.on_metadata(topic.id);
            let owned: Vec<PartitionId> = self.owned(topic.id, 0..topic.partitions.len() as u32).collect();
            for id in owned {
                let at = id.index as usize;
                let same = |known: &Arc<Topic>| known.partitions.get(at) == topic.partitions.get(at);
                if !(known.as_ref().is_some_and(same) && self.is_up_to_date(id, epoch, &topic.partitions[at]))
                {
                    self.serve_partition(now, token, epoch, id, &topic, out);
                }
            }
        }
        self.review_resyncs(now, out);
        // One line per update: a lost broker changes thousands of partitions at once.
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
        self.complete_command(token, out);
    }

    /// Adds partition changes to the timeline. Every replica keeps them, because the controller that made them may
    /// fail.
    fn record_changes(&self, now: Now, before: &Topic, after: &Topic) {
        let me = self.metadata.node().node.0;
        let count = before.partitions.len().min(after.partitions.len());
        for id in self.owned(after.id, 0..count as u32) {
            let [old, new] = [before, after].map(|topic| &topic.partitions[id.index as usize]);
            if let Some(change) =
                Change::between(old, new, now.wall_ms).filter(|_| new.replicas.contains(&me))
            {
                self.stats.private().events.observed(&after.name, id, change);
            }
        }
    }

    /// Adds to the timeline that a replica is about to truncate to `to`.
    pub(super) fn record_truncation(&self, now: Now, id: PartitionId, to: Offset, cause: TruncationCause) {
        let Some(view) = self.store.view(id) else { return };
        let truncation = Truncation {
            time_ms: now.wall_ms,
            from: view.log_end.0,
            to: to.0,
            bytes: self.store.bytes_between(id, to, view.log_end),
            epoch: self.store.epoch_at(id, to).unwrap_or_default().0,
            high_watermark: view.high_watermark.0,
            leader_epoch: self
                .partitions
                .get(&id)
                .map_or(view.epoch, Partition::assigned_epoch)
                .0,
            cause,
        };
        self.stats.private().events.truncated(id, truncation);
    }

    /// Whether a partition already has the role and epoch of its record, so that an update can skip it. Most updates
    /// change one partition. Without this check, a broker that rejoins 10,000 ISRs one by one keeps all shards busy for
    /// seconds.
    fn is_up_to_date(&self, id: PartitionId, epoch: LeaderEpoch, record: &PartitionRecord) -> bool {
        let leads = record.leader == Some(self.metadata.node().node.0);
        let role = if leads { Role::Leading } else { Role::Following };
        let epoch = epoch.max(LeaderEpoch(record.leader_epoch));
        let state = self.partitions.get(&id);
        state.is_some_and(|state| (state.role(), state.assigned_epoch()) == (role, epoch))
    }

    fn serve_partition(
        &mut self,
        now: Now,
        token: u64,
        epoch: LeaderEpoch,
        id: PartitionId,
        topic: &Topic,
        out: &mut Outbox,
    ) {
        let me = self.metadata.node().node.0;
        let record = topic.partitions.get(id.index as usize);
        let Some(record) = record.filter(|record| record.replicas.contains(&me)) else {
            return;
        };
        // On a single node the boot counter is the epoch.
        let epoch = epoch.max(LeaderEpoch(record.leader_epoch));
        let role = self
            .partitions
            .get(&id)
            .map(|state| (state.role(), state.assigned_epoch()));
        match role {
            // A stale update, from a deposed controller or a slow network.
            Some((_, assigned_epoch)) if assigned_epoch > epoch => return,
            Some((Role::Dropping, _)) => return,
            Some((Role::Leading, assigned_epoch)) if assigned_epoch == epoch => {
                self.configure_log(id, topic);
                self.update_leader(now, id, record, topic, out);
                return;
            }
            Some((Role::Following, assigned_epoch))
                if assigned_epoch == epoch && record.leader != Some(me) =>
            {
                self.configure_log(id, topic);
                let follower = self
                    .partitions
                    .get_mut(&id)
                    .and_then(|state| state.follower_mut());
                if let Some(follower) = follower.filter(|f| f.partition_epoch() < record.partition_epoch) {
                    follower.update(me, record);
                    if self.in_controlled_shutdown && !record.isr.contains(&me) {
                        // Controlled shutdown: stop fetching once out of the ISR, and ignore responses still in flight.
                        self.forget_link(id);
                        self.refetch(id);
                    }
                    self.queue_fetch(id);
                }
                return;
            }
            Some(_) => {}
            None => {
                self.add_partition(id);
            }
        }
        self.configure_log(id, topic);
        if record.leader != Some(me) {
            self.follow(now, id, record, out);
            return;
        }
        self.forget_link(id);
        if let Some(state) = self.partitions.get_mut(&id) {
            state.open(epoch);
        }
        let call = self.store_calls.insert(StoreCall::Epoch {
            command: token,
            epoch,
        });
        if let Some(progress) = self.commands.open.get_mut(&token) {
            progress.left += 1;
        }
        self.store.begin_epoch(now, call, id, epoch, &mut out.disk);
    }

    /// Registers a partition with the store and applies its topic's settings.
    fn configure_log(&mut self, id: PartitionId, topic: &Topic) {
        self.store
            .create(id, &topic.name, topic.config.log(&topic.settings));
        self.store
            .set_compaction(id, topic.config.compaction(self.compaction_defaults));
        if crate::core::group::topic::limits_itself(topic) {
            self.store.lift_batch_limit(id);
        }
    }

    /// Adds a new partition and returns its slot.
    fn add_partition(&mut self, id: PartitionId) -> u32 {
        let slot = self.next_slot;
        self.partitions.insert(id, Partition::opening(slot));
        self.next_slot += 1;
        slot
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
        let moved = leader.update(now.mono, record) || altered;
        let short = !leader.has_enough();
        if leader.is_restless() {
            self.unstable_isrs.insert(id);
        }
        // Wake the followers' fetches: one that left the ISR must fetch again before it can rejoin.
        self.follower_sessions.moved(state.slot());
        self.advanced(now, id, moved, out);
        if short {
            self.fail_uncommitted(now, id, WireError::NotEnoughReplicasAfterAppend, out);
        }
    }

    /// The offsets and epoch of the local replica, for outside observers.
    #[must_use]
    pub fn view(&self, at: PartitionId) -> Option<PartitionView> {
        self.store.view(at)
    }

    /// The partitions that the store has fenced, such as those that recovery found damaged.
    #[must_use]
    pub fn suspects(&self) -> Vec<PartitionId> {
        self.store.fenced_partitions().collect()
    }

    /// Raises the log start of a replica that is about to be elected. Another replica has that start, so all below it is committed.
    fn adopt_start(&mut self, now: Now, id: PartitionId, start: Offset, out: &mut Outbox) {
        let follower = self.partitions.get(&id).and_then(Partition::follower);
        if follower.is_some_and(|follower| follower.leader().is_none())
            && self.store.view(id).is_some_and(|view| view.log_start < start)
        {
            self.store.set_high_watermark(id, start);
            let token = self.store_calls.insert(StoreCall::AdoptStart);
            self.store.set_log_start(now, token, id, start, &mut out.disk);
        }
    }

    /// Reports the replicas' log ends and epochs to the controller, for an election by log comparison.
    fn report_log_ends(&mut self, now: Now, partitions: &[PartitionId], out: &mut Outbox) {
        let mut ends = Vec::new();
        let depth = history::MAX_EPOCH_ENDS / partitions.len().max(1);
        let (me, shards) = (self.id, self.metadata.node().shards);
        for id in partitions.iter().filter(|id| id.shard(shards) == me) {
            match self.store.last_record_epoch(*id) {
                Ok(epoch) => ends.extend(history::report(&self.store, *id, epoch, depth)),
                Err(Unread) => {
                    self.read_epochs(now, *id, EpochOf::LastRecord, EpochLookupWaiter::Controller, out);
                }
            }
        }
        if !ends.is_empty() {
            out.mail.push((Peer::Control, Mail::News(ShardEvent::Ends(ends))));
        }
    }

    /// Reports a log end after the epoch of its last record was read. An unreadable epoch is reported as none, which
    /// ranks the replica last.
    pub(super) fn on_end_read(&self, id: PartitionId, out: &mut Outbox) {
        let epoch = self.store.last_record_epoch(id).ok().flatten();
        let ends = history::report(&self.store, id, epoch, 0);
        if !ends.is_empty() {
            out.mail.push((Peer::Control, Mail::News(ShardEvent::Ends(ends))));
        }
    }

    /// Counts and logs the deletion of a failed replica.
    fn record_resync(&self, now: Now, id: PartitionId) {
        let Some(view) = self.store.view(id) else { return };
        let Some(fenced) = view.fenced else { return };
        let bytes = self.store.bytes_between(id, view.log_start, view.log_end);
        tracing::info!(
            partition = %id, from = view.log_end.0, to = view.log_start.0, bytes, own_epoch = view.epoch.0, ?fenced,
            cause = TruncationKind::Suspect.name(), "deleting a failed replica for a full resync"
        );
        self.stats.cut(TruncationKind::Suspect, bytes);
        let reason = fenced.to_string();
        self.record_truncation(now, id, view.log_start, TruncationCause::Failed { reason });
    }

    fn drop_partitions(
        &mut self,
        now: Now,
        token: u64,
        (topic, partitions): (TopicId, &[u32]),
        is_topic_gone: bool,
        out: &mut Outbox,
    ) {
        let owned: Vec<PartitionId> = self.owned(topic, partitions.iter().copied()).collect();
        let (left, failed) = (owned.len(), Vec::new());
        self.commands.open.insert(token, Progress { left, failed });
        for id in owned {
            let has_failed = self.store.view(id).is_some_and(|view| view.fenced.is_some());
            let is_dropping = self
                .partitions
                .get(&id)
                .is_some_and(|state| state.role() == Role::Dropping);
            match has_failed && !is_dropping && !is_topic_gone {
                true => self.resync_guard.defer(id, token),
                false => self.begin_drop(now, token, id, out),
            }
        }
        self.complete_command(token, out);
    }

    /// Advances the deferred deletions of failed replicas.
    pub(super) fn review_resyncs(&mut self, now: Now, out: &mut Outbox) {
        for id in self.resync_guard.partitions() {
            self.review_resync(now, id, out);
        }
    }

    pub(super) fn review_resync(&mut self, now: Now, id: PartitionId, out: &mut Outbox) {
        let me = self.metadata.node().node.0;
        let topic = self.metadata.topic(id.topic);
        let record = topic.and_then(|topic| topic.partitions.get(id.index as usize));
        match self.resync_guard.poll(now, (id, me), record, self.store.view(id)) {
            ResyncStep::Wait => {}
            ResyncStep::Read { leader, offset } => {
                if let Some(broker) = self.metadata.brokers().get(&leader) {
                    let link_id = LinkId::for_verification(id, leader, broker.shards.max(1));
                    self.links.request_copy(link_id, id, Piece::from(offset));
                }
            }
            ResyncStep::Delete(commands) => {
                self.record_resync(now, id);
                for command in commands {
                    self.begin_drop(now, command, id, out);
                }
            }
            ResyncStep::Cancel(commands) => {
                for command in commands {
                    if let Some(progress) = self.commands.open.get_mut(&command) {
                        progress.left -= 1;
                    }
                    self.complete_command(command, out);
                }
            }
        }
    }

    fn begin_drop(&mut self, now: Now, command: u64, id: PartitionId, out: &mut Outbox) {
        self.fail_parked(now, id, WireError::UnknownTopicId, out);
        // Register an unknown partition too, so that it is not served while it is being deleted.
        let slot = match self.partitions.get(&id) {
            Some(state) => state.slot(),
            None => self.add_partition(id),
        };
        if let Some(state) = self.partitions.get_mut(&id) {
            state.enter(Role::Dropping);
        }
        self.wake(slot);
        self.drop_partition(now, command, id, out);
    }

    fn drop_partition(&mut self, now: Now, command: u64, id: PartitionId, out: &mut Outbox) {
        let call = self.store_calls.insert(StoreCall::Drop { command });
        self.store.drop_partition(now, call, id, &mut out.disk);
    }

    /// Retries the deletions that conflicted with a truncation.
    pub(super) fn retry_drops(&mut self, now: Now, out: &mut Outbox) {
        for (command, id) in std::mem::take(&mut self.commands.drops_to_retry) {
            self.drop_partition(now, command, id, out);
        }
    }

    /// Retries the epoch starts that conflicted with a truncation or a full journal.
    pub(super) fn retry_epochs(&mut self, now: Now, out: &mut Outbox) {
        for (command, epoch, id) in std::mem::take(&mut self.commands.epochs_to_retry) {
            let is_wanted =
                |state: &Partition| state.role() == Role::Opening && state.assigned_epoch() == epoch;
            if !self.partitions.get(&id).is_some_and(is_wanted) {
                // A later control command has superseded this epoch.
                self.on_epoch(now, command, epoch, id, Ok(()), out);
                continue;
            }
            let call = self.store_calls.insert(StoreCall::Epoch { command, epoch });
            self.store.begin_epoch(now, call, id, epoch, &mut out.disk);
        }
    }

    /// Dispatches the result of a store command.
    pub(super) fn on_done(
        &mut self,
        now: Now,
        token: u64,
        id: PartitionId,
        result: Result<(), CommandError>,
        out: &mut Outbox,
    ) {
        match self.store_calls.remove(token) {
            Some(StoreCall::Epoch { command, epoch }) => self.on_epoch(now, command, epoch, id, result, out),
            Some(StoreCall::Drop { command }) => self.on_dropped(command, id, result, out),
            Some(StoreCall::Repair { task, part }) => self.on_repaired(now, task, part, result, out),
            Some(StoreCall::AdoptStart) if result.is_ok() => self.report_log_ends(now, &[id], out),
            Some(StoreCall::Restore) => self.on_restored(now, id, &result, out),
            Some(StoreCall::Trim { task, part }) => self.on_trimmed(now, (task, part), result, out),
            Some(StoreCall::LogChange) => {
                self.on_log_changed(now, id, &result, out);
                self.retry_epochs(now, out);
            }
            _ => {}
        }
    }

    fn on_epoch(
        &mut self,
        now: Now,
        command: u64,
        epoch: LeaderEpoch,
        id: PartitionId,
        result: Result<(), CommandError>,
        out: &mut Outbox,
    ) {
        if result == Err(CommandError::Busy) {
            self.commands.epochs_to_retry.push((command, epoch, id));
            return;
        }
        let me = self.metadata.node().node.0;
        let view = self.store.view(id);
        let topic = self.metadata.topic(id.topic);
        let record = topic.and_then(|topic| topic.partitions.get(id.index as usize));
        if let Some(state) = self
            .partitions
            .get_mut(&id)
            .filter(|state| state.role() == Role::Opening && state.assigned_epoch() == epoch)
        {
            match (&result, view, topic, record) {
                (Ok(()), Some(view), Some(topic), Some(record)) => {
                    let known = state.follower().map_or(Offset(0), |own| own.high_watermark());
                    let known = match record.replicas.len() {
                        // With a single replica, every durable record is committed.
                        1 => view.durable_end,
                        _ => known.max(view.high_watermark),
                    };
                    let leader = Leader::new(epoch, view.log_end, view.durable_end, &topic.settings);
                    state.lead(leader.among(now.mono, me, record, known));
                    self.unstable_isrs.insert(id);
                }
                // The command fails now, but a retry opens the partition when space is available.
                (Err(CommandError::NoSpace), ..) => {
                    self.commands.epochs_to_retry.push((NO_COMMAND, epoch, id));
                }
                _ => state.enter(Role::Failed),
            }
        }
        if let Some(progress) = self.commands.open.get_mut(&command) {
            progress.left -= 1;
            progress.failed.extend(result.err().map(|error| (id, error)));
        }
        self.roles_changed = true;
        self.advanced(now, id, true, out);
        self.complete_command(command, out);
    }

    fn on_dropped(
        &mut self,
        command: u64,
        id: PartitionId,
        result: Result<(), CommandError>,
        out: &mut Outbox,
    ) {
        let Some(progress) = self.commands.open.get_mut(&command) else {
            return;
        };
        match result {
            Err(CommandError::Busy) => {
                self.commands.drops_to_retry.push((command, id));
                return;
            }
            Ok(()) => {
                self.partitions.remove(&id);
            }
            Err(error) => progress.failed.push((id, error)),
        }
        progress.left -= 1;
        self.complete_command(command, out);
    }

    /// Reports a command to the control thread once each of its effects is durable or has failed.
    fn complete_command(&mut self, token: u64, out: &mut Outbox) {
        if self
            .commands
            .open
            .get(&token)
            .is_none_or(|progress| progress.left > 0)
        {
            return;
        }
        if let Some(progress) = self.commands.open.remove(&token) {
            let failed = progress.failed;
            out.mail
                .push((Peer::Control, Mail::News(ShardEvent::Ordered { token, failed })));
        }
    }

    /// The reason why the shard rejects writes, or an empty string if it accepts them.
    fn refuses_writes(&self, now: Now) -> String {
        let space = &self.metadata.node().space;
        let shortage = self.store.shortage().map(|shortage| space.explain(shortage));
        match (self.store.fenced(), self.store.stalled()) {
            (Some(reason), _) => shortage.map_or(reason.to_string(), |cause| format!("{reason} ({cause})")),
            (None, Some(wait)) => {
                let seconds = wait.lasted(now.mono) / 1_000_000_000;
                format!(
                    "{} for {seconds} s; writes resume when the stall ends",
                    wait.cause
                )
            }
            (None, None) => shortage.unwrap_or_default(),
        }
    }

    fn report(&mut self, now: Now, token: u64, out: &mut Outbox) {
        self.publish(now);
        let figures = METRICS.iter().map(|metric| native::MetricValue {
            name: metric.name.to_owned(),
            value: (metric.get)(&self.stats),
        });
        let figures = figures.chain(self.follower_metrics()).collect();
        let shard = ShardStatus {
            node: self.metadata.node().node,
            shard: self.id,
            fenced: self.refuses_writes(now),
            figures,
        };
        let partitions = self
            .partitions
            .iter()
            .map(|(id, state)| self.partition_status(now, *id, state))
            .collect();
        let report = ShardEvent::Report {
            token,
            shard,
            partitions,
        };
        out.mail.push((Peer::Control, Mail::News(report)));
    }

    fn partition_status(&self, now: Now, id: PartitionId, state: &Partition) -> PartitionStatus {
        let view = self.store.view(id);
        let leader = state.leader();
        let maybe_deposed = leader.is_some_and(|leader| self.may_be_deposed(now, id, leader));
        let topic = self.metadata.topic(id.topic);
        let record = topic.and_then(|topic| topic.partitions.get(id.index as usize));
        let nodes = |ids: &[u32]| ids.iter().map(|id| NodeId(*id)).collect();
        let of_record =
            |ids: fn(&PartitionRecord) -> &[u32]| record.map_or_else(Vec::new, |it| nodes(ids(it)));
        PartitionStatus {
            partition: id,
            leader: match (state.role(), state.follower()) {
                (Role::Leading, _) => Some(self.metadata.node().node),
                (Role::Following, Some(follower)) => follower.leader().map(NodeId),
                _ => None,
            },
            leader_epoch: state.assigned_epoch(),
            partition_epoch: match (leader, state.follower()) {
                (Some(leader), _) => leader.partition_epoch(),
                (None, follower) => follower.map_or(0, |follower| follower.partition_epoch()),
            },
            shard: self.id,
            replicas: record.map_or_else(
                || vec![self.metadata.node().node],
                |record| nodes(&record.replicas),
            ),
            isr: match leader {
                Some(leader) => nodes(leader.isr()),
                None => of_record(|record| &record.isr),
            },
            eligible: of_record(|record| &record.eligible),
            unclean: record.is_some_and(|record| record.unclean),
            adding: of_record(|record| &record.adding),
            removing: of_record(|record| &record.removing),
            log_start: view.map(|view| view.log_start),
            high_watermark: leader.map(|leader| leader.high_watermark()),
            durable_end: view.map(|view| view.durable_end),
            log_end: view.map(|view| view.log_end),
            bytes: view.map_or(0, |view| {
                self.store.bytes_between(id, view.log_start, view.log_end)
            }),
            fenced: match view.and_then(|view| view.fenced) {
                Some(reason) => reason.to_string(),
                None if maybe_deposed => SESSION_EXPIRED.to_owned(),
                None => String::new(),
            },
        }
    }

    fn begin_stop(&mut self, now: Now, out: &mut Outbox) {
        if self.run_state != RunState::Running {
            return;
        }
        self.run_state = RunState::Draining;
        self.frontend.begin_stop(out);
        let fetches: Vec<_> = self.fetches.keys().copied().collect();
        for call in fetches {
            self.on_hurry(now, call, out);
        }
    }

    /// Ends draining once no request is in progress, then stops the store and closes the connections.
    pub(super) fn proceed_to_stop(&mut self, now: Now, out: &mut Outbox) {
        if self.run_state == RunState::Draining && self.tasks.len() == 0 && self.frontend.is_idle() {
            self.run_state = RunState::Stopping;
            self.store.begin_stop();
            self.abort_at = now.after_ms(SHUTDOWN_TIMEOUT_MS);
            self.frontend.close_all(false, out);
        }
    }

    /// Whether new requests are rejected because the process is shutting down.
    pub(super) fn is_stopping(&self) -> bool {
        self.run_state != RunState::Running
    }
}
