//! One consumer fetch: what it reads within its limits, and its results.
//!
//! A parked task keeps the bytes it has read, so a long `min_bytes` wait never reads a range twice. `max_bytes` is
//! spent in request order, and the first partition with records gets a whole batch, however large. A fetch that reaches
//! a limit does not wait. [`crate::frontend::fetch_plan`] applies the limits across shards.

use std::collections::BTreeMap;
use std::mem::{swap, take};
use std::ops::Range;

use ringfence_engine::formats::batch;
use ringfence_engine::formats::epochs::EpochOf;
use ringfence_engine::formats::transactions::EndedTransaction;
use ringfence_engine::store::{ReadBytes, ReadRequest};
use ringfence_protocol::native::{FetchPartition, FetchedPartition};

use super::part::{FetchPart, expected_bytes, view_of};
use super::source::{Replica, Source};
use crate::listener::call::CallRef;
use crate::shard::partition::Partition;
use crate::shard::partitions::{Slot, not_hosted};
use crate::shard::store_events::StoreCall;
use crate::tier::Miss;
use crate::util::pieces::length;
use crate::work::{FetchResult, Reader, Stability, WorkDone, WorkResult, add_aborted};
use crate::{BufSlice, MonoTime, Now, Offset, PartitionId, WireError};

/// A fetch that already has records starts no read with less memory available than this.
const MIN_READ_BYTES: usize = 64 << 10;
/// A list with room for more parts is not reused.
const MAX_SPARE_PARTS: usize = 128;

/// What the fetches of a shard share.
#[derive(Debug, Default)]
pub(super) struct Shared {
    /// Bytes that fetches hold or have reserved for reads in flight.
    pub(super) bytes: usize,
    /// Fetches with a read in flight.
    reading: usize,
    /// Consumers wait at these offsets while a fault scenario takes the batches there out of memory.
    pub(super) held: BTreeMap<PartitionId, Offset>,
    spare_parts: Vec<Part>,
}

/// The partitions of one fetch request that this shard owns.
#[derive(Debug)]
pub(in crate::shard) struct FetchTask {
    pub(super) call: CallRef,
    pub(super) deadline: MonoTime,
    reader: Reader,
    budget: FetchAllowance,
    parts: Vec<Part>,
}

/// A fetch's limits, and what it has used of them.
#[derive(Debug, Default)]
struct FetchAllowance {
    min_bytes: usize,
    max_bytes: usize,
    /// Bytes read so far, and bytes reserved for reads in flight. Each read reserves at least one.
    got: usize,
    reserved: usize,
    /// Respond as soon as no read is in flight.
    completes_now: bool,
    /// The index of the part whose first batch is served whatever the limits.
    first: Option<u32>,
    /// No part is that, because an earlier round has found records.
    follows_records: bool,
    /// A batch did not fit into the rest of the response. Most others would not either, so only memory is tried for them.
    is_full: bool,
}

#[derive(Debug)]
struct Part {
    /// Index in the request.
    index: u32,
    fetch: FetchPart,
    replica: Replica,
    /// For a committed read: the offset that was requested.
    committed_from: Option<Offset>,
    aborted: Vec<EndedTransaction>,
    got: usize,
    /// The expected size of the read in flight.
    reserved: usize,
    /// The most that the current read may return.
    hard_limit: usize,
    /// Do not read again until the partition changes.
    skip_reads: bool,
}

impl FetchTask {
    pub(crate) fn new(call: CallRef, deadline: MonoTime, min_bytes: usize, max_bytes: usize) -> FetchTask {
        FetchTask {
            call,
            deadline,
            reader: Reader::default(),
            budget: FetchAllowance {
                min_bytes: min_bytes.min(max_bytes),
                max_bytes,
                ..FetchAllowance::default()
            },
            parts: Vec::new(),
        }
    }

    pub(crate) fn with_reader(mut self, reader: Reader) -> FetchTask {
        self.budget.follows_records = reader.has_records;
        FetchTask { reader, ..self }
    }

    /// Validates the partitions. `Err` names the old epochs that must be read first.
    #[inline]
    pub(super) fn open(
        &mut self,
        source: &Source<'_>,
        shared: &mut Shared,
        parts: &[(u32, FetchPartition)],
    ) -> Result<(), (PartitionId, EpochOf)> {
        // A parked fetch must not keep a list that is much larger than it needs.
        if shared.spare_parts.capacity() <= 2 * parts.len() {
            swap(&mut self.parts, &mut shared.spare_parts);
        }
        self.open_range(source, parts, 0..parts.len())
    }

