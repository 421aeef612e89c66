//! The wait before a tiered topic is deleted. Its leaders refuse records and upload those that they have, so a restore brings back all.
//!
//! Nothing of it is stored. If the controller or a single node ends meanwhile, the topic stays and the client repeats its request.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::topic::Topic;
use crate::settings::tier::ClosingId;
use crate::{Canary, TopicId};

/// How long a deletion waits while no leader uploads. That covers a failover or a restart.
pub(crate) const PATIENCE_MS: u64 = 15_000;

/// What a shard says about a closed topic, again and again until that is gone.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TailReport {
    pub(crate) closing: ClosingId,
    /// The partitions that have nothing left to upload.
    pub(crate) settled: Vec<u32>,
    pub(crate) is_uploading: bool,
}

#[derive(Debug)]
struct Closing {
    id: ClosingId,
    name: String,
    settled: BTreeSet<u32>,
    active_at_ms: u64,
    is_over: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Closings {
    topics: BTreeMap<TopicId, Closing>,
    last: ClosingId,
}

impl Closings {
    /// No other controller has this `term`.
    pub(crate) fn new(term: u64) -> Closings {
        Closings {
            topics: BTreeMap::new(),
            last: ClosingId { term, count: 0 },
        }
    }

    pub(crate) fn id(&self, topic: TopicId) -> Option<ClosingId> {
        Some(self.topics.get(&topic)?.id)
    }

    /// Closes a topic that is to be deleted, if it uploads. Returns whether its leaders must be told.
    pub(crate) fn close(&mut self, topic: &Topic, now_ms: u64) -> bool {
        let tier = topic.config.tier();
        let uploads = tier.is_enabled && !tier.is_copy_disabled && !Canary::DeletionSkipsUpload.is_on();
        if !uploads || self.topics.contains_key(&topic.id) {
            return false;
        }
        tracing::info!(
            topic = topic.name,
            "uploading the newest records of a topic before its deletion"
        );
        self.last.count += 1;
        let closing = Closing {
            id: self.last,
            name: topic.name.clone(),
            settled: BTreeSet::new(),
            active_at_ms: now_ms,
            is_over: false,
        };
        self.topics.insert(topic.id, closing);
        true
    }

    pub(crate) fn on_report(&mut self, topic: &Topic, report: &TailReport, now_ms: u64) {
        if let Some(closing) = self
            .topics
            .get_mut(&topic.id)
            .filter(|it| it.id == report.closing)
        {
            let exists = |index: &u32| (*index as usize) < topic.partitions.len();
            closing
                .settled
                .extend(report.settled.iter().copied().filter(exists));
            if report.is_uploading {
                closing.active_at_ms = now_ms;
            }
        }
    }

    /// Whether the topic's deletion must wait any longer.
    pub(crate) fn holds(&mut self, topic: &Topic, now_ms: u64) -> bool {
        let Some(closing) = self.topics.get_mut(&topic.id) else {
            return false;
        };
        let partitions = topic.partitions.len().saturating_sub(closing.settled.len());
        if partitions > 0 && !closing.is_over && closing.active_at_ms + PATIENCE_MS <= now_ms {
            tracing::warn!(
                topic = topic.name,
                partitions,
                "deleting a topic without its last upload, for a failing bucket, or a missing leader, replica or transaction coordinator; a restore may lack the newest records"
            );
            closing.is_over = true;
        }
        partitions > 0 && !closing.is_over
    }

    /// Ends the closings that no request waits for, by the id and name of their topics. Returns those topics.
    pub(crate) fn reopen_unless(&mut self, is_awaited: impl Fn(TopicId, &str) -> bool) -> Vec<TopicId> {
        let ended = self.topics.iter().filter(|(id, it)| !is_awaited(**id, &it.name));
        let ended = Vec::from_iter(ended.map(|(id, _)| *id));
        self.topics.retain(|id, _| !ended.contains(id));
        ended
    }
}
