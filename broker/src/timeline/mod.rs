//! The epoch timeline of a partition: what each broker remembers of it, and all of that put together. Sans-IO.

mod events;
mod merge;
mod report;
#[cfg(test)]
mod tests;

pub(crate) use events::{Change, EventLog, Truncation, TruncationCause};
pub(crate) use merge::{Detail, Timeline};
pub(crate) use report::{ReplicaLog, Report};
