//! Reports log ends to the controller, for an election by log comparison.

use ringfence_engine::formats::epochs::EpochOf;
use ringfence_engine::store::{Store, Unread};

use super::epochs::EpochLookupWaiter;
use super::partition::{Partition, Role};
use super::partitions::Partitions;
use super::{Shard, StoreCall};
use crate::host::drives::ShardKind;
use crate::mailbox::control::ShardEvent;
use crate::mailbox::step::Outbox;
use crate::metadata::records::PartitionRecord;
use crate::metadata_cache::MetadataCache;
use crate::wire::{LogPosition, LogReport, LogRequest, RemoteStart};
use crate::{LeaderEpoch, Now, Offset, PartitionId};

/// Ends of earlier epochs in one heartbeat, over all partitions: well within the control port's frame limit.
const MAX_EPOCH_ENDS: usize = 100_000;

/// The log start, the ends of up to `depth` epochs before `last_epoch`, and the log end.
///
/// `None` while the log has unsynced changes, which could be lost before the election ends; the controller asks again.
fn positions(
    store: &Store,
    id: PartitionId,
    last_epoch: Option<LeaderEpoch>,
    depth: usize,
    deferred_start: Offset,
) -> Option<Vec<LogPosition>> {
    let view = store.view(id).filter(|view| {
        view.durable_end >= view.log_end && store.durable_log_start(id) >= Some(view.log_start)
    })?;
    let start = view.log_start.max(deferred_start);
    let previous = |(epoch, _): &LogPosition| {
        let before = LeaderEpoch((*epoch)?.0.checked_sub(1)?);
        let (epoch, end) = store.end_offset_for(id, before).ok()??;
        (end > start).then_some((Some(epoch), end))
    };
    let ends = std::iter::successors(Some((last_epoch, view.log_end)), previous);
    let mut positions: Vec<_> = ends.take(depth + 1).chain([(None, start)]).collect();
    positions.reverse();
    Some(positions)
}

impl Shard {
    pub(super) fn on_log_ends_request(&mut self, now: Now, requests: &[LogRequest], out: &mut Outbox) {
        if self.kind != ShardKind::Owner {
            return;
        }
        for request in requests {
            if !is_leaderless(&self.partitions, request.partition) {
                continue;
            }
            if let Some(start) = request.remote_start {
                self.adopt_remote_start(now, request.partition, start, out);
            }
            if let Some(start) = request.start {
                self.adopt_start(now, request.partition, start, out);
            }
        }
        self.report_log_ends(
            now,
            &requests.iter().map(|it| it.partition).collect::<Vec<_>>(),
            out,
        );
    }

    /// Raises the log start of a replica that is about to be elected. Another replica has that start, so all below it is committed.
    fn adopt_start(&mut self, now: Now, id: PartitionId, start: Offset, out: &mut Outbox) {
        if self.store.view(id).is_some_and(|view| view.log_start < start) {
            self.store.set_high_watermark(id, start);
            // These records have only left another disk, and go from this one once the manifest shows them.
            if let Some(state) = self.partitions.get_mut(&id).filter(|it| it.is_tiered())
                && self.store.view(id).is_some_and(|view| start <= view.log_end)
            {
                state.tier.deferred_start = start;
                return;
            }
            let token = self.store_calls.insert(StoreCall::AdoptStart);
            self.store.set_log_start(now, token, id, start, &mut out.disk);
        }
    }

    /// Deletes the records of a tiered log that another replica has deleted.
    fn adopt_remote_start(&mut self, now: Now, id: PartitionId, start: RemoteStart, out: &mut Outbox) {
        let span = self
            .store
            .remote_span(id)
            .filter(|it| it.generation == start.generation);
        let Some(mut span) = span.filter(|it| it.start < start.offset) else {
            return;
        };
        span.delete_below(start.offset);
        // The controller sees from the report if the store has refused it.
        if self.store.set_remote_span(now, id, span).is_ok()
            && let Some(state) = self.partitions.get_mut(&id)
        {
            state.pending += 1;
            self.store.set_high_watermark(id, start.offset);
            let token = self.store_calls.insert(StoreCall::AdoptRemoteStart);
            self.store
                .set_log_start(now, token, id, start.offset, &mut out.disk);
        }
    }

    /// Reports the replicas' log ends and epochs to the controller, for an election by log comparison.
    pub(super) fn report_log_ends(&mut self, now: Now, partitions: &[PartitionId], out: &mut Outbox) {
        let mut ends = Vec::new();
        let depth = MAX_EPOCH_ENDS / partitions.len().max(1);
        let (me, shards) = (self.id, self.metadata.node().shards);
        for id in partitions.iter().filter(|id| id.shard(shards) == me) {
            match self.store.last_record_epoch(*id) {
                Ok(epoch) => ends.extend(log_report(
                    &self.metadata,
                    &self.store,
                    &self.partitions,
                    *id,
                    epoch,
                    depth,
                )),
                Err(Unread) => {
                    self.read_epochs(now, *id, EpochOf::LastRecord, EpochLookupWaiter::Controller, out);
                }
            }
        }
        if !ends.is_empty() {
            out.send_event(ShardEvent::LogEnds(ends));
        }
    }

    /// Reports a log end after the epoch of its last record was read. An unreadable epoch is reported as none, which
    /// ranks the replica last.
    pub(super) fn on_end_read(&self, id: PartitionId, out: &mut Outbox) {
        let epoch = self.store.last_record_epoch(id).ok().flatten();
        if let Some(report) = log_report(&self.metadata, &self.store, &self.partitions, id, epoch, 0) {
            out.send_event(ShardEvent::LogEnds(vec![report]));
        }
    }
}

fn is_leaderless(partitions: &Partitions, id: PartitionId) -> bool {
    let following = partitions
        .get(&id)
        .filter(|state| state.role() == Role::Following);
    following
        .and_then(Partition::follower)
        .is_some_and(|it| it.leader().is_none())
}

fn log_report(
    metadata: &MetadataCache,
    store: &Store,
    partitions: &Partitions,
    id: PartitionId,
    last_epoch: Option<LeaderEpoch>,
    depth: usize,
) -> Option<LogReport> {
    let has_voters = metadata.partition(id).is_some_and(PartitionRecord::has_voters);
    let follower = partitions.get(&id).and_then(Partition::follower);
    let span = store.remote_span(id);
    // A span is durable only once the command that follows it is.
    if span.is_some() && partitions.get(&id).is_some_and(|it| it.pending > 0) {
        return None;
    }
    Some(LogReport {
        remote_start: span.map(|it| RemoteStart {
            generation: it.generation,
            offset: it.start,
            is_inherited: it.is_start_inherited,
        }),
        partition: id,
        positions: positions(
            store,
            id,
            last_epoch,
            depth,
            partitions.get(&id).map_or(Offset(0), |it| it.tier.deferred_start),
        )?,
        accepted: store.accepted_epoch(id).unwrap_or_default(),
        fenced_in: follower
            .filter(|it| has_voters && it.leader().is_none())
            .map(|it| it.epoch()),
    })
}
