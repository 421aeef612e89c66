//! `ringfence dev`: disposable brokers for the tests of an application.

mod bootstrap;
mod broker;
mod directory;
mod network;
mod settings;
mod topics;

use std::io;
use std::path::Path;

use clap::Args;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use super::output::{self, CliError, line};
pub(super) use broker::end_with;
use broker::{Addresses, Broker};
use directory::Directory;
use network::Network;

/// Run disposable brokers for tests, with fault injection, until SIGTERM or SIGINT
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence dev
  ringfence dev --brokers 3 --topic orders:6 --topic events --json --stop-on-eof
  ringfence dev --bind 0.0.0.0 --port 9092 --admin-port 9644 --advertise kafka

By default the brokers listen on free loopback ports. Their data is in a temporary directory below TMPDIR, which is removed at the
end. See `ringfence fault scenario --help` for the faults. RINGFENCE_LOG=info shows the brokers' logs.")]
pub(super) struct Dev {
    /// Number of brokers; topics get up to three replicas
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=9))]
    brokers: u32,
    /// Create this topic; may be repeated
    #[arg(long = "topic", short, alias = "topics", value_name = "NAME[:PARTITIONS]", value_delimiter = ',', value_parser = topics::parse)]
    topics: Vec<ringfence_client::NewTopic>,
    /// io_uring or portable [default: io_uring where it works]
    #[arg(long, value_name = "DRIVER")]
    io_driver: Option<String>,
    /// Override a broker setting; may be repeated
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = settings::parse)]
    settings: Vec<(String, String)>,
    #[command(flatten)]
    network: Network,
    /// Also end when standard input closes, as it does when the process that holds the pipe is killed
    #[arg(long)]
    stop_on_eof: bool,
    /// Print one line of JSON when the brokers are ready
    #[arg(long)]
    json: bool,
}

fn failed(what: &str) -> impl FnOnce(io::Error) -> CliError {
    move |error| CliError::failed(format!("cannot {what}: {error}"))
}

/// Reads on a thread of its own, because a blocked task would keep the runtime from ending.
async fn end_of_input() {
    let (sender, closed) = tokio::sync::oneshot::channel::<()>();
    std::thread::spawn(move || {
        // An error is as final as the end.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        drop(sender);
    });
    let _ = closed.await;
}

impl Dev {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let watch = |kind| signal(kind).map_err(failed("wait for signals"));
        let (mut terminate, mut interrupt, mut hangup) = (
            watch(SignalKind::terminate())?,
            watch(SignalKind::interrupt())?,
            watch(SignalKind::hangup())?,
        );
        let directory =
            Directory::create().map_err(failed("create a directory; set TMPDIR to a writable one"))?;
        tokio::select! {
            result = self.supervise(directory.path()) => result,
            _ = terminate.recv() => Ok(()),
            _ = interrupt.recv() => Ok(()),
            _ = hangup.recv() => Ok(()),
            () = end_of_input(), if self.stop_on_eof => Ok(()),
        }
    }

    async fn supervise(&self, directory: &Path) -> Result<(), CliError> {
        let mut exits = signal(SignalKind::child()).map_err(failed("wait for signals"))?;
        let store = match self.brokers {
            1 => None,
            _ => Some(
                ringfence_server::store::ephemeral::start()
                    .await
                    .map_err(failed("listen on loopback"))?,
            ),
        };
        let settings = settings::of(self, directory, store)?;
        let (mut brokers, mut addresses) = (Vec::new(), Vec::new());
        for id in 1..=self.brokers {
            let mut flags = self.network.flags(id, self.brokers)?;
            flags.extend(settings.iter().map(|(key, value)| format!("--set={key}={value}")));
            brokers.push(Broker::spawn(id, directory, &flags).map_err(failed("start a broker"))?);
        }
        for broker in &mut brokers {
            addresses.push(
                broker
                    .ready()
                    .await
                    .ok_or_else(|| CliError::failed("a broker did not start; see its message above"))?,
            );
        }
        topics::create(&addresses, &self.topics).await?;
        let entry = bootstrap::start(&addresses, &self.network)
            .await
            .map_err(failed("listen; check --bind, --port and --admin-port"))?;
        if self.json {
            output::json(&json!({
                "kafka": self.network.shown(entry.kafka),
                "native": entry.native,
                "admin": self.network.shown(entry.admin),
                "directory": directory.to_string_lossy(),
                "io_driver": settings[settings::IO_DRIVER],
                "brokers": (1..).zip(brokers.iter().zip(&addresses)).map(describe).collect::<Vec<_>>(),
            }))?;
        } else {
            self.announce(entry, directory)?;
        }
        while !brokers.iter_mut().all(Broker::has_ended) {
            exits.recv().await;
        }
        Err(CliError::failed("all brokers have ended"))
    }

    fn announce(
        &self,
        Addresses { kafka, native, admin }: Addresses,
        directory: &Path,
    ) -> Result<(), CliError> {
        let [kafka, admin] = [kafka, admin].map(|address| self.network.shown(address));
        line(&format!(
            "{} broker(s) ready, for tests only. Ctrl-C removes all data in {}.\n\n  \
             Kafka clients  bootstrap.servers={kafka}\n  \
             Commands       export RINGFENCE_BOOTSTRAP={native}\n  \
             Console        http://{admin}/\n  \
             Faults         ringfence fault scenario --help",
            self.brokers,
            directory.display()
        ))
    }
}

fn describe((id, (broker, addresses)): (u32, (&Broker, &Addresses))) -> serde_json::Value {
    let mut object = json!(addresses);
    (object["id"], object["pid"]) = (id.into(), broker.pid().into());
    object
}
