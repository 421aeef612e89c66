//! Follows the topics that health names, so that it needs no pass over all topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::TopicId;
use crate::host::health::{Held, Target};
use crate::metadata::topic::Topic;

/// A benchmark may leave thousands of thin topics behind.
const MAX_NAMED: usize = 10;

/// The topics of which `note` has something to say.
#[derive(Debug)]
pub(super) struct NotableTopics<T> {
    note: fn(&Topic) -> Option<T>,
    notes: BTreeMap<TopicId, T>,
    has_changed: bool,
}

impl<T: Clone + PartialEq> NotableTopics<T> {
    pub(super) fn new(note: fn(&Topic) -> Option<T>) -> Self {
        NotableTopics {
            note,
            notes: BTreeMap::new(),
            has_changed: false,
        }
    }

    pub(super) fn on_changed(&mut self, topics: &[Arc<Topic>]) {
        for topic in topics {
            match (self.note)(topic) {
                Some(note) => self.has_changed |= self.notes.insert(topic.id, note.clone()) != Some(note),
                None => self.on_deleted(topic.id),
            }
        }
    }

    pub(super) fn on_deleted(&mut self, id: TopicId) {
        self.has_changed |= self.notes.remove(&id).is_some();
    }

    pub(super) fn retain(&mut self, exists: impl Fn(TopicId) -> bool) {
        let count = self.notes.len();
        self.notes.retain(|id, _| exists(*id));
        self.has_changed |= self.notes.len() != count;
    }

    /// All notes, if they have changed since the last call.
    pub(super) fn take_if_changed(&mut self) -> Option<Vec<T>> {
        std::mem::take(&mut self.has_changed).then(|| self.notes.values().cloned().collect())
    }
}

/// The topic's [held change](crate::settings::held).
pub(super) fn held_change(topic: &Topic) -> Option<Held> {
    Some(Held {
        change: topic.state.held.as_deref()?.clone(),
        target: Target::topic(&topic.name, topic.id),
    })
}

/// The name of a topic with fewer replicas than its `min.insync.replicas`.
pub(super) fn name_if_thin(topic: &Topic) -> Option<String> {
    topic.lacks_replicas_for_min_isr().then(|| topic.name.clone())
}

pub(super) fn thin_warnings(names: &[String]) -> Vec<String> {
    let named = names.iter().take(MAX_NAMED).map(|name| {
        format!("topic '{name}' has fewer replicas than its min.insync.replicas, so acks=all waits for fewer copies; lower the setting, or add replicas, which blocks acks=all until they have caught up")
    });
    let more = names.len().saturating_sub(MAX_NAMED);
    let rest = (more > 0)
        .then(|| format!("{more} more topic(s) have fewer replicas than their min.insync.replicas"));
    named.chain(rest).collect()
}
