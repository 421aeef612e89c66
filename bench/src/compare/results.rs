//! The runs of a comparison as they are stored in JSON, and the metrics taken from them.

use std::path::PathBuf;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use super::floor::Floor;
use super::usage::Usage;
use super::workload::Workload;
use crate::kafka_load::measurement::{Measurement, Produced};
use crate::kafka_load::sweep::knee;
use crate::latency::median;
use crate::subject::Outcome;

/// More compilation than this understates Kafka.
pub(super) const MAX_JIT_CORES: f64 = 0.2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum System {
    /// Ringfence, synced
    Ringfence,
    /// Kafka default, no sync
    Kafka,
    /// Kafka, flush.messages=1
    KafkaSynced,
    /// Ringfence, earlier build
    Before,
}

impl System {
    pub(super) const DEFAULT: [System; 3] = [System::Ringfence, System::Kafka, System::KafkaSynced];

    pub(super) fn is_kafka(self) -> bool {
        matches!(self, System::Kafka | System::KafkaSynced)
    }

    /// The system whose brokers it uses.
    pub(super) fn brokers(self) -> System {
        if self.is_kafka() { System::Kafka } else { self }
    }

    /// The columns of a report.
    pub(super) fn shown(rows: &[Row]) -> Vec<System> {
        let has_before = rows.iter().any(|row| row.of(System::Before).next().is_some());
        System::DEFAULT
            .into_iter()
            .chain(has_before.then_some(System::Before))
            .collect()
    }

    pub(super) fn title(self) -> String {
        super::help(&self)
    }

