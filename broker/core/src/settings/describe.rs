//! Settings as administration tools see them: every key with its type, its value and where that comes from.

use std::collections::BTreeMap;

use ringfence_protocol::origin::Origin;

use super::foreign::ALIASES;
use super::group::{GROUP_KEYS, GroupOverrides, Kind};
use super::inert::{self, INERT_KEYS, InertKey};
pub(crate) use super::key::ValueType;
use ringfence_protocol::connection::redact;

use super::live::{LiveSettings, Overrides};
use super::topic::TopicKey;
use super::{Inheritance, Inherited, KEYS, Key, TopicConfig, TopicSettings, ValueSource};

const NO_EFFECT: &str = "No effect.";

/// A value that a setting has or would fall back to.
#[derive(Debug)]
pub(crate) struct Candidate {
    pub(crate) name: String,
    /// `None` for a password.
    pub(crate) value: Option<String>,
    pub(crate) origin: Origin,
}

impl Candidate {
    /// Kafka has no number for most of these sources, so the name has a [remark].
    fn inherited(topic_key: &str, inherited: &Inherited) -> Option<Candidate> {
        let (origin, remark) = match inherited.source {
            ValueSource::Default => return None,
            ValueSource::Cluster => (Origin::DynamicCluster, "cluster".to_owned()),
            ValueSource::Static(it) => (Origin::Broker, format!("static on broker {}", it.node)),
            ValueSource::Broker(it) => (Origin::DynamicBroker, format!("broker {}", it.node)),
            ValueSource::Kept(it) => (Origin::Broker, format!("kept from broker {}", it.node)),
            ValueSource::Disputed(it) => (
                Origin::Broker,
                format!("brokers differ, compact on broker {}", it.node),
            ),
            ValueSource::ReplicationFactor => (Origin::Default, "replication factor".to_owned()),
            ValueSource::Journal => (Origin::Broker, "smallest journal".to_owned()),
            ValueSource::InternalTopic => (Origin::Default, "built in".to_owned()),
            ValueSource::Former { .. } => (Origin::Topic, "default of the former cluster".to_owned()),
        };
        Some(Candidate {
            name: format!("{} ({remark})", Key::defaults_of(topic_key).next()?.name),
            value: Some(inherited.value.clone()),
            origin,
        })
    }
}

/// The source that a synonym's name gives in parentheses, for display.
pub fn remark(synonym: &str) -> Option<&str> {
    synonym.split_once(" (")?.1.strip_suffix(')')
}

/// One setting of a topic, group or broker.
#[derive(Debug)]
pub(crate) struct Described {
    pub(crate) name: String,
    /// `None` for a password, and where nothing is set and the default follows from other settings.
    pub(crate) value: Option<String>,
    pub(crate) value_type: ValueType,
    /// In order of precedence.
    pub(crate) candidates: Vec<Candidate>,
    pub(crate) doc: Option<&'static str>,
}

impl Described {
    /// A setting of a broker without any fallback.
    pub(crate) fn only(name: &str, value: String, origin: Origin) -> Described {
        let (key, name, value) = (Key::find(name), name.to_owned(), Some(value));
        Described {
            candidates: vec![Candidate {
                name: name.clone(),
                value: value.clone(),
                origin,
            }],
            value_type: broker_value_type(&name),
            name,
            value,
            doc: key.map(|key| key.doc),
        }
    }

    /// Puts a value that was set at run time above the others.
    pub(crate) fn set_dynamic(&mut self, value: String) {
        self.value = Some(value);
        let candidate = Candidate {
            name: self.name.clone(),
            value: self.value.clone(),
            origin: Origin::DynamicBroker,
        };
        self.candidates.insert(0, candidate);
    }

    /// Replaces the value by the one in effect. What was configured remains among the candidates.
    pub(crate) fn set_effective(&mut self, value: Option<String>) {
        if let Some(default) = self
            .candidates
            .first_mut()
            .filter(|it| it.origin == Origin::Default)
        {
            default.value.clone_from(&value);
        }
        self.value = value;
    }

    /// Lowers a topic's `max.message.bytes` to what a journal takes.
    pub(crate) fn limit_to_journal(&mut self, most: usize) {
        if self.value.as_ref().and_then(|it| it.parse().ok()) > Some(most) {
            let limit = Inherited {
                value: most.to_string(),
                source: ValueSource::Journal,
            };
            self.candidates
                .splice(..0, Candidate::inherited(&self.name, &limit));
            self.value = Some(limit.value);
        }
    }

    pub(crate) fn origin(&self) -> Origin {
        self.candidates
            .first()
            .map_or(Origin::Default, |first| first.origin)
    }
}

/// A URL may have a secret in its query.
fn shown(value: &str) -> String {
    if value.contains("://") { redact(value) } else { value.to_owned() }
}

