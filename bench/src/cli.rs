//! The command line.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use ringfence_client::Credentials;

use crate::{codecs, compare, disk, interrupt, kafka_load, load, merge, model, subject, torture};

/// Measures the device and the broker, and prints them side by side
#[derive(Debug, Parser)]
#[command(version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Core of a broker or engine under measurement; the load takes another
    #[arg(long, global = true, default_value_t = 0)]
    broker_core: usize,
    /// Kafka client properties with TLS and SASL settings, for `torture`, `load --kafka` and `host --cluster`
    #[arg(long, global = true, value_name = "FILE", env = "RINGFENCE_COMMAND_CONFIG")]
    command_config: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// This host in about five minutes: devices, durable floor, and Ringfence by cores; also running clusters
    Host(compare::host::HostArgs),
    /// Ceiling of the device: synced writes by size and depth, alone and paced; loopback round trips
    Disk(disk::DiskArgs),
    /// The engine on modelled NVMe drives, in simulated time
    Model(model::ModelArgs),
    /// CPU cost of validating batches, per codec
    Codecs(codecs::CodecsArgs),
    /// A broker under load (open-loop rate or saturation), compared with the device
    Load {
        #[command(flatten)]
        args: load::LoadArgs,
        #[command(flatten)]
        kafka: kafka_load::KafkaArgs,
        #[command(flatten)]
        scale: load::options::ScaleArgs,
    },
    /// One result from the JSON of loads that ran on several hosts at once
    Merge(merge::MergeArgs),
    /// Ringfence beside Apache Kafka, in alternating runs; scripts/compare installs what it needs
    Compare(Box<compare::CompareArgs>),
    /// Load a live broker while you break it, then check what was acknowledged and read
    Torture(Box<torture::TortureArgs>),
}

fn apply_credentials(cli: &Cli) -> subject::Outcome<()> {
    let Some(path) = &cli.command_config else {
        return Ok(());
    };
    match &cli.command {
        Command::Torture(_) => {}
        Command::Host(args) if args.has_clusters() => {}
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

fn has_default_producers(matches: &ArgMatches) -> bool {
    let load = matches.subcommand_matches("load");
    load.and_then(|load| load.value_source("producers")) == Some(ValueSource::DefaultValue)
}

fn run(matches: &ArgMatches) -> subject::Outcome<ExitCode> {
    let cli = Cli::from_arg_matches(matches)?;
    apply_credentials(&cli)?;
    subject::set_broker_core(cli.broker_core);
    let done = |()| ExitCode::SUCCESS;
    match cli.command {
        Command::Disk(args) => disk::run(&args).map(done),
        Command::Model(args) => model::run(&args).map(done),
        Command::Codecs(args) => codecs::run(&args).map(done),
        Command::Load {
            mut args,
            kafka,
            scale,
        } => {
            if has_default_producers(matches) {
                let threads = scale.threads(!kafka.is_selected() && args.has_local_broker())?;
                args.producers = args.producers.max(threads);
            }
            if kafka.has_temporary_topic() {
                interrupt::watch()?;
            }
            kafka_load::run_scaled(&args, &kafka, &scale).map(done)
        }
        Command::Merge(args) => merge::run(&args).map(done),
        Command::Host(args) => compare::host::run(&args).map(done),
        Command::Compare(args) => compare::run(&args).map(done),
        Command::Torture(args) => torture::run(&args.with_command_config(cli.command_config)),
    }
}

/// Runs the program.
pub fn main() -> ExitCode {
    match run(&Cli::command().get_matches()) {
        Ok(status) => status,
        Err(error) => {
            eprintln!("ringfence-bench: {error}");
            ExitCode::FAILURE
        }
    }
}
