//! The Ringfence broker, its client library and its command line.
//!
//! - To produce, consume and administer topics, start with [`client::Client`].
//! - To run a broker inside a program, pass a [`config::Config`] to [`shell::runtime::serve`].
//! - To simulate a cluster under faults, enable the feature `sim` and call `sim::run`.
//!
//! The other modules are kept for compatibility, and get no new items. `broker/README.md` is the code map.

#![forbid(unsafe_code)]

pub mod canary;
mod cli;
pub mod client;
mod compat;
mod core;
mod ordered;
mod protocol;
mod server;
mod settings;
#[cfg(feature = "sim")]
pub mod sim;
mod tls;
mod version;

#[cfg(not(costs))]
pub use cli::main;
pub use compat::*;
#[cfg(costs)]
use core::shard::tests::costs::main;
