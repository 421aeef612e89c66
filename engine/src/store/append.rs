//! The append path: checks a request, waits for segment space and for room in the journal and memory, then adds the
//! batch to the in-memory tail and the group commit.
//!
//! Invariants:
//!
//! - After its checks, a batch changes only in the header fields that the leader assigns.
//! - The appends of a partition are accepted in request order.
//! - An accepted append is never withdrawn, so every check that can reject it runs first.

use std::task::Poll;

use crate::canary::Canary;
use crate::clock::WallTime;
use crate::error::AppendError;
use crate::extents::policy::{Arrival, Route};
use crate::extents::queue::Accepted;
use crate::formats::batch;
use crate::formats::batch::marker::Marker;
#[cfg(test)]
use crate::io::buf::BufSlice;
use crate::io::scheduler::IoClass;
use crate::journal::commit::Effect;
use crate::journal::{RedoRecord, RunBatch};
use crate::limits::{BLOCK, MAX_BATCH_BYTES};
use crate::partition::append::Pushed;
use crate::partition::log::{Log, LogState};
use crate::partition::requests::{AppendRequest, Appended};
use crate::partition::segment::{FileState, SegmentState};
use crate::store::allocation::allocate_ahead;
use crate::store::validation::Checked;
use crate::store::write_path::backlog_of;
use crate::store::writeback::Usage;
use crate::store::{LogHandle, Outbox, Store, StoreEvent};
use crate::types::{LeaderEpoch, LogNo, Now, Offset, PartitionId};

/// The least [limit](Store::set_waiting_limit) on the bytes of waiting appends.
pub(super) const MIN_WAITING_BYTES: u64 = 64 << 20;
/// Every append and write-back of a log visits its unsealed segments, so rolls must not outrun sealing.
const MAX_SEALING: usize = 64;

impl Store {
    /// Appends one batch as the leader. `Appended` follows immediately, or once space is available.
    ///
    /// The header of a compressed batch is trusted. Batches from clients go through [`crate::store::validation`] and
    /// [`Store::append_validated`] instead.
    pub fn append(&mut self, now: Now, request: AppendRequest, out: &mut Outbox) {
        let checked = self
            .check_append(&request)
            .and_then(|()| Ok(Checked::new(&request, batch::validate(&request.batch)?)));
        self.append_with_event(now, &request, checked, out);
    }

    /// Like [`Store::append`], for a marker or a transactional batch that a coordinator has built. It is not validated.
    pub fn append_for_coordinator(&mut self, now: Now, request: AppendRequest, out: &mut Outbox) {
        let checked = self
            .check_append(&request)
            .and_then(|()| Ok(Checked::from_coordinator(&request)?));
        self.append_with_event(now, &request, checked, out);
    }

    /// Runs the checks of [`Store::append`] that do not read the batch, so that the caller can skip a useless
    /// validation.
    ///
    /// # Errors
    /// The error that the append would fail with now.
    pub(crate) fn check_append(&self, request: &AppendRequest) -> Result<(), AppendError> {
        self.check_append_at(
            self.handle_of(request.partition).unwrap_or(LogHandle::UNKNOWN),
            request,
        )
    }

    /// Appends one batch as a follower, keeping the leader's offsets, epoch and timestamp. The result is an `Appended`
    /// event, which is an error if the batch does not start at the log end. `is_awaited` is false for a follower that
    /// is catching up.
    #[cfg(test)]
    pub(crate) fn copy(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        batch: BufSlice,
        is_awaited: bool,
        out: &mut Outbox,
    ) {
        let request = AppendRequest {
            token,
            partition,
            epoch: LeaderEpoch::default(),
            batch,
            begins_anywhere: false,
            is_awaited,
        };
        let checked = Checked::from_leader(&request).map_err(AppendError::from);
        self.append_with_event(now, &request, checked, out);
    }

