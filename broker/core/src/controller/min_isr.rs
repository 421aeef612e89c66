//! Keeps the `min.insync.replicas` that topics inherit in step with the default and with their replicas.
//!
//! The value in force is part of the topic's record, and changes like a chosen one. Eligible replicas are complete only
//! while the leader and every later controller use the same minimum, so it cannot be derived in memory.

use std::collections::BTreeSet;

use super::changes::{Changes, Item};
use crate::TopicId;
use crate::metadata::topic::Topic;
use crate::settings::min_isr::MinIsrDefault;
use crate::tuning::{Threshold, Tuning};

/// The value for a topic that has chosen none. Replicas count once they have been added.
pub(super) fn derive(topic: &Topic, default: MinIsrDefault) -> u32 {
    let counts = topic
        .partitions
        .iter()
        .map(|record| record.settled_replica_count());
    let (fewest, most) = (counts.clone().min().unwrap_or(1), counts.max().unwrap_or(1));
    default.for_factor(&topic.name, most).min(fewest.max(1).into())
}

/// The topics whose inherited value may be outdated.
#[derive(Debug, Default)]
pub(super) struct MinIsrReview {
    /// The last change that `pending` reflects.
    revision: u64,
    pending: BTreeSet<TopicId>,
    /// Whether values could be lowered at the last poll. When that changes, all topics are reviewed again.
    may_lower: bool,
}

impl MinIsrReview {
    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The next topics to rewrite, with their new values. A topic stays pending until `outdated` has no value for it.
    pub(super) fn poll(
        &mut self,
        changes: &Changes,
        tuning: &Tuning,
        may_lower: bool,
        outdated: impl Fn(TopicId) -> Option<u32>,
    ) -> Vec<(TopicId, u32)> {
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
        while due.len() < tuning.limit(Threshold::MinIsrRewrites)
            && let Some(id) = self.pending.pop_first()
        {
            due.extend(outdated(id).map(|replicas| (id, replicas)));
        }
        tuning.count_if(Threshold::MinIsrRewrites, self.has_pending());
        self.pending.extend(due.iter().map(|(id, _)| id));
        due
    }
}
