//! Clients that connect and leave at a fixed rate.

use std::net::SocketAddr;
use std::time::{Duration, Instant};
use std::{io, thread};

use ringfence_harness::security::Identity;

use crate::kafka_load::endpoint::Endpoint;

const PER_SECOND: u32 = 200;
/// Enough that a slow handshake does not delay the next.
const THREADS: usize = 8;

/// Makes full handshakes for `length`, and returns the rate that it reached.
pub(super) fn run(address: SocketAddr, identity: &Identity, length: Duration) -> io::Result<f64> {
    let start = Instant::now();
    let count = (length * PER_SECOND).as_secs() as u32;
    let client = |first| {
        (0..count).skip(first).step_by(THREADS).try_for_each(|index| {
            thread::sleep((Duration::from_secs(1) * index / PER_SECOND).saturating_sub(start.elapsed()));
            Endpoint::new(address, identity.credentials()).connect().map(drop)
        })
    };
    thread::scope(|scope| {
        let threads = Vec::from_iter((0..THREADS).map(|first| scope.spawn(move || client(first))));
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("a client does not panic"))
    })?;
    Ok(f64::from(count) / start.elapsed().max(length).as_secs_f64())
}
