//! Admin requests about topics: creating, growing, altering and deleting them.

use std::cell::LazyCell;
use std::collections::{BTreeSet, VecDeque};

use ringfence_protocol::native::{AddPartitions, CreateTopic, DeleteTopic, Response, TopicCreated};

use super::admin::{Outcome, Result, nodes, refuse};
use super::elections::unprompted_record;
use super::jobs::{Finish, put_topic, steps_of};
use super::move_history::MoveHistory;
use super::placement::{BrokerShape, Candidate, Count, Load, Placement};
use super::restored::distinct_epoch;
use super::writes::Write;
use super::{ChunkId, Controller, Outbox, StoredTopic, min_isr};
use crate::metadata::records::{CHUNK, PartitionRecord, Tombstone, encode, tombstone_key, topic_key};
use crate::metadata::topic::Topic;
use crate::metadata::topic::command::{Alteration, Creation};
use crate::metadata::topic::rules::{Capacity, NewTopic, TopicRules};
use crate::metadata::topic_memory::{TopicBudget, TopicShape};
use crate::metadata::validation::{TopicError, authorize_deletion};
use crate::metadata::{Transaction, Version};
use crate::settings::goal::{Factors, MIN_ISR, ReplicaGoal};
use crate::settings::tier::{self, TierSupport};
use crate::settings::{Aspect, Inherited, TopicConfig};
use crate::{Canary, NodeId, Now, PartitionId, TopicId};

const AWAITED_KEYS: [&str; 8] = [
    tier::ENABLE,
    MIN_ISR,
    "durability",
    "retention.ms",
    "retention.bytes",
    "cleanup.policy",
    "min.compaction.lag.ms",
    "delete.retention.ms",
];

