//! EpochEnd and ListOffsets on the owning shard.

use ringfence_engine::error::ReadError;
use ringfence_engine::formats::epochs::EpochOf;
use ringfence_engine::store::{Store, Unread};
use ringfence_protocol::native::{
    EpochEnd, EpochLookup, Isolation, OffsetFound, OffsetLookup, TIMESTAMP_EARLIEST, TIMESTAMP_LATEST,
    TIMESTAMP_NEWEST, TIMESTAMP_RETAINED,
};

use super::epochs::EpochLookupWaiter;
use super::partition::Partition;
use super::partitions::Partitions;
use super::retained::Retained;
use super::shutdown::RunState;
use super::{Shard, StoreCall, Task};
use crate::listener::call::CallRef;
use crate::mailbox::step::Outbox;
use crate::tier::{EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, LATEST_TIERED, Miss};
use crate::work::WorkResult;
use crate::{Canary, LeaderEpoch, Now, Offset, PartitionId, WireError};

/// How often, and for how long, a committed lookup checks on the markers that it waits for.
const MARKER_POLL_MS: u64 = 1;
const MARKER_WAIT_MS: u64 = 1_000;
/// The same for a lookup that waits for the bucket.
const BUCKET_POLL_MS: u64 = 5;
const BUCKET_WAIT_MS: u64 = 10_000;

/// The offset lookups of one ListOffsets request.
#[derive(Debug)]
pub(super) struct LookupTask {
    call: CallRef,
    /// Parts without a result.
    left: usize,
    /// (index in the request, result).
    parts: Vec<(u32, OffsetFound)>,
    /// Committed lookups wait until the last stable offset has reached what readers could see when they arrived. So a
    /// result is neither behind a reader, nor lost in a failover.
    deferred: Vec<(u32, OffsetLookup, Option<Offset>)>,
    began: Now,
    /// By part, for those that start over.
    lookups: Vec<OffsetLookup>,
    isolation: Isolation,
    /// The parts that wait for the bucket.
    remote: Vec<u32>,
}

/// Where a log starts does not depend on its transactions.
fn isolation_of(lookup: &OffsetLookup, requested: Isolation) -> Isolation {
    match lookup.timestamp {
        TIMESTAMP_EARLIEST | EARLIEST_LOCAL => Isolation::Uncommitted,
        _ => requested,
    }
}

/// Uploaded records leave the disk only once the new start is synced. Until then, a crash would take that start back.
fn earliest_local(store: &Store, id: PartitionId, log_start: Offset) -> Offset {
    match (store.remote_span(id), store.durable_log_start(id)) {
        (Some(span), Some(synced)) => synced.max(span.start).min(log_start),
        _ => log_start,
    }
}

impl Shard {
    pub(super) fn look_up_epoch_ends(
        &mut self,
        now: Now,
        call: CallRef,
        lookups: Vec<(u32, EpochLookup)>,
        failed: Vec<(PartitionId, WireError)>,
        out: &mut Outbox,
    ) {
        let is_unread = |lookup: &EpochLookup| {
            let partition = lookup.partition;
            self.leading(partition, lookup.current).is_ok()
                && self.store.end_offset_for(partition, lookup.epoch).is_err()
                && !failed.iter().any(|(id, _)| *id == partition)
        };
        let unread = lookups.iter().find(|(_, lookup)| is_unread(lookup));
        if let Some(EpochLookup { partition, epoch, .. }) = unread.map(|(_, lookup)| lookup.clone()) {
            let waiter = EpochLookupWaiter::Client {
                call,
                lookups,
                failed,
            };
            self.read_epochs(now, partition, EpochOf::End(epoch), waiter, out);
            return;
        }
        let responses = lookups
            .into_iter()
            .map(|(index, lookup)| {
                let partition = lookup.partition;
                let why = failed.iter().find(|(id, _)| *id == partition);
                let why = why.map_or(WireError::StorageError, |(_, error)| *error);
                let found = self.leading(partition, lookup.current).and_then(|_| {
                    let end = self.store.end_offset_for(partition, lookup.epoch);
                    end.map(|local| self.tier.epoch_end(partition, lookup.epoch).or(local))
                        .map_err(|Unread| why)
                });
                let response = EpochEnd {
                    partition,
                    error: found.as_ref().err().copied(),
                    epoch: found.ok().flatten().map(|(epoch, _)| epoch),
                    end: found.ok().flatten().map(|(_, end)| end),
                };
                (index, response)
            })
            .collect();
        self.finish(now, call, WorkResult::EpochEnd(responses), out);
    }

