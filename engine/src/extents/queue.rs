//! Merges adjacent extents of a partition into *runs*, one write each, and decides when to issue them.
//!
//! Each partition has at most one open run. A large run closes at the end of the turn and is written with `RWF_DSYNC`. The others close
//! together, as a *wave*, once the previous wave is durable: like a group commit, they grow with the device's latency. A wave's runs are
//! all written, then all synced, then all released to the journal, so that they share the device's flushes and one frame.
//!
//! Runs of a partition are issued in order, and several may be in flight.

use std::collections::{BTreeMap, VecDeque};

use super::costs::Progress;
use crate::canary::Mutant;
use crate::io::scheduler::IoClass;
use crate::types::{LogNo, Offset, Pos};

/// Writes in flight, per shard. First writes of blocks are slower than the journal's overwrites, so there are more of them:
/// 4, 8 and 16 of 512 KiB gave 1.0, 1.1 and 1.2 times what the journal and write-back did together (2 cores, ext4).
const DEPTH: usize = 16;
/// Batches are not merged beyond this.
const MAX_RUN_BYTES: u64 = 1 << 20;
/// A wave waits for more batches while its runs are smaller on average. Each run also costs file system metadata, about 8 KiB on ext4.
const WORTH_BYTES: u64 = 96 << 10;
/// It waits at most as long as the last wave took, and never longer than this.
const MAX_LINGER_NS: u64 = 4_000_000;
/// When no batch comes for this share of that time, the producers are waiting for their acknowledgements.
const QUIET_SHARE: u64 = 12;
/// After this long the runs of a wave go on one by one, so that a file that hangs holds up no other.
const WAVE_LIMIT_NS: u64 = 50_000_000;

/// Whole blocks of adjacent batches.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Run {
    pub(crate) log: LogNo,
    pub(crate) segment: Offset,
    pub(crate) from: Pos,
    pub(crate) to: Pos,
    pub(crate) batches: u64,
    pub(crate) class: IoClass,
    /// One batch that the journal cannot take instead.
    pub(crate) is_oversized: bool,
    /// It is written without `RWF_DSYNC`, and its file is synced afterwards.
    pub(crate) needs_sync: bool,
}

impl Run {
    pub(crate) fn len(&self) -> u64 {
        self.to.0 - self.from.0
    }

    /// Whether the write makes the extent at this place durable.
    pub(crate) fn covers(&self, segment: Offset, from: Pos) -> bool {
        let is_inside = from < self.to || Mutant::RunCoversLaterBatches.is_on();
        self.segment == segment && self.from <= from && is_inside
    }

    fn is_continued_by(&self, next: &Run) -> bool {
        (self.segment, self.to, self.class) == (next.segment, next.from, next.class)
            && !(self.is_oversized || next.is_oversized)
            && self.len() + next.len() <= MAX_RUN_BYTES
    }
}

/// In the order in which a run passes them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Writing,
    Written,
    Syncing,
    Synced,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    run: Run,
    stage: Stage,
    /// The other runs of the current wave wait for it.
    is_awaited: bool,
    /// When its last operation was issued.
    issued_at: u64,
}

