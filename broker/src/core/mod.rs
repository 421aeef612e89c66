//! The sans-IO state machines. The server drives them with io_uring, and the simulator with simulated time and faults.

pub(crate) mod admin;
pub(crate) mod budget;
pub(crate) mod call;
pub(crate) mod command;
pub(crate) mod controller;
pub(crate) mod coordinator;
pub(crate) mod drives;
pub(crate) mod event;
pub(crate) mod fault;
pub(crate) mod features;
pub(crate) mod frontend;
pub(crate) mod group;
pub(crate) mod in_doubt;
#[cfg(any(test, feature = "sim"))]
pub(crate) mod invariants;
pub(crate) mod listener;
pub(crate) mod message;
pub(crate) mod metadata;
pub(crate) mod metadata_cache;
pub(crate) mod peers;
pub(crate) mod pieces;
pub(crate) mod planner;
pub(crate) mod quota;
pub(crate) mod replica;
pub(crate) mod scenario;
pub(crate) mod security;
pub(crate) mod shard;
pub(crate) mod share;
pub(crate) mod space;
pub(crate) mod stats;
pub(crate) mod table;
pub(crate) mod text;
pub(crate) mod timeline;
pub(crate) mod traffic;
pub(crate) mod transaction;
pub(crate) mod work;
