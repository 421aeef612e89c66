//! The engine as a library: a store, its ring and its thread behind handles.

mod backlog;
mod batches;
mod driver;
mod error;
mod gather;
mod handle;
mod logs;
mod operation;
mod options;
mod pending;
mod rewrite;
mod sequencer;
mod stats;
mod steps;
#[cfg(test)]
mod tests;
mod value;
mod waiter;

use std::path::Path;
use std::thread::JoinHandle;

pub use batches::{Batch, Fetched};
use driver::{Command, Commands};
pub use error::EngineError;
pub use handle::{LogHandle, LogStatus};
use logs::Call;
pub use options::Options;
pub use pending::Pending;
pub use stats::EngineStats;

use crate::io::buf::MemoryShare;
use crate::io::fault::Fault;

/// An open directory of logs. Dropping it closes it.
#[derive(Debug)]
pub struct Engine {
    commands: Commands,
    thread: Option<JoinHandle<Result<(), EngineError>>>,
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
    /// When the directory is in use, belongs to a broker or cannot be recovered, or the kernel refuses io_uring.
    pub fn open_with(dir: impl AsRef<Path>, options: Options) -> Result<Engine, EngineError> {
        options.check()?;
        let memory = MemoryShare::new(options.buffer_bytes());
        let (commands, thread) = driver::spawn(dir.as_ref(), options)?;
        Ok(Engine {
            commands,
            thread: Some(thread),
            _memory: memory,
        })
    }

    /// The log with this number. A new one is empty and in epoch 0.
    pub fn log(&self, number: u32) -> Pending<LogHandle> {
        let handle = LogHandle::new(number, self.commands.clone());
        self.commands
            .call(|reply| Command::Log(number, Call::Open(handle, reply)))
    }

    /// The numbers of the logs that exist, ascending.
    pub fn logs(&self) -> Pending<Vec<u32>> {
        self.commands.call(Command::List)
    }

    /// The engine's counters and sizes.
    pub fn stats(&self) -> Pending<EngineStats> {
        self.commands.call(Command::Stats)
    }

    /// Replaces the fault plan; see [`Options::faults`]. Fails unless the engine was opened with a plan, which may be empty.
    pub fn set_faults(&self, faults: Vec<Fault>) -> Pending<()> {
        self.commands.call(|reply| Command::SetFaults(faults, reply))
    }

    /// Completes everything submitted so far, erases deleted records from the journal and unlocks the directory. Blocks. Handles fail from then on.
    ///
    /// # Errors
    /// If the journal or the ring had failed. Acknowledged records are still durable.
    pub fn close(mut self) -> Result<(), EngineError> {
        self.join()
    }

    fn join(&mut self) -> Result<(), EngineError> {
        self.commands.send(Command::Close);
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
