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
//! To run your own event loop, use [`store::Store`]. It is sans-IO: it takes events and leaves operations in an
//! [`store::Outbox`], for the ring ([`io::uring`]) or the seeded simulator ([`io::sim`]) to execute.

mod append;
mod append_times;
pub mod batch;
pub mod canary;
pub mod checkpoint;
mod codec;
pub mod commit;
pub mod config;
pub mod damage;
mod embedded;
pub mod epochs;
pub mod error;
mod extent;
mod finish;
pub mod index;
mod inventory;
pub mod io;
pub mod journal;
pub mod limits;
mod listing;
pub mod loading;
pub mod log;
pub mod meta;
pub mod names;
pub mod place;
pub mod producers;
pub mod read;
pub mod rebuild;
pub mod recovery;
pub mod refill;
pub mod removal;
pub mod restore;
pub mod retention;
pub mod scheduler;
pub mod scrub;
pub mod segment;
mod small;
pub mod snapshot;
pub mod stall;
pub mod store;
pub mod truncate;
pub mod types;
pub mod validation;
mod view;
pub mod writeback;

pub use embedded::{Batch, Engine, EngineError, Fetched, LogHandle, LogStatus, Options, Pending};
pub use types::{LeaderEpoch, Offset};
