//! A broker's settings, parsed once.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::LazyLock;

use ringfence_protocol::connection::HostPort;

use super::etcd::{CompactionMode, EtcdConfig};
use super::{BalanceConfig, Draft, GroupConfig, KEYS, Key, TopicSettings, TransactionConfig};
use crate::NodeId;

/// Which cores carry shards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cores {
    /// One shard per core the process may use.
    All,
    /// The first this many of them.
    Count(u16),
    /// Exactly these cores.
    List(Vec<u16>),
}

/// Where the cluster's metadata is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MetadataChoice {
    /// In this node's data directory, for a single node.
    Embedded,
    /// In etcd, for a cluster.
    Etcd(EtcdConfig),
}

/// Settings that apply only in a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterConfig {
    /// `broker.session.timeout.ms`.
    pub session_ms: u64,
    /// `unclean.recovery.wait.ms`.
    pub recovery_wait_ms: u64,
    /// `broker.rack`; may be empty.
    pub rack: String,
    /// `default.replication.factor`; 0 is three, or as many as there are brokers.
    pub replication_factor: u16,
    /// `delete.topic.enable`.
    pub deletion: bool,
    /// `auto.leader.rebalance.enable`.
    pub rebalance: bool,
    /// `leader.imbalance.check.interval.seconds`.
    pub rebalance_s: u64,
    /// `controlled.shutdown.enable`.
    pub controlled_shutdown: bool,
    /// The controller listener, which serves brokers while this node is the controller.
    pub control: SocketAddr,
    /// The controller address given to brokers; the listen address when unset.
    pub advertised_control: Option<HostPort>,
}

/// Limits on the resources that clients can use. Per shard unless stated otherwise.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Limits {
    /// `max.connections`: connections to the whole node, shared by all shards.
    pub max_connections: usize,
    /// `socket.request.max.bytes`: the largest request frame.
    pub max_request_bytes: usize,
    /// `connections.max.idle.ms`: a connection without traffic and without a request in flight is closed after this.
    pub idle_ms: u64,
    /// `handshake.timeout.ms`: time from accept to a complete Hello.
    pub handshake_ms: u64,
    /// `max.in.flight.requests.per.connection`: beyond it the connection is not read from.
    pub max_in_flight: usize,
    /// `max.in.flight.bytes.per.connection`: requests in progress and unsent responses.
    pub max_connection_bytes: usize,
    /// `queued.max.request.bytes`: the same over all connections of a shard.
    pub max_shard_bytes: usize,
    /// `queued.max.fetches`: parked fetches; beyond it the next to expire completes early.
    pub max_fetches: usize,
    /// `queued.max.requests`: other requests in flight; beyond it reading from clients pauses.
    pub max_requests: usize,
    /// `forward.max.bytes`: requests in flight from one shard to one other shard.
    pub max_forward_bytes: usize,
    /// `fetch.max.wait.limit.ms`: the longest a fetch may be parked.
    pub max_fetch_wait_ms: u64,
    /// `replica.lag.time.max.ms`: how long a follower may lag before it is removed from the ISR.
    pub replica_lag_ms: u64,
    /// `num.replica.fetchers`: connections from each follower shard to each leader shard.
    pub replica_fetchers: u16,
    /// `leader.replication.throttled.rate`: bytes per second from the whole node to replicas outside the ISR; 0 is
    /// unlimited.
    pub catch_up_rate: u64,
    /// `fetch.max.bytes`: the maximum size of a fetch response, whatever the request asks for.
    pub max_fetch_bytes: usize,
    /// `request.timeout.limit.ms`: the longest a produce may wait for its acknowledgement.
    pub max_request_timeout_ms: u64,
}

