//! Issues the writes of [extents](crate::extents). A batch's whole blocks go directly to its segment. An `Extent`
//! record with the remaining bytes then commits them through the journal.
//!
//! Invariants:
//!
//! - An `Extent` record enters the journal only after its write is synced, and only for a file whose name is durable.
//! - A log's records enter the journal in the order of acceptance, so records after an extent wait for it in
//!   `Log::held`. Other logs do not wait.
//! - If an extent finds no space, its batch falls back to the journal, unless it is oversized. Any
//!   other error may be that of its flush, and fences the shard.
//!
//! An *oversized* batch is larger than a journal frame. Producers cannot send one, but a leader with a larger journal may
//! have stored it, and so may this broker before its journal shrank. It always becomes an extent, and a failed write of it
//! counts as a failed write of the journal.

use crate::canary::Canary;
use crate::error::FenceReason;
use crate::extents::costs::Progress;
use crate::extents::policy::{Arrival, Route};
use crate::extents::queue::Run;
use crate::formats::batch::HEADER_BYTES;
use crate::io::buf::AppendBuf;
use crate::io::scheduler::IoClass;
use crate::io::{DiskError, DiskOp, Done};
use crate::journal::commit::Effect;
use crate::journal::{Body, ExtentPlace, PlacedBatch, RedoRecord};
use crate::partition::held::{DirectWrite, Held};
use crate::partition::log::Log;
use crate::partition::requests::AppendRequest;
use crate::partition::segment::{Extent, FileState, NameState, Segment};
use crate::store::{Outbox, Pending, Store, log_in};
use crate::types::{LogNo, Now, Offset, Pos};

/// Unwritten extents may use the dirty limit divided by this. A larger backlog would only add latency, and delay the
/// next checkpoint, which waits for them.
const BACKLOG_SHARE: u64 = 8;

impl Run {
    /// Marks the held batches of a run as ready: as extents if `written`, otherwise as ordinary journal records.
    fn unblock(&self, logs: &mut [Option<Box<Log>>], written: bool) {
        let Some(log) = log_in(logs, self.log) else { return };
        for held in &mut log.held {
            let Some(direct) = &mut held.direct else {
                continue;
            };
            if !self.covers(direct.segment, direct.place.from) {
                continue;
            }
            match written {
                true => direct.written = true,
                false => held.direct = None,
            }
        }
    }
}

impl Store {
    /// Passes a log's record to the group commit, or holds it behind the log's pending extents.
    pub(crate) fn journal(&mut self, now: Now, no: LogNo, record: RedoRecord, body: Body, effect: Effect) {
        if self.log(no).is_none_or(|log| log.held.is_empty()) {
            self.commit.push_record(now, record, body, effect);
            return;
        }
        let held = Held {
            record,
            body,
            effect,
            direct: None,
        };
        self.hold(now, no, held);
    }

    fn hold(&mut self, now: Now, no: LogNo, held: Held) {
        self.commit.promise_room(held.room());
        if let Some(log) = self.log_mut(no) {
            log.held.push_back(held);
        }
        self.release(now, no);
    }

    /// Passes a log's held records to the journal, up to the first that is not ready.
    pub(crate) fn release(&mut self, now: Now, no: LogNo) {
        while let Some(log) = self.log_mut(no)
            && log.held.front().is_some_and(Held::is_ready)
            && let Some(held) = log.held.pop_front()
        {
            self.commit.take_room(held.room());
            let (record, body) = match held.direct {
                Some(direct) => {
                    self.commit.carry(direct.place.to.0 - direct.place.from.0);
                    (direct.record, Body::Inline(vec![direct.rest]))
                }
                None => (held.record, held.body),
            };
            self.commit.push_record(now, record, body, held.effect);
        }
    }

    pub(super) fn is_oversized(&self, bytes: usize) -> bool {
        bytes > self.commit.max_batch_bytes()
    }

    #[inline(always)]
    pub(crate) fn route(&mut self, now: Now, no: LogNo, request: &AppendRequest, out: &mut Outbox) -> Route {
        if self.is_oversized(request.batch.len()) {
            return Route::Direct;
        }
        // The backlog of a smaller batch's log does not matter.
        let is_candidate = request.batch.len() >= ExtentPlace::LEAST;
        let active = is_candidate.then(|| self.log(no)).flatten().map(Log::active);
        let batch = Arrival {
            log: no,
            bytes: request.batch.len() as u64,
            log_backlog: active.map_or(0, |active| active.end().0.saturating_sub(active.durable.0)),
            shard_backlog: self.commit.backlog() + self.runs.backlog(),
            is_awaited: request.is_awaited,
            is_behind: self.write_back.dirty() > self.cfg.burst_bytes / 4 || self.waiting_bytes > 0,
        };
        match self.write_policy.route(now.mono, batch) {
            route
                if route != Route::Journal
                    && self
                        .log(no)
                        .map(Log::active)
                        .is_some_and(|it| it.allocated.0 > 0 && matches!(it.file, FileState::Open(_)))
                    && self.files().has_durable_name(no, out) =>
            {
                route
            }
            _ => Route::Journal,
        }
    }

