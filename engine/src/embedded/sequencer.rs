//! Passes calls to the storage in their order, and answers them. Sans-IO.
//!
//! A call runs at once, on its caller's thread, and its [`Answer`] counts from the frame on that makes it true. Only a change that
//! lacks room waits here. So do all later changes, and the other calls of their logs.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::ops::Range;
use std::task::Poll;

use foldhash::HashMap;

use super::change::{Change, Operation};
use super::coalescer::Coalescer;
use super::failure::{Failures, Stamp};
use super::pending::{Answer, Reply};
use super::storage::{Edit, Log, LogNumber, Outcome, ReadId, Records, Seq, Storage};
use super::waiter::Waiter;
use super::{EngineError, EngineStats, Fetched, LogStatus};
use crate::canary::Canary;
use crate::error::{AppendError, CommandError, FenceReason, ReadError};
use crate::formats::batch::NewRecord;
use crate::io::DiskError;
use crate::types::{LeaderEpoch, Now, Offset};

/// About the memory of a call that waits, without its batches.
const CALL_BYTES: usize = 256;
/// Changes wait beyond this many unsynced bytes, which keep any device busy.
const UNSYNCED_BYTES: usize = 16 << 20;

pub(super) type Clock = Box<dyn Fn() -> Now + Send>;
type Finish = Box<dyn FnOnce(&mut Sequencer, Result<Records, ReadError>) + Send>;
type Register<T> = Box<dyn FnOnce(&mut Sequencer, Reply<T>)>;

/// What a call has come to.
pub(super) enum Step<T> {
    /// Nothing has changed, and it is repeated in a later turn.
    Blocked,
    Done(Answer<T>),
    /// It has taken effect, and this arranges for its answer.
    Later(Register<T>),
}

/// Which records a query sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Durable,
    /// Also those of the earlier appends that are still on their way to the disk.
    Pending,
}

/// Which of the waiting calls a new one must follow.
#[derive(Debug, Clone, Copy)]
pub(super) enum Order {
    None,
    Log(LogNumber),
    All,
}

struct Waiting {
    /// Returns whether it has run.
    call: Box<dyn FnMut(&mut Sequencer) -> bool + Send>,
    logs: Vec<LogNumber>,
    bytes: usize,
}

pub(super) struct Sequencer {
    storage: Storage,
    clock: Clock,
    failures: Failures,
    coalescer: Coalescer,
    waiting: VecDeque<Waiting>,
    /// How often each log is among those of the waiting calls.
    busy: HashMap<LogNumber, usize>,
    waiting_bytes: usize,
    max_backlog: usize,
    /// They wait for the backlog to shrink.
    writers: Vec<Reply<()>>,
    /// Each waits until its log is durable beyond its offset.
    followers: HashMap<LogNumber, Vec<(Offset, Reply<()>)>>,
    reads: HashMap<ReadId, Finish>,
    /// Each has its answer, and waits for its frame.
    sleepers: Vec<(Seq, Waiter)>,
    woken: Vec<Waiter>,
    /// The batches and values that were written, and their bytes.
    written: (u64, u64),
}

fn done<T>(result: Result<T, EngineError>, seq: Seq) -> Step<T> {
    Step::Done(Answer::new(result, seq))
}

impl Sequencer {
    pub(super) fn new(storage: Storage, clock: Clock, max_backlog: usize) -> Sequencer {
        Sequencer {
            storage,
            clock,
            failures: Failures::default(),
            coalescer: Coalescer::default(),
            waiting: VecDeque::new(),
            busy: HashMap::default(),
            waiting_bytes: 0,
            max_backlog,
            writers: Vec::new(),
            followers: HashMap::default(),
            reads: HashMap::default(),
            sleepers: Vec::new(),
            woken: Vec::new(),
            written: (0, 0),
        }
    }

    pub(super) fn storage(&mut self) -> &mut Storage {
        &mut self.storage
    }

    pub(super) fn now(&self) -> Now {
        (self.clock)()
    }

