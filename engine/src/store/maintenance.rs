//! Wires retention, inventory, scrub, repair and the cleaner to the store, and carries out their tasks.

use crate::clock::Clock;
use crate::error::CommandError;
use crate::formats::batch;
use crate::io::buf::BufSlice;
use crate::io::scheduler::IoClass;
use crate::io::{DiskError, Done};
use crate::maintenance::cleaner::Cleaner;
use crate::maintenance::prerequisites::{Examination, Missing};
use crate::maintenance::reclaim::Reclaim;
use crate::maintenance::retention::{RetainedLog, Step};
use crate::maintenance::scrub::{Scrub, ScrubView};
use crate::maintenance::{Conditions, Context};
use crate::partition::compaction::Horizon;
use crate::partition::repair::Repair;
use crate::partition::repair::in_place::RepairableRange;
use crate::partition::task::{Purpose, Task};
use crate::store::read::JobKind;
use crate::store::writeback::Usage;
use crate::store::{Outbox, Pending, Store, StoreEvent, log_in, report_failure};
use crate::types::{LogNo, Now, Offset, PartitionId};

const MAX_WRITE_BYTES: u64 = 2 << 20;

/// The jobs that work through a [`Context`].
struct Jobs<'a> {
    scrub: &'a mut Scrub,
    cleaner: &'a mut Cleaner,
    reclaim: &'a mut Reclaim,
}

impl Store {
    /// Requests a scrub of a partition, unless one that began at or after `since_ms` (wall clock) is complete. Returns
    /// its progress, or `None` for an unknown partition.
    pub fn scrub(&mut self, partition: PartitionId, since_ms: i64) -> Option<ScrubView> {
        let view = self.scrub_view(partition, since_ms)?;
        if !view.done {
            self.scrub.request(self.find_no(partition)?, since_ms);
        }
        Some(view)
    }

    /// Returns the progress of a partition's scrub that began at or after `since_ms`.
    #[must_use]
    pub fn scrub_view(&self, partition: PartitionId, since_ms: i64) -> Option<ScrubView> {
        let no = self.find_no(partition)?;
        Some(self.scrub.progress(no, self.log(no)?, since_ms))
    }

    /// Partitions with damage that can be repaired from another replica.
    #[must_use]
    pub fn repairable_partitions(&self) -> Vec<PartitionId> {
        let served = self.logs.iter().flatten().filter(|log| log.served);
        let hurt = served.filter(|log| !log.damage.is_empty() || !log.unreadable.is_empty());
        hurt.filter(|log| log.repairable_ranges().next().is_some())
            .map(|log| log.id)
            .collect()
    }

    /// Returns the part below `limit` of a partition's `nth` repairable range; `nth` wraps around.
    #[must_use]
    pub fn repairable_range(
        &self,
        partition: PartitionId,
        nth: usize,
        limit: Offset,
    ) -> Option<RepairableRange> {
        let log = self.log(self.find_no(partition)?)?;
        let repairable_ranges = || {
            log.repairable_ranges()
                .filter(|range| range.offsets.start < limit.0)
        };
        let mut range = repairable_ranges().nth(nth.checked_rem(repairable_ranges().count())?)?;
        range.offsets.end = range.offsets.end.min(limit.0);
        Some(range)
    }

    /// Replaces a damaged range, or a prefix of it, with `batches` from another replica; `Done` once they are written.
    /// They are served from then on, or, if the segment's file is being rebuilt, once its last batch has arrived.
    ///
    /// The caller must ensure that the batches are committed; the store checks everything else.
    #[cfg(test)]
    pub(crate) fn restore(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        batches: &BufSlice,
        out: &mut Outbox,
    ) {
        self.restore_from(now, token, partition, (batches, Horizon::default()), out);
    }

    /// Whether a give-up or compaction, of this log or up to `source`, prevents a byte-for-byte repair from `offset` on.
    #[must_use]
    pub fn needs_splice(&self, partition: PartitionId, offset: Offset, source: Horizon) -> bool {
        let is_spliced =
            |no| self.cleaner.is_splicing(no) || self.log(no).is_some_and(|log| log.needs_splice(offset));
        offset < source.removed || self.find_no(partition).is_some_and(is_spliced)
    }

