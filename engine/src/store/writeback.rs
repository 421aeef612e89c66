//! Decides which durable bytes go from memory to their segments next, and counts the bytes that wait.
//!
//! Invariants:
//!
//! - Only durable bytes are written, in whole blocks, and each block once. A sealing segment's last block is padded
//!   with zeros, and its file is then truncated to the exact length.
//! - A failed write fences the partition in the same step and is never retried. The exception is a full disk: the same
//!   bytes are written again from memory once there is space.

mod tails;

use std::collections::VecDeque;

use tails::Tails;

use crate::config::StoreConfig;
use crate::io::DiskOp;
use crate::journal::commit::Commit;
use crate::partition::log::Log;
use crate::partition::segment::{FileState, Segment, SegmentState};
use crate::store::cache::{Cache, cache_for};
use crate::types::{LogNo, Offset, Pos, staggered};

/// Write-back bytes per journal byte, at the lowest and the highest urgency. Write-back keeps up with appends somewhere
/// in between.
const CALM_SHARE: f64 = 1.0 / 32.0;
pub(super) const URGENT_SHARE: f64 = 4.0;
/// Fraction of the dirty limit that a burst may use before write-back takes more of the device.
const CALM_DIRTY: f64 = 2.0 / 3.0;
/// Write-back is outrun if it has had work for this long, and the dirty bytes have grown by this much. It then keeps up, so that
/// a slow device shows in a queue while the debt is still small.
const OUTRUN_NS: u64 = 2_000_000_000;
const OUTRUN_BYTES: u64 = 24 << 20;
const OUTRUN_SHARE: f64 = 1.0 + CALM_SHARE;
/// The written bytes that a new shard keeps in its tails. That grows by one in this many written bytes, and by this multiple of what readers miss.
const FIRST_TAIL_BYTES: u64 = 32 << 20;
const WRITTEN_PER_CACHED: u64 = 64;
const CACHED_PER_MISSED: u64 = 8;
/// Write-backs of one segment in flight at once.
const PER_SEGMENT: usize = 4;

/// Bytes that count against a shard's budgets.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Usage {
    /// Accepted bytes that are not yet in segments.
    pub(crate) dirty: u64,
    /// Bytes of tails in memory.
    pub(crate) memory: u64,
}

impl Usage {
    pub(crate) fn of(log: &Log) -> Usage {
        Usage {
            dirty: log.counted_dirty(),
            memory: log.memory(),
        }
    }

    pub(crate) fn dirty(dirty: u64) -> Usage {
        Usage { dirty, memory: 0 }
    }

    pub(crate) fn memory(memory: u64) -> Usage {
        Usage { dirty: 0, memory }
    }
}

/// One write to a segment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Piece {
    pub(crate) log: LogNo,
    pub(crate) base: Offset,
    pub(crate) end: Pos,
    pub(crate) bytes: u64,
}

/// What the write-back of a segment needs next.
pub(super) enum Step {
    /// The segment lacks its file, or space in it.
    Allocate,
    Write(Piece, DiskOp),
    /// All bytes are written, and the file can get its exact length.
    Seal,
}

/// Write-back state of a shard.
#[derive(Debug, Default)]
pub(crate) struct WriteBack {
    /// A log with this many unwritten bytes is worth writing.
    due_bytes: u64,
    dirty_limit: u64,
    memory_budget: u64,
    /// Logs with something worth writing.
    queue: VecDeque<LogNo>,
    in_flight: usize,
    dirty: u64,
    is_full: bool,
    /// Since when the queue has not been empty, and the least dirty bytes in that time.
    busy: Option<(u64, u64)>,
    is_outrun: bool,
    tails: Tails,
    /// The first touch of memory stalls the whole process in a virtual machine, so the tails grow slowly until readers need them.
    tail_allowance: u64,
}

impl WriteBack {
    pub(super) fn new(cfg: &StoreConfig) -> WriteBack {
        WriteBack {
            due_bytes: cfg.write_back_bytes,
            dirty_limit: cfg.dirty_bytes.max(1),
            memory_budget: cfg.memory_bytes,
            tail_allowance: FIRST_TAIL_BYTES,
            ..WriteBack::default()
        }
    }

    pub(crate) fn dirty(&self) -> u64 {
        self.dirty
    }

