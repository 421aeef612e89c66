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
            .map(|partition| Delivery { key, partition })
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
        match self.ready.is_empty() && self.completed.is_empty() {
            true => self.retries.front().map(|(at, _)| *at),
            false => Some(MonoTime::ZERO),
        }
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
        let mut calls = Vec::new();
        for delivery in std::mem::take(&mut self.ready) {
            match self.call(metadata, &delivery) {
                Some(call) => calls.push((delivery, call)),
                None => self.settle(now, delivery, trusts_metadata),
            }
        }
        calls
    }

    fn call(&self, metadata: &MetadataCache, delivery: &Delivery) -> Option<TransactionCall> {
        let (name, index) = &delivery.partition;
        let partition = PartitionId {
            topic: metadata.named(name)?.id,
            index: index.cast_unsigned(),
        };
        let request = MarkerRequest {
            leader_epoch: metadata.partition(partition)?.leader_epoch.cast_signed(),
            ..self.decisions.get(&delivery.key)?.request.clone()
        };
        Some(TransactionCall {
            partition,
            request: TransactionRequest::Marker(request),
        })
    }

    pub(super) fn settle(&mut self, now: Now, delivery: Delivery, is_written: bool) {
        let Some(decision) = self.decisions.get_mut(&delivery.key) else {
            return;
        };
        if !is_written {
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
