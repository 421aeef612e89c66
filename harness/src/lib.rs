//! Runs brokers, etcd and file systems for benchmarks and tests, and talks to the brokers with minimal clients.

#![forbid(unsafe_code)]

pub mod acl;
pub mod batch;
pub mod certificates;
pub mod cleaned;
pub mod dev;
mod envelope;
pub mod etcd;
pub mod faulty_dir;
pub mod http;
pub mod kafka;
pub mod keyed;
pub mod members;
pub mod native;
pub mod process;
pub mod relay;
pub mod security;
pub mod transactions;
pub mod transport;
pub mod volume;
