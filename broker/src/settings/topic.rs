//! Settings of a topic under Kafka's names, and the grammar of topic names.
//!
//! A topic record stores only its overrides ([`TopicConfig`]). The node's defaults fill in the rest, so a changed
//! default applies to every topic that does not override it.

use std::collections::BTreeMap;
use std::str::FromStr;

use ringfence_engine::batch::TimestampType;
use ringfence_engine::limits::{BLOCK, MAX_BATCH_BYTES, MAX_SEGMENT_BYTES};
use ringfence_engine::store::LogSettings;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::compaction::{self, Cleanup};
use super::inert::{InertKey, UNLIMITED};
use super::keys::put;

/// Longest topic name, as in Kafka.
pub(super) const MAX_TOPIC_NAME: usize = 249;

/// Kafka's internal topics, which users must not create.
const RESERVED: [&str; 2] = ["__consumer_offsets", "__transaction_state"];

const COMPRESSION_TYPE: &str = "compression.type";

/// Values of `compression.type`, in the order of the codecs' numbers in a batch.
const CODECS: [&str; 5] = ["uncompressed", "gzip", "snappy", "lz4", "zstd"];

/// Why a topic name is refused.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum TopicNameError {
    #[error("a topic name has 1 to {MAX_TOPIC_NAME} characters, this one {0}")]
    Length(usize),
    #[error("'.' and '..' are not topic names")]
    Dots,
    #[error("a topic name holds only letters, digits, '.', '_' and '-'")]
    Character,
    #[error("'{0}' is reserved for Kafka's consumer groups and transactions")]
    Reserved(&'static str),
}

/// Checks `name` against Kafka's grammar: 1 to 249 of `[a-zA-Z0-9._-]`, not "." or "..".
///
/// # Errors
/// Which rule is broken.
pub fn check_topic_name(name: &str) -> Result<(), TopicNameError> {
    if name.is_empty() || name.len() > MAX_TOPIC_NAME {
        return Err(TopicNameError::Length(name.len()));
    }
    if name == "." || name == ".." {
        return Err(TopicNameError::Dots);
    }
    if !name
        .bytes()
        .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-'))
    {
        return Err(TopicNameError::Character);
    }
    match RESERVED.iter().find(|reserved| **reserved == name) {
        Some(reserved) => Err(TopicNameError::Reserved(reserved)),
        None => Ok(()),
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
        TopicSettings {
            retention_ms: Some(168 * 3_600_000),
            retention_bytes: None,
            segment_bytes: 1 << 30,
            segment_ms: 168 * 3_600_000,
            max_message_bytes: 1_048_588,
            min_insync_replicas: 1,
            timestamp_type: TimestampType::CreateTime,
            timestamp_bounds: (i64::MAX, i64::MAX),
            durability: Durability::Sync,
            protected: false,
            unclean: false,
        }
    }
}

impl TopicSettings {
    /// The part the engine needs.
    #[must_use]
    pub fn log(&self) -> LogSettings {
        LogSettings {
            segment_bytes: self.segment_bytes,
            segment_ms: self.segment_ms,
            retention_bytes: self.retention_bytes,
            retention_ms: self.retention_ms,
            max_message_bytes: self.max_message_bytes,
            timestamp_type: self.timestamp_type,
            memory: self.durability == Durability::Memory,
        }
    }

    /// The name and description of every setting that has an effect.
    pub fn docs() -> impl Iterator<Item = (&'static str, &'static str)> {
        TOPIC_KEYS.iter().map(|key| (key.name, key.doc))
    }

    /// Every setting, as text.
    #[must_use]
    pub fn describe(&self) -> BTreeMap<&'static str, String> {
        TOPIC_KEYS
            .iter()
            .map(|key| (key.name, (key.show)(self)))
            .collect()
    }
}

/// One topic setting: how it is read into and shown from [`TopicSettings`].
struct TopicKey {
    name: &'static str,
    doc: &'static str,
    set: fn(&mut TopicSettings, &str) -> Result<(), String>,
    show: fn(&TopicSettings) -> String,
}

