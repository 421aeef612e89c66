//! Creates a partition's directory and segment files, and allocates their space, before any bytes are accepted for
//! them.
//!
//! Level-triggered: `Store::advance_allocation` inspects a segment and issues the next missing step, and every completion
//! calls it again. A full disk therefore rejects new appends and never strands acknowledged bytes
//! (`docs/internals/storage.md`).

use crate::error::{AppendError, FenceReason};
use crate::formats::meta::PartitionMeta;
use crate::io::{DiskError, DiskOp, Done, FileClass, FileId, OpenHow};
use crate::limits::{BLOCK, MAX_SEGMENT_BYTES};
use crate::partition::damage::{Cause, Damage};
use crate::partition::log::{DirState, Listing, Log, LogState};
use crate::partition::segment::{FileState, IndexState, Segment, SegmentState};
use crate::store::small_files::SmallKind;
use crate::store::{Outbox, Pending, Store};
use crate::types::LogNo;
use crate::types::{Now, Offset, Pos};

const B: u64 = BLOCK as u64;
/// Largest step by which a segment is allocated ahead of need.
const MAX_STEP: u64 = 16 << 20;
/// Smallest allocation step.
const MIN_STEP: u64 = 64 << 10;
/// Backoff after a failed allocation.
const RETRY_MS: u64 = 100;

/// What a segment needs next before it can take (or write back) its bytes.
enum Need {
    Directory,
    /// The directory must be listed first, so that a new segment does not reuse a stale file.
    Listing,
    File {
        create: bool,
    },
    Room {
        from: Pos,
        to: Pos,
    },
    Nothing,
}

impl Store {
    /// Issues the next missing step for the active segment and its waiting appends.
    pub(crate) fn advance_active_allocation(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        if let Some(base) = self.log(no).map(|log| log.active().base) {
            self.advance_allocation(now, no, base, out);
        }
    }

    /// Issues the next missing step for the segment at `base`.
    pub(crate) fn advance_allocation(&mut self, now: Now, no: LogNo, base: Offset, out: &mut Outbox) {
        match self.allocation_need(no, base) {
            Need::Directory => self.make_directory(no, out),
            Need::Listing => self.list_segments(no, out),
            Need::File { .. } if self.ops.files.in_use() >= self.cfg.open_files => {
                self.allocation_failed(now, no, DiskError::TooManyFiles, out);
            }
            Need::File { create } => self.open_segment(no, base, create, out),
            Need::Room { from, to } => self.allocate(now, no, base, from, to, out),
            Need::Nothing => {}
        }
    }

    fn allocation_need(&self, no: LogNo, base: Offset) -> Need {
        let Some(log) = self.log(no) else {
            return Need::Nothing;
        };
        let Some(segment) = log.segment(base) else {
            return Need::Nothing;
        };
        let waits = matches!(log.state, LogState::Cutting { .. }) && !log.is_sealing();
        // A segment that the shutdown rolled to takes no appends, so it needs no file.
        let is_unused = self.stop.is_finishing() && segment.state() == SegmentState::Active;
        if log.is_dropping() || waits || self.fenced.is_some() || is_unused {
            return Need::Nothing;
        }
        match (log.dir, segment.file) {
            (DirState::Unknown, _) => Need::Directory,
            (DirState::Making, _) | (_, FileState::Opening) => Need::Nothing,
            (DirState::Made, FileState::Closed)
                if segment.written == Pos(0) && log.listing != Listing::Known =>
            {
                Need::Listing
            }
            // A file of the same name may be in the middle of a rename.
            (DirState::Made, FileState::Closed) if log.renaming > 0 => Need::Nothing,
            // The file must exist if bytes were written to it; otherwise it may be created.
            (DirState::Made, FileState::Closed) => Need::File {
                create: segment.written == Pos(0),
            },
            (DirState::Made, FileState::Open(_)) => {
                let is_active = base == log.active().base;
                let waiting = match log.waiting.front().filter(|_| is_active) {
                    Some(next) => next.request.batch.len() as u64,
                    None if is_active && self.shortages.is_probing(no) => {
                        segment.allocated.0.saturating_sub(segment.end().0) + MIN_STEP
                    }
                    None => 0,
                };
                room_need(segment, waiting, log.place_step, log.settings.segment_bytes)
            }
        }
    }

