//! The reads that have to wait. Each is a level-triggered job: after every wait it plans its next step from scratch,
//! because offsets and segments may have changed. The store carries out the [`Step`]s.

use std::collections::BTreeMap;
use std::ops::Range;
use std::task::Poll;

use foldhash::HashMap;
use smallvec::SmallVec;

use super::ahead::ReadAhead;
use super::cached::CachedReads;
use super::plan::{
    Span, cached_bytes, copy_range, disk_bytes, memory_bytes, next_for_bytes, next_for_epochs,
    next_for_offset, not_found, range_end, refuse, truncation_point,
};
use super::search::{Hit, Search};
use super::shared::{SharedReads, Start};
use super::times::{Target, next_for_time};
use super::{B, Blocked, JobKind, JobResult, Next, ReadSize};
use crate::error::ReadError;
use crate::formats::batch::scheduler::{Scan, Scheduler, Turn, WorkBytes};
use crate::formats::index::INTERVAL_BYTES;
use crate::io::buf::BufSlice;
use crate::io::scheduler::IoClass;
use crate::io::{DiskError, DiskOp, Done};
use crate::partition::checks::{Checked, check_bytes};
use crate::partition::damage::Damage;
use crate::partition::log::Log;
use crate::partition::requests::{ReadBytes, ReadRequest};
use crate::partition::segment::{CacheKey, FileState, IndexState};
use crate::stats::StoreStats;
use crate::types::{LogNo, Offset, PartitionId, Pos};

/// Limit on concurrent read jobs; further ones fail as busy.
const MAX_JOBS: usize = 16_384;
/// Compressed bytes that may wait to be searched; further lookups are refused as busy.
const MAX_SEARCH_BYTES: usize = 128 << 20;
/// Minimum size of a disk read, so that a sequential reader's next fetch also finds whole intervals.
const READ_AHEAD: u64 = 256 << 10;
/// Maximum size of a disk read, unless a single interval is larger.
const MAX_READ: u64 = 4 << 20;

/// What the store does next for a job.
pub(super) enum Step {
    /// Call [`Reads::advance`].
    Advance,
    /// Nothing: the job waits for something that is under way, or has ended.
    Idle,
    /// Start what the job waits for.
    Start(Blocked),
    /// Read from a segment's file, then call [`Reads::disk_read_done`].
    Read(IoClass, Offset, DiskOp),
    /// Discard a segment's index, then advance.
    DropIndex(Offset),
    /// Record the damage, then advance.
    NoteDamage(Damage),
    /// Remove the job and deliver its result.
    Finish(JobResult),
}

impl Step {
    pub(super) fn refuse(error: ReadError) -> Step {
        Step::Finish(JobResult::Refused(error))
    }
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
    /// Of the segment when the disk read began, if its bytes are to be cached.
    cache_key: Option<CacheKey>,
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

    fn wait(&mut self, blocked: Blocked) -> Step {
        self.blocked = blocked;
        Step::Start(blocked)
    }

    /// An index that disagrees with its segment is discarded at most once per job.
    fn reindex(&mut self, segment: Offset) -> Step {
        self.reindexed = true;
        Step::DropIndex(segment)
    }

    /// Locates a read without loading the segment's evicted index, if an excerpt of it is enough.
    fn plan_by_excerpt(&self, log: &Log, segment: Offset) -> Option<Next> {
        let request = self
            .kind
            .request()
            .filter(|_| !self.reindexed && !log.has_losses())?;
        let ReadSize::About(bytes) = self.wanted(request.max_bytes) else {
            return None;
        };
        let (from, to) = log
            .segment(segment)?
            .excerpt
            .as_ref()?
            .range(request.offset, bytes)?;
        Some(Next::Range { segment, from, to })
    }

