//! The rate of producers that keep the drives busy.

use super::host::Host;
use super::load::{Writer, step};
use crate::subject::Outcome;

/// In MB/s, over all drives.
pub(super) struct Throughput {
    pub(super) payload: f64,
    pub(super) written: f64,
}

/// Measures `bytes` per shard, after as many to warm up.
pub(super) fn measure(host: &mut Host, mut producer: Writer, bytes: u64) -> Outcome<Throughput> {
    let bytes = bytes.saturating_mul(host.shards().into());
    run(host, &mut producer, bytes)?;
    run(host, &mut producer, bytes)
}

/// Runs until `bytes` more are acknowledged.
pub(super) fn run(host: &mut Host, writer: &mut Writer, bytes: u64) -> Outcome<Throughput> {
    let (start, first, written) = (host.now(), writer.bytes(), host.traffic(|it| it.written));
    while writer.bytes() - first < bytes {
        step(host, &mut [writer], u64::MAX)?;
    }
    let micros = (host.now() - start) as f64 / 1000.0;
    Ok(Throughput {
        payload: (writer.bytes() - first) as f64 / micros,
        written: (host.traffic(|it| it.written) - written) as f64 / micros,
    })
}
