//! The command line: one file per subcommand, each a clap struct and a `run`.
//!
//! The contract for scripts: results on stdout, everything else on stderr; exit status 0 done, 1 failed with a message that
//! names the cause and the next step, 2 wrong usage. A reader that goes away (broken pipe) ends a command quietly.

mod acls;
mod cluster;
mod completions;
mod config;
mod confirmation;
mod consume;
mod damage;
mod deletions;
mod dev;
mod doctor;
mod dump;
mod elect;
mod epochs;
mod escapes;
mod fault;
mod followers;
mod groups;
mod log_writer;
mod man;
mod mirror;
mod names;
mod output;
mod pod;
mod position;
mod preview;
mod produce;
mod quotas;
mod reassign;
mod recovery;
mod repair;
mod restorable;
mod restore;
mod scrub;
mod serve;
#[cfg(test)]
mod tests;
mod top;
mod topic_command;
mod topics;
mod transactions;
mod trim;
mod users;
mod warnings;

use std::path::Path;
use std::process::ExitCode;
use std::time::{SystemTime, UNIX_EPOCH};

use clap::{Args, CommandFactory, Parser, Subcommand};
use ringfence_client::{Client, ClientConfig, ClientError, Credentials, executor};
use ringfence_core::faults::plan::Plan;
use ringfence_core::settings::units;
use ringfence_protocol::connection::text;
use ringfence_protocol::kafka::RequestHeader;
use ringfence_protocol::kafka::wire::Field;

use crate::version::VERSION;
use output::CliError;

/// Exit status for wrong usage; clap uses the same.
const USAGE: u8 = 2;

#[derive(Debug, Parser)]
#[command(
    name = "ringfence",
    version = VERSION,
    about = "Replicated log broker that syncs before it acknowledges",
    after_help = "Examples:
  ringfence topics create events --partitions 8
  echo hello | ringfence produce events
  ringfence consume events --from beginning
  ringfence cluster",
    propagate_version = true,
    arg_required_else_help = true
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Serve(Box<serve::Serve>),
    Pod(pod::Pod),
    Dev(dev::Dev),
    #[command(alias = "topic")]
    Topics(topics::Topics),
    Produce(produce::Produce),
    Consume(consume::Consume),
    #[command(alias = "group")]
    Groups(groups::Groups),
    Transactions(transactions::Transactions),
    #[command(alias = "user")]
    Users(users::Users),
    #[command(alias = "acl")]
    Acls(acls::Acls),
    Cluster(cluster::Cluster),
    Config(config::Config),
    Top(top::Top),
    Quotas(quotas::Quotas),
    Epochs(epochs::Epochs),
    Elect(elect::Elect),
    Reassign(reassign::Reassign),
    Mirror(mirror::Mirror),
    Scrub(scrub::Scrub),
    Repair(repair::Repair),
    Recovery(recovery::Recovery),
    Dump(dump::Dump),
    Fault(fault::Fault),
    Doctor(doctor::Doctor),
    Completions(completions::Completions),
    Man(man::Man),
}

/// How to reach a broker, and how to print.
#[derive(Debug, Clone, Args)]
struct Remote {
    /// Native address of a broker
    #[arg(
        long,
        short,
        visible_alias = "bootstrap-server",
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:9192",
        env = "RINGFENCE_BOOTSTRAP"
    )]
    bootstrap: String,
    /// Kafka client properties with the settings for TLS and SASL
    #[arg(long, value_name = "FILE", env = "RINGFENCE_COMMAND_CONFIG", value_parser = |path: &str| Credentials::from_file(path.as_ref()))]
    command_config: Option<Credentials>,
    /// Print JSON
    #[arg(long, short = 'J')]
    json: bool,
}

impl Remote {
    async fn connect(&self) -> Result<Client, ClientError> {
        Client::connect_with(
            ClientConfig::of(ringfence_protocol::native::scenario::COMMANDS, &self.bootstrap),
            self.command_config.clone().unwrap_or_default(),
        )
        .await
    }

    /// A Kafka request to any broker.
    async fn call<T: Field>(&self, header: RequestHeader, body: impl Field) -> Result<T, ClientError> {
        let client = self.connect().await?;
        let connection = client.any_connection().await?;
        client.transport().call(connection.address(), header, &body).await
    }
}

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return wrong_usage(&error),
    };
    // Manual pages are for every user.
    if !matches!(cli.command, Command::Man(_)) {
        ringfence_server::secrets::keep_new_files_private();
    }
    let (status, message) = match run(cli.command) {
        Ok(()) | Err(CliError::Gone) => return ExitCode::SUCCESS,
        Err(CliError::Usage(message)) => (USAGE, message),
        Err(CliError::Failed(message)) => (1, message),
        Err(CliError::Broke { status, message }) => (status, message),
    };
    eprintln!("error: {}", output::escaped(message.as_bytes()));
    ExitCode::from(status)
}

