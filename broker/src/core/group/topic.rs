//! The internal topic that stores groups and their offsets.

use ringfence_engine::types::PartitionId;

use crate::canary::Mutant;
use crate::core::metadata::topic::Topic;
use crate::protocol::native::{CreateTopic, Setting};
pub(crate) use crate::settings::OFFSETS_TOPIC as NAME;

pub(crate) const PARTITIONS: u32 = 50;

/// Stored with the topic, so that no broker's defaults apply.
pub(crate) const SETTINGS: [(&str, &str); 12] = [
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

pub(crate) fn creation(replication_factor: u16) -> CreateTopic {
    let settings = SETTINGS.map(|(key, value)| Setting {
        key: key.to_owned(),
        value: value.to_owned(),
    });
    CreateTopic {
        name: NAME.to_owned(),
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
    match topic.name == NAME && !topic.config.cleanup().compacts {
        true => SETTINGS.into_iter().filter(is_missing).collect(),
        false => Vec::new(),
    }
}

/// The coordinator applies `max.message.bytes` to new records. Those that replace or delete a stored one may be larger.
pub(crate) fn limits_itself(topic: &Topic) -> bool {
    topic.name == NAME && !Mutant::LimitAppliesToStoredGroups.is_on()
}

/// Kafka's mapping: Java's string hash, without its sign.
pub(crate) fn partition_of(topic: &Topic, group: &str) -> PartitionId {
    let hash = group
        .encode_utf16()
        .fold(0i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(unit.into()));
    let hash = hash.checked_abs().unwrap_or(0).cast_unsigned();
    PartitionId {
        topic: topic.id,
        index: hash % topic.partitions.len().max(1) as u32,
    }
}
