//! What a drive does without a broker.

use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::device::Device;
use crate::interrupt;
use crate::subject::Outcome;

/// Size and depth of the synced writes: latency, IOPS, a busy journal, and bandwidth.
const WRITES: [(usize, usize); 4] = [(4 << 10, 1), (4 << 10, 32), (128 << 10, 1), (1 << 20, 8)];
const READS: (usize, usize) = (1 << 20, 16);
const FILE_BYTES: u64 = 256 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct DeviceResult {
    pub(super) operation: String,
    pub(super) bytes: usize,
    pub(super) depth: usize,
    pub(super) mb_per_s: f64,
    pub(super) p50_us: Option<f64>,
    pub(super) p99_us: Option<f64>,
}

/// Takes about `length` on any device, because a short probe sizes each measurement.
pub(super) fn measure(dir: &Path, length: Duration) -> Outcome<Vec<DeviceResult>> {
    let mut device = Device::open(dir, FILE_BYTES)?;
    let seconds = length.as_secs_f64() / (WRITES.len() + 1) as f64;
    let total = |mb_per_s: f64| (mb_per_s * 1e6 * seconds) as u64;
    let probe = |bytes: usize, depth: usize| (bytes * (2 * depth).max(32)) as u64;
    let mut results = Vec::new();
    for (bytes, depth) in WRITES {
        interrupt::check()?;
        let estimate = device.stream(bytes, depth, probe(bytes, depth))?.mb_per_s;
        let synced = device.stream(bytes, depth, total(estimate))?;
        results.push(DeviceResult {
            operation: "synced write".into(),
            bytes,
            depth,
            mb_per_s: synced.mb_per_s,
            p50_us: Some(synced.latency.p50_us),
            p99_us: Some(synced.latency.p99_us),
        });
    }
    let (bytes, depth) = READS;
    let estimate = device.read(bytes, depth, probe(bytes, depth))?;
    let mb_per_s = device.read(bytes, depth, total(estimate))?;
    results.push(DeviceResult {
        operation: "direct read".into(),
        bytes,
        depth,
        mb_per_s,
        p50_us: None,
        p99_us: None,
    });
    Ok(results)
}