/// All settings of a node, validated.
#[derive(Debug, Clone)]
pub struct Config {
    /// `node.id`.
    pub node_id: NodeId,
    /// `log.dirs`: the data directory, or the first of several.
    pub data_dir: PathBuf,
    /// `shard.cores`.
    pub cores: Cores,
    /// Native listener.
    pub native: SocketAddr,
    /// Kafka listener; `None` when Kafka clients are not served.
    pub kafka: Option<SocketAddr>,
    /// Admin HTTP listener.
    pub admin: SocketAddr,
    /// The native address given to clients; the listen address when unset.
    pub advertised_native: Option<HostPort>,
    /// The same for Kafka clients.
    pub advertised_kafka: Option<HostPort>,
    /// `auto.create.topics.enable`.
    pub creates_topics: bool,
    /// The explicit settings by key, after merging the layers.
    pub given: BTreeMap<String, String>,
    /// The settings that decide how long something is kept, from all layers, including the overruled ones.
    pub limit_entries: Vec<(String, String)>,
    /// `metadata.store`.
    pub metadata: MetadataChoice,
    /// Settings that apply only in a cluster.
    pub cluster: ClusterConfig,
    /// Defaults of topics.
    pub topic_defaults: TopicSettings,
    /// `num.partitions`: of a topic created without a count.
    pub num_partitions: u32,
    /// `max.partitions.per.topic`.
    pub max_partitions_per_topic: u32,
    /// Bounds on clients.
    pub limits: Limits,
    /// `log.journal.bytes`: journal of one shard; `None` lets the engine choose.
    pub journal_bytes: Option<u64>,
    /// `log.memory.bytes`: memory for accepted bytes not yet in segments, of one shard; `None` lets the engine choose.
    pub memory_bytes: Option<u64>,
    /// `log.burst.bytes`: the most bytes that go through the journal before load counts as sustained; `None`
    /// lets the engine choose.
    pub burst_bytes: Option<u64>,
    /// `log.extent.bytes`: the backlog of a partition from which direct writes always apply under sustained load.
    pub extent_bytes: usize,
    /// `file.delete.delay.ms`.
    pub delete_delay_ms: u64,
    /// `log.linger.us`: how long a journal write may wait for more batches.
    pub linger_us: u64,
    /// `log.stall.limit.ms`: a shard whose disk stalls for longer refuses new records; 0 disables this.
    pub stall_limit_ms: u64,
    /// `leader.epoch.checkpoint.max.entries`.
    pub epoch_entries: usize,
    /// `log.scrub.bytes.per.second`: of the whole node; 0 is off.
    pub scrub_bytes_per_second: u64,
    /// `log.scrub.interval.ms`.
    pub scrub_interval_ms: u64,
    pub groups: GroupConfig,
    pub transactions: TransactionConfig,
    pub balance: BalanceConfig,
    pub tier: super::tier::TierConfig,
    pub selects_by_rack: bool,
    pub evicts_slow_brokers: bool,
    pub log_levels: Option<super::log_levels::LogLevels>,
    /// 0 is off.
    pub group_lag_interval_ms: u64,
    pub data_dirs: Vec<PathBuf>,
    pub is_disposable: bool,
    pub metadata_dir: Option<PathBuf>,
    pub journal_dir: Option<PathBuf>,
    pub io_queue_bytes: Option<u64>,
    pub socket_send_bytes: Option<usize>,
    pub socket_receive_bytes: Option<usize>,
    pub replica_receive_bytes: Option<usize>,
    pub journal_writes_per_second: u64,
    pub owners_per_drive: Option<u16>,
    pub pretended_cores: Option<u16>,
    pub poll_us: u64,
    pub io_driver: ringfence_engine::io::uring::Driver,
    pub retention_check_ms: u64,
    /// Over all shards; `None` lets the engine choose.
    pub cleaner_bytes: Option<u64>,
    pub validates_compressed: bool,
    pub producer_expiry_ms: u64,
    pub memory: super::memory::MemoryLimits,
    pub max_producers: usize,
    pub max_fetch_session_partitions: usize,
    pub etcd_compaction: CompactionMode,
    pub allows_plaintext_etcd: bool,
    pub cluster_name: Option<String>,
    pub admin_hosts: Vec<String>,
    pub super_users: BTreeSet<String>,
    /// Whether a resource without any ACL is open to all.
    pub allows_unlisted: bool,
    pub max_connections_per_ip: Option<usize>,
    pub max_connections_overrides: BTreeMap<IpAddr, usize>,
    pub max_handshakes_per_ip: usize,
}

impl Default for Config {
    fn default() -> Config {
        Config::built_in().clone()
    }
}

