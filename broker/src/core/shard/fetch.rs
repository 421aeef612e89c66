//! Consumer fetches on the owning shard: read, park until `min_bytes` or the deadline is reached, respond. Follower
//! fetches are in [`super::follower_session`], which shares the validation here.
//!
//! A parked task keeps the bytes it has read, so a long `min_bytes` wait never reads a range twice. `max_bytes` is
//! spent in request order, and the first partition with records gets a whole batch, however large. A fetch that reaches
//! a limit does not wait. [`crate::core::frontend::fetch_plan`] applies the limits across shards.

use ringfence_engine::batch::{self, BatchHeader};
use ringfence_engine::compaction::Horizon;
use ringfence_engine::epochs::EpochOf;
use ringfence_engine::error::ReadError;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::store::{ReadBytes, ReadRequest, Unread};
use ringfence_engine::types::{LeaderEpoch, Now, Offset, PartitionId};

use super::epochs::EpochLookupWaiter;
use super::partitions::Slot;
use super::{Shard, StoreCall, Task};
use crate::canary::{self, Canary, Mutant};
use crate::core::call::CallRef;
use crate::core::event::Outbox;
use crate::core::frontend::fetch_plan::headers;
use crate::core::replica::acceptance::Acceptance;
use crate::core::replica::leader::{FollowerIdentity, divergence};
use crate::core::work::{FetchResult, Reader, Stability, WorkResult};
use crate::protocol::error::WireError;
use crate::protocol::native::{FetchPartition, FetchedPartition};

/// A fetch that already has records starts no read with less memory available than this.
const MIN_READ_BYTES: usize = 64 << 10;
/// Minimum interval between the scrubs that read errors trigger on a partition.
const MIN_SCRUB_INTERVAL_MS: i64 = 60_000;

/// The partitions of one fetch request that this shard owns.
#[derive(Debug)]
pub(super) struct FetchTask {
    call: CallRef,
    deadline: u64,
    min_bytes: usize,
    max_bytes: usize,
    /// Bytes read so far, and bytes reserved for reads in flight.
    got: usize,
    reserved: usize,
    /// Reads in flight.
    reading: usize,
    /// Respond as soon as no read is in flight.
    completes_now: bool,
    parked: bool,
    reader: Reader,
    /// The part whose first batch is served whatever the limits.
    first: Option<usize>,
    parts: Vec<FetchPart>,
}

/// The fetch of one partition.
#[derive(Debug)]
pub(super) struct FetchPart {
    /// Index in the request.
    index: u32,
    pub(super) partition: PartitionId,
    pub(super) epoch: Option<LeaderEpoch>,
    /// The partition's slot, or `None` after an error or divergence.
    pub(super) slot: Option<Slot>,
    pub(super) next: Offset,
    /// The follower's synced offset.
    durable_end: Option<Offset>,
    pub(super) max_bytes: usize,
    got: usize,
    /// The expected size of the read in flight, and its hard limit.
    reserved: usize,
    hard_limit: usize,
    /// Do not read again until the partition changes.
    skip_reads: bool,
    pub(super) error: Option<WireError>,
    diverging: Option<(LeaderEpoch, Offset)>,
    pub(super) records: Vec<BufSlice>,
    /// For a follower: the log's horizon when `records` were read.
    pub(super) horizon: Horizon,
    /// The offset that was requested.
    first: Offset,
    stability: Stability,
    /// This broker serves the consumer as a follower.
    is_from_follower: bool,
}

impl FetchPart {
    fn new(index: u32, requested: &FetchPartition) -> FetchPart {
        FetchPart {
            index,
            partition: requested.partition,
            epoch: requested.epoch,
            slot: None,
            next: requested.offset,
            durable_end: requested.durable_end,
            max_bytes: requested.max_bytes as usize,
            got: 0,
            reserved: 0,
            hard_limit: 0,
            skip_reads: false,
            error: None,
            diverging: None,
            records: Vec::new(),
            horizon: Horizon::default(),
            first: requested.offset,
            stability: Stability::default(),
            is_from_follower: false,
        }
    }

