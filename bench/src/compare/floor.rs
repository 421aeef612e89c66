//! What the machine allows a workload at best: a minimal durable server for producers, the bare device for readers.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::workload::Workload;
use crate::device::Device;
use crate::kafka_load::plan::Plan;
use crate::kafka_load::sink;
use crate::subject::Outcome;

const FILE_BYTES: u64 = 256 << 20;
/// The device's rate is measured over this many bytes per second of a run.
const BYTES_PER_SECOND: f64 = 100e6;

/// The parts that apply to a workload.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Floor {
    pub(super) records_per_s: Option<f64>,
    pub(super) mb_per_s: Option<f64>,
    pub(super) p50_ms: Option<f64>,
    pub(super) p99_ms: Option<f64>,
}

pub(super) fn measure(workload: Workload, plan: &Plan<'_>, dir: &Path, replicas: i16) -> Outcome<Floor> {
    let mut floor = Floor::default();
    if plan.topic.is_none() {
        let total = (plan.length.as_secs_f64() * BYTES_PER_SECOND) as u64;
        floor.mb_per_s = Some(Device::open(dir, FILE_BYTES)?.read(1 << 20, 16, total)?);
    } else if plan.producers.rate.is_some() {
        let latency = sink::measure(plan, dir, replicas as usize)?.latency;
        (floor.p50_ms, floor.p99_ms) = (Some(latency.p50_ms), Some(latency.p99_ms));
    } else {
        // Unlike a p99, a rate needs no run of the same length.
        let produced = sink::measure(
            &Plan {
                length: plan.length / 2,
                ..*plan
            },
            dir,
            replicas as usize,
        )?;
        match workload {
            Workload::Small => floor.records_per_s = Some(produced.records_per_s),
            _ => floor.mb_per_s = Some(produced.mb_per_s),
        }
    }
    Ok(floor)
}
