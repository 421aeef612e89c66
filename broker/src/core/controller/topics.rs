//! Admin requests: creating, growing, altering and deleting topics, elections and reassignments.
//!
//! An operation of several transactions writes the topic's record last. An interrupted one leaves only orphaned chunks,
//! which the next controller removes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{Now, PartitionId, TopicId};

use super::changes::Item;
use super::deletion::Deletion;
use super::election::{PartitionInputs, RequestedElection, next_record};
use super::placement::Placement;
use super::shortfall;
use super::unclean::SurveyScope;
use super::writes::{MetadataBatch, Waiter, Write, chunk_bytes};
use super::{ChunkId, Controller, Outbox, StoredTopic, chunk_of, respond};
use crate::core::features::FeatureLevel;
use crate::core::metadata::assignment::{check_added, check_brokers, of_new};
use crate::core::metadata::catalog::{Topic, TopicError, authorize_deletion, check_replicas};
use crate::core::metadata::records::{
    CHUNK, PartitionRecord, Tombstone, TopicRecord, encode, partitions_key, tombstone_key, topic_key,
};
use crate::core::metadata::{MetadataError, Transaction, Version};
use crate::protocol::error::WireError;
use crate::protocol::native::{
    AddPartitions, AlterTopic, CreateTopic, DeleteTopic, ElectRequest, ElectionKind, NodeId, ReassignRequest,
    Refusal, Request, Response, TopicCreated,
};
use crate::settings::compaction::Cleanup;
use crate::settings::goal::{Factors, MIN_ISR, warn_of_shortfall};
use crate::settings::{OFFSETS_TOPIC, TopicConfig, check_stored_name};

/// Fewer chunks than this share a transaction with the topic's record.
const INLINE_CHUNK_LIMIT: usize = 8;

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

#[derive(Debug)]
enum Finish {
    Create(Box<StoredTopic>),
    Alter(Box<Topic>),
    Grow(Box<Topic>),
    Delete {
        id: TopicId,
        tombstone: Tombstone,
    },
    /// Removes a broker.
    Forget(u32),
    /// Sets the cluster's replication throttle.
    Throttle(u64),
}

impl Finish {
    /// The affected topic, if any.
    fn topic(&self) -> Option<TopicId> {
        match self {
            Finish::Create(stored) => Some(stored.topic.id),
            Finish::Alter(topic) | Finish::Grow(topic) => Some(topic.id),
            Finish::Delete { id, .. } => Some(*id),
            Finish::Forget(_) | Finish::Throttle(_) => None,
        }
    }
}

/// The immediate result of an admin request.
enum Outcome {
    /// The response follows the commit.
    Started,
    /// The response is ready.
    Ready(Response<BufSlice>),
    /// A conflicting write is pending; the request is retried later.
    Busy,
}

type Result<T> = std::result::Result<T, Refusal>;

fn refuse(error: &TopicError) -> Refusal {
    error.refusal()
}

fn numbers(nodes: &[NodeId]) -> Vec<u32> {
    nodes.iter().map(|node| node.0).collect()
}

fn nodes(usable_brokers: &[(u32, &str)]) -> Vec<u32> {
    usable_brokers.iter().map(|broker| broker.0).collect()
}

