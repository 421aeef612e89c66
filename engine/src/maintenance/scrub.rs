//! Scrub: rereads segment files, so that corruption is found before a consumer hits it.
//!
//! Rounds cover all partitions at a bounded rate, one small read at a time. Partitions that the owner requests go
//! first. The scrub uses the same files, indexes and checks as ordinary reads. Bytes that fail are read again, then
//! rescanned, and only then recorded as damage. If they are still in memory, they are rewritten from there instead.
//! Recorded damage is checked again, and cleared if the bytes turn out to be intact.
//!
//! The scrub delays other work by one read at most: it leaves a partition alone during a truncation or deletion, and
//! has no I/O in flight between two reads. It closes the files and unloads the indexes that it opened.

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
use crate::partition::segment::{FileState, Segment, SegmentState};
use crate::partition::task::{Purpose, Task};
use crate::types::{LogNo, Now, Offset, Pos};
use scan::{Action, Scan, next_action, on_disk};

const B: u64 = BLOCK as u64;
/// Bytes per second for requested scrubs, unless the configured rate is higher.
const REQUESTED_RATE: u64 = 256 << 20;
/// Delay before the first round, so that it does not compete with startup.
const FIRST_ROUND_MS: u64 = 60_000;
/// Pause before polling a scan that is not ready.
const WAIT_NS: u64 = 1_000_000;
/// Partitions and segments with nothing to read that are skipped per turn.
const MAX_STEPS: usize = 64;

/// The progress of a partition's scrub.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubView {
    /// Everything that was on disk at the requested time is checked.
    pub done: bool,
    /// Bytes checked by the current scan, out of `total`.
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
    /// The round's scan, suspended while requested scans run.
    suspended: Option<Scan>,
    requested: VecDeque<LogNo>,
    round: Option<Round>,
    /// When the next round begins; unknown before the first turn.
    next_round: Option<u64>,
    /// The earliest time for the next read.
    due: u64,
    /// A scrub read or write is in flight.
    busy: bool,
    /// The segment being rescanned for the scrub. Damage found there counts in the scrub's metrics.
    rescanning: Option<(LogNo, Offset)>,
}

impl Scrub {
    /// Returns when the scrub must be polled even without an event.
    pub(crate) fn next_wake(&self) -> Option<u64> {
        let under_way = self.scan.is_some()
            || self.suspended.is_some()
            || self.round.is_some()
            || !self.requested.is_empty();
        match (self.busy, under_way) {
            (true, _) => None,
            (false, true) => Some(self.due),
            (false, false) => self.next_round.map(|at| at.max(self.due)),
        }
    }

    /// Whether [`Scrub::poll`] has something to do. The first poll of a periodic scrub schedules its first round.
    pub(crate) fn is_due(&self, now: Now, is_periodic: bool) -> bool {
        (is_periodic && self.next_round.is_none()) || self.next_wake().is_some_and(|at| at <= now.mono)
    }

    /// Whether this damage counts as found by the scrub.
    pub(crate) fn found(&self, no: LogNo, damage: &Damage) -> bool {
        damage.cause == Cause::Unreadable || self.rescanning == Some((no, damage.segment))
    }

    /// Delays the next read by the time that `bytes` take at `rate`.
    fn throttle(&mut self, now: Now, bytes: u64, rate: u64) {
        let ns = u128::from(bytes) * 1_000_000_000 / u128::from(rate.max(1));
        let ns = u64::try_from(ns).unwrap_or(u64::MAX);
        self.due = self.due.max(now.mono).saturating_add(ns.max(1));
    }

    /// Restarts scans within `offsets`, because one new segment has replaced those segments and invalidated their
    /// positions.
    pub(crate) fn restart_in(&mut self, no: LogNo, offsets: &Range<Offset>) {
        let scans = self.scan.iter_mut().chain(&mut self.suspended);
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
            .is_some_and(|s| s.log == no && s.requested && s.began_ms >= since_ms);
        if !under_way && !self.requested.contains(&no) {
            self.requested.push_back(no);
        }
    }

    pub(crate) fn progress(&self, no: LogNo, log: &Log, since_ms: i64) -> ScrubView {
        let done = log.scrubbed_ms.is_some_and(|began| began >= since_ms);
        let scan = self.scan.as_ref().filter(|scan| scan.log == no);
        let reached = scan.map(|scan| (scan.segment, scan.pos));
        let total = log.segments.iter().map(on_disk).sum();
        let below = |s: &&Segment| reached.is_some_and(|(base, _)| s.base < base);
        let passed: u64 = log.segments.iter().filter(below).map(on_disk).sum();
        let bytes = if done { total } else { passed + reached.map_or(0, |(_, pos)| pos.0) };
        ScrubView { done, bytes, total }
    }

