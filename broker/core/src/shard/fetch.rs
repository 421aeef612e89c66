//! Consumer fetches on the owning shard: read, park until `min_bytes` or the deadline is reached, respond. Follower
//! fetches are in [`super::follower_session`], which shares [`FetchPart`].

mod part;
mod slices;
mod source;
mod task;
mod waiters;

use std::collections::{BTreeSet, VecDeque};

use ringfence_engine::error::ReadError;
use ringfence_engine::formats::epochs::EpochOf;
use ringfence_engine::store::ReadBytes;
use ringfence_protocol::native::FetchPartition;

use super::epochs::EpochLookupWaiter;
use super::partitions::Slot;
use super::session::Authority;
use super::{Shard, StoreCall};
use crate::limits::tuning::Threshold;
use crate::listener::call::CallRef;
use crate::mailbox::step::Outbox;
use crate::tier::Outcome;
use crate::util::table::{Map, Table};
use crate::work::WorkDone;
use crate::{MonoTime, Now, Offset, PartitionId, WireError};
pub(super) use part::{FetchPart, expected_bytes};
use slices::Step;
use source::Source;
pub(super) use task::FetchTask;
use task::Shared;
use waiters::{Waiter, Waiters};

/// Minimum interval between the scrubs that read errors trigger on a partition.
const MIN_SCRUB_INTERVAL_MS: i64 = 60_000;

/// What a fetch has had to wait for. One that completes at once is never indexed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    New,
    /// Indexed by call and by deadline.
    Reading,
    /// Also indexed by partition.
    Parked,
    /// It has a [`Step`] in the queue. A pass over its parts is stale if a read has ended since it began.
    Sliced {
        is_stale: bool,
    },
}

/// The consumer fetches of a shard. A method that completes one returns its result.
#[derive(Debug, Default)]
pub(super) struct Fetches {
    tasks: Table<(Stage, FetchTask)>,
    by_call: Map<CallRef, u64>,
    /// (deadline, key).
    deadlines: BTreeSet<(MonoTime, u64)>,
    waiters: Waiters,
    /// Fetches with many partitions take turns.
    sliced: VecDeque<(u64, Step)>,
    shared: Shared,
}

impl Fetches {
    pub(super) fn is_empty(&self) -> bool {
        self.tasks.len() == 0 && !self.has_slices()
    }

    pub(super) fn has_slices(&self) -> bool {
        !self.sliced.is_empty()
    }

    pub(super) fn calls(&self) -> Vec<CallRef> {
        self.by_call.keys().copied().collect()
    }

    pub(super) fn next_wake(&self) -> Option<MonoTime> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Wakes the fetches that are parked on a partition.
    #[inline]
    pub(super) fn wake(&mut self, slot: Slot) {
        self.waiters.wake(slot);
    }

    pub(super) fn has_woken(&self) -> bool {
        self.waiters.has_woken()
    }

    fn begin(
        &mut self,
        source: &mut Source<'_>,
        mut task: FetchTask,
        parts: Vec<(u32, FetchPartition)>,
    ) -> Option<WorkDone> {
        if source.tuning.is_crossed(Threshold::FetchPartitions, parts.len()) {
            self.begin_sliced(source, task, parts);
            return None;
        }
        if let Err(unread) = task.open(source, &mut self.shared, &parts) {
            await_epochs(source, task, parts, unread);
            return None;
        }
        let key = self.tasks.insert((Stage::New, task));
        self.advance(source, key)
    }

    /// Resumes a fetch that waited for old epochs. It is not parked again.
    pub(super) fn resume(
        &mut self,
        source: &mut Source<'_>,
        mut task: FetchTask,
        parts: Vec<(u32, FetchPartition)>,
        result: Result<(), WireError>,
    ) -> Option<WorkDone> {
        task.stop_waiting();
        match result {
            Ok(()) => self.begin(source, task, parts),
            Err(error) => Some(task.refuse(source, &parts, error)),
        }
    }

    /// Reads the woken parts until a fetch completes.
    pub(super) fn serve_woken(&mut self, source: &mut Source<'_>) -> Option<WorkDone> {
        loop {
            let (key, at) = self.waiters.next_woken()?;
            if let Some((_, task)) = self.tasks.get_mut(key) {
                task.read_changed(source, &mut self.shared, key, at);
                // One sync often commits batches of many partitions, and the response takes them all.
                if task.is_complete(source.authority.now) {
                    return self.advance(source, key);
                }
            }
        }
    }

