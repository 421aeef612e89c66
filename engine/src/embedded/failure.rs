//! Tells whether a change was submitted before the program had learned of an earlier one's failure.
//!
//! That the error is ready is not enough: a writer with many appends in flight submits more before it gets to look at it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use super::EngineError;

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

/// The failure of a change, which the changes that it has cancelled share.
#[derive(Debug)]
pub(super) struct Failure {
    cause: String,
    learned: Learned,
    /// The first stamp after the program has received one of its errors.
    known_from: AtomicU64,
}

impl Failure {
    pub(super) fn new(error: &EngineError, learned: &Learned) -> Arc<Failure> {
        Arc::new(Failure {
            cause: error.to_string(),
            learned: learned.clone(),
            known_from: AtomicU64::new(u64::MAX),
        })
    }

    pub(super) fn on_received(&self) {
        self.known_from
            .fetch_min(self.learned.0.fetch_add(1, SeqCst) + 1, SeqCst);
    }

    pub(super) fn cancels(&self, stamp: Stamp) -> bool {
        stamp.0 < self.known_from.load(SeqCst)
    }

    pub(super) fn cancellation(&self) -> EngineError {
        EngineError::Cancelled(self.cause.clone())
    }
}
