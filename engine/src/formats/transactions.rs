//! The transactions of a partition: which are open, and which were aborted.
//!
//! The table is a function of the batches in the log. It is *stale* when it may differ from that function, after a deep
//! truncation, a loss or a repair. There is then no last stable offset until a rebuild
//! has read the whole log.

mod codec;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use crate::canary::Canary;
use crate::clock::Correction;
use crate::formats::batch::BatchHeader;
use crate::formats::batch::marker::Marker;
use crate::types::Offset;

/// What a partition knows of a transactional producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Participant {
    /// The highest producer epoch of its batches and markers.
    pub epoch: i16,
    /// The highest coordinator epoch of its markers; -1 before the first.
    pub coordinator_epoch: i32,
    /// The first offset of its open transaction.
    pub open_since: Option<Offset>,
    /// The producer epoch of that transaction.
    pub open_epoch: i16,
    /// Wall time of its last batch or marker.
    pub last_ms: i64,
}

/// A transaction that has its marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct EndedTransaction {
    pub producer_id: i64,
    pub first: Offset,
    pub marker: Offset,
    /// No transaction with a later marker begins below this.
    floor: Offset,
    epoch: i16,
}

impl EndedTransaction {
    /// One that is only reported to readers, and is in no table.
    #[doc(hidden)]
    #[must_use]
    pub fn new(producer_id: i64, first: Offset, marker: Offset) -> EndedTransaction {
        EndedTransaction {
            producer_id,
            first,
            marker,
            floor: Offset(0),
            epoch: 0,
        }
    }

