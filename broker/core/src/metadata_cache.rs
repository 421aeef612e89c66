//! What a shard knows about its node, the cluster's brokers and its topics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringfence_protocol::connection::HostPort;
use ringfence_protocol::native::ProtocolVersion;
use ringfence_protocol::native::{BrokerInfo, ClusterId};
use ringfence_protocol::slow_broker::SlowBroker;
use ringfence_protocol::topic_name::is_internal_topic;

use crate::faults::scenario::ArmedScenarios;
use crate::host::space::DiskSpace;
use crate::limits::tuning::Tuning;
use crate::metadata::drives::FailedDrives;
use crate::metadata::fenced::FencedBrokers;
use crate::metadata::handovers::PlannedHandover;
use crate::metadata::records::PartitionRecord;
use crate::metadata::successors::Successors;
use crate::metadata::topic::Topic;
use crate::metadata::topic_memory::TopicShape;
use crate::metadata::unreached::UnreachedBrokers;
use crate::security::SecurityState;
use crate::settings::group::GroupOverrides;
use crate::settings::lifetimes::Lifetimes;
use crate::settings::listeners::shard_listener_names;
use crate::settings::live::LiveSettings;
use crate::settings::security::needs_state;
use crate::settings::share::ShareSettings;
use crate::settings::{Config, GroupConfig, tier};
use crate::util::table::Map;
use crate::{MonoTime, NodeId, Now, PartitionId, ShardId, TopicId};

/// What a shard knows about its node.
#[derive(Debug, Clone, Default)]
pub struct NodeInfo {
    /// The cluster id.
    pub cluster: ClusterId,
    /// The node id.
    pub node: NodeId,
    /// The node's boot generation.
    pub generation: u64,
    /// The advertised host.
    pub host: String,
    /// The advertised native port.
    pub port: u16,
    /// The node's shards that own partitions. Any with higher numbers only serve connections.
    pub shards: u16,
    /// The advertised Kafka address, if the node has a Kafka listener.
    pub kafka: Option<HostPort>,
    /// The node's rack; may be empty.
    pub rack: String,
    /// Whether a missing topic is created automatically when a Kafka client requests it.
    pub creates_topics: bool,
    /// The path of the data directory, for display.
    pub data_dir: String,
    /// Total and free space of the data directory.
    pub space: Arc<DiskSpace>,
    /// Its settings at its start.
    pub config: Arc<Config>,
    /// The newest that it speaks. Only the simulator has brokers of an older one.
    pub protocol: ProtocolVersion,
}

impl NodeInfo {
    #[inline]
    pub fn is_owner(&self, shard: ShardId) -> bool {
        shard.0 < self.shards
    }

    /// Whether the node has started without the partition's drive, and so cannot even serve reads.
    pub(crate) fn lacks_drive_of(&self, at: PartitionId) -> bool {
        self.space.is_offline(at.shard(self.space.drive_count()))
    }
}

/// This node, as clients see it.
pub fn broker_info(node: &NodeInfo) -> BrokerInfo {
    BrokerInfo {
        node: node.node,
        generation: node.generation,
        host: node.host.clone(),
        port: node.port,
        shards: node.shards,
        kafka_host: node
            .kafka
            .as_ref()
            .map_or_else(String::new, |kafka| kafka.host.clone()),
        kafka_port: node.kafka.as_ref().map_or(0, |kafka| kafka.port),
        rack: node.rack.clone(),
    }
}

#[derive(Debug)]
pub(crate) struct MetadataCache {
    node: NodeInfo,
    /// With the connection shards.
    shard_count: u16,
    tuning: Tuning,
    live: Arc<LiveSettings>,
    lifetimes: Lifetimes,
    scenarios: Option<Arc<ArmedScenarios>>,
    /// Names of the shard's listeners, by index.
    listener_names: Vec<String>,
    /// `None` while a node that needs users and ACLs has not loaded them yet.
    security: Option<Arc<SecurityState>>,
    security_version: u64,
    by_id: Map<TopicId, Arc<Topic>>,
    /// Clients choose the names, so the hash is keyed. Its order is random, and is never used.
    by_name: std::collections::HashMap<String, TopicId>,
    topics_version: u64,
    /// A number of brokers and the weight of the topics on each, until a topic changes.
    topic_weight: Option<(u16, usize)>,
    /// The topics with a disputed cleanup policy.
    disputed: BTreeSet<TopicId>,
    brokers: BTreeMap<NodeId, BrokerInfo>,
    brokers_changed_at: MonoTime,
    slow_broker: Option<SlowBroker>,
    unreached: UnreachedBrokers,
    successors: Successors,
    failed_drives: FailedDrives,
    fenced_brokers: FencedBrokers,
    controller: NodeId,
    is_clustered: bool,
    /// Total bytes of the names looked up. Tests use it to check that a request cannot amplify this work.
    #[cfg(test)]
    pub(crate) looked_up: std::cell::Cell<usize>,
    throttle: u64,
}

