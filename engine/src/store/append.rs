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
use crate::error::AppendError;
use crate::extents::policy::Route;
use crate::formats::batch::marker::Marker;
use crate::formats::batch::{self, BatchHeader, TimestampType};
use crate::formats::producers::Verdict as ProducerVerdict;
use crate::io::buf::BufSlice;
use crate::io::scheduler::IoClass;
use crate::journal::commit::Effect;
use crate::journal::{Blocks, Body, PlacedBatch, Record};
use crate::limits::BLOCK;
use crate::partition::log::{Log, LogState};
use crate::partition::requests::Waiting;
use crate::partition::requests::{AppendRequest, Appended};
use crate::partition::segment::{FileState, Tail};
use crate::store::validation::{Checked, Validated};
use crate::store::writeback::Usage;
use crate::store::{LogHandle, Outbox, Store, StoreEvent};
use crate::types::LogNo;
use crate::types::{LeaderEpoch, Now, Offset, PartitionId, Pos};

/// Limit on the bytes of waiting appends; beyond it, appends fail as busy.
const MAX_WAITING_BYTES: u64 = 64 << 20;

impl Store {
    /// Appends one batch as the leader. `Appended` follows immediately, or once space is available.
    ///
    /// The header of a compressed batch is trusted. Batches from clients go through [`crate::store::validation`] and
    /// [`Store::append_validated`] instead.
    pub fn append(&mut self, now: Now, request: AppendRequest, out: &mut Outbox) {
        let checked = self
            .check_target(&request, false)
            .and_then(|no| Ok((no, batch::validate(&request.batch)?)));
        self.take(now, request, false, checked, out);
    }

    /// Like [`Store::append`], for a batch that passed validation.
    pub fn append_validated(&mut self, now: Now, validated: Validated, out: &mut Outbox) {
        let Validated { request, header } = validated;
        let checked = self.check_target(&request, false).map(|no| (no, header));
        self.take(now, request, false, checked, out);
    }

    /// Like [`Store::append`], for a marker or a transactional batch that a coordinator has built. It is not validated.
    pub fn append_for_coordinator(&mut self, now: Now, request: AppendRequest, out: &mut Outbox) {
        let checked = self
            .check_target(&request, false)
            .and_then(|no| Ok((no, BatchHeader::parse(&request.batch)?)));
        self.take(now, request, false, checked, out);
    }

    /// Runs the checks of [`Store::append`] that do not read the batch, so that the caller can skip a useless
    /// validation.
    ///
    /// # Errors
    /// The error that the append would fail with now.
    pub fn check_append(&self, request: &AppendRequest) -> Result<(), AppendError> {
        self.check_target(request, false).map(drop)
    }

    /// Appends one batch as a follower, keeping the leader's offsets, epoch and timestamp. The result is an `Appended`
    /// event, which is an error if the batch does not start at the log end. `is_awaited` is false for a follower that
    /// is catching up.
    pub fn copy(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        batch: BufSlice,
        is_awaited: bool,
        out: &mut Outbox,
    ) {
        let header = batch::validate_copy(&batch);
        let epoch = header.as_ref().ok().and_then(|header| header.leader_epoch);
        let request = AppendRequest {
            token,
            partition,
            epoch: epoch.unwrap_or_default(),
            batch,
            begins_anywhere: false,
            is_awaited,
        };
        let checked = header
            .map_err(AppendError::from)
            .and_then(|header| Ok((self.check_target(&request, true)?, header)));
        self.take(now, request, true, checked, out);
    }

    /// Appends one batch. If the result is pending, it follows in an `Appended` event with the request's token.
    pub fn append_at(
        &mut self,
        now: Now,
        log: LogHandle,
        batch: &Checked<'_>,
        out: &mut Outbox,
    ) -> Poll<Result<Appended, AppendError>> {
        let waiting = batch.to_waiting(now.mono);
        self.check_target(&waiting.request, waiting.copied)?;
        self.append_or_wait(now, log.0, waiting, out)?;
        Poll::Pending
    }

