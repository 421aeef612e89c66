//! Delivers the markers of decided transactions, and repeats each until its partition has committed it.
//!
//! A producer has at most two decisions here. A partition gets the second marker once it has committed the first.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringfence_protocol::native::transaction::{MarkerRequest, Stamp};

use super::entry::Decision;
use super::request::{NamedPartition, TransactionCall, TransactionRequest};
use crate::metadata_cache::MetadataCache;
use crate::{MonoTime, Now, PartitionId};

const RETRY_MS: u64 = 50;

/// A decision, by its producer id and stamp.
type Key = (i64, Stamp);

/// One marker of one decision.
#[derive(Debug, Clone)]
pub(crate) struct Delivery {
    key: Key,
    partition: NamedPartition,
    /// The leader epoch that its last attempt has named.
    leader_epoch: Option<u32>,
}

impl Delivery {
    /// Its partition, with the current leader epoch.
    fn target(&self, metadata: &MetadataCache) -> Option<(PartitionId, u32)> {
        let (name, index) = &self.partition;
        let partition = PartitionId {
            topic: metadata.named(name)?.id,
            index: index.cast_unsigned(),
        };
        Some((partition, metadata.partition(partition)?.leader_epoch))
    }
}

#[derive(Debug)]
struct Pending {
    id: String,
    request: MarkerRequest,
    missing: BTreeSet<NamedPartition>,
}

#[derive(Debug, Default)]
pub(super) struct Markers {
    decisions: BTreeMap<Key, Pending>,
    ready: Vec<Delivery>,
    /// With the time of the next attempt, in that order.
    retries: VecDeque<(MonoTime, Delivery)>,
    /// The transactional ids whose markers are all committed.
    completed: Vec<String>,
    /// A retry may have a new leader, which it goes to without a pause.
    has_news: bool,
}

impl Markers {
    /// The decision must be committed.
    pub(super) fn begin(&mut self, id: String, decision: Decision, stamp: Stamp) {
        let Decision {
            marker,
            partitions: missing,
        } = decision;
        let key = (marker.producer_id, stamp);
        let earlier = self.oldest(key.0).map(|(_, earlier)| &earlier.missing);
        let free = missing
            .iter()
            .filter(|at| earlier.is_none_or(|earlier| !earlier.contains(at)));
        let free: Vec<Delivery> = free
            .cloned()
            .map(|partition| Delivery {
                key,
                partition,
                leader_epoch: None,
            })
            .collect();
        self.ready.extend(free);
        let request = MarkerRequest { stamp, ..marker };
        self.decisions.insert(key, Pending { id, request, missing });
        self.complete(key.0);
    }

    fn of_producer(&self, producer_id: i64) -> impl Iterator<Item = (&Key, &Pending)> {
        let later = self.decisions.range((producer_id, Stamp::default())..);
        later.take_while(move |(key, _)| key.0 == producer_id)
    }

    fn oldest(&self, producer_id: i64) -> Option<(&Key, &Pending)> {
        self.of_producer(producer_id).next()
    }

    /// A producer's decisions complete in order.
    fn complete(&mut self, producer_id: i64) {
        while let Some((&key, _)) = self.oldest(producer_id).filter(|(_, it)| it.missing.is_empty()) {
            self.completed.extend(self.decisions.remove(&key).map(|it| it.id));
        }
    }

    pub(super) fn next_wake(&self) -> Option<MonoTime> {
        if self.ready.is_empty() && !self.has_news {
            self.retries.front().map(|(at, _)| *at)
        } else {
            Some(MonoTime::ZERO)
        }
    }

    pub(super) fn has_completed(&self) -> bool {
        !self.completed.is_empty()
    }

    /// The markers to send now. With `trusts_metadata`, a partition that this broker does not know is taken as deleted.
    pub(super) fn poll(
        &mut self,
        now: Now,
        metadata: &MetadataCache,
        trusts_metadata: bool,
    ) -> Vec<(Delivery, TransactionCall)> {
        let due = self.retries.partition_point(|(at, _)| *at <= now.instant());
        self.ready
            .extend(self.retries.drain(..due).map(|(_, delivery)| delivery));
        if std::mem::take(&mut self.has_news) {
            let has_moved =
                |(_, it): &(_, Delivery)| it.target(metadata).map(|(_, epoch)| epoch) > it.leader_epoch;
            let (moved, waiting): (VecDeque<_>, _) = self.retries.drain(..).partition(has_moved);
            self.ready.extend(moved.into_iter().map(|(_, delivery)| delivery));
            self.retries = waiting;
        }
        let mut calls = Vec::new();
        for mut delivery in std::mem::take(&mut self.ready) {
            delivery.leader_epoch = delivery.target(metadata).map(|(_, epoch)| epoch);
            match self.call(metadata, &delivery) {
                Some(call) => calls.push((delivery, call)),
                None => self.settle(now, delivery, trusts_metadata),
            }
        }
        calls
    }

    fn call(&self, metadata: &MetadataCache, delivery: &Delivery) -> Option<TransactionCall> {
        let (partition, leader_epoch) = delivery.target(metadata)?;
        let request = MarkerRequest {
            leader_epoch: leader_epoch.cast_signed(),
            ..self.decisions.get(&delivery.key)?.request.clone()
        };
        Some(TransactionCall {
            partition,
            request: TransactionRequest::Marker(request),
        })
    }

    /// Leaders may have changed.
    pub(super) fn on_metadata(&mut self) {
        self.has_news = !self.retries.is_empty();
    }

    pub(super) fn settle(&mut self, now: Now, delivery: Delivery, is_written: bool) {
        let Some(decision) = self.decisions.get_mut(&delivery.key) else {
            return;
        };
        if !is_written {
            self.has_news = true;
            return self
                .retries
                .push_back((now.instant().after_ms(RETRY_MS), delivery));
        }
        decision.missing.remove(&delivery.partition);
        let (producer_id, _) = delivery.key;
        let next = self
            .of_producer(producer_id)
            .find(|(_, it)| it.missing.contains(&delivery.partition));
        let next = next.map(|(&key, _)| Delivery { key, ..delivery });
        self.ready.extend(next);
        self.complete(producer_id);
    }

    /// The decisions of a transactional id that have begun here and were not taken as completed.
    #[cfg(any(test, feature = "sim"))]
    pub(super) fn decisions_of(&self, id: &str) -> usize {
        let ids = self.decisions.values().map(|it| &it.id).chain(&self.completed);
        ids.filter(|other| *other == id).count()
    }

    pub(super) fn take_completed(&mut self) -> Vec<String> {
        std::mem::take(&mut self.completed)
    }
}
