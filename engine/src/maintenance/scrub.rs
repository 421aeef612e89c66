//! Scrub: re-reads what is in segment files, so that rot is found before a reader meets it.
//!
//! Rounds go over all partitions at a bounded rate, one small read at a time; partitions that the owner asks for come
//! first. It reads as a reader does: files, indexes and checks are the readers' own, and what fails them is judged like a
//! reader's bytes: read again, then walked again, and only then remembered as damage. Bytes that are in memory too are
//! written again from there instead. What is remembered as damaged is looked at again, and forgotten when the disk has
//! the right bytes after all.
//!
//! Nobody waits for it longer than for one read: a cut or drop under way is left alone, and between two reads of it
//! nothing of the partition is in flight. It leaves files and indexes as it found them.

mod scan;
mod verify;

use std::collections::VecDeque;
use std::ops::Range;

use super::Context;
use crate::io::scheduler::IoClass;
use crate::io::{DiskOp, FileId};
use crate::limits::BLOCK;
use crate::partition::damage::{Cause, Damage};
use crate::partition::log::Log;
use crate::partition::segment::{FileState, IndexState, Segment, SegmentState};
use crate::partition::task::{Purpose, Task};
use crate::types::{LogNo, Now, Offset, Pos};
use scan::{Look, Scan, look, on_disk};

const B: u64 = BLOCK as u64;
/// Bytes per second for partitions that the owner asked for; the setting counts when it is higher.
const ASKED_RATE: u64 = 256 << 20;
/// A start has other things to do first.
const FIRST_ROUND_MS: u64 = 60_000;
/// Pause before looking again at something that is not ready.
const WAIT_NS: u64 = 1_000_000;
/// Partitions and segments without anything to read that are passed in one turn.
const MOST_STEPS: usize = 64;

/// How far the scrub of a partition has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubView {
    /// Everything that was on disk at the time asked for is checked.
    pub done: bool,
    /// Bytes checked by the scan under way, of so many.
    pub bytes: u64,
    pub total: u64,
}

/// A round over all partitions.
#[derive(Debug, Clone, Copy)]
struct Round {
    began: u64,
    next: usize,
    left: usize,
}

/// The scrub of a shard.
#[derive(Debug, Default)]
pub(crate) struct Scrub {
    scan: Option<Scan>,
    /// The scan of the round, while the owner's come first.
    aside: Option<Scan>,
    asked: VecDeque<LogNo>,
    round: Option<Round>,
    /// When a round begins; not known before the first turn.
    next_round: Option<u64>,
    /// Nothing is read before.
    due: u64,
    /// A read or write of its own is in flight.
    busy: bool,
    /// The segment in which it met damage: what a walk finds there is its find.
    judged: Option<(LogNo, Offset)>,
}

impl Scrub {
    /// When the store should be called although nothing happened.
    pub(crate) fn next_wake(&self) -> Option<u64> {
        let under_way =
            self.scan.is_some() || self.aside.is_some() || self.round.is_some() || !self.asked.is_empty();
        match (self.busy, under_way) {
            (true, _) => None,
            (false, true) => Some(self.due),
            (false, false) => self.next_round.map(|at| at.max(self.due)),
        }
    }

    /// Whether damage in this segment is its find.
    pub(crate) fn found(&self, no: LogNo, damage: &Damage) -> bool {
        damage.cause == Cause::Unreadable || self.judged == Some((no, damage.segment))
    }

    /// Takes the time that `bytes` may take at `rate`.
    fn pay(&mut self, now: Now, bytes: u64, rate: u64) {
        let ns = u128::from(bytes) * 1_000_000_000 / u128::from(rate.max(1));
        let ns = u64::try_from(ns).unwrap_or(u64::MAX);
        self.due = self.due.max(now.mono).saturating_add(ns.max(1));
    }