    pub(super) fn topic_configs(self) -> &'static [(&'static str, &'static str)] {
        match self {
            System::KafkaSynced => &[("flush.messages", "1")],
            _ => &[],
        }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Results {
    pub(super) setup: Vec<String>,
    pub(super) rows: Vec<Row>,
    pub(super) failures: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Row {
    pub(super) workload: Workload,
    pub(super) replicas: i16,
    pub(super) runs: Vec<(System, Run)>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Run {
    #[serde(flatten)]
    pub(super) load: Measurement,
    pub(super) sweep: Vec<Produced>,
    pub(super) usage: Usage,
    pub(super) memory_limit_bytes: Option<u64>,
    pub(super) device_p99_ms: Option<f64>,
    pub(super) catch_up_seconds: Option<f64>,
    #[serde(default)]
    pub(super) floor: Floor,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Spread {
    pub(super) min: f64,
    pub(super) median: f64,
    pub(super) max: f64,
}

impl Spread {
    pub(super) fn of<'a>(
        runs: impl Iterator<Item = &'a Run>,
        metric: Metric,
        replicas: i16,
    ) -> Option<Spread> {
        let mut values: Vec<_> = runs.filter_map(|run| metric.of(run, replicas)).collect();
        values.sort_by(f64::total_cmp);
        Some(Spread {
            min: *values.first()?,
            median: median(&values),
            max: *values.last()?,
        })
    }
}

impl Results {
    pub(super) fn read(paths: &[PathBuf]) -> Outcome<Results> {
        let mut merged = Results::default();
        for path in paths {
            let parsed = std::fs::read(path).and_then(|json| Ok(serde_json::from_slice::<Results>(&json)?));
            let next =
                parsed.map_err(|error| format!("{}: {error}; expected a comparison.json", path.display()))?;
            merged
                .rows
                .retain(|row| next.row(row.workload, row.replicas).is_none());
            merged.setup.retain(|line| !next.setup.contains(line));
            merged.rows.extend(next.rows);
            merged.setup.extend(next.setup);
            merged.failures.extend(next.failures);
        }
        merged.rows.sort_by_key(|row| (row.replicas, row.workload));
        Ok(merged)
    }

    pub(super) fn row(&self, workload: Workload, replicas: i16) -> Option<&Row> {
        self.rows
            .iter()
            .find(|row| (row.workload, row.replicas) == (workload, replicas))
    }

    pub(super) fn add(&mut self, workload: Workload, replicas: i16, system: System, run: Run) {
        match self
            .rows
            .iter_mut()
            .find(|row| (row.workload, row.replicas) == (workload, replicas))
        {
            Some(row) => row.runs.push((system, run)),
            None => self.rows.push(Row {
                workload,
                replicas,
                runs: vec![(system, run)],
            }),
        }
    }
}

impl Row {
    pub(super) fn of(&self, system: System) -> impl Iterator<Item = &Run> {
        self.runs
            .iter()
            .filter(move |(other, _)| *other == system)
            .map(|(_, run)| run)
    }

    pub(super) fn spread(&self, system: System, metric: Metric) -> Option<Spread> {
        Spread::of(self.of(system), metric, self.replicas)
    }

    pub(super) fn median(&self, system: System, metric: Metric) -> Option<f64> {
        Some(self.spread(system, metric)?.median)
    }

    /// With a dagger when compilation took enough CPU from Kafka to understate it.
    pub(super) fn title(&self) -> String {
        let compiling = System::DEFAULT
            .into_iter()
            .any(|system| self.median(system, Metric::Jit) > Some(MAX_JIT_CORES));
        self.workload.title() + if compiling { " †" } else { "" }
    }

    /// Whether either Kafka has a better median. Reaching an offered rate is a tie.
    pub(super) fn is_lost(&self, metric: Metric) -> bool {
        let ours = |metric| self.median(System::Ringfence, metric);
        if matches!(metric, Metric::Records | Metric::Written) && ours(Metric::Share) >= Some(0.99) {
            return false;
        }
        let mut pairs = System::DEFAULT
            .into_iter()
            .filter_map(|system| ours(metric).zip(self.median(system, metric)));
        pairs.any(
            |(ours, theirs)| {
                if metric.is_cost() { ours > theirs } else { ours < theirs }
            },
        )
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Metric {
    Records,
    Batches,
    Written,
    Share,
    Read,
    P50,
    P99,
    DeviceP99,
    Knee,
    CatchUp,
    Errors,
    Cpu,
    Jit,
    Memory,
    DeviceRead,
    EndToEndP50,
    EndToEndP99,
    DeviceBytes,
    CpuPerGb,
    FloorRecords,
    FloorRate,
    FloorP50,
    FloorP99,
}

impl Metric {
    fn of(self, run: &Run, replicas: i16) -> Option<f64> {
        let produced = run.load.produce.as_ref();
        let (written, read) = (
            produced.map(|it| it.mb_per_s),
            run.load.backlog.as_ref().map(|it| it.mb_per_s),
        );
        // A sweep's usage covers all its steps.
        let per_mb =
            |value: f64, mb: f64| (value > 0.0 && mb > 0.0 && run.sweep.is_empty()).then_some(value / mb);
        Some(match self {
            Metric::Records => produced?.records_per_s,
            Metric::Batches => produced?.batches_per_s,
            Metric::Written => produced?.mb_per_s,
            Metric::Share => produced?.share()?,
            Metric::Read => run.load.backlog.as_ref()?.mb_per_s,
            Metric::P50 => produced?.latency.p50_ms,
            Metric::P99 => produced?.latency.p99_ms,
            Metric::DeviceP99 => run.device_p99_ms?,
            Metric::Knee => knee(run.sweep.iter()).map_or(0.0, |step| step.mb_per_s),
            Metric::CatchUp => run.catch_up_seconds?,
            Metric::Errors => produced?.errors as f64,
            Metric::EndToEndP50 => run.load.end_to_end.as_ref()?.p50_ms,
            Metric::EndToEndP99 => run.load.end_to_end.as_ref()?.p99_ms,
            Metric::DeviceBytes => per_mb(run.usage.written_mb_per_s(), written? * f64::from(replicas))?,
            Metric::CpuPerGb => per_mb(run.usage.cpu_cores * 1e3, written.into_iter().chain(read).sum())?,
            Metric::FloorRecords => run.floor.records_per_s?,
            Metric::FloorRate => run.floor.mb_per_s?,
            Metric::FloorP50 => run.floor.p50_ms?,
            Metric::FloorP99 => run.floor.p99_ms?,
            Metric::Jit => run.usage.jit_cores,
            Metric::Cpu => run.usage.cpu_cores,
            Metric::Memory => (run.usage.peak_rss_bytes >> 20) as f64,
            Metric::DeviceRead => run
                .load
                .backlog
                .as_ref()
                .and(Some(run.usage.device_read_mb_per_s))?,
        })
    }

    pub(super) fn title(self) -> &'static str {
        match self {
            Metric::Records => "records/s",
            Metric::Batches => "batches/s",
            Metric::Written => "MB/s",
            Metric::Share => "share of the offered rate",
            Metric::Read => "MB/s read",
            Metric::P50 => "p50 ms",
            Metric::P99 => "p99 ms",
            Metric::DeviceP99 => "device p99 ms",
            Metric::Knee => "MB/s at the knee",
            Metric::CatchUp => "catch-up s",
            Metric::Errors => "errors",
            Metric::EndToEndP50 => "end-to-end p50 ms",
            Metric::EndToEndP99 => "end-to-end p99 ms",
            Metric::DeviceBytes => "device bytes per payload byte",
            Metric::CpuPerGb => "CPU s per GB",
            Metric::FloorRecords => "floor: records/s",
            Metric::FloorRate => "floor: MB/s",
            Metric::FloorP50 => "floor: p50 ms",
            Metric::FloorP99 => "floor: p99 ms",
            Metric::Jit => "JIT cores",
            Metric::Cpu => "CPU cores",
            Metric::Memory => "peak RSS MiB",
            Metric::DeviceRead => "MB/s from the device",
        }
    }

    pub(super) fn is_cost(self) -> bool {
        matches!(
            self,
            Metric::P50
                | Metric::P99
                | Metric::DeviceP99
                | Metric::CatchUp
                | Metric::EndToEndP50
                | Metric::EndToEndP99
                | Metric::DeviceBytes
                | Metric::CpuPerGb
        )
    }
}