impl MetadataCache {
    /// Of a node without connection shards.
    #[cfg(test)]
    pub(crate) fn new(node: NodeInfo) -> MetadataCache {
        let shard_count = node.shards;
        MetadataCache::with_shards(node, shard_count, Tuning::default())
    }

    pub(crate) fn with_shards(node: NodeInfo, shard_count: u16, tuning: Tuning) -> MetadataCache {
        MetadataCache {
            controller: node.node,
            shard_count,
            tuning,
            scenarios: None,
            lifetimes: Lifetimes::default(),
            live: Arc::new(LiveSettings::of(Config {
                node_id: node.node,
                ..Config::clone(&node.config)
            })),
            listener_names: shard_listener_names(&node.config.given),
            security: (!needs_state(&node.config.given)).then(Arc::default),
            security_version: 0,
            node,
            by_id: Map::default(),
            by_name: Default::default(),
            topics_version: 0,
            topic_weight: None,
            disputed: BTreeSet::new(),
            brokers: BTreeMap::new(),
            brokers_changed_at: MonoTime::ZERO,
            slow_broker: None,
            unreached: UnreachedBrokers::default(),
            successors: Successors::default(),
            failed_drives: FailedDrives::default(),
            fenced_brokers: FencedBrokers::default(),
            is_clustered: false,
            #[cfg(test)]
            looked_up: std::cell::Cell::default(),
            throttle: 0,
        }
    }

    pub(crate) fn security(&self) -> Option<&SecurityState> {
        self.security.as_deref()
    }

    pub(crate) fn set_security(&mut self, state: Arc<SecurityState>) {
        self.security = Some(state);
        self.security_version += 1;
    }

    pub(crate) fn group_settings(&self, group: &str) -> Option<&GroupOverrides> {
        self.security()?.group_settings(group)
    }

    pub(crate) fn share_settings(&self, group: &str) -> ShareSettings {
        self.group_config().values(self.group_settings(group)).share
    }

    pub(crate) fn group_config(&self) -> &GroupConfig {
        &self.settings().groups
    }

    /// Changes with the users and ACLs.
    pub(crate) fn security_version(&self) -> u64 {
        self.security_version
    }

