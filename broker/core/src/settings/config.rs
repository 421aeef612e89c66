//! The public form of a broker's settings. Programs construct these structs, so they cannot get more fields: see
//! [`BrokerSettings`].

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use ringfence_protocol::connection::HostPort;

use super::etcd::EtcdConfig;
use super::{BrokerSettings, TopicSettings};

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
    pub polite: bool,
    /// The controller listener, which serves brokers while this node is the controller.
    pub control: SocketAddr,
    /// The controller address given to brokers; the listen address when unset.
    pub advertised_control: Option<HostPort>,
}

/// Limits on the resources that clients can use. Per shard unless stated otherwise.
#[derive(Debug, Clone, PartialEq, Eq)]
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
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// `node.id`.
    pub node_id: u32,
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
    /// `log.burst.bytes`: bytes of large batches that go through the journal before load counts as sustained; `None`
    /// lets the engine choose.
    pub burst_bytes: Option<u64>,
    /// `log.extent.bytes`: the batch size from which direct writes apply under sustained load.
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
}

impl Config {
    /// Parses the settings that have no field here.
    pub fn settings(&self) -> BrokerSettings {
        BrokerSettings::of(&self.given)
    }

    /// The state before the rows' defaults are applied. Only the listen addresses have no default in a row.
    pub(super) fn blank() -> Config {
        let local = |port| SocketAddr::from(([127, 0, 0, 1], port));
        Config {
            node_id: 0,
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
                polite: false,
                control: local(9193),
                advertised_control: None,
            },
            topic_defaults: TopicSettings::default(),
            num_partitions: 0,
            max_partitions_per_topic: 0,
            limits: Limits {
                max_connections: 0,
                max_request_bytes: 0,
                idle_ms: 0,
                handshake_ms: 0,
                max_in_flight: 0,
                max_connection_bytes: 0,
                max_shard_bytes: 0,
                max_fetches: 0,
                max_requests: 0,
                max_forward_bytes: 0,
                max_fetch_wait_ms: 0,
                replica_lag_ms: 0,
                replica_fetchers: 0,
                catch_up_rate: 0,
                max_fetch_bytes: 0,
                max_request_timeout_ms: 0,
            },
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
        }
    }
}
