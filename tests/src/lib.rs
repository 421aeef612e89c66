//! Simulators, models and helpers of the tests.

#![forbid(unsafe_code)]

pub mod campaign;
pub mod cluster;
pub mod conformance;
pub mod load;
pub mod model;
pub mod node_files;
mod shared_disk;
pub mod sim;
pub mod stream;
pub mod writer;

pub use ringfence_harness::{batch, etcd, faulty_dir, kafka, members, native, process, relay, volume};
