//! The handle of a log.

use std::ops::Range;

use super::driver::{Command, Commands};
use super::logs::Call;
use super::operation::{Append, Change, Operation, Query, Scope, Span};
use super::pending::{Pending, Reply};
use super::{Batch, EngineError, Fetched};
use crate::error::AppendError;
use crate::types::{LeaderEpoch, Offset};

/// The offsets, epoch and size of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogStatus {
    /// The first readable offset.
    pub start: Offset,
    /// The offset after the last readable record.
    pub end: Offset,
    /// The epoch of new records.
    pub epoch: LeaderEpoch,
    /// The approximate size of the readable records on disk.
    pub bytes: u64,
}

/// One log of an [`Engine`](super::Engine). Clones can be used from any thread.
///
/// Changes apply in the order of the calls. One that fails does not cancel later ones, so use [`append_at`](Self::append_at) if
/// several appends are pending and the log must have no gap. Reads see durable records only, unless the handle is from
/// [`with_pending`](Self::with_pending). No call blocks, and a pending batch stays in memory: see [`ready`](Self::ready).
#[derive(Debug, Clone)]
pub struct LogHandle {
    number: u32,
    scope: Scope,
    commands: Commands,
}

impl LogHandle {
    pub(super) fn new(number: u32, commands: Commands) -> LogHandle {
        LogHandle {
            number,
            scope: Scope::Durable,
            commands,
        }
    }

    /// A handle whose reads and status include all earlier appends, even those that a crash could still lose.
    #[must_use]
    pub fn with_pending(&self) -> LogHandle {
        LogHandle {
            scope: Scope::Pending,
            ..self.clone()
        }
    }

    /// Appends one record. Resolves to its offset when it is durable.
    pub fn append(&self, value: impl AsRef<[u8]>) -> Pending<Offset> {
        match Batch::of_values([value.as_ref()]) {
            Ok(batch) => self.append_batch(batch),
            Err(error) => Pending::of(Err(error)),
        }
    }

    /// Appends a batch. Resolves to the offset of its first record when all are durable.
    pub fn append_batch(&self, batch: Batch) -> Pending<Offset> {
        self.submit_batch(batch, None)
    }

    /// Appends a batch only if its first record gets `offset`. So once an append is refused, those that were submitted behind it
    /// are too, with [`AppendError::NotNext`].
    pub fn append_at(&self, offset: Offset, batch: Batch) -> Pending<Offset> {
        self.submit_batch(batch, Some(offset))
    }

    /// Resolves when the engine has room for another append. A writer that awaits this before each one keeps about a quarter of
    /// [`Options::memory_bytes`](super::Options::memory_bytes) queued at most.
    pub fn ready(&self) -> Pending<()> {
        match self.commands.backlog.is_full() {
            true => self.query(Query::Accepted),
            false => Pending::of(Ok(())),
        }
    }

    /// Reads about `max_bytes` from `offset` on, and at least one batch unless `offset` is the end.
    pub fn read(&self, offset: Offset, max_bytes: usize) -> Pending<Fetched> {
        self.read_range(offset..Offset(u64::MAX), max_bytes)
    }

    /// Like [`read`](Self::read), but only the records at `offsets`. Continue at [`Fetched::next_offset`] until the result is empty.
    pub fn read_range(&self, offsets: Range<Offset>, max_bytes: usize) -> Pending<Fetched> {
        let span = Span {
            offsets,
            max_bytes,
            scope: self.scope,
        };
        self.query(|reply| Query::Read(span, reply))
    }

    /// Reads the record at `offset`. The result is empty if that is the end.
    pub fn read_one(&self, offset: Offset) -> Pending<Fetched> {
        self.read_range(offset..Offset(offset.0.saturating_add(1)), 1)
    }

    /// Resolves once the log is durable beyond `offset`, which may be at once. Drop the result to stop waiting.
    pub fn wait_for(&self, offset: Offset) -> Pending<()> {
        self.query(|reply| Query::WaitFor(offset, reply))
    }

    /// The log's start, end, epoch and size.
    pub fn status(&self) -> Pending<LogStatus> {
        self.query(|reply| Query::Status(self.scope, reply))
    }

    /// The largest epoch of this log that is at most `epoch`, and the offset at which it ends.
    pub fn epoch_end(&self, epoch: LeaderEpoch) -> Pending<Option<(LeaderEpoch, Offset)>> {
        self.query(|reply| Query::EpochEnd(epoch, reply))
    }

    /// Starts `epoch` at the end of the log, durably. It must not be below the current one.
    pub fn start_epoch(&self, epoch: LeaderEpoch) -> Pending<()> {
        self.call(|reply| Call::Direct(Operation::Change(Change::StartEpoch(epoch), reply)))
    }

    /// Removes the records and epochs from `offset` on, durably. If that is below the start, the log continues there in epoch 0.
    ///
    /// Inside a batch that takes several syncs, and space for a copy of the records that stay. If it fails after making that copy,
    /// the next call on the log completes it first.
    pub fn truncate(&self, offset: Offset) -> Pending<()> {
        self.call(|reply| Call::Truncate(offset, reply))
    }

    /// Removes the records below `offset`, durably. If that is beyond the end, the log continues there.
    pub fn trim(&self, offset: Offset) -> Pending<()> {
        self.call(|reply| Call::Trim(offset, reply))
    }

    /// Removes all records, durably, and continues at `offset` in the current epoch. The offset must be below 2^62.
    pub fn reset(&self, offset: Offset) -> Pending<()> {
        self.call(|reply| Call::Reset(offset, reply))
    }

    /// Replaces the small value that is kept beside the records, such as a vote. It becomes durable after the earlier appends, and
    /// before the later ones. Only [`delete`](Self::delete) removes it.
    pub fn set_value(&self, value: impl AsRef<[u8]>) -> Pending<()> {
        match Batch::of_values([value.as_ref()]).and_then(|batch| self.checked(batch)) {
            Ok(batch) => self.call(|reply| Call::SetValue(batch, reply)),
            Err(error) => Pending::of(Err(error)),
        }
    }

    /// The last value that was [set](Self::set_value).
    pub fn value(&self) -> Pending<Option<Vec<u8>>> {
        self.call(Call::Value)
    }

    /// Deletes the log, durably. Waits and later calls fail with [`EngineError::Deleted`], until
    /// [`Engine::log`](super::Engine::log) creates an empty log with this number.
    pub fn delete(&self) -> Pending<()> {
        self.call(Call::Delete)
    }

    fn checked(&self, batch: Batch) -> Result<Batch, EngineError> {
        let (size, max) = (batch.0.size_without_table, self.commands.max_batch_bytes);
        match size <= max {
            true => Ok(batch),
            false => Err(AppendError::TooLarge { size, max }.into()),
        }
    }

    fn submit_batch(&self, batch: Batch, expected: Option<Offset>) -> Pending<Offset> {
        let batch = match self.checked(batch) {
            Ok(batch) => batch,
            Err(error) => return Pending::of(Err(error)),
        };
        let charge = self.commands.backlog.charge(batch.size());
        self.call(|reply| {
            Call::Direct(Operation::Append(Append {
                batch,
                expected,
                reply,
                _charge: Some(charge),
            }))
        })
    }

    fn query<T>(&self, query: impl FnOnce(Reply<T>) -> Query) -> Pending<T> {
        self.call(|reply| Call::Direct(Operation::Query(query(reply))))
    }

    fn call<T>(&self, call: impl FnOnce(Reply<T>) -> Call) -> Pending<T> {
        self.commands.call(|reply| Command::Log(self.number, call(reply)))
    }
}
