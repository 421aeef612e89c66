//! Admin operations on their way into the store, and their effects once committed.
//!
//! An operation of several transactions writes the topic's record last. An interrupted one leaves only orphaned chunks,
//! which the next controller removes.

use std::collections::{BTreeMap, VecDeque};

use ringfence_protocol::native::{Refusal, Response, TopicCreated};

use super::balancer::Goals;
use super::changes::Item;
use super::deletion::Deletion;
use super::placement::Count;
use super::writes::{MetadataBatch, Write};
use super::{Controller, Outbox, StoredTopic, respond};
use crate::limits::tuning::{Threshold, Tuning};
use crate::metadata::records::{CHUNK, Tombstone, encode, partitions_key, topic_key};
use crate::metadata::topic::Topic;
use crate::metadata::{MetadataError, Transaction, Version};
use crate::settings::goal::warn_of_shortfall;
use crate::{NodeId, PartitionId, TopicId, WireError};

/// An admin operation that is being written to the store.
#[derive(Debug)]
pub(super) struct Job {
    /// `None` for a change that the controller makes by itself.
    call: Option<u64>,
    /// The remaining transactions and the chunks in each. The last one makes the change visible.
    rest: VecDeque<(Transaction, Vec<u32>)>,
    /// Chunks in the transaction in flight.
    in_flight: Vec<u32>,
    /// Versions of the committed chunks.
    written: BTreeMap<u32, Version>,
    finish: Finish,
}

impl Job {
    /// The topic that this job creates or changes, as it will be.
    pub(super) fn changed_topic(&self) -> Option<&Topic> {
        match &self.finish {
            Finish::Grow(topic) | Finish::Alter { topic, .. } => Some(topic),
            _ => self.new_topic(),
        }
    }

    /// The topic that this job creates.
    pub(super) fn new_topic(&self) -> Option<&Topic> {
        match &self.finish {
            Finish::Create(stored) => Some(&stored.topic),
            _ => None,
        }
    }
}

#[derive(Debug)]
pub(super) enum Finish {
    Create(Box<StoredTopic>),
    Alter {
        topic: Box<Topic>,
        /// The response waits until the brokers have applied the change.
        awaits_brokers: bool,
    },
    Grow(Box<Topic>),
    Delete {
        id: TopicId,
        tombstone: Tombstone,
    },
    /// Removes a broker.
    Forget(NodeId),
    /// Sets the cluster's replication throttle.
    Throttle(u64),
    /// Sets the balancer's goals, and removes the broker whose decommission is complete.
    Goals(Goals, Option<NodeId>),
}

impl Finish {
    /// The affected topic, if any.
    fn topic(&self) -> Option<TopicId> {
        match self {
            Finish::Create(stored) => Some(stored.topic.id),
            Finish::Alter { topic, .. } | Finish::Grow(topic) => Some(topic.id),
            Finish::Delete { id, .. } => Some(*id),
            Finish::Forget(_) | Finish::Throttle(_) | Finish::Goals(..) => None,
        }
    }
}

impl Controller {
    pub(super) fn begin(
        &mut self,
        call: impl Into<Option<u64>>,
        steps: VecDeque<(Transaction, Vec<u32>)>,
        finish: Finish,
        out: &mut Outbox,
    ) {
        if let Some(stored) = finish.topic().and_then(|id| self.topics.get_mut(&id)) {
            stored.busy = true;
        }
        let job = Job {
            call: call.into(),
            rest: steps,
            in_flight: Vec::new(),
            written: BTreeMap::new(),
            finish,
        };
        if let Some(topic) = job.changed_topic() {
            self.raise_weight_bound(topic);
        }
        self.count_pending(&job, Count::Up);
        self.next_step(job, out);
    }

    /// The partitions that a job adds count while it is written, because the next topic may be placed meanwhile.
    fn count_pending(&mut self, job: &Job, by: Count) {
        if let Some(topic) = job.changed_topic() {
            let first = self.count_of(topic.id);
            self.load.count_topic(topic, first, by);
        }
    }

    /// Commits the next transaction of an operation.
    fn next_step(&mut self, mut job: Job, out: &mut Outbox) {
        if let Some((transaction, chunks)) = job.rest.pop_front() {
            job.in_flight = chunks;
            self.writes.commit(transaction, Write::Step(Box::new(job)), out);
        }
    }

