//! Read-only queries on a store. None of them waits for the disk.

use crate::error::FenceReason;
use crate::formats::producers::{Producer, ProducerTable};
use crate::formats::transactions::{EndedTransaction, Participant};
use crate::journal::commit::CommitStats;
use crate::partition::damage::Cause;
use crate::partition::log::{Log, PartitionView};
use crate::partition::old_epochs::Missing;
use crate::stats::{StoreGauges, StoreStats};
use crate::store::{LogHandle, Store, Unread};
use crate::types::{LeaderEpoch, Offset, PartitionId};

/// The number of entries that producers have left in memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProducerCounts {
    /// Of [`Store::producers`].
    pub producers: usize,
    /// Of [`Store::participants`].
    pub participants: usize,
    /// Of [`Store::aborted`].
    pub aborted: usize,
}

impl ProducerCounts {
    fn of<'a>(tables: impl IntoIterator<Item = &'a ProducerTable>) -> ProducerCounts {
        let mut counts = ProducerCounts::default();
        for table in tables {
            counts.producers += table.len();
            counts.participants += table.transactions.participants().len();
            counts.aborted += table.transactions.aborted_count();
        }
        counts
    }
}

impl Store {
    /// Returns a partition's offsets and state; `None` if it is unknown, deleted, or was not created in this run.
    #[must_use]
    pub fn view(&self, partition: PartitionId) -> Option<PartitionView> {
        self.view_at(self.handle_of(partition)?)
    }

    /// [`Store::view`] by handle.
    #[inline]
    #[must_use]
    pub fn view_at(&self, log: LogHandle) -> Option<PartitionView> {
        let log = self.served(log)?;
        Some(PartitionView {
            fenced: self.fenced.or(log.fenced),
            ..log.view()
        })
    }

    /// The log start that survives a power cut; [`PartitionView::log_start`] may be ahead of it.
    #[must_use]
    pub fn durable_log_start(&self, partition: PartitionId) -> Option<Offset> {
        self.durable_log_start_at(self.handle_of(partition)?)
    }

    /// [`Store::durable_log_start`] by handle.
    #[inline]
    #[must_use]
    pub fn durable_log_start_at(&self, log: LogHandle) -> Option<Offset> {
        Some(self.served(log)?.durable_start)
    }

    /// Returns the log's largest leader epoch at or below `epoch` and its exclusive end offset, as in Kafka's
    /// `OffsetForLeaderEpoch`. A follower uses it to find where the logs diverge (`docs/internals/replication.md`).
    /// `None` if the log never had an epoch.
    ///
    /// # Errors
    /// [`Unread`]: call [`Store::read_epochs`], and retry when it completes.
    pub fn end_offset_for(
        &self,
        partition: PartitionId,
        epoch: LeaderEpoch,
    ) -> Result<Option<(LeaderEpoch, Offset)>, Unread> {
        match self.find(partition) {
            Ok(log) => log.epoch_end(epoch).map_err(|_: Missing| Unread),
            Err(_) => Ok(None),
        }
    }

    /// The highest leader epoch whose start a partition's log has matched, with or without records of it. The log has everything that
    /// was committed before that epoch.
    #[must_use]
    pub fn accepted_epoch(&self, partition: PartitionId) -> Option<LeaderEpoch> {
        Some(self.find(partition).ok()?.epochs.accepted()).filter(|epoch| epoch.0 > 0)
    }

    /// The newest leader epochs of a partition and the offsets at which they start, oldest first.
    pub fn epoch_starts(&self, partition: PartitionId) -> impl Iterator<Item = (LeaderEpoch, Offset)> {
        let entries = self.find(partition).into_iter().flat_map(|log| log.epochs.iter());
        entries.map(|entry| (entry.epoch, entry.start))
    }

    /// The leader epoch of the record at `offset`; at the log end, that of the next record. `None` if the offset is
    /// older than the in-memory epoch table.
    #[must_use]
    pub fn epoch_at(&self, partition: PartitionId, offset: Offset) -> Option<LeaderEpoch> {
        self.find(partition).ok()?.epochs.epoch_at(offset)
    }

