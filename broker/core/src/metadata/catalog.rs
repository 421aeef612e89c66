//! A single node's operations on topics and producer ids. Each is one guarded transaction.
//!
//! Absence from the metadata deletes nothing: only a tombstone with the topic's id does. The tombstone is removed once
//! every shard has made the deletion durable. A topic is identified by its id, so its name can be reused at once.

use std::ops::Range;
use std::sync::Arc;

use ringfence_protocol::native::AddPartitions;

use super::assignment::{Assignable, check_added};
use super::records::{
    BOOT, BootRecord, CHUNK, CLEAN_SHUTDOWN, CLUSTER, CleanShutdownRecord, FOLLOWED, FollowedRecord,
    NEWER_SETTINGS_FORMAT, PRODUCER_IDS, PartitionChunk, PartitionRecord, ProducerIdRecord, THROTTLE,
    TOMBSTONES, TOPICS, TOPICS_FORMAT, ThrottleRecord, Tombstone, TopicRecord, decode, encode, fetch,
    partitions_key, partitions_prefix, raise_cluster_format, tombstone_key, topic_id, topic_key,
};
use super::shutdown::{LastShutdown, StoppedLogs};
use super::topic::Topic;
use super::topic_memory::{TopicBudget, TopicShape, TopicTotal};
use super::validation::{
    TopicError, TopicLimits, authorize_deletion, check_growth, check_replicas, check_stored_name,
};
use super::{Commit, MetadataError, MetadataStore, Transaction, Version};
use crate::settings::held::HoldRequest;
use crate::settings::min_isr::MinIsrDefault;
use crate::settings::tier::TierSupport;
use crate::settings::{TopicConfig, TopicSettings};
use crate::{LeaderEpoch, NodeId, TopicId};

/// The broker count of a single node.
const NODES: u16 = 1;

/// Producer ids in one durable block.
pub const PRODUCER_BLOCK: i64 = 1000;

