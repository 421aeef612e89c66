//! Merges adjacent extents of a partition into *runs*, one write each, and decides when to issue them.
//!
//! Each partition has at most one open run. That of a large batch closes at the end of the turn. The others close as a *wave*, once the
//! previous wave is durable: like a group commit, they grow with the device's latency. A wave's runs are written concurrently and released
//! to the journal together, so that they share the device's flushes and one frame.
//!
//! Runs of a partition are issued in order, and several may be in flight.

use std::collections::{BTreeMap, VecDeque};

use super::costs::Progress;
use crate::canary::Canary;
use crate::io::scheduler::IoClass;
use crate::limits::BLOCK;
use crate::types::{LogNo, Offset, Pos};

/// Writes in flight per shard. Writes to new blocks are slower than the journal's overwrites, so they need a deeper
/// queue. With 512 KiB writes, depths 4, 8 and 16 give 1.0, 1.1 and 1.2 times the throughput of journal plus write-back
/// (2 cores, ext4).
const DEPTH: usize = 16;
/// Batches are not merged beyond this.
const MAX_RUN_BYTES: u64 = 2 << 20;
/// Larger runs are fewer, so that a journal write waits behind no more.
const MAX_BYTES_IN_FLIGHT: u64 = 16 << 20;
/// A run below the mean size stays open for up to this many waves. Each write also costs file system metadata, about 8
/// KiB on ext4. With 160 batches of 16 KB in flight on 16 partitions, waiting doubles the write size.
const MAX_SKIPPED_WAVES: u8 = 8;
/// After this long, the runs of a wave are released individually, so that a hanging file blocks no other.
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
    /// The run is a single batch that is too large to fall back to the journal.
    pub(crate) is_oversized: bool,
}

impl Run {
    pub(crate) fn len(&self) -> u64 {
        self.to.0 - self.from.0
    }

    /// Whether this run includes the extent that starts at `from` in `segment`.
    pub(crate) fn covers(&self, segment: Offset, from: Pos) -> bool {
        let is_inside = from < self.to || Canary::RunCoversLaterBatches.is_on();
        self.segment == segment && self.from <= from && is_inside
    }

    fn is_continued_by(&self, next: &Run, max_bytes: u64) -> bool {
        (self.segment, self.to, self.class) == (next.segment, next.from, next.class)
            && !(self.is_oversized || next.is_oversized)
            && self.len() + next.len() <= max_bytes
    }
}

#[derive(Debug, Clone, Copy)]
struct OpenRun {
    run: Run,
    skipped_waves: u8,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    run: Run,
    is_durable: bool,
    /// The other runs of the current wave wait for it.
    is_awaited: bool,
    /// When its last write was issued.
    issued_at: u64,
}

