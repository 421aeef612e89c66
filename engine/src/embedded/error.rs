//! Errors of the embedded engine.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use thiserror::Error;

use crate::error::{AppendError, CommandError, FenceReason, ReadError};
use crate::formats::batch::BatchError;
use crate::io::DiskError;
use crate::io::fault::FaultError;
use crate::io::uring::RingError;
use crate::recovery::RecoverError;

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
    #[error("{0}{hint}", hint = ring_hint(.0))]
    Ring(RingError),
    #[error(transparent)]
    Recover(#[from] RecoverError),
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error("a batch needs at least one record")]
    EmptyBatch,
    #[error("an epoch must be below 2^31")]
    EpochTooLarge,
    /// Nothing was appended.
    #[error("{}", explain_append(.0))]
    Append(AppendError),
    #[error("{}", explain_read(.0))]
    Read(ReadError),
    #[error("{}", explain_command(.0))]
    Command(CommandError),
    /// Nothing was changed, because an earlier change of the log had failed for this reason.
    #[error("cancelled, because an earlier change of the log failed: {0}")]
    Cancelled(Arc<EngineError>),
    #[error("a write can have at most {0} operations; split it")]
    TooManyChanges(usize),
    #[error("the write has a log of another engine; give each engine a write of its own")]
    OtherEngine,
    /// The directory is unchanged, and the earlier release can still open it.
    #[error("cannot convert what an earlier release has stored for log {0}: {1}{hint}", hint = upgrade_hint(.1))]
    Upgrade(u32, Box<EngineError>),
    #[error("the value of log {0} is damaged; set it again")]
    ValueLost(u32),
    /// The log or the whole engine takes no more changes. One that was under way may or may not have become durable.
    #[error("{}", explain_fence(*.0))]
    Fenced(FenceReason),
    #[error("log {0} was deleted; `Engine::log` creates an empty one")]
    Deleted(u32),
    #[error("the engine is closed")]
    Closed,
    #[error("a log must start below offset 2^62")]
    OffsetTooLarge,
}

impl EngineError {
    /// Whether the disk is full, also if that has only cancelled the change.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        match self {
            EngineError::Append(AppendError::NoSpace) | EngineError::Command(CommandError::NoSpace) => true,
            EngineError::Cancelled(cause) => cause.is_disk_full(),
            EngineError::Upgrade(_, cause) => cause.is_disk_full(),
            _ => false,
        }
    }

    /// What the changes get that this error of a change cancels.
    pub(super) fn cause(&self) -> Arc<EngineError> {
        Arc::new(match self {
            EngineError::Cancelled(cause) => return Arc::clone(cause),
            EngineError::Append(error) => EngineError::Append(error.clone()),
            EngineError::Command(error) => EngineError::Command(error.clone()),
            EngineError::Batch(error) => EngineError::Batch(*error),
            EngineError::Fenced(reason) => EngineError::Fenced(*reason),
            EngineError::Deleted(log) => EngineError::Deleted(*log),
            EngineError::TooManyChanges(max) => EngineError::TooManyChanges(*max),
            EngineError::OtherEngine => EngineError::OtherEngine,
            EngineError::EpochTooLarge => EngineError::EpochTooLarge,
            EngineError::OffsetTooLarge => EngineError::OffsetTooLarge,
            other => unreachable!("no change fails with {other:?}"),
        })
    }
}

/// Unlike `#[from]`, this does not make the store's error the source, because that has the broker's words.
macro_rules! wraps {
    ($($variant:ident($error:ty)),*) => {$(
        impl From<$error> for EngineError {
            fn from(error: $error) -> EngineError {
                EngineError::$variant(error)
            }
        }
    )*};
}

wraps!(Ring(RingError), Fenced(FenceReason));

impl From<ReadError> for EngineError {
    fn from(error: ReadError) -> EngineError {
        match error {
            ReadError::UnknownPartition(id) => EngineError::Deleted(id.index),
            error => EngineError::Read(error),
        }
    }
}

