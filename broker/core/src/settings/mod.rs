//! Settings of a broker and of a topic, under Kafka's names where Kafka has them.
//!
//! Each setting is one row with its name, type, default, parser and description: in `keys.rs` for a broker, in
//! `topic/keys.rs` for a topic. Files, the environment, flags, DescribeConfigs, the reference and the agreement between
//! brokers all read that row. The parser stores the value in a typed field; the field is in [`Config`] or [`TopicSettings`].

pub mod agreement;
pub mod compaction;
mod config;
mod conflicts;
pub mod deletion;
pub mod describe;
mod draft;
pub mod durability;
mod environment;
mod error;
pub mod etcd;
mod exposure;
pub(crate) mod file;
pub mod forecast;
mod foreign;
mod gaps;
pub mod goal;
pub mod group;
pub mod held;
mod inert;
mod java_pattern;
pub mod kept;
mod key;
mod keys;
mod layer;
mod layering;
pub mod lifetimes;
pub mod listeners;
pub mod live;
pub mod log_levels;
pub mod memory;
pub(crate) mod min_isr;
pub mod mirrored;
pub mod oauth;
mod parse;
pub mod principal_rules;
pub mod protection;
pub mod security;
mod services;
pub mod shard_aware;
pub(crate) mod share;
#[cfg(test)]
mod tests;
pub mod tier;
mod topic;
pub mod units;

pub use config::{ClusterConfig, Config, Cores, Limits, MetadataChoice};
pub use draft::Draft;
pub use environment::{ENV_PREFIX, Environment};
pub use error::ConfigError;
pub use exposure::Exposure;
pub use foreign::is_alias;
pub(crate) use inert::LOG_DIRS_THROTTLE;
pub use key::Key;
pub use keys::KEYS;
pub use layer::{Layer, Source};
pub use services::{BalanceConfig, GroupConfig, TransactionConfig};
pub(crate) use topic::{
    Aspect, CHOSEN_RETENTION, Holder, Inheritance, Inherited, RECORD_LIMIT, ValueSource, stored,
};
pub use topic::{COMMIT_RULE, MAX_MESSAGE_BYTES};
pub use topic::{Durability, TopicConfig, TopicConfigError, TopicSettings, TopicState};