    fn append_with_event(
        &mut self,
        now: Now,
        request: &AppendRequest,
        checked: Result<Checked<'_>, AppendError>,
        out: &mut Outbox,
    ) {
        let log = self.handle_of(request.partition).unwrap_or(LogHandle::UNKNOWN);
        match checked.map(|batch| self.append_at(now, log, &batch, out)) {
            Ok(Poll::Pending) => {}
            Ok(Poll::Ready(result)) => report(request, result, out),
            Err(error) => report(request, Err(self.counted(error)), out),
        }
    }

    /// Appends one batch. If the result is pending, it follows in an `Appended` event with the request's token.
    ///
    /// A result that is ready comes after the events that are already in `out`, which may include earlier appends.
    pub fn append_at(
        &mut self,
        now: Now,
        log: LogHandle,
        batch: &Checked<'_>,
        out: &mut Outbox,
    ) -> Poll<Result<Appended, AppendError>> {
        let no = log.0;
        let check = || self.check_target(log, batch.request, batch.epoch(), batch.is_copy);
        debug_assert!(
            !batch.is_target_checked || check().is_ok(),
            "the store has changed"
        );
        let checked = match self.log(no).filter(|_| batch.is_target_checked) {
            Some(log) => Ok(log),
            None => check(),
        };
        let verdict = match checked {
            Ok(log) if log.waiting.is_empty() && log.state == LogState::Open => {
                self.try_accept(now, no, batch, out)
            }
            Ok(_) => Ok(Verdict::Wait(Obstacle::Allocation)),
            Err(error) => Err(error),
        };
        let bytes = batch.request.batch.len() as u64;
        match verdict {
            Ok(Verdict::Accepted(appended)) => Poll::Ready(Ok(appended)),
            Ok(Verdict::Wait(obstacle)) if self.waiting_bytes + bytes <= self.max_waiting_bytes => {
                self.waiting_bytes += bytes;
                self.stalls.watch_log(now, no, &mut self.logs);
                target(&mut self.logs, no)
                    .waiting
                    .push_back(batch.to_waiting(now.mono));
                self.wait_for(now, no, obstacle, out);
                Poll::Pending
            }
            Ok(Verdict::Wait(_)) => Poll::Ready(Err(self.counted(AppendError::Busy))),
            Err(error) => Poll::Ready(Err(self.counted(error))),
        }
    }

    /// [`Store::check_append`] by handle.
    ///
    /// # Errors
    /// The error that the append would fail with now.
    #[inline]
    pub fn check_append_at(&self, log: LogHandle, request: &AppendRequest) -> Result<(), AppendError> {
        self.check_target(log, request, request.epoch, false).map(|_| ())
    }

    /// Appends fail as busy once this many bytes of them wait. An owner that slows its producers sooner never meets the limit.
    #[doc(hidden)]
    pub fn set_waiting_limit(&mut self, bytes: u64) {
        self.max_waiting_bytes = bytes.max(MIN_WAITING_BYTES);
    }

    /// Stops pacing the copies that wait for this log, because a commit has come to depend on them.
    #[doc(hidden)]
    pub fn expedite_copies(&mut self, log: LogHandle) {
        for waiting in self.log_mut(log.0).into_iter().flat_map(|log| &mut log.waiting) {
            waiting.request.is_awaited = true;
        }
    }

    /// Lets [`Store::append`] accept batches of any size for this partition, until the process ends. This is for an
    /// owner that limits new data itself, and must be able to rewrite stored data under any later limits.
    pub fn lift_batch_limit(&mut self, partition: PartitionId) {
        if let Some(log) = self.find_no(partition).and_then(|no| self.log_mut(no)) {
            log.takes_any_batch = true;
        }
    }

