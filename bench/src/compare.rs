//! `ringfence-bench compare`: Ringfence and Apache Kafka in alternating runs.

mod capped;
mod cgroup;
mod chart;
mod cluster;
mod disturbance;
mod files;
mod floor;
pub(crate) mod host;
mod kafka;
mod many_cores;
mod render;
mod results;
mod runner;
mod sickness;
mod targets;
#[cfg(test)]
mod tests;
mod tls;
mod usage;
mod workload;

use std::fs;
use std::path::PathBuf;
use std::time::Instant;

use clap::builder::ArgPredicate;
use clap::{Args, ValueEnum, value_parser};

use crate::flags;
use crate::host::Host;
use crate::subject::{MAX_PRETENDED_CORES, Outcome, program};
use results::{Results, System};
use runner::Runner;
use workload::Workload;

/// Options of `compare`.
#[derive(Debug, Clone, Args)]
#[command(args_override_self = true)]
pub(crate) struct CompareArgs {
    /// Only these workloads and their baselines; default: all.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "WORKLOAD")]
    only: Vec<Workload>,
    /// Systems to measure.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = System::DEFAULT)]
    systems: Vec<System>,
    /// Leave out the floor, which takes as long as a system.
    #[arg(long)]
    no_floor: bool,
    /// Replication factors; each gets clusters of as many brokers.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 3], value_parser = value_parser!(i16).range(1..=9))]
    replicas: Vec<i16>,
    /// Runs per workload and system.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..))]
    rounds: u16,
    /// How often a run is repeated if the hypervisor stole over 1 % of a core during it.
    #[arg(long, default_value_t = 2)]
    repeats: u16,
    /// Laps of the journal, at 1 GiB per shard, that are written before the measurement.
    #[arg(long, default_value_t = 2.0, value_parser = flags::seconds)]
    laps: f64,
    /// Length of a measurement; 4 with --many-cores.
    #[arg(default_value_if("many_cores", ArgPredicate::IsPresent, "4"))]
    #[arg(long, default_value_t = 10.0, value_parser = flags::positive_seconds)]
    seconds: f64,
    /// Length of keyed-steady for Ringfence and its floor, which must span many checkpoints; default: six times --seconds.
    #[arg(long, value_parser = flags::positive_seconds)]
    steady_seconds: Option<f64>,
    /// Time under load per Kafka broker before the first measurement; Ringfence gets a fifth.
    #[arg(long, default_value_t = 20.0, value_parser = flags::positive_seconds)]
    jvm_warm_up: f64,
    /// The broker to measure; default: the one beside this program.
    #[arg(long, value_name = "PATH")]
    ringfence: Option<PathBuf>,
    /// Ringfence's --cores; default: the broker's own.
    #[arg(long, value_name = "CORES")]
    ringfence_cores: Option<String>,
    /// Ringfence's --memory-bytes, which turns off its cache. Backlogs are sized by it, or else by 1GiB.
    #[arg(long, value_parser = flags::size::<u64, 1>)]
    memory_bytes: Option<u64>,
    /// Partitions of the topic that beside-deletion deletes; fewer shorten its preparation.
    #[arg(long, default_value_t = 1000)]
    deleted_partitions: u32,
    /// Directory with Kafka's jars.
    #[arg(long, default_value = "target/compare/lib")]
    kafka_lib: PathBuf,
    /// Directory on the device to measure; holds temporary directories.
    #[arg(long, default_value = ".")]
    data_dir: PathBuf,
    /// Directory for comparison.json, .html, .md and .svg.
    #[arg(long, default_value = "target/compare/results")]
    out: PathBuf,
    /// Render these results instead of measuring. Later files replace the rows that they repeat.
    #[arg(long, value_name = "JSON", num_args = 1..)]
    render: Vec<PathBuf>,
    /// An earlier build of the broker, to measure beside this one.
    #[arg(long, value_name = "PATH")]
    before: Option<PathBuf>,
    /// Measure beside a slow, isolated or paused broker instead, and write sick-broker.json; default: all rows.
    #[arg(long, value_enum, value_name = "ROW", num_args = 0.., value_delimiter = ',')]
    #[arg(conflicts_with_all = ["render", "only", "before", "replicas", "repeats", "laps"])]
    sick_broker: Option<Vec<sickness::Row>>,
    /// Length of the row saturation of --sick-broker, not counting the intervals with the setting off.
    #[arg(long, value_name = "MINUTES", default_value_t = 10.0, value_parser = flags::positive_minutes)]
    saturation_minutes: f64,
    /// Count what a request costs with so many pretended cores instead, and write many-cores.json; default: 1,8,16,64.
    #[arg(long, value_name = "N", num_args = 0.., value_delimiter = ',', value_parser = value_parser!(u16).range(1..=i64::from(MAX_PRETENDED_CORES)))]
    #[arg(conflicts_with_all = ["render", "sick_broker", "only", "replicas", "repeats", "rounds", "laps"])]
    #[arg(conflicts_with_all = ["systems", "before", "ringfence_cores", "memory_bytes"])]
    many_cores: Option<Vec<u16>>,
    /// How --many-cores counts instructions; default: the first that works here.
    #[arg(long, value_enum, value_name = "COUNTER", requires = "many_cores")]
    instructions: Option<many_cores::Counter>,
    /// Cap one broker's drive instead, and write capped-drive.json with the share of it that becomes records; default: all rows. Needs root.
    #[arg(long, value_enum, value_name = "ROW", num_args = 0.., value_delimiter = ',')]
    #[arg(conflicts_with_all = ["render", "sick_broker", "only", "replicas", "repeats", "laps", "many_cores"])]
    capped_drive: Option<Vec<capped::Row>>,
    /// The megabytes per second that --capped-drive allows.
    #[arg(long, value_name = "MB", default_value_t = 60, requires = "capped_drive", value_parser = flags::bandwidth)]
    drive_mb: u32,
    /// The writes per second that it allows; default: any number.
    #[arg(long, value_name = "N", requires = "capped_drive", value_parser = value_parser!(u32).range(1..))]
    drive_iops: Option<u32>,
}

