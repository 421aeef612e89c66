//! The deletion of a topic: its name is free at once, its files go broker by broker.
//!
//! The tombstone is all that the store has of it. What the brokers have done so far is asked again by the next controller: a
//! topic that is gone already is deleted with success. A broker that was forgotten holds up no deletion.
//!
//! When all brokers with files have deleted them durably, the tombstone goes, and with it all that is known here. Nobody needs it any more: each
//! node that could have files was in the tombstone, and was waited for, however long it was away. Others may know the topic all the same, without
//! files: one that had no time to hear of the deletion hears everything anew ([`super::changes`]).

use std::collections::BTreeMap;

use ringfence_engine::types::{PartitionId, TopicId};

use super::replica_machine::ReplicaStage;
use super::{Controller, chunk_of};
use crate::metadata::records::Tombstone;
use crate::native::{NodeId, PartitionsDropped, TopicDeletion};

/// A deletion that is not over.
#[derive(Debug)]
pub(super) struct Deletion {
    /// How many partitions the topic had.
    pub(super) partitions: u32,
    /// The name that it had.
    name: String,
    /// Milliseconds since 1970.
    deleted_ms: i64,
    replicas: BTreeMap<u32, ReplicaStage>,
    /// Transitions that are not allowed; a fault of ours.
    refused: u64,
    /// Its tombstone is being removed.
    burial: bool,
}

impl Deletion {
    pub(super) fn of(record: Tombstone) -> Deletion {
        let offline = record
            .replicas
            .into_iter()
            .map(|node| (node, ReplicaStage::Offline));
        Deletion {
            partitions: record.partitions,
            name: record.name,
            deleted_ms: record.deleted_ms,
            replicas: offline.collect(),
            refused: 0,
            burial: false,
        }
    }

    /// Moves a broker's part on, if it may go there.
    fn enter(&mut self, node: u32, stage: ReplicaStage) {
        let Some(present) = self.replicas.get_mut(&node) else {
            return;
        };
        if present.may_become(stage) {
            *present = stage;
        } else {
            tracing::error!(node, from = ?present, to = ?stage, "illegal state transition for a replica of a deleted topic");
            self.refused += 1;
        }
    }

    fn stage(&self, node: u32) -> Option<ReplicaStage> {
        self.replicas.get(&node).copied()
    }

    /// A broker was told to delete its part. It is told again whenever it may not have heard it.
    pub(super) fn told(&mut self, node: u32) {
        use ReplicaStage::{DeletionStarted, DeletionSuccessful};
        if !matches!(self.stage(node), Some(DeletionStarted | DeletionSuccessful)) {
            self.enter(node, DeletionStarted);
        }
    }

    /// A broker has deleted its part. Only what it was told here counts: what an earlier controller told it comes again.
    fn dropped(&mut self, node: u32) {
        if self.stage(node) == Some(ReplicaStage::DeletionStarted) {
            self.enter(node, ReplicaStage::DeletionSuccessful);
        }
    }

    /// A broker is gone, and can delete nothing that it has not deleted yet.
    pub(super) fn broker_left(&mut self, node: u32) {
        use ReplicaStage::{DeletionIneligible, DeletionSuccessful};
        if !matches!(self.stage(node), Some(DeletionIneligible | DeletionSuccessful)) {
            self.enter(node, DeletionIneligible);
        }
    }

    /// A broker is back. Whether it has to be told again.
    pub(super) fn broker_came(&mut self, node: u32) -> bool {
        let away = self.stage(node) == Some(ReplicaStage::DeletionIneligible);
        if away {
            self.enter(node, ReplicaStage::Offline);
        }
        away
    }

    /// Transitions that were asked for and are not allowed.
    pub(super) fn refused(&self) -> u64 {
        self.refused
    }

    /// Only these brokers have a part in it.
    pub(super) fn keep(&mut self, is_known: impl Fn(u32) -> bool) {
        self.replicas.retain(|node, _| is_known(*node));
    }

    /// Whether every broker has deleted its part.
    pub(super) fn is_done(&self) -> bool {
        let mut stages = self.replicas.values();
        stages.all(|stage| *stage == ReplicaStage::DeletionSuccessful)
    }

    /// Whether its tombstone can go now; true once.
    pub(super) fn begin_burial(&mut self) -> bool {
        !std::mem::replace(&mut self.burial, true)
    }
}

