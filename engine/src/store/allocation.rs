//! Creates a partition's directory and segment files, and allocates their space, before any bytes are accepted for
//! them. Only [first writes](super::first_writes) come earlier.
//!
//! Level-triggered: [`need`] inspects a segment and names the next missing step, and every completion
//! calls it again. A full disk therefore rejects new appends and never strands acknowledged bytes
//! (`docs/internals/storage.md`).

use std::collections::VecDeque;

use crate::canary::Canary;
use crate::io::{DiskError, DiskOp, FileClass, FileId, OpenHow};
use crate::limits::{BLOCK, MAX_SEGMENT_BYTES};
use crate::partition::log::{DirState, Listing, Log, LogState, MIN_STEP};
use crate::partition::segment::{FileState, Segment, SegmentState};
use crate::store::{Ops, Outbox, Pending};
use crate::types::{LogNo, Now, Offset, Pos, staggered};

const B: u64 = BLOCK as u64;
/// Largest step by which a segment is allocated ahead of need.
const MAX_STEP: u64 = 16 << 20;
/// The step of a log whose next append has to allocate its own space, even as a first write.
pub(super) const NO_STEP: u64 = 1;
/// With ample space, the steps of a segment that is younger than this grow twice as fast. Each delays the journal's flushes.
const YOUNG_MS: i64 = 5_000;
/// Backoff after a failed allocation.
const RETRY_MS: u64 = 100;

/// What a segment needs next before it can take, or write back, its bytes.
#[derive(Debug, Clone, Copy)]
pub(super) enum Need {
    Directory,
    /// The directory must be listed first, so that a new segment does not reuse a stale file.
    Listing,
    /// The limit of open files is reached.
    Descriptor,
    File {
        create: bool,
    },
    Room {
        from: Pos,
        to: Pos,
    },
    Nothing,
}

/// Allocation state of a shard.
#[derive(Debug, Default)]
pub(crate) struct Allocator {
    /// Logs whose allocation failed, and may need a retry for accepted bytes.
    failed: Vec<LogNo>,
    /// When to repeat the writes that found no space, in order. No append or probe would do that.
    write_retries: VecDeque<(u64, LogNo)>,
}

impl Allocator {
    /// Records a failure to get a directory, a file or space. The log allocates nothing for a while.
    pub(super) fn back_off(&mut self, now: Now, no: LogNo, log: &mut Log, error: DiskError) {
        // A log that still backs off is listed already.
        if log.place_retry_at <= now.mono {
            self.failed.push(no);
        }
        log.place_retry_at = now.after_ms(RETRY_MS);
        log.place_error = error;
        log.place_step = MIN_STEP;
        if error == DiskError::NoSpace || !Canary::CarriesOnlyOnFullDisk.is_on() {
            log.is_displaced = lacks_storage(log);
        }
    }

    /// Records a write that found no space. It is repeated before the backoff ends, so the log takes no append until one succeeds.
    pub(super) fn hold_writes(&mut self, now: Now, no: LogNo, log: &mut Log) {
        log.unwritable_until = now.after_ms(RETRY_MS);
        self.write_retries.push_back((now.after_ms(RETRY_MS / 2), no));
    }

    pub(super) fn next_wake(&self) -> Option<u64> {
        self.write_retries.front().map(|(at, _)| *at)
    }

    /// Returns a log whose writes may be repeated.
    pub(super) fn take_write_retry(&mut self, now: Now) -> Option<LogNo> {
        let (_, no) = *self.write_retries.front().filter(|(at, _)| *at <= now.mono)?;
        self.write_retries.pop_front();
        Some(no)
    }

    /// Returns the logs whose backoff has ended, and whose accepted bytes need another attempt.
    pub(super) fn take_retries(&mut self, now: Now, logs: &[Option<Box<Log>>]) -> Vec<LogNo> {
        let mut due = Vec::new();
        self.failed.retain(|no| {
            let Some(log) = logs[no.0 as usize].as_deref() else {
                return false;
            };
            let waits = now.mono < log.place_retry_at;
            if !waits && has_unwritten(log) {
                due.push(*no);
            }
            waits
        });
        due
    }
}

/// Whether the pause after a write that found no space is over.
pub(super) fn may_write(now: Now, log: &Log) -> bool {
    now.after_ms(RETRY_MS / 2) >= log.unwritable_until
}