    /// Like [`Store::restore`], with the horizon at which the other replica read the batches. If either log is
    /// compacted, `Done` only means that they were accepted, including fillers for given-up offsets. The damage is
    /// cleared once the whole segment is rewritten.
    pub fn restore_from(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        (batches, source): (&BufSlice, Horizon),
        out: &mut Outbox,
    ) {
        let result = self.command_target(partition).and_then(|no| {
            if batch::peek(batches)
                .is_some_and(|first| self.needs_splice(partition, first.base_offset, source))
            {
                self.with_cleaner(now, out, |cleaner, cx| {
                    cleaner.splice(now, no, (batches, source), cx)
                })?;
                self.perform(now, no, Task::Done(token, Ok(())), out);
                return Ok(());
            }
            if batch::peek(batches).is_some() {
                // A file that was begun at an earlier log start may have the same name.
                self.with_repair(now, no, out, |repair| repair.discard_stale_files());
            }
            let stamped = self.stamped(now);
            let begun = self.with_repair(now, no, out, |repair| {
                repair
                    .begin_new_file(stamped, token, batches)
                    .unwrap_or_else(|| repair.begin_in_place(stamped, token, batches))
            });
            begun.unwrap_or(Err(CommandError::Busy))
        });
        report_failure(token, partition, result, out);
    }

    /// Whether the beginning of a missing file has been restored, and can be used without the rest.
    #[doc(hidden)]
    #[must_use]
    pub fn has_partial_file(&self, partition: PartitionId) -> bool {
        self.find(partition).is_ok_and(|log| log.partial_file().is_some())
    }

    /// Makes that beginning a segment of its own. `Done` when durable.
    #[doc(hidden)]
    pub fn finish_partial_file(&mut self, now: Now, token: u64, partition: PartitionId, out: &mut Outbox) {
        let result = self.command_target(partition).and_then(|no| {
            self.with_repair(now, no, out, |repair| repair.finish_partial_file(token))
                .unwrap_or(Err(CommandError::Busy))
        });
        report_failure(token, partition, result, out);
    }

    /// Declares the partitions' settings current until this monotonic time. Unless the call is repeated by then, retention
    /// and compaction pause, because someone may have asked to keep the records.
    pub fn lease_settings(&mut self, now: Now, until: u64) {
        self.retention.renew_lease(now, until);
    }

    /// Replaces the configured `producer_expiry_ms`.
    #[doc(hidden)]
    pub fn set_producer_expiry(&mut self, expiry_ms: u64) {
        self.cfg.producer_expiry_ms = expiry_ms;
    }

    /// Whether the lease of [`Self::lease_settings`] allows deletions now.
    #[doc(hidden)]
    #[must_use]
    pub fn has_current_settings(&self, now: Now) -> bool {
        self.retention.may_delete(now)
    }

    /// Frees the space of deleted records also in a segment that still has others.
    /// While space `is_scarce` or the disk is full, retention
    /// deletes parts of segments too. Repeat the call when that changes.
    #[doc(hidden)]
    pub fn reclaim_space(&mut self, is_scarce: bool) {
        self.reclaim.enable(is_scarce);
    }

    pub(super) fn needs_every_block(&self) -> bool {
        self.reclaim.is_urgent(self.is_disk_full())
    }

    pub(super) fn run_retention(&mut self, now: Now, out: &mut Outbox) {
        if self.fenced.is_some() {
            return;
        }
        let Some(slice) = self.retention.poll(now, self.logs.len(), &self.cfg) else {
            return;
        };
        let time = self.wall_time(now);
        let step = if self.is_disk_full() || self.needs_every_block() { Step::Delete } else { slice.step };
        // Other timers wait for their settings, which arrive after the cluster's time. This one needs none.
        let expires_producers =
            slice.expires_producers && !self.clock.as_ref().is_some_and(Clock::awaits_cluster);
        let logs = slice.logs.map(|no| LogNo(no as u32));
        for no in logs.clone() {
            self.with_repair(now, no, out, |repair| repair.discard_stale_files());
            if expires_producers {
                self.expire_producers(now, no, out);
            }
            self.apply_retention(now, Examination::new(no, step), out);
            self.maintain_transactions(now, no, out);
            if let Some(log) = log_in(&mut self.logs, no).filter(|log| log.served) {
                self.returns.poll(no, log);
            }
            self.close_idle_file(time, no, out);
            self.release_sealed_tails(time, no);
        }
        self.sweep_indexes(out);
        self.reads.expire_shared();
        let examinations = Vec::from_iter(logs.map(|no| Examination::new(no, step)));
        self.finish_examinations(now, &examinations, out);
    }

