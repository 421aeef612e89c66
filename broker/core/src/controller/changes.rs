//! The change index from which brokers are updated: the revision of each record's last change, and no other history.
//!
//! A broker names its revision and gets each record that changed since, once and in its latest form. A slow broker
//! therefore costs no memory, and nothing stale is sent.
//!
//! A deletion stays in the index until it completes. A broker without a replica of the topic is not waited for and can
//! miss it. So a broker whose revision predates the last completed deletion gets a full update, and forgets the topics
//! that it omits.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::ops::Bound;

use crate::{PartitionId, TopicId};

/// A unit of metadata that brokers receive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Item {
    /// The live brokers and their addresses.
    Brokers,
    /// Settings, users, ACLs or quotas. The [registrar](super::registrar) knows which.
    Registry,
    /// Name, settings and size of a topic.
    Topic(TopicId),
    /// The record of a partition.
    Partition(PartitionId),
    /// A topic was deleted.
    Deleted(TopicId),
}

/// The revision of each key's last change.
#[derive(Debug)]
pub(super) struct Index<K> {
    last: u64,
    by_revision: BTreeMap<u64, K>,
    by_key: HashMap<K, u64>,
}

impl<K> Default for Index<K> {
    fn default() -> Index<K> {
        Index {
            last: 0,
            by_revision: BTreeMap::new(),
            by_key: HashMap::new(),
        }
    }
}

impl<K: Clone + Eq + Hash> Index<K> {
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Returns a new revision.
    pub(super) fn advance(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    pub(super) fn note(&mut self, key: K) {
        let revision = self.advance();
        self.by_revision.insert(revision, key.clone());
        if let Some(old) = self.by_key.insert(key, revision) {
            self.by_revision.remove(&old);
        }
    }

    /// 0 for an unknown key.
    pub(super) fn revision(&self, key: &K) -> u64 {
        self.by_key.get(key).copied().unwrap_or(0)
    }

    fn forget(&mut self, key: &K) {
        if let Some(revision) = self.by_key.remove(key) {
            self.by_revision.remove(&revision);
        }
    }

    /// Forgets all keys. Revisions keep rising.
    pub(super) fn clear(&mut self) {
        *self = Index {
            last: self.last,
            ..Index::default()
        };
    }

    pub(super) fn since(&self, known: u64) -> impl Iterator<Item = (u64, K)> {
        let later = self.by_revision.range((Bound::Excluded(known), Bound::Unbounded));
        later.map(|(revision, key)| (*revision, key.clone()))
    }
}

/// The index of all items.
#[derive(Debug, Default)]
pub(super) struct Changes {
    index: Index<Item>,
    /// The revision of the latest deletion that has left the index.
    last_completed_deletion: u64,
}

impl Changes {
    /// The latest revision; 0 before any.
    pub(super) fn last(&self) -> u64 {
        self.index.last()
    }

    /// Gives an item the next revision.
    pub(super) fn note(&mut self, item: Item) {
        self.index.note(item);
    }

    /// Removes an item from the index.
    pub(super) fn forget(&mut self, item: Item) {
        self.index.forget(&item);
    }

    /// Removes a completed deletion from the index.
    pub(super) fn complete_deletion(&mut self, topic: TopicId) {
        let revision = self.index.revision(&Item::Deleted(topic));
        self.last_completed_deletion = self.last_completed_deletion.max(revision);
        self.forget(Item::Deleted(topic));
    }

    /// Whether an incremental update is enough for a broker at revision `known` whose last full update began at
    /// `since`.
    pub(super) fn allows_incremental_update(&self, known: u64, since: u64) -> bool {
        known.max(since) >= self.last_completed_deletion
    }

    /// What changed after `known`, the oldest change first.
    pub(super) fn since(&self, known: u64) -> impl Iterator<Item = (u64, Item)> {
        self.index.since(known)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_sent_once_in_its_latest_form() {
        let topic = TopicId([1; 16]);
        let mut changes = Changes::default();
        for item in [Item::Brokers, Item::Topic(topic), Item::Brokers] {
            changes.note(item);
        }
        let reported: Vec<_> = changes.since(0).collect();
        assert_eq!(reported, [(2, Item::Topic(topic)), (3, Item::Brokers)]);
        assert_eq!(changes.since(2).count(), 1);
        changes.forget(Item::Brokers);
        assert_eq!((changes.since(2).count(), changes.last()), (0, 3));
    }

    #[test]
    fn a_broker_that_missed_a_completed_deletion_gets_a_full_update() {
        let topic = TopicId([1; 16]);
        let mut changes = Changes::default();
        for item in [Item::Topic(topic), Item::Brokers, Item::Deleted(topic)] {
            changes.note(item);
        }
        assert!(changes.allows_incremental_update(2, 0), "it will be told");
        changes.complete_deletion(topic);
        assert_eq!(changes.since(0).count(), 2);
        assert!(!changes.allows_incremental_update(2, 0));
        assert!(changes.allows_incremental_update(3, 0), "it was told");
        assert!(
            changes.allows_incremental_update(1, 3),
            "it is being told all that there is, page by page"
        );
    }
}
