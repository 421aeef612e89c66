//! Reads, and lookups by offset, timestamp and leader epoch. Bytes come from memory if possible, otherwise from large
//! direct reads that are fully verified before they are served.
//!
//! Each read is a level-triggered job: after every wait it plans its next step from scratch, because offsets and
//! segments may have changed. Bytes that fail verification are recorded as damage at exactly their offsets. They are
//! never served, and never cause a truncation (`docs/internals/storage.md`).

mod ahead;
mod plan;
mod search;
mod times;

use std::collections::{BTreeMap, VecDeque};
use std::task::Poll;

use foldhash::HashMap;
use smallvec::SmallVec;

use crate::error::ReadError;
use crate::formats::batch::scheduler::{Budget, Scan, Scheduler, Turn};
use crate::formats::epochs::EpochOf;
use crate::io::buf::BufSlice;
use crate::io::scheduler::IoClass;
use crate::io::{DiskError, DiskOp, Done};
use crate::limits::BLOCK;
use crate::partition::checks::{Checked, check_bytes};
use crate::partition::log::LogState;
use crate::partition::requests::{ReadBytes, ReadRequest};
use crate::partition::segment::{FileState, SegmentState};
use crate::partition::task;
use crate::store::truncate::BatchBoundary;
use crate::store::{Outbox, Pending, Store, StoreEvent};
use crate::types::LogNo;
use crate::types::{Now, Offset, PartitionId, Pos};

use plan::{
    copy_range, disk_bytes, in_tail, memory_bytes, next_for_bytes, next_for_epochs, next_for_offset,
    not_found, refuse, refuse_damaged, truncation_point,
};
use search::{Hit, Search};
use times::{Target, next_for_time};

const B: u64 = BLOCK as u64;
/// Limit on concurrent read jobs; further ones fail as busy.
const MAX_JOBS: usize = 16_384;
/// Compressed bytes that may wait to be searched; further lookups are refused as busy.
const MAX_SEARCH_BYTES: usize = 128 << 20;
/// Minimum size of a disk read, so that a sequential reader's next fetch also finds whole intervals.
const READ_AHEAD: u64 = 256 << 10;
/// Maximum size of a disk read, unless a single interval is larger.
const MAX_READ: u64 = 4 << 20;

/// Files of sealed segments that stay open for further reads. Small in unit tests, so that they reach the limit.
pub(crate) const MAX_OPEN_SEALED: usize = if cfg!(test) { 3 } else { 256 };

/// The purpose of a read job.
#[derive(Debug, Clone)]
enum JobKind {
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
    Search,
    /// The cleaner is replacing the segment.
    Swap,
}

#[derive(Debug)]
struct Job {
    log: LogNo,
    partition: PartitionId,
    class: IoClass,
    kind: JobKind,
    blocked: Blocked,
    /// For a lookup by time: segments below this one were searched.
    searched: Offset,
    /// The index was dropped once because it disagreed with good batches.
    reindexed: bool,
    /// A read failed, so the job now reads one interval at a time. A bad sector then affects only its own interval.
    narrow: bool,
    /// For a truncation: the bytes of the first block that precede the requested range.
    lead: Vec<u8>,
}

impl Job {
    /// Returns the read size for a request of `bytes`.
    fn wanted(&self, bytes: usize) -> ReadSize {
        if self.narrow {
            ReadSize::Interval
        } else {
            ReadSize::About((bytes as u64).clamp(READ_AHEAD, MAX_READ))
        }
    }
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

/// Readers of a shard.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    next: u64,
    jobs: HashMap<u64, Job>,
    by_log: HashMap<LogNo, SmallVec<[u64; 2]>>,
    /// Sealed segments whose files are open, in the order of opening.
    open_sealed: VecDeque<(LogNo, Offset)>,
    searches: Scheduler<Search>,
    ahead: ahead::ReadAhead,
    /// The last requests of sequential readers, for which read-ahead starts at the end of the turn.
    due_ahead: BTreeMap<LogNo, (IoClass, ReadRequest)>,
}

impl Reads {
    /// Due immediately while compressed batches are being searched.
    pub(crate) fn next_wake(&self) -> Option<u64> {
        (!self.searches.is_idle()).then_some(0)
    }