impl Config {
    /// The settings of a broker that was given none. It lacks a data directory.
    pub fn built_in() -> &'static Config {
        static BUILT_IN: LazyLock<Config> = LazyLock::new(|| Draft::default().config);
        &BUILT_IN
    }

    /// [`Config::with`] over the built-in settings.
    pub fn of(stored: &BTreeMap<String, String>) -> Config {
        Config {
            given: stored.clone(),
            ..Config::built_in().clone().with(stored, |_| true)
        }
    }

    /// Adds the `chosen` ones of settings that were validated when they were stored.
    pub fn with(mut self, stored: &BTreeMap<String, String>, chosen: impl Fn(&Key) -> bool) -> Config {
        // In reverse, so that milliseconds override hours.
        for key in KEYS.iter().rev().filter(|key| chosen(key)) {
            // A later release may have stored a value that this one refuses.
            if let Some(value) = stored
                .get(key.name)
                .filter(|it| key.set_field(&mut self, it).is_ok())
            {
                key.finer_units().for_each(|finer| _ = self.given.remove(finer));
                self.given.insert(key.name.to_owned(), value.clone());
            }
        }
        self.note_chosen_retention();
        self
    }

    pub(super) fn note_chosen_retention(&mut self) {
        self.topic_defaults.has_chosen_retention =
            Key::defaults_of("retention.ms").any(|key| self.given.contains_key(key.name));
    }

    /// One shard's part of the cleaner's memory, if that is set.
    pub(crate) fn cleaner_memory(&self, shards: u16) -> Option<usize> {
        usize::try_from(self.cleaner_bytes? / u64::from(shards.max(1))).ok()
    }

    /// The state before the rows' defaults are applied. Only the listen addresses have no default in a row.
    pub(super) fn blank() -> Config {
        let local = |port| SocketAddr::from(([127, 0, 0, 1], port));
        Config {
            node_id: NodeId(0),
            data_dir: PathBuf::new(),
            cores: Cores::All,
            native: local(9192),
            kafka: Some(local(9092)),
            admin: local(9644),
            advertised_native: None,
            advertised_kafka: None,
            creates_topics: false,
            given: BTreeMap::new(),
            limit_entries: Vec::new(),
            metadata: MetadataChoice::Embedded,
            cluster: ClusterConfig {
                session_ms: 0,
                recovery_wait_ms: 0,
                rack: String::new(),
                replication_factor: 0,
                deletion: false,
                rebalance: false,
                rebalance_s: 0,
                controlled_shutdown: false,
                control: local(9193),
                advertised_control: None,
            },
            topic_defaults: TopicSettings::default(),
            num_partitions: 0,
            max_partitions_per_topic: 0,
            limits: Limits::default(),
            journal_bytes: None,
            memory_bytes: None,
            burst_bytes: None,
            extent_bytes: 0,
            delete_delay_ms: 0,
            linger_us: 0,
            stall_limit_ms: 0,
            epoch_entries: 0,
            scrub_bytes_per_second: 0,
            scrub_interval_ms: 0,
            groups: Default::default(),
            transactions: Default::default(),
            balance: Default::default(),
            tier: Default::default(),
            selects_by_rack: Default::default(),
            evicts_slow_brokers: Default::default(),
            log_levels: Default::default(),
            group_lag_interval_ms: Default::default(),
            data_dirs: Default::default(),
            is_disposable: Default::default(),
            metadata_dir: Default::default(),
            journal_dir: Default::default(),
            io_queue_bytes: Default::default(),
            socket_send_bytes: Default::default(),
            socket_receive_bytes: Default::default(),
            replica_receive_bytes: Default::default(),
            journal_writes_per_second: Default::default(),
            owners_per_drive: Default::default(),
            pretended_cores: Default::default(),
            poll_us: Default::default(),
            io_driver: Default::default(),
            retention_check_ms: Default::default(),
            cleaner_bytes: Default::default(),
            validates_compressed: Default::default(),
            producer_expiry_ms: Default::default(),
            memory: Default::default(),
            max_producers: Default::default(),
            max_fetch_session_partitions: Default::default(),
            etcd_compaction: Default::default(),
            allows_plaintext_etcd: Default::default(),
            cluster_name: Default::default(),
            admin_hosts: Default::default(),
            super_users: Default::default(),
            allows_unlisted: Default::default(),
            max_connections_per_ip: Default::default(),
            max_connections_overrides: Default::default(),
            max_handshakes_per_ip: Default::default(),
        }
    }
}
