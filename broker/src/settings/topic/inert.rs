//! Topic settings of Kafka that have no effect here. Scripts set them and tools read them, so they are validated, stored and shown.

use super::keys::UNLIMITED;
use crate::settings::key::ValueType;
use crate::settings::parse::truth;
use crate::settings::tier;

/// The values that a setting takes.
#[derive(Clone, Copy)]
enum Allowed {
    Int(i32, i32),
    LongFrom(i64),
    Boolean,
    Replicas,
    TierState,
    /// Any other value would promise a feature that does not exist.
    DefaultOnly(ValueType),
}

pub(in crate::settings) struct InertKey {
    pub(in crate::settings) name: &'static str,
    /// Kafka's default.
    pub(in crate::settings) default: &'static str,
    allowed: Allowed,
}

const fn key(name: &'static str, default: &'static str, allowed: Allowed) -> InertKey {
    InertKey {
        name,
        default,
        allowed,
    }
}

#[rustfmt::skip]
pub(in crate::settings) const INERT_KEYS: &[InertKey] = &[
    // Everything is synced before it is acknowledged.
    key("flush.messages", UNLIMITED, Allowed::LongFrom(1)),
    key("flush.ms", UNLIMITED, Allowed::LongFrom(0)),
    // Recompression uses each codec's default level.
    key("compression.gzip.level", "-1", Allowed::Int(-1, 9)),
    key("compression.lz4.level", "9", Allowed::Int(1, 17)),
    key("compression.zstd.level", "3", Allowed::Int(-131_072, 22)),
    // A throttle applies to all replicas (`leader.replication.throttled.rate`).
    key("leader.replication.throttled.replicas", "", Allowed::Replicas),
    key("follower.replication.throttled.replicas", "", Allowed::Replicas),
    // The engine chooses the file layout.
    key("file.delete.delay.ms", "60000", Allowed::LongFrom(0)),
    key("index.interval.bytes", "4096", Allowed::Int(0, i32::MAX)),
    key("segment.index.bytes", "10485760", Allowed::Int(4, i32::MAX)),
    key("segment.jitter.ms", "0", Allowed::LongFrom(0)),
    key("preallocate", "false", Allowed::Boolean),
    // Records are uploaded as soon as they fill an object.
    key("remote.copy.lag.bytes", "-1", Allowed::LongFrom(-1)),
    key("remote.copy.lag.ms", "0", Allowed::LongFrom(-1)),
    // There are no dead-letter queues, and no decompression limit per topic.
    key("errors.deadletterqueue.group.enable", "false", Allowed::DefaultOnly(ValueType::Boolean)),
    key("max.decompressed.message.bytes", "2147483639", Allowed::DefaultOnly(ValueType::Int)),
    // Not Kafka's. Only brokers set them.
    key(tier::STATE, "", Allowed::TierState),
    key(crate::settings::share::SHARE_VERSION, "1", Allowed::DefaultOnly(ValueType::Int)),
];

impl InertKey {
    pub(in crate::settings) fn find(name: &str) -> Option<&'static InertKey> {
        INERT_KEYS.iter().find(|key| key.name == name)
    }

    pub(in crate::settings) fn value_type(&self) -> ValueType {
        match self.allowed {
            Allowed::Int(..) => ValueType::Int,
            Allowed::LongFrom(_) => ValueType::Long,
            Allowed::Boolean => ValueType::Boolean,
            Allowed::Replicas => ValueType::List,
            Allowed::TierState => ValueType::Text,
            Allowed::DefaultOnly(value_type) => value_type,
        }
    }

    pub(super) fn check(&self, value: &str) -> Result<(), String> {
        let (is_valid, expected) = match self.allowed {
            Allowed::Int(min, max) => (
                value.parse().is_ok_and(|number| (min..=max).contains(&number)),
                format!("a whole number between {min} and {max}"),
            ),
            Allowed::LongFrom(min) => (
                value.parse().is_ok_and(|number: i64| number >= min),
                format!("a whole number of at least {min}"),
            ),
            Allowed::Boolean => return truth(value).map(drop),
            Allowed::Replicas => (
                is_replica_list(value),
                "* or a list of PARTITION:BROKER".to_owned(),
            ),
            Allowed::TierState => (
                tier::TierState::parse(value).is_some(),
                "no value, because only brokers set it".to_owned(),
            ),
            Allowed::DefaultOnly(_) => (
                value == self.default,
                format!("{}; other values are not supported", self.default),
            ),
        };
        is_valid.then_some(()).ok_or(format!("expected {expected}"))
    }
}

fn is_replica_list(value: &str) -> bool {
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    let mut replicas = value.split(',').map(str::trim).filter(|item| !item.is_empty());
    value == "*"
        || replicas.all(|item| {
            item.split_once(':')
                .is_some_and(|(partition, broker)| is_number(partition) && is_number(broker))
        })
}