impl Controller {
    /// Handles an admin request.
    pub(super) fn on_admin_request(
        &mut self,
        now: Now,
        call: u64,
        request: Request<BufSlice>,
        fresh: TopicId,
        out: &mut Outbox,
    ) {
        if !self.has_taken_over {
            // The live brokers are not known yet. A topic created now would have all replicas on the first to report.
            return self.delayed.push((call, request, fresh));
        }
        let outcome = match &request {
            Request::CreateTopic(request) => self.create(now, call, request, fresh, out),
            Request::DeleteTopic(request) => self.delete(now, call, request, out),
            Request::AlterTopic(request) => self.alter(call, request, out),
            Request::AddPartitions(request) => self.grow(call, request, out),
            Request::Elect(request) => self.elect(now, call, request),
            Request::Reassign(request) => self.reassign(call, request, out),
            Request::ListDeletions => {
                let left = self.deletions_left();
                Ok(Outcome::Ready(Response::ListDeletions(left)))
            }
            Request::ForgetBroker(request) => self.forget(call, request.node.0, out),
            Request::Throttle(request) => Ok(self.set_throttle(call, request.bytes_per_second, out)),
            other => Err(Refusal::because(
                WireError::InvalidRequest,
                format!("{} is not served by the controller", other.api().name()),
            )),
        };
        match outcome {
            Ok(Outcome::Started) => {}
            Ok(Outcome::Ready(response)) => respond(call, response, out),
            Ok(Outcome::Busy) => self.delayed.push((call, request, fresh)),
            Err(refusal) => {
                tracing::info!(error = %refusal.message, "admin request refused");
                respond(call, Response::Refused(refusal), out);
            }
        }
    }

    fn find(&self, name: &str) -> Result<&StoredTopic> {
        let id = self.names.get(name);
        let unknown = || refuse(&TopicError::Unknown(name.to_owned()));
        id.and_then(|id| self.topics.get(id)).ok_or_else(unknown)
    }

    /// Brokers that can get replicas, with their racks.
    fn usable_brokers(&self) -> Vec<(u32, &str)> {
        let live = self
            .brokers
            .live()
            .filter(|broker| !self.brokers.is_shutting_down(broker.info.node.0));
        live.map(|broker| (broker.info.node.0, broker.info.rack.as_str()))
            .collect()
    }

    /// Brokers that are unavailable but expected back. Without them, a topic created during a restart would lack a
    /// replica for good. A broker without replicas, while others have some, is taken to be decommissioned.
    pub(super) fn absent_brokers(&self) -> Vec<u32> {
        let usable_brokers = nodes(&self.usable_brokers());
        let mut absent_brokers: Vec<u32> = self
            .brokers
            .nodes()
            .filter(|node| !usable_brokers.contains(node))
            .collect();
        if !absent_brokers.is_empty() {
            let records = self.topics.values().flat_map(|stored| &stored.topic.partitions);
            let holding: BTreeSet<u32> = records.flat_map(|record| &record.replicas).copied().collect();
            absent_brokers.retain(|node| holding.is_empty() || holding.contains(node));
        }
        absent_brokers
    }

    /// How many brokers can get replicas of new partitions; 0 while none could lead them.
    fn size(&self) -> u16 {
        match self.usable_brokers().len() {
            0 => 0,
            live => (live + self.absent_brokers().len()) as u16,
        }
    }

