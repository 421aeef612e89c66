//! The table of topic settings, in the order of the reference.

use super::key::{Field, Ranking, TopicKey, field, key};
use super::value::{
    CommitRule, Compression, NO_RECORD_LIMIT, Rank, Ratio, Show, batch_bytes, durability, limit,
    segment_bytes, shown, size_limit, timestamp_type,
};
use crate::settings::compaction::Cleanup;
use crate::settings::deletion::Deletes;
use crate::settings::key::ValueType::{Boolean, Double, Int, List, Long, Text};
use crate::settings::parse::{LONG_MAX, UNLIMITED, number, truth};
use crate::settings::tier::{self, LocalLimit};

pub const COMMIT_RULE: &str = "commit.rule";
pub(crate) const CHOSEN_RETENTION: &str = "retention.is.chosen";
pub(crate) const RECORD_LIMIT: &str = "max.decompressed.message.bytes";

#[rustfmt::skip]
pub(in crate::settings) const TOPIC_KEYS: &[TopicKey] = &[
    key("retention.ms", Long, "604800000", Deletes::ByAge,
        "Age after which a segment is deleted; -1 is unlimited. The built-in default counts from the write at the earliest.",
        field!(retention_ms, limit, agreed = 1)),
    key("retention.bytes", Long, "-1", Deletes::BySize,
        "Partition size above which old segments are deleted; -1 is unlimited.",
        field!(retention_bytes, size_limit, agreed = 2))
        .stored_as(|v| shown(v, size_limit)),
    key("segment.bytes", Int, "1073741824", Deletes::ByRolling,
        "Size at which a segment rolls.",
        field!(segment_bytes, segment_bytes, agreed = 3)),
    key("segment.ms", Long, "604800000", Deletes::ByRolling,
        "Age at which a segment rolls.",
        field!(segment_ms, |v| number::<u64>(v, 1, LONG_MAX), agreed = 4)),
    key("max.message.bytes", Int, "1048588", Deletes::Never,
        "Maximum size of a record batch.",
        field!(max_message_bytes, batch_bytes, agreed = 5))
        .stored_as(|v| shown(v, batch_bytes)),
    key(RECORD_LIMIT, Int, "2147483639", Deletes::Never,
        "Maximum size of a decompressed record.",
        field!(max_record_bytes, |v| number::<usize>(v, 1, NO_RECORD_LIMIT as u64)))
        .stored_as(|v| shown(v, |v| number::<usize>(v, 1, LONG_MAX))),
    key("min.insync.replicas", Int, "1", Deletes::Never,
        "Smallest ISR that accepts acks=all. Unless set, it follows the default and the replication factor: 2 for three replicas.",
        field!(min_insync_replicas, |v| number::<u32>(v, 1, 1000), agreed = 6)),
    key("message.timestamp.type", Text, "CreateTime", Deletes::Never,
        "CreateTime, or LogAppendTime to stamp records with the broker's clock.",
        field!(timestamp_type, timestamp_type, agreed = 7)),
    key("message.timestamp.before.max.ms", Long, UNLIMITED, Deletes::Never,
        "How far a record's timestamp may be behind the broker's clock.",
        field!(timestamp_bounds.0, |v| number::<i64>(v, 0, LONG_MAX), agreed = 8)),
    key("message.timestamp.after.max.ms", Long, "3600000", Deletes::Never,
        "How far a record's timestamp may be ahead of the broker's clock.",
        field!(timestamp_bounds.1, |v| number::<i64>(v, 0, LONG_MAX), agreed = 9)),
    key("cleanup.policy", List, "delete", Deletes::ByPolicy,
        "delete applies retention, compact keeps the latest record of each key, compact,delete does both.",
        field!(cleanup_policy, Cleanup::parse, agreed = 108))
        .of_compaction().stored_as(Cleanup::canonical),
    key("min.cleanable.dirty.ratio", Double, "0.5", Deletes::ByCompaction,
        "Uncleaned share of a compacted log at which cleaning begins.",
        field!(min_dirty_ratio, Ratio::parse, agreed = 103))
        .of_compaction().stored_as(Ratio::canonical),
    key("min.compaction.lag.ms", Long, "0", Deletes::ByCompaction,
        "Age below which a record is not compacted.",
        field!(min_lag_ms, |v| number::<u64>(v, 0, LONG_MAX), agreed = 101))
        .of_compaction(),
    key("max.compaction.lag.ms", Long, UNLIMITED, Deletes::ByCompaction,
        "Age at which a record's segment is rolled and cleaned, whatever the ratio.",
        field!(max_lag_ms, |v| number::<u64>(v, 1, LONG_MAX), agreed = 102))
        .of_compaction(),
    key("delete.retention.ms", Long, "86400000", Deletes::ByCompaction,
        "How long a tombstone stays after it was first cleaned.",
        field!(delete_retention_ms, |v| number::<u64>(v, 0, LONG_MAX), agreed = 100))
        .of_compaction(),
    key("compression.type", Text, "producer", Deletes::Never,
        "producer keeps each batch's codec; with uncompressed, gzip, snappy, lz4 or zstd the leader recompresses.",
        field!(compression, Compression::parse, agreed = 109)),
    key("unclean.leader.election.enable", Boolean, "false", Deletes::ByElection,
        "Whether a replica that lacks committed records may become leader.",
        field!(unclean, truth, agreed = 10)),
    key("deletion.protection", Boolean, "false", Deletes::Never,
        "Whether requests to delete the topic are refused.",
        field!(protected, truth)),
    key("durability", Text, "sync", Deletes::Never,
        "sync, or memory to acknowledge records before they are synced.",
        field!(durability, durability, agreed = 11)),
    key(COMMIT_RULE, Text, "isr", Deletes::Never,
        "isr commits what all in-sync replicas have synced. quorum may skip one follower, which hides its stalls but weakens failover.",
        field!(commit_rule, CommitRule::parse, agreed = 107)),
    key(tier::ENABLE, Boolean, "false", Deletes::ByTiering,
        "Whether records are copied to the bucket.",
        field!(tier.is_enabled, truth)),
    key("local.retention.ms", Long, "-2", Deletes::Never,
        "Age at which uploaded records leave the disks; -2 follows the broker.",
        field!(tier.local_ms, LocalLimit::parse)),
    key("local.retention.bytes", Long, "-2", Deletes::Never,
        "Size above which uploaded records leave the disks; -2 follows the broker.",
        field!(tier.local_bytes, LocalLimit::parse)),
    key(tier::COPY_DISABLE, Boolean, "false", Deletes::ByUploading,
        "Pauses uploads and local retention.",
        field!(tier.is_copy_disabled, truth)),
    key(tier::DELETE_ON_DISABLE, Boolean, "false", Deletes::Never,
        "Allows remote.storage.enable=false, which deletes the records in the bucket.",
        field!(tier.deletes_on_disable, truth)),
    key(tier::GRACE, Long, "86400000", Deletes::Never,
        "How long the bucket keeps deleted records, so that they can be restored.",
        field!(tier.grace_ms, |v| number::<u64>(v, 0, LONG_MAX))),
    key(CHOSEN_RETENTION, Boolean, "false", Deletes::Never,
        "Whether the default of retention.ms was chosen. It is only if every broker has one.",
        field!(has_chosen_retention, truth, agreed = 111))
        .derived(),
];
