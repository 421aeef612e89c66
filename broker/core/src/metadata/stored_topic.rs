//! The stored form of a [`TopicRecord`]. It keeps the overrides apart from what the cluster has added to them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::records::TopicRecord;
use crate::mirror::{Promotion, Report, Reversal, Tails};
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
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mirror: Option<Box<StoredMirror>>,
}

/// What a mirror's two settings have no room for.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct StoredMirror {
    report: Report,
    tails: Option<Tails>,
    tail_edits: u32,
    reversal: Option<Reversal>,
    promotion: Option<Box<Promotion>>,
}

impl From<TopicRecord> for StoredTopic {
    fn from(record: TopicRecord) -> StoredTopic {
        let (mut settings, inherited) = record.settings.into_stored();
        settings.extend(record.state.settings());
        let mark = record.state.mark.unwrap_or_default();
        let mirror = StoredMirror {
            report: mark.report,
            tails: mark.tails,
            tail_edits: record.state.tail_edits,
            reversal: mark.reversal,
            promotion: record.state.promotion,
        };
        StoredTopic {
            mirror: (mirror != StoredMirror::default()).then(|| Box::new(mirror)),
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
        let mirror = stored.mirror.unwrap_or_default();
        let mut state = TopicState {
            goal: stored.replica_goal,
            held: stored.held,
            promotion: mirror.promotion,
            tail_edits: mirror.tail_edits,
            ..TopicState::of_settings(|key| stored.settings.remove(key))
        };
        if let Some(mark) = &mut state.mark {
            (mark.report, mark.tails, mark.reversal) = (mirror.report, mirror.tails, mirror.reversal);
        }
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