const TOPIC_KEYS: &[TopicKey] = &[
    TopicKey {
        name: "retention.ms",
        doc: "Age after which a segment is deleted; -1 is unlimited.",
        set: |s, v| put(&mut s.retention_ms, limit(v)?),
        show: |s| show_limit(s.retention_ms),
    },
    TopicKey {
        name: "retention.bytes",
        doc: "Partition size above which the oldest segments are deleted; -1 is unlimited.",
        set: |s, v| put(&mut s.retention_bytes, limit(v)?),
        show: |s| show_limit(s.retention_bytes),
    },
    TopicKey {
        name: "segment.bytes",
        doc: "Size at which a segment rolls.",
        // Kafka's maximum is one block above ours, so the value is clamped.
        set: |s, v| {
            let bytes = within(v, BLOCK as u64, i32::MAX as u64)?;
            put(&mut s.segment_bytes, bytes.min(MAX_SEGMENT_BYTES))
        },
        show: |s| s.segment_bytes.to_string(),
    },
    TopicKey {
        name: "segment.ms",
        doc: "Age at which a segment rolls.",
        set: |s, v| put(&mut s.segment_ms, within(v, 1, i64::MAX as u64)?),
        show: |s| s.segment_ms.to_string(),
    },
    TopicKey {
        name: "max.message.bytes",
        doc: "Maximum size of a record batch.",
        set: |s, v| {
            put(
                &mut s.max_message_bytes,
                within(v, 61, MAX_BATCH_BYTES as u64)? as usize,
            )
        },
        show: |s| s.max_message_bytes.to_string(),
    },
    TopicKey {
        name: "min.insync.replicas",
        doc: "Smallest ISR that accepts acks=all. Topics created with three or more replicas get 2.",
        set: |s, v| put(&mut s.min_insync_replicas, within(v, 1, 1000)? as u32),
        show: |s| s.min_insync_replicas.to_string(),
    },
    TopicKey {
        name: "message.timestamp.type",
        doc: "CreateTime, or LogAppendTime to stamp records with the broker's clock.",
        set: |s, v| put(&mut s.timestamp_type, timestamp_type(v)?),
        show: |s| show_timestamp_type(s.timestamp_type).to_owned(),
    },
    TopicKey {
        name: "message.timestamp.before.max.ms",
        doc: "How far a record's timestamp may be behind the broker's clock.",
        set: |s, v| {
            put(
                &mut s.timestamp_bounds.0,
                within(v, 0, i64::MAX as u64)?.cast_signed(),
            )
        },
        show: |s| s.timestamp_bounds.0.to_string(),
    },
    TopicKey {
        name: "message.timestamp.after.max.ms",
        doc: "How far a record's timestamp may be ahead of the broker's clock.",
        set: |s, v| {
            put(
                &mut s.timestamp_bounds.1,
                within(v, 0, i64::MAX as u64)?.cast_signed(),
            )
        },
        show: |s| s.timestamp_bounds.1.to_string(),
    },
    // `TopicSettings` cannot get more fields without breaking programs, so `TopicConfig` reads the next six.
    TopicKey {
        name: compaction::POLICY,
        doc: "delete applies retention, compact keeps the latest record of each key, compact,delete does both.",
        set: |_, v| Cleanup::parse(v).map(drop),
        show: |_| "delete".to_owned(),
    },
    TopicKey {
        name: compaction::DIRTY_RATIO,
        doc: "Share of a compacted log that is not cleaned yet at which cleaning begins.",
        set: |_, v| compaction::check(compaction::DIRTY_RATIO, v),
        show: |_| "0.5".to_owned(),
    },
    TopicKey {
        name: compaction::MIN_LAG,
        doc: "Age below which a record is not compacted.",
        set: |_, v| compaction::check(compaction::MIN_LAG, v),
        show: |_| "0".to_owned(),
    },
    TopicKey {
        name: compaction::MAX_LAG,
        doc: "Age at which a record's segment is rolled and cleaned, whatever the ratio.",
        set: |_, v| compaction::check(compaction::MAX_LAG, v),
        show: |_| UNLIMITED.to_owned(),
    },
    TopicKey {
        name: compaction::DELETE_RETENTION,
        doc: "How long a tombstone stays after it was first cleaned.",
        set: |_, v| compaction::check(compaction::DELETE_RETENTION, v),
        show: |_| "86400000".to_owned(),
    },
    TopicKey {
        name: COMPRESSION_TYPE,
        doc: "producer keeps each batch's codec; with uncompressed, gzip, snappy, lz4 or zstd the leader recompresses.",
        set: |_, v| codec(v).map(drop),
        show: |_| "producer".to_owned(),
    },
    TopicKey {
        name: "unclean.leader.election.enable",
        doc: "Whether a replica that lacks committed records may become leader.",
        set: |s, v| put(&mut s.unclean, super::keys::truth(v)?),
        show: |s| s.unclean.to_string(),
    },
    TopicKey {
        name: "deletion.protection",
        doc: "Whether requests to delete the topic are refused.",
        set: |s, v| put(&mut s.protected, super::keys::truth(v)?),
        show: |s| s.protected.to_string(),
    },
    TopicKey {
        name: "durability",
        doc: "sync, or memory to acknowledge records before they are synced.",
        set: |s, v| put(&mut s.durability, durability(v)?),
        show: |s| show_durability(s.durability).to_owned(),
    },
];

