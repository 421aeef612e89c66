//! A broker's view of the cluster metadata, built from heartbeat responses.
//!
//! An update arrives in pages, with each record in its latest form. The shards receive it after the last page.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringfence_protocol::native::{BrokerInfo, ControllerEpoch, PartitionsDropped, TopicGone};
use ringfence_protocol::slow_broker::SlowBroker;

use crate::metadata::drives::FailedDrives;
use crate::metadata::fenced::RegisteredBrokers;
use crate::metadata::handovers::PlannedHandover;
use crate::metadata::page::MetadataPage;
use crate::metadata::prevailing::PrevailingDefaults;
use crate::metadata::stamp::{Notice, Stamp};
use crate::metadata::topic::Topic;
use crate::metadata::unreached::UnreachedBrokers;
use crate::settings::TopicSettings;
use crate::settings::lifetimes::Lifetimes;
use crate::{Canary, NodeId, TopicId};

/// The name of the metric for [`Records::unreconciled`], which `ringfence cluster` shows too.
pub const UNRECONCILED: &str = "metadata_unreconciled_brokers";

/// The cluster metadata as one broker has it.
#[derive(Debug, Default)]
pub(crate) struct Records {
    epoch: ControllerEpoch,
    /// The last stale controller epoch that was logged.
    refused: ControllerEpoch,
    brokers: RegisteredBrokers,
    throttle: u64,
    /// The throttle last sent to the shards.
    published_throttle: u64,
    topics: BTreeMap<TopicId, Arc<Topic>>,
    /// Topics that changed since the last update to the shards.
    changed: BTreeSet<TopicId>,
    gone: Vec<TopicGone>,
    /// Known topics that the full update in progress has not listed yet.
    unlisted: BTreeSet<TopicId>,
    /// The notice in the last complete update.
    notice: Notice,
    /// Whether the topics outside `changed` are suspended.
    is_suspended: bool,
    revision: u64,
    prevailing: PrevailingDefaults,
    lifetimes: Lifetimes,
    slow: Option<SlowBroker>,
    unreached: UnreachedBrokers,
    handovers: Vec<PlannedHandover>,
    failed_drives: FailedDrives,
}

/// Metadata changes for the shards.
#[derive(Debug, Default)]
pub(crate) struct Update {
    /// Topics in their latest form.
    pub(crate) topics: Vec<Arc<Topic>>,
    /// Deleted topics, whose files must be removed.
    pub(crate) gone: Vec<TopicGone>,
    /// Topics that left the metadata without a deletion. Their files stay.
    pub(crate) forgotten: Vec<TopicId>,
    /// The new [`Records::throttle`], if it changed.
    pub(crate) throttle: Option<u64>,
}

