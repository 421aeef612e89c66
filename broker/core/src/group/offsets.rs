//! The committed offsets of one group, and those of open transactions.
//!
//! Of the records for one partition that are not aborted, the last in the log prevails, whenever its transaction commits.
//! Compaction has the same rule.
//!
//! While the bucket can bring a deleted topic back, its offsets are *shelved* under a name that no topic can have. So the commits
//! for a new topic of the same name do not replace them, and every release can load them.
//!
//! An offset that a mirror has copied is *set aside* under such a name too, while the group has committed another in the copy.
//! It applies again once that one is deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use ringfence_engine::clock::Correction;
use ringfence_engine::formats::batch::marker::Marker;
use ringfence_protocol::kafka::groups::{
    CommitTopic, CommittedPartition, CommittedTopic, OffsetCommitRequest, TopicPartitions,
};

use super::account::NO_ROOM_FOR_OFFSETS;
use super::context::Context;
use super::records::{Key, OffsetValue, RECORD_OVERHEAD, Value};
use super::weight;
use crate::coordinator::Producer;
use crate::metadata_cache::MetadataCache;
use crate::mirror::{COPIED_OFFSET, FINAL_OFFSET};
use crate::{GroupError, TopicId};

/// Upper bound of an offset's key and value, without their strings.
const FIXED_BYTES: usize = 56;

/// It precedes the topic's id in the name of shelved offsets.
const SHELF: &str = "/";
/// It precedes the topic's name in that of copied offsets that are set aside.
const ASIDE: &str = "copied/";

/// By topic name and partition.
#[derive(Debug, Default)]
pub(super) struct Offsets {
    committed: BTreeMap<String, BTreeMap<i32, OffsetValue>>,
    /// Those that follow the committed one in the log, in order and with their producer ids.
    pending: BTreeMap<(String, i32), Vec<(i64, OffsetValue)>>,
    committed_total: Total,
    pending_total: Total,
}

/// The number and the weight of some offsets.
#[derive(Debug, Default)]
struct Total {
    count: usize,
    weight: usize,
}

impl Total {
    fn add(&mut self, topic: &str, value: &OffsetValue) {
        self.count += 1;
        self.weight += weight::offset(topic, &value.metadata);
    }

    fn remove(&mut self, topic: &str, value: &OffsetValue) {
        self.count -= 1;
        self.weight -= weight::offset(topic, &value.metadata);
    }
}

impl OffsetValue {
    /// What the commit chose instead of `offsets.retention.minutes`.
    fn chosen_retention_ms(&self) -> Option<i64> {
        (self.expire_ms != -1).then(|| self.expire_ms.saturating_sub(self.commit_ms))
    }

    pub(super) fn own_retention_ms(&self) -> Option<i64> {
        self.grace_ms.or(self.chosen_retention_ms())
    }
}

impl Offsets {
    pub(super) fn is_empty(&self) -> bool {
        self.committed.is_empty() && self.pending.is_empty()
    }

    pub(super) fn weight(&self, group: &str) -> usize {
        let (committed, pending) = (&self.committed_total, &self.pending_total);
        let maps = self.committed.len() * weight::OFFSET_TOPIC + pending.count * weight::PENDING_OFFSET;
        maps + committed.weight + pending.weight + (committed.count + pending.count) * group.len()
    }

    /// A pending offset replaces nothing yet.
    fn check_memory(
        &self,
        cx: &Context<'_>,
        topics: &[CommitTopic],
        is_pending: bool,
    ) -> Result<(), GroupError> {
        let mut growth = 0;
        for topic in topics {
            let weigh = |metadata: &str| weight::offset(&topic.name, metadata) + cx.group.len();
            let stored = self.committed.get(&topic.name);
            growth += stored.map_or(weight::OFFSET_TOPIC, |_| 0);
            for part in &topic.partitions {
                let after = weigh(part.metadata.as_deref().unwrap_or_default());
                growth += match stored.and_then(|stored| stored.get(&part.index)) {
                    _ if is_pending => after + weight::PENDING_OFFSET,
                    Some(old) => after.saturating_sub(weigh(&old.metadata)),
                    None => after,
                };
            }
        }
        NO_ROOM_FOR_OFFSETS.unless(cx.may_grow(0, growth))
    }

