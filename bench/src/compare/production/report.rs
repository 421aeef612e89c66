//! The runs of `--production` as they are stored in JSON, and their table.

use std::collections::BTreeMap;

use serde::Serialize;

use super::Row;
use crate::compare::chart::number;
use crate::compare::help;
use crate::compare::render::markdown_table;
use crate::compare::results::{MAX_JIT_CORES, System};
use crate::compare::usage::Usage;
use crate::host::{Host, cpus};
use crate::kafka_load::measurement::Measurement;
use crate::latency::median;
use crate::subject::Outcome;

/// A title, and how to read the value.
type Column = (&'static str, fn(&Sample) -> f64);

const COLUMNS: [Column; 8] = [
    ("MB/s", |run| run.mb_per_s),
    ("Broker CPU s per GB", |run| run.cpu_s_per_gb),
    ("Without JIT", |run| {
        run.cpu_s_per_gb - run.usage.jit_cores * 1e3 / run.mb_per_s
    }),
    ("Brokers %", |run| percent(run.usage.cpu_cores)),
    ("JIT %", |run| percent(run.usage.jit_cores)),
    ("Idle %", |run| percent(run.usage.idle_cores)),
    ("Stolen %", |run| percent(run.usage.stolen_cores)),
    ("Seconds", |run| run.seconds),
];
const LEGEND: &str = "Three replicas, acks=all. Percentages are of the host's CPU, and the brokers' includes the JIT's.\n\
    The Java producer's bytes count before compression. TLS is between clients and brokers.";

#[derive(Serialize)]
pub(super) struct Report {
    pub(super) host: Host,
    pub(super) kafka_version: Option<String>,
    pub(super) runs: Vec<Sample>,
    pub(super) failures: Vec<String>,
}

#[derive(Serialize)]
pub(super) struct Sample {
    pub(super) row: Row,
    pub(super) system: System,
    pub(super) seconds: f64,
    pub(super) mb_per_s: f64,
    /// Of all brokers, per GB produced.
    pub(super) cpu_s_per_gb: f64,
    /// At the end of the run.
    pub(super) under_replicated_partitions: usize,
    pub(super) usage: Usage,
    pub(super) load: Option<Measurement>,
}

impl Sample {
    fn warning(&self) -> Option<String> {
        let errors: u64 = self
            .load
            .iter()
            .flat_map(|load| &load.produce)
            .map(|it| it.errors)
            .sum();
        let partitions = self.under_replicated_partitions;
        let causes = [
            (errors > 0).then(|| format!("{errors} failed requests")),
            (partitions > 0).then(|| format!("{partitions} under-replicated partitions")),
            (self.usage.jit_cores > MAX_JIT_CORES)
                .then(|| "the JIT was still busy, which understates Kafka (raise --jvm-warm-up)".to_owned()),
        ];
        let causes = Vec::from_iter(causes.into_iter().flatten()).join(", ");
        (!causes.is_empty())
            .then(|| format!("Warning: {}; {}: {causes}", help(&self.row), self.system.title()))
    }
}

impl Report {
    /// Also prints the result as progress.
    pub(super) fn add(&mut self, title: &str, result: Outcome<Sample>) {
        match result {
            Ok(run) => {
                let cells = COLUMNS.map(|(title, read)| format!("{title}: {}", number(read(&run))));
                eprintln!("  {}", cells.join(", "));
                self.runs.push(run);
            }
            Err(error) => {
                eprintln!("  failed: {error}");
                self.failures.push(format!("Failed: {title}: {error}"));
            }
        }
    }

    pub(super) fn markdown(&self) -> String {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for run in &self.runs {
            groups.entry((run.row, run.system)).or_default().push(run);
        }
        let titles = ["Workload", "System"]
            .into_iter()
            .chain(COLUMNS.map(|(title, _)| title));
        let mut table = vec![titles.map(String::from).collect()];
        for ((row, system), runs) in groups {
            let cells =
                COLUMNS.map(|(_, read)| number(median(&Vec::from_iter(runs.iter().copied().map(read)))));
            table.push([help(&row), system.title()].into_iter().chain(cells).collect());
        }
        let mut lines = self.host.lines();
        lines.extend([LEGEND.to_owned(), String::new(), markdown_table(table)]);
        lines.extend(self.runs.iter().filter_map(Sample::warning));
        lines.extend_from_slice(&self.failures);
        lines.join("\n") + "\n"
    }
}

fn percent(cores: f64) -> f64 {
    100.0 * cores / cpus() as f64
}
