//! The handle of a log.

use std::ops::Range;
use std::sync::Arc;

use smallvec::SmallVec;

use super::driver::{Command, Commands};
use super::operation::{Ack, ChangeKind, Query, Scope, Span};
use super::pending::{Pending, Reply};
use super::queues::Call;
use super::{Batch, EngineError, Fetched, write};
use crate::store::write::{Append, Part};
use crate::types::{LeaderEpoch, Offset, PartitionId};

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
/// Changes apply in the order of the calls, and after a crash each is whole or absent. Reads see durable records only, unless
/// the handle is from [`with_pending`](Self::with_pending). No call blocks, and a pending batch stays in memory: see
/// [`ready`](Self::ready).
///
/// ```
/// use ringfence_engine::{Engine, Offset};
///
/// # let dir = tempfile::tempdir()?;
/// let engine = Engine::open(&dir)?;
/// let log = engine.log(0).wait()?;
/// // These share a sync. If one fails, the later ones do too, so it is enough to wait for the last.
/// drop((log.append("first"), log.append("second")));
/// log.set_value("vote").wait()?;
///
/// log.trim(Offset(1)).wait()?;
/// let read = log.read(Offset(1), 1 << 20).wait()?;
/// assert_eq!(read.records().next().transpose()?.and_then(|it| it.value), Some(&b"second"[..]));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Errors
///
/// A change that fails has changed nothing, unless the error is [`EngineError::Fenced`]. The log's later changes then fail with
/// [`EngineError::Cancelled`], until the program has received the error of one of that log's changes from a [`Pending`]. So a log never has a gap.
///
/// | Error | Cause |
/// |---|---|
/// | [`Append`](EngineError::Append) | A batch or value is too large, the disk is full, or the batch would get another offset |
/// | [`Command`](EngineError::Command) | An offset or epoch is not possible for this log, or the disk is full |
/// | [`EpochTooLarge`](EngineError::EpochTooLarge), [`OffsetTooLarge`](EngineError::OffsetTooLarge) | It is not possible for any log |
/// | [`Read`](EngineError::Read) | The offset is outside the log, or the records to read or truncate are damaged or unreadable |
/// | [`Fenced`](EngineError::Fenced) | A write or sync has failed, or the log is damaged as a whole. Its records can still be read, and the error says what to do |
/// | [`Deleted`](EngineError::Deleted), [`Closed`](EngineError::Closed) | The log or its engine is gone |
#[derive(Debug, Clone)]
pub struct LogHandle {
    id: PartitionId,
    scope: Scope,
    commands: Arc<Commands>,
}

impl LogHandle {
    fn new(id: PartitionId, commands: &Arc<Commands>) -> LogHandle {
        LogHandle {
            id,
            scope: Scope::Durable,
            commands: Arc::clone(commands),
        }
    }

    pub(super) fn open(id: PartitionId, commands: &Arc<Commands>) -> Pending<LogHandle> {
        let ack = |reply| Ack::Opened(reply, LogHandle::new(id, commands));
        commands.change(SmallVec::from([id]), ChangeKind::Open { creates: true }, ack)
    }

    pub(super) fn find(id: PartitionId, commands: &Arc<Commands>) -> Pending<Option<LogHandle>> {
        let ack = |reply| Ack::Found(reply, Some(LogHandle::new(id, commands)));
        commands.change(SmallVec::from([id]), ChangeKind::Open { creates: false }, ack)
    }

    pub(super) fn id(&self) -> PartitionId {
        self.id
    }

    pub(super) fn commands(&self) -> &Arc<Commands> {
        &self.commands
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
        self.submit_batch(Batch::of_values([value.as_ref()]), None)
    }

    /// Appends a batch. Resolves to the offset of its first record when all are durable.
    pub fn append_batch(&self, batch: Batch) -> Pending<Offset> {
        self.submit_batch(Ok(batch), None)
    }

