//! Settings as administration tools see them: every key with its type, its value and where that comes from.

use std::collections::BTreeMap;

use super::compaction::TUNING;
use super::inert::{INERT_KEYS, InertKey, UNLIMITED};
use super::{Draft, KEYS, Key, TopicConfig, TopicSettings};
use ValueType::{Boolean, Double, Int, List, Long, Password, Text};

/// The type of a value, with Kafka's numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueType {
    Boolean = 1,
    Text = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
    Password = 9,
}

/// Where a value comes from, with Kafka's numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Topic = 1,
    Broker = 4,
    Default = 5,
}

/// A value that a setting has or would fall back to.
#[derive(Debug)]
pub(crate) struct Candidate {
    pub(crate) name: String,
    /// `None` for a password.
    pub(crate) value: Option<String>,
    pub(crate) origin: Origin,
}

/// One setting of a topic or broker.
#[derive(Debug)]
pub(crate) struct Described {
    pub(crate) name: String,
    /// `None` for a password, and where nothing is set and the default is not a constant.
    pub(crate) value: Option<String>,
    pub(crate) value_type: ValueType,
    /// In order of precedence.
    pub(crate) candidates: Vec<Candidate>,
    pub(crate) doc: Option<&'static str>,
}

impl Described {
    pub(crate) fn origin(&self) -> Origin {
        self.candidates
            .first()
            .map_or(Origin::Default, |first| first.origin)
    }
}

/// Type and constant default of broker settings. The others are text without a default.
const BROKER_KEYS: &[(&str, ValueType, Option<&str>)] = &[
    ("node.id", Int, Some("1")),
    ("log.dirs", List, None),
    ("listeners", List, None),
    ("default.listeners", List, None),
    ("advertised.listeners", List, None),
    ("metadata.store", Text, Some("embedded")),
    ("listener.security.protocol.map", Text, None),
    ("plaintext.allowed.listeners", List, None),
    ("security.inter.broker.protocol", Text, None),
    ("security.cluster.name", Text, None),
    ("admin.allowed.hosts", List, None),
    ("ssl.keystore.type", Text, Some("PEM")),
    ("ssl.keystore.location", Text, None),
    ("ssl.certificate.location", Text, None),
    ("ssl.key.location", Text, None),
    ("ssl.truststore.type", Text, Some("PEM")),
    ("ssl.truststore.location", Text, None),
    ("ssl.crl.location", Text, None),
    ("ssl.client.auth", Text, Some("none")),
    ("ssl.enabled.protocols", List, Some("TLSv1.2,TLSv1.3")),
    (
        "sasl.enabled.mechanisms",
        List,
        Some("PLAIN,SCRAM-SHA-256,SCRAM-SHA-512"),
    ),
    ("sasl.bootstrap.username", Text, None),
    ("sasl.bootstrap.password", Password, None),
    ("authorizer.class.name", Text, None),
    ("super.users", Text, None),
    ("allow.everyone.if.no.acl.found", Boolean, Some("false")),
    ("max.connections.per.ip", Int, None),
    ("max.connections.per.ip.overrides", Text, None),
    ("max.handshakes.per.ip", Int, Some("1024")),
    ("etcd.password", Password, None),
    ("etcd.compaction", Text, Some("auto")),
    ("broker.session.timeout.ms", Int, Some("3000")),
    ("unclean.recovery.wait.ms", Long, Some("30000")),
    ("default.replication.factor", Int, Some("0")),
    ("delete.topic.enable", Boolean, Some("true")),
    ("auto.leader.rebalance.enable", Boolean, Some("true")),
    ("leader.imbalance.check.interval.seconds", Long, Some("300")),
    ("controlled.shutdown.enable", Boolean, Some("true")),
    ("auto.create.topics.enable", Boolean, Some("true")),
    ("num.partitions", Int, Some("1")),
    ("max.partitions.per.topic", Int, Some("100000")),
    ("log.segment.bytes", Int, Some("1073741824")),
    ("log.roll.ms", Long, None),
    ("log.roll.hours", Int, Some("168")),
    ("log.retention.bytes", Long, Some("-1")),
    ("log.retention.ms", Long, None),
    ("log.retention.minutes", Int, None),
    ("log.retention.hours", Int, Some("168")),
    ("message.max.bytes", Int, Some("1048588")),
    ("min.insync.replicas", Int, Some("1")),
    ("log.validate.compressed.batches", Boolean, Some("true")),
    ("producer.id.expiration.ms", Int, Some("86400000")),
    ("max.producers.per.partition", Int, Some("1000000")),
    ("log.message.timestamp.type", Text, Some("CreateTime")),
    ("log.message.timestamp.before.max.ms", Long, Some(UNLIMITED)),
    ("log.message.timestamp.after.max.ms", Long, Some(UNLIMITED)),
    ("log.cleanup.policy", List, Some("delete")),
    ("log.cleaner.min.cleanable.ratio", Double, Some("0.5")),
    ("log.cleaner.min.compaction.lag.ms", Long, Some("0")),
    ("log.cleaner.max.compaction.lag.ms", Long, Some(UNLIMITED)),
    ("log.cleaner.delete.retention.ms", Long, Some("86400000")),
    ("log.cleaner.dedupe.buffer.size", Long, None),
    ("log.retention.check.interval.ms", Long, Some("5000")),
    ("compression.type", Text, Some("producer")),
    ("unclean.leader.election.enable", Boolean, Some("false")),
    ("log.durability", Text, Some("sync")),
    ("log.journal.bytes", Long, None),
    ("log.memory.bytes", Long, None),
    ("log.burst.bytes", Long, None),
    ("log.extent.bytes", Int, Some("262144")),
    ("log.linger.us", Long, Some("0")),
    ("log.stall.limit.ms", Long, Some("5000")),
    ("log.scrub.bytes.per.second", Long, Some("16777216")),
    ("log.scrub.interval.ms", Long, Some("86400000")),
    ("file.delete.delay.ms", Long, Some("60000")),
    ("leader.epoch.checkpoint.max.entries", Int, Some("100")),
    ("group.min.session.timeout.ms", Int, Some("6000")),
    ("group.max.session.timeout.ms", Int, Some("1800000")),
    ("group.initial.rebalance.delay.ms", Int, Some("3000")),
    ("group.consumer.session.timeout.ms", Int, Some("45000")),
    ("group.consumer.heartbeat.interval.ms", Int, Some("5000")),
    ("group.lag.interval.ms", Int, Some("10000")),
    ("log.io.queue.bytes", Int, Some("786432")),
    ("group.max.size", Int, Some("10000")),
    ("offset.metadata.max.bytes", Int, Some("4096")),
    ("offsets.partition.max.groups", Int, Some("10000")),
    ("offsets.retention.minutes", Int, Some("10080")),
    ("offsets.retention.check.interval.ms", Long, Some("600000")),
    ("offsets.commit.timeout.ms", Int, Some("5000")),
    ("offsets.snapshot.min.bytes", Int, Some("1048576")),
    ("offsets.topic.replication.factor", Int, Some("0")),
    ("max.incremental.fetch.session.partitions", Int, Some("500000")),
    ("max.connections", Int, Some("10000")),
    ("socket.request.max.bytes", Int, Some("104857600")),
    ("connections.max.idle.ms", Long, Some("600000")),
    ("handshake.timeout.ms", Long, Some("10000")),
    ("max.in.flight.requests.per.connection", Int, Some("64")),
    ("max.in.flight.bytes.per.connection", Long, Some("134217728")),
    ("queued.max.request.bytes", Long, Some("268435456")),
    ("queued.max.fetches", Int, Some("200000")),
    ("queued.max.requests", Int, Some("20000")),
    ("forward.max.bytes", Long, Some("67108864")),
    ("fetch.max.wait.limit.ms", Long, Some("60000")),
    ("replica.lag.time.max.ms", Long, Some("10000")),
    ("num.replica.fetchers", Int, Some("1")),
    ("leader.replication.throttled.rate", Long, Some("0")),
    ("fetch.max.bytes", Int, Some("67108864")),
    ("request.timeout.limit.ms", Long, Some("300000")),
];

