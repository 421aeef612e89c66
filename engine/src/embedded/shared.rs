//! What the handles and the engine's thread share: the sequencer, behind one lock. Nobody holds that during I/O.

use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::Poll;

use super::change::Change;
use super::lone::LoneWriter;
use super::pending::{Answer, Reply};
use super::sequencer::{Order, Sequencer, Step};
use super::storage::{Frame, LogNumber, Seq};
use super::waiter::{Seat, Waiter, wake_all};
use super::{EngineError, Pending};
use crate::error::FenceReason;
use crate::formats::batch::NewRecord;
use crate::io::fault::Fault;
use crate::io::mailbox::Waker;
use crate::io::{Completion, DiskError, DiskOp, OpId};
use crate::types::{Now, Offset};

/// Writes frames on the calling thread.
pub(super) trait FrameWriter: Send + Sync {
    /// `None` if it could not even begin.
    fn write(&self, frame: &Frame) -> Option<Result<(), DiskError>>;

    /// Handles may outlive the engine, and must not keep its files open.
    fn close(&self) {}
}

struct Core {
    sequencer: Sequencer,
    lone: LoneWriter,
    is_closing: bool,
    /// The fault plans that the engine's thread has yet to install.
    plans: Vec<(Vec<Fault>, Reply<()>)>,
}

/// What the engine's thread has to do next.
#[derive(Default)]
pub(super) struct Work {
    pub(super) ops: Vec<(OpId, DiskOp)>,
    pub(super) plans: Vec<(Vec<Fault>, Reply<()>)>,
    pub(super) woken: Vec<Waiter>,
    pub(super) until: Option<u64>,
    /// How the engine has closed.
    pub(super) outcome: Option<Result<(), EngineError>>,
}

pub(super) struct Shared {
    /// `None` once the engine has ended.
    core: Mutex<Option<Core>>,
    /// Copies of the storage's, for callers that only ask.
    durable: AtomicU64,
    fence: OnceLock<FenceReason>,
    changes: AtomicUsize,
    waker: Waker,
    writer: Box<dyn FrameWriter>,
    pub(super) max_batch_bytes: usize,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared").finish_non_exhaustive()
    }
}

impl Shared {
    pub(super) fn new(
        sequencer: Sequencer,
        waker: Waker,
        writer: Box<dyn FrameWriter>,
        max_batch_bytes: usize,
    ) -> Arc<Shared> {
        let core = Core {
            sequencer,
            lone: LoneWriter::default(),
            is_closing: false,
            plans: Vec::new(),
        };
        Arc::new(Shared {
            core: Mutex::new(Some(core)),
            durable: AtomicU64::new(0),
            fence: OnceLock::new(),
            changes: AtomicUsize::new(0),
            waker,
            writer,
            max_batch_bytes,
        })
    }

