//! The engine as a library: a storage, its ring and its thread behind handles.

mod batches;
mod change;
mod coalescer;
mod directory;
mod driver;
mod error;
mod failure;
mod gather;
mod handle;
mod lone;
mod options;
mod pending;
mod sequencer;
mod shared;
mod stats;
mod storage;
#[cfg(test)]
mod tests;
mod upgrade;
mod waiter;
mod write;

use std::path::Path;
use std::sync::Arc;

pub use batches::{Batch, Fetched};
pub use error::EngineError;
pub use handle::{LogHandle, LogStatus};
pub use options::Options;
pub use pending::Pending;
use sequencer::{Order, Sequencer, Step};
use shared::Shared;
pub use stats::EngineStats;
use storage::LogNumber;
pub use write::WriteBatch;

use crate::io::buf::MemoryShare;
use crate::io::fault::Fault;
use crate::types::Offset;

/// An open directory of logs. Dropping it closes it.
#[derive(Debug)]
pub struct Engine {
    shared: Arc<Shared>,
    thread: Option<driver::Thread>,
    /// Dropped after the thread has ended, and has returned its buffers.
    _memory: MemoryShare,
}

impl Engine {
    /// Opens `dir` with the default [`Options`].
    ///
    /// # Errors
    /// See [`Engine::open_with`].
    pub fn open(dir: impl AsRef<Path>) -> Result<Engine, EngineError> {
        Engine::open_with(dir, Options::default())
    }

    /// Creates `dir` if it is missing, locks it and recovers its logs. Blocks. The engine's thread inherits the caller's CPU affinity.
    ///
    /// # Errors
    /// When the directory is in use, belongs to a broker or cannot be recovered, a new one has no space for its journal,
    /// or the kernel refuses io_uring. For a damaged journal, see [`Options::accept_loss`].
    pub fn open_with(dir: impl AsRef<Path>, options: Options) -> Result<Engine, EngineError> {
        options.check()?;
        let memory = MemoryShare::new(options.buffer_bytes());
        let (shared, thread) = driver::spawn(dir.as_ref(), options)?;
        Ok(Engine {
            shared,
            thread: Some(thread),
            _memory: memory,
        })
    }

    /// The log with this number. A new one is empty and in epoch 0.
    pub fn log(&self, number: u32) -> Pending<LogHandle> {
        LogHandle::open(LogNumber(number), &self.shared)
    }

    /// The log with this number, if it exists.
    pub fn existing_log(&self, number: u32) -> Pending<Option<LogHandle>> {
        LogHandle::find(LogNumber(number), &self.shared)
    }

    /// Applies all changes of the write or none, in each log after the earlier calls. Resolves to the offset of each append's
    /// first record when all are durable. If it fails, so do the later changes of all its logs, as described for [`LogHandle`].
    ///
    /// Its batches and values, with 72 bytes for each operation, must fit into [`max_batch_bytes`](Self::max_batch_bytes).
    pub fn write(&self, write: WriteBatch) -> Pending<Vec<Offset>> {
        write.submit(&self.shared)
    }

    /// The largest [batch](Batch::size) or value that this engine is sure to take. It follows from [`Options::journal_bytes`].
    #[must_use]
    pub fn max_batch_bytes(&self) -> usize {
        self.shared.max_batch_bytes
    }

    /// The numbers of the logs that exist after the earlier calls, ascending.
    pub fn logs(&self) -> Pending<Vec<u32>> {
        self.shared.call((Order::All, None), Sequencer::list)
    }

    /// The engine's counters and sizes.
    pub fn stats(&self) -> Pending<EngineStats> {
        self.shared
            .call((Order::None, None), |it| Step::at_once(it.stats()))
    }

    /// Replaces the fault plan; see [`Options::faults`]. Fails unless the engine was opened with a plan, which may be empty.
    pub fn set_faults(&self, faults: Vec<Fault>) -> Pending<()> {
        self.shared.set_faults(faults)
    }

    /// Completes everything submitted so far, erases deleted records from the journal, makes a checkpoint and unlocks the directory. Blocks. Handles fail from then on.
    ///
    /// # Errors
    /// [`EngineError::Fenced`] if the engine or one of its logs is fenced, or the error of a ring that has failed.
    /// Acknowledged records are still durable.
    pub fn close(mut self) -> Result<(), EngineError> {
        self.join()
    }

    fn join(&mut self) -> Result<(), EngineError> {
        self.shared.begin_close();
        self.thread
            .take()
            .map_or(Ok(()), |thread| thread.join().unwrap_or(Err(EngineError::Closed)))
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        if let Err(error) = self.join() {
            tracing::error!(%error, "the engine did not close cleanly");
        }
    }
}
