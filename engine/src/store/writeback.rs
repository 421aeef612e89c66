//! Writes durable bytes from memory back to segments, seals segments, and evicts cached tails.
//!
//! Invariants:
//!
//! - Only durable bytes are written, in whole blocks, and each block once. A sealing segment's last block is padded
//!   with zeros, and its file is then truncated to the exact length.
//! - A failed write fences the partition in the same step and is never retried. The exception is a full disk: the same
//!   bytes are written again from memory once there is space.

use std::collections::VecDeque;

use crate::error::FenceReason;
use crate::formats::epochs::{CHECKPOINT_NAME, encode_checkpoint};
use crate::formats::producers::encode_file;
use crate::io::scheduler::{IoClass, Pace};
use crate::io::{DiskError, DiskOp, Done, FileClass, FileId};
use crate::limits::BLOCK;
use crate::partition::log::LogState;
use crate::partition::log::{Listing, Log};
use crate::partition::segment::{FileState, SegmentState};
use crate::store::shutdown::ShutdownPhase;
use crate::store::small_files::SmallKind;
use crate::store::{Outbox, Pending, Store};
use crate::types::LogNo;
use crate::types::{Now, Offset, PartitionId, Pos};

/// Write-back bytes per journal byte, at the lowest and the highest urgency. Write-back keeps up with appends somewhere
/// in between.
const CALM_SHARE: f64 = 1.0 / 32.0;
const URGENT_SHARE: f64 = 4.0;
/// Fraction of the dirty limit that a burst may use before write-back takes more of the device.
const CALM_DIRTY: f64 = 2.0 / 3.0;
/// Write-backs of one segment in flight at once.
const PER_SEGMENT: usize = 4;

/// Write-back state of a shard.
#[derive(Debug, Default)]
pub(crate) struct WriteBack {
    /// Logs with something worth writing.
    queue: VecDeque<LogNo>,
    /// Logs whose allocation failed and may need a retry for accepted bytes.
    pub(crate) retry: Vec<LogNo>,
    /// Accepted bytes hit a full disk, and no allocation or write has succeeded since.
    pub(crate) full: bool,
    /// Operations in flight.
    pub(crate) in_flight: usize,
    /// Accepted bytes not yet in segments.
    pub(crate) dirty: u64,
    /// Bytes of tails in memory.
    pub(crate) memory: u64,
    /// Written ranges that may be evicted from memory, oldest first.
    cache: VecDeque<(LogNo, Offset, Pos)>,
}

impl Store {
    /// Queues a log for write-back when it has something worth writing.
    pub(crate) fn queue_write_back(&mut self, no: LogNo) {
        let least = self.cfg.write_back_bytes;
        let Some(log) = self.log_mut(no) else { return };
        if log.queued || !log.may_write_back() {
            return;
        }
        let pin = log.pin;
        let mut open = log
            .segments
            .iter()
            .rev()
            .take_while(|s| s.state() != SegmentState::Sealed);
        let worth = open.any(|segment| match segment.state() {
            SegmentState::Active => {
                let ready = segment.writable_end().0.saturating_sub(segment.submitted.0);
                // Unwritten bytes before an extent keep the extent and all later bytes in memory.
                ready >= least.min(if segment.extents.is_empty() { least } else { 1 })
                    || (ready > 0
                        && pin.is_some_and(|(base, pos)| segment.base < base || segment.submitted < pos))
            }
            SegmentState::Sealing => {
                segment.writable_end() > segment.submitted || segment.needs_final_truncation()
            }
            SegmentState::Sealed => false,
        });
        if worth {
            log.queued = true;
            self.write_back.queue.push_back(no);
        }
    }

    /// Issues write-backs while there is room in flight.
    pub(crate) fn pump_write_back(&mut self, now: Now, out: &mut Outbox) {
        if self.fenced.is_some() || self.stop == ShutdownPhase::Finished {
            return;
        }
        while !self.write_back.queue.is_empty() && self.write_back_pace().is_some() {
            let Some(no) = self.write_back.queue.pop_front() else {
                break;
            };
            if let Some(log) = self.log_mut(no) {
                log.queued = false;
            }
            self.write_back_log(now, no, out);
        }
        self.evict();
    }

    fn write_back_pace(&self) -> Option<Pace> {
        let pace = self
            .io
            .write_back_pace(self.cfg.calm_bytes, self.cfg.write_back_depth);
        pace.filter(|pace| self.write_back.in_flight < pace.depth)
    }

