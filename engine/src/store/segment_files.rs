//! Takes a segment's file from creation to seal: issues the steps that allocation and write-back ask for, and resumes
//! the work that waited for them.

use crate::clock::WallTime;
use crate::error::{AppendError, FenceReason};
use crate::formats::meta::PartitionMeta;
use crate::formats::producers::encode_file;
use crate::io::scheduler::{IoClass, Pace};
use crate::io::{DiskError, DiskOp, Done, FileClass, FileId};
use crate::limits::BLOCK;
use crate::partition::damage::{Cause, Damage};
use crate::partition::first_batches::Origin;
use crate::partition::log::{DirState, Listing, Log, LogState, MIN_STEP};
use crate::partition::segment::{FileState, NameState, SegmentState};
use crate::store::allocation::{self, Need};
use crate::store::first_writes::Spare;
use crate::store::pending::Opened;
use crate::store::shutdown::ShutdownPhase;
use crate::store::small_files::SmallKind;
use crate::store::writeback::{Piece, Step, URGENT_SHARE, Usage};
use crate::store::{Outbox, Pending, Store, log_in};
use crate::types::{LogNo, Now, Offset, PartitionId, Pos};

const B: u64 = BLOCK as u64;
/// Each keeps its descriptor until a checkpoint.
const MAX_UNSYNCED_SEALED: usize = 1024;
/// A partition without appends closes its file after this long, or sooner once most descriptors are in use.
const IDLE_MS: u64 = 60_000;
const CROWDED_IDLE_MS: u64 = 5_000;

impl Store {
    /// Issues the next missing step for the active segment and its waiting appends.
    pub(crate) fn advance_active_allocation(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        if let Some(base) = self.log(no).map(|log| log.active().base) {
            self.advance_allocation(now, no, base, out);
        }
    }

    /// Whether `len` bytes can be accepted although the active segment's file is not open, or lacks the space.
    ///
    /// # Errors
    /// What has just kept the log from getting those.
    #[cold]
    pub(super) fn admits_without_file(
        &mut self,
        now: Now,
        no: LogNo,
        len: usize,
    ) -> Result<bool, AppendError> {
        let Some(log) = self.log(no) else { return Ok(false) };
        if now.mono < log.place_retry_at {
            return Err(AppendError::of_allocation(log.place_error));
        }
        Ok(self.admits_first_write(no, len))
    }

    fn admits_first_write(&mut self, no: LogNo, len: usize) -> bool {
        let spare = Spare {
            snapshot_bytes: self
                .checkpoint
                .preallocated_bytes()
                .saturating_sub(self.stats.snapshot_bytes)
                / 2,
            descriptors: self.cfg.open_files.saturating_sub(self.ops.files.in_use()),
        };
        !self.is_oversized(len)
            && self.shortage().is_none()
            && !self.is_out_of_space()
            && self.logs[no.0 as usize]
                .as_deref()
                // `NO_STEP` has doubled if the allocation for this very batch is in flight.
                .filter(|log| log.place_step >= MIN_STEP)
                .is_some_and(|log| self.first_writes.admit(no, log, len as u64, &spare))
    }

    #[cold]
    pub(super) fn allocate_first_writes(&mut self, now: Now, out: &mut Outbox) {
        for no in self.first_writes.due(now, &self.logs) {
            self.advance_open_segments(now, no, out);
        }
    }

