//! A topic's overrides.

use std::collections::BTreeMap;

use ringfence_protocol::connection::spelling::suggestion;
use serde::{Deserialize, Deserializer, Serialize};
use thiserror::Error;

use super::{Inheritance, Inherited, TopicKey, TopicSettings, ValueSource};
use crate::settings::goal::MIN_ISR;
use crate::settings::inert::InertKey;
use crate::settings::memory::TOPIC_MEMORY;
use crate::settings::tier::TierOptions;

/// Why a topic setting is refused.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum TopicConfigError {
    #[error("unknown topic setting '{0}'{suggestion}", suggestion = suggestion(.0, TopicKey::visible().map(|key| key.name)))]
    UnknownKey(String),
    #[error("{scope} setting '{key}' = '{value}': {reason}", scope = scope_of(.key))]
    BadValue {
        key: String,
        value: String,
        reason: String,
    },
    #[error("'{0}' is set twice")]
    Twice(String),
    #[error("the topic is not that copy; only `ringfence mirror run` makes one, under a name that is free")]
    NotThisCopy,
    #[error(
        "the copy is in a drill; end that first with `ringfence mirror drill end`, which needs no source"
    )]
    InDrill,
    #[error(
        "a tiered topic cannot be truncated; only a whole copy can be replaced, with `ringfence mirror resync`"
    )]
    TailInBucket,
    #[error("the name belongs to another topic by now; see `ringfence recovery` again")]
    OtherTopic,
}

/// A topic can also be refused by the broker's budget for topics.
fn scope_of(key: &str) -> &'static str {
    if key == TOPIC_MEMORY { "broker" } else { "topic" }
}

/// A topic's overrides, as validated text.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
#[serde(transparent)]
pub struct TopicConfig {
    overrides: BTreeMap<String, String>,
    /// They take precedence, because a limit may cap an override. Stored and sent apart from the overrides.
    #[serde(skip)]
    inherited: Inheritance,
    /// Parsed from both whenever they change.
    #[serde(skip)]
    pub(in crate::settings) tier: TierOptions,
}

impl<'de> Deserialize<'de> for TopicConfig {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<TopicConfig, D::Error> {
        BTreeMap::deserialize(deserializer).map(TopicConfig::unchecked)
    }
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
    pub(crate) fn set(&mut self, key: &str, value: &str) -> Result<(), TopicConfigError> {
        let value = value.trim();
        let mut values = TopicSettings::default();
        let stored = match InertKey::find(key) {
            Some(inert) => inert.allowed.canonical(value),
            None => {
                let known = find(key)?;
                known.set(&mut values, value).map(|()| (known.canonical)(value))
            }
        };
        let stored = stored.map_err(|reason| TopicConfigError::BadValue {
            key: key.to_owned(),
            value: value.to_owned(),
            reason,
        })?;
        self.overrides.insert(key.to_owned(), stored);
        self.inherited.remove(key);
        self.parse_tier();
        Ok(())
    }

    /// Goes back to the node's default for one key; true when it was set.
    ///
    /// # Errors
    /// When the key is unknown.
    pub(crate) fn unset(&mut self, key: &str) -> Result<bool, TopicConfigError> {
        if InertKey::find(key).is_none() {
            find(key)?;
        }
        let was_set = self.overrides.remove(key).is_some();
        self.inherited
            .retain(|other, it| other != key || !it.is_stand_in());
        self.parse_tier();
        Ok(was_set)
    }

    /// Stores a derived `min.insync.replicas`, which does not count as the user's choice.
    pub(crate) fn derive_min_isr(&mut self, count: u32) {
        self.overrides.remove(MIN_ISR);
        self.inherit(MIN_ISR, count, ValueSource::Default);
    }

    pub fn is_chosen(&self, key: &str) -> bool {
        self.overrides.contains_key(key)
    }

    pub(crate) fn chosen(&self, key: &str) -> Option<&str> {
        self.overrides.get(key).map(String::as_str)
    }