    /// Checks whether the partition accepts this append now, without reading the batch.
    #[inline(always)]
    fn check_target(
        &self,
        log: LogHandle,
        request: &AppendRequest,
        epoch: LeaderEpoch,
        is_copy: bool,
    ) -> Result<&Log, AppendError> {
        if let Some(reason) = self.fenced {
            return Err(AppendError::Fenced(reason));
        }
        if self.stop.has_begun() {
            return Err(AppendError::Busy);
        }
        if self.stalled().is_some() {
            return Err(AppendError::Stalled);
        }
        let Some(log) = self.served(log) else {
            return Err(AppendError::UnknownPartition(request.partition));
        };
        debug_assert_eq!(log.id, request.partition, "the handle of another partition");
        if let Some(reason) = log.fenced {
            return Err(AppendError::Fenced(reason));
        }
        let journal = self.commit.max_batch_bytes();
        let max = match is_copy || log.takes_any_batch {
            true if Canary::JournalLimitsCopies.is_on() => journal,
            true => MAX_BATCH_BYTES,
            false => log.settings.max_message_bytes.min(journal),
        };
        // A transaction must be able to end whatever the topic's limit.
        if request.batch.len() > max && Marker::parse(&request.batch).is_none() {
            return Err(AppendError::TooLarge {
                size: request.batch.len(),
                max,
            });
        }
        let current = log.epoch();
        if epoch == current || (is_copy && epoch > current) {
            Ok(log)
        } else {
            Err(AppendError::WrongEpoch {
                asked: epoch,
                current,
            })
        }
    }

    fn wait_for(&mut self, now: Now, no: LogNo, obstacle: Obstacle, out: &mut Outbox) {
        let log = target(&mut self.logs, no);
        match obstacle {
            // During a truncation, no other I/O of the partition may start.
            _ if log.state != LogState::Open => {}
            Obstacle::Allocation => self.advance_active_allocation(now, no, out),
            Obstacle::Producers => self.rebuild_producers(now, no, out),
            Obstacle::Room if log.awaits_room => {}
            Obstacle::Room => {
                log.awaits_room = true;
                self.admission.push_back(no);
            }
        }
    }

    /// Accepts a log's waiting appends, as far as space allows.
    pub(crate) fn drain_waiting(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        while let Some(log) = self.log_mut(no) {
            if log.state != LogState::Open || log.awaits_room {
                return;
            }
            let Some(waiting) = log.waiting.pop_front() else {
                return;
            };
            let batch = Checked::from_waiting(&waiting);
            // The leader epoch may have changed during the wait.
            let checked = self
                .check_target(LogHandle(no), batch.request, batch.epoch(), batch.is_copy)
                .map(|_| ());
            let result = match checked.and_then(|()| self.try_accept(now, no, &batch, out)) {
                Ok(Verdict::Accepted(appended)) => Ok(appended),
                Ok(Verdict::Wait(obstacle)) => {
                    target(&mut self.logs, no).waiting.push_front(waiting);
                    return self.wait_for(now, no, obstacle, out);
                }
                Err(error) => Err(self.counted(error)),
            };
            self.waiting_bytes -= waiting.request.batch.len() as u64;
            report(&waiting.request, result, out);
        }
    }

    /// Fails all waiting appends of a log.
    pub(crate) fn refuse_waiting(&mut self, no: LogNo, error: &AppendError, out: &mut Outbox) {
        let Some(log) = self.log_mut(no) else { return };
        for waiting in std::mem::take(&mut log.waiting) {
            self.waiting_bytes -= waiting.request.batch.len() as u64;
            report(&waiting.request, Err(self.counted(error.clone())), out);
        }
    }

    #[cold]
    fn counted(&mut self, error: AppendError) -> AppendError {
        match error {
            AppendError::NoSpace => self.stats.no_space += 1,
            AppendError::Busy => self.stats.busy += 1,
            _ => {}
        }
        error
    }

    #[inline]
    pub(crate) fn has_room(&self, bytes: u64) -> bool {
        self.commit.has_data_room(bytes) && self.has_dirty_room()
    }

    /// Whether the dirty bytes are below their limit. Each log's last block is exempt, because it is written only when
    /// full. Otherwise enough logs with partial blocks would block all appends forever. So would displaced bytes.
    pub(crate) fn has_dirty_room(&self) -> bool {
        let exempt = || (self.logs.len() * BLOCK) as u64 + self.checkpoint.displaced_bytes();
        let excess = self.write_back.dirty().checked_sub(self.cfg.dirty_bytes);
        excess.is_none_or(|excess| excess < exempt())
    }