/// Prints help or the usage error.
fn wrong_usage(error: &clap::Error) -> ExitCode {
    // A failure to print cannot be reported.
    let _ = error.print();
    match error.exit_code() {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::from(USAGE),
    }
}

fn run(command: Command) -> Result<(), CliError> {
    match command {
        Command::Serve(serve) => serve.run(),
        Command::Pod(pod) => pod.run(),
        Command::Dev(dev) => on_runtime(dev.run()),
        Command::Topics(topics) => on_runtime(topics.run()),
        Command::Produce(produce) => on_runtime(produce.run()),
        Command::Consume(consume) => on_runtime(consume.run()),
        Command::Groups(groups) => on_runtime(groups.run()),
        Command::Transactions(transactions) => on_runtime(transactions.run()),
        Command::Users(users) => on_runtime(users.run()),
        Command::Acls(acls) => on_runtime(acls.run()),
        Command::Cluster(cluster) => on_runtime(cluster.run()),
        Command::Config(config) => on_runtime(config.run()),
        Command::Top(top) => on_runtime(top.run()),
        Command::Quotas(quotas) => on_runtime(quotas.run()),
        Command::Epochs(epochs) => on_runtime(epochs.run()),
        Command::Elect(elect) => on_runtime(elect.run()),
        Command::Reassign(reassign) => on_runtime(reassign.run()),
        Command::Mirror(mirror) => on_runtime(mirror.run()),
        Command::Scrub(scrub) => on_runtime(scrub.run()),
        Command::Repair(repair) => on_runtime(repair.run()),
        Command::Recovery(recovery) => on_runtime(recovery.run()),
        Command::Dump(dump) => dump.run(),
        Command::Fault(fault) => on_runtime(fault.run()),
        Command::Doctor(doctor) => doctor.run(),
        Command::Completions(completions) => completions.run(&mut Cli::command()),
        Command::Man(man) => man.run(Cli::command()),
    }
}

/// Runs a client command on this thread.
fn on_runtime(command: impl Future<Output = Result<(), CliError>>) -> Result<(), CliError> {
    executor::run(command).map_err(|error| CliError::failed(format!("cannot set up the runtime: {error}")))?
}

/// Reads a file with a fault plan.
fn read_plan(path: &Path) -> Result<Plan, CliError> {
    let name = path.display();
    let text = std::fs::read(path)
        .and_then(|bytes| Ok(text::decode_for(&bytes, |text| text.parse::<toml::Table>().ok())?))
        .map_err(|error| CliError::failed(format!("cannot read the fault plan {name}: {error}")))?;
    Plan::from_toml(&text)
        .map_err(|error| CliError::failed(format!("{name}: {error}; see `ringfence fault add --help`")))
}

/// Refuses 0.
fn positive(number: u64) -> Result<u64, String> {
    (number > 0)
        .then_some(number)
        .ok_or_else(|| "expected at least 1".to_owned())
}

fn wall_clock_ms() -> i64 {
    // A clock before 1970 gives "no timestamp".
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(-1, |since| i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

/// Milliseconds since 1970 of an age such as `-1h`, a date, or a time in RFC 3339; UTC unless it has an offset.
fn timestamp(text: &str) -> Option<i64> {
    if let Some(age) = text.strip_prefix('-') {
        let age_ms = i64::try_from(humantime::parse_duration(age).ok()?.as_millis()).ok()?;
        return Some(wall_clock_ms().saturating_sub(age_ms).max(0));
    }
    let (local, east_minutes) = match text.rfind(['+', '-']).filter(|at| *at > "2026-12-01".len()) {
        Some(at) => {
            let (hours, minutes) = text[at + 1..].split_once(':')?;
            let below = |text: &str, end: i64| text.parse().ok().filter(|it: &i64| (0..end).contains(it));
            let minutes = below(hours, 24)? * 60 + below(minutes, 60)?;
            (
                &text[..at],
                if text[at..].starts_with('+') { minutes } else { -minutes },
            )
        }
        None => (text, 0),
    };
    let time = humantime::parse_rfc3339_weak(local)
        .or_else(|_| humantime::parse_rfc3339_weak(&format!("{local} 00:00:00")));
    let since = time.ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some((since.as_millis() as i64 - east_minutes * 60_000).max(0))
}

/// Reads `KEY=VALUE`.
fn key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), units::normalize(key, value)?)),
        _ => Err("expected KEY=VALUE, for instance retention.ms=3600000".to_owned()),
    }
}
