//! `ringfence dev`: disposable brokers for the tests of an application.

mod bootstrap;
mod broker;
mod directory;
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

/// Run disposable brokers for tests, with fault injection, until SIGTERM or SIGINT
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence dev
  ringfence dev --brokers 3 --topic orders:6 --topic events --json

The brokers listen on free loopback ports. Their data is in a temporary directory below TMPDIR, which is removed at the
end. See `ringfence fault scenario --help` for the faults. RINGFENCE_LOG=info shows the brokers' logs.")]
pub(super) struct Dev {
    /// Number of brokers; topics get up to three replicas
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=9))]
    brokers: u32,
    /// Create this topic; may be repeated
    #[arg(long = "topic", alias = "topics", value_name = "NAME[:PARTITIONS]", value_delimiter = ',', value_parser = topics::parse)]
    topics: Vec<crate::client::NewTopic>,
    /// io_uring or portable [default: io_uring where it works]
    #[arg(long, value_name = "DRIVER")]
    io_driver: Option<String>,
    /// Override a broker setting; may be repeated
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = settings::parse)]
    settings: Vec<(String, String)>,
    /// Print one line of JSON when the brokers are ready
    #[arg(long)]
    json: bool,
}

fn failed(what: &str) -> impl FnOnce(io::Error) -> CliError {
    move |error| CliError::failed(format!("cannot {what}: {error}"))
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
        }
    }

    async fn supervise(&self, directory: &Path) -> Result<(), CliError> {
        let mut exits = signal(SignalKind::child()).map_err(failed("wait for signals"))?;
        let store = match self.brokers {
            1 => None,
            _ => Some(
                crate::server::store::ephemeral::start()
                    .await
                    .map_err(failed("listen on loopback"))?,
            ),
        };
        let settings = settings::of(self, directory, store)?;
        let brokers =
            (1..=self.brokers).map(|id| Broker::spawn(id, directory, &Vec::from_iter(settings.clone())));
        let (mut brokers, mut addresses) = (
            brokers
                .collect::<io::Result<Vec<_>>>()
                .map_err(failed("start a broker"))?,
            Vec::new(),
        );
        for broker in &mut brokers {
            addresses.push(
                broker
                    .ready()
                    .await
                    .ok_or_else(|| CliError::failed("a broker did not start; see its message above"))?,
            );
        }
        topics::create(&addresses, &self.topics).await?;
        let entry = bootstrap::start(&addresses)
            .await
            .map_err(failed("listen on loopback"))?;
        match self.json {
            true => output::json(&json!({
                "kafka": entry.kafka,
                "native": entry.native,
                "admin": entry.admin,
                "directory": directory.to_string_lossy(),
                "io_driver": settings[settings::IO_DRIVER],
                "brokers": Vec::from_iter((1..).zip(brokers.iter().zip(&addresses)).map(describe)),
            }))?,
            false => self.announce(entry, directory)?,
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
