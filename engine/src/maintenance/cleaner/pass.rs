//! One pass over a log: it maps the keys of the uncleaned part, then rewrites the segments without what those supersede.
//!
//! Segments are swapped oldest first, so a tombstone outlives every record that it deletes wherever a crash ends the pass.
//!
//! A pass ends at the last stable offset. It removes aborted batches and turns committed ones into ordinary batches.
//! Their markers then decide nothing, and are purged like tombstones.
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::task::{Poll, ready};

use super::input::Input;
use super::keys::{KeyMap, Secret};
use super::plan::{self, Plan};
use super::swap::Swap;
use super::{CleanerStats, Failure};
use crate::canary::Canary;
use crate::error::ReadError;
use crate::formats::batch::filter::{Filter, Filtered, Walker};
use crate::formats::batch::scheduler::WorkBytes;
use crate::formats::batch::{BatchHeader, Record, empty, marker};
use crate::io::buf::BufSlice;
use crate::io::{DiskError, Done};
use crate::limits::MAX_BATCH_BYTES;
use crate::maintenance::Context;
use crate::partition::log::Log;
use crate::partition::requests::ReadBytes;
use crate::partition::task::Job;
use crate::types::{LogNo, Offset};

/// Charged for a batch, and for its bytes when it is copied or skipped unopened.
const BATCH_COST: usize = 256;
const COPIED_BYTES_PER_COST: usize = 4;

/// Decides which records stay.
#[derive(Debug)]
struct Judge {
    plan: Plan,
    keys: KeyMap,
    /// The records in `mapped_from..mapped_to` are in the map.
    mapped_from: Offset,
    mapped_to: Offset,
    last_tombstone: Option<Offset>,
    /// Number of the next mapped record that the second reading meets.
    next_record: u32,
    /// Per mapped segment: its first batch with records, and the number of the first of them.
    segments: Vec<(Offset, u32)>,
    removed: u64,
    purged: u64,
    /// The markers of the aborted transactions, by producer and first offset. A copy, so that both readings agree.
    aborted: BTreeMap<(i64, Offset), Offset>,
    /// A mapped batch is transactional.
    has_transactions: bool,
}

impl Judge {
    fn is_aborted(&self, header: &BatchHeader) -> bool {
        let (producer, base) = (header.producer_id, header.base_offset);
        let mut begun = self.aborted.range((producer, Offset(0))..=(producer, base));
        header.is_transactional()
            && !Canary::CleanerKeepsAborted.is_on()
            && begun.next_back().is_some_and(|(_, marker)| base < *marker)
    }

    /// Whether the records of a batch go into the map.
    fn maps_batch(&mut self, header: &BatchHeader) -> bool {
        self.has_transactions |= header.is_transactional();
        if header.is_marker() {
            self.last_tombstone = Some(header.base_offset);
        }
        (!header.is_marker() || Canary::CleanerMapsMarkers.is_on()) && !self.is_aborted(header)
    }

    fn begin_mapping(&mut self, header: &BatchHeader, log: &Log) {
        let base = log.segment_at(header.base_offset).map(|at| log.segments[at].base);
        if header.count > 0 && self.segments.last().is_none_or(|(last, _)| Some(*last) < base) {
            self.segments.push((header.base_offset, self.keys.records()));
        }
    }

    /// The second reading goes on with the segment at `base`; retention may have taken some before it.
    fn begin_group(&mut self, base: Offset) {
        let first = self.segments.partition_point(|(offset, _)| *offset < base);
        self.next_record = self.segments.get(first).map_or(0, |(_, record)| *record);
        (self.removed, self.purged) = (0, 0);
    }

    fn map(&mut self, record: &Record<'_>) -> ControlFlow<()> {
        if record.offset < self.mapped_from {
            return ControlFlow::Continue(());
        }
        if record.offset >= self.mapped_to {
            return ControlFlow::Break(());
        }
        let added = match record.key {
            Some(key) => self.keys.add(key),
            None => self.keys.add_keyless(record.offset >= self.plan.last),
        };
        if added.is_err() {
            self.mapped_to = record.offset;
            return ControlFlow::Break(());
        }
        if record.key.is_some() && record.value.is_none() {
            self.last_tombstone = Some(record.offset);
        }
        ControlFlow::Continue(())
    }

