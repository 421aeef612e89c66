//! The `ringfence-bench` command.

#![forbid(unsafe_code)]

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use ringfence_bench::{codecs, compare, disk, kafka_load, load, log, model, report, subject, torture};
use ringfence_broker::client::Credentials;

/// Measures the device, the engine and the broker, and prints them side by side
#[derive(Debug, Parser)]
#[command(version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Core of a broker or engine under measurement; the load takes another
    #[arg(long, global = true, default_value_t = 0)]
    broker_core: usize,
    /// Kafka client properties with TLS and SASL settings, for `torture` and `load --kafka`
    #[arg(long, global = true, value_name = "FILE", env = "RINGFENCE_COMMAND_CONFIG")]
    command_config: Option<PathBuf>,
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
    /// The engine on a modelled NVMe drive, in simulated time
    Model(model::ModelArgs),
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

fn apply_credentials(cli: &Cli) -> subject::Outcome<()> {
    let Some(path) = &cli.command_config else {
        return Ok(());
    };
    match &cli.command {
        Command::Torture(_) => {}
        Command::Load { kafka, .. } if kafka.is_selected() => {}
        Command::Load { args, .. } if args.bootstrap.is_some() => {
            return Err("load --bootstrap is plaintext only; use load --kafka with --command-config".into());
        }
        // The other commands start their own brokers.
        _ => return Ok(()),
    }
    Credentials::from_file(path)?.set_default();
    Ok(())
}

fn run(cli: Cli) -> subject::Outcome<ExitCode> {
    apply_credentials(&cli)?;
    subject::set_broker_core(cli.broker_core);
    let done = |()| ExitCode::SUCCESS;
    match cli.command {
        Command::Disk(args) => disk::run(&args).map(done),
        Command::Log { args, versus: None } => log::run(&args).map(done),
        Command::Log {
            args,
            versus: Some(versus),
        } => log::compare(&args, versus).map(done),
        Command::Model(args) => model::run(&args).map(done),
        Command::Codecs(args) => codecs::run(&args).map(done),
        Command::Report(args) => report::run(&args).map(done),
        Command::Load { args, kafka } => kafka_load::run(&args, &kafka).map(done),
        Command::Compare(args) => compare::run(&args).map(done),
        Command::Torture(args) => torture::run(&args.with_command_config(cli.command_config)),
    }
}

fn main() -> ExitCode {
    match run(Cli::parse()) {
        Ok(status) => status,
        Err(error) => {
            eprintln!("ringfence-bench: {error}");
            ExitCode::FAILURE
        }
    }
}