    pub(super) fn stamp(&self) -> Stamp {
        self.failures.learned().stamp()
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn must_wait(&self, order: Order) -> bool {
        match order {
            Order::None => false,
            Order::Log(log) => self.has_waiting() && self.busy.contains_key(&log),
            Order::All => self.has_waiting(),
        }
    }

    /// Repeats a call that concerns `logs` and holds `bytes` until it is no longer blocked.
    pub(super) fn enqueue<T: Send + 'static>(
        &mut self,
        (logs, bytes): (Vec<LogNumber>, usize),
        mut call: impl FnMut(&mut Sequencer) -> Step<T> + Send + 'static,
        reply: Reply<T>,
    ) {
        logs.iter()
            .for_each(|log| *self.busy.entry(*log).or_default() += 1);
        let (mut reply, bytes) = (Some(reply), bytes + CALL_BYTES);
        let call = Box::new(move |sequencer: &mut Sequencer| {
            let step = call(sequencer);
            match (reply.take_if(|_| !matches!(step, Step::Blocked)), step) {
                (Some(reply), Step::Done(answer)) => sequencer.answer(reply, answer),
                (Some(reply), Step::Later(register)) => register(sequencer, reply),
                _ => return false,
            }
            true
        });
        self.waiting_bytes += bytes;
        self.waiting.push_back(Waiting { call, logs, bytes });
    }

    fn answer<T>(&mut self, reply: Reply<T>, answer: Answer<T>) {
        let seq = answer.seq();
        if let Some(waiter) = reply.store(answer) {
            self.wake_at(seq, waiter);
        }
    }

    /// Wakes a caller once the frame is durable, or never will be.
    pub(super) fn wake_at(&mut self, seq: Seq, waiter: Waiter) {
        if seq <= self.storage.durable() || self.storage.fence().is_some() {
            self.woken.push(waiter);
        } else {
            self.sleepers.push((seq, waiter));
        }
    }

    /// Leaves it to the caller to wake them, which must not happen under a lock.
    pub(super) fn take_woken(&mut self, waiters: &mut Vec<Waiter>) {
        waiters.append(&mut self.woken);
    }

    /// Answers what the storage has completed.
    pub(super) fn acknowledge(&mut self) {
        let (durable, fence) = (self.storage.durable(), self.storage.fence());
        let due = self
            .sleepers
            .extract_if(.., |(seq, _)| *seq <= durable || fence.is_some());
        self.woken.extend(due.map(|(_, waiter)| waiter));
        while let Some((id, result)) = self.storage.next_read() {
            if let Some(finish) = self.reads.remove(&id) {
                finish(self, result);
            }
        }
        if let Some(reason) = fence {
            for (_, reply) in std::mem::take(&mut self.followers).into_values().flatten() {
                self.answer(reply, Answer::at_once(Err(reason.into())));
            }
        }
        if !self.writers.is_empty() && self.has_room() {
            for reply in std::mem::take(&mut self.writers) {
                self.answer(reply, Answer::at_once(Ok(())));
            }
        }
    }

    /// Runs the calls that have waited, and the storage's own work.
    pub(super) fn turn(&mut self) {
        self.storage.begin_turn();
        while let Some(mut next) = self.waiting.pop_front() {
            if !(next.call)(self) {
                self.waiting.push_front(next);
                break;
            }
            self.waiting_bytes -= next.bytes;
            for log in next.logs {
                if let Entry::Occupied(mut count) = self.busy.entry(log) {
                    *count.get_mut() -= 1;
                    if *count.get() == 0 {
                        count.remove();
                    }
                }
            }
        }
        if self.waiting.is_empty() {
            self.waiting.shrink_to(1_024);
        }
        self.storage.turn(self.now());
        self.acknowledge();
    }

    /// Closes the storage once every call has run. Returns the outcome when it has stopped.
    pub(super) fn close(&mut self) -> Option<Result<(), EngineError>> {
        (!self.has_waiting() && self.storage.close(self.now())).then(|| {
            let is_damaged = self.storage.index().logs().any(|(_, log)| log.is_fenced());
            let fence = self
                .storage
                .fence()
                .or(is_damaged.then_some(FenceReason::Damaged));
            fence.map_or(Ok(()), |reason| Err(reason.into()))
        })
    }

