//! The typed values of the broker settings that the public [`Config`](super::Config) has no field for.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::LazyLock;

use super::etcd::CompactionMode;
use super::group::ConsumerTiming;
use super::{Draft, KEYS, Key, TopicConfig, TopicValues};

static DEFAULTS: LazyLock<BrokerSettings> = LazyLock::new(|| Draft::default().settings);

/// One field per row. Get it from [`BrokerSettings::of`]: `default()` is the blank state before the rows' defaults.
#[derive(Debug, Clone, Default)]
pub struct BrokerSettings {
    /// The defaults of topics.
    pub(crate) topic: TopicValues,
    pub(crate) num_partitions: u32,
    /// 0 is three, or as many as there are brokers.
    pub(crate) replication_factor: u16,
    pub groups: GroupConfig,
    pub(crate) transactions: TransactionConfig,
    pub balance: BalanceConfig,
    pub tier: super::tier::TierConfig,
    pub(crate) selects_by_rack: bool,
    pub(crate) evicts_slow_brokers: bool,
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
    pub(super) cleaner_bytes: Option<u64>,
    pub(crate) validates_compressed: bool,
    pub producer_expiry_ms: u64,
    pub memory: super::memory::MemoryLimits,
    pub max_producers: usize,
    pub(crate) max_fetch_session_partitions: usize,
    pub etcd_compaction: CompactionMode,
    pub(crate) allows_plaintext_etcd: bool,
    pub cluster_name: Option<String>,
    pub admin_hosts: Vec<String>,
    pub(crate) super_users: BTreeSet<String>,
    /// Whether a resource without any ACL is open to all.
    pub(crate) allows_unlisted: bool,
    pub max_connections_per_ip: Option<usize>,
    pub max_connections_overrides: BTreeMap<IpAddr, usize>,
    pub max_handshakes_per_ip: usize,
}

impl BrokerSettings {
    /// Parses `Config::given` or `NodeInfo::settings`, the only form in which those public types can carry these values.
    /// Call it at startup and keep the fields that you need.
    pub fn of(given: &BTreeMap<String, String>) -> BrokerSettings {
        let mut settings = DEFAULTS.clone();
        // In reverse, so that milliseconds override hours.
        for key in KEYS.iter().rev() {
            if let Some(text) = given.get(key.name) {
                // `Config::from_layers` has refused bad values.
                let _ = key.set_field(&mut settings, text);
            }
        }
        let is_chosen = Key::defaults_of("retention.ms").any(|key| given.contains_key(key.name));
        settings.topic.options.has_chosen_retention = is_chosen.into();
        settings
    }

    /// Whether a default for `retention.ms` is given.
    pub fn has_chosen_retention(&self) -> bool {
        !TopicConfig::default().ages_from_append(&self.topic.options)
    }

    /// One shard's part of the cleaner's memory, if that is set.
    pub(crate) fn cleaner_memory(&self, shards: u16) -> Option<usize> {
        usize::try_from(self.cleaner_bytes? / u64::from(shards.max(1))).ok()
    }
}

/// The settings of the group coordinator.
#[derive(Debug, Clone, Default)]
pub struct GroupConfig {
    pub(crate) session_timeout_ms: Bounds,
    pub(crate) initial_rebalance_delay_ms: i32,
    /// For groups without settings of their own.
    pub(crate) consumer: ConsumerTiming,
    /// What a group's own settings may be.
    pub(super) consumer_session_bounds: Bounds,
    pub(super) consumer_heartbeat_bounds: Bounds,
    pub(crate) share: super::share::ShareSettings,
    pub(super) share_bounds: super::share::ShareBounds,
    pub(crate) max_share_members: usize,
    pub(crate) max_members: usize,
    pub(crate) max_groups: usize,
    pub(crate) max_metadata_bytes: usize,
    pub(crate) retention_ms: i64,
    pub(crate) retention_check_ms: u64,
    pub(crate) commit_timeout_ms: u64,
    /// 0 is three, or as many as there are brokers.
    pub(crate) replication_factor: u16,
}

impl GroupConfig {
    /// Members that one LeaveGroup may name. A group can have more than `group.max.size`, from before that was lowered.
    pub(crate) fn max_leaving(&self) -> usize {
        self.max_members.max(DEFAULTS.groups.max_members)
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub struct TransactionConfig {
    pub(crate) max_timeout_ms: i32,
    pub(crate) id_expiration_ms: u64,
    /// The epoch of a new transactional id: 0, unless a simulation wants the epochs to run out.
    pub(crate) first_epoch: i16,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BalanceConfig {
    pub is_continuous: bool,
    pub interval_ms: u64,
    pub dead_ms: u64,
    /// Bytes per second and broker; 0 is unlimited.
    pub throttle: u64,
    pub max_moves: usize,
}

/// An inclusive range whose ends are two settings.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Bounds {
    pub(super) min: i32,
    pub(super) max: i32,
}

impl Bounds {
    pub(crate) fn contains(self, value: &i32) -> bool {
        (self.min..=self.max).contains(value)
    }
}
