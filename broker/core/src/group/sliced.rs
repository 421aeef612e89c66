//! Runs a long computation in slices, between which the shard serves other requests.
//!
//! The computation is an `async` block that awaits nothing but its [`StepBudget`], so it needs no executor.

use std::cell::Cell;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// The steps that are left in the current slice. A step is about one operation on a map.
#[derive(Debug, Clone, Default)]
pub(super) struct StepBudget(Rc<Cell<usize>>);

impl StepBudget {
    pub(super) fn refill(&self, steps: usize) {
        self.0.set(steps);
    }

    /// Takes steps, unless none are left. The last taker of a slice may overdraw it.
    pub(super) fn take(&self, steps: usize) -> bool {
        self.0.replace(self.0.get().saturating_sub(steps)) > 0
    }

    /// Takes steps, and first waits for the next slice if none are left.
    pub(super) async fn spend(&self, steps: usize) {
        poll_fn(|_| if self.take(steps) { Poll::Ready(()) } else { Poll::Pending }).await;
    }
}

pub(super) struct Sliced<T>(Pin<Box<dyn Future<Output = T>>>);

impl<T> Sliced<T> {
    pub(super) fn new(work: impl Future<Output = T> + 'static) -> Sliced<T> {
        Sliced(Box::pin(work))
    }

    /// Continues until the result is there or the budget is used up. Must not be called after the result.
    pub(super) fn resume(&mut self) -> Poll<T> {
        self.0.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }
}

impl<T> fmt::Debug for Sliced<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sliced").finish_non_exhaustive()
    }
}
