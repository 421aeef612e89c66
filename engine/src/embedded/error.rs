//! Errors of the embedded engine.

use std::path::PathBuf;

use thiserror::Error;

use crate::error::{AppendError, CommandError, FenceReason, ReadError};
use crate::formats::batch::BatchError;
use crate::io::fault::FaultError;
use crate::io::uring::RingError;
use crate::recovery::RecoverError;
use crate::types::Offset;

/// Why an operation of an [`Engine`](super::Engine) failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum EngineError {
    #[error("cannot open {path}: {source}")]
    Open { path: PathBuf, source: std::io::Error },
    #[error("{0} is in use; close the engine that has it open, or choose another directory")]
    InUse(PathBuf),
    #[error("{0} is the data directory of a broker; choose another directory")]
    BrokerDirectory(PathBuf),
    #[error("invalid options: {0}")]
    Options(&'static str),
    #[error(transparent)]
    Fault(#[from] FaultError),
    #[error(transparent)]
    Ring(#[from] RingError),
    #[error(transparent)]
    Recover(#[from] RecoverError),
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error("a batch needs at least one record")]
    EmptyBatch,
    #[error("an epoch must be below 2^31")]
    EpochTooLarge,
    /// Nothing was appended.
    #[error(transparent)]
    Append(#[from] AppendError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error("offset {offset} is inside the batch that starts at {base}; truncate between batches")]
    InsideBatch { offset: Offset, base: Offset },
    /// The operation may or may not have become durable.
    #[error("{0}; open the directory again to see what is durable")]
    Fenced(#[from] FenceReason),
    #[error("log {0} was deleted; `Engine::log` creates an empty one")]
    Deleted(u32),
    #[error("the engine is closed")]
    Closed,
}
