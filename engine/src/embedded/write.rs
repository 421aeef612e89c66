//! A change of several logs.

use std::sync::Arc;

use smallvec::SmallVec;

use super::change::{Change, Operation};
use super::sequencer::{Order, Step};
use super::shared::Shared;
use super::storage::Edit;
use super::{Batch, EngineError, LogHandle, Pending};
use crate::error::AppendError;
use crate::types::{LeaderEpoch, Offset};

/// What each operation counts against the limit of a write, besides its batch or value.
const OPERATION_BYTES: usize = 72;
const MAX_OPERATIONS: usize = 16_384;

/// Changes of any logs of one engine. [`Engine::write`](super::Engine::write) applies them in their order, and makes all of them
/// durable with one sync, or none of them.
///
/// ```
/// use ringfence_engine::{Batch, Engine, LeaderEpoch, Offset, WriteBatch};
///
/// # let dir = tempfile::tempdir()?;
/// let engine = Engine::open(&dir)?;
/// let (log, other) = (engine.log(1).wait()?, engine.log(2).wait()?);
/// log.append_batch(Batch::of_values([&b"agreed"[..], b"diverged"])?).wait()?;
///
/// // A follower replaces the end of its log, and stores its vote.
/// let mut write = WriteBatch::new();
/// write.truncate(&log, Offset(1)).start_epoch(&log, LeaderEpoch(7));
/// write.append(&log, Batch::of_values([&b"the leader's"[..]])?).set_value(&log, "vote");
/// write.delete(&other);
/// assert_eq!(engine.write(write).wait()?, [Offset(1)]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Default)]
pub struct WriteBatch {
    /// The operations of each engine that its handles belong to.
    changes: SmallVec<(Arc<Shared>, Change), 1>,
    refused: Option<EngineError>,
}

impl WriteBatch {
    /// An empty write.
    #[must_use]
    pub fn new() -> WriteBatch {
        WriteBatch::default()
    }

    /// Adds an append, like [`LogHandle::append_batch`].
    pub fn append(&mut self, log: &LogHandle, batch: Batch) -> &mut WriteBatch {
        self.add(log, Operation::Append(batch.0.bytes, None))
    }

    /// Adds an append that fails the write unless its first record gets `offset`.
    pub fn append_at(&mut self, log: &LogHandle, offset: Offset, batch: Batch) -> &mut WriteBatch {
        self.add(log, Operation::Append(batch.0.bytes, Some(offset)))
    }

    /// Adds a value, like [`LogHandle::set_value`].
    pub fn set_value(&mut self, log: &LogHandle, value: impl AsRef<[u8]>) -> &mut WriteBatch {
        let operation = Operation::set_value(value.as_ref()).map_err(|error| self.refused = Some(error));
        self.add(log, operation.unwrap_or_else(|()| Operation::placeholder()))
    }

    /// Adds the start of an epoch, like [`LogHandle::start_epoch`].
    pub fn start_epoch(&mut self, log: &LogHandle, epoch: LeaderEpoch) -> &mut WriteBatch {
        self.add(log, Operation::Edit(Edit::StartEpoch(epoch)))
    }

    /// Adds a truncation, like [`LogHandle::truncate`].
    pub fn truncate(&mut self, log: &LogHandle, offset: Offset) -> &mut WriteBatch {
        self.add(log, Operation::Edit(Edit::Truncate(offset)))
    }

    /// Adds a trim, like [`LogHandle::trim`].
    pub fn trim(&mut self, log: &LogHandle, offset: Offset) -> &mut WriteBatch {
        self.add(log, Operation::Edit(Edit::Trim(offset)))
    }

    /// Adds a reset, like [`LogHandle::reset`].
    pub fn reset(&mut self, log: &LogHandle, offset: Offset) -> &mut WriteBatch {
        self.add(log, Operation::Edit(Edit::Reset(offset)))
    }

    /// Adds a deletion, like [`LogHandle::delete`]. A later operation on that log fails the write.
    pub fn delete(&mut self, log: &LogHandle) -> &mut WriteBatch {
        self.add(log, Operation::Edit(Edit::Delete))
    }

    fn add(&mut self, log: &LogHandle, operation: Operation) -> &mut WriteBatch {
        let at = self.position_of(log.shared()).unwrap_or_else(|| {
            self.changes.push((Arc::clone(log.shared()), Change::default()));
            self.changes.len() - 1
        });
        self.changes[at].1.push(log.number(), operation);
        self
    }

    fn position_of(&self, engine: &Arc<Shared>) -> Option<usize> {
        self.changes.iter().position(|(it, _)| Arc::ptr_eq(it, engine))
    }

    pub(super) fn submit(mut self, shared: &Arc<Shared>) -> Pending<Vec<Offset>> {
        if self.changes.is_empty() {
            return shared.call((Order::None, None), |_| Step::at_once(Vec::new()));
        }
        let Some(own) = self.position_of(shared) else {
            return Pending::of(Err(EngineError::OtherEngine));
        };
        let (_, change) = self.changes.swap_remove(own);
        let refused = if !self.changes.is_empty() {
            Some(EngineError::OtherEngine)
        } else if change.len() > MAX_OPERATIONS {
            Some(EngineError::TooManyChanges(MAX_OPERATIONS))
        } else {
            let size = change.sizes().sum::<usize>() + change.len() * OPERATION_BYTES;
            self.refused.or_else(|| check_size(size, shared).err())
        };
        shared.change(change, refused, Vec::push)
    }
}

pub(super) fn check_size(size: usize, shared: &Shared) -> Result<(), EngineError> {
    let max = shared.max_batch_bytes;
    if size <= max { Ok(()) } else { Err(AppendError::TooLarge { size, max }.into()) }
}