impl Update {
    /// The replicas that a node must delete because they were reassigned away.
    #[must_use]
    pub(crate) fn reassigned_away(&self, node: NodeId) -> Vec<PartitionsDropped> {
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
    /// Empty metadata for a broker that has followed this controller epoch, and ignores older ones.
    #[must_use]
    pub(crate) fn after(followed: ControllerEpoch) -> Records {
        Records {
            epoch: followed,
            ..Records::default()
        }
    }

    /// The highest controller epoch that the broker has followed.
    #[must_use]
    pub(crate) fn epoch(&self) -> ControllerEpoch {
        self.epoch
    }

    /// Returns the update once its last page has arrived.
    pub(crate) fn apply(&mut self, page: MetadataPage, defaults: &TopicSettings) -> Option<Update> {
        if page.controller_epoch < self.epoch {
            if page.controller_epoch != self.refused {
                tracing::error!(
                    epoch = page.controller_epoch.0,
                    followed = self.epoch.0,
                    "ignoring a controller with a stale controller epoch"
                );
                self.refused = page.controller_epoch;
            }
            return None;
        }
        self.epoch = page.controller_epoch;
        if page.is_last {
            (self.prevailing, self.slow, self.failed_drives) =
                (page.prevailing, page.slow, page.failed_drives);
            self.lifetimes = page.lifetimes;
            (self.unreached, self.handovers) = (page.unreached, page.handovers);
            (self.notice, self.revision) = (page.notice.unwrap_or_default(), page.store_revision);
        }
        if page.begins_full_update {
            self.unlisted = self.topics.keys().copied().collect();
        }
        self.brokers = page.brokers;
        self.throttle = page.throttle;
        for state in page.topics {
            let id = state.id;
            let topic = state.into_topic(self.topics.remove(&id).map(Arc::unwrap_or_clone), defaults);
            self.topics.insert(id, Arc::new(topic));
            self.unlisted.remove(&id);
            self.changed.insert(id);
        }
        for gone in page.deleted {
            self.forget(gone.id);
            self.gone.push(gone);
        }
        page.is_last.then(|| self.update())
    }

    fn forget(&mut self, id: TopicId) {
        self.topics.remove(&id);
        self.changed.remove(&id);
        self.unlisted.remove(&id);
    }

    /// Suspends retention and compaction of all topics while brokers are unreconciled, and resumes them.
    fn apply_suspension(&mut self) {
        let is_suspended = self.notice.unreconciled > 0 && !Canary::RetentionBeforeReconciliation.is_on();
        if std::mem::replace(&mut self.is_suspended, is_suspended) != is_suspended {
            self.changed.extend(self.topics.keys().copied());
        }
        for id in &self.changed {
            if let Some(topic) = self.topics.get_mut(id) {
                Arc::make_mut(topic).is_suspended = is_suspended;
            }
        }
    }

    pub(super) fn topic_count(&self) -> usize {
        self.topics.len()
    }

    pub(super) fn prevailing_defaults(&self) -> &PrevailingDefaults {
        &self.prevailing
    }

    pub(crate) fn lifetimes(&self) -> Lifetimes {
        self.lifetimes
    }

    pub(crate) fn failed_drives(&self) -> &FailedDrives {
        &self.failed_drives
    }

    pub(crate) fn slow_broker(&self) -> Option<SlowBroker> {
        self.slow
    }

    pub(crate) fn handovers(&self) -> &[PlannedHandover] {
        &self.handovers
    }

    pub(crate) fn unreached(&self) -> &UnreachedBrokers {
        &self.unreached
    }

    /// The stamp of the last complete update.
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
        let forgotten: Vec<TopicId> = std::mem::take(&mut self.unlisted).into_iter().collect();
        forgotten.iter().for_each(|id| self.forget(*id));
        self.apply_suspension();
        let changed = std::mem::take(&mut self.changed);
        let published = std::mem::replace(&mut self.published_throttle, self.throttle);
        Update {
            throttle: Some(self.throttle).filter(|throttle| *throttle != published),
            topics: changed
                .iter()
                .filter_map(|id| self.topics.get(id).cloned())
                .collect(),
            gone: std::mem::take(&mut self.gone),
            forgotten,
        }
    }

    /// Whether all of a node's replicas are verified: each is in the ISR of a partition with a leader, or cannot be
    /// elected. The controller sends a broker no records until they reflect its restart.
    #[must_use]
    pub(crate) fn are_replicas_verified(&self, node: NodeId) -> bool {
        let mut records = self.topics.values().flat_map(|topic| &topic.partitions);
        records.all(|record| {
            !record.eligible.contains(&node) && (record.leader.is_some() || !record.isr.contains(&node))
        })
    }

    /// Whether a node's controlled shutdown is complete: it leads nothing that another ISR member could lead, and
    /// follows in an ISR only where the others are too few.
    #[must_use]
    pub(crate) fn is_shutdown_complete(&self, node: NodeId) -> bool {
        !self.topics().any(|topic| {
            topic.partitions.iter().any(|record| match record.leader {
                Some(leader) if leader == node => record.isr.iter().any(|other| *other != node),
                Some(_) => {
                    record.isr.contains(&node) && record.isr.len() as u32 > record.min_isr(&topic.settings)
                }
                None => false,
            })
        })
    }

    /// Live brokers.
    #[must_use]
    pub(crate) fn brokers(&self) -> &[BrokerInfo] {
        &self.brokers.live
    }

    /// Live and [fenced](super::fenced) brokers.
    pub(crate) fn registered_brokers(&self) -> RegisteredBrokers {
        self.brokers.clone()
    }

    /// Bytes per second that each broker may send to replicas outside the ISR; 0 leaves it to the broker's setting.
    #[must_use]
    pub(crate) fn throttle(&self) -> u64 {
        self.throttle
    }

    /// All topics.
    pub(crate) fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.values()
    }

    /// One topic.
    #[must_use]
    pub(crate) fn topic(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.topics.get(&id)
    }

    /// A live broker.
    #[must_use]
    pub(crate) fn broker(&self, node: Option<NodeId>) -> Option<&BrokerInfo> {
        self.brokers().iter().find(|broker| Some(broker.node) == node)
    }
}