    pub(super) fn on_step(&mut self, mut job: Job, version: Version, out: &mut Outbox) {
        let chunks = std::mem::take(&mut job.in_flight);
        job.written
            .extend(chunks.into_iter().map(|chunk| (chunk, version)));
        if !job.rest.is_empty() {
            return self.next_step(job, out);
        }
        self.count_pending(&job, Count::Down);
        let Job {
            call,
            written,
            finish,
            ..
        } = job;
        let response = match finish {
            Finish::Create(mut stored) => {
                stored.chunks = written.into_values().collect();
                stored.version = version;
                Response::CreateTopic(self.on_created(*stored))
            }
            Finish::Alter {
                topic,
                awaits_brokers,
            } => {
                let id = topic.id;
                self.alterations.on_written(id, true);
                if let Some(stored) = self.topics.get_mut(&id) {
                    (stored.topic.config, stored.topic.state) = (topic.config, topic.state);
                    stored.topic.follow(self.defaults.agreed());
                    (stored.version, stored.busy) = (version, false);
                }
                self.changes.note(Item::Topic(id));
                self.mark_topic_dirty(id);
                if let Some(call) = call.filter(|_| awaits_brokers) {
                    return self.registrar.respond_when_applied(self.stepped_at, call);
                }
                Response::AlterTopic
            }
            Finish::Grow(topic) => {
                self.on_grown(*topic, written, version);
                Response::AddPartitions
            }
            Finish::Delete { id, tombstone } => {
                self.on_deleted(id, tombstone);
                Response::DeleteTopic
            }
            Finish::Forget(node) => {
                self.on_forgotten(node, out);
                Response::ForgetBroker
            }
            Finish::Goals(goals, removed) => return self.on_goals_stored(call, goals, removed, out),
            Finish::Throttle(bytes_per_second) => {
                self.on_throttled(bytes_per_second);
                Response::Throttle
            }
        };
        if let Some(call) = call {
            respond(call, response, out);
        }
    }

    fn on_created(&mut self, stored: StoredTopic) -> TopicCreated {
        let id = stored.topic.id;
        tracing::info!(topic = %stored.topic.name, %id, partitions = stored.topic.partitions.len(), "topic created");
        let created = TopicCreated {
            id,
            partitions: stored.topic.partitions.len() as u32,
            replication_factor: stored.topic.replication_factor(),
        };
        warn_of_shortfall(
            &stored.topic.name,
            created.replication_factor,
            stored.topic.state.goal,
        );
        self.add_topic(stored);
        self.mark_topic_dirty(id);
        created
    }

    /// Fails an operation that a full store rejected, and releases what it had reserved.
    pub(super) fn abort_job(&mut self, job: Job, error: &MetadataError, out: &mut Outbox) {
        self.count_pending(&job, Count::Down);
        let Job { call, finish, .. } = job;
        match &finish {
            Finish::Create(stored) => {
                self.names.remove(&stored.topic.name);
            }
            Finish::Grow(topic) => {
                // Its last chunk may have been reserved.
                self.writes.release((topic.id, self.count_of(topic.id) / CHUNK));
            }
            Finish::Delete { id, .. } => {
                self.writes.release_topic(*id);
                self.restore.on_deletion_refused(*id);
            }
            Finish::Forget(node) => self.brokers.set_removing(*node, false),
            Finish::Goals(_, removed) => {
                self.is_storing_goals = false;
                removed
                    .iter()
                    .for_each(|node| self.brokers.set_removing(*node, false));
            }
            Finish::Alter { topic, .. } => self.alterations.on_written(topic.id, false),
            Finish::Throttle(_) => {}
        }
        if let Some(stored) = finish.topic().and_then(|id| self.topics.get_mut(&id)) {
            stored.busy = false;
        }
        let refusal = Refusal::because(WireError::StorageError, error.to_string());
        if let Some(call) = call {
            respond(call, Response::Refused(refusal), out);
        }
    }

    pub(super) fn count_of(&self, id: TopicId) -> u32 {
        self.topics
            .get(&id)
            .map_or(0, |stored| stored.topic.partitions.len() as u32)
    }

    /// Marks all chunks of a topic as dirty, because the live brokers may have changed during a write.
    fn mark_topic_dirty(&mut self, id: TopicId) {
        let chunks = self
            .topics
            .get(&id)
            .map_or(0, |stored| stored.chunks.len() as u32);
        self.elections.mark_dirty((0..chunks).map(|chunk| (id, chunk)));
    }