    /// Skips a first read that holds only batches emptied by compaction, and returns whether it did. One filler batch
    /// replaces all such reads, so that offsets stay contiguous.
    fn skips(&mut self, read: &ReadBytes) -> bool {
        let Some(last) = (self.got == 0)
            .then(|| last_if_all_emptied(&read.batches))
            .flatten()
        else {
            return false;
        };
        let before = self.records.last().and_then(|filler| batch::peek(filler));
        let before = before
            .map(|filler| filler.base_offset)
            .filter(|base| read.next.0 - base.0 <= i32::MAX as u64);
        let base_offset = before.unwrap_or(self.next);
        let Ok(span) = i32::try_from(read.next.0 - base_offset.0) else {
            return false;
        };
        let spanning = BatchHeader {
            base_offset,
            last_offset_delta: span as u32 - 1,
            ..last
        };
        self.records
            .truncate(self.records.len() - usize::from(before.is_some()));
        self.records
            .extend(batch::clip(&spanning, base_offset, read.next).map(|filler| BufSlice::copy_of(&filler)));
        self.next = read.next;
        true
    }

    /// Clips a leading filler to the offset read. It would overlap the previous read of this fetch, also of an earlier round, if the
    /// cleaner swapped their segment between the two.
    fn continued_by(&self, mut batches: Vec<BufSlice>) -> Vec<BufSlice> {
        let overlaps = |first: &BatchHeader| first.base_offset < self.next;
        if let Some(piece) = batches.first()
            && let Some(first) = batch::peek(piece).filter(overlaps)
            && let Some(rest) = batch::clip(&first, self.next, first.next_offset())
        {
            let pieces = [BufSlice::copy_of(&rest), piece.slice(first.size..piece.len())];
            batches.splice(..1, pieces.into_iter().filter(|piece| !piece.is_empty()));
        }
        batches
    }

    /// Creates a part that carries only an error.
    pub(super) fn failed(requested: &FetchPartition, error: WireError) -> FetchPart {
        FetchPart {
            error: Some(error),
            ..FetchPart::new(0, requested)
        }
    }
}

fn last_if_all_emptied(pieces: &[BufSlice]) -> Option<BatchHeader> {
    headers(pieces).try_fold(None, |_, header| {
        (header.count == 0 && !header.is_given_up()).then_some(Some(header))
    })?
}

impl FetchTask {
    pub(super) fn new(call: CallRef, deadline: u64, min_bytes: usize, max_bytes: usize) -> FetchTask {
        FetchTask {
            call,
            deadline,
            min_bytes: min_bytes.min(max_bytes),
            max_bytes,
            got: 0,
            reserved: 0,
            reading: 0,
            completes_now: false,
            parked: false,
            reader: Reader::default(),
            first: None,
            parts: Vec::new(),
        }
    }

    pub(super) fn with_reader(self, reader: Reader) -> FetchTask {
        FetchTask { reader, ..self }
    }

    /// Ends the wait for more bytes.
    pub(super) fn stop_waiting(&mut self) {
        self.completes_now = true;
    }

    /// Returns how many bytes the part may read now, if any.
    fn allowance(&self, part: &FetchPart) -> Option<usize> {
        let left = self.max_bytes.saturating_sub(self.got + self.reserved);
        let own = part.max_bytes.saturating_sub(part.got);
        let nothing_yet = self.got + self.reserved == 0;
        match left.min(own) {
            0 if nothing_yet => Some(1),
            0 => None,
            bytes => Some(bytes),
        }
    }

    fn is_due(&self, now: Now) -> bool {
        self.completes_now || self.got >= self.min_bytes || self.deadline <= now.mono
    }
}

impl Shard {
    pub(super) fn begin_fetch(
        &mut self,
        now: Now,
        mut task: FetchTask,
        parts: Vec<(u32, FetchPartition)>,
        out: &mut Outbox,
    ) {
        for (index, requested) in &parts {
            match self.fetch_part(*index, requested) {
                Ok(mut part) => {
                    if let Some(nearby) = &task.reader.nearby {
                        self.select_replica(now, nearby, requested, &mut part);
                    }
                    task.parts.push(part);
                }
                Err(of) => {
                    let (id, task) = (requested.partition, Box::new(task));
                    self.read_epochs(now, id, of, EpochLookupWaiter::Consumer { task, parts }, out);
                    return;
                }
            }
        }
        task.completes_now |= task.parts.iter().any(|part| part.slot.is_none());
        let (call, deadline) = (task.call, task.deadline);
        let key = self.tasks.insert(Task::Fetch(task));
        self.fetches.insert(call, key);
        self.deadlines.insert((deadline, key));
        self.pump_fetch(now, key, None, out);
        if self.fetches.len() > self.limits.max_fetches {
            self.complete_earliest_fetch(now, out);
        }
    }