    pub(crate) fn memory(&self) -> u64 {
        self.tails.memory()
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Whether appends have lately come faster than they are written back.
    #[inline]
    pub(super) fn is_outrun(&self) -> bool {
        self.is_outrun
    }

    #[inline]
    pub(super) fn end_turn(&mut self, now: u64) {
        let (since, least) = self.busy.unwrap_or((now, self.dirty));
        self.busy = self.has_queued().then_some((since, least.min(self.dirty)));
        self.is_outrun = self.has_queued() && now >= since + OUTRUN_NS && self.dirty > least + OUTRUN_BYTES;
    }

    /// Whether accepted bytes hit a full disk, and no allocation or write has succeeded since.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    pub(super) fn set_full(&mut self, is_full: bool) {
        self.is_full = is_full;
    }

    #[inline]
    pub(crate) fn add(&mut self, usage: Usage) {
        self.dirty += usage.dirty;
        self.tails.add(usage.memory);
    }

    pub(crate) fn remove(&mut self, usage: Usage) {
        self.dirty = self.dirty.saturating_sub(usage.dirty);
        self.tails.remove(usage.memory);
    }

    /// Takes over a recovered log. Replayed bytes that were already in their segments may be evicted.
    pub(crate) fn adopt(&mut self, no: LogNo, log: &mut Log) {
        self.add(Usage::of(log));
        for segment in log.segments.iter().filter(|s| s.written > s.tail.start()) {
            self.tails.keep(no, segment);
        }
        self.enqueue(no, log);
    }

    /// Queues a log if it has something worth writing.
    #[inline]
    pub(crate) fn enqueue(&mut self, no: LogNo, log: &mut Log) {
        let due_bytes = staggered(self.due_bytes, self.due_bytes / 2, no.0);
        if !log.queued && is_due(log, due_bytes) && log.may_write_back() {
            log.queued = true;
            self.queue.push_back(no);
        }
    }

    /// Takes the next log off the queue, and adds its segments that have work to `bases`, newest first.
    pub(super) fn dequeue(
        &mut self,
        logs: &mut [Option<Box<Log>>],
        bases: &mut Vec<Offset>,
    ) -> Option<LogNo> {
        loop {
            let no = self.queue.pop_front()?;
            let Some(log) = logs[no.0 as usize].as_deref_mut() else {
                continue;
            };
            log.queued = false;
            if log.may_write_back() {
                bases.extend(unsealed(log).filter(|s| has_work(s)).map(|s| s.base));
                return Some(no);
            }
        }
    }

    /// Returns the segment's next step. A write has at most `max_bytes`, and is in flight until [`WriteBack::end`].
    pub(super) fn next_step(&mut self, no: LogNo, segment: &mut Segment, max_bytes: u64) -> Option<Step> {
        if segment.refused || segment.in_flight.len() >= PER_SEGMENT || !has_work(segment) {
            return None;
        }
        let FileState::Open(file) = segment.file else {
            return Some(Step::Allocate);
        };
        let (from, writable) = (segment.submitted, segment.writable_end());
        if from >= writable {
            return Some(Step::Seal);
        }
        if segment.allocated < writable {
            return Some(Step::Allocate);
        }
        let end = writable.min(from.plus(max_bytes));
        let bufs = segment.write_buffers(from, end);
        segment.submitted = end;
        segment.in_flight.push_back((end, false));
        self.in_flight += 1;
        let piece = Piece {
            log: no,
            base: segment.base,
            end,
            bytes: end.0 - from.0,
        };
        Some(Step::Write(
            piece,
            DiskOp::Write {
                file,
                pos: from.0,
                bufs,
                sync: false,
            },
        ))
    }

    /// Ends a write. Returns the segment's written position before it, or `None` if the segment was removed.
    pub(super) fn end(&mut self, piece: Piece, log: Option<&mut Log>, is_written: bool) -> Option<Pos> {
        self.in_flight -= 1;
        let segment = log?.segment_mut(piece.base)?;
        let before = segment.written;
        if is_written {
            segment.write_completed(piece.end);
            segment.pass_extents();
            self.is_full = false;
        } else {
            segment.write_refused(piece.end);
        }
        Some(before)
    }

