//! Merges a broker's copy of the metadata into records that etcd has from a backup.
//!
//! The copy is newer, so its topics, settings and assignments win. Nothing is removed for being absent from it. A
//! *late* copy, which arrives after another was merged, does not override what has been decided since.
//!
//! Unless the replicas have [followed](super::provenance) the copy, it passes a [`Gate`].

use std::collections::{BTreeMap, VecDeque};

use super::elections::rules::{target_of, without};
use super::jobs::{put_topic, steps_of};
use super::move_history::MoveHistory;
use super::restored::Recovery;
use super::topics::tombstone_of;
use super::writes::MetadataBatch;
use super::{Controller, StoredTopic};
use crate::metadata::copy::{Assignment, CopiedTopic, MetadataCopy};
use crate::metadata::records::{CHUNK, PartitionRecord, encode, partitions_key, tombstone_key, topic_key};
use crate::metadata::topic::Topic;
use crate::metadata::{Transaction, Version};
use crate::settings::held::{Cause, Limits};
use crate::{Canary, NodeId, TopicId};

/// Leaves room for the suffix of a renamed topic.
const MAX_STEM: usize = 230;

/// Keeps every record that the replicas of either history keep.
pub(super) struct Gate {
    /// The store's topics also keep their names and replicas.
    pub(super) is_disputed: bool,
    pub(super) stored_defaults: Limits,
    pub(super) copied_defaults: Limits,
}

impl Gate {
    /// The defaults of either history may come to apply to the `merged` settings.
    fn admit(&self, merged: &mut Topic, stored: Option<&Topic>, copied: Option<&Topic>) {
        for (topic, defaults) in [(stored, &self.stored_defaults), (copied, &self.copied_defaults)] {
            let Some(topic) = topic else { continue };
            for applied in [&self.stored_defaults, &self.copied_defaults] {
                merged.keep_limits(Cause::BrokerCopy, applied, &defaults.under(&topic.config));
            }
            merged.keep_tiering(Cause::BrokerCopy, topic);
        }
    }
}

pub(super) struct Merge<'a> {
    gate: Option<Gate>,
    controller: &'a Controller,
    /// The recovery that the copy is late for.
    late: Option<&'a Recovery>,
    /// Topic names as they are after `steps`.
    names: BTreeMap<String, TopicId>,
    steps: VecDeque<Transaction>,
}

