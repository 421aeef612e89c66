//! Wires the cleaner to the store, and lets the owner exchange horizons between replicas.
use crate::canary::Canary;
use crate::error::{CommandError, FenceReason};
use crate::io::{DiskError, Done};
use crate::journal::commit::Effect;
use crate::maintenance::cleaner::CleanerStats;
use crate::partition::compaction::{CompactionPolicy, Horizon};
use crate::partition::log::Log;
use crate::partition::segment::{FileState, Segment};
use crate::store::writeback::Usage;
use crate::store::{LogHandle, Outbox, Store};
use crate::types::{LeaderEpoch, LogNo, Now, Offset, PartitionId};

/// Why a follower must [clear](Store::clear) its log before it copies more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MustResync {
    #[error("the leader has purged tombstones that this replica never received")]
    MissedTombstones,
    #[error("the leader changed while this replica was copying a compacted log")]
    PartialCopy,
}

impl Store {
    /// Enables or disables compaction of a partition from the next retention check on. Like the settings, the policy is
    /// not persisted.
    pub fn set_compaction(&mut self, partition: PartitionId, policy: Option<CompactionPolicy>) {
        if let Some(log) = self.served_mut(partition) {
            log.compaction.policy = policy;
        }
    }

    /// Bounds the key map of a pass; by default an eighth of `memory_bytes`, up to 128 MiB.
    pub fn set_cleaner_memory(&mut self, bytes: usize) {
        self.cleaner.set_memory(bytes);
    }

    /// Keeps the tombstones from `limit` on, for a follower that would otherwise need a full resync.
    pub fn limit_purge(&mut self, partition: PartitionId, limit: Option<Offset>) {
        if let Some(log) = self.served_mut(partition) {
            log.compaction.purge_limit = limit;
        }
    }

    /// Has a partition compacted up to `end` if that much is committed, whatever its policy, and even without one.
    ///
    /// A replica that has purged the tombstones below `end` can be repaired only from a log without their victims.
    pub fn request_cleaning(&mut self, partition: PartitionId, end: Offset) {
        if let Some(log) = self.served_mut(partition).filter(|log| end <= log.high_watermark) {
            log.compaction.requested = log.compaction.requested.max(end);
        }
    }

    /// How far compaction has changed a partition.
    #[must_use]
    pub fn horizon(&self, partition: PartitionId) -> Horizon {
        self.handle_of(partition)
            .map(|log| self.horizon_at(log))
            .unwrap_or_default()
    }

    /// [`Store::horizon`] by handle.
    #[inline]
    #[must_use]
    pub fn horizon_at(&self, log: LogHandle) -> Horizon {
        self.served(log)
            .map(|log| log.compaction.horizon())
            .unwrap_or_default()
    }

    /// Returns the cleaner's metrics. Iterates over all partitions.
    #[must_use]
    pub fn cleaner_stats(&self) -> CleanerStats {
        let logs = (0..).map(LogNo).zip(&self.logs);
        self.cleaner
            .stats(logs.filter_map(|(no, log)| Some((no, log.as_deref()?))))
    }

    /// Whether a partition may continue with batches that the leader of `epoch` read at the horizon `source`.
    ///
    /// # Errors
    /// The reason why the follower must resync.
    #[cfg(test)]
    pub(crate) fn check_source(
        &self,
        partition: PartitionId,
        epoch: LeaderEpoch,
        source: Horizon,
    ) -> Result<(), MustResync> {
        self.handle_of(partition)
            .map_or(Ok(()), |log| self.check_source_at(log, epoch, source))
    }

    /// [`Store::check_source`] by handle.
    ///
    /// # Errors
    /// The reason for a full resync.
    #[inline]
    pub fn check_source_at(
        &self,
        log: LogHandle,
        epoch: LeaderEpoch,
        source: Horizon,
    ) -> Result<(), MustResync> {
        let Some(log) = self.served(log) else {
            return Ok(());
        };
        let (progress, offsets) = (&log.compaction.progress, log.log_start..log.log_end());
        if progress.is_orphaned(&offsets, epoch) && !Canary::TruncatesBelowHorizon.is_on() {
            return Err(MustResync::PartialCopy);
        }
        if progress.misses_tombstones(&offsets, source) {
            Err(MustResync::MissedTombstones)
        } else {
            Ok(())
        }
    }

    /// Adopts the leader's horizon. Call it before [copying](Store::copy) batches read at `source`; the journal keeps
    /// the order.
    ///
    /// # Errors
    /// If the partition accepts no commands now. The batches must not be copied then.
    pub fn inherit_horizon(
        &mut self,
        now: Now,
        partition: PartitionId,
        epoch: LeaderEpoch,
        source: Horizon,
    ) -> Result<(), CommandError> {
        if source == Horizon::default() && self.horizon(partition) == source {
            return Ok(());
        }
        let no = self.command_target(partition)?;
        self.check_command_room()?;
        let inherit = |log: &mut Log| {
            let offsets = log.log_start..log.log_end();
            if offsets.is_empty() {
                log.compaction.copied_clean = source.clean;
            }
            log.compaction.progress.inherit(&offsets, epoch, source)
        };
        if self.log_mut(no).is_some_and(inherit) {
            self.record_horizon(now, no);
        }
        Ok(())
    }

    fn served_mut(&mut self, partition: PartitionId) -> Option<&mut Log> {
        self.log_mut(self.find_no(partition)?)
    }

    pub(super) fn record_horizon(&mut self, now: Now, no: LogNo) {
        if let Some(record) = self.log(no).map(|log| log.compaction.progress.record(log.id)) {
            self.journal(now, no, record, Effect::None);
        }
    }

    /// Ends a swap: switches the log to the committed `segment`, or keeps the old segments if it is `None`.
    pub(super) fn end_swap(&mut self, now: Now, no: LogNo, segment: Option<Segment>, out: &mut Outbox) {
        let Some(log) = self.log_mut(no) else { return };
        log.compaction.swapping = None;
        if let Some(segment) = segment {
            let offsets = segment.base..segment.next;
            let replaced = log.replace_segments(segment);
            let copied_ms = super::erasure::last_copied_ms(log, offsets.end);
            self.note_deleted(now, copied_ms);
            self.scrub.restart_in(no, &offsets);
            self.files().write_seal(no, offsets.start, out);
            self.indexes.measure(&self.logs, (no, offsets.start));
            for old in replaced {
                self.write_back.remove(Usage::memory(old.tail.memory()));
                self.open_files.note_closed(no, old.base);
                if let FileState::Open(file) = old.file {
                    self.files().close_file(file, out);
                }
                self.files()
                    .rename_segment(no, old.file_name(), old.base != offsets.start, out);
            }
        }
        self.replan_reads(now, no, out);
        self.resume_after_io(now, no, out);
    }

    pub(super) fn superseded_synced(
        &mut self,
        no: LogNo,
        paths: Vec<String>,
        result: &Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        if let Some(log) = self.log_mut(no) {
            log.renaming -= 1;
        }
        match result {
            Ok(_) => paths
                .into_iter()
                .for_each(|path| self.files().set_aside(no, path, false, None, out)),
            Err(_) => self.fence_shard(FenceReason::SyncFailed, out),
        }
    }
}
