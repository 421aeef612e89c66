//! `ringfence pod`: `serve` for a supervisor that restarts every process that exits, as a StatefulSet does.

use std::ffi::OsStr;
use std::io;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;

use clap::{Args, Parser};
use ringfence_core::settings::{Config, Layer};
use ringfence_protocol::native::Refusal;
use tokio::signal::unix::{SignalKind, signal};

use super::output::CliError;
use super::serve::{Serve, read_settings};
use ringfence_server::http::Standby;
use ringfence_server::tls::Gateway;

const RACK: &str = "RINGFENCE_BROKER_RACK";
const DECOMMISSIONED: &str =
    "this broker was decommissioned; scale its StatefulSet down, and delete its volumes";

/// Run a broker in a Kubernetes pod
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence pod --config /etc/ringfence/server.properties

Like `ringfence serve`, with settings from the file and the environment. A decommissioned broker does not exit,
because it would be restarted for ever. It idles until SIGTERM: /livez returns 200, and /readyz 503.")]
pub(super) struct Pod {
    /// Configuration file (TOML, or Kafka's server.properties)
    #[arg(long, value_name = "FILE", env = "RINGFENCE_CONFIG")]
    config: PathBuf,
    /// Rebuild lost metadata in an empty etcd from the brokers' disks
    #[arg(long)]
    recover_metadata: bool,
}

#[derive(Parser)]
struct ServeCommand {
    #[command(flatten)]
    serve: Serve,
}

impl Pod {
    pub(super) fn run(self) -> Result<(), CliError> {
        check_rack()?;
        let Err(error) = self.serve() else { return Ok(()) };
        let config = read_settings(Some(&self.config), Layer::flags(Vec::new()));
        match config {
            Ok(config) if is_decommissioned(&error, &config) => super::on_runtime(async {
                idle(&config).await.map_err(|error| {
                    CliError::failed(format!("cannot respond to probes ({error}); {DECOMMISSIONED}"))
                })
            }),
            _ => Err(error),
        }
    }

    fn serve(&self) -> Result<(), CliError> {
        let mut arguments = vec![
            OsStr::new("serve"),
            OsStr::new("--config"),
            self.config.as_os_str(),
        ];
        arguments.extend(self.recover_metadata.then_some(OsStr::new("--recover-metadata")));
        let command = ServeCommand::try_parse_from(arguments);
        command
            .map_err(|error| CliError::Usage(error.to_string()))?
            .serve
            .run()
    }
}

/// Kubernetes passes a missing label as an empty variable, and all replicas of a partition could then share a zone.
fn check_rack() -> Result<(), CliError> {
    match std::env::var_os(RACK) {
        Some(rack) if rack.is_empty() => Err(CliError::failed(format!(
            "{RACK} is empty: the pod lacks the label that names its rack; check that its node has a zone and that \
             the feature gate PodTopologyLabelsAdmission is on, or choose another `rack` in the chart's values"
        ))),
        _ => Ok(()),
    }
}

/// The exit status does not tell: a duplicate id has the same one, and there a restart can help.
fn is_decommissioned(error: &CliError, config: &Config) -> bool {
    let refusal = Refusal::decommissioned(config.node_id).message;
    matches!(error, CliError::Broke { message, .. } if message.contains(&refusal))
}

async fn idle(config: &Config) -> io::Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let stop = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    let gateway = Arc::new(Gateway::new(config).map_err(io::Error::other)?);
    let listener = TcpListener::bind(config.admin)?;
    eprintln!("idle: {DECOMMISSIONED}");
    Standby::new(config, gateway, DECOMMISSIONED)
        .serve_until(listener, stop)
        .await
}
