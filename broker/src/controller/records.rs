//! The records of a cluster's controller, as one of its brokers has them.
//!
//! They come in pieces, each record in its latest form. The shards hear of them when nothing newer is left.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringfence_engine::types::TopicId;

use crate::canary::Mutant;
use crate::config::TopicSettings;
use crate::metadata::ControllerEpoch;
use crate::metadata::catalog::Topic;
use crate::metadata::stamp::{Notice, Stamp};
use crate::native::{BrokerInfo, PartitionsDropped, SessionAnswer, TopicGone};

/// What a broker knows of its cluster.
#[derive(Debug, Default)]
pub struct Records {
    epoch: ControllerEpoch,
    /// A controller that was too old, and that this was said.
    refused: ControllerEpoch,
    brokers: Vec<BrokerInfo>,
    throttle: u64,
    /// What the shards have heard of it.
    told_throttle: u64,
    topics: BTreeMap<TopicId, Arc<Topic>>,
    /// Topics that the shards have not heard of in their latest form.
    changed: BTreeSet<TopicId>,
    gone: Vec<TopicGone>,
    /// Topics that an earlier controller knew and the present one has not named.
    unnamed: BTreeSet<TopicId>,
    /// Of the last update.
    notice: Notice,
    revision: u64,
}

/// What the shards have to hear.
#[derive(Debug, Default)]
pub struct Update {
    /// Topics in their latest form.
    pub topics: Vec<Arc<Topic>>,
    /// Deleted: their files go.
    pub gone: Vec<TopicGone>,
    /// Not there any more; nobody ordered their files away.
    pub forgotten: Vec<TopicId>,
    /// What [`Records::throttle`] is now, if it is another one.
    pub throttle: Option<u64>,
}

impl Update {
    /// Partitions whose copies a node has to delete.
    #[must_use]
    pub fn moved_away(&self, node: u32) -> Vec<PartitionsDropped> {
        let moved = self.topics.iter().map(|topic| {
            let partitions = (0u32..).zip(&topic.partitions);
            let moved = partitions.filter(|(_, record)| record.dropping.contains(&node));
            PartitionsDropped {
                topic: topic.id,
                partitions: moved.map(|(index, _)| index).collect(),
            }
        });
        moved.filter(|moved| !moved.partitions.is_empty()).collect()
    }
}

impl Records {
    /// Of a broker that followed a controller of this epoch, and obeys no older one.
    #[must_use]
    pub fn after(followed: ControllerEpoch) -> Records {
        Records {
            epoch: followed,
            ..Records::default()
        }
    }

    /// The latest controller that is followed.
    #[must_use]
    pub fn epoch(&self) -> ControllerEpoch {
        self.epoch
    }

    /// Takes what the controller said; with an update when that is all there is to hear.
    pub fn take(&mut self, mut answer: SessionAnswer, defaults: &TopicSettings) -> Option<Update> {
        if answer.controller_epoch < self.epoch {
            if answer.controller_epoch != self.refused {
                tracing::error!(
                    epoch = answer.controller_epoch.0,
                    followed = self.epoch.0,
                    "ignoring a controller with a stale controller epoch"
                );
                self.refused = answer.controller_epoch;
            }
            return None;
        }
        self.epoch = answer.controller_epoch;
        let notice = Notice::take(&mut answer.gone);
        if answer.complete {
            (self.notice, self.revision) = (notice, answer.store);
        }
        if answer.anew {
            self.unnamed = self.topics.keys().copied().collect();
        }
        (self.brokers, self.throttle) = (answer.brokers, answer.throttle);
        for state in answer.topics {
            let id = state.id;
            let topic = state.into_topic(self.topics.get(&id).map(|known| &**known), defaults);
            self.topics.insert(id, Arc::new(topic));
            self.unnamed.remove(&id);
            self.changed.insert(id);
        }
        for gone in answer.gone {
            self.forget(gone.id);
            self.gone.push(gone);
        }
        answer.complete.then(|| self.update())
    }

    fn forget(&mut self, id: TopicId) {
        self.topics.remove(&id);
        self.changed.remove(&id);
        self.unnamed.remove(&id);
    }

    /// Suspends retention and compaction of all topics while brokers are unreconciled, and resumes them.
    fn apply_suspension(&mut self) {
        let is_suspended = self.notice.unreconciled > 0 && !Mutant::RetentionBeforeReconciliation.is_on();
        for (id, topic) in &mut self.topics {
            if topic.config.is_suspended != is_suspended {
                Arc::make_mut(topic).config.is_suspended = is_suspended;
                self.changed.insert(*id);
            }
        }
    }

    /// Which state of the metadata the last update had.
    pub(crate) fn stamp(&self) -> Stamp {
        Stamp {
            epoch: self.epoch.0,
            term: self.notice.term,
            revision: self.revision,
        }
    }

    /// Brokers that the controller has not heard since the metadata was restored.
    pub(crate) fn unreconciled(&self) -> u32 {
        self.notice.unreconciled
    }

    fn update(&mut self) -> Update {
        let forgotten: Vec<TopicId> = std::mem::take(&mut self.unnamed).into_iter().collect();
        forgotten.iter().for_each(|id| self.forget(*id));
        self.apply_suspension();
        let changed = std::mem::take(&mut self.changed);
        let told = std::mem::replace(&mut self.told_throttle, self.throttle);
        Update {
            throttle: Some(self.throttle).filter(|throttle| *throttle != told),
            topics: changed
                .iter()
                .filter_map(|id| self.topics.get(id).cloned())
                .collect(),
            gone: std::mem::take(&mut self.gone),
            forgotten,
        }
    }

    /// Whether nothing that a node has is in doubt: each replica is either in sync with a leader, or cannot be elected. The controller tells its
    /// records to nobody whose arrival they do not take into account.
    #[must_use]
    pub fn vouch_for(&self, node: u32) -> bool {
        let mut records = self.topics.values().flat_map(|topic| &topic.partitions);
        records.all(|record| {
            !record.eligible.contains(&node) && (record.leader.is_some() || !record.isr.contains(&node))
        })
    }

    /// Whether nobody has to wait when a node stops: it leads nothing that another replica in sync could lead, and is in sync only
    /// where the others are too few.
    #[must_use]
    pub fn may_go(&self, node: u32) -> bool {
        !self.topics().any(|topic| {
            let least = topic.settings.min_insync_replicas as usize;
            topic.partitions.iter().any(|record| match record.leader {
                Some(leader) if leader == node => record.isr.iter().any(|other| *other != node),
                Some(_) => record.isr.contains(&node) && record.isr.len() > least,
                None => false,
            })
        })
    }

    /// Live brokers.
    #[must_use]
    pub fn brokers(&self) -> &[BrokerInfo] {
        &self.brokers
    }

    /// Bytes per second that each broker may send to replicas outside the in-sync sets; 0 leaves it to them.
    #[must_use]
    pub fn throttle(&self) -> u64 {
        self.throttle
    }

    /// All topics.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.values()
    }

    /// One topic.
    #[must_use]
    pub fn topic(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.topics.get(&id)
    }

    /// A live broker.
    #[must_use]
    pub fn broker(&self, node: Option<u32>) -> Option<&BrokerInfo> {
        self.brokers.iter().find(|broker| Some(broker.node.0) == node)
    }
}