impl CompareArgs {
    /// The memory of a shard for records, without the cache.
    fn shard_memory(&self) -> u64 {
        self.memory_bytes.unwrap_or(1 << 30)
    }

    /// `--systems`, and the build of `--before`.
    fn contenders(&self) -> Outcome<Vec<System>> {
        let mut systems = self.systems.clone();
        match (&self.before, systems.contains(&System::Before)) {
            (Some(_), false) => systems.push(System::Before),
            (None, true) => return Err("--systems before needs --before PATH".into()),
            _ => {}
        }
        Ok(systems)
    }

    fn program(&self) -> Outcome<PathBuf> {
        let path = self.ringfence.clone().map_or_else(program, Ok)?;
        if path.is_file() {
            Ok(path)
        } else {
            Err(format!("{} is not a file; check --ringfence or --before", path.display()).into())
        }
    }

    fn steady_seconds(&self) -> f64 {
        self.steady_seconds.unwrap_or(6.0 * self.seconds)
    }

    /// The same options for the build of `--before`.
    fn of_earlier_build(&self) -> CompareArgs {
        CompareArgs {
            ringfence: self.before.clone(),
            ..self.clone()
        }
    }
}

/// Runs the command. A missed target is not an error.
///
/// # Errors
/// When a broker does not start, a run fails, or the results cannot be written.
pub(crate) fn run(args: &CompareArgs) -> Outcome<()> {
    fs::create_dir_all(&args.out)?;
    if let Some(rows) = &args.sick_broker {
        return sickness::run(args, rows);
    }
    if let Some(cores) = &args.many_cores {
        return many_cores::run(args, cores);
    }
    if let Some(rows) = &args.capped_drive {
        return capped::run(args, rows);
    }
    let results = if args.render.is_empty() { measure(args)? } else { Results::read(&args.render)? };
    render::write(&results, &args.out)?;
    println!("{}", render::markdown(&results));
    eprintln!(
        "wrote {}",
        args.out.join("comparison.{json,html,md,svg}").display()
    );
    match results.failures.len() {
        0 => Ok(()),
        count => Err(format!("{count} runs failed; see the list above").into()),
    }
}

fn measure(args: &CompareArgs) -> Outcome<Results> {
    let start = Instant::now();
    let mut results = Results {
        setup: setup(args)?,
        ..Results::default()
    };
    for &replicas in &args.replicas {
        let workloads = Workload::select(&args.only, replicas);
        if workloads.is_empty() {
            continue;
        }
        eprintln!("starting and warming up clusters of {replicas}");
        let mut runner = Runner::start(args, replicas)?;
        if !workloads.iter().all(|workload| workload.needs_lead_in()) {
            runner.lap_journals()?;
        }
        for (index, &workload) in (1..).zip(&workloads) {
            eprintln!(
                "[{} s] replicas {replicas}, {index}/{}: {}",
                start.elapsed().as_secs(),
                workloads.len(),
                workload.title()
            );
            runner.alternate(workload, &mut results)?;
        }
    }
    if results.rows.is_empty() && results.failures.is_empty() {
        Err(
            "no workload in --only runs with these --replicas; see docs/reference/benchmark-methods.md"
                .into(),
        )
    } else {
        Ok(results)
    }
}

fn setup(args: &CompareArgs) -> Outcome<Vec<String>> {
    let mut lines = Host::of(&args.data_dir).lines();
    lines.push(format!(
        "acks=all, {} alternating rounds of {} s, after {} laps of the journal; brokers and clients share the machine",
        args.rounds, args.seconds, args.laps
    ));
    lines.push(format!(
        "Ringfence: {} cores, {} memory",
        args.ringfence_cores.as_deref().unwrap_or("default"),
        args.memory_bytes
            .map_or("default".to_owned(), |it| format!("{} MiB of", it >> 20))
    ));
    lines.push(format!(
        "Runs with over 1 % of a core stolen are repeated up to {} times",
        args.repeats
    ));
    lines.push(format!(
        "{}: {:.1} s for Ringfence and its floor",
        Workload::KeyedSteady.title(),
        args.steady_seconds()
    ));
    lines.push(format!("Topic deletion: {} partitions", args.deleted_partitions));
    if args.systems.iter().any(|system| system.is_kafka()) {
        lines.push(format!(
            "Kafka {}, warmed up for {} s per broker",
            kafka::version(&args.kafka_lib)?,
            args.jvm_warm_up
        ));
    }
    Ok(lines)
}

/// The doc comment of a variant.
fn help(value: &impl ValueEnum) -> String {
    value
        .to_possible_value()
        .and_then(|value| value.get_help().map(ToString::to_string))
        .unwrap_or_default()
}