    pub(super) fn begin_lookup(
        &mut self,
        now: Now,
        call: CallRef,
        isolation: Isolation,
        lookups: Vec<(u32, OffsetLookup)>,
        out: &mut Outbox,
    ) {
        let parts = lookups
            .iter()
            .map(|(index, lookup)| {
                let blank = OffsetFound {
                    partition: lookup.partition,
                    error: None,
                    timestamp: -1,
                    offset: None,
                    epoch: None,
                };
                (*index, blank)
            })
            .collect();
        let left = lookups.len();
        let all = lookups.iter().map(|(_, it)| it.clone()).collect();
        let (deferred, ready): (Vec<_>, Vec<_>) = (0u32..)
            .zip(lookups)
            .partition(|(_, (_, lookup))| isolation_of(lookup, isolation) == Isolation::Committed);
        let deferred = deferred.into_iter().map(|(part, (_, lookup))| {
            let at = lookup.partition;
            (
                part,
                lookup,
                led_high_watermark(&self.partitions, at).and_then(|end| self.store.readable_offset(at, end)),
            )
        });
        let task = LookupTask {
            call,
            left,
            parts,
            deferred: deferred.collect(),
            began: now,
            lookups: all,
            isolation,
            remote: Vec::new(),
        };
        let key = self.tasks.insert(Task::Lookup(task));
        for (part, (_, lookup)) in ready {
            self.begin_part_lookup(now, (key, part), Isolation::Uncommitted, &lookup, out);
        }
        self.resume_lookups(now, key, out);
    }

    pub(super) fn resume_lookups(&mut self, now: Now, key: u64, out: &mut Outbox) {
        let Some(Task::Lookup(task)) = self.tasks.get_mut(key) else {
            return;
        };
        let (deadline, remote) = (
            task.began.instant().after_ms(MARKER_WAIT_MS),
            std::mem::take(&mut task.remote),
        );
        for (part, lookup, readable) in std::mem::take(&mut task.deferred) {
            if committed_end(&self.store, &self.partitions, lookup.partition)
                .is_none_or(|end| Some(end) >= readable)
            {
                self.begin_part_lookup(now, (key, part), Isolation::Committed, &lookup, out);
            } else if deadline <= now.instant() {
                self.settle_lookup(now, key, part, Err(WireError::OffsetNotAvailable), None, out);
            } else if let Some(Task::Lookup(task)) = self.tasks.get_mut(key) {
                task.deferred.push((part, lookup, readable));
                self.deadlines
                    .insert((now.instant().after_ms(MARKER_POLL_MS), key));
            }
        }
        for part in remote {
            self.repeat_lookup(now, (key, part), out);
        }
    }

    fn repeat_lookup(&mut self, now: Now, (key, part): (u64, u32), out: &mut Outbox) {
        if let Some(Task::Lookup(task)) = self.tasks.get(key) {
            let lookup = task.lookups[part as usize].clone();
            self.begin_part_lookup(
                now,
                (key, part),
                isolation_of(&lookup, task.isolation),
                &lookup,
                out,
            );
        }
    }