    /// Returns when paced write-back must resume even without an event.
    pub(crate) fn write_back_due(&self) -> Option<u64> {
        let waits = !self.write_back.queue.is_empty() && self.write_back.in_flight == 0;
        self.io
            .write_back_due()
            .filter(|_| waits && self.fenced.is_none() && self.stop != ShutdownPhase::Finished)
    }

    /// Returns the write-back bytes allowed per journal byte.
    ///
    /// The share is minimal while a third of the dirty limit and half of the journal are free, and rises as either
    /// fills. Below 45% of free journal, it is also high enough for a waiting checkpoint to finish in time.
    pub(crate) fn write_back_share(&self) -> f64 {
        if self.is_stopping() {
            return URGENT_SHARE;
        }
        let room = self.commit.data_room() as f64;
        let capacity = self.commit.data_capacity().max(1) as f64;
        let dirty = self.write_back.dirty as f64 / self.cfg.dirty_bytes.max(1) as f64;
        let urgency = ((dirty - CALM_DIRTY) / (1.0 - CALM_DIRTY))
            .max(1.0 - 2.0 * room / capacity)
            .clamp(0.0, 1.0);
        let by_bounds = CALM_SHARE + (URGENT_SHARE - CALM_SHARE) * urgency * urgency;
        let draining = self.checkpoint.left_to_drain(self.stats.written_back_bytes) as f64;
        let by_checkpoint = match room < 0.45 * capacity {
            true => draining / (room - capacity / 8.0).max(1.0),
            false => 0.0,
        };
        by_bounds.max(by_checkpoint).min(URGENT_SHARE)
    }

    fn write_back_log(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        let Some(log) = self.log(no) else { return };
        if !log.may_write_back() {
            return;
        }
        let open: Vec<Offset> = log
            .segments
            .iter()
            .rev()
            .take_while(|s| s.state() != SegmentState::Sealed)
            .filter(|s| s.writable_end() > s.submitted || s.needs_final_truncation())
            .map(|s| s.base)
            .collect();
        for base in open.into_iter().rev() {
            self.write_back_segment(now, no, base, out);
        }
    }

