//! `ringfence serve`: reads settings from file, environment and flags, then runs the node.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use ringfence_core::faults::plan::Plan;
use ringfence_core::settings::log_levels::LogLevels;
use ringfence_core::settings::{Config, ConfigError, Environment, KEYS, Layer, MetadataChoice, Source};
use ringfence_engine::io::probe::{self, Finding};
use tracing_subscriber::EnvFilter;

use super::log_writer::LogWriter;
use super::output::CliError;
use super::read_plan;
use ringfence_server::control::settings::Host;
use ringfence_server::datadir::DataDirError;
use ringfence_server::runtime::{self, ServeError};

/// Run a broker until SIGTERM or SIGINT; SIGHUP rereads its configuration file
#[derive(Debug, Args)]
#[command(after_long_help = long_help())]
pub(super) struct Serve {
    /// Data directory, or one per drive, separated by commas; created at the first start
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// A data directory that takes the place of a lost drive; its replicas are copied again
    #[arg(long, value_name = "DIR")]
    replace_dir: Vec<PathBuf>,
    /// Directory of the journal, usually on a faster device; an existing journal is moved there [default: where it is]
    #[arg(long, value_name = "DIR")]
    journal_dir: Option<String>,
    /// Id of this broker, unique in its cluster
    #[arg(long, value_name = "N")]
    node_id: Option<String>,
    /// Cores that run a shard each: a count, or a list (0,2-5)
    #[arg(long, value_name = "LIST|N")]
    cores: Option<String>,
    /// Address of the native listener
    #[arg(long, value_name = "ADDR:PORT")]
    native: Option<String>,
    /// Address of the Kafka listener, or off
    #[arg(long, value_name = "ADDR:PORT")]
    kafka: Option<String>,
    /// Address of admin HTTP: the console, which shows records, and /metrics, /livez and /readyz
    #[arg(long, value_name = "ADDR:PORT")]
    admin: Option<String>,
    /// Address of the controller listener, for other brokers
    #[arg(long, value_name = "ADDR:PORT")]
    control: Option<String>,
    /// Native address given to clients and followers
    #[arg(long, value_name = "HOST:PORT")]
    advertised_native: Option<String>,
    /// Address given to Kafka clients
    #[arg(long, value_name = "HOST:PORT")]
    advertised_kafka: Option<String>,
    /// Controller address given to other brokers
    #[arg(long, value_name = "HOST:PORT")]
    advertised_control: Option<String>,
    /// Bytes of journal per shard [default: 1 GiB, or half of --memory-bytes if that is less; less on a small disk]
    #[arg(long, value_name = "BYTES")]
    journal_bytes: Option<String>,
    /// Bytes of memory per shard for records not yet in segments and for recent ones [default: 1 GiB, a quarter more in bursts; less on a small machine]
    #[arg(long, value_name = "BYTES")]
    memory_bytes: Option<String>,
    /// For tests and benchmarks: act as if the host had this many cores
    #[arg(long, value_name = "N")]
    pretend_cores: Option<String>,
    /// io_uring, or portable for hosts that forbid it, such as containers [default: io_uring]
    #[arg(long, value_name = "DRIVER")]
    io_driver: Option<String>,
    /// Metadata store: embedded, or etcd://HOST:PORT for a cluster; more endpoints after commas, a key prefix after /
    #[arg(long, value_name = "STORE")]
    metadata: Option<String>,
    /// Rebuild lost metadata in an empty etcd from the brokers' disks, or move a single node into a new cluster
    #[arg(long)]
    recover_metadata: bool,
    /// Configuration file (TOML, or Kafka's server.properties)
    #[arg(long, value_name = "FILE", env = "RINGFENCE_CONFIG")]
    config: Option<PathBuf>,
    /// Exit status for a wrong configuration, so that a supervisor can stop restarting the broker
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    config_error_status: u8,
    /// Accept fault plans, which can destroy data: for tests only
    #[arg(long)]
    enable_fault_injection: bool,
    /// Fault plan (TOML) to apply from startup
    #[arg(long, value_name = "FILE")]
    fault_plan: Option<PathBuf>,
    /// Process id of the `ringfence dev` that this broker belongs to, and ends with
    #[arg(long, hide = true, requires = "enable_fault_injection")]
    dev_parent: Option<i32>,
    /// Override a setting; may be repeated
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = super::key_value)]
    settings: Vec<(String, String)>,
}

