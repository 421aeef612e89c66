//! When an operator last changed each setting of a topic, so that a late copy [merges](super::merge) setting by setting.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::metadata::copy::MetadataCopy;
use crate::metadata::records::{decode, encode, topic_id};
pub(super) use crate::metadata::stamp::Term;
use crate::metadata::topic::Topic;
use crate::metadata::{MetadataError, Transaction, Versioned};
use crate::settings::Aspect;
use crate::{Canary, TopicId};

const PREFIX: &str = "altered/";

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct AlteredRecord {
    /// The term in which each setting was last set or removed.
    terms: BTreeMap<String, Term>,
}

impl Term {
    /// Until a restore is noticed, epochs repeat and only the clock tells.
    pub(super) fn is_after(self, copy: &MetadataCopy) -> bool {
        self.epoch > copy.head.stamp.epoch || copy.latest_term().is_some_and(|latest| self.id > latest)
    }
}

#[derive(Debug)]
pub(super) struct Alterations {
    committed: BTreeMap<TopicId, AlteredRecord>,
    /// They are stored with the next write of their topic.
    requested: BTreeMap<TopicId, AlteredRecord>,
}

impl Alterations {
    pub(super) fn load(records: &[(String, Versioned)]) -> Result<Alterations, MetadataError> {
        let mut topics = BTreeMap::new();
        for (key, found) in records {
            if let Some(id) = key.strip_prefix(PREFIX) {
                topics.insert(topic_id(key, id)?, decode(key, &found.value)?);
            }
        }
        Ok(Alterations {
            committed: topics,
            requested: BTreeMap::new(),
        })
    }

    /// Notes what a command has decided.
    pub(super) fn note(&mut self, id: TopicId, decided: &[Aspect], term: Term) {
        self.requested
            .entry(id)
            .or_insert_with(|| self.committed.get(&id).cloned().unwrap_or_default())
            .terms
            .extend(decided.iter().map(|it| (it.key().to_owned(), term)));
    }

    /// Adds a topic's record to the transaction that stores its settings.
    pub(super) fn store(&self, id: TopicId, transaction: &mut Transaction) {
        if let Some(record) = self.requested.get(&id) {
            transaction.put(format!("{PREFIX}{id}"), encode(record));
        }
    }

    pub(super) fn on_written(&mut self, id: TopicId, is_committed: bool) {
        self.committed
            .extend(self.requested.remove_entry(&id).filter(|_| is_committed));
    }

    pub(super) fn remove(&mut self, id: TopicId, transaction: &mut Transaction) {
        self.committed.remove(&id);
        self.requested.remove(&id);
        transaction.remove(format!("{PREFIX}{id}"));
    }

    /// The topic as `copy` has it, with what later controllers have changed in `topic`.
    pub(super) fn over(&self, topic: &Topic, mut copied: Topic, copy: &MetadataCopy) -> Topic {
        let terms = self
            .committed
            .get(&topic.id)
            .into_iter()
            .flat_map(|record| &record.terms);
        for (key, _) in terms.filter(|(_, term)| term.is_after(copy)) {
            if Canary::AlteredTopicIgnoresCopy.is_on() {
                return topic.clone();
            }
            if let Err(error) = copied.adopt(&Aspect::of_key(key), topic) {
                tracing::warn!(topic = topic.name, %error, "cannot keep a setting from a later release; set it again");
            }
        }
        copied
    }
}