impl From<AppendError> for EngineError {
    fn from(error: AppendError) -> EngineError {
        match error {
            AppendError::UnknownPartition(id) => EngineError::Deleted(id.index),
            AppendError::Fenced(reason) => EngineError::Fenced(reason),
            error => EngineError::Append(error),
        }
    }
}

impl From<CommandError> for EngineError {
    fn from(error: CommandError) -> EngineError {
        match error {
            CommandError::Fenced(reason) => EngineError::Fenced(reason),
            CommandError::UnknownPartition(id) => EngineError::Deleted(id.index),
            CommandError::Unreadable(error) => error.into(),
            error => EngineError::Command(error),
        }
    }
}

impl From<EngineError> for io::Error {
    fn from(error: EngineError) -> io::Error {
        let kind = match &error {
            EngineError::Open { source, .. } => source.kind(),
            EngineError::InUse(_) => io::ErrorKind::ResourceBusy,
            _ if error.is_disk_full() => io::ErrorKind::StorageFull,
            EngineError::Read(ReadError::Damaged { .. }) => io::ErrorKind::InvalidData,
            EngineError::Deleted(_) => io::ErrorKind::NotFound,
            _ => io::ErrorKind::Other,
        };
        io::Error::new(kind, error)
    }
}

const DISK_FULL: &str = "the disk is full; trim or delete a log, or free other space, and retry";

fn ring_hint(error: &RingError) -> &'static str {
    match error {
        RingError::Setup { .. } | RingError::Unsupported { .. } => {
            "; `Options::driver(Driver::Portable)` works without io_uring"
        }
        _ => "",
    }
}

fn upgrade_hint(cause: &EngineError) -> &'static str {
    if cause.is_disk_full() {
        " (the conversion needs room for a second copy of the records)"
    } else {
        ""
    }
}

fn explain_fence(reason: FenceReason) -> String {
    let cause = match reason {
        FenceReason::JournalFailed => "a write to the journal failed",
        FenceReason::SegmentFailed => "a write to this log's file failed",
        FenceReason::SyncFailed => "a sync of the file system failed",
        FenceReason::Damaged => {
            return "durable records of this log are damaged; restore or delete it".to_owned();
        }
        FenceReason::FilesMissing => {
            return "files of this log are missing; put them back and open the directory again, or give them up with `Options::accept_loss`".to_owned();
        }
    };
    format!("{cause}; open the directory again to see what is durable")
}

fn explain_append(error: &AppendError) -> String {
    match error {
        AppendError::TooLarge { size, max } => {
            format!(
                "the batch, value or write has {size} bytes, and the limit is {max}; split it, or raise `Options::journal_bytes`"
            )
        }
        AppendError::NotNext { base, log_end } => {
            format!(
                "the batch was to begin at {base}, but the log ends at {log_end}; check `LogHandle::status`"
            )
        }
        AppendError::NoSpace => DISK_FULL.to_owned(),
        AppendError::Place(DiskError::TooManyFiles) => {
            "the process has too many open files; raise its limit, or lower `Options::open_files`".to_owned()
        }
        other => other.to_string(),
    }
}

fn explain_read(error: &ReadError) -> String {
    match error {
        ReadError::OutOfRange { log_start, log_end } => {
            format!("the offset is outside the log, which starts at {log_start} and ends at {log_end}")
        }
        ReadError::Damaged { from, to } => {
            format!("the records at {from}..{to} are damaged; continue at {to}, or truncate at {from}")
        }
        other => other.to_string(),
    }
}

fn explain_command(error: &CommandError) -> String {
    match error {
        CommandError::StaleEpoch { asked, current } => {
            format!("epoch {asked} is below the log's epoch {current}")
        }
        CommandError::NoSpace => DISK_FULL.to_owned(),
        CommandError::Disk(error) => format!("cannot get space for the journal: {error}"),
        other => other.to_string(),
    }
}