/// Every setting of the file, with its variable of the environment.
fn long_help() -> String {
    // The few longer names must not squeeze every description.
    let width = 42;
    let lines: String = KEYS
        .iter()
        .map(|key| format!("  {:width$}  {}\n", key.name, key.doc))
        .collect();
    format!(
        "Examples:\n  ringfence serve --data-dir ./data\n  \
         ringfence serve --data-dir /var/lib/ringfence --cores 0,2-5 --native 0.0.0.0:9192 --advertised-native db1:9192\n  \
         ringfence serve --config ringfence.toml --set log.retention.hours=24\n  \
         ringfence serve --data-dir ./node2 --node-id 2 --metadata etcd://10.0.0.1:2379 --native 10.0.0.12:9192 --control 10.0.0.12:9193\n  \
         ringfence serve --data-dir ./scratch --enable-fault-injection --fault-plan bad-day.toml\n\n\
         Settings of the file and of --set; in the environment log.dirs is RINGFENCE_LOG_DIRS. Flags win over the\n\
         environment, the environment over the file:\n{lines}\n\
         RINGFENCE_LOG sets the log filter, for instance debug or ringfence_engine=trace."
    )
}

/// "Operation not permitted" names neither the call nor what has refused it.
fn with_refused_calls(message: String) -> String {
    match probe::refused_calls() {
        Some(Finding { name, found, fix, .. }) => format!("{message}\n  {name}: {found}; {fix}"),
        None => message,
    }
}

impl Serve {
    pub(super) fn run(self) -> Result<(), CliError> {
        let is_disposable = self.dev_parent.map(super::dev::end_with).transpose()?.is_some();
        let (faults, recovers) = (self.faults()?, self.recover_metadata);
        let replacements = self.replace_dir.clone();
        let config_error_status = self.config_error_status;
        let writer = LogWriter::start(std::io::stderr())
            .map(Arc::new)
            .map_err(|error| {
                CliError::failed(with_refused_calls(format!("cannot start a thread: {error}")))
            })?;
        let log = Log::start(Arc::clone(&writer));
        let host = Program {
            file: self.config.clone(),
            flags: self.flags(),
            log,
        };
        let config = host.read_settings().map_err(|error| match error {
            ConfigError::BadValue {
                from: Source::Flag, ..
            }
            | ConfigError::UnknownKey {
                from: Source::Flag, ..
            }
            | ConfigError::Missing { .. } => CliError::Usage(error.to_string()),
            _ if is_unresolved_name(&error) => CliError::failed(error.to_string()),
            _ => CliError::Broke {
                status: config_error_status,
                message: error.to_string(),
            },
        })?;
        if recovers && matches!(config.metadata, MetadataChoice::Embedded) {
            let message =
                "--recover-metadata needs the etcd to recover into; add --metadata etcd://HOST:PORT";
            return Err(CliError::Usage(message.to_owned()));
        }
        host.set_log_levels(config.log_levels.as_ref());
        let host: Option<Box<dyn Host>> = Some(Box::new(host));
        let result = runtime::serve_with(
            &config,
            runtime::Options {
                faults,
                recovers,
                replacements,
                host,
                is_disposable,
            },
        );
        writer.drain();
        result.map_err(|error| CliError::Broke {
            status: if is_misconfigured(&error) { config_error_status } else { error.exit_status() },
            message: with_refused_calls(error.to_string()),
        })
    }

    /// The startup fault plan; `None` if fault injection is off. Only a flag enables it, so that a file or variable
    /// left over from a test cannot.
    fn faults(&self) -> Result<Option<Plan>, CliError> {
        match (self.enable_fault_injection, &self.fault_plan) {
            (true, Some(path)) => read_plan(path).map(Some),
            (true, None) => Ok(Some(Plan::default())),
            (false, None) => Ok(None),
            (false, Some(_)) => Err(CliError::Usage(
                "a fault plan requires --enable-fault-injection; add that flag on a broker whose data may \
                 be damaged, or omit --fault-plan"
                    .to_owned(),
            )),
        }
    }