    /// Lets a follower in the consumer's rack serve a part, or sends the consumer to one.
    fn select_replica(&self, now: Now, nearby: &[u32], requested: &FetchPartition, part: &mut FetchPart) {
        let (id, offset) = (requested.partition, requested.offset);
        if !nearby.contains(&self.metadata.node().node.0) {
            part.stability.preferred_replica = part
                .slot
                .and_then(|_| self.preferred_replica(now, nearby, id, offset));
            part.slot.take_if(|_| part.stability.preferred_replica.is_some());
        } else if part.error == Some(WireError::NotLeaderOrFollower) {
            // Only the leader tells a consumer that its position is wrong, which makes it skip or repeat records.
            let is_in_range = self
                .store
                .view(id)
                .is_some_and(|view| (view.log_start..=view.log_end).contains(&offset));
            if is_in_range && !matches!(self.compare(requested), Ok(Some(_))) {
                part.error = self.follower_watermark(now, id, requested.epoch).err();
                part.is_from_follower = part.error.is_none();
                part.slot = self
                    .partitions
                    .get(&id)
                    .map(|state| state.slot())
                    .filter(|_| part.is_from_follower);
            }
        }
    }

    /// An ISR member among `nearby` that has the offset. Without a controller there is none: followers then refuse.
    fn preferred_replica(&self, now: Now, nearby: &[u32], id: PartitionId, offset: Offset) -> Option<u32> {
        let leader = self.partitions.get(&id)?.leader();
        let leader =
            leader.filter(|leader| offset <= leader.high_watermark() && !self.is_session_expired(now))?;
        let mut isr = self.metadata.partition(id)?.isr.iter().copied();
        let serves = |node| {
            leader
                .follower_id(node)
                .is_some_and(|it| self.follower_sessions.serves_consumers(it))
        };
        isr.find(|node| nearby.contains(node) && serves(*node) && leader.log_starts.of(*node) <= offset)
    }

    /// Completes the parked fetch with the earliest deadline. This bounds memory without rejecting the newest request.
    fn complete_earliest_fetch(&mut self, now: Now, out: &mut Outbox) {
        let mut waits = self.deadlines.iter().map(|(_, key)| *key);
        let next =
            waits.find(|key| matches!(self.tasks.get(*key), Some(Task::Fetch(task)) if !task.completes_now));
        if let Some(key) = next {
            self.on_deadline(now, key, out);
        }
    }

    /// Resumes a consumer fetch that waited for old epochs. It is not parked again.
    pub(super) fn resume_fetch(
        &mut self,
        now: Now,
        mut task: FetchTask,
        parts: Vec<(u32, FetchPartition)>,
        result: Result<(), WireError>,
        out: &mut Outbox,
    ) {
        task.parts.clear();
        task.stop_waiting();
        let Err(error) = result else {
            return self.begin_fetch(now, task, parts, out);
        };
        let response = |(index, requested): (u32, FetchPartition)| match self.fetch_part(index, &requested) {
            Ok(part) => (index, self.fetch_result(now, part, task.reader.is_committed)),
            Err(_) => (index, FetchedPartition::failed(requested.partition, error).into()),
        };
        let responses = parts.into_iter().map(response).collect();
        self.finish(now, task.call, WorkResult::Fetch(responses), out);
    }

    /// Records a follower's progress. A fetch that failed validation or diverged is ignored.
    pub(super) fn update_follower_state(
        &mut self,
        now: Now,
        follower_id: FollowerIdentity,
        part: &FetchPart,
        acceptance: Acceptance,
        out: &mut Outbox,
    ) {
        if part.slot.is_none() && !canary::has(Canary::UnmatchedAck) {
            return;
        }
        let leader = self.partitions.get_mut(&part.partition);
        let leader = leader.and_then(|state| state.leader_mut());
        let synced = part.durable_end.unwrap_or(Offset(0));
        let moved = leader
            .is_some_and(|leader| leader.fetched_with(now.mono, follower_id, part.next, synced, acceptance));
        if moved {
            self.complete_parked(now, part.partition, moved, out);
        }
    }