    /// Issues the next missing step for the segment at `base`.
    fn advance_allocation(&mut self, now: Now, no: LogNo, base: Offset, out: &mut Outbox) {
        let Some(log) = self.logs[no.0 as usize].as_deref_mut() else {
            return;
        };
        // A segment that the shutdown rolled to takes no appends, so it needs no file.
        if self.fenced.is_some() || (self.stop.is_finishing() && base == log.active().base) {
            return;
        }
        let may_open = self.ops.files.in_use() < self.cfg.open_files;
        match allocation::need(log, base, may_open, self.shortages.is_probing(no)) {
            // The directory is still that of a deleted log of this partition.
            Need::Directory if self.removal.is_renaming(&log.dir()) => {}
            Need::Directory => {
                log.dir = DirState::Making;
                let op = self.ops.id(Pending::MakeDir { log: no });
                out.ops.push((op, DiskOp::MakeDir { path: log.dir() }));
            }
            Need::Listing => self.files().list_segments(no, out),
            Need::Descriptor => self.allocation_failed(now, no, DiskError::TooManyFiles, out),
            Need::File { create } => self.files().open_segment(no, base, create, out),
            Need::Room { from, to } => {
                if let Some(op) = allocation::extend(now, log, base, from, to) {
                    out.ops
                        .push((self.ops.id(Pending::Allocate { log: no, base, to }), op));
                }
            }
            Need::Nothing => {}
        }
    }

    pub(crate) fn directory_made(
        &mut self,
        now: Now,
        no: LogNo,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        let node = self.cfg.node;
        let Some(log) = self.log_mut(no) else { return };
        match result {
            // The snapshot or journal refers to files in the directory, but it did not exist. An empty one would be in
            // the way of the real one, and the next start would take it for that.
            Ok(_) if log.expects_dir => {
                let remove = DiskOp::RemoveDir { path: log.dir() };
                out.ops
                    .push((self.ops.id(Pending::UnmakeDir { log: no }), remove));
                self.fence_for_missing_files(no, out);
            }
            Err(DiskError::Exists) if log.expects_dir => self.directory_ready(now, no, out),
            // A crash may have left the directory without `partition.meta`.
            Ok(_) | Err(DiskError::Exists) => {
                if result.is_err() && log.listing == Listing::Known {
                    // An earlier run created the directory but made nothing durable. Its files must not be mistaken for
                    // segments later.
                    log.listing = Listing::Unknown;
                    log.leftovers = true;
                    log.stale_indexes.extend(log.segments.iter().map(|s| s.base));
                    self.pending_removals.leftovers.push(no);
                }
                let Some(log) = self.log_mut(no) else { return };
                // A stray partition has no topic name yet, but its bytes must still be written back.
                let topic_name = match &*log.name {
                    "" => log.id.topic.to_string(),
                    name => name.to_owned(),
                };
                let meta = PartitionMeta {
                    topic_name,
                    partition: log.id,
                    node_id: node,
                };
                let path = format!("{}/partition.meta", log.dir());
                self.small.write(
                    no,
                    SmallKind::PartitionMeta,
                    FileClass::Meta,
                    path,
                    0,
                    &meta.encode(),
                    true,
                    &mut self.ops,
                    out,
                );
            }
            Err(error) => {
                log.dir = DirState::Unknown;
                self.allocation_failed(now, no, error, out);
            }
        }
    }

    pub(crate) fn directory_unmade(&mut self, no: LogNo) {
        if let Some(log) = self.log_mut(no) {
            log.dir = DirState::Unknown;
        }
    }

    /// Continues once the directory and its `partition.meta` exist.
    pub(crate) fn directory_ready(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        if let Some(log) = self.log_mut(no) {
            log.dir = DirState::Made;
            log.request_epoch_checkpoint();
        }
        self.advance_open_segments(now, no, out);
    }

    /// Advances every segment that is not sealed.
    pub(crate) fn advance_open_segments(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        let Some(log) = self.log(no) else { return };
        let bases: Vec<Offset> = log
            .segments
            .iter()
            .filter(|s| s.state() != SegmentState::Sealed)
            .map(|s| s.base)
            .collect();
        for base in bases {
            self.advance_allocation(now, no, base, out);
        }
    }

