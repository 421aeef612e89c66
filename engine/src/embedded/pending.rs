//! The result of a call, on its way to the caller.
//!
//! Most results are known when the call returns, and only wait for their frame. The others come through a slot.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use super::EngineError;
use super::failure::Notice;
use super::shared::Shared;
use super::storage::Seq;
use super::waiter::{Seat, Waiter};

/// A result that holds once a frame is durable.
#[derive(Debug)]
pub(super) struct Answer<T> {
    /// A large error would make every result slow to move.
    result: Result<T, Box<EngineError>>,
    seq: Seq,
    notice: Notice,
}

impl<T> Answer<T> {
    pub(super) fn new(result: Result<T, EngineError>, seq: Seq) -> Answer<T> {
        let (result, notice) = (result.map_err(Box::new), Notice::default());
        Answer { result, seq, notice }
    }

    pub(super) fn at_once(result: Result<T, EngineError>) -> Answer<T> {
        Answer::new(result, Seq(0))
    }

    pub(super) fn with_notice(self, notice: Notice) -> Answer<T> {
        Answer { notice, ..self }
    }

    pub(super) fn seq(&self) -> Seq {
        self.seq
    }
}

#[derive(Debug)]
enum Content<T> {
    Empty(Option<Waiter>),
    Full(Answer<T>),
}

#[derive(Debug)]
struct Slot<T>(Mutex<Content<T>>);

impl<T> Slot<T> {
    fn lock(&self) -> MutexGuard<'_, Content<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self, waiter: impl FnOnce() -> Waiter) -> Poll<Answer<T>> {
        let mut content = self.lock();
        match std::mem::replace(&mut *content, Content::Empty(None)) {
            Content::Full(answer) => Poll::Ready(answer),
            Content::Empty(_) => {
                *content = Content::Empty(Some(waiter()));
                Poll::Pending
            }
        }
    }
}

/// The result of an operation that is already submitted. Dropping it does not cancel the operation.
#[derive(Debug)]
#[must_use = "wait for it, or await it, to learn whether the operation succeeded"]
pub struct Pending<T> {
    /// `None` while it is to come through the slot, and once it was taken.
    answer: Option<Answer<T>>,
    slot: Option<Arc<Slot<T>>>,
    /// `None` if the answer's frame is durable.
    shared: Option<Arc<Shared>>,
}

impl<T> Unpin for Pending<T> {}

impl<T> Pending<T> {
    pub(super) fn known(answer: Answer<T>, shared: Option<Arc<Shared>>) -> Pending<T> {
        let (answer, slot) = (Some(answer), None);
        Pending { answer, slot, shared }
    }

    pub(super) fn of(result: Result<T, EngineError>) -> Pending<T> {
        Pending::known(Answer::at_once(result), None)
    }

    pub(super) fn awaited(shared: &Arc<Shared>) -> (Reply<T>, Pending<T>) {
        let slot = Some(Arc::new(Slot(Mutex::new(Content::Empty(None)))));
        let (answer, shared) = (None, Some(Arc::clone(shared)));
        (Reply(slot.clone()), Pending { answer, slot, shared })
    }

    /// Blocks this thread until the operation completes. A lone writer then writes to the disk itself, which is fastest.
    ///
    /// # Errors
    /// The operation's error.
    pub fn wait(mut self) -> Result<T, EngineError> {
        self.wait_until(None)
            .expect("only a deadline ends the wait early")
    }

    /// Like [`wait`](Self::wait), for at most `timeout`.
    ///
    /// # Errors
    /// The `Pending` itself, if the time has run out. The operation goes on.
    pub fn wait_timeout(mut self, timeout: Duration) -> Result<Result<T, EngineError>, Pending<T>> {
        self.wait_until(Instant::now().checked_add(timeout)).ok_or(self)
    }

    fn wait_until(&mut self, deadline: Option<Instant>) -> Option<Result<T, EngineError>> {
        let seat = Seat::own();
        loop {
            let wake_ups = seat.wake_ups();
            if let Poll::Ready(result) = self.take(|| Waiter::Thread(seat), deadline.is_none()) {
                return Some(result);
            }
            let left = match deadline {
                Some(deadline) => Some(deadline.checked_duration_since(Instant::now())?),
                None => None,
            };
            seat.sleep(wake_ups, left);
        }
    }

    pub(super) fn take(
        &mut self,
        waiter: impl Fn() -> Waiter,
        may_write: bool,
    ) -> Poll<Result<T, EngineError>> {
        if let Some(slot) = &self.slot {
            (self.answer, self.slot) = (Some(ready!(slot.take(&waiter))), None);
        }
        let durable = match (&self.shared, &self.answer) {
            (Some(shared), Some(answer)) => ready!(shared.poll_durable(answer.seq, waiter, may_write)),
            _ => Ok(()),
        };
        let Answer { result, notice, .. } = self.answer.take().ok_or(EngineError::Closed)?;
        notice.on_received();
        Poll::Ready(durable.and_then(|()| result.map_err(|it| *it)))
    }
}

impl<T> Future for Pending<T> {
    type Output = Result<T, EngineError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.get_mut()
            .take(|| Waiter::Task(context.waker().clone()), false)
    }
}

/// The engine's end of a slot. Dropping it fails the operation with [`EngineError::Closed`].
pub(super) struct Reply<T>(Option<Arc<Slot<T>>>);

impl<T> Reply<T> {
    /// Leaves it to the caller to wake the receiver. Woken one by one, each would first take the core from the engine's thread.
    #[must_use]
    pub(super) fn store(mut self, answer: Answer<T>) -> Option<Waiter> {
        self.finish(answer)
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.0.as_ref().is_none_or(|slot| Arc::strong_count(slot) == 1)
    }

    fn finish(&mut self, answer: Answer<T>) -> Option<Waiter> {
        let slot = self.0.take()?;
        let before = std::mem::replace(&mut *slot.lock(), Content::Full(answer));
        match before {
            Content::Empty(waiter) => waiter,
            Content::Full(_) => unreachable!("only the reply stores an answer, and only once"),
        }
    }
}

impl<T> Drop for Reply<T> {
    fn drop(&mut self) {
        // Nobody waits for one that was abandoned.
        if !self.is_abandoned() {
            let closed = Answer::at_once(Err(EngineError::Closed));
            self.finish(closed).into_iter().for_each(Waiter::wake);
        }
    }
}