    /// After a panic under the lock, its state cannot be trusted, and the engine ends.
    fn lock(&self) -> MutexGuard<'_, Option<Core>> {
        self.core.lock().unwrap_or_else(|poisoned| {
            let mut core = poisoned.into_inner();
            if let Some(core) = &mut *core {
                core.sequencer.storage().set_fence(FenceReason::JournalFailed);
                core.is_closing = true;
            }
            core
        })
    }

    /// Runs `work` on a caller's thread, and then wakes whom that concerns. `None` if the engine has ended.
    fn enter<T>(&self, work: impl FnOnce(&mut Core) -> T) -> Option<T> {
        let (mut guard, mut woken) = (self.lock(), Vec::new());
        let core = guard.as_mut()?;
        let had_waiting = core.sequencer.has_waiting();
        let result = work(core);
        core.sequencer.take_woken(&mut woken);
        let has_call = !had_waiting && core.sequencer.has_waiting();
        let storage = core.sequencer.storage();
        let has_frame = storage.has_frame() && !(core.lone.is_holding() && core.lone.is_watched());
        let has_work = has_call || has_frame || storage.has_ops();
        drop(guard);
        if has_work {
            self.waker.wake();
        }
        wake_all(&mut woken);
        Some(result)
    }

    fn pending<T>(self: &Arc<Shared>, sequencer: &mut Sequencer, step: Step<T>) -> Option<Pending<T>> {
        Some(match step {
            Step::Blocked => return None,
            Step::Done(answer) if answer.seq() <= sequencer.storage().durable() => {
                Pending::known(answer, None)
            }
            Step::Done(answer) => Pending::known(answer, Some(Arc::clone(self))),
            Step::Later(register) => {
                let (reply, pending) = Pending::awaited(self);
                register(sequencer, reply);
                pending
            }
        })
    }

    fn submit<T>(&self, call: impl FnOnce(&mut Core) -> Pending<T>) -> Pending<T> {
        let pending = self.enter(|core| {
            core.sequencer.end_batch();
            (!core.is_closing).then(|| call(core))
        });
        pending
            .flatten()
            .unwrap_or_else(|| Pending::of(Err(EngineError::Closed)))
    }

    /// Runs a call that is no change, or only creates the `log` that it concerns.
    pub(super) fn call<T: Send + 'static>(
        self: &Arc<Shared>,
        (order, log): (Order, Option<LogNumber>),
        mut call: impl FnMut(&mut Sequencer) -> Step<T> + Send + 'static,
    ) -> Pending<T> {
        self.submit(|Core { sequencer, .. }| {
            let step = if sequencer.must_wait(order) { Step::Blocked } else { call(sequencer) };
            self.pending(sequencer, step).unwrap_or_else(|| {
                let (reply, pending) = Pending::awaited(self);
                sequencer.enqueue((Vec::from_iter(log), 0), call, reply);
                pending
            })
        })
    }

    /// See [`Sequencer::change`].
    pub(super) fn change<T: Default + Send + 'static>(
        self: &Arc<Shared>,
        mut change: Change,
        refused: Option<EngineError>,
        on_append: fn(&mut T, Offset),
    ) -> Pending<T> {
        let (bytes, mut refused) = (change.sizes().sum(), refused.map(Box::new));
        self.submit(|Core { sequencer, lone, .. }| {
            let (now, stamp) = (sequencer.now(), sequencer.stamp());
            self.count_change(lone, now, bytes);
            let step = if sequencer.must_wait(Order::All) {
                Step::Blocked
            } else {
                sequencer.change(now, (&mut change, &mut refused), stamp, on_append)
            };
            self.pending(sequencer, step).unwrap_or_else(|| {
                lone.release();
                let ((reply, pending), logs) = (Pending::awaited(self), change.logs().collect());
                let call = move |it: &mut Sequencer| {
                    it.change(it.now(), (&mut change, &mut refused), stamp, on_append)
                };
                sequencer.enqueue((logs, bytes), call, reply);
                pending
            })
        })
    }

    /// See [`Sequencer::coalesce`].
    pub(super) fn coalesce(
        self: &Arc<Shared>,
        log: LogNumber,
        record: NewRecord<'_>,
    ) -> Option<Pending<Offset>> {
        let answer = self.enter(|core| {
            let now = (!core.is_closing).then(|| core.sequencer.now())?;
            let answer = core.sequencer.coalesce(now, log, record)?;
            self.count_change(&mut core.lone, now, 0);
            Some(answer)
        });
        Some(Pending::known(answer??, Some(Arc::clone(self))))
    }

    fn count_change(&self, lone: &mut LoneWriter, now: Now, bytes: usize) {
        // The lock is held.
        self.changes
            .store(self.changes().wrapping_add(1), Ordering::Relaxed);
        lone.on_change(now.mono, Seat::own(), bytes);
    }

    /// Whether the frame is durable. If that is not decided yet, the waiter will be woken.
    pub(super) fn poll_durable(
        &self,
        seq: Seq,
        waiter: impl FnOnce() -> Waiter,
        may_write: bool,
    ) -> Poll<Result<(), EngineError>> {
        let mut waiter = Some(waiter);
        loop {
            // The fence follows the last frame that has become durable.
            let fence = self.fence.get();
            if seq.0 <= self.durable.load(Ordering::Acquire) {
                return Poll::Ready(Ok(()));
            }
            if let Some(reason) = fence {
                return Poll::Ready(Err((*reason).into()));
            }
            let frame = self.enter(|core| {
                let frame = core.take_frame(seq, may_write);
                if let Some(waiter) = waiter.take_if(|_| frame.is_none()) {
                    self.publish(&mut core.sequencer);
                    core.sequencer.wake_at(seq, waiter());
                }
                frame
            });
            match frame {
                Some(Some(frame)) => self.write(frame),
                Some(None) => return Poll::Pending,
                None => _ = self.fence.set(FenceReason::JournalFailed),
            }
        }
    }

    fn write(&self, frame: Frame) {
        let result = self.writer.write(&frame);
        let needs_turn = self.enter(
            |Core {
                 sequencer,
                 lone,
                 is_closing,
                 ..
             }| {
                let now = sequencer.now();
                match result {
                    Some(result) => sequencer.storage().frame_written(now, frame.seq, result.err()),
                    None => {
                        lone.release();
                        sequencer.storage().submit_frame(frame);
                    }
                }
                self.publish(sequencer);
                sequencer.acknowledge();
                !lone.is_watched() || sequencer.has_waiting() || *is_closing
            },
        );
        if needs_turn == Some(true) {
            self.waker.wake();
        }
    }

    fn publish(&self, sequencer: &mut Sequencer) {
        self.durable
            .store(sequencer.storage().durable().0, Ordering::Release);
        if let Some(reason) = sequencer.storage().fence() {
            _ = self.fence.set(reason);
        }
    }

    pub(super) fn set_faults(self: &Arc<Shared>, plan: Vec<Fault>) -> Pending<()> {
        let pending = self.submit(|core| {
            let (reply, pending) = Pending::awaited(self);
            core.plans.push((plan, reply));
            pending
        });
        self.waker.wake();
        pending
    }

    /// Refuses later calls, and has the engine's thread close the storage.
    pub(super) fn begin_close(&self) {
        self.enter(|core| {
            core.is_closing = true;
            core.lone.set_enabled(false);
        });
        self.waker.wake();
    }

    // The calls of the engine's thread.

    /// Callers cannot write their frames while a fault plan could hit those, because faults are injected at the ring.
    pub(super) fn let_callers_write(&self, may_write: bool) {
        self.enter(|core| core.lone.set_enabled(may_write && !core.is_closing));
    }

    /// The number of changes that have been submitted.
    pub(super) fn changes(&self) -> usize {
        self.changes.load(Ordering::Relaxed)
    }

    /// Returns how many changes have become durable whose callers may now submit others.
    pub(super) fn complete(
        &self,
        completions: impl Iterator<Item = Completion>,
        woken: &mut Vec<Waiter>,
    ) -> usize {
        let Some(Core { sequencer, .. }) = &mut *self.lock() else {
            return 0;
        };
        let (now, before) = (sequencer.now(), sequencer.storage().counts().changes);
        completions.for_each(|it| sequencer.storage().complete(now, it));
        self.publish(sequencer);
        sequencer.acknowledge();
        sequencer.take_woken(woken);
        (sequencer.storage().counts().changes - before) as usize * usize::from(!sequencer.has_waiting())
    }

    pub(super) fn turn(&self, work: &mut Work) {
        let mut guard = self.lock();
        let Some(Core {
            sequencer,
            lone,
            is_closing,
            plans,
        }) = &mut *guard
        else {
            work.outcome = Some(Err(EngineError::Closed));
            return;
        };
        let now = sequencer.now();
        sequencer.end_batch();
        let watches_until = lone.watch(now.mono);
        work.outcome = is_closing.then(|| sequencer.close()).flatten();
        if work.outcome.is_none() {
            sequencer.turn();
        }
        let storage = sequencer.storage();
        while let Some(frame) = (!lone.is_holding()).then(|| storage.next_frame()).flatten() {
            storage.submit_frame(frame);
        }
        work.ops.extend(storage.take_ops());
        let wakes = [
            storage.next_wake(),
            watches_until,
            is_closing.then(|| now.after_ms(1)),
        ];
        work.until = wakes.into_iter().flatten().min();
        work.plans.append(plans);
        self.publish(sequencer);
        sequencer.take_woken(&mut work.woken);
    }

    /// Fails what is left. Without a clean close, the changes in flight have an unknown outcome.
    pub(super) fn end(&self) {
        let (core, mut woken) = (self.lock().take(), Vec::new());
        if let Some(Core { mut sequencer, .. }) = core {
            if sequencer.storage().durable() < sequencer.storage().last_seq() {
                sequencer.storage().set_fence(FenceReason::JournalFailed);
            }
            self.publish(&mut sequencer);
            sequencer.acknowledge();
            sequencer.take_woken(&mut woken);
        }
        self.writer.close();
        wake_all(&mut woken);
    }

    #[cfg(test)]
    pub(super) fn with_sequencer<T>(&self, work: impl FnOnce(&mut Sequencer) -> T) -> T {
        self.enter(|core| work(&mut core.sequencer)).unwrap()
    }
}

impl Core {
    /// The next frame, if the caller that waits for `seq` is to write it.
    fn take_frame(&mut self, seq: Seq, may_write: bool) -> Option<Frame> {
        if !may_write {
            self.lone.release();
            return None;
        }
        self.lone.on_wait(self.sequencer.now().mono, Seat::own());
        if !self.lone.is_holding() || self.sequencer.storage().is_issued(seq) {
            return None;
        }
        self.sequencer.end_batch();
        let storage = self.sequencer.storage();
        let frame = storage.next_frame();
        if frame.as_ref().is_none_or(|it| it.seq >= storage.last_seq()) {
            self.lone.on_taken();
        }
        frame
    }
}

impl<T> Step<T> {
    pub(super) fn at_once(value: T) -> Step<T> {
        Step::Done(Answer::at_once(Ok(value)))
    }
}