    fn backlog(&self) -> usize {
        self.waiting_bytes + self.storage.unsynced_bytes()
    }

    fn has_room(&self) -> bool {
        self.backlog() < self.max_backlog || self.storage.fence().is_some()
    }

    pub(super) fn await_room(&mut self) -> Step<()> {
        if self.has_room() {
            done(Ok(()), Seq(0))
        } else {
            Step::Later(Box::new(|sequencer, reply| sequencer.writers.push(reply)))
        }
    }

    pub(super) fn stats(&self) -> EngineStats {
        EngineStats::of(&self.storage.usage(), self.waiting_bytes, self.written)
    }

    /// Appends a small record to the batch of the log's previous ones, unless anything about it needs a closer look.
    pub(super) fn coalesce(
        &mut self,
        now: Now,
        log: LogNumber,
        record: NewRecord<'_>,
    ) -> Option<Answer<Offset>> {
        let is_followed = !self.followers.is_empty() && self.followers.contains_key(&log);
        if is_followed
            || self.has_waiting()
            || self.failures.has(log)
            || self.storage.fence().is_some()
            || self.is_saturated()
        {
            return None;
        }
        let (offset, seq) = self.coalescer.append(now, log, record, &mut self.storage)?;
        self.written = (
            self.written.0 + 1,
            self.written.1 + record.value.map_or(0, |it| it.len() as u64),
        );
        Some(Answer::new(Ok(offset), seq))
    }

    /// Ends the batch of [`Sequencer::coalesce`]. It must come before any other call, and before a frame is taken.
    pub(super) fn end_batch(&mut self) {
        self.coalescer.flush(&mut self.storage);
    }

    fn is_saturated(&self) -> bool {
        self.storage.unsynced_bytes() >= UNSYNCED_BYTES.min(self.max_backlog)
    }

    /// Applies and empties a change, unless it is blocked. One that its handle has `refused` fails in its turn, so that it cancels
    /// the later ones.
    pub(super) fn change<T: Default>(
        &mut self,
        now: Now,
        (change, refused): (&mut Change, &mut Option<Box<EngineError>>),
        stamp: Stamp,
        on_append: fn(&mut T, Offset),
    ) -> Step<T> {
        let cause = self.failures.cancelling(change.logs(), stamp);
        let cause = cause.filter(|_| !Canary::FailureCancelsNothing.is_on());
        let result = match cause
            .map(EngineError::Cancelled)
            .or_else(|| refused.take().map(|it| *it))
        {
            // A lasting state says more.
            Some(error) => Poll::Ready(Err(self.lasting_refusal(change).unwrap_or(error))),
            None => self.apply(now, change, on_append),
        };
        match result {
            Poll::Pending => Step::Blocked,
            Poll::Ready(Ok(value)) if Canary::EmbeddedAckBeforeSync.is_on() => done(Ok(value), Seq(0)),
            Poll::Ready(Ok(value)) => done(Ok(value), self.storage.last_seq()),
            Poll::Ready(Err(error)) => {
                self.failures.sweep(stamp, |log| self.busy.contains_key(&log));
                let notice = self.failures.add(change.logs(), &error.cause());
                let seq =
                    if matches!(error, EngineError::Deleted(_)) { self.last_deletion() } else { Seq(0) };
                Step::Done(Answer::new(Err(error), seq).with_notice(notice))
            }
        }
    }

    fn lasting_refusal(&self, change: &Change) -> Option<EngineError> {
        let fence = self.storage.fence().map(EngineError::from);
        fence.or_else(|| change.lasting_refusal(self.storage.index()))
    }

    fn last_deletion(&self) -> Seq {
        self.storage.index().last_deletion()
    }

