//! Deletes replicas: those of deleted topics, reassigned ones, and failed ones for a resync.

use ringfence_engine::error::CommandError;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{Now, PartitionId, TopicId};

use super::partition::Role;
use super::partitions::Slot;
use super::replica_fetcher::LinkId;
use super::replica_repair::Piece;
use super::{Shard, StoreCall};
use crate::canary::Mutant;
use crate::core::event::Outbox;
use crate::core::in_doubt::InDoubt;
use crate::core::replica::resync::ResyncStep;
use crate::core::replica::safety_stop::{Evidence, LastCommitted};
use crate::protocol::native::FetchedPartition;

/// One control command's deletion of one replica.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReplicaDeletion {
    command: u64,
    /// Tells the replica from a later one of the same partition.
    slot: Slot,
}

impl Shard {
    pub(super) fn forget_topic(&mut self, now: Now, topic: TopicId, out: &mut Outbox) {
        self.metadata.remove_topic(topic);
        self.groups.topic_deleted(topic);
        self.frontend.topic_deleted(topic);
        self.stats.events.topic_deleted(topic);
        self.resync_guard.on_metadata(topic);
        self.review_resyncs(now, out);
    }

    pub(super) fn drop_partitions(
        &mut self,
        now: Now,
        token: u64,
        (topic, partitions): (TopicId, &[u32]),
        is_topic_gone: bool,
        out: &mut Outbox,
    ) {
        let owned: Vec<PartitionId> = self.owned(topic, partitions.iter().copied()).collect();
        self.commands.begin(token, owned.len());
        for id in owned {
            let has_failed = self.store.view(id).is_some_and(|view| view.fenced.is_some());
            let is_dropping = self
                .partitions
                .get(&id)
                .is_some_and(|state| state.role() == Role::Deleting);
            match has_failed && !is_dropping && !is_topic_gone {
                true => self.resync_guard.defer(id, token),
                false => self.begin_drop(now, token, id, out),
            }
        }
        self.commands.report_if_done(token, out);
    }

    /// Advances the deferred deletions of failed replicas.
    pub(super) fn review_resyncs(&mut self, now: Now, out: &mut Outbox) {
        for id in self.resync_guard.partitions() {
            self.review_resync(now, id, out);
        }
    }

    /// The record that the leader must have before a failed replica is deleted.
    fn last_committed(&self, id: PartitionId) -> Option<LastCommitted> {
        let follower = self.partitions.get(&id)?.follower()?;
        let offset = follower.last_protected(&self.store.view(id)?)?;
        // The start of an epoch may have been lost with the records.
        let is_lost = self
            .store
            .losses(id)
            .iter()
            .any(|loss| loss.offsets.contains(&offset.0));
        Some(LastCommitted {
            offset,
            epoch: self.store.epoch_at(id, offset).filter(|_| !is_lost),
            leader_epoch: follower.epoch(),
            has_stopped: self.store.has_stopped(id),
        })
    }

    /// A failed replica does not fetch, so only its reads before a resync show that the leader lacks committed records.
    pub(super) fn compare_failed_replica(&mut self, now: Now, from: u32, part: &FetchedPartition<BufSlice>) {
        let id = part.partition;
        if self.resync_guard.on_response(now, from, part) == Some(Evidence::Lacks)
            && !self.store.has_stopped(id)
        {
            tracing::error!(
                partition = %id, leader = from,
                "the leader lacks committed records; keeping a failed replica, see 'A replica has stopped' in docs/troubleshooting.md"
            );
            self.stats.replicas_stopped.add(1);
            self.store.set_stopped(id, true);
        }
    }

    pub(super) fn review_resync(&mut self, now: Now, id: PartitionId, out: &mut Outbox) {
        let me = self.metadata.node().node.0;
        let topic = self.metadata.topic(id.topic);
        let record = topic.and_then(|topic| topic.partitions.get(id.index as usize));
        let last = self.last_committed(id);
        self.resync_guard.protect(id, last);
        match self.resync_guard.poll(now, (id, me), record, self.store.view(id)) {
            ResyncStep::Wait => {}
            ResyncStep::Read {
                leader,
                offset,
                scrub_for,
            } => {
                if let Some(broker) = self.metadata.brokers().get(&leader) {
                    let link_id = LinkId::for_verification(id, leader, broker.shards.max(1));
                    self.links
                        .queue_repair_read(link_id, id, Piece::for_verification(offset, scrub_for));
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
                    self.commands.finish_effect(command, id, Ok(()));
                    self.commands.report_if_done(command, out);
                }
            }
        }
    }

    fn begin_drop(&mut self, now: Now, command: u64, id: PartitionId, out: &mut Outbox) {
        self.fail_parked(now, id, InDoubt::ReplicaDeleted, out);
        // The deletion may have to wait for a truncation, after which the replica must not fetch again.
        self.remove_from_fetchers(id);
        // Register an unknown partition too, so that it is not served while it is being deleted.
        let slot = self.partitions.add(id);
        if let Some(state) = self.partitions.get_mut(&id) {
            state.enter(Role::Deleting);
        }
        self.wake(slot);
        self.drop_partition(now, ReplicaDeletion { command, slot }, id, out);
    }

    fn drop_partition(&mut self, now: Now, deletion: ReplicaDeletion, id: PartitionId, out: &mut Outbox) {
        let call = self.store_calls.insert(StoreCall::Drop(deletion));
        self.store.drop_partition(now, call, id, &mut out.disk);
    }

    /// False once another command has deleted the replica. The partition may have been assigned again since.
    fn still_exists(&self, deletion: ReplicaDeletion, id: PartitionId) -> bool {
        self.partitions
            .get(&id)
            .is_some_and(|state| state.slot() == deletion.slot)
            || Mutant::LateDeletionHitsSuccessor.is_on()
    }

    /// Retries the deletions that conflicted with a truncation or with another deletion.
    pub(super) fn retry_drops(&mut self, now: Now, out: &mut Outbox) {
        for (deletion, id) in std::mem::take(&mut self.drops_to_retry) {
            match self.still_exists(deletion, id) {
                true => self.drop_partition(now, deletion, id, out),
                false => self.on_dropped(deletion, id, Ok(()), out),
            }
        }
    }

    pub(super) fn on_dropped(
        &mut self,
        deletion: ReplicaDeletion,
        id: PartitionId,
        result: Result<(), CommandError>,
        out: &mut Outbox,
    ) {
        let command = deletion.command;
        if !self.commands.contains(command) {
            return;
        }
        if result == Err(CommandError::Busy) {
            self.drops_to_retry.push((deletion, id));
            return;
        }
        if result.is_ok() && self.still_exists(deletion, id) {
            self.remove_from_fetchers(id);
            self.partitions.remove(&id);
            self.diverged_tails.forget(id);
        }
        self.commands.finish_effect(command, id, result);
        self.commands.report_if_done(command, out);
    }
}
