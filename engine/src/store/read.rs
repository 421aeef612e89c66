//! Reads, and lookups by offset, timestamp and leader epoch. Bytes come from memory if possible, otherwise from large
//! direct reads that are fully verified before they are served.
//!
//! A read from memory returns its result. Any other is a job of [`Reads`]. Bytes that fail verification are recorded as
//! damage at exactly their offsets. They are never served, and never cause a truncation (`docs/internals/storage.md`).

mod ahead;
mod cached;
mod jobs;
pub(crate) mod open_files;
mod plan;
mod search;
mod shared;
mod times;

use std::ops::Range;

use crate::error::ReadError;
use crate::formats::batch::scheduler::Turn;
use crate::formats::epochs::EpochOf;
use crate::formats::index::INTERVAL_BYTES;
use crate::io::scheduler::IoClass;
use crate::io::{DiskError, Done};
use crate::limits::BLOCK;
use crate::partition::log::{Log, LogState};
use crate::partition::requests::{ReadBytes, ReadRequest};
use crate::partition::segment::FileState;
use crate::partition::task;
use crate::store::truncate::BatchBoundary;
use crate::store::{LogHandle, Outbox, Pending, Store, StoreEvent};
use crate::types::{LogNo, Now, Offset, PartitionId, Pos};

pub(crate) use jobs::Reads;
use jobs::Step;
use plan::{Span, memory_bytes, next_for_bytes, next_for_offset, refuse, refuse_damaged};
use times::Target;

const B: u64 = BLOCK as u64;

/// The purpose of a read job.
#[derive(Debug, Clone)]
pub(super) enum JobKind {
    Bytes(ReadRequest),
    /// Read-ahead for a sequential reader.
    Ahead(ReadRequest),
    /// Whole batches, also below the log start, for a rebuild of the producer table.
    Batches(ReadRequest),
    Cleaner(task::Job, ReadRequest),
    Time {
        token: u64,
        target: Target,
        limit: Offset,
    },
    /// Loads the indexes for leader epochs that are older than the epoch table.
    Epochs {
        token: u64,
        of: EpochOf,
    },
    /// Finds the file position of a truncation.
    Truncation {
        edge: BatchBoundary,
    },
}

impl JobKind {
    /// The request of a job whose result is batches.
    fn request(&self) -> Option<&ReadRequest> {
        match self {
            JobKind::Bytes(it) | JobKind::Ahead(it) | JobKind::Batches(it) | JobKind::Cleaner(_, it) => {
                Some(it)
            }
            JobKind::Time { .. } | JobKind::Epochs { .. } | JobKind::Truncation { .. } => None,
        }
    }
}

/// What a reader waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Blocked {
    Nothing,
    Listing,
    Index(Offset),
    File(Offset),
    Disk {
        segment: Offset,
        from: Pos,
        to: Pos,
    },
    /// Another job's disk read.
    Shared,
    Search,
    /// A turn with time for a read from the cache.
    Turn,
    /// The cleaner is replacing the segment.
    Swap,
}

/// How much to read.
#[derive(Debug, Clone, Copy)]
enum ReadSize {
    /// One interval.
    Interval,
    /// Whole intervals of about this many bytes.
    About(u64),
}

/// The offset and file position at which a log is truncated.
#[derive(Debug, Clone)]
pub(crate) struct TruncationPoint {
    pub(crate) base: Offset,
    pub(crate) segment: Offset,
    pub(crate) pos: Pos,
    /// Bytes of the block before the position.
    pub(crate) prefix: Vec<u8>,
}

impl TruncationPoint {
    /// One whose block needs no bytes from the disk.
    pub(super) fn bare(base: Offset, segment: Offset, pos: Pos) -> TruncationPoint {
        TruncationPoint {
            base,
            segment,
            pos,
            prefix: Vec::new(),
        }
    }
}

/// What a reader should do next.
enum Next {
    Wait(Blocked),
    Range { segment: Offset, from: Pos, to: Pos },
    JobResult(JobResult),
}

/// The result of a read job.
enum JobResult {
    Bytes(ReadBytes),
    Time(Option<(Offset, i64)>),
    Truncation(TruncationPoint),
    Epochs,
    Refused(ReadError),
}

impl JobResult {
    fn into_bytes(self) -> Option<Result<ReadBytes, ReadError>> {
        match self {
            JobResult::Bytes(bytes) => Some(Ok(bytes)),
            JobResult::Refused(error) => Some(Err(error)),
            JobResult::Time(_) | JobResult::Truncation(_) | JobResult::Epochs => None,
        }
    }
}

