//! `ringfence-bench load`: a broker under load, open loop or saturated; latency from the intended send time.

pub(crate) mod generator;
pub(crate) mod options;
mod parallel;
pub(crate) mod result;
pub(crate) mod schedule;
pub(crate) mod wire;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use ringfence_client::Credentials;
use ringfence_engine::types::{PartitionId, ShardId};
use ringfence_harness::batch::{at, i32_at};
use ringfence_harness::native::Native;
use ringfence_harness::process::cpu_time;
use ringfence_protocol::native::Acks;
use serde::Serialize;

use crate::batches::batch;
use crate::device::Device;
use crate::figure::{Figure, Report};
use crate::flags;
use crate::host::{Host, cpus};
use crate::kafka_load::admin::temporary_name;
use crate::kafka_load::endpoint::Endpoint;
use crate::kafka_load::measurement::{Distribution, Measurement, Period, Produced};
use crate::subject::{MAX_PRETENDED_CORES, Outcome, Subject};
use crate::threads::{GeneratorUsage, Pinned};
use generator::{Load, Sent};
use options::ScaleArgs;
use result::LoadResult;
use schedule::{Length, Pace};

/// Acknowledgement to ask for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum AcksArg {
    /// Synced on every in-sync replica.
    All,
    /// Synced on the leader.
    #[value(name = "1")]
    Leader,
    /// No acknowledgement.
    #[value(name = "0")]
    None,
}

/// Options of `load`.
#[derive(Debug, Clone, Args)]
pub(crate) struct LoadArgs {
    /// Start a broker with its data in a new folder here, removed afterwards.
    #[arg(long, default_value = ".")]
    pub(crate) data_dir: PathBuf,
    /// Load this broker instead of starting one; its topic stays.
    #[arg(long, value_name = "HOST:PORT", value_parser = resolve)]
    pub(crate) bootstrap: Option<SocketAddr>,
    /// Process id of the broker given with --bootstrap, to count its CPU time.
    #[arg(long, requires = "bootstrap")]
    pub(crate) pid: Option<u32>,
    /// Producers, each with its own connections. Unless given, there is at least one per thread.
    #[arg(long, default_value_t = 4)]
    pub(crate) producers: usize,
    /// Bytes of a record's value.
    #[arg(long, default_value_t = 1024, value_parser = flags::size::<usize, 1>)]
    pub(crate) record_bytes: usize,
    /// Approximate batch size in bytes.
    #[arg(long, default_value_t = 1 << 20, value_parser = flags::size::<usize, 1>)]
    pub(crate) batch_bytes: usize,
    /// Partitions of the topic.
    #[arg(long, default_value_t = 16)]
    pub(crate) partitions: u32,
    /// Acknowledgement to wait for.
    #[arg(long, value_enum, default_value_t = AcksArg::All)]
    pub(crate) acks: AcksArg,
    /// Total batches per second; default: as many as --window allows.
    #[arg(long)]
    pub(crate) rate: Option<f64>,
    /// Batches in flight per connection, without --rate.
    #[arg(long, default_value_t = 4)]
    pub(crate) window: usize,
    /// Length of the run in seconds.
    #[arg(long, default_value_t = 10.0, value_parser = flags::seconds)]
    pub(crate) seconds: f64,
    /// Length of the run in bytes of batches, instead.
    #[arg(long, value_parser = flags::size::<u64, 1>)]
    pub(crate) bytes: Option<u64>,
    /// Topic setting.
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) topic_config: Vec<String>,
    /// Setting for the broker that is started, with a TOML value.
    #[arg(long, value_name = "KEY=VALUE", conflicts_with = "bootstrap")]
    pub(crate) config: Vec<String>,
    /// Print JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

impl LoadArgs {
    /// Whether a native load's broker is known to run on this host.
    pub(crate) fn has_local_broker(&self) -> bool {
        self.bootstrap.is_none() || self.pid.is_some()
    }
}