    /// One new segment has replaced those with these offsets, so positions in them mean nothing any more.
    pub(crate) fn restart_in(&mut self, no: LogNo, offsets: &Range<Offset>) {
        let scans = self.scan.iter_mut().chain(&mut self.aside);
        for scan in scans.filter(|scan| scan.log == no && offsets.contains(&scan.segment)) {
            (scan.opened, scan.loaded) = (None, false);
            scan.enter(offsets.start);
        }
    }

    /// Queues a scan, unless one that began at `since_ms` or later is under way.
    pub(crate) fn request(&mut self, no: LogNo, since_ms: i64) {
        let under_way = self
            .scan
            .as_ref()
            .is_some_and(|s| s.log == no && s.asked && s.began_ms >= since_ms);
        if !under_way && !self.asked.contains(&no) {
            self.asked.push_back(no);
        }
    }

    pub(crate) fn progress(&self, no: LogNo, log: &Log, since_ms: i64) -> ScrubView {
        let done = log.scrubbed_ms.is_some_and(|began| began >= since_ms);
        let scan = self.scan.as_ref().filter(|scan| scan.log == no);
        let reached = scan.map(|scan| (scan.segment, scan.pos));
        let total = log.segments.iter().map(on_disk).sum();
        let below = |s: &&Segment| reached.is_some_and(|(base, _)| s.base < base);
        let passed: u64 = log.segments.iter().filter(below).map(on_disk).sum();
        let bytes = match done {
            true => total,
            false => passed + reached.map_or(0, |(_, pos)| pos.0),
        };
        ScrubView { done, bytes, total }
    }

    /// Reads on when it is time.
    pub(crate) fn poll(&mut self, now: Now, cx: &mut Context<'_>) {
        if self.busy || now.mono < self.due {
            return;
        }
        for _ in 0..MOST_STEPS {
            if !self
                .next_scan(now, cx)
                .is_some_and(|scan| self.step(now, scan, cx))
            {
                return;
            }
        }
        self.due = now.mono.saturating_add(WAIT_NS);
    }

    /// The scan to go on with: what the owner asked for, then the round.
    fn next_scan(&mut self, now: Now, cx: &mut Context<'_>) -> Option<Scan> {
        if let Some(mut scan) = self.scan.take() {
            if scan.asked || self.asked.is_empty() {
                return Some(scan);
            }
            self.leave_segment(&mut scan, cx);
            self.aside = Some(scan);
        }
        if let Some(no) = self.asked.pop_front() {
            return Some(Scan::new(no, true, cx.store.time));
        }
        self.aside.take().or_else(|| self.next_of_round(now, cx))
    }

    fn next_of_round(&mut self, now: Now, cx: &mut Context<'_>) -> Option<Scan> {
        let every = cx.cfg.scrub_interval_ms;
        if cx.cfg.scrub_bytes_per_second == 0 {
            return None;
        }
        let first = now.after_ms(every.min(FIRST_ROUND_MS));
        let begins = *self.next_round.get_or_insert(first);
        let count = cx.log_count();
        if self.round.is_none() && now.mono < begins {
            return None;
        }
        // A node that is often started again must not always begin with the same partitions.
        let new = Round {
            began: now.mono,
            next: (cx.cfg.term.0 as usize).wrapping_mul(7919),
            left: count,
        };
        let round = self.round.get_or_insert(new);
        if round.left == 0 {
            let next = round.began.saturating_add(every.saturating_mul(1_000_000));
            self.next_round = Some(next.max(now.mono.saturating_add(WAIT_NS)));
            self.round = None;
            cx.stats.scrub_rounds += 1;
            cx.stats.scrub_round_ms = cx.store.time.steady();
            return None;
        }
        let no = LogNo((round.next % count) as u32);
        round.next = round.next.wrapping_add(1);
        round.left -= 1;
        Some(Scan::new(no, false, cx.store.time))
    }