    /// Counts the bytes from `before` to the segment's written position as cached rather than dirty.
    pub(super) fn mark_clean(
        &mut self,
        no: LogNo,
        log: &mut Log,
        base: Offset,
        before: Pos,
        cache: Option<&mut Cache>,
    ) {
        let (is_counted, is_cold) = (log.fenced.is_none(), log.is_catching_up);
        let cache = cache_for(log, cache);
        let Some(segment) = log.segment_mut(base) else {
            return;
        };
        let (before, written) = (before.min(segment.end()), segment.written.min(segment.end()));
        if is_counted {
            self.remove(Usage::dirty(written.0 - before.0));
        }
        self.tail_allowance += (written.0 - before.0) / WRITTEN_PER_CACHED;
        if is_cold {
            self.tails.evict(segment, written, cache);
        } else {
            self.tails.keep(no, segment);
        }
    }

    /// Returns the write-back bytes allowed per byte of a busy journal.
    ///
    /// The share is minimal while a third of the dirty limit and half of the journal are free, and rises as either
    /// fills. Below 45% of free journal, it is also high enough to write the `draining` bytes of a checkpoint in time.
    pub(super) fn share(&self, journal: &Commit, draining: u64) -> f64 {
        let room = journal.data_room() as f64;
        let capacity = journal.data_capacity().max(1) as f64;
        let dirty = self.dirty as f64 / self.dirty_limit as f64;
        let urgency = ((dirty - CALM_DIRTY) / (1.0 - CALM_DIRTY))
            .max(1.0 - 2.0 * room / capacity)
            .clamp(0.0, 1.0);
        let by_bounds = CALM_SHARE + (URGENT_SHARE - CALM_SHARE) * urgency * urgency;
        let by_checkpoint = if room < 0.45 * capacity {
            draining as f64 / (room - capacity / 8.0).max(1.0)
        } else {
            0.0
        };
        let by_debt = if self.is_outrun { OUTRUN_SHARE } else { 0.0 };
        by_bounds.max(by_checkpoint).max(by_debt).min(URGENT_SHARE)
    }

    /// The memory limit for tails: half of the budget, or the dirty bytes plus an eighth of the budget if that is more.
    fn memory_bound(&self) -> u64 {
        let half = self.memory_budget / 2;
        half.max(self.dirty.saturating_add(half / 4))
    }

    /// Whether tails may reserve capacity ahead of need. Without this limit, 10,000 tails that took 60 KiB each would
    /// allocate chunks of 64 KiB next, 640 MB in all, regardless of the budget.
    #[inline]
    pub(crate) fn has_memory_to_spare(&self) -> bool {
        self.memory() < self.memory_bound() / 8 * 9
    }

    pub(super) fn on_cache_miss(&mut self, bytes: usize) {
        self.tail_allowance += bytes as u64 * CACHED_PER_MISSED;
    }

    /// Evicts written bytes while the memory limit is exceeded.
    #[inline]
    pub(super) fn evict(&mut self, logs: &mut [Option<Box<Log>>], cache: Option<&mut Cache>) {
        self.tails.shrink_to(
            self.memory_bound().min(self.dirty + self.tail_allowance),
            logs,
            cache,
        );
    }

    /// Evicts all of a sealed segment's tail.
    pub(super) fn release(&mut self, segment: &mut Segment, cache: Option<&mut Cache>) {
        self.tails.release(segment, cache);
    }
}

/// The segments that are not sealed, newest first.
fn unsealed(log: &Log) -> impl Iterator<Item = &Segment> {
    log.segments
        .iter()
        .rev()
        .take_while(|s| s.state() != SegmentState::Sealed)
}

fn has_work(segment: &Segment) -> bool {
    segment.writable_end() > segment.submitted || segment.needs_final_truncation()
}

#[inline]
fn is_due(log: &Log, due_bytes: u64) -> bool {
    unsealed(log).any(|segment| {
        if segment.state() == SegmentState::Sealing {
            return has_work(segment);
        }
        let ready = segment.writable_end().0.saturating_sub(segment.submitted.0);
        let is_pinned = |(base, pos): (Offset, Pos)| segment.base < base || segment.submitted < pos;
        // Unwritten bytes before an extent keep the extent and all later bytes in memory.
        ready > 0 && (ready >= due_bytes || !segment.extents.is_empty() || log.pin.is_some_and(is_pinned))
    })
}