impl<'a> Merge<'a> {
    pub(super) fn new(
        controller: &'a Controller,
        late: Option<&'a Recovery>,
        gate: Option<Gate>,
    ) -> Merge<'a> {
        Merge {
            gate,
            controller,
            late,
            names: controller.names.clone(),
            steps: VecDeque::new(),
        }
    }

    /// The transactions, to be committed in order. The records are valid after each.
    pub(super) fn transactions(mut self, copy: &MetadataCopy) -> VecDeque<Transaction> {
        let controller = self.controller;
        let holds_deletions = self.gate.is_some() && !Canary::RecoveryAdoptsDeletions.is_on();
        let (deleted, kept): (Vec<_>, Vec<_>) = controller
            .topics
            .values()
            .partition(|stored| copy.is_deleted(stored.topic.id) && !holds_deletions);
        deleted.into_iter().for_each(|stored| self.delete(stored));
        let new = copy
            .topics()
            .filter(|(id, _)| !controller.topics.contains_key(id));
        // New topics first: they may rename a known one.
        let renamed: Vec<TopicId> = new
            .filter_map(|(id, copied)| self.recover(id, copied, copy))
            .collect();
        for stored in kept.into_iter().filter(|it| !renamed.contains(&it.topic.id)) {
            match copy.topic(stored.topic.id) {
                Some(copied) => self.update(stored, copied, copy),
                None => self.protect(stored, copy),
            }
        }
        self.steps
    }

    fn is_disputed(&self) -> bool {
        self.gate.as_ref().is_some_and(|gate| gate.is_disputed)
    }

    /// What becomes of a topic that the copy lacks or has deleted.
    fn protected(&self, original: &StoredTopic, copy: &MetadataCopy) -> StoredTopic {
        let mut stored = original.clone();
        if let Some(gate) = &self.gate {
            gate.admit(&mut stored.topic, Some(&original.topic), None);
            if copy.is_deleted(stored.topic.id) {
                stored.topic.keep_topic(Cause::BrokerCopy);
            }
        }
        stored
    }

    fn protect(&mut self, original: &StoredTopic, copy: &MetadataCopy) {
        let stored = self.protected(original, copy);
        if !stored.topic.is_stored_like(&original.topic) {
            let mut transaction = Transaction::default();
            put_topic(&mut transaction, &stored);
            self.steps.push_back(transaction);
        }
    }

    /// Adds a topic that the store lacks, unless the store has deleted it. That deletion may be of an earlier topic with this id,
    /// or from another history, and is then held back. Returns the topic that was renamed for it.
    fn recover(&mut self, id: TopicId, copied: &CopiedTopic, copy: &MetadataCopy) -> Option<TopicId> {
        let (deletion, mut topic) = (self.controller.deletions.get(&id), copied.topic(id));
        if deletion.is_some() || self.controller.restore.is_deleted(id) {
            let is_restored = topic.state.tier.restored.is_some();
            let is_foreign = deletion.is_some() && self.is_disputed();
            if !is_restored && !is_foreign {
                return None;
            }
            topic.keep_topic(Cause::BrokerCopy);
        }
        if let Some(deletion) = deletion {
            let chunks = (0..deletion.partitions.div_ceil(CHUNK)).map(|chunk| partitions_key(id, chunk));
            for key in chunks.chain([tombstone_key(id)]) {
                let mut transaction = Transaction::default();
                transaction.remove(key);
                self.steps.push_back(transaction);
            }
        }
        self.create(topic, copied, copy)
    }

    fn is_altered(&self, id: TopicId) -> bool {
        self.late
            .is_some_and(|recovery| recovery.altered.contains(&id.to_string()))
    }

    fn delete(&mut self, stored: &StoredTopic) {
        let topic = &stored.topic;
        tracing::warn!(
            topic = topic.name,
            "deleting a topic again that was deleted after the backup"
        );
        let mut transaction = Transaction::default();
        transaction.remove(topic_key(&topic.name));
        transaction.put(
            tombstone_key(topic.id),
            encode(tombstone_of(topic, stored.created_ms)),
        );
        self.names.remove(&topic.name);
        self.steps.push_back(transaction);
    }

    /// Adds a topic. If its name is taken, one of the two topics is renamed. Returns the stored topic if that was the
    /// one.
    fn create(&mut self, topic: Topic, copied: &CopiedTopic, copy: &MetadataCopy) -> Option<TopicId> {
        let (id, rival) = (topic.id, self.names.get(&copied.name).copied());
        // A partial copy may have stray logs of a deleted topic.
        let displaced = rival.filter(|_| !self.is_disputed()).filter(|rival| {
            !self.is_altered(*rival) && !copy.head.is_partial && self.controller.topics.contains_key(rival)
        });
        if let Some(rival) = displaced {
            self.rename(rival, copy);
        }
        let name = if rival == displaced { copied.name.clone() } else { recovered_name(&copied.name, id) };
        tracing::warn!(topic = name, %id, "recovering a topic that etcd lacks");
        let mut stored = StoredTopic {
            topic: Topic {
                name: name.clone(),
                ..topic.clone()
            },
            created_ms: copied.record.created_ms,
            version: Version(0),
            chunks: Vec::new(),
            moved: MoveHistory::default(),
            displaced: Default::default(),
            busy: false,
        };
        if let Some(gate) = &self.gate {
            gate.admit(&mut stored.topic, None, Some(&topic));
        }
        self.assign(&mut stored, copied, copy);
        self.names.insert(name, id);
        self.steps.extend(
            steps_of(&stored, 0, &self.controller.tuning)
                .into_iter()
                .map(|(transaction, _)| transaction),
        );
        displaced
    }

    fn rename(&mut self, id: TopicId, copy: &MetadataCopy) {
        let mut stored = self.protected(&self.controller.topics[&id], copy);
        let mut transaction = Transaction::default();
        transaction.remove(topic_key(&stored.topic.name));
        (stored.topic.name, stored.version) = (recovered_name(&stored.topic.name, id), Version(0));
        put_topic(&mut transaction, &stored);
        self.steps.push_back(transaction);
    }

    fn update(&mut self, original: &StoredTopic, copied: &CopiedTopic, copy: &MetadataCopy) {
        let (mut stored, id) = (original.clone(), original.topic.id);
        if !copy.head.is_partial {
            let merged = self
                .controller
                .alterations
                .over(&original.topic, copied.topic(id), copy);
            (stored.topic.config, stored.topic.state) = (merged.config, merged.state);
        }
        if let Some(gate) = &self.gate {
            let held = &mut stored.topic.state.held;
            *held = held.take().or_else(|| original.topic.state.held.clone());
            gate.admit(&mut stored.topic, Some(&original.topic), Some(&copied.topic(id)));
        }
        if self.is_altered(id) {
            stored.topic.state.goal = original.topic.state.goal;
        }
        self.assign(&mut stored, copied, copy);
        let (before, after) = (&original.topic.partitions, &stored.topic.partitions);
        // A chunk that grows changes together with the topic's record.
        let first = if after.len() > before.len() {
            before.len() as u32 / CHUNK
        } else {
            original.chunks.len() as u32
        };
        let mut batch = MetadataBatch::new(&self.controller.tuning);
        let chunks = before.chunks(CHUNK as usize).zip(after.chunks(CHUNK as usize));
        for (chunk, (_, records)) in (0..first).zip(chunks).filter(|(_, (old, new))| old != new) {
            batch.put(
                partitions_key(id, chunk),
                original.chunks[chunk as usize],
                original.encode_chunk(chunk, records),
            );
        }
        self.steps.extend(batch.finish());
        if after.len() > before.len() || !stored.topic.is_stored_like(&original.topic) {
            self.steps.extend(
                steps_of(&stored, first, &self.controller.tuning)
                    .into_iter()
                    .map(|(transaction, _)| transaction),
            );
        }
    }

    /// Gives a topic the partitions and replicas of its copy.
    fn assign(&self, stored: &mut StoredTopic, copied: &CopiedTopic, copy: &MetadataCopy) {
        let topic = &mut stored.topic;
        let disputed = if self.is_disputed() { topic.partitions.len() as u32 } else { 0 };
        let count = topic.partitions.len().max(copied.partitions.len());
        topic
            .partitions
            .resize(count, PartitionRecord::without_leader(Vec::new()));
        let is_elected = |record: &PartitionRecord| {
            self.late
                .is_some_and(|recovery| record.leader_epoch >= recovery.floor && !record.has_no_candidate())
        };
        let holder = copied
            .partitions
            .iter()
            .find_map(|partition| partition.replicas.first());
        let pairs = topic.partitions.iter_mut().zip(&copied.partitions);
        for (index, (record, assignment)) in (0u32..).zip(pairs) {
            if is_elected(record) {
                continue;
            }
            if copy.head.is_partial {
                add_holder(record, assignment, holder.copied());
            } else if (stored.moved.is_after(index, copy) || index < disputed)
                && !Canary::LateCopyUndoesMove.is_on()
            {
                let mut merged = moved_from(assignment, record, |node| self.has_left(node, copy));
                // No operator has moved these away, and each may have records that no other log has.
                if index < disputed && !stored.moved.is_after(index, copy) {
                    merged.removing.retain(|node| record.removing.contains(node));
                }
                if !merged.matches(record) {
                    *record = reassigned(record, &merged);
                    record.before = origin(assignment, &merged);
                }
            } else if !assignment.matches(record) {
                *record = reassigned(record, assignment);
            }
        }
    }

    /// Whether a broker had left the cluster according to a late copy, and has not been heard since.
    fn has_left(&self, node: NodeId, copy: &MetadataCopy) -> bool {
        let is_missing = self.late.is_some() && self.controller.restore.awaited().contains(&node);
        is_missing && !copy.brokers().is_empty() && !copy.brokers().contains(&node)
    }
}

