//! Simulators, models and helpers of the tests.

#![forbid(unsafe_code)]

pub mod campaign;
pub mod conformance;
#[cfg(test)]
mod layers;
pub mod load;
pub mod mirror;
pub mod node_files;
#[doc(hidden)]
pub mod share;
pub mod sim;
pub mod stream;
pub mod transaction_load;
pub mod writer;

pub use ringfence_harness::{batch, etcd, faulty_dir, kafka, members, native, process, relay, volume};
use ringfence_sim::shared_disk;
pub use ringfence_sim::{self as cluster, model};

/// For every simulator and model: they allocate all the time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