impl Controller {
    /// The placement of further replicas of a topic.
    pub(super) fn placement(&self, topic: &Topic) -> Placement<'_> {
        Placement::new(
            topic.id,
            &self.candidates(nodes(&self.usable_brokers())),
            self.candidates(self.absent_brokers()),
            topic.settings.min_insync_replicas as usize,
        )
    }

    /// Recounts all partitions if the brokers have changed. Otherwise the load has followed each change.
    pub(super) fn refresh_load(&mut self) {
        let shape = |node: NodeId| {
            let broker = self.brokers.get(node)?;
            Some(BrokerShape {
                node,
                shards: broker.info.shards,
                drives: broker.drives.count(),
            })
        };
        let shapes: Vec<_> = self.brokers.nodes().filter_map(shape).collect();
        if shapes == self.load.shapes() {
            return;
        }
        let mut load = Load::new(&shapes);
        for topic in self.topics() {
            load.count_topic(topic, 0, Count::Up);
        }
        for topic in self.writes.changed_topics() {
            load.count_topic(topic, self.count_of(topic.id), Count::Up);
        }
        self.load = load;
    }

    fn candidates(&self, nodes: Vec<NodeId>) -> Vec<Candidate<'_>> {
        let candidate = |node| {
            let info = &self.brokers.get(node)?.info;
            let (rack, shards) = (info.rack.as_str(), info.shards);
            Some(Candidate {
                node,
                rack,
                shards,
                availability: self.brokers.availability(node),
            })
        };
        nodes.into_iter().filter_map(candidate).collect()
    }

    /// Derives a new topic's id from a random one, so that the topic begins at a shard with little load.
    pub fn new_topic_id(&mut self, random: TopicId, request: &CreateTopic) -> TopicId {
        // The requests that wait for the takeover see the same load, and would all begin at one shard.
        if !self.has_taken_over() && !self.delayed.is_empty() {
            return random;
        }
        self.refresh_load();
        let live = self.candidates(nodes(&self.usable_brokers()));
        let partitions = match request.assignment.len() {
            0 => self.partition_count(request),
            listed => listed as u32,
        };
        Placement::topic_id(random, partitions, &live, &self.load)
    }

    pub fn set_topic_budget(&mut self, budget: TopicBudget) {
        self.topic_budget = budget;
    }

    /// The weight of all topics on each of `brokers`, with the growth that is being written.
    pub(super) fn topic_weight(&self, brokers: u16) -> usize {
        let weigh = |topic: &Topic| TopicShape::of(topic).weight(brokers);
        let pending = self.writes.changed_topics().map(|topic| {
            weigh(topic).saturating_sub(self.topics.get(&topic.id).map_or(0, |it| weigh(&it.topic)))
        });
        self.topics().map(weigh).chain(pending).sum()
    }

    /// Accounts for a new or changed topic.
    pub(super) fn raise_weight_bound(&mut self, topic: &Topic) {
        self.topic_weight_bound = self
            .topic_weight_bound
            .saturating_add(TopicShape::of(topic).weight(1));
    }

    /// Changes that are being written count as made.
    fn check_memory(&self, topic: &str, before: Option<TopicShape>, after: TopicShape) -> Result<()> {
        let brokers = self.size();
        let growth = after.growth(before, brokers);
        if self.topic_budget.fits(self.topic_weight_bound, growth) {
            return Ok(());
        }
        let used = self.topic_weight(brokers);
        self.topic_budget.check(used, growth).map_err(|error| {
            tracing::warn!(topic, %error, "admin request refused");
            refuse(&error)
        })
    }

    pub(super) fn factors(&self) -> Factors {
        self.defaults
            .factors(self.settings.replication_factor, || self.size())
    }

    fn rules(&self) -> TopicRules<'_> {
        let tier = self.live.as_ref().map(|it| TierSupport::of(it.config()));
        TopicRules {
            limits: self.settings.limits,
            defaults: self.defaults.agreed(),
            current_defaults: None,
            min_isr: Some(self.defaults.min_isr()),
            tier: tier.unwrap_or_default(),
        }
    }

    fn capacity(&self) -> Capacity<'_> {
        let (failed, usable) = (self.brokers.failed_drives(), nodes(&self.usable_brokers()));
        Capacity {
            brokers: self.size(),
            assignable: self.assignable(),
            has_drive: Box::new(move |at, chosen| {
                chosen
                    .unwrap_or(&usable)
                    .iter()
                    .any(|node| !failed.holds(*node, at))
            }),
            default_partitions: self.defaults.partitions(self.settings.partitions),
            factors: self.factors(),
            is_cluster: true,
            unreconciled: self.restore.awaited().first().copied(),
        }
    }

    pub(super) fn create(
        &mut self,
        now: Now,
        call: u64,
        creation: &Creation,
        fresh: TopicId,
        out: &mut Outbox,
    ) -> Result<Outcome> {
        let request = &creation.request;
        let is_taken = self.names.contains_key(&request.name);
        let new = self.rules().create(creation, is_taken, fresh, &self.capacity());
        let new = new.map_err(|error| refuse(&error))?;
        let (id, shape) = (new.topic.id, TopicShape::of_new(&new));
        if new.topic.state.tier.restored.is_some()
            && (self.names.values().any(|it| *it == id) || self.deletions.contains_key(&id))
        {
            return Err(refuse(&TopicError::Exists(id.to_string())));
        }
        if !self.topic_budget.fits(self.topic_weight_bound, shape.weight(1)) {
            self.topic_weight_bound = self.topic_weight(1);
        }
        self.check_memory(&request.name, None, shape)?;
        let NewTopic {
            mut topic,
            partitions,
            factor,
        } = new;
        if request.validate_only {
            let checked = TopicCreated {
                id: TopicId::default(),
                partitions,
                replication_factor: factor,
            };
            return Ok(Outcome::Ready(Response::CreateTopic(checked)));
        }
        self.extend(&mut topic, partitions, factor, &request.assignment);
        let stored = StoredTopic {
            topic,
            created_ms: now.wall_ms,
            version: Version(0),
            chunks: Vec::new(),
            moved: MoveHistory::default(),
            displaced: Default::default(),
            busy: false,
        };
        self.names.insert(request.name.clone(), id);
        let mut steps = steps_of(&stored, 0, &self.tuning);
        if let Some((last, _)) = steps.back_mut() {
            self.restore.note_returned(id, last);
        }
        self.begin(call, steps, Finish::Create(Box::new(stored)), out);
        Ok(Outcome::Started)
    }

    fn partition_count(&self, request: &CreateTopic) -> u32 {
        match request.partitions {
            0 => self.defaults.partitions(self.settings.partitions),
            count => count,
        }
    }

    /// Stores what follows from changed defaults, members and replicas.
    pub(super) fn follow_defaults(&mut self, out: &mut Outbox) {
        if !self.has_taken_over() || self.is_term_over || self.stepped_at < self.paused_until {
            return;
        }
        // Until every broker has reported after a restore, the defaults may be outdated.
        let may_weaken = self.unreconciled() == 0;
        if may_weaken && self.defaults.settle(|node| self.brokers.get(node).is_some()) {
            self.refresh_topic_settings();
        }
        self.defaults.note_use(!self.topics.is_empty());
        self.review_inherited(may_weaken, out);
        if let Some(transaction) = self.defaults.poll_write() {
            self.writes.commit(transaction, Write::Defaults, out);
        }
    }

    fn review_inherited(&mut self, may_weaken: bool, out: &mut Outbox) {
        let defaults = LazyCell::new(|| self.defaults.all_agreed());
        let updated = |id| {
            let topic = &self.topics.get(&id)?.topic;
            let min_isr = min_isr::due(topic, self.defaults.min_isr(), may_weaken);
            let yields = may_weaken
                && topic.config.inherited().values().any(Inherited::is_stand_in)
                && !topic.config.outdated_stand_ins(&defaults).is_empty();
            let mut config = (yields || min_isr.is_some()).then(|| topic.config.clone())?;
            if let Some(replicas) = min_isr {
                config.derive_min_isr(replicas);
            }
            if yields {
                config.follow_defaults(&defaults);
            }
            Some(config)
        };
        for (id, config) in self
            .inherited_review
            .poll(&self.changes, &self.tuning, may_weaken, updated)
        {
            self.store_config(id, config, self.topics[&id].topic.state.goal, out);
        }
    }

    /// Adds partitions up to `total` and elects their leaders. Without an `assignment`, each is placed on `factor`
    /// brokers.
    fn extend(&mut self, topic: &mut Topic, total: u32, factor: u16, assignment: &[Vec<NodeId>]) {
        let first = topic.partitions.len() as u32;
        let places: Vec<Vec<NodeId>> = match assignment {
            [] => {
                self.refresh_load();
                let new = Vec::from_iter(first..total);
                self.placement(topic)
                    .assign(&self.load, &replica_lists(topic), &new, factor.into())
            }
            chosen => chosen.to_vec(),
        };
        let leader_epoch = if first > 0 && !self.brokers.has_heard_all() {
            distinct_epoch(self.lineage.term())
        } else {
            0
        };
        for (index, replicas) in (first..).zip(places) {
            let at = PartitionId {
                topic: topic.id,
                index,
            };
            let unled = PartitionRecord {
                leader_epoch: leader_epoch.max(topic.state.tier.first_epoch()),
                ..PartitionRecord::without_leader(replicas)
            };
            let record = unprompted_record(&unled, at, &topic.settings, &self.brokers);
            topic.partitions.push(record);
        }
    }

    pub(super) fn grow(&mut self, call: u64, request: &AddPartitions, out: &mut Outbox) -> Result<Outcome> {
        let stored = self.find(&request.name)?;
        let (id, present) = (stored.topic.id, stored.topic.partitions.len() as u32);
        let factor = self.rules().grow(&stored.topic, request, &self.capacity());
        let (factor, shape) = (
            factor.map_err(|error| refuse(&error))?,
            TopicShape::of(&stored.topic),
        );
        self.check_memory(&request.name, Some(shape), shape.with_partitions(request.total))?;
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
        let steps = steps_of(&grown, present / CHUNK, &self.tuning);
        self.begin(call, steps, Finish::Grow(Box::new(grown.topic)), out);
        Ok(Outcome::Started)
    }

    pub(super) fn alter(
        &mut self,
        call: u64,
        name: &str,
        alteration: &Alteration,
        out: &mut Outbox,
    ) -> Result<Outcome> {
        let before = &self.find(name)?.topic;
        let current = (self.unreconciled() == 0).then(|| self.defaults.all_agreed());
        let rules = TopicRules {
            current_defaults: current.as_ref(),
            ..self.rules()
        };
        let (topic, decided) = rules.alter(before, alteration).map_err(|error| refuse(&error))?;
        // A held change must be decided even at the limit.
        if !matches!(alteration, Alteration::Held(..)) {
            self.check_memory(name, Some(TopicShape::of(before)), TopicShape::of(&topic))?;
        }
        let has_started = self.store_topic(Some((call, &decided)), topic, out);
        Ok(if has_started { Outcome::Started } else { Outcome::Busy })
    }

    /// Stores what the controller has derived, unless another write of the topic is pending.
    pub(super) fn store_config(
        &mut self,
        id: TopicId,
        config: TopicConfig,
        goal: Option<ReplicaGoal>,
        out: &mut Outbox,
    ) {
        if self.may_store(id) {
            let mut topic = self.topics[&id].topic.clone();
            (topic.config, topic.state.goal) = (config, goal);
            self.store_topic(None, topic, out);
        }
    }

    fn may_store(&self, id: TopicId) -> bool {
        let stored = &self.topics[&id];
        // The partition records must reflect the previous change first: lowering the minimum ISR clears the eligible
        // set, even if it is raised again.
        let mut chunks = (0..stored.chunks.len() as u32).map(|chunk| (id, chunk));
        !stored.busy && !chunks.any(|chunk| self.elections.is_dirty(chunk) || self.writes.is_writing(chunk))
    }

    /// Starts to write a topic's record, unless another write of the topic is pending. Returns whether it started.
    ///
    /// What a command has decided is noted, so that no late copy undoes it.
    fn store_topic(&mut self, requested: Option<(u64, &[Aspect])>, topic: Topic, out: &mut Outbox) -> bool {
        let id = topic.id;
        if !self.may_store(id) {
            return false;
        }
        let (mut changed, mut transaction) = (self.topics[&id].clone(), Transaction::default());
        changed.topic = topic;
        put_topic(&mut transaction, &changed);
        if let Some((_, decided)) = requested {
            let term = self.term();
            self.alterations.note(id, decided, term);
        }
        self.alterations.store(id, &mut transaction);
        let steps = VecDeque::from([(transaction, Vec::new())]);
        let finish = Finish::Alter {
            topic: Box::new(changed.topic),
            awaits_brokers: requested.is_some_and(|(_, decided)| decided.iter().any(protects_records))
                && !Canary::RetentionAckedAtCommit.is_on(),
        };
        self.begin(requested.map(|(call, _)| call), steps, finish, out);
        true
    }

    pub(super) fn delete(
        &mut self,
        now: Now,
        call: u64,
        request: &DeleteTopic,
        out: &mut Outbox,
    ) -> Result<Outcome> {
        let mut limits = self.settings.limits;
        limits.deletion &= self.defaults.allows_deletion();
        limits.check_deletion().map_err(|error| refuse(&error))?;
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
        let id = topic.id;
        if self.awaits_uploads(id) {
            return Ok(Outcome::Busy);
        }
        let stored = &self.topics[&id];
        let topic = &stored.topic;
        let chunks = (0..stored.chunks.len() as u32).map(|chunk| (topic.id, chunk));
        let chunks: Vec<ChunkId> = chunks.collect();
        // The tombstone must list replicas that are just being added, and none may be added later. Otherwise their
        // files would never be deleted.
        if stored.busy || chunks.iter().any(|chunk| self.writes.is_writing(*chunk)) {
            return Ok(Outcome::Busy);
        }
        let tombstone = tombstone_of(topic, now.wall_ms);
        let mut transaction = Transaction::default();
        transaction.guard(topic_key(&topic.name), stored.version);
        transaction.remove(topic_key(&topic.name));
        transaction.put(tombstone_key(id), encode(&tombstone));
        let has_heard_all = self.brokers.has_heard_all();
        self.restore.note_deleted(id, has_heard_all, &mut transaction);
        chunks.into_iter().for_each(|chunk| self.writes.reserve(chunk));
        let steps = VecDeque::from([(transaction, Vec::new())]);
        self.begin(call, steps, Finish::Delete { id, tombstone }, out);
        Ok(Outcome::Started)
    }
}