    /// Ends the wait of the fetch with the earliest deadline.
    pub(super) fn expire_first(&mut self, source: &mut Source<'_>) -> Option<WorkDone> {
        let (_, key) = self.deadlines.pop_first()?;
        self.stop_waiting(source, key)
    }

    /// Ends the earliest wait that has not ended yet. This bounds memory without rejecting the newest request.
    fn evict(&mut self, source: &mut Source<'_>) -> Option<WorkDone> {
        let mut keys = self.deadlines.iter().map(|(_, key)| *key);
        let key = keys.find(|key| self.tasks.get(*key).is_some_and(|(_, task)| task.may_wait()))?;
        self.stop_waiting(source, key)
    }

    fn stop_waiting(&mut self, source: &mut Source<'_>, key: u64) -> Option<WorkDone> {
        self.tasks.get_mut(key)?.1.stop_waiting();
        self.advance(source, key)
    }

    fn on_read(
        &mut self,
        source: &mut Source<'_>,
        (key, at): Waiter,
        result: Result<ReadBytes, WireError>,
    ) -> Option<WorkDone> {
        let (stage, task) = self.tasks.get_mut(key)?;
        task.on_read(source, &mut self.shared, at, result);
        if let Stage::Sliced { is_stale } = stage {
            *is_stale = true;
        }
        // Advancing checks all parts, so do it only after the last read completes.
        if task.is_reading() { None } else { self.advance(source, key) }
    }

    /// Reads all parts, then responds or waits.
    fn advance(&mut self, source: &mut Source<'_>, key: u64) -> Option<WorkDone> {
        let (stage, task) = self.tasks.get_mut(key)?;
        if matches!(stage, Stage::Sliced { .. }) {
            return None;
        }
        if source.tuning.is_crossed(Threshold::FetchPartitions, task.width()) {
            *stage = Stage::Sliced { is_stale: false };
            self.sliced.push_back((key, Step::READ_AGAIN));
            return None;
        }
        task.read(source, &mut self.shared, key, 0..task.width());
        if task.is_complete(source.authority.now) {
            return self.finish(source, key);
        }
        if *stage == Stage::New {
            *stage = Stage::Reading;
            self.by_call.insert(task.call, key);
            self.deadlines.insert((task.deadline, key));
        }
        if *stage == Stage::Reading && !task.is_reading() {
            *stage = Stage::Parked;
            source.stats.parked_fetches.add(1);
            for (at, slot) in task.slots(0..task.width()) {
                self.waiters.add(slot, (key, at));
            }
        }
        None
    }

    fn finish(&mut self, source: &Source<'_>, key: u64) -> Option<WorkDone> {
        let (stage, mut task) = self.tasks.remove(key)?;
        if stage != Stage::New {
            self.by_call.remove(&task.call);
            self.deadlines.remove(&(task.deadline, key));
        }
        if stage == Stage::Parked {
            source.stats.parked_fetches.sub(1);
            for (_, slot) in task.slots(0..task.width()) {
                self.waiters.leave(slot, |key| self.tasks.get(key).is_some());
            }
        }
        let results = task.results(source, 0..task.width());
        Some(task.finish(&mut self.shared, results))
    }
}

#[cold]
fn await_epochs(
    source: &mut Source<'_>,
    task: FetchTask,
    parts: Vec<(u32, FetchPartition)>,
    (id, of): (PartitionId, EpochOf),
) {
    let task = Box::new(task);
    let token = source
        .store_calls
        .insert(StoreCall::Epochs(EpochLookupWaiter::Consumer { task, parts }));
    source
        .store
        .read_epochs(source.authority.now, token, id, of, source.disk);
}

#[cfg(test)]
impl Fetches {
    pub(super) fn waiters(&self) -> usize {
        self.waiters.count()
    }

    pub(super) fn set_bytes(&mut self, bytes: usize) {
        self.shared.bytes = bytes;
    }

    pub(super) fn holds_nothing(&self) -> bool {
        self.sliced.len()
            + self.tasks.len()
            + self.by_call.len()
            + self.deadlines.len()
            + self.waiters()
            + self.shared.bytes
            == 0
    }
}