    /// Whether all records of a batch stay or all go, where that is known without opening it.
    fn keeps_batch(&mut self, header: &BatchHeader) -> Option<bool> {
        if header.is_marker() {
            return Some(header.base_offset >= self.plan.purge_below);
        }
        if self.is_aborted(header) {
            self.removed += u64::from(header.count);
            return Some(false);
        }
        let is_mapped = self.mapped_from <= header.base_offset && header.next_offset() <= self.mapped_to;
        if !is_mapped {
            let is_untouched = self.keys.is_empty() && header.base_offset >= self.plan.purge_below;
            return (is_untouched || header.base_offset >= self.mapped_to).then_some(true);
        }
        let records = self.next_record..self.next_record + header.count;
        let survivors = self.keys.survivors(records.clone());
        if survivors != 0 && survivors != records.len() {
            return None;
        }
        self.next_record = records.end;
        self.removed += (records.len() - survivors) as u64;
        Some(survivors > 0)
    }

    fn keeps(&mut self, record: &Record<'_>) -> bool {
        let keeps = match record.key {
            _ if record.offset >= self.mapped_to => true,
            _ if record.offset >= self.mapped_from => {
                self.next_record += 1;
                self.keys.survives(self.next_record - 1)
            }
            None => record.offset >= self.plan.last,
            Some(_) if record.value.is_none() && record.offset < self.plan.purge_below => {
                self.purged += 1;
                false
            }
            Some(key) => !self.keys.contains(key),
        };
        self.removed += u64::from(!keeps);
        keeps
    }
}

#[derive(Debug)]
enum Phase {
    Mapping(Option<(Offset, Box<Walker>)>),
    /// The next group begins with the segment that holds this offset.
    Between(Offset),
    Rewriting(Box<Swap>, Option<(BatchHeader, Box<Filter>)>),
}

/// How a pass ended.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) cleaned_to: Offset,
    pub(super) last_tombstone: Option<Offset>,
}

#[derive(Debug)]
pub(super) struct Pass {
    log: LogNo,
    /// The number of completed checkpoints that a swap needs.
    checkpoints: u64,
    /// The log start when it began.
    start: Offset,
    judge: Judge,
    input: Input,
    phase: Phase,
}

impl Pass {
    pub(super) fn new(
        no: LogNo,
        log: &Log,
        plan: Plan,
        checkpoints: u64,
        memory: usize,
        secret: Secret,
    ) -> Pass {
        let from = plan::first_dirty(log).min(plan.map_to);
        Pass {
            log: no,
            checkpoints,
            start: log.durable_start.min(from),
            judge: Judge {
                plan,
                keys: KeyMap::new(memory, plan.map_to.0 - from.0, secret),
                mapped_from: from,
                mapped_to: plan.map_to,
                last_tombstone: None,
                next_record: 0,
                segments: Vec::new(),
                removed: 0,
                purged: 0,
                aborted: (log.producers.transactions.aborted(Offset(0)..plan.limit))
                    .map(|it| ((it.producer_id, it.first), it.marker))
                    .collect(),
                has_transactions: false,
            },
            input: Input::new(no, Job::Pass, from, plan.map_to),
            phase: Phase::Mapping(None),
        }
    }

    pub(super) fn read_completed(&mut self, result: Result<ReadBytes, ReadError>) {
        self.input.completed(result);
    }

    pub(super) fn disk_completed(&mut self, result: &Result<Done, DiskError>, cx: &mut Context<'_>) {
        if let Phase::Rewriting(swap, _) = &mut self.phase {
            swap.completed(result, cx);
        }
    }

