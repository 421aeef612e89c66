//! Gathers adjacent batches of a partition into *runs*, one write each, and keeps the partition's later records behind them.
//!
//! A run takes batches until its write is issued, so runs grow with the device's latency, like a group commit. They are issued oldest first,
//! in *waves*. A wave's runs are written concurrently and released to the journal together, so that they share the device's flushes and
//! one frame. Waves are short, because the runs that still wait keep growing. A full run, or that of a large batch, waits for no wave.
//!
//! Runs of a partition are issued in order, and several may be in flight.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use foldhash::HashMap;

use super::policy::Route;
use crate::canary::Canary;
use crate::formats::batch::HEADER_BYTES;
use crate::io::scheduler::IoClass;
use crate::journal::commit::Effect;
use crate::journal::{PlacedRun, RedoRecord, RunBatch, body_room};
use crate::limits::BLOCK;
use crate::types::{LogNo, Offset, Pos};

/// Writes in flight per shard. Writes to new blocks are slower than the journal's overwrites, so they need a deeper
/// queue. With 512 KiB writes, depths 4, 8 and 16 give 1.0, 1.1 and 1.2 times the throughput of journal plus write-back
/// (2 cores, ext4).
const DEPTH: usize = 16;
/// Batches are not merged beyond this. Larger runs save a serial device writes, and smaller ones keep a distant device busy.
const FULL_RUN_BYTES: u64 = 3 << 19;
/// Larger runs are fewer, so that a journal write waits behind no more. In this range, the limit is that many waves.
const BYTES_IN_FLIGHT: RangeInclusive<u64> = (4 << 20)..=(16 << 20);
const WAVES_IN_FLIGHT: u64 = 8;
/// A wave has at least this many of the runs that are ripe, because its frame is padded to a whole block.
const MIN_WAVE_RUNS: usize = 4;
/// After this long, the runs of a wave are released individually, so that a hanging file blocks no other. Nor does a run linger longer.
const WAIT_LIMIT_NS: u64 = 50_000_000;
/// More than one batch adds to the record of its run.
const BATCH_RECORD_BYTES: usize = HEADER_BYTES + 16;

/// How runs are formed and issued.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    /// A smaller run waits for further batches. If it gets less than half of this, its batches take the journal.
    pub(crate) ripe_bytes: u64,
    pub(crate) linger_ns: u64,
    pub(crate) wave_bytes: u64,
}

/// A batch that was accepted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Accepted {
    pub(crate) log: LogNo,
    pub(crate) batch: RunBatch,
    pub(crate) route: Route,
    pub(crate) class: IoClass,
    /// No frame can hold it, so it cannot fall back to the journal.
    pub(crate) is_oversized: bool,
}

impl Accepted {
    /// The journal space that it needs on either path.
    pub(crate) fn room(&self) -> u64 {
        let batch = self.batch.batch;
        let body = if self.is_oversized { 2 * BLOCK } else { batch.len as usize };
        (RedoRecord::Append { batch }.dir_bytes() + body_room(body)) as u64
    }
}

/// The write of a run's whole blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RunWrite {
    pub(crate) log: LogNo,
    pub(crate) segment: Offset,
    pub(crate) from: Pos,
    pub(crate) to: Pos,
    pub(crate) batches: u32,
    pub(crate) class: IoClass,
    pub(crate) is_oversized: bool,
}

impl RunWrite {
    pub(crate) fn len(&self) -> u64 {
        self.to.0 - self.from.0
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Too small to be written before this time.
    Young {
        until: u64,
    },
    /// Waits for a wave.
    Ripe,
    /// Waits only for room in flight.
    Urgent,
    Writing,
    /// Its blocks are durable in the segment.
    Written,
    /// Its batches take the journal.
    Journaled,
}

#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) placed: PlacedRun,
    /// The journal space that is reserved for it.
    pub(crate) room: u64,
    class: IoClass,
    is_oversized: bool,
    stage: Stage,
}

impl Run {
    pub(crate) fn is_written(&self) -> bool {
        self.stage == Stage::Written
    }

    fn is_open(&self) -> bool {
        matches!(self.stage, Stage::Young { .. } | Stage::Ripe | Stage::Urgent)
    }

    fn takes(&self, next: &Accepted, max_record_bytes: usize) -> bool {
        let record_bytes =
            self.placed.encoded_bytes() + self.placed.body_bytes() + BLOCK + BATCH_RECORD_BYTES;
        let has_room = self.placed.len() + u64::from(next.batch.batch.len) <= FULL_RUN_BYTES
            && record_bytes <= max_record_bytes;
        let is_open = match self.stage {
            Stage::Journaled => next.route == Route::Journal,
            Stage::Writing => Canary::RunCoversLaterBatches.is_on(),
            _ => self.is_open(),
        };
        is_open
            && has_room
            && self.class == next.class
            && !(self.is_oversized || next.is_oversized)
            && self.placed.is_continued_by(&next.batch.batch)
    }

