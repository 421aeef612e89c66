//! Topic deletion: the name is free at once, and each broker then deletes its files.
//!
//! The store holds only the tombstone, not the progress. A new controller asks all brokers again, and deleting a topic
//! that is already gone succeeds. A forgotten broker holds up no deletion.
//!
//! The tombstone lists every broker that could have files, and is removed once all have deleted them durably, however
//! long that takes. A broker without files that missed the deletion gets a full update ([`super::changes`]).

use std::collections::BTreeMap;

use ringfence_protocol::native::{PartitionsDropped, Response, TopicDeletion};

use super::admin::{Outcome, Result};
use super::changes::Item;
use super::replica_machine::ReplicaStage;
use super::{Controller, MS};
use crate::metadata::closing::TailReport;
use crate::metadata::records::Tombstone;
use crate::metadata::topic::command::AdminCommand;
use crate::{NodeId, PartitionId, TopicId};

/// A deletion in progress.
#[derive(Debug)]
pub(super) struct Deletion {
    /// How many partitions the topic had.
    pub(super) partitions: u32,
    name: String,
    /// Milliseconds since 1970.
    deleted_ms: i64,
    replicas: BTreeMap<NodeId, ReplicaStage>,
    /// The number of illegal transitions, which would be controller bugs.
    refused: u64,
    /// Its tombstone is being removed.
    is_removing_tombstone: bool,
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
            is_removing_tombstone: false,
        }
    }

    /// Changes the state of a broker's replicas, if the transition is legal.
    fn enter(&mut self, node: NodeId, stage: ReplicaStage) {
        let Some(present) = self.replicas.get_mut(&node) else {
            return;
        };
        if present.may_become(stage) {
            *present = stage;
        } else {
            tracing::error!(node = node.0, from = ?present, to = ?stage, "illegal state transition for a replica of a deleted topic");
            self.refused += 1;
        }
    }

    fn stage(&self, node: NodeId) -> Option<ReplicaStage> {
        self.replicas.get(&node).copied()
    }

    /// Notes that the deletion was sent to a broker. It is sent again whenever it may have been lost.
    pub(super) fn mark_sent(&mut self, node: NodeId) {
        use ReplicaStage::{DeletionStarted, DeletionSuccessful};
        if !matches!(self.stage(node), Some(DeletionStarted | DeletionSuccessful)) {
            self.enter(node, DeletionStarted);
        }
    }

    /// Notes that a broker has deleted its replicas. This counts only after this controller has sent the deletion; an
    /// earlier controller's is repeated.
    fn dropped(&mut self, node: NodeId) {
        if self.stage(node) == Some(ReplicaStage::DeletionStarted) {
            self.enter(node, ReplicaStage::DeletionSuccessful);
        }
    }

    /// Suspends the deletion on a dead broker.
    pub(super) fn on_broker_lost(&mut self, node: NodeId) {
        use ReplicaStage::{DeletionIneligible, DeletionSuccessful};
        if !matches!(self.stage(node), Some(DeletionIneligible | DeletionSuccessful)) {
            self.enter(node, DeletionIneligible);
        }
    }

    /// Resumes the deletion on a broker that is back. Returns whether it must be sent again.
    pub(super) fn on_broker_returned(&mut self, node: NodeId) -> bool {
        let away = self.stage(node) == Some(ReplicaStage::DeletionIneligible);
        if away {
            self.enter(node, ReplicaStage::Offline);
        }
        away
    }

    /// The number of illegal transitions.
    pub(super) fn refused(&self) -> u64 {
        self.refused
    }

    /// Stops waiting for brokers that are not known.
    pub(super) fn keep(&mut self, is_known: impl Fn(NodeId) -> bool) {
        self.replicas.retain(|node, _| is_known(*node));
    }

    /// Whether every broker has deleted its replicas.
    pub(super) fn is_done(&self) -> bool {
        let mut stages = self.replicas.values();
        stages.all(|stage| *stage == ReplicaStage::DeletionSuccessful)
    }

    /// Starts the removal of the tombstone. Returns false if it has already started.
    pub(super) fn begin_tombstone_removal(&mut self) -> bool {
        !std::mem::replace(&mut self.is_removing_tombstone, true)
    }
}

impl Controller {
    /// Whether a request to delete the topic must wait for its leaders' [last uploads](crate::metadata::closing).
    pub(super) fn awaits_uploads(&mut self, id: TopicId) -> bool {
        let (topic, now_ms) = (&self.topics[&id].topic, self.stepped_at.0 / MS);
        if self.closings.close(topic, now_ms) {
            self.changes.note(Item::Topic(id));
        }
        self.closings.holds(topic, now_ms)
    }