    /// Advances the scrub if it is due.
    pub(crate) fn poll(&mut self, now: Now, cx: &mut Context<'_>) {
        if self.busy || now.mono < self.due {
            return;
        }
        for _ in 0..MAX_STEPS {
            if !self
                .next_scan(now, cx)
                .is_some_and(|scan| self.step(now, scan, cx))
            {
                return;
            }
        }
        self.due = now.mono.saturating_add(WAIT_NS);
    }

    /// Picks the scan to advance: requested ones first, then the round's.
    fn next_scan(&mut self, now: Now, cx: &mut Context<'_>) -> Option<Scan> {
        if let Some(mut scan) = self.scan.take() {
            if scan.requested || self.requested.is_empty() {
                return Some(scan);
            }
            self.leave_segment(&mut scan, cx);
            self.suspended = Some(scan);
        }
        if let Some(no) = self.requested.pop_front() {
            return Some(Scan::new(no, true, cx.store.time));
        }
        self.suspended.take().or_else(|| self.next_of_round(now, cx))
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
        // Vary the first partition, so that a broker that restarts often still covers all of them.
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

    /// Does one step of a scan. Returns whether another may follow in this turn.
    fn step(&mut self, now: Now, mut scan: Scan, cx: &mut Context<'_>) -> bool {
        let (no, base) = (scan.log, scan.segment);
        let next_action = next_action(cx.log(no), &scan);
        if matches!(
            next_action,
            Action::Wait | Action::List | Action::Search | Action::Load | Action::Open
        ) {
            self.due = now.mono.saturating_add(WAIT_NS);
        }
        let goes_on = matches!(next_action, Action::Enter(_) | Action::Pass(_));
        match next_action {
            Action::Leave => {
                self.leave_segment(&mut scan, cx);
                cx.mark_scrubbed(no, scan.began_ms);
                return true;
            }
            Action::Enter(next) => {
                self.leave_segment(&mut scan, cx);
                scan.enter(next);
            }
            Action::Pass(to) => scan.continue_at(to),
            Action::Wait => {}
            Action::List => {
                scan.listed = true;
                cx.push(no, Task::ListSegments);
            }
            Action::Search => {
                // Returned segments may precede the one that it has entered.
                scan.searched = true;
                self.leave_segment(&mut scan, cx);
                scan.enter(Offset(0));
                cx.push(no, Task::SearchReturns);
            }
            Action::Load => {
                scan.loaded = true;
                scan.loads += 1;
                scan.read_bytes_at_load = Some(cx.stats.read_bytes);
                // If the load scans the segment, it finds the damage first.
                self.rescanning = Some((no, base));
                note_opening(&mut scan, cx);
                cx.push(no, Task::LoadIndex(base));
            }
            Action::Open => {
                note_opening(&mut scan, cx);
                cx.push(no, Task::OpenSegment(base));
            }
            Action::Read { file, from, to } => self.read(now, &mut scan, file, (from, to), cx),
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
            .max(if scan.requested { REQUESTED_RATE } else { 0 });
        // Bytes read to rebuild the index count against the rate too.
        let walked = scan
            .read_bytes_at_load
            .take()
            .map_or(0, |before| cx.stats.read_bytes - before);
        scan.loads = 0;
        self.throttle(now, walked + to.0 - from.0, rate);
        let Some(segment) = cx.segment_mut(scan.log, scan.segment) else {
            return;
        };
        segment.readers += 1;
        // The end of a damaged batch may be in memory only.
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

    /// Restores a segment's earlier state: closes its file and unloads its index, if the scan opened them.
    fn leave_segment(&mut self, scan: &mut Scan, cx: &mut Context<'_>) {
        let (no, base) = (scan.log, scan.segment);
        let (opened, loaded) = (scan.opened.take(), std::mem::take(&mut scan.loaded));
        self.rescanning = None;
        let has_losses = cx.log(no).is_some_and(Log::has_losses);
        let waited_for = cx.log(no).is_some_and(|log| !log.waiting.is_empty());
        let Some(segment) = cx
            .segment_mut(no, base)
            .filter(|s| s.readers == 0 && !s.is_loading())
        else {
            return;
        };
        if loaded && segment.state() == SegmentState::Sealed && segment.index_sealed {
            segment.evict_index();
            // A repair may change the timestamps.
            segment.summary.take_if(|_| has_losses);
        }
        // Keep the file open if it was written, because it must be synced first, or if appends rely on its allocated
        // space.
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

/// Records that the scan is about to open the segment's file, so that it can close the file later.
fn note_opening(scan: &mut Scan, cx: &Context<'_>) {
    if let Some(segment) = cx
        .segment(scan.log, scan.segment)
        .filter(|s| s.file == FileState::Closed)
    {
        scan.opened = Some(segment.submitted);
    }
}
