//! The settings of a connection, which clients and brokers read alike.

mod address;
pub mod oauth;
mod redaction;
pub mod security;
pub mod spelling;
pub mod text;

pub use address::HostPort;
pub use address::is_loopback;
pub use redaction::redact;