    fn await_bucket(&mut self, now: Now, (key, part): (u64, u32), miss: Miss, out: &mut Outbox) {
        match self.tasks.get_mut(key) {
            Some(Task::Lookup(task))
                if miss == Miss::Pending
                    && now.instant() < task.began.instant().after_ms(BUCKET_WAIT_MS)
                    && self.run_state == RunState::Running =>
            {
                task.remote.push(part);
                self.deadlines
                    .insert((now.instant().after_ms(BUCKET_POLL_MS), key));
            }
            _ => self.settle_lookup(now, key, part, Err(WireError::StorageError), None, out),
        }
    }

    /// Whether the bucket may have a better result than the local log, which began at `searched`. Adapts the lookup to find it.
    fn is_superseded(
        &mut self,
        now: Now,
        (key, part): (u64, u32),
        searched: Offset,
        found: Option<i64>,
    ) -> Result<bool, Miss> {
        let Some(Task::Lookup(task)) = self.tasks.get_mut(key) else {
            return Ok(false);
        };
        let OffsetLookup {
            partition, timestamp, ..
        } = &mut task.lookups[part as usize];
        if self
            .store
            .view(*partition)
            .is_some_and(|view| view.log_start != searched)
        {
            return Ok(true);
        }
        if *timestamp != TIMESTAMP_NEWEST {
            return Ok(false);
        }
        let newest = self
            .tier
            .history(now, &self.store, *partition, searched)
            .max_timestamp(found)?;
        *timestamp = newest.unwrap_or(*timestamp);
        Ok(newest.is_some())
    }

    fn begin_part_lookup(
        &mut self,
        now: Now,
        (task, part): (u64, u32),
        isolation: Isolation,
        lookup: &OffsetLookup,
        out: &mut Outbox,
    ) {
        let id = lookup.partition;
        let timestamp = match lookup.timestamp {
            TIMESTAMP_RETAINED => self.retained(now, id).since(self.store.wall_time(now).earliest()),
            timestamp => timestamp,
        };
        let known = self.leading(id, lookup.current).and_then(|state| {
            let leader = state.leader().ok_or(WireError::LeaderNotAvailable)?;
            let view = self.store.view(id).ok_or(WireError::UnknownTopicOrPartition)?;
            if timestamp == TIMESTAMP_LATEST && !leader.is_high_watermark_current() {
                return Err(WireError::OffsetNotAvailable);
            }
            let end = match isolation {
                Isolation::Committed => {
                    committed_end(&self.store, &self.partitions, id).ok_or(WireError::OffsetNotAvailable)?
                }
                _ => leader.high_watermark(),
            };
            Ok((leader.epoch(), end, view.log_start))
        });
        match known {
            Err(error) => self.settle_lookup(now, task, part, Err(error), None, out),
            Ok((epoch, end, log_start)) => {
                if self.partitions.get(&id).is_some_and(Partition::is_tiered) {
                    match self
                        .tier
                        .history(now, &self.store, id, log_start)
                        .look_up(timestamp)
                    {
                        Ok(None) => {}
                        Ok(found) => return self.settle_lookup(now, task, part, Ok(found), Some(epoch), out),
                        Err(miss) => return self.await_bucket(now, (task, part), miss, out),
                    }
                }
                let at_once = match timestamp {
                    TIMESTAMP_LATEST => Some(end),
                    TIMESTAMP_EARLIEST => Some(log_start),
                    EARLIEST_LOCAL => Some(earliest_local(&self.store, id, log_start)),
                    _ => None,
                };
                if let Some(offset) = at_once {
                    self.settle_lookup(now, task, part, Ok(Some((offset, -1))), Some(epoch), out);
                    return;
                }
                let token = self.store_calls.insert(StoreCall::Time {
                    task,
                    part,
                    log_start,
                });
                let (store, disk) = (&mut self.store, &mut out.disk);
                match timestamp {
                    TIMESTAMP_NEWEST => store.offset_of_max_timestamp(now, token, id, end, disk),
                    // Nothing is in the bucket. A time after everything gives no offset, and no error.
                    LATEST_TIERED | EARLIEST_PENDING_UPLOAD => {
                        store.offset_for_time(now, token, id, i64::MAX, end, disk);
                    }
                    timestamp => store.offset_for_time(now, token, id, timestamp, end, disk),
                }
            }
        }
    }

