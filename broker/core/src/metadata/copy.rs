//! A broker's own durable copy of the cluster's topics, from which the controller rebuilds an etcd that was restored or lost.
//!
//! The copy is written before the broker applies an update. It omits leaders and ISRs, because logs are compared after
//! a restore. A failover therefore rewrites only the stamp.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::prevailing::PrevailingDefaults;
use super::records::{PartitionRecord, TopicRecord, decode, encode, fetch, same_nodes};
use super::stamp::Stamp;
use super::{MetadataError, MetadataStore, Transaction};
use crate::metadata::topic::Topic;
use crate::metadata::view::{Records, Update};
use crate::settings::ValueSource;
use crate::settings::goal::MIN_ISR;
use crate::{NodeId, TopicId, WireError};

const HEAD: &str = "copy/head";
const DELETED: &str = "copy/deleted";
const BROKERS: &str = "copy/brokers";
const DEFAULTS: &str = "copy/defaults";
const TOPICS: &str = "copy/topics/";
/// Deletions to remember. A topic deleted before these returns, empty, if a backup that has it is restored.
pub(crate) const MAX_DELETED: usize = 1_000;

/// A partition's replica assignment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Assignment {
    pub(crate) replicas: Vec<NodeId>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) adding: Vec<NodeId>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) removing: Vec<NodeId>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) dropping: Vec<NodeId>,
    /// Where the move began; empty if that is not known.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) before: Vec<NodeId>,
}

impl Assignment {
    fn of(record: &PartitionRecord) -> Assignment {
        Assignment {
            replicas: record.replicas.clone(),
            adding: record.adding.clone(),
            removing: record.removing.clone(),
            dropping: record.dropping.clone(),
            before: record.before.clone(),
        }
    }

