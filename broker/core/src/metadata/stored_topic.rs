//! The stored form of a [`TopicRecord`]. It keeps the overrides apart from what the cluster has added to them.

use serde::{Deserialize, Serialize};

use super::records::TopicRecord;
use crate::settings::goal::ReplicaGoal;
use crate::settings::held::HeldChange;
use crate::settings::{Inheritance, TopicConfig};

#[derive(Serialize, Deserialize)]
pub(super) struct StoredTopic {
    id: String,
    partitions: u32,
    settings: TopicConfig,
    created_ms: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replica_goal: Option<ReplicaGoal>,
    #[serde(default, skip_serializing_if = "Inheritance::is_empty")]
    inherited: Inheritance,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    held: Option<Box<HeldChange>>,
}

impl From<TopicRecord> for StoredTopic {
    fn from(record: TopicRecord) -> StoredTopic {
        let (mut settings, inherited) = record.settings.into_stored();
        StoredTopic {
            id: record.id,
            partitions: record.partitions,
            replica_goal: settings.goal,
            held: settings.held.take(),
            settings,
            inherited,
            created_ms: record.created_ms,
        }
    }
}

impl From<StoredTopic> for TopicRecord {
    fn from(mut stored: StoredTopic) -> TopicRecord {
        stored.settings.goal = stored.replica_goal;
        stored.settings.held = stored.held;
        stored.settings.replace_inherited(stored.inherited);
        TopicRecord {
            id: stored.id,
            partitions: stored.partitions,
            settings: stored.settings,
            created_ms: stored.created_ms,
        }
    }
}