/// A truncation whose position is not known yet waits for the log's reads, so new ones could starve it.
fn is_locating_truncation(log: &Log) -> bool {
    matches!(log.state, LogState::Cutting { recorded: false, .. })
}

fn after_wait(error: Option<DiskError>) -> Step {
    error.map_or(Step::Advance, |error| Step::refuse(ReadError::Disk(error)))
}

impl Store {
    /// Reads the whole batches of `offsets` from memory: about `max_bytes`, and at least one. Returns `None` if the read
    /// has to wait or fails; [`Store::read`] then waits or reports the error.
    pub fn read_cached(
        &mut self,
        log: LogHandle,
        offsets: Range<Offset>,
        max_bytes: usize,
    ) -> Option<ReadBytes> {
        self.served(log).filter(|log| !is_locating_truncation(log))?;
        let log = self.log_mut(log.0)?;
        let span = Span {
            offset: offsets.start,
            limit: offsets.end,
            max_bytes,
        };
        match next_for_bytes(log, span, ReadSize::Interval) {
            Next::JobResult(JobResult::Bytes(bytes)) => Some(bytes),
            Next::Range { segment, from, .. } if !log.compaction.is_swapping(segment) => {
                let bytes = memory_bytes(log, segment, from, span)?;
                self.stats.memory_reads += 1;
                Some(bytes)
            }
            Next::JobResult(_) | Next::Range { .. } | Next::Wait(_) => None,
        }
    }

    /// Whether the index shows that a read at `offset` would have to take a batch of more than `max_bytes` from the disk.
    #[must_use]
    pub fn exceeds(&self, log: LogHandle, offset: Offset, max_bytes: usize) -> bool {
        let log = self.served(log).filter(|log| !log.has_losses());
        // All batches of an interval but its last fit into `INTERVAL_BYTES`.
        match log.map(|log| next_for_offset(log, offset, ReadSize::Interval)) {
            Some(Next::Range { from, to, .. }) => to.0 - from.0 > max_bytes as u64 + INTERVAL_BYTES,
            _ => false,
        }
    }

    /// Reads whole batches. [`StoreEvent::Read`] follows, immediately if the bytes are in memory.
    pub fn read(&mut self, now: Now, request: ReadRequest, out: &mut Outbox) {
        self.read_as(now, IoClass::Read, request, out);
    }

    /// Like [`Store::read`], in another class of the I/O scheduler.
    pub fn read_as(&mut self, now: Now, class: IoClass, request: ReadRequest, out: &mut Outbox) {
        let ReadRequest {
            token,
            partition,
            offset,
            limit,
            max_bytes,
        } = request;
        let handle = self.handle_of(partition);
        if let Some(bytes) = handle.and_then(|log| self.read_cached(log, offset..limit, max_bytes)) {
            return out.events.push(StoreEvent::Read {
                token,
                partition,
                result: Ok(bytes),
            });
        }
        let is_valid = |log: &Log| offset >= log.log_start && !is_locating_truncation(log);
        let no = self
            .find_no(partition)
            .filter(|no| self.log(*no).is_some_and(is_valid));
        if !no.is_some_and(|no| self.reads.take_over(no, &request)) {
            self.start_job(now, class, partition, JobKind::Bytes(request), out);
        }
    }

    /// Finds the first record below `limit` whose timestamp is at or after `timestamp`. The result is a
    /// [`StoreEvent::TimeFound`]. Compressed batches are searched in slices, by [`Store::turn_end`].
    pub fn offset_for_time(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        timestamp: i64,
        limit: Offset,
        out: &mut Outbox,
    ) {
        self.start_job(
            now,
            IoClass::Read,
            partition,
            JobKind::Time {
                token,
                target: Target::AtOrAfter(timestamp),
                limit,
            },
            out,
        );
    }

    /// Finds the first record with the largest timestamp below `limit`. The result is a [`StoreEvent::TimeFound`]. As
    /// in Kafka, the record may lie below the log start.
    pub fn offset_of_max_timestamp(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        limit: Offset,
        out: &mut Outbox,
    ) {
        let target = Target::Max {
            with_deleted: true,
            in_last_interval: None,
        };
        self.start_job(
            now,
            IoClass::Read,
            partition,
            JobKind::Time { token, target, limit },
            out,
        );
    }

    /// Loads the indexes for a lookup of epochs that the epoch table no longer holds. After [`StoreEvent::EpochsRead`],
    /// call [`Store::end_offset_for`] or [`Store::last_record_epoch`] again.
    pub fn read_epochs(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        of: EpochOf,
        out: &mut Outbox,
    ) {
        self.start_job(now, IoClass::Read, partition, JobKind::Epochs { token, of }, out);
    }

