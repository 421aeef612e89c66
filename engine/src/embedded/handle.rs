//! The handles that callers hold: for a log, and for the result of an operation.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_channel::oneshot;

use super::driver::{Command, Commands};
use super::sequencer::{Change, Operation, Query};
use super::{Batch, EngineError, Fetched};
use crate::types::{LeaderEpoch, Offset};

/// The result of an operation that is already submitted. Dropping it does not cancel the operation.
#[derive(Debug)]
#[must_use = "wait for it, or await it, to learn whether the operation succeeded"]
pub struct Pending<T>(oneshot::Receiver<Result<T, EngineError>>);

impl<T> Pending<T> {
    pub(super) fn new() -> (Reply<T>, Pending<T>) {
        let (sender, receiver) = oneshot::channel();
        (Reply(sender), Pending(receiver))
    }

    /// Blocks this thread until the operation completes.
    ///
    /// # Errors
    /// The operation's error.
    pub fn wait(self) -> Result<T, EngineError> {
        pollster::block_on(self)
    }
}

impl<T> Future for Pending<T> {
    type Output = Result<T, EngineError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0)
            .poll(context)
            .map(|result| result.unwrap_or(Err(EngineError::Closed)))
    }
}

pub(super) struct Reply<T>(oneshot::Sender<Result<T, EngineError>>);

impl<T> Reply<T> {
    pub(super) fn send(self, result: Result<T, EngineError>) {
        // The caller may have dropped its end.
        let _ = self.0.send(result);
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.0.is_canceled()
    }
}

/// The offsets and epoch of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogStatus {
    /// The first readable offset.
    pub start: Offset,
    /// The offset after the last durable record.
    pub end: Offset,
    /// The epoch of new records.
    pub epoch: LeaderEpoch,
}

/// One log of an [`Engine`](super::Engine). Clones can be used from any thread.
///
/// Changes apply in the order of the calls; one that fails does not cancel later ones. Reads see durable records only.
/// No call blocks, and a batch stays in memory until it completes, so limit how many appends are pending.
#[derive(Debug, Clone)]
pub struct LogHandle {
    number: u32,
    commands: Commands,
}

impl LogHandle {
    pub(super) fn new(number: u32, commands: Commands) -> LogHandle {
        LogHandle { number, commands }
    }

    /// Appends one record. Resolves to its offset when it is durable.
    pub fn append(&self, value: impl AsRef<[u8]>) -> Pending<Offset> {
        match Batch::of_values([value.as_ref()]) {
            Ok(batch) => self.append_batch(batch),
            Err(error) => {
                let (reply, pending) = Pending::new();
                reply.send(Err(error));
                pending
            }
        }
    }

    /// Appends a batch. Resolves to the offset of its first record when all are durable.
    pub fn append_batch(&self, batch: Batch) -> Pending<Offset> {
        self.call(|reply| Operation::Append(batch, reply))
    }

    /// Reads about `max_bytes` from `offset` on, and at least one batch unless `offset` is the end.
    pub fn read(&self, offset: Offset, max_bytes: usize) -> Pending<Fetched> {
        self.call(|reply| Operation::Query(Query::Read(offset, max_bytes, reply)))
    }

    /// Resolves once the log is durable beyond `offset`, which may be at once. Drop the result to stop waiting.
    pub fn wait_for(&self, offset: Offset) -> Pending<()> {
        self.call(|reply| Operation::Query(Query::WaitFor(offset, reply)))
    }

    /// The log's start, end and epoch.
    pub fn status(&self) -> Pending<LogStatus> {
        self.call(|reply| Operation::Query(Query::Status(reply)))
    }

    /// The largest epoch of this log that is at most `epoch`, and the offset at which it ends.
    pub fn epoch_end(&self, epoch: LeaderEpoch) -> Pending<Option<(LeaderEpoch, Offset)>> {
        self.call(|reply| Operation::Query(Query::EpochEnd(epoch, reply)))
    }

    /// Starts `epoch` at the end of the log, durably. It must not be below the current one.
    pub fn start_epoch(&self, epoch: LeaderEpoch) -> Pending<()> {
        self.change(Change::StartEpoch(epoch))
    }

    /// Removes the records and epochs from `offset` on, durably. The offset must not be inside a batch.
    pub fn truncate(&self, offset: Offset) -> Pending<()> {
        self.change(Change::Truncate(offset))
    }

    /// Removes the records below `offset`, durably.
    pub fn trim(&self, offset: Offset) -> Pending<()> {
        self.change(Change::Trim(offset))
    }

    /// Deletes the log, durably. Waits and later calls fail with [`EngineError::Deleted`], until
    /// [`Engine::log`](super::Engine::log) creates an empty log with this number.
    pub fn delete(&self) -> Pending<()> {
        self.change(Change::Delete)
    }

    fn change(&self, change: Change) -> Pending<()> {
        self.call(|reply| Operation::Change(change, Box::new(|result| reply.send(result))))
    }

    fn call<T>(&self, operation: impl FnOnce(Reply<T>) -> Operation) -> Pending<T> {
        self.commands
            .call(|reply| Command::Log(self.number, operation(reply)))
    }
}
