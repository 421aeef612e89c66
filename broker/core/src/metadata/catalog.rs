//! A single node's operations on topics and producer ids. Each is one guarded transaction.
//!
//! Absence from the metadata deletes nothing: only a tombstone with the topic's id does. The tombstone is removed once
//! every shard has made the deletion durable. A topic is identified by its id, so its name can be reused at once.

use std::ops::Range;
use std::sync::Arc;

use ringfence_protocol::native::AddPartitions;

use super::records::{
    BOOT, BootRecord, CHUNK, CLEAN_SHUTDOWN, CLUSTER, CleanShutdownRecord, FOLLOWED, FollowedRecord,
    NEWER_SETTINGS_FORMAT, PRODUCER_IDS, PartitionChunk, PartitionRecord, ProducerIdRecord, THROTTLE,
    TOMBSTONES, TOPICS, TOPICS_FORMAT, ThrottleRecord, Tombstone, TopicRecord, decode, encode, fetch,
    partitions_key, partitions_prefix, raise_cluster_format, tombstone_key, topic_id, topic_key,
};
use super::shutdown::{LastShutdown, StoppedLogs};
use super::topic::Topic;
use super::topic::command::{Alteration, Creation};
use super::topic::rules::{Capacity, NewTopic, TopicRules};
use super::topic_memory::{TopicBudget, TopicShape, TopicTotal};
use super::validation::{TopicError, TopicLimits, authorize_deletion, check_stored_name};
use super::{Commit, MetadataError, MetadataStore, Transaction, Version};
use crate::settings::TopicSettings;
use crate::settings::min_isr::MinIsrDefault;
use crate::settings::tier::TierSupport;
use crate::{LeaderEpoch, NodeId, TopicId};

/// The broker count of a single node.
const NODES: u16 = 1;

/// Producer ids in one durable block.
pub const PRODUCER_BLOCK: i64 = 1000;

/// The catalog of a single node.
#[derive(Debug)]
pub struct Catalog<S> {
    /// The `cluster` record has at least this format.
    marked_format: u32,
    store: S,
    node: NodeId,
    epoch: LeaderEpoch,
    defaults: TopicSettings,
    limits: TopicLimits,
    budget: TopicBudget,
    total: TopicTotal,
    tier_support: TierSupport,
}

impl<S: MetadataStore> Catalog<S> {
    /// Creates a catalog over `store` for `node`, whose boot counter is `epoch`.
    pub fn new(
        store: S,
        node: NodeId,
        epoch: LeaderEpoch,
        defaults: TopicSettings,
        limits: TopicLimits,
    ) -> Catalog<S> {
        Catalog {
            marked_format: 0,
            store,
            node,
            epoch,
            defaults,
            limits,
            budget: TopicBudget::default(),
            total: TopicTotal::Unknown,
            tier_support: TierSupport::default(),
        }
    }

    pub fn set_budget(&mut self, budget: TopicBudget) {
        self.budget = budget;
    }

    pub(crate) fn set_tier_support(&mut self, support: TierSupport) {
        self.tier_support = support;
    }

    pub fn set_max_batch_bytes(&mut self, bytes: usize) {
        self.limits.message_bytes = bytes;
    }

