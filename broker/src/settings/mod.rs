//! Settings of a node and of a topic: names, defaults, layers, validation.
//!
//! Kafka's key names are kept where Kafka has the setting. Each key is defined once, in the table [`KEYS`]; file,
//! environment and flags are layers of (key, value) text, a later layer wins. Reading a file or the
//! environment is the caller's work.

pub(crate) mod compaction;
pub(crate) mod describe;
mod environment;
pub(crate) mod etcd;
mod exposure;
pub(crate) mod file;
mod foreign;
pub(crate) mod goal;
mod inert;
mod keys;
mod layering;
pub(crate) mod listeners;
pub(crate) mod produce;
pub(crate) mod security;
#[cfg(test)]
mod security_tests;
mod topic;
pub(crate) mod units;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use thiserror::Error;

use crate::settings::etcd::{EtcdConfig, EtcdTls, EtcdUser};

pub(crate) use describe::number_or_default;
pub(crate) use exposure::Exposure;
pub(crate) use foreign::{is_typo, suggestion};
pub use keys::{KEYS, Key};
pub use topic::{Durability, TopicConfig, TopicConfigError, TopicNameError, TopicSettings, check_topic_name};

/// Prefix of environment variables: `log.dirs` is `RINGFENCE_LOG_DIRS`.
pub const ENV_PREFIX: &str = "RINGFENCE_";

/// Where a setting came from; shown in messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The configuration file.
    File,
    /// An environment variable.
    Environment,
    /// The command line.
    Flag,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Source::File => "configuration file",
            Source::Environment => "environment",
            Source::Flag => "command line",
        })
    }
}

/// Why the settings cannot be used. The message names the key, the value and what is allowed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ConfigError {
    /// No such key.
    #[error("unknown setting '{key}' in the {from}{}; `ringfence serve --help` lists the known ones", foreign::suggestion(key, KEYS.iter().map(|key| key.name)))]
    UnknownKey { key: String, from: Source },
    /// The value does not fit the key.
    #[error("setting '{key}' = '{value}' ({from}): {reason}")]
    BadValue {
        key: String,
        value: String,
        from: Source,
        reason: String,
    },
    /// A key without default is not set.
    #[error("setting '{key}' is required: {hint}")]
    Missing { key: &'static str, hint: &'static str },
    /// Two settings contradict each other.
    #[error("{0}")]
    Contradiction(String),
    /// The file cannot be read.
    #[error("the configuration file {path} cannot be read: {reason}")]
    Unreadable { path: String, reason: String },
    /// The file is not TOML.
    #[error("the configuration file is not valid TOML: {0}")]
    Syntax(String),
}

/// One source of settings: (key, value) pairs of text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layer {
    /// Where the pairs came from.
    pub from: Source,
    /// Key as in [`KEYS`], value as text.
    pub entries: Vec<(String, String)>,
}

impl Layer {
    /// A layer of command-line flags.
    #[must_use]
    pub fn flags(entries: Vec<(String, String)>) -> Layer {
        Layer {
            from: Source::Flag,
            entries,
        }
    }

    /// Reads the text of a configuration file. Dotted keys and tables mean the same: `log.dirs = "x"` and
    /// `[log]` with `dirs = "x"`.
    ///
    /// # Errors
    /// [`ConfigError::Syntax`] when the text is not TOML.
    pub fn from_toml(text: &str) -> Result<Layer, ConfigError> {
        let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
            // Without the line's text, which may hold a password.
            let line = text[..error.span().map_or(0, |span| span.start)]
                .matches('\n')
                .count()
                + 1;
            ConfigError::Syntax(format!("line {line}: {}", error.message()))
        })?;
        let mut entries = Vec::new();
        flatten("", &table, &mut entries);
        Ok(Layer {
            from: Source::File,
            entries,
        })
    }
}

fn flatten(prefix: &str, table: &toml::Table, entries: &mut Vec<(String, String)>) {
    for (name, value) in table {
        let key = if prefix.is_empty() {
            name.clone()
        } else {
            format!("{prefix}.{name}")
        };
        match value {
            toml::Value::Table(inner) => flatten(&key, inner, entries),
            toml::Value::Array(items) => {
                let items: Vec<String> = items.iter().map(plain).collect();
                entries.push((key, items.join(",")));
            }
            other => entries.push((key, plain(other))),
        }
    }
}