impl Entry {
    fn new(run: Run, is_awaited: bool) -> Entry {
        Entry {
            run,
            is_durable: false,
            is_awaited,
            issued_at: 0,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct RunQueue {
    open: BTreeMap<LogNo, OpenRun>,
    /// Logs whose open runs close at the end of this turn.
    urgent: Vec<LogNo>,
    closed: VecDeque<Entry>,
    in_flight: Vec<Entry>,
    /// The start time of the current wave, if any.
    wave_since: Option<u64>,
    /// Bytes of all runs.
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

    fn writing_bytes(&self) -> u64 {
        let writing = self.in_flight.iter().filter(|entry| !entry.is_durable);
        writing.map(|entry| entry.run.len()).sum()
    }

    /// Adds the extent of one batch.
    pub(crate) fn push(&mut self, extent: Run) {
        self.backlog += extent.len();
        // Fewer partitions get larger runs, which save writes.
        let max_bytes =
            (MAX_BYTES_IN_FLIGHT / self.open.len().max(1) as u64).clamp(MAX_RUN_BYTES / 2, MAX_RUN_BYTES);
        let open = self.open.get_mut(&extent.log).map(|open| &mut open.run);
        if let Some(run) = open.filter(|run| run.is_continued_by(&extent, max_bytes)) {
            (run.to, run.batches) = (extent.to, run.batches + 1);
            return;
        }
        self.close(extent.log);
        let open = OpenRun {
            run: extent,
            skipped_waves: 0,
        };
        self.open.insert(extent.log, open);
    }

    /// Closes the log's open run at the end of this turn, without waiting for a wave.
    pub(crate) fn hurry(&mut self, log: LogNo) {
        self.urgent.push(log);
    }

    fn close(&mut self, log: LogNo) {
        if let Some(open) = self.open.remove(&log) {
            self.closed.push_back(Entry::new(open.run, false));
        }
    }

    /// Returns the current wave's deadline. Without a wave, open runs are due immediately.
    pub(crate) fn next_wake(&self) -> Option<u64> {
        match self.wave_since {
            Some(since) => Some(since + WAVE_LIMIT_NS),
            None => (!self.open.is_empty()).then_some(0),
        }
    }

    /// The durable runs that wait for no other. The caller must [`RunQueue::end`] them.
    pub(crate) fn releasable(&mut self, now: u64) -> Vec<Run> {
        let Some(since) = self.wave_since else {
            return self.durable(|_| true);
        };
        let mut entries = self.closed.iter().chain(&self.in_flight);
        if now < since + WAVE_LIMIT_NS && entries.any(|entry| entry.is_awaited && !entry.is_durable) {
            return self.durable(|entry| !entry.is_awaited);
        }
        self.wave_since = None;
        let entries = self.closed.iter_mut().chain(&mut self.in_flight);
        entries.for_each(|entry| entry.is_awaited = false);
        self.durable(|_| true)
    }

    fn durable(&self, is_free: impl Fn(&Entry) -> bool) -> Vec<Run> {
        let entries = self
            .in_flight
            .iter()
            .filter(|entry| entry.is_durable && is_free(entry));
        entries.map(|entry| entry.run).collect()
    }

    /// Closes the runs that are due. Returns those of less than `min_bytes`, which are dropped from the queue.
    pub(crate) fn close_due(&mut self, now: u64, min_bytes: u64) -> Vec<Run> {
        while let Some(log) = self.urgent.pop() {
            self.close(log);
        }
        if self.wave_since.is_some() || self.open.is_empty() {
            return Vec::new();
        }
        let runs = self.take_largest(min_bytes).into_iter();
        let (wave, small): (Vec<Run>, Vec<Run>) = runs.partition(|run| run.len() >= min_bytes);
        self.wave_since = (!wave.is_empty()).then_some(now);
        self.closed
            .extend(wave.into_iter().map(|run| Entry::new(run, true)));
        self.backlog -= small.iter().map(Run::len).sum::<u64>();
        small
    }

    /// Takes the open runs of at least the mean size, and those that have waited long enough.
    fn take_largest(&mut self, min_bytes: u64) -> Vec<Run> {
        let mean = self.open.values().map(|open| open.run.len()).sum::<u64>() / self.open.len() as u64;
        let mut taken = Vec::new();
        self.open.retain(|_, open| {
            // Runs of equally many batches can differ by a block.
            let is_short = mean >= min_bytes && open.run.len() + (BLOCK as u64) < mean;
            let stays = is_short && open.skipped_waves < MAX_SKIPPED_WAVES;
            open.skipped_waves += 1;
            taken.extend((!stays).then_some(open.run));
            stays
        });
        taken
    }

    /// The next run to write, if there is room in flight. The caller must [`RunQueue::end`] it.
    pub(crate) fn issue(&mut self, now: u64) -> Option<Run> {
        let writing = self.in_flight.iter().filter(|entry| !entry.is_durable);
        if self.closed.is_empty() || writing.count() >= DEPTH || self.writing_bytes() >= MAX_BYTES_IN_FLIGHT {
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

    /// Records that another piece of a run was issued.
    pub(crate) fn touch(&mut self, now: u64, run: &Run) {
        if let Some(at) = self.position(run) {
            self.in_flight[at].issued_at = now;
        }
    }

    /// The last write of a run has succeeded.
    pub(crate) fn complete(&mut self, run: &Run) {
        if let Some(at) = self.position(run) {
            self.in_flight[at].is_durable = true;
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
        for open in self.open.values().filter(|open| is_cancelled(&open.run)) {
            self.backlog -= open.run.len();
        }
        self.open.retain(|_, open| !is_cancelled(&open.run));
        for entry in self.closed.iter().filter(|entry| is_cancelled(&entry.run)) {
            self.backlog -= entry.run.len();
        }
        self.closed.retain(|entry| !is_cancelled(&entry.run));
    }
}