    fn plan(&self, log: &Log) -> Next {
        let next = match &self.kind {
            // The log start may pass the cleaner, which reads a segment to its end.
            JobKind::Cleaner(_, request)
                if (log.segments[0].base..log.log_start).contains(&request.offset) =>
            {
                next_for_offset(log, request.offset, self.wanted(request.max_bytes))
            }
            JobKind::Bytes(request) | JobKind::Ahead(request) | JobKind::Cleaner(_, request) => {
                next_for_bytes(log, request.into(), self.wanted(request.max_bytes))
            }
            JobKind::Batches(request) => match log.given_up_at(request.offset) {
                Some(range) => refuse(ReadError::Damaged {
                    from: Offset(range.offsets.start),
                    to: Offset(range.offsets.end),
                }),
                None => next_for_offset(log, request.offset, self.wanted(request.max_bytes)),
            },
            JobKind::Time { target, limit, .. } => next_for_time(log, self.searched, *target, *limit),
            JobKind::Epochs { of, .. } => next_for_epochs(log, *of),
            JobKind::Truncation { edge } => next_for_offset(log, edge.offset(), self.wanted(1)),
        };
        match next {
            Next::Range { segment, .. } | Next::Wait(Blocked::Index(segment))
                if log.compaction.is_swapping(segment) =>
            {
                Next::Wait(Blocked::Swap)
            }
            Next::Wait(Blocked::Index(segment)) => self.plan_by_excerpt(log, segment).unwrap_or(next),
            next => next,
        }
    }
}

/// The read jobs of a store.
#[derive(Debug)]
pub(crate) struct Reads {
    next: u64,
    jobs: HashMap<u64, Job>,
    by_log: HashMap<LogNo, SmallVec<u64, 2>>,
    searches: Scheduler<Search>,
    ahead: ReadAhead,
    shared: SharedReads,
    cached: CachedReads,
    /// The unverified blocks that an index load has just read. One job may take them for its own disk read.
    offered: Option<(Start, BufSlice)>,
    /// The memory that read-ahead may hold.
    ahead_bytes: usize,
    /// The last requests of sequential readers, for which read-ahead starts at the end of the turn.
    due_ahead: BTreeMap<LogNo, (IoClass, ReadRequest)>,
}

impl Reads {
    /// For a store that may use `memory_bytes`.
    pub(crate) fn new(memory_bytes: u64) -> Reads {
        Reads {
            next: 0,
            jobs: HashMap::default(),
            by_log: HashMap::default(),
            searches: Scheduler::default(),
            ahead: ReadAhead::default(),
            shared: SharedReads::default(),
            cached: CachedReads::default(),
            offered: None,
            ahead_bytes: (memory_bytes / 24) as usize,
            due_ahead: BTreeMap::new(),
        }
    }

    /// Due immediately while compressed batches are being searched, or reads wait for a turn.
    pub(crate) fn next_wake(&self) -> Option<u64> {
        (!self.searches.is_idle() || self.cached.has_waiting()).then_some(0)
    }

    #[inline]
    pub(in crate::store) fn cached(&mut self) -> &mut CachedReads {
        &mut self.cached
    }

    pub(in crate::store) fn cache_bytes(&self) -> u64 {
        self.cached.bytes()
    }

    pub(in crate::store) fn offer(&mut self, blocks: Option<(Start, BufSlice)>) {
        self.offered = blocks;
    }

    pub(super) fn end_turn(&mut self) {
        self.cached.end_turn();
    }

    /// The next job that has waited for a turn, while this one has time.
    pub(super) fn next_cached(&mut self) -> Option<(LogNo, u64)> {
        let mut waiting = std::iter::from_fn(|| self.cached.next_waiting());
        waiting.find_map(|id| {
            Some((
                self.jobs.get(&id).filter(|it| it.blocked == Blocked::Turn)?.log,
                id,
            ))
        })
    }

    /// Whether this log has a read job, including one that locates a truncation.
    pub(crate) fn is_reading(&self, no: LogNo) -> bool {
        self.by_log.contains_key(&no)
    }