    pub(super) fn on_tail_report(&mut self, name: &str, report: &TailReport) -> Result<Outcome> {
        let id = self.find(name)?.topic.id;
        self.closings
            .on_report(&self.topics[&id].topic, report, self.stepped_at.0 / MS);
        Ok(Outcome::Ready(Response::AlterTopic))
    }

    /// A topic takes records again once its deletion was refused.
    pub(super) fn reopen_topics(&mut self) {
        let ended = self.closings.reopen_unless(|id, name| {
            let deletes = |command: &AdminCommand| command.deletion().is_some_and(|it| it.name == name);
            let is_requested = || self.delayed.iter().any(|(_, request, _)| deletes(request));
            self.topics.get(&id).is_some_and(|it| it.busy || is_requested())
        });
        for id in ended.into_iter().filter(|it| self.topics.contains_key(it)) {
            self.changes.note(Item::Topic(id));
        }
    }

    /// The unfinished deletions, with the brokers that still have files.
    pub(super) fn deletions_left(&self) -> Vec<TopicDeletion> {
        let open = self.deletions.iter().filter(|(_, deletion)| !deletion.is_done());
        let reported = open.map(|(id, deletion)| {
            let stages = deletion.replicas.iter();
            let left = stages.filter(|(_, stage)| **stage != ReplicaStage::DeletionSuccessful);
            let lives = |node: &NodeId| self.brokers.live().any(|broker| broker.info.node == *node);
            let (deleting, away) = left.map(|(node, _)| *node).partition(lives);
            TopicDeletion {
                name: deletion.name.clone(),
                id: *id,
                partitions: deletion.partitions,
                deleted_ms: deletion.deleted_ms,
                deleting,
                away,
            }
        });
        reported.collect()
    }

    /// Deletions stop waiting for brokers that were forgotten.
    pub(super) fn exempt_former_members(&mut self) {
        for deletion in self.deletions.values_mut() {
            deletion.keep(|node| self.brokers.is_registered(node) || self.restore.awaited().contains(&node));
        }
    }

    /// Handles a broker's report that it has deleted a topic, or replicas that were reassigned away.
    pub(super) fn on_dropped(&mut self, node: NodeId, dropped: &PartitionsDropped) {
        // A report on single replicas can cross the topic's deletion, and says nothing of the others.
        let is_whole = dropped.partitions.is_empty();
        if let Some(deletion) = self.deletions.get_mut(&dropped.topic).filter(|_| is_whole) {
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
            self.elections.on_replica_deleted(at, node);
        }
    }

    /// Drops a deletion whose tombstone has been removed.
    pub(super) fn on_tombstone_removed(&mut self, id: TopicId) {
        if let Some(deletion) = self.deletions.remove(&id) {
            self.metrics.illegal_transitions += deletion.refused;
        }
        self.changes.complete_deletion(id);
    }

    /// Retries the removal of a tombstone that a full store rejected.
    pub(super) fn retry_tombstone_removal(&mut self, id: TopicId) {
        if let Some(deletion) = self.deletions.get_mut(&id) {
            deletion.is_removing_tombstone = false;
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
            replicas: vec![NodeId(NODE)],
        };
        let mut deletion = Deletion::of(tombstone);
        deletion.replicas.insert(NodeId(NODE), stage);
        deletion
    }

    /// Repeated and late events change nothing and do not count as illegal transitions.
    #[test]
    fn every_event_leads_from_every_stage_to_an_allowed_one() {
        use ReplicaStage::{DeletionIneligible, DeletionStarted, DeletionSuccessful, Offline};
        type Event = fn(&mut Deletion);
        let left: Event = |deletion| deletion.on_broker_lost(NodeId(NODE));
        let came: Event = |deletion| _ = deletion.on_broker_returned(NodeId(NODE));
        let reported: Event = |deletion| deletion.mark_sent(NodeId(NODE));
        let dropped: Event = |deletion| deletion.dropped(NodeId(NODE));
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
            for (event, to) in [left, came, reported, dropped].into_iter().zip(ends) {
                let mut deletion = deletion(from);
                event(&mut deletion);
                assert_eq!(
                    (deletion.stage(NodeId(NODE)), deletion.refused),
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
            assert_eq!((deletion.stage(NodeId(NODE)), deletion.refused), (Some(to), 0));
        }
    }

    /// A deletion cannot start on a broker that is down.
    #[test]
    fn a_transition_that_is_not_allowed_is_refused_and_counted() {
        let mut deletion = deletion(ReplicaStage::DeletionIneligible);
        deletion.mark_sent(NodeId(NODE));
        assert_eq!(
            deletion.stage(NodeId(NODE)),
            Some(ReplicaStage::DeletionIneligible)
        );
        assert_eq!(deletion.refused(), 1);
        deletion.mark_sent(NodeId(NODE + 1));
        assert_eq!(deletion.refused(), 1, "it has no part in it");
    }
}