    /// Validates a partition's fetch: role, leader epoch, divergence, offset range. `Err` names the old epochs that
    /// must be read before the divergence check.
    pub(super) fn fetch_part(&self, index: u32, requested: &FetchPartition) -> Result<FetchPart, EpochOf> {
        let mut part = FetchPart::new(index, requested);
        let slot = match self.leading(requested.partition, requested.epoch) {
            Ok(state) => state.slot(),
            Err(error) => {
                part.error = Some(error);
                return Ok(part);
            }
        };
        part.diverging = self.compare(requested)?;
        if part.diverging.is_none() {
            match self.store.view(requested.partition) {
                None => part.error = Some(WireError::UnknownTopicOrPartition),
                Some(view) if requested.offset < view.log_start || requested.offset > view.log_end => {
                    part.error = Some(WireError::OffsetOutOfRange);
                }
                Some(_) => part.slot = Some(slot),
            }
        }
        Ok(part)
    }

    /// Returns the diverging epoch and its end offset if the requester's log diverges from the local one.
    fn compare(&self, requested: &FetchPartition) -> Result<Option<(LeaderEpoch, Offset)>, EpochOf> {
        let view = self.store.view(requested.partition);
        let (Some(last), Some(view)) = (requested.last_fetched_epoch, view) else {
            return Ok(None);
        };
        if canary::has(Canary::RangeBeforeDivergence) && requested.offset > view.log_end {
            return Ok(None);
        }
        // If this log knows nothing about the epoch, no record is known to match.
        let own = self.store.end_offset_for(requested.partition, last);
        let own = own.map_err(|Unread| EpochOf::End(last))?;
        let nothing = (last, view.log_start);
        Ok(divergence(last, requested.offset, own.unwrap_or(nothing)))
    }

    /// Starts the possible reads, then responds or parks. With `moved`, only the partition in that slot is checked.
    pub(super) fn pump_fetch(&mut self, now: Now, key: u64, moved: Option<Slot>, out: &mut Outbox) {
        let Some(Task::Fetch(task)) = self.tasks.get_mut(key) else {
            return;
        };
        for at in 0..task.parts.len() {
            self.pump_part(now, key, at, moved, out);
        }
        let Some(Task::Fetch(task)) = self.tasks.get_mut(key) else {
            return;
        };
        if task.reading > 0 {
            return;
        }
        if task.is_due(now) {
            self.finish_fetch(now, key, out);
        } else if !task.parked {
            task.parked = true;
            self.stats.parked_fetches.add(1);
            self.waiters
                .extend(task.parts.iter().filter_map(|part| Some((part.slot?, key))));
        }
    }

    /// Starts a read for one partition, if it has records and the limits allow.
    fn pump_part(&mut self, now: Now, key: u64, at: usize, moved: Option<Slot>, out: &mut Outbox) {
        let Some(Task::Fetch(task)) = self.tasks.get_mut(key) else {
            return;
        };
        let Some(part) = task.parts.get(at) else { return };
        let Some(slot) = part.slot else { return };
        if moved.is_some_and(|moved| moved != slot)
            || part.reserved > 0
            || (part.skip_reads && moved.is_none())
        {
            return;
        }
        let (id, epoch, next, is_empty) = (part.partition, part.epoch, part.next, part.got == 0);
        let committed_from = task.reader.is_committed.then_some(part.first);
        let Some(max_bytes) = task.allowance(part) else {
            task.completes_now |= part.got >= part.max_bytes;
            return;
        };
        // Concurrent fetches can request far more than the available memory, so each read takes at most a quarter of
        // what is left. A fetch always gets its first batch, and then stops reading if memory is short.
        let room = self.limits.max_shard_bytes.saturating_sub(self.fetch_bytes) / 4;
        if task.got + task.reserved > 0 && room < MIN_READ_BYTES {
            return;
        }
        let hard_limit = max_bytes.min(room).max(1);
        // Reads in flight may return less than they reserved.
        let may_get_more = task.reserved > 0 && hard_limit < part.max_bytes.saturating_sub(part.got);
        let served = match part.is_from_follower {
            true => self
                .follower_watermark(now, id, epoch)
                .map(|high_watermark| (None, high_watermark)),
            false => self.leading(id, epoch).map(|it| {
                (
                    it.leader(),
                    it.leader().map_or(next, |leader| leader.high_watermark()),
                )
            }),
        };
        let (leader, high_watermark) = match served {
            Ok(served) => served,
            Err(error) => return self.fail_part(key, at, error),
        };
        let limit = self.read_limit(id, high_watermark, committed_from);
        let limit = self.held_reads.get(&id).map_or(limit, |held| limit.min(*held));
        let overruled = leader.is_some_and(|leader| self.may_be_deposed_uncleanly(now, id, leader));
        if limit <= next || overruled {
            // A leader that may be deposed still serves committed records, but returns an error at the end of them.
            // Otherwise the consumer of a partitioned leader would get neither records nor an error, and never look for
            // the new leader. The error is not combined with records, because Kafka clients would discard them.
            if is_empty && leader.is_some_and(|leader| self.may_be_deposed(now, id, leader)) {
                self.fail_part(key, at, WireError::NotLeaderOrFollower);
            }
            return;
        }
        let expected = self.expected_bytes(id, next, limit);
        if may_get_more && hard_limit < expected {
            return;
        }
        let max_bytes = hard_limit.min(expected);
        let token = self.store_calls.insert(StoreCall::Read {
            task: key,
            part: at as u32,
        });
        if let Some(Task::Fetch(task)) = self.tasks.get_mut(key) {
            if task.got + task.reserved == 0 {
                task.first = Some(at);
            }
            task.reading += 1;
            task.reserved += max_bytes;
            self.fetch_bytes += max_bytes;
            task.parts[at].reserved = max_bytes;
            task.parts[at].hard_limit = hard_limit;
            task.parts[at].skip_reads = false;
        }
        let request = ReadRequest {
            token,
            partition: id,
            offset: next,
            limit,
            max_bytes,
        };
        self.store.read(now, request, &mut out.disk);
    }

