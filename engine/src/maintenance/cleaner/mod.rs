//! The cleaner of a shard: compacts one log at a time, in slices between other work. See `docs/internals/cleaner.md`.
mod input;
mod keys;
mod pass;
mod plan;
mod splice;
mod swap;
mod writer;

use std::collections::{BTreeMap, VecDeque};
use std::task::{Poll, ready};

use thiserror::Error;

use super::Context;
use super::prerequisites::Missing;
use crate::canary::Canary;
use crate::error::{CommandError, ReadError};
use crate::formats::batch::scheduler::WorkBytes;
use crate::formats::batch::{self, BatchError};
use crate::io::buf::BufSlice;
use crate::io::{DiskError, Done};
use crate::partition::compaction::Horizon;
use crate::partition::log::Log;
use crate::partition::requests::ReadBytes;
use crate::partition::task::{Job, Task};
use crate::types::{LogNo, Now, Offset};
use keys::Secret;
use pass::{Outcome, Pass};
use plan::{CompactedLog, Plan};
use splice::Splice;

/// Backoff after a failed pass, doubled with each consecutive failure.
const RETRY_MS: u64 = 1_000;
const MAX_DOUBLINGS: u32 = 6;

/// How much the cleaner does at once.
struct Pace {
    /// Work per turn of the shard's loop, which a producer's request may have to wait for.
    slice_bytes: usize,
    read_bytes: usize,
}

impl Pace {
    fn of(cx: &Context<'_>) -> Pace {
        if cx.store.is_contended {
            Pace {
                slice_bytes: 32 << 10,
                read_bytes: 256 << 10,
            }
        } else {
            Pace {
                slice_bytes: 1 << 20,
                read_bytes: 2 << 20,
            }
        }
    }
}

/// Counters and gauges of a shard's cleaner.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct CleanerStats {
    /// Passes that completed, and that ended with an error.
    pub passes: u64,
    pub failures: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    /// Records removed, and the tombstones among them that had expired.
    pub removed_records: u64,
    pub purged_tombstones: u64,
    /// Nanoseconds during which a pass was running.
    pub busy_ns: u64,
    /// Bytes of the key map of the current or last pass.
    pub map_bytes: u64,
    /// Sealed bytes that no pass has reached.
    pub backlog_bytes: u64,
    /// Compacted logs that are damaged, or whose last pass failed and is still due.
    pub blocked_logs: u64,
}

/// Why a pass or a splice ends early. The segments that it has not swapped stay as they are.
#[derive(Debug, Clone, Error)]
enum Failure {
    #[error("the log changed")]
    Stale,
    #[error("{0}; see `ringfence repair`")]
    Read(ReadError),
    #[error("writing the new segment failed: {0}")]
    Disk(DiskError),
    #[error("the batch at offset {at} cannot be read: {error}; delete the records up to it")]
    Batch { at: Offset, error: BatchError },
    #[error("the batch at offset {0} outgrew 64 MiB when it was recompressed; delete the records up to it")]
    BatchGrew(Offset),
    #[error("the batches do not continue at offset {0}; run `ringfence scrub`")]
    Gap(Offset),
    #[error("the segment at offset {0} would exceed 2 GiB; lower segment.bytes")]
    SegmentTooLarge(Offset),
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Failure {
        match error {
            ReadError::Damaged { .. } | ReadError::Disk(_) => Failure::Read(error),
            ReadError::UnknownPartition(_) | ReadError::OutOfRange { .. } | ReadError::Busy => Failure::Stale,
        }
    }
}

/// What the cleaner remembers of a log until the process ends.
#[derive(Debug, Default)]
struct History {
    is_queued: bool,
    /// The last pass ended early, because its key map was full.
    is_behind: bool,
    is_damaged: bool,
    /// The last pass purged below this offset, at this revision of the log.
    purged: (u64, Offset),
    failures: u32,
    retry_at: u64,
}

