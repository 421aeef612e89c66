//! The defaults of other brokers, present or removed, that prevail over a broker's own. Its [copy](super::copy) stores them,
//! so that they outlast etcd even if no topic uses them yet.
//!
//! They travel as the first topic of each metadata update, under a reserved id. Older brokers are never sent one.

use std::collections::BTreeMap;

use ringfence_engine::types::TopicId;
use serde::{Deserialize, Serialize};

use crate::protocol::native::{Setting, TopicState};
use crate::settings::Holder;

const CARRIER: TopicId = TopicId(*b"others-defaults.");

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PrevailingDefaults {
    /// By setting.
    pub(crate) ranks: BTreeMap<String, (u64, Holder)>,
}

impl PrevailingDefaults {
    pub(crate) fn carrier(self) -> Option<TopicState> {
        let settings = Vec::from_iter(self.ranks.into_iter().map(|(key, value)| Setting {
            key,
            value: serde_json::json!(value).to_string(),
        }));
        (!settings.is_empty()).then(|| TopicState {
            id: CARRIER,
            name: String::new(),
            settings,
            count: 0,
            partitions: Vec::new(),
        })
    }

    /// Removes them from a response's `topics` and returns them.
    pub(crate) fn take(topics: &mut Vec<TopicState>) -> PrevailingDefaults {
        if topics.first().is_none_or(|first| first.id != CARRIER) {
            return PrevailingDefaults::default();
        }
        let entry = |it: Setting| Some((it.key, serde_json::from_str::<(u64, Holder)>(&it.value).ok()?));
        PrevailingDefaults {
            ranks: topics.remove(0).settings.into_iter().filter_map(entry).collect(),
        }
    }
}