    #[cold]
    pub(super) fn resume_examinations(&mut self, now: Now, out: &mut Outbox) {
        while !self.is_halted()
            && let Some(examination) = self.prerequisites.next_ready(&self.logs)
        {
            self.apply_retention(now, examination, out);
            self.finish_examinations(now, &[examination], out);
        }
    }

    /// Shows the logs to the cleaner, looks for their deleted prefixes, and finds out the ages of their active segments.
    fn finish_examinations(&mut self, now: Now, examinations: &[Examination], out: &mut Outbox) {
        let (time, mut needs) = (self.retention_time(now), Vec::new());
        if self.retention.may_delete(now) {
            self.with_cleaner(now, out, |cleaner, cx| {
                needs.extend(
                    examinations
                        .iter()
                        .filter_map(|it| Some((*it, cleaner.examine(now, it.log, cx)?))),
                );
            });
        }
        if let Some(min_bytes) = self.reclaim.min_bytes(self.is_disk_full()) {
            self.with_jobs(now, out, |jobs, cx| {
                // The cleaner reads a segment to its end, even if the log start passes it.
                let idle = examinations.iter().filter(|it| !jobs.cleaner.is_reading(it.log));
                needs.extend(
                    idle.filter_map(|it| Some((*it, jobs.reclaim.examine(now, it.log, min_bytes, cx)?))),
                );
            });
        }
        let rolling = examinations.iter().filter(|it| it.step != Step::Find);
        needs.extend(rolling.filter_map(|it| Some((*it, self.retained(it.log)?.needs_active_index(time)?))));
        for (examination, missing) in needs {
            self.load_prerequisite(examination, missing, out);
        }
    }

    fn load_prerequisite(&mut self, examination: Examination, missing: Missing, out: &mut Outbox) {
        let no = examination.log;
        let Some(log) = self.logs[no.0 as usize].as_deref() else {
            return;
        };
        match missing {
            Missing::Listing => {
                self.prerequisites.await_listing(examination);
                self.files().list_segments(no, out);
            }
            Missing::Index(needed) => {
                for base in self.prerequisites.await_index(examination, log, needed) {
                    self.files().load_index(no, base, out);
                }
            }
        }
    }

