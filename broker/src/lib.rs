//! The Ringfence broker: protocol listeners, shards, metadata, client library and command line.
//!
//! Effects live only in [`shell`] and [`client`]; everything else is sans-IO. `broker/README.md` is the code map.

#![forbid(unsafe_code)]

pub mod canary;
pub mod client;
pub mod config;
pub mod controller;
pub mod error;
pub mod event;
pub mod executor;
pub mod fault;
pub mod features;
mod frontend;
mod group;
pub mod kafka;
pub mod listener;
mod message;
pub mod metadata;
pub mod native;
pub mod replica;
mod security;
pub mod shard;
pub mod shell;
pub mod space;
pub mod stats;
mod table;
mod timeline;
mod tls;
mod version;
