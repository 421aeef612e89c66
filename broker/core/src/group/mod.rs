//! The group coordinator: membership and committed offsets of consumer groups.
//!
//! A group belongs to the shard that leads its partition of `__consumer_offsets`. The coordinator is sans-IO: it takes
//! requests, time and the results of log operations, and leaves responses and log operations. A response leaves only
//! when everything that it could reveal is committed in that partition.

mod account;
mod assignor;
mod classic;
mod consumer;
mod context;
mod entry;
#[cfg(any(test, feature = "sim"))]
mod invariants;
mod large_response;
mod offsets;
mod partition;
mod protocols;
mod records;
mod request;
mod share;
mod sliced;
mod stored;
#[cfg(test)]
mod tests;
mod weight;

use std::collections::BTreeMap;

use ringfence_engine::clock::Clock;

use crate::coordinator::{LogOperation, LogResult, Term, Ticket};
use crate::limits::budget::Budget;
use crate::limits::tuning::Threshold;
use crate::metadata_cache::MetadataCache;
pub(crate) use crate::settings::GroupConfig;
use crate::{GroupError, MonoTime, Now, PartitionId, TopicId};
pub(crate) use consumer::pattern::compile as compile_pattern;
pub(crate) use consumer::subscription::validate as validate_consumer_heartbeat;
use partition::OffsetsPartition;
pub(crate) use request::{
    Client, GroupCall, GroupRequest, GroupResponse, GroupResult, ShareGroupRequest, TransactionalCommit,
};

#[derive(Debug)]
pub(crate) struct GroupCoordinator {
    config: GroupConfig,
    budget: Budget,
    /// From the first event on. The partitions' clocks derive from it.
    clock: Option<Clock>,
    partitions: BTreeMap<u32, OffsetsPartition>,
    responses: Vec<(Ticket, GroupResult)>,
    /// No partition has anything to do before this.
    wake_at: Option<MonoTime>,
}

impl GroupCoordinator {
    pub(crate) fn new(config: GroupConfig, budget: Budget) -> GroupCoordinator {
        GroupCoordinator {
            config,
            budget,
            clock: None,
            partitions: BTreeMap::new(),
            responses: Vec::new(),
            wake_at: None,
        }
    }

    pub(crate) fn with_clock(self, clock: Option<Clock>) -> GroupCoordinator {
        GroupCoordinator { clock, ..self }
    }

    /// See [`Clock::direct`]. The partitions correct their times before they next look for expired offsets.
    pub(crate) fn direct_clock(&mut self, now: Now, offset_ms: i64) {
        let clock = self.clock.get_or_insert_with(|| Clock::new(now));
        clock.direct(offset_ms);
        clock.settle(now);
        for partition in self.partitions.values_mut() {
            partition.direct_clock(offset_ms);
        }
    }

    /// Coordinates exactly these partitions from now on. A new epoch discards a partition's state and loads it again.
    pub(crate) fn lead(&mut self, terms: &[Term], max_batch_bytes: usize) {
        self.partitions.retain(|_, partition| {
            let stays = terms.contains(&partition.term());
            if !stays {
                partition.fail_waiting(GroupError::NOT_COORDINATOR, &mut self.responses);
            }
            stays
        });
        for term in terms {
            let load = || OffsetsPartition::new(*term, max_batch_bytes, &self.budget);
            self.partitions
                .entry(term.partition.index)
                .or_insert_with(load)
                .set_max_batch_bytes(max_batch_bytes);
            self.wake_at = Some(MonoTime::ZERO);
        }
    }

    /// Stops the timers of the partitions that are being handed over, and restarts the others'.
    pub(crate) fn freeze(
        &mut self,
        now: Now,
        metadata: &MetadataCache,
        is_held: impl Fn(PartitionId) -> bool,
    ) {
        for partition in self.partitions.values_mut() {
            let is_held = is_held(partition.term().partition);
            if is_held != partition.is_frozen() {
                let clock = self.clock.get_or_insert_with(|| Clock::new(now));
                let env = partition.env(now, clock, metadata, &self.config);
                partition.set_frozen(env, is_held);
                self.wake_at = Some(MonoTime::ZERO);
            }
        }
    }

