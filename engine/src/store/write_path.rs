//! The way of an accepted batch to durability: through the journal, or as part of a run that is written to its segment as an
//! [extent](crate::extents). A `Run` record with the bytes after the run's last whole block then commits it through the journal.
//!
//! Invariants:
//!
//! - A `Run` record enters the journal only after its write is synced, and only for a file whose name is durable.
//! - A log's records enter the journal in the order of acceptance, so those after a run wait for it. Other logs do not wait.
//! - If a run finds no space, its batches fall back to the journal, unless it is oversized. Any other error may be that of its flush,
//!   and fences the shard.
//!
//! An *oversized* batch is larger than a journal frame. Producers cannot send one, but a leader with a larger journal may
//! have stored it, and so may this broker before its journal shrank. It always becomes an extent, and a failed write of it
//! counts as a failed write of the journal.

use crate::canary::Canary;
use crate::config::StoreConfig;
use crate::error::FenceReason;
use crate::extents::policy::{Arrival, Route, Slack, WritePolicy};
use crate::extents::queue::{Accepted, Held, Run, RunQueue, RunWrite, Step};
use crate::formats::batch::HEADER_BYTES;
use crate::io::buf::{AppendBuf, BufSlice};
use crate::io::scheduler::{IoClass, IoScheduler, Traffic};
use crate::io::{DiskError, DiskOp, Done};
use crate::journal::commit::{Commit, Effect};
use crate::journal::{PlacedBatch, PlacedRun, RedoRecord};
use crate::limits::MAX_FRAMES_IN_FLIGHT;
use crate::partition::log::Log;
use crate::partition::segment::{Extent, FileState, Segment};
use crate::stats::StoreStats;
use crate::store::writeback::WriteBack;
use crate::store::{Ops, Outbox, Pending, Store, log_in};
use crate::types::{LogNo, Now, Pos};

/// Bytes that are not yet durable may use the dirty limit divided by this. Producers that do not wait for the disk then go at its pace,
/// instead of filling memory and stopping. A larger backlog would also delay the next checkpoint, which waits for it.
const BACKLOG_SHARE: u64 = 8;
/// A slow device gets less: what it writes in this time, but at least this share of that limit.
const BACKLOG_NS: u64 = 500_000_000;
const SLOW_SHARE: u64 = 3;
/// From this share of that limit on, the load is no burst, unless the journal can have it all in flight.
const FLOOD_SHARE: u64 = 4;

#[derive(Debug)]
pub(crate) struct WritePath {
    policy: WritePolicy,
    runs: RunQueue,
    max_backlog: u64,
    flood_backlog: u64,
    /// Write-back is behind above these dirty bytes.
    calm_dirty: u64,
    piece_bytes: u64,
    extents_written: u64,
}

/// What follows from the end of a run's write.
#[derive(Debug, Clone, Copy)]
pub(super) enum Ended {
    /// Its records are in the journal, or wait for earlier ones.
    Released(RunWrite),
    Failed(FenceReason),
}

