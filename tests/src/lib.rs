//! Shared helpers of tests and benchmarks: starting brokers as processes, the simulator, models.

#![forbid(unsafe_code)]

pub mod batch;
pub mod campaign;
pub mod cluster;
pub mod conformance;
pub mod etcd;
pub mod faulty_dir;
pub mod kafka;
pub mod load;
pub mod members;
pub mod model;
pub mod native;
pub mod node_files;
pub mod process;
pub mod relay;
mod shared_disk;
pub mod sim;
pub mod stream;
pub mod volume;
pub mod writer;