/// The type of a topic setting.
pub(crate) fn topic_value_type(name: &str) -> ValueType {
    match TopicKey::find(name) {
        Some(key) => key.value_type,
        None => InertKey::find(name).map_or(ValueType::Text, |key| key.allowed.value_type()),
    }
}

pub(crate) fn broker_value_type(name: &str) -> ValueType {
    match Key::find(name) {
        Some(key) => key.value_type,
        None => inert::of_broker(name).map_or(ValueType::Text, inert::Allowed::value_type),
    }
}

/// A setting that is described for a broker.
#[derive(Clone, Copy)]
struct BrokerEntry {
    name: &'static str,
    value_type: ValueType,
    default: Option<&'static str>,
    doc: Option<&'static str>,
}

impl BrokerEntry {
    fn of(key: &Key) -> BrokerEntry {
        BrokerEntry {
            name: key.name,
            value_type: key.value_type,
            default: key.default,
            doc: Some(key.doc),
        }
    }

    /// Consoles take the version from it. It cannot be set.
    const VERSION: BrokerEntry = BrokerEntry {
        name: "inter.broker.protocol.version",
        value_type: ValueType::Text,
        default: Some("4.4-IV0"),
        doc: Some("The release of Kafka whose protocol this broker serves."),
    };

    /// Those that give the default of a topic setting, in order of precedence.
    fn inherited_by(topic_key: &str) -> Vec<BrokerEntry> {
        defaults_of(topic_key).map(BrokerEntry::of).collect()
    }
}

/// With those of tiering, which topics do not inherit from other brokers.
fn defaults_of(topic_key: &str) -> impl Iterator<Item = &'static Key> {
    let of_tiering = match topic_key {
        super::tier::GRACE => Key::find(topic_key),
        _ if topic_key.starts_with("local.retention.") => Key::find(&format!("log.{topic_key}")),
        _ => None,
    };
    Key::defaults_of(topic_key).chain(of_tiering)
}

/// Describes settings, given those that were set for the broker.
#[derive(Clone, Copy)]
pub(crate) struct Describer<'a> {
    /// See [`LiveSettings::layers`].
    layers: [&'a Overrides; 3],
    host_defaults: &'a Overrides,
}

impl<'a> Describer<'a> {
    pub(crate) fn new(given: &'a BTreeMap<String, String>) -> Describer<'a> {
        static NONE: Overrides = Overrides::new();
        Describer {
            layers: [&NONE, &NONE, given],
            host_defaults: &NONE,
        }
    }

    pub(crate) fn live(settings: &'a LiveSettings) -> Describer<'a> {
        Describer {
            layers: settings.layers(),
            host_defaults: settings.host_defaults(),
        }
    }

    /// The settings that are stored for all brokers.
    pub(crate) fn cluster(self) -> Vec<Described> {
        let stored = self.layers[1].iter();
        stored
            .map(|(name, value)| Described::only(name, value.clone(), Origin::DynamicCluster))
            .collect()
    }

    /// Every setting of the broker.
    pub(crate) fn broker(self) -> Vec<Described> {
        let is_stored = |name: &str| self.layers[..2].iter().any(|layer| layer.contains_key(name));
        let inert = inert::BROKER_KEYS.iter().filter(|(name, _)| is_stored(name));
        let inert = inert.map(|&(name, allowed)| BrokerEntry {
            name,
            value_type: allowed.value_type(),
            default: None,
            doc: Some(NO_EFFECT),
        });
        let entries = KEYS
            .iter()
            .map(BrokerEntry::of)
            .chain([BrokerEntry::VERSION])
            .chain(inert);
        let mut all = Vec::from_iter(entries.map(|entry| self.entry(entry)));
        all.extend(ALIASES.into_iter().filter_map(|(alias, ours)| {
            Some(Described {
                name: alias.to_owned(),
                ..self.entry(BrokerEntry::of(Key::find(ours)?))
            })
        }));
        let of_later_release = |name: &str| Key::find(name).is_none() && inert::of_broker(name).is_none();
        let unknown = self.layers[0].iter().filter(|(name, _)| of_later_release(name));
        all.extend(unknown.map(|(name, value)| Described::only(name, value.clone(), Origin::DynamicBroker)));
        all
    }

    fn entry(self, entry: BrokerEntry) -> Described {
        let candidates = self.candidates(&[entry]);
        Described {
            name: entry.name.to_owned(),
            value: candidates.first().and_then(|first| first.value.clone()),
            value_type: entry.value_type,
            candidates,
            doc: entry.doc,
        }
    }

    /// [`TopicConfig::describe`] with this broker's settings for tiering.
    pub(crate) fn values<'c>(
        self,
        config: &'c TopicConfig,
        settings: &TopicSettings,
    ) -> BTreeMap<&'c str, String> {
        let mut values = config.describe(settings);
        // Those of tiering follow broker settings that are no defaults of topics.
        for key in TopicKey::visible().filter(|key| config.applied().all(|(name, _)| name != key.name)) {
            let of_tiering = || defaults_of(key.name).filter(|it| it.topic_key().is_none());
            let given = self
                .layers
                .iter()
                .find_map(|layer| of_tiering().find_map(|it| layer.get(it.name)));
            values.extend(given.map(|value| (key.name, value.clone())));
        }
        values
    }

