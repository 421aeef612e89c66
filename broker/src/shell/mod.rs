//! Effects: threads, control runtime, HTTP, command line.

pub mod cli;
mod console;
pub mod control;
pub mod datadir;
pub mod http;
mod layout;
mod partition_state;
mod recovery;
pub mod runtime;
mod secrets;
mod sizing;
mod tls;