    pub(crate) fn inherit(&mut self, key: &str, value: impl ToString, source: ValueSource) {
        let value = value.to_string();
        self.inherited.insert(key.to_owned(), Inherited { value, source });
        self.parse_tier();
    }

    pub(crate) fn inherited(&self) -> &Inheritance {
        &self.inherited
    }

    /// Replaces the inherited values, and returns the previous ones.
    pub(crate) fn replace_inherited(&mut self, inherited: Inheritance) -> Inheritance {
        if inherited.contains_key(MIN_ISR) {
            // Records repeat it among the overrides, as the stored format has it.
            self.overrides.remove(MIN_ISR);
        }
        let previous = std::mem::replace(&mut self.inherited, inherited);
        self.parse_tier();
        previous
    }

    /// Stored overrides, which may come from another release.
    pub(crate) fn unchecked(overrides: BTreeMap<String, String>) -> TopicConfig {
        let mut config = TopicConfig {
            overrides,
            ..TopicConfig::default()
        };
        config.parse_tier();
        config
    }

    /// The overrides as a record has them, and the inherited values. [`Self::replace_inherited`] joins them again.
    pub(crate) fn into_stored(mut self) -> (BTreeMap<String, String>, Inheritance) {
        if let Some(min_isr) = self.inherited.get(MIN_ISR) {
            self.overrides.insert(MIN_ISR.to_owned(), min_isr.value.clone());
        }
        (self.overrides, self.inherited)
    }

    /// Every value that replaces the broker's default, whether chosen or inherited.
    pub(crate) fn applied(&self) -> impl Iterator<Item = (&str, &str)> {
        let chosen = self
            .overrides()
            .filter(|(key, _)| !self.inherited.contains_key(*key));
        chosen.chain(
            self.inherited
                .iter()
                .map(|(key, it)| (key.as_str(), it.value.as_str())),
        )
    }

    /// The settings that this topic overrides.
    pub fn overrides(&self) -> impl Iterator<Item = (&str, &str)> {
        self.overrides.iter().map(|(k, v)| (k.as_str(), v.as_str()))
    }

    /// The complete settings over the node's `defaults`.
    #[must_use]
    pub fn over(&self, defaults: &TopicSettings) -> TopicSettings {
        let mut settings = defaults.clone();
        for (key, value) in self.applied() {
            // A record written by another version may hold a key or value unknown here: the default stays.
            if let Some(known) = TopicKey::find(key) {
                let _ = known.set(&mut settings, value);
            }
        }
        settings.has_chosen_retention |= self.is_chosen("retention.ms");
        if let Some(ValueSource::Former { is_built_in }) =
            self.inherited.get("retention.ms").map(|it| it.source)
        {
            settings.has_chosen_retention = !is_built_in;
        }
        settings
    }

    /// Every effective setting as text, plus overrides that have no effect. `settings` is the result of [`Self::over`].
    #[must_use]
    pub(crate) fn describe(&self, settings: &TopicSettings) -> BTreeMap<&str, String> {
        let mut all: BTreeMap<&str, String> = settings.describe();
        for (key, value) in self.overrides() {
            if TopicKey::find(key).is_none_or(|known| known.is_of_compaction) {
                all.insert(key, value.to_owned());
            }
        }
        all
    }

    fn parse_tier(&mut self) {
        let unset = TopicSettings {
            tier: TierOptions::default(),
            ..TopicSettings::default()
        };
        self.tier = self.over(&unset).tier;
    }
}