    /// Recovered and created partitions, each with whether the owner has created it in this run.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionId, bool)> + '_ {
        self.logs.iter().flatten().map(|log| (log.id, log.served))
    }

    /// Like [`Store::view`] for all partitions, including recovered ones that the owner has not created yet.
    pub fn views(&self) -> impl Iterator<Item = (PartitionId, PartitionView)> + '_ {
        let logs = self.logs.iter().flatten().filter(|log| !log.is_dropping());
        logs.map(|log| {
            let fenced = self.fenced.or(log.fenced);
            (log.id, PartitionView { fenced, ..log.view() })
        })
    }

    /// Partitions that accept no appends, including recovered ones that the owner has not created yet.
    pub fn fenced_partitions(&self) -> impl Iterator<Item = PartitionId> + '_ {
        let logs = self.logs.iter().flatten().filter(|log| !log.is_dropping());
        logs.filter(|log| self.fenced.or(log.fenced).is_some())
            .map(|log| log.id)
    }

    /// Counters since the start.
    #[must_use]
    pub fn stats(&self) -> &StoreStats {
        &self.stats
    }

    /// Counters of the journal since the start.
    #[must_use]
    pub fn commit_stats(&self) -> &CommitStats {
        &self.commit.stats
    }

    /// Latencies (ns) of journal writes completed since the last call.
    pub fn take_journal_latencies(&mut self) -> std::vec::Drain<'_, u64> {
        self.commit.latencies.drain(..)
    }

    /// The monotonic issue time of the oldest write in flight that acknowledgements wait for: a journal frame or an
    /// extent.
    #[must_use]
    pub fn oldest_journal_write(&self) -> Option<u64> {
        super::earliest([self.commit.oldest_issue(), self.write_path.oldest_issue()])
    }

    /// Returns the gauges. Iterates over all partitions.
    #[must_use]
    pub fn gauges(&self) -> StoreGauges {
        let mut gauges = StoreGauges {
            dirty_bytes: self.write_back.dirty(),
            memory_bytes: self.write_back.memory(),
            cache_bytes: self.reads.cache_bytes(),
            frames_in_flight: self.commit.in_flight(),
            write_backs_in_flight: self.write_back.in_flight(),
            journal_room: self.commit.data_room(),
            ..StoreGauges::default()
        };
        for log in self.logs.iter().flatten() {
            gauges.partitions += 1;
            gauges.strays += usize::from(!log.served);
            gauges.fenced += usize::from(log.fenced.is_some());
            gauges.waiting += log.waiting.len();
            if !log.has_losses() {
                continue;
            }
            for loss in log.losses() {
                let offsets = loss.offsets.end - loss.offsets.start;
                if loss.cause == Cause::GivenUp {
                    gauges.given_up_offsets += offsets;
                } else {
                    gauges.damaged_ranges += 1;
                    gauges.damaged_offsets += offsets;
                }
            }
        }
        gauges
    }

    /// Why the shard is fenced, if it is.
    #[must_use]
    pub fn fenced(&self) -> Option<FenceReason> {
        self.fenced
    }

    /// The idempotent producers that a partition knows.
    pub fn producers(&self, partition: PartitionId) -> impl Iterator<Item = (i64, &Producer)> {
        let log = self.find_no(partition).and_then(|no| self.log(no));
        log.into_iter().flat_map(|log| log.producers.iter())
    }

    /// [`Store::producer`] by handle.
    #[inline]
    #[must_use]
    pub fn producer_at(&self, log: LogHandle, producer_id: i64) -> Option<&Producer> {
        self.served(log)?.producers.get(producer_id)
    }

    /// Whether the log has damaged ranges. Without any, it has no [`Store::sequence_gaps`].
    #[inline]
    #[must_use]
    pub fn is_damaged_at(&self, log: LogHandle) -> bool {
        self.served(log).is_some_and(|log| !log.damage.is_empty())
    }

    /// Whether the log has any [`Store::losses`].
    #[inline]
    #[must_use]
    pub fn has_losses_at(&self, log: LogHandle) -> bool {
        self.served(log).is_some_and(Log::has_losses)
    }

    /// Whether `offset` is in one of the log's [`Store::losses`].
    #[inline]
    #[must_use]
    pub fn is_lost_at(&self, log: LogHandle, offset: Offset) -> bool {
        self.served(log)
            .is_some_and(|log| log.has_losses() && log.is_lost(offset))
    }

    /// The counts of one partition.
    #[must_use]
    pub fn producer_counts(&self, partition: PartitionId) -> ProducerCounts {
        ProducerCounts::of(self.find(partition).map(|log| &log.producers))
    }

    /// The counts of all partitions. Iterates over them.
    #[must_use]
    pub fn total_producer_counts(&self) -> ProducerCounts {
        ProducerCounts::of(self.logs.iter().flatten().map(|log| &log.producers))
    }

    /// The first offset and the producer id of each open transaction of a partition.
    pub fn open_transactions(&self, partition: PartitionId) -> impl Iterator<Item = (Offset, i64)> {
        let log = self.find(partition).into_iter();
        log.flat_map(|log| log.producers.transactions.open_transactions())
    }

    /// The last stable offset: every transaction below it has a marker below `high_watermark`. `None` while the
    /// partition's transactions are being read from its log.
    #[must_use]
    pub fn stable_offset(&self, partition: PartitionId, high_watermark: Offset) -> Option<Offset> {
        self.find(partition).ok()?.stable_offset(high_watermark)
    }

    /// How far committed reads go: like [`Store::stable_offset`], but also past [decided](Store::set_decided) transactions.
    #[must_use]
    pub fn readable_offset(&self, partition: PartitionId, high_watermark: Offset) -> Option<Offset> {
        self.readable_offset_at(self.handle_of(partition)?, high_watermark)
    }

    /// [`Store::readable_offset`] by handle.
    #[must_use]
    #[inline]
    pub fn readable_offset_at(&self, log: LogHandle, high_watermark: Offset) -> Option<Offset> {
        let log = self.served(log)?;
        let readable = log.producers.transactions.readable_offset(high_watermark)?;
        Some(readable.max(log.log_start).min(high_watermark))
    }

    /// Whether [`Store::participant`] reflects every batch of the producer that the store was given.
    #[must_use]
    pub fn is_participant_current(&self, partition: PartitionId, producer_id: i64) -> bool {
        self.find(partition).is_ok_and(|log| {
            !log.producers.transactions.is_stale()
                && log.waiting.iter().all(|it| it.header.producer_id != producer_id)
        })
    }

    /// Where a committed read from `from` has to end: after the next range that was given up, if the partition has
    /// aborted transactions. A marker may be lost there, without which a client would hide the producer's later commits.
    #[must_use]
    pub fn next_transaction_gap(&self, partition: PartitionId, from: Offset) -> Option<Offset> {
        let log = self.find(partition).ok()?;
        let ends = log.given_up.iter().map(|range| Offset(range.offsets.end));
        let end = ends.filter(|end| *end > from).min()?;
        self.aborted(partition, from..end).next().and(Some(end))
    }

    /// The aborted transactions that overlap `offsets`, in the order of their markers.
    pub fn aborted(
        &self,
        partition: PartitionId,
        offsets: std::ops::Range<Offset>,
    ) -> impl Iterator<Item = EndedTransaction> {
        let of = |log: &'_ Log| offsets.start.max(log.compaction.progress.resolved())..offsets.end;
        let log = self.find(partition).ok();
        let aborted = log.map(|log| log.producers.transactions.aborted(of(log)));
        aborted.into_iter().flatten()
    }

    /// Whether a producer's last transaction in the partition was committed. `None` if that transaction is open, has
    /// another epoch, or is forgotten.
    #[must_use]
    pub fn last_outcome(&self, partition: PartitionId, producer_id: i64, epoch: i16) -> Option<bool> {
        let log = self.find(partition).ok()?;
        let last = log
            .producers
            .get(producer_id)
            .filter(|it| it.epoch == epoch)?
            .batches()
            .last()?;
        let is_known = self.participant(partition, producer_id)?.open_since.is_none()
            && self.is_participant_current(partition, producer_id)
            && last.base >= log.log_start.max(log.compaction.progress.resolved());
        let mut aborted = self.aborted(partition, last.base..last.end);
        is_known.then(|| aborted.all(|it| it.producer_id != producer_id))
    }

    /// The transactional producers that a partition knows.
    pub fn participants(&self, partition: PartitionId) -> impl Iterator<Item = (i64, &Participant)> {
        let log = self.find(partition).ok();
        log.into_iter()
            .flat_map(|log| log.producers.transactions.participants())
    }

    /// One of [`Store::participants`].
    #[must_use]
    pub fn participant(&self, partition: PartitionId, producer_id: i64) -> Option<&Participant> {
        self.participant_at(self.handle_of(partition)?, producer_id)
    }

    /// [`Store::participant`] by handle.
    #[inline]
    #[must_use]
    pub fn participant_at(&self, log: LogHandle, producer_id: i64) -> Option<&Participant> {
        self.served(log)?.producers.transactions.participant(producer_id)
    }

    /// Epoch of the last record in the log; `None` when there is none.
    ///
    /// # Errors
    /// [`Unread`]: call [`Store::read_epochs`], and retry when it completes.
    pub fn last_record_epoch(&self, partition: PartitionId) -> Result<Option<LeaderEpoch>, Unread> {
        match self.find(partition) {
            Ok(log) => log.last_record_epoch().map_err(|_: Missing| Unread),
            Err(_) => Ok(None),
        }
    }

    /// The approximate size in bytes of the records in `from..to`; see [`crate::partition::log::Log::bytes_between`].
    #[must_use]
    pub fn bytes_between(&self, partition: PartitionId, from: Offset, to: Offset) -> u64 {
        let log = self.find_no(partition).and_then(|no| self.log(no));
        log.map_or(0, |log| log.bytes_between(from, to))
    }

    /// The exact size of the segments that begin at or after `from`.
    #[doc(hidden)]
    #[must_use]
    pub fn segment_bytes_from(&self, partition: PartitionId, from: Offset) -> u64 {
        let log = self.find_no(partition).and_then(|no| self.log(no));
        let newest_first = log.into_iter().flat_map(|log| log.segments.iter().rev());
        newest_first
            .take_while(|it| it.base >= from)
            .map(|it| it.end().0)
            .sum()
    }
}