    fn rules(&self) -> TopicRules<'_> {
        TopicRules {
            limits: self.limits,
            defaults: &self.defaults,
            current_defaults: Some(&self.defaults),
            min_isr: None,
            tier: self.tier_support,
        }
    }

    fn check_memory(&mut self, before: Option<TopicShape>, after: TopicShape) -> Result<(), TopicError> {
        let growth = after.growth(before, NODES);
        let measure = || {
            Ok(self
                .topics()?
                .iter()
                .map(|it| TopicShape::of(it).weight(NODES))
                .sum())
        };
        let mut total = self.total;
        let result = total.admit(&self.budget, growth, measure);
        self.total = total;
        result
    }

    pub fn store_mut(&mut self) -> &mut S {
        &mut self.store
    }

    /// The node's defaults of topic settings.
    #[must_use]
    pub(crate) fn defaults(&self) -> &TopicSettings {
        &self.defaults
    }

    /// Every topic.
    ///
    /// # Errors
    /// When the store fails or a record is damaged.
    pub fn topics(&self) -> Result<Vec<Arc<Topic>>, MetadataError> {
        self.store
            .list(TOPICS)?
            .into_iter()
            .map(|(key, found)| {
                let name = key.strip_prefix(TOPICS).unwrap_or(&key);
                Ok(self.served(self.assemble(name, decode(&key, &found.value)?)?))
            })
            .collect()
    }

    /// One topic.
    ///
    /// # Errors
    /// When it does not exist, the store fails or a record is damaged.
    pub(crate) fn topic(&self, name: &str) -> Result<Arc<Topic>, TopicError> {
        let (record, _) = self.record(name)?;
        Ok(self.served(self.assemble(name, record)?))
    }

    /// Topics whose deletion was accepted but is not known to be finished on every shard.
    ///
    /// # Errors
    /// When the store fails or a record is damaged.
    pub(crate) fn tombstones(&self) -> Result<Vec<(TopicId, Tombstone)>, MetadataError> {
        self.store
            .list(TOMBSTONES)?
            .into_iter()
            .map(|(key, found)| {
                let id = topic_id(&key, key.strip_prefix(TOMBSTONES).unwrap_or(&key))?;
                Ok((id, decode(&key, &found.value)?))
            })
            .collect()
    }

    /// Creates a topic; with `validate_only`, only validates the request.
    ///
    /// # Errors
    /// See [`TopicError`].
    pub(crate) fn create(
        &mut self,
        creation: &Creation,
        fresh: TopicId,
        capacity: &Capacity<'_>,
        now_ms: i64,
    ) -> Result<Arc<Topic>, TopicError> {
        let key = topic_key(&creation.request.name);
        let is_taken = self.store.read(&key)?.is_some();
        let new = self.rules().create(creation, is_taken, fresh, capacity)?;
        if let Some((id, _)) = new.topic.state.tier.restored
            && (self.store.read(&tombstone_key(id))?.is_some()
                || self.store.read(&partitions_key(id, 0))?.is_some())
        {
            return Err(TopicError::Exists(id.to_string()));
        }
        self.check_memory(None, TopicShape::of_new(&new))?;
        let NewTopic {
            mut topic,
            partitions,
            ..
        } = new;
        topic.partitions = vec![PartitionRecord::single(self.node, self.epoch); partitions as usize];
        if !creation.request.validate_only {
            self.put_topic(&topic, now_ms, Version(0), Some(0))?;
        }
        Ok(self.served(topic))
    }

    /// Deletes a topic. Its name is free at once, and a tombstone causes the shards to delete its files.
    ///
    /// # Errors
    /// See [`TopicError`].
    pub(crate) fn delete(
        &mut self,
        name: &str,
        wanted: Option<TopicId>,
        now_ms: i64,
    ) -> Result<Arc<Topic>, TopicError> {
        let (topic, version) = self.deletable(name, wanted)?;
        self.total.on_deletion();
        let partitions = topic.partitions.len() as u32;
        let mut transaction = Transaction::default();
        transaction.guard(topic_key(name), version);
        transaction.remove(topic_key(name));
        for chunk in 0..partitions.div_ceil(CHUNK) {
            transaction.remove(partitions_key(topic.id, chunk));
        }
        transaction.put(
            tombstone_key(topic.id),
            encode(Tombstone {
                name: name.to_owned(),
                partitions,
                deleted_ms: now_ms,
                replicas: Vec::new(),
            }),
        );
        self.apply(transaction)?;
        Ok(topic)
    }

    /// The topic and the version of its record, unless its deletion would be refused.
    pub(crate) fn deletable(
        &self,
        name: &str,
        wanted: Option<TopicId>,
    ) -> Result<(Arc<Topic>, Version), TopicError> {
        self.limits.check_deletion()?;
        let (record, version) = self.record(name)?;
        let topic = self.served(self.assemble(name, record)?);
        authorize_deletion(&topic)?;
        match wanted.filter(|wanted| *wanted != topic.id) {
            Some(wanted) => Err(TopicError::OtherId {
                name: name.to_owned(),
                wanted,
                found: topic.id,
            }),
            None => Ok((topic, version)),
        }
    }

    /// Removes the tombstone of a deletion that every shard has made durable.
    ///
    /// # Errors
    /// When the store fails.
    pub(crate) fn deletion_finished(&mut self, id: TopicId) -> Result<(), TopicError> {
        let mut transaction = Transaction::default();
        transaction.remove(tombstone_key(id));
        self.apply(transaction)
    }

    /// Changes settings of a topic.
    ///
    /// # Errors
    /// See [`TopicError`].
    pub(crate) fn alter(&mut self, name: &str, alteration: &Alteration) -> Result<Arc<Topic>, TopicError> {
        let (record, version) = self.record(name)?;
        let created_ms = record.created_ms;
        let before = self.assemble(name, record)?;
        let (topic, _) = self.rules().alter(&before, alteration)?;
        self.check_memory(Some(TopicShape::of(&before)), TopicShape::of(&topic))?;
        self.put_topic(&topic, created_ms, version, None)?;
        Ok(self.served(topic))
    }

    /// Raises a topic's number of partitions.
    ///
    /// # Errors
    /// See [`TopicError`].
    pub(crate) fn grow(
        &mut self,
        request: &AddPartitions,
        capacity: &Capacity<'_>,
    ) -> Result<Arc<Topic>, TopicError> {
        let (record, version) = self.record(&request.name)?;
        let (created_ms, first_changed) = (record.created_ms, record.partitions / CHUNK);
        let mut topic = self.assemble(&request.name, record)?;
        self.rules().grow(&topic, request, capacity)?;
        let shape = TopicShape::of(&topic);
        self.check_memory(Some(shape), shape.with_partitions(request.total))?;
        if !request.validate_only {
            let new = PartitionRecord::single(self.node, self.epoch);
            topic.partitions.resize(request.total as usize, new);
            self.raise_epochs(&mut topic);
            self.put_topic(&topic, created_ms, version, Some(first_changed))?;
        }
        Ok(self.served(topic))
    }

    /// Replaces this `version` of a topic's record, and its partitions from `first_chunk` on.
    fn put_topic(
        &mut self,
        topic: &Topic,
        created_ms: i64,
        version: Version,
        first_chunk: Option<u32>,
    ) -> Result<(), TopicError> {
        self.note_settings(topic)?;
        let (key, mut transaction) = (topic_key(&topic.name), Transaction::default());
        transaction.guard(&key, version);
        transaction.put(&key, encode(topic.record(created_ms)));
        if let Some(first) = first_chunk {
            put_chunks(&mut transaction, topic.id, &topic.partitions, first);
        }
        self.apply(transaction)
    }

    /// The next block of this directory's counter, durable before it is returned. [`ProducerIds`](super::producer_ids::ProducerIds) maps it
    /// to ids.
    ///
    /// # Errors
    /// When the store fails, another writer took a block concurrently, or the ids are exhausted.
    pub(crate) fn producer_block(&mut self) -> Result<Range<i64>, TopicError> {
        let found = fetch::<ProducerIdRecord>(&self.store, PRODUCER_IDS)?;
        let (first, version) = found.map_or((0, Version(0)), |(record, version)| (record.next, version));
        let next = first
            .checked_add(PRODUCER_BLOCK)
            .filter(|_| first >= 0)
            .ok_or_else(|| MetadataError::Damaged {
                key: PRODUCER_IDS.to_owned(),
                reason: format!("next id {first} leaves no room for a block"),
            })?;
        let mut transaction = Transaction::default();
        transaction.guard(PRODUCER_IDS, version);
        transaction.put(PRODUCER_IDS, encode(ProducerIdRecord { next }));
        self.apply(transaction)?;
        Ok(first..next)
    }

    /// Returns the controller epoch and store revision that this data directory last followed.
    ///
    /// # Errors
    /// When the store fails.
    pub fn followed(&self) -> Result<FollowedRecord, MetadataError> {
        let found = fetch::<FollowedRecord>(&self.store, FOLLOWED)?;
        Ok(found.map_or_else(FollowedRecord::default, |(record, _)| record))
    }

    /// Durably records the controller epoch and store revision that this data directory follows.
    ///
    /// # Errors
    /// When the store fails.
    pub(crate) fn follow(&mut self, followed: FollowedRecord) -> Result<(), MetadataError> {
        self.put_record(FOLLOWED, encode(followed))
    }

    /// A single node's replication throttle; 0 is none.
    pub(crate) fn throttle(&self) -> Result<u64, MetadataError> {
        let found = fetch::<ThrottleRecord>(&self.store, THROTTLE)?;
        Ok(found.map_or(0, |(record, _)| record.bytes_per_second))
    }

    pub(crate) fn set_throttle(&mut self, bytes_per_second: u64) -> Result<(), MetadataError> {
        self.put_record(THROTTLE, encode(ThrottleRecord { bytes_per_second }))
    }

    /// Records that the cluster has verified this node's replicas ([`BootRecord::mark_verified`]).
    ///
    /// # Errors
    /// When the store fails.
    pub(crate) fn mark_verified(&mut self) -> Result<(), MetadataError> {
        let Some((mut record, _)) = fetch::<BootRecord>(&self.store, BOOT)? else {
            return Ok(());
        };
        record.mark_verified();
        self.put_record(BOOT, encode(record))
    }

    /// Records that this incarnation acknowledges nothing more: a copy of the directory that has this record is complete.
    pub(crate) fn record_clean_shutdown(&mut self, logs: StoppedLogs) -> Result<(), MetadataError> {
        let starts = self.epoch.0;
        self.put_record(CLEAN_SHUTDOWN, encode(CleanShutdownRecord { starts, logs }))
    }

    pub fn last_shutdown(&self) -> Result<LastShutdown, MetadataError> {
        LastShutdown::load(&self.store, self.epoch.0)
    }

    /// Records that this node's replicas may lack acknowledged records, although it had shut down cleanly.
    pub fn mark_unverified(&mut self) -> Result<(), MetadataError> {
        let (mut record, _) = fetch::<BootRecord>(&self.store, BOOT)?.unwrap_or_default();
        record.rebooted = true;
        self.put_record(BOOT, encode(record))
    }

    pub fn set_defaults(&mut self, defaults: TopicSettings) {
        self.defaults = defaults;
    }

    /// Keeps the releases that would misread a topic with these settings from opening this directory.
    pub(crate) fn note_settings(&mut self, topic: &Topic) -> Result<(), MetadataError> {
        let format = match topic.state.tail_edits {
            0 if topic.has_newer_setting() => NEWER_SETTINGS_FORMAT,
            0 => TOPICS_FORMAT,
            _ => super::records::TAILS_FORMAT,
        };
        if format > self.marked_format
            && let Some(stored) = self.store.read(CLUSTER)?
        {
            if let Some(value) = raise_cluster_format(&stored.value, format)? {
                self.put_record(CLUSTER, value)?;
            }
            self.marked_format = format;
        }
        Ok(())
    }

    fn put_record(&mut self, key: &str, value: Vec<u8>) -> Result<(), MetadataError> {
        let mut transaction = Transaction::default();
        transaction.put(key, value);
        self.store.commit(transaction).map(|_| ())
    }

    fn apply(&mut self, transaction: Transaction) -> Result<(), TopicError> {
        match self.store.commit(transaction)? {
            Commit::Applied(_) => Ok(()),
            Commit::Conflict { .. } => Err(TopicError::Conflict),
        }
    }

    fn record(&self, name: &str) -> Result<(TopicRecord, Version), TopicError> {
        check_stored_name(name)?;
        fetch(&self.store, &topic_key(name))?.ok_or_else(|| TopicError::Unknown(name.to_owned()))
    }

    /// Reads a topic's partition records and combines them with its topic record.
    fn assemble(&self, name: &str, record: TopicRecord) -> Result<Topic, MetadataError> {
        let id = topic_id(name, &record.id)?;
        let mut states = Vec::new();
        for (key, found) in self.store.list(&partitions_prefix(id))? {
            states.extend(decode::<PartitionChunk>(&key, &found.value)?.partitions);
        }
        if states.len() != record.partitions as usize {
            return Err(MetadataError::Damaged {
                key: topic_key(name),
                reason: format!(
                    "{} partitions expected, {} found",
                    record.partitions,
                    states.len()
                ),
            });
        }
        Ok(Topic::of_record(id, name.to_owned(), record, states))
    }

    /// A stored topic with its settings and epochs on this node, which holds its only replica.
    fn served(&self, mut topic: Topic) -> Arc<Topic> {
        let min_isr = MinIsrDefault {
            replicas: self.defaults.min_insync_replicas,
            is_stored: false,
        };
        min_isr.apply(&topic.name, NODES, &mut topic.config);
        topic.resolve(&self.defaults);
        self.raise_epochs(&mut topic);
        Arc::new(topic)
    }

    fn raise_epochs(&self, topic: &mut Topic) {
        let epoch = topic.state.tier.first_epoch() + topic.state.tail_edits + self.epoch.0;
        for record in topic
            .partitions
            .iter_mut()
            .filter(|it| it.leader == Some(self.node))
        {
            record.leader_epoch = record.leader_epoch.max(epoch);
        }
    }
}