    /// Validates the next partitions. After an error, none is open.
    #[inline(never)]
    pub(super) fn open_range(
        &mut self,
        source: &Source<'_>,
        parts: &[(u32, FetchPartition)],
        range: Range<usize>,
    ) -> Result<(), (PartitionId, EpochOf)> {
        debug_assert_eq!(range.start, self.parts.len());
        self.parts.reserve_exact(parts.len() - range.start);
        for (index, requested) in &parts[range] {
            let mut fetch = source.validate(requested).map_err(|of| {
                self.parts.clear();
                (requested.partition, of)
            })?;
            let replica = match &self.reader.nearby {
                Some(nearby) => source.select_replica(nearby, requested, &mut fetch),
                None => Replica::Leader,
            };
            if fetch.slot.is_none() || fetch.error.is_some() {
                self.budget.completes_now |= !source.admit_remote(&mut fetch);
            }
            self.parts.push(Part::new(*index, fetch, replica, &self.reader));
        }
        Ok(())
    }

    /// Responds without records, and with `error` for the partitions whose old epochs are still unread.
    pub(super) fn refuse(
        &self,
        source: &Source<'_>,
        parts: &[(u32, FetchPartition)],
        error: WireError,
    ) -> WorkDone {
        let results = parts
            .iter()
            .map(|(index, requested)| match source.validate(requested) {
                Ok(mut fetch) => {
                    source.admit_remote(&mut fetch);
                    let mut part = Part::new(*index, fetch, Replica::Leader, &self.reader);
                    let (index, mut result) = part.result(source);
                    part.adapt_to_tier(source, &mut result);
                    (index, result)
                }
                Err(_) => (
                    *index,
                    FetchedPartition::failed(requested.partition, error).into(),
                ),
            });
        WorkDone {
            call: self.call,
            result: WorkResult::Fetch(results.collect()),
            times: None,
        }
    }

    /// Ends the wait for more bytes.
    pub(super) fn stop_waiting(&mut self) {
        self.budget.completes_now = true;
    }

    pub(super) fn may_wait(&self) -> bool {
        !self.budget.completes_now
    }

    pub(super) fn is_reading(&self) -> bool {
        self.budget.reserved > 0
    }

    pub(super) fn is_complete(&self, now: Now) -> bool {
        let budget = &self.budget;
        !self.is_reading()
            && (budget.completes_now || budget.got >= budget.min_bytes || self.deadline <= now.instant())
    }

    /// The number of parts that are open.
    pub(super) fn width(&self) -> usize {
        self.parts.len()
    }

    /// The position and the slot of each valid part. They never change.
    pub(super) fn slots(&self, range: Range<usize>) -> impl Iterator<Item = (u32, Slot)> {
        (range.start as u32..)
            .zip(&self.parts[range])
            .filter_map(|(at, part)| Some((at, part.fetch.slot?)))
    }

    /// Reads what the limits allow. `key` comes back with the reads that have to wait.
    #[inline(always)]
    pub(super) fn read(
        &mut self,
        source: &mut Source<'_>,
        shared: &mut Shared,
        key: u64,
        range: Range<usize>,
    ) {
        for (at, part) in (range.start as u32..).zip(&mut self.parts[range]) {
            if let Err(error) = part.read(source, shared, &mut self.budget, (key, at)) {
                part.fail(&mut self.budget, error);
            }
        }
    }

    /// Reads a part whose partition has changed.
    pub(super) fn read_changed(&mut self, source: &mut Source<'_>, shared: &mut Shared, key: u64, at: u32) {
        let part = &mut self.parts[at as usize];
        part.skip_reads = false;
        if let Err(error) = part.read(source, shared, &mut self.budget, (key, at)) {
            part.fail(&mut self.budget, error);
        }
    }

