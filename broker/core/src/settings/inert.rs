//! Settings of Kafka that have no effect here. Scripts set them and tools read them, so they are validated, stored and shown.

use ringfence_protocol::connection::security::list;

use self::Allowed::{Boolean, Double, Int, IntFrom, LongFrom, Only, Replicas, Text};
use super::key::ValueType;
use super::parse::{UNLIMITED, truth};
use super::tier;

/// Kafka's reassignment tool sets it beside the replication throttle.
pub(crate) const LOG_DIRS_THROTTLE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";
const MAX_TEXT_BYTES: usize = 1024;

/// The values that a setting takes.
#[derive(Clone, Copy)]
pub(super) enum Allowed {
    Int(i32, i32),
    IntFrom(i32),
    LongFrom(i64),
    Double,
    Boolean,
    Text,
    Replicas,
    /// Any other value would promise a feature that does not exist.
    Only(ValueType, &'static str),
}

/// A setting of topics. These are described even if they are not set.
pub(super) struct InertKey {
    pub(super) name: &'static str,
    /// Kafka's default.
    pub(super) default: &'static str,
    pub(super) allowed: Allowed,
}

const fn key(name: &'static str, default: &'static str, allowed: Allowed) -> InertKey {
    InertKey {
        name,
        default,
        allowed,
    }
}

#[rustfmt::skip]
pub(super) const INERT_KEYS: &[InertKey] = &[
    // Everything is synced before it is acknowledged.
    key("flush.messages", UNLIMITED, LongFrom(1)),
    key("flush.ms", UNLIMITED, LongFrom(0)),
    // Recompression uses each codec's default level.
    key("compression.gzip.level", "-1", Int(-1, 9)),
    key("compression.lz4.level", "9", Int(1, 17)),
    key("compression.zstd.level", "3", Int(-131_072, 22)),
    // A throttle applies to all replicas (`leader.replication.throttled.rate`).
    key("leader.replication.throttled.replicas", "", Replicas),
    key("follower.replication.throttled.replicas", "", Replicas),
    // Files go by the broker's setting. See also `tier::grace_ms`.
    key(tier::FILE_DELAY, "60000", LongFrom(0)),
    // The engine chooses the file layout.
    key("index.interval.bytes", "4096", IntFrom(0)),
    key("segment.index.bytes", "10485760", IntFrom(4)),
    key("segment.jitter.ms", "0", LongFrom(0)),
    key("preallocate", "false", Boolean),
    // Records are uploaded as soon as they fill an object.
    key("remote.copy.lag.bytes", "-1", LongFrom(-1)),
    key("remote.copy.lag.ms", "0", LongFrom(-1)),
    // There are no dead-letter queues.
    key("errors.deadletterqueue.group.enable", "false", Only(ValueType::Boolean, "false")),
];

/// Those that Kafka changes at run time. They tune what does not exist here.
#[rustfmt::skip]
pub(super) const BROKER_KEYS: &[(&str, Allowed)] = &[
    ("background.threads", LongFrom(0)),
    ("compression.gzip.level", Int(-1, 9)),
    ("compression.lz4.level", Int(1, 17)),
    ("compression.zstd.level", Int(-131_072, 22)),
    ("errors.deadletterqueue.auto.create.topics.enable", Boolean),
    ("errors.deadletterqueue.topic.name.prefix", Text),
    ("follower.fetch.last.tiered.offset.enable", Boolean),
    ("group.consumer.assignment.interval.ms", IntFrom(0)),
    ("group.consumer.assignor.offload.enable", Boolean),
    ("group.coordinator.cached.buffer.max.bytes", IntFrom(524_288)),
    ("group.share.assignment.interval.ms", IntFrom(0)),
    ("group.share.assignor.offload.enable", Boolean),
    ("group.streams.assignment.interval.ms", IntFrom(0)),
    ("group.streams.assignor.offload.enable", Boolean),
    ("log.cleaner.backoff.ms", LongFrom(0)),
    ("log.cleaner.io.buffer.load.factor", Double),
    ("log.cleaner.io.buffer.size", IntFrom(0)),
    ("log.cleaner.io.max.bytes.per.second", Double),
    ("log.cleaner.threads", LongFrom(0)),
    ("log.flush.interval.messages", LongFrom(1)),
    ("log.flush.interval.ms", LongFrom(0)),
    ("log.index.interval.bytes", IntFrom(0)),
    ("log.index.size.max.bytes", IntFrom(4)),
    ("log.preallocate", Boolean),
    ("log.remote.copy.lag.bytes", LongFrom(-1)),
    ("log.remote.copy.lag.ms", LongFrom(-1)),
    ("log.roll.jitter.ms", LongFrom(0)),
    ("num.io.threads", LongFrom(0)),
    ("num.network.threads", LongFrom(0)),
    ("num.recovery.threads.per.data.dir", LongFrom(0)),
    ("remote.fetch.max.wait.ms", IntFrom(1)),
    ("remote.list.offsets.request.timeout.ms", LongFrom(1)),
    ("remote.log.index.file.cache.total.size.bytes", LongFrom(1)),
    ("remote.log.manager.copier.thread.pool.size", IntFrom(1)),
    ("remote.log.manager.expiration.thread.pool.size", IntFrom(1)),
    ("remote.log.manager.follower.thread.pool.size", IntFrom(1)),
    ("remote.log.reader.threads", IntFrom(1)),
    ("share.coordinator.cached.buffer.max.bytes", IntFrom(524_288)),
    ("transaction.partition.verification.enable", Boolean),
    (LOG_DIRS_THROTTLE, LongFrom(0)),
    ("sasl.kerberos.min.time.before.relogin", LongFrom(0)),
];

/// Assignments are computed at once, and there are neither streams groups nor dead-letter queues.
#[rustfmt::skip]
const GROUP_KEYS: &[(&str, Allowed)] = &[
    ("consumer.assignment.interval.ms", IntFrom(0)),
    ("consumer.assignor.offload.enable", Boolean),
    ("errors.deadletterqueue.copy.record.enable", Boolean),
    ("errors.deadletterqueue.topic.name", Only(ValueType::Text, "")),
    ("share.assignment.interval.ms", IntFrom(0)),
    ("share.assignor.offload.enable", Boolean),
    ("streams.acceptable.recovery.lag", LongFrom(0)),
    ("streams.assignment.interval.ms", IntFrom(0)),
    ("streams.assignor.name", Text),
    ("streams.assignor.offload.enable", Boolean),
    ("streams.heartbeat.interval.ms", IntFrom(1)),
    ("streams.initial.rebalance.delay.ms", IntFrom(0)),
    ("streams.num.standby.replicas", IntFrom(0)),
    ("streams.num.warmup.replicas", IntFrom(0)),
    ("streams.rack.aware.assignment.tags", Text),
    ("streams.session.timeout.ms", IntFrom(1)),
    ("streams.task.offset.interval.ms", IntFrom(1)),
];

pub(super) fn of_broker(name: &str) -> Option<Allowed> {
    Some(BROKER_KEYS.iter().find(|(known, _)| *known == name)?.1)
}

pub(super) fn of_group(name: &str) -> Option<Allowed> {
    Some(GROUP_KEYS.iter().find(|(known, _)| *known == name)?.1)
}

impl InertKey {
    pub(super) fn find(name: &str) -> Option<&'static InertKey> {
        INERT_KEYS.iter().find(|key| key.name == name)
    }
}