/// A topic to create.
#[derive(Debug, Clone)]
pub(crate) struct NewTopic<'a> {
    /// The topic name.
    pub(crate) name: &'a str,
    /// A fresh random id.
    pub(crate) id: TopicId,
    /// Number of partitions.
    pub(crate) partitions: u32,
    /// Replicas per partition.
    pub(crate) replication_factor: u16,
    /// The topic's config overrides.
    pub(crate) config: TopicConfig,
}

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

    fn check_memory(
        &mut self,
        before: Option<TopicShape<'_>>,
        after: TopicShape<'_>,
    ) -> Result<(), TopicError> {
        let growth = after
            .weight(NODES)
            .saturating_sub(before.map_or(0, |it| it.weight(NODES)));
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
                self.assemble(name, decode(&key, &found.value)?).map(Arc::new)
            })
            .collect()
    }

    /// One topic.
    ///
    /// # Errors
    /// When it does not exist, the store fails or a record is damaged.
    pub(crate) fn topic(&self, name: &str) -> Result<Arc<Topic>, TopicError> {
        let (record, _) = self.record(name)?;
        Ok(Arc::new(self.assemble(name, record)?))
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
        mut new: NewTopic<'_>,
        now_ms: i64,
        validate_only: bool,
    ) -> Result<Arc<Topic>, TopicError> {
        check_stored_name(new.name)?;
        self.limits.check_new(new.name, new.partitions)?;
        let settings = self.resolve(new.name, &mut new.config.clone());
        self.limits.check_settings(&new.config)?;
        check_replicas(new.replication_factor, NODES)?;
        let key = topic_key(new.name);
        if self.store.read(&key)?.is_some() {
            return Err(TopicError::Exists(new.name.to_owned()));
        }
        if let Some(id) = new.config.begin_tier(new.name, &settings, self.tier_support)? {
            if self
                .store
                .read(&tombstone_key(id))?
                .or(self.store.read(&partitions_key(id, 0))?)
                .is_some()
            {
                return Err(TopicError::Exists(id.to_string()));
            }
            new.id = id;
        }
        let shape = TopicShape {
            name: new.name,
            config: &new.config,
            partitions: new.partitions,
            factor: NODES,
        };
        self.check_memory(None, shape)?;
        let record = TopicRecord {
            id: new.id.to_string(),
            partitions: new.partitions,
            settings: new.config,
            created_ms: now_ms,
        };
        let states = vec![PartitionRecord::single(self.node, self.epoch); new.partitions as usize];
        if !validate_only {
            self.note_settings(&record.settings)?;
            let mut transaction = Transaction::default();
            transaction.guard(&key, Version(0));
            transaction.put(&key, encode(&record));
            put_chunks(&mut transaction, new.id, &states, 0);
            self.apply(transaction)?;
        }
        Ok(Arc::new(self.build(new.name, new.id, record, states)))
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
        Ok(Arc::new(topic))
    }

    /// The topic and the version of its record, unless its deletion would be refused.
    pub(crate) fn deletable(
        &self,
        name: &str,
        wanted: Option<TopicId>,
    ) -> Result<(Topic, Version), TopicError> {
        self.limits.check_deletion()?;
        let (record, version) = self.record(name)?;
        let topic = self.assemble(name, record)?;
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
    pub(crate) fn alter<'a>(
        &mut self,
        name: &str,
        set: impl IntoIterator<Item = (&'a str, &'a str)>,
        unset: impl IntoIterator<Item = &'a str>,
    ) -> Result<Arc<Topic>, TopicError> {
        let (mut record, version) = self.record(name)?;
        let stored = record.settings.clone();
        let (id, set) = (topic_id(name, &record.id)?, Vec::from_iter(set));
        if let Some(request) = HoldRequest::parse(&set, id)? {
            record.settings.serve_hold_request(&request, self.defaults())?;
        } else {
            record.settings.alter(set, unset)?;
            record.settings.follow_defaults(&self.defaults);
            self.limits.check_change(&stored, &record.settings)?;
            let settings = self.resolve(name, &mut record.settings.clone());
            record
                .settings
                .change_tier((id, name), &stored, &settings, self.tier_support)?;
        }
        let topic = self.assemble(name, record.clone())?;
        let shape = TopicShape::of(&topic);
        self.check_memory(Some(shape.with_config(&stored)), shape)?;
        self.note_settings(&record.settings)?;
        let mut transaction = Transaction::default();
        transaction.guard(topic_key(name), version);
        transaction.put(topic_key(name), encode(&record));
        self.apply(transaction)?;
        Ok(Arc::new(topic))
    }

    /// Raises a topic's number of partitions.
    ///
    /// # Errors
    /// See [`TopicError`].
    pub(crate) fn add_partitions(&mut self, request: &AddPartitions) -> Result<Arc<Topic>, TopicError> {
        let (name, total) = (&*request.name, request.total);
        let (mut record, version) = self.record(name)?;
        self.limits.check_partitions(total)?;
        if total <= record.partitions {
            return Err(TopicError::FewerPartitions {
                present: record.partitions,
                asked: total,
            });
        }
        let mut topic = self.assemble(name, record.clone())?;
        check_growth(&topic, total)?;
        let added = total - record.partitions;
        check_added(
            &request.assignment,
            added,
            topic.max_replica_count(),
            &Assignable::only(self.node),
        )?;
        let shape = TopicShape::of(&topic);
        self.check_memory(Some(shape), shape.with_partitions(total))?;
        let first_changed = record.partitions / CHUNK;
        if request.validate_only {
            return Ok(Arc::new(topic));
        }
        topic.partitions.resize(
            total as usize,
            PartitionRecord::single(
                self.node,
                LeaderEpoch(topic.config.tier_state().first_epoch() + self.epoch.0),
            ),
        );
        record.partitions = total;
        let mut transaction = Transaction::default();
        transaction.guard(topic_key(name), version);
        transaction.put(topic_key(name), encode(&record));
        put_chunks(&mut transaction, topic.id, &topic.partitions, first_changed);
        self.apply(transaction)?;
        Ok(Arc::new(topic))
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
    pub(crate) fn note_settings(&mut self, config: &TopicConfig) -> Result<(), MetadataError> {
        let format = if config.has_newer_setting() {
            NEWER_SETTINGS_FORMAT
        } else {
            TOPICS_FORMAT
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
        Ok(self.build(name, id, record, states))
    }

    /// A topic's settings on this node, which holds its only replica.
    fn resolve(&self, name: &str, config: &mut TopicConfig) -> TopicSettings {
        let min_isr = MinIsrDefault {
            replicas: self.defaults.min_insync_replicas,
            is_stored: false,
        };
        min_isr.apply(name, NODES, config);
        config.resolve(name, &self.defaults)
    }

    fn build(
        &self,
        name: &str,
        id: TopicId,
        mut record: TopicRecord,
        mut states: Vec<PartitionRecord>,
    ) -> Topic {
        let epoch = record.settings.tier_state().first_epoch() + self.epoch.0;
        for state in states.iter_mut().filter(|state| state.leader == Some(self.node)) {
            state.leader_epoch = state.leader_epoch.max(epoch);
        }
        Topic {
            id,
            name: name.to_owned(),
            settings: self.resolve(name, &mut record.settings),
            config: record.settings,
            partitions: states,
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
    use ringfence_protocol::native::NodeId;

    use super::*;
    use crate::metadata::boot::{Boot, Start, boot};

    fn new(name: &str, id: u8, partitions: u32) -> NewTopic<'_> {
        NewTopic {
            name,
            id: TopicId([id; 16]),
            partitions,
            replication_factor: 1,
            config: TopicConfig::default(),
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
        catalog.create(new("orders", 1, 1), 5, false).unwrap();
        for (setting, format) in [
            ((crate::settings::RECORD_LIMIT, "1000"), TOPICS_FORMAT),
            ((crate::settings::tier::GRACE, "0"), NEWER_SETTINGS_FORMAT),
        ] {
            catalog.alter("orders", [setting], []).unwrap();
            let stored = catalog.store.read(CLUSTER).unwrap().unwrap();
            let record: serde_json::Value = serde_json::from_slice(&stored.value).unwrap();
            assert_eq!(record["format"], format);
        }
    }

    #[test]
    fn everything_is_there_after_a_restart_and_the_epoch_is_higher() {
        let (boot, mut catalog) = start(Memory::default());
        assert_eq!((boot.cluster_id, boot.epoch), ([7; 16], LeaderEpoch(1)));
        let made = catalog.create(new("orders", 1, 300), 5, false).unwrap();
        assert_eq!(made.partitions.len(), 300);
        catalog.create(new("gone", 2, 3), 5, false).unwrap();
        catalog.alter("orders", [("retention.ms", "9")], []).unwrap();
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
        catalog.create(new("a", 1, 1), 0, false).unwrap();
        catalog.alter("a", [("max.message.bytes", "90000")], []).unwrap();
        catalog.limits.message_bytes = 1_000;
        catalog.alter("a", [("retention.ms", "1")], []).unwrap();
        catalog.alter("a", [("max.message.bytes", "80000")], []).unwrap();
        assert!(catalog.alter("a", [("max.message.bytes", "80001")], []).is_err());
    }

    #[test]
    fn refused_commands_change_nothing() {
        let (_, mut catalog) = start(Memory::default());
        catalog.create(new("a", 1, 2), 0, false).unwrap();
        let before = catalog.topics().unwrap();
        let min_two = NewTopic {
            config: TopicConfig::new([("min.insync.replicas", "2")]).unwrap(),
            ..new("b", 2, 1)
        };
        let heavy = NewTopic {
            config: TopicConfig::new([("max.message.bytes", "6000000")]).unwrap(),
            ..new("b", 2, 1)
        };
        let wide = NewTopic {
            replication_factor: 3,
            ..new("b", 2, 1)
        };
        let id = TopicId([9; 16]);
        let refused = [
            catalog.create(new("a", 2, 1), 0, false),
            catalog.create(new("..", 2, 1), 0, false),
            catalog.create(new("b", 2, 0), 0, false),
            catalog.create(new("b", 2, 20_001), 0, false),
            catalog.create(wide, 0, false),
            catalog.create(heavy, 0, false),
            catalog.delete("b", None, 0),
            catalog.delete("a", Some(id), 0),
            catalog.alter("a", [("retention.ms", "1"), ("nope", "1")], []),
            catalog.alter("a", [], ["nope"]),
            catalog.alter("a", [("max.message.bytes", "6000000")], []),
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
        catalog.create(min_two, 0, true).unwrap();
        assert_eq!(catalog.topics().unwrap(), before);
        assert_eq!(deletions(&catalog), []);
    }

    #[test]
    fn topics_stay_where_deletion_is_disabled() {
        let (_, mut catalog) = start(Memory::default());
        catalog.create(new("a", 1, 1), 0, false).unwrap();
        catalog.limits.deletion = false;
        let refused = catalog.delete("a", None, 0).unwrap_err().refusal();
        assert_eq!(refused.error, Some(WireError::TopicDeletionDisabled));
        catalog.limits.deletion = true;
        let protect = |value| ("deletion.protection", value);
        catalog.alter("a", [protect("true")], []).unwrap();
        let refused = catalog.delete("a", None, 0).unwrap_err().refusal();
        assert_eq!(refused.error, Some(WireError::TopicDeletionDisabled));
        assert_eq!(catalog.topics().unwrap().len(), 1);
        catalog.alter("a", [protect("false")], []).unwrap();
        catalog.delete("a", None, 0).unwrap();
    }

    #[test]
    fn a_name_is_free_at_once_under_another_id() {
        let (_, mut catalog) = start(Memory::default());
        catalog.create(new("a", 1, 200), 0, false).unwrap();
        catalog.delete("a", Some(TopicId([1; 16])), 0).unwrap();
        let again = catalog.create(new("a", 2, 1), 0, false).unwrap();
        assert_eq!((again.id, again.partitions.len()), (TopicId([2; 16]), 1));
        assert_eq!(deletions(&catalog), [(TopicId([1; 16]), 200)]);
    }
}
