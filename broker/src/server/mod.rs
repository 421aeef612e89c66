//! The effects of a running broker: threads, rings, files, metadata stores, TLS and HTTP.

pub(crate) mod bucket;
mod console;
pub(crate) mod control;
pub mod datadir;
pub(crate) mod http;
pub(crate) mod oauth;
pub(crate) mod partition_state;
pub(crate) mod protection;
mod recovery;
pub(crate) mod runtime;
pub(crate) mod scenarios;
pub(crate) mod secrets;
pub(crate) mod sizing;
pub(crate) mod socket_buffers;
pub mod store;
pub(crate) mod tls;