impl Controller {
    /// Topics that brokers still have files of, and which brokers those are.
    pub(super) fn deletions_left(&self) -> Vec<TopicDeletion> {
        let open = self.deletions.iter().filter(|(_, deletion)| !deletion.is_done());
        let told = open.map(|(id, deletion)| {
            let stages = deletion.replicas.iter();
            let left = stages.filter(|(_, stage)| **stage != ReplicaStage::DeletionSuccessful);
            let lives = |node: &NodeId| self.brokers.live().any(|broker| broker.info.node == *node);
            let (deleting, away) = left.map(|(node, _)| NodeId(*node)).partition(lives);
            TopicDeletion {
                name: deletion.name.clone(),
                id: *id,
                partitions: deletion.partitions,
                deleted_ms: deletion.deleted_ms,
                deleting,
                away,
            }
        });
        told.collect()
    }

    /// Deletions stop waiting for brokers that were forgotten.
    pub(super) fn exempt_former_members(&mut self) {
        for deletion in self.deletions.values_mut() {
            deletion.keep(|node| self.brokers.knows(node) || self.recovery.pending.contains(&node));
        }
    }

    /// A broker has deleted a topic, or partitions that were moved away from it.
    pub(super) fn on_dropped(&mut self, node: u32, dropped: &PartitionsDropped) {
        if let Some(deletion) = self.deletions.get_mut(&dropped.topic) {
            deletion.dropped(node);
        }
        if !self.topics.contains_key(&dropped.topic) {
            return;
        }
        for index in &dropped.partitions {
            let at = PartitionId {
                topic: dropped.topic,
                index: *index,
            };
            self.dropped.entry(at).or_default().push(node);
            self.dirty.insert(chunk_of(at));
        }
    }

    /// The tombstone of a deletion is gone.
    pub(super) fn on_buried(&mut self, id: TopicId) {
        if let Some(deletion) = self.deletions.remove(&id) {
            self.figures.illegal_transitions += deletion.refused;
        }
        self.changes.bury(id);
    }

    /// The store had no room for the removal of a tombstone.
    pub(super) fn put_off_burial(&mut self, id: TopicId) {
        if let Some(deletion) = self.deletions.get_mut(&id) {
            deletion.burial = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: u32 = 1;

    fn deletion(stage: ReplicaStage) -> Deletion {
        let tombstone = Tombstone {
            name: "t".into(),
            partitions: 1,
            deleted_ms: 0,
            replicas: vec![NODE],
        };
        let mut deletion = Deletion::of(tombstone);
        deletion.replicas.insert(NODE, stage);
        deletion
    }

    /// What happens to a broker's part, whatever stage it is in: repetitions and late words change nothing, and are no fault.
    #[test]
    fn every_event_leads_from_every_stage_to_an_allowed_one() {
        use ReplicaStage::{DeletionIneligible, DeletionStarted, DeletionSuccessful, Offline};
        type Event = fn(&mut Deletion);
        let left: Event = |deletion| deletion.broker_left(NODE);
        let came: Event = |deletion| _ = deletion.broker_came(NODE);
        let told: Event = |deletion| deletion.told(NODE);
        let dropped: Event = |deletion| deletion.dropped(NODE);
        let table = [
            (Offline, [DeletionIneligible, Offline, DeletionStarted, Offline]),
            (
                DeletionStarted,
                [
                    DeletionIneligible,
                    DeletionStarted,
                    DeletionStarted,
                    DeletionSuccessful,
                ],
            ),
            (DeletionSuccessful, [DeletionSuccessful; 4]),
        ];
        for (from, ends) in table {
            for (event, to) in [left, came, told, dropped].into_iter().zip(ends) {
                let mut deletion = deletion(from);
                event(&mut deletion);
                assert_eq!(
                    (deletion.stage(NODE), deletion.refused),
                    (Some(to), 0),
                    "{from:?}"
                );
            }
        }
        for (event, to) in [
            (left, DeletionIneligible),
            (came, Offline),
            (dropped, DeletionIneligible),
        ] {
            let mut deletion = deletion(DeletionIneligible);
            event(&mut deletion);
            assert_eq!((deletion.stage(NODE), deletion.refused), (Some(to), 0));
        }
    }

    /// Who is away cannot be told.
    #[test]
    fn a_transition_that_is_not_allowed_is_refused_and_counted() {
        let mut deletion = deletion(ReplicaStage::DeletionIneligible);
        deletion.told(NODE);
        assert_eq!(deletion.stage(NODE), Some(ReplicaStage::DeletionIneligible));
        assert_eq!(deletion.refused(), 1);
        deletion.told(NODE + 1);
        assert_eq!(deletion.refused(), 1, "it has no part in it");
    }
}
