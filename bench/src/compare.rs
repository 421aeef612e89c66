//! `ringfence-bench compare`: Ringfence and Apache Kafka in alternating runs.

mod capped;
mod cgroup;
mod chart;
mod cluster;
mod compaction;
mod disturbance;
mod files;
mod floor;
mod handshakes;
pub(crate) mod host;
mod java;
mod kafka;
mod many_cores;
mod production;
mod render;
mod results;
mod runner;
mod scale;
mod security;
mod shares;
mod sickness;
mod soak;
mod targets;
#[cfg(test)]
mod tests;
mod tls;
mod transactions;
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
pub struct CompareArgs {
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
    /// Runs per workload and system; 1 with --production.
    #[arg(default_value_if("production", ArgPredicate::IsPresent, "1"))]
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..))]
    rounds: u16,
    /// How often a run is repeated if the hypervisor stole over 1 % of a core during it; 1 with --compaction.
    #[arg(
        long,
        default_value_t = 2,
        default_value_if("compaction", ArgPredicate::IsPresent, "1")
    )]
    repeats: u16,
    /// Laps of the journal, at 1 GiB per shard, that are written before the measurement.
    #[arg(long, default_value_t = 2.0, value_parser = flags::seconds)]
    laps: f64,
    /// Length of a measurement; with --compaction, of the undisturbed producer, and 2 by default. 4 with
    /// --many-cores, and 30 with --production.
    #[arg(default_value_ifs([
        ("many_cores", ArgPredicate::IsPresent, "4"),
        ("production", ArgPredicate::IsPresent, "30"),
        ("compaction", ArgPredicate::IsPresent, "2"),
    ]))]
    #[arg(long, default_value_t = 10.0, value_parser = flags::positive_seconds)]
    seconds: f64,
    /// Length of keyed-steady for Ringfence and its floor, which must span many checkpoints; default: six times --seconds.
    #[arg(long, value_parser = flags::positive_seconds)]
    steady_seconds: Option<f64>,
    /// Time under load per Kafka broker before the first measurement; Ringfence gets a fifth. 60 with --transactions,
    /// and 30 with --production.
    #[arg(default_value_ifs([
        ("production", ArgPredicate::IsPresent, "30"),
        ("transactions", ArgPredicate::IsPresent, "60"),
    ]))]
    #[arg(long, default_value_t = 20.0, value_parser = flags::positive_seconds)]
    jvm_warm_up: f64,
    /// The broker to measure; default: the one beside this program.
    #[arg(long, value_name = "PATH")]
    ringfence: Option<PathBuf>,
    /// Ringfence's --cores; default: the broker's own, but one shard with --security or --compaction.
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
    /// Measure the cost of TLS, ACLs and handshakes on one broker instead, and write security.json.
    #[arg(long, conflicts_with_all = ["render", "replicas"])]
    security: bool,
    /// An earlier build of the broker, to measure beside this one; with --security, in plaintext.
    #[arg(long, value_name = "PATH", conflicts_with = "compaction")]
    before: Option<PathBuf>,
    /// Load Ringfence for so many minutes instead, with the first of --replicas, and write soak.json and soak.svg.
    #[arg(long, value_name = "MINUTES", value_parser = flags::positive_minutes)]
    #[arg(conflicts_with_all = ["render", "security", "compaction", "only", "before"])]
    soak: Option<f64>,
    /// Measure transactions instead, and write transactions.json; default: all rows.
    #[arg(long, value_enum, value_name = "ROW", num_args = 0.., value_delimiter = ',')]
    #[arg(conflicts_with_all = ["render", "security", "compaction", "only", "soak", "repeats", "laps"])]
    transactions: Option<Vec<transactions::Row>>,
    /// Measure share groups instead, and write share-groups.json.
    #[arg(long, conflicts_with_all = ["render", "security", "compaction", "only", "soak", "transactions", "sick_broker"])]
    #[arg(conflicts_with_all = ["before", "systems", "repeats", "laps"])]
    share_groups: bool,
    /// Measure beside a slow, isolated or paused broker instead, and write sick-broker.json; default: all rows.
    #[arg(long, value_enum, value_name = "ROW", num_args = 0.., value_delimiter = ',')]
    #[arg(conflicts_with_all = ["render", "security", "compaction", "only", "soak", "transactions", "before"])]
    #[arg(conflicts_with_all = ["replicas", "repeats", "laps"])]
    sick_broker: Option<Vec<sickness::Row>>,
    /// Length of the row saturation of --sick-broker, not counting the intervals with the setting off.
    #[arg(long, value_name = "MINUTES", default_value_t = 10.0, value_parser = flags::positive_minutes)]
    saturation_minutes: f64,
    /// Saturate three replicas instead, also with consumers, TLS and a Java producer, and write production.json;
    /// default: all rows.
    #[arg(long, value_enum, value_name = "ROW", num_args = 0.., value_delimiter = ',')]
    #[arg(conflicts_with_all = ["render", "security", "compaction", "soak", "transactions", "share_groups", "sick_broker"])]
    #[arg(conflicts_with_all = ["only", "replicas", "repeats"])]
    production: Option<Vec<production::Row>>,
    /// Count what a request costs with so many pretended cores instead, and write many-cores.json; default: 1,8,16,64.
    #[arg(long, value_name = "N", num_args = 0.., value_delimiter = ',', value_parser = value_parser!(u16).range(1..=i64::from(MAX_PRETENDED_CORES)))]
    #[arg(conflicts_with_all = ["render", "security", "compaction", "soak", "transactions", "share_groups", "sick_broker"])]
    #[arg(conflicts_with_all = ["production", "only", "replicas", "repeats", "rounds", "laps", "systems", "before"])]
    #[arg(conflicts_with_all = ["ringfence_cores", "memory_bytes"])]
    many_cores: Option<Vec<u16>>,
    /// How --many-cores counts instructions; default: the first that works here.
    #[arg(long, value_enum, value_name = "COUNTER", requires = "many_cores")]
    instructions: Option<many_cores::Counter>,
    /// Measure Ringfence with many segments, partitions, topics and groups instead, and write scale.json; default: all
    /// workloads.
    #[arg(long, value_enum, value_name = "WORKLOAD", num_args = 0.., value_delimiter = ',')]
    #[arg(conflicts_with_all = ["render", "security", "compaction", "soak", "transactions", "share_groups", "sick_broker"])]
    #[arg(conflicts_with_all = ["production", "only", "replicas", "repeats", "rounds", "laps", "systems", "before"])]
    #[arg(conflicts_with_all = ["many_cores", "ringfence_cores", "seconds"])]
    scale: Option<Vec<scale::Workload>>,
    /// The sizes of --scale, as multiples of the usual one. For indexes, 100 is about 10 TB.
    #[arg(long, value_name = "N", value_delimiter = ',', default_values_t = [1, 10], requires = "scale")]
    #[arg(value_parser = value_parser!(u16).range(1..=1000))]
    factors: Vec<u16>,
    /// Cap one broker's drive instead, and write capped-drive.json with the share of it that becomes records; default: all rows. Needs root.
    #[arg(long, value_enum, value_name = "ROW", num_args = 0.., value_delimiter = ',')]
    #[arg(conflicts_with_all = ["render", "security", "compaction", "soak", "transactions", "share_groups", "sick_broker"])]
    #[arg(conflicts_with_all = ["production", "only", "replicas", "repeats", "laps", "many_cores", "scale"])]
    capped_drive: Option<Vec<capped::Row>>,
    /// The megabytes per second that --capped-drive allows.
    #[arg(long, value_name = "MB", default_value_t = 60, requires = "capped_drive", value_parser = flags::bandwidth)]
    drive_mb: u32,
    /// The writes per second that it allows; default: any number.
    #[arg(long, value_name = "N", requires = "capped_drive", value_parser = value_parser!(u32).range(1..))]
    drive_iops: Option<u32>,
    #[command(flatten)]
    compaction: compaction::CompactionArgs,
}