    pub(crate) fn segment_opened(
        &mut self,
        now: Now,
        no: LogNo,
        base: Offset,
        file: FileId,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        let is_own = self.log(no).is_some_and(|log| !log.has_stand_in(base));
        let is_unchecked = is_own && self.log(no).is_some_and(|log| log.must_identify(base));
        let segment = self.log_mut(no).and_then(|log| log.segment_mut(base));
        let Some(segment) = segment else {
            // The segment was removed meanwhile by retention, truncation or deletion.
            match result {
                Ok(_) => self.files().close_file(file, out),
                Err(_) => self.ops.files.release(file),
            }
            return;
        };
        match result {
            // It may be a copy that is still being made, which would overwrite new bytes.
            Ok(Done::Opened { len })
                if is_own && segment.state() != SegmentState::Sealed && Pos(len) < segment.in_file() =>
            {
                segment.file = FileState::Closed;
                self.files().close_file(file, out);
                self.segment_open_failed(now, no, base, DiskError::NotFound, out);
            }
            Ok(Done::Opened { len }) if is_unchecked => {
                self.files().identify(no, base, Opened { file, len }, BLOCK, out);
            }
            Ok(done) => {
                (segment.file, segment.is_identified) = (FileState::Open(file), true);
                if let Done::Opened { len } = done {
                    segment.found = Pos(len);
                }
                if segment.state() == SegmentState::Sealed {
                    self.files().note_sealed_open(no, base, out);
                } else if segment.found < segment.end() && segment.allocated == Pos(0) {
                    self.leave_rewritten_segment(no, base, out);
                }
                self.files().drop_spare_stand_in(no, base, out);
                if let Some(log) = self.log_mut(no).filter(|log| log.is_displaced) {
                    log.is_displaced = allocation::lacks_storage(log);
                }
                self.advance_allocation(now, no, base, out);
                self.file_became_ready(now, no, base, out);
            }
            Err(error) => {
                segment.file = FileState::Closed;
                self.ops.files.release(file);
                self.segment_open_failed(now, no, base, error, out);
            }
        }
    }

