//! The committed offsets of one group.

use std::collections::BTreeMap;

use ringfence_engine::clock::Correction;

use super::context::Context;
use super::records::{Key, OffsetValue, RECORD_OVERHEAD, Value};
use crate::core::metadata_cache::MetadataCache;
use crate::protocol::group_error::GroupError;
use crate::protocol::kafka::groups::{
    CommittedPartition, CommittedTopic, OffsetCommitRequest, TopicPartitions,
};

/// Upper bound of an offset's key and value, without their strings.
const FIXED_BYTES: usize = 56;

/// By topic name and partition.
#[derive(Debug, Default)]
pub(super) struct Offsets(BTreeMap<String, BTreeMap<i32, OffsetValue>>);

impl OffsetValue {
    /// What the commit chose instead of `offsets.retention.minutes`.
    pub(super) fn own_retention_ms(&self) -> Option<i64> {
        (self.expire_ms != -1).then(|| self.expire_ms.saturating_sub(self.commit_ms))
    }
}

impl Offsets {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn insert(&mut self, topic: String, partition: i32, value: OffsetValue) {
        self.0.entry(topic).or_default().insert(partition, value);
    }

    /// Whether there was an offset.
    pub(super) fn remove(&mut self, topic: &str, partition: i32) -> bool {
        let Some(partitions) = self.0.get_mut(topic) else {
            return false;
        };
        let existed = partitions.remove(&partition).is_some();
        if partitions.is_empty() {
            self.0.remove(topic);
        }
        existed
    }

    /// All offsets of a commit go into one batch.
    pub(super) fn commit(
        &mut self,
        cx: &mut Context<'_>,
        request: OffsetCommitRequest,
    ) -> Result<(), GroupError> {
        let sizes = request.topics.iter().flat_map(|topic| {
            let fixed = RECORD_OVERHEAD + FIXED_BYTES + cx.group.len() + topic.name.len();
            topic
                .partitions
                .iter()
                .map(move |part| fixed + part.metadata.as_ref().map_or(0, String::len))
        });
        GroupError::COMMIT_TOO_LARGE.unless(cx.fits(sizes.sum()))?;
        let commit_ms = cx.env.time.stamp();
        let expire_ms = match request.retention_ms {
            -1 => -1,
            retention => commit_ms.saturating_add(retention),
        };
        for topic in request.topics {
            for part in topic.partitions {
                let value = OffsetValue {
                    offset: part.offset,
                    leader_epoch: part.leader_epoch.max(-1),
                    metadata: part.metadata.unwrap_or_default(),
                    commit_ms,
                    expire_ms,
                    topic_id: Some(topic.id),
                };
                cx.append(&Key::Offset(topic.name.clone(), part.index), Some(value.encode()));
                self.insert(topic.name.clone(), part.index, value);
            }
        }
        Ok(())
    }

    pub(super) fn delete(&mut self, cx: &mut Context<'_>, topic: &TopicPartitions) {
        for partition in &topic.partitions {
            if self.remove(&topic.name, *partition) {
                cx.append(&Key::Offset(topic.name.clone(), *partition), None);
            }
        }
    }

    pub(super) fn delete_where(&mut self, cx: &mut Context<'_>, goes: impl Fn(&str, &OffsetValue) -> bool) {
        self.0.retain(|topic, partitions| {
            partitions.retain(|partition, value| {
                let goes = goes(topic, value);
                if goes {
                    cx.append(&Key::Offset(topic.clone(), *partition), None);
                }
                !goes
            });
            !partitions.is_empty()
        });
    }

    /// Stores the offsets again whose times change.
    pub(super) fn correct_times(&mut self, cx: &mut Context<'_>, correction: &Correction) {
        for (topic, partitions) in &mut self.0 {
            for (index, value) in partitions {
                let retention = value.own_retention_ms();
                if correction.apply(&mut value.commit_ms) {
                    value.expire_ms = retention.map_or(-1, |ms| value.commit_ms.saturating_add(ms));
                    cx.append(&Key::Offset(topic.clone(), *index), Some(value.encode()));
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
        let all = self.0.iter().filter_map(|(name, partitions)| {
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
        let stored = self.0.get(&topic.name);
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

fn committed(index: i32, value: Option<&OffsetValue>) -> CommittedPartition {
    match value {
        None => CommittedPartition {
            index,
            ..CommittedPartition::default()
        },
        Some(value) => CommittedPartition {
            index,
            offset: value.offset,
            leader_epoch: value.leader_epoch,
            metadata: Some(value.metadata.clone()),
            error: 0,
        },
    }
}