impl CompareArgs {
    /// A soak judges the broker's memory by its limit, so it always has one.
    fn memory_limit(&self) -> Option<u64> {
        self.memory_bytes.or(self.soak.map(|_| self.shard_memory()))
    }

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
        match path.is_file() {
            true => Ok(path),
            false => Err(format!("{} is not a file; check --ringfence or --before", path.display()).into()),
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
pub fn run(args: &CompareArgs) -> Outcome<()> {
    fs::create_dir_all(&args.out)?;
    if args.security {
        return security::run(args);
    }
    if let Some(rows) = &args.compaction.rows {
        return compaction::run(args, rows);
    }
    if let Some(rows) = &args.transactions {
        return transactions::run(args, rows);
    }
    if args.share_groups {
        return shares::run(args);
    }
    if let Some(rows) = &args.sick_broker {
        return sickness::run(args, rows);
    }
    if let Some(rows) = &args.production {
        return production::run(args, rows);
    }
    if let Some(cores) = &args.many_cores {
        return many_cores::run(args, cores);
    }
    if let Some(workloads) = &args.scale {
        return scale::run(args, workloads);
    }
    if let Some(rows) = &args.capped_drive {
        return capped::run(args, rows);
    }
    if let Some(minutes) = args.soak {
        return soak::run(args, minutes);
    }
    let results = match args.render.is_empty() {
        true => measure(args)?,
        false => Results::read(&args.render)?,
    };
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
    match results.rows.is_empty() && results.failures.is_empty() {
        true => Err(
            "no workload in --only runs with these --replicas; see docs/reference/benchmark-methods.md"
                .into(),
        ),
        false => Ok(results),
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