    fn set_committed(&mut self, topic: String, partition: i32, value: OffsetValue) {
        self.committed_total.add(&topic, &value);
        match self.committed.get_mut(&topic) {
            Some(partitions) => {
                if let Some(old) = partitions.insert(partition, value) {
                    self.committed_total.remove(&topic, &old);
                }
            }
            None => {
                _ = self
                    .committed
                    .insert(topic, BTreeMap::from_iter([(partition, value)]));
            }
        }
    }

    /// Whether there were any.
    fn remove_pending(&mut self, key: &(String, i32)) -> bool {
        let pending = self.pending.remove(key).unwrap_or_default();
        for (_, value) in &pending {
            self.pending_total.remove(&key.0, value);
        }
        !pending.is_empty()
    }

    /// With a producer id, the offset waits for that producer's marker.
    pub(super) fn insert(
        &mut self,
        topic: String,
        partition: i32,
        value: OffsetValue,
        producer_id: Option<i64>,
    ) {
        let key = (topic, partition);
        match producer_id {
            Some(producer_id) => {
                let mut pending = self.pending.remove(&key).unwrap_or_default();
                if let Some(at) = pending.iter().position(|(id, _)| *id == producer_id) {
                    self.pending_total.remove(&key.0, &pending.remove(at).1);
                }
                self.pending_total.add(&key.0, &value);
                pending.push((producer_id, value));
                self.pending.insert(key, pending);
            }
            None => {
                self.remove_pending(&key);
                self.set_committed(key.0, partition, value);
            }
        }
    }

    pub(super) fn end_transaction(&mut self, marker: &Marker) {
        let mut all = std::mem::take(&mut self.pending);
        all.retain(|(topic, partition), pending| {
            if let Some(at) = pending.iter().position(|(id, _)| *id == marker.producer_id) {
                let (_, value) = pending.remove(at);
                self.pending_total.remove(topic, &value);
                if marker.is_commit {
                    for (_, earlier) in pending.drain(..at) {
                        self.pending_total.remove(topic, &earlier);
                    }
                    self.set_committed(topic.clone(), *partition, value);
                }
            }
            !pending.is_empty()
        });
        self.pending = all;
    }

    pub(super) fn refuse_unstable(&self, topics: &mut [CommittedTopic]) {
        for topic in topics.iter_mut().filter(|_| !self.pending.is_empty()) {
            for part in &mut topic.partitions {
                if self.pending.contains_key(&(topic.name.clone(), part.index)) {
                    *part = committed(part.index, None);
                    part.error = GroupError::UNSTABLE_OFFSET.code;
                }
            }
        }
    }

    /// Whether there was an offset.
    pub(super) fn remove(&mut self, topic: &str, partition: i32) -> bool {
        let was_pending = self.remove_pending(&(topic.to_owned(), partition));
        let Some(partitions) = self.committed.get_mut(topic) else {
            return was_pending;
        };
        let existed = partitions
            .remove(&partition)
            .inspect(|old| self.committed_total.remove(topic, old))
            .is_some();
        if partitions.is_empty() {
            self.committed.remove(topic);
        }
        existed || was_pending
    }

    /// Whether the partition has an offset that no mirror has copied.
    fn is_committed_here(&self, name: &str, id: TopicId, index: i32) -> bool {
        let value = self.committed.get(name).and_then(|it| it.get(&index));
        value.is_some_and(|it| it.leader_epoch != COPIED_OFFSET && it.topic_id.is_none_or(|it| it == id))
            || self.pending.contains_key(&(name.to_owned(), index))
    }