    /// [`Store::check_append`] by handle.
    ///
    /// # Errors
    /// The error that the append would fail with now.
    pub fn check_append_at(&self, log: LogHandle, request: &AppendRequest) -> Result<(), AppendError> {
        self.served(log)
            .ok_or(AppendError::UnknownPartition(request.partition))?;
        self.check_append(request)
    }

    fn take(
        &mut self,
        now: Now,
        request: AppendRequest,
        copied: bool,
        checked: Result<(LogNo, BatchHeader), AppendError>,
        out: &mut Outbox,
    ) {
        let (token, partition) = (request.token, request.partition);
        let result = match checked {
            Ok((no, header)) => {
                let waiting = Waiting {
                    request,
                    copied,
                    header,
                    since: now.mono,
                };
                self.append_or_wait(now, no, waiting, out)
            }
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            self.count_refusal(&error);
            out.events.push(StoreEvent::Appended {
                token,
                partition,
                result: Err(error),
            });
        }
    }

    /// Checks whether the partition accepts this append now, without reading the batch.
    fn check_target(&self, request: &AppendRequest, copied: bool) -> Result<LogNo, AppendError> {
        if let Some(reason) = self.fenced {
            return Err(AppendError::Fenced(reason));
        }
        if self.is_stopping() {
            return Err(AppendError::Busy);
        }
        if self.stalled().is_some() {
            return Err(AppendError::Stalled);
        }
        let unknown = AppendError::UnknownPartition(request.partition);
        let no = self.find_no(request.partition).ok_or(unknown.clone())?;
        let log = self.log(no).ok_or(unknown)?;
        if let Some(reason) = log.fenced {
            return Err(AppendError::Fenced(reason));
        }
        let max = self.batch_limit(log, copied);
        // A transaction must be able to end whatever the topic's limit.
        if request.batch.len() > max && Marker::parse(&request.batch).is_none() {
            return Err(AppendError::TooLarge {
                size: request.batch.len(),
                max,
            });
        }
        let follows = copied && request.epoch > log.epoch();
        if request.epoch != log.epoch() && !follows {
            return Err(AppendError::WrongEpoch {
                asked: request.epoch,
                current: log.epoch(),
            });
        }
        Ok(no)
    }

    fn append_or_wait(
        &mut self,
        now: Now,
        no: LogNo,
        waiting: Waiting,
        out: &mut Outbox,
    ) -> Result<(), AppendError> {
        let Some(log) = self.log(no) else {
            return Err(AppendError::UnknownPartition(waiting.request.partition));
        };
        let verdict = if log.waiting.is_empty() && log.state == LogState::Open {
            self.try_accept(now, no, &waiting, out)?
        } else {
            Verdict::WaitForAllocation
        };
        if verdict == Verdict::Accepted {
            return Ok(());
        }
        let bytes = waiting.request.batch.len() as u64;
        if self.waiting_bytes + bytes > MAX_WAITING_BYTES {
            return Err(AppendError::Busy);
        }
        self.waiting_bytes += bytes;
        self.watch_log(now, no);
        if let Some(log) = self.log_mut(no) {
            log.waiting.push_back(waiting);
            // During a truncation, no other I/O of the partition may start.
            if log.state == LogState::Open {
                self.wait_for(now, no, verdict, out);
            }
        }
        Ok(())
    }

