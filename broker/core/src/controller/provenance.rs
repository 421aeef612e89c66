//! Tells a history that etcd has lost from one that went on beside it.
//!
//! Both reach the controller as a broker with a stamp that the lineage does not cover. After a restore, the cluster's own brokers
//! have such stamps. A clone of the cluster, or one broker that ran under another etcd, is alone with its stamp.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use crate::NodeId;

/// How far a broker's copy of the metadata is believed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Provenance {
    /// The replicas have followed it, so they have made its deletions already.
    Own,
    /// It went through a recovery that etcd does not know, as a clone's does, or as many brokers follow etcd. What it would
    /// delete is held back.
    Doubtful,
    /// More speaks for etcd, or the sender is not the broker that etcd knows. The copy also takes no replica away.
    Disputed,
}

/// Which history each registered broker has followed, by its heartbeats in this term.
#[derive(Debug, Default)]
pub(super) struct Witnesses {
    of_store: BTreeSet<NodeId>,
    of_lost_history: BTreeSet<NodeId>,
}

impl Witnesses {
    pub(super) fn note(&mut self, node: NodeId, is_covered: bool) {
        let (own, other) = if is_covered {
            (&mut self.of_store, &mut self.of_lost_history)
        } else {
            (&mut self.of_lost_history, &mut self.of_store)
        };
        own.insert(node);
        other.remove(&node);
    }

    /// Whether etcd is evidently current, so that a stranger with this id must be a clone.
    pub(super) fn refute(&self, stranger: NodeId, registered: usize) -> bool {
        self.of_store.contains(&stranger) || 2 * self.of_store.len() > registered
    }

    /// Whether the brokers that have not been heard can still change the verdict.
    pub(super) fn are_awaited(&self, is_stranger: bool, registered: usize) -> bool {
        let (store, lost) = (self.of_store.len(), self.of_lost_history.len());
        let is_decided = 2 * store.max(lost) > registered || store + lost >= registered;
        !is_decided && (is_stranger || store > 0)
    }

    /// How the brokers that follow etcd compare with the others; `Less` if there are none.
    pub(super) fn support_for_store(&self) -> Ordering {
        match self.of_store.len() {
            0 => Ordering::Less,
            count => count.cmp(&self.of_lost_history.len()),
        }
    }
}
