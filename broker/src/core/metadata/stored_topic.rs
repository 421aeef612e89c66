//! The stored form of a [`TopicRecord`]. It has a field that the public struct cannot get, and that older releases ignore.

use serde::{Deserialize, Serialize};

use super::records::TopicRecord;
use crate::settings::TopicConfig;
use crate::settings::goal::ReplicaGoal;

#[derive(Serialize, Deserialize)]
pub(super) struct StoredTopic {
    id: String,
    partitions: u32,
    settings: TopicConfig,
    created_ms: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replica_goal: Option<ReplicaGoal>,
}

impl From<TopicRecord> for StoredTopic {
    fn from(record: TopicRecord) -> StoredTopic {
        StoredTopic {
            id: record.id,
            partitions: record.partitions,
            replica_goal: record.settings.goal,
            settings: record.settings,
            created_ms: record.created_ms,
        }
    }
}

impl From<StoredTopic> for TopicRecord {
    fn from(mut stored: StoredTopic) -> TopicRecord {
        stored.settings.goal = stored.replica_goal;
        TopicRecord {
            id: stored.id,
            partitions: stored.partitions,
            settings: stored.settings,
            created_ms: stored.created_ms,
        }
    }
}