fn resolve(text: &str) -> std::io::Result<SocketAddr> {
    text.parse()
        .or_else(|_| Ok(Endpoint::resolve(text, Credentials::default())?.address))
}

#[derive(Serialize)]
struct Output {
    #[serde(flatten)]
    report: Report,
    #[serde(flatten)]
    result: LoadResult,
}

pub(crate) fn run_scaled(args: &LoadArgs, scale: &ScaleArgs) -> Outcome<()> {
    validate(args)?;
    let topic_config = pairs(&args.topic_config)?;
    let (figure, measurement) = match args.bootstrap {
        Some(address) => given(args, scale, address, &topic_config)?,
        None => started(args, scale, &topic_config)?,
    };
    let mut host = Host::of(&args.data_dir);
    if topic_config.contains(&("durability", "memory")) {
        host.sync_mode = "durability=memory: acknowledged before it is synced".into();
    }
    let report = Report {
        host,
        figures: vec![figure],
    };
    let result = LoadResult::new(measurement, args, "native protocol");
    if args.json {
        println!("{}", serde_json::to_string_pretty(&Output { report, result })?);
    } else {
        report.print(false);
    }
    Ok(())
}

fn validate(args: &LoadArgs) -> Result<(), &'static str> {
    if args.producers == 0 || (args.window == 0 && args.rate.is_none()) {
        Err("--producers and --window must be above 0")
    } else if args.rate.is_some_and(|rate| !(1e-3..=1e8).contains(&rate)) {
        Err("--rate must be between 0.001 and 100000000")
    } else {
        Ok(())
    }
}

fn started(
    args: &LoadArgs,
    scale: &ScaleArgs,
    topic_config: &[(&str, &str)],
) -> Outcome<(Figure, Measurement)> {
    let cores = scale.broker_cores();
    let is_pretended = cores.end > cpus();
    if is_pretended && (cores.start > 0 || cores.end > MAX_PRETENDED_CORES.into()) {
        return Err(format!("this host has {} cores; lower --shards or --broker-core", cpus()).into());
    }
    let cores = if is_pretended {
        cores.end.to_string()
    } else {
        format!("{}-{}", cores.start, cores.end - 1)
    };
    let device = Device::open(&args.data_dir, 512 << 20)?.stream(512 << 10, 8, 2 << 30)?;
    let subject = Subject::start_on(&args.data_dir, &pairs(&args.config)?, &cores)?;
    let targets = subject.topic("load", args.partitions, topic_config)?;
    let load = load(args, subject.broker.setup.native, targets);
    let (mut figure, measurement) = measure(args, scale, &load, Some(subject.broker.pid()))?;
    figure.value /= device.mb_per_s;
    figure.notes.push(if is_pretended {
        format!("broker on {cores} pretended cores, so times and rates are not those of such a host")
    } else {
        format!("broker on cores {cores}")
    });
    figure.reference = format!("device stream {:.0} MB/s (512 KiB, 8 in flight)", device.mb_per_s);
    figure.notes.push(format!(
        "largest resident memory of the broker {} MiB",
        subject.broker.memory("VmHWM")? >> 20
    ));
    Ok((figure, measurement))
}

fn given(
    args: &LoadArgs,
    scale: &ScaleArgs,
    address: SocketAddr,
    topic_config: &[(&str, &str)],
) -> Outcome<(Figure, Measurement)> {
    let mut native = Native::connect(address, None)
        .map_err(|error| format!("cannot connect to {address}: {error}; is this a native listener?"))?;
    let name = temporary_name();
    let topic = native
        .create_topic(&name, args.partitions, topic_config)
        .map_err(|refusal| refusal.message)?;
    let shards = native.hello.shards;
    let target = |index| {
        let partition = PartitionId { topic, index };
        (partition, partition.shard(shards))
    };
    let targets = (0..args.partitions).map(target).collect();
    measure(args, scale, &load(args, address, targets), args.pid)
}