    /// The replica placement for a topic.
    pub(super) fn placement(&self, topic: &Topic) -> Placement<'_> {
        let rack = |node| Some((node, self.brokers.get(node)?.info.rack.as_str()));
        let offline = self.absent_brokers().into_iter().filter_map(rack).collect();
        let start = usize::from(topic.id.0[0]) + usize::from(topic.id.0[15]);
        Placement::new(
            &self.usable_brokers(),
            offline,
            topic.settings.min_insync_replicas as usize,
            start,
        )
    }

    pub(super) fn factors(&self) -> Factors {
        self.defaults.factors(self.settings.replication_factor)
    }

    fn create(
        &mut self,
        now: Now,
        call: u64,
        request: &CreateTopic,
        id: TopicId,
        out: &mut Outbox,
    ) -> Result<Outcome> {
        let refused = |error: TopicError| refuse(&error);
        check_stored_name(&request.name).map_err(|error| refused(error.into()))?;
        if self.names.contains_key(&request.name) {
            return Err(refused(TopicError::Exists(request.name.clone())));
        }
        if request.name == OFFSETS_TOPIC {
            self.require(FeatureLevel::GROUPS, "consumer groups", WireError::InvalidTopic)?;
        }
        let usable_brokers = self.usable_brokers();
        let chosen = of_new(request, &nodes(&usable_brokers)).map_err(refused)?;
        let (count, factor) = chosen.unwrap_or_else(|| self.resolve_size(request));
        self.settings.limits.check_partitions(count).map_err(refused)?;
        let pairs = request
            .settings
            .iter()
            .map(|setting| (&*setting.key, &*setting.value));
        let mut config = TopicConfig::new(pairs).map_err(|error| refused(error.into()))?;
        self.check_cleanup(&config)?;
        config.goal = self.factors().shortfall(request, factor);
        self.pin_min_isr(&mut config, factor);
        let settings = config.over(self.defaults.agreed());
        self.settings.limits.check_settings(&config).map_err(refused)?;
        check_replicas(&settings, factor, self.size()).map_err(refused)?;
        if request.validate_only {
            let checked = TopicCreated {
                id: TopicId::default(),
                partitions: count,
                replication_factor: factor,
            };
            return Ok(Outcome::Ready(Response::CreateTopic(checked)));
        }
        let mut topic = Topic {
            id,
            name: request.name.clone(),
            settings,
            config,
            partitions: Vec::new(),
        };
        self.extend(&mut topic, count, factor, &request.assignment);
        let stored = StoredTopic {
            topic,
            created_ms: now.wall_ms,
            version: Version(0),
            chunks: Vec::new(),
            busy: false,
        };
        self.names.insert(request.name.clone(), id);
        let steps = steps_of(&stored, 0);
        self.begin(call, steps, Finish::Create(Box::new(stored)), out);
        Ok(Outcome::Started)
    }

    /// Refuses a feature that a registered broker lacks.
    fn require(&self, level: FeatureLevel, feature: &str, error: WireError) -> Result<()> {
        self.brokers.first_below(level).map_or(Ok(()), |node| {
            let message = format!("broker {node} runs a release without {feature}; upgrade it, or remove it with `ringfence cluster forget`");
            Err(Refusal::because(error, message))
        })
    }

    fn check_cleanup(&self, config: &TopicConfig) -> Result<()> {
        match config.cleanup() {
            Cleanup::DELETE => Ok(()),
            _ => self.require(FeatureLevel::COMPACTION, "compaction", WireError::InvalidConfig),
        }
    }

    /// The partition count and replication factor from the request, or else the defaults. A configured factor that
    /// cannot be met is refused later, except for the offsets topic, for which no client could choose another.
    fn resolve_size(&self, request: &CreateTopic) -> (u32, u16) {
        let count = match request.partitions {
            0 => self.defaults.partitions(self.settings.partitions),
            count => count,
        };
        let goal = self.factors().goal(&request.name);
        let factor = match request.replication_factor {
            0 if goal.configured == 0 || request.name == OFFSETS_TOPIC => self.size().clamp(1, goal.replicas),
            0 => goal.replicas,
            asked => asked,
        };
        (count, factor)
    }

    /// The `min.insync.replicas` of a topic that chooses none.
    pub(super) fn derived_min_isr(&self, factor: u16) -> u32 {
        let usual = if factor >= 3 { 2 } else { 1 };
        let configured = self.defaults.agreed().min_insync_replicas;
        configured.max(usual).min(u32::from(factor).max(1))
    }

    /// Stores `min.insync.replicas` with the topic, so that all brokers use the same value whatever their defaults.
    fn pin_min_isr(&self, config: &mut TopicConfig, factor: u16) {
        if config.overrides().all(|(key, _)| key != MIN_ISR) {
            config.derive_min_isr(self.derived_min_isr(factor));
        }
    }

    /// Adds partitions up to `total` and elects their leaders. Without an `assignment`, each is placed on `factor`
    /// brokers.
    fn extend(&self, topic: &mut Topic, total: u32, factor: u16, assignment: &[Vec<NodeId>]) {
        let first = topic.partitions.len() as u32;
        let placement = self.placement(topic);
        let places: Vec<Vec<u32>> = match assignment {
            [] => (first..total)
                .map(|index| placement.place(index, factor.into()))
                .collect(),
            chosen => chosen.iter().map(|replicas| numbers(replicas)).collect(),
        };
        for (index, replicas) in (first..).zip(places) {
            let at = PartitionId {
                topic: topic.id,
                index,
            };
            let unled = PartitionRecord::unled(replicas);
            let record = next_record(
                &unled,
                at,
                &topic.settings,
                &self.brokers,
                &PartitionInputs::default(),
            );
            topic.partitions.push(record);
        }
    }

    fn grow(&mut self, call: u64, request: &AddPartitions, out: &mut Outbox) -> Result<Outcome> {
        let stored = self.find(&request.name)?;
        let present = stored.topic.partitions.len() as u32;
        let id = stored.topic.id;
        self.settings
            .limits
            .check_partitions(request.total)
            .map_err(|error| refuse(&error))?;
        if request.total <= present {
            let asked = request.total;
            return Err(refuse(&TopicError::FewerPartitions { present, asked }));
        }
        let (added, factor) = (request.total - present, stored.topic.max_replica_count());
        let usable_brokers = nodes(&self.usable_brokers());
        check_replicas(&stored.topic.settings, factor, self.size())
            .and_then(|()| check_added(&request.assignment, added, factor, &usable_brokers))
            .map_err(|error| refuse(&error))?;
        if request.validate_only {
            return Ok(Outcome::Ready(Response::AddPartitions));
        }
        // A partial last chunk is rewritten to include new partitions.
        let partial = (!present.is_multiple_of(CHUNK)).then_some((id, present / CHUNK));
        if stored.busy || partial.is_some_and(|chunk| self.writes.is_writing(chunk)) {
            return Ok(Outcome::Busy);
        }
        let mut grown = stored.clone();
        self.extend(&mut grown.topic, request.total, factor, &request.assignment);
        if let Some(chunk) = partial {
            self.writes.reserve(chunk);
        }
        let steps = steps_of(&grown, present / CHUNK);
        self.begin(call, steps, Finish::Grow(Box::new(grown.topic)), out);
        Ok(Outcome::Started)
    }

    fn alter(&mut self, call: u64, request: &AlterTopic, out: &mut Outbox) -> Result<Outcome> {
        let stored = self.find(&request.name)?;
        let refused = |error: TopicError| refuse(&error);
        let mut changed = stored.clone();
        let topic = &mut changed.topic;
        for key in &request.unset {
            topic.config.unset(key).map_err(|error| refused(error.into()))?;
        }
        for setting in &request.set {
            let set = topic.config.set(&setting.key, &setting.value);
            set.map_err(|error| refused(error.into()))?;
        }
        let factor = topic.replication_factor();
        self.check_cleanup(&topic.config)?;
        self.pin_min_isr(&mut topic.config, factor);
        topic.settings = topic.config.over(self.defaults.agreed());
        self.settings
            .limits
            .check_change(&stored.topic.config, &topic.config)
            .map_err(refused)?;
        check_replicas(&topic.settings, factor, u16::MAX).map_err(refused)?;
        Ok(
            match self.store_config(Some(call), changed.topic.id, changed.topic.config, out) {
                true => Outcome::Started,
                false => Outcome::Busy,
            },
        )
    }

    /// Starts to write a topic's settings, unless another write of the topic is pending. Returns whether it started.
    pub(super) fn store_config(
        &mut self,
        call: Option<u64>,
        id: TopicId,
        config: TopicConfig,
        out: &mut Outbox,
    ) -> bool {
        let stored = &self.topics[&id];
        // The partition records must reflect the previous change first: lowering the minimum ISR clears the eligible
        // set, even if it is raised again.
        let mut chunks = (0..stored.chunks.len() as u32).map(|chunk| (id, chunk));
        if stored.busy || chunks.any(|chunk| self.dirty.contains(&chunk) || self.writes.is_writing(chunk)) {
            return false;
        }
        let (mut changed, mut transaction) = (stored.clone(), Transaction::default());
        changed.topic.config = config;
        put_topic(&mut transaction, &changed);
        let steps = VecDeque::from([(transaction, Vec::new())]);
        self.begin(call, steps, Finish::Alter(Box::new(changed.topic)), out);
        true
    }

    fn delete(&mut self, now: Now, call: u64, request: &DeleteTopic, out: &mut Outbox) -> Result<Outcome> {
        self.settings
            .limits
            .check_deletion()
            .map_err(|error| refuse(&error))?;
        let stored = self.find(&request.name)?;
        let topic = &stored.topic;
        authorize_deletion(topic).map_err(|error| refuse(&error))?;
        if request.id != TopicId::default() && request.id != topic.id {
            return Err(refuse(&TopicError::OtherId {
                name: request.name.clone(),
                wanted: request.id,
                found: topic.id,
            }));
        }
        let chunks = (0..stored.chunks.len() as u32).map(|chunk| (topic.id, chunk));
        let chunks: Vec<ChunkId> = chunks.collect();
        // The tombstone must list replicas that are just being added, and none may be added later. Otherwise their
        // files would never be deleted.
        if stored.busy || chunks.iter().any(|chunk| self.writes.is_writing(*chunk)) {
            return Ok(Outcome::Busy);
        }
        let tombstone = tombstone_of(topic, now.wall_ms);
        let id = topic.id;
        let mut transaction = Transaction::default();
        transaction.guard(topic_key(&topic.name), stored.version);
        transaction.remove(topic_key(&topic.name));
        transaction.put(tombstone_key(id), encode(&tombstone));
        chunks.into_iter().for_each(|chunk| self.writes.reserve(chunk));
        let steps = VecDeque::from([(transaction, Vec::new())]);
        self.begin(call, steps, Finish::Delete { id, tombstone }, out);
        Ok(Outcome::Started)
    }

    fn forget(&mut self, call: u64, node: u32, out: &mut Outbox) -> Result<Outcome> {
        // A pending write may assign it a replica.
        if !self.is_quiet() {
            return Ok(Outcome::Busy);
        }
        let steps = VecDeque::from([(self.forget_transaction(node)?, Vec::new())]);
        self.brokers.set_removing(node, true);
        self.begin(call, steps, Finish::Forget(node), out);
        Ok(Outcome::Started)
    }

    fn set_throttle(&mut self, call: u64, bytes_per_second: u64, out: &mut Outbox) -> Outcome {
        // Concurrent writes could commit in either order.
        if !self.is_quiet() {
            return Outcome::Busy;
        }
        let steps = VecDeque::from([(Controller::throttle_transaction(bytes_per_second), Vec::new())]);
        self.begin(call, steps, Finish::Throttle(bytes_per_second), out);
        Outcome::Started
    }

    fn begin(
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
        self.next_step(job, out);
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
        let Job {
            call,
            written,
            finish,
            ..
        } = job;
        let response = match finish {
            Finish::Create(mut stored) => {
                let id = stored.topic.id;
                stored.chunks = written.into_values().collect();
                stored.version = version;
                tracing::info!(topic = %stored.topic.name, %id, partitions = stored.topic.partitions.len(), "topic created");
                let created = TopicCreated {
                    id,
                    partitions: stored.topic.partitions.len() as u32,
                    replication_factor: stored.topic.replication_factor(),
                };
                warn_of_shortfall(
                    &stored.topic.name,
                    created.replication_factor,
                    stored.topic.config.goal,
                );
                self.add_topic(*stored);
                self.mark_topic_dirty(id);
                Response::CreateTopic(created)
            }
            Finish::Alter(topic) => {
                let id = topic.id;
                if let Some(stored) = self.topics.get_mut(&id) {
                    stored.topic.config = topic.config;
                    stored.topic.settings = stored.topic.config.over(self.defaults.agreed());
                    (stored.version, stored.busy) = (version, false);
                }
                self.changes.note(Item::Topic(id));
                self.mark_topic_dirty(id);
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
            Finish::Throttle(bytes_per_second) => {
                self.on_throttled(bytes_per_second);
                Response::Throttle
            }
        };
        if let Some(call) = call {
            respond(call, response, out);
        }
    }

    /// Fails an operation that a full store rejected, and releases what it had reserved.
    pub(super) fn abort_job(&mut self, job: Job, error: &MetadataError, out: &mut Outbox) {
        let Job { call, finish, .. } = job;
        match &finish {
            Finish::Create(stored) => {
                self.names.remove(&stored.topic.name);
            }
            Finish::Grow(topic) => {
                // Its last chunk may have been reserved.
                self.writes.release((topic.id, self.count_of(topic.id) / CHUNK));
            }
            Finish::Delete { id, .. } => self.writes.release_topic(*id),
            Finish::Forget(node) => self.brokers.set_removing(*node, false),
            Finish::Alter(_) | Finish::Throttle(_) => {}
        }
        if let Some(stored) = finish.topic().and_then(|id| self.topics.get_mut(&id)) {
            stored.busy = false;
        }
        let refusal = Refusal::because(WireError::StorageError, error.to_string());
        if let Some(call) = call {
            respond(call, Response::Refused(refusal), out);
        }
    }

    fn count_of(&self, id: TopicId) -> u32 {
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
        self.dirty.extend((0..chunks).map(|chunk| (id, chunk)));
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
        self.changes.forget(Item::Topic(id));
        for index in 0..stored.topic.partitions.len() as u32 {
            self.changes
                .forget(Item::Partition(PartitionId { topic: id, index }));
        }
        self.writes.release_topic(id);
        self.discard_pending(id);
        let absent_brokers = tombstone.replicas.clone().into_iter();
        let absent_brokers =
            absent_brokers.filter(|node| self.brokers.live().all(|broker| broker.info.node.0 != *node));
        let mut deletion = Deletion::of(tombstone);
        absent_brokers.for_each(|node| deletion.on_broker_lost(node));
        self.deletions.insert(id, deletion);
        self.changes.note(Item::Deleted(id));
    }

    /// Discards the pending requests and elections of a topic's partitions.
    fn discard_pending(&mut self, id: TopicId) {
        self.isr_requests.retain(|at, _| at.topic != id);
        self.requested_elections.retain(|at, _| at.topic != id);
        self.dropped.retain(|at, _| at.topic != id);
        self.moves.retain(|at, _| at.topic != id);
        self.surveys.retain(|at, _| at.topic != id);
        self.verdicts.retain(|at, _| at.topic != id);
        self.leaderless.retain(|at, _| at.topic != id);
        self.balance.forget(id);
    }

    /// The partitions that a request names; all when it names none.
    fn named(&self, name: &str, partitions: &[u32]) -> Result<Vec<PartitionId>> {
        let topic = &self.find(name)?.topic;
        let count = topic.partitions.len() as u32;
        if let Some(wrong) = partitions.iter().find(|index| **index >= count) {
            let message = format!("topic '{name}' has {count} partitions, no partition {wrong}");
            return Err(Refusal::because(WireError::UnknownTopicOrPartition, message));
        }
        let all = (0..count).filter(|index| partitions.is_empty() || partitions.contains(index));
        Ok(all
            .map(|index| PartitionId {
                topic: topic.id,
                index,
            })
            .collect())
    }

    fn elect(&mut self, now: Now, call: u64, request: &ElectRequest) -> Result<Outcome> {
        let partitions = self.named(&request.topic, &request.partitions)?;
        for at in &partitions {
            match request.kind {
                ElectionKind::Preferred => {
                    self.requested_elections.insert(*at, RequestedElection::Preferred);
                }
                ElectionKind::Unclean => self.survey(now.mono, *at, SurveyScope::Responding),
            }
            self.dirty.insert(chunk_of(*at));
        }
        self.waiters
            .push(Waiter::elections(call, request.kind, partitions));
        Ok(Outcome::Started)
    }

    fn reassign(&mut self, call: u64, request: &ReassignRequest, out: &mut Outbox) -> Result<Outcome> {
        let indexes: Vec<u32> = request.moves.iter().map(|wanted| wanted.partition).collect();
        if indexes.is_empty() {
            let message = "no partition is named";
            return Err(Refusal::because(WireError::InvalidRequest, message));
        }
        self.named(&request.topic, &indexes)?;
        let stored = self.find(&request.topic)?;
        // Its minimum ISR may be changing.
        if stored.busy {
            return Ok(Outcome::Busy);
        }
        let topic = &stored.topic;
        let (id, least) = (topic.id, topic.settings.min_insync_replicas as usize);
        let usable_brokers = nodes(&self.usable_brokers());
        let mut moves = Vec::new();
        for wanted in &request.moves {
            let target = numbers(&wanted.replicas);
            let record = &topic.partitions[wanted.partition as usize];
            if target.is_empty() && record.adding.is_empty() && record.removing.is_empty() {
                return Err(Refusal::of(WireError::NoReassignmentInProgress));
            }
            let copies = match target.len() {
                0 if !record.before.is_empty() => record.before.len(),
                0 => record.replicas.len() - record.adding.len(),
                copies => copies,
            };
            check_count(copies, least)?;
            // An existing replica may stay even if its broker is down.
            let able = [&usable_brokers[..], &record.replicas].concat();
            check_brokers(&wanted.replicas, &able).map_err(|error| refuse(&error))?;
            let at = PartitionId {
                topic: id,
                index: wanted.partition,
            };
            moves.push((at, target));
        }
        let reduces = |(at, target): &(PartitionId, Vec<u32>)| {
            target.len() < topic.partitions[at.index as usize].copies().into()
        };
        if moves.iter().any(reduces) && topic.config.goal != shortfall::overruled(topic) {
            // Store the goal first, or the replicas would be added again.
            let mut config = topic.config.clone();
            config.goal = shortfall::overruled(topic);
            self.store_config(None, id, config, out);
            return Ok(Outcome::Busy);
        }
        let partitions: Vec<PartitionId> = moves.iter().map(|(at, _)| *at).collect();
        self.dirty.extend(partitions.iter().map(|at| chunk_of(*at)));
        self.moves.extend(moves);
        self.waiters.push(Waiter::moves(call, partitions));
        Ok(Outcome::Started)
    }
}

