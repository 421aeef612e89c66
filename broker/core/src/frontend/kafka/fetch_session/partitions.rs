//! The partitions of one fetch session: their fetch parameters, the state last sent to the client, and which must be
//! read.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfence_protocol::kafka::records::{
    FetchResponse, FetchTopic, FetchTopicPartition, PartitionFetched, TopicForgotten,
};

use crate::frontend::kafka::handler::{Handler, known, partition};
use crate::mailbox::Seen;
use crate::{LeaderEpoch, PartitionId, TopicId};

/// The memory of a partition, with its watch. Each of the three maps may have its own copy of the topic's name.
fn partition_weight(name_bytes: usize) -> usize {
    640 + 3 * name_bytes
}

/// A partition as the client names it: its topic has a name or an id, and need not exist.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    index: i32,
    id: TopicId,
    name: Arc<str>,
}

impl Key {
    /// One key serves the lookups of all of a topic's partitions.
    fn of_topic(name: &str, id: TopicId) -> Key {
        Key {
            index: 0,
            id,
            name: name.into(),
        }
    }
}

#[derive(Debug, Default)]
struct Entry {
    wanted: FetchTopicPartition,
    /// Partitions are read in this order. One that returns records goes to the end, so that none starves.
    turn: u64,
    /// High watermark and log start in the last response.
    reported: Option<(i64, i64)>,
}

#[derive(Debug, Default)]
pub(super) struct Partitions {
    /// Those that a fetch reads.
    active: BTreeMap<Key, Entry>,
    /// The others, which are caught up and watched by their owners.
    idle: BTreeMap<Key, Entry>,
    watched: BTreeMap<PartitionId, Key>,
    turns: u64,
    longest_name: usize,
}

impl Partitions {
    pub(super) fn len(&self) -> usize {
        self.active.len() + self.idle.len()
    }

    /// A forgotten partition keeps its watch until that fires.
    pub(super) fn weight(&self) -> usize {
        self.len().max(self.watched.len()) * partition_weight(self.longest_name)
    }

    /// The most that a new session with these topics weighs.
    pub(super) fn weight_of(topics: &[FetchTopic]) -> usize {
        let count: usize = topics.iter().map(|topic| topic.partitions.len()).sum();
        count * partition_weight(topics.iter().map(|topic| topic.name.len()).fold(0, usize::max))
    }

    pub(super) fn update(&mut self, topics: Vec<FetchTopic>, forgotten: Vec<TopicForgotten>) {
        for topic in topics {
            let mut key = Key::of_topic(&topic.name, topic.id);
            self.longest_name = self.longest_name.max(topic.name.len());
            for wanted in topic.partitions {
                key.index = wanted.index;
                if let Some(entry) = self.active.get_mut(&key) {
                    entry.wanted = wanted;
                    continue;
                }
                self.turns += 1;
                let entry = self.idle.remove(&key).unwrap_or(Entry {
                    turn: self.turns,
                    ..Entry::default()
                });
                self.active.insert(key.clone(), Entry { wanted, ..entry });
            }
        }
        for topic in forgotten {
            let mut key = Key::of_topic(&topic.name, topic.id);
            for index in topic.partitions {
                key.index = index;
                self.active.remove(&key);
                self.idle.remove(&key);
            }
        }
    }

    /// Marks a partition as active, and returns whether it was idle.
    pub(super) fn activate(&mut self, at: PartitionId) -> bool {
        let idle = self
            .watched
            .remove(&at)
            .and_then(|key| self.idle.remove_entry(&key));
        let was_idle = idle.is_some();
        self.active.extend(idle);
        was_idle
    }

    pub(super) fn activate_all(&mut self) {
        self.active.append(&mut self.idle);
    }

    pub(super) fn to_read(&self) -> Vec<FetchTopic> {
        let mut active: Vec<_> = self.active.iter().collect();
        active.sort_unstable_by_key(|(_, entry)| entry.turn);
        let topics = active
            .chunk_by(|(a, _), (b, _)| (a.id, &a.name) == (b.id, &b.name))
            .map(|run| FetchTopic {
                name: run[0].0.name.to_string(),
                id: run[0].0.id,
                partitions: run.iter().map(|(_, entry)| entry.wanted.clone()).collect(),
            });
        topics.collect()
    }

    /// Removes unchanged partitions from the response, and returns the partitions to watch from now on.
    pub(super) fn report(
        &mut self,
        handler: &Handler<'_>,
        response: &mut FetchResponse,
    ) -> Vec<(PartitionId, Seen)> {
        let mut idle = Vec::new();
        response.topics.retain_mut(|topic| {
            let (mut key, known) = (
                Key::of_topic(&topic.name, topic.id),
                handler.resolve_topic(&topic.name, topic.id),
            );
            topic.partitions.retain(|part| {
                let at = known.and_then(|topic| partition(topic, part.index)).ok();
                key.index = part.index;
                self.report_partition(&key, at, part, &mut idle)
            });
            !topic.partitions.is_empty()
        });
        idle
    }

    fn report_partition(
        &mut self,
        key: &Key,
        at: Option<PartitionId>,
        part: &PartitionFetched,
        idle: &mut Vec<(PartitionId, Seen)>,
    ) -> bool {
        let Some(entry) = self.active.get_mut(key) else {
            return false;
        };
        if is_error(part) {
            entry.reported = None;
            return true;
        }
        let PartitionFetched {
            high_watermark,
            log_start,
            ..
        } = *part;
        let has_changed = entry.reported.replace((high_watermark, log_start)) != entry.reported;
        if !part.records.is_empty() {
            self.turns += 1;
            entry.turn = self.turns;
            return true;
        }
        if let Some(at) = at.filter(|_| entry.wanted.offset >= high_watermark) {
            idle.push((
                at,
                Seen {
                    epoch: known(entry.wanted.current_epoch, LeaderEpoch),
                    high_watermark,
                    log_start,
                },
            ));
            self.idle.extend(self.active.remove_entry(key));
            self.watched.insert(at, key.clone());
        }
        has_changed
    }
}

/// Whether the client has to act on it, and so is told at once and every time.
pub(super) fn is_error(part: &PartitionFetched) -> bool {
    part.error != 0 || part.diverging.is_some() || part.preferred_replica >= 0
}
