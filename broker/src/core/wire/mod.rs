//! The messages between a broker and the controller, and between replicas. They hold no state.
//!
//! Protocol version 1 has no fields for much of their content, and only [`v1`] and [`replication`] know where it travels instead.

mod extension;
mod heartbeat;
mod profile;
pub(crate) mod replication;
#[cfg(test)]
mod tests;
mod update;
pub(crate) mod v1;

pub(crate) use heartbeat::{Heartbeat, IsrChange, IsrRequest, LogPosition, LogReport, Reach, ShardHealth};
pub(crate) use profile::Profile;
pub(crate) use update::{LogRequest, Update};