    /// Takes the result of a read that had to wait.
    pub(super) fn on_read(
        &mut self,
        source: &Source<'_>,
        shared: &mut Shared,
        at: u32,
        result: Result<ReadBytes, WireError>,
    ) {
        let part = &mut self.parts[at as usize];
        let reserved = take(&mut part.reserved);
        self.budget.reserved -= reserved;
        shared.bytes -= reserved;
        shared.reading -= usize::from(self.budget.reserved == 0);
        let end = part.fetch.state(source.partitions).and_then(|state| {
            let high_watermark = view_of(source.store, state)?.high_watermark;
            Some(source.read_limit(state, high_watermark, part.committed_from))
        });
        match result {
            // The records have moved to the bucket meanwhile, and the next read finds them there.
            _ if part
                .fetch
                .remote_end(source.store, part.fetch.state(source.partitions))
                .is_some() => {}
            Err(error) => part.fail(&mut self.budget, error),
            // The partition was truncated or repaired during the read, so its aborted transactions may have changed.
            Ok(read) if self.reader.is_committed && Some(read.next) > end => part.skip_reads = true,
            Ok(read) => shared.bytes += part.accept(source, &mut self.budget, read, end),
        }
    }

    /// Moves the records into the results.
    #[inline(always)]
    pub(super) fn results(&mut self, source: &Source<'_>, range: Range<usize>) -> Vec<(u32, FetchResult)> {
        debug_assert!(!self.is_reading());
        let parts = &mut self.parts[range];
        let mut results: Vec<_> = parts.iter_mut().map(|part| part.result(source)).collect();
        if source.partitions.has_had_tiered() {
            for (part, (_, result)) in parts.iter().zip(&mut results) {
                part.adapt_to_tier(source, result);
            }
        }
        results
    }

    #[inline(always)]
    pub(super) fn finish(&mut self, shared: &mut Shared, results: Vec<(u32, FetchResult)>) -> WorkDone {
        shared.bytes -= self.budget.got;
        if self.parts.capacity() <= MAX_SPARE_PARTS {
            self.parts.clear();
            swap(&mut self.parts, &mut shared.spare_parts);
        }
        WorkDone {
            call: self.call,
            result: WorkResult::Fetch(results),
            times: None,
        }
    }
}

impl FetchAllowance {
    fn used(&self) -> usize {
        self.got + self.reserved
    }

    /// Sets the limit of a part's next read, and returns whether it may read. `free` is the shard's unused memory.
    #[inline]
    fn admit(&mut self, part: &mut Part, free: usize) -> bool {
        if part.skip_reads || part.reserved > 0 || part.fetch.error.is_some() {
            return false;
        }
        let allowed = self.max_bytes.saturating_sub(self.used()).min(part.left());
        // Concurrent fetches can request far more than the available memory, so each read takes at most a quarter of
        // what is left. A fetch always gets its first batch, and then stops reading if memory is short.
        let room = free / 4;
        if self.used() > 0 && (allowed == 0 || room < MIN_READ_BYTES) {
            self.completes_now |= part.left() == 0;
            return false;
        }
        part.hard_limit = allowed.min(room).max(1);
        true
    }
}

impl Part {
    #[inline]
    fn new(index: u32, fetch: FetchPart, replica: Replica, reader: &Reader) -> Part {
        Part {
            index,
            committed_from: reader.is_committed.then_some(fetch.next),
            fetch,
            replica,
            aborted: Vec::new(),
            got: 0,
            reserved: 0,
            hard_limit: 0,
            skip_reads: false,
        }
    }

    /// What is left of the partition's own limit.
    fn left(&self) -> usize {
        self.fetch.max_bytes.saturating_sub(self.got)
    }

    fn fail(&mut self, budget: &mut FetchAllowance, error: WireError) {
        self.fetch.error = Some(error);
        budget.completes_now = true;
    }

