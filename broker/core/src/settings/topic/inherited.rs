//! Values that apply to a topic although nobody chose them for it, and that a broker's own defaults do not give.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use ringfence_protocol::topic_name::is_internal_topic;
use serde::{Deserialize, Serialize};

use super::{TopicConfig, TopicKey, TopicSettings};
use crate::NodeId;
use crate::settings::agreement;

pub const MAX_MESSAGE_BYTES: &str = "max.message.bytes";
/// Extreme defaults for these would keep an internal topic from being compacted or read, or give each commit a segment.
const BUILT_IN_FOR_INTERNAL: [&TopicKey; 5] = [
    TopicKey::named("cleanup.policy"),
    TopicKey::named("compression.type"),
    TopicKey::named("segment.ms"),
    TopicKey::named("max.compaction.lag.ms"),
    TopicKey::named("min.cleanable.dirty.ratio"),
];

/// No value of these includes another.
const UNORDERED: [&str; 3] = ["cleanup.policy", "message.timestamp.type", "compression.type"];

/// By topic setting.
pub(crate) type Inheritance = BTreeMap<String, Inherited>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Inherited {
    pub(crate) value: String,
    #[serde(flatten)]
    pub(crate) source: ValueSource,
}

/// Where an [`Inherited`] value comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "source", rename_all = "snake_case")]
pub(crate) enum ValueSource {
    /// The default that is stored for the cluster.
    Cluster,
    /// Another broker's file, environment or flags.
    Static(Holder),
    /// The default that is stored for another broker.
    Broker(Holder),
    /// The default of a broker that was removed or rebuilt.
    Kept(Holder),
    /// What the cleanup policies of all brokers have in common. The holder is one that has `compact`.
    Disputed(Holder),
    ReplicationFactor,
    /// The largest batch that every replica's journal takes.
    Journal,
    InternalTopic,
    /// The default of the cluster that the topic was copied from. It is among the topic's own settings too, where it
    /// *stands in* until this cluster's default keeps as much.
    Former {
        /// As the built-in `retention.ms`, it counts from a record's write at the earliest.
        is_built_in: bool,
    },
    /// The default that this broker has too. A source that a later release adds is read as this one.
    #[serde(other)]
    Default,
}

/// The broker whose default prevails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Holder {
    pub(crate) node: NodeId,
    /// The rank of the cluster's stored default, if the broker's value prevails over one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) over: Option<u64>,
}

impl ValueSource {
    pub(crate) fn holder(self) -> Option<Holder> {
        match self {
            ValueSource::Static(it)
            | ValueSource::Broker(it)
            | ValueSource::Kept(it)
            | ValueSource::Disputed(it) => Some(it),
            _ => None,
        }
    }
}

impl Inherited {
    pub(crate) fn is_stand_in(&self) -> bool {
        matches!(self.source, ValueSource::Former { .. })
    }

    /// Whether it stands in for a default that has become as good.
    fn is_needless(&self, key: &str, defaults: &TopicSettings) -> bool {
        let (ValueSource::Former { is_built_in }, Some(rule)) = (self.source, agreement::rule(key)) else {
            return false;
        };
        let is_ordered = !UNORDERED.contains(&key);
        match rule.rank_of(&self.value).map(|own| own.cmp(&rule.get(defaults))) {
            Some(Ordering::Equal) => !(is_built_in && defaults.has_chosen_retention),
            Some(Ordering::Less) => is_ordered,
            _ => false,
        }
    }
}

impl TopicConfig {
    /// Lets one of its own settings [stand in](ValueSource::Former) for a default.
    pub(in crate::settings) fn stand_in(&mut self, key: &str, is_built_in: bool) {
        if let Some(value) = self.chosen(key).map(str::to_owned) {
            self.inherit(key, value, ValueSource::Former { is_built_in });
        }
    }

    /// The stand-ins that these defaults can replace.
    pub(crate) fn outdated_stand_ins(&self, defaults: &TopicSettings) -> Vec<String> {
        let needless = self
            .inherited()
            .iter()
            .filter(|(key, it)| it.is_needless(key, defaults));
        needless.map(|(key, _)| key.clone()).collect()
    }

    pub(crate) fn follow_defaults(&mut self, defaults: &TopicSettings) {
        for key in self.outdated_stand_ins(defaults) {
            self.unset(&key).expect("it has a rule");
        }
    }

    /// Nothing is ever deleted, because brokers have or had different cleanup policies.
    pub(crate) fn has_disputed_policy(&self) -> bool {
        self.inherited()
            .get(crate::settings::compaction::POLICY)
            .is_some_and(|it| {
                it.value.is_empty() && matches!(it.source, ValueSource::Disputed(_) | ValueSource::Kept(_))
            })
    }

    /// An internal topic inherits the values that shield it from `defaults` that are meant for users' topics.
    pub(crate) fn shield(&mut self, name: &str, defaults: &TopicSettings) {
        if is_internal_topic(name) {
            for key in BUILT_IN_FOR_INTERNAL {
                if !self.is_chosen(key.name) {
                    self.inherit(key.name, key.default, ValueSource::InternalTopic);
                }
            }
            let least = TopicSettings::default().max_message_bytes;
            if !self.is_chosen(MAX_MESSAGE_BYTES) && self.over(defaults).max_message_bytes < least {
                self.inherit(MAX_MESSAGE_BYTES, least, ValueSource::InternalTopic);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ringfence_protocol::topic_name::OFFSETS_TOPIC;

    use super::*;
    use crate::settings::Config;

    #[test]
    fn no_default_for_users_reaches_an_internal_topic() {
        let extreme = [
            ("log.retention.ms", "1"),
            ("log.retention.bytes", "0"),
            ("log.segment.bytes", "4096"),
            ("log.roll.ms", "1"),
            ("message.max.bytes", "61"),
            ("log.message.timestamp.type", "LogAppendTime"),
            ("log.message.timestamp.before.max.ms", "0"),
            ("log.message.timestamp.after.max.ms", "0"),
            ("log.cleaner.min.cleanable.ratio", "1"),
            ("log.cleaner.min.compaction.lag.ms", "1"),
            ("log.cleaner.max.compaction.lag.ms", "1"),
            ("log.cleaner.delete.retention.ms", "0"),
            ("unclean.leader.election.enable", "true"),
            ("log.durability", "memory"),
        ];
        let applied = |given: &[(&str, &str)]| {
            let given = given.iter().map(|(key, value)| ((*key).into(), (*value).into()));
            let defaults = Config::of(&given.collect()).topic_defaults;
            let mut config = TopicConfig::new(crate::coordinator::topic::SETTINGS).unwrap();
            config.shield(OFFSETS_TOPIC, &defaults);
            let mut settings = config.over(&defaults);
            // Its retention is unlimited either way.
            settings.has_chosen_retention = true;
            (settings.compaction(None), settings)
        };
        assert_eq!(applied(&extreme), applied(&[]));
        assert_eq!(
            applied(&[("message.max.bytes", "2000000")]).1.max_message_bytes,
            2_000_000
        );
    }

    #[test]
    fn a_source_of_a_later_release_keeps_its_value() {
        let read: Inherited = serde_json::from_str(r#"{"value":"5","source":"later","x":1}"#).unwrap();
        assert_eq!((&*read.value, read.source), ("5", ValueSource::Default));
    }
}