/// Broker settings of Kafka that tools look for. They cannot be set here.
const CONSTANT_KEYS: [&str; 2] = ["log.cleanup.policy", "compression.type"];

/// Topic settings, and the broker settings that give their defaults, in order of precedence.
#[rustfmt::skip]
const INHERITED: &[(&str, &[&str])] = &[
    ("retention.ms", &["log.retention.ms", "log.retention.minutes", "log.retention.hours"]),
    ("retention.bytes", &["log.retention.bytes"]),
    ("segment.bytes", &["log.segment.bytes"]),
    ("segment.ms", &["log.roll.ms", "log.roll.hours"]),
    ("max.message.bytes", &["message.max.bytes"]),
    ("min.insync.replicas", &["min.insync.replicas"]),
    ("message.timestamp.type", &["log.message.timestamp.type"]),
    ("message.timestamp.before.max.ms", &["log.message.timestamp.before.max.ms"]),
    ("message.timestamp.after.max.ms", &["log.message.timestamp.after.max.ms"]),
    ("cleanup.policy", &["log.cleanup.policy"]),
    (TUNING[0].0, &[TUNING[0].1]),
    (TUNING[1].0, &[TUNING[1].1]),
    (TUNING[2].0, &[TUNING[2].1]),
    (TUNING[3].0, &[TUNING[3].1]),
    ("compression.type", &["compression.type"]),
    ("unclean.leader.election.enable", &["unclean.leader.election.enable"]),
    ("durability", &["log.durability"]),
];

fn broker_key(name: &str) -> (ValueType, Option<&'static str>) {
    let row = BROKER_KEYS.iter().find(|row| row.0 == name);
    row.map_or((Text, None), |row| (row.1, row.2))
}

/// The value of a numeric broker setting that has a constant default.
pub(crate) fn number_or_default(given: &BTreeMap<String, String>, key: &str) -> u64 {
    let values = [given.get(key).map(String::as_str), broker_key(key).1];
    let number = values
        .into_iter()
        .find_map(|value| super::keys::number(value?, 0, u64::MAX).ok());
    number.expect("the table has a default for the key")
}