    fn wait_for(&mut self, now: Now, no: LogNo, verdict: Verdict, out: &mut Outbox) {
        match verdict {
            Verdict::Accepted => {}
            Verdict::WaitForAllocation => self.advance_active_allocation(now, no, out),
            Verdict::WaitForProducers => self.rebuild_producers(now, no, out),
            Verdict::WaitForRoom => {
                if let Some(log) = self.log_mut(no)
                    && !log.awaits_room
                {
                    log.awaits_room = true;
                    self.admission.push_back(no);
                }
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
            let bytes = waiting.request.batch.len() as u64;
            // The leader epoch may have changed during the wait.
            let checked = self.check_target(&waiting.request, waiting.copied);
            match checked.and_then(|_| self.try_accept(now, no, &waiting, out)) {
                Ok(Verdict::Accepted) => self.waiting_bytes -= bytes,
                Ok(verdict) => {
                    if let Some(log) = self.log_mut(no) {
                        log.waiting.push_front(waiting);
                    }
                    self.wait_for(now, no, verdict, out);
                    return;
                }
                Err(error) => {
                    self.waiting_bytes -= bytes;
                    self.count_refusal(&error);
                    let Waiting { request, .. } = waiting;
                    let (token, partition) = (request.token, request.partition);
                    out.events.push(StoreEvent::Appended {
                        token,
                        partition,
                        result: Err(error),
                    });
                }
            }
        }
    }

    /// Fails all waiting appends of a log.
    pub(crate) fn refuse_waiting(&mut self, no: LogNo, error: &AppendError, out: &mut Outbox) {
        let Some(log) = self.log_mut(no) else { return };
        let waiting = std::mem::take(&mut log.waiting);
        for Waiting { request, .. } in waiting {
            self.waiting_bytes -= request.batch.len() as u64;
            self.count_refusal(error);
            let (token, partition) = (request.token, request.partition);
            out.events.push(StoreEvent::Appended {
                token,
                partition,
                result: Err(error.clone()),
            });
        }
    }

    fn count_refusal(&mut self, error: &AppendError) {
        match error {
            AppendError::NoSpace => self.stats.no_space += 1,
            AppendError::Busy => self.stats.busy += 1,
            _ => {}
        }
    }

    pub(crate) fn has_room(&self, bytes: u64) -> bool {
        // The frame's directory and padding are small compared with the reserve. A frame is at most a quarter of a
        // journal file, so two checkpoints always free enough room.
        let frame = self.cfg.frame_bytes.min(self.cfg.max_frame_bytes(self.grain));
        self.commit.data_room() > bytes + frame as u64 && self.has_dirty_room()
    }

    /// Whether the dirty bytes are below their limit. Each log's last block is exempt, because it is written only when
    /// full. Otherwise enough logs with partial blocks would block all appends forever.
    pub(crate) fn has_dirty_room(&self) -> bool {
        let last_blocks = (self.logs.len() * BLOCK) as u64;
        self.write_back.dirty() < self.cfg.dirty_bytes.saturating_add(last_blocks)
    }

    fn try_accept(
        &mut self,
        now: Now,
        no: LogNo,
        waiting: &Waiting,
        out: &mut Outbox,
    ) -> Result<Verdict, AppendError> {
        let Waiting {
            request,
            copied,
            header,
            ..
        } = waiting;
        let (token, partition) = (request.token, request.partition);
        let len = request.batch.len() as u64;
        let is_its_turn = request.is_awaited
            || (self.io.admits_catch_up() && (!self.io.is_pacing() || self.runs.is_idle()));
        let in_journal = len.min(self.cfg.max_batch_bytes(self.grain) as u64);
        let room =
            is_its_turn && self.has_room(in_journal) && !self.is_extent_backlog_full(no, request.batch.len());
        let time = self.wall_time(now);
        let early = self.cfg.has(Canary::DuplicateBeforeDurable);
        let Some(log) = self.log_mut(no) else {
            return Err(AppendError::UnknownPartition(partition));
        };
        let repeated = match copied {
            true => continues(log, header).map(|()| None)?,
            false if header.has_producer() && log.producers.is_stale() => {
                return Ok(Verdict::WaitForProducers);
            }
            false => match check_producer(log, header) {
                (ProducerVerdict::Unknown, false) if request.begins_anywhere => None,
                (verdict, full) => refuse_or_repeat(verdict, full, header)?,
            },
        };
        if let Some(appended) = repeated {
            if early && appended.end > log.durable_end {
                log.durable_end = appended.end;
                let end = appended.end;
                out.events.push(StoreEvent::Durable { partition, end });
            }
            self.stats.duplicates += 1;
            out.events.push(StoreEvent::Appended {
                token,
                partition,
                result: Ok(appended),
            });
            return Ok(Verdict::Accepted);
        }
        if !room {
            return match self.is_out_of_space() {
                true => Err(AppendError::NoSpace),
                false => Ok(Verdict::WaitForRoom),
            };
        }
        if log.rolls_before(time, header, len) {
            self.roll(no, out);
        }
        let Some(log) = self.log_mut(no) else {
            return Err(AppendError::UnknownPartition(partition));
        };
        let active = log.active();
        if active.allocated < active.end().plus(len) || !matches!(active.file, FileState::Open(_)) {
            if now.mono < log.place_retry_at {
                return Err(AppendError::of_allocation(log.place_error));
            }
            return Ok(Verdict::WaitForAllocation);
        }
        if self.is_oversized(request.batch.len()) && !self.has_durable_name(no, out) {
            return Ok(Verdict::WaitForAllocation);
        }
        if *copied {
            self.learn_epoch(now, no, request.epoch);
        }
        let appended = self.accept(now, no, request, *copied, header, out);
        out.events.push(StoreEvent::Appended {
            token,
            partition,
            result: Ok(appended),
        });
        if let Some(log) = self.logs[no.0 as usize].as_deref_mut() {
            self.allocator.allocate_ahead(now, no, log, &mut self.ops, out);
        }
        Ok(Verdict::Accepted)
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
        let record = Record::EpochStart {
            partition,
            epoch,
            start,
        };
        self.journal(now, no, record, Body::None, Effect::None);
    }

    /// Adds the batch to memory and to the group commit. From here on the append cannot be withdrawn.
    fn accept(
        &mut self,
        now: Now,
        no: LogNo,
        request: &AppendRequest,
        copied: bool,
        header: &BatchHeader,
        out: &mut Outbox,
    ) -> Appended {
        let partition = request.partition;
        let route = self.route(now, no, request, out);
        let (room_ahead, clock) = (self.write_back.has_memory_to_spare(), self.wall_time(now));
        let log = self.logs[no.0 as usize]
            .as_deref_mut()
            .expect("the caller found the log");
        let base = log.log_end();
        let time = match log.settings.timestamp_type {
            TimestampType::CreateTime => None,
            TimestampType::LogAppendTime if copied => None,
            TimestampType::LogAppendTime => Some(clock.append_time(header.max_timestamp)),
        };
        let stamped = stamped(&request.batch, header, base, request.epoch, time);
        let header = batch::peek(&stamped.head).expect("the batch was validated and only stamped");
        let segment = log.active_mut();
        let pos = segment.end();
        let memory = segment.tail.memory();
        let rest = stamped.rest.len();
        segment.tail.append_with(&stamped.head, rest, room_ahead);
        segment.tail.append_with(&stamped.rest, 0, room_ahead);
        let end = segment.end();
        let memory = segment.tail.memory() - memory;
        segment.next = header.next_offset();
        segment.index_batch(partition, &header, pos, &stamped.head);
        let body = match end.0 - pos.0 >= BLOCK_BODY_BYTES {
            true => block_body(&segment.tail, pos, end),
            false => Body::Inline(segment.tail.slices(pos, end)),
        };
        let segment_base = segment.base;
        log.record_append(&header, &request.batch, clock.stamp());
        log.is_catching_up = !request.is_awaited;

        let next = header.next_offset();
        let batch = PlacedBatch {
            partition,
            base,
            next,
            segment: segment_base,
            pos,
            len: (end.0 - pos.0) as u32,
            body_at: 0,
            crc: crc32fast::hash(batch::label(&stamped.head)),
        };
        let effect = Effect::Appended {
            log: no,
            segment: segment_base,
            pos: end,
            next,
        };
        self.write_back.add(Usage::memory(memory));
        self.write_back.add(Usage::dirty(end.0 - pos.0));
        self.stats.batches += 1;
        self.stats.accepted_bytes += end.0 - pos.0;
        self.io.note_append(now.mono, end.0 - pos.0, request.is_awaited);
        let class = if request.is_awaited {
            IoClass::Journal
        } else {
            IoClass::CatchUp
        };
        match route {
            Route::Gathered | Route::Direct => self.hold_extent(now, no, batch, body, effect, (route, class)),
            Route::Journal => self.journal(now, no, Record::Append { batch }, body, effect),
        }
        Appended {
            base,
            end: next,
            duplicate: false,
            log_append_time: time.unwrap_or(-1),
        }
    }
}

/// Checks that a replicated batch starts at the log end. The leader has already checked its producer sequence.
fn continues(log: &Log, header: &BatchHeader) -> Result<(), AppendError> {
    let (base, log_end) = (header.base_offset, log.log_end());
    match base == log_end {
        true => Ok(()),
        false => Err(AppendError::NotNext { base, log_end }),
    }
}

/// The verdict on a batch's sequence, and whether the producer table has no room for it.
fn check_producer(log: &Log, header: &BatchHeader) -> (ProducerVerdict, bool) {
    match log.producers.check(header) {
        // The producer's last batches were truncated and the earlier ones deleted. It resumes like an unknown producer,
        // except that it cannot repeat its first batch.
        ProducerVerdict::OutOfOrder { expected: -1 }
            if header.base_sequence > 0 && log.log_start > Offset(0) && log.losses().is_empty() =>
        {
            (ProducerVerdict::Unknown, false)
        }
        verdict => (verdict, log.producers.is_full()),
    }
}

/// Converts the producer table's verdict: `None` for a new batch, the original's offsets for a duplicate.
fn refuse_or_repeat(
    verdict: ProducerVerdict,
    full: bool,
    header: &BatchHeader,
) -> Result<Option<Appended>, AppendError> {
    let producer_id = header.producer_id;
    match verdict {
        ProducerVerdict::Append => Ok(None),
        ProducerVerdict::Duplicate { base, end } => Ok(Some(Appended {
            base,
            end,
            duplicate: true,
            log_append_time: -1,
        })),
        ProducerVerdict::OutOfOrder { expected, .. } => Err(AppendError::OutOfOrderSequence {
            producer_id,
            found: header.base_sequence,
            expected,
        }),
        ProducerVerdict::Unknown => Err(AppendError::UnknownProducer {
            producer_id,
            found: header.base_sequence,
            full,
        }),
        ProducerVerdict::Fenced { current, .. } => Err(AppendError::InvalidProducerEpoch {
            producer_id,
            found: header.producer_epoch,
            current,
        }),
    }
}

/// Whether an append was accepted, or what it waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Accepted,
    WaitForAllocation,
    WaitForRoom,
    WaitForProducers,
}