fn put_chunks(transaction: &mut Transaction, id: TopicId, states: &[PartitionRecord], first: u32) {
    for (chunk, partitions) in (0u32..).zip(states.chunks(CHUNK as usize)).skip(first as usize) {
        transaction.put(
            partitions_key(id, chunk),
            encode(PartitionChunk {
                partitions: partitions.to_vec(),
            }),
        );
    }
}

#[cfg(test)]
mod tests {
    use crate::metadata::memory::Memory;
    use ringfence_protocol::error::WireError;
    use ringfence_protocol::native::{CreateTopic, NodeId, Setting};

    use super::*;
    use crate::metadata::assignment::Assignable;
    use crate::metadata::boot::{Boot, Start, boot};
    use crate::settings::goal::Factors;

    fn new(name: &str, id: u8, partitions: u32) -> (TopicId, CreateTopic) {
        let request = CreateTopic {
            name: name.to_owned(),
            partitions,
            replication_factor: 1,
            assignment: Vec::new(),
            settings: Vec::new(),
            validate_only: false,
        };
        (TopicId([id; 16]), request)
    }

    fn with(key: &str, value: &str) -> (TopicId, CreateTopic) {
        let ((id, mut request), key, value) = (new("b", 2, 1), key.to_owned(), value.to_owned());
        request.settings.push(Setting { key, value });
        (id, request)
    }