impl Key {
    /// The default, where it is a constant.
    #[must_use]
    pub fn default_value(&self) -> Option<String> {
        broker_key(self.name).1.map(str::to_owned)
    }
}

fn inherited(topic_key: &str) -> &'static [&'static str] {
    INHERITED
        .iter()
        .find(|row| row.0 == topic_key)
        .map_or(&[], |row| row.1)
}

/// The type of a topic setting.
pub(crate) fn topic_value_type(name: &str) -> ValueType {
    match inherited(name) {
        [first, ..] => broker_key(first).0,
        [] if name == "deletion.protection" => Boolean,
        [] => InertKey::find(name).map_or(Text, InertKey::value_type),
    }
}

/// Describes settings, given those that were set for the broker.
#[derive(Clone, Copy)]
pub(crate) struct Describer<'a> {
    given: &'a BTreeMap<String, String>,
}

impl<'a> Describer<'a> {
    pub(crate) fn new(given: &'a BTreeMap<String, String>) -> Describer<'a> {
        Describer { given }
    }

    /// Every setting of the broker.
    pub(crate) fn broker(self) -> Vec<Described> {
        let keys = KEYS.iter().map(|key| (key.name, Some(key.doc)));
        let described = keys
            .chain(CONSTANT_KEYS.map(|name| (name, None)))
            .map(|(name, doc)| {
                let candidates = self.candidates(&[name]);
                Described {
                    name: name.to_owned(),
                    value: candidates.first().and_then(|first| first.value.clone()),
                    value_type: broker_key(name).0,
                    candidates,
                    doc,
                }
            });
        described.collect()
    }

    /// [`TopicConfig::describe`] with this broker's defaults for compaction, which `settings` cannot hold.
    pub(crate) fn values<'c>(
        self,
        config: &'c TopicConfig,
        settings: &TopicSettings,
    ) -> BTreeMap<&'c str, String> {
        let mut values = config.describe(settings);
        for (key, broker_key) in TUNING.into_iter().filter(|(key, _)| config.get(key).is_none()) {
            values.extend(self.given.get(broker_key).map(|value| (key, value.clone())));
        }
        values
    }

    /// Every setting of a topic whose own are `config` and whose effective ones are `settings`.
    pub(crate) fn topic(self, config: &TopicConfig, settings: &TopicSettings) -> Vec<Described> {
        let mut values = self.values(config, settings);
        for key in INERT_KEYS {
            values.entry(key.name).or_insert_with(|| key.default.to_owned());
        }
        let described = values.into_iter().map(|(name, value)| {
            let own = config.overrides().any(|(key, _)| key == name).then(|| Candidate {
                name: name.to_owned(),
                value: Some(value.clone()),
                origin: Origin::Topic,
            });
            Described {
                name: name.to_owned(),
                value: Some(value),
                value_type: topic_value_type(name),
                candidates: own.into_iter().chain(self.candidates(inherited(name))).collect(),
                doc: TopicSettings::docs().find_map(|(key, doc)| (key == name).then_some(doc)),
            }
        });
        described.collect()
    }

    /// The settings of a topic that sets none itself.
    pub(crate) fn topic_defaults(self) -> TopicSettings {
        let mut draft = Draft::default();
        // In reverse, so that milliseconds override hours.
        for key in KEYS.iter().rev() {
            if let Some(value) = self.given.get(key.name) {
                // The value was validated at startup.
                let _ = (key.set)(&mut draft, value);
            }
        }
        draft.config.topic_defaults
    }

    fn candidates(self, names: &[&str]) -> Vec<Candidate> {
        let given = names
            .iter()
            .filter_map(|name| Some((name, self.given.get(*name)?.as_str(), Origin::Broker)));
        let defaults = names
            .iter()
            .filter_map(|name| Some((name, broker_key(name).1?, Origin::Default)));
        let candidates = given.chain(defaults).map(|(name, value, origin)| Candidate {
            name: (*name).to_owned(),
            value: (!name.contains("password")).then(|| value.to_owned()),
            origin,
        });
        candidates.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_a_stated_default_changes_nothing() {
        for (name, _, default) in BROKER_KEYS.iter().filter(|row| !CONSTANT_KEYS.contains(&row.0)) {
            let key = KEYS.iter().find(|key| key.name == *name).expect(name);
            let mut draft = Draft::default();
            default
                .map(|value| (key.set)(&mut draft, value))
                .transpose()
                .expect(name);
            assert_eq!(draft.config, Draft::default().config, "{name}");
        }
    }

    #[test]
    fn a_password_is_never_shown() {
        let given = BTreeMap::from([("etcd.password".to_owned(), "hunter2".to_owned())]);
        let described = Describer::new(&given).broker();
        let password = described.iter().find(|key| key.name == "etcd.password").unwrap();
        assert_eq!(
            (password.value_type, password.origin()),
            (Password, Origin::Broker)
        );
        assert!(!format!("{described:?}").contains("hunter2"));
    }
}
