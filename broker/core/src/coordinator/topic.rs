//! The internal topics: one stores groups and their offsets, the other transactions.

use ringfence_protocol::native::{CreateTopic, Setting};
use ringfence_protocol::topic_name::{OFFSETS_TOPIC, is_internal_topic};

use crate::metadata::topic::Topic;
use crate::{Canary, PartitionId};

pub const PARTITIONS: u32 = 50;

/// Stored with the topic, so that no broker's defaults apply.
pub const SETTINGS: [(&str, &str); 12] = [
    ("cleanup.policy", "compact"),
    // A coordinator that loads the log must not miss a tombstone.
    ("delete.retention.ms", "86400000"),
    ("min.compaction.lag.ms", "0"),
    ("durability", "sync"),
    ("unclean.leader.election.enable", "false"),
    ("deletion.protection", "true"),
    ("retention.ms", "-1"),
    ("retention.bytes", "-1"),
    ("segment.bytes", "4194304"),
    ("message.timestamp.type", "CreateTime"),
    ("message.timestamp.before.max.ms", "9223372036854775807"),
    ("message.timestamp.after.max.ms", "9223372036854775807"),
];

pub fn creation(name: &str, replication_factor: u16) -> CreateTopic {
    let settings = SETTINGS.map(|(key, value)| Setting {
        key: key.to_owned(),
        value: value.to_owned(),
    });
    CreateTopic {
        name: name.to_owned(),
        partitions: PARTITIONS,
        replication_factor,
        assignment: Vec::new(),
        settings: settings.into(),
        validate_only: false,
    }
}

/// The settings that an offsets topic from an earlier release lacks, because that trimmed it instead of compacting it.
pub(crate) fn missing_settings(topic: &Topic) -> Vec<(&'static str, &'static str)> {
    let is_missing = |(key, _): &(&str, &str)| topic.config.overrides().all(|(own, _)| own != *key);
    if topic.name == OFFSETS_TOPIC && !topic.config.own_cleanup().compacts {
        SETTINGS.into_iter().filter(is_missing).collect()
    } else {
        Vec::new()
    }
}

/// The coordinator applies `max.message.bytes` to new records. Those that replace or delete a stored one may be larger.
pub(crate) fn limits_itself(topic: &Topic) -> bool {
    is_internal_topic(&topic.name) && !Canary::LimitAppliesToStoredGroups.is_on()
}

/// Kafka's mapping of a group or a transactional id: Java's string hash, without its sign.
pub fn index_of(key: &str, partitions: u32) -> u32 {
    let hash = key
        .encode_utf16()
        .fold(0i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(unit.into()));
    hash.checked_abs().unwrap_or(0).cast_unsigned() % partitions.max(1)
}

pub(crate) fn partition_of(topic: &Topic, key: &str) -> PartitionId {
    PartitionId {
        topic: topic.id,
        index: index_of(key, topic.partitions.len() as u32),
    }
}

/// A transactional producer's id is chosen so that it names the partition of its coordinator.
pub(crate) fn index_of_producer(producer_id: i64, partitions: u32) -> u32 {
    producer_id.rem_euclid(partitions.max(1).into()) as u32
}

pub(crate) fn partition_of_producer(topic: &Topic, producer_id: i64) -> PartitionId {
    PartitionId {
        topic: topic.id,
        index: index_of_producer(producer_id, topic.partitions.len() as u32),
    }
}
