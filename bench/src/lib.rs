//! Measures the device and the broker, and prints them side by side.
//!
//! Every figure names what it was measured on ([`host::Host`]) and stands beside a figure of the device taken in the
//! same run, because only ratios within one run mean anything.

#![forbid(unsafe_code)]

mod batches;
mod cli;
mod codecs;
mod compare;
mod device;
mod disk;
mod figure;
mod flags;
mod host;
mod interrupt;
mod kafka_load;
mod latency;
mod load;
mod loopback;
mod merge;
mod model;
mod subject;
mod threads;
mod timers;
mod torture;

#[doc(hidden)]
pub use cli::main;