/// Why a topic setting is refused.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum TopicConfigError {
    #[error("unknown topic setting '{0}'{suggestion}", suggestion = super::foreign::suggestion(.0, TOPIC_KEYS.iter().map(|key| key.name)))]
    UnknownKey(String),
    #[error("topic setting '{key}' = '{value}': {reason}")]
    BadValue {
        key: String,
        value: String,
        reason: String,
    },
    #[error("'{0}' is set twice")]
    Twice(String),
}

/// A topic's overrides, as validated text.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TopicConfig {
    overrides: BTreeMap<String, String>,
    /// Stored and sent apart from the settings: older brokers discard all of them when one is unknown.
    #[serde(skip)]
    pub(crate) goal: Option<super::goal::ReplicaGoal>,
    /// Retention and compaction wait: the metadata was restored, and a missing broker may know newer settings.
    #[serde(skip)]
    pub(crate) is_suspended: bool,
}

impl TopicConfig {
    /// A topic's own settings from (key, value) pairs.
    ///
    /// # Errors
    /// The first pair that is unknown, out of range or given twice.
    pub fn new<'a>(
        pairs: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<TopicConfig, TopicConfigError> {
        let mut config = TopicConfig::default();
        for (key, value) in pairs {
            if config.overrides.contains_key(key) {
                return Err(TopicConfigError::Twice(key.to_owned()));
            }
            config.set(key, value)?;
        }
        Ok(config)
    }

    /// Sets one key.
    ///
    /// # Errors
    /// When it is unknown or its value out of range; nothing is changed then.
    pub fn set(&mut self, key: &str, value: &str) -> Result<(), TopicConfigError> {
        let value = value.trim();
        let checked = match InertKey::find(key) {
            Some(inert) => inert.check(value),
            None => (find(key)?.set)(&mut TopicSettings::default(), value),
        };
        checked.map_err(|reason| TopicConfigError::BadValue {
            key: key.to_owned(),
            value: value.to_owned(),
            reason,
        })?;
        self.overrides
            .insert(key.to_owned(), compaction::canonical(key, value));
        self.note_min_isr(key, false);
        Ok(())
    }

    /// Goes back to the node's default for one key; true when it was set.
    ///
    /// # Errors
    /// When the key is unknown.
    pub fn unset(&mut self, key: &str) -> Result<bool, TopicConfigError> {
        if InertKey::find(key).is_none() {
            find(key)?;
        }
        self.note_min_isr(key, true);
        Ok(self.overrides.remove(key).is_some())
    }