    /// Whether a batch of `len` bytes must wait for the extent backlog to shrink.
    pub(crate) fn is_extent_backlog_full(&self, no: LogNo, len: usize) -> bool {
        self.runs.backlog() > self.cfg.dirty_bytes / BACKLOG_SHARE
            && (self.write_policy.is_large(len as u64)
                || self.is_oversized(len)
                || self.log(no).is_some_and(|log| !log.held.is_empty()))
    }

    pub(crate) fn name_synced(
        &mut self,
        now: Now,
        no: LogNo,
        base: Offset,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        let segment = self.log_mut(no).and_then(|log| log.segment_mut(base));
        let left = match segment.as_ref().map(|segment| segment.name) {
            Some(NameState::Syncing(left)) => left,
            _ => 0,
        };
        match (result, segment) {
            (Ok(_), Some(segment)) => {
                segment.name = match left {
                    0 | 1 => NameState::Durable,
                    left => NameState::Syncing(left - 1),
                }
            }
            // The directory was set aside meanwhile.
            (Ok(_) | Err(DiskError::NotFound), _) => {}
            // The kernel may have dropped any dirty data, and will not report the error again to the next checkpoint.
            (Err(_), _) => self.fence_shard(FenceReason::SyncFailed, out),
        }
        self.drain_waiting(now, no, out);
    }

    /// Queues the last batch of the active segment as an extent. If it finds no space, `body` goes to the journal.
    pub(crate) fn hold_extent(
        &mut self,
        now: Now,
        no: LogNo,
        batch: PlacedBatch,
        body: Body,
        effect: Effect,
        (route, class): (Route, IoClass),
    ) {
        let Some(log) = self.log(no) else { return };
        let is_oversized = self.is_oversized(batch.len as usize);
        let direct = DirectWrite::of(log.active(), batch, is_oversized);
        let body = if is_oversized { Body::None } else { body };
        let extent = Run {
            log: no,
            segment: batch.segment,
            from: direct.place.from,
            to: direct.place.to,
            batches: 1,
            class,
            is_oversized,
        };
        self.runs.push(extent);
        if route == Route::Direct {
            self.runs.hurry(no);
        }
        let direct = Some(direct);
        self.hold(
            now,
            no,
            Held {
                record: RedoRecord::Append { batch },
                body,
                effect,
                direct,
            },
        );
    }

    /// Issues the runs that are due.
    pub(crate) fn pump_extents(&mut self, now: Now, out: &mut Outbox) {
        if self.unblocked.is_empty() && self.runs.is_idle() && self.runs.next_wake().is_none() {
            return;
        }
        for no in std::mem::take(&mut self.unblocked) {
            self.release(now, no);
        }
        for run in self.runs.releasable(now.mono) {
            self.extent_done(now, run, Ok(true), out);
            self.resume_after_io(now, run.log, out);
        }
        for small in self.runs.close_due(now.mono, self.write_policy.min_run_bytes()) {
            small.unblock(&mut self.logs, false);
            self.release(now, small.log);
        }
        while self.fenced.is_none()
            && let Some(run) = self.runs.issue(now.mono)
        {
            self.write_run(now, run, out);
        }
    }

    pub(crate) fn measure_device(&mut self, now: Now) {
        let streamed = Progress {
            bytes: self.commit.durable_lsn().0 + self.stats.written_back_bytes,
            writes: 0,
            is_busy: self.commit.in_flight() + self.write_back.in_flight() > 0,
        };
        self.write_policy
            .observe(now.mono, streamed, self.runs.progress());
    }

    fn write_run(&mut self, now: Now, run: Run, out: &mut Outbox) {
        let Some(segment) = self.log_mut(run.log).and_then(|log| log.segment_mut(run.segment)) else {
            return self.runs.end(&run);
        };
        segment.extents.push_back(Extent {
            from: run.from,
            to: run.to,
            written: false,
        });
        self.write_extent_piece(run, run.from, out);
        if Canary::ExtentBeforeWritten.is_on() {
            run.unblock(&mut self.logs, true);
            self.release(now, run.log);
        }
    }