    pub(crate) fn hold_reads(&mut self, id: PartitionId, from: Offset) {
        self.held_reads.insert(id, from);
    }

    pub(crate) fn release_reads(&mut self, id: PartitionId) {
        if let Some(state) = self.held_reads.remove(&id).and(self.partitions.get(&id)) {
            self.wake(state.slot());
        }
    }

    /// Where a consumer's reads end. `committed_from` is the first offset of a committed fetch.
    fn read_limit(&self, id: PartitionId, high_watermark: Offset, committed_from: Option<Offset>) -> Offset {
        let Some(from) = committed_from.filter(|_| !Mutant::CommittedReadPassesStableOffset.is_on()) else {
            return high_watermark;
        };
        let stable = self.stable_offset(id, high_watermark).unwrap_or(from);
        (self.store.next_transaction_gap(id, from)).map_or(stable, |gap| gap.min(stable))
    }

    /// Only a leader lets consumers pass a marker that is not committed yet.
    fn stable_offset(&self, id: PartitionId, high_watermark: Offset) -> Option<Offset> {
        match self.partitions.get(&id).and_then(|state| state.leader()) {
            Some(_) => self.store.readable_offset(id, high_watermark),
            None => self.store.stable_offset(id, high_watermark),
        }
    }

    /// The bytes to reserve for a read: twice the estimate from the segment's average record size, and at least 1 KiB.
    /// If there is more, the next read returns it.
    pub(super) fn expected_bytes(&self, id: PartitionId, from: Offset, limit: Offset) -> usize {
        let about = self.store.bytes_between(id, from, limit);
        usize::try_from(2 * about).unwrap_or(usize::MAX).max(1 << 10)
    }