    /// Such a search needs several indexes at once.
    pub(crate) fn is_searching_epochs(&self, no: LogNo) -> bool {
        self.by_log
            .get(&no)
            .into_iter()
            .flatten()
            .any(|id| matches!(self.jobs[id].kind, JobKind::Epochs { .. }))
    }

    pub(super) fn is_by_time(&self, id: u64) -> bool {
        self.jobs
            .get(&id)
            .is_some_and(|it| matches!(it.kind, JobKind::Time { .. }))
    }

    pub(super) fn is_full(&self) -> bool {
        self.jobs.len() >= MAX_JOBS
    }

    /// Whether a search, a cached read or a read-ahead waits for the end of the turn.
    pub(super) fn has_deferred_work(&self) -> bool {
        !(self.searches.is_idle() && self.due_ahead.is_empty()) || self.cached.needs_new_turn()
    }

    pub(super) fn of_log(&self, no: LogNo, wanted: impl Fn(Blocked) -> bool) -> Vec<u64> {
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

    /// Makes a read-ahead that is under way for the request's offset serve it. Returns whether there was one.
    pub(super) fn take_over(&mut self, no: LogNo, request: &ReadRequest) -> bool {
        let is_it =
            |id: &&u64| matches!(&self.jobs[*id].kind, JobKind::Ahead(it) if it.offset == request.offset);
        let id = self
            .by_log
            .get(&no)
            .and_then(|ids| ids.iter().find(is_it))
            .copied();
        let Some(job) = id.and_then(|id| self.jobs.get_mut(&id)) else {
            return false;
        };
        job.kind = JobKind::Bytes(request.clone());
        true
    }

    pub(super) fn add(&mut self, log: LogNo, partition: PartitionId, class: IoClass, kind: JobKind) -> u64 {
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
            cache_key: None,
        };
        self.next += 1;
        self.by_log.entry(log).or_default().push(self.next);
        self.jobs.insert(self.next, job);
        self.next
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<(PartitionId, JobKind)> {
        let job = self.jobs.remove(&id)?;
        if let Some(ids) = self.by_log.get_mut(&job.log) {
            ids.retain(|other| *other != id);
            if ids.is_empty() {
                self.by_log.remove(&job.log);
            }
        }
        Some((job.partition, job.kind))
    }

    /// Plans a job's next step. `log` is `None` once the partition is deleted.
    pub(super) fn advance(&mut self, id: u64, log: Option<&mut Log>, stats: &mut StoreStats) -> Step {
        let Some(job) = self.jobs.get_mut(&id) else {
            return Step::Idle;
        };
        let Some(log) = log else {
            return Step::refuse(ReadError::UnknownPartition(job.partition));
        };
        job.blocked = Blocked::Nothing;
        let (segment, from, to) = match job.plan(log) {
            Next::JobResult(result) => return Step::Finish(result),
            Next::Wait(blocked) => return job.wait(blocked),
            Next::Range { segment, from, to } => (segment, from, to),
        };
        let Some(tail) = log
            .segment(segment)
            .map(|it| &it.tail)
            .filter(|tail| from >= tail.start())
        else {
            let range = from..to;
            return self.read_outside_tail(id, log, segment, range, stats);
        };
        stats.memory_reads += 1;
        let Some(span) = job.kind.request().map(Span::from) else {
            let bytes = copy_range(tail, from, to);
            return self.bytes_arrived(id, log, segment, from, &bytes);
        };
        match memory_bytes(log, segment, from, span) {
            Some(bytes) => Step::Finish(JobResult::Bytes(bytes)),
            None if !job.reindexed => job.reindex(segment),
            None => Step::refuse(not_found(log, segment, span.offset)),
        }
    }

    /// Serves a range from what was read ahead or cached, or starts a disk read for it.
    fn read_outside_tail(
        &mut self,
        id: u64,
        log: &mut Log,
        segment: Offset,
        range: Range<Pos>,
        stats: &mut StoreStats,
    ) -> Step {
        let (from, to) = (range.start, range.end);
        let Some(job) = self.jobs.get_mut(&id) else {
            return Step::Idle;
        };
        if let Some(read) = log
            .segment_mut(segment)
            .filter(|_| !matches!(job.kind, JobKind::Ahead(_)))
        {
            read.last_read = Some(from);
        }
        if let JobKind::Bytes(request) = &job.kind
            && let Some(bytes) = self.ahead.get(job.log, request.offset).or_else(|| {
                self.shared
                    .get((job.log, segment, from))
                    .filter(|it| it.len() as u64 >= to.0 - from.0)
            })
        {
            let result = disk_bytes(log, request, bytes);
            return self.finish_and_read_ahead(id, result);
        }
        let cached = self.read_from_cache(id, log, segment, range, stats);
        cached.unwrap_or_else(|| self.read_from_disk(id, log, segment, from, to))
    }

    fn read_from_cache(
        &mut self,
        id: u64,
        log: &Log,
        segment: Offset,
        range: Range<Pos>,
        stats: &mut StoreStats,
    ) -> Option<Step> {
        let job = self.jobs.get_mut(&id)?;
        let request = job.kind.request()?;
        let in_segment = log.segment(segment)?;
        let range = match &in_segment.index {
            // Only a disk read gains from being larger than the request.
            IndexState::Ready(index) if !matches!(job.kind, JobKind::Ahead(_)) => {
                let size = ReadSize::About(INTERVAL_BYTES + MAX_READ.min(request.max_bytes as u64));
                range.start..range.end.min(range_end(in_segment, index, range.start, size))
            }
            _ => range,
        };
        let found = self.cached.find(in_segment, &range)?;
        if let JobKind::Ahead(ReadRequest { offset: next, .. }) = job.kind {
            // Its reader will find it there.
            let batches = Vec::new();
            return Some(Step::Finish(JobResult::Bytes(ReadBytes { batches, next })));
        }
        let Poll::Ready(views) = self.cached.read(id, log, in_segment, range, &found) else {
            job.blocked = Blocked::Turn;
            return Some(Step::Idle);
        };
        let bytes = cached_bytes(log, &views?, request.into())?;
        (stats.memory_reads, stats.cache_reads) = (stats.memory_reads + 1, stats.cache_reads + 1);
        Some(Step::Finish(JobResult::Bytes(bytes)))
    }

    fn read_from_disk(&mut self, id: u64, log: &mut Log, segment: Offset, from: Pos, to: Pos) -> Step {
        let (Some(job), Some(in_segment)) = (self.jobs.get_mut(&id), log.segment_mut(segment)) else {
            return Step::Idle;
        };
        let FileState::Open(file) = in_segment.file else {
            return job.wait(Blocked::File(segment));
        };
        let pos = from.floor(B).0;
        let len = (to.ceil(B).min(in_segment.tail.start().ceil(B)).0 - pos) as usize;
        if matches!(job.kind, JobKind::Bytes(_) | JobKind::Ahead(_)) {
            job.cache_key = self.cached.cache().map(|it| it.key_of(in_segment));
            let start = (job.log, segment, from.floor(B));
            if let Some((_, blocks)) = self.offered.take_if(|it| it.0 == start && it.1.len() >= len)
                && let Some(bytes) = in_segment.complete_range(from, to, &blocks.slice(0..len))
            {
                return self.bytes_arrived(id, log, segment, from, &bytes);
            }
            if self.shared.join((job.log, segment, from), len, id, job.class) {
                return job.wait(Blocked::Shared);
            }
        }
        job.blocked = Blocked::Disk { segment, from, to };
        in_segment.readers += 1;
        Step::Read(job.class, segment, DiskOp::Read { file, pos, len })
    }

    /// Returns the job's next step, and the jobs that have waited for its read.
    pub(super) fn disk_read_done(
        &mut self,
        id: u64,
        log: Option<&Log>,
        result: Result<Done, DiskError>,
        stats: &mut StoreStats,
    ) -> (Step, Vec<u64>) {
        let Some(&Job {
            log: no,
            blocked: Blocked::Disk { segment, from, .. },
            ..
        }) = self.jobs.get(&id)
        else {
            return (Step::Idle, Vec::new());
        };
        (
            self.take_disk_read(id, log, result, stats),
            self.shared.end((no, segment, from), id),
        )
    }

    pub(super) fn awaits_shared_read(&self, id: u64) -> bool {
        self.jobs.get(&id).is_some_and(|it| it.blocked == Blocked::Shared)
    }

    pub(crate) fn expire_shared(&mut self) {
        self.shared.expire();
    }

    fn take_disk_read(
        &mut self,
        id: u64,
        log: Option<&Log>,
        result: Result<Done, DiskError>,
        stats: &mut StoreStats,
    ) -> Step {
        let Some(job) = self.jobs.get_mut(&id) else {
            return Step::Idle;
        };
        let Blocked::Disk { segment, from, to } = std::mem::replace(&mut job.blocked, Blocked::Nothing)
        else {
            return Step::Idle;
        };
        let bytes = match result {
            Ok(Done::Read(bytes)) => bytes,
            Ok(_) => return Step::Idle,
            Err(DiskError::Io(_)) if !std::mem::replace(&mut job.narrow, true) => return Step::Advance,
            Err(error) => return Step::refuse(ReadError::Disk(error)),
        };
        if matches!(job.kind, JobKind::Truncation { .. }) {
            let lead = (from.0 - from.floor(B).0) as usize;
            job.lead = bytes.get(..lead).unwrap_or_default().to_vec();
        }
        stats.disk_reads += 1;
        stats.read_bytes += bytes.len() as u64;
        let bytes = log.and_then(|log| log.segment(segment)?.complete_range(from, to, &bytes));
        match log.zip(bytes) {
            Some((log, bytes)) => self.bytes_arrived(id, log, segment, from, &bytes),
            // The segment changed meanwhile: start over.
            None => Step::Advance,
        }
    }

    /// Verifies the bytes, and continues the job with them.
    fn bytes_arrived(&mut self, id: u64, log: &Log, segment: Offset, from: Pos, bytes: &BufSlice) -> Step {
        let Some(job) = self.jobs.get_mut(&id) else {
            return Step::Idle;
        };
        let checked = match log.segment(segment).and_then(|it| it.excerpt.as_ref()) {
            Some(excerpt) if excerpt.verify(from, bytes) => Checked::Good(bytes.len()),
            // Only the whole index can tell what is wrong.
            Some(_) => return Step::DropIndex(segment),
            None => check_bytes(log, segment, from, bytes),
        };
        let good = match checked {
            Checked::Good(len) => len,
            // An index from before a truncation can make valid bytes look corrupt, so rescan the segment first.
            Checked::StaleIndex | Checked::Bad(_) if !job.reindexed => return job.reindex(segment),
            Checked::StaleIndex => bytes.len(),
            Checked::Bad(damage) => {
                // Damage below the log start is not remembered, so the lookup would run into it again.
                if let JobKind::Time {
                    target: Target::Max { with_deleted, .. },
                    ..
                } = &mut job.kind
                {
                    *with_deleted = false;
                }
                return Step::NoteDamage(damage);
            }
        };
        let bytes = bytes.slice(0..good);
        if let Some((cache, key)) = self.cached.cache().zip(job.cache_key.take()) {
            let wanted = job.kind.request().map_or(0, |it| it.max_bytes);
            cache.on_read(key, from, &bytes, wanted);
        }
        self.shared
            .on_verified((job.log, segment, from), &bytes, self.ahead_bytes);
        let result = match &mut job.kind {
            JobKind::Bytes(request)
            | JobKind::Ahead(request)
            | JobKind::Batches(request)
            | JobKind::Cleaner(_, request) => disk_bytes(log, request, &bytes),
            JobKind::Truncation { edge } => truncation_point(log, segment, from, *edge, &bytes, &job.lead),
            // Answered from indexes: no bytes are read for it.
            JobKind::Epochs { .. } => JobResult::Epochs,
            JobKind::Time { target, limit, .. } => match target.resolve(log, *limit) {
                Ok((first, timestamp)) => {
                    return self.start_search(log, Search::new(id, bytes, first, timestamp));
                }
                Err(next) => {
                    if matches!(next, Next::Range { segment: base, from: pos, .. } if (base, pos) == (segment, from))
                    {
                        target.read_last_interval(&bytes, *limit);
                    }
                    return Step::Advance;
                }
            },
        };
        self.finish_and_read_ahead(id, result)
    }

    /// Finishes a job whose bytes came from disk, and schedules read-ahead for a sequential reader.
    fn finish_and_read_ahead(&mut self, id: u64, result: JobResult) -> Step {
        let (job, budget) = (&self.jobs[&id], self.ahead_bytes);
        if let (Some(request), JobResult::Bytes(read)) = (job.kind.request(), &result)
            && let Some(bytes) = read.batches.first()
        {
            let offsets = request.offset..read.next;
            let streams = budget / bytes.len().max(READ_AHEAD as usize);
            let is_sequential = match job.kind {
                JobKind::Bytes(_) => self.ahead.served(job.log, offsets, streams),
                JobKind::Ahead(_) => self.ahead.keep(job.log, offsets, bytes.clone(), budget),
                _ => false,
            };
            if is_sequential && request.max_bytes.min(MAX_READ as usize) <= budget {
                self.due_ahead.insert(job.log, (job.class, request.clone()));
            }
        }
        Step::Finish(result)
    }

    /// Takes the next read-ahead that is due.
    pub(super) fn next_read_ahead(&mut self) -> Option<(LogNo, IoClass, ReadRequest)> {
        loop {
            let (no, (class, request)) = self.due_ahead.pop_first()?;
            if let Some(offset) = self.ahead.wanted(no).filter(|at| !self.is_reading_at(no, *at)) {
                return Some((no, class, ReadRequest { offset, ..request }));
            }
        }
    }

    /// Discards a log's read-ahead because its records changed.
    pub(super) fn forget_read_ahead(&mut self, no: LogNo) {
        self.ahead.forget(no);
        self.shared.forget(no);
    }

    /// Searches uncompressed batches immediately and queues the rest.
    fn start_search(&mut self, log: &Log, mut search: Search) -> Step {
        let Some(job) = self.jobs.get_mut(&search.job()) else {
            return Step::Idle;
        };
        if let Poll::Ready(hit) = search.advance(&mut WorkBytes(0)) {
            return search_done(job, Some(log), &search, hit);
        }
        if self.searches.bytes() >= MAX_SEARCH_BYTES {
            return Step::refuse(ReadError::Busy);
        }
        job.blocked = Blocked::Search;
        self.searches.push(search);
        Step::Idle
    }

    /// Searches compressed batches until a search ends or the turn's slice is spent. Returns its log, job and step.
    pub(super) fn search(
        &mut self,
        turn: &mut Turn,
        logs: &[Option<Box<Log>>],
    ) -> Option<(LogNo, u64, Step)> {
        loop {
            let (search, hit) = self.searches.run(turn)?;
            if let Some(job) = self.jobs.get_mut(&search.job()) {
                let log = logs[job.log.0 as usize].as_deref();
                return Some((job.log, search.job(), search_done(job, log, &search, hit)));
            }
        }
    }
}

fn search_done(job: &mut Job, log: Option<&Log>, search: &Search, hit: Hit) -> Step {
    let JobKind::Time { target, limit, .. } = job.kind else {
        return Step::Idle;
    };
    let Some((offset, _)) = hit else {
        job.searched = search.searched().max(job.searched.plus(1));
        return Step::Advance;
    };
    // The log start may have passed the hit while the search was paused.
    if matches!(target, Target::AtOrAfter(_)) && log.is_some_and(|log| offset < log.log_start) {
        return Step::Advance;
    }
    Step::Finish(JobResult::Time(hit.filter(|_| offset < limit)))
}
