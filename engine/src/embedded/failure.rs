//! Cancels the changes that were submitted before the program had learned of an earlier one's failure in the same log.
//!
//! That the error is ready is not enough: a writer with many appends in flight submits more before it gets to look at it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use foldhash::HashMap;

use super::EngineError;
use super::storage::LogNumber;

/// How many failures the program had learned of when it submitted a change.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stamp(u64);

/// The failures that the program has learned of.
#[derive(Debug, Clone, Default)]
pub(super) struct Learned(Arc<AtomicU64>);

impl Learned {
    pub(super) fn stamp(&self) -> Stamp {
        Stamp(self.0.load(SeqCst))
    }
}

/// The failure of a change in one log, which the changes that it has cancelled there share.
#[derive(Debug)]
struct Failure {
    cause: Arc<EngineError>,
    learned: Learned,
    /// The first stamp after the program has received one of its errors.
    known_from: AtomicU64,
}

impl Failure {
    fn cancels(&self, stamp: Stamp) -> bool {
        stamp.0 < self.known_from.load(SeqCst)
    }
}

/// The failures that an error tells the program of: one for each log of its change.
#[derive(Debug, Default)]
pub(super) struct Notice(Box<[Arc<Failure>]>);

impl Notice {
    pub(super) fn on_received(self) {
        for failure in self.0 {
            let next = failure.learned.0.fetch_add(1, SeqCst) + 1;
            failure.known_from.fetch_min(next, SeqCst);
        }
    }
}

/// A log's failure outlasts its deletion, because `Engine::log` may create it again before the program has learned of it.
#[derive(Default)]
pub(super) struct Failures {
    by_log: HashMap<LogNumber, Arc<Failure>>,
    learned: Learned,
    sweeps_at: usize,
}

impl Failures {
    pub(super) fn learned(&self) -> &Learned {
        &self.learned
    }

    /// Whether a change of the log may have to be cancelled.
    pub(super) fn has(&self, log: LogNumber) -> bool {
        !self.by_log.is_empty() && self.by_log.contains_key(&log)
    }

    /// Why the next change of these logs is cancelled, if it is.
    pub(super) fn cancelling(
        &mut self,
        logs: impl Iterator<Item = LogNumber>,
        stamp: Stamp,
    ) -> Option<Arc<EngineError>> {
        let mut cause = None;
        for id in logs.take(if self.by_log.is_empty() { 0 } else { usize::MAX }) {
            match self.by_log.get(&id) {
                Some(failure) if failure.cancels(stamp) => {
                    _ = cause.get_or_insert(Arc::clone(&failure.cause));
                }
                Some(_) => _ = self.by_log.remove(&id),
                None => {}
            }
        }
        cause
    }

    /// Notes that the next change of these logs has failed, or was cancelled.
    pub(super) fn add(&mut self, logs: impl Iterator<Item = LogNumber>, cause: &Arc<EngineError>) -> Notice {
        let new = || {
            Arc::new(Failure {
                cause: Arc::clone(cause),
                learned: self.learned.clone(),
                known_from: AtomicU64::new(u64::MAX),
            })
        };
        let of_log = |id: LogNumber| Arc::clone(self.by_log.entry(id).or_insert_with(new));
        Notice(logs.map(of_log).collect())
    }

    /// Now and then forgets the failures that were known at `stamp`, unless an earlier change of their log may be waiting.
    /// Those of deleted logs would otherwise pile up.
    pub(super) fn sweep(&mut self, stamp: Stamp, is_busy: impl Fn(LogNumber) -> bool) {
        if self.by_log.len() >= self.sweeps_at {
            self.by_log.retain(|id, it| it.cancels(stamp) || is_busy(*id));
            self.sweeps_at = 2 * self.by_log.len() + 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_failures_that_can_still_cancel_a_change_are_kept() {
        let (mut failures, cause) = (Failures::default(), Arc::new(EngineError::EmptyBatch));
        let first = failures.learned().stamp();
        drop(failures.add([LogNumber(0)].into_iter(), &cause));
        for number in 1..1_000 {
            failures.sweep(failures.learned().stamp(), |id| id == LogNumber(1));
            failures
                .add([LogNumber(number)].into_iter(), &cause)
                .on_received();
        }
        assert!(failures.by_log.len() < 10);
        assert!(
            failures
                .cancelling([LogNumber(0)].into_iter(), failures.learned().stamp())
                .is_some()
        );
        assert!(failures.cancelling([LogNumber(1)].into_iter(), first).is_some());
    }
}