    fn note_min_isr(&mut self, key: &str, is_derived: bool) {
        if let Some(goal) = self.goal.as_mut().filter(|_| key == super::goal::MIN_ISR) {
            goal.derives_min_isr = is_derived;
        }
    }

    /// Stores a derived `min.insync.replicas`, which does not count as the user's choice.
    pub(crate) fn derive_min_isr(&mut self, replicas: u32) {
        self.overrides
            .insert(super::goal::MIN_ISR.to_owned(), replicas.to_string());
    }

    /// The settings that this topic overrides.
    pub fn overrides(&self) -> impl Iterator<Item = (&str, &str)> {
        self.overrides.iter().map(|(k, v)| (k.as_str(), v.as_str()))
    }

    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.overrides.get(key).map(String::as_str)
    }

    /// The codec of `compression.type`; `None` keeps the producer's.
    pub(crate) fn codec(&self) -> Option<u16> {
        codec(self.get(COMPRESSION_TYPE)?).ok()?
    }

    /// The complete settings over the node's `defaults`.
    #[must_use]
    pub fn over(&self, defaults: &TopicSettings) -> TopicSettings {
        let mut settings = defaults.clone();
        for (key, value) in &self.overrides {
            // A record written by another version may hold a key or value unknown here: the default stays.
            if let Ok(known) = find(key)
                && (known.set)(&mut settings, value).is_err()
            {
                continue;
            }
        }
        settings
    }

    /// Every effective setting as text, plus overrides that have no effect. `settings` is the result of [`Self::over`].
    #[must_use]
    pub fn describe(&self, settings: &TopicSettings) -> BTreeMap<&str, String> {
        let mut all: BTreeMap<&str, String> = settings.describe();
        if let Some(codec) = self.codec() {
            all.insert(COMPRESSION_TYPE, CODECS[usize::from(codec)].to_owned());
        }
        for key in compaction::TUNING
            .map(|(key, _)| key)
            .into_iter()
            .chain([compaction::POLICY])
        {
            all.extend(self.get(key).map(|value| (key, value.to_owned())));
        }
        for (key, value) in self.overrides() {
            all.entry(key).or_insert_with(|| value.to_owned());
        }
        all
    }
}

fn find(key: &str) -> Result<&'static TopicKey, TopicConfigError> {
    TOPIC_KEYS
        .iter()
        .find(|known| known.name == key)
        .ok_or_else(|| TopicConfigError::UnknownKey(key.to_owned()))
}

/// Sets a node's default of a topic setting.
pub(super) fn set_default(settings: &mut TopicSettings, key: &str, value: &str) -> Result<(), String> {
    let known = find(key).map_err(|error| error.to_string())?;
    (known.set)(settings, value)
}

/// -1 is unlimited.
fn limit(text: &str) -> Result<Option<u64>, String> {
    match i64::from_str(text) {
        Ok(-1) => Ok(None),
        Ok(value) if value >= 0 => Ok(Some(value.unsigned_abs())),
        _ => Err("expected a number of at least 0, or -1 for unlimited".to_owned()),
    }
}

fn show_limit(limit: Option<u64>) -> String {
    limit.map_or_else(|| "-1".to_owned(), |value| value.to_string())
}

fn within(text: &str, min: u64, max: u64) -> Result<u64, String> {
    super::keys::number(text, min, max)
}

fn timestamp_type(text: &str) -> Result<TimestampType, String> {
    match text {
        "CreateTime" => Ok(TimestampType::CreateTime),
        "LogAppendTime" => Ok(TimestampType::LogAppendTime),
        _ => Err("expected CreateTime or LogAppendTime".to_owned()),
    }
}

fn show_timestamp_type(kind: TimestampType) -> &'static str {
    match kind {
        TimestampType::CreateTime => "CreateTime",
        TimestampType::LogAppendTime => "LogAppendTime",
    }
}

fn codec(text: &str) -> Result<Option<u16>, String> {
    match (0..).zip(CODECS).find(|(_, name)| *name == text) {
        None if text != "producer" => Err(format!("expected producer, {}", CODECS.join(", "))),
        found => Ok(found.map(|(codec, _)| codec)),
    }
}