    /// Appends a batch only if its first record gets `offset`. Otherwise it fails with
    /// [`AppendError::NotNext`](crate::error::AppendError::NotNext).
    pub fn append_at(&self, offset: Offset, batch: Batch) -> Pending<Offset> {
        self.submit_batch(Ok(batch), Some(offset))
    }

    /// Resolves when the engine has room for another append. Writers that await this before each one keep about a quarter of
    /// [`Options::memory_bytes`](super::Options::memory_bytes) queued at most, plus a batch each. Its only error is
    /// [`EngineError::Closed`].
    pub fn ready(&self) -> Pending<()> {
        if self.commands.backlog.is_full() {
            self.commands.call(Command::AwaitRoom)
        } else {
            self.commands.at_once(())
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
        self.change(ChangeKind::StartEpoch(epoch))
    }

    /// Removes the records and epochs from `offset` on, durably. If that is below the start, the log continues there in epoch 0.
    pub fn truncate(&self, offset: Offset) -> Pending<()> {
        self.change(ChangeKind::Truncate(offset))
    }

    /// Removes the records below `offset`, durably. If that is beyond the end, the log continues there.
    pub fn trim(&self, offset: Offset) -> Pending<()> {
        self.change(ChangeKind::Trim(offset))
    }

    /// Removes all records, durably, and continues at `offset` in the current epoch. The offset must be below 2^62.
    pub fn reset(&self, offset: Offset) -> Pending<()> {
        self.change(ChangeKind::Reset(offset))
    }

    /// Replaces the small value that is kept beside the records, such as a vote. It is durable no sooner than the earlier
    /// changes, and no later than the next ones. Only [`delete`](Self::delete) removes it.
    pub fn set_value(&self, value: impl AsRef<[u8]>) -> Pending<()> {
        self.change(self.write_of(value.as_ref()))
    }

    /// Like [`set_value`](Self::set_value), for the one that an earlier release has stored.
    pub(super) fn convert_value(&self, value: &[u8]) -> Pending<()> {
        self.change(match self.write_of(value) {
            ChangeKind::Write(parts) => ChangeKind::Convert(parts),
            refused => refused,
        })
    }

    fn write_of(&self, value: &[u8]) -> ChangeKind {
        let part = Part {
            value: Some(value.into()),
            ..Part::new(self.id)
        };
        write::checked(SmallVec::from([part]), value.len(), &self.commands)
    }

    /// The last value that was [set](Self::set_value). One that was damaged when its directory was converted gives
    /// [`EngineError::ValueLost`].
    pub fn value(&self) -> Pending<Option<Vec<u8>>> {
        self.query(Query::Value)
    }

    /// Deletes the log, durably, even if it is fenced. Waits and later calls fail with [`EngineError::Deleted`], until
    /// [`Engine::log`](super::Engine::log) creates an empty log with this number.
    pub fn delete(&self) -> Pending<()> {
        self.change(ChangeKind::Delete)
    }

    fn submit_batch(&self, batch: Result<Batch, EngineError>, base: Option<Offset>) -> Pending<Offset> {
        let kind = batch.map_or_else(ChangeKind::Refused, |Batch(encoded)| {
            let batch = encoded.bytes;
            let part = Part {
                appends: SmallVec::from([Append { batch, base }]),
                ..Part::new(self.id)
            };
            write::checked(SmallVec::from([part]), encoded.size_without_table, &self.commands)
        });
        self.commands.change(SmallVec::from([self.id]), kind, |reply| {
            Ack::Offset(reply, Offset(0))
        })
    }

    fn change(&self, kind: ChangeKind) -> Pending<()> {
        self.commands.change(SmallVec::from([self.id]), kind, Ack::Done)
    }

    fn query<T>(&self, query: impl FnOnce(Reply<T>) -> Query) -> Pending<T> {
        self.commands
            .call(|reply| Command::Call(Call::Query(self.id, query(reply))))
    }
}