fn union(first: &[NodeId], second: &[NodeId]) -> Vec<NodeId> {
    first.iter().copied().chain(without(second, first)).collect()
}

/// A move from the `copied` replicas to the target of `record`. A replica of either may have the only complete log, so
/// all take part in the election, and leave once the target has caught up.
fn moved_from(
    copied: &Assignment,
    record: &PartitionRecord,
    has_left: impl Fn(NodeId) -> bool,
) -> Assignment {
    let target = target_of(record);
    let mut sources = record.removing.clone();
    sources.retain(|node| !has_left(*node));
    let replicas = union(&union(&target, &sources), &copied.replicas);
    Assignment {
        adding: without(&record.adding, &without(&copied.replicas, &copied.adding)),
        removing: without(&replicas, &target),
        dropping: without(&union(&record.dropping, &copied.dropping), &replicas),
        replicas,
        before: Vec::new(),
    }
}

/// The replicas to which a cancellation of the `merged` move returns.
fn origin(copied: &Assignment, merged: &Assignment) -> Vec<NodeId> {
    match merged.adding.is_empty() && merged.removing.is_empty() {
        true => Vec::new(),
        false if copied.before.is_empty() => without(&copied.replicas, &copied.adding),
        false => copied.before.clone(),
    }
}

fn recovered_name(name: &str, id: TopicId) -> String {
    let renamed = format!("{name:.MAX_STEM$}.recovered-{:.8}", id.to_string());
    tracing::warn!(
        topic = name,
        renamed,
        "two topics have this name; renaming one of them"
    );
    renamed
}

fn reassigned(record: &PartitionRecord, assignment: &Assignment) -> PartitionRecord {
    PartitionRecord {
        leader_epoch: record.leader_epoch,
        partition_epoch: record.partition_epoch + 1,
        isr: Vec::new(),
        adding: assignment.adding.clone(),
        removing: assignment.removing.clone(),
        dropping: assignment.dropping.clone(),
        before: if Canary::MergeForgetsOrigin.is_on() { Vec::new() } else { assignment.before.clone() },
        ..PartitionRecord::without_leader(assignment.replicas.clone())
    }
}

/// Adds the broker of a partial copy to the replicas if it has the partition. A partition without any known replica
/// gets that broker as a placeholder, marked in `before`.
fn add_holder(record: &mut PartitionRecord, assignment: &Assignment, broker: Option<NodeId>) {
    if record.replicas.is_empty() && assignment.replicas.is_empty() {
        (record.replicas, record.before) = (Vec::from_iter(broker), Vec::from_iter(broker));
    }
    for node in &assignment.replicas {
        let stand_ins = std::mem::take(&mut record.before);
        record
            .replicas
            .retain(|other| other != node && !stand_ins.contains(other));
        record.replicas.push(*node);
        record.partition_epoch += 1;
    }
}
