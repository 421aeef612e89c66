//! A transactional Kafka client, a workload for it, and the checker of that workload's history.

mod checker;
mod consumer;
mod event;
mod producer;
mod router;
mod workload;

pub use checker::{Anomaly, Checker, Counts, UnknownTransaction, Violation};
pub use consumer::Consumer;
pub use event::{Event, Outcome, RecordId, TransactionId};
pub use producer::{Producer, Protocol};
pub use router::{Error, Router};
pub use workload::{Workers, Workload};