    pub(crate) fn matches(&self, record: &PartitionRecord) -> bool {
        same_nodes([
            (&self.replicas, &record.replicas),
            (&self.adding, &record.adding),
            (&self.removing, &record.removing),
            (&self.dropping, &record.dropping),
        ]) && (self.before.is_empty() || self.before == record.before)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedTopic {
    pub name: String,
    pub record: TopicRecord,
    pub(crate) partitions: Vec<Assignment>,
}

impl CopiedTopic {
    fn of(topic: &Topic) -> CopiedTopic {
        CopiedTopic {
            name: topic.name.clone(),
            record: topic.record(0),
            partitions: topic.partitions.iter().map(Assignment::of).collect(),
        }
    }

    /// Without partitions.
    pub(crate) fn topic(&self, id: TopicId) -> Topic {
        Topic::of_record(id, self.name.clone(), self.record.clone(), Vec::new())
    }

    fn matches(&self, topic: &Topic) -> bool {
        let own = &self.record.settings;
        self.name == topic.name
            && (own.overrides().eq(topic.config.overrides()) && own.inherited() == topic.config.inherited())
            && self.record.state == topic.state
            && self.partitions.len() == topic.partitions.len()
            && std::iter::zip(&self.partitions, &topic.partitions).all(|(own, record)| own.matches(record))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    pub stamp: Stamp,
    /// No partition had a higher leader epoch.
    pub leader_epoch: u32,
    /// The copy was rebuilt from one broker's logs, so it lacks topic settings and the other replicas.
    pub is_partial: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Deleted {
    ids: VecDeque<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Brokers {
    nodes: BTreeSet<NodeId>,
    /// The highest id of a term in which one of them was the controller.
    latest_term: u64,
}

/// A broker's copy of the cluster's topics; see the module documentation.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct MetadataCopy {
    pub head: Head,
    #[serde(default)]
    brokers: Brokers,
    /// By id.
    topics: BTreeMap<String, CopiedTopic>,
    deleted: Deleted,
    /// `None` in an import, and if none was stored.
    pub(crate) defaults: Option<PrevailingDefaults>,
    /// Writes that are not committed to the store yet.
    #[serde(skip)]
    unsaved: BTreeMap<String, Option<Vec<u8>>>,
}

impl MetadataCopy {
    /// The controller refuses a heartbeat with this error to request the copy in the next one.
    pub const WANTED: WireError = WireError::StaleBrokerEpoch;

    /// The copy in a broker's own store; empty if there is none.
    ///
    /// # Errors
    /// When the store fails or a record is damaged.
    pub fn load(store: &impl MetadataStore) -> Result<MetadataCopy, MetadataError> {
        let mut copy = MetadataCopy {
            head: fetch(store, HEAD)?.unwrap_or_default().0,
            brokers: fetch(store, BROKERS)?.unwrap_or_default().0,
            defaults: fetch::<PrevailingDefaults>(store, DEFAULTS)?.map(|(defaults, _)| defaults),
            deleted: fetch(store, DELETED)?.unwrap_or_default().0,
            ..MetadataCopy::default()
        };
        for (key, found) in store.list(TOPICS)? {
            let topic: CopiedTopic = decode(&key, &found.value)?;
            copy.topics.insert(topic.record.id.clone(), topic);
        }
        Ok(copy)
    }

    /// Whether the broker has ever had metadata of a cluster.
    pub fn exists(&self) -> bool {
        self.head.stamp != Stamp::default()
    }

    /// Returns the transaction that stores a copy of topics that did not come from a controller.
    pub fn import<'a>(head: Head, topics: impl Iterator<Item = &'a Topic>) -> Transaction {
        let mut copy = MetadataCopy::default();
        topics.for_each(|topic| copy.put(topic));
        copy.set_head(Head {
            leader_epoch: head.leader_epoch.max(copy.head.leader_epoch),
            ..head
        });
        copy.transaction()
    }

    /// Durably applies an update that `records` has just produced.
    ///
    /// # Errors
    /// When the store fails. The copy in memory is current then, and the next call writes what is missing.
    pub(crate) fn save(
        &mut self,
        store: &mut impl MetadataStore,
        records: &Records,
        update: &Update,
    ) -> Result<(), MetadataError> {
        let before = self.head.clone();
        update.topics.iter().for_each(|topic| self.put(topic));
        for gone in &update.gone {
            self.note_deleted(gone.id);
            if records.topic(gone.id).is_none() {
                self.remove(gone.id);
            }
        }
        // The copy has every topic of `records` by now, so it has others only if it is larger.
        if self.topics.len() != records.topic_count() {
            let ids = self.topics().map(|(id, _)| id);
            for id in Vec::from_iter(ids.filter(|id| records.topic(*id).is_none())) {
                self.remove(id);
            }
        }
        let nodes = records
            .registered_brokers()
            .iter()
            .map(|broker| broker.node)
            .collect();
        let latest_term = self.brokers.latest_term.max(records.stamp().term);
        if (&self.brokers.nodes, self.brokers.latest_term) != (&nodes, latest_term) {
            self.brokers = Brokers { nodes, latest_term };
            self.unsaved
                .insert(BROKERS.to_owned(), Some(encode(&self.brokers)));
        }
        let defaults = records.prevailing_defaults();
        if self.defaults.as_ref() != Some(defaults) {
            self.unsaved.insert(DEFAULTS.to_owned(), Some(encode(defaults)));
            self.defaults = Some(defaults.clone());
        }
        (self.head.stamp, self.head.is_partial) = (records.stamp(), false);
        if self.head != before {
            self.set_head(self.head.clone());
        }
        if !self.unsaved.is_empty() {
            let _applied = store.commit(self.transaction())?;
            self.unsaved.clear();
        }
        Ok(())
    }

    fn put(&mut self, topic: &Topic) {
        let epochs = topic.partitions.iter().map(|record| record.leader_epoch);
        self.head.leader_epoch = epochs.fold(self.head.leader_epoch, u32::max);
        let id = topic.id.to_string();
        if !self.topics.get(&id).is_some_and(|known| known.matches(topic)) {
            self.forget_deletion(&id);
            let copied = CopiedTopic::of(topic);
            self.unsaved
                .insert(format!("{TOPICS}{id}"), Some(encode(&copied)));
            self.topics.insert(id, copied);
        }
    }

    fn remove(&mut self, id: TopicId) {
        if self.topics.remove(&id.to_string()).is_some() {
            self.unsaved.insert(format!("{TOPICS}{id}"), None);
        }
    }

    /// A topic that is restored from the bucket has its former id.
    fn forget_deletion(&mut self, id: &str) {
        if let Some(at) = self.deleted.ids.iter().position(|other| other == id) {
            self.deleted.ids.remove(at);
            self.unsaved
                .insert(DELETED.to_owned(), Some(encode(&self.deleted)));
        }
    }

    fn note_deleted(&mut self, id: TopicId) {
        if !self.deleted.ids.contains(&id.to_string()) {
            let ids = &mut self.deleted.ids;
            ids.push_front(id.to_string());
            ids.truncate(MAX_DELETED);
            self.unsaved
                .insert(DELETED.to_owned(), Some(encode(&self.deleted)));
        }
    }

    fn set_head(&mut self, head: Head) {
        self.unsaved.insert(HEAD.to_owned(), Some(encode(&head)));
        self.head = head;
    }

    fn transaction(&self) -> Transaction {
        Transaction {
            guards: Vec::new(),
            writes: self.unsaved.clone().into_iter().collect(),
        }
    }

    pub fn topics(&self) -> impl Iterator<Item = (TopicId, &CopiedTopic)> {
        let topics = self.topics.iter();
        topics.filter_map(|(id, topic)| Some((TopicId::parse(id)?, topic)))
    }

    pub(crate) fn topic(&self, id: TopicId) -> Option<&CopiedTopic> {
        self.topics.get(&id.to_string())
    }

    /// The registered brokers. Even one without replicas may have a newer copy.
    pub(crate) fn brokers(&self) -> &BTreeSet<NodeId> {
        &self.brokers.nodes
    }

    /// The highest id of a term that the broker has followed, unless an earlier release wrote the copy last.
    pub(crate) fn latest_term(&self) -> Option<u64> {
        Some(self.brokers.latest_term).filter(|latest| (1..=*latest).contains(&self.head.stamp.term))
    }

    /// Releases up to 0.5.0 left a restored topic among the deleted ones.
    pub(crate) fn is_deleted(&self, id: TopicId) -> bool {
        let id = id.to_string();
        self.deleted.ids.contains(&id) && !self.topics.contains_key(&id)
    }

    /// Leaves each topic with what its record in etcd had, so that a recovery does not turn defaults into overrides.
    pub(crate) fn drop_inherited(&mut self) {
        for topic in self.topics.values_mut() {
            let config = &mut topic.record.settings;
            let mut stand_ins = config.inherited().clone();
            stand_ins.retain(|_, it| it.is_stand_in());
            let inherited = config.replace_inherited(stand_ins);
            if let Some(min_isr) = inherited.get(MIN_ISR) {
                config.inherit(MIN_ISR, &min_isr.value, ValueSource::Default);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_that_returns_under_its_id_is_no_longer_deleted() {
        let topic = crate::metadata::topic::samples::topic("");
        let mut copy = MetadataCopy::default();
        copy.note_deleted(topic.id);
        assert!(copy.is_deleted(topic.id));
        copy.put(&topic);
        assert_eq!(copy.deleted, Deleted::default());
        // As 0.5.0 left it.
        copy.note_deleted(topic.id);
        assert!(!copy.is_deleted(topic.id));
    }
}