    fn fail_part(&mut self, key: u64, at: usize, error: WireError) {
        if let Some(Task::Fetch(task)) = self.tasks.get_mut(key) {
            task.completes_now = true;
            let part = &mut task.parts[at];
            part.error = Some(error);
            if let Some(slot) = part.slot.take() {
                self.waiters.remove(&(slot, key));
            }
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
            Some(StoreCall::RepairRead { call, index, horizon }) => {
                return self.on_repair_read(now, (call, index), (partition, horizon), result, out);
            }
            Some(StoreCall::OwnCopy) => return self.on_own_copy(now, partition, result, out),
            Some(StoreCall::Read { task, part }) => (task, part),
            Some(StoreCall::FollowerRead(read)) => return self.on_follower_read(now, token, read, result),
            Some(StoreCall::Neighbour(place)) => return self.on_neighbour(now, place, result, out),
            _ => return,
        };
        let at = at as usize;
        let may_be_repaired = matches!(result, Err(ReadError::Damaged { .. })) && self.may_repair(partition);
        if may_be_repaired {
            // A consumer is waiting, so start the repair now.
            self.repair_from_replicas(now, out);
        }
        let result = result.map_err(|error| match error {
            // A retriable error, because the range may be repaired soon.
            _ if may_be_repaired => WireError::StorageError,
            error => WireError::from(&error),
        });
        let committed_from = match self.tasks.get(key) {
            Some(Task::Fetch(task)) if task.reader.is_committed => Some(task.parts[at].first),
            _ => None,
        };
        let view = self.store.view(partition);
        let end = view.map(|view| self.read_limit(partition, view.high_watermark, committed_from));
        let Some(Task::Fetch(task)) = self.tasks.get_mut(key) else {
            return;
        };
        let reserved = std::mem::take(&mut task.parts[at].reserved);
        task.reading -= 1;
        task.reserved -= reserved;
        self.fetch_bytes -= reserved;
        match result {
            Err(error) => self.fail_part(key, at, error),
            // The partition was truncated or repaired during the read, so its aborted transactions may have changed.
            Ok(read) if task.reader.is_committed && Some(read.next) > end => task.parts[at].skip_reads = true,
            // Some clients never get past a response without records, so these bytes do not count and the next read is
            // again the first.
            Ok(read) if Some(read.next) < end && task.parts[at].skips(&read) => {}
            Ok(read) => {
                let bytes: usize = read.batches.iter().map(|piece| piece.len()).sum();
                let part = &mut task.parts[at];
                let no_room = bytes > part.hard_limit || task.got + bytes > task.max_bytes;
                let oversize = no_room && (part.got > 0 || task.first != Some(at));
                task.completes_now |= oversize;
                part.skip_reads = bytes == 0 || oversize;
                if !part.skip_reads {
                    let batches = part.continued_by(read.batches);
                    if task.reader.is_committed {
                        (part.stability).add_aborted(self.store.aborted(partition, part.next..read.next));
                    }
                    part.got += bytes;
                    part.next = read.next;
                    // The next batch would probably be read from disk only to be found too large.
                    let batch = batches
                        .first()
                        .and_then(|bytes| batch::peek(bytes))
                        .map_or(0, |header| header.size);
                    part.skip_reads = bytes >= MIN_READ_BYTES
                        && Some(read.next) < end
                        && part.max_bytes.saturating_sub(part.got) < batch.max(part.max_bytes / 16);
                    task.completes_now |= part.skip_reads;
                    part.records.extend(batches);
                    task.got += bytes;
                    self.fetch_bytes += bytes;
                }
            }
        }
        // This checks all parts, so do it only after the last read completes.
        if let Some(Task::Fetch(task)) = self.tasks.get_mut(key)
            && task.reading == 0
        {
            self.pump_fetch(now, key, None, out);
        }
    }

    pub(super) fn complete_fetch_now(&mut self, now: Now, call: CallRef, out: &mut Outbox) {
        let Some(key) = self.fetches.get(&call).copied() else {
            return;
        };
        if let Some(Task::Fetch(task)) = self.tasks.get_mut(key) {
            task.stop_waiting();
            self.pump_fetch(now, key, None, out);
        }
    }

    fn finish_fetch(&mut self, now: Now, key: u64, out: &mut Outbox) {
        let Some(Task::Fetch(task)) = self.tasks.remove(key) else {
            return;
        };
        self.fetches.remove(&task.call);
        self.deadlines.remove(&(task.deadline, key));
        if task.parked {
            self.stats.parked_fetches.sub(1);
            for slot in task.parts.iter().filter_map(|part| part.slot) {
                self.waiters.remove(&(slot, key));
            }
        }
        self.fetch_bytes -= task.got;
        let results = task
            .parts
            .into_iter()
            .map(|part| (part.index, self.fetch_result(now, part, task.reader.is_committed)))
            .collect();
        self.finish(now, task.call, WorkResult::Fetch(results), out);
    }

    fn fetch_result(&self, now: Now, mut part: FetchPart, is_committed: bool) -> FetchResult {
        let stability = std::mem::take(&mut part.stability);
        let is_from_follower = part.is_from_follower;
        let native = if is_from_follower {
            self.fetched_from_follower(now, part)
        } else {
            self.fetched(part)
        };
        let stable = native.high_watermark.and_then(|high_watermark| {
            let stable = match is_from_follower {
                true => self.store.stable_offset(native.partition, high_watermark),
                false => self.store.readable_offset(native.partition, high_watermark),
            };
            stable
                .or(native.log_start)
                .filter(|stable| *stable < high_watermark)
        });
        let extra = Stability {
            stable,
            is_committed,
            ..stability
        };
        FetchResult { native, extra }
    }