    fn apply<T: Default>(
        &mut self,
        now: Now,
        change: &mut Change,
        on_append: fn(&mut T, Offset),
    ) -> Poll<Result<T, EngineError>> {
        if let Some(reason) = self.storage.fence() {
            return Poll::Ready(Err(reason.into()));
        }
        let demand = change.check(self.storage.index())?;
        if self.is_saturated() {
            return Poll::Pending;
        }
        let has_data = change.sizes().next().is_some();
        std::task::ready!(self.storage.admit(now, demand)).map_err(|error| lack_of_space(error, has_data))?;
        for bytes in change.sizes() {
            self.written = (self.written.0 + 1, self.written.1 + bytes as u64);
        }
        let followed = (!self.followers.is_empty()).then(|| Vec::from_iter(change.logs()));
        let mut value = T::default();
        std::mem::take(change).apply(&mut self.storage, |offset| on_append(&mut value, offset));
        followed
            .into_iter()
            .flatten()
            .for_each(|log| self.pass_followers(log));
        Poll::Ready(Ok(value))
    }

    fn pass_followers(&mut self, log: LogNumber) {
        let Entry::Occupied(mut followers) = self.followers.entry(log) else {
            return;
        };
        let end = self.storage.index().log(log).map(|it| it.bounds().end);
        let passed = followers
            .get_mut()
            .extract_if(.., |(offset, _)| end.is_none_or(|end| *offset < end));
        let passed = Vec::from_iter(passed);
        if followers.get().is_empty() {
            followers.remove();
        }
        for (_, reply) in passed {
            let result = end.map(drop).ok_or(EngineError::Deleted(log.0));
            self.answer(reply, Answer::new(result, self.storage.last_seq()));
        }
    }

    /// Whether the log exists. With `creates`, it does afterwards.
    pub(super) fn open(
        &mut self,
        number: LogNumber,
        creates: bool,
    ) -> Poll<(Result<bool, EngineError>, Seq)> {
        Poll::Ready(match self.storage.index().log(number) {
            Some(log) => (Ok(true), log.settled()),
            None if !creates => (Ok(false), self.last_deletion()),
            None => {
                let change = &mut Change::of(number, Operation::Edit(Edit::Create));
                match std::task::ready!(self.apply(self.now(), change, |(), _| ())) {
                    Ok(()) => (Ok(true), self.storage.last_seq()),
                    Err(error) => (Err(error), Seq(0)),
                }
            }
        })
    }

    pub(super) fn list(&mut self) -> Step<Vec<u32>> {
        let index = self.storage.index();
        let mut numbers = Vec::from_iter(index.logs().map(|(number, _)| number.0));
        numbers.sort_unstable();
        let seq = index
            .logs()
            .map(|(_, log)| log.settled())
            .fold(self.last_deletion(), Seq::max);
        done(self.storage.fence().map_or(Ok(numbers), |it| Err(it.into())), seq)
    }

    /// Answers from a log that can tell its bounds, with its end in this scope.
    fn query<T>(
        &self,
        number: LogNumber,
        scope: Scope,
        answer: impl FnOnce(&Log, Offset) -> Result<T, EngineError>,
    ) -> Step<T> {
        let Some(log) = self.storage.index().log(number) else {
            return done(Err(EngineError::Deleted(number.0)), self.last_deletion());
        };
        let result = if log.is_fenced() {
            Err(FenceReason::Damaged.into())
        } else {
            answer(log, self.end_of(log, scope))
        };
        let is_due = scope == Scope::Durable || self.storage.fence().is_some();
        done(result, if is_due { log.settled() } else { Seq(0) })
    }

    fn end_of(&self, log: &Log, scope: Scope) -> Offset {
        match scope {
            Scope::Durable => log.durable_end(self.storage.durable()),
            Scope::Pending => log.bounds().end,
        }
    }

    pub(super) fn status(&self, number: LogNumber, scope: Scope) -> Step<LogStatus> {
        self.query(number, scope, |log, end| {
            Ok(LogStatus {
                start: log.bounds().start,
                end,
                epoch: log.bounds().epoch(),
                bytes: log.bytes_below(end),
            })
        })
    }

    pub(super) fn epoch_end(
        &self,
        number: LogNumber,
        epoch: LeaderEpoch,
    ) -> Step<Option<(LeaderEpoch, Offset)>> {
        self.query(number, Scope::Durable, |log, end| {
            Ok(log
                .bounds()
                .epoch_end(epoch)
                .map(|(epoch, it)| (epoch, it.min(end))))
        })
    }

