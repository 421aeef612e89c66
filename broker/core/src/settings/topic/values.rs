//! The typed values of topic settings.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use ringfence_engine::formats::batch::TimestampType;

use super::value::{CommitRule, Compression, NO_RECORD_LIMIT, Ratio};
use super::{TOPIC_KEYS, TopicKey};
use crate::settings::compaction::Cleanup;
use crate::settings::tier::{Retention, TierOptions};

static DEFAULTS: LazyLock<TopicSettings> = LazyLock::new(|| {
    let mut settings = TopicSettings::blank();
    for key in TOPIC_KEYS {
        key.set(&mut settings, key.default)
            .expect("a row's default is valid");
    }
    settings
});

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
    /// Read it with [`TopicSettings::cleanup`].
    pub cleanup_policy: Cleanup,
    pub compression: Compression,
    pub min_dirty_ratio: Ratio,
    pub min_lag_ms: u64,
    pub max_lag_ms: u64,
    pub delete_retention_ms: u64,
    pub commit_rule: CommitRule,
    pub max_record_bytes: usize,
    /// Otherwise `retention_ms` is the built-in one, and a record's age counts from its append.
    pub has_chosen_retention: bool,
    pub tier: TierOptions,
    /// A [mirror](crate::mirror) writes the topic.
    pub is_copy: bool,
    /// It is a copy, and in no drill.
    pub is_read_only: bool,
    /// The limits of a copy that do not wait for its source to delete.
    pub copy_retention: Retention,
}

impl Default for TopicSettings {
    fn default() -> TopicSettings {
        DEFAULTS.clone()
    }
}

impl TopicSettings {
    /// The state before the rows' defaults are applied.
    fn blank() -> TopicSettings {
        TopicSettings {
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
            is_copy: false,
            is_read_only: false,
            copy_retention: Retention::default(),
            unclean: false,
            cleanup_policy: Cleanup::DELETE,
            compression: Compression::default(),
            min_dirty_ratio: Ratio::default(),
            min_lag_ms: 0,
            max_lag_ms: 0,
            delete_retention_ms: 0,
            commit_rule: CommitRule::default(),
            max_record_bytes: 0,
            has_chosen_retention: false,
            tier: TierOptions::default(),
        }
    }

    pub(crate) fn wants_quorum(&self) -> bool {
        self.commit_rule == CommitRule::Quorum
    }

    /// The codec of `compression.type`; `None` keeps the producer's.
    pub(crate) fn codec(&self) -> Option<u16> {
        self.compression.0
    }

    /// `max.decompressed.message.bytes`, if it is a limit.
    pub(crate) fn record_limit(&self) -> Option<usize> {
        Some(self.max_record_bytes).filter(|most| *most < NO_RECORD_LIMIT)
    }

    /// The name and description of every setting that has an effect.
    pub fn docs() -> impl Iterator<Item = (&'static str, &'static str)> {
        TopicKey::visible().map(|key| (key.name, key.doc))
    }

    /// Every setting, as text.
    #[must_use]
    pub fn describe(&self) -> BTreeMap<&'static str, String> {
        TopicKey::visible()
            .map(|key| (key.name, key.show(self)))
            .collect()
    }
}
