//! The effects of a running broker: threads, rings, files, metadata stores, TLS and HTTP.
//!
//! Programs use this crate through `ringfence-broker`.

#![forbid(unsafe_code)]

pub mod bucket;
mod console;
pub mod control;
pub mod datadir;
pub mod http;
pub mod oauth;
pub mod partition_state;
pub mod protection;
mod recovery;
pub mod runtime;
pub mod scenarios;
pub mod secrets;
pub mod sizing;
pub(crate) mod socket_buffers;
pub mod store;
pub mod tier_sums;
pub mod tls;
