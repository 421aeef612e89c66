//! The fetch of one partition, by a consumer or a follower: its validation, its records and its response.

use ringfence_engine::formats::batch::{self, BatchHeader};
use ringfence_engine::formats::epochs::EpochOf;
use ringfence_engine::partition::compaction::Horizon;
use ringfence_engine::store::{PartitionView, ReadBytes, Store, Unread};
use ringfence_protocol::native::replication::{Divergence, FetchOutcome};
use ringfence_protocol::native::{FetchPartition, FetchedPartition};

use crate::replica::leader::divergence;
use crate::shard::partition::Partition;
use crate::shard::partitions::{Partitions, Slot};
use crate::util::pieces::{headers, length};
use crate::{BufSlice, Canary, LeaderEpoch, Offset, PartitionId, WireError};

/// In one response. Further partitions fetch again.
const MAX_PRODUCER_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(in crate::shard) struct FetchPart {
    pub(crate) partition: PartitionId,
    pub(crate) epoch: Option<LeaderEpoch>,
    /// The partition's slot, or `None` if the fetch is invalid or diverged.
    pub(crate) slot: Option<Slot>,
    pub(crate) next: Offset,
    pub(crate) max_bytes: usize,
    pub(crate) error: Option<WireError>,
    pub(crate) outcome: FetchOutcome,
    pub(crate) records: Vec<BufSlice>,
    /// For a follower: the log's horizon when `records` were read.
    pub(crate) horizon: Horizon,
}

impl FetchPart {
    fn new(requested: &FetchPartition) -> FetchPart {
        FetchPart {
            partition: requested.partition,
            epoch: requested.epoch,
            slot: None,
            next: requested.offset,
            max_bytes: requested.max_bytes as usize,
            error: None,
            outcome: FetchOutcome::Plain,
            records: Vec::new(),
            horizon: Horizon::default(),
        }
    }

    /// Creates a part that carries only an error.
    pub(crate) fn failed(requested: &FetchPartition, error: WireError) -> FetchPart {
        FetchPart {
            error: Some(error),
            ..FetchPart::new(requested)
        }
    }

    /// Validates a fetch: role and leader epoch (in `leading`), divergence, offset range. `Err` names the old epochs that
    /// must be read before the divergence check.
    #[inline(always)]
    pub(crate) fn validate(
        store: &Store,
        leading: Result<&Partition, WireError>,
        requested: &FetchPartition,
    ) -> Result<FetchPart, EpochOf> {
        let mut part = FetchPart::new(requested);
        match leading.map(|state| (state.slot(), view_of(store, state))) {
            Err(error) => part.error = Some(error),
            Ok((_, None)) => part.error = Some(WireError::UnknownTopicOrPartition),
            Ok((slot, Some(view))) => match compare(store, &view, requested)? {
                None if (view.log_start..=view.log_end).contains(&part.next) => part.slot = Some(slot),
                None => part.error = Some(WireError::OffsetOutOfRange),
                Some((epoch, end)) => part.outcome = FetchOutcome::Diverged(Divergence { epoch, end }),
            },
        }
        Ok(part)
    }