pub(super) fn replica_lists(topic: &Topic) -> Vec<&[NodeId]> {
    topic.partitions.iter().map(|it| it.replicas.as_slice()).collect()
}

/// Whether a broker that misses the change may lose records that it keeps. The old values do not tell, because the
/// request may repeat one that timed out.
fn protects_records(aspect: &Aspect) -> bool {
    match aspect {
        Aspect::Setting(key) if key == "durability" && Canary::DurabilityAckedAtCommit.is_on() => false,
        Aspect::Setting(key) if key == MIN_ISR && Canary::MinIsrAckedAtCommit.is_on() => false,
        Aspect::Setting(key) => AWAITED_KEYS.contains(&key.as_str()),
        Aspect::Source => true,
        Aspect::Tier | Aspect::Progress | Aspect::ShareGroups => false,
    }
}

pub(super) fn tombstone_of(topic: &Topic, deleted_ms: i64) -> Tombstone {
    let nodes = topic.partitions.iter();
    let nodes = nodes.flat_map(|record| record.replicas.iter().chain(&record.dropping));
    Tombstone {
        name: topic.name.clone(),
        partitions: topic.partitions.len() as u32,
        deleted_ms,
        replicas: nodes.copied().collect::<BTreeSet<NodeId>>().into_iter().collect(),
    }
}