    fn write(&self, log: LogNo) -> RunWrite {
        RunWrite {
            log,
            segment: self.placed.segment(),
            from: self.placed.blocks().start,
            to: self.placed.blocks().end,
            batches: self.placed.count(),
            class: self.class,
            is_oversized: self.is_oversized,
        }
    }
}

/// What may not enter the journal yet.
#[derive(Debug)]
pub(crate) enum Held {
    Run(Run),
    Record(RedoRecord, Effect),
}

impl Held {
    fn run(&mut self) -> Option<&mut Run> {
        match self {
            Held::Run(run) => Some(run),
            Held::Record(..) => None,
        }
    }

    fn is_ready(&self) -> bool {
        !matches!(self, Held::Run(run) if !matches!(run.stage, Stage::Written | Stage::Journaled))
    }
}

#[derive(Debug, Clone, Copy)]
struct Flight {
    write: RunWrite,
    is_durable: bool,
    /// The other runs of the current wave wait for it.
    is_awaited: bool,
    /// When its last write was issued.
    issued_at: u64,
}

#[derive(Debug, Clone, Copy)]
struct Wave {
    since: u64,
    /// What it may still issue.
    runs_left: usize,
    bytes_left: u64,
    issued: usize,
}

/// What the queue wants done next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// The caller must [`RunQueue::end`] it.
    Write(RunWrite),
    /// The log may have something for [`RunQueue::pop_ready`].
    Release(LogNo),
}

#[derive(Debug, Default)]
pub(crate) struct RunQueue {
    /// Only of the logs that hold something.
    held: HashMap<LogNo, VecDeque<Held>>,
    /// A log has at least one entry for each of its runs in these stages. Surplus entries are skipped.
    young: VecDeque<(u64, LogNo)>,
    ripe: VecDeque<LogNo>,
    urgent: VecDeque<LogNo>,
    cancelled: Vec<LogNo>,
    in_flight: Vec<Flight>,
    /// See [`Pace::wave_bytes`].
    wave_bytes: u64,
    wave: Option<Wave>,
    /// Bytes of all held batches.
    backlog: u64,
}