fn plain(value: &toml::Value) -> String {
    match value {
        toml::Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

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

/// An advertised address: a host name or IP address, and a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPort {
    /// Name or IP address.
    pub host: String,
    /// Port; not 0.
    pub port: u16,
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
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
    /// `log.dirs`: the data directory.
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
    /// Settings from `layers`, weakest first, over the defaults.
    ///
    /// # Errors
    /// See [`ConfigError`]; the first problem found is reported.
    pub fn from_layers(layers: &[Layer]) -> Result<Config, ConfigError> {
        let mut draft = Draft::default();
        let mut ignored = Vec::new();
        for layer in layers {
            // Gives synonyms Kafka's precedence: `.ms` over `.minutes` over `.hours`, `log.dirs` over `log.dir`.
            let mut entries = Vec::from_iter(&layer.entries);
            entries.sort_by_key(|(name, _)| name);
            for (name, value) in entries {
                if !draft.apply(name, value, layer.from)? {
                    ignored.push(name.as_str());
                }
            }
        }
        if !ignored.is_empty() {
            let is_cluster =
                |key: &&str| key.starts_with("controller.quorum.") || *key == "zookeeper.connect";
            let hint =
                match draft.config.metadata == MetadataChoice::Embedded && ignored.iter().any(is_cluster) {
                    true => "; this broker is a single node until metadata.store names an etcd",
                    false => "",
                };
            tracing::warn!(
                "these Kafka settings have no effect here: {}{hint}",
                ignored.join(", ")
            );
        }
        draft.finish()
    }
}

/// An incomplete [`Config`], while layers are being applied.
#[derive(Debug, Clone)]
pub struct Draft {
    data_dir: Option<PathBuf>,
    config: Config,
    named: listeners::Named,
    history: layering::History,
    /// For the address in `metadata.store`.
    etcd_user: EtcdUser,
    /// The files of `etcd.ssl.*`: CA, client certificate, key.
    etcd_tls: [Option<PathBuf>; 3],
}

impl Default for Draft {
    fn default() -> Draft {
        let local = |port| SocketAddr::from(([127, 0, 0, 1], port));
        Draft {
            data_dir: None,
            named: listeners::Named::default(),
            history: layering::History::default(),
            config: Config {
                node_id: 1,
                data_dir: PathBuf::new(),
                cores: Cores::All,
                native: local(9192),
                kafka: Some(local(9092)),
                admin: local(9644),
                advertised_native: None,
                advertised_kafka: None,
                creates_topics: true,
                given: BTreeMap::new(),
                metadata: MetadataChoice::Embedded,
                cluster: ClusterConfig {
                    session_ms: 3_000,
                    recovery_wait_ms: 30_000,
                    rack: String::new(),
                    replication_factor: 0,
                    deletion: true,
                    rebalance: true,
                    rebalance_s: 300,
                    polite: true,
                    control: local(9193),
                    advertised_control: None,
                },
                topic_defaults: TopicSettings::default(),
                num_partitions: 1,
                max_partitions_per_topic: 100_000,
                limits: Limits {
                    max_connections: 10_000,
                    max_request_bytes: 100 << 20,
                    idle_ms: 600_000,
                    handshake_ms: 10_000,
                    max_in_flight: 64,
                    max_connection_bytes: 128 << 20,
                    max_shard_bytes: 256 << 20,
                    max_fetches: 200_000,
                    max_requests: 20_000,
                    max_forward_bytes: 64 << 20,
                    max_fetch_wait_ms: 60_000,
                    replica_lag_ms: 10_000,
                    replica_fetchers: 1,
                    catch_up_rate: 0,
                    max_fetch_bytes: 64 << 20,
                    max_request_timeout_ms: 300_000,
                },
                journal_bytes: None,
                memory_bytes: None,
                burst_bytes: None,
                extent_bytes: 256 << 10,
                delete_delay_ms: 60_000,
                linger_us: 0,
                stall_limit_ms: 5_000,
                epoch_entries: 100,
                scrub_bytes_per_second: 16 << 20,
                scrub_interval_ms: 86_400_000,
            },
            etcd_user: EtcdUser {
                name: String::new(),
                password: String::new(),
            },
            etcd_tls: [None, None, None],
        }
    }
}

impl Draft {
    /// Applies one setting. Returns false for a Kafka setting that has no effect here.
    fn apply(&mut self, name: &str, value: &str, from: Source) -> Result<bool, ConfigError> {
        let (stored, base) = match security::split_override(name) {
            // One spelling, so that a later layer replaces an earlier one.
            Some((of, key)) => (
                format!("listener.name.{}.{key}", listeners::canonical(of).to_lowercase()),
                key,
            ),
            None => (foreign::canonical(name).to_owned(), foreign::canonical(name)),
        };
        let Some(key) = KEYS.iter().find(|key| key.name == base) else {
            return match foreign::is_ignorable(name, value.trim()) {
                Ok(true) => {
                    self.history.ignore(name, value);
                    Ok(false)
                }
                Ok(false) => Err(ConfigError::UnknownKey {
                    key: name.to_owned(),
                    from,
                }),
                // Without the value, which may be a secret.
                Err(reason) => Err(ConfigError::Contradiction(format!(
                    "setting '{name}' ({from}): {reason}"
                ))),
            };
        };
        let bad_value = |reason| ConfigError::BadValue {
            key: name.to_owned(),
            value: value.to_owned(),
            from,
            reason,
        };
        let value = units::normalize(key.name, value.trim()).map_err(bad_value)?;
        (key.set)(self, &value).map_err(bad_value)?;
        let given = &mut self.config.given;
        let clears = value.is_empty() && given.get(&stored).is_some_and(|earlier| !earlier.is_empty());
        if clears && from == Source::Environment && foreign::is_security(base) {
            // An unset variable in a template expands to this.
            let reason =
                "an empty variable would undo the file's security setting; unset it, or change the file";
            return Err(bad_value(reason.to_owned()));
        }
        for finer in foreign::finer_units(base) {
            if given.remove(*finer).is_some() {
                tracing::warn!("{name} in the {from} overrides {finer}, which Kafka would prefer");
            }
        }
        self.history.note(&stored, &value, from);
        given.insert(stored, value);
        Ok(true)
    }

    fn finish(mut self) -> Result<Config, ConfigError> {
        listeners::apply_defaults(&mut self).map_err(ConfigError::Contradiction)?;
        let mut config = self.config;
        config.data_dir = self.data_dir.ok_or(ConfigError::Missing {
            key: "log.dirs",
            hint: "name the data directory with --data-dir DIR, log.dirs in the file or RINGFENCE_LOG_DIRS",
        })?;
        let tls = tls(self.etcd_tls)?;
        if let MetadataChoice::Etcd(etcd) = &mut config.metadata {
            etcd.user = Some(self.etcd_user).filter(|user| !user.name.is_empty());
            etcd.tls = tls;
        }
        self.named
            .finish(&mut config)
            .and_then(|()| config.check_security())
            .and_then(|()| self.history.check(&config))
            .and_then(|()| config.check_effects())
            .map_err(ConfigError::Contradiction)?;
        check_addresses(&config)?;
        let limits = &config.limits;
        if limits.max_connection_bytes < limits.max_request_bytes {
            return Err(ConfigError::Contradiction(format!(
                "max.in.flight.bytes.per.connection ({}) must hold one request of socket.request.max.bytes ({})",
                limits.max_connection_bytes, limits.max_request_bytes
            )));
        }
        if limits.max_shard_bytes < limits.max_connection_bytes {
            return Err(ConfigError::Contradiction(format!(
                "queued.max.request.bytes ({}) must not be below max.in.flight.bytes.per.connection ({})",
                limits.max_shard_bytes, limits.max_connection_bytes
            )));
        }
        if config.topic_defaults.max_message_bytes + 4096 > limits.max_request_bytes {
            return Err(ConfigError::Contradiction(format!(
                "message.max.bytes ({}) does not fit a request of socket.request.max.bytes ({})",
                config.topic_defaults.max_message_bytes, limits.max_request_bytes
            )));
        }
        Ok(config)
    }
}

/// Whether the host of a HOST:PORT address is loopback.
pub(crate) fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Refuses to advertise a loopback address in a cluster that spans hosts. Otherwise broker 2 would fetch broker 1's
/// records from itself. An explicit advertised address is trusted, since all brokers may be on one host.
fn check_addresses(config: &Config) -> Result<(), ConfigError> {
    let MetadataChoice::Etcd(etcd) = &config.metadata else {
        return Ok(());
    };
    let effective_address = |own: SocketAddr, advertised: &Option<HostPort>| {
        let advertised = advertised.as_ref().map(HostPort::to_string);
        advertised.unwrap_or_else(|| own.to_string())
    };
    let cluster = &config.cluster;
    let native = effective_address(config.native, &config.advertised_native);
    let control = effective_address(cluster.control, &cluster.advertised_control);
    let hidden = [
        ("native", &native, config.advertised_native.is_none()),
        ("control", &control, cluster.advertised_control.is_none()),
    ];
    let hidden = hidden
        .into_iter()
        .find(|(_, address, is_own)| *is_own && is_loopback(address));
    let mut others = etcd.endpoints.iter().chain([&native, &control]);
    let elsewhere = others.find(|address| !is_loopback(address));
    match (hidden, elsewhere) {
        (Some((name, address, _)), Some(elsewhere)) => Err(ConfigError::Contradiction(format!(
            "with {elsewhere} the cluster may span hosts, but other hosts cannot reach the loopback address \
             {address}: set an address of this host with --{name}, for instance --{name} 10.0.0.12:{}; if \
             all brokers are on this host, pass --advertised-{name} {address}",
            address.rsplit(':').next().unwrap_or_default()
        ))),
        _ => Ok(()),
    }
}

/// The TLS settings for etcd, if any.
fn tls([ca, certificate, key]: [Option<PathBuf>; 3]) -> Result<Option<EtcdTls>, ConfigError> {
    let contradiction = |text: &str| Err(ConfigError::Contradiction(text.to_owned()));
    let identity = match (certificate, key) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        _ => return contradiction("etcd.ssl.certificate and etcd.ssl.key must be set together"),
    };
    match ca {
        Some(ca) => Ok(Some(EtcdTls { ca, identity })),
        None if identity.is_some() => contradiction("etcd.ssl.certificate needs etcd.ssl.ca"),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(entries: &[(&str, &str)]) -> Layer {
        Layer::flags(entries.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect())
    }

    fn build(entries: &[(&str, &str)]) -> Result<Config, ConfigError> {
        let mut all = vec![("log.dirs", "data")];
        all.extend_from_slice(entries);
        Config::from_layers(&[flags(&all)])
    }

    #[test]
    fn later_layers_win() {
        let file = Layer::from_toml(
            "node.id = 3\n[log]\ndirs = \"from-file\"\nretention.hours = 2\n[log.segment]\nbytes = 1048576\n",
        )
        .unwrap();
        let env = Layer::from_env(
            [
                ("RINGFENCE_LOG_DIRS".to_owned(), "from-env".to_owned()),
                ("RINGFENCE_NODE_ID".to_owned(), "4".to_owned()),
                ("RINGFENCE_BOOTSTRAP".to_owned(), "not a setting".to_owned()),
                ("PATH".to_owned(), "/bin".to_owned()),
            ]
            .into_iter(),
        );
        let config = Config::from_layers(&[file, env, flags(&[("node.id", "5")])]).unwrap();
        assert_eq!(config.node_id, 5);
        assert_eq!(config.data_dir, PathBuf::from("from-env"));
        assert_eq!(config.topic_defaults.segment_bytes, 1 << 20);
        assert_eq!(config.topic_defaults.retention_ms, Some(2 * 3_600_000));
    }

    #[test]
    fn listeners_and_cores() {
        let config = build(&[
            ("listeners", "NATIVE://0.0.0.0:19192, ADMIN://[::1]:1"),
            ("advertised.listeners", "NATIVE://broker.example:7"),
            ("shard.cores", "0,2-4"),
        ])
        .unwrap();
        assert_eq!(config.native, "0.0.0.0:19192".parse().unwrap());
        assert_eq!(config.admin, "[::1]:1".parse().unwrap());
        assert_eq!(config.advertised_native.unwrap().to_string(), "broker.example:7");
        assert_eq!(config.cores, Cores::List(vec![0, 2, 3, 4]));
        assert_eq!(build(&[("shard.cores", "4")]).unwrap().cores, Cores::Count(4));
        assert_eq!(
            build(&[("shard.cores", "3-3")]).unwrap().cores,
            Cores::List(vec![3])
        );
    }

    #[test]
    fn bad_values_are_refused_by_name() {
        for (key, value, part) in [
            ("node.id", "-1", "whole number"),
            ("shard.cores", "0", "at least 1"),
            ("shard.cores", "1,1", "twice"),
            ("shard.cores", "5-2", "range"),
            ("log.segment.bytes", "10", "between"),
            ("log.retention.ms", "-2", "-1"),
            ("listeners", "OTHER://127.0.0.1:1", "NATIVE"),
            ("listeners", "NATIVE://nonsense", "HOST:PORT"),
            (
                "listeners",
                "KAFKA://127.0.0.1:1,KAFKA://127.0.0.1:2",
                "one KAFKA listener",
            ),
            ("log.message.timestamp.type", "Sometimes", "CreateTime"),
            ("log.durability", "maybe", "sync"),
            ("metadata.store", "zookeeper://h:1", "embedded"),
            ("metadata.store", "etcd://h:x", "etcd"),
            ("etcd.ssl.key", "k", "must be set together"),
            ("log.dirs", "a,b", "one directory"),
        ] {
            let error = build(&[(key, value)]).unwrap_err();
            let text = error.to_string();
            assert!(text.contains(key) && text.contains(part), "{key}={value}: {text}");
        }
        assert!(matches!(
            build(&[("no.such.key", "1")]),
            Err(ConfigError::UnknownKey { .. })
        ));
        assert!(matches!(
            Config::from_layers(&[]),
            Err(ConfigError::Missing { key: "log.dirs", .. })
        ));
        assert!(matches!(Layer::from_toml("= 3"), Err(ConfigError::Syntax(_))));
        assert!(matches!(
            build(&[("socket.request.max.bytes", "200000000")]),
            Err(ConfigError::Contradiction(_))
        ));
    }

    #[test]
    fn brokers_of_several_hosts_name_addresses_that_lead_to_them() {
        const FAR: (&str, &str) = ("metadata.store", "etcd://10.0.0.1:2379");
        const NEAR: (&str, &str) = ("metadata.store", "etcd://127.0.0.1:2379,localhost,[::1]:5");
        const BOTH: &str = "NATIVE://10.0.0.2:9192,CONTROLLER://0.0.0.0:9193";
        for (entries, refused) in [
            (&[NEAR][..], None),
            (&[FAR], Some("--native 10.0.0.12:9192")),
            (&[FAR, ("listeners", "NATIVE://10.0.0.2:9192")], Some("--control")),
            // Each host may have an etcd of its own.
            (
                &[NEAR, ("listeners", "NATIVE://10.0.0.2:9192")],
                Some("--control"),
            ),
            (&[FAR, ("listeners", BOTH)], None),
            (
                &[
                    FAR,
                    (
                        "advertised.listeners",
                        "NATIVE://127.0.0.1:9192,CONTROLLER://127.0.0.1:9193",
                    ),
                ],
                None,
            ),
        ] {
            let error = build(entries).err().map(|error| error.to_string());
            assert_eq!(error.is_some(), refused.is_some(), "{entries:?}: {error:?}");
            let error = error.unwrap_or_default();
            assert!(
                error.contains(refused.unwrap_or_default()),
                "{entries:?}: {error}"
            );
        }
    }

    #[test]
    fn keys_are_unique_and_documented() {
        let mut names: Vec<&str> = KEYS.iter().map(|key| key.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), KEYS.len());
        assert!(KEYS.iter().all(|key| !key.doc.is_empty()));
    }
}
