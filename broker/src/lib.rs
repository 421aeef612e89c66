//! The Ringfence broker, its client library and its command line.
//!
//! - To produce, consume and administer topics, start with [`client::Client`].
//! - To run a broker inside a program, pass a [`config::Config`] to [`shell::runtime::serve`].
//!
//! The other modules are kept for compatibility, and get no new items. `broker/README.md` is the code map.

#![forbid(unsafe_code)]

pub mod canary;
mod cli;
pub mod client;
mod compat;
mod core;
mod protocol;
mod server;
mod settings;
mod tls;
mod version;

pub use cli::main;
pub use compat::*;