    fn on_grown(&mut self, topic: Topic, written: BTreeMap<u32, Version>, version: Version) {
        let id = topic.id;
        let Some(stored) = self.topics.get_mut(&id) else {
            return;
        };
        let first = stored.topic.partitions.len() as u32;
        for (chunk, version) in written {
            self.writes.release((id, chunk));
            match stored.chunks.get_mut(chunk as usize) {
                Some(present) => *present = version,
                None => stored.chunks.push(version),
            }
        }
        stored
            .topic
            .partitions
            .extend(topic.partitions.into_iter().skip(first as usize));
        self.load.count_topic(&stored.topic, first, Count::Up);
        (stored.version, stored.busy) = (version, false);
        let count = stored.topic.partitions.len() as u32;
        self.changes.note(Item::Topic(id));
        for index in first..count {
            self.changes
                .note(Item::Partition(PartitionId { topic: id, index }));
        }
        self.mark_topic_dirty(id);
    }

    fn on_deleted(&mut self, id: TopicId, tombstone: Tombstone) {
        let Some(stored) = self.topics.remove(&id) else {
            return;
        };
        tracing::info!(topic = %stored.topic.name, %id, "topic deleted");
        self.names.remove(&stored.topic.name);
        self.load.count_topic(&stored.topic, 0, Count::Down);
        self.changes.forget(Item::Topic(id));
        for index in 0..stored.topic.partitions.len() as u32 {
            self.changes
                .forget(Item::Partition(PartitionId { topic: id, index }));
        }
        self.writes.release_topic(id);
        self.discard_pending(id);
        let absent_brokers = tombstone.replicas.clone().into_iter();
        let absent_brokers =
            absent_brokers.filter(|node| self.brokers.live().all(|broker| broker.info.node != *node));
        let mut deletion = Deletion::of(tombstone);
        absent_brokers.for_each(|node| deletion.on_broker_lost(node));
        self.deletions.insert(id, deletion);
        self.changes.note(Item::Deleted(id));
    }

    /// Discards the pending requests and elections of a topic's partitions.
    fn discard_pending(&mut self, id: TopicId) {
        self.elections.forget_topic(id);
        self.preferred.forget(id);
    }
}

/// Transactions that write the chunks of a topic from `first` on, and in the last one the topic's record.
pub(super) fn steps_of(
    stored: &StoredTopic,
    first: u32,
    tuning: &Tuning,
) -> VecDeque<(Transaction, Vec<u32>)> {
    let id = stored.topic.id;
    let (mut batch, mut chunks) = (MetadataBatch::new(tuning), Vec::new());
    let all = (0u32..).zip(stored.topic.partitions.chunks(CHUNK as usize));
    let (mut named, mut last) = (Vec::new(), Transaction::default());
    for (chunk, records) in all.skip(first as usize) {
        let (key, bytes) = (partitions_key(id, chunk), stored.encode_chunk(chunk, records));
        match stored.chunks.get(chunk as usize) {
            // An existing chunk must change atomically with the partition count.
            Some(version) => {
                last.guard(key.as_str(), *version);
                last.put(key, bytes);
                named.push(chunk);
            }
            None => {
                if batch.put(key, Version(0), bytes) {
                    chunks.push(Vec::new());
                }
                if let Some(part) = chunks.last_mut() {
                    part.push(chunk);
                }
            }
        }
    }
    let mut steps: VecDeque<(Transaction, Vec<u32>)> = batch.finish().into_iter().zip(chunks).collect();
    // A small topic is one transaction.
    let small = steps.back().is_some_and(|(transaction, _)| {
        !tuning.is_crossed(Threshold::InlineChunks, transaction.writes.len())
    });
    if small && let Some((only, part)) = steps.pop_back() {
        last.guards.extend(only.guards);
        last.writes.extend(only.writes);
        named.extend(part);
    }
    put_topic(&mut last, stored);
    steps.push_back((last, named));
    steps
}

pub(super) fn put_topic(transaction: &mut Transaction, stored: &StoredTopic) {
    let topic = &stored.topic;
    let key = topic_key(&topic.name);
    transaction.guard(key.as_str(), stored.version);
    transaction.put(key, encode(topic.record(stored.created_ms)));
}
