//! Finds the topics whose stored inherited values no longer follow from the defaults, a few at a time.

use std::collections::BTreeSet;

use super::changes::{Changes, Item};
use crate::TopicId;
use crate::limits::tuning::{Threshold, Tuning};

/// The topics whose inherited values may be outdated.
#[derive(Debug, Default)]
pub(super) struct InheritedReview {
    /// The last change that `pending` reflects.
    revision: u64,
    pending: BTreeSet<TopicId>,
    /// Whether values could be lowered at the last poll. When that changes, all topics are reviewed again.
    may_lower: bool,
}

impl InheritedReview {
    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The next topics to rewrite, with their new values. A topic stays pending until `outdated` has none for it.
    pub(super) fn poll<T>(
        &mut self,
        changes: &Changes,
        tuning: &Tuning,
        may_lower: bool,
        outdated: impl Fn(TopicId) -> Option<T>,
    ) -> Vec<(TopicId, T)> {
        if std::mem::replace(&mut self.may_lower, may_lower) != may_lower {
            self.revision = 0;
        }
        let changed = changes.since(self.revision).filter_map(|(_, item)| match item {
            Item::Topic(id) => Some(id),
            Item::Partition(at) => Some(at.topic),
            _ => None,
        });
        self.pending.extend(changed);
        self.revision = changes.last();
        let mut due = Vec::new();
        while due.len() < tuning.limit(Threshold::InheritedRewrites)
            && let Some(id) = self.pending.pop_first()
        {
            due.extend(outdated(id).map(|values| (id, values)));
        }
        tuning.count_if(Threshold::InheritedRewrites, self.has_pending());
        self.pending.extend(due.iter().map(|(id, _)| id));
        due
    }
}