    /// Whether a batch is one of its own, or its marker.
    #[must_use]
    pub fn contains(&self, header: &BatchHeader) -> bool {
        header.is_transactional()
            && header.producer_id == self.producer_id
            && (self.first..=self.marker).contains(&header.base_offset)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TransactionTable {
    participants: BTreeMap<i64, Participant>,
    /// The first offset and the producer of each open transaction.
    open: BTreeSet<(Offset, i64)>,
    /// Transactions whose markers are not known to be committed, by marker. A truncation reopens them.
    unsettled: VecDeque<EndedTransaction>,
    /// The end of the last marker that has left `unsettled`.
    settled_to: Offset,
    /// By marker.
    aborted: VecDeque<EndedTransaction>,
    /// The first offsets of transactions that are sure to get a commit marker. Not stored.
    decided: BTreeSet<Offset>,
    is_stale: bool,
}

impl TransactionTable {
    /// Records a batch at the end of the log. `marker` is its content, if it is one.
    pub(crate) fn record(&mut self, header: &BatchHeader, marker: Option<Marker>, now_ms: i64) {
        if !header.is_transactional() {
            return;
        }
        let (producer_id, offset) = (header.producer_id, header.base_offset);
        let participant = self.participants.entry(producer_id).or_insert(Participant {
            epoch: header.producer_epoch,
            coordinator_epoch: -1,
            open_since: None,
            open_epoch: header.producer_epoch,
            last_ms: now_ms,
        });
        participant.epoch = participant.epoch.max(header.producer_epoch);
        participant.last_ms = now_ms;
        if !header.is_marker() {
            participant.open_epoch = header.producer_epoch;
            let first = *participant.open_since.get_or_insert(offset);
            self.open.insert((first, producer_id));
            return;
        }
        // An unknown kind of control batch ends nothing.
        let Some(marker) = marker else { return };
        participant.coordinator_epoch = participant.coordinator_epoch.max(marker.coordinator_epoch);
        let Some(first) = participant.open_since.take() else {
            return;
        };
        self.open.remove(&(first, producer_id));
        let ended = EndedTransaction {
            producer_id,
            first,
            marker: offset,
            epoch: participant.open_epoch,
            floor: self
                .open
                .first()
                .map_or(header.next_offset(), |(first, _)| *first),
        };
        self.unsettled.push_back(ended);
        if !marker.is_commit {
            self.aborted.push_back(ended);
        }
    }

    /// Notes that the markers below `high_watermark` are committed.
    #[inline]
    pub(crate) fn settle(&mut self, high_watermark: Offset) {
        if !self.unsettled.is_empty() {
            self.settle_below(high_watermark);
        }
    }

    #[inline(never)]
    fn settle_below(&mut self, high_watermark: Offset) {
        while let Some(ended) = self.unsettled.front().filter(|it| it.marker < high_watermark) {
            self.settled_to = ended.marker.plus(1);
            self.decided.remove(&ended.first);
            self.unsettled.pop_front();
        }
    }

    /// The offset below which every transaction has a committed marker; `None` while the table is stale.
    pub(crate) fn stable_offset(&self, high_watermark: Offset) -> Option<Offset> {
        self.first_undecided(high_watermark, |_| false)
    }

    /// Like [`Self::stable_offset`], but also past decided transactions.
    pub(crate) fn readable_offset(&self, high_watermark: Offset) -> Option<Offset> {
        self.first_undecided(high_watermark, |first| self.decided.contains(first))
    }

    pub(crate) fn set_decided(&mut self, producer_id: i64) {
        let first = self.participant(producer_id).and_then(|it| it.open_since);
        self.decided.extend(first);
    }

    fn first_undecided(
        &self,
        high_watermark: Offset,
        is_decided: impl Fn(&Offset) -> bool,
    ) -> Option<Offset> {
        if self.open.is_empty() && self.unsettled.is_empty() {
            return (!self.is_stale).then_some(high_watermark);
        }
        let open = self
            .open
            .iter()
            .map(|(first, _)| *first)
            .find(|first| !is_decided(first));
        let uncommitted = self.unsettled.iter().filter(|it| it.marker >= high_watermark);
        let firsts = uncommitted
            .map(|it| it.first)
            .filter(|first| !is_decided(first))
            .chain(open);
        (!self.is_stale).then(|| firsts.fold(high_watermark, Offset::min))
    }

    /// The aborted transactions that overlap `offsets`, by marker.
    pub(crate) fn aborted(&self, offsets: Range<Offset>) -> impl Iterator<Item = EndedTransaction> {
        let from = self.aborted.partition_point(|it| it.marker < offsets.start);
        let mut floor = Offset(0);
        let candidates = self.aborted.range(from..).copied();
        candidates
            .take_while(move |it| std::mem::replace(&mut floor, it.floor) < offsets.end)
            .filter(move |it| it.first < offsets.end)
    }

    /// Drops everything from `end` on, to which the log was truncated.
    pub(crate) fn truncate(&mut self, end: Offset) {
        self.decided.clear();
        for (_, producer_id) in self.open.split_off(&(end, i64::MIN)) {
            self.set_open(producer_id, None);
        }
        let kept = self.unsettled.partition_point(|it| it.marker < end);
        for ended in self.unsettled.split_off(kept) {
            if ended.first < end && !Canary::TruncationKeepsMarker.is_on() {
                self.open.insert((ended.first, ended.producer_id));
                self.set_open(ended.producer_id, Some(&ended));
            }
        }
        self.aborted
            .truncate(self.aborted.partition_point(|it| it.marker < end));
        self.is_stale |= self.settled_to > end;
    }

    fn set_open(&mut self, producer_id: i64, reopened: Option<&EndedTransaction>) {
        if let Some(participant) = self.participants.get_mut(&producer_id) {
            participant.open_since = reopened.map(|it| it.first);
            participant.open_epoch = reopened.map_or(participant.epoch, |it| it.epoch);
        }
    }

    /// Notes that batches at the end of the log are lost. Markers may have been among them.
    pub(crate) fn record_loss(&mut self) {
        self.is_stale |= !self.open.is_empty();
    }

    pub(crate) fn invalidate(&mut self) {
        self.is_stale = true;
    }

    pub(crate) fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// Forgets the aborted transactions whose markers lie below `offset`, because their batches are gone.
    pub(crate) fn forget_aborted(&mut self, offset: Offset) {
        self.aborted
            .drain(..self.aborted.partition_point(|it| it.marker < offset));
        if self.aborted.len() < self.aborted.capacity() / 3 {
            self.aborted.shrink_to_fit();
        }
    }

    /// Forgets idle producers, by the time of their last batch. One with an undecided transaction stays.
    pub(crate) fn expire_if(&mut self, is_expired: impl Fn(i64) -> bool) {
        // Any of them may have one.
        if self.is_stale {
            return;
        }
        let unsettled: BTreeSet<i64> = self.unsettled.iter().map(|it| it.producer_id).collect();
        self.participants
            .retain(|id, it| it.open_since.is_some() || unsettled.contains(id) || !is_expired(it.last_ms));
    }

    pub(crate) fn correct_times(&mut self, correction: &Correction) {
        for participant in self.participants.values_mut() {
            correction.apply(&mut participant.last_ms);
        }
    }

    pub(crate) fn participant(&self, producer_id: i64) -> Option<&Participant> {
        self.participants.get(&producer_id)
    }

    pub(crate) fn aborted_count(&self) -> usize {
        self.aborted.len()
    }

    pub(crate) fn open_transactions(&self) -> impl Iterator<Item = (Offset, i64)> {
        self.open.iter().copied()
    }

    pub(crate) fn participants(&self) -> impl ExactSizeIterator<Item = (i64, &Participant)> {
        self.participants.iter().map(|(id, it)| (*id, it))
    }
}