    #[inline(always)]
    fn try_accept(
        &mut self,
        now: Now,
        no: LogNo,
        batch: &Checked<'_>,
        out: &mut Outbox,
    ) -> Result<Verdict, AppendError> {
        let (request, header, len) = (batch.request, &batch.header, batch.request.batch.len());
        let time = self.wall_time(now);
        let log = target(&mut self.logs, no);
        if batch.is_copy {
            log.check_continued_by(header)?;
        } else if header.has_producer() {
            if log.producers.is_stale() {
                return Ok(Verdict::Wait(Obstacle::Producers));
            }
            if let Some(original) = log.check_sequence(header, request.begins_anywhere)? {
                if Canary::DuplicateBeforeDurable.is_on() && original.end > log.durable_end {
                    let (partition, end) = (log.id, original.end);
                    log.durable_end = end;
                    out.events.push(StoreEvent::Durable { partition, end });
                }
                self.stats.duplicates += 1;
                return Ok(Verdict::Accepted(original));
            }
        }
        let size = (header.next_offset().0 - header.base_offset.0, len);
        let log_end = match self.make_room(now, time, no, size, request.is_awaited, out)? {
            Ok(log_end) => log_end,
            Err(obstacle) => return Ok(Verdict::Wait(obstacle)),
        };
        if batch.is_copy {
            self.learn_epoch(now, no, batch.epoch());
        }
        let route = self.route(now, no, request, out);
        Ok(Verdict::Accepted(self.accept(
            now,
            time,
            (no, log_end),
            batch,
            route,
            out,
        )))
    }

    /// Rolls if so many offsets and bytes need it. Returns the log's end if they can be accepted now, or else what they wait for.
    #[inline(always)]
    pub(super) fn make_room(
        &mut self,
        now: Now,
        time: WallTime,
        no: LogNo,
        (offsets, len): (u64, usize),
        is_awaited: bool,
        out: &mut Outbox,
    ) -> Result<Result<Offset, Obstacle>, AppendError> {
        let logs = self.logs.len();
        let log = target(&mut self.logs, no);
        let is_full = self.write_path.is_full(&self.commit, (no, log), logs, len);
        let rolls = log.rolls_before(time, offsets, len as u64);
        let awaits_seals = rolls
            && log
                .segments
                .iter()
                .nth_back(MAX_SEALING)
                .is_some_and(|it| it.state() == SegmentState::Sealing);
        let is_its_turn = is_awaited || self.io.admits_catch_up(self.write_path.held_bytes());
        if !is_its_turn || awaits_seals || !self.has_room(len as u64) || is_full {
            return if self.is_out_of_space() { Err(AppendError::NoSpace) } else { Ok(Err(Obstacle::Room)) };
        }
        if rolls {
            self.roll(no, out);
        }
        let log = target(&mut self.logs, no);
        if now.mono < log.unwritable_until {
            return Err(AppendError::NoSpace);
        }
        let active = log.active();
        let log_end = active.next;
        if (active.allocated < active.end().plus(len as u64) || !matches!(active.file, FileState::Open(_)))
            && !self.admits_without_file(now, no, len)?
        {
            return Ok(Err(Obstacle::Allocation));
        }
        if self.is_oversized(len) && !self.files().has_durable_name(no, out) {
            return Ok(Err(Obstacle::Allocation));
        }
        Ok(Ok(log_end))
    }

    #[inline]
    pub(super) fn is_oversized(&self, bytes: usize) -> bool {
        bytes > self.commit.max_batch_bytes()
    }