    /// Works until `budget` is spent or it has to wait. After an error it must be [discarded](Pass::discard).
    pub(super) fn poll(
        &mut self,
        budget: &mut WorkBytes,
        stats: &mut CleanerStats,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Outcome, Failure>> {
        if let Phase::Rewriting(swap, _) = &self.phase {
            swap.check()?;
        }
        let is_committing = matches!(&self.phase, Phase::Rewriting(swap, _) if swap.is_committing());
        let is_valid =
            !cx.store.is_halted && cx.log(self.log).is_some_and(|log| self.judge.plan.holds_for(log));
        if !is_valid && !is_committing {
            return Poll::Ready(Err(Failure::Stale));
        }
        // It pauses instead of ending, or brief lapses of the lease could keep a long pass from ever completing.
        if !cx.store.may_delete && !is_committing && !Canary::PassOutlivesLease.is_on() {
            return Poll::Pending;
        }
        let oldest = cx.log(self.log).map_or(Offset(0), |log| log.oldest);
        match self.phase {
            _ if self.is_overtaken(oldest) => ready!(self.skip_to(oldest, cx)),
            Phase::Mapping(_) => {
                let mapped = self.map(budget, cx);
                if mapped.is_pending() {
                    self.input.read_ahead(cx);
                }
                ready!(mapped)?;
                stats.map_bytes = self.judge.keys.bytes();
                self.phase = Phase::Between(self.start);
            }
            Phase::Between(_) if !self.input.is_idle() => return Poll::Pending,
            Phase::Between(from) if from >= self.end() => {
                return Poll::Ready(Ok(Outcome {
                    cleaned_to: self.judge.mapped_to,
                    last_tombstone: self.judge.last_tombstone,
                }));
            }
            Phase::Between(from) => self.begin_group(from, cx)?,
            Phase::Rewriting(..) => ready!(self.rewrite_group(budget, stats, cx))?,
        }
        // The store has to carry this step's tasks out before the next one.
        *budget = WorkBytes(0);
        Poll::Pending
    }

    pub(super) fn discard(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.phase {
            _ if !self.input.is_idle() => Poll::Pending,
            Phase::Rewriting(swap, _) => swap.discard(cx),
            Phase::Mapping(_) | Phase::Between(_) => Poll::Ready(()),
        }
    }

    /// Whether retention has removed the segment that it is at.
    fn is_overtaken(&self, oldest: Offset) -> bool {
        match &self.phase {
            Phase::Mapping(_) => self.input.position() < oldest.min(self.judge.mapped_to),
            Phase::Between(from) => *from < oldest,
            Phase::Rewriting(swap, _) => swap.offsets().start < oldest,
        }
    }

    /// Starting over instead could take for ever on a busy log.
    fn skip_to(&mut self, oldest: Offset, cx: &mut Context<'_>) -> Poll<()> {
        ready!(self.discard(cx));
        self.phase = match self.phase {
            Phase::Mapping(_) => {
                self.input = Input::new(self.log, Job::Pass, oldest, self.judge.mapped_to);
                Phase::Mapping(None)
            }
            Phase::Between(_) | Phase::Rewriting(..) => Phase::Between(oldest),
        };
        Poll::Ready(())
    }

    /// Segments from here on have nothing to remove.
    fn end(&self) -> Offset {
        if self.judge.keys.is_empty() && !self.judge.has_transactions {
            self.judge.plan.purge_below
        } else {
            self.judge.mapped_to
        }
    }

    fn map(&mut self, budget: &mut WorkBytes, cx: &Context<'_>) -> Poll<Result<(), Failure>> {
        let Phase::Mapping(current) = &mut self.phase else {
            return Poll::Ready(Ok(()));
        };
        while !budget.is_spent() {
            let Some((at, walker)) = current else {
                let Some((header, bytes)) = ready!(self.input.next(cx))? else {
                    return Poll::Ready(Ok(()));
                };
                budget.spend(BATCH_COST);
                self.judge
                    .begin_mapping(&header, cx.log(self.log).ok_or(Failure::Stale)?);
                if !self.judge.maps_batch(&header) {
                    continue;
                }
                let at = header.base_offset;
                let walker = Walker::new(header, bytes).map_err(|error| Failure::Batch { at, error })?;
                *current = Some((at, Box::new(walker)));
                continue;
            };
            let walked = ready!(walker.advance(budget, |record, _| self.judge.map(record)));
            if walked
                .map_err(|error| Failure::Batch { at: *at, error })?
                .is_break()
            {
                return Poll::Ready(Ok(()));
            }
            *current = None;
        }
        Poll::Pending
    }

    fn begin_group(&mut self, from: Offset, cx: &mut Context<'_>) -> Result<(), Failure> {
        let log = cx.log(self.log).ok_or(Failure::Stale)?;
        let group = plan::next_group(log, from, self.end()).ok_or(Failure::Stale)?;
        self.judge.begin_group(group.start);
        self.input = Input::new(self.log, Job::Pass, from.max(group.start), group.end);
        self.phase = Phase::Rewriting(Box::new(Swap::new(self.log, log, Job::Pass, group)), None);
        Ok(())
    }

    fn rewrite_group(
        &mut self,
        budget: &mut WorkBytes,
        stats: &mut CleanerStats,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), Failure>> {
        let Phase::Rewriting(swap, current) = &mut self.phase else {
            return Poll::Ready(Ok(()));
        };
        if !swap.is_finished() {
            let mut rewriter = Rewriter {
                log: cx.log(self.log).ok_or(Failure::Stale)?,
                judge: &mut self.judge,
                swap,
                cx,
            };
            match rewriter.run(&mut self.input, current, budget)? {
                Poll::Ready(()) => swap.finish(self.checkpoints)?,
                Poll::Pending => self.input.read_ahead(cx),
            }
        }
        ready!(swap.poll(cx))?;
        let next = Phase::Between(swap.offsets().end);
        if let Phase::Rewriting(swap, _) = std::mem::replace(&mut self.phase, next) {
            stats.written_bytes += swap.switch(cx);
            stats.removed_records += self.judge.removed;
            stats.purged_tombstones += self.judge.purged;
        }
        Poll::Ready(Ok(()))
    }
}

/// One slice of the second reading.
struct Rewriter<'a> {
    log: &'a Log,
    judge: &'a mut Judge,
    swap: &'a mut Swap,
    cx: &'a Context<'a>,
}