    /// Completes the opening of a file once its first bytes are read. After a failed read, the next one meets the error.
    pub(crate) fn front_read(
        &mut self,
        now: Now,
        (no, base): (LogNo, Offset),
        (opened, asked): (Opened, usize),
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        let origin = self.log(no).and_then(|log| match &result {
            Ok(Done::Read(front)) => Some(log.origin(log.segment(base)?.file_name(), front, asked)),
            _ => None,
        });
        match origin.unwrap_or(Origin::Own) {
            Origin::Unclear(bytes) => self.files().identify(no, base, opened, bytes, out),
            Origin::Foreign => {
                self.files().close_file(opened.file, out);
                self.refuse_foreign_file(now, no, base, out);
            }
            Origin::Own => {
                if let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) {
                    segment.is_identified = true;
                }
                let done = Done::Opened { len: opened.len };
                self.segment_opened(now, no, base, opened.file, Ok(done), out);
            }
        }
    }

    /// Goes on as if the segment's file were missing, and leaves the file as it is.
    fn refuse_foreign_file(&mut self, now: Now, no: LogNo, base: Offset, out: &mut Outbox) {
        let Some(log) = self.log_mut(no) else { return };
        let Some(segment) = log.segment_mut(base) else {
            return;
        };
        segment.file = FileState::Closed;
        let (name, next) = (segment.file_name(), segment.next);
        let is_listed = segment.state() == SegmentState::Sealed && !segment.tail.is_allocated();
        log.report_foreign(name);
        if !is_listed {
            return self.segment_open_failed(now, no, base, DiskError::NotFound, out);
        }
        self.drive_index_load(now, no, base, out, |loader| loader.on_segment_file(false));
        if let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) {
            segment.disown_file();
        }
        let missing = Damage {
            offsets: base.0..next.0,
            segment: base,
            bytes: 0..0,
            cause: Cause::Missing,
            since_ms: 0,
        };
        self.note_damage(now, no, missing);
        self.replan_reads(now, no, out);
    }

    /// Recovery had all that the segment's file lacks. The original may still be put back over it, so new records go to
    /// another file.
    fn leave_rewritten_segment(&mut self, no: LogNo, base: Offset, out: &mut Outbox) {
        if self.returns.is_watching() && self.log(no).is_some_and(|log| base < log.recovered_end) {
            self.roll_if_active(no, base, out);
        }
    }

    fn segment_open_failed(&mut self, now: Now, no: LogNo, base: Offset, error: DiskError, out: &mut Outbox) {
        if error == DiskError::NotFound && self.files().open_stand_in(no, base, out) {
            return;
        }
        self.drive_index_load(now, no, base, out, |loader| loader.on_segment_file(false));
        let is_missing = matches!(error, DiskError::NotFound | DiskError::DANGLING_LINK)
            && self.note_missing_segment(now, no, base);
        self.resume_reads(now, no, base, Some(error), out);
        // An unsealed segment gets here while its directory is missing, or is being checked.
        if is_missing || error == DiskError::NotFound {
            return;
        }
        let segment = self.log(no).and_then(|log| log.segment(base));
        let is_sealed = segment.is_some_and(|segment| segment.state() == SegmentState::Sealed);
        if error == DiskError::DANGLING_LINK {
            self.fence_partition(no, FenceReason::FilesMissing, out);
        } else if is_sealed && error != DiskError::TooManyFiles {
            // An unreadable sealed segment does not imply that writes fail, so no shortage begins.
            self.retry_allocation_later(now, no, error, out);
        } else {
            self.allocation_failed(now, no, error, out);
        }
    }

    /// Handles a completed step of opening a stand-in. It gets the segment's length before any read.
    pub(crate) fn stand_in_step(
        &mut self,
        now: Now,
        (no, base): (LogNo, Offset),
        file: FileId,
        is_open: bool,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        let segment = self.log_mut(no).and_then(|log| log.segment_mut(base));
        let Some(segment) = segment else { return };
        let end = segment.end().ceil(B);
        match result {
            Ok(Done::Opened { len }) if len > 0 && len >= segment.in_file().0 => {
                self.adopt_stand_in(now, (no, base), file, Some(len), out);
            }
            Ok(_) if is_open => {
                segment.allocated = end;
                self.adopt_stand_in(now, (no, base), file, None, out);
            }
            Ok(_) => {
                // The part that only the missing file has takes no space, so that the file still fits on the disk.
                let end = end.max(Pos(B)).0;
                let pos = segment.tail.start().floor(B).0.min(end - B);
                let op = self.ops.id(Pending::StandIn {
                    log: no,
                    base,
                    file,
                    is_open: true,
                });
                out.ops.push((
                    op,
                    DiskOp::Allocate {
                        file,
                        pos,
                        len: end - pos,
                    },
                ));
            }
            Err(error) => {
                segment.file = FileState::Closed;
                if is_open {
                    self.files().close_file(file, out);
                } else {
                    self.ops.files.release(file);
                }
                self.drive_index_load(now, no, base, out, |loader| loader.on_segment_file(false));
                self.resume_reads(now, no, base, Some(error), out);
                if error.is_exhaustion() {
                    self.allocation_failed(now, no, error, out);
                } else {
                    self.fence_for_missing_files(no, out);
                }
            }
        }
    }

    /// Records the bytes that only the segment's own file has as damage, and writes those in memory back again. `found`
    /// is the length of a stand-in from an earlier run.
    fn adopt_stand_in(
        &mut self,
        now: Now,
        (no, base): (LogNo, Offset),
        file: FileId,
        found: Option<u64>,
        out: &mut Outbox,
    ) {
        let Some((log, segment)) = self.log(no).and_then(|log| Some((log, log.segment(base)?))) else {
            return;
        };
        tracing::error!(partition = %log.id, topic = %log.name,
            "{} is missing or incomplete; put it back, and its records are served again", log.own_path(base));
        let len = found.unwrap_or(segment.allocated.0);
        if let Some(lost) = log
            .lost_with_file(segment)
            .filter(|_| found.is_none() || !log.knows_stand_in(segment))
        {
            self.note_damage(now, no, lost);
        }
        self.files().invalidate_index(no, base);
        let Some(log) = log_in(&mut self.logs, no) else {
            return;
        };
        log.take_stand_in(base);
        log.stand_ins.push(base);
        self.returns.request(no, log);
        if let Some(segment) = log.segment_mut(base) {
            segment.index_distrusted = true;
            let before = segment.dirty();
            segment.forget_written();
            self.write_back.add(Usage::dirty(segment.dirty() - before));
        }
        self.roll_if_active(no, base, out);
        self.segment_opened(now, no, base, file, Ok(Done::Opened { len }), out);
        // Persist the damage, so that the next recovery knows about it.
        self.request_checkpoint();
    }

    /// Fences a partition whose directory, or the target of a link, is gone.
    pub(super) fn fence_for_missing_files(&mut self, no: LogNo, out: &mut Outbox) {
        if let Some(log) = self.log(no).filter(|log| log.fenced.is_none()) {
            tracing::error!(partition = %log.id, topic = %log.name,
                "cannot find or use {}; put it back and restart. If it is lost for good, create it empty instead", log.dir());
        }
        self.fence_partition(no, FenceReason::FilesMissing, out);
    }

    /// Rolls, unless the segment at `base` is closed already or the log takes no appends now.
    pub(super) fn roll_if_active(&mut self, no: LogNo, base: Offset, out: &mut Outbox) {
        let is_active =
            |log: &Log| log.state == LogState::Open && log.fenced.is_none() && log.active().base == base;
        if self.log(no).is_some_and(is_active) {
            self.roll(no, out);
        }
    }

    pub(crate) fn allocated(
        &mut self,
        now: Now,
        no: LogNo,
        base: Offset,
        to: Pos,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        let Some(log) = self.log_mut(no) else { return };
        let Some(segment) = log.segment_mut(base) else {
            return;
        };
        let error = result.err();
        let has_space = allocation::extended(segment, to, error);
        if let Some(error) = error {
            self.allocation_failed(now, no, error, out);
        } else {
            log.is_displaced &= allocation::lacks_storage(log);
            self.write_back.set_full(false);
            self.shortages.log_recovered(no);
        }
        if has_space {
            self.segment_written(no, base, out);
            self.file_became_ready(now, no, base, out);
        }
    }

    pub(super) fn name_synced(
        &mut self,
        now: Now,
        no: LogNo,
        base: Offset,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        let segment = self.log_mut(no).and_then(|log| log.segment_mut(base));
        match (result, segment) {
            (Ok(_), Some(segment)) => {
                segment.name = match segment.name {
                    NameState::Syncing(left @ 2..) => NameState::Syncing(left - 1),
                    _ => NameState::Durable,
                }
            }
            // The directory was set aside meanwhile.
            (Ok(_) | Err(DiskError::NotFound), _) => {}
            // The kernel may have dropped any dirty data, and will not report the error again to the next checkpoint.
            (Err(_), _) => self.fence_shard(FenceReason::SyncFailed, out),
        }
        self.drain_waiting(now, no, out);
    }

    /// Resumes the work that waited for a segment's file to be opened or extended.
    fn file_became_ready(&mut self, now: Now, no: LogNo, base: Offset, out: &mut Outbox) {
        self.queue_write_back(no);
        self.drain_waiting(now, no, out);
        self.drive_index_load(now, no, base, out, |loader| loader.on_segment_file(true));
        self.resume_reads(now, no, base, None, out);
    }

    /// Resumes a truncation, deletion, segment removal or producer rebuild that waited for the log's I/O. Called after
    /// each of the log's completions is handled.
    pub(crate) fn resume_after_io(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        self.advance_truncation(now, no, out);
        self.advance_drop(now, no, out);
        self.set_aside_below(now, no, out);
        self.rebuild_producers(now, no, out);
    }

    /// Handles a failure to get a directory, file or space. Waiting appends fail; accepted bytes wait for a retry.
    pub(crate) fn allocation_failed(&mut self, now: Now, no: LogNo, error: DiskError, out: &mut Outbox) {
        self.shortages.log_failed(now.mono, no, error);
        self.retry_allocation_later(now, no, error, out);
    }

    fn retry_allocation_later(&mut self, now: Now, no: LogNo, error: DiskError, out: &mut Outbox) {
        let Some(log) = self.logs[no.0 as usize].as_deref_mut() else {
            return;
        };
        self.allocator.back_off(now, no, log, error);
        if error == DiskError::NoSpace && allocation::has_unwritten(log) && !self.shortages.is_excused(no) {
            self.write_back.set_full(true);
        }
        self.checkpoint.carry_displaced(no, &mut self.logs);
        self.refuse_waiting(no, &AppendError::of_allocation(error), out);
    }

    pub(super) fn close_idle_file(&mut self, time: WallTime, no: LogNo, out: &mut Outbox) {
        let is_crowded = self.files().is_crowded();
        let idle_ms = if is_crowded { CROWDED_IDLE_MS } else { IDLE_MS };
        let is_idle = |log: &Log| time.age(log.active().last_append_ms) >= idle_ms;
        if self.log(no).is_some_and(is_idle) && self.close_unused_file(no, out) && is_crowded {
            self.request_checkpoint();
        }
    }

    /// The next append or disk read opens it again. A checkpoint's `syncfs` covers closed files too. Returns whether only unwritten
    /// bytes keep it open.
    fn close_unused_file(&mut self, no: LogNo, out: &mut Outbox) -> bool {
        let is_unused = |log: &Log| {
            matches!(log.active().file, FileState::Open(_))
                && log.state == LogState::Open
                && log.fenced.is_none()
                && log.waiting.is_empty()
                && !self.write_path.is_holding(no)
                && !(log.is_busy_on_disk() || log.has_losses() || self.reads.is_reading(no))
        };
        let Some(log) = self.logs[no.0 as usize]
            .as_deref_mut()
            .filter(|log| is_unused(log))
        else {
            return false;
        };
        // Write-back must never lack a descriptor.
        let is_written = log.is_written();
        if is_written && let Some(file) = log.active_mut().take_file() {
            self.files().close_file(file, out);
        }
        !is_written
    }

    /// The cache never evicts a partial last block, which would add up over many segments.
    pub(super) fn release_sealed_tails(&mut self, time: WallTime, no: LogNo) {
        let Some(log) = self.logs[no.0 as usize]
            .as_deref_mut()
            .filter(|log| log.state == LogState::Open && !log.has_losses() && !self.reads.is_reading(no))
        else {
            return;
        };
        let committed = log.high_watermark;
        let mut cache = super::cache::cache_for(log, self.reads.cached().cache());
        let sealed = log
            .segments
            .iter_mut()
            .rev()
            .filter(|it| it.state() == SegmentState::Sealed);
        for segment in sealed.take_while(|it| it.tail.is_allocated()) {
            if segment.next <= committed && time.age(segment.last_append_ms) >= IDLE_MS {
                self.write_back.release(segment, cache.as_deref_mut());
            }
        }
    }

    /// Retries the failed allocations and writes of logs that have accepted bytes.
    pub(crate) fn retry_allocations(&mut self, now: Now, out: &mut Outbox) {
        while let Some(no) = self.allocator.take_write_retry(now) {
            self.queue_write_back(no);
        }
        for no in self.allocator.take_retries(now, &self.logs) {
            self.advance_open_segments(now, no, out);
            self.queue_write_back(no);
        }
    }

    /// Makes the partition's next append allocate its space first, so that it meets a fault injected into the
    /// segment's file. The space itself is kept.
    pub fn forget_preallocation(&mut self, partition: PartitionId) {
        if let Some(log) = self.find_no(partition).and_then(|no| self.log_mut(no)) {
            log.place_step = allocation::NO_STEP;
            let active = log.active_mut();
            active.allocated = active.allocated.min(active.end());
        }
    }

    /// Queues a log for write-back when it has something worth writing.
    pub(crate) fn queue_write_back(&mut self, no: LogNo) {
        if let Some(log) = self.logs[no.0 as usize].as_deref_mut() {
            self.write_back.enqueue(no, log);
        }
    }

    /// Issues the write-backs that the scheduler allows now.
    pub(crate) fn pump_write_back(&mut self, now: Now, out: &mut Outbox) {
        if self.fenced.is_some() || matches!(self.stop, ShutdownPhase::Finished) {
            return;
        }
        let mut bases = Vec::new();
        while self.write_back.has_queued()
            && self.write_back_pace().is_some()
            && let Some(no) = self.write_back.dequeue(&mut self.logs, &mut bases)
        {
            while let Some(base) = bases.pop() {
                self.write_back_segment(now, no, base, out);
            }
        }
        self.write_back.evict(&mut self.logs, self.reads.cached().cache());
        self.write_back.end_turn(now.mono);
    }

    fn write_back_pace(&self) -> Option<Pace> {
        let pace = self
            .io
            .write_back_pace(self.cfg.calm_bytes, self.cfg.write_back_depth);
        pace.filter(|pace| self.write_back.in_flight() < pace.depth)
    }

    /// Returns when paced write-back must resume even without an event.
    pub(crate) fn write_back_due(&self) -> Option<u64> {
        let waits = self.write_back.has_queued() && self.write_back.in_flight() == 0;
        if !waits || self.fenced.is_some() || self.stop == ShutdownPhase::Finished {
            return None;
        }
        self.io.write_back_due()
    }

    /// Returns the write-back bytes allowed per byte of a busy journal.
    pub(crate) fn write_back_share(&self) -> f64 {
        if self.stop.has_begun() {
            return URGENT_SHARE;
        }
        let draining = self.checkpoint.left_to_drain(self.stats.written_back_bytes);
        self.write_back.share(&self.commit, draining)
    }

    fn write_back_segment(&mut self, now: Now, no: LogNo, base: Offset, out: &mut Outbox) {
        loop {
            self.pass_extents(no, base, out);
            let Some(pace) = self.write_back_pace() else {
                return;
            };
            let log = self.logs[no.0 as usize].as_deref_mut();
            let log = log.filter(|log| allocation::may_write(now, log));
            let Some(segment) = log.and_then(|log| log.segment_mut(base)) else {
                return;
            };
            let (piece, write) = match self.write_back.next_step(no, segment, pace.piece) {
                Some(Step::Write(piece, write)) => (piece, write),
                Some(Step::Allocate) => return self.advance_allocation(now, no, base, out),
                Some(Step::Seal) => return self.files().truncate_file(no, base, out),
                None => return,
            };
            // A separate sync distinguishes a bad sector, which fences the partition, from a failed flush, which fences
            // the shard. After a small write the sync would cost more than it saves.
            let then_sync = pace.sync && piece.bytes >= self.cfg.calm_bytes / 2;
            self.io.note_write_back(piece.bytes, self.write_back.dirty());
            self.schedule(
                IoClass::WriteBack,
                Pending::WriteBack { piece, then_sync },
                write,
                out,
            );
            self.io.dispatch(&mut out.ops);
        }
    }

    /// Flushes a written piece from the device cache, so that the next journal frame does not have to. Returns `false`
    /// if the sync is no longer useful.
    pub(crate) fn sync_written(&mut self, piece: Piece, out: &mut Outbox) -> bool {
        let segment = self.log(piece.log).and_then(|log| log.segment(piece.base));
        let segment = segment.filter(|_| self.fenced.is_none());
        let Some(FileState::Open(file)) = segment.map(|segment| segment.file) else {
            return false;
        };
        out.ops
            .push((self.ops.id(Pending::SyncWritten { piece }), DiskOp::Sync { file }));
        true
    }

    pub(crate) fn write_back_done(
        &mut self,
        now: Now,
        piece: Piece,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        let no = piece.log;
        let log = self.logs[no.0 as usize].as_deref_mut();
        let Some(before) = self.write_back.end(piece, log, result.is_ok()) else {
            return;
        };
        match result {
            Ok(_) => {
                self.stats.written_back_bytes += piece.bytes;
                self.stats.write_backs += 1;
                self.written_moved(no, piece.base, before, out);
            }
            // The bytes are in memory and in the journal: they are written again when there is space.
            Err(DiskError::NoSpace) => self.write_back_lacks_space(now, no, out),
            Err(_) => self.fence_partition(no, FenceReason::SegmentFailed, out),
        }
        self.queue_write_back(no);
    }

    /// The range is allocated, but a copy of the file shares its first block. Checkpoints must not wait for these bytes, because
    /// deletions need them to free space.
    fn write_back_lacks_space(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        self.allocation_failed(now, no, DiskError::NoSpace, out);
        if let Some(log) = self.logs[no.0 as usize].as_deref_mut() {
            log.is_displaced = true;
            self.allocator.hold_writes(now, no, log);
        }
        self.checkpoint.carry_displaced(no, &mut self.logs);
    }

    /// Advances a segment's write-back position past its completed extents.
    pub(super) fn pass_extents(&mut self, no: LogNo, base: Offset, out: &mut Outbox) {
        let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) else {
            return;
        };
        let before = segment.written;
        segment.pass_extents();
        if segment.written > before {
            self.written_moved(no, base, before, out);
        }
    }

    /// Continues after a segment's written position has advanced from `before`.
    fn written_moved(&mut self, no: LogNo, base: Offset, before: Pos, out: &mut Outbox) {
        let Some(log) = self.logs[no.0 as usize].as_deref_mut() else {
            return;
        };
        self.write_back
            .mark_clean(no, log, base, before, self.reads.cached().cache());
        self.segment_written(no, base, out);
    }

    /// Follows up on write-back progress: writes epochs and index blocks, seals the segment, and releases a waiting
    /// checkpoint.
    fn segment_written(&mut self, no: LogNo, base: Offset, out: &mut Outbox) {
        self.files().write_epochs(no, out);
        self.files().write_index_blocks(no, base, out);
        self.indexes.measure(&self.logs, (no, base));
        self.files().truncate_file(no, base, out);
        self.checkpoint.unpin(no, &mut self.logs);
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
        self.files().write_seal(no, base, out);
        self.checkpoint.sealed.push((no, base));
        self.indexes.measure(&self.logs, (no, base));
        if self.checkpoint.sealed.len() >= MAX_UNSYNCED_SEALED {
            self.request_checkpoint();
        }
        // The next segment may have waited for this one to seal.
        self.queue_write_back(no);
        self.checkpoint.unpin(no, &mut self.logs);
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
            self.small.write(
                no,
                SmallKind::Producers { segment: next },
                FileClass::Epochs,
                path,
                0,
                &producers,
                true,
                &mut self.ops,
                out,
            );
        }
        // If the last block is already written, only the file's truncation remains.
        self.segment_written(no, base, out);
        self.queue_write_back(no);
    }

    /// Makes the partition's next batch the first of a segment, and returns that segment's base.
    pub fn begin_segment(&mut self, partition: PartitionId, out: &mut Outbox) -> Option<Offset> {
        let no = self
            .find_no(partition)
            .filter(|_| self.fenced.is_none() && !self.stop.has_begun())?;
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
                segment.cache_key = None;
                let freed = segment.tail.release();
                self.write_back.remove(Usage::memory(freed));
                return true;
            }
            _ => {}
        }
        false
    }
}