    /// Returns the address of `broker` for clients of one of this shard's listeners.
    pub(crate) fn endpoint<'a>(&'a self, broker: &'a BrokerInfo, listener: u16) -> Option<(&'a str, u16)> {
        match usize::from(listener) {
            0 => Some((&broker.host, broker.port)),
            1 => (broker.kafka_port != 0).then_some((&broker.kafka_host, broker.kafka_port)),
            index => {
                let (host, port) = self
                    .security()?
                    .listeners(broker.node)?
                    .addresses
                    .get(self.listener_names.get(index)?)?;
                Some((host, *port))
            }
        }
    }

    /// The port of each shard of a live broker, if its listener of the same name as this one is shard-aware.
    pub(crate) fn shard_ports(&self, node: NodeId, listener: u16) -> Option<&[u16]> {
        let name = self
            .listener_names
            .get(usize::from(listener))
            .filter(|_| listener > 1)?;
        let ports = self.security()?.listeners(node)?.shard_ports.get(name)?;
        let shards = match self.brokers.get(&node) {
            None if node == self.node.node => self.node.shards,
            broker => broker?.shards,
        };
        // The ports are published apart from the broker's registration, so they may be from its previous start.
        (ports.len() == usize::from(shards)).then_some(ports)
    }

    pub(crate) fn node(&self) -> &NodeInfo {
        &self.node
    }

    pub(crate) fn settings(&self) -> &Config {
        self.live.config()
    }

    pub(crate) fn set_lifetimes(&mut self, lifetimes: Lifetimes) {
        self.lifetimes = lifetimes;
    }

    pub(crate) fn lifetimes(&self) -> Lifetimes {
        self.lifetimes
    }

    pub(crate) fn offsets_retention_ms(&self) -> i64 {
        let agreed = i64::try_from(self.lifetimes.offsets_ms).unwrap_or(i64::MAX);
        agreed.max(self.group_config().retention_ms)
    }

    pub(crate) fn producer_expiry_ms(&self) -> u64 {
        self.lifetimes
            .producers_ms
            .max(self.settings().producer_expiry_ms)
    }

    /// The bucket's grace period for a topic with these `own` settings.
    pub(crate) fn grace_ms<'a>(&'a self, own: impl Fn(&str) -> Option<&'a str>) -> u64 {
        let least = own(tier::GRACE).map_or(self.lifetimes.grace_ms, |_| 0);
        tier::grace_ms(own, &self.settings().given).max(least)
    }

    /// How long the bucket keeps a deleted topic that has no settings of its own; 0 without a bucket.
    pub(crate) fn default_grace_ms(&self) -> u64 {
        let url = self.settings().tier.url.as_ref();
        url.map_or(0, |_| self.grace_ms(|_| None))
    }

    pub(crate) fn scenarios(&self) -> Option<&ArmedScenarios> {
        self.scenarios.as_deref()
    }

    pub(crate) fn set_scenarios(&mut self, scenarios: Arc<ArmedScenarios>) {
        self.scenarios = Some(scenarios);
    }

    pub(crate) fn live_settings(&self) -> &Arc<LiveSettings> {
        &self.live
    }

    /// The bytes that all shards together have for requests and unsent responses.
    pub(crate) fn request_memory(&self) -> usize {
        let per_shard = self.live.config().limits.max_shard_bytes;
        per_shard.saturating_mul(usize::from(self.shard_count))
    }

    pub(crate) fn set_live_settings(&mut self, live: Arc<LiveSettings>) {
        self.node.creates_topics = live.config().creates_topics;
        self.live = live;
    }

    pub(crate) fn topic(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.by_id.get(&id)
    }

    pub(crate) fn named(&self, name: &str) -> Option<&Arc<Topic>> {
        #[cfg(test)]
        self.looked_up.set(self.looked_up.get() + name.len());
        self.by_id.get(self.by_name.get(name)?)
    }

    pub(crate) fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.by_id.values()
    }

    pub(crate) fn partition(&self, at: PartitionId) -> Option<&PartitionRecord> {
        self.topic(at.topic)?.partitions.get(at.index as usize)
    }

    /// Whether it is a partition of an internal topic.
    pub(crate) fn has_coordinator(&self, at: PartitionId) -> bool {
        self.topic(at.topic).is_some_and(|it| is_internal_topic(&it.name))
    }

    /// Where a coordinator's requests go: to the partition's leader, or to its successor during a handover.
    pub(crate) fn coordinator(&self, now: MonoTime, at: PartitionId) -> Option<NodeId> {
        let record = self.partition(at)?;
        self.successors.of(now, at, record).or(record.leader)
    }

    pub(crate) fn set_successors(&mut self, now: MonoTime, listed: &[PlannedHandover]) {
        self.successors = Successors::new(now, listed.iter().filter(|it| self.has_coordinator(it.partition)));
    }

    /// Changes when a topic is created, grown or deleted.
    pub(crate) fn topics_version(&self) -> u64 {
        self.topics_version
    }

    /// What the topics use of `topic.memory.bytes`.
    pub(crate) fn topic_weight(&mut self) -> usize {
        let brokers = (self.brokers.len() + self.fenced_brokers.iter().count()) as u16;
        let weight = match self.topic_weight {
            Some((count, weight)) if count == brokers => weight,
            _ => self.topics().map(|it| TopicShape::of(it).weight(brokers)).sum(),
        };
        self.topic_weight = Some((brokers, weight));
        weight
    }

    pub(crate) fn has_disputed_policy(&self) -> bool {
        !self.disputed.is_empty()
    }

    /// Inserts or replaces a topic. Each partition keeps its newest record, even if updates arrive out of order.
    pub(crate) fn put_topic(&mut self, mut topic: Arc<Topic>) {
        let known = self
            .by_id
            .get(&topic.id)
            .map_or(&[][..], |known| &known.partitions);
        if self.topic(topic.id).is_some_and(|it| Arc::ptr_eq(it, &topic)) {
            return;
        }
        for (index, old) in known.iter().enumerate().take(topic.partitions.len()) {
            if old.version() > topic.partitions[index].version() {
                Arc::make_mut(&mut topic).partitions[index] = old.clone();
            }
        }
        self.topics_version += u64::from(known.len() != topic.partitions.len());
        self.topic_weight = None;
        if topic.config.has_disputed_policy() {
            self.disputed.insert(topic.id)
        } else {
            self.disputed.remove(&topic.id)
        };
        self.by_name.insert(topic.name.clone(), topic.id);
        self.by_id.insert(topic.id, topic);
    }

    /// Replaces one record of a known topic, unless that is newer.
    pub(crate) fn put_record(&mut self, at: PartitionId, record: &PartitionRecord) {
        if self
            .partition(at)
            .is_some_and(|old| old.version() <= record.version() && !old.is_same(record))
            && let Some(topic) = self.by_id.get_mut(&at.topic)
        {
            Arc::make_mut(topic).partitions[at.index as usize] = record.clone();
        }
    }

    pub(crate) fn remove_topic(&mut self, id: TopicId) {
        self.disputed.remove(&id);
        self.topics_version += 1;
        self.topic_weight = None;
        if let Some(topic) = self.by_id.remove(&id)
            && self.by_name.get(&topic.name) == Some(&id)
        {
            self.by_name.remove(&topic.name);
        }
    }

    /// The live brokers by node; none on a single node.
    pub(crate) fn brokers(&self) -> &BTreeMap<NodeId, BrokerInfo> {
        &self.brokers
    }

    pub(crate) fn set_brokers(&mut self, now: Now, brokers: BTreeMap<NodeId, BrokerInfo>) {
        self.brokers = brokers;
        self.brokers_changed_at = now.instant();
    }

    pub(crate) fn slow_broker(&self) -> Option<SlowBroker> {
        self.slow_broker
    }

    pub(crate) fn set_failed_drives(&mut self, drives: FailedDrives) {
        self.failed_drives = drives;
    }

    /// Whether a replica's drive is unusable, while its broker may be up.
    pub(crate) fn is_on_failed_drive(&self, node: NodeId, at: PartitionId) -> bool {
        self.failed_drives.holds(node, at)
            || (node == self.node.node && self.node.space.is_on_failed_drive(at))
    }

    /// Whether a replica's broker is a live member of the cluster, and its drive works.
    pub(crate) fn is_replica_online(&self, node: NodeId, at: PartitionId) -> bool {
        self.brokers.contains_key(&node) && !self.is_on_failed_drive(node, at)
    }

    pub(crate) fn is_drained(&self, node: NodeId) -> bool {
        self.security().is_some_and(|state| state.is_drained(node))
    }

    #[inline]
    pub(crate) fn tuning(&self) -> &Tuning {
        &self.tuning
    }

    pub(crate) fn shard_count(&self) -> u16 {
        self.shard_count
    }

    pub(crate) fn set_slow_broker(&mut self, slow: Option<SlowBroker>) {
        self.slow_broker = slow;
    }

    pub(crate) fn unreached(&self) -> &UnreachedBrokers {
        &self.unreached
    }

    pub(crate) fn set_unreached(&mut self, brokers: UnreachedBrokers) {
        self.unreached = brokers;
    }

    /// When a broker last joined or left, this one included; `None` on a single node.
    pub(crate) fn brokers_changed_at(&self) -> Option<MonoTime> {
        self.is_clustered.then_some(self.brokers_changed_at)
    }

    /// The brokers that are registered but down.
    pub(crate) fn fenced_brokers(&self) -> &FencedBrokers {
        &self.fenced_brokers
    }

    pub(crate) fn set_fenced_brokers(&mut self, now: Now, brokers: Vec<BrokerInfo>) {
        self.fenced_brokers.set(now, brokers);
    }

    /// The number of shards of a partition's leader; this node's when that is unknown.
    pub(crate) fn shards_of(&self, leader: Option<NodeId>) -> u16 {
        let broker = leader.and_then(|leader| self.brokers.get(&leader));
        broker.map_or(self.node.shards, |broker| broker.shards)
    }

    pub(crate) fn controller(&self) -> NodeId {
        self.controller
    }

    pub(crate) fn set_controller(&mut self, controller: NodeId) {
        self.controller = controller;
    }

    /// The cluster-wide replication throttle in bytes per second; 0 leaves it to each broker.
    pub(crate) fn throttle(&self) -> u64 {
        self.throttle
    }

    pub(crate) fn set_throttle(&mut self, rate: u64) {
        self.throttle = rate;
    }

    pub(crate) fn is_clustered(&self) -> bool {
        self.is_clustered
    }

    pub(crate) fn set_clustered(&mut self) {
        self.is_clustered = true;
    }

    /// Whether the node belongs to a cluster and has no metadata yet. It must not report topics as missing meanwhile.
    pub(crate) fn is_joining(&self) -> bool {
        self.is_clustered && self.brokers.is_empty()
    }
}