    fn make_directory(&mut self, no: LogNo, out: &mut Outbox) {
        let Some(log) = self.log_mut(no) else { return };
        log.dir = DirState::Making;
        let path = log.dir();
        let op = self.ops.id(Pending::MakeDir { log: no });
        out.ops.push((op, DiskOp::MakeDir { path }));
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
            // The snapshot or journal refers to files in the directory, but it did not exist.
            Ok(_) if log.expects_dir => {
                log.dir = DirState::Unknown;
                self.fence_partition(no, FenceReason::FilesMissing, out);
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
                self.write_small(
                    no,
                    SmallKind::PartitionMeta,
                    FileClass::Meta,
                    path,
                    0,
                    &meta.encode(),
                    true,
                    out,
                );
            }
            Err(error) => {
                log.dir = DirState::Unknown;
                self.allocation_failed(now, no, error, out);
            }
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

    pub(crate) fn open_segment(&mut self, no: LogNo, base: Offset, create: bool, out: &mut Outbox) {
        let file = self.ops.files.take();
        let Some(log) = self.log_mut(no) else { return };
        let path = log.path(base, "log");
        if let Some(segment) = log.segment_mut(base) {
            segment.file = FileState::Opening;
        }
        let how = OpenHow {
            class: FileClass::Segment,
            create,
            write: true,
        };
        let op = self.ops.id(Pending::OpenSegment { log: no, base, file });
        out.ops.push((op, DiskOp::Open { file, path, how }));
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
        let segment = self.log_mut(no).and_then(|log| log.segment_mut(base));
        let Some(segment) = segment else {
            // The segment was removed meanwhile by retention, truncation or deletion.
            match result {
                Ok(_) => self.close_file(file, out),
                Err(_) => self.ops.files.release(file),
            }
            return;
        };
        match result {
            Ok(done) => {
                segment.file = FileState::Open(file);
                if let Done::Opened { len } = done {
                    segment.found = Pos(len);
                }
                if segment.state() == SegmentState::Sealed {
                    self.note_sealed_open(no, base, out);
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

    fn segment_open_failed(&mut self, now: Now, no: LogNo, base: Offset, error: DiskError, out: &mut Outbox) {
        self.abandon_index_load(no, base);
        let is_missing = matches!(error, DiskError::NotFound | DiskError::DANGLING_LINK)
            && self.note_missing_segment(now, no, base);
        self.reads_of_segment_failed(now, no, base, error, out);
        if is_missing {
            return;
        }
        let segment = self.log(no).and_then(|log| log.segment(base));
        let is_sealed = segment.is_some_and(|segment| segment.state() == SegmentState::Sealed);
        if error == DiskError::NotFound {
            self.recreate_segment(now, no, base, out);
        } else if error == DiskError::DANGLING_LINK {
            self.fence_partition(no, FenceReason::FilesMissing, out);
        } else if is_sealed && error != DiskError::TooManyFiles {
            // An unreadable sealed segment does not imply that writes fail, so no shortage begins.
            self.retry_allocation_later(now, no, error, out);
        } else {
            self.allocation_failed(now, no, error, out);
        }
    }

    /// Recreates the missing file of an unsealed segment whose directory still exists. Bytes that only the file held
    /// become damage, which another replica may repair. Bytes in memory are written back again.
    fn recreate_segment(&mut self, now: Now, no: LogNo, base: Offset, out: &mut Outbox) {
        let Some(log) = self.log(no) else { return };
        // A reader that received the error may have truncated the segment, or reopened its file.
        let Some(segment) = log
            .segment(base)
            .filter(|segment| segment.file == FileState::Closed)
        else {
            return;
        };
        let (end, next) = lost_with_file(log, segment);
        let lost = Damage {
            offsets: base.0..next.0,
            segment: base,
            bytes: 0..end.0,
            cause: Cause::Lost,
            since_ms: 0,
        };
        self.note_damage(now, no, lost);
        self.invalidate_index(no, base);
        let file = self.ops.files.take();
        let Some(log) = self.log_mut(no) else { return };
        let path = log.path(base, "log");
        if let Some(segment) = log.segment_mut(base) {
            segment.file = FileState::Opening;
            segment.index_distrusted = true;
            let before = segment.dirty();
            segment.forget_written();
            self.write_back.dirty += segment.dirty() - before;
        }
        let how = OpenHow {
            class: FileClass::Segment,
            create: true,
            write: true,
        };
        let op = self.ops.id(Pending::Recreate {
            log: no,
            base,
            file,
            is_open: false,
        });
        out.ops.push((op, DiskOp::Open { file, path, how }));
    }

    /// Handles a completed step of recreating a file. The file gets its former length before any read.
    pub(crate) fn recreate_step(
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
        let len = segment.end().ceil(B).0;
        match result {
            Ok(_) if is_open => {
                segment.allocated = Pos(len);
                self.segment_opened(now, no, base, file, Ok(Done::Opened { len }), out);
                // Persist the damage, so that the next recovery knows about it.
                self.request_checkpoint();
            }
            Ok(_) => {
                let op = self.ops.id(Pending::Recreate {
                    log: no,
                    base,
                    file,
                    is_open: true,
                });
                out.ops.push((op, DiskOp::Allocate { file, pos: 0, len }));
            }
            Err(error) => {
                segment.file = FileState::Closed;
                match is_open {
                    true => self.close_file(file, out),
                    false => self.ops.files.release(file),
                }
                self.abandon_index_load(no, base);
                self.reads_of_segment_failed(now, no, base, error, out);
                match error {
                    DiskError::NoSpace | DiskError::TooManyFiles => {
                        self.allocation_failed(now, no, error, out);
                    }
                    _ => self.fence_partition(no, FenceReason::FilesMissing, out),
                }
            }
        }
    }

    fn allocate(&mut self, now: Now, no: LogNo, base: Offset, from: Pos, to: Pos, out: &mut Outbox) {
        let Some(log) = self.log_mut(no) else { return };
        if now.mono < log.place_retry_at {
            return;
        }
        log.place_step = (log.place_step * 2).min(MAX_STEP);
        let Some(segment) = log.segment_mut(base) else {
            return;
        };
        let FileState::Open(file) = segment.file else {
            return;
        };
        segment.allocating = Some(to);
        let op = self.ops.id(Pending::Allocate { log: no, base, to });
        out.ops.push((
            op,
            DiskOp::Allocate {
                file,
                pos: from.0,
                len: to.0 - from.0,
            },
        ));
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
        let segment = self.log_mut(no).and_then(|log| log.segment_mut(base));
        let Some(segment) = segment else { return };
        segment.allocating = None;
        match result {
            Ok(_) => {
                segment.allocated = segment.allocated.max(to);
                if let Some(log) = self.log_mut(no) {
                    log.is_displaced &= log.lacks_allocated_space();
                }
                self.write_back.full = false;
                self.shortages.log_recovered(no);
                self.segment_written(no, base, out);
                self.file_became_ready(now, no, base, out);
            }
            Err(error) => {
                // XFS needs free blocks even to allocate a range that is already allocated. Bytes accepted before this
                // restart have their space if the file is long enough: a file never extends beyond its allocation, and
                // one that was truncated to its exact length keeps its last block.
                let end = segment.end().ceil(B);
                let has_space =
                    error == DiskError::NoSpace && segment.allocated < end && end <= segment.found.ceil(B);
                if has_space {
                    segment.allocated = end;
                }
                self.allocation_failed(now, no, error, out);
                if has_space {
                    self.segment_written(no, base, out);
                    self.file_became_ready(now, no, base, out);
                }
            }
        }
    }

    /// Resumes the work that waited for a segment's file to be opened or extended.
    fn file_became_ready(&mut self, now: Now, no: LogNo, base: Offset, out: &mut Outbox) {
        self.queue_write_back(no);
        self.drain_waiting(now, no, out);
        self.resume_load(now, no, base, out);
        self.resume_reads(now, no, base, out);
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
        let Some(log) = self.log_mut(no) else { return };
        log.place_retry_at = now.after_ms(RETRY_MS);
        log.place_error = error;
        log.place_step = MIN_STEP;
        let accepted = log.segments.iter().any(|s| s.dirty() > 0 || !s.is_written());
        if error == DiskError::NoSpace {
            log.is_displaced = log.lacks_allocated_space();
            self.write_back.full |= accepted;
            self.carry_unallocated_bytes(no);
        }
        self.refuse_waiting(no, &AppendError::of_allocation(error), out);
        self.write_back.retry.push(no);
    }

    /// Retries the failed allocations of logs that have accepted bytes.
    pub(crate) fn retry_allocations(&mut self, now: Now, out: &mut Outbox) {
        let due = std::mem::take(&mut self.write_back.retry);
        for no in due {
            match self.log(no) {
                Some(log) if now.mono < log.place_retry_at => self.write_back.retry.push(no),
                Some(log) if log.segments.iter().any(|s| s.dirty() > 0 || !s.is_written()) => {
                    self.advance_open_segments(now, no, out);
                    self.queue_write_back(no);
                }
                _ => {}
            }
        }
    }

    /// Makes the partition's next append allocate its space first, so that it meets a fault injected into the
    /// segment's file. The space itself is kept.
    pub fn forget_preallocation(&mut self, partition: crate::types::PartitionId) {
        if let Some(log) = self.find_no(partition).and_then(|no| self.log_mut(no)) {
            log.place_step = 1;
            let active = log.active_mut();
            active.allocated = active.allocated.min(active.end());
        }
    }

    /// Allocates the next step of a busy segment before it is needed.
    pub(crate) fn allocate_ahead(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        let Some(log) = self.log(no) else { return };
        let active = log.active();
        let left = active.allocated.0.saturating_sub(active.end().0);
        let wants = left < log.place_step / 2
            && active.allocating.is_none()
            && active.allocated.0 < log.settings.segment_bytes.min(MAX_SEGMENT_BYTES)
            && log.state == LogState::Open;
        if wants && let FileState::Open(_) = active.file {
            let (base, from) = (active.base, active.allocated);
            let to = step_to(from, from.plus(log.place_step), log.settings.segment_bytes);
            if to > from {
                self.allocate(now, no, base, from, to, out);
            }
        }
    }

    pub(crate) fn close_file(&mut self, file: FileId, out: &mut Outbox) {
        let op = self.ops.id(Pending::Close { file });
        out.ops.push((op, DiskOp::Close { file }));
    }
}

/// Returns the position and offset up to which a missing file's data is lost: the first known batch boundary that is in
/// memory.
fn lost_with_file(log: &Log, segment: &Segment) -> (Pos, Offset) {
    let held = segment.tail.start();
    let indexed = match &segment.index {
        IndexState::Ready(builder) => builder
            .index()
            .covering(held)
            .map(|interval| (interval.end, interval.next)),
        _ => None,
    };
    // Replay has reported the extents of a missing file as damage, and their blocks may have been evicted since.
    let replayed = log
        .damage
        .iter()
        .filter(|damage| {
            damage.segment == segment.base && damage.cause == Cause::Lost && !damage.bytes.is_empty()
        })
        .map(|damage| (Pos(damage.bytes.end), Offset(damage.offsets.end)));
    let ends = replayed.chain(indexed).chain([segment.began]);
    ends.filter(|(end, _)| *end >= held)
        .fold((segment.end(), segment.next), Ord::min)
}

/// Rounds `to` up to whole blocks, and caps it at the segment size.
fn step_to(from: Pos, to: Pos, segment_bytes: u64) -> Pos {
    let most = Pos(segment_bytes.min(MAX_SEGMENT_BYTES)).ceil(B);
    to.ceil(B).min(most.max(from))
}

fn room_need(segment: &Segment, waiting: u64, step: u64, segment_bytes: u64) -> Need {
    if segment.allocating.is_some() || segment.cutting || segment.state() == SegmentState::Sealed {
        return Need::Nothing;
    }
    let needed = segment.end().plus(waiting).ceil(B);
    if segment.allocated >= needed {
        return Need::Nothing;
    }
    // After a restart, only the space below the written bytes is known to be allocated.
    let from = segment.allocated.max(segment.written.floor(B));
    let ahead = if segment.state() == SegmentState::Active {
        from.plus(step)
    } else {
        needed
    };
    let to = step_to(from, ahead, segment_bytes).max(needed);
    if from >= to {
        return Need::Nothing;
    }
    Need::Room { from, to }
}
