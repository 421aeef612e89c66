//! Concurrent lookups, one per partition, so that each waits only for its own leader.

use std::collections::BTreeMap;

use ringfence_engine::types::PartitionId;
use tokio::task::{AbortHandle, Id, JoinError, JoinSet};

use super::ClientError;

type Finished<T> = (PartitionId, Result<T, ClientError>);

/// Lookups in progress; dropping it cancels them.
pub struct Lookups<T> {
    tasks: JoinSet<Finished<T>>,
    pending: BTreeMap<PartitionId, AbortHandle>,
}

impl<T: 'static> Default for Lookups<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: 'static> Lookups<T> {
    pub fn new() -> Lookups<T> {
        Lookups {
            tasks: JoinSet::new(),
            pending: BTreeMap::new(),
        }
    }

    /// Starts a lookup, in place of an earlier one for the partition.
    pub fn begin(
        &mut self,
        partition: PartitionId,
        lookup: impl Future<Output = Result<T, ClientError>> + 'static,
    ) {
        self.cancel(partition);
        let task = self.tasks.spawn_local(async move { (partition, lookup.await) });
        self.pending.insert(partition, task);
    }

    pub(crate) fn cancel(&mut self, partition: PartitionId) {
        if let Some(task) = self.pending.remove(&partition) {
            task.abort();
        }
    }

    /// Partitions whose result has not been taken.
    pub fn pending(&self) -> impl ExactSizeIterator<Item = PartitionId> {
        self.pending.keys().copied()
    }

    /// The next result; `None` when nothing is pending. Safe to cancel.
    pub async fn next(&mut self) -> Option<Finished<T>> {
        loop {
            let joined = self.tasks.join_next_with_id().await?;
            if let Some(finished) = self.unless_cancelled(joined) {
                return Some(finished);
            }
        }
    }

    /// A result that is ready now.
    pub(crate) fn try_next(&mut self) -> Option<Finished<T>> {
        loop {
            let joined = self.tasks.try_join_next_with_id()?;
            if let Some(finished) = self.unless_cancelled(joined) {
                return Some(finished);
            }
        }
    }

    fn unless_cancelled(&mut self, joined: Result<(Id, Finished<T>), JoinError>) -> Option<Finished<T>> {
        let (id, (partition, result)) = match joined {
            Ok(finished) => finished,
            Err(error) => std::panic::resume_unwind(error.try_into_panic().ok()?),
        };
        // A task that had finished before it was cancelled still delivers its result.
        self.pending.get(&partition).filter(|task| task.id() == id)?;
        self.pending.remove(&partition);
        Some((partition, result))
    }
}