    fn write_back_segment(&mut self, now: Now, no: LogNo, base: Offset, out: &mut Outbox) {
        loop {
            self.pass_extents(no, base, out);
            let Some(pace) = self.write_back_pace() else {
                return;
            };
            let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) else {
                return;
            };
            let end = segment.writable_end();
            if segment.refused || segment.in_flight.len() >= PER_SEGMENT {
                return;
            }
            if segment.submitted >= end && !segment.needs_final_truncation() {
                return;
            }
            let FileState::Open(file) = segment.file else {
                self.advance_allocation(now, no, base, out);
                return;
            };
            if segment.submitted >= end {
                self.truncate_file(no, base, file, out);
                return;
            }
            if segment.allocated < end {
                self.advance_allocation(now, no, base, out);
                return;
            }
            let from = segment.submitted;
            let to = end.min(from.plus(pace.piece));
            let bufs = segment.write_buffers(from, to);
            segment.submitted = to;
            segment.in_flight.push_back((to, false));
            let bytes = to.0 - from.0;
            let op = self.ops.id(Pending::WriteBack {
                log: no,
                base,
                end: to,
                bytes,
                // A separate sync distinguishes a bad sector, which fences the partition, from a failed flush, which
                // fences the shard. After a small write the sync would cost more than it saves.
                then_sync: pace.sync && bytes >= self.cfg.calm_bytes / 2,
            });
            self.write_back.in_flight += 1;
            self.io.submit(
                IoClass::WriteBack,
                op,
                DiskOp::Write {
                    file,
                    pos: from.0,
                    bufs,
                    sync: false,
                },
                &mut out.ops,
            );
            self.io.dispatch(&mut out.ops);
        }
    }

    /// Flushes a written piece from the device cache, so that the next journal frame does not have to. Returns `false`
    /// if the sync is no longer useful.
    pub(crate) fn sync_written(
        &mut self,
        log: LogNo,
        base: Offset,
        end: Pos,
        bytes: u64,
        out: &mut Outbox,
    ) -> bool {
        let segment = self.log(log).and_then(|log| log.segment(base));
        let segment = segment.filter(|_| self.fenced.is_none());
        let Some(FileState::Open(file)) = segment.map(|segment| segment.file) else {
            return false;
        };
        let sync = Pending::SyncWritten {
            log,
            base,
            end,
            bytes,
        };
        out.ops.push((self.ops.id(sync), DiskOp::Sync { file }));
        true
    }

    #[expect(clippy::too_many_arguments, reason = "the fields of one pending operation")]
    pub(crate) fn write_back_done(
        &mut self,
        now: Now,
        no: LogNo,
        base: Offset,
        end: Pos,
        bytes: u64,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        self.write_back.in_flight -= 1;
        let Some(log) = self.log_mut(no) else { return };
        let Some(segment) = log.segment_mut(base) else {
            return;
        };
        match result {
            Ok(_) => {
                let before = segment.written;
                segment.write_completed(end);
                segment.pass_extents();
                self.write_back.full = false;
                self.stats.written_back_bytes += bytes;
                self.stats.write_backs += 1;
                self.written_moved(no, base, before, out);
            }
            Err(DiskError::NoSpace) => {
                // The bytes are in memory and in the journal: they are written again when there is space.
                segment.write_refused(end);
                self.allocation_failed(now, no, DiskError::NoSpace, out);
            }
            Err(_) => {
                // Mark the write as ended, because a deletion waits until nothing is in flight.
                segment.write_refused(end);
                self.fence_partition(no, FenceReason::SegmentFailed, out);
            }
        }
        self.queue_write_back(no);
    }

    /// Updates the dirty bytes and the cache after a segment's written position has advanced from `before`.
    pub(crate) fn written_moved(&mut self, no: LogNo, base: Offset, before: Pos, out: &mut Outbox) {
        let Some(log) = self.log_mut(no) else { return };
        let (fenced, is_cold) = (log.fenced.is_some(), log.is_catching_up);
        let Some(segment) = log.segment_mut(base) else {
            return;
        };
        let (before, written) = (before.min(segment.end()), segment.written.min(segment.end()));
        if !fenced {
            self.write_back.dirty = self.write_back.dirty.saturating_sub(written.0 - before.0);
        }
        match is_cold {
            true => self.evict_run(no, base, written),
            false => self.write_back.cache.push_back((no, base, written)),
        }
        self.segment_written(no, base, out);
    }

    /// Follows up on write-back progress: writes epochs and index blocks, seals the segment, and releases a waiting
    /// checkpoint.
    pub(crate) fn segment_written(&mut self, no: LogNo, base: Offset, out: &mut Outbox) {
        self.write_epochs(no, out);
        self.write_index_blocks(no, base, out);
        let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) else {
            return;
        };
        if segment.needs_final_truncation()
            && let FileState::Open(file) = segment.file
        {
            self.truncate_file(no, base, file, out);
        }
        self.unpin(no);
    }

    /// Gives a sealing segment's file its exact length.
    fn truncate_file(&mut self, no: LogNo, base: Offset, file: FileId, out: &mut Outbox) {
        // Segments seal in order, so the unsealed ones are always a suffix of the log.
        if self.log(no).and_then(Log::first_unsealed) != Some(base) {
            return;
        }
        let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) else {
            return;
        };
        segment.cutting = true;
        let len = segment.end().0;
        let op = self.ops.id(Pending::TruncateFile { log: no, base });
        out.ops.push((op, DiskOp::Resize { file, len }));
    }

    pub(crate) fn file_truncated(
        &mut self,
        no: LogNo,
        base: Offset,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        let segment = self.log_mut(no).and_then(|log| log.segment_mut(base));
        let Some(segment) = segment.filter(|s| s.state() == SegmentState::Sealing) else {
            return;
        };
        segment.cutting = false;
        if result.is_err() {
            self.fence_partition(no, FenceReason::SegmentFailed, out);
            return;
        }
        segment.set_state(SegmentState::Sealed);
        self.write_seal(no, base, out);
        self.checkpoint.sealed.push((no, base));
        // The next segment may have waited for this one to seal.
        self.queue_write_back(no);
        self.unpin(no);
    }

    /// Closes the active segment for appends and opens the next one in memory; its files follow before the first append.
    pub(crate) fn roll(&mut self, no: LogNo, out: &mut Outbox) {
        let Some(log) = self.log_mut(no) else { return };
        let id = log.id;
        let next = log.log_end();
        if next == log.active().base {
            return;
        }
        let producers = encode_file(id, next, &log.producers);
        let path = log.path(next, "producers");
        let base = log.active().base;
        log.active_mut().set_state(SegmentState::Sealing);
        log.push_segment(next);
        // Files that an earlier run left above this segment now lie between two live segments.
        let unlisted = log.listing != Listing::Known && !log.leftovers;
        log.leftovers |= unlisted;
        let useless = log.producers.is_empty() || log.producers.is_stale();
        if unlisted {
            self.pending_removals.leftovers.push(no);
        }
        if !useless {
            self.write_small(
                no,
                SmallKind::Producers { segment: next },
                FileClass::Epochs,
                path,
                0,
                &producers,
                true,
                out,
            );
        }
        // If the last block is already written, only the file's truncation remains.
        self.segment_written(no, base, out);
        self.queue_write_back(no);
    }

    /// Writes the leader epoch checkpoint file if the epochs have changed.
    pub(crate) fn write_epochs(&mut self, no: LogNo, out: &mut Outbox) {
        let Some(log) = self.log_mut(no) else { return };
        if !log.epochs_dirty || log.dir != crate::partition::log::DirState::Made {
            return;
        }
        let bytes = encode_checkpoint(log.id, log.epochs.iter());
        let path = format!("{}/{CHECKPOINT_NAME}", log.dir());
        if self.small.is_writing(no, SmallKind::Epochs) {
            return;
        }
        if let Some(log) = self.log_mut(no) {
            log.epochs_dirty = false;
        }
        self.write_small(
            no,
            SmallKind::Epochs,
            FileClass::Epochs,
            path,
            0,
            &bytes,
            true,
            out,
        );
    }

    /// Makes the replayed bytes that were already in their segments eligible for eviction.
    pub(crate) fn adopt_written(&mut self, no: LogNo) {
        let Some(log) = self.logs.get(no.0 as usize).and_then(Option::as_ref) else {
            return;
        };
        let written = log.segments.iter().filter(|s| s.written > s.tail.start());
        let runs = written.map(|s| (no, s.base, s.written));
        self.write_back.cache.extend(runs);
    }

    /// The memory limit for tails: half of the budget, or the dirty bytes plus an eighth of the budget if that is more.
    fn memory_bound(&self) -> u64 {
        let half = self.cfg.memory_bytes / 2;
        half.max(self.write_back.dirty.saturating_add(half / 4))
    }

    /// Whether tails may reserve capacity ahead of need. Without this limit, 10,000 tails that took 60 KiB each would
    /// allocate chunks of 64 KiB next, 640 MB in all, regardless of the budget.
    pub(crate) fn has_memory_to_spare(&self) -> bool {
        self.write_back.memory < self.memory_bound() / 8 * 9
    }

    /// Evicts written bytes, oldest first, while the memory limit is exceeded.
    fn evict(&mut self) {
        while self.write_back.memory > self.memory_bound() {
            let Some((no, base, pos)) = self.write_back.cache.pop_front() else {
                return;
            };
            self.evict_run(no, base, pos);
        }
        self.bound_cache();
    }

    /// Makes the partition's next batch the first of a segment, and returns that segment's base.
    pub fn begin_segment(&mut self, partition: PartitionId, out: &mut Outbox) -> Option<Offset> {
        let no = self
            .find_no(partition)
            .filter(|_| self.fenced.is_none() && !self.is_stopping())?;
        self.log(no)
            .filter(|log| log.served && log.fenced.is_none() && log.state == LogState::Open)?;
        self.roll(no, out);
        Some(self.log(no)?.active().base)
    }

    /// Seals a segment that has a committed batch, and evicts it, so that reads meet a fault injected into its file.
    /// Repeat the call until it returns true.
    pub fn evict_segment(&mut self, partition: PartitionId, base: Offset, out: &mut Outbox) -> bool {
        let Some(log) = self.find_no(partition).and_then(|no| self.log_mut(no)) else {
            return true;
        };
        let committed = log.high_watermark;
        let Some(segment) = log.segment_mut(base) else {
            return true;
        };
        match segment.state() {
            SegmentState::Active if committed > base => _ = self.begin_segment(partition, out),
            SegmentState::Sealed if committed >= segment.next => {
                let freed = segment.tail.release();
                self.write_back.memory = self.write_back.memory.saturating_sub(freed);
                return true;
            }
            _ => {}
        }
        false
    }

    fn evict_run(&mut self, no: LogNo, base: Offset, pos: Pos) {
        let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) else {
            return;
        };
        // A truncation may have removed the range, and bytes appended there since are not in the file yet.
        let floor = pos.min(segment.written).floor(BLOCK as u64);
        let freed = segment.tail.evict(floor) + segment.tail.shrink(floor);
        self.write_back.memory = self.write_back.memory.saturating_sub(freed);
    }

    /// Bounds the list of written ranges, so that it cannot outgrow the data that it describes.
    fn bound_cache(&mut self) {
        const MAX_RUNS: usize = 1 << 16;
        while self.write_back.cache.len() > MAX_RUNS {
            let Some((no, base, pos)) = self.write_back.cache.pop_front() else {
                return;
            };
            self.evict_run(no, base, pos);
        }
    }
}
