//! The settings of the group coordinator.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::settings::number_or_default;

#[derive(Debug, Clone)]
pub(crate) struct GroupConfig {
    pub(crate) session_timeout_ms: RangeInclusive<i32>,
    pub(crate) initial_rebalance_delay_ms: i32,
    pub(crate) consumer_session_timeout_ms: i32,
    pub(crate) consumer_heartbeat_interval_ms: i32,
    pub(crate) max_members: usize,
    pub(crate) max_groups: usize,
    pub(crate) max_metadata_bytes: usize,
    pub(crate) retention_ms: i64,
    pub(crate) retention_check_ms: u64,
    pub(crate) commit_timeout_ms: u64,
    pub(crate) snapshot_min_bytes: usize,
    /// 0 is three, or as many as there are brokers.
    pub(crate) replication_factor: u16,
}

impl GroupConfig {
    /// Members that one LeaveGroup may name. A group can have more than `group.max.size`, from before that was lowered.
    pub(crate) fn max_leaving(&self) -> usize {
        let default = number_or_default(&BTreeMap::new(), "group.max.size");
        self.max_members.max(default as usize)
    }

    /// `given` has passed the checks of the settings table, which bound each value.
    pub(crate) fn new(given: &BTreeMap<String, String>) -> GroupConfig {
        let get = |key| number_or_default(given, key);
        GroupConfig {
            session_timeout_ms: get("group.min.session.timeout.ms") as i32
                ..=get("group.max.session.timeout.ms") as i32,
            initial_rebalance_delay_ms: get("group.initial.rebalance.delay.ms") as i32,
            consumer_session_timeout_ms: get("group.consumer.session.timeout.ms") as i32,
            consumer_heartbeat_interval_ms: get("group.consumer.heartbeat.interval.ms") as i32,
            max_members: get("group.max.size") as usize,
            max_groups: get("offsets.partition.max.groups") as usize,
            max_metadata_bytes: get("offset.metadata.max.bytes") as usize,
            retention_ms: get("offsets.retention.minutes") as i64 * 60_000,
            retention_check_ms: get("offsets.retention.check.interval.ms"),
            commit_timeout_ms: get("offsets.commit.timeout.ms"),
            snapshot_min_bytes: get("offsets.snapshot.min.bytes") as usize,
            replication_factor: get("offsets.topic.replication.factor") as u16,
        }
    }
}
