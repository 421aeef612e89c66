//! `compare --compaction`: how fast one broker compacts a partition, and what that costs in latency and memory.

mod dataset;
mod figures;
mod progress;
#[cfg(test)]
mod tests;
mod trial;

use std::fs;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum, value_parser};

use super::CompareArgs;
use super::cluster::Cluster;
use super::results::System;
use super::runner::MAX_STOLEN_CORES;
use crate::figure::Report;
use crate::flags;
use crate::host::Host;
use crate::kafka_load::Compression;
use crate::subject::Outcome;
use dataset::{Dataset, Shape};
use trial::{Sample, Trial};

/// How often an idle cleaner looks for work.
const IDLE_WAIT: Duration = Duration::from_millis(50);
/// A million records, which are enough for the JIT to compile Kafka's cleaner.
const WARM_UP_KEYS: u32 = 250_000;

#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Compaction")]
pub(super) struct CompactionArgs {
    /// Measure log compaction on one broker instead, and write compaction.json; default: all rows but lz4.
    #[arg(long = "compaction", id = "compaction", value_enum, value_name = "ROW", num_args = 0..)]
    #[arg(value_delimiter = ',', conflicts_with_all = ["render", "replicas", "security", "only"])]
    pub(super) rows: Option<Vec<Row>>,
    /// Distinct keys; many-keys has ten times as many.
    #[arg(long, default_value_t = 1_000_000, requires = "compaction")]
    #[arg(value_parser = value_parser!(u32).range(1..=10_000_000))]
    keys: u32,
    /// Size of a batch before compression.
    #[arg(long, default_value = "64KiB", requires = "compaction")]
    #[arg(value_parser = flags::size_within::<usize, 1, 1024, 1_000_000>)]
    batch_bytes: usize,
    /// log.cleaner.dedupe.buffer.size of both brokers.
    #[arg(long, default_value = "128MiB", requires = "compaction", value_parser = flags::size::<u64, 1>)]
    dedupe_buffer_bytes: u64,
}

impl CompactionArgs {
    /// Broker settings; none in the other comparisons.
    pub(super) fn settings(&self, is_kafka: bool) -> Vec<(&'static str, String)> {
        if self.rows.is_none() {
            return Vec::new();
        }
        let idle_wait = match is_kafka {
            true => "log.cleaner.backoff.ms",
            false => "log.retention.check.interval.ms",
        };
        vec![
            (idle_wait, IDLE_WAIT.as_millis().to_string()),
            (
                "log.cleaner.dedupe.buffer.size",
                self.dedupe_buffer_bytes.to_string(),
            ),
        ]
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Row {
    /// Each key written four times, uncompressed
    Plain,
    /// The same in lz4
    Lz4,
    /// The same in zstd
    Zstd,
    /// Ten times the keys, each written twice; one round
    ManyKeys,
    /// The data of plain, beside a producer of 1 KB at 1,000/s; Ringfence only
    Latency,
}

impl Row {
    const DEFAULT: [Row; 4] = [Row::Plain, Row::Zstd, Row::ManyKeys, Row::Latency];

    fn shape(self, args: &CompactionArgs) -> Shape {
        let (keys, writes, compression) = match self {
            Row::Plain | Row::Latency => (args.keys, 4, Compression::None),
            Row::Lz4 => (args.keys, 4, Compression::Lz4),
            Row::Zstd => (args.keys, 4, Compression::Zstd),
            Row::ManyKeys => (args.keys * 10, 2, Compression::None),
        };
        Shape {
            keys,
            writes,
            compression,
            batch_bytes: args.batch_bytes,
        }
    }
}

#[derive(Default)]
struct Samples {
    ringfence: Vec<Sample>,
    kafka: Vec<Sample>,
}

pub(super) fn run(args: &CompareArgs, rows: &[Row]) -> Outcome<()> {
    if !args.systems.contains(&System::Ringfence) {
        return Err("--compaction always measures Ringfence; add it to --systems".into());
    }
    let (start, rows) = (Instant::now(), if rows.is_empty() { &Row::DEFAULT } else { rows });
    let wants_kafka = args.systems.contains(&System::Kafka) && rows.iter().any(|row| *row != Row::Latency);
    let mut bench = Bench {
        args,
        ringfence: Cluster::start(args, false, 1, None)?,
        kafka: wants_kafka
            .then(|| Cluster::start(args, true, 1, None))
            .transpose()?,
    };
    let mut report = Report {
        host: Host::of(&args.data_dir),
        figures: Vec::new(),
    };
    for &row in rows {
        let shape = row.shape(&args.compaction);
        eprintln!("[{} s] {row:?}: {shape}", start.elapsed().as_secs());
        let dataset = Dataset::generate(shape)?;
        let samples = match row {
            Row::Latency => bench.beside_producer(&dataset)?,
            Row::ManyKeys => bench.alternate(&dataset, 1)?,
            Row::Plain | Row::Lz4 | Row::Zstd => bench.alternate(&dataset, args.rounds)?,
        };
        let figures = figures::of(&dataset, &samples, args.compaction.dedupe_buffer_bytes);
        report.figures.extend(figures);
        fs::write(args.out.join("compaction.json"), report.json())?;
    }
    report.print(false);
    Ok(())
}

struct Bench<'a> {
    args: &'a CompareArgs,
    ringfence: Cluster,
    kafka: Option<Cluster>,
}

impl Bench<'_> {
    fn alternate(&mut self, dataset: &Dataset, rounds: u16) -> Outcome<Samples> {
        let mut samples = Samples::default();
        let mut order = vec![("Ringfence", &mut self.ringfence, &mut samples.ringfence)];
        if let Some(kafka) = &mut self.kafka {
            let small = Dataset::generate(Shape {
                keys: dataset.shape.keys.min(WARM_UP_KEYS),
                ..dataset.shape
            })?;
            eprintln!(
                "  warm-up Kafka     {}",
                Trial::prepare(kafka, &small)?.run(None)?
            );
            order.push(("Kafka", kafka, &mut samples.kafka));
        }
        for round in 1..=rounds {
            for (name, cluster, samples) in &mut order {
                let sample = Trial::prepare(cluster, dataset)?.run(None)?;
                eprintln!("  round {round} {name:<10}{sample}");
                samples.push(sample);
            }
            order.rotate_left(1);
        }
        Ok(samples)
    }

    /// Repeats a round from which the hypervisor took time. The attempt that lost least counts, whatever it measured.
    fn beside_producer(&mut self, dataset: &Dataset) -> Outcome<Samples> {
        let baseline = Duration::try_from_secs_f64(self.args.seconds)?;
        let mut samples = Samples::default();
        for round in 1..=self.args.rounds {
            let mut attempts = Vec::new();
            for _ in 0..=self.args.repeats {
                let sample = Trial::prepare(&mut self.ringfence, dataset)?.run(Some(baseline))?;
                eprintln!("  round {round} Ringfence {sample}");
                let is_quiet = sample.usage.stolen_cores <= MAX_STOLEN_CORES;
                attempts.push(sample);
                if is_quiet {
                    break;
                }
            }
            let by_steal = |a: &Sample, b: &Sample| a.usage.stolen_cores.total_cmp(&b.usage.stolen_cores);
            samples.ringfence.extend(attempts.into_iter().min_by(by_steal));
        }
        Ok(samples)
    }
}