/// A pass that waits for its turn. Its horizon is raised already, so that waiting logs share their checkpoints.
#[derive(Debug, Clone, Copy)]
struct Queued {
    log: LogNo,
    plan: Plan,
    checkpoints: u64,
}

#[derive(Debug)]
struct Running {
    queued: Queued,
    pass: Pass,
    accounted_at: u64,
    /// Set while the pass is being discarded.
    failure: Option<Failure>,
}

#[derive(Debug)]
pub(crate) struct Cleaner {
    memory: usize,
    secret: Secret,
    history: BTreeMap<LogNo, History>,
    queue: VecDeque<Queued>,
    running: Option<Running>,
    /// The running splice, and whether it is being discarded.
    splice: Option<(Splice, bool)>,
    /// There is work that no completion will announce.
    is_ready: bool,
    stats: CleanerStats,
}

impl Cleaner {
    /// The key map gets `memory_bytes`.
    pub(crate) fn new(memory_bytes: u64, secret: u128) -> Cleaner {
        Cleaner {
            memory: memory_bytes as usize,
            secret: Secret::new(secret),
            history: BTreeMap::new(),
            queue: VecDeque::new(),
            running: None,
            splice: None,
            is_ready: false,
            stats: CleanerStats::default(),
        }
    }

    pub(crate) fn set_memory(&mut self, bytes: usize) {
        self.memory = bytes;
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.running.is_none() && self.splice.is_none() && self.queue.is_empty()
    }

    pub(crate) fn next_wake(&self) -> Option<u64> {
        let deadline = self.splice.as_ref().and_then(|(splice, _)| splice.next_wake());
        (self.is_ready && !self.is_idle()).then_some(0).or(deadline)
    }

