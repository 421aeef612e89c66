//! Every released path outside [`crate::client`]. The running broker never uses this module.
//!
//! An item is re-exported for as long as the broker's own keeps its released shape. When that has to change, a frozen copy
//! with conversions takes its place here.

pub mod config;
pub mod controller;
pub mod error;
pub mod event;
pub mod executor;
pub mod fault;
pub mod features;
pub mod kafka;
pub mod listener;
pub mod metadata;
pub mod native;
#[cfg(not(test))]
mod renamed;
pub mod replica;
pub mod shard;
pub mod shell;
pub mod space;
pub mod stats;
