//! The released items of `config`.

pub use crate::settings::{
    ClusterConfig, Config, ConfigError, Cores, Draft, Durability, ENV_PREFIX, HostPort, KEYS, Key, Layer,
    Limits, MetadataChoice, Source, TopicConfig, TopicConfigError, TopicNameError, TopicSettings,
    check_topic_name,
};

pub mod units {
    pub use crate::settings::units::{duration, normalize, seconds, size};
}