impl WritePath {
    pub(super) fn new(cfg: &StoreConfig) -> WritePath {
        let max_backlog = cfg.dirty_bytes / BACKLOG_SHARE;
        WritePath {
            policy: WritePolicy::new(cfg),
            runs: RunQueue::default(),
            max_backlog,
            flood_backlog: (max_backlog / FLOOD_SHARE).max((MAX_FRAMES_IN_FLIGHT * cfg.frame_bytes) as u64),
            calm_dirty: cfg.burst_bytes / 4,
            piece_bytes: cfg.calm_bytes,
            extents_written: 0,
        }
    }

    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.runs.is_idle()
    }

    /// Whether records of the log wait for its runs, and have not entered the journal yet.
    #[inline]
    pub(super) fn is_holding(&self, no: LogNo) -> bool {
        self.runs.is_holding(no)
    }

    pub(super) fn holds_oversized(&self, no: LogNo) -> bool {
        self.runs.holds_oversized(no)
    }

    /// The bytes of batches that have not entered the journal.
    #[inline]
    pub(super) fn held_bytes(&self) -> u64 {
        self.runs.backlog()
    }

    /// The bytes that are accepted and not yet durable.
    #[inline]
    pub(super) fn backlog(&self, journal: &Commit) -> u64 {
        journal.backlog() + self.runs.backlog()
    }

    #[cfg(test)]
    pub(super) fn extents_written(&self) -> u64 {
        self.extents_written
    }

    #[inline]
    pub(super) fn oldest_issue(&self) -> Option<u64> {
        self.runs.oldest_issue()
    }

    #[inline]
    pub(super) fn next_wake(&self) -> Option<u64> {
        self.runs.next_wake()
    }

    /// Whether a batch must wait for the backlog to shrink. A log with less than its share of it, among so many `logs`, need not.
    #[inline]
    pub(super) fn is_full(
        &self,
        journal: &Commit,
        (no, log): (LogNo, &Log),
        logs: usize,
        len: usize,
    ) -> bool {
        let backlog = self.backlog(journal);
        if backlog <= self.max_backlog / SLOW_SHARE {
            return false;
        }
        let limit = self.policy.device_bytes_in(BACKLOG_NS).unwrap_or(u64::MAX);
        let limit = limit.clamp(self.max_backlog / SLOW_SHARE, self.max_backlog);
        let own = || self.runs.held_bytes(no).max(backlog_of(log)) + len as u64;
        backlog > limit && (own() >= limit / logs as u64 || self.policy.is_large(len as u64))
    }

    /// The path that the load suggests for the log's next batch. `is_waiting` says that other appends wait for room.
    #[inline(always)]
    pub(super) fn route(
        &mut self,
        now: Now,
        journal: &Commit,
        batch: Arrival,
        (write_back, is_waiting): (&WriteBack, bool),
    ) -> Route {
        let slack = || match journal.backlog() + self.runs.backlog() {
            backlog if backlog > self.flood_backlog || write_back.is_outrun() => Slack::Flooded,
            _ if write_back.dirty() > self.calm_dirty || is_waiting => Slack::Behind,
            _ => Slack::Ample,
        };
        self.policy.route(now.mono, batch, slack)
    }

    /// Passes a log's record to the group commit, or holds it behind the log's runs.
    pub(super) fn push_record(
        &mut self,
        now: Now,
        journal: &mut Commit,
        no: LogNo,
        record: RedoRecord,
        effect: Effect,
    ) {
        if !self.runs.is_holding(no) {
            return journal.push_pieces(now, record, None, effect);
        }
        journal.promise_room(record.dir_bytes() as u64);
        self.runs.push_record(no, record, effect);
    }

    /// Sends the last batch of `segment` along its route. `view` has its bytes, unless they span chunks.
    #[inline(always)]
    pub(super) fn push_batch(
        &mut self,
        now: Now,
        journal: &mut Commit,
        segment: &Segment,
        next: &Accepted,
        view: Option<BufSlice>,
    ) {
        let batch = next.batch.batch;
        match view {
            _ if next.route != Route::Journal || self.runs.is_holding(next.log) => {
                self.hold(now, journal, next);
            }
            Some(view) => journal.push_pieces(
                now,
                RedoRecord::Append { batch },
                Some(view),
                effect_of(next.log, &batch),
            ),
            None => push_from_tail(now, journal, (next.log, segment), batch),
        }
    }

    #[inline(never)]
    fn hold(&mut self, now: Now, journal: &mut Commit, next: &Accepted) {
        journal.promise_room(next.room());
        self.runs
            .push_batch(now.mono, next, self.policy.pace(), journal.max_record_bytes());
    }

    /// Sends a log's runs through the journal instead, because the log is fenced or being deleted.
    pub(super) fn cancel(&mut self, no: LogNo) {
        self.runs.cancel(no);
    }

    /// Stops after a failure. Returns the commands whose records will never be durable.
    pub(super) fn abandon(&mut self) -> Vec<(LogNo, u64)> {
        self.runs.abandon()
    }

    #[inline]
    pub(super) fn note_frame(&mut self, nanos: u64) {
        self.policy.note_frame(nanos);
    }

    /// Measures the load and the device.
    #[inline]
    pub(super) fn end_turn(&mut self, now: Now, journal: &Commit, stats: &StoreStats, io: &IoScheduler) {
        let written = Traffic {
            bytes: journal.written_bytes() + stats.written_back_bytes + stats.extent_bytes,
            extent_bytes: stats.extent_bytes,
            extents: self.extents_written,
        };
        self.policy
            .end_turn(now.mono, self.backlog(journal), written, io.device().traffic());
    }
}

