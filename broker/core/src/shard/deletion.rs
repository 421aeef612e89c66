//! Deletes replicas: those of deleted topics, reassigned ones, and failed ones for a resync.

use ringfence_engine::error::CommandError;

use super::partition::Role;
use super::partitions::{Partitions, Slot};
use super::{Shard, StoreCall};
use crate::mailbox::step::Outbox;
use crate::metadata_cache::MetadataCache;
use crate::work::in_doubt::InDoubt;
use crate::{Canary, Now, PartitionId, TopicId, tier};

/// One control command's deletion of one replica.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReplicaDeletion {
    command: u64,
    /// Tells the replica from a later one of the same partition.
    slot: Slot,
}

impl Shard {
    /// Returns whether the command must wait for that. After a restart, nothing tells whether a deleted topic was tiered.
    pub(super) fn purge_bucket(&mut self, command: u64, topic: TopicId) -> bool {
        let last = self.metadata.topic(topic).map(|it| &**it);
        let purges = self.id.0 == 0
            && self.metadata.settings().tier.url.is_some()
            && last.is_none_or(|it| it.needs_tiering());
        if purges {
            self.tier.purge(topic, u32::MAX, last, Some(command));
        }
        purges
    }

    pub(super) fn forget_topic(&mut self, now: Now, topic: TopicId, out: &mut Outbox) {
        self.groups
            .topic_deleted(topic, restorable_ms(&self.metadata, topic));
        self.metadata.remove_topic(topic);
        self.tier.forget_topic(topic);
        self.frontend.topic_deleted(topic);
        self.stats.events.topic_deleted(topic);
        self.repairs.on_metadata(topic);
        self.with_repairs(now, out, |it, cx| it.review_resyncs(cx));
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
        for id in owned {
            self.commands.add_effect(token);
            let has_failed = self.store.view(id).is_some_and(|view| view.fenced.is_some());
            let is_dropping = self
                .partitions
                .get(&id)
                .is_some_and(|state| state.role() == Role::Deleting);
            if has_failed && !is_dropping && !is_topic_gone {
                self.repairs.defer_deletion(id, token);
            } else {
                self.begin_drop(now, token, id, out);
            }
        }
        self.commands.report_if_done(token, out);
    }

    pub(super) fn begin_drop(&mut self, now: Now, command: u64, id: PartitionId, out: &mut Outbox) {
        self.fail_parked(now, id, InDoubt::ReplicaDeleted, out);
        self.tier.resign(id);
        // The deletion may have to wait for a truncation, after which the replica must not fetch again.
        self.with_fetcher(now, out, |it, cx| it.detach(cx, id));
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

    /// Retries the deletions that conflicted with a truncation or with another deletion.
    pub(super) fn retry_drops(&mut self, now: Now, out: &mut Outbox) {
        for (deletion, id) in std::mem::take(&mut self.drops_to_retry) {
            if still_exists(&self.partitions, deletion, id) {
                self.drop_partition(now, deletion, id, out);
            } else {
                self.on_dropped(now, deletion, id, Ok(()), out);
            }
        }
    }

    pub(super) fn on_dropped(
        &mut self,
        now: Now,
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
        if result.is_ok() && still_exists(&self.partitions, deletion, id) {
            self.with_fetcher(now, out, |it, cx| it.on_deleted(cx, id));
            self.partitions.remove(&id);
        }
        self.commands.finish_effect(command, id, result);
        self.commands.report_if_done(command, out);
    }
}

/// How long the bucket can bring a deleted topic back.
fn restorable_ms(metadata: &MetadataCache, topic: TopicId) -> u64 {
    match metadata.topic(topic) {
        Some(last) if last.is_tiered() => tier::grace_of(metadata, last),
        Some(_) => 0,
        None => metadata.default_grace_ms(),
    }
}

/// False once another command has deleted the replica. The partition may have been assigned again since.
fn still_exists(partitions: &Partitions, deletion: ReplicaDeletion, id: PartitionId) -> bool {
    partitions
        .get(&id)
        .is_some_and(|state| state.slot() == deletion.slot)
        || Canary::LateDeletionHitsSuccessor.is_on()
}