    /// Does one step of a scan. Whether there may be another one in this turn.
    fn step(&mut self, now: Now, mut scan: Scan, cx: &mut Context<'_>) -> bool {
        let (no, base) = (scan.log, scan.segment);
        let look = look(cx.log(no), &scan);
        if matches!(look, Look::Wait | Look::List | Look::Load | Look::Open) {
            self.due = now.mono.saturating_add(WAIT_NS);
        }
        let goes_on = matches!(look, Look::Enter(_) | Look::Pass(_));
        match look {
            Look::Leave => {
                self.leave_segment(&mut scan, cx);
                cx.mark_scrubbed(no, scan.began_ms);
                return true;
            }
            Look::Enter(next) => {
                self.leave_segment(&mut scan, cx);
                scan.enter(next);
            }
            Look::Pass(to) => scan.go_on_at(to),
            Look::Wait => {}
            Look::List => {
                scan.listed = true;
                cx.push(no, Task::ListSegments);
            }
            Look::Load => {
                scan.loaded = true;
                scan.loads += 1;
                scan.unpaid = Some(cx.stats.read_bytes);
                // Where a walk is needed, it meets the damage first.
                self.judged = Some((no, base));
                note_opening(&mut scan, cx);
                cx.push(no, Task::LoadIndex(base));
            }
            Look::Open => {
                note_opening(&mut scan, cx);
                cx.push(no, Task::OpenSegment(base));
            }
            Look::Read { file, from, to } => self.read(now, &mut scan, file, (from, to), cx),
        }
        self.scan = Some(scan);
        goes_on
    }

    fn read(
        &mut self,
        now: Now,
        scan: &mut Scan,
        file: FileId,
        (from, to): (Pos, Pos),
        cx: &mut Context<'_>,
    ) {
        let rate = cx
            .cfg
            .scrub_bytes_per_second
            .max(if scan.asked { ASKED_RATE } else { 0 });
        // A walk for the index read as much as it had to: that counts.
        let walked = scan
            .unpaid
            .take()
            .map_or(0, |before| cx.stats.read_bytes - before);
        scan.loads = 0;
        self.pay(now, walked + to.0 - from.0, rate);
        let Some(segment) = cx.segment_mut(scan.log, scan.segment) else {
            return;
        };
        segment.readers += 1;
        // Of a damaged batch the end may be in memory only.
        let (start, end) = (from.floor(B), to.min(segment.written).ceil(B));
        self.busy = true;
        let purpose = Purpose::ScrubRead {
            segment: scan.segment,
            from,
            to,
        };
        let read = DiskOp::Read {
            file,
            pos: start.0,
            len: (end.0 - start.0) as usize,
        };
        cx.push(scan.log, Task::Schedule(IoClass::Scrub, purpose, read));
    }

    /// Leaves a segment as it was found: its file closed, its index not in memory.
    fn leave_segment(&mut self, scan: &mut Scan, cx: &mut Context<'_>) {
        let (no, base) = (scan.log, scan.segment);
        let (opened, loaded) = (scan.opened.take(), std::mem::take(&mut scan.loaded));
        self.judged = None;
        let waited_for = cx.log(no).is_some_and(|log| !log.waiting.is_empty());
        let Some(segment) = cx
            .segment_mut(no, base)
            .filter(|s| s.readers == 0 && !s.is_loading())
        else {
            return;
        };
        if loaded && segment.state() == SegmentState::Sealed && segment.index_sealed {
            segment.index = IndexState::Unloaded;
            segment.index_sealed = false;
            segment.index_blocks = 0;
        }
        // What was written through a descriptor is synced before it closes; one through which space was allocated is counted on.
        let untouched = opened == Some(segment.submitted)
            && segment.allocating.is_none()
            && (segment.state() == SegmentState::Sealed || segment.allocated == Pos(0))
            && segment.in_flight.is_empty()
            && !segment.cutting;
        if untouched
            && !waited_for
            && let Some(file) = segment.take_file()
        {
            cx.push(no, Task::CloseSegment(base, file));
        }
    }
}

/// Notes that the segment's file is closed, and may not be in a moment.
fn note_opening(scan: &mut Scan, cx: &Context<'_>) {
    if let Some(segment) = cx
        .segment(scan.log, scan.segment)
        .filter(|s| s.file == FileState::Closed)
    {
        scan.opened = Some(segment.submitted);
    }
}