impl Rewriter<'_> {
    fn run(
        &mut self,
        input: &mut Input,
        current: &mut Option<(BatchHeader, Box<Filter>)>,
        budget: &mut WorkBytes,
    ) -> Poll<Result<(), Failure>> {
        while !budget.is_spent() && !self.swap.is_congested(self.cx) {
            let Some((header, filter)) = current else {
                let Some((header, bytes)) = ready!(input.next(self.cx))? else {
                    return Poll::Ready(Ok(()));
                };
                budget.spend(BATCH_COST + header.size / COPIED_BYTES_PER_COST);
                *current = self.take(header, bytes)?;
                continue;
            };
            let at = header.base_offset;
            let filtered = ready!(filter.advance(budget, |record| self.judge.keeps(record)));
            self.write(header, filtered.map_err(|error| Failure::Batch { at, error })?)?;
            *current = None;
        }
        Poll::Pending
    }

    /// Writes a batch, unless its records have to be judged one by one.
    fn take(
        &mut self,
        header: BatchHeader,
        bytes: BufSlice,
    ) -> Result<Option<(BatchHeader, Box<Filter>)>, Failure> {
        let keeps = match header.count {
            0 => Some(header.is_given_up()),
            _ => self.judge.keeps_batch(&header),
        };
        match keeps {
            Some(true) => self.write(&header, Filtered::Unchanged(bytes))?,
            Some(false) => self.write(&header, Filtered::Empty)?,
            None => {
                let at = header.base_offset;
                let filter = Filter::new(header, bytes).map_err(|error| Failure::Batch { at, error })?;
                return Ok(Some((header, Box::new(filter))));
            }
        }
        Ok(None)
    }

    fn write(&mut self, header: &BatchHeader, filtered: Filtered) -> Result<(), Failure> {
        let writer = &mut self.swap.writer;
        let is_committed = header.is_transactional() && !header.is_marker();
        match filtered {
            Filtered::Unchanged(bytes) if is_committed => {
                writer.keep_bytes(&marker::without_transaction(header, bytes.to_vec()))
            }
            Filtered::Unchanged(bytes) => writer.keep(header, &bytes),
            Filtered::Rebuilt(bytes) if bytes.len() > MAX_BATCH_BYTES => {
                Err(Failure::BatchGrew(header.base_offset))
            }
            Filtered::Rebuilt(bytes) if is_committed => {
                writer.keep_bytes(&marker::without_transaction(header, bytes))
            }
            Filtered::Rebuilt(bytes) => writer.keep_bytes(&bytes),
            Filtered::Empty if is_cached(self.log, header) => writer.keep_bytes(&empty::emptied(header)),
            Filtered::Empty => writer.remove(header),
        }
    }
}

/// Whether a retry of the batch is still recognised. Replicas and rebuilds learn that from its header.
fn is_cached(log: &Log, header: &BatchHeader) -> bool {
    let producer = (log.producers.get(header.producer_id)).filter(|_| header.has_producer());
    producer.is_some_and(|known| {
        known
            .batches()
            .first()
            .is_none_or(|oldest| oldest.base <= header.base_offset)
    })
}