    fn get(&self, name: &str, index: i32) -> Option<&OffsetValue> {
        self.committed.get(name)?.get(&index)
    }

    fn store(&mut self, cx: &mut Context<'_>, name: String, index: i32, value: OffsetValue) {
        cx.append(&Key::Offset(name.clone(), index), Some(value.encode()));
        self.insert(name, index, value, None);
    }

    /// Before a commit here replaces a copied offset.
    fn set_aside(&mut self, cx: &mut Context<'_>, name: &str, index: i32) {
        let copied = self
            .get(name, index)
            .filter(|it| it.leader_epoch == COPIED_OFFSET);
        if let Some(copied) = copied.cloned() {
            self.store(cx, format!("{ASIDE}{name}"), index, copied);
        }
    }

    /// Adds the copied offset to each one that was committed here in a copy, or in a promoted topic.
    pub(super) fn add_copied(&self, metadata: &MetadataCache, topics: &mut [CommittedTopic]) {
        for topic in topics {
            let named = metadata.named(&topic.name);
            let Some(copy) = named.filter(|it| it.settings.is_copy || it.state.promotion.is_some()) else {
                continue;
            };
            let aside = format!("{ASIDE}{}", topic.name);
            for part in &mut topic.partitions {
                let copied = self
                    .get(&aside, part.index)
                    .filter(|it| it.topic_id == Some(copy.id));
                part.copied = (self.is_committed_here(&topic.name, copy.id, part.index))
                    .then(|| copied.map_or(-1, |it| it.offset));
            }
        }
    }

    /// All offsets of a commit go into one batch.
    pub(super) fn commit(
        &mut self,
        cx: &mut Context<'_>,
        request: OffsetCommitRequest,
        producer: Option<Producer>,
    ) -> Result<(), GroupError> {
        let sizes = request.topics.iter().flat_map(|topic| {
            let fixed = RECORD_OVERHEAD + FIXED_BYTES + cx.group.len() + topic.name.len();
            topic
                .partitions
                .iter()
                .map(move |part| fixed + part.metadata.as_ref().map_or(0, String::len))
        });
        GroupError::COMMIT_TOO_LARGE.unless(cx.fits(sizes.sum()))?;
        self.check_memory(cx, &request.topics, producer.is_some())?;
        let commit_ms = cx.env.time.stamp();
        let expire_ms = match request.retention_ms {
            -1 => -1,
            retention => commit_ms.saturating_add(retention),
        };
        let mut records = Vec::new();
        for topic in request.topics {
            let is_copy = cx
                .env
                .metadata
                .topic(topic.id)
                .is_some_and(|it| it.settings.is_copy);
            for part in topic.partitions {
                let is_copied = matches!(part.leader_epoch, COPIED_OFFSET | FINAL_OFFSET);
                let goes_aside = is_copied && self.is_committed_here(&topic.name, topic.id, part.index);
                if !is_copy && (goes_aside || part.leader_epoch == COPIED_OFFSET) {
                    continue;
                }
                if is_copy && !is_copied {
                    self.set_aside(cx, &topic.name, part.index);
                }
                let name = if goes_aside { format!("{ASIDE}{}", topic.name) } else { topic.name.clone() };
                let leader_epoch = if is_copied { COPIED_OFFSET } else { part.leader_epoch.max(-1) };
                let value = OffsetValue {
                    offset: part.offset,
                    leader_epoch,
                    metadata: part.metadata.unwrap_or_default(),
                    commit_ms,
                    expire_ms,
                    topic_id: Some(topic.id),
                    grace_ms: None,
                };
                records.push(Key::Offset(name.clone(), part.index).record(cx.group, Some(value.encode())));
                self.insert(name, part.index, value, producer.map(|it| it.id));
            }
        }
        match producer {
            Some(producer) => cx.effects.transactional = Some((producer, records)),
            None => cx.effects.records.extend(records),
        }
        Ok(())
    }

