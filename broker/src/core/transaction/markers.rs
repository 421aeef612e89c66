//! Delivers the markers of decided transactions, and repeats each until its partition has committed it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringfence_engine::types::{Now, PartitionId};

use super::entry::Entry;
use super::request::{NamedPartition, TransactionCall, TransactionRequest};
use crate::core::metadata_cache::MetadataCache;
use crate::protocol::native::transaction::{MarkerRequest, Stamp};

const RETRY_MS: u64 = 50;

/// One marker of one decision.
#[derive(Debug, Clone)]
pub(crate) struct Delivery {
    stamp: Stamp,
    partition: NamedPartition,
}

#[derive(Debug)]
struct Decision {
    id: String,
    request: MarkerRequest,
    missing: BTreeSet<NamedPartition>,
}

#[derive(Debug, Default)]
pub(super) struct Markers {
    decisions: BTreeMap<Stamp, Decision>,
    ready: Vec<Delivery>,
    /// With the time of the next attempt, in that order.
    retries: VecDeque<(u64, Delivery)>,
    /// The transactional ids whose markers are all committed.
    completed: Vec<String>,
}

impl Markers {
    /// The decision must be committed.
    pub(super) fn begin(&mut self, id: String, entry: &Entry, stamp: Stamp) {
        if entry.partitions.is_empty() {
            return self.completed.push(id);
        }
        let deliveries = entry.partitions.iter().cloned();
        self.ready
            .extend(deliveries.map(|partition| Delivery { stamp, partition }));
        let request = MarkerRequest {
            producer_id: entry.producer.id,
            producer_epoch: entry.producer.epoch,
            is_commit: entry.state.outcome() == Some(true),
            leader_epoch: 0,
            stamp,
        };
        let missing = entry.partitions.clone();
        self.decisions.insert(stamp, Decision { id, request, missing });
    }

    pub(super) fn next_wake(&self) -> Option<u64> {
        match self.ready.is_empty() && self.completed.is_empty() {
            true => self.retries.front().map(|(at, _)| *at),
            false => Some(0),
        }
    }

    /// The markers to send now. With `trusts_metadata`, a partition that this broker does not know is taken as deleted.
    pub(super) fn poll(
        &mut self,
        now: Now,
        metadata: &MetadataCache,
        trusts_metadata: bool,
    ) -> Vec<(Delivery, TransactionCall)> {
        let due = self.retries.partition_point(|(at, _)| *at <= now.mono);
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
            ..self.decisions.get(&delivery.stamp)?.request.clone()
        };
        Some(TransactionCall {
            partition,
            request: TransactionRequest::Marker(request),
        })
    }

    pub(super) fn settle(&mut self, now: Now, delivery: Delivery, is_written: bool) {
        let Some(decision) = self.decisions.get_mut(&delivery.stamp) else {
            return;
        };
        if !is_written {
            return self.retries.push_back((now.after_ms(RETRY_MS), delivery));
        }
        decision.missing.remove(&delivery.partition);
        if decision.missing.is_empty() {
            self.completed
                .extend(self.decisions.remove(&delivery.stamp).map(|it| it.id));
        }
    }

    pub(super) fn take_completed(&mut self) -> Vec<String> {
        std::mem::take(&mut self.completed)
    }
}
