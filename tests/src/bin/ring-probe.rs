//! `ring-probe DIR`: succeeds when this process may set up a shard's ring.

use std::process::ExitCode;

use ringfence_engine::io::uring::{Reactor, RingConfig};

fn main() -> ExitCode {
    let dir = std::env::args_os().nth(1).unwrap_or_else(|| ".".into());
    match Reactor::new(&RingConfig::new(dir)) {
        Ok(_) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
