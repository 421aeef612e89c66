//! `ringfence mirror`: copies of another cluster's topics that keep their offsets.

mod access;
mod bookmark;
mod copies;
mod deleted;
mod drill;
mod fetcher;
mod groups;
mod log;
mod metrics;
mod offsets;
mod partition;
mod preview;
mod promote;
mod promoted;
mod reporter;
mod resync;
mod reverse;
mod run;
mod selection;
mod site;
mod starts;
mod status;
mod survey;
mod tails;
mod topics;
mod verify;

use std::time::Duration;

use clap::{Args, Subcommand};
use futures_util::future::join_all;
use ringfence_client::{Client, Credentials, NodeId, ShardId};
use ringfence_core::mirror::Source;
use ringfence_protocol::native::ProtocolVersion;

use super::Remote;
use super::output::CliError;
use copies::TopicCopy;
use selection::Selection;
use site::{Site, SiteError};

/// How long a command waits for each answer of the source.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// Copy topics from Kafka or Ringfence with the same offsets, and move applications over
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence mirror run --source kafka-1:9092 --topics 'orders.*' --dry-run
  ringfence mirror run --source kafka-1:9092 --source-config source.properties --access
  ringfence mirror status
  ringfence mirror promote --topics 'orders.*'
  ringfence mirror drill start --topics invoices
  ringfence mirror run --source second-1:9092 --reverse")]
pub(super) struct Mirror {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    Run(run::Run),
    Status(status::Status),
    Verify(verify::Verify),
    Resync(resync::Resync),
    Promote(promote::Promote),
    Drill(drill::Drill),
}

impl Mirror {
    pub(super) async fn run(self) -> Result<(), CliError> {
        match self.action {
            Action::Run(it) => it.run().await,
            Action::Status(it) => it.run().await,
            Action::Verify(it) => it.run().await,
            Action::Resync(it) => it.run().await,
            Action::Promote(it) => it.run().await,
            Action::Drill(it) => it.run().await,
        }
    }
}

#[derive(Debug, Clone, Args)]
struct SourceArgs {
    /// Kafka listeners of the source, separated by commas. Only `run` needs them, because each copy remembers its source
    #[arg(long, value_name = "HOST:PORT", env = "RINGFENCE_MIRROR_SOURCE")]
    source: Option<String>,
    /// Kafka client properties with the source's settings for TLS and SASL
    #[arg(long, value_name = "FILE", env = "RINGFENCE_MIRROR_SOURCE_CONFIG", value_parser = |path: &str| Credentials::from_file(path.as_ref()))]
    source_config: Option<Credentials>,
}

impl SourceArgs {
    fn site(&self, bootstrap: &str, timeout: Duration) -> Site {
        Site::source(bootstrap, self.source_config.clone().unwrap_or_default(), timeout)
    }

    fn site_of(&self, source: &Source) -> Site {
        let bootstrap = self.source.as_ref().unwrap_or(&source.bootstrap);
        self.site(bootstrap, COMMAND_TIMEOUT)
    }

    /// The one source of these copies, of which there is at least one.
    fn only_site(&self, copies: &[TopicCopy]) -> Result<Site, CliError> {
        let first = &copies[0];
        match copies
            .iter()
            .find(|it| it.mark.source.cluster != first.mark.source.cluster)
        {
            Some(other) => Err(CliError::failed(format!(
                "'{}' and '{}' are copies from different clusters; choose those of one with --topics",
                first.name, other.name
            ))),
            None => Ok(self.site_of(&first.mark.source)),
        }
    }
}

/// The cluster that has the copies.
#[derive(Clone)]
struct Target {
    client: Client,
    site: Site,
}

impl Target {
    async fn connect(remote: &Remote) -> Result<Target, CliError> {
        let credentials = remote.command_config.clone().unwrap_or_default();
        Ok(Target {
            client: remote.connect().await?,
            site: Site::target(&remote.bootstrap, credentials),
        })
    }

    /// A controller of 0.7.0 would forget which records are not the source's.
    async fn require_upgraded(&self) -> site::Result<()> {
        let nodes = Vec::from_iter(self.client.topology().nodes().map(|(node, _)| NodeId(node)));
        let is_old = nodes.iter().map(async |node| {
            let connection = self.client.shard_connection(*node, ShardId(0)).await;
            connection.is_ok_and(|it| it.hello().protocol() == ProtocolVersion::V1)
        });
        let old = nodes
            .iter()
            .zip(join_all(is_old).await)
            .filter(|(_, is_old)| *is_old);
        match some_of(old.map(|(node, _)| node)) {
            old if old.is_empty() => Ok(()),
            old => Err(SiteError(format!(
                "nothing was changed, because these brokers still run 0.7.0: {old}; upgrade them first"
            ))),
        }
    }
}

/// The first few, and how many follow.
fn some_of(names: impl IntoIterator<Item = impl ToString>) -> String {
    const SHOWN: usize = 10;
    let mut names = names.into_iter();
    let shown = Vec::from_iter(names.by_ref().take(SHOWN).map(|it| it.to_string())).join(", ");
    match names.count() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}