    /// Every setting of a topic whose own are `config` and whose effective ones are `settings`.
    pub(crate) fn topic(
        self,
        config: &TopicConfig,
        settings: &TopicSettings,
        fallbacks: &Inheritance,
    ) -> Vec<Described> {
        let mut values = self.values(config, settings);
        for key in INERT_KEYS {
            values.entry(key.name).or_insert_with(|| key.default.to_owned());
        }
        let described = values.into_iter().map(|(name, value)| {
            let inherited = config
                .inherited()
                .get(name)
                .and_then(|it| Candidate::inherited(name, it));
            let own = config
                .overrides()
                .find(|(key, _)| *key == name)
                .map(|(_, chosen)| Candidate {
                    name: name.to_owned(),
                    value: Some(if inherited.is_some() { chosen } else { &value }.to_owned()),
                    origin: Origin::Topic,
                });
            let fallback = fallbacks.get(name).filter(|_| own.is_some());
            let own = own.filter(|_| !config.inherited().get(name).is_some_and(Inherited::is_stand_in));
            Described {
                name: name.to_owned(),
                value: Some(value),
                value_type: topic_value_type(name),
                candidates: inherited
                    .into_iter()
                    .chain(own)
                    .chain(fallback.and_then(|it| Candidate::inherited(name, it)))
                    .chain(self.candidates(&BrokerEntry::inherited_by(name)))
                    .collect(),
                doc: Some(TopicKey::find(name).map_or(NO_EFFECT, |key| key.doc)),
            }
        });
        described.collect()
    }

    /// Every setting of a group, given its own.
    pub(crate) fn group(self, own: Option<&GroupOverrides>) -> Vec<Described> {
        let described = GROUP_KEYS.iter().filter_map(|key| {
            let default = match key.kind {
                Kind::Number { .. } => BrokerEntry::of(Key::find(&format!("group.{}", key.name))?),
                Kind::Choice {
                    value_type,
                    default,
                    doc,
                    ..
                } => BrokerEntry {
                    name: key.name,
                    value_type,
                    default: Some(default),
                    doc: Some(doc),
                },
            };
            let own = own.and_then(|own| own.get(key.name)).map(|value| Candidate {
                name: key.name.to_owned(),
                value: Some(value.clone()),
                origin: Origin::Group,
            });
            let candidates: Vec<_> = own.into_iter().chain(self.candidates(&[default])).collect();
            Some(Described {
                name: key.name.to_owned(),
                value: candidates.first()?.value.clone(),
                value_type: default.value_type,
                candidates,
                doc: default.doc,
            })
        });
        let inert = own.into_iter().flatten().filter_map(|(name, value)| {
            Some(Described {
                value_type: inert::of_group(name)?.value_type(),
                doc: Some(NO_EFFECT),
                ..Described::only(name, value.clone(), Origin::Group)
            })
        });
        described.chain(inert).collect()
    }

    fn candidates(self, entries: &[BrokerEntry]) -> Vec<Candidate> {
        let layers =
            self.layers
                .into_iter()
                .zip([Origin::DynamicBroker, Origin::DynamicCluster, Origin::Broker]);
        let given = layers.flat_map(|(layer, origin)| {
            entries
                .iter()
                .filter_map(move |entry| Some((entry, layer.get(entry.name)?.as_str(), origin)))
        });
        let defaults = entries.iter().filter_map(|entry| {
            let on_host = self.host_defaults.get(entry.name).map(String::as_str);
            Some((entry, on_host.or(entry.default)?, Origin::Default))
        });
        let candidates = given.chain(defaults).map(|(entry, value, origin)| Candidate {
            name: entry.name.to_owned(),
            value: (entry.value_type != ValueType::Password).then(|| shown(value)),
            origin,
        });
        candidates.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_password_has_that_type() {
        for key in KEYS.iter().filter(|key| key.name.contains("password")) {
            assert_eq!(key.value_type, ValueType::Password, "{}", key.name);
        }
    }

    #[test]
    fn a_password_is_never_shown() {
        let given = BTreeMap::from([("etcd.password".to_owned(), "hunter2".to_owned())]);
        let described = Describer::new(&given).broker();
        let password = described.iter().find(|key| key.name == "etcd.password").unwrap();
        assert_eq!(
            (password.value_type, password.origin()),
            (ValueType::Password, Origin::Broker)
        );
        assert!(!format!("{described:?}").contains("hunter2"));
    }
}
