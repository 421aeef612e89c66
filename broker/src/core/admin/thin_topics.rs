//! Follows which topics have fewer replicas than their `min.insync.replicas`, so that health needs no pass over all topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfence_engine::types::TopicId;

use crate::core::metadata::topic::Topic;

/// A benchmark may leave thousands behind.
const MAX_NAMED: usize = 10;

#[derive(Debug, Default)]
pub(super) struct ThinTopics {
    names: BTreeMap<TopicId, String>,
    has_changed: bool,
}

impl ThinTopics {
    pub(super) fn on_changed(&mut self, topics: &[Arc<Topic>]) {
        for topic in topics {
            match topic.lacks_replicas_for_min_isr() {
                true => self.has_changed |= self.names.insert(topic.id, topic.name.clone()).is_none(),
                false => self.has_changed |= self.names.remove(&topic.id).is_some(),
            }
        }
    }

    pub(super) fn retain(&mut self, exists: impl Fn(TopicId) -> bool) {
        let count = self.names.len();
        self.names.retain(|id, _| exists(*id));
        self.has_changed |= self.names.len() != count;
    }

    /// The warnings, if they have changed since the last call.
    pub(super) fn take_if_changed(&mut self) -> Option<Vec<String>> {
        if !std::mem::take(&mut self.has_changed) {
            return None;
        }
        let named = self.names.values().take(MAX_NAMED).map(|name| {
            format!("topic '{name}' has fewer replicas than its min.insync.replicas, so acks=all waits for fewer copies; lower the setting, or add replicas, which blocks acks=all until they have caught up")
        });
        let more = self.names.len().saturating_sub(MAX_NAMED);
        let rest = (more > 0)
            .then(|| format!("{more} more topic(s) have fewer replicas than their min.insync.replicas"));
        Some(named.chain(rest).collect())
    }
}
