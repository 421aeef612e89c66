//! A job's view of a store: it may read logs and use their segments, but cannot move an offset or reach the journal.

use std::ops::Range;

use crate::canary::Canary;
use crate::clock::WallTime;
use crate::config::StoreConfig;
use crate::io::FileIds;
use crate::names::SegmentName;
use crate::partition::compaction::Compaction;
use crate::partition::damage::Damage;
use crate::partition::deleted_prefix::DeletedPrefix;
use crate::partition::first_batches::FirstBatch;
use crate::partition::log::Log;
use crate::partition::segment::Segment;
use crate::partition::task::Task;
use crate::stats::StoreStats;
use crate::types::{LogNo, Now, Offset};

/// The current state of the store, as far as jobs need it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Conditions {
    pub(crate) time: WallTime,
    /// The shard is fenced or stopping.
    pub(crate) is_halted: bool,
    /// The logs' settings are known to be current.
    pub(crate) may_delete: bool,
    pub(crate) has_journal_room: bool,
    /// Producers are waiting for the device and the core.
    pub(crate) is_contended: bool,
    /// The largest write that the I/O scheduler wants now.
    pub(crate) write_bytes: usize,
    pub(crate) checkpoints_begun: u64,
    pub(crate) checkpoints_completed: u64,
    /// The next one cannot complete until something is freed.
    pub(crate) are_checkpoints_blocked: bool,
    /// The most bytes to free at once.
    pub(crate) shrink_bytes: u64,
}

pub(crate) struct Context<'a> {
    pub(super) cfg: &'a StoreConfig,
    pub(super) stats: &'a mut StoreStats,
    pub(super) files: &'a mut FileIds,
    pub(super) store: Conditions,
    logs: &'a mut [Option<Box<Log>>],
    tasks: Vec<(LogNo, Task)>,
}

impl<'a> Context<'a> {
    pub(crate) fn new(
        cfg: &'a StoreConfig,
        logs: &'a mut [Option<Box<Log>>],
        stats: &'a mut StoreStats,
        files: &'a mut FileIds,
        store: Conditions,
    ) -> Context<'a> {
        Context {
            cfg,
            files,
            store,
            stats,
            logs,
            tasks: Vec::new(),
        }
    }

    pub(crate) fn into_tasks(self) -> Vec<(LogNo, Task)> {
        self.tasks
    }

    pub(super) fn push(&mut self, no: LogNo, task: Task) {
        self.tasks.push((no, task));
    }

    /// Includes deleted logs, because their numbers are not reused.
    pub(super) fn log_count(&self) -> usize {
        self.logs.len()
    }

    pub(super) fn log(&self, no: LogNo) -> Option<&Log> {
        self.logs.get(no.0 as usize)?.as_deref()
    }

    pub(super) fn segment(&self, no: LogNo, base: Offset) -> Option<&Segment> {
        self.log(no)?.segment(base)
    }

    pub(super) fn segment_mut(&mut self, no: LogNo, base: Offset) -> Option<&mut Segment> {
        self.log_mut(no)?.segment_mut(base)
    }

    pub(super) fn mark_scrubbed(&mut self, no: LogNo, began_ms: i64) {
        if let Some(log) = self.log_mut(no) {
            log.scrubbed_ms = Some(began_ms);
        }
    }

    /// Clears the damage within `bytes`, and returns the number of ranges cleared.
    pub(super) fn mark_intact(&mut self, no: LogNo, segment: Offset, bytes: Range<u64>) -> u64 {
        self.log_mut(no).map_or(0, |log| log.clear_damage(segment, bytes))
    }

    pub(super) fn note_first_batch(&mut self, no: LogNo, name: SegmentName, first: FirstBatch) {
        if let Some(log) = self.log_mut(no) {
            log.note_first_batch(name, first);
        }
    }

    pub(super) fn forget_damage(&mut self, no: LogNo, damage: &Damage) {
        if let Some(log) = self.log_mut(no) {
            log.damage.retain(|known| known != damage);
        }
    }

    pub(super) fn set_deleted_prefix(&mut self, no: LogNo, prefix: DeletedPrefix) {
        if let Some(log) = self.log_mut(no) {
            log.set_deleted_prefix(prefix);
        }
    }

    pub(super) fn compaction(&mut self, no: LogNo) -> Option<&mut Compaction> {
        Some(&mut self.log_mut(no)?.compaction)
    }

    /// Records that a batch from another replica replaces a damaged one.
    pub(super) fn note_restored(&mut self, now: Now, no: LogNo, batch: &[u8]) {
        self.stats.restored_bytes += batch.len() as u64;
        let wall_ms = self.store.time.stamp();
        if let Some(log) = self.log_mut(no) {
            log.invalidate_producers(batch, Now { wall_ms, ..now });
        }
    }

    /// Returns the checkpoint count at which both snapshots that recovery could use reflect the current state.
    pub(super) fn checkpoints_from_now(&self) -> u64 {
        self.store.checkpoints_begun + 2
    }

    /// Returns whether `count` checkpoints are complete, and requests the next one if not.
    pub(super) fn has_checkpoints(&mut self, no: LogNo, count: u64) -> bool {
        let Conditions {
            checkpoints_begun: begun,
            checkpoints_completed: completed,
            ..
        } = self.store;
        let has_them = completed >= count || Canary::SwapBeforeCheckpoints.is_on();
        if !has_them && begun == completed && !self.store.is_halted {
            self.push(no, Task::Checkpoint);
        }
        has_them
    }

    fn log_mut(&mut self, no: LogNo) -> Option<&mut Log> {
        self.logs.get_mut(no.0 as usize)?.as_deref_mut()
    }
}