    pub(super) fn on_time_found(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        result: Result<Option<(Offset, i64)>, ReadError>,
        out: &mut Outbox,
    ) {
        let Some(StoreCall::Time {
            task,
            part,
            log_start,
        }) = self.store_calls.remove(token)
        else {
            return;
        };
        // After an error, only a moved start calls for another search.
        let found = result
            .as_ref()
            .map_or(Some(i64::MAX), |it| it.map(|(_, timestamp)| timestamp));
        if self.partitions.get(&partition).is_some_and(Partition::is_tiered) {
            match self.is_superseded(now, (task, part), log_start, found) {
                Ok(false) => {}
                Ok(true) => return self.repeat_lookup(now, (task, part), out),
                Err(miss) => return self.await_bucket(now, (task, part), miss, out),
            }
        }
        let leader = self.partitions.get(&partition).and_then(|state| state.leader());
        let epoch = leader.map(|leader| leader.epoch());
        let result = match result {
            // The record may exist but not yet be known as committed.
            Ok(None) if leader.is_some_and(|leader| !leader.is_high_watermark_current()) => {
                Err(WireError::OffsetNotAvailable)
            }
            Ok(found) => Ok(found),
            Err(error) => Err(WireError::from(&error)),
        };
        self.settle_lookup(now, task, part, result, epoch, out);
    }

    fn retained(&self, now: Now, at: PartitionId) -> Retained {
        Retained::of(
            now,
            self.metadata.topic(at.topic).map(|it| &**it),
            &self.store,
            &self.tier,
        )
    }

    /// `young` is the first record that is young enough, if there is one.
    fn first_retained(&self, now: Now, at: PartitionId, young: Option<Offset>) -> Option<Offset> {
        let by_age = young.or(led_high_watermark(&self.partitions, at));
        by_age.max(self.retained(now, at).by_size(at, &self.store, &self.tier))
    }

    fn settle_lookup(
        &mut self,
        now: Now,
        key: u64,
        part: u32,
        mut result: Result<Option<(Offset, i64)>, WireError>,
        epoch: Option<LeaderEpoch>,
        out: &mut Outbox,
    ) {
        if let (Some(Task::Lookup(task)), Ok(found)) = (self.tasks.get(key), &mut result)
            && let Some(lookup) = task.lookups.get(part as usize)
            && lookup.timestamp == TIMESTAMP_RETAINED
        {
            let young = found.map(|(offset, _)| offset);
            *found = self
                .first_retained(now, lookup.partition, young)
                .map(|it| (it, -1));
        }
        let Some(Task::Lookup(task)) = self.tasks.get_mut(key) else {
            return;
        };
        let Some((_, response)) = task.parts.get_mut(part as usize) else {
            return;
        };
        response.error = result.err();
        response.offset = result.ok().flatten().map(|(offset, _)| offset);
        let own = response.offset.and_then(|offset| {
            self.tier
                .epoch_at(response.partition, offset)
                .or(self.store.epoch_at(response.partition, offset))
        });
        response.timestamp = result.ok().flatten().map_or(-1, |(_, timestamp)| timestamp);
        response.epoch = own.or(epoch);
        task.left -= 1;
        if task.left == 0
            && let Some(Task::Lookup(task)) = self.tasks.remove(key)
        {
            self.finish(now, task.call, WorkResult::ListOffsets(task.parts), out);
        }
    }
}

fn led_high_watermark(partitions: &Partitions, at: PartitionId) -> Option<Offset> {
    Some(partitions.get(&at)?.leader()?.high_watermark())
}

fn committed_end(store: &Store, partitions: &Partitions, at: PartitionId) -> Option<Offset> {
    if Canary::LookupPassesUncommittedMarker.is_on() {
        store.readable_offset(at, led_high_watermark(partitions, at)?)
    } else {
        store.stable_offset(at, led_high_watermark(partitions, at)?)
    }
}