    /// Writes the rest of an extent from `at`. A lone extent is written in pieces, so that a small write of the journal
    /// or another process waits for one piece at most.
    ///
    /// On ext4 at 280 MB/s, the p99 latency of small writes is 1.5 times that of an idle device with pieces of 128 KiB,
    /// and 4 times with whole extents of 512 KiB. The pieces make extents 10% slower.
    fn write_extent_piece(&mut self, extent: Run, at: Pos, out: &mut Outbox) {
        let to = extent.to;
        let end = if extent.class == IoClass::CatchUp && self.io.is_contended() {
            to.min(at.plus(self.io.extent_piece()))
        } else if self.runs.has_lone_run() {
            to.min(at.plus(self.cfg.calm_bytes))
        } else {
            to
        };
        let Some(segment) = self.log(extent.log).and_then(|log| log.segment(extent.segment)) else {
            unreachable!("a segment stays while one of its extents is in flight");
        };
        let FileState::Open(file) = segment.file else {
            unreachable!("a batch was accepted into the file, which stays open until the segment is sealed");
        };
        let write = DiskOp::Write {
            file,
            pos: at.0,
            bufs: segment.tail.slices(at, end),
            sync: !Canary::ExtentWithoutFlush.is_on(),
        };

        self.schedule(extent.class, Pending::Extent { extent, end }, write, out);
    }

    /// Handles the completion of an extent's write up to `end`.
    pub(crate) fn extent_written(
        &mut self,
        now: Now,
        extent: Run,
        end: Pos,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        let log = self
            .log(extent.log)
            .filter(|log| log.fenced.is_none() || extent.is_oversized);
        let goes_on = self.fenced.is_none() && log.is_some_and(|log| log.segment(extent.segment).is_some());
        if result.is_ok() && end < extent.to && goes_on {
            self.runs.touch(now.mono, &extent);
            self.write_extent_piece(extent, end, out);
            return;
        }
        match result.map(|_| end == extent.to) {
            Ok(true) => self.runs.complete(&extent),
            incomplete => self.extent_done(now, extent, incomplete, out),
        }
    }

    /// Finishes an extent that has no I/O in flight. `result` says whether it was written completely.
    fn extent_done(&mut self, now: Now, extent: Run, result: Result<bool, DiskError>, out: &mut Outbox) {
        let Run {
            log: no,
            segment: base,
            from,
            ..
        } = extent;
        self.runs.end(&extent);
        let written = result == Ok(true);
        if let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) {
            segment.extent_ended(from, written);
        }
        if extent.is_oversized && !written {
            return self.fence_shard(FenceReason::JournalFailed, out);
        }
        if result.is_err_and(DiskError::may_be_failed_flush) {
            return self.fence_shard(FenceReason::SyncFailed, out);
        }
        extent.unblock(&mut self.logs, written);
        // Otherwise the partition was fenced meanwhile, or write-back will hit the same error and handle it.
        if written {
            self.stats.extents += extent.batches;
            self.stats.extent_bytes += extent.len();
        }
        self.release(now, no);
        self.pass_extents(no, base, out);
        self.queue_write_back(no);
    }

    /// Sends a log's pending extents through the journal instead, because the log is fenced or being deleted.
    pub(crate) fn cancel_extents(&mut self, no: LogNo) {
        self.runs.cancel(|run| run.log == no && !run.is_oversized);
        let Some(log) = self.log_mut(no) else { return };
        for held in log
            .held
            .iter_mut()
            .filter(|held| !held.is_ready() && !held.is_oversized())
        {
            held.direct = None;
        }
        if !log.held.is_empty() {
            self.unblocked.push(no);
        }
    }

    /// Advances a segment's write-back position past its completed extents.
    pub(crate) fn pass_extents(&mut self, no: LogNo, base: Offset, out: &mut Outbox) {
        let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) else {
            return;
        };
        let before = segment.written;
        segment.pass_extents();
        if segment.written > before {
            self.written_moved(no, base, before, out);
        }
    }
}

impl DirectWrite {
    /// Builds the `Extent` record for the last batch of `segment`.
    fn of(segment: &Segment, batch: PlacedBatch, is_oversized: bool) -> DirectWrite {
        let place = ExtentPlace::of(&batch).expect("the caller looked at the length");
        let slices = |from, to| segment.tail.slices(from, to);
        let mut rest = AppendBuf::with_capacity(HEADER_BYTES + place.rest);
        let header = slices(batch.pos, batch.pos.plus(HEADER_BYTES as u64));
        let behind = slices(place.to, batch.end());
        header.iter().chain(&behind).for_each(|slice| rest.append(slice));
        DirectWrite {
            record: RedoRecord::Extent { batch },
            rest: rest.freeze(),
            segment: batch.segment,
            place,
            written: false,
            is_oversized,
        }
    }
}
