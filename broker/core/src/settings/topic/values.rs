//! The typed values of topic settings.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use ringfence_engine::formats::batch::TimestampType;
use ringfence_engine::store::LogSettings;
use ringfence_protocol::ordered::CollectTree;

use super::value::{CommitRule, Compression, Layered, Ratio};
use super::{TOPIC_KEYS, TopicKey};
use crate::settings::compaction::Cleanup;
use crate::settings::tier::TierOptions;

static DEFAULTS: LazyLock<TopicValues> = LazyLock::new(|| {
    let mut values = TopicValues {
        settings: TopicSettings::BLANK,
        options: TopicOptions::default(),
    };
    for key in TOPIC_KEYS {
        key.set(&mut values, key.default)
            .expect("a row's default is valid");
    }
    values
});

/// The settings that the public [`TopicSettings`] has no field for; new ones go here. A topic's own are read over the
/// broker's: `own.min_lag_ms.over(defaults.min_lag_ms)`. In `default()`, none is set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TopicOptions {
    pub(crate) cleanup: Layered<Cleanup>,
    pub(crate) compression: Layered<Compression>,
    pub(crate) min_dirty_ratio: Layered<Ratio>,
    pub(crate) min_lag_ms: Layered<u64>,
    pub(crate) max_lag_ms: Layered<u64>,
    pub(crate) delete_retention_ms: Layered<u64>,
    pub(crate) commit_rule: Layered<CommitRule>,
    pub(super) max_record_bytes: Layered<usize>,
    pub(crate) has_chosen_retention: Layered<bool>,
    pub(crate) tier: TierOptions,
}

impl TopicOptions {
    /// The rows' defaults, for settings that brokers cannot change.
    pub fn built_in() -> &'static TopicOptions {
        &DEFAULTS.options
    }
}

/// A value for every row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TopicValues {
    pub(crate) settings: TopicSettings,
    pub(crate) options: TopicOptions,
}

impl Default for TopicValues {
    fn default() -> TopicValues {
        DEFAULTS.clone()
    }
}

impl TopicValues {
    /// With the rows' defaults for the options.
    pub(crate) fn new(settings: TopicSettings) -> TopicValues {
        TopicValues {
            settings,
            options: DEFAULTS.options,
        }
    }

    pub(super) fn describe(&self) -> BTreeMap<&'static str, String> {
        TopicKey::visible()
            .map(|key| (key.name, key.show(self)))
            .collect_tree()
    }
}

/// `durability`: when an acknowledgement may be given.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Durability {
    /// After the journal write that holds the record completed.
    #[default]
    Sync,
    /// When the record is in memory; it is synced soon after. A crash may lose acknowledged records.
    Memory,
}

/// All settings of a topic, complete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicSettings {
    /// `retention.ms`; `None` is unlimited (-1).
    pub retention_ms: Option<u64>,
    /// `retention.bytes` per partition; `None` is unlimited (-1).
    pub retention_bytes: Option<u64>,
    /// `segment.bytes`.
    pub segment_bytes: u64,
    /// `segment.ms`.
    pub segment_ms: u64,
    /// `max.message.bytes`: the largest record batch, header included.
    pub max_message_bytes: usize,
    /// `min.insync.replicas`.
    pub min_insync_replicas: u32,
    /// `message.timestamp.type`.
    pub timestamp_type: TimestampType,
    /// `message.timestamp.before.max.ms` and `message.timestamp.after.max.ms`: how far a producer's clock may be behind and ahead.
    pub timestamp_bounds: (i64, i64),
    /// `durability`.
    pub durability: Durability,
    /// `deletion.protection`: the topic cannot be deleted while this is set.
    pub protected: bool,
    /// `unclean.leader.election.enable`: whether a replica that lacks committed records may become leader.
    pub unclean: bool,
}

impl Default for TopicSettings {
    fn default() -> TopicSettings {
        DEFAULTS.settings.clone()
    }
}

impl TopicSettings {
    /// The state before the rows' defaults are applied.
    const BLANK: TopicSettings = TopicSettings {
        retention_ms: None,
        retention_bytes: None,
        segment_bytes: 0,
        segment_ms: 0,
        max_message_bytes: 0,
        min_insync_replicas: 0,
        timestamp_type: TimestampType::CreateTime,
        timestamp_bounds: (0, 0),
        durability: Durability::Sync,
        protected: false,
        unclean: false,
    };

    /// The part the engine needs.
    #[must_use]
    pub(crate) fn log(&self) -> LogSettings {
        LogSettings {
            segment_bytes: self.segment_bytes,
            segment_ms: self.segment_ms,
            retention_bytes: self.retention_bytes,
            retention_ms: self.retention_ms,
            ages_from_append: false,
            max_message_bytes: self.max_message_bytes,
            timestamp_type: self.timestamp_type,
            memory: self.durability == Durability::Memory,
        }
    }

    /// The name and description of every setting that has an effect.
    pub fn docs() -> impl Iterator<Item = (&'static str, &'static str)> {
        TopicKey::visible().map(|key| (key.name, key.doc))
    }

    /// Every setting, as text.
    #[must_use]
    pub fn describe(&self) -> BTreeMap<&'static str, String> {
        TopicValues::new(self.clone()).describe()
    }
}