    pub(crate) fn stats<'a>(&self, logs: impl Iterator<Item = (LogNo, &'a Log)>) -> CleanerStats {
        let mut stats = self.stats;
        for (no, log) in logs.filter(|(_, log)| log.compaction.policy.is_some()) {
            let has_failed = self.history.get(&no).is_some_and(|history| history.failures > 0);
            stats.backlog_bytes += plan::backlog(log);
            stats.blocked_logs += u64::from(has_failed || is_damaged(log));
        }
        stats
    }

    /// Queues a pass over a log, if one is due. Returns what must be loaded to decide that.
    pub(crate) fn examine(&mut self, now: Now, no: LogNo, cx: &mut Context<'_>) -> Option<Missing> {
        let Some(log) = cx
            .log(no)
            .filter(|log| log.compaction.policy.is_some() || plan::is_requested(log))
        else {
            self.history.remove(&no);
            return None;
        };
        let is_splicing = self.is_splicing(no);
        let history = self.history.entry(no).or_default();
        let was_damaged = std::mem::replace(&mut history.is_damaged, is_damaged(log));
        if history.is_damaged && !was_damaged {
            tracing::error!(partition = %log.id, topic = %log.name, "compaction is stopped until the damage is repaired or given up; see `ringfence repair`");
        }
        if log.log_start >= log.log_end() {
            history.failures = 0;
        }
        let is_idle =
            !history.is_queued && !is_splicing && history.retry_at <= now.mono && !cx.store.is_halted;
        let compacted = CompactedLog::of(log, cx.store.time).filter(|_| is_idle && !history.is_damaged)?;
        let (revision, purged) = history.purged;
        let purged = if revision == log.compaction.revision { purged } else { Offset(0) };
        let (needs_roll, plan) = (compacted.needs_roll(), compacted.plan(purged, history.is_behind));
        match plan {
            Err(Missing::Listing) => return Some(Missing::Listing),
            Ok(Some(plan)) if cx.store.has_journal_room => self.enqueue(no, plan, cx),
            Ok(Some(_)) | Err(Missing::Index(_)) => {}
            // What a pass failed on may have been deleted or repaired, and then no retry comes to clear the failure.
            Ok(None) => history.failures = 0,
        }
        if needs_roll {
            cx.push(no, Task::Roll);
        }
        plan.err()
    }

    fn enqueue(&mut self, log: LogNo, plan: Plan, cx: &mut Context<'_>) {
        let raised = cx
            .compaction(log)
            .map(|state| state.progress.raise(plan.limit, plan.purge_below));
        if raised == Some(true) {
            cx.push(log, Task::RecordHorizon);
        }
        self.history.entry(log).or_default().is_queued = true;
        let checkpoints = cx.checkpoints_from_now();
        self.queue.push_back(Queued {
            log,
            plan,
            checkpoints,
        });
        self.is_ready = true;
    }

    /// Does one slice of work.
    pub(crate) fn poll(&mut self, now: Now, cx: &mut Context<'_>) {
        let mut budgets = [WorkBytes(Pace::of(cx).slice_bytes); 2];
        let splice_ended = self.poll_splice(now, &mut budgets[0], cx).is_ready();
        let pass_ended = self.poll_pass(now, &mut budgets[1], cx).is_ready();
        self.is_ready = splice_ended || pass_ended || budgets.iter().any(|budget| budget.is_spent());
    }

    pub(crate) fn read_completed(&mut self, job: Job, result: Result<ReadBytes, ReadError>) {
        self.is_ready = true;
        match (job, &mut self.running, &mut self.splice) {
            (Job::Pass, Some(running), _) => {
                let pieces = result.iter().flat_map(|read| &read.batches);
                self.stats.read_bytes += pieces.map(|piece| piece.len() as u64).sum::<u64>();
                running.pass.read_completed(result);
            }
            (Job::Splice, _, Some((splice, _))) => splice.read_completed(result),
            _ => {}
        }
    }

    pub(crate) fn disk_completed(
        &mut self,
        job: Job,
        result: &Result<Done, DiskError>,
        cx: &mut Context<'_>,
    ) {
        self.is_ready = true;
        match (job, &mut self.running, &mut self.splice) {
            (Job::Pass, Some(running), _) => running.pass.disk_completed(result, cx),
            (Job::Splice, _, Some((splice, _))) => splice.disk_completed(result, cx),
            _ => {}
        }
    }

    pub(crate) fn is_splicing(&self, no: LogNo) -> bool {
        self.splice.as_ref().is_some_and(|(splice, _)| splice.log() == no)
    }

    /// Whether a pass or a splice of this log is under way.
    pub(crate) fn is_reading(&self, no: LogNo) -> bool {
        self.is_splicing(no)
            || self
                .running
                .as_ref()
                .is_some_and(|running| running.queued.log == no)
    }

    /// Takes another replica's batches for a damaged log. `Busy` until its splice has come to them.
    pub(crate) fn splice(
        &mut self,
        now: Now,
        no: LogNo,
        (batches, source): (&BufSlice, Horizon),
        cx: &mut Context<'_>,
    ) -> Result<(), CommandError> {
        let first = batch::peek(batches).ok_or(CommandError::NoCopy)?;
        // A pass and a splice must not replace the same segments, and the damage may be gone before the splice ends.
        if let Some(state) = cx.compaction(no) {
            state.damage_found += 1;
        }
        let is_cleaning = self
            .running
            .as_ref()
            .is_some_and(|running| running.queued.log == no);
        if self.splice.is_none() && !is_cleaning && cx.store.has_journal_room && !cx.store.is_halted {
            self.splice = Some((Splice::begin(now, no, first.base_offset, cx)?, false));
        }
        self.is_ready = true;
        match &mut self.splice {
            Some((splice, false)) if splice.log() == no => splice.offer(now, batches, source, cx),
            _ => Err(CommandError::Busy),
        }
    }

    fn poll_splice(&mut self, now: Now, budget: &mut WorkBytes, cx: &mut Context<'_>) -> Poll<()> {
        let Some((splice, is_discarded)) = &mut self.splice else {
            return Poll::Pending;
        };
        if !*is_discarded && let Err(failure) = ready!(splice.poll(now, budget, cx)) {
            *is_discarded = true;
            if let Some(log) = cx
                .log(splice.log())
                .filter(|_| !matches!(failure, Failure::Stale))
            {
                tracing::error!(partition = %log.id, topic = %log.name, "repair failed: {failure}");
            }
        }
        if *is_discarded {
            ready!(splice.discard(cx));
        }
        if let Some(state) = cx.compaction(splice.log()) {
            state.wanted = None;
        }
        if let Some((splice, false)) = self.splice.take() {
            // Its copies may hold tombstones that were purged here.
            self.history.entry(splice.log()).or_default().purged = Default::default();
            splice.switch(cx);
        }
        Poll::Ready(())
    }

    fn poll_pass(&mut self, now: Now, budget: &mut WorkBytes, cx: &mut Context<'_>) -> Poll<()> {
        if self.running.is_none() {
            self.begin_pass(now, cx);
        }
        let Some(running) = &mut self.running else {
            return Poll::Pending;
        };
        let queued = running.queued;
        self.stats.busy_ns += now
            .mono
            .saturating_sub(std::mem::replace(&mut running.accounted_at, now.mono));
        // Request the checkpoints early, so that they complete during the pass.
        cx.has_checkpoints(queued.log, queued.checkpoints);
        let result = match running.failure.take() {
            Some(failure) => Err(failure),
            None => ready!(running.pass.poll(budget, &mut self.stats, cx)),
        };
        if result.is_err() && running.pass.discard(cx).is_pending() {
            running.failure = result.err();
            return Poll::Pending;
        }
        self.running = None;
        self.history.entry(queued.log).or_default().is_queued = false;
        match result {
            Ok(outcome) => self.succeeded(now, queued, &outcome, cx),
            Err(Failure::Stale) => {}
            Err(failure) => self.failed(now, queued.log, &failure, cx),
        }
        Poll::Ready(())
    }

    fn begin_pass(&mut self, now: Now, cx: &Context<'_>) {
        while let Some(queued) = self.queue.pop_front() {
            let log = cx
                .log(queued.log)
                .filter(|log| queued.plan.holds_for(log) && !cx.store.is_halted);
            let Some(log) = log else {
                self.history.entry(queued.log).or_default().is_queued = false;
                continue;
            };
            self.running = Some(Running {
                queued,
                pass: Pass::new(
                    queued.log,
                    log,
                    queued.plan,
                    queued.checkpoints,
                    self.memory,
                    self.secret.next(),
                ),
                accounted_at: now.mono,
                failure: None,
            });
            return;
        }
    }

    fn succeeded(
        &mut self,
        now: Now,
        Queued { log, plan, .. }: Queued,
        outcome: &Outcome,
        cx: &mut Context<'_>,
    ) {
        let time = cx.store.time;
        let Some(state) = cx.compaction(log) else { return };
        state
            .progress
            .finish_pass(outcome.cleaned_to, plan.purge_below, outcome.last_tombstone, time);
        self.stats.passes += 1;
        let is_behind = outcome.cleaned_to < plan.map_to;
        self.history.insert(
            log,
            History {
                is_behind,
                purged: (state.revision, plan.purge_below),
                ..History::default()
            },
        );
        if is_behind {
            self.examine(now, log, cx);
        }
    }

    fn failed(&mut self, now: Now, no: LogNo, failure: &Failure, cx: &mut Context<'_>) {
        self.stats.failures += 1;
        let history = self.history.entry(no).or_default();
        history.retry_at = now.after_ms(RETRY_MS << history.failures.min(MAX_DOUBLINGS));
        history.failures += 1;
        if let Some(log) = cx.log(no) {
            tracing::error!(partition = %log.id, topic = %log.name, "compaction failed and will be retried: {failure}");
        }
        if let Failure::Read(ReadError::Disk(_)) = failure {
            // The scrub finds the extent of the damage, which repair needs.
            cx.push(no, Task::Scrub);
        }
    }
}

fn is_damaged(log: &Log) -> bool {
    log.has_losses() && !log.unresolved_damage().is_empty() && !Canary::CleanerSkipsDamage.is_on()
}