    /// Whether this log has a read job, including one that locates a truncation.
    pub(crate) fn is_reading(&self, no: LogNo) -> bool {
        self.by_log.contains_key(&no)
    }

    /// Records that a sealed segment's file was closed.
    pub(crate) fn note_closed(&mut self, no: LogNo, base: Offset) {
        self.open_sealed.retain(|open| *open != (no, base));
    }

    fn of_log(&self, no: LogNo, wanted: impl Fn(Blocked) -> bool) -> Vec<u64> {
        let ids = self.by_log.get(&no).map_or(&[][..], SmallVec::as_slice);
        ids.iter()
            .copied()
            .filter(|id| wanted(self.jobs[id].blocked))
            .collect()
    }

    /// Whether a read or a read-ahead is under way for this offset.
    fn is_reading_at(&self, no: LogNo, offset: Offset) -> bool {
        let is_it = |id| matches!(&self.jobs[id].kind, JobKind::Bytes(it) | JobKind::Ahead(it) if it.offset == offset);
        self.by_log.get(&no).is_some_and(|ids| ids.iter().any(is_it))
    }

    /// The read-ahead that is under way for this offset.
    fn ahead_at(&mut self, no: LogNo, offset: Offset) -> Option<&mut Job> {
        let is_it =
            |id: &&u64| matches!(&self.jobs[id].kind, JobKind::Ahead(request) if request.offset == offset);
        let id = self.by_log.get(&no)?.iter().find(is_it)?;
        self.jobs.get_mut(id)
    }

    fn add(&mut self, job: Job) -> u64 {
        self.next += 1;
        self.by_log.entry(job.log).or_default().push(self.next);
        self.jobs.insert(self.next, job);
        self.next
    }