    /// Finds the file position of a truncation at `edge`.
    pub(crate) fn locate(&mut self, now: Now, no: LogNo, edge: BatchBoundary, out: &mut Outbox) {
        if let Some(partition) = self.log(no).map(|log| log.id) {
            self.start_job(now, IoClass::Read, partition, JobKind::Truncation { edge }, out);
        }
    }

    pub(super) fn start_job(
        &mut self,
        now: Now,
        class: IoClass,
        partition: PartitionId,
        kind: JobKind,
        out: &mut Outbox,
    ) {
        self.io.set_time(now.mono);
        let Some(no) = self.find_no(partition) else {
            let unknown = JobResult::Refused(ReadError::UnknownPartition(partition));
            return self.deliver_read(now, (LogNo(u32::MAX), partition), &kind, unknown, out);
        };
        let is_truncation = matches!(kind, JobKind::Truncation { .. });
        if self.reads.is_full() || (!is_truncation && self.log(no).is_some_and(is_locating_truncation)) {
            return self.deliver_read(
                now,
                (no, partition),
                &kind,
                JobResult::Refused(ReadError::Busy),
                out,
            );
        }
        let id = self.reads.add(no, partition, class, kind);
        self.drive_read(now, no, id, Step::Advance, out);
    }

    /// Carries out a job's steps until it waits or ends.
    fn drive_read(&mut self, now: Now, no: LogNo, id: u64, mut step: Step, out: &mut Outbox) {
        loop {
            match step {
                Step::Advance => {}
                Step::DropIndex(segment) => {
                    self.files().drop_index(no, segment);
                }
                Step::NoteDamage(damage) => {
                    self.note_damage(now, no, damage);
                }
                Step::Idle => return,
                Step::Start(blocked) => return self.start_prerequisite(no, id, blocked, out),
                Step::Read(class, segment, op) => {
                    let pending = Pending::Read {
                        read: id,
                        log: no,
                        segment,
                    };
                    return self.schedule(class, pending, op, out);
                }
                Step::Finish(result) => {
                    if let Some((partition, kind)) = self.reads.remove(id) {
                        self.deliver_read(now, (no, partition), &kind, result, out);
                    }
                    return;
                }
            }
            let log = self.logs[no.0 as usize].as_deref_mut();
            step = self.reads.advance(id, log, &mut self.stats);
        }
    }

    /// Starts the operation that a blocked job waits for.
    fn start_prerequisite(&mut self, no: LogNo, id: u64, blocked: Blocked, out: &mut Outbox) {
        match blocked {
            Blocked::Listing => self.files().list_segments(no, out),
            Blocked::Index(base) => {
                let wants_summary = self.reads.is_by_time(id);
                if self.indexes.admit(&self.logs, (no, base)) {
                    self.files().load_index_or_summary(no, base, wants_summary, out);
                }
            }
            Blocked::File(base) => {
                let closed = self
                    .log(no)
                    .and_then(|l| l.segment(base))
                    .is_some_and(|s| s.file == FileState::Closed);
                if closed {
                    self.files().open_segment(no, base, false, out);
                }
            }
            Blocked::Nothing
            | Blocked::Disk { .. }
            | Blocked::Shared
            | Blocked::Search
            | Blocked::Turn
            | Blocked::Swap => {}
        }
    }