/// `pid` is that of a local broker.
fn measure(
    args: &LoadArgs,
    scale: &ScaleArgs,
    load: &Load,
    pid: Option<u32>,
) -> Outcome<(Figure, Measurement)> {
    let threads = scale.threads(pid.is_some())?;
    let _pinned = pid
        .map(|_| Pinned::to(&scale.generator_cores(true)?))
        .transpose()?;
    let before = pid.map(cpu_time).transpose()?;
    let (sent, generator) = parallel::run(load, threads, scale)?;
    let after = pid.map(cpu_time).transpose()?;
    let cpu = after.zip(before).map(|(after, before)| after - before);
    let batches_per_s = sent.batches as f64 / sent.elapsed.as_secs_f64();
    let measurement = Measurement {
        produce: Some(Produced {
            offered_per_s: args.rate,
            batches: sent.batches,
            batches_per_s,
            records_per_s: batches_per_s * f64::from(i32_at(&load.batch, at::COUNT)),
            mb_per_s: sent.mb_per_s(),
            errors: sent.retries,
            unsent: 0,
            latency: Distribution::mergeable(&sent.latencies),
        }),
        generator,
        period: Period::of(sent.start..sent.start + sent.elapsed),
        ..Measurement::default()
    };
    Ok((figure(args, &sent, generator, cpu), measurement))
}

fn load(args: &LoadArgs, address: SocketAddr, targets: Vec<(PartitionId, ShardId)>) -> Load {
    Load {
        address,
        targets,
        producers: args.producers,
        pace: args.rate.map_or(Pace::Window(args.window), Pace::PerSecond),
        length: args
            .bytes
            .map_or(Length::Time(Duration::from_secs_f64(args.seconds)), Length::Bytes),
        acks: match args.acks {
            AcksArg::All => Acks::All,
            AcksArg::Leader => Acks::Leader,
            AcksArg::None => Acks::None,
        },
        batch: batch(args.batch_bytes, args.record_bytes, 0),
        kafka: false,
    }
}

fn figure(args: &LoadArgs, sent: &Sent, generator: GeneratorUsage, cpu: Option<Duration>) -> Figure {
    let pace = match args.rate {
        Some(rate) => format!("{rate} batches/s open loop"),
        None => format!("{} in flight per connection", args.window),
    };
    let batches = sent.batches as f64 / sent.elapsed.as_secs_f64();
    let mut notes = vec![
        format!("acknowledgements: {}", sent.latencies.percentiles()),
        format!(
            "{} bytes in {:.2} s, {} refused and sent again",
            sent.bytes,
            sent.elapsed.as_secs_f64(),
            sent.retries
        ),
        generator.to_string(),
    ];
    if let Some(cpu) = cpu {
        let per_gb = cpu.as_secs_f64() / (sent.bytes as f64 / 1e9);
        notes.push(format!(
            "CPU of the broker {:.2} s, {per_gb:.3} s per GB",
            cpu.as_secs_f64()
        ));
    }
    Figure {
        name: format!(
            "load: {} producers, {} partitions, {} B records in {} B batches, acks={:?}, {pace}",
            args.producers, args.partitions, args.record_bytes, args.batch_bytes, args.acks
        ),
        measured: format!("{:.1} MB/s, {batches:.0} batches/s", sent.mb_per_s()),
        reference: String::new(),
        value: sent.mb_per_s(),
        target: None,
        notes,
    }
}

/// Splits `KEY=VALUE` arguments.
pub(crate) fn pairs(arguments: &[String]) -> Outcome<Vec<(&str, &str)>> {
    let pair = |argument| {
        let split = str::split_once(argument, '=');
        split.ok_or_else(|| format!("'{argument}' is not KEY=VALUE").into())
    };
    arguments.iter().map(|argument| pair(argument.as_str())).collect()
}