    pub(super) fn delete(&mut self, cx: &mut Context<'_>, topic: &TopicPartitions) {
        let copy = cx
            .env
            .metadata
            .named(&topic.name)
            .filter(|it| it.settings.is_copy);
        let (copy, aside) = (copy.map(|it| it.id), format!("{ASIDE}{}", topic.name));
        for &index in &topic.partitions {
            let is_own = copy.is_some_and(|id| self.is_committed_here(&topic.name, id, index));
            let copied = self
                .get(&aside, index)
                .filter(|it| is_own && it.topic_id == copy)
                .cloned();
            for name in [&topic.name, &aside] {
                if self.remove(name, index) {
                    cx.append(&Key::Offset(name.clone(), index), None);
                }
            }
            if let Some(copied) = copied {
                self.store(cx, topic.name.clone(), index, copied);
            }
        }
    }

    /// A tombstone also voids the pending offsets, so `goes` must hold for them too.
    pub(super) fn delete_where(&mut self, cx: &mut Context<'_>, goes: impl Fn(&str, &OffsetValue) -> bool) {
        let committed = self.committed.iter().flat_map(|(topic, partitions)| {
            (partitions.iter()).map(move |(partition, value)| (topic, *partition, value))
        });
        let pending = self.pending.iter().flat_map(|((topic, partition), pending)| {
            pending.iter().map(move |(_, value)| (topic, *partition, value))
        });
        let mut gone: BTreeSet<(String, i32)> = (committed.chain(pending.clone()))
            .filter(|(topic, _, value)| goes(topic, value))
            .map(|(topic, partition, _)| (topic.clone(), partition))
            .collect();
        for (topic, partition, _) in pending.filter(|(topic, _, value)| !goes(topic, value)) {
            gone.remove(&(topic.clone(), partition));
        }
        for (topic, partition) in gone {
            self.remove(&topic, partition);
            cx.append(&Key::Offset(topic, partition), None);
        }
    }

    /// Removes the offsets of these topics, and shelves those with a grace period.
    pub(super) fn forget_topics(&mut self, cx: &mut Context<'_>, grace_periods: &BTreeMap<TopicId, u64>) {
        let mut shelved = Vec::new();
        let applied = self.committed.iter().filter(|(name, _)| !name.starts_with(ASIDE));
        for (index, value) in applied
            .flat_map(|(_, it)| it)
            .filter(|(_, it)| it.grace_ms.is_none())
        {
            if let Some((id, &grace_ms @ 1..)) =
                value.topic_id.and_then(|id| grace_periods.get_key_value(&id))
            {
                shelved.push((format!("{SHELF}{id}"), *index, value.clone(), grace_ms));
            }
        }
        for (name, index, value, grace_ms) in shelved {
            self.put(cx, (name, index), value, Some(grace_ms.cast_signed()));
        }
        let metadata = cx.env.metadata;
        self.delete_where(cx, |topic, value| match value.topic_id {
            Some(id) => grace_periods.contains_key(&id) && value.grace_ms.is_none(),
            None => metadata.named(topic).is_none(),
        });
    }

    /// Gives restored topics their shelved offsets back.
    pub(super) fn unshelve(&mut self, cx: &mut Context<'_>) {
        let (metadata, from) = (cx.env.metadata, (Bound::Included(SHELF), Bound::Unbounded));
        let ids = self
            .committed
            .range::<str, _>(from)
            .map_while(|(name, _)| name.strip_prefix(SHELF));
        for topic in ids
            .filter_map(|id| metadata.topic(TopicId::parse(id)?))
            .collect::<Vec<_>>()
        {
            let shelf = format!("{SHELF}{}", topic.id);
            for (index, value) in self.committed[&shelf].clone() {
                // A coordinator of 0.6.0 may have taken a later commit.
                let present = self.committed.get(&topic.name).and_then(|it| it.get(&index));
                if present.is_none_or(|it| it.topic_id.is_some_and(|id| id != topic.id)) {
                    self.put(cx, (topic.name.clone(), index), value, None);
                }
                self.remove(&shelf, index);
                cx.append(&Key::Offset(shelf.clone(), index), None);
            }
        }
    }