    pub(super) fn value(&mut self, number: LogNumber) -> Step<Option<Vec<u8>>> {
        let fence = self.storage.fence();
        let log = self.storage.index().log(number);
        let Some(seq) = log
            .filter(|it| it.value().is_none() && !it.is_fenced() && fence.is_none())
            .map(Log::settled)
        else {
            return self.query(number, Scope::Durable, |log, _| match fence {
                Some(reason) => Err(reason.into()),
                None => Ok(log.value().flatten().map(<[u8]>::to_vec)),
            });
        };
        let (digest, outcome) = self.storage.read_value(number);
        self.after_read(outcome, seq, move |sequencer, result| {
            let fetched = match result {
                Err(ReadError::Damaged { .. }) => return Err(EngineError::ValueLost(number.0)),
                result => Fetched::new(Offset(0), result?),
            };
            let record = fetched.records().next().transpose()?;
            let value = record.and_then(|it| it.value).unwrap_or_default();
            sequencer.storage.keep_value(number, digest, value);
            Ok(Some(value.to_vec()))
        })
    }

    pub(super) fn wait_for(&mut self, number: LogNumber, offset: Offset) -> Step<()> {
        let log = self.storage.index().log(number).filter(|it| !it.is_fenced());
        match (log, self.storage.fence()) {
            (Some(log), _) if offset >= self.end_of(log, Scope::Durable) && offset < log.bounds().end => {
                done(Ok(()), log.changed())
            }
            (Some(log), Some(reason)) if offset >= log.bounds().end => done(Err(reason.into()), Seq(0)),
            (Some(log), None) if offset >= log.bounds().end => {
                Step::Later(Box::new(move |sequencer, reply| {
                    let followers = sequencer.followers.entry(number).or_default();
                    if followers.len() == followers.capacity() {
                        followers.retain(|(_, reply)| !reply.is_abandoned());
                    }
                    followers.push((offset, reply));
                }))
            }
            _ => self.query(number, Scope::Durable, |_, _| Ok(())),
        }
    }

    pub(super) fn read(
        &mut self,
        number: LogNumber,
        scope: Scope,
        offsets: &Range<Offset>,
        max_bytes: usize,
    ) -> Step<Fetched> {
        let from = offsets.start;
        let found = self.storage.index().log(number).and_then(|log| {
            let wanted = from..offsets.end.min(self.end_of(log, scope));
            // After a fence, records are served even if a change of their log has an unknown outcome.
            let waits = scope == Scope::Durable && self.storage.fence().is_none();
            (from >= log.bounds().start && !wanted.is_empty())
                .then(|| (wanted, if waits { log.settled() } else { Seq(0) }))
        });
        let Some((wanted, seq)) = found else {
            return self.query(number, scope, |log, _| {
                let (log_start, log_end) = (log.bounds().start, log.bounds().end);
                if (log_start..=log_end).contains(&from) {
                    Ok(Fetched::new(from, Records::new()))
                } else {
                    Err(ReadError::OutOfRange { log_start, log_end }.into())
                }
            });
        };
        let outcome = self.storage.read(|| (self.clock)(), number, wanted, max_bytes);
        self.after_read(outcome, seq, move |_, result| Ok(Fetched::new(from, result?)))
    }

    fn after_read<T: Send + 'static>(
        &mut self,
        outcome: Outcome,
        seq: Seq,
        finish: impl FnOnce(&mut Sequencer, Result<Records, ReadError>) -> Result<T, EngineError> + Send + 'static,
    ) -> Step<T> {
        let id = match outcome {
            Outcome::Now(result) => return done(finish(self, result), seq),
            Outcome::Later(id) => id,
        };
        Step::Later(Box::new(move |sequencer, reply| {
            let answer: Finish = Box::new(move |sequencer, result| {
                let answer = Answer::new(finish(sequencer, result), seq);
                sequencer.answer(reply, answer);
            });
            sequencer.reads.insert(id, answer);
        }))
    }
}

fn lack_of_space(error: DiskError, has_data: bool) -> EngineError {
    match error {
        _ if has_data => AppendError::of_allocation(error).into(),
        DiskError::NoSpace => CommandError::NoSpace.into(),
        _ => CommandError::Disk(error).into(),
    }
}
