//! The result of an operation, on its way from the engine's thread to the caller.
//!
//! A channel wakes its receiver with each value. A caller on the same core then preempts the engine once for every append, so
//! here the results of a sync are all stored before anyone is woken.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::EngineError;
use super::failure::Notice;
use super::waiter::{Seat, Waiter};

#[derive(Debug)]
enum State<T> {
    Waiting(Option<Waiter>),
    Done(Result<T, EngineError>, Notice),
}

#[derive(Debug)]
struct Slot<T>(Mutex<State<T>>);

impl<T> Slot<T> {
    fn new(state: State<T>) -> Arc<Slot<T>> {
        Arc::new(Slot(Mutex::new(state)))
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The result of an operation that is already submitted. Dropping it does not cancel the operation.
#[derive(Debug)]
#[must_use = "wait for it, or await it, to learn whether the operation succeeded"]
pub struct Pending<T>(Arc<Slot<T>>);

impl<T> Pending<T> {
    pub(super) fn new() -> (Reply<T>, Pending<T>) {
        let slot = Slot::new(State::Waiting(None));
        (Reply(Some(Arc::clone(&slot))), Pending(slot))
    }

    pub(super) fn of(result: Result<T, EngineError>) -> Pending<T> {
        Pending(Slot::new(State::Done(result, Notice::default())))
    }

    /// Blocks this thread until the operation completes.
    ///
    /// # Errors
    /// The operation's error.
    pub fn wait(self) -> Result<T, EngineError> {
        self.wait_until(None)
            .expect("only a deadline ends the wait early")
    }

    /// Like [`wait`](Self::wait), for at most `timeout`.
    ///
    /// # Errors
    /// The `Pending` itself, if the time has run out. The operation goes on.
    pub fn wait_timeout(self, timeout: Duration) -> Result<Result<T, EngineError>, Pending<T>> {
        self.wait_until(Instant::now().checked_add(timeout)).ok_or(self)
    }

    fn wait_until(&self, deadline: Option<Instant>) -> Option<Result<T, EngineError>> {
        let seat = Seat::own();
        loop {
            let wake_ups = seat.wake_ups();
            if let Poll::Ready(result) = self.take(|| Waiter::Thread(seat)) {
                return Some(result);
            }
            let left = match deadline {
                Some(deadline) => Some(deadline.checked_duration_since(Instant::now())?),
                None => None,
            };
            seat.sleep(wake_ups, left);
        }
    }

    fn take(&self, waiter: impl FnOnce() -> Waiter) -> Poll<Result<T, EngineError>> {
        match &mut *self.0.lock() {
            State::Done(result, notice) => {
                std::mem::take(notice).on_received();
                Poll::Ready(std::mem::replace(result, Err(EngineError::Closed)))
            }
            State::Waiting(known) => {
                *known = Some(waiter());
                Poll::Pending
            }
        }
    }
}

impl<T> Future for Pending<T> {
    type Output = Result<T, EngineError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.take(|| Waiter::Task(context.waker().clone()))
    }
}

/// The engine's end. Dropping it fails the operation with [`EngineError::Closed`].
pub(super) struct Reply<T>(Option<Arc<Slot<T>>>);

impl<T> Reply<T> {
    pub(super) fn send(self, result: Result<T, EngineError>) {
        self.store(result).into_iter().for_each(Waiter::wake);
    }

    /// Like [`send`](Self::send), but leaves it to the caller to wake the receiver.
    #[must_use]
    pub(super) fn store(mut self, result: Result<T, EngineError>) -> Option<Waiter> {
        self.finish(result, Notice::default())
    }

    pub(super) fn fail(mut self, error: EngineError, notice: Notice) {
        self.finish(Err(error), notice).into_iter().for_each(Waiter::wake);
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.0.as_ref().is_none_or(|slot| Arc::strong_count(slot) == 1)
    }

    fn finish(&mut self, result: Result<T, EngineError>, notice: Notice) -> Option<Waiter> {
        let slot = self.0.take()?;
        let before = std::mem::replace(&mut *slot.lock(), State::Done(result, notice));
        match before {
            State::Waiting(waiter) => waiter,
            State::Done(..) => unreachable!("only the reply stores a result, and only once"),
        }
    }
}

impl<T> Drop for Reply<T> {
    fn drop(&mut self) {
        self.finish(Err(EngineError::Closed), Notice::default())
            .into_iter()
            .for_each(Waiter::wake);
    }
}