    fn remove(&mut self, id: u64) -> Option<Job> {
        let job = self.jobs.remove(&id)?;
        if let Some(ids) = self.by_log.get_mut(&job.log) {
            ids.retain(|other| *other != id);
            if ids.is_empty() {
                self.by_log.remove(&job.log);
            }
        }
        Some(job)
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

impl Store {
    /// Reads whole batches. [`StoreEvent::Read`] follows, immediately if the bytes are in memory.
    pub fn read(&mut self, now: Now, request: ReadRequest, out: &mut Outbox) {
        self.read_as(now, IoClass::Read, request, out);
    }

    /// Like [`Store::read`], in another class of the I/O scheduler.
    pub fn read_as(&mut self, now: Now, class: IoClass, request: ReadRequest, out: &mut Outbox) {
        let no = self
            .find_no(request.partition)
            .filter(|no| self.reads.is_reading(*no) && !self.is_locating_truncation(*no));
        let is_valid = |no: &LogNo| self.log(*no).is_some_and(|log| request.offset >= log.log_start);
        match no
            .filter(is_valid)
            .and_then(|no| self.reads.ahead_at(no, request.offset))
        {
            Some(job) => job.kind = JobKind::Bytes(request),
            None => self.start_job_as(now, class, request.partition, JobKind::Bytes(request), out),
        }
    }

    /// Finishes a job whose bytes came from disk, and schedules read-ahead for a sequential reader.
    fn finish_and_read_ahead(&mut self, now: Now, job: &Job, outcome: JobResult, out: &mut Outbox) {
        let budget = (self.cfg.memory_bytes / 24) as usize;
        let ahead = &mut self.reads.ahead;
        let goes_on = match (&job.kind, &outcome) {
            (_, JobResult::Bytes(read)) if read.batches.is_empty() => None,
            (JobKind::Bytes(request), JobResult::Bytes(read)) => ahead
                .served(
                    job.log,
                    request.offset..read.next,
                    budget / read.batches[0].len().max(READ_AHEAD as usize),
                )
                .then_some(request),
            (JobKind::Ahead(request), JobResult::Bytes(read)) => ahead
                .keep(
                    job.log,
                    request.offset..read.next,
                    read.batches[0].clone(),
                    budget,
                )
                .then_some(request),
            _ => None,
        };
        self.finish_job(now, job, outcome, out);
        if let Some(request) = goes_on.filter(|request| request.max_bytes.min(MAX_READ as usize) <= budget) {
            self.reads.due_ahead.insert(job.log, (job.class, request.clone()));
        }
    }

    /// Starts the read-ahead that is due. It waits for the end of the turn, so that a read's result comes without disk
    /// operations: a caller that only reads need not submit any once it has the result.
    pub(crate) fn pump_read_ahead(&mut self, now: Now, out: &mut Outbox) {
        while let Some((no, (class, request))) = self.reads.due_ahead.pop_first() {
            if !(self.io.is_contended() && self.io.is_queued(class))
                && self.log(no).is_some_and(|log| log.state == LogState::Open)
                && let Some(offset) = self.reads.ahead.wanted(no)
                && !self.reads.is_reading_at(no, offset)
            {
                let kind = JobKind::Ahead(ReadRequest { offset, ..request });
                self.start_job_as(now, class, request.partition, kind, out);
            }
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
        self.start_job(now, partition, JobKind::Time { token, target, limit }, out);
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
        self.start_job(now, partition, JobKind::Epochs { token, of }, out);
    }

    /// Reads batches, also below the log start, and delivers them to the rebuild of the producer table.
    pub(crate) fn read_for_rebuild(&mut self, now: Now, request: ReadRequest, out: &mut Outbox) {
        let partition = request.partition;
        self.start_job(now, partition, JobKind::Batches(request), out);
    }

    pub(crate) fn read_for_cleaner(
        &mut self,
        now: Now,
        job: task::Job,
        request: ReadRequest,
        out: &mut Outbox,
    ) {
        self.start_job_as(
            now,
            IoClass::Compaction,
            request.partition,
            JobKind::Cleaner(job, request),
            out,
        );
    }

    /// Finds the file position of a truncation at `edge`.
    pub(crate) fn locate(&mut self, now: Now, no: LogNo, edge: BatchBoundary, out: &mut Outbox) {
        if let Some(partition) = self.log(no).map(|log| log.id) {
            self.start_job(now, partition, JobKind::Truncation { edge }, out);
        }
    }

    fn start_job(&mut self, now: Now, partition: PartitionId, kind: JobKind, out: &mut Outbox) {
        self.start_job_as(now, IoClass::Read, partition, kind, out);
    }

    fn start_job_as(
        &mut self,
        now: Now,
        class: IoClass,
        partition: PartitionId,
        kind: JobKind,
        out: &mut Outbox,
    ) {
        self.io.set_time(now.mono);
        let no = self.find_no(partition);
        let refused = match no {
            None => Some(ReadError::UnknownPartition(partition)),
            Some(_) if self.reads.jobs.len() >= MAX_JOBS => Some(ReadError::Busy),
            // A truncation waits for existing reads, so new ones could starve it.
            Some(no) if !matches!(kind, JobKind::Truncation { .. }) && self.is_locating_truncation(no) => {
                Some(ReadError::Busy)
            }
            Some(_) => None,
        };
        let log = no.unwrap_or(LogNo(u32::MAX));
        let job = Job {
            log,
            partition,
            class,
            kind,
            blocked: Blocked::Nothing,
            searched: Offset(0),
            reindexed: false,
            narrow: false,
            lead: Vec::new(),
        };
        match refused {
            Some(error) => self.finish_job(now, &job, JobResult::Refused(error), out),
            None => {
                let id = self.reads.add(job);
                self.advance_read(now, id, out);
            }
        }
    }

    fn advance_read(&mut self, now: Now, id: u64, out: &mut Outbox) {
        loop {
            let Some(job) = self.reads.jobs.get(&id) else {
                return;
            };
            let no = job.log;
            match self.next_step(job) {
                Next::JobResult(outcome) => {
                    let Some(job) = self.reads.remove(id) else { return };
                    self.finish_job(now, &job, outcome, out);
                    return;
                }
                Next::Wait(blocked) => {
                    self.set_blocked(id, blocked);
                    self.start_prerequisite(no, blocked, out);
                    return;
                }
                Next::Range { segment, from, to } => {
                    if !self.serve_range(now, id, segment, from, to, out) {
                        return;
                    }
                }
            }
        }
    }

    /// Whether the log has a truncation whose position is not known yet.
    fn is_locating_truncation(&self, no: LogNo) -> bool {
        let state = self.log(no).map(|log| log.state);
        matches!(state, Some(LogState::Cutting { recorded: false, .. }))
    }

    fn set_blocked(&mut self, id: u64, blocked: Blocked) {
        if let Some(job) = self.reads.jobs.get_mut(&id) {
            job.blocked = blocked;
        }
    }

    /// Starts the operation that a blocked job waits for.
    fn start_prerequisite(&mut self, no: LogNo, blocked: Blocked, out: &mut Outbox) {
        match blocked {
            Blocked::Listing => self.list_segments(no, out),
            Blocked::Index(base) => self.load_index(no, base, out),
            Blocked::File(base) => {
                let closed = self
                    .log(no)
                    .and_then(|l| l.segment(base))
                    .is_some_and(|s| s.file == FileState::Closed);
                if closed {
                    self.open_segment(no, base, false, out);
                }
            }
            Blocked::Nothing | Blocked::Disk { .. } | Blocked::Search | Blocked::Swap => {}
        }
    }

    fn next_step(&self, job: &Job) -> Next {
        let Some(log) = self.log(job.log) else {
            return Next::JobResult(JobResult::Refused(ReadError::UnknownPartition(job.partition)));
        };
        let next = match &job.kind {
            // The log start may pass the cleaner, which reads a segment to its end.
            JobKind::Cleaner(_, request)
                if (log.segments[0].base..log.log_start).contains(&request.offset) =>
            {
                next_for_offset(log, request.offset, job.wanted(request.max_bytes))
            }
            JobKind::Bytes(request) | JobKind::Ahead(request) | JobKind::Cleaner(_, request) => {
                next_for_bytes(log, request, job.wanted(request.max_bytes))
            }
            JobKind::Batches(request) => match log.given_up_at(request.offset) {
                Some(range) => refuse(ReadError::Damaged {
                    from: Offset(range.offsets.start),
                    to: Offset(range.offsets.end),
                }),
                None => next_for_offset(log, request.offset, job.wanted(request.max_bytes)),
            },
            JobKind::Time { target, limit, .. } => next_for_time(log, job.searched, *target, *limit),
            JobKind::Epochs { of, .. } => next_for_epochs(log, *of),
            JobKind::Truncation { edge } => next_for_offset(log, edge.offset(), job.wanted(1)),
        };
        match next {
            Next::Range { segment, .. } | Next::Wait(Blocked::Index(segment))
                if log.compaction.is_swapping(segment) =>
            {
                Next::Wait(Blocked::Swap)
            }
            next => next,
        }
    }

    /// Serves a range from memory, or starts a disk read for it. Returns whether to advance the job again immediately.
    fn serve_range(
        &mut self,
        now: Now,
        id: u64,
        segment: Offset,
        from: Pos,
        to: Pos,
        out: &mut Outbox,
    ) -> bool {
        let Some(job) = self.reads.jobs.get(&id) else {
            return false;
        };
        let (no, class) = (job.log, job.class);
        let Some(log) = self.log(no) else { return false };
        let Some(in_segment) = log.segment(segment) else {
            return false;
        };
        if from >= in_segment.tail.start() {
            self.stats.memory_reads += 1;
            let Some(job) = self.reads.jobs.get(&id) else {
                return false;
            };
            let Some(log) = self.log(no) else { return false };
            let outcome = match &job.kind {
                JobKind::Bytes(request)
                | JobKind::Ahead(request)
                | JobKind::Batches(request)
                | JobKind::Cleaner(_, request) => match memory_bytes(log, segment, from, request) {
                    Some(bytes) => JobResult::Bytes(bytes),
                    None if !job.reindexed => return self.reindex(id, no, segment),
                    None => JobResult::Refused(not_found(log, segment, request.offset)),
                },
                _ => {
                    let bytes = copy_range(in_tail(log, segment), from, to);
                    return self.bytes_arrived(now, id, segment, from, &bytes, out);
                }
            };
            let Some(job) = self.reads.remove(id) else {
                return false;
            };
            self.finish_job(now, &job, outcome, out);
            return false;
        }
        if let JobKind::Bytes(request) = &job.kind
            && let Some(bytes) = self.reads.ahead.get(no, request.offset)
        {
            let outcome = disk_bytes(log, request, bytes);
            if let Some(job) = self.reads.remove(id) {
                self.finish_and_read_ahead(now, &job, outcome, out);
            }
            return false;
        }
        let FileState::Open(file) = in_segment.file else {
            self.set_blocked(id, Blocked::File(segment));
            self.start_prerequisite(no, Blocked::File(segment), out);
            return false;
        };
        let start = from.floor(B);
        let end = to.ceil(B).min(in_segment.tail.start().ceil(B));
        self.set_blocked(id, Blocked::Disk { segment, from, to });
        if let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(segment)) {
            segment.readers += 1;
        }

        self.schedule(
            class,
            Pending::Read {
                read: id,
                log: no,
                segment,
            },
            DiskOp::Read {
                file,
                pos: start.0,
                len: (end.0 - start.0) as usize,
            },
            out,
        );
        false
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
        let Some(job) = self.reads.jobs.get_mut(&id) else {
            return;
        };
        let Blocked::Disk { from, to, .. } = std::mem::replace(&mut job.blocked, Blocked::Nothing) else {
            return;
        };
        let bytes = match result {
            Ok(Done::Read(bytes)) => bytes,
            Ok(_) => return,
            Err(DiskError::Io(_)) if !std::mem::replace(&mut job.narrow, true) => {
                self.advance_read(now, id, out);
                return;
            }
            Err(error) => {
                let Some(job) = self.reads.remove(id) else { return };
                self.finish_job(now, &job, JobResult::Refused(ReadError::Disk(error)), out);
                return;
            }
        };
        if matches!(job.kind, JobKind::Truncation { .. }) {
            let lead = (from.0 - from.floor(B).0) as usize;
            job.lead = bytes.get(..lead).unwrap_or_default().to_vec();
        }
        self.stats.disk_reads += 1;
        self.stats.read_bytes += bytes.len() as u64;
        let in_segment = self.log(no).and_then(|log| log.segment(segment));
        let Some(bytes) = in_segment.and_then(|segment| segment.complete_range(from, to, &bytes)) else {
            // The segment changed meanwhile: start over.
            self.advance_read(now, id, out);
            return;
        };
        if self.bytes_arrived(now, id, segment, from, &bytes, out) {
            self.advance_read(now, id, out);
        }
    }

    /// Verifies the bytes and finishes the job with them. Returns whether to advance the job again instead.
    fn bytes_arrived(
        &mut self,
        now: Now,
        id: u64,
        segment: Offset,
        from: Pos,
        bytes: &BufSlice,
        out: &mut Outbox,
    ) -> bool {
        let Some(job) = self.reads.jobs.get(&id) else {
            return false;
        };
        let (no, reindexed) = (job.log, job.reindexed);
        let Some(log) = self.log(no) else { return false };
        let good = match check_bytes(log, segment, from, bytes) {
            Checked::Good(len) => len,
            // An index from before a truncation can make valid bytes look corrupt, so rescan the segment first.
            Checked::StaleIndex | Checked::Bad(_) if !reindexed => return self.reindex(id, no, segment),
            Checked::StaleIndex => bytes.len(),
            Checked::Bad(damage) => {
                // Damage below the log start is not remembered, so the lookup would run into it again.
                if let Some(JobKind::Time {
                    target: Target::Max { with_deleted, .. },
                    ..
                }) = self.reads.jobs.get_mut(&id).map(|job| &mut job.kind)
                {
                    *with_deleted = false;
                }
                self.note_damage(now, no, damage);
                return true;
            }
        };
        let Some(job) = self.reads.jobs.get_mut(&id) else {
            return false;
        };
        let Some(log) = self.logs.get(no.0 as usize).and_then(|l| l.as_deref()) else {
            return false;
        };
        let bytes = bytes.slice(0..good);
        let outcome = match &mut job.kind {
            JobKind::Bytes(request)
            | JobKind::Ahead(request)
            | JobKind::Batches(request)
            | JobKind::Cleaner(_, request) => disk_bytes(log, request, &bytes),
            JobKind::Truncation { edge } => truncation_point(log, segment, from, *edge, &bytes, &job.lead),
            // Answered from indexes: no bytes are read for it.
            JobKind::Epochs { .. } => JobResult::Epochs,
            JobKind::Time { target, limit, .. } => match target.resolve(log, *limit) {
                Ok((first, timestamp)) => {
                    return self.start_search(now, Search::new(id, bytes, first, timestamp), out);
                }
                Err(next) => {
                    if matches!(next, Next::Range { segment: base, from: pos, .. } if (base, pos) == (segment, from))
                    {
                        target.read_last_interval(&bytes, *limit);
                    }
                    return true;
                }
            },
        };
        let Some(job) = self.reads.remove(id) else {
            return false;
        };
        self.finish_and_read_ahead(now, &job, outcome, out);
        false
    }

    /// Searches uncompressed batches immediately and queues the rest. Returns whether to advance the job again.
    fn start_search(&mut self, now: Now, mut search: Search, out: &mut Outbox) -> bool {
        if let Poll::Ready(hit) = search.advance(&mut Budget(0)) {
            return self.search_done(now, &search, hit, out);
        }
        if self.reads.searches.bytes() < MAX_SEARCH_BYTES {
            self.set_blocked(search.job(), Blocked::Search);
            self.reads.searches.push(search);
        } else if let Some(job) = self.reads.remove(search.job()) {
            self.finish_job(now, &job, JobResult::Refused(ReadError::Busy), out);
        }
        false
    }

    /// Does one turn's slice of the searches in compressed batches.
    pub(crate) fn pump_searches(&mut self, now: Now, out: &mut Outbox) {
        let mut turn = Turn::new();
        while let Some((search, hit)) = self.reads.searches.run(&mut turn) {
            self.set_blocked(search.job(), Blocked::Nothing);
            if self.search_done(now, &search, hit, out) {
                self.advance_read(now, search.job(), out);
            }
        }
    }

    /// Finishes a lookup with its hit. Returns whether to advance the job again instead.
    fn search_done(&mut self, now: Now, search: &Search, hit: Hit, out: &mut Outbox) -> bool {
        let Some(job) = self.reads.jobs.get_mut(&search.job()) else {
            return false;
        };
        let JobKind::Time { target, limit, .. } = job.kind else {
            return false;
        };
        let Some((offset, _)) = hit else {
            job.searched = search.searched().max(job.searched.plus(1));
            return true;
        };
        let no = job.log;
        // The log start may have passed the hit while the search was paused.
        if matches!(target, Target::AtOrAfter(_)) && self.log(no).is_some_and(|log| offset < log.log_start) {
            return true;
        }
        if let Some(job) = self.reads.remove(search.job()) {
            self.finish_job(now, &job, JobResult::Time(hit.filter(|_| offset < limit)), out);
        }
        false
    }

    /// Discards an index that disagrees with the segment, at most once per job. Returns true: the job must be advanced
    /// again.
    fn reindex(&mut self, id: u64, no: LogNo, segment: Offset) -> bool {
        self.drop_index(no, segment);
        if let Some(job) = self.reads.jobs.get_mut(&id) {
            job.reindexed = true;
        }
        true
    }

    fn finish_job(&mut self, now: Now, job: &Job, outcome: JobResult, out: &mut Outbox) {
        let partition = job.partition;
        match &job.kind {
            JobKind::Bytes(request) => {
                let Some(result) = outcome.into_bytes() else {
                    return;
                };
                out.events.push(StoreEvent::Read {
                    token: request.token,
                    partition,
                    result,
                });
                self.advance_truncation(now, job.log, out);
            }
            JobKind::Ahead(_) => self.advance_truncation(now, job.log, out),
            JobKind::Batches(_) => {
                let Some(result) = outcome.into_bytes() else {
                    return;
                };
                self.rebuild_read_done(now, job.log, result, out);
            }
            JobKind::Cleaner(reader, _) => {
                let Some(result) = outcome.into_bytes() else {
                    return;
                };
                self.cleaner.read_completed(*reader, result);
                self.advance_truncation(now, job.log, out);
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
                self.advance_truncation(now, job.log, out);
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
                self.advance_truncation(now, job.log, out);
            }
            JobKind::Truncation { edge } => {
                let result = match outcome {
                    JobResult::Truncation(place) => Ok(place),
                    JobResult::Refused(error) => Err(error),
                    JobResult::Bytes(_) | JobResult::Time(_) | JobResult::Epochs => return,
                };
                self.truncation_located(now, job.log, *edge, result, out);
            }
        }
    }

    /// Registers a sealed segment's open file, and closes the oldest ones beyond the limit.
    pub(crate) fn note_sealed_open(&mut self, no: LogNo, base: Offset, out: &mut Outbox) {
        self.reads.open_sealed.push_back((no, base));
        for _ in MAX_OPEN_SEALED..self.reads.open_sealed.len() {
            let Some((no, base)) = self.reads.open_sealed.pop_front() else {
                return;
            };
            let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) else {
                continue;
            };
            let FileState::Open(file) = segment.file else {
                continue;
            };
            if segment.state() != SegmentState::Sealed {
                continue;
            }
            if segment.readers > 0 || segment.is_loading() {
                self.reads.open_sealed.push_back((no, base));
            } else {
                segment.file = FileState::Closed;
                self.close_file(file, out);
            }
        }
    }

    // Resuming and failing blocked jobs.

    /// Resumes the jobs that waited for a segment's file or index.
    pub(crate) fn resume_reads(&mut self, now: Now, no: LogNo, base: Offset, out: &mut Outbox) {
        for id in self
            .reads
            .of_log(no, |b| b == Blocked::File(base) || b == Blocked::Index(base))
        {
            self.set_blocked(id, Blocked::Nothing);
            self.advance_read(now, id, out);
        }
    }

    /// Fails the jobs that waited for a segment's file or index.
    pub(crate) fn reads_of_segment_failed(
        &mut self,
        now: Now,
        no: LogNo,
        base: Offset,
        error: DiskError,
        out: &mut Outbox,
    ) {
        for id in self
            .reads
            .of_log(no, |b| b == Blocked::File(base) || b == Blocked::Index(base))
        {
            let Some(job) = self.reads.remove(id) else {
                continue;
            };
            self.finish_job(now, &job, JobResult::Refused(ReadError::Disk(error)), out);
        }
    }

    /// Fails every read job of a log with `error`.
    pub(crate) fn fail_reads(&mut self, now: Now, no: LogNo, error: &ReadError, out: &mut Outbox) {
        self.reads.ahead.forget(no);
        for id in self.reads.of_log(no, |_| true) {
            let Some(job) = self.reads.remove(id) else {
                continue;
            };
            self.finish_job(now, &job, JobResult::Refused(error.clone()), out);
        }
    }

    /// Replans a log's waiting jobs after segments were truncated, replaced or removed. Disk reads and searches in
    /// flight detect the change when they complete.
    pub(crate) fn replan_reads(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        self.reads.ahead.forget(no);
        for id in self
            .reads
            .of_log(no, |b| !matches!(b, Blocked::Disk { .. } | Blocked::Search))
        {
            self.set_blocked(id, Blocked::Nothing);
            self.advance_read(now, id, out);
        }
    }

    /// Fails the jobs that waited for a directory listing.
    pub(crate) fn listing_failed(&mut self, now: Now, no: LogNo, error: DiskError, out: &mut Outbox) {
        for id in self.reads.of_log(no, |b| b == Blocked::Listing) {
            let Some(job) = self.reads.remove(id) else {
                continue;
            };
            self.finish_job(now, &job, JobResult::Refused(ReadError::Disk(error)), out);
        }
    }

    /// Resumes the jobs that waited for a directory listing.
    pub(crate) fn resume_listing_reads(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        for id in self.reads.of_log(no, |b| b == Blocked::Listing) {
            self.set_blocked(id, Blocked::Nothing);
            self.advance_read(now, id, out);
        }
    }
}