    fn flags(self) -> Layer {
        let native = self.native.map(|address| format!("NATIVE://{address}"));
        let kafka = self.kafka.map(|address| format!("KAFKA://{address}"));
        let admin = self.admin.map(|address| format!("ADMIN://{address}"));
        let control = self.control.map(|address| format!("CONTROLLER://{address}"));
        let listeners = joined([native, kafka, admin, control]);
        let native = self
            .advertised_native
            .map(|address| format!("NATIVE://{address}"));
        let control = self
            .advertised_control
            .map(|address| format!("CONTROLLER://{address}"));
        let kafka = self.advertised_kafka.map(|address| format!("KAFKA://{address}"));
        let advertised = joined([native, kafka, control]);
        let pairs = [
            ("log.dirs", self.data_dir),
            ("log.journal.dir", self.journal_dir),
            ("node.id", self.node_id),
            ("shard.cores", self.cores),
            ("listeners", listeners),
            ("advertised.listeners", advertised),
            ("metadata.store", self.metadata),
            ("io.driver", self.io_driver),
            ("shard.pretend.cores", self.pretend_cores),
            ("log.journal.bytes", self.journal_bytes),
            ("log.memory.bytes", self.memory_bytes),
        ];
        let named = pairs
            .into_iter()
            .filter_map(|(key, value)| Some((key.to_owned(), value?)));
        Layer::flags(self.settings.into_iter().chain(named).collect())
    }
}

/// Whether a listener's address was refused although it is a well-formed NAME:PORT. DNS may know the name later.
fn is_unresolved_name(error: &ConfigError) -> bool {
    let ConfigError::BadValue {
        key, value, reason, ..
    } = error
    else {
        return false;
    };
    let has_name = |address: &str| {
        let has_port = address
            .rsplit_once(':')
            .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        has_port && address.parse::<SocketAddr>().is_err()
    };
    let mut addresses = value
        .split(',')
        .filter_map(|entry| Some(entry.trim().split_once("://")?.1));
    matches!(key.as_str(), "listeners" | "default.listeners")
        && addresses.any(|address| has_name(address) && reason.contains(address))
}

/// Whether the settings contradict the host or the data directory in a way that waiting does not change.
fn is_misconfigured(error: &ServeError) -> bool {
    matches!(
        error,
        ServeError::Cores(_)
            | ServeError::Unprotected(_)
            | ServeError::OwnTopics { .. }
            | ServeError::DataDir(DataDirError::OtherNode { .. } | DataDirError::NotOurs { .. })
    )
}

/// Addresses as one setting; `None` when there are none.
fn joined<const N: usize>(addresses: [Option<String>; N]) -> Option<String> {
    let named: Vec<String> = addresses.into_iter().flatten().collect();
    (!named.is_empty()).then(|| named.join(","))
}

/// A broker's settings from its file, the environment and `flags`, for every command that needs them.
pub(super) fn read_settings(file: Option<&Path>, flags: Layer) -> Result<Config, ConfigError> {
    let file = file.map(read_file).transpose()?;
    Environment::read(std::env::vars_os())?.settings(file, flags)
}

fn read_file(path: &Path) -> Result<Layer, ConfigError> {
    let bytes = std::fs::read(path).map_err(|error| ConfigError::Unreadable {
        path: path.display().to_string(),
        reason: error.to_string(),
    })?;
    Layer::from_file(path, bytes).inspect(|layer| ringfence_server::secrets::check_configuration(path, layer))
}

struct Program {
    file: Option<PathBuf>,
    flags: Layer,
    log: Log,
}

impl Host for Program {
    fn read_settings(&self) -> Result<Config, ConfigError> {
        read_settings(self.file.as_deref(), self.flags.clone())
    }

    fn set_log_levels(&self, levels: Option<&LogLevels>) {
        (self.log.0)(levels.map_or_else(Log::default_filter, |levels| EnvFilter::new(levels.to_string())));
    }
}

/// Log lines on standard error, and a way to replace their filter.
struct Log(Box<dyn Fn(EnvFilter) + Send + Sync>);

impl Log {
    fn default_filter() -> EnvFilter {
        EnvFilter::try_from_env("RINGFENCE_LOG").unwrap_or_else(|_| EnvFilter::new("info"))
    }

    fn start(writer: Arc<LogWriter>) -> Log {
        let builder = tracing_subscriber::fmt()
            .with_writer(writer)
            .with_ansi(std::io::IsTerminal::is_terminal(&std::io::stderr()))
            // The broker outlives its terminal, and reporting a failed write there would panic.
            .log_internal_errors(false)
            .with_env_filter(Log::default_filter())
            .with_filter_reloading();
        let handle = builder.reload_handle();
        // Both fail only when a log is set up already, by a test.
        let _ = builder.try_init();
        Log(Box::new(move |filter| _ = handle.reload(filter)))
    }
}