    /// Reads until the records end, a limit is reached or a read has to wait.
    fn read(
        &mut self,
        source: &mut Source<'_>,
        shared: &mut Shared,
        budget: &mut FetchAllowance,
        (task, part): (u64, u32),
    ) -> Result<(), WireError> {
        if self.fetch.slot.is_none() || !budget.admit(self, source.max_bytes.saturating_sub(shared.bytes)) {
            return Ok(());
        }
        let (state, end) = self.readable_end(source)?;
        let partition = state.id();
        let limit = shared.held.get(&partition).map_or(end, |held| end.min(*held));
        while self.fetch.next < limit {
            let (offset, hard_limit) = (self.fetch.next, self.hard_limit);
            // Reads in flight may return less than they reserved.
            let may_get_more = budget.reserved > 0 && hard_limit < self.left();
            if may_get_more && hard_limit < expected_bytes(source.store, partition, offset, limit) {
                return Ok(());
            }
            let is_first = budget.used() == 0 && !budget.follows_records;
            if is_first {
                budget.first = Some(self.index);
            }
            if let Some(read) = state
                .log()
                .and_then(|log| source.store.read_cached(log, offset..limit, hard_limit))
            {
                shared.bytes += self.accept(source, budget, read, Some(end));
            } else if let Some(local_start) = self.fetch.remote_end(source.store, Some(state)) {
                shared.bytes += self.read_remote(source, budget, local_start)?;
                if self.fetch.next == offset {
                    break;
                }
            } else if !is_first
                && (budget.is_full
                    || state
                        .log()
                        .is_some_and(|log| source.store.exceeds(log, offset, hard_limit)))
            {
                self.skip_reads = true;
                budget.completes_now = true;
                return Ok(());
            } else {
                if budget.used() == 0 && !source.has_room_for_batch(partition, shared.reading) {
                    // It tries again when the partition changes, and at its deadline.
                    return Ok(());
                }
                shared.reading += usize::from(budget.reserved == 0);
                let max_bytes = hard_limit.min(expected_bytes(source.store, partition, offset, limit));
                self.reserved = max_bytes;
                budget.reserved += max_bytes;
                shared.bytes += max_bytes;
                let token = source.store_calls.insert(StoreCall::Read { task, part });
                let request = ReadRequest {
                    token,
                    partition,
                    offset,
                    limit,
                    max_bytes,
                };
                source.store.read(source.authority.now, request, source.disk);
            }
            if !budget.admit(self, source.max_bytes.saturating_sub(shared.bytes)) {
                return Ok(());
            }
        }
        // A leader that may be deposed still serves committed records, but returns an error at the end of them.
        // Otherwise the consumer of a partitioned leader would get neither records nor an error, and never look for
        // the new leader. The error is not combined with records, because Kafka clients would discard them.
        match state.leader().filter(|_| self.got == 0) {
            Some(leader) if source.authority.may_be_deposed(partition, leader) => {
                Err(WireError::NotLeaderOrFollower)
            }
            _ => Ok(()),
        }
    }

    /// Returns the bytes added. A download is not a read in flight, so it never holds back the other partitions of the fetch.
    #[cold]
    fn read_remote(
        &mut self,
        source: &mut Source<'_>,
        budget: &mut FetchAllowance,
        local_start: Offset,
    ) -> Result<usize, WireError> {
        let FetchPart { partition, next, .. } = self.fetch;
        // Clients would discard the records beside an error.
        if self.got > 0 {
            budget.completes_now = true;
            return Ok(0);
        }
        if self.replica == Replica::Follower
            || source
                .tier
                .start(source.store, partition, local_start)
                .is_ok_and(|start| next < start)
        {
            return Err(WireError::OffsetOutOfRange);
        }
        match source.tier.read(
            source.authority.now,
            partition,
            next..local_start,
            self.hard_limit,
        ) {
            Ok(remote) => {
                let bytes = self.accept(source, budget, remote.read, Some(local_start));
                if bytes > 0 && self.committed_from.is_some() {
                    self.aborted = remote.aborted;
                }
                Ok(bytes)
            }
            Err(Miss::Pending) => Ok(0),
            Err(Miss::Failed) => Err(WireError::StorageError),
        }
    }