fn durability(text: &str) -> Result<Durability, String> {
    match text {
        "sync" => Ok(Durability::Sync),
        "memory" => Ok(Durability::Memory),
        _ => Err("expected sync or memory".to_owned()),
    }
}

fn show_durability(durability: Durability) -> &'static str {
    match durability {
        Durability::Sync => "sync",
        Durability::Memory => "memory",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_kafkas_grammar() {
        for good in ["a", "A.b_c-9", "...", &"x".repeat(249)] {
            assert_eq!(check_topic_name(good), Ok(()), "{good}");
        }
        assert_eq!(check_topic_name(""), Err(TopicNameError::Length(0)));
        let reserved = check_topic_name("__consumer_offsets");
        assert!(
            matches!(reserved, Err(TopicNameError::Reserved(_))),
            "{reserved:?}"
        );
        assert_eq!(
            check_topic_name(&"x".repeat(250)),
            Err(TopicNameError::Length(250))
        );
        for dots in [".", ".."] {
            assert_eq!(check_topic_name(dots), Err(TopicNameError::Dots));
        }
        for bad in ["a/b", "a b", "ä", "a\0", "a,b"] {
            assert_eq!(check_topic_name(bad), Err(TopicNameError::Character), "{bad}");
        }
    }

    #[test]
    fn a_topic_keeps_only_what_was_set() {
        let mut config = TopicConfig::new([("retention.ms", "-1"), ("durability", "memory")]).unwrap();
        let defaults = TopicSettings {
            segment_bytes: 1 << 20,
            ..TopicSettings::default()
        };
        let settings = config.over(&defaults);
        assert_eq!(settings.retention_ms, None);
        assert_eq!(settings.segment_bytes, 1 << 20);
        assert!(settings.log().memory);
        assert_eq!(config.describe(&config.over(&defaults))["retention.ms"], "-1");
        assert_eq!(
            config.describe(&config.over(&defaults))["segment.bytes"],
            "1048576"
        );
        assert_eq!(config.unset("durability"), Ok(true));
        assert_eq!(config.unset("durability"), Ok(false));
        assert!(!config.over(&defaults).log().memory);
        let text = serde_json::to_string(&config).unwrap();
        assert_eq!(text, r#"{"retention.ms":"-1"}"#);
        assert_eq!(serde_json::from_str::<TopicConfig>(&text).unwrap(), config);
    }

    #[test]
    fn bad_settings_change_nothing() {
        let mut config = TopicConfig::default();
        for (key, value) in [
            ("retention.ms", "-2"),
            ("retention.bytes", "x"),
            ("segment.bytes", "1"),
            ("segment.bytes", "99999999999"),
            ("segment.ms", "0"),
            ("max.message.bytes", "0"),
            ("min.insync.replicas", "0"),
            ("message.timestamp.type", "createtime"),
            ("message.timestamp.after.max.ms", "-1"),
            ("durability", "fsync"),
            ("compression.type", "none"),
            ("remote.storage.enable", "true"),
            ("unclean.leader.election.enable", "perhaps"),
        ] {
            assert!(
                matches!(config.set(key, value), Err(TopicConfigError::BadValue { .. })),
                "{key}={value}"
            );
        }
        for (key, value) in [("flush.messages", "1"), ("remote.storage.enable", "false")] {
            let mut idle = TopicConfig::default();
            idle.set(key, value).unwrap();
            assert_eq!(idle.over(&TopicSettings::default()), TopicSettings::default());
            assert_eq!(idle.describe(&TopicSettings::default())[key], value);
            assert_eq!(idle.unset(key), Ok(true));
        }
        assert_eq!(
            config.set("nope", "1"),
            Err(TopicConfigError::UnknownKey("nope".into()))
        );
        assert_eq!(config, TopicConfig::default());
        assert!(matches!(
            TopicConfig::new([("segment.ms", "1"), ("segment.ms", "2")]),
            Err(TopicConfigError::Twice(_))
        ));
    }
}