/// The part of a store that the writes of runs may change.
pub(super) struct RunWriter<'a> {
    path: &'a mut WritePath,
    logs: &'a mut [Option<Box<Log>>],
    journal: &'a mut Commit,
    io: &'a mut IoScheduler,
    ops: &'a mut Ops,
    stats: &'a mut StoreStats,
    is_fenced: bool,
}

impl Store {
    pub(super) fn run_writer(&mut self) -> RunWriter<'_> {
        RunWriter {
            path: &mut self.write_path,
            logs: &mut self.logs,
            journal: &mut self.commit,
            io: &mut self.io,
            ops: &mut self.ops,
            stats: &mut self.stats,
            is_fenced: self.fenced.is_some(),
        }
    }
}

impl RunWriter<'_> {
    fn segment(&mut self, write: &RunWrite) -> Option<&mut Segment> {
        log_in(self.logs, write.log)?.segment_mut(write.segment)
    }

    /// Passes what a log holds to the journal, up to the first run that is not ready.
    pub(super) fn release(&mut self, now: Now, no: LogNo) {
        while let Some(held) = self.path.runs.pop_ready(no) {
            match held {
                Held::Run(run) => self.release_run(now, no, run),
                Held::Record(record, effect) => {
                    self.journal.take_room(record.dir_bytes() as u64);
                    self.journal.push_pieces(now, record, None, effect);
                }
            }
        }
    }

    fn release_run(&mut self, now: Now, no: LogNo, run: Run) {
        self.journal.take_room(run.room);
        let segment = log_in(self.logs, no).and_then(|log| log.segment(run.placed.segment()));
        let segment = segment.expect("a segment stays until its batches are durable");
        if !run.is_written() {
            let batches = run.placed.batches();
            return batches.for_each(|it| push_from_tail(now, self.journal, (no, segment), it.batch));
        }
        let effect = Effect::Appended {
            log: no,
            segment: segment.base,
            pos: run.placed.bytes().end,
            next: run.placed.offsets().end,
        };
        let body = body_of(&run.placed, segment);
        self.journal.push_run(now, run.placed, body, effect);
    }

    /// Ends the durable writes that wait for no other.
    pub(super) fn end_durable(&mut self, now: Now) -> Vec<Ended> {
        let writes = self.path.runs.releasable(now.mono).into_iter();
        writes.map(|write| self.end(now, write, Ok(true))).collect()
    }

    /// Issues the runs that are due.
    pub(super) fn issue(&mut self, now: Now, out: &mut Outbox) {
        while let Some(step) = self.path.runs.next_step(now.mono, self.path.policy.pace()) {
            match step {
                Step::Write(write) => self.begin(now, write, out),
                Step::Release(no) => self.release(now, no),
            }
        }
    }

    fn begin(&mut self, now: Now, write: RunWrite, out: &mut Outbox) {
        let segment = self
            .segment(&write)
            .expect("a segment stays until its batches are durable");
        segment.extents.push_back(Extent {
            from: write.from,
            to: write.to,
            written: false,
        });
        self.write_piece(write, write.from, out);
        if Canary::ExtentBeforeWritten.is_on() {
            self.path.runs.settle(&write, true);
            self.release(now, write.log);
        }
    }

    /// Writes the rest of a run from `at`. A lone run is written in pieces, so that a small write of the journal
    /// or another process waits for one piece at most.
    ///
    /// On ext4 at 280 MB/s, the p99 latency of small writes is 1.5 times that of an idle device with pieces of 128 KiB,
    /// and 4 times with whole extents of 512 KiB. The pieces make extents 10% slower.
    fn write_piece(&mut self, write: RunWrite, at: Pos, out: &mut Outbox) {
        let end = if write.class == IoClass::CatchUp && self.io.is_contended() {
            write.to.min(at.plus(self.io.extent_piece()))
        } else if self.path.runs.has_lone_run() {
            write.to.min(at.plus(self.path.piece_bytes))
        } else {
            write.to
        };
        let segment = self
            .segment(&write)
            .expect("a segment stays while one of its extents is in flight");
        let FileState::Open(file) = segment.file else {
            unreachable!("a batch was accepted into the file, which stays open until the segment is sealed");
        };
        let op = DiskOp::Write {
            file,
            pos: at.0,
            bufs: segment.tail.slices(at, end),
            sync: !Canary::ExtentWithoutFlush.is_on(),
        };
        let id = self.ops.id(Pending::Extent { write, end });
        self.io.submit(write.class, id, op, &mut out.ops);
    }

    /// Handles the completion of a run's write up to `end`. If it has succeeded, returns when it was issued.
    pub(super) fn completed(
        &mut self,
        now: Now,
        (write, end): (RunWrite, Pos),
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) -> Result<u64, Ended> {
        let log = log_in(self.logs, write.log).filter(|log| log.fenced.is_none() || write.is_oversized);
        let goes_on = !self.is_fenced && log.is_some_and(|log| log.segment(write.segment).is_some());
        let is_last = end == write.to;
        if result.is_err() || !(is_last || goes_on) {
            return Err(self.end(now, write, result.map(|_| false)));
        }
        let issued_at = self.path.runs.complete(now.mono, &write, is_last);
        self.path.policy.note_extent(now.mono.saturating_sub(issued_at));
        if !is_last {
            self.write_piece(write, end, out);
        }
        Ok(issued_at)
    }

    /// Finishes a write that has no I/O in flight. `result` says whether it was written completely.
    fn end(&mut self, now: Now, write: RunWrite, result: Result<bool, DiskError>) -> Ended {
        let is_written = result == Ok(true);
        self.path.runs.end(&write, is_written);
        if let Some(segment) = self.segment(&write) {
            segment.extent_ended(write.from, is_written);
        }
        if write.is_oversized && !is_written {
            return Ended::Failed(FenceReason::JournalFailed);
        }
        if result.is_err_and(DiskError::may_be_failed_flush) {
            return Ended::Failed(FenceReason::SyncFailed);
        }
        // Otherwise the partition was fenced meanwhile, or write-back will hit the same error and handle it.
        if is_written {
            self.stats.extents += u64::from(write.batches);
            self.stats.extent_bytes += write.len();
            self.path.extents_written += 1;
        }
        self.release(now, write.log);
        Ended::Released(write)
    }
}