impl Shard {
    /// Calls the fetches, and sends the result of the one that completes.
    pub(super) fn with_fetches(
        &mut self,
        now: Now,
        out: &mut Outbox,
        call: impl FnOnce(&mut Fetches, &mut Source<'_>) -> Option<WorkDone>,
    ) {
        let mut source = Source {
            authority: Authority {
                now,
                session_expires_at: self.session_expires_at,
                metadata: &self.metadata,
                followers: &self.follower_sessions,
            },
            partitions: &self.partitions,
            store: &mut self.store,
            store_calls: &mut self.store_calls,
            disk: &mut out.disk,
            tier: &mut self.tier,
            stats: &self.stats,
            max_bytes: self.limits.max_shard_bytes,
            tuning: self.metadata.tuning(),
        };
        if let Some(done) = call(&mut self.fetches, &mut source) {
            self.finish(now, done.call, done.result, out);
        }
    }

    pub(super) fn begin_fetch(
        &mut self,
        now: Now,
        task: FetchTask,
        parts: Vec<(u32, FetchPartition)>,
        out: &mut Outbox,
    ) {
        self.with_fetches(now, out, |fetches, source| fetches.begin(source, task, parts));
        if self.fetches.tasks.len() > self.limits.max_fetches {
            self.with_fetches(now, out, Fetches::evict);
        }
    }

    pub(super) fn complete_fetch_now(&mut self, now: Now, call: CallRef, out: &mut Outbox) {
        if !self.parking.is_empty() {
            self.parking.hurry(call);
        }
        if let Some(key) = self.fetches.by_call.get(&call).copied() {
            self.with_fetches(now, out, |fetches, source| fetches.stop_waiting(source, key));
        }
    }

    pub fn hold_reads(&mut self, id: PartitionId, from: Offset) {
        self.fetches.shared.held.insert(id, from);
    }

    pub fn release_reads(&mut self, id: PartitionId) {
        if let Some(state) = self.fetches.shared.held.remove(&id).and(self.partitions.get(&id)) {
            self.wake(state.slot());
        }
    }

    pub(super) fn on_read(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        result: Result<ReadBytes, ReadError>,
        out: &mut Outbox,
    ) {
        if let Err(ReadError::Disk(_)) = result {
            // Scrub now instead of on schedule, to find the extent of the damage and allow its repair.
            let since_ms = self.store.wall_time(now).steady() - MIN_SCRUB_INTERVAL_MS;
            self.store.scrub(partition, since_ms);
        }
        let (key, at) = match self.store_calls.remove(token) {
            Some(StoreCall::RepairRead {
                call,
                index,
                offset,
                horizon,
            }) => {
                return self.with_repairs(now, out, |it, cx| {
                    it.on_repair_read(cx, (call, index), (partition, offset, horizon), result);
                });
            }
            Some(StoreCall::SaveDiverged) => {
                return self.with_fetcher(now, out, |it, cx| {
                    it.with_diverged_tails(cx, |tails, cx| tails.on_read(cx, partition, result));
                });
            }
            Some(StoreCall::ForkCheck) => {
                return self.with_fetcher(now, out, |it, cx| it.on_own_read(cx, token, partition, result));
            }
            Some(StoreCall::Preload) => {
                let read = self.succession.preloads.on_read(token, partition, result);
                return read
                    .into_iter()
                    .for_each(|(term, it)| self.on_log_done(now, term, it));
            }
            Some(StoreCall::OwnCopy) => {
                return self.with_repairs(now, out, |it, cx| it.on_own_copy(cx, partition, result));
            }
            Some(StoreCall::Tier(token)) => {
                return self.on_tier_store_result(now, token, result.map(Outcome::Read), out);
            }
            Some(StoreCall::Read { task, part }) => (task, part),
            Some(StoreCall::FollowerRead(read)) => {
                return self.on_follower_read(now, token, read, result, out);
            }
            Some(StoreCall::LossRead(place)) => {
                return self.with_repairs(now, out, |it, cx| it.on_loss_read(cx, place, result));
            }
            _ => return,
        };
        let may_be_repaired = matches!(result, Err(ReadError::Damaged { .. }))
            && self.with_repairs(now, out, |it, cx| it.may_repair(cx, partition));
        if may_be_repaired {
            // A consumer is waiting, so start the repair now.
            self.with_repairs(now, out, |it, cx| it.repair_from_replicas(cx));
        }
        let result = result.map_err(|error| match error {
            // A retriable error, because the range may be repaired soon.
            _ if may_be_repaired => WireError::StorageError,
            error => WireError::from(&error),
        });
        self.with_fetches(now, out, |fetches, source| {
            fetches.on_read(source, (key, at), result)
        });
    }
}
