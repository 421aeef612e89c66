//! The delivery state of a group's records in one partition, from the first unfinished one to the last that was delivered.

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;

use ringfence_protocol::kafka::share::DeliveryCounts;
use ringfence_protocol::native::share::{ASSUMED_EPOCH, Progress, Run};

use super::acknowledgements::{Acknowledgements, Verdict};
use super::lots::Lots;
use crate::{Canary, GroupError, MonoTime};

const FINISHED: i8 = -1;
const PAST_END: GroupError = GroupError::INVALID_REQUEST.because("these offsets have not been delivered yet");

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Lock {
    pub(super) member: Arc<str>,
    pub(super) deadline: MonoTime,
}

/// The numbers count failed deliveries.
#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    Available(i8),
    Acquired(i8, Lock),
    Finished,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Span {
    offsets: Range<u64>,
    state: State,
}

impl Span {
    fn len(&self) -> i64 {
        (self.offsets.end - self.offsets.start).cast_signed()
    }

    fn lock(&self) -> Option<&Lock> {
        match &self.state {
            State::Acquired(_, lock) => Some(lock),
            _ => None,
        }
    }

    /// Counts a failed delivery.
    fn release(&mut self, limit: i32, counts: &mut DeliveryCounts) {
        match self.state {
            State::Acquired(failed, _) if i32::from(failed) + 1 < limit => {
                self.state = State::Available(failed + 1);
            }
            _ => {
                self.state = State::Finished;
                counts.exhausted += self.len();
            }
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Window {
    start: u64,
    /// Contiguous from `start`. Later offsets are available.
    spans: Vec<Span>,
    /// Not stored. As in Kafka, each loaded run that has failed is one.
    pub(super) lots: Lots,
    /// See [`Progress::epoch`].
    epoch: (i32, u64),
    counts: DeliveryCounts,
    /// Grows with each change.
    version: i64,
}

impl Window {
    /// Allows for the spare capacity of the list.
    pub(super) const SPAN_BYTES: usize = 2 * size_of::<Span>();

    pub(super) fn restore(progress: &Progress) -> Window {
        let mut window = Window {
            start: progress.start.cast_unsigned(),
            epoch: (progress.epoch, progress.epoch_offset.cast_unsigned()),
            counts: progress.counts,
            ..Window::default()
        };
        for run in &progress.runs {
            let offsets = window.end()..window.end() + run.length.cast_unsigned();
            if run.attempts > 0 {
                window.lots.add(offsets.clone(), None);
            }
            window.spans.push(Span {
                offsets,
                state: if run.attempts == FINISHED {
                    State::Finished
                } else {
                    State::Available(run.attempts)
                },
            });
        }
        window
    }

    /// Locks are not stored, and their attempts do not count: the records may never have been sent.
    pub(super) fn progress(&self) -> Progress {
        let mut runs: Vec<Run> = Vec::new();
        for span in &self.spans {
            let attempts = match span.state {
                State::Acquired(..) if Canary::ShareStoresLocksAsFinished.is_on() => FINISHED,
                State::Available(failed) | State::Acquired(failed, _) => failed,
                State::Finished => FINISHED,
            };
            match runs.last_mut() {
                Some(last) if last.attempts == attempts => last.length += span.len(),
                _ => runs.push(Run {
                    length: span.len(),
                    attempts,
                }),
            }
        }
        Progress {
            start: self.start.cast_signed(),
            epoch: self.epoch.0,
            epoch_offset: self.epoch.1.cast_signed(),
            counts: self.counts,
            runs,
        }
    }

    pub(super) fn start(&self) -> u64 {
        self.start
    }

    pub(super) fn end(&self) -> u64 {
        self.spans.last().map_or(self.start, |last| last.offsets.end)
    }

    pub(super) fn version(&self) -> i64 {
        self.version
    }

    pub(super) fn has_locks(&self) -> bool {
        self.counts.in_flight > 0
    }

    /// The most memory that acknowledgements can make it take.
    pub(super) fn weight(&self) -> usize {
        self.spans_weight() + self.lots.weight()
    }

    fn spans_weight(&self) -> usize {
        Window::SPAN_BYTES * (self.spans.len() + self.counts.in_flight as usize)
    }

    pub(super) fn next_expiry(&self) -> Option<MonoTime> {
        let deadlines = self.spans.iter().filter_map(|span| Some(span.lock()?.deadline));
        deadlines.min().filter(|_| !Canary::ShareLocksNeverExpire.is_on())
    }

    /// The first available offsets at or after `from`, and their failed deliveries.
    pub(super) fn available(&self, from: u64) -> (Range<u64>, i8) {
        let found = self.spans[self.position(from)..]
            .iter()
            .find_map(|span| match span.state {
                State::Available(failed) => Some((span.offsets.start.max(from)..span.offsets.end, failed)),
                _ => None,
            });
        found.unwrap_or((self.end().max(from)..u64::MAX, 0))
    }

    /// The most failed deliveries of any that is available.
    pub(super) fn most_failed(&self, offsets: Range<u64>) -> i8 {
        let spans = self.spans[self.position(offsets.start)..].iter();
        let within = spans.take_while(|span| span.offsets.start < offsets.end);
        within.fold(0, |most, span| match span.state {
            State::Available(failed) => most.max(failed),
            _ => most,
        })
    }

    /// Notes the epoch of a batch before it is acquired or skipped.
    pub(super) fn note_epoch(&mut self, epoch: i32, base_offset: u64) {
        if epoch > self.epoch.0 || self.epoch.1 == ASSUMED_EPOCH.cast_unsigned() {
            self.epoch = (epoch, base_offset);
        }
    }

    /// Gives a start without an epoch that of the leader, so that a successor can [truncate](Self::truncate) it.
    pub(super) fn assume_epoch(&mut self, epoch: i32) {
        if self.epoch.0 < 0 && self.start > 0 {
            self.epoch = (epoch, ASSUMED_EPOCH.cast_unsigned());
            self.version += 1;
        }
    }

    /// Locks available offsets. Call [`Self::settle`] after the last.
    pub(super) fn acquire(&mut self, offsets: Range<u64>, lock: &Lock) {
        self.change(offsets, |span, counts| {
            debug_assert!(matches!(span.state, State::Available(_)));
            if let State::Available(failed) = span.state {
                counts.redelivered += span.len() * i64::from(failed > 0);
                span.state = State::Acquired(failed, lock.clone());
            }
        });
    }

    /// Finishes offsets that have nothing to deliver, unless they are locked. Call [`Self::settle`] after the last.
    pub(super) fn skip(&mut self, offsets: Range<u64>) {
        self.change(offsets, |span, _| {
            if span.lock().is_none() {
                span.state = State::Finished;
            }
        });
    }

    /// Applies all or none. As in Kafka, offsets below the start need no lock. `renewed` names the member.
    pub(super) fn acknowledge(
        &mut self,
        all: &Acknowledgements,
        renewed: &Lock,
        limit: i32,
    ) -> Result<(), GroupError> {
        for (offsets, _) in all.0.iter().filter(|(offsets, _)| offsets.end > self.start) {
            GroupError::INVALID_RECORD_STATE.unless(!self.spans.is_empty())?;
            PAST_END.unless(offsets.end <= self.end())?;
            let spans = &self.spans[self.position(offsets.start)..=self.position(offsets.end - 1)];
            let is_own = |span: &Span| span.lock().is_some_and(|lock| lock.member == renewed.member);
            GroupError::INVALID_RECORD_STATE.unless(spans.iter().all(is_own))?;
        }
        for (offsets, verdict) in &all.0 {
            self.change(offsets.clone(), |span, counts| match (verdict, &mut span.state) {
                (Verdict::Renew, State::Acquired(_, lock)) => lock.deadline = renewed.deadline,
                (Verdict::Release, _) => span.release(limit, counts),
                (_, state) => *state = State::Finished,
            });
        }
        self.settle();
        Ok(())
    }

    /// Returns whether there was such a lock.
    pub(super) fn release_where(&mut self, limit: i32, is_over: impl Fn(&Lock) -> bool) -> bool {
        let before = self.version;
        for span in self
            .spans
            .iter_mut()
            .filter(|span| span.lock().is_some_and(&is_over))
        {
            span.release(limit, &mut self.counts);
            self.version += 1;
        }
        self.settle();
        self.version > before
    }

    /// Finishes the offsets that the log no longer has.
    pub(super) fn advance_to(&mut self, log_start: u64) {
        if log_start > self.start {
            self.change(self.start..log_start, |span, _| span.state = State::Finished);
            self.settle();
        }
    }

    /// Forgets the offsets that an unclean election has given to other records. In this leader's log, `epoch` is the
    /// highest up to the window's own, and ends at `epoch_end`.
    pub(super) fn truncate(&mut self, epoch: i32, epoch_end: u64) {
        let end = if epoch == self.epoch.0 { epoch_end } else { epoch_end.min(self.epoch.1) };
        if end < self.end() {
            let kept = self.split(end);
            self.spans.truncate(kept);
            self.lots.truncate(end);
            (self.start, self.epoch) = (self.start.min(end), (epoch, self.epoch.1.min(end)));
            self.version += 1;
            self.settle();
        }
    }

    /// Merges equal neighbours, advances the start and updates the counts.
    pub(super) fn settle(&mut self) {
        self.spans.dedup_by(|later, earlier| {
            debug_assert!(earlier.offsets.end == later.offsets.start && later.len() > 0);
            let is_equal = later.state == earlier.state;
            if is_equal {
                earlier.offsets.end = later.offsets.end;
            }
            is_equal
        });
        if self
            .spans
            .first()
            .is_some_and(|first| first.state == State::Finished)
        {
            self.start = self.spans.remove(0).offsets.end;
        }
        let total = |counts: fn(&&Span) -> bool| self.spans.iter().filter(counts).map(Span::len).sum();
        self.counts.finished = total(|span| span.state == State::Finished);
        self.counts.in_flight = total(|span| span.lock().is_some());
        self.spans.shrink_to(self.spans_weight() / size_of::<Span>() + 4);
        self.lots.advance_to(self.start);
    }

    /// The index of the first span that ends after `offset`.
    fn position(&self, offset: u64) -> usize {
        self.spans.partition_point(|span| span.offsets.end <= offset)
    }

    /// Like [`Self::position`], but no span then has offsets on both sides.
    fn split(&mut self, offset: u64) -> usize {
        let at = self.position(offset);
        let Some(span) = self.spans.get_mut(at).filter(|span| span.offsets.start < offset) else {
            return at;
        };
        let mut later = span.clone();
        (span.offsets.end, later.offsets.start) = (offset, offset);
        self.spans.insert(at + 1, later);
        at + 1
    }

    fn change(&mut self, offsets: Range<u64>, mut apply: impl FnMut(&mut Span, &mut DeliveryCounts)) {
        if offsets.end > self.end() {
            self.spans.push(Span {
                offsets: self.end()..offsets.end,
                state: State::Available(0),
            });
        }
        let (from, to) = (self.split(offsets.start), self.split(offsets.end));
        for span in &mut self.spans[from..to] {
            apply(span, &mut self.counts);
            self.version += 1;
        }
    }
}
