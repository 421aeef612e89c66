//! What the machine allows a workload without any broker.

use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::workload::Workload;
use crate::device::Device;
use crate::kafka_load::plan::Plan;
use crate::kafka_load::sink;
use crate::subject::Outcome;

const FILE_BYTES: u64 = 256 << 20;
const BLOCK: usize = 4096;
/// A floor is measured for this share of a run.
const SHARE: u32 = 5;
/// The device's rate is measured over this many bytes per second of a run.
const BYTES_PER_SECOND: f64 = 100e6;

/// The parts that apply to a workload.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Floor {
    /// Of a server that only acknowledges.
    pub(super) records_per_s: Option<f64>,
    /// The device's rate for synced overwrites of the bytes in flight, per replica; or for reads.
    pub(super) mb_per_s: Option<f64>,
    /// That server's round trip and one synced write.
    pub(super) p50_ms: Option<f64>,
}

pub(super) fn measure(workload: Workload, plan: &Plan<'_>, dir: &Path, replicas: i16) -> Outcome<Floor> {
    let (producers, replicas) = (plan.producers, replicas as usize);
    let length = (plan.length / SHARE).max(Duration::from_millis(50));
    let acknowledged = || sink::measure(&Plan { length, ..*plan });
    let total = (plan.length.as_secs_f64() * BYTES_PER_SECOND) as u64;
    let mut floor = Floor::default();
    if workload == Workload::Small {
        floor.records_per_s = Some(acknowledged()?.records_per_s);
    } else if plan.topic.is_none() {
        floor.mb_per_s = Some(Device::open(dir, FILE_BYTES)?.read(1 << 20, 16, total)?);
    } else if let Some(rate) = producers.rate {
        let size = (producers.batch_bytes * replicas).next_multiple_of(BLOCK);
        // One write at a time cannot keep a high rate, and need not.
        let rate = rate.min(1000.0);
        let count = (rate * length.as_secs_f64()).ceil() as u64;
        let write = Device::open(dir, FILE_BYTES)?.paced(size, rate, count)?;
        floor.p50_ms = Some(acknowledged()?.latency.p50_ms + write.latency.p50_us / 1e3);
    } else {
        let window = producers.connections * producers.in_flight * producers.batch_bytes * replicas;
        let size = (window / 2).min(1 << 20).next_multiple_of(BLOCK);
        let written = Device::open(dir, FILE_BYTES)?.stream(size, window.div_ceil(size).min(16), total)?;
        floor.mb_per_s = Some(written.mb_per_s / replicas as f64);
    }
    Ok(floor)
}