    /// Handles the completion of a job's disk read.
    pub(crate) fn read_done(
        &mut self,
        now: Now,
        id: u64,
        no: LogNo,
        segment: Offset,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        if let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(segment)) {
            segment.readers = segment.readers.saturating_sub(1);
        }
        if let Ok(Done::Read(bytes)) = &result {
            self.write_back.on_cache_miss(bytes.len());
        }
        let log = self.logs[no.0 as usize].as_deref();
        let (step, waiters) = self.reads.disk_read_done(id, log, result, &mut self.stats);
        self.drive_read(now, no, id, step, out);
        for id in waiters {
            if self.reads.awaits_shared_read(id) {
                self.drive_read(now, no, id, Step::Advance, out);
            }
        }
    }

    /// Does one turn's slice of the searches and of the cached reads, and starts read-ahead. That waits for the end of the turn, so that a read's
    /// result comes without disk operations: a caller that only reads need not submit any once it has the result.
    pub(crate) fn pump_reads(&mut self, now: Now, out: &mut Outbox) {
        if !self.reads.has_deferred_work() {
            return;
        }
        let mut turn = Turn::new();
        while let Some((no, id, step)) = self.reads.search(&mut turn, &self.logs) {
            self.drive_read(now, no, id, step, out);
        }
        while let Some((no, id)) = self.reads.next_cached() {
            self.drive_read(now, no, id, Step::Advance, out);
        }
        self.reads.end_turn();
        while let Some((no, class, request)) = self.reads.next_read_ahead() {
            if !(self.io.is_contended() && self.io.is_queued(class))
                && self.log(no).is_some_and(|log| log.state == LogState::Open)
            {
                self.start_job(now, class, request.partition, JobKind::Ahead(request), out);
            }
        }
    }

    fn deliver_read(
        &mut self,
        now: Now,
        (no, partition): (LogNo, PartitionId),
        kind: &JobKind,
        outcome: JobResult,
        out: &mut Outbox,
    ) {
        match kind {
            JobKind::Bytes(request) => {
                let Some(result) = outcome.into_bytes() else {
                    return;
                };
                out.events.push(StoreEvent::Read {
                    token: request.token,
                    partition,
                    result,
                });
                self.advance_truncation(now, no, out);
            }
            JobKind::Ahead(_) => self.advance_truncation(now, no, out),
            JobKind::Batches(_) => {
                let Some(result) = outcome.into_bytes() else {
                    return;
                };
                self.rebuild_read_done(now, no, result, out);
            }
            JobKind::Cleaner(reader, _) => {
                let Some(result) = outcome.into_bytes() else {
                    return;
                };
                self.cleaner.read_completed(*reader, result);
                self.advance_truncation(now, no, out);
            }
            JobKind::Time { token, .. } => {
                let result = match outcome {
                    JobResult::Time(found) => Ok(found),
                    JobResult::Refused(error) => Err(error),
                    JobResult::Bytes(_) | JobResult::Truncation(_) | JobResult::Epochs => return,
                };
                out.events.push(StoreEvent::TimeFound {
                    token: *token,
                    partition,
                    result,
                });
                self.advance_truncation(now, no, out);
            }
            JobKind::Epochs { token, .. } => {
                let result = match outcome {
                    JobResult::Epochs => Ok(()),
                    JobResult::Refused(error) => Err(error),
                    JobResult::Bytes(_) | JobResult::Time(_) | JobResult::Truncation(_) => return,
                };
                out.events.push(StoreEvent::EpochsRead {
                    token: *token,
                    partition,
                    result,
                });
                self.advance_truncation(now, no, out);
            }
            JobKind::Truncation { edge } => {
                let result = match outcome {
                    JobResult::Truncation(place) => Ok(place),
                    JobResult::Refused(error) => Err(error),
                    JobResult::Bytes(_) | JobResult::Time(_) | JobResult::Epochs => return,
                };
                self.truncation_located(now, no, *edge, result, out);
            }
        }
    }

    // Resuming and failing blocked jobs.

    /// Fails every read job of a log with `error`.
    pub(crate) fn fail_reads(&mut self, now: Now, no: LogNo, error: &ReadError, out: &mut Outbox) {
        self.reads.forget_read_ahead(no);
        for id in self.reads.of_log(no, |_| true) {
            self.drive_read(now, no, id, Step::refuse(error.clone()), out);
        }
    }

    /// Replans a log's waiting jobs after segments were truncated, replaced or removed. Disk reads and searches in
    /// flight detect the change when they complete.
    pub(crate) fn replan_reads(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        self.reads.forget_read_ahead(no);
        for id in self
            .reads
            .of_log(no, |b| !matches!(b, Blocked::Disk { .. } | Blocked::Search))
        {
            self.drive_read(now, no, id, Step::Advance, out);
        }
    }

    /// Resumes the jobs that waited for a segment's file or index, or fails them with `error`.
    pub(crate) fn resume_reads(
        &mut self,
        now: Now,
        no: LogNo,
        base: Offset,
        error: Option<DiskError>,
        out: &mut Outbox,
    ) {
        for id in self
            .reads
            .of_log(no, |b| b == Blocked::File(base) || b == Blocked::Index(base))
        {
            self.drive_read(now, no, id, after_wait(error), out);
        }
    }

    /// Resumes the jobs that waited for a directory listing, or fails them with `error`.
    pub(crate) fn resume_listing_reads(
        &mut self,
        now: Now,
        no: LogNo,
        error: Option<DiskError>,
        out: &mut Outbox,
    ) {
        for id in self.reads.of_log(no, |b| b == Blocked::Listing) {
            self.drive_read(now, no, id, after_wait(error), out);
        }
    }
}