    /// Its default partition count is invalid.
    fn capacity() -> Capacity<'static> {
        Capacity {
            brokers: 1,
            assignable: Assignable::only(NodeId(1)),
            has_drive: Box::new(|_, _| true),
            default_partitions: 0,
            factors: Factors {
                default: 0,
                offsets: 0,
            },
            is_cluster: false,
            unreconciled: None,
        }
    }

    impl Catalog<Memory> {
        fn make(&mut self, (id, request): (TopicId, CreateTopic)) -> Result<Arc<Topic>, TopicError> {
            self.create(&request.into(), id, &capacity(), 5)
        }

        fn set(&mut self, name: &str, set: &[(&str, &str)]) -> Result<Arc<Topic>, TopicError> {
            self.alter(name, &Alteration::of(set.iter().copied(), &[]))
        }

        fn add_partitions(&mut self, request: &AddPartitions) -> Result<Arc<Topic>, TopicError> {
            self.grow(request, &capacity())
        }
    }

    fn grown(name: &str, total: u32) -> AddPartitions {
        AddPartitions {
            name: name.to_owned(),
            total,
            assignment: Vec::new(),
            validate_only: false,
        }
    }

    /// The id and partition count of each unfinished deletion.
    fn deletions(catalog: &Catalog<Memory>) -> Vec<(TopicId, u32)> {
        let tombstones = catalog.tombstones().unwrap().into_iter();
        tombstones
            .map(|(id, tombstone)| (id, tombstone.partitions))
            .collect()
    }

    fn start(mut store: Memory) -> (Boot, Catalog<Memory>) {
        let fresh = Start {
            fresh_id: [7; 16],
            now_ms: 5,
            ..Start::default()
        };
        let boot = boot(&mut store, fresh).unwrap();
        let epoch = boot.epoch;
        let limits = TopicLimits {
            partitions: 20_000,
            message_bytes: 5 << 20,
            deletion: true,
        };
        (
            boot,
            Catalog::new(store, NodeId(1), epoch, TopicSettings::default(), limits),
        )
    }

    #[test]
    fn a_topic_with_a_later_setting_keeps_earlier_releases_out() {
        let (_, mut catalog) = start(Memory::default());
        catalog.make(new("orders", 1, 1)).unwrap();
        for (setting, format) in [
            ((crate::settings::RECORD_LIMIT, "1000"), TOPICS_FORMAT),
            ((crate::settings::tier::GRACE, "0"), NEWER_SETTINGS_FORMAT),
        ] {
            catalog.set("orders", &[setting]).unwrap();
            let stored = catalog.store.read(CLUSTER).unwrap().unwrap();
            let record: serde_json::Value = serde_json::from_slice(&stored.value).unwrap();
            assert_eq!(record["format"], format);
        }
    }

    #[test]
    fn everything_is_there_after_a_restart_and_the_epoch_is_higher() {
        let (boot, mut catalog) = start(Memory::default());
        assert_eq!((boot.cluster_id, boot.epoch), ([7; 16], LeaderEpoch(1)));
        let made = catalog.make(new("orders", 1, 300)).unwrap();
        assert_eq!(made.partitions.len(), 300);
        catalog.make(new("gone", 2, 3)).unwrap();
        catalog.set("orders", &[("retention.ms", "9")]).unwrap();
        catalog.add_partitions(&grown("orders", 310)).unwrap();
        catalog.delete("gone", None, 6).unwrap();
        assert_eq!(catalog.producer_block().unwrap(), 0..1000);

        let (boot, mut catalog) = start(catalog.store);
        assert_eq!((boot.cluster_id, boot.epoch), ([7; 16], LeaderEpoch(2)));
        let topics = catalog.topics().unwrap();
        assert_eq!(topics.len(), 1);
        let orders = &topics[0];
        assert_eq!((orders.name.as_str(), orders.id), ("orders", TopicId([1; 16])));
        assert_eq!(orders.partitions.len(), 310);
        assert!(
            orders
                .partitions
                .iter()
                .all(|state| state.leader_epoch == 2 && state.isr == [NodeId(1)])
        );
        assert_eq!(orders.settings.retention_ms, Some(9));
        assert_eq!(deletions(&catalog), [(TopicId([2; 16]), 3)]);
        catalog.deletion_finished(TopicId([2; 16])).unwrap();
        assert_eq!(deletions(&catalog), []);
        assert_eq!(catalog.producer_block().unwrap(), 1000..2000);
    }

    #[test]
    fn a_topic_can_be_altered_after_the_journal_has_shrunk_below_its_batches() {
        let (_, mut catalog) = start(Memory::default());
        catalog.make(new("a", 1, 1)).unwrap();
        catalog.set("a", &[("max.message.bytes", "90000")]).unwrap();
        catalog.limits.message_bytes = 1_000;
        catalog.set("a", &[("retention.ms", "1")]).unwrap();
        catalog.set("a", &[("max.message.bytes", "80000")]).unwrap();
        assert!(catalog.set("a", &[("max.message.bytes", "80001")]).is_err());
    }

    #[test]
    fn refused_commands_change_nothing() {
        let (_, mut catalog) = start(Memory::default());
        catalog.make(new("a", 1, 2)).unwrap();
        let before = catalog.topics().unwrap();
        let (mut min_two, mut wide) = (with("min.insync.replicas", "2"), new("b", 2, 1));
        (min_two.1.validate_only, wide.1.replication_factor) = (true, 3);
        let heavy = with("max.message.bytes", "6000000");
        let id = TopicId([9; 16]);
        let refused = [
            catalog.make(new("a", 2, 1)),
            catalog.make(new("..", 2, 1)),
            catalog.make(new("b", 2, 0)),
            catalog.make(new("b", 2, 20_001)),
            catalog.make(wide),
            catalog.make(heavy),
            catalog.delete("b", None, 0),
            catalog.delete("a", Some(id), 0),
            catalog.set("a", &[("retention.ms", "1"), ("nope", "1")]),
            catalog.alter("a", &Alteration::of([], &["nope"])),
            catalog.set("a", &[("max.message.bytes", "6000000")]),
            catalog.add_partitions(&grown("a", 2)),
            catalog.add_partitions(&grown("a", 20_001)),
            catalog.add_partitions(&AddPartitions {
                assignment: vec![vec![NodeId(2)]],
                ..grown("a", 3)
            }),
        ];
        for (at, result) in refused.iter().enumerate() {
            assert!(result.is_err(), "command {at}");
        }
        catalog.make(min_two).unwrap();
        assert_eq!(catalog.topics().unwrap(), before);
        assert_eq!(deletions(&catalog), []);
    }

    #[test]
    fn topics_stay_where_deletion_is_disabled() {
        let (_, mut catalog) = start(Memory::default());
        catalog.make(new("a", 1, 1)).unwrap();
        catalog.limits.deletion = false;
        let refused = catalog.delete("a", None, 0).unwrap_err().refusal();
        assert_eq!(refused.error, Some(WireError::TopicDeletionDisabled));
        catalog.limits.deletion = true;
        let protect = |value| ("deletion.protection", value);
        catalog.set("a", &[protect("true")]).unwrap();
        let refused = catalog.delete("a", None, 0).unwrap_err().refusal();
        assert_eq!(refused.error, Some(WireError::TopicDeletionDisabled));
        assert_eq!(catalog.topics().unwrap().len(), 1);
        catalog.set("a", &[protect("false")]).unwrap();
        catalog.delete("a", None, 0).unwrap();
    }

    #[test]
    fn a_name_is_free_at_once_under_another_id() {
        let (_, mut catalog) = start(Memory::default());
        catalog.make(new("a", 1, 200)).unwrap();
        catalog.delete("a", Some(TopicId([1; 16])), 0).unwrap();
        let again = catalog.make(new("a", 2, 1)).unwrap();
        assert_eq!((again.id, again.partitions.len()), (TopicId([2; 16]), 1));
        assert_eq!(deletions(&catalog), [(TopicId([1; 16]), 200)]);
    }
}