    pub(crate) fn is_loading(&self, at: PartitionId) -> bool {
        let partition = self.partitions.get(&at.index);
        partition.is_some_and(|it| it.term().partition == at && it.is_loading())
    }

    /// The partitions with changes that are on their way to a commit.
    pub(crate) fn writing(&self) -> impl Iterator<Item = PartitionId> {
        let writing = self.partitions.values().filter(|it| it.is_writing());
        writing.map(|it| it.term().partition)
    }

    /// Takes a request; its ticket gets exactly one response.
    pub(crate) fn handle(&mut self, now: Now, metadata: &MetadataCache, ticket: Ticket, call: GroupCall) {
        let Some(partition) = self.partitions.get_mut(&call.partition.index) else {
            return self.refuse(ticket);
        };
        let clock = self.clock.get_or_insert_with(|| Clock::new(now));
        let env = partition.env(now, clock, metadata, &self.config);
        partition.handle(env, ticket, call, &mut self.responses);
        self.wake_at = self.wake_at.into_iter().chain(partition.next_wake()).min();
    }

    /// Sends the client to look for the coordinator again.
    pub(crate) fn refuse(&mut self, ticket: Ticket) {
        self.responses.push((ticket, Err(GroupError::NOT_COORDINATOR)));
    }

    /// Removes the offsets of a topic. They apply again if it returns under its id within `grace_ms`.
    pub(crate) fn topic_deleted(&mut self, topic: TopicId, grace_ms: u64) {
        for partition in self.partitions.values_mut() {
            partition.topic_deleted(topic, grace_ms);
            self.wake_at = Some(MonoTime::ZERO);
        }
    }

    /// When [`Self::poll`] has work, in monotonic nanoseconds.
    pub(crate) fn next_wake(&self) -> Option<MonoTime> {
        self.wake_at
    }

    /// Fires timers and returns the log operations to run. Called once per loop turn, so that its requests share a batch.
    pub(crate) fn poll(&mut self, now: Now, metadata: &MetadataCache) -> Vec<(Term, LogOperation)> {
        let is_due = |wake: Option<MonoTime>| wake.is_some_and(|wake| wake <= now.instant());
        let mut operations = Vec::new();
        let clock = self.clock.get_or_insert_with(|| Clock::new(now));
        if clock.observe(now).is_some() {
            self.partitions
                .values_mut()
                .for_each(|partition| partition.clock_stepped(now));
        }
        clock.settle(now);
        if !is_due(self.wake_at) {
            return operations;
        }
        let mut room = metadata.tuning().limit(Threshold::SweptGroups);
        for partition in self
            .partitions
            .values_mut()
            .filter(|partition| is_due(partition.next_wake()))
        {
            let (term, env) = (
                partition.term(),
                partition.env(now, clock, metadata, &self.config),
            );
            operations.extend(
                partition
                    .poll(env, &mut room, &mut self.responses)
                    .map(|operation| (term, operation)),
            );
        }
        self.wake_at = self
            .partitions
            .values()
            .filter_map(OffsetsPartition::next_wake)
            .min();
        operations
    }

    /// Takes the result of a log operation.
    pub(crate) fn complete(&mut self, now: Now, metadata: &MetadataCache, term: Term, result: LogResult) {
        let partition = self.partitions.get_mut(&term.partition.index);
        if let Some(partition) = partition.filter(|partition| partition.term() == term) {
            let clock = self.clock.get_or_insert_with(|| Clock::new(now));
            let env = partition.env(now, clock, metadata, &self.config);
            partition.complete(env, result, &mut self.responses);
            self.wake_at = self.wake_at.into_iter().chain(partition.next_wake()).min();
        }
    }

    /// Whether offsets or a marker of this producer are on their way into the partition.
    pub(crate) fn is_writing_for(&self, at: PartitionId, producer_id: i64) -> bool {
        let partition = self.partitions.get(&at.index);
        partition.is_some_and(|it| it.term().partition == at && it.is_writing_for(producer_id))
    }

    pub(crate) fn group_count(&self) -> usize {
        self.partitions.values().map(OffsetsPartition::group_count).sum()
    }

    pub(crate) fn has_responses(&self) -> bool {
        !self.responses.is_empty()
    }

    pub(crate) fn take_responses(&mut self) -> Vec<(Ticket, GroupResult)> {
        std::mem::take(&mut self.responses)
    }
}