    /// The path of a batch that is about to be accepted.
    #[inline(always)]
    pub(super) fn route(&mut self, now: Now, no: LogNo, request: &AppendRequest, out: &mut Outbox) -> Route {
        if self.is_oversized(request.batch.len()) {
            return Route::Direct;
        }
        let log = target(&mut self.logs, no);
        let batch = Arrival {
            log: no,
            bytes: request.batch.len() as u64,
            log_backlog: backlog_of(log),
            is_awaited: request.is_awaited,
        };
        let pressure = (&self.write_back, self.waiting_bytes > 0);
        let route = self.write_path.route(now, &self.commit, batch, pressure);
        let has_file = || log.active().allocated.0 > 0 && matches!(log.active().file, FileState::Open(_));
        if route != Route::Journal && has_file() && self.files().has_durable_name(no, out) {
            route
        } else {
            Route::Journal
        }
    }

    /// Starts a new leader epoch that a follower sees in a batch. The `EpochStart` record precedes the batch in the
    /// journal.
    fn learn_epoch(&mut self, now: Now, no: LogNo, epoch: LeaderEpoch) {
        let Some(log) = self
            .log_mut(no)
            .filter(|log| epoch > log.epoch() || log.epochs.is_empty())
        else {
            return;
        };
        let (partition, start) = (log.id, log.log_end());
        log.epochs
            .assign(epoch, start)
            .expect("a higher epoch at the log's end follows every entry");
        log.epochs_dirty = true;
        let record = RedoRecord::EpochStart {
            partition,
            epoch,
            start,
        };
        self.journal(now, no, record, Effect::None);
    }

    /// Adds the batch to memory and to the group commit. From here on the append cannot be withdrawn.
    #[inline(always)]
    pub(super) fn accept(
        &mut self,
        now: Now,
        time: WallTime,
        (no, log_end): (LogNo, Offset),
        checked: &Checked<'_>,
        route: Route,
        out: &mut Outbox,
    ) -> Appended {
        let (request, mut header) = (checked.request, checked.header);
        let bytes: &[u8] = &request.batch;
        let log = target(&mut self.logs, no);
        let append_time = log.append_time(&header, time).filter(|_| !checked.is_copy);
        let head = batch::stamped_head(bytes, &mut header, log_end, checked.epoch(), append_time);
        debug_assert_eq!(log_end, log.log_end());
        let Pushed {
            batch,
            view,
            memory,
            unused,
        } = log.push_batch(&header, &head, bytes, self.write_back.has_memory_to_spare());
        log.record_append(&header, bytes, time.stamp());
        log.is_catching_up = !request.is_awaited;
        if unused < log.place_step / 2 {
            allocate_ahead(now, no, log, self.first_writes.is_enabled(), &mut self.ops, out);
        }

        let dirty = bytes.len() as u64;
        self.write_back.add(Usage { dirty, memory });
        self.stats.batches += 1;
        self.stats.accepted_bytes += dirty;
        if request.is_awaited {
            self.io.note_append(now.mono, (no, batch.next), dirty);
        } else {
            self.io.note_catch_up(now.mono, dirty, route == Route::Journal);
        }

        let next = Accepted {
            log: no,
            batch: RunBatch {
                batch,
                has_header: header.has_producer(),
            },
            route,
            class: if request.is_awaited { IoClass::Journal } else { IoClass::CatchUp },
            is_oversized: route == Route::Direct && bytes.len() > self.commit.max_batch_bytes(),
        };
        self.write_path
            .push_batch(now, &mut self.commit, log.active(), &next, view);
        Appended {
            base: batch.base,
            end: batch.next,
            duplicate: false,
            log_append_time: append_time.unwrap_or(-1),
        }
    }
}

/// What an append waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    Allocation,
    Room,
    Producers,
}

#[derive(Debug)]
enum Verdict {
    Accepted(Appended),
    Wait(Obstacle),
}

fn report(request: &AppendRequest, result: Result<Appended, AppendError>, out: &mut Outbox) {
    let (token, partition) = (request.token, request.partition);
    out.events.push(StoreEvent::Appended {
        token,
        partition,
        result,
    });
}

/// Borrows a log that passed [`Store::check_target`], and leaves the store's other fields free.
#[inline(always)]
pub(super) fn target(logs: &mut [Option<Box<Log>>], no: LogNo) -> &mut Log {
    logs[no.0 as usize]
        .as_deref_mut()
        .expect("the target was checked")
}
