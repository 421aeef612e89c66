//! Durable append-only logs on io_uring. All logs of an [`Engine`] share one journal, so concurrent appends share a sync.
//!
//! ```
//! use ringfence_engine::{Engine, LeaderEpoch, Offset};
//!
//! # let dir = tempfile::tempdir()?;
//! let engine = Engine::open(&dir)?;
//! let log = engine.log(0).wait()?;
//!
//! // Every result can be waited for, or awaited on any runtime.
//! let (first, second) = (log.append(b"debit"), log.append(b"credit"));
//! assert_eq!((first.wait()?, second.wait()?), (Offset(0), Offset(1))); // both are durable now
//!
//! log.start_epoch(LeaderEpoch(1)).wait()?;
//! log.append(b"diverged").wait()?;
//! let (_, end) = log.epoch_end(LeaderEpoch(0)).wait()?.ok_or("no such epoch")?;
//! log.truncate(end).wait()?;
//!
//! let read = log.read(Offset(1), 1 << 20).wait()?;
//! let records = read.records().collect::<Result<Vec<_>, _>>()?;
//! assert_eq!((records.len(), records[0].value), (1, Some(&b"credit"[..])));
//! engine.close()?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! A program needs only these types:
//!
//! | Type | Purpose |
//! |---|---|
//! | [`Engine`], [`Options`] | Open a directory of logs |
//! | [`LogHandle`] | Append, read, truncate and trim one log, and keep a value beside it |
//! | [`Batch`], [`Fetched`] | Records to append, and records that were read |
//! | [`WriteBatch`] | Change several logs atomically |
//! | [`Pending`], [`EngineError`] | The result of a call |
//! | [`LogStatus`], [`EngineStats`] | Offsets, sizes and counters |

#[doc(hidden)]
pub mod canary;
#[doc(hidden)]
pub mod clock;
#[doc(hidden)]
pub mod config;
mod embedded;
pub mod error;
mod extents;
#[doc(hidden)]
pub mod fifo;
#[doc(hidden)]
pub mod formats;
pub mod io;
#[doc(hidden)]
pub mod journal;
#[doc(hidden)]
pub mod limits;
#[doc(hidden)]
pub mod maintenance;
#[doc(hidden)]
pub mod names;
#[doc(hidden)]
pub mod partition;
#[doc(hidden)]
pub mod recovery;
mod stats;
#[doc(hidden)]
pub mod store;
#[doc(hidden)]
pub mod types;

/// The records of a [`Batch`] and of [`Fetched`].
pub mod batch {
    pub use crate::formats::batch::{BatchError, NewRecord, Record};
}

pub use embedded::{
    Batch, Engine, EngineError, EngineStats, Fetched, LogHandle, LogStatus, Options, Pending, WriteBatch,
};
#[doc(inline)]
pub use recovery::RecoverError;
pub use types::{LeaderEpoch, Offset};