    /// Checks that this replica still serves the part, and returns it with the offset at which reads end.
    #[inline]
    fn readable_end<'a>(&self, source: &Source<'a>) -> Result<(&'a Partition, Offset), WireError> {
        let FetchPart {
            partition,
            epoch,
            next,
            ..
        } = self.fetch;
        let (state, high_watermark) = match (self.fetch.state(source.partitions), self.replica) {
            (None, Replica::Follower) => return Err(WireError::NotLeaderOrFollower),
            (None, _) => return Err(not_hosted(source.authority.metadata, partition)),
            (Some(state), Replica::Follower) => (state, source.follower_watermark(Some(state), epoch)?),
            (Some(state), _) => match state.leading(epoch)? {
                leader if source.authority.may_be_deposed_uncleanly(partition, leader) => {
                    return Ok((state, next));
                }
                leader => (state, leader.high_watermark()),
            },
        };
        Ok((
            state,
            source.read_limit(state, high_watermark, self.committed_from),
        ))
    }

    /// Adds a read's batches if they fit, and returns the bytes added. The readable records end at `end`.
    fn accept(
        &mut self,
        source: &Source<'_>,
        budget: &mut FetchAllowance,
        read: ReadBytes,
        end: Option<Offset>,
    ) -> usize {
        let has_more = Some(read.next) < end;
        // Some clients never get past a response without records, so these bytes do not count and the next read is
        // again the first.
        if has_more && self.got == 0 && self.fetch.skips(&read) {
            return 0;
        }
        let bytes = length(&read.batches);
        let no_room = bytes > self.hard_limit || budget.got + bytes > budget.max_bytes;
        let oversize = no_room && (self.got > 0 || budget.first != Some(self.index));
        budget.completes_now |= oversize;
        budget.is_full |= oversize && self.hard_limit < self.left();
        if bytes == 0 || oversize {
            self.skip_reads = true;
            return 0;
        }
        if self.committed_from.is_some() {
            let aborted = source
                .store
                .aborted(self.fetch.partition, self.fetch.next..read.next);
            add_aborted(&mut self.aborted, aborted);
        }
        self.got += bytes;
        budget.got += bytes;
        if has_more && bytes >= MIN_READ_BYTES {
            // The next batch would probably be read from disk only to be found too large.
            let batch = batch::peek(&read.batches[0]).map_or(0, |header| header.size);
            self.skip_reads = self.left() < batch.max(self.fetch.max_bytes / 16);
            budget.completes_now |= self.skip_reads;
        }
        self.fetch.extend(read);
        bytes
    }

    #[inline(always)]
    fn result(&mut self, source: &Source<'_>) -> (u32, FetchResult) {
        let state = self.fetch.state(source.partitions);
        let mut native = match self.replica {
            Replica::Follower => self.respond_as_follower(source, state),
            Replica::Leader | Replica::Preferred(_) => self.fetch.respond(source.store, state),
        };
        if state
            .and_then(Partition::leader)
            .is_some_and(|it| it.may_lack_tail())
        {
            native.log_end = None;
        }
        let stable = native.high_watermark.and_then(|high_watermark| {
            let stable = source.stable_offset(state?, high_watermark).or(native.log_start);
            stable.filter(|stable| *stable < high_watermark)
        });
        let extra = Stability {
            stable,
            is_committed: self.committed_from.is_some(),
            aborted: take(&mut self.aborted),
            is_out_of_service: native.error.is_some() && !state.is_some_and(Partition::is_in_service),
            preferred_replica: match self.replica {
                Replica::Preferred(node) => Some(node),
                Replica::Leader | Replica::Follower => None,
            },
        };
        (
            self.index,
            FetchResult {
                fetched: native,
                stability: extra,
            },
        )
    }

    /// Reports the start of the whole log. A follower sends the consumer back to the leader for the records in the bucket.
    #[inline(never)]
    fn adapt_to_tier(
        &self,
        source: &Source<'_>,
        FetchResult {
            fetched: native,
            stability: extra,
        }: &mut FetchResult,
    ) {
        let Some(state) = self.fetch.state(source.partitions).filter(|it| it.is_tiered()) else {
            return;
        };
        native.log_start = native
            .log_start
            .and_then(|local| state.visible_start(source.tier, source.store, local));
        if self.replica == Replica::Follower && native.error == Some(WireError::OffsetOutOfRange) {
            native.error = None;
            native.high_watermark = source.follower_watermark(Some(state), self.fetch.epoch).ok();
            extra.stable = Some(self.fetch.next);
            extra.preferred_replica = state.follower().and_then(|it| it.leader());
        }
    }

    fn respond_as_follower(
        &mut self,
        source: &Source<'_>,
        state: Option<&Partition>,
    ) -> FetchedPartition<BufSlice> {
        let FetchPart {
            partition,
            epoch,
            error,
            ..
        } = self.fetch;
        let view = state.and_then(|state| view_of(source.store, state));
        let is_deleted = view.is_some_and(|view| self.fetch.next < view.log_start);
        let high_watermark = match (source.follower_watermark(state, epoch), error) {
            (Err(error), _) => return FetchedPartition::failed(partition, error),
            // Without offsets, as on Kafka: clients then check with the leader.
            _ if is_deleted => return FetchedPartition::failed(partition, WireError::OffsetOutOfRange),
            (_, Some(WireError::OffsetOutOfRange)) => {
                return FetchedPartition::failed(partition, WireError::NotLeaderOrFollower);
            }
            (Ok(high_watermark), _) => Some(high_watermark),
        };
        source.stats.follower_read_bytes.add(self.got as u64);
        let records = take(&mut self.fetch.records);
        FetchedPartition {
            error,
            epoch,
            high_watermark,
            records,
            ..self.fetch.respond(source.store, state)
        }
    }
}
