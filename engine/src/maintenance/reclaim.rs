//! Frees the blocks of deleted records in a segment that still has others, by punching a hole into its file.
//!
//! Order of effects: the log start is durable; readers stop using the [prefix](DeletedPrefix); `file.delete.delay.ms`;
//! the segment is sealed; two checkpoints; the first remaining batch is found where the index says; the blocks before it
//! are freed in steps. As with a file's removal, the checkpoints are skipped if the disk is too full for them.

use std::collections::{BTreeMap, BTreeSet};

use super::Context;
use super::prerequisites::Missing;
use crate::canary::Canary;
use crate::formats::batch::{self, HEADER_BYTES};
use crate::io::scheduler::IoClass;
use crate::io::{DiskError, DiskOp, Done, FileId};
use crate::limits::{BLOCK, MIN_FREED_BYTES};
use crate::partition::deleted_prefix::DeletedPrefix;
use crate::partition::log::{Listing, Log, LogState};
use crate::partition::segment::{FileState, IndexState, SegmentState};
use crate::partition::task::{Purpose, Task};
use crate::types::{LogNo, Now, Offset, Pos};

const B: u64 = BLOCK as u64;
/// Pause for a segment that is not ready, or a step that lacked space.
const RETRY_MS: u64 = 500;

/// A prefix whose blocks are to be freed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Hole {
    /// The earliest monotonic time.
    due: u64,
    log: LogNo,
    prefix: DeletedPrefix,
    /// The steps begin here; the blocks below are free already.
    freed: Pos,
    /// The count of checkpoints at which both snapshots have the prefix.
    checkpoints: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Open,
    /// Read the header after the prefix. An index may be stale, and the hole cannot be undone.
    Confirm,
    /// Free the blocks below this position.
    Free(Pos),
}

/// A log's last examination.
#[derive(Debug, Clone, Copy)]
struct Examined {
    start: Offset,
    min_bytes: u64,
    /// The last prefix that this run has queued.
    queued: Option<DeletedPrefix>,
}

#[derive(Debug, Default)]
pub(crate) struct Reclaim {
    is_enabled: bool,
    is_space_scarce: bool,
    examined: BTreeMap<LogNo, Examined>,
    waiting: BTreeSet<Hole>,
    current: Option<(Hole, Step)>,
    in_flight: bool,
    has_warned: bool,
}

impl Reclaim {
    pub(crate) fn enable(&mut self, is_space_scarce: bool) {
        (self.is_enabled, self.is_space_scarce) = (true, is_space_scarce);
    }

    /// Whether every block counts.
    pub(crate) fn is_urgent(&self, is_disk_full: bool) -> bool {
        self.is_enabled && (self.is_space_scarce || is_disk_full)
    }

    /// The fewest deleted bytes that are worth a hole, or a roll.
    pub(crate) fn min_bytes(&self, is_disk_full: bool) -> Option<u64> {
        let bytes = if self.is_urgent(is_disk_full) { 1 } else { MIN_FREED_BYTES };
        self.is_enabled.then_some(bytes)
    }

    pub(crate) fn next_wake(&self) -> Option<u64> {
        self.waiting
            .first()
            .filter(|_| self.current.is_none())
            .map(|hole| hole.due)
    }

    #[inline]
    pub(crate) fn is_due(&self, now: Now) -> bool {
        self.current.is_some() || self.next_wake().is_some_and(|at| at <= now.mono)
    }

    /// Queues the log's deleted prefix if it has grown by `min_bytes`. Returns what must be loaded to find that out.
    pub(crate) fn examine(
        &mut self,
        now: Now,
        no: LogNo,
        min_bytes: u64,
        cx: &mut Context<'_>,
    ) -> Option<Missing> {
        let log = cx.log(no).filter(|log| is_ready(log) && log.rebuild.is_none())?;
        let (first, start) = (&log.segments[0], log.durable_start);
        if log.listing == Listing::Unknown && log.oldest < start && start < first.base {
            return Some(Missing::Listing);
        }
        if start <= first.base || first.next <= start || first.end().0 < min_bytes || log.is_lost(start) {
            return None;
        }
        let last = self.examined.get(&no);
        if last.is_some_and(|last| (last.start, last.min_bytes) == (start, min_bytes)) {
            return None;
        }
        let IndexState::Ready(builder) = &first.index else {
            return Some(Missing::Index(first.base));
        };
        let interval = builder.index().find_offset(start);
        let (end, next) = interval.map_or(builder.open_start(), |it| (it.pos, it.first));
        let prefix = DeletedPrefix {
            segment: first.base,
            end,
            next,
        };
        let mut queued = last
            .and_then(|last| last.queued)
            .filter(|it| log.deleted_prefix_of(first.base) == Some(*it));
        let freed = queued.map_or(Pos(0), |it| it.end.floor(B));
        if end.floor(B) >= freed.plus(min_bytes) && !Canary::DeletedPrefixKeepsSpace.is_on() {
            cx.set_deleted_prefix(no, prefix);
            queued = Some(prefix);
            self.waiting.insert(Hole {
                due: now.after_ms(cx.cfg.delete_delay_ms),
                log: no,
                prefix,
                freed,
                checkpoints: cx.checkpoints_from_now(),
            });
        }
        self.examined.insert(
            no,
            Examined {
                start,
                min_bytes,
                queued,
            },
        );
        None
    }

