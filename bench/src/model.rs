//! `ringfence-bench model`: the shards' stores on modelled drives, in simulated time.
//!
//! A drive has power-loss protection, so a flush is free. Syncing new blocks of a segment also commits the file system's metadata.
//! The processor and the network take no time, so the result is what the store allows, not what a host reaches.

mod device;
mod drive;
mod host;
mod load;
mod saturation;
mod sharing;

use clap::{Args, value_parser};
use ringfence_engine::types::TopicId;

use self::device::{Kind, Spec, Speed};
use self::host::Host;
use self::load::{Pace, Writer};
use self::saturation::Throughput;
use crate::figure::Target;
use crate::flags;
use crate::subject::Outcome;

const BANDWIDTH_TARGET: Target = Target::AtLeast(0.75);

/// Options of `model`.
#[derive(Debug, Clone, Args)]
#[non_exhaustive]
pub(crate) struct ModelArgs {
    /// Instead of the write rate, show how producers share such a drive with readers, catch-up and deletion.
    #[arg(long, value_enum, conflicts_with_all = ["bandwidth", "iops", "latency", "partitions", "batch_bytes", "in_flight", "bytes", "drives"])]
    drive: Option<Kind>,
    /// Write bandwidth of a drive, in MB/s.
    #[arg(long, default_value_t = 2000, value_parser = crate::flags::bandwidth)]
    bandwidth: u32,
    /// Its writes per second.
    #[arg(long, default_value_t = 200_000, value_parser = value_parser!(u32).range(1..))]
    iops: u32,
    /// Latency of one write, in microseconds.
    #[arg(long, default_value_t = 30, value_parser = crate::flags::duration::<u32, 1>)]
    latency: u32,
    /// Partitions, which take the batches in turn.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(1..=100_000))]
    partitions: u32,
    /// Size of a batch.
    #[arg(long, default_value = "16KiB", value_parser = flags::size_within::<usize, 1, 128, 1_000_000>)]
    batch_bytes: usize,
    /// Batches in flight; each acknowledgement sends the next.
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u32).range(1..=100_000))]
    in_flight: u32,
    /// Bytes to measure per shard, after as many to warm up.
    #[arg(long, default_value = "2GiB", value_parser = flags::size::<u64, 1>)]
    bytes: u64,
    /// Drives; shard s lives on drive s % N. Several are compared with one, under the same load on as many shards.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u16).range(1..=64))]
    drives: u16,
    /// Shards, a multiple of --drives; default: one per drive. Each takes up to 600 MiB of memory.
    #[arg(long, value_parser = value_parser!(u16).range(1..=64))]
    shards: Option<u16>,
}

impl ModelArgs {
    fn shards(&self) -> u16 {
        self.shards.unwrap_or(self.drives)
    }

    fn saturate(&self, drives: u16) -> Outcome<Throughput> {
        let speed = Speed {
            latency_us: self.latency.into(),
            megabytes: self.bandwidth.into(),
        };
        let spec = Spec {
            iops: self.iops.into(),
            ..Spec::new(speed, speed)
        };
        let mut host = Host::start(spec, drives, self.shards())?;
        let pace = Pace::InFlight(self.in_flight.into());
        let producer = Writer::producer(
            &mut host,
            TopicId([1; 16]),
            self.partitions,
            self.batch_bytes,
            pace,
        );
        saturation::measure(&mut host, producer, self.bytes)
    }
}

/// Runs the command. A missed target is not an error.
///
/// # Errors
/// When the drives cannot have equally many shards, or a store refuses the load.
pub(crate) fn run(args: &ModelArgs) -> Outcome<()> {
    match args.drive {
        Some(kind) => print_sharing(kind, args.shards()),
        None => print_write_rate(args),
    }
}

fn print_sharing(kind: Kind, shards: u16) -> Outcome<()> {
    let name = format!("{kind:?}").to_lowercase();
    println!("MODEL, not a measurement: {shards} shard(s) on the drive `{name}`");
    for row in sharing::measure(kind.spec(), shards)? {
        println!("{}: {}", row.what, verdict(row.value, row.target));
    }
    Ok(())
}

fn print_write_rate(args: &ModelArgs) -> Outcome<()> {
    let ModelArgs {
        bandwidth,
        iops,
        latency,
        partitions,
        batch_bytes,
        in_flight,
        drives,
        ..
    } = *args;
    let shards = args.shards();
    if !shards.is_multiple_of(drives) {
        let next = shards.next_multiple_of(drives);
        return Err(
            format!("{shards} shards do not divide among {drives} drives; use --shards {next}").into(),
        );
    }
    let all = args.saturate(drives)?;
    let share = all.payload / (f64::from(bandwidth) * f64::from(drives));
    println!("MODEL, not a measurement: a drive of {bandwidth} MB/s, {iops} IOPS and {latency} µs");
    println!("{batch_bytes} B batches to {partitions} partitions, {in_flight} in flight");
    println!("shards: {shards}, drives: {drives}, {:.0} MB/s", all.payload);
    println!("share of the bandwidth: {}", verdict(share, BANDWIDTH_TARGET));
    println!("device bytes per payload byte: {:.2}", all.written / all.payload);
    if drives > 1 {
        let one = args.saturate(1)?;
        let target = Target::AtLeast(f64::from(drives) * 9.0 / 10.0);
        println!("shards: {shards}, drives: 1, {:.0} MB/s", one.payload);
        println!(
            "{drives} modelled drives to one: {}",
            verdict(all.payload / one.payload, target)
        );
    }
    Ok(())
}

fn verdict(value: f64, target: Target) -> String {
    let verdict = if target.is_met_by(value) { "met" } else { "MISSED" };
    format!("{value:.2}, target {target}, {verdict}")
}
