//! The `ringfence-bench` command.

#![forbid(unsafe_code)]

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use ringfence_bench::{codecs, compare, disk, kafka_load, load, log, report, subject, torture};

/// Measures the device, the engine and the broker, and prints them side by side
#[derive(Debug, Parser)]
#[command(version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Core of a broker or engine under measurement; the load takes another
    #[arg(long, global = true, default_value_t = 0)]
    broker_core: usize,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Ceiling of the device: synced writes by size and depth, alone and paced; loopback round trips
    Disk(disk::DiskArgs),
    /// The engine without the network, compared with the device
    Log {
        #[command(flatten)]
        args: log::LogArgs,
        /// Compare the engine with this instead of the device
        #[arg(long, value_enum, conflicts_with = "only")]
        versus: Option<log::Versus>,
    },
    /// CPU cost of validating batches, per codec
    Codecs(codecs::CodecsArgs),
    /// All benchmarks, written to a Markdown and a JSON file
    Report(report::ReportArgs),
    /// A broker under load (open-loop rate or saturation), compared with the device
    Load {
        #[command(flatten)]
        args: load::LoadArgs,
        #[command(flatten)]
        kafka: kafka_load::KafkaArgs,
    },
    /// Ringfence beside Apache Kafka, in alternating runs; scripts/compare installs what it needs
    Compare(compare::CompareArgs),
    /// Load a live broker while you break it, then check what was acknowledged and read
    Torture(Box<torture::TortureArgs>),
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    subject::set_broker_core(cli.broker_core);
    let done = |()| ExitCode::SUCCESS;
    let result = match cli.command {
        Command::Disk(args) => disk::run(&args).map(done),
        Command::Log { args, versus: None } => log::run(&args).map(done),
        Command::Log {
            args,
            versus: Some(versus),
        } => log::compare(&args, versus).map(done),
        Command::Codecs(args) => codecs::run(&args).map(done),
        Command::Report(args) => report::run(&args).map(done),
        Command::Load { args, kafka } => kafka_load::run(&args, &kafka).map(done),
        Command::Compare(args) => compare::run(&args).map(done),
        Command::Torture(args) => torture::run(&args),
    };
    match result {
        Ok(status) => status,
        Err(error) => {
            eprintln!("ringfence-bench: {error}");
            ExitCode::FAILURE
        }
    }
}