/// The bytes of the active segment that are not yet durable.
#[inline(always)]
pub(super) fn backlog_of(log: &Log) -> u64 {
    let active = log.active();
    active.end().0.saturating_sub(active.durable.0)
}

#[inline]
fn effect_of(log: LogNo, batch: &PlacedBatch) -> Effect {
    Effect::Appended {
        log,
        segment: batch.segment,
        pos: batch.end(),
        next: batch.next,
    }
}

#[inline(never)]
fn push_from_tail(now: Now, journal: &mut Commit, (no, segment): (LogNo, &Segment), batch: PlacedBatch) {
    let pieces = segment.tail.views(batch.pos, batch.end());
    journal.push_pieces(now, RedoRecord::Append { batch }, pieces, effect_of(no, &batch));
}

/// What the frame holds of a run.
fn body_of(run: &PlacedRun, segment: &Segment) -> BufSlice {
    let mut body = AppendBuf::with_capacity(run.body_bytes());
    let with_headers = run.batches().filter(|it| it.has_header);
    let headers = with_headers.map(|it| it.batch.pos..it.batch.pos.plus(HEADER_BYTES as u64));
    for range in headers.chain([run.rest()]) {
        segment
            .tail
            .views(range.start, range.end)
            .for_each(|piece| body.append(&piece));
    }
    body.freeze()
}