    fn fetched_from_follower(&self, now: Now, mut part: FetchPart) -> FetchedPartition<BufSlice> {
        let served = self.follower_watermark(now, part.partition, part.epoch);
        let high_watermark = match (served, part.error) {
            (Err(error), _) => return FetchedPartition::failed(part.partition, error),
            (_, Some(WireError::OffsetOutOfRange)) => {
                return FetchedPartition::failed(part.partition, WireError::NotLeaderOrFollower);
            }
            (Ok(high_watermark), _) => Some(high_watermark),
        };
        self.stats.follower_read_bytes.add(part.got as u64);
        let (error, epoch, records) = (part.error, part.epoch, std::mem::take(&mut part.records));
        FetchedPartition {
            error,
            epoch,
            high_watermark,
            records,
            ..self.fetched(part)
        }
    }

    pub(super) fn fetched(&self, mut part: FetchPart) -> FetchedPartition<BufSlice> {
        let leader = self
            .partitions
            .get(&part.partition)
            .and_then(|state| state.leader());
        // Leadership ended while the part was being read or was queued, so there is no high watermark to report.
        if leader.is_none() && part.error.is_none() {
            part.error = Some(WireError::NotLeaderOrFollower);
            part.records.clear();
        }
        let view = self.store.view(part.partition);
        FetchedPartition {
            partition: part.partition,
            error: part.error,
            epoch: leader.map(|leader| leader.epoch()),
            high_watermark: leader.map(|leader| leader.high_watermark()),
            log_start: view.map(|view| view.log_start),
            log_end: view.map(|view| view.log_end),
            diverging_epoch: part.diverging.map(|(epoch, _)| epoch),
            diverging_end: part.diverging.map(|(_, end)| end),
            records: part.records,
        }
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::batch::{BatchBuilder, NewRecord};
    use ringfence_engine::types::TopicId;

    use super::*;

    fn part_at(offset: u64) -> FetchPart {
        let request = FetchPartition {
            partition: PartitionId {
                topic: TopicId::default(),
                index: 0,
            },
            epoch: None,
            offset: Offset(offset),
            max_bytes: 1,
            last_fetched_epoch: None,
            durable_end: None,
        };
        FetchPart::new(0, &request)
    }

    /// A batch of one record, at offset 0.
    fn record() -> Vec<u8> {
        let mut builder = BatchBuilder::new();
        builder.push(NewRecord::default()).unwrap();
        builder.finish().unwrap()
    }

    fn filler(base: u64, next: u64) -> Vec<u8> {
        let header = BatchHeader {
            count: 0,
            last_offset_delta: 1_000,
            leader_epoch: Some(LeaderEpoch(1)),
            ..batch::peek(&record()).unwrap()
        };
        batch::clip(&header, Offset(base), Offset(next)).unwrap()
    }

    fn ranges(pieces: &[BufSlice]) -> Vec<(u64, u64)> {
        headers(pieces)
            .map(|header| (header.base_offset.0, header.next_offset().0))
            .collect()
    }

    #[test]
    fn a_leading_filler_is_clipped_to_the_fetch_offset() {
        let read = [filler(10, 50), filler(50, 60)].concat();
        for offset in [10, 30, 49] {
            let pieces = part_at(offset).continued_by(vec![BufSlice::copy_of(&read)]);
            assert_eq!(ranges(&pieces), [(offset, 50), (50, 60)]);
        }
    }

    #[test]
    fn reads_without_records_become_one_filler_wherever_they_are_split() {
        let read = |bytes: &[u8], at: usize, next: u64| ReadBytes {
            batches: vec![BufSlice::copy_of(&bytes[..at]), BufSlice::copy_of(&bytes[at..])],
            next: Offset(next),
        };
        let (empty, mixed) = (
            [filler(10, 50), filler(50, 60)].concat(),
            [filler(60, 70), record()].concat(),
        );
        for at in 1..empty.len() {
            let mut part = part_at(30);
            assert!(part.skips(&read(&empty, at, 60)));
            assert!(!part.skips(&read(&mixed, at, 71)));
            assert!(part.skips(&read(&filler(60, 70), 1, 70)));
            assert_eq!(ranges(&part.records), [(30, 70)]);
        }
    }
}
