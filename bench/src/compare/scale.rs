//! `compare --scale`: costs that must stay bounded, at a usual size and at multiples of it.

mod indexes;
mod probe;
mod replication;
mod tiering;
mod turns;

use std::time::{Duration, Instant};
use std::{fs, io};

use clap::ValueEnum;
use kafka_protocol::messages::ProduceRequest;
use ringfence_harness::batch::{self, Producer};
use ringfence_harness::kafka::produce_request;
use serde::Serialize;
use tempfile::TempDir;

use super::chart::number;
use super::render::markdown_table;
use super::{CompareArgs, files, help};
use crate::host::Host;
use crate::subject::Outcome;

/// For the shards to publish their metrics.
const SETTLE: Duration = Duration::from_millis(1200);
/// Small, to save disk space and to reach a checkpoint soon.
const JOURNAL_BYTES: &str = "67108864";
const TOPIC: &str = "scale";
/// Retention is off, so any time will do.
const TIMESTAMP: i64 = 1_700_000_000_000;

#[derive(Debug, Clone, Copy, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Workload {
    /// Memory for indexes
    Indexes,
    /// Failover and rejoin of busy partitions
    Failover,
    /// Bytes to etcd in a rejoin
    Etcd,
    /// Longest turn of a shard, in ms of CPU time
    Turns,
    /// Tiered storage, with 30 ms for each request to the bucket
    Tiering,
}

impl Workload {
    fn measure(self, args: &CompareArgs, factor: u16) -> Outcome<Column> {
        let factor = i32::from(factor);
        match self {
            Workload::Indexes => indexes::measure(args, 100 * factor),
            Workload::Failover => replication::failover(args, 600 * factor),
            Workload::Etcd => replication::etcd_bytes(args, 5000 * factor),
            Workload::Turns => turns::measure(args, 1000 * factor),
            Workload::Tiering => tiering::measure(args, 20 * factor.unsigned_abs()),
        }
    }

    /// An index takes 1.3 MiB, and a replica with records 76 KiB. The fixed part is for journals and reserves.
    fn disk_mib(self, factor: u16) -> u64 {
        let usual = match self {
            Workload::Indexes | Workload::Failover | Workload::Turns => 160,
            Workload::Etcd => 100,
            Workload::Tiering => 500,
        };
        2048 + usual * u64::from(factor)
    }
}

#[derive(Serialize)]
struct Report {
    host: Host,
    tables: Vec<Table>,
    failures: Vec<String>,
}

#[derive(Serialize)]
struct Table {
    workload: Workload,
    columns: Vec<Column>,
}

/// One workload at one size.
#[derive(Serialize)]
struct Column {
    size: String,
    /// `None` if the broker lacks the metric.
    figures: Vec<(String, Option<f64>)>,
}

impl Column {
    fn new(size: String) -> Column {
        Column {
            size,
            figures: Vec::new(),
        }
    }

    fn push(&mut self, title: impl Into<String>, value: impl Into<Option<f64>>) {
        self.figures.push((title.into(), value.into()));
    }
}

pub(super) fn run(args: &CompareArgs, workloads: &[Workload]) -> Outcome<()> {
    let workloads = if workloads.is_empty() {
        Workload::value_variants()
    } else {
        workloads
    };
    check_space(args, workloads)?;
    let start = Instant::now();
    let mut report = Report {
        host: Host::of(&args.data_dir),
        tables: Vec::new(),
        failures: Vec::new(),
    };
    for &workload in workloads {
        let mut columns = Vec::new();
        for &factor in &args.factors {
            let title = format!("{}, factor {factor}", help(&workload));
            eprintln!("[{} s] {title}", start.elapsed().as_secs());
            match workload.measure(args, factor) {
                Ok(column) => columns.push(column),
                Err(error) => report.failures.push(format!("{title}: {error}")),
            }
        }
        report.tables.push(Table { workload, columns });
        fs::write(
            args.out.join("scale.json"),
            serde_json::to_string_pretty(&report)?,
        )?;
        fs::write(args.out.join("scale.md"), report.markdown())?;
    }
    println!("{}", report.markdown());
    match report.failures.len() {
        0 => Ok(()),
        count => Err(format!("{count} runs failed; see the list above").into()),
    }
}

fn check_space(args: &CompareArgs, workloads: &[Workload]) -> Outcome<()> {
    let factor = args.factors.iter().copied().fold(1, u16::max);
    let needed = workloads
        .iter()
        .map(|workload| workload.disk_mib(factor))
        .fold(0, u64::max);
    let free = files::free_bytes(&args.data_dir)? >> 20;
    let space = format!(
        "the run needs {needed} MiB in {}, and {free} MiB are free",
        args.data_dir.display()
    );
    if free < needed {
        return Err(format!("{space}; choose another --data-dir or smaller --factors").into());
    }
    eprintln!("{space}");
    Ok(())
}

impl Report {
    fn markdown(&self) -> String {
        let mut parts = vec![self.host.lines().join("\n") + "\n"];
        parts.extend(self.tables.iter().filter_map(Table::markdown));
        parts.extend(self.failures.iter().map(|failure| format!("- Failed: {failure}")));
        parts.join("\n")
    }
}

impl Table {
    fn markdown(&self) -> Option<String> {
        let mut lines = vec![vec![help(&self.workload)]];
        lines.extend(
            self.columns
                .first()?
                .figures
                .iter()
                .map(|(title, _)| vec![title.clone()]),
        );
        for column in &self.columns {
            lines[0].push(column.size.clone());
            for (line, (_, value)) in lines[1..].iter_mut().zip(&column.figures) {
                line.push(value.map_or("-".into(), number));
            }
        }
        Some(markdown_table(lines))
    }
}

fn temporary_dir(args: &CompareArgs) -> io::Result<TempDir> {
    tempfile::Builder::new()
        .prefix("ringfence-bench-")
        .tempdir_in(&args.data_dir)
}

/// A request with `acks=all`.
fn one_record_each(topic: &str, partitions: &[i32]) -> ProduceRequest {
    let mut request = produce_request(topic, 0, &batch::build(&[b"x"], TIMESTAMP, Producer::NONE));
    let data = &mut request.topic_data[0].partition_data;
    *data = partitions
        .iter()
        .map(|&index| data[0].clone().with_index(index))
        .collect();
    request
}
