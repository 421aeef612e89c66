//! Follows which topics have a [held change](crate::settings::held), so that health needs no pass over all topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfence_engine::types::TopicId;

use crate::core::health::{Held, Target};
use crate::core::metadata::topic::Topic;

#[derive(Debug, Default)]
pub(super) struct HeldTopics {
    topics: BTreeMap<TopicId, Held>,
    has_changed: bool,
}

impl HeldTopics {
    pub(super) fn on_changed(&mut self, topics: &[Arc<Topic>]) {
        for topic in topics {
            let Some(change) = topic.config.held.as_deref().cloned() else {
                self.on_deleted(topic.id);
                continue;
            };
            let held = Held {
                target: Target::topic(&topic.name, topic.id),
                change,
            };
            self.has_changed |= self.topics.insert(topic.id, held.clone()) != Some(held);
        }
    }

    pub(super) fn on_deleted(&mut self, id: TopicId) {
        self.has_changed |= self.topics.remove(&id).is_some();
    }

    pub(super) fn retain(&mut self, exists: impl Fn(TopicId) -> bool) {
        let count = self.topics.len();
        self.topics.retain(|id, _| exists(*id));
        self.has_changed |= self.topics.len() != count;
    }

    /// All of them, if they have changed since the last call.
    pub(super) fn take_if_changed(&mut self) -> Option<Vec<Held>> {
        std::mem::take(&mut self.has_changed).then(|| self.topics.values().cloned().collect())
    }
}