    /// Issues the next operation that is due.
    pub(crate) fn poll(&mut self, now: Now, cx: &mut Context<'_>) {
        while !self.in_flight && self.is_due(now) {
            let next = self
                .current
                .take()
                .or_else(|| Some((self.waiting.pop_first()?, Step::Open)));
            let Some((hole, step)) = next else { return };
            self.current = self.advance(now, hole, step, cx).map(|step| (hole, step));
            if self.current.is_some() {
                return;
            }
        }
    }

    /// Returns the step that `hole` has reached, or `None` if it has left its place to the next one.
    fn advance(&mut self, now: Now, hole: Hole, step: Step, cx: &mut Context<'_>) -> Option<Step> {
        let (no, base) = (hole.log, hole.prefix.segment);
        // A truncation, the cleaner or a repair may have replaced the bytes.
        let is_current = |log: &&Log| {
            log.deleted_prefix_of(base)
                .is_some_and(|it| it.end >= hole.prefix.end)
        };
        let log = cx.log(no).filter(is_current).filter(|log| log.fenced.is_none())?;
        let segment = log.segment(base)?;
        let (is_ready, state, file) = (is_ready(log), segment.state(), segment.file);
        if !is_ready || state != SegmentState::Sealed {
            if is_ready && state == SegmentState::Active {
                cx.push(no, Task::Roll);
            }
            return self.retry(now, hole);
        }
        if step == Step::Open
            && !cx.store.are_checkpoints_blocked
            && !cx.has_checkpoints(no, hole.checkpoints)
        {
            return Some(step);
        }
        match (file, step) {
            (FileState::Opening, _) => Some(step),
            (FileState::Closed, Step::Open) => {
                cx.push(no, Task::OpenSegment(base));
                Some(Step::Confirm)
            }
            (FileState::Closed, _) => self.retry(now, hole),
            (FileState::Open(file), Step::Open | Step::Confirm) => self
                .issue(hole, hole.read_header(file), cx)
                .and(Some(Step::Confirm)),
            (FileState::Open(file), Step::Free(to)) => {
                let free = DiskOp::PunchHole { file, len: to.0 };
                self.issue(hole, free, cx).and(Some(step))
            }
        }
    }

    fn issue(&mut self, hole: Hole, op: DiskOp, cx: &mut Context<'_>) -> Option<()> {
        cx.segment_mut(hole.log, hole.prefix.segment)?.readers += 1;
        cx.push(hole.log, Task::Schedule(IoClass::Deletion, Purpose::Reclaim, op));
        self.in_flight = true;
        Some(())
    }

    fn retry(&mut self, now: Now, hole: Hole) -> Option<Step> {
        self.waiting.insert(Hole {
            due: now.after_ms(RETRY_MS),
            ..hole
        });
        None
    }

    pub(crate) fn completed(&mut self, now: Now, result: &Result<Done, DiskError>, cx: &mut Context<'_>) {
        self.in_flight = false;
        let Some((hole, step)) = self.current.take() else {
            return;
        };
        let (no, base) = (hole.log, hole.prefix.segment);
        if let Some(segment) = cx.segment_mut(no, base) {
            segment.readers = segment.readers.saturating_sub(1);
        }
        match result {
            Ok(Done::Read(blocks)) if !hole.is_confirmed_by(blocks) => {
                self.examined.remove(&no);
                cx.push(no, Task::InvalidateIndex(base));
            }
            Ok(_) => {
                let freed = if let Step::Free(to) = step { to } else { hole.freed };
                let to = hole.end().min(freed.plus(cx.store.shrink_bytes));
                self.current = (freed < to).then_some((Hole { freed, ..hole }, Step::Free(to)));
            }
            Err(error) if error.is_exhaustion() => _ = self.retry(now, hole),
            Err(error) => self.warn(cx.log(no), *error),
        }
    }

    /// The cause usually applies to all segments, so one message is enough.
    fn warn(&mut self, log: Option<&Log>, error: DiskError) {
        let Some(log) = log.filter(|_| !std::mem::replace(&mut self.has_warned, true)) else {
            return;
        };
        let cause = match error {
            DiskError::LINKED => "its file has another link, such as in a backup".to_owned(),
            DiskError::Io(libc::EOPNOTSUPP) => "the file system cannot free a part of a file".to_owned(),
            other => other.to_string(),
        };
        tracing::warn!(partition = %log.id, topic = %log.name,
            "deleted records keep their space until the rest of their segment is deleted too: {cause}");
    }
}

impl Hole {
    /// The block in which the prefix ends has remaining records too.
    fn end(&self) -> Pos {
        if Canary::FreesFirstLiveBlock.is_on() {
            self.prefix.end.ceil(B)
        } else {
            self.prefix.end.floor(B)
        }
    }

    fn read_header(&self, file: FileId) -> DiskOp {
        let (from, to) = (
            self.prefix.end.floor(B),
            self.prefix.end.plus(HEADER_BYTES as u64).ceil(B),
        );
        DiskOp::Read {
            file,
            pos: from.0,
            len: (to.0 - from.0) as usize,
        }
    }

    fn is_confirmed_by(&self, blocks: &[u8]) -> bool {
        let header = blocks
            .get((self.prefix.end.0 % B) as usize..)
            .and_then(batch::peek);
        header.is_some_and(|header| header.base_offset == self.prefix.next)
    }
}

fn is_ready(log: &Log) -> bool {
    log.served
        && log.fenced.is_none()
        && log.state == LogState::Open
        && log.compaction.swapping.is_none()
        && !log.is_being_repaired()
}