    #[inline]
    pub(crate) fn state<'a>(&self, partitions: &'a Partitions) -> Option<&'a Partition> {
        match self.slot {
            Some(slot) => partitions.get(slot),
            None => partitions.get(&self.partition),
        }
    }

    /// The local start of a tiered partition, if the next records lie below it.
    #[inline]
    pub(super) fn remote_end(&self, store: &Store, state: Option<&Partition>) -> Option<Offset> {
        Some(view_of(store, state.filter(|it| it.is_tiered())?)?.log_start).filter(|start| self.next < *start)
    }

    /// Gives a follower that will copy only the local tail the producers of the earlier records. Returns their
    /// size. The response has `used` bytes of those already.
    pub(crate) fn add_producers(&mut self, store: &Store, state: Option<&Partition>, used: usize) -> usize {
        if self.error != Some(WireError::OffsetOutOfRange)
            || self.remote_end(store, state).is_none()
            || Canary::TailLacksProducers.is_on()
        {
            return 0;
        }
        if used >= MAX_PRODUCER_BYTES {
            self.error = Some(WireError::OffsetNotAvailable);
        } else if let Some(snapshot) = store.producers_below_start(self.partition) {
            (self.outcome, self.records) = (FetchOutcome::Producers, vec![BufSlice::copy_of(&snapshot)]);
        }
        length(&self.records)
    }

    /// Moves the records into a leader's response.
    #[inline(always)]
    pub(crate) fn respond(&mut self, store: &Store, state: Option<&Partition>) -> FetchedPartition<BufSlice> {
        let leader = state.and_then(Partition::leader);
        // Leadership ended while the part was being read or was queued, so there is no high watermark to report.
        if leader.is_none() && self.error.is_none() {
            self.error = Some(WireError::NotLeaderOrFollower);
            self.records.clear();
        }
        if let Some(state) = state {
            self.records
                .iter()
                .for_each(|piece| state.add_traffic(piece.len()));
        }
        let view = state.and_then(|state| view_of(store, state));
        FetchedPartition {
            partition: self.partition,
            error: self.error,
            epoch: leader.map(|leader| leader.epoch()),
            high_watermark: leader.map(|leader| leader.high_watermark()),
            log_start: view.map(|view| view.log_start),
            log_end: view.map(|view| view.log_end),
            outcome: self.outcome,
            records: std::mem::take(&mut self.records),
        }
    }

    /// Adds the batches of a read.
    #[inline]
    pub(super) fn extend(&mut self, read: ReadBytes) {
        let batches = self.continued_by(read.batches);
        if self.records.is_empty() {
            self.records = batches;
        } else {
            self.records.extend(batches);
        }
        self.next = read.next;
    }

    /// Skips a first read that holds only batches emptied by compaction, and returns whether it did. One filler batch
    /// replaces all such reads, so that offsets stay contiguous.
    pub(super) fn skips(&mut self, read: &ReadBytes) -> bool {
        let Some(last) = last_if_all_emptied(&read.batches) else {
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
    #[inline]
    fn continued_by(&self, mut batches: Vec<BufSlice>) -> Vec<BufSlice> {
        let first = batches.first().and_then(|piece| batch::peek(piece));
        if first.is_some_and(|first| first.base_offset < self.next) {
            clip_first(&mut batches, self.next);
        }
        batches
    }
}

#[cold]
fn clip_first(batches: &mut Vec<BufSlice>, from: Offset) {
    if let Some(piece) = batches.first()
        && let Some(first) = batch::peek(piece)
        && let Some(rest) = batch::clip(&first, from, first.next_offset())
    {
        let pieces = [BufSlice::copy_of(&rest), piece.slice(first.size..piece.len())];
        batches.splice(..1, pieces.into_iter().filter(|piece| !piece.is_empty()));
    }
}

#[inline]
pub(super) fn view_of(store: &Store, state: &Partition) -> Option<PartitionView> {
    store.view_at(state.log()?)
}

/// Returns the diverging epoch and its end offset if the requester's log diverges from the local one.
#[inline]
pub(super) fn compare(
    store: &Store,
    view: &PartitionView,
    requested: &FetchPartition,
) -> Result<Option<(LeaderEpoch, Offset)>, EpochOf> {
    let Some(last) = requested.last_fetched_epoch else {
        return Ok(None);
    };
    if Canary::RangeBeforeDivergence.is_on() && requested.offset > view.log_end {
        return Ok(None);
    }
    // If this log knows nothing about the epoch, no record is known to match.
    let own = store.end_offset_for(requested.partition, last);
    let own = own.map_err(|Unread| EpochOf::End(last))?;
    let nothing = (last, view.log_start);
    Ok(divergence(last, requested.offset, own.unwrap_or(nothing)))
}

/// The bytes to reserve for a read: twice the estimate from the segment's average record size, and at least 1 KiB.
/// If there is more, the next read returns it.
pub(in crate::shard) fn expected_bytes(store: &Store, id: PartitionId, from: Offset, limit: Offset) -> usize {
    let about = store.bytes_between(id, from, limit);
    usize::try_from(2 * about).unwrap_or(usize::MAX).max(1 << 10)
}

fn last_if_all_emptied(pieces: &[BufSlice]) -> Option<BatchHeader> {
    headers(pieces).try_fold(None, |_, header| {
        (header.count == 0 && !header.is_given_up()).then_some(Some(header))
    })?
}

#[cfg(test)]
mod tests {
    use ringfence_engine::formats::batch::{BatchBuilder, NewRecord};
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
        FetchPart::new(&request)
    }

    /// A batch of one record, at offset 0.
    fn record() -> Vec<u8> {
        let mut builder = BatchBuilder::new();
        builder
            .push(NewRecord {
                timestamp: 0,
                ..NewRecord::default()
            })
            .unwrap();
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
