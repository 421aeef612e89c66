//! `ringfence mirror`: copies of another cluster's topics that keep their offsets.

mod access;
mod copies;
mod deleted;
mod fetcher;
mod log;
mod metrics;
mod offsets;
mod partition;
mod preview;
mod promote;
mod resync;
mod run;
mod site;
mod starts;
mod status;
mod topics;
mod verify;

use std::time::Duration;

use clap::{Args, Subcommand};
use regex_lite::Regex;
use ringfence_client::{Client, Credentials};

use super::Remote;
use super::output::CliError;
use copies::TopicCopy;
use site::Site;

/// How long a command waits for each answer of the source.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// Copy topics from Kafka or Ringfence with the same offsets, and move applications over
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence mirror run --source kafka-1:9092 --topics 'orders.*' --dry-run
  ringfence mirror run --source kafka-1:9092 --source-config source.properties --access
  ringfence mirror status
  ringfence mirror promote --topics 'orders.*'")]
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
}

impl Mirror {
    pub(super) async fn run(self) -> Result<(), CliError> {
        match self.action {
            Action::Run(it) => it.run().await,
            Action::Status(it) => it.run().await,
            Action::Verify(it) => it.run().await,
            Action::Resync(it) => it.run().await,
            Action::Promote(it) => it.run().await,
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

    fn site_of(&self, copy: &TopicCopy) -> Site {
        let bootstrap = self.source.as_ref().unwrap_or(&copy.mark.source.bootstrap);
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
            None => Ok(self.site_of(first)),
        }
    }
}

/// Topics by name.
#[derive(Debug, Clone, Args)]
struct Selection {
    /// Topics whose whole name matches; repeatable. Default: all
    #[arg(long, value_name = "REGEX", value_parser = whole_name)]
    topics: Vec<Regex>,
    /// Leave out topics whose whole name matches; repeatable
    #[arg(long, value_name = "REGEX", value_parser = whole_name)]
    exclude: Vec<Regex>,
}

fn whole_name(pattern: &str) -> Result<Regex, String> {
    let regex = Regex::new(pattern).and_then(|_| Regex::new(&format!("^(?:{pattern})$")));
    regex.map_err(|error| format!("{error}; give a regular expression, such as 'orders.*' or 'a|b'"))
}

fn matches(patterns: &[Regex], name: &str) -> bool {
    patterns.iter().any(|it| it.is_match(name))
}

impl Selection {
    fn has(&self, name: &str) -> bool {
        (self.topics.is_empty() || matches(&self.topics, name)) && !matches(&self.exclude, name)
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