impl RunQueue {
    /// Whether nothing is held or in flight.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.held.is_empty() && self.in_flight.is_empty()
    }

    #[inline]
    pub(crate) fn backlog(&self) -> u64 {
        self.backlog
    }

    #[inline]
    pub(crate) fn is_holding(&self, log: LogNo) -> bool {
        !self.held.is_empty() && self.held.contains_key(&log)
    }

    fn runs_of(&self, log: LogNo) -> impl Iterator<Item = &Run> {
        self.held
            .get(&log)
            .into_iter()
            .flatten()
            .filter_map(|held| match held {
                Held::Run(run) => Some(run),
                Held::Record(..) => None,
            })
    }

    fn runs_mut(&mut self, log: LogNo) -> impl Iterator<Item = &mut Run> {
        self.held
            .get_mut(&log)
            .into_iter()
            .flatten()
            .filter_map(Held::run)
    }

    pub(crate) fn held_bytes(&self, log: LogNo) -> u64 {
        self.runs_of(log).map(|run| run.placed.len()).sum()
    }

    pub(crate) fn holds_oversized(&self, log: LogNo) -> bool {
        self.runs_of(log).any(|run| run.is_oversized)
    }

    /// Whether one run is in flight and nothing waits.
    pub(crate) fn has_lone_run(&self) -> bool {
        self.in_flight.len() == 1 && self.backlog <= self.in_flight[0].write.len() + BLOCK as u64
    }

    /// Adds a batch. It joins its log's open run whatever its route, because it has to wait for that anyway.
    pub(crate) fn push_batch(&mut self, now: u64, next: &Accepted, pace: Pace, max_record_bytes: usize) {
        self.backlog += u64::from(next.batch.batch.len);
        let last = self.held.get_mut(&next.log).and_then(|it| it.back_mut()?.run());
        let run = match last.filter(|run| run.takes(next, max_record_bytes)) {
            Some(run) => {
                run.placed.push(next.batch);
                run.room += next.room();
                run
            }
            None => self.open_run(now + pace.linger_ns.min(WAIT_LIMIT_NS), next),
        };
        if next.route == Route::Direct && run.is_open() && run.stage != Stage::Urgent {
            run.stage = Stage::Urgent;
            self.urgent.push_back(next.log);
        } else if matches!(run.stage, Stage::Young { .. }) && run.placed.len() >= pace.ripe_bytes {
            run.stage = Stage::Ripe;
            self.ripe.push_back(next.log);
        }
    }

    fn open_run(&mut self, until: u64, first: &Accepted) -> &mut Run {
        let stage = match first.route {
            Route::Journal => Stage::Journaled,
            Route::Gathered | Route::Direct => Stage::Young { until },
        };
        if first.route == Route::Gathered {
            self.young.push_back((until, first.log));
        }
        let run = Run {
            placed: PlacedRun::of(first.batch),
            room: first.room(),
            class: first.class,
            is_oversized: first.is_oversized,
            stage,
        };
        self.push(first.log, Held::Run(run)).run().expect("it is a run")
    }

    pub(crate) fn push_record(&mut self, log: LogNo, record: RedoRecord, effect: Effect) {
        self.push(log, Held::Record(record, effect));
    }

    fn push(&mut self, log: LogNo, next: Held) -> &mut Held {
        let held = self.held.entry(log).or_default();
        // It can no longer grow.
        if let Some(last) = held.back_mut().and_then(Held::run).filter(|it| it.is_open()) {
            if last.stage != Stage::Urgent && last.placed.len() >= FULL_RUN_BYTES / 3 {
                last.stage = Stage::Urgent;
                self.urgent.push_back(log);
            } else if matches!(last.stage, Stage::Young { .. }) {
                last.stage = Stage::Ripe;
                self.ripe.push_back(log);
            }
        }
        held.push_back_mut(next)
    }

    /// Takes what the log has held longest, if that may enter the journal.
    pub(crate) fn pop_ready(&mut self, log: LogNo) -> Option<Held> {
        let held = self.held.get_mut(&log)?;
        let mut first = held.pop_front_if(|first| first.is_ready())?;
        if held.is_empty() {
            self.held.remove(&log);
        }
        self.backlog -= first.run().map_or(0, |run| run.placed.len());
        Some(first)
    }

    /// Returns when [`RunQueue::releasable`] or [`RunQueue::next_step`] has something without a completion.
    #[inline]
    pub(crate) fn next_wake(&self) -> Option<u64> {
        let is_due = !self.urgent.is_empty() || (self.wave.is_none() && !self.ripe.is_empty());
        match self.wave {
            _ if self.is_idle() => None,
            _ if !self.cancelled.is_empty() || (is_due && self.has_room_in_flight()) => Some(0),
            Some(wave) => Some(wave.since + WAIT_LIMIT_NS),
            None => self.young.front().map(|(until, _)| *until),
        }
    }

    fn writing(&self) -> impl Iterator<Item = &Flight> {
        self.in_flight.iter().filter(|flight| !flight.is_durable)
    }

    fn has_room_in_flight(&self) -> bool {
        self.writing().count() < DEPTH
            && self.writing().map(|it| it.write.len()).sum::<u64>()
                < self
                    .wave_bytes
                    .saturating_mul(WAVES_IN_FLIGHT)
                    .clamp(*BYTES_IN_FLIGHT.start(), *BYTES_IN_FLIGHT.end())
    }

    /// The durable writes that wait for no other. The caller must [`RunQueue::end`] them.
    pub(crate) fn releasable(&mut self, now: u64) -> Vec<RunWrite> {
        let is_under_way = |wave: Wave| {
            now < wave.since + WAIT_LIMIT_NS && (wave.runs_left > 0 || self.writing().any(|it| it.is_awaited))
        };
        if !self.wave.is_some_and(is_under_way) && self.wave.take().is_some() {
            self.in_flight
                .iter_mut()
                .for_each(|flight| flight.is_awaited = false);
        }
        let free = self.in_flight.iter().filter(|it| it.is_durable && !it.is_awaited);
        free.map(|flight| flight.write).collect()
    }

    pub(crate) fn next_step(&mut self, now: u64, pace: Pace) -> Option<Step> {
        if let Some(log) = self.cancelled.pop() {
            return Some(Step::Release(log));
        }
        self.wave_bytes = pace.wave_bytes;
        self.ripen(now);
        while self.has_room_in_flight() {
            let (log, is_awaited) = match self.urgent.pop_front() {
                Some(log) => (log, false),
                None => (self.next_of_wave(now)?, true),
            };
            let is_next = |run: &&mut Run| matches!(run.stage, Stage::Ripe | Stage::Urgent);
            let Some(run) = self.runs_mut(log).find(is_next) else {
                continue;
            };
            let write = run.write(log);
            let is_worthwhile = run.placed.len() >= pace.ripe_bytes / 2 && write.len() > 0;
            if !is_worthwhile && !run.is_oversized {
                run.stage = Stage::Journaled;
                return Some(Step::Release(log));
            }
            run.stage = Stage::Writing;
            self.issue(now, write, is_awaited);
            return Some(Step::Write(write));
        }
        None
    }

    /// Ends the wait of the runs that have lingered long enough.
    fn ripen(&mut self, now: u64) {
        while let Some(&(until, log)) = self.young.front() {
            let last = self.held.get_mut(&log).and_then(|it| it.back_mut()?.run());
            match last.filter(|run| run.stage == Stage::Young { until }) {
                Some(_) if now < until => return,
                Some(run) => {
                    run.stage = Stage::Ripe;
                    self.ripe.push_back(log);
                }
                None => {}
            }
            self.young.pop_front();
        }
    }

    /// A wave takes the older half of the ripe runs at most.
    fn next_of_wave(&mut self, now: u64) -> Option<LogNo> {
        let is_empty = |wave: &mut Wave| wave.runs_left == 0 && wave.issued == 0;
        self.wave.take_if(is_empty);
        let ripe = Some(self.ripe.len()).filter(|it| *it > 0)?;
        let wave = self.wave.get_or_insert(Wave {
            since: now,
            runs_left: (ripe / 2).clamp(MIN_WAVE_RUNS, 2 * DEPTH).min(ripe),
            bytes_left: self.wave_bytes,
            issued: 0,
        });
        wave.runs_left = wave.runs_left.checked_sub(1)?;
        self.ripe.pop_front()
    }

    fn issue(&mut self, now: u64, write: RunWrite, is_awaited: bool) {
        if let Some(wave) = self.wave.as_mut().filter(|_| is_awaited) {
            wave.issued += 1;
            wave.bytes_left = wave.bytes_left.saturating_sub(write.len());
            if wave.bytes_left == 0 && wave.issued >= MIN_WAVE_RUNS {
                wave.runs_left = 0;
            }
        }
        self.in_flight.push(Flight {
            write,
            is_durable: false,
            is_awaited,
            issued_at: now,
        });
    }

    /// A piece of a write has succeeded, and the next is issued unless it `is_last`. Returns when it was issued.
    pub(crate) fn complete(&mut self, now: u64, write: &RunWrite, is_last: bool) -> u64 {
        let flight = self.in_flight.iter_mut().find(|it| it.write == *write);
        let flight = flight.expect("a write stays in flight until it is ended");
        flight.is_durable = is_last;
        std::mem::replace(&mut flight.issued_at, now)
    }

    /// Of the writes that have not completed.
    #[inline]
    pub(crate) fn oldest_issue(&self) -> Option<u64> {
        self.writing().map(|flight| flight.issued_at).min()
    }

    /// Ends a write. Unless it `is_written`, the run's batches take the journal.
    pub(crate) fn end(&mut self, write: &RunWrite, is_written: bool) {
        self.in_flight.retain(|flight| flight.write != *write);
        self.settle(write, is_written);
    }

    /// Lets the run of a write enter the journal, unless it was cancelled.
    pub(crate) fn settle(&mut self, write: &RunWrite, is_written: bool) {
        let is_its = |run: &&mut Run| {
            let own = run.write(write.log);
            run.stage == Stage::Writing && (own.segment, own.from) == (write.segment, write.from)
        };
        if let Some(run) = self.runs_mut(write.log).find(is_its) {
            run.stage = if is_written { Stage::Written } else { Stage::Journaled };
        }
    }

    /// Sends a log's runs through the journal instead.
    pub(crate) fn cancel(&mut self, log: LogNo) {
        for run in self
            .runs_mut(log)
            .filter(|run| !run.is_written() && !run.is_oversized)
        {
            run.stage = Stage::Journaled;
        }
        if self.is_holding(log) {
            self.cancelled.push(log);
        }
    }

    /// Drops all that is held, and returns the commands among it. Writes in flight must still be ended.
    pub(crate) fn abandon(&mut self) -> Vec<(LogNo, u64)> {
        let in_flight = std::mem::take(&mut self.in_flight);
        let held = std::mem::take(self).held.into_values().flatten();
        self.in_flight = in_flight
            .into_iter()
            .map(|it| Flight {
                is_awaited: false,
                ..it
            })
            .collect::<Vec<_>>();
        let mut commands: Vec<_> = held
            .filter_map(|held| match held {
                Held::Record(_, effect) => effect.command(),
                Held::Run(_) => None,
            })
            .collect();
        commands.sort_by_key(|(log, _)| *log);
        commands
    }
}