    fn retained(&self, no: LogNo) -> Option<RetainedLog<'_>> {
        RetainedLog::of(self.log(no)?)
    }

    fn expire_producers(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        let (expiry, time) = (self.cfg.producer_expiry_ms, self.wall_time(now));
        if self
            .log_mut(no)
            .is_some_and(|log| log.producers.expire_if(|last_ms| time.age(last_ms) >= expiry) > 0)
        {
            // Appends may be waiting for a rebuild of the table that is no longer needed.
            self.drain_waiting(now, no, out);
        }
    }

    fn maintain_transactions(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        let Some(log) = self.log_mut(no) else { return };
        let gone = log.durable_start.max(log.compaction.progress.resolved());
        log.producers.transactions.forget_aborted(gone);
        if log.producers.transactions.is_stale() {
            self.rebuild_producers(now, no, out);
        }
    }

    fn apply_retention(&mut self, now: Now, examination: Examination, out: &mut Outbox) {
        let (no, step, time) = (examination.log, examination.step, self.retention_time(now));
        let (min_freed, quiet_ms) = (
            self.reclaim.min_bytes(self.is_disk_full()),
            self.cfg.delete_delay_ms / 2,
        );
        let Some(log) = self.log_mut(no) else { return };
        log.complete_append_times(time);
        // Only sealed segments are removed. A small one is spared while it is in use, unless its records may be the only space
        // that can be freed, or are to leave the disk for a bucket.
        let is_quiet = time.age(log.active().last_append_ms) >= quiet_ms;
        let is_due = min_freed.is_some_and(|bytes| is_quiet || log.active().end().0 >= bytes);
        if log.is_all_deleted() && (is_due || log.tiering.generation.is_some() || self.is_disk_full()) {
            self.roll(no, out);
        }
        let Some(log) = self.retained(no) else { return };
        if log.needs_listing() {
            return self.load_prerequisite(examination, Missing::Listing, out);
        }
        if step != Step::Find && log.needs_roll(time) {
            self.roll(no, out);
        }
        let (start, missing) = self
            .retained(no)
            .map(|log| {
                if self.needs_every_block() {
                    log.new_start_within_segment(time)
                } else {
                    log.new_start(time)
                }
            })
            .unwrap_or_default();
        match start.filter(|_| step == Step::Delete) {
            Some(start) if self.retention.may_delete(now) && self.commit.has_command_room() => {
                self.expire_below(now, no, start);
            }
            Some(_) => self.retention.retry_deletion(now),
            None => {}
        }
        if let Some(missing) = missing {
            self.load_prerequisite(examination, missing, out);
        }
    }

    #[inline]
    pub(super) fn pump_reclaim(&mut self, now: Now, out: &mut Outbox) {
        if self.reclaim.is_due(now) && !self.is_halted() {
            self.with_jobs(now, out, |jobs, cx| jobs.reclaim.poll(now, cx));
        }
    }

    pub(super) fn pump_inventory(&mut self, now: Now, out: &mut Outbox) {
        if self.is_halted() {
            return;
        }
        while let Some((no, tasks)) = self.inventory.advance(&self.logs, &mut self.ops.files) {
            tasks
                .into_iter()
                .for_each(|task| self.perform(now, no, task, out));
        }
    }

    #[inline]
    pub(super) fn pump_returns(&mut self, now: Now, out: &mut Outbox) {
        let is_halted = self.is_halted();
        while !self.returns.is_idle()
            && let Some((no, tasks)) = self
                .returns
                .advance(&mut self.logs, &mut self.ops.files, is_halted)
        {
            tasks
                .into_iter()
                .for_each(|task| self.perform(now, no, task, out));
        }
    }

    pub(super) fn pump_scrub(&mut self, now: Now, out: &mut Outbox) {
        let is_periodic = self.cfg.scrub_bytes_per_second > 0;
        if self.scrub.is_due(now, is_periodic) && !self.is_halted() {
            self.with_jobs(now, out, |jobs, cx| jobs.scrub.poll(now, cx));
        }
    }

    pub(super) fn pump_cleaner(&mut self, now: Now, out: &mut Outbox) {
        if !self.cleaner.is_idle() {
            self.with_cleaner(now, out, |cleaner, cx| cleaner.poll(now, cx));
        }
    }

    pub(super) fn task_completed(
        &mut self,
        now: Now,
        no: LogNo,
        purpose: Purpose,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        match purpose {
            Purpose::Inventory => self.inventory.completed(result),
            Purpose::Returns => {
                self.returns.completed(result);
                self.pump_returns(now, out);
            }
            Purpose::ScrubRead { segment, from, to } => {
                self.with_jobs(now, out, |jobs, cx| {
                    jobs.scrub.read_done((no, segment), (from, to), result, cx);
                });
            }
            Purpose::ScrubWrite { segment } => {
                self.with_jobs(now, out, |jobs, cx| {
                    jobs.scrub.write_done((no, segment), &result, cx);
                });
            }
            Purpose::Cleaner(job) => {
                self.with_cleaner(now, out, |cleaner, cx| cleaner.disk_completed(job, &result, cx));
            }
            Purpose::Reclaim => self.with_jobs(now, out, |jobs, cx| jobs.reclaim.completed(now, &result, cx)),
            Purpose::RepairInPlace => {
                let stamped = self.stamped(now);
                _ = self.with_repair(now, no, out, |repair| repair.in_place_completed(stamped, result));
            }
            Purpose::RepairNewFile => {
                _ = self.with_repair(now, no, out, |repair| repair.new_file_completed(result));
            }
        }
    }

    fn with_cleaner<T>(
        &mut self,
        now: Now,
        out: &mut Outbox,
        step: impl FnOnce(&mut Cleaner, &mut Context<'_>) -> T,
    ) -> T {
        self.with_jobs(now, out, |jobs, cx| step(jobs.cleaner, cx))
    }

    /// Runs one step of a job, then performs its tasks.
    fn with_jobs<T>(
        &mut self,
        now: Now,
        out: &mut Outbox,
        step: impl FnOnce(Jobs<'_>, &mut Context<'_>) -> T,
    ) -> T {
        let conditions = self.conditions(now);
        let mut cx = Context::new(
            &self.cfg,
            &mut self.logs,
            &mut self.stats,
            &mut self.ops.files,
            conditions,
        );
        let jobs = Jobs {
            scrub: &mut self.scrub,
            cleaner: &mut self.cleaner,
            reclaim: &mut self.reclaim,
        };
        let result = step(jobs, &mut cx);
        for (no, task) in cx.into_tasks() {
            self.perform(now, no, task, out);
        }
        result
    }

    fn conditions(&mut self, now: Now) -> Conditions {
        Conditions {
            time: self.wall_time(now),
            is_halted: self.is_halted(),
            may_delete: self.retention.may_delete(now),
            has_journal_room: self.commit.has_command_room(),
            is_contended: self.io.is_contended(),
            write_bytes: self.io.piece().min(if self.io.is_pacing() {
                self.cfg.calm_bytes
            } else {
                MAX_WRITE_BYTES
            }) as usize,
            checkpoints_begun: self.checkpoint.begun(),
            checkpoints_completed: self.checkpoint.completed(),
            are_checkpoints_blocked: self.checkpoint.is_blocked(),
            shrink_bytes: self.io.shrink_bytes(self.needs_every_block()),
        }
    }

    /// `None` when the log is gone.
    fn with_repair<T>(
        &mut self,
        now: Now,
        no: LogNo,
        out: &mut Outbox,
        step: impl FnOnce(&mut Repair<'_>) -> T,
    ) -> Option<T> {
        let log = self.logs.get_mut(no.0 as usize)?.as_deref_mut()?;
        let mut repair = Repair::new(log, &mut self.ops.files, &mut self.stats);
        let result = step(&mut repair);
        for task in repair.into_tasks() {
            self.perform(now, no, task, out);
        }
        Some(result)
    }

    fn perform(&mut self, now: Now, no: LogNo, task: Task, out: &mut Outbox) {
        match task {
            Task::Disk(purpose, op) => out
                .ops
                .push((self.ops.id(Pending::Task { log: no, purpose }), op)),
            Task::Schedule(class, purpose, op) => {
                self.schedule(class, Pending::Task { log: no, purpose }, op, out);
            }
            Task::Close(file) => self.files().close_file(file, out),
            Task::CloseSegment(base, file) => {
                self.open_files.note_closed(no, base);
                self.files().close_file(file, out);
            }
            Task::ListSegments => self.files().list_segments(no, out),
            Task::NoteDiverged(name) => {
                if let Some(log) = self.log_mut(no) {
                    log.note_diverged(name);
                }
                self.set_aside_below(now, no, out);
            }
            Task::OpenDirectory => self.advance_active_allocation(now, no, out),
            Task::OpenSegment(base) => self.files().open_segment(no, base, false, out),
            Task::LoadIndex(base) => self.files().load_index(no, base, out),
            Task::InvalidateIndex(base) => self.files().invalidate_index(no, base),
            Task::NoteDamage(damage) => self.note_damage(now, no, damage),
            Task::NoteUnreadable(damage) => self.note_unreadable(now, no, damage, out),
            Task::SetAside(path) => self.files().set_aside(no, path, false, None, out),
            Task::SegmentSuperseded => {
                self.set_aside_below(now, no, out);
                self.replan_reads(now, no, out);
            }
            Task::TailResized { before, after } => {
                self.write_back.add(Usage::memory(after));
                self.write_back.remove(Usage::memory(before));
            }
            Task::Checkpoint => self.request_checkpoint(),
            Task::Read(job, request) => self.start_job(
                now,
                IoClass::Compaction,
                request.partition,
                JobKind::Cleaner(job, request),
                out,
            ),
            Task::Roll => self.roll(no, out),
            Task::Scrub => {
                let since_ms = self.wall_time(now).steady();
                self.scrub.request(no, since_ms);
            }
            Task::SearchReturns => {
                if let Some(log) = log_in(&mut self.logs, no) {
                    self.returns.request(no, log);
                }
            }
            Task::Recall {
                lost,
                batches,
                is_in_place,
            } => {
                let stamped = self.stamped(now);
                self.with_repair(now, no, out, |repair| {
                    repair.recall(stamped, &lost, &batches, is_in_place);
                });
            }
            Task::RecordHorizon => self.record_horizon(now, no),
            Task::EndSwap(segment) => self.end_swap(now, no, segment.map(|segment| *segment), out),
            Task::Fence(reason) => self.fence_partition(no, reason, out),
            Task::FenceShard(reason) => self.fence_shard(reason, out),
            Task::Done(token, result) => self.end_command(now, no, token, result, out),
        }
    }

    fn end_command(
        &mut self,
        now: Now,
        no: LogNo,
        token: u64,
        result: Result<(), CommandError>,
        out: &mut Outbox,
    ) {
        let done = self.log(no).map(|log| StoreEvent::Done {
            token,
            partition: log.id,
            result,
        });
        out.events.extend(done);
        self.advance_truncation(now, no, out);
    }
}