/// With fewer replicas than `min.insync.replicas`, every `acks=all` write would be refused.
fn check_count(replicas: usize, least: usize) -> Result<()> {
    if replicas >= least {
        return Ok(());
    }
    let message =
        format!("{replicas} replicas would be fewer than min.insync.replicas ({least}): lower it first");
    Err(Refusal::because(WireError::InvalidReplicaAssignment, message))
}

pub(super) fn tombstone_of(topic: &Topic, deleted_ms: i64) -> Tombstone {
    let nodes = topic.partitions.iter();
    let nodes = nodes.flat_map(|record| record.replicas.iter().chain(&record.dropping));
    Tombstone {
        name: topic.name.clone(),
        partitions: topic.partitions.len() as u32,
        deleted_ms,
        replicas: nodes.copied().collect::<BTreeSet<u32>>().into_iter().collect(),
    }
}

/// Transactions that write the chunks of a topic from `first` on, and in the last one the topic's record.
pub(super) fn steps_of(stored: &StoredTopic, first: u32) -> VecDeque<(Transaction, Vec<u32>)> {
    let id = stored.topic.id;
    let (mut batch, mut chunks) = (MetadataBatch::default(), Vec::new());
    let all = (0u32..).zip(stored.topic.partitions.chunks(CHUNK as usize));
    let (mut named, mut last) = (Vec::new(), Transaction::default());
    for (chunk, records) in all.skip(first as usize) {
        let (key, bytes) = (partitions_key(id, chunk), chunk_bytes(records));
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
    let small = steps
        .back()
        .is_some_and(|(transaction, _)| transaction.writes.len() < INLINE_CHUNK_LIMIT);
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
    transaction.put(
        key,
        encode(TopicRecord {
            id: topic.id.to_string(),
            partitions: topic.partitions.len() as u32,
            settings: topic.config.clone(),
            created_ms: stored.created_ms,
        }),
    );
}
