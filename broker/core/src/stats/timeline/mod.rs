//! The epoch timeline of a partition: the events that each broker records, and their merged view. Sans-IO.

mod events;
mod report;
#[cfg(test)]
mod tests;

pub(crate) use events::{EventLog, change_between};
