//! The stored form of a [`TopicRecord`]. It keeps the overrides apart from what the cluster has added to them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::records::TopicRecord;
use crate::settings::goal::ReplicaGoal;
use crate::settings::held::HeldChange;
use crate::settings::{Inheritance, TopicConfig, TopicState};

#[derive(Serialize, Deserialize)]
pub(super) struct StoredTopic {
    id: String,
    partitions: u32,
    settings: BTreeMap<String, String>,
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
        settings.extend(record.state.settings());
        StoredTopic {
            id: record.id,
            partitions: record.partitions,
            replica_goal: record.state.goal,
            held: record.state.held,
            settings,
            inherited,
            created_ms: record.created_ms,
        }
    }
}

impl From<StoredTopic> for TopicRecord {
    fn from(mut stored: StoredTopic) -> TopicRecord {
        let state = TopicState {
            goal: stored.replica_goal,
            held: stored.held,
            ..TopicState::of_settings(|key| stored.settings.remove(key))
        };
        let mut settings = TopicConfig::unchecked(stored.settings);
        settings.replace_inherited(stored.inherited);
        TopicRecord {
            id: stored.id,
            partitions: stored.partitions,
            settings,
            state,
            created_ms: stored.created_ms,
        }
    }
}
