//! `ringfence scrub`: verifies segments now and reports damage.

use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;
use ringfence_client::Client;
use ringfence_protocol::native::{Inspected, Inspection};
use serde_json::json;

use super::Remote;
use super::consume::choose_partitions;
use super::damage::{self, Named};
use super::names::Partitions;
use super::output::{self, CliError, line};

/// Poll intervals: short at first, for small topics.
const PAUSES: [Duration; 4] = [
    Duration::from_millis(20),
    Duration::from_millis(50),
    Duration::from_millis(200),
    Duration::from_millis(1000),
];

/// Verify segment files and report damage
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence scrub
  ringfence scrub orders --partition 3
  ringfence scrub orders --no-wait

The broker also scrubs in the background (log.scrub.bytes.per.second). On request it reads up to 256 MiB/s per shard, and
still yields to producers. Interrupting the command leaves the scrub running. Exit status 1 when something is damaged.")]
pub(super) struct Scrub {
    /// The topic [default: all]
    topic: Option<String>,
    #[command(flatten)]
    only: Partitions,
    /// Start the scrub without waiting; `ringfence cluster` shows damage
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    remote: Remote,
}

impl Scrub {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let client = self.remote.connect().await?;
        let partitions = self.partitions(&client).await?;
        let mut found = damage::inspect(&client, Inspection::Scrub, -1, &partitions).await?;
        if self.no_wait {
            return if self.remote.json {
                output::json(&json!({"partitions": found.len()}))
            } else {
                line(&format!("asked for a scrub of {} partition(s)", found.len()))
            };
        }
        // Each shard returns its own start time. Use the earliest, or some shards would scrub twice.
        let since = found
            .iter()
            .map(|(_, response)| response.since_ms)
            .min()
            .unwrap_or(0);
        let bar = output::progress_bar(0, "{bar:40} {bytes} of {total_bytes}, {elapsed}, {msg}");
        let mut pauses = PAUSES.into_iter();
        let mut pause = PAUSES[0];
        while found.iter().any(|(_, response)| !response.scrubbed) {
            show(&bar, &found);
            tokio::time::sleep(pause).await;
            pause = pauses.next().unwrap_or(pause);
            found = damage::inspect(&client, Inspection::Scrub, since, &partitions).await?;
        }
        bar.finish_and_clear();
        self.report(&found)
    }

    async fn partitions(&self, client: &Client) -> Result<Vec<Named>, CliError> {
        let Some(name) = &self.topic else {
            let topics = client.list_topics().await?;
            let all = topics.iter();
            return Ok(all
                .flat_map(|topic| damage::partitions(&topic.name, topic.id, topic.partitions))
                .collect());
        };
        let chosen = choose_partitions(&client.topic(name).await?, &self.only.partition)?;
        Ok(chosen
            .into_iter()
            .map(|id| Named {
                topic: name.clone(),
                id,
            })
            .collect::<Vec<_>>())
    }

    fn report(&self, found: &[(Named, Inspected)]) -> Result<(), CliError> {
        let bytes: u64 = found.iter().map(|(_, response)| response.total).sum();
        let damaged = damage::damaged(found);
        if self.remote.json {
            output::json(&json!({
                "partitions": found.len(),
                "bytes": bytes,
                "damaged_ranges": damaged,
                "damage": damage::objects(found),
            }))?;
        } else {
            let megabytes = bytes as f64 / 1e6;
            line(&format!(
                "scrubbed {} partition(s), {megabytes:.1} MB",
                found.len()
            ))?;
            output::print(&damage::text(found))?;
        }
        match damaged {
            0 => Ok(()),
            1 => Err(CliError::failed("1 range of offsets is damaged")),
            many => Err(CliError::failed(format!("{many} ranges of offsets are damaged"))),
        }
    }
}

fn show(bar: &ProgressBar, found: &[(Named, Inspected)]) {
    bar.set_length(found.iter().map(|(_, response)| response.total).sum());
    bar.set_position(found.iter().map(|(_, response)| response.bytes).sum());
    bar.set_message(format!("{} damaged range(s)", damage::damaged(found)));
}
