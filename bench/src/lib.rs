//! Measures the device, the engine and the broker, and prints them side by side.
//!
//! Every figure names what it was measured on ([`host::Host`]) and stands beside a figure of the device taken in the
//! same run, because only ratios within one run mean anything.

#![forbid(unsafe_code)]

pub mod batches;
mod cli;
pub mod codecs;
pub mod compare;
pub mod device;
pub mod disk;
pub mod engine;
pub mod figure;
mod flags;
pub mod host;
mod interrupt;
pub mod kafka_load;
pub mod latency;
pub mod load;
pub mod log;
pub mod loopback;
mod merge;
pub mod model;
pub mod report;
pub mod subject;
mod threads;
mod timers;
pub mod torture;

#[doc(hidden)]
pub use cli::main;