fn find(key: &str) -> Result<&'static TopicKey, TopicConfigError> {
    TopicKey::visible()
        .find(|it| it.name == key)
        .ok_or_else(|| TopicConfigError::UnknownKey(key.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn every_default_is_shown_as_its_row_states_it() {
        let shown = TopicSettings::default().describe();
        assert_eq!(shown.len(), TopicKey::visible().count());
        for key in TopicKey::visible() {
            assert_eq!(shown[key.name], key.default, "{}", key.name);
        }
    }

    #[test]
    fn options_follow_the_overrides() {
        let pairs = [
            ("compression.type", "zstd"),
            ("cleanup.policy", "compact, compact"),
        ];
        let mut config = TopicConfig::new(pairs).unwrap();
        assert_eq!(
            (
                config.over(&TopicSettings::default()).codec(),
                config.own_cleanup().compacts
            ),
            (Some(4), true)
        );
        let text = serde_json::to_string(&config).unwrap();
        assert_eq!(text, r#"{"cleanup.policy":"compact","compression.type":"zstd"}"#);
        assert_eq!(serde_json::from_str::<TopicConfig>(&text).unwrap(), config);
        assert!(config.set("compression.type", "none").is_err());
        assert_eq!(
            config.describe(&config.over(&TopicSettings::default()))["compression.type"],
            "zstd"
        );
        for (key, _) in pairs {
            assert_eq!(config.unset(key), Ok(true));
        }
        assert_eq!(config, TopicConfig::default());
    }

    #[test]
    fn stored_values_of_another_version_leave_the_defaults() {
        let text = r#"{"compression.type":"brotli","later":"1"}"#;
        let config: TopicConfig = serde_json::from_str(text).unwrap();
        let shown = config.describe(&TopicSettings::default());
        assert_eq!(
            (
                config.over(&TopicSettings::default()).codec(),
                &*shown["compression.type"],
                &*shown["later"]
            ),
            (None, "producer", "1")
        );
        assert_eq!(serde_json::to_string(&config).unwrap(), text);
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
        assert!(settings.log(None).memory);
        assert_eq!(config.describe(&config.over(&defaults))["retention.ms"], "-1");
        assert_eq!(
            config.describe(&config.over(&defaults))["segment.bytes"],
            "1048576"
        );
        assert_eq!(config.unset("durability"), Ok(true));
        assert_eq!(config.unset("durability"), Ok(false));
        assert!(!config.over(&defaults).log(None).memory);
        let text = serde_json::to_string(&config).unwrap();
        assert_eq!(text, r#"{"retention.ms":"-1"}"#);
        assert_eq!(serde_json::from_str::<TopicConfig>(&text).unwrap(), config);
    }

    /// A broker discards all settings of a topic if it refuses one.
    #[test]
    fn kafkas_other_spellings_are_stored_as_earlier_releases_take_them() {
        for (key, given, stored) in [
            ("retention.bytes", "-2", "-1"),
            ("max.message.bytes", "0", "61"),
            ("max.message.bytes", "2147483647", "67108864"),
            ("max.decompressed.message.bytes", "+2147483639", "2147483639"),
            ("min.cleanable.dirty.ratio", ".5d", "0.5"),
            ("errors.deadletterqueue.group.enable", "FALSE", "false"),
            ("preallocate", " True ", "true"),
            ("flush.ms", "+007", "7"),
            ("leader.replication.throttled.replicas", "0:1 , 1:2", "0:1,1:2"),
        ] {
            let config = TopicConfig::new([(key, given)]).unwrap();
            assert_eq!(Vec::from_iter(config.overrides()), [(key, stored)]);
            assert_eq!(
                config.describe(&config.over(&TopicSettings::default()))[key],
                stored
            );
            assert_eq!(config.over(&TopicSettings::default()).record_limit(), None);
        }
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
            ("max.message.bytes", "-1"),
            ("max.decompressed.message.bytes", "0"),
            ("min.insync.replicas", "0"),
            ("message.timestamp.type", "createtime"),
            ("message.timestamp.after.max.ms", "-1"),
            ("durability", "fsync"),
            ("compression.type", "none"),
            ("errors.deadletterqueue.group.enable", "true"),
            ("local.retention.ms", "-3"),
            ("unclean.leader.election.enable", "perhaps"),
        ] {
            assert_matches!(
                config.set(key, value),
                Err(TopicConfigError::BadValue { .. }),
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
        assert_matches!(
            TopicConfig::new([("segment.ms", "1"), ("segment.ms", "2")]),
            Err(TopicConfigError::Twice(_))
        );
    }
}