/// A batch with its offset, epoch and timestamp assigned. Only the header changes; `rest` shares the producer's bytes.
struct Stamped {
    head: [u8; batch::HEADER_BYTES],
    rest: BufSlice,
}

fn stamped(
    bytes: &BufSlice,
    header: &BatchHeader,
    base: Offset,
    epoch: LeaderEpoch,
    time: Option<i64>,
) -> Stamped {
    let mut head = [0; batch::HEADER_BYTES];
    if time.is_some() || batch::peek(bytes).as_ref() != Some(header) {
        let mut whole = bytes.to_vec();
        batch::stamp(&mut whole, &mut header.clone(), base, epoch, time);
        head.copy_from_slice(&whole[..batch::HEADER_BYTES]);
    } else {
        head.copy_from_slice(&bytes[..batch::HEADER_BYTES]);
        let field = batch::field::BASE_OFFSET;
        head[field..field + 8].copy_from_slice(&base.0.to_be_bytes());
        let field = batch::field::LEADER_EPOCH;
        head[field..field + 4].copy_from_slice(&epoch.0.to_be_bytes());
    }
    Stamped {
        head,
        rest: bytes.slice(batch::HEADER_BYTES..bytes.len()),
    }
}

/// Batches of at least this size are journaled directly from the tail's blocks; smaller ones are copied.
const BLOCK_BODY_BYTES: u64 = 32 << 10;

/// The journal's view of the bytes `from..to` of a tail, as blocks.
fn block_body(tail: &Tail, from: Pos, to: Pos) -> Body {
    let first = from.floor(BLOCK as u64);
    let whole = to.floor(BLOCK as u64);
    let mut slices = tail.slices(first, whole);
    // The last block is still growing, so the frame gets a copy.
    slices.extend(tail.partial_block());
    Body::Blocks(Blocks {
        slices,
        lead: (from.0 - first.0) as u32,
        len: (to.0 - from.0) as u32,
    })
}