/// Returns the next missing step of the segment at `base`. A probe allocates although no append waits.
pub(super) fn need(log: &Log, base: Offset, may_open: bool, is_probe: bool) -> Need {
    let waits = matches!(log.state, LogState::Cutting { .. }) && !log.is_sealing();
    let Some(segment) = log.segment(base).filter(|_| !waits && !log.is_dropping()) else {
        return Need::Nothing;
    };
    let needs_no_file = log.is_small() && !is_probe;
    match (log.dir, segment.file) {
        (dir, _) if needs_no_file && (dir != DirState::Unknown || !log.expects_dir) => Need::Nothing,
        (DirState::Unknown, _) => Need::Directory,
        (DirState::Making, _) | (_, FileState::Opening) => Need::Nothing,
        (DirState::Made, FileState::Closed) if segment.written == Pos(0) && log.listing != Listing::Known => {
            Need::Listing
        }
        // A file of the same name may be in the middle of a rename.
        (DirState::Made, FileState::Closed) if log.renaming > 0 => Need::Nothing,
        (DirState::Made, FileState::Closed) if !may_open => Need::Descriptor,
        // The file must exist if bytes were written to it; otherwise it may be created.
        (DirState::Made, FileState::Closed) => Need::File {
            create: segment.in_file() == Pos(0),
        },
        (DirState::Made, FileState::Open(_)) => {
            let is_active = base == log.active().base;
            let waiting = match log.waiting.front().filter(|_| is_active) {
                Some(next) => next.request.batch.len() as u64,
                None if is_active && is_probe => {
                    segment.allocated.0.saturating_sub(segment.end().0) + MIN_STEP
                }
                None => 0,
            };
            room_need(segment, waiting, log.place_step, log.settings.segment_bytes)
        }
    }
}

/// Allocates the next step of a busy segment before it is needed.
#[inline(always)]
pub(super) fn allocate_ahead(
    now: Now,
    no: LogNo,
    log: &mut Log,
    has_ample_space: bool,
    ops: &mut Ops,
    out: &mut Outbox,
) {
    let active = log.active();
    let left = active.allocated.0.saturating_sub(active.end().0);
    let margin = staggered(log.place_step / 2, log.place_step / 4, no.0);
    // A step may exceed all the space so far, and must then not follow at once.
    if left >= margin
        || (has_ample_space && left > active.end().0)
        || active.allocating.is_some()
        || log.state != LogState::Open
    {
        return;
    }
    let (base, from) = (active.base, active.allocated);
    if has_ample_space && from.0 > 0 && now.wall_ms - active.first_append_ms < YOUNG_MS {
        log.place_step = log.place_step.max(3 * from.0).min(MAX_STEP);
    }
    let to = step_to(from, from.plus(log.place_step), log.settings.segment_bytes);
    if from.0 < log.settings.segment_bytes
        && from < to
        && let Some(op) = extend(now, log, base, from, to)
    {
        out.ops
            .push((ops.id(Pending::Allocate { log: no, base, to }), op));
    }
}

/// Whether write-back needs a file or space that the log does not have.
pub(super) fn lacks_storage(log: &Log) -> bool {
    let mut unsealed = log
        .segments
        .iter()
        .rev()
        .take_while(|s| s.state() != SegmentState::Sealed);
    log.lacks_allocated_space() || unsealed.any(|s| !s.is_written() && !matches!(s.file, FileState::Open(_)))
}

pub(super) fn has_unwritten(log: &Log) -> bool {
    log.segments.iter().any(|s| s.dirty() > 0 || !s.is_written())
}

/// Begins to open `path` as the segment's file.
pub(super) fn open(log: &mut Log, base: Offset, path: String, file: FileId, create: bool) -> DiskOp {
    if let Some(segment) = log.segment_mut(base) {
        segment.file = FileState::Opening;
    }
    let how = OpenHow {
        class: FileClass::Segment,
        create,
        write: true,
    };
    DiskOp::Open { file, path, how }
}

/// Begins to allocate `from..to`, unless the log backs off or the file is not open.
pub(super) fn extend(now: Now, log: &mut Log, base: Offset, from: Pos, to: Pos) -> Option<DiskOp> {
    if now.mono < log.place_retry_at {
        return None;
    }
    let segment = log.segment_mut(base)?;
    let FileState::Open(file) = segment.file else {
        return None;
    };
    segment.allocating = Some(to);
    log.place_step = (log.place_step * 2).min(MAX_STEP);
    Some(DiskOp::Allocate {
        file,
        pos: from.0,
        len: to.0 - from.0,
    })
}

/// Ends an allocation up to `to`. Returns whether the segment has gained space.
pub(super) fn extended(segment: &mut Segment, to: Pos, error: Option<DiskError>) -> bool {
    segment.allocating = None;
    let end = segment.end().ceil(B);
    segment.allocated = match error {
        None => segment.allocated.max(to),
        // XFS needs free blocks even to allocate a range that is already allocated. Bytes accepted before this restart
        // have their space if the file is long enough: a file never extends beyond its allocation, and one that was
        // truncated to its exact length keeps its last block.
        Some(DiskError::NoSpace) if segment.allocated < end && end <= segment.found.ceil(B) => end,
        Some(_) => return false,
    };
    true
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
    let ahead = if segment.state() == SegmentState::Active { from.plus(step) } else { needed };
    let to = step_to(from, ahead, segment_bytes).max(needed);
    if from >= to {
        return Need::Nothing;
    }
    Need::Room { from, to }
}
