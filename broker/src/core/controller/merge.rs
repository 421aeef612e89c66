//! Merges a broker's copy of the metadata into records that etcd has from a backup.
//!
//! The copy is newer, so its topics, settings and assignments win. Nothing is removed for being absent from it. A
//! *late* copy, which arrives after another was merged, does not override what has been decided since.

use std::collections::{BTreeMap, VecDeque};

use ringfence_engine::types::TopicId;

use super::jobs::{put_topic, steps_of};
use super::restored::Recovery;
use super::topics::tombstone_of;
use super::writes::{MetadataBatch, chunk_bytes};
use super::{Controller, StoredTopic};
use crate::core::metadata::copy::{Assignment, CopiedTopic, MetadataCopy};
use crate::core::metadata::records::{
    CHUNK, PartitionRecord, encode, partitions_key, tombstone_key, topic_key,
};
use crate::core::metadata::topic::Topic;
use crate::core::metadata::{Transaction, Version};

/// Leaves room for the suffix of a renamed topic.
const MAX_STEM: usize = 230;

pub(super) struct Merge<'a> {
    controller: &'a Controller,
    /// The recovery that the copy is late for.
    late: Option<&'a Recovery>,
    /// Topic names as they are after `steps`.
    names: BTreeMap<String, TopicId>,
    steps: VecDeque<Transaction>,
}

impl<'a> Merge<'a> {
    pub(super) fn new(controller: &'a Controller, late: Option<&'a Recovery>) -> Merge<'a> {
        Merge {
            controller,
            late,
            names: controller.names.clone(),
            steps: VecDeque::new(),
        }
    }

    /// The transactions, to be committed in order. The records are valid after each.
    pub(super) fn transactions(mut self, copy: &MetadataCopy) -> VecDeque<Transaction> {
        let controller = self.controller;
        for stored in controller
            .topics
            .values()
            .filter(|stored| copy.is_deleted(stored.topic.id))
        {
            self.delete(stored);
        }
        let (known, new): (Vec<_>, Vec<_>) = copy
            .topics()
            .partition(|(id, _)| controller.topics.contains_key(id));
        // New topics first: they may rename a known one.
        let renamed: Vec<TopicId> = new
            .into_iter()
            .filter(|(id, _)| !controller.deletions.contains_key(id) && !controller.restore.is_deleted(*id))
            .filter_map(|(id, copied)| self.create(id, copied, copy.head.is_partial))
            .collect();
        for (id, copied) in known.into_iter().filter(|(id, _)| !renamed.contains(id)) {
            self.update(&controller.topics[&id], copied, copy);
        }
        self.steps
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
    fn create(&mut self, id: TopicId, copied: &CopiedTopic, is_partial: bool) -> Option<TopicId> {
        let rival = self.names.get(&copied.name).copied();
        // A partial copy may have stray logs of a deleted topic.
        let displaced = rival.filter(|rival| {
            !self.is_altered(*rival) && !is_partial && self.controller.topics.contains_key(rival)
        });
        if let Some(rival) = displaced {
            self.rename(rival);
        }
        let name = match rival == displaced {
            true => copied.name.clone(),
            false => recovered_name(&copied.name, id),
        };
        tracing::warn!(topic = name, %id, "recovering a topic that etcd lacks");
        let mut stored = StoredTopic {
            topic: Topic {
                id,
                name: name.clone(),
                config: copied.record.settings.clone(),
                settings: Default::default(),
                partitions: Vec::new(),
            },
            created_ms: copied.record.created_ms,
            version: Version(0),
            chunks: Vec::new(),
            busy: false,
        };
        self.assign(&mut stored.topic, copied, is_partial);
        self.names.insert(name, id);
        self.steps.extend(
            steps_of(&stored, 0)
                .into_iter()
                .map(|(transaction, _)| transaction),
        );
        displaced
    }

    fn rename(&mut self, id: TopicId) {
        let mut stored = self.controller.topics[&id].clone();
        let mut transaction = Transaction::default();
        transaction.remove(topic_key(&stored.topic.name));
        (stored.topic.name, stored.version) = (recovered_name(&stored.topic.name, id), Version(0));
        put_topic(&mut transaction, &stored);
        self.steps.push_back(transaction);
    }

    fn update(&mut self, original: &StoredTopic, copied: &CopiedTopic, copy: &MetadataCopy) {
        let (mut stored, id) = (original.clone(), original.topic.id);
        if !copy.head.is_partial {
            let alterations = &self.controller.alterations;
            stored.topic.config = alterations.over(&original.topic, &copied.record.settings, copy);
        }
        if self.is_altered(id) {
            stored.topic.config.goal = original.topic.config.goal;
        }
        self.assign(&mut stored.topic, copied, copy.head.is_partial);
        let (before, after) = (&original.topic.partitions, &stored.topic.partitions);
        // A chunk that grows changes together with the topic's record.
        let first = match after.len() > before.len() {
            true => before.len() as u32 / CHUNK,
            false => original.chunks.len() as u32,
        };
        let mut batch = MetadataBatch::default();
        let chunks = before.chunks(CHUNK as usize).zip(after.chunks(CHUNK as usize));
        for (chunk, (_, records)) in (0..first).zip(chunks).filter(|(_, (old, new))| old != new) {
            batch.put(
                partitions_key(id, chunk),
                original.chunks[chunk as usize],
                chunk_bytes(records),
            );
        }
        self.steps.extend(batch.finish());
        if after.len() > before.len() || stored.topic.config != original.topic.config {
            self.steps.extend(
                steps_of(&stored, first)
                    .into_iter()
                    .map(|(transaction, _)| transaction),
            );
        }
    }

    /// Gives a topic the partitions and replicas of its copy.
    fn assign(&self, topic: &mut Topic, copied: &CopiedTopic, is_partial: bool) {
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
        for (record, assignment) in topic.partitions.iter_mut().zip(&copied.partitions) {
            if is_elected(record) {
                continue;
            }
            if is_partial {
                add_holder(record, assignment, holder.copied());
            } else if !assignment.matches(record) {
                *record = reassigned(record, assignment);
            }
        }
    }
}

fn recovered_name(name: &str, id: TopicId) -> String {
    let renamed = format!("{name:.MAX_STEM$}.recovered-{:.8}", id.to_string());
    tracing::warn!(
        topic = name,
        renamed,
        "two topics have this name; renaming the older one"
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
        ..PartitionRecord::without_leader(assignment.replicas.clone())
    }
}

/// Adds the broker of a partial copy to the replicas if it has the partition. A partition without any known replica
/// gets that broker as a placeholder, marked in `before`.
fn add_holder(record: &mut PartitionRecord, assignment: &Assignment, broker: Option<u32>) {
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
