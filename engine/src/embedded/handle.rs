//! The handle of a log.

use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;

use super::change::{Change, Operation};
use super::coalescer::MAX_VALUE_BYTES;
use super::pending::{Answer, Pending};
use super::sequencer::{Order, Scope, Sequencer, Step};
use super::shared::Shared;
use super::storage::{Edit, LogNumber};
use super::write::check_size;
use super::{Batch, EngineError, Fetched};
use crate::formats::batch::NewRecord;
use crate::io::uring::wall_ms;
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
/// | [`Read`](EngineError::Read) | The offset is outside the log, or the records are damaged or unreadable |
/// | [`Fenced`](EngineError::Fenced) | A write or sync has failed, or the log is damaged as a whole. Its records can still be read, and the error says what to do |
/// | [`Deleted`](EngineError::Deleted), [`Closed`](EngineError::Closed) | The log or its engine is gone |
#[derive(Debug, Clone)]
pub struct LogHandle {
    number: LogNumber,
    scope: Scope,
    shared: Arc<Shared>,
}

impl LogHandle {
    /// Resolves to what `wrap` makes of the handle, if the log exists by then.
    fn look_up<T: Send + 'static>(
        (number, creates): (LogNumber, bool),
        shared: &Arc<Shared>,
        wrap: fn(Option<LogHandle>) -> T,
    ) -> Pending<T> {
        let (scope, order) = (
            Scope::Durable,
            if creates { Order::All } else { Order::Log(number) },
        );
        let mut handle = Some(LogHandle {
            number,
            scope,
            shared: Arc::clone(shared),
        });
        shared.call((order, Some(number)), move |sequencer| {
            match sequencer.open(number, creates) {
                Poll::Pending => Step::Blocked,
                Poll::Ready((result, seq)) => Step::Done(Answer::new(
                    result.map(|exists| wrap(handle.take_if(|_| exists))),
                    seq,
                )),
            }
        })
    }

    pub(super) fn open(number: LogNumber, shared: &Arc<Shared>) -> Pending<LogHandle> {
        LogHandle::look_up((number, true), shared, |it| it.expect("it was created"))
    }

    pub(super) fn find(number: LogNumber, shared: &Arc<Shared>) -> Pending<Option<LogHandle>> {
        LogHandle::look_up((number, false), shared, |it| it)
    }

    pub(super) fn number(&self) -> LogNumber {
        self.number
    }

    pub(super) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// A handle whose reads and status include all earlier appends, even those that a crash could still lose.
    #[must_use]
    pub fn with_pending(&self) -> LogHandle {
        LogHandle {
            scope: Scope::Pending,
            ..self.clone()
        }
    }

    /// Appends one record. Resolves to its offset when it is durable. Small ones that share a sync may also share a batch.
    pub fn append(&self, value: impl AsRef<[u8]>) -> Pending<Offset> {
        let value = value.as_ref();
        let record = NewRecord {
            timestamp: wall_ms(),
            value: Some(value),
            ..NewRecord::default()
        };
        let coalesced = (value.len() <= MAX_VALUE_BYTES).then(|| self.shared.coalesce(self.number, record));
        coalesced
            .flatten()
            .unwrap_or_else(|| self.submit_batch(Batch::new([record]), None))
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
        self.shared.call((Order::None, None), Sequencer::await_room)
    }

    /// Reads about `max_bytes` from `offset` on, and at least one batch unless `offset` is the end.
    pub fn read(&self, offset: Offset, max_bytes: usize) -> Pending<Fetched> {
        self.read_range(offset..Offset(u64::MAX), max_bytes)
    }

    /// Like [`read`](Self::read), but only the records at `offsets`. Continue at [`Fetched::next_offset`] until the result is empty.
    pub fn read_range(&self, offsets: Range<Offset>, max_bytes: usize) -> Pending<Fetched> {
        self.query(move |it, log, scope| it.read(log, scope, &offsets, max_bytes))
    }

    /// Reads the record at `offset`. The result is empty if that is the end.
    pub fn read_one(&self, offset: Offset) -> Pending<Fetched> {
        self.read_range(offset..Offset(offset.0.saturating_add(1)), 1)
    }

    /// Resolves once the log is durable beyond `offset`, which may be at once. Drop the result to stop waiting.
    pub fn wait_for(&self, offset: Offset) -> Pending<()> {
        self.query(move |it, log, _| it.wait_for(log, offset))
    }

    /// The log's start, end, epoch and size.
    pub fn status(&self) -> Pending<LogStatus> {
        self.query(|it, log, scope| it.status(log, scope))
    }

    /// The largest epoch of this log that is at most `epoch`, and the offset at which it ends.
    pub fn epoch_end(&self, epoch: LeaderEpoch) -> Pending<Option<(LeaderEpoch, Offset)>> {
        self.query(move |it, log, _| it.epoch_end(log, epoch))
    }

    /// Starts `epoch` at the end of the log, durably. It must not be below the current one.
    pub fn start_epoch(&self, epoch: LeaderEpoch) -> Pending<()> {
        self.edit(Edit::StartEpoch(epoch))
    }

    /// Removes the records and epochs from `offset` on, durably. If that is below the start, the log continues there in epoch 0.
    pub fn truncate(&self, offset: Offset) -> Pending<()> {
        self.edit(Edit::Truncate(offset))
    }

    /// Removes the records below `offset`, durably. If that is beyond the end, the log continues there.
    pub fn trim(&self, offset: Offset) -> Pending<()> {
        self.edit(Edit::Trim(offset))
    }

    /// Removes all records, durably, and continues at `offset` in the current epoch. The offset must be below 2^62.
    pub fn reset(&self, offset: Offset) -> Pending<()> {
        self.edit(Edit::Reset(offset))
    }

    /// Replaces the small value that is kept beside the records, such as a vote. It is durable no sooner than the earlier
    /// changes, and no later than the next ones. Only [`delete`](Self::delete) removes it.
    pub fn set_value(&self, value: impl AsRef<[u8]>) -> Pending<()> {
        let value = value.as_ref();
        let operation = check_size(value.len(), &self.shared).and_then(|()| Operation::set_value(value));
        self.change(operation, |(), _| ())
    }

    /// The last value that was [set](Self::set_value). One that is damaged gives [`EngineError::ValueLost`].
    pub fn value(&self) -> Pending<Option<Vec<u8>>> {
        self.query(|it, log, _| it.value(log))
    }

    /// Deletes the log, durably, even if it is fenced. Waits and later calls fail with [`EngineError::Deleted`], until
    /// [`Engine::log`](super::Engine::log) creates an empty log with this number.
    pub fn delete(&self) -> Pending<()> {
        self.edit(Edit::Delete)
    }

    fn submit_batch(&self, batch: Result<Batch, EngineError>, base: Option<Offset>) -> Pending<Offset> {
        let operation = batch.and_then(|Batch(encoded)| {
            check_size(encoded.size_without_table, &self.shared)?;
            Ok(Operation::Append(encoded.bytes, base))
        });
        self.change(operation, |result, offset| *result = offset)
    }

    fn edit(&self, edit: Edit) -> Pending<()> {
        self.change(Ok(Operation::Edit(edit)), |(), _| ())
    }

    fn change<T: Default + Send + 'static>(
        &self,
        operation: Result<Operation, EngineError>,
        on_append: fn(&mut T, Offset),
    ) -> Pending<T> {
        let (operation, refused) = match operation {
            Ok(operation) => (operation, None),
            Err(error) => (Operation::placeholder(), Some(error)),
        };
        self.shared
            .change(Change::of(self.number, operation), refused, on_append)
    }

    fn query<T: Send + 'static>(
        &self,
        query: impl Fn(&mut Sequencer, LogNumber, Scope) -> Step<T> + Send + 'static,
    ) -> Pending<T> {
        let (log, scope) = (self.number, self.scope);
        self.shared
            .call((Order::Log(log), Some(log)), move |it| query(it, log, scope))
    }
}