    /// Stores a known offset under another name. Its expiry begins again.
    fn put(
        &mut self,
        cx: &mut Context<'_>,
        (name, index): (String, i32),
        value: OffsetValue,
        grace_ms: Option<i64>,
    ) {
        let value = OffsetValue {
            commit_ms: cx.env.time.stamp(),
            expire_ms: -1,
            grace_ms,
            ..value
        };
        self.store(cx, name, index, value);
    }

    /// Stores the offsets again whose times change.
    pub(super) fn correct_times(&mut self, cx: &mut Context<'_>, correction: &Correction) {
        for (topic, partitions) in &mut self.committed {
            for (index, value) in partitions {
                let retention = value.chosen_retention_ms();
                if correction.apply(&mut value.commit_ms) {
                    value.expire_ms = retention.map_or(-1, |ms| value.commit_ms.saturating_add(ms));
                    // A new record would supersede the pending ones.
                    if !self.pending.contains_key(&(topic.clone(), *index)) {
                        cx.append(&Key::Offset(topic.clone(), *index), Some(value.encode()));
                    }
                }
            }
        }
    }

    /// The offsets of `topics`, or all of them.
    pub(super) fn fetch(
        &self,
        metadata: &MetadataCache,
        topics: Option<Vec<TopicPartitions>>,
    ) -> Vec<CommittedTopic> {
        if let Some(topics) = topics {
            return topics
                .into_iter()
                .map(|topic| self.fetch_topic(metadata, topic))
                .collect();
        }
        let all = self.committed.iter().filter_map(|(name, partitions)| {
            let id = metadata.named(name)?.id;
            let current = partitions
                .iter()
                .filter(|(_, value)| value.topic_id.is_none_or(|own| own == id));
            let partitions: Vec<_> = current
                .map(|(index, value)| committed(*index, Some(value)))
                .collect();
            (!partitions.is_empty()).then(|| CommittedTopic {
                name: name.clone(),
                id,
                partitions,
            })
        });
        all.collect()
    }

    fn fetch_topic(&self, metadata: &MetadataCache, topic: TopicPartitions) -> CommittedTopic {
        let stored = self.committed.get(&topic.name);
        // An unknown topic may be one that this broker has yet to hear of: "no offset" would make its consumer skip records.
        let current = metadata.named(&topic.name).map(|known| known.id);
        let is_current = |value: &&OffsetValue| value.topic_id.zip(current).is_none_or(|(own, id)| own == id);
        let find = |index: &i32| {
            committed(
                *index,
                stored.and_then(|stored| stored.get(index)).filter(is_current),
            )
        };
        CommittedTopic {
            partitions: topic.partitions.iter().map(find).collect(),
            name: topic.name,
            id: topic.id,
        }
    }
}

pub(super) fn is_from_mirror(commit: &OffsetCommitRequest) -> bool {
    let mut parts = commit.topics.iter().flat_map(|it| &it.partitions).peekable();
    parts.peek().is_some() && parts.all(|it| matches!(it.leader_epoch, COPIED_OFFSET | FINAL_OFFSET))
}

fn committed(index: i32, value: Option<&OffsetValue>) -> CommittedPartition {
    match value {
        None => CommittedPartition {
            index,
            ..CommittedPartition::default()
        },
        Some(value) => CommittedPartition {
            index,
            offset: value.offset,
            leader_epoch: value.leader_epoch.max(-1),
            metadata: Some(value.metadata.clone()),
            ..CommittedPartition::default()
        },
    }
}