impl Allowed {
    pub(super) fn value_type(self) -> ValueType {
        match self {
            Int(..) | IntFrom(_) => ValueType::Int,
            LongFrom(_) => ValueType::Long,
            Double => ValueType::Double,
            Boolean => ValueType::Boolean,
            Replicas => ValueType::List,
            Text => ValueType::Text,
            Only(value_type, _) => value_type,
        }
    }

    /// The text to store, which is that which Kafka describes.
    pub(super) fn canonical(self, value: &str) -> Result<String, String> {
        let within = |min: i64, max: i64| {
            let number = value.parse().ok().filter(|it| (min..=max).contains(it));
            number.map(|it: i64| it.to_string())
        };
        let (valid, expected) = match self {
            Int(min, max) => (
                within(min.into(), max.into()),
                format!("a whole number between {min} and {max}"),
            ),
            IntFrom(min) => return Int(min, i32::MAX).canonical(value),
            LongFrom(min) => (within(min, i64::MAX), format!("a whole number of at least {min}")),
            Double => (
                value.parse::<f64>().ok().map(|_| value.to_owned()),
                "a number".to_owned(),
            ),
            Boolean => return truth(value).map(|it| it.to_string()),
            Text => (
                (value.len() <= MAX_TEXT_BYTES).then(|| value.to_owned()),
                format!("at most {MAX_TEXT_BYTES} bytes"),
            ),
            Replicas => (replica_list(value), "* or a list of PARTITION:BROKER".to_owned()),
            Only(_, only) => (
                value.eq_ignore_ascii_case(only).then(|| only.to_owned()),
                format!("{only}; other values are not supported"),
            ),
        };
        valid.ok_or(format!("expected {expected}"))
    }
}

fn replica_list(value: &str) -> Option<String> {
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    let is_replica = |item: &str| {
        item.split_once(':')
            .is_some_and(|(partition, broker)| is_number(partition) && is_number(broker))
    };
    (value == "*" || list(value).all(is_replica)).then(|| Vec::from_iter(list(value)).join(","))
}