impl Entry {
    fn new(run: Run, is_awaited: bool) -> Entry {
        Entry {
            run,
            stage: Stage::Writing,
            is_awaited,
            issued_at: 0,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct RunQueue {
    open: BTreeMap<LogNo, Run>,
    /// Logs whose open runs close at the end of this turn.
    urgent: Vec<LogNo>,
    /// When the first and the last batch of the open runs came.
    gathering: (u64, u64),
    closed: VecDeque<Entry>,
    in_flight: Vec<Entry>,
    /// While a wave is under way, when it began.
    wave_since: Option<u64>,
    last_wave_ns: u64,
    /// Bytes of the open runs, and of all.
    open_bytes: u64,
    backlog: u64,
    done: Progress,
}

impl RunQueue {
    pub(crate) fn is_idle(&self) -> bool {
        self.backlog == 0
    }

    pub(crate) fn backlog(&self) -> u64 {
        self.backlog
    }

    pub(crate) fn progress(&self) -> Progress {
        Progress {
            is_busy: !self.in_flight.is_empty(),
            ..self.done
        }
    }

    /// Whether one run is in flight and nothing waits.
    pub(crate) fn has_lone_run(&self) -> bool {
        self.open.is_empty() && self.closed.is_empty() && self.in_flight.len() == 1
    }

    /// Adds the extent of one batch; returns the size of its run.
    pub(crate) fn push(&mut self, now: u64, extent: Run) -> u64 {
        if self.open.is_empty() {
            self.gathering.0 = now;
        }
        self.gathering.1 = now;
        self.backlog += extent.len();
        self.open_bytes += extent.len();
        if let Some(run) = self
            .open
            .get_mut(&extent.log)
            .filter(|run| run.is_continued_by(&extent))
        {
            (run.to, run.batches) = (extent.to, run.batches + 1);
            return run.len();
        }
        self.close(extent.log);
        self.open.insert(extent.log, extent);
        extent.len()
    }

    /// The log's open run does not wait for a wave.
    pub(crate) fn hurry(&mut self, log: LogNo) {
        self.urgent.push(log);
    }

    fn close(&mut self, log: LogNo) {
        if let Some(run) = self.open.remove(&log) {
            self.open_bytes -= run.len();
            self.closed.push_back(Entry::new(run, false));
        }
    }

    /// When the wave has taken too long, or else when the open runs close however small they are.
    pub(crate) fn next_wake(&self) -> Option<u64> {
        let (first, last) = self.gathering;
        let linger = self.last_wave_ns.min(MAX_LINGER_NS);
        match self.wave_since {
            Some(since) => Some(since + WAVE_LIMIT_NS),
            None if self.open.is_empty() => None,
            None => Some((first + linger).min(last + linger / QUIET_SHARE)),
        }
    }

    /// Moves the wave on. Returns the runs whose files are to be synced now, and those that are durable.
    pub(crate) fn advance(&mut self, now: u64) -> (Vec<Run>, Vec<Run>) {
        if self.wave_since.is_some_and(|since| since + WAVE_LIMIT_NS <= now) {
            let entries = self.closed.iter_mut().chain(&mut self.in_flight);
            entries.for_each(|entry| entry.is_awaited = false);
        }
        let awaited = self
            .closed
            .iter()
            .chain(&self.in_flight)
            .filter(|entry| entry.is_awaited);
        let slowest = awaited.map(|entry| entry.stage).min().unwrap_or(Stage::Synced);
        if let Some(since) = self.wave_since.take_if(|_| slowest == Stage::Synced) {
            self.last_wave_ns = now.saturating_sub(since);
        }
        let (mut written, mut durable) = (Vec::new(), Vec::new());
        for entry in &mut self.in_flight {
            match entry.stage {
                _ if entry.is_awaited && entry.stage > slowest => {}
                Stage::Written => {
                    (entry.stage, entry.issued_at) = (Stage::Syncing, now);
                    written.push(entry.run);
                }
                Stage::Synced => durable.push(entry.run),
                Stage::Writing | Stage::Syncing => {}
            }
        }
        (written, durable)
    }

    /// Closes the runs that are due. Returns those that stayed far below `break_even`, which are dropped from the queue.
    pub(crate) fn close_due(&mut self, now: u64, break_even: u64) -> Vec<Run> {
        while let Some(log) = self.urgent.pop() {
            self.close(log);
        }
        let is_full = |queue: &RunQueue| queue.open_bytes / queue.open.len() as u64 >= WORTH_BYTES;
        if self.wave_since.is_some() || self.next_wake().is_none_or(|at| now < at && !is_full(self)) {
            return Vec::new();
        }
        self.open_bytes = 0;
        let runs = std::mem::take(&mut self.open).into_values();
        let (wave, small): (Vec<Run>, Vec<Run>) = runs.partition(|run| run.len() >= break_even / 4);
        self.wave_since = (!wave.is_empty()).then_some(now);
        // A single run has no flush to share.
        let needs_sync = wave.len() > 1;
        let entries = wave
            .into_iter()
            .map(|run| Entry::new(Run { needs_sync, ..run }, true));
        self.closed.extend(entries);
        self.backlog -= small.iter().map(Run::len).sum::<u64>();
        small
    }

    /// The next run to write, if there is room in flight. The caller must [`RunQueue::end`] it.
    pub(crate) fn issue(&mut self, now: u64) -> Option<Run> {
        let writing = self
            .in_flight
            .iter()
            .filter(|entry| entry.stage == Stage::Writing);
        if self.closed.is_empty() || writing.count() >= DEPTH {
            return None;
        }
        let entry = self.closed.pop_front()?;
        self.in_flight.push(Entry {
            issued_at: now,
            ..entry
        });
        Some(entry.run)
    }

    fn position(&self, run: &Run) -> Option<usize> {
        let key = |run: &Run| (run.log, run.segment, run.from);
        self.in_flight
            .iter()
            .position(|entry| key(&entry.run) == key(run))
    }

    /// Another piece of a run is issued.
    pub(crate) fn touch(&mut self, now: u64, run: &Run) {
        if let Some(at) = self.position(run) {
            self.in_flight[at].issued_at = now;
        }
    }

    /// The last write of a run, or its sync, has succeeded.
    pub(crate) fn complete(&mut self, run: &Run) {
        if let Some(entry) = self.position(run).map(|at| &mut self.in_flight[at]) {
            let is_unsynced =
                entry.stage == Stage::Writing && run.needs_sync && !Mutant::ExtentWithoutFlush.is_on();
            entry.stage = if is_unsynced {
                Stage::Written
            } else {
                Stage::Synced
            };
        }
    }

    pub(crate) fn oldest_issue(&self) -> Option<u64> {
        self.in_flight.iter().map(|entry| entry.issued_at).min()
    }

    pub(crate) fn end(&mut self, run: &Run) {
        if let Some(at) = self.position(run) {
            self.in_flight.remove(at);
            self.backlog -= run.len();
            self.done.bytes += run.len();
            self.done.writes += 1;
        }
    }

    /// Drops runs that are not yet issued.
    pub(crate) fn cancel(&mut self, is_cancelled: impl Fn(&Run) -> bool) {
        for run in self.open.values().filter(|run| is_cancelled(run)) {
            self.open_bytes -= run.len();
            self.backlog -= run.len();
        }
        self.open.retain(|_, run| !is_cancelled(run));
        for entry in self.closed.iter().filter(|entry| is_cancelled(&entry.run)) {
            self.backlog -= entry.run.len();
        }
        self.closed.retain(|entry| !is_cancelled(&entry.run));
    }
}
