//! Settings of a broker and of a topic, under Kafka's names where Kafka has them.
//!
//! Each setting is one row with its name, type, default, parser and description: in `keys.rs` for a broker, in
//! `topic/keys.rs` for a topic. Files, the environment, flags, DescribeConfigs, the reference and the agreement between
//! brokers all read that row. The parser stores the value in a typed field; new fields belong in [`BrokerSettings`] or
//! [`TopicOptions`].

mod address;
pub(crate) mod agreement;
mod broker;
pub(crate) mod compaction;
mod config;
mod conflicts;
pub(crate) mod deletion;
pub(crate) mod describe;
mod draft;
pub(crate) mod durability;
mod environment;
mod error;
pub(crate) mod etcd;
mod exposure;
pub(crate) mod file;
pub(crate) mod forecast;
mod foreign;
mod gaps;
pub(crate) mod goal;
pub(crate) mod group;
pub(crate) mod held;
mod inert;
mod java_pattern;
pub(crate) mod kept;
mod key;
mod keys;
mod layer;
mod layering;
pub(crate) mod listeners;
pub(crate) mod live;
pub(crate) mod log_levels;
pub(crate) mod memory;
pub(crate) mod min_isr;
pub(crate) mod oauth;
mod parse;
pub(crate) mod principal_rules;
pub(crate) mod protection;
mod redaction;
pub(crate) mod security;
#[cfg(test)]
mod security_tests;
pub(crate) mod shard_aware;
pub(crate) mod share;
#[cfg(test)]
mod tests;
pub(crate) mod text;
pub(crate) mod tier;
mod topic;
pub(crate) mod units;

pub use address::HostPort;
pub(crate) use address::is_loopback;
pub(crate) use broker::{BalanceConfig, BrokerSettings, GroupConfig, TransactionConfig};
pub use config::{ClusterConfig, Config, Cores, Limits, MetadataChoice};
pub use draft::Draft;
pub use environment::ENV_PREFIX;
pub use error::ConfigError;
pub(crate) use exposure::Exposure;
pub(crate) use foreign::{is_alias, is_typo, suggestion};
pub(crate) use inert::LOG_DIRS_THROTTLE;
pub use key::Key;
pub use keys::KEYS;
pub use layer::{Layer, Source};
pub(crate) use redaction::redact;
pub(crate) use topic::{
    CHOSEN_RETENTION, COMMIT_RULE, Holder, Inheritance, Inherited, MAX_MESSAGE_BYTES, RECORD_LIMIT,
    ValueSource,
};
pub use topic::{Durability, TopicConfig, TopicConfigError, TopicNameError, TopicSettings, check_topic_name};
pub(crate) use topic::{
    KRAFT_TOPIC, OFFSETS_TOPIC, TRANSACTIONS_TOPIC, TopicOptions, TopicValues, is_internal_topic,
};
